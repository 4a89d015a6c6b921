//! A snapshot of BeachDB becomes a real etcd.

use super::{Running, etcdctl, has_etcdctl};
use beachdb::base::batch::WriteBatch;
use serde_json::Value;
use std::path::Path;
use std::process::{Command, Stdio};
use testkit::{Daemon, has_program, wait_until};

/// Sockets in the working directory of the test.
const CLIENT_URL: &str = "unix://client:0";
const PEER_URL: &str = "unix://peer:0";
const READ_ALL: [&str; 5] = ["get", "", "--prefix", "-w", "json"];

/// Runs `etcdctl` against the etcd in `dir`.
fn at_etcd(dir: &Path, args: &[&str]) -> Result<String, String> {
    let mut command = Command::new("etcdctl");
    command.env("ETCDCTL_API", "3").args(["--command-timeout=60s", "--endpoints", CLIENT_URL]);
    let output = command.args(args).current_dir(dir).output().expect("etcdctl runs");
    let text = |bytes| String::from_utf8(bytes).expect("text");
    if output.status.success() { Ok(text(output.stdout)) } else { Err(text(output.stderr)) }
}

fn json(output: Result<String, String>) -> Value {
    serde_json::from_str(&output.expect("etcdctl succeeds")).expect("JSON")
}

fn restore(dir: &Path) -> Running {
    // This checks every page.
    at_etcd(dir, &["snapshot", "status", "keys.db"]).expect("the file is sound");
    at_etcd(dir, &["snapshot", "restore", "keys.db", "--data-dir", "etcd"]).expect("it restores");
    let mut etcd = Command::new("etcd");
    etcd.args(["--data-dir", "etcd", "--listen-peer-urls", PEER_URL]).current_dir(dir);
    etcd.args(["--listen-client-urls", CLIENT_URL, "--advertise-client-urls", CLIENT_URL]);
    let etcd = Running(etcd.stderr(Stdio::null()).spawn().expect("etcd runs"));
    wait_until("the start of etcd", || at_etcd(dir, &["endpoint", "health"]).is_ok());
    etcd
}

#[test]
#[ignore = "long"]
fn etcd_is_restored_from_a_snapshot() {
    if !has_program("etcd", "etcd-server") || !has_etcdctl() {
        return;
    }
    let dir = tempfile::tempdir().expect("a temporary directory");
    let dir = dir.path();
    let daemon = Daemon::start(&dir.join("beachd"), &[]);
    let ctl = |args: &[&str]| etcdctl(daemon.listen, args).expect("beachd accepts it");
    ctl(&["put", "twice", "1"]);
    // etcd loads 10,000 keys at a time. They need two levels of branches.
    let mut batch = WriteBatch::new();
    (0..12_000).for_each(|n| batch.put(format!("k{n}").as_bytes(), &[7; 20]).expect("it fits"));
    batch.put(&[0, 255], &vec![1; 1 << 20]).expect("it fits");
    daemon.connect().write(&batch).written();
    let granted = ctl(&["lease", "grant", "600"]);
    let lease = granted.split(' ').nth(1).expect("its id");
    ctl(&["put", "lock", "mine", "--lease", lease]);
    ctl(&["put", "twice", "2"]);
    let saved = json(Ok(ctl(&READ_ALL)));
    ctl(&["snapshot", "save", dir.join("keys.db").to_str().expect("text")]);

    let _etcd = restore(dir);
    let restored = json(at_etcd(dir, &READ_ALL));
    assert_eq!(restored["count"], 12_003);
    assert!(
        restored["kvs"] == saved["kvs"],
        "the keys, their versions, and their leases are equal"
    );
    assert_eq!(restored["header"]["revision"], saved["header"]["revision"]);
    let lives = at_etcd(dir, &["lease", "timetolive", lease, "--keys"]).expect("the lease");
    assert!(lives.contains("TTL(600s)") && lives.contains("[lock]"), "{lives}");

    // etcd can change the tree, and delete most of it.
    at_etcd(dir, &["del", "k", "l"]).expect("a delete");
    let put = json(at_etcd(dir, &["put", "twice", "3", "-w", "json"]));
    at_etcd(dir, &["compact", "--physical", &put["header"]["revision"].to_string()])
        .expect("a compaction");
    let rest = json(at_etcd(dir, &READ_ALL));
    assert_eq!((&rest["count"], &rest["kvs"][2]["version"]), (&3.into(), &3.into()));
}
