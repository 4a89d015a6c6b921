//! [`Budget`]: the memory that requests have reserved, and each user's share of it.
//!
//! ```text
//!  socket ─▶ input ─┬─▶ Part::Requests ─▶ Part::Results ─┬─▶ unsent replies ─▶ socket
//!                   └─▶ Part::Watches ───────────────────┘
//! ```
//!
//! [`RequestMemory`] divides `--request-memory` between these stages. A request passes them in
//! order, and waits only for a later stage than those in which it holds memory. So waits cannot
//! form a cycle. The driver owns the input and the [unsent replies](super::reply_memory).
//!
//! One rule decides whether something [fits](Budget::fits) in a part:
//! - A holder leaves as much unused as it holds, up to an eighth ([`reserve_for_others`]).
//! - Large work leaves another sixteenth to small work.
//!
//! Raft and the apply step reserve nothing here, and renewals may exceed the limits.

use super::fair_queue::UserId;
use beachdb_base::limits::{RequestMemory, reserve_for_others, reserve_for_small};
use std::collections::BTreeMap;

/// A poll must leave only this fraction of the reserve for others.
const POLL_FRACTION: usize = 4;

/// What memory is reserved for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Part {
    /// The admitted requests, except watches.
    Requests,
    /// The unanswered watches, which may wait for minutes.
    Watches,
    /// The entries that long reads collect for their replies.
    Results,
}

/// The owner of a share in a part.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Holder {
    User(UserId),
    /// The watches of one connection that has no login.
    Connection(u64),
    /// All clients without a login. They leave no reserve, because there may be no other user.
    Anonymous,
}

impl Holder {
    pub fn of(part: Part, user: UserId, conn: u64) -> Self {
        match part {
            _ if user != UserId::default() => Self::User(user),
            Part::Watches => Self::Connection(conn),
            Part::Requests | Part::Results => Self::Anonymous,
        }
    }
}

/// How far work may fill a part.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Priority {
    Large,
    Small,
    /// A watch that does not wait. A watch gives up its reservation with each reply, and its holder
    /// may be above its share by then. It can still poll, and so misses no change.
    Poll,
    /// It may fill the part to twice its limits. An operator may have to relieve the overload, and
    /// a lease expires if its renewal is refused.
    Privileged,
}

/// A number of reservations, and their memory.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct Amount {
    pub count: usize,
    pub bytes: usize,
}

#[derive(Debug, Default)]
struct Account {
    limit: Amount,
    total: Amount,
    anonymous: Amount,
    /// The other holders that have a reservation.
    holders: BTreeMap<Holder, Amount>,
}

/// The limits and the reservations of each [`Part`].
#[derive(Debug, Default)]
pub(super) struct Budget([Account; 3]);

impl Budget {
    /// Each part takes at most `count` reservations.
    pub fn set_limits(&mut self, count: usize, memory: &RequestMemory) {
        let limits = [memory.queued_bytes, memory.watch_bytes(), memory.result_bytes];
        for (account, bytes) in self.0.iter_mut().zip(limits) {
            account.limit = Amount { count, bytes };
        }
    }

    pub const fn limit(&self, part: Part) -> Amount {
        self.0[part as usize].limit
    }

    pub const fn total(&self, part: Part) -> Amount {
        self.0[part as usize].total
    }

    /// The memory of all parts.
    pub fn reserved_bytes(&self) -> usize {
        self.0.iter().map(|account| account.total.bytes).sum()
    }

    /// What one holder has in a part.
    #[inline]
    pub fn held(&self, part: Part, holder: Holder) -> Amount {
        let account = &self.0[part as usize];
        match holder {
            Holder::Anonymous => account.anonymous,
            _ => account.holders.get(&holder).copied().unwrap_or_default(),
        }
    }

    /// Whether a further reservation of `bytes` fits.
    #[inline]
    pub fn fits(&self, part: Part, holder: Holder, priority: Priority, bytes: usize) -> bool {
        let Account { limit, total, .. } = self.0[part as usize];
        let own = match holder {
            Holder::Anonymous => Amount::default(),
            _ => self.held(part, holder),
        };
        let most = |own: usize, limit: usize| match priority {
            Priority::Large | Priority::Small => limit - reserve_for_others(own, limit),
            Priority::Poll => limit - reserve_for_others(own, limit) / POLL_FRACTION,
            Priority::Privileged => limit.saturating_mul(2),
        };
        let for_small =
            if priority == Priority::Large { reserve_for_small(limit.bytes) } else { 0 };

        total.count < most(own.count, limit.count)
            && total.bytes + bytes + for_small <= most(own.bytes, limit.bytes)
    }

    /// The number of holders that have a reservation in a part.
    pub fn holders(&self, part: Part) -> usize {
        let Account { anonymous, holders, .. } = &self.0[part as usize];
        holders.len() + usize::from(anonymous.count > 0)
    }

    #[inline]
    pub fn add(&mut self, part: Part, holder: Holder, bytes: usize) {
        self.change(part, holder, |it| Amount { count: it.count + 1, bytes: it.bytes + bytes });
    }

    #[inline]
    pub fn remove(&mut self, part: Part, holder: Holder, bytes: usize) {
        self.change(part, holder, |it| Amount { count: it.count - 1, bytes: it.bytes - bytes });
    }

    #[inline]
    fn change(&mut self, part: Part, holder: Holder, change: impl Fn(Amount) -> Amount) {
        let account = &mut self.0[part as usize];
        account.total = change(account.total);
        if holder == Holder::Anonymous {
            account.anonymous = change(account.anonymous);
            return;
        }

        let own = account.holders.entry(holder).or_default();
        *own = change(*own);
        if own.count == 0 {
            account.holders.remove(&holder);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limited(count: usize, bytes: usize) -> Budget {
        let mut budget = Budget::default();
        budget.0.iter_mut().for_each(|account| account.limit = Amount { count, bytes });
        budget
    }

    /// Reserves 10 bytes at a time until the holder is refused, and returns how often.
    fn fill(budget: &mut Budget, part: Part, holder: Holder, priority: Priority) -> usize {
        let before = budget.total(part).count;
        while budget.fits(part, holder, priority, 10) {
            budget.add(part, holder, 10);
        }
        budget.total(part).count - before
    }

    #[test]
    fn each_holder_leaves_a_reserve_for_the_next() {
        let part = Part::Watches;
        for mut budget in [limited(800, usize::MAX / 2), limited(usize::MAX / 2, 8_000)] {
            let holders = [(1, 1), (1, 2), (0, 3), (0, 4), (2, 5)];
            let holders = holders.map(|(user, conn)| Holder::of(part, UserId(user), conn));
            let taken = holders.map(|holder| fill(&mut budget, part, holder, Priority::Small));
            assert_eq!(taken, [700, 0, 50, 25, 13]);

            (0..13).for_each(|_| budget.remove(part, holders[4], 10));
            assert!(!budget.fits(part, holders[0], Priority::Poll, 10), "only a quarter is left");
            budget.remove(part, holders[3], 10);
            assert!(budget.fits(part, holders[0], Priority::Poll, 10), "a poll passes");
            let holders = budget.0[part as usize].holders.len();
            assert_eq!((budget.total(part).count, holders), (774, 3));
        }
    }

    #[test]
    fn large_work_leaves_a_part_for_small_work_and_parts_are_independent() {
        let mut budget = limited(usize::MAX / 2, 1_600);
        let priorities = [Priority::Large, Priority::Small, Priority::Privileged];
        let taken = priorities.map(|it| fill(&mut budget, Part::Results, Holder::Anonymous, it));
        assert_eq!(taken, [150, 10, 160]);
        assert!(budget.fits(Part::Requests, Holder::Anonymous, Priority::Large, 1_500));
    }
}
