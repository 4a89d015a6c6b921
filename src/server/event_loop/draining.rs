//! Ends connections, one at a time or all together when the server stops.
//!
//! A shutdown has these steps:
//! 1. A signal starts the *drain*. Clients of etcd's API get GOAWAY first, and the node works as
//!    usual until they have left, because they never repeat a refused write. The node then finishes
//!    its requests, and a leader transfers leadership. The loop still accepts clients, because
//!    followers redirect them to this node.
//! 2. After the transfer, the listener closes, and the kernel refuses new clients.
//! 3. The node reports that it has answered every request. Each connection then gets the
//!    [goodbye](crate::clients::connection::Connection::say_goodbye).
//! 4. Each connection sends its last bytes, and closes its sending side. It then *lingers*: its
//!    input is read and dropped.
//! 5. The loop ends after all clients have closed their connections, or have stopped sending.
//!
//! # Invariants
//! - A client learns the fate of every request: it gets a reply, or the goodbye shows that the
//!   request was not processed. The node answers every request before step 3, and none after it.
//! - A socket is not closed while its client may still be sending. Unread bytes would cause a
//!   reset, which could destroy replies in transit.
//! - A second signal ends the drain at once. A signal within [`SAME_REQUEST`] of the first one does
//!   not count, because `timeout` sends SIGTERM to its child and then to its process group.
//! - `drain-timeout` limits steps 1 to 3, and [`LINGER`] limits the others. A client that neither
//!   sends nor closes delays the end by [`QUIET`] at most. Helper threads do not delay it.
//!
//! The node decides what each request is answered during the drain.

use super::client_table::Clients;
use super::{EventLoop, log_failed};
use crate::ServerError;
use crate::clients::client::ClientKey;
use crate::event_loop::service::Service;
use crate::observation::counters::CloseReason;
use beachdb_base::Nanos;
use beachdb_node::Event;
use signal_hook::consts::{SIGHUP, SIGUSR1};
use std::io::IsTerminal;
use std::time::Duration;

/// The longest time that a connection lingers, so that the client can read its last replies. It
/// also limits the time after the node is drained.
pub(super) const LINGER: u64 = 1_000_000_000;
/// The loop stops waiting for clients that have sent nothing for this long after the goodbye.
const QUIET: u64 = 200_000_000;
/// The longest wait for a gRPC client without calls to acknowledge GOAWAY. Open calls get a third
/// of `drain-timeout`.
const NOTICE: u64 = 1_000_000_000;

/// A signal within this time of the first one does not count as a second request.
const SAME_REQUEST: u64 = 100_000_000;

/// The progress of the shutdown.
#[derive(Debug, Default)]
pub(super) struct Stopping {
    /// When the first signal other than SIGHUP arrived. It moves to the end of that turn, because
    /// signals during the turn are seen only afterwards.
    signaled: Option<Nanos>,
    /// The turn that took the first signal has ended.
    signal_turn_ended: bool,
    /// When the drain began.
    asked: Option<Nanos>,
    /// Until when the node's own drain waits for clients of etcd's API; `None` after it has begun.
    notice_until: Option<Nanos>,
    /// When the node reported that it is drained.
    drained: Option<Nanos>,
    /// When a client last sent something after its goodbye.
    last_input: Nanos,
}

impl Stopping {
    /// Whether the server was asked to stop.
    pub const fn is_asked(&self) -> bool {
        self.asked.is_some()
    }

    /// Takes signals that ask for the end. Returns whether they are a second request. SIGHUP never
    /// counts, because a closing terminal sends two: one from its shell, and one after the shell
    /// has ended.
    fn is_second(&mut self, now: Nanos, signals: &[i32]) -> bool {
        if signals.iter().all(|signal| *signal == SIGHUP) {
            return false;
        }
        now.since(*self.signaled.get_or_insert(now)) >= SAME_REQUEST
    }

    /// Called at the end of every turn.
    pub const fn turn_ends(&mut self, now: Nanos) {
        if self.signaled.is_some() && !self.signal_turn_ended {
            self.signaled = Some(now);
            self.signal_turn_ended = true;
        }
    }

    /// When to check again whether the shutdown is over. It is `None` before a drain.
    pub fn next_wakeup(&self, now: Nanos, drain_timeout: u64) -> Option<Nanos> {
        if self.notice_until.is_some() {
            return self.notice_until;
        }
        let Some(since) = self.drained else { return Some(self.asked?.plus(drain_timeout)) };
        [since.max(self.last_input).plus(QUIET), since.plus(LINGER)]
            .into_iter()
            .find(|at| *at > now)
    }

    /// Whether the loop may end. Returns an error if the drain has taken too long.
    pub fn is_over(
        &self,
        now: Nanos,
        drain_timeout: u64,
        clients: &Clients,
    ) -> Result<bool, ServerError> {
        if let Some(since) = self.drained {
            let is_quiet = now.since(since.max(self.last_input)) >= QUIET;
            let is_sent = clients.output_bytes() == 0
                && !clients.values().any(|client| client.socket.is_unsent());
            return Ok(is_sent && (clients.is_empty() || is_quiet) || now.since(since) >= LINGER);
        }
        if self.asked.is_some_and(|since| now.since(since) >= drain_timeout) {
            return Err(ServerError::DrainTimeout(Duration::from_nanos(drain_timeout)));
        }
        Ok(false)
    }
}

impl<S: Service> EventLoop<S> {
    pub(super) fn take_signals(&mut self, now: Nanos) -> Result<(), ServerError> {
        let signals: Vec<i32> = self.signals.pending().collect();
        if signals.contains(&SIGUSR1) {
            self.write_recorder();
        }
        // A terminal sends SIGHUP when it closes. The daemon then stops, because its keyboard can
        // no longer stop it.
        let reloads = !self.settings.on_terminal || std::io::stdin().is_terminal();
        let others = signals.into_iter().filter(|signal| *signal != SIGUSR1);
        let (again, stop): (Vec<i32>, Vec<i32>) =
            others.partition(|signal| *signal == SIGHUP && reloads);
        if !again.is_empty() {
            self.reload();
        }
        if self.stopping.is_second(now, &stop) {
            return Err(ServerError::Impatient);
        }
        if !stop.is_empty() && !self.stopping.is_asked() {
            log::info!(
                "drain: received a signal, finishing queued requests connections={}",
                self.clients.len()
            );
            self.begin_drain(now);
        }
        Ok(())
    }

    pub(super) fn begin_drain(&mut self, now: Nanos) {
        if self.stopping.is_asked() {
            return;
        }
        self.stopping.asked = Some(now);
        self.stopping.notice_until = Some(now);
        self.wind_down_clients(now);
        self.end_notice(now);
    }

    /// Asks the clients of etcd's API to use another node.
    pub(super) fn wind_down_clients(&mut self, now: Nanos) {
        for key in self.clients.keys() {
            self.clients[key].connection.wind_down();
            self.clients.recount(key);
            self.requeue(now, key);
        }
    }

    /// Begins the node's drain after the clients of etcd's API have left, or their time has passed.
    fn end_notice(&mut self, now: Nanos) {
        let (Some(asked), Some(_)) = (self.stopping.asked, self.stopping.notice_until) else {
            return;
        };
        let longest = self.settings.drain_timeout / 3;
        let staying = self.clients.values().filter_map(|client| client.connection.has_last_calls());
        let notice = staying.map(|has_calls| if has_calls { longest } else { NOTICE.min(longest) });
        self.stopping.notice_until = notice.max().map(|ns| asked.plus(ns)).filter(|at| *at > now);
        if self.stopping.notice_until.is_none() {
            self.service.step(now, Event::Drain, &mut self.effects);
        }
    }

    /// Called in every turn. New clients are refused as soon as another node leads, or if no other
    /// node can.
    pub(super) fn continue_drain(&mut self, now: Nanos) {
        if !self.stopping.is_asked() {
            return;
        }
        self.end_notice(now);
        if self.stopping.notice_until.is_none() && !self.service.is_handing_over() {
            self.listener.close();
        }
    }

    /// Closes the sending side of a finished connection. The socket is closed after the client has
    /// closed its side.
    pub(super) fn finish(&mut self, now: Nanos, key: ClientKey) {
        let client = &mut self.clients[key];
        match client.socket.shutdown() {
            // The next writable edge calls this again.
            Ok(false) => return,
            Ok(true) if !client.connection.input_ended() => {}
            Ok(true) => return self.close(now, key, CloseReason::Finished),
            Err(e) => {
                log_failed("closing", key, &e);
                return self.close(now, key, CloseReason::Finished);
            }
        }
        client.lingering = Some(now);
        if client.readable {
            self.clients.mark_ready(now, key);
        }
        self.sweep_at = Some(self.sweep_at.map_or(now.plus(LINGER), |at| at.min(now.plus(LINGER))));
    }

    /// Reads and drops what a client still sends after we have closed our end.
    pub(super) fn drop_input(&mut self, now: Nanos, key: ClientKey) {
        let client = &mut self.clients[key];
        match client.read(&mut self.scratch) {
            Ok(Some(0)) | Err(_) => return self.close(now, key, CloseReason::Finished),
            Ok(Some(_)) => self.stopping.last_input = now,
            Ok(None) => {}
        }
        if client.readable {
            self.clients.mark_ready(now, key);
        }
    }

    /// Sends the goodbye on each connection, after the node has answered every request.
    pub(super) fn drained(&mut self, now: Nanos) {
        self.stopping.drained.get_or_insert(now);
        for key in self.clients.keys() {
            let client = &mut self.clients[key];
            if client.lingering.is_some() {
                continue;
            }
            client.connection.say_goodbye(now);
            self.clients.recount(key);
            if self.clients[key].connection.output().is_empty() {
                self.requeue(now, key);
            } else {
                self.clients.mark_dirty(key);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use signal_hook::consts::{SIGINT, SIGTERM};

    /// A second SIGHUP does not end the drain, because a terminal sends one when it closes.
    #[test]
    fn a_terminal_that_closes_is_not_impatient() {
        let mut stopping = Stopping::default();
        let later = Nanos(SAME_REQUEST);
        assert!(!stopping.is_second(Nanos(0), &[SIGHUP]));
        assert!(!stopping.is_second(later, &[SIGHUP, SIGTERM]));
        assert!(!stopping.is_second(later.plus(SAME_REQUEST), &[SIGHUP]));
        assert!(stopping.is_second(later.plus(SAME_REQUEST), &[SIGTERM]));
    }

    /// Signals within 100 ms of the first are the same request, because `timeout` sends SIGTERM
    /// twice.
    #[test]
    fn second_signal_within_100_ms() {
        let mut stopping = Stopping::default();
        assert!(!stopping.is_second(Nanos(7), &[SIGTERM, SIGINT]));
        // However long the turn takes.
        stopping.turn_ends(Nanos(SAME_REQUEST));
        stopping.turn_ends(Nanos(9 * SAME_REQUEST));
        assert!(!stopping.is_second(Nanos(SAME_REQUEST * 2 - 1), &[SIGTERM]));
        assert!(stopping.is_second(Nanos(SAME_REQUEST * 2), &[SIGTERM]));
    }
}
