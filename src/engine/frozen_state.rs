//! [`FrozenState`]: lets a job look up many keys in the frozen memtables and the sstables.
//!
//! It keeps its position in the last sstables. Lookups in key order thus read and decompress each
//! block once, and read ahead like a scan.

use crate::context::Context;
use crate::error::EngineError;
use crate::memtable::Memtable;
use crate::range_delete::RangeDeletes;
use crate::reads::{VersionedValue, candidates, find_in_memtables};
use crate::version::{LiveTable, Version};
use beachdb_base::internal_key::seek_trailer;
use beachdb_base::{KeyVersion, SequenceNumber};
use beachdb_sstable::{Fetch, Probe, TableIter};
use bytes::Bytes;
use std::collections::VecDeque;
use std::sync::Arc;

/// Each cursor keeps an sstable open, and holds a few of its blocks.
const MAX_CURSORS: usize = 4;

/// A view of one moment. Later flushes and compactions do not affect it.
pub(crate) struct FrozenState {
    cursors: Cursors,
    /// Newest first.
    memtables: Vec<Arc<Memtable>>,
    version: Arc<Version>,
    range_deletes: Arc<RangeDeletes>,
    oldest_readable: SequenceNumber,
    last_seq: SequenceNumber,
}

impl FrozenState {
    pub fn new(cx: &Context) -> Self {
        let newest_first = cx.memtables.frozen().iter().rev();
        Self {
            cursors: Cursors::default(),
            memtables: newest_first.map(|frozen| Arc::clone(&frozen.memtable)).collect(),
            version: Arc::clone(cx.versions.current()),
            range_deletes: Arc::clone(cx.range_deletes.all()),
            oldest_readable: cx.versions.durable().oldest_readable,
            last_seq: cx.frozen_seq(),
        }
    }

    /// The value of `key` at `seq`, as a copy that keeps no block in memory. Blocks on the disk.
    pub fn get(
        &mut self,
        key: &[u8],
        seq: SequenceNumber,
    ) -> Result<Option<VersionedValue>, EngineError> {
        let Self { oldest_readable, last_seq, .. } = *self;
        if seq < oldest_readable {
            return Err(EngineError::SnapshotTooOld { seq, oldest_readable });
        }
        if seq > last_seq {
            return Err(EngineError::SnapshotInFuture { seq, last_seq });
        }

        let visible = self.range_deletes.covering(key, seq)..=seq;
        let memtables = self.memtables.iter().map(Arc::as_ref);
        if let Some(found) =
            find_in_memtables(memtables, key, visible.clone(), Bytes::copy_from_slice)
        {
            return Ok(found);
        }

        let mut probe = Probe::of(key);
        let newest_first = candidates(&self.version, key, visible.clone());
        for live in newest_first.filter(|live| live.may_hold(&mut probe)) {
            let cursor = self.cursors.of(live)?;
            cursor.seek(key, seek_trailer(seq))?;
            if cursor.valid() && cursor.key().0 == key {
                cursor.load_value()?;
                return Ok(KeyVersion::decode(cursor.key().1, cursor.value())
                    .filter(|(version, _)| visible.contains(&version.modified))
                    .map(|(version, value)| (version, Bytes::copy_from_slice(value))));
            }
        }
        Ok(None)
    }
}

/// The iterators that were opened last, newest first.
#[derive(Default)]
struct Cursors(VecDeque<TableIter>);

impl Cursors {
    fn of(&mut self, live: &LiveTable) -> Result<&mut TableIter, EngineError> {
        if let Some(at) = self.0.iter().position(|it| it.table().number() == live.meta.number) {
            return Ok(&mut self.0[at]);
        }
        self.0.truncate(MAX_CURSORS - 1);
        self.0.push_front(live.open()?.iter_with(Fetch::Scan).lazy().without_caching_values());
        Ok(&mut self.0[0])
    }
}
