//! [`Operator`]: keeps all machines in one cluster, with the commands of `beachctl`. It finds the
//! leader by reading the nodes' state directly, and sometimes asks the wrong node.
//!
//! Invariant: only a minority of the machines lacks its data or its membership, each until it is a
//! voter again. Of two members one may leave, which loses nothing.

use super::machine::{Goal, Health};
use super::meddler::Meddler;
use super::{Intent, Machine, What, World};
use crate::faults::Fault;
use crate::hooks::{Node, Verdict};
use crate::shape::Begin;
use beachdb_base::{LogIndex, MemberRole, Membership, Nanos, NodeId, RegionId};
use beachdb_proto::{AdminRequest, Request, Response};
use std::collections::{BTreeMap, VecDeque};

pub const DONE: &str = "operator: done";
pub const REFUSED: &str = "operator: refused";
pub const TRANSFER_IN_PARTITION: &str = "transfer asked for during a partition";

/// The deadline of a request that changes no member.
const DEADLINE_MS: u64 = 20_000;

/// Why the operator has sent a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Errand {
    Removal,
    /// Another change of the members, or a transfer.
    Change,
    /// The user with this number.
    User(u64),
    Login,
    /// Its reply becomes [`Operator::probed`].
    Probe,
    /// Only the effect of the request matters.
    Load,
}

/// A request without a reply. It has a connection of its own.
struct Asked {
    errand: Errand,
    until: Nanos,
}

#[derive(Default)]
pub struct Operator {
    /// By connection.
    asked: BTreeMap<u64, Asked>,
    transfers: VecDeque<Option<NodeId>>,
    last_number: u64,
    /// The replies to probes, by connection.
    pub probed: BTreeMap<u64, Response>,
    /// It changes no member.
    pub rests: bool,
    /// A majority has committed something, so the cluster can spare a minority.
    pub is_established: bool,
    /// A disk was lost before that.
    pub has_lost_early: bool,
}

impl Operator {
    pub fn awaits(&self, conn: u64) -> bool {
        self.asked.contains_key(&conn)
    }

    pub const fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }
}

/// The node number of a slot.
pub const fn node_of(slot: usize) -> NodeId {
    NodeId(slot as u64 + 1)
}

/// Whether `leader` refuses to add `node`, and advises `beachd rejoin`: the node was removed before
/// it learned of the leader.
pub fn must_rejoin(node: &Node, leader: &Node) -> bool {
    !node.is_blank() && node.raft().membership().replica(leader.replica()).is_none()
}

impl World {
    /// Soon starts all machines. The first `voters` of them found a cluster.
    pub fn found(&mut self, voters: usize) {
        self.witness.borrow_mut().meddler =
            Some(Meddler::new(self.random.fork(), self.tcp.clone()));
        let list = self.machines.iter().map(|it| it.flags.peer_address()).enumerate();
        let list: BTreeMap<_, _> = list.take(if voters > 1 { voters } else { 0 }).collect();
        let has_late_nodes = matches!(self.begin, Begin::Forms | Begin::Recovers);

        for slot in 0..self.machines.len() {
            let machine = &mut self.machines[slot];
            machine.is_supervised = true;
            if slot < voters {
                (machine.flags.intent, machine.flags.list) = (Intent::Found, list.clone());
            }
            let longest_ms = if has_late_nodes && self.random.chance(1, 3) { 2_000 } else { 50 };
            let ms = self.random.below(longest_ms);
            self.after_ms(ms, What::Start { slot, life: 0 });
        }
    }

    /// Makes one cluster of all machines, with this operator and all kinds of clients.
    pub fn with_one_cluster(mut self) -> Self {
        self.found(self.machines.len());
        if self.begin != Begin::Recovers {
            let clients = self.rules().clients();
            self.clients = clients;
            self.after_ms(100, What::Operator);
        }
        self
    }

    /// The node that leads in the highest term.
    pub(super) fn leader_node(&self) -> Option<&Node> {
        self.machines[self.leader()?].node()
    }

    /// Sends a request, unless the node is down or paused. Returns its connection.
    pub(super) fn ask(
        &mut self,
        slot: usize,
        errand: Errand,
        id: u64,
        request: &Request<'_>,
    ) -> Option<u64> {
        let machine = &self.machines[slot];
        if !machine.is_up() || machine.paused_until() > self.now {
            return None;
        }
        let deadline_ms = match errand {
            Errand::Removal | Errand::Change => self.shape.election_timeout_ns / 1_000_000,
            _ => DEADLINE_MS,
        };
        let conn = self.port.connect(slot);
        self.port.send(conn, id, request, deadline_ms as u32);
        let until = self.now.plus(Nanos::from_millis(deadline_ms).0);
        self.operator.asked.insert(conn, Asked { errand, until });
        Some(conn)
    }

    pub(super) fn operator_receives(&mut self, conn: u64, response: Response) {
        let Asked { errand, .. } = self.operator.asked.remove(&conn).expect("it waits");
        self.port.close(conn);
        self.marks.add(if matches!(response, Response::Error(_)) { REFUSED } else { DONE }, 1);
        match (errand, response) {
            (Errand::User(number), Response::Written { index, .. }) => self.log_in(number, index),
            (Errand::Login, response) => self.login_answered(&response),
            (Errand::Probe, response) => drop(self.operator.probed.insert(conn, response)),
            _ => {}
        }
    }

    /// The operator looks around, about seven times in an election timeout.
    pub(super) fn operate(&mut self) -> Verdict {
        let pause = self.shape.election_timeout_ns / 10;
        let pause = pause + self.random.below(pause);
        self.after(pause, What::Operator);
        for (conn, _) in self.operator.asked.extract_if(.., |_, asked| asked.until < self.now) {
            self.port.close(conn);
        }

        let Some(leader) = self.leader().filter(|_| !self.operator.rests) else { return Ok(()) };
        self.perhaps_write_large(leader);
        let node = self.machines[leader].node().expect("it leads");
        let members = node.raft().membership().clone();
        self.operator.is_established |= node.raft().commit() > LogIndex::ZERO;
        // Applied entries are committed, even if another node leads now.
        if node.raft().membership_index() <= node.applied() {
            self.confirm(&members);
            if let Some(slot) = self.refused_machine(leader, &members) {
                return self.rebuild(slot, 0, true);
            }
        }

        let addresses: Vec<_> = self.machines.iter().map(|it| it.flags.peer_address()).collect();
        let transfer = self.operator.transfers.pop_front().filter(|_| !self.is_calm());
        let command =
            transfer.map(AdminRequest::Transfer).or(self.next_change(&members, &addresses));
        let Some(command) = command else { return Ok(()) };
        let errand = if matches!(command, AdminRequest::Remove(_)) {
            Errand::Removal
        } else {
            Errand::Change
        };
        let any = self.random.below(self.machines.len() as u64) as usize;
        let slot = if self.random.chance(1, 8) { any } else { leader };
        self.note(format_args!("the operator asks n{}: {command:?}", slot + 1));
        self.ask(slot, errand, 1, &Request::Admin(command));
        Ok(())
    }

    /// A removed machine that can only return without its data. While faults go on, the next leader
    /// may still accept it.
    fn refused_machine(&self, leader: usize, members: &Membership) -> Option<usize> {
        let leader = self.machines[leader].node().filter(|_| self.is_calm())?;
        (0..self.machines.len()).find(|slot| {
            let machine = &self.machines[*slot];
            machine.health == Health::Returning
                && members.member(node_of(*slot)).is_none()
                && machine.node().is_some_and(|node| must_rejoin(node, leader))
        })
    }

    /// What the members need next, if anything.
    fn next_change<'a>(
        &self,
        members: &Membership,
        addresses: &'a [String],
    ) -> Option<AdminRequest<'a>> {
        self.machines.iter().enumerate().find_map(|(slot, machine)| {
            let (node, is_wanted) = (node_of(slot), machine.goal.is_in(self.now));
            match members.member(node) {
                Some(it) if !is_wanted || Some(it.replica) != machine.replica() => {
                    Some(AdminRequest::Remove(node))
                }
                Some(it) if it.role == MemberRole::Learner => Some(AdminRequest::Promote(node)),
                None if is_wanted => {
                    Some(AdminRequest::Add { node, peer_address: &addresses[slot] })
                }
                _ => None,
            }
        })
    }

    /// The machines that these committed members include are whole again.
    fn confirm(&mut self, members: &Membership) {
        if self.operator.asked.values().any(|asked| asked.errand == Errand::Removal) {
            return;
        }
        for machine in &mut self.machines {
            let is_back = machine.goal.is_in(self.now) && machine.votes_in(members);
            if machine.health == Health::Returning && is_back {
                (machine.health, machine.goal) = (Health::Whole, Goal::In);
            }
        }
    }

    /// The number of other machines that lack their data or their membership.
    fn missing_beside(&self, slot: usize) -> usize {
        let is_missing = |it: &Machine| it.health != Health::Whole || it.goal != Goal::In;
        self.machines.iter().enumerate().filter(|(at, it)| *at != slot && is_missing(it)).count()
    }

    fn may_lose(&self, slot: usize) -> bool {
        self.missing_beside(slot) < (self.machines.len() - 1) / 2
    }

    /// Carries out a fault that needs the operator.
    pub(super) fn strike_member(&mut self, fault: &Fault) -> Verdict {
        // Before there is a cluster, no node could add it again after `rejoin`.
        let may_damage = |slot: usize| {
            self.operator.is_established && self.may_lose(slot) && self.machines[slot].is_up()
        };
        let is_whole_pair =
            self.machines.len() == 2 && (0..2).all(|it| self.missing_beside(it) == 0);
        match *fault {
            Fault::BitRot { slot, kind, at, repair_ms } if may_damage(slot) => {
                self.rot(slot, kind, at, repair_ms)
            }
            Fault::LostLog { slot, down_ms } if may_damage(slot) => self.lose_log(slot, down_ms)?,
            Fault::CutLog { slot, at, down_ms } if may_damage(slot) => {
                self.cut_log(slot, at, down_ms)?
            }
            Fault::Wipe { slot, down_ms } if self.may_lose(slot) => {
                let rejoins = self.random.chance(1, 3) && self.operator.is_established;
                self.rebuild(slot, down_ms, rejoins)?;
            }
            Fault::Leave { slot, ms } if self.may_lose(slot) || is_whole_pair => {
                let machine = &mut self.machines[slot];
                machine.goal = Goal::Out(self.now.plus(Nanos::from_millis(ms).0));
                if machine.health == Health::Whole {
                    machine.health = Health::Returning;
                }
            }
            Fault::Transfer { to } => {
                self.marks.add(TRANSFER_IN_PARTITION, self.tcp.borrow().paths.any_blocked().into());
                self.operator.transfers.push_back(to.map(node_of));
            }
            Fault::Checkpoint { slot } => drop(self.ask_for_copy(slot)),
            // Another cluster would be right to refuse the user.
            Fault::NewUser if self.begin != Begin::Recovers => self.add_user(),
            Fault::Recover { slot } if self.begin == Begin::Recovers => self.recover(slot, 0)?,
            Fault::Stranger { slot, number, .. } => {
                if let Some(node) = self.machines[slot].node()
                    && let Some(alike) = self.machines[number].replica()
                    && let Some(meddler) = &mut self.witness.borrow_mut().meddler
                {
                    meddler.send_stranger((slot, RegionId::FIRST), node, alike);
                }
            }
            _ => {}
        }
        Ok(())
    }
}
