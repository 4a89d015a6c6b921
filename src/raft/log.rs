//! The log as Raft and the node see it: [`LogView`] to read, and [`LogStore`] to write. The crate
//! `beachdb-raft-log` implements both, over segments on the disk.

use super::{Entry, IoId, Persist};
pub use beachdb_base::usage::LogStats;
use beachdb_base::{ClusterUid, LogIndex, Membership, Nanos, Term};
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
    /// in memory; [`LogStore::read_job`] then has them. Never touches the disk.
    fn entries(&self, lo: LogIndex, hi: LogIndex, max_bytes: usize) -> Option<Vec<Entry>>;
}

/// Entries read back from the disk, off the loop.
pub type ReadEntries<E> = Box<dyn FnOnce() -> Result<Vec<Entry>, E> + Send>;

/// Write access to the log. No method blocks: writes and syncs run as jobs in the log's lane, one
/// at a time.
pub trait LogStore: LogView {
    /// What can go wrong. After an error from [`LogStore::job_done`] the log is unusable: stop the
    /// process.
    type Error: std::error::Error + Send + Sync + 'static;

    /// Adds to the pending group; memory only. Panics when the entries do not follow on the log.
    fn submit(&mut self, persist: Persist);

    /// Starts the job of the pending group, if there is one and no other is in flight. Called at
    /// the end of every turn of the loop and after every completion.
    fn kick(&mut self);

    /// Handles a completed job. It does *not* start the next group. The caller first submits the
    /// writes that result from the completion, and then calls [`LogStore::kick`].
    fn job_done(&mut self, done: Completion) -> Result<LogOutcome, Self::Error>;

    /// A job that reads entries back from the disk, with the bounds of [`LogView::entries`].
    /// All of `lo..=hi` must be durable and in the log.
    fn read_job(&self, lo: LogIndex, hi: LogIndex, max_bytes: usize) -> ReadEntries<Self::Error>;

    /// Says that everything up to `index` is applied: its entries may leave memory (they stay on
    /// disk).
    fn applied_to(&mut self, index: LogIndex);

    /// Releases the entries up to `index`: a job recycles or deletes the whole segments below it.
    /// `index` must be durable and applied. An index that is lower than before is ignored.
    fn release_to(&mut self, index: LogIndex);

    /// The index after which the entries up to `through` take about `bytes` on the disk; 0 if all
    /// of them take less.
    fn index_before_bytes(&self, through: LogIndex, bytes: u64) -> LogIndex;

    /// Continues the log in a new file, and never reuses the present ones. Returns the index whose
    /// [release](LogStore::release_to) deletes them.
    fn retire_segments(&mut self) -> LogIndex;

    /// Discards all entries, because a snapshot at `baseline` was installed. The log continues
    /// after `baseline`, which must not be below the current one, and keeps its hard state.
    /// `membership` is the one in force at `baseline`, with the index of the entry that set it.
    ///
    /// Groups may be in flight; their [`IoId`]s still complete in order. The reset becomes durable
    /// with the next submission, and precedes it in the log.
    fn reset(&mut self, baseline: (LogIndex, Term), membership: (LogIndex, Membership));

    /// A snapshot was installed whose last entry is `at`, with the membership in force there and
    /// the index of the entry that set it. A log that holds this entry keeps it and what follows
    /// (pitfall 23); any other is [reset](LogStore::reset). Returns whether it was.
    fn installed(&mut self, at: (LogIndex, Term), membership: (LogIndex, Membership)) -> bool {
        let is_held = self.term(at.0) == Some(at.1);
        if is_held {
            self.applied_to(at.0);
            self.set_first_members(membership);
        } else {
            self.reset(at, membership);
        }
        !is_held
    }

    /// The members of the cluster before any entry changed them. The log of a node that joins does
    /// not know them, and no entry has them. Ignored when an entry set `membership`. Becomes
    /// durable as after a [reset](LogStore::reset).
    fn set_first_members(&mut self, membership: (LogIndex, Membership));

    /// How far the log is committed for certain: as far as it was [applied](LogStore::applied_to),
    /// and after a restart as far as the disk recorded that. `None`: the log has entries, and no
    /// record says how many of them are committed.
    fn committed(&self) -> Option<LogIndex>;

    /// Records the cluster that this log belongs to. The record survives resets. It becomes durable
    /// with the next submission, and precedes it in the log.
    fn set_cluster(&mut self, cluster: ClusterUid);

    /// The first membership of a cluster, before anything else is in the log; empty: this node
    /// waits to be added.
    fn bootstrap(&mut self, membership: Membership) {
        assert_eq!(self.last(), (LogIndex::ZERO, Term::ZERO), "the log has a beginning");
        self.reset((LogIndex::ZERO, Term::ZERO), (LogIndex::ZERO, membership));
    }

    /// Lets the next group use the space held back for a full disk. For writes that free space
    /// (deletes).
    fn use_reserve(&mut self);

    /// Sets how much space the log may allocate in advance for spare segments. `None` means that
    /// space is short, and a job frees the spares. Returns the number of segments that it frees.
    fn allow_spares(&mut self, free_bytes: Option<u64>) -> u64;

    /// Asks for the clean end: once nothing is pending, the next [`LogStore::kick`] writes and
    /// syncs a final watermark, and [`LogOutcome::Closed`] comes back. Nothing may be submitted
    /// after it.
    fn close(&mut self);

    /// The number of the group in flight, counted since the log was opened; `None` while the log is
    /// at rest.
    fn in_flight(&self) -> Option<u64>;

    /// [`LogStats::live_bytes`] alone: cheap enough for every completion.
    fn live_bytes(&self) -> u64;

    /// Sizes for STATUS.
    fn stats(&self) -> LogStats;

    /// The ids of the segments in use. Each has a file.
    fn segments(&self) -> Vec<u64>;
}

/// What a completion meant to the log.
pub enum LogOutcome {
    /// The job does not belong to the log.
    NotMine(Completion),
    /// Housekeeping; nothing to do.
    Nothing,
    /// A group is durable.
    Durable(DurableGroup),
    /// The disk is full. Nothing is lost: the group is pending again and the next
    /// [`LogStore::kick`] retries it.
    DiskFull,
    /// The final watermark is durable; see [`LogStore::close`].
    Closed,
}

/// A group that became durable.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DurableGroup {
    /// Every [`Persist`] up to this id is durable; `None` when the group completed none of them.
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
