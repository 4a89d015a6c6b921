//! etcd's API at nodes that start, stop, are sick, or have no leader.

use super::misbehaving::{
    DATA, END_HEADERS, END_STREAM, HEADERS, PING, PREFACE, SETTINGS, frame, head_of, head_with,
    next_frame,
};
use crate::slow_disks::slow_syncs;
use serde_json::{Value, json};
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;
use testkit::cluster::Cluster;
use testkit::gateway::{Http, b64, start};
use testkit::{PATIENCE, beachctl, http_get, let_time_pass, netcat, or_skip, wait_until};

pub(super) const RST_STREAM: u8 = 3;
const REFUSED_STREAM: [u8; 4] = [0, 0, 0, 7];
const GOAWAY: u8 = 7;
const ACK: u8 = 1;
const HAS_LEADER: &str = "Grpc-Metadata-hasleader: true\r\n";

pub(super) fn connect_grpc(to: SocketAddr) -> TcpStream {
    let mut socket = TcpStream::connect(to).expect("beachd listens");
    socket.set_read_timeout(Some(PATIENCE)).expect("a timeout");
    socket.write_all(&[PREFACE, &frame(SETTINGS, 0, 0, b"")].concat()).expect("it is open");
    socket
}

/// The headers of etcd's Go client.
const GO_CLIENT: [(&str, &str); 2] =
    [("user-agent", "grpc-go/1.64.0"), ("client-api-version", "3.5")];

/// A call of the service KV for the key `k`.
fn call(method: &str, stream: u32, headers: &[(&str, &str)]) -> Vec<u8> {
    let body = frame(DATA, END_STREAM, stream, b"\0\0\0\0\x03\x0a\x01k");
    [head_with(&format!("/etcdserverpb.KV/{method}"), stream, END_HEADERS, headers), body].concat()
}

fn put(stream: u32) -> Vec<u8> {
    call("Put", stream, &GO_CLIENT)
}

/// The stream and the body of the next frame of this kind.
fn next_of(socket: &mut TcpStream, wanted: u8) -> (u32, Vec<u8>) {
    loop {
        let (kind, stream, body) = next_frame(socket);
        if kind == wanted {
            return (stream, body);
        }
    }
}

fn health(at: SocketAddr, query: &str) -> String {
    let request = format!("GET /health{query} HTTP/1.1\r\nConnection: close\r\n\r\n");
    String::from_utf8(netcat(at, request.as_bytes())).expect("text")
}

/// Guarantee: N2
#[test]
fn etcd_drain_serves_calls_that_cross_goaway() {
    let (_dir, daemon, _) = start();
    let mut socket = connect_grpc(daemon.listen);
    // The second call is still open when the drain begins.
    let open = head_of("/etcdserverpb.KV/Put", 3, END_HEADERS);
    socket.write_all(&[put(1), open].concat()).expect("it is open");
    assert_eq!(next_of(&mut socket, DATA).0, 1);
    let at = daemon.listen;
    let stopped = std::thread::spawn(move || daemon.terminate().0);
    assert_eq!(next_of(&mut socket, GOAWAY).1, b"\x7f\xff\xff\xff\0\0\0\0");
    let ping = next_of(&mut socket, PING).1;
    assert_eq!(connect_grpc(at).read(&mut [0]).ok(), Some(0), "a new client gets no frame");

    socket.write_all(&[put(5), frame(PING, ACK, 0, &ping)].concat()).expect("it is open");
    assert_eq!(next_of(&mut socket, DATA).0, 5);
    socket.write_all(&frame(DATA, END_STREAM, 3, b"\0\0\0\0\x03\x0a\x01k")).expect("it is open");
    assert_eq!(next_of(&mut socket, DATA).0, 3);
    drop(socket);
    assert!(stopped.join().expect("it ends").success());
}

#[test]
fn etcd_connection_survives_a_burst_of_resets() {
    let (_dir, daemon, _) = start();
    let mut socket = connect_grpc(daemon.listen);
    let canceled = |stream| {
        // Three indexed headers, so that many streams fit into one read.
        let head = frame(HEADERS, END_HEADERS, stream, b"\x83\x86\x84");
        [head, frame(RST_STREAM, 0, stream, b"\0\0\0\x08")].concat()
    };
    let burst: Vec<u8> = (0..12_000).flat_map(|n| canceled(2 * n + 1)).collect();
    socket.write_all(&[burst, put(30_001)].concat()).expect("it is open");
    while next_of(&mut socket, DATA).0 != 30_001 {}
}

#[test]
fn new_single_node_serves_its_first_client() {
    let mut cluster = Cluster::prepared(1);
    cluster.spawn_with(1, &[]);
    // The client dials this often, so that it arrives before the first election.
    let mut socket = (0..100_000)
        .find_map(|_| {
            let_time_pass(Duration::from_micros(200));
            TcpStream::connect(cluster.node(1).listen).ok()
        })
        .expect("beachd listens");
    socket.set_read_timeout(Some(PATIENCE)).expect("a timeout");
    socket.write_all(b"PUT k v\n").expect("it is open");
    let mut reply = [0; 2];
    socket.read_exact(&mut reply).expect("a reply");
    assert_eq!(&reply, b"OK");
}

/// Guarantee: N2
#[test]
#[ignore = "long"]
fn etcd_calls_wait_for_a_starting_node() {
    let mut cluster = Cluster::prepared(2);
    cluster.spawn(1);
    wait_until("it runs", || cluster.node(1).status().is_some());
    let at = cluster.node(1).listen;
    assert_eq!(connect_grpc(at).read(&mut [0]).ok(), Some(0), "gRPC gets no frame");
    let mut http = Http::connect(at);
    let body = json!({"key": b64("k")}).to_string();
    let put = std::thread::spawn(move || http.post_with("kv/put", "Grpc-Timeout: 30S\r\n", &body));
    let watch = std::thread::spawn(move || {
        Http::watch(at, &json!({"key": b64("k"), "start_revision": 1})).next()
    });
    assert!(health(at, "").contains("RAFT NO LEADER"));
    cluster.spawn(2);
    assert_eq!(put.join().expect("a response").0, 200);
    assert_eq!(watch.join().expect("an event")["events"][0]["kv"]["key"], b64("k"));
}

#[test]
#[ignore = "long"]
fn etcd_node_without_a_leader() {
    let mut cluster = Cluster::start(2);
    let at = cluster.node(1).listen;
    let mut http = Http::connect(at);
    let lease = http.ok("lease/grant", &json!({"TTL": 600}))["ID"].take();
    let create = json!({"create_request": {"key": b64("k")}});
    let mut strict = TcpStream::connect(at).expect("beachd listens");
    strict.set_read_timeout(Some(PATIENCE)).expect("a timeout");
    let chunk = |body: &Value| format!("{:x}\r\n{body}\r\n", body.to_string().len());
    let head = format!("POST /v3/watch HTTP/1.1\r\n{HAS_LEADER}Transfer-Encoding: chunked\r\n\r\n");
    strict.write_all((head + &chunk(&create)).as_bytes()).expect("it is open");
    let mut received = String::new();
    let mut receive = |socket: &mut TcpStream, wanted: &str| {
        let mut bytes = [0; 4_096];
        let len = socket.read(&mut bytes).expect("a response");
        received += &String::from_utf8_lossy(&bytes[..len]);
        received.contains(wanted)
    };
    while !receive(&mut strict, "created") {}

    cluster.kill(2);
    wait_until("progress requests do not keep the watch open", || {
        strict.write_all(chunk(&json!({"progress_request": {}})).as_bytes()).expect("it is open");
        receive(&mut strict, "no leader")
    });
    let (status, refusal) = http.post_with("lease/keepalive", HAS_LEADER, "{}");
    assert!(status == 503 && refusal.contains("no leader"), "{refusal}");

    assert_eq!(http.ok("lease/leases", &json!({}))["leases"], json!([{"ID": lease}]));
    assert_eq!(http.ok("cluster/member/list", &json!({}))["members"][1]["name"], "node2");
    assert_eq!(http.ok("maintenance/status", &json!({}))["errors"][0], "etcdserver: no leader");
    assert!(health(at, "?serializable=true").starts_with("HTTP/1.1 200"));
    assert!(health(at, "").starts_with("HTTP/1.1 503"));
    let mut snapshot = Http::connect(at);
    snapshot.begin("maintenance/snapshot", &json!({}));
    assert_eq!(snapshot.response().0, 200);
    assert!(snapshot.next()["blob"].is_string());

    // Without `hasleader`, a watch and a put wait for the next leader.
    let mut patient = Http::watch(at, &json!({"key": b64("k")}));
    http.begin("kv/put", &json!({"key": b64("k")}));
    cluster.spawn(2);
    assert_eq!(http.finish().0, 200);
    assert_eq!(patient.next()["events"][0]["kv"]["key"], b64("k"));
}

#[test]
fn etcd_watch_reports_its_lost_right() {
    let (_dir, daemon, mut http) = start();
    let mut socket = TcpStream::connect(daemon.listen).expect("beachd listens");
    socket.set_read_timeout(Some(PATIENCE)).expect("a timeout");
    let body = json!({"create_request": {"key": b64("k")}}).to_string();
    let request =
        format!("POST /v3/watch HTTP/1.0\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    socket.write_all(request.as_bytes()).expect("it is open");
    socket.read_exact(&mut [0]).expect("the watch is created");
    http.ok("auth/user/add", &json!({"name": "root", "password": "sand"}));
    http.ok("auth/user/grant", &json!({"user": "root", "role": "root"}));
    http.ok("auth/enable", &json!({}));
    let mut rest = String::new();
    socket.read_to_string(&mut rest).expect("the stream ends");
    assert!(rest.contains("watch 0 has ended") && !rest.contains("canceled"), "{rest}");
}

#[test]
fn etcd_watch_before_the_first_revision() {
    let (_dir, daemon, mut http) = start();
    let revisions = [http.put("k", "1"), http.put("k", "2")];
    let from = |revision: i64| {
        Http::watch(daemon.listen, &json!({"key": b64("k"), "start_revision": revision}))
    };
    let first = |mut watch: Http| watch.next()["events"][0]["kv"]["mod_revision"].take();
    assert_eq!(first(from(1)), revisions[0].to_string());
    let mut stream = from(0);
    stream.request(&json!({"create_request": {"key": b64("k"), "start_revision": -1}}));
    let refusal = stream.next();
    assert_eq!((&refusal["watch_id"], &refusal["canceled"]), (&json!("-1"), &json!(true)));
    assert_eq!(refusal["cancel_reason"], "etcdserver: mvcc: required revision has been compacted");
    let third = http.put("k", "3");
    assert_eq!(first(stream), third.to_string());
    http.ok("kv/compaction", &json!({"revision": revisions[0]}));
    assert_eq!(from(1).next()["compact_revision"], "2");
    http.ok("kv/compaction", &json!({"revision": revisions[1]}));
    for revision in [1, 2] {
        let mut watch = from(revision);
        assert_eq!(watch.next()["compact_revision"], revisions[1].to_string());
        // Without watches, a progress request gets no response. The id is still in use.
        watch.request(&json!({"progress_request": {}}));
        watch.request(&json!({"cancel_request": {"watch_id": 0}}));
        assert_eq!(watch.next()["canceled"], true);
    }
}

#[test]
fn etcd_leases_are_listed_by_expiry() {
    let (_dir, _daemon, mut http) = start();
    for (id, ttl) in [(1, 9_000_000_000_i64), (-5, 600), (i64::MIN, 900)] {
        let granted = http.ok("lease/grant", &json!({"ID": id.to_string(), "TTL": ttl}));
        assert_eq!(granted["TTL"], ttl.to_string());
    }
    let ids = [-5, i64::MIN, 1].map(|id| json!({"ID": id.to_string()}));
    assert_eq!(http.ok("lease/leases", &json!({}))["leases"], json!(ids));
}

#[test]
#[ignore = "long"]
fn etcd_status_marks_a_learner() {
    let mut cluster = Cluster::start(2);
    let id = cluster.add_place();
    cluster.spawn_with(id, &["--join"]);
    let member = format!("{id}={}", cluster.node(id).peer);
    wait_until("member add", || cluster.ctl(&["member", "add", &member]).code == Some(0));
    let is_learner = |id| {
        let mut http = Http::connect(cluster.node(id).listen);
        http.ok("maintenance/status", &json!({}))["isLearner"] == true
    };
    wait_until("the new node knows its role", || is_learner(id));
    assert!(!is_learner(1));
    let mut leader = Http::connect(cluster.node(cluster.leader()).listen);
    let (_, refusal) = leader.post("maintenance/transfer-leadership", &json!({"targetID": id}));
    assert_eq!(refusal["message"], "etcdserver: bad leader transferee");
}

/// Guarantee: N14
#[test]
#[ignore = "long"]
fn etcd_clients_leave_a_node_whose_disk_hangs() {
    let mut cluster = Cluster::prepared(3);
    cluster.args = ["--election-timeout", "2s"].map(str::to_owned).to_vec();
    cluster.form();
    cluster.put(b"k", b"old");
    cluster.settle();
    let sick = cluster.follower();
    let (at, endpoint) = (cluster.node(sick).listen, cluster.node(sick).listen.to_string());
    let mut socket = connect_grpc(at);
    next_of(&mut socket, SETTINGS);

    let Some(_hung) = or_skip(slow_syncs(&cluster, &[sick], Duration::from_secs(10))) else {
        return;
    };
    cluster.put_on(&mut cluster.node(cluster.leader()).connect(), b"k", b"new");
    next_of(&mut socket, GOAWAY);
    socket.write_all(&put(1)).expect("it is open");
    assert_eq!(next_of(&mut socket, RST_STREAM), (1, REFUSED_STREAM.to_vec()));
    assert_eq!(connect_grpc(at).read(&mut [0]).ok(), Some(0), "a new client gets no frame");

    for (page, code) in [("/readyz", "503"), ("/livez", "200"), ("/metrics", "200")] {
        assert_eq!(&http_get(at, page)[9..12], code, "{page}");
    }
    assert_eq!(cluster.node(sick).field("state"), "unhealthy");
    assert_eq!(beachctl(&["--endpoints", &endpoint, "get", "--stale", "k"], b"").ok(), "old\n");
    assert_eq!(beachctl(&["--endpoints", &endpoint, "get", "k"], b"").ok(), "new\n");
}

/// Guarantee: N15
#[test]
#[ignore = "long"]
fn etcd_last_survivor_deflects_a_call_once() {
    let mut cluster = Cluster::start(2);
    cluster.kill(2);
    wait_until("the verdict", || {
        cluster.node(1).status().is_some_and(|status| status["health"]["cause"] == "cut_off")
    });

    // The second put stands for the retry of a distant client. It waits for a leader.
    let mut socket = connect_grpc(cluster.node(1).listen);
    socket.write_all(&put(1)).expect("it is open");
    assert_eq!(next_of(&mut socket, RST_STREAM).1, REFUSED_STREAM);
    let_time_pass(Duration::from_millis(300));
    socket.write_all(&put(3)).expect("it is open");
    let check = head_of("/grpc.health.v1.Health/Check", 5, END_HEADERS);
    socket.write_all(&[check, frame(DATA, END_STREAM, 5, &[0; 5])].concat()).expect("it is open");
    assert_eq!(next_of(&mut socket, DATA), (5, b"\0\0\0\0\x02\x08\x02".to_vec()), "NOT_SERVING");

    // The C library would not repeat its call, so that waits at once.
    let mut python = connect_grpc(cluster.node(1).listen);
    let agent = [("user-agent", "grpc-python/1.51.1 grpc-c/29.0.0 (linux; chttp2)")];
    python.write_all(&call("Range", 1, &agent)).expect("it is open");

    // A client may know this node under a second address.
    let mut alias = connect_grpc(cluster.node(1).listen);
    alias.write_all(&put(1)).expect("it is open");

    // A proxy would not retry, although it forwards the headers of a Go client.
    let mut proxy = TcpStream::connect(cluster.node(1).listen).expect("beachd listens");
    proxy.set_read_timeout(Some(PATIENCE)).expect("a timeout");
    let no_push = frame(SETTINGS, 0, 0, b"\0\x02\0\0\0\0");
    proxy
        .write_all(&[PREFACE, &no_push, &call("DeleteRange", 1, &GO_CLIENT)].concat())
        .expect("it is open");

    // Equal reads may come from different callers, so none of them stays here.
    let reads = [7, 9].map(|stream| call("Range", stream, &GO_CLIENT));
    socket.write_all(&reads.concat()).expect("it is open");
    for stream in [7, 9] {
        assert_eq!(next_of(&mut socket, RST_STREAM), (stream, REFUSED_STREAM.to_vec()));
    }

    cluster.spawn(2);
    assert_eq!(next_of(&mut socket, DATA).0, 3);
    assert_eq!(next_of(&mut python, DATA).0, 1);
    assert_eq!(next_of(&mut alias, DATA).0, 1);
    assert_eq!(next_of(&mut proxy, DATA).0, 1);
}

/// Guarantee: N14
#[test]
#[ignore = "long"]
fn etcd_client_that_returns_is_held_until_the_node_serves() {
    let mut cluster = Cluster::prepared(2);
    cluster.spawn(1);
    wait_until("it runs", || cluster.node(1).status().is_some());
    let at = cluster.node(1).listen;
    let connect_twice = || {
        assert_eq!(connect_grpc(at).read(&mut [0]).ok(), Some(0), "the first attempt is refused");
        testkit::let_time_pass(Duration::from_secs(1));
        connect_grpc(at)
    };

    // A library that does not wait for the first frame must not stall here.
    let mut eager = connect_twice();
    eager.write_all(&put(1)).expect("it is open");
    assert_eq!(eager.read(&mut [0]).ok(), Some(0));

    let mut held = connect_twice();
    assert_eq!([(); 2].map(|()| next_frame(&mut held).0), [SETTINGS, GOAWAY], "the round ends");

    let mut held = connect_twice();
    cluster.spawn(2);
    assert_eq!(next_frame(&mut held).0, SETTINGS);
    held.write_all(&put(1)).expect("it is open");
    assert_eq!(next_of(&mut held, DATA).0, 1);
}
