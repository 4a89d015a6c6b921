//! [`TxnSource`] makes random transactions.

use beachdb_base::SequenceNumber;
use beachdb_base::txn::{Compare, CompareIs, CompareTarget, Txn, TxnOp};

/// Random transactions over few keys, the same for the same seed.
#[derive(Debug)]
pub struct TxnSource(u64);

impl TxnSource {
    /// From this seed.
    #[must_use]
    pub const fn new(seed: u64) -> Self {
        Self(seed)
    }

    /// A number below `end` (splitmix64).
    pub fn below(&mut self, end: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let x = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let x = (x ^ (x >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (x ^ (x >> 31)) % end
    }

    /// A key.
    pub fn key(&mut self) -> Vec<u8> {
        format!("txn-{:02}", self.below(24)).into_bytes()
    }

    /// A value.
    pub fn value(&mut self) -> Vec<u8> {
        let len = 1 + self.below(400) as usize;
        vec![b'a' + self.below(3) as u8; len]
    }

    fn range(&mut self) -> (Vec<u8>, Vec<u8>) {
        let start = self.below(24);
        (format!("txn-{start:02}").into(), format!("txn-{:02}", start + 1 + self.below(6)).into())
    }

    /// The next transaction that a client may send. `seq` is a recent sequence number.
    pub fn txn(&mut self, seq: SequenceNumber) -> Txn {
        loop {
            let txn = self.any_txn(seq, 3);
            if txn.check_user(100).is_ok() {
                return txn;
            }
        }
    }

    fn any_txn(&mut self, seq: SequenceNumber, depth: u64) -> Txn {
        let compares = (0..self.below(3)).map(|_| self.compare(seq)).collect();
        let mut ops = || (0..self.below(5)).map(|_| self.op(seq, depth)).collect();
        Txn { compares, then_ops: ops(), else_ops: ops() }
    }

    fn compare(&mut self, seq: SequenceNumber) -> Compare {
        let (start, end) = self.range();
        let near = SequenceNumber(seq.0.saturating_sub(self.below(20)));
        let target = match self.below(4) {
            0 => CompareTarget::Value(self.value()),
            1 => CompareTarget::Version(self.below(4)),
            2 => CompareTarget::Created(near),
            _ => CompareTarget::Modified(near),
        };
        let is = match self.below(4) {
            0 => CompareIs::Equal,
            1 => CompareIs::NotEqual,
            2 => CompareIs::Less,
            _ => CompareIs::Greater,
        };
        Compare { start, end: (self.below(4) == 0).then_some(end), target, is }
    }

    fn op(&mut self, seq: SequenceNumber, depth: u64) -> TxnOp {
        let (start, end) = self.range();
        match self.below(12) {
            0..5 => TxnOp::put(start, self.value()),
            5 => TxnOp::Delete { key: start },
            6 => TxnOp::DeleteEach { start, end },
            7..10 => TxnOp::Read {
                start,
                end: (self.below(2) == 0).then_some(end),
                limit: self.below(4) as u32,
                keys_only: self.below(3) == 0,
                count: false,
                snapshot: Default::default(),
            },
            _ if depth > 0 => TxnOp::Txn(self.any_txn(seq, depth - 1)),
            _ => TxnOp::put(start, self.value()),
        }
    }
}
