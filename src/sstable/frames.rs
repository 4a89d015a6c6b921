//! [`Frames`]: memory for cached blocks, in chunks that return to the system.
//!
//! ```text
//!   chunk 0 │ frame │ frame │ free  │ frame │ … 512 of 4 KiB
//!   chunk 1 │ frame │ free  │ free  │ …
//! ```
//!
//! Cached blocks are accessed at random, so each access waits for address translation and then for
//! memory. On a virtual machine, translating the address of a 4 KiB page takes longer than the
//! read. On the reference machine, an access within 128 MiB takes 325 ns, or 178 ns with 2 MiB
//! pages. Allocators leave the page size to the system, which uses large pages only on request.
//! But the first touch of a large page occupies a core for up to milliseconds, so a server with
//! few cores would delay requests. The owner therefore chooses the [`Pages`].
//!
//! Invariants:
//! - A frame is written once, by the thread that claimed it, before it is shared. A chunk lives as
//!   long as one of its frames is claimed.
//! - The lowest free frame is claimed first. When the cache shrinks, the last chunks therefore
//!   empty as blocks are replaced. All empty chunks but one are returned to the system.

use bytes::Bytes;
use nix::sys::mman::{self, MapFlags, ProtFlags};
use std::alloc::{Layout, handle_alloc_error};
use std::fmt;
use std::num::NonZero;
use std::ptr::NonNull;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// The largest payload that fits. One of less than half of it is not worth a frame.
const FRAME_BYTES: usize = 4 << 10;
/// A large page.
pub(super) const CHUNK_BYTES: usize = 2 << 20;
const FRAMES: usize = CHUNK_BYTES / FRAME_BYTES;

/// The size of the memory pages for cached blocks.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Pages {
    /// The cache grows without pauses.
    #[default]
    Small,
    /// Hits are faster, if the system offers large pages.
    Large,
}

#[derive(Debug, Default)]
pub(super) struct Frames(Mutex<Chunks>);

#[derive(Debug, Default)]
struct Chunks {
    pages: Pages,
    /// `None` for a chunk that was returned to the system.
    chunks: Vec<Option<Chunk>>,
    /// No chunk before this one has a free frame.
    first_free: usize,
    /// The chunk with no claimed frame.
    empty: Option<usize>,
}

/// 2 MiB of memory, and which frames of it are claimed.
struct Chunk {
    memory: NonNull<u8>,
    claimed: [u64; FRAMES / 64],
    count: usize,
}

// SAFETY: the memory belongs to the chunk; frames of it are written before they are shared.
unsafe impl Send for Chunk {}

struct Frame {
    frames: Arc<Frames>,
    chunk: usize,
    index: usize,
    memory: NonNull<u8>,
    len: usize,
}

// SAFETY: the frame is this value's until it is dropped, and only read.
unsafe impl Send for Frame {}

const fn is_framed(len: usize) -> bool {
    FRAME_BYTES / 2 <= len && len <= FRAME_BYTES
}

impl Frames {
    pub fn new(pages: Pages) -> Self {
        Self(Mutex::new(Chunks { pages, ..Chunks::default() }))
    }

    /// The memory that a copy of a payload of `len` bytes takes.
    pub const fn bytes_for(len: usize) -> usize {
        if is_framed(len) { FRAME_BYTES } else { len }
    }

    /// A copy of `payload` in a frame, or, if it does not fit one well, in memory of its own.
    pub fn copy(self: &Arc<Self>, payload: &[u8]) -> Bytes {
        if !is_framed(payload.len()) {
            return Bytes::copy_from_slice(payload);
        }
        let (chunk, index, memory) = self.lock().claim();
        // SAFETY: the frame has `FRAME_BYTES`, and was just claimed, so access is exclusive.
        unsafe {
            std::ptr::copy_nonoverlapping(payload.as_ptr(), memory.as_ptr(), payload.len());
        }
        let frames = Arc::clone(self);
        let len = payload.len();
        Bytes::from_owner(Frame { frames, chunk, index, memory, len })
    }

    /// Ignores poisoning: no update can fail halfway, so the state is consistent after a panic.
    fn lock(&self) -> MutexGuard<'_, Chunks> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl AsRef<[u8]> for Frame {
    fn as_ref(&self) -> &[u8] {
        // SAFETY: `len` bytes were written when it was claimed, and its chunk lives for as long as
        // it is.
        unsafe { std::slice::from_raw_parts(self.memory.as_ptr(), self.len) }
    }
}

impl Drop for Frame {
    fn drop(&mut self) {
        let unused = self.frames.lock().release(self.chunk, self.index);
        // Unmapping is slow, so it happens without the lock.
        drop(unused);
    }
}

impl Chunks {
    fn claim(&mut self) -> (usize, usize, NonNull<u8>) {
        let is_full = |chunk: &Option<Chunk>| chunk.as_ref().is_some_and(|c| c.count == FRAMES);
        while self.chunks.get(self.first_free).is_some_and(is_full) {
            self.first_free += 1;
        }
        let mut at = self.first_free;
        if self.chunks.get(at).is_none_or(Option::is_none) {
            // This chunk is not allocated. Prefer the existing empty chunk to a new one.
            at = self.empty.unwrap_or(at);
        }
        if at == self.chunks.len() {
            self.chunks.push(None);
        }
        let chunk = self.chunks[at].get_or_insert_with(|| Chunk::new(self.pages));
        self.empty = self.empty.filter(|empty| *empty != at);
        let (index, memory) = chunk.claim();
        (at, index, memory)
    }

    /// Frees a frame. Returns a chunk that is no longer needed.
    fn release(&mut self, at: usize, index: usize) -> Option<Chunk> {
        let chunk = self.chunks[at].as_mut().expect("it has a claimed frame");
        chunk.claimed[index / 64] &= !(1 << (index % 64));
        chunk.count -= 1;
        self.first_free = self.first_free.min(at);
        if chunk.count > 0 {
            return None;
        }
        // Keep one empty chunk for the next block.
        let other = self.empty.replace(at)?;
        self.empty = Some(at.min(other));
        self.chunks[at.max(other)].take()
    }
}

impl Chunk {
    /// Maps a chunk directly, because the allocator might not return freed memory to the system.
    fn new(#[cfg_attr(not(target_os = "linux"), expect(unused))] pages: Pages) -> Self {
        let protection = ProtFlags::PROT_READ | ProtFlags::PROT_WRITE;
        // Twice as much, so that an aligned chunk is in it; the rest is given back untouched.
        let length = const { NonZero::new(2 * CHUNK_BYTES).unwrap() };
        // SAFETY: a new mapping at an address that the kernel chooses; it touches no memory of
        // ours.
        let mapped =
            unsafe { mman::mmap_anonymous(None, length, protection, MapFlags::MAP_PRIVATE) };
        let Ok(mapped) = mapped else { handle_alloc_error(Layout::new::<[u8; CHUNK_BYTES]>()) };
        let mapped = mapped.cast::<u8>();
        let before = mapped.as_ptr().align_offset(CHUNK_BYTES);
        // SAFETY: all three ranges are parts of the mapping just made, and the two that are
        // unmapped are not used.
        let memory = unsafe {
            let memory = mapped.add(before);
            if before > 0 {
                mman::munmap(mapped.cast(), before).ok();
            }
            mman::munmap(memory.add(CHUNK_BYTES).cast(), CHUNK_BYTES - before).ok();
            // If the system has no large page, or knows none, everything works with small ones.
            #[cfg(target_os = "linux")]
            {
                let advice = match pages {
                    Pages::Small => mman::MmapAdvise::MADV_NOHUGEPAGE,
                    Pages::Large => mman::MmapAdvise::MADV_HUGEPAGE,
                };
                mman::madvise(memory.cast(), CHUNK_BYTES, advice).ok();
            }
            memory
        };
        Self { memory, claimed: [0; FRAMES / 64], count: 0 }
    }

    fn claim(&mut self) -> (usize, NonNull<u8>) {
        let word = self.claimed.iter().position(|word| *word != u64::MAX).expect("it is not full");
        let bit = self.claimed[word].trailing_ones() as usize;
        self.claimed[word] |= 1 << bit;
        self.count += 1;
        let index = 64 * word + bit;
        // SAFETY: the frame is inside the chunk.
        (index, unsafe { self.memory.add(index * FRAME_BYTES) })
    }
}

impl Drop for Chunk {
    fn drop(&mut self) {
        // SAFETY: the mapping is ours, and none of its frames is claimed.
        unsafe { mman::munmap(self.memory.cast(), CHUNK_BYTES) }.ok();
    }
}

impl fmt::Debug for Chunk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} of {FRAMES}", self.count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chunks(frames: &Frames) -> usize {
        frames.lock().chunks.iter().flatten().count()
    }

    #[test]
    fn frames_hold_what_was_put_in_and_are_used_again() {
        let frames = Arc::new(Frames::default());
        let payload = |n: usize| vec![n as u8; 1 + n % FRAME_BYTES];
        let mut held: Vec<(usize, Bytes)> = Vec::new();
        for n in 0..10_000_usize {
            held.push((n, frames.copy(&payload(n))));
            if n % 3 > 0 {
                held.swap_remove(n * 7 % held.len());
            }
        }
        assert!(held.iter().all(|(n, copy)| *copy == payload(*n)));
        assert!(chunks(&frames) <= held.len() / FRAMES + 2, "{frames:?}");
        let large = frames.copy(&[7; FRAME_BYTES + 1]);
        assert_eq!(large, [7; FRAME_BYTES + 1][..]);
    }

    #[test]
    fn who_needs_less_gives_memory_back_while_blocks_come_and_go() {
        let frames = Arc::new(Frames::default());
        let block = [7; FRAME_BYTES - 96];
        let mut held: Vec<Bytes> = (0..8 * FRAMES).map(|_| frames.copy(&block)).collect();
        assert_eq!(chunks(&frames), 8);
        // Half of the blocks go, here and there; then each that comes takes the place of one that
        // was there.
        let mut n = 0;
        held.retain(|_| {
            n += 1;
            n % 2 == 0
        });
        assert_eq!(chunks(&frames), 8);
        for held in &mut held {
            *held = Bytes::new();
            *held = frames.copy(&[8; FRAME_BYTES]);
        }
        // Four full ones, one that is not, and the empty one.
        assert!(chunks(&frames) <= 6, "{frames:?}");
        drop(held);
        assert_eq!(chunks(&frames), 1);
    }
}
