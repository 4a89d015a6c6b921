//! The rules of exactly-once writes. [`crate::session`] states their invariants.

use super::attempt::BACKOFF;
use super::home::Home;
use super::keys::{Outcome, Write};
use super::{Caller, Driver};
use crate::ClientError;
use beachdb_base::backoff::Backoff;
use beachdb_base::batch::WriteBatch;
use beachdb_base::limits::MAX_SESSION_WINDOW;
use beachdb_base::{Nanos, RegionId, planted};
use beachdb_proto::{Effect, ErrorCode, Opcode, Registered, Request, Response};
use std::collections::BTreeSet;

/// The numbers of a session: its id, and which of its writes are open.
/// [`Session::suspend`](crate::Session::suspend) gives it,
/// [`Client::resume_session`](crate::Client::resume_session) takes it, on the same or another
/// connection to the cluster; never two at once.
///
/// A client with an event loop of its own sends the writes itself: it asks
/// [`is_full`](Self::is_full), takes a sequence by [`begin`](Self::begin), puts it into the batch
/// by [`number`](Self::number) before each try, and calls [`end`](Self::end) when the outcome is
/// known or given up.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SessionState {
    client_id: u64,
    window: u64,
    next: u64,
    open: BTreeSet<u64>,
    pub(crate) home: Home,
    /// The region that has registered it.
    pub(crate) region: RegionId,
}

impl SessionState {
    pub(crate) fn new(registered: Registered, home: Home, region: RegionId) -> Self {
        // A newer server may offer a larger window than this version's batches allow.
        let window = registered.window.min(MAX_SESSION_WINDOW.into()).into();
        let client_id = registered.client_id;
        Self { client_id, window, next: 1, open: BTreeSet::new(), home, region }
    }

    /// The id that the cluster gave out.
    #[must_use]
    pub const fn client_id(&self) -> u64 {
        self.client_id
    }

    /// The client no longer needs the outcomes below this sequence.
    #[must_use]
    pub fn acked_below(&self) -> u64 {
        self.open.first().copied().unwrap_or(self.next)
    }

    /// Whether no write may begin before the oldest open one has ended.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.next - self.acked_below() >= self.window
    }

    /// The sequence of the next write, which is open from now on.
    pub fn begin(&mut self) -> u64 {
        let sequence = self.next;
        self.open.insert(sequence);
        self.next += 1;
        sequence
    }

    /// Closes a write whose outcome is known or no longer needed.
    pub fn end(&mut self, sequence: u64) {
        self.open.remove(&sequence);
    }

    pub(crate) fn end_all(&mut self) {
        self.open.clear();
    }

    /// Stamps `batch` with the session's id, this sequence, and the current *acked below*.
    pub fn number(&self, sequence: u64, batch: &mut WriteBatch) {
        batch.set_client(self.client_id, sequence, self.acked_below());
    }
}

impl<D: Driver> Caller<D> {
    /// Registers a session, and retries until the deadline. A lost reply leaves an unused session
    /// behind.
    pub async fn register(&mut self, deadline: Nanos) -> Result<SessionState, ClientError> {
        let mut backoff = BACKOFF;
        loop {
            let until = self.try_deadline(deadline);
            let error = match self.try_once(&Request::Register, until, deadline).await {
                Ok(Response::Registered(registered)) => {
                    let region = self.region().unwrap_or(RegionId::FIRST);
                    return Ok(SessionState::new(registered, self.home.clone(), region));
                }
                Ok(other) => return Err(self.unexpected(Opcode::Register, &other)),
                Err(error) => error,
            };
            let lost = matches!(error, ClientError::Unknown { .. });
            if !lost && !error.safe_to_retry() {
                return Err(error);
            }
            self.move_on(&error);
            if !self.back_off(&mut backoff, error.retry_after(), deadline).await {
                return Err(error);
            }
        }
    }

    /// Waits before the retry of a write whose last attempt has failed with `error`. Returns the
    /// error of the whole write if no time is left.
    pub async fn pause_before_retry(
        &mut self,
        open: &mut Open,
        error: &ClientError,
    ) -> Result<(), ClientError> {
        self.move_on(error);
        if self.back_off(&mut open.backoff, error.retry_after(), open.deadline).await {
            return Ok(());
        }
        Err(open.overall_error(error.clone()))
    }

    /// Makes one attempt of a write whose batch has the numbers of a session.
    pub async fn try_write<T: Outcome>(
        &mut self,
        write: &Write<'_>,
        deadline: Nanos,
    ) -> Result<T, ClientError> {
        let until = self.write_deadline(write.batch.as_bytes().len(), deadline);
        let request = write.request()?;
        let response = self.try_once(&request, until, deadline).await;
        self.as_outcome(request.opcode(), response)
    }
}

/// The error of a write whose session could not be registered.
pub(crate) fn without_session(error: ClientError) -> ClientError {
    match error.effect() {
        // A session may have begun, but the write itself was not sent.
        Effect::Unknown => {
            ClientError::NotSent { cause: format!("no session could begin: {error}") }
        }
        _ => error,
    }
}

/// A write that has no outcome yet.
#[derive(Debug)]
pub(crate) struct Open {
    pub sequence: u64,
    pub deadline: Nanos,
    /// A try of it was lost: it may have been applied.
    pub maybe_applied: bool,
    /// All its attempts go to one region, because a router owns the client.
    has_one_region: bool,
    backoff: Backoff,
}

/// What the outcome of a try means for its write.
pub(crate) enum Verdict<T> {
    Done(Result<T, ClientError>),
    /// The write is retried. The error is returned if no time is left.
    Again(ClientError),
    /// This endpoint has reported that the session no longer exists. The write was not applied in
    /// it.
    NewSession(String),
}

impl Open {
    pub fn new(sequence: u64, caller: &Caller<impl Driver>) -> Self {
        let has_one_region = caller.binding.is_some();
        let deadline = caller.deadline();
        Self { sequence, deadline, maybe_applied: false, has_one_region, backoff: BACKOFF }
    }

    pub fn judge<T>(&mut self, outcome: Result<T, ClientError>) -> Verdict<T> {
        let error = match outcome {
            Ok(done) => return Verdict::Done(Ok(done)),
            Err(error) => error,
        };
        // Every attempt gets the outcome that the session has stored.
        if let ClientError::Refused { reply, .. } = &error
            && reply.is_stored_outcome()
            && !planted!(StoredRefusalIsUnknown)
        {
            return Verdict::Done(Err(error));
        }
        match (error.code(), error.effect()) {
            (Some(ErrorCode::UnknownSession), _) if self.maybe_applied => {
                Verdict::Done(Err(self.overall_error(error)))
            }
            // No earlier attempt can have been applied, and the server reports that this one was
            // not.
            (Some(ErrorCode::UnknownSession), _) => Verdict::NewSession(match error {
                ClientError::Refused { endpoint, .. } | ClientError::Unknown { endpoint, .. } => {
                    endpoint
                }
                _ => String::new(),
            }),
            // The region checks its range only after it has found that the session has no outcome
            // of this write.
            (Some(ErrorCode::Moved | ErrorCode::CrossRegion), _) if self.has_one_region => {
                Verdict::Done(Err(error))
            }
            // Somebody else writes with the numbers of this session.
            (Some(ErrorCode::SessionStale), _) => Verdict::Done(Err(error)),
            (_, Effect::Unknown) if matches!(error, ClientError::Unknown { .. }) => {
                self.maybe_applied = true;
                Verdict::Again(error)
            }
            _ if error.safe_to_retry() => Verdict::Again(error),
            _ => Verdict::Done(Err(self.overall_error(error))),
        }
    }

    /// Converts the error of the last attempt to the error of the whole write, which an earlier
    /// attempt may have applied.
    pub fn overall_error(&self, error: ClientError) -> ClientError {
        if !self.maybe_applied || matches!(error.effect(), Effect::Applied | Effect::Unknown) {
            return error;
        }
        let code = error.code();
        let cause =
            format!("an earlier attempt got no reply, and the last attempt failed: {error}");
        let endpoint = match error {
            ClientError::Refused { endpoint, .. } | ClientError::Protocol { endpoint, .. } => {
                endpoint
            }
            _ => "(no endpoint)".to_owned(),
        };
        ClientError::Unknown { endpoint, cause, code }
    }
}
