//! Frees memory when all connections together hold too much, from the connection that has held the most for the longest. No other
//! one is refused for it.
//!
//! | what | bound | what goes |
//! |---|---|---|
//! | half-received requests | [`RequestMemory::input_bytes`](beachdb_base::limits::RequestMemory::input_bytes) | the frame: it is answered `BUSY`, and the rest of it is skipped. With a short one or a line of text, the connection |
//! | replies that clients do not take | [`RequestMemory::output_bytes`](beachdb_base::limits::RequestMemory::output_bytes) | the connection |
//!
//! Both are looked at once a turn, so a turn may exceed them by what it reads and answers.
//!
//! Many clients together may request more than the network takes. None of them is closed for that: while the largest reply has no
//! room beside the unsent ones, large results of reads are answered `BUSY`. But a client that has left [`MUCH_FOR_LONG`] unread is
//! closed before any other one is refused.

use super::EventLoop;
use crate::connection::Connection;
use crate::counters::CloseReason;
use crate::link::LinkKey;
use crate::service::Service;
use beachdb_base::Nanos;
use beachdb_base::change::Change;
use beachdb_base::limits::MAX_FRAME_BYTES;
use beachdb_proto::Response;

/// What a client that reads does not leave, in bytes times nanoseconds: a MiB for a second, or 32 MiB for 31 ms.
const MUCH_FOR_LONG: u64 = (1 << 20) * 1_000_000_000;
/// What a read has found is large from so many bytes on.
const LARGE: usize = 64 << 10;

impl<S: Service> EventLoop<S> {
    /// Skips half-received frames until there is room for others.
    pub(super) fn shed_input(&mut self, now: Nanos) {
        let most = self.settings.memory.input_bytes;
        if self.held_bytes <= most {
            return;
        }
        for key in self.dearest(|connection| connection.input_cost(now)) {
            if self.held_bytes <= most {
                return;
            }
            let retry_after_ms = self.input_rate.retry_after_ms(0, self.held_bytes);
            let connection = &mut self.links[key].connection;
            let (held, unsent) = (connection.held_bytes(), connection.output().len());
            if connection.skip_partial_frame(now, retry_after_ms) || connection.refuse_partial(now)
            {
                self.held_bytes -= held;
                self.unsent_bytes += connection.output().len() - unsent;
                self.counters.skipped_frames += 1;
                self.mark_dirty(key);
            }
        }
    }

    /// Closes connections until there is room for the replies to others.
    pub(super) fn shed_output(&mut self, now: Nanos) {
        self.close_dearest(now, self.settings.memory.output_bytes, 0);
    }

    /// Whether there is room for this reply, if need be after those were closed that have left much for long.
    pub(super) fn finds_room_for(&mut self, now: Nanos, response: &Response) -> bool {
        let most = self.settings.memory.output_bytes - MAX_FRAME_BYTES;
        if self.unsent_bytes <= most || found_bytes(response) < LARGE {
            return true;
        }
        // If no connection could be closed, they are not searched again in the same turn.
        if self.crowded_at != Some(now) {
            self.close_dearest(now, most, MUCH_FOR_LONG);
            self.crowded_at = (self.unsent_bytes > most).then_some(now);
        }
        self.unsent_bytes <= most
    }

    /// Closes connections until no more than `most` bytes are unsent, but none that costs less than `least`.
    fn close_dearest(&mut self, now: Nanos, most: usize, least: u64) {
        if self.unsent_bytes <= most {
            return;
        }
        for key in self.dearest(|connection| connection.output_cost(now)) {
            let cost = self.links[key].connection.output_cost(now);
            if self.unsent_bytes <= most || cost < least {
                return;
            }
            self.close_slow_reader(now, key);
        }
    }

    /// All connections, the one with the highest cost first.
    fn dearest(&self, cost: impl Fn(&Connection) -> u64) -> Vec<LinkKey> {
        let costs = self.links.iter().map(|(key, link)| (cost(&link.connection), key));
        let mut costs: Vec<(u64, LinkKey)> = costs.collect();
        costs.sort_unstable();
        costs.into_iter().rev().map(|(_, key)| key).collect()
    }

    /// Closes a connection whose client does not take its replies.
    pub(super) fn close_slow_reader(&mut self, now: Nanos, key: LinkKey) {
        let unsent = self.links[key].connection.output().len();
        log::info!(
            "clients: closed a slow reader connection={} unsent_bytes={unsent}",
            key.number()
        );
        self.close(now, key, CloseReason::SlowReader);
    }
}

/// Bytes of the keys and values in the answer to a read.
fn found_bytes(response: &Response) -> usize {
    match response {
        Response::Value { value, .. } => value.len(),
        Response::Values(reply) => {
            reply.values.iter().flatten().map(|(_, value)| value.len()).sum()
        }
        Response::Scan(page) => {
            page.entries.iter().map(|entry| entry.key.len() + entry.value.len()).sum()
        }
        Response::Changes { changes, .. } => changes.changes.iter().map(Change::size).sum(),
        Response::Leases(reply) => reply.bytes(),
        Response::Stale { answer, .. } => found_bytes(answer),
        _ => 0,
    }
}
