//! Shows from which data a restored or recovered cluster descends.
//!
//! The first 24 bits of its uid are a *mark*: the hash of the lowest member that its data had. The
//! other 40 bits are random. Every member of the new cluster knows the uid, so descent needs no
//! further record. A backup lacks the uid of its cluster, but it has the members.
//!
//! An incarnation is random, so an unrelated cluster has a matching mark only by chance.

use beachdb_base::hash::key_hash;
use beachdb_base::{ClusterUid, ReplicaId};

const MARK_BITS: u64 = !0 << 40;
/// A snapshot of etcd has no incarnations, so all of its members get this one.
const UNKNOWN_INCARNATION: u64 = 1;

fn mark(replica: ReplicaId) -> u64 {
    let numbers = [replica.node.0, replica.incarnation].map(u64::to_be_bytes);
    key_hash(numbers.as_flattened()) & MARK_BITS
}

/// Turns a random uid into that of a cluster whose data had the members in `source`.
#[must_use]
pub fn descendant(random: ClusterUid, source: impl IntoIterator<Item = ReplicaId>) -> ClusterUid {
    match source.into_iter().min() {
        Some(lowest) => ClusterUid::drawn(mark(lowest) | random.0 & !MARK_BITS),
        None => random,
    }
}

/// Whether the cluster `uid` was made from data that had one of these members.
#[must_use]
pub fn descends_from(uid: ClusterUid, members: &[ReplicaId]) -> bool {
    let has_mark = |replica: ReplicaId| mark(replica) == uid.0 & MARK_BITS;
    members
        .iter()
        .any(|it| has_mark(*it) || has_mark(ReplicaId { incarnation: UNKNOWN_INCARNATION, ..*it }))
}

/// Whether two clusters were made from the same data.
#[must_use]
pub const fn are_siblings(one: ClusterUid, other: ClusterUid) -> bool {
    !one.is_none() && one.0 & MARK_BITS == other.0 & MARK_BITS
}

#[cfg(test)]
mod tests {
    use super::*;
    use beachdb_base::NodeId;

    fn members(incarnation: u64) -> [ReplicaId; 3] {
        [1, 2, 3].map(|node| ReplicaId { node: NodeId(node), incarnation })
    }

    #[test]
    fn descent_follows_incarnations_and_not_numbers() {
        let [one, other] = [5, 6].map(|random| descendant(ClusterUid(random), members(77)));
        assert!(one != other && are_siblings(one, other));
        assert!(descends_from(one, &members(77)) && descends_from(one, &members(77)[..1]));

        assert!(!descends_from(one, &members(78)));
        assert!(!are_siblings(one, descendant(ClusterUid(5), members(78))));
    }

    #[test]
    fn descent_from_a_snapshot_of_etcd_follows_numbers() {
        let restored = descendant(ClusterUid(5), members(UNKNOWN_INCARNATION));
        assert!(descends_from(restored, &members(77)));
    }
}
