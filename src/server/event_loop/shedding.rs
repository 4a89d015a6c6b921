//! Frees memory when all connections together hold too much. The cost of a connection is its memory
//! times its waiting time. The user with the highest total cost loses memory first, beginning with
//! the costliest connection.
//!
//! - Incomplete requests are limited by [`input_bytes`](beachdb_base::limits::RequestMemory). A
//!   large frame gets `BUSY`, and its other bytes are skipped. A short frame or a text line ends
//!   its connection.
//! - Unread replies are limited by [`output_bytes`](beachdb_base::limits::RequestMemory). The
//!   connection is closed.
//! - One HTTP/2 connection is allowed for each [`OUTPUT_PER_HTTP2`] of `output_bytes`. The user
//!   with the most connections loses the one that has been silent the longest.
//!
//! Each limit is checked once per turn, so a turn may exceed it by what the turn reads and answers.
//!
//! Many clients together may request more than the network takes. None of them is closed for that:
//! while the largest reply has no room beside the unsent ones, large results of reads are answered
//! `BUSY`. But a client that has left [`MUCH_FOR_LONG`] unread is closed before any other one is
//! refused. A user with less than half the unsent bytes of another user is never refused. The same
//! holds for a connection while the reserve has room.

use super::EventLoop;
use crate::clients::caller::UserName;
use crate::clients::client::{Client, ClientKey};
use crate::clients::connection::found_bytes;
use crate::event_loop::service::Service;
use crate::observation::counters::CloseReason;
use beachdb_base::Nanos;
use beachdb_base::limits::MAX_FRAME_BYTES;
use beachdb_proto::{Effect, ErrorCode, ErrorReply, Response};
use std::collections::BTreeMap;

/// An output cost that a reading client never reaches, in bytes times nanoseconds. It equals 1 MiB
/// for a second, or 32 MiB for 31 ms.
const MUCH_FOR_LONG: u64 = (1 << 20) * 1_000_000_000;
/// The result of a read counts as large from this many bytes.
const LARGE: usize = 64 << 10;
/// The buffers of an HTTP/2 connection take up to twice this much, even if it is idle.
const OUTPUT_PER_HTTP2: usize = 20 << 10;
/// A connection without a login counts as this many. It cannot count as more than all others,
/// because every new connection begins without a login.
const NO_LOGIN_WEIGHT: u64 = 8;

/// A turn in which large replies have no room, although the slowest readers were closed.
pub(super) struct Crowding {
    at: Nanos,
    /// The memory of each user's unsent replies.
    by_user: BTreeMap<UserName, u64>,
    /// The most memory of one connection's unsent replies.
    heaviest_connection: usize,
}

impl<S: Service> EventLoop<S> {
    /// Skips half-received frames until there is room for others.
    pub(super) fn shed_input(&mut self, now: Nanos) {
        let most = self.settings.memory.input_bytes;
        if self.clients.input_bytes() <= most {
            return;
        }
        for key in self.clients.costliest(|connection| connection.input_cost(now)) {
            if self.clients.input_bytes() <= most {
                return;
            }
            let retry_after_ms = self.input_rate.retry_after_ms(0, self.clients.input_bytes());
            let connection = &mut self.clients[key].connection;
            if connection.skip_partial_frame(now, retry_after_ms) || connection.refuse_partial(now)
            {
                self.counters.skipped_frames += 1;
                self.clients.note_output(key);
            }
        }
    }

    /// Closes HTTP/2 connections if their buffers need too much memory.
    pub(super) fn shed_http2(&mut self, now: Nanos) {
        let most = self.settings.memory.output_bytes / OUTPUT_PER_HTTP2;
        if self.http2_bound <= most {
            return;
        }
        let counts =
            self.clients.sum_by_user(|connection| connection.http2_silence(now).is_some().into());
        let rank = |(key, client): (ClientKey, &Client)| {
            let weight = if client.caller.user.is_none() { NO_LOGIN_WEIGHT } else { 1 };
            Some((counts[&client.caller.user] * weight, client.connection.http2_silence(now)?, key))
        };
        let mut ranked: Vec<_> = self.clients.iter().filter_map(rank).collect();
        ranked.sort_unstable();
        self.http2_bound = ranked.len().min(most);
        let message = "the server has no memory for more HTTP/2 connections";
        let error = ErrorReply::new(ErrorCode::TooManyConnections, Effect::NotApplied, message);
        for (.., key) in ranked.into_iter().skip(most) {
            let Client { connection, caller, .. } = &mut self.clients[key];
            log::warn!(
                "clients: closed an HTTP/2 connection, raise request-memory to allow more client={} limit={most}",
                caller.address
            );
            connection.refuse(now, &error);
            self.counters.refused += 1;
            self.clients.note_output(key);
        }
    }

    /// Closes connections until there is room for the replies to others.
    pub(super) fn shed_output(&mut self, now: Nanos) {
        self.close_costliest(now, self.settings.memory.output_bytes, 0);
    }

    /// Whether there is room for a reply to this connection. It may close slow readers to make
    /// room.
    pub(super) fn finds_room_for(
        &mut self,
        now: Nanos,
        key: ClientKey,
        response: &Response,
    ) -> bool {
        let most = self.settings.memory.output_bytes - MAX_FRAME_BYTES;
        if self.clients.output_bytes() <= most || found_bytes(response) < LARGE {
            return true;
        }
        // If no connection could be closed, they are not searched again in the same turn.
        if self.crowding.as_ref().is_none_or(|crowding| crowding.at != now) {
            self.close_costliest(now, most, MUCH_FOR_LONG);
            let by_user =
                self.clients.sum_by_user(|connection| connection.output().held_bytes() as u64);
            let unsent =
                self.clients.values().map(|client| client.connection.output().held_bytes());
            let crowding =
                Crowding { at: now, by_user, heaviest_connection: unsent.max().unwrap_or(0) };
            self.crowding = (self.clients.output_bytes() > most).then_some(crowding);
        }
        let (Some(Crowding { by_user, heaviest_connection, .. }), Some(client)) =
            (&mut self.crowding, self.clients.get(key))
        else {
            return true;
        };
        let heaviest = by_user.values().copied().max().unwrap_or_default();
        let own = by_user.entry(client.caller.user.clone()).or_default();
        let bytes = found_bytes(response);
        let with_reply = *own + bytes as u64;
        if 2 * with_reply >= heaviest {
            let is_light =
                2 * (client.connection.output().held_bytes() + bytes) < *heaviest_connection;
            return is_light
                && self.clients.output_bytes() + bytes <= self.settings.memory.output_bytes;
        }
        // A light user takes the room that is kept for the largest reply. Connections are closed
        // only if that is used up, too.
        *own = with_reply;
        self.shed_output(now);
        true
    }

    /// Closes connections until no more than `most` bytes are unsent, but none that costs less than
    /// `least`.
    fn close_costliest(&mut self, now: Nanos, most: usize, least: u64) {
        if self.clients.output_bytes() <= most {
            return;
        }
        for key in self.clients.costliest(|connection| connection.output_cost(now)) {
            if self.clients.output_bytes() > most
                && self.clients[key].connection.output_cost(now) >= least
            {
                self.close_slow_reader(now, key);
            }
        }
    }

    /// Closes a connection whose client does not take its replies.
    pub(super) fn close_slow_reader(&mut self, now: Nanos, key: ClientKey) {
        let Client { connection, caller, .. } = &self.clients[key];
        log::info!(
            "clients: closed a slow reader connection={} unsent_bytes={} client={} user={}",
            key.number(),
            connection.output().len(),
            caller.address,
            caller.user.as_deref().unwrap_or("\"no login\"")
        );
        self.close(now, key, CloseReason::SlowReader);
    }
}
