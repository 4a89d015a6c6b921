//! What a transaction must come to: its operations are executed one after the other on a few maps.
//!
//! The product decides all branches first, and reads later, in parts. So the two have nothing in
//! common but the rules.

use super::leases::Leases;
use super::versions::{Value, Versions};
use beachdb_base::change::{Change, ChangeKind};
use beachdb_base::txn::{
    Compare, CompareIs, CompareTarget, Entry, OpResult, Txn, TxnOp, TxnResult,
};
use beachdb_base::{LeaseId, LogIndex, SequenceNumber};
use beachdb_proto::ErrorCode;
use bytes::Bytes;
use std::collections::BTreeMap;

/// Keys with their new values; `None`: deleted.
pub type KeyChanges = Vec<(Bytes, Option<Value>)>;

/// The state before a transaction.
#[derive(Clone, Copy)]
pub struct Before<'a> {
    /// All keys.
    pub keys: &'a Versions,
    /// All leases.
    pub leases: &'a Leases,
    /// The transaction sees the leases after this entry.
    pub index: LogIndex,
    /// The oldest snapshot that may be read.
    pub floor: SequenceNumber,
    /// The last sequence number before the transaction.
    pub at: SequenceNumber,
}

/// A transaction that is executed.
pub struct Execution<'a> {
    before: Before<'a>,
    /// The sequence number of its changes.
    seq: SequenceNumber,
    /// The changed keys, in the order of the operations.
    changes: KeyChanges,
}

impl<'a> Execution<'a> {
    /// The changes get the number `seq`.
    #[must_use]
    pub const fn new(before: Before<'a>, seq: SequenceNumber) -> Self {
        Self { before, seq, changes: Vec::new() }
    }

    /// Executes the transaction, or one that is nested in it. After an error, none of its changes
    /// count.
    pub fn run(&mut self, txn: &Txn) -> Result<TxnResult, ErrorCode> {
        let succeeded = txn.compares.iter().all(|compare| self.holds(compare));
        let ops = if succeeded { &txn.then_ops } else { &txn.else_ops };
        let ops = ops.iter().map(|op| self.run_op(op)).collect::<Result<_, _>>()?;
        Ok(TxnResult { seq: self.seq, succeeded, ops })
    }

    /// The same for a large transaction, which reports the errors of its changes first.
    pub fn run_large(&mut self, txn: &Txn) -> Result<TxnResult, ErrorCode> {
        Self::new(self.before, self.seq).run(&only_changes(txn))?;
        self.run(txn)
    }

    /// What was changed, in the order in which watches get it.
    #[must_use]
    pub fn into_changes(self) -> KeyChanges {
        self.changes
    }

    fn run_op(&mut self, op: &TxnOp) -> Result<OpResult, ErrorCode> {
        match op {
            TxnOp::Put { key, value, lease } => self.put(key, value, *lease),
            TxnOp::Update { key, value, lease } => {
                let Before { keys, at, .. } = self.before;
                let (_, old) = keys.at(key, at).ok_or(ErrorCode::KeyNotFound)?;
                self.put(key, value.as_deref().unwrap_or(&old.bytes), lease.unwrap_or(old.lease))
            }
            TxnOp::Delete { key } => Ok(self.delete(key, &[key, &b"\0"[..]].concat())),
            TxnOp::DeleteEach { start, end } => Ok(self.delete(start, end)),
            TxnOp::Read { start, end, limit, keys_only, count, snapshot } => {
                let after = [start, &b"\0"[..]].concat();
                let mut entries = self.read(start, end.as_ref().unwrap_or(&after), *snapshot)?;
                let count = count.then_some(entries.len() as u64);
                let more = *limit > 0 && entries.len() > *limit as usize;
                if more {
                    entries.truncate(*limit as usize);
                }
                if *keys_only {
                    entries.iter_mut().for_each(|entry| entry.value = Bytes::new());
                }
                Ok(OpResult::Read { entries, more, count })
            }
            TxnOp::Txn(txn) => self.run(txn).map(OpResult::Txn),
        }
    }

    fn put(&mut self, key: &[u8], value: &[u8], lease: LeaseId) -> Result<OpResult, ErrorCode> {
        let Before { keys, leases, index, at, .. } = self.before;
        if lease != LeaseId::ZERO && leases.at(lease, index).is_none() {
            return Err(ErrorCode::LeaseNotFound);
        }
        let mut new = Value { lease, ..Value::first(Bytes::copy_from_slice(value), self.seq) };
        if let Some((_, old)) = keys.at(key, at) {
            (new.version, new.created) = (old.version + 1, old.created);
        }
        self.changes.push((Bytes::copy_from_slice(key), Some(new)));
        Ok(OpResult::Put)
    }

    fn delete(&mut self, start: &[u8], end: &[u8]) -> OpResult {
        let found = self.entries(start, end);
        let count = found.len() as u64;
        self.changes.extend(found.into_iter().map(|entry| (entry.key, None)));
        OpResult::Deleted { count }
    }

    fn read(
        &self,
        start: &[u8],
        end: &[u8],
        snapshot: SequenceNumber,
    ) -> Result<Vec<Entry>, ErrorCode> {
        match snapshot {
            SequenceNumber::ZERO => Ok(self.entries(start, end)),
            _ if snapshot < self.before.floor => Err(ErrorCode::SnapshotTooOld),
            _ if snapshot > self.before.at => Err(ErrorCode::SnapshotTooNew),
            _ => Ok(self.entries_at(start, end, snapshot).into_values().collect()),
        }
    }

    /// A range as of `at`. An empty `end` is past the last key.
    fn entries_at(&self, start: &[u8], end: &[u8], at: SequenceNumber) -> BTreeMap<Bytes, Entry> {
        let found = self.before.keys.range(start, Some(end).filter(|end| !end.is_empty()), at);
        found.map(|(key, seq, value)| (key.clone(), entry(key, seq, value))).collect()
    }

    /// The present state of a range, with the changes so far.
    fn entries(&self, start: &[u8], end: &[u8]) -> Vec<Entry> {
        let mut found = self.entries_at(start, end, self.before.at);
        for (key, value) in &self.changes {
            if &key[..] < start || !end.is_empty() && &key[..] >= end {
                continue;
            }
            match value {
                Some(value) => drop(found.insert(key.clone(), entry(key, self.seq, value))),
                None => drop(found.remove(key)),
            }
        }
        found.into_values().collect()
    }

    /// Compares see the state before the outermost transaction.
    fn holds(&self, compare: &Compare) -> bool {
        let Before { keys, at, .. } = self.before;
        let Some(end) = &compare.end else {
            return holds(compare, keys.at(&compare.start, at));
        };
        let end = Some(&end[..]).filter(|end| !end.is_empty());
        let mut found = keys.range(&compare.start, end, at).peekable();
        if found.peek().is_none() {
            return holds(compare, None);
        }
        found.all(|(_, modified, value)| holds(compare, Some((modified, value))))
    }
}

fn only_changes(txn: &Txn) -> Txn {
    let changes = |ops: &[TxnOp]| {
        let change = |op: &TxnOp| match op {
            TxnOp::Read { .. } => None,
            TxnOp::Txn(txn) => Some(TxnOp::Txn(only_changes(txn))),
            op => Some(op.clone()),
        };
        ops.iter().filter_map(change).collect()
    };
    let compares = txn.compares.clone();
    Txn { compares, then_ops: changes(&txn.then_ops), else_ops: changes(&txn.else_ops) }
}

fn entry(key: &Bytes, modified: SequenceNumber, value: &Value) -> Entry {
    let Value { bytes, version, created, lease } = value.clone();
    Entry { key: key.clone(), value: bytes, version, created, modified, lease }
}

fn holds(compare: &Compare, found: Option<(SequenceNumber, &Value)>) -> bool {
    let number = |of: fn(SequenceNumber, &Value) -> u64| found.map_or(0, |(seq, v)| of(seq, v));
    let order = match &compare.target {
        CompareTarget::Value(operand) => match found {
            Some((_, value)) => value.bytes[..].cmp(operand),
            None => return false,
        },
        CompareTarget::Version(operand) => number(|_, value| value.version).cmp(operand),
        CompareTarget::Created(operand) => number(|_, value| value.created.0).cmp(&operand.0),
        CompareTarget::Modified(operand) => number(|modified, _| modified.0).cmp(&operand.0),
        CompareTarget::Lease(operand) => number(|_, value| value.lease.0).cmp(&operand.0),
    };
    match compare.is {
        CompareIs::Equal => order.is_eq(),
        CompareIs::NotEqual => order.is_ne(),
        CompareIs::Less => order.is_lt(),
        CompareIs::Greater => order.is_gt(),
    }
}

/// A change of a transaction, as watches get it.
#[must_use]
pub fn change_of(key: &Bytes, value: Option<&Value>, seq: SequenceNumber) -> Change {
    let kind = value.map_or(ChangeKind::Delete, |value| {
        let Value { bytes, version, created, lease } = value.clone();
        ChangeKind::Put { value: bytes, version, created, lease }
    });
    Change { seq, key: key.clone(), kind }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(key: &str, value: &str) -> TxnOp {
        TxnOp::put(key, value)
    }

    fn read(start: &str, end: &str) -> TxnOp {
        TxnOp::read(start, Some(end.into()), 0)
    }

    fn version_is(key: &str, version: u64) -> Vec<Compare> {
        let target = CompareTarget::Version(version);
        vec![Compare { start: key.into(), end: None, target, is: CompareIs::Equal }]
    }

    fn entry(key: &'static str, value: &'static str, version: [u64; 3]) -> Entry {
        let [version, created, modified] = version;
        let (created, modified) = (SequenceNumber(created), SequenceNumber(modified));
        Entry {
            key: key.into(),
            value: value.into(),
            version,
            created,
            modified,
            lease: Default::default(),
        }
    }

    /// `a` and `b` were put under the numbers 1 and 2. The floor is 1, and the transaction gets the
    /// number 9.
    fn execute(txn: &Txn) -> (Result<TxnResult, ErrorCode>, KeyChanges) {
        let (mut keys, leases) = (Versions::default(), Leases::default());
        for (key, seq) in [("a", 1), ("b", 2)] {
            let seq = SequenceNumber(seq);
            keys.set(key.into(), seq, Some(Value::first("old".into(), seq)));
        }
        let [floor, at, seq] = [1, 8, 9].map(SequenceNumber);
        let mut execution = Execution::new(
            Before { keys: &keys, leases: &leases, index: LogIndex::ZERO, floor, at },
            seq,
        );
        (execution.run(txn), execution.into_changes())
    }

    #[test]
    fn txn_fails_by_its_first_error() {
        let run = |then_ops| execute(&Txn { then_ops, ..Txn::default() }).0.map(|found| found.ops);
        let update = |key: &str| TxnOp::Update { key: key.into(), value: None, lease: None };
        let leased = TxnOp::Put { key: "c".into(), value: Vec::new(), lease: LeaseId(7) };
        let count = |snapshot| TxnOp::Read {
            start: "a".into(),
            end: Some(Vec::new()),
            limit: 1,
            keys_only: false,
            count: true,
            snapshot: SequenceNumber(snapshot),
        };
        assert_eq!(run(vec![update("a"), leased.clone()]), Err(ErrorCode::LeaseNotFound));
        assert_eq!(run(vec![update("d"), leased]), Err(ErrorCode::KeyNotFound));
        assert_eq!(run(vec![count(9)]), Err(ErrorCode::SnapshotTooNew));
        let found = |version, count| {
            let entries = vec![entry("a", "old", version)];
            OpResult::Read { entries, more: count > 1, count: Some(count) }
        };
        let ops = vec![OpResult::Put, found([1, 1, 1], 1), found([2, 1, 9], 2)];
        assert_eq!(run(vec![update("a"), count(1), count(0)]), Ok(ops));
    }

    #[test]
    fn reads_see_earlier_changes_and_compares_do_not() {
        let nested = Txn {
            compares: version_is("a", 1),
            then_ops: vec![read("a", "")],
            else_ops: vec![put("wrong", "")],
        };
        let delete = TxnOp::DeleteEach { start: "b".into(), end: "d".into() };
        let then_ops = vec![read("a", "b"), delete, put("a", "new"), TxnOp::Txn(nested)];
        let txn = Txn { compares: version_is("c", 0), then_ops, else_ops: Vec::new() };
        let seq = SequenceNumber(9);
        let (result, changes) = execute(&txn);
        let found =
            |entry: Entry| OpResult::Read { entries: vec![entry], more: false, count: None };
        let nested = vec![found(entry("a", "new", [2, 1, 9]))];
        let nested = OpResult::Txn(TxnResult { seq, succeeded: true, ops: nested });
        let deleted = OpResult::Deleted { count: 1 };
        let ops = vec![found(entry("a", "old", [1, 1, 1])), deleted, OpResult::Put, nested];
        assert_eq!(result, Ok(TxnResult { seq, succeeded: true, ops }));
        let changes: Vec<_> = changes.iter().map(|(key, new)| (&key[..], new.is_some())).collect();
        assert_eq!(changes, [(&b"b"[..], false), (b"a", true)]);
    }
}
