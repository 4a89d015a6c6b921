//! Where the time of a request went, in a cluster: what was waited for is named, and the stages sum
//! to the whole.

use super::*;
use beachdb_base::breakdown::Breakdown;
use beachdb_base::trace::Stage;
use beachdb_env::Lane;

const MS: u64 = 1_000_000;

/// Where the time of the last answered request of a node went. All of them sum to their total.
fn last_path(cluster: &mut Cluster, node: u64) -> Breakdown {
    let paths = std::mem::take(&mut cluster.driver(node).paths);
    for (origin, path) in &paths {
        let sum: u64 = path.stages().map(|(_, ns)| ns).sum();
        assert_eq!(sum, path.total(), "{origin:?}");
    }
    paths.last().expect("a request was answered").1
}

#[test]
fn a_write_that_waits_for_the_other_nodes_says_which_one_completed_the_quorum() {
    let (mut cluster, leader) = Cluster::with_leader(3, |_| {});
    let followers = cluster.others(leader);
    for follower in &followers {
        cluster.hold(*follower, Lane::Log, true);
    }
    let put = cluster.send_put(leader, "a", "1");
    cluster.pass(40);
    assert_eq!(cluster.reply(leader, put), None, "no majority has it");
    cluster.hold(followers[1], Lane::Log, false);
    assert!(matches!(cluster.answer(leader, put), Response::Written { .. }));
    let path = last_path(&mut cluster, leader);
    assert_eq!(path.peer(), Some(NodeId(followers[1])));
    assert_eq!((path.of(Stage::Replicate), path.total()), (40 * MS, 40 * MS), "{path:?}");
    assert!(cluster.driver(leader).node.stages_mut().summary(Stage::Replicate).count > 0);
}

#[test]
fn a_write_that_waits_for_the_disk_of_its_leader_says_so() {
    let (mut cluster, leader) = Cluster::with_leader(3, |_| {});
    cluster.hold(leader, Lane::Log, true);
    let put = cluster.send_put(leader, "a", "1");
    cluster.pass(30);
    cluster.hold(leader, Lane::Log, false);
    assert!(matches!(cluster.answer(leader, put), Response::Written { .. }));
    let path = last_path(&mut cluster, leader);
    assert_eq!(path.peer(), None, "both others had it long before");
    assert_eq!(path.of(Stage::Append) + path.of(Stage::Sync), 30 * MS, "{path:?}");
    assert_eq!(path.total(), 30 * MS);
}

#[test]
fn a_read_that_waits_for_a_confirmation_says_so() {
    let (mut cluster, leader) = Cluster::with_leader(3, |_| {});
    cluster.put(leader, "a", "1");
    // The next heartbeat asks again.
    cluster.cut_off(leader);
    let get = cluster.send_get(leader, "a");
    cluster.pass(20);
    cluster.heal();
    assert!(matches!(cluster.answer(leader, get), Response::Value { .. }));
    let path = last_path(&mut cluster, leader);
    assert_eq!(path.of(Stage::Replicate), path.total(), "{path:?}");
    assert!(path.total() >= 20 * MS);
}

/// A request that is given up after 50 ms, and where its time went.
fn expired_path(cluster: &mut Cluster, node: u64, request: Request<'_>) -> Breakdown {
    let origin = Origin { conn: 9, request_id: cluster.now().0 };
    cluster.driver(node).request(origin, request, 50);
    cluster.settle();
    cluster.pass(100);
    assert_eq!(error(cluster.reply(node, origin)).code, ErrorCode::DeadlineExceeded);
    last_path(cluster, node)
}

#[test]
fn what_is_given_up_says_what_it_waited_for_until_then() {
    let (mut cluster, leader) = Cluster::with_leader(3, |_| {});
    let batch = put_batch("a", "1");
    let put = write_request(&batch);
    let get = get_request("a");
    cluster.cut_off(leader);
    for (request, held, stage) in
        [(get, false, Stage::Replicate), (put, false, Stage::Replicate), (put, true, Stage::Sync)]
    {
        cluster.hold(leader, Lane::Log, held);
        let path = expired_path(&mut cluster, leader, request);
        assert!(path.total() >= 50 * MS);
        assert_eq!(path.of(stage), path.total(), "{} {path:?}", stage.name());
    }
}

#[test]
fn a_write_whose_entry_a_snapshot_replaced_waited_for_the_decision_until_then() {
    let (mut cluster, old) = Cluster::with_leader(3, tiny);
    cluster.cut_off(old);
    let batch = put_batch("lost", "1");
    let put = Origin { conn: 9, request_id: 1 };
    cluster.driver(old).request(put, write_request(&batch), 60_000);
    cluster.settle();
    let new = cluster.elect_without(old);
    let stands_at = cluster.node(old).applied();
    outgrow(&mut cluster, new, stands_at);
    cluster.heal();
    cluster.run_until(20_000, |c| c.installed(old) == 1);
    let answer = error(cluster.reply(old, put));
    assert_eq!((answer.code, answer.effect), (ErrorCode::NotLeader, Outcome::Unknown));
    let path = last_path(&mut cluster, old);
    assert!(path.total() > 2_500 * MS, "{path:?}");
    assert_eq!(path.of(Stage::Commit), path.total(), "{path:?}");
}
