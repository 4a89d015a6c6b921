//! Ends a stream, a Lock, or a Campaign after the time in its `grpc-timeout`. Other calls need no
//! timer, because their requests to the node have this deadline.

use crate::call::Call;
use crate::{Code, Status};
use std::borrow::Cow;

const EXCEEDED: Status =
    Status { code: Code::DeadlineExceeded, message: Cow::Borrowed("context deadline exceeded") };

/// Starts a task that ends the call at the first tick after its time limit, if it has one.
pub(crate) fn start(call: &Call) {
    if call.ends_at.is_some() {
        let own = call.clone();
        call.spawn(async move {
            loop {
                own.sleep().await;
                remaining_ms(&own)?;
            }
        });
    }
}

/// How long the call may still wait, rounded up. Fails after its time limit.
pub(crate) fn remaining_ms(call: &Call) -> Result<u32, Status> {
    match call.ends_at.map_or(u64::MAX, |at| at.since(call.now())) {
        0 => Err(EXCEEDED),
        ns => Ok(u32::try_from(ns.div_ceil(1_000_000)).unwrap_or(u32::MAX)),
    }
}
