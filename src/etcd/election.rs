//! The services Lock and Election. Both are a queue of keys, as in the package `concurrency` of
//! etcd's Go client and in `beachctl lock`.
//!
//! ```text
//!  put NAME/LEASE ─▶ read the preceding key ─┬─ none ─▶ the caller holds the lock, or leads
//!                      ▲                     └─ watch this key ─┐
//!                      └────────────────────────────────────────┘
//! ```
//!
//! Invariants:
//! - A call succeeds only if one linearizable read has shown its key as the oldest one.
//! - A call that ends while it waits tries to delete its key. If this fails, the key is deleted
//!   when its lease expires.
//! - Such a call never deletes the oldest key, because another call with the same lease may have
//!   succeeded.

use crate::ask::Ask;
use crate::call::{Call, unexpected};
use crate::codec::Outgoing;
use crate::messages::{
    CampaignResponse, DeleteRangeRequest, HeaderResponse, KeyValue, LeaderKey, LeaderResponse,
    LeaseGrantRequest, LockResponse, ProclaimRequest, QueueRequest, RangeRequest, ResponseHeader,
    UnlockRequest,
};
use crate::range::{self, BY_CREATE, DESCEND, NO_ORDER, RangePage, Read};
use crate::watch::WAIT_MS;
use crate::{Code, Status, kv, lease};
use beachdb_base::batch::prefix_end;
use beachdb_base::txn::{Compare, CompareIs, CompareTarget, Txn, TxnOp};
use beachdb_base::{LeaseId, SequenceNumber};
use beachdb_proto::Response;
use bytes::Bytes;
use std::borrow::Cow;
use std::rc::Rc;

/// The TTL of the lease that is granted if the request has none.
const DEFAULT_TTL_S: i64 = 60;

const fn error(message: &'static str) -> Status {
    Status { code: Code::Unknown, message: Cow::Borrowed(message) }
}

const NO_LEADER_KEY: Status = error("\"leader\" field must be provided");
const NOT_LEADER: Status = error("election: not leader");
const NO_LEADER: Status = error("election: no leader");
const EXPIRED: Status = error("mutex: session is expired");

/// The first key of a queue, and the first key after it.
fn bounds(name: &[u8]) -> (Vec<u8>, Vec<u8>) {
    let prefix = [name, b"/"].concat();
    let end = prefix_end(&prefix).expect("a slash is not the last byte");
    (prefix, end)
}

/// A read of the keys of a queue, in the order of their creation.
fn by_arrival(name: &[u8], sort_order: i32, limit: i64) -> RangeRequest {
    let (key, end) = bounds(name);
    RangeRequest {
        key: key.into(),
        range_end: end.into(),
        sort_target: BY_CREATE,
        sort_order,
        limit,
        keys_only: true,
        ..RangeRequest::default()
    }
}

/// A transaction that runs `then` if the key was created at `revision`. Revision 0 means that the
/// key does not exist.
fn if_created(key: &[u8], revision: i64, then: TxnOp) -> Txn {
    let target = CompareTarget::Created(SequenceNumber(revision as u64));
    let compare = Compare { start: key.to_vec(), end: None, target, is: CompareIs::Equal };
    Txn { compares: vec![compare], then_ops: vec![then], ..Txn::default() }
}

fn put(key: &[u8], value: &[u8], lease: i64) -> TxnOp {
    TxnOp::Put { key: key.to_vec(), value: value.to_vec(), lease: LeaseId(lease as u64) }
}

/// Deletes the key of a waiter, unless it has become the oldest one.
fn withdrawal(place: &LeaderKey) -> Txn {
    let (start, end) = bounds(&place.name);
    let target = CompareTarget::Created(SequenceNumber(place.rev as u64).prev());
    let is_oldest = Compare { start, end: Some(end), target, is: CompareIs::Greater };
    let delete = TxnOp::Delete { key: place.key.to_vec() };
    let unless_oldest = Txn { compares: vec![is_oldest], else_ops: vec![delete], ..Txn::default() };
    if_created(&place.key, place.rev, TxnOp::Txn(unless_oldest))
}

/// The range that has only this key.
fn only(key: &[u8]) -> (Vec<u8>, Vec<u8>) {
    (key.to_vec(), range::bound(&[key, b"\0"].concat()).unwrap_or_default())
}

fn revision(header: Option<&ResponseHeader>) -> Result<i64, Status> {
    header.map(|header| header.revision).ok_or_else(unexpected)
}

/// Sleeps after a temporary error. Returns any other error.
async fn pause(call: &Call, status: Status) -> Result<(), Status> {
    let temporary =
        [Status::NO_LEADER, Status::TIMED_OUT, Status::TOO_MANY_REQUESTS, Status::COMPACTED];
    if !temporary.contains(&status) {
        return Err(status);
    }
    call.sleep().await;
    Ok(())
}

/// Waits for the first change in `range` after the revision `after`, and returns its revision.
async fn next_change(call: &Call, range: (Vec<u8>, Vec<u8>), after: i64) -> Result<i64, Status> {
    let range = Rc::new(range);
    let mut from = SequenceNumber(after as u64).next();
    let _held = call.hold(range.0.len() + range.1.len());
    loop {
        let wait_ms = WAIT_MS.min(crate::timeout::remaining_ms(call)?);
        match call.ask(Ask::first_change(Rc::clone(&range), from, wait_ms)).await {
            Ok(Response::Changes { changes, .. }) => match changes.changes.first() {
                Some(change) => return Ok(change.seq.0 as i64),
                None => from = from.max(changes.through.next()),
            },
            Ok(_) => return Err(unexpected()),
            Err(status) if status == Status::COMPACTED => return Err(status),
            Err(status) => pause(call, status).await?,
        }
    }
}

/// Adds the caller's key to a queue. A key of an earlier call with the same lease keeps its place,
/// and gets `value` if there is one.
async fn enqueue(
    call: &Call,
    name: Bytes,
    lease: i64,
    value: Option<&[u8]>,
) -> Result<LeaderKey, Status> {
    let lease = match lease {
        0 => lease::grant(call, LeaseGrantRequest { ttl: DEFAULT_TTL_S, id: 0 }).await?.id,
        lease => lease,
    };
    let key = [&name[..], format!("/{lease:x}").as_bytes()].concat();
    let mut txn = if_created(&key, 0, put(&key, value.unwrap_or_default(), lease));
    txn.else_ops.extend(value.map(|value| put(&key, value, lease)));
    txn.else_ops.push(
        Read { keys_only: true, ..Read::all((key.clone(), None), SequenceNumber::ZERO) }.op(),
    );
    let mut result = call.commit(txn, false).await?;
    let created = match result.succeeded {
        true => result.seq,
        false => RangePage::of(result.ops.pop())?.entries.first().ok_or_else(unexpected)?.created,
    };
    Ok(LeaderKey { name, key: key.into(), rev: created.0 as i64, lease })
}

/// The key before this one, if there is any, and the revision of the read.
async fn predecessor(call: &Call, place: &LeaderKey) -> Result<(Option<Vec<u8>>, i64), Status> {
    let found = range::range(
        call,
        RangeRequest { max_create_revision: place.rev, ..by_arrival(&place.name, DESCEND, 2) },
    )
    .await?;
    let is_own = |kv: &KeyValue| kv.key == place.key && kv.create_revision == place.rev;
    if !found.kvs.iter().any(is_own) {
        return Err(EXPIRED);
    }
    let before = found.kvs.iter().find(|kv| !is_own(kv)).map(|kv| kv.key.to_vec());
    Ok((before, revision(found.header.as_ref())?))
}

/// Returns the header of the read that has shown this key as the oldest one.
async fn wait_until_first(
    call: &Call,
    place: &LeaderKey,
) -> Result<Option<ResponseHeader>, Status> {
    let undo = call.undo_with(withdrawal(place))?;
    loop {
        let waited = match predecessor(call, place).await {
            Ok((Some(key), revision)) if !beachdb_base::planted!(LockSkipsQueue) => {
                next_change(call, only(&key), revision).await
            }
            Ok((_, revision)) => {
                undo.dismiss();
                return Ok(call.header(SequenceNumber(revision as u64)));
            }
            Err(status) => Err(status),
        };
        if let Err(status) = waited {
            pause(call, status).await?;
        }
    }
}

pub(crate) async fn lock(call: &Call, request: QueueRequest) -> Result<LockResponse, Status> {
    let place = enqueue(call, request.name, request.lease, None).await?;
    Ok(LockResponse { header: wait_until_first(call, &place).await?, key: place.key })
}

pub(crate) async fn unlock(
    call: &Call,
    UnlockRequest { key }: UnlockRequest,
) -> Result<HeaderResponse, Status> {
    let request = DeleteRangeRequest { key, ..DeleteRangeRequest::default() };
    let Outgoing::Whole(deleted) = kv::serve_delete_range(call, request).await? else {
        return Err(unexpected());
    };
    Ok(HeaderResponse { header: deleted.header })
}

pub(crate) async fn campaign(
    call: &Call,
    request: QueueRequest,
) -> Result<CampaignResponse, Status> {
    let place = enqueue(call, request.name, request.lease, Some(&request.value)).await?;
    Ok(CampaignResponse { header: wait_until_first(call, &place).await?, leader: Some(place) })
}

pub(crate) async fn proclaim(
    call: &Call,
    request: ProclaimRequest,
) -> Result<HeaderResponse, Status> {
    let LeaderKey { key, rev, lease, .. } = request.leader.ok_or(NO_LEADER_KEY)?;
    // Without a lease, the key would outlive its owner.
    let lease = (lease != 0).then_some(LeaseId(lease as u64));
    let update = TxnOp::Update { key: key.to_vec(), value: Some(request.value.to_vec()), lease };
    let result = call.commit(if_created(&key, rev, update), false).await?;
    result.succeeded.then(|| HeaderResponse { header: call.header(result.seq) }).ok_or(NOT_LEADER)
}

pub(crate) async fn resign(
    call: &Call,
    request: ProclaimRequest,
) -> Result<HeaderResponse, Status> {
    let LeaderKey { key, rev, .. } = request.leader.ok_or(NO_LEADER_KEY)?;
    let result =
        call.commit(if_created(&key, rev, TxnOp::Delete { key: key.to_vec() }), false).await?;
    Ok(HeaderResponse { header: call.header(result.seq) })
}

/// The oldest key at the revision `at`, or at the current revision if `at` is 0.
async fn leader_at(call: &Call, name: &[u8], at: i64) -> Result<LeaderResponse, Status> {
    let (key, at) = {
        let found =
            range::range(call, RangeRequest { revision: at, ..by_arrival(name, NO_ORDER, 1) })
                .await?;
        (
            found.kvs.first().map(|kv| kv.key.clone()),
            if at == 0 { revision(found.header.as_ref())? } else { at },
        )
    };
    let header = call.header(SequenceNumber(at as u64));
    let Some(key) = key else { return Ok(LeaderResponse { header, kv: None }) };
    let value = RangeRequest { key, revision: at, serializable: true, ..RangeRequest::default() };
    Ok(LeaderResponse { header, kv: range::range(call, value).await?.kvs.pop() })
}

pub(crate) async fn leader(call: &Call, request: QueueRequest) -> Result<LeaderResponse, Status> {
    Some(leader_at(call, &request.name, 0).await?)
        .filter(|found| found.kv.is_some())
        .ok_or(NO_LEADER)
}

/// Sends every new leader and every new value. After a temporary error, it skips to the current
/// leader.
pub(crate) async fn observe(call: &Call) -> Result<(), Status> {
    // The name is copied, because a slice would keep the whole message in memory.
    let name = call.message::<QueueRequest>().await?.unwrap_or_default().name.to_vec();
    let _held = call.hold(name.len());
    let mut at = 0;
    let mut sent = (0, 0);
    loop {
        call.writable().await;
        let step = async {
            let found = leader_at(call, &name, at).await?;
            if let Some(kv) =
                found.kv.as_ref().filter(|kv| (kv.create_revision, kv.mod_revision) != sent)
            {
                sent = (kv.create_revision, kv.mod_revision);
                call.send(&found);
            }
            let after = revision(found.header.as_ref())?;
            let range = found.kv.map_or_else(|| bounds(&name), |kv| only(&kv.key));
            next_change(call, range, after).await
        };
        at = match step.await {
            Ok(changed) => changed,
            Err(status) => pause(call, status).await.map(|()| 0)?,
        };
    }
}
