//! [`FrozenState`]: lets a job look up any key in the frozen memtables and the sstables.

use crate::context::Context;
use crate::error::EngineError;
use crate::manifest::version::Version;
use crate::memtable::Memtable;
use crate::range_delete::RangeDeletes;
use crate::read::lookups::Lookups;
use crate::read::{GetVersioned, VersionedValue, find_in_memtables, find_in_sstables};
use beachdb_base::SequenceNumber;
use beachdb_sstable::Wanted;
use bytes::Bytes;
use std::sync::Arc;

/// A view of one moment. Later flushes and compactions do not affect it.
pub(crate) struct FrozenState {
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
            memtables: newest_first.map(|frozen| Arc::clone(&frozen.memtable)).collect(),
            version: Arc::clone(cx.versions.current()),
            range_deletes: Arc::clone(cx.range_deletes.all()),
            lookups: Arc::clone(lookups),
            oldest_readable: cx.versions.durable().oldest_readable,
            last_seq: cx.frozen_seq(),
        }
    }

    /// The value of `key` at `seq`. Blocks on the disk.
    pub fn get(
        &self,
        key: &[u8],
        seq: SequenceNumber,
    ) -> Result<Option<VersionedValue>, EngineError> {
        super::check_readable(seq, self.oldest_readable, self.last_seq)?;

        let visible = self.range_deletes.covering(key, seq)..=seq;
        let memtables = self.memtables.iter().map(Arc::as_ref);
        if let Some(found) =
            find_in_memtables(memtables, key, visible.clone(), Bytes::copy_from_slice)
        {
            return Ok(found);
        }
        match find_in_sstables(&self.version, &self.lookups, key, visible, Wanted::Value)? {
            GetVersioned::Ready(found) => Ok(found),
            GetVersioned::NeedsDisk(job) => job.run_superseded(),
        }
    }
}
