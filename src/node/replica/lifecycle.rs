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
//!                                                                 ▲ │
//!                UNHEALTHY ◀── it cannot serve, or it recovers ───┘ │ its removal is committed
//!                                                                   ▼
//!                                                                REMOVED
//! ```
//!
//! The inputs are the applied log, the [`Origin`] in the data directory, and three reports of other
//! nodes: a [claim](crate::cluster::claims), a [removal](crate::cluster::removals), and the answer
//! to an [inquiry](crate::cluster::inquiry). That answer can lead from RESTORED to CONFLICT.
//! [`health`](crate::cluster::health) decides whether a node is unhealthy.
//!
//! Invariants:
//! - The flags are read once, and they matter only while the node knows no members.
//! - Three states are [barriers](Lifecycle::barrier). Raft could serve in them, but must not. A
//!   request is checked again when it is executed, because the state may change while it waits.
//! - A replaying leader holds its writes, because the rest of its log may end in a barrier.
//! - A conflict and a removal [survive a restart](crate::cluster::state_record). A conflict ends
//!   only with a new incarnation. A removal also ends if the replica is added again.

use crate::Bootstrap;
use crate::identity::{Claim, Identity, IdentityFile, Origin};
use crate::replica::rows::Replicated;
use beachdb_base::limits::NEW_CLUSTER_MS;
use beachdb_base::{LogIndex, Membership, Nanos, NodeId, ReplicaId};
use beachdb_raft::Raft;
use std::fmt;

/// An initial voter counts as a rival for this long after its last such answer.
/// The time is longer than one failed probe.
const LISTED_RIVAL_NS: u64 = 6_000_000_000;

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
    /// It is a member, but cannot serve because of its disk, its links, its lag, or a lost leader.
    Unhealthy,
    /// It has founded or restored a second cluster beside the one that it should belong to.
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
            Self::Unhealthy => "unhealthy",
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

/// Why a member cannot serve.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Cause {
    CutOff,
    NoLeader,
    Unheard,
    Lag,
    Disk,
    NoWrites,
}

impl Cause {
    /// The name in STATUS and in the log.
    pub const fn name(self) -> &'static str {
        match self {
            Self::CutOff => "cut_off",
            Self::NoLeader => "no_leader",
            Self::Unheard => "unheard",
            Self::Lag => "lag",
            Self::Disk => "disk",
            Self::NoWrites => "no_writes",
        }
    }
}

/// The verdict on a member that cannot serve.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Unhealthy {
    pub cause: Cause,
    /// Another member that has just reported that it serves.
    pub serving: Option<NodeId>,
}

impl fmt::Display for Unhealthy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self.cause {
            Cause::CutOff => "no majority reaches this node",
            Cause::NoLeader => "no leader reaches this node",
            Cause::Unheard => "this node does not reach the leader",
            Cause::Lag => "this node cannot keep up with the leader",
            Cause::Disk => "the disk of this node hangs",
            Cause::NoWrites => "this node cannot store or apply writes",
        })?;
        match self.serving {
            Some(node) => {
                write!(f, ", but node {node} serves; use that node, and run beachctl doctor")
            }
            None => f.write_str("; run beachctl doctor"),
        }
    }
}

/// The facts from which the state follows.
#[derive(Debug)]
pub(crate) struct Lifecycle {
    /// The state while the node knows no members.
    without_members: NodeState,
    origin: Option<Origin>,
    /// The hash of the imported data, if the directory has a seed.
    seed_hash: Option<u64>,
    /// When this process has founded or formed the cluster.
    founded_at: Option<Nanos>,
    /// An inquiry has found no rival. The node serves only after IDENTITY records this, because it
    /// must not yield after a crash.
    awaits_record: bool,
    /// When and where an initial voter last answered as a rival.
    listed_rival: Option<(Nanos, String)>,
    /// The claim that has stopped the founding or the service.
    claim: Option<Claim>,
    removal: Option<Removal>,
    /// An applied membership has included this replica since the start.
    was_member: bool,
    barrier: Option<NodeState>,
    /// A node that is still replaying can be unhealthy too.
    unhealthy: Option<Unhealthy>,
    /// The data directory does not record the state yet.
    has_changed: bool,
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
            origin: None,
            seed_hash: None,
            founded_at: None,
            awaits_record: false,
            has_changed: false,
            listed_rival: None,
            claim: None,
            removal: None,
            was_member: false,
            barrier: None,
            unhealthy: None,
        }
    }

    /// Takes the state that the data directory records. `members_at` is the index of the last
    /// applied membership.
    pub fn resume(&mut self, origin: Option<Origin>, left: Option<LogIndex>, members_at: LogIndex) {
        self.origin = origin;
        match origin {
            Some(Origin::Claimed(claim)) => {
                self.claim = Some(claim);
                self.barrier = Some(NodeState::Conflict);
            }
            Some(Origin::Rival(_)) => self.barrier = Some(NodeState::Conflict),
            Some(Origin::Inquiring) => self.barrier = Some(NodeState::Restored),
            Some(Origin::Empty | Origin::Restore) | None => {}
        }
        match left {
            Some(at) if at < members_at && self.was_member => self.has_changed = true,
            Some(at) => self.removed(Removal { at, members: None }),
            None => {}
        }
    }

    /// Whether IDENTITY has to be written.
    pub const fn has_changed(&self) -> bool {
        self.has_changed
    }

    /// Returns whether IDENTITY has to be written, and clears the flag.
    pub const fn take_change(&mut self) -> bool {
        std::mem::replace(&mut self.has_changed, false)
    }

    /// The IDENTITY that keeps the state across a restart.
    pub fn record(&self, mut identity: Identity) -> IdentityFile {
        identity.joining |= self.claim.is_some()
            && self.without_members == NodeState::Joining
            && self.origin.is_none();
        let left = self.removal.as_ref().map(|removal| removal.at);
        IdentityFile { origin: self.origin, left, ..IdentityFile::settled(identity) }
    }

    pub fn state(&self, raft: &Raft, has_caught_up: bool) -> NodeState {
        if let Some(barrier) = self.barrier {
            barrier
        } else if has_caught_up && self.unhealthy.is_some() {
            NodeState::Unhealthy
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

    pub const fn unhealthy(&self) -> Option<Unhealthy> {
        self.unhealthy
    }

    pub const fn set_unhealthy(&mut self, unhealthy: Option<Unhealthy>) {
        self.unhealthy = unhealthy;
    }

    /// Whether the node is unhealthy, and another member serves.
    pub const fn sends_clients_away(&self) -> bool {
        matches!(self.unhealthy, Some(Unhealthy { serving: Some(_), .. }))
    }

    pub const fn claim(&self) -> Option<Claim> {
        self.claim
    }

    pub const fn seed_hash(&self) -> Option<u64> {
        self.seed_hash
    }

    pub const fn set_seed_hash(&mut self, hash: u64) {
        self.seed_hash = Some(hash);
    }

    pub const fn was_founded_empty(&self) -> bool {
        matches!(self.origin, Some(Origin::Empty))
    }

    pub const fn is_inquiring(&self) -> bool {
        matches!(self.origin, Some(Origin::Inquiring))
    }

    pub const fn rival(&self) -> Option<NodeId> {
        match self.origin {
            Some(Origin::Rival(node)) => Some(node),
            _ => None,
        }
    }

    pub const fn founded(&mut self, now: Nanos) {
        self.founded_at = Some(now);
    }

    pub fn has_founded_recently(&self, now: Nanos) -> bool {
        self.founded_at.is_some_and(|at| now.since(at) / 1_000_000 < NEW_CLUSTER_MS)
    }

    pub fn found_listed_rival(&mut self, now: Nanos, address: String) {
        self.listed_rival = Some((now, address));
    }

    pub fn expire_listed_rival(&mut self, now: Nanos) {
        self.listed_rival.take_if(|(found_at, _)| now.since(*found_at) >= LISTED_RIVAL_NS);
    }

    /// The address of an initial voter that serves another cluster, while this one still waits.
    pub fn listed_rival(&self) -> Option<&str> {
        match (self.barrier, &self.listed_rival) {
            (Some(NodeState::Restored), Some((_, address))) => Some(address),
            _ => None,
        }
    }

    /// Whether only an inquiry keeps the node from serving.
    pub const fn awaits_inquiry(&self) -> bool {
        self.is_inquiring() || self.awaits_record
    }

    /// IDENTITY was written. The next call of [`Lifecycle::follow`] may lift the barrier.
    pub const fn recorded(&mut self) {
        self.awaits_record = false;
    }

    pub fn end_inquiry(&mut self, rival: Option<NodeId>) {
        assert!(self.is_inquiring());
        self.origin = rival.map(Origin::Rival);
        self.has_changed = true;
        self.awaits_record = rival.is_none();
        if rival.is_some() {
            self.barrier = Some(NodeState::Conflict);
        }
    }

    pub const fn removal(&self) -> Option<&Removal> {
        self.removal.as_ref()
    }

    /// Another cluster has claimed this node, which has `state`. Returns whether the state changes.
    ///
    /// A claim for another number never stops a cluster, because its address may be mistyped. For
    /// the same reason, the list of a restored cluster stops only a cluster that is new.
    pub fn claimed(&mut self, now: Nanos, claim: Claim, state: NodeState, raft: &Raft) -> bool {
        let has_own_number = claim.member == raft.id().node;
        let is_meant =
            has_own_number || claim.member == NodeId::ZERO && self.has_founded_recently(now);
        let is_lone_founder =
            self.was_founded_empty() && raft.membership().voters().eq([raft.id()]);
        match state {
            NodeState::Blank => {
                self.without_members = NodeState::Joining;
                self.origin = None;
            }
            NodeState::Replaying | NodeState::Serving if is_lone_founder && is_meant => {
                self.barrier = Some(NodeState::Conflict);
                self.origin = Some(Origin::Claimed(claim));
            }
            NodeState::Forming | NodeState::Joining if !has_own_number => {
                // No handshake shows this number, and the advice for the operator needs it.
                self.claim = Some(claim);
                return false;
            }
            _ => return false,
        }
        self.claim = Some(claim);
        self.has_changed = true;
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
        self.has_changed = true;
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
            self.has_changed |= self.removal.take_if(|removal| removal.at < *set_at).is_some();
        } else if self.was_member && newest.replica(me).is_none() {
            self.removed(Removal { at: *set_at, members: Some(members.clone()) });
        }

        if self.removal.is_none() {
            let waits = (self.awaits_inquiry() || rows.roster().awaits_majority(members))
                && !beachdb_base::planted!(RestoredServesAlone);
            self.barrier = waits.then_some(NodeState::Restored);
        }
    }
}
