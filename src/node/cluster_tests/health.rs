//! Which nodes send their clients away, and where the leadership moves.

use super::*;
use beachdb_env::Lane;

impl Cluster {
    /// A cluster whose nodes exchange pulses, and its leader.
    fn watched(nodes: u64, moves_leader: bool) -> (Self, u64) {
        let (mut cluster, leader) = Self::with_leader(nodes, |_| {});
        (1..=nodes).for_each(|node| cluster.driver(node).node.watch_health(moves_leader));
        cluster.pass(1_000);
        (cluster, leader)
    }

    fn closed(&self) -> Vec<u64> {
        self.running().into_iter().filter(|node| self.node(*node).sends_clients_away()).collect()
    }

    fn cut_link(&mut self, a: u64, b: u64) {
        self.cut(a, b);
        self.cut(b, a);
    }
}

/// Guarantee: N14
#[test]
fn hung_disk_sends_clients_away_until_it_recovers() {
    let (mut cluster, leader) = Cluster::watched(3, true);
    let sick = cluster.another(leader);
    cluster.hold(sick, Lane::Log, true);
    cluster.pass(3_000);
    assert!(cluster.node(sick).is_ready(), "an idle node is not sick");

    cluster.put(leader, "k", "v");
    let waiting = cluster.send_get(sick, "k");
    cluster.run_until(2_000, |cluster| cluster.closed() == [sick]);
    assert_eq!(cluster.node(sick).state(), NodeState::Unhealthy);
    assert_eq!(error(cluster.reply(sick, waiting)).code, ErrorCode::NotLeader);
    let write = cluster.send_put(sick, "k", "w");
    assert_eq!(error(cluster.reply(sick, write)).effect, Outcome::NotApplied);

    cluster.hold(sick, Lane::Log, false);
    cluster.run_until(500, |cluster| cluster.node(sick).is_ready());
    assert_eq!(cluster.get(sick, "k").as_deref(), Some("v"));
}

/// Guarantee: N15
#[test]
fn hung_disks_on_all_nodes_close_none() {
    let (mut cluster, leader) = Cluster::watched(3, true);
    (1..=3).for_each(|node| cluster.hold(node, Lane::Log, true));
    cluster.send_put(leader, "k", "v");
    for _ in 0..50 {
        cluster.pass(100);
        assert!((1..=3).all(|node| cluster.node(node).is_ready()));
    }
}

/// Guarantee: N14
#[test]
fn hung_disk_keeps_its_clients_if_no_follower_serves() {
    let (mut cluster, leader) = Cluster::watched(2, true);
    let sick = cluster.another(leader);
    cluster.hold(sick, Lane::Log, true);
    cluster.send_put(leader, "k", "v");
    cluster.pass(2_000);
    assert_eq!((cluster.node(sick).state(), cluster.closed()), (NodeState::Unhealthy, vec![]));
}

#[test]
fn minority_of_two_is_cut_off() {
    let (mut cluster, leader) = Cluster::watched(5, true);
    let minority = [leader, cluster.another(leader)];
    for other in (1..=5).filter(|node| !minority.contains(node)) {
        minority.iter().for_each(|node| cluster.cut_link(*node, other));
    }
    cluster.pass(5_000);
    assert!((1..=5).all(|node| cluster.node(node).is_cut_off() == minority.contains(&node)));
    assert!(cluster.closed().is_empty());
}

/// Guarantee: N16
#[test]
fn leadership_moves_at_most_once_a_minute() {
    let (mut cluster, first) = Cluster::watched(3, true);
    let [apart, second] = cluster.others(first)[..] else { unreachable!() };
    cluster.cut_link(first, apart);
    cluster.run_until(4_000, |cluster| cluster.leaders() == [second]);

    cluster.heal();
    cluster.cut_link(second, apart);
    cluster.pass(59_000);
    assert_eq!((cluster.leaders(), cluster.closed()), (vec![second], vec![apart]));
    cluster.run_until(3_000, |cluster| cluster.leaders() == [first] && cluster.closed().is_empty());
}

/// Guarantee: N16
#[test]
fn leadership_stays_without_the_setting_or_a_healthy_successor() {
    for moves_leader in [false, true] {
        let (mut cluster, leader) = Cluster::watched(3, moves_leader);
        let [apart, successor] = cluster.others(leader)[..] else { unreachable!() };
        cluster.hold(successor, Lane::Log, moves_leader);
        cluster.put(leader, "k", "v");
        cluster.pass(2_000);
        cluster.hold(successor, Lane::Log, false);
        cluster.put(leader, "k", "w");

        cluster.cut_link(leader, apart);
        cluster.pass(8_000);
        assert_eq!(cluster.leaders(), [leader], "{moves_leader}");
    }
}
