//! What a request waited for: the flag EXPLAIN, TRACE, and the slow log, asked of real nodes; and
//! the flight recorder's files.

use beachdb::client::Client;
use beachdb_base::dump::{self, DumpReason};
use beachdb_base::recorder::TraceEvent;
use beachdb_proto::frame::FLAG_EXPLAIN;
use beachdb_proto::{ErrorCode, Opcode, Request, Response, TraceRequest};
use serde_json::Value;
use std::net::SocketAddr;
use std::time::Duration;
use testkit::cluster::Cluster;
use testkit::{Daemon, Wire, let_time_pass, metric, wait_until};

fn client(of: SocketAddr) -> Client {
    let mut client = testkit::client(of);
    client.explain(true);
    client
}

/// A request's breakdown; its stages sum to the whole.
fn checked(request: &Value) -> &Value {
    let stages = request["stages_ns"].as_object().unwrap_or_else(|| panic!("{request}"));
    assert_eq!(stages.len(), 10, "{request}");
    let sum: u64 = stages.values().map(|ns| ns.as_u64().expect("a number")).sum();
    assert_eq!(request["total_ns"], sum, "{request}");
    assert!(sum > 0 && request["waited_for"].is_string(), "{request}");
    request
}

fn explanation(client: &mut Client) -> Value {
    let text = client.explanation().expect("an answer to TRACE");
    let document: Value = serde_json::from_str(&text).expect("JSON");
    checked(&document["request"]).clone()
}

#[test]
fn one_node_explains_writes_reads_and_scans_and_what_was_slow() {
    let dir = tempfile::tempdir().expect("a directory");
    // Everything is slow.
    let daemon = Daemon::start(&dir.path().join("data"), &["--slow-log", "0ms"]);
    let mut client = client(daemon.listen);
    let written = client.put(b"secret-key", b"secret-value").expect("a write");
    let put = explanation(&mut client);
    assert_eq!((&put["opcode"], &put["status"]), (&"PUT".into(), &"OK".into()), "{put}");
    assert_eq!(put["index"], written.index.0);
    assert!(put["stages_ns"]["sync"].as_u64() > Some(0), "{put}");
    assert_eq!(put["completed_by"], Value::Null, "there is nobody else");
    client.get(b"secret-key").expect("a read");
    assert_eq!(explanation(&mut client)["opcode"], "GET");
    client
        .scan(beachdb::client::ScanOptions::default())
        .for_each(|entry| drop(entry.expect("one")));
    assert_eq!(explanation(&mut client)["opcode"], "SCAN");

    let text = client.slow_log().expect("the slow log");
    assert!(!text.contains("secret"), "{text}");
    let document: Value = serde_json::from_str(&text).expect("JSON");
    let slow = document["requests"].as_array().expect("a list");
    for opcode in ["PUT", "GET", "SCAN"] {
        assert!(slow.iter().any(|request| request["opcode"] == opcode), "{opcode} in {document}");
    }
    for request in slow {
        checked(request);
    }
}

/// The explanation of a write names the follower whose reply completed the quorum.
#[test]
#[ignore = "long"]
fn a_cluster_names_the_node_that_completed_the_quorum() {
    let mut cluster = Cluster::prepared(3);
    cluster.args = ["--election-timeout", "10s", "--heartbeat", "50ms"].map(str::to_owned).to_vec();
    cluster.form();
    let leader = cluster.leader();
    let mut client = client(cluster.node(leader).listen);
    client.put(b"k", b"v").expect("a write");
    explanation(&mut client);
    cluster.daemon(leader).wait_for_time_mark();

    let daemon = |id: u64| cluster.daemon(id);
    let followers: Vec<u64> = (1..=3).filter(|id| *id != leader).collect();
    followers.iter().for_each(|id| daemon(*id).signal("STOP"));
    let syncs = || metric(daemon(leader), "beachd_log_syncs_total");
    let before = syncs();
    let waiting = std::thread::spawn(move || {
        client.put(b"k", b"v2").expect("a write");
        explanation(&mut client)
    });
    // Else a slow sync of the leader's own log might be what it waited for in the end.
    wait_until("the write waits for nobody but them", || syncs() > before);
    let_time_pass(Duration::from_millis(300));
    daemon(followers[1]).signal("CONT");
    let put = waiting.join().expect("it is answered");
    daemon(followers[0]).signal("CONT");
    assert_eq!(put["completed_by"], followers[1], "{put}");
    assert!(put["stages_ns"]["replicate"].as_u64() > Some(100_000_000), "{put}");
    let said = format!("node {} completed the quorum", followers[1]);
    assert!(put["waited_for"].as_str().expect("text").ends_with(&said), "{put}");
}

#[test]
fn what_cannot_be_explained_is_refused_and_the_connection_goes_on() {
    let dir = tempfile::tempdir().expect("a directory");
    let daemon = Daemon::start(&dir.path().join("data"), &[]);
    let mut wire = daemon.connect();
    let mut ping = Vec::new();
    Request::Ping.encode_with_flags(&mut ping, 7, 0, FLAG_EXPLAIN).expect("it fits");
    wire.send_raw(&ping);
    assert_eq!(wire.reply().error(), ErrorCode::BadRequest);

    let nothing =
        |wire: &mut Wire| match wire.ask(&Request::Trace(TraceRequest::Request(1))).response {
            Response::Trace(document) => {
                let document: Value = serde_json::from_slice(&document).expect("JSON");
                assert_eq!(document["request"], Value::Null);
            }
            other => panic!("{other:?}"),
        };
    nothing(&mut wire);
    // A fast request without the flag is not remembered, and one of another connection is nobody's
    // business.
    wire.put(b"k", b"v").written();
    nothing(&mut wire);
    let mut other = client(daemon.listen);
    other.put(b"k", b"v").expect("a write");
    explanation(&mut other);
    nothing(&mut wire);

    let mut bad = Vec::new();
    let open = beachdb_proto::frame::begin(&mut bad, Opcode::Trace.byte(), 0, 8, 0);
    bad.extend_from_slice(&[9; 16]);
    open.finish(&mut bad).expect("it fits");
    wire.send_raw(&bad);
    assert_eq!(wire.reply().error(), ErrorCode::BadRequest);
    wire.put(b"k", b"v").written();
}

#[test]
#[ignore = "long"]
fn sigusr1_leaves_a_file_with_the_same_events_that_trace_answers() {
    let dir = tempfile::tempdir().expect("a directory");
    let data = dir.path().join("data");
    let mut daemon = Daemon::start(&data, &[]);
    daemon.connect().put(b"k", b"v").written();
    let asked = client(daemon.listen).trace_events().expect("the events");
    let asked = dump::decode(&asked).expect("a dump");
    assert_eq!((asked.header.reason, &asked.fault), (DumpReason::Asked, &None));
    let leads = |event| matches!(event, TraceEvent::RoleChange { role: "leader", leader: 1, .. });
    assert!(asked.records.iter().any(|record| leads(record.event)), "{asked:?}");

    // A node that sleeps: the signal that wakes it up makes no stall of that.
    let_time_pass(Duration::from_secs(2));
    daemon.signal("USR1");
    let file = data.join("trace-1-1.btrace");
    let read = || std::fs::read(&file).ok().and_then(|bytes| dump::decode(&bytes).ok());
    wait_until("the file is written", || read().is_some_and(|dump| dump.fault.is_none()));
    let written = read().expect("it is there");
    assert_eq!(written.header.reason, DumpReason::Signal);
    assert_eq!(written.records[..asked.records.len()], asked.records);
    let slept = |event| matches!(event, TraceEvent::LoopStall { ns } if ns > 1_500_000_000);
    assert!(!written.records.iter().any(|record| slept(record.event)), "{written:?}");
    daemon.assert_well();
    // A directory with such files opens.
    let (status, _) = daemon.terminate();
    assert!(status.success());
    Daemon::start(&data, &[]).assert_well();
}

#[test]
fn a_p99_above_its_bound_leaves_one_file_however_long_it_lasts() {
    let dir = tempfile::tempdir().expect("a directory");
    let data = dir.path().join("data");
    let daemon = Daemon::start(&data, &["--p99-bound", "1us"]);
    let mut wire = daemon.connect();
    let mut ask_many = || (0..200).for_each(|_| drop(wire.get(b"k")));
    let files = || {
        let names =
            std::fs::read_dir(&data).expect("it is there").map(|e| e.expect("a name").file_name());
        names.filter(|name| name.to_string_lossy().ends_with(".btrace")).count()
    };
    wait_until("a file", || {
        ask_many();
        files() > 0
    });
    let written = std::fs::read(data.join("trace-1-1.btrace")).expect("a file");
    let written = dump::decode(&written).expect("a dump");
    assert_eq!(written.header.reason, DumpReason::SlowRequests);
    let slow = |event| matches!(event, TraceEvent::SlowRequests { bound_ns: 1_000, .. });
    assert!(written.records.iter().any(|record| slow(record.event)), "{written:?}");
    // It goes on, and is recorded again.
    let told = |daemon: &Daemon| {
        let now = dump::decode(&client(daemon.listen).trace_events().expect("the events"));
        now.expect("a dump").records.iter().filter(|record| slow(record.event)).count()
    };
    wait_until("it is told again", || {
        ask_many();
        told(&daemon) > 1
    });
    assert_eq!(files(), 1);
}
