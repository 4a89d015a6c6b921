//! A node that comes back alone: what it shows to stale reads.

use super::*;
use beachdb_raft::LogView as _;

/// All nodes stop, cleanly or by a crash, and `node` comes back.
fn come_back_alone(cluster: &mut Cluster, node: u64, kind: Option<CrashKind>) {
    for each in 1..=3 {
        match kind {
            None => {
                cluster.drain(each);
                cluster.run_until(20_000, |c| c.is_drained(each));
            }
            Some(kind) => cluster.crash(each, kind),
        }
    }
    cluster.cut_off(node);
    cluster.restart(node);
    cluster.pass(1_000);
}

/// A stale read: the value, or the refusal.
fn try_stale_get(
    cluster: &mut Cluster,
    node: u64,
    key: &str,
) -> Result<Option<String>, ErrorReply> {
    let key = key.as_bytes();
    match cluster.ask(node, Request::StaleGet { key, snapshot: SequenceNumber::ZERO }) {
        Response::Stale { answer, .. } => Ok(value_of(*answer)),
        Response::Error(refused) => Err(refused),
        other => panic!("{other:?}"),
    }
}

/// A node that restarts alone serves stale reads of all committed writes, because its log records
/// the commit index.
/// Guarantee: R11
#[test]
#[ignore = "long"]
fn stale_read_of_a_node_that_comes_back_alone_sees_what_was_committed() {
    for kind in [None, Some(CrashKind::Process)] {
        let (mut cluster, leader) = Cluster::with_leader(3, |_| {});
        for n in 0..50 {
            cluster.put(leader, &format!("k{n}"), "v");
        }
        cluster.pass(1_000);
        for node in 1..=3 {
            come_back_alone(&mut cluster, node, kind);
            for key in ["k0", "k49"] {
                let found = try_stale_get(&mut cluster, node, key);
                assert_eq!(
                    found.unwrap().as_deref(),
                    Some("v"),
                    "node {node} after {kind:?}: {key}"
                );
            }
            let read = cluster.send_get(node, "k0");
            assert_eq!(error(cluster.reply(node, read)).code, ErrorCode::NotLeader);
            cluster.heal();
            (1..=3).filter(|other| *other != node).for_each(|other| cluster.restart(other));
            cluster.elect();
            cluster.pass(1_000);
        }
        cluster.same_state();
    }
}

/// A power loss may take the record of the last commit, and with it all that is known.
/// Guarantee: R11
#[test]
fn stale_read_is_refused_while_nothing_is_known_to_be_committed() {
    let (mut cluster, leader) = Cluster::with_leader(3, |_| {});
    cluster.put(leader, "a", "1");
    let node = cluster.another(leader);
    come_back_alone(&mut cluster, node, Some(CrashKind::PowerLoss));
    let refused = try_stale_get(&mut cluster, node, "a").unwrap_err();
    assert_eq!((refused.code, refused.effect), (ErrorCode::NotLeader, Outcome::None));
    assert!(refused.message.contains("committed") && refused.leader.is_empty(), "{refused:?}");
    cluster.heal();
    cluster.restart(leader);
    cluster.elect();
    cluster.pass(500);
    assert_eq!(try_stale_get(&mut cluster, node, "a").unwrap().as_deref(), Some("1"));
}

/// A node without a recorded commit index serves stale reads from its tables, because flushed
/// entries are committed.
#[test]
fn stale_read_is_served_without_a_commit_record_when_all_is_flushed() {
    let (mut cluster, leader) = Cluster::with_leader(3, |config| config.log_bytes_before_flush = 0);
    cluster.put(leader, "a", "1");
    cluster.pass(5_000);
    let node = cluster.another(leader);
    let ends =
        (cluster.node(node).machine().flushed_applied().0, cluster.node(node).log().last().0);
    assert_eq!(ends.0, ends.1, "all is flushed");
    (1..=3).for_each(|each| cluster.crash(each, CrashKind::Process));
    cluster.forget_commit(node);
    cluster.cut_off(node);
    cluster.restart(node);
    cluster.pass(1_000);
    assert_eq!(try_stale_get(&mut cluster, node, "a").unwrap().as_deref(), Some("1"));
}

/// A node without a leader applies only committed entries, even if its log has others.
#[test]
fn replay_without_a_leader_never_applies_what_is_truncated_later() {
    for seed in beachdb_env::sim::sweep(0..6) {
        let mut cluster = Cluster::seeded(seed, 3, |_| {});
        let old = cluster.elect();
        cluster.put(old, "a", "1");
        cluster.pass(500);
        // Entries that only the old leader has, and syncs and records as if nothing were wrong.
        cluster.cut_off(old);
        for n in 0..20 {
            cluster.send_put(old, "a", &format!("lost {n}"));
            cluster.pass(20);
        }
        cluster.crash(old, CrashKind::Process);
        cluster.restart(old);
        cluster.pass(500);
        let found = try_stale_get(&mut cluster, old, "a");
        assert_eq!(found.unwrap().as_deref(), Some("1"), "seed {seed}");
        let new = cluster.elect_without(old);
        cluster.put(new, "a", "2");
        cluster.heal();
        cluster.pass(3_000);
        assert_eq!(try_stale_get(&mut cluster, old, "a").unwrap().as_deref(), Some("2"));
        cluster.same_state();
    }
}

#[test]
#[ignore = "long"]
fn snapshot_waits_for_a_slow_follower_but_not_for_a_dead_one() {
    for dies in [false, true] {
        let (mut cluster, leader) = Cluster::with_leader(3, tiny);
        let follower = cluster.another(leader);
        let counters = |it: &Cluster| it.node(leader).cx.replica.sender.counters;
        crash_and_outgrow(&mut cluster, leader, follower);

        // The follower accepts a snapshot only after it has checked its space, in the same lane.
        cluster.hold(leader, beachdb_env::Lane::Replica, true);
        cluster.restart(follower);
        cluster.pass(2_000);
        cluster.hold(follower, beachdb_env::Lane::Maintenance, true);
        cluster.hold(leader, beachdb_env::Lane::Replica, false);
        cluster.pass(30_000);
        assert_eq!((counters(&cluster).started, counters(&cluster).failed), (1, 0));

        if dies {
            cluster.crash(follower, CrashKind::Process);
            cluster.run_until(3_000, |it| counters(it).failed == 1);
        } else {
            cluster.hold(follower, beachdb_env::Lane::Maintenance, false);
            cluster.run_until(3_000, |it| it.installed(follower) == 1);
            assert_eq!(counters(&cluster).started, 1);
        }
    }
}
