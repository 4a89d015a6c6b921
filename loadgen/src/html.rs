//! The report as an HTML page with plots. It is a single file without scripts or external
//! resources.
//!
//! - The page is well-formed XML, so that a test can read the plots and compare them with the JSON.
//! - Every number of the JSON is a marked point in a plot, with the number in its tooltip
//!   ([`crate::plot`]).

use crate::node_stats::{Event, StageWindow, What};
use crate::plot::{
    self, Axis, COLORS, Line, Point, Span, escaped, latency_axis, linear_axis, log_us,
};
use crate::rate_table::Sweep;
use crate::report::Report;
use crate::stats::{Percentiles, Recorder};
use crate::timeline::Second;
use crate::workload::OpKind;
use std::fmt::Write;

/// Most points of a line while the remaining share of operations halves.
const TICKS_PER_HALF: u32 = 8;
const STYLE: &str = "\
:root{color-scheme:light dark}body{font:15px/1.45 system-ui,sans-serif;max-width:900px;margin:2em auto;padding:0 1em}\
h1{font-size:1.35em;margin:0 0 .1em}h2{font-size:1.05em;margin:2em 0 .2em}p{margin:.3em 0}.note{opacity:.7;font-size:13px}.lines{white-space:pre-line}\
pre{overflow-x:auto;font-size:12.5px;line-height:1.4}.wrap{white-space:pre-wrap;overflow-wrap:anywhere}table{border-collapse:collapse;margin:1em 0}\
td,th{padding:.2em 1.1em .2em 0;text-align:right;font-variant-numeric:tabular-nums}td:first-child,th:first-child{text-align:left}\
th{font-weight:500;opacity:.7;border-bottom:1px solid;border-color:color-mix(in srgb,currentColor 25%,transparent)}\
.big{font-size:1.6em;font-weight:600}.invalid{color:#d03030;font-weight:600}";

/// The value that a line of the timeline shows.
type Figure = fn(&Second) -> f64;
/// The same for the plot of stages.
type StageFigure = fn(&StageWindow) -> f64;
/// The same for the plot of a sweep.
type RateFigure = fn(&Percentiles) -> f64;

/// The whole page.
#[must_use]
pub fn page(report: &Report, recorder: &Recorder) -> String {
    let title = escaped(&report.title());
    let mut page = format!(
        "<!DOCTYPE html>\n<html xmlns=\"http://www.w3.org/1999/xhtml\" lang=\"en\"><head><meta charset=\"utf-8\" />\
         <meta name=\"viewport\" content=\"width=device-width\" /><title>{title}</title><style>{STYLE}{}</style></head><body>\n\
         <h1>{title}</h1>\n",
        plot::STYLE
    );
    let mut write = |line: std::fmt::Arguments<'_>| {
        page.write_fmt(line).expect("writing to memory");
    };
    write(format_args!("<p class=\"note lines\">{}</p>\n", escaped(&report.asked_text())));
    let class = if report.valid() { "note" } else { "invalid" };
    for line in report.verdict() {
        write(format_args!("<p class=\"{class}\">{}</p>\n", escaped(&line)));
    }
    for warning in report.warnings() {
        write(format_args!("<p>Warning: {}</p>\n", escaped(warning)));
    }
    write(format_args!("{}", figures(report)));
    if let Some(sweep) = report.sweep() {
        write(format_args!(
            "<h2>Latency by rate</h2>\n{}<p class=\"note\">The knee is the rate with the highest throughput / p99. \
             The rest of this page shows the run at that rate.</p>\n",
            rates(sweep)
        ));
    }
    write(format_args!("<h2>Latency by percentile</h2>\n{}", percentile_curve(recorder)));
    let seconds = report.timeline();
    write(format_args!("<h2>Throughput</h2>\n{}", throughput(seconds)));
    write(format_args!("<h2>Latency</h2>\n{}", latencies(seconds)));
    let seen = report.seen();
    if !seen.events.is_empty() {
        let plot = events(&seen.events, seconds.len());
        write(format_args!("<h2>Events on the servers</h2>\n{plot}"));
    }
    if let Some(server) = seen.busiest() {
        let node = server.node.unwrap_or_default();
        write(format_args!(
            "<h2>Request time by stage on node {node}</h2>\n{}\
             <p class=\"note\">A write passes through parse, queue, append, sync, commit, and apply. The stages of the log (append, sync, \
             commit) count once for each group of writes, and respond counts once for each turn of the event loop. total is the time from \
             the last byte of a request to its reply.</p>\n",
            stages(&server.stages)
        ));
    }
    write(format_args!("<h2>Full report</h2>\n<pre>{}</pre>\n", escaped(&report.to_text())));
    write(format_args!(
        "<h2>Workload and environment</h2>\n<pre class=\"wrap\">{}</pre>\n</body></html>\n",
        escaped(&report.origin())
    ));
    page
}

/// Throughput, its comparison with the machine's limits, and a table of percentiles.
fn figures(report: &Report) -> String {
    let mut html = format!(
        "<p><span class=\"big\">{:.0}</span> operations per second, {} errors</p>\n<p>{}</p>\n\
         <table><tr><th>latency, us</th><th>count</th><th>p50</th><th>p90</th><th>p99</th><th>p99.9</th><th>p99.99</th><th>max</th></tr>\n",
        report.throughput(),
        report.errors().total(),
        escaped(&report.share_text())
    );
    for (name, p) in report.ops() {
        let cells = [p.p50_us, p.p90_us, p.p99_us, p.p999_us, p.p9999_us, p.max_us];
        let cells: String = cells.iter().map(|us| format!("<td>{us:.1}</td>")).collect();
        html.push_str(&format!("<tr><td>{name}</td><td>{}</td>{cells}</tr>\n", p.count));
    }
    html + "</table>\n"
}

fn percentile_curve(recorder: &Recorder) -> String {
    let nines = |quantile: f64| -(1.0 - quantile).log10();
    let mut lines = Vec::new();
    for kind in OpKind::ALL {
        let histogram = recorder.latencies(kind);
        if histogram.is_empty() {
            continue;
        }
        // The largest of n values is drawn where 1 in n remains. Otherwise the line would not end.
        let end = (histogram.len() as f64).log10().max(nines(0.9999));
        let mut points: Vec<Point> = histogram
            .iter_quantiles(TICKS_PER_HALF)
            .map(|step| (nines(step.quantile_iterated_to()), step.value_iterated_to()))
            .filter(|(x, _)| *x < end)
            .map(|(x, ns)| Point { x, y: log_us(ns as f64 / 1e3), says: None })
            .collect();
        let p = Percentiles::of(histogram);
        for (x, name, us) in [
            (nines(0.5), "p50", p.p50_us),
            (nines(0.9), "p90", p.p90_us),
            (nines(0.99), "p99", p.p99_us),
            (nines(0.999), "p99.9", p.p999_us),
            (nines(0.9999), "p99.99", p.p9999_us),
            (end, "max", p.max_us),
        ] {
            let says = Some(format!("{} {name} {us} us", kind.name()));
            points.push(Point { x, y: log_us(us), says });
        }
        points.sort_by(|a, b| a.x.total_cmp(&b.x));
        lines.push(Line { name: kind.name().into(), color: COLORS[kind as usize], points });
    }
    let to = lines.iter().flat_map(|line| &line.points).map(|p| p.x).fold(3.0, f64::max);
    let names = ["0 %", "90 %", "99 %", "99.9 %", "99.99 %", "99.999 %", "99.9999 %", "99.99999 %"];
    let ticks = (0..).map(f64::from).zip(names.map(String::from)).filter(|(x, _)| *x <= to);
    let x = Axis { name: "percentile", from: 0.0, to, ticks: ticks.collect() };
    plot::lines(&x, &latencies_axis(&lines), &lines)
}

/// The rates that the server sustained.
fn rates(sweep: &Sweep) -> String {
    let kept = || sweep.steps.iter().filter(|step| step.valid);
    let figures: [(&str, RateFigure); 3] =
        [("p50", |l| l.p50_us), ("p99", |l| l.p99_us), ("p99.9", |l| l.p999_us)];
    let line = |((name, value), color): ((&str, RateFigure), _)| {
        let points = kept().map(|step| Point {
            x: step.rate,
            y: log_us(value(&step.latency)),
            says: Some(format!("{} op/s {name} {} us", step.rate, value(&step.latency))),
        });
        Line { name: name.into(), color, points: points.collect() }
    };
    let mut lines: Vec<Line> = figures.into_iter().zip(COLORS).map(line).collect();
    let y = latencies_axis(&lines);
    if let Some(knee) = sweep.knee_ops_s {
        let ends = [y.from, y.to].map(|y| Point { x: knee, y, says: None });
        lines.push(Line { name: "knee".into(), color: COLORS[5], points: ends.into() });
    }
    let most = kept().map(|step| step.rate).fold(1.0, f64::max);
    plot::lines(&linear_axis("operations per second", most), &y, &lines)
}

fn latencies_axis(lines: &[Line]) -> Axis {
    latency_axis("latency", lines.iter().flat_map(|line| &line.points).map(|p| p.y))
}

/// The middle of a second.
fn middle(second: &Second) -> f64 {
    second.second as f64 + 0.5
}

fn throughput(seconds: &[Second]) -> String {
    let line = |name: &str, color, value: fn(&Second) -> u64| {
        let points = seconds.iter().map(|s| Point {
            x: middle(s),
            y: value(s) as f64,
            says: Some(format!("{} s {} {name}", s.second, value(s))),
        });
        Line { name: name.into(), color, points: points.collect() }
    };
    let mut lines = vec![line("op/s", COLORS[0], |s| s.ops)];
    if seconds.iter().any(|s| s.errors > 0) {
        lines.push(line("errors/s", COLORS[5], |s| s.errors));
    }
    let most = lines.iter().flat_map(|line| &line.points).map(|p| p.y).fold(1.0, f64::max);
    plot::lines(
        &plot::seconds_axis(seconds.len()),
        &linear_axis("operations per second", most),
        &lines,
    )
}

fn latencies(seconds: &[Second]) -> String {
    let figures: [(&str, Figure); 3] =
        [("p50", |s| s.p50_us), ("p99", |s| s.p99_us), ("max", |s| s.max_us)];
    let lines: Vec<Line> = figures
        .into_iter()
        .zip(COLORS)
        .map(|((name, value), color)| {
            let points = seconds.iter().filter(|s| s.ops > 0).map(|s| Point {
                x: middle(s),
                y: log_us(value(s)),
                says: Some(format!("{} s {name} {} us", s.second, value(s))),
            });
            Line { name: name.into(), color, points: points.collect() }
        })
        .collect();
    plot::lines(&plot::seconds_axis(seconds.len()), &latencies_axis(&lines), &lines)
}

/// A row for each kind of event and node, below the seconds of the plots above.
fn events(events: &[Event], seconds: usize) -> String {
    let row = |event: &Event| match event.event {
        What::Leader => "new leader".into(),
        what => format!("{}, node {}", what.name(), event.node),
    };
    let mut spans: Vec<(What, Span)> = events
        .iter()
        .map(|event| {
            let from = event.second as f64;
            let says = format!("{} s node {} {}", event.second, event.node, event.text);
            let color = match event.event {
                What::Leader | What::Silence => COLORS[5],
                What::Stall | What::Busy => COLORS[1],
                What::Flush => COLORS[0],
                What::Compaction => COLORS[2],
            };
            (event.event, Span { row: row(event), color, ends: (from, from + 1.0), says })
        })
        .collect();
    spans.sort_by(|(a, x), (b, y)| (a, &x.row).cmp(&(b, &y.row)));
    let spans: Vec<Span> = spans.into_iter().map(|(_, span)| span).collect();
    plot::spans(&plot::seconds_axis(seconds), &spans)
}

/// A row for each stage that took any time.
fn stages(stages: &[StageWindow]) -> String {
    let stages: Vec<&StageWindow> = stages.iter().filter(|stage| stage.p99_us > 0.0).collect();
    let figures: [(&str, StageFigure); 3] =
        [("p50", |s| s.p50_us), ("mean", |s| s.mean_us), ("p99", |s| s.p99_us)];
    let lines = [0, 3, 1].map(|i| COLORS[i]).into_iter().zip(figures);
    let lines: Vec<Line> = lines
        .map(|(color, (name, value))| {
            let points = stages.iter().enumerate().map(|(row, s)| Point {
                x: log_us(value(s)),
                y: row as f64,
                says: Some(format!("{} {name} {} us", s.stage, value(s))),
            });
            Line { name: name.into(), color, points: points.collect() }
        })
        .collect();
    let names: Vec<&str> = stages.iter().map(|stage| stage.stage).collect();
    let x = latency_axis("time", lines.iter().flat_map(|line| &line.points).map(|p| p.x));
    plot::rows(&x, &names, &lines)
}
