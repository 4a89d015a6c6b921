//! How fast requests are served, and how long a new one would wait.

use super::budget::Holder;
use beachdb_base::Nanos;
use std::collections::BTreeMap;

/// How long a new request would wait in one of the queues.
#[derive(Clone, Debug, Default)]
pub(super) struct Wait {
    /// Response time of the fastest request in the last window of [`WINDOW_NS`] in which a request
    /// was answered. It is halved in each window since then.
    pub(super) quickest_ns: u64,
    /// The same for the present window, and when its last request was answered.
    in_window: Option<(u64, Nanos)>,
    /// Requests that are admitted and not finished.
    pub(super) queued: usize,
    /// The same for each user who is logged in, if it is not 0.
    by_user: BTreeMap<Holder, usize>,
    /// With at least this many requests, a long wait means overload.
    stands_from: usize,
    /// Whether the queue was that long when the window began.
    stood: bool,
    /// Requests that were finished in this window.
    pub(super) finished: u64,
    /// Turns of the event loop in which requests were finished, and the value of `finished` after
    /// the last of them.
    groups: u64,
    grouped: u64,
    /// Time for each request, if the queue was long for the whole last window. A shorter queue
    /// shows only how many requests arrived.
    each_ns: Option<u64>,
}

impl Wait {
    pub(super) fn new(stands_from: usize) -> Self {
        Self { stands_from, ..Self::default() }
    }

    #[inline]
    pub(super) fn enter(&mut self, holder: Holder) {
        self.queued += 1;
        if holder != Holder::Anonymous {
            *self.by_user.entry(holder).or_default() += 1;
        }
    }

    #[inline]
    pub(super) fn leave(&mut self, holder: Holder) {
        self.queued -= 1;
        if holder != Holder::Anonymous {
            let own = self.by_user.get_mut(&holder).expect("it has entered");
            *own -= 1;
            if *own == 0 {
                self.by_user.remove(&holder);
            }
        }
    }

    /// Whether one of so many `holders` has less than half of an equal share of this queue. All
    /// such holders together have less than half of it, so it becomes shorter even if they are
    /// admitted.
    pub(super) fn is_light(&self, holder: Holder, holders: usize) -> bool {
        let own = match holder {
            Holder::Anonymous => self.queued - self.by_user.values().sum::<usize>(),
            _ => self.by_user.get(&holder).copied().unwrap_or(0),
        };
        2 * own * holders < self.queued
    }

    pub(super) fn answered(&mut self, now: Nanos, ns: u64) {
        let quickest_ns = self.in_window.map_or(ns, |(quickest_ns, _)| quickest_ns.min(ns));
        self.in_window = Some((quickest_ns, now));
    }

    pub(super) const fn stands(&self) -> bool {
        self.queued >= self.stands_from
    }

    /// A turn of the event loop ends.
    pub(super) const fn end_group(&mut self) {
        if self.finished > self.grouped {
            self.groups += 1;
            self.grouped = self.finished;
        }
    }

    /// A window ends.
    pub(super) fn turn(&mut self, now: Nanos, window_ns: u64) {
        let (quickest_ns, old_ns) = match self.in_window.take() {
            Some((quickest_ns, at)) => (quickest_ns, now.since(at)),
            None => (self.quickest_ns, window_ns),
        };
        self.quickest_ns = halved(quickest_ns, old_ns / WINDOW_NS);
        let stands = self.stands();
        // All writes of a log group finish together, so one group in a window does not show a rate.
        let is_rate = stands && self.stood && self.groups > 1 && window_ns < SLEPT_NS;
        self.each_ns = window_ns.checked_div(self.finished).filter(|_| is_rate);
        self.stood = stands;
        self.finished = 0;
        self.groups = 0;
        self.grouped = 0;
    }

    /// The time to serve all queued requests, and the shortest recent response time. `windows` have
    /// passed since the last measurement. After more than one of them the event loop has slept, so
    /// older measurements count less.
    pub(super) fn expected_ns(&self, windows: u64) -> (u64, u64) {
        let queued_ns = self.each_ns.map_or(0, |ns| ns.saturating_mul(self.queued as u64));
        let slept = windows.saturating_sub(1);
        (halved(queued_ns, slept), halved(self.quickest_ns, slept))
    }
}

fn halved(ns: u64, times: u64) -> u64 {
    ns >> times.min(63)
}

/// Requests and bytes served per second: a moving average over windows of `WINDOW_NS` in which at
/// least one request waited.
#[derive(Debug, Default)]
pub struct ServiceRate {
    pub(super) window_start: Nanos,
    requests: u64,
    bytes: u64,
    pub(super) requests_per_s: u64,
    pub(super) bytes_per_s: u64,
}

pub(super) const WINDOW_NS: u64 = 100_000_000;
/// In a window this long the event loop slept, because there were no requests or one sync was slow.
/// Such a window shows no rate.
const SLEPT_NS: u64 = 2 * WINDOW_NS;
const RETRY_AFTER_MS_MIN: u64 = 1;
pub(super) const RETRY_AFTER_MS_MAX: u64 = 5_000;
/// The advice before the first measurement.
const RETRY_AFTER_MS_UNKNOWN: u64 = 100;

impl ServiceRate {
    /// A request of this size was served.
    pub fn served(&mut self, bytes: usize) {
        self.requests += 1;
        self.bytes += bytes as u64;
    }

    /// Ends the window if it is over, and returns its length.
    pub fn turn(&mut self, now: Nanos, waiting: bool) -> Option<u64> {
        let ns = now.since(self.window_start);
        if ns < WINDOW_NS {
            return None;
        }
        if ns < SLEPT_NS && (self.requests > 0 || waiting) {
            let per_s = |n: u64| (u128::from(n) * 1_000_000_000 / u128::from(ns)) as u64;
            // Each measurement after the first one moves the average by a quarter.
            let average = |old: u64, new: u64| if old == 0 { new } else { (3 * old + new) / 4 };
            self.requests_per_s = average(self.requests_per_s, per_s(self.requests));
            self.bytes_per_s = average(self.bytes_per_s, per_s(self.bytes));
        }
        self.window_start = now;
        self.requests = 0;
        self.bytes = 0;
        Some(ns)
    }

    /// The time in which half of these requests and bytes will be served.
    pub fn retry_after_ms(&self, requests: usize, bytes: usize) -> u32 {
        let ms = |n: usize, per_s: u64| match per_s {
            0 => RETRY_AFTER_MS_UNKNOWN,
            _ => (n as u64 / 2).saturating_mul(1_000) / per_s,
        };
        let longest = ms(requests, self.requests_per_s).max(ms(bytes, self.bytes_per_s));
        longest.clamp(RETRY_AFTER_MS_MIN, RETRY_AFTER_MS_MAX) as u32
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::requests::admission::fair_queue::UserId;

    #[test]
    fn light_users_are_recognized() {
        let [many, few, idle] = [1, 2, 3].map(|user| Holder::User(UserId(user)));
        let mut wait = Wait::new(1);
        (0..500).for_each(|_| wait.enter(Holder::Anonymous));
        assert!(!wait.is_light(Holder::Anonymous, 1), "it is the only user");

        (0..500).for_each(|_| wait.enter(many));
        wait.enter(few);
        let all = [Holder::Anonymous, many, few, idle];
        assert_eq!(all.map(|it| wait.is_light(it, 3)), [false, false, true, true]);
        (0..500).for_each(|_| wait.leave(many));
        assert_eq!((wait.queued, wait.by_user.len()), (501, 1));
    }
}
