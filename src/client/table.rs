//! Tables: rows with a typed key and JSON columns, stored as ordinary keys and values.
//!
//! ```no_run
//! use beachdb_client::Client;
//! use beachdb_client::table::{Part, Row, RowRange, Table};
//!
//! let mut client = Client::connect("127.0.0.1:7400")?;
//! let readings = Table::new("readings", ["station:text".parse()?, "at:int".parse()?])?;
//! readings.create(&mut client)?;
//!
//! let key = [Part::from("oslo"), Part::from(1_719_878_400)];
//! readings.put(&mut client, &key, &Row::parse(br#"{"c": 17.5, "wind": 3}"#)?)?;
//! readings.update(&mut client, &key, |row| row.set("wind", 4))?;
//!
//! let of_oslo = RowRange { first_parts: vec!["oslo".into()], ..RowRange::default() };
//! for stored in readings.scan(&mut client, &of_oslo)? {
//!     println!("{}", stored?.row);
//! }
//! # Ok::<(), beachdb_client::table::TableError>(())
//! ```
//!
//! A table is all keys under `NAME/`. The key `NAME/` holds its description. `proto-spec/table.md`
//! has the encodings.
//!
//! Invariants:
//! - The server knows nothing of tables.
//! - Each write is one batch per region. A write of a row does not check that the table still
//!   exists.

mod access;
mod description;
mod error;
mod key;
mod list;
mod row;
mod scan;
#[cfg(test)]
mod tests;

pub use access::{Reader, Writer};
pub use description::{KeyColumn, MAX_KEY_PARTS, MAX_NAME_BYTES, Table};
pub use error::TableError;
pub use key::{Part, PartType};
pub use list::Tables;
pub use row::Row;
pub use scan::{RowRange, Rows, StoredRow};

use crate::blocking::block_on;
use crate::{ScanOptions, Written};
use beachdb_base::backoff::Backoff;
use beachdb_base::batch::WriteBatch;
use beachdb_base::conditions::Expect;
use beachdb_proto::text;
use std::time::Duration;

/// The pauses of [`Table::update`] after a conflict. They are short, because a row is free as soon
/// as the other write is applied.
const CONFLICT_BACKOFF: Backoff = Backoff::new(Duration::from_millis(1), Duration::from_millis(16));

impl Table {
    /// Reads the description of an existing table.
    pub fn open(client: &mut dyn Reader, name: &str) -> Result<Self, TableError> {
        description::check_name(name)?;
        match client.get(&description::prefix(name))? {
            Some(found) => Self::from_description(name, &found.value),
            None => Err(TableError::NotFound { table: name.to_owned() }),
        }
    }

    /// All tables, in the order of their keys. The user needs the right to read all keys.
    pub fn list(client: &mut dyn Reader) -> Tables<'_> {
        Tables::new(client)
    }

    /// Stores the description. It fails if any key begins with `NAME/`.
    pub fn create(&self, writer: &mut dyn Writer) -> Result<Written, TableError> {
        let first =
            ScanOptions { limit: Some(1), keys_only: true, ..ScanOptions::prefix(self.prefix()) };
        let first = writer.scan(first).next().transpose()?;
        match first.filter(|entry| entry.key != self.prefix()) {
            Some(entry) => {
                Err(TableError::HasKeys { table: self.name().into(), key: text::quote(&entry.key) })
            }
            None => self.write_description(writer),
        }
    }

    /// Stores the description, so that the existing keys under `NAME/` become rows. It reads all of
    /// them, and fails if one is not a row.
    pub fn adopt(&self, writer: &mut dyn Writer) -> Result<Written, TableError> {
        self.scan(writer, &RowRange::default())?.try_for_each(|row| row.map(drop))?;
        self.write_description(writer)
    }

    fn write_description(&self, writer: &mut dyn Writer) -> Result<Written, TableError> {
        let mut batch = WriteBatch::new();
        batch.put(&self.prefix(), self.description().as_bytes())?;
        batch.require(&self.prefix(), Expect::Absent)?;
        writer.write(&batch).map_err(|error| match error.failed_condition() {
            Some(_) => TableError::Exists { table: self.name().into() },
            None => error.into(),
        })
    }

    /// Deletes the description and all rows, as one operation per region. The description is
    /// deleted last.
    pub fn destroy(&self, writer: &mut dyn Writer) -> Result<Written, TableError> {
        Ok(writer.delete_range(&self.prefix(), &key::after_prefix(&self.prefix()))?)
    }

    /// Reads a row; `None` if there is none.
    pub fn get(
        &self,
        client: &mut dyn Reader,
        key: &[Part],
    ) -> Result<Option<StoredRow>, TableError> {
        let key = self.encode_key(key)?;
        let found = client.get(&key)?;
        found.map(|found| StoredRow::decode(self, &key, &found.value, found.seq)).transpose()
    }

    /// Reads rows from one snapshot per region, in the order of their keys.
    pub fn scan<'a>(
        &'a self,
        client: &'a mut dyn Reader,
        range: &RowRange,
    ) -> Result<Rows<'a>, TableError> {
        Ok(Rows { table: self, entries: client.scan(range.options(self)?) })
    }

    /// Stores a row, in place of any row with this key.
    pub fn put(
        &self,
        writer: &mut dyn Writer,
        key: &[Part],
        row: &Row,
    ) -> Result<Written, TableError> {
        let mut batch = WriteBatch::new();
        self.put_in(&mut batch, key, row)?;
        Ok(writer.write(&batch)?)
    }

    /// Adds the put of a row to a batch, which may also change other rows and tables. After an
    /// error the batch is unchanged.
    pub fn put_in(
        &self,
        batch: &mut WriteBatch,
        key: &[Part],
        row: &Row,
    ) -> Result<(), TableError> {
        row.columns().try_for_each(|(name, _)| self.check_column(name))?;
        Ok(batch.put(&self.encode_key(key)?, row.to_string().as_bytes())?)
    }

    /// Changes some columns of a row, without losing a concurrent change of others. A missing row
    /// starts without columns.
    ///
    /// If another client has written the row in the meantime, `change` is called again with the new
    /// row, until the client's timeout.
    pub fn update(
        &self,
        writer: &mut dyn Writer,
        key: &[Part],
        mut change: impl FnMut(&mut Row),
    ) -> Result<Written, TableError> {
        let encoded = self.encode_key(key)?;
        let deadline = writer.client().core.deadline();
        let mut backoff = CONFLICT_BACKOFF;
        loop {
            let (old, expect) = match self.get(writer, key)? {
                Some(stored) => (stored.row, Expect::Seq(stored.seq)),
                None => (Row::default(), Expect::Absent),
            };
            let mut row = old.clone();
            change(&mut row);
            // An adopted row may repeat a part of its key.
            for column in self.key().iter().filter(|column| old.json(&column.name).is_none()) {
                row.json(&column.name).map_or(Ok(()), |_| self.check_column(&column.name))?;
            }
            let mut batch = WriteBatch::new();
            batch.put(&encoded, row.to_string().as_bytes())?;
            batch.require(&encoded, expect)?;
            match writer.write(&batch) {
                Err(error) if error.failed_condition().is_some() => {}
                outcome => return Ok(outcome?),
            }
            if !block_on(writer.client().core.back_off(&mut backoff, Duration::ZERO, deadline)) {
                return Err(TableError::Contended { key: text::quote(&encoded) });
            }
        }
    }

    /// Deletes a row, whether or not it exists.
    pub fn delete(&self, writer: &mut dyn Writer, key: &[Part]) -> Result<Written, TableError> {
        let mut batch = WriteBatch::new();
        batch.delete(&self.encode_key(key)?)?;
        Ok(writer.write(&batch)?)
    }
}
