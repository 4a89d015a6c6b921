//! `beach-loadgen compare A B`: separates real changes from noise.
//!
//! - Each side consists of several runs. The value of a side is the geometric mean of its runs; the
//!   change is the ratio of both sides.
//! - The confidence interval of a change is a percentile bootstrap: runs are resampled from each
//!   side. With few runs, a plain bootstrap gives intervals that are too narrow, for two reasons
//!   (Hesterberg, "What Teachers Should Know About the Bootstrap", 2015). First, it underestimates
//!   the noise. To correct this, each sample has one run fewer than the side. Second, it treats the
//!   noise as known. To correct this, each resampled change is multiplied by a random factor, the
//!   one that turns a normal distribution into Student's t. Without this factor, 1 in 9 comparisons
//!   of equal sides found a regression.
//! - All intervals of a comparison hold *together* with 95 % confidence (Bonferroni). So each
//!   interval is wider if there are more values.
//! - A change is real if its interval does not contain zero. Maxima are not compared, because a
//!   single event determines them.

use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};
use serde::Deserialize;
use serde::de::IgnoredAny;
use std::collections::BTreeMap;
use std::fmt;
use std::path::Path;

/// Runs of each side that a verdict needs.
pub const MIN_RUNS: usize = 5;
/// Confidence of all intervals together.
const CONFIDENCE: f64 = 0.95;
const RESAMPLES: usize = 10_000;
/// Percentiles, each with the number of operations that a run needs for it. A single event must not
/// determine the highest one.
const PERCENTILES: [(&str, &str, f64); 5] = [
    ("p50_us", "p50", 0.0),
    ("p90_us", "p90", 0.0),
    ("p99_us", "p99", 0.0),
    ("p999_us", "p99.9", 0.0),
    ("p9999_us", "p99.99", 100_000.0),
];

/// The fields of a JSON report that are used.
#[derive(Clone, Debug, Deserialize)]
pub struct Run {
    valid: bool,
    reasons: Vec<String>,
    target: String,
    workload_id: String,
    clients: usize,
    pipeline: usize,
    rate: Option<f64>,
    arrivals: Option<String>,
    keys: u64,
    key_size: usize,
    #[serde(default)]
    preload: bool,
    ended_early: Option<String>,
    check: Option<IgnoredAny>,
    servers: Option<Vec<IgnoredAny>>,
    throughput_ops_s: f64,
    ops: BTreeMap<String, BTreeMap<String, f64>>,
    #[serde(default)]
    errors: BTreeMap<String, u64>,
}

impl Run {
    /// Number of failures per 1,000 operations.
    fn errors(&self) -> f64 {
        let errors = self.errors.values().sum::<u64>() as f64;
        let done: f64 = self.ops.values().filter_map(|op| op.get("count")).sum();
        errors * 1e3 / (errors + done).max(1.0)
    }

    /// The settings that must be equal in all runs.
    fn asked(&self) -> [String; 7] {
        let arrivals = self.arrivals.as_deref().unwrap_or("constant");
        [
            format!("workload {}", self.workload_id),
            format!("{} clients x {} in flight", self.clients, self.pipeline),
            match self.rate {
                Some(rate) => format!("{rate} op/s with {arrivals} arrivals"),
                None => "closed loop".into(),
            },
            format!("{} keys of {} B", self.keys, self.key_size),
            if self.preload { "with preload" } else { "without preload" }.into(),
            if self.check.is_some() { "with --check" } else { "without --check" }.into(),
            match &self.servers {
                Some(servers) => format!("{} server(s)", servers.len()),
                None => "an unknown number of servers".into(),
            },
        ]
    }
}

const MAX_REPORTS_BYTES: u64 = 64 << 20;

/// Reads the runs of one side: a file with a report on each line.
pub fn read_runs(path: &Path) -> Result<Vec<Run>, String> {
    let fail = |e: &dyn fmt::Display| format!("{}: {e}", path.display());
    let text = crate::outputs::read_text(path, MAX_REPORTS_BYTES).map_err(|e| fail(&e))?;
    let mut runs = Vec::new();
    for (i, line) in text.lines().enumerate().filter(|(_, line)| !line.trim().is_empty()) {
        let run: Run = serde_json::from_str(line)
            .map_err(|e| fail(&format!("line {} is not a report of beach-loadgen: {e}", i + 1)))?;
        if !run.valid {
            let why = run.reasons.join("; ");
            return Err(fail(&format!("the run on line {} is INVALID: {why}", i + 1)));
        }
        if let Some(why) = &run.ended_early {
            return Err(fail(&format!("the run on line {} ended early ({why})", i + 1)));
        }
        runs.push(run);
    }
    if runs.is_empty() { Err(fail(&"the file has no runs")) } else { Ok(runs) }
}

/// The assessment of a change.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Verdict {
    /// The interval contains zero.
    WithinNoise,
    /// Higher throughput, or lower latency.
    Better,
    /// Lower throughput, or higher latency.
    Worse,
    /// A side has fewer runs than [`MIN_RUNS`].
    Unknown,
}

/// One value of both sides.
#[derive(Clone, Debug)]
pub struct Row {
    /// `throughput op/s`, `put p99 us`.
    pub name: String,
    /// Geometric means of both sides.
    pub means: [f64; 2],
    /// The change from the first to the second, 0.1 = 10 % more.
    pub change: f64,
    /// Its confidence interval.
    pub interval: (f64, f64),
    /// Its assessment.
    pub verdict: Verdict,
}

/// A finished comparison.
#[derive(Clone, Debug)]
pub struct Comparison {
    /// Runs of both sides.
    pub runs: [usize; 2],
    /// The settings of all runs.
    pub asked: String,
    targets: [String; 2],
    /// Confidence of each single interval.
    pub confidence: f64,
    /// The compared values.
    pub rows: Vec<Row>,
}

impl Comparison {
    /// Compares the runs of `a` with those of `b`. Refuses runs with different settings.
    pub fn new(a: &[Run], b: &[Run]) -> Result<Self, String> {
        let first = a.first().ok_or("the first side has no run")?;
        let second = b.first().ok_or("the second side has no run")?;
        for run in a.iter().chain(b) {
            let both =
                first.asked().into_iter().zip(run.asked()).filter(|(one, other)| one != other);
            let differs: Vec<String> =
                both.map(|(one, other)| format!("{one} / {other}")).collect();
            if !differs.is_empty() {
                return Err(format!("the runs have different settings: {}", differs.join(", ")));
            }
        }
        let mut figures = vec![("throughput op/s".to_owned(), [a, b].map(throughputs), true)];
        if a.iter().chain(b).any(|run| run.errors() > 0.0) {
            let errors = [a, b].map(|runs| runs.iter().map(Run::errors).collect());
            figures.push(("errors per 1000".to_owned(), errors, false));
        }
        for op in first.ops.keys() {
            for (field, name, least) in PERCENTILES {
                let figure = |run: &Run| {
                    let op = run.ops.get(op)?;
                    let enough = op.get("count").copied().unwrap_or_default() >= least;
                    op.get(field).copied().filter(|_| enough)
                };
                let of = |runs: &[Run]| runs.iter().filter_map(figure).collect();
                figures.push((format!("{op} {name} us"), [of(a), of(b)], false));
            }
        }
        let runs = [a.len(), b.len()];
        // A rare kind of operation may be missing in a run. It is then not compared.
        figures.retain(|(_, sides, _)| [sides[0].len(), sides[1].len()] == runs);
        let confidence = 1.0 - (1.0 - CONFIDENCE) / figures.len() as f64;
        let mut rng = Xoshiro256PlusPlus::seed_from_u64(1);
        let rows = figures
            .into_iter()
            .map(|(name, sides, more_is_better)| {
                row(name, &sides, more_is_better, confidence, &mut rng)
            })
            .collect();
        let targets = [first.target.clone(), second.target.clone()];
        Ok(Self { runs, asked: first.asked().join(", "), targets, confidence, rows })
    }

    /// Whether there were enough runs to judge.
    #[must_use]
    pub fn judged(&self) -> bool {
        self.runs.iter().all(|runs| *runs >= MIN_RUNS)
    }

    /// Values that became worse.
    pub fn regressions(&self) -> impl Iterator<Item = &Row> {
        self.rows.iter().filter(|row| row.verdict == Verdict::Worse)
    }
}

fn throughputs(runs: &[Run]) -> Vec<f64> {
    runs.iter().map(|run| run.throughput_ops_s).collect()
}

fn row(
    name: String,
    sides: &[Vec<f64>; 2],
    more_is_better: bool,
    confidence: f64,
    rng: &mut Xoshiro256PlusPlus,
) -> Row {
    // Reports round to 0.1, so smaller values count as 0.1.
    let logs =
        sides.each_ref().map(|side| side.iter().map(|x| x.max(0.1).ln()).collect::<Vec<_>>());
    let [a, b] = logs.each_ref().map(|side| mean(side.iter().copied()));
    let interval = bootstrap(&logs, confidence, rng);
    let verdict = if sides.iter().any(|side| side.len() < MIN_RUNS) {
        Verdict::Unknown
    } else if interval.0 <= 0.0 && interval.1 >= 0.0 {
        Verdict::WithinNoise
    } else if (interval.0 > 0.0) == more_is_better {
        Verdict::Better
    } else {
        Verdict::Worse
    };
    Row { name, means: [a.exp(), b.exp()], change: (b - a).exp_m1(), interval, verdict }
}

/// The confidence interval of the change between two sides, which are logarithms.
fn bootstrap(logs: &[Vec<f64>; 2], confidence: f64, rng: &mut Xoshiro256PlusPlus) -> (f64, f64) {
    let [a, b] = logs.each_ref().map(|side| mean(side.iter().copied()));
    // A chi-squared number is a sum of such numbers: minus the logarithm of a uniform number has
    // two degrees of freedom.
    let halves = ((logs[0].len() + logs[1].len() - 2) / 2).max(1);
    let draw = |side: &[f64], rng: &mut Xoshiro256PlusPlus| {
        let draws = (side.len() - 1).max(1);
        mean((0..draws).map(|_| side[rng.random_range(0..side.len())]))
    };
    let mut changes: Vec<f64> = (0..RESAMPLES)
        .map(|_| {
            let off = draw(&logs[1], rng) - draw(&logs[0], rng) - (b - a);
            let chi: f64 = (0..halves).map(|_| -(1.0 - rng.random::<f64>()).ln()).sum();
            b - a + off * (halves as f64 / chi).sqrt()
        })
        .collect();
    changes.sort_unstable_by(f64::total_cmp);
    let cut = ((1.0 - confidence) / 2.0 * RESAMPLES as f64) as usize;
    (changes[cut].exp_m1(), changes[RESAMPLES - 1 - cut].exp_m1())
}

fn mean(values: impl ExactSizeIterator<Item = f64>) -> f64 {
    let n = values.len() as f64;
    values.sum::<f64>() / n
}

impl fmt::Display for Comparison {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [(a, from), (b, to)] = [0, 1].map(|i| (self.runs[i], &self.targets[i]));
        writeln!(f, "{}\nA: {a} runs of {from}, B: {b} runs of {to}", self.asked)?;
        let interval = format!("{:.1} % interval", self.confidence * 100.0);
        writeln!(f, "{:<18}{:>12}{:>12}{:>10}{interval:>22}", "", "A", "B", "change")?;
        for row in &self.rows {
            let [a, b] = row.means;
            let low = row.interval.0 * 100.0;
            let high = row.interval.1 * 100.0;
            let change = format!("{:+.1} %", row.change * 100.0);
            write!(f, "{:<18}{a:>12.1}{b:>12.1}{change:>10}", row.name)?;
            if row.verdict != Verdict::Unknown {
                let verdict = match row.verdict {
                    Verdict::Better => "better",
                    Verdict::Worse => "WORSE",
                    Verdict::WithinNoise | Verdict::Unknown => "within noise",
                };
                write!(f, "{:>22}  {verdict}", format!("{low:+.1} … {high:+.1} %"))?;
            }
            writeln!(f)?;
        }
        let worse: Vec<&str> = self.regressions().map(|row| row.name.as_str()).collect();
        if !self.judged() {
            writeln!(f, "no verdict: each side needs at least {MIN_RUNS} runs")
        } else if worse.is_empty() {
            writeln!(f, "no regression")
        } else {
            writeln!(f, "REGRESSION: {}", worse.join(", "))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs whose figures are `scale` times (throughput, p50, p99) with some noise.
    fn runs(n: usize, noise: f64, scale: [f64; 3], rng: &mut Xoshiro256PlusPlus) -> Vec<Run> {
        let mut figure = |base: f64, scale: f64| {
            // Nearly normal: a sum of uniform numbers.
            let normal = (0..12).map(|_| rng.random::<f64>()).sum::<f64>() - 6.0;
            base * scale * (normal * noise).exp()
        };
        (0..n)
            .map(|_| Run {
                valid: true,
                reasons: Vec::new(),
                target: "beachd".into(),
                workload_id: "put/1/0".into(),
                clients: 1,
                pipeline: 1,
                rate: None,
                arrivals: None,
                keys: 1,
                key_size: 16,
                preload: false,
                ended_early: None,
                check: None,
                servers: None,
                errors: BTreeMap::new(),
                throughput_ops_s: figure(50_000.0, scale[0]),
                ops: BTreeMap::from([(
                    "put".to_owned(),
                    BTreeMap::from([
                        ("p50_us".to_owned(), figure(300.0, scale[1])),
                        ("p90_us".to_owned(), figure(500.0, 1.0)),
                        ("p99_us".to_owned(), figure(900.0, scale[2])),
                        ("p999_us".to_owned(), figure(4_000.0, 1.0)),
                    ]),
                )]),
            })
            .collect()
    }

    #[test]
    fn noise_alone_is_rarely_called_a_regression() {
        let mut rng = Xoshiro256PlusPlus::seed_from_u64(5);
        let mut wrong = 0;
        for _ in 0..150 {
            let [a, b] = [(); 2].map(|()| runs(5, 0.05, [1.0; 3], &mut rng));
            wrong += usize::from(Comparison::new(&a, &b).unwrap().regressions().count() > 0);
        }
        // One in 40 is expected: half of the 5 % that an interval may miss.
        assert!(wrong <= 8, "{wrong} of 150");
    }

    #[test]
    fn planted_regressions_are_found_and_named() {
        let mut rng = Xoshiro256PlusPlus::seed_from_u64(6);
        let mut found = 0;
        for _ in 0..50 {
            let a = runs(5, 0.02, [1.0; 3], &mut rng);
            let b = runs(5, 0.02, [0.85, 0.8, 1.2], &mut rng);
            let comparison = Comparison::new(&a, &b).unwrap();
            let worse: Vec<&str> = comparison.regressions().map(|row| row.name.as_str()).collect();
            found += usize::from(worse == ["throughput op/s", "put p99 us"]);
            assert_eq!(comparison.rows[1].verdict, Verdict::Better, "{comparison}");
        }
        assert!(found >= 45, "{found} of 50");
    }

    #[test]
    fn errors_that_come_are_a_regression_and_without_any_there_is_no_row() {
        let mut rng = Xoshiro256PlusPlus::seed_from_u64(9);
        let a = runs(5, 0.02, [1.0; 3], &mut rng);
        let mut b = a.clone();
        let named = |comparison: &Comparison| comparison.rows[1].name == "errors per 1000";
        assert!(!named(&Comparison::new(&a, &b).unwrap()));
        for (i, run) in b.iter_mut().enumerate() {
            run.ops.get_mut("put").unwrap().insert("count".into(), 9_950.0);
            run.errors = BTreeMap::from([("busy".to_owned(), 50 + i as u64)]);
        }
        let comparison = Comparison::new(&a, &b).unwrap();
        assert!(named(&comparison), "{comparison}");
        assert_eq!(comparison.rows[1].verdict, Verdict::Worse, "{comparison}");
        assert!((comparison.rows[1].means[1] - 5.2).abs() < 0.1, "{comparison}");
    }

    #[test]
    fn few_runs_have_no_verdict_and_other_questions_no_comparison() {
        let mut rng = Xoshiro256PlusPlus::seed_from_u64(7);
        let a = runs(4, 0.01, [1.0; 3], &mut rng);
        let mut b = runs(5, 0.01, [0.1; 3], &mut rng);
        let comparison = Comparison::new(&a, &b).unwrap();
        assert!(!comparison.judged() && comparison.regressions().count() == 0);
        assert!(comparison.to_string().contains("no verdict"), "{comparison}");
        b[4].clients = 64;
        let error = Comparison::new(&a, &b).unwrap_err();
        assert!(error.contains("1 clients") && error.contains("64 clients"), "{error}");
    }

    #[test]
    fn the_highest_percentile_is_judged_where_there_are_operations_enough() {
        let mut rng = Xoshiro256PlusPlus::seed_from_u64(8);
        for (count, judged) in [(99_999.0, false), (100_000.0, true)] {
            let mut side = runs(5, 0.01, [1.0; 3], &mut rng);
            for run in &mut side {
                let put = run.ops.get_mut("put").unwrap();
                put.extend([("count".to_owned(), count), ("p9999_us".to_owned(), 9_000.0)]);
            }
            let rows = Comparison::new(&side, &side).unwrap().rows;
            assert_eq!(rows.iter().any(|row| row.name == "put p99.99 us"), judged);
        }
    }
}
