//! [`LimitHits`]: counts why the server has refused, delayed, or disconnected clients.

use crate::clients::refused_clients::refusal_json;
use crate::observation::metrics::{Metric, Scrape};
use beachdb_base::Nanos;
use serde_json::Value;
use std::net::SocketAddr;

/// The shortest time between two log lines about one limit.
const LOG_NS: u64 = 10_000_000_000;

/// `proto-spec/status.md#limits` has the remedy for each.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Limit {
    /// A connection was refused or replaced at `max-connections`.
    Connections,
    /// The same at the limit on HTTP/2 connections.
    Http2Connections,
    /// A connection was refused, replaced, or closed, because the process is short of memory.
    ConnectionMemory,
    /// A request was refused, because requests fill their memory.
    RequestMemory,
    /// A result was refused, because unsent replies fill their memory.
    ReplyMemory,
    /// A sweep has found that large reads must wait for this memory.
    ReplyWait,
    /// A client has stopped reading.
    SlowReader,
    /// A TLS handshake has stalled.
    Handshake,
    /// A connection was idle, or its request has stalled.
    Timeout,
    /// The client's host has stopped answering.
    DeadHost,
    /// The node has replied `BUSY`, and counts the reasons itself.
    Busy,
    /// A gRPC connection was refused, because the node does not serve.
    NotServing,
    /// A stream or a connection has violated HTTP/2.
    ProtocolError,
}

/// Each limit with its label.
const LIMITS: [(Limit, &str); 13] = [
    (Limit::Connections, "connections"),
    (Limit::Http2Connections, "http2_connections"),
    (Limit::ConnectionMemory, "connection_memory"),
    (Limit::RequestMemory, "request_memory"),
    (Limit::ReplyMemory, "reply_memory"),
    (Limit::ReplyWait, "reply_wait"),
    (Limit::SlowReader, "slow_reader"),
    (Limit::Handshake, "handshake"),
    (Limit::Timeout, "timeout"),
    (Limit::DeadHost, "dead_host"),
    (Limit::Busy, "busy"),
    (Limit::NotServing, "not_serving"),
    (Limit::ProtocolError, "protocol_error"),
];

#[derive(Clone, Copy, Debug, Default)]
struct Hits {
    count: u64,
    last: Option<(Nanos, SocketAddr)>,
    next_log: Nanos,
}

/// The hits of each limit since the start of the process.
#[derive(Debug, Default)]
pub struct LimitHits([Hits; LIMITS.len()]);

impl LimitHits {
    /// Counts a hit, and returns whether the caller should log it.
    #[must_use]
    pub fn note(&mut self, now: Nanos, limit: Limit, client: SocketAddr) -> bool {
        let hits = &mut self.0[limit as usize];
        hits.count += 1;
        hits.last = Some((now, client));
        if now < hits.next_log {
            return false;
        }
        hits.next_log = now.plus(LOG_NS);
        true
    }

    pub fn metrics(&self, out: &mut Scrape) {
        for (limit, label) in LIMITS {
            out.of(Metric::LimitHits, label, self.0[limit as usize].count);
        }
    }

    /// The limits that were hit, as the list of clients shows them.
    pub fn json(&self, now: Nanos) -> Vec<Value> {
        let of_limit = |(limit, label): (Limit, &str)| {
            let Hits { count, last, .. } = self.0[limit as usize];
            Some(refusal_json(now, None, label, count, last?))
        };
        LIMITS.into_iter().filter_map(of_limit).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_hit_is_counted_but_few_are_logged() {
        let mut hits = LimitHits::default();
        let client = "192.0.2.1:5000".parse().unwrap();
        let logged = [0, 1, LOG_NS - 1, LOG_NS].map(|at| hits.note(Nanos(at), Limit::Busy, client));
        assert_eq!(logged, [true, false, false, true]);
        assert_eq!(hits.json(Nanos(LOG_NS))[0]["count"], 4);
        assert!(hits.note(Nanos(LOG_NS), Limit::Timeout, client));
    }
}
