//! What many leases cost a node.

use super::client;
use beachdb_client::Lease;
use beachdb_proto::{LeaseIds, LeaseRequest, Request, Response};
use std::time::{Duration, Instant};
use testkit::cluster::Cluster;
use testkit::{Wire, let_time_pass, metric};

const LEASES: u32 = 10_000;
const TTL: Duration = Duration::from_secs(10);
const WINDOW: Duration = Duration::from_secs(20);
/// Connections that grant the leases, and that send single requests.
const CLIENTS: u32 = 100;
/// Single requests that one connection sends before it reads a reply.
const IN_FLIGHT: usize = 16;

/// Prints the share of a core and the syncs per second. First one process keeps all leases. Then
/// each lease is renewed by a request of its own, as if it belonged to another process. Pings at
/// the same times show what part of this any request costs.
#[test]
#[ignore = "a measurement of one minute"]
fn measure_ten_thousand_leases() {
    let cluster = Cluster::start(1);
    let (node, endpoint) = (cluster.node(1), &cluster.endpoints()[0]);
    let daemon = node.daemon.as_ref().unwrap();
    let measure = |what: &str| {
        let sample = || (daemon.cpu_ticks() as f64, metric(daemon, "beachd_log_syncs_total"));
        let (begun, before) = (Instant::now(), sample());
        let_time_pass(WINDOW);
        let (after, seconds) = (sample(), begun.elapsed().as_secs_f64());
        // A tick is a hundredth of a second.
        let (percent, syncs) = ((after.0 - before.0) / seconds, (after.1 - before.1) / seconds);
        println!("{what}: {percent:.2} % of a core, {syncs:.2} syncs per second");
        (percent, syncs)
    };
    let measure_singly = |what: &str, requests: &[Request<'_>]| {
        let begun = Instant::now();
        std::thread::scope(|scope| {
            for first in 0..CLIENTS {
                scope.spawn(move || send_singly(node.connect(), requests, first, begun));
            }
            measure(what)
        })
    };

    let leases: Vec<Lease> = std::thread::scope(|scope| {
        let grant = || {
            let mut client = client(endpoint);
            (0..LEASES / CLIENTS).map(|_| client.lease(TTL).unwrap()).collect::<Vec<_>>()
        };
        let threads: Vec<_> = (0..CLIENTS).map(|_| scope.spawn(grant)).collect();
        threads.into_iter().flat_map(|thread| thread.join().unwrap()).collect()
    });
    let (percent, syncs) = measure("one process");
    assert!(percent < 5.0 && syncs <= 10.0);
    assert!(leases.iter().all(Lease::is_held));

    let ids: Vec<_> = leases.into_iter().map(|lease| [lease.detach().0.to_be_bytes()]).collect();
    let renewals: Vec<_> =
        ids.iter().map(|id| Request::Lease(LeaseRequest::Renew(LeaseIds::new(id)))).collect();
    measure_singly("a request for each renewal", &renewals);
    assert_eq!(client(endpoint).list_leases().unwrap().len(), LEASES as usize);
    measure_singly("as many pings", &[Request::Ping]);
}

/// Sends one connection's share of the requests, each at its time. All connections together send
/// [`LEASES`] in a third of the TTL.
fn send_singly(mut wire: Wire, requests: &[Request<'_>], first: u32, begun: Instant) {
    let gap = TTL / 3 / LEASES;
    let turns = (first..).step_by(CLIENTS as usize).take_while(|turn| gap * *turn < WINDOW);
    for (sent, turn) in turns.enumerate() {
        let_time_pass((gap * turn).saturating_sub(begun.elapsed()));
        wire.send(&requests[turn as usize % requests.len()]).unwrap();
        if sent >= IN_FLIGHT {
            let reply = wire.reply().response;
            assert!(matches!(reply, Response::Leases(_) | Response::Pong), "{reply:?}");
        }
    }
}
