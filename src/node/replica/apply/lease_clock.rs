//! [`LeaseClock`]: the time of [leases](beachdb_store::lease) on this node, and the entries
//! by which a leader advances it.
//!
//! ```text
//!  rounds of renewals, from this node and from others ─┐
//!  a lease was granted, or its deadline has passed ────┼─▶ CLOCK (time, rounds, leases) ─▶ log
//!  a checkpoint is due, and there are leases ──────────┘
//! ```
//!
//! Every node continues the time of the last CLOCK entry, from the moment at which it received the
//! entry. Its clock runs while it leads or hears a leader, and stops soon after that. A new leader
//! therefore loses only the time without a leader. A restarted node cannot know when it received
//! the entry, so the leader writes checkpoints.
//!
//! A leader whose disk has no space even for renewals refuses them, but remembers them. It writes
//! no CLOCK entry, which would end their leases. It revokes only the expired leases that no client
//! has tried to renew. Its successor knows nothing of these renewals, so it does not count a long
//! time without entries.
//!
//! Invariants:
//! - The time in an entry is taken after all of its renewals have arrived. So a lease lasts for its
//!   TTL from the moment at which its client sent the renewal.
//! - Between two entries, the clock advances by at most the time between their proposals.
//! - An entry contains all renewals that wait here. So a lease does not end while its renewal waits
//!   for an entry.
//! - The clock stops while the state of the node refuses renewals.
//! - Without leases and renewals nothing is proposed.

use super::haste::Haste;
use crate::replica::Phase;
use crate::replica::core::Core;
use crate::replica::disk::space::Space;
use beachdb_base::batch::WriteBatch;
use beachdb_base::lease::{LeaseChange, Renewals};
use beachdb_base::limits::{MAX_LEASES, MAX_RENEWAL_ROUNDS, MAX_RENEWED_LEASES};
use beachdb_base::{LeaseId, LogIndex, Nanos, Term};
use beachdb_engine::WriteState;
use beachdb_raft::{Entry, Role};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

const MS: u64 = 1_000_000;
/// The shortest time before an entry for which no client waits, and before a second attempt.
const PAUSE_NS: u64 = 100 * MS;
/// Renewals that may wait are proposed at most this long after the last entry. With the full pause,
/// they cause fewer than ten syncs a second. [`Haste`] skips a pause that would gather none.
pub(crate) const RENEWAL_PAUSE_NS: u64 = 110 * MS;
/// The longest time between two entries while there are leases. A restart of all nodes prolongs
/// leases by at most this time.
const CHECKPOINT_NS: u64 = 1_000 * MS;
/// If a leader has logged no clock entry for this long, it could not log renewals either.
const SILENCE_MS: u64 = 2_500;
/// In a young term, checkpoints are at most this fraction of its age apart. Frequent restarts
/// therefore lose little time each.
const CHECKPOINTS_PER_AGE: u64 = 16;
/// The clock runs for this many heartbeats after a leader's last message. That leader may have led
/// until its next heartbeat was due.
const GRACE_HEARTBEATS: u64 = 2;
/// While an entry is in flight, at most this many follow in each election timeout.
const ENTRIES_PER_TIMEOUT: u64 = 4;
/// The most log writes whose time is kept. An older entry counts as received later.
const MAX_RECEIPTS: usize = 64;

/// How soon the leader must propose a round of renewals.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub(crate) enum Urgency {
    /// The round may wait for up to [`RENEWAL_PAUSE_NS`], to share a sync with others.
    #[default]
    MayWait,
    Urgent,
}

impl Urgency {
    /// A follower sends the urgency in place of the time of the entry that it requests.
    pub const fn to_time(self) -> u64 {
        match self {
            Self::Urgent => 0,
            Self::MayWait => 2,
        }
    }

    pub const fn from_time(time: u64) -> Self {
        if time == 2 { Self::MayWait } else { Self::Urgent }
    }
}

/// Measures the time during which the cluster had a leader, as far as this node knows.
#[derive(Debug, Default)]
struct Stopwatch {
    /// It showed this many ns at `since`, and runs from there to `until`.
    ns: u64,
    since: Nanos,
    until: Nanos,
}

impl Stopwatch {
    fn read(&self, now: Nanos) -> u64 {
        self.ns + now.min(self.until).since(self.since)
    }

    fn run(&mut self, from: Nanos, until: Nanos) {
        let since = from.max(self.since);
        *self = Self { ns: self.read(since), since, until };
    }
}

/// The time of leases, and the renewals that wait for the next entry.
#[derive(Debug, Default)]
pub(crate) struct LeaseClock {
    stopwatch: Stopwatch,
    /// The lease clock showed this many ms at this reading of the stopwatch.
    set: Option<(u64, u64)>,
    /// The last index of each recent write to the log, and the reading of the stopwatch then.
    receipts: VecDeque<(LogIndex, u64)>,
    /// The term in which this node leads, and since when it has applied an entry of this term.
    leads: Option<(Term, Nanos)>,
    /// The rounds that wait for the next entry, and their leases.
    rounds: BTreeSet<u64>,
    ids: BTreeSet<LeaseId>,
    /// The leases whose renewal had no space on the disk, with the time until which it would last.
    unlogged: BTreeMap<LeaseId, u64>,
    /// The highest urgency of these rounds.
    urgency: Urgency,
    haste: Haste,
    /// Nothing is proposed before this time.
    next_entry: Nanos,
    /// No entry without rounds is proposed before this time.
    next_timer: Nanos,
    next_checkpoint: Nanos,
    /// The last entry that this node has proposed since it leads.
    proposed: LogIndex,
    proposed_at: Nanos,
    /// Whether the last entry that was due is a revocation.
    is_revoking: bool,
}

impl LeaseClock {
    /// What the lease clock shows. On a follower this is an estimate.
    pub fn now_ms(&self, now: Nanos) -> u64 {
        let (ms, reading) = self.set.unwrap_or_default();
        ms.saturating_add(self.stopwatch.read(now).saturating_sub(reading) / MS)
    }

    /// When the lease clock of this leader will show `ms`.
    fn time_of(&self, ms: u64) -> Nanos {
        let (set_ms, reading) = self.set.unwrap_or_default();
        let reading = reading.saturating_add(ms.saturating_sub(set_ms).saturating_mul(MS));
        self.stopwatch.since.plus(reading.saturating_sub(self.stopwatch.ns))
    }

    /// The log gets these entries.
    pub fn logged(&mut self, now: Nanos, entries: &[Entry]) {
        let (Some(first), Some(last)) = (entries.first(), entries.last()) else { return };
        while self.receipts.pop_back_if(|(replaced, _)| *replaced >= first.index).is_some() {}
        if self.receipts.len() == MAX_RECEIPTS {
            self.receipts.pop_front();
        }
        self.receipts.push_back((last.index, self.stopwatch.read(now)));
    }

    /// A CLOCK entry was applied.
    pub fn entry_applied(&mut self, core: &Core, now: Nanos, entry: &Entry) {
        // The leader keeps its own clock, because the time in each entry is rounded down.
        if self.leads.is_some_and(|(term, _)| term == entry.term) {
            self.haste.applied(now);
            return;
        }
        let receipt = self.receipts.iter().find(|(last, _)| *last >= entry.index);
        let reading = receipt.map_or_else(|| self.stopwatch.read(now), |(_, reading)| *reading);
        self.set = Some((core.replicated.leases().clock_ms(), reading));
    }

    /// A snapshot has replaced the state.
    pub fn installed(&mut self, core: &Core, now: Nanos) {
        self.set = None;
        self.receipts.clear();
        self.follow(core, now);
    }

    /// A link to another node is up. This node may have restarted, and needs the time.
    pub const fn hasten_checkpoint(&mut self) {
        self.next_checkpoint = Nanos::ZERO;
    }

    /// This node does not lead. The nodes that wait for their rounds send them to the next leader.
    pub fn step_down(&mut self, core: &Core, now: Nanos) {
        self.rounds.clear();
        self.ids.clear();
        self.unlogged.clear();
        self.urgency = Urgency::MayWait;
        self.haste = Haste::default();
        if self.leads.take().is_some() {
            self.had_leader(core, now);
        }
    }

    fn had_leader(&mut self, core: &Core, at: Nanos) {
        self.stopwatch.run(at, at.plus(GRACE_HEARTBEATS * core.config.raft.heartbeat_ns));
    }

    /// Takes renewals for the next entry. They are dropped if the entry is full, and their node
    /// repeats them.
    pub fn take_renewals(&mut self, now: Nanos, renewals: &Renewals, urgency: Urgency) {
        self.haste.renewal_arrived(now);
        self.urgency = self.urgency.max(urgency);
        if self.ids.len() + renewals.ids.len() > MAX_RENEWED_LEASES {
            return;
        }
        self.ids.extend(renewals.ids.iter().filter(|id| **id != LeaseId::ZERO));

        // During a long stall, the leases must be renewed even if the rounds no longer fit.
        if self.rounds.len() + renewals.rounds.len() <= MAX_RENEWAL_ROUNDS {
            self.rounds.extend(&renewals.rounds);
        }
    }

    /// Remembers renewals for which the disk has no space.
    pub fn keep_unlogged(&mut self, core: &Core, now: Nanos, ids: &[LeaseId]) {
        let now_ms = self.now_ms(now);
        for id in ids {
            if let Some(lease) = core.replicated.leases().get(*id) {
                self.unlogged.insert(*id, now_ms.saturating_add(lease.ttl_ms));
            }
        }
    }

    /// Revokes an expired lease that no client has tried to renew, while the leader has no space
    /// for renewals. The nodes that wait for a round repeat it.
    fn revoke_abandoned(&mut self, core: &Core, now: Nanos) -> Option<WriteBatch> {
        let waiting = Vec::from_iter(std::mem::take(&mut self.ids));
        self.keep_unlogged(core, now, &waiting);
        self.rounds.clear();
        if self.is_in_flight(core) {
            return None;
        }

        let now_ms = self.now_ms(now);
        self.unlogged.retain(|_, until_ms| *until_ms >= now_ms);
        let mut expired = core.replicated.leases().expired(now_ms);
        let id = expired.find(|id| !self.unlogged.contains_key(id))?;
        self.is_revoking = true;
        Some(WriteBatch::lease(&LeaseChange::Revoke { id, user: None }))
    }

    /// When this node may propose its next entry; `None`: it cannot propose one now.
    pub fn next_entry(&self, core: &Core) -> Option<Nanos> {
        let leads = self.leads.is_some_and(|(term, _)| term == core.raft.term());
        let runs = matches!(core.phase, Phase::Running | Phase::Draining)
            && core.lifecycle.barrier().is_none();
        if !leads || !runs {
            return None;
        }
        if !self.is_in_flight(core) {
            return Some(self.next_entry);
        }

        // Renewals collect while an entry is in flight, so a slow disk gets fewer, larger entries.
        // On a slow link, however, they must not wait for the link's queue twice.
        let pause_ns = core.config.raft.election_timeout_ns / ENTRIES_PER_TIMEOUT;
        let is_on_disk = core.log.in_flight().is_none();
        is_on_disk.then(|| self.next_entry.max(self.proposed_at.plus(pause_ns)))
    }

    fn is_in_flight(&self, core: &Core) -> bool {
        self.proposed > core.machine.applied().0
    }

    /// When this node has an entry to propose. Checkpoints wait while it lacks space.
    pub fn due_at(&self, core: &Core, space: &Space) -> Option<Nanos> {
        let due = if self.rounds.is_empty() {
            let mut due = self.time_of(core.replicated.leases().next_due_ms()?);
            if self.is_in_flight(core) {
                return None;
            }
            if core.machine.write_state() == WriteState::Ok && !space.is_read_only(core) {
                due = due.min(self.next_checkpoint);
            }
            due.max(self.next_timer)
        } else if self.urgency == Urgency::Urgent || self.haste.is_on() {
            Nanos::ZERO
        } else {
            let leases = core.replicated.leases();
            let spare_ns = leases.spare_ms(self.now_ms(self.proposed_at)).saturating_mul(MS);
            self.proposed_at.plus(spare_ns.min(RENEWAL_PAUSE_NS))
        };
        self.next_entry(core).map(|next| next.max(due))
    }

    /// Ends a turn, and returns the entry that this node is to propose now.
    pub fn take_due(&mut self, core: &Core, now: Nanos, space: &Space) -> Option<WriteBatch> {
        if self.leads.is_none() {
            if let Some(at) = core.raft.leader_heard().filter(|at| *at > self.stopwatch.since) {
                self.had_leader(core, at);
            }
            return None;
        }
        if self.due_at(core, space).is_none_or(|due| now < due) {
            return None;
        }

        // Delay the next attempt in case this one fails. A successful proposal cancels the delay.
        self.next_entry = now.plus(PAUSE_NS);
        if !space.has_space_for_renewals(core) {
            return self.revoke_abandoned(core, now);
        }
        self.is_revoking = false;

        // The renewals that had no space join this entry, which could otherwise end their leases.
        const { assert!(MAX_LEASES <= MAX_RENEWED_LEASES) };
        let now_ms = self.now_ms(now);
        if !self.unlogged.is_empty() {
            let unlogged = std::mem::take(&mut self.unlogged).into_iter();
            self.ids.extend(unlogged.filter(|(_, until_ms)| *until_ms >= now_ms).map(|(id, _)| id));
            self.ids.retain(|id| core.replicated.leases().get(*id).is_some());
        }

        // While an entry is in flight, propose none that would end a lease. The lease's renewal may
        // be waiting for the entry in flight.
        let is_due = |due_ms| due_ms <= now_ms;
        if self.is_in_flight(core) && core.replicated.leases().next_due_ms().is_some_and(is_due) {
            return None;
        }
        // Renewals write rows, so they wait for a flush like other writes. Nothing ends meanwhile.
        if !self.ids.is_empty()
            && core.machine.write_state() != WriteState::Ok
            && core.machine.read_only_reason().is_none()
        {
            return None;
        }
        let rounds = self.rounds.iter().copied().collect();
        let renewals = Renewals { rounds, ids: self.ids.iter().copied().collect() };
        let change = LeaseChange::Clock { now_ms, renewals };
        Some(WriteBatch::lease(&change))
    }

    /// Entries were applied.
    pub fn follow(&mut self, core: &Core, now: Nanos) {
        if core.lifecycle.barrier().is_some() {
            // The clock later continues from the time of the last entry.
            self.set = None;
            return;
        }

        let leases = core.replicated.leases();
        let (index, term) = core.machine.applied();
        self.set.get_or_insert_with(|| (leases.clock_ms(), self.stopwatch.read(now)));
        if self.leads.is_none() && core.raft.role() == Role::Leader && term == core.raft.term() {
            self.leads = Some((term, now));
            self.stopwatch.run(now, Nanos::MAX);
            if self.now_ms(now) > leases.clock_ms().saturating_add(SILENCE_MS) {
                self.set = Some((leases.clock_ms(), self.stopwatch.read(now)));
            }
            self.proposed = LogIndex::ZERO;
            self.next_timer = now;
            self.next_checkpoint = now;
        }
        if self.proposed == index && (self.is_revoking || leases.has_overdue()) {
            // More leases were due than one entry ends.
            self.next_timer = now;
        }
    }

    /// The entry of [`LeaseClock::take_due`] is in the log.
    pub fn proposed(&mut self, now: Nanos, index: LogIndex) {
        if self.rounds.is_empty() {
            self.haste = Haste::default();
        } else {
            self.haste.proposed(now, now.since(self.proposed_at) >= RENEWAL_PAUSE_NS);
        }
        self.rounds.clear();
        self.ids.clear();
        self.urgency = Urgency::MayWait;
        self.proposed = index;
        self.proposed_at = now;
        self.next_entry = now;
        self.next_timer = now.plus(PAUSE_NS);
        let age_ns = self.leads.map_or(0, |(_, since)| now.since(since));
        self.next_checkpoint = now.plus(CHECKPOINT_NS.min(age_ns / CHECKPOINTS_PER_AGE));
    }
}
