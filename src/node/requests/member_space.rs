//! [`MemberSpace`]: the disk space of the other members, against which the leader checks each put.
//!
//! A follower drops a put for which it has no space. If the majority needs that follower, the put
//! blocks all later entries, even the deletes that could free some. So it must not enter the log.
//!
//! Invariants:
//! - A put is refused only if a voter has recently reported too little space, and the voters with
//!   space do not form a majority. Silence alone causes no refusal.
//! - A member whose pulse does not report its free space counts as having enough.
//! - Each pulse replaces the sender's last report, so a refusal ends with its cause.

use crate::replica::Replica;
use crate::replica::disk::space::LARGE_WRITE_BYTES;
use beachdb_base::limits::DEFAULT_DEADLINE_MS;
use beachdb_base::{LogIndex, Nanos, NodeId, ReplicaId};
use beachdb_proto::Pulse;
use beachdb_raft::LogView;
use std::collections::BTreeMap;

/// A voter that has been silent for this long is not expected back before a write's deadline.
const GONE_NS: u64 = DEFAULT_DEADLINE_MS * 1_000_000;
/// The followers make space for a refused put for this long. They need a few seconds to give up all
/// space that they can.
const WANTED_NS: u64 = 10_000_000_000;

/// The last report of each other member.
#[derive(Debug, Default)]
pub(crate) struct MemberSpace {
    reports: BTreeMap<ReplicaId, Report>,
    /// When the first pulse arrived. A member that has sent none has been silent since then.
    first_at: Option<Nanos>,
    /// The largest put that was recently refused, and until when it counts.
    wanted: (u64, Nanos),
}

#[derive(Debug)]
struct Report {
    at: Nanos,
    /// The report is fresh for this long. A member with a long election timeout pulses rarely.
    fresh_ns: u64,
    space_bytes: u64,
    /// The member has applied at least this many of the bytes that this node has logged.
    covered_bytes: u64,
    /// An entry, and the value of `covered_bytes` after the member has applied it.
    next: (LogIndex, u64),
}

/// Why the majority cannot take a put. It names a voter without space.
#[derive(Debug)]
pub(crate) enum Shortage {
    /// The space may suffice after the writes in flight are flushed, or when a voter is back.
    Passing(NodeId),
    /// The voter needs more space.
    Lasting(NodeId),
}

const fn timeout_ns(replica: &Replica) -> u64 {
    replica.config().raft.election_timeout_ns
}

impl Report {
    /// Whether it has space for `bytes`, after the entries that it had not applied yet.
    fn has_space_after_log(&self, replica: &Replica, bytes: u64) -> bool {
        replica.space.all_logged_bytes() - self.covered_bytes + bytes <= self.space_bytes
    }
}

impl MemberSpace {
    pub fn receive(&mut self, now: Nanos, replica: &Replica, from: ReplicaId, pulse: &Pulse) {
        let members = replica.raft().membership();
        self.reports.retain(|id, _| members.replica(*id).is_some());
        if members.replica(from).is_none() {
            return;
        }
        self.first_at.get_or_insert(now);

        let end @ (last, logged) = (replica.log().last().0, replica.space.all_logged_bytes());
        let (covered_bytes, next) = match self.reports.get(&from) {
            Some(old) if pulse.applied < last && pulse.applied < old.next.0 => {
                (old.covered_bytes, old.next)
            }
            Some(old) if pulse.applied < last => (old.next.1, end),
            _ => (logged, end),
        };
        let space_bytes = pulse.free_space.map_or(u64::MAX, |space| space.bytes);
        let fresh_ns = timeout_ns(replica).max(pulse.election_timeout_ns.unwrap_or(0));
        self.reports.insert(from, Report { at: now, fresh_ns, space_bytes, covered_bytes, next });
    }

    /// Records a refused put of `bytes`. Small puts are ignored, because a follower without space
    /// for one is already freeing space.
    pub const fn note_refusal(&mut self, now: Nanos, bytes: usize) {
        if bytes >= LARGE_WRITE_BYTES && bytes as u64 >= self.wanted_bytes(now) {
            self.wanted = (bytes as u64, now.plus(WANTED_NS));
        }
    }

    /// The size of the put for which the followers should make space; 0 if there is none.
    pub const fn wanted_bytes(&self, now: Nanos) -> u64 {
        if now.0 < self.wanted.1.0 { self.wanted.0 } else { 0 }
    }

    /// Checks a put of `bytes`. `ahead` is the bytes that are proposed before it.
    pub fn shortage(
        &self,
        now: Nanos,
        replica: &Replica,
        ahead: usize,
        bytes: usize,
    ) -> Option<Shortage> {
        let all_bytes = (replica.raft().uncommitted_bytes() + ahead + bytes) as u64;
        let lacks_space = |report: &Report| !report.has_space_after_log(replica, all_bytes);
        if !self.reports.values().any(lacks_space) || !replica.leads() {
            return None;
        }

        let node = self.needed_voter(now, replica, 0, lacks_space)?;
        let is_full = |report: &Report| report.space_bytes < bytes as u64;
        let full = self.needed_voter(now, replica, GONE_NS, is_full);
        Some(full.map_or(Shortage::Passing(node), Shortage::Lasting))
    }

    /// Returns a voter that `lacks_space`, if the voters with space do not form a majority. An
    /// unreachable voter counts as having space until it has been silent for `patience_ns`.
    fn needed_voter(
        &self,
        now: Nanos,
        replica: &Replica,
        patience_ns: u64,
        lacks_space: impl Fn(&Report) -> bool,
    ) -> Option<NodeId> {
        // A saturated link delays the pulses.
        let replies = |voter: ReplicaId| {
            replica.raft().status().followers.iter().any(|it| it.replica == voter && it.recent)
        };

        let (mut voters, mut with_space, mut lacking) = (0, 0, None);
        for voter in replica.raft().membership().voters() {
            voters += 1;
            let report = self.reports.get(&voter);
            let silent_ns = now.since(report.map(|it| it.at).or(self.first_at).unwrap_or(now));
            let is_linked = replica.peers().is_linked(voter);

            match report.filter(|it| is_linked && silent_ns < it.fresh_ns) {
                Some(report) if lacks_space(report) => lacking = Some(voter.node),
                Some(_) => with_space += 1,
                None if voter == replica.id() || silent_ns < patience_ns => with_space += 1,
                None if is_linked && replies(voter) => with_space += 1,
                // Its link may be back soon, and a put would then still be in the log.
                None if silent_ns < GONE_NS && report.is_some_and(&lacks_space) => {
                    lacking = Some(voter.node);
                }
                None => {}
            }
        }
        lacking.filter(|_| with_space <= voters / 2)
    }
}
