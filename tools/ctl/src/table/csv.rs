//! The records of CSV, read and written.
//!
//! The reader differs from RFC 4180 in two ways. It ignores spaces around a cell and its quotes, and a quote within an unquoted cell is a
//! character. An open quote is an error, because it would silently join all later rows to one cell.
//!
//! A spreadsheet runs a cell that begins with `=`, `+`, `-`, or `@` as a formula. The writer puts an apostrophe before such text, and the reader
//! removes it.

use super::input::MAX_ROW_BYTES;
use std::borrow::Cow;

/// Most cells of a record, as in Excel.
const MAX_CELLS: usize = 16_384;

/// The text of a cell; `None` if it has neither text nor quotes.
pub type Cell = Option<String>;

/// Reads the record that begins with `line`. `next_line` returns its further lines. The error does not name the line.
pub fn record(
    mut line: String,
    separator: char,
    mut next_line: impl FnMut() -> Result<Option<String>, String>,
) -> Result<Vec<Cell>, String> {
    let (mut cells, mut at, mut bytes) = (Vec::new(), 0, line.len());
    loop {
        let rest = line[at..].trim_start_matches(' ');
        let mut quoted = None;
        if rest.starts_with('"') {
            at = line.len() - rest.len() + 1;
            let text = quoted.insert(String::new());
            while !take_quoted(&line, &mut at, text) {
                let open = || format!("the quote of cell {} is not closed", cells.len() + 1);
                line = next_line()?.ok_or_else(open)?;
                (at, bytes) = (0, bytes + 1 + line.len());
                if bytes > MAX_ROW_BYTES {
                    return Err(format!("the row is too long, or {}", open()));
                }
                text.push('\n');
            }
        }
        let end = line[at..].find(separator).map(|length| at + length);
        let plain = line[at..end.unwrap_or(line.len())].trim_matches(' ');
        if quoted.is_some() && !plain.is_empty() {
            return Err(format!(
                "cell {} continues after its closing quote; a quote within quotes is written as \"\"",
                cells.len() + 1
            ));
        }
        if plain.contains(['\r', '\n']) {
            return Err(
                "the file has different kinds of line ends; save it again with one kind".into()
            );
        }
        if cells.len() == MAX_CELLS {
            return Err(format!("the row has more than {MAX_CELLS} cells"));
        }
        let cell = quoted.or_else(|| (!plain.is_empty()).then(|| plain.to_owned()));
        cells.push(cell.map(without_guard));
        let Some(end) = end else { return Ok(cells) };
        at = end + separator.len_utf8();
    }
}

/// Adds the text from `at` to the closing quote, and advances `at`. Returns `false` if the line ends before it.
fn take_quoted(line: &str, at: &mut usize, text: &mut String) -> bool {
    while let Some(length) = line[*at..].find('"') {
        text.push_str(&line[*at..*at + length]);
        *at += length + 1;
        if !line[*at..].starts_with('"') {
            return true;
        }
        text.push('"');
        *at += 1;
    }
    text.push_str(&line[*at..]);
    false
}

/// Text that begins with apostrophes is included, so that the reader can tell them from a guard.
fn needs_guard(text: &str) -> bool {
    text.trim_start_matches(|c: char| c == '\'' || c.is_whitespace())
        .starts_with(['=', '+', '-', '@'])
}

fn without_guard(text: String) -> String {
    text.strip_prefix('\'').filter(|rest| needs_guard(rest)).map(str::to_owned).unwrap_or(text)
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
