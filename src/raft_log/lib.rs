//! L3: the Raft log over [`beachdb_wal`]. It *is* the daemon's write-ahead log: an entry is written
//! once.
//!
//! ```text
//! Persist{io} ─▶ submit ─▶ pending group ─kick─▶ Lane::Log: write, sync ─▶ job_done ─▶ Durable(io)
//!                  ├─▶ tail: entries in memory, until applied, durable, and over the budget
//!                  └─▶ shape: terms and sparse positions of older entries, for read_job
//! ```
//!
//! `proto-spec/wal.md`, *Contents of each log*, specifies the records. The *baseline* is the last
//! released entry. Its membership is a state record, and later memberships are entries.
//!
//! Invariants:
//! - `baseline <= released to <= applied`, and `baseline < first <= last + 1`; entries are
//!   contiguous.
//! - [`IoId`]s complete in order, each when its records and all before them are durable.
//! - Hard state, truncation, and entries of one [`Persist`] share one sync and are recovered as a
//!   prefix in that order.
//! - The baseline and its membership are durable before any segment with entries up to the baseline
//!   is released. State records survive every release, because the WAL copies them into each new
//!   segment.
//! - A reset truncates everything, then sets the membership, then the baseline. After a crash in
//!   between, the log is empty after either the old baseline or the new one. The node's state
//!   machine is already at the new baseline, so the node resets the log again.
//!
//! What it does not do: it does not decide what is committed, nor when to release, and it does not
//! judge whether its entries fit the engine's applied (index, term): the node does, and calls
//! [`RaftLog::reset`].
//!
//! This crate is internal to BeachDB. Its API may change in any release.

#[cfg(test)]
mod commit_tests;
mod committed;
#[cfg(test)]
mod membership_tests;
mod mixed;
mod offline;
mod shape;
mod state;
#[cfg(test)]
mod tests;

pub use committed::CommitRecord;
pub use offline::LogImage;
pub use state::{
    COMMIT_RECORD_BYTES, RaftLogError, SLOT_BASELINE, SLOT_CLUSTER, SLOT_COMMIT, SLOT_HARD_STATE,
    SLOT_MEMBERSHIP, STATE_FORMAT, decode_baseline, decode_cluster, decode_commit,
    decode_hard_state, decode_membership, encode_baseline, encode_cluster, encode_commit,
    encode_hard_state, encode_membership,
};

use beachdb_base::access::changes_users;
use beachdb_base::limits::MAX_STORED_INDEX;
use beachdb_base::{ClusterUid, LogIndex, Membership, MembershipHistory, Nanos, Term};
use beachdb_env::{Completion, Disk, Env, JobId, Lane, OpenMode};
use beachdb_raft::{
    DurableGroup, Entry, HardState, IoId, LogOutcome, LogStats, LogView, Persist, ReadEntries,
    take_entries,
};
use beachdb_wal::recovery::Visit;
use beachdb_wal::segment::SegmentReader;
use beachdb_wal::{
    AppendId, Contents, GroupDone, GroupJob, LogKind, MARK_EVERY_BYTES, MaintenanceDone,
    MaintenanceJob, Options, RECORD_HEADER_BYTES, Record, RecordKind, RecoveryReport, WalError,
    Writer,
};
use bytes::Bytes;
use committed::Committed;
use shape::{Mark, Shape};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// Payload bytes of applied Raft entries that are kept in memory; older ones are read from the
/// disk.
pub(crate) const RAFT_LOG_MEMORY_BYTES: usize = 8 << 20;

/// The delay before another attempt to create a spare segment, after the disk was full.
const SPARE_RETRY_NS: u64 = 1_000_000_000;

/// How long after the last group the log records how far it is committed, if no other group has
/// done so.
const COMMIT_RECORD_DELAY_NS: u64 = 100_000_000;

const PAYLOAD: u64 = RECORD_HEADER_BYTES as u64;
/// The advice in the error about an impossible index, term, or membership.
const IMPOSSIBLE_ADVICE: &str = "BeachDB never writes such a record; keep the file, inspect it with wal_dump, and \
    restore the directory from a backup; on a member of a cluster, run beachd rejoin instead";

/// What [`RaftLog::open`] found.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RaftLogRecovery {
    /// The last hard state that was durable.
    pub hard_state: HardState,
    /// The first index in the log.
    pub first: LogIndex,
    /// Index and term of the last entry (or the baseline).
    pub last: (LogIndex, Term),
    /// The memberships from the baseline on, each with the index of the entry that set it, oldest
    /// first. Empty in a log that was never begun ([`RaftLog::bootstrap`]).
    pub memberships: Vec<(LogIndex, Membership)>,
    /// No later entry changes users.
    pub users_changed: LogIndex,
    /// The cluster that the log belongs to ([`RaftLog::set_cluster`]).
    pub cluster: ClusterUid,
    /// What the recovery of the record log found and did.
    pub report: RecoveryReport,
}

/// The Raft log on disk, with its newest entries in memory.
pub struct RaftLog {
    env: Env,
    dir: PathBuf,
    writer: Writer,
    shape: Shape,
    hard_state: HardState,
    memberships: MembershipHistory,
    /// The newest entries, without gaps, up to the last one. An entry is evicted only after it is
    /// durable and applied.
    tail: VecDeque<Entry>,
    tail_bytes: usize,
    max_tail_bytes: usize,
    applied: LogIndex,
    committed: Committed,
    /// The append that contains the newest commit record.
    commit_record: AppendId,
    /// The entries below this index are durable in their current form.
    durable_below: LogIndex,
    /// Truncations that are not durable yet.
    truncations: VecDeque<(AppendId, LogIndex)>,
    /// Submitted and not completed, in order.
    unfinished: VecDeque<(IoId, AppendId)>,
    /// The job in the log lane. The next group waits for its completion.
    in_flight: Option<InFlight>,
    maintenance: BTreeSet<JobId>,
    /// A baseline whose segments are not released yet, and the append that records it.
    release: Option<(LogIndex, AppendId)>,
    /// Entries up to this may be gone from the disk; shared with read jobs.
    released_to: Arc<AtomicU64>,
    spare_retry_at: Nanos,
    /// When the last synced group was done.
    synced_at: Nanos,
    closing: bool,
    syncs: u64,
}

struct InFlight {
    job: JobId,
    kind: JobKind,
    bytes: u64,
    last_written: AppendId,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum JobKind {
    Group,
    /// Writes only the commit record, without a sync.
    CommitRecord,
    /// The final watermark.
    Closing,
}

enum Output {
    Group(GroupDone),
    /// Nothing had to be written to close the log.
    Closed,
    Maintenance(MaintenanceDone),
}

impl RaftLog {
    /// Opens the log in `dir`, creating it when there is none.
    ///
    /// # Errors
    /// [`RaftLogError::is_corruption`] ones when the log is damaged: nothing has been changed then.
    /// I/O errors.
    pub fn open(
        env: &Env,
        dir: &Path,
        segment_bytes: u64,
    ) -> Result<(Self, RaftLogRecovery), RaftLogError> {
        let (replay, (writer, report)) = Replay::run(env, dir, None, |options, visit| {
            beachdb_wal::open(&env.disk, Options { segment_bytes, ..options }, visit)
        })?;
        let contents = writer.contents(report);
        let (shape, memberships, recovery) = replay.finish(&contents)?;
        let RaftLogRecovery { hard_state, first, last, .. } = recovery;
        let expected = "a commit index and the log's end of format 1, 24 bytes";
        let commit_record = read_state(dir, &contents, SLOT_COMMIT, expected, decode_commit)?;
        let report = recovery.report.to_string();
        log::info!("log: opened first={first} last={} report={report:?}", last.0);
        let log = Self {
            env: env.clone(),
            dir: dir.to_path_buf(),
            writer,
            hard_state,
            memberships,
            tail: VecDeque::new(),
            tail_bytes: 0,
            max_tail_bytes: RAFT_LOG_MEMORY_BYTES,
            applied: shape.baseline().0,
            committed: Committed::found(commit_record, shape.baseline().0, last),
            commit_record: AppendId::default(),
            durable_below: last.0.next(),
            truncations: VecDeque::new(),
            unfinished: VecDeque::new(),
            in_flight: None,
            maintenance: BTreeSet::new(),
            release: None,
            released_to: Arc::new(AtomicU64::new(shape.baseline().0.0)),
            spare_retry_at: Nanos::default(),
            synced_at: Nanos::default(),
            closing: false,
            syncs: 0,
            shape,
        };
        Ok((log, recovery))
    }

    /// The last submitted hard state.
    #[must_use]
    pub const fn hard_state(&self) -> HardState {
        self.hard_state
    }

    fn append_state(&mut self, slot: u64, payload: &[u8]) -> AppendId {
        self.writer.append(RecordKind::State, slot, STATE_FORMAT, payload)
    }

    fn append_membership(&mut self, (index, membership): &(LogIndex, Membership)) {
        self.append_state(SLOT_MEMBERSHIP, &encode_membership(*index, membership));
    }

    fn truncate(&mut self, from: LogIndex) {
        let baseline = self.shape.baseline().0;
        assert!(
            from > baseline,
            "truncation from entry {from} in a log that starts after entry {baseline}"
        );
        self.committed.truncate(from);
        let id = if beachdb_base::planted!(TruncationNotLogged) {
            self.writer.last_append()
        } else {
            self.writer.append(RecordKind::Truncate, from.0, 0, &[])
        };
        self.truncations.push_back((id, from));
        self.durable_below = self.durable_below.min(from);
        self.shape.truncate(from);
        self.memberships.truncate(from);
        while let Some(dropped) = self.tail.pop_back_if(|entry| entry.index >= from) {
            self.tail_bytes -= dropped.payload.len();
        }
    }

    fn append(&mut self, entry: Entry) {
        let last = self.shape.last().0;
        assert_eq!(entry.index, last.next(), "entry {} does not follow on {last}", entry.index);
        self.writer.append(RecordKind::Data, entry.index.0, entry.term.0, &entry.payload);
        self.shape.append(entry.index, entry.term);
        self.memberships.append(entry.index, &entry.payload);
        self.tail_bytes += entry.payload.len();
        self.tail.push_back(entry);
    }

    /// Lowers the memory for entries that are applied and durable.
    pub fn limit_memory(&mut self, bytes: usize) {
        self.max_tail_bytes = bytes.min(RAFT_LOG_MEMORY_BYTES);
    }

    /// Evicts applied, durable entries from memory while the tail exceeds its budget.
    fn trim_tail(&mut self) {
        debug_assert!(self.tail_bytes == 0 || !self.tail.is_empty());
        let keep_from = self.durable_below.min(self.applied.next());
        while self.tail_bytes > self.max_tail_bytes {
            let Some(entry) = self.tail.pop_front_if(|entry| entry.index < keep_from) else {
                return;
            };
            self.tail_bytes -= entry.payload.len();
        }
    }

    /// Takes the result of a job in the log lane. `times` are those of its submission, its start,
    /// and its end.
    fn group_done(
        &mut self,
        flight: &InFlight,
        output: GroupDone,
        times: (Nanos, Nanos, Nanos),
    ) -> Result<LogOutcome, RaftLogError> {
        let last = match self.writer.group_done(output) {
            Ok(last) => last,
            Err(error) if error.is_retryable() => {
                log::warn!("log: the disk is full error={:?}", error.to_string());
                self.closing |= flight.kind == JobKind::Closing;
                return Ok(LogOutcome::DiskFull);
            }
            Err(error) => return Err(error.into()),
        };
        if flight.kind == JobKind::CommitRecord {
            return Ok(LogOutcome::Nothing);
        }
        self.synced_at = times.2;
        self.settle(last);
        if flight.kind == JobKind::Closing {
            return Ok(LogOutcome::Closed);
        }
        let before = flight.last_written;
        let own = u64::from(before < self.commit_record && self.commit_record <= last);
        let mut through = None;
        while let Some((io, _)) = self.unfinished.pop_front_if(|(_, append)| *append <= last) {
            through = Some(io);
        }
        Ok(LogOutcome::Durable(DurableGroup {
            through,
            records: last.0 - before.0 - own,
            bytes: flight.bytes,
            submitted_at: times.0,
            started_at: times.1,
            finished_at: times.2,
        }))
    }

    /// Everything up to `last` is durable.
    fn settle(&mut self, last: AppendId) {
        self.syncs += 1;
        for mark in self.writer.last_marks() {
            self.shape.place(LogIndex(mark.index), mark.pos, mark.after_truncation);
        }
        while self.truncations.pop_front_if(|(append, _)| *append <= last).is_some() {}
        let cut = self.truncations.iter().map(|&(_, from)| from).min();
        let written = LogIndex(self.writer.next_index());
        self.durable_below = cut.map_or(written, |from| from.min(written));
        self.trim_tail();
        self.start_release();
    }

    /// Releases the segments below the new baseline, once that baseline is durable.
    fn start_release(&mut self) {
        let Some((index, append)) = self.release else { return };
        if append > self.writer.last_written() || self.writer.is_releasing() {
            return;
        }
        self.release = None;
        self.released_to.store(index.0, Ordering::Release);
        if let Some(job) = self.writer.release_below(index.0.saturating_add(1)) {
            self.submit_maintenance(job);
        }
    }

    /// Appends a commit record, unless it would equal the previous one.
    fn record_commit(&mut self) {
        if let Some(record) = self.committed.outdated(self.shape.last()) {
            self.commit_record = self.append_state(SLOT_COMMIT, &encode_commit(record));
            self.committed.recorded(record);
        }
    }

    /// The next job that writes or closes the log; `None` if there is nothing to do.
    fn next_job(&mut self) -> Option<(Option<GroupJob>, JobKind)> {
        if self.writer.pending_bytes() > 0 || self.closing {
            self.record_commit();
            if let Some(job) = self.writer.next_group() {
                return Some((Some(job), JobKind::Group));
            }
        }
        if std::mem::take(&mut self.closing) {
            return Some((self.writer.close(), JobKind::Closing));
        }
        // A commit record alone does not justify a new segment or the use of the reserve.
        let rests = self.env.clock.now().since(self.synced_at) >= COMMIT_RECORD_DELAY_NS;
        if rests && self.writer.fits_in_segment(COMMIT_RECORD_BYTES) {
            self.record_commit();
            if self.writer.pending_bytes() > 0 {
                let job = self.writer.next_group_unsynced()?;
                return Some((Some(job), JobKind::CommitRecord));
            }
        }
        None
    }

    fn submit_job(&self, lane: Lane, work: impl FnOnce() -> Output + Send + 'static) -> JobId {
        self.env.jobs.submit(lane, Box::new(move || Box::new(work())))
    }

    fn submit_maintenance(&mut self, job: MaintenanceJob) {
        let job = self.submit_job(Lane::Maintenance, || Output::Maintenance(job.run()));
        self.maintenance.insert(job);
    }

    fn maintenance_done(
        &mut self,
        output: MaintenanceDone,
        now: Nanos,
    ) -> Result<LogOutcome, RaftLogError> {
        if let Err(error) = self.writer.maintenance_done(output) {
            self.writer.check()?;
            log::warn!(
                "log: cannot create a spare segment, trying again later dir={:?} error={:?}",
                self.dir,
                error.to_string()
            );
            self.spare_retry_at = now.plus(SPARE_RETRY_NS);
        }
        self.start_release();
        Ok(LogOutcome::Nothing)
    }

    fn keep_spares(&mut self) {
        if self.spare_retry_at != Nanos::default() && self.env.clock.now() >= self.spare_retry_at {
            self.spare_retry_at = Nanos::default();
            self.writer.retry_maintenance();
        }
        if let Some(job) = self.writer.maintenance() {
            self.submit_maintenance(job);
        }
    }
}

impl LogView for RaftLog {
    fn first_index(&self) -> LogIndex {
        self.shape.first()
    }

    fn last(&self) -> (LogIndex, Term) {
        self.shape.last()
    }

    fn term(&self, index: LogIndex) -> Option<Term> {
        self.shape.term(index)
    }

    fn entries(&self, lo: LogIndex, hi: LogIndex, max_bytes: usize) -> Option<Vec<Entry>> {
        let first = self.tail.front()?.index;
        let from = lo.0.checked_sub(first.0)? as usize;
        let to = hi.0.checked_sub(first.0)? as usize;
        if from > to || to >= self.tail.len() {
            return None;
        }
        Some(take_entries(self.tail.range(from..=to), max_bytes))
    }
}

/// Write access. No method blocks: writes and syncs run as jobs in the log's lane, one at a time.
impl RaftLog {
    /// Adds to the pending group; memory only. Panics when the entries do not follow on the log.
    pub fn submit(&mut self, persist: Persist) {
        let before = self.writer.last_append();
        if let Some(state) = persist.hard_state {
            self.hard_state = state;
            self.append_state(SLOT_HARD_STATE, &encode_hard_state(state));
        }
        if let Some(from) = persist.truncate_from {
            self.truncate(from);
        }
        for entry in persist.entries {
            self.append(entry);
        }
        if self.writer.last_append() == before {
            // An empty persist must also complete in order, so write the hard state again.
            self.append_state(SLOT_HARD_STATE, &encode_hard_state(self.hard_state));
        }
        self.unfinished.push_back((persist.io, self.writer.last_append()));
    }

    /// Starts the job of the pending group, if there is one and no other is in flight. Called at
    /// the end of every turn of the loop and after every completion.
    pub fn kick(&mut self) {
        if self.in_flight.is_some() {
            return;
        }
        let last_written = self.writer.last_written();
        let Some((job, kind)) = self.next_job() else {
            self.keep_spares();
            return;
        };
        let bytes = job.as_ref().map_or(0, |job| job.bytes() as u64);
        let job = self.submit_job(Lane::Log, || match job {
            Some(job) => Output::Group(job.run()),
            None => Output::Closed,
        });
        self.in_flight = Some(InFlight { job, kind, bytes, last_written });
        self.keep_spares();
    }

    /// Handles a completed job. It does *not* start the next group. The caller first submits the
    /// writes that result from the completion, and then calls [`RaftLog::kick`].
    /// After an error the log is unusable: stop the process.
    pub fn job_done(&mut self, done: Completion) -> Result<LogOutcome, RaftLogError> {
        let flight = self.in_flight.take_if(|flight| flight.job == done.id);
        if flight.is_none() && !self.maintenance.remove(&done.id) {
            return Ok(LogOutcome::NotMine(done));
        }
        match *done.output.downcast().expect("the output of the log's own job") {
            Output::Group(output) => {
                let times = (done.submitted_at, done.started_at, done.finished_at);
                self.group_done(&flight.expect("a group is in flight"), output, times)
            }
            Output::Closed => Ok(LogOutcome::Closed),
            Output::Maintenance(output) => self.maintenance_done(output, done.finished_at),
        }
    }

    /// A job that reads entries back from the disk, with the bounds of [`LogView::entries`].
    /// All of `lo..=hi` must be durable and in the log.
    pub fn read_job(
        &self,
        lo: LogIndex,
        hi: LogIndex,
        max_bytes: usize,
    ) -> ReadEntries<RaftLogError> {
        assert!(
            self.shape.contains(lo) && lo <= hi && hi < self.durable_below,
            "entries {lo} to {hi} are not all durable in the log"
        );
        let files: BTreeMap<u64, PathBuf> =
            self.writer.segment_files().map(|(id, path, _)| (id, path.to_path_buf())).collect();
        // Plan enough parts to fill `max_bytes`, even with small entries. Do not plan the whole
        // range, which may span gigabytes.
        let most = 4 * (max_bytes / MARK_EVERY_BYTES + 1);
        let mut parts = Vec::new();
        for (mark, end) in self.shape.plan(lo, hi, most) {
            parts.push((files.get(&mark.pos.segment()).cloned().unwrap_or_default(), mark, end));
        }
        let disk = Arc::clone(&self.env.disk);
        let released_to = Arc::clone(&self.released_to);
        Box::new(move || {
            let result = read_entries(&*disk, &parts, lo, max_bytes);
            // A segment that was recycled during the read looks damaged, but was only released.
            if result.is_err() && released_to.load(Ordering::Acquire) >= lo.0 {
                return Err(RaftLogError::Released { lo });
            }
            result
        })
    }

    /// Says that everything up to `index` is applied: its entries may leave memory (they stay on
    /// disk).
    pub fn applied_to(&mut self, index: LogIndex) {
        self.applied = self.applied.max(index);
        self.committed.applied_to(index);
        self.trim_tail();
    }

    /// Releases the entries up to `index`: a job recycles or deletes the whole segments below it.
    /// `index` must be durable and applied. An index that is lower than before is ignored.
    pub fn release_to(&mut self, index: LogIndex) {
        let Some(term) = self.shape.term(index).filter(|_| self.shape.contains(index)) else {
            return;
        };
        if let Some(membership) = self.memberships.release(index).cloned() {
            self.append_membership(&membership);
        }
        let id = self.append_state(SLOT_BASELINE, &encode_baseline((index, term)));
        self.committed.applied_to(index);
        self.shape.release(index);
        while let Some(entry) = self.tail.pop_front_if(|entry| entry.index <= index) {
            self.tail_bytes -= entry.payload.len();
        }
        self.release = Some((index, id));
    }

    /// The index after which the entries up to `through` take about `bytes` on the disk; 0 if all
    /// of them take less.
    pub fn index_before_bytes(&self, through: LogIndex, bytes: u64) -> LogIndex {
        let used = self.writer.segment_files().map(|(id, _, used)| (id, used)).collect();
        self.shape.index_before_bytes(through, bytes, &used)
    }

    /// Continues the log in a new file, and never reuses the present ones. Returns the index whose
    /// [release](RaftLog::release_to) deletes them.
    pub fn retire_segments(&mut self) -> LogIndex {
        // A segment may hold truncated entries, whose indexes are above the last one.
        let highest = LogIndex(self.writer.retire_segments());

        // This record begins the new segment, even if the log is idle or already released.
        let baseline = self.shape.baseline();
        let id = self.append_state(SLOT_BASELINE, &encode_baseline(baseline));
        self.release = Some((baseline.0, id));
        highest.max(self.shape.last().0)
    }

    /// Discards all entries, because a snapshot at `baseline` was installed. The log continues
    /// after `baseline`, which must not be below the current one, and keeps its hard state.
    /// `membership` is the one in force at `baseline`, with the index of the entry that set it.
    ///
    /// Groups may be in flight; their [`IoId`]s still complete in order. The reset becomes durable
    /// with the next submission, and precedes it in the log.
    pub fn reset(&mut self, baseline: (LogIndex, Term), membership: (LogIndex, Membership)) {
        let now = self.shape.baseline().0;
        assert!(baseline.0 >= now, "a reset to {} in a log from {now}", baseline.0);
        // A crash keeps a prefix of these records. The baseline is last, so that old entries or
        // the old membership never appear with the new baseline.
        self.writer.append(RecordKind::Truncate, 0, 0, &[]);
        self.append_membership(&membership);
        beachdb_base::planted!(ResetLosesHardState)
            .then(|| self.append_state(SLOT_HARD_STATE, &encode_hard_state(HardState::default())));
        let id = self.append_state(SLOT_BASELINE, &encode_baseline(baseline));
        self.truncations.push_back((id, LogIndex::ZERO));
        self.durable_below = LogIndex::ZERO;
        self.shape.reset(baseline);
        self.memberships.reset(membership);
        self.tail.clear();
        self.tail_bytes = 0;
        self.applied = baseline.0;
        self.committed.reset(baseline.0);
        self.release = Some((baseline.0, id));
    }

    /// A snapshot was installed whose last entry is `at`, with the membership in force there and
    /// the index of the entry that set it. A log that holds this entry keeps it and what follows
    /// (pitfall 23); any other is [reset](RaftLog::reset). Returns whether it was.
    pub fn installed(&mut self, at: (LogIndex, Term), membership: (LogIndex, Membership)) -> bool {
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
    /// durable as after a [reset](RaftLog::reset).
    pub fn set_first_members(&mut self, membership: (LogIndex, Membership)) {
        if self.memberships.set_first(membership.clone()) {
            self.append_membership(&membership);
        }
    }

    /// How far the log is committed for certain: as far as it was [applied](RaftLog::applied_to),
    /// and after a restart as far as the disk recorded that. `None`: the log has entries, and no
    /// record says how many of them are committed.
    pub fn committed(&self) -> Option<LogIndex> {
        self.committed.known()
    }

    /// Records the cluster that this log belongs to. The record survives resets. It becomes durable
    /// with the next submission, and precedes it in the log.
    pub fn set_cluster(&mut self, cluster: ClusterUid) {
        self.append_state(SLOT_CLUSTER, &encode_cluster(cluster));
    }

    /// The first membership of a cluster, before anything else is in the log; empty: this node
    /// waits to be added.
    pub fn bootstrap(&mut self, membership: Membership) {
        assert_eq!(self.last(), (LogIndex::ZERO, Term::ZERO), "the log has a beginning");
        self.reset((LogIndex::ZERO, Term::ZERO), (LogIndex::ZERO, membership));
    }

    /// Lets the next group use the space held back for a full disk. For writes that free space
    /// (deletes).
    pub fn use_reserve(&mut self) {
        self.writer.use_reserve();
    }

    /// Sets how much space the log may allocate in advance for spare segments. `None` means that
    /// space is short, and a job frees the spares. Returns the number of segments that it frees.
    pub fn allow_spares(&mut self, budget: Option<u64>) -> u64 {
        let spares = self.writer.spare_segments();
        let Some(job) = self.writer.allow_spares(budget) else { return 0 };
        self.submit_maintenance(job);
        spares as u64
    }

    /// Asks for the clean end: once nothing is pending, the next [`RaftLog::kick`] writes and
    /// syncs a final watermark, and [`LogOutcome::Closed`] comes back. Nothing may be submitted
    /// after it.
    pub fn close(&mut self) {
        self.closing = true;
    }

    /// The number of the group in flight, counted since the log was opened; `None` while the log is
    /// at rest.
    pub fn in_flight(&self) -> Option<u64> {
        self.in_flight.is_some().then_some(self.syncs)
    }

    /// [`LogStats::live_bytes`] alone: cheap enough for every completion.
    pub fn live_bytes(&self) -> u64 {
        self.writer.live_bytes()
    }

    /// The ids of the segments in use. Each has a file.
    pub fn segments(&self) -> Vec<u64> {
        self.writer.segment_files().map(|(id, ..)| id).collect()
    }

    /// Sizes for STATUS.
    pub fn stats(&self) -> LogStats {
        LogStats {
            first_index: self.shape.first().0,
            last_index: self.shape.last().0.0,
            segments: self.writer.segments() as u64,
            spare_segments: self.writer.spare_segments() as u64,
            live_bytes: self.writer.live_bytes(),
            pending_bytes: self.writer.pending_bytes() as u64,
            memory_bytes: self.tail_bytes as u64,
            syncs: self.syncs,
        }
    }
}

/// Reads entries from `lo` on: from each part's mark to its last index, until `max_bytes` of
/// payload are reached.
fn read_entries(
    disk: &dyn Disk,
    parts: &[(PathBuf, Mark, LogIndex)],
    lo: LogIndex,
    max_bytes: usize,
) -> Result<Vec<Entry>, RaftLogError> {
    let mut out = Vec::new();
    let mut bytes = 0;
    for (path, mark, end) in parts {
        let file = disk.open(path, OpenMode::Read).map_err(WalError::from)?;
        let mut reader = SegmentReader::open(file, Some(LogKind::RaftLog))?;
        reader.seek(mark.pos.offset());
        let mut expected = mark.index;
        while expected <= *end {
            let record = reader.expect_record()?;
            if record.kind != RecordKind::Data {
                continue;
            }
            let index = LogIndex(record.index);
            if index != expected {
                return Err(RaftLogError::Gap { dir: path.clone(), expected, found: index });
            }
            expected = expected.next();
            if index < lo {
                continue;
            }
            bytes += record.payload.len();
            let payload = Bytes::copy_from_slice(record.payload);
            out.push(Entry { index, term: Term(record.aux), payload });
            if bytes >= max_bytes {
                return Ok(out);
            }
        }
    }
    Ok(out)
}

/// Rebuilds the shape from the records of a recovery.
#[derive(Default)]
struct Replay {
    dir: PathBuf,
    shape: Shape,
    memberships: MembershipHistory,
    first: Option<LogIndex>,
    expected: Option<LogIndex>,
    /// The error that has stopped the replay, if the WAL has no such error.
    gap: Option<RaftLogError>,
    users_changed: LogIndex,
    /// The last entry in the engine's sstables, if the log may have been cut short.
    applied: Option<(LogIndex, Term)>,
}

impl Replay {
    /// Replays the log in `dir` with `read`. Its options name the first index that is needed, and
    /// accept a cut if `applied` is given.
    fn run<T>(
        env: &Env,
        dir: &Path,
        applied: Option<(LogIndex, Term)>,
        read: impl Fn(Options, &mut Visit<'_>) -> Result<T, WalError>,
    ) -> Result<(Self, T), RaftLogError> {
        let replay_from = |needed_from| {
            let mut replay = Self { dir: dir.to_path_buf(), applied, ..Self::default() };
            let accepts_cut = applied.is_some();
            let options =
                Options { needed_from, accepts_cut, ..Options::new(LogKind::RaftLog, dir) };
            match read(options, &mut |record| replay.add(&record)) {
                Ok(output) => Ok((replay, output)),
                Err(error) => Err(replay.gap.unwrap_or_else(|| error.into())),
            }
        };

        // Faults before the baseline do not matter. Finding the baseline takes another pass over
        // the newest segment, which a log without faults can skip.
        match replay_from(0) {
            Err(error) if error.is_corruption() => {
                replay_from(LogImage::needed_from(&*env.disk, dir)?)
            }
            result => result,
        }
    }

    fn add(&mut self, record: &Record<'_>) -> Result<(), WalError> {
        self.check_limits(record)?;
        let index = LogIndex(record.index);
        match record.kind {
            RecordKind::Data => {
                if let Some(expected) = self.expected.filter(|&expected| expected != index) {
                    let dir = self.dir.clone();
                    self.gap = Some(RaftLogError::Gap { dir: dir.clone(), expected, found: index });
                    let reason = format!("expected entry {expected}, found {index}");
                    return Err(WalError::Refused { path: dir, pos: record.pos, reason });
                }
                self.first.get_or_insert(index);
                match Membership::from_entry(record.payload) {
                    Some(Ok(membership)) => self.memberships.push(index, membership),
                    Some(Err(error)) => {
                        let found = format!("an invalid one: {error}");
                        return Err(self.impossible(record, PAYLOAD, "a membership".into(), found));
                    }
                    None => {}
                }
                if changes_users(record.payload) {
                    self.users_changed = index;
                }
                self.shape.append(index, Term(record.aux));
                self.shape.place(index, record.pos, false);
                self.expected = Some(index.next());
            }
            RecordKind::Truncate => {
                self.shape.truncate(index);
                self.memberships.truncate(index);
                self.shape.note_truncation();
                // A truncation from 0 is a reset. The next entry follows a new baseline.
                self.expected =
                    self.expected.map(|e| e.min(index)).filter(|_| index > LogIndex::ZERO);
                self.first = self.first.filter(|&first| first < index);
                self.users_changed = self.users_changed.min(index.prev());
            }
            RecordKind::State | RecordKind::Group => {}
        }
        Ok(())
    }

    /// Refuses an index or term so large that it could overflow. A valid checksum does not prove
    /// that the value is correct.
    fn check_limits(&self, record: &Record<'_>) -> Result<(), WalError> {
        let check = |offset, what: &str, number: u64| {
            if number <= MAX_STORED_INDEX {
                return Ok(());
            }
            let expected = format!("{what} of at most {MAX_STORED_INDEX}");
            Err(self.impossible(record, offset, expected, number.to_string()))
        };
        let Record { kind, index, aux, payload, .. } = *record;
        match (kind, index) {
            (RecordKind::Data, _) => check(16, "an index", index).and(check(24, "a term", aux)),
            (RecordKind::Truncate, _) => check(16, "an index", index),
            (RecordKind::State, SLOT_BASELINE) => {
                let (index, term) = decode_baseline(aux, payload).unwrap_or_default();
                check(PAYLOAD, "a baseline index", index.0)?;
                check(PAYLOAD + 8, "a baseline term", term.0)
            }
            (RecordKind::State, SLOT_HARD_STATE) => {
                check(PAYLOAD, "a term", decode_hard_state(aux, payload).unwrap_or_default().term.0)
            }
            (RecordKind::State, SLOT_MEMBERSHIP) => {
                let (index, _) = decode_membership(aux, payload).unwrap_or_default();
                check(PAYLOAD, "a membership's index", index.0)
            }
            (RecordKind::State | RecordKind::Group, _) => Ok(()),
        }
    }

    /// The error for an impossible value at offset `at` of `record`.
    fn impossible(&self, record: &Record, at: u64, expected: String, found: String) -> WalError {
        let path = self.dir.join(LogKind::RaftLog.file_name(record.pos.segment()));
        let offset = record.pos.offset() + at;
        WalError::Corrupt { path, offset, expected, found, advice: IMPOSSIBLE_ADVICE }
    }

    /// Joins what was replayed with the hard state, the baseline, and the membership there.
    fn finish(
        mut self,
        slots: &Contents,
    ) -> Result<(Shape, MembershipHistory, RaftLogRecovery), RaftLogError> {
        let dir = &self.dir.clone();
        let next = LogIndex(slots.next_index);
        let expected = "a baseline of format 1, 16 bytes";
        let baseline = read_state(dir, slots, SLOT_BASELINE, expected, decode_baseline)?;
        let baseline = self.baseline_after_cut(baseline.unwrap_or_default(), next);
        let mut memberships = MembershipHistory::default();
        let expected = "an index and a membership of format 1";
        if let Some(first) = read_state(dir, slots, SLOT_MEMBERSHIP, expected, decode_membership)? {
            memberships.reset(first);
        }
        // The oldest segment may still contain released entries, and the slot may be ahead of the
        // baseline.
        memberships.extend(std::mem::take(&mut self.memberships));
        memberships.release(baseline.0);
        let users_changed = self.users_changed;
        let shape = self.join_baseline(baseline, next)?;
        let expected = "a hard state of format 1, 32 bytes";
        let hard_state = read_state(dir, slots, SLOT_HARD_STATE, expected, decode_hard_state)?;
        let mut hard_state = hard_state.unwrap_or_default();
        let first = shape.first();
        let last = shape.last();
        if hard_state.term < last.1 {
            // The log proves a newer term, in which this node has not voted (pitfall 3).
            hard_state = HardState { term: last.1, vote: None };
        }
        let expected = "a cluster's uid of format 1, 8 bytes";
        let cluster = read_state(dir, slots, SLOT_CLUSTER, expected, decode_cluster)?;
        let recovery = RaftLogRecovery {
            hard_state,
            first,
            last,
            memberships: memberships.to_vec(),
            users_changed,
            cluster: cluster.unwrap_or_default(),
            report: slots.report.clone(),
        };
        Ok((shape, memberships, recovery))
    }

    /// The baseline of a log that has `recorded`. A cut can remove the record of a release whose
    /// segments are already gone. The log then begins later, if the engine has the earlier entries.
    fn baseline_after_cut(&self, recorded: (LogIndex, Term), next: LogIndex) -> (LogIndex, Term) {
        let Some(applied) = self.applied else { return recorded };
        let first = self.first.unwrap_or(next);
        if first <= recorded.0.next() || first > applied.0.next() {
            return recorded;
        }

        // A baseline needs a term, which only the log's entries and the engine can supply.
        match self.shape.term(first) {
            Some(term) if first <= applied.0 => (first, term),
            _ => applied,
        }
    }

    fn join_baseline(
        mut self,
        baseline: (LogIndex, Term),
        next: LogIndex,
    ) -> Result<Shape, RaftLogError> {
        let gap = |expected, found| Err(RaftLogError::Gap { dir: self.dir, expected, found });
        let Some(first) = self.first else {
            if next > baseline.0.next() {
                // The segment with the entries after the baseline is missing.
                return gap(baseline.0.next(), next);
            }
            self.shape.reset(baseline);
            return Ok(self.shape);
        };
        let last = self.shape.last().0;
        if first > baseline.0.next() {
            return gap(baseline.0.next(), first);
        }
        if last < baseline.0 {
            return gap(baseline.0, last);
        }
        if first <= baseline.0 {
            self.shape.release(baseline.0);
        } else {
            self.shape.set_baseline(baseline);
        }
        Ok(self.shape)
    }
}

/// The contents of `slot`; `None` if it was never written.
fn read_state<T>(
    dir: &Path,
    slots: &Contents,
    slot: u64,
    expected: &'static str,
    decode: fn(u64, &[u8]) -> Option<T>,
) -> Result<Option<T>, RaftLogError> {
    let Some((format, payload)) = slots.state(slot) else { return Ok(None) };
    let dir = dir.to_path_buf();
    let len = payload.len();
    let state = decode(format, payload);
    state.map(Some).ok_or(RaftLogError::State { dir, slot, expected, format, len })
}
