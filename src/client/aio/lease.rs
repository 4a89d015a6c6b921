//! [`Lease`]: a lease that a task renews while its handle exists.

use super::Client;
use super::call::Call;
use super::driver::Tasks;
use crate::core::lease::KeptLease;
use crate::{Bytes, ClientError, LeaseId, LeaseInfo, LeaseState, SequenceNumber};
use std::time::Duration;

/// A lease that a background task renews every third of its TTL. Dropping the handle revokes the
/// lease in the background. If that fails, the lease expires.
///
/// The handle reports [`LeaseState::InDoubt`] before the lease can have expired, even if the
/// network hangs. It learns of a revocation by another client only at the next renewal.
#[derive(Debug)]
#[must_use = "dropping a lease revokes it"]
pub struct Lease(pub(super) KeptLease<Tasks>);

/// # Leases
impl Client {
    /// Begins a [`Lease`] that renews itself. The cluster raises the TTL if it is too short to
    /// outlast an election. If the future is dropped, a lease without keys may remain until its TTL
    /// ends.
    pub async fn lease(&self, ttl: Duration) -> Result<Lease, ClientError> {
        let mut caller = self.caller();
        self.read(async move { caller.lease(ttl).await.map(Lease) }).await
    }

    /// Renews a lease that exists, and returns a handle that continues to renew it. Returns `None`
    /// if the lease has ended. If the future is dropped, this client neither keeps nor revokes the
    /// lease.
    pub async fn keep_lease(&self, id: LeaseId) -> Result<Option<Lease>, ClientError> {
        let mut caller = self.caller();
        let renewal = self.read(async move { Ok((caller.renew_for_keeping(id).await?, caller)) });
        // A handle that is dropped inside the call would revoke the lease.
        let (renewal, caller) = renewal.await?;
        renewal.map(|(sent, info)| KeptLease::new(&caller, sent, info).map(Lease)).transpose()
    }

    /// Begins a lease that ends after `ttl`, unless the caller renews it; see
    /// [`crate::Client::grant_lease`].
    pub async fn grant_lease(&self, ttl: Duration) -> Result<LeaseInfo, ClientError> {
        let mut caller = self.caller();
        self.read(async move { caller.grant_lease(ttl).await }).await
    }

    /// Gives a lease its whole TTL again. Returns `None` if it has ended.
    pub async fn renew_lease(&self, id: LeaseId) -> Result<Option<LeaseInfo>, ClientError> {
        Ok(self.renew_leases(&[id]).await?[0])
    }

    /// Renews many leases with few requests, and returns an outcome for each, in order.
    pub async fn renew_leases(
        &self,
        ids: &[LeaseId],
    ) -> Result<Vec<Option<LeaseInfo>>, ClientError> {
        let (mut caller, ids) = (self.caller(), ids.to_vec());
        self.read(async move { caller.renew_leases(&ids).await }).await
    }

    /// Ends a lease, and deletes its keys. The error is `LEASE_NOT_FOUND` if the lease had ended
    /// before. If the future is dropped, the revocation continues.
    pub async fn revoke_lease(&self, id: LeaseId) -> Result<(), ClientError> {
        let mut caller = self.caller();
        let (driver, timeout) = (caller.driver.clone(), caller.timeout);
        Call::detached(&driver, timeout, async move { caller.revoke_lease(id).await }).await
    }

    /// Reads a lease. Returns `None` if it has ended, or was never granted.
    pub async fn get_lease(&self, id: LeaseId) -> Result<Option<LeaseInfo>, ClientError> {
        let mut caller = self.caller();
        Ok(self.read(async move { caller.get_lease(id, false).await }).await?.map(|(info, _)| info))
    }

    /// Reads a lease and its keys, in ascending order.
    pub async fn get_lease_with_keys(
        &self,
        id: LeaseId,
    ) -> Result<Option<(LeaseInfo, Vec<Bytes>)>, ClientError> {
        let mut caller = self.caller();
        self.read(async move { caller.get_lease(id, true).await }).await
    }

    /// Reads all leases that this user may use, by ascending id.
    pub async fn list_leases(&self) -> Result<Vec<LeaseInfo>, ClientError> {
        let mut caller = self.caller();
        self.read(async move { caller.list_leases().await }).await
    }

    /// Sets a key that is deleted when `lease` ends, and returns the sequence number. If the future
    /// is dropped, the write may still be applied, at most once.
    pub async fn put_with_lease(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        lease: LeaseId,
    ) -> Result<SequenceNumber, ClientError> {
        Ok(self.txn().put_with_lease(key, value, lease).commit().await?.seq)
    }
}

impl Lease {
    crate::lease::handle::local_methods!();

    /// Waits until the lease is no longer held, and returns its state. Use it in `tokio::select!`
    /// to stop the work that depends on the lease. From the first call on, the lease of a lock also
    /// ends if the lock's key is deleted or overwritten.
    pub async fn wait_lost(&self) -> LeaseState {
        self.0.wait_lost(Duration::MAX).await
    }

    /// Waits until the lease is no longer in doubt, and returns its state.
    pub async fn wait_known(&self) -> LeaseState {
        self.0.wait_while(LeaseState::InDoubt, Duration::MAX).await
    }

    /// Ends the lease and deletes its keys, unless it has already ended. After an error the lease
    /// is no longer renewed, so it expires. If the future is dropped, the revocation continues.
    pub async fn revoke(self) -> Result<(), ClientError> {
        let (driver, timeout) = (self.0.driver().clone(), self.0.timeout);
        Call::detached(&driver, timeout, async move { self.0.revoke().await }).await
    }
}
