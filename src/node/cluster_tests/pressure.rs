//! Writers are slowed down for followers whose flushes and compactions lag, and for space.

use super::*;
use beachdb_base::txn::{Txn, TxnOp};
use beachdb_env::Lane;

/// Milliseconds that 2 MiB of puts take, all sent at once.
fn time_of_writes(cluster: &mut Cluster, leader: u64) -> u64 {
    let value = "v".repeat(64 << 10);
    let begun = cluster.now();
    let keys = (0..32).map(|n| format!("key-{n}"));
    let puts: Vec<_> = keys.map(|key| cluster.send_put(leader, &key, &value)).collect();
    for put in puts {
        let answer = cluster.answer(leader, put);
        assert!(matches!(answer, Response::Written { .. }), "{answer:?}");
    }
    cluster.now().since(begun) / 1_000_000
}

/// Guarantee: W12
#[test]
fn writers_are_slowed_down_for_a_majority_of_replicas_and_not_for_one_alone() {
    let small = |config: &mut NodeConfig| config.memtable_bytes = 64 << 10;
    let (mut cluster, leader) = Cluster::with_leader(3, small);
    cluster.pass(1_000);
    assert!(time_of_writes(&mut cluster, leader) < 30);
    let followers = cluster.others(leader);
    cluster.hold(followers[0], Lane::Flush, true);
    for _ in 0..2 {
        let ms = time_of_writes(&mut cluster, leader);
        assert!(ms < 30, "{ms} ms for one that is slow alone");
    }
    cluster.hold(followers[1], Lane::Flush, true);
    // 8 MiB a second, but for the first few and a burst.
    let ms = time_of_writes(&mut cluster, leader);
    assert!((80..400).contains(&ms), "{ms} ms");
    let node = cluster.node(leader);
    let now = cluster.now();
    let shown = node.engine_stats().write_pressure;
    assert!(
        shown > 0.0 && serde_json::json!(node.stats(now))["engine"]["write_pressure"] == shown,
        "{shown}"
    );
    // What one said that is not heard any more does not count for long.
    cluster.hold(followers[0], Lane::Flush, false);
    cluster.pass(1_000);
    assert!(time_of_writes(&mut cluster, leader) < 30);
    cluster.crash(followers[0], CrashKind::Process);
    cluster.pass(3_000);
    let ms = time_of_writes(&mut cluster, leader);
    assert!(ms > 80, "{ms} ms, and there is no majority without the slow one");
}

/// The write pressure that a follower reported ends with its removal from the cluster.
#[test]
#[ignore = "long"]
fn what_a_removed_follower_said_does_not_slow_down_who_is_left() {
    let small = |config: &mut NodeConfig| config.memtable_bytes = 64 << 10;
    let (mut cluster, leader) = Cluster::with_leader(2, small);
    let follower = cluster.others(leader)[0];
    cluster.hold(follower, Lane::Flush, true);
    time_of_writes(&mut cluster, leader);
    cluster.pass(100);
    assert!(time_of_writes(&mut cluster, leader) > 80);
    cluster.pass(100);
    cluster.admin(leader, Admin::Remove(NodeId(follower))).unwrap();
    cluster.pass(1_000);
    let ms = time_of_writes(&mut cluster, leader);
    assert!(ms < 30, "{ms} ms");
}

#[test]
#[ignore = "long"]
fn writers_that_outrun_the_history_are_slowed_down_and_not_refused() {
    let (mut cluster, alone) = Cluster::with_leader(1, |config| {
        config.history_ns = beachdb_base::limits::AUTO_HISTORY_NS;
        config.reserve_bytes = 8 << 20;
        config.memtable_bytes = 1 << 20;
        config.segment_bytes = 1 << 20;
        config.log_bytes_before_flush = 2 << 20;
    });
    let begins_history = vec![TxnOp::put(b"first".to_vec(), Vec::new())];
    cluster.txn(alone, &Txn { then_ops: begins_history, ..Txn::default() }).unwrap();
    cluster.shrink_disk(alone, 64 << 20);
    let overwrite = |cluster: &mut Cluster| {
        let value = "v".repeat(32 << 10);
        let puts =
            Vec::from_iter((0..16).map(|n| cluster.send_put(alone, &format!("{n}"), &value)));
        for put in puts {
            let answer = cluster.answer(alone, put);
            assert!(matches!(answer, Response::Written { .. }), "{answer:?}");
        }
    };
    let pressure = |cluster: &Cluster| cluster.node(alone).engine_stats().write_pressure;

    // The compactions are slow: they run only once a second.
    let mut most: f64 = 0.0;
    let mut next_compaction = cluster.now();
    for _ in 0..300 {
        let is_due = next_compaction <= cluster.now();
        if is_due {
            next_compaction = cluster.now().plus(1_000_000_000);
        }
        cluster.hold(alone, Lane::Compact, !is_due);
        overwrite(&mut cluster);
        cluster.pass(10);
        most = most.max(pressure(&cluster));
    }
    assert!(most > 0.0 && cluster.node(alone).engine_stats().stalls.space_ms > 0);

    cluster.hold(alone, Lane::Compact, false);
    cluster.pass(30_000);
    assert_eq!(pressure(&cluster), 0.0, "it ends with its cause");
}
