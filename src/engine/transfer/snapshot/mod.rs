//! File snapshots: a replica pins its sstables and sends them unchanged, and another replica
//! installs them.
//!
//! 1. The sender pins the version of its last flush ([`Engine::file_snapshot`]), and reads the
//!    stream from the resulting [`FileSnapshot`].
//! 2. The receiver writes the stream to temporary files ([`Engine::begin_install`]). It checks and
//!    syncs each sstable when it is complete.
//! 3. [`Engine::install`] renames the files and syncs the directory, in a job in `Lane::Flush`.
//! 4. After a running flush has ended, a job in `Lane::Manifest` writes a new manifest with one
//!    full edit. The snapshot takes effect when `CURRENT` names this manifest.
//! 5. The loop replaces the sstables, the applied entry, and the sequence numbers, and drops the
//!    memtables.
//!
//! A snapshot contains the state of the last flush, and the log contains the rest. So no data is
//! copied key by key, and no flush is necessary. The stream consists of the sstables' files, by
//! ascending number, without gaps; [`SnapshotBody`] describes them. Layout and order of operations:
//! `proto-spec/snapshot.md`.
//!
//! Invariants:
//! - *What is pinned stays*: an sstable's file is removed only when no version, snapshot, or read
//!   holds it any more, so what a pin can read does not depend on an unlinked file.
//! - *Old or new* (pitfall 25): until `CURRENT` names the new manifest the state is the old one,
//!   whatever lies in the directory; from then on it is the snapshot. The edit that installs is a
//!   full edit in a new manifest, so that a failed attempt leaves nothing behind that a later
//!   append could revive.
//! - *Never back* (pitfall 24): a snapshot at or below what is applied is refused.
//! - *No damaged data is installed*: every block of every sstable and every value of the
//!   description is checked before a file is renamed. If the description omits the first and last
//!   keys because of its length, they are read from the sstables.
//! - A flush that runs when an install begins ends before it, as an ordinary flush of the old
//!   state; none begins while one is in flight. So its sstable can never be added to the new state.
//!
//! # Reads across an install
//! The sstables hold all versions that a reader at or above the sender's `oldest_readable_seq`
//! needs, and sequence numbers mean the same on every replica. So the receiver's
//! `oldest_readable_seq` becomes the larger of its own and the sender's. A read snapshot at or
//! above it returns the same results as before, and one below it gets `SnapshotTooOld`. Reads in
//! progress keep their old sstables.
//!
//! This module does not decide when to send, and does not split the stream into messages.
//! Membership and sessions need no special handling, because they are rows in the sstables
//! (pitfall 26).
//!
//! [`Engine::file_snapshot`]: crate::Engine::file_snapshot
//! [`Engine::begin_install`]: crate::Engine::begin_install
//! [`Engine::install`]: crate::Engine::install

mod body;
mod install;
mod unflushed;
mod unpack;

pub use body::{SnapshotBody, SnapshotBodyError};
pub(crate) use install::{Incoming, Staged};
pub use install::{InstallFault, SnapshotFiles, WriteJob};
pub use unflushed::{MemoryFile, UnflushedSnapshot};
pub use unpack::unpack;

use crate::EngineStats;
use crate::error::EngineError;
use crate::manifest::state::State;
use crate::manifest::version::{LiveTable, Version};
use beachdb_base::limits::MAX_SNAPSHOT_BODY_BYTES;
use beachdb_base::{LogIndex, Term, checksum};
use beachdb_sstable::Table;
use bytes::Bytes;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

/// A pinned snapshot, to be sent. Dropping it unpins.
#[derive(Clone, Debug)]
pub struct FileSnapshot {
    pin: Arc<Pin>,
    body: Bytes,
}

/// Keeps the sstables of a snapshot from being removed.
#[derive(Debug)]
struct Pin {
    applied: (LogIndex, Term),
    /// The sstables by ascending number, each with its offset in the stream.
    files: Vec<(u64, Arc<LiveTable>)>,
    /// The sstables that exist only in memory. They follow the files in the stream.
    unflushed: Vec<u8>,
    bytes: u64,
    /// The sstable that was read last, and its number. Pieces are read in order. Without this, each
    /// piece could reopen an sstable that the cache has evicted, and reload its index and filter.
    last: Mutex<Option<(u64, Arc<Table>)>>,
}

impl Pin {
    fn open(&self, live: &LiveTable) -> Result<Arc<Table>, EngineError> {
        let number = live.meta.number;
        let mut last = self.last.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((of, sstable)) = &*last
            && *of == number
        {
            return Ok(Arc::clone(sstable));
        }
        let sstable = live.open()?;
        *last = Some((number, Arc::clone(&sstable)));
        Ok(sstable)
    }

    fn new(applied: (LogIndex, Term), version: &Version, unflushed: Vec<u8>) -> Self {
        let mut sstables: Vec<_> = version.tables().cloned().collect();
        sstables.sort_by_key(|sstable| sstable.meta.number);
        let mut bytes = 0;
        let files = sstables.into_iter().map(|sstable| {
            let start = bytes;
            bytes += sstable.meta.bytes;
            (start, sstable)
        });
        let files = files.collect();
        bytes += unflushed.len() as u64;
        Self { applied, files, unflushed, bytes, last: Mutex::default() }
    }
}

impl FileSnapshot {
    /// The last entry in it.
    #[must_use]
    pub fn applied(&self) -> (LogIndex, Term) {
        self.pin.applied
    }

    /// Bytes of the stream.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.pin.bytes
    }

    /// The encoded [`SnapshotBody`].
    #[must_use]
    pub const fn body(&self) -> &Bytes {
        &self.body
    }

    /// The work that reads at most `len` bytes of the stream from `offset`, fewer only at its end.
    #[must_use]
    pub fn read(&self, offset: u64, len: usize) -> PieceJob {
        PieceJob { pin: Arc::clone(&self.pin), offset, len }
    }
}

/// A read of a snapshot's stream: pure, for `Lane::Replica`. It holds the pin.
#[derive(Debug)]
pub struct PieceJob {
    pin: Arc<Pin>,
    offset: u64,
    len: usize,
}

impl PieceJob {
    /// The bytes and their CRC32C. Blocks on the disk. An error names the file and concerns this
    /// read only.
    pub fn run(self) -> Result<(Bytes, u32), EngineError> {
        let left = self.pin.bytes.saturating_sub(self.offset);
        let mut out = vec![0; self.len.min(usize::try_from(left).unwrap_or(usize::MAX))];
        let files = &self.pin.files;
        let first = files.partition_point(|(start, _)| *start <= self.offset).saturating_sub(1);
        let files_end = self.pin.bytes - self.pin.unflushed.len() as u64;
        let mut filled = 0;
        for (start, live) in &files[first..] {
            if filled == out.len() || self.offset >= files_end {
                break;
            }
            let at = self.offset + filled as u64 - start;
            let len = (out.len() - filled).min((live.meta.bytes - at) as usize);
            self.pin.open(live)?.file().read_exact_at(at, &mut out[filled..filled + len])?;
            filled += len;
        }
        if let rest @ [_, ..] = &mut out[filled..] {
            let at = (self.offset + filled as u64 - files_end) as usize;
            rest.copy_from_slice(&self.pin.unflushed[at..at + rest.len()]);
        }
        let crc = checksum::crc32c(&out);
        Ok((out.into(), crc))
    }

    /// Verifies each whole sstable that this piece touches, instead of reading the piece. Blocks on
    /// the disk.
    pub fn check(self) -> Result<(), EngineError> {
        let end = self.offset.saturating_add(self.len as u64);
        let files = &self.pin.files;
        let first = files.partition_point(|(start, _)| *start <= self.offset).saturating_sub(1);
        for (_, live) in files[first..].iter().take_while(|(start, _)| *start < end) {
            self.pin.open(live)?.verify()?;
        }
        Ok(())
    }
}

/// The description of `state`. It leaves out the sstables' keys when it would be too long with
/// them.
fn describe(state: &State) -> Vec<u8> {
    let keys = state.tables.values().map(|t| t.smallest_key.len() + t.largest_key.len());
    // Check the size first, so that the event loop does not copy gigabytes of keys in vain.
    if keys.sum::<usize>() < MAX_SNAPSHOT_BODY_BYTES {
        let body = SnapshotBody::of(state).encode();
        if body.len() <= MAX_SNAPSHOT_BODY_BYTES {
            return body;
        }
    }
    SnapshotBody::keyless(state).encode()
}

/// The snapshots that are pinned to be sent. A clone shares the list, so a job can add to it.
#[derive(Clone, Default)]
pub(crate) struct Outgoing {
    pins: Arc<Mutex<Vec<Weak<Pin>>>>,
}

impl Outgoing {
    /// Pins the flushed state; `None` if there is none, or if its description is too long.
    pub fn pin(&self, durable: &State, version: &Version) -> Option<FileSnapshot> {
        if durable.applied.0 == LogIndex::ZERO {
            return None;
        }

        let body = describe(durable);
        if body.len() > MAX_SNAPSHOT_BODY_BYTES {
            log::error!(
                "snapshot: too many sstables for one snapshot, followers that need one receive none until data is \
                 deleted or moved to another cluster tables={} bytes={} limit={MAX_SNAPSHOT_BODY_BYTES}",
                durable.tables.len(),
                body.len()
            );
            return None;
        }

        let pin = self.register(Pin::new(durable.applied, version, Vec::new()));
        debug_assert_eq!(pin.bytes, durable.tables.values().map(|t| t.bytes).sum::<u64>());
        Some(FileSnapshot { pin, body: body.into() })
    }

    /// Counts `pin` in the statistics until it is dropped.
    fn register(&self, pin: Pin) -> Arc<Pin> {
        let pin = Arc::new(pin);
        let mut pins = self.pins();
        pins.retain(|pin| pin.strong_count() > 0);
        pins.push(Arc::downgrade(&pin));
        pin
    }

    fn pins(&self) -> MutexGuard<'_, Vec<Weak<Pin>>> {
        self.pins.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn report(&self, stats: &mut EngineStats) {
        let pins: Vec<_> = self.pins().iter().filter_map(Weak::upgrade).collect();
        stats.file_snapshots = pins.len() as u64;
        stats.oldest_file_snapshot = pins.iter().map(|pin| pin.applied.0.0).min();

        // An sstable counts once, even if several snapshots hold it.
        let files = pins.iter().flat_map(|pin| &pin.files);
        let held: BTreeMap<_, _> = files.map(|(_, t)| (t.meta.number, t.meta.bytes)).collect();
        stats.file_snapshot_bytes = held.values().sum();
    }
}
