//! [`CallObserver`]: reports the outcome and the duration of each call to the server's metrics.
//!
//! As in etcd, a JSON call counts as the gRPC call that it stands for. The pages do not count.

use crate::Code;
use crate::route::Method;
use beachdb_base::Nanos;
use std::rc::Rc;

/// A method of a gRPC service.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct GrpcMethod(Method);

impl GrpcMethod {
    /// A small number that differs for each method.
    #[must_use]
    pub fn index(self) -> usize {
        self.0.grpc().map_or(0, |(index, _)| index)
    }

    /// The name of its service, and its own name.
    #[must_use]
    pub fn names(self) -> (&'static str, &'static str) {
        self.0.grpc().and_then(|(_, path)| path[1..].split_once('/')).unwrap_or_default()
    }

    /// `unary`, `server_stream`, or `bidi_stream`.
    #[must_use]
    pub const fn kind(self) -> &'static str {
        match self.0 {
            Method::Watch | Method::LeaseKeepAlive => "bidi_stream",
            method if method.is_stream() => "server_stream",
            _ => "unary",
        }
    }

    /// Whether it may change keys or leases.
    #[must_use]
    pub const fn is_write(self) -> bool {
        matches!(self.0, Method::Put | Method::DeleteRange | Method::Txn | Method::Compact)
            || matches!(self.0, Method::LeaseGrant | Method::LeaseRevoke)
    }
}

/// Counts the calls of all connections.
pub trait CallObserver {
    /// A call has ended after `ns` nanoseconds. `code` is `None` if its client has canceled it.
    fn handled(&self, method: GrpcMethod, code: Option<Code>, ns: u64);
}

/// The calls of one connection that have ended and are not reported yet. They wait for the end of
/// the run, because a transport cancels calls without a time.
#[derive(Default)]
pub(crate) struct EndedCalls {
    pub observer: Option<Rc<dyn CallObserver>>,
    calls: Vec<(GrpcMethod, Option<Code>, Nanos)>,
}

impl EndedCalls {
    pub fn add(&mut self, method: Method, code: Option<Code>, began: Nanos) {
        if method.grpc().is_some() {
            self.calls.push((GrpcMethod(method), code, began));
        }
    }

    pub fn report(&mut self, now: Nanos) {
        for (method, code, began) in self.calls.drain(..) {
            if let Some(observer) = &self.observer {
                observer.handled(method, code, now.since(began));
            }
        }
        // A burst of calls must not leave its memory behind.
        self.calls.shrink_to(64);
    }
}
