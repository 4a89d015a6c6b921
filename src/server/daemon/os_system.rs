//! [`OsSystem`]: the [`System`] of `beachd`.

use crate::config::process;
use crate::daemon::regions::FurtherRegion;
use crate::daemon::system::{Heap, SIGNAL_TOKEN, System};
use crate::net::os_network::OsNetwork;
use crate::net::systemd;
use crate::observation::logging::print_line;
use crate::observation::recorder::{self, Dumper};
use beachdb_env::net::Network;
use beachdb_env::os::{self, OsRandom, Usage, UsedMemory};
use beachdb_env::{Env, Random};
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM, SIGUSR1};
use signal_hook_mio::v1_0::Signals;
use std::cell::{OnceCell, RefCell};
use std::io;
use std::rc::Rc;
use std::sync::{Arc, Mutex, PoisonError};

struct OsHeap;

impl Heap for OsHeap {
    fn used_memory(&self) -> Option<UsedMemory> {
        os::used_memory()
    }

    fn trim(&self) {
        os::trim_heap();
    }
}

/// The real system.
pub(crate) struct OsSystem {
    network: Rc<OsNetwork>,
    signals: RefCell<Signals>,
    /// The dumper of the panic hook. A reopened node replaces it.
    dumper: OnceCell<Arc<Mutex<Dumper>>>,
}

impl OsSystem {
    /// From now on, SIGHUP and SIGUSR1 wait for the loop, so they cannot end a long recovery.
    pub fn new(tries_io_uring: bool) -> io::Result<Rc<Self>> {
        let mut signals = Signals::new([SIGHUP, SIGUSR1])?;
        let network = OsNetwork::new(tries_io_uring)?;
        network.register(&mut signals, SIGNAL_TOKEN)?;
        Ok(Rc::new(Self {
            network: Rc::new(network),
            signals: RefCell::new(signals),
            dumper: OnceCell::new(),
        }))
    }

    /// Delivers a further signal to this loop.
    pub fn catch(&self, signal: i32) -> io::Result<()> {
        self.signals.borrow().add_signal(signal)
    }
}

impl System for OsSystem {
    fn network(&self) -> Rc<dyn Network> {
        self.network.clone()
    }

    fn loop_env(&self) -> Env {
        os::env_with_wake(self.network.waker())
    }

    fn blocking_env(&self) -> Env {
        os::env()
    }

    fn random(&self) -> Box<dyn Random> {
        Box::new(OsRandom::new())
    }

    fn catch_stop_signals(&self) -> io::Result<()> {
        self.catch(SIGTERM)?;
        self.catch(SIGINT)
    }

    fn take_signals(&self) -> Vec<i32> {
        self.signals.borrow_mut().pending().collect()
    }

    fn descriptor_limit(&self) -> u64 {
        process::raise_descriptor_limit()
    }

    fn usage(&self) -> Usage {
        os::usage()
    }

    fn virtual_bytes(&self) -> Option<u64> {
        os::virtual_bytes()
    }

    fn heap(&self) -> Option<Rc<dyn Heap>> {
        Some(Rc::new(OsHeap))
    }

    fn report_ready(&self, line: String) {
        systemd::notify_ready();
        print_line(line);
    }

    fn spawn(&self, name: &str, work: Box<dyn FnOnce() + Send>) -> io::Result<()> {
        os::spawn(name.to_owned(), work)
    }

    fn start_region(&self, region: FurtherRegion) -> io::Result<()> {
        os::spawn(format!("region-{}", region.id()), || region.run(Self::new))
    }

    fn write_on_panic(&self, dumper: Dumper) {
        let current = self.dumper.get_or_init(|| {
            let current = Arc::new(Mutex::new(dumper.clone()));
            recorder::write_on_panic(Arc::clone(&current));
            current
        });
        *current.lock().unwrap_or_else(PoisonError::into_inner) = dumper;
    }
}
