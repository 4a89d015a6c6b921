//! [`WatchPlaces`]: the number and the memory of the unanswered watches, and each holder's share.
//!
//! A *holder* is a user, or a connection without a login. A watch gives up its place with each
//! reply, and its holder may be above its share by then. It can still *poll*, that is, ask for
//! changes without waiting, and so misses none.

use crate::requests::admission::fair_queue::UserId;
use beachdb_base::limits::reserve_for_others;
use std::collections::BTreeMap;

/// What a watch takes in memory, in addition to three times its request.
const WATCH_BYTES: usize = 640;
/// A poll must leave only this fraction of the reserve.
const POLL_FRACTION: usize = 4;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Holder {
    User(UserId),
    Connection(u64),
}

impl Holder {
    pub fn of(user: UserId, conn: u64) -> Self {
        if user == UserId::default() { Self::Connection(conn) } else { Self::User(user) }
    }
}

/// A number of watches, and their memory.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct Places {
    pub watches: usize,
    pub bytes: usize,
}

/// The unanswered watches and their memory, in total and by holder.
#[derive(Debug, Default)]
pub(super) struct WatchPlaces {
    total: Places,
    /// Only holders that have a watch.
    by_holder: BTreeMap<Holder, Places>,
}

impl WatchPlaces {
    pub const fn total(&self) -> Places {
        self.total
    }

    /// The memory of a new watch, or the reason why `holder` gets no further place.
    pub fn check(
        &self,
        holder: Holder,
        request_bytes: usize,
        is_poll: bool,
        limit: Places,
    ) -> Result<usize, String> {
        let bytes = WATCH_BYTES + 3 * request_bytes;
        let own = self.by_holder.get(&holder).copied().unwrap_or_default();
        let total = self.total;
        let reserve =
            |own, limit| reserve_for_others(own, limit) / if is_poll { POLL_FRACTION } else { 1 };
        if total.watches + reserve(own.watches, limit.watches) < limit.watches
            && total.bytes + reserve(own.bytes, limit.bytes) + bytes <= limit.bytes
        {
            return Ok(bytes);
        }
        let whose = match holder {
            Holder::User(_) => "user",
            Holder::Connection(_) => "connection",
        };
        Err(format!(
            "{} watches with {} bytes wait for changes, and {} of them belong to this {whose}; use \
             another node, or watch one range instead of several keys",
            total.watches, total.bytes, own.watches
        ))
    }

    pub fn add(&mut self, holder: Holder, bytes: usize) {
        for places in [&mut self.total, self.by_holder.entry(holder).or_default()] {
            places.watches += 1;
            places.bytes += bytes;
        }
    }

    pub fn remove(&mut self, holder: Holder, bytes: usize) {
        let own = self.by_holder.get_mut(&holder).expect("the watch was added");
        for places in [&mut self.total, &mut *own] {
            places.watches -= 1;
            places.bytes -= bytes;
        }
        if own.watches == 0 {
            self.by_holder.remove(&holder);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Takes places until the holder is refused, and returns their number.
    fn fill(places: &mut WatchPlaces, holder: Holder, limit: Places) -> usize {
        let take =
            || places.check(holder, 0, false, limit).ok().map(|bytes| places.add(holder, bytes));
        std::iter::from_fn(take).count()
    }

    #[test]
    fn each_holder_leaves_places_for_the_next() {
        let by_count = Places { watches: 800, bytes: usize::MAX / 2 };
        let by_bytes = Places { watches: usize::MAX / 2, bytes: 800 * WATCH_BYTES };
        for limit in [by_count, by_bytes] {
            let mut places = WatchPlaces::default();
            let holders = [(1, 1), (1, 2), (0, 3), (0, 4), (2, 5)];
            let holders = holders.map(|(user, conn)| Holder::of(UserId(user), conn));
            assert_eq!(
                holders.map(|holder| fill(&mut places, holder, limit)),
                [700, 0, 50, 25, 13]
            );
            (0..13).for_each(|_| places.remove(holders[4], WATCH_BYTES));
            assert!(places.check(holders[0], 0, true, limit).is_err(), "only a quarter is left");
            places.remove(holders[3], WATCH_BYTES);
            assert!(places.check(holders[0], 0, true, limit).is_ok(), "a poll passes");
            assert_eq!((places.total().watches, places.by_holder.len()), (774, 3));
        }
    }
}
