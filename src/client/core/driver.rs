//! [`Driver`] and [`Wire`]: all that the core needs from its surroundings.

use super::Caller;
use super::attempt::{AttemptError, Subject, Unanswered, WireError};
use super::deadline::Limits;
use super::keeper::Keeper;
use crate::ClientOptions;
use beachdb_base::Nanos;
use beachdb_proto::{Request, Response};
use std::fmt::Debug;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

/// The addresses of a name, or the reason why there are none.
pub type Addresses = Result<Vec<SocketAddr>, String>;

/// Runs the core's calls. The methods with a default are for a driver whose callers share
/// connections or keepers.
pub(crate) trait Driver: Clone + Debug + Send + Sync + 'static {
    type Wire: Wire;

    fn now(&self) -> Nanos;

    fn random(&self) -> u64;

    /// Waits for `future`, at most until `deadline`. It polls the future at least once.
    fn until<F: Future + Send>(
        &self,
        deadline: Nanos,
        future: F,
    ) -> impl Future<Output = Option<F::Output>> + Send;

    /// Looks up `HOST:PORT`. The caller stops waiting after `time`.
    fn resolve(&self, endpoint: &str, time: Duration) -> impl Future<Output = Addresses> + Send;

    /// Connects to one address of `endpoint`, with TLS if the options ask for it.
    fn dial(
        &self,
        endpoint: &str,
        address: SocketAddr,
        options: &ClientOptions,
        deadline: Nanos,
    ) -> impl Future<Output = Result<Self::Wire, WireError>> + Send;

    /// Runs `task` in the background.
    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) -> io::Result<()>;

    /// Runs the work that a `Drop` leaves behind.
    fn clean_up(&self, task: impl Future<Output = ()> + Send + 'static);

    /// The driver for a caller that must not share its connection.
    fn alone(&self) -> Self {
        self.clone()
    }

    /// Updates the caller before an attempt, because another caller may have moved to a different
    /// node.
    fn follow(_caller: &mut Caller<Self>) {}

    /// Shares the caller's route with the other callers, because it may have changed.
    fn publish(_caller: &mut Caller<Self>) {}

    /// The node has not served a request within `time`. The caller may leave it next.
    fn timed_out(_caller: &mut Caller<Self>, _time: Duration) {}

    /// Gives the caller a connection.
    fn connect(
        caller: &mut Caller<Self>,
        subject: Subject,
        deadline: Nanos,
    ) -> impl Future<Output = Result<(), AttemptError>> + Send {
        caller.search(subject, deadline)
    }

    /// A keeper for the first lease of this caller and its siblings.
    fn keeper_for(caller: &Caller<Self>) -> Arc<Keeper<Self>> {
        Keeper::new(caller)
    }
}

/// One caller's use of a connection.
pub(crate) trait Wire: Debug + Send + Sync {
    /// Sends a request, and waits for its reply. The wire is not used again after an error.
    fn exchange(
        &mut self,
        request: &Request<'_>,
        flags: u16,
        limits: Limits,
    ) -> impl Future<Output = Result<Response, Unanswered>> + Send;

    /// What has happened since the last exchange.
    fn health(&self) -> Health;
}

/// Whether a connection can take another request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Health {
    Open,
    Closed,
    /// The node has served nothing for a long time, but only short or canceled calls have asked it.
    #[cfg_attr(not(feature = "tokio"), expect(dead_code, reason = "only async calls are canceled"))]
    Overdue,
}
