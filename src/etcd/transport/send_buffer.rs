//! [`SendBuffer`]: the unsent replies of one connection.
//!
//! ```text
//! front ─▶ [64 KiB][64 KiB]…[tail being filled]
//!           ▲ sent
//! ```
//!
//! Replies are encoded straight into the tail; a full tail becomes a chunk, so that a large backlog
//! is neither copied to grow nor kept once a part of it is sent. One vectored write sends up to
//! [`MAX_SLICES`] chunks.
//!
//! Invariants: `len` is the number of unsent bytes; `sent` counts inside the front chunk; no empty
//! chunk is queued. The caller enforces the limits, with [`SendBuffer::len`].

use std::collections::VecDeque;
use std::io::{self, IoSlice, Write};

/// A tail this long becomes a chunk.
const CHUNK_BYTES: usize = 64 << 10;
/// Chunks in one vectored write.
const MAX_SLICES: usize = 64;
/// An empty tail keeps at most this much memory for the next reply.
const KEEP_BYTES: usize = 16 << 10;

/// Unsent bytes, in order.
#[derive(Debug, Default)]
pub struct SendBuffer {
    chunks: VecDeque<Vec<u8>>,
    tail: Vec<u8>,
    sent: usize,
    len: usize,
    /// Bytes sent since the connection was last idle.
    total_sent: u64,
}

impl SendBuffer {
    /// Unsent bytes.
    pub const fn len(&self) -> usize {
        self.len
    }

    /// The memory of the unsent replies. A chunk is freed only when all of it is sent, and it may
    /// be one large reply.
    pub const fn held_bytes(&self) -> usize {
        self.len + self.sent
    }

    /// The bytes that were sent since the last [trim](SendBuffer::trim).
    pub const fn total_sent(&self) -> u64 {
        self.total_sent
    }

    /// Whether everything was sent.
    pub const fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// All unsent bytes, if there are some and they are in one piece.
    pub fn as_slice(&self) -> Option<&[u8]> {
        (self.chunks.is_empty() && self.len > 0).then(|| &self.tail[self.sent..])
    }

    /// Lets `encode` append to the end. It must not touch what is there already.
    pub fn append<R>(&mut self, encode: impl FnOnce(&mut Vec<u8>) -> R) -> R {
        let before = self.tail.len();
        let result = encode(&mut self.tail);
        assert!(self.tail.len() >= before, "an encoder took bytes away");
        self.len += self.tail.len() - before;
        if self.tail.len() >= CHUNK_BYTES {
            self.chunks.push_back(std::mem::take(&mut self.tail));
        }
        result
    }

    /// Appends one of many parts. A long tail gets the size of a chunk at once, so that it is not
    /// copied to grow.
    pub fn extend(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            self.append(|tail| {
                let capacity = CHUNK_BYTES - tail.len();
                let (part, rest) = bytes.split_at(capacity.min(bytes.len()));
                if tail.len() + part.len() > KEEP_BYTES {
                    tail.reserve_exact(capacity);
                }
                tail.extend_from_slice(part);
                bytes = rest;
            });
        }
    }

    /// Appends the bytes of `other`, of which none was sent. Its chunks are not copied.
    pub fn take_over(&mut self, mut other: Self) {
        debug_assert_eq!(other.sent, 0);
        if other.chunks.is_empty() && (other.is_empty() || !self.tail.is_empty()) {
            return self.extend(&other.tail);
        }
        let tail = std::mem::replace(&mut self.tail, other.tail);
        self.chunks.extend(Some(tail).filter(|tail| !tail.is_empty()));
        self.chunks.append(&mut other.chunks);
        self.len += other.len;
    }

    /// Sends what `to` takes. `Ok(true)`: all of it; `Ok(false)`: it would block.
    pub fn write_to(&mut self, to: &mut impl Write) -> io::Result<bool> {
        while self.len > 0 {
            let wrote = match self.write_once(to) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(n) => n,
                Err(e) if e.kind() == io::ErrorKind::WouldBlock => return Ok(false),
                Err(e) if e.kind() == io::ErrorKind::Interrupted => continue,
                Err(e) => return Err(e),
            };
            self.advance(wrote);
        }
        Ok(true)
    }

    /// Gives back memory that an idle connection does not need.
    pub fn trim(&mut self) {
        if self.len == 0 {
            *self = Self::default();
        }
    }

    fn write_once(&self, to: &mut impl Write) -> io::Result<usize> {
        if self.chunks.is_empty() {
            return to.write(&self.tail[self.sent..]);
        }
        let mut slices = [IoSlice::new(&[]); MAX_SLICES];
        let mut used = 0;
        for chunk in self.chunks.iter().chain([&self.tail]).take(MAX_SLICES) {
            let skip = if used == 0 { self.sent } else { 0 };
            slices[used] = IoSlice::new(&chunk[skip..]);
            used += 1;
        }
        to.write_vectored(&slices[..used])
    }

    /// Removes `wrote` sent bytes from the front.
    pub fn advance(&mut self, wrote: usize) {
        self.len -= wrote;
        self.total_sent += wrote as u64;
        self.sent += wrote;
        while let Some(front) = self.chunks.front() {
            if self.sent < front.len() {
                return;
            }
            self.sent -= front.len();
            self.chunks.pop_front();
        }
        if self.sent == self.tail.len() {
            self.sent = 0;
            if self.tail.capacity() > KEEP_BYTES {
                self.tail = Vec::new();
            } else {
                self.tail.clear();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn taken_over_bytes_keep_their_order() {
        let sizes = [0, 10, KEEP_BYTES + 1, CHUNK_BYTES, 2 * CHUNK_BYTES + 7];
        for (own, more) in sizes.into_iter().flat_map(|own| sizes.map(|more| (own, more))) {
            let all: Vec<u8> = (0..own + more).map(|n| (n % 251) as u8).collect();
            let [mut output, mut other] = [(); 2].map(|()| SendBuffer::default());
            output.extend(&all[..own]);
            output.advance(own / 2);
            other.extend(&all[own..]);
            output.take_over(other);
            let mut sent = Vec::new();
            assert!(output.write_to(&mut sent).unwrap());
            assert!(sent == all[own / 2..], "{own} and {more}");
        }
    }

    /// Takes `each` bytes a call and would block after `capacity` bytes.
    struct Narrow {
        each: usize,
        capacity: usize,
        got: Vec<u8>,
    }

    impl Write for Narrow {
        fn write(&mut self, data: &[u8]) -> io::Result<usize> {
            if self.capacity == 0 {
                return Err(io::ErrorKind::WouldBlock.into());
            }
            let n = data.len().min(self.each).min(self.capacity);
            self.got.extend_from_slice(&data[..n]);
            self.capacity -= n;
            Ok(n)
        }
        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn every_byte_is_sent_once_and_in_order_however_narrow_the_socket() {
        for each in [1_000, 65_536, 100_001, 1 << 20] {
            let mut output = SendBuffer::default();
            let mut expected = Vec::new();
            let mut to = Narrow { each, capacity: 0, got: Vec::new() };
            for round in 0..40_u32 {
                let reply: Vec<u8> = (0..round * 997).map(|i| (i ^ round) as u8).collect();
                output.append(|out| out.extend_from_slice(&reply));
                expected.extend_from_slice(&reply);
                to.capacity = 7_001;
                let all = output.write_to(&mut to).unwrap();
                assert_eq!(all, output.is_empty());
                assert_eq!(expected.len(), to.got.len() + output.len());
            }
            to.capacity = usize::MAX;
            assert!(output.write_to(&mut to).unwrap());
            assert!(to.got == expected, "each {each}");
        }
    }

    #[test]
    fn memory_of_a_backlog_is_given_back_when_it_is_sent() {
        let mut output = SendBuffer::default();
        for _ in 0..100 {
            output.append(|out| out.resize(out.len() + 30_000, 7));
        }
        assert_eq!(output.len(), 3_000_000);
        output.write_to(&mut io::sink()).unwrap();
        assert!(output.is_empty() && output.chunks.is_empty());
        assert!(output.tail.capacity() <= KEEP_BYTES);
        output.trim();
        assert_eq!(output.tail.capacity(), 0);
    }

    #[test]
    fn large_reply_is_held_until_all_of_it_is_sent() {
        let mut output = SendBuffer::default();
        output.append(|out| out.resize(1 << 20, 7));
        output
            .write_to(&mut Narrow { each: 1 << 20, capacity: (1 << 20) - 1, got: Vec::new() })
            .unwrap();
        assert_eq!((output.len(), output.held_bytes()), (1, 1 << 20));
        output.write_to(&mut io::sink()).unwrap();
        assert_eq!(output.held_bytes(), 0);
    }
}
