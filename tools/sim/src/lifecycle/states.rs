//! [`StateRules`]: compares the state of a node with what has reached it.
//!
//! The world decides from dials and committed entries whether a node must refuse clients. So a node
//! that ignores a claim or its removal breaks a rule, whatever state it reports.

use super::broken;
use super::clusters::Cluster;
use super::peer_calls::PeerCalls;
use crate::hooks::{Node, Step, StepKind, Verdict};
use beachdb_base::{LogIndex, Nanos, Term};
use beachdb_node::{Bootstrap, NodeState};

/// How long a blank node must listen for claims before it founds a cluster (N4).
pub const LISTEN_NS: u64 = 1_500_000_000;

/// What is known about the running process of a replica.
#[derive(Default)]
struct Process {
    /// Its own clock at its first step.
    began_at: Option<Nanos>,
    state: Option<NodeState>,
    term: Term,
    /// It started blank, with a list of only itself, and has no members yet.
    may_found: bool,
    has_founded: bool,
    /// It started blank with `--join`, and still is blank.
    joins: bool,
    /// A cluster has dialed it that has an earlier incarnation as a voter.
    is_claimed: bool,
    /// Its inquiry has reached a restored cluster that serves without it.
    is_second_restore: bool,
}

/// The rules for one replica.
#[derive(Default)]
pub struct StateRules {
    process: Process,
}

fn is_sole_voter(node: &Node) -> bool {
    node.raft().membership().voters().eq([node.replica()])
}

impl StateRules {
    pub fn started(&mut self, node: &Node) {
        let is_lone =
            matches!(&node.config().bootstrap, Bootstrap::Initial(list) if list.len() == 1);
        let may_found = is_lone && node.is_blank();
        let joins = node.config().bootstrap == Bootstrap::Join && node.is_blank();
        self.process = Process { may_found, joins, term: node.raft().term(), ..Process::default() };
    }

    /// The node has read the HELLO of a different cluster that calls it as a member. A restored
    /// cluster only plans this member, so it stops only a new cluster.
    pub fn claimed(&mut self, node: &Node, own: &Cluster, is_planned: bool) {
        let is_founder = self.process.may_found || is_sole_voter(node) && own.was_founded_empty();
        if is_founder && (!is_planned || self.process.has_founded) {
            self.process.is_claimed = true;
        }
    }

    /// The node's inquiry has received the answer of a restored cluster that serves without it.
    pub const fn found_rival(&mut self) {
        self.process.is_second_restore = true;
    }

    /// The rule that the node would break if it served a client now.
    pub fn ban(&self, node: &Node, cluster: &Cluster) -> Option<&'static str> {
        if self.process.is_second_restore {
            return Some("second-restore-serves-nothing");
        }
        if self.process.is_claimed || node.state() == NodeState::Conflict {
            return Some("claimed-node-serves-nothing");
        }

        let (raft, me) = (node.raft(), node.replica());
        let has_applied_removal = cluster.has_removed(me)
            && raft.membership().replica(me).is_none()
            && raft.membership_index() <= node.applied();
        if has_applied_removal || node.state() == NodeState::Removed {
            return Some("removed-node-serves-nothing");
        }
        None
    }

    pub fn check(&mut self, step: &Step<'_>, cluster: &Cluster, calls: &PeerCalls) -> Verdict {
        let node = step.node;
        self.check_founding(step, node)?;
        self.check_state(node, cluster, calls)?;

        let term = std::mem::replace(&mut self.process.term, node.raft().term());
        if let StepKind::Peer(from) = step.kind
            && from != node.cluster()
            && term != self.process.term
        {
            return broken("clusters-never-mix", format!("it took the term of cluster {from}"));
        }

        if step.kind == StepKind::EndOfTurn && node.is_ready() {
            if cluster.is_waiting() {
                return broken("restored-node-waits", "it is ready without its majority".into());
            }
            if let Some(rule) = self.ban(node, cluster) {
                return broken(rule, "it reports that it is ready".into());
            }
        }
        Ok(())
    }

    fn check_founding(&mut self, step: &Step<'_>, node: &Node) -> Verdict {
        let process = &mut self.process;
        if process.joins && !node.is_blank() {
            process.joins = false;
            if is_sole_voter(node) && node.raft().membership_index() == LogIndex::ZERO {
                return broken("cluster-forms-once", "it founded a cluster despite --join".into());
            }
        }

        let listened_ns = step.local.since(*process.began_at.get_or_insert(step.local));
        if !process.may_found || node.is_blank() {
            return Ok(());
        }
        process.may_found = false;
        process.has_founded = is_sole_voter(node);

        if !is_sole_voter(node) {
            // A cluster has added it.
            process.is_claimed = false;
        } else if process.is_claimed {
            return broken(
                "cluster-forms-once",
                "it founded a cluster after a member had dialed it".into(),
            );
        } else if listened_ns < LISTEN_NS {
            return broken(
                "cluster-forms-once",
                format!("it founded a cluster after only {listened_ns} ns"),
            );
        }
        Ok(())
    }

    /// A node needs a reason to stop serving.
    fn check_state(&mut self, node: &Node, cluster: &Cluster, calls: &PeerCalls) -> Verdict {
        let (state, me) = (node.state(), node.replica());
        if self.process.state.replace(state) == Some(state) {
            return Ok(());
        }

        let may_conflict =
            calls.has_expected(node) && cluster.was_founded_empty() && is_sole_voter(node);
        if state == NodeState::Conflict && !may_conflict && !calls.has_met_rival(node) {
            let what =
                "it is in conflict, but it is not a claimed node that founded an empty cluster";
            return broken("conflicts-have-a-cause", what.into());
        }

        // A replica that was added again may still learn of its earlier removal.
        let is_member = cluster.members().replica(me).is_some() && !cluster.has_removed(me);
        if state == NodeState::Removed && is_member {
            return broken(
                "members-are-not-removed",
                "it reports a removal that was never committed".into(),
            );
        }
        Ok(())
    }
}
