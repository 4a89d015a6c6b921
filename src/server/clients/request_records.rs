//! [`RequestRecords`]: one [`RequestRecord`] of each answered request, and what is kept of it.
//!
//! ```text
//!  request ─▶ node ─▶ reply ─▶ answered ─▶ FollowedReplies ─▶ last byte sent ─▶ finished
//!                               │                                            │
//!                   kept for MONITOR, until             kept for TRACE, if the request is
//!                   the next one takes it               slow or has the flag EXPLAIN
//! ```
//!
//! Every answered request has a record while its reply is sent. Nothing is kept of most requests
//! afterwards: a ring of all requests would lose a slow one within milliseconds, and each request
//! would be copied once more.
//!
//! Invariants:
//! - *Bounded*: each ring has a fixed number of requests. Explained requests do not displace slow
//!   ones.
//! - *No data*: values are never kept. Keys are kept only while a connection monitors requests, up
//!   to [`MAX_MONITOR_KEY_BYTES`] of each, and shown only if it asks for them.
//! - *One entry for one cause*: a slow sync makes thousands of requests slow, and they must not
//!   displace a request that was slow for another reason. Requests have one cause if they have the
//!   same opcode, waited longest for the same stage, and ended in the same second. The slowest of
//!   them is kept, and the others are counted.
//! - *No request waits for a monitor*: requests that do not fit into its ring are dropped and
//!   counted. Without a monitor, a request costs one look at an empty map.
//!
//! The node counts requests and the time of its stages itself, because simulations run it without a
//! server.

use crate::clients::caller::Caller;
use beachdb_base::batch::Op;
use beachdb_base::breakdown::{Breakdown, time};
use beachdb_base::limits::{MAX_MONITOR_EVENTS, MAX_MONITOR_KEY_BYTES, MAX_MONITORS};
use beachdb_base::trace::Stage;
use beachdb_base::{LogIndex, Nanos, NodeId};
use beachdb_node::Origin;
use beachdb_page::roles::Roles;
use beachdb_proto::monitor::MonitorRequest;
use beachdb_proto::{Effect, ErrorCode, ErrorReply, Opcode, Response, ScanRange, text};
use beachdb_proto::{Operation, Reply};
use serde_json::{Value, json};
use std::collections::{BTreeMap, VecDeque};

/// Most requests that are tracked until their replies while a connection monitors them. More are
/// dropped, and counted for all monitoring connections.
const MAX_MONITORED_REQUESTS: usize = 16_384;
/// Most slow requests that a node records, each with all of its stages; a new one replaces the
/// oldest.
const MAX_SLOW_REQUESTS: usize = 128;
/// The same limit for requests whose clients ask for the time of each stage.
const MAX_EXPLAINED_REQUESTS: usize = 64;

/// An answered request of a connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RequestRecord {
    pub request_id: u64,
    pub opcode: Opcode,
    /// `None`: OK.
    pub error: Option<ErrorCode>,
    /// The log entry of a write.
    pub index: Option<LogIndex>,
    pub reply_bytes: usize,
    /// The client may ask later what it waited for.
    pub explain: bool,
    /// Whether an election can delay it. A node answers the other requests by itself.
    needs_leader: bool,
    /// Its bytes, and the time that it spent in each stage until now.
    pub path: Breakdown,
}

impl RequestRecord {
    /// The record of a request with this reply, before its reply is encoded.
    pub const fn new(request_id: u64, opcode: Opcode, reply: &Reply, path: Breakdown) -> Self {
        let (error, index) = match reply {
            Reply::Refused(refusal) => (Some(refusal.error.code), None),
            Reply::Done(Response::Written { index, .. }) => (None, Some(*index)),
            _ => (None, None),
        };
        let is_local = matches!(reply, Reply::Done(Response::Stale { .. }))
            || matches!(
                opcode,
                Opcode::Hello
                    | Opcode::Ping
                    | Opcode::Auth
                    | Opcode::Members
                    | Opcode::Users
                    | Opcode::Regions
                    | Opcode::Status
                    | Opcode::Stats
                    | Opcode::Trace
                    | Opcode::Monitor
            );
        let needs_leader = !is_local;
        Self {
            request_id,
            opcode,
            error,
            index,
            reply_bytes: 0,
            explain: false,
            needs_leader,
            path,
        }
    }

    /// One sentence about what took most of the time.
    fn waited_for(&self, roles: &Roles) -> String {
        // A request that waits for a leader spends its time in a queue or in an unread connection,
        // so its stages do not show the cause.
        let (stage, _) = self.path.longest();
        let has_own_cause =
            matches!(stage, Stage::Append | Stage::Sync | Stage::ReadJob | Stage::Flush);
        let (total, end) = (self.path.total(), self.path.known_to());
        match roles.election(Nanos(end.0 - total), end, self.error.is_none()) {
            Some(election) if self.needs_leader && !has_own_cause => {
                format!("{}: waited for {election}", time(total))
            }
            _ => self.path.sentence(self.opcode.is_write()),
        }
    }
}

/// The key that groups slow requests: the second in which they ended, their opcode, and their
/// longest stage.
type Cause = (u64, Opcode, Stage);

/// A slow or explained request.
#[derive(Debug)]
struct Explained {
    conn: u64,
    caller: Caller,
    record: RequestRecord,
    cause: Cause,
    waited_for: String,
    /// The number of other slow requests with the same cause.
    more: u64,
}

impl Explained {
    fn json(&self, now: Nanos) -> Value {
        let RequestRecord { opcode, path, .. } = &self.record;
        let stages: serde_json::Map<String, Value> =
            path.stages().map(|(stage, ns)| (stage.name().to_owned(), ns.into())).collect();
        json!({
            "opcode": opcode.name(),
            "request_id": self.record.request_id,
            "client": self.caller.address.to_string(),
            "user": self.caller.user.as_deref(),
            "request_bytes": path.request_bytes(),
            "reply_bytes": self.record.reply_bytes,
            "status": self.record.error.map_or("OK", ErrorCode::name),
            "index": self.record.index.map(|index| index.0),
            "ended_ms_ago": now.since(path.known_to()) / 1_000_000,
            "total_ns": path.total(),
            "stages_ns": stages,
            "completed_by": path.peer().map(|node| node.0),
            "waited_for": self.waited_for,
            "more": self.more,
        })
    }
}

/// A request that a connection monitors, as it was when it was answered.
#[derive(Debug)]
struct Monitored {
    conn: u64,
    caller: Caller,
    record: RequestRecord,
    /// The beginning of its first key, if the connection asked for keys and the request has one.
    key: Option<Box<[u8]>>,
}

impl Monitored {
    fn json(&self, now: Nanos) -> Value {
        let RequestRecord { opcode, error, path, .. } = &self.record;
        let mut out = json!({
            "us_ago": now.since(path.known_to()) / 1_000, "connection": self.conn, "request": opcode.name(),
            "outcome": error.map_or("ok", ErrorCode::name), "us": path.total() / 1_000, "bytes": path.request_bytes(),
            "client": self.caller.address.to_string(), "user": self.caller.user.as_deref(),
        });
        if let Some(key) = &self.key {
            out["key"] = text::quote(key).into();
        }
        out
    }
}

/// What a connection monitors, and the requests since its last MONITOR.
#[derive(Debug)]
struct Monitor {
    /// Without its prefix.
    filter: MonitorRequest<'static>,
    prefix: Box<[u8]>,
    requests: VecDeque<Monitored>,
    /// The number of matching requests since the last MONITOR, and the number of them that were
    /// dropped.
    matched: u64,
    dropped: u64,
}

impl Monitor {
    fn new(wanted: &MonitorRequest<'_>) -> Self {
        let filter = MonitorRequest { prefix: b"", ..*wanted };
        let prefix = wanted.prefix.into();
        Self { filter, prefix, requests: VecDeque::new(), matched: 0, dropped: 0 }
    }

    fn has_filter(&self, wanted: &MonitorRequest<'_>) -> bool {
        MonitorRequest { prefix: &self.prefix, ..self.filter } == *wanted
    }

    /// Whether a request of this kind with this first key may match.
    fn may_match(&self, opcode: Opcode, key: &[u8]) -> bool {
        let opcodes = self.filter.opcodes;
        (opcodes == 0 || opcodes & (1 << opcode.byte()) != 0) && key.starts_with(&self.prefix)
    }

    /// Keeps a request that matches until the next MONITOR.
    fn answered(&mut self, conn: u64, caller: &Caller, record: &RequestRecord, key: &[u8]) {
        let matches = self.may_match(record.opcode, key)
            && self.filter.outcome.fits(record.error.map_or(0, ErrorCode::status))
            && record.path.total() / 1_000 >= u64::from(self.filter.us_min);
        if !matches {
            return;
        }
        self.matched += 1;
        if !self.matched.is_multiple_of(self.filter.one_in.into()) {
            return;
        }
        if self.requests.len() >= MAX_MONITOR_EVENTS {
            self.dropped += 1;
            return;
        }
        let key = (self.filter.keys && !key.is_empty()).then(|| key.into());
        self.requests.push_back(Monitored { conn, caller: caller.clone(), record: *record, key });
    }

    /// The reply to MONITOR: the requests since the last one.
    fn take_json(&mut self, now: Nanos) -> String {
        let requests: Vec<Value> = self.requests.drain(..).map(|r| r.json(now)).collect();
        // The remainder of the sampling interval carries over to the next reply.
        let rest = self.matched % u64::from(self.filter.one_in);
        let matched = std::mem::replace(&mut self.matched, rest) - rest;
        let dropped = std::mem::take(&mut self.dropped);
        json!({"schema": 1, "matched": matched, "dropped": dropped, "requests": requests})
            .to_string()
    }
}

/// The slow log, the explained requests, and the monitors of one loop.
#[derive(Debug, Default)]
pub struct RequestRecords {
    /// The node's changes of role, which show whether a request has waited for an election.
    pub roles: Roles,
    node: NodeId,
    /// Nanoseconds; `u64::MAX`: nothing is slow.
    threshold: u64,
    /// Slow requests since start-up, including those that are no longer kept.
    seen: u64,
    slow: VecDeque<Explained>,
    explained: VecDeque<Explained>,
    /// By connection.
    monitors: BTreeMap<u64, Monitor>,
    /// The beginnings of the first keys of unanswered requests that a monitor may match, by
    /// connection and request id.
    monitored_keys: BTreeMap<(u64, u64), Box<[u8]>>,
}

impl RequestRecords {
    /// Empty records for this node. `threshold` is in nanoseconds, and `u64::MAX` turns the slow
    /// log off.
    pub fn new(node: NodeId, threshold: u64) -> Self {
        Self { node, threshold, ..Self::default() }
    }

    /// Sets the latency, in nanoseconds, from which a request counts as slow.
    pub const fn set_threshold(&mut self, threshold: u64) {
        self.threshold = threshold;
    }

    /// A request is given to the node.
    pub fn asked(&mut self, origin: Origin, request: &Operation<'_>) {
        if self.monitors.is_empty() {
            return;
        }
        let opcode = request.opcode();
        let key = key_of(request);
        let may_match = |monitor: &&mut Monitor| monitor.may_match(opcode, key);
        let mut monitors = self.monitors.values_mut().filter(may_match).peekable();
        if monitors.peek().is_none() {
            return;
        }
        if self.monitored_keys.len() >= MAX_MONITORED_REQUESTS {
            monitors.for_each(|monitor| monitor.dropped += 1);
            return;
        }
        let key = key[..key.len().min(MAX_MONITOR_KEY_BYTES)].into();
        self.monitored_keys.insert((origin.conn, origin.request_id), key);
    }

    /// A request was answered, and its reply is ready to be sent.
    pub fn answered(&mut self, conn: u64, caller: &Caller, record: &RequestRecord) {
        if self.monitored_keys.is_empty() {
            return;
        }
        let Some(key) = self.monitored_keys.remove(&(conn, record.request_id)) else { return };
        self.monitors.values_mut().for_each(|monitor| monitor.answered(conn, caller, record, &key));
    }

    /// The reply to a request was sent, or is not followed any further.
    pub fn finished(&mut self, conn: u64, caller: &Caller, record: &RequestRecord) {
        let path = &record.path;
        let is_slow = path.total() >= self.threshold;
        if !is_slow && !record.explain {
            return;
        }
        let cause = (path.known_to().0 / 1_000_000_000, record.opcode, path.longest().0);
        // The record is copied only if it is kept. Few are kept among thousands with one cause.
        let entry = |more| Explained {
            conn,
            caller: caller.clone(),
            record: *record,
            cause,
            waited_for: record.waited_for(&self.roles),
            more,
        };
        if record.explain {
            push(&mut self.explained, MAX_EXPLAINED_REQUESTS, entry(0));
        }
        if !is_slow {
            return;
        }
        self.seen += 1;
        let mut recent = self.slow.iter_mut().rev().take_while(|other| other.cause.0 >= cause.0);
        let Some(same) = recent.find(|other| other.cause == cause) else {
            return push(&mut self.slow, MAX_SLOW_REQUESTS, entry(0));
        };
        same.more += 1;
        if path.total() > same.record.path.total() {
            *same = entry(same.more);
        }
    }

    /// The slow log as a JSON document: the answer to TRACE of kind 2.
    pub fn slow_log(&self, now: Nanos) -> String {
        let threshold = (self.threshold < u64::MAX).then_some(self.threshold / 1_000_000);
        let requests: Vec<Value> = self.slow.iter().map(|entry| entry.json(now)).collect();
        json!({
            "schema": 1, "node": self.node.0, "threshold_ms": threshold, "seen": self.seen,
            "requests": requests,
        })
        .to_string()
    }

    /// The newest slow requests for the page, which must not name users or clients.
    pub fn slow_without_clients(&self, now: Nanos, most: usize) -> Vec<Value> {
        let shown = self.slow.iter().rev().take(most).map(
            |Explained { record, waited_for, more, .. }| {
                json!({
                    "opcode": record.opcode.name(),
                    "ended_ms_ago": now.since(record.path.known_to()) / 1_000_000,
                    "waited_for": waited_for,
                    "more": more,
                })
            },
        );
        shown.collect()
    }

    /// One request of a connection as a JSON document: the answer to TRACE of kind 3.
    pub fn request(&self, now: Nanos, conn: u64, request_id: u64) -> String {
        let mut entries = self.explained.iter().rev().chain(self.slow.iter().rev());
        let entry = entries.find(|e| e.conn == conn && e.record.request_id == request_id);
        let request = entry.map(|entry| entry.json(now));
        json!({"schema": 1, "node": self.node.0, "request": request}).to_string()
    }

    /// Answers MONITOR: the requests that were answered since this connection last sent it with the
    /// same filter.
    pub fn monitor(&mut self, now: Nanos, conn: u64, wanted: &MonitorRequest<'_>) -> Response {
        if !self.monitors.contains_key(&conn) && self.monitors.len() >= MAX_MONITORS {
            let message = format!("turn: {MAX_MONITORS} connections already monitor this node");
            let mut busy = ErrorReply::new(ErrorCode::Busy, Effect::None, message);
            busy.retry_after_ms = 1_000;
            return Response::Error(busy);
        }
        let monitor = self.monitors.entry(conn).or_insert_with(|| Monitor::new(wanted));
        if !monitor.has_filter(wanted) {
            *monitor = Monitor::new(wanted);
        }
        Response::Monitor(monitor.take_json(now))
    }

    /// A connection is closed: it monitors nothing any more, and its requests get no reply.
    pub fn closed(&mut self, conn: u64) {
        self.monitors.remove(&conn);
        if self.monitors.is_empty() {
            self.monitored_keys = BTreeMap::new();
        } else {
            let requests = (conn, 0)..=(conn, u64::MAX);
            self.monitored_keys.extract_if(requests, |_, _| true).for_each(drop);
        }
    }
}

/// The first key that a request is about; empty when it has none.
fn key_of<'a>(request: &Operation<'a>) -> &'a [u8] {
    let of_scan = |range: &ScanRange<'a>| match *range {
        ScanRange::Range { start, .. } => start,
        ScanRange::Prefix(prefix) => prefix,
    };
    match request {
        Operation::Get { key, .. } => key,
        Operation::MultiGet(keys) => keys.keys().next().unwrap_or_default(),
        Operation::Scan(scan) => of_scan(&scan.range),
        Operation::Watch(watch) => watch.start,
        Operation::Write { batch, .. } => match batch.ops().next() {
            Some(Op::Put { key, .. } | Op::Delete { key }) => key,
            Some(Op::DeleteRange { start, .. }) => start,
            _ => b"",
        },
        _ => b"",
    }
}

fn push(ring: &mut VecDeque<Explained>, most: usize, entry: Explained) {
    if ring.len() == most {
        ring.pop_front();
    }
    ring.push_back(entry);
}

#[cfg(test)]
mod tests {
    use super::*;
    use beachdb_base::SequenceNumber;
    use beachdb_base::Term;
    use beachdb_page::roles::Standing;
    use beachdb_proto::monitor::Outcome;
    use beachdb_raft::Role;

    fn caller() -> Caller {
        Caller { address: "10.0.0.9:5000".parse().unwrap(), user: Some("app".into()) }
    }

    /// It began in that second.
    fn finish(log: &mut RequestRecords, second: u64, request_id: u64, ns: u64, explain: bool) {
        let begun = Nanos(second * 1_000_000_000);
        let mut path = Breakdown::begun(begun, 60);
        path.until(Stage::Queue, begun.plus(ns / 3));
        path.until(Stage::Sync, begun.plus(ns));
        let record = RequestRecord::new(request_id, Opcode::Put, &Response::Pong.into(), path);
        log.finished(7, &caller(), &RequestRecord { explain, ..record });
    }

    fn parsed(text: &str) -> Value {
        serde_json::from_str(text).unwrap()
    }

    #[test]
    fn only_the_last_slow_requests_are_kept_and_each_sums_to_its_total() {
        let mut log = RequestRecords::new(NodeId(3), 1_000_000);
        finish(&mut log, 0, 1, 999_999, false);
        for id in 0..2 * MAX_SLOW_REQUESTS as u64 {
            finish(&mut log, id, id, 1_000_000 + id, false);
        }
        let document = parsed(&log.slow_log(Nanos(5_000_000_000)));
        assert_eq!((&document["node"], &document["threshold_ms"]), (&json!(3), &json!(1)));
        assert_eq!(document["seen"], 2 * MAX_SLOW_REQUESTS);
        let requests = document["requests"].as_array().unwrap();
        assert_eq!(requests.len(), MAX_SLOW_REQUESTS);
        for request in requests {
            let stages = request["stages_ns"].as_object().unwrap().values();
            let sum: u64 = stages.map(|ns| ns.as_u64().unwrap()).sum();
            assert_eq!(request["total_ns"], sum);
            assert_eq!(
                (&request["client"], &request["request_bytes"]),
                (&json!("10.0.0.9:5000"), &json!(60))
            );
        }
    }

    #[test]
    fn an_explained_request_is_found_by_its_connection_and_survives_slow_ones() {
        let mut log = RequestRecords::new(NodeId(3), 1_000_000);
        finish(&mut log, 0, 42, 3_000, true);
        for id in 100..100 + 2 * MAX_SLOW_REQUESTS as u64 {
            finish(&mut log, id, id, 2_000_000, false);
        }
        let found = parsed(&log.request(Nanos(0), 7, 42));
        assert_eq!(
            found["request"]["waited_for"],
            "2.0 µs of 3.0 µs: waited for the disk of this node"
        );
        assert_eq!(parsed(&log.request(Nanos(0), 8, 42))["request"], Value::Null);
        assert_eq!(parsed(&log.request(Nanos(0), 7, 43))["request"], Value::Null);
    }

    #[test]
    fn what_one_event_made_slow_is_one_entry_with_the_slowest_and_how_many_more() {
        let mut log = RequestRecords::new(NodeId(3), 1_000_000);
        finish(&mut log, 1, 1, 5_000_000, false);
        for id in 0..5_000 {
            finish(&mut log, 2, id, 2_000_000 + (id * 7_919) % 5_000, false);
        }
        // Another reason.
        let mut path = Breakdown::begun(Nanos(2_000_000_000), 60);
        path.until(Stage::Flush, Nanos(2_003_000_000));
        let record = RequestRecord::new(9, Opcode::Put, &Response::Pong.into(), path);
        log.finished(7, &caller(), &record);
        finish(&mut log, 2, 6_000, 2_000_000, false);
        let document = parsed(&log.slow_log(Nanos(5_000_000_000)));
        let each = document["requests"].as_array().unwrap().iter();
        let each: Vec<_> = each.map(|r| (r["total_ns"].as_u64(), r["more"].as_u64())).collect();
        let expected = [(5_000_000, 0), (2_004_999, 5_000), (3_000_000, 0)];
        assert_eq!(each, expected.map(|(ns, more)| (Some(ns), Some(more))));
        assert_eq!(document["seen"], 5_003);
    }

    #[test]
    fn election_is_blamed_only_for_requests_that_need_a_leader() {
        let mut roles = Roles::default();
        for (at, term, leader) in [(0, 1, Some(2)), (10, 2, None), (20, 2, Some(3))] {
            let standing = Standing(Role::Follower, Term(term), leader.map(NodeId));
            roles.note(Nanos(at), 1, standing);
        }
        let mut path = Breakdown::begun(Nanos(5), 60);
        path.until(Stage::Parse, Nanos(25));
        let blames_election = |opcode, response: Response| {
            let record = RequestRecord::new(1, opcode, &response.into(), path);
            record.waited_for(&roles).contains("the election of node 3")
        };

        let missing = Response::NotFound { applied: SequenceNumber(1) };
        let stale = Response::Stale {
            staleness: beachdb_proto::Staleness { applied_index: LogIndex(1), age_ms: None },
            answer: missing.clone().into(),
        };
        assert!(blames_election(Opcode::Get, missing));
        assert!(!blames_election(Opcode::Get, stale));
        assert!(!blames_election(Opcode::Ping, Response::Pong));
    }

    #[test]
    fn nothing_is_slow_when_it_is_off() {
        let mut log = RequestRecords::new(NodeId(3), u64::MAX);
        finish(&mut log, 0, 1, 1 << 60, false);
        let document = parsed(&log.slow_log(Nanos(0)));
        assert_eq!((&document["threshold_ms"], &document["seen"]), (&Value::Null, &json!(0)));
    }

    const GET: Operation<'_> = Operation::Get { key: b"user/7", snapshot: SequenceNumber::ZERO };

    fn unmonitored() -> RequestRecords {
        RequestRecords::new(NodeId(1), u64::MAX)
    }

    fn serve(records: &mut RequestRecords, request_id: u64, request: &Operation<'_>, us: u64) {
        records.asked(Origin { conn: 1, request_id }, request);
        let mut path = Breakdown::begun(Nanos(0), 40);
        path.until(Stage::Queue, Nanos(us * 1_000));
        let record = RequestRecord::new(request_id, request.opcode(), &Response::Pong.into(), path);
        records.answered(1, &caller(), &record);
    }

    fn tell(records: &mut RequestRecords, conn: u64, wanted: &MonitorRequest<'_>) -> Value {
        match records.monitor(Nanos(9_000_000), conn, wanted) {
            Response::Monitor(text) => serde_json::from_str(&text).unwrap(),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn nothing_is_kept_while_nobody_watches_and_nobody_sees_a_key_unasked() {
        let mut records = unmonitored();
        serve(&mut records, 1, &GET, 5);
        assert!(records.monitored_keys.is_empty());
        assert_eq!(tell(&mut records, 9, &MonitorRequest::ALL)["requests"], json!([]));
        serve(&mut records, 2, &GET, 5);
        let seen = tell(&mut records, 9, &MonitorRequest::ALL);
        let expected = json!([{"us_ago": 8_995, "connection": 1, "request": "GET", "outcome": "ok", "us": 5, "bytes": 40,
            "client": "10.0.0.9:5000", "user": "app"}]);
        assert_eq!(seen["requests"], expected);
        let keys = MonitorRequest { keys: true, ..MonitorRequest::ALL };
        tell(&mut records, 9, &keys);
        serve(&mut records, 3, &GET, 5);
        assert_eq!(tell(&mut records, 9, &keys)["requests"][0]["key"], "user/7");
        records.closed(9);
        serve(&mut records, 4, &GET, 5);
        assert!(records.monitored_keys.is_empty() && records.monitors.is_empty());
    }

    #[test]
    fn requests_are_filtered_and_sampled() {
        let gets = 1 << Opcode::Get.byte();
        let cases = [
            (MonitorRequest { opcodes: gets, ..MonitorRequest::ALL }, 100),
            (MonitorRequest { opcodes: gets << 1, ..MonitorRequest::ALL }, 0),
            (MonitorRequest { prefix: b"user/", ..MonitorRequest::ALL }, 100),
            (MonitorRequest { prefix: b"users", ..MonitorRequest::ALL }, 0),
            (MonitorRequest { us_min: 90, ..MonitorRequest::ALL }, 10),
            (MonitorRequest { outcome: Outcome::AnyError, ..MonitorRequest::ALL }, 0),
            (MonitorRequest { outcome: Outcome::Status(0), ..MonitorRequest::ALL }, 100),
            (MonitorRequest { one_in: 30, ..MonitorRequest::ALL }, 3),
        ];
        for (wanted, shown) in cases {
            let mut records = unmonitored();
            tell(&mut records, 9, &wanted);
            for us in 0..100 {
                serve(&mut records, us, &GET, us);
            }
            let seen = tell(&mut records, 9, &wanted);
            assert_eq!(seen["requests"].as_array().unwrap().len(), shown, "{wanted:?}");
            assert_eq!(seen["matched"], shown as u64 * u64::from(wanted.one_in));
        }
    }

    #[test]
    fn a_monitor_that_does_not_ask_is_bounded_and_told_what_it_missed() {
        let mut records = unmonitored();
        tell(&mut records, 9, &MonitorRequest::ALL);
        for id in 0..MAX_MONITOR_EVENTS as u64 + 7 {
            serve(&mut records, id, &GET, 1);
        }
        let seen = tell(&mut records, 9, &MonitorRequest::ALL);
        assert_eq!(seen["requests"].as_array().unwrap().len(), MAX_MONITOR_EVENTS);
        assert_eq!(
            (&seen["dropped"], &seen["matched"]),
            (&json!(7), &json!(MAX_MONITOR_EVENTS + 7))
        );
        assert_eq!(tell(&mut records, 9, &MonitorRequest::ALL)["dropped"], 0);
        // Requests that are never answered are bounded, too.
        for request_id in 0..MAX_MONITORED_REQUESTS as u64 + 3 {
            records.asked(Origin { conn: 2, request_id }, &GET);
        }
        assert_eq!(tell(&mut records, 9, &MonitorRequest::ALL)["dropped"], 3);
        records.closed(2);
        assert!(records.monitored_keys.is_empty());
        for conn in 10..9 + MAX_MONITORS as u64 {
            tell(&mut records, conn, &MonitorRequest::ALL);
        }
        let one_more = records.monitor(Nanos(0), 99, &MonitorRequest::ALL);
        assert!(matches!(one_more, Response::Error(e) if e.code == ErrorCode::Busy));
    }
}
