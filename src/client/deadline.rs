//! How a call divides its time.
//!
//! Invariant: every wait ends at a point in time that follows from the call's deadline. So the
//! waits of several steps never add up.

use crate::connection::{left, with_grace};
use crate::{Client, ClientError, TRIES_MIN};
use beachdb_base::Nanos;
use beachdb_env::Clock;
use std::time::Duration;

/// A write of this size may take a noticeable time on a slow link.
const LARGE_WRITE_BYTES: usize = 16 << 10;

impl Client {
    /// The moment that is `time` from now.
    pub(crate) fn after(&self, time: Duration) -> Nanos {
        self.clock.now().plus(u64::try_from(time.as_nanos()).unwrap_or(u64::MAX))
    }

    /// The deadline of a request that begins now.
    pub(crate) fn deadline(&self) -> Nanos {
        self.after(self.options.timeout).min(self.call_deadline)
    }

    /// Gives several requests one deadline: the timeout, plus the time that the caller wants to
    /// `wait`.
    pub(crate) fn as_one_call<T>(
        &mut self,
        wait: Duration,
        requests: impl FnOnce(&mut Self) -> T,
    ) -> T {
        let outer = self.call_deadline;
        self.call_deadline = self.after(self.options.timeout.saturating_add(wait)).min(outer);
        let result = requests(self);
        self.call_deadline = outer;
        result
    }

    /// The deadline of an attempt that begins now. It leaves time for further attempts.
    pub(crate) fn try_deadline(&self, deadline: Nanos) -> Nanos {
        self.after(self.options.timeout / TRIES_MIN).min(deadline)
    }

    /// Like [`Self::try_deadline`], but for a write. The client cannot see whether a large write is
    /// still on its way, so its retry gets all the remaining time.
    pub(crate) fn write_deadline(&self, bytes: usize, deadline: Nanos) -> Nanos {
        let timeout = self.options.timeout;
        let has_used_an_attempt = left(&self.clock, deadline) <= timeout - timeout / TRIES_MIN;
        if bytes >= LARGE_WRITE_BYTES && has_used_an_attempt {
            return deadline;
        }
        self.try_deadline(deadline)
    }

    /// Divides the remaining time into equal `parts`, and returns the end of the first one.
    pub(crate) fn share(&self, deadline: Nanos, parts: usize) -> Nanos {
        let parts = u32::try_from(parts).unwrap_or(u32::MAX);
        self.after(left(&self.clock, deadline) / parts).min(deadline)
    }

    /// Whether even the grace period after `deadline` has ended.
    pub(crate) fn is_overdue(&self, deadline: Nanos) -> bool {
        self.clock.now() >= with_grace(deadline)
    }
}

/// Ends a bulk write during an outage. Each batch has its own deadline, so the call would otherwise
/// take one timeout for each window of batches.
#[derive(Debug, Default)]
pub(crate) struct Progress {
    gives_up_at: Nanos,
    has_failed: bool,
}

impl Progress {
    pub fn new(client: &Client) -> Self {
        // One node that hangs can use up a whole timeout. The second one is for the other nodes.
        let gives_up_at = client.after(client.options.timeout.saturating_mul(2));
        Self { gives_up_at, has_failed: false }
    }

    pub fn record<T>(&mut self, client: &Client, outcome: &Result<T, ClientError>) {
        match outcome {
            Err(error) if error.safe_to_retry() => self.has_failed = true,
            Err(ClientError::Unknown { .. }) => self.has_failed = true,
            _ => *self = Self::new(client),
        }
    }

    /// Fetches the next batch. The time that the caller's iterator needs for it does not count.
    pub fn next_of<T>(
        &mut self,
        client: &Client,
        batches: &mut impl Iterator<Item = T>,
    ) -> Option<T> {
        let begun = client.clock.now();
        let batch = batches.next();
        self.gives_up_at = self.gives_up_at.plus(client.clock.now().since(begun));
        batch
    }

    /// Refuses a further batch if the cluster has stopped answering.
    pub fn check(&self, client: &Client) -> Result<(), ClientError> {
        if self.has_failed && client.clock.now() >= self.gives_up_at {
            let cause = "no earlier batch was accepted within twice the timeout".to_owned();
            return Err(ClientError::NotSent { cause });
        }
        Ok(())
    }
}
