//! `CURRENT` and the manifests: damage is told with its place, and a change of them that fails is
//! never taken for done.

use super::*;
use beachdb_env::sim::{FailKind, FailOn, FailPoint, OpKind};
use beachdb_wal::segment::SegmentWriter;
use beachdb_wal::{LogKind, RECORD_HEADER_BYTES, RecordKind};
use std::path::Path;

/// Offset, expected, and found of a corruption.
fn place(error: EngineError) -> (u64, String, String) {
    match error {
        EngineError::Corrupt { offset, expected, found, .. } => (offset, expected, found),
        other => panic!("{other}"),
    }
}

#[test]
fn a_tables_name_has_one_spelling() {
    let parse = manifest::parse_table_file_name;
    assert_eq!(parse(&manifest::table_file_name(0x1ab)), Some(0x1ab));
    let signed = format!("+{:015x}.sst", 0x1ab);
    let capital = format!("{:016X}.sst", 0x1ab);
    for name in [&*signed, &*capital, "1ab.sst", "00000000000001ab"] {
        assert_eq!(parse(name), None, "{name}");
    }
}

#[test]
fn a_damaged_current_is_told_by_its_line() {
    let path = Path::new("CURRENT");
    let good = String::from_utf8(manifest::encode_current(7)).unwrap();
    assert_eq!(manifest::decode_current(path, good.as_bytes()).unwrap(), 7);
    let fault = |text: String| place(manifest::decode_current(path, text.as_bytes()).unwrap_err());
    let (offset, expected, found) = fault(good.replace("current 1", "current x"));
    assert_eq!((offset, &*expected, &*found), (16, "a version number", "\"x\""));
    let sum = good.find("crc32c").unwrap();
    let (offset, expected, found) = fault(good.replace("crc32c", "crc32d"));
    let line = good[sum..].trim_end();
    assert_eq!(offset, sum as u64);
    assert_eq!(expected, format!("the line \"{line}\" and the end of the file"));
    assert_eq!(found, format!("\"{}\"", line.replace("crc32c", "crc32d")));
}

#[test]
fn a_file_that_is_longer_than_any_current_is_not_read() {
    let (env, sim) = sim::env(1);
    for (bytes, is_read) in [(256, true), (257, false)] {
        sim.disk.write_file("db/CURRENT", &vec![b'x'; bytes]);
        let error = manifest::read_current(&*env.disk, Path::new("db")).unwrap_err();
        let (_, expected, found) = place(error);
        assert_eq!(expected != "three short lines", is_read, "{bytes} bytes: {found}");
    }
}

/// What is wrong with a manifest that begins with a record of this number and payload.
fn fault_of(number: u64, edit: &[u8]) -> EngineError {
    let (env, _sim) = sim::env(1);
    env.disk.create_dir_all(Path::new("db")).unwrap();
    let path = Path::new("db/7.manifest");
    let records = [(RecordKind::Data, number, 0, edit)];
    drop(SegmentWriter::create(&*env.disk, path, LogKind::Manifest, 7, &records).unwrap());
    manifest::replay(&*env.disk, path, Some(7), &mut |_, _| {}).unwrap_err()
}

#[test]
fn a_bad_edit_is_told_by_its_place_in_the_file() {
    // Behind the file's header and that of the group.
    let record = 64 + 32;
    let (offset, expected, found) = place(fault_of(2, &State::default().to_edit().encode()));
    assert_eq!((offset, &*expected, &*found), (record + 16, "edit number 1", "2"));
    let (offset, expected, found) = place(fault_of(1, &[1, 0]));
    assert_eq!((offset, &*expected, &*found), (record + 32, "a full edit first", "a partial one"));
    // A sequence number of one byte.
    let (offset, expected, found) = place(fault_of(1, &[1, 1, 3, 1, 0xff]));
    assert_eq!((offset, &*expected, &*found), (record + 32 + 4, "a sequence number", "ff"));
    let newer = fault_of(1, &[1, 1, 0x20, 0]);
    let EngineError::Unsupported { offset, found: 0x20, .. } = newer else { panic!("{newer}") };
    assert_eq!(offset, record + 32 + 2);
}

/// Manifest 7 with an sstable, and the change that takes it away.
fn with_an_sstable(env: &Env) -> (Manifest, Change) {
    env.disk.create_dir_all(Path::new("db")).unwrap();
    let mut state = State { last_seq: SequenceNumber(1), next_file: 8, ..State::default() };
    let added = vec![sstable_meta(0, 4, b"a", b"a")];
    state.apply(&VersionEdit { added, ..VersionEdit::default() }).unwrap();
    let mut manifest = Manifest::new(Arc::clone(&env.disk), "db".into());
    manifest.rotate(7, &state).unwrap();
    let edit = VersionEdit { removed: vec![(0, 4)], ..VersionEdit::default() };
    state.apply(&edit).unwrap();
    (manifest, Change { edit, state: Arc::new(state), rotate_number: 8 })
}

/// A manifest is rotated when it has grown enough, whatever the size of the state that it begins
/// with.
#[test]
fn a_manifest_that_begins_large_is_rotated_when_it_has_grown() {
    let (env, _sim) = sim::env(1);
    let (mut manifest, change) = with_an_sstable(&env);
    manifest.install(&change, 50).unwrap();
    assert_eq!(manifest.number(), Some(7), "it began with more than 50 bytes");
    manifest.install(&change, 50).unwrap();
    assert_eq!(manifest.number(), Some(8));
}

#[test]
fn a_failed_sync_of_a_manifest_is_an_error_whatever_it_was_for() {
    // The edit, the watermark behind it, and a new manifest instead.
    let old = "0000000000000007.manifest";
    let new = "0000000000000008.manifest.tmp";
    for (nth, rotate_bytes, name) in [(0, u64::MAX, old), (1, u64::MAX, old), (0, 0, new)] {
        let (env, sim) = sim::env(1);
        let (mut manifest, change) = with_an_sstable(&env);
        let on = FailOn::Matching { op: Some(OpKind::Sync), path: ".manifest".into(), nth };
        sim.disk.fail(FailPoint { on, error: FailKind::Eio, forever: false });
        let error = manifest.install(&change, rotate_bytes).unwrap_err();
        let io = error.io().unwrap();
        assert_eq!((io.op, io.path.as_path()), ("fdatasync", &*Path::new("db").join(name)));
    }
}

#[test]
fn what_an_edit_without_a_watermark_took_away_may_return() {
    let (env, sim) = sim::env(1);
    let (mut manifest, change) = with_an_sstable(&env);
    manifest.install(&change, u64::MAX).unwrap();
    let path = Path::new("db").join(LogKind::Manifest.file_name(7));
    let whole = sim.disk.read_file(&path).unwrap();
    // The watermark is a group of its own, without records.
    for (cut, sstables) in [(0, &[][..]), (RECORD_HEADER_BYTES, &[4_u64])] {
        sim.disk.write_file(&path, &whole[..whole.len() - cut]);
        let found = manifest::replay(&*env.disk, &path, Some(7), &mut |_, _| {}).unwrap();
        assert!(found.state.tables.is_empty());
        assert!(found.may_return.iter().eq(sstables), "{:?}", found.may_return);
    }
}

/// The reader's first window of 256 KiB ends within the zeros.
#[test]
fn edits_that_replace_zeros_during_a_read_are_no_damage() {
    let (env, sim) = sim::env(1);
    let (mut manifest, change) = with_an_sstable(&env);
    let change = Change { edit: VersionEdit::default(), ..change };
    let path = Path::new("db").join(LogKind::Manifest.file_name(7));
    let mut edits = 1;
    while sim.disk.read_file(&path).unwrap().len() < 254 << 10 {
        manifest.install(&change, u64::MAX).unwrap();
        edits += 1;
    }
    manifest.preallocate().unwrap();
    let found = manifest::replay(&*env.disk, &path, Some(7), &mut |found, _| {
        if found.number == 1 {
            (0..50).for_each(|_| manifest.install(&change, u64::MAX).unwrap());
        }
    });
    assert_eq!(found.unwrap().edits, edits + 50);
}
