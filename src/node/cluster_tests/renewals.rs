//! Which renewals wait to share a sync, and which do not.

use super::*;
use beachdb_base::LeaseId;
use beachdb_proto::{LeaseIds, LeaseRequest};

impl Cluster {
    fn send_renewal_on(&mut self, node: u64, conn: u64, id: LeaseId) -> Origin {
        let origin = Origin { conn, request_id: self.next_request() };
        let ids = [id.0.to_be_bytes()];
        let request = Request::Lease(LeaseRequest::Renew(LeaseIds::new(&ids)));
        self.driver(node).request(origin, request, 10_000);
        self.settle();
        origin
    }
}

#[test]
fn independent_renewals_cause_at_most_ten_syncs_a_second() {
    for (nodes, connections) in [(1, 300), (3, 300), (1, 1), (3, 1)] {
        let (mut cluster, leader) = Cluster::with_leader(nodes, |_| {});
        let id = cluster.grant(leader, 10_000);
        let before = cluster.node(leader).log().stats().syncs;

        let mut sent = Vec::new();
        for n in 0..300 {
            let node = 1 + n % nodes;
            sent.push((node, cluster.send_renewal_on(node, 10 + n % connections, id)));
            cluster.pass(10);
            if sent.len() == 15 {
                let (node, oldest) = sent.remove(0);
                assert!(matches!(cluster.reply(node, oldest), Some(Response::Leases(_))));
            }
        }
        let syncs = cluster.node(leader).log().stats().syncs - before;
        assert!(syncs <= 30, "{syncs} syncs with {nodes} nodes and {connections} connections");
    }
}

#[test]
fn renewals_one_by_one_do_not_wait_for_others() {
    for node in 1..=3 {
        let (mut cluster, leader) = Cluster::with_leader(3, |_| {});
        let id = cluster.grant(leader, 60_000);
        let begun = cluster.now();
        for _ in 0..200 {
            let renewal = cluster.send_renewal_on(node, 10, id);
            assert!(matches!(cluster.answer(node, renewal), Response::Leases(_)));
        }
        let ms = cluster.now().since(begun) / 1_000_000;
        assert!(ms < 2_000, "{ms} ms at node {node}");

        // The haste ends with that client.
        cluster.pass(200);
        let before = cluster.node(leader).log().stats().syncs;
        for conn in 0..100 {
            cluster.send_renewal_on(node, 20 + conn, id);
            cluster.pass(10);
        }
        let syncs = cluster.node(leader).log().stats().syncs - before;
        assert!(syncs <= 11, "{syncs} syncs at node {node}");
    }
}

/// A client that waits for its replies before it renews further leases.
#[derive(Clone, Copy, Debug)]
struct Agent {
    /// Its leases have these TTLs in turn.
    ttls_ms: &'static [u64],
    leases: usize,
    workers: usize,
    /// It uses this many nodes in turn.
    nodes: u64,
    /// The time between a reply and the next renewal.
    work_ms: u64,
    /// The time between two passes.
    sleep_ms: u64,
    /// Each pass has the opposite order of the previous one, which is the worst case.
    reverses: bool,
    /// The leader changes during the second pass.
    moves_leader: bool,
}

const SERIAL: Agent = Agent {
    ttls_ms: &[5_000],
    leases: 50,
    workers: 1,
    nodes: 1,
    work_ms: 30,
    sleep_ms: 0,
    reverses: true,
    moves_leader: false,
};

impl Agent {
    fn assert_keeps_its_leases(self) {
        let (mut cluster, leader) = Cluster::with_leader(3, |_| {});
        let ttls = self.ttls_ms.iter().cycle().take(self.leases);
        let mut ids: Vec<LeaseId> = ttls.map(|ttl_ms| cluster.grant(leader, *ttl_ms)).collect();
        let mut conn = 10;
        for pass in 0..3 {
            for (step, group) in ids.chunks(self.workers).enumerate() {
                if self.moves_leader && (pass, step) == (1, 5) {
                    cluster.restart(leader);
                    cluster.elect();
                }
                let mut sent = Vec::new();
                for id in group {
                    conn += 1;
                    let node = 1 + conn % self.nodes;
                    sent.push((node, cluster.send_renewal_on(node, conn, *id)));
                }
                for (node, origin) in sent {
                    let response = cluster.answer(node, origin);
                    let Response::Leases(reply) = response else { panic!("{response:?}") };
                    assert_ne!(reply.leases[0].ttl_ms, 0, "lost in pass {pass} of {self:?}");
                }
                cluster.pass(self.work_ms);
            }

            cluster.pass(self.sleep_ms);
            if self.reverses {
                ids.reverse();
            }
        }
    }
}

#[test]
fn serial_agent_keeps_its_leases() {
    SERIAL.assert_keeps_its_leases();
    Agent { nodes: 3, moves_leader: true, ..SERIAL }.assert_keeps_its_leases();
}

#[test]
fn pool_of_workers_keeps_its_leases() {
    Agent { leases: 200, workers: 4, nodes: 3, ..SERIAL }.assert_keeps_its_leases();
}

#[test]
fn renewals_of_long_leases_do_not_cost_short_ones() {
    Agent { ttls_ms: &[4_000, 600_000, 600_000], ..SERIAL }.assert_keeps_its_leases();
}

#[test]
fn agent_that_sleeps_between_passes_keeps_its_leases() {
    Agent { work_ms: 0, sleep_ms: 3_500, ..SERIAL }.assert_keeps_its_leases();
}

#[test]
fn agent_without_spare_time_keeps_its_leases() {
    Agent { leases: 160, reverses: false, ..SERIAL }.assert_keeps_its_leases();
}

/// Guarantee: L1
#[test]
fn renewals_wait_only_while_all_leases_are_fresh() {
    for node in 1..=3 {
        let (mut cluster, leader) = Cluster::with_leader(3, |_| {});
        let [short, long] = [5_000, 60_000].map(|ttl_ms| cluster.grant(leader, ttl_ms));
        let waits = |cluster: &mut Cluster| {
            cluster.renew(leader, long);
            // A prompt renewal would count as the next one of the same client.
            cluster.pass(40);
            let origin = cluster.send_renewal_on(node, 10, long);
            cluster.reply(node, origin).is_none()
        };
        cluster.pass(1_500);
        assert!(!waits(&mut cluster));
        cluster.renew(node, short);
        assert!(waits(&mut cluster));

        cluster.run_until(6_000, |it| !it.has_lease(leader, short));
        assert!(waits(&mut cluster), "a lease that has ended does not count");
    }
}
