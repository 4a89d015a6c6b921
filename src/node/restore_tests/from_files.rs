//! Restores from a backup file and from another database, with a crash or a failure at every step.

use super::*;
use beachdb_archive::FileReader;
use beachdb_archive::backup::{BackupWriter, Origin};
use beachdb_base::backup::{BackupRead, RegionHead};
use beachdb_base::{ClusterUid, KeyVersion};
use beachdb_env::Env;

const FILE: &str = "/monday.backup";

fn read(host: &mut Host, read: BackupRead) -> Result<bytes::Bytes, (ErrorCode, String)> {
    match ask(host, Request::Get { key: &read.key(), snapshot: SequenceNumber::ZERO }) {
        Response::Value { value, .. } => Ok(value),
        other => Err(error_text(other)),
    }
}

/// A disk with a backup of a node that has 60 keys and `last`. Also returns its last sequence
/// number. The node writes and compacts during the download.
fn backed_up() -> (SimDisk, SequenceNumber) {
    let disk = used();
    let mut host = running(&disk);
    put(&mut host, "last");
    let head = RegionHead::decode(&read(&mut host, BackupRead::Begin).unwrap()).unwrap();
    assert_eq!(head.last_seq, host.driver().node.last_seq());
    put(&mut host, "after");
    ask(&mut host, Request::Admin(AdminRequest::Compact { start: b"", end: b"" }));
    host.driver().pass(3_000);
    download(host, &head);
    (disk, head.last_seq)
}

/// Downloads a backup that has begun, stops the node, and stores the backup on its disk.
fn download(mut host: Host, head: &RegionHead) {
    let mut writer = BackupWriter::new(Vec::new()).unwrap();
    writer
        .begin_region(head, Origin { uid: ClusterUid(1), ..Origin::default() }, head.bytes > 0)
        .unwrap();
    while let Some(next) = writer.next_read() {
        writer.add(&read(&mut host, next).unwrap()).unwrap();
    }
    let (_, why) = read(&mut host, BackupRead::Part(0)).unwrap_err();
    assert!(why.contains("interrupted"), "the last part ends the pin: {why}");
    host.stop();
    let disk = &host.disk;
    disk.set_capacity(None);
    let file = disk.open(Path::new(FILE), OpenMode::CreateNew).unwrap();
    file.write_at(0, &writer.finish().unwrap()).unwrap();
    file.sync_data().and_then(|()| disk.sync_dir(Path::new("/"))).unwrap();
}

/// Guarantee: F2
#[test]
fn backup_needs_no_disk_space() {
    for begin in [BackupRead::Begin, BackupRead::BeginKeys] {
        let disk = used();
        let mut host = running(&disk);
        put(&mut host, "last");
        put(&mut host, "after");
        disk.set_capacity(Some(disk.used_bytes()));
        // This leaves a frozen memtable, so the second backup has two.
        read(&mut host, begin).unwrap();
        let mut delete = beachdb_base::batch::WriteBatch::new();
        delete.delete_range(b"a", b"b").unwrap();
        assert!(matches!(ask(&mut host, write_request(&delete)), Response::Written { .. }));

        let head = RegionHead::decode(&read(&mut host, begin).unwrap()).unwrap();
        let engine = host.driver().node.engine();
        assert!(engine.flushed_applied() < engine.applied(), "the flushes have failed");
        assert_eq!(head.last_seq, engine.last_seq());
        download(host, &head);
        from_backup(&env_of(&disk), &plan(7), None).unwrap();
        check_restored(&disk, 7, "from a full disk");
    }
}

#[test]
fn backup_passes_a_hung_checkpoint() {
    let mut host = running(&used());
    host.jobs.hold(Lane::Checkpoint, true);
    read(&mut host, BackupRead::Begin).unwrap();
    read(&mut host, BackupRead::Part(0)).unwrap();
}

fn from_backup(env: &Env, plan: &RestorePlan, at: Option<SequenceNumber>) -> Result<(), String> {
    let file = env.disk.open(Path::new(FILE), OpenMode::Read).map_err(|e| e.to_string())?;
    let options = RestoreOptions { at, ..RestoreOptions::default() };
    let random = &mut beachdb_env::sim::SimRandom::new(1);
    BackupFile::open(FileReader::buffered(file))?
        .restore(env, plan, &options, random, &mut None)
        .map_err(|e| e.to_string())
}

fn from_database(env: &Env, plan: &RestorePlan) -> Result<(), String> {
    let imported = import(env, plan, &RestoreOptions::default(), |load| {
        let keys = (1..=60).map(|id| format!("key{id:02}")).chain(["last".into()]);
        for (key, seq) in keys.zip(2..) {
            load.put_versioned(key.as_bytes(), KeyVersion::first(SequenceNumber(seq)), 0, b"1")?;
        }
        let (last_seq, floor) = (SequenceNumber(62), SequenceNumber(1));
        Ok(ImportedState { last_seq, floor, ..ImportedState::default() })
    });
    imported.map_err(|error| error.to_string())
}

/// Calls `test` with each kind of restore.
fn each_restore(test: impl Fn(&SimDisk, &dyn Fn(&SimDisk, u64) -> Result<(), String>)) {
    let (base, last) = backed_up();
    for at in [None, Some(last)] {
        test(&base, &|disk, incarnation| from_backup(&env_of(disk), &plan(incarnation), at));
    }
    test(&base, &|disk, incarnation| from_database(&env_of(disk), &plan(incarnation)));
}

/// Guarantee: B2, B11
/// Tier: CI
#[test]
#[ignore = "long"]
fn power_loss_at_any_step_is_repaired() {
    each_restore(|base, restore| {
        for step in 0.. {
            let context = format!("step {step}");
            let disk = base.fork(step);
            disk.crash_at(disk.op_count() + step);
            let finished = restore(&disk, 7).is_ok();
            disk.crash(CrashKind::PowerLoss);
            disk.restart();
            let identity = String::from_utf8(disk.read_file("new/IDENTITY").unwrap_or_default());
            if identity.is_ok_and(|text| text.is_empty() || text.contains("restoring yes")) {
                assert!(!finished, "{context}: it has reported success");
                restore(&disk, 8).unwrap_or_else(|error| panic!("{context}: {error}"));
                if step % 16 == 0 {
                    check_restored(&disk, 8, &context);
                }
            } else {
                check_restored(&disk, 7, &context);
            }
            if finished {
                return assert!(step > 20, "{context}");
            }
        }
    });
}

/// Guarantee: B12
#[test]
fn failed_write_leaves_nothing() {
    each_restore(|base, restore| {
        for nth in 0.. {
            let disk = base.fork(nth);
            let on = FailOn::Matching { op: Some(OpKind::Write), path: ".sst".into(), nth };
            disk.fail(FailPoint { on, error: FailKind::Enospc, forever: true });
            if restore(&disk, 7).is_ok() {
                return assert!(nth > 0);
            }
            assert!(!disk.exists(Path::new(NEW_DIR)).unwrap(), "write {nth}");
        }
    });
}
