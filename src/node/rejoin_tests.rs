//! Giving up a copy, crashed at every step.

use super::*;
use crate::test_requests::{put_batch, write_request};
use crate::testing::Host;
use beachdb_base::Nanos;
use beachdb_base::{NodeId, ReplicaId, checksum};
use beachdb_env::sim::{CrashKind, FailKind, FailOn, FailPoint, OpKind, SimDisk};
use beachdb_env::{Disk, Env};
use std::collections::BTreeMap;
use std::path::Path;

pub(super) const OLD: u64 = 7;
pub(super) const NEW: u64 = 0xbeac;
const ASIDE: &str = "data/damaged-0000000000000007";
/// The crashes that a test tries at each step of a command, each with the seed of its disk.
pub(super) const CRASHES: [(u64, CrashKind); 3] =
    [(1, CrashKind::Process), (2, CrashKind::PowerLoss), (3, CrashKind::PowerLoss)];

pub(super) fn config() -> NodeConfig {
    let new = NodeConfig::new("data", "beach", NodeId(3), OLD);
    NodeConfig { memtable_bytes: 4 << 10, segment_bytes: 8 << 10, reserve_bytes: 0, ..new }
}

pub(super) fn host_of(disk: &SimDisk) -> Host {
    let mut host = Host::seeded(1);
    host.disk = disk.clone();
    host
}

/// The environment of an offline command.
pub(super) fn env_of(disk: &SimDisk) -> Env {
    host_of(disk).env()
}

pub(super) fn open(disk: &SimDisk) -> Result<Host, OpenError> {
    let mut host = host_of(disk);
    host.start(config())?;
    Ok(host)
}

/// Opens the node, and runs it until it is idle.
pub(super) fn running(disk: &SimDisk) -> Host {
    let mut host = open(disk).unwrap();
    host.driver().settle();
    host
}

/// A disk with a node that has written, flushed, and closed.
pub(super) fn used() -> SimDisk {
    let disk = SimDisk::new(1);
    let mut host = running(&disk);
    for id in 1..=60 {
        let batch = put_batch(format!("key{id:02}"), [id as u8; 300]);
        let origin = Origin { conn: 1, request_id: id };
        host.driver().request(origin, write_request(&batch), 10_000);
        host.driver().settle();
    }
    assert!(host.driver().node.stats(Nanos(0)).engine.stats.flushes >= 1);
    host.driver().event(Event::Drain);
    host.driver().settle();
    assert!(host.driver().drained);
    // What a power loss can take is gone.
    host.crash(CrashKind::PowerLoss);
    disk
}

/// Every file under `dir` but locks and notes, with length and sum, by its path inside `dir`.
pub(super) fn files(disk: &SimDisk, dir: &Path) -> BTreeMap<String, (usize, u32)> {
    let mut out = BTreeMap::new();
    for entry in disk.list(dir).unwrap() {
        let path = dir.join(&entry.name);
        if entry.is_dir {
            let inside = files(disk, &path);
            out.extend(
                inside.into_iter().map(|(name, bytes)| (format!("{}/{name}", entry.name), bytes)),
            );
        } else if entry.name != "LOCK" && entry.name != "CHECKSUM" {
            let bytes = disk.read_file(&path).unwrap();
            out.insert(entry.name, (bytes.len(), checksum::crc32c(&bytes)));
        }
    }
    out
}

pub(super) fn identity(disk: &SimDisk) -> String {
    String::from_utf8(disk.read_file("data/IDENTITY").unwrap()).unwrap()
}

/// The node of `disk` is new, waits to be added, and never leads.
fn check_waits(disk: &SimDisk, context: &str) {
    let mut host = open(disk).unwrap_or_else(|e| panic!("{context}: {e}"));
    let replica = ReplicaId { node: NodeId(3), incarnation: NEW };
    assert_eq!(host.driver().node.identity().replica(), replica, "{context}");
    for _ in 0..100 {
        host.clock.advance(1_000_000_000);
        host.driver().event(Event::Tick);
        host.driver().turn();
        host.jobs.run_all();
    }
    assert!(
        !host.driver().node.is_ready() && host.driver().fatal.is_none(),
        "{context}: it leads itself"
    );
    assert!(host.driver().sent.is_empty(), "{context}: it asks for votes");
}

#[test]
fn the_data_moves_aside_and_the_node_waits_to_be_added() {
    let disk = used();
    let before = files(&disk, Path::new("data"));
    let dir = Path::new("data");
    let done = rejoin(&disk, dir, NEW, &Stated::default()).unwrap();
    assert_eq!(done.moved_to.as_deref(), Some(Path::new(ASIDE)));
    assert_eq!((done.identity.incarnation, done.identity.joining), (NEW, true));
    assert_eq!(files(&disk, Path::new(ASIDE)), before, "nothing is lost");
    let text = identity(&disk);
    assert!(text.contains("\nincarnation 000000000000beac\njoining yes\nbeginning yes\ncrc32c "));
    let again = rejoin(&disk, dir, 99, &Stated::default()).unwrap();
    assert_eq!((again.identity, again.moved_to), (done.identity, None), "there is no data since");
    check_waits(&disk, "rejoined");
    // It has been open since, so there is data to give up.
    let third = rejoin(&disk, dir, 99, &Stated::default()).unwrap();
    assert_eq!(third.moved_to.as_deref(), Some(Path::new("data/damaged-000000000000beac")));
    assert_eq!(files(&disk, Path::new(ASIDE)), before, "what was given up before stays there");
}

/// A rejoin moves only the replica's own files, so checkpoints stay in the data directory.
/// Guarantee: M9
#[test]
fn checkpoints_in_the_data_directory_stay_where_they_are() {
    let disk = used();
    let checkpoint = Path::new("data/monday");
    disk.write_file("data/monday/engine/CURRENT", b"names its manifest");
    let before = files(&disk, checkpoint);
    rejoin(&disk, Path::new("data"), NEW, &Stated::default()).unwrap();
    assert_eq!(files(&disk, checkpoint), before);
}

/// A rejoin asks the user to move a directory that is a separate mount, because no rename crosses
/// file systems. The next run completes it.
#[test]
fn a_part_that_is_a_mount_of_its_own_is_moved_by_hand() {
    let disk = used();
    let dir = Path::new("data");
    let engine = Path::new("data/engine");
    disk.write_file("data/engine/lost+found/1", b"root's own");
    let on = FailOn::Matching { op: Some(OpKind::Rename), path: "data/engine".into(), nth: 0 };
    disk.fail(FailPoint { on, error: FailKind::Exdev, forever: true });
    let told = rejoin(&disk, dir, NEW, &Stated::default()).unwrap_err().to_string();
    let expected = format!(
        "data/engine: this directory is on a different file system from {ASIDE}/engine; move"
    );
    assert!(told.starts_with(&expected), "{told}");
    for file in disk.list(engine).unwrap().iter().filter(|entry| !entry.is_dir) {
        disk.remove(&engine.join(&file.name)).unwrap();
    }
    let done = rejoin(&disk, dir, 99, &Stated::default()).unwrap();
    assert_eq!(done.identity.incarnation, NEW, "it was begun with this one");
    assert_eq!(rejoin(&disk, dir, 99, &Stated::default()).unwrap().moved_to, None);
}

/// Guarantee: M9
/// Tier: CI
#[test]
fn a_crash_at_any_step_leaves_the_old_node_or_one_that_a_second_run_finishes() {
    let base = used();
    let before = files(&base, Path::new("data"));
    let dir = Path::new("data");
    let mut old = 0;
    let mut refused = 0;
    for step in 0.. {
        let mut finished = false;
        for (seed, kind) in CRASHES {
            let context = format!("step {step}, {kind:?} {seed}");
            let disk = base.fork(seed);
            disk.crash_at(disk.op_count() + step);
            finished = rejoin(&disk, dir, NEW, &Stated::default()).is_ok();
            disk.crash(kind);
            disk.restart();
            let text = identity(&disk);
            if text.contains("incarnation 0000000000000007") {
                assert!(!finished, "{context}: it said that it was done");
                let found: BTreeMap<_, _> = files(&disk, dir)
                    .into_iter()
                    .filter(|(name, _)| !name.starts_with("damaged-") && name != "IDENTITY.tmp")
                    .collect();
                assert_eq!(found, before, "{context}: the old node");
                old += 1;
            } else if text.contains("moving ") {
                assert!(!finished, "{context}: it said that it was done");
                let error = open(&disk.fork(9)).map(|_| ()).unwrap_err();
                let unfinished = IdentityError::Unfinished {
                    path: "data/IDENTITY".into(),
                    to: "damaged-0000000000000007".into(),
                };
                assert_eq!(error.to_string(), unfinished.to_string(), "{context}");
                refused += 1;
            }
            let done = rejoin(&disk, dir, NEW, &Stated::default())
                .unwrap_or_else(|e| panic!("{context}: {e}"));
            assert_eq!(done.identity.incarnation, NEW, "{context}");
            for seed in beachdb_env::sim::sweep(1..=8) {
                let later = disk.fork(seed);
                later.crash(CrashKind::PowerLoss);
                later.restart();
                assert_eq!(identity(&later), identity(&disk), "{context}: IDENTITY is not durable");
            }
            assert_eq!(files(&disk, Path::new(ASIDE)), before, "{context}: nothing is lost");
            assert_eq!(files(&disk, dir).keys().filter(|n| !n.starts_with("damaged-")).count(), 1);
            if step % 5 == 0 {
                check_waits(&disk, &context);
            }
        }
        if finished {
            break;
        }
    }
    assert!(old > 5 && refused > 5, "{old} {refused}");
}

#[test]
fn an_identity_that_cannot_be_read_must_be_said() {
    let dir = Path::new("data");
    for missing in [true, false] {
        let disk = used();
        match missing {
            true => disk.remove(Path::new("data/IDENTITY")).unwrap(),
            false => disk.flip("data/IDENTITY", 30, 1),
        }
        disk.sync_dir(dir).unwrap();
        let before = files(&disk, dir);
        let error = rejoin(&disk, dir, NEW, &Stated::default()).unwrap_err();
        assert!(error.to_string().contains("with --cluster-id NAME and --node-id N"), "{error}");
        assert_eq!(files(&disk, dir), before, "nothing was changed");
        let stated = Stated { cluster_id: Some("beach".into()), node_id: Some(NodeId(3)) };
        let steps = (0..200).find(|&step| {
            let disk = disk.fork(step);
            disk.crash_at(disk.op_count() + step);
            let finished = rejoin(&disk, dir, NEW, &stated).is_ok();
            disk.crash(CrashKind::PowerLoss);
            disk.restart();
            let context = format!("missing {missing}, step {step}");
            if !finished {
                match open(&disk.fork(9)) {
                    Ok(mut host) => assert_eq!(host.driver().node.identity().incarnation, NEW),
                    Err(OpenError::Identity(_)) => {}
                    Err(error) => panic!("{context}: {error}"),
                }
            }
            let done =
                rejoin(&disk, dir, NEW, &stated).unwrap_or_else(|e| panic!("{context}: {e}"));
            let aside = done.moved_to.unwrap_or_else(|| Path::new("data/damaged-unknown").into());
            assert_eq!(files(&disk, &aside), before, "{context}");
            finished
        });
        assert!(steps > Some(10), "{steps:?}");
        rejoin(&disk, dir, NEW, &stated).unwrap();
        check_waits(&disk, "stated");
    }
}

#[test]
fn what_is_not_this_nodes_is_left_alone() {
    let dir = Path::new("data");
    let disk = used();
    let stated = Stated { cluster_id: Some("lake".into()), node_id: None };
    let error = rejoin(&disk, dir, NEW, &stated).unwrap_err();
    assert!(error.to_string().contains("belongs to cluster-id beach"), "{error}");
    let error = rejoin(&disk, dir, OLD, &Stated::default()).unwrap_err();
    assert!(matches!(error, RejoinError::SameIncarnation { .. }), "{error}");
    let host = open(&disk).unwrap();
    let before = files(&disk, dir);
    let error = rejoin(&disk, dir, NEW, &Stated::default()).unwrap_err();
    assert!(matches!(error, RejoinError::Identity(IdentityError::Locked { .. })), "{error}");
    drop(host);
    let empty = SimDisk::new(1);
    let no_directory = rejoin(&empty, dir, NEW, &Stated::default()).unwrap_err();
    empty.create_dir_all(dir).unwrap();
    let no_file = rejoin(&empty, dir, NEW, &Stated::default()).unwrap_err();
    for error in [no_directory, no_file] {
        assert!(matches!(error, RejoinError::NoData { .. }), "{error}");
    }
    assert_eq!(files(&disk, dir), before);
}

/// A rejoin refuses a directory that has none of a node's files, such as the parent of the data
/// directory.
#[test]
fn a_directory_without_the_parts_of_a_node_has_nothing_to_give_up() {
    let disk = SimDisk::new(1);
    let above = Path::new("above");
    disk.write_file("above/data/raft/1.rlog", b"a node's");
    let before = files(&disk, above);
    let stated = Stated { cluster_id: Some("beach".into()), node_id: Some(NodeId(3)) };
    for stated in [Stated::default(), stated] {
        let error = rejoin(&disk, above, NEW, &stated).unwrap_err();
        assert!(matches!(error, RejoinError::NoData { .. }), "{error}");
    }
    assert_eq!(files(&disk, above), before);
}

#[test]
fn damage_that_may_be_committed_is_refused_with_the_way_out() {
    let disk = used();
    let raft = Path::new("data/raft");
    let name =
        disk.list(raft).unwrap().into_iter().find(|e| e.name.ends_with(".rlog")).unwrap().name;
    let segment = raft.join(name);
    disk.flip(&segment, 200, 1);
    let before = files(&disk, raft);
    let error = open(&disk).map(|_| ()).unwrap_err();
    assert!(matches!(error, OpenError::Damaged { part: "raft log", .. }), "{error}");
    let text = error.to_string();
    let place = format!("raft log: {}: corrupt at offset ", segment.display());
    assert!(text.starts_with(&place), "{text}");
    assert!(text.ends_with("beachd rejoin --data-dir data"), "{text}");
    assert_eq!(files(&disk, raft), before, "nothing was cut off");
    rejoin(&disk, Path::new("data"), NEW, &Stated::default()).unwrap();
    check_waits(&disk, "after damage");
}
