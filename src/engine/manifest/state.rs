//! The durable state: the result of applying all version edits.
//!
//! Invariants, each checked by [`State::apply`] and refused as an error (a damaged or foreign
//! manifest must not panic):
//! - Numbers never decrease. An sstable's file number is below the next file number, and its
//!   sequence numbers are at most the last one.
//! - Sstables of level 0 may overlap, and a higher file number is newer. Within a deeper level,
//!   sstables do not overlap.
//! - An edit removes only existing items and adds only new ones. Removals come first, so that one
//!   edit can move an sstable.
//! - One edit adds all range deletes of a sequence number. The state has at most
//!   [`MAX_STORED_RANGE_DELETES`].
//!
//! The cost of an edit depends on its own size, so opening takes time in proportion to edits plus
//! sstables. The event loop copies the state for each edit, but the copies share the sstables'
//! descriptions. For 10,000 sstables, a copy takes 0.3 ms instead of 3 ms.

use crate::manifest::edit::{MAX_LEVELS, RangeDelete, TableMeta, VersionEdit};
use beachdb_base::limits::{
    MAX_FILE_NUMBER, MAX_RECORD_BYTES, MAX_STORED_INDEX, MAX_STORED_RANGE_DELETES, MAX_STORED_SEQ,
};
use beachdb_base::{LogIndex, SequenceNumber, Term};
use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

/// Roughly the most bytes of a record that describe sstables. All live range deletes fit the rest.
const SSTABLE_BYTES_IN_EDIT: usize = MAX_RECORD_BYTES / 3;

/// The state that results from all edits of a manifest.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct State {
    /// The last log entry whose effects the sstables hold.
    pub applied: (LogIndex, Term),
    /// The last sequence number that the sstables hold.
    pub last_seq: SequenceNumber,
    /// The oldest sequence number that can be read.
    pub oldest_readable: SequenceNumber,
    /// File numbers from here on are unused.
    pub next_file: u64,
    /// The last entry of the installed snapshot, until a flush moves `applied` past it. The log may
    /// legitimately end before this entry.
    pub installed: Option<(LogIndex, Term)>,
    /// The live sstables by number. Changed by [`State::apply`] only.
    pub tables: BTreeMap<u64, Arc<TableMeta>>,
    /// The range deletes that may still hide something in an sstable: the first one of each
    /// sequence number. [`State::all_range_deletes`] also has the others.
    pub range_deletes: BTreeMap<u64, RangeDelete>,
    /// The remaining range deletes of each sequence number, in order. No list is empty.
    pub(crate) further_range_deletes: BTreeMap<u64, Vec<RangeDelete>>,
    pub(crate) sorted: [BTreeSet<ByFirstKey>; MAX_LEVELS as usize],
}

/// Orders the sstables of a level without overlaps by their first key.
#[derive(Clone, Debug)]
pub(crate) struct ByFirstKey(Arc<TableMeta>);

impl Ord for ByFirstKey {
    fn cmp(&self, other: &Self) -> Ordering {
        self.0.smallest_key.cmp(&other.0.smallest_key)
    }
}

impl PartialOrd for ByFirstKey {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for ByFirstKey {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for ByFirstKey {}

impl State {
    /// Adds one edit. The error says what contradicts the state; the state is then half changed and
    /// useless.
    pub fn apply(&mut self, edit: &VersionEdit) -> Result<(), String> {
        let not_back = |name: &str, old: u64, new: u64| {
            if new < old {
                return Err(format!("the {name} decreases from {old} to {new}"));
            }
            Ok(())
        };

        if edit.full {
            *self = Self::default();
        }
        if let Some(applied) = edit.applied {
            not_back("applied index", self.applied.0.0, applied.0.0)?;
            self.applied = applied;
            self.installed = self.installed.filter(|installed| *installed == applied);
        }
        if let Some(installed) = edit.installed {
            if installed != self.applied {
                return Err(format!(
                    "a snapshot of entry {} is installed, but the applied index is {}",
                    installed.0, self.applied.0
                ));
            }
            self.installed = Some(installed);
        }
        if let Some(seq) = edit.last_seq {
            not_back("last sequence number", self.last_seq.0, seq.0)?;
            self.last_seq = seq;
        }
        if let Some(seq) = edit.oldest_readable {
            not_back("oldest readable sequence number", self.oldest_readable.0, seq.0)?;
            self.oldest_readable = seq;
        }
        if let Some(number) = edit.next_file {
            not_back("next file number", self.next_file, number)?;
            self.next_file = number;
        }
        for &(level, number) in &edit.removed {
            self.remove_sstable(level, number)?;
        }
        for sstable in &edit.added {
            self.add_sstable(sstable)?;
        }
        for seq in &edit.forgotten {
            self.further_range_deletes.remove(seq);
            if self.range_deletes.remove(seq).is_none() {
                return Err(format!(
                    "the edit removes the range delete with sequence number {seq}, which does not exist"
                ));
            }
        }
        for deletes in edit.range_deletes.chunk_by(|a, b| a.seq == b.seq) {
            self.add_range_deletes(&deletes[0], &deletes[1..])?;
        }
        if self.oldest_readable > self.last_seq {
            return Err(format!(
                "the oldest readable sequence number {} is above the last one, {}",
                self.oldest_readable, self.last_seq
            ));
        }
        Ok(())
    }

    fn remove_sstable(&mut self, level: u8, number: u64) -> Result<(), String> {
        match self.tables.remove(&number) {
            Some(sstable) if sstable.level == level => {
                if level > 0 {
                    self.sorted[usize::from(level)].remove(&ByFirstKey(sstable));
                }
                Ok(())
            }
            _ => Err(format!(
                "the edit removes sstable {number:016x} from level {level}, which does not contain it"
            )),
        }
    }

    fn add_sstable(&mut self, sstable: &TableMeta) -> Result<(), String> {
        let number = sstable.number;
        if number >= self.next_file {
            return Err(format!(
                "sstable {number:016x} is not below the next file number {:016x}",
                self.next_file
            ));
        }
        let seq = sstable.largest_seq.max(sstable.cleared_to);
        if seq > self.last_seq.0 {
            return Err(format!(
                "sstable {number:016x} contains sequence number {seq}, but the last one is {}",
                self.last_seq
            ));
        }
        let sstable = Arc::new(sstable.clone());
        if sstable.level > 0 {
            self.add_sorted(&sstable)?;
        }
        if self.tables.insert(number, sstable).is_some() {
            return Err(format!("sstable {number:016x} is added twice"));
        }
        Ok(())
    }

    /// Below level 0 no two sstables of a level may hold the same key.
    fn add_sorted(&mut self, sstable: &Arc<TableMeta>) -> Result<(), String> {
        let TableMeta { level, number, .. } = **sstable;
        let Some(sstables) = self.sorted.get_mut(usize::from(level)) else {
            return Err(format!("sstable {number:016x} has the unknown level {level}"));
        };
        let at = ByFirstKey(Arc::clone(sstable));
        let before = sstables.range(..=&at).next_back();
        let after = sstables.range((Bound::Excluded(&at), Bound::Unbounded)).next();
        let before = before.filter(|other| other.0.largest_key >= sstable.smallest_key);
        let after = after.filter(|other| other.0.smallest_key <= sstable.largest_key);
        if let Some(other) = before.or(after) {
            return Err(format!(
                "sstables {number:016x} and {:016x} of level {level} overlap",
                other.0.number
            ));
        }
        sstables.insert(at);
        Ok(())
    }

    fn add_range_deletes(
        &mut self,
        delete: &RangeDelete,
        further: &[RangeDelete],
    ) -> Result<(), String> {
        let seq = delete.seq;
        if seq > self.last_seq.0 {
            return Err(format!(
                "a range delete has sequence number {seq}, but the last one is {}",
                self.last_seq
            ));
        }
        if self.range_deletes.insert(seq, delete.clone()).is_some() {
            return Err(format!("the range delete of sequence number {seq} is added twice"));
        }
        if !further.is_empty() {
            self.further_range_deletes.insert(seq, further.to_vec());
        }
        let further: usize = self.further_range_deletes.values().map(Vec::len).sum();
        let count = self.range_deletes.len() + further;
        if count > MAX_STORED_RANGE_DELETES {
            return Err(format!("{count} range deletes, the limit is {MAX_STORED_RANGE_DELETES}"));
        }
        Ok(())
    }

    /// The range deletes, in the order in which they were applied.
    pub fn all_range_deletes(&self) -> impl Iterator<Item = &RangeDelete> {
        self.range_deletes.iter().flat_map(|(seq, first)| {
            std::iter::once(first).chain(self.further_range_deletes.get(seq).into_iter().flatten())
        })
    }

    /// The sstables of a level below 0 by ascending key; those of level 0 by number, oldest first.
    pub fn level(&self, level: u8) -> impl Iterator<Item = &TableMeta> {
        let newest = if level == 0 { Some(self.tables.values()) } else { None };
        let newest = newest.into_iter().flatten().filter(|t| t.level == 0);
        let sorted =
            self.sorted.get(usize::from(level)).into_iter().flatten().map(|sstable| &sstable.0);
        newest.chain(sorted).map(|sstable| &**sstable)
    }

    /// Checks that the numbers are far enough from overflow for the engine to increment them. A
    /// file may hold any value, but no state that BeachDB wrote reaches these limits.
    pub fn check_limits(&self) -> Result<(), String> {
        for (what, found, max) in [
            ("applied index", self.applied.0.0, MAX_STORED_INDEX),
            ("applied term", self.applied.1.0, MAX_STORED_INDEX),
            ("last sequence number", self.last_seq.0, MAX_STORED_SEQ),
            ("next file number", self.next_file, MAX_FILE_NUMBER),
        ] {
            if found > max {
                return Err(format!("{what} {found}, the limit is {max}"));
            }
        }
        Ok(())
    }

    /// The state as edits that each fit a manifest record: a full edit, and then as many as the
    /// remaining sstables need.
    #[must_use]
    pub(crate) fn to_edits(&self) -> Vec<VersionEdit> {
        let mut first = self.to_edit();
        let sstables = std::mem::take(&mut first.added);
        let mut edits = vec![first];
        let mut bytes = 0;
        for sstable in sstables {
            if bytes >= SSTABLE_BYTES_IN_EDIT {
                edits.push(VersionEdit::default());
                bytes = 0;
            }
            bytes +=
                sstable.smallest_key.len() + sstable.largest_key.len() + size_of::<TableMeta>();
            edits.last_mut().expect("there is a first one").added.push(sstable);
        }
        edits
    }

    /// The state as one full edit.
    #[must_use]
    pub fn to_edit(&self) -> VersionEdit {
        VersionEdit {
            full: true,
            applied: Some(self.applied),
            last_seq: Some(self.last_seq),
            oldest_readable: Some(self.oldest_readable),
            next_file: Some(self.next_file),
            installed: self.installed,
            added: self.tables.values().map(|sstable| TableMeta::clone(sstable)).collect(),
            removed: Vec::new(),
            range_deletes: self.all_range_deletes().cloned().collect(),
            forgotten: Vec::new(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sstable(number: u64, level: u8) -> TableMeta {
        TableMeta {
            level,
            number,
            bytes: 4096,
            entries: 3,
            deletes: 1,
            smallest_seq: 1,
            largest_seq: 3,
            smallest_key: b"a".to_vec(),
            largest_key: b"k\xff".to_vec(),
            cleared_to: 0,
        }
    }

    fn keys(number: u64, level: u8, smallest: &[u8], largest: &[u8]) -> TableMeta {
        TableMeta {
            smallest_key: smallest.to_vec(),
            largest_key: largest.to_vec(),
            ..sstable(number, level)
        }
    }

    #[test]
    fn tables_of_a_level_below_0_are_disjoint_and_those_of_level_0_need_not_be() {
        let begin = VersionEdit {
            next_file: Some(20),
            last_seq: Some(SequenceNumber(9)),
            added: vec![keys(1, 1, b"d", b"f"), keys(2, 1, b"m", b"m"), keys(3, 2, b"a", b"z")],
            ..VersionEdit::default()
        };
        let mut state = State::default();
        state.apply(&begin).unwrap();
        let add = |sstable| VersionEdit { added: vec![sstable], ..VersionEdit::default() };
        for (smallest, largest) in
            [("a", "d"), ("d", "d"), ("e", "e"), ("f", "g"), ("a", "z"), ("m", "m"), ("l", "m")]
        {
            let sstable = keys(4, 1, smallest.as_bytes(), largest.as_bytes());
            let text = state.clone().apply(&add(sstable)).unwrap_err();
            assert!(text.contains("of level 1 overlap"), "{smallest}..{largest}: {text}");
        }
        for (smallest, largest) in [("a", "c"), ("f\0", "l"), ("n", "z")] {
            let sstable = keys(4, 1, smallest.as_bytes(), largest.as_bytes());
            state.clone().apply(&add(sstable)).unwrap();
        }
        state.apply(&add(keys(5, 0, b"a", b"z"))).unwrap();
        state.apply(&add(keys(6, 0, b"a", b"z"))).unwrap();
        // A move: gone from one level, there in the next, in one edit.
        let edit = VersionEdit {
            removed: vec![(2, 3), (1, 2)],
            added: vec![keys(2, 2, b"m", b"m")],
            ..VersionEdit::default()
        };
        state.apply(&edit).unwrap();
        let numbers = |level| state.level(level).map(|t| t.number).collect::<Vec<_>>();
        assert_eq!((numbers(0), numbers(1), numbers(2)), (vec![5, 6], vec![1], vec![2]));
        let mut copy = State::default();
        copy.apply(&state.to_edit()).unwrap();
        assert_eq!(copy, state);
    }

    #[test]
    fn range_deletes_come_and_go_and_are_bounded() {
        let delete = |seq| RangeDelete { seq, start: b"a".to_vec(), end: b"c".to_vec() };
        let add = |seqs: std::ops::Range<u64>| VersionEdit {
            last_seq: Some(SequenceNumber(1_000_000)),
            range_deletes: seqs.map(delete).collect(),
            ..VersionEdit::default()
        };
        let mut state = State::default();
        state.apply(&add(1..4)).unwrap();
        assert!(state.clone().apply(&add(2..3)).unwrap_err().contains("added twice"));
        assert!(state.clone().apply(&add(1_000_001..1_000_002)).unwrap_err().contains("last one"));
        let forget = VersionEdit { forgotten: vec![2], ..VersionEdit::default() };
        state.apply(&forget).unwrap();
        assert!(state.clone().apply(&forget).unwrap_err().contains("does not exist"));
        let mut copy = State::default();
        copy.apply(&state.to_edit()).unwrap();
        assert_eq!(copy, state);
        let most = MAX_STORED_RANGE_DELETES as u64;
        state.apply(&add(10..10 + most - 2)).unwrap();
        assert!(state.apply(&add(5..6)).unwrap_err().contains("the limit"));
    }

    #[test]
    fn state_refuses_contradictions() {
        let mut state = State::default();
        let first = VersionEdit {
            next_file: Some(9),
            last_seq: Some(SequenceNumber(9)),
            added: vec![sstable(5, 0)],
            ..VersionEdit::default()
        };
        state.apply(&first).unwrap();
        let refused = |edit: VersionEdit| state.clone().apply(&edit).unwrap_err();
        let edit = VersionEdit::default;
        assert!(refused(VersionEdit { added: vec![sstable(5, 0)], ..edit() }).contains("twice"));
        assert!(
            refused(VersionEdit { added: vec![sstable(9, 0)], ..edit() }).contains("not below")
        );
        assert!(
            refused(VersionEdit { removed: vec![(0, 4)], ..edit() })
                .contains("does not contain it")
        );
        assert!(refused(VersionEdit { next_file: Some(8), ..edit() }).contains("decreases"));
        let mut copy = State::default();
        copy.apply(&state.to_edit()).unwrap();
        assert_eq!(copy, state);
    }

    #[test]
    fn a_state_is_a_snapshot_until_something_else_is_applied() {
        let at = |index| Some((LogIndex(index), Term(2)));
        let mut state = State::default();
        let edit = VersionEdit { applied: at(7), installed: at(7), ..VersionEdit::default() };
        state.apply(&edit).unwrap();
        assert_eq!(state.installed, at(7));
        let mut copy = State::default();
        copy.apply(&state.to_edit()).unwrap();
        assert_eq!(copy, state, "a rotation keeps it");
        state.apply(&VersionEdit { next_file: Some(9), ..VersionEdit::default() }).unwrap();
        assert_eq!(state.installed, at(7));
        let elsewhere = VersionEdit { installed: at(8), ..VersionEdit::default() };
        assert!(state.clone().apply(&elsewhere).unwrap_err().contains("snapshot of entry 8"));
        state.apply(&VersionEdit { applied: at(8), ..VersionEdit::default() }).unwrap();
        assert_eq!(state.installed, None);
    }

    #[test]
    fn numbers_without_headroom_are_told_from_the_largest_possible_ones() {
        let most = State {
            applied: (LogIndex(MAX_STORED_INDEX), Term(MAX_STORED_INDEX)),
            last_seq: SequenceNumber(MAX_STORED_SEQ),
            next_file: MAX_FILE_NUMBER,
            ..State::default()
        };
        most.check_limits().unwrap();
        let refused = |change: fn(&mut State)| {
            let mut state = most.clone();
            change(&mut state);
            state.check_limits().unwrap_err()
        };
        assert!(refused(|s| s.applied.0.0 += 1).contains("applied index"));
        assert!(refused(|s| s.applied.1.0 = u64::MAX).contains("applied term"));
        assert!(refused(|s| s.last_seq = SequenceNumber::MAX).contains("last sequence number"));
        assert!(refused(|s| s.next_file = u64::MAX).contains("next file number"));
    }
}
