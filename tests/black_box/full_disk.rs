//! A full disk, on a small file system of its own: writes are refused with a reason, reads and
//! deletes go on, a full node can be restarted, and when there is space again it takes writes again
//! by itself. Clusters of full and slow disks are in `tests/cluster_history/disks.rs`.

use beachdb_proto::{Effect, ErrorCode, Response};
use testkit::small_disk::SmallDisk;
use testkit::{Ability, Daemon, or_skip, wait_for};

/// Guarantee: F1
#[test]
#[ignore = "long"]
fn a_full_disk_refuses_writes_serves_reads_and_heals_by_itself() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let Some(disk) = or_skip(SmallDisk::new(&dir.path().join("small"), 320)) else { return };
    // Most of it is taken by somebody else, for now.
    disk.fill(170 << 20);
    let wrap = disk.wrap();
    let wrap: Vec<&str> = wrap.iter().map(String::as_str).collect();
    let data = disk.at().join("data");
    let args = ["--segment-size", "32MiB", "--memtable-size", "4MiB", "--compression", "none"];
    let daemon = Daemon::start_under(&wrap, &data, &args);
    let mut client = daemon.connect();
    let value = vec![7_u8; 64 << 10];
    let (mut written, mut last_error, mut caught) = (0_u32, None, false);
    while last_error.is_none() {
        match client.put_patiently(format!("key{written:06}").as_bytes(), &value).response {
            Response::Written { .. } => written += 1,
            // In the log's hands when the disk filled up between two looks at it: it waits for
            // space.
            Response::Error(e)
                if (e.code, e.effect) == (ErrorCode::DeadlineExceeded, Effect::Unknown)
                    && !caught =>
            {
                caught = true;
            }
            Response::Error(e) => last_error = Some(e),
            other => panic!("{other:?}"),
        }
    }
    let error = last_error.expect("the disk has an end");
    assert_eq!((error.code, error.effect), (ErrorCode::NoSpace, Effect::NotApplied), "{error}");
    assert!(written > 10, "{written}");
    // Reads and deletes go on, the latter as soon as flushes have caught up.
    assert_eq!(client.get(b"key000000").as_deref(), Some(&value[..]));
    client.patiently(|client| client.delete(b"key000000")).written();
    assert_eq!(client.get(b"key000000"), None);
    assert_eq!(client.put(b"more", &value).error(), ErrorCode::NoSpace);
    let ready = testkit::http_get(daemon.http, "/status");
    assert!(ready.contains("\"read_only\":\""), "{ready}");
    // Killed and started again while it is full: everything acknowledged is there.
    daemon.kill();
    let mut daemon = Daemon::start_under(&wrap, &data, &args);
    let mut client = daemon.connect();
    assert_eq!(client.get(b"key000000"), None);
    for n in 1..written {
        assert!(client.get(format!("key{n:06}").as_bytes()).is_some(), "key {n} of {written}");
    }
    // Space comes back, and so do writes, without anybody's help.
    disk.empty();
    wait_for("a write", || match client.put(b"more", &value).response {
        Response::Written { .. } => Ok(()),
        Response::Error(e) if matches!(e.code, ErrorCode::NoSpace | ErrorCode::Busy) => Err(e),
        other => panic!("{other:?}"),
    });
    daemon.assert_well();
    let (status, _) = daemon.terminate();
    assert_eq!(status.code(), Some(0));
}

/// A full btrfs accepts deletes, because the log's files are overwritten in place.
/// Guarantee: F5
#[test]
fn full_btrfs_takes_deletes() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let Some(disk) = or_skip(SmallDisk::formatted(
        "mkfs.btrfs -q",
        Ability::Btrfs,
        &dir.path().join("small"),
        400,
    )) else {
        return;
    };
    let wrap = disk.wrap();
    let wrap: Vec<&str> = wrap.iter().map(String::as_str).collect();
    let data = disk.at().join("data");
    let daemon = Daemon::start_under(&wrap, &data, &["--memtable-size", "4MiB"]);
    let mut client = daemon.connect();
    for n in 0..100_u8 {
        client.put_patiently(&[n], &vec![n; 4 << 10]).written();
    }
    disk.inside("lsattr \"$0\"/data/raft | awk '$1 !~ /C/ { exit 1 }'");
    disk.inside("dd if=/dev/zero of=\"$0\"/balloon bs=64k 2> /dev/null; true");
    testkit::wait_until("a refusal", || {
        let reply = client.put_patiently(b"more", b"1").response;
        matches!(reply, Response::Error(e) if e.code == ErrorCode::NoSpace)
    });
    for n in 0..100_u8 {
        client.patiently(|client| client.delete(&[n])).written();
    }
}

/// Another program takes every free byte, even while the node restarts.
/// Guarantee: F2, F3
#[test]
#[ignore = "long"]
fn disk_at_zero_recovers_after_deletes() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let Some(disk) = or_skip(SmallDisk::new(&dir.path().join("small"), 320)) else { return };
    let wrap = disk.wrap();
    let wrap: Vec<&str> = wrap.iter().map(String::as_str).collect();
    let args = ["--segment-size", "2MiB", "--memtable-size", "4MiB", "--compression", "none"];
    let start = || Daemon::start_under(&wrap, &disk.at().join("data"), &args);
    let fill = || disk.inside("cat /dev/zero >> \"$0\"/other 2> /dev/null; true");

    // Every sstable has keys that stay, so none can be dropped without a rewrite.
    let daemon = start();
    let mut client = daemon.connect();
    let value = vec![7_u8; 64 << 10];
    for n in 0..900_u32 {
        client.put_patiently(&n.to_be_bytes(), &value).written();
    }
    testkit::wait_until("a refusal", || {
        fill();
        let reply = client.put_patiently(b"more", b"1").response;
        matches!(reply, Response::Error(e) if e.code == ErrorCode::NoSpace)
    });
    daemon.kill();
    fill();
    let daemon = start();
    // The program also takes the log segments that a full node releases in its first seconds.
    for _ in 0..32 {
        testkit::let_time_pass(std::time::Duration::from_millis(250));
        fill();
    }

    let mut client = daemon.connect();
    let mut deletes = beachdb_base::batch::WriteBatch::new();
    for n in (0..900_u32).filter(|n| n % 10 != 0) {
        deletes.delete(&n.to_be_bytes()).expect("a key");
    }
    client.patiently(|client| client.write(&deletes)).written();
    wait_for("a write", || match client.put(b"more", &value).response {
        Response::Written { .. } => Ok(()),
        other => Err(format!("{other:?}")),
    });
    assert_eq!(client.get(&590_u32.to_be_bytes()), Some(value));
}

#[test]
fn reserve_file_is_no_data() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let reserve = dir.path().join("RESERVE");
    std::fs::write(&reserve, [0; 4_096]).expect("a new file");
    let _daemon = Daemon::start(dir.path(), &["--segment-size", "2MiB", "--memtable-size", "4MiB"]);
    testkit::wait_until("the reserve", || reserve.metadata().expect("a file").len() == 24 << 20);
}
