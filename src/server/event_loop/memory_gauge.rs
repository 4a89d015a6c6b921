//! [`MemoryGauge`]: finds out whether the process really uses more than an amount of memory.
//!
//! Freed blocks stay resident inside the heap. So before the gauge reports an excess, it returns
//! them to the system and measures again. Otherwise, a shortage would outlast its cause.

use crate::daemon::system::System;
use beachdb_base::Nanos;
use beachdb_env::Clock;
use std::rc::Rc;
use std::sync::Arc;

/// A measurement takes tens of microseconds, so the gauge reuses it for this long.
const FRESH_NS: u64 = 2_000_000;
/// The pause after a trim, as a multiple of the trim's duration.
const TRIM_PAUSES: u64 = 100;

pub(super) struct MemoryGauge {
    system: Rc<dyn System>,
    clock: Arc<dyn Clock>,
    /// 0 if the system does not report it.
    used_bytes: u64,
    next_measurement: Nanos,
    next_trim: Nanos,
}

impl MemoryGauge {
    pub fn new(system: Rc<dyn System>, clock: Arc<dyn Clock>) -> Self {
        Self { system, clock, used_bytes: 0, next_measurement: Nanos::ZERO, next_trim: Nanos::ZERO }
    }

    /// Whether the process uses more than `limit`. Between two trims, freed memory may still count.
    pub fn exceeds(&mut self, now: Nanos, limit: u64) -> bool {
        if now >= self.next_measurement {
            self.measure(now);
        }
        if self.used_bytes > limit && now >= self.next_trim {
            self.trim();
        }
        self.used_bytes > limit
    }

    fn measure(&mut self, now: Nanos) {
        self.used_bytes = self.system.used_memory().unwrap_or(0);
        self.next_measurement = now.plus(FRESH_NS);
    }

    /// Returns freed memory to the system, and measures again.
    pub fn trim(&mut self) {
        let began = self.clock.now();
        self.system.trim_heap();
        let now = self.clock.now();
        self.next_trim = now.plus(TRIM_PAUSES * now.since(began));
        self.measure(now);
    }
}
