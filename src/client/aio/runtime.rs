//! [`Runtime`]: the clock, the network, and the tasks of an async client. Programs use [`Tokio`].
//! The simulator has its own implementation, and so runs all the other code of this client.

use crate::blocking::{CLOCK, left};
use crate::core::Addresses;
use crate::{ClientError, ClientTls, names};
use beachdb_base::Nanos;
use beachdb_env::os::{self, OsDisk, OsRandom};
use beachdb_env::{Clock, Random};
use std::fmt::Debug;
use std::future::{pending, poll_fn};
use std::io;
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::sync::Mutex;
use std::task::Poll;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::runtime::{Builder, Handle};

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
    /// Reads the certificates of `tls` again if their files have changed.
    fn reload(&self, tls: &ClientTls);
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
pub(super) struct Tokio {
    tasks: Handle,
    timers: Handle,
}

impl Tokio {
    pub fn current() -> Result<Self, ClientError> {
        let tasks = Handle::try_current().map_err(|_| ClientError::NotSent {
            cause: "an async client must be created inside a tokio runtime".into(),
        })?;
        let timers = timers().map_err(|e| ClientError::NotSent {
            cause: format!("cannot start the thread for timers: {e}"),
        })?;
        Ok(Self { tasks, timers })
    }
}

/// The runtime for the timers of all clients. It has a thread of its own, so a deadline passes even
/// if the program's runtime is idle or shut down, or has a paused clock.
fn timers() -> io::Result<Handle> {
    static TIMERS: Mutex<Option<Handle>> = Mutex::new(None);
    let mut timers = crate::locked(&TIMERS);
    if let Some(handle) = &*timers {
        return Ok(handle.clone());
    }

    // The thread builds the runtime, because a runtime must not be dropped inside another one.
    let (sender, built) = std::sync::mpsc::channel();
    os::spawn("beachdb-timers".into(), move || {
        match Builder::new_current_thread().enable_time().build() {
            Ok(runtime) => {
                drop(sender.send(Ok(runtime.handle().clone())));
                runtime.block_on(pending())
            }
            Err(error) => drop(sender.send(Err(error))),
        }
    })?;
    Ok(timers.insert(built.recv().map_err(io::Error::other)??).clone())
}

impl Runtime for Tokio {
    fn now(&self) -> Nanos {
        CLOCK.now()
    }

    fn random(&self) -> u64 {
        OsRandom::new().next_u64()
    }

    fn timer(&self, deadline: Nanos) -> Task {
        let handle = self.timers.clone();
        Box::pin(async move {
            // The sleep of tokio has an upper limit, and uses another clock.
            while let time = left(deadline)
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
        self.tasks.spawn(task);
    }

    fn reload(&self, tls: &ClientTls) {
        tls.reload(&OsDisk::new());
    }
}
