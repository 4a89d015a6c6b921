//! How a call divides its time.
//!
//! Invariant: every wait ends at a point in time that follows from the call's deadline. So the
//! waits of several steps never add up.

use super::{Caller, Driver};
use crate::ClientOptions;
use beachdb_base::{Nanos, planted};
use std::ops::{Deref, DerefMut};
use std::time::Duration;

/// With several nodes, a call's timeout leaves time for at least this many attempts.
pub(crate) const TRIES_MIN: u32 = 3;
/// How long the client waits past the deadline, because the server's own timeout reply reports the
/// write's effect.
const GRACE: Duration = Duration::from_millis(250);
/// A write of this size may take a noticeable time on a slow link.
const LARGE_WRITE_BYTES: usize = 16 << 10;

/// The time for one reply.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    /// The reply must begin by this time. The server gets it as the request's deadline.
    pub until: Nanos,
    /// The reply must end by this time.
    pub deadline: Nanos,
}

impl Limits {
    pub const fn at(deadline: Nanos) -> Self {
        Self { until: deadline, deadline }
    }

    /// The request's deadline as its frame has it.
    pub fn in_ms(self, now: Nanos) -> u32 {
        (self.until.since(now) / 1_000_000).clamp(1, u32::MAX.into()) as u32
    }

    /// When the client stops waiting for the reply to a request that it has `sent`. Each arrival of
    /// bytes extends the wait, so only a silent node is abandoned early.
    pub fn end_of_wait(self, sent: Nanos, last_arrival: Nanos) -> Nanos {
        let last_arrival = if planted!(ClientLeavesSlowReply) { sent } else { last_arrival };
        let extended = last_arrival.plus(self.until.since(sent)).min(self.deadline);
        with_grace(self.until.max(extended))
    }
}

/// The moment at which the client stops waiting for a request with this deadline.
pub(crate) const fn with_grace(deadline: Nanos) -> Nanos {
    deadline.plus(GRACE.as_nanos() as u64)
}

/// The moment that is `time` after `start`.
pub(crate) fn after(start: Nanos, time: Duration) -> Nanos {
    start.plus(u64::try_from(time.as_nanos()).unwrap_or(u64::MAX))
}

/// The end of an attempt to connect that begins `now`. Even a late attempt gets a millisecond.
pub(crate) fn connect_deadline(now: Nanos, options: &ClientOptions, deadline: Nanos) -> Nanos {
    after(now, options.connect_timeout).min(deadline).max(now.plus(1_000_000))
}

/// The end of a TLS handshake that begins `now`.
pub(crate) fn handshake_deadline(now: Nanos, options: &ClientOptions, deadline: Nanos) -> Nanos {
    with_grace(connect_deadline(now, options, deadline).min(deadline))
}

/// The time for one attempt of a call with this `timeout`.
pub(crate) fn attempt_time(timeout: Duration) -> Duration {
    timeout / TRIES_MIN
}

impl<D: Driver> Caller<D> {
    pub fn now(&self) -> Nanos {
        self.driver.now()
    }

    /// The moment that is `time` from now.
    pub fn after(&self, time: Duration) -> Nanos {
        after(self.now(), time)
    }

    /// The time that is left until `deadline`.
    pub fn left(&self, deadline: Nanos) -> Duration {
        Duration::from_nanos(deadline.since(self.now()))
    }

    /// The deadline of a request that begins now.
    pub fn deadline(&self) -> Nanos {
        self.after(self.timeout).min(self.call_deadline)
    }

    /// Gives all requests through the result one deadline: the timeout, plus the time that the user
    /// wants to `wait`.
    pub fn as_one_call(&mut self, wait: Duration) -> OneCall<'_, D> {
        let outer = self.call_deadline;
        if !planted!(ClientAddsTimeouts) {
            self.call_deadline = self.after(self.timeout.saturating_add(wait)).min(outer);
        }
        OneCall { caller: self, outer }
    }

    /// The deadline of an attempt that begins now. It leaves time for further attempts.
    pub fn try_deadline(&self, deadline: Nanos) -> Nanos {
        self.after(attempt_time(self.timeout)).min(deadline)
    }

    /// Like [`Self::try_deadline`], but for a write. The client cannot see whether a large write is
    /// still on its way, so its retry gets all the remaining time.
    pub fn write_deadline(&self, bytes: usize, deadline: Nanos) -> Nanos {
        let has_used_an_attempt = self.left(deadline) <= self.timeout - attempt_time(self.timeout);
        if bytes >= LARGE_WRITE_BYTES && has_used_an_attempt {
            return deadline;
        }
        self.try_deadline(deadline)
    }

    /// Divides the remaining time into equal `parts`, and returns the end of the first one.
    pub(super) fn share(&self, deadline: Nanos, parts: usize) -> Nanos {
        let parts = u32::try_from(parts).unwrap_or(u32::MAX);
        self.after(self.left(deadline) / parts).min(deadline)
    }

    /// Whether even the grace period after `deadline` has ended.
    pub(super) fn is_overdue(&self, deadline: Nanos) -> bool {
        self.now() >= with_grace(deadline)
    }
}

/// A caller whose requests share one deadline.
pub(crate) struct OneCall<'c, D: Driver> {
    caller: &'c mut Caller<D>,
    outer: Nanos,
}

impl<D: Driver> Deref for OneCall<'_, D> {
    type Target = Caller<D>;

    fn deref(&self) -> &Caller<D> {
        self.caller
    }
}

impl<D: Driver> DerefMut for OneCall<'_, D> {
    fn deref_mut(&mut self) -> &mut Caller<D> {
        self.caller
    }
}

impl<D: Driver> Drop for OneCall<'_, D> {
    fn drop(&mut self) {
        self.caller.call_deadline = self.outer;
    }
}
