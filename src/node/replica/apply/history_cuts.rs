//! [`Cuts`]: the record of history that was dropped earlier than `--history` promises.

use beachdb_base::{Nanos, SequenceNumber};
use beachdb_proto::documents::HistoryCut;

/// A cause that lasts cuts the history every second, but is logged only this often.
const LOG_EVERY_NS: u64 = 60_000_000_000;

/// Why the history was cut.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum CutReason {
    /// The live range deletes approach their limit.
    RangeDeletes,
    /// The disk is full, or the history would fill it.
    DiskSpace,
}

impl CutReason {
    const fn name(self) -> &'static str {
        match self {
            Self::RangeDeletes => "range_deletes",
            Self::DiskSpace => "disk_space",
        }
    }
}

/// The cuts that this process has made, of its own history or as the leader.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Cuts {
    count: u64,
    last: Option<(Nanos, CutReason, SequenceNumber)>,
    next_log: Nanos,
}

impl Cuts {
    /// The history before `to` is dropped.
    pub fn add(&mut self, now: Nanos, reason: CutReason, to: SequenceNumber) {
        self.count += 1;
        self.last = Some((now, reason, to));
        if now < self.next_log {
            return;
        }

        self.next_log = now.plus(LOG_EVERY_NS);
        match reason {
            CutReason::RangeDeletes => log::warn!(
                "history: cut early, because it holds too many large range deletes before_sequence={to}"
            ),
            CutReason::DiskSpace => {
                log::warn!("history: cut early, because disk space is short before_sequence={to}")
            }
        }
    }

    pub const fn count(&self) -> u64 {
        self.count
    }

    /// The last cut, unless `keep_ns` have passed. The history would have lost that part by then.
    pub fn status(&self, now: Nanos, keep_ns: u64) -> Option<HistoryCut> {
        let (at, reason, to) = self.last.filter(|(at, ..)| now.since(*at) <= keep_ns)?;
        Some(HistoryCut {
            reason: reason.name().to_owned(),
            before_seq: to.0,
            ago_ms: now.since(at) / 1_000_000,
        })
    }
}
