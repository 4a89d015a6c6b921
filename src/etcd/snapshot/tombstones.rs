//! [`Tombstones`]: the keys that the revision of a snapshot has deleted.
//!
//! etcd keeps them after a compaction at this revision, because a watch may still begin there.
//! A deleted range is read at the revision before. Its first page stays in memory. If that page is
//! full, the node pins the earlier revision, too, and [renews](super::pinned) both pins together.

use super::pinned::PinnedKeys;
use crate::Status;
use crate::ask::Ask;
use crate::call::{Call, MemoryReservation, unexpected};
use crate::range::FIRST_CHANGE;
use crate::range::{Read, Scan, after, bound};
use beachdb_base::SequenceNumber;
use beachdb_base::change::{Change, ChangeKind};
use beachdb_base::limits::MAX_SCAN_BYTES;
use beachdb_proto::Response;
use bytes::Bytes;
use std::rc::Rc;

pub(super) struct Tombstones {
    keys: Vec<Bytes>,
    /// The reads of the deleted keys that are not in memory.
    rest: Vec<Read>,
    held: MemoryReservation,
}

impl Tombstones {
    pub fn none(call: &Call) -> Self {
        Self { keys: Vec::new(), rest: Vec::new(), held: call.hold(0) }
    }

    /// Fails with [`Status::COMPACTED`] if the node's history begins after the revision.
    pub async fn read(call: &Call, revision: SequenceNumber) -> Result<Self, Status> {
        let mut all = Self::none(call);
        if revision < FIRST_CHANGE {
            return Ok(all);
        }

        // A revision changes each key only once, so no deleted range contains one of its puts.
        let mut ranges = Vec::new();
        for Change { key, kind, .. } in changes_of(call, revision).await? {
            match kind {
                ChangeKind::Put { .. } => {}
                ChangeKind::Delete => all.keep(&key),
                ChangeKind::DeleteRange { end } => ranges.push((bound(&key), bound(&end))),
            }
        }

        for (start, end) in ranges {
            let end = end.unwrap_or_default();
            if let Some(start) = start.filter(|start| end.is_empty() || *start < end) {
                let read = Read::before((start, Some(end)), revision);
                all.add_range(call, Read { keys_only: true, ..read }).await?;
            }
        }
        Ok(all)
    }

    /// Copies the key, because a slice would keep the values of its reply alive.
    fn keep(&mut self, key: &[u8]) {
        self.held.add(size_of::<Bytes>() + key.len());
        self.keys.push(Bytes::copy_from_slice(key));
    }

    async fn add_range(&mut self, call: &Call, mut read: Read) -> Result<(), Status> {
        if self.memory_bytes() < MAX_SCAN_BYTES {
            let (page, _) = read.page(call, true).await?;
            page.entries.iter().for_each(|entry| self.keep(&entry.key));
            let Some(last) = page.entries.last().filter(|_| page.more) else { return Ok(()) };
            read.keys.0 = after(last);
        }
        self.rest.push(read);
        Ok(())
    }

    pub fn memory_bytes(&mut self) -> usize {
        self.held.add(0)
    }

    /// Visits the deleted keys, each time in the same order.
    pub async fn scan(
        &self,
        pinned: &PinnedKeys<'_>,
        mut visit: impl AsyncFnMut(Bytes),
    ) -> Result<(), Status> {
        for key in &self.keys {
            visit(key.clone()).await;
        }
        for read in &self.rest {
            let mut scan = Scan::new([read.clone()]);
            while let Some(page) = pinned.next_page(&mut scan).await? {
                for entry in page {
                    visit(entry.key).await;
                }
            }
        }
        Ok(())
    }
}

async fn changes_of(call: &Call, revision: SequenceNumber) -> Result<Vec<Change>, Status> {
    let ask = Ask::first_change(Rc::default(), revision, 0);
    let Response::Changes { changes, .. } = call.ask(ask).await? else { return Err(unexpected()) };
    Ok(changes.changes.into_iter().filter(|change| change.seq == revision).collect())
}
