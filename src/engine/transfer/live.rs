//! [`LiveKeys`]: gives a backup without history the current version of each key and row.

use crate::EngineError;
use crate::context::Context;
use crate::manifest::version::Version;
use crate::memtable::Memtable;
use crate::range_delete::RangeDeletes;
use crate::read::scan::{self, ScanOptions};
use crate::transfer::snapshot::SnapshotBody;
use beachdb_base::backup::PART_BYTES;
use beachdb_base::batch::{RESERVED_KEY_END, RESERVED_KEY_PREFIX};
use beachdb_base::{LogIndex, SequenceNumber, Term};
use std::sync::Arc;

/// A view of one moment, and a position in its keys. Later flushes and compactions do not affect
/// it.
pub struct LiveKeys {
    applied: (LogIndex, Term),
    last_seq: SequenceNumber,
    /// Oldest first.
    frozen: Vec<Arc<Memtable>>,
    version: Arc<Version>,
    /// A stack of the ranges that are left, each with the range deletes that apply to it.
    ranges: Vec<(ScanOptions, Arc<RangeDeletes>)>,
}

impl LiveKeys {
    pub(crate) fn new(cx: &Context) -> Self {
        let range = |start: &[u8], end: Option<&[u8]>| ScanOptions {
            start: start.to_vec(),
            end: end.map(<[u8]>::to_vec),
            max_bytes: PART_BYTES,
            ..ScanOptions::default()
        };
        let deletes = cx.range_deletes.all();
        let frozen = cx.memtables.frozen();
        Self {
            applied: frozen.back().map_or(cx.versions.durable().applied, |newest| newest.applied),
            last_seq: cx.frozen_seq(),
            frozen: frozen.iter().map(|it| Arc::clone(&it.memtable)).collect(),
            version: Arc::clone(cx.versions.current()),
            ranges: vec![
                (range(RESERVED_KEY_END, None), Arc::clone(deletes)),
                // No range delete hides a row.
                (range(RESERVED_KEY_PREFIX, Some(RESERVED_KEY_END)), Arc::default()),
                (range(b"", Some(RESERVED_KEY_PREFIX)), Arc::clone(deletes)),
            ],
        }
    }

    /// The description of its state, without sstables.
    #[must_use]
    pub const fn description(&self) -> SnapshotBody {
        SnapshotBody {
            applied_index: self.applied.0,
            applied_term: self.applied.1,
            last_seq: self.last_seq,
            oldest_readable: self.last_seq,
            tables: Vec::new(),
            range_deletes: Vec::new(),
        }
    }

    /// The next [keys](beachdb_base::backup::LiveKey) in ascending order, or `None` after the last
    /// one. The result is empty if the slice has met only deleted keys. Blocks on the disk.
    pub fn next_slice(&mut self) -> Result<Option<Vec<u8>>, EngineError> {
        let Some((options, deletes)) = self.ranges.last_mut() else { return Ok(None) };
        let frozen = self.frozen.iter();
        let job = scan::prepare(frozen, &self.version, deletes, options, self.last_seq, None);
        let slice = job.scan(&Memtable::new())?.run_once()?;
        match slice.resume {
            Some(resume) => options.go_on(resume),
            None => drop(self.ranges.pop()),
        }

        let mut bytes = Vec::new();
        for entry in &slice.entries {
            entry.as_live().encode(&mut bytes);
        }
        Ok(Some(bytes))
    }
}
