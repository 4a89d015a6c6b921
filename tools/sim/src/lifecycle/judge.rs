//! [`Judge`]: passes each step of a node to the rules. It checks a reply when the node sends it, so
//! it also sees the replies that no client receives.

use super::broken;
use super::changes::{ChangeRules, reported_index};
use super::clients::Call;
use super::clusters::Clusters;
use super::states::StateRules;
use super::timeline::Reply;
use crate::api::describe_response;
use crate::hooks::{
    Marks, Observer, SimNode, SlotView, Step, StepKind, Verdict, Violation, WorldView,
};
use beachdb_base::{ClusterUid, LogIndex, Member, Nanos, ReplicaId};
use beachdb_node::{Action, NodeState, Observed, Origin};
use beachdb_proto::{ErrorCode, Response};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

pub const REFUSED_RESTORED: &str = "request refused by a waiting restored node";
pub const REFUSED_CONFLICT: &str = "request refused by a node in conflict";
pub const REFUSED_REMOVED: &str = "request refused by a removed node";
pub const UNKNOWN_SESSION: &str = "unknown session refused after a restore";
pub const LOCKED: &str = "lock taken after a restore";
const MARKS: [&str; 5] =
    [REFUSED_RESTORED, REFUSED_CONFLICT, REFUSED_REMOVED, UNKNOWN_SESSION, LOCKED];

/// The world, the clients, and the operator all report to the same judge.
pub type SharedJudge = Rc<RefCell<Judge>>;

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
pub struct Judge {
    pub clusters: Clusters,
    changes: ChangeRules,
    replicas: BTreeMap<ReplicaId, Replica>,
    pending: BTreeMap<Origin, Pending>,
    unrelated_replies: BTreeSet<Origin>,
    session_writes: BTreeMap<ClusterUid, u64>,
    marks: Marks,
}

impl Judge {
    pub fn sent(&mut self, origin: Origin, call: Call, sent_at: Nanos) {
        self.pending.insert(origin, Pending { call, sent_at, receiver: None, ban: None });
    }

    pub fn is_from_unrelated_cluster(&self, origin: Origin) -> bool {
        self.unrelated_replies.contains(&origin)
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

    fn check_step(&mut self, now: Nanos, step: &Step<'_>, node: &SimNode) -> Verdict {
        let cluster = self.clusters.get_mut(node.cluster());
        cluster.observe(now, node);
        let replica = self.replicas.entry(step.replica).or_default();
        replica.observe(step, node)?;
        replica.rules.check(step, node, cluster)?;
        self.changes.check(step, node)?;

        // A node may still answer the reads and writes that it admitted before a ban.
        let ban = replica.rules.ban(node, cluster);
        if let StepKind::Request(origin) = step.kind
            && let Some(pending) = self.pending.get_mut(&origin)
        {
            pending.receiver = Some(step.replica);
            pending.ban = ban;
        }

        // Entries come first, because a reply may precede the observation of its entry.
        for effect in step.effects {
            if let Action::Observed(Observed::Applied { index, payload, outcome, .. }) = effect {
                self.clusters.apply(node.cluster(), now, *index, payload, *outcome)?;
            }
        }
        for effect in step.effects {
            if let Action::Reply { origin, response, .. } = effect {
                self.check_reply(now, node, *origin, response)?;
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

    fn check_reply(
        &mut self,
        now: Nanos,
        node: &SimNode,
        origin: Origin,
        response: &Response,
    ) -> Verdict {
        let Some(Pending { call, sent_at, ban, .. }) = self.pending.remove(&origin) else {
            return Ok(());
        };
        self.count(node, response);
        if !self.clusters.get(node.cluster()).is_related() {
            self.unrelated_replies.insert(origin);
        }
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
        verdict.map_err(|Violation { rule, what }| {
            Violation::new(rule, format!("{call:?} got {}: {what}", describe_response(response)))
        })
    }

    fn count(&mut self, node: &SimNode, response: &Response) {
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
    fn observe(&mut self, step: &Step<'_>, node: &SimNode) -> Verdict {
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

impl Observer for SharedJudge {
    fn node_started(&mut self, world: &dyn WorldView, slot: usize) -> Verdict {
        let node = world.slot(slot).node.expect("it has started");
        let mut judge = self.borrow_mut();
        judge.changes.started(node.replica());
        judge.replicas.entry(node.replica()).or_default().rules.started(node);
        Ok(())
    }

    fn dialed(&mut self, view: &SlotView<'_>, cluster: ClusterUid, member: &Member) {
        let node = view.node.expect("it has read a HELLO");
        let Judge { clusters, replicas, .. } = &mut *self.borrow_mut();
        let own = clusters.get_mut(node.cluster());
        replicas.entry(view.replica).or_default().rules.dialed(node, own, cluster, member);
    }

    fn inquired(&mut self, asker: &SlotView<'_>, asked: &SlotView<'_>) {
        let (Some(asker), Some(asked)) = (asker.node, asked.node) else { return };
        let Judge { clusters, replicas, .. } = &mut *self.borrow_mut();
        for (node, other) in [(asker, asked), (asked, asker)] {
            let others_cluster = clusters.get_mut(other.cluster());
            replicas.entry(node.replica()).or_default().rules.met(node, other, others_cluster);
        }
    }

    fn after_step(&mut self, world: &dyn WorldView, step: &Step<'_>) -> Verdict {
        let node = world.slot(step.slot).node.expect("it has taken a step");
        let verdict = self.borrow_mut().check_step(world.fastest_clock(), step, node);
        verdict.map_err(|Violation { rule, what }| {
            let (number, ms) = (step.slot + 1, step.at.0 / 1_000_000);
            Violation::new(rule, format!("n{number} ({:?}) at {ms} ms: {what}", node.state()))
        })
    }

    fn marks(&self, marks: &mut Marks) {
        for name in MARKS {
            marks.add(name, 0);
        }
        marks.merge(&self.borrow().marks);
    }
}
