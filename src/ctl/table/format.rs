//! What the check of each kind of file provides to `table load`.

use super::print;
use crate::bulk::chunks::{FileRow, Format};
use crate::bulk::repeats::RepeatedKeys;
use crate::bulk::warnings::Warnings;
use beachdb_client::table::{Row, Table, TableError};

/// Rows that a dry run prints.
const SAMPLE_ROWS: u64 = 5;

/// What the check of any kind of file has found so far.
pub struct Summary {
    /// The number of valid rows.
    pub rows: u64,
    pub keys: RepeatedKeys,
    pub warnings: Warnings,
}

impl Summary {
    /// With `keeps_last`, rows may have the same key.
    pub fn new(keeps_last: bool) -> Self {
        Self { rows: 0, keys: RepeatedKeys::new(keeps_last), warnings: Warnings::default() }
    }

    /// Counts a valid row, and returns whether it belongs to the sample.
    pub fn add(&mut self, line: u64, encoded_key: &[u8], content: &[u8]) -> Result<bool, String> {
        self.keys.add(line, encoded_key, content)?;
        self.rows += 1;
        Ok(self.rows <= SAMPLE_ROWS)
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
    pub summary: Summary,
}

impl Checked<'_> {
    /// The first rows, with the parts of their keys.
    pub fn sample_rows(&self, table: &Table) -> Result<Vec<Row>, TableError> {
        let decoded = |row: &FileRow| {
            Ok(print::with_key(table, &table.decode_key(&row.key)?, &Row::parse(&row.value)?))
        };
        self.sample.iter().map(decoded).collect()
    }
}
