//! [`Listings`]: the long reads of leases: a lease with its keys, and a page of all leases.
//!
//! The keys of a lease are on the disk, and may have
//! [`MAX_LEASE_KEY_BYTES`](beachdb_base::limits::MAX_LEASE_KEY_BYTES). A page may look at all
//! leases. So one such read runs at a time. It pins the state at which it begins, and the others
//! wait without holding anything.

use super::LeaseQuery;
use crate::Action;
use crate::replica::Replica;
use crate::replica::apply::txn_facts::{Answers, Step, TxnFacts};
use crate::replica::jobs::JobOwner;
use crate::replica::state_machine::{ReadFault, StateMachine};
use crate::requests::Requests;
use crate::requests::admission::Ticket;
use crate::requests::admission::fair_queue::FairQueue;
use crate::requests::reads::fault_code;
use beachdb_base::{LeaseId, Nanos};
use beachdb_env::{Completion, JobOutput, Lane};
use beachdb_proto::{Effect, LeaseReply, Response};
use beachdb_raft::LogStore;

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct Listings {
    waiting: FairQueue<(Ticket, LeaseQuery)>,
    /// It waits for its job.
    running: Option<Listing>,
}

#[derive(Debug)]
struct Listing {
    ticket: Ticket,
    /// Without keys so far. Its sequence number is pinned.
    reply: LeaseReply,
    /// The lease whose keys are wanted.
    keys_of: Option<LeaseId>,
    facts: TxnFacts,
}

impl Requests {
    pub(super) fn add_listing<L: LogStore, S: StateMachine>(
        &mut self,
        replica: &mut Replica<L, S>,
        now: Nanos,
        ticket: Ticket,
        query: LeaseQuery,
        out: &mut Vec<Action>,
    ) {
        self.listings.waiting.push(ticket.requester(), (ticket, query));
        self.begin_listing(replica, now, out);
    }

    /// Begins the next read. Its first step is a job that reads nothing, so that one turn does not
    /// serve many of them.
    fn begin_listing<L: LogStore, S: StateMachine>(
        &mut self,
        replica: &mut Replica<L, S>,
        now: Nanos,
        out: &mut Vec<Action>,
    ) {
        while self.listings.running.is_none()
            && let Some((ticket, query)) = self.listings.waiting.pop()
        {
            if !self.admission.is_open(&ticket) {
                self.admission.forget(&ticket);
                continue;
            }
            let (reply, keys_of) = match query {
                LeaseQuery::One { id, .. } => (self.one_lease(replica, now, &ticket, id), Some(id)),
                LeaseQuery::After(after) => {
                    (Ok(self.lease_page(replica, now, &ticket, after)), None)
                }
            };
            match reply {
                Err(refused) => self.admission.end(now, &ticket, refused, out),
                Ok(reply) => {
                    replica.machine.snapshot();
                    self.listings.running =
                        Some(Listing { ticket, reply, keys_of, facts: TxnFacts::default() });
                    submit(replica, || Ok(Answers::default()));
                }
            }
        }
    }

    /// The job of the running read is done.
    pub(crate) fn listing_read<L: LogStore, S: StateMachine>(
        &mut self,
        replica: &mut Replica<L, S>,
        now: Nanos,
        done: Completion,
        out: &mut Vec<Action>,
    ) {
        let mut list = self.listings.running.take().expect("the job belongs to a read");
        let (ticket, seq) = (&list.ticket, list.reply.seq);
        let found = done.output.downcast::<Result<Answers, ReadFault>>();
        let response = match *found.expect("the output of a read of keys") {
            Err(fault) => ticket.refusal(fault_code(&fault), fault.to_string()),
            Ok(answers) => {
                list.facts.add(answers);
                match list.facts.keys_of(list.keys_of.as_slice(), &replica.state_at(seq, seq)) {
                    Step::Read(read) => {
                        self.listings.running = Some(list);
                        return submit(replica, read);
                    }
                    Step::Decided(leases) => {
                        let keys = leases.into_iter().flat_map(|lease| lease.keys);
                        let keys =
                            keys.filter(|key| self.may_read(replica, ticket.origin.conn, key));
                        Response::Leases(LeaseReply { keys: keys.collect(), ..list.reply })
                    }
                }
            }
        };
        replica.machine.release_snapshot(seq);
        self.admission.end(now, ticket, response, out);
        self.begin_listing(replica, now, out);
    }

    /// Answers the reads whose deadline passed, and returns the earliest deadline of the others.
    /// They leave when it is their turn.
    pub(crate) fn expire_listings(&mut self, now: Nanos, out: &mut Vec<Action>) -> Nanos {
        let Listings { waiting, running } = &self.listings;
        let mut earliest = Nanos::MAX;
        for ticket in
            waiting.iter().map(|(ticket, _)| ticket).chain(running.iter().map(|list| &list.ticket))
        {
            if ticket.deadline > now {
                earliest = earliest.min(ticket.deadline);
            } else {
                self.admission.reply(now, ticket, ticket.expired(now, Effect::None), out);
            }
        }
        earliest
    }
}

fn submit<L, S>(
    replica: &mut Replica<L, S>,
    read: impl FnOnce() -> Result<Answers, ReadFault> + Send + 'static,
) {
    replica.jobs.submit(
        JobOwner::LeaseListings,
        Lane::Read,
        Box::new(move || Box::new(read()) as JobOutput),
    );
}
