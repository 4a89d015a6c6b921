//! [`ArchiverClient`]: runs the real archiver on a machine of its own, which crashes, and whose
//! disk fails. The world restores the archive at the end of the run.

use super::history::History;
use crate::hooks::{ClientPort, Clients, Setup, broken};
use beachdb_archive::archiver::{Archiver, Event, Link, Members, Options, REPORT_NS};
use beachdb_archive::folder::Folder;
use beachdb_base::archive::Report;
use beachdb_base::{LogIndex, Nanos, SequenceNumber};
use beachdb_env::sim::{CrashKind, SimClock, SimDisk, SimRandom};
use beachdb_env::{Clock, Random};
use beachdb_node::Origin;
use beachdb_proto::{Request, Response};
use bytes::Bytes;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::path::Path;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

/// The directory of the archive.
pub const DIR: &str = "/archive";
/// The mark of a gap that the archiver has reported.
pub const GAP: &str = "archive: gap, and a new base";
/// The mark of a removal of old chains.
pub const REMOVED: &str = "archive: old chains removed";
/// The mark of a power loss of the archiver.
pub const CRASHED: &str = "archive: archiver lost its power";

/// One run in so many has an archiver.
const ONE_IN: u64 = 3;
const MS: u64 = 1_000_000;
/// Runs are short, so pieces are more frequent than in `beachctl`.
const STEP_NS: u64 = 200 * MS;
const DEADLINE_MS: u32 = 2_000;

/// Whether a run has an archiver.
#[must_use]
pub fn is_archived(setup: &Setup) -> bool {
    setup.begin.is_given() && setup.seed.is_multiple_of(ONE_IN)
}

/// What the archiver's machine keeps across its crashes, and what it has claimed.
pub struct ArchiveSite {
    /// Its disk.
    pub disk: SimDisk,
    /// Its last report.
    pub report: Cell<Report>,
    /// The last entry that it has reported as both stored and archived.
    pub promised: Cell<LogIndex>,
    /// The number of gaps that it has reported.
    pub gaps: Cell<usize>,
}

impl ArchiveSite {
    /// An empty disk.
    #[must_use]
    pub fn new(setup: &Setup) -> Self {
        let (report, promised, gaps) = Default::default();
        Self { disk: SimDisk::new(setup.seed), report, promised, gaps }
    }
}

/// The request of one task, which has at most one.
#[derive(Default)]
struct Call {
    to_send: Option<(usize, Vec<u8>)>,
    /// Its connection, and the time at which it gives up.
    sent: Option<(u64, Nanos)>,
    reply: Option<Result<Bytes, String>>,
    /// The task sleeps until this time.
    wake_at: Option<Nanos>,
}

/// What a task has of the world. The address of a node is the number of its slot.
#[derive(Clone)]
struct SimLink {
    call: Rc<RefCell<Call>>,
    clock: SimClock,
}

impl Link for SimLink {
    async fn get(&mut self, address: &str, key: Vec<u8>) -> Result<Bytes, String> {
        self.call.borrow_mut().to_send = Some((address.parse().expect("a slot"), key));
        poll_fn(|_| self.call.borrow_mut().reply.take().map_or(Poll::Pending, Poll::Ready)).await
    }
}

impl SimLink {
    async fn sleep(&self, ns: u64) {
        let until = self.clock.now().plus(ns);
        self.call.borrow_mut().wake_at = Some(until);
        poll_fn(|_| if self.clock.now() >= until { Poll::Ready(()) } else { Poll::Pending }).await;
        self.call.borrow_mut().wake_at = None;
    }
}

struct Task {
    future: Pin<Box<dyn Future<Output = ()>>>,
    call: Rc<RefCell<Call>>,
    /// By slot.
    connections: BTreeMap<usize, u64>,
}

/// What the tasks of one process share.
struct Process {
    site: Rc<ArchiveSite>,
    history: Rc<RefCell<History>>,
    members: Arc<Members>,
    archiver: RefCell<Option<Rc<Archiver>>>,
    keep_ms: Option<u64>,
    writer: u64,
}

impl Process {
    fn archiver(&self) -> Option<Rc<Archiver>> {
        self.archiver.borrow().clone()
    }

    async fn report(&self, mut link: SimLink, slot: usize) {
        loop {
            let report = self.archiver().map(|it| it.report()).unwrap_or_default();
            self.site.report.set(report);
            self.site.promised.update(|it| it.max(report.stored.min(report.archived)));
            drop(self.members.report(&mut link, &slot.to_string(), report).await);
            link.sleep(REPORT_NS).await;
        }
    }

    async fn copy_pieces(&self, mut link: SimLink) {
        loop {
            link.sleep(STEP_NS).await;
            if let Some(archiver) = self.archiver() {
                let event = archiver.copy_piece(&mut link).await.ok().flatten();
                event.into_iter().for_each(|event| self.note(event));
            } else if let Some(uid) = self.members.choose_cluster() {
                let (disk, clock) =
                    (Arc::new(self.site.disk.clone()), Arc::new(link.clock.clone()));
                let folder = Folder::new(disk, Path::new(DIR).join(uid.to_string()), uid);
                let Self { keep_ms, writer, .. } = *self;
                let options =
                    Options { keep_ms, base_ms: 1_000, archive: 1, writer, uploads: None };
                let opened = Archiver::open(folder, Arc::clone(&self.members), clock, options);
                self.archiver.replace(opened.ok().map(Rc::new));
            }
        }
    }

    async fn keep_bases(&self, mut link: SimLink) {
        loop {
            link.sleep(STEP_NS).await;
            if let Some(archiver) = self.archiver() {
                drop(archiver.keep_bases(&mut link, |event| self.note(event)).await);
            }
        }
    }

    fn note(&self, event: Event) {
        let mut history = self.history.borrow_mut();
        match event {
            Event::Gap(_) => {
                self.site.gaps.update(|gaps| gaps + 1);
                history.marks.add(GAP, 1);
            }
            Event::Removed(_) => history.marks.add(REMOVED, 1),
            Event::Base(_) => {}
            Event::FileMissing(_) | Event::Damaged(_) | Event::Split => {
                history.judge(broken("archive-is-unbroken", format!("without a cause: {event:?}")));
            }
        }
    }
}

/// The archiver's machine.
pub struct ArchiverClient {
    site: Rc<ArchiveSite>,
    history: Rc<RefCell<History>>,
    random: SimRandom,
    clock: SimClock,
    keep_ms: Option<u64>,
    /// Empty while the machine is down.
    tasks: Vec<Task>,
    next_fault: Nanos,
    last_request: u64,
}

impl ArchiverClient {
    /// For one run.
    #[must_use]
    pub fn new(setup: &Setup, site: Rc<ArchiveSite>, history: Rc<RefCell<History>>) -> Self {
        let mut random = SimRandom::new(setup.seed ^ 0xa2_c41f);
        let keep_ms = random.chance(1, 3).then_some(5_000);
        let (clock, tasks) = (SimClock::new(), Vec::new());
        Self {
            site,
            history,
            random,
            clock,
            keep_ms,
            tasks,
            next_fault: Nanos::ZERO,
            last_request: 0,
        }
    }

    fn start(&mut self, nodes: usize) {
        let endpoints = (0..nodes).map(|slot| slot.to_string()).collect();
        let process = Rc::new(Process {
            site: Rc::clone(&self.site),
            history: Rc::clone(&self.history),
            members: Arc::new(Members::new(endpoints, Arc::new(self.clock.clone()))),
            archiver: RefCell::default(),
            keep_ms: self.keep_ms,
            writer: self.random.next_u64(),
        });
        for number in 0..nodes + 2 {
            let link = SimLink { call: Rc::default(), clock: self.clock.clone() };
            let (process, call) = (Rc::clone(&process), Rc::clone(&link.call));
            let future = Box::pin(async move {
                match number.checked_sub(nodes) {
                    None => process.report(link, number).await,
                    Some(0) => process.copy_pieces(link).await,
                    Some(_) => process.keep_bases(link).await,
                }
            });
            self.tasks.push(Task { future, call, connections: BTreeMap::new() });
        }
    }

    /// Ends the last fault, and may begin another one.
    fn strike(&mut self, port: &mut ClientPort) {
        let disk = self.site.disk.clone();
        if disk.is_down() {
            return self.lose_power(port);
        }
        disk.set_capacity(None);
        disk.clear_faults();
        if self.tasks.is_empty() {
            self.start(port.nodes());
        }
        if port.is_calm {
            self.next_fault = Nanos::MAX;
            return;
        }

        self.next_fault = port.now().plus(self.random.below(4_000) * MS);
        match self.random.below(6) {
            0 => disk.crash_at(disk.op_count() + self.random.below(40)),
            1 => disk.set_capacity(Some(disk.used_bytes() + self.random.below(2_000))),
            2 => disk.fail_next_sync(".piece"),
            _ => {}
        }
    }

    fn lose_power(&mut self, port: &mut ClientPort) {
        self.site.disk.crash(CrashKind::PowerLoss);
        for task in self.tasks.drain(..) {
            task.connections.into_values().for_each(|conn| port.close(conn));
        }
        self.site.disk.restart();
        self.history.borrow_mut().marks.add(CRASHED, 1);
        self.next_fault = port.now().plus(self.random.below(3_000) * MS);
    }

    /// Polls all tasks, and sends their new requests.
    fn run_tasks(&mut self, port: &mut ClientPort) {
        self.clock.advance_to(port.now());
        for task in &mut self.tasks {
            let polled = task.future.as_mut().poll(&mut Context::from_waker(Waker::noop()));
            assert!(polled.is_pending(), "a task never ends");

            let mut call = task.call.borrow_mut();
            let Some((slot, key)) = call.to_send.take() else { continue };
            task.connections.retain(|_, conn| port.is_open(*conn));
            let conn = *task.connections.entry(slot).or_insert_with(|| port.connect(slot));
            self.last_request += 1;
            let request = Request::Get { key: &key, snapshot: SequenceNumber::ZERO };
            port.send(conn, self.last_request, &request, DEADLINE_MS);
            call.sent = Some((conn, port.now().plus(2 * u64::from(DEADLINE_MS) * MS)));
        }
        if self.site.disk.is_down() {
            self.lose_power(port);
        }
    }

    /// Ends the request on this connection, if it is one of the archiver's.
    fn answer(&mut self, conn: u64, reply: Result<Bytes, String>, port: &mut ClientPort) {
        let waits = |task: &&Task| task.call.borrow().sent.is_some_and(|sent| sent.0 == conn);
        let Some(task) = self.tasks.iter().find(waits) else { return };
        if reply.is_err() {
            port.close(conn);
        }
        task.call.replace(Call { reply: Some(reply), ..Call::default() });
        self.run_tasks(port);
    }
}

impl Clients for ArchiverClient {
    fn next_at(&self) -> Nanos {
        let due = |task: &Task| {
            let call = task.call.borrow();
            call.wake_at.or(call.sent.map(|(_, until)| until))
        };
        self.tasks.iter().filter_map(due).fold(self.next_fault, Nanos::min)
    }

    fn act(&mut self, port: &mut ClientPort) {
        if self.next_fault <= port.now() {
            self.strike(port);
        }
        let sent = self.tasks.iter().filter_map(|task| task.call.borrow().sent);
        for (conn, _) in Vec::from_iter(sent.filter(|(_, until)| *until <= port.now())) {
            self.answer(conn, Err("no reply".into()), port);
        }
        self.run_tasks(port);
    }

    fn reply(&mut self, origin: Origin, response: &Response, port: &mut ClientPort) {
        let reply = match response {
            Response::Value { value, .. } => Ok(value.clone()),
            _ => Err("refused".to_owned()),
        };
        self.answer(origin.conn, reply, port);
    }

    fn closed(&mut self, conn: u64, port: &mut ClientPort) {
        self.answer(conn, Err("closed".into()), port);
    }
}
