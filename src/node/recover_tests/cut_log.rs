//! A single node whose log was cut short is refused, until a recovery accepts the loss.

use super::*;
use crate::rejoin_tests::running;
use beachdb_env::OpenMode;
use beachdb_wal::LogKind;
use beachdb_wal::recovery::Chain;

/// The disk of [`used`], whose sstables have all 60 keys, with 5 more keys in its log only.
fn unflushed() -> SimDisk {
    let disk = used();
    append(&disk, (61..=65).map(|id| put(&format!("key{id}"))).collect());
    disk
}

/// Copies of `base`, with the newest segment cut at `count` places from its start on.
fn cuts(base: SimDisk, count: u64) -> impl Iterator<Item = (u64, SimDisk)> {
    let chain = Chain::read(&base, LogKind::RaftLog, &dir().join("raft"), 0).unwrap();
    let path = chain.segments.last().unwrap().path.clone();
    let end =
        LogImage::read(&env_of(&base), &dir().join("raft")).unwrap().recovery.report.durable_to;
    (0..count).map(move |n| n * end.offset() / count).map(move |length| {
        let disk = base.fork(length);
        let file = disk.open(&path, OpenMode::ReadWrite).unwrap();
        file.set_len(length).and_then(|()| file.sync_data()).unwrap();
        (length, disk)
    })
}

/// How many keys the recovered node has. They are the oldest ones.
fn kept_keys(disk: &SimDisk, context: &str) -> usize {
    let (_, report) = verify_dir(&env_of(disk), dir()).unwrap();
    assert!(report.faults.is_empty(), "{context}: {:?}", report.faults);

    let mut host = running(disk);
    host.driver().pass(100);
    assert!(host.driver().node.is_ready(), "{context}");
    assert!(host.driver().node.last_seq().0 > RECOVERED_SEQ_STEP, "{context}");
    let mut is_there =
        |id| matches!(ask(&mut host, get_request(&format!("key{id:02}"))), Response::Value { .. });
    let found: Vec<u64> = (1..=65).filter(|id| is_there(*id)).collect();
    assert!(found.iter().copied().eq(1..=found.len() as u64), "{context}: {found:?}");
    found.len()
}

/// Guarantee: C3
#[test]
#[ignore = "long"]
fn cut_log_is_refused_and_reported_until_it_is_recovered() {
    let mut kept = Vec::new();
    for (length, disk) in cuts(used(), 8).chain(cuts(unflushed(), 16)) {
        let context = format!("length {length}");
        let before = files(&disk, &dir().join("raft"));
        let error = open(&disk).map(drop).expect_err(&context).to_string();
        assert!(error.contains("beachd recover --force-new-cluster"), "{context}: {error}");
        let (_, report) = verify_dir(&env_of(&disk), dir()).unwrap();
        assert!(report.faults[0].contains("cut short"), "{context}: {:?}", report.faults);

        let recovery = prepare(&disk, NEW).expect(&context);
        assert!(recovery.is_log_cut(), "{context}");
        assert_eq!(files(&disk, &dir().join("raft")), before, "{context}");
        recovery.carry_out().expect(&context);
        kept.push(kept_keys(&disk, &context));
    }
    assert!(kept.is_sorted() && kept[0] == 60 && kept[23] > 62, "{kept:?}");
}

/// Guarantee: B7
/// Tier: CI
#[test]
#[ignore = "long"]
fn cut_log_never_opens_with_its_old_identity_after_a_crashed_recovery() {
    for (length, base) in cuts(used(), 2) {
        let whole = base.fork(0);
        recover(&whole, NEW).unwrap();
        let changes = base.op_count()..whole.op_count();
        let expected = kept_keys(&whole, "undisturbed");

        let mut change = changes.start;
        while change < changes.end {
            let (seed, kind) = CRASHES[change as usize % CRASHES.len()];
            let context = format!("length {length}, change {change}, {kind:?}");
            let disk = base.fork(seed);
            disk.crash_at(change);
            let crashed = recover(&disk, NEW);
            disk.crash(kind);
            disk.restart();
            match open(&disk.fork(0)) {
                Ok(mut host) => assert_eq!(host.driver().node.replica().incarnation, NEW),
                Err(_) => drop(recover(&disk, NEW + 1).expect(&context)),
            }
            assert_eq!(kept_keys(&disk, &context), expected, "{context}");

            // Most changes fill a file that is no segment yet.
            let fills = crashed.is_err_and(|error| error.to_string().contains(".rlog.tmp"));
            change += if fills { 17 } else { 1 };
        }
    }
}
