//! Who votes, who asks, and until when each one waits: what `paper.rs` and `pitfalls.rs` leave open
//! of §5.1 and §5.2.

use super::cluster::Cluster;
use super::doubles::replica;
use super::paper::{
    FOUR, ONE, THREE, TWO, answer, append, effects, granted, message, only, pre_vote, role,
    silence, three_with_a_leader, vote, with_log,
};
use super::show::body_name;
use crate::message::{Body, SnapshotChunk};
use crate::{Action, Event, HardState, ProposeError, ReadId, Role};
use beachdb_base::{LogIndex, Nanos, Term};
use bytes::Bytes;

#[test]
fn section_5_1_whoever_speaks_in_an_old_term_learns_the_present_one() {
    let mut cluster = three_with_a_leader();
    cluster.step(ONE, Event::Transfer(Some(TWO)));
    cluster.settle();
    let last = (LogIndex::ZERO, Term::ZERO);
    let data = Bytes::new();
    let chunk = SnapshotChunk { session: 7, transfer: 8, meta: None, offset: 0, data, crc: 0 };
    let old = [
        Body::Vote { last, transfer: false },
        Body::ReadIndex { read: ReadId(5) },
        Body::Snapshot(chunk),
    ];
    // Also from a leader and from who hears one: stickiness is for new terms.
    for to in [1, 2] {
        let mut told = Vec::new();
        for body in old.clone() {
            let answer = only(answer(&mut cluster, message(3, to, 1, body)));
            told.push((body_name(&answer.body), answer.term.0));
        }
        assert_eq!(told, [("vote-reply", 2), ("read-index-reply", 2), ("snapshot-reply", 2)]);
    }
}

#[test]
fn section_5_2_nobody_votes_against_the_leader_of_the_term() {
    let mut cluster = Cluster::new(3);
    answer(&mut cluster, append((2, 1, 5), (0, 0), &[], 0));
    silence(&mut cluster, 1);
    assert!(!granted(&only(answer(&mut cluster, vote(3, 1, 5, (0, 0))))));
    assert!(granted(&only(answer(&mut cluster, vote(2, 1, 5, (0, 0))))), "its request was late");
}

#[test]
fn section_5_2_a_leader_speaks_at_its_heartbeat_and_not_before() {
    let mut cluster = three_with_a_leader();
    cluster.step(ONE, Event::Tick);
    assert!(cluster.wire.is_empty(), "{:?}", cluster.wire);
    cluster.tick(ONE);
    assert_eq!(cluster.wire.len(), 2);
}

#[test]
fn section_5_2_who_steps_down_waits_a_whole_election_timeout() {
    let mut cluster = three_with_a_leader();
    cluster.partition(&[&[ONE], &[TWO, THREE]]);
    for _ in 0..20 {
        if role(&cluster, ONE).0 == Role::Leader {
            cluster.tick(ONE);
        }
    }
    assert_eq!(role(&cluster, ONE), (Role::Follower, 1));
    let one = cluster.node(ONE);
    let wait = one.raft().next_deadline().since(one.clock);
    assert!(wait >= cluster.config.settings.election_timeout_ns, "{wait}");
}

#[test]
fn who_waits_to_be_added_has_no_deadline() {
    let mut cluster = Cluster::new(3);
    cluster.join(FOUR);
    cluster.step(FOUR, Event::Tick);
    assert_eq!(cluster.node(FOUR).raft().next_deadline(), Nanos::MAX);
}

#[test]
fn pitfall_02_a_candidates_own_vote_counts_when_it_is_durable_and_not_with_an_older_write() {
    let mut cluster = Cluster::new(3);
    cluster.step(ONE, Event::Message(append((2, 1, 1), (0, 0), &[1], 0)));
    cluster.step(ONE, Event::Message(message(2, 1, 1, Body::TransferNow)));
    cluster.step(ONE, Event::Message(message(3, 1, 2, Body::VoteReply { granted: true })));
    cluster.sync(ONE, 1);
    assert_eq!(role(&cluster, ONE), (Role::Candidate, 2), "only the append is on its disk");
    cluster.sync(ONE, usize::MAX);
    assert_eq!(role(&cluster, ONE), (Role::Leader, 2));
}

/// Votes from before a restart do not count, because the replica could lead the same term twice.
#[test]
fn pitfall_07_votes_from_before_a_restart_count_for_nothing() {
    let mut cluster = Cluster::new(3);
    cluster.elect(ONE);
    let term = role(&cluster, ONE).1;
    cluster.propose(ONE, "sent, and lost here");
    cluster.crash(ONE, 0);
    cluster.start(ONE);
    for from in [2, 3] {
        let copy = message(from, 1, term, Body::VoteReply { granted: true });
        cluster.step(ONE, Event::Message(copy));
    }
    assert_eq!(role(&cluster, ONE), (Role::Follower, term));
}

#[test]
fn pitfall_06_a_pre_vote_is_answered_as_the_vote_would_be() {
    let mut cluster = Cluster::new(3);
    cluster.set_log(ONE, &[1], HardState { term: Term(4), vote: Some(replica(3)) });
    let mut ask = |from, term| {
        let answer = only(answer(&mut cluster, pre_vote(from, 1, term, (5, 2))));
        (answer.term.0, granted(&answer))
    };
    assert_eq!(ask(2, 3), (4, false), "an old term");
    assert_eq!(ask(2, 4), (4, false), "another one has the vote");
    assert_eq!(ask(3, 4), (4, true), "this one has it");
    assert_eq!(ask(2, 5), (5, true), "a new term");
}

#[test]
fn pitfall_06_late_answers_to_a_pre_vote_count_for_nothing() {
    let mut cluster = with_log(3, ONE, &[1, 2]);
    cluster.campaign(ONE);
    let mut tell = |from, term, granted| {
        let reply = message(from, 1, term, Body::PreVoteReply { granted });
        cluster.step(ONE, Event::Message(reply));
        role(&cluster, ONE)
    };
    assert_eq!(tell(2, 2, true), (Role::PreCandidate, 2), "it was asked in term 1");
    assert_eq!(tell(2, 3, true), (Role::Candidate, 3));
    assert_eq!(tell(2, 2, false), (Role::Candidate, 3));
    assert_eq!(tell(3, 2, false), (Role::Candidate, 3), "a refused pre-vote is no refused vote");
}

#[test]
fn a_successor_was_heard_within_an_election_timeout() {
    let mut cluster = three_with_a_leader();
    silence(&mut cluster, 1);
    let nobody = ProposeError::Impossible("no other voter can be reached");
    let refused = effects(&mut cluster, ONE, Event::Transfer(None));
    assert_eq!(refused, [Action::ProposeRefused(nobody)]);
    let status = cluster.node(ONE).raft().status();
    assert!(status.followers.iter().all(|f| !f.recent), "{status:?}");
}
