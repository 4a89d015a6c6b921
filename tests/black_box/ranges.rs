//! Range deletes and compare-and-set over the wire, with the real binaries: over kill -9, restarts,
//! and changes of the leader, and in a checkpoint. `tests/black_box/beachctl.rs` has them by
//! command, `counter.rs` counts by compare-and-set.

use crate::client_of;
use beachdb::client::{AdminRequest, Client, ScanOptions};
use beachdb_base::batch::WriteBatch;
use beachdb_base::conditions::Expect;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use testkit::cluster::Cluster;
use testkit::{Daemon, netcat, program, wait_until};

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

#[test]
fn what_is_typed_into_netcat_deletes_a_range_and_compares_and_both_hold_over_kill_9() {
    let dir = tempfile::tempdir().expect("a directory");
    let args = ["--memtable-size", "1MiB"];
    let mut daemon = Daemon::start(dir.path(), &args);
    let say = |daemon: &Daemon, input: &str| text(&netcat(daemon.listen, input.as_bytes()));
    // Some megabytes, so that most of it is in tables.
    let mut client = client_of(&[daemon.listen.to_string()]);
    for first in (0..4_000).step_by(200) {
        let mut batch = WriteBatch::new();
        for i in first..first + 200 {
            batch.put(format!("key{i:04}").as_bytes(), &[b'v'; 1_000]).expect("it fits");
        }
        client.write(&batch).expect("a write");
    }
    let said = say(&daemon, "DELRANGE key0500 key3500\nGET key0500\nGET key3499\n");
    let mut lines = said.lines();
    assert!(lines.next().is_some_and(|line| line.starts_with("OK seq=")), "{said}");
    assert_eq!(lines.collect::<Vec<_>>(), ["NOT_FOUND", "NOT_FOUND"]);
    assert!(say(&daemon, "DELRANGE b a\n").starts_with("ERR "));
    // What comes later is not touched, and a deleted key is absent to a condition.
    let said = say(&daemon, "PUT key1000 1 IFABSENT\nPUT key1000 2 IFABSENT\nGET key1000\n");
    let lines: Vec<&str> = said.lines().collect();
    assert!(lines[0].starts_with("OK ") && lines[2].starts_with("VALUE 1 seq="), "{said}");
    assert!(lines[1].starts_with("ERR CONDITION_FAILED effect=not_applied"), "{said}");
    let seq = lines[2].rsplit('=').next().expect("a sequence number").to_owned();
    let swap = format!("PUT key1000 2 IFSEQ {seq}\n");
    assert!(say(&daemon, &swap).starts_with("OK "));
    for by_kill in [true, false, true] {
        if by_kill {
            daemon.kill();
        } else {
            assert!(daemon.terminate().0.success());
        }
        daemon = Daemon::start(dir.path(), &args);
        let said = say(&daemon, "SCAN key0499 key3501 LIMIT 9\nSCAN key0499 key3501 REVERSE\n");
        let keys: Vec<&str> = said.lines().filter_map(|line| line.split(' ').nth(1)).collect();
        let (up, down) = (["key0499", "key1000", "key3500"], ["key3500", "key1000", "key0499"]);
        assert_eq!((&keys[..3], &keys[4..7]), (&up[..], &down[..]), "{keys:?}");
        assert_eq!(keys.len(), 8, "{keys:?}");
        assert!(say(&daemon, &swap).starts_with("ERR CONDITION_FAILED "), "it happened once");
    }
    assert_eq!(daemon.connect().dump().len(), 1_001);
}

/// The key under `slot/` and the value of `turn`, which are always written together; nothing else
/// is there.
fn slot_and_turn(client: &mut Client) -> (String, u64) {
    let entries: Vec<_> =
        client.scan(ScanOptions::default()).map(|entry| entry.expect("a scan")).collect();
    let keys: Vec<String> = entries.iter().map(|entry| text(&entry.key)).collect();
    assert_eq!(entries.len(), 2, "{keys:?}");
    assert_eq!(keys[1], "turn");
    assert_eq!(entries[0].value, entries[1].value, "{keys:?}");
    (keys[0].clone(), text(&entries[1].value).parse().expect("a number"))
}

/// Each write has a condition on the last one, deletes a range with what that put, and puts
/// something else there.
#[test]
#[ignore = "long"]
fn range_deletes_in_batches_with_conditions_are_whole_through_changes_of_the_leader() {
    let mut cluster = Cluster::prepared(3);
    cluster.args.extend(["--memtable-size", "1MiB"].map(str::to_owned));
    cluster.form();
    let all = cluster.endpoints();
    let (stop, done) = (AtomicBool::new(false), AtomicU64::new(0));
    let copy = cluster.dir.path().join("copy");
    thread::scope(|scope| {
        scope.spawn(|| {
            let mut client = client_of(&all);
            let mut session = client.session().expect("a session");
            let mut turn = Expect::Absent;
            for n in 1_u64.. {
                if stop.load(Ordering::Relaxed) {
                    break;
                }
                let mut batch = WriteBatch::new();
                batch.require(b"turn", turn).expect("it fits");
                batch.delete_range(b"slot/", b"slot0").expect("it fits");
                let value = n.to_string();
                batch.put(format!("slot/{}", n % 7).as_bytes(), value.as_bytes()).expect("it fits");
                batch.put(b"turn", value.as_bytes()).expect("it fits");
                let written = session.write(&batch).unwrap_or_else(|e| panic!("write {n}: {e}"));
                turn = Expect::Seq(written.last_seq);
                done.store(n, Ordering::Relaxed);
            }
        });
        scope.spawn(|| {
            let mut client = client_of(&all);
            let mut last = 0;
            wait_until("the first write", || done.load(Ordering::Relaxed) > 0);
            while !stop.load(Ordering::Relaxed) {
                let known = done.load(Ordering::Relaxed);
                let (_, turn) = slot_and_turn(&mut client);
                assert!(turn >= known.max(last), "{turn} after {known} and {last}");
                last = turn;
            }
        });
        // Piece by piece: each has the patience of a slow disk.
        let progress = |n: u64| {
            for _ in 0..n / 50 {
                let from = done.load(Ordering::Relaxed);
                wait_until("writes", || done.load(Ordering::Relaxed) > from + 50);
            }
        };
        for round in 0..2 {
            progress(300);
            let leader = cluster.leader();
            cluster.kill(leader);
            progress(300);
            if round == 0 {
                let at = cluster.node(cluster.leader()).listen;
                let dir = copy.to_str().expect("UTF-8");
                crate::checkpoint::admin(at, AdminRequest::Checkpoint { dir });
            }
            cluster.spawn(leader);
            cluster.wait_ready(&[leader]);
        }
        stop.store(true, Ordering::Relaxed);
    });
    let last = done.load(Ordering::Relaxed);
    for node in 1..=3 {
        let at = cluster.node(node).listen.to_string();
        let found = slot_and_turn(&mut client_of(&[at]));
        assert_eq!(found, (format!("slot/{}", last % 7), last), "node {node}");
    }
    // The checkpoint has one moment of it.
    let data = cluster.dir.path().join("restored");
    let made = program(env!("CARGO_BIN_EXE_beachd"))
        .args(["restore", "--no-start", "--cluster-id", "lake", "--from"])
        .args([&copy, std::path::Path::new("--data-dir"), &data])
        .output()
        .expect("it runs");
    assert!(made.status.success(), "{}", text(&made.stderr));
    let restored = Daemon::start(&data, &["--cluster-id", "lake"]);
    let (slot, turn) = slot_and_turn(&mut client_of(&[restored.listen.to_string()]));
    assert!(turn > 300 && turn < last && slot == format!("slot/{}", turn % 7), "{slot} {turn}");
}
