//! [`Pacing`]: delays the replies to busy watches while each change causes many replies.
//!
//! A reply costs the node and its client much more than one further change in it. Without a delay, 1,000 watchers of one prefix would each
//! get a reply for every log group, and the next group would wait for these replies. With it, a reply carries the changes of many groups.
//!
//! Each reply uses [`REPLY_NS`] of a budget that grows with time. Each applied change returns the cost of one reply, so watches of
//! different keys are not delayed.
//!
//! Invariants:
//! - A watch is delayed at most once, and only until [`MAX_DELAY_NS`] after its arrival. One that has waited longer for its change is
//!   answered at once.
//! - A delayed watch has changes to report. It leaves before the end of its waiting time.

use super::Watch;
use crate::Origin;
use beachdb_base::{Nanos, SequenceNumber};
use std::collections::{BTreeMap, BTreeSet};

/// What a reply costs. The budget is enough for 20,000 replies per second.
const REPLY_NS: u64 = 50_000;
/// The longest delay, and the largest budget that can be saved.
const MAX_DELAY_NS: u64 = 100_000_000;

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Pacing {
    /// The budget is full again at this time.
    full_at: Nanos,
    /// The changes up to here have been counted.
    counted: SequenceNumber,
    delayed: BTreeMap<Origin, Box<Watch>>,
    /// When each delay must end.
    ends: BTreeSet<(Nanos, Origin)>,
}

fn latest(watch: &Watch) -> Nanos {
    watch.received_at.plus(MAX_DELAY_NS).min(watch.until)
}

impl Pacing {
    /// Everything up to `last` is applied.
    pub fn applied(&mut self, last: SequenceNumber) {
        let changes = last.0.saturating_sub(std::mem::replace(&mut self.counted, last).0);
        self.full_at = Nanos(self.full_at.0.saturating_sub(changes.saturating_mul(REPLY_NS)));
    }

    /// Returns a watch that has changes, if it may be answered now. Otherwise [`Pacing::take_due`] returns it later.
    pub fn admit(&mut self, now: Nanos, watch: Watch) -> Option<Watch> {
        if watch.was_delayed || latest(&watch) <= now {
            return Some(watch);
        }
        if self.delayed.is_empty() && self.spend(now) {
            return Some(watch);
        }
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

    /// Takes out one, if it is delayed.
    pub fn take(&mut self, now: Nanos, owner: Origin) -> Option<Watch> {
        let watch = self.delayed.remove(&owner)?;
        self.ends.remove(&(latest(&watch), owner));
        Some(watch.continued(now, SequenceNumber::ZERO))
    }

    /// Takes out all.
    pub fn take_rest(&mut self) -> impl Iterator<Item = Watch> + use<> {
        self.ends.clear();
        std::mem::take(&mut self.delayed).into_values().map(|watch| *watch)
    }
}
