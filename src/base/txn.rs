//! Transactions: compares that select one of two lists of operations, and the result.
//!
//! ```text
//!  request ─▶ log entry ─▶ apply: all compares against ─┬─ all hold ──▶ then_ops
//!                          the state before the entry   └─ one fails ─▶ else_ops
//! ```
//!
//! The transaction is the only operation of its [`WriteBatch`](crate::batch::WriteBatch), which is
//! the body of a TXN request. The entry of the log contains the same batch without the reads
//! ([`Txn::without_reads`]).
//!
//! An operation can be a transaction itself. All changes of the outermost transaction have one
//! sequence number.
//!
//! Layout: `proto-spec/client.md`, *TXN*.
//!
//! Invariants:
//! - Each transaction has exactly one encoding. Decoding refuses any other, never panics, and
//!   allocates memory in proportion to the bytes that it has read.
//! - [`Txn::check_user`] refuses two changes of one key, unless they are in branches that exclude
//!   each other. So key and sequence number identify one change.
//!
//! This module reads no data: [`Plan::new`] judges a transaction by what its caller knows.

mod borrowed;
mod changes;
mod execution;
mod indexed_reads;
mod measure;
mod plan;
mod range_set;
mod refusal;
mod result;

pub use borrowed::TxnRef;
pub(crate) use borrowed::{Encoding, Values};
pub use execution::{ExecutedOps, ExecutedRead, ReadPart};
pub use indexed_reads::IndexedReads;
pub use plan::{Change, DeletedRange, Plan, State, TxnSummary};
pub use range_set::RangeSet;
pub use refusal::TxnRefusal;
pub use result::{Entry, OpResult, TxnResult};

use super::batch::{
    BatchError, RESERVED_KEY_PREFIX, check_bound_len, check_key_len, check_range, check_value_len,
    kind,
};
use super::conditions::Expect;
use super::reader::Reader;
use super::varint;
use super::{LeaseId, SequenceNumber};
use crate::limits::{
    CHANGE_BYTES, MAX_BATCH_OPS, MAX_TXN_BYTES_WITH_RANGES, MAX_TXN_DEPTH, MAX_TXN_LISTS,
};
use crate::memory::allocated_bytes;

const ONE_KEY: u8 = 0x00;
const RANGE: u8 = 0x01;
const READ_KEYS_ONLY: u8 = 0x01;
const READ_COUNT: u8 = 0x02;
const READ_SNAPSHOT: u8 = 0x04;
const UPDATE_VALUE: u8 = 0x01;
const UPDATE_LEASE: u8 = 0x02;

/// A transaction.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Txn {
    /// What must hold for `then_ops` to be executed. All compares see the state before the
    /// outermost transaction.
    pub compares: Vec<Compare>,
    /// Executed if all compares hold, or if there are none.
    pub then_ops: Vec<TxnOp>,
    /// Executed if a compare does not hold.
    pub else_ops: Vec<TxnOp>,
}

/// One operation of a transaction. It sees the changes of those before it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum TxnOp {
    /// Set `key` to `value`.
    Put {
        /// The key.
        key: Vec<u8>,
        /// The value.
        value: Vec<u8>,
        /// The key is deleted when this lease ends; 0 = none. The transaction fails if the lease
        /// does not exist.
        lease: LeaseId,
    },
    /// Put a key that exists, and keep its value, its lease, or both. The transaction fails if the
    /// key does not exist.
    Update {
        /// The key.
        key: Vec<u8>,
        /// The new value; `None` keeps the value.
        value: Option<Vec<u8>>,
        /// The new lease, 0 = none; `None` keeps the lease.
        lease: Option<LeaseId>,
    },
    /// Delete `key`.
    Delete {
        /// The key.
        key: Vec<u8>,
    },
    /// Delete each key of a range and count them.
    DeleteEach {
        /// The first key; empty = the first of all.
        start: Vec<u8>,
        /// The first key after the range; empty = there is none.
        end: Vec<u8>,
    },
    /// Read a key or a range.
    Read {
        /// The key, or the first key of the range.
        start: Vec<u8>,
        /// The first key after the range, empty = there is none; `None`: only the key `start`.
        end: Option<Vec<u8>>,
        /// The largest number of entries; 0 = as many as the reply can contain.
        limit: u32,
        /// Leave the values out.
        keys_only: bool,
        /// Also count all keys of the range, whatever the limit is.
        count: bool,
        /// Read the state at this sequence number; 0 = the state within the transaction. The
        /// transaction fails if the number is below the history floor, or does not exist yet.
        snapshot: SequenceNumber,
    },
    /// A nested transaction.
    Txn(Txn),
}

/// One compare. For a range, it must hold for each existing key. A missing key, or a range without
/// keys, has version, lease, and sequence numbers 0, and no value.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Compare {
    /// The key, or the first key of the range.
    pub start: Vec<u8>,
    /// The first key after the range, empty = there is none; `None`: only the key `start`.
    pub end: Option<Vec<u8>>,
    /// What is compared, and with what.
    pub target: CompareTarget,
    /// The operator: the key's property is on its left, and the operand of `target` on its right.
    pub is: CompareIs,
}

impl From<Compare> for Vec<Compare> {
    fn from(compare: Compare) -> Self {
        vec![compare]
    }
}

/// The compared property of a key, with the operand.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum CompareTarget {
    /// The value. A compare of a missing key does not hold, whatever its operator.
    Value(Vec<u8>),
    /// The number of puts since the key was last deleted.
    Version(u64),
    /// The sequence number of the first put since the key was last deleted.
    Created(SequenceNumber),
    /// The sequence number of the last put.
    Modified(SequenceNumber),
    /// The lease of the last put.
    Lease(LeaseId),
}

/// The operator of a compare.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CompareIs {
    /// `=`
    Equal,
    /// `!=`
    NotEqual,
    /// `<`
    Less,
    /// `>`
    Greater,
}

impl Txn {
    /// Appends the encoding to `out`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        self.encode_with(&mut Encoding { has_reads: true, ..Encoding::default() }, out);
    }

    pub(super) fn encode_with(&self, encoding: &mut Encoding<'_>, out: &mut Vec<u8>) {
        let has_reads = encoding.has_reads;
        varint::put_u64(out, self.compares.len() as u64);
        for compare in &self.compares {
            compare.encode(out);
        }
        for ops in [&self.then_ops, &self.else_ops] {
            let ops = ops.iter().filter(|op| has_reads || op.is_logged());
            varint::put_u64(out, ops.clone().count() as u64);
            for op in ops {
                op.encode(encoding, out);
            }
        }
    }

    /// About the memory that it holds. A short operation takes thirty times as much as its
    /// encoding.
    #[must_use]
    pub fn memory_bytes(&self) -> usize {
        let optional = |bytes: &Option<Vec<u8>>| bytes.as_deref().map_or(0, allocated_bytes);
        let of_compare = |Compare { start, end, target, .. }: &Compare| {
            let operand = if let CompareTarget::Value(value) = target { &value[..] } else { &[] };
            allocated_bytes(start) + optional(end) + allocated_bytes(operand)
        };
        let of_op = |op: &TxnOp| match op {
            TxnOp::Put { key: first, value: second, .. }
            | TxnOp::DeleteEach { start: first, end: second } => {
                allocated_bytes(first) + allocated_bytes(second)
            }
            TxnOp::Update { key: first, value: second, .. }
            | TxnOp::Read { start: first, end: second, .. } => {
                allocated_bytes(first) + optional(second)
            }
            TxnOp::Delete { key } => allocated_bytes(key),
            TxnOp::Txn(txn) => txn.memory_bytes(),
        };
        self.compares.capacity() * size_of::<Compare>()
            + (self.then_ops.capacity() + self.else_ops.capacity()) * size_of::<TxnOp>()
            + self.compares.iter().map(of_compare).sum::<usize>()
            + self.then_ops.iter().chain(&self.else_ops).map(of_op).sum::<usize>()
    }

    /// Decodes a transaction that fills `bytes`.
    pub fn decode(bytes: &[u8]) -> Result<Self, BatchError> {
        Decoder::<true>::decode(bytes, None).map(|txn| txn.outline)
    }

    /// Whether an operation of any branch can change data.
    #[must_use]
    pub fn has_changes(&self) -> bool {
        self.then_ops.iter().chain(&self.else_ops).any(|op| match op {
            TxnOp::Put { .. }
            | TxnOp::Update { .. }
            | TxnOp::Delete { .. }
            | TxnOp::DeleteEach { .. } => true,
            TxnOp::Read { .. } => false,
            TxnOp::Txn(txn) => txn.has_changes(),
        })
    }

    /// Whether an operation of any branch sets a value.
    #[must_use]
    pub fn has_puts(&self) -> bool {
        self.then_ops.iter().chain(&self.else_ops).any(|op| match op {
            TxnOp::Put { .. } | TxnOp::Update { .. } => true,
            TxnOp::Txn(txn) => txn.has_puts(),
            TxnOp::Read { .. } | TxnOp::Delete { .. } | TxnOp::DeleteEach { .. } => false,
        })
    }

    /// The leases that the puts of all branches name.
    #[must_use]
    pub fn leases(&self) -> Vec<LeaseId> {
        let leases = |op: &TxnOp| match op {
            TxnOp::Put { lease, .. } | TxnOp::Update { lease: Some(lease), .. }
                if *lease != LeaseId::ZERO =>
            {
                vec![*lease]
            }
            TxnOp::Txn(txn) => txn.leases(),
            _ => Vec::new(),
        };
        self.then_ops.iter().chain(&self.else_ops).flat_map(leases).collect()
    }

    /// Whether a put or a compare of any branch concerns leases. An update does, because it keeps
    /// or changes the lease of its key.
    #[must_use]
    pub fn uses_leases(&self) -> bool {
        let uses = |op: &TxnOp| match op {
            TxnOp::Put { lease, .. } => *lease != LeaseId::ZERO,
            TxnOp::Update { .. } => true,
            TxnOp::Txn(txn) => txn.uses_leases(),
            _ => false,
        };
        self.compares.iter().any(|compare| matches!(compare.target, CompareTarget::Lease(_)))
            || self.then_ops.iter().chain(&self.else_ops).any(uses)
    }

    /// The number of reads in all branches.
    #[must_use]
    pub fn reads(&self) -> usize {
        let reads = |op: &TxnOp| match op {
            TxnOp::Read { .. } => 1,
            TxnOp::Txn(txn) => txn.reads(),
            _ => 0,
        };
        self.then_ops.iter().chain(&self.else_ops).map(reads).sum()
    }

    /// The same without its reads, which do not change the state. The other operations keep their
    /// order. A read of a snapshot stays, because all nodes must judge whether the snapshot exists.
    #[must_use]
    pub fn without_reads(mut self) -> Self {
        for ops in [&mut self.then_ops, &mut self.else_ops] {
            ops.retain(TxnOp::is_logged);
            for op in ops {
                if let TxnOp::Txn(txn) = op {
                    *txn = std::mem::take(txn).without_reads();
                }
            }
        }
        self
    }

    /// Refuses what a client may not send: empty ranges, reserved keys, two changes of a key that
    /// do not exclude each other, and lists of more than `max_ops` compares or operations. A nested
    /// transaction shares `max_ops` with those around it. All lists together have at most
    /// `MAX_TXN_LISTS` times as many, because transactions in one list do not share `max_ops`
    /// with each other.
    ///
    /// If it deletes ranges, its other changes have at most `MAX_TXN_BYTES_WITH_RANGES`, so that
    /// one reply to a watch can contain all.
    ///
    /// The number of reads times the number of operations is at most [`MAX_BATCH_OPS`], because
    /// each read is compared with each change.
    pub fn check_user(&self, max_ops: usize) -> Result<(), BatchError> {
        self.check(Values::default(), false, max_ops)
    }

    fn check_plain_lists(&self, max_ops: usize) -> Result<(), BatchError> {
        self.check_items(max_ops, max_ops)?;
        let (compares, ops) = self.sizes();
        let limit = max_ops.saturating_mul(MAX_TXN_LISTS);
        if compares + ops > limit {
            return Err(BatchError::TooManyTxnOps { limit });
        }
        let reads = self.reads();
        if reads.saturating_mul(ops) > MAX_BATCH_OPS {
            return Err(BatchError::TooManyTxnOps { limit: MAX_BATCH_OPS / reads });
        }
        Ok(())
    }

    fn check(
        &self,
        mut values: Values<'_>,
        is_large: bool,
        max_ops: usize,
    ) -> Result<(), BatchError> {
        let limit = max_ops.saturating_mul(2);
        if is_large { self.check_items(limit, limit) } else { self.check_plain_lists(max_ops) }?;
        let (bytes, has_ranges) = self.changed(&mut values);
        if has_ranges && bytes > MAX_TXN_BYTES_WITH_RANGES {
            return Err(BatchError::TooLarge { ops: self.sizes().1 as u64, bytes: bytes as u64 });
        }
        changes::check(self)
    }

    /// The most bytes of changes that one choice of branches names, as
    /// [`MAX_TXN_BYTES_WITH_RANGES`] counts them, and whether any branch deletes a range.
    fn changed(&self, values: &mut Values<'_>) -> (usize, bool) {
        let mut of_list = |ops: &[TxnOp]| {
            ops.iter().fold((0, false), |(bytes, has_ranges), op| {
                let (more, is_range) = match op {
                    TxnOp::Put { key, value, .. } => {
                        (CHANGE_BYTES + key.len() + values.next(value).len(), false)
                    }
                    // A value that is kept counts towards the bytes of the ranges.
                    TxnOp::Update { key, value, .. } => (
                        CHANGE_BYTES + key.len() + value.as_ref().map_or(0, Vec::len),
                        value.is_none(),
                    ),
                    TxnOp::Delete { key } => (CHANGE_BYTES + key.len(), false),
                    TxnOp::DeleteEach { .. } => (0, true),
                    TxnOp::Read { .. } => (0, false),
                    TxnOp::Txn(txn) => txn.changed(values),
                };
                (bytes + more, has_ranges || is_range)
            })
        };
        let then_ops = of_list(&self.then_ops);
        let else_ops = of_list(&self.else_ops);
        (then_ops.0.max(else_ops.0), then_ops.1 || else_ops.1)
    }

    /// The numbers of compares and of operations in all branches.
    fn sizes(&self) -> (usize, usize) {
        let mut sizes = (self.compares.len(), self.then_ops.len() + self.else_ops.len());
        for op in self.then_ops.iter().chain(&self.else_ops) {
            if let TxnOp::Txn(txn) = op {
                let (compares, ops) = txn.sizes();
                sizes = (sizes.0 + compares, sizes.1 + ops);
            }
        }
        sizes
    }

    fn check_items(&self, left: usize, limit: usize) -> Result<(), BatchError> {
        let most = self.compares.len().max(self.then_ops.len()).max(self.else_ops.len());
        let Some(left) = left.checked_sub(most) else {
            return Err(BatchError::TooManyTxnOps { limit });
        };
        for compare in &self.compares {
            check_keys(&compare.start, compare.end.as_deref())?;
        }
        for op in self.then_ops.iter().chain(&self.else_ops) {
            match op {
                TxnOp::Put { key, .. } | TxnOp::Update { key, .. } | TxnOp::Delete { key } => {
                    check_keys(key, None)
                }
                TxnOp::DeleteEach { start, end } => check_keys(start, Some(end)),
                TxnOp::Read { start, end, .. } => check_keys(start, end.as_deref()),
                TxnOp::Txn(txn) => txn.check_items(left, limit),
            }?;
        }
        Ok(())
    }
}

/// Checks a key, or the bounds of a range. A range may contain the reserved keys, which it passes
/// over. Its bounds may not name them.
fn check_keys(start: &[u8], end: Option<&[u8]>) -> Result<(), BatchError> {
    if [Some(start), end].into_iter().flatten().any(|key| key.starts_with(RESERVED_KEY_PREFIX)) {
        return Err(BatchError::ReservedKey);
    }
    end.map_or(Ok(()), |end| check_range(start, end))
}

/// Checks that `bytes` are one transaction. Allocates nothing.
pub(super) fn check_bytes(bytes: &[u8]) -> Result<(), BatchError> {
    Decoder::<false>::decode(bytes, None).map(|_| ())
}

/// Decodes a transaction that fills `bytes`, without copying the values of its puts.
pub(super) fn decode_ref(bytes: &[u8]) -> Result<TxnRef<'_>, BatchError> {
    Decoder::<true>::decode(bytes, Some(Vec::new()))
}

impl TxnOp {
    /// A put without a lease.
    pub fn put(key: impl Into<Vec<u8>>, value: impl Into<Vec<u8>>) -> Self {
        Self::Put { key: key.into(), value: value.into(), lease: LeaseId::ZERO }
    }

    /// A read of the state within the transaction, with values and without a count. `end`: as in
    /// [`TxnOp::Read`].
    pub fn read(start: impl Into<Vec<u8>>, end: Option<Vec<u8>>, limit: u32) -> Self {
        let start = start.into();
        let snapshot = SequenceNumber::ZERO;
        Self::Read { start, end, limit, keys_only: false, count: false, snapshot }
    }

    /// Whether [`Txn::without_reads`] keeps it.
    const fn is_logged(&self) -> bool {
        !matches!(self, Self::Read { snapshot: SequenceNumber::ZERO, .. })
    }

    fn encode(&self, encoding: &mut Encoding<'_>, out: &mut Vec<u8>) {
        let flag = |is_set: bool, flag: u8| if is_set { flag } else { 0 };
        match self {
            Self::Update { key, value, lease } => {
                out.push(kind::UPDATE);
                varint::put_slice(out, key);
                out.push(flag(value.is_some(), UPDATE_VALUE) | flag(lease.is_some(), UPDATE_LEASE));
                value.iter().for_each(|value| varint::put_slice(out, value));
                lease.iter().for_each(|lease| varint::put_u64(out, lease.0));
            }
            Self::Put { key, value, lease } => {
                let is_leased = *lease != LeaseId::ZERO;
                out.push(if is_leased { kind::PUT_LEASED } else { kind::PUT });
                varint::put_slice(out, key);
                encoding.put_value(value, out);
                if is_leased {
                    varint::put_u64(out, lease.0);
                }
            }
            Self::Delete { key } => {
                out.push(kind::DELETE);
                varint::put_slice(out, key);
            }
            Self::DeleteEach { start, end } => {
                out.push(kind::DELETE_EACH);
                varint::put_slice(out, start);
                varint::put_slice(out, end);
            }
            Self::Read { start, end, limit, keys_only, count, snapshot } => {
                out.push(kind::READ);
                put_keys(out, start, end.as_deref());
                varint::put_u64(out, (*limit).into());
                let has_snapshot = *snapshot != SequenceNumber::ZERO;
                out.push(
                    flag(*keys_only, READ_KEYS_ONLY)
                        | flag(*count, READ_COUNT)
                        | flag(has_snapshot, READ_SNAPSHOT),
                );
                if has_snapshot {
                    varint::put_u64(out, snapshot.0);
                }
            }
            Self::Txn(txn) => {
                out.push(kind::TXN);
                txn.encode_with(encoding, out);
            }
        }
    }
}

impl Compare {
    /// The compare that holds when this condition of a batch does.
    #[must_use]
    pub fn of(key: &[u8], expect: Expect) -> Self {
        let (target, is) = match expect {
            Expect::Absent => (CompareTarget::Version(0), CompareIs::Equal),
            Expect::Exists => (CompareTarget::Version(0), CompareIs::Greater),
            Expect::Seq(seq) => (CompareTarget::Modified(seq), CompareIs::Equal),
        };
        Self { start: key.to_vec(), end: None, target, is }
    }

    /// Appends the encoding to `out`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let (target, number) = match &self.target {
            CompareTarget::Value(_) => (1, 0),
            CompareTarget::Version(version) => (2, *version),
            CompareTarget::Created(seq) => (3, seq.0),
            CompareTarget::Modified(seq) => (4, seq.0),
            CompareTarget::Lease(lease) => (5, lease.0),
        };
        out.push(target);
        out.push(match self.is {
            CompareIs::Equal => 1,
            CompareIs::NotEqual => 2,
            CompareIs::Less => 3,
            CompareIs::Greater => 4,
        });
        put_keys(out, &self.start, self.end.as_deref());
        match &self.target {
            CompareTarget::Value(value) => varint::put_slice(out, value),
            _ => varint::put_u64(out, number),
        }
    }
}

fn put_keys(out: &mut Vec<u8>, start: &[u8], end: Option<&[u8]>) {
    varint::put_slice(out, start);
    match end {
        None => out.push(ONE_KEY),
        Some(end) => {
            out.push(RANGE);
            varint::put_slice(out, end);
        }
    }
}

/// Reads a transaction. Without `KEEP` it is only checked: the result is empty, and nothing is
/// allocated.
struct Decoder<'a, const KEEP: bool> {
    reader: Reader<'a>,
    /// Compares and operations so far.
    items: usize,
    /// The values of the puts so far; `None` if they are copied into their operations.
    values: Option<Vec<&'a [u8]>>,
}

impl<'a, const KEEP: bool> Decoder<'a, KEEP> {
    fn decode(bytes: &'a [u8], values: Option<Vec<&'a [u8]>>) -> Result<TxnRef<'a>, BatchError> {
        let mut decoder = Self { reader: Reader::new(bytes), items: 0, values };
        let outline = decoder.txn(1)?;
        decoder.reader.end()?;
        Ok(TxnRef { outline, values: decoder.values.unwrap_or_default() })
    }

    fn txn(&mut self, depth: usize) -> Result<Txn, BatchError> {
        if depth > MAX_TXN_DEPTH {
            return Err(BatchError::TxnTooDeep);
        }
        Ok(Txn {
            compares: self.list(Self::compare)?,
            then_ops: self.list(|decoder| decoder.op(depth))?,
            else_ops: self.list(|decoder| decoder.op(depth))?,
        })
    }

    fn list<T>(
        &mut self,
        mut item: impl FnMut(&mut Self) -> Result<T, BatchError>,
    ) -> Result<Vec<T>, BatchError> {
        let count = self.reader.number()?;
        // The count is not checked yet.
        let mut items = if KEEP { Vec::with_capacity(count.min(16) as usize) } else { Vec::new() };
        for _ in 0..count {
            self.items += 1;
            if self.items > MAX_BATCH_OPS {
                return Err(BatchError::TooManyTxnOps { limit: MAX_BATCH_OPS });
            }
            let item = item(self)?;
            if KEEP {
                items.push(item);
            }
        }
        Ok(items)
    }

    fn compare(&mut self) -> Result<Compare, BatchError> {
        let target = self.byte_below("target", 1, 6)?;
        let is = match self.byte_below("operator", 1, 5)? {
            1 => CompareIs::Equal,
            2 => CompareIs::NotEqual,
            3 => CompareIs::Less,
            _ => CompareIs::Greater,
        };
        let (start, end) = self.keys()?;
        let target = match target {
            1 => CompareTarget::Value(self.bytes(check_value_len)?),
            2 => CompareTarget::Version(self.reader.number()?),
            3 => CompareTarget::Created(SequenceNumber(self.reader.number()?)),
            4 => CompareTarget::Modified(SequenceNumber(self.reader.number()?)),
            _ => CompareTarget::Lease(LeaseId(self.reader.number()?)),
        };
        Ok(Compare { start, end, target, is })
    }

    #[inline(always)]
    fn op(&mut self, depth: usize) -> Result<TxnOp, BatchError> {
        let offset = self.reader.offset();
        Ok(match self.reader.byte()? {
            kind::PUT => TxnOp::put(self.bytes(check_key_len)?, self.put_value()?),
            kind::PUT_LEASED => {
                let key = self.bytes(check_key_len)?;
                let value = self.put_value()?;
                let offset = self.reader.offset();
                match LeaseId(self.reader.number()?) {
                    LeaseId::ZERO => return Err(BatchError::LeaseField { field: "id", offset }),
                    lease => TxnOp::Put { key, value, lease },
                }
            }
            kind::DELETE => TxnOp::Delete { key: self.bytes(check_key_len)? },
            kind::DELETE_EACH => {
                let start = self.reader.slice(check_bound_len)?;
                let end = self.reader.slice(check_bound_len)?;
                check_range(start, end)?;
                TxnOp::DeleteEach { start: self.own(start), end: self.own(end) }
            }
            kind::READ => {
                let (start, end) = self.keys()?;
                let at = self.reader.offset();
                let limit = u32::try_from(self.reader.number()?)
                    .map_err(|_| BatchError::BadLength { offset: at })?;
                let flags = self.byte_below("read flags", 0, 2 * READ_SNAPSHOT)?;
                let keys_only = flags & READ_KEYS_ONLY != 0;
                let count = flags & READ_COUNT != 0;
                let offset = self.reader.offset();
                let has_snapshot = flags & READ_SNAPSHOT != 0;
                let snapshot =
                    SequenceNumber(if has_snapshot { self.reader.number()? } else { 0 });
                if has_snapshot && snapshot == SequenceNumber::ZERO {
                    return Err(BatchError::TxnField { field: "snapshot", found: 0, offset });
                }
                TxnOp::Read { start, end, limit, keys_only, count, snapshot }
            }
            kind::UPDATE => {
                let key = self.bytes(check_key_len)?;
                let flags = self.byte_below("update flags", 0, 2 * UPDATE_LEASE)?;
                let value =
                    (flags & UPDATE_VALUE != 0).then(|| self.bytes(check_value_len)).transpose()?;
                let lease =
                    (flags & UPDATE_LEASE != 0).then(|| self.reader.number()).transpose()?;
                TxnOp::Update { key, value, lease: lease.map(LeaseId) }
            }
            kind::TXN => TxnOp::Txn(self.txn(depth + 1)?),
            kind => return Err(BatchError::UnknownKind { kind, offset }),
        })
    }

    fn keys(&mut self) -> Result<(Vec<u8>, Option<Vec<u8>>), BatchError> {
        let start = self.reader.slice(check_bound_len)?;
        if self.byte_below("range", ONE_KEY, RANGE + 1)? == ONE_KEY {
            check_key_len(start.len() as u64)?;
            return Ok((self.own(start), None));
        }
        let end = self.reader.slice(check_bound_len)?;
        check_range(start, end)?;
        Ok((self.own(start), Some(self.own(end))))
    }

    #[inline(always)]
    fn own(&self, slice: &[u8]) -> Vec<u8> {
        if KEEP { slice.to_vec() } else { Vec::new() }
    }

    #[inline(always)]
    fn bytes(&mut self, check: fn(u64) -> Result<(), BatchError>) -> Result<Vec<u8>, BatchError> {
        let slice = self.reader.slice(check)?;
        Ok(self.own(slice))
    }

    #[inline(always)]
    fn put_value(&mut self) -> Result<Vec<u8>, BatchError> {
        let Some(values) = &mut self.values else { return self.bytes(check_value_len) };
        values.push(self.reader.slice(check_value_len)?);
        Ok(Vec::new())
    }

    fn byte_below(&mut self, field: &'static str, min: u8, end: u8) -> Result<u8, BatchError> {
        let offset = self.reader.offset();
        match self.reader.byte()? {
            byte if (min..end).contains(&byte) => Ok(byte),
            found => Err(BatchError::TxnField { field, found, offset }),
        }
    }
}

#[cfg(test)]
mod tests;
