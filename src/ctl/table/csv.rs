//! The cells of CSV, read and written.
//!
//! Unlike RFC 4180, the reader ignores spaces around a cell and its quotes. An open quote is an
//! error, because it would silently join all later rows to one cell.
//!
//! A spreadsheet runs a cell that begins with `=`, `+`, `-`, or `@` as a formula. The writer puts
//! an apostrophe before such text, and the reader removes it.

use crate::bulk::record::{Dialect, Field, Record};
use std::borrow::Cow;

/// Most cells of a record, as in Excel.
const MAX_CELLS: usize = 16_384;
/// The advice for an error that quotes have caused.
pub const KEEP_QUOTES: &str = "if the quotes are a part of the text, use --quotes keep";

/// A cell of a record.
#[derive(Clone, Copy)]
pub struct Cell<'a> {
    /// Its text, without the spaces around it and the apostrophe before a formula.
    pub text: &'a str,
    /// Its text with both of them, but without its quotes.
    pub written: &'a str,
    /// It was in quotes.
    pub is_quoted: bool,
}

impl AsRef<str> for Cell<'_> {
    fn as_ref(&self) -> &str {
        self.text
    }
}

/// An empty record for the lines of a CSV file.
pub const fn record(separator: char, has_quotes: bool) -> Record {
    Record::new(Dialect { separator, has_quotes, skips_spaces: true, max_fields: MAX_CELLS + 1 })
}

/// The cells of a record of text. The error does not name the line.
pub fn cells(record: &Record) -> Result<Vec<Cell<'_>>, String> {
    let count = record.fields().len();
    if record.is_open() {
        return Err(format!("the quote of cell {} is not closed; {KEEP_QUOTES}", count + 1));
    }
    if count > MAX_CELLS {
        return Err(format!("the row has more than {MAX_CELLS} cells"));
    }
    let all = str::from_utf8(record.text()).expect("the lines of the record were text");
    let is_line_end = |byte| matches!(byte, b'\r' | b'\n');
    let has_line_end = all.bytes().fold(false, |found, byte| found | is_line_end(byte));
    let mut cells = Vec::with_capacity(count);
    for Field { start, quoted_end, end } in record.fields().iter().copied() {
        let unquoted = &all[quoted_end.unwrap_or(start)..end];
        let plain = unquoted.trim_matches(' ');
        if quoted_end.is_some() && !plain.is_empty() {
            return Err(format!(
                "cell {} continues after its closing quote; a quote within quotes is written as \"\", and {KEEP_QUOTES}",
                cells.len() + 1
            ));
        }
        if has_line_end && plain.bytes().any(is_line_end) {
            let why = "the file has different kinds of line ends; save it again with one kind";
            return Err(why.into());
        }
        let quoted = quoted_end.map(|quoted_end| &all[start..quoted_end]);
        cells.push(Cell {
            text: without_guard(quoted.unwrap_or(plain)),
            written: quoted.unwrap_or(unquoted),
            is_quoted: quoted.is_some(),
        });
    }
    Ok(cells)
}

/// Text that begins with apostrophes is included, so that the reader can tell them from a guard.
fn needs_guard(text: &str) -> bool {
    text.trim_start_matches(|c: char| c == '\'' || c.is_whitespace())
        .starts_with(['=', '+', '-', '@'])
}

fn without_guard(text: &str) -> &str {
    text.strip_prefix('\'').filter(|rest| needs_guard(rest)).unwrap_or(text)
}

/// Text as a cell of comma-separated values.
pub fn text_cell(text: &str) -> Cow<'_, str> {
    let guard = if needs_guard(text) { "'" } else { "" };
    // A spreadsheet may be set to other separators.
    let needs_quotes = text.is_empty()
        || text.contains([',', ';', '\t', '"', '\n', '\r'])
        || text.trim_matches(' ').len() < text.len();
    match needs_quotes || !guard.is_empty() {
        true => format!("\"{guard}{}\"", text.replace('"', "\"\"")).into(),
        false => text.into(),
    }
}
