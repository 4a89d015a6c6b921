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

use super::client_table::Clients;
use super::context::Context;
use crate::clients::caller::UserName;
use crate::clients::client::{Client, ClientKey};
use crate::clients::connection::found_bytes;
use beachdb_base::Nanos;
use beachdb_base::limits::MAX_FRAME_BYTES;
use beachdb_node::ServiceRate;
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
struct Crowding {
    at: Nanos,
    /// The memory of each user's unsent replies.
    by_user: BTreeMap<UserName, u64>,
    /// The most memory of one connection's unsent replies.
    heaviest_connection: usize,
}

/// Enforces the memory limits of all connections together.
#[derive(Default)]
pub(super) struct Shedder {
    /// An upper bound on the number of HTTP/2 connections. They are counted only if it exceeds the
    /// limit.
    http2_bound: usize,
    /// The last turn in which there was no room for a large reply.
    crowding: Option<Crowding>,
    /// How fast clients send the rest of half-received requests.
    input_rate: ServiceRate,
}

impl Shedder {
    /// A connection has read this many bytes.
    pub fn note_input(&mut self, bytes: usize) {
        self.input_rate.served(bytes);
    }

    /// A connection has begun to use HTTP/2.
    pub const fn note_http2(&mut self) {
        self.http2_bound += 1;
    }

    pub fn end_turn(&mut self, now: Nanos, clients: &Clients) {
        self.input_rate.turn(now, clients.input_bytes() > 0);
    }

    /// Skips half-received frames until there is room for others.
    pub fn shed_input(&self, cx: &mut Context, clients: &mut Clients) {
        let most = cx.limits.memory.input_bytes;
        if clients.input_bytes() <= most || beachdb_base::planted!(InputIsUnbounded) {
            return;
        }

        let now = cx.now;
        for key in clients.costliest(|connection| connection.input_cost(now)) {
            if clients.input_bytes() <= most {
                return;
            }
            let retry_after_ms = self.input_rate.retry_after_ms(0, clients.input_bytes());
            let connection = &mut clients[key].connection;
            if connection.skip_partial_frame(now, retry_after_ms) || connection.refuse_partial(now)
            {
                cx.counters.skipped_frames += 1;
                clients.note_output(key);
            }
        }
    }

    /// Closes HTTP/2 connections if their buffers need too much memory.
    pub fn shed_http2(&mut self, cx: &mut Context, clients: &mut Clients) {
        let most = cx.limits.memory.output_bytes / OUTPUT_PER_HTTP2;
        if self.http2_bound <= most {
            return;
        }

        let now = cx.now;
        let counts =
            clients.sum_by_user(|connection| connection.http2_silence(now).is_some().into());
        let rank = |(key, client): (ClientKey, &Client)| {
            let weight = if client.caller.user.is_none() { NO_LOGIN_WEIGHT } else { 1 };
            Some((counts[&client.caller.user] * weight, client.connection.http2_silence(now)?, key))
        };
        let mut ranked: Vec<_> = clients.iter().filter_map(rank).collect();
        ranked.sort_unstable();
        self.http2_bound = ranked.len().min(most);

        let message = "the server has no memory for more HTTP/2 connections";
        let error = ErrorReply::new(ErrorCode::TooManyConnections, Effect::NotApplied, message);
        for (.., key) in ranked.into_iter().skip(most) {
            let Client { connection, caller, .. } = &mut clients[key];
            log::warn!(
                "clients: closed an HTTP/2 connection, raise request-memory to allow more client={} limit={most}",
                caller.address
            );
            connection.refuse(now, &error);
            cx.counters.refused += 1;
            clients.note_output(key);
        }
    }

    /// Whether there is room for a reply to this connection. It may close slow readers to make
    /// room.
    #[inline]
    pub fn finds_room_for(
        &mut self,
        cx: &mut Context,
        clients: &mut Clients,
        key: ClientKey,
        response: &Response,
    ) -> bool {
        let most = cx.limits.memory.output_bytes - MAX_FRAME_BYTES;
        if clients.output_bytes() <= most
            || found_bytes(response) < LARGE
            || beachdb_base::planted!(OutputIsUnbounded)
        {
            return true;
        }

        // If no connection could be closed, they are not searched again in the same turn.
        if self.crowding.as_ref().is_none_or(|crowding| crowding.at != cx.now) {
            close_costliest(cx, clients, most, MUCH_FOR_LONG);
            let by_user = clients.sum_by_user(|connection| connection.output().held_bytes() as u64);
            let unsent = clients.values().map(|client| client.connection.output().held_bytes());
            let crowding =
                Crowding { at: cx.now, by_user, heaviest_connection: unsent.max().unwrap_or(0) };
            self.crowding = (clients.output_bytes() > most).then_some(crowding);
        }

        let (Some(Crowding { by_user, heaviest_connection, .. }), Some(client)) =
            (&mut self.crowding, clients.get(key))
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
            return is_light && clients.output_bytes() + bytes <= cx.limits.memory.output_bytes;
        }

        // A light user takes the room that is kept for the largest reply. Connections are closed
        // only if that is used up, too.
        *own = with_reply;
        shed_output(cx, clients);
        true
    }
}

/// Closes connections until there is room for the replies to others.
pub(super) fn shed_output(cx: &mut Context, clients: &mut Clients) {
    close_costliest(cx, clients, cx.limits.memory.output_bytes, 0);
}

/// Closes connections until no more than `most` bytes are unsent, but none that costs less than
/// `least`.
fn close_costliest(cx: &mut Context, clients: &mut Clients, most: usize, least: u64) {
    if clients.output_bytes() <= most || beachdb_base::planted!(OutputIsUnbounded) {
        return;
    }

    for key in clients.costliest(|connection| connection.output_cost(cx.now)) {
        if clients.output_bytes() > most && clients[key].connection.output_cost(cx.now) >= least {
            clients.close_slow_reader(cx, key);
        }
    }
}
