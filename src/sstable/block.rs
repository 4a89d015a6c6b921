//! The entries inside a data or index block.
//!
//! Layout: `proto-spec/sstable.md`, *Data block and index block*.
//!
//! `shared` is the *whole* common prefix of the user key with the one before it, and 0 at a restart
//! point; restart points are every `restart_interval`-th entry, and their offsets (from the start
//! of the payload) make a binary search possible. Trailers are not compressed. That `shared` is
//! always the whole common prefix is part of the format: [`Block::find`] decides most steps from it
//! alone, without looking at the key.

use super::error::Fault;
use super::format::{BLOCK_HEADER_BYTES, BlockType, Compression, compress_block};
use super::frames::Frames;
use beachdb_base::internal_key::{self, Head, ValueKind};
use beachdb_base::{KeyVersion, SequenceNumber, prefetch, varint};
use bytes::Bytes;
use std::cmp::Ordering;
use std::ops::Range;
use std::sync::Arc;

/// A value is copied out if its buffer is at least this many times larger.
const COPIED_VALUE_SHARE: usize = 4;
const CACHE_LINE_BYTES: usize = 64;
/// The most cache lines that a lookup prefetches. A typical block has about this many between two
/// restart points, and large values are not worth prefetching.
const MAX_PREFETCH_LINES: usize = 40;
/// The bytes at the start of the next block that a scan prefetches.
const AHEAD_BYTES: usize = 4 * CACHE_LINE_BYTES;
/// The most cache lines of the next block that one step prefetches.
const MAX_WALK_LINES: usize = 4;
/// Up to this many restart points are all prefetched before a binary search.
const FEW_RESTARTS: usize = 12;
/// The number of restart offsets that are copied into a [`Block`]. This covers a typical block.
const NEAR_RESTARTS: usize = 7;
/// Marks a restart offset that does not exist or does not fit in 16 bits.
const FAR: u16 = u16::MAX;
/// The bit in the stored trailer of an entry whose value is in a value block.
pub(super) const REFERENCE_BIT: u64 = 0x80;

/// The length of the common prefix, eight bytes at a time.
pub(super) fn common_prefix(a: &[u8], b: &[u8]) -> usize {
    let mut n = 0;
    for (x, y) in a.as_chunks().0.iter().zip(b.as_chunks().0) {
        let (x, y) = (u64::from_le_bytes(*x), u64::from_le_bytes(*y));
        if x != y {
            return n + (x ^ y).trailing_zeros() as usize / 8;
        }
        n += 8;
    }
    n + a[n..].iter().zip(&b[n..]).take_while(|(x, y)| x == y).count()
}

/// Writes the entries of one block after another, straight into the caller's output buffer.
#[derive(Default)]
pub(super) struct BlockWriter {
    interval: usize,
    since_restart: usize,
    restarts: Vec<u32>,
    /// Where the block's header begins in the output buffer, while a block is open.
    start: Option<usize>,
}

impl BlockWriter {
    pub(super) fn new(interval: usize) -> Self {
        Self { interval, since_restart: 0, restarts: Vec::new(), start: None }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.start.is_none()
    }

    /// Bytes of payload if the block were finished now, entries and restarts.
    pub(super) fn payload_bytes(&self, out: &[u8]) -> usize {
        match self.start {
            None => 0,
            Some(start) => out.len() - start - BLOCK_HEADER_BYTES + 4 * self.restarts.len() + 4,
        }
    }

    /// An upper bound of what the next entry adds to [`Self::payload_bytes`].
    pub(super) fn entry_bytes_max(user_key: &[u8], value_len: usize) -> usize {
        3 * 5 + user_key.len() + internal_key::TRAILER_BYTES + value_len + 4
    }

    /// Appends an entry. `previous` is the user key of the entry before it in this block.
    pub(super) fn add(
        &mut self,
        out: &mut Vec<u8>,
        previous: &[u8],
        user_key: &[u8],
        trailer: u64,
        value: &[u8],
    ) {
        let start = *self.start.get_or_insert_with(|| {
            out.resize(out.len() + BLOCK_HEADER_BYTES, 0);
            out.len() - BLOCK_HEADER_BYTES
        });
        let shared = if self.restarts.is_empty() || self.since_restart == self.interval {
            let at = out.len() - start - BLOCK_HEADER_BYTES;
            self.restarts.push(u32::try_from(at).expect("a block is shorter than 4 GiB"));
            self.since_restart = 0;
            0
        } else {
            common_prefix(previous, user_key)
        };
        self.since_restart += 1;
        varint::put_u64(out, shared as u64);
        varint::put_u64(out, (user_key.len() - shared) as u64);
        varint::put_u64(out, value.len() as u64);
        out.extend_from_slice(&user_key[shared..]);
        out.extend_from_slice(&trailer.to_be_bytes());
        out.extend_from_slice(value);
    }

    /// Ends the open block, and returns how it is stored. The caller seals it when its place in the
    /// file is known. `scratch` is a buffer to reuse.
    pub(super) fn finish(
        &mut self,
        out: &mut Vec<u8>,
        compression: Compression,
        scratch: &mut Vec<u8>,
    ) -> u8 {
        let start = self.start.take().expect("finish is called with an open block");
        for restart in &self.restarts {
            out.extend_from_slice(&restart.to_be_bytes());
        }
        out.extend_from_slice(&(self.restarts.len() as u32).to_be_bytes());
        self.restarts.clear();
        compress_block(out, start, compression, scratch)
    }
}

/// The payload of a data or index block whose checksum was good.
#[derive(Clone, Debug)]
pub(super) struct Block {
    payload: Bytes,
    /// Offset of the payload in the file, for error messages.
    offset: u64,
    entries_end: u32,
    restarts: u32,
    /// Bytes of the memory that the payload keeps alive.
    part_of: usize,
    /// The first restart offsets, or [`FAR`]. Reading them from the end of the payload would add a
    /// cache miss before the first key can be read.
    near: [u16; NEAR_RESTARTS],
    block_type: BlockType,
}

/// One entry, still compressed.
pub(super) struct Entry<'a> {
    pub(super) shared: usize,
    pub(super) suffix: &'a [u8],
    pub(super) trailer: u64,
    /// Whether `value` ends with a reference instead of the value.
    pub(super) is_reference: bool,
    pub(super) value: Range<usize>,
    pub(super) next: usize,
}

impl Block {
    /// Takes a payload that begins at `offset` in the file.
    pub(super) fn new(payload: Bytes, offset: u64, block_type: BlockType) -> Result<Self, Fault> {
        let restarts = payload.last_chunk::<4>().map_or(0, |c| u32::from_be_bytes(*c)) as usize;
        let tail = restarts.checked_mul(4).and_then(|n| n.checked_add(4));
        let entries_end = tail.and_then(|tail| payload.len().checked_sub(tail));
        match entries_end.and_then(|end| u32::try_from(end).ok()) {
            Some(entries_end) if restarts > 0 && entries_end > 0 => {
                let (restarts, empty) = (restarts as u32, Self::of_values(payload, offset));
                let mut block = Self { entries_end, restarts, block_type, ..empty };
                for i in 0..block.restarts().min(NEAR_RESTARTS) {
                    block.near[i] = u16::try_from(block.restart(i)).unwrap_or(FAR);
                }
                Ok(block)
            }
            _ => {
                let at = (offset + payload.len() as u64).saturating_sub(4);
                let expected = format!("a restart count for {} bytes", payload.len());
                Err(Fault::new(at, block_type.name(), expected, format!("{restarts}")))
            }
        }
    }

    /// Takes the payload of a value block, which has no entries.
    pub(super) fn of_values(payload: Bytes, offset: u64) -> Self {
        let part_of = payload.len();
        let near = [FAR; NEAR_RESTARTS];
        let block_type = BlockType::Data;
        Self { payload, offset, entries_end: 0, restarts: 0, part_of, near, block_type }
    }

    pub(super) const fn restarts(&self) -> usize {
        self.restarts as usize
    }

    pub(super) const fn entries_end(&self) -> usize {
        self.entries_end as usize
    }

    /// Records that the payload is a slice of a buffer of `bytes` bytes.
    pub(super) fn part_of(self, bytes: usize) -> Self {
        Self { part_of: bytes, ..self }
    }

    /// Returns the block in a form that can be kept for long. The payload is copied, into a frame
    /// if possible, unless it has its own buffer and needs no frame.
    pub(super) fn kept(&self, frames: Option<&Arc<Frames>>) -> Self {
        let len = self.payload.len();
        if self.part_of == len && (frames.is_none() || Frames::bytes_for(len) == len) {
            return self.clone();
        }
        let payload = match frames {
            Some(frames) => frames.copy(&self.payload),
            None => Bytes::copy_from_slice(&self.payload),
        };
        Self { payload, part_of: len, ..*self }
    }

    pub(super) const fn payload_bytes(&self) -> usize {
        self.payload.len()
    }

    pub(super) fn fault(&self, pos: usize, expected: &str, found: impl Into<String>) -> Fault {
        Fault::new(self.offset + pos as u64, self.block_type.name(), expected, found)
    }

    /// Returns a value that the caller may keep. A small value is copied, so that it does not keep
    /// a large buffer alive. A larger one shares the buffer.
    pub(super) fn value(&self, range: Range<usize>) -> Bytes {
        if range.len() <= self.part_of / COPIED_VALUE_SHARE {
            Bytes::copy_from_slice(&self.payload[range])
        } else {
            self.payload.slice(range)
        }
    }

    #[inline]
    pub(super) fn bytes(&self, range: Range<usize>) -> &[u8] {
        &self.payload[range]
    }

    pub(super) fn restart(&self, i: usize) -> usize {
        debug_assert!(i < self.restarts());
        if let Some(&near) = self.near.get(i)
            && near != FAR
        {
            return near.into();
        }
        let at = self.entries_end() + 4 * i;
        let bytes = self.payload[at..at + 4].try_into().expect("4 bytes");
        u32::from_be_bytes(bytes) as usize
    }

    #[inline]
    pub(super) fn entry_at(&self, pos: usize) -> Result<Entry<'_>, Fault> {
        let entries = &self.payload[..self.entries_end()];
        let rest = entries.get(pos..).unwrap_or_default();
        let (shared, unshared, value_len, head) = match rest {
            [a, b, c, ..] if (a | b | c) & 0x80 == 0 => {
                (u32::from(*a), u32::from(*b), u32::from(*c), 3)
            }
            _ => Self::lengths(rest).ok_or_else(|| {
                self.fault(pos, "the three length fields of an entry", "invalid varints")
            })?,
        };
        let body = u64::from(unshared) + u64::from(value_len) + internal_key::TRAILER_BYTES as u64;
        let next = (pos + head) as u64 + body;
        if next > u64::from(self.entries_end) {
            let found =
                format!("an entry of {body} bytes that ends at {next} of {}", self.entries_end);
            return Err(self.fault(pos, "an entry that ends inside the block", found));
        }
        let key_end = pos + head + unshared as usize;
        let value_start = key_end + internal_key::TRAILER_BYTES;
        let trailer = entries[key_end..value_start].try_into().expect("8 bytes");
        let trailer = u64::from_be_bytes(trailer);
        // The trailer of a separator has all bits set.
        let flag = if self.block_type == BlockType::Data { trailer & REFERENCE_BIT } else { 0 };
        Ok(Entry {
            shared: shared as usize,
            suffix: &entries[pos + head..key_end],
            trailer: trailer ^ flag,
            is_reference: flag != 0,
            value: value_start..next as usize,
            next: next as usize,
        })
    }

    #[cold]
    fn lengths(rest: &[u8]) -> Option<(u32, u32, u32, usize)> {
        let (shared, a) = varint::get_u32(rest)?;
        let (unshared, b) = varint::get_u32(&rest[a..])?;
        let (value_len, c) = varint::get_u32(&rest[a + b..])?;
        Some((shared, unshared, value_len, a + b + c))
    }

    #[cold]
    fn shares_too_much(&self, pos: usize, shared: usize, most: usize) -> Fault {
        self.fault(pos, &format!("at most {most} shared bytes"), format!("{shared} shared bytes"))
    }

    /// The entry at restart point `i`, whose suffix is its whole user key.
    pub(super) fn restart_entry(&self, i: usize) -> Result<Entry<'_>, Fault> {
        let pos = self.restart(i);
        let entry = self.entry_at(pos)?;
        if entry.shared != 0 {
            let found = format!("{} shared bytes", entry.shared);
            return Err(self.fault(pos, "no shared bytes at a restart point", found));
        }
        Ok(entry)
    }

    /// The number of restart points that sort before (user key, trailer).
    pub(super) fn restarts_before(&self, user_key: &[u8], trailer: u64) -> Result<usize, Fault> {
        let mut low = 0;
        let mut high = self.restarts();
        if high <= FEW_RESTARTS {
            (0..high).for_each(|i| prefetch(&self.payload, self.restart(i)));
        }
        while low < high {
            let middle = low + (high - low) / 2;
            let entry = self.restart_entry(middle)?;
            match internal_key::compare((entry.suffix, entry.trailer), (user_key, trailer)) {
                Ordering::Less => low = middle + 1,
                _ => high = middle,
            }
        }
        Ok(low)
    }

    /// Returns where the search for a key starts if `before` restart points sort before it. It
    /// prefetches the entries up to the next restart point, because each must be decoded to find
    /// the next.
    fn will_read(&self, before: usize) -> usize {
        let pos = self.restart(before.saturating_sub(1));
        let end = if before < self.restarts() { self.restart(before) } else { self.entries_end() };
        for at in (pos..end).step_by(CACHE_LINE_BYTES).take(MAX_PREFETCH_LINES) {
            prefetch(&self.payload, at);
        }
        pos
    }

    /// Prefetches the first entries.
    pub(super) fn will_begin(&self) {
        (0..AHEAD_BYTES).step_by(CACHE_LINE_BYTES).for_each(|at| prefetch(&self.payload, at));
    }

    /// Prefetches the part of this block that corresponds to `here`, the range that a scan is
    /// reading in the previous block.
    #[inline]
    pub(super) fn will_walk(&self, here: Range<usize>) {
        let lines = here.step_by(CACHE_LINE_BYTES).take(MAX_WALK_LINES);
        lines.for_each(|at| prefetch(&self.payload, at + AHEAD_BYTES));
    }

    /// The newest version of exactly `user_key` at or after `trailer` in the order.
    ///
    /// Never builds a key. `matched` is how many bytes of `user_key` the last key (which sorts
    /// before the target) has in common with it; as `shared` is the *whole* common prefix of
    /// neighbours,
    /// - shared > matched: the key differs from the target where the last one did, so it is still
    ///   before it;
    /// - 0 < shared < matched: the key left the common prefix, upwards: the target is not in the
    ///   block;
    /// - else (also at restart points, where shared is 0) compare from `shared` on.
    pub(super) fn find(&self, user_key: &[u8], trailer: u64) -> Result<Option<Entry<'_>>, Fault> {
        let before = self.restarts_before(user_key, trailer)?;
        let mut pos = self.will_read(before);
        let mut matched = 0;
        while pos < self.entries_end() {
            let entry = self.entry_at(pos)?;
            pos = entry.next;
            if entry.shared > matched {
                continue;
            }
            if entry.shared < matched && entry.shared > 0 {
                return Ok(None);
            }
            let rest = &user_key[entry.shared..];
            let common = common_prefix(entry.suffix, rest);
            matched = entry.shared + common;
            match (entry.suffix.get(common), rest.get(common)) {
                (None, None) if entry.trailer <= trailer => {
                    return Ok(Some(entry));
                }
                (None, _) => {}
                (Some(_), None) => return Ok(None),
                (Some(found), Some(wanted)) if found > wanted => return Ok(None),
                (Some(_), Some(_)) => {}
            }
        }
        Ok(None)
    }
}

/// A position in a block, with its key decompressed into a buffer that is reused from entry to
/// entry.
///
/// Steps forward cost one entry. A step back has to decode from the restart point before, so it
/// keeps what it meets on the way in `behind`: a walk backwards decodes every entry once.
pub(super) struct Cursor {
    block: Block,
    key: Vec<u8>,
    /// The head of `key`. It is computed from the block, because reading the key just after writing
    /// it would stall the processor.
    head: Head,
    at: Position,
    /// Entries directly before `at`, the nearest last, each with its key's part of `behind_keys`.
    behind: Vec<(Range<usize>, Position)>,
    behind_keys: Vec<u8>,
}

/// A decoded entry without its key.
#[derive(Default)]
struct Position {
    trailer: u64,
    is_reference: bool,
    value: Range<usize>,
    pos: usize,
    next: usize,
}

impl Cursor {
    /// Before the first entry of `block`.
    pub(super) fn new(block: Block) -> Self {
        let (key, behind, behind_keys) = Default::default();
        Self { block, key, head: 0, at: Position::default(), behind, behind_keys }
    }

    /// Moves before the first entry of `block`, and reuses the cursor's buffers.
    pub(super) fn reset(&mut self, block: Block) {
        self.block = block;
        self.forget(0);
    }

    /// Moves before the entry at `next`, which must be a restart point.
    pub(super) fn forget(&mut self, next: usize) {
        self.key.clear();
        self.behind.clear();
        self.at.next = next;
    }

    /// Steps to the next entry; `false` at the end, where the position stays.
    #[inline]
    pub(super) fn advance(&mut self) -> Result<bool, Fault> {
        if self.at.next >= self.block.entries_end() {
            return Ok(false);
        }
        let entry = self.block.entry_at(self.at.next)?;
        if entry.shared > self.key.len() {
            return Err(self.block.shares_too_much(self.at.next, entry.shared, self.key.len()));
        }
        let suffix = entry.value.start - internal_key::TRAILER_BYTES - entry.suffix.len();
        let rest = &self.block.payload[suffix..];
        self.head = internal_key::next_head(self.head, entry.shared, rest, entry.suffix.len());
        self.key.truncate(entry.shared);
        self.key.extend_from_slice(entry.suffix);
        let Entry { trailer, is_reference, value, next, .. } = entry;
        self.at = Position { trailer, is_reference, value, pos: self.at.next, next };
        prefetch(&self.block.payload, self.at.next);
        self.behind.clear();
        Ok(true)
    }

    /// Steps to the first entry of the next user key; `false` if the rest of the block has none.
    #[inline]
    pub(super) fn advance_key(&mut self) -> Result<bool, Fault> {
        let entries = &self.block.payload[..self.block.entries_end()];
        while self.at.next < entries.len() {
            // Most older versions have three lengths of one byte, and no bytes of the key.
            if let [shared, 0, len, ref rest @ ..] = entries[self.at.next..]
                && (shared | len) < 0x80
                && usize::from(shared) == self.key.len()
                && let Some(rest) = rest.get(internal_key::TRAILER_BYTES + usize::from(len)..)
            {
                self.at.next = entries.len() - rest.len();
                continue;
            }
            let entry = self.block.entry_at(self.at.next)?;
            // Only a restart point repeats the bytes of a key.
            let is_same = match entry.shared {
                0 => entry.suffix == self.key,
                shared => shared == self.key.len() && entry.suffix.is_empty(),
            };
            if !is_same {
                return self.advance();
            }
            self.at.next = entry.next;
        }
        Ok(false)
    }

    /// Steps to the next entry with one of these sequence numbers; `false` if the rest of the block
    /// has none. Other entries cost a look at their lengths and trailers.
    pub(super) fn advance_to(&mut self, seqs: &Range<u64>) -> Result<bool, Fault> {
        // The key at `known` can be built: it shares nothing, or only bytes of the present key.
        let mut known = self.at.next;
        let mut at = self.at.next;
        while at < self.block.entries_end() {
            let entry = self.block.entry_at(at)?;
            if entry.shared == 0 {
                known = at;
            }
            if seqs.contains(&(entry.trailer >> 8)) {
                self.at.next = known;
                while self.at.next <= at {
                    self.advance()?;
                }
                return Ok(true);
            }
            at = entry.next;
        }
        Ok(false)
    }

    /// Steps to the entry before; `false` at the first one, where the position stays.
    pub(super) fn back(&mut self) -> Result<bool, Fault> {
        if self.at.pos == 0 {
            return Ok(false);
        }
        if self.behind.is_empty() {
            self.collect_behind()?;
        }
        let (key, at) = self.behind.pop().expect("only the first entry has no predecessor");
        self.key.clear();
        self.key.extend_from_slice(&self.behind_keys[key]);
        self.head = internal_key::head(&self.key);
        self.at = at;
        Ok(true)
    }

    /// Decodes from the last restart point before the position up to it.
    fn collect_behind(&mut self) -> Result<(), Fault> {
        let block = &self.block;
        let mut low = 0;
        let mut high = block.restarts();
        while low < high {
            let middle = low + (high - low) / 2;
            if block.restart(middle) < self.at.pos { low = middle + 1 } else { high = middle }
        }
        // In a valid block, the first restart point is at 0.
        let mut pos = if low == 0 { 0 } else { block.restart(low - 1) };
        self.behind_keys.clear();
        let mut last = 0..0;
        while pos < self.at.pos {
            let entry = block.entry_at(pos)?;
            if entry.shared > last.len() {
                return Err(block.shares_too_much(pos, entry.shared, last.len()));
            }
            let start = self.behind_keys.len();
            self.behind_keys.extend_from_within(last.start..last.start + entry.shared);
            self.behind_keys.extend_from_slice(entry.suffix);
            last = start..self.behind_keys.len();
            let Entry { trailer, is_reference, value, next, .. } = entry;
            self.behind.push((last.clone(), Position { trailer, is_reference, value, pos, next }));
            pos = next;
        }
        if pos != self.at.pos {
            let found = format!("one that ends at {pos}");
            self.behind.clear();
            return Err(self.block.fault(self.at.pos, "an entry that ends here", found));
        }
        Ok(())
    }

    /// Steps to the first entry at or after (user key, trailer); `false` when there is none in the
    /// block.
    pub(super) fn seek(&mut self, user_key: &[u8], trailer: u64) -> Result<bool, Fault> {
        self.seek_near(user_key, trailer)?;
        while self.advance()? {
            if internal_key::compare(self.key(), (user_key, trailer)) != Ordering::Less {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Steps to the last entry at or before (user key, trailer); `false` when there is none in the
    /// block.
    pub(super) fn seek_for_prev(&mut self, user_key: &[u8], trailer: u64) -> Result<bool, Fault> {
        self.seek_near(user_key, trailer)?;
        while self.advance()? {
            if internal_key::compare(self.key(), (user_key, trailer)) == Ordering::Greater {
                return self.back();
            }
        }
        Ok(true)
    }

    /// Moves before the restart point at which the search for (user key, trailer) starts.
    fn seek_near(&mut self, user_key: &[u8], trailer: u64) -> Result<(), Fault> {
        let before = self.block.restarts_before(user_key, trailer)?;
        self.forget(self.block.will_read(before));
        Ok(())
    }

    pub(super) fn last(&mut self) -> Result<(), Fault> {
        self.forget(self.block.restart(self.block.restarts() - 1));
        while self.advance()? {}
        Ok(())
    }

    #[inline]
    pub(super) fn key(&self) -> (&[u8], u64) {
        (&self.key, self.at.trailer)
    }

    #[inline]
    pub(super) const fn head(&self) -> Head {
        self.head
    }

    #[inline]
    pub(super) fn value(&self) -> &[u8] {
        self.block.bytes(self.at.value.clone())
    }

    pub(super) fn value_bytes(&self) -> Bytes {
        self.block.value(self.at.value.clone())
    }

    #[inline]
    pub(super) const fn is_reference(&self) -> bool {
        self.at.is_reference
    }

    pub(super) fn value_range(&self) -> Range<usize> {
        self.at.value.clone()
    }

    /// Where the current entry is in the payload.
    #[inline]
    pub(super) const fn range(&self) -> Range<usize> {
        self.at.pos..self.at.next
    }

    /// Where the current entry begins in the payload.
    pub(super) const fn pos(&self) -> usize {
        self.at.pos
    }

    pub(super) const fn block(&self) -> &Block {
        &self.block
    }
}

/// The sequence number and the kind of an entry. It is damaged if its kind is unknown, or if the
/// header before its value is not valid.
#[inline]
pub(super) fn check_entry(
    block: &Block,
    value: &Range<usize>,
    trailer: u64,
) -> Result<(SequenceNumber, ValueKind), Fault> {
    match internal_key::unpack_trailer(trailer) {
        Some((seq, ValueKind::Versioned)) => {
            let stored = block.bytes(value.clone());
            if KeyVersion::decode(trailer, stored).is_none() {
                let found = format!("{:02x?}", &stored[..stored.len().min(8)]);
                return Err(block.fault(value.start, "the version of a key", found));
            }
            Ok((seq, ValueKind::Versioned))
        }
        Some(known) => Ok(known),
        None => {
            let expected = "a kind of 1 (put), 2 (delete), or 3 (versioned put)";
            let at = value.start.saturating_sub(1);
            Err(block.fault(at, expected, format!("{}", trailer & 0xff)))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entry_has_three_varints_a_suffix_a_trailer_and_a_value() {
        let (previous, key, value) = ([b'k'; 130], [b'k'; 261], [b'v'; 132]);
        let (mut writer, mut out) = (BlockWriter::new(16), Vec::new());
        writer.add(&mut out, b"", &previous, 1, b"");
        let start = out.len();
        writer.add(&mut out, &previous, &key, 7, &value);

        let (lengths, rest) = out[start..].split_at(6);
        assert_eq!(lengths, [0x82, 1, 0x83, 1, 0x84, 1], "the varints 130, 131, and 132");
        assert_eq!(rest, [&key[130..], &7_u64.to_be_bytes(), &value].concat());
    }

    #[test]
    fn restart_points_count_from_the_start_of_each_block() {
        let (mut writer, mut out) = (BlockWriter::new(3), Vec::new());
        for block in 0..3 {
            let payload = out.len() + BLOCK_HEADER_BYTES;
            let mut offsets = vec![0];
            for trailer in (0..7).rev() {
                writer.add(&mut out, b"key", b"key", trailer, b"value");
                offsets.push((out.len() - payload) as u32);
            }
            assert_eq!(writer.restarts, [0, offsets[3], offsets[6]], "block {block}");
            writer.finish(&mut out, Compression::None, &mut Vec::new());
        }
    }
}
