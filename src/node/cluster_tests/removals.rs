//! A removed member learns of its removal, and a member on an old disk image removes nobody.

use super::*;
use beachdb_env::sim::SimDisk;

fn grow(cluster: &mut Cluster, leader: u64, node: u64, life: u64) {
    cluster.join(node, life);
    let replica = cluster.replica(node);
    cluster.admin(leader, Admin::AddLearner(learner(replica))).unwrap();
    cluster.pass(1_500);
    cluster.admin(leader, Admin::Promote(NodeId(node))).unwrap();
    cluster.pass(500);
}

/// Every node learns what the others know about it now.
fn shake_hands(cluster: &mut Cluster) {
    for node in cluster.running() {
        for other in cluster.others(node) {
            let facts = testing::internal::handshake(cluster.node(other), NodeId(node));
            cluster.driver(node).event(Event::PeerUp(facts));
        }
    }
}

fn image(cluster: &Cluster, node: u64) -> SimDisk {
    cluster.host(node).disk.fork(node)
}

/// The node starts on the image, and writes alone until its log is the longest.
fn roll_back(cluster: &mut Cluster, node: u64, image: SimDisk) {
    cluster.crash(node, CrashKind::Process);
    cluster.pass(5_000);
    cluster.host_mut(node).disk = image;
    cluster.crash(node, CrashKind::Process);

    cluster.cut_off(node);
    cluster.restart(node);
    for n in 0..50 {
        cluster.put(node, "traffic", &n.to_string());
    }
}

/// The node's notices reach the others, but no leader corrects it.
fn spread_notices(cluster: &mut Cluster, node: u64) {
    cluster.heal();
    for other in cluster.others(node) {
        cluster.cut(other, node);
    }
    shake_hands(cluster);
    cluster.pass(10_000);
}

fn reason(cluster: &Cluster, node: u64) -> String {
    cluster.node(node).status(cluster.now()).not_ready_reason.unwrap_or_default()
}

/// Guarantee: C9
#[test]
fn old_image_does_not_remove_the_majority() {
    let (mut cluster, _) = Cluster::with_leader(1, |_| {});
    let before_growth = image(&cluster, 1);
    grow(&mut cluster, 1, 2, 0);
    grow(&mut cluster, 1, 3, 0);
    cluster.put(1, "k", "new");

    roll_back(&mut cluster, 1, before_growth);
    spread_notices(&mut cluster, 1);
    for node in [2, 3] {
        assert_eq!(cluster.node(node).state(), NodeState::Serving);
        assert_eq!(cluster.get(node, "k").as_deref(), Some("new"));
    }

    // A member without a leader does not believe it either.
    cluster.crash(3, CrashKind::Process);
    cluster.restart(2);
    spread_notices(&mut cluster, 1);
    assert_eq!(cluster.node(2).state(), NodeState::Replaying);
}

#[test]
fn old_image_does_not_remove_the_other_of_two() {
    let (mut cluster, _) = Cluster::with_leader(1, |_| {});
    let before_growth = image(&cluster, 1);
    grow(&mut cluster, 1, 2, 0);

    roll_back(&mut cluster, 1, before_growth);
    spread_notices(&mut cluster, 1);
    assert_ne!(cluster.node(2).state(), NodeState::Removed);
    let reason = reason(&cluster, 2);
    assert!(
        reason.contains("node 1 runs on an old copy") && !reason.contains("rejoin"),
        "{reason}"
    );
}

#[test]
fn old_image_does_not_remove_a_learner() {
    let (mut cluster, _) = Cluster::with_leader(1, |_| {});
    let before_growth = image(&cluster, 1);

    // After this restart, the image leads in the same term as the learner's leader did.
    cluster.restart(1);
    cluster.elect();
    cluster.join(2, 0);
    cluster.admin(1, Admin::AddLearner(learner(cluster.replica(2)))).unwrap();
    cluster.pass(1_500);

    roll_back(&mut cluster, 1, before_growth);
    assert_eq!(cluster.node(1).raft().term(), cluster.node(2).raft().term());
    spread_notices(&mut cluster, 1);
    assert_ne!(cluster.node(2).state(), NodeState::Removed);
}

#[test]
fn old_image_does_not_remove_a_successor() {
    let (mut cluster, _) = Cluster::with_leader(1, |_| {});
    cluster.join(2, 0);
    cluster.admin(1, Admin::AddLearner(learner(cluster.replica(2)))).unwrap();
    let before_replacement = image(&cluster, 1);
    cluster.admin(1, Admin::Remove(NodeId(2))).unwrap();
    grow(&mut cluster, 1, 2, 1);

    roll_back(&mut cluster, 1, before_replacement);
    spread_notices(&mut cluster, 1);
    assert_ne!(cluster.node(2).state(), NodeState::Removed);
}

/// Guarantee: N13
#[test]
fn running_member_learns_its_removal() {
    for size in [2, 3] {
        let (mut cluster, leader) = Cluster::with_leader(size, |_| {});
        let removed = cluster.another(leader);
        shake_hands(&mut cluster);
        cluster.admin(leader, Admin::Remove(NodeId(removed))).unwrap();
        cluster.pass(100);
        assert_eq!(cluster.node(removed).state(), NodeState::Removed, "one of {size}");
    }
}

/// Guarantee: N13
#[test]
fn stopped_member_learns_its_removal() {
    let (mut cluster, leader) = Cluster::with_leader(3, |_| {});
    let removed = cluster.another(leader);
    cluster.crash(removed, CrashKind::Process);
    cluster.admin(leader, Admin::Remove(NodeId(removed))).unwrap();

    cluster.restart(removed);
    shake_hands(&mut cluster);
    cluster.pass(2_000);
    assert_eq!(cluster.node(removed).state(), NodeState::Removed);
}
