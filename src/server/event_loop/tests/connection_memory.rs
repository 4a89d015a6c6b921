//! A process that is short of memory.

use super::*;
use crate::daemon::system::Heap;
use beachdb_env::os::UsedMemory;
use std::cell::Cell;

pub(super) const MIB: u64 = 1 << 20;

/// The memory of a process.
#[derive(Default)]
pub(super) struct Pretended {
    used: Cell<UsedMemory>,
    /// The part of the heap that a trim returns.
    free_bytes: Cell<u64>,
}

impl Pretended {
    pub fn set(&self, heap_mib: u64, socket_bytes: Option<u64>) {
        self.used.set(UsedMemory { heap_bytes: heap_mib * MIB, socket_bytes });
    }
}

impl Heap for Pretended {
    fn used_memory(&self) -> Option<UsedMemory> {
        Some(self.used.get())
    }

    fn trim(&self) {
        let used = self.used.get();
        self.used.set(UsedMemory { heap_bytes: used.heap_bytes - self.free_bytes.take(), ..used });
    }
}

/// Runs turns until `done`.
pub(super) fn turn_until(
    it: &mut EventLoop,
    clock: &sim::SimClock,
    done: impl Fn(&EventLoop) -> bool,
) {
    let is_done = (0..5_000).any(|_| {
        let events = events_of(it);
        it.turn(clock.now(), &events).unwrap();
        done(it)
    });
    assert!(is_done);
}

/// Connects a client that sends `request`, and waits until the loop has decided about it.
pub(super) fn add(loop_: &mut Assembled, clock: &sim::SimClock, request: Request<'_>) -> Client {
    let handled = |it: &EventLoop| it.cx.counters.requests + it.cx.counters.refused;
    let before = handled(&loop_.it);
    let mut client = Client::connect(loop_.listen).unwrap();
    client.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
    send(&mut client, request, 1);
    clock.advance(500_000_000);
    turn_until(&mut loop_.it, clock, |it| handled(it) > before);
    client
}

/// A loop whose share is two connections. Its first client waits for a reply.
fn with_share_of_two(clock: &sim::SimClock) -> (Assembled, Rc<Pretended>, Client) {
    let (mut loop_, heap) = (by_hand(clock), Rc::<Pretended>::default());
    let first = add(&mut loop_, clock, GET);
    let cx = &mut loop_.it.cx;
    cx.memory_gauge = memory_gauge::MemoryGauge::new(Some(heap.clone()), Arc::clone(&cx.clock));
    cx.limits.process_bytes = 800 * MIB;
    cx.limits.connection_bytes = 2 * loop_.it.clients.buffer_bytes();
    (loop_, heap, first)
}

const REFUSED: Option<(u64, u32)> = Some((0, ErrorCode::TooManyConnections.status()));

/// Guarantee: M16
#[test]
fn short_memory_refuses_only_connections_beyond_their_share() {
    let clock = sim::SimClock::new();
    let (mut loop_, heap, _first) = with_share_of_two(&clock);
    heap.set(601, None);
    let mut second = add(&mut loop_, &clock, Request::Ping);
    assert_eq!(hear(&mut second), Some((1, 0)));
    assert_eq!(hear(&mut add(&mut loop_, &clock, Request::Ping)), REFUSED);

    // An idle client is evicted.
    clock.advance(10_000_000_000);
    let mut third = add(&mut loop_, &clock, Request::Ping);
    assert_eq!(hear(&mut third), Some((1, 0)));
    assert_eq!(hear(&mut second), Some((0, ErrorCode::IdleTimeout.status())));

    heap.free_bytes.set(2 * MIB);
    assert_eq!(hear(&mut add(&mut loop_, &clock, Request::Ping)), Some((1, 0)));
}

/// Guarantee: M16
#[test]
fn short_memory_closes_idle_connections_and_then_the_newest() {
    let clock = sim::SimClock::new();
    let (mut loop_, heap, _first) = with_share_of_two(&clock);
    let mut idle = add(&mut loop_, &clock, Request::Ping);
    assert_eq!(hear(&mut idle), Some((1, 0)));
    let [_older, _old, mut newest] = [(); 3].map(|()| add(&mut loop_, &clock, GET));

    let Assembled { it, small, .. } = &mut loop_;
    heap.set(699, None);
    clock.advance(500_000_000);
    turn_until(it, &clock, |_| true);
    assert_eq!(it.clients.len(), 5);

    heap.set(701, None);
    clock.advance(500_000_000);
    turn_until(it, &clock, |it| it.cx.counters.refused > 0);
    assert_eq!([hear(&mut idle), hear(&mut newest)], [None; 2]);

    // The memory is still short, but the others take less than twice their share.
    clock.advance(1_000_000_000);
    turn_until(it, &clock, |it| it.clients.len() == 3);
    assert_eq!((it.cx.counters.refused, small.borrow().closed), (2, 2));
}

/// Guarantee: M4
#[test]
fn stalled_request_refuses_large_ones_only_until_the_frame_timeout() {
    let clock = sim::SimClock::new();
    let Assembled { mut it, listen, .. } = by_hand(&clock);
    it.cx.limits.memory.queued_bytes = 8 << 10;
    let mut batch = beachdb_base::batch::WriteBatch::new();
    batch.put(b"k", &vec![7; 100 << 10]).unwrap();
    let write = Request::Write { opcode: Opcode::Write, batch: testkit::batch_ref(&batch) };
    let frame = encoded(write, [1]);
    let begin = |it: &mut EventLoop, kib: usize| {
        let read = it.cx.counters.bytes_in + (kib << 10) as u64;
        let mut client = Client::connect(listen).unwrap();
        client.write_all(&frame[..kib << 10]).unwrap();
        turn_until(it, &clock, |it| it.cx.counters.bytes_in == read);
        client
    };

    let mut stalled = begin(&mut it, 40);
    assert_eq!(hear(&mut begin(&mut it, 30)), Some((1, ErrorCode::Busy.status())));

    clock.advance(PATIENT.frame + 1);
    turn_until(&mut it, &clock, |it| it.cx.counters.timeouts > 0);
    let _next = begin(&mut it, 30);
    assert_eq!(hear(&mut stalled).map(|(_, status)| status), Some(ErrorCode::SlowFrame.status()));
    assert_eq!((it.clients.input_bytes(), it.cx.counters.skipped_frames), (30 << 10, 1));
}
