//! Leases: keys that the cluster deletes when their owner stops renewing them.
//!
//! ```no_run
//! use beachdb_client::Client;
//! use std::time::Duration;
//!
//! let mut client = Client::connect("127.0.0.1:7400")?;
//! let lease = client.lease(Duration::from_secs(10))?; // renews itself until it is dropped
//! client.put_with_lease(b"service/web/1", b"10.0.0.7:80", lease.id())?;
//! let state = lease.wait_lost(Duration::MAX);
//! println!("the key may be gone: {state:?}");
//! # Ok::<(), beachdb_client::ClientError>(())
//! ```
//!
//! [`Lease`] renews itself. [`Client::grant_lease`] and the related methods each send one request.

pub(crate) mod handle;

pub use crate::core::lifetime::LeaseState;
pub use handle::Lease;

use crate::blocking::block_on;
use crate::{Client, ClientError, Session};
use beachdb_base::{LeaseId, SequenceNumber};
use beachdb_proto::LeaseInfo;
use bytes::Bytes;
use std::time::Duration;

/// # Leases
impl Client {
    /// Begins a lease that ends after `ttl`, unless the caller [renews](Client::renew_lease) it.
    /// The cluster raises a TTL that would not outlast an election. The request is repeated after a
    /// lost reply, which may leave a lease without keys until its TTL has passed.
    pub fn grant_lease(&mut self, ttl: Duration) -> Result<LeaseInfo, ClientError> {
        block_on(self.core.grant_lease(ttl))
    }

    /// Gives a lease its whole TTL again, counted from the begin of this call or later. `None`: the
    /// lease has ended.
    pub fn renew_lease(&mut self, id: LeaseId) -> Result<Option<LeaseInfo>, ClientError> {
        Ok(self.renew_leases(&[id])?[0])
    }

    /// Renews many leases with few requests, and returns an outcome for each, in order; see
    /// [`Client::renew_lease`].
    pub fn renew_leases(&mut self, ids: &[LeaseId]) -> Result<Vec<Option<LeaseInfo>>, ClientError> {
        block_on(self.core.renew_leases(ids))
    }

    /// Ends a lease, and deletes its keys under one sequence number. The error is `LEASE_NOT_FOUND`
    /// if the lease had ended before.
    pub fn revoke_lease(&mut self, id: LeaseId) -> Result<(), ClientError> {
        block_on(self.core.revoke_lease(id))
    }

    /// Reads a lease. `None`: it has ended, or it was never granted.
    pub fn get_lease(&mut self, id: LeaseId) -> Result<Option<LeaseInfo>, ClientError> {
        Ok(block_on(self.core.get_lease(id, false))?.map(|(info, _)| info))
    }

    /// Reads a lease and its keys, in ascending order; see [`Client::get_lease`].
    pub fn get_lease_with_keys(
        &mut self,
        id: LeaseId,
    ) -> Result<Option<(LeaseInfo, Vec<Bytes>)>, ClientError> {
        block_on(self.core.get_lease(id, true))
    }

    /// Reads all leases that this user may use, by ascending id. A long list has several pages,
    /// which are not from one moment.
    pub fn list_leases(&mut self) -> Result<Vec<LeaseInfo>, ClientError> {
        block_on(self.core.list_leases())
    }

    /// Sets a key that is deleted when `lease` ends, and returns the sequence number. A later put
    /// without the lease detaches the key.
    pub fn put_with_lease(
        &mut self,
        key: &[u8],
        value: &[u8],
        lease: LeaseId,
    ) -> Result<SequenceNumber, ClientError> {
        Ok(self.txn().put_with_lease(key, value, lease).commit()?.seq)
    }
}

impl Session<'_> {
    /// Sets a key that is deleted when `lease` ends, once; see [`Client::put_with_lease`].
    pub fn put_with_lease(
        &mut self,
        key: &[u8],
        value: &[u8],
        lease: LeaseId,
    ) -> Result<SequenceNumber, ClientError> {
        Ok(self.txn().put_with_lease(key, value, lease).commit()?.seq)
    }
}
