//! [`Tasks`]: the driver of the async client. Its callers are tasks that share a [`Line`].

use super::cleanups::Cleanups;
use super::line::Line;
use super::pump::Stream;
use super::runtime::Runtime;
use super::wire::SharedWire;
use crate::ClientOptions;
use crate::core::call::Attempt;
use crate::core::connect::Subject;
use crate::core::connection::Broken;
use crate::core::deadline::{attempt_time, connect_deadline, handshake_deadline};
use crate::core::{Addresses, Caller, Driver};
use beachdb_base::Nanos;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

#[derive(Clone, Debug)]
pub(super) struct Tasks {
    pub runtime: Arc<dyn Runtime>,
    pub cleanups: Arc<Cleanups>,
    /// `None` if the caller has a connection of its own.
    pub line: Option<Arc<Line>>,
}

impl Driver for Tasks {
    type Wire = SharedWire;

    fn now(&self) -> Nanos {
        self.runtime.now()
    }

    fn random(&self) -> u64 {
        self.runtime.random()
    }

    fn until<F: Future + Send>(
        &self,
        deadline: Nanos,
        future: F,
    ) -> impl Future<Output = Option<F::Output>> + Send {
        self.runtime.until(deadline, future)
    }

    fn resolve(&self, endpoint: &str, time: Duration) -> impl Future<Output = Addresses> + Send {
        self.runtime.resolve(endpoint, time)
    }

    async fn dial(
        &self,
        endpoint: &str,
        address: SocketAddr,
        options: &ClientOptions,
        deadline: Nanos,
    ) -> Result<SharedWire, Broken> {
        let limit = connect_deadline(self.now(), options, deadline);
        let socket = self.until(limit, self.runtime.connect(address)).await;
        let socket = socket.unwrap_or_else(|| Err(io::ErrorKind::TimedOut.into()));
        let socket = socket.map_err(|e| Broken::of_connect(&e))?;

        if let Some(tls) = &options.tls {
            self.runtime.reload(tls);
        }
        let limit = handshake_deadline(self.now(), options, deadline);
        match self.until(limit, Stream::open(socket, endpoint, options.tls.as_ref())).await {
            Some(Ok(stream)) => {
                Ok(SharedWire::start(&self.runtime, stream, attempt_time(options.timeout)))
            }
            Some(Err(e)) => Err(Broken::Io(e.to_string())),
            None => Err(Broken::Silent("the TLS handshake timed out".into())),
        }
    }

    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) -> io::Result<()> {
        self.runtime.spawn(Box::pin(task));
        Ok(())
    }

    fn clean_up(&self, task: impl Future<Output = ()> + Send + 'static) {
        let cleanup = self.cleanups.begin();
        self.runtime.spawn(Box::pin(async move {
            task.await;
            drop(cleanup);
        }));
    }

    fn alone(&self) -> Self {
        Self { line: None, ..self.clone() }
    }

    fn follow(caller: &mut Caller<Self>) {
        if let Some(line) = caller.driver.line.clone() {
            line.follow(caller);
        }
    }

    fn publish(caller: &mut Caller<Self>) {
        if let Some(line) = caller.driver.line.clone() {
            line.publish(caller);
        }
    }

    /// A short attempt shows nothing about the node, so it must not move the other callers.
    fn timed_out(caller: &mut Caller<Self>, time: Duration) {
        if time < attempt_time(caller.options.timeout) / 2 {
            caller.seen_move = 0;
        }
    }

    async fn connect(
        caller: &mut Caller<Self>,
        subject: Subject,
        deadline: Nanos,
    ) -> Result<(), Attempt> {
        match caller.driver.line.clone() {
            Some(line) => line.connect(caller, deadline).await,
            None => caller.search(subject, deadline).await,
        }
    }
}
