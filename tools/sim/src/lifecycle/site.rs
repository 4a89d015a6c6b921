//! [`Site`]: the machines as the operator sees them.
//!
//! A task is a plain function. The world runs whenever that function waits. Each wait names a
//! rule, which is broken if the wait outlasts the faults by [`LIVENESS_TIMEOUTS`].

use super::judge::SharedJudge;
use super::restores::Backup;
use super::wall_clock::WallClock;
use super::{Task, Tools, broken};
use crate::ending::LIVENESS_TIMEOUTS;
use crate::flags::peer_address;
use crate::hooks::{Marks, SimNode, StopKind, Verdict, Violation};
use crate::operator::{node_of, slot_of};
use crate::shape::pick;
use crate::slot::{CLUSTER, Item, Slot};
use crate::world::{OPERATOR_CONN, World};
use beachdb_base::batch::{BatchRef, WriteBatch};
use beachdb_base::txn::Txn;
use beachdb_base::{ClusterUid, Nanos};
use beachdb_env::sim::SimRandom;
use beachdb_node::testing::internal::newest_leader;
use beachdb_node::{Bootstrap, NodeState};
use beachdb_proto::internal::SurveyReply;
use beachdb_proto::{AdminRequest, Request, Response};

/// The time between two checks of a condition.
const POLL_MS: u64 = 20;
/// The pause after each command.
const COMMAND_PAUSE_MS: u64 = 100;

/// The world, and what the operator remembers.
pub struct Site {
    pub world: World,
    pub judge: SharedJudge,
    pub random: SimRandom,
    pub wall_clock: WallClock,
    pub marks: Marks,
    pub tools: Tools,
    /// The cluster that the operator maintains.
    pub cluster: ClusterUid,
    pub cluster_name: &'static str,
    /// The slots that should be its voters, oldest first.
    pub members: Vec<usize>,
    /// Oldest first.
    pub backups: Vec<Backup>,
    last_number: u64,
}

impl Site {
    /// No node runs until the operator starts it.
    pub fn new(mut world: World, judge: SharedJudge) -> Self {
        world.core.operator.rests = true;
        for slot in &mut world.core.slots {
            slot.held_down = true;
        }

        Self {
            random: world.core.random.fork(),
            world,
            judge,
            wall_clock: WallClock::default(),
            marks: Marks::default(),
            tools: Tools::Native,
            cluster: ClusterUid::NONE,
            cluster_name: CLUSTER,
            members: Vec::new(),
            backups: Vec::new(),
            last_number: 1,
        }
    }

    /// A new number for a request, a port, or a directory.
    pub const fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    pub fn slot(&self, slot: usize) -> &Slot {
        &self.world.core.slots[slot]
    }

    pub fn node(&self, slot: usize) -> Option<&SimNode> {
        self.slot(slot).node()
    }

    pub fn node_mut(&mut self, slot: usize) -> Option<&mut SimNode> {
        self.world.core.slots[slot].host.node_mut()
    }

    pub fn survey(&mut self, slot: usize) -> Option<SurveyReply> {
        let now = self.slot(slot).host.env().clock.now();
        Some(self.node_mut(slot)?.survey(now))
    }

    pub fn state(&self, slot: usize) -> Option<NodeState> {
        self.node(slot).map(SimNode::state)
    }

    pub fn address(&self, slot: usize) -> String {
        self.slot(slot).flags.peer_address.clone()
    }

    /// The slot and the node of the cluster's newest leader.
    pub fn leader(&self) -> Option<(usize, &SimNode)> {
        let nodes = self.world.core.slots.iter().filter_map(Slot::node);
        let leader = newest_leader(nodes.filter(|node| node.cluster() == self.cluster))?;
        Some((slot_of(leader), leader))
    }

    pub fn any_member(&mut self) -> usize {
        pick(&mut self.random, &self.members)
    }

    /// A machine that is not a member. An old member may still run on it.
    pub fn any_spare(&mut self) -> Option<usize> {
        let slots = 0..self.world.core.slots.len();
        let spares: Vec<usize> = slots.filter(|slot| !self.members.contains(slot)).collect();
        if spares.is_empty() {
            return None;
        }
        Some(pick(&mut self.random, &spares))
    }

    /// `--initial-cluster` with the current addresses of these slots.
    pub fn list(&self, slots: &[usize]) -> Bootstrap {
        Bootstrap::Initial(slots.iter().map(|slot| (node_of(*slot), self.address(*slot))).collect())
    }

    /// Starts a stopped node with new flags.
    pub fn start(&mut self, slot: usize, bootstrap: Bootstrap) -> Verdict {
        self.world.core.note(format_args!("=== n{} gets {bootstrap:?}", slot + 1));
        let flags = &mut self.world.core.slots[slot].flags;
        flags.cluster_name = self.cluster_name;
        flags.bootstrap = Some(bootstrap);
        if self.tools == Tools::Kubeadm {
            flags.member_name = Some(format!("control-plane-{}", slot + 1));
        }
        self.start_again(slot)
    }

    /// Starts a stopped node with the flags that it had.
    pub fn start_again(&mut self, slot: usize) -> Verdict {
        assert!(!self.slot(slot).is_up());
        self.world.core.slots[slot].held_down = false;
        self.world.start(slot)
    }

    /// Kills a node or cuts its power. It stays down until the operator starts it.
    pub fn stop(&mut self, slot: usize) -> Verdict {
        self.world.core.slots[slot].held_down = true;
        self.world.crash(slot, self.random.chance(1, 2), 0)
    }

    /// Sends SIGTERM to a node that serves. Returns whether it stopped in good order.
    pub fn terminate(&mut self, slot: usize) -> Result<bool, Violation> {
        self.wait("members-serve", |site| site.is_settled(slot))?;
        self.world.core.slots[slot].held_down = true;
        self.world.core.give(slot, Item::Drain);
        self.wait("node-stops", |site| !site.slot(slot).is_up())?;
        Ok(self.slot(slot).last_stop == Some(StopKind::Drained))
    }

    /// Stops a node, and replaces its disk by an empty one.
    pub fn erase(&mut self, slot: usize) -> Verdict {
        self.stop(slot)?;
        self.world.rebuild(slot, 0, false)
    }

    /// Stops a node, and runs `beachd rejoin`.
    pub fn rejoin(&mut self, slot: usize) -> Verdict {
        self.stop(slot)?;
        self.world.rebuild(slot, 0, true)
    }

    /// Gives a stopped node an address that no node has had.
    pub fn change_address(&mut self, slot: usize) {
        let address = peer_address(slot, self.next_number());
        let flags = &mut self.world.core.slots[slot].flags;
        if let Some(Bootstrap::Initial(list)) = &mut flags.bootstrap {
            list.insert(node_of(slot), address.clone());
        }
        flags.peer_address = address;
    }

    /// Separates a machine from its peers, but not from its clients.
    pub fn cut_off(&mut self, slot: usize, ms: u64) {
        let core = &mut self.world.core;
        core.block(core.links_of(slot), ms);
    }

    /// Lets the world run. The faults stop when their time is over.
    pub fn pause(&mut self, ms: u64) -> Verdict {
        let core = &self.world.core;
        let until = core.now.plus(Nanos::from_millis(ms).0);
        if !core.calm && until >= core.calm_at {
            self.world.run_until(core.calm_at)?;
            self.world.calm();
        }
        self.world.run_until(until)
    }

    /// Pauses for a random time, so that clients and peers meet the nodes as they are.
    pub fn pause_up_to(&mut self, ms: u64) -> Verdict {
        let ms = 1 + self.random.below(ms);
        self.pause(ms)
    }

    /// Waits for the next task. Returns `None` when the schedule has ended.
    pub fn next_task(&mut self) -> Result<Option<Task>, Violation> {
        while self.world.core.operator.tasks.is_empty() && !self.world.core.calm {
            self.pause(POLL_MS)?;
        }
        Ok(self.world.core.operator.tasks.pop_front())
    }

    /// Repeats `attempt` until it returns a value.
    pub fn repeat<T>(
        &mut self,
        rule: &str,
        mut attempt: impl FnMut(&mut Self) -> Result<Option<T>, Violation>,
    ) -> Result<T, Violation> {
        let core = &self.world.core;
        let began = core.now;
        let deadline =
            began.max(core.calm_at).plus(LIVENESS_TIMEOUTS * 2 * core.shape.election_timeout_ns);
        while self.world.core.now <= deadline {
            if let Some(value) = attempt(self)? {
                return Ok(value);
            }
            self.pause(POLL_MS)?;
        }

        let states: Vec<_> =
            (0..self.world.core.slots.len()).map(|slot| self.state(slot)).collect();
        let what = format!(
            "the faults have stopped, but the operator of the slots {:?} has waited since {} ms: {states:?}; {}; the last reply was {:?}",
            self.members,
            began.0 / 1_000_000,
            self.world.describe(),
            self.world.core.operator.last_reply
        );
        Err(Violation::new(rule, what))
    }

    pub fn wait(&mut self, rule: &str, is_done: impl Fn(&Self) -> bool) -> Verdict {
        self.repeat(rule, |site| Ok(is_done(site).then_some(())))
    }

    /// Sends a request, and waits for its reply. Returns `None` if the process ends first.
    pub fn ask(
        &mut self,
        slot: usize,
        request: &Request<'_>,
    ) -> Result<Option<Response>, Violation> {
        let (number, life) = (self.next_number(), self.slot(slot).life);
        self.world.core.ask(slot, OPERATOR_CONN, number, request);
        self.repeat("commands-are-answered", |site| match &site.world.core.operator.last_reply {
            Some((id, response)) if *id == number => Ok(Some(Some(response.clone()))),
            _ if site.world.core.is(slot, life) => Ok(None),
            _ => Ok(Some(None)),
        })
    }

    /// Makes a linearizable read. Returns whether the node has all acknowledged writes now.
    pub fn catch_up(&mut self, slot: usize) -> Result<bool, Violation> {
        let life = self.slot(slot).life;
        let empty = WriteBatch::txn(&Txn::default()).expect("within the limits");
        let reply = self.ask(slot, &Request::Txn(BatchRef::of_valid(empty.as_bytes())))?;
        Ok(matches!(reply, Some(Response::Txn(_))) && self.world.core.is(slot, life))
    }

    /// Sends a command to the leader, if there is one. The caller checks its effect.
    pub fn command(&mut self, command: AdminRequest<'_>) -> Verdict {
        let Some((leader, _)) = self.leader() else { return Ok(()) };
        self.ask(leader, &Request::Admin(command))?;
        self.pause(COMMAND_PAUSE_MS)
    }

    /// Waits until the cluster acknowledges a client's write in a session.
    pub fn await_write(&mut self) -> Verdict {
        let writes = |site: &Self| site.judge.borrow().session_writes(site.cluster);
        let before = writes(self);
        self.wait("cluster-serves", |site| writes(site) > before)
    }

    /// Waits until all members serve, and know each other as voters.
    pub fn settle(&mut self) -> Verdict {
        self.wait("members-serve", |site| site.members.iter().all(|slot| site.is_settled(*slot)))?;

        for slot in &self.members {
            let node = self.node(*slot).expect("it serves");
            if node.cluster() != self.cluster {
                let what =
                    format!("n{} serves {} instead of {}", slot + 1, node.cluster(), self.cluster);
                return broken("clusters-never-mix", what);
            }
        }
        Ok(())
    }

    fn is_settled(&self, slot: usize) -> bool {
        let Some(node) = self.node(slot) else { return false };
        let known = node.raft().membership();
        node.state() == NodeState::Serving
            && node.applied() >= node.raft().membership_index()
            && known.members().count() == self.members.len()
            && self.members.iter().all(|slot| known.is_voter(self.slot(*slot).replica))
    }
}
