//! `/metrics`: figures in the text format of Prometheus (0.0.4), encoded by `prometheus-client`.
//!
//! Each component keeps its counters as plain numbers and puts them into a `Scrape` on request:
//! nothing is counted twice, and there is no work between two scrapes. `table` has the names,
//! kinds, and meanings of all metrics.
//!
//! Invariants:
//! - Every metric of the table has its HELP and TYPE in every scrape, even without a sample.
//! - A scrape runs on the event loop, and must take far less than a millisecond. It walks each list
//!   that grows with the data at most once. No label has more values than there are members,
//!   levels, opcodes, methods, or error codes.

mod collect;
pub(crate) mod etcd;
mod table;
#[cfg(test)]
mod tests;

pub(crate) use collect::node_metrics;
pub(crate) use table::Metric;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{
    DescriptorEncoder, EncodeMetric, MetricEncoder, NoLabelSet, prometheus_text,
};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Registry;
use std::fmt::{self, Display};
use table::{Info, TABLE};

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
    pub fn record(&mut self, ns: u64) {
        self.counts[BOUNDS.partition_point(|&end| end < ns)] += 1;
        self.sum_ns = self.sum_ns.saturating_add(ns);
    }

    pub fn value(&self) -> Value {
        Value::Buckets { counts: self.counts.to_vec(), sum_ns: self.sum_ns }
    }
}

#[derive(Debug)]
pub(crate) enum Value {
    Whole(u64),
    Real(f64),
    /// The counts by [`BOUNDS`]. The last one is that of the samples above all bounds.
    Buckets {
        counts: Vec<u64>,
        sum_ns: u64,
    },
}

#[derive(Debug)]
struct Sample {
    metric: Metric,
    /// Names and values.
    labels: Vec<(&'static str, String)>,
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
        self.add(metric, &[], Value::Whole(value));
    }

    /// The same with a fraction: seconds and ratios.
    pub fn set_real(&mut self, metric: Metric, value: f64) {
        self.add(metric, &[], Value::Real(value));
    }

    /// Adds a sample of a metric with one label.
    pub fn of(&mut self, metric: Metric, label: impl Display, value: u64) {
        self.add(metric, &[&label], Value::Whole(value));
    }

    /// Adds any sample. The values of its labels are in the order of the table.
    pub fn add(&mut self, metric: Metric, labels: &[&dyn Display], value: Value) {
        let names = TABLE[metric as usize].labels;
        debug_assert_eq!(labels.len(), names.len(), "{metric:?} has the labels {names:?}");

        let values = labels.iter().map(ToString::to_string);
        let labels = names.iter().copied().zip(values).collect();
        self.samples.push(Sample { metric, labels, value });
    }

    #[must_use]
    pub fn page(mut self) -> String {
        // Stable: samples of a metric stay in the order in which they were added.
        self.samples.sort_by_key(|sample| sample.metric);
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
        for (number, info) in TABLE.iter().enumerate() {
            let mut encoder = encoder.encode_descriptor(info.name, info.help, None, info.kind)?;
            let own = samples.partition_point(|sample| sample.metric as usize <= number);
            for sample in &samples[..own] {
                sample.encode(info, encoder.encode_family(&sample.labels)?)?;
            }
            samples = &samples[own..];
        }
        Ok(())
    }
}

impl Sample {
    fn encode(&self, info: &Info, mut encoder: MetricEncoder<'_>) -> fmt::Result {
        match (&self.value, info.kind) {
            (Value::Whole(value), MetricType::Counter) => ConstCounter::new(*value).encode(encoder),
            (Value::Whole(value), _) => ConstGauge::new(*value).encode(encoder),
            (Value::Real(value), MetricType::Counter) => ConstCounter::new(*value).encode(encoder),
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
