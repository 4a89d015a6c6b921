//! The short form of a report, for a terminal. Unlike the full text and the JSON, its format may
//! change.

use crate::report::Report;
use crate::stats::{Percentiles, Recorder};
use hdrhistogram::Histogram;

const MAX_LINES: usize = 10;
const MAX_BARS: usize = 5;
/// Columns of the longest bar.
const BAR_WIDTH: f64 = 40.0;

/// At most ten lines. The last one is the verdict.
#[must_use]
pub fn summary(report: &Report, recorder: &Recorder) -> String {
    let latencies = recorder.all_latencies();
    let mut lines = vec![title(report, recorder), totals(report, &latencies)];

    let mut notes = Vec::new();
    notes.extend(report.check().map(|check| format!("check: {check}")));
    notes.extend(recorder.first_error().map(|error| format!("first error: {error}")));
    let warnings = report.warnings();
    if !warnings.is_empty() {
        notes.push(format!("warning: {}", warnings.join("; ")));
    }
    notes.push(report.verdict().join("; "));

    // The kinds of operations get their own lines only if a useful histogram still fits.
    let kinds = report.ops().len();
    if kinds > 1 && lines.len() + kinds + (MAX_BARS - 1) + notes.len() <= MAX_LINES {
        for (name, of_kind) in report.ops() {
            let share = 100.0 * of_kind.count as f64 / latencies.len() as f64;
            lines.push(format!("{:>14}   {}", format!("{share:.0} % {name}"), figures(of_kind)));
        }
    }
    let room = MAX_LINES - lines.len() - notes.len();
    lines.extend(bars(&latencies, room.min(MAX_BARS)));
    lines.extend(notes);
    lines.join("\n") + "\n"
}

fn title(report: &Report, recorder: &Recorder) -> String {
    let asked = report.asked();
    let mut clients = counted(asked.clients as u64, "client");
    if asked.pipeline > 1 {
        clients += &format!(" with {} in flight", asked.pipeline);
    }
    let pace = match asked.rate {
        Some(rate) => format!("open loop at {rate} op/s"),
        None => "closed loop".into(),
    };
    let measured = duration(recorder.window_ns() as f64 / 1e3);
    format!("{}, workload {}, {clients}, {pace}, {measured}", asked.target, asked.workload)
}

fn totals(report: &Report, latencies: &Histogram<u64>) -> String {
    let rate = grouped(report.throughput() as u64);
    let errors = counted(report.errors().total(), "error");
    if latencies.is_empty() {
        return format!("{rate:>9} op/s   {errors}");
    }
    format!("{rate:>9} op/s   {}   {errors}", figures(&Percentiles::of(latencies)))
}

fn figures(latency: &Percentiles) -> String {
    let [p50, p99, max] = [latency.p50_us, latency.p99_us, latency.max_us].map(duration);
    format!("p50 {p50:>7}   p99 {p99:>7}   max {max:>7}")
}

/// A histogram of at most `rows` lines, in which every operation counts once.
fn bars(latencies: &Histogram<u64>, rows: usize) -> Vec<String> {
    if latencies.is_empty() {
        return Vec::new();
    }

    let bounds = bounds(latencies, rows - 1);
    let mut buckets = Vec::new();
    let mut below = 0;
    for &bound in &bounds {
        let up_to = latencies.count_between(0, bound);
        buckets.push(('≤', bound, up_to - below));
        below = up_to;
    }
    buckets.push(('>', bounds[bounds.len() - 1], latencies.len() - below));

    let largest = buckets.iter().map(|(.., count)| *count).max().unwrap_or(1) as f64;
    let line = |(sign, bound, count): (char, u64, u64)| {
        let label = format!("{sign} {}", duration(bound as f64 / 1e3));
        let share = 100.0 * count as f64 / latencies.len() as f64;
        let bar = "■".repeat((BAR_WIDTH * count as f64 / largest).round() as usize);
        format!("{label:>14}   {share:5.1} % {bar}").trim_end().to_owned()
    };
    buckets.into_iter().map(line).collect()
}

/// At most `most` round latencies in ns (1, 2, 5, 10, …), from about p5 to about p99.
fn bounds(latencies: &Histogram<u64>, most: usize) -> Vec<u64> {
    debug_assert!(most >= 2);
    let round = (3..12).flat_map(|power| [1, 2, 5].map(|digit| digit * 10_u64.pow(power)));
    let round: Vec<u64> = round.collect();
    let [first, last] = [0.05, 0.99]
        .map(|quantile| latencies.value_at_quantile(quantile))
        .map(|ns| round.partition_point(|bound| *bound < ns));

    // The open last bucket can hold p99, so the highest bound is the first to be omitted.
    let steps = (last - first).saturating_sub(1).div_ceil(most - 1).max(1);
    round[first..=last].iter().copied().step_by(steps).take(most).collect()
}

/// At most three significant digits, with a unit.
fn duration(us: f64) -> String {
    let (value, unit) = match us {
        ..999.5 => (us, "µs"),
        ..999_500.0 => (us / 1e3, "ms"),
        _ => (us / 1e6, "s"),
    };
    let scale = match value {
        ..10.0 => 100.0,
        ..100.0 => 10.0,
        _ => 1.0,
    };
    format!("{} {unit}", (value * scale).round() / scale)
}

/// A number with commas between its thousands.
fn grouped(number: u64) -> String {
    match number / 1000 {
        0 => number.to_string(),
        thousands => format!("{},{:03}", grouped(thousands), number % 1000),
    }
}

fn counted(number: u64, noun: &str) -> String {
    let plural = if number == 1 { "" } else { "s" };
    format!("{} {noun}{plural}", grouped(number))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::History;
    use crate::check::judge::judge;
    use crate::driver::{EndedEarly, Pace, RunSummary};
    use crate::report::tests::asked;
    use crate::stats::ErrorKind;
    use crate::workload::OpKind;

    fn text(recorder: &Recorder, run: &RunSummary) -> String {
        summary(&Report::new(asked(), Pace::Closed, recorder, run), recorder)
    }

    #[test]
    fn summary_has_the_rate_the_percentiles_and_a_histogram() {
        let mut recorder = Recorder::default();
        recorder.set_window(0..1_000_000_000);
        for (kind, count, us) in [(OpKind::Get, 500, 400), (OpKind::Put, 1500, 1500)] {
            (0..count).for_each(|_| recorder.success(kind, 0, us * 1000, true));
        }
        let expected = "\
beachd, workload put, 1 client, closed loop, 1 s
    2,000 op/s   p50  1.5 ms   p99  1.5 ms   max  1.5 ms   0 errors
      25 % get   p50  400 µs   p99  400 µs   max  400 µs
      75 % put   p50  1.5 ms   p99  1.5 ms   max  1.5 ms
      ≤ 500 µs    25.0 % ■■■■■■■■■■■■■
        ≤ 1 ms     0.0 %
        ≤ 2 ms    75.0 % ■■■■■■■■■■■■■■■■■■■■■■■■■■■■■■■■■■■■■■■■
        > 2 ms     0.0 %
valid: the results can be trusted
";
        assert_eq!(text(&recorder, &RunSummary::default()), expected);
    }

    #[test]
    fn summary_fits_with_any_operations_and_problems() {
        let troubled = RunSummary {
            ended_early: Some(EndedEarly::Interrupted),
            client_cpu: 1.0,
            disconnected: true,
            check: Some(judge(&mut History::new(1, 1 << 20))),
            ..RunSummary::default()
        };
        for kinds in 0..=OpKind::ALL.len() {
            let mut recorder = Recorder::default();
            for kind in &OpKind::ALL[..kinds] {
                (0..40).for_each(|power| recorder.success(*kind, 0, 1 << power, true));
            }
            assert!(text(&recorder, &RunSummary::default()).lines().count() <= 10);

            recorder.error(ErrorKind::Busy, 0, || "full".into());
            let text = text(&recorder, &troubled);
            assert!(text.lines().count() <= 10, "{text}");
            for part in ["1 error\n", "check: ", "Busy: full", "interrupted", "\nINVALID: "] {
                assert!(text.contains(part), "{part}: {text}");
            }
        }
    }

    #[test]
    fn units_are_readable() {
        let durations = [7.25, 999.7, 12_345.0, 2e6].map(duration);
        assert_eq!(durations, ["7.25 µs", "1 ms", "12.3 ms", "2 s"]);
        assert_eq!([999, 1_002_030].map(grouped), ["999", "1,002,030"]);
    }
}
