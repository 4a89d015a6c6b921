//! Every stage that the node times and every event that it knows is really recorded
//! ([`Stage::Respond`] and [`Stage::Flush`] are the server's: `tests/black_box/daemon.rs`), and the
//! stages of every request sum to its whole time.

use super::*;
use crate::test_requests::{put_batch, write_as};
use crate::testing::Cluster;
use beachdb_base::SequenceNumber;
use beachdb_base::recorder::TraceEvent;
use beachdb_base::trace::Stage;
use beachdb_engine::manifest::table_file_name;
use beachdb_env::Lane;
use beachdb_proto::Request;
use beachdb_proto::{Opcode, ScanRange, ScanRequest};

const MEMTABLE_BYTES: usize = 64 << 10;
const QUEUE: u64 = 64;
const FLUSH_NS: u64 = 5_000_000;

fn small_node() -> Cluster {
    Cluster::alone(1, |config| {
        config.memtable_bytes = MEMTABLE_BYTES;
        config.max_queued_requests = QUEUE as usize;
    })
}

/// Submits a put of a new key. The first key is 1.
fn put(cluster: &mut Cluster, deadline_ms: u64) {
    let key = cluster.next_request();
    put_key(cluster, key, deadline_ms);
}

fn put_key(cluster: &mut Cluster, key: u64, deadline_ms: u64) {
    let batch = put_batch(key.to_be_bytes(), [7; 1024]);
    cluster.submit(1, write_as(Opcode::Put, &batch), deadline_ms);
}

fn events(cluster: &Cluster) -> Vec<TraceEvent> {
    cluster.node(1).trace().last(usize::MAX).into_iter().map(|record| record.event).collect()
}

/// The trace records every stage and every event.
#[test]
fn every_stage_and_every_event_is_recorded() {
    let mut cluster = small_node();
    let role = |name| move |e: &TraceEvent| matches!(e, TraceEvent::RoleChange { role, .. } if *role == name);
    assert!(
        events(&cluster).iter().any(role("leader"))
            && events(&cluster).iter().any(role("candidate"))
    );

    // A full memtable is frozen and flushed.
    cluster.hold(1, Lane::Flush, true);
    for _ in 0..100 {
        put(&mut cluster, 10_000);
        cluster.driver(1).settle();
    }
    let frozen = |cluster: &Cluster| -> Vec<(u64, u64)> {
        let size = |event| match event {
            TraceEvent::MemtableFrozen { entries, bytes } => Some((entries, bytes)),
            _ => None,
        };
        events(cluster).into_iter().filter_map(size).collect()
    };
    let (entries, bytes) = frozen(&cluster)[0];
    assert!((10..=100).contains(&entries) && bytes >= MEMTABLE_BYTES as u64, "{entries} {bytes}");
    let flush = |event: &TraceEvent| match *event {
        TraceEvent::Flush { table, bytes, ns } => Some((table, bytes, ns)),
        _ => None,
    };
    assert_eq!(events(&cluster).iter().find_map(flush), None, "it is held");
    cluster.host(1).clock.advance(FLUSH_NS);
    cluster.hold(1, Lane::Flush, false);
    cluster.driver(1).settle();
    let (table, bytes, ns) = events(&cluster).iter().find_map(flush).expect("a flush");
    let file =
        cluster.host(1).disk.read_file(format!("data/engine/{}", table_file_name(table))).unwrap();
    assert_eq!((file.len() as u64, ns), (bytes, FLUSH_NS));
    let stats = cluster.node(1).engine().stats();
    assert_eq!(frozen(&cluster).len() as u64, stats.flushes + stats.frozen_memtables);

    // A read of the table is a job.
    let get = Request::Get { key: &1u64.to_be_bytes(), snapshot: SequenceNumber::ZERO };
    cluster.driver(1).request(Origin { conn: 2, request_id: 1 }, get, 10_000);
    cluster.driver(1).settle();

    // Refused: the queue is full; the deadline passed; the disk is full.
    for _ in 0..=QUEUE {
        put(&mut cluster, 10_000);
    }
    assert!(events(&cluster).contains(&TraceEvent::Busy { queued: QUEUE, count: 1 }));
    cluster.driver(1).settle();
    put(&mut cluster, 5);
    cluster.host(1).clock.advance(6_000_000);
    cluster.driver(1).settle();
    assert!(events(&cluster).contains(&TraceEvent::Expired { late_ns: 1_000_000, count: 1 }));
    cluster.host(1).disk.set_capacity(Some(0));
    while !events(&cluster).contains(&TraceEvent::ReadOnly { on: true }) {
        put(&mut cluster, 10_000);
        cluster.driver(1).pass(100);
    }
    cluster.host(1).disk.set_capacity(None);
    cluster.driver(1).pass(5_000);
    assert!(events(&cluster).contains(&TraceEvent::ReadOnly { on: false }));

    // A disk that hangs for a moment.
    cluster.hold(1, Lane::Log, true);
    put(&mut cluster, 10_000);
    cluster.driver(1).turn();
    cluster.host(1).clock.advance(25_000_000);
    cluster.hold(1, Lane::Log, false);
    cluster.driver(1).settle();
    let synced = |e: &TraceEvent| matches!(e, TraceEvent::LogSync { records: 1, bytes, .. } if *bytes > 1024);
    assert!(events(&cluster).iter().any(synced));
    // A cluster of one waits for nobody, and the last two are the server's.
    let not_here = [Stage::Replicate, Stage::Respond, Stage::Flush];
    for stage in Stage::ALL.into_iter().filter(|stage| !not_here.contains(stage)) {
        let summary = cluster.driver(1).node.stages_mut().summary(stage);
        assert!(summary.count > 0, "{} is never recorded", stage.name());
    }
}

#[test]
fn a_compaction_is_recorded_with_its_level_and_size() {
    let mut cluster = small_node();
    let compaction = |cluster: &Cluster| {
        events(cluster).into_iter().find_map(|event| match event {
            TraceEvent::Compaction { level, bytes, .. } => Some((level, bytes)),
            _ => None,
        })
    };
    // The same keys again and again: tables that share none would only be moved.
    let mut key = 0;
    while compaction(&cluster).is_none() {
        key += 1;
        assert!(key < 5_000, "no compaction: {:?}", cluster.node(1).engine().stats());
        put_key(&mut cluster, key % 40, 10_000);
        cluster.driver(1).settle();
    }
    let (level, bytes) = compaction(&cluster).unwrap();
    let stats = cluster.node(1).engine().stats();
    let mut compactions = stats.history.iter().filter(|work| work.reason.is_some());
    let is_told = compactions.any(|work| (work.output.into(), work.read_bytes) == (level, bytes));
    assert!(is_told && level > 0 && bytes > 0, "{level} {bytes}: {:?}", stats.history);
}

#[test]
fn a_short_scan_of_what_is_cached_needs_no_job() {
    let mut cluster = small_node();
    for _ in 0..100 {
        put(&mut cluster, 10_000);
        cluster.driver(1).settle();
    }
    // The first one reads the blocks.
    for request_id in [1, 2] {
        cluster.hold(1, Lane::Read, request_id == 2);
        let scan = ScanRequest { limit: 10, ..ScanRequest::new(ScanRange::Prefix(b"")) };
        let origin = Origin { conn: 2, request_id };
        cluster.driver(1).request(origin, Request::Scan(scan), 10_000);
        cluster.driver(1).settle();
        assert_eq!(cluster.driver(1).paths.last().map(|(origin, _)| *origin), Some(origin));
    }
}

#[test]
fn a_read_that_is_given_up_while_the_disk_hangs_says_so() {
    let mut cluster = small_node();
    for _ in 0..100 {
        put(&mut cluster, 10_000);
        cluster.driver(1).settle();
    }
    cluster.hold(1, Lane::Read, true);
    let get = Request::Get { key: &1u64.to_be_bytes(), snapshot: SequenceNumber::ZERO };
    cluster.driver(1).request(Origin { conn: 2, request_id: 1 }, get, 5);
    cluster.driver(1).settle();
    cluster.driver(1).pass(10);
    let (origin, path) = cluster.driver(1).paths.last().expect("an answer");
    assert_eq!((origin.conn, path.of(Stage::ReadJob)), (2, path.total()), "{path:?}");
    cluster.hold(1, Lane::Read, false);
    cluster.driver(1).settle();
}
