//! Histograms in the formats of HdrHistogram's own tools: `.hlog` (an interval log, format version
//! 1.3) and `.hgrm` (percentiles as text).
//!
//! ```text
//! #[Histogram log format version 1.3]
//! #[BaseTime: 1765991547.000 (seconds since epoch)]
//! "StartTimestamp","Interval_Length","Interval_Max","Interval_Compressed_Histogram"
//! Tag=put,0.000,1.000,2.769,HISTFAAA…       seconds since BaseTime, seconds, ms, base64 of the bytes below
//!
//! OFFSET SIZE DESCRIPTION          all big-endian
//!      0    4 1c 84 93 14          cookie: V2, compressed
//!      4    4 length of the rest
//!      8    n a zlib stream (RFC 1950) of:
//!               0    4 1c 84 93 13 cookie: V2
//!               4    4 length of the counts
//!               8    4 0           index offset
//!              12    4 significant digits
//!              16    8 lowest, and highest trackable value, in nanoseconds
//!              32    8 1.0         conversion ratio
//!              40    n counts by index: zig-zag varints of up to 9 bytes; -n stands for n zeros
//! ```
//!
//! Invariants:
//! - An operation belongs to the interval in which it ended. Only operations that count in the
//!   report are included, so that the intervals of a tag add up to the histogram of the report.
//! - The zlib stream is not compressed, because runs of zeros are already encoded, and because each
//!   second is encoded during the run.

use crate::workload::OpKind;
use hdrhistogram::Histogram;
use std::fmt::Write;

const SECOND_NS: u64 = 1_000_000_000;
const NS_PER_MS: f64 = 1e6;
const V2_COMPRESSED: u32 = 0x1c84_9314;
const V2: u32 = 0x1c84_9313;
/// Lines of percentiles while the remaining share of operations halves.
const TICKS_PER_HALF: u32 = 5;

/// The latencies of each kind of operation, second by second.
#[derive(Debug)]
pub struct IntervalLog {
    /// The number of the current second.
    second: u64,
    present: Vec<Histogram<u64>>,
    /// The lines of earlier seconds.
    lines: String,
}

impl Default for IntervalLog {
    fn default() -> Self {
        let present = OpKind::ALL.iter().map(|_| crate::stats::histogram()).collect();
        Self { second: 0, present, lines: String::new() }
    }
}

impl IntervalLog {
    /// Records an operation that took `ns` and ended `at` nanoseconds after the beginning. Calls
    /// must be in the order of the ends.
    pub fn record(&mut self, kind: OpKind, at: u64, ns: u64) {
        let second = at / SECOND_NS;
        if second > self.second {
            let lines = self.present_lines();
            self.lines.push_str(&lines);
            self.present.iter_mut().for_each(Histogram::reset);
            self.second = second;
        }
        self.present[kind as usize].saturating_record(ns);
    }

    fn present_lines(&self) -> String {
        let mut lines = String::new();
        for kind in OpKind::ALL {
            let histogram = &self.present[kind as usize];
            if !histogram.is_empty() {
                writeln!(
                    lines,
                    "Tag={},{}.000,1.000,{:.3},{}",
                    kind.name(),
                    self.second,
                    histogram.max() as f64 / NS_PER_MS,
                    base64(&compressed(histogram))
                )
                .expect("writing to memory");
            }
        }
        lines
    }

    /// The whole file; `began` is in seconds since 1970.
    #[must_use]
    pub fn to_text(&self, began: f64) -> String {
        format!(
            "#[Logged with beach-loadgen {}]\n\
             #[Histogram log format version 1.3]\n\
             #[StartTime: {began:.3} (seconds since epoch)]\n\
             #[BaseTime: {began:.3} (seconds since epoch)]\n\
             \"StartTimestamp\",\"Interval_Length\",\"Interval_Max\",\"Interval_Compressed_Histogram\"\n\
             {}{}",
            env!("CARGO_PKG_VERSION"),
            self.lines,
            self.present_lines()
        )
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
        let (ms, quantile) =
            (step.value_iterated_to() as f64 / NS_PER_MS, step.quantile_iterated_to());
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

fn compressed(histogram: &Histogram<u64>) -> Vec<u8> {
    let stream = zlib(&encoded(histogram));
    [&V2_COMPRESSED.to_be_bytes(), &(stream.len() as u32).to_be_bytes(), &stream[..]].concat()
}

fn encoded(histogram: &Histogram<u64>) -> Vec<u8> {
    let mut counts = Vec::new();
    let mut zeros = 0;
    for step in histogram.iter_all() {
        match step.count_at_value() as i64 {
            0 => zeros += 1,
            count => {
                if zeros > 0 {
                    varint(&mut counts, if zeros == 1 { 0 } else { -zeros });
                    zeros = 0;
                }
                varint(&mut counts, count);
            }
        }
    }
    let mut out = Vec::with_capacity(40 + counts.len());
    for word in [V2, counts.len() as u32, 0, u32::from(histogram.sigfig())] {
        out.extend_from_slice(&word.to_be_bytes());
    }
    out.extend_from_slice(&histogram.low().to_be_bytes());
    out.extend_from_slice(&histogram.high().to_be_bytes());
    out.extend_from_slice(&1.0_f64.to_be_bytes());
    out.extend_from_slice(&counts);
    out
}

/// Zig-zag, then 7 bits a byte, the lowest first; a ninth byte has 8.
fn varint(out: &mut Vec<u8>, number: i64) {
    let mut rest = (number << 1 ^ number >> 63) as u64;
    for _ in 0..8 {
        if rest < 0x80 {
            break;
        }
        out.push(rest as u8 | 0x80);
        rest >>= 7;
    }
    out.push(rest as u8);
}

/// `bytes` as a zlib stream of stored blocks.
fn zlib(bytes: &[u8]) -> Vec<u8> {
    const BLOCK_BYTES: usize = u16::MAX as usize;
    let mut out = vec![0x78, 0x01];
    let blocks = bytes.len().div_ceil(BLOCK_BYTES);
    for (i, block) in bytes.chunks(BLOCK_BYTES).enumerate() {
        let length = block.len() as u16;
        out.push(u8::from(i + 1 == blocks));
        out.extend_from_slice(&length.to_le_bytes());
        out.extend_from_slice(&(!length).to_le_bytes());
        out.extend_from_slice(block);
    }
    let (mut a, mut b) = (1_u32, 0_u32);
    for byte in bytes {
        a = (a + u32::from(*byte)) % 65_521;
        b = (b + a) % 65_521;
    }
    out.extend_from_slice(&(b << 16 | a).to_be_bytes());
    out
}

fn base64(bytes: &[u8]) -> String {
    const DIGITS: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
    let mut text = String::with_capacity(bytes.len().div_ceil(3) * 4);
    for three in bytes.chunks(3) {
        let byte = |i: usize| u32::from(three.get(i).copied().unwrap_or(0));
        let word = byte(0) << 16 | byte(1) << 8 | byte(2);
        for i in 0..4 {
            let digit = DIGITS[(word >> (18 - 6 * i) & 63) as usize];
            text.push(if i > three.len() { '=' } else { char::from(digit) });
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn base64_and_varints_are_those_of_their_documents() {
        // RFC 4648, section 10.
        for (bytes, text) in
            [("", ""), ("f", "Zg=="), ("fo", "Zm8="), ("foo", "Zm9v"), ("foob", "Zm9vYg==")]
        {
            assert_eq!(base64(bytes.as_bytes()), text);
        }
        let bytes = |number| {
            let mut out = Vec::new();
            varint(&mut out, number);
            out
        };
        assert_eq!((bytes(0), bytes(-1), bytes(1)), (vec![0], vec![1], vec![2]));
        assert_eq!((bytes(63), bytes(64)), (vec![126], vec![0x80, 1]));
        assert_eq!(bytes(i64::MIN), [0xff; 9]);
    }

    #[test]
    fn hgrm_ends_with_all_operations_and_the_largest() {
        let mut histogram = crate::stats::histogram();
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
