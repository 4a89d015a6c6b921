//! [`Network`]: the sockets of one event loop. The crate `server` has the real implementation, and
//! the simulator has its own.
//!
//! Invariants:
//! - Only [`Network::wait`] and a [`Resolver`] block. Any other call fails with `WouldBlock`
//!   instead.
//! - Events are *edges*. A socket is reported when something changes, and not again while it stays
//!   readable or writable. An event without a change is allowed.
//! - A socket closes when it is dropped, and has no events afterwards.

use std::fmt::Debug;
use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::os::fd::BorrowedFd;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// The most operations in one batch. A larger batch saves little more. It also inflates the
/// measured latency of its first reply.
pub const MAX_BATCH_SOCKETS: usize = 32;
/// The token of the event that a [`Waker`] causes.
pub const WAKE_TOKEN: usize = 0;

/// Ends a [`Network::wait`] from any thread.
pub type Waker = Arc<dyn Fn() + Send + Sync>;
/// Looks up `HOST:PORT`. It may block for many seconds, so only a job calls it.
pub type Resolver = Arc<dyn Fn(&str) -> io::Result<Vec<SocketAddr>> + Send + Sync>;

/// Opens sockets, and waits for their events.
pub trait Network {
    /// Opens a listening socket. Its events have this token.
    fn listen(&self, at: &Place, token: usize) -> io::Result<Box<dyn Listener>>;
    /// Like [`Network::listen`], but connections begin with queues of this size. The default
    /// implementation ignores the size.
    fn listen_with_queues(
        &self,
        at: &Place,
        token: usize,
        _bytes: u32,
    ) -> io::Result<Box<dyn Listener>> {
        self.listen(at, token)
    }
    /// Begins to connect. [`Stream::peer`] has the result after an event.
    fn connect(&self, to: SocketAddr) -> io::Result<Box<dyn Stream>>;
    /// Replaces `events` with the next ones. Waits for the first one until `timeout` has passed.
    fn wait(&self, events: &mut Vec<Event>, timeout: Option<Duration>) -> io::Result<()>;
    /// The function that ends a wait.
    fn waker(&self) -> Waker;
    /// The function that looks up names.
    fn resolver(&self) -> Resolver;
    /// Whether [`Network::run_batch`] does anything.
    fn has_batches(&self) -> bool;
    /// Runs at most [`MAX_BATCH_SOCKETS`] operations on different sockets, and returns their
    /// results in order. `Interrupted` means that an operation was not attempted.
    fn run_batch(&self, operations: &mut [Operation<'_>]) -> Vec<io::Result<usize>>;
}

/// A listening socket.
pub trait Listener: Debug {
    /// Takes the next connection from the listen queue, with the address of its other end. A Unix
    /// socket has no such address.
    fn accept(&self) -> io::Result<(Box<dyn Stream>, Option<SocketAddr>)>;
    /// The address with the port that the system has picked. A Unix socket has none.
    fn address(&self) -> io::Result<Option<SocketAddr>>;
}

/// One end of a connection. It sends small writes without delay.
pub trait Stream: Debug {
    /// Reports the socket's events under this token from now on, beginning with its present state.
    fn register(&mut self, token: usize) -> io::Result<()>;
    /// Receives bytes. The result 0 is the end of the stream. A short read has emptied the socket,
    /// unless it has stopped before the end or before an urgent byte.
    fn receive(&self, to: &mut [u8]) -> io::Result<usize>;
    /// Like [`Stream::receive`], but the bytes stay in the socket.
    fn peek(&self, to: &mut [u8]) -> io::Result<usize>;
    /// Sends as many bytes as the socket takes.
    fn send(&self, bytes: &[u8]) -> io::Result<usize>;
    /// The same for several buffers.
    fn send_vectored(&self, bytes: &[IoSlice<'_>]) -> io::Result<usize>;
    /// Closes the sending side.
    fn shutdown(&self) -> io::Result<()>;
    /// The address of the other end, or `None` while the socket is connecting. A failed attempt is
    /// an error.
    fn peer(&self) -> io::Result<Option<SocketAddr>>;
    /// Limits the socket's unsent bytes to about this number.
    fn limit_unsent(&self, bytes: u32) -> io::Result<()>;
    /// Limits the memory of its receive queue. A lower limit than before can stall the sender.
    fn limit_received(&self, _bytes: u32) -> io::Result<()> {
        Ok(())
    }
    /// The memory that the kernel holds for its two queues, or 0 if that is unknown.
    fn queued_bytes(&self) -> usize {
        0
    }
    /// Makes the socket reset the connection when it is dropped. Otherwise, the kernel may keep
    /// its unsent bytes for minutes.
    fn reset_on_drop(&self) -> io::Result<()> {
        Ok(())
    }
    /// Makes the socket fail if the other host stops answering while the connection is idle.
    fn keep_alive(&self, keepalive: Keepalive) -> io::Result<()>;
    /// The counters of TCP, if the system has them.
    fn tcp_counters(&self) -> Option<TcpCounters>;
    /// The descriptor of a real socket, for [`Network::run_batch`].
    fn descriptor(&self) -> Option<BorrowedFd<'_>>;
}

impl io::Read for dyn Stream {
    fn read(&mut self, to: &mut [u8]) -> io::Result<usize> {
        self.receive(to)
    }
}

impl io::Write for dyn Stream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.send(bytes)
    }

    fn write_vectored(&mut self, bytes: &[IoSlice<'_>]) -> io::Result<usize> {
        self.send_vectored(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The times of TCP's keepalive.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Keepalive {
    /// The first probe follows after this much silence.
    pub interval: Duration,
    /// The socket fails if no probe is answered within this time.
    pub timeout: Duration,
}

/// The address of a listening socket.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Place {
    /// An IP address and a port. Port 0 lets the system pick one.
    Tcp(SocketAddr),
    /// This port on every IPv6 address, but on no IPv4 address.
    AnyIpv6(u16),
    /// The file of a Unix socket.
    Unix(PathBuf),
}

/// A change of one socket.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Event {
    /// The token under which the socket is registered.
    pub token: usize,
    /// Bytes or connections have arrived.
    pub is_readable: bool,
    /// The socket may take more bytes.
    pub is_writable: bool,
    /// The other side has closed its sending side, or the connection has failed.
    pub is_closed: bool,
    /// An urgent byte may have arrived, before which a read stops.
    pub is_urgent: bool,
}

/// One operation of a batch.
pub enum Operation<'a> {
    /// Receives into this buffer.
    Receive(&'a dyn Stream, &'a mut [u8]),
    /// Sends these bytes.
    Send(&'a dyn Stream, &'a [u8]),
}

/// The figures of one TCP connection. The counts wrap around.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct TcpCounters {
    /// The smoothed round-trip time, in microseconds.
    pub round_trip_us: u32,
    /// The bytes that were sent.
    pub bytes_sent: u32,
    /// The segments with data that were sent.
    pub segments_sent: u32,
    /// The segments that were sent again.
    pub retransmitted: u32,
    /// The segments that the other side has received twice.
    pub duplicates: u32,
}
