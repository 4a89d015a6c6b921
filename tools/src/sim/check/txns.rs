//! What a transaction must come to: its operations are executed one after the other on a few maps.
//!
//! The product decides all branches first, and reads later, in parts. So the two have nothing in common but the rules.

use super::versions::{Value, Versions};
use beachdb_base::SequenceNumber;
use beachdb_base::change::{Change, ChangeKind};
use beachdb_base::txn::{
    Compare, CompareIs, CompareTarget, Entry, OpResult, Txn, TxnOp, TxnResult,
};
use bytes::Bytes;
use std::collections::BTreeMap;

/// A transaction that is executed.
pub struct Execution<'a> {
    before: &'a Versions,
    /// The last sequence number before the transaction.
    at: SequenceNumber,
    /// That of its changes.
    seq: SequenceNumber,
    /// The changed keys; `None`: deleted.
    changes: BTreeMap<Bytes, Option<Value>>,
}

impl<'a> Execution<'a> {
    /// After all operations up to `at`, the changes get the number `seq`.
    #[must_use]
    pub const fn new(before: &'a Versions, at: SequenceNumber, seq: SequenceNumber) -> Self {
        Self { before, at, seq, changes: BTreeMap::new() }
    }

    /// Executes the transaction, or one that is nested in it.
    pub fn run(&mut self, txn: &Txn) -> TxnResult {
        let succeeded = txn.compares.iter().all(|compare| self.holds(compare));
        let ops = if succeeded { &txn.then_ops } else { &txn.else_ops };
        let ops = ops.iter().map(|op| self.run_op(op)).collect();
        TxnResult { seq: self.seq, succeeded, ops }
    }

    /// What was changed, by key.
    #[must_use]
    pub fn into_changes(self) -> BTreeMap<Bytes, Option<Value>> {
        self.changes
    }

    fn run_op(&mut self, op: &TxnOp) -> OpResult {
        match op {
            TxnOp::Put { key, value, .. } => {
                let key = Bytes::copy_from_slice(key);
                let mut new = Value::first(Bytes::copy_from_slice(value), self.seq);
                if let Some((_, old)) = self.before.at(&key, self.at) {
                    (new.version, new.created) = (old.version + 1, old.created);
                }
                self.changes.insert(key, Some(new));
                OpResult::Put
            }
            TxnOp::Update { .. } => unreachable!("simulated clients send no updates"),
            TxnOp::Delete { key } => self.delete(key, &[key, &b"\0"[..]].concat()),
            TxnOp::DeleteEach { start, end } => self.delete(start, end),
            TxnOp::Read { start, end, limit, keys_only, .. } => {
                let after = [start, &b"\0"[..]].concat();
                let mut entries = self.entries(start, end.as_ref().unwrap_or(&after));
                let more = *limit > 0 && entries.len() > *limit as usize;
                if more {
                    entries.truncate(*limit as usize);
                }
                if *keys_only {
                    entries.iter_mut().for_each(|entry| entry.value = Bytes::new());
                }
                OpResult::Read { entries, more, count: None }
            }
            TxnOp::Txn(txn) => OpResult::Txn(self.run(txn)),
        }
    }

    fn delete(&mut self, start: &[u8], end: &[u8]) -> OpResult {
        let found = self.entries(start, end);
        let count = found.len() as u64;
        self.changes.extend(found.into_iter().map(|entry| (entry.key, None)));
        OpResult::Deleted { count }
    }

    /// The present state of a range, with the changes so far. An empty `end` is past the last key.
    fn entries(&self, start: &[u8], end: &[u8]) -> Vec<Entry> {
        let entry = |key: &Bytes, modified, value: &Value| Entry {
            key: key.clone(),
            value: value.bytes.clone(),
            version: value.version,
            created: value.created,
            modified,
            lease: Default::default(),
        };
        let before = self.before.range(start, Some(end).filter(|end| !end.is_empty()), self.at);
        let mut found: BTreeMap<Bytes, Entry> =
            before.map(|(key, seq, value)| (key.clone(), entry(key, seq, value))).collect();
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
        let Some(end) = &compare.end else {
            return holds(compare, self.before.at(&compare.start, self.at));
        };
        let end = Some(&end[..]).filter(|end| !end.is_empty());
        let mut found = self.before.range(&compare.start, end, self.at).peekable();
        if found.peek().is_none() {
            return holds(compare, None);
        }
        found.all(|(_, modified, value)| holds(compare, Some((modified, value))))
    }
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
        CompareTarget::Lease(_) => unreachable!("simulated clients compare no leases"),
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
        let Value { bytes, version, created } = value.clone();
        ChangeKind::Put { value: bytes, version, created, lease: Default::default() }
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
        TxnOp::Read {
            start: start.into(),
            end: Some(end.into()),
            limit: 0,
            keys_only: false,
            count: false,
            snapshot: Default::default(),
        }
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

    #[test]
    fn reads_see_earlier_changes_and_compares_do_not() {
        let mut before = Versions::default();
        for (key, seq) in [("a", 1), ("b", 2)] {
            let seq = SequenceNumber(seq);
            before.set(key.into(), seq, Some(Value::first("old".into(), seq)));
        }
        let nested = Txn {
            compares: version_is("a", 1),
            then_ops: vec![read("a", "")],
            else_ops: vec![put("wrong", "")],
        };
        let delete = TxnOp::DeleteEach { start: "b".into(), end: "d".into() };
        let then_ops = vec![read("a", "b"), put("a", "new"), delete, TxnOp::Txn(nested)];
        let txn = Txn { compares: version_is("c", 0), then_ops, else_ops: Vec::new() };
        let seq = SequenceNumber(9);
        let mut execution = Execution::new(&before, SequenceNumber(8), seq);
        let result = execution.run(&txn);
        let found =
            |entry: Entry| OpResult::Read { entries: vec![entry], more: false, count: None };
        let nested = vec![found(entry("a", "new", [2, 1, 9]))];
        let nested = OpResult::Txn(TxnResult { seq, succeeded: true, ops: nested });
        let deleted = OpResult::Deleted { count: 1 };
        let ops = vec![found(entry("a", "old", [1, 1, 1])), OpResult::Put, deleted, nested];
        assert_eq!(result, TxnResult { seq, succeeded: true, ops });
        let changes = execution.into_changes();
        assert_eq!(changes.keys().collect::<Vec<_>>(), ["a", "b"]);
        assert_eq!(changes[&b"b"[..]], None);
    }
}
