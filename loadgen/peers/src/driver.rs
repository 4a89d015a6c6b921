//! The driver for etcd: `clients × pipeline` tasks on one thread, each with one request in flight,
//! over `conns` connections.
//!
//! ```text
//!   task ──▶ its turn ──▶ next operation ──▶ call over its connection ──▶ record ──▶ repeat
//!   link ──▶ connect ──▶ pass the connection to its tasks ──▶ wait until it breaks ──▶ reconnect
//! ```
//!
//! Invariants:
//! - In a closed loop a task always has its turn. In an open loop it waits for the schedule of
//!   `beach_loadgen::schedule`: the task that has waited longest takes the next request. If all
//!   tasks are busy, the request keeps its scheduled time, and its latency includes the delay.
//! - One thread does everything, as in `beach_loadgen::driver`. Its processor time is `client_cpu`.
//! - Connections go to the leader, unless `spread` is set. A follower forwards puts and asks the
//!   leader before it reads. This extra hop would make comparisons unfair. The leader is looked up
//!   when a connection is opened. If the leader changes later, requests are forwarded and do not
//!   fail.
//! - If a connection breaks, its requests in flight fail, and it is opened again. A refused
//!   operation is not retried.

use crate::calls;
use crate::rpc::{self, Failure};
use crate::socket::Socket;
use beach_loadgen::clock::{self, Timer};
use beach_loadgen::driver::{EndedEarly, Pace, RunSummary, Until};
use beach_loadgen::outputs::say;
use beach_loadgen::schedule::Schedule;
use beach_loadgen::stats::Recorder;
use beach_loadgen::workload::{Op, OpKind, Workload};
use beachdb_client::ClientTls;
use beachdb_etcd::messages::{Empty, StatusResponse};
use bytes::Bytes;
use h2::client::SendRequest;
use http::Request;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::io::unix::AsyncFd;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::Mutex;
use tokio::task::{JoinSet, LocalSet, spawn_local};
use tokio::time::{sleep, timeout};

/// How long to wait before reconnecting after a connection broke.
const RECONNECT: Duration = Duration::from_millis(100);
/// How long a task waits after a refusal, and between checks of a connection that is down.
const PAUSE: Duration = Duration::from_millis(20);
const SECOND_NS: u64 = 1_000_000_000;
/// The run ends if there is no connection for this long.
const OUTAGE_NS: u64 = 15 * SECOND_NS;

/// Settings of a [`Driver`].
#[derive(Clone, Debug)]
pub struct DriverOptions {
    /// The members of the cluster.
    pub endpoints: Vec<SocketAddr>,
    /// Number of clients.
    pub clients: usize,
    /// Number of requests that each client keeps in flight.
    pub pipeline: usize,
    /// Number of connections that the clients share.
    pub conns: usize,
    /// Connections use all endpoints in turn, not only the leader.
    pub spread: bool,
    /// Timeout of each request.
    pub timeout: Duration,
    /// TLS configuration; `None` without TLS.
    pub tls: Option<ClientTls>,
    /// Whether to print a line each second to stderr.
    pub progress: bool,
    /// Ends the run early when it becomes true ([`beach_loadgen::stop`]).
    pub interrupt: Arc<AtomicBool>,
}

/// A connection, from the view of its tasks.
struct Link {
    /// Its index in the list. It determines the endpoint if connections are spread.
    number: usize,
    server: RefCell<Option<Rc<Server>>>,
}

/// An open connection, and the heads of the requests to it.
struct Server {
    connection: SendRequest<Bytes>,
    put: Request<()>,
    range: Request<()>,
    txn: Request<()>,
}

/// The state that all tasks of one run share.
struct Run {
    workload: Workload,
    recorder: Recorder,
    until: Until,
    begin: u64,
    end: u64,
    /// Preload: the next key, the keys to retry, and the number of written keys.
    next_key: u64,
    again: Vec<u64>,
    written: u64,
    /// Processor time of this thread when the run began; `None` after the share was computed.
    cpu_before: Option<u64>,
    summary: RunSummary,
}

/// The schedule of an open loop. The task that holds it waits for the next request.
struct Turns {
    schedule: Schedule,
    timer: AsyncFd<Timer>,
    begin: u64,
    end: u64,
    /// How long after the end to send requests that were due before it.
    patience_ns: u64,
    /// The beginning of the window. Earlier requests do not count.
    from: u64,
    summary: RunSummary,
}

struct Shared {
    options: DriverOptions,
    links: Vec<Link>,
    reconnects: Cell<u64>,
    /// There is only one thread, and no borrow is held across an await.
    run: RefCell<Option<Run>>,
    /// The schedule of an open loop. The mutex is fair: tasks get it in the order of their
    /// requests.
    turns: Mutex<Option<Turns>>,
    /// When the run was ended early; `u64::MAX` if it was not. Requests that were due before are
    /// still sent, until the run is given up.
    ended_at: Cell<u64>,
    /// The run is given up.
    stop: Cell<bool>,
    /// Requests that were due before this time were delayed because this program woke up late.
    overslept_until: Cell<u64>,
}

/// The loop and its connections.
pub struct Driver {
    runtime: Runtime,
    local: LocalSet,
    shared: Rc<Shared>,
}

impl Driver {
    /// Opens all connections and waits until they are established.
    pub fn connect(mut options: DriverOptions) -> Result<Self, String> {
        options.tls = options.tls.map(|tls| tls.offering("h2"));
        let runtime = Builder::new_current_thread()
            .enable_all()
            .build()
            .map_err(|e| format!("the event loop: {e}"))?;
        let local = LocalSet::new();
        let links = (0..options.conns.max(1))
            .map(|number| Link { number, server: RefCell::new(None) })
            .collect();
        let shared = Rc::new(Shared {
            options,
            links,
            reconnects: Cell::new(0),
            run: RefCell::new(None),
            turns: Mutex::new(None),
            ended_at: Cell::new(u64::MAX),
            stop: Cell::new(false),
            overslept_until: Cell::new(0),
        });
        local.block_on(&runtime, shared.clone().connect_all())?;
        Ok(Self { runtime, local, shared })
    }

    /// Runs operations of `workload` until the end and waits for the last replies. Returns the
    /// workload.
    pub fn run(
        &self,
        workload: Workload,
        mut recorder: Recorder,
        pace: Pace,
        until: Until,
    ) -> Result<(Workload, Recorder, RunSummary), String> {
        let begin = clock::now();
        let window = until.window(begin);
        let end = window.end;
        recorder.set_window(window);
        if let Pace::Open { rate, arrivals } = pace {
            let turns = Turns {
                schedule: Schedule::new(rate, arrivals, workload.seed()),
                timer: self.timer().map_err(|e| format!("timerfd: {e}"))?,
                begin,
                end,
                patience_ns: self.shared.options.timeout.as_nanos() as u64,
                from: recorder.window_start(),
                summary: RunSummary::default(),
            };
            *self.shared.turns.blocking_lock() = Some(turns);
        }
        let next_key = 0;
        let again = Vec::new();
        let written = 0;
        let cpu_before = Some(clock::thread_cpu());
        let summary = RunSummary::default();
        let run = Run {
            workload,
            recorder,
            until,
            begin,
            end,
            next_key,
            again,
            written,
            cpu_before,
            summary,
        };
        self.shared.run.replace(Some(run));
        self.shared.reconnects.set(0);
        let result = self.local.block_on(&self.runtime, self.shared.clone().drive());
        let mut run = self.shared.run.take().expect("it was put there above");
        run.take_client_cpu(clock::now());
        let turns = self.shared.turns.blocking_lock().take();
        result?;
        let measured_to = run.recorder.window_start() + run.recorder.window_ns();
        let sent = turns.map(|turns| turns.finish(measured_to, &mut run.recorder));
        let sent = sent.unwrap_or_default();
        let summary = RunSummary {
            scheduled: sent.scheduled,
            sent: sent.sent,
            max_lag_ns: sent.max_lag_ns,
            reconnects: self.shared.reconnects.get(),
            disconnected: self.shared.links.iter().all(|link| link.server.borrow().is_none()),
            ..run.summary
        };
        Ok((run.workload, run.recorder, summary))
    }

    #[expect(
        deprecated,
        reason = "its successor is unsafe; a timer has one descriptor as long as it lives"
    )]
    fn timer(&self) -> io::Result<AsyncFd<Timer>> {
        let _reactor = self.runtime.enter();
        AsyncFd::new(Timer::new()?)
    }
}

impl Turns {
    /// Waits until the next request is due and returns its scheduled time. `None` if there is none
    /// before the end, or if the run is given up.
    async fn next(&mut self, shared: &Shared) -> Option<u64> {
        let intended = self.begin + self.schedule.next();
        let mut slept = false;
        let (now, end) = loop {
            let now = clock::now();
            let end = self.end.min(shared.ended_at.get());
            let given_up = shared.stop.get() || now >= end.saturating_add(self.patience_ns);
            if intended >= end || given_up {
                return None;
            }
            if intended <= now {
                self.summary.max_lag_ns = self.summary.max_lag_ns.max(now - intended);
                if slept {
                    shared.overslept_until.set(now);
                }
                break (now, end);
            }
            // Wait only a short time, because the run may be interrupted.
            let wait = Duration::from_nanos(intended - now).min(PAUSE);
            self.timer
                .get_ref()
                .arm(wait.as_nanos() as u64)
                .expect("a time within the run can be waited for");
            self.timer.readable().await.expect("the event loop runs").clear_ready();
            slept = true;
        };
        let measured = intended >= self.from;
        self.summary.scheduled += u64::from(measured);
        self.summary.sent += u64::from(measured && now < end);
        self.schedule.advance();
        Some(intended)
    }

    /// Counts the scheduled requests that were not sent before the end of the run, which may be
    /// early.
    fn finish(mut self, end: u64, recorder: &mut Recorder) -> RunSummary {
        while self.begin + self.schedule.next() < end {
            let intended = self.begin + self.schedule.next();
            if intended >= self.from {
                self.summary.scheduled += 1;
                recorder.never_sent(intended);
            }
            self.schedule.advance();
        }
        self.summary
    }
}

impl Shared {
    async fn connect_all(self: Rc<Self>) -> Result<(), String> {
        let leader = if self.options.spread { None } else { Some(self.find_leader().await?) };
        for link in 0..self.links.len() {
            let n = self.options.endpoints.len();
            let at = self.links[link].number;
            let mut causes = Vec::new();
            for k in 0..n {
                let endpoint = leader.unwrap_or(self.options.endpoints[(at + k) % n]);
                match self.open(endpoint).await {
                    Ok(opened) => {
                        let ended = self.publish(link, endpoint, opened);
                        spawn_local(self.clone().keep_open(link, ended));
                        break;
                    }
                    Err(e) => causes.push(e),
                }
            }
            if self.links[link].server.borrow().is_none() {
                return Err(format!("{}; check that etcd is running", causes.join("; ")));
            }
        }
        Ok(())
    }

    async fn open(&self, endpoint: SocketAddr) -> Result<Opened, String> {
        let opening = async {
            let socket = Socket::connect(endpoint, self.options.tls.as_ref()).await;
            let socket = socket.map_err(|e| e.to_string())?;
            rpc::connection_settings().handshake(socket).await.map_err(|e| e.to_string())
        };
        let opened = timeout(self.options.timeout, opening).await;
        opened
            .unwrap_or_else(|_| Err("no reply within the timeout".into()))
            .map_err(|e| format!("connecting to {endpoint}: {e}"))
    }

    /// Passes an open connection to the tasks. The returned future ends with the connection.
    fn publish(&self, link: usize, endpoint: SocketAddr, opened: Opened) -> Connection {
        let (connection, io) = opened;
        let [put, range, txn] =
            [calls::PUT, calls::RANGE, calls::TXN].map(|method| self.head(endpoint, method));
        self.links[link].server.replace(Some(Rc::new(Server { connection, put, range, txn })));
        io
    }

    fn head(&self, endpoint: SocketAddr, method: &str) -> Request<()> {
        rpc::head(endpoint, self.options.tls.is_some(), method)
    }

    /// Drives connection `link`. If it breaks, opens it again to the leader, or else to the next
    /// endpoint.
    async fn keep_open(self: Rc<Self>, link: usize, mut io: Connection) {
        let mut at = self.links[link].number;
        loop {
            // The failures of the requests in flight contain the cause.
            drop(io.await);
            self.links[link].server.replace(None);
            io = loop {
                sleep(RECONNECT).await;
                self.reconnects.set(self.reconnects.get() + 1);
                at += 1;
                let next = self.options.endpoints[at % self.options.endpoints.len()];
                let leader = if self.options.spread { None } else { self.find_leader().await.ok() };
                let endpoint = leader.unwrap_or(next);
                if let Ok(opened) = self.open(endpoint).await {
                    break self.publish(link, endpoint, opened);
                }
            };
        }
    }

    /// The endpoint that reports itself as the leader.
    async fn find_leader(&self) -> Result<SocketAddr, String> {
        let mut seen = Vec::new();
        for endpoint in &self.options.endpoints {
            match self.status(*endpoint).await {
                Ok(status) if status.leader == 0 => seen.push(format!("{endpoint} has no leader")),
                Ok(StatusResponse { header: Some(header), leader, .. })
                    if header.member_id == leader =>
                {
                    return Ok(*endpoint);
                }
                Ok(status) => seen.push(format!("{endpoint} follows member {:x}", status.leader)),
                Err(e) => seen.push(e),
            }
        }
        Err(format!(
            "none of the endpoints is the leader (add all members to --endpoints, or use --spread): {}",
            seen.join("; ")
        ))
    }

    /// Queries one member over a new connection.
    async fn status(&self, endpoint: SocketAddr) -> Result<StatusResponse, String> {
        let (connection, io) = self.open(endpoint).await?;
        let io = spawn_local(io);
        let head = self.head(endpoint, calls::STATUS);
        let asked = rpc::call(connection, head, rpc::framed(&Empty {}));
        let answer = timeout(self.options.timeout, asked).await.unwrap_or(Err(Failure::Timeout));
        io.abort();
        answer
            .map_err(|failure| failure.classify(OpKind::Get).1)
            .and_then(rpc::unframed)
            .map_err(|e| format!("requesting the status of {endpoint}: {e}"))
    }

    /// Starts the clients, and checks their progress once a second.
    async fn drive(self: Rc<Self>) -> Result<(), String> {
        self.ended_at.set(u64::MAX);
        self.stop.set(false);
        let mut clients = JoinSet::new();
        for i in 0..self.options.clients * self.options.pipeline {
            let link = (i / self.options.pipeline) % self.links.len();
            clients.spawn_local(self.clone().client(link));
        }
        let second = Duration::from_nanos(SECOND_NS);
        let mut last = clock::now();
        let mut next = last + SECOND_NS;
        let mut last_standing = last;
        let mut lost = None;
        loop {
            let now = clock::now();
            if self.links.iter().any(|link| link.server.borrow().is_some()) {
                last_standing = now;
            }
            let why = match self.options.interrupt.load(Ordering::Relaxed) {
                true => Some(EndedEarly::Interrupted),
                false => (now - last_standing > OUTAGE_NS).then_some(EndedEarly::Outage),
            };
            if let Some(why) = why.filter(|_| self.ended_at.get() == u64::MAX) {
                self.ended_at.set(now);
                lost = self.with_run(|run| run.end_early(now, why)).err();
            }
            if lost.is_some() || now >= self.ended_at.get().saturating_add(SECOND_NS) {
                self.stop.set(true);
            }
            if now >= next {
                self.print_progress(now, last);
                last = now;
                next += SECOND_NS;
            }
            let wait = Duration::from_nanos(next.saturating_sub(now)).min(second);
            match timeout(wait, clients.join_next()).await {
                Ok(None) => return lost.map_or(Ok(()), Err),
                Ok(Some(Err(e))) => return Err(format!("a client task ended unexpectedly: {e}")),
                Ok(Some(Ok(()))) | Err(_) => {}
            }
        }
    }

    /// One request after the other until the run ends.
    async fn client(self: Rc<Self>, link: usize) {
        loop {
            let server = self.links[link].server.borrow().clone();
            let Some(server) = server else {
                if self.stop.get() || self.with_run(|run| run.is_over(clock::now())) {
                    return;
                }
                sleep(PAUSE).await;
                continue;
            };
            let free_since = clock::now();
            let Some((start, is_scheduled)) = self.turn().await else { return };
            let server = self.links[link].server.borrow().clone().unwrap_or(server);
            let sent = clock::now();
            let next = self.with_run(|run| run.next(sent, is_scheduled));
            let Some((op, body)) = next.filter(|_| !self.stop.get()) else { return };
            // Until this time only this program delayed the request.
            let own = if free_since <= start { clock::now() } else { self.overslept_until.get() };
            if let Some(late_ns) = own.checked_sub(start).filter(|_| is_scheduled) {
                self.with_run(|run| run.recorder.pacing_error(start, late_ns));
            }
            let mut answer = self.ask(&server, op.kind, body).await;
            if op.kind == OpKind::ReadModifyWrite && answer.is_ok() {
                let body = self.with_run(|run| {
                    run.summary.write_backs.count(false);
                    run.put(op)
                });
                answer = self.ask(&server, OpKind::Put, body).await;
            }
            let end = clock::now();
            let refused = answer.is_err();
            self.with_run(|run| {
                if answer.is_ok() && is_scheduled {
                    run.recorder.service_time(op.kind, start, end - sent);
                }
                run.outcome(op, start, end, answer);
            });
            if refused {
                sleep(PAUSE).await;
            }
        }
    }

    /// The send time of the next request, and whether it comes from a schedule. `None` if the
    /// schedule has ended.
    async fn turn(&self) -> Option<(u64, bool)> {
        match &mut *self.turns.lock().await {
            Some(turns) => turns.next(self).await.map(|intended| (intended, true)),
            None => Some((clock::now(), false)),
        }
    }

    /// Makes one call, and returns the number of key-value pairs that it read.
    async fn ask(&self, server: &Server, kind: OpKind, body: Bytes) -> Result<usize, Failure> {
        let head = match kind {
            OpKind::Put => &server.put,
            OpKind::Get | OpKind::Scan | OpKind::ReadModifyWrite => &server.range,
            OpKind::Batch | OpKind::Update => &server.txn,
        };
        let call = rpc::call(server.connection.clone(), head.clone(), body);
        let answer = timeout(self.options.timeout, call).await.unwrap_or(Err(Failure::Timeout))?;
        calls::pairs_in_response(kind, answer).map_err(Failure::Proto)
    }

    fn with_run<T>(&self, f: impl FnOnce(&mut Run) -> T) -> T {
        f(self.run.borrow_mut().as_mut().expect("clients live only during a run"))
    }

    fn print_progress(&self, now: u64, last: u64) {
        self.with_run(|run| {
            let line = run.recorder.take_progress(now - last);
            if !self.options.progress {
                return;
            }
            match run.until {
                Until::Written { keys } => {
                    let done = run.written * 100 / keys.max(1);
                    let written = run.written;
                    say(format_args!("preload {done:>3} %  {written} of {keys} keys  {line}"));
                }
                Until::Elapsed { warmup_ns, .. } => {
                    let warm = now < run.begin + warmup_ns + SECOND_NS / 2;
                    let phase = if warm { "warmup" } else { "" };
                    let at = (now - run.begin) / SECOND_NS;
                    say(format_args!("{at:>4} s {line}  {phase}"));
                }
            }
        });
    }
}

type Connection = h2::client::Connection<Socket, Bytes>;
type Opened = (SendRequest<Bytes>, Connection);

impl Run {
    fn is_over(&self, now: u64) -> bool {
        match self.until {
            Until::Written { keys } => self.written >= keys,
            Until::Elapsed { .. } => now >= self.end,
        }
    }

    /// Ends the run now. An incomplete preload is an error.
    fn end_early(&mut self, now: u64, why: EndedEarly) -> Result<(), String> {
        match self.until {
            _ if self.is_over(now) => Ok(()),
            Until::Written { keys } => Err(format!(
                "the preload ended early ({}) after {} of {keys} keys; first error: {}",
                why.text(),
                self.written,
                self.recorder.first_error().unwrap_or("none")
            )),
            Until::Elapsed { .. } => {
                self.end = now;
                self.recorder.end_window(now);
                self.summary.ended_early = Some(why);
                Ok(())
            }
        }
    }

    /// The next operation and its request; `None` if the run is over. Requests that were due before
    /// the end are still sent after it.
    fn next(&mut self, now: u64, is_scheduled: bool) -> Option<(Op, Bytes)> {
        let op = match self.until {
            Until::Elapsed { .. } if now >= self.end && !is_scheduled => return None,
            Until::Elapsed { .. } => self.workload.next_op(),
            Until::Written { keys } => {
                let key = match self.again.pop() {
                    Some(key) => key,
                    None if self.next_key < keys => {
                        self.next_key += 1;
                        self.next_key - 1
                    }
                    // If a request in flight fails, its client retries it.
                    None => return None,
                };
                Op { kind: OpKind::Put, key, missing: false }
            }
        };
        let body = match op.kind {
            OpKind::Put => self.put(op),
            OpKind::Get | OpKind::ReadModifyWrite => calls::get(self.workload.key(&op)),
            OpKind::Scan => {
                let length = self.workload.scan_length();
                calls::scan(self.workload.key(&op), length)
            }
            OpKind::Update => unreachable!("`check_usage` refuses such workloads"),
            OpKind::Batch => {
                // If a batch contains a key twice, the last value counts, as with other servers.
                let mut puts = BTreeMap::new();
                self.workload.batch(&op, |key, value| {
                    puts.insert(key.to_vec(), value.to_vec());
                });
                calls::batch(puts)
            }
        };
        Some((op, body))
    }

    fn put(&mut self, op: Op) -> Bytes {
        let (key, value) = self.workload.key_value(&op);
        calls::put(key, value)
    }

    /// Computes the share of the processor once, at the end of the run. After the wait for the last
    /// replies it would be too small.
    fn take_client_cpu(&mut self, now: u64) {
        if let Some(before) = self.cpu_before.take() {
            let busy = clock::thread_cpu().saturating_sub(before);
            self.summary.client_cpu = busy as f64 / now.saturating_sub(self.begin).max(1) as f64;
        }
    }

    fn outcome(&mut self, op: Op, start: u64, end: u64, answer: Result<usize, Failure>) {
        if self.is_over(end) {
            self.take_client_cpu(end);
        }
        self.workload.answered(&op);
        match answer {
            Ok(pairs) => {
                self.written += 1;
                let reads = matches!(op.kind, OpKind::Get | OpKind::Scan);
                let found = !reads || pairs > 0;
                self.recorder.success(op.kind, start, end, found);
            }
            Err(failure) => {
                let (kind, message) = failure.classify(op.kind);
                self.recorder.error(kind, start, || message);
                if matches!(self.until, Until::Written { .. }) {
                    self.again.push(op.key);
                }
            }
        }
    }
}
