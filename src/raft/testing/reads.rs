//! Linearizable reads (§8) where something is lost, late, or asked of the wrong one.

use super::cluster::Cluster;
use super::paper::{ONE, TWO, answer, append, effects, message, only, three_with_a_leader};
use crate::message::Body;
use crate::{Action, Event, ReadId};
use beachdb_base::Nanos;

#[test]
fn a_follower_gives_a_read_up_after_an_election_timeout() {
    let mut cluster = three_with_a_leader();
    let read = cluster.read(TWO);
    let refused = Action::ReadRefused { read };
    let due = cluster.node(TWO).clock.plus(cluster.config.settings.election_timeout_ns);
    assert_eq!(cluster.node(TWO).raft().next_deadline(), due);
    cluster.node_mut(TWO).clock = Nanos(due.0 - 1);
    assert!(!effects(&mut cluster, TWO, Event::Tick).contains(&refused));
    cluster.node_mut(TWO).clock = due;
    assert!(effects(&mut cluster, TWO, Event::Tick).contains(&refused));
}

#[test]
fn a_read_is_refused_when_another_one_leads_than_was_asked() {
    let mut cluster = three_with_a_leader();
    let read = cluster.read(TWO);
    let other = append((3, 2, 5), (1, 1), &[], 0);
    let out = effects(&mut cluster, TWO, Event::Message(other));
    assert!(out.contains(&Action::ReadRefused { read }), "{out:?}");
}

#[test]
fn an_answer_from_before_a_restart_answers_no_read_after_it() {
    let mut cluster = three_with_a_leader();
    cluster.read(TWO);
    cluster.settle_but(|m| matches!(m.body, Body::ReadIndexReply { .. }));
    let late = cluster.lost.clone();
    assert_eq!(late.len(), 1);
    cluster.crash(TWO, 0);
    cluster.node_mut(TWO).clock = Nanos::from_millis(1);
    cluster.start(TWO);
    cluster.run_rounds(ONE, 1);
    cluster.read(TWO);
    late.into_iter().for_each(|m| cluster.hand_over(m));
    assert_eq!(cluster.node(TWO).ready, []);
}

#[test]
fn a_read_index_is_told_by_a_leader_and_to_a_member() {
    let mut cluster = three_with_a_leader();
    let read = ReadId(5);
    let index = None;
    for (from, to) in [(3, 2), (7, 1)] {
        let answer = only(answer(&mut cluster, message(from, to, 1, Body::ReadIndex { read })));
        assert_eq!(answer.body, Body::ReadIndexReply { read, index }, "{from} asks {to}");
    }
}

#[test]
fn a_leader_knows_when_it_last_led_for_sure() {
    let cluster = three_with_a_leader();
    let sent = cluster.node(ONE).clock;
    let now = sent.plus(9);
    let confirmed = |cluster: &Cluster, node| cluster.node(node).raft().confirmed_at(now);
    assert_eq!(confirmed(&cluster, ONE), Some(sent), "a majority has answered its heartbeat");
    assert_eq!(confirmed(&cluster, TWO), None);
    let mut alone = Cluster::new(1);
    alone.elect(ONE);
    assert_eq!(confirmed(&alone, ONE), Some(now));
}
