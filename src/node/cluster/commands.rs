//! The checks and refusals that the commands of an operator share.

use crate::replica::Phase;
use crate::replica::raft::peers::NO_LEADER_RETRY_MS;
use crate::requests::admission::access;
use crate::requests::context::Context;
use crate::requests::table::Slot;
use crate::requests::{Requests, barrier};
use beachdb_proto::{Effect, ErrorCode, Opcode, Refusal, Response};
use bytes::Bytes;

/// Refuses a command unless this node leads, and can judge the rights of its sender.
pub(super) fn check_leader(cx: &mut Context, requests: &Requests) -> Result<(), Refusal> {
    if cx.replica.phase() != Phase::Running {
        let message = "the server is shutting down";
        return Err(Refusal::new(ErrorCode::ShuttingDown, Effect::NotApplied, message));
    }
    if cx.replica.state().is_out_of_service() {
        return Err(barrier::refusal(cx, Effect::NotApplied));
    }
    if !cx.replica.leads() {
        return Err(cx.no_leader(Opcode::Admin));
    }
    check_forwarded_users(cx, requests)
}

/// Authorizes an admin's command again after it has waited for another node or for a job.
pub(super) fn check_admin_again(
    cx: &mut Context,
    requests: &Requests,
    ticket: &Slot,
) -> Result<(), Refusal> {
    check_forwarded_users(cx, requests)?;
    access::check_admin_again(cx, ticket)
}

/// Refuses an admin's command while another node may have acknowledged a change of users that this
/// leader has not applied.
fn check_forwarded_users(cx: &mut Context, requests: &Requests) -> Result<(), Refusal> {
    match requests.writes.proposals.awaits_user_change(&cx.replica) {
        true => Err(access::users_unknown(cx, Opcode::Admin)),
        false => Ok(()),
    }
}

/// The reply to a command that has succeeded without a log entry.
pub(super) fn done(cx: &Context) -> Response {
    let index = cx.replica.machine().applied().0;
    let seq = cx.replica.machine().last_seq();
    Response::Written { index, first_seq: seq, last_seq: seq }
}

/// The reply that carries the result of a query, or a part of a backup or an archive.
pub(super) fn value(cx: &Context, value: impl Into<Bytes>) -> Response {
    let applied = cx.replica.machine().last_seq();
    Response::Value { seq: applied, applied, value: value.into() }
}

/// The command has to wait for another one.
pub(super) fn busy(cx: &mut Context, why: &str) -> Refusal {
    cx.retry_later(Effect::NotApplied, NO_LEADER_RETRY_MS, why)
}

/// A command that cannot be carried out.
pub(super) fn refusal(message: impl Into<String>) -> Refusal {
    Refusal::new(ErrorCode::BadRequest, Effect::NotApplied, message)
}
