//! [`FairQueue`]: a queue that shares work between users, then between a user's read sizes, and
//! then between connections.
//!
//! It uses start-time fair queueing (Goyal, Vin, and Cheng, 1996) at all three levels. A member of
//! a level is a user, a size, or a connection. The next item belongs to the member that has been
//! [charged](FairQueue::charge) the least. A new member starts with the total cost of the one that
//! was served last, so idle time gives no credit. A member leaves with its last item, so the cost
//! of that item raises the starting total instead. Otherwise, a stream of single items would starve
//! a member that has been charged once. The items of one size and connection keep their order.
//!
//! Without the size level, a new connection would wait for one item from every other connection.
//!
//! A member that has no memory for a large reply is skipped. It keeps its place, and its small
//! items are still served.

use crate::requests::reads::size::ReadSize;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// What each item costs in addition to its charges, in bytes.
const ITEM_COST: usize = 1 << 10;

/// Identifies a user by the log index that set the user's credentials. The default stands for all
/// clients without a login.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub(crate) struct UserId(pub u64);

/// The user, the size, and the connection of a request.
pub(crate) type Requester = (UserId, ReadSize, u64);

/// Decides whose items may be served if they are not small.
pub(crate) trait ReplyMemoryCheck {
    /// Without `conn`, the answer is whether any connection of the user could have memory.
    fn has_memory(&self, user: UserId, size: ReadSize, conn: Option<u64>) -> bool;
}

/// A member's total cost, and a number that orders members with equal costs by arrival.
type Place = (u64, u64);

/// One level: the members that have items, each with its queue.
#[derive(Debug)]
struct Level<K, Q> {
    members: BTreeMap<K, (Place, Q)>,
    order: BTreeSet<(Place, K)>,
    /// The total cost with which a new member starts.
    now: u64,
    arrivals: u64,
}

impl<K, Q> Default for Level<K, Q> {
    fn default() -> Self {
        Self { members: BTreeMap::new(), order: BTreeSet::new(), now: 0, arrivals: 0 }
    }
}

impl<K: Ord + Copy, Q: Default> Level<K, Q> {
    fn queue_of(&mut self, key: K) -> &mut Q {
        let (_, queue) = self.members.entry(key).or_insert_with(|| {
            self.arrivals += 1;
            let place = (self.now, self.arrivals);
            self.order.insert((place, key));
            (place, Q::default())
        });
        queue
    }

    /// The members with their queues, in the order of service.
    fn in_order(&self) -> impl Iterator<Item = (K, &Q)> {
        self.order.iter().map(|(_, key)| (*key, &self.members[key].1))
    }

    /// Calls `take` with the queue of a member. `take` also returns whether that queue is empty
    /// now.
    fn serve<T>(
        &mut self,
        key: K,
        take: impl FnOnce(&mut Q) -> Option<(T, bool)>,
    ) -> Option<(T, bool)> {
        let (place, queue) = self.members.get_mut(&key)?;
        self.now = self.now.max(place.0);
        let (item, is_empty) = take(queue)?;
        if is_empty {
            self.order.remove(&(*place, key));
            self.members.remove(&key);
        }
        self.charge(key, ITEM_COST);
        Some((item, self.members.is_empty()))
    }

    fn charge(&mut self, key: K, cost: usize) -> Option<&mut Q> {
        let Some((place, queue)) = self.members.get_mut(&key) else {
            let ((highest, _), _) = self.order.last()?;
            let raised = self.now + cost.div_ceil(self.order.len()) as u64;
            self.now = raised.min(*highest).max(self.now);
            return None;
        };
        self.order.remove(&(*place, key));
        // A member that was skipped has earned no credit in that time.
        place.0 = place.0.max(self.now) + cost as u64;
        self.order.insert((*place, key));
        Some(queue)
    }

    /// Keeps the members for whose queues `has_items` returns true. Returns whether any is left.
    fn retain(&mut self, mut has_items: impl FnMut(&mut Q) -> bool) -> bool {
        self.members.retain(|key, (place, queue)| {
            let stays = has_items(queue);
            if !stays {
                self.order.remove(&(*place, *key));
            }
            stays
        });
        !self.members.is_empty()
    }
}

/// Items that wait, grouped by user, read size, and connection. The least charged group is served
/// first.
#[derive(Debug)]
pub(crate) struct FairQueue<T> {
    users: Level<UserId, Level<ReadSize, Level<u64, VecDeque<T>>>>,
    len: usize,
}

impl<T> Default for FairQueue<T> {
    fn default() -> Self {
        Self { users: Level::default(), len: 0 }
    }
}

impl<T> FairQueue<T> {
    pub const fn len(&self) -> usize {
        self.len
    }

    pub const fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub fn push(&mut self, (user, size, conn): Requester, item: T) {
        self.len += 1;
        self.users.queue_of(user).queue_of(size).queue_of(conn).push_back(item);
    }

    /// Returns an item that could not be served. It is the next one of its connection.
    pub fn put_back(&mut self, (user, size, conn): Requester, item: T) {
        self.len += 1;
        self.users.queue_of(user).queue_of(size).queue_of(conn).push_front(item);
    }

    pub fn pop(&mut self) -> Option<T> {
        self.pop_of(self.next(|_, _, _| true)?)
    }

    /// The next item that is small, or whose requester has memory.
    pub fn pop_within(&mut self, memory: &impl ReplyMemoryCheck) -> Option<T> {
        self.pop_of(self.next_within(memory)?)
    }

    /// Whether [`FairQueue::pop_within`] would return an item.
    pub fn has_next_within(&self, memory: &impl ReplyMemoryCheck) -> bool {
        self.next_within(memory).is_some()
    }

    /// The requester of that item.
    #[inline]
    pub fn next_within(&self, memory: &impl ReplyMemoryCheck) -> Option<Requester> {
        self.next(|user, size, conn| memory.has_memory(user, size, conn))
    }

    #[inline]
    fn next(
        &self,
        has_memory: impl Fn(UserId, ReadSize, Option<u64>) -> bool,
    ) -> Option<Requester> {
        if self.is_empty() {
            return None;
        }

        for (user, sizes) in self.users.in_order() {
            for (size, connections) in sizes.in_order() {
                // If the user has no memory, the search need not visit thousands of connections.
                let passes = |conn| size == ReadSize::Small || has_memory(user, size, conn);
                if passes(None)
                    && let Some((_, conn)) = connections.order.iter().find(|it| passes(Some(it.1)))
                {
                    return Some((user, size, *conn));
                }
            }
        }
        None
    }

    /// The next item of a requester.
    pub fn pop_of(&mut self, (user, size, conn): Requester) -> Option<T> {
        let take = |items: &mut VecDeque<T>| Some((items.pop_front()?, items.is_empty()));
        let (item, _) = self
            .users
            .serve(user, |sizes| sizes.serve(size, |connections| connections.serve(conn, take)))?;
        self.len -= 1;
        Some(item)
    }

    /// Keeps only the items for which `is_wanted` returns true.
    pub fn retain(&mut self, is_wanted: impl Fn(&T) -> bool) {
        self.len = 0;
        let mut retain = |items: &mut VecDeque<T>| {
            items.retain(&is_wanted);
            self.len += items.len();
            !items.is_empty()
        };
        self.users.retain(|sizes| sizes.retain(|connections| connections.retain(&mut retain)));
    }

    /// Charges the bytes that an item has cost. This delays the other items of its connection,
    /// size, and user.
    pub fn charge(&mut self, (user, size, conn): Requester, bytes: usize) {
        let sizes = self.users.charge(user, bytes);
        if let Some(connections) = sizes.and_then(|sizes| sizes.charge(size, bytes)) {
            connections.charge(conn, bytes);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    type Queue = FairQueue<(Requester, usize)>;

    fn add(queue: &mut Queue, (user, conn): (u64, u64), count: usize, bytes: usize) {
        let requester = (UserId(user), ReadSize::of_bytes(bytes), conn);
        (0..count).for_each(|_| queue.push(requester, (requester, bytes)));
    }

    /// The connections of the next items.
    fn serve(queue: &mut Queue, count: usize) -> Vec<u64> {
        let next = || {
            let (requester, bytes) = queue.pop()?;
            queue.charge(requester, bytes);
            Some(requester.2)
        };
        std::iter::from_fn(next).take(count).collect()
    }

    #[test]
    fn users_share_by_bytes_whatever_their_connections() {
        let mut queue = Queue::default();
        (100..1_100).for_each(|conn| add(&mut queue, (1, conn), 2, 1 << 20));
        assert_eq!(serve(&mut queue, 3), [100, 101, 102]);
        add(&mut queue, (2, 7), 500, 10);
        assert_eq!(serve(&mut queue, 500), [7; 500], "together they cost less than one large item");
        assert_eq!(queue.len(), 1_997);
        queue.retain(|_| true);
        assert_eq!(queue.len(), 1_997, "counted again");
        assert_eq!(serve(&mut queue, 2_000).len(), 1_997);
        assert!(queue.is_empty() && queue.users.members.is_empty() && queue.users.order.is_empty());
    }

    #[test]
    fn small_items_pass_the_large_ones_of_their_user() {
        let mut queue = Queue::default();
        (100..1_100).for_each(|conn| add(&mut queue, (1, conn), 2, 1 << 20));
        assert_eq!(serve(&mut queue, 1), [100]);
        for conn in [7, 1_099] {
            add(&mut queue, (1, conn), 100, 10);
            assert_eq!(serve(&mut queue, 100), [conn; 100]);
        }
        add(&mut queue, (1, 7), 10_000, 10);
        let large = serve(&mut queue, 10_000).into_iter().filter(|conn| *conn != 7).count();
        assert!((5..15).contains(&large), "both sizes get the same bytes: {large}");
    }

    #[test]
    fn connections_of_a_user_take_turns_and_a_late_one_earns_nothing() {
        let mut queue = Queue::default();
        add(&mut queue, (1, 1), 100, 0);
        serve(&mut queue, 50);
        add(&mut queue, (1, 2), 3, 0);
        assert_eq!(serve(&mut queue, 7), [2, 1, 2, 1, 2, 1, 1]);
    }

    #[test]
    fn stream_of_single_items_does_not_starve_a_connection_with_several() {
        for (other_user, bytes) in [(1, 0), (1, 1 << 20), (2, 0), (2, 1 << 20)] {
            let mut queue = Queue::default();
            add(&mut queue, (1, 1), 3, bytes);
            let mut served = Vec::new();
            for conn in 100..120 {
                add(&mut queue, (other_user, conn), 1, bytes);
                served.extend(serve(&mut queue, 1));
            }
            assert_eq!(served.iter().filter(|conn| **conn == 1).count(), 3, "{served:?}");
        }
    }

    #[test]
    fn connection_without_room_keeps_only_its_large_items() {
        struct AllBut(u64);
        impl ReplyMemoryCheck for AllBut {
            fn has_memory(&self, _: UserId, _: ReadSize, conn: Option<u64>) -> bool {
                conn != Some(self.0)
            }
        }

        let mut queue = Queue::default();
        for (conn, bytes) in [(1, 1 << 20), (1, 2 << 20), (2, 3 << 20), (1, 10)] {
            add(&mut queue, (1, conn), 1, bytes);
        }
        let served = std::iter::from_fn(|| queue.pop_within(&AllBut(1))).map(|(_, bytes)| bytes);
        assert_eq!(served.collect::<Vec<_>>(), [3 << 20, 10]);
        assert!(!queue.has_next_within(&AllBut(1)) && queue.has_next_within(&AllBut(2)));

        for bytes in [2 << 20, 1 << 20] {
            let before = queue.len();
            queue.retain(|item| item.1 != bytes);
            assert_eq!(queue.len(), before - 1);
        }
        assert!(queue.is_empty() && queue.users.order.is_empty());
    }

    #[test]
    fn returned_item_is_the_next_of_its_connection() {
        let mut queue = FairQueue::default();
        let requester = (UserId(1), ReadSize::Small, 1);
        queue.push(requester, "later");
        queue.put_back(requester, "returned");
        assert_eq!([(); 3].map(|()| queue.pop()), [Some("returned"), Some("later"), None]);
    }
}
