//! [`ConnectionLimits`]: bounds the memory of the connections themselves.
//!
//! A fixed number of connections would either refuse idle clients while memory is free, or let busy
//! ones get the process killed. So connections may use whatever the process really has left:
//!
//! | The process uses more than | and connections take | Then |
//! |---|---|---|
//! | 3/4 of its memory | their share | A new one must replace another |
//! | 7/8 of its memory | twice their share | The loop closes enough of them to free one share |
//!
//! The *share* is [`connection_bytes`](super::limits::Limits::connection_bytes).
//! The memory of connections includes the [queues](super::queue_limits) of their sockets, if the
//! cgroup is charged for them.
//!
//! Invariant: whatever else fills the memory, connections keep their share.

use super::client_table::Clients;
use super::context::Context;
use crate::clients::client::{Client, ClientKey};
use crate::clients::connection::Connection;
use crate::observation::counters::CloseReason;
use crate::observation::limit_hits::Limit;
use beachdb_base::Nanos;
use beachdb_base::limits::reserve_for_others;
use beachdb_proto::{Effect, ErrorCode, ErrorReply};

/// The buffers of an HTTP/2 connection take up to twice this much, even if it is idle.
const OUTPUT_PER_HTTP2: usize = 20 << 10;
/// A connection without a login counts as this many. It cannot count as more than all others,
/// because every new connection begins without a login.
const NO_LOGIN_WEIGHT: u64 = 8;

/// Closes the connections for which there is no memory.
#[derive(Default)]
pub(super) struct ConnectionLimits {
    /// An upper bound on the number of HTTP/2 connections. They are counted only if it exceeds the
    /// limit.
    http2_bound: usize,
}

impl ConnectionLimits {
    /// A connection has begun to use HTTP/2.
    pub const fn note_http2(&mut self) {
        self.http2_bound += 1;
    }

    /// Called once per turn.
    pub fn enforce(&mut self, cx: &mut Context, clients: &mut Clients) {
        self.limit_http2(cx, clients);
        limit_memory(cx, clients);
    }

    /// Allows one HTTP/2 connection for each [`OUTPUT_PER_HTTP2`] of the memory for replies.
    fn limit_http2(&mut self, cx: &mut Context, clients: &mut Clients) {
        let most = cx.limits.memory.output_bytes / OUTPUT_PER_HTTP2;
        if self.http2_bound <= most {
            return;
        }

        let ranked = rank(cx.now, clients, most, Connection::is_http2);
        self.http2_bound = ranked.len().min(most);

        let message = "the server has no memory for more HTTP/2 connections";
        let error = ErrorReply::new(ErrorCode::TooManyConnections, Effect::NotApplied, message);
        for key in ranked.into_iter().skip(most) {
            let Client { connection, caller, .. } = &mut clients[key];
            if cx.hit(Limit::Http2Connections, caller.address) {
                log::warn!(
                    "clients: closed an HTTP/2 connection, raise request-memory to allow more client={} limit={most}",
                    caller.address
                );
            }
            connection.refuse(cx.now, &error);
            cx.counters.refused += 1;
            clients.note_output(key);
        }
    }
}

/// Whether the process lacks memory for another connection.
pub(super) fn lacks_memory(cx: &mut Context, clients: &mut Clients) -> bool {
    exceeds(cx, clients, 6, 1)
}

/// Whether the process uses more than `eighths` of its memory, and connections take `shares`.
fn exceeds(cx: &mut Context, clients: &mut Clients, eighths: u64, shares: usize) -> bool {
    let least = cx.limits.connection_bytes.saturating_mul(shares);
    let lacking_bytes = least.saturating_sub(clients.buffer_bytes());
    let limit =
        (cx.limits.process_bytes / 8 * eighths).saturating_sub(clients.kernel_bytes() as u64);

    // The gauge's total is cheap, but includes peers and other regions. It only rules out an
    // excess, and the last condition measures this loop's sockets.
    (lacking_bytes == 0 || cx.memory_gauge.counts_sockets())
        && cx.memory_gauge.exceeds(cx.now, limit)
        && cx.memory_gauge.socket_bytes() >= lacking_bytes
        && (lacking_bytes == 0 || clients.queued_bytes(cx.now) >= lacking_bytes)
}

/// Closes some connections before the kernel would kill the process. They were accepted while
/// memory was free, but their buffers, their queues, or the caches have grown since.
fn limit_memory(cx: &mut Context, clients: &mut Clients) {
    // The reads of this turn may have emptied the queues.
    clients.forget_queues();
    if !exceeds(cx, clients, 7, 2) {
        return;
    }

    // If the queues take a whole share, their connections are closed before the idle ones.
    let counts_sockets = cx.memory_gauge.counts_sockets();
    let with_queue = |key| (key, if counts_sockets { clients[key].queued_bytes() } else { 0 });
    let ranked = rank(cx.now, clients, clients.len(), |_| true);
    let mut ranked = Vec::from_iter(ranked.into_iter().map(with_queue));
    if ranked.iter().map(|(_, bytes)| bytes).sum::<usize>() >= cx.limits.connection_bytes {
        ranked.sort_by_key(|(_, bytes)| *bytes > 0);
    }

    let mut freed_bytes = 0;
    while freed_bytes < cx.limits.connection_bytes
        && let Some((key, queued_bytes)) = ranked.pop()
    {
        freed_bytes += clients[key].buffer_bytes() + queued_bytes;
        let address = clients[key].caller.address;
        if cx.hit(Limit::ConnectionMemory, address) {
            log::warn!(
                "clients: closed connections for lack of memory, give the node more memory client={address} connections={}",
                clients.len()
            );
        }
        cx.counters.refused += 1;
        // A connection that waited to send an error would keep its memory.
        clients.close(cx, key, CloseReason::Killed);
    }
    cx.memory_gauge.trim();
}

/// The connections that count against a limit of `most`. The last one is closed first.
///
/// The user with the most connections loses the one that has been idle the longest. If none is
/// idle, the newest connection is closed. An older busy one is closed first only if its user has
/// almost all connections.
fn rank(
    now: Nanos,
    clients: &Clients,
    most: usize,
    counts: impl Fn(&Connection) -> bool,
) -> Vec<ClientKey> {
    let by_user = clients.sum_by_user(|connection| counts(connection).into());
    let rank = |(key, client): (ClientKey, &Client)| {
        let count = by_user[&client.caller.user];
        let has_login = client.caller.user.is_some();
        let is_heavy = count as usize + reserve_for_others(count as usize, most) > most;
        let is_idle = client.connection.idle_since().is_some();
        let may_close = is_idle || (has_login && is_heavy);
        if !may_close {
            return (0, false, client.socket.opened_at().0, key);
        }
        let weight = if has_login { 1 } else { NO_LOGIN_WEIGHT };
        (count * weight, is_idle, client.connection.silence(now), key)
    };
    let counted = clients.iter().filter(|(_, it)| !it.refused && counts(&it.connection));
    let mut ranked: Vec<_> = counted.map(rank).collect();
    ranked.sort_unstable();
    ranked.into_iter().map(|(.., key)| key).collect()
}
