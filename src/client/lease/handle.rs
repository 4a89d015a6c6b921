//! [`Lease`]: a lease that is renewed while its handle exists.

use super::is_not_found;
use super::keeper::{Keeper, Slot, now};
use super::tenure::{LeaseState, Tenure};
use crate::connection::left;
use crate::{Client, ClientError};
use beachdb_base::{LeaseId, Nanos};
use beachdb_env::os;
use beachdb_proto::LeaseInfo;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

/// A lease that a background thread renews after a third of its TTL, on any node that replies.
/// Dropping the handle revokes the lease, and blocks until the cluster replies or the call times
/// out. If this fails, the lease expires.
///
/// The handle reports [`LeaseState::InDoubt`] before the lease can have expired, even if the
/// network hangs. It learns of a revocation by another client only at the next renewal.
#[must_use = "dropping a lease revokes it"]
pub struct Lease {
    keeper: Arc<Keeper>,
    slot: Slot,
    id: LeaseId,
    ttl: Duration,
    /// The timeout of this lease's client. Clients with different timeouts share a keeper.
    timeout: Duration,
}

/// # Leases that renew themselves
impl Client {
    /// Begins a [`Lease`] that renews itself. The cluster raises a TTL that would not outlast an
    /// election.
    pub fn lease(&mut self, ttl: Duration) -> Result<Lease, ClientError> {
        let sent = now();
        let info = self.grant_lease(ttl)?;
        Lease::new(self, sent, info)
    }

    /// Renews a lease that exists, and returns a handle that continues to renew it. `None`: the
    /// lease has ended.
    pub fn keep_lease(&mut self, id: LeaseId) -> Result<Option<Lease>, ClientError> {
        let sent = now();
        self.renew_lease(id)?.map(|info| Lease::new(self, sent, info)).transpose()
    }
}

impl Lease {
    fn new(
        client: &mut Client,
        sent: Nanos,
        LeaseInfo { id, ttl_ms, .. }: LeaseInfo,
    ) -> Result<Self, ClientError> {
        let keeper = client.keeper();
        let timeout = client.options.timeout;
        let slot = keeper.add(client, id, Tenure::new(sent, ttl_ms))?;
        Ok(Self { keeper, slot, id, ttl: Duration::from_millis(ttl_ms), timeout })
    }

    /// Makes calls in the cluster of this lease.
    pub(crate) fn within<T>(
        &self,
        client: &mut Client,
        calls: impl FnOnce(&mut Client) -> Result<T, ClientError>,
    ) -> Result<T, ClientError> {
        client.within(&mut self.keeper.lineage(), calls)
    }

    /// Like a drop, but it waits only until the deadline of the client's current call. The
    /// revocation continues after that, so that the next contender need not wait for the TTL.
    pub(crate) fn abandon(self, client: &Client) {
        if let Some(revoke) = self.release() {
            os::within(left(&client.clock, client.deadline()), revoke);
        }
    }

    /// Stops the renewals. Returns the revocation, if the lease is still held.
    fn release(&self) -> Option<impl FnOnce() + Clone + Send + use<>> {
        // With this limit, an outage delays the drops of any number of leases by one TTL at most.
        let time = self.keeper.remove(self.slot)?.left(now()).min(self.timeout);
        if time.is_zero() {
            return None;
        }
        let keeper = Arc::clone(&self.keeper);
        let id = self.id;
        // After an error the lease expires.
        Some(move || drop(keeper.revoke(id, time)))
    }

    /// The id, for [`Client::put_with_lease`].
    #[must_use]
    pub const fn id(&self) -> LeaseId {
        self.id
    }

    /// The TTL that the cluster has granted.
    #[must_use]
    pub const fn ttl(&self) -> Duration {
        self.ttl
    }

    /// What is known about the lease now. It sends no request.
    #[must_use]
    pub fn state(&self) -> LeaseState {
        self.keeper.tenure(self.slot).state(now())
    }

    /// Whether the lease cannot have expired.
    #[must_use]
    pub fn is_held(&self) -> bool {
        self.state() == LeaseState::Held
    }

    /// The time for which the lease cannot expire, even without another renewal. It is zero unless
    /// the lease is held.
    #[must_use]
    pub fn time_left(&self) -> Duration {
        self.keeper.tenure(self.slot).left(now())
    }

    /// Why the last renewal failed; `None` if it succeeded. It is `WRONG_CLUSTER` if an
    /// unrelated cluster has replaced the one that granted the lease.
    #[must_use]
    pub fn renewal_error(&self) -> Option<ClientError> {
        self.keeper.failure()
    }

    /// Waits at most `time` until the lease is no longer held, and returns its state.
    /// [`Duration::MAX`] waits without a limit.
    pub fn wait_lost(&self, time: Duration) -> LeaseState {
        self.keeper.wait_while(self.slot, LeaseState::Held, time)
    }

    /// Waits at most `time` until the lease is no longer in doubt, and returns its state.
    pub fn wait_known(&self, time: Duration) -> LeaseState {
        self.keeper.wait_while(self.slot, LeaseState::InDoubt, time)
    }

    /// Ends the lease and deletes its keys, unless it has ended before. After an error the lease is
    /// no longer renewed, so it expires.
    pub fn revoke(self) -> Result<(), ClientError> {
        self.keeper.remove(self.slot);
        match self.keeper.revoke(self.id, self.timeout) {
            Err(error) if is_not_found(&error) => Ok(()),
            revoked => revoked,
        }
    }

    /// Stops the renewals without a revocation. The lease expires, unless a client continues it
    /// with [`Client::keep_lease`].
    pub fn detach(self) -> LeaseId {
        self.keeper.remove(self.slot);
        self.id
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        if let Some(revoke) = self.release() {
            revoke();
        }
    }
}

impl fmt::Debug for Lease {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { id, ttl, .. } = self;
        let mut fields = f.debug_struct("Lease");
        fields.field("id", id).field("ttl", ttl).field("state", &self.state()).finish()
    }
}
