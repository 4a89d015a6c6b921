//! The client against a scripted server: what it retries, what it never retries, and what it says.

mod clusters;
mod deadlines;

use super::*;
use beachdb_base::limits::MAX_KEY_BYTES;
use beachdb_base::{Nanos, NodeId};
use beachdb_proto::frame::{self, CrcPolicy, Decoded, HEADER_BYTES};
use beachdb_proto::response::encode_connection_error;
use beachdb_proto::{ScanRange, inline};
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, mpsc};
use std::time::Instant;

/// A call that takes so long waits for what it should not, until `LONG` is over: the busiest
/// machine is faster.
const SOON: Duration = Duration::from_secs(10);
pub(super) const LONG: Duration = Duration::from_secs(45);

/// One accepted connection of the scripted server.
pub(super) struct Peer {
    stream: TcpStream,
    input: Vec<u8>,
}

impl Peer {
    /// The next request's opcode, id, and body; `None` when the client has gone.
    pub(super) fn request(&mut self) -> Option<(u8, u64, Vec<u8>)> {
        loop {
            match frame::decode(&self.input, CrcPolicy::Required).expect("a client sends frames") {
                Decoded::Frame { header, body, consumed } => {
                    let out = (header.opcode, header.request_id, body.to_vec());
                    self.input.drain(..consumed);
                    return Some(out);
                }
                Decoded::Incomplete { .. } => {
                    let mut chunk = [0; 65536];
                    match self.stream.read(&mut chunk) {
                        Ok(0) | Err(_) => return None,
                        Ok(n) => self.input.extend_from_slice(&chunk[..n]),
                    }
                }
            }
        }
    }

    pub(super) fn reply(&mut self, opcode: u8, id: u64, response: &Response) {
        let mut out = Vec::new();
        response.encode(&mut out, opcode, id);
        self.raw(&out);
    }

    /// Reads the next request, and replies to it.
    fn answer(&mut self, response: &Response) {
        let (opcode, id, _) = self.request().unwrap();
        self.reply(opcode, id, response);
    }

    /// Sends the error with which a server closes a connection.
    fn say_goodbye(&mut self, code: ErrorCode) {
        let mut out = Vec::new();
        let goodbye = ErrorReply::new(code, Effect::NotApplied, "scripted");
        encode_connection_error(&mut out, 0, &goodbye);
        self.raw(&out);
    }

    fn raw(&mut self, bytes: &[u8]) {
        // The client may have gone, which is what some tests are about.
        drop(self.stream.write_all(bytes));
    }
}

/// A server that answers HELLO and runs `script(connection number, peer)` for each connection.
pub(super) fn serve(script: impl Fn(usize, Peer) + Send + 'static) -> (String, Arc<AtomicUsize>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let endpoint = listener.local_addr().unwrap().to_string();
    (endpoint, serve_on(listener, script))
}

/// The address of a server that replies to each request with `script(opcode, body)`.
pub(super) fn replying(script: impl Fn(u8, &[u8]) -> Response + Send + 'static) -> String {
    let (endpoint, _) = serve(move |_, mut peer| {
        while let Some((opcode, id, body)) = peer.request() {
            peer.reply(opcode, id, &script(opcode, &body));
        }
    });
    endpoint
}

fn serve_on(
    listener: TcpListener,
    script: impl Fn(usize, Peer) + Send + 'static,
) -> Arc<AtomicUsize> {
    // The listeners of all tests stay open, and the default limit of macOS is only 256.
    testkit::raise_open_file_limit();
    let accepted = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&accepted);
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            let mut peer = Peer { stream: stream.unwrap(), input: Vec::new() };
            let number = counter.fetch_add(1, Ordering::SeqCst);
            let Some((opcode, id, _)) = peer.request() else {
                continue;
            };
            assert_eq!(opcode, Opcode::Hello.byte());
            let hello = HelloReply::with_limits(NodeId(1), "test", 0);
            peer.reply(opcode, id, &Response::Hello(hello));
            script(number, peer);
        }
    });
    accepted
}

/// A client with time for a machine that stands still in the middle of a call.
fn client(endpoint: &str) -> Client {
    client_of([endpoint])
}

/// The same of several nodes.
pub(super) fn client_of(endpoints: impl IntoIterator<Item = impl Into<String>>) -> Client {
    let mut options = ClientOptions::new(endpoints);
    options.timeout = LONG;
    Client::with_options(options).unwrap()
}

pub(super) fn written(n: u64) -> Response {
    Response::Written {
        index: LogIndex(n),
        first_seq: SequenceNumber(n),
        last_seq: SequenceNumber(n),
    }
}

/// A refusal whose advised pause is longer than the time of a call.
pub(super) fn busy_for_long() -> Response {
    let busy = ErrorReply::new(ErrorCode::Busy, Effect::NotApplied, "scripted");
    Response::Error(ErrorReply { retry_after_ms: 60_000, ..busy })
}

pub(super) fn error(code: ErrorCode, effect: Effect) -> Response {
    Response::Error(ErrorReply::new(code, effect, "scripted"))
}

pub(super) fn put_batch(key: &str) -> WriteBatch {
    let mut batch = WriteBatch::new();
    batch.put(key.as_bytes(), b"v").unwrap();
    batch
}

/// A batch with conditions alone succeeds with a first sequence number above the last one, because
/// it writes nothing.
#[test]
fn the_answer_to_conditions_alone_is_understood() {
    let index = LogIndex(4);
    let first_seq = SequenceNumber(6);
    let last_seq = SequenceNumber(5);
    let (endpoint, _) = always(Response::Written { index, first_seq, last_seq });
    let mut check = WriteBatch::new();
    check.require(b"k", Expect::Exists).unwrap();
    let written = client(&endpoint).write(&check).unwrap();
    assert_eq!(written, Written { index, first_seq, last_seq });
}

/// A small value is copied, because the client could otherwise keep the whole received buffer in
/// memory.
#[test]
fn a_small_value_that_is_kept_keeps_nothing_of_what_came_around_it() {
    let seq = SequenceNumber(1);
    let value = Bytes::from_static(b"v");
    let (endpoint, _) = always(Response::Value { seq, applied: seq, value: value.clone() });
    let mut reader = client(&endpoint);
    assert!(reader.get(b"k").unwrap().unwrap().value.is_unique());
    let values = vec![Some((seq, value)); 8];
    let (endpoint, _) = always(Response::Values(MultiGetReply { at: seq, values }));
    let reply = client(&endpoint).multi_get([&b"k"[..]; 8]).unwrap();
    assert!(reply.values.iter().flatten().all(|(_, value)| value.is_unique()));
}

#[test]
fn a_refused_write_that_was_not_applied_is_sent_again() {
    let (endpoint, accepted) = serve(|_, mut peer| {
        for answer in [error(ErrorCode::Busy, Effect::NotApplied), written(7)] {
            peer.answer(&answer);
        }
        peer.request();
    });
    let mut client = client(&endpoint);
    assert_eq!(client.put(b"k", b"v").unwrap().index, LogIndex(7));
    assert_eq!(client.retries(), 1);
    assert_eq!(accepted.load(Ordering::SeqCst), 1, "the connection stays");
}

#[test]
fn retry_after_is_respected_and_never_outlasts_the_deadline() {
    let (endpoint, _) = always(busy_for_long());
    let mut client = client(&endpoint);
    let begun = Instant::now();
    let e = client.put(b"k", b"v").unwrap_err();
    assert_eq!((e.code(), e.effect()), (Some(ErrorCode::Busy), Effect::NotApplied));
    assert!(begun.elapsed() < SOON, "it does not wait for what cannot help");
}

/// Guarantee: W7
/// Guarantee (client): W7
#[test]
fn a_write_whose_connection_breaks_is_unknown_and_not_sent_again() {
    let (endpoint, accepted) = serve(|_, mut peer| {
        peer.request();
    });
    let mut client = client(&endpoint);
    let e = client.put(b"k", b"v").unwrap_err();
    assert!(matches!(e, ClientError::Unknown { .. }), "{e:?}");
    assert_eq!(e.effect(), Effect::Unknown);
    assert_eq!((client.retries(), accepted.load(Ordering::SeqCst)), (0, 1));
}

/// Guarantee (client): W6
#[test]
fn a_write_with_unknown_effect_in_its_answer_is_unknown() {
    let (endpoint, _) = serve(|_, mut peer| {
        peer.answer(&error(ErrorCode::DeadlineExceeded, Effect::Unknown));
        assert!(peer.request().is_none(), "sent twice");
    });
    let e = client(&endpoint).put(b"k", b"v").unwrap_err();
    assert!(
        matches!(&e, ClientError::Unknown { cause, .. } if cause.contains("DEADLINE")),
        "{e:?}"
    );
}

#[test]
fn a_read_whose_connection_breaks_is_asked_again() {
    let (endpoint, accepted) = serve(|number, mut peer| {
        let (opcode, id, body) = peer.request().unwrap();
        assert_eq!(&body[8..], b"k");
        if number > 0 {
            let value = Response::Value {
                seq: SequenceNumber(1),
                applied: SequenceNumber(2),
                value: Bytes::from_static(b"v"),
            };
            peer.reply(opcode, id, &value);
            peer.request();
        }
    });
    let mut client = client(&endpoint);
    let found = client.get(b"k").unwrap().unwrap();
    assert_eq!((&found.value[..], found.seq), (&b"v"[..], SequenceNumber(1)));
    assert_eq!((client.retries(), accepted.load(Ordering::SeqCst)), (1, 2));
}

#[test]
fn a_connection_closed_while_idle_costs_a_write_nothing() {
    let (close, closed) = mpsc::channel();
    let (endpoint, _) = serve(move |number, mut peer| {
        if number == 0 {
            peer.say_goodbye(ErrorCode::IdleTimeout);
            drop(peer);
            return close.send(()).unwrap();
        }
        peer.answer(&written(1));
        peer.request();
    });
    let mut client = client(&endpoint);
    closed.recv().unwrap();
    std::thread::sleep(Duration::from_millis(120));
    client.put(b"k", b"v").unwrap();
    assert_eq!(client.retries(), 0);
}

#[test]
fn a_server_that_never_answers_is_left_at_the_deadline() {
    let (endpoint, _) = serve(|_, mut peer| while peer.request().is_some() {});
    let mut client = client(&endpoint);
    client.set_timeout(Duration::from_millis(200));
    let begun = Instant::now();
    let e = client.get(b"k").unwrap_err();
    assert!(matches!(e, ClientError::NoAnswer { .. }), "{e:?}");
    assert_eq!(e.effect(), Effect::None);
    let e = client.put(b"k", b"v").unwrap_err();
    assert!(matches!(e, ClientError::Unknown { .. }), "{e:?}");
    assert!(begun.elapsed() < SOON, "{:?}", begun.elapsed());
}

#[test]
fn dead_endpoints_are_passed_over_and_named_when_all_are_dead() {
    let (endpoint, _) = always(Response::Pong);
    // Nobody listens on port 1.
    let dead = "127.0.0.1:1".to_owned();
    let mut client = client_of([dead.clone(), endpoint.clone()]);
    client.ping().unwrap();
    assert_eq!(client.endpoint(), endpoint);
    let e = Client::connect(&dead).unwrap_err();
    assert!(matches!(&e, ClientError::NotSent { cause } if cause.contains(&dead)), "{e:?}");
    let none = Client::with_options(ClientOptions::new(Vec::<String>::new())).unwrap_err();
    assert!(none.to_string().contains("no endpoint"), "{none}");
}

#[test]
fn not_leader_moves_on_to_the_next_endpoint() {
    let (follower, _) = serve(|_, mut peer| {
        peer.answer(&error(ErrorCode::NotLeader, Effect::NotApplied));
        peer.request();
    });
    let (leader, _) = serve(|_, mut peer| {
        peer.answer(&written(3));
        peer.request();
    });
    let mut client = client_of([follower, leader.clone()]);
    client.put(b"k", b"v").unwrap();
    assert_eq!(client.endpoint(), leader);
}

/// `NOT_LEADER` that names a leader, with the pause that a server advises to those who do not
/// follow it.
fn led_by(leader: &str) -> Response {
    Response::Error(ErrorReply {
        retry_after_ms: 60_000,
        leader: leader.to_owned(),
        ..ErrorReply::new(ErrorCode::NotLeader, Effect::NotApplied, "scripted")
    })
}

/// A server that answers every request alike.
fn always(answer: Response) -> (String, Arc<AtomicUsize>) {
    let asked = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&asked);
    let endpoint = replying(move |_, _| {
        counter.fetch_add(1, Ordering::SeqCst);
        answer.clone()
    });
    (endpoint, asked)
}

#[test]
fn a_named_leader_is_asked_at_once_and_from_then_on_also_when_it_is_not_in_the_list() {
    let (leader, led) = always(written(3));
    let (follower, refused) = always(led_by(&leader));
    let mut client = client(&follower);
    let begun = Instant::now();
    client.put(b"k", b"v").unwrap();
    client.put(b"k", b"v").unwrap();
    assert!(begun.elapsed() < SOON, "the advised pause is not for those who follow");
    assert_eq!((client.endpoint(), client.retries()), (leader.as_str(), 1));
    assert_eq!((refused.load(Ordering::SeqCst), led.load(Ordering::SeqCst)), (1, 2));
}

#[test]
fn a_named_leader_that_is_dead_is_passed_over() {
    let (leader, _) = always(written(3));
    // Nobody listens on port 1.
    let (follower, _) = always(led_by("127.0.0.1:1"));
    let mut client = client_of([follower, leader.clone()]);
    client.put(b"k", b"v").unwrap();
    assert_eq!(client.endpoint(), leader);
}

#[test]
fn nodes_that_name_each_other_are_asked_at_the_rate_of_the_pauses() {
    const REFUSALS: usize = 60;
    // Each must know the other's address before it serves.
    let listeners = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
    let names = listeners.each_ref().map(|l| l.local_addr().unwrap().to_string());
    let asked = Arc::new(AtomicUsize::new(0));
    for (i, listener) in listeners.into_iter().enumerate() {
        let other = names[1 - i].clone();
        let asked = Arc::clone(&asked);
        serve_on(listener, move |_, mut peer| {
            while let Some((opcode, id, _)) = peer.request() {
                if asked.fetch_add(1, Ordering::SeqCst) == REFUSALS {
                    peer.reply(opcode, id, &error(ErrorCode::BadRequest, Effect::NotApplied));
                    continue;
                }
                let answer = ErrorReply {
                    leader: other.clone(),
                    ..ErrorReply::new(ErrorCode::NotLeader, Effect::NotApplied, "it leads")
                };
                peer.reply(opcode, id, &Response::Error(answer));
            }
        });
    }
    let mut client = client(&names[0]);
    client.set_timeout(Duration::from_secs(60));
    let begin = Instant::now();
    assert_eq!(client.put(b"k", b"v").unwrap_err().code(), Some(ErrorCode::BadRequest));
    assert_eq!(asked.load(Ordering::SeqCst), REFUSALS + 1);
    // Pauses of 5 ms and more that double up to 100 ms and more, with three requests between two of
    // them. A stall only makes the call longer.
    assert!(begin.elapsed() >= Duration::from_secs(1), "{:?}", begin.elapsed());
}

#[test]
fn a_read_stays_with_the_follower_that_serves_it() {
    let value = Response::NotFound { applied: SequenceNumber(1) };
    let (leader, led) = always(value.clone());
    let (follower, served) = always(value);
    let mut client = client_of([follower.clone(), leader]);
    for _ in 0..5 {
        client.get(b"k").unwrap();
    }
    assert_eq!((served.load(Ordering::SeqCst), led.load(Ordering::SeqCst)), (5, 0));
    assert_eq!(client.endpoint(), follower);
}

/// A client sends a read that fails on one node's damaged sstable to the next node, and asks each
/// node once.
/// Guarantee (client): R10
#[test]
fn what_one_node_cannot_read_is_asked_of_the_next() {
    let (damaged, asked) = always(error(ErrorCode::ReadError, Effect::None));
    let (whole, _) = always(Response::NotFound { applied: SequenceNumber(1) });
    let mut client = client_of([&damaged, &whole]);
    assert_eq!(client.get(b"k").unwrap(), None);
    assert_eq!(client.endpoint(), whole);
    let mut client = client_of([&damaged, &damaged]);
    assert_eq!(client.get(b"k").unwrap_err().code(), Some(ErrorCode::ReadError));
    assert_eq!(asked.load(Ordering::SeqCst), 3, "each of them once");
}

/// Guarantee (client): R4
#[test]
fn a_stale_read_comes_with_its_age() {
    let staleness = Staleness { applied_index: LogIndex(7), age_ms: None };
    let answer = Box::new(Response::NotFound { applied: SequenceNumber(3) });
    let (endpoint, _) = always(Response::Stale { staleness, answer });
    let mut client = client(&endpoint);
    assert_eq!(client.get_stale(b"k").unwrap(), (None, staleness));
    assert!(matches!(client.get(b"k"), Err(ClientError::Protocol { .. })), "it was not asked for");
}

#[test]
fn a_read_leaves_a_node_that_hangs_after_a_share_of_its_time() {
    let (hanging, _) = serve(|_, mut peer| while peer.request().is_some() {});
    let (other, _) = always(Response::NotFound { applied: SequenceNumber(1) });
    let mut options = ClientOptions::new([hanging, other.clone()]);
    options.timeout = Duration::from_secs(6);
    let mut client = Client::with_options(options).unwrap();
    client.get(b"k").unwrap();
    assert_eq!(client.endpoint(), other);
}

#[test]
fn a_node_that_accepts_and_never_speaks_does_not_use_up_the_time_of_the_others() {
    let mute = TcpListener::bind("127.0.0.1:0").unwrap();
    let (other, _) = always(written(1));
    let names = [mute.local_addr().unwrap().to_string(), other.clone()];
    let mut options = ClientOptions::new(names);
    options.timeout = Duration::from_secs(6);
    let mut client = Client::with_options(options).unwrap();
    client.put(b"k", b"v").unwrap();
    assert_eq!(client.endpoint(), other);
}

#[test]
fn pipelined_writes_that_meet_a_follower_are_refused_and_the_next_go_to_the_leader() {
    let (leader, led) = always(written(3));
    let (follower, _) = always(led_by(&leader));
    let mut client = client(&follower);
    let batches: Vec<WriteBatch> = (0..4).map(|i| put_batch(&format!("k{i}"))).collect();
    for outcome in client.write_many(&batches, 8) {
        let e = outcome.unwrap_err();
        assert_eq!((e.code(), e.effect()), (Some(ErrorCode::NotLeader), Effect::NotApplied));
        assert!(e.to_string().contains(&follower), "who refused it is named: {e}");
    }
    assert!(client.write_many(&batches, 8).iter().all(Result::is_ok));
    assert_eq!((client.endpoint(), led.load(Ordering::SeqCst)), (leader.as_str(), 4));
}

/// A pipeline leaves a follower after one window of refused writes, even if more writes are
/// waiting.
#[test]
fn a_pipeline_leaves_a_follower_also_when_there_is_always_more_to_write() {
    let (leader, _) = always(written(3));
    let (follower, _) = always(led_by(&leader));
    let batches: Vec<WriteBatch> = (0..40).map(|i| put_batch(&format!("k{i}"))).collect();
    let outcomes = client(&follower).write_many(&batches, 8);
    let (refused, taken) = outcomes.split_at(8);
    assert!(refused.iter().all(Result::is_err) && taken.iter().all(Result::is_ok), "{outcomes:?}");
}

/// The address of a web server.
fn web_server() -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let endpoint = listener.local_addr().unwrap().to_string();
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            drop(stream.unwrap().write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n"));
        }
    });
    endpoint
}

#[test]
fn another_protocol_is_named_and_not_retried() {
    let e = Client::connect(&web_server()).unwrap_err();
    assert!(matches!(e, ClientError::Protocol { .. }), "{e:?}");
}

/// A client skips an endpoint that speaks another protocol if it has others.
#[test]
fn an_endpoint_with_another_protocol_is_passed_over_where_there_are_others() {
    let (node, _) = always(written(3));
    let endpoints = [web_server(), node.clone()];
    let mut client = client_of(endpoints);
    client.put(b"k", b"v").unwrap();
    assert_eq!(client.endpoint(), node);
}

/// The address of a node that refuses every HELLO.
fn elsewhere() -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let endpoint = listener.local_addr().unwrap().to_string();
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            let mut peer = Peer { stream: stream.unwrap(), input: Vec::new() };
            peer.answer(&error(ErrorCode::WrongCluster, Effect::None));
            peer.request();
        }
    });
    endpoint
}

/// A write whose connection is refused was not applied, because the client has not sent it.
#[test]
fn what_is_refused_with_its_connection_was_not_applied() {
    let unconnected = || Client::configured(ClientOptions::new([elsewhere()])).unwrap();
    for (e, effect) in [
        (Client::connect(&elsewhere()).unwrap_err(), Effect::NotApplied),
        (unconnected().put(b"k", b"v").unwrap_err(), Effect::NotApplied),
        (unconnected().get(b"k").unwrap_err(), Effect::None),
    ] {
        assert_eq!((e.code(), e.effect()), (Some(ErrorCode::WrongCluster), effect), "{e:?}");
    }
}

#[test]
fn invalid_requests_are_refused_before_they_are_sent() {
    let (endpoint, _) = serve(|_, mut peer| assert!(peer.request().is_none()));
    let mut client = client(&endpoint);
    for e in [
        client.get(b"").unwrap_err(),
        client.put(&[b'k'; MAX_KEY_BYTES + 1], b"").unwrap_err(),
        client.delete(b"\0beach\0x").unwrap_err(),
        client.write(&WriteBatch::new()).unwrap_err(),
    ] {
        assert!(matches!(e, ClientError::Invalid(_)), "{e:?}");
        assert_eq!(e.effect(), Effect::NotApplied);
    }
}

#[test]
fn a_scan_pages_on_one_snapshot_and_stops_at_its_limit() {
    let endpoint = replying(|opcode, body| {
        let Ok(Request::Scan(scan)) = Request::decode(opcode, body) else {
            panic!("not a scan");
        };
        let first = scan.resume.is_empty();
        assert_eq!(scan.snapshot.0, if first { 0 } else { 42 });
        assert_eq!(scan.range, ScanRange::Prefix(b"k"));
        let from = if first { 0 } else { scan.resume[1] - b'0' };
        let entries: Vec<ScanEntry> = (from..10)
            .take(scan.effective_limit().min(3))
            .map(|i| ScanEntry {
                key: vec![b'k', b'0' + i].into(),
                seq: SequenceNumber(u64::from(i) + 1),
                value: Bytes::new(),
            })
            .collect();
        let next = from + entries.len() as u8;
        let reply = ScanReply {
            snapshot: SequenceNumber(42),
            applied: SequenceNumber(50),
            keys_only: scan.keys_only,
            entries,
            resume: (next < 10).then(|| vec![b'k', b'0' + next]),
        };
        Response::Scan(reply)
    });
    let mut client = client(&endpoint);
    let keys = |scan: Scan<'_>| -> Vec<u8> { scan.map(|e| e.unwrap().key[1] - b'0').collect() };
    let all = client.scan(ScanOptions::prefix(b"k"));
    assert_eq!(keys(all), (0..10).collect::<Vec<u8>>());
    let mut some = client.scan(ScanOptions { limit: Some(5), ..ScanOptions::prefix(b"k") });
    assert_eq!(some.by_ref().map(|e| e.unwrap().key[1]).collect::<Vec<_>>(), b"01234");
    assert_eq!(some.resume_key(), Some(&b"k5"[..]));
    assert_eq!(some.snapshot(), SequenceNumber(42));
    let none = client.scan(ScanOptions { limit: Some(0), ..ScanOptions::prefix(b"k") });
    assert_eq!(keys(none), Vec::<u8>::new());
}

#[test]
fn pipelined_writes_get_their_own_outcomes_in_any_order_of_replies() {
    let (endpoint, _) = serve(|_, mut peer| {
        let requests: Vec<_> = (0..4).map(|_| peer.request().unwrap()).collect();
        for (i, (opcode, id, _)) in requests.iter().enumerate().rev() {
            let answer = if i == 1 {
                error(ErrorCode::Busy, Effect::NotApplied)
            } else {
                written(i as u64 + 1)
            };
            peer.reply(*opcode, *id, &answer);
        }
        assert!(peer.request().is_none(), "a pipelined write was sent again");
    });
    let mut client = client(&endpoint);
    let batches: Vec<WriteBatch> = (0..4).map(|i| put_batch(&format!("k{i}"))).collect();
    let outcomes = client.write_many(&batches, 16);
    let got: Vec<_> =
        outcomes.iter().map(|o| o.as_ref().map(|w| w.index.0).map_err(|e| e.effect())).collect();
    assert_eq!(got, [Ok(1), Err(Effect::NotApplied), Ok(3), Ok(4)]);
}

#[test]
fn pitfall_52_a_reply_to_a_request_that_nobody_sent_answers_no_other_and_ends_the_connection() {
    let (endpoint, accepted) = serve(|_, mut peer| {
        let (opcode, id, _) = peer.request().unwrap();
        peer.reply(opcode, id + 7, &written(1));
        peer.request();
    });
    let mut client = client(&endpoint);
    let alone = client.put(b"k", b"v").unwrap_err();
    let piped = client.write_many(&[put_batch("k")], 16).remove(0).unwrap_err();
    for e in [alone, piped] {
        assert!(matches!(e, ClientError::Protocol { .. }), "{e:?}");
        assert_eq!(e.effect(), Effect::Unknown);
    }
    assert_eq!(
        accepted.load(Ordering::SeqCst),
        2,
        "a stream that makes no sense is not used again"
    );
}

#[test]
fn a_pipeline_that_breaks_leaves_the_unanswered_writes_unknown() {
    let (sender, receiver) = mpsc::channel();
    let (endpoint, _) = serve(move |number, mut peer| {
        if number > 0 {
            sender.send(peer.request().is_some()).unwrap();
            return;
        }
        peer.answer(&written(1));
        // The rest is read and never answered.
        for _ in 0..2 {
            peer.request();
        }
    });
    let mut client = client(&endpoint);
    let batches: Vec<WriteBatch> = (0..3).map(|i| put_batch(&format!("k{i}"))).collect();
    let outcomes = client.write_many(&batches, 16);
    let effects: Vec<_> = outcomes
        .iter()
        .map(|o| o.as_ref().map(|w| w.index.0).map_err(ClientError::effect))
        .collect();
    assert_eq!(effects, [Ok(1), Err(Effect::Unknown), Err(Effect::Unknown)]);
    drop(client);
    assert!(receiver.try_recv().is_err(), "nothing was sent again");
}

/// Replies that have arrived count even after their deadline.
#[test]
fn answers_that_have_come_count_however_late_they_are_asked_for() {
    let (endpoint, asked) = always(written(1));
    let mut client = client(&endpoint);
    client.set_timeout(Duration::from_millis(1_500));
    let mut pipeline = client.pipeline(8);
    for key in ["a", "b"] {
        pipeline.submit(&put_batch(key)).unwrap();
    }
    pipeline.flush();
    while asked.load(Ordering::SeqCst) < 2 {
        std::thread::sleep(Duration::from_millis(1));
    }
    std::thread::sleep(Duration::from_secs(2));
    let outcomes: Vec<_> = std::iter::from_fn(|| pipeline.wait()).collect();
    assert_eq!(outcomes.len(), 2);
    assert!(outcomes.iter().all(|(_, outcome)| outcome.is_ok()), "{outcomes:?}");
}

/// A write in a pipeline has its own time limit, even if earlier writes are overdue.
#[test]
fn writes_that_are_overdue_take_no_time_from_the_next_ones() {
    let (answer, answered) = mpsc::channel();
    let (endpoint, _) = serve(move |_, mut peer| {
        peer.answer(&written(1));
        answer.send(()).unwrap();
        std::thread::sleep(Duration::from_secs(1));
        peer.answer(&written(2));
        peer.request();
    });
    let mut client = client(&endpoint);
    let mut pipeline = client.pipeline(8);
    pipeline.submit_until(&put_batch("overdue"), Nanos::ZERO).unwrap();
    pipeline.flush();
    answered.recv().unwrap();
    let mut large = WriteBatch::new();
    large.put(b"more than sockets hold", &vec![0; beachdb_base::limits::MAX_VALUE_BYTES]).unwrap();
    pipeline.submit(&large).unwrap();
    let outcomes: Vec<_> = std::iter::from_fn(|| pipeline.wait()).collect();
    assert_eq!(outcomes.len(), 2);
    assert!(outcomes.iter().all(|(_, outcome)| outcome.is_ok()), "{outcomes:?}");
}

/// Writes without a reply are safe to retry after the server closes an idle pipeline, because it
/// has answered all that it received.
#[test]
fn a_pipeline_that_is_closed_as_idle_knows_that_nothing_more_was_taken() {
    let (endpoint, _) = serve(|_, mut peer| {
        peer.answer(&written(1));
        peer.say_goodbye(ErrorCode::IdleTimeout);
        peer.stream.shutdown(std::net::Shutdown::Write).unwrap();
        while peer.request().is_some() {}
    });
    let mut client = client(&endpoint);
    let mut pipeline = client.pipeline(8);
    for key in ["a", "b"] {
        pipeline.submit(&put_batch(key)).unwrap();
    }
    assert_eq!(pipeline.wait().unwrap().1.unwrap().index, LogIndex(1));
    let refused = pipeline.wait().unwrap().1.unwrap_err();
    assert!(refused.safe_to_retry(), "{refused:?}");
}

#[test]
fn a_pipeline_respects_its_window() {
    let (endpoint, _) = always(written(1));
    let mut client = client(&endpoint);
    let mut pipeline = client.pipeline(2);
    let mut outcomes = 0;
    for i in 0..100 {
        while pipeline.is_full() {
            pipeline.wait().unwrap().1.unwrap();
            outcomes += 1;
        }
        assert_eq!(pipeline.submit(&put_batch(&format!("k{i}"))).unwrap(), Ticket(i));
        assert!(pipeline.len() <= 2);
    }
    while let Some((_, outcome)) = pipeline.wait() {
        outcome.unwrap();
        outcomes += 1;
    }
    assert_eq!(outcomes, 100);
    assert!(pipeline.is_empty());
    drop(pipeline);
    client.put(b"after", b"").unwrap();
}

#[test]
fn an_invalid_batch_among_many_is_the_only_one_refused() {
    let (endpoint, _) = always(written(1));
    let batches = [put_batch("a"), WriteBatch::new(), put_batch("b")];
    let ok: Vec<bool> =
        client(&endpoint).write_many(&batches, 1).iter().map(Result::is_ok).collect();
    assert_eq!(ok, [true, false, true]);
}

#[test]
fn frames_that_arrive_byte_by_byte_are_put_together() {
    let (endpoint, _) = serve(|_, mut peer| {
        let (opcode, id, _) = peer.request().unwrap();
        let mut out = Vec::new();
        Response::Pong.encode(&mut out, opcode, id);
        assert_eq!(out.len(), HEADER_BYTES);
        for byte in out {
            peer.raw(&[byte]);
            std::thread::sleep(Duration::from_millis(1));
        }
        peer.request();
    });
    client(&endpoint).ping().unwrap();
    assert!(matches!(inline::parse(b"PING"), Ok(inline::InlineCommand::Request(_))));
}

/// A server that takes `taken` requests and answers them, then says goodbye to whatever comes,
/// after it has come.
fn stops_after(taken: usize) -> (String, Arc<AtomicUsize>) {
    serve(move |_, mut peer| {
        for n in 0..taken {
            let Some((opcode, id, _)) = peer.request() else { return };
            peer.reply(opcode, id, &written(n as u64 + 1));
        }
        peer.request();
        peer.say_goodbye(ErrorCode::ShuttingDown);
        peer.stream.shutdown(std::net::Shutdown::Write).unwrap();
        while peer.request().is_some() {}
    })
}

#[test]
fn after_the_goodbye_of_a_node_that_stops_everything_goes_on_at_the_next_one_at_once() {
    let (stops, _) = stops_after(1);
    let (other, served) = always(written(9));
    let mut client = client_of([stops, other.clone()]);
    assert_eq!(client.put(b"k", b"v").unwrap().index, LogIndex(1));
    let begun = Instant::now();
    assert_eq!(client.put(b"k", b"v").unwrap().index, LogIndex(9), "it was not applied");
    assert!(begun.elapsed() < SOON);
    assert_eq!((client.endpoint(), client.retries()), (other.as_str(), 1));
    assert_eq!(served.load(Ordering::SeqCst), 1);
    // And a read.
    let (stops, _) = stops_after(0);
    let (other, _) = always(Response::NotFound { applied: SequenceNumber(1) });
    let mut client = client_of([stops, other]);
    assert_eq!(client.get(b"k").unwrap(), None);
}

#[test]
fn after_the_goodbye_writes_of_a_pipeline_without_an_answer_are_refused_as_not_applied() {
    let (stops, _) = stops_after(3);
    let (other, _) = always(written(9));
    let mut client = client_of([stops, other.clone()]);
    let batches: Vec<WriteBatch> = (0..8).map(|n| put_batch(&n.to_string())).collect();
    let outcomes = client.write_many(&batches, 8);
    let (written, refused) = outcomes.split_at(3);
    assert!(written.iter().all(Result::is_ok), "{written:?}");
    for outcome in refused {
        let error = outcome.as_ref().unwrap_err();
        assert_eq!(error.code(), Some(ErrorCode::ShuttingDown), "{error}");
        assert_eq!(error.effect(), Effect::NotApplied);
    }
    assert_eq!(client.put(b"k", b"v").unwrap().index, LogIndex(9));
    assert_eq!(client.endpoint(), other);
}

#[test]
fn a_node_is_asked_again_without_a_login_only_after_the_code_busy() {
    for (code, is_asked_again) in [(ErrorCode::Busy, true), (ErrorCode::NotLeader, false)] {
        let (endpoint, _) = serve(move |_, mut peer| {
            let (opcode, id, _) = peer.request().unwrap();
            let refusal = Response::Error(ErrorReply::new(code, Effect::None, "BUSY"));
            let is_login = opcode == Opcode::Auth.byte();
            peer.reply(opcode, id, if is_login { &refusal } else { &Response::Pong });
        });
        let token = beachdb_base::access::Token::new(|| 7);
        let login = Some(Login { user: "app".into(), token });
        let options = ClientOptions { login, timeout: LONG, ..ClientOptions::new([endpoint]) };

        assert_eq!(crate::ask_node(options, Client::ping).is_ok(), is_asked_again, "{code}");
    }
}
