//! How connections end, one by one and all at once when the server stops.
//!
//! ```text
//!  SIGTERM            leadership is elsewhere      the node has answered everybody
//!  ───────▶ draining ────────────────────────▶ … ──────────────────────────────────▶ goodbye ─────▶ run() ends
//!           new clients are taken               they are refused                      │
//!           until then: followers name          by the system                         ▼ each connection
//!           this node as the leader                    goodbye frame ─▶ replies flushed ─▶ shutdown(Write)
//!                                                         ─▶ read and drop ─▶ the client closes, or silence
//! ```
//!
//! # Invariants
//! - A client learns of every request whether it was taken: it is answered, or the *goodbye*
//!   (`SHUTTING_DOWN` about no request in particular,
//!   [`Connection::say_goodbye`](crate::connection::Connection::say_goodbye)) says that it was not.
//!   That is true because the node answers every request before it is drained, and reads none
//!   afterwards.
//! - A socket is not closed with unread bytes in it while its client may still be sending: the
//!   reset that this makes could destroy replies that are on their way. Our end is closed first,
//!   then the client's bytes are read and dropped until it closes its end.
//! - A second signal ends the drain at once. One within [`SAME_REQUEST`] of the first is the same
//!   request: `timeout` sends SIGTERM to its child and then to its process group.
//! - All of it is bounded: the drain by `drain-timeout`, what follows by [`LINGER`]; a client that
//!   neither sends nor closes holds up the end for [`QUIET`] only, and a helper thread not at all.
//!
//! What it does not do: decide what is answered; that is `node::drain`.

use super::{EventLoop, log_failed};
use crate::ServerError;
use crate::client::ClientKey;
use crate::counters::CloseReason;
use crate::service::Service;
use beachdb_base::Nanos;
use beachdb_node::Event;
use signal_hook::consts::{SIGHUP, SIGUSR1};
use std::io::IsTerminal;
use std::time::Duration;

/// How long a connection is kept at most after our end of it was closed, to let the client read its
/// last replies; and all of them after the node is drained.
pub(super) const LINGER: u64 = 1_000_000_000;
/// A client that has sent nothing for this long after the goodbye is not waited for.
const QUIET: u64 = 200_000_000;

/// A signal that comes so soon after the first one is no second request.
const SAME_REQUEST: u64 = 100_000_000;

/// How far the end has come.
#[derive(Debug, Default)]
pub(super) struct Stopping {
    /// When the turn ended that took the first signal, SIGHUP left out. What comes during that turn
    /// is seen only after it.
    signaled: Option<Nanos>,
    /// That turn has ended.
    counts: bool,
    /// Since the first signal.
    asked: Option<Nanos>,
    /// Since the node said that it is drained.
    drained: Option<Nanos>,
    /// When a client last sent something after its goodbye.
    heard: Nanos,
}

impl Stopping {
    /// Whether the server was asked to stop.
    pub const fn is_asked(&self) -> bool {
        self.asked.is_some()
    }

    /// Takes signals that ask for the end. Returns whether they are a second request. SIGHUP is
    /// none, because a closing terminal sends two: one from its shell, and one when the shell has
    /// ended.
    fn is_second(&mut self, now: Nanos, signals: &[i32]) -> bool {
        if signals.iter().all(|signal| *signal == SIGHUP) {
            return false;
        }
        now.since(*self.signaled.get_or_insert(now)) >= SAME_REQUEST
    }

    /// A turn ends, maybe the one that took the first signal.
    const fn turn_ends(&mut self, now: Nanos) {
        if self.signaled.is_some() && !self.counts {
            (self.signaled, self.counts) = (Some(now), true);
        }
    }
}

impl<S: Service> EventLoop<S> {
    pub(super) fn take_signals(&mut self, now: Nanos) -> Result<(), ServerError> {
        let signals: Vec<i32> = self.signals.pending().collect();
        if signals.contains(&SIGUSR1) {
            self.write_recorder();
        }
        // A terminal that is closed sends SIGHUP. After that the daemon cannot be stopped from its
        // keyboard.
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
        self.stopping.asked.get_or_insert(now);
        self.service.step(now, Event::Drain, &mut self.effects);
    }

    /// New clients are refused as soon as another node leads, or if no other node can.
    pub(super) fn stop_accepting(&mut self) {
        if self.listener.is_some() && self.stopping.is_asked() && !self.service.is_handing_over() {
            // Dropping the socket refuses new connections.
            self.listener = None;
            self.accept_ready = false;
            self.accept_at = None;
        }
    }

    /// Everything is said: closes our end, and the whole connection when the client has closed its
    /// end.
    pub(super) fn finish(&mut self, now: Nanos, key: ClientKey) {
        let client = &mut self.clients[key];
        match client.socket.shutdown() {
            // The next writable edge brings us back.
            Ok(false) => return,
            Ok(true) if !client.connection.input_ended() => {}
            Ok(true) => return self.close(now, key, CloseReason::Finished),
            Err(e) => {
                log_failed("closing", key, &e);
                return self.close(now, key, CloseReason::Finished);
            }
        }
        client.lingering = Some(now);
        if client.readable && client.queued.is_none() {
            client.queued = Some(now);
            self.ready.push(key);
        }
        self.sweep_at = Some(self.sweep_at.map_or(now.plus(LINGER), |at| at.min(now.plus(LINGER))));
    }

    /// Reads and drops what a client still sends after we have closed our end.
    pub(super) fn drop_input(&mut self, now: Nanos, key: ClientKey) {
        let client = &mut self.clients[key];
        match client.read(&mut self.scratch) {
            Ok(Some(0)) | Err(_) => return self.close(now, key, CloseReason::Finished),
            Ok(Some(_)) => self.stopping.heard = now,
            Ok(None) => {}
        }
        if client.readable && client.queued.is_none() {
            client.queued = Some(now);
            self.ready.push(key);
        }
    }

    /// The node has answered every request: says goodbye on each connection.
    pub(super) fn drained(&mut self, now: Nanos) {
        self.stopping.drained.get_or_insert(now);
        let keys: Vec<ClientKey> = self.clients.keys().collect();
        for key in keys {
            let client = &mut self.clients[key];
            if client.lingering.is_some() {
                continue;
            }
            let (held, unsent) =
                (client.connection.held_bytes(), client.connection.output().held_bytes());
            client.connection.say_goodbye(now);
            self.held_bytes -= held;
            self.unsent_bytes += client.connection.output().held_bytes() - unsent;
            if client.connection.output().is_empty() {
                self.requeue(now, key);
            } else {
                self.mark_dirty(key);
            }
        }
    }

    /// When to check again whether the drain is over; `None` before a signal.
    pub(super) fn stop_deadline(&self, now: Nanos) -> Option<Nanos> {
        match (self.stopping.asked, self.stopping.drained) {
            (_, Some(since)) => {
                let quiet = since.max(self.stopping.heard).plus(QUIET);
                [quiet, since.plus(LINGER)].into_iter().find(|at| *at > now)
            }
            (Some(since), None) => Some(since.plus(self.settings.drain_timeout)),
            (None, None) => None,
        }
    }

    /// Whether the loop may end: clients have read their replies, as far as they do, or the drain
    /// took too long.
    pub(super) fn is_over(&mut self, now: Nanos) -> Result<bool, ServerError> {
        self.stopping.turn_ends(self.clock.now());
        if let Some(since) = self.stopping.drained {
            let quiet = now.since(since.max(self.stopping.heard)) >= QUIET;
            let unsent =
                self.unsent_bytes > 0 || self.clients.values().any(|l| l.socket.is_unsent());
            let done = !unsent && (self.clients.is_empty() || quiet);
            return Ok(done || now.since(since) >= LINGER);
        }
        match self.stopping.asked {
            Some(since) if now.since(since) >= self.settings.drain_timeout => {
                Err(ServerError::DrainTimeout(Duration::from_nanos(self.settings.drain_timeout)))
            }
            _ => Ok(false),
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
