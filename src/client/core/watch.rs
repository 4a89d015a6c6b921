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

/// Replies without changes before the watch checks that the node is up to date.
const QUIET_REPLIES: u32 = 2;

/// The position of a watch, and the changes that its user has not taken yet.
#[derive(Debug)]
pub(crate) struct Watcher {
    /// `from` is the first number that was not received.
    options: WatchOptions,
    received: VecDeque<Change>,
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
    start_failure: Option<ClientError>,
}

impl Watcher {
    /// A watch that has sent no request yet.
    pub fn new(options: WatchOptions) -> Self {
        Self {
            options,
            received: VecDeque::new(),
            has_begun: false,
            is_calm: false,
            quiet_replies: 0,
            pause: Duration::ZERO,
            is_over: false,
            start_failure: None,
        }
    }

    /// A watch that has its starting position, or a [failure](Self::take_start_failure).
    pub async fn start(caller: &mut Caller<impl Driver>, options: WatchOptions) -> Self {
        let mut watcher = Self::new(options);
        if watcher.options.from == SequenceNumber::ZERO && !planted!(WatchStartsLate) {
            watcher.start_failure = watcher.wait_at_most(caller, Duration::ZERO).await.err();
            // Programs rely on a first read that does not wait.
            watcher.is_calm = false;
        }
        watcher
    }

    pub const fn take_start_failure(&mut self) -> Option<ClientError> {
        self.start_failure.take()
    }

    /// Returns the changes that have arrived, or lets the node wait at most `time` for one.
    pub async fn wait_at_most(
        &mut self,
        caller: &mut Caller<impl Driver>,
        time: Duration,
    ) -> Result<Vec<Change>, ClientError> {
        if let Some(error) = self.take_start_failure() {
            return Err(error);
        }
        if !self.received.is_empty() {
            return Ok(std::mem::take(&mut self.received).into());
        }
        let wait_ms = time.as_nanos().div_ceil(1_000_000).min(WAIT_MS.into()) as u32;
        let reply = self.ask(caller, wait_ms).await;
        let reply = reply.inspect_err(|e| self.pause = e.retry_after().max(LAST_BACKOFF))?;
        self.has_begun = true;
        self.is_calm = true;
        let is_quiet = reply.changes.changes.is_empty();
        self.quiet_replies = if is_quiet { self.quiet_replies + 1 } else { 0 };
        // A node that lags has seen less than this watch.
        self.options.from = self.options.from.max(reply.changes.through.next());
        Ok(reply.changes.changes)
    }

    /// The next change, if it has arrived.
    pub fn pop(&mut self) -> Option<Change> {
        self.received.pop_front()
    }

    /// Waits for the next change. An outage does not end a watch that has begun.
    pub async fn next(
        &mut self,
        caller: &mut Caller<impl Driver>,
    ) -> Option<Result<Change, ClientError>> {
        while !self.is_over {
            if let Some(change) = self.pop() {
                return Some(Ok(change));
            }
            if let Err(error) = self.receive(caller).await {
                return Some(Err(error));
            }
        }
        None
    }

    /// Waits for one reply, and keeps its changes for [`Self::pop`]. An error ends the watch.
    pub async fn receive(&mut self, caller: &mut Caller<impl Driver>) -> Result<(), ClientError> {
        match self.wait_at_most(caller, Duration::MAX).await {
            Ok(changes) => self.received = changes.into(),
            Err(error) if self.has_begun && error.safe_to_retry() => {}
            Err(error) => {
                self.is_over = true;
                return Err(error);
            }
        }
        Ok(())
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
