//! Drivers whose input is not what a decoder reads, but a plan: which batch to build, what to do
//! with a database, how a client's bytes are cut.
//!
//! Each byte is a choice (`Plan`). So every input is a valid plan, and a fuzzer that changes,
//! adds, or removes bytes changes, adds, or removes steps.

use beachdb_base::batch::{BatchRef, Op, WriteBatch};
use beachdb_base::conditions::{Condition, Expect};
use beachdb_base::{Nanos, SequenceNumber};
use beachdb_engine::{
    CompactionOptions, Db, DbError, DbOptions, ScanEntry, Snapshot, WriteOptions,
};
use beachdb_env::Env;
use beachdb_env::sim::{self, CrashKind, SimHandles};
use beachdb_proto::frame::{self, CrcPolicy, Decoded};
use beachdb_proto::{Command, Effect, ErrorCode, ErrorReply, Opcode, Request, Response};
use beachdb_server::connection::{Connection, Timeouts};
use beachdb_server::testing::{FakeHost, Recorder};
use bytes::Bytes;
use std::cmp::Ordering;
use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

/// Choices, one after the other. Where the bytes end, each is the first one.
struct Plan<'a>(&'a [u8]);

impl<'a> Plan<'a> {
    fn byte(&mut self) -> u8 {
        let Some((byte, rest)) = self.0.split_first() else { return 0 };
        self.0 = rest;
        *byte
    }

    /// A number below `bound`.
    fn below(&mut self, bound: usize) -> usize {
        let high = if bound > 256 { self.byte() } else { 0 };
        usize::from(u16::from_be_bytes([high, self.byte()])) % bound
    }

    /// Bytes as they are; mostly few.
    fn slice(&mut self) -> &'a [u8] {
        let len = self.byte();
        let len = usize::from(if len < 200 { len % 16 } else { len });
        let (slice, rest) = self.0.split_at(len.min(self.0.len()));
        self.0 = rest;
        slice
    }

    /// One of 24 keys. Some are the beginning of others.
    fn key(&mut self) -> Vec<u8> {
        let id = self.below(24);
        let mut key = vec![b'x'; id % 4];
        key.push(id as u8);
        key
    }

    /// The first key of a range, and the first one behind it, if there is one.
    fn range(&mut self) -> (Vec<u8>, Option<Vec<u8>>) {
        let (one, other) = (self.key(), self.key());
        match one.cmp(&other) {
            Ordering::Less => (one, Some(other)),
            Ordering::Equal => (one, None),
            Ordering::Greater => (other, Some(one)),
        }
    }
}

/// `base::batch`: what was put into a batch is read from it. Then some of its bytes are changed or
/// cut off.
pub fn built_batch(data: &[u8]) {
    let mut plan = Plan(data);
    let mut batch = WriteBatch::new();
    let mut client = (0, 0, 0);
    if plan.below(4) == 0 {
        let sequence = 1 + plan.below(256);
        let acked_below = sequence - plan.below(sequence);
        client = (7, sequence as u64, acked_below as u64);
        batch.set_client(client.0, client.1, client.2);
    }
    // What is refused would not be valid, and leaves the batch as it was.
    let (mut conditions, mut ops) = (Vec::new(), Vec::new());
    for _ in 0..plan.below(4) {
        let key = plan.slice();
        let expect = match plan.below(3) {
            0 => Expect::Absent,
            1 => Expect::Exists,
            _ => Expect::Seq(SequenceNumber(plan.below(1 << 16) as u64)),
        };
        if batch.require(key, expect).is_ok() {
            conditions.push(Condition { key, expect });
        }
    }
    for _ in 0..plan.below(40) {
        let (key, other) = (plan.slice(), plan.slice());
        let (added, op) = match plan.below(3) {
            0 => (batch.put(key, other), Op::Put { key, value: other }),
            1 => (batch.delete(key), Op::Delete { key }),
            _ => (batch.delete_range(key, other), Op::DeleteRange { start: key, end: other }),
        };
        if added.is_ok() {
            ops.push(op);
        }
    }
    let mut bytes = batch.into_bytes();
    let parsed = BatchRef::parse(&bytes).expect("what was built is valid");
    let found = (parsed.client_id(), parsed.client_sequence(), parsed.acked_below());
    assert_eq!(found, client);
    assert_eq!(parsed.conditions().collect::<Vec<_>>(), conditions);
    assert_eq!(parsed.ops().collect::<Vec<_>>(), ops);
    super::batch(&bytes);
    for _ in 0..plan.below(8) {
        let (at, mask) = (plan.below(bytes.len() + 1), plan.byte());
        if at == bytes.len() {
            continue;
        }
        if mask == 0 {
            bytes.truncate(at);
        } else {
            bytes[at] ^= mask;
        }
        super::batch(&bytes);
    }
}

/// Steps of one plan, so that none takes long.
const MAX_STEPS: usize = 100;

/// What wrote a value, and the value.
type Row = (SequenceNumber, Bytes);
type State = BTreeMap<Vec<u8>, Row>;

/// `engine::Db`, on the simulated disk, does what a `BTreeMap` does: through flushes, compactions,
/// restarts, and crashes.
pub fn database(data: &[u8]) {
    let mut plan = Plan(data);
    let mut life = Life::new(plan.byte().into());
    for _ in 0..MAX_STEPS {
        if plan.0.is_empty() {
            break;
        }
        life.step(&mut plan);
    }
    life.restart(None);
}

struct Life {
    env: Env,
    sim: SimHandles,
    cache_bytes: u64,
    db: Option<Db>,
    /// The last state that is durable for certain, and the state after each write since.
    states: Vec<State>,
    snapshots: VecDeque<(Snapshot, State)>,
}

impl Life {
    fn new(seed: u64) -> Self {
        let (env, sim) = sim::env(seed);
        sim.disk.forget_operations();
        // One in 16 has room for a large page, which takes the system longer to clear than all the
        // rest.
        let cache_bytes = if seed % 16 == 15 { 2 << 20 } else { 16 << 10 };
        let db = Some(open(&env, cache_bytes));
        Self { env, sim, cache_bytes, db, states: vec![State::new()], snapshots: VecDeque::new() }
    }

    fn db(&self) -> &Db {
        self.db.as_ref().expect("it is open")
    }

    fn now(&self) -> &State {
        self.states.last().expect("there is always a state")
    }

    /// Everything so far is durable.
    fn synced(&mut self) {
        self.states.drain(..self.states.len() - 1);
    }

    fn step(&mut self, plan: &mut Plan<'_>) {
        match plan.below(16) {
            0..=5 => self.write(plan),
            6..=8 => self.read(plan),
            9 => {
                self.sim.jobs.run_one();
            }
            10 => {
                let pinned = (self.db().snapshot(), self.now().clone());
                self.snapshots.push_back(pinned);
            }
            11 => {
                if let Some((snapshot, state)) = self.snapshots.pop_front() {
                    check_scan(&snapshot, &state, b"", None);
                }
            }
            12 => {
                self.db().flush().expect("the disk works");
                self.synced();
            }
            13 => {
                let (start, end) = plan.range();
                self.db().compact(Some(&start), end.as_deref()).expect("the disk works");
                self.synced();
            }
            14 => self.restart(None),
            _ => {
                let kind = [CrashKind::Process, CrashKind::PowerLoss][plan.below(2)];
                self.restart(Some((kind, plan.byte().into())));
            }
        }
    }

    fn write(&mut self, plan: &mut Plan<'_>) {
        let mut state = self.now().clone();
        let (mut batch, mut all_hold) = (WriteBatch::new(), true);
        for _ in 0..plan.below(8).saturating_sub(5) {
            let key = plan.key();
            let present = state.get(&key).map(|(seq, _)| *seq);
            let expect = match plan.below(4) {
                0 => Expect::Absent,
                1 => Expect::Exists,
                2 => Expect::Seq(present.unwrap_or(SequenceNumber(1))),
                _ => Expect::Seq(SequenceNumber(1 + u64::from(plan.byte()))),
            };
            all_hold &= expect.holds(present);
            batch.require(&key, expect).expect("it is valid");
        }
        for _ in 0..=plan.below(4) {
            let key = plan.key();
            match plan.below(8) {
                0 => {
                    let (start, end) = plan.range();
                    batch.delete_range(&start, end.as_deref().unwrap_or_default())
                }
                1 | 2 => batch.delete(&key),
                // The long ones fill memtables and segments of the log.
                n => batch.put(&key, &vec![plan.byte(); [0, 5, 100, 500, 3_000][n - 3]]),
            }
            .expect("it is valid");
        }
        let (written, sync) = (batch.clone(), plan.below(2) == 0);
        match self.db().write(batch, WriteOptions { sync }) {
            Ok(applied) => {
                assert!(all_hold, "applied although a condition does not hold");
                let written = BatchRef::parse(written.as_bytes()).expect("it is valid");
                for (seq, op) in (applied.first_seq.0..).zip(written.ops()) {
                    change(&mut state, SequenceNumber(seq), op);
                }
                self.states.push(state);
                if sync {
                    self.synced();
                }
            }
            Err(DbError::ConditionFailed(failed)) => assert!(!all_hold, "{failed}"),
            Err(e) => panic!("{e}"),
        }
    }

    fn read(&self, plan: &mut Plan<'_>) {
        let key = plan.key();
        let found = self.db().get_with_seq(&key).expect("the disk works");
        assert_eq!(found.as_ref(), self.now().get(&key), "{}", key.escape_ascii());
        let (start, end) = plan.range();
        check_scan(&self.db().snapshot(), self.now(), &start, end.as_deref());
    }

    /// Another process opens the database, after this one closed it or died: so many changes of the
    /// disk after the begin of a compaction, or behind that.
    fn restart(&mut self, crash: Option<(CrashKind, u64)>) {
        self.snapshots.clear();
        let db = self.db.take().expect("it is open");
        if let Some((kind, changes)) = crash {
            let disk = &self.sim.disk;
            disk.crash_at(disk.op_count() + changes);
            drop(db.compact(None, None));
            disk.crash(kind);
            self.sim.jobs.abandon();
            drop(db);
            self.sim.jobs.abandon();
            disk.restart();
        } else {
            db.close().expect("the disk works");
        }
        let db = open(&self.env, self.cache_bytes);
        let found: State = db.iter().map(row).collect();
        if let Some((CrashKind::PowerLoss, _)) = crash {
            assert!(self.states.contains(&found), "{found:?} is none of {:?}", self.states);
        } else {
            assert_eq!(&found, self.now(), "after {crash:?}");
        }
        self.states = vec![found];
        self.db = Some(db);
    }
}

/// So small that a few steps fill a memtable, segments, and levels; and no smaller, or each write
/// waits until all is compacted.
fn open(env: &Env, cache_bytes: u64) -> Db {
    let options = DbOptions {
        env: Some(env.clone()),
        // A memtable of a few entries takes a little less than a quarter of it, and is not flushed
        // when the database opens.
        memtable_bytes: 72 << 10,
        segment_bytes: 8 << 10,
        block_bytes: 256,
        cache_bytes,
        compaction: CompactionOptions {
            table_bytes: 4 << 10,
            base_bytes: 1 << 10,
            l0_tables: 2,
            min_age: 50,
            automatic: true,
        },
        reserve_bytes: Some(0),
        ..DbOptions::default()
    };
    Db::open("db", options).expect("it opens")
}

fn row(entry: Result<ScanEntry, DbError>) -> (Vec<u8>, Row) {
    let entry = entry.expect("the disk works");
    (entry.key, (entry.seq, entry.value))
}

fn is_in(key: &[u8], start: &[u8], end: Option<&[u8]>) -> bool {
    start <= key && end.is_none_or(|end| key < end)
}

fn change(state: &mut State, seq: SequenceNumber, op: Op<'_>) {
    match op {
        Op::Put { key, value } => {
            state.insert(key.to_vec(), (seq, Bytes::copy_from_slice(value)));
        }
        Op::Delete { key } => drop(state.remove(key)),
        Op::DeleteRange { start, end } => {
            let end = Some(end).filter(|end| !end.is_empty());
            state.retain(|key, _| !is_in(key, start, end));
        }
        Op::Txn(_)
        | Op::NoOp
        | Op::Register
        | Op::Membership(_)
        | Op::Access(_)
        | Op::Floor(_)
        | Op::Lease(_)
        | Op::Keys(_) => {
            unreachable!("not written")
        }
    }
}

/// The snapshot shows what is in this range of `state`, either way.
fn check_scan(snapshot: &Snapshot, state: &State, start: &[u8], end: Option<&[u8]>) {
    let range = state.iter().filter(|(key, _)| is_in(key, start, end));
    let mut expected: Vec<_> = range.map(|(key, row)| (key.clone(), row.clone())).collect();
    assert_eq!(snapshot.scan(start, end).map(row).collect::<Vec<_>>(), expected);
    expected.reverse();
    assert_eq!(snapshot.scan(start, end).backward().map(row).collect::<Vec<_>>(), expected);
}

/// A client of [`connection`] sends no more. (A request of HTTP that is too long for a text line is
/// known as one only when it comes whole.)
const MAX_STREAM_BYTES: usize = 4096;
/// Time stands still, but for a look at how long a client was silent.
const NOW: Nanos = Nanos(1);
const LATER: Nanos = Nanos(1_000);

/// `server::connection`: what is asked and answered does not depend on how the bytes are cut, and
/// every conversation comes to its end, also when the server stops, has no memory, or loses its
/// patience in the middle.
pub fn connection(data: &[u8]) {
    let mut plan = Plan(data);
    let (cut, from, what) = (1 + plan.below(64), plan.below(256), plan.below(3));
    let stream = &plan.0[..plan.0.len().min(MAX_STREAM_BYTES)];
    if stream.starts_with(b"PRI ")
        || [&b" /v"[..], b" /health", b" /metrics", b" /livez", b" /readyz"]
            .iter()
            .any(|path| stream.windows(path.len()).any(|part| part == *path))
    {
        // etcd's API has a target of its own. What its calls do depends on when their bytes arrive.
        return;
    }
    let whole = converse(stream, MAX_STREAM_BYTES, |_| {});
    assert_eq!(converse(stream, cut, |_| {}), whole, "in pieces of {cut} bytes, and whole");
    let mut turn = 0;
    let (_, told) = converse(stream, cut, |connection| {
        turn += 1;
        match what {
            _ if turn < from => {}
            0 => connection.say_goodbye(NOW),
            1 => {
                connection.skip_partial_frame(NOW, 250);
            }
            _ => {
                connection.check_time(LATER, Timeouts { idle: 10, frame: 10 });
            }
        }
    });
    // Who speaks in frames is answered in frames.
    let mut frames = if stream.first() == Some(&0) { &told[..] } else { &[] };
    while !frames.is_empty() {
        match frame::decode(frames, CrcPolicy::Required) {
            Ok(Decoded::Frame { consumed, .. }) => frames = &frames[consumed..],
            other => panic!("{other:?} in the answer: {}", frames.escape_ascii()),
        }
    }
}

/// Requests as they came, each as a frame and with its numbers behind it, and those that have no
/// answer yet.
#[derive(Default)]
struct Asked {
    all: Vec<u8>,
    open: VecDeque<(Opcode, u64)>,
}

impl Recorder for Asked {
    fn request(&mut self, request_id: u64, request: Request<'_>, time: Range<Nanos>, bytes: usize) {
        self.open.push_back((request.opcode(), request_id));
        request.encode(&mut self.all, request_id, 0).expect("the stream is shorter than a frame");
        for number in [time.start.0, time.end.0, bytes as u64] {
            self.all.extend_from_slice(&number.to_be_bytes());
        }
    }

    fn command(&mut self, command: Command<'_>) {
        self.open.push_back((command.operation.opcode(), command.id));
    }
}

/// A client sends `stream` in pieces of `cut` bytes. It is answered, and takes the answers, only
/// when nothing else can go on. Returns what it asked and what it was told.
fn converse(
    stream: &[u8],
    cut: usize,
    mut disturb: impl FnMut(&mut Connection),
) -> (Vec<u8>, Vec<u8>) {
    let mut connection = Connection::new(NOW, true);
    let (mut host, mut told) = (FakeHost::<Asked>::default(), Vec::new());
    let (mut pieces, mut answers) = (stream.chunks(cut), 0);
    while !connection.finished() {
        if connection.can_resume() {
            connection.advance(NOW, &mut host);
        } else if connection.wants_bytes() {
            match pieces.next() {
                Some(piece) => connection.feed(NOW, piece, &mut host),
                None => connection.feed_end(NOW, &mut host),
            }
        } else if let Some((opcode, id)) = host.asked.open.pop_front() {
            answers += 1;
            connection.deliver(NOW, opcode, id, answer(answers).into());
        } else {
            assert!(!connection.output().is_empty(), "nobody can go on: {connection:?}");
            connection.output_mut().write_to(&mut told).expect("memory takes all");
            connection.taken(NOW);
        }
        disturb(&mut connection);
    }
    (host.asked.all, told)
}

fn answer(number: u64) -> Response {
    let seq = SequenceNumber(number);
    match number % 4 {
        0 => Response::Error(ErrorReply::new(ErrorCode::Busy, Effect::NotApplied, "queue: full")),
        1 => Response::Value { seq, applied: seq, value: Bytes::from_static(b"value") },
        2 => Response::NotFound { applied: seq },
        _ => Response::Pong,
    }
}
