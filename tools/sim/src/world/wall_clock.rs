//! [`WallClock`]: the time of day, from which restores and recoveries take their revisions.

use beachdb_base::Nanos;
use beachdb_env::Clock;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// The Unix time at which a run begins: 2027-03-01.
const START_MS: u64 = 1_803_859_200_000;
/// A command takes no simulated time, but this much time of day.
const COMMAND_MS: u64 = 100;

/// The clock of one command. All clones share the time that has passed outside the simulation.
#[derive(Clone, Default)]
pub struct WallClock {
    now: Nanos,
    behind_ms: u64,
    skipped_ms: Arc<AtomicU64>,
}

impl WallClock {
    /// The clock of a command that runs `now`, on a machine whose clock may be behind.
    pub fn of_command(&self, now: Nanos, behind_ms: u64) -> Arc<dyn Clock> {
        Arc::new(Self { now, behind_ms, ..self.clone() })
    }
}

impl Clock for WallClock {
    fn now(&self) -> Nanos {
        self.now
    }

    fn wall_ms(&self) -> Option<u64> {
        let skipped_ms = self.skipped_ms.fetch_add(COMMAND_MS, Ordering::Relaxed);
        let passed_ms = self.now.0 / 1_000_000 + skipped_ms;
        Some(START_MS + passed_ms - self.behind_ms)
    }
}

/// The clock of a node. The first start of a restored directory reads the time of day, so that time
/// is the one of the commands until the node has opened.
pub struct NodeClock {
    own: Arc<dyn Clock>,
    of_start: Arc<dyn Clock>,
    has_opened: AtomicBool,
}

impl NodeClock {
    pub fn new(own: Arc<dyn Clock>, of_start: Arc<dyn Clock>) -> Arc<Self> {
        Arc::new(Self { own, of_start, has_opened: AtomicBool::new(false) })
    }

    pub fn end_start(&self) {
        self.has_opened.store(true, Ordering::Relaxed);
    }
}

impl Clock for NodeClock {
    fn now(&self) -> Nanos {
        self.own.now()
    }

    fn wall_ms(&self) -> Option<u64> {
        if self.has_opened.load(Ordering::Relaxed) { &self.own } else { &self.of_start }.wall_ms()
    }
}
