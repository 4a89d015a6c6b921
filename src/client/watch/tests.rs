//! Watches against scripted servers that have a log of changes and faults.

use super::super::tests::{client_of, replying, serve};
use super::*;
use crate::core::watch::WAIT_MS;
use beachdb_base::change::ChangeKind;
use beachdb_proto::{Effect, ErrorReply};
use beachdb_proto::{ErrorCode, Opcode, Response};
use bytes::Bytes;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

fn change(seq: u64) -> Change {
    let key = Bytes::from(format!("job/{}", seq % 3));
    Change { seq: SequenceNumber(seq), key, kind: ChangeKind::Delete }
}

/// Numbers 2 and 3 are one transaction each, of two keys.
fn log() -> Vec<Change> {
    let mut log: Vec<Change> = (1..=9).map(change).collect();
    for at in [2, 1] {
        let key = Bytes::from_static(b"job/x");
        log.insert(at + 1, Change { key, ..log[at].clone() });
    }
    log
}

/// What a node answers that has applied `last`: the changes of one sequence number, or that there
/// are none.
fn answer(from: SequenceNumber, last: u64) -> Response {
    let next = log().into_iter().map(|c| c.seq).find(|seq| *seq >= from && seq.0 <= last);
    let through = next.unwrap_or(SequenceNumber(last));
    let changes = match from {
        SequenceNumber::ZERO => Changes { changes: Vec::new(), through: SequenceNumber(last) },
        _ => Changes {
            changes: log().into_iter().filter(|c| Some(c.seq) == next).collect(),
            through,
        },
    };
    Response::Changes { floor: SequenceNumber(1), changes }
}

fn error(code: ErrorCode, message: &str) -> Response {
    Response::Error(ErrorReply::new(code, Effect::None, message))
}

/// `from` and `wait_ms` of a request.
fn asked(opcode: u8, body: &[u8]) -> (SequenceNumber, u32) {
    let Request::Watch { from, wait_ms, start, end, .. } = Request::decode(opcode, body).unwrap()
    else {
        panic!("not a WATCH")
    };
    assert_eq!((start, end), (&b"job/"[..], &b"job0"[..]));
    (from, wait_ms)
}

/// A node whose every second answer is a fault, each time another one.
fn faulty_node(last: u64) -> String {
    let count = Mutex::new(0);
    let (endpoint, _) = serve(move |_, mut peer| {
        while let Some((opcode, id, body)) = peer.request() {
            if opcode == Opcode::Get.byte() {
                peer.reply(opcode, id, &Response::NotFound { applied: SequenceNumber(last) });
                continue;
            }
            let (from, _) = asked(opcode, &body);
            let mut count = count.lock().unwrap();
            *count += 1;
            let reply = match *count % 12 {
                // The reply is lost.
                2 => return,
                4 => error(ErrorCode::Busy, "scripted"),
                6 => error(ErrorCode::DeadlineExceeded, "scripted"),
                8 => error(ErrorCode::ShuttingDown, "scripted"),
                10 => error(ErrorCode::ReadError, "scripted"),
                0 => error(ErrorCode::NotLeader, "scripted"),
                _ => answer(from, last),
            };
            peer.reply(opcode, id, &reply);
        }
    });
    endpoint
}

/// Guarantee: H1, H2, H3
/// Guarantee (client): H1, H2, H3
#[test]
fn each_change_is_returned_once_over_faults_and_nodes() {
    // The second node lags.
    let mut client = client_of([faulty_node(9), faulty_node(5)]);
    let options = WatchOptions::prefix(b"job/").from(SequenceNumber(1));
    let found: Result<Vec<Change>, ClientError> =
        client.watch(options.clone()).take(log().len()).collect();
    assert_eq!(found.unwrap(), log());

    // Whole transactions, and where to continue.
    let mut watch = client.watch(options.from(SequenceNumber(2)));
    let first = watch.next().unwrap().unwrap();
    assert_eq!((first.seq, watch.next_seq()), (SequenceNumber(2), SequenceNumber(2)));
    assert_eq!(watch.wait().unwrap(), log()[2..3]);
    assert_eq!(watch.next_seq(), SequenceNumber(3));
    assert_eq!(watch.wait().unwrap(), log()[3..5]);
}

#[test]
fn watch_from_now_first_learns_the_number_and_then_waits() {
    let seen = Arc::new(Mutex::new(Vec::new()));
    let shared = Arc::clone(&seen);
    let endpoint = replying(move |opcode, body| {
        let (from, wait_ms) = asked(opcode, body);
        let mut seen = shared.lock().unwrap();
        seen.push((from.0, wait_ms));
        // Number 8 is applied while the third request waits.
        answer(from, if seen.len() < 3 { 7 } else { 8 })
    });
    let mut client = client_of([endpoint]);
    let found = client.watch(WatchOptions::prefix(b"job/")).next();
    assert_eq!(found, Some(Ok(change(8))));
    assert_eq!(*seen.lock().unwrap(), [(0, 0), (8, 0), (8, WAIT_MS)]);
}

/// A node without a leader has nothing to report, and refuses reads.
#[test]
fn watch_leaves_a_node_that_lost_its_cluster() {
    let node = |last, read: Response| {
        replying(move |opcode, body| match Request::decode(opcode, body) {
            Ok(Request::Watch { from, .. }) => answer(from, last),
            Ok(Request::Get { key: b"job/", .. }) => read.clone(),
            _ => error(ErrorCode::BadRequest, "not in the script"),
        })
    };
    let lost = node(5, error(ErrorCode::NotLeader, "scripted"));
    let good = node(9, Response::NotFound { applied: SequenceNumber(9) });
    let mut client = client_of([lost, good]);
    let options = WatchOptions::prefix(b"job/").from(SequenceNumber(5));
    let found: Result<Vec<Change>, ClientError> = client.watch(options).take(2).collect();
    assert_eq!(found.unwrap(), [change(5), change(6)]);
}

/// A node that refuses watches from this number on, and counts the refusals.
fn full_node(first_refused: u64, retry_after_ms: u32) -> (String, Arc<AtomicUsize>) {
    let refusals = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&refusals);
    let endpoint = replying(move |opcode, body| {
        let (from, _) = asked(opcode, body);
        if from.0 < first_refused {
            return answer(from, 9);
        }
        counter.fetch_add(1, Ordering::SeqCst);
        let full = ErrorReply::new(ErrorCode::Busy, Effect::None, "scripted");
        Response::Error(ErrorReply { retry_after_ms, ..full })
    });
    (endpoint, refusals)
}

#[test]
fn watch_leaves_a_node_without_room_for_it() {
    // The hint is longer than the timeout of the client, so a second attempt at the same node is an
    // error.
    const HOUR_MS: u32 = 3_600_000;
    for first_refused in [1, 2] {
        let (full, refusals) = full_node(first_refused, HOUR_MS);
        let (free, _) = full_node(u64::MAX, 0);
        let mut client = client_of([full, free]);
        let mut watch = client.watch(WatchOptions::prefix(b"job/").from(SequenceNumber(1)));
        assert_eq!(watch.wait(), Ok(log()[..1].to_vec()));
        assert_eq!(watch.wait(), Ok(log()[1..3].to_vec()));
        assert_eq!(refusals.load(Ordering::SeqCst), 1);
    }
}

#[test]
fn watch_waits_if_no_node_has_room_for_it() {
    let nodes = [full_node(1, 400), full_node(1, 400)];
    let mut client = client_of(nodes.each_ref().map(|(endpoint, _)| endpoint));
    client.set_timeout(Duration::from_secs(1));
    let mut watch = client.watch(WatchOptions::prefix(b"job/").from(SequenceNumber(1)));
    let error = watch.next().unwrap().unwrap_err();
    assert_eq!(error.code(), Some(ErrorCode::Busy), "{error}");
    let refusals = nodes.map(|(_, refusals)| refusals.load(Ordering::SeqCst));
    // One attempt at each node, and then one every 400 ms.
    assert!(refusals.iter().all(|n| *n > 0) && refusals.iter().sum::<usize>() <= 4, "{refusals:?}");
}

/// A client that gives up a request after a moment.
fn hasty(endpoint: &str) -> Client {
    let mut client = client_of([endpoint]);
    client.set_timeout(Duration::from_millis(300));
    client
}

#[test]
fn outage_ends_a_watch_only_before_its_first_reply() {
    // The first connection gets one reply. The next four get none, which takes longer than the
    // timeout.
    let (endpoint, accepted) = serve(|number, mut peer| {
        while let Some((opcode, id, body)) = peer.request() {
            let (from, _) = asked(opcode, &body);
            match number {
                0 if from == SequenceNumber(1) => peer.reply(opcode, id, &answer(from, 9)),
                0 => return,
                1..=4 => {}
                _ => peer.reply(opcode, id, &answer(from, 9)),
            }
        }
    });
    let mut client = hasty(&endpoint);
    let options = WatchOptions::prefix(b"job/").from(SequenceNumber(1));
    let found: Result<Vec<Change>, ClientError> = client.watch(options.clone()).take(3).collect();
    assert_eq!(found.unwrap(), log()[..3]);
    assert!(accepted.load(Ordering::SeqCst) > 5);

    let (silent, _) = serve(|_, mut peer| while peer.request().is_some() {});
    let mut client = hasty(&silent);
    let mut watch = client.watch(options);
    let error = watch.next().unwrap().unwrap_err();
    assert!(matches!(error, ClientError::NoAnswer { .. }), "{error}");
    assert_eq!(watch.next(), None);
}

#[test]
fn watch_ends_when_its_history_is_lost() {
    let gone = "the history begins at sequence number 70, scripted";
    let reply = error(ErrorCode::SnapshotTooOld, gone);
    let endpoint = replying(move |opcode, body| {
        let (from, _) = asked(opcode, body);
        if from == SequenceNumber(1) { answer(from, 1) } else { reply.clone() }
    });
    let mut client = client_of([endpoint]);
    let mut watch = client.watch(WatchOptions::prefix(b"job/").from(SequenceNumber(1)));
    assert_eq!(watch.next(), Some(Ok(change(1))));
    let error = watch.next().unwrap().unwrap_err();
    assert!(error.to_string().contains(gone), "{error}");
    assert_eq!((error.safe_to_retry(), watch.next()), (false, None));
}

#[test]
fn range_without_keys_is_refused_before_it_is_sent() {
    let (endpoint, _) = serve(|_, mut peer| assert_eq!(peer.request(), None));
    let mut client = client_of([endpoint]);
    for options in [
        WatchOptions::key(b""),
        WatchOptions::key([b'k'; MAX_KEY_BYTES + 1]),
        WatchOptions::range(b"b", b"a"),
        WatchOptions::range(b"b", b"b"),
    ] {
        let error = client.watch(options).next().unwrap().unwrap_err();
        assert!(matches!(error, ClientError::Invalid(_)), "{error}");
    }
}
