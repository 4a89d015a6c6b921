//! [`BlockingWire`]: a TCP connection that belongs to one caller, and sends and receives frames.

use super::socket::Socket;
use super::{CLOCK, left};
use crate::ClientOptions;
use crate::core::attempt::{Unanswered, WireError};
use crate::core::deadline::{Limits, connect_deadline, handshake_deadline, with_grace};
use crate::core::inbox::Inbox;
use crate::core::{Health, Wire};
use beachdb_base::Nanos;
use beachdb_env::Clock;
use beachdb_proto::{Request, Response};
use std::io::ErrorKind;
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

/// A connection unused for longer is checked for a close before a request is sent on it.
const CHECK_AFTER: Duration = Duration::from_millis(50);

#[derive(Debug)]
pub(crate) struct BlockingWire {
    socket: Socket,
    inbox: Inbox,
    next_id: u64,
    last_used: Nanos,
    /// The last request that was answered and may be explained, or 0.
    explained: u64,
}

impl BlockingWire {
    pub(super) fn open(
        endpoint: &str,
        address: SocketAddr,
        options: &ClientOptions,
        deadline: Nanos,
    ) -> Result<Self, WireError> {
        let now = CLOCK.now();
        let time = Duration::from_nanos(connect_deadline(now, options, deadline).since(now));
        let stream =
            TcpStream::connect_timeout(&address, time).map_err(|e| WireError::of_connect(&e))?;
        stream.set_nodelay(true).map_err(|e| WireError::Io(format!("TCP_NODELAY: {e}")))?;

        let limit = handshake_deadline(CLOCK.now(), options, deadline);
        let timeout = left(limit);
        let socket = Socket::open(stream, endpoint, options.tls.as_ref(), limit)
            .map_err(|e| describe("", &e, timeout))?;
        let inbox = Inbox::default();
        Ok(Self { socket, inbox, next_id: 1, last_used: CLOCK.now(), explained: 0 })
    }

    pub const fn explained(&self) -> u64 {
        self.explained
    }

    /// Appends a request to `out`, and returns its id.
    pub fn encode(
        &mut self,
        out: &mut Vec<u8>,
        request: &Request<'_>,
        flags: u16,
        deadline: Nanos,
    ) -> Result<u64, WireError> {
        let (id, ms) = (self.next_id, Limits::at(deadline).in_ms(CLOCK.now()));
        request.encode_with_flags(out, id, ms, flags).map_err(|e| WireError::Io(e.to_string()))?;
        self.next_id += 1;
        Ok(id)
    }

    /// Hands all of `bytes` to the kernel. On an error the last frame in them was not handed over
    /// completely, so the server cannot have taken it.
    pub fn send(&mut self, bytes: &[u8], deadline: Nanos) -> Result<(), WireError> {
        self.last_used = CLOCK.now();
        let limit = with_grace(deadline);
        let timeout = Duration::from_nanos(limit.since(self.last_used));
        self.socket.send(bytes, limit).map_err(|e| describe("send: ", &e, timeout))
    }

    /// The next reply, and the id of the request that it answers.
    pub fn receive(&mut self, limits: Limits) -> Result<(u64, Response), WireError> {
        let mut last_arrival = self.last_used;
        loop {
            if let Some(reply) = self.inbox.take_reply()? {
                return Ok(reply);
            }
            self.fill(limits.end_of_wait(self.last_used, last_arrival))?;
            if limits.until < limits.deadline {
                last_arrival = CLOCK.now();
            }
        }
    }

    /// Whether a whole frame is in the buffer already.
    pub fn has_frame(&self) -> bool {
        self.inbox.has_frame()
    }

    fn fill(&mut self, limit: Nanos) -> Result<(), WireError> {
        // The timeout is zero if the caller is late. A reply that has already arrived is still
        // read.
        let timeout = left(limit);
        match self.inbox.fill(|buffer| self.socket.read(buffer, timeout)) {
            Ok(()) => Ok(()),
            Err(e) if e.kind() == ErrorKind::Interrupted => Ok(()),
            Err(e) if e.kind() == ErrorKind::Other => Err(WireError::Io(e.to_string())),
            Err(e) if e.kind() == ErrorKind::WouldBlock && timeout.is_zero() => {
                Err(WireError::Silent("the deadline passed before the reply arrived".into()))
            }
            Err(e) => Err(describe("receive: ", &e, timeout)),
        }
    }
}

impl Wire for BlockingWire {
    async fn exchange(
        &mut self,
        request: &Request<'_>,
        flags: u16,
        limits: Limits,
    ) -> Result<Response, Unanswered> {
        let mut out = Vec::new();
        let id = self.encode(&mut out, request, flags, limits.until).map_err(Unanswered::unsent)?;
        self.send(&out, limits.until).map_err(Unanswered::unsent)?;

        let cause = match self.receive(limits) {
            Ok((about, response)) if about == id => {
                if request.may_be_explained() {
                    self.explained = id;
                }
                return Ok(response);
            }
            Ok((about, _)) => WireError::Protocol(format!(
                "expected a reply to request {id}, received one to request {about}"
            )),
            Err(cause) => cause,
        };
        Err(Unanswered { cause, sent_as: Some(id), was_alone: true })
    }

    /// Nothing is in flight, so any byte is an error frame.
    fn health(&self) -> Health {
        let is_recent = CLOCK.now().since(self.last_used) < CHECK_AFTER.as_nanos() as u64;
        if is_recent || self.inbox.is_empty() && self.socket.is_quiet() {
            return Health::Open;
        }
        Health::Closed
    }
}

fn describe(step: &str, e: &std::io::Error, timeout: Duration) -> WireError {
    match e.kind() {
        ErrorKind::TimedOut if e.get_ref().is_some() => WireError::Silent(format!("{step}{e}")),
        // What a blocking socket with a timeout reports.
        ErrorKind::WouldBlock | ErrorKind::TimedOut => {
            WireError::Silent(format!("{step}timed out after {} ms", timeout.as_millis()))
        }
        _ => WireError::Io(format!("{step}{e}")),
    }
}
