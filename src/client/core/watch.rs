//! [`Watcher`]: the rules of a watch. [`crate::watch`] states their invariants.

use super::attempt::{BACKOFF, LAST_BACKOFF};
use super::{Caller, Driver};
use crate::{ChangesReply, ClientError, WatchOptions};
use beachdb_base::change::Change;
use beachdb_base::{SequenceNumber, planted};
use beachdb_proto::{ErrorCode, Opcode, Response};
use std::collections::VecDeque;
use std::time::Duration;

/// How long a node waits for a change before it replies that there is none.
pub(crate) const WAIT_MS: u32 = 5_000;

/// The wait of a request for changes that have already happened. It matters only at a node that
/// lags, or if none of them is in the range.
pub(super) const CATCH_UP: Duration = Duration::from_millis(5);

/// Replies without changes before the watch checks that the node is up to date.
const QUIET_REPLIES: u32 = 2;

/// The position of a watch, and the changes that its user has not taken yet.
#[derive(Debug, Default)]
pub(crate) struct Watcher {
    /// `from` is the first number that was not received.
    options: WatchOptions,
    received: VecDeque<Change>,
    /// The last sequence numbers of their batches, in ascending order.
    ends: VecDeque<SequenceNumber>,
    /// A node has answered.
    has_begun: bool,
    /// The last request was answered.
    is_calm: bool,
    /// Replies without changes since the last change or check.
    quiet_replies: u32,
    /// Before the next request, after a failure.
    pause: Duration,
    is_over: bool,
    /// The error from fetching the starting position. It is kept until the first read returns it.
    pub start_failure: Option<ClientError>,
}

impl Watcher {
    /// A watch that has sent no request yet.
    pub fn new(options: WatchOptions) -> Self {
        Self { options, ..Self::default() }
    }

    /// A watch that has its starting position, or a [failure](Self::start_failure).
    pub async fn start(caller: &mut Caller<impl Driver>, options: WatchOptions) -> Self {
        let mut watcher = Self::new(options);
        if watcher.options.from == SequenceNumber::ZERO && !planted!(WatchStartsLate) {
            watcher.start_failure = watcher.wait_at_most(caller, Duration::ZERO).await.err();
            // Programs rely on a first read that does not wait.
            watcher.is_calm = false;
        }
        watcher
    }

    /// Returns the changes that have arrived, or lets the node wait at most `time` for one.
    pub async fn wait_at_most(
        &mut self,
        caller: &mut Caller<impl Driver>,
        time: Duration,
    ) -> Result<Vec<Change>, ClientError> {
        if self.received.is_empty() {
            self.fetch(caller, time).await?;
        }
        Ok(std::mem::take(&mut self.received).into())
    }

    /// Keeps the changes of one reply, for which the node waits at most `time`.
    pub(super) async fn fetch(
        &mut self,
        caller: &mut Caller<impl Driver>,
        time: Duration,
    ) -> Result<(), ClientError> {
        if let Some(error) = self.start_failure.take() {
            return Err(error);
        }
        let time = if self.received.is_empty() { time } else { time.min(CATCH_UP) };
        let wait_ms = time.as_nanos().div_ceil(1_000_000).min(WAIT_MS.into()) as u32;
        let reply = self.ask(caller, wait_ms).await;
        let reply = reply.inspect_err(|e| self.pause = e.retry_after().max(LAST_BACKOFF))?;
        self.has_begun = true;
        self.is_calm = true;
        let is_quiet = reply.changes.changes.is_empty();
        self.quiet_replies = if is_quiet { self.quiet_replies + 1 } else { 0 };

        self.forget_ends();
        let last = self.ends.back().copied();
        let ends = std::mem::take(&mut caller.details).into_iter().map(SequenceNumber);
        self.ends.extend(ends.filter(|end| Some(*end) > last));
        self.received.extend(reply.changes.changes);
        // A node that lags has seen less than this watch.
        self.options.from = self.options.from.max(reply.changes.through.next());
        Ok(())
    }

    /// Drops the ends of the batches that the user has taken.
    fn forget_ends(&mut self) {
        let next = self.next_seq();
        self.ends.drain(..self.ends.partition_point(|end| *end < next));
    }

    /// The changes up to the end of the next batch, if all of them have arrived.
    pub fn pop_batch(&mut self) -> Option<Result<Vec<Change>, ClientError>> {
        self.received.front()?;
        self.forget_ends();
        let Some(end) = self.ends.front() else { return Some(Err(ClientError::OldNode)) };
        let count = self.received.partition_point(|change| change.seq <= *end);
        (*end < self.options.from).then(|| Ok(self.received.drain(..count).collect()))
    }

    pub(super) fn received_bytes(&self) -> usize {
        self.received.iter().map(Change::size).sum()
    }

    /// The next change, if it has arrived.
    pub fn pop(&mut self) -> Option<Change> {
        self.received.pop_front()
    }

    /// Waits until `take` has an item. An outage does not end a watch that has begun.
    pub async fn next<T>(
        &mut self,
        caller: &mut Caller<impl Driver>,
        take: fn(&mut Self) -> Option<Result<T, ClientError>>,
    ) -> Option<Result<T, ClientError>> {
        while !self.is_over {
            let item = match take(self) {
                None => self.receive(caller).await.err().map(Err),
                item => item,
            };
            if let Some(item) = item {
                self.is_over = item.is_err();
                return Some(item);
            }
        }
        None
    }

    /// Waits for one reply, and keeps its changes. An error ends the watch.
    pub async fn receive(&mut self, caller: &mut Caller<impl Driver>) -> Result<(), ClientError> {
        match self.fetch(caller, Duration::MAX).await {
            Err(error) if self.has_begun && error.safe_to_retry() => Ok(()),
            result => result,
        }
    }

    pub fn next_seq(&self) -> SequenceNumber {
        self.received.front().map_or(self.options.from, |change| change.seq)
    }

    pub const fn has_begun(&self) -> bool {
        self.has_begun
    }

    /// Continues with the changes of this sequence number.
    pub(super) fn continue_from(&mut self, from: SequenceNumber) {
        self.received.clear();
        self.ends.clear();
        self.options.from = from;
    }

    async fn ask(
        &mut self,
        caller: &mut Caller<impl Driver>,
        wait_ms: u32,
    ) -> Result<ChangesReply, ClientError> {
        let pause = std::mem::take(&mut self.pause);
        let is_calm = std::mem::take(&mut self.is_calm);
        let checks_node = is_calm && self.quiet_replies > QUIET_REPLIES;
        if checks_node {
            self.quiet_replies = 0;
        }

        let wait = Duration::from_millis(wait_ms.into());
        let mut caller = caller.as_one_call(wait);
        let longest_pause = wait.saturating_add(caller.timeout / 2);
        caller.pause(pause.min(longest_pause)).await;
        if checks_node && let Some(key) = self.options.first_key() {
            caller.get_at(key, SequenceNumber::ZERO).await?;
        }

        if is_calm {
            caller.wait_for_changes(&self.options, wait_ms).await
        } else {
            caller.changes(&self.options).await
        }
    }
}

impl<D: Driver> Caller<D> {
    /// The changes up to now that fit in one reply.
    pub async fn changes(&mut self, options: &WatchOptions) -> Result<ChangesReply, ClientError> {
        options.check()?;
        let response = self.call(&options.request(0)).await?;
        self.as_changes(response)
    }

    fn as_changes(&mut self, response: Response) -> Result<ChangesReply, ClientError> {
        match response {
            Response::Changes { floor, changes } => Ok(ChangesReply { floor, changes }),
            other => Err(self.unexpected(Opcode::Watch, &other)),
        }
    }

    /// Lets the node wait for a change. If that fails, it asks again without waiting.
    async fn wait_for_changes(
        &mut self,
        options: &WatchOptions,
        wait_ms: u32,
    ) -> Result<ChangesReply, ClientError> {
        // A connection that has died silently must leave time for a new one.
        let deadline = self.call_deadline;
        let until = self.try_deadline(deadline).plus(u64::from(wait_ms) * 1_000_000).min(deadline);
        let request = options.request(wait_ms);
        let error = match self.try_once(&request, until, deadline).await {
            Ok(response) => return self.as_changes(response),
            Err(error) => error,
        };
        if !error.safe_to_retry() && error.code() != Some(ErrorCode::ReadError) {
            return Err(error);
        }

        let mut wait = error.retry_after();
        if self.leaves_full_node(&request, &error) {
            wait = Duration::ZERO;
        } else {
            self.move_on(&error);
        }
        if !self.back_off(&mut { BACKOFF }, wait, self.deadline()).await {
            return Err(error);
        }
        self.changes(options).await
    }
}
