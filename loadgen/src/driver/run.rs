//! One run: its operations, its end, and the result of each operation.

use super::OUTAGE_NS;
use super::connection::Slot;
use crate::check::Verdict;
use crate::clock;
use crate::rate_table::Sweep;
use crate::schedule::{Arrivals, Schedule, Until};
use crate::stats::{ErrorKind, Recorder};
use crate::watch::Observations;
use crate::workload::{Op, OpKind, Workload};
use std::collections::VecDeque;

/// The loop wakes up at most this long before a request is due, so that the wake-up time of a
/// processor does not delay the request.
const EARLY_NS_MAX: u64 = 200_000;
/// The loop is awake early for at most 1 / `EARLY_PART` of the time until the request.
const EARLY_PART: u64 = 20;
/// How long to wait for the last replies if a run is interrupted, or if no server replies.
const INTERRUPTED_PATIENCE_NS: u64 = 1_000_000_000;

/// How requests are paced.
#[derive(Clone, Copy, PartialEq, Debug)]
pub enum Pace {
    /// The next request follows the reply.
    Closed,
    /// Requests follow a schedule, independent of the replies.
    Open {
        /// Operations per second.
        rate: f64,
        /// How send times are spread.
        arrivals: Arrivals,
    },
}

/// Why a run ended early. Its report covers the time until then.
#[derive(Clone, Copy, PartialEq, Eq, Debug, serde::Serialize)]
#[serde(rename_all = "lowercase")]
pub enum EndedEarly {
    /// By ctrl-C or SIGTERM.
    Interrupted,
    /// There was no connection for a long time, or a preload made no progress.
    Outage,
    /// The history of `--check` is full.
    Full,
}

impl EndedEarly {
    /// The reason in words.
    #[must_use]
    pub const fn text(self) -> &'static str {
        match self {
            Self::Interrupted => "interrupted",
            Self::Outage => "the servers were unavailable",
            Self::Full => "the history of --check is full",
        }
    }
}

/// Counts of the writes of read-modify-writes since the run began, including the warm-up.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, serde::Serialize)]
pub struct WriteBacks {
    /// Writes in a session: they are retried if the reply is lost, and applied once.
    pub by_session: u64,
    /// Writes without a session: if the reply is lost, the outcome is unknown.
    pub plain: u64,
    /// Number of retries of writes in a session.
    pub sent_again: u64,
}

impl WriteBacks {
    /// Counts one write.
    pub const fn count(&mut self, by_session: bool) {
        *(if by_session { &mut self.by_session } else { &mut self.plain }) += 1;
    }
}

/// The results of a run, except for the latencies and errors in its [`Recorder`].
#[derive(Clone, PartialEq, Debug, Default)]
pub struct RunSummary {
    /// Number of operations that the schedule had in the window (open loop; 0 in a closed loop).
    pub scheduled: u64,
    /// Number of these operations that were sent before the end of the run. The others are sent
    /// while the run waits for the last replies.
    pub sent: u64,
    /// The largest delay of the sender behind its schedule, in nanoseconds.
    pub max_lag_ns: u64,
    /// Share of one core that this thread used until the end, 0 to 1, without idle polling.
    pub client_cpu: f64,
    /// Number of reconnects after a connection broke.
    pub reconnects: u64,
    /// How often a connection broke, or could not be opened.
    pub breaks: u64,
    /// Number of connections that broke, and on which no operation succeeded.
    pub unserved: u64,
    /// At the end there was no connection to any server.
    pub disconnected: bool,
    /// Counts of the writes of read-modify-writes.
    pub write_backs: WriteBacks,
    /// Why the run ended early.
    pub ended_early: Option<EndedEarly>,
    /// The verdict of `--check`.
    pub check: Option<Verdict>,
    /// The results of `--sweep`. All other fields describe the run at the knee.
    pub sweep: Option<Sweep>,
    /// Observations of the servers during the run.
    pub seen: Observations,
}

impl RunSummary {
    /// The share of the schedule that was sent before the end; 1 in a closed loop.
    #[must_use]
    pub fn sent_share(&self) -> f64 {
        if self.scheduled == 0 { 1.0 } else { self.sent as f64 / self.scheduled as f64 }
    }
}

/// The state of one run: the generator side of the loop.
pub(super) struct Run<'a> {
    pub(super) workload: &'a mut Workload,
    pub(super) recorder: &'a mut Recorder,
    pub(super) pace: Pace,
    pub(super) until: Until,
    pub(super) begin: u64,
    pub(super) end: u64,
    /// How long to wait for the last replies after the end.
    pub(super) patience_ns: u64,
    /// The run reads these keys instead of writing a preload.
    pub(super) read_back: Option<&'a [u64]>,
    /// Preload, or reading back: the number of keys begun, and the operations to retry.
    next_key: u64,
    again: VecDeque<Op>,
    pub(super) written: u64,
    /// Time of the last successful operation.
    last_done: u64,
    /// The schedule of an open loop.
    pub(super) schedule: Option<Schedule>,
    /// The request that the timer is set for, and when the timer fires: a little earlier.
    /// `u64::MAX`: the request is due.
    pub(super) timer_for: u64,
    pub(super) awake_from: u64,
    /// A request is due and waits for a free slot. Requests due before `starved_until` also waited
    /// for one.
    pub(super) starved: bool,
    pub(super) starved_until: u64,
    /// Requests due before this time had a free slot, but this thread was late.
    pub(super) overslept_until: u64,
    /// CPU time of this thread when the run began; `None` after the share was computed.
    cpu_before: Option<u64>,
    /// CPU time of polling without any event.
    pub(super) idle_ns: u64,
    pub(super) summary: RunSummary,
}

impl<'a> Run<'a> {
    /// Begins a run now. `patience_ns` is how long it waits for the last replies.
    pub(super) fn new(
        workload: &'a mut Workload,
        recorder: &'a mut Recorder,
        pace: Pace,
        until: Until,
        patience_ns: u64,
    ) -> Self {
        let begin = clock::now();
        let window = until.window(begin);
        let end = window.end;
        recorder.set_window(window);
        let schedule = match pace {
            Pace::Closed => None,
            Pace::Open { rate, arrivals } => Some(Schedule::new(rate, arrivals, workload.seed())),
        };
        Self {
            workload,
            recorder,
            pace,
            until,
            begin,
            end,
            patience_ns,
            read_back: None,
            next_key: 0,
            again: VecDeque::new(),
            written: 0,
            last_done: begin,
            schedule,
            timer_for: 0,
            awake_from: u64::MAX,
            starved: false,
            starved_until: 0,
            overslept_until: 0,
            cpu_before: Some(clock::thread_cpu()),
            idle_ns: 0,
            summary: RunSummary::default(),
        }
    }

    /// Ends the run now, unless it has ended. An incomplete preload is an error.
    pub(super) fn end_early(&mut self, now: u64, why: EndedEarly) -> Result<(), String> {
        // With a full history there is no hurry, and every further reply leaves one unknown outcome
        // less.
        if why != EndedEarly::Full {
            self.patience_ns = self.patience_ns.min(INTERRUPTED_PATIENCE_NS);
        }
        if self.finished(now) {
            return Ok(());
        }
        if let (Until::Written { keys }, None) = (self.until, self.read_back) {
            return Err(format!(
                "the preload ended early ({}) after {} of {keys} keys; first error: {}",
                why.text(),
                self.written,
                self.recorder.first_error().unwrap_or("none")
            ));
        }
        self.end = now;
        self.recorder.end_window(now);
        self.summary.ended_early = Some(why);
        Ok(())
    }

    /// Whether no further request becomes due.
    pub(super) fn finished(&self, now: u64) -> bool {
        now >= self.end || matches!(self.until, Until::Written { keys } if self.written >= keys)
    }

    /// Whether a preload, or reading back, makes no progress.
    pub(super) fn is_stuck(&self, now: u64) -> bool {
        let patience_ns = OUTAGE_NS.max(2 * self.patience_ns);
        matches!(self.until, Until::Written { .. })
            && now.saturating_sub(self.last_done) > patience_ns
    }

    /// How long to sleep before a request that is due at `intended`.
    pub(super) fn sleep_before(&mut self, intended: u64, now: u64) -> u64 {
        let early_ns = ((intended - now) / EARLY_PART).min(EARLY_NS_MAX);
        self.timer_for = intended;
        self.awake_from = intended - early_ns;
        self.awake_from - now
    }

    /// Whether it is too late to sleep before the request that the timer is set for.
    pub(super) const fn is_due_soon(&self, now: u64) -> bool {
        now >= self.awake_from && self.timer_for < self.end
    }

    /// Whether the schedule has unsent requests that are due before the end.
    pub(super) fn owes(&self) -> bool {
        self.schedule.as_ref().is_some_and(|schedule| self.begin + schedule.next() < self.end)
    }

    /// Computes the share of the processor and the state of the connections, once, when the run is
    /// finished. After the wait for the last replies the share would be too small, and some
    /// connections closed.
    pub(super) fn take_stock(&mut self, now: u64, connected: bool) {
        if let Some(before) = self.cpu_before.take() {
            self.summary.disconnected = !connected;
            let busy = clock::thread_cpu().saturating_sub(before).saturating_sub(self.idle_ns);
            self.summary.client_cpu = busy as f64 / now.saturating_sub(self.begin).max(1) as f64;
        }
    }

    /// The next operation; `None` at the end of a preload.
    pub(super) fn next_op(&mut self) -> Option<Op> {
        let Until::Written { keys } = self.until else { return Some(self.workload.next_op()) };
        let number = self.next_key;
        self.next_key += u64::from(number < keys);
        let (kind, key) = match self.read_back {
            // Retries come last, so that a key that always fails does not block the others.
            _ if number == keys => return self.again.pop_front(),
            None => (OpKind::Put, number),
            Some(written) => (OpKind::Get, written[number as usize]),
        };
        Some(Op { kind, key, missing: false })
    }

    /// Counts one sent request of the schedule.
    pub(super) fn count_sent(&mut self, intended: u64, now: u64) {
        let measured = intended >= self.recorder.window_start();
        self.summary.scheduled += u64::from(measured);
        self.summary.sent += u64::from(measured && now < self.end);
    }

    /// After the run: counts the scheduled requests that were never sent, because no slot became
    /// free before the run was given up.
    pub(super) fn count_unsent(&mut self) {
        let (Some(schedule), Until::Elapsed { .. }) = (&mut self.schedule, self.until) else {
            return;
        };
        while self.begin + schedule.next() < self.end {
            let intended = self.begin + schedule.next();
            self.summary.scheduled += u64::from(intended >= self.recorder.window_start());
            self.recorder.never_sent(intended);
            schedule.advance();
        }
    }

    pub(super) fn done(&mut self, slot: &Slot, now: u64, found: bool) {
        self.written += 1;
        self.last_done = now;
        self.workload.answered(&slot.op);
        self.recorder.success(slot.op.kind, slot.start, now, found);
        if self.schedule.is_some() {
            self.recorder.service_time(slot.op.kind, slot.start, now - slot.begun);
        }
    }

    pub(super) fn failed(&mut self, slot: &Slot, kind: ErrorKind, detail: impl FnOnce() -> String) {
        self.workload.answered(&slot.op);
        self.recorder.error(kind, slot.start, detail);
        match self.until {
            // The server would refuse it again, for example because of a damaged block. The verdict
            // of --check counts the unread key.
            Until::Written { .. } if self.read_back.is_some() && kind == ErrorKind::Refused => {
                self.written += 1;
            }
            Until::Written { .. } => self.again.push_back(slot.op),
            Until::Elapsed { .. } => {}
        }
    }
}
