//! [`Network`]: the runtime of one program's client.

use super::executor::{Executor, Timer};
use crate::sockets::{host_at, ip_of, lookup};
use beachdb_base::Nanos;
use beachdb_client::{Addresses, Runtime, Socket, Task};
use beachdb_env::Random;
use beachdb_env::net::Stream;
use beachdb_env::sim::SimRandom;
use send_wrapper::SendWrapper;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::fmt;
use std::future::{poll_fn, ready};
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// A slow route delivers this many bytes, and then pauses.
pub const DROP_BYTES: usize = 256;
pub const DROP_MS: u64 = 100;
/// No machine has this number.
const DEAD_HOST: usize = 200;

/// The library requires a runtime that threads can share, but a run has only one thread.
pub struct Network(SendWrapper<Rc<State>>);

struct State {
    executor: Executor,
    random: RefCell<SimRandom>,
    /// The only machine that the program can reach.
    tunnel: Cell<Option<usize>>,
    is_slow: Cell<bool>,
    /// The number of writes to each slot.
    sent: RefCell<BTreeMap<usize, u64>>,
}

impl Network {
    pub fn new(executor: &Executor, random: SimRandom) -> Arc<Self> {
        let (executor, (tunnel, is_slow, sent)) = (executor.clone(), Default::default());
        let state = State { executor, random: random.into(), tunnel, is_slow, sent };
        Arc::new(Self(SendWrapper::new(Rc::new(state))))
    }

    /// All other machines refuse connections, and each name gets a dead first address.
    pub fn tunnel_to(&self, slot: usize) {
        self.0.tunnel.set(Some(slot));
    }

    pub fn sent_to(&self, slot: usize) -> u64 {
        self.0.sent.borrow().get(&slot).copied().unwrap_or(0)
    }

    /// Replies arrive in small parts from now on.
    pub fn slow_down(&self) {
        self.0.is_slow.set(true);
    }
}

impl Runtime for Network {
    fn now(&self) -> Nanos {
        self.0.executor.now()
    }

    fn random(&self) -> u64 {
        self.0.random.borrow_mut().next_u64()
    }

    fn timer(&self, deadline: Nanos) -> Task {
        Box::pin(SendWrapper::new(self.0.executor.timer(deadline)))
    }

    fn resolve(&self, endpoint: &str, _time: Duration) -> Task<Addresses> {
        let addresses = lookup(endpoint).map(|found| {
            let dead = self.0.tunnel.get().map(|_| SocketAddr::new(ip_of(DEAD_HOST), found.port()));
            dead.into_iter().chain([found]).collect()
        });
        Box::pin(ready(addresses.map_err(|error| error.to_string())))
    }

    fn connect(&self, address: SocketAddr) -> Task<io::Result<Box<dyn Socket>>> {
        let state = Rc::clone(&self.0);
        Box::pin(SendWrapper::new(async move {
            let slot = host_at(address.ip()).ok_or(ErrorKind::HostUnreachable)?;
            if state.tunnel.get().is_some_and(|only| only != slot) {
                return Err(ErrorKind::ConnectionRefused.into());
            }

            let (stream, token) = state.executor.dial(address);
            let link = Link { state, slot, stream, token, pause: None };
            let peer = |stream: &dyn Stream| stream.peer()?.ok_or(ErrorKind::WouldBlock.into());
            poll_fn(|context| link.poll(context, peer)).await?;
            Ok(Box::new(Connection(SendWrapper::new(link))) as Box<dyn Socket>)
        }))
    }

    fn spawn(&self, task: Task) {
        self.0.executor.spawn(task);
    }

    /// The certificates of a run have no files.
    fn reload(&self, _tls: &beachdb_client::ClientTls) {}
}

impl fmt::Debug for Network {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Network")
    }
}

struct Connection(SendWrapper<Link>);

struct Link {
    state: Rc<State>,
    slot: usize,
    stream: Box<dyn Stream>,
    token: usize,
    /// Delays the next read on a slow route.
    pause: Option<Timer>,
}

impl Link {
    fn poll<T>(
        &self,
        context: &Context<'_>,
        operation: impl FnOnce(&dyn Stream) -> io::Result<T>,
    ) -> Poll<io::Result<T>> {
        // The operator keeps clients away from a node that runs on an old disk image.
        let executor = &self.state.executor;
        if executor.rules(|rules| rules.rolled_back.contains(&self.slot)) {
            return Poll::Ready(Err(ErrorKind::ConnectionReset.into()));
        }

        match operation(&*self.stream) {
            Err(error) if error.kind() == ErrorKind::WouldBlock => {
                executor.wait_for_socket(self.token, context.waker());
                Poll::Pending
            }
            result => Poll::Ready(result),
        }
    }
}

impl Socket for Connection {}

impl AsyncRead for Connection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        out: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let link = &mut *self.0;
        if let Some(pause) = &mut link.pause {
            ready!(Pin::new(pause).poll(context));
        }

        let State { executor, is_slow, .. } = &*link.state;
        let most = if is_slow.get() { DROP_BYTES } else { usize::MAX };
        let room = out.initialize_unfilled_to(out.remaining().min(most));
        let len = ready!(link.poll(context, |stream| stream.receive(room)))?;
        out.advance(len);
        let next_drop = executor.now().plus(Nanos::from_millis(DROP_MS).0);
        link.pause = is_slow.get().then(|| executor.timer(next_drop));
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Connection {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        *self.0.state.sent.borrow_mut().entry(self.0.slot).or_default() += 1;
        self.0.poll(context, |stream| stream.send(bytes))
    }

    fn poll_flush(self: Pin<&mut Self>, _context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(self.0.stream.shutdown())
    }
}
