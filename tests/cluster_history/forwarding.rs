//! Clients without sessions that write through followers while the leader fails.

use crate::load::{Load, Notes, Stop, client_for, run, staying_client};
use crate::partitions::{others, run_apart};
use beachdb_client::Client;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::Duration;
use testkit::cluster::Cluster;

/// Long enough for several elections on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(30);
/// Clients of each kind.
const WRITERS: usize = 4;

/// What became of the writes of some clients.
#[derive(Default, Debug)]
struct Outcomes {
    acknowledged: AtomicU64,
    refused: AtomicU64,
    unknown: AtomicU64,
}

impl Outcomes {
    /// Writes without a pause, so that every failure meets a write in flight.
    fn write_until(&self, stop: &AtomicBool, load: &Load, mut client: Client) {
        while !stop.load(Ordering::Relaxed) {
            let write = load.write_receipt(&mut client);
            let notes: &Notes = &load.notes();
            let count = match (notes.acknowledged.contains(&write), notes.refused.contains(&write))
            {
                (true, _) => &self.acknowledged,
                (_, true) => &self.refused,
                _ => &self.unknown,
            };
            count.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Acknowledged, refused, and unknown.
    fn counts(&self) -> [u64; 3] {
        [&self.acknowledged, &self.refused, &self.unknown].map(|n| n.load(Ordering::Relaxed))
    }
}

/// Runs `fault` while the clients write, and until the cluster acknowledges writes again.
fn while_writing(load: &Load, clients: Vec<(&Outcomes, Client)>, fault: impl FnOnce()) {
    let stop = AtomicBool::new(false);
    thread::scope(|scope| {
        let _stop = Stop(&stop);
        for (outcomes, client) in clients {
            scope.spawn(|| outcomes.write_until(&stop, load, client));
        }
        load.goes_on();
        fault();
        load.goes_on();
    });
}

/// The addresses of these nodes.
fn addresses(cluster: &Cluster, nodes: &[u64]) -> Vec<String> {
    nodes.iter().map(|node| cluster.node(*node).listen.to_string()).collect()
}

/// Clients of the two followers in turn.
fn at_followers(cluster: &Cluster, leader: u64) -> impl Iterator<Item = Client> {
    let followers = addresses(cluster, &others(leader));
    (0..WRITERS).map(move |n| staying_client(&followers[n % 2..=n % 2], TIMEOUT))
}

/// Both kinds of clients meet the same kills. `BEACH_KILLS` sets their number, and `--nocapture`
/// shows the figures.
#[test]
fn killed_leaders_leave_fewer_unknown_outcomes_through_followers() {
    let kills: u64 = std::env::var("BEACH_KILLS").map_or(4, |n| n.parse().expect("a number"));
    let (direct, forwarded) = (Outcomes::default(), Outcomes::default());
    run("kills with forwarding", 3, |cluster, load| {
        for _ in 0..kills {
            let leader = cluster.leader();
            let all = addresses(cluster, &[vec![leader], others(leader)].concat());
            let mut clients: Vec<_> =
                at_followers(cluster, leader).map(|c| (&forwarded, c)).collect();
            clients.extend((0..WRITERS).map(|_| (&direct, client_for(&all, TIMEOUT))));
            while_writing(load, clients, || cluster.kill(leader));
            cluster.spawn(leader);
            cluster.wait_ready(&[leader]);
        }
    });
    println!("{kills} kills of the leader, {WRITERS} clients of each kind");
    println!("| clients | acknowledged | refused | unknown |\n|---|---|---|---|");
    for (name, outcomes) in [("at the leader", &direct), ("at the followers", &forwarded)] {
        let [acknowledged, refused, unknown] = outcomes.counts();
        println!("| {name} | {acknowledged} | {refused} | {unknown} |");
    }
    let ([.., at_leader], [acknowledged, _, unknown]) = (direct.counts(), forwarded.counts());
    assert!(acknowledged > 0 && unknown < at_leader, "{forwarded:?}, and at the leader {direct:?}");
}

/// The old leader's clients wait too: it proposes their writes again when it hears of the new
/// leader.
#[test]
fn writes_on_every_node_outlast_a_partition_of_the_leader() {
    let outcomes = Outcomes::default();
    let notes = run_apart("partition with forwarding", 3, |cluster, load, network| {
        for _ in 0..2 {
            let old = cluster.leader();
            let at_old = staying_client(&addresses(cluster, &[old]), TIMEOUT);
            let clients = at_followers(cluster, old).chain([at_old]);
            while_writing(load, clients.map(|client| (&outcomes, client)).collect(), || {
                others(old).into_iter().for_each(|other| network.part(old, other));
                cluster.leader_of(&others(old));
                load.goes_on();
                network.heal();
            });
            cluster.wait_ready(&[old]);
        }
    });
    let [acknowledged, _, unknown] = outcomes.counts();
    println!("partition with forwarding: {outcomes:?}");
    // A partition may separate a proposal's entry from its reply, at most once for each client.
    let most = 2 * WRITERS as u64;
    assert!(notes.is_none() || acknowledged > 0 && unknown <= most, "{outcomes:?}");
}
