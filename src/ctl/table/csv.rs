//! The cells of CSV, read and written.
//!
//! Unlike RFC 4180, the reader ignores spaces around a cell and its quotes. An open quote is an
//! error, because it would silently join all later rows to one cell.
//!
//! A spreadsheet runs a cell that begins with `=`, `+`, `-`, or `@` as a formula. The writer puts
//! an apostrophe before such text, and the reader removes it.
//!
//! Needless quotes mark a column as text. That does not suffice for a column with several types,
//! with objects, or with text such as `1,5`. The writer puts needless quotes around the name of
//! such a *typed* column, and around each of its texts. It also quotes a text that names a part of
//! the key, so that the row does not look like a header.

use crate::bulk::record::{Dialect, Field, Quoting, Record};
use serde_json::value::RawValue;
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

impl Cell<'_> {
    /// Whether no writer would need its quotes.
    pub fn has_needless_quotes(&self, separator: char) -> bool {
        self.is_quoted && !needs_quotes(self.written, separator)
    }

    /// Whether the writer may have written it into a typed column.
    pub fn is_typed(&self) -> bool {
        self.is_quoted || serde_json::from_str::<&RawValue>(self.text).is_ok()
    }

    /// Appends its value as JSON, in a typed column.
    pub fn write_typed(&self, json: &mut Vec<u8>) {
        let is_value = match self.is_quoted {
            true => is_container(self.text),
            false => serde_json::from_str::<&RawValue>(self.text).is_ok(),
        };
        if is_value {
            return json.extend_from_slice(self.text.as_bytes());
        }
        let unguarded = self.text.strip_prefix('\'').filter(|rest| looks_like_container(rest));
        serde_json::to_writer(json, unguarded.unwrap_or(self.text)).expect("text has a JSON form");
    }
}

/// Whether a writer may need quotes around this text. Some quote commas under any separator.
pub fn needs_quotes(text: &str, separator: char) -> bool {
    text.contains([separator, ',', '"', '\n', '\r']) || text.trim_matches(' ').len() < text.len()
}

fn is_container(text: &str) -> bool {
    text.starts_with(['{', '[']) && serde_json::from_str::<&RawValue>(text).is_ok()
}

/// Whether a text is a JSON object or array, perhaps behind apostrophes.
pub fn looks_like_container(text: &str) -> bool {
    is_container(text.trim_start_matches('\''))
}

impl AsRef<str> for Cell<'_> {
    fn as_ref(&self) -> &str {
        self.text
    }
}

/// An empty record for the lines of a CSV file.
pub fn record(separator: char, has_quotes: bool) -> Record {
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
    if record.ends_early() {
        return Err("the file has different kinds of line ends; save it with one kind".into());
    }
    let all = str::from_utf8(record.text()).expect("the lines of the record were text");
    let is_line_end = |byte| matches!(byte, b'\r' | b'\n');
    let has_line_end = all.bytes().fold(false, |found, byte| found | is_line_end(byte));
    let mut cells = Vec::with_capacity(count);
    for Field { start, end, quoting } in record.fields().iter().copied() {
        if quoting == Quoting::Broken {
            return Err(format!(
                "cell {} continues after its closing quote; a quote within quotes is written as \"\", and {KEEP_QUOTES}",
                cells.len() + 1
            ));
        }
        let (written, is_quoted) = (&all[start..end], quoting == Quoting::Quoted);
        if has_line_end && !is_quoted && written.bytes().any(is_line_end) {
            let why = "the file has different kinds of line ends; save it again with one kind";
            return Err(why.into());
        }
        let text = without_guard(if is_quoted { written } else { written.trim_matches(' ') });
        cells.push(Cell { text, written, is_quoted });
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
    // A spreadsheet may be set to other separators.
    let is_plain = !text.is_empty()
        && !needs_quotes(text, ';')
        && !needs_guard(text)
        && !text.contains(['\t', '\u{feff}']);
    if is_plain { text.into() } else { quoted_cell(text).into() }
}

/// Text as a cell in quotes.
pub fn quoted_cell(text: &str) -> String {
    let guard = if needs_guard(text) { "'" } else { "" };
    format!("\"{guard}{}\"", text.replace('"', "\"\""))
}

/// Whether the name needs a leading apostrophe, because the reader would replace or trim it.
fn name_needs_guard(name: &str) -> bool {
    let rest = name.trim_start_matches('\'');
    rest.is_empty() || rest.trim() != rest
}

/// The name of a column as it is written in the header.
pub fn guarded_name(name: &str) -> Cow<'_, str> {
    if name_needs_guard(name) { format!("'{name}").into() } else { name.into() }
}

/// The exact name of a column, if the header has guarded it.
pub fn unguarded_name(written: &str) -> Option<&str> {
    written.strip_prefix('\'').filter(|name| name_needs_guard(name))
}

/// Text as a cell of a typed column.
pub fn typed_text_cell(text: &str) -> String {
    if looks_like_container(text) { quoted_cell(&format!("'{text}")) } else { quoted_cell(text) }
}
