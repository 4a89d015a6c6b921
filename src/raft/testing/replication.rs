//! A leader and one follower at a time (§5.3): what is sent when, what is read back from the disk,
//! what an answer is worth, and when a snapshot takes the place of entries (§7).

use super::cluster::Cluster;
use super::doubles::replica;
use super::machine::{Machine, Transfer};
use super::paper::{
    ONE, THREE, TWO, accepted, answer, append, commit, effects, message, role, terms, three_with,
    three_with_a_leader, with_log,
};
use super::pitfalls::{appends, in_mid_transfer, is_append};
use super::show::progress;
use crate::message::{AppendReply, Body, Message, SnapshotChunk, SnapshotOutcome, SnapshotReply};
use crate::{Action, Change, Event, HardState, LogView, ProgressState, ProposeError, Role};
use beachdb_base::{LogIndex, Membership, Term};
use bytes::Bytes;

/// The payloads on their way to node 2, a text for each append.
fn on_the_way(cluster: &Cluster) -> Vec<String> {
    let to_two = cluster.wire.iter().filter(|m| m.to == replica(2) && is_append(m));
    let to_two: Vec<Message> = to_two.cloned().collect();
    let text = |payload: &Bytes| String::from_utf8_lossy(payload).into_owned();
    appends(&to_two)
        .iter()
        .map(|a| a.entries.iter().map(|e| text(&e.payload)).collect::<Vec<_>>().join(" "))
        .collect()
}

#[test]
fn uncommitted_bytes_are_bounded() {
    let mut cluster = three_with(|config| config.settings.max_uncommitted_bytes = 10);
    cluster.propose(ONE, "123456");
    assert_eq!(cluster.node(ONE).raft().uncommitted_bytes(), 6);
    let refused = effects(&mut cluster, ONE, Event::Propose(vec![Bytes::from("12345")]));
    let error = ProposeError::TooManyUncommitted { bytes: 6, max: 10 };
    assert_eq!(refused, [Action::ProposeRefused(error)]);
    cluster.settle();
    assert_eq!(cluster.node(ONE).raft().uncommitted_bytes(), 0);
}

#[test]
fn a_group_leaves_in_as_many_appends_as_it_needs() {
    let mut cluster = three_with(|config| config.settings.max_append_bytes = 4);
    let group = ["aaaa", "bbbb", "cccc"].map(Bytes::from).to_vec();
    cluster.step(ONE, Event::Propose(group));
    assert_eq!(on_the_way(&cluster), ["aaaa", "bbbb", "cccc"]);
}

#[test]
fn pitfall_14_behind_a_short_pipeline_only_full_appends_leave() {
    let mut cluster = three_with(|config| config.settings.max_append_bytes = 8);
    ["a", "b", "c", "d"].iter().for_each(|payload| cluster.propose(ONE, payload));
    assert_eq!(on_the_way(&cluster), ["a", "b"], "the others wait and travel together");
    cluster.settle();
    // An append that was half full or more: others are waiting behind it.
    ["eeee", "ffff", "g"].iter().for_each(|payload| cluster.propose(ONE, payload));
    assert_eq!(on_the_way(&cluster), ["eeee", "ffff", "g"]);
    cluster.settle();
    ["h", "i", "jjjjjjjj"].iter().for_each(|payload| cluster.propose(ONE, payload));
    assert_eq!(on_the_way(&cluster), ["h", "i", "jjjjjjjj"], "what fills one waits for nothing");
}

#[test]
fn the_bytes_in_flight_are_bounded_but_one_entry_always_leaves() {
    let mut cluster = three_with(|config| config.settings.max_inflight_bytes = 10);
    ["aaaaaa", "bbbb"].iter().for_each(|payload| cluster.propose(ONE, payload));
    assert_eq!(on_the_way(&cluster), ["aaaaaa", "bbbb"], "ten fit");
    cluster.settle();
    ["cccccc", "ddddd"].iter().for_each(|payload| cluster.propose(ONE, payload));
    assert_eq!(on_the_way(&cluster), ["cccccc"], "eleven do not");
    cluster.settle();
    cluster.propose(ONE, "eeeeeeeeeee");
    assert_eq!(on_the_way(&cluster), ["eeeeeeeeeee"]);
    cluster.settle();
    assert_eq!(terms(&cluster, TWO), terms(&cluster, ONE));
}

#[test]
fn a_slow_follower_is_asked_less_and_less_often_for_what_was_sent() {
    let mut cluster = three_with_a_leader();
    cluster.propose(ONE, "x");
    cluster.sync(ONE, usize::MAX);
    // It answers heartbeats, which wait for no disk, and its own disk hangs.
    let mut sent_at = Vec::new();
    let mut asked_at = Vec::new();
    for beat in 0..=22 {
        if beat > 0 {
            cluster.tick(ONE);
        }
        while let Some(message) = cluster.wire.pop_front() {
            if message.to == replica(2) && is_append(&message) {
                sent_at.push(beat);
            } else if let Body::Append(append) = &message.body
                && message.to == replica(2)
                && append.prev.0 == LogIndex(2)
            {
                asked_at.push(beat);
            }
            cluster.hand_over(message);
        }
    }
    assert_eq!((sent_at, asked_at), (vec![0], vec![2, 6, 14, 22]));
}

/// Appends are not repeated while replies to earlier ones arrive, even if the link is slow.
#[test]
fn a_stream_that_is_answered_bit_by_bit_is_not_sent_again() {
    let mut cluster = three_with(|config| config.settings.max_append_bytes = 4);
    let group = ["aaaa", "bbbb", "cccc", "dddd", "eeee"].map(Bytes::from).to_vec();
    cluster.step(ONE, Event::Propose(group));
    let stream = cluster.take(|m| m.to == replica(2) && is_append(m));
    assert_eq!(stream.len(), 5);
    for message in stream {
        cluster.tick(ONE);
        cluster.hand_over(message);
        cluster.sync(TWO, usize::MAX);
        cluster.deliver_kind("append-reply");
    }
    assert!(on_the_way(&cluster).is_empty(), "{:?}", on_the_way(&cluster));
}

/// Each part of a large entry counts as a heartbeat, so the leader keeps its role during a slow
/// transfer.
/// Guarantee: N7
#[test]
fn a_large_entry_that_takes_long_to_arrive_deposes_nobody() {
    let mut cluster = three_with_a_leader();
    cluster.propose(ONE, "large");
    cluster.sync(ONE, usize::MAX);
    for _ in 0..30 {
        let now = cluster.node(ONE).clock;
        for follower in [TWO, THREE] {
            cluster.node_mut(follower).clock = now;
            cluster.step(follower, Event::PartArrived(replica(1)));
            cluster.step(follower, Event::Tick);
        }
        cluster.deliver_kind("append-reply");
        cluster.tick(ONE);
    }
    assert_eq!(on_the_way(&cluster), ["large"], "nor is it sent again");
    cluster.settle();
    assert_eq!((role(&cluster, ONE), commit(&cluster, ONE)), ((Role::Leader, 1), 2));
}

#[test]
fn a_broken_connection_loses_what_was_in_flight() {
    let mut cluster = three_with_a_leader();
    cluster.propose(ONE, "x");
    cluster.wire.clear();
    cluster.step(ONE, Event::PeerUnreachable(replica(3)));
    let three = &progress(cluster.node(ONE))[1];
    assert_eq!(three, "1: 3 voter probe match=1 next=2 in-flight=0");
    cluster.run_rounds(ONE, 1);
    assert_eq!(terms(&cluster, THREE), [1, 1], "the next heartbeat begins again");
}

/// A follower that has lost acknowledged entries receives them again.
/// Guarantee: C9
#[test]
fn a_follower_that_has_lost_what_it_acknowledged_gets_it_again() {
    let mut cluster = three_with_a_leader();
    cluster.propose(ONE, "x");
    cluster.settle();
    cluster.crash(THREE, 0);
    cluster.set_log(THREE, &[], HardState { term: Term(1), vote: None });
    cluster.step(ONE, Event::PeerUnreachable(replica(3)));
    cluster.run_rounds(ONE, 1);
    assert_eq!(terms(&cluster, THREE), [1, 1]);
}

#[test]
fn only_what_is_durable_is_read_back() {
    let mut cluster = three_with_a_leader();
    cluster.eager = false;
    cluster.node_mut(ONE).log.cold_below = LogIndex(99);
    cluster.step(ONE, Event::PeerUnreachable(replica(3)));
    cluster.propose(ONE, "x");
    cluster.tick(ONE);
    cluster.deliver_kind("heartbeat");
    cluster.deliver_kind("append-reply");
    assert!(cluster.node(ONE).fetches.is_empty(), "entry 2 is not on the disk");
    cluster.sync(ONE, usize::MAX);
    cluster.tick(ONE);
    assert_eq!(cluster.node(ONE).fetches.len(), 1);
    cluster.wire.clear();
    let fetch = cluster.node_mut(ONE).fetches.pop_front().expect("there is one");
    cluster.fetched(ONE, &fetch);
    assert!(cluster.wire.iter().any(|m| m.to == replica(3) && is_append(m)), "{:?}", cluster.wire);
}

#[test]
fn what_was_read_back_and_does_not_fit_is_read_again_after_an_answer() {
    let mut cluster = three_with(|config| config.settings.max_inflight_bytes = 10);
    cluster.eager = false;
    cluster.node_mut(ONE).log.cold_below = LogIndex(99);
    ["aaaaaa", "bbbbb"].iter().for_each(|payload| cluster.propose(ONE, payload));
    cluster.sync(ONE, usize::MAX);
    let fetches = std::mem::take(&mut cluster.node_mut(ONE).fetches);
    assert_eq!(fetches.len(), 2, "one for each follower");
    fetches.iter().for_each(|fetch| cluster.fetched(ONE, fetch));
    assert!(cluster.node(ONE).fetches.is_empty(), "not before there is room");
    cluster.settle();
    assert_eq!(cluster.node(ONE).fetches.len(), 2);
}

#[test]
fn pitfall_10_an_answer_from_below_does_not_end_a_probe() {
    let mut cluster = with_log(3, ONE, &[1, 1, 1]);
    cluster.campaign(ONE);
    cluster.settle_but(is_append);
    let session = appends(&cluster.lost)[0].session;
    let reply = AppendReply { session, round: 1, outcome: accepted(1), pressure: 0 };
    cluster.step(ONE, Event::Message(message(2, 1, 2, Body::AppendReply(reply))));
    let two = &progress(cluster.node(ONE))[0];
    assert_eq!(two, "1: 2 voter probe match=1 next=4 in-flight=1");
}

#[test]
fn an_acknowledgement_of_what_was_never_sent_counts_for_nothing() {
    let mut cluster = three_with_a_leader();
    cluster.tick(ONE);
    let heartbeats: Vec<Message> = cluster.wire.drain(..).collect();
    let session = appends(&heartbeats)[0].session;
    let round = appends(&heartbeats)[0].round;
    let before = progress(cluster.node(ONE));
    let reply = AppendReply { session, round, outcome: accepted(2), pressure: 0 };
    cluster.step(ONE, Event::Message(message(2, 1, 1, Body::AppendReply(reply))));
    assert_eq!(progress(cluster.node(ONE)), before);
}

#[test]
fn section_5_4_3_a_leader_that_contradicts_a_commit_stops_the_replica() {
    for rival in [append((3, 2, 5), (1, 2), &[], 0), append((3, 2, 5), (0, 0), &[2], 0)] {
        let mut cluster = three_with_a_leader();
        let out = effects(&mut cluster, TWO, Event::Message(rival));
        assert!(matches!(out.last(), Some(Action::Fatal { .. })), "{out:?}");
    }
}

// §6.

#[test]
fn section_6_a_membership_of_before_the_logs_beginning_is_forgotten() {
    let mut cluster = three_with_a_leader();
    cluster.step(ONE, Event::ProposeChange(Change::Remove(replica(3))));
    cluster.settle();
    let voters = |cluster: &Cluster| {
        let at = |index| cluster.node(ONE).raft().membership_at(LogIndex(index));
        [1, 2].map(|index| at(index).map(|(_, membership)| membership.voter_count()))
    };
    assert_eq!(voters(&cluster), [Some(3), Some(2)]);
    assert!(cluster.compact(ONE, LogIndex(2)));
    cluster.step(ONE, Event::Applied(LogIndex(2)));
    assert_eq!(voters(&cluster), [None, Some(2)]);
}

// §7.

#[test]
fn section_7_a_late_answer_may_make_a_snapshot_needless() {
    let mut cluster = three_with_a_leader();
    (0..3).for_each(|n| cluster.propose(ONE, &format!("x{n}")));
    cluster.settle_but(|m| m.from == replica(3));
    let late = cluster.lost.last().expect("it acknowledged entry 3").clone();
    assert!(cluster.compact(ONE, LogIndex(3)));
    cluster.step(ONE, Event::PeerUnreachable(replica(3)));
    cluster.tick(ONE);
    assert_eq!(cluster.node(ONE).raft().status().followers[1].state, ProgressState::Snapshot);
    let out = effects(&mut cluster, ONE, Event::Message(late));
    assert!(out.contains(&Action::SnapshotOver { to: replica(3) }), "{out:?}");
}

#[test]
fn section_7_a_transfer_ends_with_the_leadership_and_with_the_membership() {
    let newer = append((2, 1, 9), (0, 0), &[], 0);
    for end in [Event::Message(newer), Event::ProposeChange(Change::Remove(replica(3)))] {
        let mut cluster = in_mid_transfer();
        let out = effects(&mut cluster, ONE, end);
        assert!(out.contains(&Action::SnapshotOver { to: replica(3) }), "{out:?}");
    }
}

/// How node 1 serves node 3, and what is known to match.
fn three_of(cluster: &Cluster) -> (ProgressState, u64) {
    let status = cluster.node(ONE).raft().status();
    (status.followers[1].state, status.followers[1].matched.0)
}

#[test]
fn section_7_a_piece_leaves_only_while_its_session_waits_for_it() {
    let mut cluster = in_mid_transfer();
    let to = replica(3);
    let session = cluster.node(ONE).sending[&to].session;
    let leaves = |cluster: &mut Cluster, session| {
        let meta = None;
        let data = Bytes::new();
        let chunk = SnapshotChunk { session, transfer: 1, meta, offset: 1, data, crc: 0 };
        let out = effects(cluster, ONE, Event::SendChunk { to, chunk });
        let is_piece = |m: &Message| matches!(m.body, Body::Snapshot(_));
        out.iter().any(|e| matches!(e, Action::Send { message, .. } if is_piece(message)))
    };
    assert!(leaves(&mut cluster, session));
    assert!(!leaves(&mut cluster, session + 1));
    effects(&mut cluster, ONE, Event::SnapshotFailed { to, session: session + 1 });
    assert_eq!(three_of(&cluster).0, ProgressState::Snapshot, "another transfer was given up");
    effects(&mut cluster, ONE, Event::SnapshotFailed { to, session });
    assert_eq!(three_of(&cluster).0, ProgressState::Probe);
    assert!(!leaves(&mut cluster, session));
}

#[test]
fn section_7_an_installed_snapshot_is_believed_up_to_the_end_of_the_log() {
    let mut cluster = in_mid_transfer();
    cluster.propose(ONE, "x");
    let Transfer { session, transfer, .. } = cluster.node(ONE).sending[&replica(3)];
    let (last, term) = cluster.node(ONE).log.last();
    let installed = |index| {
        let reply =
            SnapshotReply { session, transfer, outcome: SnapshotOutcome::Installed { index } };
        Event::Message(message(3, 1, term.0, Body::SnapshotReply(reply)))
    };
    effects(&mut cluster, ONE, installed(last.next()));
    assert_eq!(three_of(&cluster), (ProgressState::Snapshot, 0));
    effects(&mut cluster, ONE, installed(last.prev()));
    assert_eq!(three_of(&cluster), (ProgressState::Probe, last.prev().0));
}

/// A snapshot piece with the whole description, from node 1 to node 2 in term 1.
fn first_piece(machine: &Machine) -> Message {
    let meta = Some(machine.meta());
    let data = Bytes::from_static(b"z");
    let chunk = SnapshotChunk { session: 1, transfer: 1, meta, offset: 0, data, crc: 0 };
    message(1, 2, 1, Body::Snapshot(chunk))
}

#[test]
fn pitfall_24_a_needless_snapshot_is_acknowledged_when_its_entries_are_durable() {
    let mut cluster = three_with_a_leader();
    cluster.propose(ONE, "x");
    cluster.deliver_kind("append");
    cluster.sync(ONE, usize::MAX);
    cluster.sync(THREE, usize::MAX);
    cluster.deliver_kind("append-reply");
    cluster.propose(ONE, "y");
    cluster.deliver_kind("append");
    assert_eq!(commit(&cluster, TWO), 2, "on the disks of 1 and 3");
    cluster.wire.clear();
    let piece = first_piece(&cluster.node(ONE).machine);
    cluster.step(TWO, Event::Message(piece));
    assert!(cluster.wire.is_empty(), "{:?}", cluster.wire);
    cluster.sync(TWO, usize::MAX);
    assert!(cluster.wire.iter().any(|m| matches!(m.body, Body::SnapshotReply(_))));
}

#[test]
fn pitfall_24_a_snapshot_of_what_is_applied_changes_nothing() {
    let mut cluster = three_with_a_leader();
    let membership = (LogIndex(1), Membership::of_voters([replica(2)]));
    let index = LogIndex(1);
    let term = Term(1);
    let installed = Event::SnapshotInstalled { index, term, membership, reply: None };
    assert_eq!(effects(&mut cluster, TWO, installed), []);
    assert_eq!(cluster.node(TWO).raft().membership().voter_count(), 3);
}

#[test]
fn section_7_an_installed_snapshot_is_told_whatever_writes_are_on_their_way() {
    let mut cluster = Cluster::new(3);
    answer(&mut cluster, append((2, 1, 3), (0, 0), &[], 0));
    cluster.step(ONE, Event::Message(append((2, 1, 3), (0, 0), &[3], 0)));
    let index = LogIndex(9);
    let term = Term(3);
    let membership = (LogIndex::ZERO, cluster.node(ONE).raft().membership().clone());
    cluster.node_mut(ONE).log.reset((index, term), membership.clone());
    let outcome = SnapshotOutcome::Installed { index };
    let reply = Some((replica(2), SnapshotReply { session: 1, transfer: 1, outcome }));
    let installed = Event::SnapshotInstalled { index, term, membership, reply };
    let out = effects(&mut cluster, ONE, installed);
    assert!(out.iter().any(|e| matches!(e, Action::Send { after: None, .. })), "{out:?}");
}
