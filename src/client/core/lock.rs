//! How a contender joins the queue of a lock, and waits for its turn. [`crate::lock`] states the
//! invariants.

use super::keys::check_key;
use super::lease::KeptLease;
use super::place::Place;
use super::queue::{self, Queue};
use super::watch::Watcher;
use super::{Caller, Driver};
use crate::{ClientError, LeaseState, TxnBuilder, WatchOptions};
use beachdb_base::batch::BatchError;
use beachdb_base::txn::OpResult;
use beachdb_base::{LeaseId, Nanos};
use beachdb_proto::{ErrorCode, Opcode, Response};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

/// Whether a contender waits for a lock, or campaigns in an election.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Contest {
    Lock,
    Election,
}

impl<D: Driver> Caller<D> {
    /// Joins the queue for the lock `name`. The contender's key gets `value`.
    pub async fn contend(
        &mut self,
        contest: Contest,
        name: &[u8],
        value: &[u8],
        ttl: Duration,
    ) -> Result<(KeptLease<D>, Place), ClientError> {
        if name.is_empty() {
            return Err(BatchError::EmptyKey.into());
        }
        let prefix = queue::prefix(name);
        check_key(&queue::key(&prefix, LeaseId(u64::MAX)))?;

        let mut caller = self.as_one_call(Duration::ZERO);
        loop {
            // Create a key that disappears with this process. The condition makes a retry safe.
            let lease = caller.lease(ttl).await?;
            let key = queue::key(&prefix, lease.id);
            let txn = TxnBuilder::new(()).if_absent(&key).put_with_lease(&key, value, lease.id);
            let txn = txn.or_else().get(&key).build();
            let result = match caller.commit_repeatedly(&txn).await {
                Ok(result) => result,
                Err(error) => {
                    lease.abandon(caller.deadline()).await;
                    return Err(error);
                }
            };

            // The number that created the key is the place in the queue, and the fencing number.
            let created = match &result.ops[..] {
                [OpResult::Put] => result.seq,
                [OpResult::Read { entries, .. }] => match &entries[..] {
                    // A try whose reply was lost has created the key.
                    [own] if own.lease == lease.id => own.created,
                    // The key is another client's data. The next lease has another id.
                    _ => continue,
                },
                _ => return Err(caller.unexpected(Opcode::Txn, &Response::Txn(result))),
            };
            let version = (contest == Contest::Election).then(|| Arc::new(AtomicU64::new(1)));
            let place = Place { prefix, key, created, lease: lease.id, version };
            lease.depend_on(&caller, &place);
            return Ok((lease, place));
        }
    }

    /// Waits until all earlier contenders have left. An outage does not end the wait.
    pub async fn acquire(
        &mut self,
        lease: &KeptLease<D>,
        place: &Place,
    ) -> Result<(), ClientError> {
        while !self.wait_for_turn(lease, place, Nanos::MAX).await? {}
        Ok(())
    }

    /// Like [`Self::acquire`], but leaves the queue and returns `false` after `wait`.
    pub async fn try_acquire(
        &mut self,
        lease: &KeptLease<D>,
        place: &Place,
        wait: Duration,
    ) -> Result<bool, ClientError> {
        let end = self.after(wait);
        let mut caller = self.as_one_call(wait);
        let outcome = caller.wait_for_turn(lease, place, end).await;
        if outcome != Ok(true) {
            lease.abandon(caller.deadline()).await;
        }
        outcome
    }

    /// Joins the queue, and waits at most `wait` for the lock.
    pub async fn try_lock(
        &mut self,
        contest: Contest,
        name: &[u8],
        value: &[u8],
        ttl: Duration,
        wait: Duration,
    ) -> Result<Option<(KeptLease<D>, Place)>, ClientError> {
        let mut caller = self.as_one_call(wait);
        let (lease, place) = caller.contend(contest, name, value, ttl).await?;
        Ok(caller.try_acquire(&lease, &place, wait).await?.then_some((lease, place)))
    }

    /// Returns whether the contender is first by the deadline.
    async fn wait_for_turn(
        &mut self,
        lease: &KeptLease<D>,
        place: &Place,
        deadline: Nanos,
    ) -> Result<bool, ClientError> {
        self.accept_handle(lease.home())?;
        loop {
            let step = self.check_turn(lease, place, deadline).await;
            let is_late = self.left(deadline).is_zero();
            match step {
                Ok(is_first) if is_first || is_late => return Ok(is_first),
                Ok(_) => {}
                Err(error) if is_transient(&error) && !is_late => self.pause_after(&error).await,
                Err(error) => return Err(error),
            }
        }
    }

    /// Reads the queue, and returns whether the contender is first. If not, it waits for a reason
    /// to read again.
    async fn check_turn(
        &mut self,
        lease: &KeptLease<D>,
        place: &Place,
        deadline: Nanos,
    ) -> Result<bool, ClientError> {
        let queue = Queue::read(self, &place.prefix, true).await?;
        let own = queue.find(&place.key, place.created).filter(|own| own.modified == own.created);
        let own = own.ok_or_else(|| place.lost())?;

        // The oldest key holds the lock.
        let Some(predecessor) = queue.predecessor(own) else {
            // After an outage the lease may be about to expire. A renewal is on its way.
            let time = self.left(deadline.max(self.deadline()).min(self.call_deadline));
            return match lease.wait_while(LeaseState::InDoubt, time).await {
                LeaseState::Held => Ok(true),
                LeaseState::InDoubt => lease.renewal_error().map_or(Ok(false), Err),
                LeaseState::Ended => Err(place.lost()),
            };
        };

        // Watch only the predecessor, so that a release wakes one contender. The watch begins right
        // after the read, and so misses nothing. The predecessor may leave without ever holding the
        // lock, so the caller must read the queue again.
        let options = WatchOptions::key(&predecessor.key).from(queue.seq.next());
        let mut watcher = Watcher::start(self, options).await;
        loop {
            let time = self.left(deadline);
            let has_ended = lease.state() == LeaseState::Ended;
            if time.is_zero() || has_ended || !watcher.wait_at_most(self, time).await?.is_empty() {
                return Ok(false);
            }
        }
    }

    /// Returns when the guard of `place` no longer holds, or soon after `is_over` returns true.
    pub(super) async fn watch_place(&mut self, place: &Place, is_over: impl Fn() -> bool) {
        while !is_over() {
            match self.wait_for_change(place, &is_over).await {
                Ok(true) => {}
                Ok(false) => return,
                Err(error) if error.code() == Some(ErrorCode::WrongCluster) => return,
                // The lease covers an outage.
                Err(error) => self.pause_after(&error).await,
            }
        }
    }

    /// Returns whether the guard holds. If it does, it first waits for a change of the key.
    async fn wait_for_change(
        &mut self,
        place: &Place,
        is_over: impl Fn() -> bool,
    ) -> Result<bool, ClientError> {
        let result = self.commit(&place.guarded(None)).await?;
        if !place.is_held(&result) {
            return Ok(false);
        }
        let mut watcher = Watcher::new(WatchOptions::key(&place.key).from(result.seq.next()));
        while !is_over() && watcher.wait_at_most(self, Duration::MAX).await?.is_empty() {}
        Ok(true)
    }
}

/// Whether a wait continues after this error, with a new read of the queue.
pub(super) fn is_transient(error: &ClientError) -> bool {
    // A node that lags does not have the read snapshot of the first page yet.
    error.safe_to_retry()
        || matches!(error.code(), Some(ErrorCode::SnapshotTooOld | ErrorCode::SnapshotTooNew))
}
