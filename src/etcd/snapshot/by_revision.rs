//! [`ByRevision`]: reads all keys of one revision in the order of their last changes.
//!
//! The node returns keys only in their own order. So a scan without values selects the oldest
//! unread keys that fit in memory, and point reads fetch their values. Each further *part* of the
//! keys needs another scan.

use crate::call::{Call, MemoryReservation};
use crate::range::{RangePage, Read, after};
use crate::{Code, Status};
use beachdb_base::SequenceNumber;
use beachdb_base::limits::MAX_TXN_READS;
use beachdb_base::txn::{Entry, OpResult, Txn, TxnOp};
use std::collections::BTreeSet;

/// The most memory for the keys of one part.
const PART_BYTES: usize = 128 << 20;
/// The approximate memory of a [`Place`] without its key.
const PLACE_BYTES: usize = 64;

/// The revision of a key's last change, and the key.
type Place = (SequenceNumber, Box<[u8]>);

/// The smallest places after `start` that fit in `max_bytes`.
#[derive(Default)]
struct Part {
    max_bytes: usize,
    start: Option<Place>,
    places: BTreeSet<Place>,
    bytes: usize,
    /// The smallest place that did not fit. The next part begins with it.
    end: Option<Place>,
}

impl Part {
    fn offer(&mut self, place: Place) {
        let is_early = self.start.as_ref().is_some_and(|start| place < *start);
        let is_late = self.end.as_ref().is_some_and(|end| place >= *end);
        if is_early || is_late {
            return;
        }

        self.bytes += PLACE_BYTES + place.1.len();
        self.places.insert(place);
        while self.bytes > self.max_bytes && self.places.len() > 1 {
            let last = self.places.pop_last().expect("there are several places");
            self.bytes -= PLACE_BYTES + last.1.len();
            self.end = Some(last);
        }
    }

    /// The empty part that follows this one, if keys remain.
    fn next(&mut self) -> Option<Self> {
        Some(Self { start: Some(self.end.take()?), max_bytes: self.max_bytes, ..Self::default() })
    }
}

pub(super) struct ByRevision<'a> {
    call: &'a Call,
    revision: SequenceNumber,
    part: Part,
    held: MemoryReservation,
}

impl<'a> ByRevision<'a> {
    pub fn new(call: &'a Call, revision: SequenceNumber) -> Self {
        let max_bytes = PART_BYTES.min(call.view().max_held_bytes / 2);
        let part = Part { max_bytes, end: Some(Place::default()), ..Part::default() };
        Self { call, revision, part, held: call.hold(0) }
    }

    /// Returns `None` after the last entry.
    pub async fn next_page(&mut self) -> Result<Option<Vec<Entry>>, Status> {
        while self.part.places.is_empty() {
            let Some(next) = self.part.next() else { return Ok(None) };
            self.part = next;
            self.fill_part().await?;
        }

        let places = self.part.places.iter().take(MAX_TXN_READS.min(self.call.view().max_txn_ops));
        let reads = places.map(|(_, key)| Read::all((key.to_vec(), None), self.revision).op());
        let mut entries = Vec::new();
        for result in self.read(reads.collect()).await? {
            // A full reply omits the remaining values.
            let Some(entry) = RangePage::of(Some(result))?.entries.pop() else { break };
            self.part.places.pop_first();
            entries.push(entry);
        }

        if entries.is_empty() {
            return Err(Status::own(Code::Internal, "two reads of one revision differ"));
        }
        Ok(Some(entries))
    }

    async fn fill_part(&mut self) -> Result<(), Status> {
        let all = Read::all((Vec::new(), Some(Vec::new())), self.revision);
        let mut scan = Read { keys_only: true, ..all };
        loop {
            let page = RangePage::of(self.read(vec![scan.clone().op()]).await?.pop())?;
            for entry in &page.entries {
                self.part.offer((entry.modified, entry.key[..].into()));
            }
            self.held = self.call.hold(self.part.bytes);

            match page.entries.last() {
                Some(last) if page.more => scan.keys.0 = after(last),
                _ => return Ok(()),
            }
        }
    }

    /// This node has applied the revision, so a stale read is exact.
    async fn read(&self, then_ops: Vec<TxnOp>) -> Result<Vec<OpResult>, Status> {
        let txn = Txn { then_ops, ..Txn::default() };
        loop {
            match self.call.commit(txn.clone(), true).await {
                Err(status) if [Status::TOO_MANY_REQUESTS, Status::TIMED_OUT].contains(&status) => {
                    self.call.sleep().await;
                }
                result => return Ok(result?.ops),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_have_each_key_once_and_in_order() {
        let place = |n: u8| (SequenceNumber(u64::from(n) * 7 % 31), vec![n; n.into()].into());
        let sorted: BTreeSet<Place> = (0..=255).map(place).collect();

        for max_bytes in [0, 1_000, 1 << 20] {
            let mut found = Vec::new();
            let mut next = Some(Part { max_bytes, ..Part::default() });
            while let Some(mut part) = next {
                (0..=255).for_each(|n| part.offer(place(n)));
                assert!(part.bytes <= max_bytes || part.places.len() == 1);
                next = part.next();
                found.extend(part.places);
            }
            assert!(found.iter().eq(&sorted), "{max_bytes} bytes");
        }
    }
}
