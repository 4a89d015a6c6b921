//! A socket with or without TLS: what connections read from and write to.
//!
//! Invariants: reads and writes never block, and [`Transport::note_read`] tells exactly when the
//! next edge has to be waited for. Of a client that does not speak TLS on a port that does, nothing
//! is taken but its first words, to answer it in its own language ([`Transport::is_plain_on_tls`]).

use crate::tls_config::Place;
use beachdb_base::Nanos;
use beachdb_base::limits::TLS_HANDSHAKE_NS;
use beachdb_tls::Session;
use mio::event::Source;
use mio::net::TcpStream;
use mio::{Interest, Registry, Token};
use std::io::{self, ErrorKind, IoSlice, Read, Write};
use std::net::Shutdown;
use std::os::fd::{AsFd, BorrowedFd};

/// The first byte of every TLS connection.
const TLS_HANDSHAKE: u8 = 0x16;

/// See the module.
#[derive(Debug)]
pub struct Transport {
    socket: TcpStream,
    tls: Option<Box<Session>>,
    /// TLS is expected, and nothing was read yet.
    unheard: bool,
    plain_on_tls: bool,
    /// [`Transport::take_names`] has told them.
    introduced: bool,
    opened_at: Nanos,
    /// Until the handshake is over.
    place: Option<Place>,
}

impl Transport {
    /// A connection that was accepted; with `tls`, on a port that speaks it.
    pub fn accepted(now: Nanos, socket: TcpStream, tls: Option<Session>) -> Self {
        let unheard = tls.is_some();
        let tls = tls.map(Box::new);
        Self {
            socket,
            tls,
            unheard,
            plain_on_tls: false,
            introduced: false,
            opened_at: now,
            place: None,
        }
    }

    /// The same; its handshake has this place among those that clients have not finished.
    pub fn greeted(now: Nanos, socket: TcpStream, tls: Option<(Session, Place)>) -> Self {
        let (tls, place) = tls.unzip();
        Self { place, ..Self::accepted(now, socket, tls) }
    }

    /// When it was accepted, or begun.
    pub const fn opened_at(&self) -> Nanos {
        self.opened_at
    }

    /// A connection that this side opens.
    pub fn dialed(now: Nanos, socket: TcpStream, tls: Option<Session>) -> Self {
        Self { unheard: false, ..Self::accepted(now, socket, tls) }
    }

    /// The socket, to ask about the connection.
    pub const fn socket(&self) -> &TcpStream {
        &self.socket
    }

    /// The socket, if its bytes need no TLS, so that a batch can receive and send them.
    pub fn plain(&self) -> Option<BorrowedFd<'_>> {
        self.tls.is_none().then(|| self.socket.as_fd())
    }

    /// Whether whoever is there speaks plainly on a port of TLS.
    pub const fn is_plain_on_tls(&self) -> bool {
        self.plain_on_tls
    }

    /// The names that the certificate of whoever is there is for; once, as soon as they are known.
    pub fn take_names(&mut self) -> Vec<String> {
        match &self.tls {
            Some(tls) if !self.introduced && !tls.is_handshaking() => {
                self.introduced = true;
                tls.peer_names()
            }
            _ => Vec::new(),
        }
    }

    /// Whether bytes must be read for TLS itself to continue, even if the connection wants none.
    pub fn is_handshaking(&self) -> bool {
        self.tls.as_ref().is_some_and(|tls| tls.is_handshaking())
    }

    /// Whether the handshake takes too long.
    pub fn is_late(&self, now: Nanos) -> bool {
        now.since(self.opened_at) > TLS_HANDSHAKE_NS && self.is_handshaking()
    }

    /// Whether bytes that were taken have not left; [`Transport::push`] them at the next edge.
    pub fn is_unsent(&self) -> bool {
        self.tls.as_ref().is_some_and(|tls| tls.is_unsent())
    }

    /// Whether the socket has taken bytes of TLS since this was asked last.
    pub fn take_progress(&mut self) -> bool {
        self.tls.as_mut().is_some_and(|tls| tls.take_progress())
    }

    /// What the last read cost beyond the bytes that it brought, measured in bytes.
    pub fn cost(&self) -> usize {
        self.tls.as_ref().map_or(0, |tls| tls.cost())
    }

    /// Sends what was taken, as far as the socket takes it.
    pub fn push(&mut self) -> io::Result<()> {
        match self.flush() {
            Err(e) if e.kind() != ErrorKind::WouldBlock => Err(e),
            _ => Ok(()),
        }
    }

    /// Says that nothing more will be sent, and closes this end. False: the socket has not taken
    /// that yet; once more at the next edge, when [`Transport::is_unsent`] is over.
    pub fn shutdown(&mut self) -> io::Result<bool> {
        if let Some(tls) = &mut self.tls {
            match tls.close(&mut self.socket) {
                Err(e) if e.kind() == ErrorKind::WouldBlock => return Ok(false),
                said => said?,
            }
        }
        self.socket.shutdown(Shutdown::Write).map(|()| true)
    }

    /// Interprets a read into `room` bytes, of a socket that mio reports by edges. `readable` says
    /// afterwards whether there may be more without another edge; `read_closed` is whether the
    /// other end has said that it is done. `None`: nothing there now.
    pub fn note_read(
        &self,
        readable: &mut bool,
        read_closed: bool,
        read: io::Result<usize>,
        room: usize,
    ) -> io::Result<Option<usize>> {
        match read {
            Ok(n) => {
                // A short read has emptied the socket, and the next byte brings the next edge; but
                // the end of the stream brings none after the edge it came with. TLS knows whether
                // it has kept something.
                let more = match &self.tls {
                    None => n == room,
                    Some(tls) => tls.may_have_more(),
                };
                *readable = n > 0 && (more || read_closed);
                Ok(Some(n))
            }
            // There may be more: a signal came, or TLS has done enough for one turn.
            Err(e) if e.kind() == ErrorKind::Interrupted => Ok(None),
            Err(e) => {
                *readable = false;
                if e.kind() == ErrorKind::WouldBlock { Ok(None) } else { Err(e) }
            }
        }
    }
}

impl Read for Transport {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        if self.unheard {
            let mut first = [0];
            if self.socket.peek(&mut first)? > 0 && first[0] != TLS_HANDSHAKE {
                self.tls = None;
                self.plain_on_tls = true;
            }
            self.unheard = false;
        }
        let read = match &mut self.tls {
            None => self.socket.read(out),
            Some(tls) => tls.read(&mut self.socket, out),
        };
        if self.place.is_some() && !self.is_handshaking() {
            self.place = None;
        }
        read
    }
}

impl Write for Transport {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match &mut self.tls {
            None => self.socket.write(bytes),
            Some(tls) => tls.write(&mut self.socket, &[IoSlice::new(bytes)]),
        }
    }

    fn write_vectored(&mut self, bytes: &[IoSlice<'_>]) -> io::Result<usize> {
        match &mut self.tls {
            None => self.socket.write_vectored(bytes),
            Some(tls) => tls.write(&mut self.socket, bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        match &mut self.tls {
            None => Ok(()),
            Some(tls) => tls.flush(&mut self.socket),
        }
    }
}

impl Source for Transport {
    fn register(&mut self, to: &Registry, token: Token, interests: Interest) -> io::Result<()> {
        self.socket.register(to, token, interests)
    }

    fn reregister(&mut self, to: &Registry, token: Token, interests: Interest) -> io::Result<()> {
        self.socket.reregister(to, token, interests)
    }

    fn deregister(&mut self, from: &Registry) -> io::Result<()> {
        self.socket.deregister(from)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pitfall_54_an_edge_is_read_until_nothing_is_left_and_one_for_nothing_is_harmless() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let mut client = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (socket, _) = listener.accept().unwrap();
        socket.set_nonblocking(true).unwrap();
        let mut transport = Transport::accepted(Nanos::ZERO, TcpStream::from_std(socket), None);
        let read = |transport: &mut Transport| {
            let mut readable = true;
            let read = transport.read(&mut [0; 4]);
            let n = transport.note_read(&mut readable, false, read, 4).unwrap();
            (n, readable)
        };
        assert_eq!(read(&mut transport), (None, false), "an edge for nothing");
        client.write_all(b"sixteen and more").unwrap();
        while transport.socket().peek(&mut [0; 99]).unwrap_or(0) < 16 {
            std::thread::yield_now();
        }
        for _ in 0..4 {
            assert_eq!(read(&mut transport), (Some(4), true), "no other edge would come");
        }
        assert_eq!(read(&mut transport), (None, false));
        client.write_all(b"few").unwrap();
        while transport.socket().peek(&mut [0; 99]).is_err() {
            std::thread::yield_now();
        }
        assert_eq!(read(&mut transport), (Some(3), false), "the next byte brings an edge");
    }
}
