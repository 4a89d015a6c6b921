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

use crate::blocking::block_on;
use crate::core::attempt::BACKOFF;
use crate::core::keys::{Outcome, Write, check_batch};
use crate::core::progress::Progress;
use crate::core::session::{Open, Verdict};
use crate::{Client, ClientError, Ticket, Written};
use beachdb_base::Nanos;
use beachdb_base::backoff::Backoff;
use beachdb_base::batch::WriteBatch;
use beachdb_base::conditions::Expect;
use beachdb_proto::{Effect, ErrorCode, ErrorReply};
use std::borrow::Cow;
use std::collections::{BTreeMap, VecDeque};

pub use crate::core::session::SessionState;

/// A client whose writes are applied exactly once, even if they are retried. [`Client::session`]
/// creates it, and the [module](self) has the rules.
#[derive(Debug)]
pub struct Session<'c> {
    client: &'c mut Client,
    state: SessionState,
    /// The sessions of the other regions to which the client was redirected.
    parked: Vec<SessionState>,
}

/// # Exactly-once writes
impl Client {
    /// Begins a session for exactly-once writes, which costs one commit. The cluster keeps a few
    /// thousand of them and drops the one unused the longest: use one for many writes.
    pub fn session(&mut self) -> Result<Session<'_>, ClientError> {
        let deadline = self.core.deadline();
        let state = block_on(self.core.register(deadline))?;
        Ok(self.resume_session(state))
    }

    /// Continues a session that was [suspended](Session::suspend).
    pub const fn resume_session(&mut self, state: SessionState) -> Session<'_> {
        Session { client: self, state, parked: Vec::new() }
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
        self.send(Write::put(key, value, None)?)
    }

    /// Deletes a key exactly once, whether or not it exists.
    pub fn delete(&mut self, key: &[u8]) -> Result<Written, ClientError> {
        self.send(Write::delete(key, None)?)
    }

    /// Applies a batch atomically, once.
    pub fn write(&mut self, batch: &WriteBatch) -> Result<Written, ClientError> {
        self.send(Write::batch(Cow::Borrowed(batch))?)
    }

    /// Sets a key if it is as expected, once; see [`Client::put_if`]. A retry of it gets the first
    /// answer.
    pub fn put_if(
        &mut self,
        key: &[u8],
        value: &[u8],
        expect: Expect,
    ) -> Result<Written, ClientError> {
        self.send(Write::put(key, value, Some(expect))?)
    }

    /// Deletes a key if it is as expected, once; see [`Client::put_if`].
    pub fn delete_if(&mut self, key: &[u8], expect: Expect) -> Result<Written, ClientError> {
        self.send(Write::delete(key, Some(expect))?)
    }

    pub(super) fn send<T: Outcome>(&mut self, mut write: Write<'_>) -> Result<T, ClientError> {
        self.client.core.accept_handle(&self.state.home)?;
        let mut open = Open::new(self.state.begin(), &self.client.core);
        let outcome = loop {
            self.state.number(open.sequence, write.batch.to_mut());
            let core = &mut self.client.core;
            match open.judge(block_on(core.try_write(&write, open.deadline))) {
                Verdict::Done(outcome) => break outcome,
                Verdict::Again(error) => {
                    if let Err(error) = block_on(core.pause_before_retry(&mut open, &error)) {
                        break Err(error);
                    }
                }
                Verdict::NewSession(endpoint) => match self.replace(open.deadline) {
                    Ok(()) => open.sequence = self.state.begin(),
                    Err(e) => break Err(evicted(endpoint, &e)),
                },
            }
        };
        self.state.end(open.sequence);
        outcome
    }

    /// Replaces a session that the connected region does not know. Its open writes are given up.
    fn replace(&mut self, deadline: Nanos) -> Result<(), ClientError> {
        let region = self.client.core.region();
        let next = match self.parked.iter().position(|parked| Some(parked.region) == region) {
            Some(at) => self.parked.swap_remove(at),
            None => block_on(self.client.core.register(deadline))?,
        };

        // A redirect may lead back to the former region, which still has its session.
        let mut former = std::mem::replace(&mut self.state, next);
        if former.region != self.state.region {
            former.end_all();
            self.parked.push(former);
        }
        Ok(())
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
        if let Err(error) = self.client.core.accept_handle(&self.state.home) {
            return batches.into_iter().map(|_| Err(error.clone())).collect();
        }
        let mut bulk =
            BulkWrite { progress: Progress::new(&self.client.core), ..BulkWrite::default() };
        let mut source = batches.into_iter().enumerate().fuse();
        let mut backoff = BACKOFF;
        loop {
            let before = bulk.outcomes.len();
            bulk.round(self, &mut source, window);
            bulk.renew(self);
            if bulk.again.is_empty() && bulk.healthy {
                return bulk.outcomes.into_values().collect();
            }
            if bulk.outcomes.len() > before {
                backoff.reset();
            }
            bulk.pause(self, &mut backoff);
        }
    }
}

/// The session was evicted, and there is no new one.
fn evicted(endpoint: String, why: &ClientError) -> ClientError {
    let message = format!(
        "the session was evicted to admit others, and a new session could not be registered: {why}"
    );
    let reply = ErrorReply::new(ErrorCode::UnknownSession, Effect::NotApplied, message);
    ClientError::Refused { endpoint, reply }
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
struct BulkWrite<'b> {
    outcomes: BTreeMap<usize, Result<Written, ClientError>>,
    /// To be sent again, with the error of the last try.
    again: VecDeque<(Item<'b>, ClientError)>,
    /// The writes that were not applied and need a new session, because theirs was evicted.
    evicted_writes: Vec<(Item<'b>, String)>,
    /// Nothing has gone wrong in this round.
    healthy: bool,
    progress: Progress,
}

impl<'b> BulkWrite<'b> {
    /// Sends the retries and then new batches, until all are answered or an error occurs.
    fn round(
        &mut self,
        session: &mut Session<'_>,
        source: &mut impl Iterator<Item = (usize, &'b WriteBatch)>,
        window: usize,
    ) {
        self.healthy = true;
        let Session { client, state, .. } = session;
        let mut queue = std::mem::take(&mut self.again);
        let mut in_flight: BTreeMap<Ticket, Item<'b>> = BTreeMap::new();
        let mut pipeline = client.pipeline(window);
        let mut scratch = WriteBatch::new();
        loop {
            while self.healthy && !pipeline.is_full() {
                let item = match queue.pop_front() {
                    Some((item, _)) => item,
                    None if state.is_full() => break,
                    None => match self.progress.next_of(&pipeline.client().core, source) {
                        Some((at, batch)) => {
                            match check_batch(batch)
                                .and(self.progress.check(&pipeline.client().core))
                            {
                                Ok(()) => {
                                    let open = Open::new(state.begin(), &pipeline.client().core);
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
                let until = pipeline
                    .client()
                    .core
                    .write_deadline(scratch.as_bytes().len(), item.open.deadline);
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
        self.progress.record(&client.core, &outcome);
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
                self.evicted_writes.push((item, endpoint));
            }
        }
    }

    /// Begins a new session if the old one is gone, and moves the unapplied writes into it.
    fn renew(&mut self, session: &mut Session<'_>) {
        let latest = self.evicted_writes.iter().map(|(item, _)| item.open.deadline).max();
        let Some(deadline) = latest else { return };
        match session.replace(deadline) {
            Ok(()) => {
                let evicted_writes = self.evicted_writes.drain(..).map(|(item, endpoint)| {
                    let cause = "the session was evicted".to_owned();
                    (item, ClientError::NotSent { cause: format!("{endpoint}: {cause}") })
                });
                let again: Vec<_> = evicted_writes.chain(self.again.drain(..)).collect();
                for (mut item, error) in again {
                    if item.open.maybe_applied {
                        self.outcomes.insert(item.at, Err(item.open.overall_error(error)));
                    } else {
                        item.open.sequence = session.state.begin();
                        self.again.push_back((item, error));
                    }
                }
            }
            Err(e) => {
                for (item, endpoint) in self.evicted_writes.drain(..) {
                    session.state.end(item.open.sequence);
                    self.outcomes.insert(item.at, Err(evicted(endpoint, &e)));
                }
            }
        }
    }

    /// Waits before the next round, and gives up the writes that have no time for one.
    fn pause(&mut self, session: &mut Session<'_>, backoff: &mut Backoff) {
        let Session { client, state, .. } = session;
        let Some((_, error)) = self.again.back() else { return };
        client.core.move_on(error);
        let wait = self.again.iter().map(|(_, error)| error.retry_after()).max();
        let pause_for = client.core.next_pause(backoff, wait.unwrap_or_default());
        for (item, error) in std::mem::take(&mut self.again) {
            if pause_for < client.core.left(item.open.deadline) {
                self.again.push_back((item, error));
            } else {
                state.end(item.open.sequence);
                self.outcomes.insert(item.at, Err(item.open.overall_error(error)));
            }
        }
        if !self.again.is_empty() {
            block_on(client.core.pause(pause_for));
            client.core.retries += self.again.len() as u64;
        }
    }
}

#[cfg(test)]
mod tests;
