//! What the history costs, and how it undoes a mistake.

use crate::users::{as_user, guarded};
use beachdb_base::batch::WriteBatch;
use beachdb_base::limits::MAX_KEY_BYTES;
use beachdb_base::txn::{OpResult, TxnOp};
use serde_json::{Value, json};
use std::time::Duration;
use testkit::client;
use testkit::cluster::{Cluster, Place};
use testkit::gateway::{Http, b64, text};
use testkit::{Beachd, Daemon, Ran, beachctl, wait_until};

fn json_of(ran: Ran) -> Value {
    ran.ok().parse().unwrap()
}

fn transfer(from: &str, to: &str) -> WriteBatch {
    let mut batch = WriteBatch::new();
    batch.put(b"a", from.as_bytes()).unwrap();
    batch.put(b"b", to.as_bytes()).unwrap();
    batch
}

/// The values of "a" and "b" in a backup that is rewound to `at`.
fn rewound(node: &Beachd, at: &str) -> [Vec<u8>; 2] {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("backup").display().to_string();
    node.ctl(&["backup", &file]).ok();
    let restored =
        Daemon::start(&dir.path().join("data"), &["restore", "--from", &file, "--at", at]);
    [b"a", b"b"].map(|key| client(&restored.listen).get(key).unwrap().unwrap().value.to_vec())
}

/// Guarantee: W2, H4
#[test]
fn historical_reads_see_whole_batches() {
    let node = Beachd::start();
    let mut native = client(&node.listen);
    native.write(&transfer("9", "1")).unwrap();
    let before = node.ctl(&["export"]).ok();
    let inside = native.write(&transfer("5", "5")).unwrap().last_seq.prev();

    assert_eq!(native.get_at(b"a", inside).unwrap().unwrap().value, "9");
    let read = TxnOp::Read {
        start: b"a".into(),
        end: None,
        limit: 0,
        keys_only: false,
        count: false,
        snapshot: inside,
    };
    let ops = native.txn().op(read).commit().unwrap().ops;
    assert!(matches!(&ops[0], OpResult::Read { entries, .. } if entries[0].value == "9"));

    let export = node.ctl(&["export", "--snapshot", &inside.to_string()]);
    assert!(export.stderr.contains("is inside a batch"), "{export:?}");
    assert_eq!(export.ok(), before);
    assert_eq!(rewound(&node, &inside.to_string()), [b"9", b"1"]);

    // A client of etcd continues with a watch from the next revision.
    let range = json!({"key": b64("a"), "revision": inside.0});
    let range = Http::connect(node.listen.to_string().parse().unwrap()).ok("kv/range", &range);
    assert_eq!(text(&range["kvs"][0]["value"]), "5");
}

#[test]
fn time_selects_the_state_before_a_mistake() {
    let node = Beachd::start();
    let mut native = client(&node.listen);
    let good = native.write(&transfer("9", "1")).unwrap();
    wait_until("the time mark", || {
        let status: Value = native.status().unwrap().parse().unwrap();
        status["applied"].as_u64() > Some(good.index.0)
    });
    let change = json_of(node.ctl(&["--json", "history", "a"]));
    let time = change["time"].as_str().unwrap();
    assert!(node.ctl(&["history", "a", "--times"]).ok().starts_with(time));
    native.write(&transfer("0", "0")).unwrap();

    let get = node.ctl(&["get", "a", "--snapshot", time]);
    assert!(get.stderr.contains(&format!("using revision {}", good.last_seq)), "{get:?}");
    assert_eq!(get.ok().trim(), "9");
    assert_eq!(rewound(&node, time), [b"9", b"1"]);

    let early = node.ctl(&["history", "trim", "1h ago"]);
    assert!(early.code == Some(1) && early.stderr.contains("earliest time"), "{early:?}");
    assert_eq!(node.ctl(&["get", "a", "--snapshot", "2026-03-01T02:00"]).code, Some(2));
}

#[test]
fn keys_with_a_lease_are_reported_or_left_out() {
    let node = Beachd::start();
    let mut native = client(&node.listen);
    native.put(b"plain", b"1").unwrap();
    let plain = node.ctl(&["export"]).ok();
    let lease = native.grant_lease(Duration::from_secs(3_600)).unwrap().id;
    native.put_with_lease(b"lock", b"me", lease).unwrap();
    let held = native.get(b"lock").unwrap().unwrap().seq.to_string();
    native.revoke_lease(lease).unwrap();

    assert_eq!(node.ctl(&["export", "--snapshot", &held, "--skip-leased"]).ok(), plain);
    let export = node.ctl(&["export", "--snapshot", &held]);
    node.ctl_with(&["import", "--skip-leased", "-"], export.stdout.as_bytes()).ok();
    assert_eq!(native.get(b"lock").unwrap(), None);

    let import = node.ctl_with(&["import", "-"], export.stdout.as_bytes());
    import.fails(1, "--drop-leases");
    assert_eq!(native.get(b"lock").unwrap(), None);
    node.ctl_with(&["import", "--drop-leases", "-"], export.stdout.as_bytes()).ok();
    assert!(native.get(b"lock").unwrap().is_some());
    export.fails(0, "have a lease");
}

#[test]
fn trimmed_history_is_reclaimed_on_all_nodes() {
    let cluster = Cluster::start_patient(3);
    // These versions need several pages, which end within the key.
    let hot = "job/".repeat(MAX_KEY_BYTES / 4);
    let mut batch = WriteBatch::new();
    (0..200).for_each(|_| batch.put(hot.as_bytes(), &[7; 1_808]).unwrap());
    let mut native = client(cluster.daemon(cluster.leader()).listen);
    native.write(&batch).unwrap();
    let last = native.put(b"k", b"v").unwrap().last_seq;
    cluster.settle();

    let usage = json_of(cluster.ctl(&["--json", "usage"]));
    assert_eq!([&usage["live_bytes"], &usage["history_bytes"]], [10_002, 1_990_000]);
    assert_eq!(usage["rewritten_keys"][0]["versions"], 200);
    assert!(usage["users"][0]["written_bytes"].as_u64() > Some(2_000_000));

    cluster.ctl(&["compact", "--all-nodes"]).ok();
    native.trim_history(last).unwrap();
    cluster.settle();
    let lines = cluster.ctl(&["--json", "compact", "--all-nodes"]).ok();
    assert_eq!(lines.lines().count(), 3);
    for line in lines.lines().map(|line| line.parse::<Value>().unwrap()) {
        assert!(line["table_bytes"].as_u64().unwrap() < 100_000, "{line}");
    }
}

#[test]
fn usage_respects_rights() {
    let dir = tempfile::tempdir().unwrap();
    let daemon = guarded(&dir.path().join("data"));
    as_user(daemon.listen, "root").put(b"secret", b"1").unwrap();
    as_user(daemon.listen, "both").put(b"his/key", b"1").unwrap();
    let usage = |user: &str, prefix: &str| {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, format!("the-secret-token-of-{user}")).unwrap();
        let (at, file) = (daemon.listen.to_string(), file.path().to_str().unwrap());
        beachctl(&["--endpoints", &at, "--user", user, "--token-file", file, "usage", prefix], b"")
    };

    let all = usage("root", "").ok();
    assert!(all.contains("secret") && all.contains("both"), "{all}");
    let own = usage("both", "his/").ok();
    assert!(own.contains("his/key") && !own.contains("secret") && !own.contains("root"), "{own}");
    for refused in [usage("both", ""), usage("writer", "his/")] {
        assert!(refused.code != Some(0) && refused.stdout.is_empty(), "{refused:?}");
    }
}

#[test]
#[ignore = "long"]
fn usage_counts_each_key_once_after_a_split() {
    let mut cluster = Cluster::at([Place::for_regions()]);
    cluster.form();
    cluster.put(b"a", b"1");
    cluster.put(b"x", b"1");
    cluster.ctl(&["region", "split", "--yes", "m"]).ok();

    assert_eq!(json_of(cluster.ctl(&["--json", "usage"]))["versions"], 2);
    assert_eq!(cluster.ctl(&["export", "--snapshot", "1s ago"]).code, Some(2));
}
