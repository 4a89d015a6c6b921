//! The service Lease. etcd counts in seconds, and its ids are signed.

use crate::ask::Ask;
use crate::call::{Call, unexpected};
use crate::messages::{
    self, Empty, HeaderResponse, LeaseGrantRequest, LeaseLeasesResponse, LeaseResponse,
    LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
};
use crate::{Status, outage};
use beachdb_base::LeaseId;
use beachdb_base::limits::{MAX_LEASE_TTL_MS, MAX_REQUEST_LEASES};
use beachdb_proto::{LeaseInfo, LeaseReply, LeaseRequest, Response};

async fn leases(call: &Call, ask: Ask) -> Result<LeaseReply, Status> {
    match call.ask(ask).await? {
        Response::Leases(reply) => Ok(reply),
        _ => Err(unexpected()),
    }
}

/// Rounds down, so that no client overestimates its lease.
const fn seconds(ms: u64) -> i64 {
    (ms / 1_000) as i64
}

fn response(call: &Call, reply: &LeaseReply, lease: &LeaseInfo) -> LeaseResponse {
    LeaseResponse {
        header: call.header(reply.seq),
        id: lease.id.0 as i64,
        ttl: seconds(lease.ttl_ms),
    }
}

pub(crate) async fn grant(
    call: &Call,
    request: LeaseGrantRequest,
) -> Result<LeaseResponse, Status> {
    if request.ttl > seconds(MAX_LEASE_TTL_MS) {
        return Err(Status::TTL_TOO_LARGE);
    }
    let id = LeaseId(request.id as u64);
    let ttl_ms = request.ttl.max(0) as u64 * 1_000;
    let reply = leases(call, Ask::Lease(LeaseRequest::Grant { id, ttl_ms })).await?;
    Ok(response(call, &reply, reply.leases.first().ok_or_else(unexpected)?))
}

pub(crate) async fn revoke(
    call: &Call,
    request: messages::LeaseId,
) -> Result<HeaderResponse, Status> {
    match call.ask(Ask::Lease(LeaseRequest::Revoke(LeaseId(request.id as u64)))).await? {
        Response::Written { last_seq, .. } => Ok(HeaderResponse { header: call.header(last_seq) }),
        _ => Err(unexpected()),
    }
}

/// The requests that have arrived together are renewed together, and answered in order.
pub(crate) async fn keep_alive(call: &Call) -> Result<(), Status> {
    while let Some(first) = call.message::<messages::LeaseId>().await? {
        let mut ids = vec![first.id.to_be_bytes()];
        while ids.len() < MAX_REQUEST_LEASES
            && let Some(next) = call.try_message::<messages::LeaseId>()?
        {
            ids.push(next.id.to_be_bytes());
        }
        let reply = leases(call, Ask::Renew(ids)).await?;
        reply.leases.iter().for_each(|lease| call.send(&response(call, &reply, lease)));
        call.writable().await;
    }
    Ok(())
}

pub(crate) async fn time_to_live(
    call: &Call,
    request: LeaseTimeToLiveRequest,
) -> Result<LeaseTimeToLiveResponse, Status> {
    let LeaseTimeToLiveRequest { id, keys: with_keys } = request;
    match leases(call, Ask::Lease(LeaseRequest::Get { id: LeaseId(id as u64), with_keys })).await {
        Ok(LeaseReply { seq, leases, keys, .. }) => {
            let lease = leases.first().ok_or_else(unexpected)?;
            // Some time has always passed since the grant, and clients expect to see it.
            let ttl = seconds(lease.remaining_ms.saturating_sub(1));
            Ok(LeaseTimeToLiveResponse {
                header: call.header(seq),
                id,
                ttl,
                granted_ttl: seconds(lease.ttl_ms),
                keys,
            })
        }
        Err(status) if status == Status::LEASE_NOT_FOUND => Ok(LeaseTimeToLiveResponse {
            header: call.last_header(),
            id,
            ttl: -1,
            ..LeaseTimeToLiveResponse::default()
        }),
        Err(status) => Err(status),
    }
}

pub(crate) async fn list(call: &Call, _: Empty) -> Result<LeaseLeasesResponse, Status> {
    outage::try_to_catch_up(call).await;
    let LeaseReply { seq, mut leases, .. } = all(call).await?;
    leases.sort_by_key(|lease| lease.remaining_ms);
    let leases = leases.iter().map(|lease| messages::LeaseId { id: lease.id.0 as i64 }).collect();
    Ok(LeaseLeasesResponse { header: call.header(seq), leases })
}

/// All leases that the user may see.
pub(crate) async fn all(call: &Call) -> Result<LeaseReply, Status> {
    let mut all = Vec::<LeaseInfo>::new();
    let mut held = call.hold(0);
    loop {
        let after = all.last().map_or(LeaseId::ZERO, |last| last.id);
        let page = leases(call, Ask::Lease(LeaseRequest::List { after })).await?;
        held.add(page.bytes());
        all.extend(&page.leases);
        if !page.more {
            return Ok(LeaseReply { leases: all, ..page });
        }
    }
}
