//! A few replicas over logs in memory, with a network that the test controls. The random clusters,
//! the paper's figures, and the golden traces are in `testscripts`.

use super::message::{Body, Message};
use super::testing::doubles::{NoJobs, learner, replica};
use super::{
    Action, Change, Config, Event, HardState, LogStore, LogView, MemLog, ProposeError, Raft,
    ReadId, Role, Start,
};
use beachdb_base::{LogIndex, Membership, Nanos, NodeId, ReplicaId, Term};
use bytes::Bytes;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

struct Peer {
    raft: Raft,
    log: MemLog,
    applied: LogIndex,
    reads: Vec<(ReadId, Option<LogIndex>)>,
    refused: Vec<ProposeError>,
    snapshots: Vec<ReplicaId>,
    /// Persists complete at once, and the messages that wait for them leave.
    up: bool,
}

struct Cluster {
    now: Nanos,
    peers: BTreeMap<u64, Peer>,
    network: VecDeque<Message>,
    cut: Vec<(u64, u64)>,
}

impl Cluster {
    fn new(voters: u64) -> Self {
        let membership = Membership::of_voters((1..=voters).map(replica));
        let mut cluster = Self {
            now: Nanos(0),
            peers: BTreeMap::new(),
            network: VecDeque::new(),
            cut: Vec::new(),
        };
        for node in 1..=voters {
            cluster.add(node, membership.clone());
        }
        cluster
    }

    fn add(&mut self, node: u64, membership: Membership) {
        let log = MemLog::new(Arc::new(NoJobs));
        let start = Start {
            hard_state: HardState::default(),
            applied: LogIndex(0),
            memberships: vec![(LogIndex(0), membership)],
        };
        let raft = Raft::new(&Config::new(replica(node), node), start, &log);
        let peer = Peer {
            raft,
            log,
            applied: LogIndex(0),
            reads: Vec::new(),
            refused: Vec::new(),
            snapshots: Vec::new(),
            up: true,
        };
        self.peers.insert(node, peer);
    }

    fn step(&mut self, node: u64, event: Event) {
        let mut events = VecDeque::from([event]);
        let peer = self.peers.get_mut(&node).expect("a peer");
        while let Some(event) = events.pop_front() {
            let mut effects = Vec::new();
            peer.raft.step(self.now, event, &peer.log, &mut effects);
            for effect in effects {
                match effect {
                    Action::Persist(persist) => {
                        events.push_back(Event::Persisted(persist.io));
                        peer.log.submit(persist);
                    }
                    // Everything is durable by the time the network delivers.
                    Action::Send { message, .. } => self.network.push_back(message),
                    Action::Apply { through } => {
                        assert!(through > peer.applied);
                        peer.applied = through;
                        events.push_back(Event::Applied(through));
                    }
                    Action::ReadReady { read, index } => peer.reads.push((read, Some(index))),
                    Action::ReadRefused { read } => peer.reads.push((read, None)),
                    Action::ProposeRefused(error) => peer.refused.push(error),
                    Action::SnapshotNeeded { to, .. } => peer.snapshots.push(to),
                    Action::Fatal { reason } => panic!("{node}: {reason}"),
                    _ => {}
                }
            }
        }
    }

    fn deliver(&mut self) {
        while let Some(message) = self.network.pop_front() {
            let from = message.from.node.0;
            let to = message.to.node.0;
            let open = !self.cut.contains(&(from, to));
            if open && self.peers.get(&to).is_some_and(|p| p.up) {
                self.step(to, Event::Message(message));
            }
        }
    }

    fn run(&mut self, ms: u64) {
        for _ in 0..ms / 10 {
            self.now = self.now.plus(10_000_000);
            let nodes: Vec<u64> = self.peers.keys().copied().collect();
            for node in nodes {
                let peer = &self.peers[&node];
                if peer.up && peer.raft.next_deadline() <= self.now {
                    self.step(node, Event::Tick);
                }
            }
            self.deliver();
        }
    }

    fn isolate(&mut self, node: u64) {
        for other in self.peers.keys() {
            self.cut.extend([(node, *other), (*other, node)]);
        }
    }

    fn leader(&self) -> u64 {
        let leads = |p: &&Peer| p.up && p.raft.role() == Role::Leader;
        let newest = self.peers.values().filter(leads).max_by_key(|p| p.raft.term());
        newest.expect("a leader").raft.id().node.0
    }

    fn propose(&mut self, payload: &'static str) {
        let leader = self.leader();
        self.step(leader, Event::Propose(vec![Bytes::from_static(payload.as_bytes())]));
        self.deliver();
    }

    fn raft(&self, node: u64) -> &Raft {
        &self.peers[&node].raft
    }

    fn assert_equal_logs(&self, nodes: &[u64]) {
        let log = |node: u64| {
            let log = &self.peers[&node].log;
            (1..=log.last().0.0).map(|i| log.term(LogIndex(i))).collect::<Vec<_>>()
        };
        for node in nodes {
            assert_eq!(log(nodes[0]), log(*node), "{} and {node}", nodes[0]);
            assert_eq!(self.peers[node].applied, self.peers[&nodes[0]].applied, "{node}");
        }
    }
}

#[test]
fn three_replicas_elect_one_and_replicate() {
    let mut cluster = Cluster::new(3);
    cluster.run(3000);
    cluster.propose("a");
    cluster.propose("b");
    cluster.assert_equal_logs(&[1, 2, 3]);
    assert_eq!(cluster.peers[&1].applied, LogIndex(3));
    let term = cluster.raft(1).term();
    cluster.run(10_000);
    assert_eq!(cluster.raft(1).term(), term, "a quiet cluster keeps its leader");
}

#[test]
fn a_cut_off_leader_steps_down_and_its_tail_is_replaced() {
    let mut cluster = Cluster::new(3);
    cluster.run(3000);
    let old = cluster.leader();
    cluster.isolate(old);
    cluster.propose("lost");
    cluster.propose("lost too");
    cluster.run(5000);
    assert_eq!(cluster.raft(old).role(), Role::PreCandidate, "check-quorum");
    let old_term = cluster.raft(old).term();
    let new = cluster.leader();
    assert_ne!(new, old);
    cluster.propose("kept");
    cluster.run(5000);
    assert_eq!(cluster.raft(old).term(), old_term, "pre-vote: it does not raise its term alone");
    cluster.cut.clear();
    let term = cluster.raft(new).term();
    cluster.run(3000);
    assert_eq!(cluster.raft(new).term(), term, "it does not disturb when it comes back");
    cluster.assert_equal_logs(&[1, 2, 3]);
    assert_eq!(cluster.peers[&old].applied, LogIndex(3));
}

#[test]
fn leadership_moves_at_a_word() {
    let mut cluster = Cluster::new(3);
    cluster.run(3000);
    let old = cluster.leader();
    let successor = old % 3 + 1;
    cluster.step(old, Event::Transfer(Some(NodeId(successor))));
    cluster.deliver();
    assert_eq!(cluster.leader(), successor);
    cluster.propose("x");
    cluster.run(200);
    cluster.assert_equal_logs(&[1, 2, 3]);
}

#[test]
fn reads_are_confirmed_on_the_leader_and_through_followers() {
    let mut cluster = Cluster::new(3);
    cluster.run(3000);
    cluster.propose("x");
    for node in 1..=3 {
        cluster.step(node, Event::Read(ReadId(node)));
        cluster.deliver();
        assert_eq!(cluster.peers[&node].reads, [(ReadId(node), Some(LogIndex(2)))]);
    }
    let leader = cluster.leader();
    cluster.isolate(leader);
    cluster.step(leader, Event::Read(ReadId(9)));
    cluster.run(500);
    assert_eq!(cluster.peers[&leader].reads.len(), 1, "nobody confirms it");
    cluster.run(2500);
    assert_eq!(cluster.peers[&leader].reads[1], (ReadId(9), None));
}

#[test]
fn a_learner_is_added_promoted_and_outlives_the_others() {
    let mut cluster = Cluster::new(1);
    cluster.run(100);
    for i in 0..5 {
        cluster.propose(["a", "b", "c", "d", "e"][i]);
    }
    cluster.add(2, Membership::new());
    cluster.step(1, Event::ProposeChange(Change::Promote(replica(2))));
    assert_eq!(cluster.peers[&1].refused, [ProposeError::UnknownMember]);
    cluster.step(1, Event::ProposeChange(Change::AddLearner(learner(replica(2)))));
    cluster.step(1, Event::ProposeChange(Change::Promote(replica(2))));
    assert!(matches!(cluster.peers[&1].refused[1], ProposeError::NotCaughtUp { .. }));
    cluster.run(500);
    cluster.assert_equal_logs(&[1, 2]);
    cluster.step(1, Event::ProposeChange(Change::Promote(replica(2))));
    cluster.run(500);
    assert_eq!(cluster.peers[&1].refused.len(), 2, "{:?}", cluster.peers[&1].refused);
    assert_eq!(cluster.raft(2).membership().voter_count(), 2);
    cluster.step(1, Event::ProposeChange(Change::Remove(replica(1))));
    cluster.run(3000);
    assert_eq!((cluster.raft(1).role(), cluster.leader()), (Role::Follower, 2));
    cluster.propose("alone");
    assert_eq!(cluster.raft(2).commit(), cluster.peers[&2].log.last().0);
}

#[test]
fn a_follower_far_behind_needs_a_snapshot() {
    let mut cluster = Cluster::new(3);
    cluster.run(3000);
    let leader = cluster.leader();
    let lagging = cluster.leader() % 3 + 1;
    cluster.isolate(lagging);
    for _ in 0..5 {
        cluster.propose("x");
    }
    cluster.peers.get_mut(&leader).unwrap().log.release_to(LogIndex(4));
    cluster.run(1000);
    cluster.cut.clear();
    cluster.run(1000);
    assert_eq!(cluster.peers[&leader].snapshots, [replica(lagging)]);
}

#[test]
fn pitfall_7_two_leaders_in_one_term_are_fatal() {
    let mut cluster = Cluster::new(3);
    cluster.run(3000);
    let leader = cluster.leader();
    let term = cluster.raft(leader).term();
    let liar = replica(leader % 3 + 1);
    let body = Body::TransferNow;
    let message = Message { from: liar, to: replica(leader), term, body };
    let peer = cluster.peers.get_mut(&leader).unwrap();
    let mut effects = Vec::new();
    peer.raft.step(cluster.now, Event::Message(message), &peer.log, &mut effects);
    assert!(matches!(&effects[..], [Action::Fatal { .. }]), "{effects:?}");
    peer.raft.step(cluster.now, Event::Tick, &peer.log, &mut effects);
    assert_eq!(effects.len(), 1, "it is silent since");
}

#[test]
fn terms_are_compared_before_anything_else() {
    let mut cluster = Cluster::new(3);
    cluster.run(3000);
    let leader = cluster.leader();
    let non_member = replica(77);
    let body = Body::VoteReply { granted: true };
    let message = Message { from: non_member, to: replica(leader), term: Term(99), body };
    cluster.step(leader, Event::Message(message));
    assert_eq!(cluster.raft(leader).term(), Term(99));
    cluster.run(3000);
    assert!(cluster.raft(cluster.leader()).term() > Term(99));
}

/// A leader campaigns until its own removal is committed (Raft thesis, section 4.2.2). A voter
/// without that entry could not win.
#[test]
fn a_removal_that_only_the_removed_leader_has_does_not_stop_the_cluster() {
    let mut cluster = Cluster::new(2);
    cluster.run(3000);
    let leader = cluster.leader();
    let other = 3 - cluster.leader();
    cluster.isolate(leader);
    cluster.step(leader, Event::ProposeChange(Change::Remove(replica(leader))));
    cluster.run(3000);
    assert_ne!(cluster.raft(leader).role(), Role::Leader, "check-quorum");
    cluster.cut.clear();
    cluster.run(6000);
    assert_eq!(cluster.leader(), other);
    assert_eq!(cluster.raft(other).membership().voter_count(), 1);
    assert!(cluster.raft(other).commit() >= cluster.raft(other).membership_index());
}

/// Bug it guards against: a lone voter begins a round at every heartbeat, and a silent learner
/// never answers one.
#[test]
fn a_silent_learner_does_not_hold_up_a_lone_voter() {
    let mut cluster = Cluster::new(1);
    cluster.run(100);
    cluster.step(1, Event::ProposeChange(Change::AddLearner(learner(replica(2)))));
    cluster.run(60_000);
    assert_eq!(cluster.leader(), 1);
    cluster.propose("x");
    cluster.step(1, Event::Read(ReadId(1)));
    let commit = cluster.raft(1).commit();
    assert_eq!(cluster.peers[&1].reads, [(ReadId(1), Some(commit))]);
    let status = cluster.raft(1).status();
    assert!(!status.followers[0].recent && !status.followers[0].caught_up, "{status}");
}

/// A pending read is confirmed when the last other voter is removed, because a single voter needs
/// no replies.
#[test]
fn a_read_that_waits_for_its_round_is_answered_when_the_last_other_voter_is_removed() {
    let mut cluster = Cluster::new(2);
    cluster.run(3000);
    let leader = cluster.leader();
    let other = 3 - cluster.leader();
    cluster.isolate(other);
    // Heartbeats that are not answered are all the rounds that may be out.
    cluster.run(300);
    cluster.step(leader, Event::Read(ReadId(1)));
    assert!(cluster.peers[&leader].reads.is_empty());
    let commit = cluster.raft(leader).commit();
    cluster.step(leader, Event::ProposeChange(Change::Remove(replica(other))));
    assert_eq!(cluster.peers[&leader].reads, [(ReadId(1), Some(commit))]);
}
