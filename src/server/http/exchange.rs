//! A connection of the HTTP port: requests in, answers out, one after the other.

use super::Pages;
use super::page::{Answer, Page, answer};
use beachdb_base::Nanos;
use mio::net::TcpStream;
use mio::{Interest, Registry, Token};
use std::io::{self, Read, Write};
use std::net::Shutdown;

/// From the first byte of a request until its answer was taken, in nanoseconds.
const EXCHANGE_DEADLINE: u64 = 5_000_000_000;
/// A connection without a request is kept this long after an answer: longer than most scrapers wait
/// between two.
const KEEP_ALIVE: u64 = 75_000_000_000;
/// The most bytes that are read and dropped after the last answer.
const MAX_LINGER_BYTES: usize = 64 << 10;

/// One connection of the HTTP port, with its socket and buffers.
#[derive(Debug)]
pub struct Exchange {
    socket: TcpStream,
    /// Bytes of requests without an answer.
    input: Vec<u8>,
    output: Vec<u8>,
    sent: usize,
    /// Whether the connection ends with this answer.
    closes: bool,
    /// Bytes dropped while lingering.
    lingered: usize,
    state: State,
    /// When the request began, or the wait for one.
    since: Nanos,
    /// The last answer is sent, and no byte of the next request has arrived.
    is_kept: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum State {
    Reading,
    Writing,
    /// Everything is sent. What still comes is read and dropped, because closing with unread bytes
    /// would reset the connection before the client has read the answer.
    Lingering,
    Over,
}

/// The state of a connection after [`Exchange::drive`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Left {
    /// The socket would block. The next event continues the exchange.
    Waits,
    /// An answer is sent, and another request may be waiting for the next turn.
    More,
    /// The connection is over.
    Nothing,
}

impl Exchange {
    pub fn new(mut socket: TcpStream, token: Token, now: Nanos, to: &Registry) -> io::Result<Self> {
        to.register(&mut socket, token, Interest::READABLE | Interest::WRITABLE)?;
        Ok(Self {
            socket,
            input: Vec::new(),
            output: Vec::new(),
            sent: 0,
            closes: false,
            lingered: 0,
            state: State::Reading,
            since: now,
            is_kept: false,
        })
    }

    /// Answers that there are too many connections, whatever is asked.
    pub fn refuse(&mut self) {
        let page = Page::text(503, "too many HTTP connections; try again\n");
        self.output = page.encode(None, true, false);
        self.closes = true;
        self.state = State::Writing;
    }

    /// When the connection times out.
    pub fn deadline(&self) -> Nanos {
        self.since.plus(if self.is_kept { KEEP_ALIVE } else { EXCHANGE_DEADLINE })
    }

    /// Since when it waits for its client, unless an answer is on its way.
    pub fn silent_since(&self) -> Option<Nanos> {
        (self.state != State::Writing).then_some(self.since)
    }

    /// Runs until the socket would block, or until an answer is sent on a connection that stays
    /// open.
    pub fn drive(&mut self, now: Nanos, pages: &dyn Pages) -> Left {
        loop {
            let step = match self.state {
                State::Reading => self.read(now, pages),
                State::Writing => self.write(now),
                State::Lingering => self.linger(),
                State::Over => return Left::Nothing,
            };
            match step {
                Ok(true) => return Left::More,
                Ok(false) => {}
                Err(e) if e.kind() == io::ErrorKind::WouldBlock => return Left::Waits,
                Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
                Err(e) => {
                    log::debug!("http: a connection failed error={:?}", e.to_string());
                    return Left::Nothing;
                }
            }
        }
    }

    /// Answers the request that is there, or reads more of it.
    fn read(&mut self, now: Nanos, pages: &dyn Pages) -> io::Result<bool> {
        if !self.input.is_empty()
            && let Some(Answer { bytes, request_len, closes }) = answer(&self.input, pages)
        {
            self.input.drain(..request_len);
            self.output = bytes;
            self.sent = 0;
            self.closes = closes;
            self.state = State::Writing;
            return Ok(false);
        }
        let mut chunk = [0; 2048];
        let n = self.socket.read(&mut chunk)?;
        if n == 0 {
            self.state = State::Over;
        } else if std::mem::take(&mut self.is_kept) {
            self.since = now;
        }
        self.input.extend_from_slice(&chunk[..n]);
        Ok(false)
    }

    /// True when the answer has left and the connection stays open.
    fn write(&mut self, now: Nanos) -> io::Result<bool> {
        self.sent += self.socket.write(&self.output[self.sent..])?;
        if self.sent < self.output.len() {
            return Ok(false);
        }
        self.output = Vec::new();
        if self.closes {
            self.input = Vec::new();
            self.socket.shutdown(Shutdown::Write)?;
            self.state = State::Lingering;
            return Ok(false);
        }
        self.state = State::Reading;
        self.since = now;
        self.is_kept = self.input.is_empty();
        Ok(true)
    }

    /// Reads and drops what is still sent, up to a bound.
    fn linger(&mut self) -> io::Result<bool> {
        let n = self.socket.read(&mut [0; 2048])?;
        self.lingered += n;
        if n == 0 || self.lingered > MAX_LINGER_BYTES {
            self.state = State::Over;
        }
        Ok(false)
    }
}
