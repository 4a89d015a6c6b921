//! [`Queue`]: the records between the event loops and the writer. It aggregates refusals, and
//! decides which records are dropped.

use super::keys::Access;
use super::record::{Outcome, Record};
use beachdb_proto::ErrorCode;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// In one period, this many refusals of a kind get their own lines. One summary counts the others.
pub(super) const LINES_PER_KIND: u64 = 5;
/// The most kinds of refusals in one period. Users and unauthenticated clients each have so many.
pub(super) const MAX_KINDS: usize = 64;

/// Refusals are of one kind if they have the same user, host, operation, and error.
type Kind = (Option<Arc<str>>, IpAddr, &'static str, ErrorCode);

/// Numbers of lines that were not written.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Dropped {
    pub actions: u64,
    pub refusals: u64,
}

impl Dropped {
    pub(super) const fn add(&mut self, record: &Record) {
        if record.is_refusal() {
            self.refusals += 1;
        } else {
            self.actions += 1;
        }
    }
}

/// The writer's next work.
#[derive(Debug, Default)]
pub(super) struct Work {
    pub records: Vec<Record>,
    pub must_reopen: bool,
    /// No further records follow.
    pub is_last: bool,
}

#[derive(Default)]
struct State {
    work: Work,
    /// The memory of the records in `work`.
    bytes: usize,
    /// The refusals of this period: first of unauthenticated clients, then of users. Each kind has
    /// its number of refusals, and its summary.
    refusals: [BTreeMap<Kind, (u64, Record)>; 2],
    /// Since the start of the process.
    dropped: Dropped,
    /// The writer waits for a record. While it is busy, a new record needs no system call.
    is_writer_idle: bool,
}

/// The queue that all loops of a process share. Its lock is never held during I/O.
pub struct Queue {
    has_puts: bool,
    max_bytes: usize,
    state: Mutex<State>,
    changed: Condvar,
}

impl Queue {
    pub(super) fn new(has_puts: bool, max_bytes: usize) -> Self {
        Self { has_puts, max_bytes, state: Mutex::default(), changed: Condvar::new() }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether puts get lines.
    pub(super) const fn has_puts(&self) -> bool {
        self.has_puts
    }

    pub(super) fn push(&self, record: Record) {
        let state = &mut *self.state();
        if state.aggregate(&record) {
            state.enqueue(record, self.max_bytes);
        }
        if std::mem::take(&mut state.is_writer_idle) {
            self.changed.notify_one();
        }
    }

    /// Asks the writer to open the file's path again.
    pub fn reopen(&self) {
        self.state().work.must_reopen = true;
        self.changed.notify_one();
    }

    /// Asks the writer to write the remaining records, and to end.
    pub(super) fn close(&self) {
        self.state().work.is_last = true;
        self.changed.notify_one();
    }

    pub fn dropped(&self) -> Dropped {
        self.state().dropped
    }

    /// Counts lines that the writer could not write.
    pub(super) fn count_dropped(&self, lines: Dropped) {
        let dropped = &mut self.state().dropped;
        dropped.actions += lines.actions;
        dropped.refusals += lines.refusals;
    }

    /// Waits at most `timeout` for work, and takes it. The next records go into `spare`.
    pub(super) fn take(&self, timeout: Duration, spare: Vec<Record>) -> Work {
        let mut state = self.state();
        if state.work.records.is_empty() && !state.work.must_reopen && !state.work.is_last {
            state.is_writer_idle = true;
            let waited = self.changed.wait_timeout(state, timeout);
            state = waited.unwrap_or_else(PoisonError::into_inner).0;
        }

        state.is_writer_idle = false;
        state.bytes = 0;
        std::mem::replace(&mut state.work, Work { records: spare, ..Work::default() })
    }

    /// Begins a new period of refusals, and returns the summaries of the last one.
    pub(super) fn end_period(&self) -> impl Iterator<Item = Record> {
        let refusals = std::mem::take(&mut self.state().refusals);
        let summaries = refusals.into_iter().flat_map(BTreeMap::into_values);
        summaries.map(|(_, summary)| summary).filter(|summary| summary.repeats > 0)
    }
}

impl State {
    /// Counts a refusal. Returns whether the record gets its own line.
    fn aggregate(&mut self, record: &Record) -> bool {
        let Outcome::Refused(error) = record.outcome else { return true };
        let kind = (record.user.clone(), record.client.ip(), record.request.operation(), error);
        let kinds = &mut self.refusals[usize::from(record.is_authenticated)];
        if kinds.len() == MAX_KINDS && !kinds.contains_key(&kind) {
            self.dropped.add(record);
            return false;
        }

        let (count, summary) = kinds.entry(kind).or_insert_with(|| (0, record.summary()));
        *count += 1;
        summary.repeats = count.saturating_sub(LINES_PER_KIND);
        (summary.unix_ms, summary.client) = (record.unix_ms, record.client);
        summary.repeats == 0
    }

    fn enqueue(&mut self, record: Record, max_bytes: usize) {
        // While the writer lags, the less important lines leave space for the others.
        let quarters = match record.request.keys.access() {
            _ if record.is_refusal() => 1,
            Some(Access::Put) => 3,
            _ => 4,
        };
        let bytes = self.bytes + record.memory_bytes();
        if bytes > max_bytes / 4 * quarters {
            return self.dropped.add(&record);
        }
        self.bytes = bytes;
        self.work.records.push(record);
    }
}
