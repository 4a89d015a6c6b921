//! [`Pacing`]: delays the replies to busy watches while each change causes many replies.
//!
//! A reply costs the node and its client much more than one further change in it. Without a delay,
//! 1,000 watchers of one prefix would each get a reply for every log group, and the next group
//! would wait for these replies. With it, a reply carries the changes of many groups.
//!
//! The first [`FREE_REPLIES`] replies for the same range that end with the same change are never
//! delayed. So the watcher of a lock does not wait for those of a busy prefix. Each further reply
//! uses [`REPLY_NS`] of a budget that grows with time, or waits for it.
//!
//! Invariants:
//! - A watch is delayed at most once, and only until [`MAX_DELAY_NS`] after its arrival. One that
//!   has waited longer for its change is answered at once.
//! - A delayed watch has changes to report. Its delay never extends past its waiting time.

use super::Watch;
use super::ranges::KeyRange;
use crate::Origin;
use beachdb_base::{Nanos, SequenceNumber, checksum};
use std::collections::{BTreeMap, BTreeSet};

const FREE_REPLIES: u32 = 4;
/// Most changes whose replies are counted. A change that is forgotten gets free replies again.
const COUNTED_CHANGES: u64 = 64;
/// What a reply costs. The budget is enough for 20,000 replies per second.
const REPLY_NS: u64 = 50_000;
/// The longest delay, and the largest budget that can be saved.
const MAX_DELAY_NS: u64 = 100_000_000;

/// The budget of replies, and the watches that wait for it.
#[derive(Debug, Default)]
pub(super) struct Pacing {
    /// The budget is full again at this time.
    full_at: Nanos,
    /// The fingerprint of a recent change and the number of its replies, by the remainder of the
    /// fingerprint.
    replies: BTreeMap<u64, (u64, u32)>,
    /// The number of delays since the start.
    pub delays: u64,
    delayed: BTreeMap<Origin, Box<Watch>>,
    /// When each delay must end.
    ends: BTreeSet<(Nanos, Origin)>,
}

fn latest(watch: &Watch) -> Nanos {
    watch.ticket.received_at.plus(MAX_DELAY_NS).min(watch.until)
}

impl Pacing {
    /// The number of watches that are delayed now.
    pub fn len(&self) -> usize {
        self.delayed.len()
    }

    /// Counts a reply that ends with this change, and returns whether it is free.
    fn is_free(&mut self, KeyRange { start, end }: &KeyRange, newest: SequenceNumber) -> bool {
        let [start, end] =
            [start, end.as_deref().unwrap_or_default()].map(|key| u64::from(checksum::crc32c(key)));
        let fingerprint = newest.0 ^ start ^ end.rotate_right(8);
        let (counted, replies) = self.replies.entry(fingerprint % COUNTED_CHANGES).or_default();
        let earlier = if *counted == fingerprint { *replies } else { 0 };
        *counted = fingerprint;
        *replies = earlier.saturating_add(1);
        earlier < FREE_REPLIES
    }

    /// Returns a watch if it may be answered now, with changes up to `newest`. Otherwise
    /// [`Pacing::take_due`] returns it later.
    pub fn admit(&mut self, now: Nanos, watch: Watch, newest: SequenceNumber) -> Option<Watch> {
        if watch.was_delayed || self.is_free(&watch.range, newest) || latest(&watch) <= now {
            return Some(watch);
        }
        if self.delayed.is_empty() && self.spend(now) {
            return Some(watch);
        }
        self.delays += 1;
        self.ends.insert((latest(&watch), watch.ticket.origin));
        self.delayed.insert(watch.ticket.origin, Box::new(Watch { was_delayed: true, ..watch }));
        None
    }

    /// When the budget allows the next reply.
    const fn next_reply(&self) -> Nanos {
        Nanos(self.full_at.0.saturating_sub(MAX_DELAY_NS))
    }

    /// Pays for one reply; `false` if the budget is used up.
    fn spend(&mut self, now: Nanos) -> bool {
        let has_budget = self.next_reply() <= now;
        if has_budget {
            self.full_at = self.full_at.max(now).plus(REPLY_NS);
        }
        has_budget
    }

    /// When the next delay ends.
    pub fn next_due(&self) -> Option<Nanos> {
        self.ends.first().map(|(latest, _)| self.next_reply().min(*latest))
    }

    /// Takes out the next watch if its delay has ended.
    pub fn take_due(&mut self, now: Nanos) -> Option<Watch> {
        let (latest, owner) = *self.ends.first()?;
        if self.spend(now) || latest <= now { self.take(now, owner) } else { None }
    }

    /// Takes out this watch, if it is delayed.
    pub fn take(&mut self, now: Nanos, owner: Origin) -> Option<Watch> {
        let watch = self.delayed.remove(&owner)?;
        self.ends.remove(&(latest(&watch), owner));
        // An intended delay does not belong in the slow log.
        Some(watch.continued(now, SequenceNumber::ZERO))
    }

    /// Takes out all delayed watches.
    pub fn take_rest(&mut self) -> impl Iterator<Item = Watch> + use<> {
        self.ends.clear();
        std::mem::take(&mut self.delayed).into_values().map(|watch| *watch)
    }
}
