//! [`SimCluster`]: numbered [`Host`]s that share one time, for the node's tests and the lessons.
//!
//! Jobs take no time. [`SimCluster::run_nodes`] returns the messages that the nodes have sent, and
//! the caller decides which of them to [deliver](SimCluster::deliver), and when.

use super::Driver;
use super::host::{Host, handshake};
use crate::Node;
use crate::{Event, NodeConfig, OpenError, PeerFacts};
use beachdb_base::{Nanos, NodeId, ReplicaId};
use beachdb_raft::Message;
use std::collections::BTreeMap;

/// Rounds of delivery after which a cluster that never becomes idle is reported.
#[cfg(test)]
const SETTLE_ROUNDS_MAX: usize = 100_000;

/// How the nodes of a cluster meet.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Links {
    /// A node that starts is linked to all others. The links check no identity, so the nodes must
    /// be safe by their incarnations alone.
    Given,
    /// The caller makes each link. A message carries its sender's uid, and reaches only the
    /// incarnation that it names.
    Dialed,
}

struct Slot {
    host: Host,
    config: NodeConfig,
    is_paused: bool,
}

/// The hosts of a cluster, by their node numbers.
pub struct SimCluster {
    slots: BTreeMap<u64, Slot>,
    links: Links,
    now: Nanos,
}

impl SimCluster {
    /// A cluster without hosts.
    #[must_use]
    pub const fn new(links: Links) -> Self {
        Self { slots: BTreeMap::new(), links, now: Nanos::ZERO }
    }

    /// Adds a host with an empty disk, in place of any with the same number. Its node is down.
    pub fn add(&mut self, seed: u64, config: NodeConfig) {
        let host = Host::seeded(seed);
        self.slots.insert(config.node_id.0, Slot { host, config, is_paused: false });
    }

    /// Removes a host and its disk.
    pub fn wipe(&mut self, node: u64) {
        self.slots.remove(&node);
    }

    /// Starts a node that is down.
    pub fn start(&mut self, node: u64) -> Result<(), OpenError> {
        self.host(node).clock.advance_to(self.now);
        let slot = self.slot(node);
        slot.host.start(slot.config.clone())?;
        slot.is_paused = false;

        if self.links == Links::Given {
            for other in self.others(node) {
                self.dial(node, other);
                self.dial(other, node);
            }
        }
        Ok(())
    }

    /// A paused node does not run, and the messages to it are lost.
    pub fn pause(&mut self, node: u64, is_paused: bool) {
        self.slot(node).is_paused = is_paused;
    }

    fn slot(&mut self, node: u64) -> &mut Slot {
        self.slots.get_mut(&node).expect("a node of the cluster")
    }

    /// The host of a node.
    #[must_use]
    pub fn host(&self, node: u64) -> &Host {
        &self.slots[&node].host
    }

    /// The host of a node.
    pub fn host_mut(&mut self, node: u64) -> &mut Host {
        &mut self.slot(node).host
    }

    /// The settings of a node's next start.
    pub fn config(&mut self, node: u64) -> &mut NodeConfig {
        &mut self.slot(node).config
    }

    /// A node that runs or is paused.
    #[must_use]
    pub fn node(&self, node: u64) -> &Node {
        self.host(node).node().expect("the node is up")
    }

    /// The driver of a node that runs or is paused.
    pub fn driver(&mut self, node: u64) -> &mut Driver {
        self.host_mut(node).driver()
    }

    /// Whether the node runs, and is not paused.
    #[must_use]
    pub fn is_up(&self, node: u64) -> bool {
        self.slots.get(&node).is_some_and(|slot| !slot.is_paused && slot.host.node().is_some())
    }

    /// The numbers of all hosts.
    #[must_use]
    pub fn numbers(&self) -> Vec<u64> {
        self.slots.keys().copied().collect()
    }

    /// The numbers of the nodes that run.
    #[must_use]
    pub fn running(&self) -> Vec<u64> {
        self.slots.keys().copied().filter(|node| self.is_up(*node)).collect()
    }

    /// The numbers of the other nodes that run.
    #[must_use]
    pub fn others(&self, than: u64) -> Vec<u64> {
        self.running().into_iter().filter(|node| *node != than).collect()
    }

    /// What `of` reports about itself when `to` dials it.
    #[must_use]
    pub fn facts(&self, of: u64, to: u64) -> PeerFacts {
        let facts = handshake(self.node(of), NodeId(to));
        if self.links == Links::Dialed {
            return facts;
        }
        PeerFacts { blank: false, known: 0, client_address: format!("node-{of}:7400"), ..facts }
    }

    /// Links `from` to `to`, in this direction only.
    pub fn dial(&mut self, from: u64, to: u64) {
        let facts = self.facts(to, from);
        self.driver(from).event(Event::PeerUp(facts));
    }

    /// The time of the cluster.
    #[must_use]
    pub const fn now(&self) -> Nanos {
        self.now
    }

    /// Advances the time. The hosts' clocks follow when the nodes run next.
    pub fn advance(&mut self, ms: u64) {
        self.now = self.now.plus(Nanos::from_millis(ms).0);
    }

    /// Lets each node do everything that needs no message and no time. Returns what they sent.
    pub fn run_nodes(&mut self) -> Vec<Message> {
        for slot in self.slots.values() {
            slot.host.clock.advance_to(self.now);
        }

        let mut sent = Vec::new();
        for node in self.running() {
            let driver = self.driver(node);
            driver.settle();
            sent.append(&mut driver.sent);
        }
        sent
    }

    fn reaches(&mut self, to: ReplicaId) -> bool {
        let node = to.node.0;
        if !self.is_up(node) || self.driver(node).drained {
            return false;
        }
        self.links == Links::Given || self.node(node).replica() == to
    }

    /// Gives a message to its receiver, if that node runs.
    pub fn deliver(&mut self, message: Message) {
        if !self.reaches(message.to) {
            return;
        }

        let to = message.to.node.0;
        let cluster = match self.links {
            Links::Given => self.node(to).cluster(),
            Links::Dialed => self.node(message.from.node.0).cluster(),
        };
        let after = self.now;
        self.driver(to).event(Event::Peer { message, cluster, after });
    }

    /// Delivers the announcements of the first members. Returns whether any arrived.
    #[cfg(test)]
    pub(crate) fn deliver_begins(&mut self) -> bool {
        let mut has_delivered = false;
        for node in self.running() {
            let from = self.node(node).replica();
            for (to, cluster, members) in std::mem::take(&mut self.driver(node).begins) {
                if self.reaches(to) {
                    self.driver(to.node.0).event(Event::Begin { from, cluster, members });
                    has_delivered = true;
                }
            }
        }
        has_delivered
    }

    /// Runs the nodes and delivers their messages until all are idle. No time passes. A message
    /// arrives only if `network` returns it.
    #[cfg(test)]
    pub(crate) fn settle_with(&mut self, network: &mut dyn FnMut(Message) -> Option<Message>) {
        for _ in 0..SETTLE_ROUNDS_MAX {
            let sent = self.run_nodes();

            // Only a crash of its disk may stop a node.
            for node in self.running() {
                if self.host(node).disk.is_down() {
                    self.pause(node, true);
                } else if let Some(fatal) = &self.driver(node).fatal {
                    panic!("node {node}: {fatal}");
                }
            }

            if !self.deliver_begins() && sent.is_empty() {
                return;
            }
            for message in sent.into_iter().filter_map(&mut *network) {
                self.deliver(message);
            }
        }
        panic!("the cluster is not idle after {SETTLE_ROUNDS_MAX} rounds");
    }
}
