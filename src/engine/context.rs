//! [`Context`]: the parts that reads, flushes, compactions, and snapshot installs share.
//!
//! Each part keeps its own invariants. The methods here are the rules that involve several parts.
//! The context knows nothing about the progress of background work.

use crate::jobs::{Jobs, Written};
use crate::manifest::edit::VersionEdit;
use crate::manifest::version::LiveTable;
use crate::manifest::version_set::VersionSet;
use crate::memtable::list::MemtableList;
use crate::options::TableFormat;
use crate::range_delete::LiveRangeDeletes;
use crate::space::history::History;
use crate::space::owned_keys::OwnedKeys;
use crate::space::table_dir::TableDir;
use crate::space::unused_files::UnusedFiles;
use crate::stats::Counters;
use crate::{Compression, EngineError, EngineOptions};
use beachdb_base::SequenceNumber;
use beachdb_env::{Clock, Env};
use std::sync::Arc;

/// The data of an engine, and its access to the disk.
pub(crate) struct Context {
    /// The options of the open. The memtables and the caches have their present sizes.
    pub options: EngineOptions,
    pub writes_dense: bool,
    /// Whether new dense sstables are compressed, whatever the options say.
    pub compresses_dense: bool,
    pub writes_sections: bool,
    pub clock: Arc<dyn Clock>,
    pub jobs: Jobs,
    pub dir: TableDir,
    pub memtables: MemtableList,
    pub versions: VersionSet,
    pub history: History,
    pub range_deletes: LiveRangeDeletes,
    pub owned: OwnedKeys,
    pub unused: UnusedFiles,
    pub counters: Counters,
    /// The reason to refuse writes, such as a full disk.
    pub read_only: Option<String>,
}

impl Context {
    pub fn new(env: &Env, options: EngineOptions, dir: TableDir, versions: VersionSet) -> Self {
        Self {
            writes_dense: false,
            compresses_dense: false,
            writes_sections: false,
            clock: Arc::clone(&env.clock),
            jobs: Jobs::new(env),
            dir,
            memtables: MemtableList::new(versions.durable(), options.memtable_bytes),
            history: History::default(),
            range_deletes: LiveRangeDeletes::new(versions.durable(), false),
            owned: OwnedKeys::default(),
            unused: UnusedFiles::default(),
            counters: Counters::default(),
            read_only: None,
            versions,
            options,
        }
    }

    /// The [horizon](History::horizon) of all applied data.
    pub fn horizon(&self) -> SequenceNumber {
        self.history.horizon(self.memtables.last_seq(), self.versions.durable())
    }

    /// The active memtable has all changes after this sequence number.
    pub fn frozen_seq(&self) -> SequenceNumber {
        self.memtables.frozen().back().map_or(self.versions.durable().last_seq, |it| it.last_seq)
    }

    /// The horizon of the sstables, which hold nothing above the last durable sequence number.
    pub fn compaction_horizon(&self) -> SequenceNumber {
        let durable = self.versions.durable();
        if beachdb_base::planted!(CompactionIgnoresPins) {
            return durable.last_seq;
        }
        self.history.horizon(durable.last_seq, durable)
    }

    /// The only keys that compactions keep; `None`: all.
    pub fn durably_owned(&self) -> Option<&OwnedKeys> {
        self.owned.is_durable(self.versions.durable()).then_some(&self.owned)
    }

    /// The horizon of the rows under the reserved prefix, which have no history.
    pub fn row_horizon(&self) -> SequenceNumber {
        self.history.oldest_pin(self.versions.durable()).unwrap_or(self.memtables.last_seq())
    }

    /// The format for a job with this horizon. No watch can ask for a change up to the horizon.
    pub fn table_format(&self, horizon: SequenceNumber) -> TableFormat {
        let mut format = TableFormat::new(&self.options, self.writes_dense.then(|| horizon.next()));
        format.has_sections = self.writes_sections;
        if self.writes_dense && self.compresses_dense {
            format.options.compression = Compression::Lz4;
        }
        format
    }

    /// Completes `edit` with the range deletes to forget, and submits it. Fails if it contradicts
    /// the state.
    pub fn write_edit(&mut self, mut edit: VersionEdit) -> Result<(), String> {
        let durable = self.versions.durable();
        let horizon = self.history.horizon(edit.last_seq.unwrap_or(durable.last_seq), durable);
        self.range_deletes.settle(&mut edit, &self.versions, &self.history);

        self.versions.prepare(edit)?;
        self.range_deletes.keep_above(self.history.floor().map(|_| horizon));
        self.versions.write(&self.jobs, self.options.manifest_rotate_bytes);
        Ok(())
    }

    /// Submits the edit again that a full disk has stopped.
    pub fn retry_edit(&mut self) {
        self.versions.renumber();
        self.versions.write(&self.jobs, self.options.manifest_rotate_bytes);
    }

    /// Takes the result of an edit. If it is durable, new reads use the `added` sstables.
    pub fn finish_edit(
        &mut self,
        done: Written,
        added: &[Arc<LiveTable>],
    ) -> Result<(), EngineError> {
        self.versions.finish(done, added)?;
        self.range_deletes.settled(self.versions.durable());
        Ok(())
    }

    pub fn debug_check(&self) {
        let durable = self.versions.durable();
        debug_assert!(durable.applied.0 <= self.memtables.applied().0);
        debug_assert!(durable.last_seq <= self.memtables.last_seq());
        debug_assert_eq!(durable.tables.len(), self.versions.current().len());
    }
}
