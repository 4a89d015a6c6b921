//! The calls of the service KV that change keys. Each is one transaction of the node.
//!
//! ```text
//!  put with prev_kv            ─▶ read the key, put it
//!  delete with prev_kv         ─▶ read the keys, delete them
//!  ignore_value, ignore_lease  ─▶ update
//!  an empty range              ─▶ no operation
//! ```

use crate::call::{Ask, Call, MemoryReservation, unexpected};
use crate::messages::{
    self, CompactionRequest, DeleteRangeRequest, DeleteRangeResponse, HeaderResponse, KeyValue,
    PutRequest, PutResponse, RangeResponse, RequestOp, ResponseHeader, ResponseOp, TxnRequest,
    TxnResponse,
};
use crate::range::{self, RangePage, Read, key_value, keys, memory_bytes};
use crate::{Code, NodeView, Status};
use beachdb_base::txn::{Compare, CompareIs, CompareTarget, OpResult, Txn, TxnOp, TxnResult};
use beachdb_base::{LeaseId, SequenceNumber};
use beachdb_proto::{AdminRequest, Request};

/// While a connection holds too much memory, it refuses transactions whose lists exceed this size.
const FEW_OPS_BYTES: usize = 8 << 10;

pub(crate) async fn put(call: &Call, request: PutRequest) -> Result<PutResponse, Status> {
    let mut txn = Txn::default();
    translate_put(&request, &mut txn.then_ops)?;
    let TxnResult { seq, ops, .. } = call.commit(txn, false).await?;
    let previous = request.prev_kv.then(|| RangePage::of(ops.into_iter().next())).transpose()?;
    let prev_kv = previous.and_then(|mut found| found.entries.pop()).map(key_value);
    Ok(PutResponse { header: change_header(call, seq), prev_kv })
}

/// The header of the response to a change.
fn change_header(call: &Call, seq: SequenceNumber) -> Option<ResponseHeader> {
    if beachdb_base::planted!(HeaderHasLastRevision) {
        call.last_header()
    } else {
        call.header(seq)
    }
}

pub(crate) async fn delete_range(
    call: &Call,
    request: DeleteRangeRequest,
) -> Result<DeleteRangeResponse, Status> {
    let op = RequestOp { request_delete_range: Some(request), ..RequestOp::default() };
    let mut response = txn(call, TxnRequest { success: vec![op], ..TxnRequest::default() }).await?;
    let deleted = response.responses.pop().and_then(|op| op.response_delete_range);
    Ok(DeleteRangeResponse { header: response.header, ..deleted.ok_or_else(unexpected)? })
}

pub(crate) async fn txn(call: &Call, request: TxnRequest) -> Result<TxnResponse, Status> {
    let NodeView { max_txn_ops, max_held_bytes, .. } = call.view();
    check_lists(&request, max_txn_ops)?;
    let list_bytes = list_bytes(&request);
    let mut held = call.hold(list_bytes);
    if list_bytes > FEW_OPS_BYTES && call.shared().held_bytes > max_held_bytes {
        return Err(Status::TOO_MANY_REQUESTS);
    }
    let result = call.commit(translate(&request)?, is_serializable(call, &request)).await?;
    held.add(result_bytes(&result));
    let seq = result.seq;
    let changes = changes(&result);
    let mut results = Results { call, seq, changed: 0, changes, held };
    let response = results.of_txn(&request, result).await?;
    let header = match results.changes {
        0 => call.header(results.seq),
        _ => change_header(call, results.seq),
    };
    Ok(TxnResponse { header, ..response })
}

/// Checks etcd's limit on the lists of a transaction. For a nested transaction, the limit is
/// reduced by the length of its parent's longest list. Operations that do nothing count, too.
fn check_lists(request: &TxnRequest, max_ops: usize) -> Result<(), Status> {
    let longest = request.compare.len().max(request.success.len()).max(request.failure.len());
    let left = max_ops.checked_sub(longest).ok_or(Status::TOO_MANY_OPS)?;
    nested(request).try_for_each(|txn| check_lists(txn, left))
}

/// The memory of the lists of a decoded transaction.
fn list_bytes(request: &TxnRequest) -> usize {
    request.compare.capacity() * size_of::<messages::Compare>()
        + (request.success.capacity() + request.failure.capacity()) * size_of::<RequestOp>()
        + nested(request).map(list_bytes).sum::<usize>()
}

fn nested(request: &TxnRequest) -> impl Iterator<Item = &TxnRequest> {
    request.success.iter().chain(&request.failure).filter_map(|op| op.request_txn.as_ref())
}

/// The memory of the entries that all reads of a transaction have found.
fn result_bytes(result: &TxnResult) -> usize {
    let of_op = |op: &OpResult| match op {
        OpResult::Read { entries, .. } => memory_bytes(entries),
        OpResult::Txn(result) => result_bytes(result),
        OpResult::Put | OpResult::Deleted { .. } => 0,
    };
    result.ops.iter().map(of_op).sum()
}

/// Whether the transaction has reads, and all of them accept stale data.
fn is_serializable(call: &Call, request: &TxnRequest) -> bool {
    let mut ops = request.success.iter().chain(&request.failure).peekable();
    ops.peek().is_some()
        && ops.all(|op| {
            op.request_range.as_ref().is_some_and(|range| {
                range.serializable && range::check_kept(call, range.revision).is_ok()
            })
        })
}

fn translate(request: &TxnRequest) -> Result<Txn, Status> {
    let mut txn = Txn::default();
    for compare in &request.compare {
        txn.compares.extend(translate_compare(compare)?);
    }
    for (ops, list) in
        [(&request.success, &mut txn.then_ops), (&request.failure, &mut txn.else_ops)]
    {
        ops.iter().try_for_each(|op| translate_op(op, list))?;
    }
    Ok(txn)
}

/// Returns `None` if the compare always holds.
fn translate_compare(compare: &messages::Compare) -> Result<Option<Compare>, Status> {
    let unknown = || Status::own(Code::InvalidArgument, "unknown result or target of a compare");
    let is = [CompareIs::Equal, CompareIs::Greater, CompareIs::Less, CompareIs::NotEqual];
    let is = *is.get(compare.result as usize).ok_or_else(unknown)?;
    let (number, target): (i64, fn(u64) -> CompareTarget) = match compare.target {
        0 => (compare.version, CompareTarget::Version),
        1 => (compare.create_revision, |n| CompareTarget::Created(SequenceNumber(n))),
        2 => (compare.mod_revision, |n| CompareTarget::Modified(SequenceNumber(n))),
        3 => (0, CompareTarget::Version),
        4 => (compare.lease, |n| CompareTarget::Lease(LeaseId(n))),
        _ => return Err(unknown()),
    };
    let target = if compare.target == 3 {
        CompareTarget::Value(compare.value.to_vec())
    } else {
        target(number as u64)
    };
    let is_negative = number < 0 && !matches!(target, CompareTarget::Lease(_));
    let holds = match keys(&compare.key, &compare.range_end)? {
        // No version or revision is negative.
        _ if is_negative => matches!(is, CompareIs::Greater | CompareIs::NotEqual),
        Some((start, end)) => return Ok(Some(Compare { start, end, target, is })),
        None => Compare { start: Vec::new(), end: None, target, is }.holds(None),
    };
    let never = || Compare {
        start: compare.key.to_vec(),
        end: None,
        target: CompareTarget::Version(0),
        is: CompareIs::Less,
    };
    Ok((!holds).then(never))
}

/// The read of the entries that a change replaces, if the client has set `prev_kv`.
fn previous(prev_kv: bool, key: &[u8], range_end: &[u8]) -> Result<Option<Read>, Status> {
    let keys = if prev_kv { keys(key, range_end)? } else { None };
    Ok(keys.map(|keys| Read::all(keys, SequenceNumber::ZERO)))
}

fn translate_op(op: &RequestOp, ops: &mut Vec<TxnOp>) -> Result<(), Status> {
    match op {
        RequestOp { request_range: Some(range), .. } => {
            ops.extend(Read::of(range)?.as_ref().map(Read::op))
        }
        RequestOp { request_put: Some(put), .. } => translate_put(put, ops)?,
        RequestOp { request_delete_range: Some(delete), .. } => {
            ops.extend(
                previous(delete.prev_kv, &delete.key, &delete.range_end)?.as_ref().map(Read::op),
            );
            ops.extend(keys(&delete.key, &delete.range_end)?.map(|keys| match keys {
                (key, None) => TxnOp::Delete { key },
                (start, Some(end)) => TxnOp::DeleteEach { start, end },
            }));
        }
        RequestOp { request_txn: Some(txn), .. } => ops.push(TxnOp::Txn(translate(txn)?)),
        _ => return Err(Status::KEY_NOT_FOUND),
    }
    Ok(())
}

fn translate_put(put: &PutRequest, ops: &mut Vec<TxnOp>) -> Result<(), Status> {
    ops.extend(previous(put.prev_kv, &put.key, &[])?.as_ref().map(Read::op));
    let key = put.key.to_vec();
    let value = put.value.to_vec();
    let lease = LeaseId(put.lease as u64);
    ops.push(match (put.ignore_value, put.ignore_lease) {
        _ if key.is_empty() => return Err(Status::EMPTY_KEY),
        (true, _) if !value.is_empty() => return Err(Status::VALUE_PROVIDED),
        (_, true) if put.lease != 0 => return Err(Status::LEASE_PROVIDED),
        (false, false) => TxnOp::Put { key, value, lease },
        (keeps_value, keeps_lease) => TxnOp::Update {
            key,
            value: (!keeps_value).then_some(value),
            lease: (!keeps_lease).then_some(lease),
        },
    });
    Ok(())
}

/// The number of operations that have changed something.
fn changes(result: &TxnResult) -> usize {
    let of_op = |op: &OpResult| match op {
        OpResult::Put => 1,
        OpResult::Deleted { count } => usize::from(*count > 0),
        OpResult::Read { .. } => 0,
        OpResult::Txn(result) => changes(result),
    };
    result.ops.iter().map(of_op).sum()
}

/// Turns the results of a transaction into responses, in the order of execution.
struct Results<'a> {
    call: &'a Call,
    seq: SequenceNumber,
    /// How many of the operations so far have changed something. `changes` is the total.
    changed: usize,
    changes: usize,
    /// The memory of the response. All ranges share one limit.
    held: MemoryReservation,
}

impl Results<'_> {
    /// The revision that the current operation sees.
    const fn revision(&self) -> SequenceNumber {
        if self.changed == 0 && self.changes > 0 { self.seq.prev() } else { self.seq }
    }

    /// Within a transaction, a header has only the revision.
    fn header(&self) -> Option<ResponseHeader> {
        Some(ResponseHeader { revision: self.revision().0 as i64, ..ResponseHeader::default() })
    }

    async fn of_txn(
        &mut self,
        request: &TxnRequest,
        result: TxnResult,
    ) -> Result<TxnResponse, Status> {
        let mut results = result.ops.into_iter();
        let mut responses = Vec::new();
        for op in if result.succeeded { &request.success } else { &request.failure } {
            responses.push(self.of_op(op, &mut results).await?);
        }
        Ok(TxnResponse {
            header: Some(ResponseHeader::default()),
            succeeded: result.succeeded,
            responses,
        })
    }

    /// Consumes the results of the operations into which [`translate_op`] has translated `op`.
    async fn of_op(
        &mut self,
        op: &RequestOp,
        results: &mut std::vec::IntoIter<OpResult>,
    ) -> Result<ResponseOp, Status> {
        let mut response = ResponseOp::default();
        if let Some(request) = &op.request_range {
            let found = self.found(Read::of(request)?, results).await?;
            response.response_range =
                Some(RangeResponse { header: self.header(), ..range::response(request, found) });
        } else if let Some(put) = &op.request_put {
            let prev_kv =
                self.previous(previous(put.prev_kv, &put.key, &[])?, results).await?.pop();
            results.next();
            self.changed += 1;
            response.response_put = Some(PutResponse { header: self.header(), prev_kv });
        } else if let Some(delete) = &op.request_delete_range {
            let prev_kvs = self
                .previous(previous(delete.prev_kv, &delete.key, &delete.range_end)?, results)
                .await?;
            let deleted = match keys(&delete.key, &delete.range_end)?.and_then(|_| results.next()) {
                Some(OpResult::Deleted { count }) => count as i64,
                _ => 0,
            };
            self.changed += usize::from(deleted > 0);
            response.response_delete_range =
                Some(DeleteRangeResponse { header: self.header(), deleted, prev_kvs });
        } else if let (Some(txn), Some(OpResult::Txn(result))) = (&op.request_txn, results.next()) {
            response.response_txn = Some(Box::pin(self.of_txn(txn, result)).await?);
        }
        Ok(response)
    }

    async fn previous(
        &mut self,
        read: Option<Read>,
        results: &mut std::vec::IntoIter<OpResult>,
    ) -> Result<Vec<KeyValue>, Status> {
        Ok(self.found(read, results).await?.entries.into_iter().map(key_value).collect())
    }

    async fn found(
        &mut self,
        read: Option<Read>,
        results: &mut std::vec::IntoIter<OpResult>,
    ) -> Result<RangePage, Status> {
        let Some(read) = read else { return Ok(RangePage::default()) };
        let found = RangePage::of(results.next())?;
        if !read.lacks(&found) {
            return Ok(found);
        }
        // Only the states before and after a transaction can be read again.
        let is_between =
            read.snapshot == SequenceNumber::ZERO && (1..self.changes).contains(&self.changed);
        let revision = self.revision();
        let completed = match is_between {
            true => Err(Status::own(
                Code::ResourceExhausted,
                "a range between two writes of a transaction is too large; set a limit, or read it in a separate call",
            )),
            false => Box::pin(read.complete(self.call, found, revision, &mut self.held)).await,
        };
        completed.map_err(|status| match self.changes {
            0 => status,
            _ => Status::own(
                Code::Internal,
                format!(
                    "the transaction was applied, but its result cannot be read: {}",
                    status.message
                ),
            ),
        })
    }
}

/// Raises the history floor.
pub(crate) async fn compact(
    call: &Call,
    request: CompactionRequest,
) -> Result<HeaderResponse, Status> {
    let revision = SequenceNumber(request.revision.max(0) as u64);
    // After a linearizable read, this node knows the floor and the last revision.
    let last = call.commit(Txn::default(), false).await?.seq;
    call.require_admin()?;
    if revision > last {
        return Err(Status::FUTURE_REVISION);
    }
    let is_compacted = || call.view().floor.map(|floor| revision <= floor);
    match is_compacted() {
        // Without a history, no older revision is kept.
        None => {}
        Some(true) => return Err(Status::COMPACTED),
        Some(false) => {
            match call.ask(Ask::Other(Request::Admin(AdminRequest::TrimHistory(revision)))).await {
                Err(_) if is_compacted() == Some(true) => return Err(Status::COMPACTED),
                result => drop(result?),
            }
        }
    }
    Ok(HeaderResponse { header: call.last_header() })
}
