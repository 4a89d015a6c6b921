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
//! This file has the requests, one method each. [`Lease`] is the handle that renews itself.

mod handle;
mod keeper;
mod tenure;

pub use handle::Lease;
pub(super) use keeper::Keeper;
pub use tenure::LeaseState;

use super::{Client, ClientError, Session};
use beachdb_base::limits::{MAX_LEASE_TTL_MS, MAX_REQUEST_LEASES};
use beachdb_base::{LeaseId, SequenceNumber};
use beachdb_proto::{ErrorCode, LeaseIds, LeaseInfo, LeaseReply, LeaseRequest, Request, Response};
use bytes::Bytes;
use std::time::Duration;

/// # Leases
impl Client {
    /// Begins a lease that ends after `ttl`, unless the caller [renews](Client::renew_lease) it.
    /// The cluster raises a TTL that would not outlast an election. The request is repeated after a
    /// lost reply, which may leave a lease without keys until its TTL has passed.
    pub fn grant_lease(&mut self, ttl: Duration) -> Result<LeaseInfo, ClientError> {
        // The server refuses a longer one, and names the limit.
        let ttl_ms = ttl.as_nanos().div_ceil(1_000_000).min(u128::from(MAX_LEASE_TTL_MS) + 1);
        let request = LeaseRequest::Grant { id: LeaseId::ZERO, ttl_ms: ttl_ms as u64 };
        let response = self.call_repeatedly(&Request::Lease(request), |_| None);
        Ok(self.as_leases(&request, response)?.leases[0])
    }

    /// Gives a lease its whole TTL again, counted from the begin of this call or later. `None`: the
    /// lease has ended.
    pub fn renew_lease(&mut self, id: LeaseId) -> Result<Option<LeaseInfo>, ClientError> {
        Ok(self.renew_leases(&[id])?[0])
    }

    /// Renews many leases with few requests, and returns an outcome for each, in order; see
    /// [`Client::renew_lease`].
    pub fn renew_leases(&mut self, ids: &[LeaseId]) -> Result<Vec<Option<LeaseInfo>>, ClientError> {
        self.as_one_call(Duration::ZERO, |client| {
            let mut renewed = Vec::with_capacity(ids.len());
            for ids in ids.chunks(MAX_REQUEST_LEASES) {
                let ids: Vec<_> = ids.iter().map(|id| id.0.to_be_bytes()).collect();
                let reply = client.call_lease(LeaseRequest::Renew(LeaseIds::new(&ids)))?;
                renewed
                    .extend(reply.leases.into_iter().map(|info| (info.ttl_ms > 0).then_some(info)));
            }
            Ok(renewed)
        })
    }

    /// Ends a lease, and deletes its keys under one sequence number. The error is `LEASE_NOT_FOUND`
    /// if the lease had ended before.
    pub fn revoke_lease(&mut self, id: LeaseId) -> Result<(), ClientError> {
        let request = LeaseRequest::Revoke(id);
        // A try whose reply was lost may have ended the lease.
        let has_ended = |error: &ClientError| {
            is_not_found(error).then(|| Response::Leases(LeaseReply::default()))
        };
        match self.call_repeatedly(&Request::Lease(request), has_ended).map_err(explain)? {
            Response::Written { .. } | Response::Leases(_) => Ok(()),
            other => Err(self.unexpected(request.opcode(), &other)),
        }
    }

    /// Reads a lease. `None`: it has ended, or it was never granted.
    pub fn get_lease(&mut self, id: LeaseId) -> Result<Option<LeaseInfo>, ClientError> {
        match self.call_lease(LeaseRequest::Get { id, with_keys: false }) {
            Err(error) if is_not_found(&error) => Ok(None),
            reply => Ok(Some(reply?.leases[0])),
        }
    }

    /// Reads a lease and its keys, in ascending order; see [`Client::get_lease`].
    pub fn get_lease_with_keys(
        &mut self,
        id: LeaseId,
    ) -> Result<Option<(LeaseInfo, Vec<Bytes>)>, ClientError> {
        match self.call_lease(LeaseRequest::Get { id, with_keys: true }) {
            Err(error) if is_not_found(&error) => Ok(None),
            reply => reply.map(|reply| Some((reply.leases[0], reply.keys))),
        }
    }

    /// Reads all leases that this user may use, by ascending id. A long list has several pages,
    /// which are not from one moment.
    pub fn list_leases(&mut self) -> Result<Vec<LeaseInfo>, ClientError> {
        let mut leases: Vec<LeaseInfo> = Vec::new();
        self.as_one_call(Duration::ZERO, |client| {
            loop {
                let after = leases.last().map_or(LeaseId::ZERO, |last| last.id);
                let page = client.call_lease(LeaseRequest::List { after })?;
                let is_last = !page.more || page.leases.is_empty();
                leases.extend(page.leases);
                if is_last {
                    return Ok(leases);
                }
            }
        })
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

    fn call_lease(&mut self, request: LeaseRequest<'_>) -> Result<LeaseReply, ClientError> {
        let response = self.call(&Request::Lease(request));
        self.as_leases(&request, response)
    }

    /// The reply to `request`, if it has as many leases as the request names.
    fn as_leases(
        &mut self,
        request: &LeaseRequest<'_>,
        response: Result<Response, ClientError>,
    ) -> Result<LeaseReply, ClientError> {
        let is_complete = |reply: &LeaseReply| match request {
            LeaseRequest::Renew(ids) => ids.iter().eq(reply.leases.iter().map(|info| info.id)),
            LeaseRequest::List { .. } => true,
            _ => reply.leases.len() == 1,
        };
        match response.map_err(explain)? {
            Response::Leases(reply) if is_complete(&reply) => Ok(reply),
            other => Err(self.unexpected(request.opcode(), &other)),
        }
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

fn is_not_found(error: &ClientError) -> bool {
    error.code() == Some(ErrorCode::LeaseNotFound)
}

fn explain(error: ClientError) -> ClientError {
    error.if_unsupported("leases")
}
