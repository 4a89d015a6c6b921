//! [`Limits`]: the settings of a loop that can change while it runs.

use crate::clients::connection::Timeouts;
use crate::config::budget::Budget;
use crate::config::{Config, settings};
use crate::nanos;
use beachdb_base::limits::RequestMemory;
use beachdb_env::net::Keepalive;

/// Its times are in nanoseconds.
pub struct Limits {
    pub max_connections: usize,
    /// The memory that the whole process may use. `u64::MAX` if it is unknown.
    pub process_bytes: u64,
    /// The memory that connections may take even if the process is short of it.
    pub connection_bytes: usize,
    pub memory: RequestMemory,
    pub timeouts: Timeouts,
    /// The probes of new client connections.
    pub keepalive: Keepalive,
    /// How long queued requests have after SIGTERM, in nanoseconds.
    pub drain_timeout: u64,
    /// The threshold of the slow log, in nanoseconds. `u64::MAX` turns it off.
    pub slow_log: u64,
    /// The bound of the flight recorder for the 99th percentile of latency, in nanoseconds.
    pub p99_bound: u64,
    /// The number of sstables that may be open at the same time.
    pub open_tables: usize,
}

impl Limits {
    /// The share of one region. `descriptors` is the open-file limit of the process.
    pub fn new(config: &Config, regions: usize, descriptors: u64) -> Self {
        let budget = Budget::new(config, regions);
        let max_connections = budget.connections(descriptors);
        let process_bytes = config.sizes.process_limit().unwrap_or(u64::MAX);
        Self {
            max_connections,
            process_bytes,
            connection_bytes: budget.connection_bytes(process_bytes),
            memory: budget.request_memory(),
            timeouts: Timeouts {
                idle: nanos(config.get(&settings::IDLE_TIMEOUT)),
                frame: nanos(config.get(&settings::FRAME_TIMEOUT)),
            },
            keepalive: Keepalive {
                interval: config.get(&settings::KEEPALIVE_INTERVAL),
                timeout: config.get(&settings::KEEPALIVE_TIMEOUT),
            },
            drain_timeout: nanos(config.get(&settings::DRAIN_TIMEOUT)),
            slow_log: nanos(config.get(&settings::SLOW_LOG)),
            p99_bound: nanos(config.get(&settings::P99_BOUND)),
            open_tables: budget.open_tables(descriptors, max_connections),
        }
    }
}
