//! Reading a log that is in use.

use super::tests::{new_log, put_and_sync, release_all, segment, shared};
use super::*;
use beachdb_env::sim::{FailKind, FailOn, FailPoint, OpKind, SimDisk};

/// A log with so many records, each in a group of its own.
fn log_of(records: u64) -> (SimDisk, Writer) {
    let (disk, mut writer) = new_log(1);
    put_and_sync(&mut writer, 1..=records);
    (disk, writer)
}

fn check_of(disk: &SimDisk) -> LogCheck {
    LogCheck::new(shared(disk), LogKind::Wal, "/log".into(), 0).unwrap()
}

/// Checks to the end. What was wrong, and in which step it was said.
fn run(check: &mut LogCheck, max_bytes: u64) -> Vec<(u32, WalError)> {
    let mut errors = Vec::new();
    for step in 1..10_000 {
        match check.step(max_bytes) {
            Ok(false) => {}
            Ok(true) => return errors,
            Err(error) => errors.push((step, error)),
        }
    }
    panic!("it does not end: {errors:?}");
}

#[test]
fn a_check_reads_everything_that_counts_in_small_steps() {
    let (disk, writer) = log_of(60);
    let header = SEGMENT_HEADER_BYTES as u64;
    let bytes: u64 = writer.segment_files().map(|(_, _, used)| used - header).sum();
    for max_bytes in [1, 200, 1 << 20] {
        let mut check = check_of(&disk);
        assert!(run(&mut check, max_bytes).is_empty());
        assert_eq!((check.segments, check.bytes), (writer.segments() as u64, bytes), "{max_bytes}");
    }

    // In an older segment, and in the newest one: no step reads more than it should. The first
    // groups have 80 bytes.
    for records in [60, 3] {
        let (disk, _writer) = log_of(records);
        let mut check = check_of(&disk);
        for step in 1..=2 {
            assert!(!check.step(80).unwrap());
            assert_eq!(check.bytes, 80 * step, "{records}");
        }
    }
}

#[test]
fn damage_is_said_once_when_three_readings_find_it_and_the_rest_is_read() {
    // In an older segment, and in the newest one, where a later group says that it was durable.
    for records in [60, 3] {
        let (disk, writer) = log_of(records);
        disk.flip(segment(1), 130, 1);
        let mut check = check_of(&disk);
        let errors = run(&mut check, 1 << 20);
        let [(3, error)] = errors.as_slice() else { panic!("{errors:?}") };
        assert!(error.is_corruption() && error.to_string().contains("0001.wal"), "{error}");
        assert_eq!(check.segments, writer.segments() as u64 - 1);

        let mut check = check_of(&disk);
        assert!(!check.step(1 << 20).unwrap());
        disk.flip(segment(1), 130, 1);
        assert!(run(&mut check, 1 << 20).is_empty(), "it is gone at the second reading");
        assert_eq!(check.segments, writer.segments() as u64);
    }
}

/// A check of the log ends even if every read fails.
#[test]
fn a_check_of_a_disk_that_reads_no_more_comes_to_its_end() {
    let (disk, writer) = log_of(60);
    let mut check = check_of(&disk);
    let on = FailOn::Matching { op: Some(OpKind::Read), path: String::new(), nth: 0 };
    disk.fail(FailPoint { on, error: FailKind::Eio, forever: true });
    assert_eq!(run(&mut check, 1 << 20).len(), writer.segments());
    assert_eq!(check.segments, 0);
}

/// A check reports an unreadable header only if a second read fails too, because the segment may
/// have been released.
#[test]
fn a_segment_that_is_gone_when_the_check_begins_is_no_damage() {
    let (disk, _writer) = log_of(60);
    let on = FailOn::Matching { op: Some(OpKind::Open), path: ".wal".into(), nth: 0 };
    disk.fail(FailPoint { on, error: FailKind::Eio, forever: false });
    assert!(run(&mut check_of(&disk), 1 << 20).is_empty());
}

#[test]
fn segments_that_are_released_meanwhile_are_no_damage() {
    let (disk, mut writer) = log_of(60);
    let mut check = check_of(&disk);
    release_all(&mut writer);
    assert!(run(&mut check, 1 << 20).is_empty());
    assert_eq!(check.segments, 1);
}
