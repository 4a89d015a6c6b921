//! [`Lifetimes`]: when leases end, in real time. The times in the log have no part in it.
//!
//! - a renewal is committed: before it is acknowledged, an entry with its lease was applied after
//!   it was sent
//! - a lease lasts: it expires no earlier than its TTL after a grant or renewal was *sent* that was
//!   acknowledged
//! - a lease ends: without faults, it ends within its TTL and [`LATE_TIMEOUTS`] election timeouts
//!   after its last renewal was applied
//! - a lease ends on time: with any faults, it ends before the cluster has had a leader for its TTL
//!   and [`LATE_NS`], summed over all terms since its last renewal
//!
//! Clocks drift and jump, so the first two rules measure with
//! [`ClientPort::fastest_clock`](crate::hooks::ClientPort::fastest_clock).

use super::leases::{Lease, LeaseEvent};
use crate::faults::MAX_CLOCK_ERROR_PPM;
use crate::hooks::{Verdict, Violation};
use beachdb_base::{LogIndex, Nanos, Term};
use std::collections::BTreeMap;

/// A lease may end this many shortest election timeouts late.
pub const LATE_TIMEOUTS: u64 = 3;
/// A lease may end this late, in addition to the time without a leader.
pub const LATE_NS: u64 = 2_000_000_000;

/// A lower bound on the time during which the cluster had a leader. It uses only the CLOCK entries
/// that were proposed after the previous one had been applied. The time between two of them counts
/// once a third one of the same term is applied.
#[derive(Debug, Default)]
struct LedTime {
    /// The term of the last CLOCK entry, and when it was applied.
    last: (Term, Nanos),
    /// The end of the longest log at that time.
    last_proposed: LogIndex,
    proven_ns: u64,
    /// The time between the last two entries.
    pending_ns: u64,
}

/// The time in which the slowest clock measures the TTL of a lease.
const fn slowest_ttl_ns(lease: &Lease) -> u64 {
    Nanos::from_millis((lease.ttl_ms * 1_000_000).div_ceil(1_000_000 - MAX_CLOCK_ERROR_PPM)).0
}

/// Checks that each lease ends neither too early nor too late.
#[derive(Debug, Default)]
pub struct Lifetimes {
    /// When each live lease was last granted or renewed by an entry, in virtual time.
    live: BTreeMap<Lease, Nanos>,
    /// The same for all leases, by the fastest clock.
    renewed: BTreeMap<Lease, Nanos>,
    /// When the last acknowledged grant or renewal of each lease was sent, by the fastest clock.
    sent: BTreeMap<Lease, Nanos>,
    /// When each lease expired, by the fastest clock. An acknowledgement may arrive after that.
    expired: BTreeMap<Lease, Nanos>,
    led: LedTime,
    /// The time with a leader at the first CLOCK entry after each live lease's last renewal.
    led_before: BTreeMap<Lease, u64>,
}

impl Lifetimes {
    /// The first node has applied an entry with this event, at the virtual time `now`, when the
    /// fastest clock showed `fastest`.
    pub fn applied(&mut self, event: &LeaseEvent, now: Nanos, fastest: Nanos) -> Verdict {
        match *event {
            LeaseEvent::Clock => {}
            LeaseEvent::Renewed(lease) => {
                self.led_before.remove(&lease);
                self.live.insert(lease, now);
                self.renewed.insert(lease, fastest);
            }
            LeaseEvent::Ended { lease, expired, .. } => {
                self.live.remove(&lease);
                self.led_before.remove(&lease);
                if expired {
                    self.expired.insert(lease, fastest);
                    return self.check_lasted(lease);
                }
            }
        }
        Ok(())
    }

    /// The first node applies a CLOCK entry, while the longest log ends at `last_proposed`. Its
    /// events follow.
    pub fn clock_applied(
        &mut self,
        (index, term): (LogIndex, Term),
        last_proposed: LogIndex,
        now: Nanos,
    ) -> Verdict {
        if term == self.led.last.0 && index <= self.led.last_proposed {
            return Ok(());
        }
        self.led.last_proposed = last_proposed;

        for (lease, before_ns) in &self.led_before {
            let led_ns = self.led.proven_ns.saturating_sub(*before_ns);
            if led_ns > slowest_ttl_ns(lease) + LATE_NS {
                let what = format!(
                    "{lease:?} still exists at {now}, after {} ms with a leader and without a renewal",
                    led_ns / 1_000_000
                );
                return Err(Violation::new("leases-end-on-time", what));
            }
        }
        let (last_term, last_at) = std::mem::replace(&mut self.led.last, (term, now));
        if term == last_term {
            self.led.proven_ns += std::mem::replace(&mut self.led.pending_ns, now.since(last_at));
        } else {
            self.led.pending_ns = 0;
        }
        for lease in self.live.keys() {
            self.led_before.entry(*lease).or_insert(self.led.proven_ns + self.led.pending_ns);
        }
        Ok(())
    }

    /// A grant or a renewal was acknowledged that was sent when the fastest clock showed `sent`.
    pub fn acknowledged(&mut self, lease: Lease, sent: Nanos) -> Verdict {
        let renewed = self.renewed.get(&lease);
        if renewed < Some(&sent) {
            let what = format!(
                "a renewal of {lease:?} was sent at {sent} and acknowledged, but its last entry was applied at {renewed:?}"
            );
            return Err(Violation::new("renewals-are-committed", what));
        }
        let last = self.sent.entry(lease).or_default();
        *last = sent.max(*last);
        self.check_lasted(lease)
    }

    fn check_lasted(&self, lease: Lease) -> Verdict {
        let (Some(sent), Some(expired)) = (self.sent.get(&lease), self.expired.get(&lease)) else {
            return Ok(());
        };
        let lasted_ms = expired.since(*sent) / 1_000_000;
        if lasted_ms >= lease.ttl_ms {
            return Ok(());
        }
        let what = format!(
            "{lease:?} expired {lasted_ms} ms after an acknowledged renewal was sent, even by the fastest clock"
        );
        Err(Violation::new("leases-last-their-ttl", what))
    }

    /// Whether all leases have ended. The cluster has had no fault since `calm_since`.
    pub fn have_ended(
        &self,
        now: Nanos,
        calm_since: Nanos,
        election_timeout_ns: u64,
    ) -> Result<bool, Violation> {
        for (lease, renewed) in &self.live {
            let allowed = slowest_ttl_ns(lease) + LATE_TIMEOUTS * election_timeout_ns;
            if now.since(calm_since.max(*renewed)) > allowed {
                let what = format!(
                    "{lease:?} still exists at {now}; it was last renewed at {renewed}, and all nodes have been healthy since {calm_since}"
                );
                return Err(Violation::new("leases-end", what));
            }
        }
        Ok(self.live.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use beachdb_base::{LeaseId, LogIndex, SequenceNumber};

    const LEASE: Lease = Lease { id: LeaseId(1), granted: LogIndex(1), ttl_ms: 900 };

    fn end(lifetimes: &mut Lifetimes, expired: bool, ms: u64) -> Verdict {
        let seq = SequenceNumber(2);
        let event = LeaseEvent::Ended { lease: LEASE, expired, seq, keys: Vec::new() };
        lifetimes.applied(&event, Nanos::ZERO, Nanos::from_millis(ms))
    }

    /// An entry with the lease was applied at 600 ms.
    fn renewed() -> Lifetimes {
        let (mut lifetimes, at) = (Lifetimes::default(), Nanos::from_millis(600));
        assert_eq!(lifetimes.applied(&LeaseEvent::Renewed(LEASE), at, at), Ok(()));
        lifetimes
    }

    #[test]
    fn renewal_is_acknowledged_after_its_entry() {
        let early = renewed().acknowledged(LEASE, Nanos::from_millis(601));
        assert_eq!(early.expect_err("it has no entry").rule, "renewals-are-committed");
    }

    #[test]
    fn lease_lasts_from_its_last_acknowledged_renewal() {
        let is_right = |expired, ms| {
            let mut lifetimes = renewed();
            for sent in [500, 100] {
                assert_eq!(lifetimes.acknowledged(LEASE, Nanos::from_millis(sent)), Ok(()));
            }
            end(&mut lifetimes, expired, ms).is_ok()
        };
        assert!(is_right(true, 1_400));
        assert!(!is_right(true, 1_399));
        assert!(is_right(false, 600), "it was revoked");
        let mut lifetimes = renewed();
        assert_eq!(end(&mut lifetimes, true, 1_000), Ok(()));
        let late = lifetimes.acknowledged(LEASE, Nanos::from_millis(500));
        assert_eq!(late.expect_err("it has expired").rule, "leases-last-their-ttl");
    }

    #[test]
    fn lease_time_adds_up_over_terms() {
        let mut lifetimes = renewed();
        // Each term has five entries, which prove 300 ms.
        let mut apply = |n: u64| {
            lifetimes
                .clock_applied(
                    (LogIndex(n), Term(1 + n / 5)),
                    LogIndex(n),
                    Nanos::from_millis(1_000 + 100 * n),
                )
                .is_ok()
        };
        assert_eq!((0..100).find(|n| !apply(*n)), Some(53));
    }

    #[test]
    fn lease_ends_soon_after_the_faults() {
        let (mut lifetimes, ms) = (Lifetimes::default(), Nanos::from_millis);
        assert_eq!(lifetimes.applied(&LeaseEvent::Renewed(LEASE), ms(100), ms(100)), Ok(()));
        let at = |lifetimes: &Lifetimes, now, calm| {
            lifetimes.have_ended(ms(now), ms(calm), ms(10).0).map_err(|violation| violation.rule)
        };
        assert_eq!(at(&lifetimes, 1_130, 0), Ok(false));
        assert_eq!(at(&lifetimes, 1_131, 0), Err("leases-end".to_owned()));
        assert_eq!(at(&lifetimes, 1_131, 101), Ok(false));
        assert_eq!(end(&mut lifetimes, true, 1_000), Ok(()));
        assert_eq!(at(&lifetimes, 9_000, 0), Ok(true));
    }
}
