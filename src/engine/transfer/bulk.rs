//! [`BulkLoad`]: builds the files of a new engine from versions that already have their sequence
//! numbers, and that come in any order.
//!
//! ```text
//!  put, delete ─▶ memtable ─ full ─▶ one sorted run ─┐
//!                                    more runs ──────┴─ finish: merge ─▶ the bottom level
//! ```
//!
//! This is an external sort. It holds one memtable, and needs disk space for two copies of the
//! data. All work happens in the caller's thread.

use crate::compaction::policy::BOTTOM;
use crate::compaction::{CompactJob, Fault, Pick, Reason};
use crate::flush::BuildJob;
use crate::manifest::edit::VersionEdit;
use crate::manifest::state::State;
use crate::manifest::version::LiveTable;
use crate::memtable::Memtable;
use crate::options::TableFormat;
use crate::read::merge::{Merge, Source};
use crate::space::table_dir::TableDir;
use crate::{EngineError, EngineOptions};
use beachdb_base::backup::LiveKey;
use beachdb_base::batch::RESERVED_KEY_PREFIX;
use beachdb_base::internal_key::ValueKind;
use beachdb_base::limits::MAX_FILE_NUMBER;
use beachdb_base::{KeyVersion, LogIndex, SequenceNumber, Term, key_version};
use beachdb_env::{Disk, IoError};
use std::io;
use std::sync::Arc;

/// An unfinished load into an existing, empty directory.
pub struct BulkLoad {
    dir: TableDir,
    options: EngineOptions,
    memtable: Memtable,
    /// The newest first.
    runs: Vec<Arc<LiveTable>>,
    next_file: u64,
    /// The stored form of the value that is being added.
    stored: Vec<u8>,
}

impl BulkLoad {
    /// The directory, the size of a run, and the format of the sstables come from `options`.
    #[must_use]
    pub fn new(disk: Arc<dyn Disk>, options: EngineOptions) -> Self {
        // Each block is read once, so a cache would not help.
        let options = EngineOptions { cache_bytes: 0, max_open_tables: 1, ..options };
        let dir = TableDir::new(disk, &options);
        let memtable = Memtable::new();
        Self { dir, options, memtable, runs: Vec::new(), next_file: 1, stored: Vec::new() }
    }

    /// Adds a put of a transaction. `position` orders the changes of one sequence number.
    pub fn put_versioned(
        &mut self,
        key: &[u8],
        version: KeyVersion,
        position: u32,
        value: &[u8],
    ) -> Result<(), EngineError> {
        version.encode(position, &mut self.stored);
        self.stored.extend_from_slice(value);
        self.add(key, version.modified, ValueKind::Versioned)
    }

    /// Adds a plain put, or a row under the reserved prefix.
    pub fn put(
        &mut self,
        key: &[u8],
        seq: SequenceNumber,
        value: &[u8],
    ) -> Result<(), EngineError> {
        self.stored.extend_from_slice(value);
        self.add(key, seq, ValueKind::Put)
    }

    /// Adds a key or a row that a scan of another engine has returned.
    pub fn put_live(&mut self, live: &LiveKey<'_>) -> Result<(), EngineError> {
        let LiveKey { key, version, is_of_txn, value } = *live;
        if (is_of_txn || version.is_plain()) && !key.starts_with(RESERVED_KEY_PREFIX) {
            self.put_versioned(key, version, 0, value)
        } else {
            self.put(key, version.modified, value)
        }
    }

    /// Adds a delete.
    pub fn delete(
        &mut self,
        key: &[u8],
        seq: SequenceNumber,
        position: u32,
    ) -> Result<(), EngineError> {
        key_version::encode_position(position, &mut self.stored);
        self.add(key, seq, ValueKind::Delete)
    }

    fn add(&mut self, key: &[u8], seq: SequenceNumber, kind: ValueKind) -> Result<(), EngineError> {
        // etcd may change a key twice in one revision. The later change counts.
        self.memtable.replace(key, seq, kind, &self.stored);
        self.stored.clear();
        let is_full = self.memtable.memory_bytes() >= self.options.memtable_bytes;
        if is_full || self.memtable.is_at_capacity() { self.end_run() } else { Ok(()) }
    }

    fn end_run(&mut self) -> Result<(), EngineError> {
        if self.memtable.is_empty() {
            return Ok(());
        }
        let job = BuildJob {
            dir: self.dir.clone(),
            number: self.next_file,
            memtable: Arc::new(std::mem::take(&mut self.memtable)),
            deletes: Arc::default(),
            horizon: SequenceNumber::ZERO,
            row_horizon: SequenceNumber::ZERO,
            // Nothing reads the changes of a run, so it needs no sequence index.
            format: TableFormat::new(&self.options, Some(SequenceNumber::MAX)),
        };
        self.next_file += 1;
        self.runs.splice(0..0, job.run()?.sstable);
        Ok(())
    }

    /// Calls `visit` with each key that has a value so far, in order. `visit` may add more.
    pub fn each_key<E: From<EngineError>>(
        &mut self,
        mut visit: impl FnMut(&mut Self, &[u8], KeyVersion) -> Result<(), E>,
    ) -> Result<(), E> {
        self.end_run()?;
        let mut merge = Merge::new(self.runs.chunks(1).map(Source::once).collect());
        merge.seek(&[0], u64::MAX)?;
        let mut last_key = Vec::new();
        while let Some((key, trailer)) = merge.key() {
            if key != last_key {
                last_key = key.to_vec();
                if let Some((version, _)) = KeyVersion::decode(trailer, merge.header()) {
                    visit(self, key, version)?;
                }
            }
            merge.next()?;
        }
        Ok(())
    }

    /// Merges the runs, and returns the state for
    /// [`write_manifest`](crate::transfer::checkpoint::write_manifest). Versions that no read at
    /// `oldest_readable` or later can see are dropped.
    pub fn finish(
        mut self,
        applied: (LogIndex, Term),
        last_seq: SequenceNumber,
        oldest_readable: SequenceNumber,
    ) -> Result<State, EngineError> {
        self.end_run()?;
        let Self { dir, options, runs, next_file, .. } = self;
        let failed = |source| EngineError::Io(IoError::new("load into", &dir.path, None, source));
        let pick = Pick { output: BOTTOM, ..Pick::in_place(Reason::Manual, 0, runs.clone()) };
        let job = CompactJob {
            dir: dir.clone(),
            pacer: None,
            build: TableFormat::new(&options, Some(oldest_readable.next())),
            pick,
            version: Arc::default(),
            horizon: oldest_readable,
            row_horizon: last_seq,
            deletes: Arc::default(),
            owned: None,
            numbers: next_file..MAX_FILE_NUMBER,
            table_bytes: options.compaction.table_bytes.max(1),
            index_bytes: u64::MAX,
            headroom_bytes: options.compaction.table_bytes,
            // The outputs may be far smaller than the runs. The job checks the space as it writes.
            output_bytes: 0,
            newer: Vec::new(),
            most_overlap: u64::MAX,
            progress: Arc::default(),
        };
        let merged = job.run().map_err(|fault| match fault {
            Fault::Input(error) | Fault::Output(error) => error,
            Fault::NoSpace { .. } => failed(io::ErrorKind::StorageFull.into()),
            Fault::Cancelled => unreachable!("nothing cancels this job"),
        })?;
        for run in runs {
            dir.disk.remove(&dir.file(run.meta.number))?;
        }
        let added: Vec<_> = merged.sstables.iter().map(|sstable| sstable.meta.clone()).collect();
        let edit = VersionEdit {
            full: true,
            applied: Some(applied),
            last_seq: Some(last_seq),
            oldest_readable: Some(oldest_readable),
            next_file: Some(added.last().map_or(next_file, |last| last.number + 1)),
            added,
            ..VersionEdit::default()
        };
        let mut state = State::default();
        state.apply(&edit).map_err(|why| failed(io::Error::other(why)))?;
        Ok(state)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Engine;
    use crate::transfer::checkpoint::write_manifest;
    use beachdb_base::LeaseId;
    use beachdb_env::sim;

    #[test]
    fn unordered_versions_become_a_history() {
        let (env, _sim) = sim::env(1);
        let options = EngineOptions { memtable_bytes: 1, ..EngineOptions::new("db") };
        env.disk.create_dir_all(&options.dir).unwrap();
        let mut load = BulkLoad::new(Arc::clone(&env.disk), options.clone());
        let seq = SequenceNumber;
        let version = |version, modified| KeyVersion {
            version,
            created: seq(2),
            modified: seq(modified),
            lease: LeaseId(9),
        };
        load.put_versioned(b"a", version(3, 8), 0, &[8; 1_000]).unwrap();
        load.put_versioned(b"a", version(1, 2), 0, b"two").unwrap();
        load.delete(b"b", seq(7), 0).unwrap();
        load.put_versioned(b"a", version(2, 5), 0, b"five").unwrap();
        load.put(b"b", seq(3), b"three").unwrap();
        let mut live = Vec::new();
        let visited = load.each_key::<EngineError>(|load, key, version| {
            live.push((key.to_vec(), version));
            load.put(b"c", seq(9), key)
        });
        visited.unwrap();
        assert_eq!(live, [(b"a".to_vec(), version(3, 8))]);

        let state = load.finish((LogIndex(1), Term(1)), seq(9), seq(6)).unwrap();
        assert_eq!(state.tables.values().map(|table| table.entries).sum::<u64>(), 5);
        write_manifest(&env.disk, &options.dir, &state).unwrap();
        let engine = Engine::open(&env, options).unwrap();
        let get = |key: &[u8], at| {
            let found = engine.get(key, Some(seq(at))).and_then(crate::Get::run);
            found.map(|found| found.map(|(seq, value)| (seq.0, value.len())))
        };
        assert_eq!([6, 8].map(|at| get(b"a", at).unwrap()), [Some((5, 4)), Some((8, 1_000))]);
        assert_eq!([6, 7].map(|at| get(b"b", at).unwrap()), [Some((3, 5)), None]);
        assert_eq!(get(b"c", 9).unwrap(), Some((9, 1)));
        assert!(get(b"a", 5).is_err());
    }
}
