//! The batches and requests that the tests of this crate send, and the parts of replies that they
//! check.

use beachdb_base::SequenceNumber;
use beachdb_base::batch::{BatchRef, WriteBatch};
use beachdb_proto::{ErrorReply, Opcode, Request, Response};

pub fn put_batch(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> WriteBatch {
    let mut batch = WriteBatch::new();
    batch.put(key.as_ref(), value.as_ref()).unwrap();
    batch
}

pub fn delete_batch(key: impl AsRef<[u8]>) -> WriteBatch {
    let mut batch = WriteBatch::new();
    batch.delete(key.as_ref()).unwrap();
    batch
}

pub(crate) fn write_request(batch: &WriteBatch) -> Request<'_> {
    write_as(Opcode::Write, batch)
}

/// A write that has arrived with `opcode`, such as PUT.
pub(crate) fn write_as(opcode: Opcode, batch: &WriteBatch) -> Request<'_> {
    Request::Write { opcode, batch: BatchRef::parse(batch.as_bytes()).unwrap() }
}

pub(crate) fn txn_request(batch: &WriteBatch) -> Request<'_> {
    Request::Txn(BatchRef::parse(batch.as_bytes()).unwrap())
}

pub(crate) fn get_request(key: &str) -> Request<'_> {
    Request::Get { key: key.as_bytes(), snapshot: SequenceNumber::ZERO }
}

pub fn error(response: Option<Response>) -> ErrorReply {
    match response {
        Some(Response::Error(error)) => error,
        other => panic!("{other:?}"),
    }
}

/// The value in the reply to a GET, or `None` if the key was not found.
pub fn value_of(response: Response) -> Option<String> {
    match response {
        Response::Value { value, .. } => Some(String::from_utf8(value.to_vec()).unwrap()),
        Response::NotFound { .. } => None,
        other => panic!("{other:?}"),
    }
}
