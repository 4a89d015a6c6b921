//! Reading a batch: [`BatchRef::parse`] checks all of its bytes once, so that walking it cannot
//! fail. Layout: `proto-spec/batch.md`.

use super::{
    BATCH_HEADER_BYTES, BATCH_VERSION, BatchError, FLAG_CONDITIONS, FLAG_CREATION, FLAG_LARGE_TXN,
    FLAG_LEASE_USER, FLAG_MANY_LOGINS, FLAG_NEW_HISTORY, FLAG_RANGE_DELETES, FLAG_SESSION_SHARES,
    FLAG_TIMELINE, FLAG_TOMBSTONES, FLAGS_CREATION_RULES, FLAGS_RULES, RESERVED_KEY_PREFIX,
    check_bound_len, check_key_len, check_range, check_session, check_value_len, kind,
    range_delete_cost,
};
use crate::SequenceNumber;
use crate::access::Secret;
use crate::conditions::{self, Conditions};
use crate::lease::LeaseChange;
use crate::limits::{
    MAX_ACCESS_CHANGE_BYTES, MAX_BATCH_BYTES, MAX_BATCH_OPS, MAX_BATCH_RANGE_DELETES,
    MAX_MEMBERSHIP_BYTES,
};
use crate::new_history::NewHistory;
use crate::reader::decode_slice;
use crate::region::KeysChange;
use crate::timeline::TimeMark;
use crate::txn::{self, Txn};
use byteorder::{BigEndian, ByteOrder};

/// One operation, borrowed from the bytes of its batch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[expect(missing_docs, reason = "each variant describes its fields")]
pub enum Op<'a> {
    /// Set `key` to `value`.
    Put { key: &'a [u8], value: &'a [u8] },
    /// Delete `key`.
    Delete { key: &'a [u8] },
    /// Delete every key from `start` up to and without `end`, except those under
    /// [`RESERVED_KEY_PREFIX`].
    DeleteRange {
        /// The first key; empty = the first of all.
        start: &'a [u8],
        /// The first key past the range; empty = there is none.
        end: &'a [u8],
    },
    /// A transaction, as [`Txn::encode`](crate::txn::Txn::encode) writes it; its encoding is
    /// checked, not what it changes. It is alone in its batch.
    Txn(&'a [u8]),
    /// Nothing; see `kind::NO_OP`.
    NoOp,
    /// A session begins; see [`kind::REGISTER`].
    Register,
    /// The members from here on, as [`Membership::encode`](crate::Membership::encode) writes them.
    /// Only their length has been checked.
    Membership(&'a [u8]),
    /// An access change, as [`AccessChange::encode`](crate::access::AccessChange::encode) writes
    /// it. Only its length has been checked.
    Access(Secret<'a>),
    /// Versions below this sequence number are no longer needed; see [`kind::FLOOR`].
    Floor(SequenceNumber),
    /// A change of leases, as [`LeaseChange::encode`] writes it. [`BatchRef::lease`] decodes it.
    Lease(&'a [u8]),
    /// A change of regions, as [`KeysChange::encode`] writes it. [`BatchRef::keys`] decodes it.
    Keys(&'a [u8]),
}

/// A validated batch, borrowed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct BatchRef<'a> {
    bytes: &'a [u8],
    /// Where the operations begin.
    ops_at: usize,
}

impl<'a> BatchRef<'a> {
    /// Validates all of `bytes` as one batch. Allocates nothing, except for a change of leases or
    /// regions.
    pub fn parse(bytes: &'a [u8]) -> Result<Self, BatchError> {
        if is_single_put(bytes) {
            let batch = Self { bytes, ops_at: BATCH_HEADER_BYTES };
            debug_assert_eq!(Self::parse_any(bytes), Ok(batch));
            return Ok(batch);
        }
        Self::parse_any(bytes)
    }

    fn parse_any(bytes: &'a [u8]) -> Result<Self, BatchError> {
        if bytes.len() > MAX_BATCH_BYTES {
            return Err(BatchError::TooLarge { ops: 0, bytes: bytes.len() as u64 });
        }
        if bytes.len() < BATCH_HEADER_BYTES {
            return Err(BatchError::Truncated { offset: bytes.len() });
        }
        let expect = |field, found: u64, expected: u64| {
            if found == expected {
                Ok(())
            } else {
                Err(BatchError::Header { field, found, expected })
            }
        };
        expect("version", bytes[0].into(), BATCH_VERSION.into())?;
        let optional = match bytes[BATCH_HEADER_BYTES..] {
            [kind::NO_OP, ..] if bytes[1] & !FLAG_CREATION == FLAG_TIMELINE => bytes[1],
            [kind::NO_OP, ..] if matches!(bytes[1], FLAGS_RULES | FLAGS_CREATION_RULES) => bytes[1],
            [kind::NO_OP] if bytes[1] == FLAG_MANY_LOGINS => FLAG_MANY_LOGINS,
            [kind::NO_OP] => FLAG_CONDITIONS | FLAG_SESSION_SHARES | FLAG_CREATION,
            [kind::TXN, ..] if bytes[1] & FLAG_CONDITIONS == 0 => FLAG_LARGE_TXN | FLAG_LEASE_USER,
            [kind::MEMBERSHIP, ..] if bytes[1] == FLAG_NEW_HISTORY => FLAG_NEW_HISTORY,
            _ if bytes[1] & FLAG_RANGE_DELETES != 0 => FLAG_CONDITIONS | FLAG_TOMBSTONES,
            _ => FLAG_CONDITIONS,
        };
        expect("flags", (bytes[1] & !(optional | FLAG_RANGE_DELETES)).into(), 0)?;
        let ops = BigEndian::read_u32(&bytes[4..8]);
        if ops as usize > MAX_BATCH_OPS {
            return Err(BatchError::TooLarge { ops: ops.into(), bytes: bytes.len() as u64 });
        }
        let mut batch = Self { bytes, ops_at: BATCH_HEADER_BYTES };
        check_session(batch.client_id(), batch.client_sequence(), batch.window())?;
        if batch.has_conditions() {
            batch.ops_at = decode_conditions(bytes)?;
        }
        let mut offset = batch.ops_at;
        let is_plain = batch.client_id() == 0 && !batch.has_conditions();
        let mut range_deletes = 0;
        for _ in 0..ops {
            let (op, next) = decode_op(bytes, offset)?;
            if bytes[offset] >= kind::INTERNAL && (ops > 1 || !is_plain) {
                return Err(BatchError::NotAlone { kind: bytes[offset] });
            }
            // These checks run once here, and not on every iteration over the operations.
            match op {
                Op::Lease(encoded) => drop(LeaseChange::decode(encoded)?),
                Op::Keys(encoded) => drop(KeysChange::decode(encoded)?),
                Op::Txn(encoded) => txn::check_bytes(encoded)?,
                _ => {}
            }
            if bytes[offset] == kind::TXN && (ops > 1 || batch.has_conditions()) {
                return Err(BatchError::TxnNotAlone);
            }
            range_deletes += usize::from(bytes[offset] == kind::DELETE_RANGE);
            offset = next;
        }
        if suffix_bytes(bytes) > 0 {
            expect("operations", ops.into(), 1)?;
            offset += suffix_bytes(bytes);
            if offset > bytes.len() {
                return Err(BatchError::Truncated { offset: bytes.len() });
            }
        }
        if offset != bytes.len() {
            return Err(BatchError::TrailingBytes { extra: bytes.len() - offset });
        }
        if range_deletes > MAX_BATCH_RANGE_DELETES {
            return Err(BatchError::TooManyRangeDeletes { found: range_deletes });
        }
        let flag = if range_deletes > 0 { FLAG_RANGE_DELETES } else { 0 };
        expect("flags", bytes[1].into(), (bytes[1] & optional | flag).into())?;
        Ok(batch)
    }

    /// The batch in `bytes`, which [`BatchRef::parse`] has accepted before. Walking any other bytes
    /// panics.
    #[must_use]
    pub fn of_valid(bytes: &'a [u8]) -> Self {
        debug_assert!(Self::parse(bytes).is_ok());
        let mut batch = Self { bytes, ops_at: BATCH_HEADER_BYTES };
        if batch.has_conditions() {
            batch.ops_at = decode_conditions(bytes).expect("batch was validated");
        }
        batch
    }

    /// Refuses what a client may not send: a batch with neither operations nor conditions, internal
    /// kinds and flags, and reserved keys.
    pub fn check_user(&self) -> Result<(), BatchError> {
        if self.wants_tombstones() {
            let found = FLAG_TOMBSTONES.into();
            return Err(BatchError::Header { field: "flags", found, expected: 0 });
        }
        if self.is_empty() && !self.has_conditions() {
            return Err(BatchError::Empty);
        }
        if self.conditions().any(|condition| condition.key.starts_with(RESERVED_KEY_PREFIX)) {
            return Err(BatchError::ReservedKey);
        }
        for op in self.ops() {
            match op {
                Op::Put { key, .. } | Op::Delete { key } => {
                    if key.starts_with(RESERVED_KEY_PREFIX) {
                        return Err(BatchError::ReservedKey);
                    }
                }
                // A range may span the reserved keys, which it skips. Its bounds must not be
                // reserved keys.
                Op::DeleteRange { start, end } => {
                    if [start, end].iter().any(|key| key.starts_with(RESERVED_KEY_PREFIX)) {
                        return Err(BatchError::ReservedKey);
                    }
                }
                Op::Txn(_) => return Err(BatchError::TxnAsWrite),
                // An internal operation is alone in its batch.
                _ => return Err(BatchError::InternalKind { kind: self.bytes[self.ops_at] }),
            }
        }
        Ok(())
    }

    /// The transaction that this batch contains; `None`: it contains something else. See
    /// [`Txn::check_user`] for what a client may not send.
    #[must_use]
    pub fn txn(&self) -> Option<Txn> {
        let Some(Op::Txn(encoded)) = self.ops().next() else { return None };
        Some(Txn::decode(encoded).expect("batch was validated"))
    }

    /// The same without a copy of its values.
    #[must_use]
    pub fn txn_ref(&self) -> Option<txn::TxnRef<'a>> {
        let Some(Op::Txn(encoded)) = self.ops().next() else { return None };
        Some(txn::decode_ref(encoded).expect("batch was validated"))
    }

    /// The change of leases that this batch contains; `None`: it contains something else.
    #[must_use]
    pub fn lease(&self) -> Option<LeaseChange> {
        let Op::Lease(encoded) = self.internal()? else { return None };
        Some(LeaseChange::decode(encoded).expect("batch was validated"))
    }

    /// The change of regions that this batch contains; `None`: it contains something else.
    #[must_use]
    #[inline]
    pub fn keys(&self) -> Option<KeysChange> {
        let Op::Keys(encoded) = self.internal()? else { return None };
        Some(KeysChange::decode(encoded).expect("batch was validated"))
    }

    /// Whether it contains a change of leases.
    #[must_use]
    #[inline]
    pub fn is_lease(&self) -> bool {
        self.bytes.get(self.ops_at) == Some(&kind::LEASE)
    }

    /// Whether it contains a transaction.
    #[must_use]
    #[inline]
    pub fn is_txn(&self) -> bool {
        self.bytes.get(self.ops_at) == Some(&kind::TXN)
    }

    /// Whether it contains a [large transaction](super::WriteBatch::large_txn).
    #[must_use]
    pub const fn is_large_txn(&self) -> bool {
        self.bytes[1] & !FLAG_LEASE_USER == FLAG_LARGE_TXN
    }

    /// The name of the user of a transaction that may attach keys to a lease without an owner. The
    /// apply step checks this user's right to the other keys of the lease.
    #[must_use]
    pub fn lease_user(&self) -> Option<&'a [u8]> {
        let (_, suffix) = self.bytes.split_at(self.bytes.len() - suffix_bytes(self.bytes));
        suffix.split_last().filter(|_| self.is_txn()).map(|(_, name)| name)
    }

    /// The encoded bytes.
    #[must_use]
    pub const fn as_bytes(&self) -> &'a [u8] {
        self.bytes
    }

    /// Number of operations, which is also how many sequence numbers apply assigns to it. A
    /// transaction is one operation, and gets none if it changes nothing.
    #[must_use]
    pub fn len(&self) -> usize {
        BigEndian::read_u32(&self.bytes[4..8]) as usize
    }

    /// Whether it has no operations.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Whether the batch is accepted even if the disk is full. It must only delete data, or prepare
    /// for that: begin a session, grant the right to delete, or revoke the rights of the user who
    /// fills the disk.
    #[must_use]
    pub fn needs_no_space(&self) -> bool {
        let helps = |op: Op<'_>| match op {
            Op::Delete { .. }
            | Op::DeleteRange { .. }
            | Op::Register
            | Op::Access(_)
            | Op::Floor(_) => true,
            Op::Txn(_) => self.txn_ref().is_some_and(|txn| !txn.outline.has_puts()),
            Op::Lease(_) => self.lease().is_some_and(|change| change.needs_no_space()),
            Op::Put { .. } | Op::NoOp | Op::Membership(_) | Op::Keys(_) => false,
        };
        !self.is_empty() && self.ops().all(helps)
    }

    /// Whether users have equal shares of the sessions from this entry on.
    #[must_use]
    pub const fn begins_session_shares(&self) -> bool {
        self.bytes[1] & FLAG_SESSION_SHARES != 0 && self.bytes[self.ops_at] == kind::NO_OP
    }

    /// Whether a user may have many login tokens from this entry on.
    #[must_use]
    pub const fn begins_many_logins(&self) -> bool {
        self.bytes[1] == FLAG_MANY_LOGINS
    }

    /// The features whose [rules](super::WriteBatch::rules) begin with this entry.
    #[must_use]
    pub fn rules(&self) -> u64 {
        match self.bytes[1] {
            FLAGS_RULES | FLAGS_CREATION_RULES => {
                BigEndian::read_u64(&self.bytes[BATCH_HEADER_BYTES + 1..])
            }
            _ => 0,
        }
    }

    /// Whether the leader has marked its range deletes, so that small ranges get tombstones.
    #[must_use]
    pub const fn wants_tombstones(&self) -> bool {
        self.has_range_deletes() && self.bytes[1] & FLAG_TOMBSTONES != 0
    }

    /// Whether it is the [first entry](super::WriteBatch::creation) of a new cluster.
    #[must_use]
    pub const fn is_creation(&self) -> bool {
        self.bytes[1] & FLAG_CREATION != 0
    }

    /// The numbers in the first entry of a restored or recovered cluster.
    #[must_use]
    pub fn new_history(&self) -> Option<NewHistory> {
        if self.bytes[1] != FLAG_NEW_HISTORY {
            return None;
        }
        self.bytes.last_chunk().map(NewHistory::decode)
    }

    /// Whether times and batches are recorded after this entry.
    #[must_use]
    pub const fn uses_timeline(&self) -> bool {
        self.bytes[1] & FLAG_TIMELINE != 0
    }

    /// The time that this entry records.
    #[must_use]
    pub fn time_mark(&self) -> Option<TimeMark> {
        if self.bytes[1] != FLAG_TIMELINE {
            return None;
        }
        self.bytes.last_chunk().map(TimeMark::decode)
    }

    /// Whether an operation deletes a range.
    #[must_use]
    pub const fn has_range_deletes(&self) -> bool {
        self.bytes[1] & FLAG_RANGE_DELETES != 0
    }

    /// How much its range deletes count towards
    /// [`MAX_RANGE_DELETES`](crate::limits::MAX_RANGE_DELETES). Walks the batch only when it holds
    /// one.
    #[must_use]
    pub fn range_deletes(&self) -> usize {
        if !self.has_range_deletes() {
            return 0;
        }
        let cost = |op: Op<'_>| match op {
            Op::DeleteRange { start, end } => range_delete_cost(start, end),
            _ => 0,
        };
        self.ops().map(cost).sum()
    }

    /// The session's client id, 0 = none.
    #[must_use]
    pub fn client_id(&self) -> u64 {
        BigEndian::read_u64(&self.bytes[8..16])
    }

    /// The session's sequence of this write, 0 = none.
    #[must_use]
    pub fn client_sequence(&self) -> u64 {
        BigEndian::read_u64(&self.bytes[16..24])
    }

    /// The client has received or abandoned the outcome of every write below this sequence. It is 0
    /// if the batch has no session.
    #[must_use]
    pub fn acked_below(&self) -> u64 {
        self.client_sequence() - u64::from(self.window())
    }

    fn window(&self) -> u16 {
        BigEndian::read_u16(&self.bytes[2..4])
    }

    /// The internal operation, which is alone in its batch; `None`: a user's batch.
    #[must_use]
    #[inline]
    pub fn internal(&self) -> Option<Op<'a>> {
        let is_internal = self.bytes.get(self.ops_at).is_some_and(|&k| k >= kind::INTERNAL);
        if is_internal { self.ops().next() } else { None }
    }

    /// The operations, in order. The i-th gets the batch's first sequence number + i.
    #[must_use]
    pub const fn ops(&self) -> Ops<'a> {
        let (bytes, _) = self.bytes.split_at(self.bytes.len() - suffix_bytes(self.bytes));
        Ops { bytes, offset: self.ops_at }
    }

    /// Whether the batch has conditions.
    #[must_use]
    pub const fn has_conditions(&self) -> bool {
        self.bytes[1] & FLAG_CONDITIONS != 0
    }

    /// The conditions that must hold for the batch to be applied, in order.
    #[must_use]
    pub const fn conditions(&self) -> Conditions<'a> {
        let offset = BATCH_HEADER_BYTES + if self.has_conditions() { 2 } else { 0 };
        Conditions { bytes: self.bytes, offset, end: self.ops_at }
    }
}

/// Iterates over the operations of a validated batch.
#[derive(Clone, Debug)]
pub struct Ops<'a> {
    bytes: &'a [u8],
    offset: usize,
}

impl<'a> Iterator for Ops<'a> {
    type Item = Op<'a>;

    fn next(&mut self) -> Option<Op<'a>> {
        if self.offset >= self.bytes.len() {
            return None;
        }
        let (op, next) = decode_op(self.bytes, self.offset).expect("batch was validated");
        self.offset = next;
        Some(op)
    }
}

/// Recognizes the most frequent batch: one valid put, without a session or conditions.
fn is_single_put(bytes: &[u8]) -> bool {
    const START: [u8; BATCH_HEADER_BYTES + 1] = {
        let mut start = [0; _];
        (start[0], start[7], start[BATCH_HEADER_BYTES]) = (BATCH_VERSION, 1, kind::PUT);
        start
    };
    bytes.first_chunk() == Some(&START)
        && bytes.len() <= MAX_BATCH_BYTES
        && matches!(decode_put(bytes, BATCH_HEADER_BYTES), Ok((_, end)) if end == bytes.len())
}

/// The bytes after the last operation of a batch with a valid header.
const fn suffix_bytes(batch: &[u8]) -> usize {
    match batch[1] {
        0 => 0,
        flags if flags & FLAG_LEASE_USER != 0 && batch[BATCH_HEADER_BYTES] == kind::TXN => {
            1 + batch[batch.len() - 1] as usize
        }
        FLAG_NEW_HISTORY => NewHistory::BYTES,
        FLAG_TIMELINE => TimeMark::BYTES,
        FLAGS_RULES | FLAGS_CREATION_RULES => size_of::<u64>(),
        _ => 0,
    }
}

fn check_membership_len(len: u64) -> Result<(), BatchError> {
    if len > MAX_MEMBERSHIP_BYTES as u64 {
        Err(BatchError::MembershipTooLarge { len })
    } else {
        Ok(())
    }
}

fn check_access_len(len: u64) -> Result<(), BatchError> {
    if len > MAX_ACCESS_CHANGE_BYTES as u64 {
        Err(BatchError::AccessChangeTooLarge { len })
    } else {
        Ok(())
    }
}

/// Checks the conditions of a batch that has the conditions flag. Returns the offset after them.
fn decode_conditions(bytes: &[u8]) -> Result<usize, BatchError> {
    let Some(count) = bytes.get(BATCH_HEADER_BYTES..BATCH_HEADER_BYTES + 2) else {
        return Err(BatchError::Truncated { offset: bytes.len() });
    };
    let count = BigEndian::read_u16(count).into();
    conditions::check_count(count)?;
    let mut offset = BATCH_HEADER_BYTES + 2;
    for _ in 0..count {
        (_, offset) = conditions::decode(bytes, offset)?;
    }
    Ok(offset)
}

#[inline(always)]
fn decode_put(bytes: &[u8], at: usize) -> Result<(Op<'_>, usize), BatchError> {
    let (key, next) = decode_slice(bytes, at + 1, check_key_len)?;
    let (value, next) = decode_slice(bytes, next, check_value_len)?;
    Ok((Op::Put { key, value }, next))
}

#[inline(always)]
fn decode_op(bytes: &[u8], at: usize) -> Result<(Op<'_>, usize), BatchError> {
    let Some(&kind_byte) = bytes.get(at) else {
        return Err(BatchError::Truncated { offset: at });
    };
    match kind_byte {
        kind::PUT => decode_put(bytes, at),
        kind::DELETE => {
            let (key, next) = decode_slice(bytes, at + 1, check_key_len)?;
            Ok((Op::Delete { key }, next))
        }
        kind::DELETE_RANGE => {
            let (start, next) = decode_slice(bytes, at + 1, check_bound_len)?;
            let (end, next) = decode_slice(bytes, next, check_bound_len)?;
            check_range(start, end)?;
            Ok((Op::DeleteRange { start, end }, next))
        }
        kind::TXN => {
            let (encoded, next) = decode_slice(bytes, at + 1, |_| Ok(()))?;
            Ok((Op::Txn(encoded), next))
        }
        kind::NO_OP => Ok((Op::NoOp, at + 1)),
        kind::REGISTER => Ok((Op::Register, at + 1)),
        kind::MEMBERSHIP => {
            let (encoded, next) = decode_slice(bytes, at + 1, check_membership_len)?;
            Ok((Op::Membership(encoded), next))
        }
        kind::ACCESS => {
            let (change, next) = decode_slice(bytes, at + 1, check_access_len)?;
            Ok((Op::Access(Secret(change)), next))
        }
        kind::FLOOR => match bytes.get(at + 1..at + 9) {
            Some(floor) => Ok((Op::Floor(SequenceNumber(BigEndian::read_u64(floor))), at + 9)),
            None => Err(BatchError::Truncated { offset: bytes.len() }),
        },
        kind::LEASE => {
            let (encoded, next) = decode_slice(bytes, at + 1, |_| Ok(()))?;
            Ok((Op::Lease(encoded), next))
        }
        kind::KEYS => {
            let (encoded, next) = decode_slice(bytes, at + 1, |_| Ok(()))?;
            Ok((Op::Keys(encoded), next))
        }
        other => Err(BatchError::UnknownKind { kind: other, offset: at }),
    }
}
