//! Changes: every one of a range is found, in order, whatever flushes, compactions, and reopenings
//! do. And the past stays readable.
//!
//! The model is the list of all changes since the beginning, which is searched.

use super::compaction::tiny_rig;
use super::*;
use beachdb_base::change::{Change, ChangeKind, Changes, ChangesOf};
use beachdb_base::limits::SCAN_SLICE_STEPS;
use beachdb_env::sim::SimRandom;

const KEYS: u64 = 24;

/// What a test asks for, as text.
#[derive(Clone, Copy, Debug)]
struct Question<'a> {
    start: &'a str,
    /// Empty = no end.
    end: &'a str,
    from: u64,
    through: u64,
    max_bytes: usize,
}

const ALL: Question<'_> =
    Question { start: "", end: "", from: 1, through: u64::MAX, max_bytes: usize::MAX };

impl Question<'_> {
    fn end(&self) -> Option<&[u8]> {
        Some(self.end.as_bytes()).filter(|end| !end.is_empty())
    }
}

impl Rig {
    fn try_changes(&self, question: &Question<'_>) -> Result<Changes, EngineError> {
        let Question { start, from, through, max_bytes, .. } = *question;
        let from = SequenceNumber(from);
        let through = SequenceNumber(through);
        let start = start.as_bytes();
        let end = question.end();
        self.engine.changes(&ChangesOf { start, end, from, through, max_bytes })?.run()
    }

    /// The answers to a question and to those that continue it, put together.
    fn changes(&self, question: &Question<'_>) -> Result<Vec<Change>, EngineError> {
        let last = question.through.min(self.engine.last_seq().0);
        let mut all = Vec::new();
        let mut next = *question;
        while next.from <= last {
            let Changes { changes, through } = self.try_changes(&next)?;
            assert!((next.from..=last).contains(&through.0), "{next:?} ends at {through}");
            let bytes: usize = changes.iter().map(Change::size).sum();
            let is_one = changes.first().map(|c| c.seq) == changes.last().map(|c| c.seq);
            assert!(bytes <= question.max_bytes || is_one, "{next:?} has {bytes} bytes");
            all.extend(changes);
            next.from = through.0 + 1;
        }
        Ok(all)
    }
}

/// All changes since the beginning, in order.
#[derive(Default)]
struct Model(Vec<Change>);

impl Model {
    fn add(&mut self, seq: SequenceNumber, key: &str, kind: ChangeKind) {
        self.0.push(Change { seq, key: key.to_owned().into(), kind });
    }

    /// The version and value of a key at a sequence number.
    fn get(&self, key: &str, seq: u64) -> Option<VersionedValue> {
        let mut past = self.0.iter().rev().skip_while(|change| change.seq.0 > seq);
        let newest = past.find(|change| match &change.kind {
            ChangeKind::DeleteRange { end } => {
                change.key <= key.as_bytes() && (end.is_empty() || end > key.as_bytes())
            }
            _ => change.key == key.as_bytes(),
        })?;
        let ChangeKind::Put { value, version, created, .. } = &newest.kind else { return None };
        let version = KeyVersion {
            version: *version,
            created: *created,
            modified: newest.seq,
            lease: Default::default(),
        };
        Some((version, value.clone()))
    }

    fn put(&mut self, seq: SequenceNumber, key: &str, value: &str, is_txn: bool) {
        let before = self.get(key, seq.0 - 1).map(|(version, _)| version);
        let version = KeyVersion::next(before.filter(|_| is_txn), seq, Default::default());
        self.0.push(Change::put(key.to_owned().into(), version, value.to_owned().into()));
    }

    fn changes(&self, question: &Question<'_>) -> Vec<Change> {
        let wanted = question.from..=question.through;
        let wanted = self.0.iter().filter(|change| wanted.contains(&change.seq.0)).cloned();
        wanted.filter_map(|c| c.within(question.start.as_bytes(), question.end())).collect()
    }
}

/// A rig, its model, and the floors.
struct Run {
    rig: Rig,
    random: SimRandom,
    model: Model,
    /// Each floor, and the last sequence number when it was set.
    floors: Vec<(u64, u64)>,
    /// From here on nothing may be missing.
    highest_floor: u64,
    pins: Vec<SequenceNumber>,
    /// Flushes, and versions that were dropped, before the last reopening.
    work: (u64, u64),
    /// Changes that were found.
    found: usize,
    context: String,
}

fn key(number: u64) -> String {
    format!("k{number:02}")
}

impl Run {
    fn new(seed: u64) -> Self {
        let mut rig = tiny_rig(seed);
        rig.engine.keep_history(Some(SequenceNumber(1)));
        Self {
            rig,
            random: SimRandom::new(seed),
            model: Model::default(),
            floors: vec![(0, 1)],
            highest_floor: 1,
            pins: Vec::new(),
            work: (0, 0),
            found: 0,
            context: String::new(),
        }
    }

    fn key(&mut self) -> String {
        key(self.random.below(KEYS))
    }

    /// The bounds of a range that is not empty. An empty one is open.
    fn range(&mut self) -> (String, String) {
        let a = self.random.below(KEYS);
        let b = 1 + self.random.below(KEYS);
        let start = if self.random.chance(1, 4) { String::new() } else { key(a.min(b - 1)) };
        let end = if self.random.chance(1, 4) { String::new() } else { key(b.max(a + 1)) };
        (start, end)
    }

    fn write(&mut self) {
        let value =
            |random: &mut SimRandom, i| format!("{i}-{}", "x".repeat(random.below(90) as usize));
        for i in 0..1 + self.random.below(5) {
            let next = self.rig.engine.last_seq().next();
            match self.random.below(13) {
                0 => {
                    let (start, end) = self.range();
                    self.rig.delete_range(&start, &end);
                    self.model.add(next, &start, ChangeKind::DeleteRange { end: end.into() });
                }
                1..=3 => {
                    let key = self.key();
                    self.rig.write(&[(&key, None)]);
                    self.model.add(next, &key, ChangeKind::Delete);
                }
                4 | 5 => {
                    let mut ops = BTreeMap::new();
                    for _ in 0..self.random.below(6) {
                        let put = self.random.chance(3, 4);
                        let value = put.then(|| value(&mut self.random, i));
                        ops.insert(self.key(), value);
                    }
                    let as_text = ops.iter().map(|(key, value)| (key.as_str(), value.as_deref()));
                    self.rig.txn(&as_text.collect::<Vec<_>>());
                    // All of them see what was before the transaction, and none puts a key twice.
                    for (key, value) in &ops {
                        match value {
                            Some(value) => self.model.put(next, key, value, true),
                            None => self.model.add(next, key, ChangeKind::Delete),
                        }
                    }
                }
                7 => self.large_txn(next),
                6 => {
                    let index = LogIndex(self.rig.next_index);
                    self.rig.next_index += 1;
                    let row = [InternalOp::put(b"row", b"x".to_vec())];
                    self.rig.engine.apply(index, Term(1), None, &row);
                }
                _ => {
                    let key = self.key();
                    let value = value(&mut self.random, i);
                    self.rig.write(&[(&key, Some(&value))]);
                    self.model.put(next, &key, &value, false);
                }
            }
        }
    }

    /// Range deletes, puts, and deletes under one number. They are disjoint, in a random order.
    fn large_txn(&mut self, seq: SequenceNumber) {
        let mut starts: Vec<u64> = (0..KEYS).step_by(3).collect();
        let (mut changes, mut ranges) = (Vec::new(), Vec::new());
        for _ in 0..2 + self.random.below(4) {
            let first = starts.swap_remove(self.random.below(starts.len() as u64) as usize);
            let start = key(first);
            let change = match self.random.below(4) {
                0 => {
                    let before = self.model.get(&start, seq.0).map(|(version, _)| version);
                    self.model.put(seq, &start, "large", true);
                    TxnChange::Put { value: b"large".to_vec(), before, lease: Default::default() }
                }
                1 => {
                    self.model.add(seq, &start, ChangeKind::Delete);
                    TxnChange::Delete
                }
                _ => {
                    let end = key(first + 1 + self.random.below(3));
                    self.model.add(
                        seq,
                        &start,
                        ChangeKind::DeleteRange { end: end.clone().into() },
                    );
                    let (start, end, follows) = (start.into(), end.into(), changes.len());
                    ranges.push(beachdb_base::txn::DeletedRange { start, end, follows });
                    continue;
                }
            };
            changes.push((start.into_bytes(), change));
        }
        let index = LogIndex(self.rig.next_index);
        self.rig.engine.apply_txn_with_ranges(index, Term(1), &changes, &ranges, &[]);
        self.rig.next_index += 1;
    }

    fn raise_floor(&mut self) {
        let last = self.rig.engine.last_seq().0;
        let floor = self.floors.last().unwrap().1;
        if last > floor {
            let floor = floor + self.random.below((last - floor).min(60) + 1);
            self.rig.engine.keep_history(Some(SequenceNumber(floor)));
            self.floors.push((last, floor));
            self.highest_floor = self.highest_floor.max(floor);
        }
    }

    fn work(&self) -> (u64, u64) {
        let stats = self.rig.engine.stats();
        (self.work.0 + stats.flushes, self.work.1 + stats.versions_dropped)
    }

    /// What was not flushed is lost, as if it had not been in the log. So are some floors, although
    /// versions were dropped for them.
    fn reopen(&mut self) {
        self.work = self.work();
        self.rig.reopen().unwrap();
        self.pins.clear();
        let last = self.rig.engine.last_seq().0;
        self.model.0.retain(|change| change.seq.0 <= last);
        self.floors.retain(|(at, _)| *at <= last);
        self.floors.truncate(1 + self.random.below(self.floors.len() as u64) as usize);
        self.highest_floor = self.highest_floor.min(last + 1);
        let floor = self.floors.last().expect("the first one is from the beginning").1;
        self.rig.engine.keep_history(Some(SequenceNumber(floor)));
    }

    fn step(&mut self) {
        match self.random.below(20) {
            0..=9 => self.write(),
            10..=12 => drop(self.rig.engine.start_flush()),
            13 => drop(self.rig.settle()),
            14 | 15 => drop(self.rig.engine.start_compaction()),
            16 => self.rig.compact_all(),
            17 => self.raise_floor(),
            18 if self.pins.len() < 3 => self.pins.push(self.rig.engine.snapshot()),
            18 => {
                let pin = self.random.below(self.pins.len() as u64) as usize;
                self.rig.engine.release_snapshot(self.pins.swap_remove(pin));
            }
            _ if self.random.chance(1, 4) => self.reopen(),
            _ => self.rig.engine.compact(b"", None),
        }
    }

    fn check_reads(&self) {
        let frozen = self.rig.engine.frozen_reader();
        // The values just before the floor are needed, too: they are what the first changes
        // replaced.
        for seq in self.highest_floor - 1..=self.rig.engine.last_seq().0 {
            for key in (0..KEYS).map(key) {
                let found = self.rig.engine.get_versioned(
                    key.as_bytes(),
                    Some(SequenceNumber(seq)),
                    usize::MAX,
                );
                let found = found.and_then(|found| match found {
                    GetVersioned::Ready(found) => Ok(found),
                    GetVersioned::NeedsDisk(job) => job.run_versioned(),
                });
                let found = found.unwrap_or_else(|e| panic!("{}, {key}: {e}", self.context));
                assert_eq!(found, self.model.get(&key, seq), "{}, {key} at {seq}", self.context);
                match frozen(key.as_bytes(), SequenceNumber(seq)) {
                    Err(EngineError::SnapshotInFuture { last_seq, .. }) => {
                        assert!(seq > last_seq.0)
                    }
                    read => assert_eq!(read.unwrap(), found, "{}, {key} at {seq}", self.context),
                }
            }
        }
    }

    fn check_changes(&mut self) {
        let (start, end) = self.range();
        let last = self.rig.engine.last_seq().0;
        let oldest = if self.random.chance(1, 4) { 1 } else { self.highest_floor.min(last + 1) };
        let from = oldest + self.random.below(last + 2 - oldest);
        let through = if self.random.chance(1, 2) { u64::MAX } else { self.random.below(last + 9) };
        let max_bytes = 1 << self.random.below(14);
        let question = Question { start: &start, end: &end, from, through, max_bytes };
        match self.rig.changes(&question) {
            Ok(found) => {
                assert_eq!(found, self.model.changes(&question), "{}, {question:?}", self.context);
                self.found += found.len();
            }
            Err(EngineError::SnapshotTooOld { oldest_readable, .. }) => {
                let is_old = from < oldest_readable.0 && from < self.highest_floor;
                assert!(is_old, "{}, {question:?}: refused below {oldest_readable}", self.context);
            }
            Err(e) => panic!("{}, {question:?}: {e}", self.context),
        }
    }
}

#[test]
fn frozen_reader_outlasts_compactions() {
    let mut rig = Run::new(1).rig;
    rig.write(&[("a", Some("old"))]);
    let seq = rig.engine.last_seq();
    rig.flush();
    let read = rig.engine.frozen_reader();

    rig.write(&[("a", Some("new"))]);
    rig.engine.keep_history(None);
    rig.flush();
    rig.engine.compact(b"", None);
    rig.compact_all();
    assert_eq!(rig.engine.stats().versions_dropped, 1);
    assert_eq!(read(b"a", seq).unwrap().unwrap().1, "old");
    assert!(matches!(read(b"a", seq.next()), Err(EngineError::SnapshotInFuture { .. })));
}

#[test]
fn history_is_that_of_the_model() {
    for seed in beachdb_env::sim::sweep(0..12) {
        let mut run = Run::new(seed);
        for step in 0..300 {
            run.context = format!("seed {seed}, step {step}");
            run.step();
            run.check_changes();
            if step % 20 == 0 {
                run.check_reads();
            }
        }
        assert!(run.highest_floor > 20, "the floor rose");
        let (flushes, dropped) = run.work();
        assert!(flushes > 10 && dropped > 20, "{flushes} flushes, {dropped} versions dropped");
        assert!(run.found > 1_000, "{} changes were found", run.found);
    }
}

#[cfg(beach_planted)]
#[test]
fn planted_bugs_of_the_history_are_caught() {
    use beachdb_base::planted::{Bug, select};
    for bug in [Bug::HorizonIsFloor, Bug::SequenceNumberSplit] {
        select(Some(bug));
        let seen = std::panic::catch_unwind(history_is_that_of_the_model);
        select(None);
        assert!(seen.is_err(), "{bug:?} is not caught");
    }
}

#[test]
fn changes_without_a_history_are_refused() {
    let mut rig = Rig::new(1);
    rig.write(&[("a", Some("1")), ("b", None)]);
    let refused = rig.try_changes(&Question { from: 2, ..ALL }).unwrap_err();
    assert!(matches!(refused, EngineError::SnapshotTooOld { .. }), "{refused}");
    let next = rig.try_changes(&Question { from: 3, ..ALL }).unwrap();
    assert_eq!((next.changes.len(), next.through.0), (0, 2), "nothing happened since");
    let future = rig.try_changes(&Question { from: 9, ..ALL }).unwrap();
    assert_eq!((future.changes.len(), future.through.0), (0, 8), "the cursor stays");
}

#[test]
fn changes_do_not_read_tables_that_are_older_or_beside_the_range() {
    let mut rig = Rig::with(2, EngineOptions { cache_bytes: 0, ..options() });
    rig.engine.keep_history(Some(SequenceNumber(1)));
    for (key, end) in [("a", "b"), ("m", "n"), ("x", "y")] {
        rig.write(&[(key, Some("1")), (end, Some("1"))]);
        rig.flush();
    }
    rig.reopen().unwrap();
    rig.engine.keep_history(Some(SequenceNumber(1)));
    for sstable in rig.sstable_files() {
        rig.sim.disk.flip(rig.options.dir.join(sstable), 20, 0xff);
    }
    // An sstable that is read makes an error, because all are damaged.
    rig.write(&[("m", Some("2")), ("x", None)]);
    assert!(rig.changes(&ALL).is_err());
    assert_eq!(rig.changes(&Question { from: 7, ..ALL }).unwrap().len(), 2, "all are older");
    let beside = Question { start: "c", end: "d", ..ALL };
    assert_eq!(rig.changes(&beside).unwrap(), []);
}

#[test]
fn changes_of_a_large_memtable_are_read_a_part_at_a_time() {
    let mut rig = Rig::with(3, EngineOptions { memtable_bytes: 64 << 20, ..options() });
    rig.engine.keep_history(Some(SequenceNumber(1)));
    let n = 3 * SCAN_SLICE_STEPS as u64;
    for i in 0..n {
        rig.write(&[(&format!("k{:05}", i * 7 % n), Some("v"))]);
    }
    // More changes than are read at a time, and one number.
    let many: Vec<_> = (0..2 * SCAN_SLICE_STEPS).map(|i| format!("t{i:05}")).collect();
    rig.txn(&many.iter().map(|key| (key.as_str(), Some("v"))).collect::<Vec<_>>());
    let part = rig.try_changes(&ALL).unwrap();
    assert_eq!((part.changes.len(), part.through.0), (SCAN_SLICE_STEPS, SCAN_SLICE_STEPS as u64));
    let txn = rig.try_changes(&Question { from: n, ..ALL }).unwrap();
    assert_eq!((txn.changes.len(), txn.through.0), (1 + many.len(), n + 1));
    assert!(txn.changes.is_sorted_by_key(|change| (change.seq, change.key.clone())));
    let all = rig.changes(&ALL).unwrap();
    assert_eq!(all.len(), n as usize + many.len());
    let few = rig.try_changes(&Question { start: "k00007", end: "k00009", ..ALL }).unwrap();
    assert_eq!((few.changes.len(), few.through.0), (2, n + 1), "few keys are found by key");
}

/// Run it with `--ignored --nocapture`. A walk over all entries is what a search for few changes
/// would cost if it decoded each of them.
#[test]
#[ignore = "a measurement"]
#[expect(clippy::disallowed_methods, reason = "it measures real time")]
fn measure_search_against_a_walk() {
    let mut rig = Rig::with(4, EngineOptions { memtable_bytes: 64 << 20, ..options() });
    rig.engine.keep_history(Some(SequenceNumber(1)));
    let n = 400_000;
    let value = "v".repeat(100);
    for i in 0..n {
        rig.write(&[(&format!("user/{:016}", i * 7_919 % n), Some(&value))]);
    }
    rig.flush();
    let of = ChangesOf {
        start: b"",
        end: None,
        from: SequenceNumber(n - n / 100),
        through: SequenceNumber::MAX,
        max_bytes: 4 << 20,
    };
    let fastest = |work: &dyn Fn() -> usize| {
        let times = (0..9).map(|_| {
            let begin = std::time::Instant::now();
            assert_eq!(work() as u64, n / 100 + 1);
            begin.elapsed()
        });
        times.min().unwrap()
    };
    let search = fastest(&|| rig.engine.changes(&of).unwrap().run().unwrap().changes.len());
    let walk = fastest(&|| {
        let sstables = rig.live().tables();
        let mut found = Vec::new();
        for sstable in sstables {
            let mut iter = sstable.iter(beachdb_sstable::Fetch::Scan).unwrap();
            iter.seek_to_first().unwrap();
            while iter.valid() {
                let (key, trailer) = iter.key();
                if trailer >> 8 >= of.from.0 {
                    found.push((key.to_vec(), iter.value().to_vec()));
                }
                iter.next().unwrap();
            }
        }
        found.len()
    });
    eprintln!("{n} entries, 1 % wanted: search {search:?}, walk {walk:?}");
    assert!(search < walk);
}
