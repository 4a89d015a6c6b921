//! [`Listeners`]: the listening sockets of one port, which may have several addresses.
//!
//! All sockets share one token. An event therefore does not name its socket, and
//! [`Listeners::accept`] tries each of them.

use crate::net::accept;
use mio::net::{TcpListener, TcpStream};
use std::io;
use std::net::SocketAddr;

/// At least one listening socket.
#[derive(Debug)]
pub struct Listeners {
    sockets: Vec<TcpListener>,
    /// The socket that was tried last. They take turns, so that a busy one does not starve another.
    last: usize,
}

impl Listeners {
    /// Takes sockets that are registered under the same token.
    pub fn new(sockets: Vec<TcpListener>) -> Self {
        assert!(!sockets.is_empty(), "a port has an address");
        Self { sockets, last: 0 }
    }

    /// The first address, with the port that the system has picked.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.sockets[0].local_addr()
    }

    /// All addresses.
    pub fn local_addrs(&self) -> io::Result<Vec<SocketAddr>> {
        self.sockets.iter().map(TcpListener::local_addr).collect()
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
