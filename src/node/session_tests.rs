//! Sessions through the whole node, with crashes, restarts, and retries.

use super::*;
use crate::test_requests::{error, get_request, put_batch, write_request};
use crate::testing::Cluster;
use beachdb_base::Nanos;
use beachdb_base::batch::RESERVED_KEY_PREFIX;
use beachdb_base::batch::WriteBatch;
use beachdb_env::sim::{CrashKind, SimRandom};
use beachdb_proto::ErrorCode;
use beachdb_proto::Request;
use beachdb_proto::Response;
use beachdb_proto::{Effect as Fate, ErrorReply, ScanRange, ScanRequest};
use bytes::Bytes;
use std::collections::BTreeMap;

fn session_put(id: u64, sequence: u64, acked_below: u64, key: &str, value: &str) -> WriteBatch {
    let mut batch = put_batch(key, value);
    batch.set_client(id, sequence, acked_below);
    batch
}

/// A node that flushes often.
fn small_node(seed: u64, max_sessions: usize) -> Cluster {
    Cluster::alone(seed, |config| {
        config.memtable_bytes = 16 << 10;
        config.segment_bytes = 32 << 10;
        config.log_bytes_before_flush = 8 << 10;
        config.max_sessions = max_sessions;
    })
}

fn crash_and_recover(cluster: &mut Cluster, kind: CrashKind) {
    cluster.crash(1, kind);
    cluster.restart(1);
    cluster.driver(1).settle();
}

fn register(cluster: &mut Cluster) -> u64 {
    let reply = cluster.ask_now(1, Request::Register);
    let Response::Registered(session) = reply else { panic!("{reply:?}") };
    assert_eq!(session.window, u32::from(beachdb_base::limits::MAX_SESSION_WINDOW));
    session.client_id
}

fn refusal(cluster: &mut Cluster, batch: &WriteBatch) -> ErrorReply {
    error(Some(cluster.write_now(1, batch)))
}

/// A key's value, and the sequence number that wrote it.
fn versioned(cluster: &mut Cluster, key: &str) -> Option<(u64, Bytes)> {
    match cluster.ask_now(1, get_request(key)) {
        Response::Value { seq, value, .. } => Some((seq.0, value)),
        Response::NotFound { .. } => None,
        other => panic!("{other:?}"),
    }
}

/// Guarantee: S1
#[test]
fn pitfall_36_a_retry_of_a_write_is_answered_like_the_first_try_and_not_applied_again() {
    let mut cluster = small_node(1, 4);
    let id = register(&mut cluster);
    let first = cluster.write_now(1, &session_put(id, 1, 1, "k", "one"));
    let Response::Written { last_seq, .. } = first else { panic!("{first:?}") };
    cluster.write_now(1, &put_batch("k", "of another client"));
    assert_eq!(cluster.write_now(1, &session_put(id, 1, 1, "k", "one")), first);
    assert_eq!(
        versioned(&mut cluster, "k").unwrap().1,
        "of another client",
        "the retry changed nothing"
    );
    for kind in [CrashKind::Process, CrashKind::PowerLoss] {
        crash_and_recover(&mut cluster, kind);
        assert_eq!(
            cluster.write_now(1, &session_put(id, 1, 1, "k", "one")),
            first,
            "after a {kind:?}"
        );
    }
    let second = cluster.write_now(1, &session_put(id, 2, 2, "k", "two"));
    let Response::Written { first_seq, .. } = second else { panic!("{second:?}") };
    assert!(first_seq > last_seq);
    let stale = refusal(&mut cluster, &session_put(id, 1, 1, "k", "one"));
    assert_eq!((stale.code, stale.effect), (ErrorCode::SessionStale, Fate::Unknown));
    assert_eq!(versioned(&mut cluster, "k").unwrap(), (first_seq.0, Bytes::from("two")));
}

/// Guarantee: S1
#[test]
fn pitfall_36_two_tries_in_the_log_at_once_are_applied_once() {
    let mut cluster = small_node(2, 4);
    let id = register(&mut cluster);
    let batch = session_put(id, 1, 1, "k", "v");
    let before = cluster.node(1).last_seq();
    let tries: Vec<Origin> =
        (0..3).map(|_| cluster.submit(1, write_request(&batch), 10_000)).collect();
    cluster.driver(1).settle();
    let replies: Vec<Response> =
        tries.into_iter().map(|origin| cluster.reply(1, origin).unwrap()).collect();
    assert!(replies.iter().all(|reply| *reply == replies[0]), "{replies:?}");
    assert_eq!(cluster.node(1).last_seq(), before.next());
}

/// Guarantee: S3
#[test]
fn an_unknown_or_evicted_session_is_refused_and_the_effect_says_what_can_be_known() {
    let mut cluster = small_node(3, 2);
    let never = refusal(&mut cluster, &session_put(1 << 40, 1, 1, "k", "v"));
    assert_eq!((never.code, never.effect), (ErrorCode::UnknownSession, Fate::NotApplied));
    let first = register(&mut cluster);
    let second = register(&mut cluster);
    cluster.write_now(1, &session_put(first, 1, 1, "k", "first"));
    let third = register(&mut cluster);
    assert_eq!(cluster.node(1).stats(Nanos(0)).sessions.open, 2);
    // `second` was registered after `first`, but `first` was used after that.
    let evicted = refusal(&mut cluster, &session_put(second, 1, 1, "k", "second"));
    assert_eq!((evicted.code, evicted.effect), (ErrorCode::UnknownSession, Fate::Unknown));
    assert_eq!(versioned(&mut cluster, "k").unwrap().1, "first");
    assert!(matches!(
        cluster.write_now(1, &session_put(third, 1, 1, "k", "third")),
        Response::Written { .. }
    ));
    crash_and_recover(&mut cluster, CrashKind::PowerLoss);
    let evicted = refusal(&mut cluster, &session_put(second, 1, 1, "k", "second"));
    assert_eq!(evicted.code, ErrorCode::UnknownSession, "for good");
    assert!(matches!(
        cluster.write_now(1, &session_put(first, 2, 1, "k", "again")),
        Response::Written { .. }
    ));
}

#[test]
fn no_read_shows_the_rows_of_sessions() {
    let mut cluster = small_node(4, 4);
    let id = register(&mut cluster);
    cluster.write_now(1, &session_put(id, 1, 1, "k", "v"));
    let whole = ScanRequest::new(ScanRange::Range { start: b"", end: b"" });
    let prefix = ScanRequest::new(ScanRange::Prefix(RESERVED_KEY_PREFIX));
    for (range, keys) in [(whole, vec![Bytes::from("k")]), (prefix, vec![])] {
        let Response::Scan(page) = cluster.ask_now(1, Request::Scan(range)) else { panic!() };
        let found: Vec<Bytes> = page.entries.into_iter().map(|entry| entry.key).collect();
        assert_eq!((found, page.resume), (keys, None));
    }
}

/// Clients with pipelined, lost, and repeated writes, and a node that crashes: in the end every
/// write that was ever answered has one answer, and every counter has counted each of its writes
/// once.
/// Guarantee: S2
/// Tier: CI
#[test]
fn random_retries_through_crashes_apply_every_write_once() {
    for seed in beachdb_env::sim::sweep(0..25) {
        println!("seed {seed}");
        let mut cluster = small_node(seed, 8);
        let mut random = SimRandom::new(seed ^ 0x5e55);
        let ids: Vec<u64> = (0..4).map(|_| register(&mut cluster)).collect();
        let mut answers: BTreeMap<(u64, u64), Response> = BTreeMap::new();
        let mut next = vec![1u64; ids.len()];
        for _ in 0..80 {
            let client = random.below(4) as usize;
            let id = ids[client];
            let oldest_open =
                (1..).find(|s| !answers.contains_key(&(id, *s))).expect("some write is open");
            if random.chance(1, 2) && next[client] < oldest_open + 6 {
                next[client] += 1;
            }
            // Everything that is open is sent (again), in any order, some of it twice.
            let mut tries = Vec::new();
            for _ in 0..random.below(6) {
                let sequence = oldest_open + random.below(next[client] - oldest_open + 1);
                // The key tells how often it was written: its sequence number changes every time.
                let key = format!("c{client}w{sequence}");
                let batch = session_put(id, sequence, oldest_open, &key, "once");
                tries.push((sequence, cluster.submit(1, write_request(&batch), 10_000)));
                next[client] = next[client].max(sequence + 1);
            }
            match random.below(10) {
                0 => {
                    cluster.driver(1).turn();
                    crash_and_recover(&mut cluster, CrashKind::PowerLoss);
                }
                1 => {
                    cluster.driver(1).turn();
                    cluster.driver(1).run_lane(beachdb_env::Lane::Log);
                    crash_and_recover(&mut cluster, CrashKind::Process);
                }
                _ => cluster.driver(1).settle(),
            }
            for (sequence, origin) in tries {
                // Lost in a crash, or by the client.
                let Some(reply) = cluster.reply(1, origin).filter(|_| random.chance(2, 3)) else {
                    continue;
                };
                assert!(matches!(reply, Response::Written { .. }), "{reply:?}");
                let before = answers.insert((id, sequence), reply.clone());
                assert!(before.is_none_or(|before| before == reply), "{sequence}: two answers");
            }
        }
        for ((id, sequence), answer) in answers {
            let client = ids.iter().position(|i| *i == id).unwrap();
            let Response::Written { last_seq, .. } = answer else { unreachable!() };
            let found = versioned(&mut cluster, &format!("c{client}w{sequence}"));
            assert_eq!(found, Some((last_seq.0, Bytes::from("once"))), "written again later");
        }
        cluster.driver(1).pass(1_000);
        let node = cluster.node(1);
        let rows = node.engine().internal_rows().unwrap();
        let mirror = Replicated::from_rows(8, &rows).unwrap();
        assert_eq!(mirror.session_stats(), node.stats(Nanos(0)).sessions);
    }
}
