//! A removed member learns of its removal, and a member on an old disk image removes no other.

use super::*;
use beachdb_env::sim::SimDisk;
use beachdb_raft::message::{Append, Body, Message, Proposal};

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
            // The links of this harness carry no uid.
            let mut facts = testing::handshake(cluster.node(other), NodeId(node));
            facts.cluster = cluster.node(node).cluster();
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
    cluster.pass(7_000);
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

/// The image leads in the same term, and is back before any election timer has fired.
#[test]
fn old_image_of_the_present_leader_removes_nobody() {
    let (mut cluster, _) = Cluster::with_leader(1, |_| {});
    let alone = cluster.node(1).raft().membership().to_entry();
    grow(&mut cluster, 1, 2, 0);
    grow(&mut cluster, 1, 3, 0);

    let (from, term) = (cluster.replica(1), cluster.node(1).raft().term());
    for node in [2, 3] {
        assert_eq!(cluster.node(node).raft().leader(), Some(from));
        let (applied, batches) = (LogIndex(1_000), vec![alone.clone()]);
        let body =
            Body::Propose(Proposal { run: 1, number: 0, applied, requires_login: false, batches });
        let to = cluster.replica(node);
        cluster.deliver(Message { from, to, term, body });
        assert_eq!(cluster.node(node).state(), NodeState::Serving);
    }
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

/// The image has a later membership than the real cluster, because an operator has added a node.
#[test]
fn old_image_with_new_members_removes_nobody() {
    let (mut cluster, _) = Cluster::with_leader(1, |_| {});
    let before_growth = image(&cluster, 1);
    grow(&mut cluster, 1, 2, 0);
    grow(&mut cluster, 1, 3, 0);

    roll_back(&mut cluster, 1, before_growth);
    cluster.crash(2, CrashKind::Process);
    cluster.heal();
    grow(&mut cluster, 1, 3, 1);
    cluster.restart(2);
    cluster.cut(2, 3);
    spread_notices(&mut cluster, 1);
    assert_ne!(cluster.node(2).state(), NodeState::Removed);
}

#[cfg(beach_planted)]
#[test]
fn planted_removal_by_one_notice_is_caught() {
    use beachdb_base::planted::{Bug, select};
    old_image_with_new_members_removes_nobody();
    select(Some(Bug::OneNoticeRemoves));
    let seen = std::panic::catch_unwind(old_image_with_new_members_removes_nobody);
    select(None);
    assert!(seen.is_err(), "OneNoticeRemoves is not caught");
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
        assert_eq!(cluster.node(removed).state(), NodeState::Removed, "{size}");
    }
}

/// Returns a cluster of three, its leader, and a member that was removed while it was down.
fn remove_stopped_member() -> (Cluster, u64, u64) {
    let (mut cluster, leader) = Cluster::with_leader(3, |_| {});
    let removed = cluster.another(leader);
    cluster.crash(removed, CrashKind::Process);
    cluster.admin(leader, Admin::Remove(NodeId(removed))).unwrap();
    (cluster, leader, removed)
}

/// Guarantee: N13
#[test]
fn stopped_member_learns_its_removal_from_most_voters() {
    let (mut cluster, _, removed) = remove_stopped_member();
    cluster.restart(removed);
    shake_hands(&mut cluster);
    cluster.pass(2_000);
    assert_eq!(cluster.node(removed).state(), NodeState::Removed);
}

/// Guarantee: N13
#[test]
fn stopped_member_learns_its_removal_from_the_last_voter() {
    let (mut cluster, leader) = Cluster::with_leader(1, |_| {});
    let (other, removed) = (2, 3);

    // A cluster of one that was given its members gets its uid at its second start.
    cluster.restart(leader);
    cluster.elect();
    grow(&mut cluster, leader, other, 0);
    grow(&mut cluster, leader, removed, 0);
    cluster.crash(removed, CrashKind::Process);
    for node in [removed, other] {
        cluster.admin(leader, Admin::Remove(NodeId(node))).unwrap();
    }
    cluster.crash(other, CrashKind::Process);

    // After a flush, the next start does not apply the removal again.
    cluster.ask(leader, Request::Admin(AdminRequest::Compact { start: b"", end: b"" }));
    let durable = cluster.node(leader).cx.replica.durable_membership().unwrap();
    assert_eq!(durable.1.voter_count(), 1);
    cluster.crash(leader, CrashKind::PowerLoss);
    cluster.restart(leader);

    cluster.restart(removed);
    shake_hands(&mut cluster);
    cluster.pass(2_000);
    assert_eq!(cluster.node(removed).state(), NodeState::Removed);
}

/// Guarantee: N13
#[test]
fn replaced_member_learns_its_removal_from_one_voter() {
    let (mut cluster, leader, replaced) = remove_stopped_member();
    let (old, old_disk) = (cluster.config(replaced).clone(), image(&cluster, replaced));
    grow(&mut cluster, leader, replaced, 1);
    assert_eq!(cluster.node(leader).notice_of_replacement(cluster.replica(replaced)), None);

    *cluster.config(replaced) = old;
    cluster.crash(replaced, CrashKind::Process);
    cluster.host_mut(replaced).disk = old_disk;
    cluster.crash(replaced, CrashKind::Process);
    cluster.restart(replaced);

    let notice = cluster.node(leader).notice_of_replacement(cluster.replica(replaced)).unwrap();
    let (now, from) = (cluster.now(), cluster.replica(leader));
    let node = &mut cluster.driver(replaced).node;
    node.receive_notice(now, from, beachdb_base::ClusterUid(77), notice.clone());
    assert_ne!(node.state(), NodeState::Removed, "another cluster has no say");
    node.receive_notice(now, from, node.cluster(), notice);
    assert_eq!(node.state(), NodeState::Removed);
}

/// Guarantee: C9
#[test]
fn old_image_of_the_only_voter_stops_serving() {
    let (mut cluster, _) = Cluster::with_leader(1, |_| {});
    let before_growth = image(&cluster, 1);
    grow(&mut cluster, 1, 2, 0);
    grow(&mut cluster, 1, 3, 0);
    cluster.put(1, "k", "new");

    roll_back(&mut cluster, 1, before_growth);
    cluster.heal();
    cluster.pass(5_000);
    assert_eq!(cluster.node(1).raft().membership().voter_count(), 1, "it follows nobody");
    refuse_as_outdated(&mut cluster, 1);
    assert_eq!(cluster.node(1).state(), NodeState::Conflict);
    cluster.pass(5_000);
    assert_eq!(cluster.get(2, "k").as_deref(), Some("new"));

    // It remembers this without its peers.
    cluster.cut_off(1);
    cluster.restart(1);
    cluster.pass(1_000);
    assert_eq!(cluster.node(1).state(), NodeState::Conflict);
    assert!(reason(&cluster, 1).contains("on an old copy of its data"));
}

/// The only voter does not remember the sender, as after a removal under an older version.
#[test]
fn one_stale_leader_neither_stops_nor_deposes_the_only_voter() {
    let (mut cluster, _) = Cluster::with_leader(1, |_| {});
    let term = cluster.node(1).raft().term();
    send_heartbeat(&mut cluster, ReplicaId { node: NodeId(2), incarnation: 7 }, 1);

    assert_eq!(cluster.node(1).raft().term(), term);
    assert_eq!(cluster.node(1).state(), NodeState::Serving);
}

#[test]
fn conflict_sends_nothing_to_an_old_learner() {
    let (mut cluster, _) = Cluster::with_leader(1, |_| {});
    cluster.join(2, 0);
    cluster.admin(1, Admin::AddLearner(learner(cluster.replica(2)))).unwrap();
    cluster.pass(1_500);
    shake_hands(&mut cluster);

    refuse_as_outdated(&mut cluster, 1);
    assert_eq!(cluster.node(1).state(), NodeState::Conflict);
    cluster.intercept(|it| it.from.node == NodeId(1));
    cluster.pass(3_000);
    assert_eq!(cluster.intercept(|_| false), []);
}

#[test]
fn late_refusal_spares_a_node_that_has_added_members_since() {
    let (mut cluster, _) = Cluster::with_leader(1, |_| {});
    let since = cluster.node(1).extensions(NodeId(2)).alone_since.unwrap();
    grow(&mut cluster, 1, 2, 0);

    let now = cluster.now();
    cluster.driver(1).node.refused_as_outdated(now, since);
    assert_eq!(cluster.node(1).state(), NodeState::Serving);
}

/// Guarantee: C9
#[test]
fn only_voter_remembers_the_last_change_of_voters() {
    let (mut cluster, _) = Cluster::with_leader(1, tiny);
    let since = |cluster: &Cluster| cluster.node(1).extensions(NodeId(2)).voters_since;
    let remove_and_forget = |cluster: &mut Cluster, node| {
        cluster.admin(1, Admin::Remove(NodeId(node))).unwrap();
        cluster.crash(node, CrashKind::Process);
        let removed_at = cluster.node(1).raft().membership_index();
        outgrow(cluster, 1, removed_at);
        cluster.crash(1, CrashKind::Process);
        cluster.restart(1);
        cluster.elect();
        removed_at
    };

    // The record needs the uid, which this cluster gets at its second start.
    cluster.restart(1);
    cluster.elect();

    // A learner changes nothing, even after the log has released its entries.
    let founded_at = since(&cluster).unwrap();
    cluster.join(2, 0);
    cluster.admin(1, Admin::AddLearner(learner(cluster.replica(2)))).unwrap();
    remove_and_forget(&mut cluster, 2);
    assert_eq!(since(&cluster), Some(founded_at));

    // After a real shrink, the old record would let the removed voter stop this node.
    grow(&mut cluster, 1, 3, 0);
    assert_eq!(since(&cluster), None);
    let removed_at = remove_and_forget(&mut cluster, 3);
    assert_eq!(since(&cluster), Some(removed_at));
}

/// A member refuses the present HELLO of this node.
fn refuse_as_outdated(cluster: &mut Cluster, node: u64) {
    let (now, since) =
        (cluster.now(), cluster.node(node).extensions(NodeId(2)).alone_since.unwrap());
    cluster.driver(node).node.refused_as_outdated(now, since);
}

/// Delivers the first APPEND of a leader of the next term.
fn send_heartbeat(cluster: &mut Cluster, from: ReplicaId, to: u64) {
    let prev = (LogIndex::ZERO, Term::ZERO);
    let append = Append { session: 1, round: 1, prev, commit: prev.0, entries: Vec::new() };
    let (to, term) = (cluster.replica(to), cluster.node(to).raft().term().next());
    cluster.deliver(Message { from, to, term, body: Body::Append(append) });
}

#[test]
fn old_image_of_a_removed_leader_causes_no_conflict() {
    let (mut cluster, _) = Cluster::with_leader(1, |_| {});
    grow(&mut cluster, 1, 2, 0);
    let former = cluster.replica(1);
    cluster.admin(1, Admin::Remove(NodeId(1))).unwrap();
    cluster.crash(1, CrashKind::Process);
    cluster.elect();

    cluster.join(3, 0);
    cluster.admin(2, Admin::AddLearner(learner(cluster.replica(3)))).unwrap();
    cluster.pass(1_500);
    shake_hands(&mut cluster);

    send_heartbeat(&mut cluster, former, 2);
    cluster.elect();
    assert_eq!(cluster.node(2).state(), NodeState::Serving);
}

/// The handshakes may be from before the voter replaced an earlier incarnation.
#[test]
fn old_handshakes_do_not_remove_a_voter_that_loses_its_leader() {
    let (mut cluster, leader) = Cluster::with_leader(3, |_| {});
    let voter = cluster.another(leader);
    cluster.put(leader, "k", "v");
    for other in cluster.others(voter) {
        let mut facts = testing::handshake(cluster.node(other), NodeId(voter));
        facts.known += 1;
        cluster.driver(voter).event(Event::PeerUp(facts));
    }

    cluster.cut_off(voter);
    cluster.pass(4_000);
    assert_eq!(cluster.node(voter).raft().leader(), None);
    assert_ne!(cluster.node(voter).state(), NodeState::Removed);

    // A real link would have renewed its facts by now.
    cluster.pass(6_000);
    assert_eq!(cluster.node(voter).state(), NodeState::Removed);
}
