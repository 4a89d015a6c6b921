//! The commands of an admin that are writes: changes of users, and a higher history floor.

use super::Writes;
use crate::requests::Ticket;
use crate::requests::context::Context;
use beachdb_base::SequenceNumber;
use beachdb_base::access::{AccessChange, AccessError, AccessRefusal, SERVER_USER, Secret};
use beachdb_base::batch::{BatchRef, WriteBatch};
use beachdb_proto::{Effect, ErrorCode, Refusal};

/// Admits a change of users. The apply step decides whether the change is valid.
pub(crate) fn change_users(
    cx: &mut Context,
    writes: &mut Writes,
    ticket: &Ticket,
    change: &AccessChange,
) -> Result<(), Refusal> {
    let refused = |message| Err(Refusal::new(ErrorCode::BadRequest, Effect::NotApplied, message));
    if let AccessChange::Session(_) = change {
        return refused("use REGISTER to register a session");
    }
    // Without a login as an admin, this would lock out the sender, and perhaps every user.
    let admin = cx.user_of(ticket.caller()).cloned();
    let is_admin = ticket.user.0 == SERVER_USER || admin.as_ref().is_some_and(|user| user.admin);
    if *change == AccessChange::Require(true) && !is_admin {
        return refused(
            "authentication was not enabled. Log in as an admin first, so that you cannot lock yourself out",
        );
    }
    // The apply step checks this only if the cluster requires logins. `--auth on` also requires
    // them.
    let users = cx.replica.rows().users();
    if cx.replica.requires_login() && !users.required() && users.removes_last_admin(change) {
        return Err(AccessRefusal::LastAdmin.into());
    }

    writes.admit_own(cx, ticket, &WriteBatch::access(Secret(&change.encode())))?;
    let by = admin.map_or_else(|| "\"no login\"".to_owned(), |user| user.name);
    log::info!("users: change requested by={by} change={:?}", change.to_string());
    Ok(())
}

/// Admits a write that makes the history begin at `floor`. It is answered when it is applied.
pub(crate) fn trim_history(
    cx: &mut Context,
    writes: &mut Writes,
    ticket: &Ticket,
    floor: SequenceNumber,
) -> Result<(), Refusal> {
    let batch = WriteBatch::floor(floor);
    let batch = BatchRef::parse(batch.as_bytes()).expect("a WriteBatch is a valid batch");
    // A follower may know an older floor, but apply never lowers the floor.
    writes.check(cx, ticket, &batch, None)?;
    let last = cx.replica.machine().last_seq();
    let problem = match cx.replica.rows().floor() {
        None => {
            "this cluster keeps no history yet: the first watch, transaction, or lease begins one"
                .into()
        }
        Some(present) if floor <= present => {
            format!("the history already begins at sequence number {present}")
        }
        Some(_) if floor > last => {
            format!("sequence number {floor} does not exist yet: the last one is {last}")
        }
        Some(_) => {
            cx.admit(ticket)?;
            writes.add(ticket, batch);
            log::info!("history: trim requested floor={floor}");
            return Ok(());
        }
    };
    Err(Refusal::new(ErrorCode::BadRequest, Effect::NotApplied, problem))
}

pub(crate) fn invalid_change(error: &AccessError) -> Refusal {
    let message = format!("invalid change of users: {error}");
    Refusal::new(ErrorCode::BadRequest, Effect::NotApplied, message)
}
