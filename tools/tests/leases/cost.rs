//! What many leases cost a node.

use crate::{black_box, client, cluster};
use beachdb_client::Lease;
use std::time::{Duration, Instant};

const LEASES: u32 = 10_000;
const TTL: Duration = Duration::from_secs(10);
const WINDOW: Duration = Duration::from_secs(20);
/// Connections that grant, and that renew if the leases do not share a thread.
const CLIENTS: u32 = 100;

/// Prints the share of a core and the syncs per second. First one process keeps all leases. Then each lease is renewed by a request of
/// its own, as if it belonged to another process.
#[test]
#[ignore = "a measurement of one minute"]
fn cost_of_ten_thousand_leases() {
    let cluster = cluster(1);
    let (node, endpoint) = (cluster.node(1), &cluster.endpoints()[0]);
    let daemon = node.daemon.as_ref().unwrap();
    let measure = |what: &str| {
        let sample = || (daemon.cpu_ticks(), black_box::metric(daemon, "beachd_log_syncs_total"));
        let (begun, before) = (Instant::now(), sample());
        std::thread::sleep(WINDOW);
        let (after, seconds) = (sample(), begun.elapsed().as_secs_f64());
        // A tick is a hundredth of a second.
        let (percent, syncs) =
            ((after.0 - before.0) as f64 / seconds, (after.1 - before.1) / seconds);
        println!("{what}: {percent:.2} % of a core, {syncs:.2} syncs per second");
        (percent, syncs)
    };

    let leases: Vec<Lease> = std::thread::scope(|scope| {
        let grant = || {
            let mut client = client(endpoint);
            (0..LEASES / CLIENTS).map(|_| client.lease(TTL).unwrap()).collect::<Vec<_>>()
        };
        let threads: Vec<_> = (0..CLIENTS).map(|_| scope.spawn(grant)).collect();
        threads.into_iter().flat_map(|thread| thread.join().unwrap()).collect()
    });
    let shared = measure("one process");
    assert!(leases.iter().all(Lease::is_held));

    let ids: Vec<_> = leases.into_iter().map(|lease| [lease.detach().0.to_be_bytes()]).collect();
    let (begun, gap) = (Instant::now(), TTL / 3 / LEASES);
    let single = std::thread::scope(|scope| {
        for first in 0..CLIENTS {
            let ids = &ids;
            scope.spawn(move || renew_singly(node.connect(), ids, first, (begun, gap)));
        }
        measure("a request for each renewal")
    });
    assert_eq!(client(endpoint).list_leases().unwrap().len(), LEASES as usize);
    for (percent, syncs) in [shared, single] {
        // One more sync can be at the edge of the window.
        assert!(percent < 5.0 && syncs <= 10.0 + 1.0 / WINDOW.as_secs_f64());
    }
}

/// Sends every hundredth renewal, each at its time, without waiting for the reply to the one before.
fn renew_singly(
    mut wire: black_box::Wire,
    ids: &[[[u8; 8]; 1]],
    first: u32,
    (begun, gap): (Instant, Duration),
) {
    use beachdb_proto::{LeaseIds, LeaseRequest, Request, Response};
    const IN_FLIGHT: usize = 16;
    let turns = (first..).step_by(CLIENTS as usize).take_while(|turn| gap * *turn < WINDOW);
    for (sent, turn) in turns.enumerate() {
        std::thread::sleep((gap * turn).saturating_sub(begun.elapsed()));
        let ids = LeaseIds::new(&ids[(turn % LEASES) as usize]);
        wire.send(&Request::Lease(LeaseRequest::Renew(ids))).unwrap();
        if sent >= IN_FLIGHT {
            let reply = wire.reply().response;
            assert!(
                matches!(&reply, Response::Leases(reply) if reply.leases[0].ttl_ms > 0),
                "{reply:?}"
            );
        }
    }
}
