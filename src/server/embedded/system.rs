//! [`GuestSystem`]: the real system for one loop of an embedded node. It changes nothing that
//! belongs to the whole process.

use super::guest::Guest;
use crate::config::process;
use crate::daemon::regions::FurtherRegion;
use crate::daemon::system::{SIGNAL_TOKEN, System};
use crate::net::os_network::OsNetwork;
use beachdb_env::net::Network;
use beachdb_env::os::{self, OsRandom, Usage};
use beachdb_env::{Env, Random};
use signal_hook::consts::SIGTERM;
use std::cell::RefCell;
use std::io::{self, PipeReader};
use std::rc::Rc;
use std::sync::Arc;

pub(super) struct GuestSystem {
    guest: Arc<Guest>,
    network: Rc<OsNetwork>,
    /// The pipe that reports the request to stop, until it has done so.
    stop_pipe: RefCell<Option<Arc<PipeReader>>>,
}

impl GuestSystem {
    pub fn new(guest: &Arc<Guest>, tries_io_uring: bool) -> io::Result<Rc<Self>> {
        let failing = Arc::clone(guest);
        let network =
            OsNetwork::with_wake_failure(tries_io_uring, move |error| failing.fail(error.into()))?;
        let (guest, network) = (Arc::clone(guest), Rc::new(network));
        Ok(Rc::new(Self { guest, network, stop_pipe: RefCell::default() }))
    }
}

impl System for GuestSystem {
    fn network(&self) -> Rc<dyn Network> {
        self.network.clone()
    }

    fn loop_env(&self) -> Env {
        self.guest.env(self.network.waker())
    }

    fn blocking_env(&self) -> Env {
        self.guest.env(Arc::new(|| {}))
    }

    fn random(&self) -> Box<dyn Random> {
        Box::new(OsRandom::new())
    }

    fn catch_stop_signals(&self) -> io::Result<()> {
        let (reader, writer) = self.network.pipe(SIGNAL_TOKEN)?;
        self.guest.add_stop_pipe(self.stop_pipe.borrow_mut().insert(reader.into()), writer);
        Ok(())
    }

    /// Only the stop pipe uses `SIGNAL_TOKEN`, so its event always means SIGTERM.
    fn take_signals(&self) -> Vec<i32> {
        Vec::from_iter(self.stop_pipe.take().map(|_| SIGTERM))
    }

    fn descriptor_limit(&self) -> u64 {
        process::descriptor_limit()
    }

    fn usage(&self) -> Usage {
        os::usage()
    }

    fn virtual_bytes(&self) -> Option<u64> {
        os::virtual_bytes()
    }

    fn report_ready(&self, _line: String) {
        self.guest.report(|progress| progress.was_ready = true);
    }

    fn spawn(&self, name: &str, work: Box<dyn FnOnce() + Send>) -> io::Result<()> {
        self.guest.spawn(name.to_owned(), work)
    }

    fn start_region(&self, region: FurtherRegion) -> io::Result<()> {
        let (guest, regions) = (Arc::clone(&self.guest), Arc::clone(&region.regions));
        self.guest.spawn(format!("region-{}", region.id()), move || {
            region.run(|tries_io_uring| Self::new(&guest, tries_io_uring));
            if regions.is_stopping() || regions.has_failure() || regions.count() == 0 {
                guest.stop();
            }
        })
    }

    fn ends_process(&self) -> bool {
        false
    }
}
