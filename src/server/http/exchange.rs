//! A connection of the HTTP port: requests in, answers out, one after the other.

use super::Pages;
use super::page::{Answer, Responder};
use crate::net::transport::Transport;
use beachdb_base::Nanos;
use bytes::Bytes;
use std::io::{self, Read, Write};
use std::net::SocketAddr;

/// From the first byte of a request until its answer was taken, in nanoseconds.
const EXCHANGE_DEADLINE: u64 = 5_000_000_000;
/// A connection without a request is kept this long after an answer: longer than most scrapers wait
/// between two.
const KEEP_ALIVE: u64 = 75_000_000_000;
/// A viewer is closed if it takes no complete event for this long.
const VIEWER_DEADLINE: u64 = 30_000_000_000;
/// The most bytes that are read and dropped after the last answer.
const MAX_LINGER_BYTES: usize = 64 << 10;

/// One connection of the HTTP port, with its socket and buffers.
#[derive(Debug)]
pub struct Exchange {
    socket: Transport,
    client: SocketAddr,
    responder: Responder,
    output: Bytes,
    sent: usize,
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
    /// The answer is a stream of events, which ends with the connection.
    Streaming,
    Over,
}

/// The state of a connection after [`Exchange::drive`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Progress {
    /// The socket would block. The next event continues the exchange.
    Blocked,
    /// An answer is sent, and another request may be waiting for the next turn.
    Runnable,
    /// The connection is over.
    Closed,
}

impl Exchange {
    pub fn new(
        mut socket: Transport,
        client: SocketAddr,
        token: usize,
        now: Nanos,
    ) -> io::Result<Self> {
        socket.register(token)?;
        Ok(Self {
            socket,
            client,
            responder: Responder::new(),
            output: Bytes::new(),
            sent: 0,
            lingered: 0,
            state: State::Reading,
            since: now,
            is_kept: false,
        })
    }

    /// Answers that there are too many connections, whatever is asked.
    pub fn refuse(&mut self) {
        let answer = self.responder.refuse();
        self.begin_answer(answer);
    }

    fn begin_answer(&mut self, Answer { bytes, streams, .. }: Answer) {
        self.output = bytes.into();
        self.sent = 0;
        self.state = if streams { State::Streaming } else { State::Writing };
    }

    /// When the connection times out.
    pub fn deadline(&self) -> Nanos {
        self.since.plus(match self.state {
            State::Streaming => VIEWER_DEADLINE,
            _ if self.is_kept => KEEP_ALIVE,
            _ => EXCHANGE_DEADLINE,
        })
    }

    pub fn is_viewer(&self) -> bool {
        self.state == State::Streaming
    }

    /// Sends an event if this is a viewer, and if the previous event is sent.
    pub fn offer(&mut self, now: Nanos, event: &Bytes) -> Progress {
        if !self.is_viewer() || self.sent < self.output.len() {
            return Progress::Blocked;
        }
        self.output = event.clone();
        self.sent = 0;
        self.since = now;
        self.run(Self::stream)
    }

    /// Since when it waits for its client, unless an answer is on its way.
    pub fn silent_since(&self) -> Option<Nanos> {
        (!matches!(self.state, State::Writing | State::Streaming)).then_some(self.since)
    }

    /// Runs until the socket would block, or until an answer is sent on a connection that stays
    /// open.
    pub fn drive(&mut self, now: Nanos, pages: &dyn Pages, may_stream: bool) -> Progress {
        self.run(|this| match this.state {
            State::Reading => this.read(now, pages, may_stream),
            State::Writing => this.write(now),
            State::Streaming => this.stream(),
            State::Lingering | State::Over => this.linger(),
        })
    }

    /// Repeats a step. It returns true if an answer is sent.
    fn run(&mut self, mut step: impl FnMut(&mut Self) -> io::Result<bool>) -> Progress {
        while self.state != State::Over {
            match step(self) {
                Ok(true) => return Progress::Runnable,
                Ok(false) => {}
                Err(e) if e.kind() == io::ErrorKind::WouldBlock => return Progress::Blocked,
                // TLS has done enough for one turn.
                Err(e) if e.kind() == io::ErrorKind::Interrupted => return Progress::Runnable,
                Err(e) => {
                    log::debug!("http: a connection failed error={:?}", e.to_string());
                    return Progress::Closed;
                }
            }
        }
        Progress::Closed
    }

    /// Sends the rest of the event. After that, it only notices the end of the connection.
    fn stream(&mut self) -> io::Result<bool> {
        if self.sent == self.output.len() {
            self.socket.flush()?;
            return self.linger();
        }
        self.sent += self.socket.write(&self.output[self.sent..])?;
        Ok(false)
    }

    /// Answers the request that is there, or reads more of it.
    fn read(&mut self, now: Nanos, pages: &dyn Pages, may_stream: bool) -> io::Result<bool> {
        if let Some(answer) = self.responder.answer(pages, may_stream) {
            if answer.is_foreign_host {
                pages.note_foreign_host(self.client);
            }
            self.begin_answer(answer);
            return Ok(false);
        }
        let mut chunk = [0; 2048];
        let n = self.socket.read(&mut chunk).inspect_err(|e| pages.note_failure(self.client, e))?;
        if n == 0 || self.socket.is_plain_on_tls() {
            self.state = State::Over;
        } else if std::mem::take(&mut self.is_kept) {
            self.since = now;
        }
        self.responder.connection.input.extend_from_slice(&chunk[..n]);
        Ok(false)
    }

    /// True when the answer has left and the connection stays open.
    fn write(&mut self, now: Nanos) -> io::Result<bool> {
        if self.sent < self.output.len() {
            self.sent += self.socket.write(&self.output[self.sent..])?;
            return Ok(false);
        }
        self.socket.flush()?;
        self.output = Bytes::new();
        if self.responder.connection.is_last() {
            if !self.socket.shutdown()? {
                return Err(io::ErrorKind::WouldBlock.into());
            }
            self.state = State::Lingering;
            return Ok(false);
        }
        self.state = State::Reading;
        self.since = now;
        self.is_kept = self.responder.connection.input.is_empty();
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_viewer_that_does_not_read_misses_events_and_times_out() {
        let (mut sockets, _viewers) = crate::net::os_network::connected_pairs(1);
        let socket = Transport::accepted(Nanos(0), sockets.remove(0), None);
        let mut exchange = Exchange::new(socket, ([127, 0, 0, 1], 1).into(), 1, Nanos(0)).unwrap();
        exchange.state = State::Streaming;

        // No socket buffer holds this event.
        let large = Bytes::from(vec![0; 64 << 20]);
        assert!(exchange.offer(Nanos(1), &large) == Progress::Blocked);
        assert!(exchange.offer(Nanos(2), &Bytes::from("missed")) == Progress::Blocked);
        assert_eq!(exchange.output.len(), large.len());
        assert_eq!(exchange.deadline(), Nanos(1 + VIEWER_DEADLINE));
    }
}
