//! Cuts the received bytes of one link into frames. The payloads are slices of their frame. A large
//! frame shares the receive buffer. A small frame is copied, because an entry in the log would
//! otherwise keep hundreds of neighboring heartbeats in memory.

use beachdb_base::Nanos;
use beachdb_base::limits::MAX_FRAME_BYTES;
use beachdb_proto::frame::{self, CrcPolicy, Decoded, FrameError};
use bytes::{Buf, Bytes, BytesMut};

/// Memory taken at once for small frames.
pub const BLOCK_BYTES: usize = 64 << 10;
/// Smaller frames are copied out of their block. A larger frame fills a good part of the block.
const SMALL_FRAME_BYTES: usize = BLOCK_BYTES / 4;
/// The bytes after a larger frame are copied to a new buffer. Otherwise a link would keep the
/// memory of its largest frame.
const LARGE_FRAME_BYTES: usize = 2 << 20;
/// The time limit of a frame. Each [`FRAME_RATE`] bytes that have arrived add one second.
const FRAME_NS: u64 = 10_000_000_000;
/// The lowest rate, in bytes per second, at which a peer may send a long frame.
const FRAME_RATE: u64 = 64 << 10;

/// The receive buffer of a link. It holds at most one incomplete frame.
#[derive(Debug, Default)]
pub struct Inbox {
    buffer: BytesMut,
    /// Bytes that the next frame needs, as far as its header says.
    need: usize,
    /// When the incomplete frame began.
    since: Option<Nanos>,
}

impl Inbox {
    /// Appends received bytes. Memory for small frames is allocated in units of `block`.
    pub fn push(&mut self, now: Nanos, fresh: &[u8], block: usize) {
        self.since.get_or_insert(now);
        let wanted = self.need.clamp(fresh.len(), MAX_FRAME_BYTES + fresh.len());
        if self.buffer.capacity() - self.buffer.len() < fresh.len() {
            // Reserve the length of the incomplete frame. That length has been checked against the
            // limit.
            self.buffer
                .reserve(wanted.saturating_sub(self.buffer.len()).max(block).max(fresh.len()));
        }
        self.buffer.extend_from_slice(fresh);
    }

    /// The next complete frame, its checksum checked.
    pub fn next_frame(&mut self, now: Nanos) -> Result<Option<Bytes>, FrameError> {
        match frame::decode(&self.buffer, CrcPolicy::Required)? {
            Decoded::Frame { consumed, .. } => {
                self.need = 0;
                let frame = if consumed < SMALL_FRAME_BYTES {
                    let frame = Bytes::copy_from_slice(&self.buffer[..consumed]);
                    self.buffer.advance(consumed);
                    frame
                } else {
                    self.buffer.split_to(consumed).freeze()
                };
                if consumed > LARGE_FRAME_BYTES {
                    self.buffer = BytesMut::from(&self.buffer[..]);
                }
                self.since = (!self.buffer.is_empty()).then_some(now);
                Ok(Some(frame))
            }
            Decoded::Incomplete { need } => {
                self.need = need;
                Ok(None)
            }
        }
    }

    /// The length of the incomplete frame, as far as it is known.
    pub const fn need(&self) -> usize {
        self.need
    }

    /// The bytes that are held or reserved for the incomplete frame.
    pub fn held(&self) -> usize {
        if self.buffer.is_empty() { 0 } else { self.buffer.len().max(self.need) }
    }

    /// When the incomplete frame times out.
    pub fn deadline(&self) -> Nanos {
        let here = self.buffer.len() as u64;
        self.since.map_or(Nanos::MAX, |since| {
            since.plus(FRAME_NS + here.saturating_mul(1_000_000_000) / FRAME_RATE)
        })
    }

    /// The first byte that is not taken yet.
    pub fn first_byte(&self) -> Option<u8> {
        self.buffer.first().copied()
    }
}
