//! Every stage that the node times and every event that it knows is really recorded
//! ([`Stage::Respond`] and [`Stage::Flush`] are the server's: `tests/black_box/daemon.rs`), and the
//! stages of every request sum to its whole time.

use super::*;
use crate::test_requests::{put_batch, write_as};
use crate::testing::Driver;
use beachdb_base::NodeId;
use beachdb_base::SequenceNumber;
use beachdb_base::recorder::TraceEvent;
use beachdb_base::trace::Stage;
use beachdb_engine::manifest::table_file_name;
use beachdb_env::Lane;
use beachdb_env::sim::{self, SimHandles};
use beachdb_proto::Request;
use beachdb_proto::{Opcode, ScanRange, ScanRequest};

const MEMTABLE_BYTES: usize = 64 << 10;
const QUEUE: u64 = 64;
const FLUSH_NS: u64 = 5_000_000;

struct World {
    sim: SimHandles,
    driver: Driver,
    next: u64,
}

impl World {
    fn new() -> Self {
        let (env, sim) = sim::env(1);
        let config = NodeConfig {
            memtable_bytes: MEMTABLE_BYTES,
            segment_bytes: 1 << 20,
            reserve_bytes: 0,
            max_queued_requests: QUEUE as usize,
            ..NodeConfig::new("data", "beach", NodeId(1), 7)
        };
        let mut driver = Driver::new(Node::open(config, env).unwrap(), &sim);
        driver.settle();
        Self { sim, driver, next: 0 }
    }

    /// Of another key each time.
    fn put(&mut self, deadline_ms: u64) {
        self.put_key(self.next + 1, deadline_ms);
    }

    fn put_key(&mut self, key: u64, deadline_ms: u64) {
        self.next += 1;
        let batch = put_batch(key.to_be_bytes(), [7; 1024]);
        let origin = Origin { conn: 1, request_id: self.next };
        self.driver.request(origin, write_as(Opcode::Put, &batch), deadline_ms);
    }

    fn events(&self) -> Vec<TraceEvent> {
        self.driver.node.trace().last(usize::MAX).into_iter().map(|record| record.event).collect()
    }
}

/// The trace records every stage and every event.
#[test]
fn every_stage_and_every_event_is_recorded() {
    let mut world = World::new();
    let role = |name| move |e: &TraceEvent| matches!(e, TraceEvent::RoleChange { role, .. } if *role == name);
    assert!(
        world.events().iter().any(role("leader")) && world.events().iter().any(role("candidate"))
    );

    // A full memtable is frozen and flushed.
    world.sim.jobs.hold(Lane::Flush, true);
    for _ in 0..100 {
        world.put(10_000);
        world.driver.settle();
    }
    let frozen = |world: &World| -> Vec<(u64, u64)> {
        let size = |event| match event {
            TraceEvent::MemtableFrozen { entries, bytes } => Some((entries, bytes)),
            _ => None,
        };
        world.events().into_iter().filter_map(size).collect()
    };
    let (entries, bytes) = frozen(&world)[0];
    assert!((10..=100).contains(&entries) && bytes >= MEMTABLE_BYTES as u64, "{entries} {bytes}");
    let flush = |event: &TraceEvent| match *event {
        TraceEvent::Flush { table, bytes, ns } => Some((table, bytes, ns)),
        _ => None,
    };
    assert_eq!(world.events().iter().find_map(flush), None, "it is held");
    world.sim.clock.advance(FLUSH_NS);
    world.sim.jobs.hold(Lane::Flush, false);
    world.driver.settle();
    let (table, bytes, ns) = world.events().iter().find_map(flush).expect("a flush");
    let file = world.sim.disk.read_file(format!("data/engine/{}", table_file_name(table))).unwrap();
    assert_eq!((file.len() as u64, ns), (bytes, FLUSH_NS));
    let stats = world.driver.node.engine().stats();
    assert_eq!(frozen(&world).len() as u64, stats.flushes + stats.frozen_memtables);

    // A read of the table is a job.
    let get = Request::Get { key: &1u64.to_be_bytes(), snapshot: SequenceNumber::ZERO };
    world.driver.request(Origin { conn: 2, request_id: 1 }, get, 10_000);
    world.driver.settle();

    // Refused: the queue is full; the deadline passed; the disk is full.
    for _ in 0..=QUEUE {
        world.put(10_000);
    }
    assert!(world.events().contains(&TraceEvent::Busy { queued: QUEUE, count: 1 }));
    world.driver.settle();
    world.put(5);
    world.sim.clock.advance(6_000_000);
    world.driver.settle();
    assert!(world.events().contains(&TraceEvent::Expired { late_ns: 1_000_000, count: 1 }));
    world.sim.disk.set_capacity(Some(0));
    while !world.events().contains(&TraceEvent::ReadOnly { on: true }) {
        world.put(10_000);
        world.driver.pass(100);
    }
    world.sim.disk.set_capacity(None);
    world.driver.pass(5_000);
    assert!(world.events().contains(&TraceEvent::ReadOnly { on: false }));

    // A disk that hangs for a moment.
    world.sim.jobs.hold(Lane::Log, true);
    world.put(10_000);
    world.driver.turn();
    world.sim.clock.advance(25_000_000);
    world.sim.jobs.hold(Lane::Log, false);
    world.driver.settle();
    let synced = |e: &TraceEvent| matches!(e, TraceEvent::LogSync { records: 1, bytes, .. } if *bytes > 1024);
    assert!(world.events().iter().any(synced));
    // A cluster of one waits for nobody, and the last two are the server's.
    let not_here = [Stage::Replicate, Stage::Respond, Stage::Flush];
    for stage in Stage::ALL.into_iter().filter(|stage| !not_here.contains(stage)) {
        let summary = world.driver.node.stages_mut().summary(stage);
        assert!(summary.count > 0, "{} is never recorded", stage.name());
    }
}

#[test]
fn a_compaction_is_recorded_with_its_level_and_size() {
    let mut world = World::new();
    let compaction = |world: &World| {
        world.events().into_iter().find_map(|event| match event {
            TraceEvent::Compaction { level, bytes, .. } => Some((level, bytes)),
            _ => None,
        })
    };
    // The same keys again and again: tables that share none would only be moved.
    let mut key = 0;
    while compaction(&world).is_none() {
        key += 1;
        assert!(key < 5_000, "no compaction: {:?}", world.driver.node.engine().stats());
        world.put_key(key % 40, 10_000);
        world.driver.settle();
    }
    let (level, bytes) = compaction(&world).unwrap();
    let stats = world.driver.node.engine().stats();
    let mut compactions = stats.history.iter().filter(|work| work.reason.is_some());
    let is_told = compactions.any(|work| (work.output.into(), work.read_bytes) == (level, bytes));
    assert!(is_told && level > 0 && bytes > 0, "{level} {bytes}: {:?}", stats.history);
}

#[test]
fn a_short_scan_of_what_is_cached_needs_no_job() {
    let mut world = World::new();
    for _ in 0..100 {
        world.put(10_000);
        world.driver.settle();
    }
    // The first one reads the blocks.
    for request_id in [1, 2] {
        world.sim.jobs.hold(Lane::Read, request_id == 2);
        let scan = ScanRequest { limit: 10, ..ScanRequest::new(ScanRange::Prefix(b"")) };
        let origin = Origin { conn: 2, request_id };
        world.driver.request(origin, Request::Scan(scan), 10_000);
        world.driver.settle();
        assert_eq!(world.driver.paths.last().map(|(origin, _)| *origin), Some(origin));
    }
}

#[test]
fn a_read_that_is_given_up_while_the_disk_hangs_says_so() {
    let mut world = World::new();
    for _ in 0..100 {
        world.put(10_000);
        world.driver.settle();
    }
    world.sim.jobs.hold(Lane::Read, true);
    let get = Request::Get { key: &1u64.to_be_bytes(), snapshot: SequenceNumber::ZERO };
    world.driver.request(Origin { conn: 2, request_id: 1 }, get, 5);
    world.driver.settle();
    world.driver.pass(10);
    let (origin, path) = world.driver.paths.last().expect("an answer");
    assert_eq!((origin.conn, path.of(Stage::ReadJob)), (2, path.total()), "{path:?}");
    world.sim.jobs.hold(Lane::Read, false);
    world.driver.settle();
}
