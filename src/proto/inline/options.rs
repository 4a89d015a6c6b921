//! Options of `beachctl` that people type into netcat, where they are words like any other.

use super::InlineRequest;
use crate::response::{Response, ScanReply};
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
pub(super) fn among(words: &[Token]) -> Option<&'static str> {
    OPTIONS.into_iter().find(|option| words.iter().any(|word| word.is_keyword(option)))
}

impl InlineRequest {
    /// A hint for a request that may find nothing because it contains an option. For example, `SCAN
    /// --prefix a` is the range from `--prefix` to `a`.
    #[must_use]
    pub fn hint(&self) -> Option<String> {
        let Self::Scan { start, end, .. } = self else { return None };
        let option = OPTIONS.into_iter().find(|option| start == option.as_bytes())?;
        if option != "--prefix" || end.is_empty() {
            return Some(format!("{option} is an option of beachctl; try HELP SCAN"));
        }
        let past = prefix_end(end).unwrap_or_default();
        let prefix = text::quote(end);
        let past = text::quote(&past);
        Some(format!("--prefix is an option of beachctl; type SCAN {prefix} {past}"))
    }
}

/// Adds a [hint](InlineRequest::hint) to the end of a reply that was rendered into `out`, if it
/// found nothing.
pub fn add_hint(out: &mut Vec<u8>, response: &Response, hint: &str) {
    if matches!(response, Response::Scan(ScanReply { entries, .. }) if entries.is_empty()) {
        append(out, hint);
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

#[cfg(test)]
mod tests {
    use super::super::{InlineCommand, parse, render};
    use super::*;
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
        if let Some(hint) = request.hint() {
            add_hint(&mut out, &response, &hint);
        }
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn scan_with_options_of_beachctl() {
        let end = "END count=0 snapshot=7";
        let hint = "--prefix is an option of beachctl; type SCAN user/ user0";
        assert_eq!(found_nothing("SCAN --prefix user/"), format!("{end} hint=\"{hint}\"\n"));
        assert!(found_nothing("SCAN --keys-only").contains("try HELP SCAN"));
        // As released.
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
