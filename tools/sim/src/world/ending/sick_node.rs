//! One sick node in a healthy cluster: in one run of `ONE_IN`, at the end.
//!
//! The operator writes at each node while the fault lasts. These rules must hold after a few
//! election timeouts:
//!
//! - `sick-node-sends-clients-away`: within two election timeouts, each node acknowledges the
//!   write, sends its clients away, or knows that it is cut off.
//! - `healthy-nodes-keep-clients`: at most one node sends its clients away or is cut off.
//! - `leadership-moves`: a leader that is far away or has lost a link hands over within a minute.

use crate::hooks::{Verdict, Violation};
use crate::shape::pick;
use crate::world::World;
use crate::world::operator::Errand;
use beachdb_base::Nanos;
use beachdb_env::Lane;
use beachdb_proto::{ErrorCode, Request, Response};

/// A node is sick in one of this many runs.
const ONE_IN: u64 = 3;
/// The time to notice a fault, and to elect another leader, in election timeouts.
const NOTICE_TIMEOUTS: u64 = 6;
/// A hung disk works again after this many election timeouts.
const HANG_TIMEOUTS: u64 = 40;
/// The cluster may have moved its leadership just before the fault.
const REST_NS: u64 = 70_000_000_000;
/// A broken link is noticed and dialed again within this time.
const RELINK_NS: u64 = 20_000_000_000;

/// The mark of a sick node that got rid of its clients.
pub const SENT_AWAY: &str = "sick node sent its clients away";
/// The mark of a leader that handed over because of its links.
pub const MOVED: &str = "leadership moved to a better connected voter";

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Sickness {
    HungDisk,
    Isolated,
    Mute,
    /// The link between the node and the leader is cut.
    CutLink,
    /// The leader is a fifth of an election timeout away.
    FarLeader,
}

impl World {
    /// All nodes have converged. Runs with slow links are skipped, because a large entry then
    /// stalls every node.
    pub(super) fn maybe_sick_node(&mut self) -> Verdict {
        use Sickness::{CutLink, FarLeader, HungDisk, Isolated, Mute};
        let nodes = self.machines.len();
        if nodes < 3 || self.shape.quality.bandwidth > 0 || !self.random.chance(1, ONE_IN) {
            return Ok(());
        }

        // Followers converge without a link between them, but a sick one needs that link to find
        // a better follower. A new member counts as linked during its first election timeout.
        self.run_until(self.now.plus(self.shape.election_timeout_ns))?;
        if !self.wait_for(RELINK_NS / (2 * self.shape.election_timeout_ns), Self::are_all_linked)? {
            let what = format!("some members exchange no pulses: {}", self.describe());
            return Err(Violation::new("liveness", what));
        }

        let Some(leader) = self.leader() else { return Ok(()) };
        let sickness = pick(&mut self.random, &[HungDisk, Isolated, Mute, CutLink, FarLeader]);
        let sick = match sickness {
            CutLink => (leader + 1) % nodes,
            FarLeader => leader,
            _ => (leader + self.random.below(2) as usize) % nodes,
        };
        self.note(format_args!("=== n{} is sick: {sickness:?}", sick + 1));
        self.infect(sickness, sick, leader);

        if matches!(sickness, CutLink | FarLeader) {
            self.await_move(sickness, leader)?;
        }
        self.check_clients(sickness)?;
        self.tcp.borrow_mut().paths.heal();
        Ok(())
    }

    /// Whether each node reports a recent round trip with every other member.
    fn are_all_linked(&self) -> bool {
        let timeout_ms = self.shape.election_timeout_ns / 1_000_000;
        let is_linked = |peer: &serde_json::Value| {
            peer["unanswered_ms"].as_u64().is_some_and(|ms| ms < timeout_ms)
        };
        self.machines.iter().all(|machine| {
            let Some(node) = machine.node() else { return false };
            let status = node.status(machine.clock.local(self.now));
            let peers = &serde_json::json!(status)["health"]["peers"];
            peers.as_array().is_some_and(|peers| peers.iter().all(is_linked))
        })
    }

    fn infect(&mut self, sickness: Sickness, sick: usize, leader: usize) {
        let timeout_ns = self.shape.election_timeout_ns;
        if sickness == Sickness::HungDisk {
            let until = self.now.plus(HANG_TIMEOUTS * timeout_ns);
            self.machines[sick].faults.hung_until[Lane::Log as usize] = until;
        }
        let paths = &mut self.tcp.borrow_mut().paths;
        for (from, to) in self.links(|from, to| from == sick || to == sick) {
            match sickness {
                Sickness::Isolated => paths.block(from, to, true),
                Sickness::Mute if from == sick => paths.block(from, to, true),
                Sickness::CutLink if from == leader || to == leader => paths.block(from, to, true),
                Sickness::FarLeader => paths.lengthen(from, to, timeout_ns / 5),
                _ => {}
            }
        }
    }

    fn await_move(&mut self, sickness: Sickness, leader: usize) -> Verdict {
        // An operator's choice stays while that leader reaches all voters. In a long run, each
        // other voter may already have handed over because of its own distance.
        let minutes = self.now.0 / 60_000_000_000;
        let may_stay = self.struck("transfer") > 0 || minutes + 2 >= self.machines.len() as u64;
        if sickness == Sickness::FarLeader && may_stay {
            self.tcp.borrow_mut().paths.heal();
            return Ok(());
        }

        let timeouts = REST_NS / (2 * self.shape.election_timeout_ns) + NOTICE_TIMEOUTS;
        if !self.wait_for(timeouts, |world| world.leader().is_some_and(|it| it != leader))? {
            let what =
                format!("{sickness:?}, but n{} still leads: {}", leader + 1, self.describe());
            return Err(Violation::new("leadership-moves", what));
        }
        self.marks.add(MOVED, 1);
        Ok(())
    }

    fn check_clients(&mut self, sickness: Sickness) -> Verdict {
        // An election takes a random time, and a hung disk shows only after a write.
        let timeout_ns = self.shape.election_timeout_ns;
        let mut served = 0;
        for _ in 0..HANG_TIMEOUTS / 2 {
            let next = self.now.plus(timeout_ns);
            served = if self.serves(self.leader().unwrap_or(0), next)? { served + 1 } else { 0 };
            self.run_until(next)?;
            if served == NOTICE_TIMEOUTS {
                break;
            }
        }
        self.check_each_node(sickness)
    }

    fn has_no_clients(&self, slot: usize) -> bool {
        self.machines[slot].node().is_some_and(|it| it.sends_clients_away() || it.is_cut_off())
    }

    fn check_each_node(&mut self, sickness: Sickness) -> Verdict {
        let patience_ns = 2 * self.shape.election_timeout_ns;
        let mut closed = 0;
        for slot in 0..self.machines.len() {
            if !self.has_no_clients(slot) && self.serves(slot, self.now.plus(patience_ns))? {
                continue;
            }
            // The others drop their links to a mute node one after the other. In between, it knows
            // no better follower, but is not cut off yet.
            if !self.has_no_clients(slot) {
                let reply = self.operator.probed.values().next_back();
                let what =
                    format!("{sickness:?}: n{} got {reply:?}: {}", slot + 1, self.describe());
                return Err(Violation::new("sick-node-sends-clients-away", what));
            }
            closed += 1;
        }
        if closed > 1 {
            let what = format!("{sickness:?}: {closed} nodes have no clients: {}", self.describe());
            return Err(Violation::new("healthy-nodes-keep-clients", what));
        }
        self.marks.add(SENT_AWAY, closed);
        Ok(())
    }

    /// Whether a node acknowledges a write before the deadline. Like a client, the operator retries
    /// a write that gets `BUSY`, because a healthy node may wait for a compaction.
    fn serves(&mut self, slot: usize, deadline: Nanos) -> Result<bool, Violation> {
        self.operator.probed.clear();
        let Some(conn) = self.ask(slot, Errand::Probe, 1, &Request::Register) else {
            return Ok(false);
        };

        while self.now < deadline {
            self.run_until(self.now.plus(self.shape.heartbeat_ns / 4))?;
            match self.operator.probed.get(&conn) {
                Some(Response::Error(error))
                    if error.code == ErrorCode::Busy && self.now < deadline =>
                {
                    return self.serves(slot, deadline);
                }
                Some(reply) => return Ok(matches!(reply, Response::Registered(_))),
                None => {}
            }
        }
        Ok(false)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::world::tests::{cluster, put};

    #[test]
    fn cluster_is_not_healthy_while_its_followers_lack_their_link() {
        let mut world = cluster(3);
        world.run_until(world.calm_at).unwrap();
        let leader = world.leader().unwrap();
        for (from, to) in world.links(|from, to| from != leader && to != leader) {
            world.tcp.borrow_mut().paths.block(from, to, true);
        }
        world.run_until(world.now.plus(5_000_000_000)).unwrap();
        world.tcp.borrow_mut().paths.heal();

        assert!(!world.are_all_linked());
        world.run_until(world.now.plus(RELINK_NS)).unwrap();
        assert!(world.are_all_linked());
    }

    #[test]
    fn mute_node_may_lose_its_links_one_after_the_other() {
        let mut world = cluster(3);
        world.run_until(world.calm_at).unwrap();
        let leader = world.leader().unwrap();
        let (sick, other) = ((leader + 1) % 3, (leader + 2) % 3);
        world.infect(Sickness::Mute, sick, leader);
        assert_eq!(world.wait_for(NOTICE_TIMEOUTS, |it| it.has_no_clients(sick)), Ok(true));

        world.infect(Sickness::CutLink, sick, other);
        assert_eq!(world.wait_for(NOTICE_TIMEOUTS, |it| !it.has_no_clients(sick)), Ok(true));
        world.infect(Sickness::Isolated, sick, leader);
        assert_eq!(world.check_each_node(Sickness::Mute), Ok(()));
    }

    #[test]
    fn node_serves_if_its_stall_ends_before_the_deadline() {
        // No flush ends, so the memtables fill up.
        let mut world = cluster(1);
        let end = world.now.plus(10_000_000_000);
        world.machines[0].faults.hung_until.fill(end);
        world.machines[0].faults.hung_until[Lane::Log as usize] = Nanos::ZERO;
        let bytes = world.shape.memtable_bytes;
        put(&mut world, 8, bytes);

        assert_eq!(world.serves(0, world.now.plus(1_000_000_000)), Ok(false));
        let reply = world.operator.probed.values().next();
        assert!(matches!(reply, Some(Response::Error(it)) if it.code == ErrorCode::Busy));
        assert_eq!(world.serves(0, end.plus(5_000_000_000)), Ok(true));
    }
}
