//! [`ConditionKeys`]: the newest versions of the keys that conditions in the log name, from the
//! append of an entry until it is applied.
//!
//! ```text
//!  append 44 if a…    a: read by round 1, which sees the state after entry 42
//!  apply  43 put a    a: 9
//!  round 1: a ↦ 7     a: 9, because entry 43 is newer than what the round saw
//!  apply  44 if a…    judged by 9; no later entry names a, so it is dropped
//! ```
//!
//! Invariants:
//! - A known version is the newest one after the last applied entry. Every applied entry updates
//!   it, even while its key is being read.
//! - A round's result counts only while its key waits for this round. A key can be dropped and
//!   named again in the meantime, and the result is then too old.
//! - Versions belong to keys and not to entries, so a truncation of the log makes none of them
//!   wrong.
//! - Flushes and compactions move versions, but never change which is the newest.

use beachdb_base::batch::{BatchRef, Op};
use beachdb_base::txn::Change;
use beachdb_base::{LogIndex, SequenceNumber};
use std::collections::BTreeMap;
use std::ops::Bound;

/// What is known of a key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Version {
    /// This round of reads looks the key up.
    Reading(u64),
    /// The sequence number that wrote the value; `None` if the key has no value.
    Known(Option<SequenceNumber>),
}

#[derive(Debug)]
struct Tracked {
    version: Version,
    /// The last entry with a condition on the key.
    until: LogIndex,
}

/// The tracked keys, each with its newest version or the round that reads it.
#[derive(Debug, Default)]
pub(crate) struct ConditionKeys {
    keys: BTreeMap<Vec<u8>, Tracked>,
    /// Bytes of all keys.
    bytes: usize,
}

impl ConditionKeys {
    /// The number of keys.
    pub fn len(&self) -> usize {
        self.keys.len()
    }

    /// Bytes of all keys.
    pub const fn bytes(&self) -> usize {
        self.bytes
    }

    /// What is known of `key`; `None` if it is not tracked.
    pub fn get(&self, key: &[u8]) -> Option<Version> {
        self.keys.get(key).map(|tracked| tracked.version)
    }

    /// Entry `index` has a condition on `key`, too. Returns whether the key is tracked.
    pub fn extend(&mut self, key: &[u8], index: LogIndex) -> bool {
        let tracked = self.keys.get_mut(key);
        tracked.map(|tracked| tracked.until = tracked.until.max(index)).is_some()
    }

    /// Tracks `key`, which is not tracked yet, until entry `index` is applied.
    pub fn track(&mut self, key: &[u8], version: Version, index: LogIndex) {
        self.bytes += key.len();
        let before = self.keys.insert(key.to_vec(), Tracked { version, until: index });
        debug_assert!(before.is_none(), "{} is tracked twice", key.escape_ascii());
    }

    /// `round` found this version of `key`; `None`: it could not read the key. Returns whether the
    /// key still waited for it.
    pub fn read(&mut self, round: u64, key: &[u8], found: Option<Option<SequenceNumber>>) -> bool {
        let Some(tracked) = self.keys.get_mut(key) else { return false };
        if tracked.version != Version::Reading(round) {
            return false;
        }
        match found {
            Some(present) => tracked.version = Version::Known(present),
            None => self.drop_key(key),
        }
        true
    }

    /// Entry `index` was applied. `first_seq` is the sequence number of its first operation; `None`
    /// if its operations were not applied.
    pub fn applied(
        &mut self,
        index: LogIndex,
        batch: &BatchRef<'_>,
        first_seq: Option<SequenceNumber>,
    ) {
        if self.keys.is_empty() {
            return;
        }
        if let Some(first_seq) = first_seq {
            self.written(batch, first_seq);
        }
        for condition in batch.conditions() {
            if self.keys.get(condition.key).is_some_and(|tracked| tracked.until <= index) {
                self.drop_key(condition.key);
            }
        }
    }

    fn written(&mut self, batch: &BatchRef<'_>, first_seq: SequenceNumber) {
        for (seq, op) in (first_seq.0..).zip(batch.ops()) {
            let (key, present) = match op {
                Op::Put { key, .. } => (key, Some(SequenceNumber(seq))),
                Op::Delete { key } => (key, None),
                Op::DeleteRange { start, end } => {
                    self.range_deleted(start, end);
                    continue;
                }
                // See `changed`.
                Op::Txn(_) => continue,
                Op::NoOp
                | Op::Register
                | Op::Membership(_)
                | Op::Access(_)
                | Op::Floor(_)
                | Op::Lease(_)
                | Op::Keys(_) => {
                    continue;
                }
            };
            if let Some(tracked) = self.keys.get_mut(key) {
                tracked.set(present);
            }
        }
    }

    /// A transaction has changed these keys under `seq`.
    pub fn changed(&mut self, changes: &[(Vec<u8>, Change)], seq: SequenceNumber) {
        if self.keys.is_empty() {
            return;
        }
        for (key, change) in changes {
            if let Some(tracked) = self.keys.get_mut(key) {
                tracked.set(matches!(change, Change::Put { .. }).then_some(seq));
            }
        }
    }

    pub fn deleted(&mut self, key: &[u8]) {
        if let Some(tracked) = self.keys.get_mut(key) {
            tracked.set(None);
        }
    }

    pub fn range_deleted(&mut self, start: &[u8], end: &[u8]) {
        let end = if end.is_empty() { Bound::Unbounded } else { Bound::Excluded(end) };
        let range = (Bound::Included(start), end);
        self.keys.range_mut::<[u8], _>(range).for_each(|(_, key)| key.set(None));
    }

    fn drop_key(&mut self, key: &[u8]) {
        if self.keys.remove(key).is_some() {
            self.bytes -= key.len();
        }
    }

    /// Drops all keys. Results of rounds that are not done no longer count.
    pub fn clear(&mut self) {
        self.keys.clear();
        self.bytes = 0;
    }
}

impl Tracked {
    /// An entry was applied that gave the key this version.
    fn set(&mut self, present: Option<SequenceNumber>) {
        let is_read = matches!(self.version, Version::Reading(_));
        if is_read && beachdb_base::planted!(ReadAheadIgnoresWrites) {
            return;
        }
        self.version = Version::Known(present);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use beachdb_base::batch::WriteBatch;
    use beachdb_base::conditions::Expect;

    const KEYS: [&[u8]; 3] = [b"a", b"b", b"c"];

    fn seq(n: u64) -> Option<SequenceNumber> {
        Some(SequenceNumber(n))
    }

    fn apply(keys: &mut ConditionKeys, index: u64, batch: &WriteBatch, first_seq: u64) {
        let batch = BatchRef::parse(batch.as_bytes()).unwrap();
        keys.applied(LogIndex(index), &batch, seq(first_seq));
    }

    /// Three keys that round 1 reads for entry 9.
    fn reading() -> ConditionKeys {
        let mut keys = ConditionKeys::default();
        for key in KEYS {
            keys.track(key, Version::Reading(1), LogIndex(9));
        }
        keys
    }

    #[test]
    fn entries_applied_during_a_read_are_newer_than_its_result() {
        let mut keys = reading();
        let mut batch = WriteBatch::new();
        batch.put(b"a", b"").unwrap();
        batch.delete_range(b"b", b"c").unwrap();
        apply(&mut keys, 5, &batch, 20);
        assert_eq!(KEYS.map(|key| keys.read(1, key, Some(seq(7)))), [false, false, true]);
        let versions = KEYS.map(|key| keys.get(key).unwrap());
        assert_eq!(versions, [seq(20), None, seq(7)].map(Version::Known));
    }

    #[test]
    fn transaction_applied_during_a_read_is_newer_than_its_result() {
        let mut keys = reading();
        let put = Change::Put { value: Vec::new(), before: None, lease: Default::default() };
        let changes = [(b"a".to_vec(), put), (b"b".to_vec(), Change::Delete)];
        keys.changed(&changes, SequenceNumber(20));
        assert_eq!(KEYS.map(|key| keys.read(1, key, Some(seq(7)))), [false, false, true]);
        let versions = KEYS.map(|key| keys.get(key).unwrap());
        assert_eq!(versions, [seq(20), None, seq(7)].map(Version::Known));
    }

    #[test]
    fn result_of_an_earlier_round_does_not_count() {
        let mut keys = reading();
        keys.clear();
        assert!(!keys.read(1, b"a", Some(seq(7))));
        keys.track(b"a", Version::Reading(2), LogIndex(9));
        assert!(!keys.read(1, b"a", Some(seq(7))), "an entry may have changed it in between");
        assert!(keys.read(2, b"a", Some(seq(8))));
        assert_eq!(keys.get(b"a"), Some(Version::Known(seq(8))));
    }

    #[test]
    fn key_is_dropped_with_the_last_entry_that_names_it() {
        let mut keys = reading();
        assert!(keys.extend(b"a", LogIndex(12)) && !keys.extend(b"d", LogIndex(12)));
        let mut batch = WriteBatch::new();
        for key in KEYS {
            batch.require(key, Expect::Exists).unwrap();
        }
        apply(&mut keys, 9, &batch, 20);
        assert_eq!((keys.len(), keys.bytes()), (1, 1));
        apply(&mut keys, 12, &batch, 20);
        assert_eq!((keys.len(), keys.bytes()), (0, 0));
    }

    #[test]
    fn key_that_could_not_be_read_is_unknown_again() {
        let mut keys = reading();
        assert!(keys.read(1, b"a", None));
        assert_eq!((keys.get(b"a"), keys.bytes()), (None, 2));
    }
}
