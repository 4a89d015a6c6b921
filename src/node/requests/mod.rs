//! [`Requests`]: the requests of clients, from admission to the reply. It owns who is let in, what waits, and when each request
//! is answered, and asks the [`Replica`] below it for everything else.

use crate::NodeConfig;
use crate::replica::state_machine::StateMachine;
use crate::replica::{Replica, ReplicaEvent};
use crate::status::{StageDetail, Stages};
use crate::types::Action;
use admission::Admission;
use admission::access::ConnectionAuth;
use admission::regions::Routers;
use beachdb_base::Nanos;
use beachdb_base::limits::RequestMemory;
use beachdb_base::trace::Stage;
use beachdb_raft as raft;
use beachdb_raft::LogStore;
use drain::Moving;
use freshness::Freshness;
use leases::listings::Listings;
use leases::renewals::Rounds;
use reads::Reads;
use std::collections::BTreeMap;
use txns::Txns;
use watches::Watches;
use writes::Writes;
use writes::forwarding::Forwarding;
use writes::proposals::Proposals;

pub mod admission;
pub mod admit;
pub mod apply;
pub mod drain;
pub mod freshness;
pub mod leases;
pub mod reads;
pub mod txns;
pub mod watches;
pub mod writes;

/// See the module.
pub(crate) struct Requests {
    pub admission: Admission,
    pub auth: ConnectionAuth,
    pub writes: Writes,
    pub forwarding: Forwarding,
    pub proposals: Proposals,
    pub reads: Reads,
    pub txns: Txns,
    pub watches: Watches,
    pub rounds: Rounds,
    pub listings: Listings,
    pub freshness: Freshness,
    pub moving: Moving,
    pub routers: Routers,
    /// When unanswered requests were last checked for passed deadlines.
    pub last_expiry_scan: Nanos,
}

impl Requests {
    pub fn new(config: &NodeConfig) -> Self {
        Self {
            admission: Admission::new(
                config.max_queued_requests,
                config.request_memory.queued_bytes,
            ),
            auth: ConnectionAuth::default(),
            writes: Writes::default(),
            forwarding: Forwarding::default(),
            proposals: Proposals::default(),
            reads: Reads::new(config.request_memory),
            txns: Txns::default(),
            watches: Watches::default(),
            rounds: Rounds::default(),
            listings: Listings::default(),
            freshness: Freshness::default(),
            moving: Moving::default(),
            routers: Routers::new(),
            last_expiry_scan: Nanos::ZERO,
        }
    }

    /// Changes the limits for new requests.
    pub const fn set_memory(&mut self, memory: RequestMemory) {
        self.admission.set_max_bytes(memory.queued_bytes);
        self.reads.set_memory(memory);
    }

    /// One event for Raft, with its consequences for the requests.
    pub fn step_raft<L: LogStore, S: StateMachine>(
        &mut self,
        replica: &mut Replica<L, S>,
        now: Nanos,
        event: raft::Event,
        out: &mut Vec<Action>,
    ) {
        replica.step_raft(now, event, out);
        self.take_events(replica, now);
    }

    /// Takes what the replica has reported. Called after every call that may step Raft, before
    /// anything else uses the requests.
    pub fn take_events<L: LogStore, S: StateMachine>(
        &mut self,
        replica: &mut Replica<L, S>,
        now: Nanos,
    ) {
        while let Some(event) = replica.events.pop_front() {
            match event {
                ReplicaEvent::Proposed { first, term } => self.writes.proposed(first, term),
                ReplicaEvent::ReadIndex { read, index } => self.reads.ready(now, read, index),
                ReplicaEvent::TransferStarted => self.leadership_moves(replica, now),
                ReplicaEvent::Deposed { term, entries } => self.deposed(term, &entries),
                ReplicaEvent::RoleChanged { leads } => {
                    self.forwarding.leader_changed(now);
                    self.admission.throttle.forget_followers();
                    if leads {
                        self.proposals.leads(replica.raft.term());
                    } else {
                        self.writes.leadership_lost();
                        replica.lease_clock.forget_renewals();
                    }
                }
            }
        }
    }
}

impl Requests {
    pub(crate) fn stages(&self) -> Stages {
        Stage::ALL
            .into_iter()
            .map(|stage| (stage.name(), self.admission.stages.summary(stage)))
            .collect()
    }

    pub(crate) fn stage_details(&self) -> BTreeMap<&'static str, StageDetail> {
        let detail = |stage| StageDetail {
            summary: self.admission.stages.summary(stage),
            buckets: self.admission.stages.buckets(stage),
        };
        Stage::ALL.into_iter().map(|stage| (stage.name(), detail(stage))).collect()
    }
}
