//! Range deletes on a replica that compacts more slowly than the leader, whose own are all that it
//! looks at.

use super::*;
use beachdb_base::batch::WriteBatch;
use beachdb_base::limits::{
    MAX_APPLIED_RANGE_DELETES, MAX_BATCH_RANGE_DELETES, MAX_STORED_RANGE_DELETES,
};
use beachdb_raft::LogView;

/// A write that is taken as soon as the leader has room.
fn write(cluster: &mut Cluster, leader: u64, batch: &WriteBatch) {
    loop {
        match cluster.ask(leader, write_request(batch)) {
            Response::Written { .. } => return,
            Response::Error(e) if e.code == ErrorCode::Busy => cluster.pass(10),
            other => panic!("{other:?}"),
        }
    }
}

/// The `n`-th batch of range deletes, of which none covers another.
fn range_deletes(n: usize) -> WriteBatch {
    let mut batch = WriteBatch::new();
    for n in n * MAX_BATCH_RANGE_DELETES..(n + 1) * MAX_BATCH_RANGE_DELETES {
        let start = format!("key-{n:05}");
        let end = format!("key-{n:05}~");
        batch.delete_range(start.as_bytes(), end.as_bytes()).unwrap();
    }
    batch
}

/// A replica that cannot compact stops applying at the limit for range deletes. It waits even as
/// leader, and reports that it is not ready.
/// Guarantee: X2
#[test]
#[ignore = "long"]
fn a_follower_that_cannot_compact_waits_with_range_deletes_and_goes_on_when_it_can() {
    let (mut cluster, leader) = Cluster::upgraded(3, tiny);
    let slow = cluster.others(leader)[0];
    let other = cluster.others(leader)[1];
    // Under the old rules, small ranges do not become tombstones.
    cluster.keep_old_rules(leader, true);
    // One table, in whose range all of them lie.
    let mut ends = WriteBatch::new();
    ends.put(b"key-", b"first").unwrap();
    ends.put(b"key.", b"last").unwrap();
    write(&mut cluster, leader, &ends);
    cluster.pass(1_000);
    cluster.hold(slow, beachdb_env::Lane::Compact, true);
    // More than a manifest takes.
    for n in 0..=MAX_STORED_RANGE_DELETES / MAX_BATCH_RANGE_DELETES {
        write(&mut cluster, leader, &range_deletes(n));
    }
    let waits = |cluster: &Cluster| {
        let node = cluster.node(slow);
        let live = node.machine().range_deletes();
        let most = MAX_APPLIED_RANGE_DELETES + MAX_BATCH_RANGE_DELETES;
        assert!(node.applied() < node.raft().commit() && live <= most, "{live} are live");
    };
    cluster.pass(2_000);
    waits(&cluster);
    // Who lacks the last write is not elected.
    cluster.cut_off(other);
    cluster.put(leader, "last", "1");
    cluster.heal();
    cluster.crash(leader, CrashKind::Process);
    cluster.run_until(20_000, |c| c.leaders() == [slow]);
    cluster.pass(1_000);
    waits(&cluster);
    let reason = cluster.node(slow).status(Nanos(0)).not_ready_reason;
    assert!(!cluster.node(slow).is_ready() && reason.unwrap().contains("range deletes"));
    cluster.hold(slow, beachdb_env::Lane::Compact, false);
    cluster.pass(5_000);
    cluster.same_state();
}

/// Several leaders may have admitted range deletes that were never applied. The floor that ends
/// their history is a later entry.
#[test]
fn history_does_not_stop_apply_at_the_limit_for_range_deletes() {
    let (mut cluster, alone) = Cluster::with_leader(1, tiny);
    let watch = Request::Watch {
        from: SequenceNumber::ZERO,
        wait_ms: 0,
        max_bytes: 0,
        start: b"",
        end: b"",
    };
    assert!(matches!(cluster.ask(alone, watch), Response::Changes { .. }));
    cluster.put(alone, "key-00000", "old");
    let old = cluster.node(alone).last_seq();
    let batches = 2 * MAX_APPLIED_RANGE_DELETES / MAX_BATCH_RANGE_DELETES;
    let batches = (0..batches).map(|n| range_deletes(n).into_bytes().into()).collect();
    let now = cluster.now();
    let mut out = Vec::new();
    let node = &mut cluster.driver(alone).node;
    let stepped = node.cx.replica.step_raft(now, beachdb_raft::Event::Propose(batches), &mut out);
    assert!(out.is_empty() && matches!(stepped.answer, Ok(Some(_))));
    let last = node.log().last().0;
    cluster.pass(60_000);
    let applied = cluster.node(alone).applied();
    assert!(applied >= last, "{applied} of {last}");
    let get = Request::Get { key: b"key-00000", snapshot: old };
    assert_eq!(error(Some(cluster.ask(alone, get))).code, ErrorCode::SnapshotTooOld);
}
