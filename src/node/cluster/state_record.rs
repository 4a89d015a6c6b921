//! [`StateRecord`]: writes a claim or a removal to IDENTITY, so that it survives a restart.
//!
//! The state changes first, and the file follows. After a crash in between, the node's peers report
//! the same again.

use crate::IdentityError;
use crate::identity::{IdentityFile, NAME};
use crate::replica::jobs::JobOwner;
use crate::requests::context::Context;
use crate::requests::feature::Feature;
use beachdb_base::Nanos;
use beachdb_env::{Completion, Disk, Lane};
use std::path::Path;

/// The pause after a failed write.
const RETRY_NS: u64 = 5_000_000_000;

/// The next attempt after a failure.
#[derive(Debug, Default)]
pub(crate) struct StateRecord {
    retry_at: Option<Nanos>,
}

impl StateRecord {
    /// Starts a write if one is due. The lane runs its jobs in order.
    pub fn end_turn(&mut self, cx: &mut Context) {
        let is_retry = self.retry_at.take_if(|at| *at <= cx.now).is_some();
        if !cx.replica.lifecycle_mut().take_change() && !is_retry {
            return;
        }
        let file = cx.replica.lifecycle().record(cx.replica.identity().clone());
        let disk = cx.replica.env().disk.clone();
        let dir = cx.replica.config().dir.clone();
        let job = move || write(&*disk, &dir, &file);
        cx.replica.jobs().spawn(JobOwner::of::<Self>(), Lane::Maintenance, job);
    }
}

fn write(disk: &dyn Disk, dir: &Path, file: &IdentityFile) -> Result<(), IdentityError> {
    // A node may run without a directory, and an earlier job may have dropped the replica.
    let path = dir.join(NAME);
    if !disk.exists(&path)? {
        return Ok(());
    }
    let found = IdentityFile::read(disk, &path)?;
    if found.removed || found.identity.replica() != file.identity.replica() {
        return Ok(());
    }
    file.write(disk, dir)
}

impl Feature for StateRecord {
    fn next_wakeup(&self, cx: &Context) -> Option<Nanos> {
        if cx.replica.lifecycle().has_changed() { Some(Nanos::ZERO) } else { self.retry_at }
    }

    fn job_done(&mut self, cx: &mut Context, done: Completion) {
        let written = done.output.downcast::<Result<(), IdentityError>>();
        if let Err(error) = *written.expect("the job's output") {
            log::error!(
                "cluster: cannot record the state of this node, trying again error={:?}",
                error.to_string()
            );
            self.retry_at = Some(cx.now.plus(RETRY_NS));
        } else if cx.replica.lifecycle().awaits_inquiry() {
            cx.replica.state_recorded();
        }
    }
}
