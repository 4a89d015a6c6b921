//! [`Call`]: a request of a simulated client, in BeachDB's protocol and in etcd's API.

use crate::wire::{FrameConnection, GrpcConnection};
use beachdb_base::batch::{BatchError, BatchRef, WriteBatch};
use beachdb_base::conditions::Expect;
use beachdb_base::txn::{Compare, Txn, TxnOp};
use beachdb_base::{ClusterUid, LeaseId, LogIndex, SequenceNumber};
use beachdb_etcd::messages::{self, PutRequest, RangeRequest, RequestOp, TxnRequest};
use beachdb_proto::{LeaseIds, LeaseRequest, Opcode, Request, Response};
use bytes::Bytes;
use prost::{DecodeError, Message};

/// The key of the only lock. No other key has a lease.
pub const LOCK: &[u8] = b"lock";
const TTL_MS: u64 = 2_000;
const WATCH_MS: u32 = 200;
/// The target of an etcd comparison with the revision of a key's last change.
const MOD_REVISION: i32 = 2;

/// A request. No two writes have the same value.
#[derive(Clone, Copy, Debug)]
pub enum Call {
    Register,
    Put {
        key: &'static [u8],
        value: u64,
        session: u64,
        sequence: u64,
    },
    /// A put without a session.
    PlainPut {
        key: &'static [u8],
        value: u64,
    },
    /// A put on the condition that the key still has this revision.
    Swap {
        key: &'static [u8],
        value: u64,
        revision: SequenceNumber,
    },
    Get(&'static [u8]),
    StaleGet(&'static [u8]),
    Watch(SequenceNumber),
    Grant,
    Renew(LeaseId),
    Revoke(LeaseId),
    /// Takes the lock if it is free. The revision of the write is the fencing number.
    Lock {
        lease: LeaseId,
        value: u64,
    },
}

impl Call {
    /// The entry of a write. It is empty for other calls.
    fn batch(self) -> Result<WriteBatch, BatchError> {
        let mut batch = WriteBatch::new();
        match self {
            Self::Put { key, value, session, sequence } => {
                batch.put(key, &value.to_be_bytes())?;
                batch.set_client(session, sequence, sequence);
            }
            Self::PlainPut { key, value } => batch.put(key, &value.to_be_bytes())?,
            Self::Swap { key, value, revision } => {
                batch.require(key, Expect::Seq(revision))?;
                batch.put(key, &value.to_be_bytes())?;
            }
            Self::Lock { lease, value } => {
                let compares = vec![Compare::of(LOCK, Expect::Absent)];
                let put = TxnOp::Put { key: LOCK.into(), value: value.to_be_bytes().into(), lease };
                batch = WriteBatch::txn(&Txn { compares, then_ops: vec![put], ..Txn::default() })?;
            }
            _ => {}
        }
        Ok(batch)
    }

    /// Queues the call as a frame.
    pub fn queue(self, connection: &mut FrameConnection, id: u64, deadline_ms: u32) {
        let batch = self.batch().expect("within the limits");
        let batch = || BatchRef::of_valid(batch.as_bytes());
        let snapshot = SequenceNumber::ZERO;
        let ids;
        let request = match self {
            Self::Register => Request::Register,
            Self::Put { .. } | Self::PlainPut { .. } | Self::Swap { .. } => {
                Request::Write { opcode: Opcode::Write, batch: batch() }
            }
            Self::Lock { .. } => Request::Txn(batch()),
            Self::Get(key) => Request::Get { key, snapshot },
            Self::StaleGet(key) => Request::StaleGet { key, snapshot },
            Self::Watch(from) => {
                Request::Watch { from, wait_ms: WATCH_MS, max_bytes: 0, start: b"", end: b"" }
            }
            Self::Grant => {
                Request::Lease(LeaseRequest::Grant { id: LeaseId::ZERO, ttl_ms: TTL_MS })
            }
            Self::Revoke(lease) => Request::Lease(LeaseRequest::Revoke(lease)),
            Self::Renew(lease) => {
                ids = [lease.0.to_be_bytes()];
                Request::Lease(LeaseRequest::Renew(LeaseIds::new(&ids)))
            }
        };
        connection.queue(id, &request, deadline_ms);
    }

    /// Begins the call in etcd's API. It must be a plain put, a swap, or a read.
    pub fn begin(self, connection: &mut GrpcConnection, timeout_ms: u32) {
        let put = |key, value: u64| PutRequest {
            key: Bytes::from_static(key),
            value: Bytes::copy_from_slice(&value.to_be_bytes()),
            ..PutRequest::default()
        };
        match self {
            Self::PlainPut { key, value } => {
                connection.begin("KV/Put", &put(key, value), timeout_ms)
            }
            Self::Swap { key, value, revision } => {
                let compare = messages::Compare {
                    target: MOD_REVISION,
                    key: Bytes::from_static(key),
                    mod_revision: revision.0.cast_signed(),
                    ..messages::Compare::default()
                };
                let put = RequestOp { request_put: Some(put(key, value)), ..RequestOp::default() };
                let txn =
                    TxnRequest { compare: vec![compare], success: vec![put], failure: vec![] };
                connection.begin("KV/Txn", &txn, timeout_ms);
            }
            Self::Get(key) | Self::StaleGet(key) => {
                let (key, serializable) =
                    (Bytes::from_static(key), matches!(self, Self::StaleGet(_)));
                let range = RangeRequest { key, serializable, ..RangeRequest::default() };
                connection.begin("KV/Range", &range, timeout_ms);
            }
            _ => unreachable!("{self:?} has no form in etcd's API"),
        }
    }

    /// Converts the response of [`Call::begin`] to that of the same frame, and finds its cluster.
    /// A swap whose condition has failed has no such response.
    pub fn translate(self, message: Bytes) -> Result<(ClusterUid, Option<Response>), DecodeError> {
        let header = messages::HeaderResponse::decode(message.clone())?.header.unwrap_or_default();
        let applied = SequenceNumber(header.revision.cast_unsigned());

        let written =
            Response::Written { index: LogIndex::ZERO, first_seq: applied, last_seq: applied };
        let response = match self {
            Self::Swap { .. } if !messages::TxnResponse::decode(message.clone())?.succeeded => None,
            Self::Get(_) | Self::StaleGet(_) => {
                Some(match messages::RangeResponse::decode(message)?.kvs.pop() {
                    Some(found) => {
                        let seq = SequenceNumber(found.mod_revision.cast_unsigned());
                        Response::Value { seq, applied, value: found.value }
                    }
                    None => Response::NotFound { applied },
                })
            }
            _ => Some(written),
        };
        Ok((ClusterUid(header.cluster_id), response))
    }
}
