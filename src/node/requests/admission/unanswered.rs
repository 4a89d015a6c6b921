//! [`Unanswered`]: the requests for whose reply a client still waits.
//!
//! Clients count their ids upwards, and most replies leave in order. Both operations therefore look
//! at one end of a queue first.

use crate::Origin;
use std::collections::{BTreeMap, VecDeque};

/// A larger queue is freed when it becomes empty.
const SPARE_REQUESTS: usize = 256;

/// The ids of one connection's requests in ascending order, each with the number of its ticket.
type Queue = VecDeque<(u64, u64)>;

/// The ids of the unanswered requests, by connection.
#[derive(Debug, Default)]
pub(super) struct Unanswered {
    /// No queue here is empty.
    connections: BTreeMap<u64, Queue>,
    /// Empty queues for the next connections, so that a request needs no allocation. There are at
    /// most [`SPARE_REQUESTS`] of them.
    spare: Vec<Queue>,
}

impl Unanswered {
    /// Adds a request. Returns `false` if its connection already waits for one with this id.
    pub fn insert(&mut self, origin: Origin, number: u64) -> bool {
        let spare = || self.spare.pop().unwrap_or_default();
        let queue = self.connections.entry(origin.conn).or_insert_with(spare);
        if queue.back().is_none_or(|(last, _)| *last < origin.request_id) {
            queue.push_back((origin.request_id, number));
            return true;
        }
        let Err(at) = find(queue, origin.request_id) else { return false };
        queue.insert(at, (origin.request_id, number));
        true
    }

    /// Removes a request. Returns `false` if it is not here.
    pub fn remove(&mut self, origin: Origin, number: u64) -> bool {
        let Some(queue) = self.connections.get_mut(&origin.conn) else { return false };
        match find(queue, origin.request_id) {
            Ok(at) if queue[at].1 != number => return false,
            Ok(0) => queue.pop_front(),
            Ok(at) => queue.remove(at),
            Err(_) => return false,
        };
        if queue.is_empty() {
            let queue = std::mem::take(queue);
            self.connections.remove(&origin.conn);
            if queue.capacity() <= SPARE_REQUESTS && self.spare.len() < SPARE_REQUESTS {
                self.spare.push(queue);
            }
        }
        true
    }

    pub fn contains(&self, origin: Origin, number: u64) -> bool {
        let Some(queue) = self.connections.get(&origin.conn) else { return false };
        find(queue, origin.request_id).is_ok_and(|at| queue[at].1 == number)
    }

    /// Whether a connection, with one more request, has at most half of an equal share of `total`.
    pub fn is_light(&self, conn: u64, total: usize) -> bool {
        let own = self.connections.get(&conn).map_or(0, Queue::len);
        2 * (own + 1) * self.connections.len() <= total
    }

    pub fn is_empty(&self) -> bool {
        self.connections.is_empty()
    }

    /// Removes all requests of a connection, and returns their number.
    pub fn remove_connection(&mut self, conn: u64) -> usize {
        self.connections.remove(&conn).map_or(0, |queue| queue.len())
    }
}

/// The position of `id`, or the position where it belongs.
fn find(queue: &Queue, id: u64) -> Result<usize, usize> {
    match queue.front() {
        Some((first, _)) if *first == id => Ok(0),
        _ => queue.binary_search_by_key(&id, |(id, _)| *id),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn behaves_like_a_map(steps in prop::collection::vec((0..8u8, 0..3u64, 0..8u64, 0..2u64), 0..200)) {
            let (mut set, mut model) = (Unanswered::default(), BTreeMap::<(u64, u64), u64>::new());
            for (step, conn, request_id, number) in steps {
                let origin = Origin { conn, request_id };
                let key = (conn, request_id);
                let is_there = model.get(&key) == Some(&number);
                prop_assert_eq!(set.contains(origin, number), is_there);
                match step {
                    0 => {
                        let gone = model.extract_if(.., |key, _| key.0 == conn).count();
                        prop_assert_eq!(set.remove_connection(conn), gone);
                    }
                    1..4 => {
                        prop_assert_eq!(set.insert(origin, number), !model.contains_key(&key));
                        model.entry(key).or_insert(number);
                    }
                    _ => {
                        prop_assert_eq!(set.remove(origin, number), is_there);
                        model.retain(|other, _| !is_there || *other != key);
                    }
                }
                prop_assert_eq!(set.is_empty(), model.is_empty());
            }
        }
    }
}
