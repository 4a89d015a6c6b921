//! Bounds the kernel's queues of the clients' sockets.
//!
//! Under cgroup v2, these queues count as memory of the process. The kernel lets each one grow to
//! megabytes, and clients fill them even while the loop does not run. A small process therefore
//! sets their sizes itself, so that its clients wait instead:
//!
//! - Each socket begins with [`LEAST_QUEUE_BYTES`], for which the process keeps memory free.
//! - A socket that needs more is *widened*. If `n` sockets are wide, it gets `1/n` of
//!   [`WIDEST_FRACTION`].
//!
//! Invariants:
//! - A limit never shrinks, because TCP cannot take back a window that it has offered.
//! - The `n`th oldest wide socket has at most `1/n` of the widest queue. So all of them together
//!   gain less than the share of the [connections](super::connection_limits), in each direction.
//!
//! The kernel accepts up to 64 KiB of replies beyond a limit. Only the loop adds those, so the
//! limits on connections see them in time.

use super::client_table::Clients;
use super::context::Context;
use crate::clients::client::{ClientKey, LEAST_QUEUE_BYTES};
use crate::net::listeners::Listeners;
use std::io;

/// A process with this much memory has time to close connections before their queues fill it.
const LARGE_PROCESS_BYTES: u64 = 2 << 30;
/// The widest queue, as a fraction of the connections' share.
const WIDEST_FRACTION: usize = 8;
/// The kernel's usual first receive queue.
const USUAL_QUEUE_BYTES: usize = 128 << 10;
/// A client that fills a packet may have more to send.
pub(super) const FULL_PACKET_BYTES: usize = 1_200;

fn sets_sizes(cx: &Context) -> bool {
    cx.memory_gauge.counts_sockets() && cx.limits.process_bytes < LARGE_PROCESS_BYTES
}

/// The memory that the process keeps free for the queues of each connection.
pub(super) fn reserved_bytes(cx: &Context) -> usize {
    if sets_sizes(cx) { LEAST_QUEUE_BYTES } else { 0 }
}

/// The handshake offers the first window, so the listener must know its size.
pub(super) fn prepare(cx: &Context, listeners: &Listeners) {
    if sets_sizes(cx) {
        log_failure(listeners.begin_with_queue(LEAST_QUEUE_BYTES as u32));
    }
}

/// Limits the queues of a new connection. A few connections get wide ones at once.
pub(super) fn begin(cx: &Context, clients: &mut Clients, key: ClientKey) {
    if !sets_sizes(cx) {
        return;
    }

    raise(clients, key, LEAST_QUEUE_BYTES);
    if share_of(cx, clients.len()) >= USUAL_QUEUE_BYTES {
        widen(cx, clients, key);
    }
}

/// A connection has filled one of its queues.
#[inline]
pub(super) fn widen(cx: &Context, clients: &mut Clients, key: ClientKey) {
    if clients[key].queue_limit == Some(LEAST_QUEUE_BYTES) {
        raise(clients, key, share_of(cx, clients.wide_count() + 1));
    }
}

/// Part of each sweep: a wide socket grows after others have closed.
pub(super) fn grow(cx: &Context, clients: &mut Clients, key: ClientKey) {
    if clients[key].is_wide() {
        raise(clients, key, share_of(cx, clients.wide_count()));
    }
}

/// Whether the process cannot afford to leave the bytes in this socket to the kernel. After the
/// socket is closed, no limit could free them.
pub(super) fn is_burden(cx: &mut Context, clients: &Clients, key: ClientKey) -> bool {
    cx.memory_gauge.counts_sockets()
        && clients[key].queued_bytes() > 0
        && cx.memory_gauge.exceeds(cx.now, cx.limits.process_bytes / 4 * 3)
        && cx.memory_gauge.socket_bytes() >= cx.limits.connection_bytes
}

/// Called before a connection is closed.
pub(super) fn discard_burden(cx: &mut Context, clients: &Clients, key: ClientKey) {
    if is_burden(cx, clients, key) {
        log_failure(clients[key].socket.socket().reset_on_drop());
    }
}

fn share_of(cx: &Context, count: usize) -> usize {
    cx.limits.connection_bytes / WIDEST_FRACTION / count
}

fn raise(clients: &mut Clients, key: ClientKey, bytes: usize) {
    if clients[key].queue_limit >= Some(bytes) {
        return;
    }

    clients.set_queue_limit(key, bytes);
    let socket = clients[key].socket.socket();
    log_failure(socket.limit_received(bytes as u32));
    log_failure(socket.limit_unsent(bytes as u32));
}

/// A Unix socket has no such options, and an old kernel lacks some.
fn log_failure(result: io::Result<()>) {
    if let Err(e) = result {
        log::debug!("clients: cannot limit the queues of a socket error={:?}", e.to_string());
    }
}
