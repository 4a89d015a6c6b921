//! [`Tasks`]: the driver of the async client. Its callers are tasks that share a [`Channel`],
//! which is a route and a connection.
//!
//! Each caller applies the core's rules to its own copy of the channel. The channel only serializes
//! the results.
//!
//! ```text
//!  follow: copy the channel ─► an attempt ─► publish: the copy replaces the channel,
//!                                            unless another caller has moved the channel since
//! ```
//!
//! Invariants:
//! - If many calls fail on one connection, the channel moves once.
//! - The timeout of a short attempt does not move the channel.
//! - There is at most one search for a node. It has a task and a deadline of its own, so a call
//!   that is short or canceled cannot keep the client from connecting.

use super::pump::{Pump, Stream};
use super::runtime::Runtime;
use super::wire::SharedWire;
use crate::core::attempt::{AttemptError, Subject, WireError};
use crate::core::connection::Connection;
use crate::core::deadline::{attempt_time, connect_deadline, handshake_deadline, with_grace};
use crate::core::route::Route;
use crate::core::{Addresses, Caller, Driver};
use crate::{ClientOptions, locked};
use beachdb_base::Nanos;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::{SetOnce, watch};

#[derive(Clone, Debug)]
pub(super) struct Tasks {
    pub runtime: Arc<dyn Runtime>,
    /// The work that a drop leaves in the background holds a receiver. Nothing is ever sent.
    pub cleanups: watch::Sender<()>,
    /// `None` if the caller has a connection of its own.
    pub channel: Option<Arc<Channel>>,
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
    ) -> Result<SharedWire, WireError> {
        let limit = connect_deadline(self.now(), options, deadline);
        let socket = self.until(limit, self.runtime.connect(address)).await;
        let socket = socket.unwrap_or_else(|| Err(io::ErrorKind::TimedOut.into()));
        let socket = socket.map_err(|e| WireError::of_connect(&e))?;

        if let Some(tls) = &options.tls {
            self.runtime.reload(tls);
        }
        let limit = handshake_deadline(self.now(), options, deadline);
        match self.until(limit, Stream::open(socket, endpoint, options.tls.as_ref())).await {
            Some(Ok(stream)) => {
                let (wire, requests) =
                    SharedWire::new(&self.runtime, attempt_time(options.timeout));
                self.runtime.spawn(Box::pin(Pump::new(requests, stream).run()));
                Ok(wire)
            }
            Some(Err(e)) => Err(WireError::Io(e.to_string())),
            None => Err(WireError::Silent("the TLS handshake timed out".into())),
        }
    }

    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) -> io::Result<()> {
        self.runtime.spawn(Box::pin(task));
        Ok(())
    }

    fn clean_up(&self, task: impl Future<Output = ()> + Send + 'static) {
        let cleanup = self.cleanups.subscribe();
        self.runtime.spawn(Box::pin(async move {
            task.await;
            drop(cleanup);
        }));
    }

    fn alone(&self) -> Self {
        Self { channel: None, ..self.clone() }
    }

    fn follow(caller: &mut Caller<Self>) {
        if let Some(channel) = caller.driver.channel.clone() {
            channel.follow(caller);
        }
    }

    fn publish(caller: &mut Caller<Self>) {
        if let Some(channel) = caller.driver.channel.clone() {
            channel.publish(caller);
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
    ) -> Result<(), AttemptError> {
        match caller.driver.channel.clone() {
            Some(channel) => channel.connect(caller, deadline).await,
            None => caller.search(subject, deadline).await,
        }
    }
}

#[derive(Debug)]
pub(super) struct Channel(Mutex<State>);

#[derive(Debug)]
struct State {
    position: Position,
    search: Option<Arc<Search>>,
    /// Why the last search has failed.
    failure: Option<String>,
}

/// How a search has ended.
type Search = SetOnce<(Position, Result<(), AttemptError>)>;

/// The fields of a [`Caller`] that determine its node.
#[derive(Clone, Debug)]
struct Position {
    /// It begins at 1, and grows when the connection changes or a search ends.
    moves: u64,
    route: Route,
    connection: Option<Connection<SharedWire>>,
    unreachable_since: Option<Nanos>,
    next_leader_check: Nanos,
}

impl Position {
    fn of(caller: &Caller<Tasks>, moves: u64) -> Self {
        Self {
            moves,
            route: caller.route.clone(),
            connection: caller.connection.clone(),
            unreachable_since: caller.unreachable_since,
            next_leader_check: caller.next_leader_check,
        }
    }

    fn copy_to(&self, caller: &mut Caller<Tasks>) {
        caller.seen_move = self.moves;
        caller.route.follow(&self.route);
        caller.connection.clone_from(&self.connection);
        caller.unreachable_since = self.unreachable_since;
        caller.next_leader_check = self.next_leader_check;
    }
}

impl Channel {
    pub fn new(route: Route) -> Arc<Self> {
        let position = Position {
            moves: 1,
            route,
            connection: None,
            unreachable_since: None,
            next_leader_check: Nanos::ZERO,
        };
        Arc::new(Self(Mutex::new(State { position, search: None, failure: None })))
    }

    /// Another channel, which begins at the same node.
    pub fn fork(&self) -> Arc<Self> {
        let route = &locked(&self.0).position.route;
        Self::new(route.fork(route.next()))
    }

    /// Why the last search has failed, unless it has found a node.
    pub fn failure(&self) -> Option<String> {
        locked(&self.0).failure.clone()
    }

    /// The number of requests that the node has not answered, including those of canceled calls.
    pub fn in_flight(&self) -> usize {
        let connection = &locked(&self.0).position.connection;
        connection.as_ref().map_or(0, |connection| connection.wire.in_flight())
    }

    pub fn follow(&self, caller: &mut Caller<Tasks>) {
        let position = &locked(&self.0).position;
        if caller.seen_move != position.moves {
            position.copy_to(caller);
        }
    }

    pub fn publish(&self, caller: &mut Caller<Tasks>) {
        let position = &mut locked(&self.0).position;
        if caller.seen_move != position.moves {
            return;
        }

        // Only a search makes a connection, so the caller has the channel's connection or none.
        let has_left = position.connection.is_some() && caller.connection.is_none();
        caller.seen_move += u64::from(has_left);
        caller.next_leader_check = caller.next_leader_check.max(position.next_leader_check);
        position.next_leader_check = caller.next_leader_check;
        if has_left || position.route != caller.route {
            *position = Position::of(caller, caller.seen_move);
        }
    }

    /// Gives the caller a connection, or the reason why the search has found none.
    pub async fn connect(
        self: &Arc<Self>,
        caller: &mut Caller<Tasks>,
        deadline: Nanos,
    ) -> Result<(), AttemptError> {
        self.publish(caller);
        let Some(search) = self.join_search(caller) else { return Ok(()) };

        let time = caller.left(deadline);
        let Some((position, outcome)) =
            caller.driver.until(with_grace(deadline), search.wait()).await
        else {
            let (endpoints, ms) = (caller.route.given().join(", "), time.as_millis());
            return Err(AttemptError::NotSent(format!(
                "{endpoints}: no connection within {ms} ms"
            )));
        };
        position.copy_to(caller);
        outcome.clone()
    }

    /// Starts a search unless one is running. Returns `None` if the channel has a connection.
    fn join_search(self: &Arc<Self>, caller: &mut Caller<Tasks>) -> Option<Arc<Search>> {
        let mut state = locked(&self.0);
        state.position.copy_to(caller);
        if caller.connection.is_some() || state.search.is_some() {
            return state.search.clone();
        }

        let search = Arc::clone(state.search.insert(Arc::default()));
        let mut searcher = caller.sibling();
        searcher.driver = searcher.driver.alone();
        state.position.copy_to(&mut searcher);
        drop(state);

        caller.driver.runtime.spawn(Box::pin(Arc::clone(self).search(searcher)));
        Some(search)
    }

    async fn search(self: Arc<Self>, mut searcher: Caller<Tasks>) {
        let deadline = searcher.after(searcher.options.timeout);
        let outcome = searcher.search(Subject::Cluster, deadline).await;

        let mut state = locked(&self.0);
        state.position = Position::of(&searcher, state.position.moves + 1);
        state.failure = match &outcome {
            Err(AttemptError::NotSent(cause) | AttemptError::Busy(cause)) => Some(cause.clone()),
            _ => None,
        };
        let search = state.search.take().expect("only this task ends the search");
        search.set((state.position.clone(), outcome)).expect("a search ends once");
    }
}
