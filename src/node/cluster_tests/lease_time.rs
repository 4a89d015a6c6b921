//! The lease clock across changes of leaders, and the time that a renewal takes.

use super::*;

const MS: u64 = 1_000_000;

/// Guarantee: L1, L2
/// Tier: CI
#[test]
#[ignore = "long"]
fn lease_ends_on_time_under_crashes() {
    for led_ms in [350, 1_000, 4_000] {
        let (mut cluster, mut leader) = Cluster::with_leader(3, tiny);
        let sent_at = cluster.now();
        let id = cluster.grant(leader, 10_000);
        let mut leaderless_ns = 0;
        loop {
            let next_crash = cluster.now().plus(led_ms * MS);
            cluster.run_until(5_000, |c| c.now() >= next_crash || !c.has_lease(leader, id));
            let lived_ns = cluster.now().since(sent_at);
            assert!(lived_ns <= 12_000 * MS + leaderless_ns, "{led_ms}: {lived_ns}");
            if !cluster.has_lease(leader, id) {
                assert!(lived_ns > 10_000 * MS, "{led_ms}: {lived_ns}");
                break;
            }
            let old = leader;
            let crashed_at = cluster.now();
            cluster.crash(old, CrashKind::PowerLoss);
            leader = cluster.elect_without(old);
            leaderless_ns += cluster.now().since(crashed_at);
            cluster.restart(old);
        }
    }
}

/// Guarantee: L2
#[test]
fn lease_outlasts_a_long_outage() {
    let (mut cluster, leader) = Cluster::with_leader(3, tiny);
    let id = cluster.grant(leader, 5_000);
    cluster.pass(1_000);
    let down = [leader, cluster.another(leader)];
    down.into_iter().for_each(|node| cluster.crash(node, CrashKind::PowerLoss));
    cluster.pass(60_000);
    down.into_iter().for_each(|node| cluster.restart(node));
    let leader = cluster.elect();
    cluster.pass(2_000);
    assert_eq!(cluster.renew(leader, id), 5_000);
}
