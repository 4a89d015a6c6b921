//! Scenarios for bugs of the engine, of the log as far as it follows the engine, and of sessions.
//!
//! Where the moment counts, `strace` holds the one system call that must not come too early: an
//! edit of the manifest, say.

use super::{
    KEY, SMALL_MEMTABLE, Scenario, VALUE, WATCHED, delay, formed, has_it, in_session, prepared,
};
use crate::faults::{fall_behind, installed};
use crate::load::client;
use crate::rot::of_kind;
use beachdb_base::SequenceNumber;
use beachdb_base::batch::WriteBatch;
use beachdb_base::conditions::Expect;
use beachdb_base::limits::LOG_TAIL_ENTRIES;
use beachdb_base::planted::Bug;
use beachdb_client::AdminRequest;
use beachdb_proto::{ErrorCode, Opcode, Request, Response};
use serde_json::Value;
use std::process::Command;
use std::time::Duration;
use testkit::cluster::{Cluster, Node};
use testkit::preload::{LITTLE_SPACE, preload};
use testkit::strace::Strace;
use testkit::{batch_of, batch_ref, frame_of, happens_within, wait_until};

/// The end of a range that begins at [`KEY`].
const END: &[u8] = b"l";
/// Bytes of a value that fills a small memtable.
const LARGE: usize = 2 << 20;
/// How long a system call is held at most: enough to do something meanwhile, and not too long to
/// wait for.
const HELD: Duration = Duration::from_secs(10);

/// The scenario that shows a bug, if it has one here.
pub fn of(bug: Bug) -> Option<Scenario> {
    let scenario: Scenario = match bug {
        Bug::TornBatch => a_batch_fills_the_memtable,
        Bug::SequenceGap => nodes_have_memtables_of_different_sizes,
        Bug::InputsRemovedEarly => a_compaction_is_killed_before_its_edit,
        Bug::TombstoneDroppedEarly => a_key_is_deleted_while_there_is_little_space,
        Bug::RangeDeleteForgottenEarly => a_range_of_a_table_is_deleted,
        Bug::RangeDeleteIgnoresSnapshot | Bug::RangeDeleteTakesItsEnd => a_range_is_deleted,
        Bug::OldestReadableNotRaised => a_read_comes_too_late,
        Bug::ReleaseAboveFlushed => much_is_written_during_a_flush,
        Bug::ResetLosesHardState => a_voter_installs_a_snapshot,
        Bug::TrimsOneTooMany => a_write_that_was_applied_is_sent_again,
        Bug::ReadAheadIgnoresWrites => a_key_changes_while_it_is_read_ahead,
        _ => return None,
    };
    Some(scenario)
}

/// A node that an earlier version has created. It has no history, so its flushes and compactions
/// drop old versions at once.
fn without_history(wrap: &[String]) -> Cluster {
    let mut cluster = prepared(1, wrap);
    let dir = cluster.dir.path().to_owned();
    let archive = concat!(env!("CARGO_MANIFEST_DIR"), "/../released/0.1.0.tar.gz");
    let mut tar = Command::new("tar");
    tar.args(["--strip-components=1", "-xzf", archive, "-C"]).arg(&dir);
    assert!(tar.status().expect("tar is there").success());
    cluster.nodes[0].data = dir.join("alone");
    cluster.spawn_with(1, &[]);
    cluster.wait_ready(&[1]);
    let token = dir.join("root.token").display().to_string();
    cluster.ctl(&["--user", "root", "--token-file", &token, "auth", "disable"]).ok();
    cluster
}

/// Holds the edits of a node's manifest until the result is dropped, before anything of them is
/// written.
fn hold_edits(node: &Node) -> Strace {
    delay(node, "pwrite64", HELD, &of_kind(&node.data, "manifest"))
}

/// Has node 1 flush and compact, and does not wait for it.
fn begin_compaction(cluster: &Cluster) {
    let all = AdminRequest::Compact { start: b"", end: b"" };
    client(&cluster.endpoints()).admin(&all).expect("it begins");
}

/// What STATS says of the engine of node 1.
fn engine_stats(cluster: &Cluster) -> Value {
    let stats = client(&cluster.endpoints()).stats().expect("it serves");
    let stats: Value = serde_json::from_str(&stats).expect("a document");
    stats["engine"].clone()
}

/// Its first operation does.
fn a_batch_fills_the_memtable(wrap: &[String]) {
    let mut cluster = prepared(1, wrap);
    cluster.args.extend(SMALL_MEMTABLE.map(str::to_owned));
    cluster.form();
    let large = vec![7_u8; LARGE];
    cluster.node(1).connect().write(&batch_of(&[(b"large", &large), (KEY, VALUE)])).written();
    has_it(&cluster, 1);
}

/// One of node 3 is full where those of the others are not.
fn nodes_have_memtables_of_different_sizes(wrap: &[String]) {
    let mut cluster = prepared(3, wrap);
    cluster.nodes[2].own = SMALL_MEMTABLE.map(str::to_owned).to_vec();
    cluster.form();
    cluster.put(b"large", &vec![7_u8; LARGE]);
    cluster.put(KEY, VALUE);
    let seq = |node: u64| {
        let found = cluster.dump(node);
        found.into_iter().find(|entry| entry.key[..] == *KEY).map(|entry| entry.seq)
    };
    assert_eq!(seq(1), seq(3), "the sequence number of one write, read at nodes 1 and 3");
}

/// Its output is there, and the manifest still names its input: without that the node would not
/// start any more.
fn a_compaction_is_killed_before_its_edit(wrap: &[String]) {
    let mut cluster = formed(1, wrap);
    cluster.put(KEY, VALUE);
    // It is in the last level then, which the next compaction rewrites. There is nothing to flush
    // before.
    cluster.ctl(&["compact"]).ok();
    let held = hold_edits(cluster.node(1));
    begin_compaction(&cluster);
    wait_until("its output is there", || {
        engine_stats(&cluster)["compaction_state"] == "installing"
    });
    cluster.kill(1);
    drop(held);
    cluster.spawn(1);
    cluster.wait_ready(&[1]);
    has_it(&cluster, 1);
}

/// A node with little space looks for garbage in each sstable by itself, the newest first. The
/// tombstone is not garbage, because the last level has its key. A merge would not fit on the disk.
fn a_key_is_deleted_while_there_is_little_space(wrap: &[String]) {
    let mut cluster = without_history(wrap);
    cluster.put(KEY, VALUE);
    cluster.ctl(&["compact"]).ok();
    cluster.kill(1);
    let library = preload(cluster.dir.path(), LITTLE_SPACE).expect("a C compiler");
    cluster.nodes[0].wrap.splice(0..0, ["env".to_owned(), library]);
    cluster.spawn_with(1, &[]);
    cluster.wait_ready(&[1]);
    cluster.node(1).connect().delete(KEY).written();
    // What is applied is flushed every second while there is little space.
    wait_until("a flush", || engine_stats(&cluster)["flushes"].as_u64() > Some(0));
    let has_returned = happens_within(WATCHED, &mut || cluster.get(1, KEY).is_some());
    assert!(!has_returned, "a deleted key is there again");
}

/// Writes [`KEY`], [`END`], and so many keys between them that a delete of the range is not
/// replaced with tombstones. Returns the revision.
fn fill_range(cluster: &Cluster) -> SequenceNumber {
    let mut batch = batch_of(&[(KEY, VALUE), (END, VALUE)]);
    for n in 0..2_000_u16 {
        batch.put(&[KEY, &n.to_be_bytes()].concat(), VALUE).expect("a valid key");
    }
    let reply = cluster.node(1).connect().write(&batch).response;
    let Response::Written { last_seq, .. } = reply else { panic!("{reply:?}") };
    last_seq
}

fn delete_range(cluster: &Cluster) {
    let mut batch = WriteBatch::new();
    batch.delete_range(KEY, END).expect("a range");
    cluster.node(1).connect().write(&batch).written();
}

/// The key is in a table already when the range delete is flushed.
fn a_range_of_a_table_is_deleted(wrap: &[String]) {
    let cluster = without_history(wrap);
    fill_range(&cluster);
    cluster.ctl(&["compact"]).ok();
    delete_range(&cluster);
    cluster.ctl(&["compact"]).ok();
    assert_eq!(cluster.get(1, KEY), None, "a deleted key");
}

/// The delete hides neither the key at its end, nor anything from a read of the past.
fn a_range_is_deleted(wrap: &[String]) {
    let cluster = formed(1, wrap);
    let snapshot = fill_range(&cluster);
    delete_range(&cluster);
    assert_eq!(cluster.get(1, END).as_deref(), Some(VALUE), "the key at the end of the range");
    let read = cluster.node(1).connect().ask(&Request::Get { key: KEY, snapshot }).response;
    assert!(matches!(read, Response::Value { .. }), "a read from before the delete: {read:?}");
}

/// The versions that it would find were dropped: the reply must say so, and not that the key is
/// missing.
fn a_read_comes_too_late(wrap: &[String]) {
    let cluster = without_history(wrap);
    let mut wire = cluster.node(1).connect();
    let first = wire.put(KEY, VALUE).response;
    let Response::Written { last_seq: snapshot, .. } = first else { panic!("{first:?}") };
    wire.put(KEY, b"newer").written();
    cluster.ctl(&["compact"]).ok();
    let read = wire.ask(&Request::Get { key: KEY, snapshot }).response;
    let too_old = matches!(&read, Response::Error(e) if e.code == ErrorCode::SnapshotTooOld);
    assert!(too_old, "a read as of {snapshot}, when there was a value: {read:?}");
}

/// More entries than the log keeps anyway. It must not release what the flush does not hold, or the
/// node would not start any more.
fn much_is_written_during_a_flush(wrap: &[String]) {
    let mut cluster = formed(1, wrap);
    cluster.put(KEY, VALUE);
    let flushed = cluster.node(1).field("flushed");
    let held = hold_edits(cluster.node(1));
    begin_compaction(&cluster);
    let (small, many) = (batch_of(&[(b"small", b"entry")]), 2 * LOG_TAIL_ENTRIES as usize);
    drop(client(&cluster.endpoints()).write_many(std::iter::repeat_n(&small, many), 64));
    drop(held);
    wait_until("the flush is done", || cluster.node(1).field("flushed") != flushed);
    // What the log has released is written with the next entry.
    cluster.put(KEY, VALUE);
    cluster.kill(1);
    cluster.spawn(1);
    cluster.wait_ready(&[1]);
    has_it(&cluster, 1);
}

/// Node 3 votes for node 1, which has only a snapshot of older terms for it, and dies before it
/// sends an entry of its own. Then nothing but the hard state tells the term, and with it that the
/// vote is given.
fn a_voter_installs_a_snapshot(wrap: &[String]) {
    let mut cluster = prepared(3, wrap);
    cluster.args.extend(SMALL_MEMTABLE.map(str::to_owned));
    cluster.form();
    fall_behind(&mut cluster, 3);
    // With this entry both others have written down what their logs have released.
    cluster.put(KEY, VALUE);
    cluster.kill(1);
    cluster.kill(2);
    cluster.spawn(3);
    wait_until("it starts", || cluster.node(3).status().is_some());
    // The names of a snapshot's tables are made durable before it is installed.
    let node = cluster.node(3);
    let held = delay(node, "fsync", HELD, &[node.data.join("engine")]);
    cluster.spawn(1);
    wait_until("it has the whole snapshot", || {
        cluster.node(3).status().unwrap_or_default()["snapshots"]["installing"] == true
    });
    cluster.kill(1);
    drop(held);
    wait_until("the snapshot is installed", || installed(&cluster, 3) > 0);
    let term = cluster.node(3).field("term");
    cluster.terminate(3);
    cluster.spawn(3);
    wait_until("it starts again", || cluster.node(3).status().is_some());
    assert_eq!(cluster.node(3).field("term"), term, "the term of a node that was started again");
}

/// Its own outcome is the oldest that its client may still ask for. What was written since must
/// stay.
fn a_write_that_was_applied_is_sent_again(wrap: &[String]) {
    let cluster = formed(1, wrap);
    let mut wire = cluster.node(1).connect();
    let batch = in_session(wire.register(), 1);
    wire.write(&batch).written();
    wire.put(KEY, b"newer").written();
    wire.write(&batch).written();
    assert_eq!(wire.get(KEY).as_deref(), Some(&b"newer"[..]), "after a write was sent again");
}

/// A delete is applied while the disk reads its key for the condition of the next write.
fn a_key_changes_while_it_is_read_ahead(wrap: &[String]) {
    let mut cluster = formed(1, wrap);
    cluster.put(KEY, b"old");
    cluster.put(b"other", VALUE);
    cluster.ctl(&["compact"]).ok();
    // A restart empties the cache.
    cluster.kill(1);
    cluster.spawn(1);
    cluster.wait_ready(&[1]);
    let node = cluster.node(1);
    let _slow = delay(node, "pread64,preadv2", HELD / 20, &of_kind(&node.data, "sst"));

    let mut delete = WriteBatch::new();
    delete.delete(KEY).expect("a valid key");
    let mut create = batch_of(&[(KEY, VALUE)]);
    create.require(KEY, Expect::Absent).expect("a condition");
    // Only the disk has this key, so the write is judged after the read of both keys.
    create.require(b"other", Expect::Exists).expect("a condition");
    let frame = |batch, id| {
        frame_of(&Request::Write { opcode: Opcode::Write, batch: batch_ref(batch) }, id)
    };
    let mut wire = node.connect();
    wire.send_raw(&[frame(&delete, 1), frame(&create, 2)].concat());
    wire.reply().written();
    wire.reply().written();
}
