//! [`Keeper`]: the thread or task that renews leases.
//!
//! ```text
//!  wait until a lease is due ─▶ one LEASE_RENEW for ─┬─ reply ─▶ extend them, wake the waiters ─┐
//!     ▲                         all nearly due ones  └─ error ─▶ next node, a short pause ──────┤
//!     └─────────────────────────────────────────────────────────────────────────────────────────┘
//! ```
//!
//! Invariants:
//! - The lock is never held during a request. So a handle reports its state in time, even if the
//!   renewal hangs in the network.
//! - The renewals have their own connection, and no revocation waits for another.
//! - All leases of a keeper come from one cluster. They end if an unrelated cluster replaces it.
//! - The renewals run while there are handles. If their runtime shuts down, the leases end.

use super::attempt::{BACKOFF, LAST_BACKOFF};
use super::deadline::after;
use super::home::Home;
use super::lifetime::{LeaseState, Lifetime};
use super::signal::{Listener, Signal};
use super::{Caller, Driver};
use crate::{ClientError, locked};
use beachdb_base::limits::MAX_REQUEST_LEASES;
use beachdb_base::{ClusterUid, LeaseId, Nanos};
use beachdb_proto::{ErrorCode, LeaseIds, LeaseReply, LeaseRequest, Request};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

/// The time for a first try. It doubles after each timeout, because the cluster may only be slow.
const FIRST_TRY: Duration = Duration::from_secs(1);
/// The shortest time for a try. A renewal waits up to 100 ms for its entry.
const SHORTEST_TRY: Duration = Duration::from_millis(300);
/// The longest wait. The clock of a wait stops while the machine is suspended, and that of a lease
/// does not.
const LONGEST_WAIT: Duration = Duration::from_secs(1);

/// The number of a handle. Two handles may have the same lease.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub(super) struct Slot(u64);

/// The state that the renewals share with the handles of their leases.
#[derive(Debug)]
pub(crate) struct Keeper<D: Driver> {
    pub(super) driver: D,
    /// The cluster that has granted the leases.
    uid: ClusterUid,
    pub(super) home: Home,
    kept: Mutex<Leases>,
    /// Wakes the handles: lifetimes have changed.
    has_changed: Signal,
    /// Wakes the renewals: a lease is due earlier than they expect, or none is left.
    has_work: Signal,
    /// The caller of the last revocation, which keeps its connection for the next one.
    revoker: Mutex<Caller<D>>,
}

/// What is known about the leases of one keeper.
#[derive(Debug, Default)]
struct Leases {
    leases: BTreeMap<Slot, (LeaseId, Lifetime)>,
    last_slot: Slot,
    is_running: bool,
    /// When the renewals wake by themselves.
    next_due: Nanos,
    /// Why the last try failed; `None` after a reply.
    failure: Option<ClientError>,
    /// The leases of locks whose keys are lost. They are renewed until their holders have stopped.
    lost: BTreeSet<Slot>,
    /// Why all leases have ended. Nothing is renewed after this.
    ending: Option<ClientError>,
}

/// The renewals of a keeper. If they are dropped before their end, all leases end.
struct Renewals<D: Driver> {
    keeper: Arc<Keeper<D>>,
    is_complete: bool,
}

impl<D: Driver> Renewals<D> {
    async fn run(mut self, caller: Caller<D>) {
        self.keeper.renew(caller).await;
        self.is_complete = true;
    }
}

impl<D: Driver> Drop for Renewals<D> {
    fn drop(&mut self) {
        if !self.is_complete {
            let cause = "the thread or task that renews leases does not run".to_owned();
            self.keeper.end_all(ClientError::NotSent { cause });
        }
    }
}

/// The leases of one request.
struct Round {
    slots: Vec<Slot>,
    ids: Vec<[u8; 8]>,
    /// Half of the time until the first lease is in doubt, so that another node can be tried
    /// before.
    most_time: Duration,
}

impl<D: Driver> Caller<D> {
    /// The keeper for a lease that the connected cluster has just granted or renewed.
    pub(super) fn keeper(&self) -> Arc<Keeper<D>> {
        let mut known = locked(&self.keeper);
        if let Some(keeper) = known.upgrade()
            && keeper.serves(self)
        {
            return keeper;
        }
        let keeper = D::keeper_for(self);
        *known = Arc::downgrade(&keeper);
        keeper
    }
}

impl<D: Driver> Keeper<D> {
    pub fn new(caller: &Caller<D>) -> Arc<Self> {
        Arc::new(Self {
            driver: caller.driver.clone(),
            uid: caller.cluster_uid(),
            home: caller.home.clone(),
            kept: Mutex::default(),
            has_changed: Signal::default(),
            has_work: Signal::default(),
            revoker: Mutex::new(caller.sibling()),
        })
    }

    /// Whether this keeper can take a lease of the cluster to which `caller` is connected.
    pub fn serves(&self, caller: &Caller<D>) -> bool {
        self.uid == caller.cluster_uid() && self.kept().ending.is_none()
    }

    fn kept(&self) -> MutexGuard<'_, Leases> {
        locked(&self.kept)
    }

    /// Renews a lease from now on. If the renewals must start, they connect like `caller`.
    pub(super) fn add(
        self: &Arc<Self>,
        caller: &Caller<D>,
        id: LeaseId,
        lifetime: Lifetime,
    ) -> Result<Slot, ClientError> {
        let mut kept = self.kept();
        if let Some(error) = &kept.ending {
            return Err(error.clone());
        }
        let slot = Slot(kept.last_slot.0 + 1);
        kept.last_slot = slot;
        kept.leases.insert(slot, (id, lifetime));
        if lifetime.due() < kept.next_due {
            self.has_work.notify();
        }
        let was_running = std::mem::replace(&mut kept.is_running, true);
        drop(kept);

        if !was_running {
            let mut renewer = caller.sibling();
            renewer.driver = renewer.driver.alone();
            let renewals = Renewals { keeper: Arc::clone(self), is_complete: false };
            self.driver.spawn(renewals.run(renewer)).map_err(|e| ClientError::NotSent {
                cause: format!("cannot start the thread that renews leases: {e}"),
            })?;
        }
        Ok(slot)
    }

    /// Stops renewing a lease. Returns its lifetime, unless it was removed before.
    pub(super) fn remove(&self, slot: Slot) -> Option<Lifetime> {
        let mut kept = self.kept();
        let (_, lifetime) = kept.leases.remove(&slot)?;
        kept.lost.remove(&slot);
        if kept.leases.is_empty() {
            self.has_work.notify();
        }
        Some(lifetime)
    }

    /// The lifetime that the handle reports.
    pub(super) fn lifetime(&self, slot: Slot) -> Lifetime {
        let kept = self.kept();
        match kept.leases.get(&slot) {
            Some((_, lifetime)) if !kept.lost.contains(&slot) => *lifetime,
            _ => Lifetime::ENDED,
        }
    }

    /// Records that the key of a lock is lost.
    pub(super) fn lose(&self, slot: Slot) {
        let mut kept = self.kept();
        if kept.leases.contains_key(&slot) {
            kept.lost.insert(slot);
        }
        self.has_changed.notify();
    }

    fn end_all(&self, error: ClientError) {
        let mut kept = self.kept();
        kept.ending = Some(error);
        for (_, lifetime) in kept.leases.values_mut() {
            *lifetime = Lifetime::ENDED;
        }
        self.has_changed.notify();
    }

    pub(super) fn failure(&self) -> Option<ClientError> {
        let kept = self.kept();
        kept.ending.as_ref().or(kept.failure.as_ref()).cloned()
    }

    /// Waits at most `time` while a lease has the state `before`, and returns its state.
    pub(super) async fn wait_while(
        &self,
        slot: Slot,
        before: LeaseState,
        time: Duration,
    ) -> LeaseState {
        let end = after(self.driver.now(), time);
        loop {
            let change = self.has_changed.listen();
            let (lifetime, now) = (self.lifetime(slot), self.driver.now());
            let state = lifetime.state(now);
            if state != before || now >= end {
                return state;
            }
            let doubt =
                if state == LeaseState::Held { after(now, lifetime.left(now)) } else { end };
            self.wait(change, end.min(doubt)).await;
        }
    }

    async fn wait(&self, event: Listener<'_>, end: Nanos) {
        self.driver.until(end.min(after(self.driver.now(), LONGEST_WAIT)), event).await;
    }

    /// Revokes a lease in at most `time`.
    pub(super) async fn revoke(&self, id: LeaseId, time: Duration) -> Result<(), ClientError> {
        let mut caller = {
            let mut idle = locked(&self.revoker);
            let unconnected = idle.sibling();
            std::mem::replace(&mut *idle, unconnected)
        };
        caller.timeout = time;
        let revoked = caller.revoke_lease(id).await;
        *locked(&self.revoker) = caller;
        revoked
    }

    async fn renew(&self, mut caller: Caller<D>) {
        let mut backoff = BACKOFF;
        let mut timeout = FIRST_TRY;
        while let Some(round) = self.next_round().await {
            let time = timeout.min(round.most_time).max(SHORTEST_TRY);
            let request = LeaseRequest::Renew(LeaseIds::new(&round.ids));
            let sent = caller.now();
            let until = caller.after(time);
            let deadline = caller.deadline().max(until);
            let response = caller.try_once(&Request::Lease(request), until, deadline).await;

            match caller.as_leases(&request, response) {
                Ok(reply) => {
                    backoff.reset();
                    timeout = FIRST_TRY;
                    self.renewed(&round, sent, &reply);
                }
                // An unrelated cluster answers at every endpoint.
                Err(error) if error.code() == Some(ErrorCode::WrongCluster) => self.end_all(error),
                Err(error) => {
                    if Duration::from_nanos(caller.now().since(sent)) >= time / 2 {
                        timeout = (2 * timeout).min(caller.timeout.max(FIRST_TRY));
                    }
                    caller.move_on(&error);
                    // No other error ends the renewals: another node, or an operator, may remove
                    // its cause.
                    let asked = if error.safe_to_retry() { error.retry_after() } else { FIRST_TRY };
                    let asked = asked.min(round.most_time.max(LAST_BACKOFF));
                    self.kept().failure = Some(error);
                    let pause = caller.next_pause(&mut backoff, asked);
                    caller.pause(pause).await;
                }
            }
        }
    }

    /// Waits until a lease is due. `None`: there are no leases, and the renewals must end.
    async fn next_round(&self) -> Option<Round> {
        loop {
            let work = self.has_work.listen();
            let due = {
                let mut kept = self.kept();
                let Some(due) = kept.leases.values().map(|(_, lifetime)| lifetime.due()).min()
                else {
                    kept.is_running = false;
                    kept.failure = None;
                    return None;
                };
                kept.next_due = due;
                let now = self.driver.now();
                if due <= now {
                    return Some(kept.round(now));
                }
                due
            };
            self.wait(work, due).await;
        }
    }

    fn renewed(&self, round: &Round, sent: Nanos, reply: &LeaseReply) {
        let mut kept = self.kept();
        if kept.ending.is_some() {
            return;
        }
        kept.failure = None;
        for (slot, info) in round.slots.iter().zip(&reply.leases) {
            // The handle may have been dropped.
            if let Some((_, lifetime)) = kept.leases.get_mut(slot) {
                *lifetime = Lifetime::new(sent, info.ttl_ms);
            }
        }
        self.has_changed.notify();
    }
}

impl Leases {
    /// The leases that are due or nearly due. If they do not all fit in one request, it gets the
    /// most urgent ones.
    fn round(&self, now: Nanos) -> Round {
        let mut due: Vec<_> =
            self.leases.iter().filter(|(_, (_, lifetime))| lifetime.joins(now)).collect();
        due.sort_by_key(|(_, (_, lifetime))| lifetime.left(now));
        due.truncate(MAX_REQUEST_LEASES);
        let left = self.leases.values().map(|(_, lifetime)| lifetime.left(now));
        Round {
            slots: due.iter().map(|(slot, _)| **slot).collect(),
            ids: due.iter().map(|(_, (id, _))| id.0.to_be_bytes()).collect(),
            most_time: left.filter(|left| !left.is_zero()).min().unwrap_or(Duration::MAX) / 2,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn round_has_the_most_urgent_leases_that_fit() {
        let at = Nanos::from_millis;
        let mut kept = Leases::default();
        let mut add = |id, sent, ttl_ms| {
            kept.leases.insert(Slot(id), (LeaseId(id), Lifetime::new(at(sent), ttl_ms)));
        };
        let many = MAX_REQUEST_LEASES as u64;
        (1..=many).for_each(|id| add(id, 1_000, 12_000));
        let [urgent, recent, ended] = [1, 2, 3].map(|n| many + n);
        add(urgent, 0, 12_000);
        add(recent, 3_000, 12_000);
        add(ended, 0, 0);
        let round = kept.round(at(4_000));
        assert_eq!((round.slots[0], round.slots.len()), (Slot(urgent), MAX_REQUEST_LEASES));
        assert!(!round.slots.contains(&Slot(recent)) && !round.slots.contains(&Slot(ended)));
        assert_eq!(round.most_time, Duration::from_secs(3));
    }
}
