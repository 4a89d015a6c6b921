//! [`Lease`]: a lease that is renewed while its handle exists.

use crate::blocking::{Blocking, block_on};
use crate::core::lease::KeptLease;
use crate::{Client, ClientError, LeaseState};
use beachdb_base::LeaseId;
use std::time::Duration;

/// A lease that a background thread renews after a third of its TTL, on any node that replies.
/// Dropping the handle revokes the lease, and blocks until the cluster replies or the call times
/// out. If this fails, the lease expires.
///
/// The handle reports [`LeaseState::InDoubt`] before the lease can have expired, even if the
/// network hangs. It learns of a revocation by another client only at the next renewal.
#[derive(Debug)]
#[must_use = "dropping a lease revokes it"]
pub struct Lease(pub(crate) KeptLease<Blocking>);

/// # Leases that renew themselves
impl Client {
    /// Begins a [`Lease`] that renews itself. The cluster raises a TTL that would not outlast an
    /// election.
    pub fn lease(&mut self, ttl: Duration) -> Result<Lease, ClientError> {
        block_on(self.core.lease(ttl)).map(Lease)
    }

    /// Renews a lease that exists, and returns a handle that continues to renew it. `None`: the
    /// lease has ended.
    pub fn keep_lease(&mut self, id: LeaseId) -> Result<Option<Lease>, ClientError> {
        Ok(block_on(self.core.keep_lease(id))?.map(Lease))
    }
}

/// Defines the methods that both clients' leases share. They send no request.
macro_rules! local_methods {
    () => {
        /// The id, for [`Client::put_with_lease`].
        #[must_use]
        pub const fn id(&self) -> LeaseId {
            self.0.id
        }

        /// The TTL that the cluster has granted.
        #[must_use]
        pub const fn ttl(&self) -> Duration {
            self.0.ttl
        }

        /// What is known about the lease now. It sends no request.
        #[must_use]
        pub fn state(&self) -> LeaseState {
            self.0.state()
        }

        /// The time for which the lease cannot expire, even without another renewal. It is zero
        /// unless the lease is held.
        #[must_use]
        pub fn time_left(&self) -> Duration {
            self.0.time_left()
        }

        /// Why the last renewal failed; `None` if it succeeded. It is `WRONG_CLUSTER` if an
        /// unrelated cluster has replaced the one that granted the lease.
        #[must_use]
        pub fn renewal_error(&self) -> Option<ClientError> {
            self.0.renewal_error()
        }

        /// Stops the renewals without a revocation. The lease expires, unless a client continues it
        /// with [`Client::keep_lease`].
        pub fn detach(self) -> LeaseId {
            self.0.detach()
        }
    };
}
#[cfg(feature = "tokio")]
pub(crate) use local_methods;

impl Lease {
    local_methods!();

    /// Whether the lease cannot have expired.
    #[must_use]
    pub fn is_held(&self) -> bool {
        self.state() == LeaseState::Held
    }

    /// Waits at most `time` until the lease is no longer held, and returns its state.
    /// [`Duration::MAX`] waits without a limit. From the first call on, the lease of a lock also
    /// ends if the lock's key is deleted or overwritten.
    pub fn wait_lost(&self, time: Duration) -> LeaseState {
        block_on(self.0.wait_lost(time))
    }

    /// Waits at most `time` until the lease is no longer in doubt, and returns its state.
    pub fn wait_known(&self, time: Duration) -> LeaseState {
        block_on(self.0.wait_while(LeaseState::InDoubt, time))
    }

    /// Ends the lease and deletes its keys, unless it has ended before. After an error the lease is
    /// no longer renewed, so it expires.
    pub fn revoke(self) -> Result<(), ClientError> {
        block_on(self.0.revoke())
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        self.0.give_up();
    }
}
