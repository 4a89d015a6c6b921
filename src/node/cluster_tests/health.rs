//! Which nodes send their clients away, and where the leadership moves.

use super::*;
use crate::TcpQuality;
use beachdb_base::batch::WriteBatch;
use beachdb_base::txn::{Txn, TxnOp};
use beachdb_env::Lane;
use beachdb_proto::{Command, Operation};
use beachdb_raft::message::Body;

impl Cluster {
    /// A cluster whose nodes exchange pulses, and its leader.
    fn watched(nodes: u64, moves_leader: bool) -> (Self, u64) {
        let (mut cluster, leader) = Self::with_leader(nodes, |_| {});
        (1..=nodes).for_each(|node| cluster.driver(node).node.health.turn_on(moves_leader));
        cluster.pass(1_000);
        (cluster, leader)
    }

    fn closed(&self) -> Vec<u64> {
        self.running().into_iter().filter(|node| self.node(*node).sends_clients_away()).collect()
    }

    /// Sets the packet loss that a node measures on all its links. A low one is only suspected.
    fn measure_loss(&mut self, node: u64, percent: u64) {
        let proven = if percent < 5 { 0 } else { percent };
        let quality = TcpQuality {
            round_trip_us: 0,
            loss_percent: proven,
            baseline_loss_percent: proven,
            suspected_loss_percent: percent,
        };
        for other in self.others(node) {
            let to = self.replica(other);
            self.driver(node).node.set_tcp_quality(to, quality);
        }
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

/// Guarantee: N15
#[test]
fn equal_packet_loss_moves_neither_clients_nor_the_leader() {
    let (mut cluster, leader) = Cluster::watched(3, true);
    (1..=3).for_each(|node| cluster.measure_loss(node, 4));
    cluster.pass(400);

    // Each node in turn is lucky for two seconds.
    for lucky in [1, 2, 3, 1, 2, 3] {
        (1..=3).for_each(|node| cluster.measure_loss(node, if node == lucky { 0 } else { 10 }));
        for _ in 0..20 {
            cluster.pass(100);
            assert_eq!((cluster.leaders(), cluster.closed()), (vec![leader], vec![]));
        }
    }

    // The loss does not excuse a hung disk.
    let sick = cluster.another(leader);
    (1..=3).for_each(|node| cluster.measure_loss(node, 10));
    cluster.hold(sick, Lane::Log, true);
    cluster.put(leader, "k", "v");
    cluster.run_until(1_500, |cluster| cluster.closed() == [sick]);
}

/// Guarantee: N14
#[test]
fn lossy_follower_closes_after_two_pulses() {
    let (mut cluster, leader) = Cluster::watched(3, true);
    let sick = cluster.another(leader);
    cluster.measure_loss(sick, 8);
    cluster.run_until(400, |cluster| cluster.closed() == [sick]);
    cluster.measure_loss(sick, 0);
    cluster.run_until(200, |cluster| cluster.closed().is_empty());
}

/// Guarantee: N14
#[test]
fn follower_reopens_when_the_other_one_becomes_as_bad() {
    let (mut cluster, leader) = Cluster::watched(3, true);
    let [first, second] = cluster.others(leader)[..] else { unreachable!() };
    cluster.measure_loss(first, 20);
    cluster.run_until(400, |cluster| cluster.closed() == [first]);
    cluster.measure_loss(second, 20);
    cluster.pass(400);
    assert!(cluster.closed().is_empty());
}

/// Guarantee: N15
#[test]
fn followers_that_stall_in_turn_keep_their_clients() {
    let (mut cluster, leader) = Cluster::watched(3, true);
    let followers = cluster.others(leader);
    for (round, steps) in [9, 18, 18, 18, 18].into_iter().enumerate() {
        let slow = followers[round % 2];
        cluster.hold(slow, Lane::Log, true);
        for _ in 0..steps {
            cluster.put(leader, "k", "v");
            cluster.pass(100);
            assert_eq!((cluster.leaders(), cluster.closed()), (vec![leader], vec![]));
        }
        cluster.hold(slow, Lane::Log, false);
    }
}

#[test]
fn sync_that_spans_a_pause_is_no_stall() {
    let (mut cluster, leader) = Cluster::watched(3, true);
    let paused = cluster.another(leader);
    cluster.hold(paused, Lane::Log, true);
    cluster.put(leader, "k", "v");
    cluster.pass(5_000);
    let now = cluster.now();
    cluster.driver(paused).node.note_stand_still(now);
    cluster.pass(1_000);

    let node = cluster.node(paused);
    let health = serde_json::to_value(node.health.status(&node.cx)).unwrap();
    for field in ["resumed_ms", "longest_sync_ms"] {
        assert!((500..=1_000).contains(&health[field].as_u64().unwrap()), "{health}");
    }
}

#[test]
fn lossy_leader_closes_soon_after_its_handover() {
    let (mut cluster, sick) = Cluster::watched(3, true);
    cluster.measure_loss(sick, 20);
    for other in cluster.others(sick) {
        let quality = TcpQuality { suspected_loss_percent: 20, ..TcpQuality::default() };
        let to = cluster.replica(sick);
        cluster.driver(other).node.set_tcp_quality(to, quality);
    }
    cluster.elect_without(sick);
    cluster.run_until(800, |cluster| cluster.closed() == [sick]);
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
    let hears_lower = minority.map(|node| cluster.node(node).hears_lower_member());
    assert_eq!(hears_lower, [minority[0] > minority[1], minority[0] < minority[1]]);
}

/// Guarantee: N16
#[test]
fn tie_breaker_leads_only_while_no_other_voter_can() {
    let (mut cluster, first) = Cluster::with_leader(3, |config| {
        config.raft.election_timeout_ns *= if config.node_id == NodeId(1) { 5 } else { 1 };
    });
    (1..=3).for_each(|node| cluster.driver(node).node.health.turn_on(true));
    cluster.pass(2_000);
    let second = 5 - first;
    cluster.admin(first, Admin::Transfer(None)).unwrap();
    assert_eq!(cluster.leaders(), [second]);

    // Only the tie-breaker has the last write of the leader.
    cluster.cut(second, first);
    cluster.put(second, "k", "v");
    cluster.cut_off(second);
    cluster.run_until(30_000, |cluster| cluster.leaders().contains(&1));
    cluster.run_until(5_000, |cluster| cluster.leaders() == [first]);
    assert_eq!(cluster.get(first, "k").as_deref(), Some("v"));

    cluster.heal();
    cluster.pass(2_000);
    cluster.admin(first, Admin::Transfer(Some(NodeId(1)))).unwrap();
    cluster.pass(8_000);
    assert_eq!(cluster.leaders(), [1], "an operator may choose it");
}

/// Guarantee: N16
#[test]
#[ignore = "long"]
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

/// Guarantee: N16
#[test]
#[ignore = "long"]
fn chosen_leader_stays_until_it_loses_a_link() {
    let (mut cluster, first) = Cluster::watched(3, true);
    let [chosen, third] = cluster.others(first)[..] else { unreachable!() };
    cluster.admin(first, Admin::Transfer(Some(NodeId(chosen)))).unwrap();
    cluster.distant = Some(chosen);
    cluster.pass(70_000);
    assert_eq!(cluster.leaders(), [chosen]);

    cluster.cut_link(chosen, first);
    cluster.run_until(5_000, |cluster| cluster.leaders() == [third]);
}

/// Guarantee: N16
#[test]
fn distant_leader_hands_over() {
    let (mut cluster, leader) = Cluster::watched(3, true);
    cluster.distant = Some(leader);
    cluster.run_until(10_000, |cluster| cluster.leaders().iter().any(|it| *it != leader));
}

#[test]
fn late_read_index_of_the_same_term_is_accepted() {
    let (mut cluster, leader) = Cluster::with_leader(3, |_| {});
    let follower = cluster.another(leader);
    cluster.put(leader, "k", "v");
    cluster.intercept(|message| matches!(message.body, Body::ReadIndexReply { .. }));
    let read = cluster.send_get(follower, "k");
    let timeout_ms = cluster.config(follower).raft.election_timeout_ns / 1_000_000;
    cluster.pass(timeout_ms * 3 / 2);
    assert_eq!(cluster.reply(follower, read), None);

    let first_reply = cluster.intercept(|_| false).remove(0);
    cluster.deliver(first_reply);
    cluster.settle();
    assert_eq!(value_of(cluster.reply(follower, read).unwrap()).as_deref(), Some("v"));
}

#[test]
fn sick_node_forwards_the_cleanup_of_a_call() {
    let (mut cluster, leader) = Cluster::watched(3, true);
    let sick = cluster.another(leader);
    cluster.hold(sick, Lane::Log, true);
    cluster.put(leader, "lock/waiter", "");
    cluster.run_until(2_000, |cluster| cluster.closed() == [sick]);

    let delete = TxnOp::Delete { key: "lock/waiter".into() };
    let batch = WriteBatch::txn(&Txn { then_ops: vec![delete], ..Txn::default() }).unwrap();
    for is_cleanup in [false, true] {
        let now = cluster.now();
        let mut command = Command::of_request(1, txn_request(&batch), now, Nanos::MAX, 64);
        let Operation::Txn(txn) = &mut command.operation else { unreachable!() };
        txn.is_cleanup = is_cleanup;
        cluster.driver(sick).node.submit(now, 2, command, &mut Vec::new());
        cluster.pass(100);
        assert_eq!(cluster.get(leader, "lock/waiter").is_none(), is_cleanup);
    }
}

#[test]
fn only_an_idle_follower_waits_for_the_announcement_of_a_commit() {
    let (mut cluster, leader) = Cluster::watched(3, false);
    let [idle, watching] = cluster.others(leader)[..] else { panic!("two followers") };
    let from = beachdb_base::SequenceNumber::ZERO;
    let watch = Request::Watch { from, wait_ms: 60_000, max_bytes: 0, start: b"w", end: b"x" };
    cluster.driver(watching).request(Origin { conn: 77, request_id: 1 }, watch, 10_000);
    cluster.pass(1_000);

    // Time stands still meanwhile, so the writes follow each other closely.
    let write_twice = |cluster: &mut Cluster, at| {
        for _ in 0..2 {
            let put = cluster.send_put(at, "k", "v");
            cluster.settle();
            assert!(matches!(cluster.reply(at, put), Some(Response::Written { .. })));
        }
    };
    let has_all =
        |cluster: &Cluster, node| cluster.node(node).applied() == cluster.node(leader).applied();
    write_twice(&mut cluster, leader);
    assert!(has_all(&cluster, watching) && !has_all(&cluster, idle));
    cluster.pass(10);
    assert!(has_all(&cluster, idle));

    // A write of its own client does not wait for the follower's next pulse.
    write_twice(&mut cluster, idle);
}
