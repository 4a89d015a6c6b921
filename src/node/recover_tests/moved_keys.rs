//! A recovery of a log in which a split follows uncommitted writes, as a 0.2.0 leader wrote it.

use super::*;
use crate::rejoin_tests::{config, host_of};
use crate::replica::disk::moved_keys::MovedKeys;
use crate::replica::disk::region_dirs::{Home, HomeError};
use beachdb_base::RegionId;
use beachdb_base::region::{Birth, KeyRange, KeysChange, Region, Split};

const CHILD_DIR: &str = "data/regions/2";
const FILE: &str = "data/regions/2/MOVED";

/// The split moves the last committed key and all uncommitted ones. `padding` entries raise its
/// index.
fn uncommitted_split(padding: usize) -> SimDisk {
    let region = |id, start: &[u8], end: &[u8]| Region {
        id: RegionId(id),
        range: KeyRange::new(start, end),
        epoch: 1,
        ..Region::default()
    };
    let birth = Birth {
        parent: region(1, b"", b"key60"),
        child: region(2, b"key60", b""),
        first_leader: NodeId(3),
        first_uid: ClusterUid(1),
    };
    let members = Membership::of_voters([replica(1, 1), replica(2, 2), replica(3, OLD)]);
    let split = KeysChange::Split(Box::new(Split { birth, uid: ClusterUid(2), members }));

    let disk = minority();
    let mut entries = vec![put("kept"); padding];
    entries.push(WriteBatch::keys(&split).into_bytes().into());
    append(&disk, entries);
    disk
}

/// Starts the recovered parent, which applies the split.
fn create_child(disk: &SimDisk) {
    let mut host = open(disk).unwrap();
    host.driver().pass(100);
    host.crash(CrashKind::PowerLoss);
}

fn unrecovered_child(padding: usize) -> SimDisk {
    let disk = uncommitted_split(padding);
    recover(&disk, NEW).unwrap();
    create_child(&disk);
    disk
}

fn recover_child(disk: &SimDisk, incarnation: u64) -> Result<RecoveryPlan, RecoverError> {
    let settings = NewCluster::default();
    Recovery::prepare(&env_of(disk), CHILD_DIR.as_ref(), fresh(incarnation), &settings)?.carry_out()
}

/// How many of the five uncommitted keys have a new number in the recovered child.
fn renumbered_keys(disk: &SimDisk) -> usize {
    let mut config = config();
    config.dir = CHILD_DIR.into();
    config.cluster_id = RegionId(2).name(&config.cluster_id);
    let mut host = host_of(disk);
    host.start(config).unwrap();
    host.driver().pass(100);

    assert!(has(&mut host, "key60"));
    assert_eq!(disk.read_file(FILE), None);
    let is_renumbered = |n: &u32| match ask(&mut host, get_request(&format!("tail{n}"))) {
        Response::Value { seq, value, .. } if value == "tail" => seq.0 > RECOVERED_SEQ_STEP,
        other => panic!("tail{n}: {other:?}"),
    };
    (0..5).filter(is_renumbered).count()
}

/// Cuts the power at each step of a recovery, repeats the recovery if it failed, and calls `check`.
fn crash_at_each_step(
    base: &SimDisk,
    recover: fn(&SimDisk, u64) -> Result<RecoveryPlan, RecoverError>,
    check: impl Fn(&SimDisk),
) {
    for step in 0.. {
        let disk = base.fork(step);
        disk.crash_at(disk.op_count() + step);
        let is_finished = recover(&disk, NEW).is_ok();
        disk.crash(CrashKind::PowerLoss);
        disk.restart();
        if is_finished {
            return check(&disk);
        }
        recover(&disk, 99).unwrap();
        check(&disk);
    }
}

/// Guarantee: B3
/// Tier: CI
#[test]
#[ignore = "long"]
fn moved_keys_survive_a_crash_of_the_parents_recovery() {
    crash_at_each_step(&uncommitted_split(0), recover, |disk| {
        create_child(disk);
        recover_child(disk, NEW).unwrap();
        assert_eq!(renumbered_keys(disk), 5);
    });
}

/// Guarantee: B3
/// Tier: CI
#[test]
#[ignore = "long"]
fn moved_keys_survive_a_crash_of_the_childs_recovery() {
    crash_at_each_step(&unrecovered_child(0), recover_child, |disk| {
        assert_eq!(renumbered_keys(disk), 5);
    });
}

/// Guarantee: B3
#[test]
fn moved_keys_survive_a_crash_of_the_hand_over() {
    let base = uncommitted_split(0);
    recover(&base, NEW).unwrap();
    for step in 0.. {
        let disk = base.fork(step);
        disk.crash_at(disk.op_count() + step);
        let data = Path::new("data");
        let is_finished = MovedKeys::hand_over(&disk, data, data, RegionId(2)).is_ok();
        disk.crash(CrashKind::PowerLoss);
        disk.restart();

        create_child(&disk);
        recover_child(&disk, NEW).unwrap();
        assert_eq!(renumbered_keys(&disk), 5);
        assert_eq!(disk.read_file("data/MOVED-2"), None);
        if is_finished {
            break;
        }
    }
}

/// Guarantee: C2
#[test]
#[ignore = "long"]
fn every_failed_sync_of_a_split_stops_the_node() {
    let base = uncommitted_split(0);
    recover(&base, NEW).unwrap();
    for op in [OpKind::Sync, OpKind::SyncDir] {
        for nth in 0.. {
            let disk = base.fork(1);
            let on = FailOn::Matching { op: Some(op), path: CHILD_DIR.into(), nth };
            disk.fail(FailPoint { on, error: FailKind::Eio, forever: false });
            let mut host = open(&disk).unwrap();
            host.driver().pass(100);
            if host.driver().fatal.is_none() {
                // No retry was due yet, so a finished child shows that no sync failed.
                let home = Home::read(&disk, CHILD_DIR.as_ref()).unwrap();
                assert!(nth > 2 && matches!(home, Home::Replica(_)), "{op:?} {nth}: {home:?}");
                break;
            }

            host.crash(CrashKind::PowerLoss);
            create_child(&disk);
            recover_child(&disk, NEW).unwrap();
            assert_eq!(renumbered_keys(&disk), 5, "{op:?} {nth}");
        }
    }
}

#[test]
fn full_disk_is_fatal_only_in_a_sync() {
    for (op, is_fatal) in [("fsync", true), ("write", false)] {
        let source = std::io::ErrorKind::StorageFull.into();
        let error = beachdb_env::IoError { op, path: CHILD_DIR.into(), offset: None, source };
        assert_eq!(HomeError::NotDurable(error.into()).is_fatal(), is_fatal, "{op}");
    }
}

/// The parent is a further region, and `recover` saw it under another path, as with a mount.
#[test]
fn path_of_the_parents_recovery_does_not_matter() {
    let disk = uncommitted_split(0);
    disk.rename("data".as_ref(), "mount".as_ref()).unwrap();
    let settings = NewCluster::default();
    let recovery = Recovery::prepare(&env_of(&disk), "mount".as_ref(), fresh(NEW), &settings);
    recovery.unwrap().carry_out().unwrap();

    let mut config = config();
    config.root = Some("data".into());
    config.dir = "data/regions/1".into();
    disk.create_dir_all("data/regions".as_ref()).unwrap();
    disk.rename("mount".as_ref(), &config.dir).unwrap();
    let mut host = host_of(&disk);
    host.start(config).unwrap();
    host.driver().pass(100);
    host.stop();

    recover_child(&disk, NEW).unwrap();
    assert_eq!(renumbered_keys(&disk), 5);
}

#[test]
fn file_of_another_split_is_ignored() {
    let disk = unrecovered_child(2);
    disk.write_file(FILE, &unrecovered_child(0).read_file(FILE).unwrap());
    recover_child(&disk, NEW).unwrap();
    assert_eq!(renumbered_keys(&disk), 0);
}

#[test]
fn damaged_file_is_refused() {
    let disk = unrecovered_child(0);
    disk.flip(Path::new(FILE), 6, 1);
    let error = recover_child(&disk, NEW).unwrap_err();
    assert!(error.to_string().contains("the file MOVED is damaged"), "{error}");
    // After `NoData`, a start would ignore `--force-new-cluster`.
    assert!(matches!(error, RecoverError::Io(_)), "{error:?}");

    // The error recommends this.
    disk.remove(FILE.as_ref()).unwrap();
    recover_child(&disk, NEW).unwrap();
    assert_eq!(renumbered_keys(&disk), 0);
}

#[test]
fn unreadable_file_names_the_remedy() {
    let disk = uncommitted_split(0);
    recover(&disk, NEW).unwrap();
    let on = FailOn::Matching { op: Some(OpKind::Read), path: "MOVED-2".into(), nth: 0 };
    disk.fail(FailPoint { on, error: FailKind::Eio, forever: true });
    let data = Path::new("data");
    let error = MovedKeys::hand_over(&disk, data, data, RegionId(2)).unwrap_err().to_string();
    assert!(error.contains("data/MOVED-2") && error.contains("remove the file"), "{error}");

    disk.remove("data/MOVED-2".as_ref()).unwrap();
    create_child(&disk);
    recover_child(&disk, NEW).unwrap();
    assert_eq!(renumbered_keys(&disk), 0);
}

#[test]
fn existing_child_does_not_need_the_file() {
    let disk = unrecovered_child(0);
    disk.write_file("data/MOVED-2", b"keys");
    let on = FailOn::Matching { op: Some(OpKind::Read), path: "MOVED-2".into(), nth: 0 };
    disk.fail(FailPoint { on, error: FailKind::Eio, forever: true });
    let data = Path::new("data");
    MovedKeys::hand_over(&disk, data, data, RegionId(2)).unwrap();
    assert_eq!(disk.read_file("data/MOVED-2"), None);
}
