//! [`Host`]: the network as the program on one host sees it.

use super::{Poller, SharedTcp, ip_of, lookup};
use beachdb_env::net::{
    Event, Keepalive, Listener, Network, Operation, Place, Resolver, Stream, TcpCounters, Waker,
};
use std::io::{self, ErrorKind, IoSlice};
use std::net::SocketAddr;
use std::os::fd::BorrowedFd;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// One event loop's access to the network.
#[derive(Clone)]
pub struct Host {
    tcp: SharedTcp,
    poller: Poller,
    has_batches: bool,
    is_woken: Arc<AtomicBool>,
    waker: Waker,
}

impl Host {
    /// With `has_batches`, the host behaves like a kernel that allows io_uring.
    pub fn new(tcp: &SharedTcp, poller: Poller, has_batches: bool) -> Self {
        let is_woken = Arc::new(AtomicBool::new(false));
        let flag = Arc::clone(&is_woken);
        let waker = Arc::new(move || flag.store(true, Ordering::Relaxed));
        Self { tcp: Rc::clone(tcp), poller, has_batches, is_woken, waker }
    }

    /// Whether the waker was called since the last time.
    pub fn take_wakeup(&self) -> bool {
        self.is_woken.swap(false, Ordering::Relaxed)
    }

    /// Begins to connect. Both ends get buffers of `buffer_bytes`, or of the usual size.
    pub fn dial(&self, to: SocketAddr, buffer_bytes: Option<usize>) -> Box<dyn Stream> {
        let id = self.tcp.borrow_mut().connect(self.poller, to, buffer_bytes);
        Box::new(SimStream { tcp: Rc::clone(&self.tcp), id })
    }
}

impl Network for Host {
    fn listen(&self, at: &Place, token: usize) -> io::Result<Box<dyn Listener>> {
        let at = match at {
            Place::Tcp(at) if at.ip() == ip_of(self.poller.0) && at.port() != 0 => *at,
            _ => return Err(ErrorKind::AddrNotAvailable.into()),
        };
        self.tcp.borrow_mut().listen(at, self.poller.1, token)?;
        Ok(Box::new(SimListener { tcp: Rc::clone(&self.tcp), at }))
    }

    fn connect(&self, to: SocketAddr) -> io::Result<Box<dyn Stream>> {
        Ok(self.dial(to, None))
    }

    /// The world runs a program only when it has an event or its timeout has passed.
    fn wait(&self, events: &mut Vec<Event>, _timeout: Option<Duration>) -> io::Result<()> {
        *events = self.tcp.borrow_mut().take_events(self.poller);
        Ok(())
    }

    fn waker(&self) -> Waker {
        Arc::clone(&self.waker)
    }

    /// A lookup takes as long as the world delays its job.
    fn resolver(&self) -> Resolver {
        Arc::new(|address| Ok(vec![lookup(address)?]))
    }

    fn has_batches(&self) -> bool {
        self.has_batches
    }

    fn run_batch(&self, operations: &mut [Operation<'_>]) -> Vec<io::Result<usize>> {
        let run = |operation: &mut Operation<'_>| match operation {
            Operation::Receive(stream, to) => stream.receive(to),
            Operation::Send(stream, bytes) => stream.send(bytes),
        };
        operations.iter_mut().map(run).collect()
    }
}

#[derive(Debug)]
struct SimListener {
    tcp: SharedTcp,
    at: SocketAddr,
}

impl Listener for SimListener {
    fn accept(&self) -> io::Result<(Box<dyn Stream>, Option<SocketAddr>)> {
        let (id, from) = self.tcp.borrow_mut().accept(self.at)?;
        Ok((Box::new(SimStream { tcp: Rc::clone(&self.tcp), id }), Some(from)))
    }

    fn address(&self) -> io::Result<Option<SocketAddr>> {
        Ok(Some(self.at))
    }
}

impl Drop for SimListener {
    fn drop(&mut self) {
        self.tcp.borrow_mut().stop_listening(self.at);
    }
}

#[derive(Debug)]
struct SimStream {
    tcp: SharedTcp,
    id: u64,
}

impl Stream for SimStream {
    fn register(&mut self, token: usize) -> io::Result<()> {
        self.tcp.borrow_mut().register(self.id, token)
    }

    fn receive(&self, to: &mut [u8]) -> io::Result<usize> {
        self.tcp.borrow_mut().receive(self.id, to)
    }

    fn peek(&self, to: &mut [u8]) -> io::Result<usize> {
        self.tcp.borrow_mut().peek(self.id, to)
    }

    fn send(&self, bytes: &[u8]) -> io::Result<usize> {
        self.send_vectored(&[IoSlice::new(bytes)])
    }

    fn send_vectored(&self, bytes: &[IoSlice<'_>]) -> io::Result<usize> {
        self.tcp.borrow_mut().send(self.id, bytes)
    }

    fn shutdown(&self) -> io::Result<()> {
        self.tcp.borrow_mut().shutdown(self.id)
    }

    fn peer(&self) -> io::Result<Option<SocketAddr>> {
        self.tcp.borrow_mut().peer(self.id)
    }

    /// A segment leaves as soon as it is written, so no byte is unsent.
    fn limit_unsent(&self, _bytes: u32) -> io::Result<()> {
        Ok(())
    }

    /// The model has no probes, so only the server's own timeouts end a dead connection.
    fn keep_alive(&self, _keepalive: Keepalive) -> io::Result<()> {
        Ok(())
    }

    fn tcp_counters(&self) -> Option<TcpCounters> {
        self.tcp.borrow_mut().counters(self.id)
    }

    fn descriptor(&self) -> Option<BorrowedFd<'_>> {
        None
    }
}

impl Drop for SimStream {
    fn drop(&mut self) {
        self.tcp.borrow_mut().close(self.id);
    }
}
