//! [`Listings`]: the long reads of leases: a lease with its keys, and a page of all leases.
//!
//! The keys of a lease are on the disk, and may have up to
//! [`MAX_LEASE_KEY_BYTES`](beachdb_base::limits::MAX_LEASE_KEY_BYTES). A page may examine all
//! leases. So one such read runs at a time. It pins the state at which it begins, and the others
//! wait without holding anything.

use super::{LeaseQuery, lease_info};
use crate::replica::apply::txn_facts::{Answers, Step, TxnFacts};
use crate::replica::jobs::JobOwner;
use crate::replica::machine::ReadFault;
use crate::requests::admission::Ticket;
use crate::requests::admission::access;
use crate::requests::admission::fair_queue::FairQueue;
use crate::requests::context::Context;
use crate::requests::feature::Feature;
use crate::requests::reads::fault_code;
use beachdb_base::limits::MAX_REQUEST_LEASES;
use beachdb_base::{LeaseId, Nanos};
use beachdb_env::{Completion, Lane};
use beachdb_proto::{Effect, ErrorCode, LeaseReply, Response};
use beachdb_proto::{Refusal, Reply};

/// The long reads of leases. One of them runs at a time.
#[derive(Debug, Default)]
pub(crate) struct Listings {
    waiting: FairQueue<(Ticket, LeaseQuery)>,
    /// The read that waits for its job.
    running: Option<Listing>,
}

#[derive(Debug)]
struct Listing {
    ticket: Ticket,
    /// The reply, still without keys. Its sequence number is pinned.
    reply: LeaseReply,
    /// The lease whose keys are requested.
    keys_of: Option<LeaseId>,
    /// Whether the reply lists the keys. If not, they only decide whether the user may see the
    /// lease.
    with_keys: bool,
    facts: TxnFacts,
}

fn submit(cx: &mut Context, read: impl FnOnce() -> Result<Answers, ReadFault> + Send + 'static) {
    cx.replica.jobs().spawn(JobOwner::of::<Listings>(), Lane::Read, read);
}

impl Listings {
    /// Serves a read of leases from what is applied now.
    pub fn read(&mut self, cx: &mut Context, ticket: Ticket, query: LeaseQuery) {
        match query {
            LeaseQuery::One { id, with_keys: false } if !is_foreign(cx, &ticket, id) => {
                match one_lease(cx, &ticket, id) {
                    Ok(lease) => cx.end(&ticket, Response::Leases(lease)),
                    Err(refusal) => cx.end(&ticket, refusal),
                }
            }
            _ => {
                self.waiting.push(ticket.requester(), (ticket, query));
                self.begin_listing(cx);
            }
        }
    }

    /// Begins the next read. Its first step is a job that reads nothing, so that one turn does not
    /// serve many of them.
    fn begin_listing(&mut self, cx: &mut Context) {
        while self.running.is_none()
            && let Some((ticket, query)) = self.waiting.pop()
        {
            if !cx.admission.is_open(&ticket) {
                cx.admission.forget(&ticket);
                continue;
            }
            let (reply, keys_of) = match query {
                LeaseQuery::One { id, .. } => (one_lease(cx, &ticket, id), Some(id)),
                LeaseQuery::After(after) => (Ok(lease_page(cx, &ticket, after)), None),
            };
            let with_keys = matches!(query, LeaseQuery::One { with_keys: true, .. });
            match reply {
                Err(refused) => cx.end(&ticket, refused),
                Ok(reply) => {
                    cx.replica.machine_mut().snapshot();
                    self.running = Some(Listing {
                        ticket,
                        reply,
                        keys_of,
                        with_keys,
                        facts: TxnFacts::default(),
                    });
                    submit(cx, || Ok(Answers::default()));
                }
            }
        }
    }
}

impl Feature for Listings {
    /// Answers the reads whose deadline passed, and returns the earliest deadline of the others.
    /// They leave when it is their turn.
    fn expire(&mut self, cx: &mut Context) -> Nanos {
        let Self { waiting, running } = self;
        let mut earliest = Nanos::MAX;
        for ticket in
            waiting.iter().map(|(ticket, _)| ticket).chain(running.iter().map(|list| &list.ticket))
        {
            if ticket.deadline > cx.now {
                earliest = earliest.min(ticket.deadline);
            } else {
                cx.reply(ticket, ticket.expired(cx.now, Effect::None));
            }
        }
        earliest
    }

    /// The job of the running read is done.
    fn job_done(&mut self, cx: &mut Context, done: Completion) {
        let mut list = self.running.take().expect("the job belongs to a read");
        let ticket = &list.ticket;
        let seq = list.reply.seq;
        if !cx.admission.is_open(ticket) {
            cx.replica.machine_mut().release_snapshot(seq);
            cx.admission.finish(ticket);
            return self.begin_listing(cx);
        }

        let found = done.output.downcast::<Result<Answers, ReadFault>>();
        let response = match *found.expect("the output of a read of keys") {
            Err(fault) => ticket.refusal(fault_code(&fault), fault.to_string()).into(),
            Ok(answers) => {
                list.facts.add(answers);
                match list.facts.keys_of(list.keys_of.as_slice(), &cx.replica.state_at(seq, seq)) {
                    Step::Read(read) => {
                        self.running = Some(list);
                        return submit(cx, read);
                    }
                    Step::Decided(leases) => {
                        let keys = leases.into_iter().flat_map(|lease| lease.keys);
                        let (keys, hidden): (Vec<_>, Vec<_>) =
                            keys.partition(|key| access::may_read(cx, ticket.caller(), key));
                        // One readable key reveals the TTL. etcd refuses a request for the keys
                        // instead of leaving some out.
                        let is_allowed = hidden.is_empty()
                            || !list.with_keys && !keys.is_empty()
                            || !cx.access.is_per_request(ticket.origin.conn);
                        if is_allowed {
                            let keys = if list.with_keys { keys } else { Vec::new() };
                            Reply::Done(Response::Leases(LeaseReply { keys, ..list.reply }))
                        } else {
                            let message = "the user may not read the keys of the lease";
                            ticket.refusal(ErrorCode::PermissionDenied, message).into()
                        }
                    }
                }
            }
        };
        cx.replica.machine_mut().release_snapshot(seq);
        cx.end(ticket, response);
        self.begin_listing(cx);
    }
}

/// A page of the leases that the client may see. It may look at all leases.
fn lease_page(cx: &Context, ticket: &Ticket, after: LeaseId) -> LeaseReply {
    let user = cx.lease_user(ticket.caller());
    let mut own =
        cx.replica.rows().leases().after(after).filter(|(_, lease)| lease.is_open_to(user));
    let page = own.by_ref().take(MAX_REQUEST_LEASES);
    let leases = page.map(|(id, lease)| lease_info(cx, id, lease)).collect();
    LeaseReply {
        seq: cx.replica.machine().last_seq(),
        leases,
        more: own.next().is_some(),
        keys: Vec::new(),
    }
}

/// Whether a client of etcd's API asks for the lease of another user. Its keys then decide.
fn is_foreign(cx: &Context, ticket: &Ticket, id: LeaseId) -> bool {
    let lease = cx.replica.rows().leases().get(id);
    cx.access.is_per_request(ticket.origin.conn)
        && lease.is_some_and(|lease| !lease.is_open_to(cx.lease_user(ticket.caller())))
}

/// The reply about one lease, without its keys. It does not check a [foreign](is_foreign) lease.
fn one_lease(cx: &Context, ticket: &Ticket, id: LeaseId) -> Result<LeaseReply, Refusal> {
    let user = if is_foreign(cx, ticket, id) { None } else { cx.lease_user(ticket.caller()) };
    let lease = cx.replica.rows().leases().owned(id, user);
    let lease = lease.map_err(|refusal| ticket.refusal(refusal.code(), refusal.to_string()))?;
    let seq = cx.replica.machine().last_seq();
    let leases = vec![lease_info(cx, id, lease)];
    Ok(LeaseReply { seq, leases, ..LeaseReply::default() })
}
