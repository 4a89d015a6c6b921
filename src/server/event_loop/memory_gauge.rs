//! [`MemoryGauge`]: finds out whether the process really uses more than an amount of memory.
//!
//! Freed blocks stay resident inside the heap. So before the gauge reports an excess, it returns
//! them to the system and measures again. Otherwise, a shortage would outlast its cause.

use crate::daemon::system::Heap;
use beachdb_base::Nanos;
use beachdb_env::Clock;
use beachdb_env::os::UsedMemory;
use std::rc::Rc;
use std::sync::Arc;

/// The fastest growth that the gauge expects. It measures again before the limit can be reached.
const BYTES_PER_NS: u64 = 2;
/// A measurement takes tens of microseconds, so the gauge reuses it until this much growth is
/// possible.
const LEAST_GROWTH_BYTES: u64 = 4 << 20;
/// The pause after a trim, as a multiple of the trim's duration.
const TRIM_PAUSES: u64 = 100;

pub(super) struct MemoryGauge {
    heap: Option<Rc<dyn Heap>>,
    clock: Arc<dyn Clock>,
    counts_sockets: bool,
    /// The last measurement. It is zero if the system reports nothing.
    used: UsedMemory,
    measured_at: Nanos,
    /// The sudden growth that may have happened since then.
    added_bytes: u64,
    next_trim: Nanos,
}

impl MemoryGauge {
    pub fn new(heap: Option<Rc<dyn Heap>>, clock: Arc<dyn Clock>) -> Self {
        let used = heap.as_ref().and_then(|heap| heap.used_memory());
        Self {
            heap,
            clock,
            counts_sockets: used.is_some_and(|used| used.socket_bytes.is_some()),
            used: UsedMemory::default(),
            measured_at: Nanos::ZERO,
            added_bytes: u64::MAX,
            next_trim: Nanos::ZERO,
        }
    }

    /// The process may have grown by `bytes` at once.
    pub const fn note_growth(&mut self, bytes: usize) {
        self.added_bytes = self.added_bytes.saturating_add(bytes as u64);
    }

    /// Whether the process uses more than `limit`. Between two trims, freed memory may still count.
    pub fn exceeds(&mut self, now: Nanos, limit: u64) -> bool {
        let growth = self.added_bytes.saturating_add(now.since(self.measured_at) * BYTES_PER_NS);
        if growth >= limit.saturating_sub(self.used_bytes()).max(LEAST_GROWTH_BYTES) {
            self.measure(now);
        }
        if self.used_bytes() > limit && now >= self.next_trim {
            self.trim();
        }
        self.used_bytes() > limit
    }

    /// Whether the queues of sockets count as memory of the process.
    pub const fn counts_sockets(&self) -> bool {
        self.counts_sockets
    }

    /// The last measured part that belongs to the queues of sockets.
    pub fn socket_bytes(&self) -> usize {
        self.used.socket_bytes.unwrap_or(0) as usize
    }

    /// Returns freed memory to the system, and measures again.
    pub fn trim(&mut self) {
        let began = self.clock.now();
        self.heap.iter().for_each(|heap| heap.trim());
        let now = self.clock.now();
        self.next_trim = now.plus(TRIM_PAUSES * now.since(began));
        self.measure(now);
    }

    /// The queues count twice, because they also grow while the loop does not run.
    fn used_bytes(&self) -> u64 {
        self.used.heap_bytes + 2 * self.socket_bytes() as u64
    }

    fn measure(&mut self, now: Nanos) {
        self.used = self.heap.as_ref().and_then(|heap| heap.used_memory()).unwrap_or_default();
        (self.measured_at, self.added_bytes) = (now, 0);
    }
}
