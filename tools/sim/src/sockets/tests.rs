//! The behaviors of TCP on which the server relies.

use super::*;
use crate::net::{Net, Quality};
use beachdb_base::{Nanos, RegionId};
use beachdb_env::net::{Listener, Network, Place, Stream};
use beachdb_env::sim::SimRandom;
use std::io::ErrorKind;
use std::net::SocketAddr;

const CLIENT: super::Poller = (0, RegionId::FIRST);
const SERVER: SocketAddr = SocketAddr::new(ip_of(1), 7400);
const BUFFER_BYTES: usize = 100;

/// Host 0 dials host 1.
struct Pair {
    tcp: SharedTcp,
    now: Nanos,
    listener: Box<dyn Listener>,
}

impl Pair {
    fn new(loss_ppm: u64) -> Self {
        let quality = Quality {
            loss_ppm,
            duplicate_ppm: 0,
            slow_ppm: 0,
            delay_min: 1_000,
            delay_max: 900_000,
            delay_slow: 0,
            reorder: true,
            bandwidth: 0,
        };
        let settings = Settings {
            buffer_bytes: BUFFER_BYTES,
            backlog: 2,
            short_one_in: 3,
            client_delay: (1, 2),
        };
        let tcp = Tcp::new(2, Net::new(2, quality, SimRandom::new(1)), settings, SimRandom::new(2));
        let listener =
            Host::new(&tcp, (1, RegionId::FIRST), false).listen(&Place::Tcp(SERVER), 9).unwrap();
        Self { tcp, now: Nanos::ZERO, listener }
    }

    fn pass(&mut self, ms: u64) {
        self.now = self.now.plus(ms * 1_000_000);
        self.tcp.borrow_mut().advance_to(self.now);
    }

    fn dial(&self, to: SocketAddr) -> Box<dyn Stream> {
        Host::new(&self.tcp, CLIENT, false).dial(to, None)
    }

    fn connect(&mut self) -> (Box<dyn Stream>, Box<dyn Stream>) {
        let client = self.dial(SERVER);
        self.pass(20_000);
        (client, self.listener.accept().unwrap().0)
    }
}

fn read(stream: &dyn Stream) -> Result<usize, ErrorKind> {
    stream.receive(&mut [0; 1_000]).map_err(|error| error.kind())
}

#[test]
fn stream_survives_loss_and_short_writes() {
    let mut pair = Pair::new(200_000);
    let (client, server) = pair.connect();
    let sent: Vec<u8> = (0..5_000_u32).map(|n| n as u8).collect();

    let (mut offset, mut received, mut buffer) = (0, Vec::new(), [0; 64]);
    for _ in 0..2_000 {
        offset += client.send(&sent[offset..]).unwrap_or(0);
        pair.pass(100);
        let len = server.receive(&mut buffer).unwrap_or(0);
        received.extend_from_slice(&buffer[..len]);
    }
    assert_eq!(received, sent);
    assert!(client.tcp_counters().unwrap().retransmitted > 0);
}

#[test]
fn full_buffers_block_until_an_edge() {
    let mut pair = Pair::new(0);
    let (mut client, server) = pair.connect();
    client.register(5).unwrap();

    let mut taken = 0;
    for _ in 0..100 {
        taken += client.send(&[7; 30]).unwrap_or(0);
        pair.pass(10);
    }
    assert_eq!(taken, 2 * BUFFER_BYTES);
    pair.tcp.borrow_mut().take_events(CLIENT);
    pair.pass(5_000);
    assert_eq!(pair.tcp.borrow_mut().take_events(CLIENT), []);

    assert_eq!(read(&*server), Ok(BUFFER_BYTES));
    pair.pass(10);
    assert!(pair.tcp.borrow_mut().take_events(CLIENT)[0].is_writable);
}

#[test]
fn close_with_unread_bytes_resets() {
    for (reads, end) in [(true, Ok(0)), (false, Err(ErrorKind::ConnectionReset))] {
        let mut pair = Pair::new(0);
        let (client, server) = pair.connect();
        client.send(b"x").unwrap();
        pair.pass(10);
        if reads {
            assert_eq!(read(&*server), Ok(1));
        }
        drop(server);
        pair.pass(10);
        assert_eq!(read(&*client), end);
    }
}

#[test]
fn vanished_host_resets_only_after_its_return() {
    let mut pair = Pair::new(0);
    let (client, server) = pair.connect();
    pair.tcp.borrow_mut().power_off(1);
    drop(server);
    client.send(b"x").unwrap();
    pair.pass(60_000);
    assert_eq!(read(&*client), Err(ErrorKind::WouldBlock));

    pair.tcp.borrow_mut().power_on(1);
    pair.pass(2_000);
    assert_eq!(read(&*client), Err(ErrorKind::ConnectionReset));
}

#[test]
fn new_connection_overtakes_a_broken_one() {
    let mut pair = Pair::new(0);
    let (old_client, old_server) = pair.connect();
    old_client.send(b"x").unwrap();
    pair.tcp.borrow_mut().reset_connections(0);
    assert_eq!(read(&*old_client), Err(ErrorKind::ConnectionReset));

    let client = pair.dial(SERVER);
    pair.pass(2);
    client.send(b"y").unwrap();
    pair.pass(1);
    assert_eq!(read(&*pair.listener.accept().unwrap().0), Ok(1));
    assert_eq!(read(&*old_server), Err(ErrorKind::WouldBlock));
    pair.pass(1_000);
    assert_eq!([read(&*old_server), read(&*old_server)], [Ok(1), Ok(0)]);
}

#[test]
fn closed_port_refuses_and_full_queue_waits() {
    let mut pair = Pair::new(0);
    let refused = pair.dial(SocketAddr::new(ip_of(1), 1));
    let clients = [(); 3].map(|()| pair.dial(SERVER));
    let connected = || clients.iter().filter(|it| it.peer().unwrap().is_some()).count();
    pair.pass(5_000);
    assert_eq!(refused.peer().unwrap_err().kind(), ErrorKind::ConnectionRefused);
    assert_eq!(connected(), 2);

    let _accepted = pair.listener.accept().unwrap();
    pair.pass(1_100);
    assert_eq!(connected(), 3);
}
