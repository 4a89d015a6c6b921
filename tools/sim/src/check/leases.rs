//! [`Leases`]: the leases as the log made them, by log index. [`lifetimes`](super::lifetimes)
//! judges them in real time.
//!
//! - grant: a lease begins, unless its id is in use. Without an id, it gets its base plus the index
//!   of the entry, or the sequence number if it has no base
//! - revoke: the lease ends, if it exists
//! - clock: the listed leases and the new ones get a deadline. Then all leases end whose deadline
//!   has passed, the earliest first
//!
//! A lease with keys ends under a sequence number of its own, which deletes them. In a cluster with
//! revisions, nothing else about leases takes a number. A reply names only a sequence number, so it
//! must match one of the [states](Leases::states) with this number.

use super::history::Floor;
use super::versions::Versions;
use crate::hooks::{Verdict, Violation};
use beachdb_base::batch::BatchRef;
use beachdb_base::lease::{LeaseChange, id_base};
use beachdb_base::{LeaseId, LogIndex, SequenceNumber};
use beachdb_node::EntryOutcome;
use beachdb_proto::{ErrorCode, LeaseInfo};
use bytes::Bytes;
use std::collections::BTreeMap;

/// One lease. Its id may be granted again after it has ended.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Lease {
    /// Its id.
    pub id: LeaseId,
    /// The entry that has granted it.
    pub granted: LogIndex,
    /// Its time to live.
    pub ttl_ms: u64,
}

/// What an entry did to a lease.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum LeaseEvent {
    /// The entry is a CLOCK. This event precedes its others.
    Clock,
    /// It was granted or renewed.
    Renewed(Lease),
    /// It has ended.
    Ended {
        /// The lease.
        lease: Lease,
        /// Whether its time was over; otherwise it was revoked.
        expired: bool,
        /// The sequence number of the end.
        seq: SequenceNumber,
        /// The keys that it deletes, in ascending order.
        keys: Vec<Bytes>,
    },
}

/// The model of the leases and their keys.
#[derive(Debug, Default)]
pub struct Leases {
    clock_ms: u64,
    /// The leases that have not ended, each with its deadline once its time runs.
    live: BTreeMap<LeaseId, (Lease, Option<u64>)>,
    /// The leases that have ended, each with the entry that has ended it.
    ended: BTreeMap<LeaseId, Vec<(Lease, LogIndex)>>,
    last_ended: Option<LeaseId>,
    /// The id that the current entry grants, if it has a base.
    based_id: Option<LeaseId>,
    index: LogIndex,
    /// The entries that have granted or ended a lease, in order.
    steps: Vec<Step>,
    /// Only changes of keys take sequence numbers.
    pub has_revisions: bool,
}

/// An entry that has granted or ended a lease.
#[derive(Clone, Copy, Debug)]
struct Step {
    index: LogIndex,
    /// The last sequence number after it.
    seq: SequenceNumber,
    /// No earlier state has this number.
    is_numbered: bool,
}

impl Leases {
    /// The next entry about leases is `batch`.
    pub fn begin_entry(&mut self, index: LogIndex, batch: &BatchRef<'_>) {
        self.index = index;
        self.based_id = id_base(batch).map(|base| LeaseId(base + index.0));
    }

    /// The next entry about leases came to `outcome`. At least the numbers up to `before` were in
    /// use before it.
    pub fn apply(
        &mut self,
        change: &LeaseChange,
        outcome: EntryOutcome,
        before: SequenceNumber,
        keys: &Versions,
    ) -> Result<Vec<LeaseEvent>, String> {
        let refusal = match change {
            LeaseChange::Grant { id, .. } if self.live.contains_key(id) => {
                Some(ErrorCode::LeaseExists)
            }
            LeaseChange::Revoke { id, .. } if !self.live.contains_key(id) => {
                Some(ErrorCode::LeaseNotFound)
            }
            _ => None,
        };
        let last = match (outcome, refusal) {
            (EntryOutcome::Written { last_seq, .. }, None) => last_seq,
            (EntryOutcome::Refused(code), Some(expected)) if code == expected => {
                return Ok(Vec::new());
            }
            _ => {
                return Err(format!("it came to {outcome:?}; the expected refusal is {refusal:?}"));
            }
        };
        let (renewed, ending) = match change {
            LeaseChange::Grant { id, ttl_ms, .. } => (vec![self.grant(*id, *ttl_ms, last)], vec![]),
            LeaseChange::Revoke { id, .. } => (vec![], vec![*id]),
            LeaseChange::Clock { now_ms, renewals } => {
                (self.advance(*now_ms, &renewals.ids), self.overdue())
            }
        };
        let expired = matches!(change, LeaseChange::Clock { .. });
        let own = !self.has_revisions && !matches!(change, LeaseChange::Revoke { .. });
        let ending: Vec<_> = ending.into_iter().map(|id| (id, keys.of_lease(id, last))).collect();
        let has_revisions = self.has_revisions;
        let numbers = |keys: &[Bytes]| u64::from(!has_revisions || !keys.is_empty());
        let of_endings: u64 = ending.iter().map(|(_, keys)| numbers(keys)).sum();
        if last.0 < before.0 + u64::from(own) + of_endings {
            return Err(format!(
                "it must end the leases {ending:?}, but its numbers are above {before} and at most {last}"
            ));
        }
        if !ending.is_empty() || matches!(change, LeaseChange::Grant { .. }) {
            let is_numbered = own || of_endings > 0;
            self.steps.push(Step { index: self.index, seq: last, is_numbered });
        }
        let mut events = Vec::from_iter(expired.then_some(LeaseEvent::Clock));
        events.extend(renewed.into_iter().map(LeaseEvent::Renewed));
        let mut seq = SequenceNumber(last.0 - of_endings);
        for (id, keys) in ending {
            seq.0 += numbers(&keys);
            let (lease, _) = self.live.remove(&id).expect("only live leases end");
            self.ended.entry(id).or_default().push((lease, self.index));
            self.last_ended = Some(id);
            events.push(LeaseEvent::Ended { lease, expired, seq, keys });
        }
        Ok(events)
    }

    fn grant(&mut self, id: LeaseId, ttl_ms: u64, seq: SequenceNumber) -> Lease {
        let id = if id == LeaseId::ZERO { self.based_id.unwrap_or(LeaseId(seq.0)) } else { id };
        let lease = Lease { id, granted: self.index, ttl_ms };
        self.live.insert(id, (lease, None));
        lease
    }

    /// Returns the leases that are renewed.
    fn advance(&mut self, now_ms: u64, listed: &[LeaseId]) -> Vec<Lease> {
        self.clock_ms = self.clock_ms.max(now_ms);
        let mut renewed = Vec::new();
        for (lease, deadline) in self.live.values_mut() {
            let is_listed = listed.contains(&lease.id);
            if is_listed || deadline.is_none() {
                *deadline = Some(self.clock_ms + lease.ttl_ms);
            }
            renewed.extend(is_listed.then_some(*lease));
        }
        renewed
    }

    fn overdue(&self) -> Vec<LeaseId> {
        let running = self.live.iter().filter_map(|(id, (_, deadline))| Some(((*deadline)?, *id)));
        let mut due: Vec<_> = running.filter(|(deadline, _)| *deadline < self.clock_ms).collect();
        due.sort_unstable();
        due.into_iter().map(|(_, id)| id).collect()
    }

    /// The ids that clients are likely to name: the live leases, and the one that ended last.
    #[must_use]
    pub fn recent(&self) -> Vec<LeaseId> {
        self.live.keys().copied().chain(self.last_ended).collect()
    }

    /// The states of the leases that have the sequence number `seq`, and last until the entry
    /// `since` or longer. Each is named by the entry with which it begins.
    #[must_use]
    pub fn states(&self, seq: SequenceNumber, since: LogIndex) -> Vec<LogIndex> {
        let first = self.steps.partition_point(|step| step.seq < seq);
        let same = self.steps[first..].iter().take_while(|step| step.seq == seq);
        let earlier = self.steps[..first].last().map_or(LogIndex::ZERO, |step| step.index);
        let is_numbered = same.clone().any(|step| step.is_numbered);
        let earlier = (!is_numbered).then_some(earlier);
        let mut states: Vec<_> = earlier.into_iter().chain(same.map(|step| step.index)).collect();
        states.drain(..states.partition_point(|index| *index <= since).saturating_sub(1));
        states
    }

    /// The earliest state that a request may see if it began above `floor`.
    fn earliest(&self, floor: Floor) -> LogIndex {
        floor.index.max(self.states(floor.seq, floor.index)[0])
    }

    /// Whether this entry has changed leases without a sequence number.
    #[must_use]
    pub fn is_unnumbered(&self, index: LogIndex) -> bool {
        let found = self.steps.binary_search_by_key(&index, |step| step.index);
        found.is_ok_and(|n| !self.steps[n].is_numbered)
    }

    /// The lease that has this id after the entry `index`.
    #[must_use]
    pub fn at(&self, id: LeaseId, index: LogIndex) -> Option<Lease> {
        let ended = self.ended.get(&id).into_iter().flatten().filter(|(_, end)| *end > index);
        let live = self.live.get(&id).map(|(lease, _)| *lease);
        ended.map(|(lease, _)| *lease).chain(live).find(|lease| lease.granted <= index)
    }

    /// All leases after the entry `index`, by id.
    #[must_use]
    pub fn all_at(&self, index: LogIndex) -> BTreeMap<LeaseId, Lease> {
        let ids = self.live.keys().chain(self.ended.keys());
        ids.filter_map(|id| Some((*id, self.at(*id, index)?))).collect()
    }

    /// Whether a lease has had this id at `floor` or later.
    #[must_use]
    pub fn has_existed(&self, id: LeaseId, floor: Floor) -> bool {
        let last_end = self.ended.get(&id).and_then(|ended| ended.last());
        self.live.contains_key(&id) || last_end.is_some_and(|(_, end)| *end > self.earliest(floor))
    }

    /// Whether `found` describes the leases `ids` after the entry `index`. A lease that does not
    /// exist has a TTL of 0.
    #[must_use]
    pub fn matches(&self, ids: &[LeaseId], index: LogIndex, found: &[LeaseInfo]) -> bool {
        let ttl_of = |id: &LeaseId| (*id, self.at(*id, index).map_or(0, |lease| lease.ttl_ms));
        found.iter().map(|info| (info.id, info.ttl_ms)).eq(ids.iter().map(ttl_of))
            && found.iter().all(|info| info.remaining_ms <= info.ttl_ms)
    }

    /// A request that began above `floor` got the reply that this lease does not exist.
    pub fn check_not_found(&self, id: LeaseId, floor: Floor) -> Verdict {
        match self.live.get(&id) {
            Some((lease, _)) if lease.granted <= self.earliest(floor) => {
                let what = format!("{lease:?} was not found after {floor:?}, but has not ended");
                Err(Violation::new("leases-are-the-state-at-their-place", what))
            }
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::versions::Value;
    use beachdb_base::lease::Renewals;

    const fn written(seq: u64) -> EntryOutcome {
        EntryOutcome::Written { first_seq: SequenceNumber(seq), last_seq: SequenceNumber(seq) }
    }

    fn clock(now_ms: u64, ids: &[u64]) -> LeaseChange {
        let ids = ids.iter().copied().map(LeaseId).collect();
        LeaseChange::Clock { now_ms, renewals: Renewals { rounds: Vec::new(), ids } }
    }

    /// Leases 1 and 2 have the deadline 1,100. Key `a` has lease 1, and key `b` has moved from
    /// lease 1 to lease 2.
    fn two() -> (Leases, Versions) {
        let (mut leases, mut keys) = (Leases::default(), Versions::default());
        let grant = LeaseChange::Grant { id: LeaseId::ZERO, ttl_ms: 1_000, owner: None };
        for (seq, change) in [(1, &grant), (2, &grant), (3, &clock(100, &[]))] {
            leases.index = LogIndex(seq);
            leases.apply(change, written(seq), SequenceNumber(seq - 1), &keys).expect("right");
        }
        for (seq, key, lease) in [(4, "b", 1), (5, "a", 1), (6, "b", 2)] {
            let seq = SequenceNumber(seq);
            let value = Value { lease: LeaseId(lease), ..Value::first("v".into(), seq) };
            keys.set(key.into(), seq, Some(value));
        }
        leases.index = LogIndex(7);
        (leases, keys)
    }

    fn ends(change: &LeaseChange, outcome: EntryOutcome) -> Option<Vec<(u64, u64, Vec<Bytes>)>> {
        let (mut leases, keys) = two();
        let events = leases.apply(change, outcome, SequenceNumber(6), &keys).ok()?;
        let ended = |event| match event {
            LeaseEvent::Ended { lease, seq, keys, .. } => Some((lease.id.0, seq.0, keys)),
            LeaseEvent::Clock | LeaseEvent::Renewed(_) => None,
        };
        Some(events.into_iter().filter_map(ended).collect())
    }

    #[test]
    fn lease_ends_after_its_deadline_under_its_own_number() {
        let (a, b) = (vec![Bytes::from("a")], vec![Bytes::from("b")]);
        assert_eq!(ends(&clock(1_100, &[]), written(7)), Some(vec![]));
        assert_eq!(ends(&clock(1_101, &[1]), written(8)), Some(vec![(2, 8, b.clone())]));
        assert_eq!(ends(&clock(1_101, &[]), written(9)), Some(vec![(1, 8, a), (2, 9, b)]));
        assert_eq!(ends(&clock(1_101, &[]), written(8)), None, "two ends share a number");
    }

    #[test]
    fn lease_refusals_follow_from_the_log() {
        let revoke = |id| LeaseChange::Revoke { id: LeaseId(id), user: None };
        let not_found = EntryOutcome::Refused(ErrorCode::LeaseNotFound);
        assert_eq!(ends(&revoke(3), not_found), Some(vec![]));
        assert_eq!(ends(&revoke(3), written(7)), None);
        assert_eq!(ends(&revoke(2), not_found), None);
        let grant = LeaseChange::Grant { id: LeaseId(2), ttl_ms: 5, owner: None };
        assert_eq!(ends(&grant, written(7)), None, "the id is in use");
    }

    #[test]
    fn lease_replies_are_the_state_at_their_place() {
        let (mut leases, keys) = two();
        leases.apply(&clock(2_000, &[1]), written(8), SequenceNumber(6), &keys).expect("right");
        let id = LeaseId(2);
        let is_right = |seq, ttl_ms| {
            let found = [LeaseInfo { id, ttl_ms, remaining_ms: 0 }];
            let states = leases.states(SequenceNumber(seq), LogIndex::ZERO);
            states.iter().any(|index| leases.matches(&[id], *index, &found))
        };
        assert!(is_right(1, 0) && is_right(2, 1_000) && is_right(7, 1_000) && is_right(8, 0));
        assert!(!is_right(7, 0) && !is_right(8, 1_000));
        let floor = Floor { index: LogIndex::ZERO, seq: SequenceNumber(7) };
        assert!(leases.check_not_found(id, floor).is_ok());
        assert!(leases.check_not_found(LeaseId(1), floor).is_err());
    }

    #[test]
    fn lease_states_share_a_revision() {
        let (mut leases, keys) = two();
        leases.has_revisions = true;
        let id = LeaseId(9);
        let revoke = |id| LeaseChange::Revoke { id, user: None };
        let grant = LeaseChange::Grant { id, ttl_ms: 5, owner: None };
        for (index, change, seq) in [(7, grant, 6), (8, revoke(id), 6), (9, revoke(LeaseId(1)), 7)]
        {
            leases.index = LogIndex(index);
            leases.apply(&change, written(seq), SequenceNumber(6), &keys).expect("right");
        }
        let states = |seq, since| leases.states(SequenceNumber(seq), LogIndex(since));
        assert_eq!(states(6, 0), [2, 7, 8].map(LogIndex));
        assert_eq!(states(6, 7), [7, 8].map(LogIndex));
        assert_eq!(states(7, 0), [LogIndex(9)]);
    }
}
