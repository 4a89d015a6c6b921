//! [`Rope`]: an encoded response that shares its large values instead of copying them.
//!
//! ```text
//!  own bytes   │ prefix, fields, key │       │ fields, key │       │ fields │
//!  shared                            │ value │             │ value │
//! ```
//!
//! A list of 40 MB would otherwise need a second 40 MB of new pages, and each watcher its own copy
//! of every event.

use bytes::buf::UninitSlice;
use bytes::{Buf, BufMut, Bytes};
use std::collections::VecDeque;

/// A shorter value is cheaper to copy.
const SHARED_BYTES: usize = 2 << 10;

/// A sequence of bytes in several parts.
#[derive(Clone, Eq, Debug, Default)]
pub struct Rope {
    /// Empty only if the whole rope is. Most responses have no other part.
    first: Bytes,
    rest: VecDeque<Bytes>,
    len: usize,
}

impl Rope {
    fn push(&mut self, part: Bytes) {
        self.len += part.len();
        if self.first.is_empty() {
            self.first = part;
        } else if !part.is_empty() {
            self.rest.push_back(part);
        }
    }

    pub(super) fn append(&mut self, other: Self) {
        self.push(other.first);
        other.rest.into_iter().for_each(|part| self.push(part));
    }

    /// Takes out the first `len` bytes, or all if there are fewer.
    #[must_use]
    pub fn split_to(&mut self, len: usize) -> Self {
        if len >= self.len {
            return std::mem::take(self);
        }
        let mut front = Self::default();
        while front.len < len {
            let part = self.first.slice(..self.first.len().min(len - front.len));
            self.advance(part.len());
            front.push(part);
        }
        front
    }

    /// The parts that are long enough to be shared with other ropes.
    pub fn values(&self) -> impl Iterator<Item = &Bytes> {
        self.rest.iter().filter(|part| part.len() >= SHARED_BYTES)
    }

    /// All bytes in one part.
    #[must_use]
    pub fn joined(&self) -> Bytes {
        if self.rest.is_empty() { self.first.clone() } else { self.clone().copy_to_bytes(self.len) }
    }
}

impl<T: Into<Bytes>> From<T> for Rope {
    fn from(bytes: T) -> Self {
        let first = bytes.into();
        Self { len: first.len(), first, rest: VecDeque::new() }
    }
}

impl PartialEq for Rope {
    fn eq(&self, other: &Self) -> bool {
        self.joined() == other.joined()
    }
}

impl Buf for Rope {
    fn remaining(&self) -> usize {
        self.len
    }

    fn chunk(&self) -> &[u8] {
        &self.first
    }

    fn advance(&mut self, mut count: usize) {
        self.len = self.len.checked_sub(count).expect("the rope has these bytes");
        while count >= self.first.len()
            && let Some(next) = self.rest.pop_front()
        {
            count -= std::mem::replace(&mut self.first, next).len();
        }
        self.first.advance(count);
    }
}

/// The buffer into which prost encodes a [`Rope`].
pub(super) struct RopeWriter {
    own: Vec<u8>,
    /// Each value with the number of own bytes before it.
    shared: Vec<(usize, Bytes)>,
}

impl RopeWriter {
    pub fn with_capacity(bytes: usize) -> Self {
        Self { own: Vec::with_capacity(bytes), shared: Vec::new() }
    }

    pub fn finish(self) -> Rope {
        let mut own = Bytes::from(self.own.into_boxed_slice());
        let rest = VecDeque::with_capacity(2 * self.shared.len());
        let mut rope = Rope { rest, ..Rope::default() };
        let mut taken = 0;
        for (at, value) in self.shared {
            rope.push(own.split_to(at - taken));
            rope.push(value);
            taken = at;
        }
        rope.push(own);
        rope
    }
}

// SAFETY: the three required methods are those of the vector.
unsafe impl BufMut for RopeWriter {
    fn remaining_mut(&self) -> usize {
        self.own.remaining_mut()
    }

    unsafe fn advance_mut(&mut self, count: usize) {
        // SAFETY: the caller has initialized these bytes of the vector's chunk.
        unsafe { self.own.advance_mut(count) }
    }

    fn chunk_mut(&mut self) -> &mut UninitSlice {
        self.own.chunk_mut()
    }

    #[inline]
    fn put_slice(&mut self, bytes: &[u8]) {
        self.own.extend_from_slice(bytes);
    }

    /// prost writes each byte of a number here.
    #[inline]
    fn put_u8(&mut self, byte: u8) {
        self.own.push(byte);
    }

    /// prost passes a field of the type `Bytes` here, whose `copy_to_bytes` copies nothing.
    fn put<T: Buf>(&mut self, mut field: T) {
        match field.remaining() {
            ..SHARED_BYTES => self.own.put(field),
            len => self.shared.push((self.own.len(), field.copy_to_bytes(len))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::messages::{KeyValue, RangeResponse};
    use prost::Message;

    #[test]
    fn rope_shares_values_and_splits_anywhere() {
        let large = Bytes::from_iter((0..SHARED_BYTES).map(|n| n as u8));
        let kv = |value| KeyValue { key: "k".into(), value, ..KeyValue::default() };
        let kvs = [large.clone(), "small".into(), large.clone()].map(kv).into();
        let message = RangeResponse { kvs, ..RangeResponse::default() };
        let mut writer = RopeWriter::with_capacity(0);
        message.encode(&mut writer).unwrap();
        let rope = writer.finish();
        assert_eq!(rope.rest.iter().filter(|part| part.as_ptr() == large.as_ptr()).count(), 2);

        let expected = message.encode_to_vec();
        for at in 0..=expected.len() {
            let mut back = rope.clone();
            assert_eq!(back.split_to(at).joined(), expected[..at]);
            assert_eq!(back.joined(), expected[at..]);
        }
    }
}
