//! [`Lifetimes`]: when leases end, in real time. The times in the log have no part in it.
//!
//! - a renewal is committed: before it is acknowledged, an entry with its lease was applied after
//!   it was sent
//! - a lease lasts: it expires no earlier than its TTL after a grant or renewal was *sent* that was
//!   acknowledged
//! - a lease ends: without faults, it ends within its TTL and [`LATE_TIMEOUTS`] election timeouts
//!   after its last renewal was applied
//!
//! Clocks drift and jump, so the first two rules measure with
//! [`WorldView::fastest_clock`](crate::hooks::WorldView::fastest_clock).

use super::leases::{Lease, LeaseEvent};
use crate::faults::MAX_CLOCK_ERROR_PPM;
use crate::hooks::{Verdict, Violation};
use beachdb_base::Nanos;
use std::collections::BTreeMap;

/// A lease may end this many shortest election timeouts late.
pub const LATE_TIMEOUTS: u64 = 3;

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
}

impl Lifetimes {
    /// The first node has applied an entry with this event, at the virtual time `now`, when the
    /// fastest clock showed `fastest`.
    pub fn applied(&mut self, event: &LeaseEvent, now: Nanos, fastest: Nanos) -> Verdict {
        match *event {
            LeaseEvent::Renewed(lease) => {
                self.live.insert(lease, now);
                self.renewed.insert(lease, fastest);
            }
            LeaseEvent::Ended { lease, expired, .. } => {
                self.live.remove(&lease);
                if expired {
                    self.expired.insert(lease, fastest);
                    return self.check_lasted(lease);
                }
            }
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
            let slowest_ms = (lease.ttl_ms * 1_000_000).div_ceil(1_000_000 - MAX_CLOCK_ERROR_PPM);
            let allowed = Nanos::from_millis(slowest_ms).0 + LATE_TIMEOUTS * election_timeout_ns;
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
