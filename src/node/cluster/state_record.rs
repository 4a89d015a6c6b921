//! [`StateRecord`]: writes a claim or a removal to IDENTITY, so that it survives a restart.
//!
//! The state changes first, and the file follows. After a crash in between, the node's peers report
//! the same again.

use crate::IdentityError;
use crate::identity::{IdentityFile, NAME};
use crate::requests::context::Context;
use crate::requests::tasks::{self, with};
use beachdb_base::Nanos;
use beachdb_env::{Disk, Lane};
use std::cell::Cell;
use std::path::Path;
use std::rc::Rc;

/// The pause after a failed write.
const RETRY_NS: u64 = 5_000_000_000;

#[derive(Debug, Default)]
pub(crate) struct StateRecord {
    /// The next attempt after a failure.
    retry_at: Rc<Cell<Option<Nanos>>>,
}

impl StateRecord {
    /// Starts a write if one is due. The lane runs its jobs in order.
    pub fn end_turn(&mut self, cx: &mut Context) {
        let is_retry = self.retry_at.get().is_some_and(|at| at <= cx.now);
        if !cx.replica.lifecycle_mut().take_change() && !is_retry {
            return cx.wake_at(self.retry_at.get().unwrap_or(Nanos::MAX));
        }
        let file = cx.replica.lifecycle().record(cx.replica.identity().clone());
        let disk = cx.replica.env().disk.clone();
        let dir = cx.replica.config().dir.clone();

        self.retry_at.set(None);
        let retry_at = Rc::clone(&self.retry_at);
        tasks::spawn(cx, async move {
            let written = tasks::job(Lane::Maintenance, move || write(&*disk, &dir, &file)).await;
            with(|cx| match written {
                Err(error) => {
                    log::error!(
                        "cluster: cannot record the state of this node, trying again error={:?}",
                        error.to_string()
                    );
                    retry_at.set(Some(cx.now.plus(RETRY_NS)));
                }
                Ok(()) if cx.replica.lifecycle().awaits_inquiry() => cx.replica.state_recorded(),
                Ok(()) => {}
            });
        });
    }
}

fn write(disk: &dyn Disk, dir: &Path, file: &IdentityFile) -> Result<(), IdentityError> {
    // The directory may be lost, and an earlier job may have dropped the replica.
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
