//! The log as Raft sees it: [`LogView`]. `RaftLog`, in the crate `beachdb-raft-log`, implements it
//! over segments on the disk.

use super::{Entry, IoId};
pub use beachdb_base::usage::LogStats;
use beachdb_base::{LogIndex, Nanos, Term};
use beachdb_env::Completion;

/// Read access to the log. Submitted entries are visible at once, even before they are durable.
pub trait LogView {
    /// The index of the first entry that is still there; one more than the baseline's when there is
    /// none. The *baseline* is the last released entry, (0, 0) in a log that has never released
    /// any.
    fn first_index(&self) -> LogIndex;
    /// Index and term of the last entry; the baseline when there is none.
    fn last(&self) -> (LogIndex, Term);
    /// The term of an entry or of the baseline; `None` for what is neither.
    fn term(&self, index: LogIndex) -> Option<Term>;
    /// The entries from `lo` up to and including `hi`, cut after the first one that reaches
    /// `max_bytes` of payload: at least one entry, at most the range. `None` when they are not all
    /// in memory; `RaftLog::read_job` then has them. Never touches the disk.
    fn entries(&self, lo: LogIndex, hi: LogIndex, max_bytes: usize) -> Option<Vec<Entry>>;
}

/// Entries read back from the disk, off the loop.
pub type ReadEntries<E> = Box<dyn FnOnce() -> Result<Vec<Entry>, E> + Send>;

/// What a completion meant to the log.
pub enum LogOutcome {
    /// The job does not belong to the log.
    NotMine(Completion),
    /// Housekeeping; nothing to do.
    Nothing,
    /// A group is durable.
    Durable(DurableGroup),
    /// The disk is full. Nothing is lost: the group is pending again and the next
    /// `RaftLog::kick` retries it.
    DiskFull,
    /// The final watermark is durable; see `RaftLog::close`.
    Closed,
}

/// A group that became durable.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DurableGroup {
    /// Every [`Persist`](crate::Persist) up to this id is durable; `None` when the group
    /// completed none of them.
    pub through: Option<IoId>,
    /// The number of records in the group, excluding the log's own commit record.
    pub records: u64,
    /// Bytes in the group.
    pub bytes: u64,
    /// When its job was submitted.
    pub submitted_at: Nanos,
    /// When its job started to write.
    pub started_at: Nanos,
    /// When its sync returned.
    pub finished_at: Nanos,
}

/// The shortest non-empty prefix of `entries` whose payloads reach `max_bytes`, or all of them; see
/// [`LogView::entries`].
pub fn take_entries<'a>(entries: impl Iterator<Item = &'a Entry>, max_bytes: usize) -> Vec<Entry> {
    let mut out = Vec::new();
    let mut bytes = 0;
    for entry in entries {
        out.push(entry.clone());
        bytes += entry.payload.len();
        if bytes >= max_bytes {
            break;
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entries(first: u64, payloads: &[&'static str]) -> Vec<Entry> {
        let entry = |(index, payload): (u64, &&'static str)| Entry {
            index: LogIndex(index),
            term: Term(index),
            payload: payload.as_bytes().into(),
        };
        (first..).zip(payloads).map(entry).collect()
    }

    #[test]
    fn entries_are_cut_after_the_first_one_that_reaches_the_bytes() {
        let all = entries(1, &["abc", "", "de", "f"]);
        let taken = |max| take_entries(all.iter(), max).len();
        assert_eq!([0, 1, 3, 4, 5, 6, 99].map(taken), [1, 1, 1, 3, 3, 4, 4]);
    }
}
