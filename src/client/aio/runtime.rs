//! [`Runtime`]: the clock, the network, and the tasks of an async client. Programs use [`Tokio`].
//! The simulator has its own implementation, and so runs all the other code of this client.

use crate::blocking::{CLOCK, left};
use crate::core::Addresses;
use crate::{ClientError, names};
use beachdb_base::Nanos;
use beachdb_env::os::OsRandom;
use beachdb_env::{Clock, Random};
use std::fmt::Debug;
use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::task::Poll;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::runtime::Handle;

/// A future that owns all its data.
pub type Task<T = ()> = Pin<Box<dyn Future<Output = T> + Send>>;

/// A TCP connection.
pub trait Socket: AsyncRead + AsyncWrite + Send + Unpin {}

impl Socket for TcpStream {}

/// All that an async client needs from its surroundings.
pub trait Runtime: Debug + Send + Sync {
    /// The time of a monotonic clock.
    fn now(&self) -> Nanos;
    /// A random number.
    fn random(&self) -> u64;
    /// Completes when the clock has reached `deadline`.
    fn timer(&self, deadline: Nanos) -> Task;
    /// Looks up `HOST:PORT`. The caller stops waiting after `time`.
    fn resolve(&self, endpoint: &str, time: Duration) -> Task<Addresses>;
    /// Opens a connection.
    fn connect(&self, address: SocketAddr) -> Task<io::Result<Box<dyn Socket>>>;
    /// Runs `task` in the background.
    fn spawn(&self, task: Task);
}

impl dyn Runtime {
    /// Waits for `future`, at most until `deadline`. It polls the future at least once.
    pub async fn until<F: Future>(&self, deadline: Nanos, future: F) -> Option<F::Output> {
        let mut future = pin!(future);
        let mut timer = None;
        poll_fn(|context| match future.as_mut().poll(context) {
            Poll::Ready(output) => Poll::Ready(Some(output)),
            Poll::Pending => {
                let timer = timer.get_or_insert_with(|| self.timer(deadline));
                timer.as_mut().poll(context).map(|()| None)
            }
        })
        .await
    }
}

/// The tokio runtime in which a client was created.
#[derive(Debug)]
pub(super) struct Tokio(Handle);

impl Tokio {
    pub fn current() -> Result<Self, ClientError> {
        let cause = "an async client must be created inside a tokio runtime";
        Handle::try_current().map(Self).map_err(|_| ClientError::NotSent { cause: cause.into() })
    }
}

impl Runtime for Tokio {
    fn now(&self) -> Nanos {
        CLOCK.now()
    }

    fn random(&self) -> u64 {
        OsRandom::new().next_u64()
    }

    fn timer(&self, deadline: Nanos) -> Task {
        let handle = self.0.clone();
        Box::pin(async move {
            // A test may have paused tokio's clock, which then runs ahead of the cluster's time.
            while let time = left(&CLOCK, deadline)
                && !time.is_zero()
            {
                let sleep = {
                    let _inside = handle.enter();
                    tokio::time::sleep(time)
                };
                sleep.await;
            }
        })
    }

    /// A lookup in tokio's own pool would delay the shutdown of the runtime.
    fn resolve(&self, endpoint: &str, time: Duration) -> Task<Addresses> {
        let endpoint = endpoint.to_owned();
        Box::pin(async move { names::resolve(&endpoint, time).await })
    }

    fn connect(&self, address: SocketAddr) -> Task<io::Result<Box<dyn Socket>>> {
        Box::pin(async move {
            let stream = TcpStream::connect(address).await?;
            stream.set_nodelay(true)?;
            Ok(Box::new(stream) as Box<dyn Socket>)
        })
    }

    fn spawn(&self, task: Task) {
        self.0.spawn(task);
    }
}
