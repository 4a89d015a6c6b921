//! Leases and watches on every node, under load and faults.
//!
//! *Holders* attach a key to a lease, renew it a few times, and abandon it. *Watchers* record every
//! change with the time of its arrival. A watcher sees the end of a lease after it has happened, so
//! an end that is seen early was early.

use crate::load::{Load, Stop, client, receipt, run, staying_client};
use crate::partitions::{others, run_apart};
use beachdb_base::batch::WriteBatch;
use beachdb_base::change::{Change, ChangeKind};
use beachdb_base::txn::{Txn, TxnOp};
use beachdb_base::{LeaseId, SequenceNumber};
use beachdb_client::WatchOptions;
use beachdb_proto::{LeaseIds, LeaseRequest, Request, Response};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};
use testkit::cluster::Cluster;
use testkit::{Wire, batch_ref, let_time_pass, wait_until};

const TTL: Duration = Duration::from_secs(2);
/// The lease clock counts whole milliseconds.
const CLOCK_STEP: Duration = Duration::from_millis(1);
/// The time between two renewals, and between two tries.
const PAUSE: Duration = Duration::from_millis(250);
/// The watched range has the keys of the holders, those of the load, the receipts, and [`MARK`].
const RANGE: (&[u8], &[u8]) = (b"held/", b"s");
const MARK: &[u8] = b"mark";

/// The keys that were attached to a lease, each with the time at which its grant or its last
/// acknowledged renewal was sent.
type Held = BTreeMap<Vec<u8>, Instant>;
/// What a watcher has received, and when.
type Seen = Mutex<Vec<(Change, Instant)>>;

/// A client of one node.
struct Holder {
    node: SocketAddr,
    wire: Option<Wire>,
    held: Held,
    renewals: usize,
}

impl Holder {
    /// `None` if the node is down.
    fn ask(&mut self, request: &Request<'_>) -> Option<Response> {
        let mut wire = self.wire.take().or_else(|| Wire::connect(self.node).ok())?;
        wire.send(request).ok()?;
        let reply = wire.receive().ok()??;
        self.wire = Some(wire);
        Some(reply.response)
    }

    /// The lease, if the request succeeded and the lease exists.
    fn lease(&mut self, request: LeaseRequest<'_>) -> Option<LeaseId> {
        let Response::Leases(reply) = self.ask(&Request::Lease(request))? else { return None };
        reply.leases.first().filter(|lease| lease.ttl_ms > 0).map(|lease| lease.id)
    }

    fn hold(&mut self, renewals: usize) -> Option<()> {
        let sent_at = Instant::now();
        let id =
            self.lease(LeaseRequest::Grant { id: LeaseId::ZERO, ttl_ms: TTL.as_millis() as u64 })?;
        let key = format!("held/{}", id.0).into_bytes();
        let then_ops = vec![TxnOp::Put { key: key.clone(), value: Vec::new(), lease: id }];
        let batch = WriteBatch::txn(&Txn { then_ops, ..Txn::default() }).expect("small");
        let Response::Txn(_) = self.ask(&Request::Txn(batch_ref(&batch)))? else { return None };
        self.held.insert(key.clone(), sent_at);
        for _ in 0..renewals {
            let_time_pass(PAUSE);
            let sent_at = Instant::now();
            if self.lease(LeaseRequest::Renew(LeaseIds::new(&[id.0.to_be_bytes()]))).is_some() {
                self.held.insert(key.clone(), sent_at);
                self.renewals += 1;
            }
        }
        Some(())
    }

    /// Returns what it has held, and the number of acknowledged renewals.
    fn run(node: SocketAddr, first: usize, stop: &AtomicBool) -> (Held, usize) {
        let mut holder = Self { node, wire: None, held: Held::new(), renewals: 0 };
        for n in (first..).take_while(|_| !stop.load(Ordering::Relaxed)) {
            if holder.hold(n * 5 % 13).is_none() {
                let_time_pass(PAUSE);
            }
        }
        (holder.held, holder.renewals)
    }
}

fn watch(endpoints: &[String], from: SequenceNumber, seen: &Seen, stop: &AtomicBool) {
    let mut client = client(endpoints);
    let mut watch = client.watch(WatchOptions::range(RANGE.0, RANGE.1).from(from));
    while !stop.load(Ordering::Relaxed) {
        match watch.wait() {
            Ok(changes) => {
                let now = Instant::now();
                seen.lock()
                    .expect("no panic")
                    .extend(changes.into_iter().map(|change| (change, now)));
            }
            Err(error) => assert!(error.safe_to_retry(), "{error}"),
        }
    }
}

fn has_ended(seen: &[(Change, Instant)], key: &[u8]) -> Option<Instant> {
    let is_end = |change: &Change| change.key == key && change.kind == ChangeKind::Delete;
    seen.iter().find(|(change, _)| is_end(change)).map(|(_, at)| *at)
}

/// Runs `faults` with two holders and a watcher on each node, and judges what they saw.
fn judged(cluster: &mut Cluster, load: &Load, faults: impl FnOnce(&mut Cluster)) {
    let endpoints = cluster.endpoints();
    let nodes: Vec<SocketAddr> = cluster.running().map(|node| node.listen).collect();
    let mut operator = staying_client(&endpoints, Duration::from_secs(60));
    operator.changes(&WatchOptions::key(MARK)).expect("the history begins");
    let mut mark = || {
        operator
            .session()
            .and_then(|mut session| session.put(MARK, b""))
            .expect("a leader")
            .last_seq
    };
    let from = mark();
    // Every write with a higher number is sent after the mark.
    let first_write = load.write_receipt(&mut client(&endpoints));
    let seen: Vec<Seen> = nodes.iter().map(|_| Seen::default()).collect();
    let (stop_holders, stop_watchers) = (AtomicBool::new(false), AtomicBool::new(false));
    let (mut held, mut renewals) = (Held::new(), 0);
    let (acknowledged, through) = thread::scope(|scope| {
        let _stop = Stop(&stop_watchers);
        let stop = Stop(&stop_holders);
        for (first, seen) in seen.iter().enumerate() {
            let (mut endpoints, stop) = (endpoints.clone(), &stop_watchers);
            endpoints.rotate_left(first);
            scope.spawn(move || watch(&endpoints, from, seen, stop));
        }
        let holder = |(n, node): (usize, &SocketAddr)| {
            let (node, stop) = (*node, &stop_holders);
            scope.spawn(move || Holder::run(node, n, stop))
        };
        let holders: Vec<_> = nodes.iter().chain(&nodes).enumerate().map(holder).collect();
        faults(cluster);
        drop(stop);
        for (keys, renewed) in holders.into_iter().map(|holder| holder.join().expect("no panic")) {
            held.extend(keys);
            renewals += renewed;
        }
        wait_until("the end of every abandoned lease", || {
            let seen = seen[0].lock().expect("no panic");
            held.keys().all(|key| has_ended(&seen, key).is_some())
        });
        let acknowledged: Vec<u64> =
            load.notes().acknowledged.range(first_write..).copied().collect();
        let through = mark();
        let has_arrived = |seen: &Seen| {
            seen.lock().expect("no panic").last().is_some_and(|(change, _)| change.seq >= through)
        };
        wait_until("the last mark at every watcher", || seen.iter().all(has_arrived));
        (acknowledged, through)
    });
    let seen: Vec<_> = seen.into_iter().map(|seen| seen.into_inner().expect("no panic")).collect();
    let margin = judge_leases(&held, &seen);
    let changes = judge_watches(&seen, (from, through), &acknowledged, load);
    println!(
        "{} leases, {renewals} renewals, the earliest end {margin:?} after its TTL; {changes} changes at each watcher",
        held.len()
    );
    assert!(held.len() >= nodes.len() && renewals >= nodes.len(), "too few leases were held");
}

/// Returns the shortest time by which a lease has outlived its TTL.
fn judge_leases(held: &Held, seen: &[Vec<(Change, Instant)>]) -> Duration {
    let margin = |(key, sent_at): (&Vec<u8>, &Instant)| {
        let ended_at =
            seen.iter().filter_map(|seen| has_ended(seen, key)).min().expect("it was waited for");
        let lived = ended_at.saturating_duration_since(*sent_at);
        assert!(
            lived + CLOCK_STEP >= TTL,
            "{} ended {lived:?} after its last acknowledged renewal",
            key.escape_ascii()
        );
        lived.saturating_sub(TTL)
    };
    held.iter().map(margin).min().unwrap_or_default()
}

/// Returns the number of changes between the two marks.
fn judge_watches(
    seen: &[Vec<(Change, Instant)>],
    (from, through): (SequenceNumber, SequenceNumber),
    acknowledged: &[u64],
    load: &Load,
) -> usize {
    let changes_of = |seen: &Vec<(Change, Instant)>| -> Vec<Change> {
        assert!(seen.is_sorted_by_key(|(change, _)| change.seq), "changes are out of order");
        seen.iter()
            .map(|(change, _)| change.clone())
            .filter(|change| change.seq <= through)
            .collect()
    };
    let all: Vec<Vec<Change>> = seen.iter().map(changes_of).collect();
    let changes = &all[0];
    assert!(all.iter().all(|other| other == changes), "the watchers saw different changes");
    assert_eq!(changes.first().map(|change| change.seq), Some(from));
    let mut counts: BTreeMap<&[u8], usize> = BTreeMap::new();
    for change in changes.iter().filter(|change| change.key.starts_with(b"receipt-")) {
        *counts.entry(&change.key).or_default() += 1;
    }
    let twice: Vec<_> = counts
        .iter()
        .filter(|(_, count)| **count > 1)
        .map(|(key, _)| key.escape_ascii().to_string())
        .collect();
    assert!(twice.is_empty(), "applied or returned twice: {twice:?}");
    let was_seen = |write: &&u64| counts.contains_key(&receipt(**write)[..]);
    let missed: Vec<&u64> = acknowledged.iter().filter(|write| !was_seen(write)).collect();
    assert!(missed.is_empty(), "the watches missed the acknowledged writes {missed:?}");
    let notes = load.notes();
    let invented: Vec<&u64> = notes.refused.iter().chain(&notes.failed).filter(was_seen).collect();
    assert!(invented.is_empty(), "the watches returned the refused writes {invented:?}");
    changes.len()
}

/// Guarantee: L1, L2, H1
#[test]
fn leases_and_watches_keep_their_rules_under_kills() {
    run("leases under kills", 3, |cluster, load| {
        judged(cluster, load, |cluster| {
            for kills_leader in [true, false, true] {
                let_time_pass(TTL);
                let victim = if kills_leader { cluster.leader() } else { cluster.follower() };
                cluster.kill(victim);
                load.goes_on();
                cluster.spawn(victim);
                cluster.wait_ready(&[victim]);
            }
        });
    });
}

/// The old leader still receives renewals, and must not acknowledge them.
/// Guarantee: L1, L2, H1
#[test]
fn leases_and_watches_keep_their_rules_under_partitions() {
    run_apart("leases under partitions", 3, |cluster, load, network| {
        judged(cluster, load, |cluster| {
            for cuts_leader in [true, false, true] {
                let_time_pass(TTL);
                let victim = if cuts_leader { cluster.leader() } else { cluster.follower() };
                others(victim).into_iter().for_each(|other| network.part(victim, other));
                cluster.leader_of(&others(victim));
                let_time_pass(TTL);
                network.heal();
                cluster.wait_ready(&[victim]);
            }
        });
    });
}
