//! [`Users`]: clients of the service KV. Every value is written once, and no write is retried.
//!
//! - Range is a read.
//! - Put is a write.
//! - DeleteRange with `prev_kv` is a swap from the previous value, or a read of nothing.
//! - The Txn puts if `mod_revision` is unchanged, and reads otherwise. It is a swap or a read.
//! - After an unknown outcome, the write, delete, or swap stays open in the history.
//!
//! A write that was refused must leave no trace.

use super::grpc::{Connection, Failure};
use super::notes::{Change, Notes, Read, key};
use crate::load::KEYS;
use beach_register::{Action, Operation};
use beachdb_env::sim::SimRandom;
use beachdb_etcd::messages::{
    Compare, DeleteRangeRequest, DeleteRangeResponse, KeyValue, Message, PutRequest, PutResponse,
    RangeRequest, RangeResponse, RequestOp, ResponseHeader, TxnRequest, TxnResponse,
};
use beachdb_etcd::{Code, Status};
use std::net::SocketAddr;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;
use testkit::{PATIENCE, let_time_pass, wait_until};

/// Changes that must be acknowledged between a fault and the next.
const BETWEEN: usize = 40;
/// The target of a compare of `mod_revision`.
const MOD: i32 = 2;

/// What all users share.
#[derive(Default)]
pub struct Users {
    /// Gives moments and values. All are different.
    clock: AtomicU64,
    /// The highest revision in any response.
    revision: AtomicI64,
    notes: Mutex<Notes>,
}

/// One client, which stays with its node.
struct User<'a> {
    users: &'a Users,
    node: SocketAddr,
    timeout: Duration,
    connection: Option<Connection>,
}

/// When a successful call began and ended, and the revision in its header.
#[derive(Clone, Copy)]
struct Done {
    call: u64,
    ret: u64,
    /// The highest revision in any response before it began.
    floor: i64,
    revision: i64,
}

impl Users {
    pub fn notes(&self) -> MutexGuard<'_, Notes> {
        self.notes.lock().expect("nobody panicked with it")
    }

    pub fn revision(&self) -> i64 {
        self.revision.load(Ordering::SeqCst)
    }

    fn tick(&self) -> u64 {
        self.clock.fetch_add(1, Ordering::SeqCst) + 1
    }

    const fn user(&self, node: SocketAddr, timeout: Duration) -> User<'_> {
        User { users: self, node, timeout, connection: None }
    }

    /// Puts a key that no watcher sees. Returns the next revision, from which on a watch is
    /// possible.
    pub fn begin_history(&self, node: SocketAddr) -> i64 {
        let request = PutRequest { key: "begin".into(), ..PutRequest::default() };
        let mut user = self.user(node, PATIENCE);
        wait_until("a put", || {
            user.call("KV/Put", &request, |put: &PutResponse| &put.header, &[]).is_some()
        });
        self.revision() + 1
    }

    /// Waits until more changes were acknowledged.
    pub fn wait_for_writes(&self) {
        let until = self.notes().acknowledged.len() + BETWEEN;
        wait_until("more acknowledged writes", || self.notes().acknowledged.len() >= until);
    }

    /// Reads all keys at this node, and retries until it answers.
    pub fn read_all(&self, node: SocketAddr) {
        wait_until("a read of all keys", || self.try_read_all(node, PATIENCE));
    }

    /// Returns whether the node has answered.
    pub fn try_read_all(&self, node: SocketAddr, timeout: Duration) -> bool {
        self.user(node, timeout).range(0..KEYS).is_some()
    }

    /// Makes random calls until `stop` is set.
    pub fn run(
        &self,
        node: SocketAddr,
        timeout: Duration,
        mut random: SimRandom,
        stop: &AtomicBool,
    ) {
        let mut user = self.user(node, timeout);
        while !stop.load(Ordering::Relaxed) {
            let n = random.below(KEYS);
            let keys = n..KEYS.min(n + 1 + random.below(4));
            match random.below(10) {
                0..3 => drop(user.range(keys)),
                3..6 => user.put(n),
                6 => user.delete(keys),
                _ => user.compare_and_swap(n),
            }
            let_time_pass(Duration::from_millis(random.below(12)));
        }
    }
}

/// One key has no `range_end`.
fn range_of(keys: &Range<u64>) -> RangeRequest {
    let range_end = if keys.end > keys.start + 1 { key(keys.end) } else { Vec::new() };
    RangeRequest {
        key: key(keys.start).into(),
        range_end: range_end.into(),
        ..RangeRequest::default()
    }
}

fn put_of(n: u64, value: u64) -> PutRequest {
    PutRequest { key: key(n).into(), value: value.to_string().into(), ..PutRequest::default() }
}

/// The value of a key among these.
fn value_of(kvs: &[KeyValue], n: u64) -> Option<u64> {
    Change::put(kvs.iter().find(|kv| kv.key == key(n))?).value
}

impl User<'_> {
    /// Makes a call. If its outcome is unknown, each of `writes` may take effect at any later time,
    /// or never.
    fn call<R: Message>(
        &mut self,
        method: &str,
        request: &impl Message,
        header: fn(&R) -> &Option<ResponseHeader>,
        writes: &[(u64, Action)],
    ) -> Option<(Done, R)> {
        let mut connection = self.connection.take().or_else(|| Connection::open(self.node).ok())?;
        let (floor, call) = (self.users.revision(), self.users.tick());
        let failure = match connection.call(method, request, self.timeout) {
            Ok(response) => {
                let revision = header(&response).as_ref().expect("a header").revision;
                self.users.revision.fetch_max(revision, Ordering::SeqCst);
                self.connection = Some(connection);
                return Some((Done { call, ret: self.users.tick(), floor, revision }, response));
            }
            Err(failure) => failure,
        };
        let mut notes = self.users.notes();
        let is =
            |status: Status| failure == Failure::Status(status.code as u8, status.message.into());
        if is(Status::NO_LEADER) || is(Status::TOO_MANY_REQUESTS) {
            notes.refused += usize::from(!writes.is_empty());
            return None;
        }
        // `Internal` means that a write was applied, but that its result could not be read in time.
        let passing = [Code::Unavailable, Code::Internal].map(|code| code as u8);
        let is_wrong = matches!(&failure, Failure::Status(code, _) if !passing.contains(code));
        notes.wrong_errors.extend(is_wrong.then(|| format!("{method}: {failure:?}")));
        for &(n, action) in writes {
            notes.history.push((key(n), Operation { call, ret: None, action }));
            notes.unknown.extend(written(action).map(|value| (key(n), value)));
        }
        None
    }

    /// Notes what a successful call did to each key.
    fn note(&self, done: Done, actions: impl IntoIterator<Item = (u64, Action)>) {
        let Done { call, ret, floor, revision } = done;
        let mut notes = self.users.notes();
        for (n, action) in actions {
            notes.history.push((key(n), Operation { call, ret: Some(ret), action }));
            let change = written(action).map(|value| Change { revision, key: key(n), value });
            notes.revisions.push((floor + i64::from(change.is_some()), revision));
            notes.acknowledged.extend(change);
        }
    }

    fn note_read(&self, done: Done, keys: Range<u64>, kvs: &[KeyValue]) {
        self.note(done, keys.clone().map(|n| (n, Action::Read(value_of(kvs, n)))));
        let found = kvs.iter().map(Change::put).collect();
        self.users.notes().reads.push(Read { revision: done.revision, keys, found });
    }

    fn range(&mut self, keys: Range<u64>) -> Option<Vec<KeyValue>> {
        let (done, range) =
            self.call("KV/Range", &range_of(&keys), |range: &RangeResponse| &range.header, &[])?;
        self.note_read(done, keys, &range.kvs);
        Some(range.kvs)
    }

    fn put(&mut self, n: u64) {
        let value = self.users.tick();
        let writes = [(n, Action::Write(Some(value)))];
        let put = self.call("KV/Put", &put_of(n, value), |put: &PutResponse| &put.header, &writes);
        if let Some((done, _)) = put {
            self.note(done, writes);
        }
    }

    fn delete(&mut self, keys: Range<u64>) {
        let RangeRequest { key, range_end, .. } = range_of(&keys);
        let request = DeleteRangeRequest { key, range_end, prev_kv: true };
        let writes: Vec<_> = keys.clone().map(|n| (n, Action::Write(None))).collect();
        let Some((done, response)) =
            self.call("KV/DeleteRange", &request, |r: &DeleteRangeResponse| &r.header, &writes)
        else {
            return;
        };
        assert_eq!(response.deleted as usize, response.prev_kvs.len(), "{response:?}");
        let action = |n| match value_of(&response.prev_kvs, n) {
            None => (n, Action::Read(None)),
            found => (n, Action::Swap { found, written: None }),
        };
        self.note(done, keys.map(action));
    }

    fn compare_and_swap(&mut self, n: u64) {
        let Some(seen) = self.range(n..n + 1) else { return };
        let (value, mod_revision) =
            (self.users.tick(), seen.first().map_or(0, |kv| kv.mod_revision));
        let request = TxnRequest {
            compare: vec![Compare {
                key: key(n).into(),
                target: MOD,
                mod_revision,
                ..Compare::default()
            }],
            success: vec![RequestOp {
                request_put: Some(put_of(n, value)),
                ..RequestOp::default()
            }],
            failure: vec![RequestOp {
                request_range: Some(range_of(&(n..n + 1))),
                ..RequestOp::default()
            }],
        };
        let writes = [(n, Action::Swap { found: value_of(&seen, n), written: Some(value) })];
        match self.call("KV/Txn", &request, |txn: &TxnResponse| &txn.header, &writes) {
            Some((done, txn)) if txn.succeeded => self.note(done, writes),
            Some((done, txn)) => {
                let found = &txn.responses[0].response_range.as_ref().expect("a range").kvs;
                assert_ne!(*found, seen, "a compare failed although it holds");
                self.users.notes().failed_compares += 1;
                self.note_read(done, n..n + 1, found);
            }
            None => {}
        }
    }
}

/// The new value of the key, unless the action only reads.
const fn written(action: Action) -> Option<Option<u64>> {
    match action {
        Action::Write(written) | Action::Swap { written, .. } => Some(written),
        Action::Read(_) => None,
    }
}
