//! [`LeaderWatcher`]: follows the leaders of an election through a copy of its queue.

use super::lock::is_transient;
use super::queue::{self, Queue};
use super::watch::Watcher;
use super::{Caller, Driver};
use crate::{ClientError, WatchOptions};
use beachdb_base::txn::Entry;
use std::collections::VecDeque;
use std::time::Duration;

/// The state of an observer. A leader of `None` is a time without a leader.
#[derive(Debug)]
pub(crate) struct LeaderWatcher {
    watcher: Watcher,
    prefix: Vec<u8>,
    /// `None`: it must be read.
    queue: Option<Queue>,
    /// The last leader that was found; `None` before the first read.
    last: Option<Option<Entry>>,
    /// The leaders that its user has not taken yet.
    found: VecDeque<Option<Entry>>,
    is_over: bool,
    /// The error from the first read of the queue. It is kept until the caller receives it.
    pub start_failure: Option<ClientError>,
}

impl<D: Driver> Caller<D> {
    /// The key of the present leader of the election `name`.
    pub async fn leader_of(&mut self, name: &[u8]) -> Result<Option<Entry>, ClientError> {
        Ok(Queue::read(self, &queue::prefix(name), false).await?.first().cloned())
    }
}

impl LeaderWatcher {
    /// Reads the present leader. Otherwise the result has a [failure](Self::start_failure).
    pub async fn start(caller: &mut Caller<impl Driver>, name: &[u8]) -> Self {
        let prefix = queue::prefix(name);
        let mut leaders = Self {
            watcher: Watcher::new(WatchOptions::prefix(&prefix)),
            prefix,
            queue: None,
            last: None,
            found: VecDeque::new(),
            is_over: false,
            start_failure: None,
        };
        leaders.start_failure = leaders.read(caller).await.err();
        leaders
    }

    /// Waits a few seconds for changes, and returns the leaders since the last call.
    pub async fn wait(
        &mut self,
        caller: &mut Caller<impl Driver>,
    ) -> Result<Vec<Option<Entry>>, ClientError> {
        if self.found.is_empty() {
            self.advance(caller).await?;
        }
        Ok(std::mem::take(&mut self.found).into())
    }

    /// The next leader, if it is already known.
    pub fn pop(&mut self) -> Option<Option<Entry>> {
        self.found.pop_front()
    }

    /// Waits for the next leader. An outage does not end the wait after the first one.
    pub async fn next(
        &mut self,
        caller: &mut Caller<impl Driver>,
    ) -> Option<Result<Option<Entry>, ClientError>> {
        while !self.is_over {
            if let Some(leader) = self.pop() {
                return Some(Ok(leader));
            }
            match self.advance(caller).await {
                Ok(()) => {}
                Err(error) if self.last.is_some() && is_transient(&error) => {
                    caller.pause_after(&error).await;
                }
                Err(error) => {
                    self.is_over = true;
                    return Some(Err(error));
                }
            }
        }
        None
    }

    async fn advance(&mut self, caller: &mut Caller<impl Driver>) -> Result<(), ClientError> {
        if let Some(error) = self.start_failure.take() {
            return Err(error);
        }
        let Some(mut queue) = self.queue.take() else { return self.read(caller).await };
        let changes = match self.watcher.wait_at_most(caller, Duration::MAX).await {
            Err(error) if error.safe_to_retry() => {
                self.queue = Some(queue);
                return Err(error);
            }
            Err(error) if is_transient(&error) => return self.read(caller).await,
            changes => changes?,
        };
        // Only the state after a whole transaction counts, because no reader can see a part of one.
        for transaction in changes.chunk_by(|a, b| a.seq == b.seq) {
            transaction.iter().for_each(|change| queue.apply(change.clone()));
            self.note(queue.first());
        }
        self.queue = Some(queue);
        Ok(())
    }

    async fn read(&mut self, caller: &mut Caller<impl Driver>) -> Result<(), ClientError> {
        let queue = Queue::read(caller, &self.prefix, false).await?;
        self.watcher.continue_from(queue.seq.next());
        self.note(queue.first());
        self.queue = Some(queue);
        Ok(())
    }

    fn note(&mut self, leader: Option<&Entry>) {
        if self.last.as_ref().is_none_or(|last| last.as_ref() != leader) {
            self.last = Some(leader.cloned());
            self.found.push_back(leader.cloned());
        }
    }
}
