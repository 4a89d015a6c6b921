//! The services Lock and Election. Both are a queue of keys, as in the package `concurrency` of etcd's Go client and in `beachctl lock`.
//!
//! ```text
//!  put NAME/LEASE ─▶ read the newest key that is older ─┬─ none ─▶ the caller holds the lock, or leads
//!                      ▲                                └─ watch this key ─┐
//!                      └───────────────────────────────────────────────────┘
//! ```
//!
//! Invariants:
//! - A call succeeds only if one linearizable read has shown its key as the oldest one.
//! - A call that ends while it waits tries to delete its key. If this fails, the key ends with its lease.

use crate::call::{Ask, Call, unexpected};
use crate::messages::{
    CampaignResponse, DeleteRangeRequest, HeaderResponse, KeyValue, LeaderKey, LeaderResponse,
    LeaseGrantRequest, LockResponse, ProclaimRequest, QueueRequest, RangeRequest, ResponseHeader,
    UnlockRequest,
};
use crate::range::{self, BY_CREATE, DESCEND, Found, NO_ORDER, Read};
use crate::watch::WAIT_MS;
use crate::{Code, Status, kv, lease};
use beachdb_base::batch::{WriteBatch, prefix_end};
use beachdb_base::txn::{Compare, CompareIs, CompareTarget, Txn, TxnOp};
use beachdb_base::{LeaseId, SequenceNumber};
use beachdb_proto::Response;
use bytes::Bytes;
use std::borrow::Cow;
use std::rc::Rc;

/// The time to live of the lease that a call without one gets.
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

/// A read of a queue in the order of arrival.
fn by_arrival(name: &[u8], sort_order: i32, limit: i64) -> RangeRequest {
    let (key, end) = bounds(name);
    RangeRequest {
        key: key.into(),
        range_end: end.into(),
        sort_target: BY_CREATE,
        sort_order,
        limit,
        ..RangeRequest::default()
    }
}

/// The operation `then` if the key was created at this revision; 0: if it does not exist.
fn if_created(key: &[u8], revision: i64, then: TxnOp) -> Txn {
    let target = CompareTarget::Created(SequenceNumber(revision as u64));
    let compare = Compare { start: key.to_vec(), end: None, target, is: CompareIs::Equal };
    Txn { compares: vec![compare], then_ops: vec![then], ..Txn::default() }
}

fn put(key: &[u8], value: &[u8], lease: i64) -> TxnOp {
    TxnOp::Put { key: key.to_vec(), value: value.to_vec(), lease: LeaseId(lease as u64) }
}

fn removal(place: &LeaderKey) -> Txn {
    if_created(&place.key, place.rev, TxnOp::Delete { key: place.key.to_vec() })
}

fn revision(header: Option<&ResponseHeader>) -> Result<i64, Status> {
    header.map(|header| header.revision).ok_or_else(unexpected)
}

/// Removes the key of a call that ends while it waits.
struct Waiter<'a> {
    call: &'a Call,
    removal: Option<WriteBatch>,
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        self.removal.take().into_iter().for_each(|batch| self.call.commit_detached(batch));
    }
}

/// Waits after an error that may pass, and returns all others.
async fn pause(call: &Call, status: Status) -> Result<(), Status> {
    let passing =
        [Status::NO_LEADER, Status::TIMED_OUT, Status::TOO_MANY_REQUESTS, Status::COMPACTED];
    if !passing.contains(&status) {
        return Err(status);
    }
    call.sleep().await;
    Ok(())
}

/// Waits for the first change of a range after a revision, and returns its revision; `None` if there was none for a while.
async fn next_change(
    call: &Call,
    range: (Vec<u8>, Vec<u8>),
    after: i64,
) -> Result<Option<i64>, Status> {
    let from = SequenceNumber(after as u64).next();
    match call
        .ask(Ask::Watch { from, wait_ms: WAIT_MS, max_bytes: 1, range: Rc::new(range) })
        .await?
    {
        Response::Changes { changes, .. } => {
            Ok(changes.changes.first().map(|change| change.seq.0 as i64))
        }
        _ => Err(unexpected()),
    }
}

/// Adds the caller's key to a queue. A key of an earlier call with the same lease keeps its place, and gets `value` if there is one.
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
        false => Found::of(result.ops.pop())?.entries.first().ok_or_else(unexpected)?.created,
    };
    Ok(LeaderKey { name, key: key.into(), rev: created.0 as i64, lease })
}

/// Returns the header of a read that has shown this key as the oldest one. Otherwise it waits for a change of the key before it.
async fn try_first(call: &Call, place: &LeaderKey) -> Result<Option<ResponseHeader>, Status> {
    let request = RangeRequest {
        max_create_revision: place.rev,
        keys_only: true,
        ..by_arrival(&place.name, DESCEND, 2)
    };
    let found = range::range(call, request).await?;
    let is_own = |kv: &KeyValue| kv.key == place.key && kv.create_revision == place.rev;
    if !found.kvs.iter().any(is_own) {
        return Err(EXPIRED);
    }
    let Some(before) = found.kvs.iter().find(|kv| !is_own(kv)) else { return Ok(found.header) };
    let range =
        (before.key.to_vec(), range::bound(&[&before.key[..], b"\0"].concat()).unwrap_or_default());
    next_change(call, range, revision(found.header.as_ref())?).await?;
    Ok(None)
}

async fn wait_until_first(
    call: &Call,
    place: &LeaderKey,
) -> Result<Option<ResponseHeader>, Status> {
    let mut waiter = Waiter { call, removal: Some(WriteBatch::txn(&removal(place))?) };
    loop {
        match try_first(call, place).await {
            Ok(None) => {}
            Ok(header) => {
                waiter.removal = None;
                return Ok(header);
            }
            Err(status) => pause(call, status).await?,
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
    let deleted =
        kv::delete_range(call, DeleteRangeRequest { key, ..DeleteRangeRequest::default() }).await?;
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
    let result =
        call.commit(if_created(&key, rev, put(&key, &request.value, lease)), false).await?;
    result.succeeded.then(|| HeaderResponse { header: call.header(result.seq) }).ok_or(NOT_LEADER)
}

pub(crate) async fn resign(
    call: &Call,
    request: ProclaimRequest,
) -> Result<HeaderResponse, Status> {
    let result = call.commit(removal(&request.leader.ok_or(NO_LEADER_KEY)?), false).await?;
    Ok(HeaderResponse { header: call.header(result.seq) })
}

/// The oldest key at a revision; 0: now.
async fn leader_at(call: &Call, name: &[u8], revision: i64) -> Result<LeaderResponse, Status> {
    let mut found =
        range::range(call, RangeRequest { revision, ..by_arrival(name, NO_ORDER, 1) }).await?;
    let header =
        if revision == 0 { found.header } else { call.header(SequenceNumber(revision as u64)) };
    Ok(LeaderResponse { header, kv: found.kvs.pop() })
}

pub(crate) async fn leader(call: &Call, request: QueueRequest) -> Result<LeaderResponse, Status> {
    Some(leader_at(call, &request.name, 0).await?)
        .filter(|found| found.kv.is_some())
        .ok_or(NO_LEADER)
}

/// Sends each leader and each of its values. After an error, it continues with the present one.
pub(crate) async fn observe(call: &Call) -> Result<(), Status> {
    let QueueRequest { name, .. } = call.message().await?.unwrap_or_default();
    let _held = call.hold(name.len());
    let (mut at, mut sent) = (0, (0, 0));
    loop {
        call.room().await;
        let step = async {
            let found = leader_at(call, &name, at).await?;
            if let Some(kv) =
                found.kv.as_ref().filter(|kv| (kv.create_revision, kv.mod_revision) != sent)
            {
                sent = (kv.create_revision, kv.mod_revision);
                call.send(&found);
            }
            let after = revision(found.header.as_ref())?;
            drop(found);
            next_change(call, bounds(&name), after).await
        };
        at = match step.await {
            Ok(changed) => changed.unwrap_or(0),
            Err(status) => pause(call, status).await.map(|()| 0)?,
        };
    }
}
