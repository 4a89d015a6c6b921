//! Judges entries at apply. Conditions, transactions, and lease expiries may need the disk, but
//! never block the event loop.
//!
//! ```text
//!  append  41 ─▶ the node prefetches its keys, so that apply finds them in memory
//!  apply   41 ─▶ judge (`TxnFacts`)  ─┬─ decided ─▶ the state changes
//!                 ▲                   └─ a fact is not in memory ─▶ a job reads it
//!                 └──────────────── apply waits at 41 ──────────────┘
//! ```
//!
//! The verdict depends only on the state before the entry. So all replicas decide the same, now and
//! at any replay.
//!
//! Invariants:
//! - Nothing is applied while the job runs, so the job reads the state before the entry.
//! - A retry reads only the row with its outcome. A write that its session refuses reads nothing.
//! - An installed snapshot invalidates everything here.
//!
//! The node runs the jobs, and repeats a failed read.

use crate::apply::{Judged, Outcome, Replicated};
use crate::features::FEATURE_LEASE_RIGHTS;
use crate::history::change_buffer::ChangeBuffer;
use crate::kv::Machine;
use crate::lease::rights::LeaseRights;
use crate::txn::decoded::DecodedTxns;
use crate::txn::stale_attachments::StaleAttachments;
use crate::txn::{Answers, Before, ReadAnswers, Step, TxnFacts};
use beachdb_base::LeaseId;
use beachdb_base::LogIndex;
use beachdb_base::access::changes_users;
use beachdb_base::batch::BatchError;
use beachdb_base::batch::{BatchRef, Op};
use beachdb_base::lease::LeaseChange;
use beachdb_base::txn::TxnRefusal;
use beachdb_raft::Entry;

/// Judges the next entry.
#[derive(Debug, Default)]
pub struct Judge {
    /// What has been read for the entry at which apply waits.
    facts: TxnFacts,
    lease_rights: LeaseRights,
    /// The last retry whose outcome could not be read.
    pub unreadable_retry: LogIndex,
    decoded: DecodedTxns,
    /// The batches with conditions that were judged, and those of them that have failed.
    pub conditions: (u64, u64),
}

impl Judge {
    /// The transactions that are already decoded.
    pub const fn decoded_mut(&mut self) -> &mut DecodedTxns {
        &mut self.decoded
    }

    fn decided<T>(&mut self, step: Step<T>) -> Result<T, ReadAnswers> {
        let result = step?;
        self.facts.forget_answers();
        Ok(result)
    }

    /// A snapshot replaced the state.
    pub fn installed(&mut self) {
        *self = Self { conditions: self.conditions, ..Self::default() };
    }

    /// The verdict on the next entry to apply, or the read that it still needs.
    #[inline]
    pub fn judge(
        &mut self,
        state: EntryState<'_>,
        entry: &Entry,
        batch: &BatchRef<'_>,
        clock_ms: impl FnOnce() -> u64,
    ) -> Result<Judged, ReadAnswers> {
        if let Some(write) = state.rows.repeated(entry.index, batch) {
            if self.unreadable_retry == entry.index {
                return Ok(Judged::Duplicate(None));
            }
            let step = self.facts.outcome_of(write, &state.before());
            return Ok(Judged::Duplicate(Some(self.decided(step)?)));
        }

        // A transaction has its own checks, and may have to read keys to choose its branch.
        if batch.is_txn() {
            return self.judge_txn(state, entry, batch);
        }

        // The region's key range may have changed since the entry was proposed.
        if let Err(why) = state.rows.regions().range().check_batch(batch)
            && let Some(outcome) = state.rows.misplaced(entry.index, batch, why)
        {
            return Ok(Judged::Misplaced(outcome));
        }

        // A plain write needs no reads. Neither does a write that its session rejects.
        let depends_on_state = batch.has_conditions() || batch.is_lease();
        if !depends_on_state || !state.rows.takes(entry.index, batch) {
            return Ok(Judged::Apply);
        }

        // A lease that ends deletes its keys, so those must be known.
        let Some(change) = batch.lease() else { return self.judge_conditions(state, batch) };
        let mut ended = state.rows.leases().ended_by(&change, clock_ms());
        if let LeaseChange::Revoke { user: Some(user), .. } = &change
            && state.rows.features() & FEATURE_LEASE_RIGHTS != 0
            && self.first_foreign(state, user, ended.iter().copied())?.is_some()
        {
            ended.clear();
        }
        let step = self.facts.keys_of(&ended, &state.before());
        Ok(Judged::Leases(change, self.decided(step)?))
    }

    fn judge_conditions(
        &mut self,
        state: EntryState<'_>,
        batch: &BatchRef<'_>,
    ) -> Result<Judged, ReadAnswers> {
        let at = state.machine.last_seq();
        let step = self.facts.first_failed(batch, &Before { at, recent: None, ..state.before() });
        let failed = self.decided(step)?.filter(|failed| {
            !(beachdb_base::planted!(ConditionAtPropose) && failed.present == Some(at))
        });

        self.conditions.0 += 1;
        self.conditions.1 += u64::from(failed.is_some());
        Ok(failed.map_or(Judged::Apply, Judged::Failed))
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
            && let Ok(Ok(decision)) = &step
        {
            let leases = decision.plan.attached().map(|(_, lease)| lease);
            // No user has a name that is not text.
            match self.first_foreign(state, str::from_utf8(user).unwrap_or_default(), leases) {
                Ok(None) => {}
                Ok(Some(lease)) => step = Ok(Err(TxnRefusal::ForeignLease(lease))),
                Err(read) => step = Err(read),
            }
        }
        if step.is_err() {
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
        self.lease_rights.first_foreign(&mut self.facts, &state.before(), who, leases)
    }

    /// Keeps the knowledge of attachments up to date with an entry that was applied.
    pub fn follow_attachments(
        &mut self,
        rows: &Replicated,
        batch: &BatchRef<'_>,
        judged: &Judged,
        outcome: Outcome,
    ) {
        self.lease_rights.entry_applied(changes_users(batch.as_bytes()));
        let attachments = self.facts.stale_attachments();
        match (judged, outcome) {
            // A split leaves attachments behind, which a new lease with the same id would inherit.
            (_, Outcome::Granted { id, .. }) if rows.regions().id().is_none() => {
                attachments.granted(id);
            }
            (Judged::Leases(_, endings), _) => {
                endings.iter().for_each(|lease| attachments.ended(lease.id))
            }
            (Judged::Txn { verdict: Ok(decision), .. }, Outcome::Written(_)) => {
                self.lease_rights.txn_applied(rows.users(), &decision.plan);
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

    /// Takes the result of the read that [`Judge::judge`] has returned.
    pub fn add_answers(&mut self, answers: Answers) {
        self.facts.add(answers);
    }
}

/// The state by which the next entry is judged.
#[derive(Clone, Copy)]
pub struct EntryState<'a> {
    /// The keys.
    pub machine: &'a Machine,
    /// The cluster's own state.
    pub rows: &'a Replicated,
    /// It has the versions of recently changed keys.
    pub recent: Option<&'a ChangeBuffer>,
    /// The most keys that a large transaction deletes with tombstones.
    pub max_tombstones: usize,
}

impl<'a> EntryState<'a> {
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

/// The error for an entry that cannot be parsed.
pub fn not_a_batch(entry: &Entry, error: &BatchError) -> std::io::Error {
    std::io::Error::other(format!(
        "entry {} of term {} is not a batch ({error}): it was written by a newer beachd, or \
         damaged in memory; open the directory with the version that wrote it",
        entry.index, entry.term
    ))
}
