//! Links on which bytes take their time, in one world of eight: messages leave one behind the
//! other, and heartbeats wait behind a large one.
//!
//! ```text
//!  sent ─► the delay, and what was sent before it ─► a part, every 10 ms: `Event::PartArrived`
//!                                                 ─► the last byte: `Event::Peer`
//! ```
//!
//! Real large entries would make runs slow, so one in [`LARGE_EVERY`] counts as if it were of the
//! largest size. It takes three election timeouts: no follower waits that long for a leader that it
//! does not hear. For all the others there is more than enough room.
//!
//! Invariants: nothing overtakes on such a link. What is under way when the link is blocked, or
//! when one of its ends dies, is lost.
//!
//! What it does not do: heartbeats do not overtake entries that wait to be sent, as they do in
//! `server::peers::link`, and pieces of snapshots, which have a connection of their own, take no
//! time.

use super::hooks::SimNode;
use super::links::LinkEvent;
use super::slot::Item;
use super::world::{Core, What};
use beachdb_base::batch::BATCH_HEADER_BYTES;
use beachdb_base::limits::MAX_VALUE_BYTES;
use beachdb_base::{Nanos, ReplicaId};
use beachdb_raft::message::Body;
use beachdb_raft::{Entry, LogView as _, Message};

/// The entries with these indexes are large.
pub const LARGE_EVERY: u64 = 500;
/// So large.
const LARGE_BYTES: u64 = MAX_VALUE_BYTES as u64;
/// The receiver learns about the parts of longer messages, as in `server::peers::link` …
const TOLD_ABOVE_BYTES: u64 = 64 << 10;
/// … and this often.
const TOLD_EVERY_NS: usize = 10_000_000;

/// The mark of a part of a large entry that arrived before the whole.
pub const PART_ARRIVED: &str = "part of a large entry arrived";

/// Bytes a second, in a world with such links: 11 to 45 Mbit/s.
#[must_use]
pub const fn scarce(election_timeout_ns: u64) -> u64 {
    LARGE_BYTES * 1_000_000_000 / (3 * election_timeout_ns)
}

/// About how many bytes a message is on its connection.
fn bytes_of(message: &Message) -> u64 {
    let entry_bytes = |entry: &Entry| {
        // With its no-op a new leader says that it leads: that is never large.
        let is_no_op = entry.payload.len() <= BATCH_HEADER_BYTES + 1;
        let is_large = entry.index.0.is_multiple_of(LARGE_EVERY) && !is_no_op;
        if is_large { LARGE_BYTES } else { 32 + entry.payload.len() as u64 }
    };
    match &message.body {
        Body::Append(append) => 128 + append.entries.iter().map(entry_bytes).sum::<u64>(),
        Body::Propose(proposal) => {
            128 + proposal.batches.iter().map(|batch| 16 + batch.len() as u64).sum::<u64>()
        }
        Body::Snapshot(_) => 0,
        _ => 128,
    }
}

/// The link on which something is under way: from, to.
fn link_of(what: &What) -> Option<(usize, usize)> {
    let message = match what {
        What::Part { from, to } => return Some((*from, *to)),
        What::Deliver { message, .. } | What::Link(LinkEvent::Message { message, .. }) => message,
        _ => return None,
    };
    let slot = |replica: ReplicaId| replica.node.0 as usize - 1;
    Some((slot(message.from), slot(message.to)))
}

impl Core {
    /// When a message that is sent now arrives: never, once, or twice. Of a large one parts arrive
    /// before.
    pub(super) fn route(
        &mut self,
        from: usize,
        to: usize,
        message: &Message,
    ) -> [Option<Nanos>; 2] {
        let bytes = bytes_of(message);
        let arrivals =
            self.net.route(self.now, self.layout.machine(from), self.layout.machine(to), bytes);
        if let Some(film) = &mut self.film {
            film.sent(from, message, arrivals[0].is_none());
        }
        if bytes > TOLD_ABOVE_BYTES {
            let takes = self.net.normal().time_of(bytes);
            for at in arrivals.into_iter().flatten() {
                for after in (0..takes).step_by(TOLD_EVERY_NS) {
                    self.at(Nanos(at.0 - takes + after), What::Part { from, to });
                }
            }
        }
        arrivals
    }

    /// A part of a large message has arrived.
    pub(super) fn part_arrives(&mut self, from: usize, to: usize) {
        *self.struck.entry(PART_ARRIVED).or_default() += 1;
        let replica = self.slots[from].replica;
        self.give(to, Item::PartArrived(replica));
    }

    /// How long the large entries of the longest log are on their way, one after the other, and one
    /// more that is written meanwhile.
    pub(super) fn log_takes(&self) -> u64 {
        let logs = self.slots.iter().filter_map(|s| s.node()).map(SimNode::log);
        let entries = logs.map(|log| log.last().0.next().0 - log.first_index().0).max();
        let large = entries.unwrap_or(0) / LARGE_EVERY + 1;
        self.net.normal().time_of(large * LARGE_BYTES)
    }

    /// The connections on these links break, where bytes take their time.
    pub(super) fn cut(&mut self, links: &[(usize, usize)]) {
        if self.net.normal().bandwidth == 0 {
            return;
        }
        self.forget(|what| link_of(what).is_some_and(|link| links.contains(&link)));
        for (from, to) in links {
            self.net.free(*from, *to);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shape::RunOptions;
    use crate::steady;
    use crate::world::World;

    /// Three nodes without faults, on links of which this seed has made slow ones.
    fn slow() -> World {
        World::new(&RunOptions::given(9, 3, 1.0), Some(Vec::new()), steady::harness, false)
    }

    /// Each part of a large entry counts as a heartbeat, so the leader keeps its role on a slow
    /// network.
    /// Guarantee: N7
    #[test]
    fn a_large_entry_on_a_slow_link_deposes_nobody() {
        let mut world = slow();
        let mut lead_at = |ms| {
            assert_eq!(world.run_until(Nanos::from_millis(ms)), Ok(()));
            // The guarantee allows a handover, which this test could not distinguish.
            let nodes = world.core.slots.iter_mut().filter_map(|slot| slot.host.node_mut());
            nodes.for_each(|node| node.watch_health(false));
            let leader = world.core.leader_node();
            leader.map(|node| (node.replica(), node.raft().term()))
        };
        lead_at(500);
        let before = lead_at(5_000);
        assert!(before.is_some());
        assert_eq!(lead_at(20_000), before);
        assert!(world.core.struck.get(PART_ARRIVED) > Some(&300), "{:?}", world.core.struck);
    }

    #[test]
    fn a_broken_connection_loses_what_is_under_way() {
        let mut world = slow();
        for to in [1, 2] {
            world.core.at(Nanos(1), What::Part { from: 0, to });
        }
        world.core.cut(&[(0, 1)]);
        assert_eq!(world.run_until(Nanos(1)), Ok(()));
        assert_eq!(world.core.struck.get(PART_ARRIVED), Some(&1));
    }
}
