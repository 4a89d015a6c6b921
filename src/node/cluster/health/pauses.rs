//! [`Pauses`]: when this process last resumed. A sync that spans a pause says nothing about the
//! disk.

use crate::requests::context::Context;
use beachdb_base::Nanos;

/// The pauses that the driver has reported.
#[derive(Debug, Default)]
pub(super) struct Pauses {
    count: u64,
    resumed_at: Option<Nanos>,
}

impl Pauses {
    /// Returns whether a pause has ended since the last call.
    pub fn follow(&mut self, cx: &Context) -> bool {
        if !self.has_new(cx) {
            return false;
        }
        *self = Self { count: cx.replica.tally().counts.stood_still, resumed_at: Some(cx.now) };
        true
    }

    fn has_new(&self, cx: &Context) -> bool {
        cx.replica.tally().counts.stood_still > self.count
    }

    /// The time since the last pause. A request that has waited for its end is served before
    /// [`Self::follow`] runs.
    pub fn resumed_ns(&self, cx: &Context) -> Option<u64> {
        if self.has_new(cx) {
            return Some(0);
        }
        Some(cx.now.since(self.resumed_at?))
    }

    /// How long the last or the running sync has taken since the last pause.
    pub fn sync_ns(&self, cx: &Context) -> u64 {
        let tally = cx.replica.tally();
        let Some(resumed_ns) = self.resumed_ns(cx) else { return tally.sync_ns(cx.now) };
        let last_ns = match tally.recent(cx.now).syncs[0] {
            Some(last) => last.ns.min(resumed_ns.saturating_sub(last.age_ms * 1_000_000)),
            None => 0,
        };
        last_ns.max(tally.running_sync_ns(cx.now).min(resumed_ns))
    }
}
