//! The report of a run: verdict, results, and environment.
//!
//! `loadgen/report.schema.json` describes each field of the JSON (`--json`). A test checks reports
//! of every kind against it. New versions may add fields, but do not remove any.

use crate::check::Verdict;
use crate::driver::{EndedEarly, Pace, RunSummary, WriteBacks};
use crate::environment::Environment;
use crate::probe::{Beside, Row, ServerProbe};
use crate::rate_table::Sweep;
use crate::schedule::Arrivals;
use crate::stats::{Errors, Percentiles, Recorder};
use crate::timeline::Second;
use crate::watch::Observations;
use crate::workload::{Action, Distribution, OpKind, Spec};
use hdrhistogram::Histogram;
use serde::Serialize;
use std::collections::BTreeMap;
use std::fmt::Write;

const SECOND_NS: u64 = 1_000_000_000;
/// An open loop is invalid if it sent less than this share of its schedule.
const SENT_SHARE_MIN: f64 = 0.99;
/// An open loop is invalid if a smaller share of its operations succeeded: the server did not
/// sustain the rate.
const SUCCESS_SHARE_MIN: f64 = 0.99;
/// A closed loop is invalid if a smaller share of its operations succeeded. The limit is lower
/// because an election takes a large part of a short run, and the results of the rest are still
/// right.
const CLOSED_SUCCESS_SHARE_MIN: f64 = 0.9;
/// A closed loop is invalid if no operation succeeded during this share of its window. It sends
/// nothing while it waits, so only the few requests in flight have a latency or an error from that
/// time.
const SILENT_SHARE_MAX: f64 = 0.1;
/// A shorter time without a success does not count, so that an election (a little over two seconds
/// at most) does not make a short run invalid.
const SILENT_NS_MIN: u64 = 2_500_000_000;
/// If the client thread used a larger share of its core, it may have limited the results.
const CLIENT_CPU_MAX: f64 = 0.9;
/// An open loop gets a warning if more than 1 in 100 requests were sent later than this, or later
/// than half of the 99th percentile.
const LATE_NS_MAX: u64 = 1_000_000;
/// If the load generator itself delayed a request for longer than this, the program was stopped,
/// swapped out, or on a machine that was paused. A busy processor delays a request only for a few
/// ms, which is a case for the warning.
const STALL_NS: u64 = 200_000_000;
/// The same is assumed for requests that were delayed for more than half of the 99th percentile, if
/// this half is longer than `OWN_LATE_NS_MIN` and there are at least `OWN_LATE_MIN` of them: in a
/// short run one pause of the machine determines that percentile.
const OWN_LATE_NS_MIN: u64 = 5_000_000;
const OWN_LATE_MIN: u64 = 10;
/// If a larger share of the requests was delayed like this, the delays determine the 99th
/// percentile, and the report is invalid. Otherwise they affect only higher percentiles, which is a
/// warning.
const STALLED_SHARE_MAX: f64 = 0.01;
/// If a larger share of the reads finds no key, the verdict has a warning. A miss is cheap.
const MISSED_SHARE_MAX: f64 = 0.1;
/// Follows a ratio that is better than the limit of the machine.
const MORE_THAN_ALL: &str = "; this is impossible: the machine was slower during the probe";

/// The settings of the run, as in the report.
#[derive(Clone, Debug, Serialize)]
pub struct Asked {
    /// `beachd`, `redis`, or `etcd`.
    pub target: String,
    /// The name of the workload.
    pub workload: String,
    /// Name, version, and hash.
    pub workload_id: String,
    /// The workload as it was run. Save it in a file to run it again with `--workload FILE`.
    pub workload_text: String,
    /// How keys were chosen.
    pub distribution: Distribution,
    /// Connections.
    pub clients: usize,
    /// Requests in flight on each.
    pub pipeline: usize,
    /// Open loop: operations per second.
    pub rate: Option<f64>,
    /// Open loop: how send times are spread.
    pub arrivals: Option<Arrivals>,
    /// Number of keys.
    pub keys: u64,
    /// Bytes in a key.
    pub key_size: usize,
    /// Bytes in a value, on average.
    pub value_size: usize,
    /// Seed of the operations.
    pub seed: u64,
    /// Whether all keys were written first.
    pub preload: bool,
    /// Seconds not measured.
    pub warmup_s: f64,
    /// Seconds measured.
    pub duration_s: f64,
}

/// The report of one run. `report.schema.json` describes its JSON form.
#[derive(Clone, Debug, Serialize)]
pub struct Report {
    schema: u32,
    valid: bool,
    reasons: Vec<String>,
    warnings: Vec<String>,
    /// The warnings that are part of the verdict. They change neither `valid` nor the exit code.
    #[serde(skip)]
    doubts: Vec<String>,
    #[serde(flatten)]
    asked: Asked,
    throughput_ops_s: f64,
    ops: BTreeMap<&'static str, Percentiles>,
    service: BTreeMap<&'static str, Percentiles>,
    not_found: u64,
    errors: Errors,
    first_error: Option<String>,
    timeline: Vec<Second>,
    measured_s: f64,
    ended_early: Option<EndedEarly>,
    pacing: Option<Percentiles>,
    sweep: Option<Sweep>,
    check: Option<Verdict>,
    sent_share: f64,
    max_lag_us: f64,
    client_cpu: f64,
    reconnects: u64,
    write_backs: Option<WriteBacks>,
    #[serde(flatten)]
    seen: Observations,
    probe: Option<Beside>,
    probe_left_out: Option<String>,
    probe_row: Option<Row>,
    of_echo: Option<f64>,
    of_ideal: Option<f64>,
    p50_over_probe: BTreeMap<&'static str, f64>,
    environment: Environment,
}

impl Report {
    /// Judges a finished run.
    #[must_use]
    pub fn new(asked: Asked, pace: Pace, recorder: &Recorder, summary: &RunSummary) -> Self {
        let reasons = reasons(pace, recorder, summary);
        let missed = missed_reads(&asked, recorder);
        let mut report = Self {
            schema: 1,
            valid: reasons.is_empty(),
            reasons,
            warnings: warnings(pace, recorder, summary),
            doubts: Vec::new(),
            asked,
            throughput_ops_s: recorder.throughput().round(),
            ops: percentiles(|kind| recorder.latencies(kind)),
            service: percentiles(|kind| recorder.service_times(kind)),
            not_found: recorder.not_found(),
            errors: *recorder.errors(),
            first_error: recorder.first_error().map(str::to_owned),
            timeline: recorder.timeline(),
            measured_s: (recorder.window_ns() as f64 / 1e6).round() / 1e3,
            ended_early: summary.ended_early,
            pacing: (!recorder.pacing_errors().is_empty())
                .then(|| Percentiles::of(recorder.pacing_errors())),
            sweep: summary.sweep.clone(),
            check: summary.check.clone(),
            sent_share: summary.sent_share(),
            max_lag_us: summary.max_lag_ns as f64 / 1e3,
            client_cpu: (summary.client_cpu * 1e3).round() / 1e3,
            reconnects: summary.reconnects,
            write_backs: Some(summary.write_backs)
                .filter(|writes| *writes != WriteBacks::default()),
            seen: summary.seen.clone(),
            probe: None,
            probe_left_out: Some("there was no probe".into()),
            probe_row: None,
            of_echo: None,
            of_ideal: None,
            p50_over_probe: BTreeMap::new(),
            environment: Environment::read(),
        };
        if summary.breaks > 0 && summary.unserved == 0 {
            report.doubt(format!("connections broke or were refused {} times", summary.breaks));
        }
        if let Some(missed) = missed {
            report.doubt(missed);
        }
        report
    }

    fn doubt(&mut self, warning: String) {
        self.warnings.push(warning.clone());
        self.doubts.push(warning);
    }

    /// Adds the result of the probe and compares the run with it; or adds the reason why there is
    /// no probe.
    pub fn set_probe(&mut self, probe: Result<Beside, String>) {
        let probe = match probe {
            Ok(probe) => probe,
            Err(why) => {
                self.probe_left_out = Some(why);
                return;
            }
        };
        self.probe_left_out = None;
        let thousandths = |ratio: f64| (ratio * 1e3).round() / 1e3;
        // An open loop sets its throughput, so comparing it with a limit means nothing. That of a
        // sweep's knee was measured.
        let knee = self.sweep.as_ref().and_then(|sweep| sweep.knee_ops_s);
        let is_found = self.asked.rate.is_none() || knee.is_some();
        let has_share = is_found && !self.moves_several();
        let share = |ceiling: &ServerProbe| {
            has_share.then(|| thousandths(self.throughput_ops_s / ceiling.ops_s.max(1.0)))
        };
        let elsewhere = self.seen.servers.iter().find_map(|server| {
            server.filesystem.as_ref().filter(|there| Some(*there) != probe.filesystem.as_ref())
        });
        if let Some(there) = elsewhere {
            self.warnings.push(format!(
                "the probe did not use the file system of the server ({there}): set --probe to a directory there"
            ));
        }
        let count = |reads: bool| -> u64 {
            let of_kind = |name: &str| ["get", "scan"].contains(&name) == reads;
            self.ops.iter().filter(|(name, _)| of_kind(name)).map(|(_, p)| p.count).sum()
        };
        // The ideal server only has puts, so reads are compared with the echo.
        let writes = count(true) * 9 <= count(false);
        self.of_echo = share(&probe.echo);
        self.of_ideal = if writes { share(&probe.ideal) } else { None };
        self.probe_row = Some(if writes { probe.ideal.row() } else { Row::Echo });
        let over = |kind: OpKind| {
            let op = self.ops.get(kind.name())?;
            let least = probe.p50_at_rate(kind)?;
            Some((kind.name(), thousandths(op.p50_us / least)))
        };
        self.p50_over_probe = OpKind::ALL.into_iter().filter_map(over).collect();
        self.probe = Some(probe);
        if self.beats_probe() {
            let warning = "the run beat the limit that the probe measured, probably because the \
                           machine was busy; repeat the run, or use --no-probe";
            self.doubt(warning.into());
        }
    }

    /// Whether the figure in [`Self::share_text`] is better than the limit of the machine.
    fn beats_probe(&self) -> bool {
        match self.of_ideal.or(self.of_echo) {
            Some(share) => share > 1.0,
            None => self.p50_over_probe.values().any(|times| *times < 1.0),
        }
    }

    /// Whether some operations handled several records each. They cannot be compared with the
    /// probe, whose operations handle one.
    fn moves_several(&self) -> bool {
        let mut several = OpKind::ALL.into_iter().filter(|kind| kind.moves_several());
        several.any(|kind| self.ops.contains_key(kind.name()))
    }

    /// Compares the results with the limits of the machine, in a sentence.
    #[must_use]
    pub fn share_text(&self) -> String {
        let doubt = if self.beats_probe() { MORE_THAN_ALL } else { "" };
        if let Some((share, row)) = self.of_ideal.or(self.of_echo).zip(self.probe_row) {
            let what = if self.sweep.is_some() { "the knee is at" } else { "this run reached" };
            let row = row.text();
            return format!(
                "{what} {share:.2} of this machine's highest throughput ({row}){doubt}"
            );
        }
        let over = self.p50_over_probe.iter();
        let over: Vec<String> = over.map(|(op, times)| format!("{op} {times:.1} times")).collect();
        if !over.is_empty() {
            let over = over.join(", ");
            return format!("p50: {over} this machine's lowest latency at this rate{doubt}");
        }
        let why = match (&self.probe_left_out, self.asked.rate) {
            (Some(why), _) => why.clone(),
            _ if self.ops.is_empty() => "no operation succeeded".into(),
            _ if self.moves_several() => "the probe has no scans or batches".into(),
            (None, Some(rate)) if self.sweep.is_none() => {
                format!("the probe did not reach {rate} op/s")
            }
            _ => "the server did not sustain any rate".into(),
        };
        format!("no comparison with this machine's limits: {why}")
    }

    /// Whether the results can be trusted.
    #[must_use]
    pub const fn valid(&self) -> bool {
        self.valid
    }

    /// Why it is not valid.
    #[must_use]
    pub fn reasons(&self) -> &[String] {
        &self.reasons
    }

    /// The verdict in words: one line, or one line for each reason why it is invalid. The last line
    /// also has the doubts.
    #[must_use]
    pub fn verdict(&self) -> Vec<String> {
        let mut lines: Vec<_> = self.reasons.iter().map(|why| format!("INVALID: {why}")).collect();
        let doubts = self.doubts.join("; ");
        match lines.last_mut() {
            None if doubts.is_empty() => lines.push("valid: the results can be trusted".into()),
            None => lines.push(format!("valid: but {doubts}")),
            Some(_) if doubts.is_empty() => {}
            Some(last) => *last += &format!("; also, {doubts}"),
        }
        lines
    }

    /// A title for the report.
    #[must_use]
    pub fn title(&self) -> String {
        format!("{}, workload {}", self.asked.target, self.asked.workload_id)
    }

    /// The settings of the run.
    #[must_use]
    pub const fn asked(&self) -> &Asked {
        &self.asked
    }

    /// The verdict of `--check`.
    #[must_use]
    pub const fn check(&self) -> Option<&Verdict> {
        self.check.as_ref()
    }

    /// The settings of the run, as text.
    #[must_use]
    pub fn asked_text(&self) -> String {
        let a = &self.asked;
        let loop_kind = match a.rate {
            Some(rate) => {
                let poisson = a.arrivals == Some(Arrivals::Poisson);
                let spread = if poisson { "Poisson arrivals, " } else { "" };
                format!("open loop, {rate} op/s, {spread}latency from the scheduled send time")
            }
            None => "closed loop".into(),
        };
        format!(
            "{} workload {}, {} clients x {} in flight, {loop_kind}\n\
             {} keys of {} B, values of {} B, {:?}, seed {}, {} s after {} s of warmup",
            a.target,
            a.workload_id,
            a.clients,
            a.pipeline,
            a.keys,
            a.key_size,
            a.value_size,
            a.distribution,
            a.seed,
            a.duration_s,
            a.warmup_s
        )
    }

    /// Problems that may affect some of the results, except for those in the verdict.
    #[must_use]
    pub fn warnings(&self) -> Vec<&str> {
        let others = self.warnings.iter().filter(|warning| !self.doubts.contains(warning));
        others.map(String::as_str).collect()
    }

    /// The seconds of the window.
    #[must_use]
    pub fn timeline(&self) -> &[Second] {
        &self.timeline
    }

    /// The results of `--sweep`.
    #[must_use]
    pub const fn sweep(&self) -> Option<&Sweep> {
        self.sweep.as_ref()
    }

    /// Observations of the servers.
    #[must_use]
    pub const fn seen(&self) -> &Observations {
        &self.seen
    }

    /// Successful operations with their latencies, by name.
    #[must_use]
    pub const fn ops(&self) -> &BTreeMap<&'static str, Percentiles> {
        &self.ops
    }

    /// All errors.
    #[must_use]
    pub const fn errors(&self) -> &Errors {
        &self.errors
    }

    /// Workload, servers, and environment, as text.
    #[must_use]
    pub fn origin(&self) -> String {
        let mut text = format!("{}\n", self.asked.workload_text);
        for server in &self.seen.servers {
            if let Some(command) = &server.command {
                let filesystem = server.filesystem.as_deref().unwrap_or("an unknown file system");
                text += &format!("server {}, on {filesystem}: {command}\n", server.endpoint);
            }
            if !server.settings.is_null() {
                text += &format!("settings of {}: {}\n", server.endpoint, server.settings);
            }
        }
        let environment = serde_json::to_string_pretty(&self.environment);
        text + &environment.expect("strings and numbers only")
    }

    /// Successful operations per second.
    #[must_use]
    pub const fn throughput(&self) -> f64 {
        self.throughput_ops_s
    }

    /// The full report as text.
    #[must_use]
    pub fn to_text(&self) -> String {
        let mut text = String::new();
        self.write_text(&mut text).expect("writing to memory");
        text
    }

    fn write_text(&self, out: &mut String) -> std::fmt::Result {
        if let Some(sweep) = &self.sweep {
            writeln!(out, "{sweep}")?;
        }
        writeln!(out, "{}", self.asked_text())?;
        writeln!(out, "throughput {:.0} op/s", self.throughput_ops_s)?;
        writeln!(out, "{}", self.share_text())?;
        writeln!(
            out,
            "{:<6}{:>12}{:>12}{:>12}{:>12}{:>12}{:>12}{:>12}",
            "us", "count", "p50", "p90", "p99", "p99.9", "p99.99", "max"
        )?;
        let served = self.service.iter().map(|(name, p)| (format!("{name}*"), p));
        for (name, p) in self.ops.iter().map(|(name, p)| (name.to_string(), p)).chain(served) {
            writeln!(
                out,
                "{name:<6}{:>12}{:>12.1}{:>12.1}{:>12.1}{:>12.1}{:>12.1}{:>12.1}",
                p.count, p.p50_us, p.p90_us, p.p99_us, p.p999_us, p.p9999_us, p.max_us
            )?;
        }
        if !self.service.is_empty() {
            writeln!(out, "* service time: latency from the actual send time")?;
        }
        if let Some(p) = &self.pacing {
            writeln!(
                out,
                "send delay p50 {:.1}, p99 {:.1}, max {:.1} us after the scheduled time",
                p.p50_us, p.p99_us, p.max_us
            )?;
        }
        if self.not_found > 0 {
            writeln!(out, "{} reads did not find their key", self.not_found)?;
        }
        let e = &self.errors;
        writeln!(
            out,
            "errors {}: busy {} deadline {} not_leader {} unknown {} conn {} proto {} refused {}",
            e.total(),
            e.busy,
            e.deadline,
            e.not_leader,
            e.unknown,
            e.conn,
            e.proto,
            e.refused
        )?;
        if let Some(first) = &self.first_error {
            writeln!(out, "first error: {first}")?;
        }
        if let Some(WriteBacks { by_session, plain, sent_again }) = self.write_backs {
            writeln!(
                out,
                "writes of read-modify-writes: {by_session} with a session ({sent_again} retries, each write applied once), \
                 {plain} without"
            )?;
        }
        if let Some(check) = &self.check {
            writeln!(out, "check: {check}")?;
            for violation in &check.first_violations {
                writeln!(out, "  {violation}")?;
            }
        }
        self.seen.write_text(out, &self.timeline)?;
        self.write_probe(out)?;
        let e = &self.environment;
        writeln!(
            out,
            "{} cores of {}, Linux {}, {}, commit {}",
            e.cores, e.cpu, e.kernel, e.filesystem, e.commit
        )?;
        for warning in self.warnings() {
            writeln!(out, "warning: {warning}")?;
        }
        for line in self.verdict() {
            writeln!(out, "{line}")?;
        }
        Ok(())
    }
}

impl Report {
    fn write_probe(&self, out: &mut String) -> std::fmt::Result {
        let Some(probe) = &self.probe else { return Ok(()) };
        let place = probe.filesystem.as_deref().unwrap_or("an unknown file system");
        writeln!(out, "limits of this machine, measured just before the run on {place}:")?;
        for row in [&probe.echo, &probe.ideal] {
            let name = row.row().text();
            let p50 = row.latency.p50_us;
            write!(out, "  {name:<36}{:>10.0} op/s  p50 {p50:>8.1} us", row.ops_s)?;
            if let Some(at_rate) = &row.at_rate {
                write!(out, ", at the rate of the run {:.1} us", at_rate.p50_us)?;
            }
            writeln!(out)?;
        }
        let name = "append + fdatasync";
        let sync = &probe.append_sync;
        writeln!(out, "  {name:<36}{:>10.0} /s    p50 {:>8.1} us", sync.ops_s, sync.latency.p50_us)
    }
}

/// Percentiles of all kinds of operations that the run had.
fn percentiles<'a>(
    of: impl Fn(OpKind) -> &'a Histogram<u64>,
) -> BTreeMap<&'static str, Percentiles> {
    let kinds = OpKind::ALL.into_iter().filter(|kind| !of(*kind).is_empty());
    kinds.map(|kind| (kind.name(), Percentiles::of(of(kind)))).collect()
}

/// The reasons why the results would be misleading.
pub(crate) fn reasons(pace: Pace, recorder: &Recorder, summary: &RunSummary) -> Vec<String> {
    let mut reasons = Vec::new();
    if recorder.successes() == 0 {
        reasons.push("no operation succeeded during the measurement".into());
    }
    if summary.unserved > 0 {
        reasons.push(format!(
            "{} connections were refused or never served, so the run measured fewer clients; \
             lower --clients, or raise the server's connection limit",
            summary.unserved
        ));
    }
    let busy = summary.client_cpu > CLIENT_CPU_MAX;
    let standstill = standstill(recorder, summary);
    if let Pace::Open { rate, .. } = pace
        && summary.sent_share() < SENT_SHARE_MIN
    {
        let why = if busy || standstill.is_some() {
            "the load generator was too slow"
        } else {
            "all clients were waiting for replies (use more --clients or --pipeline, or a lower --rate)"
        };
        reasons.push(format!(
            "fell behind the schedule of {rate} op/s: {:.1} % of the requests were sent before the end, up to {:.1} ms late; {why}",
            summary.sent_share() * 100.0,
            summary.max_lag_ns as f64 / 1e6
        ));
    }
    let successes = recorder.successes() as f64 / summary.scheduled.max(1) as f64;
    if summary.scheduled > 0 && successes < SUCCESS_SHARE_MIN {
        reasons.push(format!("{:.1} % of the scheduled requests succeeded", successes * 100.0));
    }
    // Even if there are few of them, and even if a signal ended the run: they would have the
    // highest latencies of all, and the percentiles do not contain them.
    if recorder.unsent() > 0 {
        reasons.push(format!(
            "scheduled requests that were never sent: {}; the latency percentiles do not include them",
            recorder.unsent()
        ));
    }
    let done = recorder.successes();
    let errors = recorder.errors().total();
    let successes = done as f64 / (done + errors).max(1) as f64;
    if pace == Pace::Closed && done > 0 && successes < CLOSED_SUCCESS_SHARE_MIN {
        reasons.push(format!("{:.1} % of the operations succeeded", successes * 100.0));
    }
    let silent_ns = silent_ns(pace, recorder);
    let window_ns = recorder.window_ns();
    if silent_ns >= SILENT_NS_MIN && silent_ns as f64 >= window_ns as f64 * SILENT_SHARE_MAX {
        reasons.push(format!(
            "{}: a closed loop sends nothing while it waits, so the latency percentiles do not show this time",
            silence(silent_ns, window_ns)
        ));
    }
    // Without a success, or after an outage, the report already has a reason.
    if summary.disconnected && done > 0 && summary.ended_early != Some(EndedEarly::Outage) {
        reasons.push("all connections were lost before the end of the run".into());
    }
    if let Some((late, by_ns)) = standstill {
        reasons.push(format!(
            "the load generator stood still: {late} of {} requests were sent more than {:.0} ms late, and their latencies include this delay",
            summary.scheduled,
            by_ns as f64 / 1e6
        ));
    }
    if busy {
        reasons.push(format!(
            "the load generator itself used {:.0} % of a core: it may limit the results, not the server",
            summary.client_cpu * 100.0
        ));
    }
    if summary.check.as_ref().is_some_and(|check| check.violations > 0) {
        reasons.push("the server returned wrong results (see check)".into());
    }
    if let Some(check) = summary.check.as_ref().filter(|c| c.read_back_keys < c.written_keys) {
        reasons.push(format!(
            "{} of {} written keys could not be read after the run: a lost write among them would not be noticed",
            check.written_keys - check.read_back_keys,
            check.written_keys
        ));
    }
    if summary.ended_early == Some(EndedEarly::Outage) {
        reasons.push(format!("the run ended early: {}", EndedEarly::Outage.text()));
    }
    reasons
}

/// Whether delays in the load generator determine the 99th percentile of an open loop, independent
/// of the server.
pub(crate) fn stood_still(recorder: &Recorder, summary: &RunSummary) -> bool {
    standstill(recorder, summary).is_some()
}

/// If so: how many requests the load generator delayed, and by more than how many nanoseconds.
fn standstill(recorder: &Recorder, summary: &RunSummary) -> Option<(u64, u64)> {
    let half_p99_ns = half_p99_ns(recorder).clamp(OWN_LATE_NS_MIN, STALL_NS);
    let most = summary.scheduled as f64 * STALLED_SHARE_MAX;
    [(half_p99_ns, OWN_LATE_MIN), (STALL_NS, 1)].into_iter().find_map(|(by_ns, least)| {
        let late = left_late(recorder, by_ns);
        (late >= least && late as f64 > most).then_some((late, by_ns))
    })
}

fn half_p99_ns(recorder: &Recorder) -> u64 {
    recorder.all_latencies().value_at_quantile(0.99) / 2
}

/// Number of requests that the load generator itself delayed by more than `ns`.
fn left_late(recorder: &Recorder, ns: u64) -> u64 {
    recorder.pacing_errors().count_between(ns, u64::MAX)
}

/// How long no operation succeeded in the window of a closed loop, in periods of a second or more.
/// If 1 in 100 operations takes that long, this does not count, because the latencies show it.
fn silent_ns(pace: Pace, recorder: &Recorder) -> u64 {
    let is_slow = recorder.all_latencies().value_at_quantile(0.99) >= SECOND_NS;
    if pace != Pace::Closed || is_slow { 0 } else { recorder.silent_ns() }
}

fn silence(silent_ns: u64, window_ns: u64) -> String {
    let [silent, window] = [silent_ns, window_ns].map(|ns| ns as f64 / 1e9);
    format!("nothing succeeded for {silent:.1} of {window:.1} s")
}

/// A warning if the keys that the workload reads are missing, or may be.
fn missed_reads(asked: &Asked, recorder: &Recorder) -> Option<String> {
    let spec: Spec = asked.workload_text.parse().ok()?;
    let percent = |actions: &[Action]| -> f64 {
        let shares = spec.shares.iter().filter(|(action, _)| actions.contains(action));
        shares.map(|(_, percent)| f64::from(*percent)).sum()
    };

    // Redis reports the failed condition of an update as a miss.
    let kinds = [OpKind::Get, OpKind::Scan, OpKind::Update];
    let reads: u64 = kinds.iter().map(|kind| recorder.latencies(*kind).len()).sum();
    let share = recorder.not_found() as f64 / reads.max(1) as f64;
    let all = percent(&[Action::Get, Action::GetMissing, Action::Scan, Action::Update]);
    let intended = percent(&[Action::GetMissing]) / all.max(1.0);
    if share > intended + MISSED_SHARE_MAX {
        let advice = match asked.preload {
            true => ", even after --preload; check whether keys are evicted or deleted",
            false => "; use --preload to write the keys first",
        };
        return Some(format!("{:.0} % of the reads found no key{advice}", share * 100.0));
    }

    // Only gets and updates prove that the keys exist. For example, a scan finds any later key.
    if spec.wants_preload() && !asked.preload && percent(&[Action::Get, Action::Update]) == 0.0 {
        return Some("the keys of this workload may be missing; use --preload to be sure".into());
    }
    None
}

fn warnings(pace: Pace, recorder: &Recorder, summary: &RunSummary) -> Vec<String> {
    let mut warnings = Vec::new();
    if let Some(why) = summary.ended_early {
        let measured = recorder.window_ns() as f64 / 1e9;
        warnings.push(format!("the run ended early ({}) after {measured:.1} s", why.text()));
    }
    let late_ns = recorder.pacing_errors().value_at_quantile(0.99);
    if late_ns > LATE_NS_MAX.min(half_p99_ns(recorder)) {
        warnings.push(format!(
            "1 % of the requests were sent more than {:.2} ms late because the load generator waited for a processor",
            late_ns as f64 / 1e6
        ));
    } else if left_late(recorder, STALL_NS) > 0 {
        warnings.push(format!(
            "{} requests were sent more than {} ms late because the load generator stood still; the highest latencies include this delay",
            left_late(recorder, STALL_NS),
            STALL_NS / 1_000_000
        ));
    }
    let silent_ns = silent_ns(pace, recorder);
    if silent_ns > 0 {
        warnings.push(silence(silent_ns, recorder.window_ns()));
    }
    let errors = recorder.errors().total();
    let done = recorder.successes();
    if errors * 1000 > done {
        warnings.push(format!("{errors} operations failed, {done} succeeded"));
    }
    warnings
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::files::{FileMode, FileProbe};
    use crate::html;
    use crate::ideal::SyncMode;
    use crate::stats::ErrorKind;
    use crate::workload::Mix;

    pub fn asked() -> Asked {
        Asked {
            target: "beachd".into(),
            workload: "put".into(),
            workload_id: Mix::Put.spec().id(),
            workload_text: Mix::Put.spec().to_string(),
            distribution: Distribution::Uniform,
            clients: 1,
            pipeline: 1,
            rate: None,
            arrivals: None,
            keys: 10,
            key_size: 16,
            value_size: 100,
            seed: 1,
            preload: false,
            warmup_s: 0.0,
            duration_s: 1.0,
        }
    }

    #[test]
    fn the_json_has_the_fields_of_the_contract() {
        let mut recorder = Recorder::default();
        recorder.set_window(0..2_000_000_000);
        for i in 0..1000 {
            recorder.success(OpKind::Put, i, i + 5_000, true);
        }
        let report = Report::new(asked(), Pace::Closed, &recorder, &RunSummary::default());
        let json = serde_json::to_value(&report).unwrap();
        assert_eq!(json["schema"], 1);
        assert_eq!(json["valid"], true);
        assert_eq!(json["throughput_ops_s"], 500.0);
        assert_eq!(json["ops"]["put"]["count"], 1000);
        for p in ["p50_us", "p90_us", "p99_us", "p999_us", "p9999_us", "max_us"] {
            let us = json["ops"]["put"][p].as_f64().unwrap();
            assert!((us - 5.0).abs() < 0.1, "{p} {us}");
        }
        for kind in ["busy", "deadline", "not_leader", "unknown", "conn", "proto"] {
            assert_eq!(json["errors"][kind], 0, "{kind}");
        }
        assert!(json["ops"].get("get").is_none());
        assert!(json["environment"]["kernel"].as_str().unwrap().contains('.'));
    }

    #[test]
    fn an_open_loop_that_fell_behind_is_invalid_and_says_why() {
        let mut recorder = Recorder::default();
        for _ in 0..990 {
            recorder.success(OpKind::Put, 0, 1, true);
        }
        let pace = Pace::Open { rate: 1000.0, arrivals: Arrivals::Constant };
        let summary = RunSummary { scheduled: 1000, sent: 900, ..RunSummary::default() };
        let report = Report::new(asked(), pace, &recorder, &summary);
        assert!(!report.valid());
        assert!(report.to_text().contains("INVALID: fell behind"), "{}", report.to_text());
        let full = RunSummary { sent: 1000, ..summary.clone() };
        assert!(Report::new(asked(), pace, &recorder, &full).valid());
        let failed = RunSummary { scheduled: 1001, sent: 1001, ..summary };
        let report = Report::new(asked(), pace, &recorder, &failed);
        let expected = "98.9 % of the scheduled requests succeeded";
        assert_eq!(report.reasons(), [expected], "all were sent");
    }

    #[test]
    fn run_whose_clients_were_refused_is_invalid() {
        let mut recorder = Recorder::default();
        (0..1000).for_each(|_| recorder.success(OpKind::Put, 0, 1, true));
        let summary =
            RunSummary { scheduled: 1000, sent: 1000, unserved: 60, ..Default::default() };
        for pace in [Pace::Closed, Pace::Open { rate: 1000.0, arrivals: Arrivals::Constant }] {
            let report = Report::new(asked(), pace, &recorder, &summary);
            assert!(report.reasons()[0].starts_with("60 connections were refused"));
        }
    }

    #[test]
    fn an_open_loop_with_one_request_that_was_never_sent_is_invalid() {
        let mut recorder = Recorder::default();
        (0..999).for_each(|_| recorder.success(OpKind::Put, 0, 1, true));
        recorder.never_sent(0);
        let pace = Pace::Open { rate: 1000.0, arrivals: Arrivals::Constant };
        let summary = RunSummary { scheduled: 1000, sent: 999, ..RunSummary::default() };
        let report = Report::new(asked(), pace, &recorder, &summary);
        let told = "scheduled requests that were never sent: 1; the latency percentiles do not include them";
        assert_eq!(report.reasons(), [told]);
        assert_eq!(report.errors().deadline, 1);
    }

    #[test]
    fn a_load_generator_that_stood_still_makes_the_run_invalid_when_the_p99_is_its_own() {
        let mut recorder = Recorder::default();
        for _ in 0..1000 {
            recorder.success(OpKind::Put, 0, 200_000, true);
            recorder.pacing_error(0, 50_000);
        }
        let pace = Pace::Open { rate: 1000.0, arrivals: Arrivals::Constant };
        let summary = RunSummary { scheduled: 1000, sent: 1000, ..RunSummary::default() };
        (0..5).for_each(|_| recorder.pacing_error(0, 2 * STALL_NS));
        let report = Report::new(asked(), pace, &recorder, &summary);
        assert!(report.valid() && report.warnings()[0].starts_with("5 requests were sent more"));
        (0..6).for_each(|_| recorder.pacing_error(0, 2 * STALL_NS));
        let report = Report::new(asked(), pace, &recorder, &summary);
        let told = "INVALID: the load generator stood still: 11 of 1000 requests";
        assert!(!report.valid() && report.to_text().contains(told), "{}", report.to_text());
    }

    #[test]
    fn a_load_generator_whose_lateness_is_most_of_the_p99_makes_the_run_invalid() {
        // One request of ten leaves late, and each is served in the same time.
        let judged_of = |requests: u64, late_us: u64, served_us: u64| {
            let mut recorder = Recorder::default();
            for i in 0..requests {
                let late_ns = if i % 10 == 0 { late_us * 1_000 } else { 0 };
                recorder.pacing_error(0, late_ns);
                recorder.success(OpKind::Put, 0, late_ns + served_us * 1_000, true);
            }
            let pace = Pace::Open { rate: 1000.0, arrivals: Arrivals::Constant };
            let scheduled = requests;
            let sent = requests;
            let summary = RunSummary { scheduled, sent, ..RunSummary::default() };
            let report = Report::new(asked(), pace, &recorder, &summary);
            (report.reasons().join("; "), report.warnings().join("; "))
        };
        let judged = |late_us, served_us| judged_of(1000, late_us, served_us);
        let (reasons, _) = judged(150_000, 6_000);
        let told =
            "the load generator stood still: 100 of 1000 requests were sent more than 78 ms late";
        assert!(reasons.starts_with(told), "{reasons}");
        // Delays by a busy processor, and delays shorter than those of the server, are only a
        // warning.
        for (late_us, served_us, told) in
            [(600, 300, "0.60"), (4_000, 500, "4."), (20_000, 100_000, "20.")]
        {
            let (reasons, warnings) = judged(late_us, served_us);
            assert_eq!(reasons, "", "{late_us} us late");
            let told = format!("1 % of the requests were sent more than {told}");
            assert!(warnings.starts_with(&told), "{warnings}");
        }
        assert_eq!(judged(50, 300), (String::new(), String::new()));
        assert_eq!(judged_of(90, 150_000, 6_000).0, "", "9 are too few to say so");
    }

    #[test]
    fn a_load_generator_that_ate_its_core_makes_the_run_invalid_and_says_so() {
        let mut recorder = Recorder::default();
        recorder.success(OpKind::Put, 0, 1, true);
        let judged = |client_cpu| {
            let summary = RunSummary { client_cpu, ..RunSummary::default() };
            Report::new(asked(), Pace::Closed, &recorder, &summary)
        };
        assert!(judged(0.85).valid());
        let report = judged(0.97);
        let told = "INVALID: the load generator itself used 97 % of a core";
        assert!(!report.valid() && report.to_text().contains(told), "{}", report.to_text());
    }

    #[test]
    fn a_closed_loop_of_many_errors_is_invalid_and_says_so() {
        let mut recorder = Recorder::default();
        (0..90).for_each(|_| recorder.success(OpKind::Put, 0, 1, true));
        for (errors, reasons) in [(10, vec![]), (1, vec!["89.1 % of the operations succeeded"])] {
            (0..errors).for_each(|_| recorder.error(ErrorKind::Busy, 0, String::new));
            let report = Report::new(asked(), Pace::Closed, &recorder, &RunSummary::default());
            assert_eq!(report.reasons(), reasons);
        }
    }

    #[test]
    fn a_closed_loop_that_hung_for_a_tenth_of_its_time_is_invalid_unless_it_is_that_slow() {
        let judged = |seconds: u64, served: u64, each_ns: u64| {
            let mut recorder = Recorder::default();
            recorder.set_window(0..seconds * SECOND_NS);
            for at in (0..served * SECOND_NS).step_by(each_ns as usize) {
                recorder.success(OpKind::Put, at, at + each_ns - 1, true);
            }
            let report = Report::new(asked(), Pace::Closed, &recorder, &RunSummary::default());
            (report.reasons().join("; "), report.warnings().join("; "))
        };
        let tenth = SECOND_NS / 10;
        let (reasons, warnings) = judged(60, 54, tenth);
        assert!(reasons.starts_with("nothing succeeded for 6.0 of 60.0 s"), "{reasons}");
        assert_eq!(warnings, "nothing succeeded for 6.0 of 60.0 s");
        let warned = "nothing succeeded for 5.0 of 60.0 s";
        assert_eq!(judged(60, 55, tenth), (String::new(), warned.into()));
        let election = "nothing succeeded for 1.0 of 4.0 s";
        assert_eq!(judged(4, 3, tenth), (String::new(), election.into()));
        let slow = judged(60, 60, 3 * SECOND_NS);
        assert_eq!(slow, (String::new(), String::new()), "each takes three seconds");
    }

    #[test]
    fn a_run_whose_servers_are_gone_at_its_end_is_invalid() {
        let mut recorder = Recorder::default();
        recorder.success(OpKind::Put, 0, 1, true);
        let gone = RunSummary { disconnected: true, ..RunSummary::default() };
        let report = Report::new(asked(), Pace::Closed, &recorder, &gone);
        let told = "all connections were lost before the end of the run";
        assert_eq!(report.reasons(), [told]);
    }

    /// A machine whose echo takes 10 us and whose ideal takes 100.
    fn probe(at_rate: bool) -> Beside {
        let latency = |us: u64| {
            let mut latencies = crate::latency::histogram();
            latencies.saturating_record(us * 1_000);
            Percentiles::of(&latencies)
        };
        let server = |sync, ops_s, us| ServerProbe {
            sync,
            nodes: 1,
            clients: 1,
            pipeline: 1,
            ops_s,
            latency: latency(us),
            at_rate: at_rate.then(|| latency(us)),
            client_cpu: 0.1,
        };
        let mode = FileMode::ZeroFilled;
        Beside {
            filesystem: None,
            append_sync: FileProbe { mode, bytes: 100, ops_s: 9_000.0, latency: latency(110) },
            echo: server(SyncMode::None, 100_000.0, 10),
            ideal: server(SyncMode::Inline, 50_000.0, 100),
        }
    }

    #[test]
    fn beside_every_result_stands_what_the_machine_can_do_at_all() {
        let mut recorder = Recorder::default();
        recorder.set_window(0..SECOND_NS);
        for start in (0..10_000).map(|i| i * 90_000) {
            recorder.success(OpKind::Put, start, start + 200_000, true);
        }
        let told = |rate, knee: Option<Option<f64>>, probe| {
            let sweep = |knee_ops_s| Sweep { top_ops_s: 1e4, knee_ops_s, steps: Vec::new() };
            let summary = RunSummary { sweep: knee.map(sweep), ..RunSummary::default() };
            let asked = Asked { rate, ..asked() };
            let mut report = Report::new(asked, Pace::Closed, &recorder, &summary);
            report.set_probe(probe);
            let line = report.share_text();
            let text = report.to_text();
            assert!(text.lines().any(|other| other == line), "{text}");
            let ending = if line.ends_with(MORE_THAN_ALL) { "--no-probe\n" } else { "trusted\n" };
            assert!(report.valid() && text.ends_with(ending), "{text}");
            assert!(html::page(&report, &recorder).contains(&format!("<p>{line}</p>")), "{line}");
            line
        };
        let share = "0.20 of this machine's highest throughput (inline: syncs, then replies)";
        let none = "no comparison with this machine's limits:";
        let rate = Some(1e4);
        assert_eq!(told(None, None, Ok(probe(false))), format!("this run reached {share}"));
        let knee = told(rate, Some(rate), Ok(probe(false)));
        assert_eq!(knee, format!("the knee is at {share}"));
        assert_eq!(
            told(rate, None, Ok(probe(true))),
            "p50: put 2.0 times this machine's lowest latency at this rate"
        );
        let too_fast = told(rate, None, Ok(probe(false)));
        assert_eq!(too_fast, format!("{none} the probe did not reach 10000 op/s"));
        let lost = told(rate, Some(None), Ok(probe(false)));
        assert_eq!(lost, format!("{none} the server did not sustain any rate"));
        assert_eq!(told(None, None, Err("why".into())), format!("{none} why"));
        // The machine had less time for the probe than for the run.
        let mut slow = probe(true);
        slow.ideal.ops_s = 4_000.0;
        slow.ideal.at_rate = Some(Percentiles { p50_us: 500.0, ..slow.ideal.latency });
        let more = told(None, None, Ok(slow.clone()));
        assert!(
            more.starts_with("this run reached 2.50") && more.ends_with(MORE_THAN_ALL),
            "{more}"
        );
        let less = told(rate, None, Ok(slow));
        assert!(less.starts_with("p50: put 0.4 times") && less.ends_with(MORE_THAN_ALL), "{less}");
    }

    #[test]
    fn a_median_is_held_against_what_its_operation_needs() {
        let probe = probe(true);
        for (kind, least) in [
            (OpKind::Get, Some(10.0)),
            (OpKind::Put, Some(100.0)),
            (OpKind::ReadModifyWrite, Some(110.0)),
            (OpKind::Scan, None),
            (OpKind::Batch, None),
        ] {
            assert_eq!(probe.p50_at_rate(kind), least, "{kind:?}");
        }
    }

    #[test]
    fn operations_that_move_several_records_are_held_against_nothing() {
        let told = |kinds: &[OpKind], rate: Option<f64>| {
            let mut recorder = Recorder::default();
            recorder.set_window(0..SECOND_NS);
            for kind in kinds {
                recorder.success(*kind, 0, 200_000, true);
            }
            let asked = Asked { rate, ..asked() };
            let mut report = Report::new(asked, Pace::Closed, &recorder, &RunSummary::default());
            report.set_probe(Ok(probe(rate.is_some())));
            report.share_text()
        };
        let none = "no comparison with this machine's limits: the probe has no scans or batches";
        for kind in [OpKind::Scan, OpKind::Batch] {
            for (kinds, rate) in
                [(&[kind][..], None), (&[kind], Some(1e4)), (&[kind, OpKind::Put], None)]
            {
                assert_eq!(told(kinds, rate), none, "{kinds:?} {rate:?}");
            }
            assert_eq!(
                told(&[kind, OpKind::Put], Some(1e4)),
                "p50: put 2.0 times this machine's lowest latency at this rate"
            );
        }
    }

    #[test]
    fn last_line_warns_of_missed_reads() {
        let last_line = |mix: Mix, preload, misses, client_cpu| {
            let mut recorder = Recorder::default();
            (0..100).for_each(|read| recorder.success(OpKind::Get, 0, 1, read >= misses));
            let asked = Asked { preload, workload_text: mix.spec().to_string(), ..asked() };
            let summary = RunSummary { client_cpu, ..RunSummary::default() };
            let report = Report::new(asked, Pace::Closed, &recorder, &summary);
            assert_eq!(report.valid(), client_cpu < 0.9, "misses do not change the exit code");
            report.to_text().lines().last().unwrap().to_owned()
        };
        for (client_cpu, begin) in [(0.1, "valid: "), (1.0, "INVALID: ")] {
            let line = last_line(Mix::Get, false, 100, client_cpu);
            assert!(line.starts_with(begin) && line.contains("use --preload"), "{line}");
        }
        assert!(last_line(Mix::B, false, 40, 0.1).contains("40 % of the reads found no key"));
        assert!(last_line(Mix::Get, true, 40, 0.1).contains("even after --preload"));
        assert!(last_line(Mix::A, false, 1, 0.1).ends_with("can be trusted"));
        assert!(last_line(Mix::C, false, 100, 0.1).contains("use --preload"));
        assert!(last_line(Mix::YcsbE, false, 0, 0.1).contains("use --preload"));
        assert!(last_line(Mix::C, true, 100, 0.1).ends_with("can be trusted"));
    }

    #[test]
    fn the_verdict_is_told_whatever_it_is() {
        let mut recorder = Recorder::default();
        for verdict in [
            "INVALID: no operation succeeded during the measurement",
            "valid: the results can be trusted",
        ] {
            let report = Report::new(asked(), Pace::Closed, &recorder, &RunSummary::default());
            assert_eq!(report.valid(), verdict.starts_with("valid"));
            assert_eq!(report.to_text().lines().last(), Some(verdict));
            let page = html::page(&report, &recorder);
            assert!(page.contains(&format!(">{verdict}</p>")), "{page}");
            recorder.success(OpKind::Put, 0, 1, true);
        }
    }
}
