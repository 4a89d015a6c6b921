//! [`Host`]: the simulated clock, disk, and lanes of one node, and the node while it runs.
//!
//! A test uses [`Host::driver`], which runs the jobs and collects the actions.

use super::driver::Driver;
use crate::{Node, NodeConfig, OpenError, PeerFacts};
use beachdb_base::NodeId;
use beachdb_env::Env;
use beachdb_env::sim::{self, CrashKind, SimClock, SimDisk, SimHandles, SimJobs};
use beachdb_raft::Role;

/// Starts, steps, and stops one node. The hosts of a machine's regions share a disk.
pub struct Host {
    /// The clock that the node and its jobs read.
    pub clock: SimClock,
    /// The disk, which outlives the node.
    pub disk: SimDisk,
    /// The lanes.
    pub jobs: SimJobs,
    driver: Option<Driver>,
}

impl Host {
    /// A host whose node is down. `seed` determines the order of jobs in different lanes.
    #[must_use]
    pub fn new(clock: SimClock, disk: SimDisk, seed: u64) -> Self {
        let jobs = SimJobs::new(clock.clone(), seed);
        Self { clock, disk, jobs, driver: None }
    }

    /// A host with its own clock and an empty disk.
    #[must_use]
    pub fn seeded(seed: u64) -> Self {
        let (_, SimHandles { clock, disk, jobs }) = sim::env(seed);
        Self { clock, disk, jobs, driver: None }
    }

    fn handles(&self) -> SimHandles {
        SimHandles { clock: self.clock.clone(), disk: self.disk.clone(), jobs: self.jobs.clone() }
    }

    /// The environment of the node, and of offline commands.
    #[must_use]
    pub fn env(&self) -> Env {
        self.handles().env()
    }

    /// Opens the node on the disk as it is.
    pub fn start(&mut self, config: NodeConfig) -> Result<&mut Node, OpenError> {
        let node = Node::open(config, self.env())?;
        assert!(self.driver.is_none(), "a host runs one node at a time");

        let driver = Driver::new(node, &self.handles());
        Ok(&mut self.driver.insert(driver).node)
    }

    /// Drops the node and its unfinished jobs. The disk does not change.
    pub fn stop(&mut self) {
        self.driver = None;
        self.jobs.abandon();
    }

    /// Kills the process or cuts the power. The disk is then ready for the next start.
    pub fn crash(&mut self, kind: CrashKind) {
        self.disk.crash(kind);
        self.stop();
        self.disk.restart();
    }

    /// The node, unless it is down.
    #[must_use]
    pub fn node(&self) -> Option<&Node> {
        Some(&self.driver.as_ref()?.node)
    }

    /// The node, unless it is down.
    pub fn node_mut(&mut self) -> Option<&mut Node> {
        Some(&mut self.driver.as_mut()?.node)
    }

    /// The driver of a node that is up.
    pub fn driver(&mut self) -> &mut Driver {
        self.driver.as_mut().expect("the node is up")
    }

    #[cfg(test)]
    pub(crate) fn is_drained(&self) -> bool {
        self.driver.as_ref().is_some_and(|driver| driver.drained)
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        self.stop();
    }
}

/// What `node` reports about itself in a handshake with `peer`.
#[must_use]
pub fn handshake(node: &Node, peer: NodeId) -> PeerFacts {
    let known = node.raft().membership().member(peer);
    PeerFacts {
        replica: node.replica(),
        cluster: node.cluster(),
        blank: node.is_blank(),
        known: known.map_or(0, |member| member.replica.incarnation),
        features: node.config().features(),
        peer_address: node.config().peer_address.clone(),
        client_address: node.config().client_address.clone(),
    }
}

/// The leader with the highest term.
pub fn newest_leader<'a>(nodes: impl Iterator<Item = &'a Node>) -> Option<&'a Node> {
    nodes.filter(|node| node.role() == Role::Leader).max_by_key(|node| node.raft().term())
}
