//! Compares this build with the release `LAST`. CI runs these tests.

mod table;

use crate::etcd::run_etcd;
use crate::faults::{ctl_until_done, join};
use crate::load::{Habits, client};
use crate::upgrade::{LAST, build, repository, roll, upgrade_under_load};
use beachdb_client::WatchOptions;
use serde_json::json;
use std::process::Command;
use std::sync::Mutex;
use std::time::Duration;
use testkit::cluster::Cluster;
use testkit::gateway::{Http, b64, number};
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

/// Restarts nodes 1 and 2 without node 3, puts a key, and starts node 3 too. Returns the key's
/// revision, and its version at each node.
fn put_without_node_3(cluster: &mut Cluster, key: &str) -> (u64, [u64; 3]) {
    (1..=3).for_each(|node| _ = cluster.terminate(node));
    (1..=2).for_each(|node| cluster.spawn(node));
    cluster.wait_ready(&[1, 2]);
    cluster.put(key.as_bytes(), b"");
    cluster.spawn(3);
    cluster.wait_ready(&[3]);

    let found = [1, 2, 3].map(|node| {
        let mut http = Http::connect(cluster.node(node).listen);
        http.ok("kv/range", &json!({"key": b64(key)}))["kvs"][0].take()
    });
    (number(&found[0]["mod_revision"]), found.map(|it| number(&it["version"])))
}

/// Guarantee: N8
#[test]
#[ignore = "it builds beachd of an earlier commit"]
fn cluster_without_the_new_rules_upgrades_and_downgrades() {
    let _alone = ALONE.lock();
    let Some(old) = or_skip(build(LAST)) else { return };
    let mut cluster = Cluster::prepared(3);
    cluster.nodes.iter_mut().for_each(|node| node.program = Some(old.clone()));

    // The cluster grows from a node of 0.5.0, so its log has no entry that begins the rules.
    std::fs::create_dir_all(&cluster.node(1).data).unwrap();
    let mut tar = Command::new("tar");
    tar.arg("-xzf").arg(repository().join("tests/released/8cbce7e3.tar.gz"));
    tar.args(["--strip-components=2", "-C"]).arg(&cluster.node(1).data).arg("8cbce7e3/timeline");
    assert!(tar.status().unwrap().success());
    cluster.spawn_with(1, &[]);
    cluster.wait_ready(&[1]);
    for node in 2..=3 {
        join(&mut cluster, node);
        ctl_until_done(&cluster, &["member", "promote", &node.to_string()]);
    }
    assert_eq!(put_without_node_3(&mut cluster, "before").1, [1; 3], "the old rule");

    // Transactions do not begin the rules.
    let endpoints = cluster.endpoints();
    roll(&mut cluster, &old, || {
        client(&endpoints).txn().put(b"by-txn", b"").commit().unwrap();
    });

    // The missing member returns with the last release, and follows the rules too.
    cluster.nodes[2].program = Some(old);
    let (revision, versions) = put_without_node_3(&mut cluster, "after");
    assert_eq!(versions, [revision; 3]);
}

#[test]
#[ignore = "it builds beachd of an earlier commit"]
fn client_gets_leases_and_batches_from_the_last_release() {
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
    assert_eq!((found.lease(), &found.value[..]), (Ok(lease), &b"value"[..]));
    assert_eq!(client.mirror("app/").unwrap().view().len(), 1);
    let batch = client.watch(WatchOptions::prefix("app/").from(seq)).next_batch();
    assert_eq!(batch.unwrap().unwrap().len(), 1);
    client.run(|tx| tx.get("app/key").map(|old| tx.put("copy", old.unwrap()))).unwrap();
    assert_eq!(client.get(b"copy").unwrap().unwrap().value, "value");
}
