//! Bounds the memory of the replies that clients have not read yet.
//!
//! The loop [reports](report) this memory to the node, which begins a large read only while half of
//! [`output_bytes`](beachdb_base::limits::RequestMemory) is free. Reads that have begun use the
//! other half. The other functions cover what the node cannot foresee: a result that is larger than
//! its estimate, and a client that has stopped reading.
//!
//! Invariant: a connection is never closed here while its client takes bytes.

use super::client_table::Clients;
use super::context::Context;
use crate::clients::client::{Client, ClientKey};
use crate::observation::limit_hits::Limit;
use beachdb_base::limits::{SMALL_READ_BYTES, reserve_for_small};
use beachdb_proto::{Response, found_bytes};

/// While memory is short, a client may leave its replies unread for this long. It is short enough
/// that a waiting read gets the memory before the default deadline.
pub(super) const UNREAD_NS: u64 = 5_000_000_000;
/// Gives the node the counts against which it admits large reads.
pub(super) fn report(cx: &mut Context, clients: &Clients) {
    let of_connection = |conn| clients.get(ClientKey::of(conn)).map_or(0, |it| it.counted_output);
    cx.service.node_mut().report_unsent(clients.output_bytes(), &of_connection);
}

/// Whether a result fits. A small one always does if its client has read the earlier ones.
#[inline]
pub(super) fn fits(cx: &Context, clients: &Clients, to: &Client, response: &Response) -> bool {
    let limit = cx.limits.memory.output_bytes;
    let bytes = found_bytes(response);
    let fits = if bytes < SMALL_READ_BYTES {
        clients.output_bytes() + bytes <= limit || to.counted_output < SMALL_READ_BYTES
    } else {
        clients.output_bytes() + bytes <= limit - reserve_for_small(limit)
    };
    fits || beachdb_base::planted!(OutputIsUnbounded)
}

pub(super) fn is_exceeded(cx: &Context, clients: &Clients) -> bool {
    clients.output_bytes() > cx.limits.memory.output_bytes
}

/// Even errors and documents take memory. So above the limit, a connection is not served while it
/// has output. Its next write queues it again.
pub(super) fn pause_slow_readers(cx: &Context, clients: &mut Clients) {
    if !is_exceeded(cx, clients) {
        return;
    }

    for key in std::mem::take(&mut clients.ready) {
        let Some(client) = clients.get_mut(key) else { continue };
        if client.connection.output().is_empty() || client.refused {
            clients.ready.push(key);
        } else {
            client.queued = None;
        }
    }
}

/// Part of each sweep: if large reads must wait, it closes the clients that have stopped reading.
pub(super) fn close_stalled(cx: &mut Context, clients: &mut Clients) {
    if !cx.service.node().lacks_reply_memory() {
        return;
    }

    if let Some(heaviest) = clients.values().max_by_key(|client| client.counted_output)
        && cx.hit(Limit::ReplyWait, heaviest.caller.address)
    {
        log::warn!(
            "clients: large reads wait for memory, raise request-memory to allow more unsent_bytes={} heaviest={}",
            clients.output_bytes(),
            heaviest.caller.address
        );
    }

    for key in clients.keys() {
        let Client { connection, counted_output, queued, .. } = &clients[key];
        let unread_ns = cx.now.since(connection.unread_since().unwrap_or(cx.now));

        // The unread input of a queued connection may open its window.
        let is_stalled =
            unread_ns >= UNREAD_NS && queued.is_none() || beachdb_base::planted!(ReadersAreClosed);
        if is_stalled && *counted_output >= SMALL_READ_BYTES {
            clients.close_slow_reader(cx, key);
        }
    }
}
