//! [`Regions`]: the state that the event loops of one process share. Each region has its own loop,
//! and the first one runs in the main thread.
//!
//! - `Action::StartRegion` starts a thread. The thread binds the region's ports, opens its node,
//!   and runs its loop until it is drained. After `Action::Removed`, it also deletes the region's
//!   files.
//! - A loop publishes each change of its region, which wakes all loops. Each of them passes the
//!   change to its node, and takes its new share of the budget.
//!
//! Invariants:
//! - A request to start a region is never lost. If its thread is about to end, the thread looks at
//!   the directory once more.
//! - Every loop receives the signals itself. No region starts after SIGTERM.
//! - An error of any region ends the process.

use crate::ServerError;
use crate::audit::Queue;
use crate::config::reload::Reloader;
use crate::config::{Addresses, Advertised};
use beachdb_base::RegionId;
use beachdb_base::region::Region;
use beachdb_env::net::Waker;
use beachdb_env::os::{self, LaneLimit};
use beachdb_env::{Disk, Lane, ReservingDisk};
use beachdb_node::Neighbors;
use std::collections::BTreeMap;
use std::io::{self, IsTerminal};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

/// The state of the process that all loops use.
pub(crate) struct Process {
    /// The open-file limit.
    pub descriptors: u64,
    /// Stdin was a terminal at the start.
    pub on_terminal: bool,
    /// The disk with the reserve file, which all regions share.
    pub disk: Arc<dyn Disk>,
    pub compactions: Arc<LaneLimit>,
    /// Whether the `ready` line is still to be printed by a further region, because the process has
    /// no first one.
    pub lacks_ready_line: AtomicBool,
    /// SIGTERM or SIGINT has arrived, or the loop of a region that was not removed has ended.
    pub is_stopping: Arc<AtomicBool>,
    /// The queue of the audit file, which all regions share.
    pub audit: Option<Arc<Queue>>,
}

impl Process {
    pub fn new(descriptors: u64, reloader: &Reloader) -> Self {
        let config = reloader.config();
        let disk = ReservingDisk::within(reloader.disk(), config.data_dir(), config.sizes.capacity);
        Self {
            descriptors,
            on_terminal: io::stdin().is_terminal(),
            disk: Arc::new(disk),
            compactions: LaneLimit::new(Lane::Compact, os::cores() / 2),
            lacks_ready_line: AtomicBool::new(false),
            is_stopping: Arc::default(),
            audit: None,
        }
    }
}

/// A region that is to run beside the other loops of its process.
pub struct FurtherRegion {
    pub(crate) regions: Arc<Regions>,
    pub(crate) id: RegionId,
    pub(crate) reloader: Reloader,
    pub(crate) busy_ports: u64,
    pub(crate) busy_locks: u32,
}

impl FurtherRegion {
    const fn new(regions: Arc<Regions>, id: RegionId, reloader: Reloader) -> Self {
        Self { regions, id, reloader, busy_ports: 0, busy_locks: 0 }
    }

    /// The number of the region.
    #[must_use]
    pub const fn id(&self) -> RegionId {
        self.id
    }

    /// The replica has ended. Returns the region if its start was requested again meanwhile.
    pub(crate) fn end(self, result: Result<(), ServerError>) -> Option<Self> {
        let is_over = self.regions.further_has_ended(self.id, result);
        (!is_over).then(|| Self::new(self.regions, self.id, self.reloader))
    }
}

/// The threads of the further regions, and the records that all loops publish.
pub(crate) struct Regions {
    pub process: Process,
    /// The configured addresses, with the ports that the system has picked.
    pub first_ports: Addresses,
    pub first_advertised: Advertised,
    /// Counts the changes of `table`.
    version: AtomicU64,
    table: Mutex<Table>,
}

#[derive(Default)]
struct Table {
    /// The regions with a thread, each with whether its start was requested again.
    threads: BTreeMap<RegionId, bool>,
    /// Whether the main thread runs a region.
    has_first: bool,
    /// What each loop last published; `None` is the main thread.
    records: BTreeMap<Option<RegionId>, Region>,
    wakers: Vec<Weak<dyn Fn() + Send + Sync>>,
    failure: Option<ServerError>,
}

impl Regions {
    pub fn new(
        process: Process,
        first_ports: Addresses,
        first_advertised: Advertised,
        has_first: bool,
    ) -> Arc<Self> {
        let table = Mutex::new(Table { has_first, ..Table::default() });
        Arc::new(Self { process, first_ports, first_advertised, version: AtomicU64::new(0), table })
    }

    fn table(&self) -> MutexGuard<'_, Table> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Changes the table, and wakes all loops.
    fn change<T>(&self, change: impl FnOnce(&mut Table) -> T) -> T {
        let mut table = self.table();
        let result = change(&mut table);
        self.version.fetch_add(1, Ordering::SeqCst);
        table.wakers.retain(|waker| waker.strong_count() > 0);
        table.wakers.iter().filter_map(Weak::upgrade).for_each(|wake| wake());
        result
    }

    /// From now on, a change of the table wakes this loop.
    pub fn subscribe(&self, waker: &Waker) {
        self.table().wakers.push(Arc::downgrade(waker));
    }

    pub fn version(&self) -> u64 {
        self.version.load(Ordering::SeqCst)
    }

    pub fn is_stopping(&self) -> bool {
        self.process.is_stopping.load(Ordering::SeqCst)
    }

    pub fn stop(&self) {
        self.change(|_| self.process.is_stopping.store(true, Ordering::SeqCst));
    }

    /// Whether the process is stopping, and the loops of all further regions have ended.
    pub fn has_stopped(&self) -> bool {
        self.table().threads.is_empty() && self.is_stopping()
    }

    /// The number of regions in the process.
    pub fn count(&self) -> usize {
        let table = self.table();
        table.threads.len() + usize::from(table.has_first)
    }

    /// The regions of the process. The caller knows whether another one fits.
    pub fn neighbors(&self) -> Neighbors {
        let table = self.table();
        let first = table.records.get(&None).map(|first| first.id);
        let hosted = table.threads.keys().copied().chain(first).collect();
        Neighbors { map: table.records.values().collect(), hosted, shortage: None }
    }

    /// Publishes the new record of a loop's region.
    pub fn publish(&self, from: Option<RegionId>, record: Region) {
        self.change(|table| table.records.insert(from, record));
    }

    pub fn has_failure(&self) -> bool {
        self.table().failure.is_some()
    }

    /// Takes the error with which a region has ended.
    pub fn take_failure(&self) -> Option<ServerError> {
        self.table().failure.take()
    }

    /// Returns those of these regions that do not run yet. The caller must start them. All are
    /// counted before the first one takes its share.
    pub fn add(self: &Arc<Self>, regions: &[RegionId], reloader: &Reloader) -> Vec<FurtherRegion> {
        let new: Vec<RegionId> = self.change(|table| {
            let is_new = |region: &RegionId| {
                let is_new = !table.threads.contains_key(region);
                table.threads.insert(*region, !is_new);
                is_new
            };
            regions.iter().copied().filter(is_new).collect()
        });
        let region = |id| FurtherRegion::new(Arc::clone(self), id, reloader.for_another_loop());
        new.into_iter().map(region).collect()
    }

    /// Returns false if the region must look at its directory once more.
    pub fn further_has_ended(&self, region: RegionId, result: Result<(), ServerError>) -> bool {
        self.change(|table| {
            table.records.remove(&Some(region));
            let is_asked_again = table.threads.insert(region, false) == Some(true);
            if let Err(error) = result {
                table.failure.get_or_insert(ServerError::Region { region, error: Box::new(error) });
            } else if is_asked_again && !self.is_stopping() {
                return false;
            }
            table.threads.remove(&region);
            true
        })
    }

    /// The main thread no longer runs a region.
    pub fn first_has_ended(&self) {
        self.change(|table| {
            table.has_first = false;
            table.records.remove(&None);
        });
    }
}
