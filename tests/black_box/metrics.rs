//! `/metrics` of real nodes, read by a parser of its own: it knows the text format of Prometheus
//! and nothing of beachd's code.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Instant;
use testkit::cluster::Cluster;
use testkit::{Daemon, http_get, wait_until};

/// A sample's name with its labels, in their order.
type Key = (String, BTreeMap<String, String>);

/// A page.
#[derive(Debug, Default)]
struct Page {
    help: BTreeSet<String>,
    types: BTreeMap<String, String>,
    samples: BTreeMap<Key, f64>,
}

/// `a="b",c="d"` with the escapes of the format.
fn labels(mut text: &str) -> BTreeMap<String, String> {
    let mut found = BTreeMap::new();
    while !text.is_empty() {
        let (name, rest) = text.split_once("=\"").unwrap_or_else(|| panic!("a label in {text}"));
        let (mut value, mut end, mut escaped) = (String::new(), None, false);
        for (at, c) in rest.char_indices() {
            match c {
                _ if escaped => value.push(if c == 'n' { '\n' } else { c }),
                '\\' => {}
                '"' => {
                    end = Some(at);
                    break;
                }
                _ => value.push(c),
            }
            escaped = c == '\\' && !escaped;
        }
        let end = end.unwrap_or_else(|| panic!("no end of a value in {text}"));
        assert!(found.insert(name.to_owned(), value).is_none(), "{name} twice");
        text = rest[end + 1..].strip_prefix(',').unwrap_or(&rest[end + 1..]);
    }
    found
}

impl Page {
    /// The page of a node. Panics where it breaks the format.
    fn of(http: SocketAddr) -> Self {
        let text = http_get(http, "/metrics");
        let (head, body) = text.split_once("\r\n\r\n").expect("a head");
        assert!(head.starts_with("HTTP/1.1 200 OK\r\n"), "{head}");
        assert!(head.contains("Content-Type: text/plain; version=0.0.4; charset=utf-8\r\n"));
        assert!(body.ends_with('\n'));
        let mut page = Self::default();
        for line in body.lines() {
            if let Some(rest) = line.strip_prefix("# HELP ") {
                let (name, help) = rest.split_once(' ').expect("a text");
                assert!(!help.is_empty() && page.help.insert(name.to_owned()), "{line}");
            } else if let Some(rest) = line.strip_prefix("# TYPE ") {
                let (name, kind) = rest.split_once(' ').expect("a type");
                assert!(page.types.insert(name.to_owned(), kind.to_owned()).is_none(), "{line}");
            } else {
                page.sample(line);
            }
        }
        page
    }

    fn sample(&mut self, line: &str) {
        let (head, value) = line.rsplit_once(' ').expect("a value");
        let value = value.parse().unwrap_or_else(|_| panic!("no number in {line}"));
        let (name, labels) = match head.split_once('{') {
            Some((name, rest)) => (name, labels(rest.strip_suffix('}').expect("an end"))),
            None => (head, BTreeMap::new()),
        };
        let family = self.family(name);
        assert!(self.help.contains(&family), "{name} has no HELP before it");
        let key = (name.to_owned(), labels);
        assert!(self.samples.insert(key, value).is_none(), "{line} is there twice");
    }

    /// The metric that a sample belongs to.
    fn family(&self, name: &str) -> String {
        let of_histogram = ["_bucket", "_sum", "_count"].iter().find_map(|end| {
            let family = name.strip_suffix(end)?;
            (self.types.get(family)? == "histogram").then(|| family.to_owned())
        });
        let family = of_histogram.unwrap_or_else(|| name.to_owned());
        assert!(self.types.contains_key(&family), "{name} has no TYPE before it");
        family
    }

    fn get(&self, name: &str, labels: &[(&str, &str)]) -> f64 {
        let labels = labels.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())).collect();
        let key = (name.to_owned(), labels);
        *self.samples.get(&key).unwrap_or_else(|| panic!("no {key:?}"))
    }

    /// Buckets grow with their ends, the last one has all samples, and `_count` says so.
    fn check_histograms(&self) {
        let mut all: BTreeMap<Key, Vec<(f64, f64)>> = BTreeMap::new();
        for ((name, labels), count) in &self.samples {
            let Some(family) = name.strip_suffix("_bucket") else { continue };
            let mut labels = labels.clone();
            let end = labels.remove("le").expect("a bucket has an end").parse().expect("a number");
            all.entry((family.to_owned(), labels)).or_default().push((end, *count));
        }
        let histograms = self.types.values().filter(|kind| *kind == "histogram").count();
        assert!(histograms >= 4 && all.len() >= histograms, "{} of {histograms}", all.len());
        for ((family, labels), mut buckets) in all {
            buckets.sort_by(|a, b| a.0.total_cmp(&b.0));
            assert!(buckets.is_sorted_by_key(|(_, count)| *count), "{family}: {buckets:?}");
            let (end, most) = *buckets.last().expect("one bucket at least");
            assert!(end.is_infinite(), "{family} has no +Inf");
            assert_eq!(self.samples[&(format!("{family}_count"), labels.clone())], most);
            let sum = self.samples[&(format!("{family}_sum"), labels)];
            assert!(most > 0.0 || sum == 0.0, "{family}: {most} samples, {sum} seconds");
        }
    }

    /// What only grows since `before`.
    fn check_growth(&self, before: &Self) {
        for (key, old) in &before.samples {
            let kind = &self.types[&self.family(&key.0)];
            if kind == "counter" || kind == "histogram" {
                let new = self.samples.get(key).unwrap_or_else(|| panic!("{key:?} is gone"));
                assert!(new >= old, "{key:?} went from {old} to {new}");
            }
        }
    }
}

#[test]
fn every_metric_is_described_counters_grow_and_histograms_are_cumulative() {
    let dir = tempfile::tempdir().expect("a directory");
    let daemon = Daemon::start(&dir.path().join("data"), &[]);
    let mut wire = daemon.connect();
    wire.put(b"k", b"v").written();
    let before = Page::of(daemon.http);
    for n in 0..20 {
        wire.put(format!("k{n}").as_bytes(), b"v").written();
    }
    let after = Page::of(daemon.http);
    for page in [&before, &after] {
        assert_eq!(page.help, page.types.keys().cloned().collect(), "HELP and TYPE of each");
        page.check_histograms();
        // etcd has gauges whose names end like those of counters.
        for name in page.types.keys().filter(|name| !name.starts_with("etcd_debugging_")) {
            let is_counter = page.types[name] == "counter";
            assert_eq!(name.ends_with("_total"), is_counter, "{name}");
        }
    }
    after.check_growth(&before);
    let puts = [("opcode", "PUT"), ("outcome", "ok")];
    let grown = |name: &str, labels: &[_]| after.get(name, labels) - before.get(name, labels);
    assert_eq!(grown("beachd_requests_total", &puts), 20.0);
    assert_eq!(grown("beachd_proposals_total", &[]), 20.0);
    assert_eq!(grown("beachd_stage_seconds_count", &[("stage", "total")]), 20.0);
    assert!(grown("beachd_log_sync_seconds_count", &[]) >= 20.0);
    assert!(grown("beachd_log_written_bytes_total", &[]) > 20.0 * 32.0);
    assert!(grown("process_cpu_seconds_total", &[]) > 0.0);
    assert_eq!(after.get("beachd_ready", &[]), 1.0);
    assert_eq!(after.get("beachd_role", &[("role", "leader")]), 1.0);
    assert_eq!(after.get("beachd_leader_node", &[]), 1.0);
    assert!(after.get("process_open_fds", &[]) > 5.0);
    let started = after.get("process_start_time_seconds", &[]);
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    let age = now.expect("after 1970").as_secs_f64() - started;
    assert!((0.0..600.0).contains(&age), "started {age} s ago");
}

#[test]
#[ignore = "a measurement: cargo test --release --test black_box measure_scrape -- --ignored --nocapture"]
fn measure_scrape() {
    let dir = tempfile::tempdir().expect("a directory");
    let daemon = Daemon::start(&dir.path().join("data"), &[]);
    let mut wire = daemon.connect();
    for n in 0..1_000 {
        wire.put(format!("k{n}").as_bytes(), b"v").written();
    }
    let median_us = |page: &str| {
        let one = |_| {
            let begin = Instant::now();
            http_get(daemon.http, page);
            begin.elapsed().as_micros()
        };
        // This takes several seconds, because the speed of a shared machine varies within one.
        let mut all: Vec<u128> = (0..10_000).map(one).collect();
        all.sort_unstable();
        all[all.len() / 2]
    };
    // What the connection costs is no part of it.
    let (empty, scrape) = (median_us("/healthz"), median_us("/metrics"));
    println!("/healthz {empty} µs, /metrics {scrape} µs");
    assert!(scrape.saturating_sub(empty) < 1_000, "the loop does nothing else meanwhile");
}

#[test]
fn a_leader_says_how_many_more_nodes_may_fail() {
    let mut cluster = Cluster::start_patient(3);
    // Another node may lead after a pause of the machine.
    let page = |cluster: &Cluster| Page::of(cluster.node(cluster.leader()).http);
    let tolerated = |cluster: &Cluster| page(cluster).get("beachd_failures_tolerated", &[]);
    wait_until("all three answer", || tolerated(&cluster) == 1.0);
    let other = cluster.follower();
    cluster.kill(other);
    wait_until("one more failure would stop writes", || tolerated(&cluster) == 0.0);
    let page = page(&cluster);
    let node = other.to_string();
    assert_eq!(page.get("beachd_follower_recent", &[("node", &node)]), 0.0);
    assert_eq!(page.get("beachd_voters", &[]), 3.0);
}
