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
//! - Nothing sleeps: [`Node::next_wakeup`](crate::Node::next_wakeup) names the time. Writes leave in the order in which they
//!   came, and one whose deadline passes meanwhile is answered: nothing was done for it.
//! - Reads, heartbeats, replication, and changes of members do not pass here. Changes of users do,
//!   in their order; for how long they may wait only their deadline says.
//! - Only a leader holds writes for the pace, and a node that stops proposes all it has. The writes
//!   of other nodes are not held here: they are charged to the pace at once, and their node pauses
//!   until the writes that wait here have had their turn.

use crate::replica::Replica;
use crate::replica::machine::MachineState;
use crate::replica::pace::Pace;
use crate::replica::state_machine::StateMachine;
use crate::requests::admission::{Arrival, BusyReason};
use crate::requests::context::Context;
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

/// The pace of writes, and the followers' pressure.
#[derive(Debug, Default)]
pub(crate) struct Throttle {
    pace: Pace,
    /// Since when writes of the turn are held, and for what.
    held: Option<(Nanos, StallReason)>,
    /// The last pressure of each follower, and when it was reported.
    reports: BTreeMap<ReplicaId, (Nanos, u8)>,
    /// Of the fastest quorum without the leader.
    followers: Pressure,
}

impl Throttle {
    /// A term begins or ends in which this node leads.
    pub fn forget_followers(&mut self) {
        self.reports.clear();
        self.followers = Pressure::default();
    }

    /// Refuses a write of `bytes` that would wait too long, and says for how long. `ahead`: the bytes of the writes that wait before it.
    pub fn check(
        &self,
        cx: &mut Context<impl LogStore, impl MachineState>,
        arrival: &Arrival,
        bytes: usize,
        ahead: usize,
    ) -> Result<(), Response> {
        let wait_ns = self.held_ns(&cx.replica, cx.now, ahead);
        // All others are refused, so an operator waits for little more than the limit, and the few
        // bytes do no harm in a stall.
        let is_operator = arrival.opcode == Opcode::Admin;
        let is_stalled = cx.replica.machine().room() == WriteRoom::Stalled && !is_operator;
        let may_wait = wait_ns <= MAX_WRITE_STALL_NS || is_operator;
        let is_in_time = may_wait && cx.now.plus(wait_ns) < arrival.deadline;
        if !is_stalled && (wait_ns == 0 || is_in_time) {
            return Ok(());
        }
        // By then it could go, too.
        let ms = (wait_ns + self.pressure(&cx.replica).ns_for(bytes as u64)).div_ceil(1_000_000);
        let ms = u32::try_from(ms).unwrap_or(u32::MAX);
        let (reason, least, message) = if is_stalled {
            (
                BusyReason::Stall,
                STALL_RETRY_MS_MIN,
                "writes wait for a flush or a compaction".to_owned(),
            )
        } else {
            let message =
                format!("{ahead} bytes of writes are waiting, because flush and compaction lag");
            (BusyReason::Pace, 1, message)
        };
        Err(cx.admission.busy(proto::Effect::NotApplied, reason, ms.max(least), message))
    }

    /// A follower answered an APPEND of `term`.
    pub fn follower_reported(
        &mut self,
        cx: &mut Context<impl LogStore, impl MachineState>,
        from: ReplicaId,
        term: Term,
        pressure: u8,
    ) {
        if cx.replica.raft().role() != Role::Leader || term != cx.replica.raft().term() {
            return;
        }
        let reports = &mut self.reports;
        reports.insert(from, (cx.now, pressure));
        let members = cx.replica.raft().membership();
        let timeout_ns = cx.replica.config().raft.election_timeout_ns;
        reports.retain(|of, (at, _)| members.is_voter(*of) && cx.now.since(*at) < timeout_ns);
        let mut pressures: Vec<u8> = reports.values().map(|(_, pressure)| *pressure).collect();
        pressures.sort_unstable();
        // So many make a majority with the leader.
        pressures.truncate(members.voter_count() / 2);
        self.followers = Pressure::of_followers(pressures.pop().unwrap_or(0));
    }

    /// How much writers are slowed down.
    pub fn pressure(&self, replica: &Replica<impl LogStore, impl MachineState>) -> Pressure {
        let own = replica.machine().pressure();
        // A node that is alone is a majority, and receives no replies that could change the last
        // value.
        if replica.raft().membership().voter_count() > 1 { own.max(self.followers) } else { own }
    }

    /// How long a write would be held that arrives now, after `ahead` bytes of others.
    pub fn held_ns(
        &self,
        replica: &Replica<impl LogStore, impl MachineState>,
        now: Nanos,
        ahead: usize,
    ) -> u64 {
        let pressure = self.pressure(replica);
        if pressure.bytes_per_s().is_none() {
            return 0;
        }
        let ahead = pressure.ns_for(ahead as u64);
        self.pace.open_at().since(now).saturating_add(ahead)
    }

    /// How many writes of the turn may go now, from the first on.
    pub fn let_in(
        &mut self,
        cx: &mut Context<impl LogStore, impl MachineState>,
        sizes: impl Iterator<Item = usize>,
    ) -> usize {
        let pressure = self.pressure(&cx.replica);
        let rate = pressure.bytes_per_s().filter(|_| cx.replica.raft().role() == Role::Leader);
        let pace = &mut self.pace;
        pace.set(cx.now, rate);
        let mut open = 0;
        for bytes in sizes {
            if pace.open_at() > cx.now {
                self.held = Some((cx.now, pressure.reason()));
                break;
            }
            pace.take(cx.now, bytes as u64);
            open += 1;
        }
        open
    }

    /// Charges a write that another node has proposed to the pace.
    pub fn charge(&mut self, cx: &Context<impl LogStore, impl MachineState>, bytes: usize) {
        let rate = self.pressure(&cx.replica).bytes_per_s();
        self.pace.set(cx.now, rate);
        self.pace.take(cx.now, bytes as u64);
    }

    /// No write is held any more, by the throttle.
    pub fn release(&mut self, cx: &mut Context<impl LogStore, impl MachineState>) {
        if let Some((since, reason)) = self.held.take() {
            cx.replica.machine().note_stall(reason, cx.now.since(since));
            cx.admission.overload.held(cx.now.since(since));
        }
    }

    /// When the writes of the turn may be proposed.
    pub fn due_at(&self) -> Nanos {
        self.held.map_or(Nanos::ZERO, |_| self.pace.open_at().plus(GROUP_NS))
    }
}
