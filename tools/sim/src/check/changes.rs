//! [`ChangeLog`]: the changes of all clients in the order of the log, and the history floor. What a
//! watch returns is compared with them.
//!
//! For a watch of a range from N on, each reply implies the following:
//!
//! - changes, complete through M: exactly the changes of the range from N through M
//! - no change through M: there was none. M is below N if the node lags
//! - `SNAPSHOT_TOO_OLD`, also to a read: N is below the history floor, or a node without disk space
//!   may have dropped it

use crate::hooks::{Verdict, Violation};
use beachdb_base::SequenceNumber;
use beachdb_base::change::{Change, ChangeKind, Changes};
use beachdb_base::txn::{Txn, TxnOp};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};

/// The model's changes, with which the replies to watches are compared.
#[derive(Debug, Default)]
pub struct ChangeLog {
    /// Sorted by sequence number. Those of a transaction are in the order of its operations.
    changes: Vec<Change>,
    /// Changes before this number are forgotten.
    oldest: SequenceNumber,
    floor: Option<SequenceNumber>,
    /// A node without disk space may have dropped its history before this number.
    shortened_to: SequenceNumber,
    /// Whether the cluster records where its batches end.
    pub has_timeline: bool,
    /// The first number of each recorded batch, by its last number.
    batches: BTreeMap<SequenceNumber, SequenceNumber>,
    /// The numbers of the range deletes that became tombstones.
    small_ranges: BTreeSet<SequenceNumber>,
}

/// A range of keys; an empty `end` is past the last one.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct KeyRange {
    /// The first key.
    pub start: Bytes,
    /// The first key after the range.
    pub end: Bytes,
}

impl ChangeLog {
    /// The next change.
    pub fn push(&mut self, change: Change) {
        self.changes.push(change);
    }

    /// A small range with these keys was deleted.
    pub fn push_tombstones(&mut self, keys: Vec<Bytes>, seq: SequenceNumber) {
        self.small_ranges.insert(seq);
        self.changes.extend(keys.into_iter().map(|key| Change {
            seq,
            key,
            kind: ChangeKind::Delete,
        }));
    }

    /// The operations of one batch have got these numbers.
    pub fn add_batch(&mut self, first: SequenceNumber, last: SequenceNumber) {
        if self.has_timeline && first < last {
            self.batches.insert(last, first);
        }
    }

    /// The state that a native read at `seq` must see.
    #[must_use]
    pub fn state_at(&self, seq: SequenceNumber) -> SequenceNumber {
        match self.batches.range(seq.next()..).next() {
            Some((_, first)) if *first <= seq => first.prev(),
            _ => seq,
        }
    }

    /// The same transaction, whose reads name these states.
    #[must_use]
    pub fn rounded(&self, txn: &Txn) -> Txn {
        with_snapshots(txn, &|seq| self.state_at(seq))
    }

    /// The same for etcd's API, whose reads see the whole batch of their revision.
    #[must_use]
    pub fn rounded_up(&self, txn: &Txn) -> Txn {
        with_snapshots(txn, &|seq| match self.batches.range(seq..).next() {
            Some((last, first)) if *first <= seq => *last,
            _ => seq,
        })
    }

    /// Every node has the history from this number on.
    #[must_use]
    pub fn kept_from(&self) -> Option<SequenceNumber> {
        self.floor.map(|floor| floor.max(self.shortened_to))
    }

    /// A node whose last sequence number is `last` has no disk space.
    pub fn node_is_full(&mut self, last: SequenceNumber) {
        self.shortened_to = self.shortened_to.max(last.next());
    }

    /// Whether any node has been without disk space.
    #[must_use]
    pub fn had_full_node(&self) -> bool {
        self.shortened_to > SequenceNumber::ZERO
    }

    /// The history floor, once the cluster has one.
    #[must_use]
    pub const fn floor(&self) -> Option<SequenceNumber> {
        self.floor
    }

    /// A transaction or an entry about leases was applied under this number. The first one begins
    /// the history.
    pub fn need_history(&mut self, seq: SequenceNumber) {
        self.floor.get_or_insert(seq);
    }

    /// An entry was applied that asks for the floor `asked`. The last sequence number after it is
    /// `last`.
    ///
    /// The first floor is the number of its own entry, because some nodes have no older versions.
    pub fn raise_floor(&mut self, asked: SequenceNumber, last: SequenceNumber) {
        self.floor = Some(match self.floor {
            None => last,
            Some(floor) => floor.max(self.state_at(asked.min(last))),
        });
    }

    /// Forgets the changes before `oldest`.
    pub fn prune(&mut self, oldest: SequenceNumber) {
        self.oldest = oldest;
        self.small_ranges = self.small_ranges.split_off(&oldest);
        self.changes.drain(..self.changes.partition_point(|change| change.seq < oldest));
    }

    /// Whether a client's write has this number. The delete of an empty range has no change.
    #[must_use]
    pub fn has_write(&self, seq: SequenceNumber) -> bool {
        self.since(seq).first().is_some_and(|it| it.seq == seq) || self.small_ranges.contains(&seq)
    }

    /// Changes from `from` on.
    #[must_use]
    pub fn since(&self, from: SequenceNumber) -> &[Change] {
        &self.changes[self.changes.partition_point(|change| change.seq < from)..]
    }

    /// A watch of `range` from `from` on, or from an unknown present if that is 0, found this.
    pub fn check(&self, range: &KeyRange, from: SequenceNumber, found: &Changes) -> Verdict {
        // Which number was the present is known from the first change. Later requests continue
        // after `through`.
        let begins = match from {
            SequenceNumber::ZERO => found.changes.first().map_or(found.through.next(), |c| c.seq),
            from => from,
        };
        if begins < self.oldest {
            return Ok(());
        }
        let asked = self.since(begins).iter().take_while(|change| change.seq <= found.through);
        let expected: Vec<Change> = asked.filter_map(|change| part(change, range)).collect();
        let changes = found.changes.iter().flat_map(|change| self.key_by_key(change)).collect();
        let found = Changes { changes, through: found.through };
        let differs = (0..found.changes.len().max(expected.len()))
            .find(|n| found.changes.get(*n) != expected.get(*n));
        let Some(differs) = differs else { return Ok(()) };
        let what = format!(
            "a watch of {range:?} from {from} found {} changes through {}, expected {}; number {differs} is {:?}, expected {:?}",
            found.changes.len(),
            found.through,
            expected.len(),
            found.changes.get(differs),
            expected.get(differs)
        );
        Err(Violation::new("watches-get-every-change-once", what))
    }

    /// The model deletes the keys of a transaction one by one. A range delete of a transaction
    /// must therefore stand for all changes of its number in its range, and these must be deletes.
    /// So must that of a replica which could not read a small range.
    fn key_by_key(&self, change: &Change) -> Vec<Change> {
        let ChangeKind::DeleteRange { end } = &change.kind else { return vec![change.clone()] };
        let same = self.since(change.seq).iter().take_while(|other| other.seq == change.seq);
        let range = KeyRange { start: change.key.clone(), end: end.clone() };
        let inside: Vec<_> = same.clone().filter_map(|other| part(other, &range)).collect();
        let is_delete = |other: &Change| other.kind == ChangeKind::Delete;
        let is_of_txn = same.clone().any(is_delete) && inside.iter().all(is_delete);
        if is_of_txn || self.small_ranges.contains(&change.seq) {
            inside
        } else {
            vec![change.clone()]
        }
    }

    /// A node refused to show the state, or the changes, as of `seq`, because they are too old.
    pub fn check_too_old(&self, seq: SequenceNumber, message: &str) -> Verdict {
        match self.kept_from() {
            Some(floor) if seq >= floor => {
                let what =
                    format!("{seq} was refused, but the history floor is {floor}: {message}");
                Err(Violation::new("history-is-kept", what))
            }
            _ => Ok(()),
        }
    }
}

/// A copy of `txn` whose reads have other snapshots.
fn with_snapshots(txn: &Txn, round: &dyn Fn(SequenceNumber) -> SequenceNumber) -> Txn {
    let mut txn = txn.clone();
    for op in txn.then_ops.iter_mut().chain(&mut txn.else_ops) {
        match op {
            TxnOp::Read { snapshot, .. } => *snapshot = round(*snapshot),
            TxnOp::Txn(inner) => *inner = with_snapshots(inner, round),
            _ => {}
        }
    }
    txn
}

/// The part of a change that is in the range.
fn part(change: &Change, range: &KeyRange) -> Option<Change> {
    let ends_before = |end: &Bytes, key: &Bytes| !end.is_empty() && end <= key;
    let ChangeKind::DeleteRange { end } = &change.kind else {
        let is_in = change.key >= range.start && !ends_before(&range.end, &change.key);
        return is_in.then(|| change.clone());
    };
    let start = change.key.clone().max(range.start.clone());
    let end = match (end.is_empty(), range.end.is_empty()) {
        (true, _) => range.end.clone(),
        (_, true) => end.clone(),
        _ => end.clone().min(range.end.clone()),
    };
    let is_empty = ends_before(&end, &start);
    let kind = ChangeKind::DeleteRange { end };
    (!is_empty).then_some(Change { seq: change.seq, key: start, kind })
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn seq(seq: u64) -> SequenceNumber {
        SequenceNumber(seq)
    }

    fn delete(at: u64, key: &'static str) -> Change {
        Change { seq: seq(at), key: key.into(), kind: ChangeKind::Delete }
    }

    fn delete_range(at: u64, start: &'static str, end: &'static str) -> Change {
        let kind = ChangeKind::DeleteRange { end: end.into() };
        Change { seq: seq(at), key: start.into(), kind }
    }

    /// 2 changes two keys at once.
    fn log() -> ChangeLog {
        let mut log = ChangeLog::default();
        for change in [
            delete(1, "a"),
            delete(2, "a"),
            delete(2, "b"),
            delete_range(4, "a", "c"),
            delete(6, "c"),
        ] {
            log.push(change);
        }
        log
    }

    #[track_caller]
    fn check(
        start: &'static str,
        end: &'static str,
        from: u64,
        through: u64,
        found: &[Change],
    ) -> bool {
        let range = KeyRange { start: start.into(), end: end.into() };
        let found = Changes { changes: found.to_vec(), through: seq(through) };
        let verdict = log().check(&range, seq(from), &found);
        assert!(verdict.as_ref().err().is_none_or(|v| v.rule == "watches-get-every-change-once"));
        verdict.is_ok()
    }

    #[test]
    fn watch_gets_all_changes_of_its_range_and_no_others() {
        assert!(check("b", "", 1, 6, &[delete(2, "b"), delete_range(4, "b", "c"), delete(6, "c")]));
        assert!(check("a", "b", 2, 3, &[delete(2, "a")]));
        assert!(check("a", "b", 5, 6, &[]), "no change");
        assert!(!check("a", "b", 2, 4, &[delete(2, "a")]), "one is lost");
        assert!(!check("a", "b", 4, 4, &[]), "progress has overtaken a change");
        assert!(!check("", "", 2, 2, &[delete(2, "a")]), "a sequence number is split");
        assert!(!check("a", "b", 2, 3, &[delete(2, "a"), delete(2, "a")]), "twice");
        assert!(!check("a", "b", 2, 3, &[delete(1, "a"), delete(2, "a")]), "seen before");
        assert!(!check("a", "b", 5, 6, &[delete(6, "c")]), "outside of the range");
        assert!(check("a", "b", 5, 3, &[]), "the node lags");
        assert!(!check("a", "b", 5, 3, &[delete(2, "a")]), "back in time");
    }

    #[test]
    fn watch_from_now_on_begins_somewhere_and_is_complete_from_there() {
        assert!(check("", "", 0, 6, &[delete(6, "c")]));
        assert!(check("", "", 0, 6, &[]));
        assert!(!check("", "", 0, 6, &[delete_range(4, "a", "c")]));
    }

    #[test]
    fn only_what_is_below_the_floor_is_too_old() {
        let mut log = ChangeLog::default();
        assert_eq!(log.check_too_old(seq(3), ""), Ok(()), "no history was promised");
        log.raise_floor(SequenceNumber::ZERO, seq(5));
        log.raise_floor(seq(9), seq(8));
        assert_eq!(log.floor(), Some(seq(8)));
        log.raise_floor(seq(6), seq(9));
        assert_eq!(log.check_too_old(seq(7), ""), Ok(()));
        assert_eq!(log.check_too_old(seq(8), "").expect_err("kept").rule, "history-is-kept");
    }
}
