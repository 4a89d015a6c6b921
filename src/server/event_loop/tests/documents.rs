//! Compares the readers' types in [`beachdb_proto::documents`] with what a node writes. The
//! tests fill in the fields that a healthy single node leaves empty.

use super::{PATIENT, Running, hear_all, send};
use crate::clients::caller::Caller;
use crate::clients::refused_clients::{Cause, RefusedClients};
use crate::clients::request_records::{RequestRecord, RequestRecords};
use crate::observation::limit_hits::{Limit, LimitHits};
use beachdb_base::ReplicaId;
use beachdb_base::access::{
    AccessChange, AccessEntry, Rights, RoleChange, RoleStep, RosterChange, RosterStep, Secret, User,
};
use beachdb_base::region::KeyRange;
use beachdb_node::Action;
use beachdb_proto::AdminRequest;
use beachdb_proto::{Command, Description, Operation, Reply, Subject};
use serde::Deserialize;

use beachdb_base::breakdown::Breakdown;
use beachdb_base::trace::Stage;
use beachdb_base::{LogIndex, Nanos, NodeId, SequenceNumber};
use beachdb_engine::compaction::Reason;
use beachdb_engine::{EngineStats, RunningCompaction, Work};
use beachdb_env::sim;
use beachdb_node::testing::Driver;
use beachdb_node::{Node, NodeConfig, Origin};
use beachdb_proto::{MonitorRequest, Opcode, Request, Response, TraceRequest, documents};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use std::collections::BTreeSet;

const ORIGIN: Origin = Origin { conn: 1, request_id: 1 };
const NOW: Nanos = Nanos(60_000_000_000);

/// Asserts that each field of `T` has a value in at least one of the documents, and reads it.
#[track_caller]
fn assert_reads<T: DeserializeOwned + Serialize>(documents: &[Value]) {
    let mut fields = Fields::default();
    for written in documents {
        fields.compare(&json!(T::deserialize(written).unwrap()), written, "/");
    }
    let Fields { mut empty, filled } = fields;
    empty.retain(|path| !filled.iter().any(|other| other.starts_with(path)));
    assert!(empty.is_empty(), "no document has a value for {empty:?}");
}

/// The paths of the fields of a reader's type. Each path ends with a slash.
#[derive(Default)]
struct Fields {
    empty: BTreeSet<String>,
    filled: BTreeSet<String>,
}

impl Fields {
    fn compare(&mut self, read: &Value, written: &Value, path: &str) {
        match read {
            Value::Object(fields) if !fields.is_empty() => {
                for (name, field) in fields {
                    self.compare(field, &written[name], &format!("{path}{name}/"));
                }
            }
            Value::Array(items) if !items.is_empty() => {
                for (at, item) in items.iter().enumerate() {
                    self.compare(item, &written[at], path);
                }
            }
            Value::Null | Value::Object(_) | Value::Array(_) => {
                self.empty.insert(path.to_owned());
            }
            _ => {
                assert_eq!(read, written, "{path}");
                self.filled.insert(path.to_owned());
            }
        }
    }
}

/// A single node that has served one request.
fn single_node() -> Driver {
    let (env, sim) = sim::env(1);
    let node = Node::open(NodeConfig::new("data", "beach", NodeId(3), 7), env).unwrap();
    let mut driver = Driver::new(node, &sim);
    driver.settle();
    driver.request(ORIGIN, Request::Register, 1_000);
    driver.settle();
    driver
}

/// Tier: CI
#[test]
#[ignore = "long"]
fn descriptions_equal_the_documents() {
    let mut driver = single_node();
    let rights = Rights { read: true, write: false };
    let grants = [(b"\xff/".to_vec(), rights)].into();
    let user = User {
        name: "ann".into(),
        admin: false,
        token: None,
        certificate: Some("ann".into()),
        grants,
    };
    let role =
        |step| AccessEntry::Change(AccessChange::Role(RoleChange { role: "r".into(), step }));
    let member = ReplicaId { node: NodeId(9), incarnation: 0 };
    for change in [
        AccessEntry::Change(AccessChange::Add(user)),
        role(RoleStep::Add),
        role(RoleStep::Permit(KeyRange { start: vec![1], end: vec![2] }, rights)),
        role(RoleStep::Assign("ann".into())),
        AccessEntry::Roster(RosterChange { member, step: RosterStep::PlanVoter("n9:1".into()) }),
    ] {
        driver.take_reply(ORIGIN);
        driver.request(
            ORIGIN,
            Request::Admin(AdminRequest::Access(Secret(&change.encode()))),
            1_000,
        );
        driver.settle();
    }

    let mut ask = |operation| {
        let mut out = Vec::new();
        let command = Command { operation, ..Command::of_request(2, Request::Ping, NOW, NOW, 0) };
        driver.node.submit(NOW, ORIGIN.conn, command, &mut out);
        let Some(Action::Reply { reply, .. }) = out.pop() else { panic!("no reply") };
        reply
    };
    let mut describe = |subject| {
        let document = match ask(Operation::Document(subject)).into_response() {
            Response::Status(json)
            | Response::Stats(json)
            | Response::Members(json)
            | Response::Users(json) => json,
            other => panic!("{other:?}"),
        };
        let Reply::Described(typed) = ask(Operation::Describe(subject)) else {
            panic!("{subject:?}")
        };
        (*typed, serde_json::from_str::<Value>(&document).unwrap())
    };

    let (Description::Status(it), status) = describe(Subject::Status) else { panic!() };
    let names = ["leader", "term", "commit", "applied", "read_only", "read_fault"];
    let typed = json!([it.leader, it.term, it.commit, it.applied, it.read_only, it.read_fault]);
    assert_eq!(typed, json!(names.map(|name| &status[name])));
    assert!(it.alarms.is_empty() && status.get("alarms").is_none());
    assert_eq!(it.memtable_bytes, status["memory"]["memtable_bytes"]);

    assert_eq!(it.table_bytes, describe(Subject::Stats).1["engine"]["table_bytes"]);
    assert!(it.spare_bytes.is_some_and(|bytes| bytes > 0));

    let (Description::Members(list), members) = describe(Subject::Members) else { panic!() };
    assert_eq!(json!(list), members);
    assert!(list.roster[0].will_vote());

    let (Description::Users(list), users) = describe(Subject::Users) else { panic!() };
    assert_eq!(list.users[0].name, users["users"][0]["name"]);
    assert_eq!(json!(list.users[0].roles), users["users"][0]["roles"]);
    assert_eq!(list.roles[&list.users[0].roles[0]].len(), 1);
}

/// Tier: CI
#[test]
#[ignore = "long"]
fn engine_fields_are_written() {
    let idle = single_node().node.stats(NOW).engine;
    let reason = Some(Reason::Score);
    let running = RunningCompaction {
        reason,
        level: 0,
        output: 1,
        inputs: 2,
        input_bytes: 9,
        merged_bytes: 4,
    };
    let finished = Work {
        reason,
        moved: false,
        dropped: false,
        level: 0,
        output: 1,
        inputs: 2,
        outputs: 1,
        read_bytes: 9,
        written_bytes: 8,
        moved_bytes: 0,
        versions_dropped: 0,
        tombstones_dropped: 0,
        ms: 1,
    };
    let busy = json!(EngineStats {
        compaction: Some(running),
        unreadable_tables: vec![(7, "an error".to_owned())],
        write_amp: Some(1.5),
        read_amp: Some(1.5),
        space_amp: Some(1.5),
        history: vec![finished],
        read_only: Some("a reason".to_owned()),
        ..EngineStats::default()
    });
    assert_reads::<documents::Engine>(&[json!(idle), busy]);
}

#[test]
fn status_and_stats_read_back_as_they_are_written() {
    let node = single_node().node;
    let (status, stats) = (json!(node.status(NOW)), json!(node.stats(NOW)));
    assert_eq!(json!(documents::Status::deserialize(&status).unwrap()), status);
    assert_eq!(json!(documents::Stats::<Value>::deserialize(&stats).unwrap()), stats);
}

#[test]
fn request_fields_are_written() {
    let mut records = RequestRecords::new(NodeId(3), 1_000_000);
    let filter = MonitorRequest { keys: true, ..MonitorRequest::ALL };
    records.monitor(NOW, 9, &filter);
    let caller = Caller { address: "10.0.0.9:5000".parse().unwrap(), user: Some("app".into()) };
    let mut path = Breakdown::begun(Nanos::ZERO, 60);
    path.until(Stage::Sync, NOW);
    let seq = SequenceNumber(1);
    let reply = Response::Written { index: LogIndex(1), first_seq: seq, last_seq: seq };
    let record = RequestRecord::new(ORIGIN.request_id, Opcode::Get, &reply.into(), path);
    records.asked(ORIGIN, &Request::Get { key: b"beach", snapshot: seq }.into());
    records.answered(ORIGIN.conn, &caller, &record);
    records.finished(ORIGIN.conn, &caller, &record);

    let parse = |text: String| serde_json::from_str::<Value>(&text).unwrap();
    assert_reads::<documents::SlowLog>(&[parse(records.slow_log(NOW))]);
    let explanation = records.request(NOW, ORIGIN.conn, ORIGIN.request_id);
    assert_reads::<documents::Explanation>(&[parse(explanation)]);
    let Response::Monitor(text) = records.monitor(NOW, 9, &filter) else { panic!("refused") };
    let monitor = parse(text);
    assert_reads::<documents::MonitoredRequest>(monitor["requests"].as_array().unwrap());
    assert_reads::<documents::Monitor>(&[monitor]);
}

#[test]
fn clients_fields_are_written() {
    let running = Running::start(100, PATIENT);
    let mut client = running.connect();
    send(&mut client, Request::Trace(TraceRequest::Clients), 1);
    let (_, _, body) = hear_all(&mut client).unwrap();
    running.stop();
    let mut clients: Value = serde_json::from_slice(&body).unwrap();
    // The service of this loop has no logins, so these fields are null or empty.
    let mut refused = RefusedClients::default();
    refused.note(NOW, "10.0.0.9:5000".parse().unwrap(), Some("app"), Cause::WrongToken);
    *clients.pointer_mut("/refused").unwrap() = refused.json(NOW).into();
    let mut limits = LimitHits::default();
    assert!(limits.note(NOW, Limit::Busy, "10.0.0.9:5000".parse().unwrap()));
    *clients.pointer_mut("/limits").unwrap() = limits.json(NOW).into();
    *clients.pointer_mut("/limits/0/user").unwrap() = "app".into();
    *clients.pointer_mut("/users/0/user").unwrap() = "app".into();
    *clients.pointer_mut("/connections/0/user").unwrap() = "app".into();
    assert_reads::<documents::Clients>(&[clients]);
}
