//! Exactly-once writes: a retry is answered, not applied again.
//!
//! ```no_run
//! use beachdb_client::Client;
//!
//! let mut client = Client::connect("127.0.0.1:7400")?;
//! // This costs one more commit. The cluster then remembers the session's writes.
//! let mut session = client.session()?;
//! // The put is retried until the deadline, even if a reply is lost. It is applied once.
//! session.put(b"beach", b"sand")?;
//! # Ok::<(), beachdb_client::ClientError>(())
//! ```
//!
//! The rules on the wire are those of `proto-spec/sessions.md`.
//!
//! Invariants:
//! - **A write has one sequence until its outcome is known or given up**, whatever happens to
//!   connections and leaders.
//! - *Acked below* is the lowest sequence that is open. A write that is given up
//!   ([`ClientError::Unknown`]) is no longer open. Suppose a later write begins after that, while
//!   no older write is open, and succeeds. The abandoned write was then either applied before it,
//!   or never will be. The success of a concurrent write proves nothing, because an earlier attempt
//!   may have applied that write.
//! - [`Effect::NotApplied`] in an error describes the write, not only its last attempt: no attempt
//!   was applied, and no reply was lost.
//! - A new session replaces one that the cluster has evicted. A write is retried in the new session
//!   only if none of its replies was lost. Otherwise its outcome is [`ClientError::Unknown`].
//! - A session belongs to its cluster. In an [unrelated one](crate#which-cluster), its writes fail
//!   with `WRONG_CLUSTER`.
//! - A write ends by its deadline ([`ClientOptions::timeout`](super::ClientOptions::timeout)), like
//!   any other call. A try is given a third of it, so that a node that hangs does not use it up.
//!
//! A session does not survive this process. To continue after a crash, a client would have to store
//! the session's numbers on its own disk before each write.

use super::connection::left;
use super::{BACKOFF, Client, ClientError, Lineage, Progress, Ticket, Written};
use beachdb_base::Nanos;
use beachdb_base::backoff::Backoff;
use beachdb_base::batch::{BatchRef, WriteBatch};
use beachdb_base::conditions::Expect;
use beachdb_base::limits::MAX_SESSION_WINDOW;
use beachdb_base::txn::TxnResult;
use beachdb_proto::{Effect, ErrorCode, ErrorReply, Opcode, Registered, Request, Response};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// The numbers of a session: its id, and which of its writes are open. [`Session::suspend`] gives
/// it, [`Client::resume_session`] takes it, on the same or another connection to the cluster; never
/// two at once.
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
    lineage: Lineage,
}

impl SessionState {
    fn new(registered: Registered, lineage: Lineage) -> Self {
        // A newer server may offer a larger window than this version's batches allow.
        let window = registered.window.min(MAX_SESSION_WINDOW.into()).into();
        Self { client_id: registered.client_id, window, next: 1, open: BTreeSet::new(), lineage }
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

    /// Stamps `batch` with the session's id, this sequence, and the current *acked below*.
    pub fn number(&self, sequence: u64, batch: &mut WriteBatch) {
        batch.set_client(self.client_id, sequence, self.acked_below());
    }
}

/// A client whose writes are applied exactly once, even if they are retried. [`Client::session`]
/// creates it, and the [module](self) has the rules.
#[derive(Debug)]
pub struct Session<'c> {
    client: &'c mut Client,
    state: SessionState,
}

/// # Exactly-once writes
impl Client {
    /// Begins a session for exactly-once writes, which costs one commit. The cluster keeps a few
    /// thousand of them and drops the one unused the longest: use one for many writes.
    pub fn session(&mut self) -> Result<Session<'_>, ClientError> {
        let deadline = self.deadline();
        let state = self.register(Lineage::default(), deadline)?;
        Ok(self.resume_session(state))
    }

    /// Continues a session that was [suspended](Session::suspend).
    pub const fn resume_session(&mut self, state: SessionState) -> Session<'_> {
        Session { client: self, state }
    }

    /// Registers until it succeeds. A lost reply leaves an unused session behind.
    fn register(
        &mut self,
        mut lineage: Lineage,
        deadline: Nanos,
    ) -> Result<SessionState, ClientError> {
        let mut backoff = BACKOFF;
        loop {
            let until = self.try_deadline(deadline);
            let register = |client: &mut Self| client.try_once(&Request::Register, until, deadline);
            let error = match self.within(&mut lineage, register) {
                Ok(Response::Registered(registered)) => {
                    return Ok(SessionState::new(registered, lineage));
                }
                Ok(other) => return Err(self.unexpected(Opcode::Register, &other)),
                Err(error) => error,
            };
            let lost = matches!(error, ClientError::Unknown { .. });
            if !lost && !error.safe_to_retry() {
                return Err(error);
            }
            self.move_on(&error);
            if !self.back_off(&mut backoff, error.retry_after(), deadline) {
                return Err(error);
            }
        }
    }
}

impl Session<'_> {
    /// The numbers of the session, for the application's log.
    #[must_use]
    pub const fn state(&self) -> &SessionState {
        &self.state
    }

    /// The client, for reads.
    pub const fn client(&mut self) -> &mut Client {
        self.client
    }

    /// Returns the client. [`Client::resume_session`] continues the session.
    #[must_use]
    pub fn suspend(self) -> SessionState {
        self.state
    }

    /// Sets a key, once.
    pub fn put(&mut self, key: &[u8], value: &[u8]) -> Result<Written, ClientError> {
        let mut batch = WriteBatch::new();
        batch.put(key, value)?;
        self.write_as(Opcode::Put, &mut batch)
    }

    /// Deletes a key exactly once, whether or not it exists.
    pub fn delete(&mut self, key: &[u8]) -> Result<Written, ClientError> {
        let mut batch = WriteBatch::new();
        batch.delete(key)?;
        self.write_as(Opcode::Delete, &mut batch)
    }

    /// Applies a batch atomically, once.
    pub fn write(&mut self, batch: &WriteBatch) -> Result<Written, ClientError> {
        self.write_as(Opcode::Write, &mut batch.clone())
    }

    /// Sets a key if it is as expected, once; see [`Client::put_if`]. A retry of it gets the first
    /// answer.
    pub fn put_if(
        &mut self,
        key: &[u8],
        value: &[u8],
        expect: Expect,
    ) -> Result<Written, ClientError> {
        let mut batch = WriteBatch::new();
        batch.put(key, value)?;
        batch.require(key, expect)?;
        self.write_as(Opcode::Put, &mut batch)
    }

    /// Deletes a key if it is as expected, once; see [`Client::put_if`].
    pub fn delete_if(&mut self, key: &[u8], expect: Expect) -> Result<Written, ClientError> {
        let mut batch = WriteBatch::new();
        batch.delete(key)?;
        batch.require(key, expect)?;
        self.write_as(Opcode::Delete, &mut batch)
    }

    fn write_as(&mut self, opcode: Opcode, batch: &mut WriteBatch) -> Result<Written, ClientError> {
        check(batch)?;
        self.write_checked(opcode, batch)
    }

    pub(super) fn write_checked<T: Outcome>(
        &mut self,
        opcode: Opcode,
        batch: &mut WriteBatch,
    ) -> Result<T, ClientError> {
        let mut write = Open::new(&mut self.state, self.client);
        let deadline = write.deadline;
        let mut backoff = BACKOFF;
        let outcome = loop {
            self.state.number(write.sequence, batch);
            match write.judge(self.try_write(opcode, batch, deadline)) {
                Verdict::Done(outcome) => break outcome,
                Verdict::Again(error) => {
                    self.client.move_on(&error);
                    if !self.client.back_off(&mut backoff, error.retry_after(), deadline) {
                        break Err(write.honest(error));
                    }
                }
                Verdict::NewSession(endpoint) => match self.register_again(deadline) {
                    Ok(state) => {
                        self.state = state;
                        write.sequence = self.state.begin();
                    }
                    Err(e) => break Err(evicted(endpoint, &e)),
                },
            }
        };
        self.state.end(write.sequence);
        outcome
    }

    /// Registers the successor of an evicted session, in the same cluster.
    fn register_again(&mut self, deadline: Nanos) -> Result<SessionState, ClientError> {
        self.client.register(self.state.lineage.clone(), deadline)
    }

    fn try_write<T: Outcome>(
        &mut self,
        opcode: Opcode,
        batch: &WriteBatch,
        deadline: Nanos,
    ) -> Result<T, ClientError> {
        let until = self.client.write_deadline(batch.as_bytes().len(), deadline);
        let batch = BatchRef::parse(batch.as_bytes())?;
        let request = match opcode {
            Opcode::Txn => Request::Txn(batch),
            opcode => Request::Write { opcode, batch },
        };
        let write = |client: &mut Client| client.try_once(&request, until, deadline);
        let response = self.client.within(&mut self.state.lineage, write)?;
        T::of(&response).ok_or_else(|| self.client.unexpected(opcode, &response))
    }

    /// Writes many batches, each once, with up to `window` in flight, and returns an outcome for
    /// each, in order. A batch that had to be sent again may be applied after later batches, so
    /// operations that must stay in order belong in one batch. An outage ends the call as it ends
    /// [`Client::write_many`].
    pub fn write_many<'b>(
        &mut self,
        batches: impl IntoIterator<Item = &'b WriteBatch>,
        window: usize,
    ) -> Vec<Result<Written, ClientError>> {
        let mut many = Many { progress: Progress::new(self.client), ..Many::default() };
        let mut source = batches.into_iter().enumerate().fuse();
        let mut backoff = BACKOFF;
        loop {
            let before = many.outcomes.len();
            let outer = std::mem::replace(&mut self.client.required, self.state.lineage.clone());
            many.round(self, &mut source, window);
            self.state.lineage = std::mem::replace(&mut self.client.required, outer);
            many.renew(self);
            if many.again.is_empty() && many.healthy {
                return many.outcomes.into_values().collect();
            }
            if many.outcomes.len() > before {
                backoff.reset();
            }
            many.pause(self, &mut backoff);
        }
    }
}

/// The result of a write, as decoded from its reply.
pub(super) trait Outcome: Sized {
    /// Returns `None` if the response is of a different kind.
    fn of(response: &Response) -> Option<Self>;
}

impl Outcome for Written {
    fn of(response: &Response) -> Option<Self> {
        match *response {
            Response::Written { index, first_seq, last_seq } => {
                Some(Self { index, first_seq, last_seq })
            }
            _ => None,
        }
    }
}

impl Outcome for TxnResult {
    fn of(response: &Response) -> Option<Self> {
        match response {
            Response::Txn(result) => Some(result.clone()),
            _ => None,
        }
    }
}

/// Refuses an invalid batch before it is sent.
fn check(batch: &WriteBatch) -> Result<(), ClientError> {
    Ok(BatchRef::parse(batch.as_bytes())?.check_user()?)
}

/// The session was evicted, and there is no new one.
fn evicted(endpoint: String, why: &ClientError) -> ClientError {
    let message = format!(
        "the session was evicted to make room for others, and a new session could not be registered: {why}"
    );
    let reply = ErrorReply::new(ErrorCode::UnknownSession, Effect::NotApplied, message);
    ClientError::Refused { endpoint, reply }
}

/// A write that has no outcome yet.
#[derive(Debug)]
struct Open {
    sequence: u64,
    deadline: Nanos,
    /// A try of it was lost: it may have been applied.
    maybe_applied: bool,
    /// All its attempts go to one region, because a router owns the client.
    has_one_region: bool,
}

/// What the outcome of a try means for its write.
enum Verdict<T> {
    Done(Result<T, ClientError>),
    /// The write is retried. The error is returned if no time is left.
    Again(ClientError),
    /// This endpoint has reported that the session no longer exists. The write was not applied in
    /// it.
    NewSession(String),
}

impl Open {
    fn new(state: &mut SessionState, client: &Client) -> Self {
        let deadline = client.deadline();
        let has_one_region = client.binding.is_some();
        Self { sequence: state.begin(), deadline, maybe_applied: false, has_one_region }
    }

    fn judge<T>(&mut self, outcome: Result<T, ClientError>) -> Verdict<T> {
        let error = match outcome {
            Ok(done) => return Verdict::Done(Ok(done)),
            Err(error) => error,
        };
        match (error.code(), error.effect()) {
            (Some(ErrorCode::UnknownSession), _) if self.maybe_applied => {
                Verdict::Done(Err(self.honest(error)))
            }
            // No earlier attempt can have been applied, and the server reports that this one was
            // not.
            (Some(ErrorCode::UnknownSession), _) => Verdict::NewSession(match error {
                ClientError::Refused { endpoint, .. } | ClientError::Unknown { endpoint, .. } => {
                    endpoint
                }
                _ => String::new(),
            }),
            // The session stores this outcome, so every attempt gets the same one.
            (Some(ErrorCode::ConditionFailed), _) => Verdict::Done(Err(error)),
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
            _ => Verdict::Done(Err(self.honest(error))),
        }
    }

    /// Converts the error of the last attempt to the error of the whole write, which an earlier
    /// attempt may have applied.
    fn honest(&self, error: ClientError) -> ClientError {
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

/// One of many batches.
#[derive(Debug)]
struct Item<'b> {
    at: usize,
    batch: &'b WriteBatch,
    open: Open,
}

/// The state of [`Session::write_many`].
#[derive(Debug, Default)]
struct Many<'b> {
    outcomes: BTreeMap<usize, Result<Written, ClientError>>,
    /// To be sent again, with the error of the last try.
    again: VecDeque<(Item<'b>, ClientError)>,
    /// The writes that were not applied and need a new session, because theirs was evicted.
    homeless: Vec<(Item<'b>, String)>,
    /// Nothing has gone wrong in this round.
    healthy: bool,
    progress: Progress,
}

impl<'b> Many<'b> {
    /// Sends the retries and then new batches, until all are answered or an error occurs.
    fn round(
        &mut self,
        session: &mut Session<'_>,
        source: &mut impl Iterator<Item = (usize, &'b WriteBatch)>,
        window: usize,
    ) {
        self.healthy = true;
        let Session { client, state } = session;
        let mut queue = std::mem::take(&mut self.again);
        let mut in_flight: BTreeMap<Ticket, Item<'b>> = BTreeMap::new();
        let mut pipeline = client.pipeline(window);
        let mut scratch = WriteBatch::new();
        loop {
            while self.healthy && !pipeline.is_full() {
                let item = match queue.pop_front() {
                    Some((item, _)) => item,
                    None if state.is_full() => break,
                    None => match self.progress.next_of(pipeline.client(), source) {
                        Some((at, batch)) => {
                            match check(batch).and(self.progress.check(pipeline.client())) {
                                Ok(()) => {
                                    let open = Open::new(state, pipeline.client());
                                    Item { at, batch, open }
                                }
                                Err(e) => {
                                    self.outcomes.insert(at, Err(e));
                                    continue;
                                }
                            }
                        }
                        None => break,
                    },
                };
                scratch.clone_from(item.batch);
                state.number(item.open.sequence, &mut scratch);
                let until =
                    pipeline.client().write_deadline(scratch.as_bytes().len(), item.open.deadline);
                match pipeline.submit_until(&scratch, until) {
                    Ok(ticket) => drop(in_flight.insert(ticket, item)),
                    Err(e) => self.settle(pipeline.client(), state, item, Err(e)),
                }
            }
            let Some((ticket, outcome)) = pipeline.wait() else { break };
            let item = in_flight.remove(&ticket).expect("each ticket is answered once");
            self.settle(pipeline.client(), state, item, outcome);
        }
        // Retries that were not sent in this round keep their order, ahead of new batches.
        self.again.extend(queue);
        self.again.make_contiguous().sort_by_key(|(item, _)| item.open.sequence);
    }

    fn settle(
        &mut self,
        client: &Client,
        state: &mut SessionState,
        mut item: Item<'b>,
        outcome: Result<Written, ClientError>,
    ) {
        self.progress.record(client, &outcome);
        match item.open.judge(outcome) {
            Verdict::Done(outcome) => {
                state.end(item.open.sequence);
                self.outcomes.insert(item.at, outcome);
            }
            Verdict::Again(error) => {
                self.healthy = false;
                self.again.push_back((item, error));
            }
            Verdict::NewSession(endpoint) => {
                self.healthy = false;
                self.homeless.push((item, endpoint));
            }
        }
    }

    /// Begins a new session if the old one is gone, and moves the unapplied writes into it.
    fn renew(&mut self, session: &mut Session<'_>) {
        let latest = self.homeless.iter().map(|(item, _)| item.open.deadline).max();
        let Some(deadline) = latest else { return };
        match session.register_again(deadline) {
            Ok(state) => {
                session.state = state;
                let homeless = self.homeless.drain(..).map(|(item, endpoint)| {
                    let cause = "the session was evicted".to_owned();
                    (item, ClientError::NotSent { cause: format!("{endpoint}: {cause}") })
                });
                let again: Vec<_> = homeless.chain(self.again.drain(..)).collect();
                for (mut item, error) in again {
                    if item.open.maybe_applied {
                        self.outcomes.insert(item.at, Err(item.open.honest(error)));
                    } else {
                        item.open.sequence = session.state.begin();
                        self.again.push_back((item, error));
                    }
                }
            }
            Err(e) => {
                for (item, endpoint) in self.homeless.drain(..) {
                    session.state.end(item.open.sequence);
                    self.outcomes.insert(item.at, Err(evicted(endpoint, &e)));
                }
            }
        }
    }

    /// Waits before the next round, and gives up the writes that have no time for one.
    fn pause(&mut self, session: &mut Session<'_>, backoff: &mut Backoff) {
        let Session { client, state } = session;
        let Some((_, error)) = self.again.back() else { return };
        client.move_on(error);
        let wait = self.again.iter().map(|(_, error)| error.retry_after()).max();
        let pause_for = client.next_pause(backoff, wait.unwrap_or_default());
        for (item, error) in std::mem::take(&mut self.again) {
            if pause_for < left(&client.clock, item.open.deadline) {
                self.again.push_back((item, error));
            } else {
                state.end(item.open.sequence);
                self.outcomes.insert(item.at, Err(item.open.honest(error)));
            }
        }
        if !self.again.is_empty() {
            client.pause(pause_for);
            client.retries += self.again.len() as u64;
        }
    }
}

#[cfg(test)]
mod tests;
