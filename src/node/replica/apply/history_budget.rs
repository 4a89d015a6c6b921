//! [`Budget`]: how far the floor must rise, so that an automatic history fits its size.
//!
//! Only the leader measures, and only while a part of the history is older than ten minutes. A
//! measurement stays valid, because the history from a given floor on never shrinks.

use super::history::History;
use crate::ReadFault;
use crate::replica::core::Core;
use crate::replica::disk::space::Space;
use crate::replica::jobs::JobOwner;
use beachdb_base::limits::HISTORY_BUDGET_BYTES;
use beachdb_base::{LogIndex, Nanos, SequenceNumber};
use beachdb_env::{Completion, JobId, Lane};

/// The shortest time between two measurements.
const MEASURE_EVERY_NS: u64 = 30_000_000_000;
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
    /// changes its result.
    measured: (LogIndex, usize),
}

impl Budget {
    /// The floor that the budget requires. Starts a new measurement if one is due.
    pub fn floor(&mut self, core: &mut Core, space: &Space, now: Nanos) -> SequenceNumber {
        let state = (core.machine.durable_applied().0, core.machine.range_deletes());
        if self.job.is_none() && self.next_job <= now && self.measured != state {
            self.measured = state;
            self.next_job = now.plus(MEASURE_EVERY_NS);
            // All regions may be on this disk.
            let parts = DISK_SHARE * (core.replicated.regions().others().iter().count() as u64 + 1);
            let share = space.total_bytes().map_or(u64::MAX, |bytes| bytes / parts);
            let sample = core.machine.sample_history(share.min(BUDGET_BYTES));
            let owner = JobOwner::of::<History>();
            self.job = sample.map(|read| core.jobs.spawn(owner, Lane::Checkpoint, read));
            if self.job.is_none() {
                self.floor = SequenceNumber::ZERO;
            }
        }
        self.floor
    }

    pub fn job_done(&mut self, done: Completion) {
        // A snapshot may have replaced the state that the job has measured.
        if self.job.take_if(|job| *job == done.id).is_none() {
            return;
        }
        let floor = done.output.downcast::<Result<SequenceNumber, ReadFault>>();
        match *floor.expect("the output of a history sample") {
            Ok(floor) => self.floor = floor,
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
