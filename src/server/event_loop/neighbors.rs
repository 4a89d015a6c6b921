//! What a loop exchanges with the [other regions](crate::regions) of its process, once per turn.

use super::EventLoop;
use crate::ServerError;
use crate::budget::Budget;
use crate::regions::Regions;
use crate::service::Service;
use beachdb_base::{Nanos, RegionId};
use beachdb_env::os;
use beachdb_node::{Neighbors, RegionVersion};
use std::sync::Arc;

/// One loop's side of [`Regions`].
pub struct RegionLink {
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

impl RegionLink {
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
        self.link.as_ref().is_some_and(|link| link.is_removed)
    }

    /// Publishes what is new about this region, and takes what is new about the others.
    pub(super) fn exchange_regions(&mut self, now: Nanos) -> Result<(), ServerError> {
        let (Some(link), Some(reloader)) = (&mut self.link, &self.reloader) else { return Ok(()) };
        let version = self.service.region_version();
        if std::mem::replace(&mut link.published, version) != version
            && let Some(record) = self.service.region()
        {
            link.regions.publish(link.further, record);
        }
        let version = link.regions.version();
        if link.taken.replace(version) == Some(version) {
            return Ok(());
        }
        if link.further.is_none()
            && let Some(failure) = link.regions.take_failure()
        {
            return Err(failure);
        }
        let count = link.regions.count();
        let no_room = Budget::new(reloader.config(), count).no_room();
        self.service.set_neighbors(Neighbors { no_room, ..link.regions.neighbors() });
        if std::mem::replace(&mut link.count, count) != count {
            link.is_crowded = count > os::cores();
            self.take_settings(now);
        }
        Ok(())
    }

    pub(super) fn start_region(&self, region: RegionId) -> Result<(), ServerError> {
        let (Some(link), Some(reloader)) = (&self.link, &self.reloader) else { return Ok(()) };
        Ok(link.regions.start(&[region], reloader)?)
    }

    /// The loop ends as after SIGTERM, but the process continues.
    pub(super) fn removed(&mut self, now: Nanos) {
        if let Some(link) = &mut self.link {
            link.is_removed = true;
        }
        self.begin_drain(now);
    }
}
