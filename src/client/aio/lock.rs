//! [`Lock`] and [`Leader`]: the locks and elections of the async client.

use super::driver::Tasks;
use super::{Client, Lease};
use crate::core::keys::Write;
use crate::core::lease::KeptLease;
use crate::core::lock::Contest;
use crate::core::place::Place;
use crate::{ClientError, Compare, TxnResult};
use std::time::Duration;

/// A lock that was acquired. Dropping it releases the lock in the background.
///
/// A process can pause between any check and its next action. So a lock alone protects nothing: a
/// write to the cluster needs [`Lock::guard`], and any other resource must check [`Lock::fence`].
/// The [module `lock`](crate::lock) describes the queue.
///
/// ```
/// use beachdb_client::{ClientError, aio::Client};
/// use std::time::Duration;
///
/// # async fn prepare_report() -> String { String::new() }
/// /// Returns whether the report was written.
/// async fn report(client: &Client) -> Result<bool, ClientError> {
///     let lock = client.lock("locks/report", Duration::from_secs(15)).await?;
///     let text = tokio::select! {
///         text = prepare_report() => text,
///         _ = lock.lease().wait_lost() => return Ok(false),
///     };
///     let result = client.txn().compare(lock.guard()).put("report", text).commit().await?;
///     lock.unlock().await?;
///     Ok(result.succeeded)
/// }
/// ```
#[derive(Debug)]
#[must_use = "dropping a lock releases it"]
pub struct Lock {
    client: Client,
    lease: Lease,
    place: Place,
}

/// A candidate that was elected. Dropping it resigns in the background.
#[derive(Debug)]
#[must_use = "dropping a leader resigns"]
pub struct Leader(Lock);

/// # Locks and elections
impl Client {
    /// Waits for the lock `name`, however long it takes. Contenders get it in the order of their
    /// arrival. If this process fails, the cluster releases the lock after `ttl`. The cluster
    /// raises a TTL that is too short to outlast an election.
    ///
    /// Joining the queue must succeed within the client's timeout. After that, an outage does not
    /// end the wait, but the error is [`ClientError::Lost`] if the contender's lease expires. If
    /// the future is dropped, the contender leaves the queue.
    pub async fn lock(&self, name: impl AsRef<[u8]>, ttl: Duration) -> Result<Lock, ClientError> {
        self.acquire(Contest::Lock, name.as_ref().to_vec(), Vec::new(), ttl).await
    }

    /// Like [`Client::lock`], but leaves the queue and returns `None` after `wait`. With
    /// [`Duration::ZERO`], it takes the lock only if it is free.
    pub async fn try_lock(
        &self,
        name: impl AsRef<[u8]>,
        ttl: Duration,
        wait: Duration,
    ) -> Result<Option<Lock>, ClientError> {
        self.try_acquire(Contest::Lock, name.as_ref().to_vec(), Vec::new(), ttl, wait).await
    }

    /// Waits until this candidate leads the election `name`, and publishes `value`, such as its
    /// address. An election is a [lock](Client::lock) with a value. If the future is dropped, the
    /// candidate withdraws.
    pub async fn campaign(
        &self,
        name: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        ttl: Duration,
    ) -> Result<Leader, ClientError> {
        let (name, value) = (name.as_ref().to_vec(), value.as_ref().to_vec());
        self.acquire(Contest::Election, name, value, ttl).await.map(Leader)
    }

    /// Like [`Client::campaign`], but withdraws and returns `None` after `wait`.
    pub async fn try_campaign(
        &self,
        name: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        ttl: Duration,
        wait: Duration,
    ) -> Result<Option<Leader>, ClientError> {
        let (name, value) = (name.as_ref().to_vec(), value.as_ref().to_vec());
        Ok(self.try_acquire(Contest::Election, name, value, ttl, wait).await?.map(Leader))
    }

    async fn try_acquire(
        &self,
        contest: Contest,
        name: Vec<u8>,
        value: Vec<u8>,
        ttl: Duration,
        wait: Duration,
    ) -> Result<Option<Lock>, ClientError> {
        let mut caller = self.waiting_caller();
        let attempt = async move { caller.try_lock(contest, &name, &value, ttl, wait).await };
        Ok(self.wait(wait, attempt).await?.map(|held| self.as_lock(held)))
    }

    async fn acquire(
        &self,
        contest: Contest,
        name: Vec<u8>,
        value: Vec<u8>,
        ttl: Duration,
    ) -> Result<Lock, ClientError> {
        let mut caller = self.waiting_caller();
        let joined =
            async move { Ok((caller.contend(contest, &name, &value, ttl).await?, caller)) };
        let ((lease, place), mut caller) = self.read(joined).await?;
        let held = self.wait(Duration::MAX, async move {
            caller.acquire(&lease, &place).await?;
            Ok((lease, place))
        });
        Ok(self.as_lock(held.await?))
    }

    fn as_lock(&self, (lease, place): (KeptLease<Tasks>, Place)) -> Lock {
        Lock { client: self.clone(), lease: Lease(lease), place }
    }
}

impl Lock {
    crate::lock::local_methods!();

    /// Asks the cluster whether this holder still has the lock.
    pub async fn verify(&self) -> Result<bool, ClientError> {
        self.commit_guarded(None).await
    }

    /// Releases the lock. After an error the cluster releases it when the lease expires. If the
    /// future is dropped, the release continues.
    pub async fn unlock(self) -> Result<(), ClientError> {
        self.lease.revoke().await
    }

    async fn commit_guarded(&self, value: Option<&[u8]>) -> Result<bool, ClientError> {
        let write = Write::txn(&self.place.guarded(value))?;
        let result: TxnResult = self.client.send(write).await?;
        Ok(self.place.is_held(&result))
    }
}

impl Leader {
    /// The lock that it holds, with the fencing number, the guard for transactions, and the lease.
    pub const fn lock(&self) -> &Lock {
        &self.0
    }

    /// Publishes a new value. The error is [`ClientError::Lost`] if this candidate no longer
    /// leads. If the future is dropped, the write may still be applied, at most once. Take a new
    /// [guard](Lock::guard) afterwards.
    pub async fn proclaim(&self, value: impl AsRef<[u8]>) -> Result<(), ClientError> {
        let is_held = self.0.commit_guarded(Some(value.as_ref())).await?;
        if is_held { Ok(()) } else { Err(self.0.place.lost()) }
    }

    /// Lets the next candidate lead; see [`Lock::unlock`].
    pub async fn resign(self) -> Result<(), ClientError> {
        self.0.unlock().await
    }
}
