//! A node alone on a simulated disk, whose directory is renamed.

use super::*;
use crate::node::Node;
use crate::replica::apply::APPLY_SLICE_BYTES;
use crate::test_requests::{get_request, put_batch, write_as};
use crate::testing::Driver;
use crate::types::Event;
use crate::{NodeConfig, Origin};
use beachdb_base::NodeId;
use beachdb_base::batch::{BatchRef, WriteBatch};
use beachdb_base::txn::{Txn, TxnOp};
use beachdb_env::Lane;
use beachdb_env::sim::{self, SimHandles};
use beachdb_env::{Clock, OpenMode};
use beachdb_proto::{self as proto, ErrorCode, ErrorReply, Opcode, Request, Response};

struct World {
    sim: SimHandles,
    driver: Driver,
    requests: u64,
}

impl World {
    fn opened() -> Self {
        let (env, sim) = sim::env(1);
        let config = NodeConfig {
            segment_bytes: 32 << 10,
            reserve_bytes: 0,
            ..NodeConfig::new("data", "beach", NodeId(1), 7)
        };
        let driver = Driver::new(Node::open(config, env).unwrap(), &sim);
        Self { sim, driver, requests: 0 }
    }

    fn up() -> Self {
        let mut world = Self::opened();
        world.driver.pass(10);
        assert!(world.put().is_none());
        world
    }

    fn rename(&self, from: &str, to: &str) {
        self.sim.disk.rename(from.as_ref(), to.as_ref()).unwrap();
    }

    fn ask(&mut self, request: Request<'_>) -> Response {
        self.requests += 1;
        let origin = Origin { conn: 1, request_id: self.requests };
        self.driver.request(origin, request, 10_000);
        self.driver.settle();
        self.driver.take_reply(origin).expect("an answer")
    }

    /// Writes; the refusal, if there is one.
    fn put(&mut self) -> Option<ErrorReply> {
        let batch = put_batch("key", "value");
        match self.ask(write_as(Opcode::Put, &batch)) {
            Response::Written { .. } => None,
            Response::Error(error) => Some(error),
            other => panic!("{other:?}"),
        }
    }
}

/// The error of a log that finds no directory for its next segment.
fn no_such_file(world: &World) -> FatalError {
    let error = world.sim.disk.open("nowhere/a".as_ref(), OpenMode::CreateNew).unwrap_err();
    FatalError::new("the log", error)
}

#[test]
fn lost_data_dir_refuses_writes_within_a_second() {
    let mut world = World::up();
    world.driver.pass(1_000);
    world.rename("data", "other");
    world.driver.pass(1_000);
    let error = world.put().expect("a refusal");
    assert_eq!((error.code, error.effect), (ErrorCode::Internal, proto::Effect::NotApplied));
    assert!(error.message.contains("data was renamed to other"), "{error}");
    let txn = Txn { then_ops: vec![TxnOp::put("key", "new")], ..Txn::default() };
    let txn = WriteBatch::txn(&txn).unwrap();
    assert_eq!(world.ask(Request::Txn(BatchRef::of_valid(txn.as_bytes()))), Response::Error(error));
    assert!(!world.driver.node.is_ready());
    let get = get_request("key");
    assert!(matches!(world.ask(get), Response::Value { .. }));
    // Its files are in their place again, but it has missed too much.
    world.rename("other", "data");
    world.driver.pass(5_000);
    assert!(world.put().is_some() && world.driver.fatal.is_none());
    world.driver.event(Event::Drain);
    assert!(world.driver.fatal.as_ref().is_some_and(FatalError::is_lost_data_dir));
}

#[test]
fn data_dir_renamed_before_the_first_look_is_not_called_removed() {
    let mut world = World::opened();
    world.rename("data", "other");
    world.driver.pass(1_000);
    let reason = world.driver.node.router.cx.replica.read_only_reason().expect("it is lost");
    assert!(reason.contains("data was renamed to other"), "{reason}");
}

#[test]
fn lost_data_dir_explains_a_fatal_error() {
    let mut world = World::up();
    let mut out = Vec::new();
    world.rename("data/raft", "elsewhere");
    let fatal = no_such_file(&world);
    let now = world.sim.clock.now();
    world.driver.node.router.cx.replica.fail(now, fatal, &mut out);
    assert!(out.is_empty(), "it looks first: {out:?}");
    world.driver.settle();
    assert!(world.put().is_some_and(|error| error.message.contains("raft was renamed")));
    world.driver.pass(60_000);
    assert!(world.driver.fatal.is_none());
}

#[test]
fn fatal_error_stops_a_node_that_has_its_data_dir() {
    let mut world = World::up();
    let fatal = no_such_file(&world);
    let now = world.sim.clock.now();
    world.driver.node.router.cx.replica.fail(now, fatal, &mut Vec::new());
    world.driver.settle();
    assert!(world.driver.fatal.as_ref().is_some_and(|fatal| fatal.what == "the log"));
}

#[test]
fn fatal_error_stops_a_node_whose_disk_does_not_answer() {
    let mut world = World::up();
    let fatal = no_such_file(&world);
    let now = world.sim.clock.now();
    world.driver.node.router.cx.replica.fail(now, fatal, &mut Vec::new());
    // No job runs.
    world.sim.clock.advance_to(now.plus(SUSPECT_NS));
    assert!(world.driver.node.next_wakeup().is_some_and(|at| at <= now.plus(SUSPECT_NS)));
    world.driver.event(Event::Tick);
    assert!(world.driver.fatal.is_some());
}

#[test]
fn removed_table_counts_only_while_it_is_live() {
    let files = |segments: &[u64], tables: &[u64]| LiveFiles {
        segments: segments.to_vec(),
        tables: tables.to_vec(),
    };
    // The node itself released segment 1 and sstable 7 while the job ran.
    let missing = files(&[1, 2], &[7, 8]).still_in(&files(&[2, 3], &[8, 9]));
    assert_eq!((&missing.segments[..], &missing.tables[..]), (&[2][..], &[8][..]));
    let text = missing.explain(Path::new("data"));
    assert!(text.starts_with("files were removed while the node ran (2: data/engine/"), "{text}");
    assert!(files(&[1], &[7]).still_in(&files(&[2], &[8])).is_empty());
}

/// A node whose `LOCK` or `IDENTITY` was removed reports that no data is lost, and what to do.
#[test]
fn removed_file_without_data_has_its_own_message() {
    for (name, todo) in [("IDENTITY", "Restore the file"), ("LOCK", "start the node again")] {
        let mut world = World::up();
        world.driver.pass(1_000);
        world.rename(&format!("data/{name}"), "elsewhere");
        world.driver.pass(1_000);
        let message = world.put().expect("a refusal").message;
        assert!(message.contains(&format!("{name} was removed")), "{message}");
        assert!(message.contains("no data is lost") && message.contains(todo), "{message}");
    }
}

/// A failed check of the directory is logged once for each change, not at every check.
#[test]
fn failed_look_is_news_once() {
    let mut data_dir = DataDir::default();
    let looks = [None, Some("a"), Some("a"), Some("b"), None, None];
    let news = looks.map(|error| data_dir.check_ended(error.map(str::to_owned)));
    assert_eq!(news, [false, true, false, true, true, false]);
}

/// A node that has lost its data directory serves reads from its applied entries, even if committed
/// entries are not applied yet.
#[test]
fn lost_data_dir_serves_reads_while_entries_are_not_applied() {
    let mut world = World::up();
    world.driver.pass(1_000);
    // Each step applies one of them.
    let value = vec![0; APPLY_SLICE_BYTES];
    for request_id in 100..103 {
        let batch = put_batch("large", &value);
        let write = write_as(Opcode::Put, &batch);
        world.driver.request(Origin { conn: 1, request_id }, write, 10_000);
    }
    world.driver.event(Event::EndOfTurn);
    assert!(world.driver.run_lane(Lane::Log), "they are durable");
    world.rename("data", "other");
    let (core, _, space) = world.driver.node.router.cx.replica.parts_mut();
    space.submit_check(core);
    while world.driver.run_lane(Lane::Maintenance) {}
    world.driver.settle();
    let node = &world.driver.node;
    assert!(node.router.cx.replica.space.data_dir.lost().is_some());
    assert!(
        node.applied() < node.raft().commit(),
        "{} of {}",
        node.applied(),
        node.raft().commit()
    );
    let get = get_request("key");
    assert!(matches!(world.ask(get), Response::Value { .. }));
}

/// A check that began before the failure does not show where the directory is now.
#[test]
fn earlier_check_does_not_end_the_doubt() {
    let mut world = World::up();
    world.driver.pass(1_000);
    let (core, _, space) = world.driver.node.router.cx.replica.parts_mut();
    space.submit_check(core);
    while world.driver.run_lane(Lane::Maintenance) {}
    world.rename("data/raft", "elsewhere");
    let fatal = no_such_file(&world);
    let now = world.sim.clock.now();
    world.driver.node.router.cx.replica.fail(now, fatal, &mut Vec::new());
    world.driver.settle();
    assert!(world.driver.fatal.is_none());
    assert!(world.driver.node.router.cx.replica.space.data_dir.lost().is_some());
}
