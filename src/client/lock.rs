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
//! - A contender loses its place if another client deletes or overwrites its key.
//! - A contender has a lease of its own, and leaves by revoking it. So a put that arrives late
//!   cannot create its key again, and a revocation that fails only delays the next holder by the
//!   TTL.

use crate::blocking::{Blocking, block_on};
use crate::core::lease::KeptLease;
use crate::core::lock::Contest;
use crate::core::place::Place;
use crate::{Client, ClientError, Lease};
use beachdb_base::txn::Compare;
use std::time::Duration;

/// A place in the queue for a lock. Dropping it leaves the queue.
#[derive(Debug)]
#[must_use = "dropping a contender leaves the queue"]
pub struct Contender(pub(super) Lock);

/// A lock that was acquired; see the [module](self). Dropping it releases it.
#[derive(Debug)]
#[must_use = "dropping a lock releases it"]
pub struct Lock {
    lease: Lease,
    pub(super) place: Place,
}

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
        Ok(block_on(self.core.try_lock(Contest::Lock, name, b"", ttl, wait))?.map(Lock::new))
    }

    /// Joins the queue for the lock `name` without waiting. The key of the contender gets `value`.
    pub fn contend(
        &mut self,
        name: &[u8],
        value: &[u8],
        ttl: Duration,
    ) -> Result<Contender, ClientError> {
        block_on(self.core.contend(Contest::Lock, name, value, ttl)).map(Lock::new).map(Contender)
    }
}

impl Contender {
    /// The lease of its key.
    pub const fn lease(&self) -> &Lease {
        &self.0.lease
    }

    /// Waits until all earlier contenders have left. An outage does not end the wait. The error is
    /// [`ClientError::Lost`] if the lease of this contender ends first.
    pub fn acquire(self, client: &mut Client) -> Result<Lock, ClientError> {
        block_on(client.core.acquire(&self.0.lease.0, &self.0.place))?;
        Ok(self.0)
    }

    /// Like [`Contender::acquire`], but leaves the queue and returns `None` after `wait`. The whole
    /// call can take `wait` plus the client's timeout.
    pub fn try_acquire(
        self,
        client: &mut Client,
        wait: Duration,
    ) -> Result<Option<Lock>, ClientError> {
        let is_first = block_on(client.core.try_acquire(&self.0.lease.0, &self.0.place, wait))?;
        Ok(is_first.then_some(self.0))
    }
}

/// Defines the methods that both clients' locks share. They send no request.
macro_rules! local_methods {
    () => {
        /// The fencing number. Each later holder of the lock has a greater one. A resource must
        /// refuse a request whose number is smaller than one that it has seen. The number is the
        /// sequence number at which the key was created.
        #[must_use]
        pub const fn fence(&self) -> u64 {
            self.place.created.0
        }

        /// The key that represents the holder.
        #[must_use]
        pub fn key(&self) -> &[u8] {
            &self.place.key
        }

        /// The lease of the key. [`Lease::wait_lost`] returns when the lock may be lost. Other keys
        /// with this lease are deleted when the lock is released.
        pub const fn lease(&self) -> &Lease {
            &self.lease
        }

        /// The compares that hold only while this holder has the lock. A transaction with them is
        /// safe, however late it arrives. If a transaction with further compares fails,
        /// [`Lock::verify`] shows whether the lock was the cause.
        #[must_use]
        pub fn guard(&self) -> Vec<Compare> {
            self.place.guard()
        }
    };
}
#[cfg(feature = "tokio")]
pub(crate) use local_methods;

impl Lock {
    pub(super) fn new((lease, place): (KeptLease<Blocking>, Place)) -> Self {
        Self { lease: Lease(lease), place }
    }

    local_methods!();

    /// Asks the cluster whether this holder still has the lock.
    pub fn verify(&self, client: &mut Client) -> Result<bool, ClientError> {
        self.commit_guarded(client, None)
    }

    /// Releases the lock. After an error the cluster releases it when the lease expires.
    pub fn unlock(self) -> Result<(), ClientError> {
        self.lease.revoke()
    }

    /// Returns whether this holder has the lock. If so, its key gets `value`, if there is one.
    pub(super) fn commit_guarded(
        &self,
        client: &mut Client,
        value: Option<&[u8]>,
    ) -> Result<bool, ClientError> {
        client.core.accept_handle(self.lease.0.home())?;
        let result = block_on(client.core.commit(&self.place.guarded(value)))?;
        Ok(self.place.is_held(&result))
    }
}
