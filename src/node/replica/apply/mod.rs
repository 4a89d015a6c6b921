//! [`Applier`]: applies committed log entries to the state machine.
//!
//! Raft makes the replicas agree on a log. Each replica applies its entries in order, and so
//! reaches the same state. [`Applier::apply`] first *judges* an entry: it evaluates the entry's
//! conditions against the current state. It then changes the state, and reports the outcome for the
//! client's reply. The *replay* of the log after a restart takes the same path.
//!
//! A node starts its replay at once, up to the entry that its log recorded
//! as committed. It continues when a leader sends a higher commit index. Entries are applied in
//! slices of `APPLY_SLICE_BYTES`, so that other work has its turn.
//!
//! Apply [waits for the disk](disk_wait) if the entries are no longer in memory, if an entry needs
//! keys that are not in memory ([`prefetch`], [`Judge`], [`SmallRanges`]), and during a
//! [`split`].
//!
//! Apply *pauses* in these cases:
//! - A snapshot is being installed.
//! - The memtables are full until a flush ends. A follower's log then grows up to a limit. A
//!   leader pauses only after an entry that has deleted many keys, because admission reserves
//!   memory for its other writes. A replay does not pause if the flush waits for disk space: it
//!   rebuilds the memtables from before the restart, and can serve reads.
//! - There are more range deletes than compaction keeps up with. A leader limits those that it
//!   admits, but its log may have thousands of others when it is elected. The entry that raises the
//!   history floor past them may come later, so the replica drops a part of its own [`history`].

use crate::FatalError;
use crate::replica::Phase;
use crate::replica::core::Core;
use crate::replica::jobs::{self, ApplyDone};
use crate::replica::step::Step;
use beachdb_base::access::changes_users;
use beachdb_base::batch::{BatchRef, Op};
use beachdb_base::lease::LeaseChange;
use beachdb_base::limits::{MAX_APPLIED_RANGE_DELETES, SEGMENTS_AT_OPEN};
use beachdb_base::trace::{Stage, StageStats};
use beachdb_base::{LogIndex, Nanos, SequenceNumber, Term};
use beachdb_engine::WriteState;
use beachdb_env::{JobId, Lane};
use beachdb_proto::documents::{ConditionStats, ReplayStatus};
use beachdb_raft::{Entry, LogView, Persist, Role};
use beachdb_store::apply::judge::{EntryState, Judge, not_a_batch};
use beachdb_store::apply::{Judged, Outcome};
use beachdb_store::history::change_buffer::ChangeBuffer;
use beachdb_store::kv::small_ranges::{CostlyRanges, SmallRanges};
use beachdb_store::kv::{Machine, ReadFault};
use beachdb_store::session::{KeptTxn, SessionOutcome};
use beachdb_store::txn::decoded::DecodedTxns;
use beachdb_store::txn::{Answers, Decision};
use bytes::Bytes;
use checksum::Checksum;
use deleted_keys::DeletedKeys;
use disk_wait::{DiskWait, Need};
use history::History;
use history_cuts::CutReason;
use lease_clock::LeaseClock;
use prefetch::Prefetch;
use split::Splitting;
use std::sync::Arc;
use user_changes::UserChanges;

pub mod checksum;
pub mod deleted_keys;
pub mod disk_wait;
mod haste;
pub mod history;
pub mod history_budget;
pub mod history_cuts;
pub mod lease_clock;
pub mod prefetch;
pub mod split;
pub mod user_changes;

/// The payload bytes that are applied in one step, before the node turns to other work.
pub(crate) const APPLY_SLICE_BYTES: usize = 4 << 20;

/// An entry that deletes more keys takes far more memory in the memtable than in the log.
const MANY_DELETES: u64 = 64;

/// The progress of the apply step, and the state that is derived from applied entries.
#[derive(Debug, Default)]
pub(crate) struct Applier {
    /// Raft's last commit index. It is at least the applied index.
    commit: LogIndex,

    /// Where the replay ends: the first commit index at an entry of its leader's own term. An
    /// earlier one may lack committed entries, because a new leader does not know them all yet, and
    /// a heartbeat names only entries that its receiver is known to have. It is set once.
    replay_target: Option<LogIndex>,
    /// How far the log was committed when the node opened, as far as that was known.
    recorded: Option<LogIndex>,
    /// Whether a client's write is known to be applied.
    has_client_data: bool,
    /// The applied index when the node opened.
    opened_at: LogIndex,
    /// The log has so many segments that the replayed entries are flushed after the replay.
    flushes_replay: bool,

    /// Whether the last entry has deleted [many keys](MANY_DELETES).
    has_deleted_many: bool,
    /// When the last slice was applied. The time of the next event shows how long that took.
    slice_started_at: Option<Nanos>,
    /// The size of the log after the last flush. Whole segments and a tail remain.
    log_bytes_at_flush: u64,
    wait: DiskWait,
    prefetch: Prefetch,
    judge: Judge,
    small_ranges: SmallRanges,
    pub costly_ranges: CostlyRanges,
    pub split: Splitting,
    pub history: History,
    pub lease_clock: LeaseClock,
    /// While there is a history, it is complete up to the last applied entry.
    pub recent_changes: ChangeBuffer,
    pub user_changes: UserChanges,
    pub checksum: Checksum,
    pub deleted_keys: DeletedKeys,
}

/// The result of an applied entry, for the requests that wait for it.
#[derive(Clone)]
pub(crate) struct Applied {
    pub index: LogIndex,
    pub term: Term,
    pub outcome: Outcome,
    /// The result of the entry's transaction, which was applied now or by an earlier attempt.
    pub txn: Option<KeptTxn>,
    /// The rounds of lease renewals in the entry.
    pub rounds: Vec<u64>,
    /// The entry's payload, if the node has observers.
    pub payload: Option<Bytes>,
}

/// What a restarted node has yet to do before it serves stale reads.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ReplayLack {
    /// It must apply the log up to this index.
    Entries(LogIndex),
    /// It is new, and must apply the entry that added it.
    Addition,
    /// It must learn the commit index from a leader.
    Leader,
}

impl Applier {
    /// Starts at the state machine's applied index. `recorded` is the commit index that the log has
    /// stored. No entry after `users_changed` changes users.
    pub fn new(core: &mut Core, recorded: Option<LogIndex>, users_changed: LogIndex) -> Self {
        let applied = core.machine.applied().0;
        let max_segments = core.config.log_tail_entries + SEGMENTS_AT_OPEN as u64;
        let mut applier = Self {
            commit: applied.max(recorded.unwrap_or_default()),
            recorded,
            // A flush of nothing but the cluster's own rows is rare.
            has_client_data: applied > LogIndex::ZERO,
            opened_at: applied,
            flushes_replay: core.log.stats().segments > max_segments,
            user_changes: UserChanges::new(users_changed),
            checksum: Checksum::new(applied, core.machine.last_seq()),
            ..Self::default()
        };
        applier.begin_history(core);
        applier
    }

    /// The log gets new entries. Their keys are read while the entries are synced and replicated.
    pub fn logged(&mut self, core: &mut Core, persist: &Persist) {
        self.user_changes.logged(&persist.entries);
        self.prefetch.note(core, &self.recent_changes, self.judge.decoded_mut(), &persist.entries);
    }

    /// Raft has committed everything up to `through`.
    pub fn committed(&mut self, through: LogIndex) {
        self.commit = self.commit.max(through);
    }

    /// Lets the state machine flush and compact. `wants_flush`: another part needs a flush.
    pub fn maintain(&mut self, core: &mut Core, now: Nanos, wants_flush: bool) {
        self.recent_changes.expire(now);

        // A flush also bounds the log, and so the replay after the next restart.
        let live_bytes = core.log.live_bytes();
        self.log_bytes_at_flush = self.log_bytes_at_flush.min(live_bytes);
        let log_is_large =
            live_bytes - self.log_bytes_at_flush > core.config.log_bytes_before_flush;
        let is_replayed = self.has_caught_up(core) && std::mem::take(&mut self.flushes_replay);

        // The history is shortened first, so that the compaction below can drop range deletes.
        if core.machine.applied().0 < self.commit && has_too_many_range_deletes(&core.machine) {
            self.history.shorten(core, now, SequenceNumber::MAX, CutReason::RangeDeletes);
        }
        core.machine.maintain(now, wants_flush || log_is_large || is_replayed);

        // A split continues after its flush, and apply continues after the split.
        self.split.create_child(core, now);
        if !self.split.is_waiting() {
            self.wait.end(Need::Child);
        }
        core.machine.trace(now, &mut core.trace);
    }

    /// Whether a committed entry can be applied now.
    pub fn can_apply(&self, core: &Core, is_installing: bool) -> bool {
        let is_behind = core.machine.applied().0 < self.commit && core.phase != Phase::Closing;
        is_behind && !self.wait.is_waiting() && !self.is_paused(core, is_installing)
    }

    /// Whether committed entries wait for something other than a read. The module lists the cases.
    pub fn is_paused(&self, core: &Core, is_installing: bool) -> bool {
        if is_installing || has_too_many_range_deletes(&core.machine) {
            return true;
        }

        // Admission has reserved the memory for a leader's writes, but only for their own bytes.
        let is_admitted = core.raft.role() == Role::Leader && self.has_caught_up(core);
        if (is_admitted && !self.has_deleted_many) || core.machine.write_state() == WriteState::Ok {
            return false;
        }

        // The memtables are full. If the flush waits for disk space, a replay continues, and so
        // does a leader, whose deletes may free that space.
        if is_admitted {
            return core.machine.read_only_reason().is_none();
        }
        self.has_caught_up(core) || core.machine.read_only_reason().is_none()
    }

    /// The next committed entries. If they are no longer in memory, a job reads them back.
    pub fn next_slice(&mut self, core: &mut Core, durable: LogIndex) -> Option<Vec<Entry>> {
        let first = core.machine.applied().0.next();
        let entries = core.log.entries(first, self.commit, APPLY_SLICE_BYTES);
        if entries.is_none() {
            // Entries that have left memory are durable. Later ones may not be.
            let read = core.log.read_job(first, self.commit.min(durable), APPLY_SLICE_BYTES);
            let job = jobs::spawn(&core.env, Lane::Replica, ApplyDone::Entries, read);
            self.wait.begin(Need::Job(job), Vec::new());
        }
        entries
    }

    /// Applies `entries` until apply has to pause or wait. Each applied entry is added to
    /// `applied`, even if a later one fails.
    pub fn apply(
        &mut self,
        core: &mut Core,
        now: Nanos,
        entries: &[Entry],
        is_installing: bool,
        applied: &mut Vec<Applied>,
    ) -> Result<(), FatalError> {
        for (n, entry) in entries.iter().enumerate() {
            // A snapshot may have replaced the entry while a job read it.
            if entry.index <= core.machine.applied().0 {
                continue;
            }
            // The rest is read again when the pause ends.
            if self.is_paused(core, is_installing) {
                break;
            }
            debug_assert!(entry.index <= self.commit);

            // 1. Judge the entry by the state before it. This may need the disk, so it changes
            //    nothing, and can be repeated.
            let batch = self.judge.decoded_mut().parse(entry.index, &entry.payload);
            let batch = batch.map_err(|e| FatalError::new("apply", not_a_batch(entry, &e)))?;
            let judged = self.judge(core, now, &entries[n..], &batch);
            let judged = judged.and_then(|it| self.add_tombstones(core, now, entry, &batch, it));
            let judged = match judged {
                Ok(judged) => judged,
                Err(need) => {
                    self.wait.begin(need, entries[n..].to_vec());
                    break;
                }
            };

            // 2. Change the state. This depends only on the entry and the verdict, so all replicas
            //    get the same result.
            let before = core.machine.last_seq();
            let at = (entry.index, entry.term);
            let outcome = core.replicated.apply(&mut core.machine, at, batch, &judged);
            let outcome = outcome.map_err(|e| FatalError::new("apply", e))?;
            self.has_deleted_many = judged.deleted_keys() > MANY_DELETES;
            self.wait.forget_fault();
            self.checksum.add(entry, core.machine.last_seq());

            // 3. Update what is derived from the state, before the next entry is judged by it.
            if matches!(outcome, Outcome::Changed { .. }) {
                core.follow_rows();
            }
            if self.keeps_changes(core) && self.recent_changes.from() == SequenceNumber::ZERO {
                // The entry has begun the history.
                self.recent_changes.reset(before);
            }
            applied.push(self.update_derived_state(core, now, entry, &batch, judged, outcome));
        }

        // These updates are needed only once for the whole slice.
        if self.keeps_changes(core) {
            self.recent_changes.advance(core.machine.last_seq());
        }
        self.judge.decoded_mut().release(core.machine.applied().0);
        self.lease_clock.follow(core, now);
        Ok(())
    }

    /// Decides the effect of `batch`, which is the payload of `entries[0]`. If the decision needs
    /// the disk, it returns what to wait for, and the entry is judged again afterwards.
    fn judge(
        &mut self,
        core: &mut Core,
        now: Nanos,
        entries: &[Entry],
        batch: &BatchRef<'_>,
    ) -> Result<Judged, Need> {
        let Entry { index, term, .. } = entries[0];

        // A split is applied only after the new region has been created.
        if let Some(change) = batch.keys()
            && self.split.waits_for_child(core, now, (index, term), change)
        {
            return Err(Need::Child);
        }

        // A plain write is decided at once. The others may need a read.
        let clock_ms = || self.lease_clock.now_ms(now);
        let state = EntryState {
            machine: &core.machine,
            rows: &core.replicated,
            recent: Some(&self.recent_changes),
            max_tombstones: core.config.max_tombstones,
        };
        let read = match self.judge.judge(state, &entries[0], batch, clock_ms) {
            Ok(judged) => return Ok(judged),
            Err(read) => read,
        };

        // A prefetch comes first, because it serves many entries at once.
        if batch.has_conditions() {
            self.prefetch.missed(core, &self.recent_changes, self.judge.decoded_mut(), entries);
        }
        let ahead = self.prefetch.job_for(index);
        if batch.has_conditions() {
            let stats = &mut self.prefetch.stats;
            stats.waits += 1;
            if ahead.is_none() {
                stats.lookups += 1;
                stats.keys += batch.conditions().count() as u64;
            }
        }
        let own = || jobs::spawn(&core.env, Lane::Replica, ApplyDone::Answers, read);
        Err(Need::Job(ahead.unwrap_or_else(own)))
    }

    /// Completes the verdict on a marked batch with the keys of its small ranges.
    fn add_tombstones(
        &mut self,
        core: &mut Core,
        now: Nanos,
        entry: &Entry,
        batch: &BatchRef<'_>,
        judged: Judged,
    ) -> Result<Judged, Need> {
        if !batch.wants_tombstones()
            || !matches!(judged, Judged::Apply)
            || !core.replicated.takes(entry.index, batch)
        {
            return Ok(judged);
        }

        let found = self.small_ranges.tombstones(&core.machine, batch, &mut self.costly_ranges);
        if self.small_ranges.take_costly() {
            // A search can skip what the next range delete hides only in sstables.
            core.machine.freeze();
        }
        if let Some(fault) = self.small_ranges.take_fault() {
            core.read_faults.met(now, &fault.to_string());
        }
        match found {
            Ok(tombstones) => Ok(Judged::Tombstones(tombstones)),
            Err(read) => {
                Err(Need::Job(jobs::spawn(&core.env, Lane::Replica, ApplyDone::RangeKeys, read)))
            }
        }
    }

    /// Updates the derived state after an entry was applied, and returns the entry's result.
    fn update_derived_state(
        &mut self,
        core: &Core,
        now: Nanos,
        entry: &Entry,
        batch: &BatchRef<'_>,
        judged: Judged,
        outcome: Outcome,
    ) -> Applied {
        self.judge.follow_attachments(&core.replicated, batch, &judged, outcome);
        let rounds = match &judged {
            Judged::Leases(LeaseChange::Clock { renewals, .. }, _) => {
                self.lease_clock.entry_applied(core, now, entry);
                renewals.rounds.clone()
            }
            _ => Vec::new(),
        };
        if self.keeps_changes(core) {
            self.buffer_changes(core, batch, &judged, outcome);
        }
        let txn = self.record_judged_changes(core, judged, outcome);

        // The history floor has to pass the range delete of a split, too.
        let changes_range = matches!(batch.internal(), Some(Op::Keys(_)));
        if changes_range || (batch.internal().is_none() && outcome.has_operations()) {
            self.has_client_data = true;
            self.history.changed(core.machine.last_seq());
        }

        // Waiting requests were checked against the old range and users, so they are checked again.
        if changes_range || changes_users(&entry.payload) {
            self.user_changes.applied(now);
        }

        let payload = core.config.observe.then(|| entry.payload.clone());
        Applied { index: entry.index, term: entry.term, outcome, txn, rounds, payload }
    }

    pub const fn decoded_txns_mut(&mut self) -> &mut DecodedTxns {
        self.judge.decoded_mut()
    }

    /// Takes the result of the job `id`. Returns the entries with which apply continues.
    pub fn job_done(
        &mut self,
        core: &mut Core,
        step: &mut Step<'_>,
        id: JobId,
        done: ApplyDone,
    ) -> Result<Option<Vec<Entry>>, FatalError> {
        // A snapshot may have ended the wait for this job.
        let waiting = self.wait.end(Need::Job(id));
        match (done, waiting) {
            (ApplyDone::HistoryFloor(floor), _) => self.history.measured(id, &floor),
            (ApplyDone::Child(created), _) => match self.split.child_created(step, created)? {
                None => self.wait.forget_fault(),
                Some(reason) => {
                    if let Some(entries) = self.wait.end(Need::Child) {
                        self.wait.fail(step.now, entries, reason);
                    }
                }
            },
            // It is kept even if no entry waits for it yet.
            (ApplyDone::ReadAhead(found), waiting) => {
                self.prefetch.keep(core, found);
                let Some(entries) = waiting else { return Ok(None) };
                // An entry with many keys needs several jobs. It is judged again after the last.
                match self.prefetch.job_for(entries[0].index) {
                    Some(job) => self.wait.begin(Need::Job(job), entries),
                    None => return Ok(Some(entries)),
                }
            }
            (_, None) => {}
            (ApplyDone::Answers(answers), Some(entries)) => {
                return Ok(self.txn_read_done(core, step.now, answers, entries));
            }
            (ApplyDone::RangeKeys(keys), Some(entries)) => {
                self.small_ranges.add(keys);
                return Ok(Some(entries));
            }
            // A disk that cannot read back what it has acknowledged is fatal.
            (ApplyDone::Entries(read), Some(_)) => {
                return read.map(Some).map_err(|e| FatalError::new("replay of the log", e));
            }
        }
        Ok(None)
    }

    /// Handles a finished read for the first of `entries`. Returns the waiting entries if apply
    /// can continue.
    fn txn_read_done(
        &mut self,
        core: &mut Core,
        now: Nanos,
        answers: Result<Answers, ReadFault>,
        entries: Vec<Entry>,
    ) -> Option<Vec<Entry>> {
        let fault = match answers {
            Ok(answers) => {
                self.judge.add_answers(answers);
                return Some(entries);
            }
            Err(fault) => fault,
        };
        core.read_faults.met(now, &fault.to_string());

        // A retry changes nothing, so it needs no outcome to be applied.
        let (index, batch) = (entries[0].index, BatchRef::of_valid(&entries[0].payload));
        if core.replicated.repeated(index, &batch).is_some() {
            self.judge.unreadable_retry = index;
            return Some(entries);
        }

        let which = if batch.has_conditions() { "in the conditions of" } else { "for" };
        let reason = format!(
            "this node has stopped applying log entries, because it cannot read the keys {which} \
             entry {index} ({fault}). The entry is committed and cannot be skipped. Other replicas \
             continue. Repair the disk, or replace this member"
        );
        log::error!("apply: stopped by a read error retry_ms=1000 reason={reason:?}");
        self.wait.fail(now, entries, reason);
        None
    }

    /// The entries with which apply continues, if it is time to repeat a failed job.
    pub fn retry(&mut self, now: Nanos) -> Option<Vec<Entry>> {
        self.wait.retry(now)
    }

    /// When a failed job is repeated, or a new region campaigns.
    pub fn next_wakeup(&self) -> Option<Nanos> {
        self.wait.retry_at().into_iter().chain(self.split.next_campaign()).min()
    }

    /// A message for the operator, if apply is stuck at an entry.
    pub fn stuck(&self) -> Option<&str> {
        self.wait.fault()
    }

    /// The state machine has flushed, and the log is released.
    pub const fn flushed(&mut self) {
        self.log_bytes_at_flush = u64::MAX;
    }

    /// Continues after a snapshot has replaced the state up to `index`.
    pub fn installed(&mut self, core: &mut Core, now: Nanos, index: LogIndex) {
        core.follow_rows();
        self.committed(index);
        self.has_client_data = true;

        // Everything that was read or derived from the old state is now invalid.
        self.wait = DiskWait::default();
        self.checksum = Checksum::new(index, core.machine.last_seq());
        self.judge.installed();
        self.small_ranges = SmallRanges::default();
        self.begin_history(core);
        self.lease_clock.installed(core, now);
        self.user_changes.applied(now);
    }

    /// Sets up the history after an open or a snapshot. The state machine keeps the history that
    /// the cluster wants, and the buffer of recent changes starts empty.
    fn begin_history(&mut self, core: &mut Core) {
        let floor = core.replicated.local_floor();
        let last = core.machine.last_seq();
        core.machine.keep_history(floor);
        core.machine.keep_only(core.replicated.regions().range());
        self.recent_changes = ChangeBuffer::new(core.config.change_buffer_bytes);
        if floor.is_some() {
            self.recent_changes.reset(last);
        }
        self.history.begin(last);
    }

    /// Requests a history for a watch, and buffers changes while the first FLOOR entry is pending.
    pub fn await_history(&mut self, core: &Core) {
        self.history.request();
        if !self.keeps_changes(core) {
            self.recent_changes.reset(core.machine.last_seq());
        }
    }

    /// Whether applied changes are kept in memory for watches.
    fn keeps_changes(&self, core: &Core) -> bool {
        core.replicated.floor().is_some() || self.recent_changes.from() > SequenceNumber::ZERO
    }

    /// A slice was applied at `now`. The start of the next event shows how long that took.
    pub const fn begin_measuring(&mut self, now: Nanos) {
        self.slice_started_at = Some(now);
    }

    pub fn end_measuring(&mut self, now: Nanos, stages: &mut StageStats) {
        if let Some(from) = self.slice_started_at.take() {
            stages.span(Stage::Apply, from, now);
        }
    }

    /// Buffers the changes of a plain batch for watches. [`Self::record_judged_changes`] buffers
    /// those of transactions and leases.
    fn buffer_changes(
        &mut self,
        core: &Core,
        batch: &BatchRef<'_>,
        judged: &Judged,
        outcome: Outcome,
    ) {
        if let Outcome::Written(SessionOutcome { first_seq, .. }) = outcome
            && outcome.has_operations()
            && batch.internal().is_none()
            && !batch.is_txn()
        {
            if core.replicated.versions_puts() && !beachdb_base::planted!(PutResetsVersion) {
                self.recent_changes.version_puts(first_seq);
            }
            let tombstones = if let Judged::Tombstones(keys) = judged { &keys[..] } else { &[] };
            self.recent_changes.add_batch(first_seq, batch, tombstones);
        }
    }

    /// Records the keys that a transaction or an ended lease has changed. Returns the result for
    /// the reply, if the entry is a transaction.
    fn record_judged_changes(
        &mut self,
        core: &Core,
        judged: Judged,
        outcome: Outcome,
    ) -> Option<KeptTxn> {
        match (outcome, judged) {
            (
                Outcome::Written(SessionOutcome { last_seq, .. }),
                Judged::Txn { verdict: Ok(Decision { plan, .. }), .. },
            ) => {
                if !plan.ranges.is_empty() {
                    self.deleted_keys.add(core, &plan);
                }
                self.split.txn_applied(&plan.changes);
                if self.keeps_changes(core) && plan.changes.len() + plan.ranges.len() > 0 {
                    self.recent_changes.add_txn(last_seq, plan.changes, plan.ranges);
                }
                Some(KeptTxn::Summary(Arc::new(plan.summary)))
            }
            (_, Judged::Leases(_, endings)) => {
                // The leases that ended have the last sequence numbers of the entry.
                let last = core.machine.last_seq();
                let numbers_keys_only = core.replicated.numbers_keys_only();
                let mut numbered: Vec<_> = endings.into_iter().map(|ending| ending.keys).collect();
                numbered.retain(|keys| !numbers_keys_only || !keys.is_empty());

                let first = last.0 + 1 - numbered.len() as u64;
                for (keys, seq) in numbered.into_iter().zip(first..) {
                    if self.keeps_changes(core) {
                        self.recent_changes.add_deletes(SequenceNumber(seq), &keys);
                    }
                }
                self.history.changed(last);
                None
            }
            (_, Judged::Duplicate(stored)) => stored?.txn,
            _ => None,
        }
    }

    /// Checks whether the end of the replay is known by now: the commit index has reached an entry
    /// of the current term. `leader_commit` is the leader's commit index, if this node does not
    /// lead.
    pub fn find_replay_target(&mut self, core: &Core, leader_commit: LogIndex) {
        let commit = core.raft.commit();
        if self.replay_target.is_none() && core.log.term(commit) == Some(core.raft.term()) {
            self.replay_target = Some(commit.max(leader_commit));
        }
    }

    /// Whether the replay is done.
    pub fn has_caught_up(&self, core: &Core) -> bool {
        let applied = core.machine.applied().0;
        self.replay_target.is_some_and(|target| target <= applied)
    }

    pub fn replay_status(&self, core: &Core) -> ReplayStatus {
        ReplayStatus {
            from_index: self.opened_at.0,
            to_index: self.replay_target.map(|index| index.0),
            done: self.has_caught_up(core),
        }
    }

    /// Why the state during the replay is too old even for a stale read; `None` if it is not.
    pub fn lacks_replay(&self, core: &Core, knows_region: bool) -> Option<ReplayLack> {
        match self.recorded {
            Some(to) if core.machine.applied().0 < to => Some(ReplayLack::Entries(to)),
            Some(_) if self.has_client_data && knows_region => None,
            _ => Some(ReplayLack::Leader),
        }
    }

    pub const fn condition_stats(&self) -> ConditionStats {
        let (judged, failed) = self.judge.conditions;
        ConditionStats { judged, failed, ..self.prefetch.stats }
    }
}

/// Whether apply pauses until compaction has applied some range deletes.
pub(crate) fn has_too_many_range_deletes(machine: &Machine) -> bool {
    machine.range_deletes() > MAX_APPLIED_RANGE_DELETES
}
