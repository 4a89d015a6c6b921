//! [`RegionHandle`]: the exchange between a loop and the other regions of its process.

use super::context::Context;
use crate::ServerError;
use crate::config::budget::Budget;
use crate::daemon::regions::Regions;
use beachdb_base::RegionId;
use beachdb_node::{Neighbors, RegionVersion};
use std::sync::Arc;

/// One loop's side of [`Regions`].
pub struct RegionHandle {
    regions: Arc<Regions>,
    /// `None`: the loop of the main thread.
    further: Option<RegionId>,
    published: Option<RegionVersion>,
    /// The version of the table that the node has.
    taken: Option<u64>,
    /// The number of regions that the present share of the budget is for.
    count: usize,
}

impl RegionHandle {
    pub fn new(regions: Arc<Regions>, further: Option<RegionId>) -> Self {
        Self { regions, further, published: None, taken: None, count: 1 }
    }

    pub const fn count(&self) -> usize {
        self.count
    }

    /// Publishes the changes of this region, and takes those of the others. Returns whether the
    /// number of regions has changed.
    pub fn exchange(&mut self, cx: &mut Context) -> Result<bool, ServerError> {
        let version = cx.service.node().region_version();
        if std::mem::replace(&mut self.published, version) != version
            && let Some(record) = cx.service.node().region()
        {
            self.regions.publish(self.further, record);
        }

        let version = self.regions.version();
        if self.taken.replace(version) == Some(version) {
            return Ok(false);
        }
        if self.further.is_none()
            && let Some(failure) = self.regions.take_failure()
        {
            return Err(failure);
        }

        let count = self.regions.count();
        let shortage = Budget::new(cx.settings.reloader.config(), count).shortage();
        cx.service.node_mut().set_neighbors(Neighbors { shortage, ..self.regions.neighbors() });

        Ok(std::mem::replace(&mut self.count, count) != count)
    }

    /// Starts the loop of another region.
    pub fn start(&self, cx: &Context, id: RegionId) -> Result<(), ServerError> {
        for region in self.regions.add(&[id], &cx.settings.reloader) {
            cx.system.start_region(region)?;
        }
        Ok(())
    }
}
