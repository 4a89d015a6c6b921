//! [`Ndjson`]: the rows of a file with one JSON object per line.
//!
//! The parts of the key are members of each object.

use super::format::{Checked, Summary};
use super::layout::MAX_ROW_BYTES;
use super::parts;
use super::print::ColumnNames;
use crate::bulk::chunks::{FileRow, Format};
use crate::bulk::input::Input;
use crate::bulk::progress::Progress;
use crate::bulk::warnings::{Warnings, excerpt};
use crate::text::text_lines::TextLines;
use beachdb_client::table::{KeyColumn, Row, Table};
use serde_json::value::RawValue;
use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;

/// Reads the rows of one table from NDJSON.
struct Ndjson<'a>(&'a Table);

/// Whether the file begins like JSON, perhaps after a comment or a Markdown fence. The title of a
/// CSV file may begin with a bracket.
pub fn is_json(input: &Input) -> Result<bool, String> {
    let mut lines = input.lines(MAX_ROW_BYTES)?;
    while lines.advance()? {
        let line = lines.text().trim();
        if !line.is_empty() && !line.starts_with("//") && !line.starts_with("```") {
            let element = line.strip_prefix('[').map_or(line, str::trim_start);
            return Ok(element.is_empty() || element.starts_with('{'));
        }
    }
    Ok(false)
}

/// Reads the whole file, and checks each row.
pub fn check<'a>(
    lines: &mut TextLines,
    table: &'a Table,
    mut summary: Summary,
    progress: &mut Progress,
) -> Result<Checked<'a>, String> {
    let format = Ndjson(table);
    let mut encoded = FileRow::default();
    let mut names = ColumnNames::default();
    let mut sample = Vec::new();
    let mut types: BTreeMap<String, BTreeSet<&'static str>> = BTreeMap::new();
    while let Some(row) = format.read(lines, &mut encoded, &mut summary.warnings)? {
        encoded.check_length().map_err(|why| lines.at(&why))?;
        if summary.add(encoded.line, &encoded.key, &encoded.value)? {
            sample.push(encoded.clone());
        }
        if names.add(&row) {
            for (name, value) in row.columns() {
                match types.get_mut(name) {
                    Some(types) => drop(types.insert(type_name(value))),
                    None => drop(types.insert(name.to_owned(), [type_name(value)].into())),
                }
            }
        }
        progress.follow(lines);
    }
    let column = |name: &String| {
        let types = Vec::from_iter(types.get(name).into_iter().flatten().copied());
        (name.clone(), types.join(" or "))
    };
    let columns = names.names.iter().map(column).collect();
    Ok(Checked { format: Box::new(format), description: "NDJSON".into(), columns, sample, summary })
}

fn type_name(value: &RawValue) -> &'static str {
    match value.get().as_bytes().first() {
        Some(b'"') => "text",
        Some(b'{') => "object",
        Some(b'[') => "array",
        Some(b't' | b'f') => "boolean",
        Some(b'n') => "null",
        _ => "number",
    }
}

impl Ndjson<'_> {
    /// Reads the next row into `encoded`, and returns the columns that are not in its key.
    fn read(
        &self,
        lines: &mut TextLines,
        encoded: &mut FileRow,
        warnings: &mut Warnings,
    ) -> Result<Option<Row>, String> {
        while lines.advance()? {
            if !lines.text().trim().is_empty() {
                encoded.line = lines.number();
                let row = self.encode(lines.text(), encoded, warnings);
                return row.map(Some).map_err(|why| lines.at(&why));
            }
        }
        Ok(None)
    }

    fn encode(
        &self,
        line: &str,
        encoded: &mut FileRow,
        warnings: &mut Warnings,
    ) -> Result<Row, String> {
        let mut row: Row =
            serde_json::from_str(line).map_err(|error| not_an_object(line, &error))?;
        let mut key = Vec::new();
        for (at, column) in self.0.key().iter().enumerate() {
            let written = take_part(&mut row, column)?;
            key.push(parts::from_text(column, &written)?);
            parts::note_change(warnings, encoded.line, column, at, &written, &key[at])?;
        }
        encoded.key = self.0.encode_key(&key).map_err(|e| e.to_string())?;
        encoded.value.clear();
        write!(encoded.value, "{row}").expect("memory accepts every write");
        Ok(row)
    }
}

/// Removes a part of the key from a row, and returns its text.
fn take_part(row: &mut Row, column: &KeyColumn) -> Result<String, String> {
    let name = &column.name;
    let value = row.remove(name).ok_or_else(|| format!("the key's part {name:?} is missing"))?;
    if value.get().starts_with(|c: char| c == '-' || c.is_ascii_digit()) {
        return Ok(value.get().to_owned());
    }
    serde_json::from_str(value.get()).map_err(|_| {
        let value = excerpt(value.get());
        format!("the key's part {name:?} must be a string or a number, but is {value}")
    })
}

fn not_an_object(line: &str, error: &serde_json::Error) -> String {
    let help = match line.trim() {
        line if line.starts_with('[') => "; to convert an array, run jq -c '.[]'".to_owned(),
        "{" => "; to put each object on one line, run jq -c .".to_owned(),
        line if !line.starts_with('{') => format!("; the line is {}", excerpt(line)),
        _ => String::new(),
    };
    let error = error.to_string().replace(" at line 1 column ", " at column ");
    format!("expected one JSON object per line: {error}{help}")
}

impl Format for Ndjson<'_> {
    fn next_row(&mut self, lines: &mut TextLines, row: &mut FileRow) -> Result<bool, String> {
        Ok(self.read(lines, row, &mut Warnings::default())?.is_some())
    }
}
