//! [`Caller`]: the connection of a simulated client to a random node, with the requests that wait
//! for a reply.

use super::users::millis;
use crate::hooks::ClientPort;
use beachdb_base::Nanos;
use beachdb_env::sim::SimRandom;
use beachdb_node::Origin;
use beachdb_proto::Request;
use std::collections::BTreeMap;

/// How long after the request's deadline a client waits for a reply.
const PATIENCE_MS: u64 = 300;

/// The connection and the pending request of one simulated client. `T` is what the client keeps of
/// a request.
pub struct Caller<T> {
    /// A client without a stream of its own draws from this one.
    pub random: SimRandom,
    conn: Option<u64>,
    last_request: u64,
    /// By request id, each with the time at which the client stops waiting.
    asked: BTreeMap<u64, (T, Nanos)>,
    /// When the client acts again, if no request waits then.
    pub resumes_at: Nanos,
}

impl<T> Caller<T> {
    /// The client acts for the first time at `first_at`.
    #[must_use]
    pub const fn new(random: SimRandom, first_at: Nanos) -> Self {
        Self { random, conn: None, last_request: 0, asked: BTreeMap::new(), resumes_at: first_at }
    }

    /// When [`Caller::is_free`] is to be called next.
    #[must_use]
    pub fn next_at(&self, stopped: bool) -> Nanos {
        let patience = self.asked.values().map(|(_, until)| *until).min();
        patience.unwrap_or(if stopped { Nanos::MAX } else { self.resumes_at })
    }

    /// Whether it is time for a new request. Closes the connection if a reply is overdue.
    pub fn is_free(&mut self, port: &mut ClientPort) -> bool {
        if self.asked.values().any(|(_, until)| *until <= port.now()) {
            self.leave(port);
        }
        self.asked.is_empty() && self.resumes_at <= port.now()
    }

    /// Sends a request with a random deadline, and returns its origin.
    pub fn send(&mut self, port: &mut ClientPort, request: &Request<'_>, asked: T) -> Origin {
        let origin = self.next_origin(port);
        let deadline_ms = 100 + self.random.below(3_900);
        port.send(origin.conn, origin.request_id, request, deadline_ms as u32);
        self.await_reply(origin, port.now().plus(millis(deadline_ms)), asked);
        origin
    }

    /// Numbers the next request. Connects to a random node, unless the client has a connection.
    pub fn next_origin(&mut self, port: &mut ClientPort) -> Origin {
        let slot = self.random.below(port.nodes() as u64) as usize;
        let conn = *self.conn.get_or_insert_with(|| port.connect(slot));
        self.last_request += 1;
        Origin { conn, request_id: self.last_request }
    }

    /// Waits for the reply to a request that the node must answer by `due`.
    pub fn await_reply(&mut self, origin: Origin, due: Nanos, asked: T) {
        self.asked.insert(origin.request_id, (asked, due.plus(millis(PATIENCE_MS))));
    }

    /// The request that a reply belongs to, if it is one of this client. The client then pauses for
    /// up to `think_ms`.
    pub fn answered(&mut self, origin: Origin, now: Nanos, think_ms: u64) -> Option<T> {
        self.conn.filter(|conn| *conn == origin.conn)?;
        self.resumes_at = now.plus(millis(self.random.below(think_ms)));
        self.take(origin)
    }

    /// Like [`Caller::answered`], for a client that chooses its own pause.
    pub fn take(&mut self, origin: Origin) -> Option<T> {
        self.conn.filter(|conn| *conn == origin.conn)?;
        self.asked.remove(&origin.request_id).map(|(asked, _)| asked)
    }

    /// Whether requests wait for a reply.
    #[must_use]
    pub fn is_waiting(&self) -> bool {
        !self.asked.is_empty()
    }

    /// A connection broke.
    pub fn closed(&mut self, conn: u64, port: &mut ClientPort) {
        if self.conn == Some(conn) {
            self.leave(port);
        }
    }

    /// Closes the connection. The outcomes of its requests stay unknown, and the next request goes
    /// to any node, soon.
    pub fn leave(&mut self, port: &mut ClientPort) {
        if let Some(conn) = self.conn.take() {
            port.close(conn);
        }
        self.asked.clear();
        self.resumes_at = port.now().plus(millis(20 + self.random.below(200)));
    }
}
