//! [`Progress`]: the time limit of a bulk write.

use super::{Caller, Driver};
use crate::ClientError;
use beachdb_base::Nanos;

/// Ends a bulk write during an outage. Each batch has its own deadline, so the call would otherwise
/// take one timeout for each window of batches.
#[derive(Debug, Default)]
pub(crate) struct Progress {
    gives_up_at: Nanos,
    has_failed: bool,
}

impl Progress {
    pub fn new(caller: &Caller<impl Driver>) -> Self {
        // One node that hangs can use up a whole timeout. The second one is for the other nodes.
        let gives_up_at = caller.after(caller.timeout.saturating_mul(2));
        Self { gives_up_at, has_failed: false }
    }

    pub fn record<T>(&mut self, caller: &Caller<impl Driver>, outcome: &Result<T, ClientError>) {
        match outcome {
            Err(error) if error.safe_to_retry() => self.has_failed = true,
            Err(ClientError::Unknown { .. }) => self.has_failed = true,
            _ => *self = Self::new(caller),
        }
    }

    /// Fetches the next batch. The time that the caller's iterator needs for it does not count.
    pub fn next_of<T>(
        &mut self,
        caller: &Caller<impl Driver>,
        batches: &mut impl Iterator<Item = T>,
    ) -> Option<T> {
        let begun = caller.now();
        let batch = batches.next();
        self.gives_up_at = self.gives_up_at.plus(caller.now().since(begun));
        batch
    }

    /// Refuses a further batch if the cluster has stopped answering.
    pub fn check(&self, caller: &Caller<impl Driver>) -> Result<(), ClientError> {
        if self.has_failed && caller.now() >= self.gives_up_at {
            let cause = "no earlier batch was accepted within twice the timeout".to_owned();
            return Err(ClientError::NotSent { cause });
        }
        Ok(())
    }
}
