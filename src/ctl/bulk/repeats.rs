//! [`RepeatedKeys`]: finds the rows of a file that replace earlier ones.

#![allow(clippy::disallowed_types, reason = "the map is never iterated")]

use super::remarks::Remarks;
use std::collections::HashMap;
use std::hash::BuildHasher;

/// Keys that are remembered. They take about 70 MiB.
const MAX_REMEMBERED_KEYS: usize = 3_000_000;

/// The keys of the rows that were read.
#[derive(Clone, Default)]
pub struct RepeatedKeys {
    /// The first line of each key, by the key's hash.
    lines: HashMap<u64, u64>,
    /// A key was not remembered.
    is_full: bool,
}

impl RepeatedKeys {
    /// Notes the key of a row. `shown` returns the key as a message shows it.
    pub fn add(
        &mut self,
        line: u64,
        key: &[u8],
        remarks: &mut Remarks,
        shown: impl FnOnce() -> String,
    ) {
        let hash = self.lines.hasher().hash_one(key);
        let first = match self.lines.len() {
            ..MAX_REMEMBERED_KEYS => Some(*self.lines.entry(hash).or_insert(line)),
            _ => self.lines.get(&hash).copied(),
        };
        match first {
            Some(first) if first == line => {}
            Some(first) => remarks.add("only the last row of a repeated key is kept", 0, || {
                format!(
                    "line {line} has the same key as line {first}, {}, and replaces it",
                    shown()
                )
            }),
            None if self.is_full => {}
            None => {
                self.is_full = true;
                remarks.push(format!(
                    "the file has more than {MAX_REMEMBERED_KEYS} keys; rows from line {line} on \
                     may replace each other without a warning"
                ));
            }
        }
    }
}
