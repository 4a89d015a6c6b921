//! The requests about leases, and [`KeptLease`], which is renewed while it exists.

use super::home::Home;
use super::keeper::{Keeper, Slot};
use super::lifetime::{LeaseState, Lifetime};
use super::place::Place;
use super::signal::Signal;
use super::{Caller, Driver};
use crate::{ClientError, locked};
use beachdb_base::limits::{MAX_LEASE_TTL_MS, MAX_REQUEST_LEASES};
use beachdb_base::{LeaseId, Nanos};
use beachdb_proto::{ErrorCode, LeaseIds, LeaseInfo, LeaseReply, LeaseRequest, Request, Response};
use bytes::Bytes;
use std::fmt;
use std::sync::{Arc, Mutex};
use std::time::Duration;

impl<D: Driver> Caller<D> {
    pub async fn grant_lease(&mut self, ttl: Duration) -> Result<LeaseInfo, ClientError> {
        // The server refuses a longer one, and names the limit.
        let ttl_ms = ttl.as_nanos().div_ceil(1_000_000).min(u128::from(MAX_LEASE_TTL_MS) + 1);
        let request = LeaseRequest::Grant { id: LeaseId::ZERO, ttl_ms: ttl_ms as u64 };
        let response = self.call_repeatedly(&Request::Lease(request), |_| None).await;
        Ok(self.as_leases(&request, response)?.leases[0])
    }

    /// `None` is a lease that has ended.
    pub async fn renew_leases(
        &mut self,
        ids: &[LeaseId],
    ) -> Result<Vec<Option<LeaseInfo>>, ClientError> {
        let mut caller = self.as_one_call(Duration::ZERO);
        let mut renewed = Vec::with_capacity(ids.len());
        for ids in ids.chunks(MAX_REQUEST_LEASES) {
            let ids: Vec<_> = ids.iter().map(|id| id.0.to_be_bytes()).collect();
            let reply = caller.call_lease(LeaseRequest::Renew(LeaseIds::new(&ids))).await?;
            renewed.extend(reply.leases.into_iter().map(|info| (info.ttl_ms > 0).then_some(info)));
        }
        Ok(renewed)
    }

    /// Reads a lease, and perhaps its keys. `None` is a lease that does not exist.
    pub async fn get_lease(
        &mut self,
        id: LeaseId,
        with_keys: bool,
    ) -> Result<Option<(LeaseInfo, Vec<Bytes>)>, ClientError> {
        match self.call_lease(LeaseRequest::Get { id, with_keys }).await {
            Err(error) if is_not_found(&error) => Ok(None),
            reply => reply.map(|reply| Some((reply.leases[0], reply.keys))),
        }
    }

    pub async fn list_leases(&mut self) -> Result<Vec<LeaseInfo>, ClientError> {
        let mut leases: Vec<LeaseInfo> = Vec::new();
        let mut caller = self.as_one_call(Duration::ZERO);
        loop {
            let after = leases.last().map_or(LeaseId::ZERO, |last| last.id);
            let page = caller.call_lease(LeaseRequest::List { after }).await?;
            let is_last = !page.more || page.leases.is_empty();
            leases.extend(page.leases);
            if is_last {
                return Ok(leases);
            }
        }
    }

    pub async fn revoke_lease(&mut self, id: LeaseId) -> Result<(), ClientError> {
        let request = LeaseRequest::Revoke(id);
        // A try whose reply was lost may have ended the lease.
        let has_ended = |error: &ClientError| {
            is_not_found(error).then(|| Response::Leases(LeaseReply::default()))
        };
        match self.call_repeatedly(&Request::Lease(request), has_ended).await? {
            Response::Written { .. } | Response::Leases(_) => Ok(()),
            other => Err(self.unexpected(request.opcode(), &other)),
        }
    }

    pub async fn call_lease(
        &mut self,
        request: LeaseRequest<'_>,
    ) -> Result<LeaseReply, ClientError> {
        let response = self.call(&Request::Lease(request)).await;
        self.as_leases(&request, response)
    }

    /// The reply to `request`, if it has as many leases as the request names.
    pub(super) fn as_leases(
        &mut self,
        request: &LeaseRequest<'_>,
        response: Result<Response, ClientError>,
    ) -> Result<LeaseReply, ClientError> {
        let is_complete = |reply: &LeaseReply| match request {
            LeaseRequest::Renew(ids) => ids.iter().eq(reply.leases.iter().map(|info| info.id)),
            LeaseRequest::List { .. } => true,
            _ => reply.leases.len() == 1,
        };
        match response? {
            Response::Leases(reply) if is_complete(&reply) => Ok(reply),
            other => Err(self.unexpected(request.opcode(), &other)),
        }
    }

    /// Begins a lease that renews itself.
    pub async fn lease(&mut self, ttl: Duration) -> Result<KeptLease<D>, ClientError> {
        let sent = self.now();
        let info = self.grant_lease(ttl).await?;
        KeptLease::new(self, sent, info)
    }

    /// Renews a lease from now on, unless it has ended.
    pub async fn keep_lease(&mut self, id: LeaseId) -> Result<Option<KeptLease<D>>, ClientError> {
        let renewal = self.renew_for_keeping(id).await?;
        renewal.map(|(sent, info)| KeptLease::new(self, sent, info)).transpose()
    }

    /// Renews a lease, and returns what [`KeptLease::new`] needs.
    pub async fn renew_for_keeping(
        &mut self,
        id: LeaseId,
    ) -> Result<Option<(Nanos, LeaseInfo)>, ClientError> {
        let sent = self.now();
        Ok(self.renew_leases(&[id]).await?[0].map(|info| (sent, info)))
    }
}

/// A lease that its keeper renews. A drop revokes it. Once the renewals have stopped, it must only
/// be dropped.
pub(crate) struct KeptLease<D: Driver> {
    keeper: Arc<Keeper<D>>,
    slot: Slot,
    pub id: LeaseId,
    pub ttl: Duration,
    /// The timeout of this lease's client. Clients with different timeouts share a keeper.
    pub timeout: Duration,
    /// The first wait starts this watch.
    unwatched: Mutex<Option<Box<LockWatch<D>>>>,
}

/// The caller that will watch the key of a lock, and that key.
type LockWatch<D> = (Caller<D>, Place);

impl<D: Driver> KeptLease<D> {
    /// Keeps a lease that `caller` has just granted or renewed, with a request that it has `sent`.
    pub fn new(caller: &Caller<D>, sent: Nanos, info: LeaseInfo) -> Result<Self, ClientError> {
        let LeaseInfo { id, ttl_ms, .. } = info;
        let keeper = caller.keeper();
        let slot = keeper.add(caller, id, Lifetime::new(sent, ttl_ms))?;
        let ttl = Duration::from_millis(ttl_ms);
        Ok(Self { keeper, slot, id, ttl, timeout: caller.timeout, unwatched: Mutex::default() })
    }

    /// Lets [`Self::wait_lost`] also notice the loss of this key.
    pub(super) fn depend_on(&self, caller: &Caller<D>, place: &Place) {
        *locked(&self.unwatched) = Some(Box::new((caller.sibling(), place.clone())));
    }

    pub fn driver(&self) -> &D {
        &self.keeper.driver
    }

    /// The cluster of this lease.
    pub fn home(&self) -> &Home {
        &self.keeper.home
    }

    pub fn state(&self) -> LeaseState {
        self.keeper.lifetime(self.slot).state(self.driver().now())
    }

    pub fn time_left(&self) -> Duration {
        self.keeper.lifetime(self.slot).left(self.driver().now())
    }

    pub fn renewal_error(&self) -> Option<ClientError> {
        self.keeper.failure()
    }

    /// Waits at most `time` while the lease has the state `before`, and returns its state.
    pub async fn wait_while(&self, before: LeaseState, time: Duration) -> LeaseState {
        self.keeper.wait_while(self.slot, before, time).await
    }

    /// Waits at most `time` until the lease is no longer held, or the key of its lock is lost.
    pub async fn wait_lost(&self, time: Duration) -> LeaseState {
        let unwatched = locked(&self.unwatched).take();
        if let Some((mut caller, place)) = unwatched.map(|it| *it) {
            // The watch runs in the background, so that a silent network cannot delay the doubt.
            let (keeper, slot) = (Arc::clone(&self.keeper), self.slot);
            let watch = async move {
                let is_over =
                    || keeper.lifetime(slot).state(keeper.driver.now()) == LeaseState::Ended;
                caller.watch_place(&place, is_over).await;
                keeper.lose(slot);
            };
            // Without the watch, nothing shows that the lock is still held.
            if self.driver().spawn(watch).is_err() {
                self.keeper.lose(slot);
            }
        }
        self.wait_while(LeaseState::Held, time).await
    }

    /// Ends the lease, unless it has ended before.
    pub async fn revoke(&self) -> Result<(), ClientError> {
        self.keeper.remove(self.slot);
        match self.keeper.revoke(self.id, self.timeout).await {
            Err(error) if is_not_found(&error) => Ok(()),
            revoked => revoked,
        }
    }

    /// Stops the renewals without a revocation.
    pub fn detach(&self) -> LeaseId {
        self.keeper.remove(self.slot);
        self.id
    }

    /// Stops the renewals, and leaves the revocation to the driver.
    pub fn give_up(&self) {
        if let Some(revoke) = self.release() {
            self.driver().clean_up(revoke);
        }
    }

    /// Like a drop, but it waits for the revocation until `deadline`. The revocation continues
    /// after that, so that the next contender need not wait for the TTL.
    pub(super) async fn abandon(&self, deadline: Nanos) {
        let Some(revoke) = self.release() else { return };
        let has_ended = Arc::new(Signal::default());
        let (ended, signal) = (has_ended.listen(), Arc::clone(&has_ended));
        let revocation = async move {
            revoke.await;
            signal.notify();
        };
        if self.driver().spawn(revocation).is_ok() {
            self.driver().until(deadline, ended).await;
        } else {
            let time = Duration::from_nanos(deadline.since(self.driver().now()));
            // After an error the lease expires.
            drop(self.keeper.revoke(self.id, time).await);
        }
    }

    /// Stops the renewals. Returns the revocation, if the lease is still held.
    fn release(&self) -> Option<impl Future<Output = ()> + Send + use<D>> {
        // With this limit, an outage delays the drops of any number of leases by one TTL at most.
        let time = self.keeper.remove(self.slot)?.left(self.driver().now()).min(self.timeout);
        if time.is_zero() {
            return None;
        }
        let (keeper, id) = (Arc::clone(&self.keeper), self.id);
        // After an error the lease expires.
        Some(async move { drop(keeper.revoke(id, time).await) })
    }
}

impl<D: Driver> Drop for KeptLease<D> {
    fn drop(&mut self) {
        self.give_up();
    }
}

impl<D: Driver> fmt::Debug for KeptLease<D> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { id, ttl, .. } = self;
        let mut fields = f.debug_struct("KeptLease");
        fields.field("id", id).field("ttl", ttl).field("state", &self.state()).finish()
    }
}

pub(crate) fn is_not_found(error: &ClientError) -> bool {
    error.code() == Some(ErrorCode::LeaseNotFound)
}
