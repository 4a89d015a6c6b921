//! Tests of the traces of a replica's steps.

use super::cluster::Cluster;
use super::doubles::{learner, replica};
use super::paper::{ONE, TWO, append, effects, three_with};
use super::show;
use crate::message::Body;
use crate::{Action, Change, Event, Trace};
use beachdb_base::{LogIndex, NodeId};

/// The traces of one event.
fn traces(cluster: &mut Cluster, node: NodeId, event: Event) -> Vec<String> {
    let out = effects(cluster, node, event);
    let trace = |action: &Action| match action {
        Action::Trace(Trace::Sent { message, .. }) => {
            Some(format!("send {}", show::message(message)))
        }
        Action::Trace(Trace::Received { message }) => {
            Some(format!("recv {}", show::message(message)))
        }
        Action::Trace(other) => Some(format!("{other:?}")),
        _ => None,
    };
    out.iter().filter_map(trace).collect()
}

/// [`three_with_a_leader`], traced.
fn traced() -> Cluster {
    three_with(|config| config.trace = true)
}

#[test]
fn a_change_of_the_membership_and_what_is_sent_are_traced() {
    let mut cluster = traced();
    let change = Event::ProposeChange(Change::AddLearner(learner(replica(4))));
    let (voters, learners) = ([1, 2, 3].map(replica).into(), vec![replica(4)]);
    let members = Trace::Membership { index: LogIndex(2), voters, learners, why: "appended" };
    let append = "append term 1: prev 1@1 [2@1 members 1 2 3 learner 4] commit 1";
    let expected = [
        format!("{members:?}"),
        format!("send 1 → 2 {append} (session 1.1, round 2)"),
        format!("send 1 → 3 {append} (session 1.2, round 2)"),
    ];
    assert_eq!(traces(&mut cluster, ONE, change), expected);
}

#[test]
fn a_commit_is_traced_once() {
    let mut cluster = traced();
    cluster.propose(ONE, "x");
    cluster.settle_but(|m| matches!(&m.body, Body::Append(a) if a.entries.is_empty()));
    let heartbeat = || Event::Message(append((1, 2, 1), (2, 1), &[], 2));
    let recv = "recv 1 → 2 heartbeat term 1: prev 2@1 commit 2 (session 0.1, round 1)";
    let send = "send 2 → 1 append-reply term 1: matched 2 (session 0.1, round 1)";
    let commit = "Commit { index: LogIndex(2) }";
    assert_eq!(traces(&mut cluster, TWO, heartbeat()), [recv, commit, send]);
    assert_eq!(traces(&mut cluster, TWO, heartbeat()), [recv, send]);
}

#[test]
fn reads_are_traced_when_a_round_answers_them() {
    let mut cluster = traced();
    cluster.read(ONE);
    cluster.settle_but(|m| matches!(m.body, Body::AppendReply(_)));
    let told: Vec<Vec<String>> = std::mem::take(&mut cluster.lost)
        .into_iter()
        .map(|reply| traces(&mut cluster, ONE, Event::Message(reply)))
        .collect();
    let first = [
        "recv 2 → 1 append-reply term 1: matched 1 (session 1.1, round 3)",
        "Reads { round: 3, answered: 1 }",
    ];
    let second = ["recv 3 → 1 append-reply term 1: matched 1 (session 1.2, round 3)"];
    assert_eq!(told, [first.to_vec(), second.to_vec()]);
}
