//! [`TableDir`]: the directory of an engine's sstables.

use crate::EngineOptions;
use crate::manifest::edit::TableMeta;
use crate::manifest::table_file_name;
use crate::manifest::version::LiveTable;
use beachdb_env::Disk;
use beachdb_sstable::{BlockCache, TableCache};
use std::path::PathBuf;
use std::sync::Arc;

/// Everything that a job needs to create, open, or remove an sstable.
#[derive(Clone)]
pub(crate) struct TableDir {
    pub disk: Arc<dyn Disk>,
    pub cache: Arc<TableCache>,
    pub path: PathBuf,
}

impl TableDir {
    pub fn new(disk: Arc<dyn Disk>, options: &EngineOptions) -> Self {
        let blocks = BlockCache::with_pages(options.cache_bytes, options.cache_pages);
        let cache = TableCache::new(Arc::clone(&disk), blocks, options.max_open_tables);
        Self { disk, cache, path: options.dir.clone() }
    }

    pub fn file(&self, number: u64) -> PathBuf {
        self.path.join(table_file_name(number))
    }

    /// The sstable that `meta` describes. Its first read opens the file.
    pub fn sstable(&self, meta: &TableMeta) -> Arc<LiveTable> {
        Arc::new(LiveTable::new(&self.cache, &self.path, meta))
    }
}
