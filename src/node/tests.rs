//! The requests of one node, turn by turn and job by job.

use crate::replica::disk::region_dirs::append_entries;
use crate::replica::step::Step;
use crate::test_requests::{
    delete_batch, error, get_request, put_batch, txn_request, value_of, write_request,
};
use beachdb_base::LogIndex;
use beachdb_base::Membership;
use beachdb_base::Nanos;
use beachdb_base::ReplicaId;
use beachdb_base::SequenceNumber;
use beachdb_proto::ErrorCode;
use beachdb_proto::HelloRequest;
use beachdb_proto::Request;
use beachdb_proto::Response;
use beachdb_raft::{LogStore, Role};
mod conditions;
mod throttle;
mod txns;
mod watches;

use super::*;
use crate::testing::Driver;
use beachdb_base::batch::WriteBatch;
use beachdb_base::{NodeId, Term};
use beachdb_env::Lane;
use beachdb_env::sim::{self, SimHandles};
use beachdb_proto::{
    Effect as Outcome, ErrorReply, KeyList, Opcode, ScanRange, ScanReply, ScanRequest,
};
use beachdb_raft_log::RaftLog;

/// Where a test's reads find the data.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Data {
    InMemory,
    /// There is no block cache, and a flush follows each awaited reply.
    OnDisk,
}

/// A node and a client that numbers its requests.
struct World {
    sim: SimHandles,
    driver: Driver,
    next_id: u64,
    data: Data,
}

const CONN: u64 = 1;

fn at(request_id: u64) -> Origin {
    Origin { conn: CONN, request_id }
}

impl World {
    fn with(seed: u64, data: Data, change: impl FnOnce(&mut NodeConfig)) -> Self {
        Self::over(seed, data, &[], change)
    }

    /// Over a log that holds these batches already, in term 1.
    fn over(
        seed: u64,
        data: Data,
        batches: &[WriteBatch],
        change: impl FnOnce(&mut NodeConfig),
    ) -> Self {
        let (env, sim) = sim::env(seed);
        let mut config = NodeConfig::new("data", "beach", NodeId(1), 7);
        config.reserve_bytes = 0;
        config.segment_bytes = 1 << 20;
        if data == Data::OnDisk {
            config.cache_bytes = 0;
        }
        change(&mut config);

        if !batches.is_empty() {
            let me = Node::open(config.clone(), env.clone()).unwrap().replica();
            sim.jobs.abandon();
            let (mut log, _) = RaftLog::open(&env, "data/raft".as_ref(), 1 << 20).unwrap();
            log.bootstrap(Membership::of_voters([me]));
            let payloads = batches.iter().map(|batch| batch.as_bytes().to_vec().into()).collect();
            append_entries(&mut log, config.new_cluster, (LogIndex(1), Term(1)), payloads);
            log.close_blocking().unwrap();
        }
        let driver = Driver::new(Node::open(config, env).unwrap(), &sim);
        let mut world = Self { sim, driver, next_id: 1, data };

        if data == Data::OnDisk {
            world.driver.settle();
            world.driver.flush();
        }
        world
    }

    /// Puts tombstones of these keys into a table. Without them, the bloom filters would show that
    /// the keys are missing, and no read would need the disk.
    fn with_tombstones(mut self, keys: impl IntoIterator<Item = impl AsRef<[u8]>>) -> Self {
        let mut batch = WriteBatch::new();
        keys.into_iter().for_each(|key| batch.delete(key.as_ref()).unwrap());
        let write = self.send(write_request(&batch), 10_000);
        assert!(is_written(Some(self.answer(write))));
        self.restarted()
    }

    /// Settles, and flushes if the data belongs on the disk.
    fn settle(&mut self) {
        self.driver.settle();
        if self.data == Data::OnDisk {
            self.driver.flush();
        }
    }

    /// Starts the node again, so that only its tables have the flushed changes.
    fn restarted(self) -> Self {
        let Self { sim, driver, next_id, data } = self;
        let config = driver.node.config().clone();
        drop(driver);
        sim.jobs.abandon();
        let mut driver = Driver::new(Node::open(config, sim.env()).unwrap(), &sim);
        driver.settle();
        Self { sim, driver, next_id, data }
    }

    /// The read snapshots that the engine holds.
    fn snapshots(&self) -> u64 {
        self.driver.node.engine().stats().snapshots
    }

    fn reads(&self) -> ReadStats {
        self.driver.node.stats(Nanos::ZERO).reads
    }

    fn ready() -> Self {
        let mut world = Self::with(1, Data::InMemory, |_| {});
        world.driver.settle();
        assert!(world.driver.node.is_ready());
        world
    }

    /// A ready node whose reads need jobs, even those of the missing keys that the tests use.
    fn reading_disk(seed: u64) -> Self {
        Self::with(seed, Data::OnDisk, |_| {}).with_tombstones(["a", "b", "k", "new"])
    }

    /// Puts a value, and checks that it is written.
    fn store(&mut self, key: &str, value: &str) {
        let put = self.put(key, value);
        assert!(is_written(Some(self.answer(put))));
    }

    /// A ready node whose log an earlier version has begun. It has no history yet.
    fn upgraded() -> Self {
        let mut world = Self::over(1, Data::InMemory, &[WriteBatch::no_op()], |_| {});
        world.driver.settle();
        world
    }

    fn send(&mut self, request: Request<'_>, deadline_ms: u64) -> Origin {
        let origin = at(self.next_id);
        self.next_id += 1;
        self.driver.request(origin, request, deadline_ms);
        origin
    }

    fn put(&mut self, key: &str, value: &str) -> Origin {
        self.put_within(key, value, 10_000)
    }

    fn put_within(&mut self, key: &str, value: &str, deadline_ms: u64) -> Origin {
        let batch = put_batch(key, value);
        self.send(write_request(&batch), deadline_ms)
    }

    fn get(&mut self, key: &str) -> Origin {
        self.send(get_request(key), 10_000)
    }

    fn reply(&mut self, origin: Origin) -> Option<Response> {
        self.driver.take_reply(origin)
    }

    /// Settles and returns the reply, which must be there.
    fn answer(&mut self, origin: Origin) -> Response {
        self.settle();
        self.reply(origin).expect("an answer")
    }

    fn scan(&mut self, request: ScanRequest<'_>) -> ScanReply {
        let origin = self.send(Request::Scan(request), 10_000);
        match self.answer(origin) {
            Response::Scan(reply) => reply,
            other => panic!("{other:?}"),
        }
    }

    fn value(&mut self, key: &str) -> Option<String> {
        let origin = self.get(key);
        value_of(self.answer(origin))
    }
}

fn is_written(response: Option<Response>) -> bool {
    matches!(response, Some(Response::Written { .. }))
}

const ALL: ScanRange<'static> = ScanRange::Range { start: b"", end: b"" };

/// Guarantee: W1
#[test]
fn a_put_is_answered_after_its_sync_with_its_sequence_numbers() {
    let mut world = World::ready();
    let mut batch = put_batch("a", "1");
    batch.delete(b"b").unwrap();
    let first = world.send(write_request(&batch), 10_000);
    let second = world.put("c", "3");
    world.driver.turn();
    assert_eq!(world.reply(first), None, "not before the sync");
    assert!(world.driver.run_lane(Lane::Log));
    assert_eq!(world.reply(first), None, "not before the node knows of it");
    world.driver.turn();
    // Entry 1 and sequence number 1 are the leader's no-op.
    let written = |index, first, last| Response::Written {
        index: LogIndex(index),
        first_seq: SequenceNumber(first),
        last_seq: SequenceNumber(last),
    };
    assert_eq!(world.reply(first), Some(written(2, 2, 3)));
    assert_eq!(world.reply(second), Some(written(3, 4, 4)));
    assert_eq!(world.driver.node.status(Nanos(0)).log.syncs, 3, "hard state, no-op, one group");
}

/// Guarantee: R2
#[test]
fn pitfall_35_no_reads_after_a_restart_until_replay_reached_a_confirmed_commit() {
    let batches = [put_batch("k", "old"), put_batch("k", "new")];
    let mut world = World::over(1, Data::InMemory, &batches, |_| {});
    world.driver.turn();
    let refused = world.get("k");
    world.driver.turn();
    assert_eq!(
        error(world.reply(refused)).code,
        ErrorCode::NotLeader,
        "its vote is not durable yet"
    );
    world.driver.run_lane(Lane::Log);
    world.driver.turn();
    assert_eq!(world.driver.node.role(), Role::Leader);
    let waiting = world.get("k");
    for _ in 0..5 {
        world.driver.turn();
    }
    assert_eq!(world.reply(waiting), None, "nothing of its term is committed");
    assert!(!world.driver.node.is_ready());
    assert_eq!(world.driver.node.applied(), LogIndex(0));
    world.driver.settle();
    assert!(world.driver.node.is_ready());
    assert!(matches!(world.reply(waiting), Some(Response::Value { value, .. }) if value == "new"));
}

#[test]
fn a_long_replay_is_sliced_and_reads_wait_for_its_end() {
    let big = "x".repeat(3 << 20);
    let batches: Vec<WriteBatch> =
        (0..6).map(|_| put_batch("big", &big)).chain([put_batch("k", "new")]).collect();
    let mut world = World::over(1, Data::InMemory, &batches, |_| {});
    let turn = |world: &mut World| {
        assert!(world.sim.jobs.run_one() || world.driver.node.next_wakeup().is_some());
        world.driver.turn();
    };
    while world.driver.node.role() != Role::Leader {
        turn(&mut world);
    }
    let read = world.get("k");
    let mut stops = std::collections::BTreeSet::new();
    let reply = loop {
        turn(&mut world);
        stops.insert(world.driver.node.applied());
        if let Some(reply) = world.reply(read) {
            break reply;
        }
        let status = world.driver.node.status(Nanos(0));
        assert!(status.not_ready_reason.is_some_and(|why| why.contains("replaying the log")));
    };
    assert!(matches!(reply, Response::Value { value, .. } if value == "new"));
    let before_the_last_batch = 1..batches.len() as u64;
    assert!(stops.iter().any(|applied| before_the_last_batch.contains(&applied.0)), "{stops:?}");
}

/// Guarantee: W6
#[test]
fn a_deadline_that_passed_before_propose_is_not_applied() {
    let mut world = World::ready();
    let late = world.put_within("a", "1", 0);
    assert_eq!(error(world.reply(late)).code, ErrorCode::DeadlineExceeded, "at admission");
    let queued = world.put_within("a", "2", 5);
    let read = world.send(get_request("a"), 5);
    let alive = world.put("b", "1");
    world.sim.clock.advance(Nanos::from_millis(6).0);
    world.driver.settle();
    let refused = error(world.reply(queued));
    assert_eq!((refused.code, refused.effect), (ErrorCode::DeadlineExceeded, Outcome::NotApplied));
    let refused = error(world.reply(read));
    assert_eq!((refused.code, refused.effect), (ErrorCode::DeadlineExceeded, Outcome::None));
    assert!(is_written(world.reply(alive)));
    assert_eq!(world.value("a"), None);
    assert_eq!(world.driver.node.status(Nanos(0)).queue.requests, 0);
    let counted = world.driver.node.stats(Nanos(0)).requests;
    let expired =
        [counted.expired_at_admission, counted.expired_in_queue, counted.expired_after_propose];
    assert_eq!(expired, [1, 2, 0]);
}

/// Guarantee: W6
#[test]
fn a_deadline_that_passes_after_propose_is_unknown_and_the_write_is_applied_all_the_same() {
    let mut world = World::ready();
    world.sim.jobs.hold(Lane::Log, true);
    let put = world.put_within("a", "1", 20);
    world.driver.pass(30);
    let reply = error(world.reply(put));
    assert_eq!((reply.code, reply.effect), (ErrorCode::DeadlineExceeded, Outcome::Unknown));
    world.sim.jobs.hold(Lane::Log, false);
    world.driver.settle();
    assert_eq!(world.value("a").as_deref(), Some("1"));
    assert_eq!(world.driver.node.stats(Nanos(0)).requests.expired_after_propose, 1);
}

#[test]
fn a_full_queue_answers_busy_with_a_hint_and_takes_requests_again() {
    let mut world = World::with(1, Data::InMemory, |config| config.max_queued_requests = 3);
    world.driver.settle();
    world.sim.jobs.hold(Lane::Log, true);
    let puts: Vec<Origin> = (0..3).map(|n| world.put("k", &n.to_string())).collect();
    let refused = world.put("k", "3");
    let refused = error(world.reply(refused));
    assert_eq!((refused.code, refused.effect), (ErrorCode::Busy, Outcome::NotApplied));
    assert!(refused.retry_after_ms > 0);
    world.sim.jobs.hold(Lane::Log, false);
    world.driver.settle();
    for put in puts {
        assert!(is_written(world.reply(put)));
    }
    world.store("k", "4");
}

#[test]
fn writes_are_busy_while_flushes_lag_and_reads_go_on() {
    let mut world = World::ready();
    world.sim.jobs.hold(Lane::Flush, true);
    world.driver.set_memtable_bytes(1);
    for _ in 0..beachdb_base::limits::MAX_FROZEN_MEMTABLES {
        let filler = world.put("filler", "");
        world.driver.pass(10);
        assert!(is_written(world.reply(filler)));
    }
    let put = world.put("a", "1");
    assert_eq!(error(world.reply(put)).code, ErrorCode::Busy);
    assert_eq!(world.value("a"), None);
    world.sim.jobs.hold(Lane::Flush, false);
    world.driver.pass(10);
    world.store("a", "1");
}

/// Guarantee: R1
#[test]
fn a_slow_log_does_not_delay_reads_and_they_see_what_was_acknowledged() {
    let mut world = World::ready();
    world.store("a", "1");
    world.sim.jobs.hold(Lane::Log, true);
    let slow = world.put("a", "2");
    let read = world.get("a");
    world.driver.turn();
    assert!(matches!(world.reply(read), Some(Response::Value { value, .. }) if value == "1"));
    assert_eq!(world.reply(slow), None);
    let scan = world.scan(ScanRequest::new(ALL));
    assert_eq!(scan.entries.len(), 1);
}

/// Writes that wait for the log cannot fill the request queue, so reads are admitted even with the
/// least memory.
#[test]
fn where_memory_is_short_writes_that_wait_for_the_log_leave_room_for_reads() {
    use beachdb_base::limits::{MIN_REQUEST_MEMORY_BYTES, RequestMemory};
    let least = RequestMemory::of(MIN_REQUEST_MEMORY_BYTES);
    let mut world = World::with(1, Data::InMemory, |config| config.request_memory = least);
    world.driver.settle();
    world.sim.jobs.hold(Lane::Log, true);
    for bytes in [1 << 20, 1 << 10, 0] {
        let value = "v".repeat(bytes);
        let refused = (0..).find_map(|_| {
            let put = world.put("a", &value);
            world.reply(put)
        });
        assert_eq!(error(refused).code, ErrorCode::Busy);
    }
    let read = world.get("a");
    world.driver.turn();
    assert!(matches!(world.reply(read), Some(Response::NotFound { .. })));
}

#[test]
fn slow_disk_reads_do_not_delay_writes_or_reads_from_memory() {
    let mut world = World::reading_disk(1);
    world.sim.jobs.hold(Lane::Read, true);
    let read = world.get("a");
    world.store("a", "1");
    assert_eq!(world.reply(read), None);
    world.sim.jobs.hold(Lane::Read, false);
    assert!(matches!(world.answer(read), Response::NotFound { .. }), "as of its read index");
}

/// The age of a stale read includes the time that the read takes.
#[test]
fn the_time_that_a_stale_read_takes_is_in_its_age() {
    let mut world = World::reading_disk(1);
    let get = Request::StaleGet { key: b"a", snapshot: SequenceNumber::ZERO };
    let read = world.send(get, 10_000);
    world.driver.turn();
    world.sim.clock.advance(Nanos::from_millis(3_000).0);
    let answer = world.answer(read);
    let Response::Stale { staleness, .. } = answer else { panic!("{answer:?}") };
    assert_eq!(staleness.age_ms, Some(3_000));
}

#[test]
fn a_drain_before_the_election_is_over_closes_the_log_and_writes_nothing_more() {
    let mut world = World::with(1, Data::InMemory, |_| {});
    world.driver.turn();
    world.driver.event(Event::Drain);
    world.driver.settle();
    assert!(world.driver.drained);
    assert_eq!(world.driver.node.status(Nanos(0)).log.last_index, 0);
}

/// Guarantee: W8
#[test]
fn pitfall_52_a_request_id_in_flight_is_refused() {
    let mut world = World::ready();
    let first = world.get("a");
    // The driver must not see two replies under one name, so take the refusal at once.
    let batch = put_batch("a", "1");
    world.driver.request(first, write_request(&batch), 10_000);
    let refused = error(world.reply(first));
    assert_eq!(
        (refused.code, refused.effect),
        (ErrorCode::DuplicateRequestId, Outcome::NotApplied)
    );
    assert!(matches!(world.answer(first), Response::NotFound { .. }));
}

/// Guarantee: W7
#[test]
fn a_closed_connections_writes_are_applied_and_its_reads_dropped() {
    let mut world = World::reading_disk(1);
    let put = world.put("a", "1");
    let read = world.get("a");
    world.driver.turn();
    world.driver.event(Event::ConnectionClosed { conn: CONN });
    world.driver.settle();
    assert_eq!((world.reply(put), world.reply(read)), (None, None));
    let queue = world.driver.node.status(Nanos(0)).queue;
    assert_eq!((queue.requests, queue.bytes), (0, 0));
    assert_eq!(world.value("a").as_deref(), Some("1"));
}

#[test]
fn reads_that_need_the_disk_are_parked_and_answered_by_their_job() {
    let mut world = World::reading_disk(1);
    let put = world.put("a", "1");
    world.answer(put);
    let read = world.get("a");
    let slow = world.send(get_request("a"), 5);
    world.driver.turn();
    assert_eq!(world.reply(read), None);
    assert_eq!(world.driver.node.stats(Nanos(0)).reads.on_disk, 2);
    world.sim.clock.advance(Nanos::from_millis(6).0);
    world.driver.turn();
    assert_eq!(error(world.reply(slow)).code, ErrorCode::DeadlineExceeded, "its job still runs");
    world.driver.settle();
    assert!(matches!(world.reply(read), Some(Response::Value { value, .. }) if value == "1"));
    assert_eq!(world.driver.node.status(Nanos(0)).queue.requests, 0);
    assert_eq!(world.scan(ScanRequest::new(ALL)).entries.len(), 1);
}

/// Guarantee: R5
#[test]
fn a_paged_scan_sees_one_snapshot_while_writes_go_on() {
    for data in [Data::InMemory, Data::OnDisk] {
        let mut world = World::with(1, data, |_| {});
        world.driver.settle();
        for n in 0..10 {
            world.put(&format!("k{n}"), "before");
        }
        world.settle();
        let first = ScanRequest { limit: 3, ..ScanRequest::new(ALL) };
        let mut page = world.scan(first);
        let mut keys = page.entries.clone();
        let mut pages = 1;
        while let Some(resume) = page.resume.take() {
            world.put(&format!("k{pages}"), "after");
            world.put(&format!("k{pages}-new"), "after");
            world.settle();
            let snapshot = page.snapshot;
            let next = world.scan(ScanRequest { resume: &resume, snapshot, ..first });
            assert_eq!(next.snapshot, page.snapshot);
            assert!(next.applied > next.snapshot);
            keys.extend(next.entries.iter().cloned());
            page = next;
            pages += 1;
        }
        assert_eq!((keys.len(), pages), (10, 4));
        assert!(keys.iter().all(|e| e.value == "before"));
        let held = world.driver.node.stats(Nanos(0)).reads.wire_snapshots;
        assert_eq!((held, world.snapshots()), (1, 1));
    }
}

impl World {
    /// The first page of three keys was read, and the second key written since; and what asks for
    /// the next page of the same snapshot.
    fn in_mid_scan() -> (Self, ScanRequest<'static>) {
        let mut world = Self::upgraded();
        for key in ["a", "b", "c"] {
            world.put(key, "1");
        }
        world.driver.settle();
        let page = world.scan(ScanRequest { limit: 1, ..ScanRequest::new(ALL) });
        let put = world.put("b", "2");
        world.answer(put);
        let next = ScanRequest {
            limit: 1,
            resume: b"b",
            snapshot: page.snapshot,
            ..ScanRequest::new(ALL)
        };
        (world, next)
    }
}

/// Guarantee: R5
#[test]
fn a_wire_snapshot_is_released_after_its_ttl_and_its_next_page_is_too_old() {
    let (mut world, next) = World::in_mid_scan();
    world.driver.pass(beachdb_base::limits::WIRE_SNAPSHOT_TTL_MS - 1);
    assert_eq!(world.scan(next).entries[0].value, "1", "and this use renews it");
    world.driver.pass(beachdb_base::limits::WIRE_SNAPSHOT_TTL_MS);
    assert_eq!(world.snapshots(), 0);
    world.driver.flush();
    let origin = world.send(Request::Scan(next), 10_000);
    let reply = error(Some(world.answer(origin)));
    assert_eq!((reply.code, reply.effect), (ErrorCode::SnapshotTooOld, Outcome::None));
}

/// Guarantee: R5
#[test]
fn a_wire_snapshot_that_is_always_in_use_is_released_after_its_life_and_its_next_page_is_too_old() {
    let (mut world, next) = World::in_mid_scan();
    let ttl = beachdb_base::limits::WIRE_SNAPSHOT_TTL_MS;
    let life = crate::requests::reads::wire_snapshots::WIRE_SNAPSHOT_LIFE_MS;
    for _ in 0..life / ttl {
        assert_eq!(world.scan(next).entries[0].value, "1");
        world.driver.pass(ttl - 1);
    }
    assert_eq!(world.scan(next).entries[0].value, "1", "it has some milliseconds left");
    world.driver.pass(ttl - 1);
    assert_eq!(world.snapshots(), 0);
    world.driver.flush();
    let origin = world.send(Request::Scan(next), 10_000);
    let reply = error(Some(world.answer(origin)));
    assert_eq!((reply.code, reply.effect), (ErrorCode::SnapshotTooOld, Outcome::None));
}

#[test]
fn a_scan_without_a_next_page_holds_nothing() {
    let mut world = World::ready();
    let put = world.put("a", "1");
    world.answer(put);
    assert_eq!(world.scan(ScanRequest::new(ALL)).resume, None);
    assert_eq!(world.snapshots(), 0);
    let expired = world.send(Request::Scan(ScanRequest::new(ALL)), 1);
    world.sim.clock.advance(Nanos::from_millis(2).0);
    assert!(matches!(world.answer(expired), Response::Error(_)));
    assert_eq!(world.snapshots(), 0);
}

/// A scan skips reserved keys for every range, limit, and page.
/// Guarantee: W10
#[test]
fn a_scan_never_shows_reserved_keys_whatever_its_range_and_pages() {
    let mut batch = WriteBatch::new();
    let rows: [&[u8]; 9] = [
        b"\x00a",
        b"\x00beach",
        b"\x00beach\x00",
        b"\x00beach\x00members",
        b"\x00beach\x00\xff",
        b"\x00beach\x01",
        b"\x00c",
        b"a",
        b"b",
    ];
    for key in rows {
        batch.put(key, b"v").unwrap();
    }
    let is_reserved = |key: &[u8]| key.starts_with(beachdb_base::batch::RESERVED_KEY_PREFIX);
    let bounds: Vec<&[u8]> =
        [&b""[..], b"\x00beach\x00\x00", b"z"].into_iter().chain(rows).collect();
    for data in [Data::InMemory, Data::OnDisk] {
        let mut world = World::over(1, data, std::slice::from_ref(&batch), |_| {});
        world.driver.settle();
        let mut ranges: Vec<ScanRange<'_>> = Vec::new();
        for &start in &bounds {
            ranges.push(ScanRange::Prefix(start));
            ranges.extend(bounds.iter().map(|&end| ScanRange::Range { start, end }));
        }
        for range in ranges {
            let in_range = |key: &[u8]| match range {
                ScanRange::Prefix(prefix) => key.starts_with(prefix),
                ScanRange::Range { start, end } => key >= start && (end.is_empty() || key < end),
            };
            let visible = rows.into_iter().filter(|key| in_range(key) && !is_reserved(key));
            let expected: Vec<&[u8]> = visible.collect();
            for limit in [0, 1, 2] {
                let mut found = Vec::new();
                let mut resume = Vec::new();
                let mut snapshot = 0.into();
                loop {
                    let request =
                        ScanRequest { limit, resume: &resume, snapshot, ..ScanRequest::new(range) };
                    let page = world.scan(request);
                    found.extend(page.entries.into_iter().map(|entry| entry.key));
                    snapshot = page.snapshot;
                    match page.resume {
                        Some(next) => resume = next,
                        None => break,
                    }
                }
                assert_eq!(found, expected, "{range:?}, limit {limit}");
            }
        }
    }
    let get = |key: &'static [u8]| {
        let request = Request::Get { key, snapshot: SequenceNumber::ZERO };
        let mut bytes = Vec::new();
        request.encode(&mut bytes, 1, 0).unwrap();
        let error =
            Request::decode(Opcode::Get as u8, &bytes[beachdb_proto::frame::HEADER_BYTES..]);
        error.map(|_| ()).unwrap_err().reply().code
    };
    assert_eq!(get(b"\x00beach\x00members"), ErrorCode::ReservedKey);
}

#[test]
fn a_snapshot_of_the_future_is_a_bad_request() {
    let mut world = World::ready();
    let origin = world.send(Request::Get { key: b"a", snapshot: SequenceNumber(99) }, 10_000);
    assert_eq!(error(Some(world.answer(origin))).code, ErrorCode::BadRequest);
}

#[test]
fn a_long_scan_takes_turns_with_other_work() {
    let mut batch = WriteBatch::new();
    for n in 0..50_000 {
        batch.put(format!("k{n:06}").as_bytes(), b"").unwrap();
    }
    for n in 0..40_000 {
        batch.delete(format!("k{n:06}").as_bytes()).unwrap();
    }
    let mut world = World::over(1, Data::InMemory, &[batch], |_| {});
    world.driver.settle();
    let long = world.send(Request::Scan(ScanRequest { limit: 1, ..ScanRequest::new(ALL) }), 10_000);
    let mut turns = 0;
    loop {
        let get = world.get("k049999");
        world.driver.turn();
        assert!(matches!(world.reply(get), Some(Response::Value { .. })), "in every turn");
        turns += 1;
        if let Some(reply) = world.reply(long) {
            assert!(matches!(reply, Response::Scan(page) if page.entries[0].key == "k040000"));
            break;
        }
        assert_eq!(world.driver.node.next_wakeup(), Some(Nanos(0)), "it wants to go on");
    }
    assert!(turns >= 5, "{turns}");
}

/// One turn of the loop reads a limited number of keys, so that multi-gets do not delay other work.
#[test]
fn gets_of_many_keys_take_turns_with_other_work() {
    use beachdb_base::limits::{MAX_MULTI_GET_KEYS, SCAN_TURN_STEPS};
    let mut world = World::ready();
    let keys = KeyList::of(std::iter::repeat_n(&b"k"[..], MAX_MULTI_GET_KEYS)).unwrap();
    let keys = keys.as_request(SequenceNumber::ZERO);
    for request in [Request::MultiGet(keys), Request::StaleMultiGet(keys)] {
        let asked: Vec<Origin> = (0..20).map(|_| world.send(request, 10_000)).collect();
        world.driver.turn();
        let answered = asked.iter().filter(|origin| world.reply(**origin).is_some()).count();
        assert_eq!(answered, SCAN_TURN_STEPS / MAX_MULTI_GET_KEYS);
        assert_eq!(world.driver.node.next_wakeup(), Some(Nanos(0)), "it wants to go on");
        world.driver.settle();
        let others = asked.iter().filter(|origin| world.reply(**origin).is_some()).count();
        assert_eq!(answered + others, asked.len());
    }
}

/// The time that a get waits for earlier reads counts as the stage `Queue`.
#[test]
fn a_get_that_waits_for_those_before_it_says_so() {
    use beachdb_base::trace::Stage;
    const MS: u64 = 1_000_000;
    let mut world = World::ready();
    world.store("k", &"v".repeat(1 << 20));
    let gets: Vec<Origin> = (0..10).map(|_| world.get("k")).collect();
    world.driver.turn();
    world.sim.clock.advance(20 * MS);
    world.driver.settle();
    let (origin, path) = world.driver.paths.last().expect("an answer");
    assert_eq!(*origin, gets[9]);
    assert_eq!((path.of(Stage::Queue), path.total()), (20 * MS, 20 * MS), "{path:?}");
}

#[test]
#[ignore = "long"]
fn few_scans_run_at_once_and_the_others_wait_for_them() {
    use beachdb_base::limits::MAX_RUNNING_SCANS;
    let mut batch = WriteBatch::new();
    for n in 0..6_000 {
        batch.put(format!("k{n:06}").as_bytes(), b"").unwrap();
    }
    let mut world = World::over(1, Data::OnDisk, &[batch], |_| {});
    world.driver.settle();
    let scan = |world: &mut World| world.send(Request::Scan(ScanRequest::new(ALL)), 10_000);
    let mut scans: Vec<Origin> = (0..500).map(|_| scan(&mut world)).collect();
    for _ in 0..200 {
        world.driver.turn();
    }
    assert_eq!(world.reads().on_disk as usize, MAX_RUNNING_SCANS, "each may hold megabytes");
    assert_eq!(world.reads().scans as usize, 500 - MAX_RUNNING_SCANS);
    assert_ne!(world.driver.node.next_wakeup(), Some(Nanos(0)), "there is nothing to do but wait");
    let get = world.get("k000001");
    world.driver.turn();
    assert!(world.driver.run_lane(Lane::Read) && world.reads().on_disk as usize > 0, "{get:?}");
    world.driver.event(Event::ConnectionClosed { conn: CONN });
    scans.clear();
    world.driver.settle();
    let waiting = (world.reads().on_disk as usize, world.reads().scans as usize);
    assert_eq!(waiting, (0, 0), "those of a closed connection leave");
    scans.extend((0..500).map(|_| scan(&mut world)));
    world.driver.settle();
    for origin in scans {
        let reply = world.reply(origin);
        assert!(matches!(reply, Some(Response::Scan(page)) if page.entries.len() == 6_000));
    }
}

/// The memory of multi-gets that wait for the disk is limited, because each holds the values
/// already found. Further ones wait.
#[test]
fn what_reads_of_several_keys_hold_while_they_wait_for_the_disk_is_bounded() {
    use beachdb_proto::KeyList;
    let mut world = World::over(1, Data::OnDisk, &[put_batch("k", "1")], |_| {});
    world.driver.settle();
    let keys = KeyList::of([&b"k"[..]; 1_024]).unwrap();
    let read = Request::MultiGet(keys.as_request(SequenceNumber::ZERO));
    let reads: Vec<Origin> = (0..140).map(|_| world.send(read, 10_000)).collect();
    for _ in 0..140 {
        world.driver.turn();
    }
    assert_eq!(world.reads().on_disk as usize, 128, "64 MiB, with 512 bytes a key");
    assert_ne!(world.driver.node.next_wakeup(), Some(Nanos(0)), "there is nothing to do but wait");
    world.driver.settle();
    for origin in reads {
        assert!(matches!(world.reply(origin), Some(Response::Values(_))));
    }
}

/// The bytes that disk reads have returned are limited, because two threads can read faster than
/// the loop sends.
#[test]
fn what_reads_have_found_on_the_disk_is_bounded_until_the_loop_takes_it() {
    use beachdb_base::limits::MAX_UNTAKEN_READ_BYTES;
    let batch = put_batch("k", "v".repeat(2 << 20));
    let mut world = World::over(1, Data::OnDisk, &[batch], |_| {});
    world.driver.settle();
    let gets: Vec<Origin> = (0..12).map(|_| world.get("k")).collect();
    world.driver.turn();
    assert_eq!(world.reads().on_disk as usize, gets.len());
    while world.driver.run_lane(Lane::Read) {}
    world.driver.turn();
    let is_answered = |world: &mut World, origin: &&Origin| {
        matches!(world.reply(**origin), Some(Response::Value { .. }))
    };
    let first = gets.iter().filter(|origin| is_answered(&mut world, origin)).count();
    assert_eq!(first, MAX_UNTAKEN_READ_BYTES / (2 << 20));
    world.driver.settle();
    let others = gets.iter().filter(|origin| is_answered(&mut world, origin)).count();
    assert_eq!(first + others, gets.len());
}

/// The number of reads submitted to the disk is limited, so that each turn has little to check. The
/// others follow.
#[test]
fn few_reads_are_on_the_disk_at_once_and_the_others_follow() {
    use crate::requests::reads::disk::MAX_SUBMITTED_READS;
    let mut world = World::reading_disk(1);
    let gets: Vec<Origin> = (0..MAX_SUBMITTED_READS + 10).map(|_| world.get("k")).collect();
    world.driver.turn();
    assert_eq!(world.sim.jobs.queued(Lane::Read), MAX_SUBMITTED_READS);
    assert_eq!(world.reads().on_disk as usize, gets.len());
    world.driver.settle();
    for origin in gets {
        assert!(matches!(world.reply(origin), Some(Response::NotFound { .. })));
    }
}

/// The results of the expired reads would exceed the limit, and so delay the last read.
#[test]
fn read_that_expires_in_the_lane_is_skipped() {
    let batch = put_batch("k", "v".repeat(2 << 20));
    let mut world = World::over(1, Data::OnDisk, &[batch], |_| {});
    world.driver.settle();
    for _ in 0..12 {
        world.send(get_request("k"), 5);
    }
    let last = world.get("k");
    world.driver.turn();
    world.sim.clock.advance(Nanos::from_millis(6).0);
    world.driver.turn();

    while world.driver.run_lane(Lane::Read) {}
    world.driver.turn();
    assert!(matches!(world.reply(last), Some(Response::Value { .. })));
    assert_eq!(world.reads().on_disk as usize, 0);
}

/// A read whose deadline has passed is not submitted to the disk.
#[test]
fn a_read_that_nobody_waits_for_any_more_does_not_go_to_the_disk() {
    use crate::requests::reads::disk::MAX_SUBMITTED_READS;
    let mut world = World::reading_disk(1);
    let get = get_request("k");
    for _ in 0..MAX_SUBMITTED_READS + 10 {
        world.send(get, 5);
    }
    world.driver.turn();
    world.sim.clock.advance(Nanos::from_millis(6).0);
    world.driver.turn();
    assert!(world.driver.run_lane(Lane::Read), "one of them makes room for the next");
    world.driver.turn();
    assert_eq!(world.reads().on_disk as usize, MAX_SUBMITTED_READS - 1);
    world.driver.settle();
    assert_eq!(world.driver.node.status(Nanos(0)).queue.requests, 0);
}

#[test]
fn a_drain_refuses_new_requests_and_finishes_the_admitted_ones() {
    let mut world = World::ready();
    let put = world.put("a", "1");
    world.driver.turn();
    world.driver.event(Event::Drain);
    let refused = world.put("b", "1");
    let refused = error(world.reply(refused));
    assert_eq!((refused.code, refused.effect), (ErrorCode::ShuttingDown, Outcome::NotApplied));
    let ping = world.send(Request::Ping, 1_000);
    assert_eq!(world.reply(ping), Some(Response::Pong));
    assert!(!world.driver.drained);
    world.driver.settle();
    assert!(is_written(world.reply(put)));
    assert!(world.driver.drained);
    assert_eq!(world.driver.node.next_wakeup(), None);
}

/// A node that waits for its log to close sleeps, because Raft's deadlines no longer count.
#[test]
fn a_node_that_waits_for_its_log_to_close_sleeps() {
    let mut world = World::ready();
    let put = world.put("a", "1");
    world.driver.turn();
    world.sim.jobs.hold(Lane::Log, true);
    world.driver.event(Event::Drain);
    world.driver.pass(20_000);
    assert!(error(world.reply(put)).effect == Outcome::Unknown && !world.driver.drained);
    world.sim.jobs.hold(Lane::Log, false);
    world.driver.settle();
    assert!(world.driver.drained);
}

#[test]
fn hello_names_the_node_and_refuses_other_clusters_and_versions() {
    let mut world = World::ready();
    let hello = HelloRequest {
        min_version: 1,
        max_version: 3,
        name: "test",
        cluster: "beach",
        redirect: false,
    };
    let origin = world.send(Request::Hello(hello), 1_000);
    let Some(Response::Hello(reply)) = world.reply(origin) else { panic!() };
    assert_eq!((reply.node_id, reply.cluster.as_str(), reply.version), (NodeId(1), "beach", 1));
    let origin = world.send(Request::Hello(HelloRequest { cluster: "lake", ..hello }), 1_000);
    assert_eq!(error(world.reply(origin)).code, ErrorCode::WrongCluster);
    let origin = world.send(Request::Hello(HelloRequest { min_version: 2, ..hello }), 1_000);
    assert_eq!(error(world.reply(origin)).code, ErrorCode::BadVersion);
}

#[test]
fn status_and_stats_are_json_with_a_schema() {
    let mut world = World::ready();
    let put = world.put("a", "1");
    world.answer(put);
    let origin = world.send(Request::Status, 1_000);
    let Some(Response::Status(text)) = world.reply(origin) else { panic!() };
    let status: serde_json::Value = serde_json::from_str(&text).unwrap();
    assert_eq!(status["schema"], 1);
    assert_eq!((&status["role"], &status["ready"]), (&"leader".into(), &true.into()));
    assert_eq!((&status["applied"], &status["last_seq"]), (&2.into(), &2.into()));
    assert_eq!(status["stages"]["sync"]["count"], 3);
    let origin = world.send(Request::Stats, 1_000);
    let Some(Response::Stats(text)) = world.reply(origin) else { panic!() };
    let stats: serde_json::Value = serde_json::from_str(&text).unwrap();
    assert_eq!(stats["requests"]["answered_ok"], 2);
    assert_eq!(stats["events"][0]["event"], "role_change");
}

#[test]
fn the_same_seed_gives_the_same_trace_of_effects() {
    let run = || {
        let mut world = World::with(42, Data::OnDisk, |_| {});
        for n in 0..200u64 {
            world.put(&format!("k{}", n % 7), &n.to_string());
            world.get(&format!("k{}", n % 5));
            if n % 3 == 0 {
                world.sim.jobs.run_one();
                world.driver.turn();
            }
            world.sim.clock.advance(10_000);
        }
        world.driver.settle();
        world.driver.trace().to_vec()
    };
    let first = run();
    let second = run();
    assert!(first.len() >= 400);
    assert_eq!(first, second);
}

/// A node alone that is to send a snapshot, where `members` are in force at what it has flushed.
fn asked_for_a_snapshot(members: Membership) -> World {
    let mut world = World::over(1, Data::OnDisk, &[put_batch("k", "v")], |_| {});
    let node = &mut world.driver.node;
    let (core, sender, _) = node.router.cx.replica.parts_mut();
    core.replicated = Replicated::default();
    core.replicated.bootstrap((LogIndex::ZERO, members));
    let other = ReplicaId { node: NodeId(2), incarnation: 2 };
    sender.needed(core, &mut Step::new(Nanos(1), &mut Vec::new()), other, 1);
    world
}

/// A node whose flushed state has another cluster's members flushes again before it sends a
/// snapshot.
#[test]
fn a_snapshot_with_the_members_of_another_cluster_is_not_sent_but_waits_for_a_flush() {
    let old = [1, 2].map(|node| ReplicaId { node: NodeId(node), incarnation: 6 });
    let world = asked_for_a_snapshot(Membership::of_voters(old));
    let sender = &world.driver.node.router.cx.replica.sender;
    assert!(sender.wants_flush() && sender.status(Nanos::ZERO).is_empty());
}

/// A node whose flushed state has no members flushes again before it sends a snapshot, because
/// every receiver would refuse it.
#[test]
fn a_snapshot_of_nobody_is_not_sent_but_waits_for_a_flush() {
    let mut world = asked_for_a_snapshot(Membership::new());
    let node = &mut world.driver.node;
    assert!(
        node.router.cx.replica.sender.wants_flush()
            && node.router.cx.replica.sender.status(Nanos::ZERO).is_empty()
    );
    // The flush was behind the entry that says who the members are.
    let members = Membership::of_voters([node.replica()]);
    let (core, sender, _) = node.router.cx.replica.parts_mut();
    core.replicated = Replicated::default();
    core.replicated.bootstrap((LogIndex(1), members));
    sender.start_transfers(core, &mut Step::new(Nanos(2), &mut Vec::new()));
    assert_eq!(node.router.cx.replica.sender.status(Nanos::ZERO).len(), 1);
}
