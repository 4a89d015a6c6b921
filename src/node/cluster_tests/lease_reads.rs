//! Reads by lease: the leader asks no other node.

use super::*;
use beachdb_base::limits::LEASE_DRIFT_PPM;
use beachdb_proto::peer::LEASE_SHIFT;

fn with_leases() -> (Cluster, u64) {
    let (mut cluster, leader) = Cluster::with_leader(3, |config| {
        config.raft.lease_drift_ppm = Some(LEASE_DRIFT_PPM);
    });
    cluster.put(leader, "a", "old");
    cluster.pass(300);
    (cluster, leader)
}

/// What a node answers in the very turn in which a read arrives. `None`: it asks others first.
fn answer_at_once(cluster: &mut Cluster, node: u64) -> Option<Response> {
    let origin = Origin { conn: 1, request_id: cluster.next_request() };
    let get = get_request("a");
    cluster.driver(node).request(origin, get, 10_000);
    cluster.driver(node).event(Event::EndOfTurn);
    cluster.reply(node, origin)
}

/// Guarantee: R3
#[test]
fn a_leader_reads_by_its_lease_only_while_every_member_is_linked_and_keeps_to_it() {
    let (mut cluster, leader) = with_leases();
    let follower = cluster.another(leader);
    let said = cluster.node(follower).config().features();
    let a_millisecond_less = said - (1 << LEASE_SHIFT);
    for (says, by_lease) in [(said, true), (FEATURES, false), (a_millisecond_less, false)] {
        cluster.link(leader, follower, says);
        assert_eq!(answer_at_once(&mut cluster, leader).is_some(), by_lease, "{says:016x}");
        cluster.settle();
    }
    cluster.link(leader, follower, said);
    assert!(answer_at_once(&mut cluster, leader).is_some());
    let gone = cluster.replica(follower);
    cluster.driver(leader).event(Event::PeerUnreachable(gone));
    assert_eq!(answer_at_once(&mut cluster, leader), None, "it may come back without the setting");
}

/// A leader that was paused does not answer from its old lease, even if it has not noticed the new
/// leader.
/// Guarantee: R3
#[test]
fn a_leader_that_was_paused_does_not_answer_by_its_old_lease() {
    let (mut cluster, old) = with_leases();
    cluster.pause(old, true);
    let new = cluster.elect();
    cluster.put(new, "a", "new");
    cluster.pause(old, false);
    assert_eq!(answer_at_once(&mut cluster, old), None);
    assert_eq!(cluster.node(old).role(), Role::Leader);
    cluster.pass(2_000);
    assert_eq!(cluster.get(old, "a").as_deref(), Some("new"));
}
