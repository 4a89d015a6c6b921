//! [`Ndjson`]: the rows of a file with one JSON object per line. The parts of the key are members of each object.

use super::input::{Input, Lines};
use super::load::{FileRow, Format};
use super::parts::{self, excerpt};
use beachdb_client::table::{KeyColumn, Part, Row, Table};

/// See the module.
pub struct Ndjson<'a>(pub &'a Table);

/// Whether the file begins like JSON, perhaps after a comment or a Markdown fence. The title of a CSV file may begin with a bracket.
pub fn is_json(input: &Input) -> Result<bool, String> {
    let mut lines = input.lines()?;
    while let Some(line) = lines.next_line()? {
        let line = line.trim();
        if !line.is_empty() && !line.starts_with("//") && !line.starts_with("```") {
            let element = line.strip_prefix('[').map_or(line, str::trim_start);
            return Ok(element.is_empty() || element.starts_with('{'));
        }
    }
    Ok(false)
}

impl Ndjson<'_> {
    fn row(&self, line: &str) -> Result<(Vec<Part>, Row), String> {
        let mut row: Row =
            serde_json::from_str(line).map_err(|error| not_an_object(line, &error))?;
        let key = self.0.key().iter().map(|column| take_part(&mut row, column));
        Ok((key.collect::<Result<_, _>>()?, row))
    }
}

fn take_part(row: &mut Row, column: &KeyColumn) -> Result<Part, String> {
    let name = &column.name;
    let value = row.remove(name).ok_or_else(|| format!("the key's part {name:?} is missing"))?;
    match serde_json::from_str::<String>(value.get()) {
        Ok(text) => parts::from_text(column, &text),
        Err(_) if value.get().starts_with(|c: char| c == '-' || c.is_ascii_digit()) => {
            parts::from_text(column, value.get())
        }
        Err(_) => Err(format!(
            "the key's part {name:?} must be a string or a number, but is {}",
            excerpt(value.get())
        )),
    }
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
    fn next_row(&self, lines: &mut Lines) -> Result<Option<FileRow>, String> {
        while let Some(line) = lines.next_line()? {
            if !line.trim().is_empty() {
                let (key, row) = self.row(&line).map_err(|why| lines.lines.at(&why))?;
                return Ok(Some(FileRow { line: lines.lines.number(), key, row }));
            }
        }
        Ok(None)
    }

    fn describe(&self) -> String {
        "NDJSON".to_owned()
    }

    fn remarks(&self) -> Vec<String> {
        Vec::new()
    }
}
