//! The requests about leases.
//!
//! ```text
//!  LEASE_GRANT, LEASE_REVOKE ──▶ a write like any other
//!  LEASE_RENEW ────────────────▶ a round ─▶ the leader's next entry ─▶ reply                  [`renewals`]
//!  LEASE_GET, LEASE_LIST ──────▶ a read like any other; long ones take turns                  [`listings`]
//! ```
//!
//! A lease belongs to the user who was granted it. Only this user and admins may attach keys to it,
//! renew it, revoke it, and see it. So another user cannot delete its keys through it, or keep them
//! alive. A lease that was granted without a login is open to all.

use crate::replica::Replica;
use crate::replica::rows::leases::{Lease, LeaseRefusal};
use crate::replica::state_machine::StateMachine;
use crate::requests::Requests;
use crate::requests::admission::{Arrival, Ticket};
use crate::requests::reads::ReadWork;
use crate::types::error_reply;
use crate::{Action, FEATURE_LEASES};
use beachdb_base::batch::{BatchRef, WriteBatch};
use beachdb_base::lease::LeaseChange;
use beachdb_base::limits::{MAX_LEASES, MAX_REQUEST_LEASES, reserve_for_others};
use beachdb_base::{LeaseId, Nanos};
use beachdb_proto::{Effect, ErrorCode, LeaseInfo, LeaseReply, LeaseRequest, Response};
use beachdb_raft::LogStore;

pub mod listings;
pub mod renewals;

/// A read of leases.
#[derive(Clone, Copy, Debug)]
pub(crate) enum LeaseQuery {
    One { id: LeaseId, with_keys: bool },
    After(LeaseId),
}

impl<L: LogStore, S: StateMachine> Replica<L, S> {
    /// One and a half election timeouts, rounded up to seconds, as in etcd. A shorter lease could
    /// not be renewed across an election.
    fn shortest_ttl_ms(&self) -> u64 {
        (self.config.raft.election_timeout_ns * 3 / 2).div_ceil(1_000_000_000) * 1_000
    }

    fn lease_info(&self, now: Nanos, id: LeaseId, lease: &Lease) -> LeaseInfo {
        LeaseInfo {
            id,
            ttl_ms: lease.ttl_ms,
            remaining_ms: lease.remaining_ms(self.lease_clock.now_ms(now)),
        }
    }
}

impl Requests {
    pub(crate) fn admit_lease<L: LogStore, S: StateMachine>(
        &mut self,
        replica: &mut Replica<L, S>,
        now: Nanos,
        arrival: &Arrival,
        request: LeaseRequest<'_>,
    ) -> Result<(), Response> {
        let conn = arrival.origin.conn;
        let change = match request {
            // A user could take the id of a lease that has just ended, and with it the keys that
            // its owner still attaches.
            LeaseRequest::Grant { id, .. }
                if id != LeaseId::ZERO && self.lease_user(replica, conn).is_some() =>
            {
                let message = "only admins may choose the id of a lease; let the server choose it";
                return Err(error_reply(ErrorCode::PermissionDenied, Effect::NotApplied, message));
            }
            LeaseRequest::Grant { id, ttl_ms } => {
                let owner = self.user_of(replica, conn).map(|user| user.name.clone());
                self.check_lease_share(replica, owner.as_deref())?;
                LeaseChange::Grant { id, ttl_ms: ttl_ms.max(replica.shortest_ttl_ms()), owner }
            }
            LeaseRequest::Revoke(id) => {
                LeaseChange::Revoke { id, user: self.lease_user(replica, conn).map(str::to_owned) }
            }
            LeaseRequest::Renew(ids) => {
                return self.admit_renewal(replica, now, arrival, ids.iter().collect());
            }
            LeaseRequest::Get { id, with_keys } => {
                let work = ReadWork::Leases(LeaseQuery::One { id, with_keys });
                return self.admit_read(replica, now, arrival, work, false);
            }
            LeaseRequest::List { after } => {
                let work = ReadWork::Leases(LeaseQuery::After(after));
                return self.admit_read(replica, now, arrival, work, false);
            }
        };
        let batch = WriteBatch::lease(&change);
        let batch = BatchRef::parse(batch.as_bytes()).expect("a WriteBatch is a valid batch");
        self.check_writable(replica, now, arrival, &batch)?;
        self.check_feature(replica, "leases", FEATURE_LEASES)?;
        let ticket = self.admission.admit(now, arrival)?;
        self.writes.add(ticket, batch);
        Ok(())
    }

    /// Refuses a grant that would leave too few leases to other users. The apply step checks only
    /// the total, so nodes of all versions agree on its result.
    pub(super) fn check_lease_share<L, S>(
        &self,
        replica: &Replica<L, S>,
        owner: Option<&str>,
    ) -> Result<(), Response> {
        let Some(owner) = owner else { return Ok(()) };
        let leases = replica.replicated.leases();
        let (own, total) = (leases.owned_by(owner), leases.stats().live as usize);
        // Each grant that is not applied yet may belong to this user.
        let pending = self.admission.grants() + self.proposals.unapplied_grants();
        if total + pending + reserve_for_others(own + pending, MAX_LEASES) < MAX_LEASES {
            return Ok(());
        }
        let message = format!(
            "{owner} has {own} of the cluster's {total} leases, and the rest of the limit of \
             {MAX_LEASES} is reserved for other users; revoke some, or let keys share a lease"
        );
        Err(error_reply(ErrorCode::LeaseLimit, Effect::NotApplied, message))
    }

    /// Refuses a request that names the lease of another user. A lease that this node does not know
    /// passes: apply judges whether it exists.
    pub(crate) fn check_lease_owners<L: LogStore, S: StateMachine>(
        &self,
        replica: &Replica<L, S>,
        arrival: &Arrival,
        ids: &[LeaseId],
    ) -> Result<(), Response> {
        let Some(user) = self.lease_user(replica, arrival.origin.conn) else { return Ok(()) };
        let leases = replica.replicated.leases();
        let is_foreign =
            |id: &&LeaseId| leases.get(**id).is_some_and(|lease| !lease.is_open_to(Some(user)));
        ids.iter().find(is_foreign).map_or(Ok(()), |id| {
            let refusal = LeaseRefusal::NotOwner(*id);
            Err(error_reply(refusal.code(), Effect::refused(arrival.opcode), refusal.to_string()))
        })
    }

    /// Serves a read of leases from what is applied now.
    pub(crate) fn read_leases<L: LogStore, S: StateMachine>(
        &mut self,
        replica: &mut Replica<L, S>,
        now: Nanos,
        ticket: Ticket,
        query: LeaseQuery,
        out: &mut Vec<Action>,
    ) {
        match query {
            LeaseQuery::One { id, with_keys: false } => {
                let response = self.one_lease(replica, now, &ticket, id).map(Response::Leases);
                self.admission.end(now, &ticket, response.unwrap_or_else(|refused| refused), out);
            }
            _ => self.add_listing(replica, now, ticket, query, out),
        }
    }

    /// A page of the leases that the client may see. It may look at all leases.
    fn lease_page<L: LogStore, S: StateMachine>(
        &self,
        replica: &Replica<L, S>,
        now: Nanos,
        ticket: &Ticket,
        after: LeaseId,
    ) -> LeaseReply {
        let user = self.lease_user(replica, ticket.origin.conn);
        let mut own =
            replica.replicated.leases().after(after).filter(|(_, lease)| lease.is_open_to(user));
        let page = own.by_ref().take(MAX_REQUEST_LEASES);
        let leases = page.map(|(id, lease)| replica.lease_info(now, id, lease)).collect();
        LeaseReply {
            seq: replica.machine.last_seq(),
            leases,
            more: own.next().is_some(),
            keys: Vec::new(),
        }
    }

    /// The reply about one lease, without its keys.
    fn one_lease<L: LogStore, S: StateMachine>(
        &self,
        replica: &Replica<L, S>,
        now: Nanos,
        ticket: &Ticket,
        id: LeaseId,
    ) -> Result<LeaseReply, Response> {
        let lease =
            replica.replicated.leases().owned(id, self.lease_user(replica, ticket.origin.conn));
        let lease = lease.map_err(|refusal| ticket.refusal(refusal.code(), refusal.to_string()))?;
        let (seq, leases) = (replica.machine.last_seq(), vec![replica.lease_info(now, id, lease)]);
        Ok(LeaseReply { seq, leases, ..LeaseReply::default() })
    }
}
