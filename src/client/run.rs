//! A closure that reads and writes as one transaction, and is repeated after a conflict.
//!
//! ```
//! use beachdb_client::Client;
//!
//! # let server = beachdb_server::Server::temporary()?;
//! # let mut client = Client::connect(&server.client_address().to_string())?;
//! let visits = client.run(|tx| {
//!     let old = tx.get("visits")?.and_then(|it| str::from_utf8(&it).ok()?.parse().ok());
//!     tx.put("visits", (old.unwrap_or(0_u64) + 1).to_string());
//!     Ok(old.unwrap_or(0) + 1)
//! })?;
//! assert_eq!(visits, 1);
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! - All reads see one revision, and the closure's own writes.
//! - The writes are committed together, and only if nothing that was read has changed. This
//!   includes an absent key, and any key under a scanned prefix. A restore counts as a change.
//! - Otherwise the closure runs again after a pause, so **it should have no other effects.** No
//!   repetition begins after the client's timeout; the error is then [`ClientError::Conflict`].
//!   Each read and each commit has its own timeout.
//! - If the closure or one of its reads fails, nothing is written.
//! - After a commit whose outcome is [unknown](ClientError::Unknown), the closure is not repeated.
//!
//! The commit is a [transaction](crate::txn), so by default a closure that writes may read at most
//! 128 keys, and write 128. A scan counts as its keys plus one.

use crate::blocking::block_on;
use crate::core::run::{Attempt, Next, PAUSES};
use crate::{Client, ClientError, LeaseId};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::time::Duration;

/// The reads and writes of a [closure](self).
#[derive(Debug)]
pub struct Transaction<'c> {
    client: &'c mut Client,
    attempt: Attempt,
}

/// # Closures
impl Client {
    /// Runs a [closure](self) as one transaction, and returns its result.
    pub fn run<T>(
        &mut self,
        work: impl FnMut(&mut Transaction<'_>) -> Result<T, ClientError>,
    ) -> Result<T, ClientError> {
        self.try_run(work)
    }

    /// Like [`Client::run`], but the closure has its own error type.
    pub fn try_run<T, E: From<ClientError>>(
        &mut self,
        mut work: impl FnMut(&mut Transaction<'_>) -> Result<T, E>,
    ) -> Result<T, E> {
        let (mut pauses, deadline) = (PAUSES, self.core.deadline());
        loop {
            let mut tx = Transaction { client: self, attempt: Attempt::default() };
            let result = work(&mut tx);
            match tx.attempt.end(result)? {
                Next::Return(value) => return Ok(value),
                Next::Commit(commit, value) => {
                    self.core.only_cluster = commit.cluster;
                    let result = self.commit(&commit.txn);
                    self.core.only_cluster = None;
                    if commit.is_applied(result)? {
                        return Ok(value);
                    }
                }
                Next::Repeat => {}
            }
            if !block_on(self.core.back_off(&mut pauses, Duration::ZERO, deadline)) {
                return Err(ClientError::Conflict.into());
            }
        }
    }
}

/// Defines the writes of a transaction with the field `attempt`.
macro_rules! writes {
    () => {
        /// Sets a key at the commit.
        pub fn put(&mut self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) {
            self.put_with_lease(key, value, LeaseId::ZERO);
        }

        /// Sets a key at the commit, which is deleted when `lease` ends.
        pub fn put_with_lease(
            &mut self,
            key: impl AsRef<[u8]>,
            value: impl AsRef<[u8]>,
            lease: LeaseId,
        ) {
            self.attempt.write(key.as_ref(), Some(value.as_ref()), lease);
        }

        /// Deletes a key at the commit.
        pub fn delete(&mut self, key: impl AsRef<[u8]>) {
            self.attempt.write(key.as_ref(), None, LeaseId::ZERO);
        }
    };
}
#[cfg(feature = "tokio")]
pub(crate) use writes;

impl Transaction<'_> {
    /// Reads the value of a key.
    pub fn get(&mut self, key: impl AsRef<[u8]>) -> Result<Option<Bytes>, ClientError> {
        block_on(self.attempt.get(&mut self.client.core, key.as_ref()))
    }

    /// Reads all keys that begin with `prefix`, with their values.
    pub fn scan_prefix(
        &mut self,
        prefix: impl AsRef<[u8]>,
    ) -> Result<BTreeMap<Bytes, Bytes>, ClientError> {
        block_on(self.attempt.scan_prefix(&mut self.client.core, prefix.as_ref()))
    }

    writes!();
}
