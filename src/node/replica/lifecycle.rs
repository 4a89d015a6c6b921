//! [`Lifecycle`]: decides the [`NodeState`], on which every request, probe, and report depends.
//!
//! ```text
//!  empty directory ─┬─ lists only itself ─▶ BLANK ──── no claim ────┐
//!                   │                         │ a claim             │
//!                   │                         ▼                     ▼
//!                   ├─ --join ────────────▶ JOINING ── added ─▶ REPLAYING ◀─ directory with data
//!                   │                                            ▲  │  │
//!                   └─ lists others ──────▶ FORMING ─ all blank ─┘  │  └─▶ RESTORED
//!                                                                   ▼         │ a majority votes
//!                 CONFLICT ◀─ a claim, if founded alone and empty ─ SERVING ◀─┘
//!                                                                   │ its removal is committed
//!                                                                   ▼
//!                                                                REMOVED
//! ```
//!
//! The inputs are the applied log, the [`Origin`] in the data directory, and two reports of other
//! nodes: a [claim](crate::cluster::claims) and a [removal](crate::cluster::removals).
//!
//! Invariants:
//! - The flags are read once, and they matter only while the node knows no members.
//! - Three states are [barriers](Lifecycle::barrier). Raft could serve in them, but must not. A
//!   request is checked again when it is executed, because the state may change while it waits.
//! - A replaying leader holds its writes, because the rest of its log may end in a barrier.
//! - A conflict ends only with a new IDENTITY. A removal ends if the replica is added again.

use crate::Bootstrap;
use crate::identity::{Claim, Origin};
use crate::replica::rows::Replicated;
use beachdb_base::{LogIndex, Membership, ReplicaId};
use beachdb_raft::Raft;

/// A node's relation to its cluster. Only a serving node can be ready.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum NodeState {
    /// It has no data, and listens for its old cluster before it founds a cluster of one.
    Blank,
    /// It has no data, and forms a cluster when all other listed nodes are connected and blank.
    Forming,
    /// It waits until a cluster has added it.
    Joining,
    /// It is a member, and has not caught up with a leader since it started.
    Replaying,
    /// Its cluster was restored, and waits for a majority of its initial voters.
    Restored,
    /// It is a member, and serves while it has a leader.
    Serving,
    /// It has founded an empty cluster, but another cluster has it as a member.
    Conflict,
    /// Its cluster has removed or replaced it.
    Removed,
}

impl NodeState {
    /// The name in STATUS.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Blank => "blank",
            Self::Forming => "forming",
            Self::Joining => "joining",
            Self::Replaying => "replaying",
            Self::Restored => "restored",
            Self::Serving => "serving",
            Self::Conflict => "conflict",
            Self::Removed => "removed",
        }
    }

    /// Whether the node serves only its status until an operator acts.
    #[must_use]
    pub const fn is_out_of_service(self) -> bool {
        matches!(self, Self::Conflict | Self::Removed)
    }
}

/// The evidence that this replica is no longer a member.
#[derive(Debug)]
pub(crate) struct Removal {
    /// No membership up to this entry makes the replica a member again.
    pub at: LogIndex,
    /// The remaining members, if they are known.
    pub members: Option<Membership>,
}

/// The facts from which the state follows.
#[derive(Debug)]
pub(crate) struct Lifecycle {
    /// The state while the node knows no members.
    without_members: NodeState,
    is_founded_empty: bool,
    /// The claim that has stopped the founding or the service.
    claim: Option<Claim>,
    removal: Option<Removal>,
    /// An applied membership has included this replica since the start.
    was_member: bool,
    barrier: Option<NodeState>,
}

impl Lifecycle {
    /// `joins`: the directory was created to join a cluster. `has_new_log`: no earlier start has
    /// decided how the log begins.
    pub fn new(bootstrap: &Bootstrap, joins: bool, has_new_log: bool) -> Self {
        let without_members = match bootstrap {
            _ if joins => NodeState::Joining,
            Bootstrap::Initial(_) if !bootstrap.is_lone() => NodeState::Forming,
            Bootstrap::Initial(_) if has_new_log => NodeState::Blank,
            _ => NodeState::Joining,
        };
        Self {
            without_members,
            is_founded_empty: false,
            claim: None,
            removal: None,
            was_member: false,
            barrier: None,
        }
    }

    /// Takes the origin that the data directory records.
    pub const fn set_origin(&mut self, origin: Option<Origin>) {
        match origin {
            Some(Origin::Empty) => self.is_founded_empty = true,
            Some(Origin::Claimed(claim)) => {
                self.claim = Some(claim);
                self.barrier = Some(NodeState::Conflict);
            }
            Some(Origin::Restore) | None => {}
        }
    }

    pub fn state(&self, raft: &Raft, has_caught_up: bool) -> NodeState {
        if let Some(barrier) = self.barrier {
            barrier
        } else if has_caught_up {
            NodeState::Serving
        } else if raft.membership().is_empty() {
            self.without_members
        } else if raft.membership().replica(raft.id()).is_none() {
            NodeState::Joining
        } else {
            NodeState::Replaying
        }
    }

    /// The state, if it forbids requests that Raft would serve: restored, conflict, or removed.
    pub const fn barrier(&self) -> Option<NodeState> {
        self.barrier
    }

    pub const fn claim(&self) -> Option<Claim> {
        self.claim
    }

    pub const fn removal(&self) -> Option<&Removal> {
        self.removal.as_ref()
    }

    /// Another cluster has claimed this node, which has `state`. Returns whether the node yields.
    pub fn claimed(&mut self, claim: Claim, state: NodeState, is_only_voter: bool) -> bool {
        match state {
            NodeState::Blank => {
                self.without_members = NodeState::Joining;
                self.is_founded_empty = false;
            }
            NodeState::Replaying | NodeState::Serving if self.is_founded_empty && is_only_voter => {
                self.barrier = Some(NodeState::Conflict);
            }
            _ => return false,
        }
        self.claim = Some(claim);
        true
    }

    /// The removal of this replica is committed.
    pub fn removed(&mut self, removal: Removal) {
        if self.barrier.is_some_and(NodeState::is_out_of_service) {
            return;
        }
        log::warn!(
            "cluster: this node was removed, and serves only its status index={}",
            removal.at
        );
        self.removal = Some(removal);
        self.barrier = Some(NodeState::Removed);
    }

    /// The applied state has changed. `newest` is the last membership in the log.
    pub fn follow(&mut self, me: ReplicaId, rows: &Replicated, newest: &Membership) {
        let Some((set_at, members)) = rows.members() else { return };
        if self.barrier == Some(NodeState::Conflict) {
            return;
        }

        // A node that joins also applies memberships from before it was added.
        if members.replica(me).is_some() {
            self.was_member = true;
            self.removal.take_if(|removal| removal.at < *set_at);
        } else if self.was_member && newest.replica(me).is_none() {
            self.removed(Removal { at: *set_at, members: Some(members.clone()) });
        }

        if self.removal.is_none() {
            let waits = rows.roster().awaits_majority(members)
                && !beachdb_base::planted!(RestoredServesAlone);
            self.barrier = waits.then_some(NodeState::Restored);
        }
    }
}
