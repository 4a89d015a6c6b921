//! The examples of `proto-spec/leases.md`.

use super::{reply, request};
use beachdb_base::batch::{BatchRef, WriteBatch};
use beachdb_base::lease::{LeaseChange, Renewals};
use beachdb_base::txn::{Txn, TxnOp};
use beachdb_base::{LeaseId, LogIndex, SequenceNumber};
use beachdb_proto::{LeaseIds, LeaseInfo, LeaseReply, LeaseRequest, Opcode, Request, Response};
use bytes::Bytes;

/// The life of lease 7, by the names of the frames in the page.
pub fn examples() -> Vec<(&'static str, Vec<u8>)> {
    let (id, ttl_ms) = (LeaseId(7), 30_000);
    let ask = |lease: LeaseRequest<'_>, request_id| request(&Request::Lease(lease), request_id);
    let leases = |seq, leases: &[LeaseInfo], keys: &[Bytes]| {
        let (seq, leases, keys) = (SequenceNumber(seq), leases.to_vec(), keys.to_vec());
        Response::Leases(LeaseReply { seq, leases, more: false, keys })
    };
    let new = LeaseInfo { id, ttl_ms, remaining_ms: ttl_ms };
    let older = LeaseInfo { remaining_ms: 21_500, ..new };
    let ended = LeaseInfo { id: LeaseId(5), ..LeaseInfo::default() };
    let renewed = [7, 5].map(u64::to_be_bytes);
    let key = Bytes::from_static(b"job/1");
    let put = TxnOp::Put { key: key.to_vec(), value: b"me".to_vec(), lease: id };
    let put = WriteBatch::txn(&Txn { then_ops: vec![put], ..Txn::default() }).unwrap();
    let seq = SequenceNumber(11);
    let revoked = Response::Written { index: LogIndex(12), first_seq: seq, last_seq: seq };
    vec![
        ("lease-grant-request", ask(LeaseRequest::Grant { id: LeaseId::ZERO, ttl_ms }, 35)),
        ("lease-grant-reply", reply(Opcode::LeaseGrant, &leases(7, &[new], &[]), 35)),
        ("lease-put-request", request(&Request::Txn(BatchRef::parse(put.as_bytes()).unwrap()), 36)),
        ("lease-renew-request", ask(LeaseRequest::Renew(LeaseIds::new(&renewed)), 37)),
        ("lease-renew-reply", reply(Opcode::LeaseRenew, &leases(10, &[new, ended], &[]), 37)),
        ("lease-get-request", ask(LeaseRequest::Get { id, with_keys: true }, 38)),
        ("lease-get-reply", reply(Opcode::LeaseGet, &leases(10, &[older], &[key]), 38)),
        ("lease-list-request", ask(LeaseRequest::List { after: LeaseId::ZERO }, 39)),
        ("lease-list-reply", reply(Opcode::LeaseList, &leases(10, &[older], &[]), 39)),
        ("lease-revoke-request", ask(LeaseRequest::Revoke(id), 40)),
        ("lease-revoke-reply", reply(Opcode::LeaseRevoke, &revoked, 40)),
    ]
}

/// The entry of the lease clock in `proto-spec/batch.md`.
pub fn clock() -> WriteBatch {
    let renewals = Renewals { rounds: vec![5], ids: vec![LeaseId(7), LeaseId(300)] };
    WriteBatch::lease(&LeaseChange::Clock { now_ms: 60_000, renewals })
}
