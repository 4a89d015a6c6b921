//! Bounds the kernel's queues of the clients' sockets.
//!
//! Under cgroup v2, these queues count as memory of the process. The kernel lets each one grow to
//! megabytes, so a small process limits them, and its clients wait instead.
//!
//! Clients fill the receive queues even while the loop does not run, so their total is bounded:
//! - Each one begins with [`LEAST_QUEUE_BYTES`], for which the process keeps memory free.
//! - The loop *widens* the queue of a busy connection. The *widest queue* is an eighth of the
//!   [connections' share](super::connection_limits). The `n`th wide queue gets `1/n` of that.
//!   Together, all queues grow by less than the share.
//! - A limit never shrinks, because TCP cannot take back a window that it has offered.
//!
//! Only the loop fills the send queues, so it can close connections before memory runs out. It also
//! limits unsent bytes, so that a few slow readers do not force it to close any. Bytes in transit
//! do not count toward this limit.

use super::client_table::{Clients, log_failed_option};
use super::context::Context;
use crate::clients::client::{Client, ClientKey, LEAST_QUEUE_BYTES};
use crate::daemon::system::Heap;
use std::rc::Rc;

/// A process with this much memory has time to close connections before their queues fill it.
const LARGE_PROCESS_BYTES: u64 = 2 << 30;
/// The widest queue, as a fraction of the connections' share.
const WIDEST_FRACTION: usize = 8;
/// The kernel's usual first receive queue.
const USUAL_QUEUE_BYTES: usize = 128 << 10;
/// A connection with this many [`Client::recent_bytes`] is busy. A client with the smallest queue
/// reaches it if its round trips take less than 250 ms.
const BUSY_BYTES: usize = 32 << 10;
/// How often [`Client::recent_bytes`] is halved.
const HALF_LIFE_NS: u64 = 1_000_000_000;

/// The size with which the queues begin. `None` leaves all sizes to the kernel.
pub fn first_queue_bytes(heap: Option<Rc<dyn Heap>>, process_bytes: Option<u64>) -> Option<usize> {
    let is_charged = heap?.used_memory()?.socket_bytes.is_some();
    (is_charged && process_bytes? < LARGE_PROCESS_BYTES).then_some(LEAST_QUEUE_BYTES)
}

/// Limits the queues of a new connection. The first few connections are wide at once.
pub(super) fn begin(cx: &Context, clients: &mut Clients, key: ClientKey) {
    let Some(first_bytes) = clients[key].queue_limit else { return };
    let bytes = share_of(cx, clients.len());
    let socket = clients[key].socket.socket();
    log_failed_option(socket.limit_unsent(bytes.max(first_bytes) as u32));
    log_failed_option(socket.limit_received(first_bytes as u32));
    if bytes >= USUAL_QUEUE_BYTES {
        widen(cx, clients, key);
    }
}

/// Called after a connection has read.
#[inline]
pub(super) fn widen_if_busy(cx: &Context, clients: &mut Clients, key: ClientKey) {
    let Client { queue_limit, recent_bytes, .. } = clients[key];
    if queue_limit == Some(LEAST_QUEUE_BYTES) && recent_bytes >= BUSY_BYTES {
        widen(cx, clients, key);
    }
}

/// Part of each sweep. A wide queue grows after others have closed.
pub(super) fn sweep(cx: &Context, clients: &mut Clients, key: ClientKey) {
    let Client { queue_limit, recent_bytes, halved_at, connection, .. } = &mut clients[key];
    let period_ns = cx.now.since(*halved_at);
    if period_ns < HALF_LIFE_NS {
        return;
    }

    // A small queue may delay the client's request, so the frame timeout ignores this period.
    if queue_limit.is_some_and(|it| it < USUAL_QUEUE_BYTES) && *recent_bytes >= BUSY_BYTES / 2 {
        connection.excuse_delay(cx.now, period_ns);
    }
    (*recent_bytes, *halved_at) = (*recent_bytes / 2, cx.now);

    if clients[key].is_wide() {
        widen(cx, clients, key);
    }
}

/// Removes the limits on unsent bytes, so that the kernel accepts a stopping node's last replies.
/// It does nothing if memory would then be short.
pub(super) fn lift(cx: &mut Context, clients: &Clients) {
    let limit = (cx.limits.process_bytes / 4 * 3).saturating_sub(clients.output_bytes() as u64);
    if !cx.memory_gauge.counts_sockets() || cx.memory_gauge.exceeds(cx.now, limit) {
        return;
    }

    for client in clients.values().filter(|client| client.queue_limit.is_some()) {
        log_failed_option(client.socket.socket().limit_unsent(u32::MAX));
    }
}

fn share_of(cx: &Context, count: usize) -> usize {
    cx.limits.connection_bytes / WIDEST_FRACTION / count
}

fn widen(cx: &Context, clients: &mut Clients, key: ClientKey) {
    let bytes = share_of(cx, clients.wide_count() + usize::from(!clients[key].is_wide()));
    if clients[key].queue_limit < Some(bytes) {
        clients.raise_queue_limit(key, bytes);
        log_failed_option(clients[key].socket.socket().limit_received(bytes as u32));
    }
}
