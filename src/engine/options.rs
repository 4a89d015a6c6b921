//! [`EngineOptions`]: the directory, the sizes, and the sstable format of an engine.

use super::CompactionOptions;
use beachdb_base::SequenceNumber;
use beachdb_base::limits::{DEFAULT_CACHE_BYTES, DEFAULT_MEMTABLE_BYTES, MAX_OPEN_TABLES};
use beachdb_env::File;
use beachdb_sstable::builder::BLOCK_BYTES_RANGE;
use beachdb_sstable::filter::MAX_BITS_PER_KEY;
use beachdb_sstable::{BuildOptions, Compression, Pages, TableBuilder};
use std::path::PathBuf;
use std::sync::Arc;

/// How many bytes the manifest may grow beyond its initial state before a new file with one full
/// edit replaces it.
const MANIFEST_ROTATE_BYTES: u64 = 4 << 20;

/// Entries between two restart points of a data block. On average a get reads half of them, from
/// memory that is rarely in a processor cache. 16, as in other engines, would use 0.7 % less disk
/// space.
const RESTART_INTERVAL: usize = 8;

/// Options of an engine. The defaults are those of the daemon, except that it compresses.
#[derive(Clone, Debug)]
pub struct EngineOptions {
    /// The directory, which is created if it does not exist. The owner holds its lock.
    pub dir: PathBuf,
    /// The memory size at which the active memtable is frozen and flushed. Values below 64 KiB are
    /// not useful.
    pub memtable_bytes: usize,
    /// Size of an sstable's data blocks, from 64 bytes to 1 MiB; other values are changed to the
    /// nearest of these.
    pub block_bytes: usize,
    /// Bits per key of an sstable's bloom filter, at most 64; 0 = no filter.
    pub bits_per_key: u32,
    /// Compression of the data blocks of new sstables. Existing sstables are readable with any
    /// value.
    pub compression: Compression,
    /// Capacity of the block cache, which includes the indexes and filters of open sstables.
    pub cache_bytes: u64,
    /// The memory pages of the block cache.
    pub cache_pages: Pages,
    /// The largest number of sstables that are open at the same time.
    pub max_open_tables: usize,
    /// After the manifest has grown by this many bytes, a new one replaces it.
    pub manifest_rotate_bytes: u64,
    /// Sizes of levels and sstables.
    pub compaction: CompactionOptions,
}

impl EngineOptions {
    /// The default options for an engine in `dir`.
    #[must_use]
    pub fn new(dir: impl Into<PathBuf>) -> Self {
        Self {
            dir: dir.into(),
            memtable_bytes: DEFAULT_MEMTABLE_BYTES,
            block_bytes: 4096,
            bits_per_key: 10,
            compression: Compression::None,
            cache_bytes: DEFAULT_CACHE_BYTES,
            cache_pages: Pages::Small,
            max_open_tables: MAX_OPEN_TABLES,
            manifest_rotate_bytes: MANIFEST_ROTATE_BYTES,
            compaction: CompactionOptions::default(),
        }
    }
}

#[derive(Debug)]
pub(crate) struct TableFormat {
    pub options: BuildOptions,
    /// For dense sstables: the first number that their sequence indexes cover.
    indexed_from: Option<SequenceNumber>,
    /// Whether a dense sstable separates its superseded versions.
    pub has_sections: bool,
}

impl TableFormat {
    pub fn new(options: &EngineOptions, indexed_from: Option<SequenceNumber>) -> Self {
        let (least, most) = BLOCK_BYTES_RANGE.into_inner();
        let options = BuildOptions {
            block_bytes: options.block_bytes.clamp(least, most),
            bits_per_key: options.bits_per_key.min(MAX_BITS_PER_KEY),
            compression: options.compression,
            restart_interval: RESTART_INTERVAL,
        };
        Self { options, indexed_from, has_sections: false }
    }

    pub fn builder(&self, file: Arc<dyn File>) -> TableBuilder {
        let options = self.options.clone();
        match self.indexed_from {
            Some(from) if self.has_sections => TableBuilder::with_sections(file, options, from),
            Some(from) => TableBuilder::dense(file, options, from),
            None => TableBuilder::new(file, options),
        }
    }
}
