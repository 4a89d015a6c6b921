//! [`Core`]: the state that all parts of the replica work on.

use crate::replica::Phase;
use crate::replica::disk::read_faults::ReadFaults;
use crate::replica::lifecycle::Lifecycle;
use crate::{Identity, NodeConfig, Tally};
use beachdb_base::recorder::TraceRing;
use beachdb_base::{ClusterUid, LogIndex, Membership, ReplicaId};
use beachdb_env::Env;
use beachdb_raft::{Raft, Role};
use beachdb_raft_log::RaftLog;
use beachdb_store::apply::Replicated;
use beachdb_store::kv::Machine;

/// The context of the replica's parts. A part keeps its own state private, and receives the core
/// as a parameter.
pub(crate) struct Core {
    pub config: NodeConfig,
    pub identity: Identity,
    /// None while the node is blank. After that, it never changes.
    pub cluster_uid: ClusterUid,
    pub env: Env,
    pub phase: Phase,
    pub lifecycle: Lifecycle,
    /// Only [`Replica`](super::Replica) steps it.
    pub raft: Raft,
    pub log: RaftLog,
    /// It has applied a committed prefix of the log.
    pub machine: Machine,
    /// Equal to the machine's rows under the reserved prefix.
    pub replicated: Replicated,
    pub read_faults: ReadFaults,
    pub trace: TraceRing,
    pub tally: Tally,
}

impl Core {
    pub const fn id(&self) -> ReplicaId {
        self.identity.replica()
    }

    /// Whether this node leads, may serve, and is not about to stop.
    pub fn is_running_leader(&self) -> bool {
        self.raft.role() == Role::Leader
            && self.phase == Phase::Running
            && self.lifecycle.barrier().is_none()
    }

    /// Updates the node's state after the members or the roster may have changed.
    pub fn follow_rows(&mut self) {
        let me = self.id();
        self.lifecycle.follow_rows(me, &self.replicated, self.raft.membership());
    }

    /// Whether no other node votes.
    pub fn is_alone(&self) -> bool {
        self.raft.membership().voters().all(|voter| voter == self.id())
    }

    /// The membership at the last flush, and the entry that set it. A snapshot carries both.
    pub fn durable_membership(&self) -> Option<&(LogIndex, Membership)> {
        self.replicated.members_at(self.machine.flushed_applied().0)
    }
}
