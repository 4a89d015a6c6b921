//! [`ChangeRules`]: checks each promotion and removal when a leader proposes it, against the
//! messages that the members have exchanged.

use super::broken;
use crate::hooks::{Node, Step, Verdict};
use beachdb_base::{LogIndex, Membership, Nanos, ReplicaId};
use beachdb_node::{Action, Observed};
use beachdb_raft::message::{AppendOutcome, Body, SnapshotOutcome};
use beachdb_raft::{Role, Trace};
use std::collections::BTreeMap;

/// The replies of all replicas.
#[derive(Default)]
pub struct ChangeRules {
    /// The last entry that each replica has reported as durable.
    reported: BTreeMap<ReplicaId, LogIndex>,
    /// The first entry that added each replica.
    added: BTreeMap<ReplicaId, LogIndex>,
    /// When a receiver last heard a sender, by the receiver's clock.
    heard: BTreeMap<(ReplicaId, ReplicaId), Nanos>,
}

/// The entry that a message reports as durable.
pub fn reported_index(body: &Body) -> Option<LogIndex> {
    match body {
        Body::AppendReply(reply) if let AppendOutcome::Accepted { matched } = reply.outcome => {
            Some(matched)
        }
        Body::SnapshotReply(reply) if let SnapshotOutcome::Installed { index } = reply.outcome => {
            Some(index)
        }
        _ => None,
    }
}

impl ChangeRules {
    /// A new process has a new clock.
    pub fn started(&mut self, replica: ReplicaId) {
        self.heard.retain(|(receiver, _), _| *receiver != replica);
    }

    /// The first entry that added a replica. The first members of a cluster have none.
    pub fn added_at(&self, replica: ReplicaId) -> Option<LogIndex> {
        self.added.get(&replica).copied()
    }

    pub fn check(&mut self, step: &Step<'_>, node: &Node) -> Verdict {
        for effect in step.effects {
            match effect {
                Action::Send(message) if let Some(index) = reported_index(&message.body) => {
                    let reported = self.reported.entry(step.replica).or_default();
                    *reported = index.max(*reported);
                }
                Action::Observed(Observed::Raft(Trace::Received { message })) => {
                    self.heard.insert((step.replica, message.from), step.local);
                }
                Action::Observed(Observed::Raft(Trace::Membership { index, .. }))
                    if node.role() == Role::Leader
                        && let Some((_, before)) = node.raft().membership_at(index.prev()) =>
                {
                    self.check_promotion(*index, before, node.raft().membership())?;
                    self.check_removal(step, node, before)?;
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// A new voter must at least have the log from before its addition.
    fn check_promotion(
        &mut self,
        index: LogIndex,
        before: &Membership,
        after: &Membership,
    ) -> Verdict {
        for member in after.members().filter(|member| before.replica(member.replica).is_none()) {
            self.added.entry(member.replica).and_modify(|at| *at = index.min(*at)).or_insert(index);
        }
        for voter in after.voters().filter(|voter| !before.is_voter(*voter)) {
            let (reported, added) = (self.reported.get(&voter).copied(), self.added[&voter]);
            if reported < Some(added.prev()) {
                let what =
                    format!("it promoted {voter}, which entry {added} added, at {reported:?}");
                return broken("voters-have-caught-up", what);
            }
        }
        Ok(())
    }

    fn check_removal(&self, step: &Step<'_>, node: &Node, before: &Membership) -> Verdict {
        let after = node.raft().membership();
        if after.members().count() >= before.members().count() {
            return Ok(());
        }

        let timeout_ns = node.config().raft.election_timeout_ns;
        let responds = |voter: &ReplicaId| {
            let heard = self.heard.get(&(step.replica, *voter));
            *voter == step.replica || heard.is_some_and(|at| step.local.since(*at) <= timeout_ns)
        };
        let (responding, voters) = (after.voters().filter(responds).count(), after.voter_count());
        if 2 * responding <= voters {
            let what =
                format!("it removed a member while {responding} of {voters} voters responded");
            return broken("removals-leave-a-majority", what);
        }
        Ok(())
    }
}
