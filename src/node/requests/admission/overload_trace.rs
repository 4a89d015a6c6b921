//! [`OverloadTrace`]: records the events of an overloaded node, each kind at most once a second.

use beachdb_base::Nanos;
use beachdb_base::recorder::{Burst, TraceEvent, TraceRing};

/// The events since the last record.
#[derive(Debug, Default)]
pub(crate) struct OverloadTrace {
    refused: Burst,
    expired: Burst,
    held: Burst,
}

impl OverloadTrace {
    /// A request got `BUSY` while this many were queued.
    pub fn refused(&mut self, now: Nanos, queued: u64, trace: &mut TraceRing) {
        self.refused.note(queued);
        self.record(now, trace);
    }

    /// The deadline of a request passed in the queue.
    pub fn expired(&mut self, now: Nanos, deadline: Nanos, trace: &mut TraceRing) {
        self.expired.note(now.since(deadline));
        self.record(now, trace);
    }

    /// Writes have waited this long for flush and compaction.
    pub fn held(&mut self, ns: u64) {
        self.held.note(ns);
    }

    /// Records what is due.
    pub fn record(&mut self, now: Nanos, trace: &mut TraceRing) {
        if let Some((count, queued)) = self.refused.take(now) {
            trace.record(now, TraceEvent::Busy { queued, count });
        }
        if let Some((count, late_ns)) = self.expired.take(now) {
            trace.record(now, TraceEvent::Expired { late_ns, count });
        }
        if let Some((count, ns)) = self.held.take(now) {
            trace.record(now, TraceEvent::WritesHeld { ns, count });
        }
    }
}
