//! [`OsNetwork`]: the real [`Network`], on mio. No other code of the server opens a socket for
//! clients or peers.

use super::socket_batch::SocketBatch;
use beachdb_env::net::{
    Event, Keepalive, Listener, Network, Operation, Place, Resolver, Stream, TcpCounters,
    WAKE_TOKEN, Waker,
};
use beachdb_env::os::special_files::{remove_socket, share_socket};
use beachdb_env::os::{deepen_backlog, platform};
use mio::event::Source;
use mio::net::TcpStream;
use mio::unix::SourceFd;
use mio::{Events, Interest, Poll, Token};
use socket2::{Domain, SockAddr, SockRef, Socket, TcpKeepalive, Type};
use std::cell::RefCell;
use std::io::{self, ErrorKind, IoSlice, PipeReader, PipeWriter, Read, Write};
use std::net::{Ipv6Addr, Shutdown, SocketAddr, ToSocketAddrs};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use std::os::unix::net::UnixStream;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

const EVENTS_PER_WAIT: usize = 1_024;
/// One lost probe must not end a connection.
const KEEPALIVE_PROBES: u32 = 3;

/// What mio reports of a connection. An urgent byte counts as readable, too.
#[cfg(target_os = "linux")]
const INTEREST: Interest = Interest::READABLE.add(Interest::WRITABLE).add(Interest::PRIORITY);
/// What mio reports of a connection. Here it does not report urgent bytes.
#[cfg(not(target_os = "linux"))]
const INTEREST: Interest = Interest::READABLE.add(Interest::WRITABLE);

/// Each socket registers itself here.
type SharedPoll = Rc<RefCell<Poll>>;

/// The sockets of one thread.
pub struct OsNetwork {
    poll: SharedPoll,
    events: RefCell<Events>,
    waker: Waker,
    batch: RefCell<SocketBatch>,
}

impl OsNetwork {
    /// With `tries_io_uring`, batches are on if the kernel allows them.
    pub fn new(tries_io_uring: bool) -> io::Result<Self> {
        Self::with_wake_failure(tries_io_uring, |e| {
            eprintln!("beachd: cannot wake the event loop: {e}");
            std::process::abort();
        })
    }

    /// Calls `fail` if a wakeup fails. It must end the loop, which could otherwise sleep forever.
    pub fn with_wake_failure(
        tries_io_uring: bool,
        fail: impl Fn(io::Error) + Send + Sync + 'static,
    ) -> io::Result<Self> {
        let poll = Poll::new()?;
        let waker = mio::Waker::new(poll.registry(), Token(WAKE_TOKEN))?;
        let wake = move || waker.wake().unwrap_or_else(&fail);

        let batch = if tries_io_uring { SocketBatch::open() } else { SocketBatch::default() };
        Ok(Self {
            poll: Rc::new(RefCell::new(poll)),
            events: RefCell::new(Events::with_capacity(EVENTS_PER_WAIT)),
            waker: Arc::new(wake),
            batch: RefCell::new(batch),
        })
    }

    /// Reports under `token` when a source other than a connection becomes readable.
    pub fn register(&self, source: &mut impl Source, token: usize) -> io::Result<()> {
        self.poll.borrow().registry().register(source, Token(token), Interest::READABLE)
    }

    /// Returns both ends of a pipe, whose reader reports under `token`.
    pub fn pipe(&self, token: usize) -> io::Result<(PipeReader, PipeWriter)> {
        let (reader, writer) = io::pipe()?;
        self.register(&mut SourceFd(&reader.as_raw_fd()), token)?;
        Ok((reader, writer))
    }

    fn listen_on(&self, socket: Socket, token: usize) -> io::Result<Box<dyn Listener>> {
        // This call also begins to listen.
        deepen_backlog(&socket)?;
        socket.set_nonblocking(true)?;
        self.register(&mut SourceFd(&socket.as_raw_fd()), token)?;
        Ok(Box::new(OsListener { socket, poll: Rc::clone(&self.poll) }))
    }
}

impl Network for OsNetwork {
    fn listen(&self, at: &Place, token: usize) -> io::Result<Box<dyn Listener>> {
        self.listen_on(bind(at)?, token)
    }

    fn listen_with_queues(
        &self,
        at: &Place,
        token: usize,
        bytes: u32,
    ) -> io::Result<Box<dyn Listener>> {
        let socket = bind(at)?;
        // Kernels before Linux 5.14 lack one of the options.
        if let Err(e) = platform::begin_with_queues(socket.as_fd(), bytes) {
            log::debug!("net: cannot set the first queues error={:?}", e.to_string());
        }
        self.listen_on(socket, token)
    }

    fn connect(&self, to: SocketAddr) -> io::Result<Box<dyn Stream>> {
        Ok(OsStream::boxed(TcpStream::connect(to)?, &self.poll))
    }

    fn wait(&self, events: &mut Vec<Event>, timeout: Option<Duration>) -> io::Result<()> {
        let (mut poll, mut polled) = (self.poll.borrow_mut(), self.events.borrow_mut());
        let mut result = poll.poll(&mut polled, timeout);
        while result.as_ref().is_err_and(|e| e.kind() == ErrorKind::Interrupted) {
            // A signal ended the sleep, or the process was paused. Input that has arrived in the
            // meantime must be handled before the timers.
            result = poll.poll(&mut polled, Some(Duration::ZERO));
        }
        result?;

        events.clear();
        events.extend(polled.iter().map(|event| Event {
            token: event.token().0,
            is_readable: event.is_readable(),
            is_writable: event.is_writable(),
            is_closed: event.is_read_closed() || event.is_error(),
            // On systems that do not report urgent bytes, any read may stop before one.
            is_urgent: event.is_priority() || cfg!(not(target_os = "linux")),
        }));
        Ok(())
    }

    fn waker(&self) -> Waker {
        Arc::clone(&self.waker)
    }

    fn resolver(&self) -> Resolver {
        Arc::new(|name| Ok(name.to_socket_addrs()?.collect()))
    }

    fn has_batches(&self) -> bool {
        self.batch.borrow().is_on()
    }

    fn run_batch(&self, operations: &mut [Operation<'_>]) -> Vec<io::Result<usize>> {
        self.batch.borrow_mut().run(operations)
    }
}

fn bind(place: &Place) -> io::Result<Socket> {
    let address = match place {
        Place::Tcp(address) => SockAddr::from(*address),
        Place::AnyIpv6(port) => SocketAddr::from((Ipv6Addr::UNSPECIFIED, *port)).into(),
        Place::Unix(path) => {
            // The file of a socket outlives its process.
            if UnixStream::connect(path).is_err_and(|e| e.kind() == ErrorKind::ConnectionRefused) {
                remove_socket(path)?;
            }
            SockAddr::unix(path)?
        }
    };

    let socket = Socket::new(address.domain(), Type::STREAM, None)?;
    socket.set_reuse_address(address.domain() != Domain::UNIX)?;
    if let Place::AnyIpv6(_) = place {
        socket.set_only_v6(true)?;
    }
    socket.bind(&address)?;

    if let Place::Unix(path) = place
        && let Err(error) = share_socket(path)
    {
        let error = error.to_string();
        log::warn!("start: cannot set the permissions of a socket path={path:?} error={error:?}");
    }
    Ok(socket)
}

#[derive(Debug)]
struct OsListener {
    socket: Socket,
    poll: SharedPoll,
}

impl Listener for OsListener {
    fn accept(&self) -> io::Result<(Box<dyn Stream>, Option<SocketAddr>)> {
        let (socket, from) = self.socket.accept()?;
        socket.set_nonblocking(true)?;
        Ok((OsStream::boxed(TcpStream::from_std(socket.into()), &self.poll), from.as_socket()))
    }

    fn address(&self) -> io::Result<Option<SocketAddr>> {
        Ok(self.socket.local_addr()?.as_socket())
    }
}

#[derive(Debug)]
struct OsStream {
    /// It may be a Unix socket, which takes the same calls except for the options of TCP.
    socket: TcpStream,
    poll: SharedPoll,
}

impl OsStream {
    fn boxed(socket: TcpStream, poll: &SharedPoll) -> Box<dyn Stream> {
        if let Err(e) = socket.set_nodelay(true) {
            log::debug!("net: cannot set TCP_NODELAY error={:?}", e.to_string());
        }
        Box::new(Self { socket, poll: Rc::clone(poll) })
    }
}

impl Stream for OsStream {
    fn register(&mut self, token: usize) -> io::Result<()> {
        self.poll.borrow().registry().register(&mut self.socket, Token(token), INTEREST)
    }

    fn receive(&self, to: &mut [u8]) -> io::Result<usize> {
        (&self.socket).read(to)
    }

    fn peek(&self, to: &mut [u8]) -> io::Result<usize> {
        self.socket.peek(to)
    }

    fn send(&self, bytes: &[u8]) -> io::Result<usize> {
        (&self.socket).write(bytes)
    }

    fn send_vectored(&self, bytes: &[IoSlice<'_>]) -> io::Result<usize> {
        (&self.socket).write_vectored(bytes)
    }

    fn shutdown(&self) -> io::Result<()> {
        self.socket.shutdown(Shutdown::Write)
    }

    fn peer(&self) -> io::Result<Option<SocketAddr>> {
        // Only a socket without a peer is asked for its error, because the question clears it.
        if let Ok(address) = self.socket.peer_addr() {
            return Ok(Some(address));
        }
        match self.socket.take_error()? {
            Some(error) => Err(error),
            None => Ok(None),
        }
    }

    fn limit_unsent(&self, bytes: u32) -> io::Result<()> {
        platform::limit_unsent(self.socket.as_fd(), bytes)
    }

    fn limit_received(&self, bytes: u32) -> io::Result<()> {
        platform::limit_received(self.socket.as_fd(), bytes)
    }

    fn queued_bytes(&self) -> usize {
        platform::queued_bytes(self.socket.as_fd()).unwrap_or(0)
    }

    fn reset_on_drop(&self) -> io::Result<()> {
        SockRef::from(&self.socket).set_linger(Some(Duration::ZERO))
    }

    fn keep_alive(&self, Keepalive { interval, timeout }: Keepalive) -> io::Result<()> {
        // The kernel counts whole seconds.
        let pause = (timeout / KEEPALIVE_PROBES).max(Duration::from_secs(1));
        let times = TcpKeepalive::new().with_time(interval).with_interval(pause);
        SockRef::from(&self.socket).set_tcp_keepalive(&times.with_retries(KEEPALIVE_PROBES))
    }

    fn tcp_counters(&self) -> Option<TcpCounters> {
        platform::tcp_counters(self.socket.as_fd())
    }

    fn descriptor(&self) -> Option<BorrowedFd<'_>> {
        Some(self.socket.as_fd())
    }
}

/// Connections on loopback: the server's end, which is not registered, and the client's end.
#[cfg(test)]
pub(crate) fn connected_pairs(count: usize) -> (Vec<Box<dyn Stream>>, Vec<std::net::TcpStream>) {
    let poll = OsNetwork::new(false).unwrap().poll;
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let connect = |_| {
        let client = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (socket, _) = listener.accept().unwrap();
        socket.set_nonblocking(true).unwrap();
        (OsStream::boxed(TcpStream::from_std(socket), &poll), client)
    };
    (0..count).map(connect).unzip()
}
