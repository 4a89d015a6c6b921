//! Shows from which data a restored or recovered cluster descends.
//!
//! The first 24 bits of its uid are a *mark*: the hash of the lowest member that its data had. The
//! other 40 bits are random. Every member of the new cluster knows the uid, so descent needs no
//! further record. A backup lacks the uid of its cluster, but it has the members.
//!
//! An incarnation is random, so an unrelated cluster has a matching mark only by chance. A snapshot
//! of etcd has only numbers, which follow from addresses. Such a match is
//! [weak](Kinship::ByNumber).

use beachdb_base::{ClusterUid, ReplicaId};
use beachdb_proto::DescentMark;

/// A snapshot of etcd has no incarnations, so all of its members get this one.
const UNKNOWN_INCARNATION: u64 = 1;

/// Turns a random uid into that of a cluster whose data had the members in `source`.
#[must_use]
pub fn descendant(random: ClusterUid, source: impl IntoIterator<Item = ReplicaId>) -> ClusterUid {
    match source.into_iter().min() {
        Some(lowest) => DescentMark::of_member(lowest).stamp(random),
        None => random,
    }
}

/// How strong the evidence is that two sets of data come from the same cluster.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Kinship {
    /// There is none.
    None,
    /// Both had a member with the same number, and one of them lacks its incarnation.
    ByNumber,
    /// Both had the same replica.
    ByReplica,
}

/// `has` tests whether the other data had a replica.
fn kinship(members: &[ReplicaId], has: impl Fn(ReplicaId) -> bool) -> Kinship {
    let of_member = |member: &ReplicaId| {
        if has(ReplicaId { incarnation: UNKNOWN_INCARNATION, ..*member }) {
            Kinship::ByNumber
        } else if has(*member) {
            Kinship::ByReplica
        } else {
            Kinship::None
        }
    };
    members.iter().map(of_member).max().unwrap_or(Kinship::None)
}

/// Whether the cluster `uid` was made from data that had one of these members.
#[must_use]
pub fn of_cluster(uid: ClusterUid, members: &[ReplicaId]) -> Kinship {
    kinship(members, |replica| DescentMark::of_member(replica) == DescentMark::of_cluster(uid))
}

/// Whether two clusters were made from data with the same lowest member.
pub(crate) fn have_same_source(one: ClusterUid, other: ClusterUid) -> bool {
    DescentMark::of_cluster(one) == DescentMark::of_cluster(other)
}

/// Whether two lists of members come from the same cluster.
#[must_use]
pub fn of_members(one: &[ReplicaId], other: &[ReplicaId]) -> Kinship {
    kinship(one, |it| other.contains(&it)).max(kinship(other, |it| one.contains(&it)))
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
        assert_ne!(one, other);
        assert_eq!(of_cluster(one, &members(77)[..1]), Kinship::ByReplica);
        assert_eq!(of_members(&members(77)[1..], &members(77)), Kinship::ByReplica);

        assert_eq!(of_cluster(one, &members(78)), Kinship::None);
        assert_eq!(of_members(&members(77), &members(78)), Kinship::None);
    }

    #[test]
    fn descent_from_a_snapshot_of_etcd_follows_numbers() {
        let restored = descendant(ClusterUid(5), members(UNKNOWN_INCARNATION));
        assert_eq!(of_cluster(restored, &members(77)), Kinship::ByNumber);
        assert_eq!(of_members(&members(UNKNOWN_INCARNATION), &members(77)), Kinship::ByNumber);
    }
}
