//! One user's reads, watches, connections, and logins harm neither other clients nor the node.

use crate::users::{as_user, guarded, token};
use beachdb_base::access::Secret;
use beachdb_base::batch::WriteBatch;
use beachdb_base::limits::{MAX_LEASES, MAX_VALUE_BYTES, MAX_WIRE_SNAPSHOTS};
use beachdb_base::txn::{OpResult, Txn, TxnOp};
use beachdb_base::{LeaseId, SequenceNumber};
use beachdb_proto::{
    AdminRequest, AuthRequest, ErrorCode, KeyList, LeaseRequest, Request, Response, ScanRange,
    ScanRequest,
};
use std::path::Path;
use std::time::{Duration, Instant};
use testkit::cgroup::MemoryCgroup;
use testkit::{Daemon, Wire, batch_ref, frame_of, metric, or_skip, wait_until};

const NOW: SequenceNumber = SequenceNumber::ZERO;

fn logged_in(daemon: &Daemon, user: &str) -> Wire {
    let (mut wire, token) = (daemon.connect(), token(user));
    let auth = AuthRequest { user, token: Secret(token.reveal().as_bytes()) };
    assert_eq!(wire.ask(&Request::Auth(auth)).response, Response::LoggedIn);
    wire
}

/// Moves everything into tables, without the versions that no reader needs.
fn compact(daemon: &Daemon) {
    let mut root = as_user(daemon.listen, "root");
    root.admin(&AdminRequest::Compact { start: b"", end: b"" }).unwrap();
    wait_until("the compaction", || {
        let stats: serde_json::Value = serde_json::from_str(&root.stats().unwrap()).unwrap();
        stats["engine"]["compaction_asked_for"] == false
    });
}

fn restarted(daemon: Daemon, data: &Path, args: &[&str]) -> Daemon {
    daemon.terminate();
    Daemon::start(data, args)
}

/// The small reads are answered while most of the earlier large ones still wait.
/// Guarantee: M11
#[test]
fn small_reads_overtake_large_ones() {
    const CONNECTIONS: usize = 400;
    let _alone = crate::alone();
    for is_on_disk in [false, true] {
        let dir = tempfile::tempdir().unwrap();
        let data = dir.path().join("data");
        let mut daemon = guarded(&data);
        let mut writer = logged_in(&daemon, "both");
        writer.put_patiently(b"his/large", &vec![7; MAX_VALUE_BYTES]).written();
        writer.put_patiently(b"his/small", b"sand").written();
        if is_on_disk {
            compact(&daemon);
            daemon = restarted(daemon, &data, &["--cache", "0"]);
        }
        let mut writer = logged_in(&daemon, "both");
        let (mut other, mut root) = (logged_in(&daemon, "reader"), as_user(daemon.listen, "root"));
        let mut queued = || {
            let status: serde_json::Value = serde_json::from_str(&root.status().unwrap()).unwrap();
            status["queue"]["requests"].as_u64().unwrap() as usize
        };
        let get = Request::Get { key: b"his/large", snapshot: NOW };
        let gets: Vec<u8> = (1..=10).flat_map(|id| frame_of(&get, id)).collect();
        let mut flood: Vec<Wire> = (0..CONNECTIONS).map(|_| logged_in(&daemon, "both")).collect();
        flood.iter_mut().for_each(|wire| wire.send_raw(&gets));
        wait_until("a long queue", || queued() >= 3 * CONNECTIONS);
        let before = queued();
        for wire in [&mut other, &mut writer] {
            for _ in 0..5 {
                assert_eq!(wire.get(b"his/small").as_deref(), Some(&b"sand"[..]));
            }
            assert_eq!(wire.scan(ScanRange::Prefix(b"his/s")).len(), 1);
        }
        let served = before.saturating_sub(queued());
        assert!(served < CONNECTIONS, "{served} large reads came first; on disk: {is_on_disk}");
        assert_eq!(other.get(b"his/large").map(|value| value.len()), Some(MAX_VALUE_BYTES));
    }
}

/// etcd's Range is such a transaction.
/// Guarantee: M11
#[test]
#[ignore = "long"]
fn small_transactions_overtake_long_counts() {
    const CONNECTIONS: usize = 300;
    let _alone = crate::alone();
    let dir = tempfile::tempdir().unwrap();
    let daemon = Daemon::start(dir.path(), &["--request-memory", "256MiB"]);
    let (mut wire, mut batch) = (daemon.connect(), WriteBatch::new());
    (0..100_000).for_each(|n| batch.put(format!("k{n:06}").as_bytes(), b"v").unwrap());
    wire.write(&batch).written();
    let txn = |then_ops| WriteBatch::txn(&Txn { then_ops, ..Txn::default() }).unwrap();
    let (start, end, limit) = (b"k".to_vec(), Some(b"l".to_vec()), 1);
    let count = TxnOp::Read { start, end, limit, keys_only: true, count: true, snapshot: NOW };
    let counts = txn(vec![count; 128]);
    let mut flood: Vec<Wire> = (0..CONNECTIONS).map(|_| daemon.connect()).collect();
    flood
        .iter_mut()
        .for_each(|wire| wire.send_raw(&frame_of(&Request::Txn(batch_ref(&counts)), 1)));
    let queued = || metric(&daemon, "beachd_queue_requests") as usize;
    wait_until("a long queue", || queued() > CONNECTIONS - 10);
    for (end, entries) in [(None, 1), (Some(b"k000005".to_vec()), 5)] {
        let small = txn(vec![TxnOp::read("k000000", end, 0)]);
        let response = wire.ask(&Request::Txn(batch_ref(&small))).response;
        let Response::Txn(result) = response else { panic!("{response:?}") };
        assert!(
            matches!(&result.ops[..], [OpResult::Read { entries: found, .. }] if found.len() == entries)
        );
    }
    assert!(queued() > CONNECTIONS - 20, "only {} counts are left", queued());
}

/// Guarantee: M14
#[test]
fn one_user_cannot_take_all_watches() {
    let dir = tempfile::tempdir().unwrap();
    let daemon = restarted(guarded(dir.path()), dir.path(), &["--request-memory", "160MiB"]);
    // With long keys, a few thousand watches reach the limit.
    let [start, end] = ["a", "b"].map(|letter| format!("his/{}", letter.repeat(400)));
    let watch = |wait_ms| Request::Watch {
        from: NOW,
        wait_ms,
        max_bytes: 0,
        start: start.as_bytes(),
        end: end.as_bytes(),
    };
    let mut other = logged_in(&daemon, "both");
    assert!(matches!(other.ask(&watch(0)).response, Response::Changes { .. }));
    let watches: Vec<u8> = (1..=1_000).flat_map(|id| frame_of(&watch(60_000), id)).collect();
    let mut flood: Vec<Wire> = (0..11).map(|_| logged_in(&daemon, "reader")).collect();
    flood.iter_mut().for_each(|wire| wire.send_raw(&watches));
    wait_until("all watches", || metric(&daemon, "beachd_wire_requests_total") > 11_000.0);
    assert_eq!(logged_in(&daemon, "reader").ask(&watch(0)).error(), ErrorCode::Busy);
    assert!(matches!(other.ask(&watch(0)).response, Response::Changes { .. }));
}

/// Guarantee: M14
#[test]
#[ignore = "long"]
fn one_user_cannot_take_all_leases() {
    let dir = tempfile::tempdir().unwrap();
    let daemon = guarded(dir.path());
    let grant = Request::Lease(LeaseRequest::Grant { id: LeaseId::ZERO, ttl_ms: 3_600_000 });
    let grants: Vec<u8> = (1..=1_000).flat_map(|id| frame_of(&grant, id)).collect();
    let (mut greedy, mut granted) = (logged_in(&daemon, "writer"), Vec::new());
    for _ in 0..MAX_LEASES / 1_000 {
        greedy.send_raw(&grants);
        for _ in 0..1_000 {
            match greedy.reply().response {
                Response::Leases(reply) => granted.push(reply.leases[0].id),
                Response::Error(error) => assert_eq!(error.code, ErrorCode::LeaseLimit),
                other => panic!("{other:?}"),
            }
        }
    }
    assert_eq!(granted.len(), MAX_LEASES / 8 * 7);
    greedy.ask(&Request::Lease(LeaseRequest::Revoke(granted[0]))).written();
    for wire in [&mut greedy, &mut logged_in(&daemon, "both")] {
        assert!(matches!(wire.ask(&grant).response, Response::Leases(_)));
    }
}

/// Guarantee: M14
#[test]
fn one_user_cannot_take_all_connections() {
    let dir = tempfile::tempdir().unwrap();
    let daemon = restarted(guarded(dir.path()), dir.path(), &["--max-connections", "16"]);
    let mut flood: Vec<Wire> = (0..16).map(|_| logged_in(&daemon, "reader")).collect();
    let mut others: Vec<Wire> = (0..2).map(|_| logged_in(&daemon, "both")).collect();
    assert_eq!(daemon.connect().reply().error(), ErrorCode::TooManyConnections);
    flood.drain(14..).for_each(|mut wire| wire.assert_closed());
    for wire in flood.iter_mut().chain(&mut others) {
        assert_eq!(wire.get(b"his/a"), None);
    }
}

/// Guarantee: U8
#[test]
fn failed_logins_delay_the_next_ones() {
    let dir = tempfile::tempdir().unwrap();
    let daemon = guarded(dir.path());
    let auth = |token: &[u8]| {
        frame_of(&Request::Auth(AuthRequest { user: "both", token: Secret(token) }), 1)
    };
    let get = frame_of(&Request::Get { key: b"his/a", snapshot: NOW }, 2);
    let fail = || {
        let mut wire = daemon.connect();
        wire.send_raw(&auth(b"a guess"));
        assert_eq!(wire.reply().error(), ErrorCode::AuthFailed);
    };
    (0..3).for_each(|_| fail());
    let began = Instant::now();
    fail();
    let mut wire = daemon.connect();
    wire.send_raw(&[auth(token("both").reveal().as_bytes()), get].concat());
    assert_eq!(wire.reply().response, Response::LoggedIn, "the get must not reveal the result");
    assert!(began.elapsed() >= Duration::from_millis(500), "both logins wait");
    assert!(matches!(wire.reply().response, Response::NotFound { .. }));
}

/// Guarantee: M11
#[test]
fn abandoned_scans_do_not_end_the_scan_of_another_user() {
    let dir = tempfile::tempdir().unwrap();
    let daemon = guarded(&dir.path().join("data"));
    let (mut reader, mut other) = (logged_in(&daemon, "reader"), logged_in(&daemon, "both"));
    for key in [b"his/a", b"his/b"] {
        other.put(key, b"old").written();
    }
    let first = ScanRequest { limit: 1, ..ScanRequest::new(ScanRange::Prefix(b"his/")) };
    let page = |wire: &mut Wire, request| match wire.ask(&Request::Scan(request)).response {
        Response::Scan(page) => page,
        other => panic!("{other:?}"),
    };
    let begun = page(&mut reader, first);
    for _ in 0..MAX_WIRE_SNAPSHOTS + 44 {
        other.put(b"his/b", b"new").written();
        page(&mut other, first);
    }
    compact(&daemon);
    let next =
        ScanRequest { snapshot: begun.snapshot, resume: begun.resume.as_ref().unwrap(), ..first };
    assert_eq!(page(&mut reader, next).entries[0].value, "old");
}

#[test]
#[ignore = "long"]
fn slow_readers_of_several_values_do_not_kill_a_small_node() {
    let Some(group) = or_skip(MemoryCgroup::new(256 << 20)) else { return };
    let _alone = crate::alone();
    let (dir, wrap) = (tempfile::tempdir().unwrap(), group.wrap());
    let args = ["--memtable-size", "4MiB", "--cache", "16MiB"];
    let mut daemon =
        Daemon::start_under(&wrap.each_ref().map(String::as_str), &dir.path().join("data"), &args);
    // Most of this is the program's code, which is large in a debug build.
    let at_start = daemon.peak_bytes();
    let keys: Vec<[u8; 1]> = (0..12).map(|n| [n]).collect();
    for key in &keys {
        daemon.connect().put_patiently(key, &vec![7; 3 << 20]).written();
    }
    let before = metric(&daemon, "beachd_wire_replies_total");
    let mut readers: Vec<Wire> = (0..300).map(|_| daemon.connect()).collect();
    // The values do not fit in the cache, so several threads allocate them.
    for (wire, some) in readers.iter_mut().zip(keys.windows(3).cycle()) {
        let some = KeyList::of(some.iter().map(|key| &key[..])).unwrap();
        wire.send_raw(&frame_of(&Request::MultiGet(some.as_request(NOW)), 1));
    }
    wait_until("all replies", || {
        assert_eq!(group.killed(), Some(0));
        metric(&daemon, "beachd_wire_replies_total") >= before + 300.0
    });
    let growth_mib = (daemon.peak_bytes() - at_start) >> 20;
    assert!(growth_mib < 118, "{growth_mib} MiB, although unsent replies may use only 49 MiB");
    daemon.assert_well();
}
