//! The versions of plain puts, small range deletes, and how their rules begin.

use super::*;
use beachdb_base::batch::WriteBatch;
use beachdb_base::limits::{AUTO_HISTORY_NS, MAX_RANGE_DELETES};
use beachdb_base::txn::{Compare, CompareIs, CompareTarget, Txn, TxnOp};

impl Cluster {
    fn version(&self, node: u64, key: &str) -> u64 {
        self.versions(node, key, &format!("{key}\0")).entries[0].version
    }

    fn delete_prefix(&mut self, node: u64, prefix: &str) {
        let mut batch = WriteBatch::new();
        batch.delete_range(prefix.as_bytes(), format!("{prefix}~").as_bytes()).unwrap();
        let origin = self.send_batch(node, &batch);
        assert!(matches!(self.answer(node, origin), Response::Written { .. }));
    }

    fn range_deletes(&self, node: u64) -> usize {
        self.node(node).machine().range_deletes()
    }

    fn put_many(&mut self, node: u64, prefix: &str, count: usize) {
        let mut batch = WriteBatch::new();
        (0..count).for_each(|n| batch.put(format!("{prefix}{n}").as_bytes(), b"").unwrap());
        let origin = self.send_batch(node, &batch);
        assert!(matches!(self.answer(node, origin), Response::Written { .. }));
    }
}

fn put_if_version(version: u64) -> Txn {
    let target = CompareTarget::Version(version);
    let compare = Compare { start: b"k".into(), end: None, target, is: CompareIs::Equal };
    Txn { compares: vec![compare], then_ops: vec![TxnOp::put(*b"k", *b"t")], else_ops: Vec::new() }
}

/// Guarantee: A7
#[test]
fn no_version_compare_passes_after_a_plain_put() {
    let (mut cluster, leader) = Cluster::with_leader(3, |_| {});
    assert!(cluster.txn(leader, &put_if_version(0)).unwrap().succeeded);
    let mut seen = vec![1];
    for _ in 0..3 {
        cluster.put(cluster.another(leader), "k", "plain");
        for old in &seen {
            assert!(!cluster.txn(leader, &put_if_version(*old)).unwrap().succeeded, "{old}");
        }
        let version = cluster.version(leader, "k");
        assert!(cluster.txn(leader, &put_if_version(version)).unwrap().succeeded);
        seen.extend([version, version + 1]);
    }
}

/// Guarantee: N8
#[test]
fn rules_begin_without_a_member_and_leave_old_versions_unchanged() {
    let (mut cluster, leader) =
        Cluster::created_with(WriteBatch::creation_with_timeline, 3, |_| {});
    cluster.keep_old_rules(leader, true);
    cluster.put(leader, "before", "");
    cluster.delete_prefix(leader, "gone/");
    assert_eq!(cluster.range_deletes(leader), 1);

    // The next leader has never reached the missing member.
    let missing = cluster.another(leader);
    (1..=3).for_each(|node| cluster.crash(node, CrashKind::Process));
    (1..=3).filter(|node| *node != missing).for_each(|node| cluster.restart(node));
    let leader = cluster.elect();
    cluster.put(leader, "after", "");
    cluster.delete_prefix(leader, "gone/");
    let seq = cluster.node(leader).last_seq().0 - 1;
    cluster.restart(missing);
    cluster.pass(1_000);
    for node in 1..=3 {
        assert_eq!(["before", "after"].map(|key| cluster.version(node, key)), [1, seq]);
        assert_eq!(cluster.range_deletes(node), 1);
    }
}

#[test]
fn small_deletes_keep_the_history() {
    let (mut cluster, node) = Cluster::with_leader(1, |config| config.history_ns = AUTO_HISTORY_NS);
    cluster.put(node, "kept", "old");
    let snapshot = cluster.node(node).last_seq();
    cluster.put(node, "kept", "new");
    for n in 0..MAX_RANGE_DELETES {
        cluster.put(node, &format!("job/{n}/a"), "");
        cluster.delete_prefix(node, &format!("job/{n}/"));
        cluster.pass(10);
    }
    let old = cluster.ask(node, Request::Get { key: b"kept", snapshot });
    assert_eq!(value_of(old).as_deref(), Some("old"));
    assert!(cluster.node(node).status(Nanos(0)).history_cut.is_none());
}

#[test]
fn range_of_1_000_keys_is_small() {
    let (mut cluster, node) = Cluster::with_leader(1, |_| {});
    for (keys, range_deletes) in [(1_000, 0), (1_001, 1)] {
        cluster.put_many(node, "k/", keys);
        let before = cluster.node(node).last_seq();
        cluster.delete_prefix(node, "k/");
        assert_eq!(cluster.node(node).last_seq(), before.next());
        assert_eq!(cluster.range_deletes(node), range_deletes);
        assert_eq!(cluster.get(node, "k/999"), None);
    }
}

/// Guarantee: X1
#[test]
fn small_delete_succeeds_over_unreadable_tables() {
    let (mut cluster, node) = Cluster::with_leader(1, tiny);
    (0..200).for_each(|n| cluster.put(node, &format!("k/{n}"), &"v".repeat(500)));
    cluster.crash(node, CrashKind::Process);
    cluster.restart(node);
    cluster.elect();
    cluster.break_tables(node, true);
    cluster.delete_prefix(node, "k/");
    assert_eq!(cluster.range_deletes(node), 1);
    cluster.break_tables(node, false);
    assert_eq!(cluster.get(node, "k/0"), None);
}

#[test]
fn early_cut_of_the_history_is_reported() {
    let (mut cluster, node) = Cluster::created_with(WriteBatch::creation_with_timeline, 2, |_| {});
    cluster.keep_old_rules(node, true);
    for n in 0..MAX_RANGE_DELETES / 2 {
        cluster.delete_prefix(node, &format!("job/{n}/"));
    }
    cluster.pass(3_000);
    let cut = cluster.node(node).status(Nanos(0)).history_cut.unwrap();
    assert_eq!(serde_json::to_value(cut).unwrap()["reason"], "range_deletes");
}

#[test]
fn deletes_of_an_empty_range_with_a_long_past_keep_the_history() {
    let (mut cluster, node) = Cluster::with_leader(1, |config| config.memtable_bytes = 64 << 20);
    cluster.put_many(node, "k/", 80_000);
    for _ in 0..20 {
        cluster.delete_prefix(node, "k/");
        cluster.pass(10);
    }
    assert_eq!(cluster.range_deletes(node), 2);
}

#[test]
fn retry_over_unreadable_tables_stops_no_other_write() {
    let (mut cluster, node) = Cluster::with_leader(1, |config| {
        tiny(config);
        config.cache_bytes = 0;
    });
    let session = cluster.register(node);
    let mut batch = put_batch("k", "v");
    batch.set_client(session, 1, 1);
    let send = |cluster: &mut Cluster| {
        let origin = cluster.send_batch(node, &batch);
        cluster.answer(node, origin)
    };
    let first = send(&mut cluster);
    (0..200).for_each(|n| cluster.put(node, &format!("k/{n}"), &"v".repeat(500)));
    cluster.break_tables(node, true);

    let refusal = error(Some(send(&mut cluster)));
    assert_eq!(
        (refusal.code, refusal.effect),
        (ErrorCode::ReadError, beachdb_proto::Effect::Unknown)
    );
    cluster.put(node, "other", "v");
    cluster.break_tables(node, false);
    cluster.run_until(10_000, |cluster| !cluster.node(node).is_read_only());
    assert_eq!(send(&mut cluster), first);
}
