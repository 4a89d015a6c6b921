//! The flight recorder: the last events of a node in a fixed amount of memory, always on.
//!
//! ```text
//!  the loop ── TraceRing::record ──► [slot][slot]… ──► TraceReader::records ── any thread, even
//!                one writer          6 words each        no lock, no wait      one that panics
//! ```
//!
//! Invariants:
//! - Only the owner of the [`TraceRing`] writes. A reader sees each event whole or not at all: the
//!   first word of a slot names the event that is in it, is 0 while it is being written, and is
//!   looked at before and after the others.
//! - After start-up only a reader's result is allocated. The recorder reads no clock: the caller
//!   passes the time.
//! - Frequent events are recorded at most once a second, with their number ([`Burst`]). Repeated
//!   slow operations are recorded only if one is much slower than the others ([`Peak`]). So a
//!   thousand refusals or a slow disk do not overwrite the election that explains them.

use super::Nanos;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering, fence};

/// Roles by their number in a record.
const ROLES: [&str; 4] = ["follower", "pre-candidate", "candidate", "leader"];

/// What happened.
#[derive(Clone, Copy, PartialEq, Eq, Debug, serde::Serialize)]
#[serde(tag = "event", rename_all = "snake_case")]
#[non_exhaustive]
#[expect(missing_docs, reason = "`proto-spec/trace.md` describes the fields")]
pub enum TraceEvent {
    /// Role, term, or leader changed.
    RoleChange { term: u64, role: &'static str, leader: u64 },
    /// A log group was written and synced, and that took long.
    LogSync { records: u64, bytes: u64, ns: u64 },
    /// A memtable was frozen.
    MemtableFrozen { entries: u64, bytes: u64 },
    /// A flush finished and its sstable is in the manifest.
    Flush { table: u64, bytes: u64, ns: u64 },
    /// Requests were refused because a queue was full or writes stalled.
    Busy { queued: u64, count: u64 },
    /// Deadlines of requests passed before they were proposed.
    Expired { late_ns: u64, count: u64 },
    /// The node began or ended a state in which it takes no writes.
    ReadOnly { on: bool },
    /// A compaction finished and its sstables are in the manifest.
    Compaction { level: u64, bytes: u64, ns: u64 },
    /// Writes were held because flush or compaction lag.
    WritesHeld { ns: u64, count: u64 },
    /// An iteration of the event loop took long; no client was served in that time.
    LoopStall { ns: u64 },
    /// Client connections came and went, since the last such event.
    Connections { opened: u64, closed: u64, refused: u64 },
    /// The connection to another node was established.
    PeerUp { node: u64 },
    /// The connection to another node broke.
    PeerDown { node: u64 },
    /// Another node has a snapshot that this one sent.
    SnapshotSent { node: u64, index: u64, bytes: u64 },
    /// A snapshot of the leader replaced this node's state.
    SnapshotInstalled { index: u64 },
    /// More than 1 % of the requests exceeded the latency bound.
    SlowRequests { slow: u64, requests: u64, bound_ns: u64 },
    /// An event that this version does not know, as it was found in a dump.
    Unknown { kind: u32, numbers: [u64; 3] },
}

impl TraceEvent {
    /// As in a record: the kind, and three numbers. `proto-spec/trace.md` lists them.
    #[must_use]
    pub(crate) fn to_numbers(self) -> (u32, [u64; 3]) {
        match self {
            Self::RoleChange { term, role, leader } => {
                let role = ROLES.iter().position(|name| *name == role).unwrap_or(ROLES.len());
                (1, [term, role as u64, leader])
            }
            Self::LogSync { records, bytes, ns } => (2, [records, bytes, ns]),
            Self::MemtableFrozen { entries, bytes } => (3, [entries, bytes, 0]),
            Self::Flush { table, bytes, ns } => (4, [table, bytes, ns]),
            Self::Busy { queued, count } => (5, [queued, count, 0]),
            Self::Expired { late_ns, count } => (6, [late_ns, count, 0]),
            Self::ReadOnly { on } => (7, [on.into(), 0, 0]),
            Self::Compaction { level, bytes, ns } => (8, [level, bytes, ns]),
            Self::WritesHeld { ns, count } => (9, [ns, count, 0]),
            Self::LoopStall { ns } => (10, [ns, 0, 0]),
            Self::Connections { opened, closed, refused } => (11, [opened, closed, refused]),
            Self::PeerUp { node } => (12, [node, 0, 0]),
            Self::PeerDown { node } => (13, [node, 0, 0]),
            Self::SnapshotSent { node, index, bytes } => (14, [node, index, bytes]),
            Self::SnapshotInstalled { index } => (15, [index, 0, 0]),
            Self::SlowRequests { slow, requests, bound_ns } => (16, [slow, requests, bound_ns]),
            Self::Unknown { kind, numbers } => (kind, numbers),
        }
    }

    /// Decodes an event. Numbers that this version does not understand are preserved in
    /// [`TraceEvent::Unknown`].
    #[must_use]
    pub fn from_numbers(kind: u32, numbers: [u64; 3]) -> Self {
        let [a, b, c] = numbers;
        let known = match (kind, b) {
            (1, 0..4) => Self::RoleChange { term: a, role: ROLES[b as usize], leader: c },
            (2, _) => Self::LogSync { records: a, bytes: b, ns: c },
            (3, _) => Self::MemtableFrozen { entries: a, bytes: b },
            (4, _) => Self::Flush { table: a, bytes: b, ns: c },
            (5, _) => Self::Busy { queued: a, count: b },
            (6, _) => Self::Expired { late_ns: a, count: b },
            (7, _) => Self::ReadOnly { on: a == 1 },
            (8, _) => Self::Compaction { level: a, bytes: b, ns: c },
            (9, _) => Self::WritesHeld { ns: a, count: b },
            (10, _) => Self::LoopStall { ns: a },
            (11, _) => Self::Connections { opened: a, closed: b, refused: c },
            (12, _) => Self::PeerUp { node: a },
            (13, _) => Self::PeerDown { node: a },
            (14, _) => Self::SnapshotSent { node: a, index: b, bytes: c },
            (15, _) => Self::SnapshotInstalled { index: a },
            (16, _) => Self::SlowRequests { slow: a, requests: b, bound_ns: c },
            _ => return Self::Unknown { kind, numbers },
        };
        if known.to_numbers() == (kind, numbers) { known } else { Self::Unknown { kind, numbers } }
    }

    /// The duration of the event, if it has one.
    #[must_use]
    pub const fn duration_ns(self) -> Option<u64> {
        match self {
            Self::LogSync { ns, .. }
            | Self::Flush { ns, .. }
            | Self::Compaction { ns, .. }
            | Self::LoopStall { ns } => Some(ns),
            _ => None,
        }
    }
}

/// An event with its time and number.
#[derive(Clone, Copy, PartialEq, Eq, Debug, serde::Serialize)]
pub struct TraceRecord {
    /// Counts every event since start-up, also those no longer in the ring.
    pub number: u64,
    /// When.
    #[serde(rename = "at_ns")]
    pub at: Nanos,
    /// The event.
    #[serde(flatten)]
    pub event: TraceEvent,
}

/// One event: its number + 1, or 0 while it is written; its time; its kind; its numbers.
type Slot = [AtomicU64; 6];

#[derive(Debug)]
struct Slots {
    slots: Box<[Slot]>,
    recorded: AtomicU64,
}

/// A ring buffer of the last events. It has one writer.
#[derive(Debug)]
pub struct TraceRing(Arc<Slots>);

impl TraceRing {
    /// A ring of `capacity` events, at least 1; its memory is reserved now.
    #[must_use]
    pub fn new(capacity: usize) -> Self {
        let slots = (0..capacity.max(1)).map(|_| Slot::default()).collect();
        Self(Arc::new(Slots { slots, recorded: AtomicU64::new(0) }))
    }

    /// Records an event, over the oldest one when full.
    pub fn record(&mut self, at: Nanos, event: TraceEvent) {
        let number = self.0.recorded.load(Ordering::Relaxed);
        let slot = &self.0.slots[(number % self.0.slots.len() as u64) as usize];
        let (kind, [a, b, c]) = event.to_numbers();
        slot[0].store(0, Ordering::Relaxed);
        fence(Ordering::Release);
        for (word, value) in slot[1..].iter().zip([at.0, kind.into(), a, b, c]) {
            word.store(value, Ordering::Relaxed);
        }
        slot[0].store(number + 1, Ordering::Release);
        self.0.recorded.store(number + 1, Ordering::Release);
    }

    /// For other threads.
    #[must_use]
    pub fn reader(&self) -> TraceReader {
        TraceReader(Arc::clone(&self.0))
    }

    /// The last events, at most `count`, oldest first.
    #[must_use]
    pub fn last(&self, count: usize) -> Vec<TraceRecord> {
        self.0.last(count)
    }
}

/// Reads a [`TraceRing`] while another thread writes to it.
#[derive(Clone, Debug)]
pub struct TraceReader(Arc<Slots>);

impl TraceReader {
    /// Events recorded since start-up.
    #[must_use]
    pub fn recorded(&self) -> u64 {
        self.0.recorded.load(Ordering::Acquire)
    }

    /// The events in the ring, oldest first, without those that are overwritten meanwhile.
    #[must_use]
    pub fn records(&self) -> Vec<TraceRecord> {
        self.0.last(usize::MAX)
    }
}

impl Slots {
    fn last(&self, count: usize) -> Vec<TraceRecord> {
        let to = self.recorded.load(Ordering::Acquire);
        let from = to.saturating_sub(self.slots.len().min(count) as u64);
        (from..to).filter_map(|number| self.read(number)).collect()
    }

    fn read(&self, number: u64) -> Option<TraceRecord> {
        let slot = &self.slots[(number % self.slots.len() as u64) as usize];
        let before = slot[0].load(Ordering::Acquire);
        let [at, kind, a, b, c] = [1, 2, 3, 4, 5].map(|n: usize| slot[n].load(Ordering::Relaxed));
        fence(Ordering::Acquire);
        let is_whole = before == number + 1 && slot[0].load(Ordering::Relaxed) == before;
        is_whole.then(|| TraceRecord {
            number,
            at: Nanos(at),
            event: TraceEvent::from_numbers(kind as u32, [a, b, c]),
        })
    }
}

/// The shortest time between two recorded events of a frequent kind.
const BURST_NS: u64 = 1_000_000_000;

/// Counts frequent events. The first one is reported immediately, and those of the next second are
/// reported together.
#[derive(Clone, Copy, Debug, Default)]
pub struct Burst {
    told: Option<Nanos>,
    count: u64,
    most: u64,
}

impl Burst {
    /// One more, of this size.
    pub fn note(&mut self, size: u64) {
        self.count += 1;
        self.most = self.most.max(size);
    }

    /// Returns the number of events since the last report, and their largest value. Returns `None`
    /// if no report is due.
    pub fn take(&mut self, now: Nanos) -> Option<(u64, u64)> {
        if self.count == 0 || self.told.is_some_and(|at| now.since(at) < BURST_NS) {
            return None;
        }
        let told = (self.count, self.most);
        *self = Self { told: Some(now), count: 0, most: 0 };
        Some(told)
    }
}

/// Limits the reports of slow operations to a few per second. Within a second of a report, only an
/// operation that took at least twice as long is reported.
#[derive(Clone, Copy, Debug, Default)]
pub struct Peak {
    told: Option<(Nanos, u64)>,
}

impl Peak {
    /// Whether an operation that took `ns` should be recorded.
    pub fn stands_out(&mut self, now: Nanos, ns: u64) -> bool {
        let hidden = self.told.is_some_and(|(at, told_ns)| {
            now.since(at) < BURST_NS && ns < told_ns.saturating_mul(2)
        });
        if !hidden {
            self.told = Some((now, ns));
        }
        !hidden
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_ring_keeps_the_last_events_in_order() {
        let mut ring = TraceRing::new(3);
        for ns in 0..5 {
            ring.record(Nanos(ns), TraceEvent::LoopStall { ns });
        }
        let numbers = |records: Vec<TraceRecord>| -> Vec<u64> {
            records.iter().map(|record| record.number).collect()
        };
        assert_eq!(numbers(ring.reader().records()), [2, 3, 4]);
        assert_eq!(numbers(ring.last(2)), [3, 4]);
        assert_eq!(ring.reader().recorded(), 5);
    }

    #[test]
    fn every_event_is_the_same_from_its_numbers() {
        for kind in 0..20 {
            for numbers in [[0, 0, 0], [1, 2, 3], [7, 4, 9], [u64::MAX; 3]] {
                let event = TraceEvent::from_numbers(kind, numbers);
                assert_eq!(event.to_numbers(), (kind, numbers), "{event:?}");
            }
        }
        let unknown =
            |kind| matches!(TraceEvent::from_numbers(kind, [1, 0, 0]), TraceEvent::Unknown { .. });
        assert_eq!((0..20).filter(|kind| !unknown(*kind)).count(), 16);
    }

    /// A reader in another thread never sees half of one event and half of another.
    #[test]
    #[expect(clippy::disallowed_methods, reason = "two threads are the point")]
    fn events_are_read_whole_while_others_are_written() {
        const EVENTS: u64 = if cfg!(miri) { 500 } else { 200_000 };
        let mut ring = TraceRing::new(4);
        let reader = ring.reader();
        let reading = std::thread::spawn(move || {
            while reader.recorded() < EVENTS {
                for TraceRecord { number, at, event } in reader.records() {
                    let expected =
                        TraceEvent::LogSync { records: number, bytes: number, ns: number };
                    assert_eq!((at, event), (Nanos(number), expected));
                }
            }
        });
        for n in 0..EVENTS {
            ring.record(Nanos(n), TraceEvent::LogSync { records: n, bytes: n, ns: n });
        }
        reading.join().expect("it sees whole events");
    }

    #[test]
    fn a_flood_is_told_once_a_second_with_its_number() {
        let mut burst = Burst::default();
        let mut told = Vec::new();
        for ms in 0..2_500 {
            burst.note(ms);
            told.extend(burst.take(Nanos(ms * 1_000_000)));
        }
        assert_eq!(told, [(1, 0), (1_000, 1_000), (1_000, 2_000)]);
        assert_eq!(burst.take(Nanos(3_000_000_000)), Some((499, 2_499)), "the rest");
        assert_eq!(burst.take(Nanos(9_000_000_000)), None);
    }

    #[test]
    fn of_what_always_takes_long_one_a_second_is_told_and_what_stands_out() {
        let mut peak = Peak::default();
        let told = (0..100).filter(|n| {
            let ns = if *n == 50 { 300 } else { 30 + n % 7 };
            peak.stands_out(Nanos(n * 30_000_000), ns)
        });
        assert_eq!(told.collect::<Vec<_>>(), [0, 34, 50, 84]);
    }
}
