//! One client of etcd's API can neither exhaust the node's memory nor lock out other clients.

use super::misbehaving::{
    DATA, END_HEADERS, END_STREAM, HEADERS, PING, PREFACE, SETTINGS, frame, head_of, next_frame,
};
use crate::users::{guarded, token};
use beachdb_base::batch::WriteBatch;
use serde_json::{Value, json};
use std::io::{Read, Write};
use std::net::TcpStream;
use testkit::gateway::{Http, b64};
use testkit::{Ability, Daemon, PATIENCE, metric, skip, wait_until};

fn small_node() -> (tempfile::TempDir, Daemon) {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let args = ["--request-memory", "160MiB", "--memtable-size", "8MiB", "--cache", "16MiB"];
    let daemon = Daemon::start(dir.path(), &args);
    (dir, daemon)
}

fn login_header(daemon: &Daemon, name: &str) -> String {
    let login = json!({"name": name, "password": token(name).reveal()});
    let reply = Http::connect(daemon.listen).ok("auth/authenticate", &login);
    format!("Authorization: {}\r\n", reply["token"].as_str().expect("a token"))
}

fn connect_grpc(daemon: &Daemon) -> TcpStream {
    let mut socket = TcpStream::connect(daemon.listen).expect("beachd listens");
    socket.set_read_timeout(Some(PATIENCE)).expect("a timeout");
    socket.write_all(&[PREFACE, &frame(SETTINGS, 0, 0, b"")].concat()).expect("it is open");
    socket
}

fn with_length(message: &[u8]) -> Vec<u8> {
    [&[0][..], &(message.len() as u32).to_be_bytes(), message].concat()
}

/// The head of a Txn, and this much of its body.
fn grpc_txn(stream: u32, body: &[u8]) -> Vec<u8> {
    let data = body.chunks(16_000).flat_map(|part| frame(DATA, 0, stream, part));
    head_of("/etcdserverpb.KV/Txn", stream, END_HEADERS).into_iter().chain(data).collect()
}

/// Sends a Txn on stream 1, within the window of this stream.
fn send_txn(socket: &mut TcpStream, body: &[u8]) {
    const WINDOW_UPDATE: u8 = 8;
    socket.write_all(&grpc_txn(1, &[])).expect("it is open");
    let mut window = usize::from(u16::MAX);
    for part in body.chunks(16_000) {
        while window < part.len() {
            if let (WINDOW_UPDATE, 1, increment) = next_frame(socket) {
                window += u32::from_be_bytes(increment.try_into().expect("four bytes")) as usize;
            }
        }
        window -= part.len();
        socket.write_all(&frame(DATA, 0, 1, part)).expect("it is open");
    }
}

/// Whether the call on stream 1 has a response, and not only an error.
fn has_response(socket: &mut TcpStream) -> bool {
    let mut frames = std::iter::repeat_with(|| next_frame(socket));
    frames.find(|(kind, stream, _)| (*kind, *stream) == (HEADERS, 1)).expect("a head");
    // An error has only one frame, so the answer to a ping would come next.
    socket.write_all(&frame(PING, 0, 0, &[0; 8])).expect("it is open");
    let mut frames = std::iter::repeat_with(|| next_frame(socket).0);
    frames.find(|kind| [DATA, PING].contains(kind)) == Some(DATA)
}

/// Guarantee: M13
#[test]
fn etcd_stranger_is_refused_before_its_message_arrives() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let daemon = guarded(dir.path());
    let mut socket = TcpStream::connect(daemon.listen).expect("beachd listens");
    socket.set_read_timeout(Some(PATIENCE)).expect("a timeout");
    let head = "POST /v3/kv/txn HTTP/1.1\r\nConnection: close\r\nContent-Length: 1000000\r\n\r\n{";
    socket.write_all(head.as_bytes()).expect("it is open");
    let mut response = String::new();
    socket.read_to_string(&mut response).expect("a response");
    assert!(response.contains("user name is empty"), "{response}");
    let long = json!({"name": "root", "unknown": vec![0; 17_000]});
    let (_, refused) = Http::connect(daemon.listen).post("auth/authenticate", &long);
    assert_eq!(refused["message"], "etcdserver: request is too large");
}

/// Guarantee: M13
#[test]
fn etcd_counts_operations_that_do_nothing() {
    let (_dir, daemon) = small_node();
    let mut http = Http::connect(daemon.listen);
    let empty = json!({"request_range": {"key": "Yg==", "range_end": "YQ=="}});
    let holds = json!({"key": "Yg==", "range_end": "YQ==", "target": "VERSION"});
    let nested = |inner: usize| json!({"request_txn": {"success": vec![&empty; inner]}});
    http.ok("kv/txn", &json!({"compare": vec![&holds; 128], "failure": vec![&empty; 128]}));
    http.ok("kv/txn", &json!({"success": [nested(127)]}));
    for txn in [
        json!({"success": vec![&empty; 129]}),
        json!({"compare": vec![&holds; 129]}),
        json!({"success": [nested(128)]}),
        json!({"success": vec![&empty; 9_000]}),
    ] {
        let (_, refused) = Http::connect(daemon.listen).post("kv/txn", &txn);
        assert_eq!(refused["message"], "etcdserver: too many operations in txn request");
    }
    let empty = b"\x12\x08\x0a\x06\x0a\x01b\x12\x01a";
    let before = daemon.peak_bytes();
    for (ops, is_served) in [(128, true), (129, false), (99_000, false)] {
        let mut socket = connect_grpc(&daemon);
        send_txn(&mut socket, &with_length(&empty.repeat(ops)));
        assert_eq!(has_response(&mut socket), is_served, "{ops}");
    }
    let growth = daemon.peak_bytes() - before;
    assert!(growth < 16 << 20, "the last message was decoded: {} MiB", growth >> 20);
}

/// Guarantee: M13
#[test]
#[ignore = "long"]
fn etcd_decoded_transactions_count_against_memory() {
    let (_dir, daemon) = small_node();
    // Seven nested lists of 121 empty ranges: 8 KB that take 0.3 MB.
    let list = b"\x12\x08\x0a\x06\x0a\x01b\x12\x01a".repeat(121);
    let field = |tag: u8, body: &[u8]| {
        [&[tag, body.len() as u8 | 0x80, (body.len() >> 7) as u8], body].concat()
    };
    let body = with_length(&field(0x12, &field(0x22, &list)).repeat(7));
    let (start, last) = body.split_at(body.len() - 1);
    let streams = || (0..2_000).map(|n| 2 * n + 1);
    let mut socket = connect_grpc(&daemon);
    let mut replies = socket.try_clone().expect("a second handle");
    let reader = std::thread::spawn(move || std::io::copy(&mut replies, &mut std::io::sink()));
    // The last bytes of all calls arrive together. The node may close the connection.
    streams().for_each(|stream| drop(socket.write_all(&grpc_txn(stream, start))));
    let ends = streams().flat_map(|stream| frame(DATA, END_STREAM, stream, last));
    drop(socket.write_all(&ends.collect::<Vec<u8>>()));
    wait_until("the calls", || metric(&daemon, "beachd_wire_replies_total") > 10.0);
    drop(socket.shutdown(std::net::Shutdown::Write));
    drop(reader.join());
    assert!(daemon.peak_bytes() < 200 << 20, "{} MiB", daemon.peak_bytes() >> 20);
}

/// Guarantee: M13
#[test]
#[ignore = "long"]
fn etcd_ranges_of_a_transaction_share_one_limit() {
    let (_dir, daemon) = small_node();
    let mut batch = WriteBatch::new();
    for n in 0..12_000 {
        // A read returns 10,000 entries, so each range needs a second page.
        let value = if n < 10_000 { &[][..] } else { &[7; 1_000] };
        batch.put(format!("k{n:05}").as_bytes(), value).expect("it fits");
    }
    daemon.connect().patiently(|wire| wire.write(&batch)).written();
    let range = |limit: u64| json!({"request_range": {"key": b64("k"), "range_end": b64("l"), "limit": limit}});
    let mut http = Http::connect(daemon.listen);
    let one = http.ok("kv/txn", &json!({"success": [range(0)]}));
    assert_eq!(one["responses"][0]["response_range"]["count"], "12000");
    // Together, four ranges exceed the limit, so the response is sent in chunks.
    http.begin("kv/txn", &json!({"success": vec![range(0); 4]}));
    assert_eq!(http.response(), (200, String::new()));
}

/// Guarantee: M14
#[test]
fn etcd_refused_watch_leaves_its_stream_open() {
    let (_dir, daemon) = small_node();
    // Long keys use up the share of this connection sooner.
    let long = json!({"create_request": {"key": b64(&"x".repeat(8_000))}});
    let mut stream = Http::watch(daemon.listen, &json!({"key": b64("tide")}));
    let mut create = || {
        stream.request(&long);
        stream.next()
    };
    let refused = (0..1_000).map(|_| create()).find(|reply| reply["canceled"] == true);
    let refused = refused.expect("a refusal");
    assert!(refused["cancel_reason"].to_string().contains("this connection"), "{refused}");
    let mut other = Http::watch(daemon.listen, &json!({"key": b64("tide")}));
    // The first connection is now above its share.
    for _ in 0..3 {
        other.request(&long);
        assert_eq!(other.next()["canceled"], Value::Null);
    }
    for value in ["high", "low"] {
        Http::connect(daemon.listen).put("tide", value);
        for stream in [&mut stream, &mut other] {
            assert_eq!(stream.next()["events"][0]["kv"]["value"], b64(value));
        }
    }
}

/// Guarantee: M13
#[test]
#[ignore = "long"]
fn etcd_waiting_status_calls_keep_no_documents() {
    let (_dir, daemon) = small_node();
    let call = |n: u32| {
        let head = head_of("/etcdserverpb.Maintenance/Status", 2 * n + 1, END_HEADERS);
        [head, frame(DATA, END_STREAM, 2 * n + 1, &with_length(b""))].concat()
    };
    let (mut socket, before) = (connect_grpc(&daemon), daemon.peak_bytes());
    socket.write_all(&(0..1_000).flat_map(call).collect::<Vec<u8>>()).expect("it is open");
    let frames = std::iter::repeat_with(|| next_frame(&mut socket));
    frames.filter(|(kind, ..)| *kind == DATA).nth(999).expect("all responses");
    let growth = daemon.peak_bytes() - before;
    assert!(growth < 24 << 20, "{} MiB", growth >> 20);
}

/// Guarantee: U8
#[test]
fn etcd_token_works_during_a_flood_of_wrong_logins() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let daemon = guarded(dir.path());
    let header = login_header(&daemon, "both");
    let guess = json!({"name": "both", "password": "a guess"});
    for _ in 0..3 {
        assert_eq!(Http::connect(daemon.listen).post("auth/authenticate", &guess).0, 400);
    }
    let mut flood: Vec<Http> = (0..100).map(|_| Http::connect(daemon.listen)).collect();
    flood.iter_mut().for_each(|http| http.begin("auth/authenticate", &guess));
    let put = json!({"key": b64("his/a"), "value": b64(&"v".repeat(3 << 20))}).to_string();
    assert_eq!(Http::connect(daemon.listen).post_with("kv/put", &header, &put).0, 200);
}

/// Guarantee: M13
#[test]
#[ignore = "long"]
fn etcd_idle_connections_have_a_memory_limit() {
    let _alone = crate::alone();
    if testkit::raise_open_file_limit() < 4_000 {
        return skip(Ability::OpenFiles, "the open-file limit is below 4000");
    }
    let dir = tempfile::tempdir().expect("a temporary directory");
    guarded(dir.path()).terminate();
    let daemon = Daemon::start(dir.path(), &["--request-memory", "160MiB"]);
    let connect = |_| {
        let mut socket = connect_grpc(&daemon);
        assert_eq!(next_frame(&mut socket).0, SETTINGS);
        socket
    };
    let login = [b"\x0a\x04both\x12\x18", token("both").reveal().as_bytes()].concat();
    let head = head_of("/etcdserverpb.Auth/Authenticate", 1, END_HEADERS);
    let mut user = connect_grpc(&daemon);
    user.write_all(&[head, frame(DATA, END_STREAM, 1, &with_length(&login))].concat())
        .expect("open");
    assert!(has_response(&mut user));
    let mut strangers: Vec<TcpStream> = (0..2_600).map(connect).collect();
    strangers[0].read_to_end(&mut Vec::new()).expect("the oldest one is closed");
    for socket in [&mut user, strangers.last_mut().expect("there are some")] {
        socket.write_all(&frame(PING, 0, 0, b"sandbank")).expect("it is open");
        while next_frame(socket).2 != b"sandbank" {}
    }
}

/// Guarantee: U1
#[test]
#[ignore = "long"]
fn etcd_commands_without_effect_need_an_admin() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let daemon = guarded(dir.path());
    let call = |user: Option<&str>, path: &str, request: &Value| {
        let header = user.map_or(String::new(), |name| login_header(&daemon, name));
        Http::connect(daemon.listen).post_with(path, &header, &request.to_string()).0
    };
    assert_eq!(call(None, "auth/status", &json!({})), 200, "as in etcd 3.7");
    for (path, request) in [
        ("maintenance/transfer-leadership", json!({"targetID": 1})),
        ("maintenance/alarm", json!({"action": "DEACTIVATE", "alarm": "NOSPACE"})),
        ("maintenance/alarm", json!({"action": "DEACTIVATE", "alarm": "CORRUPT"})),
    ] {
        let statuses = [None, Some("both"), Some("root")].map(|user| call(user, path, &request));
        assert_eq!(statuses, [400, 403, 200], "{path} {request}");
    }
}
