//! [`Progress`]: the time limit of a bulk write.

use crate::{Client, ClientError};
use beachdb_base::Nanos;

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
        let gives_up_at = client.core.after(client.core.timeout.saturating_mul(2));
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
        let begun = client.core.now();
        let batch = batches.next();
        self.gives_up_at = self.gives_up_at.plus(client.core.now().since(begun));
        batch
    }

    /// Refuses a further batch if the cluster has stopped answering.
    pub fn check(&self, client: &Client) -> Result<(), ClientError> {
        if self.has_failed && client.core.now() >= self.gives_up_at {
            let cause = "no earlier batch was accepted within twice the timeout".to_owned();
            return Err(ClientError::NotSent { cause });
        }
        Ok(())
    }
}
