//! table load: checks every row of a file, and then writes them as `load` does.
//!
//! Invariant: nothing is written if any row is invalid, unless the file changes between the two readings.

use super::args::{Csv, Load};
use super::grid::{Grid, Style};
use super::input::{Input, Lines};
use super::ndjson::{self, Ndjson};
use super::print::{self, ColumnNames};
use super::sheet::Sheet;
use crate::Session;
use crate::chunks::Source;
use crate::output::Failure;
use beachdb_base::batch::WriteBatch;
use beachdb_client::table::{Part, Row, Table};
use beachdb_proto::text::without_controls;
use serde_json::value::RawValue;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::io::{self, Write};

/// Rows that a dry run prints.
const SAMPLE_ROWS: usize = 5;
/// Keys that are remembered to find repeated ones. Each takes about 30 bytes.
const MAX_REMEMBERED_KEYS: usize = 1_000_000;

/// A row of a file.
pub struct FileRow {
    /// Where it begins.
    pub line: u64,
    /// The parts of its key.
    pub key: Vec<Part>,
    /// Its other columns.
    pub row: Row,
}

/// A kind of file.
pub trait Format {
    /// Reads the next row. An error names the line.
    fn next_row(&self, lines: &mut Lines) -> Result<Option<FileRow>, String>;
    /// How the file was understood.
    fn describe(&self) -> String;
    /// What the user may not expect.
    fn remarks(&self) -> Vec<String>;
}

/// `table load`.
pub fn run(session: &mut Session, args: &Load) -> Result<(), Failure> {
    crate::load::check_usage(session, &args.sending)?;
    let table = super::open(session, &args.name)?;
    let refused = |why: String| Failure::Failed(format!("{why}; nothing was written"));
    let input = Input::open(&args.file, args.encoding).map_err(refused)?;
    let format = format_of(&input, &table, args).map_err(refused)?;
    let summary = Summary::of(&input, &table, &*format).map_err(refused)?;
    for remark in input.remarks.iter().chain(&format.remarks()).chain(&summary.remarks) {
        eprintln!("beachctl: load: {remark}");
    }
    if args.dry_run {
        return summary.print(&table, &format.describe(), session.out.json);
    }
    let lines = input.lines().map_err(refused)?;
    let mut rows = Puts { table: &table, format: &*format, lines, last: None };
    crate::load::send(session, &mut rows, Some(input.bytes), &args.sending)
}

/// Recognizes the file.
pub fn format_of<'a>(
    input: &Input,
    table: &'a Table,
    args: &'a Load,
) -> Result<Box<dyn Format + 'a>, String> {
    if args.ndjson || args.csv == Csv::default() && ndjson::is_json(input)? {
        return Ok(Box::new(Ndjson(table)));
    }
    Ok(Box::new(Sheet::survey(input, table, &args.csv)?))
}

/// The rows of a file as puts.
struct Puts<'a> {
    table: &'a Table,
    format: &'a dyn Format,
    lines: Lines,
    last: Option<FileRow>,
}

impl Source for Puts<'_> {
    fn next_row(&mut self) -> Result<Option<u64>, String> {
        self.last = self.format.next_row(&mut self.lines)?;
        Ok(self.last.as_ref().map(|last| last.line))
    }

    fn add_to(&mut self, batch: &mut WriteBatch) -> Result<(), String> {
        let FileRow { line, key, row } = self.last.as_ref().expect("a row was read");
        self.table
            .put_in(batch, key, row)
            .map_err(|e| self.lines.lines.at_line(*line, &e.to_string()))
    }

    fn row_end(&self) -> (u64, u64) {
        (self.lines.lines.number(), self.lines.lines.position())
    }

    fn remarks(&self) -> Vec<String> {
        Vec::new()
    }
}

/// What the check of a whole file has found.
#[derive(Default)]
pub struct Summary {
    rows: u64,
    /// The first rows, with the parts of their keys.
    pub sample: Vec<Row>,
    columns: ColumnNames,
    /// The JSON types of each column's values.
    types: BTreeMap<String, BTreeSet<&'static str>>,
    /// What the user may not expect.
    pub remarks: Vec<String>,
}

impl Summary {
    /// Checks every row, as the load would.
    pub fn of(input: &Input, table: &Table, format: &dyn Format) -> Result<Self, String> {
        let mut puts = Puts { table, format, lines: input.lines()?, last: None };
        let (mut summary, mut batch) = (Self::default(), WriteBatch::new());
        let mut repeated = RepeatedKeys::default();
        while puts.next_row()?.is_some() {
            batch.clear();
            puts.add_to(&mut batch)?;
            let FileRow { line, key, row } = puts.last.take().expect("a row was read");
            repeated.add(line, &table.encode_key(&key).unwrap_or_default());
            summary.add(table, &key, &row);
        }
        summary.remarks.extend(repeated.remark());
        summary.remarks.extend((summary.rows == 0).then(|| "the file has no rows".to_owned()));
        Ok(summary)
    }

    fn add(&mut self, table: &Table, key: &[Part], row: &Row) {
        self.rows += 1;
        if self.sample.len() < SAMPLE_ROWS {
            self.sample.push(print::with_key(table, key, row));
        }
        if !self.columns.add(row) {
            return;
        }
        for (name, value) in row.columns() {
            match self.types.get_mut(name) {
                Some(types) => drop(types.insert(type_name(value))),
                None => drop(self.types.insert(name.to_owned(), [type_name(value)].into())),
            }
        }
    }

    fn print(&self, table: &Table, format: &str, is_json: bool) -> Result<(), Failure> {
        let key = table.key().iter().map(|part| (&part.name, format!("key, {}", part.part_type)));
        let types =
            |name: &str| Vec::from_iter(self.types.get(name).into_iter().flatten().copied());
        let others = self.columns.names().iter().map(|name| (name, types(name).join(" or ")));
        let columns: Vec<(&String, String)> = key.chain(others).collect();
        let (mut out, rows) = (io::stdout().lock(), self.rows);
        if is_json {
            let columns: Value =
                columns.iter().map(|(name, t)| json!({"name": name, "type": t})).collect();
            let sample = self.sample.iter().map(print::json_line).collect::<Vec<_>>().join(",");
            let format = Value::from(format);
            let document = format!(
                r#"{{"format":{format},"rows":{rows},"columns":{columns},"sample":[{sample}]}}"#
            );
            return Ok(writeln!(out, "{document}")?);
        }
        writeln!(out, "format: {format}\ncolumns:")?;
        for (name, types) in &columns {
            writeln!(out, "  {}: {types}", without_controls(name))?;
        }
        writeln!(out, "first rows:")?;
        let names: Vec<String> = columns.iter().map(|(name, _)| (*name).clone()).collect();
        let mut grid = Grid::new(Style::Aligned, &names);
        self.sample.iter().for_each(|row| grid.measure(row));
        grid.write_header(&mut out)?;
        self.sample.iter().try_for_each(|row| grid.write_row(&mut out, row))?;
        Ok(writeln!(out, "valid rows: {rows}; this is a dry run, so nothing was written")?)
    }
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

/// Finds rows that replace earlier ones, which often means that the key has too few parts.
#[derive(Default)]
struct RepeatedKeys {
    /// The line of each key, by its hash.
    lines: BTreeMap<u64, u64>,
    count: u64,
    /// The lines of the first pair.
    first: Option<(u64, u64)>,
}

impl RepeatedKeys {
    fn add(&mut self, line: u64, key: &[u8]) {
        let hash = BuildHasherDefault::<DefaultHasher>::default().hash_one(key);
        if let Some(earlier) = self.lines.get(&hash) {
            self.count += 1;
            self.first.get_or_insert((*earlier, line));
        } else if self.lines.len() < MAX_REMEMBERED_KEYS {
            self.lines.insert(hash, line);
        }
    }

    fn remark(&self) -> Option<String> {
        let ((earlier, later), count) = (self.first?, self.count);
        Some(format!(
            "line {later} has the same key as line {earlier}, and replaces it; rows with a repeated key: {count}"
        ))
    }
}
