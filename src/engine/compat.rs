//! Released items that BeachDB itself no longer uses.

use crate::compaction::{CompactionOptions, Pressure, Shape};

impl Pressure {
    /// Of so many memtables, and of compaction where it works (`None`: it cannot, and holding up
    /// writers would not help it).
    #[must_use]
    pub fn of(memtables: f64, shape: Option<&Shape>, options: &CompactionOptions) -> Self {
        let backlog = shape.map(|shape| (shape.levels[0].tables, shape.debt));
        Self::of_backlog(memtables, backlog, options)
    }
}
