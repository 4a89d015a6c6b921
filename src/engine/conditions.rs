//! Checks the conditions of a batch where blocking on the disk is allowed: during the replay of
//! [`Db`](super::Db)'s log at an open, and in its writers before they log a conditional batch.
//!
//! The daemon never blocks: its node calls [`Engine::get_seq`], and uses a job if the answer is not
//! in memory (`node::conditions`). Both use [`first_failed`], so an entry has the same result in
//! either.

use super::{Engine, EngineError};
use beachdb_base::batch::BatchRef;
use beachdb_base::conditions::{FailedCondition, first_failed};

impl Engine {
    /// The first condition of `batch` that does not hold now. Blocks on the disk if memory cannot
    /// tell.
    pub(super) fn judge_blocking(
        &self,
        batch: &BatchRef<'_>,
    ) -> Result<Option<FailedCondition>, EngineError> {
        first_failed(batch, |key| Ok(self.get_seq(key)?.run()?.map(|(seq, _)| seq)))
    }
}
