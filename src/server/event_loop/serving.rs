//! Reads from the connections that are ready, and passes their requests to the node.
//!
//! The replies return through `EventLoop::reply`.

use super::client_table::log_failed;
use super::dispatcher::Dispatcher;
use super::{EventLoop, READ_BUDGET_BYTES, TURN_BUDGET, queue_limits, reply_limits};
use crate::clients::client::{ClientKey, SMALL_READ_BYTES};
use crate::clients::login_delays::WaitingLogin;
use crate::observation::counters::CloseReason;
use crate::observation::limit_hits::Limit;
use beachdb_base::Nanos;
use beachdb_env::net::{MAX_BATCH_SOCKETS, Operation};
use beachdb_etcd::{AuditEvent, NodePort};
use beachdb_proto::ErrorCode;
use std::io;

const _: () = assert!(MAX_BATCH_SOCKETS * SMALL_READ_BYTES <= READ_BUDGET_BYTES);

/// Where the new bytes of a connection's turn come from.
pub(super) enum Input {
    /// It only continues with the bytes that it has.
    Nothing,
    /// It reads its socket.
    Socket,
    /// A batch has read for it, to this offset of the scratch buffer.
    Batch { start: usize, result: io::Result<usize>, has_time: bool },
    /// Its login has waited for a delay or for a slow hash.
    Login(WaitingLogin),
}

impl EventLoop {
    /// Serves the ready connections until [`TURN_BUDGET`] is used up. The others come first in the
    /// next turn. Requests are admitted in rounds, so that one connection cannot fill the node's
    /// queue alone.
    pub(super) fn serve_ready(&mut self) {
        // The time spent on peers and finished jobs does not count against the clients' budget.
        let began = self.cx.clock.now();
        reply_limits::pause_slow_readers(&self.cx, &mut self.clients);
        let mut waiting = std::mem::take(&mut self.clients.ready);
        if self.is_behind {
            self.clients.alternate_users(&mut waiting);
        }
        // First, each waiting connection gets one read and one round.
        let mut served = 0;
        while served < waiting.len() {
            let at = self.cx.clock.now();
            if served > 0 && at.since(began) >= TURN_BUDGET {
                break;
            }
            let results = self.read_together(&waiting[served..]);
            if results.is_empty() {
                self.serve(at, waiting[served], Input::Socket);
                served += 1;
            }
            for (place, result) in results.into_iter().enumerate() {
                let at = self.cx.clock.now();
                let has_time = served == 0 || at.since(began) < TURN_BUDGET;
                let input = Input::Batch { start: place * SMALL_READ_BYTES, result, has_time };
                self.serve(at, waiting[served], input);
                served += 1;
            }
        }
        waiting.drain(..served);
        self.is_behind = !waiting.is_empty() || self.cx.clock.now().since(began) >= TURN_BUDGET;
        // Then the connections with more requests get further rounds, while time is left.
        while self.cx.clock.now().since(began) < TURN_BUDGET {
            let open = |key: &ClientKey| self.clients.get(*key).filter(|it| it.lingering.is_none());
            let mut ready = self.clients.ready.iter().filter_map(open);
            if !ready.any(|client| client.connection.wants_another_round()) {
                break;
            }

            let has_more =
                |key: &ClientKey| open(key).is_some_and(|client| client.connection.can_resume());
            let (round, rest): (Vec<_>, Vec<_>) =
                self.clients.ready.iter().copied().partition(has_more);
            self.clients.ready = rest;
            for key in round {
                self.serve(self.cx.clock.now(), key, Input::Nothing);
            }
        }
        // The connections that were not served stay at the front of the queue.
        waiting.append(&mut self.clients.ready);
        self.clients.ready = waiting;
    }

    /// Lets the calls of etcd's API use the replies of this turn, so that their responses need no
    /// further turn. Those that exceed the turn's budget continue in the next one.
    pub(super) fn continue_calls(&mut self) {
        if self.is_behind || reply_limits::is_exceeded(&self.cx, &self.clients) {
            return;
        }

        for place in 0..self.clients.dirty.len() {
            let key = self.clients.dirty[place];
            // A queued connection keeps its place.
            let can_continue = self.clients.get(key).is_some_and(|client| {
                let connection = &client.connection;
                client.queued.is_none() && connection.speaks_etcd() && connection.can_resume()
            });
            if !can_continue {
                continue;
            }

            let at = self.cx.clock.now();
            if at.since(self.cx.now) >= TURN_BUDGET {
                return;
            }
            self.serve(at, key, Input::Nothing);
        }
    }

    /// Reads for the first of these connections in one batch, if at least two can. All of them must
    /// be served next, so a loop that is behind reads one by one, and keeps its budget.
    fn read_together(&mut self, keys: &[ClientKey]) -> Vec<io::Result<usize>> {
        if keys.len() < 2 || !self.cx.network.has_batches() || self.is_behind {
            return Vec::new();
        }
        let keys = &keys[..keys.len().min(MAX_BATCH_SOCKETS)];
        let sockets = keys.iter().map_while(|key| self.clients.get(*key)?.for_small_read());
        let buffers = self.scratch.as_chunks_mut::<SMALL_READ_BYTES>().0;
        let mut reads = Vec::with_capacity(keys.len());
        reads.extend(sockets.zip(buffers).map(|(socket, to)| Operation::Receive(socket, to)));
        if reads.len() < 2 { Vec::new() } else { self.cx.network.run_batch(&mut reads) }
    }

    /// Serves one connection, starting at the time `at`: first its leftover requests, then its new
    /// input.
    pub(super) fn serve(&mut self, at: Nanos, key: ClientKey, input: Input) {
        let now = self.cx.now;
        let gauges = self.clients.gauges();
        let Some(client) = self.clients.get_mut(key) else { return };
        // The input that is read now arrived while the connection waited for its turn.
        let arrived = match input {
            // The connection keeps its place in `ready`, if it has one.
            Input::Login(_) => now,
            _ => client.queued.take().unwrap_or(now),
        };
        if client.lingering.is_some() {
            let scratch = &mut self.scratch;
            return self.stopping.drop_input(&mut self.cx, &mut self.clients, key, scratch);
        }
        let mut failed = false;
        let requests = self.cx.counters.requests;
        let mut dispatcher = Dispatcher {
            cx: &mut self.cx,
            admin: &mut self.admin,
            recorder: &mut self.recorder,
            login_delays: &mut self.login_delays,
            passwords: &mut self.passwords,
            reconnects: &mut self.reconnects,
            gauges,
            own_input_bytes: client.counted_input,
            at,
            conn: key.number(),
            address: client.caller.address,
            uses_tls: client.socket.is_tls(),
            has_new_user: false,
            has_time: !matches!(input, Input::Batch { has_time: false, .. }),
        };
        let was_http2 = client.connection.is_http2();
        let written = client.connection.output().len();
        if client.connection.can_resume() {
            client.connection.advance(now, &mut dispatcher);
        }
        // A gRPC client has all its calls on this connection. If it gets their responses first, it
        // works on them while the loop reads the next calls. Every other turn reads in any case.
        let has_responses =
            client.connection.speaks_etcd() && client.connection.output().len() > written;
        client.skipped_read = has_responses && !client.skipped_read;
        let (start, read) = match input {
            Input::Socket if client.wants_read() && !client.skipped_read => {
                // If the server already holds many bytes, every connection continues in small
                // steps.
                let is_much = gauges.input_bytes + dispatcher.cx.limits.memory.input_bytes / 2
                    > dispatcher.cx.input_limit();
                let budget = if is_much { SMALL_READ_BYTES } else { READ_BUDGET_BYTES };
                (0, client.read(&mut self.scratch[..budget]))
            }
            Input::Batch { start, result, .. } => {
                (start, client.note_read(result, SMALL_READ_BYTES))
            }
            Input::Login(login) => {
                dispatcher.continue_login(login);
                (0, Ok(None))
            }
            Input::Socket | Input::Nothing => (0, Ok(None)),
        };
        match read {
            Ok(Some(0)) => client.connection.feed_end(now, &mut dispatcher),
            Ok(Some(n)) => {
                let bytes = &self.scratch[start..start + n];
                dispatcher.cx.counters.bytes_in += n as u64;
                client.usage.total.received_bytes += n as u64;
                client.recent_bytes += n;
                // The node does not know a refused connection, and would not learn of its end.
                let has_certificate =
                    !client.refused && dispatcher.introduce(client.socket.take_names());
                self.request_limits.note_input(n);
                // The first byte may have decided this.
                dispatcher.uses_tls = client.socket.is_tls();
                if client.socket.is_plain_on_tls() {
                    dispatcher.audit(AuditEvent::refusal("no_tls", ErrorCode::WrongProtocol));
                    client.connection.ask_for_tls(now, bytes);
                } else {
                    client.connection.feed(arrived, bytes, &mut dispatcher);
                }
                // The user of a certificate depends on the protocol, which is known only now.
                if has_certificate {
                    dispatcher.audit_certificate(client.connection.speaks_etcd());
                }
                if client.connection.speaks_etcd() {
                    dispatcher.cx.counters.etcd_bytes.received += n as u64;
                }
            }
            Ok(None) => {
                if client.socket.take_step_request() {
                    self.handshakes.push(key, client);
                }
            }
            Err(e) => {
                let address = dispatcher.address;
                if e.kind() == io::ErrorKind::TimedOut
                    && dispatcher.cx.hit(Limit::DeadHost, address)
                {
                    log::info!("clients: closed the connection of a dead host client={address}");
                }
                dispatcher.admin.note_failed_read(now, dispatcher.address, &e);
                dispatcher.cx.audit_failed_read(address, &e);
                log_failed("reading", key, &e);
                failed = true;
            }
        }
        let has_new_user = dispatcher.has_new_user;
        if !was_http2 && client.connection.is_http2() {
            self.connection_limits.note_http2();
        }
        client.usage.total.requests += self.cx.counters.requests - requests;
        let has_output = !client.connection.output().is_empty();
        self.clients.recount(key);
        if failed {
            return self.clients.close(&mut self.cx, key, CloseReason::Failed);
        }
        queue_limits::widen_if_busy(&self.cx, &mut self.clients, key);
        if has_output {
            self.clients.mark_dirty(key);
        }
        if has_new_user {
            self.clients.identify(&self.cx, key);
        }
        self.clients.requeue(&mut self.cx, key);
    }
}
