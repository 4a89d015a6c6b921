//! Checkpoints of a node, what is made of them, a crash at every step of that, and checks of all
//! files.

mod from_files;

use super::*;
use crate::rejoin_tests::{CRASHES, OLD, env_of, files, host_of, open, running, used};
use crate::test_requests::{error, get_request, put_batch, write_request};
use crate::testing::Host;
use beachdb_base::ClusterUid;
use beachdb_base::Membership;
use beachdb_base::Nanos;
use beachdb_base::NodeId;
use beachdb_base::ReplicaId;
use beachdb_base::SequenceNumber;
use beachdb_base::limits::RECOVERED_SEQ_STEP;
use beachdb_engine::checkpoint::Description;
use beachdb_engine::{CompactionOptions, Db, DbOptions};
use beachdb_env::sim::{CrashKind, FailKind, FailOn, FailPoint, OpKind, SimDisk};
use beachdb_env::{Disk, Lane, OpenMode};
use beachdb_proto::AdminRequest;
use beachdb_proto::ErrorCode;
use beachdb_proto::Request;
use beachdb_proto::Response;
use beachdb_raft::Role;
use std::path::Path;

const COPY: &str = "backups/monday";
const NEW_DIR: &str = "new";

pub(super) fn ask(host: &mut Host, request: Request<'_>) -> Response {
    let origin = Origin { conn: 9, request_id: 1 };
    host.driver().request(origin, request, 10_000);
    host.driver().settle();
    host.driver().take_reply(origin).expect("an answer")
}

fn checkpoint(host: &mut Host, dir: &str) -> Response {
    ask(host, Request::Admin(AdminRequest::Checkpoint { dir }))
}

fn put(host: &mut Host, key: &str) {
    let batch = put_batch(key, "value");
    let response = ask(host, write_request(&batch));
    assert!(matches!(response, Response::Written { .. }), "{response:?}");
}

pub(super) fn has(host: &mut Host, key: &str) -> bool {
    let get = get_request(key);
    matches!(ask(host, get), Response::Value { .. })
}

fn error_text(response: Response) -> (ErrorCode, String) {
    let refused = error(Some(response));
    (refused.code, refused.to_string())
}

/// A disk with a checkpoint of a node that has 60 keys and `last`, durable as far as it was
/// promised.
fn copied() -> SimDisk {
    let disk = used();
    let mut host = running(&disk);
    put(&mut host, "last");
    let response = checkpoint(&mut host, &format!("/{COPY}"));
    let Response::Written { index, last_seq, .. } = response else { panic!("{response:?}") };
    put(&mut host, "after");
    host.crash(CrashKind::PowerLoss);
    let description = Description::read(&disk, &Path::new("/").join(COPY)).unwrap();
    assert_eq!((description.applied.0, description.last_seq), (index, last_seq));
    let origin = description.origin.unwrap();
    assert_eq!((origin.cluster_id.as_str(), origin.replica.incarnation), ("beach", OLD));
    assert_eq!(origin.members.1, Membership::of_voters([origin.replica]));
    disk
}

fn plan(incarnation: u64) -> RestorePlan {
    RestorePlan {
        range_end: None,
        from: Path::new("/").join(COPY),
        data_dir: NEW_DIR.into(),
        cluster_id: "lake".into(),
        node_id: NodeId(5),
        incarnation,
        cluster: ClusterUid(incarnation ^ 0xff00),
        peer_address: "h:2".into(),
        client_address: "h:1".into(),
    }
}

fn restored(disk: &SimDisk) -> Result<Host, OpenError> {
    let mut host = host_of(disk);
    let config =
        NodeConfig { segment_bytes: 1 << 20, ..NodeConfig::new(NEW_DIR, "lake", NodeId(5), 99) };
    host.start(config)?;
    Ok(host)
}

fn check_restored(disk: &SimDisk, incarnation: u64, context: &str) {
    let mut host = restored(disk).unwrap_or_else(|e| panic!("{context}: {e}"));
    host.driver().pass(100);
    let me = ReplicaId { node: NodeId(5), incarnation };
    assert_eq!(
        (host.driver().node.replica(), host.driver().node.role()),
        (me, Role::Leader),
        "{context}"
    );
    assert_eq!(host.driver().node.cluster(), ClusterUid(incarnation ^ 0xff00), "{context}");
    let members = host.driver().node.raft().membership().clone();
    assert_eq!(members.members().count(), 1, "{context}");
    assert_eq!(members.replica(me).unwrap().peer_address, "h:2", "{context}");
    for id in 1..=60 {
        assert!(has(&mut host, &format!("key{id:02}")), "{context}: key {id}");
    }
    assert!(has(&mut host, "last") && !has(&mut host, "after"), "{context}");
    put(&mut host, "anew");
    assert!(host.driver().node.last_seq().0 > RECOVERED_SEQ_STEP, "{context}: a number of its own");
    let applied = host.driver().node.applied();
    let (_, row) = host.driver().node.cx.replica.rows().members_at(applied).unwrap();
    assert_eq!(row, &members, "{context}: the row of the members");
}

/// Guarantee: B3, B4
#[test]
fn a_checkpoint_becomes_a_cluster_of_one_with_what_was_applied_before_it() {
    let disk = copied();
    let before = files(&disk, &Path::new("/").join(COPY));
    let done = restore(&env_of(&disk), &plan(7), &Default::default(), &mut None).unwrap();
    assert_eq!((done.linked, done.copied_bytes), (done.description.tables, 0));
    disk.crash(CrashKind::PowerLoss);
    disk.restart();
    check_restored(&disk, 7, "restored");
    check_restored(&disk, 7, "once more");
    assert_eq!(files(&disk, &Path::new("/").join(COPY)), before, "the checkpoint is only read");
    let error = restore(&env_of(&disk), &plan(8), &Default::default(), &mut None).unwrap_err();
    assert!(matches!(error, RestoreError::NotEmpty { .. }), "{error}");
    let mut host = running(&disk);
    assert!(has(&mut host, "after"), "the source goes on");
}

/// A restore syncs the tables that it links, because a link does not make a file's data durable.
/// Guarantee: B2
#[test]
fn a_checkpoint_that_was_copied_here_a_moment_ago_is_restored_durably() {
    let base = copied();
    let from = Path::new("/").join(COPY);
    let to = Path::new("/arrived");
    base.create_dir_all(&to.join("engine")).unwrap();
    for name in files(&base, &from).keys() {
        let file = base.open(&to.join(name), OpenMode::CreateNew).unwrap();
        file.write_at(0, &base.read_file(from.join(name)).unwrap()).unwrap();
    }
    for seed in beachdb_env::sim::sweep(0..4) {
        let disk = base.fork(seed);
        restore(
            &env_of(&disk),
            &RestorePlan { from: to.into(), ..plan(7) },
            &Default::default(),
            &mut None,
        )
        .unwrap();
        disk.crash(CrashKind::PowerLoss);
        disk.restart();
        check_restored(&disk, 7, &format!("seed {seed}"));
    }
}

/// A restore that cannot sync a table asks for a new copy of the checkpoint. Data that a failed
/// sync has lost may still read correctly.
#[test]
fn a_checkpoint_that_cannot_be_synced_is_not_to_be_restored_again() {
    let disk = copied();
    let on = FailOn::Matching { op: Some(OpKind::Sync), path: ".sst".into(), nth: 0 };
    disk.fail(FailPoint { on, error: FailKind::Eio, forever: false });
    let error =
        restore(&env_of(&disk), &plan(7), &Default::default(), &mut None).unwrap_err().to_string();
    assert!(error.contains(".sst") && error.contains("copy it here again"), "{error}");
}

/// Guarantee: B2
/// Tier: CI
#[test]
#[ignore = "long"]
fn a_crash_at_any_step_of_a_restore_leaves_what_no_start_takes_and_the_next_run_finishes() {
    let base = copied();
    let mut nothing = 0;
    let mut refused = 0;
    for step in 0.. {
        let mut finished = false;
        for (seed, kind) in CRASHES {
            let context = format!("step {step}, {kind:?} {seed}");
            let disk = base.fork(seed);
            disk.crash_at(disk.op_count() + step);
            finished = restore(&env_of(&disk), &plan(7), &Default::default(), &mut None).is_ok();
            disk.crash(kind);
            disk.restart();
            let identity = disk.read_file("new/IDENTITY").unwrap_or_default();
            let text = String::from_utf8(identity).unwrap();
            if text.is_empty() || text.contains("restoring yes") {
                assert!(!finished, "{context}: it said that it was done");
                if text.is_empty() {
                    nothing += 1;
                } else {
                    let error = restored(&disk.fork(9)).map(|_| ()).unwrap_err();
                    let wanted = IdentityError::Unrestored { path: "new/IDENTITY".into() };
                    assert_eq!(error.to_string(), wanted.to_string(), "{context}");
                    refused += 1;
                }
                restore(&env_of(&disk), &plan(8), &Default::default(), &mut None)
                    .unwrap_or_else(|e| panic!("{context}: {e}"));
                if (step + seed) % 16 == 0 {
                    check_restored(&disk, 8, &context);
                }
            } else {
                check_restored(&disk, 7, &context);
            }
        }
        if finished {
            break;
        }
    }
    assert!(nothing > 3 && refused > 20, "{nothing} {refused}");
}

/// Guarantee: B2
#[test]
#[ignore = "long"]
fn a_failure_at_any_step_of_a_restore_is_told_and_the_next_run_finishes() {
    let base = copied();
    for error in [FailKind::Eio, FailKind::Enospc] {
        for step in 0.. {
            let disk = base.fork(step);
            let on = FailOn::Change(disk.op_count() + step);
            disk.fail(FailPoint { on, error, forever: step % 2 == 0 });
            let first = restore(&env_of(&disk), &plan(7), &Default::default(), &mut None);
            disk.clear_faults();
            let context = format!("{error:?} at step {step}");
            match &first {
                Ok(_) => check_restored(&disk, 7, &context),
                Err(e) => {
                    assert!(!matches!(e, RestoreError::Damaged { .. }), "{context}: {e}");
                    match restore(&env_of(&disk), &plan(8), &Default::default(), &mut None) {
                        Ok(_) if step % 16 == 0 => check_restored(&disk, 8, &context),
                        Ok(_) => {}
                        // The very last sync failed: all of it is there.
                        Err(RestoreError::NotEmpty { .. }) => check_restored(&disk, 7, &context),
                        Err(e) => panic!("{context}: {e}"),
                    }
                }
            }
            if first.is_ok() && step % 2 == 0 {
                break;
            }
        }
    }
}

/// Guarantee: B2
#[test]
fn a_damaged_checkpoint_is_refused_by_file_and_offset_and_nothing_is_made() {
    let base = copied();
    for (name, (bytes, _)) in files(&base, &Path::new("/").join(COPY)) {
        let disk = base.fork(1);
        let path = Path::new("/").join(COPY).join(&name);
        disk.flip(&path, bytes as u64 / 2, 1);
        let error = restore(&env_of(&disk), &plan(7), &Default::default(), &mut None)
            .unwrap_err()
            .to_string();
        let file = Path::new(&name).file_name().unwrap().to_str().unwrap();
        assert!(error.contains(file) && error.contains("offset"), "{name}: {error}");
        assert!(!disk.exists(Path::new(NEW_DIR)).unwrap(), "{name}");
        let (kind, report) = verify_dir(&env_of(&disk), &Path::new("/").join(COPY)).unwrap();
        assert_eq!(kind, DirKind::Checkpoint);
        assert!(report.damaged > 0 && report.faults.join("").contains(file), "{name}: {report:?}");
    }
}

/// A restore refuses a checkpoint with writes in an embedded database's log, because no node reads
/// that log.
/// Guarantee: B2
#[test]
fn a_checkpoint_that_was_written_to_is_not_restored_without_that() {
    let base = copied();
    for written in [false, true] {
        let disk = base.fork(1);
        let options = DbOptions {
            env: Some(env_of(&disk)),
            compaction: CompactionOptions { automatic: false, ..CompactionOptions::default() },
            reserve_bytes: Some(0),
            ..DbOptions::default()
        };
        let db = Db::open(Path::new("/").join(COPY), options).unwrap();
        if written {
            db.put(b"mine", b"1").unwrap();
        }
        db.close().unwrap();
        match restore(&env_of(&disk), &plan(7), &Default::default(), &mut None) {
            Ok(_) => assert!(!written, "it is left out"),
            Err(e) => assert!(written && matches!(e, RestoreError::Written { .. }), "{e}"),
        }
    }
}

#[test]
fn what_a_restore_refuses() {
    let disk = copied();
    let env = env_of(&disk);
    let refused = |change: &dyn Fn(&mut RestorePlan)| {
        let mut plan = plan(7);
        change(&mut plan);
        restore(&env, &plan, &Default::default(), &mut None).unwrap_err().to_string()
    };
    assert!(refused(&|p| p.cluster_id = "beach".into()).contains("a name of its own"));
    assert!(refused(&|p| p.cluster_id = "two words".into()).contains("cluster-id"));
    assert!(refused(&|p| p.data_dir = "data".into()).contains("not empty"));
    assert!(refused(&|p| p.from = "data".into()).contains("not a checkpoint"));
    assert!(refused(&|p| p.node_id = NodeId(0)).contains("node-id"));
    assert!(!disk.exists(Path::new(NEW_DIR)).unwrap());
}

#[test]
fn one_checkpoint_at_a_time_and_never_over_anything() {
    let disk = used();
    let mut host = running(&disk);
    put(&mut host, "more");
    let (code, text) = error_text(checkpoint(&mut host, "a/../b"));
    assert!(code == ErrorCode::BadRequest && text.contains(".."), "{text}");
    let first = Origin { conn: 1, request_id: 1 };
    host.driver().request(first, Request::Admin(AdminRequest::Checkpoint { dir: "one" }), 10_000);
    let second = Origin { conn: 1, request_id: 2 };
    host.driver().request(second, Request::Admin(AdminRequest::Checkpoint { dir: "two" }), 10_000);
    host.driver().settle();
    let (code, text) = error_text(host.driver().take_reply(second).unwrap());
    assert!(code == ErrorCode::Busy && text.contains("data/one"), "{text}");
    assert!(matches!(host.driver().take_reply(first), Some(Response::Written { .. })));
    let (code, text) = error_text(checkpoint(&mut host, "one"));
    assert!(code == ErrorCode::BadRequest && text.contains("exists already"), "{text}");
    let status = host.driver().node.status(Nanos(0)).checkpoint.unwrap();
    assert_eq!((status.state.as_str(), status.dir.as_str()), ("failed", "data/one"));
    host.stop();
    // A checkpoint inside the data directory is in nobody's way.
    open(&disk).unwrap();
}

/// Guarantee: B1
#[test]
fn a_checkpoint_that_finds_no_space_is_refused_and_the_node_goes_on() {
    let disk = used();
    let mut host = running(&disk);
    put(&mut host, "more");
    let on = FailOn::Matching { op: Some(OpKind::Write), path: "one.tmp".into(), nth: 0 };
    disk.fail(FailPoint { on, error: FailKind::Enospc, forever: true });
    let (code, text) = error_text(checkpoint(&mut host, "/one"));
    assert_eq!(code, ErrorCode::BadRequest, "clients do not retry it: {text}");
    disk.clear_faults();
    assert!(!disk.exists(Path::new("/one.tmp")).unwrap(), "what it made is removed");
    put(&mut host, "and more");
    assert!(matches!(checkpoint(&mut host, "/one"), Response::Written { .. }));
}

#[test]
fn a_late_checkpoint_is_made_all_the_same() {
    let disk = used();
    let mut host = running(&disk);
    host.jobs.hold(Lane::Flush, true);
    put(&mut host, "more");
    let origin = Origin { conn: 1, request_id: 1 };
    host.driver().request(origin, Request::Admin(AdminRequest::Checkpoint { dir: "/one" }), 100);
    host.driver().pass(200);
    let (code, _) = error_text(host.driver().take_reply(origin).unwrap());
    assert_eq!(code, ErrorCode::DeadlineExceeded);
    host.jobs.hold(Lane::Flush, false);
    host.driver().pass(200);
    Description::read(&disk, Path::new("/one")).unwrap();
}

/// Checkpoints have their own lane, so a file system that hangs does not delay flushes or the
/// removal of files.
#[test]
fn a_checkpoint_that_hangs_keeps_no_other_work_waiting() {
    let disk = used();
    let mut host = running(&disk);
    host.jobs.hold(Lane::Checkpoint, true);
    let origin = Origin { conn: 1, request_id: 1 };
    host.driver().request(origin, Request::Admin(AdminRequest::Checkpoint { dir: "/one" }), 10_000);
    host.driver().settle();
    assert_eq!(host.jobs.queued(Lane::Checkpoint), 1, "nobody else waits in this lane");
    put(&mut host, "meanwhile");
    assert_eq!(host.jobs.queued(Lane::Maintenance), 0);
    host.jobs.hold(Lane::Checkpoint, false);
    host.driver().settle();
    assert!(matches!(host.driver().take_reply(origin), Some(Response::Written { .. })));
}

fn verify(host: &mut Host, rate: u64) -> beachdb_proto::documents::Verify {
    let response = ask(host, Request::Admin(AdminRequest::Verify { rate }));
    assert!(matches!(response, Response::Written { .. }), "{response:?}");
    host.driver().node.status(Nanos(0)).verify.unwrap()
}

/// Guarantee: B5
#[test]
fn a_check_of_all_files_reads_everything_in_slices_at_its_rate() {
    let disk = used();
    let mut host = running(&disk);
    let status = verify(&mut host, 0);
    assert!(status.done && status.report.damaged == 0, "{status:?}");
    let report = &status.report;
    assert!(report.tables > 0 && report.manifests == 1 && report.segments > 0, "{report:?}");
    assert!(report.bytes >= report.total_bytes, "{report:?}");
    // A second's worth is all of it: it takes about a second, and puts go on.
    let all = report.bytes;
    let status = verify(&mut host, all);
    assert!(!status.done, "{status:?}");
    put(&mut host, "meanwhile");
    let busy = ask(&mut host, Request::Admin(AdminRequest::Verify { rate: 0 }));
    assert_eq!(error_text(busy).0, ErrorCode::Busy);
    host.driver().pass(300);
    assert!(!host.driver().node.status(Nanos(0)).verify.unwrap().done);
    host.driver().pass(3_000);
    let status = host.driver().node.status(Nanos(0)).verify.unwrap();
    assert!(status.done && status.report.damaged == 0, "{status:?}");
}

/// Guarantee: B5
#[test]
fn damage_in_any_file_is_found_online_and_offline_and_an_unreadable_one_too() {
    let base = used();
    let mut checked = 0;
    for (name, (bytes, _)) in files(&base, Path::new("data")) {
        let disk = base.fork(1);
        let table = name.ends_with(".sst");
        if !table && !name.ends_with(".rlog") {
            continue;
        }
        let path = Path::new("data").join(&name);
        let file = path.file_name().unwrap().to_str().unwrap();
        let before = files(&disk, Path::new("data"));
        let (_, report) = verify_dir(&env_of(&disk), Path::new("data")).unwrap();
        assert_eq!((report.damaged, &report.faults[..]), (0, &[][..]), "{name}");
        assert_eq!(files(&disk, Path::new("data")), before, "it changes nothing");
        let mut host = running(&disk);
        if table {
            // A data block in the middle.
            disk.flip(&path, bytes as u64 / 3, 1);
            let report = verify(&mut host, 0).report;
            assert_eq!(report.damaged, 1, "{name}: {report:?}");
            assert!(report.faults[0].contains(file), "{report:?}");
            assert!(report.faults[0].contains("offset"), "{report:?}");
            let on = FailOn::Matching { op: Some(OpKind::Read), path: file.into(), nth: 0 };
            disk.fail(FailPoint { on, error: FailKind::Eio, forever: true });
            let report = verify(&mut host, 0).report;
            assert!(report.faults[0].contains("read"), "{report:?}");
            disk.clear_faults();
            put(&mut host, "the node goes on");
        }
        host.stop();
        let disk = base.fork(1);
        // The first record of a log, or a block.
        disk.flip(&path, if table { bytes as u64 / 3 } else { 64 + 33 }, 1);
        let (kind, report) = verify_dir(&env_of(&disk), Path::new("data")).unwrap();
        assert_eq!(kind, DirKind::Node);
        assert!(report.damaged > 0 && report.faults.join("").contains(file), "{name}: {report:?}");
        checked += 1;
    }
    assert!(checked > 3, "{checked}");
}

/// Guarantee: B16
#[test]
fn chosen_seed_survives_a_crash_at_any_step_of_its_installation() {
    let base = copied();
    let mut blank = host_of(&base);
    let mut config = NodeConfig::new(NEW_DIR, &plan(7).cluster_id, plan(7).node_id, 5);
    config.bootstrap = Bootstrap::Join;
    config.segment_bytes = 64 << 10;
    blank.start(config).unwrap();
    blank.driver().settle();
    let data_dir = crate::Seed::of(&base, NEW_DIR.as_ref()).dir();
    restore(&env_of(&base), &RestorePlan { data_dir, ..plan(7) }, &Default::default(), &mut None)
        .unwrap();
    blank.node_mut().unwrap().choose_seed().unwrap();
    blank.crash(CrashKind::PowerLoss);

    let install = |disk: &SimDisk| crate::Seed::of(disk, NEW_DIR.as_ref()).install_if_chosen();
    let contents = |disk: &SimDisk| {
        let lists = ["new/engine", "new/raft"].map(|dir| disk.list(dir.as_ref()).unwrap());
        (disk.read_file("new/IDENTITY").unwrap(), lists)
    };
    let whole = base.fork(0);
    install(&whole).unwrap();

    for (step, (seed, kind)) in (0..).zip(CRASHES.into_iter().cycle()) {
        let disk = base.fork(seed);
        disk.crash_at(disk.op_count() + step);
        let is_done = install(&disk).is_ok();
        disk.crash(kind);
        disk.restart();
        install(&disk).unwrap();
        assert_eq!(contents(&disk), contents(&whole), "step {step}, {kind:?}");
        if is_done {
            check_restored(&disk, 7, "installed");
            assert!(step > 10);
            break;
        }
    }
}
