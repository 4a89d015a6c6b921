//! gRPC's health service, and the probes on the client port.
//!
//! etcd reports only that its server runs, and Kubernetes uses this answer for liveness. So under
//! etcd's flags, the node's own health needs the service name [`READINESS`]. Otherwise, a kubelet
//! would restart the last survivor.

use crate::call::Call;
use crate::deflection::Availability;
use crate::messages::HealthCheckRequest;
use crate::messages::HealthCheckResponse;
use crate::probe::{Check, Condition, Probe, ReadFailures};
use crate::{Code, Output, Status};

const READINESS: &str = "readiness";

const SERVING: i32 = 1;
const NOT_SERVING: i32 = 2;
const SERVICE_UNKNOWN: i32 = 3;

/// The status of a service whose status never changes.
fn fixed_status(call: &Call, request: HealthCheckRequest) -> Option<i32> {
    if !call.shared().api.settings.has_etcd_flags || request.service == READINESS {
        return None;
    }
    Some(if request.service.is_empty() { SERVING } else { SERVICE_UNKNOWN })
}

/// An ordinary election does not change the status.
async fn status(call: &Call, fixed: Option<i32>) -> i32 {
    if let Some(status) = fixed {
        return status;
    }
    let is_healthy = call.shared().availability == Availability::Normal;
    if is_healthy && read_failure(call, true).await.is_none() { SERVING } else { NOT_SERVING }
}

/// Health.Check.
pub(crate) async fn check(
    call: &Call,
    request: HealthCheckRequest,
) -> Result<HealthCheckResponse, Status> {
    match status(call, fixed_status(call, request)).await {
        SERVICE_UNKNOWN => Err(Status { code: Code::NotFound, message: "unknown service".into() }),
        status => Ok(HealthCheckResponse { status }),
    }
}

/// Health.Watch: sends the status, and then each change.
pub(crate) async fn watch(call: &Call) -> Result<(), Status> {
    let fixed = fixed_status(call, call.message().await?.unwrap_or_default());
    let mut sent = None;
    loop {
        let status = status(call, fixed).await;
        if sent.replace(status) != Some(status) {
            call.send(&HealthCheckResponse { status });
            call.writable().await;
        }
        call.sleep().await;
    }
}

/// Why a read fails. The read runs as the server itself, because a probe needs no login.
async fn read_failure(call: &Call, is_serializable: bool) -> Option<String> {
    let barrier = call.shared().barrier;
    if let Some(state) = barrier {
        return Some(in_state(state));
    }
    if !is_serializable && !call.view().has_leader {
        return Some(Status::NO_LEADER.message.into_owned());
    }
    if !is_serializable && call.shared().availability != Availability::Normal {
        return Some(in_state("unhealthy"));
    }
    let failed = call.as_server().last_seq(is_serializable).await.err();
    failed.map(|status| status.message.into_owned())
}

/// The failure of a node whose state refuses clients.
pub(crate) fn in_state(state: &str) -> String {
    format!("the state of this member is `{state}`; run beachctl doctor")
}

/// Answers a probe on the client port, with real reads.
pub(crate) async fn probe(call: &Call, probe: Probe) -> Result<(), Status> {
    let view = call.view();
    let condition = Condition { lacks_leader: !view.has_leader, ..call.shared().condition };
    let mut reads = ReadFailures::default();
    // `/health` reports only the first failure.
    let needs_reads = !probe.is_health() || probe.answer(condition, &reads).0;
    // A node that waits for its first leader or for an operator refuses reads, but
    // a restart would not help.
    let is_waiting = view.is_starting && !probe.is_health() || call.shared().barrier.is_some();
    if needs_reads && probe.has(Check::Serializable) && !is_waiting {
        reads.serializable = read_failure(call, true).await;
    }
    if needs_reads && probe.has(Check::Linearizable) {
        reads.linearizable = read_failure(call, false).await;
    }
    let (passes, body) = probe.answer(condition, &reads);
    let code = if passes { Code::Ok } else { Code::Unavailable };
    call.output(Output::Whole(code.http(), body.into()));
    Ok(())
}
