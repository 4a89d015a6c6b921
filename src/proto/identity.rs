//! [`ClusterIdentity`]: what a reply to HELLO reveals about the node's cluster.
//!
//! Layout: `proto-spec/client.md`, *The cluster's identity*.

use crate::HelloReply;
use beachdb_base::hash::key_hash;
use beachdb_base::{ClusterUid, ReplicaId};

/// The most marks in a reply. A descendant has the mark of the lowest member in its data.
const MAX_MARKS: usize = 8;

/// The first 24 bits of the uid of a restored or recovered cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DescentMark(u32);

impl DescentMark {
    const SHIFT: u32 = 40;

    /// The mark of a cluster whose data had this replica as its lowest member.
    #[must_use]
    pub fn of_member(replica: ReplicaId) -> Self {
        let numbers = [replica.node.0, replica.incarnation].map(u64::to_be_bytes);
        Self((key_hash(numbers.as_flattened()) >> Self::SHIFT) as u32)
    }

    /// The mark in a uid. It is random unless the cluster was restored or recovered.
    #[must_use]
    pub const fn of_cluster(uid: ClusterUid) -> Self {
        Self((uid.0 >> Self::SHIFT) as u32)
    }

    /// Replaces the first bits of a random uid with this mark.
    #[must_use]
    pub const fn stamp(self, random: ClusterUid) -> ClusterUid {
        ClusterUid::drawn((self.0 as u64) << Self::SHIFT | random.0 & ((1 << Self::SHIFT) - 1))
    }
}

/// A cluster, and the marks by which a client recognizes its descendants.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ClusterIdentity {
    /// [`ClusterUid::NONE`] while the node belongs to no cluster.
    pub uid: ClusterUid,
    /// One for each of its lowest members.
    pub marks: Vec<DescentMark>,
}

impl ClusterIdentity {
    /// The identity of a cluster with these members.
    #[must_use]
    pub fn new(uid: ClusterUid, members: impl IntoIterator<Item = ReplicaId>) -> Self {
        let mut members = Vec::from_iter(members);
        members.sort_unstable();
        members.truncate(MAX_MARKS);
        Self { uid, marks: members.into_iter().map(DescentMark::of_member).collect() }
    }

    /// Appends this identity to the server's name. The region must be appended afterwards.
    pub fn add_to(&self, hello: &mut HelloReply) {
        hello.server.push_str(&format!(" uid={}", self.uid));
        for mark in &self.marks {
            hello.server.push_str(&format!(" mark={:06x}", mark.0));
        }
    }

    /// Removes the identity from the server's name. Returns `None` if the name has none.
    pub fn take_from(hello: &mut HelloReply) -> Option<Self> {
        let mut uid = None;
        let mut marks = Vec::new();
        let mut name = Vec::new();
        for word in hello.server.split(' ') {
            match word.split_once('=') {
                Some(("uid", hex)) => uid = u64::from_str_radix(hex, 16).ok(),
                Some(("mark", hex)) => marks.extend(u32::from_str_radix(hex, 16).map(DescentMark)),
                _ => name.push(word),
            }
        }
        hello.server = name.join(" ");
        Some(Self { uid: ClusterUid(uid?), marks })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use beachdb_base::{NodeId, RegionId};

    #[test]
    fn identity_of_the_largest_cluster_fits_and_keeps_the_region() {
        let member = |node| ReplicaId { node: NodeId(node), incarnation: 77 };
        let identity = ClusterIdentity::new(ClusterUid(u64::MAX), (1..=32).rev().map(member));
        assert_eq!(identity.marks[0], DescentMark::of_member(member(1)));

        let plain = HelloReply::with_limits(NodeId(1), "beach", 0);
        let mut hello = plain.clone();
        identity.add_to(&mut hello);
        let mut hello = hello.in_region(RegionId(256));
        assert!(hello.server.len() <= 255);
        assert_eq!(hello.region(), Some(RegionId(256)));

        assert_eq!(ClusterIdentity::take_from(&mut hello), Some(identity));
        assert_eq!(hello, plain.in_region(RegionId(256)));
        assert_eq!(ClusterIdentity::take_from(&mut hello), None);
    }
}
