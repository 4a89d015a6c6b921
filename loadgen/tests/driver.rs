//! Runs the driver against servers with programmed faults. It must survive each fault and count it
//! as the right kind.
#![expect(clippy::disallowed_methods, reason = "fake servers run on threads")]

use beach_loadgen::driver::{Driver, DriverOptions, EndedEarly, Pace, RunSummary};
use beach_loadgen::ideal::{self, IdealOptions, SyncMode};
use beach_loadgen::limits;
use beach_loadgen::schedule::{Arrivals, Until};
use beach_loadgen::stats::{Percentiles, Recorder};
use beach_loadgen::sweep::{self, SweepOptions};
use beach_loadgen::target::{self, Beachd, Protocol};
use beach_loadgen::workload::{Mix, Op, OpKind, Workload, WorkloadOptions};
use beachdb_base::{LogIndex, SequenceNumber};
use beachdb_proto::frame::{self, CrcPolicy, Decoded};
use beachdb_proto::{CONNECTION_OPCODE, Effect, ErrorCode, ErrorReply, Response};
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::Duration;
use testkit::{let_time_pass, reserve_address, wait_until};

/// The reaction of the fake server to its n-th request, counted over all connections.
type Behaviour = dyn Fn(u64) -> Act + Send + Sync;

enum Act {
    Answer,
    Busy,
    /// The server is not the leader, and names this one.
    Follow(Option<SocketAddr>),
    Garbage,
    Close,
    Pause(Duration),
    Ignore,
    /// The server refuses the request with this code.
    Refuse(ErrorCode),
    /// The server sends this code and closes the connection.
    Goodbye(ErrorCode),
}

fn fake_server(behaviour: impl Fn(u64) -> Act + Send + Sync + 'static) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let (behaviour, count): (Arc<Behaviour>, _) =
        (Arc::new(behaviour), Arc::new(AtomicU64::new(0)));
    thread::spawn(move || {
        for stream in listener.incoming().map_while(Result::ok) {
            let (behaviour, count) = (behaviour.clone(), count.clone());
            thread::spawn(move || serve(stream, &*behaviour, &count));
        }
    });
    address
}

/// Serves one connection until it ends. `None` means that the client closed it, which is no error.
fn serve(mut stream: TcpStream, behaviour: &Behaviour, count: &AtomicU64) -> Option<()> {
    let mut input = Vec::new();
    let mut buffer = [0; 4096];
    loop {
        let n = stream.read(&mut buffer).ok().filter(|n| *n > 0)?;
        input.extend_from_slice(&buffer[..n]);
        while let Decoded::Frame { header, consumed, .. } =
            frame::decode(&input, CrcPolicy::Required).unwrap()
        {
            input.drain(..consumed);
            // As a server that does not know the flag of HELLO.
            let act = match header.opcode == beachdb_proto::Opcode::Hello.byte() {
                true => Act::Refuse(ErrorCode::BadRequest),
                false => behaviour(count.fetch_add(1, Ordering::Relaxed)),
            };
            let response = match act {
                Act::Answer => written(),
                Act::Pause(time) => {
                    let_time_pass(time);
                    written()
                }
                Act::Busy => {
                    let mut busy =
                        ErrorReply::new(ErrorCode::Busy, Effect::NotApplied, "the queue is full");
                    busy.retry_after_ms = 20;
                    Response::Error(busy)
                }
                Act::Follow(leader) => Response::Error(ErrorReply {
                    leader: leader.map(|leader| leader.to_string()).unwrap_or_default(),
                    ..ErrorReply::new(ErrorCode::NotLeader, Effect::NotApplied, "it follows")
                }),
                Act::Garbage => {
                    stream.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n").ok()?;
                    continue;
                }
                Act::Close => return None,
                Act::Ignore => continue,
                Act::Refuse(code) => {
                    Response::Error(ErrorReply::new(code, Effect::NotApplied, "not now"))
                }
                Act::Goodbye(code) => {
                    let mut out = Vec::new();
                    let error = ErrorReply::new(code, Effect::NotApplied, "that was all");
                    Response::Error(error).encode(&mut out, CONNECTION_OPCODE, 0);
                    stream.write_all(&out).ok()?;
                    return None;
                }
            };
            let mut out = Vec::new();
            response.encode(&mut out, header.opcode, header.request_id);
            stream.write_all(&out).ok()?;
        }
    }
}

fn written() -> Response {
    let one = SequenceNumber(1);
    Response::Written { index: LogIndex(1), first_seq: one, last_seq: one }
}

fn drive(address: SocketAddr, clients: usize, pace: Pace, until: Until) -> (Recorder, RunSummary) {
    drive_all(vec![address], clients, pace, until)
}

fn drive_all(
    endpoints: Vec<SocketAddr>,
    clients: usize,
    pace: Pace,
    until: Until,
) -> (Recorder, RunSummary) {
    drive_mix(Mix::Put, endpoints, clients, pace, until)
}

fn drive_mix(
    mix: Mix,
    endpoints: Vec<SocketAddr>,
    clients: usize,
    pace: Pace,
    until: Until,
) -> (Recorder, RunSummary) {
    let mut driver = connect(endpoints, clients, Duration::from_secs(3));
    let mut recorder = Recorder::default();
    let summary = driver.run(&mut workload(mix), &mut recorder, pace, until).unwrap();
    (recorder, summary)
}

fn workload(mix: Mix) -> Workload {
    Workload::new(WorkloadOptions {
        mix,
        keys: 1000,
        key_size: 16,
        value_size: 32,
        seed: 1,
        preloaded: false,
    })
    .unwrap()
}

fn connect(endpoints: Vec<SocketAddr>, clients: usize, timeout: Duration) -> Driver<Beachd> {
    connect_until(endpoints, clients, timeout, Arc::default())
}

fn connect_until(
    endpoints: Vec<SocketAddr>,
    clients: usize,
    timeout: Duration,
    stop: Arc<AtomicBool>,
) -> Driver<Beachd> {
    connect_speaking(Beachd::new(1000), endpoints, clients, timeout, stop)
}

fn connect_speaking<P: Protocol>(
    protocol: P,
    endpoints: Vec<SocketAddr>,
    clients: usize,
    timeout: Duration,
    stop: Arc<AtomicBool>,
) -> Driver<P> {
    Driver::connect(protocol, options(endpoints, clients, timeout, stop)).unwrap()
}

fn options(
    endpoints: Vec<SocketAddr>,
    clients: usize,
    timeout: Duration,
    stop: Arc<AtomicBool>,
) -> DriverOptions {
    DriverOptions {
        endpoints,
        clients,
        pipeline: 1,
        timeout,
        progress: false,
        spin: false,
        tls: None,
        stop,
    }
}

const fn open(rate: f64) -> Pace {
    Pace::Open { rate, arrivals: Arrivals::Constant }
}

const fn measure(ms: u64) -> Until {
    Until::Elapsed { warmup_ns: 0, measure_ns: ms * 1_000_000 }
}

#[test]
fn each_connection_has_as_many_requests_in_flight_as_it_was_told() {
    // There are no replies, so the number of requests sent is the number in flight.
    let sent = Arc::new(AtomicU64::new(0));
    let address = fake_server({
        let sent = sent.clone();
        move |_| {
            sent.fetch_add(1, Ordering::Relaxed);
            Act::Ignore
        }
    });
    let one = options(vec![address], 3, Duration::from_millis(100), Arc::default());
    let options = DriverOptions { pipeline: 5, ..one };
    let mut driver = Driver::connect(Beachd::new(1000), options).unwrap();
    let mut recorder = Recorder::default();
    driver.run(&mut workload(Mix::Put), &mut recorder, Pace::Closed, measure(1000)).unwrap();
    let errors = recorder.errors();
    assert_eq!((errors.unknown, errors.total()), (15, 15), "{errors:?}");
    // The server may not have read all of them yet.
    wait_until("15 requests", || sent.load(Ordering::Relaxed) >= 15);
    assert_eq!(sent.load(Ordering::Relaxed), 15);
}

#[test]
fn one_thread_drives_thousands_of_connections_at_once() {
    const CLIENTS: usize = 2000;
    limits::raise_descriptor_limit().unwrap();
    let stop = Arc::new(AtomicBool::new(false));
    let (ready, address) = mpsc::channel();
    let server = thread::spawn({
        let (listen, dir) = (SocketAddr::from(([127, 0, 0, 1], 0)), PathBuf::new());
        let echo = IdealOptions { listen, dir, sync: SyncMode::None, log_bytes: 0, followers: 0 };
        let stop = stop.clone();
        move || ideal::serve(&echo, |address| ready.send(address).unwrap(), &stop)
    });
    let endpoints = vec![address.recv().unwrap()];
    let mut driver = connect(endpoints, CLIENTS, Duration::from_secs(30));
    let mut recorder = Recorder::default();
    // One request for each connection: all are sent before the first reply is read.
    let until = Until::Written { keys: CLIENTS as u64 };
    let summary = driver.run(&mut workload(Mix::Put), &mut recorder, Pace::Closed, until).unwrap();
    stop.store(true, Ordering::Relaxed);
    server.join().unwrap().unwrap();
    let errors = recorder.errors().total();
    assert_eq!((recorder.successes(), errors, summary.reconnects), (CLIENTS as u64, 0, 0));
}

#[test]
fn busy_is_counted_and_respects_the_retry_hint() {
    let address = fake_server(|_| Act::Busy);
    let (recorder, _) = drive(address, 2, Pace::Closed, measure(2_000));
    let busy = recorder.errors().busy;
    assert_eq!((recorder.successes(), recorder.errors().total()), (0, busy));
    // 2 connections with at most one attempt every 20 ms for 2 s.
    assert!((4..=202).contains(&busy), "{busy}");
}

#[test]
fn a_connection_that_breaks_is_counted_and_opened_again() {
    let address = fake_server(|n| if n % 50 == 49 { Act::Close } else { Act::Answer });
    let (recorder, summary) = drive(address, 2, Pace::Closed, Until::Written { keys: 200 });
    assert_eq!((recorder.successes(), recorder.errors().conn), (200, 4), "{:?}", recorder.errors());
    assert!(summary.reconnects >= 3, "4 broke, and there were 2: {summary:?}");
}

#[test]
fn connections_go_to_the_leader_that_a_follower_names() {
    let leader = fake_server(|_| Act::Answer);
    let follower = fake_server(move |_| Act::Follow(Some(leader)));
    let (recorder, summary) = drive(follower, 4, Pace::Closed, Until::Written { keys: 100 });
    assert_eq!((recorder.errors().not_leader, recorder.errors().total()), (4, 4));
    assert_eq!((recorder.successes(), summary.reconnects), (100, 4));
}

#[test]
fn a_run_goes_on_through_a_failover() {
    // The first server is the leader for 200 requests. Then there is no leader for 100 refusals,
    // and then the second server is the leader. The third server is never the leader, and names the
    // current one.
    let refusals = Arc::new(AtomicU64::new(0));
    let second_leads = {
        let refusals = refusals.clone();
        move || refusals.load(Ordering::Relaxed) >= 100
    };
    let second = {
        let (leads, refusals) = (second_leads.clone(), refusals.clone());
        fake_server(move |_| {
            if leads() {
                return Act::Answer;
            }
            refusals.fetch_add(1, Ordering::Relaxed);
            Act::Follow(None)
        })
    };
    let knows = {
        let refusals = refusals.clone();
        move || {
            refusals.fetch_add(1, Ordering::Relaxed);
            Act::Follow(second_leads().then_some(second))
        }
    };
    let third = fake_server({
        let knows = knows.clone();
        move |_| knows()
    });
    let first = fake_server(move |n| if n < 200 { Act::Answer } else { knows() });
    let endpoints = vec![first, second, third];
    let (recorder, _) = drive_all(endpoints, 6, Pace::Closed, measure(3_000));
    let errors = recorder.errors();
    assert!(recorder.successes() > 1_000, "{} {errors:?}", recorder.successes());
    assert_eq!(errors.total(), errors.not_leader);
    assert!((100..200).contains(&errors.not_leader), "{errors:?}");
}

#[test]
fn an_endpoint_that_is_down_is_passed_over() {
    let dead = reserve_address();
    let alive = fake_server(|_| Act::Answer);
    let (recorder, _) = drive_all(vec![dead, alive], 2, Pace::Closed, Until::Written { keys: 20 });
    assert_eq!((recorder.successes(), recorder.errors().total()), (20, 0));
}

#[test]
fn garbage_is_a_protocol_error_not_a_crash() {
    let address = fake_server(|n| if n == 20 { Act::Garbage } else { Act::Answer });
    let (recorder, _) = drive(address, 1, Pace::Closed, Until::Written { keys: 40 });
    let errors = recorder.errors();
    assert_eq!((errors.proto, errors.conn), (1, 1), "the garbage, and the request it left open");
    assert_eq!(recorder.successes(), 40);
}

#[test]
fn a_write_without_an_answer_is_unknown_not_failed() {
    let address = fake_server(|n| if n == 10 { Act::Ignore } else { Act::Answer });
    let (recorder, _) = drive(address, 1, Pace::Closed, measure(3000));
    assert_eq!((recorder.successes(), recorder.errors().unknown), (10, 1));
}

#[test]
fn a_write_whose_connection_is_given_up_for_silence_is_unknown_too() {
    let address = fake_server(|n| if n == 10 { Act::Ignore } else { Act::Answer });
    let mut driver = connect(vec![address], 1, Duration::from_millis(100));
    let mut recorder = Recorder::default();
    let until = Until::Written { keys: 20 };
    driver.run(&mut workload(Mix::Put), &mut recorder, Pace::Closed, until).unwrap();
    let errors = recorder.errors();
    assert_eq!((recorder.successes(), errors.unknown, errors.total()), (20, 1, 1), "{errors:?}");
}

#[test]
fn preload_writes_each_key_once_whatever_happens() {
    let address = fake_server(|n| match n {
        100 => Act::Busy,
        200 => Act::Close,
        _ => Act::Answer,
    });
    let (recorder, _) = drive(address, 4, Pace::Closed, Until::Written { keys: 1000 });
    assert_eq!(recorder.successes(), 1000);
}

#[test]
fn a_read_modify_write_is_two_requests_and_one_latency() {
    const EACH: Duration = Duration::from_millis(10);
    for (pace, until) in [(Pace::Closed, measure(3000)), (open(20.0), measure(1000))] {
        let requests = Arc::new(AtomicU64::new(0));
        let address = fake_server({
            let requests = requests.clone();
            move |_| {
                requests.fetch_add(1, Ordering::Relaxed);
                Act::Pause(EACH)
            }
        });
        let (recorder, _) = drive_mix(Mix::YcsbF, vec![address], 2, pace, until);
        let (get, both) =
            (recorder.latencies(OpKind::Get), recorder.latencies(OpKind::ReadModifyWrite));
        assert_eq!(recorder.errors().total(), 0);
        assert!(get.len() > 2 && both.len() > 2, "{} {}", get.len(), both.len());
        assert_eq!(requests.load(Ordering::Relaxed), get.len() + 2 * both.len());
        assert!(get.min() >= 9_900_000 && both.min() >= 19_900_000, "{} {}", get.min(), both.min());
    }
}

#[test]
fn an_open_loop_shows_a_pause_that_a_closed_loop_hides() {
    const PAUSE: Duration = Duration::from_secs(1);
    let pausing = || fake_server(|n| if n == 300 { Act::Pause(PAUSE) } else { Act::Answer });
    let p999_us = |recorder: &Recorder| Percentiles::of(recorder.latencies(OpKind::Put)).p999_us;
    // One slow request of 3000 does not affect the 99.9th percentile.
    let (closed, _) = drive(pausing(), 1, Pace::Closed, Until::Written { keys: 3000 });
    assert!(p999_us(&closed) < 500_000.0, "{}", p999_us(&closed));
    let mut driver = connect(vec![pausing()], 1, Duration::from_secs(60));
    let mut opened = Recorder::default();
    let summary =
        driver.run(&mut workload(Mix::Put), &mut opened, open(1000.0), measure(1400)).unwrap();
    assert_eq!((summary.scheduled, opened.successes()), (1400, 1400), "the driver catches up");
    // Requests that were due during the pause waited for its end: about 70 % of all requests, for
    // up to 1 s.
    assert!(p999_us(&opened) > 900_000.0, "{}", p999_us(&opened));
    // Only the request that caused the pause has a long service time.
    let service = opened.service_times(OpKind::Put);
    assert!(service.value_at_quantile(0.9) < 500_000_000, "{}", service.value_at_quantile(0.9));
}

#[test]
fn waiting_for_the_server_is_no_pacing_error() {
    // The first request takes the only slot until after the last one is due.
    const PAUSE: Duration = Duration::from_secs(3);
    let address = fake_server(|n| if n == 0 { Act::Pause(PAUSE) } else { Act::Answer });
    let mut driver = connect(vec![address], 1, Duration::from_secs(60));
    let mut recorder = Recorder::default();
    driver.run(&mut workload(Mix::Put), &mut recorder, open(1.0), measure(3000)).unwrap();
    assert_eq!((recorder.successes(), recorder.pacing_errors().len()), (3, 1));
}

#[test]
fn an_open_loop_sleeps_through_no_request() {
    // Without its timer, the loop would wake up once a second, and send all due requests at once.
    // A stall of the machine has the same effect, so a second thread counts the ticks that it gets.
    const TICK: Duration = Duration::from_millis(10);
    let ticks = Arc::new(AtomicU64::new(0));
    let longest_gap = Arc::new(AtomicU64::new(0));
    let address = fake_server({
        let (ticks, longest_gap) = (ticks.clone(), longest_gap.clone());
        move |n| {
            let gap = ticks.swap(0, Ordering::Relaxed);
            longest_gap.fetch_max(if n == 0 { 0 } else { gap }, Ordering::Relaxed);
            Act::Answer
        }
    });
    let is_over = AtomicBool::new(false);
    let (recorder, summary) = thread::scope(|scope| {
        scope.spawn(|| {
            for _ in (0..6_000).take_while(|_| !is_over.load(Ordering::Relaxed)) {
                let_time_pass(TICK);
                ticks.fetch_add(1, Ordering::Relaxed);
            }
        });
        let ran = drive(address, 4, open(100.0), measure(2500));
        is_over.store(true, Ordering::Relaxed);
        ran
    });
    assert_eq!((summary.scheduled, recorder.successes()), (250, 250), "{summary:?}");
    assert!(!summary.disconnected, "{summary:?}");
    let gap = longest_gap.load(Ordering::Relaxed);
    assert!(gap < 40, "{gap} ticks between two requests, which are due one tick apart");
}

/// Stops the driver's thread for a second after 20 replies.
struct StandsStill {
    inner: Beachd,
    replies: u64,
}

impl Protocol for StandsStill {
    type Transport = Vec<u8>;
    const IN_ORDER: bool = Beachd::IN_ORDER;

    fn supports(kind: OpKind) -> bool {
        Beachd::supports(kind)
    }

    fn encode(&mut self, op: &Op, id: u64, workload: &mut Workload, out: &mut Vec<u8>) {
        self.inner.encode(op, id, workload, out);
    }

    fn decode(&mut self, input: &[u8], out: &mut Vec<u8>) -> Result<target::Decoded, String> {
        let decoded = self.inner.decode(input, out)?;
        self.replies += u64::from(matches!(decoded, target::Decoded::Reply { .. }));
        if self.replies == 20 {
            self.replies += 1;
            let_time_pass(Duration::from_secs(1));
        }
        Ok(decoded)
    }
}

#[test]
fn what_is_late_because_the_load_generator_stood_still_is_its_own_error() {
    let address = fake_server(|_| Act::Answer);
    let protocol = StandsStill { inner: Beachd::new(1000), replies: 0 };
    let timeout = Duration::from_secs(10);
    let mut driver = connect_speaking(protocol, vec![address], 256, timeout, Arc::default());
    let mut recorder = Recorder::default();
    driver.run(&mut workload(Mix::Put), &mut recorder, open(500.0), measure(1500)).unwrap();
    // 500 requests were due during the stop, 400 of them in its first 800 ms. Only 256 found a free
    // slot afterwards.
    let late = recorder.pacing_errors().count_between(200_000_000, u64::MAX);
    assert!(late >= 150, "{late}");
}

#[test]
fn a_server_that_dies_for_good_is_counted_and_the_run_ends_in_time() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    thread::spawn(move || {
        let (stream, _) = listener.accept().unwrap();
        drop(listener);
        serve(stream, &|n| if n < 100 { Act::Answer } else { Act::Close }, &AtomicU64::new(0))
    });
    let (recorder, summary) = drive(address, 1, Pace::Closed, measure(2000));
    let errors = recorder.errors();
    assert_eq!((recorder.successes(), errors.total()), (100, errors.conn));
    assert!(errors.conn >= 1 && summary.ended_early.is_none(), "{errors:?} {summary:?}");
    assert!(summary.disconnected, "{summary:?}");
}

#[test]
fn what_was_due_before_the_end_is_recorded_when_a_pause_outlasts_it() {
    const PAUSE: Duration = Duration::from_millis(300);
    let address = fake_server(|n| if n == 50 { Act::Pause(PAUSE) } else { Act::Answer });
    let mut driver = connect(vec![address], 1, Duration::from_secs(10));
    let mut recorder = Recorder::default();
    let summary =
        driver.run(&mut workload(Mix::Put), &mut recorder, open(500.0), measure(150)).unwrap();
    assert_eq!((summary.scheduled, recorder.successes()), (75, 75), "{summary:?}");
    assert!(summary.sent <= 51 && summary.sent_share() < 0.99, "by the end: {summary:?}");
}

#[test]
fn what_was_due_and_never_sent_is_an_error() {
    let address = fake_server(|n| if n < 95 { Act::Answer } else { Act::Ignore });
    let (recorder, summary) = drive(address, 1, open(200.0), measure(500));
    let errors = recorder.errors();
    assert_eq!((summary.scheduled, recorder.successes()), (100, 95), "{summary:?}");
    assert_eq!((errors.unknown, errors.deadline, errors.total()), (1, 4, 5), "one was sent");
    assert_eq!(recorder.unsent(), 4);
}

#[test]
fn a_connection_that_one_run_gave_up_is_open_in_the_next() {
    let address = fake_server(|n| if n == 0 { Act::Ignore } else { Act::Answer });
    let mut driver = connect(vec![address], 1, Duration::from_millis(100));
    let mut run = |until| {
        let mut recorder = Recorder::default();
        let summary =
            driver.run(&mut workload(Mix::Put), &mut recorder, Pace::Closed, until).unwrap();
        (recorder.successes(), recorder.errors().unknown, summary.reconnects)
    };
    assert_eq!(run(measure(200)), (0, 1, 0));
    assert_eq!(run(Until::Written { keys: 10 }), (10, 0, 1));
    assert_eq!(run(Until::Written { keys: 10 }), (10, 0, 0), "each run counts its own");
}

#[test]
fn a_goodbye_answers_nothing_and_says_why_the_connection_ended() {
    let address = fake_server(|n| match n {
        20 => Act::Goodbye(ErrorCode::ShuttingDown),
        _ => Act::Answer,
    });
    let (recorder, _) = drive(address, 1, Pace::Closed, Until::Written { keys: 40 });
    let errors = recorder.errors();
    assert_eq!((recorder.successes(), errors.conn, errors.total()), (40, 1, 1), "{errors:?}");
    assert_eq!(recorder.first_error(), Some("Conn: SHUTTING_DOWN: that was all"));
}

#[test]
fn a_key_is_read_back_after_a_refusal_that_passes_and_not_after_one_for_good() {
    for (code, asked) in [
        (ErrorCode::ShuttingDown, 21),
        (ErrorCode::NoSpace, 21),
        (ErrorCode::Busy, 21),
        (ErrorCode::ReadError, 20),
    ] {
        let requests = Arc::new(AtomicU64::new(0));
        let address = fake_server({
            let requests = requests.clone();
            move |n| {
                requests.fetch_add(1, Ordering::Relaxed);
                if n == 5 { Act::Refuse(code) } else { Act::Answer }
            }
        });
        let keys: Vec<u64> = (0..20).collect();
        let mut driver = connect(vec![address], 1, Duration::from_secs(5));
        driver.read_back(&mut workload(Mix::Put), &keys).unwrap();
        assert_eq!(requests.load(Ordering::Relaxed), asked, "{code:?}");
    }
}

#[test]
fn keys_are_read_back_also_after_the_signal_that_ended_the_run() {
    let (stop, requests) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU64::new(0)));
    let address = fake_server({
        let requests = requests.clone();
        move |_| {
            requests.fetch_add(1, Ordering::Relaxed);
            Act::Answer
        }
    });
    let mut driver = connect_until(vec![address], 1, Duration::from_secs(5), stop.clone());
    stop.store(true, Ordering::Relaxed);
    let keys: Vec<u64> = (0..20).collect();
    driver.read_back(&mut workload(Mix::Put), &keys).unwrap();
    assert_eq!(requests.load(Ordering::Relaxed), 20);
}

#[test]
fn a_signal_before_the_connections_stand_ends_the_run_and_not_its_report() {
    let address = fake_server(|_| Act::Answer);
    let stop = Arc::new(AtomicBool::new(true));
    let mut driver = connect_until(vec![address], 4, Duration::from_secs(5), stop);
    for pace in [Pace::Closed, open(1.0)] {
        let mut recorder = Recorder::default();
        let until = Until::Elapsed { warmup_ns: 3_600_000_000_000, measure_ns: 1 };
        let summary = driver.run(&mut workload(Mix::Put), &mut recorder, pace, until).unwrap();
        assert_eq!(summary.ended_early, Some(EndedEarly::Interrupted));
        assert_eq!((recorder.successes(), recorder.errors().total()), (0, 0));
    }
}

#[test]
fn an_endpoint_that_lets_nobody_in_is_left_after_the_timeout() {
    // The accept queue is full and nothing accepts connections, so the kernel does not reply any
    // more.
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    socket2::SockRef::from(&silent).listen(0).unwrap();
    let silent_at = silent.local_addr().unwrap();
    let _waiting = TcpStream::connect(silent_at).unwrap();
    assert!(TcpStream::connect_timeout(&silent_at, Duration::from_millis(100)).is_err());
    let breaks = fake_server(|n| if n == 20 { Act::Close } else { Act::Answer });
    let alive = fake_server(|_| Act::Answer);
    let mut driver = connect(vec![breaks, silent_at, alive], 1, Duration::from_millis(500));
    let mut recorder = Recorder::default();
    let until = Until::Written { keys: 40 };
    let summary = driver.run(&mut workload(Mix::Put), &mut recorder, Pace::Closed, until).unwrap();
    assert_eq!((recorder.successes(), summary.reconnects), (40, 2), "{:?}", recorder.errors());
}

#[test]
fn what_the_warm_up_was_late_is_not_reported() {
    const PAUSE: Duration = Duration::from_secs(1);
    let address = fake_server(|n| if n == 0 { Act::Pause(PAUSE) } else { Act::Answer });
    // The second request is half a second late. No request is due during the measurement.
    let until = Until::Elapsed { warmup_ns: 1_600_000_000, measure_ns: 200_000_000 };
    let (_, summary) = drive(address, 1, open(2.0), until);
    assert_eq!((summary.scheduled, summary.max_lag_ns), (0, 0), "{summary:?}");
}

#[test]
fn a_sweep_that_is_interrupted_has_its_knee_among_the_whole_steps() {
    let stop = Arc::new(AtomicBool::new(false));
    let address = fake_server({
        let stop = stop.clone();
        // The first rate has one request.
        move |n| {
            if n == 1 {
                stop.store(true, Ordering::Relaxed);
            }
            Act::Answer
        }
    });
    let mut driver = connect_until(vec![address], 1, Duration::from_secs(5), stop);
    let options = SweepOptions { top: Some(10.0), arrivals: Arrivals::Constant, progress: false };
    let mut workload = workload(Mix::Put);
    let swept = sweep::run(&options, |pace| {
        let mut recorder = Recorder::default();
        let summary = driver.run(&mut workload, &mut recorder, pace, measure(1000))?;
        Ok((recorder, summary))
    });
    let (pace, _, summary) = swept.unwrap();
    assert_eq!((pace, summary.ended_early), (open(1.0), Some(EndedEarly::Interrupted)));
    let sweep = summary.sweep.unwrap();
    assert_eq!(sweep.steps.iter().map(|step| step.rate).collect::<Vec<_>>(), [1.0]);
}
