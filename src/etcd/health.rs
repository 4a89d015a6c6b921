//! gRPC's health service.
//!
//! etcd reports only that its server runs, and Kubernetes uses this answer for liveness. So under
//! etcd's flags, the node's own health needs the service name [`READINESS`]. Otherwise, a kubelet
//! would restart the last survivor.

use crate::call::Call;
use crate::deflection::Availability;
use crate::messages::HealthCheckRequest;
use crate::messages::HealthCheckResponse;
use crate::probe::read_failure;
use crate::{Code, Status};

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
            call.room().await;
        }
        call.sleep().await;
    }
}
