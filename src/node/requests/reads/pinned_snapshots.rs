//! [`PinnedSnapshots`]: the read snapshots that are pinned for scans that continue in another
//! request.
//!
//! Their number is bounded ([`MAX_WIRE_SNAPSHOTS`]). At the limit, the user with the most snapshots
//! loses the least recently used one. A snapshot expires [`WIRE_SNAPSHOT_TTL_MS`] after its last
//! use, and at the latest `WIRE_SNAPSHOT_LIFE_MS` after the first page of its scan. While it is
//! held, the engine keeps every version that it sees, and every later range delete. Scans at the
//! same sequence number share one hold of the state machine.

use beachdb_base::limits::{MAX_WIRE_SNAPSHOTS, WIRE_SNAPSHOT_TTL_MS};
use beachdb_base::{Nanos, SequenceNumber};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// The longest life of such a snapshot, from the first page of its scan, even if it is used. The
/// snapshot keeps all later versions, and all range deletes. One hour is a common history for etcd,
/// and enough to read a terabyte.
pub(crate) const WIRE_SNAPSHOT_LIFE_MS: u64 = 3_600_000;

#[derive(Debug)]
struct PinnedSnapshot {
    /// From this time on, no new scan may use the snapshot.
    until: Nanos,
    last_used: Nanos,
    /// Scans that read it now.
    users: u32,
    /// The users whose scans began at it. The empty name stands for all clients without a login.
    owners: BTreeSet<String>,
}

impl PinnedSnapshot {
    /// When the snapshot is released, unless a scan reads it before then.
    fn expiry(&self) -> Nanos {
        self.until.min(self.last_used.plus(Nanos::from_millis(WIRE_SNAPSHOT_TTL_MS).0))
    }
}

/// The pinned snapshots. A method that removes one returns the sequence number to release.
#[derive(Debug, Default)]
pub(crate) struct PinnedSnapshots {
    held: BTreeMap<SequenceNumber, PinnedSnapshot>,
}

impl PinnedSnapshots {
    /// How many are held.
    pub fn len(&self) -> usize {
        self.held.len()
    }

    /// The oldest one held.
    pub fn oldest(&self) -> Option<SequenceNumber> {
        self.held.keys().next().copied()
    }

    /// Whether this snapshot is held.
    pub fn holds(&self, seq: SequenceNumber) -> bool {
        self.held.contains_key(&seq)
    }

    /// A scan begins to read `seq`. Returns `false` if `seq` is not pinned here, or its lifetime
    /// has ended.
    pub fn begin_use(&mut self, seq: SequenceNumber, now: Nanos) -> bool {
        let Some(held) = self.held.get_mut(&seq).filter(|held| held.until > now) else {
            return false;
        };
        held.users += 1;
        held.last_used = now;
        true
    }

    /// The scan of a [`PinnedSnapshots::begin_use`] that returned true has ended.
    pub fn end_use(&mut self, seq: SequenceNumber, now: Nanos) {
        let held = self.held.get_mut(&seq).expect("a snapshot in use stays in the table");
        held.users -= 1;
        held.last_used = now;
    }

    /// Takes over a scan's pin of `seq` for its next page. `seq` was the newest state when the scan
    /// began. Returns a pin to release: this one if `seq` is already pinned or the table is full,
    /// and otherwise the evicted one, if any.
    pub fn keep(&mut self, seq: SequenceNumber, now: Nanos, owner: &str) -> Option<SequenceNumber> {
        let until = now.plus(Nanos::from_millis(WIRE_SNAPSHOT_LIFE_MS).0);
        if let Some(held) = self.held.get_mut(&seq) {
            held.until = until;
            held.last_used = now;
            held.owners.insert(owner.to_owned());
            return Some(seq);
        }
        let mut evicted = None;
        if self.held.len() >= MAX_WIRE_SNAPSHOTS {
            let Some(victim) = self.victim() else { return Some(seq) };
            self.held.remove(&victim);
            evicted = Some(victim);
        }
        let owners = [owner.to_owned()].into();
        self.held.insert(seq, PinnedSnapshot { until, last_used: now, users: 0, owners });
        evicted
    }

    /// The snapshot to evict; `None` if all are being read. A shared snapshot is ranked by the
    /// owner who has the fewest snapshots.
    fn victim(&self) -> Option<SequenceNumber> {
        let mut counts = BTreeMap::<&str, usize>::new();
        for owner in self.held.values().flat_map(|held| &held.owners) {
            *counts.entry(owner).or_default() += 1;
        }
        let share =
            |held: &PinnedSnapshot| held.owners.iter().map(|owner| counts[&owner[..]]).min();
        let unused = self.held.iter().filter(|(_, held)| held.users == 0);
        unused
            .min_by_key(|(seq, held)| (Reverse(share(held)), held.last_used, **seq))
            .map(|(seq, _)| *seq)
    }

    /// When the next one expires.
    pub fn next_expiry(&self) -> Option<Nanos> {
        let unused = self.held.values().filter(|h| h.users == 0);
        unused.map(PinnedSnapshot::expiry).min()
    }

    /// Removes the expired snapshots. The caller releases their pins.
    pub fn expire(&mut self, now: Nanos) -> Vec<SequenceNumber> {
        let expired = |h: &PinnedSnapshot| h.users == 0 && h.expiry() <= now;
        self.held.extract_if(.., |_, h| expired(h)).map(|(seq, _)| seq).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TTL: u64 = WIRE_SNAPSHOT_TTL_MS * 1_000_000;

    #[test]
    fn a_snapshot_lives_a_ttl_from_its_last_use() {
        let mut table = PinnedSnapshots::default();
        assert_eq!(table.keep(SequenceNumber(5), Nanos(0), ""), None);
        assert!(table.begin_use(SequenceNumber(5), Nanos(TTL - 1)));
        assert_eq!(table.expire(Nanos(9 * TTL)), [], "not while a scan reads it");
        table.end_use(SequenceNumber(5), Nanos(9 * TTL));
        assert_eq!(table.next_expiry(), Some(Nanos(10 * TTL)));
        assert_eq!(table.expire(Nanos(10 * TTL - 1)), []);
        assert_eq!(table.expire(Nanos(10 * TTL)), [SequenceNumber(5)]);
        assert!(!table.begin_use(SequenceNumber(5), Nanos(10 * TTL)));
    }

    /// A snapshot expires after its maximum lifetime even if it is always in use, because it
    /// retains old versions.
    #[test]
    fn a_snapshot_that_is_always_in_use_has_an_end() {
        const LIFE: u64 = WIRE_SNAPSHOT_LIFE_MS * 1_000_000;
        let seq = SequenceNumber(5);
        let mut table = PinnedSnapshots::default();
        assert_eq!(table.keep(seq, Nanos(0), ""), None);
        let mut now = Nanos(0);
        while table.begin_use(seq, now) {
            table.end_use(seq, now);
            assert_eq!(table.expire(now), []);
            now = now.plus(TTL - 1);
        }
        assert!((LIFE..LIFE + TTL).contains(&now.0), "{now:?}");
        assert_eq!(table.expire(now), [seq]);

        // Overlapping scans do not renew it either, and the scans that read it finish normally.
        assert_eq!(table.keep(seq, Nanos(0), ""), None);
        assert!(table.begin_use(seq, Nanos(LIFE - 1)) && !table.begin_use(seq, Nanos(LIFE)));
        assert_eq!(table.expire(Nanos(LIFE)), []);
        table.end_use(seq, Nanos(LIFE + 1));
        assert_eq!(table.expire(Nanos(LIFE + 1)), [seq]);

        // Nothing was written since, so it is also the present state for a scan that begins late.
        assert_eq!(table.keep(seq, Nanos(0), ""), None);
        assert_eq!(table.keep(seq, Nanos(LIFE - 1), ""), Some(seq));
        assert!(table.begin_use(seq, Nanos(LIFE)));
    }

    #[test]
    fn one_hold_per_sequence_number() {
        let mut table = PinnedSnapshots::default();
        assert_eq!(table.keep(SequenceNumber(5), Nanos(0), ""), None);
        assert_eq!(table.keep(SequenceNumber(5), Nanos(1), ""), Some(SequenceNumber(5)));
        assert_eq!(table.len(), 1);
    }

    /// Guarantee: R5
    #[test]
    fn abandoned_scans_evict_only_those_of_their_user() {
        let mut table = PinnedSnapshots::default();
        table.keep(SequenceNumber(1), Nanos(0), "careful");
        for n in 1..3 * MAX_WIRE_SNAPSHOTS as u64 {
            table.keep(SequenceNumber(n), Nanos(n), "careless");
        }
        assert!(table.holds(SequenceNumber(1)) && !table.holds(SequenceNumber(2)));
        assert_eq!(table.len(), MAX_WIRE_SNAPSHOTS);
    }

    /// Guarantee: R5
    #[test]
    fn at_the_limit_the_least_recently_used_makes_room() {
        let mut table = PinnedSnapshots::default();
        for n in 0..MAX_WIRE_SNAPSHOTS as u64 {
            assert_eq!(table.keep(SequenceNumber(n), Nanos(n), ""), None);
        }
        assert!(table.begin_use(SequenceNumber(0), Nanos(0)), "in use, so number 1 goes");
        assert_eq!(table.keep(SequenceNumber(999), Nanos(999), ""), Some(SequenceNumber(1)));
        assert_eq!(table.len(), MAX_WIRE_SNAPSHOTS);
    }
}
