//! Clients and nodes that speak TLS, with a loop that is turned by hand.

use super::*;
use crate::net::tls_config::{PeerPort, PeerTls, Place, TlsFiles};
use crate::peers::PEER_TURN_BYTES;
use beachdb_base::limits::{
    MAX_TLS_HANDSHAKES, TLS_HANDSHAKE_COST_BYTES, TLS_HANDSHAKE_NS, TLS_READ_BYTES,
};
use beachdb_tls::{ClientTls, Identity, Session};
use std::io::{ErrorKind, IoSlice};
use std::path::Path;
use std::time::Instant;
use testkit::certificates::files;

/// The paths under which `files` stores this name.
fn identity(name: &str) -> Identity {
    Identity { cert: format!("/{name}.pem").into(), key: format!("/{name}.key").into() }
}

const CA: &str = "/ca.pem";

struct Turning {
    it: EventLoop,
    listen: SocketAddr,
    peer: SocketAddr,
    disk: sim::SimDisk,
}

/// The other end of a connection. It never blocks.
struct Guest {
    stream: Client,
    tls: Session,
    got: Vec<u8>,
    /// How the stream ended: `Ok` with a goodbye.
    end: Option<Result<(), ErrorKind>>,
}

impl Turning {
    fn new(timeouts: Timeouts) -> Self {
        let disk = files(&["beach", "alice"]).disk;
        let tls = ServerTls::load(
            &disk,
            &identity("beach"),
            Some(beachdb_tls::Clients::of(Path::new(CA))),
            &Default::default(),
        )
        .unwrap();
        let clock = Arc::new(beachdb_env::os::OsClock::new());
        let Assembled { it, listen, peer, .. } =
            assemble(&[], clock, limits(10, timeouts), Some(tls));
        Self { it, listen, peer, disk }
    }

    fn turn(&mut self) {
        let events = events_of(&self.it);
        let now = self.it.cx.clock.now();
        self.it.turn(now, &events).unwrap();
    }

    /// Runs turns until the condition holds.
    fn until(&mut self, what: &str, guest: &mut Guest, is_so: impl Fn(&Self, &Guest) -> bool) {
        let begin = Instant::now();
        while !is_so(self, guest) {
            assert!(begin.elapsed() < Duration::from_secs(10), "{what}");
            self.turn();
            guest.listen();
        }
    }

    fn guest(&self) -> Guest {
        let ca = Path::new(CA);
        let alice = identity("alice");
        let tls = ClientTls::load(&self.disk, Some(ca), Some(&alice), Some("beach.example"));
        Guest::new(self.listen, tls.unwrap().connect("").unwrap())
    }

    /// Counts as this many unfinished handshakes.
    fn take_places(&self, count: usize) -> Vec<Place> {
        (0..count).map(|_| self.it.cx.settings.tls.place()).collect()
    }

    /// The number of clients that wait for their handshake.
    fn waiting(&self) -> usize {
        self.it.clients.values().filter(|client| client.socket.awaits_admission()).count()
    }

    /// From now on nodes speak TLS, with this.
    fn between_nodes(&mut self) -> PeerTls {
        let name = "beach.example".to_owned();
        let port = PeerPort { identity: identity("beach"), ca: CA.into(), name };
        let tls = TlsFiles { client: None, peer: Some(port), ..TlsFiles::default() }
            .load(&self.disk)
            .unwrap()
            .peer;
        self.it.cx.peers.tls = tls.clone();
        tls.unwrap()
    }

    /// A guest whose handshake is complete on both sides.
    fn greeted(&mut self) -> Guest {
        let mut guest = self.guest();
        self.until("a handshake", &mut guest, |it, guest| {
            !guest.tls.is_handshaking()
                && it.it.clients.values().all(|client| !client.socket.is_handshaking())
        });
        guest
    }
}

impl Guest {
    fn new(at: SocketAddr, mut tls: Session) -> Self {
        let mut stream = Client::connect(at).unwrap();
        stream.set_nonblocking(true).unwrap();
        tls.flush(&mut stream).unwrap();
        Self { stream, tls, got: Vec::new(), end: None }
    }

    fn listen(&mut self) {
        let mut out = [0; 4096];
        match self.tls.read(&mut self.stream, &mut out) {
            Ok(0) => self.end = Some(Ok(())),
            Ok(n) => self.got.extend_from_slice(&out[..n]),
            Err(e) if matches!(e.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => {}
            Err(e) => self.end = Some(Err(e.kind())),
        }
    }

    fn ping(&mut self, id: u64) {
        let mut bytes = Vec::new();
        Request::Ping.encode(&mut bytes, id, 0).unwrap();
        assert_eq!(self.tls.write(&mut self.stream, &[IoSlice::new(&bytes)]).unwrap(), bytes.len());
    }
}

#[test]
fn a_client_that_says_goodbye_first_gets_its_answers_and_a_goodbye() {
    let mut turning = Turning::new(PATIENT);
    for closes_socket in [false, true] {
        let mut alice = turning.greeted();
        alice.ping(1);
        alice.tls.close(&mut alice.stream).unwrap();
        if closes_socket {
            alice.stream.shutdown(Shutdown::Write).unwrap();
        }
        turning.until("an end", &mut alice, |_, alice| alice.end.is_some());
        assert_eq!(alice.end, Some(Ok(())), "the end is a cut");
        assert!(matches!(
            frame::decode(&alice.got, CrcPolicy::Required),
            Ok(Decoded::Frame { header, .. }) if header.request_id == 1
        ));
    }
}

/// Guarantee: T4
#[test]
fn a_silent_client_stays_and_one_that_does_not_take_what_tls_holds_for_it_goes() {
    let mut turning = Turning::new(Timeouts { idle: 60_000_000_000, frame: 200_000_000 });
    let mut silent = turning.greeted();
    let known: Vec<ClientKey> = turning.it.clients.keys();
    let _deaf = turning.greeted();
    let key = turning.it.clients.keys().into_iter().find(|key| !known.contains(key)).unwrap();
    let begin = Instant::now();
    while turning.it.clients.get(key).is_some() {
        assert!(begin.elapsed() < Duration::from_secs(10), "the deaf one stays");
        // The socket takes more bytes until the kernel has also filled the client's buffer.
        let socket = &mut turning.it.clients[key].socket;
        while !socket.is_unsent() {
            // As replies are written: TLS has taken them, and the connection's output is empty.
            assert!(socket.write(&[7; 16 << 10]).unwrap() > 0);
        }
        turning.turn();
    }
    assert_eq!(turning.it.cx.counters.closed[CloseReason::SlowReader as usize], 1);
    silent.ping(7);
    turning.until("an answer", &mut silent, |_, silent| !silent.got.is_empty());
}

/// Guarantee: T3
#[test]
fn handshake_waits_for_a_place_and_a_silent_client_takes_none() {
    let mut turning = Turning::new(PATIENT);
    let mut others = turning.take_places(MAX_TLS_HANDSHAKES);
    let mut guest = turning.guest();
    turning.until("a wait", &mut guest, |it, _| it.waiting() == 1);
    (0..10).for_each(|_| turning.turn());
    assert_eq!(turning.waiting(), 1);
    let much_later = turning.it.cx.now.plus(2 * TLS_HANDSHAKE_NS);
    assert!(turning.it.clients.values().all(|client| !client.socket.is_late(much_later)));

    // The guests use the one free place, one after the other.
    let _silent = Client::connect(turning.listen).unwrap();
    others.pop();
    for mut guest in [guest, turning.guest()] {
        turning.until("a handshake", &mut guest, |_, guest| !guest.tls.is_handshaking());
        guest.ping(1);
        turning.until("a reply", &mut guest, |_, guest| !guest.got.is_empty());
    }
    assert!(!turning.it.cx.settings.tls.is_full());
    assert_eq!(turning.it.cx.counters.refused, 0);
}

/// Guarantee: T3
#[test]
fn only_a_stalled_handshake_is_evicted() {
    let mut turning = Turning::new(PATIENT);
    let _others = turning.take_places(MAX_TLS_HANDSHAKES - 1);
    let begin = Instant::now();
    let mut stalling = Client::connect(turning.listen).unwrap();
    stalling.write_all(&[0x16]).unwrap();
    while !turning.it.cx.settings.tls.is_full() {
        assert!(begin.elapsed() < Duration::from_secs(10), "it gets no place");
        turning.turn();
    }

    let _guest = turning.greeted();
    assert!(begin.elapsed() >= Duration::from_nanos(handshakes::STALLED));
    assert_eq!((turning.it.cx.counters.refused, turning.it.clients.len()), (1, 1));
}

/// Guarantee: T3
#[test]
fn turn_begins_few_handshakes_and_none_for_a_client_that_has_left() {
    let mut turning = Turning::new(PATIENT);
    let others = turning.take_places(MAX_TLS_HANDSHAKES);
    let mut leaving = turning.guest();
    turning.until("a wait", &mut leaving, |it, _| it.waiting() == 1);
    let mut crowd: Vec<Guest> = (0..9).map(|_| turning.guest()).collect();
    drop(leaving);
    turning.until("a queue", &mut crowd[0], |it, _| {
        it.waiting() == 10 && it.it.clients.values().any(|client| client.socket.is_closed())
    });

    drop(others);
    turning.turn();
    assert_eq!((turning.it.clients.len(), turning.waiting()), (9, 9 - handshakes::STEPS_PER_TURN));
}

/// Guarantee: T3
#[test]
fn busy_clients_hold_no_steps_after_their_handshakes() {
    let mut turning = Turning::new(PATIENT);
    let (mut guests, mut ids) = (Vec::new(), 1..);
    let begin = Instant::now();
    for at in 0..=handshakes::STEPS_PER_TURN {
        guests.push(turning.guest());
        while guests[at].got.is_empty() {
            assert!(begin.elapsed() < Duration::from_secs(10), "guest {at} is kept out");
            for guest in &mut guests {
                guest.listen();
                if !guest.tls.is_handshaking() {
                    guest.ping(ids.next().unwrap());
                }
            }
            turning.turn();
        }
    }
}

/// Guarantee: M8, T3
#[test]
fn waiting_crowd_of_one_address_keeps_no_other_one_out() {
    let mut turning = Turning::new(PATIENT);
    let others = turning.take_places(MAX_TLS_HANDSHAKES);
    let limit = turning.it.cx.limits.max_connections;
    let mut crowd: Vec<Guest> = (0..limit).map(|_| turning.guest()).collect();

    // macOS has no 127.0.0.2, so the crowd gets its address after the accept.
    let now = turning.it.cx.clock.now();
    while turning.it.clients.len() < limit {
        accept(&mut turning.it, now);
    }
    for key in turning.it.clients.keys() {
        turning.it.clients[key].caller.address.set_ip([192, 0, 2, 1].into());
    }
    turning.until("a queue", &mut crowd[0], |it, _| it.waiting() == limit);

    let _other = Client::connect(turning.listen).unwrap();
    turning.until("a place", &mut crowd[0], |it, _| it.waiting() == limit - 1);
    assert_eq!((turning.it.clients.len(), turning.it.clients.refused()), (limit, 0));
    drop(others);
}

/// Guarantee: T3
#[test]
fn handshakes_of_nodes_use_up_the_budget_of_a_turn() {
    let mut turning = Turning::new(PATIENT);
    let tls = turning.between_nodes();
    let mut nodes: Vec<Guest> =
        (0..40).map(|_| Guest::new(turning.peer, tls.connect_to("").unwrap())).collect();
    await_delivery();
    turning.turn();
    await_delivery();
    let answered = nodes.iter().filter(|node| node.stream.peek(&mut [0]).is_ok()).count();
    assert_eq!(answered, PEER_TURN_BYTES / TLS_HANDSHAKE_COST_BYTES);
    for node in &mut nodes {
        turning.until("a handshake", node, |_, node| !node.tls.is_handshaking());
    }
}

/// One turn reads all that a node has sent, up to the time for nodes, because a single TLS read
/// returns little.
#[test]
fn what_a_node_sends_is_read_in_one_turn() {
    let mut turning = Turning::new(PATIENT);
    let mut node = Guest::new(turning.peer, turning.between_nodes().connect_to("").unwrap());
    // Else the end of what it sends may wait for an acknowledgement.
    node.stream.set_nodelay(true).unwrap();
    turning.until("a handshake", &mut node, |_, node| !node.tls.is_handshaking());
    turning.turn();
    let bytes = vec![0; 3 * TLS_READ_BYTES / 2];
    let sent = node.tls.write(&mut node.stream, &[IoSlice::new(&bytes)]).unwrap();
    assert_eq!(sent, bytes.len());
    await_delivery();
    // It is no frame.
    turning.until("a refusal", &mut node, |_, node| !node.got.is_empty());
    assert_ne!(turning.it.cx.peers.plan_wakeup(), Some(Nanos::ZERO), "there is more to read");
}

/// Guarantee: M4
#[test]
fn kernel_probes_idle_clients() {
    let mut turning = Turning::new(PATIENT);
    let _guest = turning.greeted();
    let client = turning.it.clients.values().next().unwrap();
    let descriptor = client.socket.socket().descriptor().unwrap();
    let socket = socket2::SockRef::from(&descriptor);

    assert!(socket.keepalive().unwrap());
    assert_eq!(socket.tcp_keepalive_time().unwrap(), KEEPALIVE.interval);
    let probes = socket.tcp_keepalive_retries().unwrap();
    assert_eq!(socket.tcp_keepalive_interval().unwrap() * probes, KEEPALIVE.timeout);
}
