//! The requests that read and write keys.

use super::{Caller, Driver};
use crate::{ClientError, Found, Written};
use beachdb_base::batch::{BatchError, BatchRef, WriteBatch, prefix_end};
use beachdb_base::conditions::Expect;
use beachdb_base::limits::{MAX_BATCH_OPS, MAX_KEY_BYTES};
use beachdb_base::txn::{Txn, TxnResult};
use beachdb_base::{LeaseId, SequenceNumber};
use beachdb_proto::{KeyList, MultiGetReply, Opcode, Request, Response, Staleness};
use std::borrow::Cow;

/// A write that is within the limits, and ready to be sent.
#[derive(Debug)]
pub(crate) struct Write<'b> {
    opcode: Opcode,
    pub batch: Cow<'b, WriteBatch>,
}

impl<'b> Write<'b> {
    pub fn put(key: &[u8], value: &[u8], expect: Option<Expect>) -> Result<Self, ClientError> {
        let mut batch = WriteBatch::new();
        batch.put(key, value)?;
        Self::of_key(Opcode::Put, batch, key, expect)
    }

    pub fn delete(key: &[u8], expect: Option<Expect>) -> Result<Self, ClientError> {
        let mut batch = WriteBatch::new();
        batch.delete(key)?;
        Self::of_key(Opcode::Delete, batch, key, expect)
    }

    /// An empty prefix is refused, because an unset variable would delete all keys.
    pub fn delete_prefix(prefix: &[u8]) -> Result<Self, ClientError> {
        check_key(prefix)?;
        let mut batch = WriteBatch::new();
        batch.delete_range(prefix, &prefix_end(prefix).unwrap_or_default())?;
        Self::batch(Cow::Owned(batch))
    }

    pub fn batch(batch: Cow<'b, WriteBatch>) -> Result<Self, ClientError> {
        check_batch(&batch)?;
        Ok(Self { opcode: Opcode::Write, batch })
    }

    pub fn txn(txn: &Txn) -> Result<Self, ClientError> {
        txn.check_user(MAX_BATCH_OPS)?;
        Ok(Self { opcode: Opcode::Txn, batch: Cow::Owned(WriteBatch::txn(txn)?) })
    }

    fn of_key(
        opcode: Opcode,
        mut batch: WriteBatch,
        key: &[u8],
        expect: Option<Expect>,
    ) -> Result<Self, ClientError> {
        if let Some(expect) = expect {
            batch.require(key, expect)?;
        }
        check_batch(&batch)?;
        Ok(Self { opcode, batch: Cow::Owned(batch) })
    }

    /// Whether it is a transaction that only reads.
    #[cfg(feature = "tokio")]
    pub fn is_read(&self) -> bool {
        self.opcode == Opcode::Txn && self.request().is_ok_and(|it| !super::call::may_change(&it))
    }

    pub fn request(&self) -> Result<Request<'_>, ClientError> {
        let batch = BatchRef::parse(self.batch.as_bytes())?;
        Ok(match self.opcode {
            Opcode::Txn => Request::Txn(batch),
            opcode => Request::Write { opcode, batch },
        })
    }
}

/// The result of a write, as decoded from its reply.
pub(crate) trait Outcome: Sized + Send {
    /// Returns a response of a different kind as the error.
    fn of(response: Response) -> Result<Self, Box<Response>>;
}

impl Outcome for Written {
    fn of(response: Response) -> Result<Self, Box<Response>> {
        match response {
            Response::Written { index, first_seq, last_seq } => {
                Ok(Self { index, first_seq, last_seq })
            }
            other => Err(other.into()),
        }
    }
}

impl Outcome for TxnResult {
    fn of(response: Response) -> Result<Self, Box<Response>> {
        match response {
            Response::Txn(result) => Ok(result),
            other => Err(other.into()),
        }
    }
}

impl<D: Driver> Caller<D> {
    pub async fn get_at(
        &mut self,
        key: &[u8],
        snapshot: SequenceNumber,
    ) -> Result<Option<Found>, ClientError> {
        Ok(self.get_with_revision(key, snapshot).await?.0)
    }

    /// Also returns the revision that the read has seen.
    pub(super) async fn get_with_revision(
        &mut self,
        key: &[u8],
        snapshot: SequenceNumber,
    ) -> Result<(Option<Found>, SequenceNumber), ClientError> {
        check_key(key)?;
        let response = self.call(&Request::Get { key, snapshot }).await?;
        self.as_found(response)
    }

    pub async fn get_stale(
        &mut self,
        key: &[u8],
    ) -> Result<(Option<Found>, Staleness), ClientError> {
        check_key(key)?;
        match self.call(&Request::StaleGet { key, snapshot: SequenceNumber::ZERO }).await? {
            Response::Stale { staleness, answer } => Ok((self.as_found(*answer)?.0, staleness)),
            other => Err(self.unexpected(Opcode::Get, &other)),
        }
    }

    fn as_found(
        &mut self,
        response: Response,
    ) -> Result<(Option<Found>, SequenceNumber), ClientError> {
        match response {
            Response::Value { seq, applied, value } => {
                let lease = LeaseId(self.details.pop().unwrap_or(0));
                Ok((Some(Found { value, seq, applied, lease }), applied))
            }
            Response::NotFound { applied } => Ok((None, applied)),
            other => Err(self.unexpected(Opcode::Get, &other)),
        }
    }

    /// Makes a request whose reply is a JSON document.
    pub async fn document(&mut self, request: &Request<'_>) -> Result<String, ClientError> {
        match (request.opcode(), self.call(request).await?) {
            (Opcode::Status, Response::Status(json))
            | (Opcode::Stats, Response::Stats(json))
            | (Opcode::Members, Response::Members(json))
            | (Opcode::Monitor, Response::Monitor(json))
            | (Opcode::Users, Response::Users(json)) => Ok(json),
            (opcode, other) => Err(self.unexpected(opcode, &other)),
        }
    }

    pub async fn ping(&mut self) -> Result<(), ClientError> {
        match self.call(&Request::Ping).await? {
            Response::Pong => Ok(()),
            other => Err(self.unexpected(Opcode::Ping, &other)),
        }
    }

    pub async fn multi_get_at(
        &mut self,
        keys: &KeyList,
        snapshot: SequenceNumber,
    ) -> Result<MultiGetReply, ClientError> {
        match self.call(&Request::MultiGet(keys.as_request(snapshot))).await? {
            Response::Values(reply) => Ok(reply),
            other => Err(self.unexpected(Opcode::MultiGet, &other)),
        }
    }

    /// Makes a write without a session.
    pub async fn write<T: Outcome>(&mut self, write: &Write<'_>) -> Result<T, ClientError> {
        let request = write.request()?;
        let response = self.call(&request).await;
        self.as_outcome(request.opcode(), response)
    }

    /// Commits a transaction without a session.
    pub async fn commit(&mut self, txn: &Txn) -> Result<TxnResult, ClientError> {
        self.write(&Write::txn(txn)?).await
    }

    /// Like [`Self::commit`], but the transaction must be safe to execute twice.
    pub(super) async fn commit_repeatedly(&mut self, txn: &Txn) -> Result<TxnResult, ClientError> {
        let response = self.call_repeatedly(&Write::txn(txn)?.request()?, |_| None).await;
        self.as_outcome(Opcode::Txn, response)
    }

    pub fn as_outcome<T: Outcome>(
        &mut self,
        opcode: Opcode,
        response: Result<Response, ClientError>,
    ) -> Result<T, ClientError> {
        T::of(response?).map_err(|other| self.unexpected(opcode, &other))
    }
}

/// Refuses an invalid batch before it is sent.
pub(crate) fn check_batch(batch: &WriteBatch) -> Result<(), ClientError> {
    Ok(BatchRef::parse(batch.as_bytes())?.check_user()?)
}

pub(crate) fn check_key(key: &[u8]) -> Result<(), BatchError> {
    match key.len() {
        0 => Err(BatchError::EmptyKey),
        len if len > MAX_KEY_BYTES => Err(BatchError::KeyTooLarge { len: len as u64 }),
        _ => Ok(()),
    }
}
