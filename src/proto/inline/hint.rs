//! [`ScanHint`]: the fields of the `END` line that follow from the words of a SCAN.

use super::{InlineRequest, bound_field, options};
use crate::response::Response;
use crate::text;

/// An addition to the reply of a SCAN. The reply decides whether it is made.
#[derive(Debug)]
pub enum ScanHint {
    /// The start is an option of `beachctl`. This is the advice.
    Option(String),
    /// The range is a prefix. This field has the bound that the next page keeps.
    Bound(Vec<u8>),
}

impl ScanHint {
    /// Examines a request that was parsed from `line`.
    #[must_use]
    pub fn of(request: &InlineRequest, line: &[u8]) -> Option<Self> {
        let InlineRequest::Scan { start, end, reverse, .. } = request else { return None };
        let words = text::tokens(line.trim_ascii_end()).ok()?;
        match words.get(1)?.prefix_range() {
            // With a second bound, the star is a part of the start.
            Some((prefix, _)) if prefix == *start && *reverse => {
                Some(Self::Bound(bound_field("start", start)))
            }
            Some((prefix, _)) if prefix == *start => Some(Self::Bound(bound_field("end", end))),
            _ => request.hint().map(Self::Option),
        }
    }

    /// Completes the reply that was rendered into `out`.
    pub fn add_to(&self, out: &mut Vec<u8>, response: &Response) {
        let Response::Scan(scan) = response else { return };
        match (self, &scan.resume) {
            (Self::Option(advice), _) => options::add_hint(out, response, advice),
            (Self::Bound(field), Some(resume)) => {
                // `more` stays last, because a script may take the rest of the line as its key.
                let at = out.len() - bound_field("more", resume).len() - "\n".len();
                out.splice(at..at, field.iter().copied());
            }
            (Self::Bound(_), None) => {}
        }
    }
}
