//! [`TxnModel`] computes the results of transactions and plain writes in a map.

use beachdb_base::txn::{
    Change, Compare, Entry, ExecutedRead, OpResult, Plan, State, Txn, TxnResult,
};
use beachdb_base::{KeyVersion, LeaseId, SequenceNumber};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::ops::RangeInclusive;

/// Each key with its version and value.
pub type Keys = BTreeMap<Vec<u8>, (KeyVersion, Vec<u8>)>;

/// A model of the keys under transactions and plain writes. The caller passes in the sequence
/// numbers that the node has assigned.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct TxnModel {
    /// The present state.
    pub keys: Keys,
}

impl TxnModel {
    /// A plain put (`None`: a delete) was applied under `seq`.
    pub fn write(&mut self, key: &[u8], value: Option<&[u8]>, seq: SequenceNumber) {
        match value {
            Some(value) => {
                let stored = (KeyVersion::plain(seq), value.to_vec());
                self.keys.insert(key.to_vec(), stored);
            }
            None => drop(self.keys.remove(key)),
        }
    }

    /// The result of a transaction that was applied under `seq`.
    pub fn txn(&mut self, txn: &Txn, seq: SequenceNumber) -> TxnResult {
        let before = self.clone();
        let Ok(plan) = Plan::new(txn, self);
        let plan = plan.expect("the transaction needs no lease, snapshot, or missing key");
        for (key, change) in &plan.changes {
            match change {
                Change::Put { value, before, lease } => {
                    let stored = (KeyVersion::next(*before, seq, *lease), value.clone());
                    self.keys.insert(key.clone(), stored);
                }
                Change::Delete => drop(self.keys.remove(key)),
            }
        }
        let reads = txn.executed_reads(&plan.summary).expect("its own summary");
        let results = reads.iter().map(|read| execute(read, &before.keys, &self.keys));
        txn.result(seq, &plan.summary, results.collect())
    }

    fn range(&self, start: &[u8], end: &[u8]) -> impl Iterator<Item = &(KeyVersion, Vec<u8>)> {
        in_range(&self.keys, start, Some(end).filter(|end| !end.is_empty())).map(|(_, found)| found)
    }
}

fn in_range<'a>(
    keys: &'a Keys,
    start: &[u8],
    end: Option<&[u8]>,
) -> impl Iterator<Item = (&'a Vec<u8>, &'a (KeyVersion, Vec<u8>))> {
    keys.iter().filter(move |(key, _)| {
        start <= key.as_slice() && end.is_none_or(|end| key.as_slice() < end)
    })
}

fn execute(read: &ExecutedRead, before: &Keys, after: &Keys) -> OpResult {
    let found = read.parts.iter().flat_map(|part| {
        in_range(if part.after { after } else { before }, &part.start, part.end.as_deref())
    });
    let mut entries: Vec<_> = found
        .map(|(key, (version, value))| Entry {
            key: Bytes::copy_from_slice(key),
            value: if read.keys_only { Bytes::new() } else { Bytes::copy_from_slice(value) },
            version: version.version,
            created: version.created,
            modified: version.modified,
            lease: version.lease,
        })
        .collect();
    let count = read.count.then_some(entries.len() as u64);
    let more = read.limit > 0 && entries.len() > read.limit as usize;
    if more {
        entries.truncate(read.limit as usize);
    }
    OpResult::Read { entries, more, count }
}

impl State for TxnModel {
    type Missing = Infallible;

    fn holds(&mut self, compare: &Compare) -> Result<bool, Infallible> {
        let Some(end) = &compare.end else {
            let found = self.keys.get(&compare.start);
            return Ok(compare.holds(found.map(|(version, value)| (*version, &value[..]))));
        };
        let mut found = self.range(&compare.start, end).peekable();
        let is_empty = found.peek().is_none();
        let all = found.all(|(version, value)| compare.holds(Some((*version, value))));
        Ok(if is_empty { compare.holds(None) } else { all })
    }

    fn version(&mut self, key: &[u8]) -> Result<Option<KeyVersion>, Infallible> {
        Ok(self.keys.get(key).map(|(version, _)| *version))
    }

    fn value(&mut self, key: &[u8]) -> Result<Vec<u8>, Infallible> {
        Ok(self.keys[key].1.clone())
    }

    fn has_lease(&self, _: LeaseId) -> bool {
        false
    }

    /// It has no history.
    fn snapshots(&self) -> RangeInclusive<SequenceNumber> {
        SequenceNumber::ZERO..=SequenceNumber::ZERO
    }

    fn keys(&mut self, start: &[u8], end: &[u8]) -> Result<Vec<(Vec<u8>, LeaseId)>, Infallible> {
        let end = Some(end).filter(|end| !end.is_empty());
        Ok(in_range(&self.keys, start, end)
            .map(|(key, (version, _))| (key.clone(), version.lease))
            .collect())
    }
}
