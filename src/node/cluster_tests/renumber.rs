//! After a recovery, no key has a number that the lost majority gave to a different write.

use super::*;
use beachdb_base::batch::WriteBatch;
use beachdb_base::conditions::Expect;
use beachdb_base::limits::RECOVERED_SEQ_STEP;
use beachdb_base::txn::{Compare, Entry, Txn, TxnOp};
use beachdb_base::{LeaseId, RegionId};
use beachdb_proto::{LeaseRequest, RegionRequest};
use beachdb_raft::LogView;

fn put_txn(key: &str, value: &str, lease: LeaseId) -> Txn {
    let put = TxnOp::Put { key: key.into(), value: value.into(), lease };
    Txn { then_ops: vec![put], ..Txn::default() }
}

/// The key, and whether a transaction has written it.
fn stored(cluster: &Cluster, node: u64, key: &str) -> (Entry, bool) {
    let mut slice = cluster.versions(node, key, &format!("{key}\0"));
    (slice.entries.remove(0), slice.has_txn_keys)
}

fn recover(cluster: &mut Cluster, node: u64) {
    cluster.settle();
    for node in cluster.others(0) {
        cluster.crash(node, CrashKind::PowerLoss);
    }
    cluster.recover(node, 5).unwrap();
    cluster.restart(node);
    cluster.elect();
}

/// Guarantee: B3
#[test]
fn only_uncommitted_numbers_change() {
    let (mut cluster, leader) = Cluster::with_leader(3, tiny);
    let lease = cluster.grant(leader, 600_000);
    for key in ["held", "updated"] {
        cluster.txn(leader, &put_txn(key, "committed", lease)).unwrap();
    }
    let written = cluster.node(leader).applied();
    outgrow(&mut cluster, leader, written);
    let [held, updated] = ["held", "updated"].map(|key| stored(&cluster, leader, key).0);

    cluster.cut_off(leader);
    let if_free = vec![Compare::of(b"held", Expect::Absent)];
    let fails = Txn { compares: if_free, ..put_txn("held", "tail", lease) };
    let succeed = ["updated", "z-first", "a-second"].map(|key| put_txn(key, "tail", lease));
    for txn in succeed.iter().chain([&fails]) {
        cluster.send(leader, txn_request(&WriteBatch::txn(txn).unwrap()));
    }
    for key in [&b"plain"[..], b"held"] {
        let mut batch = WriteBatch::new();
        batch.require(key, Expect::Absent).unwrap();
        batch.put(key, b"tail").unwrap();
        cluster.send_batch(leader, &batch);
    }
    recover(&mut cluster, leader);

    assert_eq!(stored(&cluster, leader, "held").0, held);
    let renumbered = |key, lease| {
        let (entry, is_of_txn) = stored(&cluster, leader, key);
        assert!(entry.modified.0 > RECOVERED_SEQ_STEP, "{entry:?}");
        assert_eq!((&entry.value[..], entry.lease), (&b"tail"[..], lease), "{key}");
        assert_eq!(is_of_txn, key != "plain", "{key}");
        entry.created.0
    };
    assert_eq!(renumbered("updated", lease), updated.created.0);
    assert!(RECOVERED_SEQ_STEP < renumbered("plain", LeaseId::ZERO));
    assert!(RECOVERED_SEQ_STEP < renumbered("z-first", lease));
    assert!(renumbered("z-first", lease) < renumbered("a-second", lease));

    cluster.ask(leader, Request::Lease(LeaseRequest::Revoke(lease)));
    assert_eq!(cluster.get(leader, "z-first"), None);
}

#[test]
fn only_voter_keeps_its_numbers() {
    let (mut cluster, node) = Cluster::with_leader(1, |_| {});
    cluster.put(node, "last", "1");
    let before = stored(&cluster, node, "last");

    recover(&mut cluster, node);
    assert_eq!(stored(&cluster, node, "last"), before);
}

/// Guarantee: B3
#[test]
fn split_waits_for_earlier_writes() {
    let (mut cluster, leader) = Cluster::with_leader(3, |config| {
        config.client_address = format!("node{}:7400", config.node_id);
        config.peer_address = format!("node{}:7401", config.node_id);
    });
    cluster.put(leader, "a", "1");
    cluster.cut_off(leader);
    let earlier = cluster.send_put(leader, "moves", "1");
    cluster.settle();
    let last = cluster.node(leader).log().last();

    let split = RegionRequest::Split { key: b"m", child: RegionId(2), leader: NodeId::ZERO };
    let split = wire(&mut cluster, leader, AdminRequest::Region(split));
    cluster.pass(30);
    let later = cluster.send_put(leader, "b", "1");
    cluster.pass(10);
    assert_eq!(cluster.node(leader).log().last(), last);

    cluster.heal();
    let indexes = [earlier, split, later].map(|sent| done(Some(cluster.answer(leader, sent))));
    assert!(indexes.is_sorted(), "{indexes:?}");
}
