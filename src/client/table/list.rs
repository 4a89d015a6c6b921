//! [`Tables`]: finds the descriptions among all keys.
//!
//! There is no catalog. The search reads a few keys of each prefix `NAME/`, and skips the rest. It
//! reads all keys that have no such prefix.

use super::description::{is_name, prefix};
use super::key::after_prefix;
use super::{Reader, Table, TableError};
use crate::ScanOptions;
use std::collections::VecDeque;

/// Keys of a scan after a skipped prefix. Each scan that skips nothing doubles the number.
const FIRST_SCAN_KEYS: u64 = 16;
const LAST_SCAN_KEYS: u64 = 4_096;

/// The iterator of [`Table::list`]. It continues after [`TableError::UnknownFormat`], and ends
/// after any other error.
#[derive(Debug)]
pub struct Tables<'c> {
    client: &'c mut dyn Reader,
    /// Where the next scan starts; `None` after the last one.
    start: Option<Vec<u8>>,
    scan_keys: u64,
    /// Names whose key `NAME/` exists, and is not read yet.
    names: VecDeque<String>,
}

impl<'c> Tables<'c> {
    pub(super) const fn new(client: &'c mut dyn Reader) -> Self {
        Self { client, start: Some(Vec::new()), scan_keys: FIRST_SCAN_KEYS, names: VecDeque::new() }
    }

    fn scan_from(&mut self, start: Vec<u8>) -> Result<(), TableError> {
        let limit = Some(self.scan_keys);
        let options = ScanOptions { start, limit, keys_only: true, ..ScanOptions::default() };
        let mut keys = self.client.scan(options);
        let mut names = VecDeque::new();
        let mut skip_to = None;
        for entry in keys.by_ref() {
            let key = entry?.key;
            let name = name_in(&key);
            names.extend(name.filter(|name| name.len() + 1 == key.len()).map(str::to_owned));
            skip_to = name.map(|name| after_prefix(&prefix(name)));
        }
        self.scan_keys = match skip_to {
            Some(_) => FIRST_SCAN_KEYS,
            None => LAST_SCAN_KEYS.min(2 * self.scan_keys),
        };
        self.start = keys.resume_key().map(|next| skip_to.unwrap_or_default().max(next.to_vec()));
        self.names = names;
        Ok(())
    }
}

/// The name of the table to which this key would belong.
fn name_in(key: &[u8]) -> Option<&str> {
    let name = &key[..key.iter().position(|byte| *byte == b'/')?];
    str::from_utf8(name).ok().filter(|_| is_name(name))
}

impl Iterator for Tables<'_> {
    type Item = Result<Table, TableError>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            let Some(name) = self.names.pop_front() else {
                let start = self.start.take()?;
                match self.scan_from(start) {
                    Ok(()) => continue,
                    Err(error) => return Some(Err(error)),
                }
            };
            match Table::open(self.client, &name) {
                Err(TableError::NotFound { .. } | TableError::NotATable { .. }) => {}
                Err(error @ TableError::Client(_)) => {
                    self.start = None;
                    self.names = VecDeque::new();
                    return Some(Err(error));
                }
                table => return Some(table),
            }
        }
    }
}
