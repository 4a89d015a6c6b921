//! [`Shares`]: how much of the queue each user holds, so that the requests of one user cannot keep
//! the others out.

use super::QUEUES;
use crate::requests::admission::fair_queue::UserId;
use beachdb_base::limits::RESERVED_FRACTION;
use std::collections::BTreeMap;

/// A user is heavy with more than this fraction of a limit of the queue.
const HEAVY_FRACTION: usize = 16;

#[derive(Clone, Copy, Debug, Default)]
struct Usage {
    /// By the kind of request.
    queued: [usize; QUEUES],
    bytes: usize,
}

impl Usage {
    fn requests(&self) -> usize {
        self.queued.iter().sum()
    }
}

/// The requests and bytes that each user has in the queue.
#[derive(Debug)]
pub(super) struct Shares {
    /// Users who are logged in and have requests in the queue.
    by_user: BTreeMap<UserId, Usage>,
    /// Clients without a login.
    anonymous: Usage,
    heavy_above_requests: usize,
    heavy_above_bytes: usize,
}

impl Shares {
    /// For a queue with these limits.
    pub const fn new(requests: usize, bytes: usize) -> Self {
        Self {
            by_user: BTreeMap::new(),
            anonymous: Usage { queued: [0; QUEUES], bytes: 0 },
            heavy_above_requests: requests / HEAVY_FRACTION,
            heavy_above_bytes: bytes / HEAVY_FRACTION,
        }
    }

    pub const fn set_max_bytes(&mut self, bytes: usize) {
        self.heavy_above_bytes = bytes / HEAVY_FRACTION;
    }

    fn usage(&mut self, user: UserId) -> &mut Usage {
        if user == UserId::default() {
            &mut self.anonymous
        } else {
            self.by_user.entry(user).or_default()
        }
    }

    pub fn add(&mut self, user: UserId, queue: usize, bytes: usize) {
        let usage = self.usage(user);
        usage.queued[queue] += 1;
        usage.bytes += bytes;
    }

    pub fn remove(&mut self, user: UserId, queue: usize, bytes: usize) {
        let usage = self.usage(user);
        usage.queued[queue] -= 1;
        usage.bytes -= bytes;
        if usage.requests() == 0 {
            self.by_user.remove(&user);
        }
    }

    /// How much of a limit this user may fill. Without logins there is no other user for whom to
    /// keep a reserve.
    pub fn part_of(&self, limit: usize, user: UserId) -> usize {
        let is_heavy = |usage: &Usage| {
            usage.requests() > self.heavy_above_requests || usage.bytes > self.heavy_above_bytes
        };
        match self.by_user.get(&user).is_some_and(is_heavy) {
            true => limit - limit / RESERVED_FRACTION,
            false => limit,
        }
    }

    /// Whether a user has less than half of an equal share of the `total` requests in one queue.
    /// All such users together have less than half of them, so the queue becomes shorter even if
    /// they are not refused.
    pub fn is_light(&self, user: UserId, queue: usize, total: usize) -> bool {
        let own =
            if user == UserId::default() { Some(&self.anonymous) } else { self.by_user.get(&user) };
        let users = self.by_user.len() + usize::from(self.anonymous.requests() > 0);
        2 * own.map_or(0, |usage| usage.queued[queue]) * users < total
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn heavy_users_leave_a_reserve_and_light_ones_are_recognized() {
        let [anonymous, many, large, small, idle] = [0, 1, 2, 3, 4].map(UserId);
        let mut shares = Shares::new(1_600, 16_000);
        (0..500).for_each(|_| shares.add(anonymous, 0, 1));
        assert!(!shares.is_light(anonymous, 0, 500), "it is the only user");
        (0..500).for_each(|_| shares.add(many, 0, 1));
        shares.add(large, 0, 1_001);
        shares.add(small, 1, 1_000);
        let all = [anonymous, many, large, small, idle];
        assert_eq!(all.map(|user| shares.part_of(80, user)), [80, 70, 70, 80, 80]);
        assert_eq!(
            all.map(|user| shares.is_light(user, 0, 1_001)),
            [false, false, true, true, true]
        );
        assert!(!shares.is_light(small, 1, 1), "it is the only user of this queue");
        (0..500).for_each(|_| shares.remove(many, 0, 1));
        assert_eq!((shares.part_of(80, many), shares.by_user.len()), (80, 2));
    }
}
