//! [`Listener`]: the listening sockets of the client port, which pause after an error.

use crate::net::listeners::Listeners;
use beachdb_base::Nanos;
use mio::net::TcpStream;
use std::io;
use std::net::SocketAddr;

/// The pause after an error, which is usually a lack of descriptors or memory.
const PAUSE: u64 = 100_000_000;

/// Accepts client connections.
pub(super) struct Listener {
    /// `None` after [`Listener::close`].
    socket: Option<Listeners>,
    /// A connection may be waiting. mio reports only the edge, so this lasts until accept blocks.
    is_ready: bool,
    paused_until: Option<Nanos>,
    /// The last attempt failed.
    is_failing: bool,
}

/// A failed attempt to accept, after which the listener pauses.
pub(super) struct Failure {
    pub error: io::Error,
    /// The attempt before this one did not fail.
    pub is_first: bool,
}

impl Listener {
    pub const fn new(socket: Listeners) -> Self {
        Self { socket: Some(socket), is_ready: true, paused_until: None, is_failing: false }
    }

    /// mio has reported the socket.
    pub const fn on_event(&mut self) {
        self.is_ready = true;
    }

    /// Whether [`Listener::accept`] may return a connection without a new event.
    pub const fn has_work(&self) -> bool {
        self.is_ready && self.paused_until.is_none()
    }

    pub const fn next_wakeup(&self) -> Option<Nanos> {
        self.paused_until
    }

    /// Leaves new connections in the kernel's queue until this time.
    pub const fn pause(&mut self, until: Nanos) {
        self.paused_until = Some(until);
    }

    /// Ends the pause early, because a closed connection has freed a descriptor.
    pub fn end_pause(&mut self, now: Nanos) {
        self.paused_until = self.paused_until.and(Some(now));
    }

    /// Drops the socket, so that the kernel refuses new connections.
    pub fn close(&mut self) {
        self.socket = None;
        self.is_ready = false;
        self.paused_until = None;
    }

    /// Returns the next waiting connection.
    pub fn accept(&mut self, now: Nanos) -> Result<Option<(TcpStream, SocketAddr)>, Failure> {
        self.is_ready |= self.paused_until.take_if(|until| *until <= now).is_some();
        if !self.has_work() {
            return Ok(None);
        }
        match self.socket.as_mut().map_or(Ok(None), Listeners::accept) {
            Ok(accepted) => {
                self.is_ready = accepted.is_some();
                self.is_failing &= accepted.is_none();
                Ok(accepted)
            }
            Err(error) => {
                self.paused_until = Some(now.plus(PAUSE));
                Err(Failure { error, is_first: !std::mem::replace(&mut self.is_failing, true) })
            }
        }
    }
}
