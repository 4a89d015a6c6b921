//! Stage timers: how long requests spend in each stage.
//!
//! [`StageStats`] keeps one [`hdrhistogram`] per [`Stage`] of a request; `STATUS` shows their
//! percentiles. It reads no clock: the caller passes the time.

use super::Nanos;
use hdrhistogram::Histogram;

/// The stages of a request, in order. A [`Breakdown`](super::breakdown::Breakdown) has the times of
/// one request. The histograms of [`StageStats`] count shared work once: a sync is one sample,
/// however many writes wait for it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
#[repr(u8)]
pub enum Stage {
    /// From the moment the loop learned of the request's bytes until admission. Other connections
    /// are served in this time.
    Parse,
    /// From admission to the submission of its log group. For a read, it is the wait for its
    /// confirmation round, and for the reads ahead of it.
    Queue,
    /// From submission to the start of the log job: the group before it was still syncing.
    Append,
    /// The log job: write + sync.
    Sync,
    /// From submission to the acknowledgement of the other node that completed the quorum, when
    /// that came after this node's own sync. For a read, it lasts until other nodes have confirmed
    /// the leader.
    Replicate,
    /// From the completed quorum to the commit decision.
    Commit,
    /// From the commit until the write is applied. For a read, it lasts until the entries that it
    /// must see are applied.
    Apply,
    /// A read's job on the disk lane, queueing included.
    ReadJob,
    /// From the answer to the moment the loop sends the replies of that turn. The histogram has the
    /// encoding and sending of the replies of one turn, all connections together.
    Respond,
    /// Until the socket took the last byte of the reply.
    Flush,
    /// The whole request. The histogram stops when the reply is ready, so it excludes the delay of
    /// a slow client.
    Total,
}

impl Stage {
    /// All stages in order.
    pub const ALL: [Self; 11] = [
        Self::Parse,
        Self::Queue,
        Self::Append,
        Self::Sync,
        Self::Replicate,
        Self::Commit,
        Self::Apply,
        Self::ReadJob,
        Self::Respond,
        Self::Flush,
        Self::Total,
    ];

    /// The name in STATUS, metrics, and docs.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Parse => "parse",
            Self::Queue => "queue",
            Self::Append => "append",
            Self::Sync => "sync",
            Self::Replicate => "replicate",
            Self::Commit => "commit",
            Self::Apply => "apply",
            Self::ReadJob => "read_job",
            Self::Respond => "respond",
            Self::Flush => "flush",
            Self::Total => "total",
        }
    }
}

/// The percentiles of one stage, in microseconds.
#[derive(Clone, Copy, PartialEq, Debug, Default, serde::Serialize, serde::Deserialize)]
#[expect(missing_docs, reason = "`proto-spec/status.md` describes the fields")]
pub struct StageSummary {
    #[serde(default)]
    pub count: u64,
    #[serde(default)]
    pub sum_us: f64,
    pub p50_us: f64,
    #[serde(default)]
    pub p99_us: f64,
    #[serde(default)]
    pub max_us: f64,
}

/// The histogram of a stage, as pairs of a bucket's upper bound in nanoseconds and its sample
/// count. Each power of two has eight buckets, and empty buckets are omitted. Counts only grow, so
/// the difference of two histograms describes the time between them.
pub type StageBuckets = Vec<(u64, u64)>;

/// One histogram a stage, 1 ns to 60 s at two significant digits.
#[derive(Debug)]
pub struct StageStats {
    histograms: Vec<Histogram<u64>>,
    sums_ns: [u64; Stage::ALL.len()],
}

impl Default for StageStats {
    fn default() -> Self {
        let one =
            Histogram::new_with_bounds(1, 60_000_000_000, 2).expect("constant bounds are valid");
        Self { histograms: vec![one; Stage::ALL.len()], sums_ns: [0; Stage::ALL.len()] }
    }
}

impl StageStats {
    /// Records one duration. Longer than 60 s counts as 60 s.
    pub fn record(&mut self, stage: Stage, ns: u64) {
        self.histograms[stage as usize].saturating_record(ns.max(1));
        self.sums_ns[stage as usize] += ns;
    }

    /// Records the time between two moments.
    #[inline]
    pub fn span(&mut self, stage: Stage, from: Nanos, to: Nanos) {
        self.record(stage, to.since(from));
    }

    /// The percentiles of a stage so far.
    #[must_use]
    pub fn summary(&self, stage: Stage) -> StageSummary {
        let h = &self.histograms[stage as usize];
        if h.is_empty() {
            return StageSummary::default();
        }
        let us = |ns: u64| ns as f64 / 1_000.0;
        StageSummary {
            count: h.len(),
            sum_us: us(self.sums_ns[stage as usize]),
            p50_us: us(h.value_at_quantile(0.5)),
            p99_us: us(h.value_at_quantile(0.99)),
            max_us: us(h.max()),
        }
    }

    /// Counts the samples of a stage in buckets whose upper limits are `bounds` (ascending
    /// nanoseconds). The last count has the samples above all bounds. A sample within a hundredth
    /// of a bound may be on either side of it.
    #[must_use]
    pub fn split(&self, stage: Stage, bounds: &[u64]) -> Vec<u64> {
        let histogram = &self.histograms[stage as usize];
        let mut low = histogram.min();
        // `count_between` is several times as fast as an iterator of the histogram.
        let count_up_to = |&end: &u64| {
            let high = end.min(histogram.max());
            let count = if low <= high { histogram.count_between(low, high) } else { 0 };
            low = low.max(histogram.next_non_equivalent(high));
            count
        };
        let mut counts: Vec<_> = bounds.iter().map(count_up_to).collect();
        counts.push(histogram.len() - counts.iter().sum::<u64>());
        counts
    }

    /// All samples of a stage together, in nanoseconds.
    #[must_use]
    pub const fn sum_ns(&self, stage: Stage) -> u64 {
        self.sums_ns[stage as usize]
    }

    /// The histogram of a stage so far.
    #[must_use]
    pub fn buckets(&self, stage: Stage) -> StageBuckets {
        let mut buckets = StageBuckets::new();
        for step in self.histograms[stage as usize].iter_recorded() {
            let to = bucket_end(step.value_iterated_to());
            let samples = step.count_at_value();
            match buckets.last_mut() {
                Some(last) if last.0 == to => last.1 += samples,
                _ => buckets.push((to, samples)),
            }
        }
        buckets
    }
}

/// The upper bound of the bucket that contains `ns`. Each power of two has eight buckets.
const fn bucket_end(ns: u64) -> u64 {
    let eighth = 1 << (ns | 1).ilog2().saturating_sub(3);
    ns | (eighth - 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stage_summary_has_the_percentiles() {
        let mut stats = StageStats::default();
        assert_eq!(stats.summary(Stage::Sync).count, 0);
        for us in 1..=100 {
            stats.record(Stage::Sync, us * 1_000);
        }
        let s = stats.summary(Stage::Sync);
        assert_eq!(s.count, 100);
        assert!((s.p50_us - 50.0).abs() < 1.0, "{s:?}");
        assert!((s.p99_us - 99.0).abs() < 1.5, "{s:?}");
        assert_eq!(s.sum_us, 5050.0);
    }

    #[test]
    fn a_stage_is_split_at_bounds() {
        let mut stats = StageStats::default();
        for ns in [1, 500, 5_000, 5_000, 700_000, 59_000_000_000] {
            stats.record(Stage::Sync, ns);
        }
        assert_eq!(stats.split(Stage::Sync, &[1_000, 10_000, 20_000, 1_000_000]), [2, 2, 0, 1, 1]);
        assert_eq!(stats.split(Stage::Parse, &[1_000]), [0, 0]);
        // Each sample counts once: with bounds in one bucket, and with bounds beyond all samples.
        assert_eq!(stats.split(Stage::Sync, &[5_000, 5_001, 1 << 40, 1 << 41]), [4, 0, 2, 0, 0]);
        stats.record(Stage::Apply, 5_000);
        assert_eq!(stats.split(Stage::Apply, &[10, 100, 9_000, 10_000]), [0, 0, 1, 0, 0]);
        stats.record(Stage::Apply, u64::from(u32::MAX) << 8);
        assert_eq!(stats.split(Stage::Apply, &[1 << 40, 1 << 41]), [2, 0, 0]);
        assert_eq!(stats.sum_ns(Stage::Sync), 59_000_710_501);
    }

    #[test]
    fn stage_buckets_have_every_sample_within_an_eighth_of_a_doubling() {
        let mut stats = StageStats::default();
        assert_eq!(stats.buckets(Stage::Sync), []);
        let times = [1, 9, 130, 1_000, 1_010, 1_023, 1_024, 77_777, 3_000_000, 59_000_000_000];
        for ns in times {
            stats.record(Stage::Sync, ns);
        }
        let buckets = stats.buckets(Stage::Sync);
        assert_eq!(buckets.iter().map(|(_, samples)| samples).sum::<u64>(), times.len() as u64);
        assert!(buckets.contains(&(1_023, 3)) && buckets.contains(&(1_151, 1)), "{buckets:?}");
        for ns in times {
            let (to, _) = buckets.iter().find(|(to, _)| *to >= ns).expect("its bucket");
            assert!(to - ns <= ns / 8, "{ns} is in the bucket up to {to}");
        }
    }
}
