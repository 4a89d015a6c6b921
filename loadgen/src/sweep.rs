//! `--sweep`: runs the same workload at increasing rates, to find the rate at which latency begins
//! to rise.
//!
//! - The rates are 1 to 11 tenths of the throughput of a closed loop, or of `--rate`. The sweep
//!   ends with the first rate that the server cannot sustain, because queues only grow at higher
//!   rates.
//! - The *knee* is the rate with the highest throughput ÷ p99. This is Kleinrock's power ("Power
//!   and Deterministic Rules of Thumb for Probabilistic Problems in Computer Communications",
//!   1979), with p99 instead of the mean latency. Above the knee, latency grows faster than
//!   throughput; below it, throughput grows faster. It needs no parameter.
//! - If the load generator itself stood still, the run says nothing about the server and is
//!   repeated.
//! - The report describes the run at the knee, and also contains the sweep.

use crate::driver::{Pace, RunSummary};
use crate::rate_table::{Step, Sweep};
use crate::report;
use crate::schedule::Arrivals;
use crate::stats::{Percentiles, Recorder};
use crate::status;

/// The highest rate, in tenths of the top.
const STEPS: u32 = 11;
/// How often a run is repeated because the load generator stood still.
const REPEATS_MAX: u32 = 2;

/// Settings of a sweep.
#[derive(Clone, Debug)]
pub struct SweepOptions {
    /// The reference rate, in operations per second; `None`: the throughput of a closed loop.
    pub top: Option<f64>,
    /// How operations are spread over time.
    pub arrivals: Arrivals,
    /// Whether to print each rate to stderr.
    pub progress: bool,
}

/// Runs the sweep; `drive` does one run. Returns the run at the knee, with the sweep in its
/// summary. If the server could not sustain any rate, it returns the first run.
pub fn run(
    options: &SweepOptions,
    mut drive: impl FnMut(Pace) -> Result<(Recorder, RunSummary), String>,
) -> Result<(Pace, Recorder, RunSummary), String> {
    let top = match options.top {
        Some(rate) => rate,
        None => {
            options.say("measuring the throughput of a closed loop");
            drive(Pace::Closed)?.0.throughput()
        }
    };
    let mut sweep = Sweep { top_ops_s: top.round(), knee_ops_s: None, steps: Vec::new() };
    let mut best: Option<(f64, Pace, Recorder, RunSummary)> = None;
    let mut ended_early = None;
    for tenths in 1..=STEPS {
        let rate = (top * f64::from(tenths) / 10.0).round().max(1.0);
        options.say(&format!("{rate} op/s, step {tenths} of {STEPS}"));
        let pace = Pace::Open { rate, arrivals: options.arrivals };
        let (measured, summary) = drive_undisturbed(pace, &mut drive)?;
        ended_early = summary.ended_early;
        if ended_early.is_some() && best.is_some() {
            break; // an incomplete run does not count as a step
        }
        let step = Step::new(rate, pace, &measured, &summary);
        let valid = step.valid;
        let power = if step.valid { step.power() } else { 0.0 };
        sweep.steps.push(step);
        if best.as_ref().is_none_or(|(most, ..)| *most < power) {
            sweep.knee_ops_s = (valid && ended_early.is_none()).then_some(rate);
            best = Some((power, pace, measured, summary));
        }
        if !valid || ended_early.is_some() {
            break;
        }
    }
    let (_, pace, recorder, mut summary) = best.expect("there is a first step");
    summary.ended_early = ended_early;
    summary.sweep = Some(sweep);
    Ok((pace, recorder, summary))
}

/// Does one run, and repeats it if the load generator stood still.
fn drive_undisturbed(
    pace: Pace,
    mut drive: impl FnMut(Pace) -> Result<(Recorder, RunSummary), String>,
) -> Result<(Recorder, RunSummary), String> {
    let mut repeats = 0;
    loop {
        let (measured, summary) = drive(pace)?;
        let is_disturbed =
            summary.ended_early.is_none() && report::stood_still(&measured, &summary);
        if !is_disturbed || repeats == REPEATS_MAX {
            return Ok((measured, summary));
        }
        repeats += 1;
    }
}

impl SweepOptions {
    fn say(&self, what: &str) {
        if self.progress {
            status::say(format_args!("sweep: {what}"));
        }
    }
}

impl Step {
    fn new(rate: f64, pace: Pace, recorder: &Recorder, summary: &RunSummary) -> Self {
        let reasons = report::reasons(pace, recorder, summary);
        Self {
            rate,
            throughput_ops_s: recorder.throughput().round(),
            valid: reasons.is_empty(),
            reasons,
            latency: Percentiles::of(&recorder.all_latencies()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workload::OpKind;

    #[test]
    fn a_rate_is_run_again_when_the_load_generator_stood_still() {
        let options =
            SweepOptions { top: Some(10.0), arrivals: Arrivals::Constant, progress: false };
        let mut rates = Vec::new();
        let swept = run(&options, |pace| {
            let Pace::Open { rate, .. } = pace else { panic!("{pace:?}") };
            rates.push(rate);
            // The second run leaves late, and from 4 op/s on the server is too slow.
            let late_ns = if rates.len() == 2 { 500_000_000 } else { 1_000 };
            let mut recorder = Recorder::default();
            recorder.pacing_error(0, late_ns);
            recorder.success(OpKind::Put, 0, late_ns + 1_000_000, true);
            let sent = u64::from(rate < 4.0);
            Ok((recorder, RunSummary { scheduled: 1, sent, ..RunSummary::default() }))
        });
        let steps = swept.unwrap().2.sweep.unwrap().steps;
        assert_eq!(rates, [1.0, 2.0, 2.0, 3.0, 4.0]);
        let kept: Vec<(f64, bool)> = steps.iter().map(|step| (step.rate, step.valid)).collect();
        assert_eq!(kept, [(1.0, true), (2.0, true), (3.0, true), (4.0, false)]);
    }
}
