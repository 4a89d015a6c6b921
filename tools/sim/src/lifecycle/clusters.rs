//! [`Clusters`]: all clusters of a run, and the rules that hold across restores and recoveries.
//!
//! The first cluster that applies an entry, and all that are made from its data, are *related*.
//! Related clusters never give out a revision, a session id, or a lease id twice.

use super::broken;
use super::calls::Call;
use super::promises::{Promises, Reply, Source};
use crate::check::history::History;
use crate::hooks::{Node, Step, Verdict};
use beachdb_base::change::Change;
use beachdb_base::{ClusterUid, LeaseId, LogIndex, Membership, Nanos, ReplicaId, SequenceNumber};
use beachdb_node::{Action, Observed};
use beachdb_proto::Response;
use std::cell::RefCell;
use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

/// What the world knows about one cluster.
#[derive(Default)]
pub struct Cluster {
    promises: Promises,
    is_related: bool,
    /// A later restore or recovery has a greater generation. A cluster that was founded has 0.
    generation: usize,
    /// The newest committed membership, and its entry.
    members: (LogIndex, Membership),
    /// The replicas whose removal was committed at some time.
    removed: BTreeSet<ReplicaId>,
    /// The length of the list with which it was restored.
    expected_voters: usize,
    /// The time of its backup, until a majority of that list votes.
    waits_since: Option<Nanos>,
    /// The cluster and the last entry of the data that it was made from.
    source: Option<(ClusterUid, LogIndex)>,
    /// The revision that a serving replica has had at each of these entries.
    revisions_at: BTreeMap<LogIndex, SequenceNumber>,
}

impl Cluster {
    pub fn history(&self) -> Rc<RefCell<History>> {
        self.promises.history()
    }

    pub const fn members(&self) -> &Membership {
        &self.members.1
    }

    pub fn has_removed(&self, replica: ReplicaId) -> bool {
        self.removed.contains(&replica)
    }

    pub const fn was_founded_empty(&self) -> bool {
        self.generation == 0
    }

    pub const fn is_related(&self) -> bool {
        self.is_related
    }

    pub const fn is_waiting(&self) -> bool {
        self.waits_since.is_some()
    }

    pub const fn source(&self) -> Option<(ClusterUid, LogIndex)> {
        self.source
    }

    /// A serving replica has this revision after the entry `applied`.
    pub fn check_revision(&mut self, applied: LogIndex, revision: SequenceNumber) -> Verdict {
        let known = *self.revisions_at.entry(applied).or_insert(revision);
        if known != revision {
            let what = format!("entry {applied} leads to the revisions {known} and {revision}");
            return broken("replicas-are-equal", what);
        }
        Ok(())
    }

    /// The operator shortens the list of a restored cluster.
    pub const fn expect_voters(&mut self, voters: usize) {
        self.expected_voters = voters;
    }

    /// One of its nodes has taken a step.
    pub fn observe(&mut self, now: Nanos, node: &Node) {
        self.follow_members(node);

        let (index, members) = &self.members;
        let voters = if *index > self.promises.inherited() { members.voter_count() } else { 1 };
        if 2 * voters > self.expected_voters
            && let Some(since) = self.waits_since.take()
        {
            self.promises.extend_leases(now.since(since));
        }
    }

    fn follow_members(&mut self, node: &Node) {
        let raft = node.raft();
        let Some((index, members)) = raft.membership_at(raft.commit()) else { return };
        if *index > self.members.0 || self.members.1.is_empty() {
            let before = self.members.1.members().map(|member| member.replica);
            self.removed.extend(before.filter(|replica| members.replica(*replica).is_none()));
            self.members = (*index, members.clone());
        }
    }
}

/// An acknowledged acquisition of the lock.
#[derive(Debug)]
struct Fence {
    number: SequenceNumber,
    generation: usize,
    acknowledged_at: Nanos,
}

/// The clusters, and the numbers that the related ones have given out.
#[derive(Default)]
pub struct Clusters {
    clusters: BTreeMap<ClusterUid, Cluster>,
    max_sessions: usize,
    has_first: bool,
    /// Each write, with the generation of its cluster.
    revisions: BTreeMap<SequenceNumber, (usize, Change)>,
    sessions: BTreeSet<u64>,
    leases: BTreeSet<LeaseId>,
    fences: Vec<Fence>,
}

impl Clusters {
    pub fn new(max_sessions: usize) -> Self {
        Self { max_sessions, ..Self::default() }
    }

    pub fn get(&self, uid: ClusterUid) -> &Cluster {
        &self.clusters[&uid]
    }

    pub fn iter(&self) -> impl Iterator<Item = (ClusterUid, &Cluster)> {
        self.clusters.iter().map(|(uid, cluster)| (*uid, cluster))
    }

    /// The founded cluster from which this one descends.
    pub fn family(&self, uid: ClusterUid) -> ClusterUid {
        let source = self.clusters.get(&uid).and_then(Cluster::source);
        source.map_or(uid, |(parent, _)| self.family(parent))
    }

    pub fn contains(&self, uid: ClusterUid) -> bool {
        self.clusters.contains_key(&uid)
    }

    pub fn get_mut(&mut self, uid: ClusterUid) -> &mut Cluster {
        let new = || Cluster { promises: Promises::new(self.max_sessions), ..Cluster::default() };
        self.clusters.entry(uid).or_insert_with(new)
    }

    /// A restore or a recovery has made the cluster `uid`.
    pub fn derive(&mut self, uid: ClusterUid, source: Source, expected_voters: usize) {
        let parent = self.get(source.cluster);
        let cluster = Cluster {
            promises: parent.promises.prefix(source, self.max_sessions),
            is_related: parent.is_related,
            generation: self.clusters.len(),
            expected_voters,
            waits_since: Some(source.taken_at),
            source: Some((source.cluster, source.last)),
            ..Cluster::default()
        };
        self.clusters.insert(uid, cluster);
    }

    /// Takes the entries that a step has applied.
    pub fn apply(&mut self, step: &Step<'_>) -> Verdict {
        let uid = step.node.cluster();
        for effect in step.effects {
            if let Action::Observed(applied @ Observed::Applied { .. }) = effect {
                let is_first = !std::mem::replace(&mut self.has_first, true);
                let cluster = self.get_mut(uid);
                cluster.is_related |= is_first;
                let changes = cluster.promises.apply(step.fastest, applied)?;
                changes.into_iter().try_for_each(|change| self.check_change(uid, change))?;
            }
        }
        Ok(())
    }

    fn check_change(&mut self, uid: ClusterUid, write: Change) -> Verdict {
        let (cluster, seq) = (self.get(uid), write.seq);
        if cluster.is_waiting() {
            return broken(
                "restored-node-waits",
                format!("it applied {write:?} without its majority"),
            );
        }
        if !cluster.is_related {
            return Ok(());
        }

        let generation = cluster.generation;
        if let Some((_, earlier)) = self.revisions.get(&seq) {
            let what = format!("revision {seq} was {earlier:?}, and is now {write:?}");
            return broken("revisions-have-one-meaning", what);
        }
        if let Some((earlier, _)) =
            self.revisions.range(seq..).find(|(_, (of, _))| *of <= generation)
        {
            return broken("revisions-grow", format!("revision {seq} follows revision {earlier}"));
        }
        self.revisions.insert(seq, (generation, write));
        Ok(())
    }

    pub fn check_reply(&mut self, uid: ClusterUid, reply: &Reply<'_>) -> Verdict {
        let cluster = self.get_mut(uid);
        let needs_majority = match reply.call {
            Call::StaleGet(_) => false,
            // A node that joins may not have the entries yet that make its cluster wait.
            Call::Watch(_) => !reply.is_joining,
            _ => true,
        };
        if cluster.is_waiting() && needs_majority {
            return broken(
                "restored-node-waits",
                "a majority of its list does not vote yet".into(),
            );
        }
        cluster.promises.check_reply(reply)?;
        if !cluster.is_related {
            return Ok(());
        }

        let generation = cluster.generation;
        let is_new = match (reply.call, reply.response) {
            (_, Response::Registered(session)) => self.sessions.insert(session.client_id),
            (Call::Grant, Response::Leases(granted)) => self.leases.insert(granted.leases[0].id),
            (Call::Lock { .. }, Response::Txn(result)) if result.succeeded => {
                let fence = Fence { number: result.seq, generation, acknowledged_at: reply.now };
                return self.check_fence(fence, reply.sent_at);
            }
            _ => true,
        };
        if !is_new {
            return broken("ids-never-repeat", "an earlier reply had the same id".into());
        }
        Ok(())
    }

    /// An old cluster that still runs must stay below its successors, so that a resource refuses
    /// its holders.
    fn check_fence(&mut self, fence: Fence, sent_at: Nanos) -> Verdict {
        for known in &self.fences {
            let is_in_order = match known.generation.cmp(&fence.generation) {
                Ordering::Less => known.number < fence.number,
                Ordering::Equal => known.number < fence.number || known.acknowledged_at >= sent_at,
                Ordering::Greater => known.number > fence.number,
            };
            if !is_in_order {
                return broken("fencing-numbers-grow", format!("{fence:?} follows {known:?}"));
            }
        }
        self.fences.push(fence);
        Ok(())
    }
}
