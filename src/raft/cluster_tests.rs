//! Scenarios in which all clocks advance together, so that the timers elect the leaders.

use super::message::{Body, Message};
use super::testing::Cluster;
use super::testing::doubles::{learner, replica};
use super::{Action, Change, Event, LogView, ProposeError, Role};
use beachdb_base::{LogIndex, NodeId, Term};

const ONE: NodeId = NodeId(1);
const TWO: NodeId = NodeId(2);

/// A cluster after its first election, its leader, and one follower.
fn elected(voters: u64) -> (Cluster, NodeId, NodeId) {
    let mut cluster = Cluster::new(voters);
    cluster.run_ms(3000);
    let leader = cluster.leader().expect("a leader");
    (cluster, leader, NodeId(leader.0 % voters + 1))
}

fn write(cluster: &mut Cluster, payload: &str) {
    cluster.propose(cluster.leader().expect("a leader"), payload);
    cluster.settle();
}

fn assert_equal_logs(cluster: &Cluster) {
    let first = cluster.node(ONE);
    for (node, other) in &cluster.replicas {
        assert_eq!(other.log.view.entries, first.log.view.entries, "{node}");
        assert_eq!(other.machine.applied, first.machine.applied, "{node}");
    }
}

#[test]
fn three_replicas_elect_one_and_replicate() {
    let (mut cluster, _, _) = elected(3);
    write(&mut cluster, "a");
    write(&mut cluster, "b");
    assert_equal_logs(&cluster);
    assert_eq!(cluster.node(ONE).machine.applied.0, LogIndex(3));
    let term = cluster.node(ONE).raft().term();
    cluster.run_ms(10_000);
    assert_eq!(cluster.node(ONE).raft().term(), term, "a quiet cluster keeps its leader");
}

#[test]
fn a_cut_off_leader_steps_down_and_its_tail_is_replaced() {
    let (mut cluster, old, _) = elected(3);
    cluster.isolate(old);
    write(&mut cluster, "lost");
    write(&mut cluster, "lost too");
    cluster.run_ms(5000);
    assert_eq!(cluster.node(old).raft().role(), Role::PreCandidate, "check-quorum");
    let old_term = cluster.node(old).raft().term();
    let new = cluster.leader().unwrap();
    assert_ne!(new, old);
    write(&mut cluster, "kept");
    cluster.run_ms(5000);
    assert_eq!(
        cluster.node(old).raft().term(),
        old_term,
        "pre-vote: it does not raise its term alone"
    );
    cluster.blocked.clear();
    let term = cluster.node(new).raft().term();
    cluster.run_ms(3000);
    assert_eq!(cluster.node(new).raft().term(), term, "it does not disturb when it comes back");
    assert_equal_logs(&cluster);
    assert_eq!(cluster.node(old).machine.applied.0, LogIndex(3));
}

#[test]
fn leadership_moves_at_a_word() {
    let (mut cluster, old, successor) = elected(3);
    cluster.step(old, Event::Transfer(Some(successor)));
    cluster.settle();
    assert_eq!(cluster.leader(), Some(successor));
    write(&mut cluster, "x");
    cluster.run_ms(200);
    assert_equal_logs(&cluster);
}

#[test]
fn reads_are_confirmed_on_the_leader_and_through_followers() {
    let (mut cluster, leader, _) = elected(3);
    write(&mut cluster, "x");
    for node in cluster.up() {
        let read = cluster.read(node);
        cluster.settle();
        assert_eq!(cluster.node(node).ready, [(read, LogIndex(2))]);
        assert_eq!(cluster.node(node).refused_reads, []);
    }
    cluster.isolate(leader);
    let read = cluster.read(leader);
    cluster.run_ms(500);
    assert_eq!(cluster.node(leader).refused_reads, []);
    cluster.run_ms(2500);
    assert_eq!(cluster.node(leader).refused_reads, [read]);
    assert_eq!(cluster.node(leader).ready.len(), 1, "nobody confirms it");
}

#[test]
fn a_learner_is_added_promoted_and_outlives_the_others() {
    let mut cluster = Cluster::new(1);
    cluster.run_ms(100);
    for payload in ["a", "b", "c", "d", "e"] {
        write(&mut cluster, payload);
    }
    cluster.join(TWO);
    cluster.step(ONE, Event::ProposeChange(Change::Promote(replica(2))));
    assert_eq!(cluster.node(ONE).refused_proposals, [ProposeError::UnknownMember]);
    cluster.step(ONE, Event::ProposeChange(Change::AddLearner(learner(replica(2)))));
    cluster.sync(ONE, usize::MAX);
    cluster.step(ONE, Event::ProposeChange(Change::Promote(replica(2))));
    assert!(matches!(cluster.node(ONE).refused_proposals[1], ProposeError::NotCaughtUp { .. }));
    cluster.run_ms(500);
    assert_equal_logs(&cluster);
    cluster.step(ONE, Event::ProposeChange(Change::Promote(replica(2))));
    cluster.run_ms(500);
    assert_eq!(cluster.node(ONE).refused_proposals[2..], []);
    assert_eq!(cluster.node(TWO).raft().membership().voter_count(), 2);
    cluster.step(ONE, Event::ProposeChange(Change::Remove(replica(1))));
    cluster.run_ms(3000);
    assert_eq!((cluster.node(ONE).raft().role(), cluster.leader()), (Role::Follower, Some(TWO)));
    write(&mut cluster, "alone");
    assert_eq!(cluster.node(TWO).raft().commit(), cluster.node(TWO).log.last().0);
}

#[test]
fn a_follower_far_behind_needs_a_snapshot() {
    let (mut cluster, leader, lagging) = elected(3);
    cluster.isolate(lagging);
    for _ in 0..5 {
        write(&mut cluster, "x");
    }
    assert!(cluster.compact(leader, LogIndex(4)));
    // The follower installs nothing, so the transfer stays open.
    cluster.eager = false;
    cluster.run_ms(1000);
    cluster.blocked.clear();
    cluster.run_ms(1000);
    assert!(cluster.node(leader).sending.contains_key(&replica(lagging.0)));
    assert_eq!(cluster.transfers, 1);
}

#[test]
fn pitfall_7_two_leaders_in_one_term_are_fatal() {
    let (mut cluster, leader, _) = elected(3);
    let term = cluster.node(leader).raft().term();
    let liar = replica(leader.0 % 3 + 1);
    let body = Body::TransferNow;
    let message = Message { from: liar, to: replica(leader.0), term, body };
    let peer = cluster.node_mut(leader);
    let raft = peer.raft.as_mut().unwrap();
    let mut effects = Vec::new();
    raft.step(peer.clock, Event::Message(message), &peer.log, &mut effects);
    assert!(matches!(&effects[..], [Action::Fatal { .. }]), "{effects:?}");
    raft.step(peer.clock, Event::Tick, &peer.log, &mut effects);
    assert_eq!(effects.len(), 1, "it is silent since");
}

#[test]
fn terms_are_compared_before_anything_else() {
    let (mut cluster, leader, _) = elected(3);
    let non_member = replica(77);
    let body = Body::VoteReply { granted: true };
    let message = Message { from: non_member, to: replica(leader.0), term: Term(99), body };
    cluster.step(leader, Event::Message(message));
    assert_eq!(cluster.node(leader).raft().term(), Term(99));
    cluster.run_ms(3000);
    assert!(cluster.node(cluster.leader().unwrap()).raft().term() > Term(99));
}

/// A leader campaigns until its own removal is committed (Raft thesis, section 4.2.2). A voter
/// without that entry could not win.
#[test]
fn a_removal_that_only_the_removed_leader_has_does_not_stop_the_cluster() {
    let (mut cluster, leader, other) = elected(2);
    cluster.isolate(leader);
    cluster.step(leader, Event::ProposeChange(Change::Remove(replica(leader.0))));
    cluster.run_ms(3000);
    assert_ne!(cluster.node(leader).raft().role(), Role::Leader, "check-quorum");
    cluster.blocked.clear();
    cluster.run_ms(6000);
    assert_eq!(cluster.leader(), Some(other));
    assert_eq!(cluster.node(other).raft().membership().voter_count(), 1);
    assert!(cluster.node(other).raft().commit() >= cluster.node(other).raft().membership_index());
}

/// Bug it guards against: a lone voter begins a round at every heartbeat, and a silent learner
/// never answers one.
#[test]
fn a_silent_learner_does_not_hold_up_a_lone_voter() {
    let mut cluster = Cluster::new(1);
    cluster.run_ms(100);
    cluster.step(ONE, Event::ProposeChange(Change::AddLearner(learner(replica(2)))));
    cluster.run_ms(60_000);
    assert_eq!(cluster.leader(), Some(ONE));
    write(&mut cluster, "x");
    let read = cluster.read(ONE);
    let commit = cluster.node(ONE).raft().commit();
    assert_eq!(cluster.node(ONE).ready, [(read, commit)]);
    let status = cluster.node(ONE).raft().status();
    assert!(!status.followers[0].recent && !status.followers[0].caught_up, "{status:?}");
}

/// A pending read is confirmed when the last other voter is removed, because a single voter needs
/// no replies.
#[test]
fn a_read_that_waits_for_its_round_is_answered_when_the_last_other_voter_is_removed() {
    let (mut cluster, leader, other) = elected(2);
    cluster.isolate(other);
    // Heartbeats that are not answered are all the rounds that may be out.
    cluster.run_ms(300);
    let read = cluster.read(leader);
    assert!(cluster.node(leader).ready.is_empty());
    let commit = cluster.node(leader).raft().commit();
    cluster.step(leader, Event::ProposeChange(Change::Remove(replica(other.0))));
    assert_eq!(cluster.node(leader).ready, [(read, commit)]);
}
