//! [`Neighbors`]: the other regions in this process, and the map that follows from them and from
//! this region's rows.

use crate::replica::Replica;
use beachdb_base::limits::RECOVERED_TERM_STEP;
use beachdb_base::region::{Region, RegionMap};
use beachdb_base::{LogIndex, NodeId, RegionId, checksum};

/// What the driver knows about the regions of its process. It is newer than the rows, but only a
/// hint.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Neighbors {
    /// Each region, as its replica last reported it.
    pub map: RegionMap,
    /// The regions that have a replica in the process, including new ones.
    pub hosted: Vec<RegionId>,
    /// Why the process cannot take one more region.
    pub shortage: Option<String>,
}

/// Changes whenever a replica has new facts about its region: the epoch, the entry of the members,
/// a checksum of their addresses, and the leader.
pub type RegionVersion = (u64, LogIndex, u32, Option<NodeId>);

/// The regions as one replica knows them.
pub(crate) struct RegionView<'a>(pub(super) &'a Replica);

impl RegionView<'_> {
    /// Whether the state is that of this replica's region. A new child has its parent's state until
    /// it applies its first entry, whose term is far higher. A replica that waits to be added has
    /// none.
    pub fn knows_own(&self) -> bool {
        let (index, term) = self.0.machine().applied();
        let is_inherited = self.0.raft().term().0.saturating_sub(term.0) >= RECOVERED_TERM_STEP;
        match self.0.rows().regions().id() {
            Some(_) => !is_inherited,
            None => index > LogIndex::ZERO || !self.0.raft().membership().is_empty(),
        }
    }

    /// The number of this region, if the cluster uses regions and this replica knows its own.
    /// Region 1 has no rows if it was restored from before the first split, so the other regions of
    /// the process count, too.
    pub fn number(&self) -> Option<RegionId> {
        let rows = self.0.rows().regions();
        (rows.id().is_some() || self.is_beside_others())
            .then_some(rows.own().id)
            .filter(|_| self.knows_own())
    }

    /// Whether this is the first region of a process that has further ones.
    pub fn is_beside_others(&self) -> bool {
        let own = self.0.rows().regions().own().id;
        self.0.config().root.is_none() && self.0.neighbors.hosted.iter().any(|other| *other != own)
    }

    /// `None` if the cluster has never used regions, or if this replica does not know its region
    /// yet.
    pub fn version(&self) -> Option<RegionVersion> {
        self.number()?;
        let members = self.0.rows().members_at(self.0.machine().applied().0);
        let leader = self.0.raft().leader().map(|leader| leader.node);

        // A link or a newer membership may change an address, although the members stay.
        let voters = members.into_iter().flat_map(|(_, members)| members.voters());
        let addresses = voters.filter_map(|voter| self.0.client_address(voter.node));
        Some((
            self.0.rows().regions().own().epoch,
            members.map_or_else(Default::default, |m| m.0),
            addresses.fold(0, |sum, address| checksum::extend(sum, address.as_bytes())),
            leader,
        ))
    }

    /// This region with its addresses; `None` if this replica does not know it yet.
    pub fn own(&self) -> Option<Region> {
        if !self.knows_own() {
            return None;
        }
        let mut region = self.0.rows().regions().own().clone();
        let address = |node| self.0.client_address(node).map(str::to_owned);
        if let Some((set_at, members)) = self.0.rows().members_at(self.0.machine().applied().0) {
            region.members_at = *set_at;
            region.addresses = members.voters().filter_map(|voter| address(voter.node)).collect();
        }
        region.leader = self.0.raft().leader().and_then(|id| address(id.node)).unwrap_or_default();
        Some(region)
    }

    /// All regions that this node knows. A replica that does not know its region knows no users
    /// either, so it shows none.
    pub fn map(&self) -> RegionMap {
        let Some(own) = self.own() else { return RegionMap::default() };
        let mut map = self.0.rows().regions().others().clone();
        map.extend(self.0.neighbors.map.iter().chain([&own]));
        map
    }
}
