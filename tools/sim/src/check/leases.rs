//! [`Leases`]: the leases as the log made them, by sequence number. [`lifetimes`](super::lifetimes)
//! judges them in real time.
//!
//! - grant: a lease begins, unless its id is in use. Without an id, it gets its base plus the index
//!   of the entry, or the sequence number if it has no base
//! - revoke: the lease ends, if it exists
//! - clock: the listed leases and the new ones get a deadline. Then all leases end whose deadline
//!   has passed, the earliest first
//!
//! Each lease ends under a sequence number of its own, which deletes the keys that still have this
//! lease.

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
    /// The sequence number of its grant.
    pub granted: SequenceNumber,
    /// Its time to live.
    pub ttl_ms: u64,
}

/// What an entry did to a lease.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum LeaseEvent {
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
    /// The leases that have ended, each with the sequence number of its end.
    ended: BTreeMap<LeaseId, Vec<(Lease, SequenceNumber)>>,
    last_ended: Option<LeaseId>,
    /// The id that the current entry grants, if it has a base.
    based_id: Option<LeaseId>,
}

impl Leases {
    /// The next entry about leases is `batch`.
    pub fn begin_entry(&mut self, index: LogIndex, batch: &BatchRef<'_>) {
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
        // A grant and the clock have a number of their own.
        let own = u64::from(!matches!(change, LeaseChange::Revoke { .. }));
        if last.0 < before.0 + own + ending.len() as u64 {
            return Err(format!(
                "it must end the leases {ending:?}, but its numbers are above {before} and at most {last}"
            ));
        }
        let mut events: Vec<_> = renewed.into_iter().map(LeaseEvent::Renewed).collect();
        for (id, seq) in ending.iter().zip(last.0 + 1 - ending.len() as u64..) {
            let seq = SequenceNumber(seq);
            let (lease, _) = self.live.remove(id).expect("only live leases end");
            self.ended.entry(*id).or_default().push((lease, seq));
            self.last_ended = Some(*id);
            events.push(LeaseEvent::Ended { lease, expired, seq, keys: keys.of_lease(*id, seq) });
        }
        Ok(events)
    }

    fn grant(&mut self, id: LeaseId, ttl_ms: u64, granted: SequenceNumber) -> Lease {
        let id = if id == LeaseId::ZERO { self.based_id.unwrap_or(LeaseId(granted.0)) } else { id };
        let lease = Lease { id, granted, ttl_ms };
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

    /// The lease that has this id as of `seq`.
    #[must_use]
    pub fn at(&self, id: LeaseId, seq: SequenceNumber) -> Option<Lease> {
        let ended = self.ended.get(&id).into_iter().flatten().filter(|(_, end)| *end > seq);
        let live = self.live.get(&id).map(|(lease, _)| *lease);
        ended.map(|(lease, _)| *lease).chain(live).find(|lease| lease.granted <= seq)
    }

    /// All leases as of `seq`, by id.
    #[must_use]
    pub fn all_at(&self, seq: SequenceNumber) -> BTreeMap<LeaseId, Lease> {
        let ids = self.live.keys().chain(self.ended.keys());
        ids.filter_map(|id| Some((*id, self.at(*id, seq)?))).collect()
    }

    /// Whether a lease has had this id at `since` or later.
    #[must_use]
    pub fn has_existed(&self, id: LeaseId, since: SequenceNumber) -> bool {
        let last_end = self.ended.get(&id).and_then(|ended| ended.last());
        self.live.contains_key(&id) || last_end.is_some_and(|(_, end)| *end > since)
    }

    /// A reply as of `seq` described the leases `ids` like this. A lease that does not exist has a
    /// TTL of 0.
    pub fn check(&self, ids: &[LeaseId], seq: SequenceNumber, found: &[LeaseInfo]) -> Verdict {
        let ttl_of = |id: &LeaseId| (*id, self.at(*id, seq).map_or(0, |lease| lease.ttl_ms));
        let expected: Vec<_> = ids.iter().map(ttl_of).collect();
        if found.iter().map(|info| (info.id, info.ttl_ms)).eq(expected.iter().copied())
            && found.iter().all(|info| info.remaining_ms <= info.ttl_ms)
        {
            return Ok(());
        }
        let what = format!("as of {seq}: found {found:?}, expected the TTLs {expected:?}");
        Err(Violation::new("leases-are-the-state-at-their-place", what))
    }

    /// A request that began after `since` was acknowledged got the reply that this lease does not
    /// exist.
    pub fn check_not_found(&self, id: LeaseId, since: SequenceNumber) -> Verdict {
        match self.live.get(&id) {
            Some((lease, _)) if lease.granted <= since => {
                let what = format!("{lease:?} was not found after {since}, but has not ended");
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
            leases.apply(change, written(seq), SequenceNumber(seq - 1), &keys).expect("right");
        }
        for (seq, key, lease) in [(4, "b", 1), (5, "a", 1), (6, "b", 2)] {
            let seq = SequenceNumber(seq);
            let value = Value { lease: LeaseId(lease), ..Value::first("v".into(), seq) };
            keys.set(key.into(), seq, Some(value));
        }
        (leases, keys)
    }

    fn ends(change: &LeaseChange, outcome: EntryOutcome) -> Option<Vec<(u64, u64, Vec<Bytes>)>> {
        let (mut leases, keys) = two();
        let events = leases.apply(change, outcome, SequenceNumber(6), &keys).ok()?;
        let ended = |event| match event {
            LeaseEvent::Ended { lease, seq, keys, .. } => Some((lease.id.0, seq.0, keys)),
            LeaseEvent::Renewed(_) => None,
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
            leases.check(&[id], SequenceNumber(seq), &found).is_ok()
        };
        assert!(is_right(1, 0) && is_right(2, 1_000) && is_right(7, 1_000) && is_right(8, 0));
        assert!(!is_right(7, 0) && !is_right(8, 1_000));
        assert!(leases.check_not_found(id, SequenceNumber(7)).is_ok());
        assert!(leases.check_not_found(LeaseId(1), SequenceNumber(7)).is_err());
    }
}
