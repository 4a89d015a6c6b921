//! [`Waiting`]: the watches that have no change yet, indexed by their keys and by the end of their
//! wait.
//!
//! ```text
//!  seen up to 40    next 41 ─▶ index by key and range ─ first change ─▶ continues there
//!                   next 90 ─▶ future ─ 90 was given out ─▶ is looked at again
//! ```
//!
//! Invariants:
//! - A watch in the index has seen every change of its range up to `seen`. It leaves the index at
//!   its first match, so a large batch costs one lookup for each change and one for each watch.
//! - A turn examines a bounded number of changes, and leaves the rest to the next turn.
//! - A watch leaves at the first change of its range, at the end of its time, or with its
//!   connection.

use super::Watch;
use super::ranges::Ranges;
use crate::Origin;
use beachdb_base::{Nanos, SequenceNumber};
use beachdb_store::history::change_buffer::ChangeBuffer;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

/// Changes that one turn looks up in the index.
const CHANGES_PER_TURN: usize = 16_384;
/// While many watches wait, each is answered after this time. Live clients ask again, and the
/// places of dead ones become free.
const CROWDED_WAIT_NS: u64 = 30_000_000_000;

/// The watches that wait for a change, and their indexes.
#[derive(Debug, Default)]
pub(super) struct Waiting {
    watches: BTreeMap<Origin, Watch>,
    ranges: Ranges,
    /// The watches that begin after the next sequence number.
    future: BTreeSet<(SequenceNumber, Origin)>,
    ends: BTreeSet<(Nanos, Origin)>,
    arrivals: BTreeSet<(Nanos, Origin)>,
    /// All changes up to this sequence number were looked at.
    seen: SequenceNumber,
    /// There are newer changes that were not looked at.
    is_behind: bool,
    /// Watches are answered early.
    pub is_crowded: bool,
}

impl Waiting {
    pub fn len(&self) -> usize {
        self.watches.len()
    }

    /// Whether the next turn has changes to look at.
    pub const fn is_behind(&self) -> bool {
        self.is_behind
    }

    pub fn add(&mut self, watch: Watch) {
        let owner = watch.ticket.origin;
        if watch.next > self.seen.next() {
            self.future.insert((watch.next, owner));
        } else {
            self.ranges.add(&watch.range, owner);
        }
        self.ends.insert((watch.until, owner));
        self.arrivals.insert((watch.ticket.received_at, owner));
        self.watches.insert(owner, watch);
    }

    fn take(&mut self, owner: Origin) -> Option<Watch> {
        let watch = self.watches.remove(&owner)?;
        if !self.future.remove(&(watch.next, owner)) {
            self.ranges.remove(&watch.range, owner);
        }
        self.ends.remove(&(watch.until, owner));
        self.arrivals.remove(&(watch.ticket.received_at, owner));
        Some(watch)
    }

    /// The request ids of a connection's watches, if it is known that they have no change up to
    /// `seq`.
    pub fn quiet_through(&self, seq: SequenceNumber, conn: u64) -> Vec<u64> {
        if self.seen < seq {
            return Vec::new();
        }
        self.watches.range(Origin::all_of(conn)).map(|(owner, _)| owner.request_id).collect()
    }

    /// When the first watch stops waiting.
    pub fn next_end(&self) -> Option<Nanos> {
        let end = self.ends.first().map(|(at, _)| *at);
        let oldest = self.arrivals.first().filter(|_| self.is_crowded);
        end.into_iter().chain(oldest.map(|(at, _)| at.plus(CROWDED_WAIT_NS))).min()
    }

    /// Takes out the watches that have new changes. Each continues at the first of its changes.
    pub fn take_changed(&mut self, now: Nanos, recent: &ChangeBuffer) -> Vec<Watch> {
        let from = self.seen.next();
        let last = recent.through();
        self.is_behind = false;
        if self.watches.is_empty() || last < from {
            self.seen = last;
            return Vec::new();
        }
        if from < recent.from() {
            self.seen = last;
            // The buffer lacks some changes after an installed snapshot or a very large
            // transaction. The sstables have them.
            let all = self.watches.keys().copied().collect();
            return self.take_all(now, all, from);
        }
        let mut changed = Vec::new();
        let mut owners = Vec::new();
        let mut steps = 0;
        let mut at = from;
        self.seen = last;
        recent.each_from(from, |seq, key, end| {
            if self.ranges.is_empty() {
                return ControlFlow::Break(());
            }
            // A transaction has one sequence number, and is looked at as a whole.
            if steps >= CHANGES_PER_TURN && seq > at {
                self.seen = seq.prev();
                self.is_behind = true;
                return ControlFlow::Break(());
            }
            steps += 1;
            at = seq;
            match end {
                None => self.ranges.with_key(key, |owner| owners.push(owner)),
                Some(end) => self.ranges.with_range(key, end, |owner| owners.push(owner)),
            }
            let found = owners.drain(..).filter_map(|owner| self.take(owner));
            changed.extend(found.map(|watch| {
                let overtakes =
                    beachdb_base::planted!(ProgressOvertakesChange) && watch.until <= now;
                watch.continued(now, if overtakes { last.next() } else { seq })
            }));
            ControlFlow::Continue(())
        });
        changed.extend(self.take_begun(now));
        changed
    }

    /// Takes out the future watches whose first sequence number now exists. Those that begin at the
    /// next number move to the index.
    fn take_begun(&mut self, now: Nanos) -> Vec<Watch> {
        let mut begun = Vec::new();
        let next = self.seen.next();
        while let Some((first, owner)) = self.future.pop_first() {
            if first > next {
                self.future.insert((first, owner));
                break;
            }
            self.ranges.add(&self.watches[&owner].range, owner);
            if first < next {
                begun.extend(self.take(owner).map(|watch| watch.continued(now, first)));
            }
        }
        begun
    }

    /// Takes out the watches that stop waiting now.
    pub fn take_ended(&mut self, now: Nanos) -> Vec<Watch> {
        let ended = self.ends.iter().take_while(|(at, _)| *at <= now).map(|(_, owner)| *owner);
        let (mut ended, next): (Vec<_>, _) = (ended.collect(), self.seen.next());
        if self.is_crowded {
            let oldest = self.arrivals.iter();
            let oldest = oldest.take_while(|(at, _)| at.plus(CROWDED_WAIT_NS) <= now);
            ended.extend(oldest.map(|(_, owner)| *owner));
        }
        let mut ended = self.take_all(now, ended, next);
        ended.iter_mut().for_each(|watch| watch.until = watch.until.min(now));
        ended
    }

    /// Takes out this watch, if it waits.
    pub fn take_now(&mut self, now: Nanos, owner: Origin) -> Option<Watch> {
        self.take_all(now, vec![owner], self.seen.next()).pop()
    }

    /// Takes out all watches.
    pub fn take_rest(&mut self, now: Nanos) -> Vec<Watch> {
        let all = self.watches.keys().copied().collect();
        self.take_all(now, all, self.seen.next())
    }

    /// Drops the watches of a connection.
    pub fn drop_closed(&mut self, conn: u64) {
        let own = self.watches.range(Origin::all_of(conn));
        let own: Vec<Origin> = own.map(|(owner, _)| *owner).collect();
        own.into_iter().for_each(|owner| drop(self.take(owner)));
    }

    /// Checks up to `most` watches after `after`, and takes out the refused ones. Also returns
    /// where to continue; `None`: all were checked.
    pub fn take_refused(
        &mut self,
        after: Option<Origin>,
        most: usize,
        is_refused: impl Fn(&Watch) -> bool,
    ) -> (Vec<Watch>, Option<Origin>) {
        let first = after.map_or(std::ops::Bound::Unbounded, std::ops::Bound::Excluded);
        let looked = self.watches.range((first, std::ops::Bound::Unbounded)).take(most);
        let last = looked.clone().nth(most - 1).map(|(owner, _)| *owner);
        let refused = looked.filter(|(_, watch)| is_refused(watch));
        let owners: Vec<Origin> = refused.map(|(owner, _)| *owner).collect();
        (owners.into_iter().filter_map(|owner| self.take(owner)).collect(), last)
    }

    /// `next`: the watches have no changes before this sequence number.
    fn take_all(&mut self, now: Nanos, owners: Vec<Origin>, next: SequenceNumber) -> Vec<Watch> {
        let taken = owners.into_iter().filter_map(|owner| self.take(owner));
        taken.map(|watch| watch.continued(now, next)).collect()
    }
}
