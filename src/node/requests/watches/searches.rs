//! [`Searches`]: the watches that wait for changes from the sstables, and which search is next.
//!
//! ```text
//!  watch ─▶ search of its range ─▶ queue of small ones ─▶ one job ─┬─ result
//!                                                        │         └─ too many keys
//!                                  queue of large ones ◀─┴───────────┘
//!                                           └─▶ one job ─▶ result
//! ```
//!
//! A search is small until a probe finds too many keys in its range. So small searches never wait
//! while a large one reads whole sstables.
//!
//! Invariants:
//! - All watches of a range share one search.
//! - At most one job of each size runs. The lane has two threads.
//! - A search in a queue has a watch, except one that begins at once. A job that runs may have
//!   none, because it outlives them.
//! - A watch that is answered or dropped is not here.

use super::Watch;
use super::ranges::KeyRange;
use super::search::{Output, Size};
use crate::Origin;
use crate::requests::tasks::Promise;
use beachdb_base::SequenceNumber;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Debug)]
struct Search {
    from: SequenceNumber,
    /// Its place in the queue; `None`: its job runs.
    place: Option<(Size, u64)>,
    watches: BTreeSet<Origin>,
}

/// The queued and running searches, with their watches.
#[derive(Debug, Default)]
pub(super) struct Searches {
    searches: BTreeMap<KeyRange, Search>,
    queue: BTreeMap<(Size, u64), KeyRange>,
    running: Vec<(Size, KeyRange, Promise<Output>)>,
    watches: BTreeMap<Origin, Watch>,

    next_number: u64,
}

impl Searches {
    pub fn has(&self, origin: &Origin) -> bool {
        self.watches.contains_key(origin)
    }

    pub fn add(&mut self, watch: Watch) {
        let owner = watch.ticket.origin;
        if let Some(search) = self.searches.get_mut(&watch.range) {
            if search.place.is_some() {
                search.from = search.from.min(watch.next);
            }
            search.watches.insert(owner);
        } else {
            let search = Search { from: watch.next, place: None, watches: [owner].into() };
            self.searches.insert(watch.range.clone(), search);
            self.queue(&watch.range, Size::Small);
        }
        self.watches.insert(owner, watch);
    }

    /// Puts a search at the end of a queue.
    fn queue(&mut self, range: &KeyRange, size: Size) {
        let search = self.searches.get_mut(range).expect("it is here");
        let place = (size, self.next_number);
        self.next_number += 1;
        if let Some(before) = search.place.replace(place) {
            self.queue.remove(&before);
        }
        self.queue.insert(place, range.clone());
    }

    /// The next search of this size, and from where on it searches; `None`: one runs, or there is
    /// none.
    pub fn next(&self, size: Size) -> Option<(KeyRange, SequenceNumber)> {
        if self.running.iter().any(|(running, ..)| *running == size) {
            return None;
        }
        let range = self.queue.range((size, 0)..=(size, u64::MAX)).next()?.1;
        Some((range.clone(), self.searches[range].from))
    }

    /// Whether any watch that waits for this search needs previous values.
    pub fn needs_previous(&self, range: &KeyRange) -> bool {
        self.searches[range].watches.iter().any(|owner| self.watches[owner].needs_previous)
    }

    /// The task of a search has begun.
    pub fn begun(&mut self, range: KeyRange, size: Size, job: Promise<Output>) {
        let search = self.searches.get_mut(&range).expect("it is here");
        if let Some(place) = search.place.take() {
            self.queue.remove(&place);
        }
        self.running.push((size, range, job));
    }

    /// The range and the output of a job that is done.
    pub fn take_result(&mut self) -> Option<(KeyRange, Output)> {
        let mut jobs = self.running.iter().enumerate();
        let (at, output) = jobs.find_map(|(at, (.., job))| Some((at, job.take()?)))?;
        Some((self.running.remove(at).1, output))
    }

    /// Moves a search to the queue of large ones. Its client may have left only briefly, so a
    /// search without watches is kept if it `was_wanted`, and no other one is large.
    pub fn is_large(&mut self, range: &KeyRange, was_wanted: bool) {
        let is_next = self.queue.keys().all(|(size, _)| *size == Size::Small)
            && self.running.iter().all(|(size, ..)| *size == Size::Small);
        if self.searches[range].watches.is_empty() && !(was_wanted && is_next) {
            self.searches.remove(range);
        } else {
            self.queue(range, Size::Large);
        }
    }

    /// Whether the search of this range waits or runs as a large one.
    pub fn is_known_as_large(&self, range: &KeyRange) -> bool {
        let place = self.searches.get(range).and_then(|search| search.place);
        let runs = self.running.iter().any(|(size, of, _)| *size == Size::Large && of == range);
        runs || matches!(place, Some((Size::Large, _)))
    }

    /// Takes out the watches of a running search that need no change before `from`.
    pub fn take_from(&mut self, range: &KeyRange, from: SequenceNumber) -> Vec<Watch> {
        let owners = self.searches[range].watches.iter().copied();
        self.take_all(owners.filter(|owner| self.watches[owner].next >= from).collect())
    }

    /// A search has ended. Returns from where on it has searched, and its watches.
    pub fn end(&mut self, range: &KeyRange) -> (SequenceNumber, Vec<Watch>) {
        let Search { from, place, watches } = self.searches.remove(range).expect("it is here");
        if let Some(place) = place {
            self.queue.remove(&place);
        }
        let watches =
            watches.into_iter().map(|owner| self.watches.remove(&owner).expect("it is here"));
        (from, watches.collect())
    }

    pub fn drop_cancelled(&mut self) {
        let cancelled = self.watches.iter().filter(|(_, watch)| !watch.ticket.is_open());
        self.take_all(cancelled.map(|(owner, _)| *owner).collect());
    }

    /// Drops the watches of a connection.
    pub fn drop_closed(&mut self, conn: u64) {
        let own = self.watches.range(Origin::all_of(conn)).map(|(owner, _)| *owner).collect();
        self.take_all(own);
    }

    /// Takes out all watches.
    pub fn take_rest(&mut self) -> Vec<Watch> {
        let all = self.watches.keys().copied().collect();
        self.take_all(all)
    }

    fn take_all(&mut self, owners: Vec<Origin>) -> Vec<Watch> {
        let mut taken = Vec::with_capacity(owners.len());
        for owner in owners {
            let watch = self.watches.remove(&owner).expect("it is here");
            let search = self.searches.get_mut(&watch.range).expect("each watch has a search");
            search.watches.remove(&owner);
            // Nobody waits for it, and it has not begun.
            if let Some(place) = search.place.filter(|_| search.watches.is_empty()) {
                self.queue.remove(&place);
                self.searches.remove(&watch.range);
            }
            taken.push(watch);
        }
        taken
    }
}
