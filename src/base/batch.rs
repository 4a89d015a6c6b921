//! `WriteBatch`: the one unit of writing.
//!
//! The bytes of a batch are the same in a client's frame, in a Raft log entry, in the write-ahead
//! log, and at apply; they are never encoded again. `proto-spec/batch.md` has the normative layout
//! and an example.
//!
//! A write of a session contains the outcomes that the client still waits for: those from *acked
//! below* on, which is the client sequence minus the window. The replicas forget earlier outcomes.
//!
//! Invariants:
//! - Encoding is deterministic: equal batches have equal bytes. Each batch has exactly one
//!   encoding, and [`BatchRef::parse`] refuses any other.
//! - The flag of range deletes is set exactly if the batch contains one. So a reader can find such
//!   batches without walking the operations, and software that does not know range deletes refuses
//!   them at the header.
//! - A parsed [`BatchRef`] is fully validated; iterating it cannot fail.
//! - An internal operation is alone in its batch, and the batch has no client and no conditions. So
//!   a user's write cannot contain a change of the membership.
//! - A transaction is alone in its batch, without conditions. It may belong to a session.
//! - A batch has no checksum of its own; the frame or log record that contains it does.

mod decode;

pub use decode::{BatchRef, Op, Ops};

use super::access::Secret;
use super::conditions::{self, Expect};
use super::lease::LeaseChange;
use super::region::KeysChange;
use super::timeline::TimeMark;
use super::txn::{self, Encoding, Txn, TxnRef, Values};
use super::varint;
use crate::SequenceNumber;
use crate::limits::{
    MAX_ACCESS_CHANGE_BYTES, MAX_BATCH_BYTES, MAX_BATCH_CONDITIONS, MAX_BATCH_OPS,
    MAX_BATCH_RANGE_DELETES, MAX_KEY_BYTES, MAX_MEMBERSHIP_BYTES, MAX_SESSION_WINDOW,
    MAX_TXN_BYTES_WITH_RANGES, MAX_TXN_DEPTH, MAX_TXN_READS, MAX_VALUE_BYTES,
    RANGE_DELETE_UNIT_BYTES,
};
use byteorder::{BigEndian, ByteOrder};

/// Bytes before the first operation.
pub const BATCH_HEADER_BYTES: usize = 24;
/// Enough memory for a batch of one small write.
const SMALL_BATCH_BYTES: usize = 192;
/// The format version this code writes and reads.
pub(crate) const BATCH_VERSION: u8 = 1;
/// The header's flag of a batch with conditions.
pub const FLAG_CONDITIONS: u8 = 0x01;
/// Flag: at least one operation deletes a range.
pub const FLAG_RANGE_DELETES: u8 = 0x02;
/// Flag of a no-op: it is the [first entry](WriteBatch::creation) of a new cluster.
pub(crate) const FLAG_CREATION: u8 = 0x10;
/// Flag of a no-op: from this entry on, users have equal shares of the sessions.
pub(crate) const FLAG_SESSION_SHARES: u8 = 0x04;
/// Flag of a transaction: it has the limits and the lease compares of etcd
/// ([`WriteBatch::large_txn`]).
pub(crate) const FLAG_LARGE_TXN: u8 = 0x08;
/// A MEMBERSHIP is followed by the numbers of a new history.
pub(crate) const FLAG_NEW_HISTORY: u8 = 0x20;
/// A creation begins the timeline. Any other no-op is followed by a time mark.
const FLAG_TIMELINE: u8 = 0x40;
/// Flag of a no-op: from this entry on, a user may have many login tokens.
const FLAG_MANY_LOGINS: u8 = 0x80;
/// Flags of a no-op: it is followed by the features whose rules begin with it.
const FLAGS_RULES: u8 = 0xa0;
/// The same for a creation with a timeline.
const FLAGS_CREATION_RULES: u8 = FLAGS_RULES | FLAG_CREATION | FLAG_TIMELINE;
/// Flag of a transaction: it is followed by the name of its user, and by the length of that name.
const FLAG_LEASE_USER: u8 = 0x04;
/// Flag of a batch with range deletes: a small range gets a tombstone for each of its keys.
const FLAG_TOMBSTONES: u8 = 0x08;

/// For each range delete of a batch, in order: the keys that get tombstones in its place, or `None`
/// if it stays a range delete.
pub type Tombstones = [Option<Vec<bytes::Bytes>>];

/// A valid batch with the [mark for tombstones](BatchRef::wants_tombstones) set or cleared. A batch
/// without range deletes is never marked.
#[must_use]
pub fn with_tombstones(batch: &bytes::Bytes, is_marked: bool) -> bytes::Bytes {
    let flags = batch[1];
    if flags & FLAG_RANGE_DELETES == 0 || (flags & FLAG_TOMBSTONES != 0) == is_marked {
        return batch.clone();
    }
    let mut changed = batch.to_vec();
    changed[1] ^= FLAG_TOMBSTONES;
    changed.into()
}
/// Keys with this prefix hold replicated internal state (sessions, membership); user requests
/// cannot name them.
pub const RESERVED_KEY_PREFIX: &[u8] = b"\x00beach\x00";
/// The first key after all keys with [`RESERVED_KEY_PREFIX`].
pub const RESERVED_KEY_END: &[u8] = b"\x00beach\x01";

/// Operation kind bytes. Below 0x80: user operations. From 0x80: internal, refused from clients.
pub mod kind {
    /// Set a key.
    pub const PUT: u8 = 0x01;
    /// Delete a key.
    pub const DELETE: u8 = 0x02;
    /// Delete every key of a range.
    pub const DELETE_RANGE: u8 = 0x03;
    /// A [transaction](crate::txn).
    pub const TXN: u8 = 0x04;
    /// Only in a transaction: delete each key of a range and count them.
    pub const DELETE_EACH: u8 = 0x05;
    /// Only in a transaction: read a key or a range.
    pub const READ: u8 = 0x06;
    /// Only in a transaction: set a key, and attach it to a lease.
    pub const PUT_LEASED: u8 = 0x07;
    /// Only in a transaction: change the value or the lease of an existing key, and keep the other.
    pub const UPDATE: u8 = 0x08;
    /// The no-op that a new leader appends (Raft §8).
    pub(crate) const NO_OP: u8 = 0x80;
    /// Start a client session; its id is the entry's index.
    pub const REGISTER: u8 = 0x81;
    /// Change the members of the cluster, from this entry on.
    pub(crate) const MEMBERSHIP: u8 = 0x82;
    /// Change users or their rights, from this entry on.
    pub const ACCESS: u8 = 0x83;
    /// Raise the history floor.
    pub const FLOOR: u8 = 0x84;
    /// Begin, renew, or end [leases](crate::lease).
    pub const LEASE: u8 = 0x85;
    /// Change the keys of a [region](crate::region), or what it knows about other regions.
    pub const KEYS: u8 = 0x86;
    /// The first internal kind.
    pub const INTERNAL: u8 = 0x80;
}

/// Why bytes are not a valid batch, or an operation does not fit in one.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the fields")]
pub enum BatchError {
    /// The bytes end before the batch does.
    #[error("batch truncated at byte {offset}")]
    Truncated { offset: usize },
    /// A header field has a value this version does not know.
    #[error("batch header field {field} is {found}, expected {expected}")]
    Header { field: &'static str, found: u64, expected: u64 },
    /// The client sequence or session window is not valid.
    #[error(
        "batch of client {client_id} with sequence {client_sequence} and window {window}: {problem}"
    )]
    Session { client_id: u64, client_sequence: u64, window: u16, problem: &'static str },
    /// The client sequence is [`MAX_SESSION_WINDOW`] or more ahead of the first write whose outcome
    /// the client still needs.
    #[error(
        "write {client_sequence} of client {client_id} is {window} ahead of the client's first unacknowledged write, \
         the limit is {MAX_SESSION_WINDOW}; wait for replies before sending more"
    )]
    SessionWindowFull { client_id: u64, client_sequence: u64, window: u16 },
    /// A batch with an internal operation also has another operation, a client id, or conditions.
    #[error(
        "operation kind {kind:#04x} is internal: it must be the only operation of its batch, without a client id and \
         without conditions"
    )]
    NotAlone { kind: u8 },
    /// A membership over [`MAX_MEMBERSHIP_BYTES`].
    #[error("membership of {len} bytes, the limit is {MAX_MEMBERSHIP_BYTES}")]
    MembershipTooLarge { len: u64 },
    /// A change of users over [`MAX_ACCESS_CHANGE_BYTES`].
    #[error("user change of {len} bytes, the limit is {MAX_ACCESS_CHANGE_BYTES}")]
    AccessChangeTooLarge { len: u64 },
    /// An operation kind this version does not know.
    #[error("unknown operation kind {kind:#04x} at byte {offset}")]
    UnknownKind { kind: u8, offset: usize },
    /// A condition kind this version does not know.
    #[error("unknown condition kind {kind:#04x} at byte {offset}")]
    UnknownCondition { kind: u8, offset: usize },
    /// A condition on a sequence number that no key can have.
    #[error(
        "condition on sequence number {seq}, expected 1 to 2^56 - 1 (for a key without a value, use the condition \
         that it is absent)"
    )]
    ConditionSeq { seq: u64 },
    /// More than [`MAX_BATCH_CONDITIONS`] conditions, or no condition although the header's flag is
    /// set.
    #[error(
        "{count} conditions, expected 1 to {MAX_BATCH_CONDITIONS}; a batch without conditions does not set the \
        conditions flag"
    )]
    ConditionCount { count: usize },
    /// A length that is not a canonical varint.
    #[error("bad length at byte {offset}")]
    BadLength { offset: usize },
    /// Bytes after the last operation.
    #[error("{extra} bytes after the last operation")]
    TrailingBytes { extra: usize },
    /// An empty key.
    #[error("empty key: a key has 1 to {MAX_KEY_BYTES} bytes")]
    EmptyKey,
    /// A key over [`MAX_KEY_BYTES`].
    #[error("key of {len} bytes, the limit is {MAX_KEY_BYTES}")]
    KeyTooLarge { len: u64 },
    /// A value over [`MAX_VALUE_BYTES`].
    #[error("value of {len} bytes, the limit is {MAX_VALUE_BYTES}")]
    ValueTooLarge { len: u64 },
    /// More than [`MAX_BATCH_OPS`] operations or [`MAX_BATCH_BYTES`] bytes. With less than that, it
    /// is a transaction that deletes ranges and has more than `MAX_TXN_BYTES_WITH_RANGES` of
    /// other changes.
    #[error("{}", too_large(*ops, *bytes))]
    TooLarge { ops: u64, bytes: u64 },
    /// A batch without operations.
    #[error("empty batch")]
    Empty,
    /// A range delete whose end is not above its start.
    #[error("empty range delete: the end must be greater than the start")]
    EmptyRange,
    /// More than [`MAX_BATCH_RANGE_DELETES`] range deletes.
    #[error("batch of {found} range deletes, the limit is {MAX_BATCH_RANGE_DELETES}")]
    TooManyRangeDeletes { found: usize },
    /// A transaction is nested deeper than [`MAX_TXN_DEPTH`].
    #[error("transactions are nested more than {MAX_TXN_DEPTH} deep")]
    TxnTooDeep,
    /// A transaction has too many compares or operations.
    #[error("too many compares or operations in the transaction, the limit is {limit}")]
    TooManyTxnOps { limit: usize },
    /// More than [`MAX_TXN_READS`] reads in a transaction.
    #[error("transaction of {found} reads, the limit is {MAX_TXN_READS}")]
    TooManyTxnReads { found: usize },
    /// A transaction puts a key twice, or puts and deletes it.
    #[error(
        "the transaction puts a key twice, or puts and deletes it; it can change a key twice only in branches that exclude \
         each other"
    )]
    DuplicateKey,
    /// A field of a transaction has a value this version does not know.
    #[error("unknown value {found:#04x} of the transaction's field {field} at byte {offset}")]
    TxnField { field: &'static str, found: u8, offset: usize },
    /// A field of an entry about leases, or the lease of a put, is out of its range.
    #[error("the lease's field {field} at byte {offset} is out of range")]
    LeaseField { field: &'static str, offset: usize },
    /// A field of a region's record, or of an entry about regions, is missing or out of its range.
    #[error("the region's field {field} at byte {offset} is missing or out of range")]
    RegionField { field: &'static str, offset: usize },
    /// A batch with a transaction also has another operation, or conditions.
    #[error("a transaction must be the only operation of its batch, without conditions")]
    TxnNotAlone,
    /// A transaction is in a request for a plain write.
    #[error("a transaction needs a request of its own (TXN)")]
    TxnAsWrite,
    /// A client sent an internal operation kind.
    #[error("operation kind {kind:#04x} is internal")]
    InternalKind { kind: u8 },
    /// A client named a key under [`RESERVED_KEY_PREFIX`].
    #[error("keys beginning with \\x00beach\\x00 are reserved for internal state")]
    ReservedKey,
}

/// A batch of writes, which is applied atomically. It always contains the final encoding.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct WriteBatch {
    bytes: Vec<u8>,
    ops: u32,
    /// Where the operations begin.
    ops_at: usize,
    conditions: u16,
    range_deletes: usize,
}

impl Default for WriteBatch {
    fn default() -> Self {
        Self::new()
    }
}

/// The message of [`BatchError::TooLarge`].
fn too_large(ops: u64, bytes: u64) -> String {
    if ops == 0 && bytes > MAX_BATCH_BYTES as u64 {
        // The decoder refuses it before it counts the operations.
        return format!("batch of {bytes} bytes, the limit is {MAX_BATCH_BYTES}");
    }
    if ops > MAX_BATCH_OPS as u64 || bytes > MAX_BATCH_BYTES as u64 {
        return format!(
            "batch of {ops} operations and {bytes} bytes, the limits are {MAX_BATCH_OPS} and {MAX_BATCH_BYTES}"
        );
    }
    format!(
        "transaction that deletes ranges and has {bytes} bytes of other changes, the limit is {MAX_TXN_BYTES_WITH_RANGES}"
    )
}

impl WriteBatch {
    /// An empty batch with client id 0 and client sequence 0.
    #[must_use]
    pub fn new() -> Self {
        // Growing to one small write step by step takes three allocations.
        let mut bytes = Vec::with_capacity(SMALL_BATCH_BYTES);
        bytes.resize(BATCH_HEADER_BYTES, 0);
        bytes[0] = BATCH_VERSION;
        Self { bytes, ops: 0, ops_at: BATCH_HEADER_BYTES, conditions: 0, range_deletes: 0 }
    }

    /// The batch of a new leader's no-op entry.
    #[must_use]
    pub fn no_op() -> Self {
        Self::internal(kind::NO_OP)
    }

    /// The batch that gives users equal shares of the sessions, from its entry on.
    #[must_use]
    pub fn session_shares() -> Self {
        Self::flagged_no_op(FLAG_SESSION_SHARES, &[])
    }

    /// The batch that raises the limit on a user's login tokens, from its entry on.
    #[must_use]
    pub fn many_logins() -> Self {
        Self::flagged_no_op(FLAG_MANY_LOGINS, &[])
    }

    /// The first entry of a new cluster. It begins the history, and after it only changes of keys
    /// get sequence numbers.
    #[must_use]
    pub fn creation() -> Self {
        Self::flagged_no_op(FLAG_CREATION, &[])
    }

    /// A [creation](Self::creation) after which times and batches are recorded.
    #[must_use]
    pub fn creation_with_timeline() -> Self {
        Self::flagged_no_op(FLAG_CREATION | FLAG_TIMELINE, &[])
    }

    /// The batch after which the apply step follows the rules of these features.
    #[must_use]
    pub fn rules(features: u64) -> Self {
        Self::flagged_no_op(FLAGS_RULES, &features.to_be_bytes())
    }

    /// A creation with a timeline, which also begins these [rules](Self::rules).
    #[must_use]
    pub fn creation_with_rules(features: u64) -> Self {
        Self::flagged_no_op(FLAGS_CREATION_RULES, &features.to_be_bytes())
    }

    /// The batch that records the time of a sequence number.
    #[must_use]
    pub fn time_mark(mark: TimeMark) -> Self {
        Self::flagged_no_op(FLAG_TIMELINE, &mark.encode())
    }

    fn flagged_no_op(flags: u8, suffix: &[u8]) -> Self {
        let mut batch = Self::no_op();
        batch.bytes[1] = flags;
        batch.bytes.extend_from_slice(suffix);
        batch
    }

    /// Completes the batch of a transaction with its [user](BatchRef::lease_user).
    pub fn set_lease_user(&mut self, name: &str) -> Result<(), BatchError> {
        assert_eq!(self.bytes[BATCH_HEADER_BYTES], kind::TXN);
        let bytes = self.bytes.len() + name.len() + 1;
        if bytes > MAX_BATCH_BYTES {
            return Err(BatchError::TooLarge { ops: 1, bytes: bytes as u64 });
        }
        self.bytes[1] |= FLAG_LEASE_USER;
        self.bytes.extend(name.as_bytes());
        self.bytes.push(u8::try_from(name.len()).expect("a name has at most 64 bytes"));
        Ok(())
    }

    /// The batch that begins a client's session.
    #[must_use]
    pub fn register() -> Self {
        Self::internal(kind::REGISTER)
    }

    /// The batch of a membership's encoding; [`Membership::to_entry`](super::Membership::to_entry)
    /// makes it.
    pub(super) fn membership(encoded: &[u8]) -> Self {
        assert!(encoded.len() <= MAX_MEMBERSHIP_BYTES, "{} bytes", encoded.len());
        Self::internal_with(kind::MEMBERSHIP, encoded)
    }

    /// The batch that contains an encoded access change.
    ///
    /// # Panics
    /// When that is over [`MAX_ACCESS_CHANGE_BYTES`].
    #[must_use]
    pub fn access(Secret(change): Secret<'_>) -> Self {
        assert!(change.len() <= MAX_ACCESS_CHANGE_BYTES, "{} bytes", change.len());
        Self::internal_with(kind::ACCESS, change)
    }

    /// The batch that raises the history floor to `floor`.
    #[must_use]
    pub fn floor(floor: SequenceNumber) -> Self {
        let mut batch = Self::internal(kind::FLOOR);
        batch.bytes.extend_from_slice(&floor.0.to_be_bytes());
        batch
    }

    /// The batch of a change of leases.
    #[must_use]
    pub fn lease(change: &LeaseChange) -> Self {
        let mut encoded = Vec::new();
        change.encode(&mut encoded);
        Self::internal_with(kind::LEASE, &encoded)
    }

    /// The batch of a change of regions.
    #[must_use]
    pub fn keys(change: &KeysChange) -> Self {
        let mut encoded = Vec::new();
        change.encode(&mut encoded);
        Self::internal_with(kind::KEYS, &encoded)
    }

    pub(crate) fn internal_with(kind: u8, encoded: &[u8]) -> Self {
        let mut batch = Self::internal(kind);
        varint::put_slice(&mut batch.bytes, encoded);
        batch
    }

    fn internal(kind: u8) -> Self {
        let mut batch = Self::new();
        batch.bytes.push(kind);
        batch.set_ops(1);
        batch
    }

    /// Makes the batch write number `client_sequence` (from 1) of session `client_id`. The client
    /// no longer needs the outcomes of writes below `acked_below`. (0, 0, 0) removes the session.
    ///
    /// # Panics
    /// If `acked_below` is above `client_sequence` or [`MAX_SESSION_WINDOW`] or more below it, or
    /// if only one of id and sequence is 0. A client must wait while its window is full.
    pub fn set_client(&mut self, client_id: u64, client_sequence: u64, acked_below: u64) {
        let window = client_sequence.checked_sub(acked_below);
        let window = window.filter(|&w| w < u64::from(MAX_SESSION_WINDOW)).map(|w| w as u16);
        let session = window.map(|w| (w, check_session(client_id, client_sequence, w)));
        let Some((window, Ok(()))) = session else {
            panic!("client {client_id}, sequence {client_sequence}, acked below {acked_below}");
        };
        BigEndian::write_u16(&mut self.bytes[2..4], window);
        BigEndian::write_u64(&mut self.bytes[8..16], client_id);
        BigEndian::write_u64(&mut self.bytes[16..24], client_sequence);
    }

    /// Adds an operation that sets `key` to `value`. After an error the batch is unchanged.
    pub fn put(&mut self, key: &[u8], value: &[u8]) -> Result<(), BatchError> {
        check_key_len(key.len() as u64)?;
        check_value_len(value.len() as u64)?;
        let bytes = 1 + varint::len_slice(key) + varint::len_slice(value);
        self.check_room(bytes)?;
        self.bytes.reserve(bytes);
        self.bytes.push(kind::PUT);
        varint::put_slice(&mut self.bytes, key);
        varint::put_slice(&mut self.bytes, value);
        self.set_ops(self.ops + 1);
        Ok(())
    }

    /// Adds an operation that deletes `key`. After an error the batch is unchanged.
    pub fn delete(&mut self, key: &[u8]) -> Result<(), BatchError> {
        check_key_len(key.len() as u64)?;
        self.check_room(1 + varint::len_slice(key))?;
        self.bytes.push(kind::DELETE);
        varint::put_slice(&mut self.bytes, key);
        self.set_ops(self.ops + 1);
        Ok(())
    }

    /// Adds a condition. The batch is applied only if all its conditions hold when it is applied. A
    /// batch that contains only conditions is a check. After an error the batch is unchanged.
    pub fn require(&mut self, key: &[u8], expect: Expect) -> Result<(), BatchError> {
        conditions::check_count(usize::from(self.conditions) + 1)?;
        let encoded = conditions::encode(key, expect)?;
        let bytes = self.bytes.len() + encoded.len() + 2;
        if bytes > MAX_BATCH_BYTES {
            return Err(BatchError::TooLarge { ops: self.ops.into(), bytes: bytes as u64 });
        }
        if self.conditions == 0 {
            self.bytes[1] |= FLAG_CONDITIONS;
            self.bytes.splice(self.ops_at..self.ops_at, [0, 0]);
            self.ops_at += 2;
        }
        let at = self.ops_at;
        self.ops_at += encoded.len();
        self.bytes.splice(at..at, encoded);
        self.conditions += 1;
        BigEndian::write_u16(&mut self.bytes[BATCH_HEADER_BYTES..], self.conditions);
        Ok(())
    }

    /// The number of conditions.
    #[must_use]
    pub fn conditions(&self) -> usize {
        self.conditions.into()
    }

    /// Adds an operation that deletes every key from `start` up to but excluding `end`. An empty
    /// `start` is the first key, and an empty `end` is after the last one. The operation also
    /// deletes keys that earlier operations of the batch set, but not those that later ones set.
    /// After an error the batch is unchanged.
    pub fn delete_range(&mut self, start: &[u8], end: &[u8]) -> Result<(), BatchError> {
        check_range(start, end)?;
        if self.range_deletes == MAX_BATCH_RANGE_DELETES {
            return Err(BatchError::TooManyRangeDeletes { found: self.range_deletes + 1 });
        }
        self.check_room(1 + varint::len_slice(start) + varint::len_slice(end))?;
        self.bytes.push(kind::DELETE_RANGE);
        varint::put_slice(&mut self.bytes, start);
        varint::put_slice(&mut self.bytes, end);
        self.bytes[1] |= FLAG_RANGE_DELETES;
        self.range_deletes += 1;
        self.set_ops(self.ops + 1);
        Ok(())
    }

    /// The number of operations.
    #[must_use]
    pub const fn len(&self) -> usize {
        self.ops as usize
    }

    /// Whether the batch has no operations.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.ops == 0
    }

    /// The encoded bytes.
    #[must_use]
    pub fn as_bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Returns the encoded bytes without a copy.
    #[must_use]
    pub fn into_bytes(self) -> Vec<u8> {
        self.bytes
    }

    /// The batch that contains this transaction.
    ///
    /// # Errors
    /// The transaction exceeds a limit, or has an empty key or range.
    pub fn txn(txn: &Txn) -> Result<Self, BatchError> {
        Self::of_txn(txn, false, Encoding { has_reads: true, ..Encoding::default() })
    }

    /// The log entry for a transaction, [without its reads](Txn::without_reads). It adds the place
    /// of each put's value in the entry to `places`.
    pub fn txn_entry(
        txn: &TxnRef<'_>,
        is_large: bool,
        places: &mut Vec<std::ops::Range<usize>>,
    ) -> Result<Self, BatchError> {
        let values = Values(&txn.values);
        let encoding = Encoding { values, has_reads: false, places: Some(places) };
        Self::of_txn(&txn.outline, is_large, encoding)
    }

    pub(crate) fn of_txn(
        txn: &Txn,
        is_large: bool,
        mut encoding: Encoding<'_>,
    ) -> Result<Self, BatchError> {
        let len = txn.encoded_len(encoding.values, encoding.has_reads)?;
        let mut batch = Self::new();
        batch.bytes.push(kind::TXN);
        varint::put_u64(&mut batch.bytes, len as u64);

        let start = batch.bytes.len();
        batch.bytes.reserve_exact(len);
        txn.encode_with(&mut encoding, &mut batch.bytes);
        assert_eq!(batch.bytes.len() - start, len, "the transaction was measured wrongly");
        debug_assert_eq!(txn::check_bytes(&batch.bytes[start..]), Ok(()));

        batch.set_ops(1);
        batch.bytes[1] = if is_large { FLAG_LARGE_TXN } else { 0 };
        Ok(batch)
    }

    /// [`WriteBatch::txn`] for a *large transaction*, which differs in four ways:
    /// - A list may have a read before each of its changes. Only the encoding limits the total of
    ///   all lists.
    /// - It may delete any number of keys. Watches see the largest ranges as range deletes.
    /// - It compares leases as signed numbers.
    /// - A read that does not fit in the reply has no entries and sets `more`.
    ///
    /// # Errors
    /// As for [`WriteBatch::txn`].
    pub fn large_txn(txn: &Txn) -> Result<Self, BatchError> {
        Self::of_txn(txn, true, Encoding { has_reads: true, ..Encoding::default() })
    }

    /// Removes all operations and conditions. The memory and the client session are kept.
    pub fn clear(&mut self) {
        self.bytes.truncate(BATCH_HEADER_BYTES);
        self.bytes[1] = 0;
        self.ops_at = BATCH_HEADER_BYTES;
        self.conditions = 0;
        self.range_deletes = 0;
        self.set_ops(0);
    }

    fn check_room(&self, more: usize) -> Result<(), BatchError> {
        let ops = self.ops as usize + 1;
        let bytes = self.bytes.len() + more;
        if ops > MAX_BATCH_OPS || bytes > MAX_BATCH_BYTES {
            return Err(BatchError::TooLarge { ops: ops as u64, bytes: bytes as u64 });
        }
        Ok(())
    }

    fn set_ops(&mut self, ops: u32) {
        self.ops = ops;
        BigEndian::write_u32(&mut self.bytes[4..8], ops);
    }
}

/// The first key after every key with this prefix; `None` when there is none (the prefix is empty
/// or all `ff`).
#[must_use]
pub fn prefix_end(prefix: &[u8]) -> Option<Vec<u8>> {
    let keep = prefix.iter().rposition(|&b| b != 0xff)?;
    let mut end = prefix[..=keep].to_vec();
    end[keep] += 1;
    Some(end)
}

fn check_session(client_id: u64, client_sequence: u64, window: u16) -> Result<(), BatchError> {
    let problem = match (client_id, client_sequence, window) {
        (0, 0, 0) => return Ok(()),
        (0, _, _) => "without a client id, sequence and window must be 0",
        (_, 0, _) => "client sequences start at 1",
        (_, sequence, window) if u64::from(window) > sequence => {
            "the window is greater than the sequence"
        }
        (_, _, window) if window >= MAX_SESSION_WINDOW => {
            return Err(BatchError::SessionWindowFull { client_id, client_sequence, window });
        }
        _ => return Ok(()),
    };
    Err(BatchError::Session { client_id, client_sequence, window, problem })
}

pub(super) fn check_key_len(len: u64) -> Result<(), BatchError> {
    match len {
        0 => Err(BatchError::EmptyKey),
        n if n > MAX_KEY_BYTES as u64 => Err(BatchError::KeyTooLarge { len }),
        _ => Ok(()),
    }
}

/// How much a range delete with these bounds counts towards
/// [`MAX_RANGE_DELETES`](crate::limits::MAX_RANGE_DELETES).
#[must_use]
pub const fn range_delete_cost(start: &[u8], end: &[u8]) -> usize {
    1 + (start.len() + end.len()) / RANGE_DELETE_UNIT_BYTES
}

pub(super) fn check_bound_len(len: u64) -> Result<(), BatchError> {
    if len > MAX_KEY_BYTES as u64 { Err(BatchError::KeyTooLarge { len }) } else { Ok(()) }
}

/// Whether `start..end` can hold a key; an empty `end` is past the last key.
pub(super) fn check_range(start: &[u8], end: &[u8]) -> Result<(), BatchError> {
    check_bound_len(start.len() as u64)?;
    check_bound_len(end.len() as u64)?;
    if end.is_empty() || start < end { Ok(()) } else { Err(BatchError::EmptyRange) }
}

pub(super) fn check_value_len(len: u64) -> Result<(), BatchError> {
    if len > MAX_VALUE_BYTES as u64 { Err(BatchError::ValueTooLarge { len }) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn sample() -> WriteBatch {
        let mut batch = WriteBatch::new();
        batch.set_client(7, 9, 6);
        batch.put(b"k1", b"v1").unwrap();
        batch.delete(b"k2").unwrap();
        batch.put(b"k3", b"").unwrap();
        batch
    }

    #[test]
    fn golden_bytes() {
        let hex: String = sample().as_bytes().iter().map(|b| format!("{b:02x}")).collect();
        assert_eq!(
            hex,
            "0100000300000003000000000000000700000000000000090102\
             6b310276310202\
             6b320102\
             6b3300"
        );
    }

    #[test]
    fn every_truncation_is_an_error_and_never_panics() {
        let batch = sample();
        for cut in 0..batch.as_bytes().len() {
            assert!(BatchRef::parse(&batch.as_bytes()[..cut]).is_err(), "cut at {cut}");
        }
    }

    #[test]
    fn bad_fields_are_named() {
        let good = sample().into_bytes();
        let with = |i: usize, b: u8| {
            let mut bytes = good.clone();
            bytes[i] = b;
            bytes
        };
        assert!(matches!(
            BatchRef::parse(&with(0, 2)),
            Err(BatchError::Header { field: "version", found: 2, .. })
        ));
        assert!(matches!(
            BatchRef::parse(&with(24, 0x7f)),
            Err(BatchError::UnknownKind { kind: 0x7f, offset: 24 })
        ));
        assert!(matches!(BatchRef::parse(&with(25, 0)), Err(BatchError::EmptyKey)));
        assert!(matches!(BatchRef::parse(&with(7, 2)), Err(BatchError::TrailingBytes { .. })));
        assert!(matches!(BatchRef::parse(&with(4, 0xff)), Err(BatchError::TooLarge { .. })));
    }

    #[test]
    fn range_deletes_have_bounds_a_flag_and_a_limit() {
        let mut batch = WriteBatch::new();
        batch.put(b"b", b"1").unwrap();
        assert_eq!(batch.as_bytes()[1], 0);
        for (start, end) in [(&b"b"[..], &b"b"[..]), (b"c", b"b")] {
            assert_eq!(batch.delete_range(start, end), Err(BatchError::EmptyRange));
        }
        let long = vec![b'a'; MAX_KEY_BYTES + 1];
        assert!(matches!(batch.delete_range(b"", &long), Err(BatchError::KeyTooLarge { .. })));
        batch.delete_range(b"a", b"c").unwrap();
        batch.delete_range(b"", b"").unwrap();
        assert_eq!(batch.as_bytes()[1], FLAG_RANGE_DELETES);
        let parsed = BatchRef::parse(batch.as_bytes()).unwrap();
        assert!(parsed.has_range_deletes());
        assert_eq!((parsed.len(), parsed.range_deletes()), (3, 2));
        let ops: Vec<_> = parsed.ops().skip(1).collect();
        let all = Op::DeleteRange { start: b"", end: b"" };
        assert_eq!(ops, [Op::DeleteRange { start: b"a", end: b"c" }, all]);
        parsed.check_user().unwrap();
        let mut unflagged = batch.as_bytes().to_vec();
        unflagged[1] = 0;
        let wrong = Err(BatchError::Header { field: "flags", found: 0, expected: 2 });
        assert_eq!(BatchRef::parse(&unflagged), wrong);
        let mut flagged = sample().into_bytes();
        flagged[1] = 2;
        let wrong = Err(BatchError::Header { field: "flags", found: 2, expected: 0 });
        assert_eq!(BatchRef::parse(&flagged), wrong);
        batch.clear();
        assert_eq!(batch, WriteBatch::new());
        for _ in 0..MAX_BATCH_RANGE_DELETES {
            batch.delete_range(b"a", b"").unwrap();
        }
        let full = Err(BatchError::TooManyRangeDeletes { found: MAX_BATCH_RANGE_DELETES + 1 });
        assert_eq!(batch.delete_range(b"a", b""), full);
    }

    #[test]
    fn a_range_delete_spans_reserved_keys_and_does_not_name_them() {
        let check = |start: &[u8], end: &[u8]| {
            let mut batch = WriteBatch::new();
            batch.delete_range(start, end).unwrap();
            BatchRef::parse(batch.as_bytes()).unwrap().check_user()
        };
        assert_eq!(check(b"", b""), Ok(()));
        assert_eq!(check(b"\x00", b"\x01"), Ok(()));
        assert_eq!(check(b"\x00beach\x00s", b"z"), Err(BatchError::ReservedKey));
        assert_eq!(check(b"\x00", b"\x00beach\x00s"), Err(BatchError::ReservedKey));
    }

    /// Guarantee: W10
    #[test]
    fn clients_may_not_send_internal_kinds_or_reserved_keys_or_nothing() {
        let check = |b: &WriteBatch| BatchRef::parse(b.as_bytes()).unwrap().check_user();
        assert_eq!(check(&sample()), Ok(()));
        assert_eq!(check(&WriteBatch::new()), Err(BatchError::Empty));
        assert_eq!(check(&WriteBatch::no_op()), Err(BatchError::InternalKind { kind: 0x80 }));
        assert_eq!(check(&WriteBatch::register()), Err(BatchError::InternalKind { kind: 0x81 }));
        let membership = WriteBatch::membership(b"any");
        assert_eq!(check(&membership), Err(BatchError::InternalKind { kind: 0x82 }));
        let floor = WriteBatch::floor(SequenceNumber(7));
        assert_eq!(check(&floor), Err(BatchError::InternalKind { kind: 0x84 }));
        let mut reserved = WriteBatch::new();
        reserved.put(b"\x00beach\x00x", b"").unwrap();
        assert_eq!(check(&reserved), Err(BatchError::ReservedKey));
    }

    #[test]
    fn a_session_has_an_id_a_sequence_and_a_bounded_window_or_nothing() {
        let parse = |id: u64, sequence: u64, window: u16| {
            let mut bytes = sample().into_bytes();
            BigEndian::write_u16(&mut bytes[2..4], window);
            BigEndian::write_u64(&mut bytes[8..16], id);
            BigEndian::write_u64(&mut bytes[16..24], sequence);
            BatchRef::parse(&bytes).map(|b| b.acked_below())
        };
        assert_eq!(parse(0, 0, 0), Ok(0));
        assert_eq!(parse(7, 9, 3), Ok(6));
        assert_eq!(parse(7, 9, 9), Ok(0));
        assert_eq!(parse(u64::MAX, u64::MAX, MAX_SESSION_WINDOW - 1), Ok(u64::MAX - 255));
        for (id, sequence, window) in [(0, 1, 0), (0, 0, 1), (0, 9, 3), (7, 0, 0), (7, 9, 10)] {
            let found = parse(id, sequence, window);
            assert!(matches!(found, Err(BatchError::Session { .. })), "{id} {sequence} {window}");
        }
        for window in [MAX_SESSION_WINDOW, MAX_SESSION_WINDOW + 1] {
            let full = BatchError::SessionWindowFull { client_id: 7, client_sequence: 900, window };
            assert_eq!(parse(7, 900, window), Err(full));
        }
    }

    #[test]
    #[should_panic(expected = "client 7, sequence 300, acked below 44")]
    fn a_client_that_overruns_its_window_is_a_programmers_mistake() {
        WriteBatch::new().set_client(7, 300, 44);
    }

    #[test]
    fn an_internal_operation_is_alone_and_of_no_client() {
        for internal in [
            WriteBatch::no_op(),
            WriteBatch::register(),
            WriteBatch::membership(b"any"),
            WriteBatch::floor(SequenceNumber(7)),
        ] {
            let good = internal.as_bytes().to_vec();
            assert_eq!(BatchRef::parse(&good).unwrap().len(), 1);
            let mut with_put = good.clone();
            with_put[7] = 2;
            with_put.extend_from_slice(&[kind::PUT, 1, b'k', 1, b'v']);
            let expected = Err(BatchError::NotAlone { kind: good[24] });
            assert_eq!(BatchRef::parse(&with_put), expected);
            let mut of_client = good.clone();
            of_client[15] = 7;
            of_client[23] = 1;
            assert_eq!(BatchRef::parse(&of_client), expected);
        }
    }

    /// Guarantee: W9
    #[test]
    fn limits_leave_the_batch_unchanged() {
        let mut batch = sample();
        let before = batch.clone();
        assert_eq!(batch.put(b"", b""), Err(BatchError::EmptyKey));
        assert!(matches!(
            batch.put(&vec![0; MAX_KEY_BYTES + 1], b""),
            Err(BatchError::KeyTooLarge { .. })
        ));
        assert!(matches!(
            batch.put(b"k", &vec![0; MAX_VALUE_BYTES + 1]),
            Err(BatchError::ValueTooLarge { .. })
        ));
        assert_eq!(batch, before);
        batch.put(b"k", &vec![0; MAX_VALUE_BYTES]).unwrap();
        assert!(matches!(
            batch.put(b"k", &vec![0; MAX_VALUE_BYTES]),
            Err(BatchError::TooLarge { .. })
        ));
    }

    proptest! {
        #[test]
        fn round_trip(ops in proptest::collection::vec(
            (any::<bool>(), proptest::collection::vec(any::<u8>(), 1..40), proptest::collection::vec(any::<u8>(), 0..300)), 0..40)) {
            let mut batch = WriteBatch::new();
            for (put, key, value) in &ops {
                if *put { batch.put(key, value).unwrap() } else { batch.delete(key).unwrap() }
            }
            let parsed = BatchRef::parse(batch.as_bytes()).unwrap();
            prop_assert_eq!(parsed.len(), ops.len());
            for (op, (put, key, value)) in parsed.ops().zip(&ops) {
                let expected = if *put { Op::Put { key, value } } else { Op::Delete { key } };
                prop_assert_eq!(op, expected);
            }
        }

        #[test]
        fn arbitrary_bytes_never_panic_and_parsing_is_canonical(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
            if let Ok(parsed) = BatchRef::parse(&bytes) {
                prop_assert_eq!(parsed.ops().count(), parsed.len());
            }
        }
    }
}
