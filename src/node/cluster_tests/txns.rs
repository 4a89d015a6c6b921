//! Transactions among several nodes: all of them choose the same branches, whatever they have in
//! memory.

use super::*;
use crate::SliceRange;
use crate::testing::TxnSource;
use crate::testing::txn_model::{Keys, TxnModel};
use beachdb_base::batch::WriteBatch;
use beachdb_base::region::KeysChange;
use beachdb_base::txn::{OpResult, Txn, TxnOp, TxnResult};
use beachdb_store::features::FEATURE_LEASES;
use beachdb_store::kv::VersionedSlice;

impl Cluster {
    pub(super) fn txn(&mut self, node: u64, txn: &Txn) -> Result<TxnResult, ErrorReply> {
        self.ask_txn(node, &WriteBatch::txn(txn).unwrap())
    }

    pub(super) fn large_txn(&mut self, node: u64, txn: &Txn) -> Result<TxnResult, ErrorReply> {
        self.ask_txn(node, &WriteBatch::large_txn(txn).unwrap())
    }

    fn ask_txn(&mut self, node: u64, batch: &WriteBatch) -> Result<TxnResult, ErrorReply> {
        match self.ask(node, txn_request(batch)) {
            Response::Txn(result) => Ok(result),
            Response::Error(error) => Err(error),
            other => panic!("{other:?}"),
        }
    }

    /// The keys of a range, as this node has them.
    pub(super) fn versions(&self, node: u64, start: &str, end: &str) -> VersionedSlice {
        let node = self.node(node);
        let range = SliceRange {
            start: start.as_bytes(),
            end: Some(end.as_bytes()),
            limit: 1_000,
            max_bytes: 1 << 20,
            keys_only: false,
            reverse: false,
            at: node.last_seq(),
            cached: 0,
        };
        node.machine().scan_versioned(&range).unwrap().wait().unwrap()
    }

    /// The keys that transactions change.
    fn txn_keys(&self, node: u64) -> Keys {
        let slice = self.versions(node, "txn-", "txn.");
        let entry = |entry: beachdb_base::txn::Entry| {
            (entry.key.to_vec(), (entry.key_version(), entry.value.to_vec()))
        };
        slice.entries.into_iter().map(entry).collect()
    }

    /// Random transactions and plain writes at the leader, whose results must be those of the
    /// model.
    fn run_txns(&mut self, source: &mut TxnSource, model: &mut TxnModel, count: usize) {
        for _ in 0..count {
            let leader = self.elect();
            let txn = source.txn(self.node(leader).last_seq());
            let send = if source.below(2) == 0 { Self::txn } else { Self::large_txn };
            match send(self, leader, &txn) {
                Ok(result) => assert_eq!(result, model.txn(&txn, result.seq), "{txn:?}"),
                Err(error) if error.code == ErrorCode::Busy => self.pass(100),
                Err(error) => panic!("{error:?}"),
            }
            if source.below(4) == 0 {
                let key = source.key();
                let value = source.value();
                let mut batch = WriteBatch::new();
                match source.below(3) {
                    0 => batch.delete(&key).unwrap(),
                    _ => batch.put(&key, &value).unwrap(),
                }
                let is_put = batch.as_bytes()[24] == beachdb_base::batch::kind::PUT;
                let response = self.ask(leader, write_request(&batch));
                if let Response::Written { last_seq, .. } = response {
                    model.write(&key, is_put.then_some(&value[..]), last_seq);
                }
            }
        }
    }
}

/// Memtables and a cache so small that the answers are in memory on one node and on the disk of
/// another.
fn small(config: &mut NodeConfig) {
    tiny(config);
    config.memtable_bytes = (4 << 10) << (config.node_id.0 % 3);
    config.cache_bytes = 0;
}

/// Guarantee: W4, A3
#[test]
fn txn_branches_are_the_same_on_every_node_and_after_restarts() {
    for seed in beachdb_env::sim::sweep(0..4) {
        let mut cluster = Cluster::seeded(seed, 3, small);
        let mut source = TxnSource::new(seed);
        let mut model = TxnModel::default();
        cluster.elect();
        for round in 0..6 {
            cluster.run_txns(&mut source, &mut model, 60);
            cluster.same_state();
            for node in 1..=3 {
                assert_eq!(cluster.txn_keys(node), model.keys, "seed {seed}, node {node}");
            }
            let node = 1 + round % 3;
            let kind = if round % 2 == 0 { CrashKind::PowerLoss } else { CrashKind::Process };
            cluster.crash(node, kind);
            cluster.elect_without(node);
            cluster.run_txns(&mut source, &mut model, 10);
            cluster.restart(node);
            cluster.pass(2_000);
        }
        cluster.same_state();
        for node in 1..=3 {
            assert_eq!(cluster.txn_keys(node), model.keys, "seed {seed}, node {node}");
        }
    }
}

#[test]
fn versions_come_with_a_snapshot() {
    let (mut cluster, leader) = Cluster::with_leader(3, tiny);
    let follower = cluster.another(leader);
    let mut source = TxnSource::new(7);
    let mut model = TxnModel::default();
    cluster.run_txns(&mut source, &mut model, 60);
    crash_and_outgrow(&mut cluster, leader, follower);
    cluster.restart(follower);
    cluster.run_until(20_000, |c| c.installed(follower) == 1);
    cluster.pass(3_000);
    assert_eq!(cluster.txn_keys(follower), model.keys);
    cluster.admin(leader, Admin::Transfer(Some(NodeId(follower)))).unwrap();
    cluster.run_until(5_000, |c| c.leaders() == [follower]);
    cluster.run_txns(&mut source, &mut model, 60);
    cluster.same_state();
    assert_eq!(cluster.txn_keys(leader), model.keys);
}

/// A node that cannot read what a transaction compares stops there, and continues when it can.
#[test]
fn txn_that_cannot_be_judged_stops_apply_until_the_disk_works() {
    let (mut cluster, alone) = Cluster::with_leader(1, |config| config.cache_bytes = 0);
    cluster.put(alone, "txn-a", "1");
    cluster.driver(alone).node.machine_mut().freeze();
    cluster.settle();
    cluster.break_tables(alone, true);
    let batch = WriteBatch::txn(&Txn {
        then_ops: vec![TxnOp::put(b"txn-a".to_vec(), b"2".to_vec())],
        ..Txn::default()
    });
    let batch = batch.unwrap();
    let txn = cluster.send(alone, txn_request(&batch));
    cluster.run_until(1_000, |c| !c.node(alone).is_ready());
    let reason = cluster.node(alone).status(Nanos(0)).not_ready_reason.unwrap();
    assert!(reason.contains("cannot read the keys for entry"), "{reason}");
    cluster.break_tables(alone, false);
    cluster.run_until(3_000, |c| c.node(alone).is_ready());
    let Response::Txn(result) = cluster.answer(alone, txn) else { panic!() };
    assert!(result.succeeded);
    assert_eq!(cluster.txn_keys(alone)[&b"txn-a"[..]].0.version, 3);
}

fn delete_each(start: &str, end: &str) -> TxnOp {
    TxnOp::DeleteEach { start: start.into(), end: end.into() }
}

fn deleted(counts: &[u64]) -> Vec<OpResult> {
    counts.iter().map(|count| OpResult::Deleted { count: *count }).collect()
}

#[test]
fn large_txn_counts_each_key_once() {
    let (mut cluster, leader) = Cluster::with_leader(3, tiny);
    let follower = cluster.another(leader);
    (0..9).for_each(|n| cluster.put(leader, &format!("txn-{n}"), "v"));
    let then_ops = vec![
        delete_each("txn-8", "txn-9"),
        TxnOp::Delete { key: "txn-3".into() },
        delete_each("txn-1", "txn-6"),
        delete_each("txn-5", "txn-9"),
        TxnOp::Delete { key: "txn-2".into() },
    ];
    let txn = Txn { then_ops, ..Txn::default() };
    let mut batch = WriteBatch::large_txn(&txn).unwrap();
    batch.set_client(cluster.register(leader), 1, 1);
    let first = cluster.ask_txn(leader, &batch).unwrap();
    assert_eq!(first.ops, deleted(&[1, 1, 4, 2, 0]));
    assert_eq!(cluster.node(leader).machine().range_deletes(), 3, "1..3, 3..6, and 6..8");

    cluster.pass(500);
    cluster.crash(follower, CrashKind::PowerLoss);
    cluster.restart(follower);
    cluster.pass(2_000);
    assert_eq!(cluster.ask_txn(leader, &batch).unwrap(), first, "a retry");
    assert_eq!(cluster.txn_keys(follower).into_keys().collect::<Vec<_>>(), [b"txn-0"]);

    let last = cluster.node(leader).last_seq();
    let empty = cluster.large_txn(leader, &txn).unwrap();
    assert_eq!((empty.seq, empty.ops), (last, deleted(&[0; 5])));
    cluster.same_state();
}

/// Only the node with the client has the reads that the log entry omits.
#[test]
#[ignore = "long"]
fn txn_range_check_is_the_same_on_every_replica() {
    let put = |key| TxnOp::put(key, "v");
    let read = |key| TxnOp::read(key, None, 0);
    let nested = |op| TxnOp::Txn(Txn { then_ops: vec![op], ..Txn::default() });
    let historical_read = TxnOp::Read {
        start: "z".into(),
        end: None,
        limit: 0,
        keys_only: false,
        count: false,
        snapshot: SequenceNumber(1),
    };
    let cases = [
        ([read("z"), put("txn-a")], ErrorCode::CrossRegion, Outcome::Applied),
        ([put("txn-a"), nested(read("z"))], ErrorCode::CrossRegion, Outcome::Applied),
        // The first key of the entry selects the error.
        ([read("txn-a"), put("z")], ErrorCode::Moved, Outcome::NotApplied),
        // A historical read is part of the entry.
        ([put("txn-a"), historical_read], ErrorCode::CrossRegion, Outcome::NotApplied),
    ];

    for (ops, code, effect) in cases {
        for is_forwarded in [false, true] {
            let (mut cluster, leader) = Cluster::with_leader(3, |_| {});
            let origin = if is_forwarded { cluster.another(leader) } else { leader };
            cluster.same_state();

            // The region loses "z" after the transaction is admitted, and before it is applied.
            let shrink = WriteBatch::keys(&KeysChange::Shrink("x".into()));
            let propose = beachdb_raft::Event::Propose(vec![shrink.into_bytes().into()]);
            let now = cluster.now();
            let replica = &mut cluster.driver(leader).node.cx.replica;
            assert!(matches!(replica.step_raft(now, propose, &mut Vec::new()).answer, Ok(Some(_))));
            let txn = Txn { then_ops: ops.to_vec(), ..Txn::default() };
            let error = cluster.txn(origin, &txn).unwrap_err();

            cluster.same_state();
            assert_eq!((error.code, error.effect), (code, effect), "{txn:?}");
            assert_eq!(cluster.txn_keys(origin).is_empty(), effect == Outcome::NotApplied);
        }
    }
}

/// Earlier versions record the feature too, and all replicas must have the same rows.
#[test]
fn refused_txn_records_its_use_of_leases() {
    let (mut cluster, alone) = Cluster::with_leader(1, |_| {});
    let features = |cluster: &Cluster| cluster.node(alone).cx.replica.rows().features();
    assert_eq!(features(&cluster) & FEATURE_LEASES, 0);

    let update = TxnOp::Update { key: "missing".into(), value: None, lease: None };
    let refused = cluster.txn(alone, &Txn { then_ops: vec![update], ..Txn::default() });
    assert_eq!(refused.unwrap_err().code, ErrorCode::KeyNotFound);
    assert_ne!(features(&cluster) & FEATURE_LEASES, 0);
}

#[test]
fn alarm_stops_only_txns_with_puts() {
    let (mut cluster, alone) = Cluster::with_leader(1, |_| {});
    let alarm = beachdb_base::access::AccessChange::Alarm { member: 0, on: true };
    assert_eq!(users::code(&users::change(&mut cluster, alone, users::ROOT, &alarm)), None);

    let mut txn = Txn { then_ops: vec![delete_each("a", "b")], ..Txn::default() };
    assert!(cluster.txn(alone, &txn).is_ok());
    txn.else_ops.push(TxnOp::put("k", "v"));
    assert_eq!(cluster.txn(alone, &txn).unwrap_err().code, ErrorCode::NoSpace);
}
