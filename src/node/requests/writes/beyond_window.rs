//! [`BeyondWindow`]: the writes that do not fit in the [window](super::window) yet.
//!
//! Connections take turns by bytes, as in start-time fair queueing. So one client's burst does not
//! delay the small writes of others. The writes of a connection keep their order.

use super::Pending;
use std::collections::BTreeMap;

/// A fair queue of writes. Its virtual time counts bytes.
#[derive(Default)]
pub(super) struct BeyondWindow {
    /// By start time, and then in the order of arrival.
    writes: BTreeMap<(u64, u64), Pending>,
    arrivals: u64,
    /// The end time of each connection's last write.
    ends: BTreeMap<u64, u64>,
    /// The start time of the last write that has left.
    time: u64,
    bytes: usize,
}

impl BeyondWindow {
    pub fn is_empty(&self) -> bool {
        self.writes.is_empty()
    }

    pub const fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn batches(&self) -> impl Iterator<Item = &[u8]> {
        self.writes.values().map(|write| &write.batch[..])
    }

    pub fn push(&mut self, write: Pending) {
        let end = self.ends.entry(write.ticket.origin.conn).or_default();
        let start = self.time.max(*end);
        *end = start + write.batch.len() as u64;
        self.bytes += write.batch.len();
        self.arrivals += 1;
        self.writes.insert((start, self.arrivals), write);
    }

    /// The size of the next write.
    pub fn next_bytes(&self) -> Option<usize> {
        self.writes.first_key_value().map(|(_, write)| write.batch.len())
    }

    pub fn pop(&mut self) -> Option<Pending> {
        let ((start, _), write) = self.writes.pop_first()?;
        self.time = start;
        self.bytes -= write.batch.len();
        if self.writes.is_empty() {
            self.ends.clear();
        }
        Some(write)
    }

    pub fn connection_closed(&mut self, conn: u64) {
        self.ends.remove(&conn);
    }

    pub fn drop_cancelled(&mut self) {
        for (_, write) in self.writes.extract_if(.., |_, write| write.ticket.is_cancelled()) {
            self.bytes -= write.batch.len();
        }
    }
}
