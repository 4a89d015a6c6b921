//! [`Sizes`]: the sizes of [`DbOptions`], after their defaults were fitted to the disk.

use super::{DbOptions, ENGINE_DIR, LOG_DIR};
use beachdb_base::limits::MAX_SEGMENT_BYTES;
use beachdb_env::Disk;
use std::path::Path;

/// By default, a memtable or an sstable takes at most the disk's size divided by this.
const TABLE_SHARE: u64 = 32;
/// The same for a log segment, which writes without a sync make four times longer.
const SEGMENT_SHARE: u64 = 128;
/// The same for the reserve, unless the program's own sizes need more.
const RESERVE_SHARE: u64 = 8;
/// No default shrinks below this size.
const MIN_BYTES: u64 = 64 << 10;
/// The largest reserve for a memtable or an sstable, whatever their configured size. With a larger
/// one, a disk that never has that much free space would refuse all puts.
const MAX_RESERVED_BYTES: u64 = 4 << 30;

pub(super) struct Sizes {
    pub memtable: u64,
    pub table: u64,
    pub segment: u64,
    pub reserve: u64,
}

impl Sizes {
    /// The sizes for the database at `path`. A size that the program has changed stays as it is.
    pub fn fit(options: &DbOptions, disk: &dyn Disk, path: &Path) -> Self {
        let disk_bytes = disk_bytes(disk, path).unwrap_or(u64::MAX);
        let (given, default) = (Self::given(options), Self::given(&DbOptions::default()));
        let fit = |given: u64, default: u64, share: u64| {
            if given == default { (disk_bytes / share).clamp(MIN_BYTES, default) } else { given }
        };
        let fitted = Self::new(
            fit(given.memtable, default.memtable, TABLE_SHARE),
            fit(given.table, default.table, TABLE_SHARE),
            fit(given.segment, default.segment, SEGMENT_SHARE),
        );

        // The reserve shrinks less than its parts, because one batch may exceed a small memtable.
        let wanted = (disk_bytes / RESERVE_SHARE).clamp(fitted.reserve, given.reserve);
        Self { reserve: options.reserve_bytes.unwrap_or(wanted.min(disk_bytes / 2)), ..fitted }
    }

    fn given(options: &DbOptions) -> Self {
        let segment = options.segment_bytes.min(MAX_SEGMENT_BYTES);
        Self::new(options.memtable_bytes as u64, options.compaction.table_bytes, segment)
    }

    fn new(memtable: u64, table: u64, segment: u64) -> Self {
        let reserve = segment + memtable.min(MAX_RESERVED_BYTES) + table.min(MAX_RESERVED_BYTES);
        Self { memtable, table, segment, reserve }
    }
}

/// The size of the disk. If the disk reports none, it is the free space plus the database's files.
fn disk_bytes(disk: &dyn Disk, path: &Path) -> Option<u64> {
    if let Some(total @ 1..) = disk.total_bytes(path).ok()? {
        return Some(total);
    }
    let dirs = [ENGINE_DIR, LOG_DIR].map(|dir| disk.list(&path.join(dir)).unwrap_or_default());
    let used = dirs.iter().flatten().map(|file| file.len).sum();
    Some(disk.free_bytes(path).ok()?.saturating_add(used))
}
