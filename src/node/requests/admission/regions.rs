//! Refuses or redirects the requests whose keys belong to another region.
//!
//! A request is checked when it arrives, which saves a commit. A write is checked again when it is
//! applied, and a read when it is executed, because a split may come in between. A range only
//! shrinks, so a refusal is right even on a node that lags.
//!
//! A connection that has sent REGIONS always gets `MOVED`, with the owner's record. For other
//! connections, the reply depends on the request:
//!
//! - A get, scan, or write without a read snapshot gets `NOT_LEADER`, with the owner's address.
//!   Every client follows it.
//! - A transaction, watch, or lease request at a region other than 1 gets `NOT_LEADER`, with an
//!   address of region 1.
//! - Any other request gets `MOVED`. So does every request if the owner's address is unknown.
//!
//! Sequence numbers and leases belong to one region. A client that does not know regions must not
//! carry them to another one.

use crate::Action;
use crate::replica::Replica;
use crate::requests::context::Context;
use crate::requests::reads::ReadWork;
use crate::requests::table::Slot;
use beachdb_base::region::{Misplaced, Region};
use beachdb_base::{LogIndex, RegionId, SequenceNumber};
use beachdb_proto::{Command, Operation, Refusal, Reply};
use beachdb_proto::{Effect, ErrorCode, ErrorReply, Opcode, RegionsReply, Response};
use beachdb_store::apply::regions::cross_region;
use std::collections::BTreeSet;

/// The connections that have sent REGIONS.
pub(crate) type Routers = BTreeSet<u64>;

/// Checks the reads of an applied transaction. They are not in the log, so apply has not checked
/// them.
pub(crate) fn check_applied_txn(replica: &Replica, ticket: &Slot) -> Result<(), Refusal> {
    let range = replica.rows().regions().range();
    if ticket.txn().is_none_or(|txn| txn.reads() == 0 || range.check_txn(txn).is_ok()) {
        return Ok(());
    }
    let message = "the transaction was applied, but it cannot return its reads, because a split has moved some of its keys";
    Err(Refusal::from(ErrorReply::new(ErrorCode::CrossRegion, Effect::Applied, message)))
}

/// The reply to REGIONS.
pub(crate) fn reply(cx: &mut Context, conn: u64) -> Response {
    cx.routers.insert(conn);
    let region = cx.replica.regions().own().map(|own| own.id);
    let hosted: BTreeSet<RegionId> =
        cx.replica.neighbors.hosted.iter().copied().chain(region).collect();
    let node = cx.replica.identity().node_id;
    let hosted = hosted.into_iter().collect();
    Response::Regions(
        RegionsReply { node, region, hosted, map: cx.replica.regions().map() }.to_json(),
    )
}

/// Refuses a request that belongs to another region. Scans and reads of transactions are
/// checked only when they are executed.
pub(crate) fn check_region(
    cx: &Context,
    ticket: &Slot,
    command: &Command<'_>,
) -> Result<(), Refusal> {
    let Region { id, range, .. } = cx.replica.rows().regions().own();
    if range.is_whole() {
        return Ok(());
    }
    let conn = ticket.origin.conn;
    let opcode = ticket.opcode;
    let needs_one_order = matches!(
        command.operation,
        Operation::Txn(_) | Operation::LastSeq | Operation::Watch(_) | Operation::Lease(_)
    );
    if needs_one_order && *id != RegionId::FIRST && !cx.routers.contains(&conn) {
        let first = cx.replica.regions().map().get(RegionId::FIRST).cloned();
        let why =
            "a client that has not sent REGIONS can use transactions, watches, and leases only in";
        return Err(moved(&cx.routers, conn, opcode, first, why, true));
    }

    let mut snapshot = SequenceNumber::ZERO;
    let (checked, batch) = match &command.operation {
        _ if command.is_stale => return Ok(()),
        Operation::Write { batch, .. } => (range.check_batch(batch), Some(*batch)),
        Operation::Txn(command) => (range.check_txn(&command.txn.outline), command.batch),
        Operation::Watch(watch) => (range.check([(watch.start, Some(watch.end))]), None),
        Operation::Get { key, snapshot: at } => {
            snapshot = *at;
            (range.check([(*key, None)]), None)
        }
        _ => return Ok(()),
    };

    // The session may already decide the outcome, as for a retry from before the split.
    let is_decided = |batch| !cx.replica.rows().takes(LogIndex::ZERO, &batch);
    if checked.is_err() && batch.is_some_and(is_decided) {
        return Ok(());
    }
    checked.map_err(|misplaced| refuse_misplaced(cx, (conn, opcode), &misplaced, snapshot))
}

/// Refuses a read that is about to be executed, unless this region has its keys now. A scan
/// needs only its first keys.
pub(crate) fn check_read_region(
    cx: &Context,
    ticket: &Slot,
    work: &ReadWork,
) -> Result<(), Refusal> {
    let range = cx.replica.rows().regions().range();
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
            let owner = plan.owner(&cx.replica.regions().map()).cloned();
            return Err(refuse_moved(cx, asked, owner, plan.snapshot()));
        }
        ReadWork::LastSeq | ReadWork::Leases(_) => return Ok(()),
    };
    checked.map_err(|misplaced| refuse_misplaced(cx, asked, &misplaced, snapshot))
}

/// Refuses a watch whose range a split has divided or moved.
pub(crate) fn check_watch_region(
    cx: &Context,
    ticket: &Slot,
    (start, end): (&[u8], &[u8]),
) -> Result<(), Refusal> {
    let asked = (ticket.origin.conn, ticket.opcode);
    let checked = cx.replica.rows().regions().range().check([(start, Some(end))]);
    checked.map_err(|misplaced| refuse_misplaced(cx, asked, &misplaced, SequenceNumber::ZERO))
}

/// Completes the replies to writes that apply has refused with `MOVED`. Apply knows neither the
/// connections nor the addresses.
pub(crate) fn complete_moved(cx: &mut Context, first: usize) {
    let mut actions = std::mem::take(&mut cx.out);
    for action in &mut actions[first..] {
        if let Action::Reply { origin, opcode, reply: Reply::Refused(refusal), .. } = action
            && let Some(owner) = &refusal.error.owner
            && owner.epoch == 0
        {
            let owner = cx.replica.regions().map().get(owner.id).cloned();
            *refusal = refuse_moved(cx, (origin.conn, *opcode), owner, SequenceNumber::ZERO);
        }
    }
    cx.out = actions;
}

fn refuse_misplaced(
    cx: &Context,
    (conn, opcode): (u64, Opcode),
    misplaced: &Misplaced,
    snapshot: SequenceNumber,
) -> Refusal {
    match misplaced {
        Misplaced::Across => {
            cross_region(cx.replica.rows().regions().own().id, Effect::refused(opcode))
        }
        Misplaced::Elsewhere(key) => {
            let owner = cx.replica.regions().map().owner(key).cloned();
            refuse_moved(cx, (conn, opcode), owner, snapshot)
        }
    }
}

fn refuse_moved(
    cx: &Context,
    (conn, opcode): (u64, Opcode),
    owner: Option<Region>,
    snapshot: SequenceNumber,
) -> Refusal {
    let owner = owner.filter(|owner| owner.id != cx.replica.rows().regions().own().id);
    let may_redirect =
        snapshot == SequenceNumber::ZERO && !matches!(opcode, Opcode::Txn | Opcode::Watch);
    moved(&cx.routers, conn, opcode, owner, "the key belongs to", may_redirect)
}

/// The reply that sends a client to `owner`. `why` is the beginning of its message.
fn moved(
    routers: &Routers,
    conn: u64,
    opcode: Opcode,
    owner: Option<Region>,
    why: &str,
    may_redirect: bool,
) -> Refusal {
    let effect = Effect::refused(opcode);
    let address = owner.as_ref().and_then(|owner| owner.endpoints().into_iter().next());
    let message = match (&owner, &address) {
        (Some(owner), Some(address)) => format!("{why} region {} at {address}", owner.id),
        (Some(owner), None) => {
            format!("{why} region {}, whose address is unknown here; run beachctl doctor", owner.id)
        }
        (None, _) => {
            format!("{why} another region, which is unknown here; run beachctl doctor")
        }
    };
    Refusal::from(match address.filter(|_| may_redirect && !routers.contains(&conn)) {
        Some(leader) => {
            ErrorReply { leader, ..ErrorReply::new(ErrorCode::NotLeader, effect, message) }
        }
        None => ErrorReply {
            owner: owner.map(Box::new),
            ..ErrorReply::new(ErrorCode::Moved, effect, message)
        },
    })
}
