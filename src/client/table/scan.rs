//! Reads the rows of a table in the order of their keys.

use super::key::{after_key, after_prefix};
use super::{Part, Row, Table, TableError};
use crate::{Scan, ScanOptions};
use beachdb_base::SequenceNumber;
use beachdb_proto::text;

/// Which rows a scan reads. The default is all of them.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct RowRange {
    /// Only rows whose keys begin with exactly these parts.
    pub first_parts: Vec<Part>,
    /// The least value of the next part.
    pub from: Option<Part>,
    /// The end of the next part's values, exclusive.
    pub to: Option<Part>,
    /// Most rows.
    pub limit: Option<u64>,
    /// In descending order, from the last row.
    pub reverse: bool,
}

impl RowRange {
    pub(super) fn options(&self, table: &Table) -> Result<ScanOptions, TableError> {
        let prefix = table.encode_first_parts(&self.first_parts)?;
        let is_whole_key = self.first_parts.len() == table.key().len();
        if is_whole_key && (self.from.is_some() || self.to.is_some()) {
            let why =
                "from and to apply to the next part of the key, but first_parts has all parts";
            return Err(TableError::Invalid(why.into()));
        }
        let bound = |next: &Option<Part>| {
            let parts = next.iter().map(|next| [&self.first_parts[..], std::slice::from_ref(next)]);
            parts.map(|parts| table.encode_first_parts(&parts.concat())).next().transpose()
        };
        let last = if is_whole_key { after_key(&prefix) } else { after_prefix(&prefix) };
        let end = bound(&self.to)?.unwrap_or(last);
        // The description is not a row.
        let start = bound(&self.from)?.unwrap_or(prefix).max(after_key(&table.prefix()));
        let limit = if start < end { self.limit } else { Some(0) };
        Ok(ScanOptions { start, end, limit, reverse: self.reverse, ..ScanOptions::default() })
    }
}

/// A row that was read.
#[derive(Clone, Debug)]
pub struct StoredRow {
    /// The parts of its key.
    pub key: Vec<Part>,
    /// Its columns.
    pub row: Row,
    /// The sequence number of the write that stored it.
    pub seq: SequenceNumber,
}

impl StoredRow {
    /// Reads a stored key and value, such as those of a watch.
    pub fn decode(
        table: &Table,
        key: &[u8],
        value: &[u8],
        seq: SequenceNumber,
    ) -> Result<Self, TableError> {
        let not_a_row =
            |why: TableError| TableError::NotARow { key: text::quote(key), why: why.to_string() };
        Ok(Self { key: table.decode_key(key)?, row: Row::parse(value).map_err(not_a_row)?, seq })
    }
}

/// The iterator of [`Table::scan`]. It continues after [`TableError::NotARow`], and ends after any
/// other error.
#[derive(Debug)]
pub struct Rows<'a> {
    pub(super) table: &'a Table,
    pub(super) entries: Scan<'a>,
}

impl Iterator for Rows<'_> {
    type Item = Result<StoredRow, TableError>;

    fn next(&mut self) -> Option<Self::Item> {
        Some(match self.entries.next()? {
            Ok(entry) => StoredRow::decode(self.table, &entry.key, &entry.value, entry.seq),
            Err(error) => Err(error.into()),
        })
    }
}
