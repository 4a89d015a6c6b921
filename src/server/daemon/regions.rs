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
use crate::config::reload::Reloader;
use crate::config::{Addresses, Advertised};
use crate::daemon::further_region::FurtherRegion;
use crate::daemon::region_loop::Process;
use crate::daemon::system::{OsSystem, System};
use beachdb_base::RegionId;
use beachdb_base::region::Region;
use beachdb_env::Clock;
use beachdb_env::net::Waker;
use beachdb_env::os::OsClock;
use beachdb_node::Neighbors;
use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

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

    /// The number of regions in the process.
    pub fn count(&self) -> usize {
        let table = self.table();
        table.threads.len() + usize::from(table.has_first)
    }

    /// The regions of the process. The caller knows whether there is room for another one.
    pub fn neighbors(&self) -> Neighbors {
        let table = self.table();
        let first = table.records.get(&None).map(|first| first.id);
        let hosted = table.threads.keys().copied().chain(first).collect();
        Neighbors { map: table.records.values().collect(), hosted, no_room: None }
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

    /// Runs the replicas of these regions, unless they run already. All are counted before the
    /// first one takes its share.
    pub fn start(
        self: &Arc<Self>,
        system: &dyn System,
        regions: &[RegionId],
        reloader: &Reloader,
    ) -> io::Result<()> {
        let new: Vec<RegionId> = self.change(|table| {
            let is_new = |region: &RegionId| {
                let is_new = !table.threads.contains_key(region);
                table.threads.insert(*region, !is_new);
                is_new
            };
            regions.iter().copied().filter(is_new).collect()
        });
        new.into_iter().try_for_each(|id| {
            system.start_region(FurtherRegion::new(
                Arc::clone(self),
                id,
                reloader.for_another_loop(),
            ))
        })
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

    /// Waits until the process is asked to stop and all other loops have ended. The main thread
    /// calls this when it runs no region. The loops have `drain_timeout` to end, even if they are
    /// still opening their directories.
    pub fn wait(&self, drain_timeout: Duration) -> Result<(), ServerError> {
        if self.table().threads.is_empty() && self.is_stopping() {
            return self.take_failure().map_or(Ok(()), Err);
        }
        let system = OsSystem::new(false)?;
        system.catch_stop_signals()?;
        let network = system.network();
        self.subscribe(&network.waker());
        self.first_has_ended();
        let clock = OsClock::new();
        let mut stopping_since = None;
        loop {
            let mut table = self.table();
            if let Some(failure) = table.failure.take() {
                return Err(failure);
            }
            if table.threads.is_empty() && self.is_stopping() {
                return Ok(());
            }
            drop(table);
            let now = clock.now();
            let waited = self.is_stopping().then(|| now.since(*stopping_since.get_or_insert(now)));
            let left = waited.map(|ns| drain_timeout.saturating_sub(Duration::from_nanos(ns)));
            if left.is_some_and(|left| left.is_zero()) {
                return Err(ServerError::DrainTimeout(drain_timeout));
            }
            network.wait(&mut Vec::new(), left)?;
            system.take_signals();
        }
    }
}
