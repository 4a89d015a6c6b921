//! [`Page`]: the help of one command.

use crate::text::exit;
use beachdb_terminal::text::folded;

pub(crate) const CONDITIONS: &str = "\
If a condition (--if-absent, --if-exists, --if-seq) does not hold, nothing is written, and the exit code is 1.";

pub(crate) const JSON_WRITTEN: &str = "{\"index\",\"first_seq\",\"last_seq\",\"ops\"}";

const JSON_FAILURE: [&str; 2] = [
    "On failure: {\"error\":{\"code\",\"effect\",\"message\",\"retry_after_ms\"?,\"reason\"?}}",
    "The effect is none, not_applied, applied, or unknown. For BUSY, the reason is a word such as queue.",
];

/// What `--help` of one command shows after its options.
pub(crate) struct Page {
    /// As on the command line, without `beachctl`.
    pub command: &'static str,
    /// One a line.
    pub examples: &'static [&'static str],
    /// Paragraphs; a line is folded where the terminal may end.
    pub notes: &'static [&'static str],
    /// The document of `--json`, and remarks about it.
    pub json: &'static [&'static str],
    /// The meaning of exit code 1, besides that of all commands.
    pub no: &'static str,
}

impl Page {
    pub fn text(&self) -> String {
        // Lines of a list begin with spaces.
        let line = |line: &str| match line.starts_with(' ') {
            true => format!("{line}\n"),
            false => folded(line, 0) + "\n",
        };
        let notes = self.notes.iter().map(|note| note.lines().map(line).collect::<String>() + "\n");
        let json = self.json.iter().chain(&JSON_FAILURE).map(|line| folded(line, 2));
        format!(
            "{}Examples:\n  {}\n\nJSON (--json):\n  {}\n\n{}",
            notes.collect::<String>(),
            self.examples.join("\n  "),
            json.collect::<Vec<_>>().join("\n  "),
            exit::codes(self.no)
        )
    }
}
