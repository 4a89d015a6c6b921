//! [`Throttle`]: writers are slowed down by what waits to be flushed and compacted, long before they have to be refused.
//!
//! ```text
//!  write ─▶ would it wait for more than a second, ──no──▶ turn ─▶ is the pace open? ──yes──▶ raft
//!           or past its deadline?                          ▲              │ no
//!                     │ yes                                └──────────────┘ the node wakes up when it is
//!                     ▼
//!             BUSY, and when to come back
//! ```
//!
//! How many bytes a second may go is the [`Pressure`]: all while it is 0, then smoothly fewer, and
//! at 1 new writes are refused. So a client sees its writes take a little longer, and never seconds
//! of silence.
//!
//! # Whose pressure
//! The pressure is the leader's own, and that of its fastest quorum. Each reply to an APPEND says
//! how much the follower wants writes slowed down. Of the voters that were heard within an election
//! timeout, those count that are needed for a majority beside the leader, the least pressed first.
//! So no majority of replicas falls behind without end, and a single slow replica (of five: two)
//! slows no writes: it falls behind, and returns by a snapshot. Followers alone never stop writes:
//! below the rate of a pressure of 1, the limit of uncommitted bytes refuses them.
//!
//! # Invariants
//! - Nothing sleeps: [`Node::next_wakeup`] names the time. Writes leave in the order in which they
//!   came, and one whose deadline passes meanwhile is answered: nothing was done for it.
//! - Reads, heartbeats, replication, and changes of members do not pass here. Changes of users do,
//!   in their order; for how long they may wait only their deadline says.
//! - Only a leader holds writes for the pace, and a node that stops proposes all it has. The writes
//!   of other nodes are not held here: they are charged to the pace at once, and their node pauses
//!   until the writes that wait here have had their turn.

use crate::replica::Replica;
use crate::replica::pace::Pace;
use crate::replica::state_machine::StateMachine;
use crate::requests::Requests;
use crate::requests::admission::{Arrival, BusyReason, QueueStatus};
use beachdb_base::{Nanos, ReplicaId, Term};
use beachdb_engine::{MAX_WRITE_STALL_NS, Pressure, StallReason, WriteRoom};
use beachdb_proto as proto;
use beachdb_proto::{Opcode, Response};
use beachdb_raft::{LogStore, Role};
use std::collections::BTreeMap;

/// Held writes go on together with those of about this long after: a sync for each would cost more
/// than it waits.
const GROUP_NS: u64 = 1_000_000;
/// Least advice to a client when nothing is let in: what it waits for is a flush or a compaction.
pub(crate) const STALL_RETRY_MS_MIN: u32 = 50;

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct Throttle {
    pace: Pace,
    /// Since when writes of the turn are held, and for what.
    held: Option<(Nanos, StallReason)>,
    /// What followers said, and when.
    said: BTreeMap<ReplicaId, (Nanos, u8)>,
    /// Of the fastest quorum without the leader.
    followers: Pressure,
}

impl Throttle {
    /// A term begins or ends in which this node leads.
    pub fn forget_followers(&mut self) {
        self.said.clear();
        self.followers = Pressure::default();
    }
}

impl Requests {
    /// Refuses a write of `bytes` that would wait too long, and says for how long.
    pub(crate) fn check_pace<L: LogStore, S: StateMachine>(
        &mut self,
        replica: &mut Replica<L, S>,
        now: Nanos,
        arrival: &Arrival,
        bytes: usize,
    ) -> Result<(), Response> {
        let wait_ns = self.held_ns(replica, now);
        // All others are refused, so an operator waits for little more than the limit, and the few
        // bytes do no harm in a stall.
        let is_operator = arrival.opcode == Opcode::Admin;
        let is_stalled = replica.machine.room() == WriteRoom::Stalled && !is_operator;
        let may_wait = wait_ns <= MAX_WRITE_STALL_NS || is_operator;
        let is_in_time = may_wait && now.plus(wait_ns) < arrival.deadline;
        if !is_stalled && (wait_ns == 0 || is_in_time) {
            return Ok(());
        }
        // By then it could go, too.
        let ms = (wait_ns + self.write_pressure(replica).ns_for(bytes as u64)).div_ceil(1_000_000);
        let ms = u32::try_from(ms).unwrap_or(u32::MAX);
        let (reason, least, message) = if is_stalled {
            (
                BusyReason::Stall,
                STALL_RETRY_MS_MIN,
                "writes wait for a flush or a compaction".to_owned(),
            )
        } else {
            let ahead = self.writes.waiting_bytes();
            let message =
                format!("{ahead} bytes of writes are waiting, because flush and compaction lag");
            (BusyReason::Pace, 1, message)
        };
        Err(self.admission.busy(proto::Effect::NotApplied, reason, ms.max(least), message))
    }

    /// A follower answered an APPEND of `term`.
    pub(crate) fn follower_said<L: LogStore, S: StateMachine>(
        &mut self,
        replica: &mut Replica<L, S>,
        now: Nanos,
        from: ReplicaId,
        term: Term,
        pressure: u8,
    ) {
        if replica.raft.role() != Role::Leader || term != replica.raft.term() {
            return;
        }
        let said = &mut self.admission.throttle.said;
        said.insert(from, (now, pressure));
        let (members, timeout_ns) =
            (replica.raft.membership(), replica.config.raft.election_timeout_ns);
        said.retain(|of, (at, _)| members.is_voter(*of) && now.since(*at) < timeout_ns);
        let mut pressures: Vec<u8> = said.values().map(|(_, pressure)| *pressure).collect();
        pressures.sort_unstable();
        // So many make a majority with the leader.
        pressures.truncate(members.voter_count() / 2);
        self.admission.throttle.followers = Pressure::of_followers(pressures.pop().unwrap_or(0));
    }

    /// How much writers are slowed down.
    pub(crate) fn write_pressure<L: LogStore, S: StateMachine>(
        &self,
        replica: &Replica<L, S>,
    ) -> Pressure {
        let own = replica.machine.pressure();
        // A node that is alone is a majority, and receives no replies that could change the last
        // value.
        if replica.raft.membership().voter_count() > 1 {
            own.max(self.admission.throttle.followers)
        } else {
            own
        }
    }

    /// How long a write that comes now would be held.
    pub(crate) fn held_ns<L: LogStore, S: StateMachine>(
        &self,
        replica: &Replica<L, S>,
        now: Nanos,
    ) -> u64 {
        let pressure = self.write_pressure(replica);
        if pressure.bytes_per_s().is_none() {
            return 0;
        }
        let ahead = pressure.ns_for(self.writes.waiting_bytes() as u64);
        self.admission.throttle.pace.open_at().since(now).saturating_add(ahead)
    }

    /// What waits, and what BUSY would advise.
    pub(crate) fn queue_status<L: LogStore, S: StateMachine>(
        &self,
        replica: &Replica<L, S>,
        now: Nanos,
    ) -> QueueStatus {
        let queue = self.admission.queue();
        let held_ms = self.held_ns(replica, now).div_ceil(1_000_000);
        let held_ms = u32::try_from(held_ms).unwrap_or(u32::MAX);
        QueueStatus { retry_after_ms: queue.retry_after_ms.max(held_ms), ..queue }
    }

    /// How many writes of the turn may go now, from the first on.
    pub(crate) fn let_in<L: LogStore, S: StateMachine>(
        &mut self,
        replica: &mut Replica<L, S>,
        now: Nanos,
    ) -> usize {
        let pressure = self.write_pressure(replica);
        let rate = pressure.bytes_per_s().filter(|_| replica.raft.role() == Role::Leader);
        let pace = &mut self.admission.throttle.pace;
        pace.set(now, rate);
        let mut open = 0;
        for bytes in self.writes.turn_sizes() {
            if pace.open_at() > now {
                self.admission.throttle.held = Some((now, pressure.reason()));
                break;
            }
            pace.take(now, bytes as u64);
            open += 1;
        }
        open
    }

    /// Charges a write that another node has proposed to the pace.
    pub(crate) fn charge_pace<L: LogStore, S: StateMachine>(
        &mut self,
        replica: &Replica<L, S>,
        now: Nanos,
        bytes: usize,
    ) {
        let rate = self.write_pressure(replica).bytes_per_s();
        self.admission.throttle.pace.set(now, rate);
        self.admission.throttle.pace.take(now, bytes as u64);
    }

    /// No write is held any more, by the throttle.
    pub(crate) fn release_held<L: LogStore, S: StateMachine>(
        &mut self,
        replica: &mut Replica<L, S>,
        now: Nanos,
    ) {
        if let Some((since, reason)) = self.admission.throttle.held.take() {
            replica.machine.note_stall(reason, now.since(since));
            replica.rate_limited.held.note(now.since(since));
        }
    }

    /// When the turn wants to be proposed; `None`: there is none, or it waits until it is known who
    /// leads, or who may write.
    pub(crate) fn turn_due_at<L: LogStore, S: StateMachine>(
        &self,
        replica: &Replica<L, S>,
    ) -> Option<Nanos> {
        let wanted = self.writes.has_turn() && !self.holds_writes(replica);
        let held = self
            .admission
            .throttle
            .held
            .map(|_| self.admission.throttle.pace.open_at().plus(GROUP_NS));
        wanted.then(|| held.unwrap_or(Nanos::ZERO))
    }
}
