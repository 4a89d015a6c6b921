//! [`Pressure`]: how much the backlog of flushes and compactions slows down writers.
//!
//! The pressure is the highest of three measures. Each rises from 0 (no delay) to 1 (writes stop):
//!
//! | what waits | from | to |
//! |---|---|---|
//! | memtables that wait for their flush, the active one as far as it is full | 2 | 5 |
//! | sstables of level 0 | 4 × `l0_tables` | 9 × |
//! | debt of compaction, in bytes | 8 × the largest base level | 32 × |
//!
//! At pressure `p`, writes are admitted at [`RATE_AT_FULL`] / p² bytes per second. So low pressure
//! is not noticeable. A writer that is slightly faster than the disk slows down to the disk's
//! speed, and no writer stops abruptly.
//!
//! The backlog that existed at startup does not count. So a directory with much to compact, such as
//! one from an older release, accepts writes at once. Data that cannot be compacted does not count
//! either, such as a level 0 above a damaged sstable.
//!
//! ```text
//!  p       0.1       0.2       0.3      0.5      0.7      1
//!  MiB/s   800       200        89       32       16      8, then none
//! ```

use super::policy::{CompactionOptions, Shape};

/// The admitted bytes per second just before writes stop.
pub const RATE_AT_FULL: u64 = 8 << 20;
/// The numbers of waiting memtables at which delays begin, and at which writes stop.
const MEMTABLES: (f64, f64) = (2.0, 5.0);
/// The same bounds for level 0, in multiples of the sstable count that triggers a compaction.
const L0: (f64, f64) = (4.0, 9.0);
/// The same bounds for the debt, in multiples of the base level's largest size.
const DEBT: (f64, f64) = (8.0, 32.0);
/// The longest total delay of a write before it is refused.
pub const MAX_WRITE_STALL_NS: u64 = 1_000_000_000;

/// Why writers are delayed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum StallReason {
    /// Memtables that wait for their flush.
    #[default]
    Memtables,
    /// Sstables of level 0.
    Level0,
    /// Debt of compaction.
    Debt,
    /// A disk that is full, or that fills faster than old versions leave it.
    Space,
    /// Any of the first three, on other replicas.
    Followers,
}

/// A measure of the flushes and compactions that wait, which decides how much writers are delayed.
#[derive(Clone, Copy, PartialEq, Debug, Default)]
pub struct Pressure {
    value: f64,
    reason: StallReason,
}

impl Pressure {
    /// Computes the pressure from the number of memtables and the `backlog`: the sstables of level
    /// 0 and the debt. `backlog` is `None` if compaction cannot run, because delays would not help
    /// it.
    pub fn of(memtables: f64, backlog: Option<(usize, u64)>, options: &CompactionOptions) -> Self {
        // Each write asks, and there is rarely any pressure. So the common case has no division.
        let part = |x: f64, (from, to): (f64, f64)| {
            if x <= from { 0.0 } else { ((x - from) / (to - from)).min(1.0) }
        };
        let mut most = Self { value: part(memtables, MEMTABLES), reason: StallReason::Memtables };
        if let Some((sstables, debt)) = backlog {
            let l0 = sstables as f64 / options.l0_tables.max(1) as f64;
            let debt = debt as f64 / options.base_bytes.max(1) as f64;
            for (value, reason) in
                [(part(l0, L0), StallReason::Level0), (part(debt, DEBT), StallReason::Debt)]
            {
                if value > most.value {
                    most = Self { value, reason };
                }
            }
        }
        most
    }

    /// The pressure that admits so many bytes per second, to save space. It may be above 1.
    #[must_use]
    pub fn for_space(bytes_per_s: u64) -> Self {
        let value = (RATE_AT_FULL as f64 / bytes_per_s.max(1) as f64).sqrt();
        Self { value, reason: StallReason::Space }
    }

    /// Encodes the pressure for another replica. It rounds up, so only no pressure becomes 0.
    #[must_use]
    pub fn to_byte(self) -> u8 {
        (self.value * 255.0).ceil() as u8
    }

    /// Decodes the pressure that another replica reported.
    #[must_use]
    pub fn of_followers(byte: u8) -> Self {
        Self { value: f64::from(byte) / 255.0, reason: StallReason::Followers }
    }

    /// The one that slows writers down more.
    #[must_use]
    pub fn max(self, other: Self) -> Self {
        if other.value > self.value { other } else { self }
    }

    /// The pressure, from 0 (no delay) to 1 (writes stop).
    #[must_use]
    pub const fn value(self) -> f64 {
        self.value.min(1.0)
    }

    /// The highest of the measures. It is meaningless if the pressure is 0.
    #[must_use]
    pub const fn reason(self) -> StallReason {
        self.reason
    }

    /// Whether no write should be let in.
    #[must_use]
    pub const fn is_full(self) -> bool {
        self.value >= 1.0
    }

    /// The bytes per second to admit, or `None` for no limit.
    #[must_use]
    pub fn bytes_per_s(self) -> Option<u64> {
        (self.value > 0.0).then(|| (RATE_AT_FULL as f64 / (self.value * self.value)) as u64)
    }

    /// Nanoseconds that `bytes` take at that rate.
    #[must_use]
    pub fn ns_for(self, bytes: u64) -> u64 {
        let rate = self.bytes_per_s().unwrap_or(u64::MAX).max(1);
        u64::try_from(u128::from(bytes) * 1_000_000_000 / u128::from(rate)).unwrap_or(u64::MAX)
    }
}

/// By how much level 0 and the debt exceed the thresholds at which delays begin.
pub(super) fn excess(shape: &Shape, options: &CompactionOptions) -> (usize, u64) {
    let sstables = (L0.0 * options.l0_tables.max(1) as f64) as usize;
    let debt = (DEBT.0 * options.base_bytes.max(1) as f64) as u64;
    (shape.levels[0].tables.saturating_sub(sstables), shape.debt.saturating_sub(debt))
}

#[cfg(test)]
mod tests {
    use super::super::policy::{BOTTOM, FAN_OUT, debt};
    use super::*;

    #[test]
    fn it_rises_smoothly_and_what_compaction_cannot_help_does_not_count() {
        let options = CompactionOptions::default();
        let memtables = |n| Pressure::of(n, None, &options);
        assert_eq!(memtables(2.0).bytes_per_s(), None);
        assert_eq!(memtables(5.0).bytes_per_s(), Some(RATE_AT_FULL));
        assert!(memtables(5.0).is_full() && !memtables(4.99).is_full());
        let mut last = u64::MAX;
        for tenth in 21..=50 {
            let rate = memtables(f64::from(tenth) / 10.0).bytes_per_s().unwrap();
            assert!(rate < last, "{tenth}");
            // No step of a tenth of a memtable costs more than a factor that a writer would feel as
            // a stop.
            assert!(last == u64::MAX || rate > last / 5, "{tenth}: {last} to {rate}");
            last = rate;
        }
        let mut shape = Shape::default();
        shape.levels[0].tables = 9 * options.l0_tables;
        let of_level_0 = Pressure::of(2.1, Some((shape.levels[0].tables, shape.debt)), &options);
        assert!(of_level_0.is_full() && of_level_0.reason() == StallReason::Level0);
        assert_eq!(Pressure::of(0.0, None, &options), Pressure::default());
        let in_debt = Shape { debt: 20 * options.base_bytes, ..Shape::default() };
        let half = Pressure::of(0.0, Some((in_debt.levels[0].tables, in_debt.debt)), &options);
        assert_eq!((half.value(), half.bytes_per_s()), (0.5, Some(4 * RATE_AT_FULL)));
        assert_eq!(half.reason(), StallReason::Debt);
        assert_eq!(half.ns_for(4 * RATE_AT_FULL), 1_000_000_000);
    }

    /// A full level 0 leaves writes more than 30 MiB/s, whatever the size of the tree.
    #[test]
    fn a_tree_of_any_size_that_is_as_it_should_be_takes_a_full_level_0() {
        let options = CompactionOptions::default();
        for gib in [1, 10, 50, 100, 300, 1_000, 3_000] {
            let mut shape = Shape { base: BOTTOM, ..Shape::default() };
            let mut bytes = gib << 30;
            loop {
                let level = &mut shape.levels[usize::from(shape.base)];
                level.bytes = bytes;
                level.target = bytes;
                level.score = 1.0;
                if bytes <= options.base_bytes {
                    break;
                }
                bytes /= FAN_OUT;
                shape.base -= 1;
            }
            let sstables = 2 * options.l0_tables;
            let level_0 = &mut shape.levels[0];
            level_0.tables = sstables;
            level_0.bytes = 60 << 20 << 3;
            level_0.score = 1.0;
            shape.debt = debt(&shape);
            let rate = Pressure::of(1.0, Some((shape.levels[0].tables, shape.debt)), &options)
                .bytes_per_s();
            assert!(rate.is_none_or(|rate| rate > 30 << 20), "{gib} GiB: {rate:?}, {shape:?}");
        }
    }
}
