use super::*;
use std::collections::BTreeSet;
use std::fmt::Write;
use std::path::PathBuf;

const HEAD: &str = "\
# Metrics

A node serves these metrics at `/metrics` on the HTTP port (`beachd --http`) and on the client port, in the text format of
Prometheus. A dashboard and alerts are in `scripts/deploy/`. etcd's own alert rules read the metrics with etcd's names.

**This page is generated from `src/server/observation/metrics/table.rs`.** Change that file, then run
`BEACH_BLESS=1 cargo test -p beachdb-server --lib metrics`.

Counters start at 0 when the process starts. Histograms have `_bucket`, `_sum`, and `_count`, and buckets from 10 µs to 10 s.
Labels are bounded by the numbers of members, levels, opcodes, methods, and error codes.
";

/// `proto-spec/metrics.md`.
fn page() -> String {
    let mut out = HEAD.to_owned();
    let mut group = "";
    for info in TABLE {
        if info.group != group {
            group = info.group;
            write!(
                out,
                "\n## {group}\n\n| name | type | unit | labels | meaning |\n|---|---|---|---|---|\n"
            )
            .expect("a String takes everything");
        }
        let name = info.full_name();
        let kind = info.kind.as_str();
        let unit = info.unit();
        let labels: Vec<String> = info.labels.iter().map(|label| format!("`{label}`")).collect();
        writeln!(out, "| `{name}` | {kind} | {unit} | {} | {} |", labels.join(", "), info.help)
            .expect("a String takes everything");
    }
    out
}

impl Info {
    /// The name as `/metrics` shows it.
    fn full_name(&self) -> String {
        let suffix = if matches!(self.kind, MetricType::Counter) { "_total" } else { "" };
        format!("{}{suffix}", self.name)
    }

    /// The unit with which its name ends. It is empty for a plain count.
    fn unit(&self) -> &'static str {
        let units = ["bytes_per_second", "seconds", "bytes", "ratio"];
        units.into_iter().find(|unit| self.name.ends_with(unit)).unwrap_or_default()
    }
}

/// A file of the repository.
fn path(name: &str) -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../..").join(name)
}

#[test]
#[expect(clippy::disallowed_methods, reason = "a test rewrites its golden file directly")]
fn the_docs_page_is_that_of_the_table() {
    let file = path("proto-spec/metrics.md");
    if std::env::var_os("BEACH_BLESS").is_some() {
        std::fs::write(&file, page()).unwrap();
    }
    let found = std::fs::read_to_string(&file).unwrap_or_default();
    assert!(
        found == page(),
        "proto-spec/metrics.md is not what the table says: \
         BEACH_BLESS=1 cargo test -p beachdb-server --lib metrics regenerates it"
    );
}

#[test]
fn names_follow_the_rules_of_prometheus() {
    let mut names = BTreeSet::new();
    for info in TABLE.iter().filter(|info| info.group != "Under etcd's names") {
        let name = info.name;
        assert!(names.insert(name), "{name} is there twice");
        assert!(name.starts_with("beachd_") || name.starts_with("process_"), "{name}");
        assert!(name.bytes().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'_'));
        assert!(!name.ends_with("_total"), "{name}: the encoder adds it to counters");
        for other in ["_ms", "_us", "_ns", "_kb", "_mib", "_percent", "_count", "_sum", "_bucket"] {
            assert!(!name.ends_with(other), "{name}: base units only, and no reserved endings");
        }
        let histogram = matches!(info.kind, MetricType::Histogram);
        assert!(!histogram || info.unit() == "seconds", "{name}: buckets are times");
        assert!(info.labels.len() <= 2 && info.help.ends_with('.'), "{name}");
    }
}

#[test]
fn samples_come_in_the_order_of_the_table_with_labels_and_cumulative_buckets() {
    let mut scrape = Scrape::default();
    let mut durations = Durations::default();
    for ns in [1, 10_000, 10_001, 3_000_000_000, 20_000_000_000] {
        durations.record(ns);
    }
    scrape.add(Metric::TurnTime, &[], durations.value());
    scrape.add(Metric::Requests, &[&"GET", &"ok"], Value::Whole(7));
    scrape.add(Metric::Stalls, &[&"debt"], Value::Real(1.5));
    scrape.of(Metric::LevelTables, 3, 12);
    scrape.set(Metric::Ready, 1);
    let page = scrape.page();
    let samples: Vec<&str> = page.lines().filter(|line| !line.starts_with('#')).collect();
    let head = [
        "beachd_ready 1",
        "beachd_level_tables{level=\"3\"} 12",
        "beachd_write_stall_seconds_total{reason=\"debt\"} 1.5",
        "beachd_requests_total{opcode=\"GET\",outcome=\"ok\"} 7",
        "beachd_loop_turn_seconds_bucket{le=\"1e-05\"} 2",
        "beachd_loop_turn_seconds_bucket{le=\"2.5e-05\"} 3",
    ];
    assert_eq!(&samples[..head.len()], head);
    let tail = [
        "beachd_loop_turn_seconds_bucket{le=\"1\"} 3",
        "beachd_loop_turn_seconds_bucket{le=\"2.5\"} 3",
        "beachd_loop_turn_seconds_bucket{le=\"10\"} 4",
        "beachd_loop_turn_seconds_bucket{le=\"+Inf\"} 5",
        "beachd_loop_turn_seconds_sum 23.000020002",
        "beachd_loop_turn_seconds_count 5",
    ];
    assert_eq!(&samples[samples.len() - tail.len()..], tail);
    for info in TABLE {
        let line = format!("# TYPE {} {}\n", info.full_name(), info.kind.as_str());
        assert!(page.contains(&line), "{line}");
    }
}

#[test]
fn labels_of_members_are_hexadecimal() {
    let mut scrape = Scrape::default();
    etcd::add_peer(
        &mut scrape,
        beachdb_base::NodeId(0xbeac4),
        7,
        &Durations::default(),
        Default::default(),
    );
    let page = scrape.page();
    assert!(page.contains("\netcd_network_peer_sent_failures_total{To=\"beac4\"} 7\n"), "{page}");
}

/// The names of metrics in a file of rules or a dashboard.
fn names_in(text: &str) -> BTreeSet<&str> {
    text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_')
        .filter(|word| word.starts_with("beachd_") || word.starts_with("process_"))
        .collect()
}

/// Whether a scrape has samples of this name.
fn exists(name: &str) -> bool {
    TABLE.iter().any(|info| match info.kind {
        MetricType::Histogram => ["_bucket", "_sum", "_count"]
            .iter()
            .any(|end| name.strip_suffix(end) == Some(info.name)),
        _ => info.full_name() == name,
    })
}

#[test]
fn dashboard_and_alerts_use_only_metrics_that_exist() {
    for file in ["scripts/deploy/alerts.yaml", "scripts/deploy/grafana.json"] {
        let text = std::fs::read_to_string(path(file)).unwrap();
        let names = names_in(&text);
        assert!(names.len() > 10, "{file} names {names:?}");
        for name in names {
            assert!(exists(name), "{file} uses {name}, which proto-spec/metrics.md does not have");
        }
    }
    assert!(!exists("beachd_log_sync_seconds") && !exists("beachd_requests"));
}

/// The value of `key` in each alert, in their order.
fn of_alerts(key: &str) -> Vec<String> {
    let alerts = std::fs::read_to_string(path("scripts/deploy/alerts.yaml")).unwrap();
    let values = alerts.lines().filter_map(|line| line.trim_start().strip_prefix(key));
    values.map(str::to_owned).collect()
}

/// `alerts_test.yaml` has time series and the alerts that they must fire. Without promtool, the
/// test reports that it is skipped.
#[test]
fn alerts_fire_when_they_should_and_only_then() {
    let tests = path("scripts/deploy/alerts_test.yaml");
    let mut promtool = std::process::Command::new("promtool");
    let output = match promtool.args(["test", "rules"]).arg(tests).output() {
        Ok(output) => output,
        Err(e) => {
            return testkit::skip(testkit::Ability::Package("prometheus"), e);
        }
    };
    let said = [output.stdout, output.stderr].concat();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&said));
}

#[test]
fn alerts_on_what_every_target_has_are_of_nodes_only() {
    let others = |expr: &&String| expr.starts_with("up ") || expr.contains("process_");
    let exprs = of_alerts("expr: ");
    let shared: Vec<&String> = exprs.iter().filter(others).collect();
    assert!(shared.len() >= 2, "{exprs:?}");
    for expr in shared {
        let of_nodes = expr.split_once(" and on (job, instance) ").map(|(_, own)| own);
        assert!(of_nodes.is_some_and(|own| own.contains("beachd_")), "{expr}");
    }
}

#[test]
fn alerts_that_speak_of_an_empty_disk_ask_doctor_first() {
    let actions = of_alerts("action: ");
    let wiping: Vec<&String> = actions.iter().filter(|a| a.contains("empty")).collect();
    assert!(wiping.len() >= 2, "{actions:?}");
    for action in wiping {
        let asks =
            action.contains("beachctl doctor") && action.to_lowercase().contains("erase nothing");
        assert!(asks, "it may be the last whole copy: {action}");
    }
}

#[test]
fn the_dashboard_is_json_and_every_alert_says_what_to_do() {
    let dashboard = std::fs::read_to_string(path("scripts/deploy/grafana.json")).unwrap();
    let dashboard: serde_json::Value = serde_json::from_str(&dashboard).unwrap();
    assert!(dashboard["panels"].as_array().unwrap().len() > 15);
    let alerts = std::fs::read_to_string(path("scripts/deploy/alerts.yaml")).unwrap();
    let count = |what: &str| alerts.lines().filter(|l| l.trim_start().starts_with(what)).count();
    let rules = count("- alert: ");
    assert!(rules > 10);
    for part in ["expr: ", "labels: { severity: ", "summary: \"", "action: \""] {
        assert_eq!(count(part), rules, "{part} in each rule");
    }
}
