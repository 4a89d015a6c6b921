//! [`Users`]: a handful of logical clients that write, read, scan, retry, and believe nothing:
//! every answer goes to [`History`], which judges it.
//!
//! - An even client writes under a `Session`, with up to `PIPELINE` writes in flight. After an
//!   unknown outcome, it sends the same write to other nodes until it gets a reply.
//! - An odd client has no session and one write in flight. After an unknown outcome, it forgets the
//!   write, which may take effect at any time, or never
//!
//! Most clients write through any node. The last [`REDIRECTED`] ask for `NOT_LEADER` instead, and
//! search for the leader.
//!
//! Few keys, so that clients meet; unique values, so that a read names the write it saw. Now and
//! then a client with a session sends a write twice at once, to two nodes (a hedge), which must
//! come to the same.

use super::history::{Fate, Floor, GOODBYE, History};
use super::model::WriteId;
use super::replies::{
    check_refusal, is_refusal_of_apply, multi_got, read, read_txn, scanned, value_in, wrote_txn,
};
use super::txn_source::{TxnSource, possible_changes};
use crate::hooks::{ClientPort, Clients, Setup, Violation};
use beachdb_base::batch::{BatchRef, WriteBatch};
use beachdb_base::conditions::Expect;
use beachdb_base::txn::Txn;
use beachdb_base::{LogIndex, Nanos, SequenceNumber};
use beachdb_env::sim::SimRandom;
use beachdb_node::Origin;
use beachdb_proto::{
    Effect, ErrorCode, ErrorReply, HelloRequest, KeyList, Opcode, Registered, Request, Response,
    ScanRange, ScanRequest,
};
use bytes::Bytes;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;

/// Logical clients.
pub const CLIENTS: usize = 8;
/// Those of them that write only at the leader.
pub const REDIRECTED: usize = 2;
/// Writes that a client with a session has in flight.
pub const PIPELINE: usize = 3;
/// Keys; all clients use all of them.
pub const KEYS: u64 = 12;
/// What these keys begin with. Other clients write other keys.
pub const KEY_PREFIX: &str = "key-";
/// Mean time between two operations of a client that begins when the one before is done.
const THINK_MS: u64 = 80;
/// How long a client tries one operation.
const GIVES_UP_MS: u64 = 15_000;
/// How long after the request's deadline a client waits for an answer.
const PATIENCE_MS: u64 = 300;
/// Entries wanted in a page of a scan.
const PAGE: u32 = 4;

/// The simulated clients that read and write keys.
pub struct Users {
    history: Rc<RefCell<History>>,
    nodes: u64,
    clients: Vec<Client>,
    /// What waits for an answer: which client, which of its operations.
    waiting: BTreeMap<Origin, (usize, u64)>,
    operations: u64,
    stopped: bool,
    next_at: Nanos,
}

struct Client {
    number: usize,
    random: SimRandom,
    session: Option<Session>,
    sessions: bool,
    /// Whether it sends transactions and reads the past, for which the cluster keeps a history.
    history: bool,
    /// The slot that answered last.
    target: usize,
    connections: BTreeMap<usize, u64>,
    last_request: u64,
    next_operation: Nanos,
    operations: BTreeMap<u64, Operation>,
    /// What each key had when it was last read: what a compare-and-set expects.
    seen: BTreeMap<Bytes, Expect>,
}

/// A session, as a careful client keeps it.
struct Session {
    id: u64,
    window: u64,
    next: u64,
    /// Sequences that are not answered yet.
    open: std::collections::BTreeSet<u64>,
}

struct Operation {
    what: What,
    /// When it was first sent: the moment, and what was acknowledged before.
    began: Option<(u64, Floor)>,
    gives_up: Nanos,
    /// Attempts without an answer, each with the time when its client stops waiting.
    attempts: Vec<(Origin, Nanos)>,
    /// When the next attempt is due, if none is in flight.
    retry_at: Nanos,
    /// An attempt ended without saying whether it was applied.
    unknown: bool,
}

/// What a client wants.
pub enum What {
    /// A session.
    Register,
    /// A change.
    Write {
        /// Key, the value's number and bytes; `None` deletes. Of a transaction: those of all
        /// branches.
        changes: Vec<(Bytes, Option<(u64, Bytes)>)>,
        /// Not each key of `changes` by itself but all keys of these numbers are deleted, at once.
        range: Option<Range<u64>>,
        /// It is this transaction.
        txn: Option<Txn>,
        /// What must be true of a key.
        condition: Option<(Bytes, Expect)>,
        /// Session and sequence.
        session: Option<(u64, u64)>,
    },
    /// A transaction without changes.
    ReadTxn(Txn),
    /// A transaction that changes a key twice.
    InvalidTxn(Txn),
    /// Keys of these numbers, all at one moment.
    MultiGet(Vec<Bytes>),
    /// One key.
    Get {
        /// The key.
        key: Bytes,
        /// As of then; `None`: now.
        at: Option<SequenceNumber>,
    },
    /// What the node that is asked has applied will do.
    StaleGet {
        /// The key.
        key: Bytes,
        /// As in `Get`.
        at: Option<SequenceNumber>,
    },
    /// A range, page by page.
    Scan {
        /// Numbers of keys.
        keys: Range<u64>,
        /// After the first page: the snapshot, and where to go on.
        next: Option<(SequenceNumber, Vec<u8>)>,
    },
}

/// The key with this number.
#[must_use]
pub fn key(number: u64) -> Bytes {
    Bytes::from(format!("{KEY_PREFIX}{number:02}"))
}

/// What a value says about the write that it came from.
#[must_use]
pub fn number_of(value: &[u8]) -> Option<u64> {
    u64::from_str_radix(std::str::from_utf8(value.get(..16)?).ok()?, 16).ok()
}

/// The value with this number.
pub fn value(random: &mut SimRandom, number: u64) -> Bytes {
    let padding = match random.below(20) {
        0 => random.below(3_000),
        _ => random.below(100),
    };
    let mut text = format!("{number:016x}");
    text.extend(std::iter::repeat_n('.', padding as usize));
    Bytes::from(text)
}

/// In nanoseconds.
#[must_use]
pub const fn millis(ms: u64) -> u64 {
    ms * 1_000_000
}

impl Users {
    /// For one run.
    #[must_use]
    pub fn new(setup: &Setup, history: Rc<RefCell<History>>) -> Self {
        let mut random = SimRandom::new(setup.seed ^ 0x5e_55_10_45);
        let clients = (0..CLIENTS)
            .map(|number| Client {
                number,
                random: random.fork(),
                session: None,
                sessions: number % 2 == 0,
                history: setup.history,
                target: random.below(setup.nodes as u64) as usize,
                connections: BTreeMap::new(),
                last_request: 0,
                next_operation: Nanos(millis(1 + random.below(THINK_MS))),
                operations: BTreeMap::new(),
                seen: BTreeMap::new(),
            })
            .collect();
        Self {
            history,
            nodes: setup.nodes as u64,
            clients,
            waiting: BTreeMap::new(),
            operations: 0,
            stopped: false,
            next_at: Nanos::ZERO,
        }
    }

    fn plan(&mut self) {
        let times = self.clients.iter().flat_map(|client| {
            let idle = !self.stopped && client.has_room();
            let operations = client.operations.values().map(Operation::next_at);
            operations.chain(idle.then_some(client.next_operation))
        });
        self.next_at = times.min().unwrap_or(Nanos::MAX);
    }

    fn act_of(&mut self, at: usize, port: &mut ClientPort) {
        let now = port.now();
        let client = &mut self.clients[at];
        if !self.stopped && client.has_room() && client.next_operation <= now {
            self.operations += 1;
            client.begin(self.operations, now, &self.history.borrow());
        }
        let ids: Vec<u64> = self.clients[at].operations.keys().copied().collect();
        for id in ids {
            let Some(operation) = self.clients[at].operations.get(&id) else { continue };
            if let Some(&(late, _)) = operation.attempts.iter().find(|(_, until)| *until <= now) {
                port.close(late.conn);
                self.connection_gone(late.conn, now);
            }
            self.attempt(at, id, port);
        }
    }

    /// Sends an attempt when one is due, or gives the operation up.
    fn attempt(&mut self, at: usize, id: u64, port: &mut ClientPort) {
        let now = port.now();
        let client = &mut self.clients[at];
        let Some(operation) = client.operations.get_mut(&id) else { return };
        let due = operation.retry_at.min(operation.gives_up) <= now;
        if !operation.attempts.is_empty() || !due {
            return;
        }
        let lost = matches!(operation.what, What::Write { session: None, .. }) && operation.unknown;
        if lost || now >= operation.gives_up {
            self.give_up(at, id);
            return;
        }
        let mut slots = vec![client.choose(id, self.nodes)];
        let hedge = matches!(client.operations[&id].what, What::Write { session: Some(_), .. });
        if hedge && self.nodes > 1 && client.random.chance(1, 25) {
            slots.push((slots[0] + 1) % self.nodes as usize);
        }
        for slot in slots {
            let origin = client.send(id, slot, port, &mut self.history.borrow_mut());
            self.waiting.insert(origin, (at, id));
        }
    }

    fn give_up(&mut self, at: usize, id: u64) {
        let client = &mut self.clients[at];
        let Some(operation) = client.operations.remove(&id) else { return };
        for (origin, _) in operation.attempts {
            self.waiting.remove(&origin);
        }
        if let What::Write { session, .. } = operation.what {
            let fate = if operation.unknown { Fate::Unknown } else { Fate::Never };
            self.history.borrow_mut().end(id, fate);
            // Nothing may be written under a session one of whose writes is in doubt and forgotten.
            if session.is_some() && session.map(|s| s.0) == client.session.as_ref().map(|s| s.id) {
                client.session = None;
            }
        }
    }

    fn connection_gone(&mut self, conn: u64, now: Nanos) {
        for client in &mut self.clients {
            client.connections.retain(|_, c| *c != conn);
            for operation in client.operations.values_mut() {
                let before = operation.attempts.len();
                operation.attempts.retain(|(origin, _)| origin.conn != conn);
                if operation.attempts.len() < before {
                    operation.unknown = true;
                    operation.retry_at = now.plus(millis(20 + client.random.below(200)));
                    client.target = client.random.below(self.nodes) as usize;
                }
            }
        }
        self.waiting.retain(|origin, _| origin.conn != conn);
    }

    fn answer(&mut self, origin: Origin, response: &Response, now: Nanos) {
        let Some((at, id)) = self.waiting.remove(&origin) else { return };
        let client = &mut self.clients[at];
        let Some(operation) = client.operations.get_mut(&id) else { return };
        operation.attempts.retain(|(o, _)| *o != origin);
        let slot = client.connections.iter().find(|(_, c)| **c == origin.conn).map(|(s, _)| *s);
        let mut history = self.history.borrow_mut();
        let done = match response {
            Response::Error(error) => client.refused(id, error, now, self.nodes, &mut history),
            response => {
                client.target = slot.unwrap_or(client.target);
                client.accepted(id, response, now, &mut history)
            }
        };
        drop(history);
        match done {
            Next::Wait => {}
            Next::Done => {
                let Some(operation) = client.operations.remove(&id) else { return };
                for (origin, _) in operation.attempts {
                    self.waiting.remove(&origin);
                }
                if let What::Write { session: Some((session, sequence)), .. } = operation.what {
                    client.acknowledged(session, sequence);
                }
            }
            Next::GiveUp => self.give_up(at, id),
        }
    }
}

/// What to do with an operation after an answer.
enum Next {
    /// The operation continues, or another attempt is in flight.
    Wait,
    /// It has its answer.
    Done,
    /// It will never have one.
    GiveUp,
}

impl Operation {
    fn next_at(&self) -> Nanos {
        let answers = self.attempts.iter().map(|(_, until)| *until).min();
        answers.unwrap_or_else(|| self.retry_at.min(self.gives_up))
    }
}

impl Client {
    fn has_room(&self) -> bool {
        let most = if self.sessions { PIPELINE } else { 1 };
        self.operations.len() < most
    }

    fn begin(&mut self, id: u64, now: Nanos, history: &History) {
        self.next_operation = now.plus(millis(self.random.below(2 * THINK_MS)));
        let what = self.choose_operation(id, history);
        let operation = Operation {
            what,
            began: None,
            gives_up: now.plus(millis(GIVES_UP_MS)),
            attempts: Vec::new(),
            retry_at: now,
            unknown: false,
        };
        self.operations.insert(id, operation);
    }

    fn choose_operation(&mut self, id: u64, history: &History) -> What {
        let newest = history.floor().seq;
        let dice = self.random.below(100);
        if (22..25).contains(&dice) {
            // Some nodes have not applied the newest sequence number that a client has seen.
            let at = (dice == 22 && newest > SequenceNumber::ZERO).then_some(newest);
            return What::StaleGet { key: key(self.random.below(KEYS)), at };
        }
        if dice < 25 {
            let back = SequenceNumber(1 + self.random.below(1_500));
            let at = (self.history && dice < 3 && newest > back)
                .then(|| SequenceNumber(newest.0 - back.0));
            return What::Get { key: key(self.random.below(KEYS)), at };
        }
        if dice < 30 {
            let keys = (0..2 + self.random.below(4)).map(|_| key(self.random.below(KEYS)));
            return What::MultiGet(keys.collect());
        }
        if dice < 37 {
            let (a, b) = (self.random.below(KEYS), self.random.below(KEYS));
            return What::Scan { keys: a.min(b)..a.max(b) + 1, next: None };
        }
        if self.sessions && (self.session.is_none() || self.random.chance(1, 300)) {
            let registers = |o: &Operation| matches!(o.what, What::Register);
            if !self.operations.values().any(registers) {
                return What::Register;
            }
            return What::Get { key: key(self.random.below(KEYS)), at: None };
        }
        if self.history && dice >= 88 {
            return self.choose_txn(id, history);
        }
        let changes = match dice {
            37..50 => 2 + self.random.below(3),
            _ => 1,
        };
        let first = self.random.below(KEYS);
        // Mostly of the first key that is written, as of the last time this client saw it.
        let seen = |(key, expect): (&Bytes, &Expect)| (key.clone(), *expect);
        let condition = match self.random.below(12) {
            0..=3 => self.seen.get_key_value(&key(first)).map(seen),
            4 => self.seen.iter().nth(self.random.below(KEYS) as usize).map(seen),
            5 => Some((key(self.random.below(KEYS)), Expect::Exists)),
            _ => None,
        };
        let changes: Vec<_> = (0..changes)
            .map(|at| {
                let delete = self.random.chance(1, 6);
                let number = id << 8 | at;
                let value = (!delete).then(|| (number, value(&mut self.random, number)));
                (key((first + at * 5) % KEYS), value)
            })
            .collect();
        // Now and then all keys of a range, in one operation.
        let range = (changes.len() == 1 && self.random.chance(1, 12)).then(|| {
            let end = (first + 1 + self.random.below(6)).min(KEYS);
            first..end
        });
        let changes = match &range {
            Some(range) => range.clone().map(|number| (key(number), None)).collect(),
            None => changes,
        };
        What::Write { changes, range, txn: None, condition, session: self.next_sequence() }
    }

    fn choose_txn(&mut self, id: u64, history: &History) -> What {
        let is_invalid = self.random.chance(1, 50);
        let mut source = TxnSource::new(&mut self.random, &self.seen, history, id << 8);
        if is_invalid {
            return What::InvalidTxn(source.draw_invalid());
        }
        let txn = source.draw();
        if !txn.has_changes() {
            return What::ReadTxn(txn);
        }
        let changes = possible_changes(&txn).into_iter();
        // The transaction has the bytes.
        let changes = changes.map(|(key, value)| (key, value.map(|number| (number, Bytes::new()))));
        What::Write {
            changes: changes.collect(),
            range: None,
            txn: Some(txn),
            condition: None,
            session: self.next_sequence(),
        }
    }

    fn next_sequence(&mut self) -> Option<(u64, u64)> {
        let session = self.session.as_mut()?;
        let sequence = session.next;
        session.next += 1;
        session.open.insert(sequence);
        Some((session.id, sequence))
    }

    /// Everything below the lowest open sequence needs no outcome any more.
    fn acknowledged(&mut self, id: u64, sequence: u64) {
        if let Some(session) = self.session.as_mut().filter(|s| s.id == id) {
            session.open.remove(&sequence);
        }
    }

    fn acked_below(&self, id: u64, sequence: u64) -> u64 {
        let session = self.session.as_ref().filter(|s| s.id == id);
        let lowest = session.and_then(|s| s.open.first().copied()).unwrap_or(sequence);
        let window = session.map_or(1, |s| s.window);
        lowest.min(sequence).max((sequence + 1).saturating_sub(window))
    }

    /// Reads go anywhere, the rest to the node that answered last.
    fn choose(&mut self, id: u64, nodes: u64) -> usize {
        let read = match &self.operations[&id].what {
            What::Get { .. } | What::StaleGet { .. } | What::MultiGet(_) | What::ReadTxn(_) => true,
            What::Scan { next, .. } => next.is_none(),
            _ => false,
        };
        if read && self.random.chance(1, 3) {
            return self.random.below(nodes) as usize;
        }
        self.target
    }

    fn connection(&mut self, slot: usize, port: &mut ClientPort) -> u64 {
        *self.connections.entry(slot).or_insert_with(|| {
            let (conn, redirect) = (port.connect(slot), self.number >= CLIENTS - REDIRECTED);
            let hello =
                HelloRequest { min_version: 1, max_version: 1, name: "", cluster: "", redirect };
            port.send(conn, 0, &Request::Hello(hello), 1_000);
            conn
        })
    }

    fn send(
        &mut self,
        id: u64,
        slot: usize,
        port: &mut ClientPort,
        history: &mut History,
    ) -> Origin {
        let conn = self.connection(slot, port);
        self.last_request += 1;
        let origin = Origin { conn, request_id: self.last_request };
        let deadline_ms = 100 + self.random.below(1_900) as u32;
        let until = port.now().plus(millis(u64::from(deadline_ms) + PATIENCE_MS));
        let batch = self.batch(id);
        let Some(operation) = self.operations.get_mut(&id) else { return origin };
        operation.attempts.push((origin, until));
        operation.start(id, history);
        let (range, list);
        let request = match &operation.what {
            What::Register => Request::Register,
            What::Get { key, at } => {
                Request::Get { key, snapshot: at.unwrap_or(SequenceNumber::ZERO) }
            }
            What::StaleGet { key, at } => {
                Request::StaleGet { key, snapshot: at.unwrap_or(SequenceNumber::ZERO) }
            }
            What::Scan { keys, next } => {
                range = (key(keys.start), key(keys.end));
                let mut scan =
                    ScanRequest::new(ScanRange::Range { start: &range.0, end: &range.1 });
                scan.limit = PAGE;
                if let Some((snapshot, resume)) = next {
                    (scan.snapshot, scan.resume) = (*snapshot, resume);
                }
                Request::Scan(scan)
            }
            What::MultiGet(keys) => {
                list = KeyList::of(keys.iter().map(|key| &key[..])).expect("within the limits");
                Request::MultiGet(list.as_request(SequenceNumber::ZERO))
            }
            What::ReadTxn(_) | What::InvalidTxn(_) => {
                Request::Txn(BatchRef::parse(batch.as_bytes()).expect("built just now"))
            }
            What::Write { changes, range, session, txn, .. } => {
                let batch = BatchRef::parse(batch.as_bytes()).expect("built just now");
                history.sent(WriteId::of(batch));
                if session.is_some() && operation.unknown {
                    history.marks.add(super::marks::WRITE_RETRIED, 1);
                }
                let opcode = match changes[..] {
                    _ if range.is_some() => Opcode::Write,
                    [(_, Some(_))] => Opcode::Put,
                    [(_, None)] => Opcode::Delete,
                    _ => Opcode::Write,
                };
                match txn {
                    Some(_) => Request::Txn(batch),
                    None => Request::Write { opcode, batch },
                }
            }
        };
        port.send(conn, origin.request_id, &request, deadline_ms);
        origin
    }

    fn batch(&self, id: u64) -> WriteBatch {
        let mut batch = WriteBatch::new();
        let (changes, range, txn, condition, session) = match self.operations.get(&id) {
            Some(Operation {
                what: What::Write { changes, range, txn, condition, session },
                ..
            }) => (changes, range, txn, condition, session),
            Some(Operation { what: What::ReadTxn(txn) | What::InvalidTxn(txn), .. }) => {
                return WriteBatch::txn(txn).expect("within the limits");
            }
            _ => return batch,
        };
        if let Some(txn) = txn {
            let encode = if id.is_multiple_of(2) { WriteBatch::large_txn } else { WriteBatch::txn };
            batch = encode(txn).expect("within the limits");
        }
        if let Some((session, sequence)) = *session {
            batch.set_client(session, sequence, self.acked_below(session, sequence));
        }
        if let Some((key, expect)) = condition {
            batch.require(key, *expect).expect("within the limits");
        }
        if let Some(range) = range {
            batch.delete_range(&key(range.start), &key(range.end)).expect("within the limits");
            return batch;
        }
        if txn.is_some() {
            return batch;
        }
        for (key, value) in changes {
            let added = match value {
                Some((_, value)) => batch.put(key, value),
                None => batch.delete(key),
            };
            added.expect("within the limits");
        }
        batch
    }

    /// An answer that is not an error.
    fn accepted(
        &mut self,
        id: u64,
        response: &Response,
        now: Nanos,
        history: &mut History,
    ) -> Next {
        let batch = self.batch(id);
        let Some(operation) = self.operations.get_mut(&id) else { return Next::Done };
        let Some((call, floor)) = operation.began else { return Next::Done };
        match (&mut operation.what, response) {
            (What::Register, Response::Registered(Registered { client_id, window, .. })) => {
                history.registered(*client_id, floor);
                self.session = Some(Session {
                    id: *client_id,
                    window: u64::from(*window),
                    next: 1,
                    open: std::collections::BTreeSet::new(),
                });
            }
            (
                What::Write { condition, changes, range, txn: None, .. },
                Response::Written { index, first_seq, last_seq },
            ) => {
                history.marks.add(super::marks::CONDITION_HELD, condition.is_some().into());
                history.marks.add(super::marks::RANGE_DELETED, range.is_some().into());
                for ((key, value), seq) in changes.iter().zip(first_seq.0..) {
                    let expect = match value {
                        Some(_) => Expect::Seq(SequenceNumber(seq)),
                        None => Expect::Absent,
                    };
                    self.seen.insert(key.clone(), expect);
                }
                history.written(WriteId::of_built(&batch), floor, *index, *first_seq, *last_seq);
                history.end(id, Fate::Applied);
            }
            (What::Write { txn: Some(txn), .. }, Response::Txn(result)) => {
                let is_exact = BatchRef::of_valid(batch.as_bytes()).is_large_txn();
                let txn = if is_exact { &*txn } else { &history.model.changes.rounded(txn) };
                wrote_txn(history, id, (WriteId::of_built(&batch), floor), txn, result, call);
            }
            (What::ReadTxn(txn), Response::Txn(result)) => {
                let txn = &history.model.changes.rounded(txn);
                read_txn(history, (call, floor), txn, result);
            }
            (
                What::Get { at: Some(at), .. },
                Response::Value { applied, .. } | Response::NotFound { applied },
            ) if history.model.changes.state_at(*at) != *applied => {
                let what = format!(
                    "client {} read the state as of {at}, but got {response:?}",
                    self.number
                );
                history.judge(Err(Violation::new("answers-fit-their-questions", what)));
            }
            (What::Get { key, at }, _) if let Some((applied, found)) = value_in(response) => {
                history.judge(history.model.check_get(key, applied, found));
                if at.is_some() {
                    history.marks.add(super::marks::OLD_READ, found.is_some().into());
                } else {
                    let expect = found.map_or(Expect::Absent, |(seq, _)| Expect::Seq(seq));
                    self.seen.insert(key.clone(), expect);
                    read(history, key, (call, floor), applied, found.map(|(_, value)| value));
                }
            }
            (What::MultiGet(keys), Response::Values(reply)) => {
                multi_got(history, keys, (call, floor), reply);
                for (key, found) in keys.iter().zip(&reply.values) {
                    let expect =
                        found.as_ref().map_or(Expect::Absent, |(seq, _)| Expect::Seq(*seq));
                    self.seen.insert(key.clone(), expect);
                }
            }
            (What::StaleGet { key, .. }, Response::Stale { answer, .. })
                if let Some((applied, found)) = value_in(answer) =>
            {
                history.judge(history.model.check_get(key, applied, found));
            }
            (What::Scan { keys, next }, Response::Scan(page)) => {
                let more = scanned(history, keys, next, (call, floor), page);
                operation.retry_at = now;
                if more {
                    return Next::Wait;
                }
            }
            (_, response) => {
                let what = format!("client {} got an unexpected reply: {response:?}", self.number);
                history.judge(Err(Violation::new("answers-fit-their-questions", what)));
            }
        }
        Next::Done
    }

    fn refused(
        &mut self,
        id: u64,
        error: &ErrorReply,
        now: Nanos,
        nodes: u64,
        history: &mut History,
    ) -> Next {
        let batch = self.batch(id);
        let backoff = u64::from(error.retry_after_ms.min(500)) + self.random.below(120);
        if error.code == ErrorCode::NotLeader || self.random.chance(1, 4) {
            self.target = self.random.below(nodes) as usize;
        }
        let Some(operation) = self.operations.get_mut(&id) else { return Next::Done };
        operation.retry_at = now.plus(millis(backoff));
        let floor = operation.began.map(|(_, floor)| floor).unwrap_or_default();
        let verdict = check_refusal(&operation.what, floor, error, &history.model.changes);
        history.judge(verdict);
        if let (What::InvalidTxn(_), ErrorCode::BadRequest) = (&operation.what, error.code) {
            history.marks.add(super::marks::TXN_INVALID, 1);
        }
        if matches!(operation.what, What::Write { .. }) && is_refusal_of_apply(error.code) {
            let write = WriteId::of_built(&batch);
            history.txn_refused(write, floor, error.code);
            // As below, this holds for the attempts without an answer, too.
            history.end(id, Fate::Never);
            return Next::Done;
        }
        if let Some(at) = &error.condition {
            let id_of = WriteId::of_built(&batch);
            history.refused(id_of);
            let verdict = history.model.check_failed(id_of, **at);
            history.judge(verdict);
            history.read_at(floor, at.applied);
            if let What::Write { condition: Some((key, _)), .. } = &operation.what {
                // The refusal says what the key has: the next try expects that, as a careful
                // client's would.
                let expect = at.failed.present.map_or(Expect::Absent, Expect::Seq);
                self.seen.insert(key.clone(), expect);
            }
            history.marks.add(super::marks::CONDITION_FAILED, 1);
            // Also of the tries without an answer: a session remembers it, and without one this was
            // the only try.
            history.end(id, Fate::Never);
            return Next::Done;
        }
        let What::Write { session, .. } = &operation.what else {
            // The snapshot is gone, or this node has not reached it yet.
            let gone = matches!(
                error.code,
                ErrorCode::SnapshotTooOld | ErrorCode::SnapshotTooNew | ErrorCode::BadRequest
            );
            return if gone { Next::GiveUp } else { Next::Wait };
        };
        match error.effect {
            Effect::NotApplied | Effect::None => {
                history.refused(WriteId::of_built(&batch));
            }
            Effect::Unknown => operation.unknown = true,
            Effect::Applied => {
                // Which branch of a transaction that was is not known.
                let is_txn = matches!(operation.what, What::Write { txn: Some(_), .. });
                history.end(id, if is_txn { Fate::Unknown } else { Fate::Applied });
                return Next::Done;
            }
        }
        let over = match error.code {
            ErrorCode::SessionWindowFull => false,
            code => !code.retryable(),
        };
        let lost = session.is_none() && operation.unknown;
        if operation.attempts.is_empty() && (over || lost) { Next::GiveUp } else { Next::Wait }
    }
}

impl Operation {
    /// A write begins when it is first sent. An attempt at a read is a read of its own.
    fn start(&mut self, id: u64, history: &mut History) {
        let again = match &self.what {
            What::Get { .. } | What::MultiGet(_) | What::ReadTxn(_) => true,
            What::Scan { next, .. } => next.is_none(),
            _ => false,
        };
        if self.began.is_some() && !again {
            return;
        }
        let call = history.moment();
        if let (None, What::Write { changes, .. }) = (self.began, &self.what) {
            let writes = changes.iter().map(|(k, v)| (k.to_vec(), v.as_ref().map(|v| v.0)));
            history.begin(id, call, writes.collect());
        }
        self.began = Some((call, history.floor()));
    }
}

impl Clients for Users {
    fn next_at(&self) -> Nanos {
        self.next_at
    }

    fn act(&mut self, port: &mut ClientPort) {
        for at in 0..self.clients.len() {
            self.act_of(at, port);
        }
        self.plan();
    }

    fn reply(&mut self, origin: Origin, response: &Response, port: &mut ClientPort) {
        self.answer(origin, response, port.now());
        self.plan();
    }

    fn closed(&mut self, conn: u64, port: &mut ClientPort) {
        self.connection_gone(conn, port.now());
        self.plan();
    }

    fn goodbye(&mut self, conn: u64, port: &mut ClientPort) {
        let message = "the server is shutting down; requests without a reply were not processed";
        let error = ErrorReply::new(ErrorCode::ShuttingDown, Effect::NotApplied, message);
        let goodbye = Response::Error(error);
        let asked = self.waiting.keys().filter(|origin| origin.conn == conn);
        for origin in asked.copied().collect::<Vec<_>>() {
            self.history.borrow_mut().marks.add(GOODBYE, 1);
            self.answer(origin, &goodbye, port.now());
        }
        self.connection_gone(conn, port.now());
        self.plan();
    }

    fn stop(&mut self) {
        self.stopped = true;
        self.plan();
    }

    fn acknowledged(&self) -> u64 {
        self.history.borrow().acknowledged
    }

    fn written(&self) -> LogIndex {
        self.history.borrow().last_written
    }
}
