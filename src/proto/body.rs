//! Bounds-checked reads of a frame's body, and the writes that go with them: shared by requests,
//! replies, and peer frames.
//!
//! Bodies are rows of 8 bytes. A decoder checks how many bytes there are (`Reader::len_is`,
//! `Reader::len_at_least`) before it reads fields at their offsets; what is reserved or padding
//! must be zero (`Reader::zero`), so that every message has exactly one encoding.

use beachdb_base::SequenceNumber;
use beachdb_base::limits::MAX_KEY_BYTES;
use byteorder::{BigEndian, ByteOrder};
use bytes::Bytes;
use std::ops::{Range, RangeBounds};

/// Longest start, end, or resume key of a scan: the successor of the longest key.
pub const MAX_BOUND_BYTES: usize = MAX_KEY_BYTES + 1;

/// What is wrong with a body, and where.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{field} at body byte {offset}: expected {expected}, found {found}")]
#[expect(missing_docs, reason = "the message describes the fields")]
pub struct BodyError {
    pub field: &'static str,
    pub offset: usize,
    pub expected: &'static str,
    pub found: u64,
}

/// The error for the number `found` in a field.
pub(super) fn bad(
    field: &'static str,
    offset: usize,
    expected: &'static str,
    found: impl TryInto<u64>,
) -> BodyError {
    BodyError { field, offset, expected, found: found.try_into().unwrap_or(u64::MAX) }
}

/// One body. Reads of fields panic beyond its end: lengths are checked first.
pub(super) struct Reader<'a, B: ?Sized = Bytes> {
    pub(super) body: &'a B,
}

/// The body of a request, which the decoded request borrows.
pub(super) type RequestReader<'a> = Reader<'a, [u8]>;

impl<'a, B: AsRef<[u8]> + ?Sized> Reader<'a, B> {
    fn bytes(&self) -> &'a [u8] {
        self.body.as_ref()
    }

    pub(super) fn len_is(&self, len: usize, expected: &'static str) -> Result<(), BodyError> {
        if self.bytes().len() == len {
            return Ok(());
        }
        Err(bad("body length", 0, expected, self.bytes().len()))
    }

    pub(super) fn len_at_least(&self, len: usize, expected: &'static str) -> Result<(), BodyError> {
        if self.bytes().len() >= len {
            return Ok(());
        }
        Err(bad("body length", 0, expected, self.bytes().len()))
    }

    pub(super) fn u64(&self, at: usize) -> u64 {
        BigEndian::read_u64(&self.bytes()[at..at + 8])
    }

    pub(super) fn u32(&self, at: usize) -> u32 {
        BigEndian::read_u32(&self.bytes()[at..at + 4])
    }

    pub(super) fn u16(&self, at: usize) -> u16 {
        BigEndian::read_u16(&self.bytes()[at..at + 2])
    }

    /// A length or a count of two bytes, which must be in `range`.
    pub(super) fn len16(
        &self,
        at: usize,
        field: &'static str,
        range: impl RangeBounds<usize>,
        expected: &'static str,
    ) -> Result<usize, BodyError> {
        let len = usize::from(self.u16(at));
        if range.contains(&len) { Ok(len) } else { Err(bad(field, at, expected, len)) }
    }

    /// A length or a count of four bytes, which must be in `range`.
    pub(super) fn len32(
        &self,
        at: usize,
        field: &'static str,
        range: impl RangeBounds<usize>,
        expected: &'static str,
    ) -> Result<usize, BodyError> {
        let len = self.u32(at) as usize;
        if range.contains(&len) { Ok(len) } else { Err(bad(field, at, expected, len)) }
    }

    /// As `zero`, but the error has the offset of the wrong byte.
    pub(super) fn reserved(&self, bytes: Range<usize>) -> Result<(), BodyError> {
        bytes.into_iter().try_for_each(|at| self.zero(at, 1, "reserved"))
    }

    pub(super) fn zero(&self, at: usize, len: usize, field: &'static str) -> Result<(), BodyError> {
        match self.bytes()[at..at + len].iter().find(|b| **b != 0) {
            None => Ok(()),
            Some(&b) => Err(bad(field, at, "0", b)),
        }
    }

    pub(super) fn seq(&self, at: usize, field: &'static str) -> Result<SequenceNumber, BodyError> {
        match self.u64(at) {
            n if n <= SequenceNumber::MAX.0 => Ok(SequenceNumber(n)),
            n => Err(bad(field, at, "below 2^56", n)),
        }
    }

    /// The first row of a request, in which 0 stands for the present.
    pub(super) fn snapshot(&self, field: &'static str) -> Result<SequenceNumber, BodyError> {
        let expected = "a sequence number below 2^56, or 0";
        self.seq(0, field).map_err(|e| BodyError { expected, ..e })
    }

    pub(super) fn text(
        &self,
        at: usize,
        len: usize,
        field: &'static str,
    ) -> Result<&'a str, BodyError> {
        str::from_utf8(&self.bytes()[at..at + len])
            .map_err(|e| bad(field, at, "UTF-8", e.valid_up_to()))
    }

    /// Text without control characters.
    pub(super) fn line(
        &self,
        at: usize,
        len: usize,
        field: &'static str,
    ) -> Result<&'a str, BodyError> {
        let text = self.text(at, len, field)?;
        match text.find(char::is_control) {
            None => Ok(text),
            Some(n) => {
                Err(bad(field, at + n, "text without control characters", text.as_bytes()[n]))
            }
        }
    }
}

pub(super) fn put_u64s<const N: usize>(out: &mut Vec<u8>, words: [u64; N]) {
    words.iter().for_each(|word| out.extend_from_slice(&word.to_be_bytes()));
}

pub(super) fn put_u32s<const N: usize>(out: &mut Vec<u8>, words: [u32; N]) {
    out.extend_from_slice(words.map(u32::to_be_bytes).as_flattened());
}

pub(super) fn put_u16s<const N: usize>(out: &mut Vec<u8>, words: [u16; N]) {
    out.extend_from_slice(words.map(u16::to_be_bytes).as_flattened());
}

/// Zero bytes after `len` bytes up to the next row.
pub(super) const fn padding(len: usize) -> usize {
    len.wrapping_neg() % 8
}

/// Appends `bytes`, which are the last part of a field of `len` bytes, and then that field's
/// padding.
pub(super) fn put_padded(out: &mut Vec<u8>, bytes: &[u8], len: usize) {
    out.extend_from_slice(bytes);
    out.extend_from_slice(&[0; 8][..padding(len)]);
}
