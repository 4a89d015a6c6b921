//! Judges entries at apply, except for their [conditions](super::conditions). Transactions and
//! lease expiries may need the disk, but never block the event loop.
//!
//! ```text
//!  append  41 txn ─▶ a job reads its keys ahead, so that apply need not search the sstables
//!  apply   41 txn ─▶ plan (`txn_facts`) ─┬─ decided ─▶ its changes get one sequence number
//!                     ▲                  └─ a fact is not in memory ─▶ a job reads it
//!                     └───────────────── apply waits at 41 ─────────────┘
//! ```
//!
//! If apply reaches an entry whose keys are still being read ahead, it waits for that job, which
//! serves many entries at once.
//!
//! Invariants:
//! - Nothing is applied while the job runs, so what it reads is the state before the entry.
//! - A retry reads only the row with its outcome. A write that its session refuses reads nothing.
//! - An installed snapshot invalidates everything here.
//!
//! [`disk_wait`](super::disk_wait) describes what follows a failed read.

use super::change_buffer::ChangeBuffer;
use super::decoded::DecodedTxns;
use super::lease_rights::LeaseRights;
use crate::replica::apply::txn_facts::stale_attachments::StaleAttachments;
use crate::replica::apply::txn_facts::{Answers, Before, ReadAnswers, Step, TxnFacts};
use crate::replica::core::Core;
use crate::replica::jobs::{self, ApplyDone};
use crate::replica::machine::Machine;
use crate::replica::rows::{Judged, Outcome, Replicated};
use crate::types::FEATURE_LEASE_RIGHTS;
use beachdb_base::LeaseId;
use beachdb_base::LogIndex;
use beachdb_base::access::changes_users;
use beachdb_base::batch::{BATCH_HEADER_BYTES, BatchRef, Op, kind};
use beachdb_base::lease::LeaseChange;
use beachdb_base::txn::{CompareTarget, Txn, TxnOp, TxnRefusal};
use beachdb_engine::AheadKey;
use beachdb_engine::TableVersions;
use beachdb_env::{JobId, Lane};
use beachdb_raft::Entry;
use std::collections::VecDeque;

/// Most keys of one job that reads ahead. The disk gets all of their reads at once.
const JOB_KEYS: usize = 64;
/// Most keys that wait for such a job, and their bytes. Apply reads the others when it gets there.
const WAITING_KEYS: usize = 16_384;
const WAITING_BYTES: usize = 1 << 20;

/// The keys that transactions need at apply.
#[derive(Debug, Default)]
pub(crate) struct Txns {
    /// What has been read for the entry at which apply waits.
    facts: TxnFacts,
    lease_rights: LeaseRights,
    /// The last retry whose outcome could not be read.
    pub unreadable_retry: LogIndex,
    decoded: DecodedTxns,
    /// The job that reads ahead, and the entry of its first key. There is only one, so that a
    /// thread of the lane is free for other reads.
    ahead: Option<(JobId, LogIndex)>,
    /// The keys for the next such jobs, each with the entry that names it.
    unread: VecDeque<(LogIndex, AheadKey)>,
    unread_bytes: usize,
}

impl Txns {
    pub const fn decoded_mut(&mut self) -> &mut DecodedTxns {
        &mut self.decoded
    }

    fn has_room(&self) -> bool {
        self.unread.len() < WAITING_KEYS && self.unread_bytes < WAITING_BYTES
    }

    /// Notes the single keys of all branches, to be read ahead. A known version needs no read.
    fn note_keys(&mut self, index: LogIndex, txn: &Txn, is_known: &impl Fn(&[u8]) -> bool) {
        for compare in txn.compares.iter().filter(|compare| compare.end.is_none()) {
            let with_value = matches!(compare.target, CompareTarget::Value(_));
            if with_value || !is_known(&compare.start) {
                self.note_key(index, &compare.start, with_value);
            }
        }
        for op in txn.then_ops.iter().chain(&txn.else_ops) {
            match op {
                TxnOp::Update { key, value: None, .. } => self.note_key(index, key, true),
                TxnOp::Put { key, .. } | TxnOp::Update { key, .. } | TxnOp::Delete { key } => {
                    if !is_known(key) {
                        self.note_key(index, key, false);
                    }
                }
                TxnOp::Txn(txn) => self.note_keys(index, txn, is_known),
                TxnOp::DeleteEach { .. } | TxnOp::Read { .. } => {}
            }
        }
    }

    fn note_key(&mut self, index: LogIndex, key: &[u8], with_value: bool) {
        // Most transactions compare the key that they change.
        if let Some((_, last)) = self.unread.back_mut().filter(|(_, last)| last.key == key) {
            last.with_value |= with_value;
        } else if self.has_room() {
            self.unread_bytes += key.len();
            self.unread.push_back((index, AheadKey { key: key.to_vec(), with_value }));
        }
    }

    /// Takes the keys for one job, with the entry of the first one. The keys of applied entries are
    /// dropped.
    fn next_keys(&mut self, applied: LogIndex) -> Option<(LogIndex, Vec<AheadKey>)> {
        let taken = std::iter::from_fn(|| self.unread.pop_front());
        let taken = taken.inspect(|(_, unread)| self.unread_bytes -= unread.key.len());
        let mut needed = taken.filter(|(index, _)| *index > applied).take(JOB_KEYS).peekable();
        let first = needed.peek()?.0;
        Some((first, needed.map(|(_, unread)| unread).collect()))
    }

    fn decided<T>(&mut self, step: Step<T>) -> Result<T, ReadAnswers> {
        match step {
            Step::Decided(result) => {
                self.facts.forget_answers();
                Ok(result)
            }
            Step::Read(read) => Err(read),
        }
    }

    /// A snapshot replaced the state.
    pub fn installed(&mut self) {
        *self = Self { ahead: self.ahead, ..Self::default() };
    }

    /// The verdict on the next entry to apply, or the read that it still needs. Returns `None` if
    /// the entry's [conditions](super::conditions) decide.
    #[inline]
    pub fn judge(
        &mut self,
        state: EntryState<'_>,
        entry: &Entry,
        batch: &BatchRef<'_>,
        clock_ms: impl FnOnce() -> u64,
    ) -> Result<Option<Judged>, ReadAnswers> {
        if let Some(write) = state.rows.repeated(entry.index, batch) {
            if self.unreadable_retry == entry.index {
                return Ok(Some(Judged::Duplicate(None)));
            }
            let step = self.facts.outcome_of(write, &state.before());
            return Ok(Some(Judged::Duplicate(Some(self.decided(step)?))));
        }

        // A transaction has its own checks, and may have to read keys to choose its branch.
        if batch.is_txn() {
            return self.judge_txn(state, entry, batch).map(Some);
        }

        // The region's key range may have changed since the entry was proposed.
        if let Err(why) = state.rows.regions().range().check_batch(batch)
            && let Some(outcome) = state.rows.misplaced(entry.index, batch, why)
        {
            return Ok(Some(Judged::Misplaced(outcome)));
        }

        // A plain write needs no reads. Neither does a write that its session rejects.
        let depends_on_state = batch.has_conditions() || batch.is_lease();
        if !depends_on_state || !state.rows.takes(entry.index, batch) {
            return Ok(Some(Judged::Apply));
        }

        // A lease that ends deletes its keys, so those must be known.
        let Some(change) = batch.lease() else { return Ok(None) };
        let mut ended = state.rows.leases().ended_by(&change, clock_ms());
        if let LeaseChange::Revoke { user: Some(user), .. } = &change
            && state.rows.features() & FEATURE_LEASE_RIGHTS != 0
            && self.first_foreign(state, user, ended.iter().copied())?.is_some()
        {
            ended.clear();
        }
        let step = self.facts.keys_of(&ended, &state.before());
        Ok(Some(Judged::Leases(change, self.decided(step)?)))
    }

    fn judge_txn(
        &mut self,
        state: EntryState<'_>,
        entry: &Entry,
        batch: &BatchRef<'_>,
    ) -> Result<Judged, ReadAnswers> {
        if !state.rows.takes(entry.index, batch) {
            return Ok(Judged::Apply);
        }

        let txn = self.decoded.get(entry.index, batch).expect("the caller has looked");
        if let Err(why) = txn.check_logged_keys(state.rows.regions().range())
            && let Some(outcome) = state.rows.misplaced(entry.index, batch, why)
        {
            return Ok(Judged::Misplaced(outcome));
        }

        let values = txn.values(&entry.payload);
        let mut step = self.facts.plan(&txn, &values, batch.is_large_txn(), &state.before());
        if let Some(user) = batch.lease_user()
            && let Step::Decided(Ok(decision)) = &step
        {
            let leases = decision.plan.attached().map(|(_, lease)| lease);
            // No user has a name that is not text.
            match self.first_foreign(state, str::from_utf8(user).unwrap_or_default(), leases) {
                Ok(None) => {}
                Ok(Some(lease)) => step = Step::Decided(Err(TxnRefusal::ForeignLease(lease))),
                Err(read) => step = Step::Read(read),
            }
        }
        if matches!(step, Step::Read(_)) {
            self.decoded.keep(entry.index, &entry.payload, &txn);
        }
        Ok(Judged::Txn { verdict: self.decided(step)?, uses_leases: txn.uses_leases() })
    }

    /// See [`LeaseRights::first_foreign`].
    fn first_foreign(
        &mut self,
        state: EntryState<'_>,
        user: &str,
        leases: impl Iterator<Item = LeaseId>,
    ) -> Result<Option<LeaseId>, ReadAnswers> {
        let who = (state.rows.users(), user);
        match self.lease_rights.first_foreign(&mut self.facts, &state.before(), who, leases) {
            Step::Decided(foreign) => Ok(foreign),
            Step::Read(read) => Err(read),
        }
    }

    /// Keeps the knowledge of attachments up to date with an entry that was applied.
    pub fn follow_attachments(
        &mut self,
        core: &Core,
        batch: &BatchRef<'_>,
        judged: &Judged,
        outcome: Outcome,
    ) {
        self.lease_rights.entry_applied(changes_users(batch.as_bytes()));
        let attachments = self.facts.stale_attachments();
        match (judged, outcome) {
            // A split leaves attachments behind, which a new lease with the same id would inherit.
            (_, Outcome::Granted { id, .. }) if core.replicated.regions().id().is_none() => {
                attachments.granted(id);
            }
            (Judged::Leases(_, endings), _) => {
                endings.iter().for_each(|lease| attachments.ended(lease.id))
            }
            (Judged::Txn { verdict: Ok(decision), .. }, Outcome::Written(_)) => {
                self.lease_rights.txn_applied(core.replicated.users(), &decision.plan);
                attachments.txn_applied(decision);
            }
            (Judged::Apply | Judged::Tombstones(_), Outcome::Written(_))
                if batch.internal().is_none() =>
            {
                attachments.batch_applied(batch);
            }
            _ if matches!(batch.internal(), Some(Op::Keys(_))) => {
                *attachments = StaleAttachments::default()
            }
            _ => {}
        }
    }

    /// The log gets new entries. The keys of their transactions are read while the entries are
    /// synced and replicated, so that apply finds their versions in memory.
    pub fn read_ahead(&mut self, core: &mut Core, recent: &ChangeBuffer, entries: &[Entry]) {
        let is_known = |key: &[u8]| recent.version(key, recent.through()).is_some();
        for entry in entries.iter().filter(|entry| may_be_txn(&entry.payload)) {
            if !self.has_room() || !core.machine.has_tables() {
                break;
            }
            if let Some(txn) = self.decoded.look_ahead(entry) {
                self.note_keys(entry.index, &txn, &is_known);
            }
        }
        self.read_next_keys(core);
    }

    /// Starts the job for the next keys that memory cannot answer, unless one runs.
    fn read_next_keys(&mut self, core: &mut Core) {
        let applied = core.machine.applied().0;
        while self.ahead.is_none()
            && let Some((first, keys)) = self.next_keys(applied)
        {
            let Some(read) = core.machine.read_ahead(keys) else { continue };
            let job = jobs::spawn(&core.env, Lane::Replica, ApplyDone::ReadAhead, || read.run());
            self.ahead = Some((job, first));
        }
    }

    /// The job that reads ahead, if it has keys of the entry at `index`.
    pub fn job_ahead_of(&self, index: LogIndex) -> Option<JobId> {
        self.ahead.filter(|(_, first)| *first <= index).map(|(job, _)| job)
    }

    /// The job that the entry at `index` waits for. A job that reads ahead comes first, because it
    /// serves many entries at once.
    pub fn job_for(&self, core: &Core, index: LogIndex, read: ReadAnswers) -> JobId {
        let own = || jobs::spawn(&core.env, Lane::Replica, ApplyDone::Answers, read);
        self.job_ahead_of(index).unwrap_or_else(own)
    }

    /// The job that reads ahead is done.
    pub fn keep_read_ahead(&mut self, core: &mut Core, found: TableVersions) {
        self.ahead = None;
        core.machine.keep_read_ahead(found);
        self.read_next_keys(core);
    }

    pub fn add_answers(&mut self, answers: Answers) {
        self.facts.add(answers);
    }
}

/// `false` for most other entries, without parsing them. A transaction is the only operation of its
/// batch, and has no conditions before it.
fn may_be_txn(payload: &[u8]) -> bool {
    payload.get(BATCH_HEADER_BYTES) == Some(&kind::TXN)
}

/// The state by which the next entry is judged.
#[derive(Clone, Copy)]
pub(crate) struct EntryState<'a> {
    pub machine: &'a Machine,
    pub rows: &'a Replicated,
    pub recent: Option<&'a ChangeBuffer>,
    pub max_tombstones: usize,
}

impl<'a> EntryState<'a> {
    pub fn of(core: &'a Core, recent: &'a ChangeBuffer) -> Self {
        let Core { machine, replicated, config, .. } = core;
        Self {
            machine,
            rows: replicated,
            recent: Some(recent),
            max_tombstones: config.max_tombstones,
        }
    }

    /// All nodes must judge alike. So only the replicated floor counts, even if this node can still
    /// read older states.
    fn before(self) -> Before<'a> {
        let Self { machine, rows, recent, max_tombstones } = self;
        let last = machine.last_seq();
        let oldest = rows.floor().unwrap_or(last).max(rows.history_from());
        let at =
            if beachdb_base::planted!(BranchAtPropose) { last.prev().max(oldest) } else { last };
        Before { machine, recent, leases: rows.leases(), at, oldest, max_tombstones }
    }
}
