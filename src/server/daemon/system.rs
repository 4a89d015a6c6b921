//! [`System`]: everything that one event loop needs from its operating system. The simulator has
//! its own implementation, so it runs the same server as `beachd`.

use crate::daemon::regions::FurtherRegion;
use crate::event_loop::service::Service;
use crate::observation::recorder::Dumper;
use beachdb_env::net::Network;
use beachdb_env::os::{self, Usage, UsedMemory};
use beachdb_env::{Env, Random};
use beachdb_node::{Node, NodeConfig, OpenError};
use std::io;
use std::rc::Rc;

/// The token of the event that reports a signal.
pub const SIGNAL_TOKEN: usize = 2;

/// The network, the signals, and the other services of a process, as one event loop sees them.
pub trait System {
    /// The loop's sockets.
    fn network(&self) -> Rc<dyn Network>;
    /// A clock and new lanes for a node. Each finished job wakes the loop.
    fn loop_env(&self) -> Env;
    /// A clock and new lanes for work that blocks. The loop never sees these jobs.
    fn blocking_env(&self) -> Env;
    /// A new source of random numbers.
    fn random(&self) -> Box<dyn Random>;
    /// Opens a data directory. Blocks.
    fn open_node(&self, mut config: NodeConfig, env: Env) -> Result<Box<dyn Service>, OpenError> {
        config.boot_id = os::boot_id();
        Ok(Box::new(Node::open(config, env)?))
    }
    /// Delivers SIGTERM and SIGINT to this loop from now on.
    fn catch_stop_signals(&self) -> io::Result<()>;
    /// The signals since the last call. An event with [`SIGNAL_TOKEN`] reports them.
    fn take_signals(&self) -> Vec<i32>;
    /// The open-file limit.
    fn descriptor_limit(&self) -> u64;
    /// What the process uses, for metrics.
    fn usage(&self) -> Usage;
    /// Its virtual memory, if the system reports it.
    fn virtual_bytes(&self) -> Option<u64> {
        None
    }
    /// `None` for an embedded node, because it cannot tell its memory from its program's.
    fn heap(&self) -> Option<Rc<dyn Heap>> {
        None
    }
    /// Prints the `ready` line, and notifies the service manager.
    fn report_ready(&self, line: String);
    /// Runs work for which nothing waits.
    fn spawn(&self, name: &str, work: Box<dyn FnOnce() + Send>) -> io::Result<()>;
    /// Runs a further region beside this loop, on a system of its own.
    fn start_region(&self, region: FurtherRegion) -> io::Result<()>;
    /// Writes the flight recorder if the process panics.
    fn write_on_panic(&self, _dumper: Dumper) {}
    /// Whether the process exits after the loops have ended.
    fn ends_process(&self) -> bool {
        true
    }
}

/// The memory of a process.
pub trait Heap {
    /// The memory that the kernel cannot reclaim, if the system reports it.
    fn used_memory(&self) -> Option<UsedMemory>;
    /// Returns the free pages to the system.
    fn trim(&self);
}
