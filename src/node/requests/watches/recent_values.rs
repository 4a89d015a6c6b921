//! [`RecentValues`]: the values before recent changes, which the watches of a range share.
//!
//! Values are kept in two generations. A new generation replaces the older one when the newer one
//! is full or old, so no value needs its own age.
//!
//! Invariants:
//! - A value was committed, so it never becomes wrong.
//! - A value stays until [`GENERATION_BYTES`] of others were added, or for [`GENERATION_NS`]. The
//!   result of one job is smaller, so the first watch that has waited for it finds its values.

use beachdb_base::{Nanos, SequenceNumber};
use beachdb_engine::VersionedValue;
use beachdb_store::kv::ReadFault;
use bytes::Bytes;
use std::collections::BTreeMap;

/// A longer value fits in no reply.
pub(super) const MAX_VALUE_BYTES: usize = 1 << 20;
const GENERATION_BYTES: usize = 4 * MAX_VALUE_BYTES;
const GENERATION_NS: u64 = 1_000_000_000;
/// What a value counts in addition to its bytes and its key.
const ENTRY_BYTES: usize = 192;

/// A change, by its sequence number and its key.
pub(super) type ChangeId = (SequenceNumber, Bytes);

/// The result of the lookup for one change.
#[derive(Clone, Debug)]
pub(super) enum Outcome {
    /// `None`: the key had no value.
    Value(Option<VersionedValue>),
    /// The value is too long, or older than the history.
    Unavailable,
    Failed(ReadFault),
}

impl From<Result<Option<VersionedValue>, ReadFault>> for Outcome {
    fn from(read: Result<Option<VersionedValue>, ReadFault>) -> Self {
        match read {
            Ok(Some((_, value))) if value.len() > MAX_VALUE_BYTES => Self::Unavailable,
            Ok(value) => Self::Value(value),
            Err(ReadFault::SnapshotTooOld { .. }) => Self::Unavailable,
            Err(fault) => Self::Failed(fault),
        }
    }
}

/// The results of recent lookups.
#[derive(Debug, Default)]
pub(super) struct RecentValues {
    newer: BTreeMap<ChangeId, Outcome>,
    older: BTreeMap<ChangeId, Outcome>,
    newer_bytes: usize,
    /// When [`RecentValues::forget_old`] first saw the present generations.
    since: Option<Nanos>,
}

impl RecentValues {
    pub fn get(&self, id: &ChangeId) -> Option<&Outcome> {
        self.newer.get(id).or_else(|| self.older.get(id))
    }

    pub fn add(&mut self, id: ChangeId, outcome: Outcome) {
        if self.newer_bytes >= GENERATION_BYTES {
            self.begin_generation();
        }
        self.newer_bytes += ENTRY_BYTES + id.1.len();
        if let Outcome::Value(Some((_, value))) = &outcome {
            self.newer_bytes += value.len();
        }
        self.newer.insert(id, outcome);
    }

    pub fn forget_old(&mut self, now: Nanos) {
        if now.since(*self.since.get_or_insert(now)) >= GENERATION_NS {
            self.begin_generation();
        }
    }

    fn begin_generation(&mut self) {
        self.older = std::mem::take(&mut self.newer);
        self.newer_bytes = 0;
        self.since = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use beachdb_base::KeyVersion;

    fn id(seq: u64) -> ChangeId {
        (SequenceNumber(seq), Bytes::from_static(b"key"))
    }

    fn value(len: usize) -> Outcome {
        Ok(Some((KeyVersion::first(SequenceNumber(1)), vec![0; len].into()))).into()
    }

    #[test]
    fn memory_is_bounded() {
        let mut recent = RecentValues::default();
        (1..=9).for_each(|seq| recent.add(id(seq), value(MAX_VALUE_BYTES)));
        let kept = (1..=9).filter(|seq| recent.get(&id(*seq)).is_some());
        assert_eq!(Vec::from_iter(kept), [5, 6, 7, 8, 9]);
        assert!(matches!(value(MAX_VALUE_BYTES + 1), Outcome::Unavailable));
    }

    #[test]
    fn value_outlasts_one_generation() {
        let mut recent = RecentValues::default();
        recent.add(id(1), value(1));
        let is_kept = [0, 1, 1, 2].map(|generations| {
            recent.forget_old(Nanos(generations * GENERATION_NS));
            recent.get(&id(1)).is_some()
        });
        assert_eq!(is_kept, [true, true, true, false]);
    }
}
