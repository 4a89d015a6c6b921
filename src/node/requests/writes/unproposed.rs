//! [`Unproposed`]: the writes that are admitted and not proposed yet.

use super::Pending;
use crate::requests::table::Ticket;
use beachdb_base::batch::BatchRef;
use bytes::{Bytes, BytesMut};
use std::collections::VecDeque;
use std::ops::Range;

/// The writes of this turn, and the held ones of earlier turns, in the order of admission.
///
/// The throttle may hold tens of thousands, and release a few in each turn. So a write keeps its
/// position among all bytes since the start, and the later ones are neither moved nor counted
/// again.
#[derive(Debug, Default)]
pub(super) struct Unproposed {
    /// Each range lies within `bytes`, and they ascend.
    writes: VecDeque<(Ticket, Range<usize>)>,
    /// The batches in one allocation, which the log's entries then share.
    bytes: BytesMut,
    /// The position of the first of `bytes`.
    start: usize,
}

impl Unproposed {
    /// Adds an admitted write to this turn's group. The batch is copied, once.
    pub fn add(&mut self, ticket: Ticket, batch: BatchRef<'_>) {
        let start = self.start + self.bytes.len();
        self.bytes.extend_from_slice(batch.as_bytes());
        self.writes.push_back((ticket, start..start + batch.as_bytes().len()));
    }

    /// Takes out all writes, with their batches.
    pub fn take_pending(&mut self) -> impl Iterator<Item = Pending> {
        self.take_first(self.len()).0
    }

    /// Puts writes before those of this turn.
    pub fn put_first(&mut self, earlier: impl IntoIterator<Item = Pending>) {
        let later: Vec<Pending> = self.take_pending().collect();
        for Pending { ticket, batch } in earlier.into_iter().chain(later) {
            self.add(ticket, BatchRef::of_valid(&batch));
        }
    }

    pub fn drop_cancelled(&mut self) {
        self.writes.retain(|(ticket, _)| !ticket.is_cancelled());
        if self.writes.is_empty() {
            self.bytes.clear();
        }
    }

    /// Whether writes of this turn, or held ones, wait to be proposed.
    pub fn has_writes(&self) -> bool {
        !self.writes.is_empty()
    }

    /// The bytes of the writes. Expired ones may still count until the last write has left.
    pub fn bytes(&self) -> usize {
        self.bytes.len()
    }

    /// The batches, in order.
    pub fn batches(&self) -> impl Iterator<Item = &[u8]> {
        self.writes.iter().map(|(_, at)| &self.bytes[at.start - self.start..at.end - self.start])
    }

    /// The bytes of each, in order.
    pub fn sizes(&self) -> impl Iterator<Item = usize> {
        self.writes.iter().map(|(_, range)| range.len())
    }

    /// Takes the bytes of the first `count` writes of this turn out.
    fn split_bytes(&mut self, count: usize) -> Bytes {
        if count == self.writes.len() {
            let bytes = self.bytes.split().freeze();
            self.start += bytes.len();
            // The next turn is probably as large, so its buffer need not grow write by write.
            self.bytes.reserve(bytes.len());
            return bytes;
        }
        let end = self.writes[count].1.start;
        let bytes = self.bytes.split_to(end - self.start).freeze();
        self.start = end;
        // The log shares this memory now, so a write that does not fit would copy all the others.
        // The reserve keeps that from happening for each write.
        let left = self.bytes.len();
        let capacity = self.bytes.capacity();
        if capacity - left < left / 2 {
            self.bytes.reserve(left);
        }
        bytes
    }

    pub fn len(&self) -> usize {
        self.writes.len()
    }

    /// Takes out the first `count` writes. Also returns the size of the memory that they share.
    pub fn take_first(&mut self, count: usize) -> (impl Iterator<Item = Pending>, usize) {
        let start = self.start;
        let bytes = self.split_bytes(count);
        let shared = bytes.len();
        let writes = self.writes.drain(..count).map(move |(ticket, place)| Pending {
            ticket,
            batch: bytes.slice(place.start - start..place.end - start),
        });
        (writes, shared)
    }
}
