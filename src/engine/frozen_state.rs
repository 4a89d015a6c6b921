//! [`FrozenState`]: lets a job look up many keys in the frozen memtables and the sstables.
//!
//! It keeps its position in the last sstables. Lookups in key order thus read and decompress each
//! block once.

use crate::context::Context;
use crate::error::EngineError;
use crate::lookups::Lookups;
use crate::memtable::Memtable;
use crate::range_delete::RangeDeletes;
use crate::reads::{VersionedValue, candidates, find_in_memtables};
use crate::version::{LiveTable, Version};
use beachdb_base::internal_key::seek_trailer;
use beachdb_base::{KeyVersion, SequenceNumber};
use beachdb_sstable::{Fetch, Probe, TableIter};
use bytes::Bytes;
use std::sync::Arc;

/// Each cursor keeps an sstable open, and holds a few of its blocks.
const MAX_CURSORS: usize = 8;

/// A view of one moment. Later flushes and compactions do not affect it.
pub(crate) struct FrozenState {
    cursors: Cursors,
    /// Newest first.
    memtables: Vec<Arc<Memtable>>,
    version: Arc<Version>,
    range_deletes: Arc<RangeDeletes>,
    lookups: Arc<Lookups>,
    oldest_readable: SequenceNumber,
    last_seq: SequenceNumber,
}

impl FrozenState {
    pub fn new(cx: &Context, lookups: &Arc<Lookups>) -> Self {
        let newest_first = cx.memtables.frozen().iter().rev();
        Self {
            cursors: Cursors::default(),
            memtables: newest_first.map(|frozen| Arc::clone(&frozen.memtable)).collect(),
            version: Arc::clone(cx.versions.current()),
            range_deletes: Arc::clone(cx.range_deletes.all()),
            lookups: Arc::clone(lookups),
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
        for live in candidates(&self.version, key, visible.clone()) {
            if !live.may_hold(&mut probe) {
                continue;
            }
            // The check above cannot use the filter of a closed sstable.
            let cursor = self.cursors.of(live)?;
            if !cursor.table().admits(&mut probe) {
                continue;
            }

            cursor.seek(key, seek_trailer(seq))?;
            if cursor.valid() && cursor.key().0 == key {
                self.lookups.note(&probe, true);
                cursor.load_value()?;
                return Ok(KeyVersion::decode(cursor.key().1, cursor.value())
                    .filter(|(version, _)| visible.contains(&version.modified))
                    .map(|(version, value)| (version, Bytes::copy_from_slice(value))));
            }
            probe.in_vain += 1;
        }
        self.lookups.note(&probe, false);
        Ok(None)
    }
}

/// The iterators that were used last, most recent first.
#[derive(Default)]
struct Cursors(Vec<TableIter>);

impl Cursors {
    fn of(&mut self, live: &LiveTable) -> Result<&mut TableIter, EngineError> {
        match self.0.iter().position(|it| it.table().number() == live.meta.number) {
            Some(at) => self.0[..=at].rotate_right(1),
            None => {
                self.0.truncate(MAX_CURSORS - 1);
                let cursor = live.open()?.iter_with(Fetch::Scan);
                self.0.insert(0, cursor.lazy().without_caching_values());
            }
        }
        Ok(&mut self.0[0])
    }
}
