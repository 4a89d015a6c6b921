//! [`Formation`]: the rules for the formation of clusters, and for their uids in the whole run.
//!
//! - one beginning: nodes that are up are of one cluster; of two only when the disk of the one that
//!   formed the first was lost before
//! - forms among blank nodes: a node forms no cluster while it knows that a peer has one
//! - one M0: every node of a uid has begun with the same first members
//! - begins as a member: a node that sends the first members of a cluster is one of them, as is the
//!   receiver, and belongs to that cluster
//! - belongs once: a replica that has sent or acknowledged anything (a vote, an append, a snapshot)
//!   in one cluster never leaves it, even after a power loss
//! - joins unasked: only the recovered node belongs to a cluster that `recover` made, because no
//!   members are added there
//! - hears no other: a node that belongs to a cluster neither answers a message of another cluster
//!   nor adopts its term

use crate::hooks::{Marks, Node, Step, StepKind, Verdict, broken};
use beachdb_base::{ClusterUid, LogIndex, Membership, NodeId, ReplicaId, Term};
use beachdb_node::Action;
use beachdb_raft::Message;
use beachdb_raft::message::{AppendOutcome, Body, SnapshotOutcome};
use std::collections::{BTreeMap, BTreeSet};

/// A cluster formed itself.
const FORMED: &str = "cluster formed";
/// A node received the first members of its cluster.
const TOLD: &str = "node told with whom to begin";
/// A node that had begun lost its beginning in a crash, and began again with the same members.
const FORGOTTEN: &str = "beginning lost in a crash";
/// A node that had not begun became a member by a log or a snapshot.
const ADDED: &str = "blank node added";
/// A message of another cluster arrived.
const FOREIGN: &str = "message of another cluster";
/// Two clusters began, because a disk was lost meanwhile.
const TWICE: &str = "formed twice, after a lost disk";

/// What a slot's node showed last.
#[derive(Clone, Copy, Debug, Default)]
struct Shown {
    replica: ReplicaId,
    cluster: ClusterUid,
    begun: bool,
    term: Term,
}

/// Checks the rules for nodes that form their cluster themselves.
#[derive(Debug)]
pub struct Formation {
    shown: Vec<Shown>,
    /// The cluster of each peer, as each slot's process has last heard it.
    heard: Vec<BTreeMap<NodeId, ClusterUid>>,
    /// The first members of each cluster.
    first: BTreeMap<ClusterUid, Membership>,
    /// In which cluster a replica has given its word.
    word: BTreeMap<ReplicaId, ClusterUid>,
    /// Replicas whose disks are lost.
    lost: BTreeSet<ReplicaId>,
    /// Clusters that `recover` made, and their only member.
    made: BTreeMap<ClusterUid, ReplicaId>,
    /// Replicas that belonged to a cluster when they went down.
    had: BTreeMap<ReplicaId, ClusterUid>,
    marks: Marks,
}

impl Shown {
    fn of(node: &Node) -> Self {
        let (begun, term) = (!node.raft().membership().is_empty(), node.raft().term());
        Self { replica: node.replica(), cluster: node.cluster(), begun, term }
    }
}

/// The first members, while they are the ones in force.
fn first_members(node: &Node) -> Option<&Membership> {
    let raft = node.raft();
    Some(raft.membership()).filter(|m| raft.membership_index() == LogIndex::ZERO && !m.is_empty())
}

/// Whether others may count on what this message says.
fn gives_word(message: &Message) -> bool {
    match &message.body {
        Body::Vote { .. } | Body::VoteReply { granted: true } => true,
        Body::AppendReply(reply) => matches!(reply.outcome, AppendOutcome::Accepted { .. }),
        Body::SnapshotReply(reply) => matches!(reply.outcome, SnapshotOutcome::Installed { .. }),
        _ => false,
    }
}

impl Formation {
    /// For a run with this many slots.
    #[must_use]
    pub fn new(slots: usize) -> Self {
        let mut marks = Marks::default();
        // The others are too rare to be asked of every swarm.
        for name in [FORMED, TOLD, ADDED, FOREIGN] {
            marks.add(name, 0);
        }
        Self {
            shown: vec![Shown::default(); slots],
            heard: vec![BTreeMap::new(); slots],
            first: BTreeMap::new(),
            word: BTreeMap::new(),
            lost: BTreeSet::new(),
            made: BTreeMap::new(),
            had: BTreeMap::new(),
            marks,
        }
    }

    fn check_beginning(&mut self, step: &Step<'_>) -> Verdict {
        let mark = match step.kind {
            StepKind::Begin(_) => TOLD,
            StepKind::Peer(_) | StepKind::Job(_) => ADDED,
            _ if first_members(step.node).is_none() => ADDED,
            _ => FORMED,
        };
        self.marks.add(mark, 1);

        match self.heard[step.slot].iter().find(|(_, cluster)| !cluster.is_none()) {
            Some((node, cluster)) if mark == FORMED => {
                let what = format!(
                    "{} formed a cluster, but knew that node {node} belongs to {cluster}",
                    step.replica
                );
                broken("forms-among-blank-nodes", what)
            }
            _ => Ok(()),
        }
    }

    /// Checks that all nodes belong to the same cluster.
    fn belongs(&mut self, node: &Node) -> Verdict {
        let (replica, cluster) = (node.replica(), node.cluster());
        if cluster.is_none() {
            return Ok(());
        }
        if let Some(of) = self.made.get(&cluster) {
            if *of != replica {
                let what = format!(
                    "{replica} belongs to cluster {cluster}, which beachd recover created from {of} alone"
                );
                return broken("joins-unasked", what);
            }
            return Ok(());
        }
        if let Some(members) = first_members(node) {
            let known = self.first.entry(cluster).or_insert_with(|| members.clone());
            if known != members {
                let what = format!(
                    "cluster {cluster} began with the members {members:?} on {replica}, but {known:?} on another node"
                );
                return broken("one-beginning", what);
            }
        }
        for &Shown { cluster: theirs, replica: other, .. } in &self.shown {
            if theirs.is_none() || theirs == cluster || self.made.contains_key(&theirs) {
                continue;
            }
            if ![cluster, theirs].iter().any(|uid| self.former_is_lost(*uid)) {
                let what = format!(
                    "{replica} belongs to cluster {cluster}, but {other} to cluster {theirs}, and no disk was lost"
                );
                return broken("one-beginning", what);
            }
            self.marks.add(TWICE, 1);
        }
        Ok(())
    }

    /// Whether the disk of the node that formed this cluster is lost.
    fn former_is_lost(&self, cluster: ClusterUid) -> bool {
        let members = self.first.get(&cluster).map(Membership::members);
        let former = members.and_then(|mut members| members.next());
        former.is_some_and(|former| self.lost.contains(&former.replica))
    }

    fn check_begin(
        &self,
        step: &Step<'_>,
        to: ReplicaId,
        cluster: ClusterUid,
        members: &Membership,
    ) -> Verdict {
        let known = self.first.get(&cluster);
        let fits = !self.made.contains_key(&cluster)
            && members.is_voter(step.replica)
            && members.is_voter(to)
            && cluster == step.node.cluster()
            && known.is_none_or(|known| known == members);
        if fits {
            return Ok(());
        }
        let nodes: Vec<NodeId> = members.members().map(|m| m.replica.node).collect();
        let what = format!(
            "{} of cluster {} asked {to} to begin cluster {cluster} with the nodes {nodes:?}: {members:?}",
            step.replica,
            step.node.cluster()
        );
        broken("begins-as-a-member", what)
    }

    fn hears_no_other(&mut self, step: &Step<'_>, before: Shown, now: Shown) -> Verdict {
        let (StepKind::Peer(cluster) | StepKind::Begin(cluster)) = step.kind else {
            return Ok(());
        };
        if before.cluster.is_none() || cluster == before.cluster {
            return Ok(());
        }
        self.marks.add(FOREIGN, 1);
        let speaks = step.effects.iter().any(|e| matches!(e, Action::Send(_)));
        if speaks || now.term != before.term || now.cluster != before.cluster {
            let what = format!(
                "{} of cluster {} reacted to a message of cluster {cluster}: its state was {before:?}, and is {now:?}",
                step.replica, before.cluster
            );
            return broken("hears-no-other-cluster", what);
        }
        Ok(())
    }

    /// A node has opened its directory.
    pub fn node_started(&mut self, slot: usize, node: &Node) -> Verdict {
        let cluster = node.cluster();
        let had = self.had.remove(&node.replica());
        if had.is_some() && cluster.is_none() {
            self.marks.add(FORGOTTEN, 1);
        }
        let word = self.word.get(&node.replica()).copied();
        if word.is_some_and(|word| word != cluster) {
            let what = format!(
                "{} voted or acknowledged entries in cluster {}, but restarted in cluster {cluster}",
                node.replica(),
                word.unwrap_or_default()
            );
            return broken("cluster-durable-before-said", what);
        }
        self.shown[slot] = Shown::of(node);
        self.belongs(node)
    }

    /// A node has ended.
    pub fn node_stopped(&mut self, slot: usize) {
        self.heard[slot].clear();
        let shown = std::mem::take(&mut self.shown[slot]);
        if shown.begun && !shown.cluster.is_none() {
            self.had.insert(shown.replica, shown.cluster);
        }
    }

    /// The data of these replicas is gone.
    pub fn lose(&mut self, replicas: impl IntoIterator<Item = ReplicaId>) {
        self.lost.extend(replicas);
    }

    /// A node has taken a step.
    pub fn after_step(&mut self, step: &Step<'_>) -> Verdict {
        let node = step.node;
        let cluster = node.cluster();
        let before = self.shown[step.slot];
        let now = Shown::of(node);
        self.shown[step.slot] = now;
        if let StepKind::PeerUp(peer, cluster) = step.kind {
            self.heard[step.slot].insert(peer, cluster);
        }
        self.hears_no_other(step, before, now)?;
        if cluster.is_none() {
            return Ok(());
        }
        if cluster != before.cluster || now.begun != before.begun {
            if now.begun {
                self.check_beginning(step)?;
            }
            self.belongs(node)?;
        }
        for effect in step.effects {
            match effect {
                Action::Begin { to, cluster, members } => {
                    self.check_begin(step, *to, *cluster, members)?;
                }
                Action::Send(message) if gives_word(message) => {
                    let word = *self.word.entry(step.replica).or_insert(cluster);
                    if word != cluster {
                        let what = format!(
                            "{} voted or acknowledged entries in cluster {word}, and then in cluster {cluster}",
                            step.replica
                        );
                        return broken("belongs-once", what);
                    }
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// The node that was `before` is a cluster of its own from its next start on, as `after`.
    pub fn recovered(&mut self, before: ReplicaId, after: ReplicaId, cluster: ClusterUid) {
        self.made.insert(cluster, after);
        self.lose([before]);
    }

    /// Adds how often each rare event has happened.
    pub fn marks(&self, marks: &mut Marks) {
        marks.merge(&self.marks);
    }
}
