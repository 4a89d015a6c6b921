//! [`UnflushedSnapshot`]: a snapshot that includes frozen memtables, and writes nothing to the
//! disk.
//!
//! A job builds the sstables that the flushes would write, and keeps them in memory. They get the
//! highest file numbers, so they are at the end of the stream. A reader of the stream cannot
//! distinguish them from flushed sstables.

use super::{FileSnapshot, Outgoing, Pin, describe};
use crate::EngineError;
use crate::context::Context;
use crate::flush::BuildJob;
use crate::manifest::edit::VersionEdit;
use crate::manifest::state::State;
use crate::manifest::version::Version;
use beachdb_base::LogIndex;
use beachdb_env::{File, IoResult};
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// The job that builds a snapshot of the sstables and the frozen memtables.
pub struct UnflushedSnapshot {
    state: Arc<State>,
    version: Arc<Version>,
    /// For each memtable, the oldest first: its build, and its edit without the sstable.
    flushes: Vec<(BuildJob, VersionEdit)>,
    outgoing: Outgoing,
}

impl UnflushedSnapshot {
    /// `None` unless a frozen memtable ends with the entry `through`.
    pub(crate) fn new(cx: &Context, outgoing: Outgoing, through: LogIndex) -> Option<Self> {
        let state = Arc::clone(cx.versions.durable());
        let last = cx.memtables.frozen().iter().position(|frozen| frozen.applied.0 == through)?;

        let mut flushes = Vec::new();
        for (frozen, number) in cx.memtables.frozen().range(..=last).zip(state.next_file..) {
            let edit = VersionEdit { next_file: Some(number + 1), ..frozen.edit() };
            flushes.push((BuildJob::new(cx, frozen, number), edit));
        }
        Some(Self { state, version: Arc::clone(cx.versions.current()), flushes, outgoing })
    }

    /// Builds the sstables. This takes as much processor time as their flushes.
    pub fn run(self) -> Result<FileSnapshot, EngineError> {
        let mut state = State::clone(&self.state);
        let mut unflushed = Vec::new();
        for (build, mut edit) in self.flushes {
            let file = Arc::new(MemoryFile::default());
            let (sstable, dropped) = build.write(Arc::clone(&file) as _)?;
            if let Some(sstable) = sstable {
                assert_eq!(file.len()?, sstable.bytes);
                unflushed.append(&mut file.bytes());
                edit.added.push(sstable);
            }
            if dropped > 0 {
                edit.oldest_readable = Some(build.horizon.max(state.oldest_readable));
            }
            state.apply(&edit).expect("the engine's own edits fit its state");
        }

        let pin = Pin::new(state.applied, &self.version, unflushed);
        Ok(FileSnapshot { pin: self.outgoing.register(pin), body: describe(&state).into() })
    }
}

/// The file of an sstable that exists only in memory.
#[derive(Debug, Default)]
pub struct MemoryFile(Mutex<Vec<u8>>);

impl MemoryFile {
    fn bytes(&self) -> MutexGuard<'_, Vec<u8>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl File for MemoryFile {
    fn path(&self) -> &Path {
        Path::new("(memory)")
    }

    fn len(&self) -> IoResult<u64> {
        Ok(self.bytes().len() as u64)
    }

    fn read_at(&self, offset: u64, buf: &mut [u8]) -> IoResult<usize> {
        let bytes = self.bytes();
        let rest = bytes.get(offset as usize..).unwrap_or_default();
        let len = rest.len().min(buf.len());
        buf[..len].copy_from_slice(&rest[..len]);
        Ok(len)
    }

    fn write_at(&self, offset: u64, data: &[u8]) -> IoResult<()> {
        let mut bytes = self.bytes();
        let end = offset as usize + data.len();
        if bytes.len() < end {
            bytes.resize(end, 0);
        }
        bytes[offset as usize..end].copy_from_slice(data);
        Ok(())
    }

    fn set_len(&self, len: u64) -> IoResult<()> {
        self.bytes().resize(len as usize, 0);
        Ok(())
    }

    fn sync_data(&self) -> IoResult<()> {
        Ok(())
    }
}
