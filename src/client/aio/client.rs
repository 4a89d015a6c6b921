//! [`Client`]: the handle of the async client, with its reads and writes.

use super::call::Call;
use super::driver::{Channel, Tasks};
use super::runtime::{Runtime, Tokio};
use super::session::Sessions;
use crate::core::Caller;
use crate::core::deadline::after;
use crate::core::keys::{Outcome, Write};
use crate::core::progress::Progress;
use crate::core::route::Route;
use crate::pipeline::WINDOW_BYTES;
use crate::{
    ClientError, ClientOptions, Effect, Expect, Found, SequenceNumber, WriteBatch, Written, locked,
};
use beachdb_base::limits::{MAX_CONNECTION_IN_FLIGHT, MAX_SESSION_WINDOW};
use beachdb_proto::{KeyList, MultiGetReply, Request, Staleness};
use std::borrow::Cow;
use std::collections::VecDeque;
use std::fmt;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// An async client of a cluster. A clone is cheap, and shares the connections and the session. The
/// [module](super) has an example, and explains what happens if a future is dropped.
#[derive(Clone)]
pub struct Client {
    shared: Arc<Shared>,
    timeout: Duration,
    has_session: bool,
}

struct Shared {
    /// Each call gets a sibling of this caller, which never makes a request itself.
    origin: Caller<Tasks>,
    calls: Arc<Channel>,
    /// The channels for requests that wait for a change.
    waits: Mutex<Vec<Arc<Channel>>>,
    sessions: Sessions,
}

/// Creates a client that runs on `runtime` instead of tokio.
pub fn client_on(
    runtime: Arc<dyn Runtime>,
    mut options: ClientOptions,
) -> Result<Client, ClientError> {
    let calls = Channel::new(Route::new(options.prepare()?));
    let timeout = options.timeout;
    let driver = Tasks { runtime, cleanups: Default::default(), channel: None };
    let origin = Caller::new(driver, options, Vec::new());
    let (waits, sessions) = Default::default();
    let shared = Arc::new(Shared { origin, calls, waits, sessions });
    Ok(Client { shared, timeout, has_session: true })
}

/// # Creation and shutdown
impl Client {
    /// A client for one endpoint, such as `"127.0.0.1:7400"`, with the default options. See
    /// [`Client::with_options`].
    pub fn new(endpoint: impl fmt::Display) -> Result<Self, ClientError> {
        Self::with_options(ClientOptions::new([endpoint.to_string()]))
    }

    /// A client with several endpoints, TLS, or a login. It connects at its first call, so the
    /// server need not run yet.
    ///
    /// Call this inside a tokio runtime with I/O and time, such as that of `#[tokio::main]`. The
    /// client runs its tasks there, so its calls fail while that runtime is idle or shut down.
    pub fn with_options(options: ClientOptions) -> Result<Self, ClientError> {
        client_on(Arc::new(Tokio::current()?), options)
    }

    /// A clone whose calls use `timeout` instead of [`ClientOptions::timeout`]. An attempt to
    /// connect always has the latter, because all clones share it.
    #[must_use]
    pub fn with_timeout(&self, timeout: Duration) -> Self {
        Self { timeout, ..self.clone() }
    }

    /// A clone that writes without the [session](super#exactly-once-writes). If the reply to such a
    /// write is lost, the write is not sent again, and the error is [`ClientError::Unknown`].
    #[must_use]
    pub fn without_session(&self) -> Self {
        Self { has_session: false, ..self.clone() }
    }

    /// Waits until the locks and leases that were dropped are released, and the contenders of
    /// dropped calls have left their queues. It covers all clones, and waits at most for the
    /// timeout. Await it before your runtime ends, or the next holder of a lock waits for the TTL.
    pub async fn wait_for_cleanup(&self) {
        let Tasks { runtime, cleanups, .. } = self.driver();
        runtime.until(after(runtime.now(), self.timeout), cleanups.closed()).await;
    }
}

/// # Reads
impl Client {
    /// Reads a key, and returns `None` if it has no value. The read sees every write that was
    /// acknowledged before the call.
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Found>, ClientError> {
        self.get_at(key, SequenceNumber::ZERO).await
    }

    /// Reads a key at a read snapshot, such as a scan's snapshot or a write's last sequence number.
    /// A snapshot of 0 reads the current state.
    pub async fn get_at(
        &self,
        key: impl AsRef<[u8]>,
        snapshot: SequenceNumber,
    ) -> Result<Option<Found>, ClientError> {
        let (mut caller, key) = (self.caller(), key.as_ref().to_vec());
        self.read(async move { caller.get_at(&key, snapshot).await }).await
    }

    /// Reads several keys at one moment, at most
    /// [`MAX_MULTI_GET_KEYS`](beachdb_base::limits::MAX_MULTI_GET_KEYS).
    pub async fn multi_get(&self, keys: &[impl AsRef<[u8]>]) -> Result<MultiGetReply, ClientError> {
        self.multi_get_at(keys, SequenceNumber::ZERO).await
    }

    /// Reads several keys at a read snapshot; see [`Client::get_at`].
    pub async fn multi_get_at(
        &self,
        keys: &[impl AsRef<[u8]>],
        snapshot: SequenceNumber,
    ) -> Result<MultiGetReply, ClientError> {
        let (mut caller, keys) = (self.caller(), KeyList::of(keys.iter().map(AsRef::as_ref))?);
        self.read(async move { caller.multi_get_at(&keys, snapshot).await }).await
    }

    /// Reads a key from the connected node's state, however old it is, and also returns its age.
    /// It works without a leader.
    pub async fn get_stale(
        &self,
        key: impl AsRef<[u8]>,
    ) -> Result<(Option<Found>, Staleness), ClientError> {
        let (mut caller, key) = (self.caller(), key.as_ref().to_vec());
        self.read(async move { caller.get_stale(&key).await }).await
    }

    /// The connected node's state, as a JSON document.
    pub async fn status(&self) -> Result<String, ClientError> {
        let mut caller = self.caller();
        self.read(async move { caller.document(&Request::Status).await }).await
    }

    /// Asks whether the connection and the server's loop are alive.
    pub async fn ping(&self) -> Result<(), ClientError> {
        let mut caller = self.caller();
        self.read(async move { caller.ping().await }).await
    }
}

/// # Writes
///
/// After `Ok`, a write is durable on a majority and applied. After an error,
/// [`ClientError::effect`] returns whether it was applied.
impl Client {
    /// Sets a key. If the future is dropped, the write may still be applied, at most once.
    pub async fn put(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
    ) -> Result<Written, ClientError> {
        self.send(Write::put(key.as_ref(), value.as_ref(), None)?).await
    }

    /// Sets a key if it is in the expected state. Otherwise nothing is written, and
    /// [`ClientError::failed_condition`] returns the key's state. If the future is dropped, the
    /// write may still be applied, at most once.
    pub async fn put_if(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        expect: Expect,
    ) -> Result<Written, ClientError> {
        self.send(Write::put(key.as_ref(), value.as_ref(), Some(expect))?).await
    }

    /// Deletes a key, whether or not it exists. If the future is dropped, the write may still be
    /// applied, at most once.
    pub async fn delete(&self, key: impl AsRef<[u8]>) -> Result<Written, ClientError> {
        self.send(Write::delete(key.as_ref(), None)?).await
    }

    /// Deletes a key if it is in the expected state; see [`Client::put_if`]. If the future is
    /// dropped, the write may still be applied, at most once.
    pub async fn delete_if(
        &self,
        key: impl AsRef<[u8]>,
        expect: Expect,
    ) -> Result<Written, ClientError> {
        self.send(Write::delete(key.as_ref(), Some(expect))?).await
    }

    /// Deletes all keys that begin with `prefix`, however many they are. An empty prefix is
    /// refused. If the future is dropped, the write may still be applied, at most once.
    pub async fn delete_prefix(&self, prefix: impl AsRef<[u8]>) -> Result<Written, ClientError> {
        self.send(Write::delete_prefix(prefix.as_ref())?).await
    }

    /// Applies a batch atomically. If the future is dropped, the batch may still be applied, at
    /// most once.
    pub async fn write(&self, batch: WriteBatch) -> Result<Written, ClientError> {
        self.send(Write::batch(Cow::Owned(batch))?).await
    }

    /// Writes many batches with up to `window` in flight, and returns an outcome for each, in
    /// order. The batches may be applied in another order. No further batch is sent while 256
    /// batches or 8 MiB are in flight. An outage ends the call as it ends
    /// [`crate::Client::write_many`]. If the future is dropped, the batches in flight may still be
    /// applied, at most once.
    pub async fn write_many(
        &self,
        batches: impl IntoIterator<Item = WriteBatch>,
        window: usize,
    ) -> Vec<Result<Written, ClientError>> {
        let (caller, mut batches) = (self.caller(), batches.into_iter().fuse());
        let mut progress = Progress::new(&caller);
        let (mut in_flight, mut bytes, mut outcomes) = (VecDeque::new(), 0, Vec::new());
        let mut yields_at = caller.after(Duration::from_millis(1));
        loop {
            // A further batch would use up its timeout in a queue.
            while in_flight.len() < window.clamp(1, MAX_SESSION_WINDOW.into())
                && bytes < WINDOW_BYTES
                && let Some(batch) = progress.next_of(&caller, &mut batches)
            {
                let size = batch.as_bytes().len();
                let write = progress.check(&caller).and_then(|()| Write::batch(Cow::Owned(batch)));
                in_flight.push_back((size, write.map(|write| self.send(write))));
                bytes += size;

                // The timeouts have begun, so a slow iterator must not keep the calls from running.
                if caller.now() >= yields_at {
                    tokio::task::yield_now().await;
                    yields_at = caller.after(Duration::from_millis(1));
                }
            }

            let Some((size, call)) = in_flight.pop_front() else { return outcomes };
            let outcome = match call {
                Ok(call) => call.await,
                Err(error) => Err(error),
            };
            bytes -= size;
            progress.record(&caller, &outcome);
            outcomes.push(outcome);
        }
    }
}

impl Client {
    fn driver(&self) -> &Tasks {
        &self.shared.origin.driver
    }

    /// A caller for requests that the node answers at once.
    pub(super) fn caller(&self) -> Caller<Tasks> {
        self.caller_on(Arc::clone(&self.shared.calls))
    }

    /// A caller for requests that wait for a change. The server reads no further request from a
    /// connection that has too many in flight, so these must not share the channel of the others.
    pub(super) fn waiting_caller(&self) -> Caller<Tasks> {
        let mut channels = locked(&self.shared.waits);
        let users = |channel: &Arc<Channel>| Arc::strong_count(channel) - 1;
        let has_capacity = |channel: &&Arc<Channel>| {
            users(channel) + channel.in_flight() < MAX_CONNECTION_IN_FLIGHT
        };
        let channel = channels.iter().find(has_capacity).cloned().unwrap_or_else(|| {
            let channel = self.shared.calls.fork();
            channels.push(Arc::clone(&channel));
            channel
        });
        channels.retain(|channel| users(channel) > 0);
        self.caller_on(channel)
    }

    fn caller_on(&self, channel: Arc<Channel>) -> Caller<Tasks> {
        let mut caller = self.shared.origin.sibling();
        caller.timeout = self.timeout;
        channel.follow(&mut caller);
        caller.driver.channel = Some(channel);
        caller
    }

    /// Runs work that changes no data of the user.
    pub(super) fn read<T: Send + 'static>(
        &self,
        work: impl Future<Output = Result<T, ClientError>> + Send + 'static,
    ) -> Call<T> {
        self.wait(Duration::ZERO, work)
    }

    /// Like [`Self::read`], but the work may take `time` longer than the timeout.
    pub(super) fn wait<T: Send + 'static>(
        &self,
        time: Duration,
        work: impl Future<Output = Result<T, ClientError>> + Send + 'static,
    ) -> Call<T> {
        Call::start(self.driver(), self.timeout.saturating_add(time), Effect::None, work)
    }

    /// Runs a write.
    pub(super) fn send<T: Outcome + 'static>(&self, write: Write<'static>) -> Call<T> {
        self.send_by(self.caller(), write)
    }

    pub(super) fn send_by<T: Outcome + 'static>(
        &self,
        mut caller: Caller<Tasks>,
        write: Write<'static>,
    ) -> Call<T> {
        let is_read = write.is_read();
        let shared = (self.has_session && !is_read).then(|| Arc::clone(&self.shared));
        let lost = if is_read { Effect::None } else { Effect::Unknown };
        Call::start(self.driver(), self.timeout, lost, async move {
            match shared {
                Some(shared) => shared.sessions.write(&mut caller, write).await,
                None => caller.write(&write).await,
            }
        })
    }
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut fields = f.debug_struct("Client");
        fields.field("endpoints", &self.shared.origin.options.endpoints);
        fields.field("timeout", &self.timeout).field("has_session", &self.has_session).finish()
    }
}
