//! [`TimeMarks`]: the leader records when it has applied a sequence number.
//!
//! It proposes a [`TimeMark`] about once a second, if keys have changed. The mark names the last
//! change, so the last write before a pause gets its exact time.
//!
//! In a cluster that an earlier version has created, the first mark begins the
//! timeline, as soon as only changes of keys take sequence numbers.

use super::core::Core;
use super::disk::space::Space;
use beachdb_base::batch::WriteBatch;
use beachdb_base::timeline::TimeMark;
use beachdb_base::{Nanos, SequenceNumber};

const EVERY_NS: u64 = 1_000_000_000;

#[derive(Debug, Default)]
pub(crate) struct TimeMarks {
    /// The last sequence number, and when this node applied it.
    last: (SequenceNumber, Nanos),
    next_mark: Nanos,
}

impl TimeMarks {
    /// The mark of the last change, by this node's clock.
    pub fn newest(&self, core: &Core, now: Nanos) -> Option<TimeMark> {
        let seq = core.machine.last_seq();
        let age_ns = if self.last.0 == seq { now.since(self.last.1) } else { 0 };
        let unix_ms = core.env.clock.wall_ms()?.saturating_sub(age_ns / 1_000_000);
        Some(TimeMark { seq: seq.0, unix_ms })
    }

    /// The entry to propose in this turn. If it is lost, the next one replaces it.
    pub fn due(&mut self, core: &Core, space: &Space, now: Nanos) -> Option<WriteBatch> {
        let seq = core.machine.last_seq();
        if self.last.0 != seq {
            self.last = (seq, now);
        }

        let dated = core.replicated.timeline().dated_to();
        if dated.is_some_and(|dated| seq <= dated) {
            self.next_mark = Nanos::MAX;
            return None;
        }
        self.next_mark = self.next_mark.min(now.plus(EVERY_NS));
        if now < self.next_mark {
            return None;
        }

        self.next_mark = now.plus(EVERY_NS);
        let is_allowed = dated.is_some() || core.replicated.numbers_keys_only();
        if !is_allowed || !core.is_running_leader() || space.is_read_only(core) {
            return None;
        }
        let mark = self.newest(core, now)?;
        if dated.is_none() {
            log::info!("history: times and batches are recorded from now on");
        }
        Some(WriteBatch::time_mark(mark))
    }
}
