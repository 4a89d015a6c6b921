//! Maintenance.Alarm. There are two sources of alarms:
//!
//! - A node has NOSPACE while it refuses puts, and CORRUPT after a read error. Only this node
//!   reports them, and they end without a request.
//! - A client raises NOSPACE to stop all puts of the cluster. Such an alarm is replicated, and
//!   stays until a client clears it.

use crate::call::Call;
use crate::messages::{AlarmMember, AlarmRequest, AlarmResponse};
use crate::{Code, Status};
use beachdb_base::access::AccessChange;
use beachdb_proto::Request;
use serde_json::Value;

const GET: i32 = 0;
const ACTIVATE: i32 = 1;
const DEACTIVATE: i32 = 2;
const ANY: i32 = 0;
const NOSPACE: i32 = 1;
const CORRUPT: i32 = 2;
/// The alarms of a node, and the fields of STATUS that have their reasons.
const OWN: [(i32, &str); 2] = [(NOSPACE, "read_only"), (CORRUPT, "read_fault")];

/// The member numbers of the alarms that clients have raised.
fn raised(status: &Value) -> impl Iterator<Item = u64> {
    status["alarms"].as_array().into_iter().flatten().filter_map(Value::as_u64)
}

/// All alarms as the errors of Maintenance.Status.
pub(crate) fn errors(status: &Value) -> Vec<String> {
    let own = OWN.iter().filter_map(|(_, field)| status[field].as_str().map(str::to_owned));
    own.chain(raised(status).map(|member| format!("memberID:{member} alarm:NOSPACE "))).collect()
}

pub(crate) async fn alarm(call: &Call, request: AlarmRequest) -> Result<AlarmResponse, Status> {
    let AlarmRequest { action, member_id, alarm } = request;
    let on = match (action, alarm) {
        (GET, _) => return list(call, alarm).await,
        (ACTIVATE, NOSPACE) => Some(true),
        (ACTIVATE, _) => {
            return Err(Status::own(
                Code::Unimplemented,
                "a client can raise only the alarm NOSPACE",
            ));
        }
        (DEACTIVATE, NOSPACE) => {
            let status = call.current_document(Request::Status).await?;
            raised(&status).any(|member| member == member_id).then_some(false)
        }
        (DEACTIVATE, _) => None,
        _ => return Err(Status::own(Code::InvalidArgument, "unknown action for an alarm")),
    };
    match on {
        Some(on) => {
            call.change_access(AccessChange::Alarm { member: member_id, on }).await?;
        }
        None => call.require_admin()?,
    }
    let alarms = on.map(|_| AlarmMember { member_id, alarm }).into_iter().collect();
    Ok(AlarmResponse { header: call.last_header(), alarms })
}

/// Lists the alarms without asking the leader, so that a node can always report its own alarms.
async fn list(call: &Call, wanted: i32) -> Result<AlarmResponse, Status> {
    let status = call.document(Request::Status).await?;
    let own = OWN.iter().filter(|(_, field)| !status[field].is_null());
    let own = own.map(|(alarm, _)| (call.view().member_id, *alarm));
    let all: std::collections::BTreeSet<_> =
        raised(&status).map(|member| (member, NOSPACE)).chain(own).collect();
    let alarms = all.into_iter().filter(|(_, alarm)| wanted == ANY || wanted == *alarm);
    let alarms = alarms.map(|(member_id, alarm)| AlarmMember { member_id, alarm }).collect();
    Ok(AlarmResponse { header: call.last_header(), alarms })
}
