//! Tests the loop with real sockets and a small node. This node answers PING at the end of the
//! turn, and holds each GET until a PUT releases the oldest one. It hands over leadership from one
//! MEMBERS to the next, is slow for REGISTER, refuses USERS at once, and stops at STATUS. Tests
//! that need the real node are in `tests/`.

#![allow(clippy::disallowed_methods, reason = "clients of the loop are threads, and wait")]

use super::*;
use crate::clients::connection::Timeouts;
use crate::config::Given;
use crate::config::settings::MIN_SEGMENT_BYTES;
use crate::daemon::os_system::OsSystem;
use crate::daemon::system::System;
use crate::net::tls_config::TlsConfig;
use crate::observation::counters::{CloseReason, Counters};
use crate::observation::recorder::Dumper;
use crate::peers::Me;
use crate::{Logging, nanos};
use beachdb_base::limits::{MAX_VALUE_BYTES, MIN_REQUEST_MEMORY_BYTES, RequestMemory};
use beachdb_base::raft_message::{Body, ReadId};
use beachdb_base::recorder::{TraceEvent, TraceRing};
use beachdb_base::trace::Stage;
use beachdb_base::{ClusterUid, Member, Membership, NodeId, ReplicaId, SequenceNumber, Term};
use beachdb_env::{Clock, Env, sim};
use beachdb_node::{Bootstrap, NodeConfig};
use beachdb_proto::Response;
use beachdb_proto::frame::{self, CrcPolicy, Decoded};
use beachdb_proto::peer::{self, Lane, PeerFrame, PeerHello};
use beachdb_proto::{Command, Refusal};
use beachdb_proto::{ErrorCode, Request, TraceRequest};
use beachdb_tls::ServerTls;
use nix::sys::{pthread::pthread_kill, signal::Signal};
use std::cell::RefCell;
use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpStream as Client};
use std::rc::Rc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, mpsc};
use std::thread::{self, JoinHandle};

mod connection_memory;
mod documents;
#[cfg(target_os = "linux")]
mod socket_queues;
mod tls;

/// Longer than a turn may last.
const SLOW: Duration = Duration::from_millis(30);

#[derive(Default)]
struct Small {
    turn: Vec<(Origin, Opcode, Breakdown)>,
    kept: Vec<Origin>,
    closed: usize,
    stop: bool,
    hands_over: bool,
    refused_reads: usize,
    /// What the real node has counted and recorded. They are set after the loop has ended.
    stood_still: u64,
    recorded: Vec<TraceEvent>,
    /// The time that came with the last message of another node, and with the last end of a turn.
    heard_at: Option<Nanos>,
    ended_at: Option<Nanos>,
    /// The time that its slow requests have taken.
    busy_ns: Arc<AtomicU64>,
}

/// Adds [`Small::busy_ns`] to another clock, so that a slow request needs no sleep.
struct BusyClock(Arc<dyn Clock>, Arc<AtomicU64>);

impl Clock for BusyClock {
    fn now(&self) -> Nanos {
        self.0.now().plus(self.1.load(Ordering::Relaxed))
    }
}

/// The loop and the test both hold the node.
type Shared = Rc<RefCell<Small>>;

/// The small node, and a real one that answers the other queries. The real one gets no events, has
/// no cluster, and lets every client in.
struct Scripted {
    small: Shared,
    idle: Node,
}

impl Scripted {
    fn new(small: Shared, bootstrap: Bootstrap) -> Self {
        let mut config = NodeConfig::new("data", "beach", NodeId(1), 1);
        config.bootstrap = bootstrap;
        config.logins = beachdb_node::Logins::Off;
        config.segment_bytes = MIN_SEGMENT_BYTES;
        Self { small, idle: Node::open(config, sim::env(1).0).unwrap() }
    }
}

impl Service for Scripted {
    fn node(&self) -> &Node {
        &self.idle
    }
    fn node_mut(&mut self) -> &mut Node {
        &mut self.idle
    }
    fn submit(&mut self, now: Nanos, conn: u64, command: Command<'_>, actions: &mut Vec<Action>) {
        let mut node = self.small.borrow_mut();
        let origin = Origin { conn, request_id: command.id };
        let mut path = Breakdown::begun(command.received_at, command.bytes);
        path.until(Stage::Parse, now);
        let opcode = command.operation.opcode();
        match opcode {
            Opcode::Get => return node.kept.push(origin),
            Opcode::Stats => {
                for origin in node.kept.drain(..) {
                    let reply = Response::Pong.into();
                    actions.push(Action::Reply { origin, opcode: Opcode::Get, reply, path });
                }
            }
            Opcode::Users => {
                let busy =
                    Refusal::new(ErrorCode::Busy, beachdb_proto::Effect::None, "queue: full");
                return actions.push(Action::Reply { origin, opcode, reply: busy.into(), path });
            }
            Opcode::Register => _ = node.busy_ns.fetch_add(nanos(SLOW), Ordering::Relaxed),
            Opcode::Status => node.stop = true,
            Opcode::Members => node.hands_over ^= true,
            _ => {}
        }
        node.turn.push((origin, opcode, path));
    }
    fn handle(&mut self, now: Nanos, event: Event, actions: &mut Vec<Action>) {
        let mut node = self.small.borrow_mut();
        match event {
            Event::ConnectionClosed { .. } => node.closed += 1,
            Event::Peer { .. } => node.heard_at = Some(now),
            Event::EndOfTurn => {
                node.ended_at = Some(now);
                for (origin, opcode, path) in node.turn.drain(..) {
                    let response = Response::Pong;
                    actions.push(Action::Reply { origin, opcode, reply: response.into(), path });
                }
                if node.stop {
                    actions.push(Action::Drained);
                }
            }
            _ => {}
        }
    }
    fn next_wakeup(&self) -> Option<Nanos> {
        None
    }
    fn read_refused(&mut self, _: Opcode) {
        self.small.borrow_mut().refused_reads += 1;
    }
    fn is_handing_over(&self) -> bool {
        self.small.borrow().hands_over
    }
}

const KEEPALIVE: net::Keepalive =
    net::Keepalive { interval: Duration::from_secs(17), timeout: Duration::from_secs(21) };

fn limits(max_connections: usize, timeouts: Timeouts) -> Limits {
    Limits {
        max_connections,
        process_bytes: u64::MAX,
        connection_bytes: usize::MAX,
        memory: RequestMemory::default(),
        timeouts,
        keepalive: KEEPALIVE,
        drain_timeout: 500_000_000,
        slow_log: SLOW.as_nanos() as u64 / 2,
        p99_bound: u64::MAX,
        open_tables: 0,
    }
}

/// A loop on ports that the system has picked.
struct Assembled {
    it: EventLoop,
    small: Shared,
    listen: SocketAddr,
    peer: SocketAddr,
}

fn assemble(
    signals: &[i32],
    clock: Arc<dyn Clock>,
    limits: Limits,
    tls: Option<ServerTls>,
) -> Assembled {
    let small = Shared::default();
    let clock = Arc::new(BusyClock(clock, Arc::clone(&small.borrow().busy_ns)));
    let env = Env { clock, ..sim::env(1).0 };
    let system = OsSystem::new(true).unwrap();
    signals.iter().for_each(|signal| system.catch(*signal).unwrap());
    let ports = bind_any(&*system.network());
    let listen = ports.listener.addresses().next().unwrap();
    let peer = ports.peer.addresses().next().unwrap();

    let me = Me {
        expectations: Default::default(),
        replica: ReplicaId { node: NodeId(1), incarnation: 1 },
        cluster: "beach".into(),
        cluster_uid: ClusterUid::NONE,
        peer_address: String::new(),
        client_address: String::new(),
        features: beachdb_node::FEATURES,
    };
    let random = Box::new(sim::SimRandom::new(1));
    let peers = Peers::new(me, ports.peer, system.network(), Arc::clone(&env.jobs), random);

    let dumper = Dumper {
        replica: ReplicaId { node: NodeId(1), incarnation: 1 },
        dir: String::new().into(),
        events: TraceRing::new(1).reader(),
        clock: Arc::clone(&env.clock),
        disk: Arc::clone(&env.disk),
    };
    let config = Given::default().load(&*env.disk).unwrap();
    let logging = Logging::unused(Arc::clone(&env.clock));
    let settings = LoopConfig {
        reloader: Reloader::new(Given::default(), config, logging, Arc::clone(&env.disk)),
        prints_ready: true,
        on_terminal: false,
        tls: TlsConfig::new(Default::default(), Arc::clone(&env.disk), tls, 0),
        is_etcd_member: false,
        rules: Default::default(),
    };

    let service = Box::new(Scripted::new(Rc::clone(&small), Bootstrap::Join));
    let cx = Context::new(system, env, service, peers, settings, limits);
    let it = EventLoop::new(cx, ports.listener, ports.http, dumper, None);
    Assembled { it, small, listen, peer }
}

/// A client port and a peer port. They are reserved, so that no other test reopens a port that the
/// loop has closed.
fn bind_any(network: &dyn net::Network) -> Ports {
    let [listen, peer] = [(); 2].map(|()| vec![testkit::reserve_address()]);
    let at = crate::config::Addresses { listen, peer, ..Default::default() };
    Ports::bind(network, &at, None).unwrap().0
}

/// Waits until the packets that were sent so far have arrived. macOS delivers loopback packets in
/// order, but in a thread of the kernel, so they may arrive after the write has returned.
fn await_delivery() {
    drop(crate::net::os_network::connected_pairs(1));
}

/// The events of the next millisecond.
fn events_of(it: &EventLoop) -> Vec<net::Event> {
    let mut events = Vec::new();
    it.cx.network.wait(&mut events, Some(Duration::from_millis(1))).unwrap();
    events
}

/// A loop in a thread of its own.
struct Running {
    listen: SocketAddr,
    /// The thread's directory in `/proc`, which only Linux has.
    task: Option<std::path::PathBuf>,
    thread: JoinHandle<(Result<(), ServerError>, Counters, Small)>,
}

impl Running {
    fn start(max_connections: usize, timeouts: Timeouts) -> Self {
        Self::start_with_signals(max_connections, timeouts, &[])
    }

    fn start_with_signals(max_connections: usize, timeouts: Timeouts, signals: &[i32]) -> Self {
        let clock = Arc::new(beachdb_env::os::OsClock::new());
        Self::start_with(max_connections, timeouts, signals, clock)
    }

    fn start_with(
        max_connections: usize,
        timeouts: Timeouts,
        signals: &[i32],
        clock: Arc<dyn Clock>,
    ) -> Self {
        let signals = signals.to_vec();
        let limits = limits(max_connections, timeouts);
        let (tell, told) = mpsc::channel();
        let thread = thread::spawn(move || {
            let Assembled { mut it, small, listen, .. } = assemble(&signals, clock, limits, None);
            tell.send((listen, std::fs::canonicalize("/proc/thread-self").ok())).unwrap();
            let result = loop {
                match it.step() {
                    Ok(()) => {}
                    Err(End::Failed(error)) => break Err(error),
                    Err(End::Drained) => break Ok(()),
                    Err(End::Reopen) => panic!("the scripted node keeps its directory"),
                }
            };
            assert!(
                result.is_err()
                    || (it.clients.output_bytes() == 0 && it.clients.input_bytes() == 0)
            );
            let stood_still = it.node().stats(it.cx.now).tally.unwrap().stood_still;
            let recorded = it.node().trace().reader().records().iter().map(|it| it.event).collect();
            (result, it.cx.counters, Small { stood_still, recorded, ..small.take() })
        });
        let (listen, task) = told.recv().unwrap();
        Self { listen, task, thread }
    }

    /// Waits until the loop has nothing to do and sleeps.
    fn sleeps(&self) {
        let stat = self.task.as_ref().unwrap().join("stat");
        let sleeps = (0..60_000).any(|_| {
            thread::sleep(Duration::from_millis(1));
            let stat = std::fs::read_to_string(&stat).unwrap();
            stat.rsplit_once(") ").is_some_and(|(_, state)| state.starts_with('S'))
        });
        assert!(sleeps);
    }

    fn connect(&self) -> Client {
        let client = Client::connect(self.listen).unwrap();
        client.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
        client
    }

    fn stop(self) -> (Counters, Small) {
        ask(&mut self.connect(), Request::Status, 1);
        let (result, counters, service) = self.thread.join().unwrap();
        result.unwrap();
        (counters, service)
    }
}

const PATIENT: Timeouts = Timeouts { idle: 60_000_000_000, frame: 60_000_000_000 };
const GET: Request<'static> = Request::Get { key: b"k", snapshot: SequenceNumber::ZERO };

/// One frame of this request for each id.
fn encoded(request: Request<'_>, ids: impl IntoIterator<Item = u64>) -> Vec<u8> {
    let mut bytes = Vec::new();
    for id in ids {
        request.encode(&mut bytes, id, 0).unwrap();
    }
    bytes
}

fn send(client: &mut Client, request: Request<'_>, id: u64) {
    client.write_all(&encoded(request, [id])).unwrap();
}

/// The next reply's request id and status; `None` at the end of the stream.
fn hear(client: &mut Client) -> Option<(u64, u32)> {
    hear_all(client).map(|(id, status, _)| (id, status))
}

/// The same with the reply's body.
fn hear_all(client: &mut Client) -> Option<(u64, u32, Vec<u8>)> {
    let mut bytes = vec![0; 24];
    match client.read(&mut bytes).unwrap() {
        0 => return None,
        n => client.read_exact(&mut bytes[n..]).unwrap(),
    }
    if let Decoded::Incomplete { need } = frame::decode(&bytes, CrcPolicy::Required).unwrap() {
        bytes.resize(need, 0);
        client.read_exact(&mut bytes[24..]).unwrap();
    }
    let head = frame::parse_header(bytes.first_chunk().unwrap());
    Some((head.request_id, head.word, bytes.split_off(24)))
}

fn ask(client: &mut Client, request: Request<'_>, id: u64) {
    send(client, request, id);
    assert_eq!(hear(client), Some((id, 0)));
}

/// Waits for a turn that begins after now. The first reply may come from a turn that had already
/// begun.
fn see_a_turn(client: &mut Client) {
    for id in [100, 101] {
        ask(client, Request::Ping, id);
    }
}

/// Sends the request so many times in one piece; each one is answered with this status.
fn ask_many(client: &mut Client, request: Request<'_>, times: u64, status: u32) {
    client.write_all(&encoded(request, 0..times)).unwrap();
    for id in 0..times {
        assert_eq!(hear(client), Some((id, status)));
    }
}

#[test]
fn a_reset_in_mid_pipeline_leaves_no_bytes_on_the_books() {
    let running = Running::start(10_000, PATIENT);
    for n in 0..2_000 {
        // The loop must keep up, because macOS queues at most 128 connections for a listener.
        if n % 100 == 0 {
            ask(&mut running.connect(), Request::Ping, 1);
        }

        let mut client = running.connect();
        reset_on_close(&client);
        // PING takes a turn and BADCMD is answered in the next one, so some resets come between the
        // two.
        client.write_all(b"PING\nBADCMD\n").unwrap();
        let begin = std::time::Instant::now();
        while begin.elapsed() < Duration::from_micros(n % 100) {
            std::hint::spin_loop();
        }
    }
    // `start` checks at the end that nothing is held and nothing unsent.
    let (counters, _) = running.stop();
    assert!(counters.requests >= 1);
}

/// Makes the close of this socket a reset.
fn reset_on_close(client: &Client) {
    socket2::SockRef::from(client).set_linger(Some(std::time::Duration::ZERO)).unwrap();
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "reads /proc")]
fn a_signal_that_ends_a_sleep_is_no_stand_still_and_does_not_hide_one() {
    use std::os::unix::thread::JoinHandleExt;
    let clock = sim::SimClock::new();
    let running = Running::start_with(10, PATIENT, &[], Arc::new(clock.clone()));
    // A handler, so that the signal ends the sleep and not the process.
    signal_hook::flag::register(signal_hook::consts::SIGIO, Arc::default()).unwrap();
    let mut client = running.connect();
    let mut sleep_and_wake = |id: u64, ms: u64| {
        ask(&mut client, Request::Ping, id);
        running.sleeps();
        clock.advance(ms * 1_000_000);
        pthread_kill(running.thread.as_pthread_t(), Signal::SIGIO).unwrap();
        ask(&mut client, Request::Ping, id + 1);
    };
    // With a connection it wants to wake up after a second.
    sleep_and_wake(1, 600);
    sleep_and_wake(3, 1_000);
    // This clock does not advance, so no connection would time out.
    drop(client);
    let (_, service) = running.stop();
    assert_eq!(service.stood_still, 1, "only the second time it came late");
}

/// Bytes that arrived while the process was stopped are read before any client is refused as slow.
#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "reads /proc")]
fn what_came_while_the_process_was_stopped_is_read_before_anybody_is_given_up() {
    use std::os::unix::thread::JoinHandleExt;
    let clock = sim::SimClock::new();
    let running = Running::start_with(10, PATIENT, &[], Arc::new(clock.clone()));
    let mut client = running.connect();
    let mut other = running.connect();
    let bytes = encoded(Request::Ping, [1]);
    client.write_all(&bytes[..12]).unwrap();
    see_a_turn(&mut other);
    running.sleeps();
    // The signal's handler blocks the loop. The value is 1 while it does, and 2 when it may return.
    let stop = Arc::new(AtomicUsize::new(0));
    let held = Arc::clone(&stop);
    let hold = move || {
        held.store(1, Ordering::SeqCst);
        while held.load(Ordering::SeqCst) == 1 {
            std::hint::spin_loop();
        }
    };
    // SAFETY: the handler does nothing but look at a number.
    unsafe { signal_hook::low_level::register(signal_hook::consts::SIGALRM, hold) }.unwrap();
    pthread_kill(running.thread.as_pthread_t(), Signal::SIGALRM).unwrap();
    while stop.load(Ordering::SeqCst) == 0 {
        thread::yield_now();
    }
    client.write_all(&bytes[12..]).unwrap();
    clock.advance(PATIENT.frame + 1);
    stop.store(2, Ordering::SeqCst);
    assert_eq!(hear(&mut client), Some((1, 0)));
    // This clock does not advance, so no connection would time out.
    drop((client, other));
    running.stop();
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "reads /proc")]
fn loop_sleeps_while_a_request_waits() {
    let running = Running::start(100, PATIENT);
    let mut client = running.connect();
    send(&mut client, GET, 1);
    see_a_turn(&mut client);
    running.sleeps();
    send(&mut client, Request::Stats, 2);
    assert_eq!(hear(&mut client), Some((1, 0)));
    assert_eq!(hear(&mut client), Some((2, 0)));
    let (counters, _) = running.stop();
    // If the loop polled for 200 ms, it would run about 100,000 turns.
    assert!(counters.turns < 5_000, "{} turns", counters.turns);
}

#[test]
fn pipelined_requests_of_many_connections_are_all_answered() {
    let running = Running::start(100, PATIENT);
    let mut clients: Vec<Client> = (0..20).map(|_| running.connect()).collect();
    let many = encoded(Request::Ping, 1..=5_000);
    for client in &mut clients {
        client.write_all(&many).unwrap();
    }
    for client in &mut clients {
        for id in 1..=5_000 {
            assert_eq!(hear(client), Some((id, 0)));
        }
    }
    let (counters, _) = running.stop();
    assert_eq!((counters.requests, counters.replies), (100_001, 100_001));
}

#[test]
fn what_is_refused_leaves_a_few_at_a_time() {
    let running = Running::start(10, PATIENT);
    let mut client = running.connect();
    ask_many(&mut client, Request::Users, 2_000, ErrorCode::Busy.status());
    let (counters, _) = running.stop();
    // Four at a time took 500 turns.
    assert!(counters.turns < 400, "{} turns", counters.turns);
}

/// Counts how often it is read.
struct CountedClock(beachdb_env::os::OsClock, AtomicUsize);

impl Clock for CountedClock {
    fn now(&self) -> Nanos {
        self.1.fetch_add(1, Ordering::Relaxed);
        self.0.now()
    }
}

/// The loop reads the clock for turns and connections, not for each reply.
#[test]
fn the_clock_is_looked_at_for_turns_and_connections_and_not_for_each_reply() {
    const MANY: u64 = 5_000;
    let clock = Arc::new(CountedClock(beachdb_env::os::OsClock::new(), AtomicUsize::new(0)));
    let running = Running::start_with(10, PATIENT, &[], clock.clone());
    let mut client = running.connect();
    ask_many(&mut client, Request::Ping, MANY, 0);
    running.stop();
    let looks = clock.1.load(Ordering::Relaxed);
    assert!(looks < MANY as usize, "{looks} looks for {MANY} replies");
}

/// The time that a request waits in the socket while the loop serves other clients counts as the
/// stage `parse`.
#[test]
fn the_time_in_which_the_loop_serves_others_is_a_part_of_the_wait() {
    let Assembled { mut it, listen, .. } = by_hand(&sim::SimClock::new());
    let mut turn_until = |replies: u64| {
        let is_answered = (0..10_000).any(|_| {
            let events = events_of(&it);
            it.turn(it.cx.clock.now(), &events).unwrap();
            it.cx.counters.replies == replies
        });
        assert!(is_answered);
    };

    // All requests arrive before the first turn, and each takes longer than a turn.
    let mut clients = [(); 4].map(|()| Client::connect(listen).unwrap());
    clients.iter_mut().for_each(|client| send(client, Request::Register, 1));
    await_delivery();
    turn_until(4);
    for client in &mut clients {
        assert_eq!(hear(client), Some((1, 0)));
    }

    send(&mut clients[0], Request::Trace(TraceRequest::Slow), 2);
    turn_until(5);
    let (_, _, body) = hear_all(&mut clients[0]).unwrap();
    let document: serde_json::Value = serde_json::from_slice(&body).unwrap();
    let requests = document["requests"].as_array().unwrap().iter();
    let waited = requests.filter_map(|request| request["stages_ns"]["parse"].as_u64()).max();
    assert!(waited >= Some(2 * nanos(SLOW)), "the last one waited for two others: {document}");
}

#[test]
fn a_long_turn_is_recorded() {
    let running = Running::start(100, PATIENT);
    let mut client = running.connect();
    // A fresh connection may have four requests in flight, and each of these takes its time: one
    // turn serves them all.
    ask_many(&mut client, Request::Register, 4, 0);
    let (_, service) = running.stop();
    let least = 4 * SLOW.as_nanos() as u64;
    let stalled =
        |event: &TraceEvent| matches!(event, TraceEvent::LoopStall { ns } if *ns >= least);
    assert!(service.recorded.iter().any(stalled), "{:?}", service.recorded);
}

#[test]
fn connections_that_come_and_go_are_recorded_once_a_second() {
    let clock = sim::SimClock::new();
    let running = Running::start_with(2, PATIENT, &[], Arc::new(clock.clone()));
    let mut first = running.connect();
    ask(&mut first, Request::Ping, 1);
    clock.advance(1_100_000_000);
    ask(&mut first, Request::Ping, 2);
    let mut second = running.connect();
    ask(&mut second, Request::Ping, 1);
    second.shutdown(Shutdown::Write).unwrap();
    assert_eq!(hear(&mut second), None);
    clock.advance(1_100_000_000);
    ask(&mut first, Request::Ping, 3);
    // This clock does not advance, so no connection would time out.
    drop((first, second));
    let (_, service) = running.stop();
    let connections = |event: &&TraceEvent| matches!(event, TraceEvent::Connections { .. });
    let told: Vec<&TraceEvent> = service.recorded.iter().filter(connections).collect();
    let expected = [(1, 0), (1, 1)].map(|(opened, closed)| TraceEvent::Connections {
        opened,
        closed,
        refused: 0,
    });
    assert_eq!(told, expected.iter().collect::<Vec<_>>());
}

#[test]
fn one_busy_connection_does_not_starve_the_others() {
    let running = Running::start(100, PATIENT);
    let mut busy = running.connect();
    let chunk = encoded(Request::Ping, 0..100_000);
    // It sends for as long as it can, and reads what comes.
    let mut reader = busy.try_clone().unwrap();
    let drain =
        thread::spawn(move || while hear(&mut reader).is_some_and(|(id, _)| id < 99_999) {});
    let flood = thread::spawn(move || busy.write_all(&chunk));
    let mut other = running.connect();
    for id in 0..50 {
        ask(&mut other, Request::Ping, id);
    }
    flood.join().unwrap().unwrap();
    drain.join().unwrap();
    running.stop();
}

/// A loop whose turns the test runs.
fn by_hand(clock: &sim::SimClock) -> Assembled {
    assemble(&[], Arc::new(clock.clone()), limits(10, PATIENT), None)
}

fn accept(it: &mut EventLoop, now: Nanos) {
    it.cx.now = now;
    it.acceptor.listeners.on_event();
    it.acceptor.accept(&mut it.cx, &mut it.clients, &mut it.handshakes, false);
}

fn say(node: &mut Client, frame: &PeerFrame) {
    let mut bytes = Vec::new();
    peer::encode(frame, &mut bytes).unwrap();
    node.write_all(&bytes).unwrap();
}

/// The HELLO from this incarnation of node 2 to node 1.
fn hello(incarnation: u64, peer_address: String) -> PeerFrame {
    PeerFrame::Hello(PeerHello {
        min_version: peer::PEER_PROTOCOL_VERSION,
        max_version: peer::PEER_PROTOCOL_VERSION,
        lane: Lane::Raft,
        features: beachdb_node::FEATURES,
        replica: ReplicaId { node: NodeId(2), incarnation },
        wanted: NodeId(1),
        blank: false,
        list: 0,
        cluster_uid: ClusterUid::NONE,
        cluster: "beach".into(),
        peer_address,
        client_address: String::new(),
        software: "beachd".into(),
    })
}

/// A node that dials under a member's number is dialed back at its own address while the known
/// member is unreachable.
/// Guarantee: N3
#[test]
fn who_has_taken_a_members_place_unheard_is_found_where_he_says_that_he_is() {
    let clock = sim::SimClock::new();
    let Assembled { mut it, small, peer: at, .. } = by_hand(&clock);
    let successor = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    successor.set_nonblocking(true).unwrap();
    let mut node = Client::connect(at).unwrap();
    // This port refuses connections, and stays in use.
    let nobody = node.local_addr().unwrap();
    let replica = |node, incarnation| ReplicaId { node: NodeId(node), incarnation };
    let mut members = Membership::of_voters([replica(1, 1), replica(2, 7)]);
    let member = members.remove(NodeId(2)).unwrap();
    members.insert(Member { peer_address: nobody.to_string(), ..member });
    it.cx.service = Box::new(Scripted::new(small, Bootstrap::Members(members)));
    say(&mut node, &hello(8, successor.local_addr().unwrap().to_string()));
    let is_dialed = (0..5_000).any(|_| {
        let events = events_of(&it);
        clock.advance(10_000_000);
        it.turn(clock.now(), &events).unwrap();
        successor.accept().is_ok()
    });
    assert!(is_dialed);
}

/// A message counts as received after the read, even if the process was stopped before it. Read
/// leases depend on this.
/// Guarantee: R3
#[test]
fn what_was_read_counts_from_after_the_read_when_the_process_is_stopped_before_it() {
    let clock = sim::SimClock::new();
    let Assembled { mut it, small, peer: at, .. } = by_hand(&clock);
    let mut node = Client::connect(at).unwrap();
    node.set_nonblocking(true).unwrap();
    let turn = |it: &mut EventLoop| {
        let events = events_of(it);
        let begun_at = clock.now();
        clock.advance(1_000);
        it.turn(begun_at, &events).unwrap();
    };
    say(&mut node, &hello(2, String::new()));
    while node.peek(&mut [0]).is_err() {
        turn(&mut it);
    }
    say(&mut node, &PeerFrame::Raft(Term(1), Body::ReadIndex { read: ReadId(1) }));
    while small.borrow().heard_at.is_none() {
        turn(&mut it);
    }
    assert_eq!([small.borrow().heard_at, small.borrow().ended_at], [Some(clock.now()); 2]);
}

/// The time for clients starts when the loop begins to serve them, so a long turn does not reduce
/// it.
#[test]
fn clients_have_their_time_however_long_the_turn_has_lasted() {
    let clock = sim::SimClock::new();
    let Assembled { mut it, listen, .. } = by_hand(&clock);
    let _clients = [(); 3].map(|()| Client::connect(listen).unwrap());
    let now = clock.now();
    while it.clients.len() < 3 {
        accept(&mut it, now);
    }
    clock.advance(2 * TURN_BUDGET);
    it.serve_ready();
    assert!(it.clients.ready.is_empty(), "{} wait for the next turn", it.clients.ready.len());
}

/// A request is not slow while its remaining bytes wait in the socket for the loop.
#[test]
fn a_request_is_not_slow_while_its_rest_waits_for_its_turn() {
    let clock = sim::SimClock::new();
    let Assembled { mut it, listen, .. } = by_hand(&clock);
    let mut client = Client::connect(listen).unwrap();
    let bytes = encoded(Request::Ping, [1]);
    client.write_all(&bytes[..12]).unwrap();
    let now = clock.now();
    while it.clients.is_empty() {
        accept(&mut it, now);
    }
    let key = it.clients.keys()[0];
    while it.clients.input_bytes() == 0 {
        it.clients[key].socket.readable = true;
        it.serve(now, key, serving::Input::Socket);
    }
    let mut is_given_up = |waits: bool| {
        clock.advance(PATIENT.frame + 1);
        it.clients[key].socket.readable = waits;
        it.cx.now = clock.now();
        sweep::check_timeouts(&mut it.cx, &mut it.clients, key);
        !it.clients[key].connection.output().is_empty()
    };
    assert!(!is_given_up(true));
    assert!(is_given_up(false), "its client is slow");
}

/// Clients are not disconnected because many of them request large values at once. A connection is
/// closed only if its replies have waited for long.
/// Guarantee: M7
#[test]
fn who_reads_is_not_closed_because_many_ask_for_large_values_at_once() {
    let clock = sim::SimClock::new();
    let Assembled { mut it, small, listen, .. } = by_hand(&clock);
    it.cx.limits.memory = RequestMemory::of(MIN_REQUEST_MEMORY_BYTES);
    let mut clients = [(); 10].map(|()| Client::connect(listen).unwrap());
    let seq = SequenceNumber::ZERO;
    let applied = SequenceNumber::ZERO;
    let value = Response::Value { seq, applied, value: vec![7; MAX_VALUE_BYTES].into() };
    clients.iter_mut().for_each(|client| send(client, GET, 1));
    let now = clock.now();
    while small.borrow().kept.len() < clients.len() {
        accept(&mut it, now);
        for key in it.clients.keys() {
            it.clients[key].socket.readable = true;
            it.serve(now, key, serving::Input::Socket);
        }
    }
    it.clients.keys().into_iter().for_each(|key| it.clients[key].queued = None);
    let kept = std::mem::take(&mut small.borrow_mut().kept);
    for origin in &kept {
        it.reply(*origin, Opcode::Get, value.clone().into(), Breakdown::begun(now, 0));
    }

    // Five clients get their values, and the others get `BUSY`. Only the first one keeps reading.
    assert_eq!(small.borrow().refused_reads, 5);
    it.cx.service.node_mut().report_unsent(usize::MAX, &|_| 0);
    for (ns, stay, values) in [(reply_limits::UNREAD_NS - 1, 10, 5), (1, 6, 1)] {
        clock.advance(ns);
        it.cx.now = clock.now();
        it.clients[ClientKey::of(kept[0].conn)].connection.taken(clock.now());
        reply_limits::close_stalled(&mut it.cx, &mut it.clients);
        assert_eq!((it.clients.len(), it.clients.output_bytes() / MAX_VALUE_BYTES), (stay, values));
    }
}

#[test]
fn a_late_answer_never_reaches_the_connection_that_took_the_slot() {
    let running = Running::start(100, PATIENT);
    let mut witness = running.connect();
    let mut gone = running.connect();
    send(&mut gone, GET, 7);
    send(&mut gone, Request::Ping, 8);
    gone.peek(&mut [0; 1]).unwrap();
    // Closing a socket with unread bytes resets the connection; closing a read one could be half a
    // close.
    drop(gone);
    see_a_turn(&mut witness);
    // Every new connection is a candidate for the slot.
    let mut clients: Vec<Client> = (0..5).map(|_| running.connect()).collect();
    for client in &mut clients {
        ask(client, Request::Ping, 1);
    }
    ask(&mut clients[0], Request::Stats, 2);
    for client in &mut clients {
        ask(client, Request::Ping, 3);
    }
    let (counters, service) = running.stop();
    assert_eq!(counters.late_replies, 1);
    assert!(service.closed >= 1);
}

#[test]
fn the_connection_over_the_limit_is_told_and_a_freed_place_is_given_again() {
    let running = Running::start(2, PATIENT);
    let mut first = running.connect();
    let mut second = running.connect();
    ask(&mut first, Request::Ping, 1);
    ask(&mut second, Request::Ping, 1);
    let mut third = running.connect();
    // The client may have sent a request already.
    send(&mut third, Request::Ping, 1);
    assert_eq!(hear(&mut third), Some((0, ErrorCode::TooManyConnections.status())));
    assert_eq!(hear(&mut third), None);
    ask(&mut first, Request::Ping, 2);
    drop(second);
    let again = (0..100).find_map(|_| {
        let mut client = running.connect();
        send(&mut client, Request::Ping, 1);
        see_a_turn(&mut first);
        (hear(&mut client) == Some((1, 0))).then_some(client)
    });
    // That ends the loop.
    ask(&mut again.expect("a place"), Request::Status, 2);
    drop(first);
    running.thread.join().unwrap().0.unwrap();
}

/// A new connection at the limit replaces the one that has been idle the longest. It is refused if
/// none is idle.
/// Guarantee: M8
#[test]
fn when_all_places_are_taken_the_one_that_idles_the_longest_is_given_to_the_next() {
    let clock = sim::SimClock::new();
    let running = Running::start_with(2, PATIENT, &[], Arc::new(clock.clone()));
    let mut idle = running.connect();
    let mut busy = running.connect();
    ask(&mut idle, Request::Ping, 1);
    ask(&mut busy, Request::Ping, 1);
    let mut early = running.connect();
    let told = hear(&mut early);
    assert_eq!(told, Some((0, ErrorCode::TooManyConnections.status())), "nobody idles yet");
    clock.advance(11_000_000_000);
    ask(&mut busy, Request::Ping, 2);
    let mut late = running.connect();
    ask(&mut late, Request::Ping, 1);
    assert_eq!(hear(&mut idle), Some((0, ErrorCode::IdleTimeout.status())));
    assert_eq!(hear(&mut idle), None);
    ask(&mut busy, Request::Status, 3);
    // This clock does not advance, so no connection would time out.
    drop((idle, busy, early, late));
    running.thread.join().unwrap().0.unwrap();
}

#[test]
fn clients_that_come_again_and_again_get_the_place_of_one_that_idles() {
    let clock = sim::SimClock::new();
    let running = Running::start_with(2, PATIENT, &[], Arc::new(clock.clone()));
    let mut idle = [running.connect(), running.connect()];
    idle.iter_mut().for_each(|client| ask(client, Request::Ping, 1));
    // One comes each 90 ms, for 18 s.
    let served = (0..200).find_map(|_| {
        clock.advance(90_000_000);
        let mut client = running.connect();
        send(&mut client, Request::Ping, 1);
        (hear(&mut client) == Some((1, 0))).then_some(client)
    });
    // That ends the loop.
    ask(&mut served.expect("a place"), Request::Status, 2);
    drop(idle);
    running.thread.join().unwrap().0.unwrap();
}

#[test]
fn half_a_frame_and_silence_is_told_and_closed() {
    let timeouts = Timeouts { idle: 60_000_000_000, frame: 100_000_000 };
    let running = Running::start(10, timeouts);
    let mut slow = running.connect();
    let bytes = encoded(Request::Ping, [1]);
    slow.write_all(&bytes[..12]).unwrap();
    let mut patient = running.connect();
    ask(&mut patient, Request::Ping, 1);
    assert_eq!(hear(&mut slow), Some((0, ErrorCode::SlowFrame.status())));
    assert_eq!(hear(&mut slow), None);
    ask(&mut patient, Request::Ping, 2);
    running.stop();
}

#[test]
fn a_client_that_closes_its_end_first_still_gets_its_answers() {
    let running = Running::start(10, PATIENT);
    let mut client = running.connect();
    client.write_all(b"PING\nHELP\nPING").unwrap();
    client.shutdown(Shutdown::Write).unwrap();
    let mut said = String::new();
    client.read_to_string(&mut said).unwrap();
    assert!(said.starts_with("PONG\nPUT key") && said.ends_with("END\nPONG\n"), "{said}");
    running.stop();
}

#[test]
fn a_drain_that_does_not_end_is_given_up_in_time() {
    let running = Running::start_with_signals(10, PATIENT, &[signal_hook::consts::SIGURG]);
    let mut client = running.connect();
    send(&mut client, GET, 1);
    signal_hook::low_level::raise(signal_hook::consts::SIGURG).unwrap();
    let (result, _, _) = running.thread.join().unwrap();
    assert!(matches!(result, Err(ServerError::DrainTimeout(_))), "{result:?}");
}

#[test]
fn new_clients_are_taken_while_others_may_still_send_them_here() {
    // This clock does not advance, so the drain does not time out on a slow machine.
    let clock = Arc::new(sim::SimClock::new());
    let running = Running::start_with(10, PATIENT, &[signal_hook::consts::SIGWINCH], clock);
    let mut client = running.connect();
    ask(&mut client, Request::Members, 1);
    signal_hook::low_level::raise(signal_hook::consts::SIGWINCH).unwrap();
    see_a_turn(&mut client);
    ask(&mut running.connect(), Request::Ping, 1);
    ask(&mut client, Request::Members, 2);
    assert!(Client::connect(running.listen).is_err());
    ask(&mut client, Request::Status, 3);
    assert_eq!(hear(&mut client), Some((0, ErrorCode::ShuttingDown.status())));
    assert_eq!(hear(&mut client), None);
    drop(client);
    running.thread.join().unwrap().0.unwrap();
}

#[test]
fn a_second_signal_ends_a_drain_at_once() {
    // This clock does not advance, so the drain does not time out before the second signal.
    let clock = sim::SimClock::new();
    let signals = [signal_hook::consts::SIGUSR2];
    let running = Running::start_with(10, PATIENT, &signals, Arc::new(clock.clone()));
    let mut client = running.connect();
    ask(&mut client, Request::Ping, 1);
    signal_hook::low_level::raise(signal_hook::consts::SIGUSR2).unwrap();
    // During the drain, open connections are still served, and new ones are refused.
    see_a_turn(&mut client);
    assert!(Client::connect(running.listen).is_err());
    // An immediate signal would count as the first one. The turn that took the first signal has
    // ended when the next turn replies.
    see_a_turn(&mut client);
    clock.advance(100_000_000);
    signal_hook::low_level::raise(signal_hook::consts::SIGUSR2).unwrap();
    let (result, _, _) = running.thread.join().unwrap();
    assert!(matches!(result, Err(ServerError::Impatient)), "{result:?}");
}
