//! [`Summary`]: the totals and the largest parts of a stream of sorted keys, in bounded memory.

use beachdb_base::usage::{KeyUsage, Usage};
use std::cmp::Reverse;

/// A prefix ends with one of these bytes.
const DELIMITERS: &[u8] = b"/:";
/// The most levels of prefixes below the one that the user has named.
const MAX_DEPTH: usize = 3;

/// A key or a prefix.
#[derive(Clone, Debug, Default)]
pub(super) struct Row {
    pub name: Vec<u8>,
    pub live_keys: u64,
    pub usage: Usage,
}

impl Row {
    fn add(&mut self, other: &Self) {
        self.live_keys += other.live_keys;
        self.usage += other.usage;
    }
}

#[derive(Debug, Default)]
pub(super) struct Summary {
    limit: usize,
    pub total: Row,
    pub prefixes: Vec<Row>,
    pub largest: Vec<Row>,
    pub rewritten: Vec<Row>,
    /// The last key, which the next page may continue.
    key: Row,
    /// The prefixes of the key before it, shortest first.
    open: Vec<Row>,
}

/// Adds a candidate for the `limit` highest ranks. Rank 0 is never listed.
fn offer(top: &mut Vec<Row>, limit: usize, row: &Row, rank: fn(Usage) -> u64) {
    if rank(row.usage) > 0 {
        top.push(row.clone());
    }
    // Many rows share one sort. An insertion in order would move up to `limit` rows each time.
    if top.len() > 2 * limit {
        keep_highest(top, limit, rank);
    }
}

/// Keeps the `limit` rows with the highest ranks, in descending order. The earlier row wins a tie.
fn keep_highest(top: &mut Vec<Row>, limit: usize, rank: fn(Usage) -> u64) {
    top.sort_by_key(|row| Reverse(rank(row.usage)));
    top.truncate(limit);
}

const fn rewrites(usage: Usage) -> u64 {
    usage.versions.saturating_sub(1)
}

impl Summary {
    pub fn new(prefix: &[u8], limit: usize) -> Self {
        Self { limit, total: Row { name: prefix.to_vec(), ..Row::default() }, ..Self::default() }
    }

    pub fn add(&mut self, KeyUsage { key, usage }: KeyUsage) {
        if key != self.key.name {
            self.end_key();
            self.key.name = key;
        }
        self.key.usage += usage;
    }

    /// Completes and sorts the lists. Call it after the last key.
    pub fn finish(&mut self) {
        self.end_key();
        self.close_prefixes(&[]);

        keep_highest(&mut self.prefixes, self.limit, Usage::bytes);
        keep_highest(&mut self.largest, self.limit, Usage::bytes);
        keep_highest(&mut self.rewritten, self.limit, rewrites);
    }

    fn end_key(&mut self) {
        let mut key = std::mem::take(&mut self.key);
        key.live_keys = u64::from(key.usage.live_bytes > 0);
        self.total.add(&key);
        offer(&mut self.largest, self.limit, &key, Usage::bytes);
        offer(&mut self.rewritten, self.limit, &key, rewrites);

        // A delimiter at the start of a level, as in `/registry/`, does not end it.
        self.close_prefixes(&key.name);
        while self.open.len() < MAX_DEPTH {
            let from = self.open.last().unwrap_or(&self.total).name.len() + 1;
            let end = (from..key.name.len()).find(|at| DELIMITERS.contains(&key.name[*at]));
            let Some(end) = end else { break };
            self.open.push(Row { name: key.name[..=end].to_vec(), ..Row::default() });
        }
        self.open.iter_mut().for_each(|prefix| prefix.add(&key));
    }

    /// Ends the prefixes that `next` lacks. A prefix is omitted if a longer one has all its keys.
    fn close_prefixes(&mut self, next: &[u8]) {
        let mut longer = Usage::default();
        while let Some(prefix) = self.open.pop_if(|prefix| !next.starts_with(&prefix.name)) {
            if std::mem::replace(&mut longer, prefix.usage) != prefix.usage {
                offer(&mut self.prefixes, self.limit, &prefix, Usage::bytes);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_stay_bounded_and_ties_keep_the_key_order() {
        let mut summary = Summary::new(b"", 3);
        for key in 0..=255 {
            let usage = Usage { live_bytes: u64::from(key % 100), ..Usage::default() };
            summary.add(KeyUsage { key: vec![key], usage });
            assert!(summary.largest.len() <= 6);
        }
        summary.finish();
        assert_eq!(Vec::from_iter(summary.largest.iter().map(|row| row.name[0])), [99, 199, 98]);
    }

    #[test]
    fn pages_join_and_prefixes_nest() {
        let mut summary = Summary::new(b"", 3);
        let keys = [
            ("/r/nodes/a", 1),
            ("/r/pods/x/a", 2),
            ("/r/pods/x/a", 3),
            ("/r/pods/x/b", 4),
            ("plain", 8),
            ("u:1", 6),
        ];
        for (key, live_bytes) in keys {
            let usage = Usage { live_bytes, versions: 1, ..Usage::default() };
            summary.add(KeyUsage { key: key.into(), usage });
        }
        summary.finish();

        let names = |rows: &[Row]| {
            Vec::from_iter(rows.iter().map(|row| row.name.escape_ascii().to_string()))
        };
        assert_eq!(names(&summary.prefixes), ["/r/", "/r/pods/x/", "u:"]);
        assert_eq!(names(&summary.largest), ["plain", "u:1", "/r/pods/x/a"]);
        assert_eq!(names(&summary.rewritten), ["/r/pods/x/a"]);
        assert_eq!((summary.total.live_keys, summary.total.usage.bytes()), (5, 24));
    }
}
