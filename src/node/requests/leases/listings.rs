//! The reads of leases: one lease, perhaps with its keys, and a page of all leases.
//!
//! The keys of a lease are on the disk, and may have up to
//! [`MAX_LEASE_KEY_BYTES`](beachdb_base::limits::MAX_LEASE_KEY_BYTES). A page may examine all
//! leases. So one such read runs at a time, and at most one begins in a turn.

use super::{LeaseQuery, lease_info};
use crate::requests::admission::access;
use crate::requests::context::Context;
use crate::requests::gates::{self, Gate};
use crate::requests::reads::failed;
use crate::requests::reads::size::ReadSize;
use crate::requests::reads::snapshot::Snapshot;
use crate::requests::table::{Slot, Ticket};
use crate::requests::tasks::{self, with};
use beachdb_base::LeaseId;
use beachdb_base::limits::{MAX_REQUEST_LEASES, READ_TURN_BYTES};
use beachdb_env::Lane;
use beachdb_proto::{ErrorCode, LeaseReply, Refusal, Response};
use beachdb_store::txn::TxnFacts;
use std::rc::Rc;

/// Serves a read of leases from what is applied now.
pub(crate) fn read(cx: &mut Context, ticket: &Ticket, query: LeaseQuery) -> Result<(), Refusal> {
    // The reply has no place for the age of a stale state.
    ticket.stale.set(None);
    if let LeaseQuery::One { id, with_keys: false } = query
        && !is_foreign(cx, ticket, id)
    {
        let lease = one_lease(cx, ticket, id)?;
        cx.finish(ticket, Response::Leases(lease));
        return Ok(());
    }

    tasks::serve(cx, Rc::clone(ticket), async move |ticket| {
        gates::enter(Gate::Listings, ticket, |_| ReadSize::Small).await;
        with(|cx| gates::charge(cx, READ_TURN_BYTES));
        Ok(Response::Leases(match query {
            LeaseQuery::After(after) => with(|cx| lease_page(cx, ticket, after)),
            LeaseQuery::One { id, with_keys } => by_its_keys(ticket, id, with_keys).await?,
        }))
    });
    Ok(())
}

/// Reads a lease and its keys. Without `with_keys`, they only decide whether the user may see it.
async fn by_its_keys(ticket: &Slot, id: LeaseId, with_keys: bool) -> Result<LeaseReply, Refusal> {
    let reply = with(|cx| one_lease(cx, ticket, id))?;
    let Snapshot(seq) = with(Snapshot::pin_present);
    let mut facts = TxnFacts::default();
    let leases = loop {
        match with(|cx| facts.keys_of(&[id], &cx.replica.state_at(seq, seq))) {
            Ok(leases) => break leases,
            Err(read) => {
                let found = tasks::job(Lane::Read, read).await;
                facts.add(found.map_err(|fault| with(|cx| failed(cx, ticket, &fault)))?);
            }
        }
    };

    with(|cx| {
        let keys = leases.into_iter().flat_map(|lease| lease.keys);
        let (keys, hidden): (Vec<_>, Vec<_>) =
            keys.partition(|key| access::may_read(cx, ticket.caller(), key));
        // One readable key reveals the TTL. etcd refuses a request for the keys instead of leaving
        // some out.
        let is_allowed = hidden.is_empty()
            || !with_keys && !keys.is_empty()
            || !cx.access.is_per_request(ticket.origin.conn);
        if !is_allowed {
            let message = "the user may not read the keys of the lease";
            return Err(ticket.refusal(ErrorCode::PermissionDenied, message));
        }
        Ok(LeaseReply { keys: if with_keys { keys } else { Vec::new() }, ..reply })
    })
}

/// A page of the leases that the client may see. It may look at all leases.
fn lease_page(cx: &Context, ticket: &Slot, after: LeaseId) -> LeaseReply {
    let user = cx.lease_user(ticket.caller());
    let mut own =
        cx.replica.rows().leases().after(after).filter(|(_, lease)| lease.is_open_to(user));
    let page = own.by_ref().take(MAX_REQUEST_LEASES);
    let leases = page.map(|(id, lease)| lease_info(cx, id, lease)).collect();
    let seq = cx.replica.machine().last_seq();
    LeaseReply { seq, leases, more: own.next().is_some(), ..LeaseReply::default() }
}

/// Whether a client of etcd's API asks for the lease of another user. The user then needs read
/// access to its keys.
fn is_foreign(cx: &Context, ticket: &Slot, id: LeaseId) -> bool {
    let lease = cx.replica.rows().leases().get(id);
    cx.access.is_per_request(ticket.origin.conn)
        && lease.is_some_and(|lease| !lease.is_open_to(cx.lease_user(ticket.caller())))
}

/// The reply about one lease, without its keys. It does not check a [foreign](is_foreign) lease.
fn one_lease(cx: &Context, ticket: &Slot, id: LeaseId) -> Result<LeaseReply, Refusal> {
    let user = if is_foreign(cx, ticket, id) { None } else { cx.lease_user(ticket.caller()) };
    let lease = cx.replica.rows().leases().owned(id, user);
    let lease = lease.map_err(|refusal| ticket.refusal(refusal.code(), refusal.to_string()))?;
    let seq = cx.replica.machine().last_seq();
    let leases = vec![lease_info(cx, id, lease)];
    Ok(LeaseReply { seq, leases, ..LeaseReply::default() })
}
