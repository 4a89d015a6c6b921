//! [`Lifecycle`]: stores the [`NodeState`], on which every request, probe, and report depends.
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
//! to an [inquiry](crate::cluster::inquiry). That answer can lead from RESTORED to CONFLICT. A
//! later membership also causes CONFLICT, if this node is the only voter on an old disk image.
//! [`health`](crate::cluster::health) decides whether a node is unhealthy.
//!
//! Invariants:
//! - After the start, only a named transition changes the state. Each one asserts where it begins.
//! - The flags are read once, and they matter only while the node knows no members.
//! - Three states are [barriers](Lifecycle::barrier). Raft could serve in them, but must not. A
//!   request is checked again when it is executed, because the state may change while it waits.
//! - A replaying leader holds its writes, because the rest of its log may end in a barrier.
//! - A conflict and a removal [survive a restart](crate::cluster::state_record). A conflict ends
//!   only with a new incarnation. A removal also ends if the replica is added again.

use crate::Bootstrap;
use crate::identity::{Claim, Identity, IdentityFile, Origin};
use beachdb_base::limits::NEW_CLUSTER_MS;
use beachdb_base::{ClusterUid, LogIndex, Membership, Nanos, NodeId, ReplicaId};
use beachdb_store::apply::Replicated;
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

/// A [`NodeState`], with the data that only this state has.
#[derive(Debug, Default)]
enum State {
    #[default]
    Blank,
    /// This state and the next one keep a claim, because the advice for the operator needs it.
    Forming(Option<Claim>),
    Joining(Option<Claim>),
    Replaying,
    Restored(Wait),
    Serving,
    Unhealthy,
    /// The [`Origin`] names the cause.
    Conflict,
    Removed(Removal),
}

/// What a restored node waits for, in this order.
#[derive(Debug)]
enum Wait {
    /// The answers to its inquiry.
    Inquiry,
    /// IDENTITY must record that there is no rival, because the node must not yield after a crash.
    Record,
    /// A majority of the initial voters. One of them may have answered as a rival, at this time and
    /// address.
    Majority { rival: Option<(Nanos, String)> },
}

/// The state of a node, and the history that its next transition depends on.
#[derive(Debug, Default)]
pub(crate) struct Lifecycle {
    state: State,
    origin: Option<Origin>,
    /// A claim has reached the blank node, so its directory never founds a cluster.
    must_join: bool,
    /// An applied membership has included this replica since the start.
    was_member: bool,
    /// When this process has founded or formed the cluster.
    founded_at: Option<Nanos>,
    /// The hash of the imported data and the uid of its cluster, if the directory has a seed.
    seed: Option<(u64, ClusterUid)>,
    /// The verdict of `health`. It also sends clients away from a node that is still replaying.
    unhealthy: Option<Unhealthy>,
    /// The data directory does not record the state yet.
    has_changed: bool,
}

/// The start, and the record in IDENTITY.
impl Lifecycle {
    /// `joins`: the directory was created to join a cluster. `has_new_log`: no earlier start has
    /// decided how the log begins.
    pub fn new(bootstrap: &Bootstrap, joins: bool, has_new_log: bool) -> Self {
        let state = match bootstrap {
            _ if joins => State::Joining(None),
            Bootstrap::Initial(_) if !bootstrap.is_lone() => State::Forming(None),
            Bootstrap::Initial(_) if has_new_log => State::Blank,
            _ => State::Joining(None),
        };
        Self { state, ..Self::default() }
    }

    /// Takes the state that the data directory records. `members_at` is the index of the last
    /// applied membership.
    pub fn resume(&mut self, origin: Option<Origin>, left: Option<LogIndex>, members_at: LogIndex) {
        assert!(self.origin.is_none() && !self.has_changed, "the node has taken no step yet");
        self.origin = origin;
        match origin {
            Some(Origin::Claimed(_) | Origin::Rival(_)) => self.state = State::Conflict,
            Some(Origin::Inquiring) => self.state = State::Restored(Wait::Inquiry),
            Some(Origin::Empty | Origin::Restore) | None => {}
        }

        // The replica may have been added again just before a crash.
        match left {
            Some(at) if at < members_at && self.was_member => self.has_changed = true,
            Some(at) => self.removed(Removal { at, members: None }),
            None => {}
        }
    }

    /// Returns whether IDENTITY has to be written, and clears the flag.
    pub const fn take_change(&mut self) -> bool {
        std::mem::replace(&mut self.has_changed, false)
    }

    /// The IDENTITY that keeps the state across a restart.
    pub fn record(&self, mut identity: Identity) -> IdentityFile {
        identity.joining |= self.must_join;
        let left = self.removal().map(|removal| removal.at);
        IdentityFile { origin: self.origin, left, ..IdentityFile::settled(identity) }
    }
}

/// The transitions.
impl Lifecycle {
    /// The log has a membership without this replica, or has lost the one with it.
    fn transition_to_joining(&mut self) {
        assert!(matches!(self.state, State::Blank | State::Forming(_) | State::Replaying));
        self.state = State::Joining(None);
    }

    /// A cluster has claimed the node before it has founded its own.
    fn transition_to_joining_by_claim(&mut self, claim: Claim) {
        assert!(matches!(self.state, State::Blank));
        assert!(self.founded_at.is_none() && !self.was_member);

        self.state = State::Joining(Some(claim));
        self.origin = None;
        self.must_join = true;
        self.has_changed = true;
    }

    /// The node has become a member, or has left a barrier.
    fn transition_to_replaying(&mut self) {
        assert!(matches!(
            self.state,
            State::Blank
                | State::Forming(_)
                | State::Joining(_)
                | State::Restored(Wait::Majority { .. })
                | State::Removed(_)
        ));
        assert_ne!(self.origin, Some(Origin::Inquiring));

        self.has_changed |= matches!(self.state, State::Removed(_));
        self.state = State::Replaying;
    }

    /// The node has caught up, or has recovered.
    fn transition_to_serving(&mut self) {
        assert!(matches!(self.state, State::Replaying | State::Unhealthy));
        assert!(self.unhealthy.is_none());
        self.state = State::Serving;
    }

    fn transition_to_unhealthy(&mut self) {
        assert!(matches!(self.state, State::Replaying | State::Serving));
        assert!(self.unhealthy.is_some());
        self.state = State::Unhealthy;
    }

    /// The applied roster lacks a majority of the initial voters.
    fn transition_to_restored(&mut self) {
        assert!(self.barrier().is_none());
        self.state = State::Restored(Wait::Majority { rival: None });
    }

    /// The node has made a second cluster. No transition leaves this state.
    fn transition_to_conflict(&mut self, cause: Origin) {
        assert!(!self.state().is_out_of_service());
        match cause {
            Origin::Claimed(_) => {
                assert!(!matches!(self.state, State::Blank | State::Forming(_) | State::Joining(_)))
            }
            Origin::Rival(_) => assert!(self.is_inquiring(), "a rival never stops a serving node"),
            _ => unreachable!("only a claim or a rival causes a conflict"),
        }

        self.state = State::Conflict;
        self.origin = Some(cause);
        self.has_changed = true;
    }

    fn transition_to_removed(&mut self, removal: Removal) {
        assert!(!self.state().is_out_of_service());
        log::warn!(
            "cluster: this node was removed, and serves only its status index={}",
            removal.at
        );

        // A removed node serves no clients, so it needs no inquiry.
        self.origin.take_if(|origin| *origin == Origin::Inquiring);
        self.state = State::Removed(removal);
        self.has_changed = true;
    }
}

/// The events that cause them.
impl Lifecycle {
    /// Whether the next transition depends on the log, so [`Lifecycle::follow_log`] must be called.
    pub const fn follows_log(&self) -> bool {
        matches!(
            self.state,
            State::Blank | State::Forming(_) | State::Joining(_) | State::Replaying
        )
    }

    /// The log or its replay has advanced. `newest` is the last membership in the log.
    pub fn follow_log(&mut self, me: ReplicaId, newest: &Membership, has_caught_up: bool) {
        assert!(self.follows_log());

        // A membership counts from its append, so a truncation can undo it.
        let belongs = has_caught_up || newest.replica(me).is_some();
        match self.state {
            State::Replaying if belongs => {}
            _ if belongs => self.transition_to_replaying(),
            State::Joining(_) => {}
            State::Blank | State::Forming(_) if newest.is_empty() => {}
            _ => self.transition_to_joining(),
        }

        if has_caught_up && self.unhealthy.is_some() {
            self.transition_to_unhealthy();
        } else if has_caught_up {
            self.transition_to_serving();
        }
    }

    /// Whether an applied membership has had this replica.
    pub const fn was_member(&self) -> bool {
        self.was_member
    }

    /// The applied members or the roster have changed. `newest` is the last membership in the log.
    pub fn follow_rows(&mut self, me: ReplicaId, rows: &Replicated, newest: &Membership) {
        let Some((set_at, members)) = rows.members() else { return };

        // A node that joins also applies memberships from before it was added.
        if members.replica(me).is_some() {
            self.was_member = true;
            if self.removal().is_some_and(|removal| removal.at < *set_at) {
                self.transition_to_replaying();
            }
        } else if self.was_member && newest.replica(me).is_none() {
            self.removed(Removal { at: *set_at, members: Some(members.clone()) });
        }

        // The roster of a restored cluster names the voters that it waits for.
        let waits =
            rows.roster().awaits_majority(members) && !beachdb_base::planted!(RestoredServesAlone);
        match self.state {
            State::Restored(Wait::Majority { .. }) if !waits => self.transition_to_replaying(),
            _ if waits && self.barrier().is_none() => self.transition_to_restored(),
            _ => {}
        }
    }

    pub fn set_unhealthy(&mut self, unhealthy: Option<Unhealthy>) {
        self.unhealthy = unhealthy;
        match (&self.state, unhealthy) {
            (State::Serving, Some(_)) => self.transition_to_unhealthy(),
            (State::Unhealthy, None) => self.transition_to_serving(),
            _ => {}
        }
    }

    /// This process has begun the log of a new cluster.
    pub const fn founded(&mut self, now: Nanos) {
        self.founded_at = Some(now);
    }

    /// Another cluster has claimed the replica `me`. Returns whether the state changes.
    ///
    /// The address in a claim may be mistyped. So a claim for a different number stops a cluster
    /// only if it has this node's name (`is_named`). For the same reason, the list of a restored
    /// cluster stops only a cluster that is new.
    pub fn claimed(
        &mut self,
        now: Nanos,
        claim: Claim,
        is_named: bool,
        me: ReplicaId,
        newest: &Membership,
    ) -> bool {
        let has_own_number = claim.member == me.node;
        let is_meant = has_own_number
            || is_named
            || claim.member == NodeId::ZERO && self.has_founded_recently(now);
        let is_lone_founder = self.was_founded_empty() && newest.voters().eq([me]);

        match &mut self.state {
            State::Blank => self.transition_to_joining_by_claim(claim),
            State::Replaying | State::Serving if is_lone_founder && is_meant => {
                self.transition_to_conflict(Origin::Claimed(claim));
            }
            State::Forming(kept) | State::Joining(kept) if !has_own_number => {
                // No handshake shows this number, and the advice for the operator needs it.
                *kept = Some(claim);
                return false;
            }
            _ => return false,
        }
        true
    }

    /// The node is the only voter, but its own cluster has committed later members. Returns whether
    /// the state changes.
    pub fn forked(&mut self, claim: Claim) -> bool {
        if matches!(self.state, State::Blank | State::Forming(_) | State::Joining(_))
            || self.state().is_out_of_service()
        {
            return false;
        }
        self.transition_to_conflict(Origin::Claimed(claim));
        true
    }

    pub fn end_inquiry(&mut self, rival: Option<NodeId>) {
        assert!(self.is_inquiring());
        if let Some(rival) = rival {
            return self.transition_to_conflict(Origin::Rival(rival));
        }
        self.state = State::Restored(Wait::Record);
        self.origin = None;
        self.has_changed = true;
    }

    /// IDENTITY was written. The next call of [`Lifecycle::follow_rows`] may lift the barrier.
    pub fn recorded(&mut self) {
        if let State::Restored(wait @ Wait::Record) = &mut self.state {
            *wait = Wait::Majority { rival: None };
        }
    }

    pub fn found_listed_rival(&mut self, now: Nanos, address: String) {
        if let State::Restored(Wait::Majority { rival }) = &mut self.state {
            *rival = Some((now, address));
        }
    }

    pub fn expire_listed_rival(&mut self, now: Nanos) {
        if let State::Restored(Wait::Majority { rival }) = &mut self.state {
            rival.take_if(|(found_at, _)| now.since(*found_at) >= LISTED_RIVAL_NS);
        }
    }

    /// The removal of this replica is committed.
    pub fn removed(&mut self, removal: Removal) {
        if !self.state().is_out_of_service() {
            self.transition_to_removed(removal);
        }
    }

    pub const fn set_seed(&mut self, hash: u64, cluster: ClusterUid) {
        self.seed = Some((hash, cluster));
    }
}

/// Questions.
impl Lifecycle {
    pub const fn state(&self) -> NodeState {
        match self.state {
            State::Blank => NodeState::Blank,
            State::Forming(_) => NodeState::Forming,
            State::Joining(_) => NodeState::Joining,
            State::Replaying => NodeState::Replaying,
            State::Restored(_) => NodeState::Restored,
            State::Serving => NodeState::Serving,
            State::Unhealthy => NodeState::Unhealthy,
            State::Conflict => NodeState::Conflict,
            State::Removed(_) => NodeState::Removed,
        }
    }

    /// The state, if it forbids requests that Raft would serve: restored, conflict, or removed.
    pub const fn barrier(&self) -> Option<NodeState> {
        match self.state {
            State::Restored(_) | State::Conflict | State::Removed(_) => Some(self.state()),
            _ => None,
        }
    }

    pub const fn unhealthy(&self) -> Option<Unhealthy> {
        self.unhealthy
    }

    /// Whether the node is unhealthy, and another member serves.
    pub const fn sends_clients_away(&self) -> bool {
        matches!(self.unhealthy, Some(Unhealthy { serving: Some(_), .. }))
    }

    /// The claim that has stopped the founding or the service.
    pub const fn claim(&self) -> Option<Claim> {
        match (&self.state, self.origin) {
            (State::Forming(claim) | State::Joining(claim), _) => *claim,
            (_, Some(Origin::Claimed(claim))) => Some(claim),
            _ => None,
        }
    }

    pub const fn rival(&self) -> Option<NodeId> {
        match self.origin {
            Some(Origin::Rival(node)) => Some(node),
            _ => None,
        }
    }

    /// The address of an initial voter that serves another cluster, while this one still waits.
    pub fn listed_rival(&self) -> Option<&str> {
        match &self.state {
            State::Restored(Wait::Majority { rival: Some((_, address)) }) => Some(address),
            _ => None,
        }
    }

    pub const fn removal(&self) -> Option<&Removal> {
        match &self.state {
            State::Removed(removal) => Some(removal),
            _ => None,
        }
    }

    pub const fn is_inquiring(&self) -> bool {
        matches!(self.state, State::Restored(Wait::Inquiry))
    }

    /// Whether the node inquires, or has yet to record the result.
    pub const fn awaits_inquiry(&self) -> bool {
        matches!(self.state, State::Restored(Wait::Inquiry | Wait::Record))
    }

    pub const fn was_founded_empty(&self) -> bool {
        matches!(self.origin, Some(Origin::Empty))
    }

    pub fn has_founded_recently(&self, now: Nanos) -> bool {
        self.founded_at.is_some_and(|at| now.since(at) / 1_000_000 < NEW_CLUSTER_MS)
    }

    pub fn seed_hash(&self) -> Option<u64> {
        self.seed.map(|(hash, _)| hash)
    }

    pub fn seed_cluster(&self) -> Option<ClusterUid> {
        self.seed.map(|(_, cluster)| cluster)
    }
}

#[cfg(test)]
mod tests;
