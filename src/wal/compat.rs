//! Released items that BeachDB itself no longer uses.

use crate::{MaintenanceJob, RecoveryReport};
use beachdb_env::Lane;

impl MaintenanceJob {
    /// The lane for this job, which is always [`Lane::Maintenance`].
    #[must_use]
    pub const fn lane(&self) -> Lane {
        Lane::Maintenance
    }
}

impl RecoveryReport {
    /// Whether the log was closed, or no write was in progress when its process ended. Bytes after
    /// the end of a recycled segment do not matter.
    #[must_use]
    pub fn was_clean(&self) -> bool {
        self.cut.as_ref().is_none_or(|cut| cut.recycled) && self.copied_records == 0
    }
}
