//! The client side: one thread with one mio loop and hundreds of connections, and up to `pipeline`
//! requests in flight for each client.
//!
//! ```text
//!   closed loop   reply ──▶ record(now - sent) ──▶ next operation on the same connection,
//!                                                  one write per wake-up
//!   open loop     schedule ──▶ any free slot ──▶ reply ──▶ record(now - *intended*),
//!                                                          and separately now - sent
//! ```
//!
//! Invariants:
//! - A slot holds at most one request. The request id is (serial << 16 | slot) and is never reused
//!   on a connection. The serials of connection `i` start at `i << 32`, so ids are unique among all
//!   connections for 4 billion requests on each.
//! - In an open loop a late request keeps its scheduled time. So a stall of the server shows in
//!   every request that was due during the stall (no coordinated omission). If a request is due
//!   before the end but finds no free slot, it is sent after the end or counts as an error.
//! - If a connection breaks, its requests in flight fail. The driver counts this and reconnects to
//!   the next endpoint.
//! - If a node replies that it is not the leader, its connection sends no further requests and
//!   waits for the open replies. Then the driver reconnects to the leader that the node named
//!   ([`crate::follow`]).
//! - With several regions, each client has one connection to each, and sends an operation to the
//!   region of its key. In a closed loop, its connections share its `pipeline`.
//! - A refused or lost operation is an error and is not retried. The exception is a write of a
//!   read-modify-write in a session ([`crate::sessions`]). It is retried on any connection, before
//!   new operations, until it succeeds or its deadline passes.
//!
//! The load generator shares the machine with the server, so it must be cheap. It reads the clock
//! twice per wake-up of a connection instead of once per request, and writes all requests of a
//! wake-up with one call. It sleeps if there is nothing to do, unless [`DriverOptions::spin`] is
//! set. In an open loop it wakes up a little before a request is due.

mod connection;
mod links;
mod run;
mod socket;

use crate::clock::{self, Timer};
use crate::follow::Names;
use crate::schedule::Until;
use crate::stats::{ErrorKind, Recorder};
use crate::status::{clear_progress, progress};
use crate::target::{Decoded, Outcome, Protocol, Transport};
use crate::workload::{Op, Workload};
use beachdb_client::ClientTls;
pub use connection::MAX_SLOTS;
use connection::{Connection, Slot};
use links::connect_somewhere;
use mio::net::TcpStream;
use mio::{Events, Poll, Token};
use run::Run;
pub use run::{EndedEarly, Pace, RunSummary, WriteBacks};
pub(crate) use socket::Socket;
use std::collections::{BTreeSet, VecDeque};
use std::io::{self, Read, Write};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// Size of one read. A larger reply makes the buffer grow.
const READ_BYTES: usize = 256 << 10;
/// How long to wait before reconnecting after a connection broke.
const RECONNECT_NS: u64 = 100_000_000;
/// How long the client waits for a reply after the deadline of the request.
const REPLY_GRACE_NS: u64 = 2_000_000_000;
const SECOND_NS: u64 = 1_000_000_000;
/// The run ends if there is no connection for this long. This is longer than an election.
const OUTAGE_NS: u64 = 15 * SECOND_NS;
const TIMER: Token = Token(usize::MAX - 1);

/// Settings of a [`Driver`].
#[derive(Clone, Debug)]
pub struct DriverOptions {
    /// Addresses of the servers. Connections use them in turn, and move to the leader that a node
    /// names.
    pub endpoints: Vec<SocketAddr>,
    /// Number of clients. Each has its own connection, unless the protocol shares them.
    pub clients: usize,
    /// Most requests in flight for each client. A connection has at most [`MAX_SLOTS`].
    pub pipeline: usize,
    /// The deadline of each request.
    pub timeout: Duration,
    /// Whether to print a line each second to stderr.
    pub progress: bool,
    /// Poll without sleeping. This is exact, but uses a whole core.
    pub spin: bool,
    /// TLS configuration; `None` without TLS.
    pub tls: Option<ClientTls>,
    /// Ends the run early when it becomes true ([`crate::stop`]).
    pub stop: Arc<AtomicBool>,
}

impl DriverOptions {
    /// The TLS configuration for connections with this transport.
    pub(crate) fn tls_for<T: Transport>(&self) -> Option<ClientTls> {
        let tls = self.tls.clone()?;
        Some(match T::ALPN {
            Some(name) => tls.offering(name),
            None => tls,
        })
    }
}

/// The loop and its connections.
pub struct Driver<P: Protocol> {
    protocol: P,
    options: DriverOptions,
    poll: Poll,
    timer: Timer,
    /// The endpoints of each region. Connection `i` belongs to region `i % regions.len()`.
    regions: Vec<Vec<SocketAddr>>,
    connections: Vec<Connection<P>>,
    scratch: Vec<u8>,
    /// Number of operations in progress.
    in_flight: usize,
    /// For each region, the connections that had a free slot when they were added. Each is in the
    /// queue at most once.
    ready: Vec<VecDeque<usize>>,
    /// An operation that was drawn, but whose region could not take it.
    held: Option<Op>,
    /// Writes that failed and can be retried.
    again: VecDeque<Slot>,
    /// No connection's pause ends before this time.
    next_pause_end: u64,
    reconnects: u64,
    names: Names,
    /// The driver has already reported that a follower forwards writes.
    has_noted_forwarding: bool,
    /// The last time at which there was a connection.
    last_standing: u64,
}

impl<P: Protocol> Driver<P> {
    /// Opens all connections and waits until they are established. After a signal to end, it opens
    /// no further ones, and the next run ends immediately.
    pub fn connect(protocol: P, options: DriverOptions) -> Result<Self, String> {
        Self::connect_to_regions(protocol, options, &[])
    }

    /// The same, if the keys of the workload continue in `further` regions with these endpoints.
    pub fn connect_to_regions(
        protocol: P,
        mut options: DriverOptions,
        further: &[Vec<SocketAddr>],
    ) -> Result<Self, String> {
        let regions = [std::slice::from_ref(&options.endpoints), further].concat();
        options.tls = options.tls_for::<P::Transport>();
        let fail = |what: &str, e: io::Error| format!("{what}: {e}");
        let poll = Poll::new().map_err(|e| fail("epoll", e))?;
        let timer = Timer::new().map_err(|e| fail("timerfd", e))?;
        timer.register(poll.registry(), TIMER).map_err(|e| fail("epoll", e))?;
        let count = protocol.connections(options.clients);
        let leader = options.endpoints.iter().position(|at| Some(*at) == protocol.leader());
        let mut connections = Vec::with_capacity(count);
        let mut silent = BTreeSet::new();
        for i in 0..count * regions.len() {
            let (client, endpoints) = (i / regions.len(), &regions[i % regions.len()]);
            // Blocking connects, one after the other. So a full accept queue drops no connection,
            // and an unreachable server causes one clear error.
            let connected =
                connect_somewhere(endpoints, leader.unwrap_or(client), &options, &mut silent);
            if options.stop.load(Ordering::Relaxed) {
                break;
            }
            let (course, stream) =
                connected.map_err(|e| format!("connection {} of {count}: {e}", client + 1))?;
            stream.set_nonblocking(true).map_err(|e| fail("a socket", e))?;
            let tcp = TcpStream::from_std(stream);

            // The clients use the connections in turn.
            let clients = (options.clients - client).div_ceil(count);
            let mut connection = Connection::new(course, clients * options.pipeline, i);
            let attached = connection.attach(tcp, &protocol, options.tls.as_ref(), &poll, i);
            attached.map_err(|e| fail("a socket", e))?;
            connection.connected = true;
            connections.push(connection);
        }
        // A signal may have left the last client without some of its connections.
        connections.truncate(connections.len() / regions.len() * regions.len());
        Ok(Self {
            protocol,
            options,
            poll,
            timer,
            connections,
            scratch: vec![0; READ_BYTES],
            in_flight: 0,
            ready: vec![VecDeque::new(); regions.len()],
            regions,
            held: None,
            again: VecDeque::new(),
            next_pause_end: u64::MAX,
            reconnects: 0,
            names: Names::default(),
            has_noted_forwarding: false,
            last_standing: clock::now(),
        })
    }

    /// Returns the protocol with its state.
    pub fn into_protocol(self) -> P {
        self.protocol
    }

    /// Gets each of these keys once, so that `--check` sees their final values. Keys that cannot be
    /// read are no error here, because the protocol records which keys were read. The signal that
    /// ended the run does not end this, but a second signal ends the process. It gives up if no
    /// read succeeds for a while.
    pub fn read_back(&mut self, workload: &mut Workload, keys: &[u64]) -> Result<(), String> {
        let patience_ns = self.options.timeout.as_nanos() as u64;
        let mut recorder = Recorder::default();
        let until = Until::Written { keys: keys.len() as u64 };
        let mut run = Run::new(workload, &mut recorder, Pace::Closed, until, patience_ns);
        run.read_back = Some(keys);
        let result = self.turn_until_done(&mut run);
        clear_progress();
        result
    }

    /// Runs operations of `workload` until the end and waits for the last replies.
    pub fn run(
        &mut self,
        workload: &mut Workload,
        recorder: &mut Recorder,
        pace: Pace,
        until: Until,
    ) -> Result<RunSummary, String> {
        let patience_ns = self.options.timeout.as_nanos() as u64;
        let mut run = Run::new(workload, recorder, pace, until, patience_ns);
        let reconnects = self.reconnects;
        let result = self.turn_until_done(&mut run);
        clear_progress();
        run.count_unsent();
        run.summary.reconnects = self.reconnects - reconnects;
        for connection in &mut self.connections {
            run.summary.unserved += u64::from(connection.has_broken && !connection.was_served);
            (connection.has_broken, connection.was_served) = (false, false);
        }
        result.map(|()| run.summary)
    }

    fn turn_until_done(&mut self, run: &mut Run<'_>) -> Result<(), String> {
        let mut events = Events::with_capacity(1024);
        let mut next_progress = run.begin + SECOND_NS;
        let mut last_progress = run.begin;
        self.held = None;
        self.reopen_lost(run);
        (0..self.connections.len()).for_each(|i| self.offer(i));
        self.fill_all(run);
        self.pump_schedule(run)?;
        loop {
            let now = clock::now();
            if now >= next_progress {
                self.give_up_on_silence(run, now);
                self.print_progress(run, now, last_progress);
                last_progress = now;
                next_progress += SECOND_NS;
            }
            if let Some(why) = self.reason_to_end(run, now) {
                run.end_early(now, why)?;
            }
            if run.finished(now) {
                run.take_stock(now, self.last_standing == now);
                let waits = self.in_flight > 0 || run.owes();
                if !waits || now > run.end.saturating_add(run.patience_ns) {
                    self.abandon_in_flight(run);
                    return Ok(());
                }
            }
            let spins = self.options.spin || run.is_due_soon(now);
            let wait = match spins {
                true => 0,
                false => self.next_wakeup(run, now).min(next_progress.saturating_sub(now)),
            };
            let wait = self.timer.limit_wait(now, wait);
            let spins_from = spins.then(clock::thread_cpu);
            match self.poll.poll(&mut events, Some(Duration::from_nanos(wait))) {
                Ok(()) => {}
                Err(e) if e.kind() == io::ErrorKind::Interrupted => continue,
                Err(e) => return Err(format!("epoll_wait: {e}")),
            }
            if let Some(from) = spins_from.filter(|_| events.is_empty()) {
                run.idle_ns += clock::thread_cpu() - from;
            }
            for event in &events {
                let Token(i) = event.token();
                if event.token() != TIMER {
                    let ends = event.is_error() || event.is_read_closed();
                    if event.is_readable() || ends {
                        self.on_readable(run, i, ends);
                    }
                    if event.is_writable() {
                        self.on_writable(run, i);
                    }
                }
            }
            self.wake_paused(run);
            self.send_again(run);
            self.pump_schedule(run)?;
        }
    }

    /// The reason to end the run early, if there is one. Also records whether there is a
    /// connection.
    fn reason_to_end(&mut self, run: &Run<'_>, now: u64) -> Option<EndedEarly> {
        if self.connections.iter().any(|c| c.connected) {
            self.last_standing = now;
        }
        if self.options.stop.load(Ordering::Relaxed) && run.read_back.is_none() {
            Some(EndedEarly::Interrupted)
        } else if now.saturating_sub(self.last_standing) > OUTAGE_NS || run.is_stuck(now) {
            Some(EndedEarly::Outage)
        } else if self.protocol.is_full() && run.read_back.is_none() {
            Some(EndedEarly::Full)
        } else {
            None
        }
    }

    /// Nanoseconds until the loop must act even without a reply.
    fn next_wakeup(&self, run: &Run<'_>, now: u64) -> u64 {
        let end = if run.end > now { run.end } else { now + SECOND_NS / 100 };
        self.next_pause_end.min(end).saturating_sub(now)
    }

    fn fill_all(&mut self, run: &mut Run<'_>) {
        if run.pace == Pace::Closed {
            for i in 0..self.connections.len() {
                self.fill(run, i);
                self.flush(run, i);
            }
        }
    }

    /// Closed loop: every free slot of the client of connection `i` gets the next operation. The
    /// caller flushes connection `i`.
    fn fill(&mut self, run: &mut Run<'_>, i: usize) {
        self.send_again(run);
        // Read the clock again: the time since the last replies was spent on recording them, not on
        // the server.
        let now = clock::now();
        let first = i - i % self.regions.len();
        let own = first..first + self.regions.len();
        let connections = &mut self.connections[own.clone()];
        if now >= run.end || !connections.iter().all(|connection| connection.takes_more(now)) {
            return;
        }
        let used: usize = connections.iter().map(|it| it.slots.len() - it.free.len()).sum();
        for _ in used..connections[0].slots.len() {
            let Some(op) = run.next_op() else { break };
            let connection = &mut connections[run.workload.region_of(op.key)];
            connection.send(&mut self.protocol, run.workload, op, now, now);
            self.in_flight += 1;
        }
        own.filter(|other| *other != i).for_each(|other| self.flush(run, other));
    }

    /// Open loop: sends all requests that are due, as far as slots are free.
    fn pump_schedule(&mut self, run: &mut Run<'_>) -> Result<(), String> {
        if run.schedule.is_none() {
            return Ok(());
        }
        let now = clock::now();
        // There are two cases. If a request found no slot before, a reply leads here, and the
        // requests that became due since then waited for the server. Otherwise the timer leads
        // here, and the requests that became due since then waited for this thread, even if some
        // find no slot now because all are sent at once. But if not even the first one finds a
        // slot, all of them waited for the server.
        let was_starved = std::mem::take(&mut run.starved);
        if was_starved {
            run.starved_until = now;
        }
        let mut touched = Vec::new();
        let mut in_time = Vec::new();
        while let Some(schedule) = &mut run.schedule {
            let intended = run.begin + schedule.next();
            if intended >= run.end {
                break;
            }
            if intended > now {
                // Set the timer only once for each request: this can take tens of microseconds on a
                // virtual machine.
                if run.timer_for != intended && !self.options.spin {
                    let armed = self.timer.arm(run.sleep_before(intended, now));
                    armed.map_err(|e| format!("timerfd_settime: {e}"))?;
                }
                break;
            }
            run.awake_from = u64::MAX;
            if intended >= run.recorder.window_start() {
                run.summary.max_lag_ns = run.summary.max_lag_ns.max(now - intended);
            }
            let op = self.held.take().unwrap_or_else(|| run.workload.next_op());
            let Some(i) = self.free_connection(run.workload.region_of(op.key), now) else {
                self.held = Some(op);
                run.starved = true;
                break;
            };
            if !was_starved {
                run.overslept_until = now;
            }
            schedule.advance();
            if intended > run.starved_until {
                in_time.push((i, intended));
            } else if intended <= run.overslept_until {
                // It found no slot when this thread woke up. Only the delay until then is caused by
                // this thread.
                run.recorder.pacing_error(intended, run.overslept_until - intended);
            }
            self.connections[i].send(&mut self.protocol, run.workload, op, intended, now);
            if touched.last() != Some(&i) {
                touched.push(i);
            }
            self.in_flight += 1;
            run.count_sent(intended, now);
        }
        let mut in_time = in_time.into_iter().peekable();
        for i in touched {
            let leaves = clock::now();
            while let Some((_, intended)) = in_time.next_if(|(on, _)| *on == i) {
                run.recorder.pacing_error(intended, leaves - intended);
            }
            self.flush(run, i);
        }
        Ok(())
    }

    /// Marks connection `i` as ready for requests.
    fn offer(&mut self, i: usize) {
        if !std::mem::replace(&mut self.connections[i].is_ready, true) {
            self.ready[i % self.regions.len()].push_back(i);
        }
    }

    /// A connection to `region` for one request: the one with a free slot that became ready first.
    fn free_connection(&mut self, region: usize, now: u64) -> Option<usize> {
        while let Some(i) = self.ready[region].pop_front() {
            let connection = &mut self.connections[i];
            let takes_more = connection.takes_more(now);
            connection.is_ready = takes_more && connection.free.len() > 1;
            if connection.is_ready {
                self.ready[region].push_back(i);
            }
            if takes_more && !connection.free.is_empty() {
                return Some(i);
            }
        }
        None
    }

    /// Sends the writes that wait for a retry. They come before new operations.
    fn send_again(&mut self, run: &mut Run<'_>) {
        while let Some(slot) = self.again.front() {
            let now = clock::now();
            let region = run.workload.region_of(slot.op.key);
            let Some(i) = self.free_connection(region, now) else { return };
            let slot = self.again.pop_front().expect("it is not empty");
            self.connections[i].send_again(&mut self.protocol, &slot, now);
            self.flush(run, i);
        }
    }

    /// Handles a failed attempt of this operation.
    fn try_failed(
        &mut self,
        run: &mut Run<'_>,
        slot: Slot,
        kind: ErrorKind,
        detail: impl FnOnce() -> String,
    ) {
        let passes = !matches!(kind, ErrorKind::Refused | ErrorKind::Proto);
        let in_time = clock::now() - slot.begun < run.patience_ns;
        if passes && in_time && self.protocol.repeats(slot.id) {
            run.summary.write_backs.sent_again += 1;
            self.again.push_back(slot);
        } else {
            self.give_up(run, &slot, kind, detail);
        }
    }

    /// Records this operation as failed.
    fn give_up(
        &mut self,
        run: &mut Run<'_>,
        slot: &Slot,
        kind: ErrorKind,
        detail: impl FnOnce() -> String,
    ) {
        self.protocol.forget(slot.id);
        self.in_flight -= 1;
        run.failed(slot, kind, detail);
    }

    fn on_readable(&mut self, run: &mut Run<'_>, i: usize, ends: bool) {
        loop {
            let connection = &mut self.connections[i];
            let Some(stream) = connection.stream.as_mut() else { return };
            let have = connection.tail.len();
            if have * 2 > self.scratch.len() {
                self.scratch.resize(have * 4, 0);
            }
            self.scratch[..have].copy_from_slice(&connection.tail);
            let room = self.scratch.len() - have;
            let got = match stream.read(&mut self.scratch[have..]) {
                Ok(0) => return self.broken(run, i, "the server closed the connection"),
                Ok(n) => n,
                // The TLS handshake may have finished, so that waiting requests can be sent.
                Err(e) if e.kind() == io::ErrorKind::WouldBlock => return self.flush(run, i),
                Err(e) if e.kind() == io::ErrorKind::Interrupted => continue,
                Err(e) => return self.broken(run, i, &e.to_string()),
            };
            let more = stream.may_have_more(got, room);
            connection.tail.clear();
            let now = clock::now();
            if let Err(reason) = self.take_replies(run, i, have + got, now) {
                run.recorder.error(ErrorKind::Proto, now, || reason.clone());
                return self.broken(run, i, &reason);
            }
            if run.pace == Pace::Closed {
                self.fill(run, i);
            }
            self.flush(run, i); // in an open loop, the writes of read-modify-writes
            // Otherwise the next bytes cause a new event. If the connection was closed after these
            // bytes, there is no further event.
            if !more && !ends {
                return;
            }
        }
    }

    /// Records the replies in the first `len` bytes of the scratch buffer; keeps an incomplete one.
    fn take_replies(
        &mut self,
        run: &mut Run<'_>,
        i: usize,
        len: usize,
        now: u64,
    ) -> Result<(), String> {
        let mut at = 0;
        loop {
            let connection = &mut self.connections[i];
            let decoded =
                self.protocol.decode(&self.scratch[at..len], &mut connection.transport)?;
            let (consumed, id, outcome) = match decoded {
                Decoded::Incomplete => break,
                Decoded::Other { consumed } => {
                    at += consumed;
                    continue;
                }
                Decoded::Leave { leader } => {
                    connection.leaving.get_or_insert((leader, 0));
                    continue;
                }
                Decoded::Goodbye { reason } => {
                    self.broken(run, i, &reason);
                    return Ok(());
                }
                Decoded::Reply { consumed, id, outcome } => (consumed, id, outcome),
            };
            at += consumed;
            let slot = connection.release(id)?;
            match outcome {
                Outcome::Done { .. } if slot.write_follows => {
                    let id = connection.write_back(&mut self.protocol, run.workload, &slot, now);
                    run.summary.write_backs.count(self.protocol.repeats(id));
                }
                Outcome::Done { found } => {
                    connection.course.served();
                    connection.was_served = true;
                    self.in_flight -= 1;
                    run.done(&slot, now, found);
                }
                Outcome::Error { kind, retry_after_ms, leader, message } => {
                    connection.refused(kind, retry_after_ms, leader, now);
                    self.try_failed(run, slot, kind, || message);
                }
            }
        }
        self.offer(i);
        let connection = &mut self.connections[i];
        connection.tail.extend_from_slice(&self.scratch[at..len]);
        if connection.paused_until > now {
            self.next_pause_end = self.next_pause_end.min(connection.paused_until);
        }
        self.leave(i, now);
        Ok(())
    }

    fn on_writable(&mut self, run: &mut Run<'_>, i: usize) {
        let connection = &mut self.connections[i];
        let Some(stream) = connection.stream.as_mut() else { return };
        if !connection.connected {
            if let Ok(Some(e)) | Err(e) = stream.tcp().take_error() {
                return self.broken(run, i, &e.to_string());
            }
            if stream.tcp().peer_addr().is_err() {
                return; // still connecting
            }
            connection.connected = true;
            self.offer(i);
            if run.pace == Pace::Closed {
                self.fill(run, i);
            }
        }
        self.flush(run, i);
    }

    fn flush(&mut self, run: &mut Run<'_>, i: usize) {
        let connection = &mut self.connections[i];
        let Some(stream) = connection.stream.as_mut() else { return };
        let out = connection.transport.output();
        while connection.written < out.len() {
            match stream.write(&out[connection.written..]) {
                Ok(n) => connection.written += n,
                Err(e) if e.kind() == io::ErrorKind::WouldBlock => {
                    // If there are always more bytes to send, those already sent must be removed.
                    if connection.written > out.len() / 2 {
                        out.drain(..connection.written);
                        connection.written = 0;
                    }
                    return;
                }
                Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
                Err(e) => return self.broken(run, i, &e.to_string()),
            }
        }
        let flushed = stream.flush();
        out.clear();
        connection.written = 0;
        match flushed {
            Err(e) if e.kind() != io::ErrorKind::WouldBlock => self.broken(run, i, &e.to_string()),
            _ => {}
        }
    }

    fn print_progress(&self, run: &mut Run<'_>, now: u64, last: u64) {
        let line = run.recorder.take_progress(now - last);
        if !self.options.progress {
            return;
        }
        let at = (now - run.begin) / SECOND_NS;
        match run.until {
            Until::Written { keys } => {
                let phase = if run.read_back.is_some() { "reading back" } else { "preload" };
                let done = run.written * 100 / keys.max(1);
                let written = run.written;
                progress(format_args!("{phase} {done:>3} %  {written} of {keys} keys  {line}"));
            }
            Until::Elapsed { warmup_ns, .. } => {
                let phase = if now < run.begin + warmup_ns + SECOND_NS / 2 { "warmup" } else { "" };
                progress(format_args!("{at:>4} s {line}  {phase}"));
            }
        }
    }
}
