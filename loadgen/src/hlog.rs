//! Histograms in the formats of HdrHistogram's own tools: `.hlog` (an interval log, format version
//! 1.3) and `.hgrm` (percentiles as text).
//!
//! ```text
//! #[Histogram log format version 1.3]
//! #[BaseTime: 1765991547.000 (seconds since epoch)]
//! "StartTimestamp","Interval_Length","Interval_Max","Interval_Compressed_Histogram"
//! Tag=put,0.000,1.000,2.769,HISTFAAA…    seconds since BaseTime, seconds, ms, nanosecond counts
//! ```
//!
//! Invariants:
//! - An operation belongs to the interval in which it ended. Only operations that count in the
//!   report are included, so that the intervals of a tag add up to the histogram of the report.
//! - Compression waits until the run has ended, because it would delay requests.

use crate::workload::OpKind;
use hdrhistogram::Histogram;
use hdrhistogram::serialization::interval_log::{IntervalLogWriterBuilder, Tag};
use hdrhistogram::serialization::{Deserializer, Serializer, V2DeflateSerializer, V2Serializer};
use std::fmt::Write;
use std::time::Duration;

const SECOND_NS: u64 = 1_000_000_000;
const NS_PER_MS: f64 = 1e6;
/// Lines of percentiles while the remaining share of operations halves.
const TICKS_PER_HALF: u32 = 5;

/// The latencies of each kind of operation, second by second.
#[derive(Debug)]
pub struct IntervalLog {
    /// The number of the current second.
    second: u64,
    present: Vec<Histogram<u64>>,
    /// The intervals of earlier seconds, in the order of the file.
    earlier: Vec<Interval>,
}

/// The latencies of one kind of operation in one second.
#[derive(Debug)]
struct Interval {
    kind: OpKind,
    second: u64,
    /// The serialized histogram, which needs far less memory than its array of counts.
    encoded: Vec<u8>,
}

impl Default for IntervalLog {
    fn default() -> Self {
        let present = OpKind::ALL.iter().map(|_| crate::latency::histogram()).collect();
        Self { second: 0, present, earlier: Vec::new() }
    }
}

impl IntervalLog {
    /// Records an operation that took `ns` and ended `at` nanoseconds after the beginning. Calls
    /// must be in the order of the ends.
    pub fn record(&mut self, kind: OpKind, at: u64, ns: u64) {
        let second = at / SECOND_NS;
        if second > self.second {
            self.earlier.extend(self.present_intervals());
            self.present.iter_mut().for_each(Histogram::reset);
            self.second = second;
        }
        self.present[kind as usize].saturating_record(ns);
    }

    fn present_intervals(&self) -> Vec<Interval> {
        let mut serializer = V2Serializer::new();
        let mut intervals = Vec::new();
        for kind in OpKind::ALL {
            let histogram = &self.present[kind as usize];
            if !histogram.is_empty() {
                let mut encoded = Vec::new();
                serializer.serialize(histogram, &mut encoded).expect("writing to memory");
                intervals.push(Interval { kind, second: self.second, encoded });
            }
        }
        intervals
    }

    /// The whole file; `began` is in seconds since 1970.
    #[must_use]
    pub fn to_text(&self, began: f64) -> String {
        // The library writes neither the version of the format nor the names of the columns.
        let mut text = format!(
            "#[Logged with beach-loadgen {}]\n\
             #[Histogram log format version 1.3]\n\
             #[StartTime: {began:.3} (seconds since epoch)]\n\
             #[BaseTime: {began:.3} (seconds since epoch)]\n\
             \"StartTimestamp\",\"Interval_Length\",\"Interval_Max\",\"Interval_Compressed_Histogram\"\n",
            env!("CARGO_PKG_VERSION"),
        )
        .into_bytes();
        let mut serializer = V2DeflateSerializer::new();
        let mut log = IntervalLogWriterBuilder::new()
            .with_max_value_divisor(NS_PER_MS)
            .begin_log_with(&mut text, &mut serializer)
            .expect("writing to memory");
        for interval in self.earlier.iter().chain(&self.present_intervals()) {
            let histogram: Histogram<u64> = Deserializer::new()
                .deserialize(&mut &interval.encoded[..])
                .expect("the library reads its own encoding");
            let start = Duration::from_secs(interval.second);
            let tag = Tag::new(interval.kind.name());
            log.write_histogram(&histogram, start, Duration::from_secs(1), tag)
                .expect("writing to memory");
        }
        String::from_utf8(text).expect("the format is ASCII")
    }
}

/// The percentile distribution of a histogram in nanoseconds, printed in milliseconds, as
/// `HistogramLogProcessor` does.
#[must_use]
pub fn hgrm(histogram: &Histogram<u64>) -> String {
    let mut text = format!(
        "{:>12} {:>14} {:>10} {:>14}\n\n",
        "Value", "Percentile", "TotalCount", "1/(1-Percentile)"
    );
    let mut write = |line: std::fmt::Arguments<'_>| {
        text.write_fmt(line).expect("writing to memory");
    };
    let mut count = 0;
    for step in histogram.iter_quantiles(TICKS_PER_HALF) {
        count += step.count_since_last_iteration();
        let ms = step.value_iterated_to() as f64 / NS_PER_MS;
        let quantile = step.quantile_iterated_to();
        write(format_args!("{ms:12.3} {quantile:.12} {count:10}"));
        if quantile < 1.0 {
            write(format_args!(" {:14.2}", 1.0 / (1.0 - quantile)));
        }
        write(format_args!("\n"));
    }
    write(format_args!(
        "#[Mean    = {:12.3}, StdDeviation   = {:12.3}]\n#[Max     = {:12.3}, Total count    = {:12}]\n\
         #[Buckets = {:12}, SubBuckets     = {:12}]\n",
        histogram.mean() / NS_PER_MS,
        histogram.stdev() / NS_PER_MS,
        histogram.max() as f64 / NS_PER_MS,
        histogram.len(),
        histogram.buckets(),
        2048,
    ));
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hlog_line_per_kind_and_second() {
        let mut log = IntervalLog::default();
        log.record(OpKind::Put, 0, 1_000_000);
        log.record(OpKind::Put, SECOND_NS - 1, 2_000_000);
        log.record(OpKind::Get, 2 * SECOND_NS, 500_000);
        let text = log.to_text(1.5);
        let intervals = text.lines().filter(|line| line.starts_with("Tag="));
        let heads: Vec<&str> = intervals.map(|line| line.split_once(",HISTF").unwrap().0).collect();
        assert_eq!(heads, ["Tag=put,0.000,1.000,2.001", "Tag=get,2.000,1.000,0.500"]);
    }

    #[test]
    fn hgrm_ends_with_all_operations_and_the_largest() {
        let mut histogram = crate::latency::histogram();
        (1..=1000).for_each(|ms| histogram.saturating_record(ms * 1_000_000));
        let text = hgrm(&histogram);
        let lines: Vec<&str> = text.lines().collect();
        assert_eq!(lines[0], "       Value     Percentile TotalCount 1/(1-Percentile)");
        assert!(
            lines.iter().any(|l| l.contains("0.500000000000        500           2.00")),
            "{text}"
        );
        let last = lines.iter().rfind(|l| !l.starts_with('#')).unwrap();
        assert!(last.ends_with("1.000000000000       1000"), "{last}");
        assert!(lines[lines.len() - 2].ends_with("Total count    =         1000]"), "{text}");
    }
}
