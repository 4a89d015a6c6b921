//! A Raft log that was cut short is refused, and no other log is.

use super::tests::{put_and_sync, shared};
use super::*;
use beachdb_env::sim::{CrashKind, FailKind, FailOn, FailPoint, OpKind, SimDisk};
use beachdb_env::{Disk, OpenMode};

fn options() -> Options {
    Options { segment_bytes: 8192, ..Options::new(LogKind::RaftLog, "/log") }
}

fn segment(id: u64) -> PathBuf {
    options().dir.join(LogKind::RaftLog.file_name(id))
}

fn open_log(disk: &SimDisk) -> Result<Writer, WalError> {
    Ok(open(&shared(disk), options(), &mut |_| Ok(()))?.0)
}

/// A log with the entries from 1 to `last`, each in its own group.
fn log_with(last: u64) -> (SimDisk, Writer) {
    let disk = SimDisk::new(1);
    let mut writer = open_log(&disk).unwrap();
    put_and_sync(&mut writer, 1..=last);
    (disk, writer)
}

fn cut(disk: &SimDisk, id: u64, length: u64) -> SimDisk {
    let copy = disk.fork(length);
    copy.open(&segment(id), OpenMode::ReadWrite).unwrap().set_len(length).unwrap();
    copy
}

fn clean_ends(disk: &SimDisk) -> Vec<String> {
    let names = disk.list(&options().dir).unwrap().into_iter().map(|entry| entry.name);
    names.filter(|name| name.ends_with(".end")).collect()
}

fn verify(disk: &SimDisk) -> Result<(), WalError> {
    let mut check = LogCheck::new(shared(disk), LogKind::RaftLog, options().dir, 0)?;
    while !check.step(1024)? {}
    Ok(())
}

fn assert_refused(disk: &SimDisk, context: &str) {
    let files = disk.list(&options().dir).unwrap();
    let read = read(&shared(disk), &options(), &mut |_| Ok(())).map(drop);
    for result in [open_log(disk).map(drop), read, verify(disk)] {
        let error = result.expect_err(context);
        let text = error.to_string();
        assert!(error.is_corruption() && text.contains("cut short"), "{context}: {text}");
    }
    assert_eq!(disk.list(&options().dir).unwrap(), files, "{context}");
}

fn assert_complete(disk: &SimDisk, last: u64, context: &str) {
    verify(disk).expect(context);
    assert_eq!(open_log(disk).expect(context).next_index(), last + 1, "{context}");
}

/// Rewrites the header of segment `id` as a release without filled lengths has written it.
fn as_released(disk: &SimDisk, id: u64) {
    let mut bytes = disk.read_file(segment(id)).unwrap();
    let header = SegmentHeader::decode(&bytes, None, &segment(id)).unwrap();
    bytes[..SEGMENT_HEADER_BYTES].copy_from_slice(&header.encode());
    disk.write_file(segment(id), &bytes);
}

/// Guarantee: C3
#[test]
fn every_cut_is_refused_unless_it_provably_took_no_record() {
    for is_closed in [false, true] {
        let (disk, mut writer) = log_with(5);
        let mut harmless_from = writer.written_to().offset();
        if is_closed {
            writer.close_blocking().unwrap();
        } else {
            harmless_from += RECORD_HEADER_BYTES as u64;
        }
        for length in 0..harmless_from + 100 {
            let context = format!("closed {is_closed}, length {length}");
            if length < harmless_from {
                assert_refused(&cut(&disk, 1, length), &context);
            } else {
                assert_complete(&cut(&disk, 1, length), 5, &context);
            }
        }
    }
}

#[test]
fn cuts_are_refused_in_new_spare_and_recycled_segments() {
    let (disk, mut writer) = log_with(1);
    for index in 2..400 {
        put_and_sync(&mut writer, index..=index);
        let group = writer.last_group.unwrap();
        assert_refused(&cut(&disk, group.segment(), group.offset()), &format!("entry {index}"));
        if index > 100
            && let Some(job) = writer.release_below(index).or_else(|| writer.maintenance())
        {
            writer.maintenance_done(job.run()).unwrap();
        }
    }
    let chain = recovery::Chain::read(&disk, LogKind::RaftLog, &options().dir, 0).unwrap();
    assert_ne!(chain.segments.last().unwrap().header.recycled_from, 0);
}

#[test]
fn clean_end_shows_missing_segments_and_zeroed_records() {
    let (disk, mut writer) = log_with(200);
    writer.close_blocking().unwrap();
    let end = writer.written_to();
    assert!(end.segment() > 2);
    assert!(clean_ends(&disk)[0] < LogKind::RaftLog.file_name(1), "a copy takes it first");

    let zeroed = cut(&disk, end.segment(), end.offset() - 500);
    assert_refused(&cut(&zeroed, end.segment(), 8192), "zeros after a part of the records");
    for id in (2..=end.segment()).rev() {
        disk.remove(&segment(id)).unwrap();
        assert_refused(&disk, &format!("without segment {id}"));
    }
}

#[test]
fn full_disk_closes_opens_and_shows_a_cut_of_its_unfilled_segment() {
    let (disk, mut writer) = log_with(3);
    disk.set_capacity(Some(disk.used_bytes()));
    writer.close_blocking().unwrap();
    assert_eq!(clean_ends(&disk).len(), 1);

    let mut writer = open_log(&disk).unwrap();
    put_and_sync(&mut writer, 4..=6);
    let last = writer.last_group.unwrap();
    assert_eq!(disk.read_file(segment(2)).unwrap().len() as u64, writer.written_to().offset());
    let killed = disk.fork(1);
    killed.set_capacity(None);
    assert_complete(&killed, 6, "the file is short by design");

    writer.close_blocking().unwrap();
    assert_refused(&cut(&disk, 2, last.offset()), "only the clean end shows it");
}

#[test]
fn close_succeeds_without_the_clean_end() {
    for error in [FailKind::Enospc, FailKind::Eio] {
        let (disk, mut writer) = log_with(3);
        let on = FailOn::Matching { op: Some(OpKind::Create), path: ".end".into(), nth: 0 };
        disk.fail(FailPoint { on, error, forever: false });
        writer.close_blocking().unwrap();
        assert!(clean_ends(&disk).is_empty());
        assert_complete(&disk, 3, "no clean end");
    }
}

/// An open on a full disk shortens the newest segment before it creates the next one.
#[test]
fn no_crash_of_a_close_or_an_open_looks_like_a_cut() {
    for (is_full, is_closed) in [(false, true), (true, true), (true, false)] {
        let run = |crash_after: u64| {
            let (disk, mut writer) = log_with(3);
            if !is_closed {
                // A torn record follows the last group.
                let mut torn = Vec::new();
                format::put_record(&mut torn, RecordKind::Data, 4, 0, &[4; 100]);
                let file = disk.open(&segment(1), OpenMode::ReadWrite).unwrap();
                file.write_at(writer.written_to().offset(), &torn).unwrap();
                file.sync_data().unwrap();
            }
            if is_full {
                disk.set_capacity(Some(disk.used_bytes()));
            }
            disk.crash_at(disk.op_count() + crash_after);
            let closed = if is_closed { writer.close_blocking() } else { Ok(()) };
            let is_open = closed.and_then(|()| open_log(&disk)).is_ok();
            (disk, is_open)
        };
        for crash_after in 0.. {
            let (disk, is_open) = run(crash_after);
            for (seed, kind) in (0..8).zip([CrashKind::Process, CrashKind::PowerLoss].repeat(4)) {
                let disk = disk.fork(seed);
                disk.crash(kind);
                disk.restart();
                disk.set_capacity(None);
                let context = format!("full {is_full}, change {crash_after}, {kind:?}");
                assert!(!is_open || clean_ends(&disk).is_empty(), "{context}: not removed");
                assert_complete(&disk, 3, &context);
            }
            if is_open {
                break;
            }
            assert!(crash_after < 100, "the log never opens");
        }
    }
}

#[test]
fn short_segment_of_an_earlier_release_opens() {
    let (disk, writer) = log_with(3);
    as_released(&disk, 1);
    assert_complete(&cut(&disk, 1, writer.written_to().offset()), 3, "it was never filled");
}

/// The earlier release may have continued this log, or begun a shorter one in its directory.
#[test]
fn clean_end_that_a_downgrade_has_left_is_ignored_and_removed() {
    for stale in [LogPos::new(1, 64), LogPos::new(1, 4000), LogPos::new(9, 64)] {
        let (disk, _) = log_with(3);
        as_released(&disk, 1);
        disk.write_file(format!("/log/0000000000000000-{:016x}.end", stale.0), &[]);
        assert_complete(&disk, 3, &stale.to_string());
        assert!(clean_ends(&disk).is_empty());
    }
}

#[test]
fn remains_of_a_cut_log_open_but_other_damage_does_not() {
    let (disk, mut writer) = log_with(5);
    let last = writer.last_group.unwrap().offset();
    writer.close_blocking().unwrap();

    let short = cut(&disk, 1, last + 40);
    let accepting = Options { accepts_cut: true, ..options() };
    let contents = read(&shared(&short), &accepting, &mut |_| Ok(())).unwrap();
    let was_cut = contents.was_cut;
    assert_eq!((contents.next_index, was_cut), (5, true));
    open(&shared(&short), accepting.clone(), &mut |_| Ok(())).unwrap();
    assert_complete(&short, 4, "the loss was accepted");

    disk.flip(segment(1), 130, 1);
    let error = open(&shared(&disk), accepting, &mut |_| Ok(())).unwrap_err();
    assert!(error.to_string().contains("synced data has changed"), "{error}");
}
