//! [`Cuts`]: the record of history that was dropped earlier than `--history` promises.

use beachdb_base::{Nanos, SequenceNumber};

/// A cause that lasts cuts the history every second, but is logged only this often.
const LOG_EVERY_NS: u64 = 60_000_000_000;

/// Why the history was cut.
#[derive(Clone, Copy, PartialEq, Eq, Debug, serde::Serialize)]
#[serde(rename_all = "snake_case")]
pub enum CutReason {
    /// The live range deletes approach their limit.
    RangeDeletes,
    /// The disk is full, or the history would fill it.
    DiskSpace,
}

/// The last cut, for STATUS.
#[derive(Clone, Copy, PartialEq, Eq, Debug, serde::Serialize)]
pub struct CutStatus {
    /// Why the history was cut.
    pub reason: CutReason,
    /// The history before this sequence number was dropped.
    pub before_seq: u64,
    /// The time since the cut.
    pub ago_ms: u64,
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
    pub fn status(&self, now: Nanos, keep_ns: u64) -> Option<CutStatus> {
        let (at, reason, to) = self.last.filter(|(at, ..)| now.since(*at) <= keep_ns)?;
        Some(CutStatus { reason, before_seq: to.0, ago_ms: now.since(at) / 1_000_000 })
    }
}
