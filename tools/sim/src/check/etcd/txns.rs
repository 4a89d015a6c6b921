//! Transactions as etcd's requests, and etcd's responses as results. The layer `etcd` translates in
//! the opposite directions.

use super::unfit;
use crate::hooks::Violation;
use beachdb_base::txn::{
    Compare, CompareIs, CompareTarget, Entry, OpResult, Txn, TxnOp, TxnResult,
};
use beachdb_base::{LeaseId, SequenceNumber};
use beachdb_env::sim::SimRandom;
use beachdb_etcd::messages::{
    self, DeleteRangeRequest, KeyValue, PutRequest, RangeRequest, RequestOp, ResponseOp,
    TxnRequest, TxnResponse,
};
use bytes::Bytes;

/// The request for a transaction whose ranges all have an end. Changes `txn` to exactly what the
/// request means.
pub fn request_of(txn: &mut Txn, random: &mut SimRandom) -> TxnRequest {
    let compare = txn.compares.iter().map(compare_of).collect();
    let [success, failure] = [&mut txn.then_ops, &mut txn.else_ops].map(|ops| {
        let drawn = std::mem::take(ops).into_iter();
        drawn.map(|op| op_of(op, ops, random)).collect()
    });
    TxnRequest { compare, success, failure }
}

fn bytes(bytes: &[u8]) -> Bytes {
    Bytes::copy_from_slice(bytes)
}

fn compare_of(Compare { start, end, target, is }: &Compare) -> messages::Compare {
    let result = match is {
        CompareIs::Equal => 0,
        CompareIs::Greater => 1,
        CompareIs::Less => 2,
        CompareIs::NotEqual => 3,
    };
    let (key, range_end) = (bytes(start), bytes(end.as_deref().unwrap_or_default()));
    let mut compare = messages::Compare { result, key, range_end, ..Default::default() };
    match target {
        CompareTarget::Version(n) => (compare.target, compare.version) = (0, *n as i64),
        CompareTarget::Created(n) => (compare.target, compare.create_revision) = (1, n.0 as i64),
        CompareTarget::Modified(n) => (compare.target, compare.mod_revision) = (2, n.0 as i64),
        CompareTarget::Value(value) => (compare.target, compare.value) = (3, bytes(value)),
        CompareTarget::Lease(id) => (compare.target, compare.lease) = (4, id.0 as i64),
    }
    compare
}

/// Appends what the request means to `ops`. A change with `prev_kv` means a read, and then the
/// change.
fn op_of(mut op: TxnOp, ops: &mut Vec<TxnOp>, random: &mut SimRandom) -> RequestOp {
    if let TxnOp::Update { key, value: Some(value), lease: Some(lease) } = op {
        op = TxnOp::Put { key, value, lease };
    }
    let mut previous = |key: &[u8], end: Option<&Vec<u8>>| {
        let prev_kv = random.chance(1, 3);
        ops.extend(prev_kv.then(|| TxnOp::read(key, end.cloned(), 0)));
        prev_kv
    };
    let put = |key: &[u8], value: Option<&[u8]>, lease: Option<LeaseId>, prev_kv| PutRequest {
        key: bytes(key),
        value: bytes(value.unwrap_or_default()),
        lease: lease.map_or(0, |lease| lease.0 as i64),
        prev_kv,
        ignore_value: value.is_none(),
        ignore_lease: lease.is_none(),
    };
    let delete = |key: &[u8], end: &[u8], prev_kv| DeleteRangeRequest {
        key: bytes(key),
        range_end: bytes(end),
        prev_kv,
    };
    let mut request = RequestOp::default();
    match &mut op {
        TxnOp::Put { key, value, lease } => {
            request.request_put = Some(put(key, Some(value), Some(*lease), previous(key, None)));
        }
        TxnOp::Update { key, value, lease } => {
            request.request_put = Some(put(key, value.as_deref(), *lease, previous(key, None)));
        }
        TxnOp::Delete { key } => {
            request.request_delete_range = Some(delete(key, b"", previous(key, None)));
        }
        TxnOp::DeleteEach { start, end } => {
            request.request_delete_range = Some(delete(start, end, previous(start, Some(end))));
        }
        TxnOp::Read { start, end, limit, keys_only, count, snapshot } => {
            // etcd always counts. Without a limit, the count is the number of entries.
            *count = *limit > 0;
            request.request_range = Some(RangeRequest {
                key: bytes(start),
                range_end: bytes(end.as_deref().unwrap_or_default()),
                limit: i64::from(*limit),
                revision: snapshot.0 as i64,
                keys_only: *keys_only,
                ..RangeRequest::default()
            });
        }
        TxnOp::Txn(txn) => request.request_txn = Some(request_of(txn, random)),
    }
    ops.push(op);
    request
}

fn entry(kv: &KeyValue) -> Entry {
    Entry {
        key: kv.key.clone(),
        value: kv.value.clone(),
        version: kv.version as u64,
        created: SequenceNumber(kv.create_revision as u64),
        modified: SequenceNumber(kv.mod_revision as u64),
        lease: LeaseId(kv.lease as u64),
    }
}

/// The result that a response with the revision `seq` stands for.
pub fn result_of(
    request: &TxnRequest,
    response: &TxnResponse,
    seq: SequenceNumber,
) -> Result<TxnResult, Violation> {
    let asked = if response.succeeded { &request.success } else { &request.failure };
    if asked.len() != response.responses.len() {
        return Err(unfit(response));
    }
    let previous = |is_wanted: bool, kvs: &[KeyValue]| {
        let entries = kvs.iter().map(entry).collect();
        (is_wanted || !kvs.is_empty()).then_some(OpResult::Read {
            entries,
            more: false,
            count: None,
        })
    };
    let mut ops = Vec::new();
    for pair in asked.iter().zip(&response.responses) {
        match pair {
            (
                RequestOp { request_range: Some(range), .. },
                ResponseOp { response_range: Some(found), .. },
            ) => {
                let is_counted = range.limit > 0 || found.count != found.kvs.len() as i64;
                let (entries, count) = (found.kvs.iter().map(entry).collect(), found.count as u64);
                ops.push(OpResult::Read {
                    entries,
                    more: found.more,
                    count: is_counted.then_some(count),
                });
            }
            (
                RequestOp { request_put: Some(put), .. },
                ResponseOp { response_put: Some(done), .. },
            ) => {
                ops.extend(previous(put.prev_kv, done.prev_kv.as_slice()));
                ops.push(OpResult::Put);
            }
            (
                RequestOp { request_delete_range: Some(delete), .. },
                ResponseOp { response_delete_range: Some(done), .. },
            ) => {
                ops.extend(previous(delete.prev_kv, &done.prev_kvs));
                ops.push(OpResult::Deleted { count: done.deleted as u64 });
            }
            (
                RequestOp { request_txn: Some(txn), .. },
                ResponseOp { response_txn: Some(done), .. },
            ) => {
                ops.push(OpResult::Txn(result_of(txn, done, seq)?));
            }
            _ => return Err(unfit(response)),
        }
    }
    Ok(TxnResult { seq, succeeded: response.succeeded, ops })
}
