//! table load: checks every row of a file, and then writes them as `load` does.
//!
//! Invariants:
//! - The file is read twice, apart from its first lines. The first reading finds the encoding, the
//!   types, the errors, and the remarks. The second one only encodes and sends the rows.
//! - Nothing is written if any row is invalid, unless the file changes between the two readings.

use super::args::{Csv, Load};
use super::grid::{Grid, Style};
use super::input::{Input, Lines};
use super::layout::Layout;
use super::visible::{visible, visible_json};
use super::{ndjson, parts, print, survey};
use crate::Session;
use crate::chunks::Source;
use crate::load::Mode;
use crate::load::progress::Progress;
use crate::load::remarks::{self, Remarks};
use crate::load::repeats::RepeatedKeys;
use crate::output::Failure;
use beachdb_base::batch::WriteBatch;
use beachdb_base::limits::MAX_VALUE_BYTES;
use beachdb_client::table::{Part, Row, Table, TableError};
use serde_json::{Value, json};
use std::io::{self, Write};

/// Rows that a dry run prints.
const SAMPLE_ROWS: u64 = 5;

/// A row of a file, as it is stored.
#[derive(Clone, Default)]
pub struct FileRow {
    /// Where it begins.
    pub line: u64,
    /// Its encoded key.
    pub key: Vec<u8>,
    /// Its other columns, as the text form of a [`Row`].
    pub value: Vec<u8>,
}

impl FileRow {
    /// Fails if the value is too long to be stored.
    pub fn check_length(&self) -> Result<(), String> {
        match self.value.len() {
            ..=MAX_VALUE_BYTES => Ok(()),
            bytes => Err(format!("the row has {bytes} bytes, and the limit is {MAX_VALUE_BYTES}")),
        }
    }
}

/// The reader of a kind of file, after the check has understood the file.
pub trait Format {
    /// Replaces `row` with the next one; `false` at the end of the file. An error names the line.
    fn next_row(&mut self, lines: &mut Lines, row: &mut FileRow) -> Result<bool, String>;
}

/// `table load`.
pub fn run(session: &mut Session, args: &Load) -> Result<(), Failure> {
    crate::load::check_usage(session, &args.sending, Mode::Load)?;
    let table = super::open(session, &args.name)?;
    let refused = |why: String| Failure::Failed(format!("{why}; nothing was written"));
    let input = Input::open(&args.file, args.encoding).map_err(refused)?;
    let checked = Checked::of(&input, &table, args).map_err(refused)?;
    remarks::print(&checked.summary.remarks.lines(true));
    if args.dry_run {
        return checked.print(&table, session.out.json);
    }
    let lines = input.lines().map_err(refused)?;
    // The remembered keys are no longer needed.
    drop(checked.summary);
    let mut puts = Puts { format: checked.format, lines, last: FileRow::default() };
    crate::load::send(session, &mut puts, Some(input.bytes), &args.sending, Mode::Load)
}

/// The rows of a file as puts.
struct Puts<'a> {
    format: Box<dyn Format + 'a>,
    lines: Lines,
    last: FileRow,
}

impl Source for Puts<'_> {
    fn next_row(&mut self) -> Result<Option<u64>, String> {
        Ok(self.format.next_row(&mut self.lines, &mut self.last)?.then_some(self.last.line))
    }

    fn add_to(&mut self, batch: &mut WriteBatch) -> Result<(), String> {
        let FileRow { line, key, value } = &self.last;
        batch.put(key, value).map_err(|e| self.lines.lines.at_line(*line, &e.to_string()))
    }

    fn row_end(&self) -> (u64, u64) {
        (self.lines.lines.number(), self.lines.lines.position())
    }

    fn remarks(&self) -> Vec<String> {
        Vec::new()
    }
}

/// What the check of any kind of file has found so far.
#[derive(Clone, Default)]
pub struct Summary {
    rows: u64,
    keys: RepeatedKeys,
    /// What the user may not expect.
    pub remarks: Remarks,
}

impl Summary {
    /// Counts a valid row, and returns whether it belongs to the sample.
    pub fn add(&mut self, line: u64, encoded_key: &[u8], key: &[Part]) -> bool {
        let shown = || key.iter().map(parts::shown).collect::<Vec<_>>().join(" ");
        self.keys.add(line, encoded_key, &mut self.remarks, shown);
        self.rows += 1;
        self.rows <= SAMPLE_ROWS
    }

    /// The number of valid rows.
    pub const fn rows(&self) -> u64 {
        self.rows
    }
}

/// A file whose rows are all valid.
pub struct Checked<'a> {
    /// Reads the rows again.
    pub format: Box<dyn Format + 'a>,
    /// How the file was understood.
    pub description: String,
    /// The name and type of each column that has values and is not a part of the key.
    pub columns: Vec<(String, String)>,
    /// The first rows.
    pub sample: Vec<FileRow>,
    /// The number of rows, and the remarks.
    pub summary: Summary,
}

impl<'a> Checked<'a> {
    /// Recognizes the file, and reads all of it once.
    pub fn of(input: &Input, table: &'a Table, args: &'a Load) -> Result<Self, String> {
        let is_json = args.ndjson || args.csv == Csv::default() && ndjson::is_json(input)?;
        let layout = (!is_json).then(|| Layout::find(input, table, &args.csv)).transpose()?;
        let mut progress = Progress::new("checked", Some(input.bytes));
        let mut lines = input.lines()?;
        let mut checked = match layout {
            Some(layout) => survey::check(&mut lines, layout, table, &args.csv, &mut progress)?,
            None => ndjson::check(&mut lines, table, &mut progress)?,
        };
        let no_rows = (checked.summary.rows == 0).then(|| "the file has no rows".to_owned());
        for remark in lines.encoding_remark().into_iter().chain(no_rows) {
            checked.summary.remarks.push(remark);
        }
        Ok(checked)
    }

    /// The first rows, with the parts of their keys.
    pub fn sample_rows(&self, table: &Table) -> Result<Vec<Row>, TableError> {
        let decoded = |row: &FileRow| {
            Ok(print::with_key(table, &table.decode_key(&row.key)?, &Row::parse(&row.value)?))
        };
        self.sample.iter().map(decoded).collect()
    }

    fn print(&self, table: &Table, is_json: bool) -> Result<(), Failure> {
        let key = table.key().iter();
        let key = key.map(|part| (part.name.clone(), format!("key, {}", part.part_type)));
        let columns: Vec<(String, String)> = key.chain(self.columns.iter().cloned()).collect();
        let sample = self.sample_rows(table)?;
        let rows = self.summary.rows;
        let mut out = io::stdout().lock();
        if is_json {
            let columns: Value =
                columns.iter().map(|(name, t)| json!({"name": name, "type": t})).collect();
            let sample = sample.iter().map(Row::to_string).collect::<Vec<_>>().join(",");
            let format = Value::from(self.description.as_str());
            let document = format!(
                r#"{{"format":{format},"rows":{rows},"columns":{columns},"sample":[{sample}]}}"#
            );
            return Ok(writeln!(out, "{}", visible_json(&document))?);
        }
        writeln!(out, "format: {}\ncolumns:", self.description)?;
        for (name, types) in &columns {
            writeln!(out, "  {}: {types}", visible(name))?;
        }
        writeln!(out, "first rows:")?;
        let names: Vec<String> = columns.into_iter().map(|(name, _)| name).collect();
        let mut grid = Grid::new(Style::Aligned, &names);
        sample.iter().for_each(|row| grid.measure(row));
        grid.write_header(&mut out)?;
        sample.iter().try_for_each(|row| grid.write_row(&mut out, row))?;
        Ok(writeln!(out, "valid rows: {rows}; this is a dry run, so nothing was written")?)
    }
}
