//! [`Rivals`]: the nodes of other clusters that clients may take for this one.
//!
//! A rival has the same cluster name. It has claimed this node, or serves the same data according
//! to an [inquiry](super::inquiry), or acts as leader although this node is the only voter. The
//! list is only reported, and never stops a node.
//!
//! Invariant: an entry expires only after its cause has ended, because each of these events recurs.

use beachdb_base::limits::MAX_MEMBERS;
use beachdb_base::{ClusterUid, Nanos};
use beachdb_proto::documents::RivalStatus;
use std::collections::BTreeMap;

/// A rival counts for this long after its last sign. An inquiry repeats three times in this time.
const MEMORY_NS: u64 = 35_000_000_000;

/// The rivals by peer address, each with its cluster and the time of its last sign.
#[derive(Debug, Default)]
pub(crate) struct Rivals(BTreeMap<String, (ClusterUid, Nanos)>);

impl Rivals {
    /// Records a sign of a rival. Returns whether it is new.
    pub fn note(&mut self, now: Nanos, address: &str, cluster: ClusterUid) -> bool {
        self.0.retain(|_, (_, seen_at)| now.since(*seen_at) < MEMORY_NS);
        if self.0.len() >= MAX_MEMBERS && !self.0.contains_key(address) {
            return false;
        }
        self.0.insert(address.to_owned(), (cluster, now)).is_none()
    }

    /// Forgets the rival at `address` if that node has left the rival's cluster.
    pub fn observe(&mut self, address: &str, cluster: ClusterUid) {
        self.0.retain(|at, (known, _)| at != address || *known == cluster);
    }

    pub fn status(&self, now: Nanos) -> Vec<RivalStatus> {
        let recent = self.0.iter().filter(|(_, (_, seen_at))| now.since(*seen_at) < MEMORY_NS);
        recent
            .map(|(address, (cluster, _))| RivalStatus {
                peer_address: address.clone(),
                cluster_uid: (!cluster.is_none()).then(|| cluster.to_string()),
            })
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rival_is_reported_until_its_signs_end() {
        let mut rivals = Rivals::default();
        assert!(rivals.note(Nanos(5), "b:1", ClusterUid(7)));
        assert!(!rivals.note(Nanos(MEMORY_NS), "b:1", ClusterUid(7)));
        assert_eq!(rivals.status(Nanos(2 * MEMORY_NS - 1)).len(), 1);
        assert_eq!(rivals.status(Nanos(2 * MEMORY_NS)).len(), 0);
    }

    #[test]
    fn rival_ends_when_its_node_leaves_that_cluster() {
        let mut rivals = Rivals::default();
        rivals.note(Nanos(5), "b:1", ClusterUid(7));
        rivals.observe("b:1", ClusterUid(7));
        rivals.observe("c:1", ClusterUid::NONE);
        assert_eq!(rivals.status(Nanos(5)).len(), 1);

        rivals.observe("b:1", ClusterUid::NONE);
        assert_eq!(rivals.status(Nanos(5)).len(), 0);
    }
}
