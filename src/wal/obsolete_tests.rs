//! Logs that were copied in two passes.

use super::tests::{new_log, open_log, put_and_sync, segment, shared, small_options};
use super::*;
use beachdb_env::Disk;
use beachdb_env::sim::SimDisk;

const LAST: u64 = 100;

fn files(disk: &SimDisk) -> Vec<(PathBuf, Vec<u8>)> {
    (1..99).filter_map(|id| Some((segment(id), disk.read_file(segment(id))?))).collect()
}

/// A log that is released below `needed_from`, with the segments that it had after `first_pass`.
fn copied(first_pass: u64, needed_from: u64) -> SimDisk {
    let (disk, mut writer) = new_log(1);
    put_and_sync(&mut writer, 1..=first_pass);
    let early = files(&disk);
    put_and_sync(&mut writer, first_pass + 1..=LAST);
    let release = writer.release_below(needed_from).unwrap();
    writer.maintenance_done(release.run()).unwrap();

    for (path, bytes) in early {
        if disk.read_file(&path).is_none() {
            disk.write_file(path, &bytes);
        }
    }
    disk
}

fn assert_opens(disk: &SimDisk, needed_from: u64) {
    let options = small_options();
    let mut check =
        LogCheck::new(shared(disk), options.kind, options.dir.clone(), needed_from).unwrap();
    while !check.step(u64::MAX).unwrap() {}
    let options = Options { needed_from, ..options };
    let contents = read(&shared(disk), &options, &mut |_| Ok(())).unwrap();
    assert_eq!(contents.next_index, LAST + 1);
    open(&shared(disk), options, &mut |_| Ok(())).unwrap();

    // The obsolete files are gone, so a reader that needs everything accepts the log too.
    let (.., indexes) = open_log(disk).unwrap();
    assert!(indexes.ends_with(&Vec::from_iter(needed_from..=LAST)), "{indexes:?}");
}

fn assert_gap(disk: &SimDisk, needed_from: u64) {
    let before = files(disk);
    let opened = open(&shared(disk), Options { needed_from, ..small_options() }, &mut |_| Ok(()));
    assert!(matches!(opened, Err(WalError::MissingSegment { .. })));
    assert_eq!(files(disk), before);
}

#[test]
fn copy_opens_whenever_its_first_pass_ran() {
    let (mut gaps, mut short_segments) = (0, 0);
    for first_pass in 1..LAST {
        let disk = copied(first_pass, 80);
        match read(&shared(&disk), &small_options(), &mut |_| Ok(())) {
            Err(WalError::MissingSegment { .. }) => gaps += 1,
            Err(_) => short_segments += 1,
            Ok(_) => {}
        }
        assert_opens(&disk, 80);
    }
    assert!(gaps > 0 && short_segments > 0, "{gaps} {short_segments}");
}

#[test]
fn obsolete_segment_may_be_empty_or_recycled() {
    let disk = copied(1, 80);
    let (_, newest) = files(&disk).pop().unwrap();
    disk.write_file(segment(1), &[]);
    disk.write_file(segment(2), &newest);
    assert_opens(&disk, 80);
}

#[test]
fn gap_is_damage_if_one_needed_record_was_in_it() {
    let disk = copied(1, 80);
    let chain = recovery::Chain::read(&disk, LogKind::Wal, "/log".as_ref(), 80).unwrap();
    disk.remove(&chain.segments[0].path).unwrap();
    let first_left = chain.segments[1].header.first_index;
    assert_gap(&disk, first_left - 1);
    assert_opens(&disk, first_left);
}

#[test]
fn foreign_segment_does_not_make_needed_ones_obsolete() {
    let (disk, mut writer) = new_log(1);
    put_and_sync(&mut writer, 200..=203);
    let (path, bytes) = files(&copied(1, 80)).pop().unwrap();
    disk.write_file(path, &bytes);
    assert_gap(&disk, 200);
}
