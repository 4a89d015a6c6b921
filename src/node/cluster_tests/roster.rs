//! Changes of members that wait in the roster.

use super::users::{ask, code};
use super::*;
use beachdb_base::access::{RosterChange, RosterStep, Secret};

fn request_removal(cluster: &mut Cluster, at: u64, node: u64) {
    let change = RosterChange { member: cluster.replica(node), step: RosterStep::Remove }.encode();
    let request = Request::Admin(AdminRequest::Access(Secret(&change)));
    assert_eq!(code(&ask(cluster, at, 1, request)), None);
}

fn member_count(cluster: &Cluster, at: u64) -> usize {
    cluster.node(at).status(cluster.now()).members.len()
}

/// Requests the removal of a running follower while the other follower is down. That one returns
/// after `outage_ms`. The result is the number of members at the end.
fn members_after_outage(outage_ms: u64) -> usize {
    let (mut cluster, leader) = Cluster::with_leader(3, |_| {});
    let [down, removed] = cluster.others(leader)[..] else { unreachable!() };
    cluster.crash(down, CrashKind::Process);
    cluster.pass(3_000);
    request_removal(&mut cluster, leader, removed);
    cluster.pass(outage_ms);
    assert_eq!(member_count(&cluster, leader), 3, "the removal would cost the majority");
    cluster.restart(down);
    cluster.pass(3_000);
    member_count(&cluster, leader)
}

#[test]
fn removal_waits_until_it_is_safe() {
    assert_eq!(members_after_outage(2_000), 2);
}

#[test]
fn abandoned_removal_is_withdrawn() {
    assert_eq!(members_after_outage(6_000), 3);
}

#[test]
fn address_enters_the_membership_after_the_member_has_answered_there() {
    let (mut cluster, leader) = Cluster::with_leader(3, |_| {});
    let [moved, other] = cluster.others(leader)[..] else { unreachable!() };
    let member = cluster.replica(moved);
    let is_proven = |cluster: &Cluster| {
        cluster.node(other).raft().membership().replica(member).unwrap().peer_address == "new:1"
    };
    let change = RosterChange { member, step: RosterStep::Address("new:1".into()) }.encode();
    let request = Request::Admin(AdminRequest::Access(Secret(&change)));
    assert_eq!(code(&ask(&mut cluster, leader, 1, request)), None);
    cluster.pass(1_000);
    assert!(!is_proven(&cluster));

    let facts = PeerFacts { peer_address: "new:1".into(), ..cluster.facts(moved, leader) };
    cluster.driver(leader).event(Event::PeerUp(facts));
    cluster.run_until(1_000, is_proven);
    cluster.crash(other, CrashKind::PowerLoss);
    cluster.restart(other);
    assert!(is_proven(&cluster));
}
