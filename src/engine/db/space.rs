//! [`Space`]: some disk space is reserved for deletes, flushes, and compactions, as in the daemon.
//!
//! The leader of the write queue measures the free space once a second, and also after an eighth of
//! the [`Reserve`] was written to the log. While the free space is low, only deletes are accepted.
//! Each measurement then starts a flush, because deletes free no space before they are flushed.

use beachdb_base::Nanos;
use beachdb_env::{Env, Reserve};
use std::path::PathBuf;

const MEASURE_EVERY_NS: u64 = 1_000_000_000;

/// Tracks whether an embedded database is short of disk space.
pub(super) struct Space {
    dir: PathBuf,
    reserve: Reserve,
    next_measurement: Nanos,
    /// Bytes that were written to the log since the last measurement.
    logged: u64,
}

impl Space {
    /// Tracks the file system of `dir`. It does not measure the free space yet.
    pub const fn new(dir: PathBuf, reserve_bytes: u64) -> Self {
        let reserve = Reserve::new(reserve_bytes);
        Self { dir, reserve, next_measurement: Nanos::ZERO, logged: 0 }
    }

    /// Measures the free space if it is time to, before `bytes` are written to the log. Returns
    /// whether it did. Blocks on the disk for a moment.
    pub fn measure_if_due(&mut self, env: &Env, bytes: u64) -> bool {
        self.logged += bytes;
        let now = env.clock.now();
        let much = self.logged > self.reserve.bytes() / 8 && self.reserve.bytes() > 0;
        if now < self.next_measurement && !much {
            return false;
        }
        self.next_measurement = now.plus(MEASURE_EVERY_NS);
        self.logged = bytes;
        self.measure(env);
        true
    }

    pub fn measure(&mut self, env: &Env) {
        let was_low = self.reserve.is_low();
        match env.disk.free_bytes(&self.dir) {
            Ok(free) => {
                self.reserve.measured(free);
                self.reserve.measured_inodes(env.disk.free_inodes(&self.dir).unwrap_or_default());
            }
            // If there is no space, the writes themselves will fail.
            Err(e) => {
                log::warn!("space: cannot measure the free disk space error={:?}", e.to_string())
            }
        }
        match self.reserve.reason() {
            Some(reason) if !was_low => {
                log::warn!("space: only deletes are accepted reason={reason:?}");
            }
            None if was_low => log::info!("space: all writes are accepted again"),
            _ => {}
        }
    }

    pub const fn free_bytes(&self) -> Option<u64> {
        self.reserve.free_bytes()
    }

    /// Why only deletes are accepted, if that is the case.
    pub fn low(&self) -> Option<String> {
        self.reserve.reason()
    }
}
