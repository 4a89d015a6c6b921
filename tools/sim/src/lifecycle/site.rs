//! [`Site`]: the machines as the operator sees them.
//!
//! A task is a plain function. The world runs whenever that function waits. Each wait names a
//! rule, which is broken if the wait outlasts the faults by [`LIVENESS_TIMEOUTS`].

use super::backups::Backup;
use super::disks::Image;
use super::rules::LifecycleRules;
use super::{Task, Tools, broken};
use crate::hooks::{Marks, Node, Verdict, Violation};
use crate::shape::pick;
use crate::world::LIVENESS_TIMEOUTS;
use crate::world::{DEFAULT_NAME, Intent, Machine, Owner, World};
use crate::world::{new_disk, run_offline};
use beachdb_base::{ClusterUid, Nanos};
use beachdb_env::Random;
use beachdb_env::sim::{CrashKind, SimRandom};
use beachdb_node::{NodeState, RejoinError};
use beachdb_raft::Role;
use beachdb_server::rejoin::{self, RejoinArgs};
use std::cell::RefMut;
use std::collections::BTreeMap;
use std::io;

/// The time between two checks of a condition.
const POLL_MS: u64 = 20;

/// The world, and what the operator remembers.
pub struct Site {
    pub world: World,
    pub random: SimRandom,
    pub marks: Marks,
    pub tools: Tools,
    /// The cluster that the operator maintains.
    pub cluster: ClusterUid,
    pub cluster_name: &'static str,
    /// The slots that should be its voters, oldest first.
    pub members: Vec<usize>,
    /// Oldest first.
    pub backups: Vec<Backup>,
    /// An old image of each slot's disk.
    pub images: BTreeMap<usize, Image>,
    /// The outcome of the last command, which a violation quotes.
    pub last_reply: String,
    last_number: u64,
}

impl Site {
    pub fn new(mut world: World) -> Self {
        Self {
            random: world.random.fork(),
            world,
            marks: Marks::default(),
            tools: Tools::Native,
            cluster: ClusterUid::NONE,
            cluster_name: DEFAULT_NAME,
            members: Vec::new(),
            backups: Vec::new(),
            images: BTreeMap::new(),
            last_reply: String::new(),
            last_number: 1,
        }
    }

    /// A new number for a request or a directory.
    pub const fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    /// The world must not run while the result is in use.
    pub fn rules(&self) -> RefMut<'_, LifecycleRules> {
        RefMut::map(self.world.rules(), |rules| &mut rules.lifecycle)
    }

    pub fn machine(&self, slot: usize) -> &Machine {
        &self.world.machines[slot]
    }

    pub fn node(&self, slot: usize) -> Option<&Node> {
        self.machine(slot).node()
    }

    pub fn state(&self, slot: usize) -> Option<NodeState> {
        self.node(slot).map(Node::state)
    }

    pub fn address(&self, slot: usize) -> String {
        self.machine(slot).flags.peer_address()
    }

    /// The slot and the node of the cluster's newest leader.
    pub fn leader(&self) -> Option<(usize, &Node)> {
        let slots =
            (0..self.world.machines.len()).filter(|it| !self.rules().rolled_back.contains(it));
        let nodes = slots.filter_map(|slot| Some((slot, self.node(slot)?)));
        let leaders =
            nodes.filter(|(_, it)| it.cluster() == self.cluster && it.role() == Role::Leader);
        leaders.max_by_key(|(_, node)| node.raft().term())
    }

    pub fn any_member(&mut self) -> usize {
        pick(&mut self.random, &self.members)
    }

    /// A machine that is not a member. An old member may still run on it.
    pub fn any_spare(&mut self) -> Option<usize> {
        let slots = 0..self.world.machines.len();
        let spares: Vec<usize> = slots.filter(|slot| !self.members.contains(slot)).collect();
        if spares.is_empty() {
            return None;
        }
        Some(pick(&mut self.random, &spares))
    }

    /// Gives a stopped machine the flags of the operator's cluster, with these slots in its list.
    pub fn set_flags(&mut self, slot: usize, intent: Intent, list: &[usize]) {
        let list = list.iter().map(|listed| (*listed, self.address(*listed))).collect();
        let flags = &mut self.world.machines[slot].flags;
        flags.is_etcd = self.tools == Tools::Kubeadm;
        flags.cluster_name = self.cluster_name;
        flags.owner = Owner::Production;
        flags.intent = intent;
        flags.list = list;
    }

    /// Starts a stopped node with these slots in `--initial-cluster`.
    pub fn start_listing(&mut self, slot: usize, list: &[usize]) -> Verdict {
        self.set_flags(slot, Intent::Found, list);
        self.start_again(slot)
    }

    /// Starts a stopped node that waits to be added. etcd's flags also list the members.
    pub fn start_joining(&mut self, slot: usize) -> Verdict {
        self.set_flags(slot, Intent::Join, &[&self.members[..], &[slot]].concat());
        self.start_again(slot)
    }

    /// Starts a stopped node with the flags that it had.
    pub fn start_again(&mut self, slot: usize) -> Verdict {
        self.world.start(slot)
    }

    /// Kills a node or cuts its power. It stays down until the operator starts it.
    pub fn stop(&mut self, slot: usize) {
        let kind = pick(&mut self.random, &[CrashKind::Process, CrashKind::PowerLoss]);
        self.world.stop(slot, kind);
    }

    /// Sends SIGTERM to a node that serves. Returns whether it stopped in good order.
    pub fn terminate(&mut self, slot: usize) -> Verdict<bool> {
        self.wait("members-serve", |site| site.is_settled(slot))?;
        self.shut_down(slot)
    }

    /// The same for a node in any state.
    pub fn shut_down(&mut self, slot: usize) -> Verdict<bool> {
        self.world.machines[slot].is_supervised = false;
        self.world.terminate(slot);
        self.wait("node-stops", |site| !site.machine(slot).is_up())?;
        Ok(self.machine(slot).was_drained)
    }

    /// Stops a node, and replaces its disk by an empty one.
    pub fn erase(&mut self, slot: usize) {
        self.stop(slot);
        self.world.note(format_args!("=== n{} gets an empty disk", slot + 1));
        self.world.machines[slot].disk = new_disk(self.random.next_u64());
        self.world.machines[slot].behind_ms = 0;
        self.rules().forget_directory(slot);
    }

    /// Stops a node, and runs `beachd rejoin`. The command is repeated after a crash.
    pub fn rejoin(&mut self, slot: usize) -> Verdict {
        self.stop(slot);
        self.rules().forget_directory(slot);
        self.world.note(format_args!("=== n{} runs beachd rejoin", slot + 1));

        let Machine { disk, flags, .. } = &self.world.machines[slot];
        let args = RejoinArgs {
            data_dir: (&flags.dir).into(),
            cluster_id: None,
            node_id: None,
            yes: true,
        };
        let (result, _) = run_offline(disk, &mut self.random, 3, |random| {
            rejoin::run(&args, disk, random, &mut io::empty(), &mut io::sink())
        });
        match result {
            Ok(()) => {}
            Err(error) if matches!(error.downcast_ref(), Some(RejoinError::NoData { .. })) => {}
            Err(error) => return broken("rejoin-refused", format!("n{}: {error}", slot + 1)),
        }

        // The command has reported success, so its work must be durable.
        self.stop(slot);
        Ok(())
    }

    /// Lets the world run.
    pub fn pause(&mut self, ms: u64) -> Verdict {
        self.world.run_until(self.world.now().plus(Nanos::from_millis(ms).0))
    }

    /// Pauses for a random time, so that clients and peers meet the nodes as they are.
    pub fn pause_up_to(&mut self, ms: u64) -> Verdict {
        let ms = 1 + self.random.below(ms);
        self.pause(ms)
    }

    /// Waits for the next task. Returns `None` when the schedule has ended.
    pub fn next_task(&mut self) -> Verdict<Option<Task>> {
        while self.world.tasks.is_empty() && !self.world.is_calm() {
            self.pause(POLL_MS)?;
        }
        Ok(self.world.tasks.pop_front())
    }

    /// Repeats `attempt` until it returns a value.
    pub fn repeat<T>(
        &mut self,
        rule: &str,
        attempt: impl FnMut(&mut Self) -> Verdict<Option<T>>,
    ) -> Verdict<T> {
        self.repeat_every(POLL_MS, rule, attempt)
    }

    /// The same with another pause between the attempts.
    pub fn repeat_every<T>(
        &mut self,
        pause_ms: u64,
        rule: &str,
        mut attempt: impl FnMut(&mut Self) -> Verdict<Option<T>>,
    ) -> Verdict<T> {
        let began = self.world.now();
        let patience_ns = LIVENESS_TIMEOUTS * 2 * self.world.shape.election_timeout_ns;
        let deadline = began.max(self.world.calm_at()).plus(patience_ns);
        while self.world.now() <= deadline {
            if let Some(value) = attempt(self)? {
                return Ok(value);
            }
            self.pause(pause_ms)?;
        }

        let what = format!(
            "the faults have stopped, but the operator of the slots {:?} has waited since {} ms: {}; the last reply was {}",
            self.members,
            began.0 / 1_000_000,
            self.world.describe(),
            self.last_reply
        );
        Err(Violation::new(rule, what))
    }

    pub fn wait(&mut self, rule: &str, is_done: impl Fn(&Self) -> bool) -> Verdict {
        self.repeat(rule, |site| Ok(is_done(site).then_some(())))
    }

    /// Waits until the cluster acknowledges a client's write in a session.
    pub fn await_write(&mut self) -> Verdict {
        let writes = |site: &Self| site.rules().session_writes(site.cluster);
        let before = writes(self);
        self.world.clients.direct_to(&self.members);
        self.wait("cluster-serves", |site| writes(site) > before)?;
        self.world.clients.direct_to(&[]);
        Ok(())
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
        let is_voter =
            |slot: &usize| self.machine(*slot).replica().is_some_and(|it| known.is_voter(it));
        node.state() == NodeState::Serving
            && node.applied() >= node.raft().membership_index()
            && known.members().count() == self.members.len()
            && self.members.iter().all(is_voter)
    }
}
