//! A node alone on a simulated disk, whose directory is renamed.

use super::*;
use crate::replica::apply::APPLY_SLICE_BYTES;
use crate::test_requests::{get_request, put_batch, write_as};
use crate::testing::Cluster;
use crate::types::Event;
use beachdb_base::batch::{BatchRef, WriteBatch};
use beachdb_base::txn::{Txn, TxnOp};
use beachdb_env::Lane;
use beachdb_env::{Clock, OpenMode};
use beachdb_proto::{self as proto, ErrorCode, ErrorReply, Opcode, Request, Response};

/// A node before its first turn.
fn opened() -> Cluster {
    let mut cluster = Cluster::alone_and_down(1, |config| config.segment_bytes = 32 << 10);
    cluster.start(1).unwrap();
    cluster
}

fn up() -> Cluster {
    let mut cluster = opened();
    cluster.driver(1).pass(10);
    assert!(put(&mut cluster).is_none());
    cluster
}

fn rename(cluster: &Cluster, from: &str, to: &str) {
    cluster.host(1).disk.rename(from.as_ref(), to.as_ref()).unwrap();
}

/// Writes; the refusal, if there is one.
fn put(cluster: &mut Cluster) -> Option<ErrorReply> {
    match cluster.ask_now(1, write_as(Opcode::Put, &put_batch("key", "value"))) {
        Response::Written { .. } => None,
        Response::Error(error) => Some(error),
        other => panic!("{other:?}"),
    }
}

/// The error of a log that finds no directory for its next segment.
fn no_such_file(cluster: &Cluster) -> FatalError {
    let error = cluster.host(1).disk.open("nowhere/a".as_ref(), OpenMode::CreateNew).unwrap_err();
    FatalError::new("the log", error)
}

#[test]
fn lost_data_dir_refuses_writes_within_a_second() {
    let mut cluster = up();
    cluster.driver(1).pass(1_000);
    rename(&cluster, "data", "other");
    cluster.driver(1).pass(1_000);
    let error = put(&mut cluster).expect("a refusal");
    assert_eq!((error.code, error.effect), (ErrorCode::Internal, proto::Effect::NotApplied));
    assert!(error.message.contains("data was renamed to other"), "{error}");
    let txn = Txn { then_ops: vec![TxnOp::put("key", "new")], ..Txn::default() };
    let txn = WriteBatch::txn(&txn).unwrap();
    assert_eq!(
        cluster.ask_now(1, Request::Txn(BatchRef::of_valid(txn.as_bytes()))),
        Response::Error(error)
    );
    assert!(!cluster.node(1).is_ready());
    let get = get_request("key");
    assert!(matches!(cluster.ask_now(1, get), Response::Value { .. }));
    // Its files are in their place again, but it has missed too much.
    rename(&cluster, "other", "data");
    cluster.driver(1).pass(5_000);
    assert!(put(&mut cluster).is_some() && cluster.driver(1).fatal.is_none());
    cluster.driver(1).event(Event::Drain);
    assert!(cluster.driver(1).fatal.as_ref().is_some_and(FatalError::is_lost_data_dir));
}

#[test]
fn data_dir_renamed_before_the_first_look_is_not_called_removed() {
    let mut cluster = opened();
    rename(&cluster, "data", "other");
    cluster.driver(1).pass(1_000);
    let reason = cluster.node(1).cx.replica.read_only_reason().expect("it is lost");
    assert!(reason.contains("data was renamed to other"), "{reason}");
}

#[test]
fn lost_data_dir_explains_a_fatal_error() {
    let mut cluster = up();
    let mut out = Vec::new();
    rename(&cluster, "data/raft", "elsewhere");
    let fatal = no_such_file(&cluster);
    let now = cluster.host(1).clock.now();
    cluster.driver(1).node.cx.replica.fail(now, fatal, &mut out);
    assert!(out.is_empty(), "it looks first: {out:?}");
    cluster.driver(1).settle();
    assert!(put(&mut cluster).is_some_and(|error| error.message.contains("raft was renamed")));
    cluster.driver(1).pass(60_000);
    assert!(cluster.driver(1).fatal.is_none());
}

#[test]
fn fatal_error_stops_a_node_that_has_its_data_dir() {
    let mut cluster = up();
    let fatal = no_such_file(&cluster);
    let now = cluster.host(1).clock.now();
    cluster.driver(1).node.cx.replica.fail(now, fatal, &mut Vec::new());
    cluster.driver(1).settle();
    assert!(cluster.driver(1).fatal.as_ref().is_some_and(|fatal| fatal.what == "the log"));
}

#[test]
fn fatal_error_stops_a_node_whose_disk_does_not_answer() {
    let mut cluster = up();
    let fatal = no_such_file(&cluster);
    let now = cluster.host(1).clock.now();
    cluster.driver(1).node.cx.replica.fail(now, fatal, &mut Vec::new());
    // No job runs.
    cluster.host(1).clock.advance_to(now.plus(SUSPECT_NS));
    assert!(cluster.node(1).next_wakeup().is_some_and(|at| at <= now.plus(SUSPECT_NS)));
    cluster.driver(1).event(Event::Tick);
    assert!(cluster.driver(1).fatal.is_some());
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
        let mut cluster = up();
        cluster.driver(1).pass(1_000);
        rename(&cluster, &format!("data/{name}"), "elsewhere");
        cluster.driver(1).pass(1_000);
        let message = put(&mut cluster).expect("a refusal").message;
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
    let mut cluster = up();
    cluster.driver(1).pass(1_000);
    // Each step applies one of them.
    let value = vec![0; APPLY_SLICE_BYTES];
    for _ in 0..3 {
        let batch = put_batch("large", &value);
        let write = write_as(Opcode::Put, &batch);
        cluster.submit(1, write, 10_000);
    }
    cluster.driver(1).event(Event::EndOfTurn);
    assert!(cluster.driver(1).run_lane(Lane::Log), "they are durable");
    rename(&cluster, "data", "other");
    let (core, _, space) = cluster.driver(1).node.cx.replica.parts_mut();
    space.submit_check(core);
    while cluster.driver(1).run_lane(Lane::Maintenance) {}
    cluster.driver(1).settle();
    let node = cluster.node(1);
    assert!(node.cx.replica.space.data_dir.lost().is_some());
    assert!(
        node.applied() < node.raft().commit(),
        "{} of {}",
        node.applied(),
        node.raft().commit()
    );
    let get = get_request("key");
    assert!(matches!(cluster.ask_now(1, get), Response::Value { .. }));
}

/// A check that began before the failure does not show where the directory is now.
#[test]
fn earlier_check_does_not_end_the_doubt() {
    let mut cluster = up();
    cluster.driver(1).pass(1_000);
    let (core, _, space) = cluster.driver(1).node.cx.replica.parts_mut();
    space.submit_check(core);
    while cluster.driver(1).run_lane(Lane::Maintenance) {}
    rename(&cluster, "data/raft", "elsewhere");
    let fatal = no_such_file(&cluster);
    let now = cluster.host(1).clock.now();
    cluster.driver(1).node.cx.replica.fail(now, fatal, &mut Vec::new());
    cluster.driver(1).settle();
    assert!(cluster.driver(1).fatal.is_none());
    assert!(cluster.node(1).cx.replica.space.data_dir.lost().is_some());
}
