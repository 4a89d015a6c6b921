//! The log as raft and node see it: [`LogView`] to read, [`LogStore`] to write, and [`MemLog`],
//! their in-memory twin. The real one is [`raft_log`](beachdb_raft_log), over segments on the disk.

use super::{Entry, HardState, IoId, Persist};
pub use beachdb_base::usage::LogStats;
use beachdb_base::{ClusterUid, LogIndex, Membership, MembershipHistory, Nanos, Term};
use beachdb_env::{Completion, JobId, Jobs, Lane};
use std::collections::VecDeque;
use std::convert::Infallible;
use std::sync::Arc;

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

/// Write access to the log. No method blocks: writes and syncs run as jobs in [`Lane::Log`], one at
/// a time.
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
    fn index_before_bytes(&self, _through: LogIndex, _bytes: u64) -> LogIndex {
        LogIndex::ZERO
    }

    /// Continues the log in a new file, and never reuses the present ones. Returns the index whose
    /// [release](LogStore::release_to) deletes them.
    fn retire_segments(&mut self) -> LogIndex {
        self.last().0
    }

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
    /// space is short, and a job in [`Lane::Maintenance`] frees the spares. Returns the number of
    /// segments that the job frees.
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
    fn segments(&self) -> Vec<u64> {
        Vec::new()
    }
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

/// A log in memory, for tests of raft and node that are not about the disk. Its "sync" is an empty
/// job in [`Lane::Log`], so that its timing is that of the given [`Jobs`]. `DiskFull` never
/// happens.
pub struct MemLog {
    jobs: Arc<dyn Jobs>,
    hard_state: HardState,
    baseline: (LogIndex, Term),
    entries: VecDeque<Entry>,
    memberships: MembershipHistory,
    applied: LogIndex,
    /// Payload bytes of `entries`.
    bytes: u64,
    pending: Option<Group>,
    in_flight: Option<(JobId, Group)>,
    closing: bool,
    syncs: u64,
}

#[derive(Clone, Copy, Default)]
struct Group {
    through: Option<IoId>,
    records: u64,
    bytes: u64,
    closes: bool,
}

impl MemLog {
    /// An empty log.
    #[must_use]
    pub fn new(jobs: Arc<dyn Jobs>) -> Self {
        Self {
            jobs,
            hard_state: HardState::default(),
            baseline: (LogIndex::ZERO, Term::ZERO),
            entries: VecDeque::new(),
            memberships: MembershipHistory::default(),
            applied: LogIndex::ZERO,
            bytes: 0,
            pending: None,
            in_flight: None,
            closing: false,
            syncs: 0,
        }
    }

    /// The last submitted hard state.
    #[must_use]
    pub const fn hard_state(&self) -> HardState {
        self.hard_state
    }

    /// The memberships from the baseline on, as a restart would find them.
    #[must_use]
    pub fn memberships(&self) -> Vec<(LogIndex, Membership)> {
        self.memberships.to_vec()
    }

    fn slot(&self, index: LogIndex) -> Option<usize> {
        let slot = index.0.checked_sub(self.baseline.0.0 + 1)?;
        (slot < self.entries.len() as u64).then_some(slot as usize)
    }
}

impl LogView for MemLog {
    fn first_index(&self) -> LogIndex {
        self.baseline.0.next()
    }

    fn last(&self) -> (LogIndex, Term) {
        self.entries.back().map_or(self.baseline, |e| (e.index, e.term))
    }

    fn term(&self, index: LogIndex) -> Option<Term> {
        if index == self.baseline.0 {
            return Some(self.baseline.1);
        }
        self.slot(index).map(|slot| self.entries[slot].term)
    }

    fn entries(&self, lo: LogIndex, hi: LogIndex, max_bytes: usize) -> Option<Vec<Entry>> {
        let from = self.slot(lo)?;
        let to = self.slot(hi)?;
        (from <= to).then(|| take_entries(self.entries.range(from..=to), max_bytes))
    }
}

impl LogStore for MemLog {
    type Error = Infallible;

    fn submit(&mut self, persist: Persist) {
        let mut group = self.pending.take().unwrap_or_default();
        group.through = Some(persist.io);
        if let Some(hard_state) = persist.hard_state {
            self.hard_state = hard_state;
            group.records += 1;
        }
        if let Some(from) = persist.truncate_from {
            assert!(
                from > self.baseline.0,
                "truncation from {from} in a log from {:?}",
                self.baseline
            );
            let keep = (from.0 - self.baseline.0.0 - 1) as usize;
            for dropped in self.entries.drain(keep.min(self.entries.len())..) {
                self.bytes -= dropped.payload.len() as u64;
            }
            self.memberships.truncate(from);
            group.records += 1;
        }
        for entry in persist.entries {
            let last = self.last().0;
            assert_eq!(entry.index, last.next(), "entry {} does not follow on {last}", entry.index);
            group.records += 1;
            group.bytes += entry.payload.len() as u64;
            self.bytes += entry.payload.len() as u64;
            self.memberships.append(entry.index, &entry.payload);
            self.entries.push_back(entry);
        }
        self.pending = Some(group);
    }

    fn kick(&mut self) {
        if self.in_flight.is_some() {
            return;
        }
        let closing = Group { closes: true, ..Group::default() };
        let next =
            self.pending.take().or_else(|| std::mem::take(&mut self.closing).then_some(closing));
        if let Some(group) = next {
            self.in_flight = Some((self.jobs.submit(Lane::Log, Box::new(|| Box::new(()))), group));
        }
    }

    fn job_done(&mut self, done: Completion) -> Result<LogOutcome, Infallible> {
        let Some((_, group)) = self.in_flight.take_if(|(id, _)| *id == done.id) else {
            return Ok(LogOutcome::NotMine(done));
        };
        if group.closes {
            return Ok(LogOutcome::Closed);
        }
        self.syncs += 1;
        Ok(LogOutcome::Durable(DurableGroup {
            through: group.through,
            records: group.records,
            bytes: group.bytes,
            submitted_at: done.submitted_at,
            started_at: done.started_at,
            finished_at: done.finished_at,
        }))
    }

    fn read_job(&self, lo: LogIndex, hi: LogIndex, max_bytes: usize) -> ReadEntries<Infallible> {
        let entries = self.entries(lo, hi, max_bytes).expect("the range is in the log");
        Box::new(move || Ok(entries))
    }

    fn applied_to(&mut self, index: LogIndex) {
        self.applied = self.applied.max(index);
    }

    fn release_to(&mut self, index: LogIndex) {
        while let Some(entry) = self.entries.pop_front_if(|e| e.index <= index) {
            self.baseline = (entry.index, entry.term);
            self.bytes -= entry.payload.len() as u64;
        }
        self.memberships.release(self.baseline.0);
    }

    fn reset(&mut self, baseline: (LogIndex, Term), membership: (LogIndex, Membership)) {
        let now = self.baseline.0;
        assert!(baseline.0 >= now, "a reset to {} in a log from {now}", baseline.0);
        self.baseline = baseline;
        self.entries.clear();
        self.bytes = 0;
        self.memberships.reset(membership);
        self.applied = baseline.0;
        // Three records, as in the real one; they are durable with what is submitted next, or
        // alone.
        self.pending.get_or_insert_default().records += 3;
    }

    fn set_first_members(&mut self, membership: (LogIndex, Membership)) {
        if self.memberships.set_first(membership) {
            self.pending.get_or_insert_default().records += 1;
        }
    }

    fn committed(&self) -> Option<LogIndex> {
        Some(self.applied)
    }

    /// Not kept, because a log in memory does not survive a restart.
    fn set_cluster(&mut self, _: ClusterUid) {
        self.pending.get_or_insert_default().records += 1;
    }

    fn use_reserve(&mut self) {}

    fn allow_spares(&mut self, _free_bytes: Option<u64>) -> u64 {
        0
    }

    fn close(&mut self) {
        self.closing = true;
    }

    fn in_flight(&self) -> Option<u64> {
        self.in_flight.is_some().then_some(self.syncs)
    }

    fn live_bytes(&self) -> u64 {
        self.bytes
    }

    fn stats(&self) -> LogStats {
        LogStats {
            first_index: self.first_index().0,
            last_index: self.last().0.0,
            segments: 1,
            spare_segments: 0,
            live_bytes: self.bytes,
            pending_bytes: self.pending.map_or(0, |g| g.bytes),
            memory_bytes: self.bytes,
            syncs: self.syncs,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::doubles::replica;
    use beachdb_env::sim::{SimClock, SimJobs};

    fn entries(first: u64, payloads: &[&'static str]) -> Vec<Entry> {
        let entry = |(index, payload): (u64, &&'static str)| Entry {
            index: LogIndex(index),
            term: Term(index),
            payload: payload.as_bytes().into(),
        };
        (first..).zip(payloads).map(entry).collect()
    }

    fn persist(io: u64, truncate_from: Option<u64>, entries: Vec<Entry>) -> Persist {
        let truncate_from = truncate_from.map(LogIndex);
        Persist { io: IoId(io), hard_state: None, truncate_from, entries }
    }

    fn of(voters: u64) -> Membership {
        Membership::of_voters((1..=voters).map(replica))
    }

    fn log() -> (Arc<SimJobs>, MemLog) {
        let jobs = Arc::new(SimJobs::new(SimClock::new(), 1));
        (jobs.clone(), MemLog::new(jobs))
    }

    /// Runs the job in flight and gives its completion to the log.
    fn complete(jobs: &SimJobs, log: &mut MemLog) -> LogOutcome {
        let mut done = Vec::new();
        assert_eq!(jobs.run_all(), 1, "one group at a time");
        jobs.poll(&mut done);
        let Ok(outcome) = log.job_done(done.remove(0));
        outcome
    }

    /// What the completion of the job in flight makes durable: up to which persist, how many
    /// records and bytes.
    fn durable(jobs: &SimJobs, log: &mut MemLog) -> (Option<u64>, u64, u64) {
        match complete(jobs, log) {
            LogOutcome::Durable(group) => {
                (group.through.map(|io| io.0), group.records, group.bytes)
            }
            _ => panic!("no group became durable"),
        }
    }

    #[test]
    fn entries_are_cut_after_the_first_one_that_reaches_the_bytes() {
        let all = entries(1, &["abc", "", "de", "f"]);
        let taken = |max| take_entries(all.iter(), max).len();
        assert_eq!([0, 1, 3, 4, 5, 6, 99].map(taken), [1, 1, 1, 3, 3, 4, 4]);
    }

    #[test]
    fn a_log_in_memory_shows_what_was_submitted_and_forgets_what_is_cut_off_or_released() {
        let (_, mut log) = log();
        log.submit(persist(1, None, entries(1, &["a", "bb", "ccc", "dddd", "eeeee"])));
        assert_eq!((log.first_index(), log.last()), (LogIndex(1), (LogIndex(5), Term(5))));
        assert_eq!((log.live_bytes(), log.stats().memory_bytes), (15, 15));
        log.release_to(LogIndex(2));
        assert_eq!((log.first_index(), log.live_bytes()), (LogIndex(3), 12));
        let terms = [1, 2, 3, 5, 6].map(|index| log.term(LogIndex(index)).map(|term| term.0));
        assert_eq!(terms, [None, Some(2), Some(3), Some(5), None], "the baseline's is known");
        log.submit(persist(2, Some(4), entries(4, &["D"])));
        assert_eq!((log.last(), log.live_bytes()), ((LogIndex(4), Term(4)), 4));
        let read = |log: &MemLog, lo, hi| log.entries(LogIndex(lo), LogIndex(hi), 99);
        assert_eq!(read(&log, 3, 4), Some(entries(3, &["ccc", "D"])));
        assert_eq!([read(&log, 2, 4), read(&log, 3, 5), read(&log, 4, 3)], [None, None, None]);
        let Ok(read_back) = log.read_job(LogIndex(3), LogIndex(3), 99)();
        assert_eq!(read_back, entries(3, &["ccc"]));
    }

    #[test]
    fn a_log_in_memory_has_one_group_in_flight_and_counts_what_becomes_durable() {
        let (jobs, mut log) = log();
        log.kick();
        assert_eq!((log.in_flight(), jobs.queued(Lane::Log)), (None, 0), "nothing is pending");
        log.submit(persist(1, None, entries(1, &["a", "bb"])));
        assert_eq!(log.stats().pending_bytes, 3);
        log.kick();
        assert_eq!(log.in_flight(), Some(0));
        let hard_state = Some(HardState { term: Term(3), vote: None });
        log.submit(Persist { hard_state, ..persist(2, Some(2), entries(2, &["BBB"])) });
        log.submit(persist(3, None, entries(3, &["c"])));
        log.kick();
        assert_eq!(durable(&jobs, &mut log), (Some(1), 2, 3));
        assert_eq!((log.in_flight(), log.stats().syncs), (None, 1));
        log.kick();
        assert_eq!(log.in_flight(), Some(1));
        // Of another one's job it knows nothing.
        let theirs = jobs.submit(Lane::Read, Box::new(|| Box::new(())));
        jobs.run_lane(Lane::Read);
        let mut done = Vec::new();
        jobs.poll(&mut done);
        let Ok(outcome) = log.job_done(done.remove(0));
        assert!(matches!(outcome, LogOutcome::NotMine(done) if done.id == theirs));
        // Hard state, truncation, and two entries.
        assert_eq!(durable(&jobs, &mut log), (Some(3), 4, 4));
        let stats = LogStats {
            first_index: 1,
            last_index: 3,
            segments: 1,
            spare_segments: 0,
            live_bytes: 5,
            pending_bytes: 0,
            memory_bytes: 5,
            syncs: 2,
        };
        assert_eq!((log.hard_state().term, log.stats()), (Term(3), stats));
    }

    #[test]
    fn a_log_in_memory_begins_with_a_membership_and_goes_on_behind_a_snapshot() {
        let (jobs, mut log) = log();
        log.bootstrap(of(3));
        assert_eq!(log.memberships(), [(LogIndex(0), of(3))]);
        log.set_cluster(ClusterUid(7));
        log.kick();
        assert_eq!(durable(&jobs, &mut log), (None, 4, 0), "three records of a reset, and one");
        log.submit(persist(1, None, entries(1, &["a", "b"])));
        log.reset((LogIndex(9), Term(4)), (LogIndex(8), of(2)));
        assert_eq!((log.first_index(), log.last()), (LogIndex(10), (LogIndex(9), Term(4))));
        assert_eq!((log.live_bytes(), log.memberships()), (0, vec![(LogIndex(8), of(2))]));
        log.kick();
        assert_eq!(durable(&jobs, &mut log), (Some(1), 5, 2));
    }

    #[test]
    fn a_log_in_memory_closes_when_nothing_is_pending() {
        let (jobs, mut log) = log();
        log.submit(persist(1, None, entries(1, &["a"])));
        log.close();
        log.kick();
        assert_eq!(durable(&jobs, &mut log), (Some(1), 1, 1));
        log.kick();
        assert!(matches!(complete(&jobs, &mut log), LogOutcome::Closed));
        log.kick();
        assert_eq!((log.in_flight(), jobs.queued(Lane::Log)), (None, 0), "closed once");
    }
}
