//! [`WallClock`]: the time of day, from which restores and recoveries take their revisions.

use beachdb_base::Nanos;
use beachdb_env::Clock;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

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
