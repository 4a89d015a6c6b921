//! [`CallObserver`]: reports the outcome and the duration of each call to the server's metrics.
//!
//! As in etcd, a JSON call counts as the gRPC call that it stands for. The pages do not count.

use crate::method::Method;
use crate::{Code, Opening};
use beachdb_base::Nanos;
use std::rc::Rc;

/// A method of a gRPC service.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct GrpcMethod(Method);

impl GrpcMethod {
    /// The methods whose series etcd's dashboard needs even before their first call.
    pub const ON_DASHBOARD: [Self; 3] =
        [Self(Method::Range), Self(Method::Watch), Self(Method::LeaseKeepAlive)];

    /// The methods that have their own metrics.
    pub const RANGE_AND_TXN: [Self; 3] =
        [Self(Method::Range), Self(Method::RangeStream), Self(Method::Txn)];

    /// Whether it waits for another client, so that its duration is no sign of a slow server.
    #[must_use]
    pub const fn waits_for_lock(self) -> bool {
        matches!(self.0, Method::Lock | Method::Campaign)
    }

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
    /// A call has begun.
    fn started(&self, _method: GrpcMethod) {}
    /// A stream has received and sent this many further messages.
    fn streamed(&self, _method: GrpcMethod, _received: u64, _sent: u64) {}
    /// A figure of the watches has changed.
    fn add(&self, _figure: WatchFigure, _change: i64) {}
    /// A call has ended after `ns` nanoseconds. `code` is `None` if its client has canceled it
    /// before its deadline.
    fn handled(&self, method: GrpcMethod, code: Option<Code>, ns: u64);
}

/// A figure of the watches of all connections.
#[derive(Clone, Copy, Debug)]
pub enum WatchFigure {
    /// The open streams.
    Streams,
    /// The open watches.
    Watchers,
    /// The events in the responses that their clients have not taken yet.
    PendingEvents,
}

/// Adds a count to a [`WatchFigure`], and subtracts it when dropped.
pub(crate) struct Counted {
    observer: Option<Rc<dyn CallObserver>>,
    figure: WatchFigure,
    count: i64,
}

impl Counted {
    pub fn new(reports: &CallReports, figure: WatchFigure, count: usize) -> Self {
        let observer = reports.observer.clone();
        let mut counted = Self { observer, figure, count: 0 };
        counted.set(count);
        counted
    }

    pub fn set(&mut self, count: usize) {
        let change = count as i64 - std::mem::replace(&mut self.count, count as i64);
        if let Some(observer) = self.observer.as_ref().filter(|_| change != 0) {
            observer.add(self.figure, change);
        }
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.set(0);
    }
}

/// The start of a call.
#[derive(Clone, Copy, Default)]
pub(crate) struct CallStart {
    pub method: Method,
    at: Nanos,
    timeout_ns: u64,
}

impl CallStart {
    pub const fn new(opening: &Opening, at: Nanos) -> Self {
        Self { method: opening.method, at, timeout_ns: opening.timeout_ns }
    }

    /// Whether a client that cancels the call after `ns` nanoseconds has reached its deadline.
    ///
    /// A gRPC client cancels a call at its deadline, usually just before the node would refuse it.
    /// etcd's alert rules ignore canceled calls, so they would miss a node that never answers. The
    /// client's timer starts earlier than the node's, so the last tenth of the timeout counts, too.
    const fn has_timed_out(self, ns: u64) -> bool {
        !self.method.is_long() && ns >= self.timeout_ns - self.timeout_ns / 10
    }
}

/// The starts and ends of one connection's calls that are not reported yet. They wait for the end
/// of the run, because a transport cancels calls without a time.
#[derive(Default)]
pub(crate) struct CallReports {
    pub observer: Option<Rc<dyn CallObserver>>,
    started: Vec<Method>,
    calls: Vec<(CallStart, Option<Code>)>,
}

impl CallReports {
    pub fn start(&mut self, method: Method) {
        if method.grpc().is_some() {
            self.started.push(method);
        }
    }

    pub fn end(&mut self, start: CallStart, code: Option<Code>) {
        if start.method.grpc().is_some() {
            self.calls.push((start, code));
        }
    }

    /// Counts the messages of a stream. Those of a unary call follow from its start and its end.
    pub fn stream(&self, method: Method, received: u64, sent: u64) {
        if let Some(observer) = self.observer.as_ref().filter(|_| method.is_stream()) {
            observer.streamed(GrpcMethod(method), received, sent);
        }
    }

    pub fn report(&mut self, now: Nanos) {
        for method in self.started.drain(..) {
            if let Some(observer) = &self.observer {
                observer.started(GrpcMethod(method));
            }
        }
        for (start, code) in self.calls.drain(..) {
            if let Some(observer) = &self.observer {
                let ns = now.since(start.at);
                let code = code.or(start.has_timed_out(ns).then_some(Code::DeadlineExceeded));
                observer.handled(GrpcMethod(start.method), code, ns);
            }
        }
        // A burst of calls must not leave its memory behind.
        self.started.shrink_to(64);
        self.calls.shrink_to(64);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::Cell;

    impl CallObserver for Cell<Option<Code>> {
        fn handled(&self, _: GrpcMethod, code: Option<Code>, _: u64) {
            self.set(code);
        }
    }

    /// The reported code of a call with a timeout of 1,000 ns that ends after `ns`.
    fn reported(method: Method, code: Option<Code>, ns: u64) -> Option<Code> {
        let seen = Rc::new(Cell::new(Some(Code::Internal)));
        let mut ended = CallReports { observer: Some(seen.clone()), ..CallReports::default() };
        ended.end(CallStart { method, at: Nanos::ZERO, timeout_ns: 1_000 }, code);
        ended.report(Nanos::ZERO.plus(ns));
        seen.get()
    }

    #[test]
    fn cancel_at_the_deadline_is_a_timeout() {
        assert_eq!(reported(Method::Put, None, 899), None);
        assert_eq!(reported(Method::Put, None, 900), Some(Code::DeadlineExceeded));
        assert_eq!(reported(Method::Put, Some(Code::NotFound), 2_000), Some(Code::NotFound));
        assert_eq!(reported(Method::Watch, None, 2_000), None);
        assert_eq!(reported(Method::Lock, None, 2_000), None);
    }
}
