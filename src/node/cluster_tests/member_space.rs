//! A leader with much space, and followers with little.

use super::*;
use beachdb_proto::{FreeSpace, Pulse};

const MIB: u64 = 1 << 20;

/// Three nodes that exchange pulses. Returns the leader, and the two followers.
fn with_reserve_of_8_mib() -> (Cluster, u64, [u64; 2]) {
    let (mut cluster, leader) = Cluster::with_leader(3, |config| {
        config.memtable_bytes = MIB as usize;
        config.segment_bytes = MIB;
        config.reserve_bytes = 8 * MIB;
    });
    (1..=3).for_each(|node| cluster.driver(node).node.health.turn_on(false));
    cluster.put(leader, "first", "1");
    cluster.pass(2_000);
    let followers = cluster.others(leader).try_into().expect("three nodes");
    (cluster, leader, followers)
}

/// Leaves `free_bytes` on these nodes, and waits until the leader knows.
fn shrink(cluster: &mut Cluster, nodes: &[u64], free_bytes: u64) {
    nodes.iter().for_each(|node| cluster.shrink_disk(*node, free_bytes));
    cluster.pass(2_000);
}

fn outcome(cluster: &mut Cluster, node: u64, write: Origin) -> Result<(), ErrorCode> {
    match cluster.answer(node, write) {
        Response::Written { .. } => Ok(()),
        Response::Error(error) if error.effect == Outcome::NotApplied => Err(error.code),
        other => panic!("{other:?}"),
    }
}

fn put(cluster: &mut Cluster, node: u64, key: &str, bytes: u64) -> Result<(), ErrorCode> {
    let write = cluster.send_put(node, key, &"x".repeat(bytes as usize));
    outcome(cluster, node, write)
}

fn delete(cluster: &mut Cluster, node: u64, key: &str) {
    let write = cluster.send_delete(node, key);
    assert_eq!(outcome(cluster, node, write), Ok(()));
}

/// Guarantee: F7
#[test]
#[ignore = "long"]
fn puts_that_fill_a_majority_never_block_its_deletes() {
    for (bytes, writers) in [(20_000, 1), (100_000, 8), (2 * MIB, 2)] {
        let (mut cluster, leader, followers) = with_reserve_of_8_mib();
        shrink(&mut cluster, &followers, 16 * MIB);

        // The value does not compress.
        let hash = |n: u64| beachdb_base::hash::key_hash(&n.to_be_bytes());
        let value: String = (0..bytes).map(|n| char::from(hash(n) as u8 & 0x7f)).collect();

        // A put may wait until a follower has flushed, but it must not time out.
        let (mut keys, mut refusals) = (0, 0);
        while refusals < 50 {
            let writes: Vec<_> = (keys..keys + writers)
                .map(|key| cluster.send_put(leader, &key.to_string(), &value))
                .collect();
            keys += writers;
            for write in writes {
                if let Err(code) = outcome(&mut cluster, leader, write) {
                    refusals += u64::from(code == ErrorCode::NoSpace);
                    cluster.pass(200);
                }
            }
            assert!(keys < 2_000, "the followers never get full");
        }

        (0..keys).for_each(|key| delete(&mut cluster, leader, &key.to_string()));
        cluster.pass(20_000);
        assert_eq!(put(&mut cluster, leader, "last", bytes), Ok(()));
        cluster.same_state();
    }
}

/// Guarantee: F7
#[test]
fn one_follower_without_room_refuses_nothing() {
    let (mut cluster, leader, [small, slow]) = with_reserve_of_8_mib();
    shrink(&mut cluster, &[small], 9 * MIB);
    assert_eq!(put(&mut cluster, leader, "a", 5 * MIB), Ok(()));

    // The other follower still sends pulses, so the put waits for its disk.
    cluster.hold(slow, beachdb_env::Lane::Log, true);
    let write = cluster.send_put(leader, "b", &"x".repeat(5 << 20));
    cluster.pass(500);
    cluster.hold(slow, beachdb_env::Lane::Log, false);
    assert_eq!(outcome(&mut cluster, leader, write), Ok(()));
}

/// Guarantee: F7
#[test]
fn refusal_for_a_needed_follower_ends_with_either_cause() {
    for gets_space in [false, true] {
        let (mut cluster, leader, [small, gone]) = with_reserve_of_8_mib();
        shrink(&mut cluster, &[small], 9 * MIB);
        cluster.cut_off(gone);

        cluster.pass(4_000);
        assert_eq!(put(&mut cluster, leader, "a", 5 * MIB), Err(ErrorCode::Busy), "it may restart");
        cluster.pass(10_000);
        assert_eq!(put(&mut cluster, leader, "a", 5 * MIB), Err(ErrorCode::NoSpace));
        assert_eq!(put(&mut cluster, small, "a", 5 * MIB), Err(ErrorCode::NoSpace));
        assert_eq!(put(&mut cluster, leader, "a", 1_000), Ok(()));
        delete(&mut cluster, leader, "first");

        if gets_space {
            cluster.fill_disk(small, false);
        } else {
            cluster.heal();
        }
        cluster.pass(2_000);
        assert_eq!(put(&mut cluster, leader, "a", 5 * MIB), Ok(()));
    }
}

/// Gives the leader a pulse. The tests of single reports exchange no other pulses.
fn report(
    cluster: &mut Cluster,
    leader: u64,
    from: ReplicaId,
    bytes: Option<u64>,
    timeout_ms: u64,
) {
    let pulse = Pulse {
        free_space: bytes.map(|bytes| FreeSpace { bytes, wanted_bytes: u64::MAX }),
        election_timeout_ns: Some(Nanos::from_millis(timeout_ms).0),
        ..Pulse::default()
    };
    let now = cluster.now();
    cluster.driver(leader).node.receive_pulse(now, from, pulse, false);
}

/// Guarantee: F7
#[test]
fn stale_foreign_and_missing_reports_refuse_nothing() {
    let (mut cluster, leader) = Cluster::with_leader(2, |_| {});
    let needed = cluster.replica(cluster.another(leader));
    let mut put_after = |from, bytes, timeout_ms, age_ms| {
        report(&mut cluster, leader, from, bytes, timeout_ms);
        cluster.pass(age_ms);
        put(&mut cluster, leader, "a", 1)
    };

    let former = ReplicaId { incarnation: needed.incarnation + 1, ..needed };
    assert_eq!(put_after(former, Some(0), 0, 0), Ok(()));
    assert_eq!(put_after(needed, Some(0), 0, 0), Err(ErrorCode::NoSpace));
    assert_eq!(put_after(needed, None, 0, 0), Ok(()), "an older version");
    assert_eq!(put_after(needed, Some(0), 0, 3_000), Ok(()), "the report is stale");
    assert_eq!(put_after(needed, Some(0), 20_000, 3_000), Err(ErrorCode::NoSpace), "a tie-breaker");
}

/// Guarantee: F7
#[test]
fn voter_with_rare_or_late_pulses_counts_for_the_majority() {
    let (mut cluster, leader) = Cluster::with_leader(3, |_| {});
    let [full, quiet] = [0, 1].map(|at| cluster.replica(cluster.others(leader)[at]));
    for timeout_ms in [60_000, 0] {
        report(&mut cluster, leader, quiet, Some(u64::MAX), timeout_ms);
        cluster.pass(12_000);
        report(&mut cluster, leader, full, Some(0), 0);
        assert_eq!(put(&mut cluster, leader, "a", 1), Ok(()));
    }
}

/// Guarantee: F7
#[test]
fn put_is_checked_again_before_it_enters_the_log() {
    let (mut cluster, leader) = Cluster::with_leader(2, |_| {});
    let needed = cluster.replica(cluster.another(leader));
    let batch = put_batch("a", "1");
    let write = Origin { conn: 1, request_id: cluster.next_request() };
    cluster.driver(leader).request(write, write_request(&batch), 10_000);
    report(&mut cluster, leader, needed, Some(0), 0);
    assert_eq!(outcome(&mut cluster, leader, write), Err(ErrorCode::NoSpace));
}

#[test]
fn followers_make_room_only_while_their_leader_wants_it() {
    let is_short = |cluster: &Cluster, node| cluster.node(node).cx.replica.space.is_short();
    for loses_leader in [false, true] {
        let (mut cluster, leader, followers) = with_reserve_of_8_mib();
        let hash = |n: u64| beachdb_base::hash::key_hash(&n.to_be_bytes());
        let value: String = (0..MIB).map(|n| char::from(hash(n) as u8 & 0x7f)).collect();
        cluster.put(leader, "live", &value);
        cluster.pass(1_000);
        shrink(&mut cluster, &followers, 9 * MIB + MIB / 2);

        assert_eq!(put(&mut cluster, leader, "a", 5 * MIB), Err(ErrorCode::NoSpace));
        cluster.run_until(2_000, |c| followers.iter().all(|node| is_short(c, *node)));
        assert_eq!(cluster.node(followers[0]).status(cluster.now()).read_only, None);
        assert_eq!(put(&mut cluster, leader, "a", 1_000), Ok(()));

        if loses_leader {
            cluster.cut_off(leader);
        }
        let limit_ms = if loses_leader { 5_000 } else { 12_000 };
        cluster.run_until(limit_ms, |c| followers.iter().all(|node| !is_short(c, *node)));
    }
}

#[test]
fn followers_free_nothing_for_a_put_that_can_never_fit() {
    let (mut cluster, leader, followers) = with_reserve_of_8_mib();
    shrink(&mut cluster, &followers, 9 * MIB);
    assert_eq!(put(&mut cluster, leader, "a", 7 * MIB), Err(ErrorCode::NoSpace));
    cluster.pass(3_000);
    assert!(!cluster.node(followers[0]).cx.replica.space.is_short());
}
