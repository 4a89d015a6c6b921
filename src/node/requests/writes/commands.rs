//! The commands of an admin that are writes: changes of users, and a higher history floor.

use super::Writes;
use crate::requests::admission::Arrival;
use crate::requests::context::Context;
use crate::types::error_reply;
use beachdb_base::SequenceNumber;
use beachdb_base::access::{AccessChange, AccessEntry, AccessRefusal, Secret};
use beachdb_base::batch::{BatchRef, WriteBatch};
use beachdb_proto::{Effect, ErrorCode, Response};

/// Admits a change of users. The apply step decides whether the change is valid.
pub(crate) fn change_users(
    cx: &mut Context,
    writes: &mut Writes,
    arrival: &Arrival,
    change: Secret<'_>,
) -> Result<(), Response> {
    let refused =
        |message: String| Err(error_reply(ErrorCode::BadRequest, Effect::NotApplied, message));
    let decoded = match AccessEntry::decode(change.0) {
        Ok(AccessEntry::Change(decoded)) => decoded,
        Ok(AccessEntry::TokenUse(_)) => return admit_access(cx, writes, arrival, change),
        Ok(AccessEntry::Roster(_)) => unreachable!("`Cluster` takes the changes of members"),
        Err(e) => return refused(format!("invalid change of users: {e}")),
    };
    if let AccessChange::Session(_) = decoded {
        return refused("use REGISTER to register a session".into());
    }
    // Without a login as an admin, this would lock out the sender, and perhaps every user.
    let admin = cx.user_of(arrival.caller()).cloned();
    if decoded == AccessChange::Require(true) && !admin.as_ref().is_some_and(|user| user.admin) {
        return refused("authentication was not enabled. Log in as an admin first, so that you cannot lock yourself out".into());
    }
    // The apply step checks this only if the cluster requires logins. `--auth on` also requires
    // them.
    let users = cx.replica.rows().users();
    if cx.replica.requires_login() && !users.required() && users.removes_last_admin(&decoded) {
        return refused(AccessRefusal::LastAdmin.to_string());
    }
    admit_access(cx, writes, arrival, change)?;
    let by = admin.map_or_else(|| "\"no login\"".to_owned(), |user| user.name);
    log::info!("users: change requested by={by} change={:?}", decoded.to_string());
    Ok(())
}

fn admit_access(
    cx: &mut Context,
    writes: &mut Writes,
    arrival: &Arrival,
    change: Secret<'_>,
) -> Result<(), Response> {
    let batch = WriteBatch::access(change);
    let batch = BatchRef::parse(batch.as_bytes()).expect("a WriteBatch is a valid batch");
    writes.admit(cx, arrival, batch)
}

/// Admits a write that makes the history begin at `floor`. It is answered when it is applied.
pub(crate) fn trim_history(
    cx: &mut Context,
    writes: &mut Writes,
    arrival: &Arrival,
    floor: SequenceNumber,
) -> Result<(), Response> {
    let batch = WriteBatch::floor(floor);
    let batch = BatchRef::parse(batch.as_bytes()).expect("a WriteBatch is a valid batch");
    // A follower may know an older floor, but apply never lowers the floor.
    writes.check(cx, arrival, &batch, None)?;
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
            let ticket = cx.admission.admit(cx.now, arrival)?;
            writes.add(ticket, batch);
            log::info!("history: trim requested floor={floor}");
            return Ok(());
        }
    };
    Err(error_reply(ErrorCode::BadRequest, Effect::NotApplied, problem))
}
