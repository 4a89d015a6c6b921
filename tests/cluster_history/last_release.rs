//! Compares this build with the release `LAST`. CI runs these tests.

mod table;

use crate::etcd::run_etcd;
use crate::load::Habits;
use crate::upgrade::{LAST, build, roll, upgrade_under_load};
use beachdb_client::{ClientError, WatchOptions};
use std::process::Stdio;
use std::sync::Mutex;
use std::time::Duration;
use testkit::cluster::Cluster;
use testkit::{beachd_program, has_program, or_skip};

/// One test's load must not cause elections during the other's member changes.
static ALONE: Mutex<()> = Mutex::new(());

/// Guarantee: E2, E6
#[test]
#[ignore = "it builds beachd of an earlier commit"]
fn rolling_upgrade_keeps_both_apis_linearizable() {
    let _alone = ALONE.lock();
    upgrade_under_load(LAST, Habits::default(), |cluster, load, old| {
        run_etcd("etcd's API in an upgrade", cluster, |cluster, users| {
            roll(cluster, old, || {
                load.goes_on();
                users.wait_for_writes();
            });
        });
    });
}

#[test]
#[ignore = "it builds beachd of an earlier commit"]
fn starts_and_member_changes_keep_working() {
    let _alone = ALONE.lock();
    if !has_program("etcdctl", "etcd-client") || !has_program("openssl", "openssl") {
        return;
    }
    let Some(old) = or_skip(build(LAST)) else { return };
    let failures = table::compare(&old, beachd_program());
    assert!(failures.is_empty(), "{}", failures.join("\n\n"));
}

/// The last release refuses the data at its start, and does not apply entries by its old rules.
#[test]
#[ignore = "it builds beachd of an earlier commit"]
fn first_plain_write_after_the_upgrade_ends_the_way_back() {
    let _alone = ALONE.lock();
    let Some(old) = or_skip(build(LAST)) else { return };
    let mut cluster = Cluster::prepared(1);
    for (program, is_old) in [(Some(&old), true), (None, false), (Some(&old), true), (None, false)]
    {
        cluster.nodes[0].program = program.cloned();
        cluster.spawn(1);
        cluster.wait_ready(&[1]);
        let mut client = testkit::client(cluster.node(1).listen);
        client.txn().put(b"by-txn", b"").commit().unwrap();
        if is_old {
            client.put(b"plain", b"").unwrap();
        }
        cluster.terminate(1);
    }

    cluster.spawn(1);
    cluster.wait_ready(&[1]);
    cluster.put(b"plain", b"new");
    cluster.terminate(1);
    cluster.nodes[0].program = Some(old);
    let output = cluster.node(1).command(&[]).stderr(Stdio::piped()).output().unwrap();
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && said.contains("newer"), "{said}");
}

#[test]
#[ignore = "it builds beachd of an earlier commit"]
fn client_guesses_nothing_that_the_last_release_does_not_report() {
    let _alone = ALONE.lock();
    let Some(old) = or_skip(build(LAST)) else { return };
    let mut cluster = Cluster::prepared(1);
    cluster.nodes[0].program = Some(old);
    cluster.spawn(1);
    cluster.wait_ready(&[1]);
    let mut client = testkit::client(cluster.node(1).listen);
    let lease = client.grant_lease(Duration::from_secs(3600)).unwrap().id;
    let seq = client.put_with_lease(b"app/key", b"value", lease).unwrap();

    let found = client.get(b"app/key").unwrap().unwrap();
    assert_eq!((found.lease(), &found.value[..]), (Err(ClientError::OldNode), &b"value"[..]));
    assert_eq!(client.mirror("app/").unwrap_err(), ClientError::OldNode);
    let batch = client.watch(WatchOptions::prefix("app/").from(seq)).next_batch();
    assert_eq!(batch, Some(Err(ClientError::OldNode)));
    client.run(|tx| tx.get("app/key").map(|old| tx.put("copy", old.unwrap()))).unwrap();

    cluster.terminate(1);
    cluster.nodes[0].program = None;
    cluster.spawn(1);
    cluster.wait_ready(&[1]);
    assert_eq!(client.get(b"app/key").unwrap().unwrap().lease(), Ok(lease));
    assert_eq!(client.get(b"copy").unwrap().unwrap().value, "value");
    assert_eq!(client.mirror("app/").unwrap().view().len(), 1);
}
