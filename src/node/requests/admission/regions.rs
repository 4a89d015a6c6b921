//! Requests whose keys belong to another region.
//!
//! A request is checked when it arrives, which saves a commit. A write is checked again when it is
//! applied, and a read when it is executed, because a split may come in between. A range only
//! shrinks, so a refusal is right even on a node that lags.
//!
//! | the connection | the request | the reply |
//! |---|---|---|
//! | has sent REGIONS | any | `MOVED`, with the owner's record |
//! | has not | a get, scan, or write without a snapshot | `NOT_LEADER`, with the owner's address. Every client follows it |
//! | has not | a transaction, watch, or lease at a region other than 1 | `NOT_LEADER`, with an address of region 1 |
//! | has not | any other, or if the owner's address is unknown | `MOVED` |
//!
//! Sequence numbers and leases belong to one region. A client that does not know regions must not
//! carry them to another one.

use crate::Action;
use crate::replica::Replica;
use crate::replica::rows::regions::cross_region;
use crate::replica::state_machine::StateMachine;
use crate::requests::Requests;
use crate::requests::admission::{Arrival, Ticket};
use crate::requests::reads::ReadWork;
use beachdb_base::batch::BatchRef;
use beachdb_base::region::{KeyRange, Misplaced, Region};
use beachdb_base::{LogIndex, RegionId, SequenceNumber};
use beachdb_proto::{Effect, ErrorCode, ErrorReply, Opcode, RegionsReply, Request, Response};
use beachdb_raft::LogStore;
use std::collections::BTreeSet;

/// The connections that have sent REGIONS.
pub(crate) type Routers = BTreeSet<u64>;

impl<L: LogStore, S: StateMachine> Replica<L, S> {
    /// The log does not have the reads of a transaction, so apply has not checked them.
    pub(crate) fn check_applied_txn(&self, ticket: &Ticket) -> Result<(), Response> {
        let range = self.replicated.regions().range();
        if ticket.txn.as_ref().is_none_or(|txn| txn.reads() == 0 || range.check_txn(txn).is_ok()) {
            return Ok(());
        }
        let message = "the transaction was applied, but it cannot return its reads, because a split has moved some of its keys";
        Err(Response::Error(ErrorReply::new(ErrorCode::CrossRegion, Effect::Applied, message)))
    }
}

impl Requests {
    /// The reply to REGIONS.
    pub(crate) fn regions<L: LogStore, S: StateMachine>(
        &mut self,
        replica: &Replica<L, S>,
        conn: u64,
    ) -> Response {
        self.routers.insert(conn);
        let region = replica.region().map(|own| own.id);
        let hosted: BTreeSet<RegionId> =
            replica.neighbors.hosted.iter().copied().chain(region).collect();
        let (node, hosted) = (replica.identity.node_id, hosted.into_iter().collect());
        Response::Regions(
            RegionsReply { node, region, hosted, map: replica.region_map() }.to_json(),
        )
    }

    /// Refuses a request that belongs to another region. Scans and reads of transactions are
    /// checked only when they are executed.
    pub(crate) fn check_region<L: LogStore, S: StateMachine>(
        &self,
        replica: &Replica<L, S>,
        arrival: &Arrival,
        request: &Request<'_>,
    ) -> Result<(), Response> {
        let Region { id, range, .. } = replica.replicated.regions().own();
        if range.is_whole() {
            return Ok(());
        }
        let (conn, opcode) = (arrival.origin.conn, arrival.opcode);
        let needs_one_order = matches!(
            request,
            Request::Txn(_) | Request::StaleTxn(_) | Request::Watch { .. } | Request::Lease(_)
        );
        if needs_one_order && *id != RegionId::FIRST && !self.routers.contains(&conn) {
            let first = replica.region_map().get(RegionId::FIRST).cloned();
            let why = "a client that has not sent REGIONS can use transactions, watches, and leases only in";
            return Err(self.moved(conn, opcode, first, why, true));
        }
        let (checked, snapshot) = match *request {
            Request::Write { batch, .. } | Request::Txn(batch) => {
                (check_write(replica, range, &batch), SequenceNumber::ZERO)
            }
            Request::Get { key, snapshot } => (range.check([(key, None)]), snapshot),
            Request::Watch { start, end, .. } => {
                (range.check([(start, Some(end))]), SequenceNumber::ZERO)
            }
            _ => return Ok(()),
        };
        checked.map_err(|misplaced| {
            self.refuse_misplaced(replica, (conn, opcode), &misplaced, snapshot)
        })
    }

    /// Refuses a read that is about to be executed, unless this region has its keys now. A scan
    /// needs only its first keys.
    pub(crate) fn check_read_region<L: LogStore, S: StateMachine>(
        &self,
        replica: &Replica<L, S>,
        ticket: &Ticket,
        work: &ReadWork,
    ) -> Result<(), Response> {
        let range = replica.replicated.regions().range();
        if range.is_whole() {
            return Ok(());
        }
        let asked = (ticket.origin.conn, ticket.opcode);
        let (checked, snapshot) = match work {
            ReadWork::Get { .. } if beachdb_base::planted!(ReadCheckedOnArrival) => return Ok(()),
            ReadWork::Get { key, snapshot } => (range.check([(&**key, None)]), *snapshot),
            ReadWork::MultiGet { keys, snapshot } => {
                (range.check(keys.iter().map(|key| (&**key, None))), *snapshot)
            }
            ReadWork::Txn(txn) => (range.check_txn(txn), SequenceNumber::ZERO),
            ReadWork::Scan(plan) if plan.begins_in(range) => return Ok(()),
            ReadWork::Scan(plan) => {
                let owner = plan.owner(&replica.region_map()).cloned();
                return Err(self.refuse_moved(replica, asked, owner, plan.snapshot()));
            }
            ReadWork::Leases(_) => return Ok(()),
        };
        checked.map_err(|misplaced| self.refuse_misplaced(replica, asked, &misplaced, snapshot))
    }

    /// Refuses a watch whose range a split has divided or moved.
    pub(crate) fn check_watch_region<L: LogStore, S: StateMachine>(
        &self,
        replica: &Replica<L, S>,
        ticket: &Ticket,
        (start, end): (&[u8], &[u8]),
    ) -> Result<(), Response> {
        let asked = (ticket.origin.conn, ticket.opcode);
        let checked = replica.replicated.regions().range().check([(start, Some(end))]);
        checked.map_err(|misplaced| {
            self.refuse_misplaced(replica, asked, &misplaced, SequenceNumber::ZERO)
        })
    }

    /// Completes the replies to writes that apply has refused with `MOVED`. Apply knows neither the
    /// connections nor the addresses.
    pub(crate) fn complete_moved<L: LogStore, S: StateMachine>(
        &self,
        replica: &Replica<L, S>,
        actions: &mut [Action],
    ) {
        for action in actions {
            if let Action::Reply { origin, opcode, response, .. } = action
                && let Response::Error(ErrorReply { owner: Some(owner), .. }) = response
                && owner.epoch == 0
            {
                let owner = replica.region_map().get(owner.id).cloned();
                *response =
                    self.refuse_moved(replica, (origin.conn, *opcode), owner, SequenceNumber::ZERO);
            }
        }
    }

    fn refuse_misplaced<L: LogStore, S: StateMachine>(
        &self,
        replica: &Replica<L, S>,
        (conn, opcode): (u64, Opcode),
        misplaced: &Misplaced,
        snapshot: SequenceNumber,
    ) -> Response {
        match misplaced {
            Misplaced::Across => {
                cross_region(replica.replicated.regions().own().id, Effect::refused(opcode))
            }
            Misplaced::Elsewhere(key) => {
                let owner = replica.region_map().owner(key).cloned();
                self.refuse_moved(replica, (conn, opcode), owner, snapshot)
            }
        }
    }

    fn refuse_moved<L: LogStore, S: StateMachine>(
        &self,
        replica: &Replica<L, S>,
        (conn, opcode): (u64, Opcode),
        owner: Option<Region>,
        snapshot: SequenceNumber,
    ) -> Response {
        let owner = owner.filter(|owner| owner.id != replica.replicated.regions().own().id);
        let may_redirect =
            snapshot == SequenceNumber::ZERO && !matches!(opcode, Opcode::Txn | Opcode::Watch);
        self.moved(conn, opcode, owner, "the key belongs to", may_redirect)
    }

    /// The reply that sends a client to `owner`. `why` is the beginning of its message.
    fn moved(
        &self,
        conn: u64,
        opcode: Opcode,
        owner: Option<Region>,
        why: &str,
        may_redirect: bool,
    ) -> Response {
        let effect = Effect::refused(opcode);
        let address = owner.as_ref().and_then(|owner| owner.endpoints().into_iter().next());
        let message = match (&owner, &address) {
            (Some(owner), Some(address)) => format!("{why} region {} at {address}", owner.id),
            (Some(owner), None) => format!(
                "{why} region {}, whose address is unknown here; run beachctl doctor",
                owner.id
            ),
            (None, _) => {
                format!("{why} another region, which is unknown here; run beachctl doctor")
            }
        };
        Response::Error(match address.filter(|_| may_redirect && !self.routers.contains(&conn)) {
            Some(leader) => {
                ErrorReply { leader, ..ErrorReply::new(ErrorCode::NotLeader, effect, message) }
            }
            None => ErrorReply {
                owner: owner.map(Box::new),
                ..ErrorReply::new(ErrorCode::Moved, effect, message)
            },
        })
    }
}

/// A write is left to apply if its session decides it, as for a retry of a write from before the
/// split.
fn check_write<L, S>(
    replica: &Replica<L, S>,
    range: &KeyRange,
    batch: &BatchRef<'_>,
) -> Result<(), Misplaced> {
    match range.check_batch(batch) {
        Err(_) if !replica.replicated.takes(LogIndex::ZERO, batch) => Ok(()),
        checked => checked,
    }
}
