//! Calls at a node that is starting or has no leader.
//!
//! etcd's clients never repeat a write that got a status. A request that needs a leader therefore
//! waits for one, unless its call has the header `hasleader`:
//!
//! | the node | without `hasleader` | with `hasleader` |
//! |---|---|---|
//! | is starting | calls wait | calls wait |
//! | has no leader | requests that need one wait | new calls fail, and streams end soon |
//! | is restored and waits, in conflict, or removed | requests fail, and streams end | the same |
//! | is unhealthy, and another member serves | requests fail, and streams end | the same |
//! | is cut off | gRPC calls are first [deflected](crate::deflection) | the same |
//!
//! The server [ticks](crate::Calls::tick) when the node becomes ready, which ends these waits.

use crate::call::Call;
use crate::method::Method;
use crate::{Opening, Status};

/// A stream with `hasleader` ends after this many election timeouts without a leader. A client does
/// not reopen such a watch, so an ordinary election must not end it.
const STREAM_TIMEOUTS: u64 = 2;
/// Waits while the node is starting, and then applies `hasleader`.
pub(crate) async fn admit(call: &Call, opening: &Opening) -> Result<(), Status> {
    let is_probe = matches!(
        opening.method,
        Method::Version
            | Method::HttpHealth { .. }
            | Method::Health
            | Method::HealthWatch
            | Method::Status
    );
    if !is_probe {
        let is_patient = opening.method.is_long() && !opening.needs_leader;
        let wait_ns = if is_patient { u64::MAX } else { opening.timeout_ns };
        call.wait_until(wait_ns, |view| !view.is_starting).await;
    }
    if opening.needs_leader && matches!(opening.method, Method::Watch | Method::Authenticate) {
        // The clients of a leader that stops move their watches while its successor is elected.
        // The Go client first logs in with the watch's headers, and ends the watch if that fails.
        wait_for_election(call).await;
    }
    match call.view() {
        view if opening.needs_leader && !view.has_leader => return Err(Status::NO_LEADER),
        view if view.is_starting && !is_probe => return Err(Status::TIMED_OUT),
        _ => {}
    }
    if opening.needs_leader && opening.method.is_long() {
        call.spawn(end_without_leader(call.clone()));
    }
    Ok(())
}

/// Ends the call after a while without a leader. As a separate task, it does not depend on what the
/// client sends or reads.
async fn end_without_leader(call: Call) -> Result<(), Status> {
    loop {
        call.sleep().await;
        if !wait_for_election(&call).await {
            return Err(Status::NO_LEADER);
        }
    }
}

/// Returns false if the node has no leader for longer than an ordinary election takes.
async fn wait_for_election(call: &Call) -> bool {
    let patience_ns = STREAM_TIMEOUTS * call.view().election_timeout_ns;
    call.wait_until(patience_ns, |view| view.has_leader).await
}

/// Makes the node apply all acknowledged changes if it can. The call also works without a
/// leader.
pub(crate) async fn try_to_catch_up(call: &Call) {
    if call.view().has_leader {
        // Ignore errors, because the call's next request reports those that affect it.
        drop(call.catch_up().await);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::FakeNode;
    use crate::{CallId, Calls, Codec, NodeView, Output};
    use beachdb_base::Nanos;

    const SECOND_NS: u64 = 1_000_000_000;

    /// Opens a call with `hasleader`, and returns its output after each second.
    fn outputs<const N: usize>(method: Method, has_leader: [bool; N]) -> [Option<Output>; N] {
        let opening = Opening {
            method,
            codec: Codec::Grpc,
            timeout_ns: 5 * SECOND_NS,
            limit_ns: None,
            token: None,
            needs_leader: true,
            retry: crate::deflection::Retry::Once,
        };
        let mut calls = Calls::default();
        let id: CallId = calls.open(Nanos::ZERO, opening);
        std::array::from_fn(|second| {
            if method == Method::Authenticate && second == 2 {
                calls.receive(id, &[0; 5], true);
            }
            calls.tick();
            while calls.is_runnable() {
                let now = Nanos::ZERO.plus(second as u64 * SECOND_NS);
                let has_leader = has_leader[second];
                let view =
                    NodeView { has_leader, election_timeout_ns: SECOND_NS, ..NodeView::default() };
                let mut node =
                    FakeNode::new(view, |_| assert!(has_leader, "the node would refuse this"));
                calls.poll(now, &mut node);
            }
            calls.take_output_of(id)
        })
    }

    #[test]
    fn new_watch_outlasts_an_election() {
        assert_eq!(outputs(Method::Watch, [false, true, true, true]), [None, None, None, None]);
    }

    #[test]
    fn login_of_a_watch_outlasts_an_election() {
        // The node has no leader when the call opens, and again when its message arrives.
        assert_eq!(outputs(Method::Authenticate, [false, true, false]), [None, None, None]);
    }

    #[test]
    fn new_calls_fail_without_a_leader() {
        let refused = || Some(Output::End(Status::NO_LEADER));
        assert_eq!(outputs(Method::Watch, [false; 3]), [None, None, refused()]);
        assert_eq!(outputs(Method::Authenticate, [false; 3]), [None, None, refused()]);
        assert_eq!(outputs(Method::LeaseKeepAlive, [false]), [refused()]);
    }
}
