//! One user's large or abandoned reads harm neither another user nor the node.

use crate::common::cgroup::MemoryCgroup;
use crate::common::{Daemon, Wire, frame_of, metric, skip, wait_until};
use crate::users::{as_user, guarded, token};
use beachdb::base::SequenceNumber;
use beachdb::base::access::Secret;
use beachdb::limits::{MAX_VALUE_BYTES, MAX_WIRE_SNAPSHOTS};
use beachdb::proto::{
    AdminRequest, AuthRequest, KeyList, Request, Response, ScanRange, ScanRequest,
};
use std::path::Path;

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
fn small_reads_overtake_the_large_ones_of_another_user() {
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
        let (mut other, mut root) = (logged_in(&daemon, "reader"), as_user(daemon.listen, "root"));
        let mut queued = || {
            let status: serde_json::Value = serde_json::from_str(&root.status().unwrap()).unwrap();
            status["queue"]["requests"].as_u64().unwrap() as usize
        };
        let get = Request::Get { key: b"his/large", snapshot: NOW };
        let gets: Vec<u8> = (1..=10).flat_map(|id| frame_of(&get, id)).collect();
        let mut flood: Vec<Wire> = (0..CONNECTIONS).map(|_| logged_in(&daemon, "both")).collect();
        flood.iter_mut().for_each(|wire| wire.send_raw(&gets));
        wait_until("a long queue", || queued() >= 2 * CONNECTIONS);
        for _ in 0..5 {
            assert_eq!(other.get(b"his/small").as_deref(), Some(&b"sand"[..]));
        }
        let left = queued();
        assert!(left >= CONNECTIONS, "only {left} large reads are left; on disk: {is_on_disk}");
        assert_eq!(other.get(b"his/large").map(|value| value.len()), Some(MAX_VALUE_BYTES));
    }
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
fn slow_readers_of_several_values_do_not_kill_a_small_node() {
    let group = match MemoryCgroup::new(256 << 20) {
        Ok(group) => group,
        Err(why) => return skip("slow readers in a small cgroup", &why),
    };
    let _alone = crate::alone();
    let (dir, wrap) = (tempfile::tempdir().unwrap(), group.wrap());
    let args = ["--memtable-size", "4MiB", "--cache", "16MiB"];
    let mut daemon =
        Daemon::start_under(&wrap.each_ref().map(String::as_str), &dir.path().join("data"), &args);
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
    let peak = daemon.peak_bytes();
    assert!(peak < 140 << 20, "{} MiB, although unsent replies may use only 49 MiB", peak >> 20);
    daemon.assert_well();
}
