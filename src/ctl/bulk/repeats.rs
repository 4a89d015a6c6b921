//! [`RepeatedKeys`]: finds a row of a file that would replace a different row.
//!
//! The hashes of the rows wait in a temporary file, so memory is bounded for any number of rows.

#![allow(clippy::disallowed_types, reason = "the map is never iterated")]

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::io::{self, BufReader, BufWriter, Read, Seek, Write};
use tempfile::SpooledTempFile;

/// The rows that one pass compares. They take about 50 MiB.
const ROWS_PER_PASS: u64 = 1_500_000;
const MEMORY_BYTES: usize = 8 << 20;

/// The rows that were read.
pub struct RepeatedKeys {
    /// The hash of the key, the hash of the value, and the line of each row.
    rows: BufWriter<SpooledTempFile>,
    count: u64,
    hasher: RandomState,
    /// The user has allowed repeated keys.
    keeps_last: bool,
}

impl RepeatedKeys {
    pub fn new(keeps_last: bool) -> Self {
        let rows = BufWriter::new(tempfile::spooled_tempfile(MEMORY_BYTES));
        Self { rows, count: 0, hasher: RandomState::new(), keeps_last }
    }

    pub fn add(&mut self, line: u64, key: &[u8], value: &[u8]) -> Result<(), String> {
        if self.keeps_last {
            return Ok(());
        }
        self.count += 1;
        let row = [self.hasher.hash_one(key), self.hasher.hash_one(value), line];
        self.rows.write_all(row.map(u64::to_ne_bytes).as_flattened()).map_err(no_file)
    }

    /// Fails if two rows of the file `name` have the same key and different values.
    pub fn check(&mut self, name: &str) -> Result<(), String> {
        let Some((line, first)) = self.find(ROWS_PER_PASS).map_err(no_file)? else { return Ok(()) };
        Err(format!(
            "{name} line {line}: the row has the same key as line {first}, and would replace it; \
             to keep the last row of each key, use --keep-last"
        ))
    }

    fn find(&mut self, rows_per_pass: u64) -> io::Result<Option<(u64, u64)>> {
        self.rows.flush()?;
        let mut file = BufReader::new(self.rows.get_mut());
        let passes = self.count.div_ceil(rows_per_pass);
        for pass in 0..passes {
            let mut seen = HashMap::with_capacity(self.count.min(rows_per_pass) as usize);
            file.rewind()?;
            for _ in 0..self.count {
                let mut row = [[0; 8]; 3];
                file.read_exact(row.as_flattened_mut())?;
                let [key, value, line] = row.map(u64::from_ne_bytes);
                if key % passes != pass {
                    continue;
                }
                let (first_value, first_line) = *seen.entry(key).or_insert((value, line));
                if first_value != value {
                    return Ok(Some((line, first_line)));
                }
            }
        }
        Ok(None)
    }
}

fn no_file(error: io::Error) -> String {
    format!("cannot use a temporary file in TMPDIR: {error}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_key_is_found_in_any_pass() {
        for repeated in 1..=20_u8 {
            let mut keys = RepeatedKeys::new(false);
            (1..=40_u8).for_each(|line| keys.add(line.into(), &[line % 20], b"same").unwrap());
            keys.add(41, &[repeated % 20], b"other").unwrap();
            assert_eq!(keys.find(7).unwrap(), Some((41, repeated.into())));
        }
    }
}
