//! Clients of HTTP/2 that misbehave. None of them delays another client for long, or makes the
//! server grow without a bound.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};
use testkit::Daemon;
use testkit::gateway::Http;

pub const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
pub const DATA: u8 = 0;
pub const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
pub const SETTINGS: u8 = 4;
pub const PING: u8 = 6;
const CONTINUATION: u8 = 9;
pub const END_STREAM: u8 = 1;
pub const END_HEADERS: u8 = 4;

pub fn frame(kind: u8, flags: u8, stream: u32, body: &[u8]) -> Vec<u8> {
    [&(body.len() as u32).to_be_bytes()[1..], &[kind, flags], &stream.to_be_bytes(), body].concat()
}

/// One header as HPACK writes it without tables.
pub fn header(name: &str, value: &str) -> Vec<u8> {
    [&[0, name.len() as u8], name.as_bytes(), &[value.len() as u8], value.as_bytes()].concat()
}

fn head(stream: u32, flags: u8) -> Vec<u8> {
    head_of("/etcdserverpb.KV/Range", stream, flags)
}

pub fn head_of(path: &str, stream: u32, flags: u8) -> Vec<u8> {
    head_with(path, stream, flags, &[])
}

pub fn head_with(path: &str, stream: u32, flags: u8, more: &[(&str, &str)]) -> Vec<u8> {
    let headers = [
        (":method", "POST"),
        (":scheme", "http"),
        (":path", path),
        ("content-type", "application/grpc"),
    ];
    let block = headers.iter().chain(more).flat_map(|(name, value)| header(name, value));
    frame(HEADERS, flags, stream, &block.collect::<Vec<u8>>())
}

/// A call that reads the key `large`.
fn range(stream: u32) -> Vec<u8> {
    [head(stream, END_HEADERS), frame(DATA, END_STREAM, stream, b"\0\0\0\0\x07\x0a\x05large")]
        .concat()
}

/// Guarantee: E5
#[test]
fn etcd_clients_that_stall_are_disconnected() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let daemon = Daemon::start(dir.path(), &["--idle-timeout", "1s", "--frame-timeout", "1s"]);
    daemon.connect().put(b"large", &vec![7; 2 << 20]).written();
    let start = |frames: &[Vec<u8>]| [PREFACE, &frames.concat()].concat();
    for stalled in [
        b"POST /v3/kv/range HTTP/1.1\r\nContent-Length: 9\r\n\r\n".to_vec(),
        b"POST /v3/watch HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n".to_vec(),
        start(&[frame(SETTINGS, 0, 0, b""), head(1, END_HEADERS)]),
        start(&[frame(SETTINGS, 0, 0, b"\0\x04\0\0\0\0"), range(1)]),
    ] {
        let mut socket = TcpStream::connect(daemon.listen).expect("beachd listens");
        socket.set_read_timeout(Some(testkit::PATIENCE)).expect("a timeout");
        socket.write_all(&stalled).expect("it is open");
        socket
            .read_to_end(&mut Vec::new())
            .unwrap_or_else(|e| panic!("{}: {e}", stalled.escape_ascii()));
    }
}

/// Guarantee: E5
#[test]
fn etcd_clients_that_misbehave_do_not_affect_others() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut daemon = Daemon::start(dir.path(), &[]);
    daemon.connect().put(b"large", &vec![7; 1 << 20]).written();
    let streams = || (0..4_000).map(|n| 2 * n + 1);
    let no_window = frame(SETTINGS, 0, 0, b"\0\x04\0\0\0\0");
    let endless = frame(CONTINUATION, 0, 1, &header("x", &"y".repeat(100)).repeat(100));
    let floods = [
        (
            "resets",
            streams()
                .flat_map(|id| [range(id), frame(RST_STREAM, 0, id, b"\0\0\0\x08")].concat())
                .collect(),
        ),
        ("headers", [head(1, 0), endless.repeat(2_000)].concat()),
        ("no window", [no_window, streams().flat_map(range).collect()].concat()),
        ("pings", frame(PING, 0, 0, &[0; 8]).repeat(1_000_000)),
    ];
    let mut other = Http::connect(daemon.listen);
    for (name, flood) in floods {
        let mut socket = TcpStream::connect(daemon.listen).expect("beachd listens");
        socket.set_write_timeout(Some(Duration::from_secs(1))).expect("a timeout");
        socket.write_all(&[PREFACE, &frame(SETTINGS, 0, 0, b"")[..]].concat()).expect("it is open");
        let mut first = [0; 9];
        socket.read_exact(&mut first).expect("the first frame");
        assert_eq!(first[3], SETTINGS, "the server speaks HTTP/2");
        // The server may close the connection, or stop reading it.
        let flooder = std::thread::spawn(move || (socket.write_all(&flood), socket));
        let mut puts = 0;
        while puts < 50 || !flooder.is_finished() {
            other.put("k", name);
            // A read does not wait for the disk, which other tests keep busy.
            let began = Instant::now();
            other.ok("kv/range", &serde_json::json!({"key": "aw==", "serializable": true}));
            assert!(
                began.elapsed() < Duration::from_secs(3),
                "{name}: a read took {:?}",
                began.elapsed()
            );
            puts += 1;
            // Without a bound, the replies to the reads would take 4 GB.
            assert!(daemon.rss_bytes() < 400 << 20, "{name}: {} bytes", daemon.rss_bytes());
        }
        daemon.assert_alive();
    }
}

#[test]
fn etcd_health_service_reports_serving() {
    let (_dir, daemon, _) = testkit::gateway::start();
    let call = [
        head_of("/grpc.health.v1.Health/Check", 1, END_HEADERS),
        frame(DATA, END_STREAM, 1, &[0; 5]),
    ]
    .concat();
    let mut socket = TcpStream::connect(daemon.listen).expect("beachd listens");
    socket.set_read_timeout(Some(testkit::PATIENCE)).expect("a timeout");
    socket
        .write_all(&[PREFACE.into(), frame(SETTINGS, 0, 0, b""), call].concat())
        .expect("it is open");
    let response =
        std::iter::repeat_with(|| next_frame(&mut socket)).find(|(kind, ..)| *kind == DATA);
    assert_eq!(response, Some((DATA, 1, b"\0\0\0\0\x02\x08\x01".to_vec())));
}

/// The kind, the stream, and the body.
pub fn next_frame(socket: &mut TcpStream) -> (u8, u32, Vec<u8>) {
    let mut head = [0; 9];
    socket.read_exact(&mut head).expect("a frame");
    let [a, b, c, kind, _, stream @ ..] = head;
    let mut body = vec![0; u32::from_be_bytes([0, a, b, c]) as usize];
    socket.read_exact(&mut body).expect("its body");
    (kind, u32::from_be_bytes(stream), body)
}

#[test]
fn etcd_calls_of_one_burst_are_all_answered() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let daemon = Daemon::start(dir.path(), &[]);
    daemon.connect().put_patiently(b"large", b"v").written();
    let mut open: std::collections::BTreeSet<u32> = (0..500).map(|n| 2 * n + 1).collect();
    let calls = open.iter().copied().flat_map(range).collect();
    let mut socket = TcpStream::connect(daemon.listen).expect("beachd listens");
    socket.set_read_timeout(Some(testkit::PATIENCE)).expect("a timeout");
    socket
        .write_all(&[PREFACE.into(), frame(SETTINGS, 0, 0, b""), calls].concat())
        .expect("it is open");
    while !open.is_empty() {
        let (kind, stream, _) = next_frame(&mut socket);
        assert!(kind != DATA || open.remove(&stream), "one response each");
    }
}
