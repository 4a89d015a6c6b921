//! [`Throttle`]: slows down writers while flush and compaction lag, long before writes have to be
//! refused.
//!
//! ```text
//!  write ─▶ would it wait for more than a ──no──▶ turn ─▶ is the pace open? ──yes──▶ Raft
//!           second, or past its deadline?          ▲              │ no
//!                     │ yes                        └──────────────┘ wakes up when it is
//!                     ▼
//!             BUSY, with a time to retry
//! ```
//!
//! The [`Pressure`] sets the rate of writes. At 0 there is no limit. The rate then falls smoothly,
//! and at 1 new writes are refused. So a client sees slightly slower writes, and never seconds of
//! silence.
//!
//! # Whose pressure
//! The pressure is the higher one of the leader's own and that of its fastest quorum. Each reply to
//! an APPEND carries the follower's pressure. The quorum consists of the voters with the lowest
//! pressure that make a majority with the leader. Only voters that replied within an election
//! timeout count. So a majority never lags without limit. A single slow replica (two of five) slows
//! no writes: it lags, and catches up by a snapshot. Followers alone never stop writes. If they are
//! slower than the rate at a pressure of 1, the limit on uncommitted bytes refuses writes.
//!
//! # Invariants
//! - Nothing sleeps: [`Node::next_wakeup`](crate::Node::next_wakeup) names the time. Writes leave
//!   in the order of their arrival. A write whose deadline passes meanwhile is answered as not
//!   applied.
//! - Reads, heartbeats, replication, and changes of members are not throttled. Changes of users
//!   are, in their order, and only their deadline limits their wait.
//! - Only a leader holds writes for the pace, and a node that stops proposes all of them. Forwarded
//!   writes are not held here. They are charged to the pace at once, and their node pauses until
//!   the local writes have had their turn.

use super::checks::whole_ms;
use crate::replica::Replica;
use crate::replica::pace::Pace;
use crate::requests::admission::BusyReason;
use crate::requests::context::Context;
use beachdb_base::limits::MAX_MEMBERS;
use beachdb_base::{Nanos, ReplicaId, Term};
use beachdb_engine::{MAX_WRITE_STALL_NS, Pressure, StallReason, WriteState};
use beachdb_proto as proto;
use beachdb_proto::{Opcode, Refusal};
use std::collections::BTreeMap;

/// Throttled writes wait this much longer, so that they form a group. A sync for each one would
/// cost more than the wait.
const GROUP_NS: u64 = 1_000_000;
/// The shortest time to retry during a stall, when the client waits for a flush or a compaction.
pub(crate) const STALL_RETRY_MS_MIN: u32 = 50;

/// The pace of writes, and the followers' pressure.
#[derive(Debug, Default)]
pub(crate) struct Throttle {
    pace: Pace,
    /// Since when writes of the turn are held, and for what.
    held: Option<(Nanos, StallReason)>,
    /// The last pressure of each follower, and when it was reported.
    reports: BTreeMap<ReplicaId, (Nanos, u8)>,
    /// The pressure of the fastest quorum without the leader.
    followers: Pressure,
}

impl Throttle {
    /// A term begins or ends in which this node leads.
    pub fn forget_followers(&mut self) {
        self.reports.clear();
        self.followers = Pressure::default();
    }

    /// Refuses a write of `bytes` that would wait too long, with a time to retry. `ahead` is the
    /// bytes of the writes that wait before it.
    pub fn check(
        &self,
        cx: &mut Context,
        opcode: Opcode,
        deadline: Nanos,
        bytes: usize,
        ahead: usize,
    ) -> Result<(), Refusal> {
        let wait_ns = self.held_ns(&cx.replica, cx.now, ahead);
        // All others are refused, so an operator waits for little more than the limit, and the few
        // bytes do no harm in a stall.
        let is_operator = opcode == Opcode::Admin;
        let is_stalled = cx.replica.machine().write_state() == WriteState::Stalled && !is_operator;
        let may_wait = wait_ns <= MAX_WRITE_STALL_NS || is_operator;
        let is_in_time = may_wait && cx.now.plus(wait_ns) < deadline;
        if !is_stalled && (wait_ns == 0 || is_in_time) {
            return Ok(());
        }
        // By then, the pace would admit this write, too.
        let ms = whole_ms(wait_ns + self.pressure(&cx.replica).ns_for(bytes as u64));
        let (reason, least, message) = if is_stalled {
            let message = "writes wait for a flush or a compaction".to_owned();
            (BusyReason::Stall, STALL_RETRY_MS_MIN, message)
        } else {
            let cause = match self.pressure(&cx.replica).reason() {
                StallReason::Space => "old versions crowd the disk",
                _ => "flush and compaction lag",
            };
            let message = format!("{ahead} bytes of writes are waiting, because {cause}");
            (BusyReason::Pace, 1, message)
        };
        Err(cx.admission.busy(proto::Effect::NotApplied, reason, ms.max(least), message))
    }

    /// A follower answered an APPEND of `term`.
    pub fn follower_reported(
        &mut self,
        cx: &mut Context,
        from: ReplicaId,
        term: Term,
        pressure: u8,
    ) {
        if !cx.replica.leads() || term != cx.replica.raft().term() {
            return;
        }
        let reports = &mut self.reports;
        reports.insert(from, (cx.now, pressure));
        // A report without pressure cannot raise the result.
        if pressure == 0
            && self.followers == Pressure::of_followers(0)
            && reports.len() <= MAX_MEMBERS
        {
            return;
        }

        let members = cx.replica.raft().membership();
        let timeout_ns = cx.replica.config().raft.election_timeout_ns;
        reports.retain(|of, (at, _)| members.is_voter(*of) && cx.now.since(*at) < timeout_ns);
        let mut pressures: Vec<u8> = reports.values().map(|(_, pressure)| *pressure).collect();
        pressures.sort_unstable();
        // This many followers make a majority with the leader.
        pressures.truncate(members.voter_count() / 2);
        self.followers = Pressure::of_followers(pressures.pop().unwrap_or(0));
    }

    /// How much writers are slowed down.
    pub fn pressure(&self, replica: &Replica) -> Pressure {
        let own = replica.pressure();
        // A node that is alone is a majority, and receives no replies that could change the last
        // value. Each write asks, so the voters are counted only if it matters.
        let is_alone = || replica.raft().membership().voter_count() <= 1;
        if self.followers.value() <= own.value() || is_alone() { own } else { self.followers }
    }

    /// How long a write would be held that arrives now, after `ahead` bytes of others.
    pub fn held_ns(&self, replica: &Replica, now: Nanos, ahead: usize) -> u64 {
        let pressure = self.pressure(replica);
        if pressure.bytes_per_s().is_none() {
            return 0;
        }
        let ahead = pressure.ns_for(ahead as u64);
        self.pace.open_at().since(now).saturating_add(ahead)
    }

    /// How many of the turn's first writes may be proposed now.
    pub fn let_in(&mut self, cx: &mut Context, sizes: impl Iterator<Item = usize>) -> usize {
        let pressure = self.pressure(&cx.replica);
        let rate = pressure.bytes_per_s().filter(|_| cx.replica.leads());
        let pace = &mut self.pace;
        pace.set(cx.now, rate);
        let mut open = 0;
        for bytes in sizes {
            if pace.open_at() > cx.now {
                self.held = Some((cx.now, pressure.reason()));
                break;
            }
            pace.take(cx.now, charged_bytes(pressure, bytes));
            open += 1;
        }
        open
    }

    /// Charges a write that another node has proposed to the pace.
    pub fn charge(&mut self, cx: &Context, bytes: usize) {
        let pressure = self.pressure(&cx.replica);
        self.pace.set(cx.now, pressure.bytes_per_s());
        self.pace.take(cx.now, charged_bytes(pressure, bytes));
    }

    /// Ends the throttle's hold on writes, and records its duration.
    pub fn release(&mut self, cx: &mut Context) {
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

/// The part of a write that counts against the pace. The rate for space can be so low that one
/// large write would get all others refused for seconds, including the deletes that free space.
fn charged_bytes(pressure: Pressure, bytes: usize) -> u64 {
    match (pressure.reason(), pressure.bytes_per_s()) {
        (StallReason::Space, Some(rate)) => (bytes as u64).min(rate / 2),
        _ => bytes as u64,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_large_write_on_a_crowded_disk_gets_no_other_refused() {
        let pressure = Pressure::for_space(1 << 20);
        let mut pace = Pace::new(pressure.bytes_per_s());
        pace.take(Nanos::ZERO, charged_bytes(pressure, 8 << 20));
        assert!((1..MAX_WRITE_STALL_NS).contains(&pace.open_at().0), "{pace:?}");
    }
}
