//! Bounds-checked reads of encoded bytes, for the decoders of this crate.
//!
//! A failed read does not move the reader. A decoder with its own error type can therefore report
//! [`Reader::offset`] as the place of the failure.

use crate::batch::BatchError;
use crate::varint;

/// Reads fields from a byte slice, one after the other.
#[derive(Debug)]
pub(crate) struct Reader<'a> {
    bytes: &'a [u8],
    /// The offset of the next field. It never exceeds `bytes.len()`.
    at: usize,
}

impl<'a> Reader<'a> {
    /// Starts at the first byte.
    pub const fn new(bytes: &'a [u8]) -> Self {
        Self { bytes, at: 0 }
    }

    /// Starts at offset `at`. The offsets in errors count from the start of `bytes`.
    pub const fn starting_at(bytes: &'a [u8], at: usize) -> Self {
        debug_assert!(at <= bytes.len());
        Self { bytes, at }
    }

    /// The offset of the next field.
    pub const fn offset(&self) -> usize {
        self.at
    }

    /// The number of unread bytes.
    pub const fn remaining(&self) -> usize {
        self.bytes.len() - self.at
    }

    /// Fails if bytes remain.
    pub const fn end(&self) -> Result<(), BatchError> {
        match self.remaining() {
            0 => Ok(()),
            extra => Err(BatchError::TrailingBytes { extra }),
        }
    }

    /// Reads one byte.
    #[inline(always)]
    pub fn byte(&mut self) -> Result<u8, BatchError> {
        let byte = self.bytes.get(self.at).ok_or(BatchError::Truncated { offset: self.at })?;
        self.at += 1;
        Ok(*byte)
    }

    /// Reads `len` bytes.
    pub fn take(&mut self, len: usize) -> Result<&'a [u8], BatchError> {
        let truncated = BatchError::Truncated { offset: self.bytes.len() };
        let taken = self.bytes[self.at..].get(..len).ok_or(truncated)?;
        self.at += len;
        Ok(taken)
    }

    /// Reads a varint.
    #[inline(always)]
    pub fn number(&mut self) -> Result<u64, BatchError> {
        let Some((number, n)) = varint::get_u64(&self.bytes[self.at..]) else {
            return Err(bad_varint(self.bytes, self.at));
        };
        self.at += n;
        Ok(number)
    }

    /// Reads a varint length that `check` accepts, and then that many bytes.
    #[inline(always)]
    pub fn slice(
        &mut self,
        check: impl Fn(u64) -> Result<(), BatchError>,
    ) -> Result<&'a [u8], BatchError> {
        let (slice, next) = decode_slice(self.bytes, self.at, check)?;
        self.at = next;
        Ok(slice)
    }
}

/// [`Reader::slice`] at offset `at`; also returns the offset after the slice. The operations of a
/// batch use this form, because their iterator keeps only an offset.
#[inline(always)]
pub(crate) fn decode_slice(
    bytes: &[u8],
    at: usize,
    check: impl Fn(u64) -> Result<(), BatchError>,
) -> Result<(&[u8], usize), BatchError> {
    let rest = &bytes[at..];
    let Some((len, n)) = varint::get_u64(rest) else { return Err(bad_varint(bytes, at)) };
    check(len)?;
    let len = usize::try_from(len).map_err(|_| BatchError::BadLength { offset: at })?;
    match len.checked_add(n).and_then(|end| rest.get(n..end)) {
        Some(slice) => Ok((slice, at + n + len)),
        None => Err(BatchError::Truncated { offset: bytes.len() }),
    }
}

/// The error for the varint at `at`, which is either truncated or not canonical.
#[cold]
fn bad_varint(bytes: &[u8], at: usize) -> BatchError {
    let rest = &bytes[at..];
    let cut_short = rest.len() < varint::MAX_VARINT_BYTES && rest.iter().all(|b| b & 0x80 != 0);
    if cut_short {
        BatchError::Truncated { offset: bytes.len() }
    } else {
        BatchError::BadLength { offset: at }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_read_keeps_offset() {
        // A byte, and a length of 5 with only 2 bytes after it.
        let mut reader = Reader::new(b"\x07\x05a\x80");
        assert_eq!(reader.byte(), Ok(7));
        let truncated = BatchError::Truncated { offset: 4 };
        assert_eq!(reader.slice(|_| Ok(())), Err(truncated.clone()));
        assert_eq!(reader.take(usize::MAX), Err(truncated.clone()));
        assert_eq!(reader.take(2), Ok(&b"\x05a"[..]));
        assert_eq!(reader.number(), Err(truncated));
        assert_eq!(reader.offset(), 3);
        assert_eq!(reader.end(), Err(BatchError::TrailingBytes { extra: 1 }));
    }
}
