//! One file of the simulated disk, which can lose unsynced writes as a real disk does.
//!
//! On a real machine, a write reaches the kernel's page cache first and the storage medium later.
//! Reads see it at once, so ordinary tests cannot notice a missing sync. This model keeps both
//! copies of a file, and a list of the operations (ops) since the last sync.
//! [`SimFileState::lose_power`] chooses at random which of those survive.
//!
//! ```text
//!  write_at, set_len ──► view (page cache)        what reads return
//!                   └──► pending [op, op, op …]   each sector of each op may or may not survive
//!  sync_data ──────────► durable (medium)         what is sure to survive a power loss
//! ```
//!
//! A pending write holds every 512-byte sector that it touched, as it was right after the write. A
//! sector reaches the medium completely or not at all. Any subset of the sectors may survive a
//! power loss, so writes can be lost, kept, torn, or reordered.
//!
//! The file's length is metadata, and its changes become durable in order. A power loss keeps the
//! length changes, including truncations, of some prefix of the pending ops. Within that length,
//! bytes that never reached the medium read as zeros. The model omits file systems that expose
//! another file's old bytes there.

use super::SimRandom;
use std::collections::BTreeSet;

/// The unit that a disk writes whole or not at all.
pub(super) const SECTOR: usize = 512;
/// The unit in which space is allocated.
pub(super) const BLOCK: u64 = 4096;

/// A file's content in its three states.
#[derive(Clone, Debug, Default)]
pub(super) struct SimFileState {
    /// The content in the page cache, which reads return.
    view: Vec<u8>,
    /// The content on the medium.
    durable: Vec<u8>,
    /// The operations since the last sync, oldest first.
    pending: Vec<PendingOp>,
    /// Sectors whose sync failed: the view shows bytes that no later sync will write.
    phantom: BTreeSet<usize>,
    /// Allocated blocks. `set_len` allocates none: a hole can still run out of space when it is
    /// written.
    blocks: BTreeSet<u64>,
}

/// An operation that is not synced yet. `len_after` is the file's length after it.
#[derive(Clone, Debug)]
enum PendingOp {
    /// Whole sectors from `sector` on, as the page cache held them after the write.
    Write {
        sector: usize,
        bytes: Vec<u8>,
        len_after: usize,
    },
    SetLen {
        len_after: usize,
    },
}

impl PendingOp {
    const fn len_after(&self) -> usize {
        match self {
            Self::Write { len_after, .. } | Self::SetLen { len_after } => *len_after,
        }
    }
}

impl SimFileState {
    pub(super) fn durable_with(content: &[u8]) -> Self {
        let mut file =
            Self { view: content.to_vec(), durable: content.to_vec(), ..Self::default() };
        file.blocks = (0..(content.len() as u64).div_ceil(BLOCK)).collect();
        file
    }

    pub(super) fn view(&self) -> &[u8] {
        &self.view
    }

    pub(super) fn durable(&self) -> &[u8] {
        &self.durable
    }

    pub(super) fn allocated_bytes(&self) -> u64 {
        self.blocks.len() as u64 * BLOCK
    }

    /// How many of `len` bytes at `offset` fit when only `free` more bytes may be allocated.
    pub(super) fn fits(&self, offset: u64, len: usize, free: u64) -> usize {
        let end = offset + len as u64;
        let mut free_blocks = free / BLOCK;
        for block in offset / BLOCK..end.div_ceil(BLOCK) {
            if self.blocks.contains(&block) {
                continue;
            }
            if free_blocks == 0 {
                // The write stops at the start of this block.
                let fitting = (block * BLOCK).saturating_sub(offset);
                return fitting.min(len as u64) as usize;
            }
            free_blocks -= 1;
        }
        len
    }

    /// Writes to the page cache. The data is not durable until the next sync.
    pub(super) fn write(&mut self, offset: u64, data: &[u8]) {
        if data.is_empty() {
            return;
        }

        // Reads see the new bytes at once.
        let offset = usize::try_from(offset).expect("simulated files fit into memory");
        let end = offset + data.len();
        if end > self.view.len() {
            resize(&mut self.view, end);
        }
        self.view[offset..end].copy_from_slice(data);
        self.blocks.extend(offset as u64 / BLOCK..(end as u64).div_ceil(BLOCK));

        // Queue the touched sectors for the medium. Pad the last one if the file ends inside it.
        let sectors = offset / SECTOR..end.div_ceil(SECTOR);
        let copy_end = (sectors.end * SECTOR).min(self.view.len());
        let mut bytes = self.view[sectors.start * SECTOR..copy_end].to_vec();
        resize(&mut bytes, sectors.len() * SECTOR);
        let len_after = self.view.len();
        self.pending.push(PendingOp::Write { sector: sectors.start, bytes, len_after });

        // These sectors are dirty again, so the next sync writes them even after a failed one.
        self.phantom.retain(|sector| !sectors.contains(sector));
    }

    /// Truncates the file, or extends it with zeros. Like a write, this needs a sync.
    pub(super) fn set_len(&mut self, len: u64) {
        let len = usize::try_from(len).expect("simulated files fit into memory");
        resize(&mut self.view, len);
        drop(self.blocks.split_off(&(len as u64).div_ceil(BLOCK)));
        self.phantom.retain(|s| s * SECTOR < len);
        self.pending.push(PendingOp::SetLen { len_after: len });
    }

    /// Makes all pending operations durable.
    pub(super) fn sync(&mut self) {
        let pending = std::mem::take(&mut self.pending);
        apply(&mut self.durable, &pending, pending.len(), &mut |_, _| true);
    }

    /// Simulates a failed sync, after which the kernel reports the error once and marks the pages
    /// clean. Reads still return the bytes, but the medium never gets them, and the next sync
    /// succeeds (ATC'20, "Can applications recover from fsync failures?").
    pub(super) fn fail_sync(&mut self) {
        let pending = std::mem::take(&mut self.pending);
        for op in &pending {
            if let PendingOp::Write { sector, bytes, .. } = op {
                self.phantom.extend(*sector..*sector + bytes.len() / SECTOR);
            }
        }

        // No sector is written. The length is metadata, and has already reached the journal.
        apply(&mut self.durable, &pending, pending.len(), &mut |_, _| false);

        // Forget the sectors that a truncation has removed.
        let end = self.view.len().div_ceil(SECTOR);
        self.phantom.retain(|s| *s < end);
    }

    /// Simulates a power loss. A random part of the pending operations survives.
    pub(super) fn lose_power(&mut self, random: &mut SimRandom) {
        let pending = std::mem::take(&mut self.pending);
        let scenario = Scenario::choose(random, pending.len());
        let length_ops = scenario.length_reached(random, pending.len());
        let mut keep = |op: usize, sector: usize| scenario.keeps(random, op, sector);
        apply(&mut self.durable, &pending, length_ops, &mut keep);

        // The page cache is gone, so reads now return the content of the medium.
        self.view.clone_from(&self.durable);
        self.phantom.clear();
        self.blocks = (0..(self.view.len() as u64).div_ceil(BLOCK)).collect();
    }

    /// Evicts clean pages, as the kernel may at any time. Sectors whose sync failed then revert to
    /// their content on the medium.
    pub(super) fn evict(&mut self) {
        for sector in std::mem::take(&mut self.phantom) {
            let range = sector * SECTOR..((sector + 1) * SECTOR).min(self.view.len());
            for at in range {
                self.view[at] = self.durable.get(at).copied().unwrap_or(0);
            }
        }
    }

    pub(super) fn has_phantoms(&self) -> bool {
        !self.phantom.is_empty()
    }

    /// Corrupts a byte by flipping the bits of `mask`, in the cache and on the medium. Returns
    /// false if `offset` is past the end of the file.
    pub(super) fn flip(&mut self, offset: u64, mask: u8) -> bool {
        let at = usize::try_from(offset).unwrap_or(usize::MAX);
        let Some(byte) = self.view.get_mut(at) else { return false };
        *byte ^= mask;
        if let Some(byte) = self.durable.get_mut(at) {
            *byte ^= mask;
        }

        // Corrupt the pending copies too, or the next sync would repair the byte.
        for op in &mut self.pending {
            if let PendingOp::Write { sector, bytes, .. } = op
                && let Some(within) = at.checked_sub(*sector * SECTOR)
                && let Some(byte) = bytes.get_mut(within)
            {
                *byte ^= mask;
            }
        }
        true
    }
}

/// Applies pending ops to the medium. Only the first `length_ops` of them change the file's length.
/// A sector is written if `keep(op index, sector index within the op)` returns true.
fn apply(
    durable: &mut Vec<u8>,
    pending: &[PendingOp],
    length_ops: usize,
    keep: &mut dyn FnMut(usize, usize) -> bool,
) {
    debug_assert!(length_ops <= pending.len());
    let final_len = match pending[..length_ops].last() {
        Some(op) => op.len_after(),
        None => durable.len(),
    };

    for (op_index, op) in pending.iter().enumerate() {
        match op {
            PendingOp::SetLen { len_after } if op_index < length_ops => resize(durable, *len_after),
            PendingOp::SetLen { .. } => {}
            PendingOp::Write { sector, bytes, .. } => {
                debug_assert!(bytes.len().is_multiple_of(SECTOR), "a write holds whole sectors");
                for (i, content) in bytes.chunks(SECTOR).enumerate() {
                    if !keep(op_index, i) {
                        continue;
                    }
                    let at = (sector + i) * SECTOR;
                    if durable.len() < at + SECTOR {
                        resize(durable, at + SECTOR);
                    }
                    durable[at..at + SECTOR].copy_from_slice(content);
                }
            }
        }

        // The padding of the last sector is not part of the file.
        if op_index < length_ops && durable.len() > op.len_after() {
            durable.truncate(op.len_after());
        }
    }

    resize(durable, final_len);
}

/// Truncates `bytes`, or appends zeros. In an unoptimized build, [`Vec::resize`] writes one byte at
/// a time, which would take a third of the time of the node's tests.
fn resize(bytes: &mut Vec<u8>, len: usize) {
    bytes.truncate(len);
    while bytes.len() < len {
        bytes.extend_from_slice(&[0; SECTOR][..SECTOR.min(len - bytes.len())]);
    }
}

/// The effect of a power loss on one file's pending ops. Extreme outcomes have their own variants,
/// because independent choices per sector would rarely produce them.
enum Scenario {
    AllLost,
    AllKept,
    /// The disk wrote in order and stopped midway. The first `ops` ops survive, and so do the first
    /// `sectors` sectors of the next one.
    Torn {
        ops: usize,
        sectors: usize,
    },
    /// The later ops survived, the earlier ones did not.
    Reordered {
        from: usize,
    },
    /// Each sector survives independently, with a probability of `kept` in 16.
    AnySubset {
        kept: u64,
    },
}

impl Scenario {
    fn choose(random: &mut SimRandom, ops: usize) -> Self {
        let op = random.below(ops as u64) as usize;
        match random.below(8) {
            0 => Self::AllLost,
            1 => Self::AllKept,
            2 | 3 => Self::Torn { ops: op, sectors: random.below(9) as usize },
            4 => Self::Reordered { from: op },
            _ => Self::AnySubset { kept: 1 + random.below(15) },
        }
    }

    /// Chooses how many of the pending ops had their effect on the length made durable.
    fn length_reached(&self, random: &mut SimRandom, ops: usize) -> usize {
        match self {
            Self::AllLost => 0,
            Self::AllKept | Self::Reordered { .. } => ops,
            // The torn op's own length may or may not have been recorded.
            Self::Torn { ops: before, .. } => (before + random.below(2) as usize).min(ops),
            Self::AnySubset { .. } => random.below(ops as u64 + 1) as usize,
        }
    }

    /// Whether sector number `sector` of the pending op `op` survives.
    fn keeps(&self, random: &mut SimRandom, op: usize, sector: usize) -> bool {
        match self {
            Self::AllLost => false,
            Self::AllKept => true,
            Self::Torn { ops, sectors } => op < *ops || (op == *ops && sector < *sectors),
            Self::Reordered { from } => op >= *from,
            Self::AnySubset { kept } => random.chance(*kept, 16),
        }
    }
}
