//! The exchange between a loop and the [other regions](crate::daemon::regions) of its process, in every
//! turn.

use super::EventLoop;
use crate::ServerError;
use crate::daemon::regions::Regions;
use crate::event_loop::service::Service;
use crate::settings::budget::Budget;
use beachdb_base::{Nanos, RegionId};
use beachdb_env::os;
use beachdb_node::{Neighbors, RegionVersion};
use std::sync::Arc;

/// One loop's side of [`Regions`].
pub struct RegionHandle {
    regions: Arc<Regions>,
    /// `None`: the loop of the main thread.
    further: Option<RegionId>,
    /// Whether this loop prints the `ready` line.
    pub(super) prints_ready: bool,
    published: Option<RegionVersion>,
    /// The version of the table that the node has.
    taken: Option<u64>,
    /// The number of regions that the present share of the budget is for.
    pub(super) count: usize,
    /// The process has more regions than cores, so no loop may wait awake.
    pub(super) is_crowded: bool,
    /// The node's replica was removed from its region.
    pub(super) is_removed: bool,
}

impl RegionHandle {
    pub(crate) fn new(
        regions: Arc<Regions>,
        further: Option<RegionId>,
        prints_ready: bool,
    ) -> Self {
        Self {
            regions,
            further,
            prints_ready,
            published: None,
            taken: None,
            count: 1,
            is_crowded: false,
            is_removed: false,
        }
    }
}

impl<S: Service> EventLoop<S> {
    /// Whether the node's replica was removed from its region.
    pub fn is_removed(&self) -> bool {
        self.region.as_ref().is_some_and(|region| region.is_removed)
    }

    /// Publishes the changes of this region, and takes those of the others.
    pub(super) fn exchange_regions(&mut self, now: Nanos) -> Result<(), ServerError> {
        let (Some(region), Some(reloader)) = (&mut self.region, &self.reloader) else {
            return Ok(());
        };
        let version = self.service.region_version();
        if std::mem::replace(&mut region.published, version) != version
            && let Some(record) = self.service.region()
        {
            region.regions.publish(region.further, record);
        }
        let version = region.regions.version();
        if region.taken.replace(version) == Some(version) {
            return Ok(());
        }
        if region.further.is_none()
            && let Some(failure) = region.regions.take_failure()
        {
            return Err(failure);
        }
        let count = region.regions.count();
        let no_room = Budget::new(reloader.config(), count).no_room();
        self.service.set_neighbors(Neighbors { no_room, ..region.regions.neighbors() });
        if std::mem::replace(&mut region.count, count) != count {
            region.is_crowded = count > os::cores();
            self.take_settings(now);
        }
        Ok(())
    }

    pub(super) fn start_region(&self, id: RegionId) -> Result<(), ServerError> {
        let (Some(region), Some(reloader)) = (&self.region, &self.reloader) else { return Ok(()) };
        Ok(region.regions.start(&[id], reloader)?)
    }

    /// Drains this loop as after SIGTERM. The process continues.
    pub(super) fn removed(&mut self, now: Nanos) {
        if let Some(region) = &mut self.region {
            region.is_removed = true;
        }
        self.begin_drain(now);
    }
}
