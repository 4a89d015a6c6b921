//! Maintenance.Alarm. There are two sources of alarms:
//!
//! - A node raises NOSPACE while it refuses puts, and CORRUPT after a read error. Only this node
//!   reports these alarms, and it clears them itself.
//! - A client raises NOSPACE to stop all puts of the cluster. Such an alarm is replicated, and
//!   stays until a client clears it.

use crate::call::Call;
use crate::messages::{AlarmMember, AlarmRequest, AlarmResponse};
use crate::{Code, Status, users};
use beachdb_base::access::AccessChange;
use beachdb_proto::Summary;

const GET: i32 = 0;
const ACTIVATE: i32 = 1;
const DEACTIVATE: i32 = 2;
const ANY: i32 = 0;
const NOSPACE: i32 = 1;
const CORRUPT: i32 = 2;

/// The node's own alarms, with their reasons.
fn own(status: &Summary) -> impl Iterator<Item = (i32, &String)> {
    let reasons = [(NOSPACE, &status.read_only), (CORRUPT, &status.read_fault)];
    reasons.into_iter().filter_map(|(alarm, reason)| Some((alarm, reason.as_ref()?)))
}

/// All alarms as the errors of Maintenance.Status.
pub(crate) fn errors(status: &Summary) -> Vec<String> {
    let raised = status.alarms.iter().map(|member| format!("memberID:{member} alarm:NOSPACE "));
    own(status).map(|(_, reason)| reason.clone()).chain(raised).collect()
}

pub(crate) async fn alarm(call: &Call, request: AlarmRequest) -> Result<AlarmResponse, Status> {
    let AlarmRequest { action, member_id, alarm } = request;
    if action == GET {
        return list(call, alarm).await;
    }
    call.require_admin()?;

    let on = match (action, alarm) {
        (ACTIVATE, NOSPACE) => Some(true),
        (ACTIVATE, _) => {
            return Err(Status::own(
                Code::Unimplemented,
                "a client can raise only the alarm NOSPACE",
            ));
        }
        (DEACTIVATE, NOSPACE) => {
            call.catch_up().await?;
            let status = call.summary().await?;
            status.alarms.contains(&member_id).then_some(false)
        }
        (DEACTIVATE, _) => None,
        _ => return Err(Status::own(Code::InvalidArgument, "unknown action for an alarm")),
    };
    if let Some(on) = on {
        users::change_access(call, AccessChange::Alarm { member: member_id, on }).await?;
    }
    let alarms = on.map(|_| AlarmMember { member_id, alarm }).into_iter().collect();
    Ok(AlarmResponse { header: call.last_header(), alarms })
}

/// Lists the alarms without asking the leader, so that a node can always report its own alarms.
async fn list(call: &Call, kind: i32) -> Result<AlarmResponse, Status> {
    let status = call.summary().await?;
    let own = own(&status).map(|(alarm, _)| (call.view().member_id, alarm));
    let all: std::collections::BTreeSet<_> =
        status.alarms.iter().map(|&member| (member, NOSPACE)).chain(own).collect();
    let alarms = all.into_iter().filter(|(_, alarm)| kind == ANY || kind == *alarm);
    let alarms = alarms.map(|(member_id, alarm)| AlarmMember { member_id, alarm }).collect();
    Ok(AlarmResponse { header: call.last_header(), alarms })
}
