//! How far the log is committed, over restarts and crashes on the simulated disk.

use super::tests::{DIR, Host, entry};
use super::*;
use beachdb_env::sim::{CrashKind, FailKind, FailOn, FailPoint};

/// The syncs so far.
fn syncs(host: &Host) -> usize {
    host.sim.disk.trace().iter().filter(|op| op.contains(" Sync ")).count()
}

/// Time passes until the log records without a group of entries how far it is committed.
fn rest(host: &Host, log: &mut RaftLog) {
    host.sim.clock.advance_to(host.env.clock.now().plus(COMMIT_RECORD_DELAY_NS));
    host.pump(log).unwrap();
}

fn committed(log: &RaftLog) -> Option<u64> {
    log.committed().map(|index| index.0)
}

#[test]
fn commit_is_recorded_with_the_next_group() {
    let (mut host, mut log) = Host::with_log(1);
    assert_eq!(committed(&log), Some(0), "an empty log");
    host.append(&mut log, 1..=5, 1);
    log.applied_to(LogIndex(5));
    let before = syncs(&host);
    host.append(&mut log, 6..=8, 1);
    assert_eq!(syncs(&host), before + 1, "one sync for the entries and the record");
    let host = host.crashed(CrashKind::PowerLoss);
    assert_eq!(committed(&host.open().unwrap().0), Some(5), "the last three are not known to be");
}

#[test]
fn commit_of_the_last_group_is_recorded_without_a_sync() {
    let (mut host, mut log) = Host::with_log(1);
    host.append(&mut log, 1..=5, 1);
    log.applied_to(LogIndex(5));
    let before = syncs(&host);
    rest(&host, &mut log);
    assert_eq!(syncs(&host), before);
    let written = host.sim.disk.op_count();
    rest(&host, &mut log);
    assert_eq!(host.sim.disk.op_count(), written, "nothing new to say");
    let host = host.crashed(CrashKind::Process);
    assert_eq!(committed(&host.open().unwrap().0), Some(5));
    let host = host.crashed(CrashKind::PowerLoss);
    assert_eq!(committed(&host.open().unwrap().0), Some(5), "an open makes durable what it shows");
}

#[test]
fn commit_is_recorded_by_a_clean_close() {
    let (mut host, mut log) = Host::with_log(1);
    host.append(&mut log, 1..=5, 1);
    log.applied_to(LogIndex(5));
    log.close();
    host.pump(&mut log).unwrap();
    let host = host.crashed(CrashKind::PowerLoss);
    let (log, recovery) = host.open().unwrap();
    assert!(
        recovery.report.cut.is_none() && recovery.report.copied_records == 0,
        "{}",
        recovery.report
    );
    assert_eq!(committed(&log), Some(5));
}

/// What software without the record does: it appends entries, and carries the record on as it is.
#[test]
fn commit_is_unknown_behind_entries_of_older_software() {
    let (mut host, mut log) = Host::with_log(1);
    host.append(&mut log, 1..=5, 1);
    log.applied_to(LogIndex(5));
    log.close();
    host.pump(&mut log).unwrap();
    drop(log);
    let options = Options { segment_bytes: 2048, ..Options::new(LogKind::RaftLog, DIR) };
    let (mut older, _) = beachdb_wal::open(&host.env.disk, options, &mut |_| Ok(())).unwrap();
    for index in 6..=90 {
        older.append(RecordKind::Data, index, 1, &entry(index, 1).payload);
        older.sync_blocking().unwrap();
    }
    older.close_blocking().unwrap();
    assert!(older.segments() > 1, "the record is in a new segment, too");
    drop(older);
    let (mut log, recovery) = host.open().unwrap();
    assert_eq!((recovery.last.0, committed(&log)), (LogIndex(90), None));
    // It stays unknown over a restart, until as much is applied.
    host.append(&mut log, 91..=92, 1);
    log.applied_to(LogIndex(50));
    host.append(&mut log, 93..=93, 1);
    let mut host = host.crashed(CrashKind::Process);
    let (mut log, _) = host.open().unwrap();
    assert_eq!(committed(&log), None);
    log.applied_to(LogIndex(93));
    host.append(&mut log, 94..=94, 1);
    let host = host.crashed(CrashKind::PowerLoss);
    assert_eq!(committed(&host.open().unwrap().0), Some(93));
}

/// A crash, or a failed write or sync, at every operation of a life: a restart never takes for
/// committed what was not applied before, and what it takes for committed is in the log.
#[test]
fn commit_is_never_recorded_too_high() {
    // Appends, applies, truncates what is not applied, and releases; what was applied at the crash.
    let life = |host: &mut Host| {
        let mut applied = 0;
        let mut last = 0;
        let Ok((mut log, _)) = host.open() else { return (applied, last) };
        for step in 1..=12_u64 {
            let term = 1 + step / 3;
            let truncate_from = (step % 3 == 0 && last > applied).then_some(LogIndex(applied + 1));
            if truncate_from.is_some() {
                last = applied;
            }
            let entries = (last + 1..=last + step).map(|i| entry(i, term)).collect();
            log.submit(Persist { truncate_from, entries, ..host.persist() });
            last += step;
            if host.pump(&mut log).is_err() {
                return (applied, last);
            }
            if step % 2 == 0 {
                applied = last - step / 2;
                log.applied_to(LogIndex(applied));
            }
            host.sim.clock.advance_to(host.env.clock.now().plus(COMMIT_RECORD_DELAY_NS));
            if host.pump(&mut log).is_err() {
                return (applied, last);
            }
        }
        log.close();
        host.pump(&mut log).ok();
        (applied, last)
    };
    let mut whole = Host::new(1);
    assert!(life(&mut whole).0 > 40);
    let ops = whole.sim.disk.op_count();
    let mut known = 0;
    for op in 0..ops {
        for fault in [None, Some(CrashKind::Process), Some(CrashKind::PowerLoss)] {
            let mut host = Host::new(1);
            match fault {
                Some(_) => host.sim.disk.crash_at(op),
                None => {
                    let on = FailOn::Change(op);
                    host.sim.disk.fail(FailPoint { on, error: FailKind::Eio, forever: false });
                }
            }
            let (applied, _) = life(&mut host);
            let host = host.crashed(fault.unwrap_or(CrashKind::PowerLoss));
            let (log, recovery) = host.open().unwrap_or_else(|e| panic!("{op} {fault:?}: {e}"));
            let Some(to) = committed(&log) else { continue };
            assert!(to <= applied, "{op} {fault:?}: {to} is committed, {applied} was applied");
            assert!(to <= recovery.last.0.0, "{op} {fault:?}");
            known += u64::from(to > 0);
        }
    }
    assert!(known > ops, "the record is seldom there: {known} of {}", 3 * ops);
}
