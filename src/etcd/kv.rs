//! The calls of the service KV that change keys. Each is one transaction of the node.
//!
//! ```text
//!  put with prev_kv            ─▶ read the key, put it
//!  delete with prev_kv         ─▶ read the keys, delete them
//!  ignore_value, ignore_lease  ─▶ update
//!  an empty range              ─▶ no operation
//! ```

use crate::ask::Ask;
use crate::call::{Call, MemoryReservation, unexpected};
use crate::codec::{Body, Outgoing, PagedList};
use crate::messages::{
    self, CompactionRequest, DeleteRangeRequest, DeleteRangeResponse, Empty, HeaderResponse,
    LeaseTimeToLiveRequest, PutRequest, PutResponse, RangeRequest, RangeResponse, RequestOp,
    ResponseHeader, ResponseOp, TxnRequest, TxnResponse,
};
use crate::range::{self, KVS, RangePage, Read, Selection, bound, key_value, keys, memory_bytes};
use crate::{Code, Codec, Status, lease};
use beachdb_base::batch::{RESERVED_KEY_END, RESERVED_KEY_PREFIX};
use beachdb_base::txn::{
    Compare, CompareIs, CompareTarget, OpResult, ReadPart, Txn, TxnOp, TxnResult, TxnSummary,
};
use beachdb_base::{LeaseId, SequenceNumber};
use beachdb_proto::AdminRequest;
use std::collections::BTreeMap;

/// The field `prev_kvs` of a response.
const PREV_KVS: (u32, &str) = (3, "prev_kvs");
/// The revision of a new cluster.
const FIRST_REVISION: SequenceNumber = SequenceNumber(1);

pub(crate) async fn put(call: &Call, request: PutRequest) -> Result<PutResponse, Status> {
    let mut txn = Txn::default();
    translate_put(&request, &mut txn.then_ops)?;
    let TxnResult { seq, ops, .. } = match call.commit(txn, false).await {
        // Outside a transaction, etcd reports a missing lease before a missing key.
        Err(status) if status == Status::KEY_NOT_FOUND && request.lease != 0 => {
            let lease = LeaseTimeToLiveRequest { id: request.lease, keys: false };
            let found = Box::pin(lease::time_to_live(call, lease)).await;
            let is_missing = found.is_ok_and(|lease| lease.ttl < 0);
            return Err(if is_missing { Status::LEASE_NOT_FOUND } else { status });
        }
        result => result?,
    };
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

/// The lists of a response that are not in memory, by the number of their operation. Operations
/// are numbered in the order of execution, and a nested transaction has no number of its own.
type Lists = BTreeMap<usize, PagedList<Selection>>;

/// KV.DeleteRange.
pub(crate) async fn serve_delete_range(
    call: &Call,
    request: DeleteRangeRequest,
) -> Result<Outgoing<DeleteRangeResponse, Selection>, Status> {
    let op = RequestOp { request_delete_range: Some(request), ..RequestOp::default() };
    let request = TxnRequest { success: vec![op], ..TxnRequest::default() };
    let (mut response, mut lists) = txn(call, request).await?;
    let deleted = response.responses.pop().and_then(|op| op.response_delete_range);
    let response =
        DeleteRangeResponse { header: response.header, ..deleted.ok_or_else(unexpected)? };
    Ok(match lists.remove(&0) {
        None => Outgoing::Whole(response),
        list => Outgoing::InPieces(Body::new(call.codec, &response).with_list(PREV_KVS, list)),
    })
}

/// KV.Txn.
pub(crate) async fn serve_txn(
    call: &Call,
    request: TxnRequest,
) -> Result<Outgoing<TxnResponse, Selection>, Status> {
    let (response, mut lists) = txn(call, request).await?;
    Ok(match lists.is_empty() {
        true => Outgoing::Whole(response),
        false => Outgoing::InPieces(body(call.codec, response, &mut lists, &mut (0..))),
    })
}

/// Inserts the lists into a response. `numbers` yields the numbers of its operations.
fn body(
    codec: Codec,
    mut response: TxnResponse,
    lists: &mut Lists,
    numbers: &mut std::ops::RangeFrom<usize>,
) -> Body<Selection> {
    let of_op = |op: ResponseOp| {
        let outer = Body::new(codec, &Empty {});
        if let Some(txn) = op.response_txn {
            return outer.with_message((4, "response_txn"), body(codec, txn, lists, numbers));
        }
        let list = numbers.next().and_then(|number| lists.remove(&number));
        match (&op.response_range, &op.response_delete_range) {
            (Some(range), _) => {
                let range = Body::new(codec, range).with_list(KVS, list);
                outer.with_message((1, "response_range"), range)
            }
            (_, Some(delete)) => {
                let delete = Body::new(codec, delete).with_list(PREV_KVS, list);
                outer.with_message((3, "response_delete_range"), delete)
            }
            _ => match (&op.response_put, list) {
                (Some(put), Some(list)) => {
                    let put = Body::new(codec, put).with_item((2, "prev_kv"), list);
                    outer.with_message((2, "response_put"), put)
                }
                _ => Body::new(codec, &op),
            },
        }
    };
    let ops = std::mem::take(&mut response.responses).into_iter().map(of_op).collect();
    Body::new(codec, &response).with_messages((3, "responses"), ops)
}

async fn txn(call: &Call, request: TxnRequest) -> Result<(TxnResponse, Lists), Status> {
    let configured = call.shared().api.settings.txn_ops.unwrap_or(usize::MAX);
    check_lists(&request, call.view().max_txn_ops.min(configured))?;
    let list_bytes = list_bytes(&request);
    let mut held = call.hold(list_bytes);
    call.admit(list_bytes)?;
    let is_compacted = call.view().floor > Some(FIRST_REVISION);
    let translation = Translation { is_compacted };
    let result = match call
        .commit(translation.txn(&request)?, is_serializable(call, &request))
        .await
    {
        Err(status) if status == Status::FUTURE_REVISION && translation.has_negative(&request) => {
            let taken = Box::pin(call.commit(only_compares(&request)?, false)).await?;
            return Err(translation.bad_revision(&request, &taken, taken.seq).unwrap_or(status));
        }
        result => result?,
    };
    held.add(result_bytes(&result));
    let executed = match has_more(&result) {
        true => Some(Box::new((translation.txn(&request)?, summary(&result)))),
        false => None,
    };
    let mut results = Results {
        call,
        translation,
        executed,
        seq: result.seq,
        changed: 0,
        changes: changes(&result),
        ops: 0,
        reads: 0,
        lists: Lists::new(),
        held,
    };
    let response = results.of_txn(&request, result).await?;
    let header = match results.changes {
        0 => call.header(results.seq),
        _ => change_header(call, results.seq),
    };
    Ok((TxnResponse { header, ..response }, results.lists))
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

/// Whether a read has left out entries.
fn has_more(result: &TxnResult) -> bool {
    result.ops.iter().any(|op| match op {
        OpResult::Read { more, .. } => *more,
        OpResult::Txn(result) => has_more(result),
        OpResult::Put | OpResult::Deleted { .. } => false,
    })
}

fn summary(result: &TxnResult) -> TxnSummary {
    let mut all = TxnSummary { succeeded: vec![result.succeeded], deleted: Vec::new() };
    for op in &result.ops {
        match op {
            OpResult::Deleted { count } => all.deleted.push(*count),
            OpResult::Txn(result) => {
                let nested = summary(result);
                all.succeeded.extend(nested.succeeded);
                all.deleted.extend(nested.deleted);
            }
            OpResult::Put | OpResult::Read { .. } => {}
        }
    }
    all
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

/// Translates a request into a transaction of the node.
#[derive(Clone, Copy)]
struct Translation {
    /// Whether the history has ever been compacted.
    is_compacted: bool,
}

impl Translation {
    /// Within a transaction, etcd compares a negative revision with the compacted one, which is -1
    /// at first.
    const fn is_too_old(self, range: &RangeRequest) -> bool {
        range.revision < if self.is_compacted { 0 } else { -1 }
    }

    fn has_negative(self, request: &TxnRequest) -> bool {
        let ops = request.success.iter().chain(&request.failure);
        ops.filter_map(|op| op.request_range.as_ref()).any(|range| self.is_too_old(range))
            || nested(request).any(|txn| self.has_negative(txn))
    }

    /// The error of the first range in the taken branches whose revision is negative or in the
    /// future. `taken` is the result of [`only_compares`].
    fn bad_revision(
        self,
        request: &TxnRequest,
        taken: &TxnResult,
        last: SequenceNumber,
    ) -> Option<Status> {
        let ops = if taken.succeeded { &request.success } else { &request.failure };
        let mut results = taken.ops.iter();
        ops.iter().find_map(|op| match (&op.request_range, &op.request_txn) {
            (Some(range), _) if self.is_too_old(range) => Some(Status::COMPACTED),
            (Some(range), _) if range.revision > last.0 as i64 => Some(Status::FUTURE_REVISION),
            (_, Some(txn)) if let Some(OpResult::Txn(taken)) = results.next() => {
                self.bad_revision(txn, taken, last)
            }
            _ => None,
        })
    }

    /// The read of a range, and whether its range is empty. The node has no negative revisions, so
    /// a revision that it never reaches makes it refuse the branch.
    fn read(self, range: &RangeRequest) -> Result<(Option<Read>, bool), Status> {
        let snapshot = match self.is_too_old(range) {
            true => SequenceNumber::MAX,
            false => SequenceNumber(range.revision.max(0) as u64),
        };
        Ok(match Read::of(range)? {
            Some(read) => (Some(Read { snapshot, ..read }), false),
            None => (Read::of_empty(range, snapshot), true),
        })
    }

    fn txn(self, request: &TxnRequest) -> Result<Txn, Status> {
        let mut txn = Txn {
            compares: Vec::with_capacity(request.compare.len()),
            then_ops: Vec::with_capacity(request.success.len()),
            else_ops: Vec::with_capacity(request.failure.len()),
        };
        for compare in &request.compare {
            txn.compares.extend(translate_compare(compare)?);
        }
        for (ops, list) in
            [(&request.success, &mut txn.then_ops), (&request.failure, &mut txn.else_ops)]
        {
            ops.iter().try_for_each(|op| self.op(op, list))?;
        }
        Ok(txn)
    }

    fn op(self, op: &RequestOp, ops: &mut Vec<TxnOp>) -> Result<(), Status> {
        match op {
            RequestOp { request_range: Some(range), .. } => {
                ops.extend(self.read(range)?.0.map(Read::op))
            }
            RequestOp { request_put: Some(put), .. } => translate_put(put, ops)?,
            RequestOp { request_delete_range: Some(delete), .. } => {
                let previous = previous(delete.prev_kv, &delete.key, &delete.range_end)?;
                ops.extend(previous.map(Read::op));
                ops.extend(keys(&delete.key, &delete.range_end)?.map(|keys| match keys {
                    (key, None) => TxnOp::Delete { key },
                    (start, Some(end)) => TxnOp::DeleteEach { start, end },
                }));
            }
            RequestOp { request_txn: Some(txn), .. } => ops.push(TxnOp::Txn(self.txn(txn)?)),
            _ => return Err(Status::KEY_NOT_FOUND),
        }
        Ok(())
    }
}

/// A transaction that only finds out which branches a request takes.
fn only_compares(request: &TxnRequest) -> Result<Txn, Status> {
    let branch = |ops: &[RequestOp]| -> Result<Vec<TxnOp>, Status> {
        let nested = ops.iter().filter_map(|op| op.request_txn.as_ref());
        nested.map(|txn| only_compares(txn).map(TxnOp::Txn)).collect()
    };
    let compares = request.compare.iter().filter_map(|one| translate_compare(one).transpose());
    Ok(Txn {
        compares: compares.collect::<Result<_, _>>()?,
        then_ops: branch(&request.success)?,
        else_ops: branch(&request.failure)?,
    })
}

/// Returns `None` if the compare always holds.
fn translate_compare(compare: &messages::Compare) -> Result<Option<Compare>, Status> {
    use CompareIs::{Equal, Greater, Less, NotEqual};
    const VALUE: i32 = 3;
    let keys = keys(&compare.key, &compare.range_end)?;
    // No key has the greatest version. These compares still need the right to read the keys.
    let constant = |holds| (CompareTarget::Version(u64::MAX), if holds { Less } else { Equal });
    let is = [Equal, Greater, Less, NotEqual].get(compare.result as usize).copied();
    let of_number = |is, number: i64, target: fn(u64) -> CompareTarget| match number {
        // No version or revision is negative.
        ..0 => constant(matches!(is, Greater | NotEqual)),
        _ => (target(number as u64), is),
    };
    let (target, is) = match (is, compare.target) {
        // In etcd, an unknown operator holds unless a value is missing.
        (None, VALUE) => (CompareTarget::Version(0), Greater),
        (None, _) => constant(true),
        (Some(is), 0) => of_number(is, compare.version, CompareTarget::Version),
        (Some(is), 1) => {
            of_number(is, compare.create_revision, |n| CompareTarget::Created(SequenceNumber(n)))
        }
        (Some(is), 2) => {
            of_number(is, compare.mod_revision, |n| CompareTarget::Modified(SequenceNumber(n)))
        }
        (Some(is), VALUE) => (CompareTarget::Value(compare.value.to_vec()), is),
        // An empty range has lease 0, and lease ids have a sign.
        (Some(is), 4) if keys.is_none() => of_number(is, compare.lease, CompareTarget::Version),
        (Some(is), 4) => (CompareTarget::Lease(LeaseId(compare.lease as u64)), is),
        // An unknown target counts as equal.
        (Some(is), _) => constant(is == Equal),
    };
    if let Some((start, end)) = keys {
        return Ok(Some(Compare { start, end, target, is }));
    }
    let holds = Compare { start: Vec::new(), end: None, target, is }.holds(None);
    let (target, is) = constant(false);
    Ok((!holds).then(|| Compare { start: compare.key.to_vec(), end: None, target, is }))
}

/// The read of the entries that a change replaces, if the client has set `prev_kv`.
fn previous(prev_kv: bool, key: &[u8], range_end: &[u8]) -> Result<Option<Read>, Status> {
    let keys = if prev_kv { keys(key, range_end)? } else { None };
    Ok(keys.map(|keys| Read::all(keys, SequenceNumber::ZERO)))
}

fn translate_put(put: &PutRequest, ops: &mut Vec<TxnOp>) -> Result<(), Status> {
    ops.extend(previous(put.prev_kv, &put.key, &[])?.map(Read::op));
    let key = put.key.to_vec();
    let value = &put.value[..];
    let lease = LeaseId(put.lease as u64);
    ops.push(match (put.ignore_value, put.ignore_lease) {
        _ if key.is_empty() => return Err(Status::EMPTY_KEY),
        (true, _) if !value.is_empty() => return Err(Status::VALUE_PROVIDED),
        (_, true) if put.lease != 0 => return Err(Status::LEASE_PROVIDED),
        (false, false) => TxnOp::Put { key, value: value.to_vec(), lease },
        (keeps_value, keeps_lease) => TxnOp::Update {
            key,
            value: (!keeps_value).then(|| value.to_vec()),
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
    translation: Translation,
    /// The node's transaction and its outcome, if a read may need further pages.
    executed: Option<Box<(Txn, TxnSummary)>>,
    /// The client's operations and the node's reads so far.
    ops: usize,
    reads: usize,
    lists: Lists,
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
        let mut responses = Vec::with_capacity(results.len());
        for op in if result.succeeded { &request.success } else { &request.failure } {
            responses.push(self.of_op(op, &mut results).await?);
        }
        Ok(TxnResponse {
            header: Some(ResponseHeader::default()),
            succeeded: result.succeeded,
            responses,
        })
    }

    /// Consumes the results of the operations into which [`Translation::op`] has translated `op`.
    async fn of_op(
        &mut self,
        op: &RequestOp,
        results: &mut std::vec::IntoIter<OpResult>,
    ) -> Result<ResponseOp, Status> {
        let mut response = ResponseOp::default();
        if let Some(request) = &op.request_range {
            let (read, is_empty) = self.translation.read(request)?;
            let found = self.found(request, read, results).await?;
            let found = if is_empty { RangeResponse::default() } else { found };
            response.response_range = Some(RangeResponse { header: self.header(), ..found });
        } else if let Some(put) = &op.request_put {
            let prev_kv = match previous(put.prev_kv, &put.key, &[])? {
                None => None,
                read => self.found(&RangeRequest::default(), read, results).await?.kvs.pop(),
            };
            results.next();
            self.changed += 1;
            response.response_put = Some(PutResponse { header: self.header(), prev_kv });
        } else if let Some(delete) = &op.request_delete_range {
            let read = previous(delete.prev_kv, &delete.key, &delete.range_end)?;
            let prev_kvs = self.found(&RangeRequest::default(), read, results).await?.kvs;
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
        self.ops += usize::from(response.response_txn.is_none());
        Ok(response)
    }

    /// Consumes the result of a read, and completes it. A long list is added to `lists` instead.
    async fn found(
        &mut self,
        request: &RangeRequest,
        read: Option<Read>,
        results: &mut std::vec::IntoIter<OpResult>,
    ) -> Result<RangeResponse, Status> {
        let Some(read) = read else { return Ok(RangeResponse::default()) };
        let found = RangePage::of(results.next())?;
        self.reads += 1;
        if !read.lacks(&found) {
            return Ok(range::response(request, found));
        }
        let parts = self.parts(&read).ok_or_else(unexpected)?;
        self.held.add(parts.iter().map(Read::memory_bytes).sum());
        self.held.release(memory_bytes(&found.entries));
        let selection = Selection::new(request, parts, found, self.changes > 0);
        match Box::pin(selection.complete(self.call, &mut self.held)).await {
            Ok((response, list)) => {
                self.lists.extend(list.map(|list| (self.ops, list)));
                Ok(response)
            }
            Err(status) if self.changes == 0 => Err(status),
            Err(Status { message, .. }) => Err(Status::own(
                Code::Internal,
                format!("the transaction was applied, but its result cannot be read: {message}"),
            )),
        }
    }

    /// The last read, divided into parts that show the state before or after the transaction.
    fn parts(&self, read: &Read) -> Option<Vec<Read>> {
        let (txn, summary) = self.executed.as_deref()?;
        let before = if self.changes > 0 { self.seq.prev() } else { self.seq };
        let of_part = |ReadPart { start, end, after }| {
            let snapshot = match read.snapshot {
                SequenceNumber::ZERO if after => self.seq,
                SequenceNumber::ZERO => before,
                snapshot => snapshot,
            };
            let end = match end {
                // A bound may not name the reserved keys, and a read passes over them.
                Some(end) if end == RESERVED_KEY_PREFIX => RESERVED_KEY_END.to_vec(),
                end => end.and_then(|end| bound(&end)).unwrap_or_default(),
            };
            let start = bound(&start).filter(|start| end.is_empty() || *start < end)?;
            let keys = if read.keys.1.is_none() { read.keys.clone() } else { (start, Some(end)) };
            Some(Read { keys_only: read.keys_only, ..Read::all(keys, snapshot) })
        };
        let parts = txn.executed_ops(summary)?.read(self.reads - 1)?.parts;
        Some(parts.into_iter().filter_map(of_part).collect())
    }
}

/// Raises the history floor.
pub(crate) async fn compact(
    call: &Call,
    request: CompactionRequest,
) -> Result<HeaderResponse, Status> {
    let revision = SequenceNumber(request.revision.max(0) as u64);
    // After a linearizable read, this node knows the floor and the last revision.
    let last = call.last_seq(false).await?;
    if revision > last {
        return Err(Status::FUTURE_REVISION);
    }
    let is_compacted = || call.view().floor.map(|floor| revision <= floor);
    match is_compacted() {
        _ if request.revision < 0 => return Err(Status::COMPACTED),
        // The history of a new cluster begins at this floor, but no client has compacted it.
        Some(true) if call.view().floor == Some(FIRST_REVISION) => {}
        // Without a history, no older revision is kept.
        None => {}
        Some(true) => return Err(Status::COMPACTED),
        Some(false) => {
            let trim = Ask::Admin(AdminRequest::TrimHistory(revision));
            match call.ask(trim).await {
                Err(_) if is_compacted() == Some(true) => return Err(Status::COMPACTED),
                result => drop(result?),
            }
        }
    }
    Ok(HeaderResponse { header: call.last_header() })
}
