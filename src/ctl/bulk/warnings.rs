//! [`Warnings`]: what a loader reports about a file before it writes.
//!
//! A warning describes a change that has only one plausible meaning, such as a skipped title. The
//! first case of each kind and column is the example.

use std::collections::BTreeMap;

/// The warnings about one file, in the order in which they were found.
#[derive(Clone, Default)]
pub struct Warnings {
    warnings: Vec<Warning>,
    /// The position in `warnings` of each kind and column.
    positions: BTreeMap<(usize, &'static str), usize>,
}

#[derive(Clone)]
struct Warning {
    example: String,
    advice: &'static str,
    count: u64,
}

impl Warnings {
    /// Counts one case. Cases with the same `advice` are of one kind; `column` is 0 for whole rows.
    pub fn add(&mut self, advice: &'static str, column: usize, example: impl FnOnce() -> String) {
        self.add_many(advice, column, 1, example);
    }

    /// Counts several cases.
    pub fn add_many(
        &mut self,
        advice: &'static str,
        column: usize,
        count: u64,
        example: impl FnOnce() -> String,
    ) {
        let position = *self.positions.entry((column, advice)).or_insert_with(|| {
            self.warnings.push(Warning { example: example(), advice, count: 0 });
            self.warnings.len() - 1
        });
        self.warnings[position].count += count;
    }

    /// Adds a warning that occurs once and contains its own advice.
    pub fn push(&mut self, warning: String) {
        self.warnings.push(Warning { example: warning, advice: "", count: 1 });
    }

    /// One line for each warning.
    pub fn lines(&self) -> Vec<String> {
        let line = |Warning { example, advice, count }: &Warning| match count {
            _ if advice.is_empty() => example.clone(),
            2.. => format!("{example} ({count} such cases); {advice}"),
            _ => format!("{example}; {advice}"),
        };
        self.warnings.iter().map(line).collect()
    }
}

/// Prints warnings on stderr.
pub fn print(lines: &[String]) {
    lines.iter().for_each(|line| eprintln!("beachctl: load: {line}"));
}

/// Quotes the beginning of a text, so that a message can show it.
pub fn excerpt(text: &str) -> String {
    match text.char_indices().nth(60) {
        Some((end, _)) => format!("{:?}…", &text[..end]),
        None => format!("{text:?}"),
    }
}
