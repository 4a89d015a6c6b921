//! [`Channel`]: a client's socket with its buffers, and with its TLS session if it has one.

use crate::sockets::Host;
use crate::world::Certificates;
use beachdb_env::net::Stream;
use beachdb_tls::{ClientTls, Session};
use bytes::{Buf, BytesMut};
use std::io::{self, ErrorKind, IoSlice};
use std::net::SocketAddr;

/// Opens the connections of the clients and of the operator.
#[derive(Clone)]
pub struct Dialer {
    host: Host,
    tls: Option<ClientTls>,
}

impl Dialer {
    pub fn new(host: Host, uses_tls: bool) -> Self {
        Self { host, tls: uses_tls.then(|| Certificates::get().client()) }
    }

    /// The host of all clients.
    pub fn host(&self) -> Host {
        self.host.clone()
    }

    /// Connects to a client port or a peer port.
    pub fn dial(&self, to: SocketAddr) -> Channel {
        self.open(to, self.tls.clone(), None)
    }

    /// The same, with buffers for bulk transfers.
    pub fn dial_wide(&self, to: SocketAddr) -> Channel {
        self.open(to, self.tls.clone(), Some(1 << 20))
    }

    /// The same for HTTP/2.
    pub fn dial_http2(&self, to: SocketAddr) -> Channel {
        self.open(to, self.tls.clone().map(|tls| tls.offering("h2")), None)
    }

    /// Connects to a port without TLS.
    pub fn dial_plain(&self, to: SocketAddr) -> Channel {
        self.open(to, None, None)
    }

    fn open(&self, to: SocketAddr, tls: Option<ClientTls>, buffer_bytes: Option<usize>) -> Channel {
        Channel {
            stream: self.host.dial(to, buffer_bytes),
            tls: tls.map(|tls| tls.connect(&to.to_string()).expect("an address is a valid name")),
            input: BytesMut::new(),
            output: BytesMut::new(),
            is_closed: false,
        }
    }
}

/// One connection of a client.
pub struct Channel {
    stream: Box<dyn Stream>,
    tls: Option<Session>,
    /// The bytes that were received and not used yet.
    pub input: BytesMut,
    /// The bytes that the socket has not taken yet.
    pub output: BytesMut,
    is_closed: bool,
}

impl Channel {
    /// Makes the socket's events wake the clients.
    pub fn registered(mut self, token: usize) -> Self {
        self.stream.register(token).expect("the clients' host has power");
        self
    }

    /// Whether no further input follows.
    pub const fn is_closed(&self) -> bool {
        self.is_closed
    }

    /// Sends and receives as much as possible.
    pub fn poll(&mut self) {
        // The first read may complete the handshake, which the output waits for.
        self.receive();
        self.send();
    }

    /// Only sends, as a client does that ignores its replies.
    pub fn poll_without_reading(&mut self) {
        if self.tls.as_ref().is_some_and(Session::is_handshaking) {
            self.receive();
        }
        self.send();
    }

    pub fn send(&mut self) {
        // The next read reports a broken connection, after the bytes that have arrived.
        while let Ok(len @ 1..) = self.write() {
            self.output.advance(len);
        }
    }

    fn write(&mut self) -> io::Result<usize> {
        match &mut self.tls {
            Some(tls) => tls.write(&mut self.stream, &[IoSlice::new(&self.output)]),
            None => self.stream.send(&self.output),
        }
    }

    fn receive(&mut self) {
        let mut buffer = [0; 4 << 10];
        while !self.is_closed {
            let read = match &mut self.tls {
                Some(tls) => tls.read(&mut self.stream, &mut buffer),
                None => self.stream.receive(&mut buffer),
            };
            match read.map_err(|error| error.kind()) {
                Ok(len @ 1..) => self.input.extend_from_slice(&buffer[..len]),
                Err(ErrorKind::WouldBlock) => return,
                Err(ErrorKind::Interrupted) => {}
                Ok(0) | Err(_) => self.is_closed = true,
            }
        }
    }
}
