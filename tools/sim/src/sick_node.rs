//! One sick node in a healthy cluster: in one run of `ONE_IN`, at the end.
//!
//! The operator writes at each node while the fault lasts. These rules must hold after a few
//! election timeouts:
//!
//! - `sick-node-sends-clients-away`: each node either acknowledges the write within two election
//!   timeouts, sends its clients away, or knows that it is cut off.
//! - `healthy-nodes-keep-clients`: at most one node sends its clients away or is cut off.
//! - `leadership-moves`: a leader that is far away or has lost a link hands over within a minute.

use super::hooks::{SimNode, Verdict, Violation};
use super::shape::pick;
use super::world::{OPERATOR_CONN, World};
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

fn has_no_clients(node: &SimNode) -> bool {
    node.sends_clients_away() || node.is_cut_off()
}

impl World {
    /// All nodes have converged. Runs with slow links are skipped, because a large entry then
    /// stalls every node.
    pub(super) fn maybe_sick_node(&mut self) -> Verdict {
        use Sickness::{CutLink, FarLeader, HungDisk, Isolated, Mute};
        let nodes = self.core.slots.len();
        if nodes < 3 || self.core.shape.quality.bandwidth > 0 || !self.core.random.chance(1, ONE_IN)
        {
            return Ok(());
        }
        let Some(leader) = self.core.leader() else { return Ok(()) };
        let sickness = pick(&mut self.core.random, &[HungDisk, Isolated, Mute, CutLink, FarLeader]);
        let sick = match sickness {
            CutLink => (leader + 1) % nodes,
            FarLeader => leader,
            _ => (leader + self.core.random.below(2) as usize) % nodes,
        };
        self.core.note(format_args!("=== n{} is sick: {sickness:?}", sick + 1));
        // Without simulated connections, a link that was reported as lost needs a new handshake.
        (0..nodes).for_each(|slot| self.core.meet(slot));
        self.infect(sickness, sick, leader);

        if matches!(sickness, CutLink | FarLeader) {
            self.await_move(sickness, leader)?;
        }
        self.check_clients(sickness)?;
        self.core.net.heal();
        Ok(())
    }

    fn infect(&mut self, sickness: Sickness, sick: usize, leader: usize) {
        let core = &mut self.core;
        let timeout_ns = core.shape.election_timeout_ns;
        if sickness == Sickness::HungDisk {
            let until = core.now.plus(HANG_TIMEOUTS * timeout_ns);
            core.slots[sick].lanes[Lane::Log as usize].hung_until = until;
        }
        for (from, to) in core.links_of(sick) {
            match sickness {
                Sickness::Isolated => core.net.block(from, to, true),
                Sickness::Mute if from == sick => core.net.block(from, to, true),
                Sickness::CutLink if from == leader || to == leader => {
                    core.net.block(from, to, true)
                }
                Sickness::FarLeader => core.net.lengthen(from, to, timeout_ns / 5),
                _ => {}
            }
        }
    }

    fn await_move(&mut self, sickness: Sickness, leader: usize) -> Verdict {
        // An operator's choice stays while that leader reaches all voters. In a long run, each
        // other voter may already have handed over because of its own distance.
        let minutes = self.core.now.0 / 60_000_000_000;
        let may_stay = self.core.struck.contains_key("transfer")
            || minutes + 2 >= self.core.slots.len() as u64;
        if sickness == Sickness::FarLeader && may_stay {
            self.core.net.heal();
            return Ok(());
        }

        let timeouts = REST_NS / (2 * self.core.shape.election_timeout_ns) + NOTICE_TIMEOUTS;
        if !self.wait_for(timeouts, |world| world.core.leader().is_some_and(|it| it != leader))? {
            let what =
                format!("{sickness:?}, but n{} still leads: {}", leader + 1, self.describe());
            return Err(Violation::new("leadership-moves", what));
        }
        *self.core.struck.entry(MOVED).or_default() += 1;
        Ok(())
    }

    fn check_clients(&mut self, sickness: Sickness) -> Verdict {
        // An election takes a random time, and a hung disk shows only after a write.
        let timeout_ns = self.core.shape.election_timeout_ns;
        let mut served = 0;
        for _ in 0..HANG_TIMEOUTS / 2 {
            let next = self.core.now.plus(timeout_ns);
            served =
                if self.serves(self.core.leader().unwrap_or(0), next)? { served + 1 } else { 0 };
            self.run_until(next)?;
            if served == NOTICE_TIMEOUTS {
                break;
            }
        }

        let mut closed = 0;
        for slot in 0..self.core.slots.len() {
            if self.core.slots[slot].node().is_some_and(has_no_clients) {
                closed += 1;
            } else if !self.serves(slot, self.core.now.plus(2 * timeout_ns))? {
                let reply = &self.core.operator.last_reply;
                let what =
                    format!("{sickness:?}: n{} got {reply:?}: {}", slot + 1, self.describe());
                return Err(Violation::new("sick-node-sends-clients-away", what));
            }
        }
        if closed > 1 {
            let what = format!("{sickness:?}: {closed} nodes have no clients: {}", self.describe());
            return Err(Violation::new("healthy-nodes-keep-clients", what));
        }
        *self.core.struck.entry(SENT_AWAY).or_default() += closed;
        Ok(())
    }

    /// Whether a node acknowledges a write before the deadline. Like a client, the operator retries
    /// a write that gets `BUSY`, because a healthy node may wait for a compaction.
    fn serves(&mut self, slot: usize, deadline: Nanos) -> Result<bool, Violation> {
        let number = self.core.now.0;
        self.core.ask(slot, OPERATOR_CONN, number, &Request::Register);

        while self.core.now < deadline {
            self.run_until(self.core.now.plus(self.core.shape.heartbeat_ns / 4))?;
            match self.core.operator.last_reply.as_ref().filter(|(id, _)| *id == number) {
                Some((_, Response::Error(error)))
                    if error.code == ErrorCode::Busy && self.core.now < deadline =>
                {
                    return self.serves(slot, deadline);
                }
                Some((_, reply)) => return Ok(matches!(reply, Response::Registered(_))),
                None => {}
            }
        }
        Ok(false)
    }
}
