//! A data directory that was copied twice, without the removal of any file.

use super::*;
use crate::rejoin_tests::running;
use beachdb_wal::LogKind;
use std::path::PathBuf;

fn segment(id: u64) -> PathBuf {
    dir().join("raft").join(LogKind::RaftLog.file_name(id))
}

/// A log that is released up to `baseline`. It still has its first segment, but not its second.
fn with_gap(baseline: u64) -> SimDisk {
    let disk = used();
    let (mut log, _) = RaftLog::open(&env_of(&disk), &dir().join("raft"), SEGMENT_BYTES).unwrap();
    log.applied_to(LogIndex(baseline));
    log.release_to(LogIndex(baseline));
    log.close_blocking().unwrap();
    disk.remove(&segment(2)).unwrap();
    assert!(disk.exists(&segment(1)).unwrap());
    disk
}

#[test]
fn gap_after_the_baseline_is_damage() {
    let disk = with_gap(20);
    let before = files(&disk, &dir().join("raft"));
    let (_, report) = verify_dir(&env_of(&disk), dir()).unwrap();
    assert!(report.faults[0].contains("is missing"), "{report:?}");
    assert!(matches!(open(&disk), Err(OpenError::Damaged { .. })));
    assert!(prepare(&disk, NEW).is_err());
    assert!(files(&disk, &dir().join("raft")) == before);
}

#[test]
fn gap_before_the_baseline_hinders_neither_start_nor_verify_nor_recovery() {
    for recovers in [false, true] {
        let disk = with_gap(50);
        let (_, report) = verify_dir(&env_of(&disk), dir()).unwrap();
        assert!(report.faults.is_empty() && report.segments > 0, "{report:?}");
        if recovers {
            let recovery = prepare(&disk, NEW).unwrap();
            assert!(!recovery.is_log_cut());
            recovery.carry_out().unwrap();
        }

        let mut host = running(&disk);
        host.driver().pass(100);
        assert!(matches!(ask(&mut host, get_request("key60")), Response::Value { .. }));
        assert!(!disk.exists(&segment(1)).unwrap());
    }
}
