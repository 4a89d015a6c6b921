//! `/metrics`: figures in the text format of Prometheus (0.0.4), encoded by `prometheus-client`.
//!
//! Each component keeps its counters as plain numbers and puts them into a `Scrape` on request:
//! nothing is counted twice, and there is no work between two scrapes. [`Metric`] lists the
//! metrics; [`table`] has their names, kinds, and meanings. `etcd` has a second table, with the
//! metrics under etcd's names.
//!
//! Invariants:
//! - Every metric of the table has its HELP and TYPE in every scrape, even without a sample.
//! - A scrape runs on the event loop, and must take far less than a millisecond. It walks each list
//!   that grows with the data at most once. No label has more values than there are members,
//!   levels, opcodes, methods, or error codes.

mod collect;
pub(crate) mod etcd;
mod page;
pub mod table;
#[cfg(test)]
mod tests;

pub use page::page;
pub use table::{Info, Kind, Metric, TABLE};

pub(crate) use collect::node_metrics;

use etcd::ETCD_TABLE;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{
    DescriptorEncoder, EncodeMetric, LabelSetEncoder, LabelValueEncoder, MetricEncoder, NoLabelSet,
    prometheus_text,
};
use prometheus_client::encoding::{EncodeLabel, EncodeLabelSet, EncodeLabelValue};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Registry;
use std::fmt::{self, Write};

/// The `Content-Type` of `/metrics`.
pub const CONTENT_TYPE: &str = prometheus_text::CONTENT_TYPE;

/// Upper ends of the buckets of all histograms, in nanoseconds: 10 µs to 10 s.
pub(crate) const BOUNDS: [u64; 18] = [
    10_000,
    25_000,
    50_000,
    100_000,
    250_000,
    500_000,
    1_000_000,
    2_500_000,
    5_000_000,
    10_000_000,
    25_000_000,
    50_000_000,
    100_000_000,
    250_000_000,
    500_000_000,
    1_000_000_000,
    2_500_000_000,
    10_000_000_000,
];

/// Durations counted by [`BOUNDS`]; cheap enough for every turn of the loop.
#[derive(Clone, Debug, Default)]
pub(crate) struct Durations {
    counts: [u64; BOUNDS.len() + 1],
    sum_ns: u64,
}

impl Durations {
    /// Counts one.
    pub fn record(&mut self, ns: u64) {
        self.counts[BOUNDS.partition_point(|&end| end < ns)] += 1;
        self.sum_ns = self.sum_ns.saturating_add(ns);
    }

    fn value(&self) -> Value {
        Value::Buckets { counts: self.counts.to_vec(), sum_ns: self.sum_ns }
    }
}

/// The value of a label.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Label {
    /// One of a few words.
    Word(&'static str),
    /// A node or a level.
    Number(u64),
}

impl From<&'static str> for Label {
    fn from(word: &'static str) -> Self {
        Self::Word(word)
    }
}

impl From<u64> for Label {
    fn from(number: u64) -> Self {
        Self::Number(number)
    }
}

impl EncodeLabelValue for Label {
    fn encode(&self, encoder: &mut LabelValueEncoder<'_>) -> fmt::Result {
        match self {
            Self::Word(word) => word.encode(encoder),
            Self::Number(number) => number.encode(encoder),
        }
    }
}

/// The value of a label in a sample.
#[derive(Clone, Copy, Debug)]
enum LabelValue {
    Plain(Label),
    /// A member's id, as etcd shows it.
    Hex(u64),
    Version(beachdb_etcd::Version),
    /// A version without its patch number.
    Release([u16; 2]),
}

impl EncodeLabelValue for LabelValue {
    fn encode(&self, encoder: &mut LabelValueEncoder<'_>) -> fmt::Result {
        match self {
            Self::Plain(label) => label.encode(encoder),
            Self::Hex(number) => write!(encoder, "{number:x}"),
            Self::Version(version) => write!(encoder, "{version}"),
            Self::Release([major, minor]) => write!(encoder, "{major}.{minor}"),
        }
    }
}

/// The rows of all tables.
fn rows() -> impl Iterator<Item = &'static Info> {
    let further = [&table::SPACE, &table::RIVALS, &table::REPLICA_DIFFERS, &table::LIMIT_HITS];
    TABLE.iter().chain(ETCD_TABLE).chain(further).chain([&table::AUDIT_LINES_DROPPED])
}

#[derive(Clone, Debug)]
enum Value {
    Whole(u64),
    Real(f64),
    Buckets { counts: Vec<u64>, sum_ns: u64 },
}

#[derive(Clone, Debug)]
struct Sample {
    /// The position of its metric in [`rows`].
    row: usize,
    labels: [Option<LabelValue>; 4],
    value: Value,
}

/// The figures of one moment.
#[derive(Debug, Default)]
pub(crate) struct Scrape {
    samples: Vec<Sample>,
}

impl Scrape {
    /// Adds a metric without labels.
    pub fn set(&mut self, metric: Metric, value: u64) {
        self.push(metric, [None; 2], Value::Whole(value));
    }

    /// The same with a fraction: seconds and ratios.
    pub(crate) fn set_real(&mut self, metric: Metric, value: f64) {
        self.push(metric, [None; 2], Value::Real(value));
    }

    /// Adds a sample of a metric with one label.
    pub fn of(&mut self, metric: Metric, label: impl Into<Label>, value: u64) {
        self.push(metric, [Some(label.into()), None], Value::Whole(value));
    }

    /// The same with a fraction.
    pub(crate) fn of_real(&mut self, metric: Metric, label: impl Into<Label>, value: f64) {
        self.push(metric, [Some(label.into()), None], Value::Real(value));
    }

    /// Adds a sample of a metric with two labels.
    pub(crate) fn of_both(&mut self, metric: Metric, labels: (Label, Label), value: u64) {
        self.push(metric, [Some(labels.0), Some(labels.1)], Value::Whole(value));
    }

    /// The same with a fraction.
    pub(crate) fn of_both_real(&mut self, metric: Metric, labels: (Label, Label), value: f64) {
        self.push(metric, [Some(labels.0), Some(labels.1)], Value::Real(value));
    }

    /// Adds a histogram from the number of samples in each bucket of [`BOUNDS`]. The last number
    /// counts the samples above all bounds.
    pub fn histogram(
        &mut self,
        metric: Metric,
        label: Option<Label>,
        counts: Vec<u64>,
        sum_ns: u64,
    ) {
        self.push(metric, [label, None], Value::Buckets { counts, sum_ns });
    }

    /// Adds a histogram that was counted here.
    pub fn durations(&mut self, metric: Metric, durations: &Durations) {
        self.push(metric, [None; 2], durations.value());
    }

    /// Adds the bytes of each kind of data.
    pub(crate) fn space(&mut self, space: beachdb_base::usage::Space) {
        for (kind, bytes) in space.kinds() {
            self.push_further(&table::SPACE, Some(kind.into()), bytes);
        }
    }

    /// Adds the number of rivals, and the members whose data differs.
    pub(crate) fn split_data(&mut self, rivals: usize, differing: &[u64]) {
        self.push_further(&table::RIVALS, None, rivals as u64);
        for node in differing {
            self.push_further(&table::REPLICA_DIFFERS, Some((*node).into()), 1);
        }
    }

    /// Adds the lines that the audit file lacks.
    pub(crate) fn audit_lines_dropped(&mut self, actions: u64, refusals: u64) {
        self.push_further(&table::AUDIT_LINES_DROPPED, Some("action".into()), actions);
        self.push_further(&table::AUDIT_LINES_DROPPED, Some("refusal".into()), refusals);
    }

    /// Adds how often a limit has applied.
    pub(crate) fn limit_hits(&mut self, limit: &'static str, count: u64) {
        self.push_further(&table::LIMIT_HITS, Some(limit.into()), count);
    }

    /// Adds a sample of a metric that has no [`Metric`].
    fn push_further(&mut self, info: &Info, label: Option<Label>, value: u64) {
        let row = rows().position(|it| it.name == info.name).expect("each metric has a row");
        let labels = [label.map(LabelValue::Plain), None, None, None];
        self.samples.push(Sample { row, labels, value: Value::Whole(value) });
    }

    fn push(&mut self, metric: Metric, labels: [Option<Label>; 2], value: Value) {
        debug_assert_eq!(
            labels.iter().flatten().count(),
            metric.info().labels.len(),
            "{metric:?} has the labels {:?}",
            metric.info().labels
        );
        let labels = [labels[0], labels[1], None, None].map(|label| label.map(LabelValue::Plain));
        self.samples.push(Sample { row: metric as usize, labels, value });
    }

    /// The page.
    #[must_use]
    pub fn page(mut self) -> String {
        // Stable: samples of a metric stay in the order in which they were added.
        self.samples.sort_by_key(|sample| sample.row);
        let mut registry = Registry::default();
        registry.register_collector(Box::new(self));
        let mut page = String::with_capacity(64 << 10);
        prometheus_text::encode(&mut page, &registry).expect("a String takes everything");
        page
    }
}

impl Collector for Scrape {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let mut samples = self.samples.as_slice();
        for (number, info) in rows().enumerate() {
            let kind = match info.kind {
                Kind::Counter => MetricType::Counter,
                Kind::Gauge => MetricType::Gauge,
                Kind::Histogram => MetricType::Histogram,
            };
            let mut encoder = encoder.encode_descriptor(info.name, info.help, None, kind)?;
            let own = samples.partition_point(|sample| sample.row <= number);
            for sample in &samples[..own] {
                sample
                    .encode(info, encoder.encode_family(&Labels(info.labels, &sample.labels))?)?;
            }
            samples = &samples[own..];
        }
        Ok(())
    }
}

impl Sample {
    fn encode(&self, info: &Info, mut encoder: MetricEncoder<'_>) -> fmt::Result {
        match (&self.value, info.kind) {
            (Value::Whole(value), Kind::Counter) => ConstCounter::new(*value).encode(encoder),
            (Value::Whole(value), _) => ConstGauge::new(*value).encode(encoder),
            (Value::Real(value), Kind::Counter) => ConstCounter::new(*value).encode(encoder),
            (Value::Real(value), _) => ConstGauge::new(*value).encode(encoder),
            (Value::Buckets { counts, sum_ns }, _) => {
                let ends = BOUNDS.iter().map(|&ns| seconds(ns)).chain([f64::INFINITY]);
                let buckets: Vec<_> = ends.zip(counts.iter().copied()).collect();
                let sum = seconds(*sum_ns);
                let count = counts.iter().sum();
                encoder.encode_histogram::<NoLabelSet>(sum, count, &buckets, None)
            }
        }
    }
}

/// Nanoseconds in the base unit.
pub(crate) fn seconds(ns: u64) -> f64 {
    ns as f64 / 1e9
}

/// Names and values.
struct Labels<'a>(&'a [&'static str], &'a [Option<LabelValue>; 4]);

impl EncodeLabelSet for Labels<'_> {
    fn encode(&self, encoder: &mut LabelSetEncoder<'_>) -> fmt::Result {
        for (name, value) in self.0.iter().zip(self.1.iter().flatten()) {
            (*name, *value).encode(encoder.encode_label())?;
        }
        Ok(())
    }
}
