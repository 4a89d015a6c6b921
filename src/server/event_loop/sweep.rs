//! Checks the timeouts of a client connection. A *sweep* does this for all of them.

use super::client_table::{Clients, LINGER};
use super::context::Context;
use crate::clients::client::ClientKey;
use crate::clients::connection::TimeCheck;
use crate::observation::counters::CloseReason;
use crate::observation::limit_hits::Limit;

pub(super) fn check_timeouts(cx: &mut Context, clients: &mut Clients, key: ClientKey) {
    // The user of a certificate may have been added after the handshake.
    clients.identify(cx, key);
    let client = &mut clients[key];
    client.usage.sample(cx.now);
    client.followed.trim();
    let address = client.caller.address;

    if let Some(since) = client.lingering {
        if cx.now.since(since) >= LINGER {
            clients.close(cx, key, CloseReason::Finished);
        }
        return;
    }
    if client.socket.awaits_admission() && !client.refused {
        return;
    }
    if client.socket.is_late(cx.now) {
        cx.counters.timeouts += 1;
        if cx.hit(Limit::Handshake, address) {
            log::info!("clients: closed a TLS handshake that took too long client={address}");
        }
        return clients.close(cx, key, CloseReason::Failed);
    }

    let timeouts = cx.limits.timeouts;
    // Replies that TLS has taken are not in the connection's output any more.
    if client.socket.is_unsent() && client.connection.has_stopped_reading(cx.now, timeouts) {
        return clients.close_slow_reader(cx, key);
    }

    if client.socket.readable {
        client.connection.left_waiting(cx.now);
    }
    match client.connection.check_time(cx.now, timeouts) {
        TimeCheck::InTime if client.connection.can_resume() => clients.requeue(cx, key),
        // A socket becomes writable only after much of its buffer is free. A write shows the
        // progress of a slow reader sooner.
        TimeCheck::InTime if !client.connection.output().is_empty() => clients.mark_dirty(key),
        TimeCheck::InTime => {}
        TimeCheck::NotReading => clients.close_slow_reader(cx, key),
        TimeCheck::TimedOut => {
            cx.counters.timeouts += 1;
            if cx.hit(Limit::Timeout, address) {
                log::info!("clients: closed an idle or stalled connection client={address}");
            }
            clients.note_output(key);
        }
    }
}
