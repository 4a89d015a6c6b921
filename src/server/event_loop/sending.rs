//! Sends the output of the connections at the end of a turn.

use super::{EventLoop, log_failed};
use crate::clients::client::{Client, ClientKey};
use crate::event_loop::service::Service;
use crate::net::socket_batch::{MAX_SOCKETS, Operation, Results};
use crate::observation::counters::CloseReason;
use beachdb_base::Nanos;
use beachdb_base::trace::Stage;
use std::io::{self, ErrorKind};

impl<S: Service> EventLoop<S> {
    /// Sends the output of each dirty connection once.
    pub(super) fn send_all(&mut self, now: Nanos) {
        let mut dirty = std::mem::take(&mut self.clients.dirty);
        let mut done = 0;
        while done < dirty.len() {
            let results = self.send_together(&dirty[done..]);
            if results.is_empty() {
                self.send(now, dirty[done], Ok(0));
                done += 1;
            }
            for result in results {
                self.send(now, dirty[done], result);
                done += 1;
            }
        }
        if self.clients.dirty.is_empty() {
            dirty.clear();
            self.clients.dirty = dirty;
        }
    }

    /// Sends for the first of these connections in one batch, if at least two can.
    fn send_together(&mut self, keys: &[ClientKey]) -> Results {
        if keys.len() < 2 || !self.batch.is_on() {
            return Results::new();
        }
        let outputs = keys
            .iter()
            .take(MAX_SOCKETS)
            .map_while(|key| self.clients.get(*key).and_then(Client::for_small_write));
        let mut sends = Vec::with_capacity(keys.len().min(MAX_SOCKETS));
        sends.extend(outputs.map(|(socket, bytes)| Operation::Send(socket, bytes)));
        if sends.len() < 2 { Results::new() } else { self.batch.run(&mut sends) }
    }

    /// Sends the rest of a connection's output, after the bytes that a batch has sent.
    fn send(&mut self, now: Nanos, key: ClientKey, batched: io::Result<usize>) {
        let Some(client) = self.clients.get_mut(key) else { return };
        client.dirty = false;
        let output = client.connection.output_mut();
        let unsent = output.len();
        let result = match batched {
            // A socket reports its error only once.
            Err(e) if !matches!(e.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => Err(e),
            batched => {
                output.advance(batched.unwrap_or(0));
                output.write_to(&mut client.socket).and_then(|_| client.socket.push())
            }
        };
        let sent = unsent - output.len();
        client.usage.total.sent_bytes += sent as u64;
        self.counters.bytes_out += sent as u64;
        if client.socket.take_progress() || sent > 0 {
            client.connection.taken(now);
        }
        if sent > 0 {
            client.connection.output_mut().each_replied(self.clock.now(), |record| {
                self.service.measured(Stage::Flush, record.path.of(Stage::Flush));
                self.records.finished(key.number(), &client.caller, record);
            });
        }
        self.clients.recount(key);
        match result {
            // When it would block, the socket's next writable edge makes it dirty again.
            Ok(()) => self.requeue(now, key),
            Err(e) => {
                log_failed("writing", key, &e);
                self.close(now, key, CloseReason::Failed);
            }
        }
    }
}
