//! Adds the loop's events to the flight recorder, decides when to write its file, and answers
//! TRACE.

use super::{EventLoop, Front};
use crate::event_loop::service::Service;
use beachdb_base::Nanos;
use beachdb_base::dump::DumpReason;
use beachdb_proto::Response;
use bytes::Bytes;

impl<S: Service> EventLoop<S> {
    /// Records the duration of the turn that has just ended.
    pub(super) fn record_turn(&mut self, now: Nanos, ns: u64) {
        self.counters.turn_time.record(ns);
        if let Some(event) = self.recorder.turned(now, ns) {
            self.service.record(now, event);
        }
    }

    /// SIGUSR1 came.
    pub(super) fn write_recorder(&mut self) {
        self.recorder.write(&*self.jobs, DumpReason::Signal);
    }

    /// Called every turn.
    pub(super) fn feed_recorder(&mut self, now: Nanos) {
        if let Some(event) = self.recorder.connections(now, &self.counters) {
            self.service.record(now, event);
        }
        let Some(event) = self.recorder.slow_requests(now) else { return };
        self.service.record(now, event);
        if self.recorder.may_write(now) {
            log::warn!(
                "recorder: more than 1 % of the requests exceed --p99-bound, see beachctl slowlog"
            );
            self.recorder.write(&*self.jobs, DumpReason::SlowRequests);
        }
    }
}

/// The large replies to TRACE. Each is built at most once a turn, because clients may ask a
/// thousand times in one.
#[derive(Default)]
pub(super) struct TraceCache {
    events: Option<Bytes>,
    slow: Option<Bytes>,
}

impl<S: Service> Front<'_, S> {
    /// The answer to TRACE of the flight recorder's events.
    pub(super) fn events(&mut self) -> Response {
        Response::Trace(
            self.trace_cache.events.get_or_insert_with(|| self.recorder.dump().into()).clone(),
        )
    }

    /// The answer to TRACE of the slow log.
    pub(super) fn slow_log(&mut self) -> Response {
        Response::Trace(
            self.trace_cache
                .slow
                .get_or_insert_with(|| self.records.slow_log(self.at).into())
                .clone(),
        )
    }
}
