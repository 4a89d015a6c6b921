//! [`ScanHint`]: advice for a valid SCAN whose range is probably not the intended one.
//!
//! The result never changes. The advice is the optional last field of the `END` line.

use super::{InlineRequest, options};
use crate::response::Response;
use crate::text;
use beachdb_base::batch::prefix_end;

/// A likely mistake in a SCAN. The reply decides whether it is reported.
#[derive(Debug)]
pub enum ScanHint {
    /// The start is an option of `beachctl`. This is the advice.
    Option(String),
    /// This start ends with `*`, like a prefix in WATCH and TXN.
    Star(Vec<u8>),
}

impl ScanHint {
    /// Examines a request that was parsed from `line`.
    #[must_use]
    pub fn of(request: &InlineRequest, line: &[u8]) -> Option<Self> {
        match request {
            InlineRequest::Scan { start, end, .. } if start.ends_with(b"*") && end.is_empty() => {
                // As in WATCH, a word in quotes is only a key.
                let is_quoted = text::tokens(line.trim_ascii_end()).ok()?.get(1)?.quoted;
                if is_quoted { None } else { Some(Self::Star(start.clone())) }
            }
            _ => request.hint().map(Self::Option),
        }
    }

    /// Adds the advice to the reply that was rendered into `out`.
    pub fn add_to(&self, out: &mut Vec<u8>, response: &Response) {
        let Response::Scan(scan) = response else { return };
        match self {
            Self::Option(advice) => options::add_hint(out, response, advice),
            // A script may take the rest of the line after `more=` as its next start.
            Self::Star(_) if scan.resume.is_some() => {}
            // The star is part of a real key, for example of the first key of the next page.
            Self::Star(start) if scan.entries.iter().any(|it| it.key.starts_with(start)) => {}
            Self::Star(start) => {
                let prefix = start.strip_suffix(b"*").unwrap_or(start);
                let end = prefix_end(prefix).unwrap_or_default();
                let range = format!("{} {}", text::quote(prefix), text::quote(&end));
                append(out, &format!("SCAN has no wildcards; for this prefix, type SCAN {range}"));
            }
        }
    }
}

/// Appends the field `hint` to the last line of `out`.
pub(super) fn append(out: &mut Vec<u8>, advice: &str) {
    if out.pop_if(|last| *last == b'\n').is_some() {
        out.extend_from_slice(b" hint=");
        text::quote_into(out, advice.as_bytes());
        out.push(b'\n');
    }
}
