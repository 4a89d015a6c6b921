//! Hints for people: the options of `beachctl` that they type into netcat, and the fields of the
//! `END` line that follow from the words of a SCAN.

use super::{InlineRequest, bound_field};
use crate::response::Response;
use crate::text::{self, Token};
use beachdb_base::batch::prefix_end;

/// The options of the commands that exist in both `beachctl` and the text protocol.
const OPTIONS: [&str; 15] = [
    "--prefix",
    "--limit",
    "--reverse",
    "--keys-only",
    "--snapshot",
    "--stale",
    "--from",
    "--hex",
    "--with-seq",
    "--if-absent",
    "--if-exists",
    "--if-seq",
    "--file",
    "--json",
    "--explain",
];

/// The first of these options that occurs as an unquoted word.
pub(super) fn option_among(words: &[Token]) -> Option<&'static str> {
    OPTIONS.into_iter().find(|option| words.iter().any(|word| word.is_keyword(option)))
}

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
            _ => advice(start, end).map(Self::Option),
        }
    }

    /// Completes the reply that was rendered into `out`.
    pub fn add_to(&self, out: &mut Vec<u8>, response: &Response) {
        let Response::Scan(scan) = response else { return };
        match (self, &scan.resume) {
            (Self::Option(advice), _) if scan.entries.is_empty() => {
                let at = out.len() - "\n".len();
                out.splice(at..at, format!(" hint={}", text::quote(advice.as_bytes())).bytes());
            }
            (Self::Bound(field), Some(resume)) => {
                // `more` stays last, because a script may take the rest of the line as its key.
                let at = out.len() - bound_field("more", resume).len() - "\n".len();
                out.splice(at..at, field.iter().copied());
            }
            _ => {}
        }
    }
}

/// Explains a range that begins with an option. For example, `SCAN --prefix a` is the range from
/// `--prefix` to `a`.
fn advice(start: &[u8], end: &[u8]) -> Option<String> {
    let option = OPTIONS.into_iter().find(|option| start == option.as_bytes())?;
    if option != "--prefix" || end.is_empty() {
        return Some(format!("{option} is an option of beachctl; try HELP SCAN"));
    }
    let prefix = text::quote(end);
    let past = text::quote(&prefix_end(end).unwrap_or_default());
    Some(format!("--prefix is an option of beachctl; type SCAN {prefix} {past}"))
}

#[cfg(test)]
mod tests {
    use super::super::{InlineCommand, parse, render};
    use super::*;
    use crate::response::ScanReply;
    use beachdb_base::SequenceNumber;

    fn found_nothing(line: &str) -> String {
        let Ok(InlineCommand::Request(request)) = parse(line.as_bytes()) else { panic!("{line}") };
        let none = ScanReply {
            entries: Vec::new(),
            snapshot: SequenceNumber(7),
            applied: SequenceNumber(7),
            resume: None,
            keys_only: false,
        };
        let response = Response::Scan(none);
        let mut out = render(&response);
        if let Some(hint) = ScanHint::of(&request, line.as_bytes()) {
            hint.add_to(&mut out, &response);
        }
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn scan_with_options_of_beachctl() {
        let end = "END count=0 snapshot=7";
        let hint = "--prefix is an option of beachctl; type SCAN user/ user0";
        assert_eq!(found_nothing("SCAN --prefix user/"), format!("{end} hint=\"{hint}\"\n"));
        assert!(found_nothing("SCAN --keys-only").contains("try HELP SCAN"));
        // These lines get no hint, as in the released protocol.
        for line in ["SCAN", "SCAN a b", "SCAN --a --b", "SCAN prefix"] {
            assert_eq!(found_nothing(line), format!("{end}\n"), "{line}");
        }
    }

    #[test]
    fn usage_names_an_option_of_beachctl() {
        let said = |line: &str| parse(line.as_bytes()).unwrap_err().to_string();
        assert!(said("PUT k v --if-absent").ends_with("; --if-absent is an option of beachctl"));
        assert!(said("SCAN --prefix a --limit 5").starts_with("usage: SCAN [start [end]]"));
        assert!(said("GET k \"--stale\"").ends_with("; quote a word that contains spaces"));
    }
}
