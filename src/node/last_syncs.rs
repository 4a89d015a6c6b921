//! [`LastSyncs`]: the last few syncs of the log. A very slow disk makes too few syncs for
//! percentiles, and totals say little about now.

use beachdb_base::Nanos;
use beachdb_proto::documents::LogSync;

/// How many syncs are kept.
pub(crate) const SYNCS: usize = 5;

/// The end, the duration, and the bytes of each sync, the newest first.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct LastSyncs([Option<(Nanos, u64, u64)>; SYNCS]);

impl LastSyncs {
    pub fn note(&mut self, now: Nanos, ns: u64, bytes: u64) {
        self.0.rotate_right(1);
        self.0[0] = Some((now, ns, bytes));
    }

    pub fn last_ns(&self) -> u64 {
        self.0[0].map_or(0, |(_, ns, _)| ns)
    }

    pub fn at(&self, now: Nanos) -> [Option<LogSync>; SYNCS] {
        let aged = |(end, ns, bytes)| LogSync { ns, bytes, age_ms: now.since(end) / 1_000_000 };
        self.0.map(|sync| sync.map(aged))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn newest_syncs_are_kept_with_their_ages() {
        let mut syncs = LastSyncs::default();
        (1..=7).for_each(|ms| syncs.note(Nanos::from_millis(ms), ms, 10));
        let kept =
            syncs.at(Nanos::from_millis(10)).map(|sync| sync.map(|sync| (sync.ns, sync.age_ms)));
        assert_eq!(kept, [(7, 3), (6, 4), (5, 5), (4, 6), (3, 7)].map(Some));
    }
}
