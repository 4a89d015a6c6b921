//! Backups of several nodes or regions, and a restore to three nodes.

use super::{client, ctl, entries, fill, path_in, restore, verify};
use serde_json::Value;
use std::net::TcpListener;
use std::path::Path;
use std::thread;
use std::time::Duration;
use testkit::cluster::{Cluster, Place};
use testkit::{Beachd, beachctl, let_time_pass, wait_until};

/// The keys in a backup of one region.
fn keys_in(file: &str) -> String {
    let dir = tempfile::tempdir().unwrap();
    ctl(&restore(dir.path(), file, &[]).listen, &["keys"]).ok()
}

#[test]
#[ignore = "long"]
fn follower_serves_with_or_without_majority() {
    let mut cluster = Cluster::start_patient(3);
    let follower = cluster.follower();
    let at = cluster.node(follower).listen.to_string();
    // The follower lags behind an acknowledged write when the backup begins.
    cluster.daemon(follower).signal("STOP");
    cluster.put(b"acknowledged", b"1");
    cluster.daemon(follower).signal("CONT");
    let [current, stale] = ["current", "stale"].map(|name| path_in(cluster.dir.path(), name));
    let result: Value = ctl(&at, &["--json", "backup", &current]).ok().parse().unwrap();
    assert_eq!(result["regions"][0]["endpoint"], at);
    assert_eq!(keys_in(&current), "acknowledged\n");

    cluster.put(b"later", b"1");
    cluster.settle();
    (1..=3).filter(|id| *id != follower).for_each(|id| cluster.kill(id));
    beachctl(&["--endpoints", &at, "backup", &stale], b"").fails(3, "use --stale");
    assert!(!Path::new(&stale).exists());
    ctl(&at, &["backup", &stale, "--stale"]).fails(0, "stale read");
    assert_eq!(keys_in(&stale), "acknowledged\nlater\n");

    // A node that starts without a majority cannot know which of its entries are committed.
    cluster.kill(follower);
    cluster.spawn(follower);
    wait_until("the start", || cluster.node(follower).status().is_some());
    let restarted = path_in(cluster.dir.path(), "restarted");
    ctl(&at, &["backup", &restarted, "--stale"]).ok();
    assert_eq!(keys_in(&restarted), "acknowledged\nlater\n");
}

#[test]
#[ignore = "long"]
fn regions_share_one_file() {
    let mut old = Cluster::at([Place::for_regions(), Place::for_regions()]);
    old.spawn_with(1, &[]);
    old.wait_ready(&[1]);
    old.put(b"apple", b"1");
    old.put(b"zebra", b"1");
    old.ctl(&["region", "split", "--yes", "m"]).ok();
    // Afterwards, no node has both regions.
    old.spawn_with(2, &["--join"]);
    wait_until("the start", || old.node(2).status().is_some());
    let peer = old.node(2).peer.to_string();
    old.ctl(&["region", "move", "1", "--from", "1", "--to", "2", "--peer", &peer]).ok();
    let at = old.node(2).listen;
    ctl(&at, &["put", "zebra", "2"]).ok();
    ctl(&at, &["put", "pear", "3"]).ok();
    let file = path_in(old.dir.path(), "monday");
    let result: Value = ctl(&at, &["--json", "backup", &file]).ok().parse().unwrap();
    assert_eq!(result["regions"].as_array().unwrap().len(), 2, "{result}");
    assert!(verify(&file).ok().contains("2 regions"));
    // The old nodes still run, but the restored one must not send its clients to them.
    ctl(&at, &["put", "pear", "later"]).ok();

    let mut new = Cluster::at([Place::for_regions()]);
    // Region 2 starts late, because its port is in use. A client waits for it.
    let listen = new.node(1).listen;
    let taken = TcpListener::bind((listen.ip(), listen.port() + 100)).unwrap();
    new.spawn_with(1, &["restore", "--from", &file]);
    new.wait_ready(&[1]);
    wait_until("the attempt of region 2", || new.node(1).log().contains("a port is in use"));
    let scan = thread::spawn(move || ctl(&listen, &["scan"]).ok());
    let_time_pass(Duration::from_millis(300));
    drop(taken);
    assert_eq!(scan.join().unwrap(), "apple\t1\npear\t3\nzebra\t2\n");
    new.ctl(&["put", "zebra", "4"]).ok();
    assert_eq!(new.ctl(&["--json", "region", "list"]).ok().lines().count(), 2);
}

#[test]
#[ignore = "long"]
fn restore_grows_to_three_voters() {
    let source = Beachd::start();
    fill(&mut client(&source.listen), 10);
    let expected = entries(&mut client(&source.listen));
    let file = path_in(source.scratch(), "monday");
    source.ctl(&["backup", &file]).ok();

    let mut new = Cluster::prepared(3);
    let list = new.list();
    new.spawn_with(1, &["restore", "--from", &file, "--initial-cluster", &list]);
    let third = new.node(3).peer.to_string();
    wait_until("the replay", || new.node(1).field("not_ready_reason").contains(&third));
    let at = new.node(1).listen.to_string();
    let alone = |args: &[&str]| beachctl(&[&["--endpoints", &at], args].concat(), b"");
    alone(&["put", "early", "1"]).fails(3, "waits for a majority of its initial voters");
    assert_eq!(alone(&["member", "list"]).ok().matches(" planned ").count(), 2);
    assert_eq!(alone(&["doctor"]).code, Some(1));

    new.spawn(2);
    new.wait_ready(&[1, 2]);
    assert!(alone(&["doctor"]).stdout.contains(&format!("was added at {third}")));
    new.spawn(3);
    new.wait_ready(&[1, 2, 3]);
    wait_until("three voters", || {
        let list: Value = new.ctl(&["--json", "member", "list"]).ok().parse().unwrap();
        let voters = list["members"].as_array().unwrap().iter().filter(|it| it["role"] == "voter");
        voters.count() == 3 && list["committed"] == true
    });
    new.settle();
    new.kill(1);
    assert!(new.dump(2) == expected && new.dump(3) == expected);
    new.put(b"later", b"1");
    new.spawn(1);
    new.wait_ready(&[1]);
    assert_eq!(new.get(1, b"later").as_deref(), Some(&b"1"[..]));
}
