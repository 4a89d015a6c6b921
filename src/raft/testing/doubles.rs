//! The replicas and members that the tests share.

use beachdb_base::{Member, MemberRole, NodeId, ReplicaId};
/// Replica `node` in its first life.
pub const fn replica(node: u64) -> ReplicaId {
    ReplicaId { node: NodeId(node), incarnation: 0 }
}

/// What a learner looks like when it is added.
pub const fn learner(replica: ReplicaId) -> Member {
    Member {
        replica,
        role: MemberRole::Learner,
        peer_address: String::new(),
        client_address: String::new(),
    }
}
