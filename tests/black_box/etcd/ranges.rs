//! Large and sorted ranges, and large revisions in watches.

use super::misbehaving::{
    DATA, END_HEADERS, END_STREAM, HEADERS, PREFACE, SETTINGS, frame, head_of,
};
use beachdb_base::batch::WriteBatch;
use beachdb_etcd::messages::{
    DeleteRangeRequest, DeleteRangeResponse, KeyValue, PutRequest, RangeRequest, RangeResponse,
    RangeStreamResponse, RequestOp, TxnRequest, TxnResponse, WatchCancelRequest,
    WatchCreateRequest, WatchRequest, WatchResponse,
};
use prost::Message;
use serde_json::{Value, json};
use std::io::{Read, Write};
use std::net::TcpStream;
use testkit::gateway::{Http, b64, start, text};
use testkit::{Daemon, PATIENCE};

const WINDOW_UPDATE: u8 = 8;
/// The keys of [`large_node`]. They exceed one reply of the node and the memory of a response.
pub const KEYS: usize = 40;
const VALUE_BYTES: usize = 512 << 10;

/// One gRPC call. It receives 64 KiB, and the rest only after [`Grpc::open_window`].
pub struct Grpc {
    socket: TcpStream,
    received: Vec<u8>,
}

impl Grpc {
    pub fn begin(daemon: &Daemon, method: &str, request: &impl Message) -> Self {
        let mut socket = TcpStream::connect(daemon.listen).expect("beachd listens");
        socket.set_read_timeout(Some(PATIENCE)).expect("a timeout");
        let head = head_of(&format!("/etcdserverpb.{method}"), 1, END_HEADERS);
        socket.write_all(&[PREFACE, &frame(SETTINGS, 0, 0, b""), &head].concat()).expect("open");
        let mut call = Self { socket, received: Vec::new() };
        call.send(request);
        call
    }

    fn send(&mut self, request: &impl Message) {
        let len = (request.encoded_len() as u32).to_be_bytes();
        for part in [&[0], &len[..], &request.encode_to_vec()].concat().chunks(16 << 10) {
            self.socket.write_all(&frame(DATA, 0, 1, part)).expect("it is open");
        }
    }

    pub fn open_window(mut self) -> Self {
        let updates = [0, 1].map(|id| frame(WINDOW_UPDATE, 0, id, &(1_u32 << 30).to_be_bytes()));
        self.socket.write_all(&updates.concat()).expect("it is open");
        self
    }

    /// Waits until `len` bytes have arrived. Returns `None` if the call ends before.
    pub fn receive(&mut self, len: usize) -> Option<()> {
        while self.received.len() < len {
            let mut head = [0; 9];
            self.socket.read_exact(&mut head).expect("a frame");
            let mut body = vec![0; u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize];
            self.socket.read_exact(&mut body).expect("its body");
            match head[3] {
                DATA => self.received.append(&mut body),
                HEADERS if head[4] & END_STREAM != 0 => return None,
                _ => {}
            }
        }
        Some(())
    }

    pub fn next<M: Message + Default>(&mut self) -> Option<M> {
        self.receive(5)?;
        let end = 5 + u32::from_be_bytes(self.received[1..5].try_into().ok()?) as usize;
        self.receive(end)?;
        let rest = self.received.split_off(end);
        Some(M::decode(&std::mem::replace(&mut self.received, rest)[5..]).expect("protobuf"))
    }
}

pub fn call<M: Message + Default>(daemon: &Daemon, method: &str, request: &impl Message) -> M {
    Grpc::begin(daemon, method, request).open_window().next().expect("a response")
}

/// A JSON call over HTTP/1.0, whose response has no chunks.
fn post(daemon: &Daemon, path: &str, body: &Value) -> Value {
    let mut socket = TcpStream::connect(daemon.listen).expect("beachd listens");
    socket.set_read_timeout(Some(PATIENCE)).expect("a timeout");
    let body = body.to_string();
    let head = format!("POST /v3/{path} HTTP/1.0\r\nContent-Length: {}\r\n\r\n", body.len());
    socket.write_all((head + &body).as_bytes()).expect("it is open");
    let mut response = String::new();
    socket.read_to_string(&mut response).expect("a response");
    serde_json::from_str(response.split_once("\r\n\r\n").expect("a head").1).expect("JSON")
}

fn key(n: usize) -> String {
    format!("k{n:02}")
}

/// A node with little memory for requests. The value of each key repeats its number.
pub fn large_node() -> (tempfile::TempDir, Daemon) {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let daemon = Daemon::start(dir.path(), &["--request-memory", "160MiB"]);
    Http::connect(daemon.listen).put("a", "begins the history");
    let mut wire = daemon.connect();
    for n in 0..KEYS {
        wire.put_patiently(key(n).as_bytes(), &vec![n as u8; VALUE_BYTES]).written();
    }
    (dir, daemon)
}

/// The numbers of entries of [`large_node`]. It also checks their values.
pub fn numbers<'a>(kvs: impl IntoIterator<Item = &'a KeyValue>) -> Vec<usize> {
    let number = |kv: &KeyValue| {
        let n = usize::from(kv.value[0]);
        assert!(kv.key == key(n) && kv.value == vec![kv.value[0]; VALUE_BYTES], "{:?}", kv.key);
        n
    };
    kvs.into_iter().map(number).collect()
}

pub fn all_keys() -> RangeRequest {
    RangeRequest { key: "k".into(), range_end: "l".into(), ..RangeRequest::default() }
}

fn delete_all() -> DeleteRangeRequest {
    DeleteRangeRequest { key: "k".into(), range_end: "l".into(), prev_kv: true }
}

#[test]
#[ignore = "long"]
fn etcd_large_range_is_whole() {
    let (_dir, daemon) = large_node();
    let first: RangeResponse = call(&daemon, "KV/Range", &RangeRequest { limit: 1, ..all_keys() });
    let min_mod_revision = first.kvs[0].mod_revision + 2;
    let descending = RangeRequest { sort_order: 2, ..all_keys() };
    for (request, expected, more) in [
        (all_keys(), Vec::from_iter(0..KEYS), false),
        (RangeRequest { limit: 39, ..all_keys() }, Vec::from_iter(0..39), true),
        (RangeRequest { limit: 37, min_mod_revision, ..all_keys() }, Vec::from_iter(2..39), true),
        (RangeRequest { limit: 1, sort_target: 3, ..descending.clone() }, vec![39], true),
        (RangeRequest { limit: 100, ..descending }, Vec::from_iter((0..KEYS).rev()), false),
    ] {
        let found: RangeResponse = call(&daemon, "KV/Range", &request);
        assert_eq!((numbers(&found.kvs), found.more, found.count), (expected, more, KEYS as i64));
    }

    let mut stream = Grpc::begin(&daemon, "KV/RangeStream", &all_keys()).open_window();
    let chunks = std::iter::from_fn(|| stream.next::<RangeStreamResponse>()?.range_response);
    let mut chunks: Vec<RangeResponse> = chunks.collect();
    assert_eq!(numbers(chunks.iter().flat_map(|chunk| &chunk.kvs)), Vec::from_iter(0..KEYS));
    let last = chunks.pop().expect("a chunk");
    assert_eq!((last.header, last.count), (first.header, KEYS as i64));
    assert!(chunks.len() > 10 && chunks.iter().all(|c| c.header.is_none() && c.count == 0));
}

/// Guarantee: N2
#[test]
fn etcd_streamed_list_outlasts_a_pause_and_a_drain() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let daemon = Daemon::start(dir.path(), &["--frame-timeout", "1s", "--drain-timeout", "60s"]);
    let mut wire = daemon.connect();
    for n in 0..8 {
        wire.put_patiently(key(n).as_bytes(), &vec![n as u8; VALUE_BYTES]).written();
    }
    drop(wire);
    let mut stream = Grpc::begin(&daemon, "KV/RangeStream", &all_keys());
    stream.receive(1).expect("the response begins");
    testkit::let_time_pass(std::time::Duration::from_millis(2_500));
    let http = daemon.http;
    let stopped = std::thread::spawn(move || daemon.terminate().0);
    testkit::wait_until("the drain", || testkit::http_get(http, "/readyz").contains(" 503 "));

    let mut stream = stream.open_window();
    let chunks = std::iter::from_fn(|| stream.next::<RangeStreamResponse>()?.range_response);
    let kvs = Vec::from_iter(chunks.flat_map(|chunk| chunk.kvs));
    assert_eq!(numbers(&kvs), Vec::from_iter(0..8));
    drop(stream);
    assert!(stopped.join().expect("it ends").success());
}

#[test]
#[ignore = "long"]
fn etcd_defragment_returns_when_the_space_is_free() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let daemon = Daemon::start(dir.path(), &["--compression", "none"]);
    let (mut http, mut wire) = (Http::connect(daemon.listen), daemon.connect());
    for n in 0..4 * KEYS {
        wire.put_patiently(key(n % KEYS).as_bytes(), &vec![n as u8; VALUE_BYTES]).written();
    }
    let revision = http.put("a", "last");
    http.ok("kv/compaction", &json!({"revision": revision}));
    http.ok("maintenance/defragment", &json!({}));
    let size = testkit::gateway::number(&http.ok("maintenance/status", &json!({}))["dbSize"]);
    assert_eq!(size as usize / VALUE_BYTES, KEYS);

    // A client with little patience succeeds, too.
    assert_eq!(http.post_with("maintenance/defragment", "Grpc-Timeout: 1S\r\n", "{}").0, 200);
}

#[test]
#[ignore = "long"]
fn etcd_large_response_survives_a_compaction() {
    let (_dir, daemon) = large_node();
    let mut delete = Grpc::begin(&daemon, "KV/DeleteRange", &delete_all());
    delete.receive(1).expect("the response begins");
    let mut http = Http::connect(daemon.listen);
    let revision = (0..3).map(|_| http.put("a", "later")).last();
    http.ok("kv/compaction", &json!({"revision": revision}));
    let deleted: DeleteRangeResponse = delete.open_window().next().expect("all of it");
    assert_eq!(deleted.deleted, KEYS as i64);
    assert_eq!(numbers(&deleted.prev_kvs), Vec::from_iter(0..KEYS));
}

#[test]
#[ignore = "long"]
fn etcd_large_range_shows_earlier_operations() {
    let (_dir, daemon) = large_node();
    let delete = |n| {
        let delete = DeleteRangeRequest { key: key(n).into(), ..DeleteRangeRequest::default() };
        RequestOp { request_delete_range: Some(delete), ..RequestOp::default() }
    };
    let range = RequestOp { request_range: Some(all_keys()), ..RequestOp::default() };
    let nested = TxnRequest { success: vec![range], ..TxnRequest::default() };
    let nested = RequestOp { request_txn: Some(nested), ..RequestOp::default() };
    let txn = TxnRequest { success: vec![delete(38), nested, delete(35)], ..TxnRequest::default() };
    let mut found: TxnResponse = call(&daemon, "KV/Txn", &txn);
    let mut nested = found.responses.remove(1).response_txn.expect("a transaction");
    let range = nested.responses.remove(0).response_range.expect("a range");
    assert_eq!(numbers(&range.kvs), Vec::from_iter((0..KEYS).filter(|n| *n != 38)));

    let put = |key| json!({"request_put": {"key": b64(key)}});
    let range = json!({"request_range": {"key": b64("k"), "range_end": "AA=="}});
    let found = post(&daemon, "kv/txn", &json!({"success": [put("k38"), range, put("k35")]}));
    let range = &found["responses"][1]["response_range"];
    let keys: Vec<String> =
        range["kvs"].as_array().expect("a list").iter().map(|kv| text(&kv["key"])).collect();
    assert_eq!(keys, Vec::from_iter((0..KEYS).filter(|n| *n != 35).map(key)));
    assert_eq!(range["count"], "39");
}

#[test]
#[ignore = "long"]
fn etcd_txn_returns_large_previous_values() {
    let (_dir, daemon) = large_node();
    let put = |n| {
        let put = PutRequest { key: key(n).into(), prev_kv: true, ..PutRequest::default() };
        RequestOp { request_put: Some(put), ..RequestOp::default() }
    };
    let ops: Vec<RequestOp> = (0..128).map(put).collect();
    let txn = TxnRequest { compare: Vec::new(), success: ops.clone(), failure: ops };
    let found: TxnResponse = call(&daemon, "KV/Txn", &txn);
    let previous =
        found.responses.iter().filter_map(|op| op.response_put.as_ref()?.prev_kv.as_ref());
    assert_eq!((numbers(previous), found.responses.len()), (Vec::from_iter(0..KEYS), 128));
}

#[test]
#[ignore = "long"]
fn etcd_watch_gets_a_large_revision() {
    let (_dir, daemon) = large_node();
    let watch = |fragment| {
        let create = WatchCreateRequest {
            key: "k".into(),
            range_end: "l".into(),
            prev_kv: true,
            fragment,
            ..WatchCreateRequest::default()
        };
        let request = WatchRequest { create_request: Some(create), ..WatchRequest::default() };
        let mut stream = Grpc::begin(&daemon, "Watch/Watch", &request);
        assert!(stream.next::<WatchResponse>().expect("a response").created);
        stream
    };
    let [mut whole, fragments] = [false, true].map(watch);
    let mut batch = WriteBatch::new();
    batch.delete_range(b"k", b"l").expect("it fits");
    daemon.connect().write(&batch).written();
    let previous = |response: &WatchResponse| {
        numbers(response.events.iter().filter_map(|event| event.prev_kv.as_ref()))
    };

    // A cancellation waits for the end of the response.
    whole.receive(1).expect("the response begins");
    let cancel_request = Some(WatchCancelRequest { watch_id: 0 });
    whole.send(&WatchRequest { cancel_request, ..WatchRequest::default() });
    let mut whole = whole.open_window();
    assert_eq!(previous(&whole.next().expect("the events")), Vec::from_iter(0..KEYS));
    assert!(whole.next::<WatchResponse>().expect("a response").canceled);

    let mut fragments = fragments.open_window();
    let mut all = Vec::new();
    while all.len() < KEYS {
        let response: WatchResponse = fragments.next().expect("a fragment");
        all.extend(previous(&response));
        assert_eq!(response.fragment, all.len() < KEYS);
        assert!(response.encoded_len() < 2 << 20);
    }
    assert_eq!(all, Vec::from_iter(0..KEYS));
}

#[test]
fn etcd_checks_the_revision_of_an_empty_range() {
    let (_dir, _daemon, mut http) = start();
    let revisions = [(); 3].map(|()| http.put("a", "v") as i64);
    http.ok("kv/compaction", &json!({"revision": revisions[2]}));
    let empty = |revision| json!({"key": b64("b"), "range_end": b64("a"), "revision": revision});
    let txn = |revision| json!({"success": [{"request_range": empty(revision)}]});
    for (path, request, error) in [
        ("kv/range", empty(1_000), "future revision"),
        ("kv/range", empty(revisions[0]), "compacted"),
        ("kv/txn", txn(1_000), "future revision"),
        ("kv/txn", txn(revisions[0]), "compacted"),
        ("kv/txn", txn(-1), "compacted"),
        ("kv/compaction", json!({"revision": -1}), "compacted"),
    ] {
        let (_, refused) = http.post(path, &request);
        assert!(refused["message"].as_str().is_some_and(|text| text.ends_with(error)), "{request}");
    }
    http.ok("kv/range", &empty(-1));
    assert_eq!(
        http.ok("kv/txn", &txn(revisions[2]))["responses"][0]["response_range"]["count"],
        Value::Null
    );
}

#[test]
fn etcd_compares_unusual_operands() {
    let (_dir, _daemon, mut http) = start();
    http.put("a", "v");
    let [a, b] = ["a", "b"].map(b64);
    for (compare, holds) in [
        (json!({"key": a, "result": "GREATER", "version": -1}), true),
        (json!({"key": a, "result": "LESS", "version": -1}), false),
        (
            json!({"key": b, "range_end": a, "target": "LEASE", "result": "GREATER", "lease": -1}),
            true,
        ),
        (json!({"key": a, "result": 9}), true),
        (json!({"key": a, "result": 9, "target": "VALUE"}), true),
        (json!({"key": b, "result": 9, "target": "VALUE"}), false),
        (json!({"key": a, "target": 9}), true),
        (json!({"key": a, "target": 9, "result": "NOT_EQUAL"}), false),
    ] {
        let response = http.ok("kv/txn", &json!({"compare": [compare]}));
        assert_eq!(response["succeeded"] == true, holds, "{compare}");
    }
}
