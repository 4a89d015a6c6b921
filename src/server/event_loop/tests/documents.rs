//! Compares the readers' types in [`beachdb_proto::documents`] with what a node writes. The
//! writers' types fill in the fields that a healthy single node leaves empty.

use super::{PATIENT, Running, hear_all, send};
use crate::clients::caller::Caller;
use crate::clients::refused_clients::{Cause, RefusedClients};
use crate::clients::request_records::{RequestRecord, RequestRecords};
use crate::config;
use crate::observation::limit_hits::{Limit, LimitHits};
use beachdb_base::ReplicaId;
use beachdb_base::access::{
    AccessChange, AccessEntry, Rights, RoleChange, RoleStep, RosterChange, RosterStep, Secret, User,
};
use beachdb_base::region::KeyRange;
use beachdb_node::{Action, CutReason, CutStatus, ReplicasStatus, RivalStatus};
use beachdb_proto::AdminRequest;
use beachdb_proto::{Command, Description, Operation, Reply, Subject};

use beachdb_base::breakdown::Breakdown;
use beachdb_base::trace::Stage;
use beachdb_base::{LogIndex, Nanos, NodeId, SequenceNumber};
use beachdb_engine::compaction::Reason;
use beachdb_engine::{EngineStats, RunningCompaction, ScrubReport, Work};
use beachdb_env::sim;
use beachdb_node::testing::Driver;
use beachdb_node::{self as node, Node, NodeConfig, Origin};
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

/// The STATUS of a node whose other member is silent.
fn cut_off_status() -> Value {
    let (env, sim) = sim::env(1);
    let voters = [3, 4].map(|node| ReplicaId { node: NodeId(node), incarnation: 7 });
    let bootstrap = node::Bootstrap::Members(beachdb_base::Membership::of_voters(voters));
    let config = NodeConfig {
        bootstrap,
        watches_health: true,
        moves_leader: true,
        ..NodeConfig::new("data", "beach", NodeId(3), 7)
    };
    let mut driver = Driver::new(Node::open(config, env).unwrap(), &sim);
    driver.node.note_stand_still(Nanos::ZERO);
    (0..10).for_each(|_| driver.pass(200));
    json!(driver.node.status(NOW))
}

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

    let (Description::Stats { table_bytes, spare_bytes, .. }, stats) = describe(Subject::Stats)
    else {
        panic!()
    };
    assert_eq!(table_bytes, stats["engine"]["table_bytes"]);
    assert!(spare_bytes.is_some_and(|bytes| bytes > 0));

    let (Description::Members(list), members) = describe(Subject::Members) else { panic!() };
    assert_eq!(list.members[0].replica.node.0, members["members"][0]["node"]);
    assert_eq!(json!(list.roster[0].planned_at), members["roster"][0]["planned_at"]);
    assert!(list.roster[0].will_vote && list.is_committed == members["committed"]);

    let (Description::Users(list), users) = describe(Subject::Users) else { panic!() };
    assert_eq!(list.users[0].name, users["users"][0]["name"]);
    assert_eq!(json!(list.users[0].roles), users["users"][0]["roles"]);
    assert_eq!(list.roles[&list.users[0].roles[0]].len(), 1);
}

fn follower(member: &node::MemberStatus) -> node::MemberStatus {
    let progress = node::ProgressStatus {
        state: "replicate".into(),
        matched: 1,
        next: 2,
        in_flight: 0,
        caught_up: true,
        recent: true,
    };
    node::MemberStatus { progress: Some(progress), ..member.clone() }
}

#[test]
#[ignore = "long"]
fn status_fields_are_written() {
    let healthy = single_node().node.status(NOW);
    let why = || Some("a reason".to_owned());
    let (_, given) = config::tests::read(["beachd"]).unwrap();
    let config = given.load(&sim::env(1).1.disk).unwrap();
    let waiting = node::WaitingStatus { to: 2, failures: 1, reason: why(), retry_ms: 5 };
    let sending = node::TransferStatus { to: 2, index: 1, bytes: 9, acked: 4, bytes_per_s: 2 };
    let checkpoint = node::CheckpointStatus {
        dir: "/backup".to_owned(),
        state: "done",
        error: None,
        applied: Some(1),
        last_seq: Some(1),
        done_bytes: 9,
        bytes: 9,
        ms: 1,
    };
    let report = ScrubReport { faults: Vec::from_iter(why()), ..ScrubReport::default() };
    let link = node::LinkStatus {
        incarnation: Some("ab".to_owned()),
        connected_ms: Some(1),
        last_heard_ms: Some(1),
        round_trip_us: Some(1),
        last_error: why(),
        ..Default::default()
    };
    let troubled = node::Status {
        region: Some(2),
        formed_ms: Some(5),
        not_ready_reason: why(),
        members: vec![follower(&healthy.members[0])],
        snapshots: node::SnapshotStatus {
            sending: vec![sending],
            waiting: vec![waiting.clone()],
            ..healthy.snapshots.clone()
        },
        links: vec![link],
        read_only: why(),
        alarms: vec![1],
        disk_free_bytes: Some(1),
        disk_total_bytes: Some(2),
        data_dir_lost: why(),
        wall_ms: Some(1),
        boot_id: Some("ab".to_owned()),
        certificates_not_after_s: [("client", 1), ("peer", 2)].into(),
        settings: config.status(),
        checkpoint: Some(checkpoint),
        verify: Some(node::VerifyStatus { done: true, rate: Some(1), ms: 1, report }),
        read_fault: why(),
        history_cut: Some(CutStatus { reason: CutReason::DiskSpace, before_seq: 1, ago_ms: 1 }),
        ..healthy.clone()
    };
    let mut split = json!(healthy);
    split["rivals"] = json!([RivalStatus { peer_address: "a:1".to_owned(), cluster_uid: why() }]);
    split["replicas"] = json!(ReplicasStatus { differs_from: vec![2], outliers: vec![2] });
    assert_reads::<documents::Status>(&[json!(healthy), json!(troubled), split, cut_off_status()]);
    // STATUS has these as a `Document`, whose JSON does not show the fields of its type.
    assert_reads::<documents::WaitingStatus>(&[json!(waiting)]);
    assert_reads::<documents::Verify>(&[json!(troubled.verify)]);
}

#[test]
#[ignore = "long"]
fn members_fields_are_written() {
    let mut members = single_node().node.members();
    members.transfer_target = Some(3);
    members.members.push(follower(&members.members[0]));
    assert_reads::<documents::MembersStatus>(&[json!(members)]);
}

#[test]
#[ignore = "long"]
fn stats_fields_are_written() {
    let mut idle = single_node().node.stats(NOW);
    idle.stages.retain(|_, stage| !stage.buckets.is_empty());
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
    let mut busy = idle.clone();
    busy.recent.syncing_ms = Some(1);
    busy.engine = json!(EngineStats {
        compaction: Some(running),
        unreadable_tables: vec![(7, "an error".to_owned())],
        write_amp: Some(1.5),
        read_amp: Some(1.5),
        space_amp: Some(1.5),
        history: vec![finished],
        read_only: Some("a reason".to_owned()),
        ..EngineStats::default()
    });
    assert_reads::<documents::Stats>(&[json!(idle), json!(busy)]);
}

#[test]
fn users_fields_are_written() {
    let user = node::UserStatus {
        name: "app".to_owned(),
        admin: false,
        token: true,
        certificate: Some("app".to_owned()),
        grants: vec![node::GrantStatus { prefix: "a".to_owned(), read: true, write: false }],
        roles: vec!["reader".to_owned()],
        token_id: Some(7),
        works_in_etcd: Some(false),
    };
    let permission =
        node::PermissionStatus { start: "a".into(), end: "b".into(), read: true, write: false };
    let users = node::UsersStatus {
        schema: 1,
        node: 3,
        required: true,
        required_here: true,
        users: vec![user],
        roles: vec![node::RoleStatus { name: "reader".to_owned(), permissions: vec![permission] }],
    };
    assert_reads::<documents::UsersStatus>(&[json!(users)]);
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
