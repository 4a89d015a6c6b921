//! The bodies of MULTI_GET: several keys read at one sequence number.
//!
//! Their fields: `layout/client.rs`; worked frames: `proto-spec/client.md`. The keys of a request
//! borrow from the receive buffer, and are checked once: walking them cannot fail.

use super::body::{BodyError, Reader, RequestReader, bad, padding, put_padded, put_u32s, put_u64s};
use super::request::Fault;
use beachdb_base::SequenceNumber;
use beachdb_base::batch::{BatchError, RESERVED_KEY_PREFIX};
use beachdb_base::limits::{MAX_KEY_BYTES, MAX_MULTI_GET_KEYS};
use bytes::Bytes;

const FIXED_BYTES: usize = 16;
const VALUE_FIXED_BYTES: usize = 16;

/// Keys to read together, in the encoding of a request.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct KeyList {
    bytes: Vec<u8>,
    len: u32,
}

impl KeyList {
    /// Creates a list of these keys.
    pub fn of<'k>(keys: impl IntoIterator<Item = &'k [u8]>) -> Result<Self, BatchError> {
        let mut list = Self::default();
        for key in keys {
            list.push(key)?;
        }
        Ok(list)
    }

    /// Adds a key. On an error the list is unchanged. The server checks the number of keys.
    pub fn push(&mut self, key: &[u8]) -> Result<(), BatchError> {
        check_key(key)?;
        self.bytes.extend_from_slice(&(key.len() as u16).to_be_bytes());
        self.bytes.extend_from_slice(key);
        self.len += 1;
        Ok(())
    }

    /// The request for them, as of `snapshot`; 0 = now.
    #[must_use]
    pub fn as_request(&self, snapshot: SequenceNumber) -> MultiGetRequest<'_> {
        MultiGetRequest { snapshot, len: self.len, keys: &self.bytes }
    }
}

/// The body of a MULTI_GET.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MultiGetRequest<'a> {
    /// Read as of this sequence number; 0 = now.
    pub snapshot: SequenceNumber,
    len: u32,
    keys: &'a [u8],
}

impl<'a> MultiGetRequest<'a> {
    /// How many keys.
    #[must_use]
    pub const fn len(&self) -> usize {
        self.len as usize
    }

    /// Whether there is none; a server refuses that.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// The keys, in order.
    pub fn keys(&self) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        let mut rest = self.keys;
        std::iter::from_fn(move || {
            let (len, after) = rest.split_first_chunk::<2>()?;
            let (key, after) = after.split_at_checked(usize::from(u16::from_be_bytes(*len)))?;
            rest = after;
            Some(key)
        })
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        put_u64s(out, [self.snapshot.0]);
        put_u32s(out, [self.len, 0]);
        out.extend_from_slice(self.keys);
    }

    pub(super) fn decode(r: &RequestReader<'a>) -> Result<Self, Fault> {
        r.len_at_least(FIXED_BYTES, "at least 16")?;
        let snapshot = r.snapshot("snapshot")?;
        let len = r.len32(8, "number of keys", 1..=MAX_MULTI_GET_KEYS, "1 to 1024")? as u32;
        r.len32(12, "reserved", 0..=0, "0")?;
        let end = r.body.len();
        let mut at = FIXED_BYTES;
        for _ in 0..len {
            let key_at = at + 2;
            if key_at > end {
                return Err(bad("key length", at, "as many as there are keys", end).into());
            }
            at = key_at + usize::from(r.u16(at));
            if at > end {
                return Err(bad("key", key_at, "as many bytes as its length says", end).into());
            }
            check_key(&r.body[key_at..at]).map_err(Fault::Key)?;
        }
        if at != end {
            return Err(bad("body length", at, "nothing after the keys", end).into());
        }
        Ok(Self { snapshot, len, keys: &r.body[FIXED_BYTES..] })
    }
}

/// The answer to a MULTI_GET.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MultiGetReply {
    /// The sequence number that all were read at.
    pub at: SequenceNumber,
    /// For each key in the order of the request: the sequence number that wrote its value, and the
    /// value; `None`: it has none.
    pub values: Vec<Option<(SequenceNumber, Bytes)>>,
}

impl MultiGetReply {
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        put_u64s(out, [self.at.0]);
        put_u32s(out, [self.values.len() as u32, 0]);
        for found in &self.values {
            let (seq, value) = match found {
                Some((seq, value)) => (seq.0, &value[..]),
                None => (0, &[][..]),
            };
            put_u64s(out, [seq]);
            put_u32s(out, [value.len() as u32, 0]);
            put_padded(out, value, value.len());
        }
    }

    pub(super) fn decode(r: &Reader<'_>) -> Result<Self, BodyError> {
        r.len_at_least(FIXED_BYTES, "at least 16")?;
        let at = r.seq(0, "sequence")?;
        r.zero(12, 4, "reserved")?;
        // The number is checked against the bytes that are there before memory is reserved for it.
        let room = (r.body.len() - FIXED_BYTES) / VALUE_FIXED_BYTES;
        let len = r.len32(8, "number of values", ..=room, "as many as the body holds")?;
        let mut values = Vec::with_capacity(len);
        let mut offset = FIXED_BYTES;
        for _ in 0..len {
            r.len_at_least(offset + VALUE_FIXED_BYTES, "room for each value")?;
            let seq = r.seq(offset, "value sequence")?;
            let value_len = r.u32(offset + 8) as usize;
            r.zero(offset + 12, 4, "reserved")?;
            let value_at = offset + VALUE_FIXED_BYTES;
            let left = r.body.len() - value_at;
            if value_len.saturating_add(padding(value_len)) > left {
                return Err(bad("value length", offset + 8, "within the body", value_len));
            }
            if seq == SequenceNumber::ZERO && value_len > 0 {
                return Err(bad("value length", offset + 8, "0 without a value", value_len));
            }
            let end = value_at + value_len;
            r.zero(end, padding(value_len), "padding")?;
            let found = (seq != SequenceNumber::ZERO).then(|| (seq, r.body.slice(value_at..end)));
            values.push(found);
            offset = end + padding(value_len);
        }
        r.len_is(offset, "the values and nothing after them")?;
        Ok(Self { at, values })
    }
}

/// Whether a client may ask for this key.
pub(super) fn check_key(key: &[u8]) -> Result<(), BatchError> {
    match key.len() {
        0 => Err(BatchError::EmptyKey),
        len if len > MAX_KEY_BYTES => Err(BatchError::KeyTooLarge { len: len as u64 }),
        _ if key.starts_with(RESERVED_KEY_PREFIX) => Err(BatchError::ReservedKey),
        _ => Ok(()),
    }
}
