//! [`Lifetime`]: what a client knows about the lifetime of one lease. It reads no clock.
//!
//! ```text
//!  a request is sent    it is renewed           it is in doubt    the earliest expiry,
//!  ├────────────────────┼───────────────────────────────┼─────────┤ if the clocks agree
//!  0                    1/3                             5/6       1 TTL
//! ```
//!
//! Invariant: the time counts from the moment at which the last acknowledged request was sent. The
//! cluster has received this request later, so a slow reply or a network that hangs cannot make the
//! client overestimate the lease.

use beachdb_base::Nanos;
use beachdb_base::limits::LEASE_DRIFT_PPM;
use std::time::Duration;

const MILLION: u128 = 1_000_000;

/// What the holder of a [`Lease`](crate::Lease) knows about it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LeaseState {
    /// The lease cannot have expired.
    Held,
    /// No renewal was acknowledged in time, so the lease may have expired. Stop all work that
    /// depends on it. The renewals continue, and lead to one of the other two states.
    InDoubt,
    /// The cluster has ended the lease and deleted its keys. This state is final. It also means
    /// that the key of a lock is lost, an unrelated cluster answers at every endpoint, or the
    /// client's runtime has shut down.
    Ended,
}

/// The times at which a lease must be renewed, and from which it is in doubt.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Lifetime {
    ttl_ns: u64,
    /// When the last acknowledged grant or renewal was sent.
    sent: Nanos,
    has_ended: bool,
}

impl Lifetime {
    pub const ENDED: Self = Self::new(Nanos::ZERO, 0);

    /// After the reply to a request that was sent at `sent`. A TTL of 0 means that the lease has
    /// ended.
    pub const fn new(sent: Nanos, ttl_ms: u64) -> Self {
        Self { ttl_ns: Nanos::from_millis(ttl_ms).0, sent, has_ended: ttl_ms == 0 }
    }

    /// The time for which the lease cannot expire, even if the clocks of the nodes run faster than
    /// this one.
    pub fn left(&self, now: Nanos) -> Duration {
        let sure_ns = u128::from(self.ttl_ns) * MILLION / (MILLION + u128::from(LEASE_DRIFT_PPM));
        Duration::from_nanos(self.sent.plus(sure_ns as u64).since(now))
    }

    pub fn state(&self, now: Nanos) -> LeaseState {
        if self.has_ended {
            LeaseState::Ended
        } else if self.left(now).is_zero() {
            LeaseState::InDoubt
        } else {
            LeaseState::Held
        }
    }

    /// When the next renewal is due.
    pub const fn due(&self) -> Nanos {
        if self.has_ended { Nanos::MAX } else { self.sent.plus(self.ttl_ns / 3) }
    }

    /// Whether the lease joins a request that is sent now. It joins a little before it is due, so
    /// that leases converge on few requests.
    pub const fn joins(&self, now: Nanos) -> bool {
        !self.has_ended && self.sent.plus(self.ttl_ns / 4).0 <= now.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Guarantee: L6
    #[test]
    fn tenure_is_in_doubt_before_a_fast_clock_ends_the_lease() {
        let at = Nanos::from_millis;
        let lifetime = Lifetime::new(at(1_000), 12_000);
        assert_eq!(lifetime.due(), at(5_000));
        assert_eq!([3_999, 4_000].map(|ms| lifetime.joins(at(ms))), [false, true]);
        // A clock that is 20 % faster counts 12 s in 10 s.
        assert_eq!(lifetime.left(at(2_000)), Duration::from_secs(9));
        let states = [10_999, 11_000].map(|ms| lifetime.state(at(ms)));
        assert_eq!(states, [LeaseState::Held, LeaseState::InDoubt]);
    }

    #[test]
    fn tenure_that_has_ended_is_never_renewed() {
        let lifetime = Lifetime::new(Nanos(5), 0);
        let now = Nanos(9);
        assert_eq!((lifetime.state(now), lifetime.left(now)), (LeaseState::Ended, Duration::ZERO));
        assert_eq!((lifetime.due(), lifetime.joins(now)), (Nanos::MAX, false));
    }
}
