//! [`KeyLists`]: the reads of a lease with its keys.
//!
//! The keys of a lease are on the disk, and may have [`MAX_LEASE_KEY_BYTES`](beachdb_base::limits::MAX_LEASE_KEY_BYTES). So one such read
//! runs at a time. It pins the state at which it begins, and the others wait without holding anything.

use crate::Action;
use crate::replica::Replica;
use crate::replica::jobs::JobOwner;
use crate::replica::state_machine::{ReadFault, StateMachine};
use crate::replica::txn_facts::{Answers, Step, TxnFacts};
use crate::requests::Requests;
use crate::requests::admission::Ticket;
use crate::requests::reads::fault_code;
use beachdb_base::{LeaseId, Nanos};
use beachdb_env::{Completion, JobOutput, Lane};
use beachdb_proto::{Effect, LeaseReply, Response};
use beachdb_raft::LogStore;
use std::collections::VecDeque;

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct KeyLists {
    waiting: VecDeque<(Ticket, LeaseId)>,
    /// It waits for its job.
    running: Option<KeyList>,
}

#[derive(Debug)]
struct KeyList {
    ticket: Ticket,
    /// Without keys so far. Its sequence number is pinned.
    reply: LeaseReply,
    facts: TxnFacts,
}

impl Requests {
    pub(super) fn list_keys<L: LogStore, S: StateMachine>(
        &mut self,
        replica: &mut Replica<L, S>,
        now: Nanos,
        ticket: Ticket,
        id: LeaseId,
        out: &mut Vec<Action>,
    ) {
        self.key_lists.waiting.push_back((ticket, id));
        self.begin_key_list(replica, now, out);
    }

    /// Begins the next read. Its first step is a job that reads nothing, so that one turn does not list the keys of many leases.
    fn begin_key_list<L: LogStore, S: StateMachine>(
        &mut self,
        replica: &mut Replica<L, S>,
        now: Nanos,
        out: &mut Vec<Action>,
    ) {
        while self.key_lists.running.is_none()
            && let Some((ticket, id)) = self.key_lists.waiting.pop_front()
        {
            match self.one_lease(replica, now, &ticket, id) {
                _ if !self.admission.is_open(&ticket) => self.admission.forget(&ticket),
                Err(refused) => self.admission.end(now, &ticket, refused, out),
                Ok(reply) => {
                    replica.machine.snapshot();
                    self.key_lists.running =
                        Some(KeyList { ticket, reply, facts: TxnFacts::default() });
                    submit(replica, || Ok(Answers::default()));
                }
            }
        }
    }

    /// The job of the running read is done.
    pub(crate) fn lease_keys_read<L: LogStore, S: StateMachine>(
        &mut self,
        replica: &mut Replica<L, S>,
        now: Nanos,
        done: Completion,
        out: &mut Vec<Action>,
    ) {
        let mut list = self.key_lists.running.take().expect("the job belongs to a read");
        let (ticket, seq) = (&list.ticket, list.reply.seq);
        let found = done.output.downcast::<Result<Answers, ReadFault>>();
        let response = match *found.expect("the output of a read of keys") {
            Err(fault) => ticket.refusal(fault_code(&fault), fault.to_string()),
            Ok(answers) => {
                list.facts.add(answers);
                match list.facts.keys_of(&[list.reply.leases[0].id], &replica.state_at(seq, seq)) {
                    Step::Read(read) => {
                        self.key_lists.running = Some(list);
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
        self.begin_key_list(replica, now, out);
    }

    /// Answers the reads whose deadline passed, and returns the earliest deadline of the others. They leave when it is their turn.
    pub(crate) fn expire_lease_keys(&mut self, now: Nanos, out: &mut Vec<Action>) -> Nanos {
        let KeyLists { waiting, running } = &self.key_lists;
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
        JobOwner::LeaseKeys,
        Lane::Read,
        Box::new(move || Box::new(read()) as JobOutput),
    );
}
