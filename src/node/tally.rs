//! What a node counts for STATS and for the driver's metrics.

use beachdb_base::{Nanos, ReplicaId, Term};
use beachdb_proto::documents::{self, LogSync, Recent};
use beachdb_proto::{ErrorCode, Opcode};
use std::collections::BTreeMap;

/// The counters of STATS, and the recent events that they count.
#[derive(Debug, Default)]
pub(crate) struct Tally {
    pub counts: documents::Tally,
    last_leader: Option<(ReplicaId, Term)>,
    led_at: Latest,
    stood_still_at: Latest,
    /// The end, the duration, and the bytes of the last syncs, the newest first. A very slow disk
    /// makes too few syncs for percentiles.
    syncs: [Option<(Nanos, u64, u64)>; 5],
    /// The log group in flight, and since when.
    syncing: Option<(u64, Nanos)>,
}

/// A quarter of an hour.
const RECENT_NS: u64 = 15 * 60 * 1_000_000_000;
const RECENT_EVENTS: usize = 16;

/// The times of the last [`RECENT_EVENTS`] events of one kind, in any order.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
struct Latest([Option<Nanos>; RECENT_EVENTS]);

impl Latest {
    fn note(&mut self, now: Nanos) {
        *self.0.iter_mut().min().expect("there are some") = Some(now);
    }

    fn recent(&self, now: Nanos) -> u64 {
        self.0.iter().flatten().filter(|at| now.since(**at) <= RECENT_NS).count() as u64
    }
}

impl Tally {
    /// Counts a pause of the process or the machine.
    pub(crate) fn note_stand_still(&mut self, now: Nanos) {
        self.counts.stood_still += 1;
        self.stood_still_at.note(now);
    }

    /// A group of the log was synced.
    pub(crate) fn synced(&mut self, now: Nanos, ns: u64, bytes: u64) {
        self.counts.log_written_bytes += bytes;
        self.syncs.rotate_right(1);
        self.syncs[0] = Some((now, ns, bytes));
    }

    /// Records which log group is in flight, if any.
    pub(crate) fn syncing(&mut self, now: Nanos, group: Option<u64>) {
        let same = self.syncing.filter(|(known, _)| Some(*known) == group);
        self.syncing = same.or(group.map(|group| (group, now)));
    }

    /// How long the last sync took, or how long the present one has taken if that is longer.
    pub(crate) fn sync_ns(&self, now: Nanos) -> u64 {
        self.syncs[0].map_or(0, |(_, ns, _)| ns).max(self.running_sync_ns(now))
    }

    pub(crate) fn running_sync_ns(&self, now: Nanos) -> u64 {
        self.syncing.map_or(0, |(_, since)| now.since(since))
    }

    /// Records the present leader, if there is one, and its term.
    pub(crate) fn leader(&mut self, now: Nanos, leader: Option<ReplicaId>, term: Term) {
        let leader = leader.map(|leader| (leader, term));
        if leader.is_some() && leader != self.last_leader {
            self.last_leader = leader;
            self.counts.leader_changes += 1;
            self.led_at.note(now);
        }
    }

    /// The recent events.
    pub(crate) fn recent(&self, now: Nanos) -> Recent {
        let aged = |(end, ns, bytes)| LogSync { ns, bytes, age_ms: now.since(end) / 1_000_000 };
        Recent {
            leader_changes: self.led_at.recent(now),
            stood_still: self.stood_still_at.recent(now),
            syncs: self.syncs.map(|sync| sync.map(aged)).into(),
            syncing_ms: self.syncing.map(|(_, since)| now.since(since) / 1_000_000),
        }
    }
}

/// Answers since start-up, by request and outcome: a success, or the error's code. In STATS
/// `{"GET":{"ok":7,"BUSY":1}}`.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Outcomes(BTreeMap<(Opcode, Option<ErrorCode>), u64>);

impl Outcomes {
    /// Counts an answer.
    pub(crate) fn count(&mut self, opcode: Opcode, code: Option<ErrorCode>) {
        *self.0.entry((opcode, code)).or_default() += 1;
    }

    /// Recounts a success as `BUSY`. Both counts happen in one turn of the loop, so that no scrape
    /// sees a counter decrease.
    pub(crate) fn became_busy(&mut self, opcode: Opcode) {
        *self.0.entry((opcode, None)).or_default() -= 1;
        *self.0.entry((opcode, Some(ErrorCode::Busy))).or_default() += 1;
    }

    /// The counts by request, and then by outcome.
    pub(crate) fn by_name(&self) -> BTreeMap<String, BTreeMap<String, u64>> {
        let mut all: BTreeMap<_, BTreeMap<_, _>> = BTreeMap::new();
        for (opcode, outcome, count) in self.iter() {
            all.entry(opcode.to_owned()).or_default().insert(outcome.to_owned(), count);
        }
        all
    }

    /// Request, outcome, and how many.
    pub fn iter(&self) -> impl Iterator<Item = (&'static str, &'static str, u64)> {
        let outcome = |code: Option<ErrorCode>| code.map_or("ok", ErrorCode::name);
        self.0.iter().map(move |((opcode, code), count)| (opcode.name(), outcome(*code), *count))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn newest_syncs_are_kept_with_their_ages() {
        let mut tally = Tally::default();
        (1..=7).for_each(|ms| tally.synced(Nanos::from_millis(ms), ms, 10));
        let syncs = tally.recent(Nanos::from_millis(10)).syncs.into_iter().flatten();
        let kept: Vec<_> = syncs.map(|sync| (sync.ns, sync.age_ms)).collect();
        assert_eq!(kept, [(7, 3), (6, 4), (5, 5), (4, 6), (3, 7)]);
    }
    use beachdb_base::NodeId;

    #[test]
    fn a_leader_that_is_elected_again_counts_and_what_is_long_ago_is_not_recent() {
        let leader = |node| Some(ReplicaId { node: NodeId(node), incarnation: 1 });
        let mut tally = Tally::default();
        let mut now = Nanos(1);
        for (node, term) in [(1, 1), (1, 1), (1, 2), (2, 3)] {
            tally.leader(now, leader(node), Term(term));
            tally.leader(now, None, Term(term));
        }
        assert_eq!((tally.counts.leader_changes, tally.recent(now).leader_changes), (3, 3));
        now = now.plus(RECENT_NS + 1);
        assert_eq!((tally.counts.leader_changes, tally.recent(now).leader_changes), (3, 0));
        for term in 4..104 {
            tally.leader(now, leader(1), Term(term));
        }
        assert_eq!(tally.counts.leader_changes, 103);
        assert_eq!(tally.recent(now).leader_changes, RECENT_EVENTS as u64);
    }
}
