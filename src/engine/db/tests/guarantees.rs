//! Guarantees that `Db` shares with a node, and that no other topic here covers.

use super::*;
use beachdb_base::limits::{MAX_BATCH_OPS, MAX_KEY_BYTES, MAX_VALUE_BYTES};
use std::os::unix::fs::PermissionsExt;

/// Guarantee (Db): W9
#[test]
fn oversized_writes_are_refused() {
    let rig = Rig::new(1);
    for (key, value) in [(MAX_KEY_BYTES + 1, 1), (1, MAX_VALUE_BYTES + 1)] {
        let refused = rig.db().put(&vec![1; key], &vec![1; value]);
        assert!(matches!(refused, Err(DbError::Batch(_))), "{refused:?}");
    }
    let mut full = batch(&vec![(&b"k"[..], None); MAX_BATCH_OPS]);
    assert!(full.delete(b"k").is_err());
    assert_eq!(rig.db().put(&[1; MAX_KEY_BYTES], b"v").unwrap(), SequenceNumber(1));
}

/// Guarantee (Db): B5, C6, X1, X3
#[test]
fn damaged_table_is_reported_and_a_range_delete_removes_it() {
    let mut rig = Rig::new(2);
    for key in 1..=20 {
        rig.db().put(&[key], &[key; 1_000]).unwrap();
    }
    rig.db().flush().unwrap();
    assert!(rig.db().verify(None).faults.is_empty());
    let sstable = rig.files("db/engine", ".sst").pop().unwrap();
    rig.sim.disk.flip(&sstable, 100, 1);
    rig.open().unwrap();

    let damage = format!("{:?}", rig.db().verify(None).faults);
    assert!(damage.contains(&sstable) && damage.contains("offset"), "{damage}");
    assert!(rig.db().get(&[1]).is_err() && rig.db().get(&[20]).unwrap().is_some());

    assert_eq!(rig.db().delete_range(&[1], &[21]).unwrap(), SequenceNumber(21));
    rig.db().flush().unwrap();
    idle(&rig.sim, rig.db(), 2);
    assert_eq!(rig.files("db/engine", ".sst"), [""; 0]);
    assert_eq!(contents(rig.db()).unwrap(), Map::new());
}

/// Guarantee (Db): C11
#[test]
fn writes_are_refused_while_the_files_are_gone() {
    for moved in ["db", "db/engine", "db/wal"] {
        let dir = tempfile::tempdir().unwrap();
        let at = |name| dir.path().join(name);
        let (env, sim) = sim::env(3);
        let env = Env { disk: os::env().disk, ..env };
        let db = Db::open(at("db"), options(&env)).unwrap();
        db.put(b"a", b"1").unwrap();

        env.disk.rename(&at(moved), &at("away")).unwrap();
        env.disk.create_dir_all(&at(moved)).unwrap();
        sim.clock.advance(1_000_000_000);
        for refused in [db.put(b"b", b"2"), db.delete(b"a")] {
            assert_eq!(refused.unwrap_err().effect(), Effect::NotApplied, "{moved}");
        }
        assert!(db.read_only_reason().is_some() && db.get(b"a").unwrap().is_some());

        env.disk.rename(&at("away"), &at(moved)).unwrap();
        sim.clock.advance(1_000_000_000);
        assert_eq!(db.put(b"b", b"2").unwrap(), SequenceNumber(2));
    }
}

#[test]
fn replaced_database_leaves_its_successor_alone() {
    for turns in [0, 5] {
        let dir = tempfile::tempdir().unwrap();
        let at = |name| dir.path().join(name);
        let open = |name| {
            let (env, sim) = sim::env(3);
            let env = Env { disk: os::env().disk, ..env };
            let options = DbOptions { segment_bytes: 4 << 10, ..options(&env) };
            (Db::open(at(name), options).unwrap(), sim)
        };

        // The end of this flush would release the first segment.
        let (old, sim) = open("db");
        for key in 1..=20 {
            old.put(&[key], &[key; 1_000]).unwrap();
        }
        assert!(old.inner.engine_mut().start_flush());
        sim.jobs.run_all();

        open("new").0.put(b"k", b"v").unwrap();
        os::env().disk.rename(&at("db"), &at("away")).unwrap();
        os::env().disk.rename(&at("new"), &at("db")).unwrap();
        for _ in 0..turns {
            drop(old.tick());
            sim.jobs.run_all();
        }
        drop(old);
        assert!(open("db").0.get(b"k").unwrap().is_some(), "{turns} turns");
    }
}

#[test]
fn new_files_are_private_unless_the_database_is_shared() {
    let dir = tempfile::tempdir().unwrap();
    let at = |name| dir.path().join(name);
    let mode = |name| at(name).metadata().unwrap().permissions().mode() & 0o077;
    let open = || Db::open(at("new"), DbOptions::default()).unwrap();
    open().checkpoint(at("copy")).unwrap();
    assert_eq!([mode("new"), mode("new/LOCK"), mode("copy")], [0; 3]);

    // A backup job may run under another account of the group.
    std::fs::set_permissions(at("new/LOCK"), std::fs::Permissions::from_mode(0o640)).unwrap();
    os::env().disk.create_dir_all(&at("plain")).unwrap();
    open().checkpoint(at("shared")).unwrap();
    assert_eq!(mode("shared"), mode("plain") & 0o070);
}

/// Guarantee (Db): B10
#[test]
fn released_databases_and_checkpoints_open() {
    let released = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/released");
    let files = os::env().disk.list(&released).unwrap();
    let names: Vec<_> = files.iter().filter_map(|file| file.name.strip_suffix(".tar.gz")).collect();
    assert!(names.len() > 5, "{names:?}");

    for name in names {
        let dir = tempfile::tempdir().unwrap();
        let parts = ["embedded", "checkpoint"].map(|part| format!("{name}/{part}"));
        let mut tar = std::process::Command::new("tar");
        tar.current_dir(&dir).arg("-xzf").arg(released.join(format!("{name}.tar.gz"))).args(&parts);
        assert!(tar.status().unwrap().success());

        for path in parts.map(|part| dir.path().join(part)) {
            let keys = Db::open_read_only(&path, DbOptions::default()).unwrap().iter().count();
            assert!(keys >= 3, "{path:?}");
            Db::open(&path, DbOptions::default()).unwrap().put(b"a new key", b"v").unwrap();
            let db = Db::open(&path, DbOptions::default()).unwrap();
            assert_eq!(contents(&db).unwrap().len(), keys + 1, "{path:?}");
        }
    }
}
