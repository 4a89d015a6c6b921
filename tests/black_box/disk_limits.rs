//! Limits of a disk other than its free bytes: inodes, and the largest file that a process may
//! write.

use beachdb_proto::{Effect, ErrorCode, Response};
use std::fs;
use testkit::small_disk::SmallDisk;
use testkit::{Ability, Daemon, or_skip, wait_for, wait_until};

/// Guarantee: F5
#[test]
fn disk_without_inodes_is_named_as_that() {
    let dir = tempfile::tempdir().expect("a directory");
    let small = dir.path().join("small");
    let Some(disk) = or_skip(SmallDisk::formatted(
        "mkfs.ext4 -q -F -m 0 -N 256",
        Ability::LoopDevices,
        &small,
        400,
    )) else {
        return;
    };
    let wrap = disk.wrap();
    let wrap: Vec<&str> = wrap.iter().map(String::as_str).collect();
    let daemon = Daemon::start_under(&wrap, &disk.at().join("data"), &[]);
    let mut client = daemon.connect();
    client.put_patiently(b"a", b"1").written();
    fs::create_dir(disk.outside("many")).expect("there is one for it");
    let many = (0..).map(|n| disk.outside("many").join(format!("{n}")));
    assert!(many.take(10_000).any(|file| fs::File::create(file).is_err()), "it has few inodes");

    // The first refusals may still name the inodes that were free a moment before.
    let error = wait_for("a refusal without free inodes", || {
        match client.put_patiently(b"a", b"2").response {
            Response::Error(error) if error.message.starts_with("0 inodes are free") => Ok(error),
            other => Err(format!("{other:?}")),
        }
    });
    assert_eq!((error.code, error.effect), (ErrorCode::NoSpace, Effect::NotApplied), "{error}");
    client.patiently(|client| client.delete(b"a")).written();
    fs::remove_dir_all(disk.outside("many")).expect("ours");
    wait_until("writes", || {
        matches!(client.put_patiently(b"a", b"3").response, Response::Written { .. })
    });
}

/// A limit on the size of files (`ulimit -f`) has the same effect as a full disk.
/// Guarantee: F5
#[test]
fn file_size_limit_is_a_full_disk() {
    let dir = tempfile::tempdir().expect("a directory");
    let wrap = ["prlimit", "--fsize=10485760", "--"];
    let args = ["--memtable-size", "16MiB"];
    let mut daemon = Daemon::start_under(&wrap, &dir.path().join("data"), &args);
    let mut client = daemon.connect();
    let mut value = vec![0; 1 << 20];
    let (mut refused, mut written) = (None, 0_u64);
    while refused.is_none() && written < 200 {
        // What compresses badly.
        let mut state = written + 1;
        value.fill_with(|| {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            (state >> 56) as u8
        });
        match client.put_patiently(&written.to_be_bytes(), &value).response {
            Response::Written { .. } => written += 1,
            Response::Error(error) => refused = Some(error),
            other => panic!("{other:?}"),
        }
    }
    daemon.assert_alive();
    let error = refused.expect("no table of 16 MiB can be written");
    assert!(matches!(error.code, ErrorCode::NoSpace | ErrorCode::DeadlineExceeded), "{error}");
    let mut reason = String::new();
    wait_until("a reason", || {
        let page = testkit::http_get(daemon.http, "/status");
        let (_, json) = page.split_once("\r\n\r\n").expect("a page");
        let status: serde_json::Value = serde_json::from_str(json).expect("JSON");
        reason = status["read_only"].as_str().unwrap_or_default().to_owned();
        !reason.is_empty()
    });
    assert!(reason.contains("File too large") || reason.contains("ulimit -f"), "{reason}");
    assert_eq!(client.get(&0_u64.to_be_bytes()).map(|value| value.len()), Some(1 << 20));
}
