//! The async client against a scripted server, which is the test's own thread.

use super::Client;
use crate::tests::{LONG, Peer, error, serve, written};
use crate::{ClientError, ClientOptions, Effect, ErrorCode, SequenceNumber, Written};
use beachdb_base::batch::Op;
use beachdb_proto::{Opcode, Registered, Request, Response};
use std::sync::mpsc;
use std::time::{Duration, Instant};
use tokio::runtime::Runtime;
use tokio::task::JoinHandle;

struct Scene {
    runtime: Runtime,
    client: Client,
    /// The connections of each node, after HELLO.
    nodes: Vec<mpsc::Receiver<Peer>>,
}

type Put = JoinHandle<Result<Written, ClientError>>;

/// A write as the server sees it.
#[derive(PartialEq, Debug)]
struct Seen {
    key: String,
    session: u64,
    sequence: u64,
    acked_below: u64,
}

impl Scene {
    fn new(nodes: usize, timeout: Duration) -> Self {
        let node = |_| {
            let (sender, receiver) = mpsc::channel();
            (serve(move |_, peer| drop(sender.send(peer))).0, receiver)
        };
        let (endpoints, nodes): (Vec<_>, _) = (0..nodes).map(node).unzip();
        let runtime = Runtime::new().unwrap();
        let options = ClientOptions { timeout, ..ClientOptions::new(endpoints) };
        let client = runtime.block_on(async { Client::with_options(options) }).unwrap();
        Self { runtime, client, nodes }
    }

    fn accept(&self, node: usize) -> Peer {
        self.nodes[node].recv_timeout(LONG).unwrap()
    }

    fn put(&self, key: &str) -> Put {
        self.put_with(self.client.clone(), key)
    }

    fn put_with(&self, client: Client, key: &str) -> Put {
        let key = key.to_owned();
        self.runtime.spawn(async move { client.put(key, "v").await })
    }

    fn get(&self, key: &str) -> JoinHandle<Vec<u8>> {
        let (client, key) = (self.client.clone(), key.to_owned());
        self.runtime.spawn(async move { client.get(key).await.unwrap().unwrap().value.to_vec() })
    }

    fn join<T>(&self, task: JoinHandle<T>) -> T {
        self.runtime.block_on(task).unwrap()
    }
}

fn register(peer: &mut Peer, client_id: u64, window: u32) {
    let (opcode, id, _) = peer.request().unwrap();
    assert_eq!(opcode, Opcode::Register.byte());
    let registered = Registered { client_id, applied: SequenceNumber(1), window };
    peer.reply(opcode, id, &Response::Registered(registered));
}

fn next_write(peer: &mut Peer) -> (u64, Seen) {
    let (opcode, id, body) = peer.request().unwrap();
    let Ok(Request::Write { batch, .. }) = Request::decode(opcode, &body) else {
        panic!("{opcode}")
    };
    let Some(Op::Put { key, .. }) = batch.ops().next() else { panic!("a put") };
    let key = String::from_utf8(key.to_vec()).unwrap();
    let (session, sequence) = (batch.client_id(), batch.client_sequence());
    (id, Seen { key, session, sequence, acked_below: batch.acked_below() })
}

fn answer_write(peer: &mut Peer, response: &Response) -> Seen {
    let (id, seen) = next_write(peer);
    peer.reply(Opcode::Put.byte(), id, response);
    seen
}

fn seen(key: &str, session: u64, sequence: u64, acked_below: u64) -> Seen {
    Seen { key: key.into(), session, sequence, acked_below }
}

/// Reads `count` gets, and answers each with its key, the last one first.
fn echo_keys(peer: &mut Peer, count: usize) {
    let requests: Vec<_> = (0..count).map(|_| peer.request().unwrap()).collect();
    for (opcode, id, body) in requests.into_iter().rev() {
        let Ok(Request::Get { key, .. }) = Request::decode(opcode, &body) else {
            panic!("{opcode}")
        };
        let seq = SequenceNumber(1);
        peer.reply(opcode, id, &Response::Value { seq, applied: seq, value: key.to_vec().into() });
    }
}

#[test]
fn calls_share_one_connection_and_move_together() {
    let scene = Scene::new(3, LONG);
    let gets: Vec<_> = (0..50).map(|n| scene.get(&n.to_string())).collect();
    let mut first = scene.accept(0);
    (0..50).for_each(|_| drop(first.request().unwrap()));
    drop(first);

    echo_keys(&mut scene.accept(1), 50);
    for (n, get) in gets.into_iter().enumerate() {
        assert_eq!(scene.join(get), n.to_string().as_bytes());
    }
    assert!(scene.nodes.iter().all(|node| node.try_recv().is_err()));
}

/// Guarantee: K6
#[test]
fn lost_write_is_repeated_only_in_its_session() {
    let scene = Scene::new(1, LONG);
    let put = scene.put("a");
    let mut peer = scene.accept(0);
    register(&mut peer, 7, 256);
    assert_eq!(next_write(&mut peer).1, seen("a", 7, 1, 1));
    drop(peer);
    let mut peer = scene.accept(0);
    assert_eq!(answer_write(&mut peer, &written(1)), seen("a", 7, 1, 1));
    scene.join(put).unwrap();

    let evicted = error(ErrorCode::UnknownSession, Effect::Unknown);
    let put = scene.put("b");
    next_write(&mut peer);
    drop(peer);
    let mut peer = scene.accept(0);
    assert_eq!(answer_write(&mut peer, &evicted), seen("b", 7, 2, 2));
    assert_eq!(scene.join(put).unwrap_err().effect(), Effect::Unknown);

    // No reply of this write is lost, so it may move.
    let put = scene.put("c");
    assert_eq!(answer_write(&mut peer, &evicted), seen("c", 7, 3, 3));
    register(&mut peer, 8, 256);
    assert_eq!(answer_write(&mut peer, &written(2)), seen("c", 8, 1, 1));
    scene.join(put).unwrap();
}

#[test]
fn lost_write_without_a_session_is_unknown() {
    let scene = Scene::new(1, LONG);
    let put = scene.put_with(scene.client.without_session(), "a");
    assert_eq!(next_write(&mut scene.accept(0)).1.session, 0);
    assert_eq!(scene.join(put).unwrap_err().effect(), Effect::Unknown);
}

/// Guarantee: K7
#[test]
fn write_beyond_the_window_waits_for_a_dropped_one() {
    let scene = Scene::new(1, LONG);
    let oldest = scene.put("oldest");
    let mut peer = scene.accept(0);
    register(&mut peer, 7, 2);
    next_write(&mut peer);
    let second = scene.put("second");
    assert_eq!(answer_write(&mut peer, &written(1)), seen("second", 7, 2, 1));
    scene.join(second).unwrap();

    let hasty = scene.put_with(scene.client.with_timeout(Duration::from_millis(50)), "hasty");
    assert_eq!(scene.join(hasty).unwrap_err().effect(), Effect::NotApplied);
    let patient = scene.put("patient");
    oldest.abort();
    assert_eq!(answer_write(&mut peer, &written(2)), seen("patient", 7, 3, 3));
    scene.join(patient).unwrap();
}

#[test]
fn future_that_is_no_longer_polled_blocks_no_other_write() {
    let scene = Scene::new(1, LONG);
    let mut paused = Box::pin(scene.client.put("paused", "v"));
    let mut context = std::task::Context::from_waker(std::task::Waker::noop());
    assert!(paused.as_mut().poll(&mut context).is_pending());
    let mut peer = scene.accept(0);
    register(&mut peer, 7, 1);
    answer_write(&mut peer, &written(1));

    let other = scene.put("other");
    assert_eq!(answer_write(&mut peer, &written(2)).key, "other");
    scene.join(other).unwrap();
    assert_eq!(scene.runtime.block_on(paused).unwrap().last_seq, SequenceNumber(1));
}

#[test]
fn silent_node_is_left_although_every_call_is_canceled() {
    let scene = Scene::new(2, Duration::from_millis(1_500));
    let client = scene.client.clone();
    scene.runtime.spawn(async move {
        for _ in 0..2_000 {
            drop(tokio::time::timeout(Duration::from_millis(20), client.get("k")).await);
        }
    });
    let _silent = scene.accept(0);
    assert!(scene.accept(1).request().is_some());
}

#[test]
fn short_calls_leave_a_node_only_if_it_serves_nobody() {
    let scene = Scene::new(2, Duration::from_secs(6));
    let began = Instant::now();
    let hasty = scene.client.with_timeout(Duration::from_millis(100));
    scene.runtime.spawn(async move {
        for _ in 0..2_000 {
            drop(hasty.get("hasty").await);
        }
    });

    let mut peer = scene.accept(0);
    let too_late = error(ErrorCode::DeadlineExceeded, Effect::None);
    while let Some((opcode, id, _)) = peer.request() {
        peer.reply(opcode, id, &too_late);
    }
    assert!(began.elapsed() >= Duration::from_secs(2));
    assert!(scene.accept(1).request().is_some());
}

#[test]
fn dropped_write_leaves_its_session_to_the_next_one() {
    let scene = Scene::new(1, LONG);
    let dropped = scene.put("dropped");
    let mut peer = scene.accept(0);
    let (opcode, id, _) = peer.request().unwrap();
    dropped.abort();
    assert!(scene.runtime.block_on(dropped).is_err());

    let put = scene.put("next");
    let registered = Registered { client_id: 7, applied: SequenceNumber(1), window: 256 };
    peer.reply(opcode, id, &Response::Registered(registered));
    assert_eq!(answer_write(&mut peer, &written(1)), seen("next", 7, 1, 1));
    scene.join(put).unwrap();
}

#[test]
fn connection_closes_with_the_last_clone() {
    let scene = Scene::new(1, LONG);
    let get = scene.get("k");
    let mut peer = scene.accept(0);
    echo_keys(&mut peer, 1);
    scene.join(get);
    drop(scene.client);
    assert!(peer.request().is_none());
}

#[test]
fn reply_to_an_unknown_request_is_a_protocol_error() {
    let scene = Scene::new(1, LONG);
    let put = scene.put_with(scene.client.without_session(), "a");
    let mut peer = scene.accept(0);
    let (id, _) = next_write(&mut peer);
    peer.reply(Opcode::Put.byte(), id + 1, &written(1));
    let error = scene.join(put).unwrap_err();
    assert!(matches!(error, ClientError::Protocol { effect: Effect::Unknown, .. }), "{error}");
}

#[test]
fn client_without_a_runtime_says_so() {
    let error = Client::new("127.0.0.1:1").unwrap_err();
    assert!(error.to_string().contains("inside a tokio runtime"), "{error}");

    let Scene { runtime, client, .. } = Scene::new(1, LONG);
    drop(runtime);
    let error = Runtime::new().unwrap().block_on(client.get("k")).unwrap_err();
    assert!(error.to_string().contains("shut down"), "{error}");
}
