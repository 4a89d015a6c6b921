//! [`Stopping`]: ends all connections when the server stops.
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

use super::client_table::{Clients, LINGER, needs_reset};
use super::context::Context;
use super::queue_limits;
use crate::ServerError;
use crate::clients::client::ClientKey;
use crate::observation::counters::CloseReason;
use beachdb_base::Nanos;
use beachdb_node::Event;
use signal_hook::consts::SIGHUP;
use std::time::Duration;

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
    /// The node's replica was removed from its region.
    is_removed: bool,
}

impl Stopping {
    pub const fn is_asked(&self) -> bool {
        self.asked.is_some()
    }

    pub const fn is_removed(&self) -> bool {
        self.is_removed
    }

    /// Takes signals that ask for the end. Returns whether they are a second request. SIGHUP never
    /// counts, because a closing terminal sends two: one from its shell, and one after the shell
    /// has ended.
    pub fn is_second(&mut self, now: Nanos, signals: &[i32]) -> bool {
        if signals.iter().all(|signal| *signal == SIGHUP) {
            return false;
        }
        now.since(*self.signaled.get_or_insert(now)) >= SAME_REQUEST
    }

    /// Called at the end of every turn of the shutdown.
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
    pub fn is_over(&self, cx: &Context, clients: &Clients) -> Result<bool, ServerError> {
        let (now, drain_timeout) = (cx.now, cx.limits.drain_timeout);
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

    pub fn begin_drain(&mut self, cx: &mut Context, clients: &mut Clients) {
        if self.is_asked() {
            return;
        }

        self.asked = Some(cx.now);
        self.notice_until = Some(cx.now);
        clients.wind_down(cx);
        if beachdb_base::planted!(GoodbyeBeforeReplies) {
            self.drained(cx, clients);
        }
        self.end_notice(cx, clients, cx.now);
    }

    /// Drains the loop of a removed replica as after SIGTERM. The process continues.
    pub fn removed(&mut self, cx: &mut Context, clients: &mut Clients) {
        self.is_removed = true;
        self.begin_drain(cx, clients);
    }

    /// Begins the node's drain after the clients of etcd's API have left, or their time has passed.
    fn end_notice(&mut self, cx: &mut Context, clients: &Clients, now: Nanos) {
        let (Some(asked), Some(_)) = (self.asked, self.notice_until) else { return };

        let longest = cx.limits.drain_timeout / 3;
        let staying =
            clients.values().filter_map(|client| client.connection.etcd()?.has_last_calls());
        let notice = staying.map(|has_calls| if has_calls { longest } else { NOTICE.min(longest) });
        self.notice_until = notice.max().map(|ns| asked.plus(ns)).filter(|at| *at > now);
        if self.notice_until.is_none() {
            cx.step(now, Event::Drain);
        }
    }

    /// Called in every turn. Returns whether new clients must be refused, which is as soon as
    /// another node leads, or if no other node can.
    pub fn continue_drain(&mut self, cx: &mut Context, clients: &Clients) -> bool {
        if !self.is_asked() {
            return false;
        }

        self.end_notice(cx, clients, cx.clock.now());
        self.notice_until.is_none() && !cx.service.is_handing_over()
    }

    /// Reads and drops what a client still sends after we have closed our end.
    pub fn drop_input(
        &mut self,
        cx: &mut Context,
        clients: &mut Clients,
        key: ClientKey,
        scratch: &mut [u8],
    ) {
        match clients[key].read(scratch) {
            // Closing would discard the last replies, so the client gets the rest of `LINGER`.
            Ok(Some(0)) if needs_reset(cx, &clients[key]) => return,
            Ok(Some(0)) | Err(_) => return clients.close(cx, key, CloseReason::Finished),
            Ok(Some(_)) => self.last_input = cx.now,
            Ok(None) => {}
        }
        if clients[key].socket.readable {
            clients.mark_ready(cx.now, key);
        }
    }

    /// Sends the goodbye on each connection, after the node has answered every request.
    pub fn drained(&mut self, cx: &mut Context, clients: &mut Clients) {
        self.drained.get_or_insert(cx.now);
        queue_limits::lift(cx, clients);
        for key in clients.keys() {
            let client = &mut clients[key];
            if client.lingering.is_some() {
                continue;
            }

            client.connection.say_goodbye(cx.now);
            clients.recount(key);
            if clients[key].connection.output().is_empty() {
                clients.requeue(cx, key);
            } else {
                clients.mark_dirty(key);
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
