//! [`LifecycleRules`]: the rules for foundings, removals, and restores. They check a reply when the
//! node sends it, so they also see the replies that no client receives.

use super::broken;
use super::calls::Call;
use super::changes::{ChangeRules, reported_index};
use super::clusters::Clusters;
use super::peer_calls::{Obligation, PeerCalls};
use super::programs::ProgramRules;
use super::promises::{Reply, Source};
use super::states::StateRules;
use crate::api::describe_response;
use crate::hooks::{Marks, Node, Step, StepKind, Verdict, Violation};
use crate::sockets::Tap;
use crate::world::{Deployment, Flags};
use beachdb_base::{ClusterUid, LogIndex, Nanos, NodeId, ReplicaId};
use beachdb_node::{Action, NodeState};
use beachdb_proto::{Command, Operation};
use beachdb_proto::{ErrorCode, Response};
use std::collections::{BTreeMap, BTreeSet};

pub const REFUSED_RESTORED: &str = "request refused by a waiting restored node";
pub const REFUSED_CONFLICT: &str = "request refused by a node in conflict";
pub const REFUSED_REMOVED: &str = "request refused by a removed node";
pub const UNKNOWN_SESSION: &str = "unknown session refused after a restore";
pub const LOCKED: &str = "lock taken after a restore";
pub const REOPENED: &str = "node opened its directory again in its process";
pub const GOODBYE: &str = "request ended by the goodbye of a draining server";
pub const ETCD_CALL: &str = "call of etcd's API answered over HTTP/2";
const MARKS: [&str; 8] = [
    REFUSED_RESTORED,
    REFUSED_CONFLICT,
    REFUSED_REMOVED,
    UNKNOWN_SESSION,
    LOCKED,
    REOPENED,
    GOODBYE,
    ETCD_CALL,
];

/// The ids of the clients' requests follow this one. The server's own ids stay below it.
const FIRST_ID: u64 = 1 << 40;

/// A request without a reply.
struct Pending {
    call: Call,
    sent_at: Nanos,
    receiver: Option<ReplicaId>,
    /// The rule that a successful reply would break.
    ban: Option<&'static str>,
}

#[derive(Default)]
struct Replica {
    rules: StateRules,
    cluster: ClusterUid,
    /// The last committed entry that its disk must have.
    synced: LogIndex,
}

/// The state of all rules.
#[derive(Default)]
pub struct LifecycleRules {
    pub clusters: Clusters,
    pub programs: ProgramRules,
    changes: ChangeRules,
    replicas: BTreeMap<ReplicaId, Replica>,
    peer_calls: PeerCalls,
    requests: u64,
    pending: BTreeMap<u64, Pending>,
    /// The replies that have left a node and have not reached their client, with their clusters.
    in_transit: BTreeMap<u64, (ClusterUid, Response)>,
    /// The data that a slot's directory was restored from, and the length of its list.
    restores: BTreeMap<usize, (Source, usize)>,
    /// The slots whose nodes run on an old image of their disk. They may forget their promises.
    pub rolled_back: BTreeSet<usize>,
    /// Those among them that write a log of their own, which no judge follows.
    pub diverged: BTreeSet<usize>,
    /// Such an image has gained a voter of its own, so it may keep serving.
    pub has_grown_image: bool,
    /// The members that have run alone on an old image, so that their data may differ.
    pub forks: BTreeSet<NodeId>,
    /// The slots whose nodes have the flags of another owner.
    pub strangers: BTreeSet<usize>,
    /// The clusters of these nodes.
    foreign: BTreeSet<ClusterUid>,
    session_writes: BTreeMap<ClusterUid, u64>,
    marks: Marks,
}

impl LifecycleRules {
    pub fn new(max_sessions: usize) -> Self {
        Self { clusters: Clusters::new(max_sessions), ..Self::default() }
    }

    /// A client sends a frame. Returns the id for it.
    pub fn sent(&mut self, call: Call, sent_at: Nanos) -> u64 {
        self.requests += 1;
        let id = FIRST_ID + self.requests;
        self.pending.insert(id, Pending { call, sent_at, receiver: None, ban: None });
        id
    }

    /// A client has received a reply, which must be the node's own, or a refusal by the server.
    /// Returns whether the client may keep its numbers. Clusters that were founded separately use
    /// the same numbers, which is the limit of N4.
    pub fn received(&mut self, id: u64, response: &Response) -> Verdict<bool> {
        match self.in_transit.remove(&id) {
            Some((cluster, sent)) if sent == *response => {
                Ok(self.clusters.get(cluster).is_related())
            }
            None if matches!(response, Response::Error(_)) => Ok(true),
            sent => {
                let what = format!("the node sent {sent:?}, but its client received {response:?}");
                Err(Violation::new("replies-arrive-intact", what))
            }
        }
    }

    /// The server's goodbye has reported that this request was not processed.
    pub fn dismissed(&mut self, id: u64) -> Verdict {
        const RULE: &str = "goodbyes-are-true";
        self.marks.add(GOODBYE, 1);
        if let Some(pending) = self.pending.get_mut(&id) {
            pending.ban = Some(RULE);
        }
        match self.in_transit.remove(&id) {
            None | Some((_, Response::Error(_))) => Ok(()),
            Some((_, sent)) => broken(RULE, format!("the node had replied {sent:?}")),
        }
    }

    /// A client has received a response of etcd's API. Returns the same as [`Self::received`].
    pub fn received_call(&mut self, cluster: ClusterUid, reply: &Reply<'_>) -> Verdict<bool> {
        self.marks.add(ETCD_CALL, 1);
        self.clusters.check_reply(cluster, reply).map_err(|it| with_call(it, reply))?;
        Ok(self.clusters.get(cluster).is_related())
    }

    /// A node is about to take a command.
    pub fn check_command(&mut self, node: &Node, command: &Command<'_>) -> Verdict {
        let Operation::Watch(watch) = &command.operation else { return Ok(()) };
        self.programs.check_watch(self.clusters.family(node.cluster()), watch.start, watch.from)
    }

    /// The next new cluster on this slot continues `source`, and waits for this many voters.
    pub fn expect_restore(&mut self, slot: usize, source: Source, voters: usize) {
        self.restores.insert(slot, (source, voters));
    }

    /// The slot's directory was replaced.
    pub fn forget_directory(&mut self, slot: usize) {
        self.restores.remove(&slot);
        self.rolled_back.remove(&slot);
        self.diverged.remove(&slot);
        self.strangers.remove(&slot);
    }

    /// A node has opened its directory, and has not taken a step yet.
    pub fn opened(&mut self, slot: usize, node: &Node) {
        if !node.is_blank()
            && !self.clusters.contains(node.cluster())
            && let Some((source, voters)) = self.restores.remove(&slot)
        {
            self.clusters.derive(node.cluster(), source, voters);
        }
        self.changes.started(node.replica());
        self.replicas.entry(node.replica()).or_default().rules.started(node);
    }

    pub fn reopens(&mut self) {
        self.marks.add(REOPENED, 1);
    }

    /// The process of `node` has done this with a connection to another machine.
    pub fn tapped(
        &mut self,
        (slot, node): (usize, &Node),
        flags: &Flags,
        deployment: Deployment,
        is_quiet: bool,
        tap: Tap,
    ) {
        let cluster = self.clusters.get_mut(node.cluster());
        let rules = &mut self.replicas.entry(node.replica()).or_default().rules;
        match self.peer_calls.take(node, cluster, flags, deployment, is_quiet, tap) {
            Some(Obligation::Claimed { by, .. }) if self.foreign.contains(&by) => {}
            Some(Obligation::Claimed { .. }) if self.strangers.contains(&slot) => {}
            Some(Obligation::Claimed { is_planned, .. }) => {
                rules.claimed(node, cluster, is_planned)
            }
            Some(Obligation::FoundRival) => rules.found_rival(),
            None => {}
        }
    }

    pub fn add_marks(&self, marks: &mut Marks) {
        for name in MARKS {
            marks.add(name, 0);
        }
        marks.merge(&self.marks);
        marks.merge(&self.programs.marks);
    }

    /// How many writes in sessions a cluster has acknowledged.
    pub fn session_writes(&self, cluster: ClusterUid) -> u64 {
        self.session_writes.get(&cluster).copied().unwrap_or(0)
    }

    /// The cluster of a replica, and the last committed entry that its disk must have.
    pub fn synced(&self, replica: ReplicaId) -> (ClusterUid, LogIndex) {
        let replica = &self.replicas[&replica];
        (replica.cluster, replica.synced)
    }

    pub fn check_step(&mut self, step: &Step<'_>) -> Verdict {
        let (now, node) = (step.fastest, step.node);
        if matches!(step.kind, StepKind::Tick | StepKind::Job(_)) {
            self.check_equality(step.slot, node)?;
        }
        if self.diverged.contains(&step.slot) {
            return Ok(());
        }
        if self.rolled_back.contains(&step.slot) {
            return self.clusters.apply(step);
        }
        if self.strangers.contains(&step.slot) && !node.cluster().is_none() {
            self.foreign.insert(node.cluster());
        } else if self.foreign.contains(&node.cluster()) {
            return broken("clusters-never-mix", "it belongs to another owner's cluster".into());
        }

        let cluster = self.clusters.get_mut(node.cluster());
        cluster.observe(now, node);
        let replica = self.replicas.entry(step.replica).or_default();
        replica.observe(step, node)?;
        replica.rules.check(step, cluster, &self.peer_calls)?;
        self.changes.check(step, node)?;

        // A node may still answer the reads and writes that it admitted before a ban.
        let ban = replica.rules.ban(node, cluster);
        if let StepKind::Request(origin) = step.kind
            && let Some(pending) = self.pending.get_mut(&origin.request_id)
        {
            pending.receiver = Some(step.replica);
            pending.ban = ban;
        }

        // Entries come first, because a reply may precede the observation of its entry.
        self.clusters.apply(step)?;
        for effect in step.effects {
            if let Action::Reply { origin, reply: beachdb_proto::Reply::Done(response), .. } =
                effect
            {
                self.check_reply(now, node, origin.request_id, response)?;
            }
        }

        // Its watches must have ended by now.
        if step.kind == StepKind::EndOfTurn && ban.is_some() {
            for pending in self.pending.values_mut() {
                if matches!(pending.call, Call::Watch(_)) && pending.receiver == Some(step.replica)
                {
                    pending.ban = ban;
                }
            }
        }
        Ok(())
    }

    /// Replicas that serve together are equal at one index, and no node reports otherwise.
    fn check_equality(&mut self, slot: usize, node: &Node) -> Verdict {
        let is_old_image = self.rolled_back.contains(&slot);
        let may_differ = self.has_grown_image || node.raft().membership().voter_count() <= 1;
        if node.is_ready() && !(is_old_image && may_differ) {
            self.clusters
                .get_mut(node.cluster())
                .check_revision(node.applied(), node.last_seq())?;
        }

        let differing = node.differing_members();
        if !is_old_image && differing.iter().any(|it| !self.forks.contains(&NodeId(*it))) {
            return broken("differences-are-real", format!("it reports the nodes {differing:?}"));
        }
        Ok(())
    }

    fn check_reply(&mut self, now: Nanos, node: &Node, id: u64, response: &Response) -> Verdict {
        let Some(Pending { call, sent_at, ban, .. }) = self.pending.remove(&id) else {
            return Ok(());
        };
        self.count(node, response);
        self.in_transit.insert(id, (node.cluster(), response.clone()));
        if matches!(response, Response::Error(_)) {
            return Ok(());
        }
        if matches!(call, Call::Put { .. }) {
            *self.session_writes.entry(node.cluster()).or_default() += 1;
        }

        let applied = node.applied();
        let is_joining = self.changes.added_at(node.replica()).is_some_and(|at| applied < at);
        let reply = Reply { call, response, sent_at, now, applied, is_joining };
        let verdict = match ban {
            Some(rule) => broken(rule, "expected a refusal".into()),
            None => self.clusters.check_reply(node.cluster(), &reply),
        };
        verdict.map_err(|it| with_call(it, &reply))
    }

    fn count(&mut self, node: &Node, response: &Response) {
        let is_derived = !self.clusters.get(node.cluster()).was_founded_empty();
        let mark = match (response, node.state()) {
            (Response::Error(_), NodeState::Restored) => REFUSED_RESTORED,
            (Response::Error(_), NodeState::Conflict) => REFUSED_CONFLICT,
            (Response::Error(_), NodeState::Removed) => REFUSED_REMOVED,
            (Response::Error(error), _)
                if is_derived && error.code == ErrorCode::UnknownSession =>
            {
                UNKNOWN_SESSION
            }
            (Response::Txn(result), _) if is_derived && result.succeeded => LOCKED,
            _ => return,
        };
        self.marks.add(mark, 1);
    }
}

impl Replica {
    fn observe(&mut self, step: &Step<'_>, node: &Node) -> Verdict {
        if self.synced > LogIndex::ZERO && self.cluster != node.cluster() {
            return broken(
                "clusters-never-mix",
                format!("it has entries of cluster {}", self.cluster),
            );
        }
        self.cluster = node.cluster();

        // The only member commits an entry after its own sync. Other nodes report their syncs.
        let members = node.raft().membership().members();
        if members.map(|member| member.replica).eq([step.replica])
            && node.applied() >= node.raft().membership_index()
        {
            self.synced = self.synced.max(node.applied());
        }
        for effect in step.effects {
            if let Action::Send(message) = effect
                && let Some(index) = reported_index(&message.body)
            {
                self.synced = self.synced.max(index.min(node.applied()));
            }
        }
        Ok(())
    }
}

fn with_call(Violation { rule, what }: Violation, reply: &Reply<'_>) -> Violation {
    Violation::new(
        rule,
        format!("{:?} got {}: {what}", reply.call, describe_response(reply.response)),
    )
}
