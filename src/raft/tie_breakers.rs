//! Voters that lead only if no other voter can.
//!
//! An operator gives a weak or distant voter a long election timeout, so that another one always
//! campaigns first. Such a voter is a *tie-breaker*. Elections that skip the timeout must respect
//! this: a [failover](super::failover), and a transfer without a named successor.
//!
//! Invariant: safety does not depend on the reported timeouts. They only order the campaigns.

use super::Raft;
use beachdb_base::ReplicaId;

/// Timeouts are drawn from one to two times the setting. From this factor on, they never overlap.
const LONGER: u64 = 2;

impl Raft {
    /// Reports the election timeout of another member. With `None`, it counts as this replica's.
    pub fn set_timeout_of(&mut self, peer: ReplicaId, timeout_ns: Option<u64>) {
        if self.peer_timeouts.get(&peer).copied() == timeout_ns {
            return;
        }
        self.peer_timeouts.remove(&peer);
        self.peer_timeouts.extend(timeout_ns.map(|ns| (peer, ns)));

        let members = std::mem::take(&mut self.peer_timeouts).into_iter();
        let members = members.filter(|(peer, _)| self.membership().replica(*peer).is_some());
        self.peer_timeouts = members.collect();
    }

    /// Whether a replica has a much longer election timeout than half of the voters, or more. One
    /// short timeout, as during a rolling change of the setting, thus attracts no leadership.
    #[must_use]
    pub fn is_tie_breaker(&self, replica: ReplicaId) -> bool {
        let voters = self.memberships.voters();
        let is_quicker =
            |voter: &&ReplicaId| self.yields_for(replica, [**voter].into_iter()).is_some();
        voters.iter().filter(is_quicker).count() >= voters.len().div_ceil(2).max(1)
    }

    /// The time in which one of `voters` campaigns, if the timeout of `replica` is much longer.
    pub(super) fn yields_for(
        &self,
        replica: ReplicaId,
        voters: impl Iterator<Item = ReplicaId>,
    ) -> Option<u64> {
        let own_ns = self.settings.election_timeout_ns;
        let timeout_ns = |of| self.peer_timeouts.get(&of).copied().unwrap_or(own_ns);
        let ns = voters.map(timeout_ns).min()?.saturating_mul(LONGER);
        (timeout_ns(replica) >= ns).then_some(ns)
    }
}
