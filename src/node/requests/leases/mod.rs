//! Admits the requests about leases, and checks their owners.
//!
//! ```text
//!  LEASE_GRANT, LEASE_REVOKE ──▶ a write like any other
//!  LEASE_RENEW ────────────────▶ a round ─▶ the leader's next entry ─▶ reply   (renewals)
//!  LEASE_GET, LEASE_LIST ──────▶ a read like any other; long ones take turns   (listings)
//! ```
//!
//! A lease belongs to the user who was granted it. Only this user and admins may attach keys to it,
//! renew it, revoke it, and see it. So another user cannot delete its keys through it, or keep them
//! alive. In etcd's API, a user who may read one of its keys also sees its TTL. For a lease without
//! an owner, the apply step [checks the keys](beachdb_store::lease::rights).

use crate::NodeConfig;
use crate::requests::Slot;
use crate::requests::admission::access::Caller;
use crate::requests::context::Context;
use beachdb_base::LeaseId;
use beachdb_base::batch::WriteBatch;
use beachdb_base::hash::key_hash;
use beachdb_base::lease::{self, ID_BASES, LeaseChange};
use beachdb_base::txn::Txn;
use beachdb_proto::{Effect, ErrorCode, LeaseInfo, Refusal};
use beachdb_store::lease::{Lease, LeaseRefusal};

pub mod listings;
pub mod renewals;

/// A read of leases.
#[derive(Clone, Copy, Debug)]
pub(crate) enum LeaseQuery {
    One { id: LeaseId, with_keys: bool },
    After(LeaseId),
}

/// The entry that grants a lease. With the id 0, the apply step chooses one.
pub(crate) fn grant(
    cx: &Context,
    who: Caller,
    id: LeaseId,
    ttl_ms: u64,
) -> Result<WriteBatch, Refusal> {
    // A user could take the id of a lease that has just ended, and with it the keys that its owner
    // still attaches.
    if id != LeaseId::ZERO && cx.lease_user(who).is_some() {
        let message = "only admins may choose the id of a lease; let the server choose it";
        return Err(Refusal::new(ErrorCode::PermissionDenied, Effect::NotApplied, message));
    }

    let ttl_ms = ttl_ms.max(shortest_ttl_ms(cx.replica.config()));
    let owner = cx.user_of(who).map(|user| user.name.clone());
    Ok(match id {
        LeaseId::ZERO => lease::grant_with_base(id_base(cx), ttl_ms, owner.as_deref()),
        _ => WriteBatch::lease(&LeaseChange::Grant { id, ttl_ms, owner }),
    })
}

/// The entry that revokes a lease.
pub(crate) fn revoke(cx: &Context, who: Caller, id: LeaseId) -> WriteBatch {
    WriteBatch::lease(&LeaseChange::Revoke { id, user: cx.lease_user(who).map(str::to_owned) })
}

/// The base of the ids that this cluster chooses. It follows from the cluster's random uid, so a
/// restored or recovered cluster and each region have their own.
fn id_base(cx: &Context) -> u64 {
    let random = key_hash(&cx.replica.cluster_uid().0.to_be_bytes());
    ID_BASES.start() + random % (ID_BASES.end() - ID_BASES.start())
}

/// Refuses a request that names the lease of another user. A lease that this node does not know
/// passes: apply judges whether it exists.
pub(crate) fn check_owners(cx: &Context, ticket: &Slot, ids: &[LeaseId]) -> Result<(), Refusal> {
    let Some(user) = cx.lease_user(ticket.caller()) else { return Ok(()) };
    let leases = cx.replica.rows().leases();
    let is_foreign =
        |id: &&LeaseId| leases.get(**id).is_some_and(|lease| !lease.is_open_to(Some(user)));
    ids.iter().find(is_foreign).map_or(Ok(()), |id| {
        let refusal = LeaseRefusal::NotOwner(*id);
        Err(Refusal::new(refusal.code(), Effect::refused(ticket.opcode), refusal.to_string()))
    })
}

/// The user whom the entry of a transaction names, because one of its leases may have no owner.
pub(crate) fn user_to_check<'a>(cx: &'a Context, ticket: &Slot, txn: &Txn) -> Option<&'a str> {
    let user = cx.lease_user(ticket.caller())?;
    let leases = cx.replica.rows().leases();
    let may_lack_owner = |id: &LeaseId| leases.get(*id).is_none_or(|lease| lease.owner.is_none());
    let is_needed = txn.uses_leases() && txn.leases().iter().any(may_lack_owner);
    is_needed.then_some(user)
}

/// One and a half election timeouts, rounded up to seconds, as in etcd. A shorter lease could
/// not be renewed across an election.
const fn shortest_ttl_ms(config: &NodeConfig) -> u64 {
    (config.raft.election_timeout_ns * 3 / 2).div_ceil(1_000_000_000) * 1_000
}

fn lease_info(cx: &Context, id: LeaseId, lease: &Lease) -> LeaseInfo {
    let clock_ms = cx.replica.apply.lease_clock.now_ms(cx.now);
    LeaseInfo { id, ttl_ms: lease.ttl_ms, remaining_ms: lease.remaining_ms(clock_ms) }
}
