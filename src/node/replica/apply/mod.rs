//! From commit to applied: at start-up the replay of the log, afterwards every write.
//!
//! A node starts its replay at once, up to the entry that its log [recorded](LogStore::committed)
//! as committed. It continues when a leader sends a higher commit index.
//!
//! Both take the same path, in slices of `APPLY_SLICE_BYTES`, so that other work has its turn.
//! Entries that are no longer in memory are read back by a job, and so is what conditions ask for
//! ([`conditions`](crate::replica::apply::conditions)). A state machine out of room pauses apply until a
//! flush is through: during the replay (unless the flush waits for disk space: then the memtables
//! that were in memory before the restart are built again, and reads can be served), and on a node
//! that does not lead, whose log then grows to a limit ([`outbox`](crate::replica::raft::outbox)). On a
//! leader, admission keeps the room. More range deletes than this replica's compaction keeps up
//! with pause apply on a leader, too: it bounds those that it admits, and may have thousands of
//! others in its log when it is elected. The history floor that would release them may be a later
//! entry, so the replica then drops a part of its own [`history`](crate::replica::apply::history). While a
//! snapshot is installed nothing is applied.

use crate::replica::apply::txn_facts::Decision;
use crate::replica::jobs::JobOwner;
use crate::replica::rows::sessions::{KeptTxn, SessionOutcome};
use crate::replica::rows::{Judged, Outcome};
use crate::replica::state_machine::{Compacted, StateMachine};
use crate::replica::{Phase, Replica};
use crate::{Action, FatalError};
use beachdb_base::access::changes_users;
use beachdb_base::batch::{BatchRef, Op};
use beachdb_base::lease::LeaseChange;
use beachdb_base::limits::MAX_APPLIED_RANGE_DELETES;
use beachdb_base::recorder::TraceEvent;
use beachdb_base::trace::{Stage, StageStats};
use beachdb_base::txn::Change;
use beachdb_base::{LogIndex, Nanos, SequenceNumber, Term};
use beachdb_engine::{FrozenSize, WriteRoom};
use beachdb_env::{Completion, JobId, Lane};
use beachdb_raft as raft;
use beachdb_raft::{Entry, LogStore, Role};
use bytes::Bytes;
use std::collections::BTreeSet;
use std::sync::Arc;

pub mod change_buffer;
pub mod condition_keys;
pub mod conditions;
pub mod history;
pub mod lease_clock;
pub mod split;
pub mod txn_facts;
pub mod txns;
pub mod user_changes;

/// Payload bytes that are applied in one step of the node before other work's turn.
pub(crate) const APPLY_SLICE_BYTES: usize = 4 << 20;

/// How far apply is.
#[derive(Debug)]
pub(crate) struct Progress {
    /// The commit index, as raft last said.
    commit: LogIndex,
    committed_at: Nanos,
    /// The first commit that is known to hold everything that was committed when the node came up,
    /// because it is at an entry of its leader's own term: the replay ends there. What an earlier
    /// one says may be less than nothing: a new leader does not know yet what is committed, and a
    /// heartbeat says no more than its receiver is known to have.
    replay_target: Option<LogIndex>,
    /// How far the log was committed when the node opened, as far as that was known.
    recorded: Option<LogIndex>,
    /// Something that a client wrote is applied, as far as that is known.
    has_client_data: bool,
    /// What was applied when the node opened.
    opened_at: LogIndex,
    /// The log has so many segments that the replayed entries are flushed after the replay.
    flushes_replay: bool,
    /// The job that reads entries back from the disk.
    job: Option<JobId>,
    /// Those whose entries a snapshot has overtaken.
    stale_jobs: BTreeSet<JobId>,
    /// Something was applied at this moment; when the next event comes tells how long it took.
    measuring: Option<Nanos>,
    /// What was left of the log after the last flush: whole segments and a tail stay behind.
    pub log_bytes_at_flush: u64,
}

/// How far the replay of the log is, for STATUS.
#[derive(Clone, Copy, PartialEq, Eq, Debug, serde::Serialize)]
pub struct ReplayStatus {
    /// Applied when the node opened, without the log.
    pub from_index: u64,
    /// Where the replay ends; `null` until an entry of its leader's own term is known to be
    /// committed.
    pub to_index: Option<u64>,
    /// Whether it is done.
    pub done: bool,
}

impl Progress {
    pub fn new(applied: LogIndex, recorded: Option<LogIndex>, flushes_replay: bool) -> Self {
        Self {
            commit: applied.max(recorded.unwrap_or_default()),
            committed_at: Nanos::ZERO,
            replay_target: None,
            recorded,
            // A flush of nothing but the cluster's own rows is rare.
            has_client_data: applied > LogIndex::ZERO,
            opened_at: applied,
            flushes_replay,
            job: None,
            stale_jobs: BTreeSet::new(),
            measuring: None,
            log_bytes_at_flush: 0,
        }
    }

    /// Raft committed everything up to `through`.
    pub fn committed(&mut self, now: Nanos, through: LogIndex) {
        self.commit = self.commit.max(through);
        self.committed_at = now;
    }

    /// A snapshot of everything up to `index` replaced the state.
    pub fn installed(&mut self, index: LogIndex) {
        self.commit = self.commit.max(index);
        self.has_client_data = true;
        // Its entries may not even be there any more.
        self.stale_jobs.extend(self.job.take());
    }

    /// Called at the start of every step.
    pub fn measure(&mut self, now: Nanos, stages: &mut StageStats) {
        if let Some(from) = self.measuring.take() {
            stages.span(Stage::Apply, from, now);
        }
    }
}

/// An entry that was applied, for those who wait for it.
pub(crate) struct Applied {
    pub index: LogIndex,
    pub term: Term,
    pub outcome: Outcome,
    /// Of a transaction that was applied now or earlier.
    pub txn: Option<KeptTxn>,
    /// For observers, if there are any.
    pub payload: Option<Bytes>,
}

/// What a restarted node has yet to do before it serves stale reads.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ReplayLack {
    /// To apply the log up to here.
    Entries(LogIndex),
    /// To hear from a leader how far the log is committed.
    Leader,
}

impl<L: LogStore, S: StateMachine> Replica<L, S> {
    /// Lets the state machine do its own work, and returns the next committed entries to apply. If
    /// they are no longer in memory, a job reads them back.
    pub(crate) fn next_slice(&mut self, now: Nanos, out: &mut Vec<Action>) -> Option<Vec<Entry>> {
        if self.phase == Phase::Closing {
            return None;
        }
        let live_bytes = self.log.live_bytes();
        self.apply.log_bytes_at_flush = self.apply.log_bytes_at_flush.min(live_bytes);
        let log_is_large = self.log_bytes_above_flush() > self.config.log_bytes_before_flush;
        let is_short = self.space.take_flush();
        if is_short {
            self.release_log(out);
        }
        let is_replayed = self.has_caught_up() && std::mem::take(&mut self.apply.flushes_replay);
        let flush = is_short || log_is_large || is_replayed || self.sender.wants_flush;
        let is_behind = self.machine.applied().0 < self.apply.commit;
        if is_behind
            && self.apply_stands_still_on_ranges()
            && let Some(to) = self.shorten_history(now)
        {
            log::warn!(
                "history: range deletes hold up the log, so this node drops its history before sequence={to}"
            );
        }
        self.machine.maintain(now, flush);
        self.tend_split(now);
        self.trace_machine(now);
        if !self.can_apply() {
            return None;
        }
        let (lo, hi) = (self.machine.applied().0.next(), self.apply.commit);
        let entries = self.log.entries(lo, hi, APPLY_SLICE_BYTES);
        if entries.is_none() {
            self.submit_replay(lo, hi);
        }
        entries
    }

    /// Applies `entries` until there is no room, or a condition that memory cannot judge. What was
    /// applied is in `applied_entries`, even after an error.
    pub(crate) fn apply_entries(
        &mut self,
        now: Nanos,
        entries: Vec<Entry>,
    ) -> Result<(), FatalError> {
        for (n, entry) in entries.iter().enumerate() {
            if entry.index <= self.machine.applied().0 {
                continue;
            }
            if self.apply_is_paused() {
                // The rest is read again when there is room.
                break;
            }
            let batch = BatchRef::parse(&entry.payload).map_err(|e| {
                let what = std::io::Error::other(format!(
                    "entry {} of term {} is not a batch ({e}): it was written by a newer beachd, or damaged in \
                     memory; open the directory with the version that wrote it",
                    entry.index, entry.term
                ));
                FatalError::new("apply", what)
            })?;
            let at = (entry.index, entry.term);
            let depends_on_state = batch.has_conditions() || batch.is_txn() || batch.is_lease();
            if batch.keys().is_some_and(|change| self.waits_for_child(now, at, change)) {
                break;
            }
            let misplaced = self.replicated.misplaced(entry.index, &batch);
            let misplaced =
                misplaced.filter(|_| !beachdb_base::planted!(RangeCheckedAtAdmissionOnly));
            let judged = if let Some(outcome) = misplaced {
                Judged::Misplaced(outcome)
            } else if !depends_on_state || !self.replicated.takes(entry.index, &batch) {
                Judged::Apply
            } else if batch.is_txn() {
                match self.judge_txn(&batch) {
                    Ok(verdict) => Judged::Txn(verdict),
                    Err(read) => {
                        self.wait_for_txn(read, entries[n..].to_vec());
                        break;
                    }
                }
            } else if let Some(change) = batch.lease() {
                match self.judge_leases(now, &change) {
                    Ok(endings) => Judged::Leases(change, endings),
                    Err(read) => {
                        self.wait_for_txn(read, entries[n..].to_vec());
                        break;
                    }
                }
            } else {
                let Some(failed) = self.judge(&batch) else {
                    self.look_up(entries[n..].to_vec());
                    break;
                };
                failed.map_or(Judged::Apply, Judged::Failed)
            };
            let before = self.machine.last_seq();
            let outcome = self
                .replicated
                .apply(&mut self.machine, at, batch, &judged)
                .map_err(|e| FatalError::new("apply", e))?;
            if self.keeps_changes() && self.recent_changes.from() == SequenceNumber::ZERO {
                // The entry has begun the history.
                self.recent_changes.reset(before);
            }
            self.follow_links(&batch, &judged, outcome);
            let txn = self.judged_applied(&batch, judged, outcome);
            if batch.internal().is_none() && outcome.has_operations() {
                self.apply.has_client_data = true;
                self.history.changed(self.machine.last_seq());
            }
            if self.keeps_changes() {
                self.buffer_changes(&batch, outcome);
            }
            self.conditions.applied(entry.index, &batch, outcome);
            if changes_users(&entry.payload) {
                self.user_changes.applied(now);
            }
            if matches!(batch.internal(), Some(Op::Keys(_))) {
                // Watches that wait are judged again, and the history floor has to pass the range
                // delete.
                self.user_changes.applied(now);
                self.history.changed(self.machine.last_seq());
                self.apply.has_client_data = true;
            }
            let payload = self.config.observe.then(|| entry.payload.clone());
            let (index, term) = at;
            self.applied_entries.push(Applied { index, term, outcome, txn, payload });
        }
        if self.keeps_changes() {
            self.recent_changes.advance(self.machine.last_seq());
        }
        self.follow_lease_clock(now);
        Ok(())
    }

    /// An entry was applied while watches need recent changes. Those of a transaction or of leases
    /// are in the buffer by now.
    fn buffer_changes(&mut self, batch: &BatchRef<'_>, outcome: Outcome) {
        if let Outcome::Written(SessionOutcome { first_seq, .. }) = outcome
            && outcome.has_operations()
            && batch.internal().is_none()
            && !batch.is_txn()
        {
            self.recent_changes.add_batch(first_seq, batch);
        }
    }

    /// An entry was applied. Returns what the reply needs if it is a transaction.
    fn judged_applied(
        &mut self,
        batch: &BatchRef<'_>,
        judged: Judged,
        outcome: Outcome,
    ) -> Option<KeptTxn> {
        match (outcome, judged) {
            (
                Outcome::Written(SessionOutcome { last_seq, .. }),
                Judged::Txn(Ok(Decision { plan, .. })),
            ) => {
                self.keys_changed(last_seq, plan.changes);
                Some(KeptTxn::Summary(Arc::new(plan.summary)))
            }
            (_, Judged::Leases(change, endings)) => {
                // The ends of leases have the last sequence numbers of the entry.
                let last = self.machine.last_seq();
                for (ending, back) in endings.iter().zip((0..endings.len() as u64).rev()) {
                    self.keys_changed(SequenceNumber(last.0 - back), ending.changes());
                }
                // Their rows have old versions, too.
                self.history.changed(last);
                if let LeaseChange::Clock { renewals, .. } = change {
                    self.applied_rounds.extend(renewals.rounds);
                }
                None
            }
            (Outcome::Duplicate(_), _) => self.replicated.kept_txn(batch).cloned(),
            _ => None,
        }
    }

    fn keys_changed(&mut self, seq: SequenceNumber, changes: Vec<(Vec<u8>, Change)>) {
        self.conditions.txn_applied(&changes, seq);
        self.split.txn_applied(&changes);
        if self.keeps_changes() && !changes.is_empty() {
            self.recent_changes.add_txn(seq, changes);
        }
    }

    /// The replies to a slice are on their way: Raft and the log learn how far the state is.
    pub(crate) fn applied_through(&mut self, now: Nanos, out: &mut Vec<Action>) {
        self.trace_machine(now);
        let applied = self.machine.applied().0;
        self.log.applied_to(applied);
        self.apply.measuring = Some(now);
        self.step_raft(now, raft::Event::Applied(applied), out);
    }

    /// The state machine has flushed everything up to `index`.
    pub(crate) fn flushed(
        &mut self,
        now: Nanos,
        index: LogIndex,
        table: Option<(u64, u64)>,
        ns: u64,
        out: &mut Vec<Action>,
    ) {
        if let Some((table, bytes)) = table {
            self.trace.record(now, TraceEvent::Flush { table, bytes, ns });
            log::debug!("engine: flushed table={table} bytes={bytes} ms={}", ns / 1_000_000);
        }
        self.replicated.release_members(index);
        self.release_log(out);
        self.apply.log_bytes_at_flush = u64::MAX;
        self.sender.wants_flush = false;
        self.start_snapshots(now);
    }

    /// Takes the entries that a job has read back; `None` if a snapshot has overtaken them. A disk
    /// that cannot read back what it acknowledged is fatal: nothing after it can be applied.
    pub(crate) fn replay_done(
        &mut self,
        done: Completion,
    ) -> Result<Option<Vec<Entry>>, FatalError> {
        if self.apply.stale_jobs.remove(&done.id) {
            return Ok(None);
        }
        self.apply.job = None;
        let read = *done
            .output
            .downcast::<Result<Vec<Entry>, L::Error>>()
            .expect("the replay job's output");
        read.map(Some).map_err(|e| FatalError::new("replay of the log", e))
    }
}

impl<L: LogStore, S: StateMachine> Replica<L, S> {
    /// Checks whether the end of the replay is known by now: the commit index has reached an entry
    /// of the current term. `told` is the leader's commit index, if this node does not lead.
    pub(crate) fn find_replay_target(&mut self, told: LogIndex) {
        let commit = self.raft.commit();
        if self.apply.replay_target.is_none() && self.log.term(commit) == Some(self.raft.term()) {
            self.apply.replay_target = Some(commit.max(told));
        }
    }

    /// Whether the replay is done.
    pub(crate) fn has_caught_up(&self) -> bool {
        let applied = self.machine.applied().0;
        self.apply.replay_target.is_some_and(|target| target <= applied)
    }

    /// Whether the state holds anything that a client wrote.
    const fn has_client_data(&self) -> bool {
        self.apply.has_client_data
    }

    /// How far the log was committed when the node opened, as far as that was known.
    const fn recorded_commit(&self) -> Option<LogIndex> {
        self.apply.recorded
    }

    pub(crate) fn replay_status(&self) -> ReplayStatus {
        ReplayStatus {
            from_index: self.apply.opened_at.0,
            to_index: self.apply.replay_target.map(|index| index.0),
            done: self.has_caught_up(),
        }
    }

    /// Whether a committed entry can be applied right now.
    pub(crate) fn can_apply(&self) -> bool {
        let behind = self.machine.applied().0 < self.apply.commit && self.phase != Phase::Closing;
        let waits =
            self.apply.job.is_some() || self.conditions.is_waiting() || self.txns.is_waiting();
        behind && !waits && !self.apply_is_paused()
    }

    /// Whether committed entries must wait. See the module.
    pub(crate) fn apply_is_paused(&self) -> bool {
        if self.receiver.is_installing()
            || self.split.is_waiting()
            || self.apply_stands_still_on_ranges()
        {
            return true;
        }
        let leads = self.raft.role() == Role::Leader;
        if (leads && self.has_caught_up()) || self.machine.room() == WriteRoom::Ok {
            return false;
        }
        self.has_caught_up() || self.machine.read_only_reason().is_none()
    }

    /// Whether nothing is applied until compaction has applied some range deletes.
    pub(crate) fn apply_stands_still_on_ranges(&self) -> bool {
        self.machine.range_deletes() > MAX_APPLIED_RANGE_DELETES
    }

    /// Records what the machine did by itself.
    pub(crate) fn trace_machine(&mut self, now: Nanos) {
        while let Some(FrozenSize { entries, bytes }) = self.machine.take_frozen() {
            self.trace.record(now, TraceEvent::MemtableFrozen { entries, bytes });
        }
        if let Some(Compacted { level, bytes, ns }) = self.machine.take_compacted() {
            self.trace.record(now, TraceEvent::Compaction { level, bytes, ns });
        }
    }

    fn submit_replay(&mut self, lo: LogIndex, hi: LogIndex) {
        // What left memory is durable; what follows it may not be yet.
        let read = self.log.read_job(lo, hi.min(self.durable.to()), APPLY_SLICE_BYTES);
        let job =
            self.jobs.submit(JobOwner::Replay, Lane::Replica, Box::new(move || Box::new(read())));
        self.apply.job = Some(job);
    }

    /// Why the state would be less than a stale read may see; `None` when it is enough.
    pub(crate) fn lacks_replay(&self) -> Option<ReplayLack> {
        if self.has_caught_up() {
            return None;
        }
        match self.recorded_commit() {
            Some(to) if self.machine.applied().0 < to => Some(ReplayLack::Entries(to)),
            Some(_) if self.has_client_data() && self.knows_region() => None,
            _ => Some(ReplayLack::Leader),
        }
    }
}
