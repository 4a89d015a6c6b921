//! [`Recording`]: adds the loop's events to the flight recorder, decides when to write its file,
//! and answers TRACE.

use super::context::Context;
use crate::observation::recorder::Recorder;
use beachdb_base::Nanos;
use beachdb_base::dump::DumpReason;
use beachdb_proto::Response;
use bytes::Bytes;

/// The flight recorder, and the large replies to TRACE. Each reply is built at most once a turn,
/// because clients may ask a thousand times in one.
pub(super) struct Recording {
    pub recorder: Recorder,
    events: Option<Bytes>,
    slow: Option<Bytes>,
}

impl Recording {
    pub const fn new(recorder: Recorder) -> Self {
        Self { recorder, events: None, slow: None }
    }

    /// Records the duration of the turn that has just ended.
    pub fn record_turn(&mut self, cx: &mut Context, now: Nanos, ns: u64) {
        cx.counters.turn_time.record(ns);
        if let Some(event) = self.recorder.turned(now, ns) {
            cx.service.record(now, event);
        }
    }

    /// Called every turn.
    pub fn end_turn(&mut self, cx: &mut Context) {
        self.events = None;
        self.slow = None;

        if let Some(event) = self.recorder.connections(cx.now, &cx.counters) {
            cx.service.record(cx.now, event);
        }

        let Some(event) = self.recorder.slow_requests(cx.now) else { return };
        cx.service.record(cx.now, event);
        if self.recorder.may_write(cx.now) {
            log::warn!(
                "recorder: more than 1 % of the requests exceed --p99-bound, see beachctl slowlog"
            );
            self.recorder.write(&*cx.jobs, DumpReason::SlowRequests);
        }
    }

    /// The answer to TRACE of the flight recorder's events.
    pub fn events(&mut self) -> Response {
        Response::Trace(self.events.get_or_insert_with(|| self.recorder.dump().into()).clone())
    }

    /// The answer to TRACE of the slow log.
    pub fn slow_log(&mut self, cx: &Context, at: Nanos) -> Response {
        Response::Trace(self.slow.get_or_insert_with(|| cx.records.slow_log(at).into()).clone())
    }
}
