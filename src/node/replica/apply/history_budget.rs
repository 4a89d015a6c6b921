//! [`Budget`]: how far the floor must rise, so that the history fits a size.
//!
//! The leader measures an automatic history while a part of it is older than ten minutes, or while
//! the sstables are large compared with the free space. Any node
//! measures while it is short of space. A measurement stays valid, because the history from a given
//! floor on never shrinks.

use crate::ReadFault;
use crate::replica::core::Core;
use crate::replica::disk::space::Space;
use crate::replica::jobs::{self, ApplyDone};
use beachdb_base::limits::HISTORY_BUDGET_BYTES;
use beachdb_base::{LogIndex, Nanos, SequenceNumber};
use beachdb_env::{JobId, Lane};

/// The shortest time between two measurements.
const MEASURE_EVERY_NS: u64 = 30_000_000_000;
/// The same on a full disk. The retry of a flush, once a second, cannot add deletes to a memtable
/// that a job is measuring. With equal periods, the two could collide every time.
const FULL_MEASURE_EVERY_NS: u64 = 1_100_000_000;
/// The same while the history may exceed the free space.
pub(super) const CROWDED_MEASURE_EVERY_NS: u64 = 250_000_000;
/// The history takes one of this many parts of the free space. Its rewrite needs the other one.
const FREE_SPACE_SHARE: u64 = 2;
/// A full node keeps a history that is smaller than one of this many parts of its reserve.
const RESERVE_SHARE: u64 = 64;
/// Unit tests need a budget that few writes exceed.
const BUDGET_BYTES: u64 = if cfg!(test) { 64 << 10 } else { HISTORY_BUDGET_BYTES };
/// The history takes at most one of this many parts of the disk.
const DISK_SHARE: u64 = 10;

/// The last measurement of the history, and the next one.
#[derive(Debug, Default)]
pub(crate) struct Budget {
    /// The lowest floor at which the history fits; 0 if all of it fits.
    floor: SequenceNumber,
    job: Option<JobId>,
    next_job: Nanos,
    /// The last flushed entry and the live range deletes at the last measurement. Nothing else
    /// changes its result, unless a flush has failed.
    measured: (LogIndex, usize),
}

impl Budget {
    /// The floor that an automatic history requires.
    pub fn floor(&mut self, core: &mut Core, space: &Space, now: Nanos) -> SequenceNumber {
        self.floor_for(core, now, usual_bytes(core, space), MEASURE_EVERY_NS)
    }

    /// The floor at which the history takes no more than the space that is left for writes, or its
    /// usual size. A small disk would otherwise become full before the history is old.
    pub fn floor_for_space(
        &mut self,
        core: &mut Core,
        space: &Space,
        now: Nanos,
    ) -> Option<SequenceNumber> {
        let free_share =
            space.free_bytes()?.saturating_sub(core.config.reserve_bytes) / FREE_SPACE_SHARE;
        if self.job.is_some() || self.next_job <= now {
            if core.machine.snapshot_bytes() > free_share {
                let bytes = free_share.max(usual_bytes(core, space));
                self.floor_for(core, now, bytes, CROWDED_MEASURE_EVERY_NS);
            }
            self.next_job = now.plus(CROWDED_MEASURE_EVERY_NS);
        }
        // Unreadable sstables are no reason to drop recent history.
        Some(self.floor).filter(|floor| *floor != SequenceNumber::MAX)
    }

    /// The highest floor that is worth reaching on a full disk. A higher one frees almost nothing.
    pub fn useful_floor(&mut self, core: &mut Core, now: Nanos) -> SequenceNumber {
        self.floor_for(core, now, core.config.reserve_bytes / RESERVE_SHARE, FULL_MEASURE_EVERY_NS)
    }

    /// The lowest floor at which the history has `bytes`. Starts a new measurement if one is due.
    fn floor_for(
        &mut self,
        core: &mut Core,
        now: Nanos,
        bytes: u64,
        every_ns: u64,
    ) -> SequenceNumber {
        let state = (core.machine.flushed_applied().0, core.machine.range_deletes());
        let may_differ = self.measured != state || core.machine.read_only_reason().is_some();
        if self.job.is_some() {
            // The pause follows the job, so that a slow disk is not measured all the time.
            self.next_job = now.plus(every_ns);
        } else if self.next_job <= now && may_differ {
            self.measured = state;
            self.next_job = now.plus(every_ns);
            let sample = core.machine.sample_history(bytes);

            self.job = sample.map(|read| {
                jobs::spawn(&core.env, Lane::Read, ApplyDone::HistoryFloor, || Ok(read.run()?))
            });
            if self.job.is_none() {
                self.floor = SequenceNumber::ZERO;
            }
        }
        self.floor
    }

    pub fn measured(&mut self, id: JobId, floor: &Result<SequenceNumber, ReadFault>) {
        // A snapshot may have replaced the state that the job has measured.
        if self.job.take_if(|job| *job == id).is_none() {
            return;
        }
        match floor {
            Ok(floor) => self.floor = *floor,
            Err(fault) => {
                // The size is unknown, and the history must not fill the disk.
                self.floor = SequenceNumber::MAX;
                log::warn!(
                    "history: cannot be measured, so it is kept for ten minutes error={:?}",
                    fault.to_string()
                );
            }
        }
    }
}

/// The size to which an old history is cut.
fn usual_bytes(core: &Core, space: &Space) -> u64 {
    // All regions may be on this disk.
    let parts = DISK_SHARE * (core.replicated.regions().others().iter().count() as u64 + 1);
    space.total_bytes().map_or(u64::MAX, |bytes| bytes / parts).min(BUDGET_BYTES)
}
