//! [`TxnSource`]: random transactions of simulated clients. Their compares often hold, and often do
//! not.

use super::history::History;
use super::users::{KEYS, key, number_of, value};
use beachdb_base::conditions::Expect;
use beachdb_base::txn::{Compare, CompareIs, CompareTarget, OpResult, Txn, TxnOp, TxnResult};
use beachdb_base::{LeaseId, SequenceNumber};
use beachdb_env::sim::SimRandom;
use bytes::Bytes;
use std::collections::BTreeMap;

/// Most transactions within each other.
const DEPTH: u64 = 3;
/// Most operations of a transaction.
pub const MAX_OPS: usize = 100;

/// Generates random transactions.
pub struct TxnSource<'a> {
    /// Where everything random comes from.
    pub random: &'a mut SimRandom,
    /// What each key had when the client last saw it.
    pub seen: &'a BTreeMap<Bytes, Expect>,
    /// A recent sequence number.
    pub newest: SequenceNumber,
    /// The history floor, once the cluster has one.
    floor: Option<SequenceNumber>,
    /// Leases that exist, or have ended recently.
    leases: Vec<LeaseId>,
    /// The number of the next value.
    pub number: u64,
    /// Keys that an operation before this one may have changed.
    changed: Vec<u64>,
}

/// A key, and the number of its value, as a checker of single keys needs them.
pub type KeyValue = (Bytes, Option<u64>);

impl<'a> TxnSource<'a> {
    /// `number` is that of the first value.
    #[must_use]
    pub fn new(
        random: &'a mut SimRandom,
        seen: &'a BTreeMap<Bytes, Expect>,
        history: &History,
        number: u64,
    ) -> Self {
        let (newest, model) = (history.floor().seq, &history.model);
        let (floor, leases) = (model.changes.floor(), model.leases.recent());
        Self { random, seen, newest, floor, leases, number, changed: Vec::new() }
    }

    /// A transaction that nodes must refuse: it puts a key, and a transaction in the same branch
    /// puts it again.
    pub fn draw_invalid(&mut self) -> Txn {
        let key = key(self.random.below(KEYS));
        let mut ops = [(); 2].map(|()| TxnOp::put(key.to_vec(), self.value()));
        // The first put is nested in half of the cases, and the second one always.
        for _ in 0..self.random.below(2) {
            nest(&mut ops[0]);
        }
        for _ in 0..1 + self.random.below(2) {
            nest(&mut ops[1]);
        }
        ops.rotate_left(self.random.below(2) as usize);
        Txn { then_ops: ops.into(), ..Txn::default() }
    }

    /// A transaction that nodes accept. One of four only reads.
    pub fn draw(&mut self) -> Txn {
        let first = self.number;
        let only_reads = self.random.chance(1, 4);
        loop {
            (self.number, self.changed) = (first, Vec::new());
            let mut txn = self.txn(DEPTH);
            if only_reads {
                remove_changes(&mut txn);
            }
            if txn.check_user(MAX_OPS).is_ok() {
                return txn;
            }
        }
    }

    fn txn(&mut self, depth: u64) -> Txn {
        let compares = (0..self.random.below(3)).map(|_| self.compare()).collect();
        let mut ops = || (0..1 + self.random.below(3)).map(|_| self.op(depth - 1)).collect();
        Txn { compares, then_ops: ops(), else_ops: ops() }
    }

    fn compare(&mut self) -> Compare {
        let mut number = self.random.below(KEYS);
        // A compare of a key that was changed just now must not see the change.
        if !self.changed.is_empty() && self.random.chance(1, 2) {
            number = self.changed[self.random.below(self.changed.len() as u64) as usize];
        }
        let start = key(number);
        let end = self.random.chance(1, 6).then(|| self.end_after(number).to_vec());
        let seen = self.seen.get(&start);
        let near = SequenceNumber(self.newest.0.saturating_sub(self.random.below(60)));
        let target = match self.random.below(9) {
            0..4 => CompareTarget::Modified(match seen {
                Some(Expect::Seq(seq)) => *seq,
                _ => SequenceNumber::ZERO,
            }),
            4 => CompareTarget::Version(self.random.below(3)),
            5 => CompareTarget::Created(near),
            6 => CompareTarget::Modified(near),
            7 => CompareTarget::Lease(self.lease()),
            _ => CompareTarget::Value(value(self.random, self.number).to_vec()),
        };
        let is = match self.random.below(8) {
            0..4 => CompareIs::Equal,
            4 => CompareIs::NotEqual,
            5 | 6 => CompareIs::Less,
            _ => CompareIs::Greater,
        };
        Compare { start: start.to_vec(), end, target, is }
    }

    fn value(&mut self) -> Vec<u8> {
        self.number += 1;
        value(self.random, self.number - 1).to_vec()
    }

    /// A lease in half of the cases, if there are any.
    fn lease(&mut self) -> LeaseId {
        let n = self.random.below(2 * self.leases.len() as u64 + 1);
        self.leases.get(n as usize).copied().unwrap_or(LeaseId::ZERO)
    }

    /// Mostly none. Otherwise it is one that a client has seen, one at the edge of the history, or
    /// one of the far future.
    fn snapshot(&mut self) -> SequenceNumber {
        let Some(floor) = self.floor else { return SequenceNumber::ZERO };
        match self.random.below(40) {
            0..6 => SequenceNumber(self.newest.0.saturating_sub(self.random.below(30))),
            6 | 7 => floor.min(self.newest),
            8 => floor.prev().min(self.newest),
            9 => SequenceNumber(self.newest.0 + (1 << 30)),
            _ => SequenceNumber::ZERO,
        }
    }

    fn end_after(&mut self, number: u64) -> Bytes {
        key((number + 1 + self.random.below(6)).min(KEYS))
    }

    fn op(&mut self, depth: u64) -> TxnOp {
        let number = self.random.below(KEYS);
        let start = key(number).to_vec();
        match self.random.below(13) {
            0..5 => {
                self.changed.push(number);
                TxnOp::Put { key: start, value: self.value(), lease: self.lease() }
            }
            5 => {
                self.changed.push(number);
                TxnOp::Delete { key: start }
            }
            6 => TxnOp::DeleteEach { start, end: self.end_after(number).to_vec() },
            7..10 => TxnOp::Read {
                start,
                end: self.random.chance(1, 2).then(|| self.end_after(number).to_vec()),
                limit: self.random.below(4) as u32,
                keys_only: self.random.chance(1, 4),
                count: self.random.chance(1, 3),
                snapshot: self.snapshot(),
            },
            // An update may be refused. The model could not tell the number under which a refused
            // transaction begins the history.
            10 if self.floor.is_some() => {
                self.changed.push(number);
                let value = self.random.chance(1, 2).then(|| self.value());
                TxnOp::Update {
                    key: start,
                    value,
                    lease: self.random.chance(1, 2).then(|| self.lease()),
                }
            }
            _ if depth > 0 => TxnOp::Txn(self.txn(depth)),
            _ => TxnOp::Delete { key: start },
        }
    }
}

/// Replaces an operation by a transaction that executes it.
fn nest(op: &mut TxnOp) {
    *op = TxnOp::Txn(Txn { then_ops: vec![op.clone()], ..Txn::default() });
}

/// The snapshots that the reads of all branches name.
#[must_use]
pub fn snapshots(txn: &Txn) -> Vec<SequenceNumber> {
    let of_op = |op: &TxnOp| match op {
        TxnOp::Read { snapshot, .. } if *snapshot != SequenceNumber::ZERO => vec![*snapshot],
        TxnOp::Txn(txn) => snapshots(txn),
        _ => Vec::new(),
    };
    txn.then_ops.iter().chain(&txn.else_ops).flat_map(of_op).collect()
}

fn remove_changes(txn: &mut Txn) {
    for ops in [&mut txn.then_ops, &mut txn.else_ops] {
        ops.retain(|op| matches!(op, TxnOp::Read { .. } | TxnOp::Txn(_)));
        for op in ops {
            if let TxnOp::Txn(txn) = op {
                remove_changes(txn);
            }
        }
    }
}

/// All changes that the transaction can make, in any branch.
#[must_use]
pub fn possible_changes(txn: &Txn) -> Vec<KeyValue> {
    let mut changes = Vec::new();
    for op in txn.then_ops.iter().chain(&txn.else_ops) {
        match op {
            TxnOp::Txn(txn) => changes.extend(possible_changes(txn)),
            op => changes.extend(changes_of(op)),
        }
    }
    changes
}

fn number(value: &[u8]) -> u64 {
    number_of(value).unwrap_or(u64::MAX)
}

fn changes_of(op: &TxnOp) -> Vec<KeyValue> {
    match op {
        TxnOp::Put { key, value, .. } | TxnOp::Update { key, value: Some(value), .. } => {
            vec![(Bytes::copy_from_slice(key), Some(number(value)))]
        }
        TxnOp::Delete { key } => vec![(Bytes::copy_from_slice(key), None)],
        TxnOp::DeleteEach { start, end } => (0..KEYS)
            .map(key)
            .filter(|k| k[..] >= start[..] && k[..] < end[..])
            .map(|k| (k, None))
            .collect(),
        TxnOp::Update { value: None, .. } | TxnOp::Read { .. } | TxnOp::Txn(_) => Vec::new(),
    }
}

/// What the transaction has changed, and what its reads have found, according to its result.
pub fn events(txn: &Txn, result: &TxnResult, wrote: &mut Vec<KeyValue>, read: &mut Vec<KeyValue>) {
    let ops = if result.succeeded { &txn.then_ops } else { &txn.else_ops };
    for (op, found) in ops.iter().zip(&result.ops) {
        match (op, found) {
            (TxnOp::Txn(txn), OpResult::Txn(result)) => events(txn, result, wrote, read),
            // It says only which keys exist, or not about all of them.
            (TxnOp::Read { keys_only: true, .. }, _) | (_, OpResult::Read { more: true, .. }) => {}
            (TxnOp::Read { snapshot, .. }, _) if *snapshot != SequenceNumber::ZERO => {}
            (TxnOp::Read { start, end, .. }, OpResult::Read { entries, .. }) => {
                let is_in = |key: &Bytes| match end {
                    Some(end) => key[..] >= start[..] && key[..] < end[..],
                    None => key[..] == start[..],
                };
                read.extend((0..KEYS).map(key).filter(is_in).map(|key| {
                    let entry = entries.iter().find(|entry| entry.key == key);
                    (key, entry.map(|entry| number(&entry.value)))
                }));
            }
            _ => wrote.extend(changes_of(op)),
        }
    }
}
