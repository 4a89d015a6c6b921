//! Large entries on slow links, in one world of eight.
//!
//! Such an entry takes longer than any follower waits for a leader that it does not hear. Its
//! condition fails, so it burdens the links and the logs, but not the tiny sstables.

use super::World;
use super::operator::Errand;
use beachdb_base::SequenceNumber;
use beachdb_base::batch::{BatchRef, WriteBatch};
use beachdb_base::conditions::Expect;
use beachdb_proto::{Opcode, Request};

/// The bytes that a slow link carries in a second.
pub const SCARCE_BANDWIDTH: u64 = 192 << 10;
/// The operator writes a large entry in one of this many checks of the cluster.
const LARGE_ONE_IN: u64 = 100;

impl World {
    pub(super) fn perhaps_write_large(&mut self, leader: usize) {
        if self.shape.quality.bandwidth > 0
            && !self.is_calm()
            && self.random.chance(1, LARGE_ONE_IN)
        {
            self.write_large(leader);
        }
    }

    pub(super) fn write_large(&mut self, slot: usize) {
        let bytes = SCARCE_BANDWIDTH * (self.shape.election_timeout_ns * 5 / 2) / 1_000_000_000;
        let mut batch = WriteBatch::new();
        batch.require(b"large", Expect::Seq(SequenceNumber(1))).expect("within the limits");
        batch.put(b"large", &vec![1; bytes as usize]).expect("within the limits");
        let batch = BatchRef::of_valid(batch.as_bytes());
        self.ask(slot, Errand::Load, 1, &Request::Write { opcode: Opcode::Write, batch });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::marks::{CHECK_QUORUM, PART_ARRIVED, PRE_VOTE_REFUSED};
    use crate::hooks::Marks;
    use crate::shape::{RunOptions, shape_of};

    /// Each part of a large entry counts as a heartbeat.
    /// Guarantee: N7
    #[test]
    fn a_large_entry_on_a_slow_link_deposes_nobody() {
        let mut options = (1..).map(|seed| RunOptions::given(seed, 3, 0.0));
        let options = options.find(|it| shape_of(it).quality.bandwidth > 0).unwrap();
        let mut world = World::new(&options, Vec::new(), false, None).with_one_cluster();
        // The guarantee allows a handover, which this test could not distinguish.
        world.machines.iter_mut().for_each(|machine| machine.flags.moves_leader = false);
        // With a tiny limit, the writes of the other clients could get the large one refused.
        world.shape.max_uncommitted_bytes = 64 << 20;
        let state_after = |world: &mut World, timeouts: u64| {
            world.run_until(world.now.plus(timeouts * world.shape.election_timeout_ns)).unwrap();
            let mut marks = Marks::default();
            world.rules().add_marks(&mut marks);
            let doubts = marks.get(CHECK_QUORUM) + marks.get(PRE_VOTE_REFUSED);
            ((world.leader_node().unwrap().raft().term(), doubts), marks.get(PART_ARRIVED))
        };

        let (before, _) = state_after(&mut world, 4);
        world.write_large(world.leader().unwrap());
        let (after, parts) = state_after(&mut world, 3);
        assert_eq!(after, before);
        assert!(parts > 50, "{parts}");
    }
}
