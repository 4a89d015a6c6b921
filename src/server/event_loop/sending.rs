//! Sends the output of the connections at the end of a turn.

use super::client_table::{Clients, log_failed};
use super::context::Context;
use crate::clients::client::ClientKey;
use crate::observation::counters::CloseReason;
use beachdb_base::trace::Stage;
use beachdb_env::net::{MAX_BATCH_SOCKETS, Network, Operation};
use std::io::{self, ErrorKind};

/// Sends the output of each dirty connection once.
pub(super) fn send_all(cx: &mut Context, clients: &mut Clients) {
    let mut dirty = std::mem::take(&mut clients.dirty);
    let mut done = 0;
    while done < dirty.len() {
        let results = send_together(clients, &*cx.network, &dirty[done..]);
        if results.is_empty() {
            send(cx, clients, dirty[done], Ok(0));
            done += 1;
        }
        for result in results {
            send(cx, clients, dirty[done], result);
            done += 1;
        }
    }

    if clients.dirty.is_empty() {
        dirty.clear();
        clients.dirty = dirty;
    }
}

/// Sends for the first of these connections in one batch, if at least two can.
fn send_together(
    clients: &Clients,
    network: &dyn Network,
    keys: &[ClientKey],
) -> Vec<io::Result<usize>> {
    if keys.len() < 2 || !network.has_batches() {
        return Vec::new();
    }

    let keys = &keys[..keys.len().min(MAX_BATCH_SOCKETS)];
    let outputs = keys.iter().map_while(|key| clients.get(*key)?.for_small_write());
    let mut sends = Vec::with_capacity(keys.len());
    sends.extend(outputs.map(|(socket, bytes)| Operation::Send(socket, bytes)));
    if sends.len() < 2 { Vec::new() } else { network.run_batch(&mut sends) }
}

/// Sends the rest of a connection's output, after the bytes that a batch has sent.
fn send(cx: &mut Context, clients: &mut Clients, key: ClientKey, batched: io::Result<usize>) {
    let Some(client) = clients.get_mut(key) else { return };
    client.dirty = false;
    let output = client.connection.output_mut();
    let unsent = output.len();
    let result = match batched {
        // A socket reports its error only once.
        Err(e) if !matches!(e.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => Err(e),
        batched => {
            let forgets = beachdb_base::planted!(BatchSendsTwice);
            output.advance(if forgets { 0 } else { batched.unwrap_or(0) });
            output.write_to(&mut client.socket).and_then(|_| client.socket.push())
        }
    };

    let sent = unsent - output.len();
    client.usage.total.sent_bytes += sent as u64;
    cx.counters.bytes_out += sent as u64;
    if client.connection.speaks_etcd() {
        cx.counters.etcd_bytes.sent += sent as u64;
    }
    if client.socket.take_progress() || sent > 0 {
        client.connection.taken(cx.now);
    }
    if sent > 0 {
        client.followed.each_sent(client.connection.output(), cx.clock.now(), |record| {
            cx.service.node_mut().stages_mut().record(Stage::Flush, record.path.of(Stage::Flush));
            cx.records.finished(key.number(), &client.caller, record);
        });
    }

    clients.recount(key);
    match result {
        // When it would block, the socket's next writable edge makes it dirty again.
        Ok(()) => clients.requeue(cx, key),
        Err(e) => {
            log_failed("writing", key, &e);
            clients.close(cx, key, CloseReason::Failed);
        }
    }
}
