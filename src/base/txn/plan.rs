//! Judges a transaction: which branches are executed, and what they change.

use super::{Compare, CompareIs, CompareTarget, RangeSet, Txn, TxnOp, TxnRefusal, Values};
use crate::batch::range_delete_cost;
use crate::limits::MAX_RANGE_DELETES;
use crate::reader::Reader;
use crate::{KeyVersion, LeaseId, SequenceNumber, varint};
use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::ops::RangeInclusive;

/// The state before a transaction.
pub trait State {
    /// The error of a lookup whose data is not available yet. The other necessary lookups are still
    /// made.
    type Missing;

    /// Whether a compare holds.
    fn holds(&mut self, compare: &Compare) -> Result<bool, Self::Missing>;
    /// The version of a key; `None` if it has no value.
    fn version(&mut self, key: &[u8]) -> Result<Option<KeyVersion>, Self::Missing>;
    /// The value of a key that has one.
    fn value(&mut self, key: &[u8]) -> Result<Vec<u8>, Self::Missing>;
    /// Whether a lease exists.
    fn has_lease(&self, lease: LeaseId) -> bool;
    /// The sequence numbers of the snapshots that may be read.
    fn snapshots(&self) -> RangeInclusive<SequenceNumber>;
    /// The keys of a range that have a value, except reserved keys, each with its lease.
    fn keys(&mut self, start: &[u8], end: &[u8]) -> Result<Vec<(Vec<u8>, LeaseId)>, Self::Missing>;
    /// Whether the transaction is [large](crate::batch::WriteBatch::large_txn).
    fn is_large(&self) -> bool {
        false
    }
    /// The number of [`State::keys`] in a range that a large transaction deletes, if they are too
    /// many for tombstones. After `None`, the caller asks for the keys.
    fn count_if_many(&mut self, _start: &[u8], _end: &[u8]) -> Result<Option<u64>, Self::Missing> {
        Ok(None)
    }
}

/// What a transaction does to a key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Change {
    /// Sets its value.
    Put {
        /// The value.
        value: Vec<u8>,
        /// The version before the transaction.
        before: Option<KeyVersion>,
        /// Its lease from now on; 0 = none.
        lease: LeaseId,
    },
    /// Deletes it. It had a value.
    Delete,
}

/// A range that a large transaction deletes with a range delete. At least one of its keys had a
/// value, and none of the transaction's other changes is in it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DeletedRange {
    /// The first key.
    pub start: Vec<u8>,
    /// The first key after the range; empty = there is none.
    pub end: Vec<u8>,
    /// The number of [`Plan::changes`] that come before it.
    pub follows: usize,
}

/// The effect of a transaction. It follows from the transaction and the state before it.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Plan {
    /// What the reply needs.
    pub summary: TxnSummary,
    /// The changes in the order of the operations, at most one for each key.
    pub changes: Vec<(Vec<u8>, Change)>,
    /// The range deletes, in the order of the operations.
    pub ranges: Vec<DeletedRange>,
    /// The keys that lose their lease, with this lease: they are deleted, or put with another one
    /// or with none. The keys in `ranges` are not listed.
    pub detached: Vec<(Vec<u8>, LeaseId)>,
    /// The keys among `changes` that are deleted.
    deleted: BTreeSet<Vec<u8>>,
    /// Of a large transaction: the keys that its deletes have named.
    covered: RangeSet,
    /// The cost of `ranges`.
    range_deletes: usize,
    /// The first error of an executed operation.
    refusal: Option<TxnRefusal>,
    /// The first error of a read in a large transaction. As in etcd, other errors come before it.
    read_refusal: Option<TxnRefusal>,
}

/// The decisions that were made when a transaction was applied. Together with the transaction, they
/// determine its whole result except for the reads.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct TxnSummary {
    /// For each executed transaction, nested ones included, whether all of its compares held; in
    /// the order of execution.
    pub succeeded: Vec<bool>,
    /// For each executed delete, how many keys it deleted; in the order of execution.
    pub deleted: Vec<u64>,
}

impl TxnSummary {
    /// Appends the encoding to `out`: number of executed transactions (varint), whether each
    /// succeeded (1 each), and the numbers of deleted keys (varints).
    pub fn encode(&self, out: &mut Vec<u8>) {
        varint::put_u64(out, self.succeeded.len() as u64);
        out.extend(self.succeeded.iter().copied().map(u8::from));
        self.deleted.iter().for_each(|count| varint::put_u64(out, *count));
    }

    /// Decodes a summary that fills `bytes`; `None` if they are not one.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let mut reader = Reader::new(bytes);
        let executed = reader.number().ok()?.try_into().ok()?;
        let succeeded = reader.take(executed).ok()?;
        let is_known = !succeeded.is_empty() && succeeded.iter().all(|byte| *byte <= 1);
        let mut deleted = Vec::new();
        while reader.remaining() > 0 {
            deleted.push(reader.number().ok()?);
        }
        let succeeded = succeeded.iter().map(|byte| *byte == 1).collect();
        is_known.then_some(Self { succeeded, deleted })
    }
}

impl Plan {
    /// Judges `txn`. The outer error is one of those that `state` returned.
    pub fn new<S: State>(txn: &Txn, state: &mut S) -> Result<Result<Self, TxnRefusal>, S::Missing> {
        Self::with_values(txn, &[], state)
    }

    /// The same for the parts of a [`TxnRef`](super::TxnRef).
    pub fn with_values<S: State>(
        outline: &Txn,
        values: &[&[u8]],
        state: &mut S,
    ) -> Result<Result<Self, TxnRefusal>, S::Missing> {
        let mut plan = Self::default();
        plan.execute(outline, Values(values), state)?;
        let refusal = plan
            .refusal
            .or(plan.read_refusal)
            .filter(|_| !crate::planted!(HalfATxn) || !plan.has_changes());
        Ok(refusal.map_or(Ok(plan), Err))
    }

    fn execute<S: State>(
        &mut self,
        txn: &Txn,
        mut values: Values<'_>,
        state: &mut S,
    ) -> Result<(), S::Missing> {
        let mut succeeded = Ok(true);
        for compare in &txn.compares {
            let holds = match crate::planted!(CompareSeesOwnChanges)
                .then(|| self.changes.iter().find(|(key, _)| *key == compare.start))
            {
                Some(Some((_, Change::Put { value, before, lease }))) => Ok(compare
                    .holds(Some((KeyVersion::next(*before, SequenceNumber::MAX, *lease), value)))),
                Some(Some((_, Change::Delete))) => Ok(compare.holds(None)),
                _ => state.holds(compare),
            };
            match (holds, &mut succeeded) {
                (Ok(holds), Ok(all)) => *all &= holds,
                (Err(missing), _) => succeeded = Err(missing),
                (Ok(_), Err(_)) => {}
            }
        }
        let succeeded = succeeded?;
        self.summary.succeeded.push(succeeded);
        let mut all = Ok(());
        if !succeeded {
            values.skip(&txn.then_ops);
        }
        for op in if succeeded { &txn.then_ops } else { &txn.else_ops } {
            all = self.execute_op(op, values, state).and(all);
            values.skip(std::slice::from_ref(op));
        }
        all
    }

    fn execute_op<S: State>(
        &mut self,
        op: &TxnOp,
        mut values: Values<'_>,
        state: &mut S,
    ) -> Result<(), S::Missing> {
        match op {
            TxnOp::Put { key, value, lease } => {
                let before = state.version(key)?;
                self.put(key, before, values.next(value).to_vec(), *lease, state);
            }
            TxnOp::Update { key, value, lease } => match state.version(key)? {
                None => self.refuse(TxnRefusal::NoKey),
                Some(before) => {
                    let value = value.clone().map_or_else(|| state.value(key), Ok)?;
                    self.put(key, Some(before), value, lease.unwrap_or(before.lease), state);
                }
            },
            TxnOp::Delete { key } => {
                let is_new = !state.is_large() || self.covered.add_key(key);
                let existing = state.version(key)?.filter(|_| is_new);
                let count = self.delete(existing.map(|before| (key.clone(), before.lease)));
                self.summary.deleted.push(count);
            }
            TxnOp::DeleteEach { start, end } if state.is_large() => {
                let parts = self.covered.add(start, end).into_iter();
                let counts: Vec<_> = parts.map(|part| self.delete_part(part, state)).collect();
                self.summary.deleted.push(counts.into_iter().sum::<Result<_, _>>()?);
            }
            TxnOp::DeleteEach { start, end } => {
                let count = self.delete(state.keys(start, end)?);
                self.summary.deleted.push(count);
            }
            TxnOp::Read { snapshot: SequenceNumber::ZERO, .. } => {}
            TxnOp::Read { snapshot, .. } => {
                let (oldest, last) = state.snapshots().into_inner();
                let first =
                    if state.is_large() { &mut self.read_refusal } else { &mut self.refusal };
                if *snapshot < oldest {
                    first.get_or_insert(TxnRefusal::SnapshotTooOld(oldest));
                } else if *snapshot > last {
                    first.get_or_insert(TxnRefusal::SnapshotTooNew(last));
                }
            }
            TxnOp::Txn(txn) => self.execute(txn, values, state)?,
        }
        Ok(())
    }

    fn refuse(&mut self, refusal: TxnRefusal) {
        self.refusal.get_or_insert(refusal);
    }

    fn put(
        &mut self,
        key: &[u8],
        before: Option<KeyVersion>,
        value: Vec<u8>,
        lease: LeaseId,
        state: &impl State,
    ) {
        if lease != LeaseId::ZERO && !state.has_lease(lease) {
            return self.refuse(TxnRefusal::NoLease(lease));
        }
        if let Some(before) = before.filter(|before| before.lease != lease) {
            self.detach(key, before.lease);
        }
        self.changes.push((key.to_vec(), Change::Put { value, before, lease }));
    }

    /// Deletes a range that no earlier delete has named, and returns the number of its keys.
    fn delete_part<S: State>(
        &mut self,
        (start, end): (Vec<u8>, Vec<u8>),
        state: &mut S,
    ) -> Result<u64, S::Missing> {
        let Some(count) = state.count_if_many(&start, &end)? else {
            return Ok(self.delete(state.keys(&start, &end)?));
        };
        if count > 0 {
            // The apply step pauses only between entries, so one entry must not add too many.
            self.range_deletes += range_delete_cost(&start, &end);
            if self.range_deletes > MAX_RANGE_DELETES {
                self.refuse(TxnRefusal::TooManyKeys);
            }
            self.ranges.push(DeletedRange { start, end, follows: self.changes.len() });
        }
        Ok(count)
    }

    /// Deletes keys that had a value before the transaction, and returns their number. It skips
    /// those that an earlier operation has deleted.
    fn delete(&mut self, keys: impl IntoIterator<Item = (Vec<u8>, LeaseId)>) -> u64 {
        let mut deleted = 0;
        for (key, lease) in keys {
            if self.deleted.insert(key.clone()) {
                self.detach(&key, lease);
                self.changes.push((key, Change::Delete));
                deleted += 1;
            }
        }
        deleted
    }

    fn detach(&mut self, key: &[u8], lease: LeaseId) {
        if lease != LeaseId::ZERO {
            self.detached.push((key.to_vec(), lease));
        }
    }

    /// Whether it changes a key, and so takes a sequence number.
    #[must_use]
    pub const fn has_changes(&self) -> bool {
        !self.changes.is_empty() || !self.ranges.is_empty()
    }

    /// The keys that get a lease that they did not have, with this lease.
    pub fn attached(&self) -> impl Iterator<Item = (&[u8], LeaseId)> {
        self.changes.iter().filter_map(|(key, change)| match change {
            Change::Put { before, lease, .. } if *lease != LeaseId::ZERO => {
                before.is_none_or(|before| before.lease != *lease).then_some((&key[..], *lease))
            }
            _ => None,
        })
    }
}

impl Compare {
    /// Whether it holds for a key with this version and value. A compare of a key without a value
    /// gets `None`.
    #[must_use]
    pub fn holds(&self, found: Option<(KeyVersion, &[u8])>) -> bool {
        self.holds_in(false, found)
    }

    /// The same within a transaction. A [large](crate::batch::WriteBatch::large_txn) one compares
    /// leases as signed numbers.
    #[must_use]
    pub fn holds_in(&self, is_large: bool, found: Option<(KeyVersion, &[u8])>) -> bool {
        let version = found.map(|(version, _)| version);
        let seq = |seq: Option<SequenceNumber>| seq.unwrap_or(SequenceNumber::ZERO);
        let ordering = match &self.target {
            CompareTarget::Value(operand) => match found {
                Some((_, value)) => value.cmp(operand),
                None => return false,
            },
            CompareTarget::Version(operand) => version.map_or(0, |v| v.version).cmp(operand),
            CompareTarget::Created(operand) => seq(version.map(|v| v.created)).cmp(operand),
            CompareTarget::Modified(operand) => seq(version.map(|v| v.modified)).cmp(operand),
            CompareTarget::Lease(operand) if is_large => {
                (version.map_or(0, |v| v.lease.0) as i64).cmp(&(operand.0 as i64))
            }
            CompareTarget::Lease(operand) => {
                version.map_or(LeaseId::ZERO, |v| v.lease).cmp(operand)
            }
        };
        match self.is {
            CompareIs::Equal => ordering == Ordering::Equal,
            CompareIs::NotEqual => ordering != Ordering::Equal,
            CompareIs::Less => ordering == Ordering::Less,
            CompareIs::Greater => ordering == Ordering::Greater,
        }
    }
}
