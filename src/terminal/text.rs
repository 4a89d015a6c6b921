//! Text for people: sizes, and rows in columns.

use std::fmt::{Arguments, Display};
use std::io::{self, Write};

/// What [`eprintln!`](crate::eprintln) does.
pub fn print_to_stderr(line: Arguments<'_>) {
    drop(writeln!(io::stderr(), "{line}"));
}

/// A number of bytes with a unit: `90B`, `12.4MiB`.
#[must_use]
pub fn size(n: u64) -> String {
    let units = ["B", "KiB", "MiB", "GiB", "TiB"];
    match (n.max(1).ilog(1024) as usize).min(units.len() - 1) {
        0 => format!("{n}B"),
        power => format!("{:.1}{}", n as f64 / 1024_f64.powi(power as i32), units[power]),
    }
}

/// A value as text, or `-` if there is none.
#[must_use]
pub fn or_dash(value: Option<impl Display>) -> String {
    value.map_or_else(|| "-".to_owned(), |value| value.to_string())
}

/// Rows of equal length with their columns aligned: the first `left` ones to the left, the others,
/// which are numbers, to the right. One line a row, without spaces at the end.
#[must_use]
pub fn columns(rows: &[Vec<String>], left: usize) -> String {
    let count = rows.first().map_or(0, Vec::len);
    let width = |c: usize| rows.iter().map(|r| r[c].chars().count()).max().unwrap_or(0);
    let widths: Vec<usize> = (0..count).map(width).collect();
    let mut out = String::new();
    for row in rows {
        let cells = row.iter().zip(&widths).enumerate().map(|(c, (cell, w))| {
            if c < left { format!("{cell:<w$}") } else { format!("{cell:>w$}") }
        });
        out.push_str(cells.collect::<Vec<_>>().join("  ").trim_end());
        out.push('\n');
    }
    out
}

/// Text in lines that fit into a terminal of 80 columns, words kept whole. Each line but the first
/// begins with `indent` spaces; the first one is meant to follow a prefix of that width.
#[must_use]
pub fn folded(text: &str, indent: usize) -> String {
    let mut out = String::new();
    let mut at = indent;
    for word in text.split(' ') {
        let length = word.chars().count();
        if at > indent {
            if at + 1 + length < 80 {
                out.push(' ');
                at += 1;
            } else {
                out.push('\n');
                out.push_str(&" ".repeat(indent));
                at = indent;
            }
        }
        out.push_str(word);
        at += length;
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_text_is_folded_between_words() {
        assert_eq!(folded("short", 6), "short");
        let a = "a".repeat(60);
        let b = "b".repeat(90);
        assert_eq!(
            folded(&format!("{a} is 60 {b} c"), 6),
            format!("{a} is 60\n      {b}\n      c")
        );
    }

    #[test]
    fn sizes_have_the_unit_that_leaves_the_fewest_digits() {
        let cases = [
            (0, "0B"),
            (1023, "1023B"),
            (1024, "1.0KiB"),
            (13_002_342, "12.4MiB"),
            (u64::MAX, "16777216.0TiB"),
        ];
        for (n, text) in cases {
            assert_eq!(size(n), text);
        }
    }

    #[test]
    fn names_stand_left_and_numbers_right() {
        let rows = [["name", "n"], ["a", "100"]].map(|row| row.map(str::to_owned).to_vec());
        assert_eq!(columns(&rows, 1), "name    n\na     100\n");
        assert_eq!(columns(&rows, 2), "name  n\na     100\n");
    }
}
