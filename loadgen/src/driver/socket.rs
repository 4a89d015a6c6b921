//! A socket with or without TLS, for edge-triggered events.

use beachdb_client::ClientTls;
use beachdb_tls::Session;
use mio::net::TcpStream;
use std::io::{self, IoSlice, Read, Write};
use std::net::SocketAddr;

/// A non-blocking TCP connection, with or without TLS.
pub(crate) struct Socket {
    tcp: TcpStream,
    tls: Option<Box<Session>>,
}

impl Socket {
    /// Wraps a connection to `endpoint`, which may still be in progress. Reads and writes continue
    /// the TLS handshake.
    pub(crate) fn new(
        tcp: TcpStream,
        endpoint: SocketAddr,
        tls: Option<&ClientTls>,
    ) -> io::Result<Self> {
        let tls = tls.map(|tls| tls.connect(&endpoint.to_string())).transpose();
        Ok(Self { tcp, tls: tls.map_err(io::Error::other)?.map(Box::new) })
    }

    pub(crate) const fn tcp(&mut self) -> &mut TcpStream {
        &mut self.tcp
    }

    /// Whether more bytes may be available without another event, after a read of `got` bytes into
    /// a buffer of `room` bytes. A short read means that the socket is empty (epoll(7)).
    pub(super) fn may_have_more(&self, got: usize, room: usize) -> bool {
        self.tls.as_ref().map_or(got == room, |tls| tls.may_have_more())
    }
}

impl Read for Socket {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        match &mut self.tls {
            None => self.tcp.read(out),
            Some(tls) => tls.read(&mut self.tcp, out),
        }
    }
}

impl Write for Socket {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match &mut self.tls {
            None => self.tcp.write(bytes),
            Some(tls) => tls.write(&mut self.tcp, &[IoSlice::new(bytes)]),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        self.tls.as_mut().map_or(Ok(()), |tls| tls.flush(&mut self.tcp))
    }
}
