//! A data directory that is removed, unmounted, or mounted read-only while `beachd` runs: it takes
//! no writes any more, says why, and calls nothing safe that it cannot see. A member of a cluster
//! hands over, and neither votes nor acknowledges.

use beachdb_proto::{Effect, ErrorCode, Response};
use std::fs;
use std::path::Path;
use std::thread;
use testkit::cluster::Cluster;
use testkit::small_disk::SmallDisk;
use testkit::{Daemon, or_skip, wait_until};

/// The smallest, so that a flush comes soon.
const SMALL: [&str; 2] = ["--memtable-size", "1MiB"];

/// Waits until `/readyz` gives this reason.
fn wait_for_reason(daemon: &Daemon, reason: &str) {
    wait_until(&format!("{reason:?} in /readyz"), || {
        let page = testkit::http_get(daemon.http, "/readyz");
        page.starts_with("HTTP/1.1 503") && page.contains(reason)
    });
}

/// What a node that is alone does without its directory.
fn assert_lost(daemon: Daemon, reason: &str) {
    wait_for_reason(&daemon, reason);
    let mut client = daemon.connect();
    let Response::Error(error) = client.put(b"after", b"2").response else {
        panic!("written without {reason}")
    };
    assert_eq!((error.code, error.effect), (ErrorCode::Internal, Effect::NotApplied), "{error}");
    assert!(error.message.contains(reason), "{error}");
    assert_eq!(client.get(b"before").as_deref(), Some(&b"1"[..]), "reads go on: {reason}");
    let lost = testkit::metric(&daemon, "beachd_data_dir_lost");
    assert!((lost - 1.0).abs() < f64::EPSILON, "{lost}");
    end(daemon, reason);
}

/// It ends after SIGTERM, gives the reason, and calls nothing safe.
fn end(mut daemon: Daemon, reason: &str) {
    daemon.signal("TERM");
    assert_eq!(daemon.wait().and_then(|status| status.code()), Some(1), "{reason}");
    let log = daemon.log();
    let last = log.lines().last().unwrap_or_default();
    assert!(last.contains("the data directory is lost") && last.contains(reason), "{last}");
    assert!(!log.contains("is safe"), "{last}");
}

/// A node with a write, which makes no files for the moment.
fn start(data: &Path) -> Daemon {
    start_under(&[], data)
}

fn start_under(wrap: &[&str], data: &Path) -> Daemon {
    let daemon = Daemon::start_under(wrap, data, &SMALL);
    daemon.connect().put_patiently(b"before", b"1").written();
    wait_until("a spare segment", || {
        testkit::http_get(daemon.http, "/status").contains("\"spare_segments\":1")
    });
    daemon
}

/// Removes a directory into which a node may still write.
fn remove(dir: &Path) {
    wait_until("the end of a directory", || fs::remove_dir_all(dir).is_ok() || !dir.exists());
}

/// A file with this extension in a part of the directory.
fn remove_file(part: &Path, extension: &str) {
    let files = testkit::files(part);
    let file = files.iter().find(|file| file.extension().is_some_and(|e| e == extension));
    let file = file.unwrap_or_else(|| panic!("no .{extension} in {files:?}"));
    fs::remove_file(file).expect("ours");
}

/// Guarantee: C11
#[test]
fn removed_files_end_writes() {
    type Removal = fn(&Path);
    let kinds: [(Removal, &str); 6] = [
        // The node may look while only a part is removed.
        (|data| remove(data), "removed while the node ran"),
        (|data| remove(&data.join("raft")), "removed while the node ran"),
        (|data| remove(&data.join("engine")), "removed while the node ran"),
        (|data| fs::remove_file(data.join("IDENTITY")).expect("ours"), "IDENTITY was removed"),
        (|data| remove_file(&data.join("raft"), "rlog"), "a file was removed"),
        // A copy of the directory in its place is not the one that the node writes to.
        (
            |data| {
                testkit::copy_dir(data, &data.with_extension("copy"));
                remove(data);
                fs::rename(data.with_extension("copy"), data).expect("ours");
            },
            "removed while the node ran",
        ),
    ];
    thread::scope(|scope| {
        for (change, reason) in kinds {
            scope.spawn(move || {
                let dir = tempfile::tempdir().expect("a directory");
                let data = dir.path().join("data");
                let daemon = start(&data);
                change(&data);
                assert_lost(daemon, reason);
            });
        }
    });
}

#[test]
fn removed_table_ends_writes() {
    let dir = tempfile::tempdir().expect("a directory");
    let data = dir.path().join("data");
    let daemon = start(&data);
    let mut client = daemon.connect();
    for n in 0..40_u8 {
        client.put_patiently(&[n], &vec![n; 64 << 10]).written();
    }
    daemon.wait_for_rest(&data);
    remove_file(&data.join("engine"), "sst");
    wait_for_reason(&daemon, ".sst");
    end(daemon, "removed while the node ran");
}

/// Guarantee: C11
#[test]
fn renamed_directory_is_whole() {
    let dir = tempfile::tempdir().expect("a directory");
    let (data, other) = (dir.path().join("data"), dir.path().join("other"));
    let daemon = start(&data);
    fs::rename(&data, &other).expect("ours");
    assert_lost(daemon, "data was renamed to");
    fs::rename(&other, &data).expect("ours");
    let mut daemon = Daemon::start(&data, &SMALL);
    assert_eq!(daemon.connect().get(b"before").as_deref(), Some(&b"1"[..]));
    daemon.assert_well();
}

/// A busy node whose directory is removed refuses writes, and does not exit.
#[test]
fn removed_directory_of_a_busy_node_does_not_end_it() {
    let dir = tempfile::tempdir().expect("a directory");
    let data = dir.path().join("data");
    let mut daemon = start(&data);
    let mut client = daemon.connect();
    let value = vec![7; 1 << 20];
    for n in 0..4_u8 {
        client.put_patiently(&[n], &value).written();
    }
    remove(&data);
    wait_until("a refusal", || {
        let reply = client.put_patiently(b"large", &value);
        matches!(&reply.response, Response::Error(e) if e.code == ErrorCode::Internal)
    });
    wait_for_reason(&daemon, "removed while");
    assert!(daemon.is_running(), "{}", daemon.log());
    end(daemon, "removed while");
}

/// Guarantee: C11
#[test]
#[ignore = "long"]
fn unmounted_directory_ends_writes() {
    let cases = [
        ("umount -l \"$0\"", "was unmounted"),
        (
            "mkdir \"$0\".ro && mount --bind \"$0\" \"$0\".ro && mount -o remount,bind,ro \"$0\".ro && mount --bind \"$0\".ro \"$0\"",
            "is mounted read-only",
        ),
    ];
    for (script, reason) in cases {
        let dir = tempfile::tempdir().expect("a directory");
        let Some(disk) = or_skip(SmallDisk::new(&dir.path().join("small"), 320)) else { return };
        let wrap = disk.wrap();
        let wrap: Vec<&str> = wrap.iter().map(String::as_str).collect();
        let daemon = start_under(&wrap, disk.at());
        disk.inside(script);
        assert_lost(daemon, reason);
    }
}

/// Guarantee: C11
#[test]
fn leader_without_directory_hands_over_and_counts_for_nothing() {
    let mut cluster = Cluster::start(3);
    cluster.put(b"a", b"1");
    let lost = cluster.leader();
    remove(&cluster.node(lost).data);
    let others: Vec<u64> = (1..=3).filter(|id| *id != lost).collect();
    let leader = cluster.leader_of(&others);
    cluster.put(b"a", b"2");
    assert_eq!(cluster.get(leader, b"a").as_deref(), Some(&b"2"[..]));
    wait_until("it takes no part", || cluster.node(lost).log().contains("no longer takes part"));
    assert!(cluster.node(lost).readyz().contains("removed while"));

    // With one of the others down there is no majority: the third neither votes nor acknowledges.
    let down = others[usize::from(others[0] == leader)];
    cluster.kill(down);
    let alone = cluster.node(leader);
    wait_until("the end of its lead", || alone.field("role") != "leader");
    let term = alone.field("term");
    let mut client = alone.connect();
    let reply = client.put(b"a", b"3").response;
    assert!(!matches!(reply, Response::Written { .. }), "{reply:?}");
    assert_eq!(alone.field("term"), term, "nobody would vote for it");

    // A start on the empty place makes another incarnation, which the others refuse.
    let list = cluster.list();
    let daemon = cluster.nodes[lost as usize - 1].daemon.take().expect("it runs");
    end(daemon, "removed while");
    cluster.spawn_with(lost, &["--initial-cluster", &list]);
    wait_until("a refusal", || {
        let node = cluster.node(lost);
        node.status().is_some() && node.readyz().contains("incarnation")
    });
    assert_ne!(cluster.node(leader).field("role"), "leader");
    cluster.spawn(down);
    cluster.wait_ready(&others);
    cluster.put(b"a", b"4");
}
