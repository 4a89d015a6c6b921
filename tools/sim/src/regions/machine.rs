//! [`Machine`]: a disk and a process. The process does for its regions what `server::regions` does.

use crate::hooks::SimNode;
use crate::slot::{CLUSTER, new_disk};
use beachdb_base::region::RegionMap;
use beachdb_base::{ClusterUid, Member, MemberRole, Membership, NodeId, RegionId, ReplicaId};
use beachdb_env::Random;
use beachdb_env::sim::{CrashKind, SimClock, SimDisk, SimRandom};
use beachdb_node::testing::internal::Host;
use beachdb_node::{Bootstrap, Home, Neighbors, NodeConfig, RegionVersion, hosted, region_dir};
use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::path::{Path, PathBuf};

pub const ROOT: &str = "data";
pub const ELECTION_TIMEOUT_MS: u64 = 100;

/// The settings that all machines of a run share.
#[derive(Clone, Copy, Debug)]
pub struct Sizes {
    pub memtable_bytes: usize,
    pub log_tail_entries: u64,
}

/// A running replica.
pub struct Replica {
    pub host: Host,
    pub dir: PathBuf,
    /// The connections that have sent REGIONS.
    pub routers: BTreeSet<u64>,
    /// It has taken an event in this step, so its turn must be ended.
    pub is_in_turn: bool,
    published: Option<RegionVersion>,
}

/// A disk and a process, with one node for each of its regions.
pub struct Machine {
    pub id: NodeId,
    pub disk: SimDisk,
    /// Counts the disks that the machine has had.
    pub disks: u64,
    pub replicas: BTreeMap<RegionId, Replica>,
    /// When the process starts; `None` while it runs.
    pub down_until_ms: Option<u64>,
    /// What dies if the disk's planned crash strikes.
    pub planned_crash: CrashKind,
    /// The disk has a limit until then.
    pub full_until_ms: Option<u64>,
    /// Flushes, and the job of a split, wait until then.
    pub slow_until_ms: u64,
    /// No message arrives or leaves before then.
    pub isolated_until_ms: u64,
    /// How a new data directory begins.
    bootstrap: Bootstrap,
    incarnation: u64,
    random: SimRandom,
}

pub fn client_address(node: NodeId, region: RegionId) -> String {
    RegionId::FIRST.address_of(region, &format!("n{node}:7400")).unwrap_or_default()
}

/// The node and the region at a client address.
pub fn place_of(address: &str) -> Option<(NodeId, RegionId)> {
    let (host, port) = address.strip_prefix('n')?.split_once(':')?;
    Some((NodeId(host.parse().ok()?), RegionId(port.parse::<u64>().ok()?.checked_sub(7300)? / 100)))
}

pub fn member(replica: ReplicaId, region: RegionId, role: MemberRole) -> Member {
    let peer_address = RegionId::FIRST.address_of(region, &format!("n{}:7401", replica.node));
    Member {
        replica,
        role,
        peer_address: peer_address.unwrap_or_default(),
        client_address: client_address(replica.node, region),
    }
}

impl Replica {
    pub fn node(&self) -> &SimNode {
        self.host.node().expect("a replica runs until it is dropped")
    }
}

impl Machine {
    /// A machine with an empty disk. It begins as one of `first`, if it is among them, and
    /// otherwise waits to be added.
    pub fn new(replica: ReplicaId, first: &Membership, random: &mut SimRandom) -> Self {
        let mut random = random.fork();
        let bootstrap = match first.voter_count() {
            _ if !first.is_voter(replica) => Bootstrap::Join,
            // With given members the cluster has no uid, and an only voter would draw one at its
            // next start.
            1 => Bootstrap::Alone,
            _ => Bootstrap::Members(first.clone()),
        };
        Self {
            id: replica.node,
            disk: new_disk(random.next_u64()),
            disks: 1,
            replicas: BTreeMap::new(),
            down_until_ms: Some(0),
            planned_crash: CrashKind::Process,
            full_until_ms: None,
            slow_until_ms: 0,
            isolated_until_ms: 0,
            bootstrap,
            incarnation: replica.incarnation,
            random,
        }
    }

    /// Replaces the disk of a machine that is down.
    pub fn wipe(&mut self) {
        (self.disk, self.disks) = (new_disk(self.random.next_u64()), self.disks + 1);
        (self.bootstrap, self.incarnation) = (Bootstrap::Join, self.random.next_u64());
        self.full_until_ms = None;
    }

    /// Ends the process.
    pub fn kill(&mut self, kind: CrashKind, until_ms: u64) {
        self.disk.crash(kind);
        self.replicas.clear();
        self.disk.restart();
        self.down_until_ms = Some(until_ms);
    }

    /// The regions that a new process runs.
    pub fn regions_on_disk(&self) -> Result<Vec<RegionId>, Box<dyn Error>> {
        let root = Path::new(ROOT);
        let mut regions = hosted(&self.disk, root)?;
        match Home::read(&self.disk, root) {
            Ok(Home::Removed) => beachdb_node::clear_removed(&self.disk, root)?,
            _ => regions.insert(0, RegionId::FIRST),
        }
        Ok(regions)
    }

    /// Opens the replica of a region, if it has one and does not run yet. Returns whether it did.
    pub fn open(
        &mut self,
        region: RegionId,
        clock: &SimClock,
        sizes: Sizes,
    ) -> Result<bool, Box<dyn Error>> {
        let root = PathBuf::from(ROOT);
        let is_first = region == RegionId::FIRST
            && !matches!(Home::read(&self.disk, &root), Ok(Home::Removed));
        let dir = if is_first { root.clone() } else { region_dir(&root, region) };
        if self.replicas.contains_key(&region)
            || !(is_first || matches!(Home::read(&self.disk, &dir)?, Home::Replica(_)))
        {
            return Ok(false);
        }
        let mut config = NodeConfig::new(&dir, region.name(CLUSTER), self.id, self.incarnation);
        let own = member(ReplicaId { node: self.id, incarnation: 0 }, region, MemberRole::Voter);
        (config.peer_address, config.client_address) = (own.peer_address, own.client_address);
        config.bootstrap = if is_first { self.bootstrap.clone() } else { Bootstrap::Join };
        config.root = (!is_first).then_some(root);
        config.new_cluster = ClusterUid(1);
        config.seed = self.random.next_u64();
        config.memtable_bytes = sizes.memtable_bytes;
        config.log_tail_entries = sizes.log_tail_entries;
        config.max_held_log_bytes = 16 << 10;
        config.cache_bytes = 256 << 10;
        config.segment_bytes = 32 << 10;
        config.reserve_bytes = 64 << 10;
        config.max_sessions = 24;
        config.raft.heartbeat_ns = 20_000_000;
        config.raft.election_timeout_ns = ELECTION_TIMEOUT_MS * 1_000_000;
        config.observe = true;

        let mut host = Host::new(clock.clone(), self.disk.clone(), self.random.next_u64());
        host.start(config)?;
        let replica =
            Replica { host, dir, routers: BTreeSet::new(), is_in_turn: true, published: None };
        self.replicas.insert(region, replica);
        self.share_regions();
        Ok(true)
    }

    /// Ends a replica that was removed, and deletes its files.
    pub fn drop_replica(&mut self, region: RegionId) -> Result<(), Box<dyn Error>> {
        let Some(mut replica) = self.replicas.remove(&region) else { return Ok(()) };
        replica.host.stop();
        self.share_regions();
        Ok(beachdb_node::clear_removed(&self.disk, &replica.dir)?)
    }

    /// Passes what is new about one region to the others.
    pub fn publish(&mut self, region: RegionId) {
        let Some(replica) = self.replicas.get_mut(&region) else { return };
        let version = replica.node().region_version();
        if std::mem::replace(&mut replica.published, version) != version {
            self.share_regions();
        }
    }

    fn share_regions(&mut self) {
        let published = self.replicas.values().filter(|replica| replica.published.is_some());
        let records: Vec<_> = published.filter_map(|replica| replica.node().region()).collect();
        let map: RegionMap = records.iter().collect();
        let neighbors =
            Neighbors { map, hosted: self.replicas.keys().copied().collect(), no_room: None };
        for node in self.replicas.values_mut().filter_map(|replica| replica.host.node_mut()) {
            node.set_neighbors(neighbors.clone());
        }
    }
}
