//! Elections after the driver has reported the death of the leader.

use super::cluster::Cluster;
use super::doubles::replica;
use super::paper::{
    FOUR, ONE, THREE, TWO, answer, append, granted, only, pre_vote, role, three_with_a_leader, vote,
};
use crate::{Change, Config, Event, Parameters, Role};
use beachdb_base::NodeId;

const MS: u64 = 1_000_000;

/// `node` gets the report that node 1 has died, and the tick that is then due.
fn report(cluster: &mut Cluster, node: NodeId) {
    let survivor = cluster.node_mut(node);
    survivor.raft.as_mut().expect("it is up").peer_died(survivor.clock, replica(1));
    cluster.step(node, Event::Tick);
}

/// One millisecond passes on all clocks. What was in flight before arrives, and is synced.
fn pass_one_ms(cluster: &mut Cluster) {
    for message in cluster.take(|_| true) {
        cluster.hand_over(message);
    }
    for node in cluster.up() {
        cluster.sync(node, usize::MAX);
        let replica = cluster.node_mut(node);
        replica.clock = replica.clock.plus(MS);
        cluster.step(node, Event::Tick);
    }
}

fn pass_ms(cluster: &mut Cluster, ms: u64) {
    (0..ms).for_each(|_| pass_one_ms(cluster));
}

/// The survivors that lead, with their terms.
fn successors(cluster: &Cluster) -> Vec<(NodeId, u64)> {
    let leads = |node: &NodeId| *node != ONE && role(cluster, *node).0 == Role::Leader;
    cluster.up().into_iter().filter(leads).map(|node| (node, role(cluster, node).1)).collect()
}

/// Node 1 dies. Each of `reports` is a survivor, and the millisecond in which it gets the report.
/// Returns the successors one heartbeat after the last report.
fn fail_over(mut cluster: Cluster, reports: &[(NodeId, u64)]) -> Vec<(NodeId, u64)> {
    cluster.crash(ONE, 0);
    for ms in 0..=reports.iter().map(|(_, at)| *at).max().expect("a report") {
        for (node, _) in reports.iter().filter(|(_, at)| *at == ms) {
            report(&mut cluster, *node);
        }
        pass_one_ms(&mut cluster);
    }
    pass_ms(&mut cluster, Parameters::default().heartbeat_ns / MS);
    successors(&cluster)
}

/// Nodes 2 and 3 get the report in either order, up to 80 ms apart.
fn report_orders() -> impl Iterator<Item = [(NodeId, u64); 2]> {
    (0..=80).flat_map(|ms| [[(TWO, 0), (THREE, ms)], [(TWO, ms), (THREE, 0)]])
}

/// The orders include those in which both survivors ask at the same moment.
/// Guarantee: N11
#[test]
fn survivors_elect_in_one_term() {
    for reports in report_orders() {
        let elected = fail_over(three_with_a_leader(), &reports);
        assert!(matches!(elected[..], [(_, 2)]), "{reports:?}: {elected:?}");
    }
}

#[test]
fn longer_log_wins() {
    for (ahead, behind) in [(TWO, THREE), (THREE, TWO)] {
        for reports in report_orders() {
            let mut cluster = three_with_a_leader();
            cluster.block(ONE, behind, true);
            cluster.propose(ONE, "committed");
            cluster.settle();
            assert_eq!(fail_over(cluster, &reports), [(ahead, 2)], "{reports:?}");
        }
    }
}

/// Node 2 has the first rank, but the others know it as a tie-breaker.
fn with_a_tie_breaker() -> Cluster {
    let mut cluster = three_with_a_leader();
    let timeout_ns = Parameters::default().election_timeout_ns;
    let mut tell = |node, of, ns| {
        cluster
            .node_mut(node)
            .raft
            .as_mut()
            .expect("it is up")
            .set_timeout_of(replica(of), Some(ns));
    };
    [ONE, THREE].into_iter().for_each(|node| tell(node, 2, 4 * timeout_ns));
    [1, 3].into_iter().for_each(|of| tell(TWO, of, timeout_ns / 4));
    cluster
}

/// Guarantee: N16
#[test]
fn tie_breaker_wins_only_if_no_other_survivor_can() {
    for reports in report_orders().step_by(7) {
        assert_eq!(fail_over(with_a_tie_breaker(), &reports), [(THREE, 2)], "{reports:?}");

        let mut cluster = with_a_tie_breaker();
        cluster.block(ONE, THREE, true);
        cluster.propose(ONE, "committed");
        cluster.settle();
        assert_eq!(fail_over(cluster, &reports), [(TWO, 2)], "{reports:?}");
    }
}

#[test]
fn one_short_timeout_makes_no_tie_breakers() {
    let mut cluster = three_with_a_leader();
    let raft = cluster.node_mut(ONE).raft.as_mut().expect("it is up");
    raft.set_timeout_of(replica(3), Some(MS));
    assert_eq!([1, 2, 3].map(|node| raft.is_tie_breaker(replica(node))), [false; 3]);
    raft.set_timeout_of(replica(2), Some(MS));
    assert_eq!([1, 2, 3].map(|node| raft.is_tie_breaker(replica(node))), [true, false, false]);
}

#[test]
fn five_voters_elect_in_one_term() {
    for late in 0..16 {
        let mut cluster = Cluster::new(5);
        cluster.elect(ONE);
        let reports = [2, 3, 4, 5].map(|node| (NodeId(node), 10 * (late >> (node - 2) & 1)));
        let elected = fail_over(cluster, &reports);
        assert!(matches!(elected[..], [(_, 2)]), "{reports:?}: {elected:?}");
    }
}

#[test]
fn minority_cannot_depose() {
    let mut cluster = three_with_a_leader();
    cluster.partition(&[&[ONE], &[THREE]]);
    report(&mut cluster, THREE);
    pass_ms(&mut cluster, 5_000);
    assert_eq!(role(&cluster, ONE), (Role::Leader, 1));
    assert_eq!(role(&cluster, THREE), (Role::PreCandidate, 1));
}

/// The other survivor has an older version or read leases, and cannot win with its shorter log.
#[test]
fn voter_without_report_waits() {
    let mut cluster = three_with_a_leader();
    cluster.block(ONE, THREE, true);
    cluster.propose(ONE, "committed");
    cluster.settle();
    cluster.crash(ONE, 0);
    report(&mut cluster, TWO);
    pass_ms(&mut cluster, 999);
    assert_eq!(successors(&cluster), []);
    pass_ms(&mut cluster, 100);
    assert_eq!(successors(&cluster), [(TWO, 2)]);
}

#[test]
fn turns_end_after_two_timeouts() {
    let mut cluster = three_with_a_leader();
    cluster.crash(ONE, 0);
    cluster.crash(THREE, 0);
    report(&mut cluster, TWO);
    pass_ms(&mut cluster, 2_000);
    let two = cluster.node(TWO);
    assert!(two.raft().next_deadline().since(two.clock) > 900 * MS);
}

#[test]
fn leader_cancels_the_report() {
    for by_part in [false, true] {
        let mut cluster = three_with_a_leader();
        let two = cluster.node_mut(TWO);
        two.raft.as_mut().expect("it is up").peer_died(two.clock, replica(1));
        if by_part {
            cluster.step(TWO, Event::PartArrived(replica(1)));
        } else {
            cluster.step(TWO, Event::Tick);
            assert_eq!(cluster.node(TWO).raft().leader(), None);
            cluster.run_rounds(ONE, 1);
        }
        let two = cluster.node(TWO);
        assert_eq!(two.raft().leader(), Some(replica(1)));
        assert!(two.raft().next_deadline().since(two.clock) >= 1_000 * MS);
        assert!(!granted(&only(answer(&mut cluster, pre_vote(3, 2, 2, (1, 1))))));
    }
}

#[test]
fn death_of_a_follower_is_ignored() {
    let mut cluster = three_with_a_leader();
    for node in [ONE, TWO] {
        let survivor = cluster.node_mut(node);
        let raft = survivor.raft.as_mut().expect("it is up");
        let deadline = raft.next_deadline();
        raft.peer_died(survivor.clock, replica(3));
        assert_eq!(raft.next_deadline(), deadline);
        assert!(!granted(&only(answer(&mut cluster, pre_vote(3, node.0, 2, (1, 1))))));
    }
}

/// Guarantee: R3
#[test]
fn read_leases_ignore_the_report() {
    let mut config = Config::new(replica(0), 1);
    config.settings.lease_drift_ppm = Some(500);
    let mut cluster = Cluster::with(3, config);
    answer(&mut cluster, append((1, 2, 1), (0, 0), &[1], 0));
    report(&mut cluster, TWO);
    assert_eq!(cluster.node(TWO).raft().leader(), Some(replica(1)));
    assert!(!granted(&only(answer(&mut cluster, pre_vote(3, 2, 2, (1, 1))))));
    assert_eq!(answer(&mut cluster, vote(3, 2, 2, (1, 1))), []);
}

#[test]
fn learner_only_forgets_the_leader() {
    let mut cluster = three_with_a_leader();
    cluster.join(FOUR);
    cluster.step(ONE, Event::ProposeChange(Change::AddLearner(cluster.learner(FOUR))));
    pass_ms(&mut cluster, 200);
    assert_eq!(cluster.node(FOUR).raft().leader(), Some(replica(1)));
    cluster.settle();
    cluster.crash(ONE, 0);
    report(&mut cluster, FOUR);
    pass_ms(&mut cluster, 200);
    assert_eq!(cluster.node(FOUR).raft().leader(), None);
    assert_eq!(role(&cluster, FOUR), (Role::Follower, 1));
}
