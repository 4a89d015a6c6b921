//! [`LeaseClock`]: the time of [leases](crate::replica::rows::leases) on this node, and the entries
//! by which a leader advances it.
//!
//! ```text
//!  rounds of renewals, from this node and from others ─┐
//!  a lease was granted, or its deadline has passed ────┼─▶ CLOCK (time, rounds, leases) ─▶ log
//!  five minutes have passed, and there are leases ─────┘   at most every 100 ms
//! ```
//!
//! A leader continues at the time of the last entry, from the moment at which it has applied an
//! entry of its own term. So the clock stands still during an election, and it never runs faster
//! than the clocks of the leaders.
//!
//! Invariants:
//! - The time in an entry is taken after all of its renewals have arrived. So a lease lasts for its
//!   TTL from the moment at which its client sent the renewal.
//! - An entry contains all renewals that wait here. So a lease does not end while its renewal waits
//!   for an entry.
//! - Without leases and renewals nothing is proposed.

use crate::replica::Phase;
use crate::replica::core::Core;
use crate::replica::machine::MachineState;
use beachdb_base::batch::WriteBatch;
use beachdb_base::lease::{LeaseChange, Renewals};
use beachdb_base::limits::{MAX_RENEWAL_ROUNDS, MAX_RENEWED_LEASES};
use beachdb_base::{LeaseId, LogIndex, Nanos, Term};
use beachdb_engine::WriteRoom;
use beachdb_raft::{LogStore, Role};
use std::collections::BTreeSet;

const MS: u64 = 1_000_000;
/// The shortest time between two entries. It bounds the syncs that leases cause.
pub(crate) const ENTRY_EVERY_NS: u64 = 100 * MS;
/// The longest time between two entries while there are leases. It bounds the time that a change of
/// leaders adds to a lease.
const CHECKPOINT_MS: u64 = 300_000;

/// The time of leases, and the renewals that wait for the next entry.
#[derive(Debug, Default)]
pub(crate) struct LeaseClock {
    /// The term of the last applied entry.
    term: Term,
    /// The lease clock showed this many ms at this time.
    set: (u64, Nanos),
    /// The rounds that wait for the next entry, and their leases.
    rounds: BTreeSet<u64>,
    ids: BTreeSet<LeaseId>,
    /// Nothing is proposed before this time.
    next_entry: Nanos,
    /// The last entry that this node has proposed in `term`.
    proposed: LogIndex,
}

impl LeaseClock {
    /// What the lease clock shows. On a follower this is an estimate.
    pub fn now_ms(&self, now: Nanos) -> u64 {
        self.set.0.saturating_add(now.since(self.set.1) / MS)
    }

    /// Entries were applied: the last one has `term`, and the log's clock shows `clock_ms`.
    pub fn applied(&mut self, now: Nanos, term: Term, clock_ms: u64) {
        if term != self.term {
            self.term = term;
            self.set = (clock_ms, now);
            self.proposed = LogIndex::ZERO;
        } else if clock_ms > self.set.0 && clock_ms > self.now_ms(now) {
            self.set = (clock_ms, now);
        }
    }

    /// When the lease clock will show `ms`.
    fn time_of(&self, ms: u64) -> Nanos {
        self.set.1.plus(ms.saturating_sub(self.set.0).saturating_mul(MS))
    }

    /// This node no longer leads. The nodes that wait for their rounds send them to the next
    /// leader.
    pub fn forget_renewals(&mut self) {
        self.rounds.clear();
        self.ids.clear();
    }

    /// Takes renewals for the next entry. They are dropped if the entry is full, and their node
    /// repeats them.
    pub fn take_renewals(&mut self, renewals: &Renewals) {
        let fits = self.rounds.len() + renewals.rounds.len() <= MAX_RENEWAL_ROUNDS
            && self.ids.len() + renewals.ids.len() <= MAX_RENEWED_LEASES;
        if fits {
            self.rounds.extend(&renewals.rounds);
            self.ids.extend(renewals.ids.iter().filter(|id| **id != LeaseId::ZERO));
        }
    }

    /// When this node may propose its next entry; `None`: it cannot propose one now.
    pub fn next_entry(&self, core: &Core<impl LogStore, impl MachineState>) -> Option<Nanos> {
        let leads = core.raft.role() == Role::Leader && self.term == core.raft.term();
        // With one entry in flight at a time, a slow disk gets larger entries and not more of them.
        let is_free = self.proposed <= core.machine.applied().0;
        let runs = matches!(core.phase, Phase::Running | Phase::Draining);
        (leads && is_free && runs).then_some(self.next_entry)
    }

    /// When this node has an entry to propose.
    pub fn due_at(&self, core: &Core<impl LogStore, impl MachineState>) -> Option<Nanos> {
        let leases = core.replicated.leases();
        let due = if self.rounds.is_empty() {
            self.time_of(leases.next_due_ms()?.min(leases.clock_ms().saturating_add(CHECKPOINT_MS)))
        } else {
            Nanos::ZERO
        };
        self.next_entry(core).map(|next| next.max(due))
    }

    /// Returns the entry that this node is to propose now.
    pub fn take_due(
        &mut self,
        core: &Core<impl LogStore, impl MachineState>,
        now: Nanos,
    ) -> Option<WriteBatch> {
        if self.due_at(core).is_none_or(|due| now < due) {
            return None;
        }

        self.next_entry = now.plus(ENTRY_EVERY_NS);
        // Renewals write rows, so they wait for room like other writes. Nothing ends meanwhile.
        if !self.ids.is_empty()
            && core.machine.room() != WriteRoom::Ok
            && core.machine.read_only_reason().is_none()
        {
            return None;
        }
        let rounds = self.rounds.iter().copied().collect();
        let renewals = Renewals { rounds, ids: self.ids.iter().copied().collect() };
        let change = LeaseChange::Clock { now_ms: self.now_ms(now), renewals };
        Some(WriteBatch::lease(&change))
    }

    /// Entries were applied, or a snapshot was installed.
    pub fn follow(&mut self, core: &Core<impl LogStore, impl MachineState>, now: Nanos) {
        let leases = core.replicated.leases();
        self.applied(now, core.machine.applied().1, leases.clock_ms());
        if self.proposed == core.machine.applied().0 && leases.has_overdue() {
            // More leases were due than one entry ends.
            self.next_entry = now;
        }
    }

    /// The entry of [`LeaseClock::take_due`] is in the log.
    pub fn proposed(&mut self, index: LogIndex) {
        self.forget_renewals();
        self.proposed = index;
    }
}
