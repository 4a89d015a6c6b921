//! [`Sheet`]: turns the lines of a CSV file into rows.

use super::cells::{self, ColumnType};
use super::csv::{self, Cell};
use super::layout::{Layout, MAX_ROW_BYTES};
use super::parts;
use crate::bulk::chunks::{FileRow, Format};
use crate::bulk::record::Record;
use crate::cli::table_args::{Csv, Decimal, Quotes, Total};
use crate::text::text_lines::TextLines;
use beachdb_client::table::{KeyColumn, Part, PartType, Table};
use serde_json::Value;

/// Why a row is invalid, and the line where it begins.
pub type BadRow = (u64, String);

/// What a line has completed.
pub enum Entry<'a> {
    /// No record, or one without data.
    Nothing,
    /// A repetition of the header.
    Header,
    /// A row with the right number of cells.
    Row(Vec<Cell<'a>>),
}

/// A column that is stored in the value of each row.
#[derive(Clone)]
pub struct Column {
    /// Its position among the cells.
    pub at: usize,
    pub name: String,
    /// Its name as JSON, and a colon.
    label: String,
    /// What its cells become.
    pub column_type: ColumnType,
}

/// One reading of a CSV file.
pub struct Sheet<'a> {
    table: &'a Table,
    pub args: &'a Csv,
    pub layout: Layout,
    /// The position of each part of the key among the cells.
    key_cells: Vec<usize>,
    /// The columns that are not a part of the key.
    pub columns: Vec<Column>,
    /// The last record.
    pub record: Record,
    /// Where `record` begins.
    pub first_line: u64,
    /// Needless quotes mark text, because the file does not quote every cell.
    pub has_marks: bool,
}

impl<'a> Sheet<'a> {
    /// A reader that stores all columns as text.
    pub fn new(layout: Layout, table: &'a Table, args: &'a Csv) -> Self {
        let position = |part: &KeyColumn| {
            let at = layout.names.iter().position(|name| name.as_ref() == Some(&part.name));
            at.expect("the layout names each part of the key")
        };
        let key_cells: Vec<usize> = table.key().iter().map(position).collect();
        let column = |(at, name): (usize, &Option<String>)| {
            let name = name.clone().filter(|_| !key_cells.contains(&at))?;
            let label = format!("{}: ", Value::from(name.as_str()));
            Some(Column { at, name, label, column_type: ColumnType::Text })
        };
        let columns = layout.names.iter().enumerate().filter_map(column).collect();
        let record = csv::record(layout.separator, args.quotes != Some(Quotes::Keep));
        let has_marks = layout.has_plain_name;
        Self { table, args, layout, key_cells, columns, record, first_line: 0, has_marks }
    }

    /// Each part of the key, and its position among the cells.
    pub fn key_columns(&self) -> impl Iterator<Item = (&KeyColumn, usize)> {
        self.table.key().iter().zip(self.key_cells.iter().copied())
    }

    /// Adds the last line of `lines`. [`Sheet::entry`] then returns what it has completed.
    pub fn add_line(&mut self, lines: &TextLines) {
        if !self.record.is_open() {
            self.first_line = lines.number();
        }
        let is_above_rows = self.first_line < self.layout.first_row_line;
        // Within quotes, a byte-order mark is data.
        let marks = if self.record.is_open() { lines.removed_marks() } else { 0 };
        match marks {
            _ if is_above_rows => self.record.add_line(b""),
            0 => self.record.add_line(lines.text().as_bytes()),
            _ => self.record.add_line(("\u{feff}".repeat(marks) + lines.text()).as_bytes()),
        }

        // So are the carriage returns at the end of the line.
        if lines.has_extra_return() {
            let more = lines.line().iter().rev().take_while(|byte| **byte == b'\r').count();
            (0..=more).for_each(|_| self.record.keep_return());
        }
    }

    /// What the last line has completed.
    pub fn entry(&self) -> Result<Entry<'_>, String> {
        if self.record.is_open() {
            if self.record.text().len() <= MAX_ROW_BYTES {
                return Ok(Entry::Nothing);
            }
            let open = csv::cells(&self.record).err().unwrap_or_default();
            return Err(format!("the row is too long, or {open}"));
        }
        let cells = csv::cells(&self.record)?;
        let is_skipped = self.args.total == Some(Total::Skip) && total_in(&cells).is_some();
        if is_skipped || cells.iter().all(|cell| cell.text.is_empty()) {
            return Ok(Entry::Nothing);
        }
        if self.layout.repeats_header(self.table, &cells)? {
            return Ok(Entry::Header);
        }
        self.layout.check_width(&cells)?;
        Ok(Entry::Row(cells))
    }

    /// Fails if the file has ended within quotes.
    pub fn check_end(&self) -> Result<(), BadRow> {
        csv::cells(&self.record).map(drop).map_err(|why| (self.first_line, why))
    }

    /// The cell of a column in a row; `None` if the row has no value there.
    pub fn cell<'c>(&self, cells: &[Cell<'c>], column: &Column) -> Option<Cell<'c>> {
        let cell = *cells.get(column.at)?;
        let holds_text = matches!(column.column_type, ColumnType::Text | ColumnType::Typed);
        let is_empty = cell.text.is_empty() && !(cell.is_quoted && self.has_marks && holds_text);
        if is_empty || self.args.null.iter().any(|null| null == cell.text) {
            return None;
        }
        Some(cell)
    }

    /// The key of a row, and its encoding.
    pub fn key(&self, cells: &[Cell]) -> Result<(Vec<Part>, Vec<u8>), String> {
        let key = self.key_columns().map(|(column, at)| self.part(column, cells[at]));
        let key: Vec<Part> = key.collect::<Result<_, _>>()?;
        let encoded = self.table.encode_key(&key).map_err(|e| e.to_string())?;
        Ok((key, encoded))
    }

    /// Reads `1.000` as 1000, because nothing else is a whole number. The first pass checks that
    /// the file's decimal mark agrees.
    fn part(&self, column: &KeyColumn, cell: Cell) -> Result<Part, String> {
        if cell.text.is_empty() && !cell.is_quoted {
            return Err(format!("the key's part {:?} is empty", column.name));
        }
        let as_written = parts::from_text(column, cell.text);
        if as_written.is_ok() || column.part_type != PartType::Int {
            return as_written;
        }
        let reading = |mark: Decimal| {
            let number = cells::number(cell.text, self.args.decimal.unwrap_or(mark))?;
            parts::from_text(column, &number).ok()
        };
        cells::DECIMALS.into_iter().find_map(reading).map_or(as_written, Ok)
    }

    /// Replaces the key and value of `row` with those of these cells.
    pub fn encode(&self, cells: &[Cell], row: &mut FileRow) -> Result<(), String> {
        row.key = self.key(cells)?.1;
        let json = &mut row.value;
        json.clear();
        json.push(b'{');
        for column in &self.columns {
            let Some(cell) = self.cell(cells, column) else { continue };
            if json.len() > 1 {
                json.extend_from_slice(b", ");
            }
            json.extend_from_slice(column.label.as_bytes());
            column.column_type.write(&cell, json).ok_or("the file has changed during the load")?;
        }
        json.push(b'}');
        Ok(())
    }

    /// An upper bound of the bytes that a value has besides the text of its cells.
    pub fn framing_bytes(&self) -> usize {
        2 + self.columns.iter().map(|column| column.label.len() + r#""", "#.len()).sum::<usize>()
    }
}

/// The first word of a row that looks like a sum.
pub fn total_in<'c>(cells: &[Cell<'c>]) -> Option<&'c str> {
    let first = cells.iter().map(|cell| cell.text).find(|text| !text.is_empty())?;
    let word = first.trim_end_matches(':').trim();
    let words = ["total", "totals", "grand total", "sum", "summe", "gesamt"];
    words.iter().any(|total| word.eq_ignore_ascii_case(total)).then_some(first)
}

impl Format for Sheet<'_> {
    fn next_row(&mut self, lines: &mut TextLines, row: &mut FileRow) -> Result<bool, String> {
        while lines.advance()? {
            self.add_line(lines);
            let at = |why: String| lines.at_line(self.first_line, &why);
            if let Entry::Row(cells) = self.entry().map_err(at)? {
                row.line = self.first_line;
                return self.encode(&cells, row).map(|()| true).map_err(at);
            }
        }
        self.check_end().map(|()| false).map_err(|(line, why)| lines.at_line(line, &why))
    }
}
