//! [`Recorder`]: adds the loop's events to the flight recorder, decides when to write its file, and
//! answers TRACE.

use super::context::Context;
use crate::jobs::{JobResult, submit};
use crate::observation::recorder::Dumper;
use beachdb_base::Nanos;
use beachdb_base::dump::DumpReason;
use beachdb_base::recorder::{Peak, TraceEvent};
use beachdb_env::{IoResult, Jobs, Lane};
use beachdb_proto::{Opcode, Response};
use bytes::Bytes;
use std::path::PathBuf;

/// An iteration of the event loop that takes at least this long is recorded as a trace event,
/// because no client was served in that time.
const SLOW_TURN_NS: u64 = 100_000_000;
/// Connection counts are recorded at most this often, if they have changed.
const CONNECTIONS_PERIOD: u64 = 1_000_000_000;
/// The length of the window in which the latencies of requests are compared with the bound.
const WINDOW: u64 = 2_000_000_000;
/// A window needs this many requests for a meaningful 99th percentile.
const WINDOW_REQUESTS: u64 = 100;
/// After an automatic file, no other one is written for this long.
const REST: u64 = 600_000_000_000;

/// Detects slow turns and slow requests, counts connections, and starts the jobs that write files.
pub(super) struct Recorder {
    dumper: Dumper,
    /// The start of the window, its number of requests, and the number of them that exceeded the
    /// bound.
    window: (Nanos, u64, u64),
    /// Before that no file is written for slow requests.
    rests_until: Nanos,
    is_writing: bool,
    /// Turns of the loop that took long.
    stalls: Peak,
    counted_at: Nanos,
    /// The numbers of accepted, closed, and refused connections at the time of the last event.
    counted: [u64; 3],
    /// The large replies to TRACE. Each is built at most once a turn, because clients may ask a
    /// thousand times in one.
    events: Option<Bytes>,
    slow: Option<Bytes>,
}

impl Recorder {
    pub fn new(dumper: Dumper) -> Self {
        Self {
            dumper,
            window: (Nanos::ZERO, 0, 0),
            rests_until: Nanos::ZERO,
            is_writing: false,
            stalls: Peak::default(),
            counted_at: Nanos::ZERO,
            counted: [0; 3],
            events: None,
            slow: None,
        }
    }

    /// Begins to write a file, unless one is being written.
    pub fn write(&mut self, jobs: &dyn Jobs, reason: DumpReason) {
        if std::mem::replace(&mut self.is_writing, true) {
            return log::info!(
                "recorder: a file is already being written reason={}",
                reason.name()
            );
        }
        let dumper = self.dumper.clone();
        submit(jobs, Lane::Maintenance, move || {
            JobResult::Dump(dumper.write(&*dumper.disk, reason))
        });
    }

    /// Takes the result of that job.
    pub fn log_written(&mut self, written: IoResult<PathBuf>) {
        self.is_writing = false;
        match written {
            Ok(path) => log::info!("recorder: wrote the last events file={path:?}"),
            Err(e) => {
                log::warn!("recorder: cannot write the last events error={:?}", e.to_string());
            }
        }
    }

    /// Records the duration of the turn that has just ended.
    pub fn record_turn(&mut self, cx: &mut Context, now: Nanos, ns: u64) {
        cx.counters.turn_time.record(ns);
        if ns >= SLOW_TURN_NS && self.stalls.stands_out(now, ns) {
            cx.record(now, TraceEvent::LoopStall { ns });
        }
    }

    /// Called every turn.
    pub fn end_turn(&mut self, cx: &mut Context) {
        self.events = None;
        self.slow = None;
        self.record_connections(cx);

        let Some(event) = self.slow_requests(cx.now, cx.limits.p99_bound) else { return };
        cx.record(cx.now, event);
        if self.may_write(cx.now) {
            log::warn!(
                "recorder: more than 1 % of the requests exceed --p99-bound, see beachctl slowlog"
            );
            self.write(&*cx.jobs, DumpReason::SlowRequests);
        }
    }

    /// Records the opened and closed connections, at most once a second.
    fn record_connections(&mut self, cx: &mut Context) {
        if cx.now.since(self.counted_at) < CONNECTIONS_PERIOD {
            return;
        }

        self.counted_at = cx.now;
        let seen = [cx.counters.accepted, cx.counters.closed.iter().sum(), cx.counters.refused];
        let before = std::mem::replace(&mut self.counted, seen);
        if seen != before {
            let [opened, closed, refused] = [0, 1, 2].map(|n: usize| seen[n] - before[n]);
            cx.record(cx.now, TraceEvent::Connections { opened, closed, refused });
        }
    }

    /// Counts the latency of an answered request. Administrative requests are not counted, because
    /// they may be slow.
    pub fn answered(&mut self, opcode: Opcode, ns: u64, bound_ns: u64) {
        if opcode != Opcode::Admin {
            self.window.1 += 1;
            self.window.2 += u64::from(ns > bound_ns);
        }
    }

    /// Returns an event at the end of a window in which more than one request in a hundred was too
    /// slow.
    fn slow_requests(&mut self, now: Nanos, bound_ns: u64) -> Option<TraceEvent> {
        let (since, requests, slow) = self.window;
        if now.since(since) < WINDOW {
            return None;
        }
        self.window = (now, 0, 0);
        let broken = requests >= WINDOW_REQUESTS && slow * 100 > requests;
        broken.then_some(TraceEvent::SlowRequests { slow, requests, bound_ns })
    }

    /// Whether slow requests may cause a file now. They do so at most once in [`REST`].
    fn may_write(&mut self, now: Nanos) -> bool {
        let may = self.rests_until <= now;
        if may {
            self.rests_until = now.plus(REST);
        }
        may
    }

    /// The answer to TRACE of the flight recorder's events.
    pub fn events(&mut self) -> Response {
        let dump = || self.dumper.dump(DumpReason::Asked).into();
        Response::Trace(self.events.get_or_insert_with(dump).clone())
    }

    /// The answer to TRACE of the slow log.
    pub fn slow_log(&mut self, cx: &Context, at: Nanos) -> Response {
        Response::Trace(self.slow.get_or_insert_with(|| cx.records.slow_log(at).into()).clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use beachdb_base::recorder::TraceRing;
    use beachdb_base::{NodeId, ReplicaId};
    use beachdb_env::{Env, sim};

    #[test]
    fn one_slow_request_in_a_hundred_is_allowed_for_and_more_are_worth_a_file_once_in_a_while() {
        let Env { clock, disk, .. } = sim::env(1).0;
        let replica = ReplicaId { node: NodeId(3), incarnation: 9 };
        let events = TraceRing::new(1).reader();
        let mut recorder = Recorder::new(Dumper { replica, dir: "/".into(), events, clock, disk });
        let mut window = |second: u64, requests: u64, slow: u64| {
            (0..requests).for_each(|n| {
                recorder.answered(Opcode::Get, if n < slow { 1_001 } else { 1_000 }, 1_000);
            });
            recorder.answered(Opcode::Admin, u64::MAX, 1_000);
            let now = Nanos(second * 1_000_000_000);
            recorder.slow_requests(now, 1_000).map(|event| (event, recorder.may_write(now)))
        };
        assert_eq!(window(10, 2_000, 20), None);
        assert_eq!(window(20, 99, 99), None, "too few to say");
        let broken = |slow| TraceEvent::SlowRequests { slow, requests: 2_000, bound_ns: 1_000 };
        assert_eq!(window(30, 2_000, 21), Some((broken(21), true)));
        assert_eq!(window(31, 2_000, 2_000), None, "the window has not ended");
        assert_eq!(
            window(40, 0, 0),
            Some((
                TraceEvent::SlowRequests { slow: 2_000, requests: 2_000, bound_ns: 1_000 },
                false
            ))
        );
        assert_eq!(window(700, 2_000, 50), Some((broken(50), true)));
    }
}
