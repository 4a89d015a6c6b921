//! A process whose cgroup is charged for the queues of its sockets.

use super::connection_memory::{MIB, Pretended, add, turn_until};
use super::*;
use crate::clients::client::LEAST_QUEUE_BYTES;
use crate::net::listeners::{Endpoint, Security};
use std::io::ErrorKind;

/// The share of the connections in these tests. The widest queue has an eighth of it.
const SHARE_BYTES: usize = 512 << 10;
/// The kernel exceeds a limit by up to one packet, which is this large on loopback.
const PACKET_BYTES: usize = 68 << 10;

fn charged(clock: &sim::SimClock, process_mib: u64) -> (Assembled, Rc<Pretended>) {
    let (mut loop_, heap) = (by_hand(clock), Rc::<Pretended>::default());
    heap.set(1, Some(0));
    let EventLoop { cx, acceptor, .. } = &mut loop_.it;
    cx.memory_gauge = memory_gauge::MemoryGauge::new(Some(heap.clone()), Arc::clone(&cx.clock));
    cx.limits.max_connections = 100;
    cx.limits.process_bytes = process_mib * MIB;
    cx.limits.connection_bytes = SHARE_BYTES;

    let queue_bytes = first_queue_bytes(Some(heap.clone()), Some(cx.limits.process_bytes));
    let mut listeners = Listeners::with_queues(queue_bytes);
    loop_.listen = testkit::reserve_address();
    listeners.bind(Endpoint::of_tcp(loop_.listen, Security::Plain), &*cx.network, LISTEN).unwrap();
    *acceptor = Acceptor::new(cx.now, listeners);
    (loop_, heap)
}

/// Connects a client, and returns it with its key.
fn connect(loop_: &mut Assembled, clock: &sim::SimClock) -> (Client, ClientKey) {
    let known = loop_.it.clients.keys();
    let mut client = add(loop_, clock, Request::Ping);
    client.set_write_timeout(Some(Duration::from_secs(10))).unwrap();
    assert_eq!(hear(&mut client), Some((1, 0)));
    (client, loop_.it.clients.keys().into_iter().find(|key| !known.contains(key)).unwrap())
}

/// Sends until a write would block.
fn flood(client: &mut Client) {
    client.set_nonblocking(true).unwrap();
    let pings = encoded(Request::Ping, 2..10_000);
    let error = std::iter::repeat_with(|| client.write(&pings)).find_map(Result::err).unwrap();
    assert_eq!(error.kind(), ErrorKind::WouldBlock);
}

fn put_frame(kib: usize) -> Vec<u8> {
    let mut batch = beachdb_base::batch::WriteBatch::new();
    batch.put(b"k", &vec![7; kib << 10]).unwrap();
    encoded(Request::Write { opcode: Opcode::Write, batch: testkit::batch_ref(&batch) }, [1])
}

/// Writes a value of this size, and waits for the reply.
fn put(it: &mut EventLoop, clock: &sim::SimClock, client: &mut Client, kib: usize) {
    let requests = it.cx.counters.requests;
    thread::scope(|scope| {
        scope.spawn(|| client.write_all(&put_frame(kib)).unwrap());
        turn_until(it, clock, |it| it.cx.counters.requests > requests);
    });
    assert_eq!(hear(client), Some((1, 0)));
}

/// Gives a connection `bytes` of output, and lets the kernel take what it can.
fn reply(it: &mut EventLoop, key: ClientKey, bytes: usize) {
    it.clients[key].connection.output_mut().extend(&vec![0; bytes]);
    for _ in 0..3 {
        it.clients.note_output(key);
        sending::send_all(&mut it.cx, &mut it.clients);
    }
}

/// Reads to the end of the stream while the loop runs. Returns how many bytes came.
fn read_all(it: &mut EventLoop, clock: &sim::SimClock, mut client: Client) -> io::Result<u64> {
    let reader = thread::spawn(move || io::copy(&mut client, &mut io::sink()));
    turn_until(it, clock, |_| reader.is_finished());
    reader.join().unwrap()
}

fn sweep(it: &mut EventLoop, clock: &sim::SimClock) {
    clock.advance(1_000_000_000);
    turn_until(it, clock, |_| true);
}

/// Guarantee: M16
#[test]
fn burst_cannot_fill_the_sockets_of_a_small_process() {
    let queued_bytes = |process_mib| {
        let clock = sim::SimClock::new();
        let (mut loop_, _heap) = charged(&clock, process_mib);
        let mut crowd = [(); 20].map(|()| connect(&mut loop_, &clock).0);
        crowd.iter_mut().for_each(flood);
        loop_.it.clients.queued_bytes(clock.now())
    };
    assert!((1..2 * 20 * LEAST_QUEUE_BYTES).contains(&queued_bytes(128)));
    assert!(queued_bytes(2_048) > SHARE_BYTES, "a large process keeps the kernel's sizes");
}

/// Guarantee: M16
#[test]
fn busy_sockets_divide_the_share_and_grow_when_others_close() {
    let clock = sim::SimClock::new();
    let (mut loop_, _heap) = charged(&clock, 128);
    let mut crowd = Vec::from([(); 10].map(|()| connect(&mut loop_, &clock)));
    let it = &mut loop_.it;
    let limits = |it: &EventLoop| {
        Vec::from_iter(it.clients.values().map(|client| client.queue_limit.unwrap() >> 10))
    };
    assert_eq!(limits(it), [8; 10]);

    // The first client sends little, and takes nothing from the others.
    put(it, &clock, &mut crowd[0].0, 20);
    for (client, _) in &mut crowd[1..] {
        put(it, &clock, client, 40);
    }
    assert_eq!(limits(it), [8, 64, 32, 21, 16, 12, 10, 9, 8, 8]);

    crowd.drain(1..6);
    turn_until(it, &clock, |it| it.clients.len() == 5);
    sweep(it, &clock);
    put(it, &clock, &mut crowd[0].0, 20);
    assert_eq!(limits(it), [8, 32, 32, 8, 8]);

    let (client, key) = &mut crowd[1];
    put(it, &clock, client, 400);
    flood(client);
    let bytes = it.clients[*key].queued_bytes();
    assert!((2 * LEAST_QUEUE_BYTES..64 << 10).contains(&bytes), "{bytes}");
}

/// Guarantee: M15, M16
#[test]
fn paused_reader_leaves_little_in_the_kernel_and_gets_its_whole_reply() {
    let clock = sim::SimClock::new();
    let (mut loop_, _heap) = charged(&clock, 128);
    let (client, key) = connect(&mut loop_, &clock);
    let it = &mut loop_.it;
    reply(it, key, 4 << 20);
    (0..20).for_each(|_| sweep(it, &clock));
    assert!(it.clients[key].queued_bytes() <= SHARE_BYTES / 8 + 2 * PACKET_BYTES);

    client.shutdown(Shutdown::Write).unwrap();
    assert_eq!(read_all(it, &clock, client).unwrap(), 4 << 20);
}

#[test]
fn kernel_takes_the_last_replies_of_a_stopping_node_if_they_fit() {
    let takes_all = |heap_mib| {
        let clock = sim::SimClock::new();
        let (mut loop_, heap) = charged(&clock, 128);
        let (_client, key) = connect(&mut loop_, &clock);
        let it = &mut loop_.it;
        heap.set(heap_mib, Some(0));
        reply(it, key, 512 << 10);
        sweep(it, &clock);
        assert!(it.clients.output_bytes() > 0);

        it.stopping.drained(&mut it.cx, &mut it.clients);
        sending::send_all(&mut it.cx, &mut it.clients);
        it.clients[key].connection.output().is_empty()
    };
    assert_eq!([95, 96].map(takes_all), [true, false]);
}

#[test]
fn frame_timeout_spares_a_client_that_its_small_queue_slows() {
    let times_out = |(kib, seconds): (usize, u32)| {
        let clock = sim::SimClock::new();
        let (mut loop_, _heap) = charged(&clock, 128);
        let (mut client, _) = connect(&mut loop_, &clock);
        let it = &mut loop_.it;
        it.cx.limits.timeouts.frame = 3_000_000_000;
        for part in put_frame(400).chunks(kib << 10).take(20) {
            let read = it.cx.counters.bytes_in + part.len() as u64;
            client.write_all(part).unwrap();
            turn_until(it, &clock, |it| it.cx.counters.bytes_in == read);
            (0..seconds).for_each(|_| sweep(it, &clock));
            if it.cx.counters.timeouts > 0 {
                return true;
            }
        }
        false
    };
    assert_eq!([(12, 1), (4, 1), (16, 3)].map(times_out), [false, true, true]);
}

/// Guarantee: M16
#[test]
fn short_memory_resets_full_sockets_before_idle_ones() {
    let clock = sim::SimClock::new();
    let (mut loop_, heap) = charged(&clock, 2_048);
    let [(_idle, idle_key), (stalled, key)] = [(); 2].map(|()| connect(&mut loop_, &clock));
    let it = &mut loop_.it;

    heap.set(1_200, Some(300 * MIB));
    sweep(it, &clock);
    assert_eq!(it.clients.len(), 2, "the queues belong to other sockets");

    // The connection looks idle, because the kernel takes the whole reply.
    heap.set(1_190, Some(300 * MIB));
    reply(it, key, 256 << 10);
    it.cx.limits.connection_bytes = 32 << 10;
    sweep(it, &clock);
    assert_eq!(it.clients.len(), 2, "there is enough memory");

    heap.set(1_200, Some(300 * MIB));
    sweep(it, &clock);
    assert_eq!(it.clients.keys(), [idle_key]);
    assert_eq!(read_all(it, &clock, stalled).unwrap_err().kind(), ErrorKind::ConnectionReset);
}

/// Guarantee: M16
#[test]
fn last_reply_is_discarded_only_if_it_stays_unread_while_sockets_fill_the_memory() {
    const BYTES: usize = 256 << 10;
    let read = |heap_mib, socket_mib, is_late| {
        let clock = sim::SimClock::new();
        let (mut loop_, heap) = charged(&clock, 2_048);
        let (client, key) = connect(&mut loop_, &clock);
        let it = &mut loop_.it;
        heap.set(heap_mib, Some(socket_mib * MIB));
        reply(it, key, BYTES);
        client.shutdown(Shutdown::Write).unwrap();
        sweep(it, &clock);
        turn_until(it, &clock, |it| it.clients.values().all(|it| it.lingering.is_some()));
        if is_late {
            sweep(it, &clock);
            assert!(it.clients.is_empty());
        }
        read_all(it, &clock, client).map_err(|e| e.kind())
    };
    assert_eq!(read(1_000, 300, true), Err(ErrorKind::ConnectionReset));
    let spared = [read(1_000, 300, false), read(900, 300, true), read(1_200, 200, true)];
    assert_eq!(spared, [Ok(BYTES as u64); 3]);
}
