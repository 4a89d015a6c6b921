//! Locks: one holder at a time, in the order of arrival, with a fencing number.
//!
//! ```no_run
//! use beachdb_client::Client;
//! use std::time::Duration;
//!
//! let mut client = Client::connect("127.0.0.1:7400")?;
//! let lock = client.lock(b"locks/report", Duration::from_secs(15))?; // waits for its turn
//! let written = client.txn().compare(lock.guard()).put(b"report", b"done").commit()?;
//! if !written.succeeded {
//!     println!("the lock was lost, and nothing was written");
//! }
//! lock.unlock()?;
//! # Ok::<(), beachdb_client::ClientError>(())
//! ```
//!
//! Each contender has a lease, and puts the key `NAME/<the id of the lease in hexadecimal>` with
//! it. The contender whose key was created first holds the lock. Each of the others watches only
//! the key before its own. The Go package `concurrency` of etcd uses the same keys.
//!
//! A process can pause between any check and its next action. So a lock alone protects nothing: a
//! write to the cluster needs [`Lock::guard`], and any other resource must check [`Lock::fence`].
//!
//! Invariants:
//! - A contender holds the lock only after a linearizable read has found its key, and no older one.
//! - A contender has a lease of its own, and leaves by revoking it. So a put that arrives late
//!   cannot create its key again, and a revocation that fails only delays the next holder by the
//!   TTL.

pub(super) mod queue;

use super::connection::left;
use super::{Client, ClientError, Lease, LeaseState, WatchOptions, check_key};
use beachdb_base::batch::BatchError;
use beachdb_base::txn::{Compare, CompareIs, CompareTarget, OpResult};
use beachdb_base::{LeaseId, Nanos, SequenceNumber};
use beachdb_proto::{ErrorCode, Opcode, Response, text};
use queue::Queue;
use std::time::Duration;

/// A place in the queue for a lock. Dropping it leaves the queue.
#[derive(Debug)]
#[must_use = "dropping a contender leaves the queue"]
pub struct Contender {
    lease: Lease,
    prefix: Vec<u8>,
    key: Vec<u8>,
    created: SequenceNumber,
}

/// A lock that was acquired; see the [module](self). Dropping it releases it.
#[derive(Debug)]
#[must_use = "dropping a lock releases it"]
pub struct Lock(Contender);

/// # Locks
impl Client {
    /// Waits for the lock `name`, however long it takes. If this process fails, the cluster
    /// releases the lock after `ttl`.
    pub fn lock(&mut self, name: &[u8], ttl: Duration) -> Result<Lock, ClientError> {
        self.contend(name, b"", ttl)?.acquire(self)
    }

    /// Waits at most `wait` for the lock `name`. `None`: another client has it. With
    /// [`Duration::ZERO`] it does not wait.
    pub fn try_lock(
        &mut self,
        name: &[u8],
        ttl: Duration,
        wait: Duration,
    ) -> Result<Option<Lock>, ClientError> {
        self.try_lock_with(name, b"", ttl, wait)
    }

    pub(super) fn try_lock_with(
        &mut self,
        name: &[u8],
        value: &[u8],
        ttl: Duration,
        wait: Duration,
    ) -> Result<Option<Lock>, ClientError> {
        self.as_one_call(wait, |client| client.contend(name, value, ttl)?.try_acquire(client, wait))
    }

    /// Joins the queue for the lock `name` without waiting. The key of the contender gets `value`.
    pub fn contend(
        &mut self,
        name: &[u8],
        value: &[u8],
        ttl: Duration,
    ) -> Result<Contender, ClientError> {
        if name.is_empty() {
            return Err(BatchError::EmptyKey.into());
        }
        let prefix = queue::prefix(name);
        check_key(&queue::key(&prefix, LeaseId(u64::MAX)))?;
        self.as_one_call(Duration::ZERO, |client| client.enqueue(prefix, value, ttl))
    }

    fn enqueue(
        &mut self,
        prefix: Vec<u8>,
        value: &[u8],
        ttl: Duration,
    ) -> Result<Contender, ClientError> {
        loop {
            // Create a key that disappears with this process. The condition makes a retry safe.
            let lease = self.lease(ttl)?;
            let key = queue::key(&prefix, lease.id());
            let txn = self.txn().if_absent(&key).put_with_lease(&key, value, lease.id());
            let txn = txn.or_else().get(&key).build();
            let result = match lease.within(self, |client| client.commit_repeatedly(&txn)) {
                Ok(result) => result,
                Err(error) => {
                    lease.abandon(self);
                    return Err(error);
                }
            };

            // The number that created the key is the place in the queue, and the fencing number.
            let created = match &result.ops[..] {
                [OpResult::Put] => result.seq,
                [OpResult::Read { entries, .. }] => match &entries[..] {
                    // A try whose reply was lost has created the key.
                    [own] if own.lease == lease.id() => own.created,
                    // The key is another client's data. The next lease has another id.
                    _ => continue,
                },
                _ => return Err(self.unexpected(Opcode::Txn, &Response::Txn(result))),
            };
            return Ok(Contender { lease, prefix, key, created });
        }
    }
}

impl Contender {
    /// The lease of its key.
    pub const fn lease(&self) -> &Lease {
        &self.lease
    }

    /// Waits until all earlier contenders have left. An outage does not end the wait. The error is
    /// [`ClientError::Lost`] if the lease of this contender ends first.
    pub fn acquire(self, client: &mut Client) -> Result<Lock, ClientError> {
        while !self.wait_until(client, Nanos::MAX)? {}
        Ok(Lock(self))
    }

    /// Like [`Contender::acquire`], but leaves the queue and returns `None` after `wait`. The whole
    /// call can take `wait` plus the client's timeout.
    pub fn try_acquire(
        self,
        client: &mut Client,
        wait: Duration,
    ) -> Result<Option<Lock>, ClientError> {
        client.as_one_call(wait, |client| match self.wait_until(client, client.after(wait)) {
            Ok(true) => Ok(Some(Lock(self))),
            outcome => {
                self.lease.abandon(client);
                outcome.map(|_| None)
            }
        })
    }

    /// Whether it is first by the deadline.
    fn wait_until(&self, client: &mut Client, deadline: Nanos) -> Result<bool, ClientError> {
        loop {
            let step = self.lease.within(client, |client| self.step(client, deadline));
            let is_late = left(&client.clock, deadline).is_zero();
            match step {
                Ok(is_first) if is_first || is_late => return Ok(is_first),
                Ok(_) => {}
                Err(error) if is_transient(&error) && !is_late => client.pause_after(&error),
                Err(error) => return Err(error),
            }
        }
    }

    /// Reads the queue, and returns whether this contender is first. If not, it waits for a reason
    /// to read again.
    fn step(&self, client: &mut Client, deadline: Nanos) -> Result<bool, ClientError> {
        let queue = Queue::read(client, &self.prefix, true)?;
        let own = queue.find(&self.key, self.created).ok_or_else(|| self.lost())?;
        let clock = client.clock;

        // The oldest key holds the lock.
        let Some(predecessor) = queue.predecessor(own) else {
            // After an outage the lease may be about to expire. A renewal is on its way.
            return match self.lease.wait_known(left(&clock, deadline.max(client.deadline()))) {
                LeaseState::Held => Ok(true),
                LeaseState::InDoubt => self.lease.renewal_error().map_or(Ok(false), Err),
                LeaseState::Ended => Err(self.lost()),
            };
        };

        // Watch only the predecessor, so that a release wakes one contender. The watch begins right
        // after the read, and so misses nothing. The predecessor may leave without ever holding the
        // lock, so the caller must read the queue again.
        let mut watch = client.watch(WatchOptions::key(&predecessor.key).from(queue.seq.next()));
        loop {
            let time = left(&clock, deadline);
            let has_ended = self.lease.state() == LeaseState::Ended;
            if time.is_zero() || has_ended || !watch.wait_at_most(time)?.is_empty() {
                return Ok(false);
            }
        }
    }

    fn lost(&self) -> ClientError {
        ClientError::Lost { key: text::quote(&self.key) }
    }
}

impl Lock {
    /// The fencing number. Each later holder of the lock has a greater one. A resource must refuse
    /// a request whose number is smaller than one that it has seen. The number is the sequence
    /// number at which the key was created.
    #[must_use]
    pub const fn fence(&self) -> u64 {
        self.0.created.0
    }

    /// The key that represents the holder.
    #[must_use]
    pub fn key(&self) -> &[u8] {
        &self.0.key
    }

    /// The lease of the key. It reports when the lock may be lost. Other keys with this lease are
    /// deleted when the lock is released.
    pub const fn lease(&self) -> &Lease {
        &self.0.lease
    }

    /// A compare that holds only while this holder has the lock. A transaction with it is safe,
    /// however late it arrives.
    #[must_use]
    pub fn guard(&self) -> Compare {
        let target = CompareTarget::Created(self.0.created);
        Compare { start: self.0.key.clone(), end: None, target, is: CompareIs::Equal }
    }

    /// Asks the cluster whether this holder still has the lock. Unlike the lease, this also finds
    /// that another client has deleted the key.
    pub fn verify(&self, client: &mut Client) -> Result<bool, ClientError> {
        let verify = |client: &mut Client| client.txn().compare(self.guard()).commit();
        Ok(self.lease().within(client, verify)?.succeeded)
    }

    /// Releases the lock. After an error the cluster releases it when the lease expires.
    pub fn unlock(self) -> Result<(), ClientError> {
        self.0.lease.revoke()
    }

    pub(super) fn lost(&self) -> ClientError {
        self.0.lost()
    }
}

/// Whether a wait continues after this error, with a new read of the queue.
pub(super) fn is_transient(error: &ClientError) -> bool {
    // A node that lags does not have the read snapshot of the first page yet.
    error.safe_to_retry()
        || matches!(error.code(), Some(ErrorCode::SnapshotTooOld | ErrorCode::SnapshotTooNew))
}
