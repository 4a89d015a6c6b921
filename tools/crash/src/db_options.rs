//! The options with which the embedded database is written and audited.

use beachdb_engine::db::DbOptions;
use beachdb_env::{Disk, Env, os};
use std::sync::Arc;

/// The size of a log segment.
pub(super) const SEGMENT_BYTES: u64 = 1 << 20;

/// Small, so that a few hundred writes flush and fill segments.
pub(super) fn options(disk: Arc<dyn Disk>) -> DbOptions {
    DbOptions {
        env: Some(Env { disk, ..os::env() }),
        memtable_bytes: 512 << 10,
        segment_bytes: SEGMENT_BYTES,
        ..DbOptions::default()
    }
}
