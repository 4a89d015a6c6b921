//! The load, and what is asked of it: see the parent module.

mod txns;

use beach_register::{Action, Operation};
use beach_sim::check::history::{CHECKED, GAVE_UP, History};
use beach_sim::hooks::Verdict;
use beachdb_base::SequenceNumber;
use beachdb_base::batch::WriteBatch;
use beachdb_base::conditions::Expect;
use beachdb_base::limits::MAX_SESSIONS;
use beachdb_client::{
    Client, ClientError, ClientOptions, Effect, ErrorCode, ScanOptions, Session, Written,
};
use beachdb_env::sim::SimRandom;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};
use std::thread;
use std::time::{Duration, Instant, SystemTime};
use testkit::cluster::Cluster;
use testkit::{let_time_pass, try_http_get, wait_for, wait_until};

/// Every second one writes in a session.
pub const USERS: usize = 6;
pub const KEYS: u64 = 8;
/// Operations that must succeed under the faults of a test.
const FLOOR: u64 = 200;
/// When clients give up.
const TIMEOUT: Duration = Duration::from_secs(10);
/// What the nodes of `testkit::cluster` are set to.
pub const ELECTION_TIMEOUT: Duration = Duration::from_millis(500);
/// Writes that must succeed between a fault and the next.
const BETWEEN: u64 = 20;

/// The requests and replies of the clients.
#[derive(Default)]
pub struct Load {
    clock: AtomicU64,
    /// The number of the last write.
    number: AtomicU64,
    reads: AtomicU64,
    writes: AtomicU64,
    stop: AtomicBool,
    /// Somebody damages files: reads may fail.
    rots: AtomicBool,
    /// The highest sequence number in any reply: an operation that begins now must follow it.
    floor: AtomicU64,
    /// Scans that were made twice as of one moment.
    scans: AtomicU64,
    habits: Habits,
    /// The longest request since [`Load::take_slowest`], in microseconds.
    slowest: AtomicU64,
    notes: Mutex<Notes>,
}

/// How clients write.
#[derive(Clone, Copy)]
pub struct Habits {
    /// Most bytes of a receipt.
    pub receipt_bytes: u64,
    /// When who writes without a session gives up.
    pub timeout: Duration,
    /// Longest pause between two requests, in milliseconds.
    pub pause_ms: u64,
}

impl Default for Habits {
    fn default() -> Self {
        Self { receipt_bytes: 0, timeout: TIMEOUT, pause_ms: 7 }
    }
}

#[derive(Default)]
pub struct Notes {
    pub history: Vec<(Vec<u8>, Operation)>,
    pub acknowledged: BTreeSet<u64>,
    pub refused: BTreeSet<u64>,
    /// Their condition did not hold.
    pub failed: BTreeSet<u64>,
    /// With the places of their operations in the history.
    pub unknown: BTreeMap<u64, Range<usize>>,
    /// Errors of reads and of writes in sessions: the client tries these again, so it hides what
    /// passes.
    pub unhidden: Vec<String>,
    /// Which write set a value, by the sequence number of that.
    places: BTreeMap<u64, u64>,
    /// What failed conditions found instead: the key, the call, the return, and the sequence
    /// number.
    found: Vec<(Vec<u8>, u64, u64, u64)>,
    /// Answers that contradict each other, or what was promised.
    contradictions: Vec<String>,
}

impl Notes {
    /// A reply said that this write set a value under this sequence number.
    fn placed(&mut self, seq: SequenceNumber, write: u64) {
        let first = *self.places.entry(seq.0).or_insert(write);
        if first != write {
            self.contradictions.push(format!("writes {first} and {write} have the number {seq}"));
        }
    }

    /// A failed condition is a read, if it is known which value it found.
    fn learn_from_failures(&mut self) {
        for (key, call, ret, seq) in std::mem::take(&mut self.found) {
            if let Some(write) = self.places.get(&seq) {
                let action = Action::Read(Some(*write));
                self.history.push((key, Operation { call, ret: Some(ret), action }));
            }
        }
    }

    /// A receipt says that a write took effect, and so did all of its batch: before `now`, when it
    /// was found.
    fn learn_from_receipts(&mut self, found: &Entries, now: u64) {
        let applied =
            self.unknown.iter().filter(|(write, _)| found.contains_key(&receipt(**write)));
        for (_, places) in applied {
            for (_, operation) in &mut self.history[places.clone()] {
                operation.ret = operation.ret.or(Some(now));
            }
        }
    }

    /// Writes the history, a line for each operation.
    fn write_to(&self, path: &Path) {
        let line = |(key, operation): &(Vec<u8>, Operation)| {
            format!("{} {operation:?}\n", key.escape_ascii())
        };
        let lines: String = self.history.iter().map(line).collect();
        std::fs::write(path, lines).expect("a file beside the nodes'");
    }
}

/// Writes the history beside the nodes' directories when the test fails.
struct KeepAtPanic<'a>(&'a Load, &'a Path);

impl Drop for KeepAtPanic<'_> {
    fn drop(&mut self) {
        if thread::panicking() {
            let notes = self.0.notes.lock().unwrap_or_else(PoisonError::into_inner);
            notes.write_to(&self.1.join("history"));
        }
    }
}

/// Sets the flag that ends some threads, even if the test fails. Otherwise the test would wait for
/// them forever.
pub struct Stop<'a>(pub &'a AtomicBool);

impl Drop for Stop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// All keys and values, with their sequence numbers.
type Entries = BTreeMap<Vec<u8>, (SequenceNumber, Vec<u8>)>;

/// The result of a read, on which a condition is based.
#[derive(Clone, Copy)]
pub struct Seen {
    /// The write that set it, and under which sequence number.
    value: Option<(u64, SequenceNumber)>,
}

impl Seen {
    fn expect(self) -> Expect {
        self.value.map_or(Expect::Absent, |(_, seq)| Expect::Seq(seq))
    }
}

/// Writes once or, in a session, as often as it must.
pub enum Writer<'c> {
    Plain(&'c mut Client),
    Session(Session<'c>),
}

impl Writer<'_> {
    fn write(&mut self, batch: &WriteBatch) -> Result<Written, ClientError> {
        match self {
            Self::Plain(client) => client.write(batch),
            Self::Session(session) => session.write(batch),
        }
    }
}

pub fn client(endpoints: &[String]) -> Client {
    client_for(endpoints, TIMEOUT)
}

/// One that gives up after this time.
pub fn client_for(endpoints: &[String], timeout: Duration) -> Client {
    connect(ClientOptions { timeout, ..ClientOptions::new(endpoints) })
}

/// One that stays with its node as long as this node accepts its writes.
pub fn staying_client(endpoints: &[String], timeout: Duration) -> Client {
    connect(ClientOptions { timeout, follow_leader: false, ..ClientOptions::new(endpoints) })
}

fn connect(options: ClientOptions) -> Client {
    // The machine may stand still for longer than the timeout.
    wait_for("a connection", || Client::with_options(options.clone()))
}

pub fn key(n: u64) -> Vec<u8> {
    format!("key-{n}").into_bytes()
}

pub fn receipt(number: u64) -> Vec<u8> {
    format!("receipt-{number}").into_bytes()
}

/// What was written there.
pub fn number(value: &[u8]) -> u64 {
    std::str::from_utf8(value).ok().and_then(|v| v.parse().ok()).expect("a value that was written")
}

impl Load {
    /// The next moment: all different, in the order of real time.
    pub fn tick(&self) -> u64 {
        self.clock.fetch_add(1, Ordering::SeqCst) + 1
    }

    pub fn notes(&self) -> std::sync::MutexGuard<'_, Notes> {
        self.notes.lock().expect("nobody panicked with it")
    }

    /// From now on reads of damaged files may fail.
    pub fn may_rot(&self) {
        self.rots.store(true, Ordering::Relaxed);
    }

    /// Most reasons for which a read fails pass, but no node is to say that it cannot read its
    /// disk. The nodes are asked whether they did: a client hides this, because it retries at the
    /// next node.
    pub fn check_reads(&self, cluster: &Cluster) {
        if self.rots.load(Ordering::Relaxed) {
            return;
        }
        for node in cluster.running() {
            let page = try_http_get(node.http, "/metrics").unwrap_or_default();
            let failed = page.lines().find(|line| line.contains("\"READ_ERROR\""));
            assert_eq!(failed, None, "node {}: reads of a sound disk", node.id);
        }
    }

    /// Reads and writes until the load is stopped.
    fn user(&self, endpoints: &[String], user: usize, mut random: SimRandom) {
        // A client that only reads stays with its node. So does half of those that write; the
        // others move to the leader.
        let writing = if user >= USERS / 2 { staying_client } else { client_for };
        let (mut reader, mut in_sessions) = (client(endpoints), writing(endpoints, TIMEOUT));
        let mut plain = writing(endpoints, self.habits.timeout);
        let mut writer = match user.is_multiple_of(2) {
            true => Writer::Session(in_sessions.session().expect("a session")),
            false => Writer::Plain(&mut plain),
        };
        while !self.stop.load(Ordering::Relaxed) {
            let key = key(random.below(KEYS));
            match random.below(40) {
                0..16 => drop(self.read(&mut reader, &key)),
                16..29 => self.write(&mut writer, &key, true),
                29..32 => self.write(&mut writer, &key, false),
                32 => self.scan_twice(&mut reader),
                33 => {
                    let first = random.below(KEYS - 2);
                    let last = first + 1 + random.below(KEYS - first - 1);
                    let keys: Vec<Vec<u8>> = (first..=last).map(crate::load::key).collect();
                    self.delete_range(&mut writer, &keys);
                }
                34..36 => {
                    let other = crate::load::key(random.below(KEYS));
                    if other != key
                        && let Some(seen) = self.look(&mut reader, &key)
                    {
                        self.set_both(&mut writer, [&key, &other], seen);
                    }
                }
                // Only if no other client has written since.
                _ => {
                    let put = random.chance(3, 4);
                    if let Some(seen) = self.look(&mut reader, &key) {
                        self.write_if(&mut writer, &key, put, Some(seen));
                    }
                }
            }
            let_time_pass(Duration::from_millis(random.below(self.habits.pause_ms + 1)));
        }
    }

    /// Whether it was answered.
    pub fn read(&self, client: &mut Client, key: &[u8]) -> bool {
        self.look(client, key).is_some()
    }

    /// What is there; `None` without an answer.
    pub fn look(&self, client: &mut Client, key: &[u8]) -> Option<Seen> {
        let floor = self.floor.load(Ordering::SeqCst);
        let (call, begin) = (self.tick(), Instant::now());
        let outcome = client.get(key);
        self.took(begin);
        let ret = Some(self.tick());
        let mut notes = self.notes();
        let found = match outcome {
            Ok(found) => found,
            Err(e) => {
                notes.unhidden.push(format!("get: {e}"));
                return None;
            }
        };
        let value = found.as_ref().map(|found| (number(&found.value), found.seq));
        if let (Some(found), Some((write, seq))) = (found, value) {
            notes.placed(seq, write);
            let applied = found.applied.0;
            if applied < floor {
                let what = format!("a read as of {applied} began after {floor} was acknowledged");
                notes.contradictions.push(what);
            }
            self.floor.fetch_max(applied, Ordering::SeqCst);
        }
        let action = Action::Read(value.map(|(write, _)| write));
        notes.history.push((key.to_vec(), Operation { call, ret, action }));
        self.reads.fetch_add(1, Ordering::Relaxed);
        Some(Seen { value })
    }

    /// Scans the contended keys page by page, and once more as of the same moment: it must be the
    /// same, and what was written together with each value must be there, too.
    fn scan_twice(&self, client: &mut Client) {
        let call = self.tick();
        let mut options = ScanOptions { page_entries: 2, ..ScanOptions::prefix(b"key-") };
        let mut pages = client.scan(options.clone());
        // One that meets a fault is given up: nothing hides that of a scan.
        let Ok(first) = pages.by_ref().collect::<Result<Vec<_>, _>>() else { return };
        options.snapshot = pages.snapshot();
        options.page_entries = 0;
        let ret = Some(self.tick());
        let as_of = options.snapshot;
        let second = client.scan(options).collect::<Result<Vec<_>, _>>();
        let receipts: Vec<Vec<u8>> =
            first.iter().map(|entry| receipt(number(&entry.value))).collect();
        // No request asks for nothing.
        let receipts = (!receipts.is_empty())
            .then(|| client.multi_get_at(receipts.iter().map(Vec::as_slice), as_of));
        let mut notes = self.notes();
        if first.iter().any(|entry| entry.seq > as_of) {
            notes.contradictions.push(format!("a scan as of {as_of} found {first:?}"));
        }
        if let Ok(second) = second {
            if first != second {
                let what = format!("scans as of {as_of} found {first:?}, and then {second:?}");
                notes.contradictions.push(what);
            }
            self.scans.fetch_add(1, Ordering::Relaxed);
        }
        if let Some(Ok(receipts)) = receipts
            && receipts.values.contains(&None)
        {
            let what = format!("as of {as_of} a batch behind {first:?} is there only in part");
            notes.contradictions.push(what);
        }
        for key in (0..KEYS).map(key) {
            let found = first.iter().find(|entry| entry.key[..] == key[..]);
            let action = Action::Read(found.map(|entry| number(&entry.value)));
            notes.history.push((key, Operation { call, ret, action }));
        }
    }

    /// Writes the next value or a deletion, and its receipt.
    pub fn write(&self, writer: &mut Writer<'_>, key: &[u8], put: bool) {
        self.write_if(writer, key, put, None);
    }

    /// The same, but only if there still is what was seen.
    fn write_if(&self, writer: &mut Writer<'_>, key: &[u8], put: bool, seen: Option<Seen>) {
        let number = self.number.fetch_add(1, Ordering::Relaxed) + 1;
        let mut batch = WriteBatch::new();
        match put {
            true => batch.put(key, number.to_string().as_bytes()).expect("small"),
            false => batch.delete(key).expect("small"),
        }
        if let Some(seen) = seen {
            batch.require(key, seen.expect()).expect("one condition");
        }
        let written = put.then_some(number);
        let action = match seen {
            None => Action::Write(written),
            Some(Seen { value }) => Action::Swap { found: value.map(|(write, _)| write), written },
        };
        self.send(writer, number, batch, &[key], action);
    }

    /// Writes a receipt alone, and returns the number of the write. Many unknown outcomes of such
    /// writes do not slow the checker down.
    pub fn write_receipt(&self, client: &mut Client) -> u64 {
        let number = self.number.fetch_add(1, Ordering::Relaxed) + 1;
        self.send(&mut Writer::Plain(client), number, WriteBatch::new(), &[], Action::Write(None));
        number
    }

    /// Deletes all keys from the first one on, up to and without the last one.
    fn delete_range(&self, writer: &mut Writer<'_>, keys: &[Vec<u8>]) {
        let number = self.number.fetch_add(1, Ordering::Relaxed) + 1;
        let mut batch = WriteBatch::new();
        let keys: Vec<&[u8]> = keys.iter().map(Vec::as_slice).collect();
        let (end, deleted) = keys.split_last().expect("two at least");
        batch.delete_range(deleted[0], end).expect("a range");
        self.send(writer, number, batch, deleted, Action::Write(None));
    }

    /// Sends a write that does the same to each of its keys, with its receipt.
    fn send(
        &self,
        writer: &mut Writer<'_>,
        number: u64,
        mut batch: WriteBatch,
        keys: &[&[u8]],
        action: Action,
    ) {
        let padding = vec![b'.'; (number * 7 % (self.habits.receipt_bytes + 1)) as usize];
        batch.put(&receipt(number), &padding).expect("small");
        let floor = self.floor.load(Ordering::SeqCst);
        let (call, begin) = (self.tick(), Instant::now());
        let outcome = writer.write(&batch);
        self.took(begin);
        let ret = self.tick();
        let mut notes = self.notes();
        if let Some(failed) = outcome.as_ref().err().and_then(ClientError::failed_condition) {
            notes.failed.insert(number);
            match failed.present {
                Some(seq) => notes.found.push((keys[0].to_vec(), call, ret, seq.0)),
                None => {
                    let read = Operation { call, ret: Some(ret), action: Action::Read(None) };
                    notes.history.push((keys[0].to_vec(), read));
                }
            }
            return;
        }
        if let (Err(e), Writer::Session(_)) = (&outcome, writer) {
            notes.unhidden.push(format!("write {number} in a session: {e}"));
            // There are only a few sessions: none has to make room.
            let lost = [ErrorCode::UnknownSession, ErrorCode::SessionStale];
            if e.code().is_some_and(|code| lost.contains(&code)) {
                notes.contradictions.push(format!("write {number} in a session: {e}"));
            }
        }
        if let Ok(written) = &outcome {
            let (first, last) = (written.first_seq, written.last_seq);
            if let Action::Write(Some(_)) | Action::Swap { written: Some(_), .. } = action {
                notes.placed(first, number);
            }
            if first.0 <= floor {
                let what =
                    format!("write {number} got {first}, but began after {floor} was acknowledged");
                notes.contradictions.push(what);
            }
            self.floor.fetch_max(last.0, Ordering::SeqCst);
        }
        let ret = match outcome.map_err(|e| e.effect()) {
            Ok(_) | Err(Effect::Applied) => {
                notes.acknowledged.insert(number);
                self.writes.fetch_add(1, Ordering::Relaxed);
                Some(ret)
            }
            Err(Effect::NotApplied) => {
                notes.refused.insert(number);
                return;
            }
            Err(Effect::Unknown | Effect::None) => {
                let first = notes.history.len();
                notes.unknown.insert(number, first..first + keys.len());
                None
            }
        };
        let operation = Operation { call, ret, action };
        notes.history.extend(keys.iter().map(|key| (key.to_vec(), operation)));
    }

    /// How many reads and writes succeeded.
    pub fn operations(&self) -> u64 {
        self.reads.load(Ordering::Relaxed) + self.writes.load(Ordering::Relaxed)
    }

    fn took(&self, begin: Instant) {
        self.slowest.fetch_max(begin.elapsed().as_micros() as u64, Ordering::Relaxed);
    }

    /// How long the longest request took that was answered since this was asked last.
    pub fn take_slowest(&self) -> Duration {
        Duration::from_micros(self.slowest.swap(0, Ordering::Relaxed))
    }

    /// Waits until some more writes were acknowledged.
    pub fn goes_on(&self) {
        let until = self.writes.load(Ordering::Relaxed) + BETWEEN;
        wait_until("more acknowledged writes", || self.writes.load(Ordering::Relaxed) >= until);
    }

    /// Waits for a while, and then for a write more; the longest time without an acknowledged
    /// write.
    pub fn longest_pause(&self, watched: Duration) -> Duration {
        let (begin, mut last, mut longest) = (Instant::now(), Instant::now(), Duration::ZERO);
        let mut writes = self.writes.load(Ordering::Relaxed);
        wait_until("a write", || {
            let now = self.writes.load(Ordering::Relaxed);
            longest = longest.max(last.elapsed());
            let news = now > writes;
            if news {
                (writes, last) = (now, Instant::now());
            }
            news && begin.elapsed() >= watched
        });
        longest
    }

    /// Everything that a node has, as reads of the contended keys besides.
    pub fn scan(&self, client: &mut Client) -> Entries {
        let call = self.tick();
        let entries = client.scan(ScanOptions::default()).map(|entry| {
            let entry = entry.expect("a quiet cluster answers");
            (entry.key.to_vec(), (entry.seq, entry.value.to_vec()))
        });
        let found: Entries = entries.collect();
        let ret = Some(self.tick());
        for key in (0..KEYS).map(key) {
            let action = Action::Read(found.get(&key).map(|(_, value)| number(value)));
            self.notes().history.push((key, Operation { call, ret, action }));
        }
        found
    }
}

/// The simulator's verdict on what clients saw.
pub fn judge(history: &[(Vec<u8>, Operation)]) -> Verdict {
    let mut judged = History::new(MAX_SESSIONS);
    for (key, Operation { call, ret, action }) in history {
        judged.record(key, *call, *ret, *action);
    }
    judged.check_registers()?;
    let count = |mark: &str| judged.marks.0.get(mark).copied().unwrap_or_default();
    assert_eq!((count(CHECKED), count(GAVE_UP)), (KEYS, 0), "every key is judged to the end");
    Ok(())
}

/// The same history, but the last read that can be made so returns a value that was overwritten
/// before it began.
pub fn with_a_stale_read(history: &[(Vec<u8>, Operation)]) -> Option<Vec<(Vec<u8>, Operation)>> {
    let mut planted = history.to_vec();
    planted.sort_by_key(|(_, operation)| operation.call);
    let writes = planted.clone();
    for (key, read) in planted.iter_mut().rev() {
        if !matches!(read.action, Action::Read(_)) {
            continue;
        }
        // Writes of this key that were acknowledged before the read was asked for.
        let before = |limit: u64| {
            let of_key = writes.iter().filter(|(of, _)| of == key).map(|(_, write)| *write);
            let done = of_key.filter(move |write| write.ret.is_some_and(|ret| ret < limit));
            done.filter(|write| matches!(write.action, Action::Write(_)))
        };
        let Some(newer) = before(read.call).max_by_key(|write| write.call) else { continue };
        let older = before(newer.call).filter(|write| write.action != Action::Write(None));
        if let Some(Operation { action: Action::Write(value), .. }) =
            older.max_by_key(|write| write.call)
        {
            read.action = Action::Read(value);
            return Some(planted);
        }
    }
    None
}

/// Runs `faults` under load on a cluster of this many nodes, and judges what came of it.
pub fn run(name: &str, nodes: u64, faults: impl FnOnce(&mut Cluster, &Load)) -> Notes {
    run_on(name, &mut Cluster::prepared(nodes), faults)
}

/// The same, on a cluster that has not been started.
pub fn run_on(
    name: &str,
    cluster: &mut Cluster,
    faults: impl FnOnce(&mut Cluster, &Load),
) -> Notes {
    run_seeded(name, given_seed().unwrap_or_else(any_seed), Habits::default(), cluster, faults)
}

/// `BEACH_SEED`.
pub fn given_seed() -> Option<u64> {
    std::env::var("BEACH_SEED").ok().map(|seed| seed.parse().expect("a number"))
}

/// One of the moment.
pub fn any_seed() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().expect("after 1970").as_micros() as u64
}

/// The same, whatever `BEACH_SEED` is, and with these habits. A history that is rejected is kept
/// beside the nodes' directories.
pub fn run_seeded(
    name: &str,
    seed: u64,
    habits: Habits,
    cluster: &mut Cluster,
    faults: impl FnOnce(&mut Cluster, &Load),
) -> Notes {
    println!("{name}: BEACH_SEED={seed}");
    cluster.form();
    let load = Load { habits, ..Load::default() };
    let directory = cluster.dir.path().to_owned();
    let keep = KeepAtPanic(&load, &directory);
    let endpoints = cluster.endpoints();
    let nodes = endpoints.len();
    thread::scope(|scope| {
        let stop = Stop(&load.stop);
        for user in 0..USERS {
            let (mut endpoints, load) = (endpoints.clone(), &load);
            endpoints.rotate_left(user % nodes);
            let random = SimRandom::new(seed.wrapping_add(user as u64));
            scope.spawn(move || load.user(&endpoints, user, random));
        }
        load.goes_on();
        faults(cluster, &load);
        load.goes_on();
        drop(stop);
    });
    let [reads, writes] = [&load.reads, &load.writes].map(|n| n.load(Ordering::Relaxed));
    assert!(reads + writes >= FLOOR, "only {reads} reads and {writes} writes succeeded");
    check_nodes(cluster, &load);
    load.check_reads(cluster);
    drop(keep);
    let mut notes = std::mem::take(&mut *load.notes());
    notes.learn_from_failures();
    println!(
        "{name}: {reads} reads, {writes} writes, {} scans, {} failed conditions, {} refused, {} unknown, {} errors that a retry should hide",
        load.scans.load(Ordering::Relaxed),
        notes.failed.len(),
        notes.refused.len(),
        notes.unknown.len(),
        notes.unhidden.len()
    );
    let verdict = judge(&notes.history);
    if verdict.is_err() || !notes.contradictions.is_empty() {
        notes.write_to(&directory.join("history"));
    }
    assert_eq!(verdict, Ok(()), "BEACH_SEED={seed}");
    assert_eq!(notes.contradictions, Vec::<String>::new(), "BEACH_SEED={seed}");
    let planted = with_a_stale_read(&notes.history).expect("a key that was written twice");
    let verdict = judge(&planted).map_err(|violation| violation.rule);
    assert_eq!(verdict, Err("linearizability".to_owned()), "a stale read goes unnoticed");
    notes
}

/// Every node that runs gives the same answers, and they hold what was acknowledged and nothing
/// that was refused.
fn check_nodes(cluster: &Cluster, load: &Load) {
    // Whatever was proposed before it is committed, or never will be.
    let mut last = client(&cluster.endpoints());
    wait_until("a last write", || last.put(b"last", b"").is_ok());
    let mut first: Option<(u64, Entries)> = None;
    for node in cluster.running() {
        let at = node.listen.to_string();
        let mut found = Entries::new();
        wait_until("a scan by the node itself", || {
            let mut client = client(std::slice::from_ref(&at));
            // One that is slow answers the next time.
            if !(0..KEYS).map(key).all(|key| load.read(&mut client, &key)) {
                return false;
            }
            found = load.scan(&mut client);
            // One that knows no leader for a moment has sent the client to another one.
            client.endpoint() == at
        });
        let now = load.tick();
        let mut notes = load.notes();
        notes.learn_from_receipts(&found, now);
        let there = |write: &&u64| found.contains_key(&receipt(**write));
        let lost: Vec<&u64> = notes.acknowledged.iter().filter(|write| !there(write)).collect();
        assert!(lost.is_empty(), "node {}: acknowledged writes {lost:?} are lost", node.id);
        let not_applied = notes.refused.iter().chain(&notes.failed);
        let risen: Vec<&u64> = not_applied.filter(there).collect();
        assert!(risen.is_empty(), "node {}: {risen:?} were refused and are there", node.id);
        let torn = (0..KEYS).filter_map(|n| found.get(&key(n)).map(|(_, value)| number(value)));
        let torn: Vec<u64> = torn.filter(|write| !there(&write)).collect();
        assert!(torn.is_empty(), "node {}: of the batches {torn:?} only a part is there", node.id);
        let (of, expected) = first.get_or_insert_with(|| (node.id, found.clone()));
        assert!(*expected == found, "nodes {of} and {} differ", node.id);
    }
}
