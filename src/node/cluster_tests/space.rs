//! Disks that are full on some of the nodes, or damaged.

use super::*;
use beachdb_base::access::{AccessChange, Secret};
use beachdb_base::batch::WriteBatch;
use beachdb_base::conditions::Expect;
use beachdb_base::limits::MAX_SCAN_ENTRIES;
use beachdb_base::txn::{OpResult, Txn, TxnOp};
use beachdb_env::Lane;
use beachdb_raft::LogView;
use beachdb_raft::message::Body;

/// Anything less than this is low. It is more than the log can give up.
pub fn with_reserve(config: &mut NodeConfig) {
    config.reserve_bytes = 8 << 20;
}

fn is_read_only(cluster: &Cluster, node: u64) -> bool {
    cluster.node(node).status(Nanos(0)).read_only.is_some()
}

/// Whom this leader would ask first to lead, and the other one of three.
fn successors(cluster: &Cluster, leader: u64) -> (u64, u64) {
    let others = cluster.others(leader);
    let next = *others.iter().find(|node| **node > leader).unwrap_or(&others[0]);
    (next, *others.iter().find(|node| **node != next).expect("three nodes"))
}

/// Guarantee: F4
#[test]
fn a_leader_without_space_hands_over_to_the_voter_that_has_some() {
    let (mut cluster, old) = Cluster::with_leader(3, with_reserve);
    cluster.put(old, "a", "1");
    let (full, roomy) = successors(&cluster, old);
    cluster.fill_disk(full, true);
    cluster.run_until(2_000, |c| is_read_only(c, full));
    cluster.fill_disk(old, true);
    cluster.run_until(2_000, |c| is_read_only(c, old));
    let refused = cluster.send_put(old, "b", "1");
    let refused = error(cluster.reply(old, refused));
    assert_eq!((refused.code, refused.effect), (ErrorCode::NoSpace, Outcome::NotApplied));
    cluster.run_until(12_000, |c| c.leaders() == [roomy] && c.node(roomy).is_ready());
    cluster.put(roomy, "b", "1");
    // There it stays, and everybody has what is written as long as their logs have room.
    cluster.pass(30_000);
    assert_eq!(cluster.leaders(), [roomy]);
    assert_eq!(cluster.get(old, "b").as_deref(), Some("1"));
    // With space the old one may lead again.
    cluster.fill_disk(old, false);
    cluster.run_until(2_000, |c| !is_read_only(c, old));
    cluster.admin(roomy, Admin::Transfer(Some(NodeId(old)))).expect("it takes the lead");
    assert_eq!(cluster.elect(), old);
    cluster.put(old, "c", "1");
    cluster.same_state();
}

/// Guarantee: F4
#[test]
#[ignore = "long"]
fn when_all_disks_are_full_nobody_is_elected_for_it_and_the_first_with_space_leads() {
    let (mut cluster, leader) = Cluster::with_leader(3, with_reserve);
    cluster.put(leader, "a", "1");
    (1..=3).for_each(|node| cluster.fill_disk(node, true));
    cluster.run_until(2_000, |c| (1..=3).all(|node| is_read_only(c, node)));
    let term = cluster.node(leader).raft().term();
    cluster.pass(60_000);
    assert_eq!(cluster.leaders(), [leader]);
    assert_eq!(cluster.node(leader).raft().term(), term, "nobody campaigns");
    let put = cluster.send_put(leader, "b", "1");
    assert_eq!(error(cluster.reply(leader, put)).code, ErrorCode::NoSpace);
    assert_eq!(cluster.get(leader, "a").as_deref(), Some("1"));
    for first in cluster.others(leader) {
        cluster.fill_disk(first, false);
        cluster.run_until(15_000, |c| c.leaders() == [first] && c.node(first).is_ready());
        cluster.put(first, "b", "1");
        cluster.fill_disk(first, true);
        cluster.run_until(2_000, |c| is_read_only(c, first));
    }
    (1..=3).for_each(|node| cluster.fill_disk(node, false));
    cluster.same_state();
}

/// A full disk still accepts new sessions and changes of users, because a client may need them
/// before it can delete.
/// Guarantee: F2
#[test]
fn sessions_begin_and_users_change_on_a_full_disk() {
    let (mut cluster, alone) = Cluster::with_leader(1, with_reserve);
    cluster.fill_disk(alone, true);
    cluster.run_until(2_000, |c| is_read_only(c, alone));
    cluster.register(alone);
    let change = AccessChange::Require(false).encode();
    let change = Request::Admin(AdminRequest::Access(Secret(&change)));
    done(Some(cluster.ask(alone, change)));
}

/// A node with a full log may use its reserve while no node leads, because a candidate must write
/// its last entries.
/// Guarantee: F4
#[test]
fn nodes_whose_logs_are_full_elect_one_of_them_when_the_leader_is_lost() {
    let (mut cluster, old) = Cluster::with_leader(3, |config| config.segment_bytes = 64 << 10);
    cluster.put(old, "a", "1");
    cluster.pass(500);
    let full = cluster.others(old);
    full.iter().for_each(|node| cluster.fill_disk(*node, true));
    for n in 0..200 {
        cluster.send_put(old, &format!("key-{n}"), &"x".repeat(1_000));
    }
    assert!(full.iter().all(|node| cluster.node(*node).cx.replica.space.log_is_full()));
    cluster.crash(old, CrashKind::PowerLoss);
    let new = cluster.elect();
    assert_eq!(cluster.get(new, "a").as_deref(), Some("1"));
    let delete = cluster.send_delete(new, "a");
    let deleted = cluster.answer(new, delete);
    assert!(matches!(deleted, Response::Written { .. }), "{deleted:?}");
}

/// A disk of 2.5 MiB holds as many memtables as one of 160 MiB with memtables of 4 MiB.
const SMALL_DISK_BYTES: u64 = 2_560 << 10;

/// A cluster with a history, whose sizes are in proportion to [`SMALL_DISK_BYTES`].
fn with_history(nodes: u64) -> (Cluster, u64) {
    let (mut cluster, leader) = Cluster::with_leader(nodes, |config| {
        config.memtable_bytes = 64 << 10;
        config.segment_bytes = 64 << 10;
        config.reserve_bytes = 512 << 10;
    });
    let put = TxnOp::put(b"first".to_vec(), b"1".to_vec());
    cluster.txn(leader, &Txn { then_ops: vec![put], ..Txn::default() }).unwrap();
    (cluster, leader)
}

/// Puts a value through whichever node leads. Fails if that is refused for 20 s.
fn put_patiently(cluster: &mut Cluster, key: &str, value: &str) {
    for _ in 0..200 {
        let leader = cluster.elect();
        let put = cluster.send_put(leader, key, value);
        if matches!(cluster.answer(leader, put), Response::Written { .. }) {
            return cluster.pass(10);
        }
        cluster.pass(100);
    }
    panic!("puts stay refused: {:#?}", cluster.node(1).status(cluster.now()));
}

/// Guarantee: F6
#[test]
#[ignore = "long"]
fn history_never_fills_a_disk_for_good() {
    for (nodes, keys, value_bytes) in
        [(1, 10, 8_000), (1, 1, 30_000), (1, 250, 3_000), (3, 10, 8_000)]
    {
        let (mut cluster, _) = with_history(nodes);
        (1..=nodes).for_each(|node| cluster.shrink_disk(node, SMALL_DISK_BYTES));
        let value = "x".repeat(value_bytes);
        for n in 0..3 * SMALL_DISK_BYTES as usize / value_bytes {
            put_patiently(&mut cluster, &format!("key-{}", n % keys), &value);
        }
        cluster.run_until(20_000, |c| (1..=nodes).all(|node| !is_read_only(c, node)));
        cluster.same_state();
    }
}

/// Guarantee: F6
#[test]
#[ignore = "long"]
fn full_follower_drops_its_own_history() {
    let (mut cluster, leader) = with_history(3);
    let follower = cluster.another(leader);
    let first = cluster.node(leader).last_seq();
    cluster.shrink_disk(follower, SMALL_DISK_BYTES);
    for n in 0..1_000 {
        put_patiently(&mut cluster, &format!("key-{}", n % 10), &"x".repeat(8_000));
    }
    cluster.run_until(20_000, |c| !is_read_only(c, follower));
    cluster.same_state();
    let [kept, dropped] = [leader, follower]
        .map(|node| cluster.ask(node, Request::Get { key: b"first", snapshot: first }));
    assert!(matches!(kept, Response::Value { .. }), "{kept:?}");
    assert_eq!(error(Some(dropped)).code, ErrorCode::SnapshotTooOld);
}

/// Guarantee: F6
#[test]
#[ignore = "long"]
fn paged_read_never_fills_a_disk_for_good() {
    let (mut cluster, node) = with_history(1);
    let mut batch = WriteBatch::new();
    (0..=MAX_SCAN_ENTRIES).for_each(|n| batch.put(n.to_string().as_bytes(), b"").unwrap());
    cluster.send_batch(node, &batch);
    cluster.pass(1_000);

    // The reply is full, so its state stays pinned.
    let (start, end, snapshot) = (b"0".to_vec(), Some(b"a".to_vec()), SequenceNumber::ZERO);
    let read = TxnOp::Read { start, end, limit: 0, keys_only: true, count: false, snapshot };
    let page = cluster.txn(node, &Txn { then_ops: vec![read], ..Txn::default() }).unwrap();
    assert!(matches!(page.ops[..], [OpResult::Read { more: true, .. }]));

    cluster.shrink_disk(node, SMALL_DISK_BYTES);
    for n in 0..500 {
        put_patiently(&mut cluster, &format!("key-{}", n % 10), &"x".repeat(8_000));
    }
}

/// Guarantee: F2
#[test]
fn deletes_free_a_memtable_that_the_disk_cannot_take() {
    delete_what_the_disk_cannot_take(None, |cluster, node, keys| {
        keys.iter().for_each(|key| _ = cluster.send_delete(node, key));
    });
}

#[test]
fn range_delete_frees_two_memtables_that_the_disk_cannot_take() {
    delete_what_the_disk_cannot_take(Some("key-5"), |cluster, node, _| {
        let mut batch = WriteBatch::new();
        batch.delete_range(b"key-", b"key.").unwrap();
        cluster.send_batch(node, &batch);
    });
}

/// The key `second` begins a second memtable.
fn delete_what_the_disk_cannot_take(
    second: Option<&str>,
    delete: impl Fn(&mut Cluster, u64, &[String]),
) {
    let (mut cluster, node) = Cluster::with_leader(1, |config| {
        with_reserve(config);
        config.memtable_bytes = 4 << 20;
    });
    let put = TxnOp::put(b"first".to_vec(), b"1".to_vec());
    cluster.txn(node, &Txn { then_ops: vec![put], ..Txn::default() }).unwrap();
    cluster.driver(node).node.machine_mut().freeze();
    cluster.settle();
    let keys = Vec::from_iter((0..8).map(|n| format!("key-{n}")));
    cluster.hold(node, Lane::Flush, true);
    for key in &keys {
        if second == Some(key) {
            cluster.driver(node).node.machine_mut().freeze();
        }
        let word = |n: u32| beachdb_base::hash::key_hash(format!("{key}{n}").as_bytes());
        let value = String::from_iter((0..20_000).map(|n| format!("{:x}", word(n))));
        cluster.put(node, key, &value);
    }
    cluster.shrink_disk(node, 64 << 10);
    cluster.hold(node, Lane::Flush, false);
    let cannot_flush = |c: &Cluster| c.node(node).machine().read_only_reason().is_some();
    cluster.pass(20_000);
    assert!(cannot_flush(&cluster));

    delete(&mut cluster, node, &keys);
    cluster.run_until(30_000, |c| !cannot_flush(c));
    cluster.restart(node);
    cluster.elect();
    assert_eq!(cluster.get(node, "key-0"), None);
    assert_eq!(cluster.get(node, "first").as_deref(), Some("1"));
}

#[test]
fn full_disk_keeps_a_history_that_frees_nothing() {
    let (mut cluster, leader) = with_history(3);
    let snapshot = cluster.node(leader).last_seq();
    cluster.put(leader, "first", "2");
    (0..50).for_each(|n| put_patiently(&mut cluster, &format!("key-{n}"), &"x".repeat(2_000)));

    (1..=3).for_each(|node| cluster.shrink_disk(node, 128 << 10));
    cluster.pass(20_000);
    for node in 1..=3 {
        assert!(is_read_only(&cluster, node));
        let old = cluster.ask(node, Request::Get { key: b"first", snapshot });
        assert!(matches!(old, Response::Value { .. }), "{old:?}");
    }
}

/// Guarantee: F6
#[test]
#[ignore = "long"]
fn full_follower_leaves_room_to_compact() {
    let (mut cluster, leader) = with_history(3);
    let follower = cluster.another(leader);
    cluster.shrink_disk(follower, SMALL_DISK_BYTES);
    // While this snapshot is open, the follower cannot free anything.
    let pinned = cluster.driver(follower).node.machine_mut().snapshot();
    for n in 0..500 {
        put_patiently(&mut cluster, &format!("key-{}", n % 10), &"x".repeat(8_000));
    }
    let space = &cluster.node(follower).cx.replica.space;
    assert!(space.is_low() && !space.log_is_full());
    assert!(space.free_bytes() > Some(64 << 10), "{:?}", space.free_bytes());
    cluster.driver(follower).node.machine_mut().release_snapshot(pinned);
    let applied = cluster.node(leader).applied();
    cluster.run_until(30_000, |c| c.node(follower).applied() >= applied);
    cluster.run_until(20_000, |c| !is_read_only(c, follower));
}

/// Guarantee: F2
#[test]
fn full_follower_needs_no_snapshot_after_a_restart() {
    let (mut cluster, leader) = Cluster::with_leader(3, with_reserve);
    cluster.put(leader, "key", "value");
    (1..=3).for_each(|node| cluster.shrink_disk(node, 4 << 20));
    cluster.pass(10_000);
    let leader = cluster.elect();
    let follower = cluster.another(leader);
    cluster.crash(follower, beachdb_env::sim::CrashKind::Process);
    cluster.send_delete(leader, "key");
    cluster.pass(3_000);
    let applied = cluster.node(leader).applied();
    cluster.restart(follower);
    cluster.run_until(10_000, |c| c.node(follower).applied() >= applied);
}

/// The follower's free space is only slightly above its reserve. It recovers without the additional
/// eighth.
#[test]
fn follower_awaits_room_only_for_the_entry_of_the_present_leader() {
    let (mut cluster, old) = Cluster::with_leader(3, |config| config.reserve_bytes = 12 << 20);
    let small = cluster.another(old);
    cluster.put(old, "a", "1");
    cluster.pass(2_000);
    cluster.shrink_disk(small, (12 << 20) + (256 << 10));
    cluster.pass(2_000);
    assert!(!is_read_only(&cluster, small));

    cluster.intercept(|m| matches!(&m.body, Body::Append(append) if !append.entries.is_empty()));
    cluster.send_put(old, "large", &"x".repeat(7 << 20));
    cluster.settle();
    let appends = cluster.intercept(|_| false);
    let append = appends.into_iter().find(|m| m.to.node.0 == small).expect("it was sent");
    cluster.cut_off(old);
    cluster.deliver(append.clone());
    cluster.run_until(100, |c| is_read_only(c, small));

    cluster.elect_without(old);
    cluster.run_until(2_000, |c| !is_read_only(c, small));
    cluster.deliver(append);
    for _ in 0..200 {
        cluster.pass(10);
        assert!(!is_read_only(&cluster, small), "the append of a deposed leader");
    }
}

/// The history floor cannot pass the last write.
/// Guarantee: F6
#[test]
fn last_write_may_be_the_delete_that_frees_the_disk() {
    let mut by_range = WriteBatch::new();
    by_range.delete_range(b"key-", b"key.").unwrap();
    let each = TxnOp::DeleteEach { start: b"key-".to_vec(), end: b"key.".to_vec() };
    let each = Txn { then_ops: vec![each], ..Txn::default() };
    for is_txn in [false, true] {
        let (mut cluster, node) = with_history(1);
        cluster.shrink_disk(node, SMALL_DISK_BYTES);
        let mut keys = 0..;
        // Until the node has nothing more to give up.
        while !is_read_only(&cluster, node) {
            while !is_read_only(&cluster, node) {
                let key = format!("key-{}", keys.next().unwrap());
                let put = cluster.send_put(node, &key, &"x".repeat(8_000));
                cluster.answer(node, put);
            }
            cluster.pass(10_000);
        }
        if is_txn {
            cluster.txn(node, &each).unwrap();
        } else {
            cluster.send_batch(node, &by_range);
        }
        cluster.run_until(20_000, |c| !is_read_only(c, node));
        let snapshot = cluster.node(node).last_seq();
        let present = cluster.ask(node, Request::Get { key: b"first", snapshot });
        assert!(matches!(present, Response::Value { .. }), "{present:?}");
    }
}

#[test]
fn idle_leader_of_a_crowded_disk_stops_proposing_floors() {
    let (mut cluster, node) = Cluster::with_leader(1, |config| {
        config.history_ns = beachdb_base::limits::AUTO_HISTORY_NS;
        config.memtable_bytes = 64 << 10;
        config.segment_bytes = 64 << 10;
        config.reserve_bytes = 512 << 10;
    });
    (0..1_001).for_each(|n| cluster.put(node, &format!("key-{n}"), &"x".repeat(800)));
    let mut by_range = WriteBatch::new();
    by_range.delete_range(b"key-", b"key.").unwrap();
    cluster.send_batch(node, &by_range);
    cluster.shrink_disk(node, 1 << 20);
    cluster.pass(10_000);

    let last = cluster.node(node).log().last().0;
    assert_eq!(cluster.node(node).history_floor(), Some(cluster.node(node).last_seq()));
    cluster.pass(10_000);
    assert_eq!(cluster.node(node).log().last().0, last);
}

/// A leader that has flushed all it has, and keeps log for a slow follower.
fn with_a_slow_follower() -> (Cluster, u64, u64) {
    let (mut cluster, leader) = Cluster::with_leader(3, |config| {
        with_reserve(config);
        config.log_tail_entries = 0;
    });
    cluster.put(leader, "a", "1");
    cluster.pass(500);
    let slow = cluster.another(leader);
    cluster.hold(slow, Lane::Log, true);
    for n in 0..20 {
        cluster.put(leader, &format!("key-{n}"), "1");
    }
    cluster.driver(leader).node.machine_mut().freeze();
    cluster.settle();
    let log = cluster.node(leader).log().stats();
    assert!(log.first_index + 10 < log.last_index, "it is kept");
    (cluster, leader, slow)
}

fn keeps_no_log(cluster: &Cluster, node: u64) -> bool {
    let log = cluster.node(node).log().stats();
    log.first_index > log.last_index
}

/// A leader releases the log kept for a slow follower after that follower has caught up, even
/// without new writes.
#[test]
fn a_leader_gives_up_the_log_for_a_slow_follower_when_that_has_caught_up() {
    let (mut cluster, leader, slow) = with_a_slow_follower();
    cluster.hold(slow, Lane::Log, false);
    cluster.run_until(1_000, |c| keeps_no_log(c, leader));
}

/// A former leader releases the log that it kept for a slow follower, even without new writes.
#[test]
fn who_leads_no_more_gives_up_the_log_for_a_slow_follower() {
    let (mut cluster, old, slow) = with_a_slow_follower();
    let last = cluster.node(old).log().stats().last_index;
    let next = *cluster.others(old).iter().find(|node| **node != slow).expect("three nodes");
    cluster.admin(old, Admin::Transfer(Some(NodeId(next)))).expect("it takes the lead");
    cluster.run_until(3_000, |c| c.node(old).log().stats().first_index > last);
}

/// A leader that is low on space releases the log that it kept for a follower that is down.
#[test]
fn a_leader_short_of_space_gives_up_the_log_for_a_slow_follower_that_is_gone() {
    let (mut cluster, leader, slow) = with_a_slow_follower();
    cluster.crash(slow, CrashKind::Process);
    cluster.pass(500);
    assert!(!keeps_no_log(&cluster, leader), "it may come back");
    cluster.fill_disk(leader, true);
    cluster.run_until(3_000, |c| keeps_no_log(c, leader));
}

/// What the node holds is in tables, and it cannot read them.
fn damage(cluster: &mut Cluster, node: u64) {
    cluster.driver(node).node.machine_mut().freeze();
    cluster.settle();
    cluster.break_tables(node, true);
}

/// A write on the condition that `a` is there.
fn send_conditional(cluster: &mut Cluster, leader: u64) {
    let mut batch = WriteBatch::new();
    batch.require(b"a", Expect::Exists).unwrap();
    batch.put(b"a", b"2").unwrap();
    cluster.send(leader, write_request(&batch));
}

/// A leader that cannot read the key of a condition transfers leadership to a voter that can.
/// Guarantee: F4
#[test]
fn a_leader_that_cannot_read_the_key_of_a_condition_hands_over_to_the_voter_that_can() {
    let (mut cluster, old) = Cluster::with_leader(3, |_| {});
    cluster.put(old, "a", "1");
    cluster.pass(500);
    let (next, whole) = successors(&cluster, old);
    [old, next].into_iter().for_each(|node| damage(&mut cluster, node));
    send_conditional(&mut cluster, old);
    cluster.run_until(12_000, |c| c.leaders() == [whole] && c.node(whole).is_ready());
    assert_eq!(cluster.get(whole, "a").as_deref(), Some("2"));
    cluster.put(whole, "b", "1");
    [old, next].into_iter().for_each(|node| cluster.break_tables(node, false));
    cluster.run_until(2_000, |c| (1..=3).all(|node| c.node(node).is_ready()));
    cluster.same_state();
}

/// A leader that cannot read its own tables for a snapshot transfers leadership, so that another
/// voter can send one.
/// Guarantee: F4
#[test]
fn a_follower_gets_the_snapshot_that_its_leader_cannot_read_from_another_voter() {
    let (mut cluster, old, behind) = snapshot_wanted();
    let applied = cluster.node(old).applied();
    cluster.break_tables(old, true);
    cluster.restart(behind);
    cluster.run_until(30_000, |c| c.node(behind).applied() >= applied);
    assert_ne!(cluster.leaders(), [old]);
}

/// A node that cannot read the key of a condition is not ready until a retry has succeeded.
#[test]
fn a_node_that_tries_a_failed_read_again_is_not_ready_meanwhile() {
    let (mut cluster, alone) = Cluster::with_leader(1, |_| {});
    cluster.put(alone, "a", "1");
    damage(&mut cluster, alone);
    send_conditional(&mut cluster, alone);
    cluster.run_until(1_000, |c| !c.node(alone).is_ready());
    assert!(cluster.node(alone).status(Nanos(0)).read_fault.is_some(), "its copy is not whole");
    cluster.hold(alone, Lane::Replica, true);
    cluster.pass(2_000);
    assert!(!cluster.node(alone).is_ready(), "the next try takes long");
    cluster.hold(alone, Lane::Replica, false);
    cluster.break_tables(alone, false);
    cluster.run_until(2_000, |c| c.node(alone).is_ready());
    assert_eq!(cluster.get(alone, "a").as_deref(), Some("2"));
}

/// A node that closes its log does not retry the read of a condition's key, so its loop sleeps.
#[test]
fn a_node_that_closes_its_log_does_not_wake_up_to_read_the_key_of_a_condition_again() {
    let (mut cluster, node) = Cluster::with_leader(1, |_| {});
    cluster.put(node, "a", "1");
    damage(&mut cluster, node);
    send_conditional(&mut cluster, node);
    // Its client gives up.
    cluster.pass(11_000);
    cluster.hold(node, Lane::Log, true);
    cluster.drain(node);
    // Whoever always wants to be woken finds no rest here.
    cluster.pass(2_000);
    cluster.hold(node, Lane::Log, false);
    cluster.pass(100);
    assert!(cluster.is_drained(node));
}

/// A follower that cannot read a condition's key drops new entries at its memory limit, because it
/// applies nothing.
#[test]
fn a_follower_that_cannot_read_the_key_of_a_condition_stops_taking_entries_at_its_limit() {
    let limited = |config: &mut NodeConfig| config.request_memory.unapplied_bytes = 64 << 10;
    let (mut cluster, leader) = Cluster::with_leader(3, limited);
    cluster.put(leader, "a", "1");
    cluster.pass(500);
    let damaged = cluster.another(leader);
    damage(&mut cluster, damaged);
    send_conditional(&mut cluster, leader);
    for n in 0..400 {
        cluster.put(leader, &format!("key-{n}"), &"x".repeat(500));
    }
    let status = cluster.node(damaged).status(Nanos(0));
    assert!(status.peers.dropped_no_room > 0, "{:?}", status.peers);
    assert!(status.log.unwrap().live_bytes < 128 << 10, "{:?}", status.log);
    cluster.break_tables(damaged, false);
    cluster.pass(5_000);
    cluster.same_state();
}

#[test]
#[ignore = "long"]
fn history_auto_ends_only_beyond_its_budget() {
    const MINUTE_MS: u64 = 60_000;
    let (mut cluster, node) = Cluster::with_leader(1, |config| {
        config.history_ns = beachdb_base::limits::AUTO_HISTORY_NS;
        config.memtable_bytes = 16 << 10;
    });
    let floor = |cluster: &Cluster| cluster.node(node).history_floor().expect("a history").0;
    let write_all = |cluster: &mut Cluster| {
        (0..100).for_each(|n| cluster.put(node, &format!("k{n}"), &"v".repeat(4 << 10)));
    };
    write_all(&mut cluster);
    cluster.pass(12 * MINUTE_MS);
    assert_eq!(floor(&cluster), 1, "live keys do not count");
    write_all(&mut cluster);
    cluster.crash(node, CrashKind::PowerLoss);
    cluster.restart(node);
    cluster.pass(9 * MINUTE_MS);
    assert_eq!(floor(&cluster), 1, "the last ten minutes stay");
    cluster.pass(3 * MINUTE_MS);
    // The budget has room for 16 values, and the last writes may not be flushed.
    assert!((170..=190).contains(&floor(&cluster)), "{} of 201", floor(&cluster));
}
