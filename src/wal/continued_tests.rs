//! Recovery of segments that continue an older one before the end of its records. Earlier releases
//! wrote them, so that a write without a sync did not wait for one when its segment was full.
//! `proto-spec/wal.md` describes them.

use super::segment::new_group;
use super::tests::{open_log, segment, shared};
use super::*;
use beachdb_env::sim::{CrashKind, SimDisk};
use beachdb_env::{Disk, OpenMode};

/// The length of a group with one record of data.
const GROUP_BYTES: u64 = 104;
/// Segment 2 continues segment 1 here, after seven groups. Everything before this is durable.
const CONTINUES: u64 = 64 + 7 * GROUP_BYTES;

/// A segment with one group for each index: its watermark, and one record of data.
fn segment_with(header: SegmentHeader, groups: &[(u64, LogPos)]) -> Vec<u8> {
    let mut bytes = header.encode().to_vec();
    for &(index, watermark) in groups {
        let mut group = new_group();
        format::put_record(&mut group, RecordKind::Data, index, 0, &[index as u8; 40]);
        format::set_watermark(&mut group, watermark);
        format::seal(&mut group, LogPos::new(header.id, bytes.len() as u64));
        bytes.extend_from_slice(&group);
    }
    bytes.resize(bytes.len().max(1024), 0);
    bytes
}

/// Segment 1 with the records 1 to 9, of which the last two do not count.
fn old_segment() -> Vec<u8> {
    let header = SegmentHeader {
        kind: LogKind::Wal,
        id: 1,
        first_index: 0,
        continues: LogPos::ZERO,
        born_durable_to: 64,
        recycled_from: 0,
    };
    let groups: Vec<_> = (1..=9).map(|index| (index, LogPos::new(1, 64))).collect();
    segment_with(header, &groups)
}

/// Segment 2 with copies of the records 8 and 9, and two more.
fn new_segment() -> Vec<u8> {
    let continues = LogPos::new(1, CONTINUES);
    let header = SegmentHeader {
        kind: LogKind::Wal,
        id: 2,
        first_index: 8,
        continues,
        born_durable_to: 64,
        recycled_from: 0,
    };
    // The copies have the watermarks that they had in segment 1.
    let copied = LogPos::new(1, 64);
    segment_with(header, &[(8, copied), (9, copied), (10, continues), (11, LogPos::new(2, 64))])
}

/// Both segments; nothing in segment 2 after its header is synced, nor is its name.
fn unsynced_log(seed: u64) -> SimDisk {
    let disk = SimDisk::new(seed);
    disk.create_dir_all("/log".as_ref()).unwrap();
    disk.write_file(segment(1), &old_segment());
    let name = "/log/0000000000000001.spare".as_ref();
    let content = new_segment();
    let mut start = content.clone();
    start[64..].fill(0);
    disk.write_file(name, &start);
    disk.open(name, OpenMode::ReadWrite).unwrap().write_at(64, &content[64..]).unwrap();
    disk.rename(name, &segment(2)).unwrap();
    disk
}

#[test]
fn continued_segment_is_read_up_to_where_the_next_one_begins() {
    let disk = unsynced_log(1);
    let mut check = LogCheck::new(shared(&disk), LogKind::Wal, "/log".into(), 0).unwrap();
    let mut found = Vec::new();
    while !check.step(1 << 20).unwrap() {}
    assert_eq!(check.segments, 2);
    let options = Options::new(LogKind::Wal, "/log");
    read(&shared(&disk), &options, &mut |record| {
        found.push(record.index);
        Ok(())
    })
    .unwrap();
    let all: Vec<u64> = (1..=11).collect();
    assert_eq!(found, all);
    let (writer, report, found) = open_log(&disk).unwrap();
    assert_eq!((report.records, found, writer.next_index()), (11, all.clone(), 12));
    drop(writer);
    assert_eq!(open_log(&disk).unwrap().2, all, "the second time");
}

#[test]
fn continued_segment_may_be_damaged_only_where_it_does_not_count() {
    let disk = unsynced_log(1);
    disk.flip(segment(1), CONTINUES + 50, 1);
    assert_eq!(open_log(&disk.fork(1)).unwrap().2, (1..=11).collect::<Vec<_>>());
    disk.flip(segment(1), CONTINUES - 50, 1);
    assert!(open_log(&disk).unwrap_err().is_corruption());
}

#[test]
fn continued_segment_loses_a_suffix_when_the_power_fails() {
    let mut lengths = std::collections::BTreeSet::new();
    for seed in 0..200 {
        let disk = unsynced_log(seed);
        disk.crash(CrashKind::PowerLoss);
        disk.restart();
        let found = open_log(&disk).unwrap().2;
        assert_eq!(found, (1..=found.len() as u64).collect::<Vec<_>>(), "seed {seed}");
        lengths.insert(found.len());
    }
    // With segment 2 its copies may be lost. Without its name segment 1 counts as a whole.
    assert!(lengths.first() == Some(&7) && lengths.contains(&9), "{lengths:?}");
    assert!(lengths.last() == Some(&11), "{lengths:?}");
}

/// The process dies before the directory is synced, and the power fails while the log is opened
/// again.
#[test]
fn continued_segment_survives_a_power_loss_at_every_change_of_a_recovery() {
    for seed in 0..30 {
        let disk = unsynced_log(seed);
        disk.crash(CrashKind::Process);
        disk.restart();
        let from = disk.op_count();
        let whole = disk.fork(seed);
        open_log(&whole).unwrap();
        for change in from..=whole.op_count() {
            let disk = disk.fork(seed ^ change);
            disk.crash_at(change);
            let at_least = if open_log(&disk).is_ok() { 11 } else { 7 };
            disk.crash(CrashKind::PowerLoss);
            disk.restart();
            let context = format!("seed {seed}, change {change} from {from}");
            let found = open_log(&disk).unwrap_or_else(|e| panic!("{context}: {e}")).2;
            assert_eq!(found, (1..=found.len() as u64).collect::<Vec<_>>(), "{context}");
            assert!(found.len() >= at_least, "{context}: {found:?}");
        }
    }
}
