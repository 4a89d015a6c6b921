//! [`Lookups`]: statistics of the gets that the memtables could not answer.
//!
//! Counting must be cheap, even if several threads read one `Db`. A shared counter would move its
//! cache line between cores with every get. So each of up to [`LINES`] threads has its own cache
//! line, which it updates once or twice per get. The statistics are the sums over all lines.

use beachdb_sstable::Probe;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

/// The number of threads that can count without contention.
const LINES: usize = 16;

/// Counts, since the start, of the gets that had to search sstables.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, serde::Serialize)]
pub struct LookupStats {
    /// Gets for which an sstable contained the key, even if it was deleted.
    pub found: u64,
    /// Gets for which no sstable contained the key.
    pub missing: u64,
    /// Sstables that the gets skipped because of a bloom filter.
    pub filtered: u64,
    /// Sstables that the gets searched although they did not contain the key: false positives of a
    /// filter.
    pub false_positives: u64,
}

impl LookupStats {
    /// The average number of sstables that a get searched, with one block each. 0 without a get.
    #[must_use]
    pub(crate) fn tables_read(&self) -> f64 {
        (self.found + self.false_positives) as f64 / (self.found + self.missing).max(1) as f64
    }
}

/// The counters of one thread, or of several if there are many threads. They take two cache lines,
/// because processors fetch lines in pairs.
#[derive(Debug, Default)]
#[repr(align(128))]
struct Line {
    found: AtomicU64,
    missing: AtomicU64,
    filtered: AtomicU64,
    false_positives: AtomicU64,
}

/// Counters of the gets that searched sstables. Any thread can update them.
#[derive(Debug, Default)]
pub(crate) struct Lookups([Line; LINES]);

/// The index of this thread's line, which is the same in every engine. It does not affect the sums.
fn line() -> usize {
    static NEXT: AtomicUsize = AtomicUsize::new(0);
    thread_local! {
        static MINE: usize = NEXT.fetch_add(1, Ordering::Relaxed) % LINES;
    }
    MINE.with(|mine| *mine)
}

impl Lookups {
    /// Counts a finished get that searched sstables with `probe`.
    #[inline]
    pub fn note(&self, probe: &Probe, found: bool) {
        let line = &self.0[line()];
        let result = if found { &line.found } else { &line.missing };
        result.fetch_add(1, Ordering::Relaxed);
        if probe.filtered > 0 {
            line.filtered.fetch_add(u64::from(probe.filtered), Ordering::Relaxed);
        }
        if probe.in_vain > 0 {
            line.false_positives.fetch_add(u64::from(probe.in_vain), Ordering::Relaxed);
        }
    }

    pub fn stats(&self) -> LookupStats {
        let mut out = LookupStats::default();
        for line in &self.0 {
            out.found += line.found.load(Ordering::Relaxed);
            out.missing += line.missing.load(Ordering::Relaxed);
            out.filtered += line.filtered.load(Ordering::Relaxed);
            out.false_positives += line.false_positives.load(Ordering::Relaxed);
        }
        out
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn threads_count_together_and_nothing_is_lost() {
        let lookups = Lookups::default();
        std::thread::scope(|scope| {
            // More threads than lines: some share one.
            for _ in 0..LINES + 3 {
                scope.spawn(|| {
                    let mut probe = Probe::of(b"key");
                    probe.filtered = 3;
                    probe.in_vain = 1;
                    for i in 0..1_000 {
                        lookups.note(&probe, i % 4 == 0);
                    }
                });
            }
        });
        let gets = 1_000 * (LINES as u64 + 3);
        let stats = lookups.stats();
        assert_eq!((stats.found, stats.missing), (gets / 4, gets / 4 * 3));
        assert_eq!((stats.filtered, stats.false_positives), (3 * gets, gets));
        assert_eq!(stats.tables_read(), 1.25);
    }
}
