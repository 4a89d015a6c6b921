//! A process with several regions. It does for them what `server::regions` does.

use super::{LAYOUT, Verdict};
use crate::hooks::{StopKind, Violation};
use crate::shape::between;
use crate::slot::{CLUSTER, Slot};
use crate::world::{Core, World};
use beachdb_base::region::RegionMap;
use beachdb_base::{ClusterUid, Member, MemberRole, NodeId, RegionId, ReplicaId};
use beachdb_env::Random;
use beachdb_env::sim::{CrashKind, SimDisk};
use beachdb_node::{Bootstrap, Home, Neighbors, NodeConfig, clear_removed, hosted, region_dir};
use std::error::Error;
use std::path::{Path, PathBuf};

pub const ROOT: &str = "data";
/// How long a process is down.
pub const DOWN_MS: (u64, u64) = (5, 250);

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

/// The regions that a new process runs.
fn regions_on(disk: &SimDisk) -> Result<Vec<RegionId>, Box<dyn Error>> {
    let root = Path::new(ROOT);
    let mut regions = hosted(disk, root)?;
    match Home::read(disk, root) {
        Ok(Home::Removed) => clear_removed(disk, root)?,
        _ => regions.insert(0, RegionId::FIRST),
    }
    Ok(regions)
}

impl World {
    /// A new process opens each replica on its disk.
    pub(crate) fn start_hosted(&mut self, machine: usize) -> Verdict {
        match regions_on(&self.core.slots[machine].host.disk) {
            Ok(regions) => self.start_regions(machine, regions),
            Err(error) => self.process_fails(machine, &*error),
        }
    }

    /// Opens replicas until one of them ends the process, which leaves the disk down.
    pub(crate) fn start_regions(&mut self, beside: usize, regions: Vec<RegionId>) -> Verdict {
        for region in regions {
            self.start_region(beside, region)?;
            if self.core.slots[beside].host.disk.is_down() {
                break;
            }
        }
        Ok(())
    }

    /// The process of the slot `beside` opens its replica of a region, if it has one that is down.
    fn start_region(&mut self, beside: usize, region: RegionId) -> Verdict {
        let core = &mut self.core;
        assert!(core.has_regions, "only a run with regions splits and moves");
        let slot = core.slot_for(core.slots[beside].replica.node, region);
        if core.slots[slot].is_up() {
            return Ok(());
        }

        let disk = core.slots[beside].host.disk.clone();
        let mut dir = PathBuf::from(ROOT);
        if region != RegionId::FIRST || matches!(Home::read(&disk, &dir), Ok(Home::Removed)) {
            dir = region_dir(&dir, region);
            match Home::read(&disk, &dir) {
                Ok(Home::Replica(_)) => {}
                Ok(_) => return Ok(()),
                Err(error) => return self.process_fails(beside, &error),
            }
        }

        let s = &mut core.slots[slot];
        s.host.disk = disk;
        s.dir = dir;
        s.published = None;
        s.boot(core.now, 0);
        let config = core.region_config(slot);
        self.open(slot, config)?;
        self.core.share_regions(slot);
        Ok(())
    }

    /// Ends a replica that was removed, and deletes its files.
    pub(crate) fn drop_replica(&mut self, slot: usize) -> Verdict {
        assert!(self.core.has_regions, "only a run with regions drops replicas");
        self.core.end_node(slot);
        self.core.share_regions(slot);

        let s = &self.core.slots[slot];
        clear_removed(&s.host.disk, &s.dir).or_else(|error| self.process_fails(slot, &error))
    }

    /// The process ends with an error, which only a crash or a full disk excuses.
    pub(crate) fn process_fails(&mut self, slot: usize, error: &dyn Error) -> Verdict {
        let machine = &self.core.slots[LAYOUT.machine(slot)];
        if machine.host.disk.is_down() {
            return self.planned_crash(slot);
        }
        if machine.full_until <= self.core.now {
            let what = format!("node {}: {error}", machine.replica.node);
            return Err(Violation::new("a node stops by itself", what));
        }

        let down_ms = between(&mut self.core.random, DOWN_MS);
        self.stop(slot, StopKind::Fatal, CrashKind::Process, down_ms)
    }
}

impl Core {
    /// The slot of a replica. A region gets its slots when it first needs one.
    pub(super) fn slot_for(&mut self, node: NodeId, region: RegionId) -> usize {
        while LAYOUT.region(self.slots.len()) <= region {
            let machine = LAYOUT.machine(self.slots.len());
            self.slots.push(Slot::new(machine, 0, &mut self.random));
        }
        LAYOUT.slot(node, region)
    }

    fn region_config(&mut self, slot: usize) -> NodeConfig {
        let region = LAYOUT.region(slot);
        let dir = &self.slots[slot].dir;
        let id = self.slots[LAYOUT.machine(slot)].replica;
        let own = member(id, region, MemberRole::Voter);

        let mut config = NodeConfig::new(dir, region.name(CLUSTER), id.node, id.incarnation);
        config.peer_address = own.peer_address;
        config.client_address = own.client_address;
        if dir == Path::new(ROOT) {
            config.bootstrap = self.bootstrap(slot);
        } else {
            config.bootstrap = Bootstrap::Join;
            config.root = Some(ROOT.into());
        }

        config.new_cluster = ClusterUid(1);
        config.seed = self.random.next_u64();
        config.memtable_bytes = self.shape.memtable_bytes;
        config.log_tail_entries = self.shape.log_tail_entries;
        config.max_held_log_bytes = 16 << 10;
        config.cache_bytes = 256 << 10;
        config.segment_bytes = 32 << 10;
        config.reserve_bytes = 64 << 10;
        config.max_sessions = 24;
        config.raft.heartbeat_ns = self.shape.heartbeat_ns;
        config.raft.election_timeout_ns = self.shape.election_timeout_ns;
        config.observe = true;
        config
    }

    /// Passes what is new about the region of a slot to the other nodes of its process.
    pub(crate) fn publish(&mut self, slot: usize) {
        let s = &mut self.slots[slot];
        let version = s.node().expect("the node has ended a turn").region_version();
        if std::mem::replace(&mut s.published, version) != version {
            self.share_regions(slot);
        }
    }

    fn share_regions(&mut self, slot: usize) {
        let process = self.process(slot);
        let published = process.iter().map(|at| &self.slots[*at]).filter(|s| s.published.is_some());
        let records: Vec<_> = published.filter_map(|s| s.node()?.region()).collect();
        let map: RegionMap = records.iter().collect();
        let hosted = process.iter().map(|at| LAYOUT.region(*at)).collect();

        let neighbors = Neighbors { map, hosted, no_room: None };
        for at in process {
            self.slots[at].host.driver().node.set_neighbors(neighbors.clone());
        }
    }
}
