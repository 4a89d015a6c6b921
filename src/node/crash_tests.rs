//! The real node (engine, Raft log, simulated disk) against a `BTreeMap`, through crashes at any
//! moment.
//!
//! What is checked after every recovery: the state is that of a prefix of the proposed writes, in
//! order, each whole or absent; the prefix holds every acknowledged write and everything that was
//! ever read; every sequence number names the operation it always named; and a second recovery
//! gives the same state.

use super::*;
use crate::test_requests::{delete_batch, put_batch, write_as, write_request};
use crate::testing::{Cluster, Driver};
use beachdb_base::Nanos;
use beachdb_base::NodeId;
use beachdb_base::SequenceNumber;
use beachdb_base::batch::WriteBatch;
use beachdb_base::conditions::Expect;
use beachdb_base::limits::SEGMENTS_AT_OPEN;
use beachdb_env::sim::{CrashKind, FailKind, FailOn, FailPoint, OpKind, SimDisk, SimRandom};
use beachdb_env::{Clock, Disk, Lane};
use beachdb_proto::ErrorCode;
use beachdb_proto::Request;
use beachdb_proto::Response;
use beachdb_proto::{AdminRequest, Effect as Outcome, Opcode, ScanRange, ScanRequest};
use std::collections::BTreeMap;

type State = BTreeMap<Vec<u8>, Vec<u8>>;
type Operation = (Vec<u8>, Option<Vec<u8>>);

/// Every write sets this key to its number, so that the state says which write was the last.
const MARKER: &[u8] = b"~marker";
const DEADLINE_MS: u64 = 200_000;

/// One proposed write.
struct Write {
    number: u64,
    operations: Vec<Operation>,
    origin: Origin,
    acknowledged: bool,
}

/// The only client of a cluster of one. It remembers its writes, so it knows what must survive.
struct Client {
    cluster: Cluster,
    random: SimRandom,
    /// In the order they were proposed; those lost in a crash are removed.
    writes: Vec<Write>,
    /// Up to here (in `writes`) they must survive.
    kept: usize,
    /// What each sequence number that was ever seen stands for.
    sequence: BTreeMap<u64, Operation>,
    next_number: u64,
}

impl Client {
    fn new(seed: u64) -> Self {
        let cluster = Cluster::alone_and_down(seed, |config| {
            config.memtable_bytes = 64 << 10;
            config.segment_bytes = 32 << 10;
        });
        Self {
            cluster,
            random: SimRandom::new(seed ^ 0xbeac_4000),
            writes: Vec::new(),
            kept: 0,
            sequence: BTreeMap::new(),
            next_number: 1,
        }
    }

    fn up(seed: u64) -> Self {
        let mut client = Self::new(seed);
        client.cluster.start(1).unwrap();
        client.settle();
        client
    }

    fn disk(&self) -> &SimDisk {
        &self.cluster.host(1).disk
    }

    fn driver(&mut self) -> &mut Driver {
        self.cluster.driver(1)
    }

    /// Whether the disk still works.
    fn is_alive(&self) -> bool {
        !self.disk().is_down()
    }

    fn settle(&mut self) {
        if self.cluster.host(1).node().is_some() {
            self.driver().settle();
            self.collect_acknowledgements();
            if self.is_alive() {
                let fatal = &self.driver().fatal;
                assert!(fatal.is_none(), "{fatal:?}");
            }
        }
    }

    fn turn(&mut self) {
        self.driver().turn();
        self.collect_acknowledgements();
    }

    /// Proposes a write of these operations and the marker; the turn stays open.
    fn write(&mut self, mut operations: Vec<Operation>) -> Origin {
        let number = self.next_number;
        self.next_number += 1;
        operations.push((MARKER.to_vec(), Some(number.to_string().into_bytes())));
        let mut batch = WriteBatch::new();
        for (key, value) in &operations {
            match value {
                Some(value) => batch.put(key, value).unwrap(),
                None => batch.delete(key).unwrap(),
            }
        }
        let origin = self.cluster.submit(1, write_request(&batch), DEADLINE_MS);
        self.writes.push(Write { number, operations, origin, acknowledged: false });
        self.collect_acknowledgements();
        origin
    }

    fn random_write(&mut self, value_bytes: u64) -> Origin {
        let mut operations = Vec::new();
        for _ in 0..=self.random.below(4) {
            let key = format!("k{:02}", self.random.below(30)).into_bytes();
            let len = self.random.below(value_bytes) as usize;
            let value = vec![b'a' + self.random.below(26) as u8; len];
            operations.push((key, self.random.chance(4, 5).then_some(value)));
        }
        self.write(operations)
    }

    /// A reply that says Written counts; one that refuses takes the write back.
    fn collect_acknowledgements(&mut self) {
        let driver = self.cluster.driver(1);
        let mut refused = Vec::new();
        for at in 0..self.writes.len() {
            let write = &mut self.writes[at];
            if write.acknowledged {
                continue;
            }
            match driver.take_reply(write.origin) {
                None => {}
                Some(Response::Written { first_seq, last_seq, .. }) => {
                    assert_eq!(last_seq.0 - first_seq.0 + 1, write.operations.len() as u64);
                    write.acknowledged = true;
                    self.kept = self.kept.max(at + 1);
                    for (seq, operation) in (first_seq.0..).zip(&write.operations) {
                        let before = self.sequence.insert(seq, operation.clone());
                        assert!(
                            before.is_none_or(|b| b == *operation),
                            "sequence number {seq} reused"
                        );
                    }
                }
                Some(Response::Error(e)) if e.effect == Outcome::NotApplied => refused.push(at),
                Some(other) => panic!("write {}: {other:?}", write.number),
            }
        }
        for at in refused.into_iter().rev() {
            assert!(at >= self.kept);
            self.writes.remove(at);
        }
    }

    fn state_after(&self, writes: usize) -> State {
        let mut state = State::new();
        for (key, value) in self.writes[..writes].iter().flat_map(|w| &w.operations) {
            match value {
                Some(value) => drop(state.insert(key.clone(), value.clone())),
                None => drop(state.remove(key)),
            }
        }
        state
    }

    /// Everything, read through the node in pages of random size at one snapshot.
    fn read_all(&mut self) -> State {
        let mut state = State::new();
        let mut resume = Vec::new();
        let mut snapshot = SequenceNumber::ZERO;
        loop {
            let limit = 1 + self.random.below(20) as u32;
            let range = ScanRange::Range { start: b"", end: b"" };
            let request =
                ScanRequest { resume: &resume, snapshot, limit, ..ScanRequest::new(range) };
            let origin = self.cluster.submit(1, Request::Scan(request), DEADLINE_MS);
            self.settle();
            let page = match self.driver().take_reply(origin) {
                Some(Response::Scan(page)) => page,
                other => panic!("{other:?}"),
            };
            for entry in page.entries {
                let operation = (entry.key.to_vec(), Some(entry.value.to_vec()));
                if let Some(before) = self.sequence.insert(entry.seq.0, operation.clone()) {
                    assert_eq!(before, operation, "sequence number {} reused", entry.seq);
                }
                state.insert(entry.key.to_vec(), entry.value.to_vec());
            }
            snapshot = page.snapshot;
            match page.resume {
                Some(next) => resume = next,
                None => return state,
            }
        }
    }

    /// The state must be that of a prefix; what is behind it is lost for good.
    fn check(&mut self) {
        // The read need not show writes that are acknowledged while it runs.
        let before = self.kept;
        let state = self.read_all();
        let number: u64 =
            state.get(MARKER).map_or(0, |m| std::str::from_utf8(m).unwrap().parse().unwrap());
        let applied = self.writes.iter().position(|w| w.number == number).map_or(0, |at| at + 1);
        assert!(number == 0 || applied > 0, "write {number} was taken back");
        let total = self.writes.len();
        assert!(applied >= before, "{applied} of {total} writes are there, {before} must be");
        assert!(
            state == self.state_after(applied),
            "the state is not that of the first {applied} writes"
        );
        self.kept = self.kept.max(applied);
    }

    /// The node dies with its process or its machine, comes back, and is checked, twice.
    fn crash(&mut self, kind: CrashKind) {
        self.cluster.crash(1, kind);
        self.recover(kind);
    }

    fn recover(&mut self, kind: CrashKind) {
        for again in [false, true] {
            self.cluster.start(1).unwrap();
            self.settle();
            self.check();
            // What did not survive never will: nobody may see it later.
            self.writes.truncate(self.kept);
            if !again {
                self.cluster.crash(1, kind);
            }
        }
    }
}

/// A workload that visits every mechanism: groups, several segments, flushes, deletes, reads.
fn script(client: &mut Client) {
    for step in 0..36u64 {
        for n in 0..=step % 3 {
            let key = format!("k{:02}", (step * 7 + n * 3) % 20).into_bytes();
            let value =
                (step % 5 != 4).then(|| vec![b'a' + (step % 26) as u8; 1_500 + 10 * n as usize]);
            client.write(vec![
                (key, value),
                (format!("s{step:02}").into_bytes(), Some(vec![b'x'; 900])),
            ]);
        }
        client.turn();
        if step % 2 == 1 {
            client.settle();
        }
        if !client.is_alive() {
            return;
        }
    }
    client.settle();
}

/// Tier: CI
#[test]
#[ignore = "long"]
fn a_crash_at_every_operation_of_a_script_loses_nothing_acknowledged() {
    let first_op = {
        let client = Client::up(1);
        client.disk().op_count()
    };
    let ops = {
        let mut client = Client::up(1);
        script(&mut client);
        let stats = client.driver().node.stats(Nanos(0));
        assert!(stats.engine.stats.flushes >= 1, "the script must flush: {:?}", stats.engine);
        assert!(
            stats.log.unwrap().segments >= 2,
            "the script must change segments: {:?}",
            stats.log
        );
        client.check();
        client.disk().op_count()
    };
    assert!(ops > first_op + 50);
    for op in first_op..ops {
        for kind in [CrashKind::Process, CrashKind::PowerLoss] {
            let mut client = Client::up(1);
            client.disk().crash_at(op);
            script(&mut client);
            assert!(!client.is_alive(), "operation {op} of {ops} was not reached");
            client.crash(kind);
            let origin = client.random_write(100);
            client.settle();
            assert!(client.writes.iter().any(|w| w.origin == origin && w.acknowledged));
        }
    }
}

/// Tier: CI
#[test]
#[ignore = "long"]
fn a_crash_at_every_operation_of_opening_an_empty_directory_can_be_opened_again() {
    let ops = Client::up(1).disk().op_count();
    for op in 0..ops {
        for kind in [CrashKind::Process, CrashKind::PowerLoss] {
            let mut client = Client::new(1);
            client.disk().crash_at(op);
            if client.cluster.start(1).is_ok() {
                client.settle();
            }
            assert!(!client.is_alive(), "operation {op} of {ops} was not reached");
            client.crash(kind);
            client.random_write(100);
            client.settle();
            client.check();
        }
    }
}

/// Tier: CI
#[test]
#[ignore = "long"]
fn a_crash_at_every_operation_of_a_recovery_can_be_recovered_from() {
    let prepare = |kind| {
        let mut client = Client::up(3);
        script(&mut client);
        client.random_write(500);
        client.turn();
        client.driver().run_lane(Lane::Log);
        client.cluster.crash(1, kind);
        client
    };
    for kind in [CrashKind::Process, CrashKind::PowerLoss] {
        let (first_op, ops) = {
            let mut client = prepare(kind);
            let first_op = client.disk().op_count();
            client.cluster.start(1).unwrap();
            client.settle();
            (first_op, client.disk().op_count())
        };
        for op in first_op..ops {
            let mut client = prepare(kind);
            client.disk().crash_at(op);
            if client.cluster.start(1).is_ok() {
                client.settle();
            }
            assert!(!client.is_alive(), "operation {op} of {ops} was not reached");
            client.crash(kind);
        }
    }
}

/// Tier: CI
#[test]
fn random_runs_with_crashes_and_full_disks_keep_every_acknowledged_write() {
    let seeds = beachdb_env::sim::sweep(0..100);
    let mut acknowledged = 0;
    for seed in seeds.clone() {
        println!("seed {seed}");
        let mut client = Client::up(seed);
        for _ in 0..120 {
            random_step(&mut client);
        }
        client.disk().set_capacity(None);
        client.driver().pass(3_000);
        client.settle();
        client.check();
        assert_eq!(
            client.kept,
            client.writes.len(),
            "whatever was not refused is applied in the end"
        );
        acknowledged += client.writes.iter().filter(|w| w.acknowledged).count();
    }
    if beachdb_env::sim::is_full_sweep() {
        assert!(acknowledged > 20 * seeds.count(), "{acknowledged}: too few to mean anything");
    }
}

fn random_step(client: &mut Client) {
    match client.random.below(100) {
        0..50 => drop(client.random_write(3_000)),
        50..70 => client.turn(),
        70..82 => {
            client.cluster.host(1).jobs.run_one();
        }
        82..88 => client.settle(),
        88..92 => client.driver().pass(50),
        92..95 => {
            client.settle();
            client.check();
        }
        95..97 => {
            // The disk fills up, or is given space again.
            let more = client.disk().used_bytes() + client.random.below(64 << 10);
            let full = client.random.chance(1, 2).then_some(more);
            client.disk().set_capacity(full);
        }
        other => {
            client.disk().set_capacity(None);
            let kind = if other % 2 == 0 { CrashKind::Process } else { CrashKind::PowerLoss };
            if client.random.chance(1, 2) {
                // In the middle of an operation, a little later.
                let op = client.disk().op_count() + client.random.below(12);
                client.disk().crash_at(op);
                for _ in 0..8 {
                    if client.is_alive() {
                        client.random_write(3_000);
                        client.turn();
                        client.cluster.host(1).jobs.run_one();
                    }
                }
            }
            client.crash(kind);
        }
    }
}

#[test]
fn the_same_seed_gives_the_same_effects_through_crashes() {
    let run = || {
        let mut client = Client::up(11);
        for _ in 0..60 {
            random_step(&mut client);
        }
        client.settle();
        (client.driver().trace().to_vec(), client.disk().op_count())
    };
    assert_eq!(run(), run());
}

#[test]
fn a_failed_sync_is_fatal_and_nothing_of_its_group_is_acknowledged() {
    let mut client = Client::up(5);
    client.random_write(100);
    client.settle();
    assert_eq!(client.kept, 1);
    client.disk().fail_next_sync(".rlog");
    client.random_write(100);
    client.driver().settle();
    client.collect_acknowledgements();
    let fatal = client.driver().fatal.take().expect("it stops");
    assert!(fatal.to_string().contains("data/raft/"), "{fatal}");
    assert_eq!(client.kept, 1, "the write is not acknowledged");
    let get = Request::Get { key: MARKER, snapshot: SequenceNumber::ZERO };
    let read = client.cluster.submit(1, get, DEADLINE_MS);
    client.driver().settle();
    assert_eq!(client.driver().take_reply(read), None, "nor anything else");
    client.crash(CrashKind::PowerLoss);
}

#[test]
fn a_failed_manifest_sync_is_fatal() {
    let mut client = Client::up(6);
    client.disk().fail_next_sync(".manifest");
    for _ in 0..200 {
        if client.driver().fatal.is_none() {
            client.random_write(4_000);
            client.driver().settle();
            client.collect_acknowledgements();
        }
    }
    let fatal = client.driver().fatal.take().expect("a flush came");
    assert!(fatal.to_string().starts_with("the engine: "), "{fatal}");
    client.crash(CrashKind::Process);
}

/// A read error fails only its own request. `STATUS` reports it until a check of all files finds no
/// damage.
/// Guarantee: C7
#[test]
fn a_read_error_concerns_its_request_only_and_is_in_status_until_a_check_finds_nothing() {
    let mut client = Client::up(7);
    for _ in 0..80 {
        client.random_write(4_000);
        client.settle();
    }
    assert!(client.driver().node.stats(Nanos(0)).engine.stats.tables >= 1);
    let on = FailOn::Matching { op: Some(OpKind::Read), path: ".sst".into(), nth: 0 };
    client.disk().fail(FailPoint { on, error: FailKind::Eio, forever: true });
    let scan = ScanRequest::new(ScanRange::Range { start: b"", end: b"" });
    let origin = client.cluster.submit(1, Request::Scan(scan), DEADLINE_MS);
    client.settle();
    match client.driver().take_reply(origin) {
        Some(Response::Error(e)) => {
            assert_eq!((e.code, e.effect), (ErrorCode::ReadError, Outcome::None));
            assert!(e.message.contains(".sst"), "{}", e.message);
        }
        other => panic!("{other:?}"),
    }
    let fault = |client: &mut Client| client.driver().node.status(Nanos(0)).read_fault;
    assert!(fault(&mut client).is_some_and(|what| what.contains(".sst")));
    client.random_write(100);
    client.settle();
    client.disk().clear_faults();
    client.check();
    assert_eq!(client.kept, client.writes.len());
    let request = Request::Admin(AdminRequest::Verify { rate: 0 });
    client.cluster.submit(1, request, DEADLINE_MS);
    client.settle();
    assert_eq!(fault(&mut client), None);
}

/// A damaged table stops only entries that need a key from it. An earlier entry may write that key
/// first.
#[test]
fn what_cannot_be_read_stops_no_entry_before_the_one_that_needs_it() {
    let mut client = Client::up(17);
    for key in [b"a", b"b"] {
        client.write(vec![(key.to_vec(), Some(b"1".to_vec()))]);
        client.settle();
        client.driver().flush();
    }
    let files = client.disk().list(std::path::Path::new("data/engine")).unwrap();
    let tables = files.into_iter().map(|file| file.name).filter(|name| name.ends_with(".sst"));
    let has_a = tables.min().expect("one for each key");
    let on = FailOn::Matching { op: Some(OpKind::Read), path: has_a, nth: 0 };
    client.disk().fail(FailPoint { on, error: FailKind::Eio, forever: true });
    let mut batches = [WriteBatch::new(), WriteBatch::new(), WriteBatch::new()];
    batches[0].require(b"b", Expect::Exists).unwrap();
    batches[1].put(b"a", b"2").unwrap();
    batches[2].require(b"a", Expect::Exists).unwrap();
    let origins = batches.map(|batch| {
        let request = write_request(&batch);
        client.cluster.submit(1, request, DEADLINE_MS)
    });
    client.settle();
    for origin in origins {
        let reply = client.driver().take_reply(origin);
        assert!(matches!(reply, Some(Response::Written { .. })), "{reply:?}");
    }
}

#[test]
fn pitfall_44_a_full_disk_refuses_puts_serves_reads_and_recovers_by_itself() {
    let mut client = Client::up(8);
    for _ in 0..10 {
        client.random_write(2_000);
        client.settle();
    }
    client.disk().set_capacity(Some(client.disk().used_bytes()));
    let mut refused = None;
    for _ in 0..400 {
        let batch = put_batch("fill", [b'f'; 3_000]);
        let request = write_request(&batch);
        let origin = client.cluster.submit(1, request, 1_000);
        client.driver().pass(10);
        if let Some(Response::Error(e)) = client.driver().take_reply(origin) {
            refused = Some(e);
            break;
        }
    }
    let refused = refused.expect("the disk fills up");
    assert_eq!((refused.code, refused.effect), (ErrorCode::NoSpace, Outcome::NotApplied));
    assert!(refused.retry_after_ms > 0);
    assert!(client.driver().node.status(Nanos(0)).read_only.is_some());
    assert!(client.driver().fatal.is_none());
    let get = Request::Get { key: MARKER, snapshot: SequenceNumber::ZERO };
    let origin = client.cluster.submit(1, get, DEADLINE_MS);
    client.driver().settle();
    assert!(
        matches!(client.driver().take_reply(origin), Some(Response::Value { .. })),
        "reads go on"
    );
    client.disk().set_capacity(None);
    client.driver().pass(3_000);
    assert_eq!(client.driver().node.status(Nanos(0)).read_only, None, "by itself");
    client.random_write(100);
    client.settle();
    assert!(client.writes.last().unwrap().acknowledged);
}

/// A node's loop sleeps while a full log retries its write.
#[test]
fn nothing_is_due_while_a_full_log_tries_again() {
    let mut client = Client::new(18);
    client.cluster.config(1).memtable_bytes = 16 << 20;
    client.cluster.start(1).unwrap();
    client.settle();
    client.disk().set_capacity(Some(client.disk().used_bytes()));
    while !client.driver().node.cx.replica.space.log_is_full() {
        client.write(vec![(b"fill".to_vec(), Some(vec![b'f'; 3_000]))]);
        client.settle();
    }
    client.cluster.host(1).clock.advance(Nanos::from_millis(150).0);
    (0..3).for_each(|_| client.turn());
    let now = client.cluster.host(1).clock.now();
    let due = client.driver().node.next_wakeup();
    assert!(due > Some(now), "{due:?} at {now}");
}

/// Tier: CI
#[test]
fn pitfall_44_a_full_node_restarts_serves_reads_and_deletes() {
    for seed in beachdb_env::sim::sweep(20..30) {
        let mut client = Client::up(seed);
        for _ in 0..12 {
            client.random_write(2_000);
            client.settle();
        }
        client.check();
        let before = client.read_all();
        let full = client.disk().used_bytes();
        client
            .cluster
            .crash(1, if seed % 2 == 0 { CrashKind::Process } else { CrashKind::PowerLoss });
        client.disk().set_capacity(Some(full.min(client.disk().used_bytes())));
        if let Err(e) = client.cluster.start(1) {
            panic!("seed {seed}: {e}\n{}", client.disk().trace().join("\n"));
        }
        client.driver().pass(2_000);
        assert!(client.driver().node.is_ready(), "{:?}", client.driver().node.status(Nanos(0)));
        assert_eq!(client.read_all(), before);
        let batch = delete_batch(MARKER);
        let request = write_as(Opcode::Delete, &batch);
        let origin = client.cluster.submit(1, request, DEADLINE_MS);
        client.driver().pass(2_000);
        let reply = client.driver().take_reply(origin);
        assert!(matches!(reply, Some(Response::Written { .. })), "seed {seed}: {reply:?}");
    }
}

#[test]
fn a_large_log_forces_a_flush_and_its_segments_are_released() {
    let mut client = Client::new(14);
    let config = NodeConfig {
        memtable_bytes: 8 << 20,
        log_bytes_before_flush: 64 << 10,
        ..client.cluster.config(1).clone()
    };
    client.cluster.host_mut(1).start(config).unwrap();
    client.settle();
    for _ in 0..4 * beachdb_base::limits::LOG_TAIL_ENTRIES {
        client.write(Vec::new());
        if client.next_number.is_multiple_of(64) {
            client.settle();
        }
    }
    client.settle();
    let stats = client.driver().node.stats(Nanos(0));
    assert!(stats.engine.stats.flushes >= 2, "{:?}", stats.engine);
    assert!(stats.engine.stats.flushes <= 40, "{:?}", stats.engine);
    assert!(
        stats.log.unwrap().first_index > beachdb_base::limits::LOG_TAIL_ENTRIES,
        "{:?}",
        stats.log
    );
    client.check();
    client.crash(CrashKind::PowerLoss);
}

/// A node flushes when its log has many segments, because each start begins a new one and reads all
/// of them.
#[test]
fn starts_do_not_pile_up_log_segments() {
    let mut client = Client::new(21);
    for start in 0..100 {
        let config = NodeConfig { log_tail_entries: 10, ..client.cluster.config(1).clone() };
        client.cluster.host_mut(1).start(config).unwrap();
        client.settle();
        let log = client.driver().node.stats(Nanos(0)).log.unwrap();
        assert!(log.segments <= 10 + SEGMENTS_AT_OPEN as u64, "start {start}: {log:?}");
        client.cluster.crash(1, CrashKind::Process);
    }
}

/// Tier: CI
#[test]
#[ignore = "long"]
fn pitfall_46_a_replay_larger_than_memory_waits_for_flushes_and_shows_its_progress() {
    let mut client = Client::new(16);
    client.cluster.config(1).memtable_bytes = 16 << 20;
    client.cluster.start(1).unwrap();
    client.settle();
    for n in 0..900u64 {
        client.write(vec![(format!("k{n}").into_bytes(), Some(vec![b'v'; 8_000]))]);
        if n % 30 == 0 {
            client.settle();
        }
    }
    client.settle();
    client.cluster.crash(1, CrashKind::Process);
    client.cluster.config(1).memtable_bytes = 256 << 10;
    client.cluster.hold(1, Lane::Flush, true);
    client.cluster.start(1).unwrap();
    client.driver().pass(100);
    let status = client.driver().node.status(Nanos(0));
    assert!(
        !status.ready && status.applied > Some(0) && status.applied < status.commit,
        "{status:?}"
    );
    assert!(status.not_ready_reason.unwrap().contains("replaying the log"));
    assert!(status.memory.unwrap().memtable_bytes < 7 << 20, "{:?}", status.memory);
    client.cluster.hold(1, Lane::Flush, false);
    client.settle();
    assert!(client.driver().node.is_ready());
    client.check();
    assert_eq!(client.kept, 900);
}

#[test]
fn a_paged_scan_sees_one_snapshot_through_writes_and_flushes() {
    let mut client = Client::up(15);
    for n in 0..40 {
        client.write(vec![(format!("p{n:02}").into_bytes(), Some(b"before".to_vec()))]);
    }
    client.settle();
    let mut seen = Vec::new();
    let mut resume = Vec::new();
    let mut snapshot = SequenceNumber::ZERO;
    loop {
        let request = ScanRequest {
            resume: &resume,
            snapshot,
            limit: 3,
            ..ScanRequest::new(ScanRange::Prefix(b"p"))
        };
        let origin = client.cluster.submit(1, Request::Scan(request), DEADLINE_MS);
        for n in 0..10 {
            let key = format!("p{:02}", (seen.len() + n) % 50).into_bytes();
            client.write(vec![(key, (n % 3 != 0).then(|| vec![b'x'; 2_000]))]);
        }
        client.settle();
        let Some(Response::Scan(page)) = client.driver().take_reply(origin) else { panic!() };
        seen.extend(page.entries);
        snapshot = page.snapshot;
        match page.resume {
            Some(next) => resume = next,
            None => break,
        }
    }
    assert!(client.driver().node.stats(Nanos(0)).engine.stats.flushes >= 1);
    assert_eq!(seen.len(), 40);
    assert!(seen.iter().all(|entry| entry.value == "before"), "{seen:?}");
}

/// Guarantee: F2
#[test]
fn below_the_reserve_only_deletes_are_taken() {
    let mut client = Client::new(9);
    let config = NodeConfig { reserve_bytes: 1 << 20, ..client.cluster.config(1).clone() };
    client.cluster.host_mut(1).start(config).unwrap();
    client.driver().pass(1);
    client.write(vec![(b"a".to_vec(), Some(b"1".to_vec()))]);
    client.settle();
    client.disk().set_capacity(Some(client.disk().used_bytes() + (1 << 19)));
    client.driver().pass(1_500);
    client.write(vec![(b"b".to_vec(), Some(b"1".to_vec()))]);
    assert_eq!(client.writes.len(), 1, "a put is refused");
    let batch = delete_batch("a");
    let origin = client.cluster.submit(1, write_as(Opcode::Delete, &batch), DEADLINE_MS);
    client.driver().settle();
    assert!(matches!(client.driver().take_reply(origin), Some(Response::Written { .. })));
    client.disk().set_capacity(None);
    client.driver().pass(1_500);
    client.write(vec![(b"b".to_vec(), Some(b"1".to_vec()))]);
    client.settle();
    assert!(client.writes.last().unwrap().acknowledged);
}

/// A node that is low on space removes its spare log segments, and makes no spare that would use
/// the reserve.
/// Guarantee: F2
#[test]
fn below_the_reserve_the_log_has_no_spare_segments_and_their_space_is_not_for_puts() {
    const RESERVE: u64 = 64 << 10;
    let mut client = Client::new(11);
    client.cluster.config(1).memtable_bytes = 1 << 20;
    let config = NodeConfig { reserve_bytes: RESERVE, ..client.cluster.config(1).clone() };
    let segment = config.segment_bytes;
    client.cluster.host_mut(1).start(config).unwrap();
    client.settle();
    let spares = |client: &mut Client| client.driver().node.log().stats().spare_segments;
    let leave = |client: &Client, bytes: u64| {
        client.disk().set_capacity(Some(client.disk().used_bytes() + bytes));
    };
    assert_eq!(spares(&mut client), 1);
    leave(&client, RESERVE - 4_096);
    client.driver().pass(1_500);
    assert_eq!(spares(&mut client), 0);
    client.driver().pass(5_000);
    assert!(client.driver().node.is_read_only());
    // Enough for one again. The next one would make it low.
    leave(&client, RESERVE / 8 * 9 + segment + 8_192);
    client.driver().pass(1_500);
    for left in [1, 0] {
        // More than half of a segment.
        client.write(vec![(b"a".to_vec(), Some(vec![7; 18_000]))]);
        client.settle();
        client.driver().pass(1_500);
        assert!(client.writes.last().unwrap().acknowledged && !client.driver().node.is_read_only());
        assert_eq!(spares(&mut client), left);
    }
}

/// A starting node measures the free space before it makes a spare log segment, which could make it
/// read-only.
#[test]
fn a_start_takes_no_segment_ahead_of_time_that_makes_the_node_low_on_space() {
    const RESERVE: u64 = 64 << 10;
    let mut client = Client::up(19);
    client.cluster.host_mut(1).stop();
    let config = NodeConfig { reserve_bytes: RESERVE, ..client.cluster.config(1).clone() };
    let room = RESERVE + config.segment_bytes / 2;
    client.cluster.host_mut(1).start(config).unwrap();
    client.disk().set_capacity(Some(client.disk().used_bytes() + room));
    client.driver().pass(1_500);
    assert!(!client.driver().node.is_read_only());
}

#[test]
fn a_drained_node_recovers_clean() {
    let mut client = Client::up(10);
    for _ in 0..5 {
        client.random_write(500);
    }
    client.driver().event(Event::Drain);
    client.settle();
    assert!(client.driver().drained);
    assert_eq!(client.kept, 5, "what was admitted is finished");
    client.cluster.host_mut(1).stop();
    client.recover(CrashKind::Process);
    assert_eq!(client.kept, 5);
}

#[test]
fn pitfall_31_a_directory_of_another_node_or_cluster_or_in_use_is_refused() {
    let mut client = Client::up(12);
    assert!(matches!(client.cluster.start(1), Err(OpenError::Locked { .. })));
    client.cluster.host_mut(1).stop();
    let other = NodeConfig { node_id: NodeId(2), ..client.cluster.config(1).clone() };
    assert!(matches!(
        client.cluster.host_mut(1).start(other),
        Err(OpenError::Identity(IdentityError::Foreign { .. }))
    ));
    let other = NodeConfig { cluster_id: "lake".into(), ..client.cluster.config(1).clone() };
    assert!(matches!(
        client.cluster.host_mut(1).start(other),
        Err(OpenError::Identity(IdentityError::Foreign { .. }))
    ));
    client.disk().remove(std::path::Path::new("data/IDENTITY")).unwrap();
    assert!(matches!(
        client.cluster.start(1),
        Err(OpenError::Identity(IdentityError::Missing { .. }))
    ));
}

/// An embedded database refuses to open a node's directory, and changes nothing there.
/// Guarantee: C10
#[test]
fn a_nodes_directory_is_refused_by_an_embedded_database_and_nothing_there_is_changed() {
    use beachdb_engine::{Db, DbError, DbOptions};
    let mut client = Client::up(14);
    client.random_write(500);
    client.settle();
    client.cluster.host_mut(1).stop();
    let changes = client.disk().op_count();
    let options = DbOptions { env: Some(client.cluster.host(1).env()), ..DbOptions::default() };
    let written = Db::open("data", options.clone()).unwrap_err();
    let read = Db::open_read_only("data", options).unwrap_err();
    for error in [written, read] {
        assert!(matches!(error, DbError::NodeDirectory { .. }), "{error}");
    }
    assert_eq!(client.disk().op_count(), changes);
    client.recover(CrashKind::Process);
    assert_eq!(client.kept, 1);
}

#[test]
fn engine_and_log_of_different_moments_are_refused() {
    let mut client = Client::up(13);
    let early = files(&client, "data/raft");
    let early = early.into_iter().map(|path| (client.disk().read_file(&path).unwrap(), path));
    let early: Vec<_> = early.collect();
    for _ in 0..80 {
        client.random_write(4_000);
        client.settle();
    }
    assert!(client.driver().node.stats(Nanos(0)).engine.stats.flushes >= 1);
    client.cluster.host_mut(1).stop();
    for path in files(&client, "data/raft") {
        client.disk().remove(&path).unwrap();
    }
    for (bytes, path) in early {
        client.disk().write_file(path, &bytes);
    }
    match client.cluster.start(1) {
        Err(OpenError::Unfit { fault: UnfitError::LogBehind { .. }, .. }) => {}
        Err(other) => panic!("{other}"),
        Ok(()) => panic!("it opened with an old log"),
    }
}

fn files(client: &Client, dir: &str) -> Vec<std::path::PathBuf> {
    let dir = std::path::Path::new(dir);
    let list = client.disk().list(dir).unwrap();
    list.into_iter().map(|file| dir.join(file.name)).collect()
}

/// A node does not start if its log is missing, because it could vote twice under its old
/// incarnation. `IDENTITY` records that a log exists.
/// Guarantee: C8
#[test]
fn a_node_whose_log_is_gone_does_not_begin_anew() {
    for lost in [&["data/raft"][..], &["data/engine", "data/raft"]] {
        let mut client = Client::up(19);
        client.random_write(500);
        client.settle();
        assert_eq!(client.kept, 1);
        client.cluster.host_mut(1).stop();
        for path in lost.iter().flat_map(|dir| files(&client, dir)) {
            client.disk().remove(&path).unwrap();
        }
        for _ in 0..2 {
            let error = client.cluster.start(1).unwrap_err();
            assert!(matches!(error, OpenError::Unfit { fault: UnfitError::NoLog, .. }), "{error}");
        }
    }
}
