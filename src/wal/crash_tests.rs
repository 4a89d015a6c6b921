//! A scripted workload on the simulated disk, crashed before every change, failed at every change,
//! and flipped at every byte.
//!
//! The oracle is the list of appended records. After any crash the log must hold exactly the first
//! `k` of them for some `k`: at least what was reported durable (after a process crash: at least
//! what was reported written), and whatever `k` is, a power loss right after that open must not
//! change it.

use super::*;
use beachdb_env::sim::{CrashKind, FailKind, FailOn, FailPoint, SimDisk, SimRandom};
use beachdb_env::{Disk, Random};
use std::collections::BTreeMap;
use std::sync::Arc;

type Op = (RecordKind, u64, u64, Vec<u8>);

/// What an owner holds after replaying records.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
struct Content {
    data: Vec<(u64, u64, Vec<u8>)>,
    states: BTreeMap<u64, Vec<u8>>,
}

impl Content {
    fn of(ops: &[Op]) -> Self {
        let mut content = Self::default();
        ops.iter()
            .for_each(|(kind, index, aux, payload)| content.apply(*kind, *index, *aux, payload));
        content
    }
    fn apply(&mut self, kind: RecordKind, index: u64, aux: u64, payload: &[u8]) {
        match kind {
            RecordKind::Data => self.data.push((index, aux, payload.to_vec())),
            RecordKind::Truncate => self.data.retain(|(i, ..)| *i < index),
            RecordKind::State => {
                self.states.insert(index, payload.to_vec());
            }
            RecordKind::Group => panic!("groups are not shown to owners"),
        }
    }
    fn above(mut self, floor: u64) -> Self {
        self.data.retain(|(i, ..)| *i >= floor);
        self
    }
}

fn open_log(
    disk: &SimDisk,
    options: &Options,
) -> Result<(Writer, RecoveryReport, Content), WalError> {
    let disk: Arc<dyn Disk> = Arc::new(disk.clone());
    let mut content = Content::default();
    let (writer, report) = open(&disk, options.clone(), &mut |r| {
        content.apply(r.kind, r.index, r.aux, r.payload);
        Ok(())
    })?;
    Ok((writer, report, content))
}

/// What the owner of the log knows when it dies.
#[derive(Default, Debug)]
struct Oracle {
    ops: Vec<Op>,
    durable: usize,
    written: usize,
    /// Data below this was given up.
    floor: u64,
}

impl Oracle {
    /// The number of ops that the log holds, or a panic that says why it holds none of the allowed
    /// prefixes.
    fn check(&self, content: &Content, at_least: usize, context: &str) -> usize {
        let found = content.clone().above(self.floor);
        let fits = |k: &usize| Content::of(&self.ops[..*k]).above(self.floor) == found;
        let allowed = at_least..=self.ops.len();
        allowed.clone().rev().find(fits).unwrap_or_else(|| {
            let indexes: Vec<u64> = found.data.iter().map(|d| d.0).collect();
            panic!("{context}: no prefix of {allowed:?} records fits; found {indexes:?}, {self:?}")
        })
    }
}

/// Runs the script until it ends or the log fails for good; failures by a full disk are tried again
/// `patience` times.
struct Script {
    options: Options,
    steps: u64,
    patience: u32,
    /// One group in so many is synced.
    sync_every: u64,
}

impl Script {
    fn new(preallocate: bool, unsynced: bool) -> Self {
        let options = Options {
            segment_bytes: 1024,
            preallocate,
            max_spares: 1,
            ..Options::new(LogKind::Wal, "/log")
        };
        let sync_every = if unsynced { 4 } else { 1 };
        Self { options, steps: 24, patience: 3, sync_every }
    }

    /// Most segments are filled without a sync.
    fn rarely_synced() -> Self {
        let mut script = Self { steps: 100, sync_every: 13, ..Self::new(true, true) };
        script.options.segment_bytes = 512;
        script
    }

    fn run(&self, disk: &SimDisk, oracle: &mut Oracle) -> Result<(), WalError> {
        // The workload is the same in every run; only the disk differs.
        let mut random = SimRandom::new(42);
        let (mut writer, _, content) = open_log(disk, &self.options)?;
        assert_eq!(content, Content::default());
        let mut next = 1;
        for step in 0..self.steps {
            self.append_some(&mut writer, &mut random, &mut next, oracle);
            let sync = step % self.sync_every == self.sync_every - 1;
            self.write(&mut writer, sync, oracle)?;
            self.maintain(&mut writer, step, next, oracle)?;
            if step == self.steps / 2 {
                retried(self.patience, || writer.close_blocking())?;
                oracle.durable = oracle.ops.len();
                drop(writer);
                let (reopened, _, content) = open_log(disk, &self.options)?;
                oracle.check(&content, oracle.ops.len(), "reopened");
                writer = reopened;
                writer_starts_at(oracle);
            }
        }
        retried(self.patience, || writer.close_blocking())?;
        oracle.durable = oracle.ops.len();
        Ok(())
    }

    fn append_some(
        &self,
        writer: &mut Writer,
        random: &mut SimRandom,
        next: &mut u64,
        oracle: &mut Oracle,
    ) {
        for _ in 0..=random.below(4) {
            let op = match random.below(12) {
                0 if *next > oracle.floor + 6 => {
                    *next -= 1 + random.below(4);
                    (RecordKind::Truncate, *next, 0, Vec::new())
                }
                1 | 2 => (
                    RecordKind::State,
                    random.below(2),
                    0,
                    random.next_u64().to_be_bytes().to_vec(),
                ),
                _ => {
                    *next += 1;
                    let len = random.below(120) as usize;
                    (RecordKind::Data, *next - 1, 7, vec![*next as u8; len])
                }
            };
            writer.append(op.0, op.1, op.2, &op.3);
            oracle.ops.push(op);
        }
    }

    fn write(&self, writer: &mut Writer, sync: bool, oracle: &mut Oracle) -> Result<(), WalError> {
        retried(self.patience, || {
            while let Some(job) =
                if sync { writer.next_group() } else { writer.next_group_unsynced() }
            {
                writer.group_done(job.run())?;
            }
            Ok(())
        })?;
        oracle.written = oracle.ops.len();
        if sync {
            oracle.durable = oracle.ops.len();
        }
        Ok(())
    }

    fn maintain(
        &self,
        writer: &mut Writer,
        step: u64,
        next: u64,
        oracle: &mut Oracle,
    ) -> Result<(), WalError> {
        if step.is_multiple_of(3) {
            writer.retry_maintenance();
            if let Some(job) = writer.maintenance() {
                finished(writer, job.run())?;
            }
        }
        if step % 5 == 4 {
            oracle.floor = oracle.floor.max(next.saturating_sub(10));
            if let Some(job) = writer.release_below(oracle.floor) {
                finished(writer, job.run())?;
            }
        }
        Ok(())
    }
}

/// Failed maintenance is no failure of the log, unless the log says so.
fn finished(writer: &mut Writer, done: MaintenanceDone) -> Result<(), WalError> {
    match writer.maintenance_done(done) {
        Err(error) => {
            writer.check().and(if error.is_simulated_crash() { Err(error) } else { Ok(()) })
        }
        Ok(()) => Ok(()),
    }
}

fn writer_starts_at(oracle: &mut Oracle) {
    oracle.written = oracle.ops.len();
}

fn retried(patience: u32, mut f: impl FnMut() -> Result<(), WalError>) -> Result<(), WalError> {
    let mut left = patience;
    loop {
        match f() {
            Err(error) if error.is_retryable() && left > 0 => left -= 1,
            result => return result,
        }
    }
}

/// Opens after a crash, checks, loses power at once, checks that nothing changed, appends, and
/// checks again.
fn check_recovery(
    disk: &SimDisk,
    options: &Options,
    oracle: &Oracle,
    kind: CrashKind,
    context: &str,
) {
    let at_least = if kind == CrashKind::Process { oracle.written } else { oracle.durable };
    let opened = open_log(disk, options);
    let (writer, _, content) =
        opened.unwrap_or_else(|e| panic!("{context}: {e}\n{}", disk.trace().join("\n")));
    oracle.check(&content, at_least, context);
    drop(writer);
    disk.crash(CrashKind::PowerLoss);
    disk.restart();
    let (mut writer, report, again) =
        open_log(disk, options).unwrap_or_else(|e| panic!("{context}, second recovery: {e}"));
    assert_eq!(
        content.clone().above(oracle.floor),
        again.above(oracle.floor),
        "{context}: {report}"
    );
    writer.append(RecordKind::Data, 1_000_000, 1, b"after");
    writer.sync_blocking().unwrap_or_else(|e| panic!("{context}: {e}"));
    drop(writer);
    disk.crash(CrashKind::PowerLoss);
    disk.restart();
    let (_, report, last) =
        open_log(disk, options).unwrap_or_else(|e| panic!("{context}, third recovery: {e}"));
    let mut expected = content.above(oracle.floor);
    expected.data.push((1_000_000, 1, b"after".to_vec()));
    assert_eq!(expected, last.above(oracle.floor), "{context}: {report}");
}

/// Tier: CI
#[test]
fn a_crash_at_every_change_keeps_what_was_durable_and_a_prefix_of_the_rest() {
    let scripts = [(true, false), (false, false), (true, true), (false, true)]
        .map(|(preallocate, unsynced)| Script::new(preallocate, unsynced));
    for script in scripts.into_iter().chain([Script::rarely_synced()]) {
        let preallocate = script.options.preallocate;
        let sync_every = script.sync_every;
        let whole = SimDisk::new(0);
        script.run(&whole, &mut Oracle::default()).unwrap();
        let changes = whole.op_count();
        assert!(changes > 80, "the script is too short: {changes}");
        for change in 0..changes {
            for seed in beachdb_env::sim::sweep(0..3) {
                let disk = SimDisk::new(seed);
                disk.crash_at(change);
                let mut oracle = Oracle::default();
                let error = script.run(&disk, &mut oracle).expect_err("the crash strikes");
                assert!(disk.is_down(), "{error}");
                for kind in [CrashKind::Process, CrashKind::PowerLoss] {
                    let disk = disk.fork(seed);
                    disk.crash(kind);
                    disk.restart();
                    let context = format!(
                        "preallocate {preallocate}, sync every {sync_every}, change {change} of {changes}, seed {seed}, {kind:?}"
                    );
                    check_recovery(&disk, &script.options, &oracle, kind, &context);
                }
            }
        }
    }
}

#[test]
fn a_crash_at_every_change_of_a_recovery_leaves_a_recoverable_log() {
    let script = Script::new(true, true);
    for (crash_at, seed) in [(30, 1), (47, 2), (61, 3), (88, 4)] {
        let disk = SimDisk::new(seed);
        disk.crash_at(crash_at);
        let mut oracle = Oracle::default();
        script.run(&disk, &mut oracle).expect_err("the crash strikes");
        disk.crash(CrashKind::Process);
        disk.restart();
        let before = disk.op_count();
        let (_, report, content) = open_log(&disk.fork(seed), &script.options).unwrap();
        let k = oracle.check(&content, oracle.written, "undisturbed");
        for change in before..before + 40 {
            for kind in [CrashKind::Process, CrashKind::PowerLoss] {
                let disk = disk.fork(seed);
                disk.crash_at(change);
                let crashed = open_log(&disk, &script.options).is_err();
                disk.crash(kind);
                disk.restart();
                let context =
                    format!("crash {crash_at}, change {change}, seed {seed}, {kind:?}; {report}");
                let (_, _, content) =
                    open_log(&disk, &script.options).unwrap_or_else(|e| panic!("{context}: {e}"));
                // Power loss during recovery may take what was never durable, but not after it was
                // shown.
                let at_least = match kind {
                    CrashKind::Process => oracle.written,
                    CrashKind::PowerLoss if crashed => oracle.durable,
                    CrashKind::PowerLoss => k,
                };
                oracle.check(&content, at_least, &context);
            }
        }
    }
}

/// Tier: CI
#[test]
#[ignore = "long"]
fn a_failure_of_every_operation_loses_nothing_durable() {
    for script in [Script::new(true, false), Script::new(false, false), Script::rarely_synced()] {
        let preallocate = script.options.preallocate;
        let sync_every = script.sync_every;
        let whole = SimDisk::new(0);
        let mut complete = Oracle::default();
        script.run(&whole, &mut complete).unwrap();
        for change in 0..whole.op_count() {
            for error in [FailKind::Eio, FailKind::Enospc, FailKind::ShortWrite] {
                for forever in [false, true] {
                    let disk = SimDisk::new(change);
                    disk.fail(FailPoint { on: FailOn::Change(change), error, forever });
                    let mut oracle = Oracle::default();
                    let result = script.run(&disk, &mut oracle);
                    let context = format!(
                        "preallocate {preallocate}, sync every {sync_every}, change {change}, {error:?}, forever {forever}"
                    );
                    if error == FailKind::Enospc && !forever {
                        // Retried, and nothing lost. (Only open itself reports a full disk and
                        // leaves the retry to its caller.)
                        let at_open = matches!(&result, Err(WalError::Io(e)) if e.is_disk_full());
                        assert!(result.is_ok() || at_open, "{context}: {result:?}");
                        assert!(at_open || oracle.ops == complete.ops, "{context}");
                    }
                    disk.clear_faults();
                    for kind in [CrashKind::Process, CrashKind::PowerLoss] {
                        let disk = disk.fork(change);
                        disk.crash(kind);
                        disk.restart();
                        // A failed sync may have dropped what was written: only what is durable is
                        // promised.
                        let power = CrashKind::PowerLoss;
                        check_recovery(
                            &disk,
                            &script.options,
                            &oracle,
                            power,
                            &format!("{context}, {kind:?}"),
                        );
                    }
                }
            }
        }
    }
}

/// Every file of the log with its bytes.
fn files(disk: &SimDisk) -> Vec<(std::path::PathBuf, Vec<u8>)> {
    let entries = disk.list("/log".as_ref()).unwrap();
    entries
        .into_iter()
        .filter_map(|e| {
            let path = std::path::Path::new("/log").join(e.name);
            disk.read_file(&path).map(|bytes| (path, bytes))
        })
        .collect()
}

fn small_log(close: bool) -> (SimDisk, Options, Oracle, LogPos) {
    let script = Script { steps: 8, ..Script::new(true, false) };
    let disk = SimDisk::new(9);
    let mut oracle = Oracle::default();
    script.run(&disk, &mut oracle).unwrap();
    let (mut writer, _, _) = open_log(&disk, &script.options).unwrap();
    for index in 500..506 {
        let op = (RecordKind::Data, index, 1, vec![index as u8; 20]);
        writer.append(op.0, op.1, op.2, &op.3);
        oracle.ops.push(op);
        if index % 2 == 1 {
            oracle.durable = oracle.ops.len() - 2;
            writer.sync_blocking().unwrap();
        }
    }
    let last = writer.last_group.unwrap();
    if close {
        writer.close_blocking().unwrap();
        oracle.durable = oracle.ops.len();
    }
    (disk, script.options, oracle, last)
}

/// Damage in the last group without a watermark looks like a torn write. A cleanly closed log has
/// no such group.
/// Guarantee: C5
/// Tier: CI
#[test]
#[ignore = "long"]
fn every_flipped_byte_is_detected_or_harmless_except_in_the_last_group_without_a_watermark() {
    for close in [true, false] {
        let (disk, options, oracle, last_group) = small_log(close);
        let mut detected = 0;
        let mut harmless = 0;
        let mut lost_last_group = 0;
        for (path, bytes) in files(&disk) {
            for offset in 0..bytes.len() as u64 {
                for mask in [0x01, 0x80, 0xff] {
                    let disk = disk.fork(1);
                    disk.flip(&path, offset, mask);
                    let context =
                        format!("{} offset {offset} mask {mask:02x} close {close}", path.display());
                    match open_log(&disk, &options) {
                        Err(error) => {
                            assert!(error.is_corruption(), "{context}: {error}");
                            let text = error.to_string();
                            assert!(text.contains("expected") && text.contains("found"), "{text}");
                            detected += 1;
                        }
                        Ok((_, _, content)) => {
                            let k = oracle.check(&content, oracle.durable, &context);
                            if k == oracle.ops.len() {
                                harmless += 1;
                                continue;
                            }
                            assert!(!close, "{context}: lost data of a closed log");
                            let id = LogKind::Wal.file_name(last_group.segment());
                            assert!(
                                path.ends_with(id) && offset >= last_group.offset(),
                                "{context}: {k}"
                            );
                            lost_last_group += 1;
                        }
                    }
                }
            }
        }
        println!(
            "close {close}: {detected} detected, {harmless} harmless, {lost_last_group} in the last group"
        );
        assert_eq!(lost_last_group == 0, close);
        assert!(detected > 1000);
    }
}
