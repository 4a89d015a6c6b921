//! [`Lineage`]: one cluster, and the clusters that were restored or recovered from it.
//!
//! Each region has a uid of its own. The client learns it from the first node that answers there.

use beachdb_base::{ClusterUid, RegionId};
use beachdb_proto::{ClusterIdentity, DescentMark};
use beachdb_proto::{Effect, ErrorCode, ErrorReply};
use std::collections::BTreeMap;

/// The most marks that are kept for a region. An old backup has the mark of a former member.
const MAX_MARKS: usize = 64;

/// How the cluster of a node relates to a [`Lineage`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Relation {
    Same,
    Descendant,
    Unrelated,
}

/// The identities of a cluster's regions. The default knows no cluster, and accepts any.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Lineage {
    regions: BTreeMap<RegionId, ClusterIdentity>,
}

impl Lineage {
    pub fn is_empty(&self) -> bool {
        self.regions.is_empty()
    }

    pub fn uid(&self, region: RegionId) -> ClusterUid {
        self.regions.get(&region).map_or(ClusterUid::NONE, |known| known.uid)
    }

    pub fn relation(&self, region: RegionId, found: ClusterUid) -> Relation {
        match self.regions.get(&region) {
            None => Relation::Same,
            Some(known) if known.uid == found => Relation::Same,
            Some(known) if known.marks.contains(&DescentMark::of_cluster(found)) => {
                Relation::Descendant
            }
            Some(_) => Relation::Unrelated,
        }
    }

    /// Adds the regions that only `other` knows. Fails if the two are unrelated clusters.
    pub fn merge(&mut self, other: &Self) -> Result<(), ErrorReply> {
        for (region, theirs) in &other.regions {
            let own = self.uid(*region);
            // Either of the two may have followed a restore that the other has not seen yet.
            if self.relation(*region, theirs.uid) == Relation::Unrelated
                && other.relation(*region, own) == Relation::Unrelated
            {
                return Err(wrong_cluster(theirs.uid, own));
            }
        }
        for (region, theirs) in &other.regions {
            self.regions.entry(*region).or_insert_with(|| theirs.clone());
        }
        Ok(())
    }

    /// Makes `found` the current cluster. A descendant inherits the marks, so that a second restore
    /// of the same backup is recognized too.
    pub fn adopt(&mut self, region: RegionId, found: &ClusterIdentity) {
        // This happens only while the client chooses its first cluster.
        if self.relation(region, found.uid) == Relation::Unrelated {
            // Region 1 represents the whole cluster.
            self.regions.retain(|other, _| *other != region && region != RegionId::FIRST);
        }

        let known = self.regions.entry(region).or_insert_with(|| found.clone());
        known.uid = found.uid;
        for mark in &found.marks {
            if !known.marks.contains(mark) {
                known.marks.push(*mark);
            }
        }
        known.marks.drain(..known.marks.len().saturating_sub(MAX_MARKS));
    }
}

/// The client's own refusal to use a different cluster.
pub(crate) fn wrong_cluster(expected: ClusterUid, found: ClusterUid) -> ErrorReply {
    let message = format!(
        "this is cluster {found}, but the client uses cluster {expected}. Check the endpoints and \
         the node's data directory. To use the other cluster, restart the client"
    );
    ErrorReply::new(ErrorCode::WrongCluster, Effect::NotApplied, message)
}
