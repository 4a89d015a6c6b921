//! Histories through etcd's API, over gRPC. BeachDB's own clients write other keys meanwhile, so
//! the revisions have gaps.
//!
//! | module | what |
//! |---|---|
//! | `grpc` | a blocking gRPC client |
//! | `users` | clients that put, read, delete, and compare-and-swap at all nodes |
//! | `watcher` | a client that watches their keys, and resumes at the next node |
//! | `notes` | what the clients saw, and the rules for it |

mod grpc;
mod notes;
mod users;
mod watcher;

use crate::load::{Stop, any_seed, given_seed, run};
use crate::partitions::{others, run_apart};
use beachdb_env::sim::SimRandom;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::thread;
use std::time::Duration;
use testkit::cluster::Cluster;
use users::Users;
use watcher::Watcher;

/// Each node has one user with each timeout. The short one causes unknown outcomes, and the long
/// one is enough on a busy machine.
const TIMEOUTS: [Duration; 2] = [Duration::from_millis(300), Duration::from_secs(10)];

/// Runs `faults` while users and watchers work at all nodes, and judges what they saw.
pub fn run_etcd(name: &str, cluster: &mut Cluster, faults: impl FnOnce(&mut Cluster, &Users)) {
    let nodes: &[SocketAddr] = &cluster.nodes.iter().map(|node| node.listen).collect::<Vec<_>>();
    let mut random = SimRandom::new(given_seed().unwrap_or_else(any_seed));
    let users = &Users::default();
    let first = users.begin_history(nodes[0]);
    let (stop, abort) = (&AtomicBool::new(false), &AtomicBool::new(false));
    let last = &AtomicI64::new(i64::MAX);
    let watchers: Vec<Watcher> = thread::scope(|scope| {
        let _abort = Stop(abort);
        let watch = |at| {
            let watcher = Watcher::new(first, random.fork());
            scope.spawn(move || watcher.run(nodes, at, last, abort))
        };
        let watchers: Vec<_> = (0..nodes.len()).map(watch).collect();
        thread::scope(|scope| {
            let _stop = Stop(stop);
            for (node, timeout) in nodes.iter().flat_map(|node| TIMEOUTS.map(|t| (*node, t))) {
                let random = random.fork();
                scope.spawn(move || users.run(node, timeout, random, stop));
            }
            users.wait_for_writes();
            faults(cluster, users);
            users.wait_for_writes();
        });
        nodes.iter().for_each(|node| users.read_all(*node));
        last.store(users.revision(), Ordering::SeqCst);
        watchers.into_iter().map(|watcher| watcher.join().expect("it catches up")).collect()
    });
    let resumed: Vec<u64> = watchers.iter().map(|watcher| watcher.resumed).collect();
    let mut notes = users.notes().clone();
    notes.watched = watchers.into_iter().map(|watcher| watcher.events).collect();
    println!("{name}: {notes}; the watchers resumed {resumed:?} times");
    assert_eq!(notes.check(), Ok(()));
    assert!(!resumed.contains(&0), "a watcher stayed at one node");
    notes.assert_errors_are_noticed();
}

/// Guarantee: E2, E6
#[test]
fn etcd_histories_are_linearizable_when_leaders_are_killed() {
    let name = "etcd's API with kills";
    run(name, 3, |cluster, _| {
        run_etcd(name, cluster, |cluster, users| {
            for _ in 0..3 {
                let leader = cluster.leader();
                cluster.kill(leader);
                users.wait_for_writes();
                cluster.spawn(leader);
                cluster.wait_ready(&[leader]);
                users.wait_for_writes();
            }
        });
    });
}

/// Guarantee: E2, E6
#[test]
fn etcd_histories_are_linearizable_when_nodes_are_cut_off() {
    let name = "etcd's API with partitions";
    run_apart(name, 3, |cluster, _, network| {
        run_etcd(name, cluster, |cluster, users| {
            for choose in [Cluster::leader, Cluster::follower, Cluster::leader] {
                let away = choose(cluster);
                others(away).into_iter().for_each(|other| network.part(away, other));
                cluster.leader_of(&others(away));
                users.wait_for_writes();
                // Every answer from its own state would now be stale.
                users.try_read_all(cluster.node(away).listen, TIMEOUTS[0]);
                network.heal();
                cluster.wait_ready(&[away]);
                users.wait_for_writes();
            }
        });
    });
}
