//! [`ReadAhead`]: blocks that are read one after the other, several with one call to the system.
//!
//! ```text
//!   file    │ block │ block │ block │ block │ block │ …
//!   wanted          ▲ first        ▲ then
//!   reads           └── 16 KiB ────┴────── 32 KiB ──────┴── … up to 64 KiB
//! ```
//!
//! Reads grow, so a short scan wastes little and a long one makes few calls. The blocks of one read
//! share a buffer. The read after the next reuses that buffer, unless a caller still holds a value
//! from it.

use super::format::{BLOCK_HEADER_BYTES, BlockHandle};
use beachdb_env::{File, IoResult};
use bytes::{Bytes, BytesMut};

const FIRST_BYTES: usize = 16 << 10;
/// The largest read. On the reference machine, a call takes 0.5 us and copying 64 KiB about 30 us,
/// so larger reads would save nothing.
const MOST_BYTES: usize = 64 << 10;

/// A walk counts as long after it has read more than this.
const SHORT_BYTES: usize = 48 << 10;

/// A buffer of consecutive blocks that one system call has read.
#[derive(Debug, Default)]
pub(super) struct ReadAhead {
    /// What was read last, and where in the file it begins.
    window: Bytes,
    at: u64,
    /// What was read before that.
    spare: Bytes,
    /// How much the next read asks for.
    next: usize,
    /// How much this walk has read.
    walked: usize,
    /// Blocks before this offset are read one by one, because a larger read of them failed.
    bad_to: u64,
}

impl ReadAhead {
    /// For a walk of a known length; `None` if one read cannot cover it.
    pub fn of(bytes: u64) -> Option<Self> {
        let next = usize::try_from(bytes).ok().filter(|bytes| *bytes <= MOST_BYTES)?;
        Some(Self { next, ..Self::default() })
    }

    /// Another walk begins: it may be a short one.
    pub const fn begin(&mut self) {
        self.next = FIRST_BYTES;
        self.walked = 0;
    }

    pub const fn is_long(&self) -> bool {
        Self::is_long_after(self.walked)
    }

    /// Whether a walk is a long one after it has read so many bytes.
    pub const fn is_long_after(bytes: usize) -> bool {
        bytes > SHORT_BYTES
    }

    /// The block at `handle` as it is stored, with its header, and the bytes of memory that it is a
    /// part of. Reads at most up to `end`, where the data blocks end.
    pub fn read(
        &mut self,
        file: &dyn File,
        handle: BlockHandle,
        end: u64,
    ) -> IoResult<(Bytes, usize)> {
        let len = handle.len as usize + BLOCK_HEADER_BYTES;
        let mut start = self.place(handle.offset).filter(|_| self.has(handle));
        if start.is_none()
            && handle.offset >= self.bad_to
            && self.fill(file, handle.offset, len, end).is_ok()
        {
            start = Some(0);
        }
        if let Some(start) = start {
            return Ok((self.window.slice(start..start + len), self.window.len()));
        }
        // The unreadable part may follow the requested block.
        let mut stored = vec![0; len];
        file.read_exact_at(handle.offset, &mut stored)?;
        Ok((stored.into(), len))
    }

    /// Whether [`ReadAhead::read`] needs no system call for this block.
    pub fn has(&self, handle: BlockHandle) -> bool {
        let len = handle.len as usize + BLOCK_HEADER_BYTES;
        self.place(handle.offset).is_some_and(|start| start + len <= self.window.len())
    }

    fn place(&self, offset: u64) -> Option<usize> {
        let place = usize::try_from(offset.checked_sub(self.at)?).ok()?;
        (place < self.window.len()).then_some(place)
    }

    /// Fills the window with at least `len` bytes from `offset`, reusing those that it already has.
    fn fill(&mut self, file: &dyn File, offset: u64, len: usize, end: u64) -> IoResult<()> {
        let left = usize::try_from(end.saturating_sub(offset)).unwrap_or(usize::MAX);
        let wanted = self.next.max(FIRST_BYTES).min(left).max(len);
        // Mark the range as unreadable until the read succeeds.
        self.bad_to = offset + wanted as u64;
        let spare = std::mem::take(&mut self.spare);
        let mut buffer = spare.try_into_mut().unwrap_or_else(|_| BytesMut::new());
        buffer.resize(wanted, 0);
        let there = self.place(offset).map_or(&[][..], |place| &self.window[place..]);
        let (kept, rest) = buffer.split_at_mut(there.len());
        kept.copy_from_slice(there);
        file.read_exact_at(offset + there.len() as u64, rest)?;
        let old = std::mem::replace(&mut self.window, buffer.freeze());
        // Do not keep the large buffer of an oversized block.
        self.spare = if old.len() <= MOST_BYTES { old } else { Bytes::new() };
        self.at = offset;
        self.bad_to = 0;
        self.next = (2 * wanted).min(MOST_BYTES);
        self.walked += wanted;
        Ok(())
    }
}
