//! Behaviour of the log, one rule a test. Crashes at every change and flips of every byte:
//! `crash_tests`.

use super::segment::{SegmentReader, SegmentWriter, scan};
use super::*;
use beachdb_base::limits::{MAX_FILE_NUMBER, MAX_GROUP_BYTES, MAX_RECORD_BYTES};
use beachdb_env::sim::{CrashKind, FailKind, FailOn, FailPoint, OpKind, SimDisk};
use beachdb_env::{Disk, OpenMode};
use proptest::prelude::*;
use std::path::{Path, PathBuf};
use std::sync::Arc;

pub(super) fn small_options() -> Options {
    Options { segment_bytes: 1024, ..Options::new(LogKind::Wal, "/log") }
}

pub(super) fn shared(disk: &SimDisk) -> Arc<dyn Disk> {
    Arc::new(disk.clone())
}

fn open_with(
    disk: &SimDisk,
    options: &Options,
) -> Result<(Writer, RecoveryReport, Vec<u64>), WalError> {
    let mut indexes = Vec::new();
    let (writer, report) = open(&shared(disk), options.clone(), &mut |r| {
        match r.kind {
            RecordKind::Data => indexes.push(r.index),
            RecordKind::Truncate => indexes.retain(|&i| i < r.index),
            _ => {}
        }
        Ok(())
    })?;
    Ok((writer, report, indexes))
}

pub(super) fn open_log(disk: &SimDisk) -> Result<(Writer, RecoveryReport, Vec<u64>), WalError> {
    open_with(disk, &small_options())
}

/// An empty log on a disk of its own.
pub(super) fn new_log(seed: u64) -> (SimDisk, Writer) {
    let disk = SimDisk::new(seed);
    let (writer, ..) = open_log(&disk).unwrap();
    (disk, writer)
}

fn put(writer: &mut Writer, index: u64) -> AppendId {
    let payload = vec![index as u8; 10 + index as usize % 90];
    writer.append(RecordKind::Data, index, 0, &payload)
}

pub(super) fn put_and_sync(writer: &mut Writer, indexes: std::ops::RangeInclusive<u64>) {
    for index in indexes {
        put(writer, index);
        writer.sync_blocking().unwrap();
    }
}

/// Writes what is pending as one group, without a sync.
fn write_unsynced(writer: &mut Writer) {
    let job = writer.next_group_unsynced().unwrap();
    writer.group_done(job.run()).unwrap();
}

/// Does the next job of maintenance, which there must be.
fn maintain_once(writer: &mut Writer) {
    let job = writer.maintenance().unwrap();
    writer.maintenance_done(job.run()).unwrap();
}

/// Releases all segments but the newest.
pub(super) fn release_all(writer: &mut Writer) {
    let job = writer.release_below(u64::MAX).unwrap();
    writer.maintenance_done(job.run()).unwrap();
}

fn names(disk: &SimDisk) -> Vec<String> {
    disk.list("/log".as_ref()).unwrap().into_iter().map(|e| e.name).collect()
}

pub(super) fn segment(id: u64) -> PathBuf {
    Path::new("/log").join(LogKind::Wal.file_name(id))
}

#[test]
fn what_was_synced_is_there_after_a_power_loss() {
    let disk = SimDisk::new(1);
    let (mut writer, report, found) = open_log(&disk).unwrap();
    assert!(found.is_empty() && was_clean(&report), "{report}");
    for index in 1..=100 {
        let id = put(&mut writer, index);
        if index % 7 == 0 {
            assert_eq!(writer.sync_blocking().unwrap(), id);
        }
    }
    writer.sync_blocking().unwrap();
    assert!(writer.segments() > 3);
    disk.crash(CrashKind::PowerLoss);
    disk.restart();
    let (_, report, found) = open_log(&disk).unwrap();
    assert_eq!(found, (1..=100).collect::<Vec<_>>(), "{report}");
    assert_eq!(report.records, 100);
}

#[test]
fn one_group_is_in_flight_and_the_rest_collects() {
    let (_, mut writer) = new_log(1);
    assert!(writer.next_group().is_none(), "nothing is pending");
    let first = put(&mut writer, 1);
    let job = writer.next_group().unwrap();
    assert_eq!(job.bytes(), RECORD_HEADER_BYTES + record_bytes(11), "a group with one record");
    let last = (2..=5).map(|i| put(&mut writer, i)).last().unwrap();
    assert!(writer.next_group().is_none() && writer.in_flight() && writer.pending_bytes() > 0);
    let before = writer.durable_to;
    assert_eq!(writer.group_done(job.run()).unwrap(), first);
    assert!(writer.durable_to > before);
    let job = writer.next_group().unwrap();
    assert_eq!(writer.group_done(job.run()).unwrap(), last);
    assert_eq!((writer.pending_bytes(), writer.last_written()), (0, last));
    assert!(writer.next_group().is_none());
}

#[test]
fn a_group_has_a_limit_and_a_record_larger_than_a_segment_gets_a_larger_segment() {
    let (disk, mut writer) = new_log(1);
    let big = vec![7; MAX_RECORD_BYTES];
    for index in 1..=3 {
        writer.append(RecordKind::Data, index, 0, &big);
    }
    let job = writer.next_group().unwrap();
    assert!(job.bytes() <= MAX_GROUP_BYTES, "{}", job.bytes());
    assert_eq!(writer.group_done(job.run()).unwrap(), AppendId(1));
    writer.sync_blocking().unwrap();
    drop(writer);
    let (mut writer, _, found) = open_log(&disk).unwrap();
    assert_eq!(found, [1, 2, 3]);
    // As long as a group may be.
    writer.append(RecordKind::Data, 4, 0, &big);
    let rest = MAX_GROUP_BYTES - RECORD_HEADER_BYTES - record_bytes(big.len()) - record_bytes(0);
    writer.append(RecordKind::Data, 5, 0, &big[..rest]);
    assert_eq!(writer.next_group().unwrap().bytes(), MAX_GROUP_BYTES);
}

/// A log releases the buffer of a large group after smaller groups.
#[test]
fn small_groups_give_up_the_memory_of_large_ones() {
    let (_, mut writer) = new_log(1);
    let big = vec![7; 2 << 20];
    writer.append(RecordKind::Data, 1, 0, &big);
    writer.sync_blocking().unwrap();
    assert!(writer.free.is_some(), "the next one may be as large");
    // There are two buffers, which take turns.
    put_and_sync(&mut writer, 2..=3);
    assert!(writer.free.is_none());
}

#[test]
fn marks_are_64_kib_apart_and_at_the_first_data_of_a_group_and_behind_a_truncation() {
    let (_, mut writer) = new_log(1);
    put_and_sync(&mut writer, 1..=1);
    // A record takes 32 KiB.
    let payload = vec![7; (32 << 10) - RECORD_HEADER_BYTES];
    for index in 2..=6 {
        writer.append(RecordKind::Data, index, 0, &payload);
    }
    writer.append(RecordKind::Truncate, 5, 0, &[]);
    for index in 5..=6 {
        writer.append(RecordKind::Data, index, 0, b"new");
    }
    writer.sync_blocking().unwrap();
    let group = writer.last_group.unwrap();
    let first = RECORD_HEADER_BYTES as u64;
    let expected = [
        (2, first, false),
        (4, first + (64 << 10), false),
        (6, first + (128 << 10), false),
        (5, first + (160 << 10) + RECORD_HEADER_BYTES as u64, true),
    ]
    .map(|(index, at, after_truncation)| {
        let pos = LogPos::new(group.segment(), group.offset() + at);
        DataMark { index, pos, after_truncation }
    });
    assert_eq!(writer.last_marks(), expected);
}

#[test]
fn truncation_is_a_record_and_its_suffix_stays_dropped() {
    let (disk, mut writer) = new_log(1);
    put_and_sync(&mut writer, 1..=40);
    writer.append(RecordKind::Truncate, 11, 0, &[]);
    put_and_sync(&mut writer, 11..=12);
    drop(writer);
    let (_, _, found) = open_log(&disk).unwrap();
    assert_eq!(found, (1..=12).collect::<Vec<_>>());
}

#[test]
fn a_written_and_unsynced_group_survives_the_process_but_not_the_machine() {
    for (kind, survives) in [(CrashKind::Process, true), (CrashKind::PowerLoss, false)] {
        let mut lost = 0;
        for seed in 0..20 {
            let (disk, mut writer) = new_log(seed);
            put_and_sync(&mut writer, 1..=1);
            put(&mut writer, 2);
            write_unsynced(&mut writer);
            assert!(writer.durable_to < writer.written_to());
            disk.crash(kind);
            disk.restart();
            let (_, report, found) = open_log(&disk).unwrap();
            assert_eq!(report.copied_records, 1, "the one above the watermark: {report}");
            assert!(!was_clean(&report), "{report}");
            lost += u32::from(found == [1]);
        }
        assert_eq!(lost == 0, survives, "{kind:?}");
    }
}

/// Unsynced groups make a segment four times longer than usual. So 38 groups of 104 bytes fit
/// instead of 9.
#[test]
fn rotation_syncs_the_segment_that_unsynced_groups_have_filled() {
    let filled = |seed| {
        let (disk, mut writer) = new_log(seed);
        for index in 1..=38 {
            writer.append(RecordKind::Data, index, 0, &[index as u8; 40]);
            write_unsynced(&mut writer);
            assert_eq!((writer.segments(), writer.durable_to), (1, LogPos::new(1, 64)));
        }
        writer.append(RecordKind::Data, 39, 0, &[39; 40]);
        (disk, writer)
    };
    for seed in 0..20 {
        let (disk, mut writer) = filled(seed);
        write_unsynced(&mut writer);
        assert_eq!((writer.segments(), writer.durable_to), (2, writer.written_to()));
        disk.crash(CrashKind::PowerLoss);
        disk.restart();
        assert_eq!(open_log(&disk).unwrap().2, (1..=39).collect::<Vec<_>>());
    }
    // A failed sync, or a segment that another process has removed, stops the log.
    for is_removed in [false, true] {
        let (disk, mut writer) = filled(1);
        if is_removed {
            disk.remove(&segment(1)).unwrap();
        } else {
            disk.fail_next_sync("0000000000000001.wal");
        }
        let job = writer.next_group_unsynced().unwrap();
        assert!(!writer.group_done(job.run()).unwrap_err().is_retryable());
        assert!(matches!(writer.check(), Err(WalError::Poisoned { .. })));
        assert_eq!(writer.segments(), 1);
    }
}

#[test]
fn synced_group_begins_the_next_segment_when_unsynced_ones_have_made_one_longer() {
    let (disk, mut writer) = new_log(1);
    for index in 1..=20 {
        writer.append(RecordKind::Data, index, 0, &[index as u8; 40]);
        write_unsynced(&mut writer);
    }
    assert_eq!(writer.segments(), 1);
    put_and_sync(&mut writer, 21..=21);
    assert_eq!((writer.segments(), writer.durable_to), (2, writer.written_to()));
    drop(writer);
    assert_eq!(open_log(&disk).unwrap().2, (1..=21).collect::<Vec<_>>());
}

/// The disk has space for the zeros of a spare and nothing else.
#[test]
fn unsynced_group_that_a_full_disk_refused_is_written_to_the_spare() {
    let disk = SimDisk::new(1);
    let options = Options { segment_bytes: 8192, ..small_options() };
    let (mut writer, ..) = open_with(&disk, &options).unwrap();
    while writer.spare_segments() == 0 {
        maintain_once(&mut writer);
    }
    disk.set_capacity(Some(disk.used_bytes()));
    let mut next = 1;
    let refused = loop {
        writer.append(RecordKind::Data, next, 0, &[next as u8; 1000]);
        let job = writer.next_group_unsynced().unwrap();
        if let Err(error) = writer.group_done(job.run()) {
            break error;
        }
        next += 1;
    };
    assert!(refused.is_retryable() && writer.segments() == 1);
    writer.sync_blocking().unwrap();
    assert_eq!((writer.segments(), writer.next_index()), (2, next + 1));
    drop(writer);
    disk.set_capacity(None);
    assert_eq!(open_with(&disk, &options).unwrap().2, (1..=next).collect::<Vec<_>>());
}

#[test]
fn unsynced_groups_are_written_back_in_whole_pieces_one_job_at_a_time() {
    let disk = SimDisk::new(1);
    let options = Options { preallocate: false, ..Options::new(LogKind::Wal, "/log") };
    let (mut writer, _) = open(&shared(&disk), options, &mut |_| Ok(())).unwrap();
    let write = |writer: &mut Writer, kib: usize| {
        writer.append(RecordKind::Data, 1, 0, &vec![7; kib << 10]);
        write_unsynced(writer);
    };
    write(&mut writer, 500);
    assert!(writer.maintenance().is_none(), "less than a piece");
    write(&mut writer, 100);
    let job = writer.maintenance().unwrap();
    write(&mut writer, 600);
    assert!(writer.maintenance().is_none(), "one is under way");
    writer.maintenance_done(job.run()).unwrap();
    maintain_once(&mut writer);
    assert!(writer.maintenance().is_none(), "everything is written back");
    write(&mut writer, 600);
    writer.sync_blocking().unwrap();
    assert!(writer.maintenance().is_none(), "everything is synced");
}

/// So the next one begins without a long wait.
#[test]
fn an_unsynced_segment_is_synced_once_before_it_is_full() {
    let nearly_full = |disk: &SimDisk| {
        let options = Options {
            preallocate: false,
            segment_bytes: 1 << 20,
            ..Options::new(LogKind::Wal, "/log")
        };
        let (mut writer, _) = open(&shared(disk), options, &mut |_| Ok(())).unwrap();
        for index in 1..=5 {
            writer.append(RecordKind::Data, index, 0, &vec![7; 600 << 10]);
            write_unsynced(&mut writer);
        }
        writer
    };
    let disk = SimDisk::new(1);
    let mut writer = nearly_full(&disk);
    maintain_once(&mut writer);
    writer.append(RecordKind::Data, 6, 0, &[7; 600]);
    write_unsynced(&mut writer);
    assert_eq!((writer.segments(), writer.durable_to), (1, LogPos::new(1, 64)));
    maintain_once(&mut writer);
    assert!(writer.maintenance().is_none(), "it was synced and written back");
    disk.crash(CrashKind::PowerLoss);
    disk.restart();
    let found = open_log(&disk).unwrap().2;
    assert!(found.starts_with(&[1, 2, 3, 4, 5]), "{found:?}");

    // If it fails, so does the log's own next sync, even if the outcome is not taken yet.
    for is_taken in [false, true] {
        let disk = SimDisk::new(1);
        let mut writer = nearly_full(&disk);
        disk.fail_next_sync("0000000000000001.wal");
        let done = writer.maintenance().unwrap().run();
        let error = match is_taken {
            true => writer.maintenance_done(done).unwrap_err(),
            false => writer.sync_blocking().unwrap_err(),
        };
        assert!(!error.is_retryable(), "{error}");
        assert!(matches!(writer.check(), Err(WalError::Poisoned { .. })));
    }
}

#[test]
fn next_group_syncs_what_was_written_without_a_sync() {
    let (_, mut writer) = new_log(1);
    let id = put(&mut writer, 1);
    write_unsynced(&mut writer);
    assert!(writer.next_group_unsynced().is_none());
    let job = writer.next_group().expect("the sync is still owed");
    assert_eq!(writer.group_done(job.run()).unwrap(), id);
    assert_eq!(writer.durable_to, writer.written_to());
    assert!(writer.next_group().is_none());
}

/// Nothing is in the newest segment but the state, so another one takes its place.
#[test]
fn a_state_that_was_written_and_not_synced_survives_the_process() {
    let (disk, mut writer) = new_log(1);
    writer.append(RecordKind::State, 1, 0, b"vote");
    write_unsynced(&mut writer);
    drop(writer);
    for _ in 0..2 {
        let (writer, report, _) = open_log(&disk).unwrap();
        assert_eq!(
            writer.contents(RecoveryReport::default()).state(1),
            Some((0, b"vote".as_slice())),
            "{report}"
        );
    }
}

#[test]
fn what_is_copied_at_open_is_written_together() {
    let options = Options { preallocate: false, segment_bytes: 64 << 10, ..small_options() };
    let changes = [1, 50].map(|records| {
        let disk = SimDisk::new(1);
        let (mut writer, ..) = open_with(&disk, &options).unwrap();
        for index in 1..=records {
            put(&mut writer, index);
        }
        write_unsynced(&mut writer);
        drop(writer);
        let before = disk.op_count();
        let (_, report, _) = open_with(&disk, &options).unwrap();
        assert_eq!(report.copied_records, records);
        disk.op_count() - before
    });
    assert_eq!(changes[0], changes[1], "changes of the disk for one record and for many");
}

#[test]
fn reading_a_log_shows_what_opening_it_would_and_changes_nothing() {
    let (disk, mut writer) = new_log(1);
    writer.append(RecordKind::State, 5, 9, b"five");
    put_and_sync(&mut writer, 1..=30);
    put(&mut writer, 31);
    write_unsynced(&mut writer);
    drop(writer);
    let changes = disk.op_count();
    let mut found = Vec::new();
    let contents = read(&shared(&disk), &small_options(), &mut |record| {
        found.extend((record.kind == RecordKind::Data).then_some(record.index));
        Ok(())
    })
    .unwrap();
    assert_eq!(disk.op_count(), changes);
    assert_eq!(found, (1..=31).collect::<Vec<_>>());
    assert_eq!((contents.next_index, contents.state(5)), (32, Some((9, b"five".as_slice()))));
    assert_eq!(contents.state(1), None);
}

#[test]
fn a_clean_close_leaves_nothing_to_copy_and_restarts_do_not_pile_up_segments() {
    let (disk, mut writer) = new_log(1);
    put_and_sync(&mut writer, 1..=3);
    writer.close_blocking().unwrap();
    for _ in 0..10 {
        let (mut writer, report, found) = open_log(&disk).unwrap();
        assert!(was_clean(&report), "{report}");
        assert_eq!(found, [1, 2, 3]);
        writer.close_blocking().unwrap();
    }
    let segments = names(&disk).into_iter().filter(|n| n.ends_with(".wal")).count();
    assert_eq!(segments, 2, "{:?}", names(&disk));
}

#[test]
fn states_are_carried_past_the_release_of_their_segment() {
    let (disk, mut writer) = new_log(1);
    writer.append(RecordKind::State, 0, 9, b"old");
    writer.append(RecordKind::State, 5, 0, b"five");
    writer.append(RecordKind::State, 0, 10, b"new");
    put_and_sync(&mut writer, 1..=60);
    let job = writer.release_below(50).expect("there are old segments");
    writer.maintenance_done(job.run()).unwrap();
    drop(writer);
    let (writer, _, found) = open_log(&disk).unwrap();
    assert!(found[0] > 30 && found.ends_with(&[59, 60]), "{found:?}");
    assert_eq!(writer.contents(RecoveryReport::default()).state(0), Some((10, b"new".as_slice())));
    assert_eq!(writer.contents(RecoveryReport::default()).state(5), Some((0, b"five".as_slice())));
}

/// Records of one size, so that in a recycled segment the old ones stand exactly where new ones
/// would.
#[test]
fn stale_records_of_a_recycled_segment_are_never_replayed() {
    let disk = SimDisk::new(1);
    let options = Options { max_spares: 4, ..small_options() };
    let (mut writer, ..) = open_with(&disk, &options).unwrap();
    let mut next = 1;
    for _ in 0..12 {
        for _ in 0..11 {
            writer.append(RecordKind::Data, next, 0, &[next as u8; 32]);
            writer.sync_blocking().unwrap();
            next += 1;
            let (_, report, found) = open_with(&disk.fork(1), &options).unwrap();
            assert_eq!(found.last(), Some(&(next - 1)), "{report}");
            let expected: Vec<u64> = (found[0]..next).collect();
            assert_eq!(found, expected, "{report}");
            assert!(report.cut.is_none_or(|cut| cut.recycled), "nothing was torn");
        }
        if let Some(job) = writer.release_below(next - 3) {
            writer.maintenance_done(job.run()).unwrap();
        }
    }
    let recycled = writer.segment_files().any(|(id, path, _)| {
        let file = disk.open(path, OpenMode::Read).unwrap();
        let header = *SegmentReader::open(file, None).unwrap().header();
        header.recycled_from != 0 && header.id == id
    });
    assert!(recycled, "the test recycles segments: {:?}", names(&disk));
}

#[test]
fn a_failed_sync_stops_the_log_for_good() {
    let (disk, mut writer) = new_log(1);
    put_and_sync(&mut writer, 1..=1);
    put(&mut writer, 2);
    disk.fail_next_sync("/log");
    let error = writer.sync_blocking().unwrap_err();
    assert!(matches!(&error, WalError::Io(e) if e.op == "fdatasync"), "{error}");
    assert!(format!("{writer:?}").contains("fdatasync"), "{writer:?}");
    put(&mut writer, 3);
    assert!(writer.next_group().is_none() && writer.close().is_none());
    let error = writer.sync_blocking().unwrap_err();
    assert!(
        matches!(&error, WalError::Poisoned { first } if first.contains("fdatasync")),
        "{error}"
    );
}

#[test]
fn a_full_disk_loses_nothing_and_writing_goes_on_when_there_is_space() {
    let (disk, mut writer) = new_log(1);
    put_and_sync(&mut writer, 1..=3);
    disk.set_capacity(Some(disk.used_bytes()));
    let mut full = false;
    for index in 4..=60 {
        put(&mut writer, index);
        match writer.sync_blocking() {
            Ok(_) => assert!(!full, "no space came back"),
            Err(error) => {
                assert!(error.is_retryable(), "{error}");
                full = true;
            }
        }
    }
    assert!(full && writer.pending_bytes() > 0);
    disk.set_capacity(None);
    assert_eq!(writer.sync_blocking().unwrap(), writer.last_append());
    assert_eq!(writer.pending_bytes(), 0);
    drop(writer);
    assert_eq!(open_log(&disk).unwrap().2, (1..=60).collect::<Vec<_>>());
}

/// Guarantee: F1
#[test]
fn the_reserve_lets_a_full_node_restart_and_delete() {
    let disk = SimDisk::new(1);
    let options = Options { segment_bytes: 8192, ..small_options() };
    let (mut writer, ..) = open_with(&disk, &options).unwrap();
    maintain_once(&mut writer);
    assert!(names(&disk).contains(&"reserve".to_string()));
    put_and_sync(&mut writer, 1..=2);
    drop(writer);
    disk.set_capacity(Some(disk.used_bytes()));
    let (mut writer, _, found) = open_with(&disk, &options).expect("a full disk can be opened");
    assert_eq!(found, [1, 2]);
    assert!(!names(&disk).contains(&"reserve".to_string()));
    // With space again the reserve comes back, and the next full disk can use it for deletes.
    disk.set_capacity(None);
    maintain_once(&mut writer);
    disk.set_capacity(Some(disk.used_bytes()));
    writer.append(RecordKind::Data, 3, 0, &[3; 9000]);
    assert!(writer.sync_blocking().unwrap_err().is_retryable());
    writer.use_reserve();
    disk.set_capacity(Some(disk.used_bytes() + 8192));
    writer.sync_blocking().expect("the reserve has space for it");
    assert!(!names(&disk).contains(&"reserve".to_string()));
    disk.set_capacity(None);
    let job = writer.maintenance().expect("a new reserve is made");
    writer.maintenance_done(job.run()).unwrap();
    assert!(names(&disk).contains(&"reserve".to_string()));
    drop(writer);
    assert_eq!(open_with(&disk, &options).unwrap().2, [1, 2, 3]);
}

/// The log can use its reserve for the current segment too, which has no zeros to overwrite if the
/// disk was full.
/// Guarantee: F1
#[test]
fn the_reserve_makes_space_in_the_present_segment_too() {
    let disk = SimDisk::new(1);
    let options = Options { segment_bytes: 8192, ..small_options() };
    let (mut writer, ..) = open_with(&disk, &options).unwrap();
    maintain_once(&mut writer);
    put_and_sync(&mut writer, 1..=2);
    drop(writer);
    disk.set_capacity(Some(disk.used_bytes()));
    let (mut writer, ..) = open_with(&disk, &options).unwrap();
    disk.set_capacity(None);
    maintain_once(&mut writer);
    disk.set_capacity(Some(disk.used_bytes()));
    // It would fit in the segment.
    writer.append(RecordKind::Data, 3, 0, &[3; 5000]);
    assert!(writer.sync_blocking().unwrap_err().is_retryable());
    writer.use_reserve();
    writer.sync_blocking().expect("the reserve has space for it");
    assert!(!names(&disk).contains(&"reserve".to_string()));
    // What is left of it is the log's.
    disk.set_capacity(Some(0));
    put_and_sync(&mut writer, 4..=9);
    drop(writer);
    disk.set_capacity(None);
    assert_eq!(open_with(&disk, &options).unwrap().2, (1..=9).collect::<Vec<_>>());
}

/// An open rewrites the last group in place if the disk has no space for a copy.
/// Guarantee: F1
#[test]
fn a_disk_without_space_for_a_copy_of_the_last_group_is_opened() {
    let options = Options { segment_bytes: 16 << 10, ..small_options() };
    for synced in [true, false] {
        let disk = SimDisk::new(1);
        let (mut writer, ..) = open_with(&disk, &options).unwrap();
        put_and_sync(&mut writer, 1..=1);
        writer.append(RecordKind::Data, 2, 0, &[2; 5000]);
        if !synced {
            // Only the page cache has it, and no sync alone would change that.
            disk.fail_next_sync("/log");
        }
        assert_eq!(writer.sync_blocking().is_ok(), synced);
        drop(writer);
        disk.set_capacity(Some(disk.used_bytes() + 4096));
        let whole = disk.fork(0);
        open_with(&whole, &options).expect("a block is enough");
        for crash in disk.op_count()..=whole.op_count() {
            let disk = disk.fork(crash);
            disk.crash_at(crash);
            let opened = open_with(&disk, &options).is_ok();
            disk.crash(CrashKind::PowerLoss);
            disk.restart();
            disk.set_capacity(None);
            let (_, report, found) = open_with(&disk, &options).unwrap();
            let lost = !synced && !opened && found == [1];
            assert!(lost || found == [1, 2], "crash at {crash}: {found:?}, {report}");
        }
    }
}

/// An open on a full disk releases the zeros of the newest segment to make space for a new one.
/// Guarantee: F1
#[test]
fn the_zeros_of_the_newest_segment_are_space_to_open_a_full_disk() {
    let options = Options { segment_bytes: 8192, ..small_options() };
    for records in [0, 1] {
        let disk = SimDisk::new(1);
        let (mut writer, ..) = open_with(&disk, &options).unwrap();
        put_and_sync(&mut writer, 1..=records);
        drop(writer);
        disk.set_capacity(Some(disk.used_bytes()));
        let (_, _, found) = open_with(&disk, &options).expect("half of the segment is enough");
        assert_eq!(found.len() as u64, records);
    }
}

/// A failed sync during the release of the reserve is final, because a power loss may take the
/// released space again.
#[test]
fn a_failed_sync_while_the_reserve_is_given_back_is_final_and_loses_nothing() {
    let disk = SimDisk::new(1);
    let options = Options { segment_bytes: 8192, ..small_options() };
    let has_reserve = || names(&disk).contains(&"reserve".to_string());
    let make_reserve = |writer: &mut Writer| {
        maintain_once(writer);
        assert!(has_reserve());
    };
    // The disk is full, and a sync of the directory fails.
    let break_disk = |nth| {
        disk.set_capacity(Some(disk.used_bytes()));
        let on = FailOn::Matching { op: Some(OpKind::SyncDir), path: "/log".into(), nth };
        disk.fail(FailPoint { on, error: FailKind::Eio, forever: false });
    };
    let check = |error: WalError| {
        assert!(matches!(&error, WalError::Io(e) if e.op == "fsync"), "{error}");
        assert!(!has_reserve(), "it was being given back");
        disk.set_capacity(None);
    };
    let (mut writer, ..) = open_with(&disk, &options).unwrap();
    make_reserve(&mut writer);
    put_and_sync(&mut writer, 1..=2);
    break_disk(0);
    writer.append(RecordKind::Data, 3, 0, &[3; 9000]);
    writer.use_reserve();
    check(writer.sync_blocking().unwrap_err());
    assert!(matches!(writer.sync_blocking(), Err(WalError::Poisoned { .. })));
    drop(writer);
    // The same when the log is opened. There the first sync is that of the names that are found.
    let (mut writer, _, found) = open_with(&disk, &options).unwrap();
    assert_eq!(found, [1, 2]);
    make_reserve(&mut writer);
    drop(writer);
    break_disk(1);
    check(open_with(&disk, &options).err().unwrap());
    assert_eq!(open_with(&disk, &options).unwrap().2, [1, 2]);
}

#[test]
fn only_a_full_disk_takes_the_reserve_and_one_that_cannot_be_removed_is_named() {
    let (disk, mut writer) = new_log(1);
    maintain_once(&mut writer);
    drop(writer);
    let fail = |op, path: &str| {
        let on = FailOn::Matching { op: Some(op), path: path.into(), nth: 0 };
        disk.fail(FailPoint { on, error: FailKind::Eio, forever: false });
        let error = open_log(&disk).unwrap_err();
        assert!(names(&disk).contains(&"reserve".to_string()), "{error}");
        error.to_string()
    };
    assert!(fail(OpKind::Sync, ".tmp").starts_with("fdatasync /log/"));
    open_log(&disk).unwrap();
    disk.set_capacity(Some(disk.used_bytes()));
    assert!(fail(OpKind::Remove, "reserve").starts_with("unlink /log/reserve"));
}

#[test]
fn what_an_earlier_process_prepared_is_removed_and_its_reserve_is_kept() {
    let (disk, mut writer) = new_log(1);
    for _ in 0..2 {
        maintain_once(&mut writer);
    }
    put_and_sync(&mut writer, 1..=1);
    drop(writer);
    disk.write_file("/log/0000000000000009.wal.tmp", b"half of a segment");
    let (mut writer, report, _) = open_log(&disk).unwrap();
    assert_eq!(report.removed.len(), 2, "{:?}", report.removed);
    assert_eq!(names(&disk), ["0000000000000001.wal", "0000000000000002.wal", "reserve"]);
    maintain_once(&mut writer);
    assert_eq!(writer.spare_segments(), 1, "{:?}", names(&disk));
}

#[test]
fn a_reserve_that_was_not_finished_is_made_again() {
    let options = Options { segment_bytes: 64 << 10, ..small_options() };
    for changes in 0..8 {
        let disk = SimDisk::new(1);
        let (mut writer, ..) = open_with(&disk, &options).unwrap();
        let job = writer.maintenance().unwrap();
        disk.crash_at(disk.op_count() + changes);
        drop(job.run());
        drop(writer);
        disk.crash(CrashKind::Process);
        disk.restart();
        let (mut writer, ..) = open_with(&disk, &options).unwrap();
        if !names(&disk).contains(&"reserve".to_string()) {
            maintain_once(&mut writer);
        }
        let reserve = disk.read_file("/log/reserve").expect("a reserve");
        assert_eq!(reserve.len(), 64 << 10, "after {changes} changes");
    }
}

#[test]
fn a_spare_never_takes_the_last_space() {
    let disk = SimDisk::new(1);
    let options = Options { segment_bytes: 8192, ..small_options() };
    let (mut writer, ..) = open_with(&disk, &options).unwrap();
    let job = writer.maintenance().expect("the reserve");
    writer.maintenance_done(job.run()).unwrap();
    let before = disk.used_bytes();
    disk.set_capacity(Some(before + 2 * 8192 - 1));
    let done = writer.maintenance().expect("a spare").run();
    assert_eq!(disk.used_bytes(), before, "a flush may need what is left");
    assert!(writer.maintenance_done(done).unwrap_err().is_retryable());
    assert!(writer.maintenance().is_none() && writer.spare_segments() == 0);
    disk.set_capacity(Some(before + 2 * 8192));
    writer.retry_maintenance();
    let job = writer.maintenance().expect("a spare");
    writer.maintenance_done(job.run()).unwrap();
    assert_eq!(writer.spare_segments(), 1);
}

/// Guarantee: C3
#[test]
fn the_log_is_cut_at_a_torn_record_even_if_valid_ones_follow_it() {
    let (disk, mut writer) = new_log(1);
    put_and_sync(&mut writer, 1..=2);
    let at = writer.written_to();
    for index in 3..=6 {
        writer.append(RecordKind::Data, index, 0, &[9; 16]);
    }
    writer.sync_blocking().unwrap();
    drop(writer);
    let torn = at.offset() + (RECORD_HEADER_BYTES + record_bytes(16)) as u64;
    disk.flip(segment(at.segment()), torn + 40, 1);
    let (_, report, found) = open_log(&disk).unwrap();
    assert_eq!(found, [1, 2, 3], "4 is torn, 5 and 6 follow it");
    let cut = report.cut.as_ref().unwrap();
    assert_eq!((cut.offset, cut.path.clone()), (torn, segment(at.segment())));
    assert_eq!((cut.bytes, cut.recycled), (1024 - torn, false));
    assert!(report.to_string().contains("checksum"), "{report}");
    let old = disk.read_file(segment(at.segment())).unwrap();
    assert_eq!(old.len() as u64, at.offset(), "what is copied is cut off");
    assert_eq!(open_log(&disk).unwrap().2, [1, 2, 3], "and stay cut");
}

/// Guarantee: C3
#[test]
fn damage_below_a_watermark_is_refused_by_name_and_changes_nothing() {
    let (disk, mut writer) = new_log(1);
    put_and_sync(&mut writer, 1..=3);
    let at = writer.last_group.unwrap();
    put_and_sync(&mut writer, 4..=5);
    drop(writer);
    disk.flip(segment(at.segment()), at.offset() + 50, 4);
    let before = (names(&disk), disk.read_file(segment(at.segment())));
    let error = open_log(&disk).unwrap_err();
    let text = error.to_string();
    assert!(error.is_corruption(), "{text}");
    let offset = format!("offset {}", at.offset() + RECORD_HEADER_BYTES as u64);
    assert!(text.contains(&offset) && text.contains(".wal: corrupt"), "{text}");
    assert!(text.contains("expected checksum") && text.contains("durable up to"), "{text}");
    assert_eq!(before, (names(&disk), disk.read_file(segment(at.segment()))));
}

/// Guarantee: C10
#[test]
fn foreign_newer_renamed_empty_and_missing_files_are_each_named() {
    let make = || {
        let (disk, mut writer) = new_log(1);
        put_and_sync(&mut writer, 1..=60);
        drop(writer);
        disk
    };
    let first = make().read_file(segment(1)).unwrap();
    let error_of = |disk: &SimDisk| open_log(disk).map(|_| ()).unwrap_err();

    let disk = make();
    disk.remove(&segment(2)).unwrap();
    assert!(matches!(error_of(&disk), WalError::MissingSegment { missing: 2, needed_by: 3, .. }));

    let disk = make();
    disk.write_file(segment(77), &first);
    assert!(error_of(&disk).to_string().contains("as the file's name says"));

    let disk = make();
    disk.write_file(segment(77), &[]);
    assert!(error_of(&disk).to_string().contains("end of the file after 0 bytes"));

    let disk = make();
    disk.write_file(segment(77), b"GIF89a..");
    assert!(error_of(&disk).is_corruption());

    let header = SegmentHeader {
        kind: LogKind::Manifest,
        id: 77,
        first_index: 0,
        continues: LogPos::ZERO,
        born_durable_to: 64,
        recycled_from: 0,
    };
    let disk = make();
    disk.write_file(segment(77), &header.encode());
    let error = error_of(&disk);
    assert!(matches!(&error, WalError::WrongKind { .. }), "{error}");
    assert!(error.to_string().ends_with("expected a wal file, found a manifest file"), "{error}");

    for id in [MAX_FILE_NUMBER + 1, u64::from(u32::MAX)] {
        // No segment could follow it.
        let disk = make();
        disk.write_file(segment(id), &SegmentHeader { kind: LogKind::Wal, id, ..header }.encode());
        let error = error_of(&disk);
        assert!(error.is_corruption() && error.to_string().contains("a segment id of"), "{error}");
    }

    let disk = make();
    let mut newer = SegmentHeader { kind: LogKind::Wal, ..header }.encode();
    newer[15] = 2;
    let crc =
        beachdb_base::checksum::extend(beachdb_base::checksum::crc32c(&newer[..8]), &newer[12..]);
    newer[8..12].copy_from_slice(&crc.to_be_bytes());
    disk.write_file(segment(77), &newer);
    assert!(matches!(error_of(&disk), WalError::NewerVersion { found: 2, supported: 1, .. }));
}

#[test]
fn release_gives_up_whole_segments_oldest_first_and_spares_are_used() {
    let (disk, mut writer) = new_log(1);
    for _ in 0..2 {
        maintain_once(&mut writer);
    }
    assert!(writer.maintenance().is_none(), "one spare and the reserve are enough");
    put_and_sync(&mut writer, 1..=60);
    let segments = writer.segments();
    let bytes = writer.live_bytes();
    assert!(writer.release_below(1).is_none());
    let newest = writer.segments[0].max_data.unwrap();
    assert!(writer.release_below(newest).is_none(), "it is in the oldest segment");
    let job = writer.release_below(31).unwrap();
    assert!(writer.release_below(61).is_none() && writer.is_releasing(), "one release at a time");
    writer.maintenance_done(job.run()).unwrap();
    assert!(!writer.is_releasing());
    assert!(writer.segments() < segments && writer.live_bytes() < bytes);
    release_all(&mut writer);
    assert_eq!(writer.segments(), 1, "the newest one stays");
    put_and_sync(&mut writer, 61..=62);
    drop(writer);
    assert!(open_log(&disk).unwrap().2.ends_with(&[61, 62]));
}

/// A log whose newest segment has 16 MiB and is almost empty. Also returns its last index.
fn log_with_large_segment(disk: &SimDisk) -> (Writer, Options, u64) {
    let options = Options { segment_bytes: 16 << 20, ..small_options() };
    let (mut writer, ..) = open_with(disk, &options).unwrap();
    let last = (1..).find(|index| {
        put_and_maintain(&mut writer, *index, 500_000);
        writer.capacity(true) == 16 << 20
    });
    (writer, options, last.unwrap())
}

fn put_and_maintain(writer: &mut Writer, index: u64, bytes: usize) {
    writer.append(RecordKind::Data, index, 0, &vec![7; bytes]);
    // The Raft log also asks for maintenance while a group is in flight.
    let group = writer.next_group().unwrap();
    maintain_all(writer);
    writer.group_done(group.run()).unwrap();
    maintain_all(writer);
}

fn maintain_all(writer: &mut Writer) {
    while let Some(job) = writer.maintenance() {
        writer.maintenance_done(job.run()).unwrap();
    }
}

fn spare_mib(disk: &SimDisk) -> u64 {
    let spares = names(disk).into_iter().filter(|name| name.ends_with(".spare"));
    let open = |name| disk.open(&Path::new("/log").join(name), OpenMode::Read).unwrap();
    spares.map(|name| open(name).len().unwrap() >> 20).sum()
}

#[test]
fn large_spare_grows_with_the_segment_while_it_would_fit() {
    let disk = SimDisk::new(1);
    let (mut writer, _, mut last) = log_with_large_segment(&disk);
    let mut grow = |budget_mib: u64| {
        assert!(writer.allow_spares(Some(budget_mib << 20)).is_none());
        last += 1;
        put_and_maintain(&mut writer, last, 1 << 20);
        spare_mib(&disk)
    };
    assert_eq!(spare_mib(&disk), 4);
    assert_eq!([12, 11, 12, 99, 99, 99, 99, 99].map(&mut grow), [4, 4, 8, 12, 12, 16, 16, 16]);
}

#[test]
fn incomplete_spare_becomes_a_segment_that_survives_a_power_loss() {
    let disk = SimDisk::new(1);
    let (mut writer, options, last) = log_with_large_segment(&disk);
    put_and_maintain(&mut writer, last + 1, 5 << 20);
    assert_eq!((spare_mib(&disk), writer.spare_segments()), (12, 0));

    put_and_maintain(&mut writer, last + 2, 11 << 20);
    assert_eq!((writer.capacity(true), spare_mib(&disk)), (12 << 20, 16));
    put_and_maintain(&mut writer, last + 3, 100);
    disk.crash(CrashKind::PowerLoss);
    disk.restart();
    assert_eq!(open_with(&disk, &options).unwrap().2, Vec::from_iter(1..=last + 3));
}

#[test]
fn step_of_a_spare_may_overlap_a_rotation_or_fail() {
    let disk = SimDisk::new(1);
    let (mut writer, options, last) = log_with_large_segment(&disk);
    writer.append(RecordKind::Data, last + 1, 0, &vec![7; 5 << 20]);
    writer.sync_blocking().unwrap();
    let step = writer.maintenance().unwrap();
    writer.append(RecordKind::Data, last + 2, 0, &vec![7; 11 << 20]);
    writer.sync_blocking().unwrap();
    writer.maintenance_done(step.run()).unwrap();
    assert_eq!(spare_mib(&disk), 12);

    disk.set_capacity(Some(disk.used_bytes() + (19 << 20)));
    let step = writer.maintenance().unwrap();
    assert!(matches!(writer.maintenance_done(step.run()), Err(WalError::DiskFull { .. })));
    assert_eq!(spare_mib(&disk), 0);

    disk.set_capacity(None);
    writer.retry_maintenance();
    maintain_all(&mut writer);
    assert_eq!((spare_mib(&disk), writer.spare_segments()), (16, 1));
    disk.crash(CrashKind::PowerLoss);
    disk.restart();
    assert_eq!(open_with(&disk, &options).unwrap().2, Vec::from_iter(1..=last + 2));
}

#[test]
fn spares_are_given_up_when_nobody_writes() {
    let (disk, mut writer) = new_log(1);
    put_and_sync(&mut writer, 1..=60);
    release_all(&mut writer);
    let files = || disk.list("/log".as_ref()).unwrap().len();
    assert_eq!((writer.spare_segments(), files()), (small_options().max_spares, 3));
    let job = writer.shed_spares().unwrap();
    writer.maintenance_done(job.run()).unwrap();
    assert_eq!((writer.spare_segments(), files(), writer.shed_spares().is_none()), (0, 1, true));
    let job = writer.maintenance().expect("the reserve");
    writer.maintenance_done(job.run()).unwrap();
    let mut next = 61;
    let segments = writer.segments();
    while writer.written_to.offset() < writer.half_bytes() {
        assert!(writer.maintenance().is_none(), "there is time");
        put_and_sync(&mut writer, next..=next);
        next += 1;
    }
    assert!(writer.maintenance().is_some() && writer.segments() == segments, "in time");
    put_and_sync(&mut writer, next..=90);
    drop(writer);
    assert!(open_log(&disk).unwrap().2.ends_with(&[89, 90]));
}

#[test]
fn there_are_no_spares_while_they_are_not_allowed() {
    let (disk, mut writer) = new_log(1);
    for _ in 0..2 {
        maintain_once(&mut writer);
    }
    let before = disk.used_bytes();
    let job = writer.allow_spares(None).expect("there is one");
    writer.maintenance_done(job.run()).unwrap();
    assert!(writer.spare_segments() == 0 && disk.used_bytes() < before);
    put_and_sync(&mut writer, 1..=60);
    release_all(&mut writer);
    assert!(writer.spare_segments() == 0 && writer.maintenance().is_none());
    let bytes = small_options().segment_bytes;
    assert!(writer.allow_spares(Some(bytes - 1)).is_none() && writer.maintenance().is_none());
    assert!(writer.allow_spares(Some(bytes)).is_none());
    maintain_once(&mut writer);
    assert_eq!(writer.spare_segments(), 1);
}

#[test]
fn a_spare_that_was_given_up_is_made_again_when_the_segment_is_half_full() {
    let (_, mut writer) = new_log(1);
    let job = writer.maintenance().expect("the reserve");
    writer.maintenance_done(job.run()).unwrap();
    assert!(writer.shed_spares().is_none() && writer.maintenance().is_none());
    let half = 512 - SEGMENT_HEADER_BYTES - 2 * RECORD_HEADER_BYTES;
    writer.append(RecordKind::Data, 1, 0, &vec![1; half]);
    writer.sync_blocking().unwrap();
    assert_eq!(writer.written_to().offset(), 512);
    assert!(writer.maintenance().is_some());
}

#[test]
fn a_segment_has_space_for_the_group_that_closes_it() {
    let space = 1024 - SEGMENT_HEADER_BYTES - 3 * RECORD_HEADER_BYTES;
    for (payload, segments) in [(space, 1), (space + 8, 2)] {
        let (disk, mut writer) = new_log(1);
        writer.append(RecordKind::Data, 1, 0, &vec![1; payload]);
        writer.close_blocking().unwrap();
        assert_eq!(writer.segments(), segments);
        assert_eq!(disk.read_file(segment(segments as u64)).unwrap().len(), 1024);
    }
    // One that is not filled with zeros ends with that group.
    let disk = SimDisk::new(1);
    let options = Options { preallocate: false, ..small_options() };
    let (mut writer, ..) = open_with(&disk, &options).unwrap();
    put(&mut writer, 1);
    writer.close_blocking().unwrap();
    let file = disk.read_file(segment(1)).unwrap();
    assert_eq!(file.len() as u64, writer.written_to().offset());
}

#[test]
fn a_segment_behind_one_that_is_synced_waits_for_no_sync_of_that() {
    let (disk, mut writer) = new_log(1);
    put_and_sync(&mut writer, 1..=1);
    disk.fail_next_sync("0000000000000001.wal");
    writer.append(RecordKind::Data, 2, 0, &[2; 2000]);
    writer.sync_blocking().unwrap();
    assert_eq!(writer.segments(), 2);
}

#[test]
fn a_segment_that_cannot_be_removed_is_released_again_later() {
    let disk = SimDisk::new(1);
    let options = Options { max_spares: 0, ..small_options() };
    let (mut writer, ..) = open_with(&disk, &options).unwrap();
    put_and_sync(&mut writer, 1..=60);
    let segments = writer.segments();
    let on = FailOn::Matching { op: Some(OpKind::Remove), path: String::new(), nth: 1 };
    disk.fail(FailPoint { on, error: FailKind::Eio, forever: false });
    let job = writer.release_below(u64::MAX).unwrap();
    let error = writer.maintenance_done(job.run()).unwrap_err();
    assert!(!error.is_retryable() && writer.check().is_ok(), "{error}");
    assert_eq!(writer.segments(), segments - 1);
    assert!(open_log(&disk.fork(1)).is_ok(), "there is no gap");
    release_all(&mut writer);
    assert_eq!(writer.segments(), 1);
}

/// A release of the log continues if one of its segments is missing.
#[test]
fn a_segment_that_somebody_removed_holds_up_no_release() {
    for max_spares in [0, 2] {
        let disk = SimDisk::new(1);
        let options = Options { max_spares, ..small_options() };
        let (mut writer, ..) = open_with(&disk, &options).unwrap();
        put_and_sync(&mut writer, 1..=60);
        disk.remove(&segment(1)).unwrap();
        release_all(&mut writer);
        assert_eq!(writer.segments(), 1);
        let spares = names(&disk).iter().filter(|name| name.ends_with(".spare")).count();
        assert_eq!(writer.spare_segments(), spares);
    }
}

#[test]
fn a_single_file_log_is_created_durably_appended_and_scanned() {
    let disk = SimDisk::new(1);
    let path = Path::new("/log/0000000000000009.manifest");
    disk.create_dir_all("/log".as_ref()).unwrap();
    let first: &[(RecordKind, u64, u64, &[u8])] = &[(RecordKind::Data, 1, 0, b"full edit")];
    let mut writer = SegmentWriter::create(&disk, path, LogKind::Manifest, 9, first).unwrap();
    disk.sync_dir("/log".as_ref()).unwrap();
    for index in 2..=5 {
        writer.append(RecordKind::Data, index, 0, b"edit");
        writer.commit().unwrap();
    }
    assert_eq!(writer.durable_bytes(), disk.read_file(path).unwrap().len() as u64);
    disk.fail_next_sync("manifest");
    writer.append(RecordKind::Data, 6, 0, b"edit");
    assert!(writer.commit().is_err());
    assert!(matches!(writer.commit(), Err(WalError::Poisoned { .. })), "a failed sync is for good");
    disk.crash(CrashKind::PowerLoss);
    disk.restart();
    let scan_it = |disk: &SimDisk| {
        let file = disk.open(path, OpenMode::Read).unwrap();
        let mut found = Vec::new();
        let end = scan(&mut SegmentReader::open(file, Some(LogKind::Manifest))?, &mut |r| {
            if r.kind == RecordKind::Data {
                found.push(r.index);
            }
            Ok(())
        })?;
        end.check(path).map(|()| found)
    };
    assert_eq!(scan_it(&disk).unwrap(), [1, 2, 3, 4, 5]);
    disk.flip(path, 110, 1);
    assert!(scan_it(&disk).unwrap_err().is_corruption());
}

/// The bytes of the ```hex block in `proto-spec/wal.md`: an offset, then eight bytes a line.
fn example_of_the_spec() -> Vec<u8> {
    let spec = include_str!("../../proto-spec/wal.md");
    let block = spec.split("```hex").nth(1).and_then(|rest| rest.split("```").next()).unwrap();
    let rows = block.lines().filter(|line| !line.is_empty());
    rows.flat_map(|row| {
        row.split_whitespace().skip(1).take(8).map(|byte| u8::from_str_radix(byte, 16).unwrap())
    })
    .collect()
}

#[test]
fn the_worked_example_of_the_spec_is_what_is_written() {
    let disk = SimDisk::new(1);
    let options = Options { preallocate: false, ..small_options() };
    let (mut writer, ..) = open_with(&disk, &options).unwrap();
    for index in 1..=2 {
        let mut batch = beachdb_base::batch::WriteBatch::new();
        batch.put(format!("k{index}").as_bytes(), format!("v{index}").as_bytes()).unwrap();
        writer.append(RecordKind::Data, index, 0, batch.as_bytes());
        writer.sync_blocking().unwrap();
    }
    assert_eq!(disk.read_file(segment(1)).unwrap(), example_of_the_spec());
}

/// `cargo test --release -p beachdb-wal --lib measure_rate -- --ignored --nocapture`: appends of
/// 130 bytes (a put of a 16-byte key and a 72-byte value in its batch) in groups, written and
/// synced on the real disk.
#[test]
#[ignore = "a measurement"]
fn measure_rate() {
    use beachdb_env::Clock;
    let clock = beachdb_env::os::OsClock::new();
    let dir = tempfile::tempdir().unwrap();
    let disk: Arc<dyn Disk> = Arc::new(beachdb_env::os::OsDisk::new());
    let payload = [7u8; 130];
    for (group, groups) in [(1, 2_000), (64, 2_000), (256, 2_000), (1024, 1_000), (8192, 200)] {
        let options = Options::new(LogKind::Wal, dir.path().join(group.to_string()));
        let (mut writer, _) = open(&disk, options, &mut |_| Ok(())).unwrap();
        for _ in 0..2 {
            maintain_once(&mut writer);
        }
        let mut on_loop = 0;
        let started = clock.now();
        for _ in 0..groups {
            let before = clock.now();
            for _ in 0..group {
                writer.append(RecordKind::Data, 1, 0, &payload);
            }
            let job = writer.next_group().unwrap();
            on_loop += clock.now().0 - before.0;
            writer.group_done(job.run()).unwrap();
        }
        let total = clock.now().0 - started.0;
        let n = group * groups;
        println!(
            "groups of {group:5}: {:8.0} appends/s, {:6.0} us a group, {:4.0} ns an append on the loop",
            n as f64 * 1e9 / total as f64,
            total as f64 / 1e3 / groups as f64,
            on_loop as f64 / n as f64
        );
    }
}

#[test]
fn file_names_round_trip_and_others_are_ignored() {
    for kind in LogKind::ALL {
        assert_eq!(kind.parse_file_name(&kind.file_name(0x1f)), Some(0x1f));
        assert_eq!(LogKind::from_magic(kind.magic()), Some(kind));
    }
    for name in
        ["1.wal", "000000000000001F.wal", "+00000000000001f.wal", "000000000000001f.rlog", ".wal"]
    {
        assert_eq!(LogKind::Wal.parse_file_name(name), None, "{name}");
    }
}

proptest! {
    /// Whatever a file holds behind a valid header, reading it ends in an answer.
    #[test]
    fn arbitrary_and_mutated_bytes_never_panic(
        noise in proptest::collection::vec(any::<u8>(), 0..600),
        mutations in proptest::collection::vec((any::<u16>(), any::<u8>()), 0..6),
        valid in any::<bool>(),
    ) {
        let (disk, mut writer) = new_log(1);
        put_and_sync(&mut writer, 1..=6);
        let mut bytes = disk.read_file(segment(1)).unwrap();
        if !valid {
            bytes.truncate(SEGMENT_HEADER_BYTES);
            bytes.extend_from_slice(&noise);
        }
        for (at, byte) in mutations {
            let at = at as usize % bytes.len();
            bytes[at] = byte;
        }
        disk.write_file(segment(1), &bytes);
        if let Ok((_, report, found)) = open_log(&disk) {
            prop_assert!(found.len() <= 6, "{report}");
        }
    }
}

/// Whether no write was in progress when the log's process ended.
fn was_clean(report: &RecoveryReport) -> bool {
    report.cut.as_ref().is_none_or(|cut| cut.recycled) && report.copied_records == 0
}
