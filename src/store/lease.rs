//! [`Leases`]: the leases of the cluster and the lease clock, as of the last applied entry.
//!
//! A lease has a time to live (TTL), and keys can be attached to it. If its client stops renewing
//! it, the lease expires and its keys are deleted. All replicas must delete them at the same log
//! entry, but their clocks differ. The leader therefore writes the time into the log, in CLOCK
//! entries, which also list the renewed leases. The latest such time is the *lease clock*.
//!
//! ```text
//!  GRANT ──▶ granted ── the next CLOCK ──▶ running
//!    ┌────────────────────────────────────────┘
//!    ├─ a CLOCK that lists it ──────────────▶ running, deadline = that clock + TTL
//!    ├─ a CLOCK that is past its deadline ──▶ ended, with its keys
//!    └─ REVOKE ─────────────────────────────▶ ended, with its keys
//! ```
//!
//! The clock, each lease, and each [attachment](crate::txn::attachments) of a
//! key are each stored as one *row*, an internal key. `proto-spec/leases.md` has the layouts.
//!
//! Invariants:
//! - The state in memory is a function of the rows, and the rows change in the same apply as the
//!   data.
//! - Nothing here reads a clock. `lease_clock` decides what
//!   the leader proposes.
//! - Every lease ends under a sequence number of its own.
//! - One entry ends at most `MAX_ENDINGS` leases, with at most as many attachments as one lease
//!   may have. The others remain until the next entry.

use crate::apply::row_name;
use crate::features::FEATURE_REVISIONS;
use crate::session::RowError;
use crate::txn::attachments::AttachmentChange;
use beachdb_base::batch::RESERVED_KEY_PREFIX;
use beachdb_base::lease::{ID_BASES, LeaseChange, link_name};
use beachdb_base::limits::{MAX_LEASE_KEY_BYTES, MAX_LEASE_KEYS, MAX_LEASE_TTL_MS, MAX_LEASES};
use beachdb_base::{InternalOp, LeaseId, LogIndex, SequenceNumber};
use beachdb_proto::ErrorCode;
use beachdb_proto::documents::LeaseStats;
use byteorder::{BigEndian, ByteOrder};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

pub mod rights;

/// The byte after [`RESERVED_KEY_PREFIX`] in the keys of leases.
pub const LEASE_ROWS: u8 = b'l';
/// The byte after [`RESERVED_KEY_PREFIX`] in the key of the lease clock.
pub const CLOCK_ROW: u8 = b't';
const ROW_VERSION: u8 = 1;
const ROW_FIXED_BYTES: usize = 25;
/// The deadline of a lease between its grant and the next CLOCK entry.
const NOT_STARTED: u64 = 0;
/// Most leases that one entry ends.
const MAX_ENDINGS: usize = 1_024;
/// A lease is *fresh* for its TTL divided by this number after each renewal.
const FRESH_DIVISOR: u64 = 5;

/// One lease.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Lease {
    /// Its time to live after each renewal.
    pub ttl_ms: u64,
    /// It ends when the lease clock is past this time.
    deadline_ms: u64,
    /// The user who was granted it.
    pub owner: Option<Box<str>>,
    /// Its attachments, including stale ones.
    pub attachments: AttachmentCount,
}

/// The number of attachments, and the bytes of their keys.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct AttachmentCount {
    keys: usize,
    bytes: usize,
}

/// A lease with its keys, as they are before it ends.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Ending {
    /// The lease.
    pub id: LeaseId,
    /// The keys that have the lease, in ascending order.
    pub keys: Vec<Bytes>,
    /// The keys that have an attachment, but no longer the lease.
    pub stale: Vec<Bytes>,
}

/// Why a grant or a revocation changes nothing.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[expect(missing_docs, reason = "each variant has its message")]
pub enum LeaseRefusal {
    #[error("lease {0} has ended or was never granted")]
    NotFound(LeaseId),
    #[error("lease {0} exists already; choose another id, or let the server choose one")]
    Exists(LeaseId),
    /// The cluster has the most leases that it may have.
    #[error(
        "the cluster has {MAX_LEASES} leases, which is the limit; revoke some, or let keys share a lease"
    )]
    TooMany,
    #[error("lease {0} belongs to another user")]
    NotOwner(LeaseId),
    #[error("lease {0} has keys that the user may not write")]
    ForeignKeys(LeaseId),
}

/// All leases that have not ended, and the lease clock.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Leases {
    clock_ms: u64,
    by_id: BTreeMap<LeaseId, Lease>,
    /// The same leases in order of expiry. Those that have not started come first.
    by_deadline: BTreeSet<(u64, LeaseId)>,
    /// The same leases by [`Lease::fresh_until_ms`].
    by_freshness: BTreeSet<(u64, LeaseId)>,
    /// The number of leases of each user who owns any.
    by_owner: BTreeMap<Box<str>, usize>,
}

impl LeaseRefusal {
    /// The error that a client receives.
    pub const fn code(self) -> ErrorCode {
        match self {
            Self::NotFound(_) => ErrorCode::LeaseNotFound,
            Self::Exists(_) => ErrorCode::LeaseExists,
            Self::TooMany => ErrorCode::LeaseLimit,
            Self::NotOwner(_) | Self::ForeignKeys(_) => ErrorCode::PermissionDenied,
        }
    }
}

impl AttachmentCount {
    pub(crate) fn change(&mut self, attachment: &AttachmentChange) {
        let sign: isize = if attachment.is_added { 1 } else { -1 };
        self.keys = self.keys.saturating_add_signed(sign);
        self.bytes = self.bytes.saturating_add_signed(sign * attachment.key.len() as isize);
    }

    pub(crate) const fn is_too_large(self) -> bool {
        self.keys > MAX_LEASE_KEYS || self.bytes > MAX_LEASE_KEY_BYTES
    }
}

impl Lease {
    /// The time until it ends, if the lease clock shows `now_ms`.
    pub fn remaining_ms(&self, now_ms: u64) -> u64 {
        match self.deadline_ms {
            NOT_STARTED => self.ttl_ms,
            deadline_ms => deadline_ms.saturating_sub(now_ms).min(self.ttl_ms),
        }
    }

    /// The time at which it stops being [fresh](FRESH_DIVISOR); 0 if it has not started.
    const fn fresh_until_ms(&self) -> u64 {
        self.deadline_ms.saturating_sub(self.ttl_ms - self.ttl_ms / FRESH_DIVISOR)
    }

    /// Whether `user` may use it. `None` is an admin, or any client of a cluster without logins.
    /// Without an owner, [its keys](crate::lease::rights) may restrict it further.
    pub fn is_open_to(&self, user: Option<&str>) -> bool {
        user.is_none() || self.owner.is_none() || self.owner.as_deref() == user
    }

    /// Encodes the lease as a write of its row.
    fn row(&self, id: LeaseId) -> InternalOp {
        let mut value = vec![ROW_VERSION; ROW_FIXED_BYTES];
        BigEndian::write_u64(&mut value[1..], self.ttl_ms);
        BigEndian::write_u64(&mut value[9..], self.deadline_ms);
        BigEndian::write_u32(&mut value[17..], self.attachments.keys as u32);
        BigEndian::write_u32(&mut value[21..], self.attachments.bytes as u32);
        value.extend_from_slice(self.owner.as_deref().unwrap_or_default().as_bytes());
        InternalOp::put(&row_name(LEASE_ROWS, id.0), value)
    }

    /// Decodes the value of a row. Returns `None` if it is damaged or has an unknown version.
    fn decode(value: &[u8]) -> Option<Self> {
        let (fixed, owner) = value.split_first_chunk::<ROW_FIXED_BYTES>()?;
        let ttl_ms = BigEndian::read_u64(&fixed[1..]);
        if fixed[0] != ROW_VERSION || !(1..=MAX_LEASE_TTL_MS).contains(&ttl_ms) {
            return None;
        }

        let deadline_ms = BigEndian::read_u64(&fixed[9..]);
        let keys = BigEndian::read_u32(&fixed[17..]) as usize;
        let bytes = BigEndian::read_u32(&fixed[21..]) as usize;
        let owner = std::str::from_utf8(owner).ok()?;
        let owner = if owner.is_empty() { None } else { Some(owner.into()) };
        Some(Self { ttl_ms, deadline_ms, owner, attachments: AttachmentCount { keys, bytes } })
    }
}

impl Leases {
    /// Loads the stored row of a lease or of the clock.
    pub fn take_row(&mut self, key: &[u8], value: &[u8]) -> Result<(), RowError> {
        let damaged = || RowError::new(key, "not version 1 of a lease or of the lease clock");
        match &key[RESERVED_KEY_PREFIX.len()..] {
            [LEASE_ROWS, id @ ..] => {
                let id = LeaseId(u64::from_be_bytes(id.try_into().map_err(|_| damaged())?));
                self.insert(id, Lease::decode(value).ok_or_else(damaged)?);
            }
            _ => self.clock_ms = u64::from_be_bytes(value.try_into().map_err(|_| damaged())?),
        }
        Ok(())
    }

    /// The lease, unless it has ended.
    pub fn get(&self, id: LeaseId) -> Option<&Lease> {
        self.by_id.get(&id)
    }

    /// The number of leases that a user owns.
    pub fn owned_by(&self, user: &str) -> usize {
        self.by_owner.get(user).copied().unwrap_or(0)
    }

    /// The leases with a greater id than `id`, in order.
    pub fn after(&self, id: LeaseId) -> impl Iterator<Item = (LeaseId, &Lease)> {
        self.by_id.range((Bound::Excluded(id), Bound::Unbounded)).map(|(id, lease)| (*id, lease))
    }

    /// The time of the lease clock.
    pub const fn clock_ms(&self) -> u64 {
        self.clock_ms
    }

    /// The first time of the lease clock at which an entry would start or end a lease; `None`:
    /// there are no leases.
    pub fn next_due_ms(&self) -> Option<u64> {
        let &(deadline_ms, _) = self.by_deadline.first()?;
        if deadline_ms == NOT_STARTED {
            return Some(0);
        }
        Some(deadline_ms.saturating_add(1))
    }

    /// How long after `now_ms` renewals can wait without a risk to any lease.
    ///
    /// A client may wait for one reply before it renews its next lease, on any connection or node.
    /// The server cannot know this, so it assumes that one such client holds all leases.
    pub fn spare_ms(&self, now_ms: u64) -> u64 {
        let (Some((deadline_ms, _)), Some((fresh_until_ms, _))) =
            (self.by_deadline.first(), self.by_freshness.first())
        else {
            return u64::MAX;
        };

        // The client may reach the lease that ends first only after a delay for every other one.
        let share_ms = deadline_ms.saturating_sub(now_ms) / 3 * 2 / self.by_id.len() as u64;

        // The client may also sleep between its passes, or change their order. All delays together
        // therefore take only the time in which a lease is fresh.
        share_ms.min(fresh_until_ms.saturating_sub(now_ms))
    }

    /// Whether expired leases remain, because the last entry could not end them all.
    pub fn has_overdue(&self) -> bool {
        self.expired(self.clock_ms).next().is_some()
    }

    /// The figures for STATS.
    pub fn stats(&self) -> LeaseStats {
        LeaseStats {
            live: self.by_id.len() as u64,
            max: MAX_LEASES as u64,
            clock_ms: self.clock_ms,
        }
    }

    /// The leases that `change` ends, in order. Changes nothing.
    pub fn ended_by(&self, change: &LeaseChange, own_clock_ms: u64) -> Vec<LeaseId> {
        let (now_ms, renewed) = match change {
            LeaseChange::Grant { .. } => return Vec::new(),
            LeaseChange::Revoke { id, user } => {
                let may_revoke = self.owned(*id, user.as_deref()).is_ok();
                return if may_revoke { vec![*id] } else { Vec::new() };
            }
            LeaseChange::Clock { now_ms, renewals } => (self.clock_ms.max(*now_ms), &renewals.ids),
        };
        let now_ms =
            if beachdb_base::planted!(LeaseEndsByOwnClock) { own_clock_ms } else { now_ms };

        // A renewal in the same entry saves a lease, even if its deadline has passed.
        let due = self.expired(now_ms).filter(|id| renewed.binary_search(id).is_err());

        // Limit the work of one entry. The first lease always ends, so that expiry makes progress.
        let mut total = AttachmentCount::default();
        let mut ended = Vec::new();
        for id in due.take(MAX_ENDINGS) {
            let attachments = self.by_id[&id].attachments;
            total.keys += attachments.keys;
            total.bytes += attachments.bytes;
            if !ended.is_empty() && total.is_too_large() {
                break;
            }
            ended.push(id);
        }
        ended
    }

    /// The running leases whose deadline is before `now_ms`, the earliest first.
    pub fn expired(&self, now_ms: u64) -> impl Iterator<Item = LeaseId> {
        let running = self.by_deadline.range((NOT_STARTED + 1, LeaseId::ZERO)..);
        running.take_while(move |(deadline_ms, _)| *deadline_ms < now_ms).map(|(_, id)| *id)
    }

    /// A lease that exists, and that `user` [may use](Lease::is_open_to).
    pub fn owned(&self, id: LeaseId, user: Option<&str>) -> Result<&Lease, LeaseRefusal> {
        let lease = self.get(id).ok_or(LeaseRefusal::NotFound(id))?;
        if !lease.is_open_to(user) {
            return Err(LeaseRefusal::NotOwner(id));
        }
        Ok(lease)
    }

    /// Begins a lease, and returns its id. If `id` is 0, it takes the first unused one of `ids`.
    /// The changed rows are appended to `rows`, here and below.
    pub fn grant(
        &mut self,
        (id, ttl_ms, owner): (LeaseId, u64, Option<&str>),
        mut ids: impl Iterator<Item = LeaseId>,
        rows: &mut Vec<InternalOp>,
    ) -> Result<LeaseId, LeaseRefusal> {
        if self.by_id.contains_key(&id) {
            return Err(LeaseRefusal::Exists(id));
        }
        if self.by_id.len() >= MAX_LEASES {
            return Err(LeaseRefusal::TooMany);
        }

        let id = match id {
            LeaseId::ZERO => {
                ids.find(|id| !self.by_id.contains_key(id)).ok_or(LeaseRefusal::TooMany)?
            }
            id => id,
        };

        // A grant carries no time, and the lease clock may be old. The next CLOCK sets the
        // deadline.
        let owner = owner.map(Box::from);
        let attachments = AttachmentCount::default();
        let lease = Lease { ttl_ms, deadline_ms: NOT_STARTED, owner, attachments };
        rows.push(lease.row(id));
        self.insert(id, lease);
        Ok(id)
    }

    /// Sets the clock, renews those of `renewed` that exist, and starts the time of the leases that
    /// were granted since the last call.
    pub fn advance(&mut self, now_ms: u64, renewed: &[LeaseId], rows: &mut Vec<InternalOp>) {
        // The lease clock never runs backwards.
        self.clock_ms = self.clock_ms.max(now_ms);
        rows.push(InternalOp::put(&[CLOCK_ROW], self.clock_ms.to_be_bytes().to_vec()));

        for id in renewed {
            self.renew(*id, rows);
        }

        // New leases sort first. A renewal gives each a deadline, which moves it from the front.
        while let Some(&(NOT_STARTED, id)) = self.by_deadline.first() {
            self.renew(id, rows);
        }
    }

    /// Sets the deadline of a lease to one TTL from now. A lease that has ended is ignored.
    fn renew(&mut self, id: LeaseId, rows: &mut Vec<InternalOp>) {
        let Some(lease) = self.by_id.get_mut(&id) else { return };
        let was_indexed = self.by_deadline.remove(&(lease.deadline_ms, id));
        debug_assert!(was_indexed, "every lease is indexed by its deadline");
        self.by_freshness.remove(&(lease.fresh_until_ms(), id));

        lease.deadline_ms = self.clock_ms.saturating_add(lease.ttl_ms);
        self.by_deadline.insert((lease.deadline_ms, id));
        self.by_freshness.insert((lease.fresh_until_ms(), id));
        rows.push(lease.row(id));
    }

    /// Removes a lease and its attachments. The caller deletes its keys under the same sequence
    /// number.
    pub fn end(&mut self, ending: &Ending, rows: &mut Vec<InternalOp>) {
        let Ending { id, keys, stale } = ending;
        let lease = self.by_id.remove(id).expect("only a lease that exists ends");
        let was_indexed = self.by_deadline.remove(&(lease.deadline_ms, *id));
        debug_assert!(was_indexed, "every lease is indexed by its deadline");
        self.by_freshness.remove(&(lease.fresh_until_ms(), *id));

        if let Some(owner) = lease.owner {
            match self.owned_by(&owner) {
                1 => self.by_owner.remove(&owner),
                count => self.by_owner.insert(owner, count - 1),
            };
        }

        rows.push(InternalOp::delete(&row_name(LEASE_ROWS, id.0)));
        rows.extend(keys.iter().chain(stale).map(|key| InternalOp::delete(&link_name(*id, key))));
    }

    /// Removes all leases. Their attachments remain, but are only hints about keys that this region
    /// does not have.
    pub fn clear(&mut self, rows: &mut Vec<InternalOp>) {
        let ids = std::mem::take(&mut self.by_id).into_keys();
        rows.extend(ids.map(|id| InternalOp::delete(&row_name(LEASE_ROWS, id.0))));
        self.by_deadline.clear();
        self.by_freshness.clear();
        self.by_owner.clear();
    }

    /// Adds and removes the attachments of a transaction.
    pub fn change_attachments(&mut self, changes: &[AttachmentChange], rows: &mut Vec<InternalOp>) {
        let mut changed = BTreeSet::new();
        for change @ AttachmentChange { lease: id, key, is_added } in changes {
            let Some(lease) = self.by_id.get_mut(id) else { continue };
            lease.attachments.change(change);
            changed.insert(*id);

            let name = link_name(*id, key);
            rows.push(if *is_added {
                InternalOp::put(&name, key.clone())
            } else {
                InternalOp::delete(&name)
            });
        }

        // The row of each lease is written once, with its final counts.
        rows.extend(changed.into_iter().map(|id| self.by_id[&id].row(id)));
    }

    /// The same leases without attachments. A restore uses them when it replaces the keys.
    pub fn without_attachments(&self) -> Self {
        let mut leases = self.clone();
        leases.by_id.values_mut().for_each(|lease| lease.attachments = AttachmentCount::default());
        leases
    }

    /// Attaches a key of a new state, and returns the attachment's row. `None`: the lease does not
    /// exist, or has too many keys. [`Leases::rows`] has the counts.
    pub fn attach(&mut self, id: LeaseId, key: &[u8]) -> Option<InternalOp> {
        let count = &mut self.by_id.get_mut(&id)?.attachments;
        count.keys += 1;
        count.bytes += key.len();
        if count.is_too_large() {
            return None;
        }
        Some(InternalOp::put(&link_name(id, key), key.to_vec()))
    }

    /// The row of each lease.
    pub fn rows(&self) -> impl Iterator<Item = InternalOp> {
        self.by_id.iter().map(|(id, lease)| lease.row(*id))
    }

    fn insert(&mut self, id: LeaseId, lease: Lease) {
        self.by_deadline.insert((lease.deadline_ms, id));
        self.by_freshness.insert((lease.fresh_until_ms(), id));
        if let Some(owner) = &lease.owner {
            *self.by_owner.entry(owner.clone()).or_default() += 1;
        }
        self.by_id.insert(id, lease);
    }
}

/// The ids that the server may choose for the grant at `index`, in order. There are several,
/// because a client may have chosen the first one. No other entry gets any of them.
pub fn free_ids(
    base: Option<u64>,
    features: u64,
    index: LogIndex,
    seq: SequenceNumber,
) -> impl Iterator<Item = LeaseId> {
    // A grant without a base uses its sequence number as the id. With `FEATURE_REVISIONS`, a grant
    // has no sequence number of its own, so it uses the lowest base instead.
    let (first, step) = match base {
        Some(base) => (base + index.0, 1 << 44),
        None if features & FEATURE_REVISIONS != 0 => (*ID_BASES.start() + index.0, 1 << 44),
        None => (seq.0, 1 << 56),
    };
    (0..0x80).map(move |n: u64| LeaseId(first + n * step))
}

#[cfg(test)]
mod tests {
    use super::*;
    use beachdb_base::lease::Renewals;

    /// Leases 1, 2, … of the user `ann`. The lease clock is 0.
    fn with_deadlines(deadlines_ms: &[u64]) -> Leases {
        let (mut leases, mut rows) = (Leases::default(), Vec::new());
        for (id, &ttl_ms) in (1..).zip(deadlines_ms) {
            leases
                .grant((LeaseId(id), ttl_ms, Some("ann")), std::iter::empty(), &mut rows)
                .unwrap();
        }
        leases.advance(0, &[], &mut rows);
        leases
    }

    fn clock(now_ms: u64, renewed: &[u64]) -> LeaseChange {
        let ids = renewed.iter().copied().map(LeaseId).collect();
        LeaseChange::Clock { now_ms, renewals: Renewals { rounds: Vec::new(), ids } }
    }

    #[test]
    fn expiry_uses_the_later_of_entry_time_and_lease_clock() {
        for (lease_clock_ms, now_ms) in [(5, 20), (20, 5)] {
            let mut leases = with_deadlines(&[19, 20]);
            leases.advance(lease_clock_ms, &[], &mut Vec::new());
            for own_ms in [0, 99] {
                let ended = leases.ended_by(&clock(now_ms, &[]), own_ms);
                assert_eq!(
                    ended,
                    [LeaseId(1)],
                    "lease clock {lease_clock_ms}, entry {now_ms}, own clock {own_ms}"
                );
            }
        }
    }

    #[test]
    fn expiry_is_in_deadline_order() {
        let leases = with_deadlines(&[30, 10, 20]);
        assert_eq!(leases.ended_by(&clock(40, &[]), 40), [2, 3, 1].map(LeaseId));
    }

    #[test]
    fn expiry_skips_only_renewed_leases() {
        let leases = with_deadlines(&[10, 20, 30]);
        assert_eq!(leases.ended_by(&clock(40, &[2]), 40), [1, 3].map(LeaseId));
    }

    #[test]
    fn expiry_limit_counts_only_ended_leases() {
        let leases = with_deadlines(&[10; MAX_ENDINGS + 2]);
        let ended = leases.ended_by(&clock(40, &[1]), 40);
        assert_eq!((ended.len(), ended.first()), (MAX_ENDINGS, Some(&LeaseId(2))));
    }

    #[test]
    fn revoke_needs_the_lease_and_the_right_to_end_it() {
        let leases = with_deadlines(&[10]);
        let revoke = |id, user: Option<&str>| {
            leases
                .ended_by(&LeaseChange::Revoke { id: LeaseId(id), user: user.map(String::from) }, 0)
        };
        assert_eq!(revoke(1, Some("ann")), [LeaseId(1)], "the owner");
        assert_eq!(revoke(1, None), [LeaseId(1)], "an admin");
        assert!(revoke(1, Some("bob")).is_empty(), "a different user ended the lease");
        assert!(revoke(2, None).is_empty(), "a missing lease ended");
    }

    #[test]
    fn overdue_leases_wait_for_a_clock_entry() {
        let mut leases = with_deadlines(&[10, 30]);
        leases.advance(20, &[], &mut Vec::new());
        let grant = LeaseChange::Grant { id: LeaseId(3), ttl_ms: 10, owner: None };
        assert!(leases.ended_by(&grant, 20).is_empty(), "a grant ended a lease");
        let revoke = LeaseChange::Revoke { id: LeaseId(2), user: None };
        assert_eq!(leases.ended_by(&revoke, 20), [LeaseId(2)]);
    }
}
