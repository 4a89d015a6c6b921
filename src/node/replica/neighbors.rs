//! [`Neighbors`]: the other regions in this process, and the map that follows from them and from this region's rows.

use crate::replica::Replica;
use crate::replica::state_machine::StateMachine;
use beachdb_base::limits::RECOVERED_TERM_STEP;
use beachdb_base::region::{Region, RegionMap};
use beachdb_base::{LogIndex, NodeId, RegionId};
use beachdb_raft::LogStore;

/// What the driver knows about the regions of its process. It is newer than the rows, but only a
/// hint.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Neighbors {
    /// What each replica last said about its region.
    pub map: RegionMap,
    /// The regions that have a replica in the process, including new ones.
    pub hosted: Vec<RegionId>,
    /// Why the process cannot take one more region.
    pub no_room: Option<String>,
}

/// Changes whenever a replica has something new to say about its region.
pub type RegionVersion = (u64, LogIndex, Option<NodeId>);

impl<L: LogStore, S: StateMachine> Replica<L, S> {
    /// Whether the state is that of this replica's region. A new child has its parent's state until
    /// it applies its first entry, whose term is far higher. A replica that waits to be added has
    /// none.
    pub(crate) fn knows_region(&self) -> bool {
        let (index, term) = self.machine.applied();
        let is_inherited = self.raft.term().0.saturating_sub(term.0) >= RECOVERED_TERM_STEP;
        match self.replicated.regions().id() {
            Some(_) => !is_inherited,
            None => index > LogIndex::ZERO || !self.raft.membership().is_empty(),
        }
    }

    /// The number of this region, if the cluster uses regions and this replica knows its own.
    /// Region 1 has no rows if it was restored from before the first split, so the other regions of
    /// the process count, too.
    pub(crate) fn region_number(&self) -> Option<RegionId> {
        let rows = self.replicated.regions();
        (rows.id().is_some() || self.is_beside_others())
            .then_some(rows.own().id)
            .filter(|_| self.knows_region())
    }

    /// Whether this is the first region of a process that has further ones.
    pub(crate) fn is_beside_others(&self) -> bool {
        let own = self.replicated.regions().own().id;
        self.config.root.is_none() && self.neighbors.hosted.iter().any(|other| *other != own)
    }

    /// `None` if the cluster has never used regions, or if this replica does not know its region
    /// yet.
    pub(crate) fn region_version(&self) -> Option<RegionVersion> {
        self.region_number()?;
        let members = self.replicated.members_at(self.machine.applied().0);
        let leader = self.raft.leader().map(|leader| leader.node);
        Some((
            self.replicated.regions().own().epoch,
            members.map_or_else(Default::default, |m| m.0),
            leader,
        ))
    }

    /// This region with its addresses; `None` if this replica does not know it yet.
    pub(crate) fn region(&self) -> Option<Region> {
        if !self.knows_region() {
            return None;
        }
        let mut region = self.replicated.regions().own().clone();
        let address = |node| self.client_address(node).map(str::to_owned);
        if let Some((set_at, members)) = self.replicated.members_at(self.machine.applied().0) {
            region.members_at = *set_at;
            region.addresses = members.voters().filter_map(|voter| address(voter.node)).collect();
        }
        region.leader = self.raft.leader().and_then(|id| address(id.node)).unwrap_or_default();
        Some(region)
    }

    /// All regions that this node knows. A replica that does not know its region knows no users
    /// either, so it shows none.
    pub(crate) fn region_map(&self) -> RegionMap {
        let Some(own) = self.region() else { return RegionMap::default() };
        let mut map = self.replicated.regions().others().clone();
        map.extend(self.neighbors.map.iter().chain([&own]));
        map
    }
}
