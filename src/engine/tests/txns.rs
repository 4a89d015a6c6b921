//! Transactions: one sequence number for all changes, and the versions of keys.

use super::*;

impl Rig {
    /// Puts and deletes these keys in one transaction, as the next log entry.
    pub(super) fn txn(&mut self, ops: &[(&str, Option<&str>)]) -> Applied {
        let mut changes = Vec::new();
        for (key, value) in ops {
            let change = match value {
                Some(value) => {
                    let value = value.as_bytes().to_vec();
                    TxnChange::Put {
                        value,
                        before: self.version(key, None),
                        lease: Default::default(),
                    }
                }
                None => TxnChange::Delete,
            };
            changes.push((key.as_bytes().to_vec(), change));
        }
        let index = LogIndex(self.next_index);
        self.next_index += 1;
        self.engine.apply_txn(index, Term(1), &changes, &[])
    }

    fn version(&self, key: &str, seq: Option<u64>) -> Option<KeyVersion> {
        let found = self.engine.get_versioned(key.as_bytes(), seq.map(SequenceNumber), 0);
        let found = match found.unwrap() {
            GetVersioned::Ready(found) => found,
            GetVersioned::NeedsDisk(job) => job.run_versioned().unwrap(),
        };
        found.map(|(version, _)| version)
    }
}

fn version(version: u64, created: u64, modified: u64) -> Option<KeyVersion> {
    let created = SequenceNumber(created);
    let modified = SequenceNumber(modified);
    Some(KeyVersion { version, created, modified, lease: Default::default() })
}

/// Guarantee: A1
#[test]
fn txn_has_one_number_for_all_changes_and_rows() {
    let mut rig = Rig::new(1);
    rig.write(&[("a", Some("1")), ("b", Some("1"))]);
    let applied = rig.txn(&[("a", Some("2")), ("b", None), ("c", Some("2"))]);
    assert_eq!((applied.first_seq.0, applied.last_seq.0), (3, 3));
    assert_eq!(rig.engine.last_seq().0, 3);

    let row = [InternalOp::put(b"row", b"x".to_vec())];
    let index = LogIndex(rig.next_index);
    let none = [];
    let applied = rig.engine.apply_txn(index, Term(1), &none, &row);
    assert_eq!((applied.first_seq.0, applied.last_seq.0), (4, 3), "no change of a user");
    assert_eq!(rig.engine.last_seq().0, 4, "the row needs a number");
    let applied = rig.engine.apply_txn(index.next(), Term(1), &none, &[]);
    assert_eq!((applied.first_seq.0, applied.last_seq.0), (5, 4));
    assert_eq!((rig.engine.last_seq().0, rig.engine.applied().0), (4, index.next()));
}

#[test]
fn versioned_get_copies_no_more_than_is_asked_for() {
    let mut rig = Rig::new(1);
    rig.write(&[("k", Some("value"))]);
    for (most, expected) in [(0, ""), (3, "val"), (5, "value"), (usize::MAX, "value")] {
        let found = rig.engine.get_versioned(b"k", None, most).unwrap();
        let GetVersioned::Ready(Some((_, value))) = found else { panic!("{found:?}") };
        assert_eq!(&value[..], expected.as_bytes());
    }
}

#[test]
fn versions_count_puts_since_the_last_delete_wherever_they_lie() {
    // Flushed after so many of the steps.
    for flushes in 0..32 {
        let mut rig = Rig::new(1);
        let flush = |rig: &mut Rig, step: u32| {
            if flushes & (1 << step) != 0 {
                rig.flush();
            }
        };
        let all = rig.engine.snapshot();
        rig.write(&[("k", Some("1")), ("other", Some("1"))]);
        flush(&mut rig, 0);
        assert_eq!(rig.version("k", None), version(1, 1, 1), "a plain put");
        rig.txn(&[("k", Some("2"))]);
        flush(&mut rig, 1);
        rig.txn(&[("k", Some(""))]);
        flush(&mut rig, 2);
        assert_eq!(rig.version("k", None), version(3, 1, 4));
        assert_eq!(rig.get("k").as_deref(), Some(""));
        rig.txn(&[("k", None), ("other", Some("2"))]);
        flush(&mut rig, 3);
        assert_eq!(rig.version("k", None), None);
        rig.txn(&[("k", Some("5"))]);
        flush(&mut rig, 4);
        assert_eq!(rig.version("k", None), version(1, 6, 6), "a delete begins a new count");
        rig.write(&[("other", Some("7"))]);
        assert_eq!(rig.version("other", None), version(1, 7, 7), "and so does a plain put");

        // The past is the same, and the headers are no part of the values.
        assert_eq!(rig.version("k", Some(3)), version(2, 1, 3));
        assert_eq!(rig.try_get("k", Some(3)).unwrap().as_deref(), Some("2"));
        for reverse in [false, true] {
            let entry = |keys_only| {
                let seq = Some(SequenceNumber(5));
                let options = ScanOptions { reverse, keys_only, seq, ..ScanOptions::default() };
                let mut slice = rig.engine.scan(&options).unwrap().run().unwrap();
                assert_eq!(slice.entries.len(), 1, "{flushes:05b}");
                slice.entries.remove(0)
            };
            for (entry, value) in [(entry(false), "2"), (entry(true), "")] {
                assert_eq!((&entry.key[..], &entry.value[..]), (&b"other"[..], value.as_bytes()));
                assert_eq!((entry.version, entry.created.0, entry.seq.0), (2, 2, 5));
            }
        }
        rig.engine.release_snapshot(all);
    }
}

#[test]
fn tables_without_versions_keep_their_format() {
    let version_of_sstable = |rig: &Rig| {
        let sstable = rig.live().tables().next().unwrap().open().unwrap();
        sstable.verify().unwrap();
        sstable.format_version()
    };
    let mut rig = Rig::new(1);
    rig.engine.write_dense_tables(false);
    rig.write(&[("k", Some("1"))]);
    rig.flush();
    assert_eq!(version_of_sstable(&rig), 1);
    rig.txn(&[("k", Some("2"))]);
    rig.flush();
    assert_eq!(version_of_sstable(&rig), 2);
    rig.reopen().unwrap();
    rig.engine.write_dense_tables(false);
    assert_eq!(rig.version("k", None), version(2, 1, 2));
    // A compaction leaves the versioned put out.
    rig.write(&[("k", Some("3"))]);
    rig.flush();
    rig.engine.compact(b"", None);
    while rig.engine.start_compaction() {
        rig.settle();
    }
    assert_eq!(rig.live().len(), 1);
    assert_eq!(version_of_sstable(&rig), 1);
}

#[test]
fn recent_state_can_be_pinned_until_a_flush_may_drop_it() {
    let mut rig = Rig::new(1);
    rig.write(&[("k", Some("1"))]);
    rig.txn(&[("k", Some("2"))]);
    assert!(rig.engine.snapshot_at(SequenceNumber(1)));
    assert!(!rig.engine.snapshot_at(SequenceNumber(3)), "the future");
    rig.flush();
    assert_eq!(rig.try_get("k", Some(1)).unwrap().as_deref(), Some("1"));
    rig.engine.release_snapshot(SequenceNumber(1));
    rig.txn(&[("k", Some("3"))]);
    rig.txn(&[("k", Some("4"))]);
    assert!(rig.engine.start_flush());
    assert!(!rig.engine.snapshot_at(SequenceNumber(3)), "the flush is leaving it out");
    assert!(rig.engine.snapshot_at(SequenceNumber(4)));
    rig.settle();
    assert_eq!(rig.try_get("k", Some(4)).unwrap().as_deref(), Some("4"));
}

#[test]
fn versions_of_five_times_the_cache_stay_in_memory() {
    let mut rig =
        Rig::with(1, EngineOptions { cache_bytes: 200 << 10, ..EngineOptions::new("db") });
    let keys = (0..1_000).map(|n| format!("key{n:04}"));
    let value = "v".repeat(1_000);
    for key in keys.clone() {
        rig.txn(&[(&key, Some("first"))]);
        rig.txn(&[(&key, Some(&value))]);
    }
    rig.flush();
    let look_up = |key: &str, most| rig.engine.get_versioned(key.as_bytes(), None, most).unwrap();
    drop(rig.engine.read_ahead(keys.clone().map(|key| ahead(&key)).collect()).unwrap().run());
    for (key, n) in keys.zip(0..) {
        let GetVersioned::Ready(found) = look_up(&key, 0) else { panic!("{key} is not cached") };
        assert_eq!(found.map(|(version, _)| version), version(2, 2 * n + 1, 2 * n + 2));
        assert!(matches!(look_up(&key, 1), GetVersioned::NeedsDisk(_)), "{key} without its value");
    }
}

fn ahead(key: &str) -> AheadKey {
    AheadKey { key: key.into(), with_value: false }
}

#[test]
fn versions_that_were_read_ahead_yield_to_later_changes() {
    const KEYS: [&str; 5] = ["deleted", "hidden", "missing", "put", "same"];
    let mut rig = Rig::with(1, EngineOptions { cache_bytes: 0, ..options() });
    let past = rig.engine.snapshot();
    rig.txn(&["deleted", "hidden", "put", "same"].map(|key| (key, Some("1"))));
    rig.flush();
    let job = rig.engine.read_ahead(KEYS.map(ahead).into()).unwrap();
    rig.txn(&[("deleted", None), ("put", Some("2"))]);
    rig.delete_range("h", "i");
    rig.engine.keep_read_ahead(job.run());
    assert!(rig.engine.read_ahead(vec![ahead("put")]).is_none(), "a memtable has it");

    let expected = [None, None, None, version(2, 1, 2), version(1, 1, 1)];
    let in_memory = KEYS.map(|key| match rig.engine.get_versioned(key.as_bytes(), None, 0) {
        Ok(GetVersioned::Ready(found)) => found.map(|(version, _)| version),
        other => panic!("{key}: {other:?}"),
    });
    assert_eq!(in_memory, expected);
    assert_eq!(rig.version("same", Some(past.0)), None, "the result is newer than this snapshot");
    assert_eq!(rig.get("same").as_deref(), Some("1"), "the result has no values");
    rig.flush();
    assert_eq!(KEYS.map(|key| rig.version(key, None)), expected, "the result is of other tables");
}

/// A crash at any change of the flush leaves both range deletes of a transaction, or neither.
#[test]
fn txn_range_deletes_are_durable_together() {
    use crate::transfer::snapshot::SnapshotBody;
    use beachdb_base::txn::DeletedRange;
    use beachdb_env::sim::CrashKind;
    let range =
        |start: &str, end: &str| DeletedRange { start: start.into(), end: end.into(), follows: 0 };
    let mut outcomes = std::collections::BTreeSet::new();
    for at in 0..40 {
        let mut rig = Rig::new(at);
        rig.write(&[("b", Some("1")), ("m", Some("1")), ("y", Some("1"))]);
        rig.flush();
        // No sstable needs the first one.
        let ranges = [range("0", "1"), range("x", ""), range("a", "c")];
        rig.engine.apply_txn_with_ranges(LogIndex(rig.next_index), Term(1), &[], &ranges, &[]);
        rig.sim.disk.crash_at(rig.sim.disk.op_count() + at);
        assert!(rig.engine.start_flush());
        while rig.sim.jobs.run_all() > 0 {
            rig.completions().into_iter().for_each(|done| drop(rig.engine.job_done(done)));
        }
        rig.sim.disk.crash(CrashKind::PowerLoss);
        rig.sim.disk.restart();
        // The second open reads the full edit that the first one has written.
        rig.reopen().unwrap();
        rig.reopen().unwrap();
        let is_applied = rig.engine.last_seq().0 == 4;
        let found = ["b", "m", "y"].map(|key| rig.get(key).is_some());
        assert_eq!(found, [!is_applied, true, !is_applied], "crash at {at}");
        let state = rig.durable();
        let bodies = [SnapshotBody::of(state), SnapshotBody::keyless(state)];
        let versions = (state.to_edit().version(), bodies.each_ref().map(SnapshotBody::version));
        assert_eq!(versions, if is_applied { (2, [4, 5]) } else { (1, [1, 3]) });
        for body in bodies {
            assert_eq!(SnapshotBody::decode(&body.encode()), Ok(body));
        }
        outcomes.insert(is_applied);
    }
    assert_eq!(outcomes.len(), 2, "the crashes are before and after the edit");
}
