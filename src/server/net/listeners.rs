//! [`Listeners`]: the listening sockets of one port, which may have several addresses.
//!
//! All sockets share one token. An event therefore does not name its socket, and
//! [`Listeners::accept`] tries each of them.

use crate::net::accept;
use beachdb_base::Nanos;
use mio::net::{TcpListener, TcpStream};
use std::io;
use std::net::SocketAddr;

/// The pause after an error, which is usually a lack of descriptors or memory.
const PAUSE: u64 = 100_000_000;

/// At least one listening socket.
#[derive(Debug)]
pub struct Listeners {
    sockets: Vec<TcpListener>,
    /// The socket that was tried last. They take turns, so that a busy one does not starve another.
    last: usize,
    /// The time of the next attempt. mio reports only the edge, so it is set until accept blocks.
    due: Option<Nanos>,
}

impl Listeners {
    /// Takes sockets that are registered under the same token.
    pub fn new(sockets: Vec<TcpListener>) -> Self {
        assert!(!sockets.is_empty(), "a port has an address");
        Self { sockets, last: 0, due: Some(Nanos::ZERO) }
    }

    /// The first address, with the port that the system has picked.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.sockets[0].local_addr()
    }

    /// All addresses.
    pub fn local_addrs(&self) -> io::Result<Vec<SocketAddr>> {
        self.sockets.iter().map(TcpListener::local_addr).collect()
    }

    /// mio has reported a socket. This does not end a pause.
    pub fn on_event(&mut self) {
        self.due.get_or_insert(Nanos::ZERO);
    }

    /// When [`Listeners::accept_due`] may return a connection without a new event.
    pub const fn next_wakeup(&self) -> Option<Nanos> {
        self.due
    }

    /// Leaves new connections in the kernel's queue until this time.
    pub const fn pause(&mut self, until: Nanos) {
        self.due = Some(until);
    }

    /// Ends a pause early, because a closed connection has freed a descriptor.
    pub fn end_pause(&mut self) {
        self.due = self.due.and(Some(Nanos::ZERO));
    }

    /// Calls [`Listeners::accept`] if an attempt is due. An error starts a pause.
    pub fn accept_due(&mut self, now: Nanos) -> io::Result<Option<(TcpStream, SocketAddr)>> {
        if self.due.is_none_or(|at| at > now) {
            return Ok(None);
        }

        let accepted = self.accept();
        match accepted {
            Ok(Some(_)) => {}
            Ok(None) => self.due = None,
            Err(_) => self.pause(now.plus(PAUSE)),
        }
        accepted
    }

    /// Returns the next connection, or `None` if no socket has one.
    pub fn accept(&mut self) -> io::Result<Option<(TcpStream, SocketAddr)>> {
        for _ in 0..self.sockets.len() {
            self.last = (self.last + 1) % self.sockets.len();
            if let Some(accepted) = accept::next(|| self.sockets[self.last].accept())? {
                return Ok(Some(accepted));
            }
        }
        Ok(None)
    }
}
