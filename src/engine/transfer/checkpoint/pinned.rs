//! [`PinnedTables`]: the flushed state of an engine, which becomes the state of another engine. A
//! split starts its child from it.

use super::{Transfer, write_manifest};
use crate::EngineError;
use crate::context::Context;
use crate::manifest::state::State;
use crate::manifest::version::Version;
use beachdb_env::Disk;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The flushed state of an engine. The engine removes none of the sstables while this value exists.
pub struct PinnedTables {
    disk: Arc<dyn Disk>,
    from: PathBuf,
    pub(super) state: State,
    _pin: Arc<Version>,
}

impl PinnedTables {
    pub(crate) fn new(cx: &Context) -> Self {
        Self {
            disk: Arc::clone(&cx.dir.disk),
            from: cx.options.dir.clone(),
            state: State::clone(cx.versions.durable()),
            _pin: Arc::clone(cx.versions.current()),
        }
    }

    /// The bytes of the sstables before `key`, and of all sstables. An sstable with keys on both
    /// sides counts half.
    #[must_use]
    pub fn bytes_before(&self, key: &[u8]) -> (u64, u64) {
        self.state.tables.values().fold((0, 0), |(before, all), sstable| {
            let halves =
                u64::from(*sstable.smallest_key < *key) + u64::from(*sstable.largest_key < *key);
            (before + sstable.bytes * halves / 2, all + sstable.bytes)
        })
    }

    /// Makes the empty or missing `dir` a durable engine directory with these sstables. They are
    /// copied only if they cannot be hard-linked. Blocks.
    pub fn link_into(&self, dir: &Path) -> Result<(), EngineError> {
        self.disk.create_dir_all(dir)?;
        let mut transfer = self.transfer(dir.into());
        while !transfer.step()? {}
        write_manifest(&self.disk, dir, &self.state)
    }

    pub(super) fn transfer(&self, to: PathBuf) -> Transfer {
        Transfer::new(Arc::clone(&self.disk), self.from.clone(), to, &self.state)
    }
}
