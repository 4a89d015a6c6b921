//! [`FormerMembers`]: the replicas whose removal this node has applied. `proto-spec/data-dir.md`
//! has the format of their file.
//!
//! The list outlives the log, because a removed member may return months later. It is not
//! replicated, and safety does not depend on it: without an entry, the removed member needs notices
//! from most of its voters.
//!
//! Invariant: each entry is a committed fact, even in an old copy of the file.

use crate::replica::Replica;
use crate::replica::disk::note::{self, Note};
use beachdb_base::{LogIndex, Membership, NodeId, ReplicaId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The list keeps this many of the latest removals.
const MAX_ENTRIES: usize = 256;

/// The removed replicas, and the membership with which the next one is compared.
#[derive(Debug, Default)]
pub(crate) struct FormerMembers {
    /// For each replica, the first applied membership without it.
    removed: BTreeMap<ReplicaId, LogIndex>,
    last: Option<(LogIndex, Membership)>,
}

/// The content of the file.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct FormerFile {
    /// The node, the incarnation, and the index.
    removed: Vec<(u64, u64, u64)>,
}

impl Note for FormerFile {
    const NAME: &str = note::FORMER;
}

impl FormerMembers {
    /// Blocks.
    pub fn read(replica: &Replica) -> Self {
        let mut list = Self::default();
        let Some(FormerFile { removed }) = note::read(replica) else { return list };
        for (node, incarnation, at) in removed {
            list.removed.insert(ReplicaId { node: NodeId(node), incarnation }, LogIndex(at));
        }
        list
    }

    pub fn replicas(&self) -> Vec<ReplicaId> {
        self.removed.keys().copied().collect()
    }

    pub fn removed_at(&self, replica: ReplicaId) -> Option<LogIndex> {
        self.removed.get(&replica).copied()
    }

    /// The replica `me` has applied this membership. Returns whether the list has changed.
    pub fn follow(&mut self, me: ReplicaId, applied: &(LogIndex, Membership)) -> bool {
        // A blank node has an empty membership at the index that its initial members get later.
        let (set_at, members) = applied;
        if members.is_empty() || self.last.as_ref().is_some_and(|(at, _)| at == set_at) {
            return false;
        }

        // Memberships without this replica may belong to the cluster before a recovery.
        let Some((_, before)) = self.last.replace(applied.clone()) else { return false };
        if before.replica(me).is_none() {
            return false;
        }

        let mut has_changed = false;
        for replica in before.members().map(|member| member.replica) {
            if replica != me && members.replica(replica).is_none() {
                has_changed |= self.removed.insert(replica, *set_at) != Some(*set_at);
            }
        }
        while self.removed.len() > MAX_ENTRIES {
            let oldest = self.removed.values().min().copied();
            self.removed.retain(|_, at| Some(*at) != oldest);
        }
        has_changed
    }

    pub fn to_file(&self) -> FormerFile {
        let removed = self.removed.iter().map(|(it, at)| (it.node.0, it.incarnation, at.0));
        FormerFile { removed: removed.collect() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removal_of_an_initial_member_is_recorded() {
        let [me, other] = [1, 2].map(|node| ReplicaId { node: NodeId(node), incarnation: 7 });
        let mut list = FormerMembers::default();
        let mut follow = |at, voters: &[ReplicaId]| {
            list.follow(me, &(LogIndex(at), Membership::of_voters(voters.iter().copied())))
        };
        assert_eq!(
            [follow(0, &[]), follow(0, &[me, other]), follow(5, &[me])],
            [false, false, true]
        );
        assert_eq!(list.removed_at(other), Some(LogIndex(5)));
    }
}
