//! A socket with or without TLS: what connections read from and write to.
//!
//! Invariants: reads and writes never block, and [`Transport::readable`] is false exactly when the
//! caller must wait for the next edge. If a client does not use TLS on a TLS port, only its first
//! bytes are read. They select the protocol of the error ([`Transport::is_plain_on_tls`]).

use crate::net::listeners::Security;
use crate::net::tls_config::Place;
use beachdb_base::Nanos;
use beachdb_base::access::COMMON_NAME;
use beachdb_base::limits::TLS_HANDSHAKE_NS;
use beachdb_env::net::{Event, Stream};
use beachdb_tls::Session;
use std::io::{self, ErrorKind, IoSlice, Read, Write};

/// The first byte of every TLS connection.
const TLS_HANDSHAKE: u8 = 0x16;

/// The progress of a step of a client's handshake through the queues of the event loop.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Step {
    /// The connection needs no permission, or its handshake is complete.
    Free,
    /// It waits for the client.
    Idle,
    /// The client's message stays in the socket.
    Asked,
    /// The connection is in a queue.
    Queued,
    /// The next read takes the step.
    Allowed,
}

/// A non-blocking TCP socket, with its TLS session if it has one.
#[derive(Debug)]
pub struct Transport {
    socket: Box<dyn Stream>,
    tls: Option<Box<Session>>,
    /// The socket may have bytes: an edge was seen, and no read has emptied it since.
    pub readable: bool,
    /// The other side has closed its end. The end of the stream brings no edge of its own.
    is_closed: bool,
    /// An urgent byte has come, and no read has blocked since. A read stops before such a byte.
    is_urgent: bool,
    /// TLS is expected, and nothing was read yet.
    awaits_first_byte: bool,
    plain_on_tls: bool,
    allows_plain: bool,
    /// [`Transport::take_names`] has returned the names.
    introduced: bool,
    opened_at: Nanos,
    /// When the connection was opened, or admitted to its handshake.
    handshake_since: Nanos,
    step: Step,
    /// Held from the admission until the handshake is complete.
    place: Option<Place>,
}

impl Transport {
    /// An accepted connection, on which bytes may have arrived. `tls` is set if its port uses TLS.
    pub fn accepted(now: Nanos, socket: Box<dyn Stream>, tls: Option<Session>) -> Self {
        Self {
            socket,
            awaits_first_byte: tls.is_some(),
            tls: tls.map(Box::new),
            readable: true,
            is_closed: false,
            is_urgent: false,
            plain_on_tls: false,
            allows_plain: false,
            introduced: false,
            opened_at: now,
            handshake_since: now,
            step: Step::Free,
            place: None,
        }
    }

    /// An accepted client connection, whose handshake waits for [`Transport::allow_step`].
    pub fn of_client(now: Nanos, socket: Box<dyn Stream>, tls: Option<Session>) -> Self {
        let step = if tls.is_some() { Step::Idle } else { Step::Free };
        Self { step, ..Self::accepted(now, socket, tls) }
    }

    /// Whether a read has found a message of the handshake. This is true once for each step.
    pub fn take_step_request(&mut self) -> bool {
        let has_asked = self.step == Step::Asked;
        if has_asked {
            self.step = Step::Queued;
        }
        has_asked
    }

    /// Whether the handshake waits for this side.
    pub const fn awaits_step(&self) -> bool {
        matches!(self.step, Step::Asked | Step::Queued | Step::Allowed)
    }

    /// Whether it waits for its first step.
    pub const fn awaits_admission(&self) -> bool {
        self.awaits_step() && self.place.is_none()
    }

    /// Counts the handshake against the limit, and starts its timeout.
    pub fn admit(&mut self, now: Nanos, place: Place) {
        self.place = Some(place);
        self.handshake_since = now;
    }

    /// Lets the next read take a step of the handshake.
    pub fn allow_step(&mut self) {
        self.step = Step::Allowed;
    }

    /// Whether that read has yet to happen.
    pub const fn has_allowed_step(&self) -> bool {
        matches!(self.step, Step::Allowed)
    }

    /// The time from which a slow handshake is the other side's fault.
    pub const fn handshake_since(&self) -> Nanos {
        self.handshake_since
    }

    /// Lets the client omit TLS if its endpoint has both schemes.
    pub fn with_security(self, security: Security) -> Self {
        Self { allows_plain: security == Security::Either, ..self }
    }

    /// When it was accepted, or begun.
    pub const fn opened_at(&self) -> Nanos {
        self.opened_at
    }

    /// A connection that this side opens.
    pub fn dialed(now: Nanos, socket: Box<dyn Stream>, tls: Option<Session>) -> Self {
        Self { awaits_first_byte: false, readable: false, ..Self::accepted(now, socket, tls) }
    }

    pub fn socket(&self) -> &dyn Stream {
        &*self.socket
    }

    /// Reports the events of the socket under this token from now on.
    pub fn register(&mut self, token: usize) -> io::Result<()> {
        self.socket.register(token)
    }

    /// The socket, if its bytes need no TLS, so that a batch can receive and send them.
    pub fn plain(&self) -> Option<&dyn Stream> {
        self.tls.is_none().then(|| self.socket())
    }

    pub const fn is_tls(&self) -> bool {
        self.tls.is_some()
    }

    /// Whether the other side does not use TLS, although this port requires it.
    pub const fn is_plain_on_tls(&self) -> bool {
        self.plain_on_tls
    }

    pub(crate) fn tls(&self) -> Option<&Session> {
        self.tls.as_deref()
    }

    /// The names in the other side's certificate. They are returned only once, as soon as they are
    /// known.
    pub fn take_names(&mut self) -> Vec<String> {
        match &self.tls {
            Some(tls) if !self.introduced && !tls.is_handshaking() => {
                self.introduced = true;
                let common = tls.peer_common_name().map(|name| format!("{COMMON_NAME}{name}"));
                tls.peer_names().into_iter().chain(common).collect()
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
        now.since(self.handshake_since) > TLS_HANDSHAKE_NS
            && self.is_handshaking()
            && !self.awaits_admission()
    }

    /// Whether accepted bytes are still unsent. Call [`Transport::push`] at the next edge.
    pub fn is_unsent(&self) -> bool {
        self.tls.as_ref().is_some_and(|tls| tls.is_unsent())
    }

    /// Whether the socket has taken TLS bytes since the last call.
    pub fn take_progress(&mut self) -> bool {
        self.tls.as_mut().is_some_and(|tls| tls.take_progress())
    }

    /// What the last read cost beyond the bytes that it brought, measured in bytes.
    pub fn cost(&self) -> usize {
        self.tls.as_ref().map_or(0, |tls| tls.cost())
    }

    /// Sends as many of the accepted bytes as the socket takes.
    pub fn push(&mut self) -> io::Result<()> {
        self.tls.as_mut().map_or(Ok(()), |tls| tls.push(&mut self.socket))
    }

    /// Closes the sending side, after TLS's `close_notify`. Returns false if the socket would
    /// block. The caller then tries again at the next edge, once [`Transport::is_unsent`] is false.
    pub fn shutdown(&mut self) -> io::Result<bool> {
        if let Some(tls) = &mut self.tls {
            match tls.close(&mut self.socket) {
                Err(e) if e.kind() == ErrorKind::WouldBlock => return Ok(false),
                said => said?,
            }
        }
        self.socket.shutdown().map(|()| true)
    }

    /// Records an edge, and returns whether the socket should be read.
    pub const fn on_event(&mut self, event: Event) -> bool {
        let is_readable = event.is_readable || event.is_closed;
        self.readable |= is_readable;
        self.is_closed |= event.is_closed;
        self.is_urgent |= event.is_urgent;
        is_readable
    }

    /// Whether the other side has closed its end.
    pub const fn is_closed(&self) -> bool {
        self.is_closed
    }

    /// Reads once. Returns `None` if no bytes are available now.
    pub fn read_once(&mut self, to: &mut [u8]) -> io::Result<Option<usize>> {
        let read = self.read(to);
        self.note_read(read, to.len())
    }

    /// The same for a read that is done, into a buffer of `capacity` bytes.
    pub fn note_read(
        &mut self,
        read: io::Result<usize>,
        capacity: usize,
    ) -> io::Result<Option<usize>> {
        let read = match read {
            Ok(n) => {
                // A short read has emptied the socket, so the next byte brings the next edge. TLS
                // knows whether it has buffered bytes.
                let more = match &self.tls {
                    None => n == capacity && !beachdb_base::planted!(FullReadEmptiesSocket),
                    Some(tls) => tls.may_have_more(),
                };
                self.readable = n > 0 && (more || self.is_closed || self.is_urgent);
                Ok(Some(n))
            }
            // There may be more: a signal came, or TLS has done enough for one turn.
            Err(e) if e.kind() == ErrorKind::Interrupted => Ok(None),
            Err(e) => {
                self.readable = false;
                if e.kind() == ErrorKind::WouldBlock { Ok(None) } else { Err(e) }
            }
        };
        self.is_urgent &= self.readable;
        read
    }
}

impl Read for Transport {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        if self.awaits_first_byte {
            let mut first = [0];
            if self.socket.peek(&mut first)? == 0 {
                self.step = Step::Free;
            } else if first[0] != TLS_HANDSHAKE {
                self.tls = None;
                self.plain_on_tls = !self.allows_plain;
                self.step = Step::Free;
            }
            self.awaits_first_byte = false;
        }
        if self.step == Step::Idle {
            self.step = Step::Asked;
        }
        if matches!(self.step, Step::Asked | Step::Queued) {
            return Err(ErrorKind::WouldBlock.into());
        }

        let read = match &mut self.tls {
            None => self.socket.read(out),
            Some(tls) => tls.read(&mut self.socket, out),
        };
        if self.step == Step::Allowed && self.is_handshaking() {
            self.step = Step::Idle;
        } else if self.step == Step::Allowed {
            (self.step, self.place) = (Step::Free, None);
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pitfall_54_an_edge_is_read_until_nothing_is_left_and_one_for_nothing_is_harmless() {
        let (mut sockets, mut clients) = crate::net::os_network::connected_pairs(1);
        let mut client = clients.remove(0);
        let mut transport = Transport::accepted(Nanos::ZERO, sockets.remove(0), None);
        let read = |transport: &mut Transport| {
            transport.readable = true;
            (transport.read_once(&mut [0; 4]).unwrap(), transport.readable)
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
