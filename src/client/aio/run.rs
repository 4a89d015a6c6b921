//! [`Transaction`]: the retry closures of the async client.

use super::Client;
use super::driver::Tasks;
use crate::core::Caller;
use crate::core::keys::Write;
use crate::core::run::{Attempt, Next, PAUSES};
use crate::{ClientError, LeaseId, locked};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// The reads and writes of a [closure](crate::run). It must not outlive the closure.
///
/// The closure owns it, because the compiler cannot prove that an async closure with a borrowed
/// argument may run in a spawned task.
#[derive(Debug)]
pub struct Transaction {
    caller: Caller<Tasks>,
    attempt: Attempt,
    /// Gets the attempt when the closure ends.
    ended: Arc<Mutex<Option<Attempt>>>,
}

impl Drop for Transaction {
    fn drop(&mut self) {
        *locked(&self.ended) = Some(std::mem::take(&mut self.attempt));
    }
}

/// # Closures
impl Client {
    /// Runs a [closure](crate::run) as one transaction, and returns its result. If the future is
    /// dropped, the writes may still be applied, at most once.
    ///
    /// ```
    /// # use beachdb_client::{ClientError, aio::Client};
    /// # async fn count(client: &Client) -> Result<(), ClientError> {
    /// client.run(async |mut tx| {
    ///     let old = tx.get("visits").await?.and_then(|it| str::from_utf8(&it).ok()?.parse().ok());
    ///     Ok(tx.put("visits", (old.unwrap_or(0_u64) + 1).to_string()))
    /// }).await
    /// # }
    /// ```
    pub async fn run<T, F: Future<Output = Result<T, ClientError>>>(
        &self,
        work: impl FnMut(Transaction) -> F,
    ) -> Result<T, ClientError> {
        self.try_run(work).await
    }

    /// Like [`Client::run`], but the closure has its own error type.
    pub async fn try_run<T, E: From<ClientError>, F: Future<Output = Result<T, E>>>(
        &self,
        mut work: impl FnMut(Transaction) -> F,
    ) -> Result<T, E> {
        let mut caller = self.caller();
        let (mut pauses, deadline) = (PAUSES, caller.deadline());
        loop {
            let (attempt, ended) = (Attempt::default(), Arc::default());
            let tx = Transaction { caller: self.caller(), attempt, ended: Arc::clone(&ended) };
            let next = {
                let result = work(tx).await;
                let cause = "the transaction has outlived its closure".into();
                locked(&ended).take().ok_or(ClientError::NotSent { cause })?.end(result)?
            };
            match next {
                Next::Return(value) => return Ok(value),
                Next::Commit(commit, value) => {
                    let mut committer = self.caller();
                    committer.only_cluster = commit.cluster;
                    let result = self.send_by(committer, Write::txn(&commit.txn)?).await;
                    if commit.is_applied(result)? {
                        return Ok(value);
                    }
                }
                Next::Repeat => {}
            }
            if !caller.back_off(&mut pauses, Duration::ZERO, deadline).await {
                return Err(ClientError::Conflict.into());
            }
        }
    }
}

impl Transaction {
    /// Reads the value of a key.
    pub async fn get(&mut self, key: impl AsRef<[u8]>) -> Result<Option<Bytes>, ClientError> {
        self.attempt.get(&mut self.caller, key.as_ref()).await
    }

    /// Reads all keys that begin with `prefix`, with their values.
    pub async fn scan_prefix(
        &mut self,
        prefix: impl AsRef<[u8]>,
    ) -> Result<BTreeMap<Bytes, Bytes>, ClientError> {
        self.attempt.scan_prefix(&mut self.caller, prefix.as_ref()).await
    }

    crate::run::writes!();
}
