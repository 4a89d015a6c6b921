//! The admission check of a write. The writes of this node's clients and those that other nodes
//! forward pass the same one, [`check`].

use super::proposals::Load;
use super::throttle::{STALL_RETRY_MS_MIN, Throttle};
use crate::NodeConfig;
use crate::replica::disk::space::{LARGE_WRITE_BYTES, is_put};
use crate::requests::admission::BusyReason;
use crate::requests::admission::fair_queue::UserId;
use crate::requests::admission::session_pace::Registrant;
use crate::requests::context::Context;
use crate::requests::member_space::Shortage;
use crate::requests::{Slot, barrier};
use beachdb_base::access::{AccessChange, AccessEntry};
use beachdb_base::batch::{BatchRef, Op};
use beachdb_base::lease::LeaseChange;
use beachdb_base::limits::{MAX_LEASES, MAX_RANGE_DELETES, reserve_for_others};
use beachdb_base::txn::Txn;
use beachdb_proto::{Effect, ErrorCode, Opcode, Refusal};

/// About the time until the followers report their free space again.
const SPACE_RETRY_MS: u32 = 100;

/// The writes that come before a new one, and are not applied yet.
pub(super) struct Backlog<'a> {
    pub throttle: &'a Throttle,
    /// The bytes of the local writes that wait to be proposed.
    pub unproposed_bytes: usize,
    /// The bytes of the earlier batches in the same forwarded proposal.
    pub proposal_bytes: usize,
    /// All forwarded batches. Admission counts the local ones.
    pub forwarded: Load,
}

/// Refuses a write that exceeds a limit. `txn` is the decoded transaction, if the batch has one.
/// The write is forwarded with `opcode`. After accepting the write, call [`count`].
pub(super) fn check(
    cx: &mut Context,
    backlog: &Backlog<'_>,
    ticket: &Slot,
    opcode: Opcode,
    batch: &BatchRef<'_>,
    txn: Option<&Txn>,
) -> Result<(), Refusal> {
    let ahead = backlog.unproposed_bytes + backlog.proposal_bytes;
    check_uncommitted(cx, ticket.user, batch, ahead)?;
    check_space(cx, batch, txn)?;
    check_space_of_majority(cx, batch, txn, ahead)?;
    barrier::check_write(cx, batch.as_bytes())?;
    let bytes = batch.as_bytes().len();
    backlog.throttle.check(cx, opcode, ticket.deadline, bytes, backlog.unproposed_bytes)?;
    if txn.is_some() {
        return Ok(());
    }
    match batch.internal() {
        None => check_range_deletes(cx, backlog.forwarded, batch),
        Some(Op::Register) => check_new_session(cx, Registrant::Connection(ticket.origin.conn)),
        Some(Op::Access(change)) => match AccessEntry::decode(change.0) {
            Ok(AccessEntry::Change(AccessChange::Session(user))) => {
                check_new_session(cx, Registrant::User(&user))
            }
            // The encoder checks no limits, and an invalid entry would stop every member.
            Err(error) => Err(super::commands::invalid_change(&error)),
            Ok(_) => Ok(()),
        },
        Some(Op::Lease(_)) => match batch.lease() {
            Some(LeaseChange::Grant { owner, .. }) => {
                check_lease_share(cx, backlog.forwarded, owner.as_deref())
            }
            _ => Ok(()),
        },
        Some(_) => Ok(()),
    }
}

/// Counts an accepted write towards the limit on new sessions.
pub(super) fn count(cx: &mut Context, conn: u64, batch: &BatchRef<'_>) {
    match batch.internal() {
        Some(Op::Register) => cx.admission.session_pace.begin(cx.now, Registrant::Connection(conn)),
        Some(Op::Access(change)) => {
            if let Ok(AccessChange::Session(user)) = AccessChange::decode(change.0) {
                cx.admission.session_pace.begin(cx.now, Registrant::User(&user));
            }
        }
        _ => {}
    }
}

fn check_new_session(cx: &mut Context, who: Registrant<'_>) -> Result<(), Refusal> {
    cx.admission.session_pace.check(cx.now, who).map_err(|wait_ns| {
        let message = "too many sessions were registered recently; use one session for many writes";
        cx.retry_later(Effect::NotApplied, whole_ms(wait_ns), message)
    })
}

pub(super) fn whole_ms(ns: u64) -> u32 {
    u32::try_from(ns.div_ceil(1_000_000)).unwrap_or(u32::MAX)
}

/// Limits the uncommitted bytes, because Raft would otherwise refuse the whole turn. `ahead` is the
/// bytes that are proposed before the batch.
fn check_uncommitted(
    cx: &mut Context,
    user: UserId,
    batch: &BatchRef<'_>,
    ahead: usize,
) -> Result<(), Refusal> {
    let waiting = cx.replica.raft().uncommitted_bytes() + ahead;
    let NodeConfig { raft, request_memory, .. } = cx.replica.config();
    let max = raft.max_uncommitted_bytes.min(request_memory.uncommitted_bytes());
    let max = cx.admission.part_of(max, user);
    if beachdb_raft::fits_uncommitted(waiting, batch.as_bytes().len(), max) {
        return Ok(());
    }
    let message = format!("{waiting} bytes wait to be committed, and the limit is {max}");
    Err(cx.admission.busy(Effect::NotApplied, BusyReason::Commit, 0, message))
}

/// Refuses a write that needs space while the node is read-only, or while an alarm is raised.
pub(super) fn check_space(
    cx: &mut Context,
    batch: &BatchRef<'_>,
    txn: Option<&Txn>,
) -> Result<(), Refusal> {
    let bytes = batch.as_bytes().len();

    // An alarm stops only puts and new leases.
    let has_alarm =
        cx.replica.rows().alarms().is_raised() && (batch.internal().is_none() || batch.is_lease());
    let message = match cx.replica.read_only_reason() {
        Some(reason) if !cx.replica.accepts_writes() => reason,
        _ if has_alarm => "a client has raised the alarm NOSPACE; reads and deletes still work. \
            Clear the alarm with etcdctl alarm disarm"
            .to_owned(),
        _ if bytes >= LARGE_WRITE_BYTES && !cx.replica.has_space_for(bytes) => format!(
            "the disk has no space to log and flush a write of {bytes} bytes; smaller writes, reads, \
             and deletes still work"
        ),
        _ => return Ok(()),
    };

    if txn.map_or_else(|| batch.needs_no_space(), |txn| !txn.has_puts()) {
        return Ok(());
    }
    Err(cx.refuse_no_space(Effect::NotApplied, message))
}

/// Refuses a put that a majority of the voters could not store.
pub(super) fn check_space_of_majority(
    cx: &mut Context,
    batch: &BatchRef<'_>,
    txn: Option<&Txn>,
    ahead: usize,
) -> Result<(), Refusal> {
    let bytes = batch.as_bytes().len();
    let shortage = cx.member_space.shortage(cx.now, &cx.replica, ahead, bytes);
    let Some(shortage) = shortage.filter(|_| is_put(batch, txn)) else { return Ok(()) };

    Err(match shortage {
        Shortage::Passing(node) => {
            let message = format!(
                "the majority needs node {node}, whose disk has no space for this write yet"
            );
            cx.admission.busy(Effect::NotApplied, BusyReason::Commit, SPACE_RETRY_MS, message)
        }
        Shortage::Lasting(node) => {
            cx.member_space.note_refusal(cx.now, bytes);
            let message = format!(
                "the majority needs node {node}, whose disk has no space for a write of {bytes} \
                 bytes; reads and deletes still work"
            );
            cx.refuse_no_space(Effect::NotApplied, message)
        }
    })
}

/// The limit on live range deletes is checked here, because the apply step cannot refuse them.
fn check_range_deletes(
    cx: &mut Context,
    forwarded: Load,
    batch: &BatchRef<'_>,
) -> Result<(), Refusal> {
    if !batch.has_range_deletes() {
        return Ok(());
    }
    let live = cx.replica.machine().range_deletes()
        + cx.admission.range_deletes()
        + forwarded.range_deletes;
    let added = batch.range_deletes();
    if live + added <= MAX_RANGE_DELETES {
        return Ok(());
    }
    let message = format!(
        "pending range deletes count as {live}, this write would add {added}, and the limit is \
             {MAX_RANGE_DELETES}; long keys count more than once"
    );
    Err(cx.admission.busy(Effect::NotApplied, BusyReason::Stall, STALL_RETRY_MS_MIN, message))
}

/// Refuses a grant that would leave too few leases to other users. The apply step checks only
/// the total, so nodes of all versions agree on its result.
fn check_lease_share(cx: &Context, forwarded: Load, owner: Option<&str>) -> Result<(), Refusal> {
    let Some(owner) = owner else { return Ok(()) };
    let leases = cx.replica.rows().leases();
    let own = leases.owned_by(owner);
    let total = leases.stats().live as usize;
    // Each grant that is not applied yet may belong to this user.
    let pending = cx.admission.grants() + forwarded.grants;
    if total + pending + reserve_for_others(own + pending, MAX_LEASES) < MAX_LEASES {
        return Ok(());
    }
    let message = format!(
        "{owner} has {own} of the cluster's {total} leases, and the rest of the limit of \
             {MAX_LEASES} is reserved for other users; revoke some, or let keys share a lease"
    );
    Err(Refusal::new(ErrorCode::LeaseLimit, Effect::NotApplied, message))
}
