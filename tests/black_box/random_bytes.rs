//! Random bytes, and what is nearly right, on each port of real daemons. Whatever strangers send is
//! answered or cut off, others are served all the while, and then it is the same process, with no
//! more memory and no more connections than before.
//!
//! `BEACH_SEED` picks other bytes; with `BEACH_SOCKET_SECONDS` each test goes on for so long
//! (`scripts/nightly.sh socket`).

use crate::strangers::{greet, hello};
use beach_decoders::seeds;
use beachdb_base::ClusterUid;
use beachdb_env::sim::SimRandom;
use beachdb_proto::frame::HEADER_BYTES;
use beachdb_proto::peer::{PeerHello, PeerOpcode};
use beachdb_proto::{Opcode, Request, ScanRange, ScanRequest};
use std::collections::VecDeque;
use std::io::{ErrorKind, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::time::{Duration, Instant};
use testkit::cluster::{Cluster, Node};
use testkit::{Daemon, PATIENCE, frame_of, http_get, seal, wait_until};

/// What a daemon may grow by, however long it goes on: its memtables are of 1 MiB.
const GROWTH_BYTES: u64 = 64 << 20;
const SMALL: [&str; 2] = ["--memtable-size", "1MiB"];
/// The term of forged messages between nodes. Who says them belongs to no cluster, so no node may
/// come to it.
const FORGED_TERM: u64 = 1 << 40;

/// A stranger's turn, then that of the others, who must be served; in 300 rounds, or for as long as
/// it is told.
fn attack(
    daemon: &Daemon,
    mut stranger: impl FnMut(&mut SimRandom, u64),
    mut others: impl FnMut(u64),
) {
    let set = |name: &str, default: u64| {
        std::env::var(name).map_or(default, |text| text.parse().expect("a number"))
    };
    let seed = set("BEACH_SEED", 0x5eed_0001);
    let at_least = Duration::from_secs(set("BEACH_SOCKET_SECONDS", 0));
    eprintln!("BEACH_SEED={seed}");
    let mut random = SimRandom::new(seed);
    // Their connections are there before they are counted.
    others(0);
    let (memory, sockets) = (daemon.rss_bytes(), daemon.sockets());
    let (begin, mut round) = (Instant::now(), 0);
    while round < 300 || begin.elapsed() < at_least {
        stranger(&mut random, round);
        others(round);
        round += 1;
    }
    eprintln!("{round} rounds of random bytes");
    wait_until("the end of all strangers' connections", || daemon.sockets() <= sockets);
    let grown = daemon.rss_bytes().saturating_sub(memory);
    assert!(grown < GROWTH_BYTES, "grew by {grown} bytes in {round} rounds");
}

/// Sends this and nothing more; whatever is answered, if anything. It must end.
fn finish(mut socket: TcpStream, bytes: &[u8]) -> Vec<u8> {
    socket.set_read_timeout(Some(PATIENCE)).expect("a timeout");
    let mut answer = Vec::new();
    let said = socket.write_all(bytes).and_then(|()| socket.shutdown(Shutdown::Write));
    let end = said.and_then(|()| socket.read_to_end(&mut answer));
    // Who was refused may be cut off before everything is said.
    let hangs = end.is_err_and(|e| e.kind() == ErrorKind::WouldBlock);
    assert!(!hangs, "the connection does not end behind {}", bytes.escape_ascii());
    assert!(answer.len() < 1 << 20, "{} bytes for {}", answer.len(), bytes.escape_ascii());
    answer
}

fn connect(to: SocketAddr) -> TcpStream {
    TcpStream::connect(to).expect("the port accepts")
}

fn any_bytes(random: &mut SimRandom) -> Vec<u8> {
    let len = random.below(2_000);
    (0..len).map(|_| random.below(256) as u8).collect()
}

fn any<'a, T>(random: &mut SimRandom, of: &'a [T]) -> &'a T {
    &of[random.below(of.len() as u64) as usize]
}

/// One of these, and in half of the cases damaged.
fn nearly(random: &mut SimRandom, seeds: &[Vec<u8>]) -> Vec<u8> {
    let mut bytes = any(random, seeds).clone();
    if random.chance(1, 2) {
        for _ in 0..=random.below(3) {
            let other = any(random, seeds);
            seeds::mutate(random, &mut bytes, other);
        }
    }
    bytes
}

/// Guarantee: M3
#[test]
fn random_bytes_never_harm_the_daemon_or_its_other_clients() {
    let batch = testkit::batch_of(&[(b"some key", b"some value")]);
    let requests = [
        Request::Get { key: b"some key", snapshot: Default::default() },
        Request::Write { opcode: Opcode::Put, batch: testkit::batch_ref(&batch) },
        Request::Scan(ScanRequest::new(ScanRange::Prefix(b"some"))),
    ];
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut daemon = Daemon::start(&dir.path().join("data"), &SMALL);
    let (mut other, port) = (daemon.connect(), daemon.listen);
    let stranger = |random: &mut SimRandom, round: u64| {
        let mut bytes = any_bytes(random);
        // Half of them look like frames or mutated frames, so that they come further than the first
        // byte.
        if round.is_multiple_of(2) {
            let mut frame = frame_of(any(random, &requests), round);
            // Half of those have a body that is wrong under a checksum that is right: it comes as
            // far as the request's decoder.
            let forged = round.is_multiple_of(4);
            let first = if forged { HEADER_BYTES } else { 0 };
            let at = first + random.below((frame.len() - first) as u64) as usize;
            frame[at] ^= 1 << random.below(8);
            if forged {
                seal(&mut frame);
            }
            bytes = [frame, bytes].concat();
        }
        finish(connect(port), &bytes);
    };
    attack(&daemon, stranger, |round| other.put(b"other", &round.to_be_bytes()).written());
    daemon.assert_well();
}

/// Puts length and checksum of a frame between nodes right, and has it say [`FORGED_TERM`] if it
/// says one.
fn forge(frame: &mut [u8]) {
    if frame.len() < HEADER_BYTES {
        return;
    }
    let length = frame.len() as u32;
    frame[..4].copy_from_slice(&length.to_be_bytes());
    if PeerOpcode::of_frame(frame[5]).is_some_and(|(opcode, _)| opcode.has_term()) {
        frame[8..16].copy_from_slice(&FORGED_TERM.to_be_bytes());
    }
    seal(frame);
}

/// HELLO of nodes that belong to no cluster; some to another one, by its name or by its uid.
fn any_hello(random: &mut SimRandom) -> PeerHello {
    let hello = hello(100 + random.below(50), "");
    match random.below(4) {
        0 => PeerHello { cluster: "lake".into(), ..hello },
        1 => PeerHello { blank: false, cluster_uid: ClusterUid(0xbad), ..hello },
        _ => hello,
    }
}

/// Connections to the others that are up.
fn links_up(node: &Node) -> usize {
    let status = node.status().unwrap_or_default();
    status["links"].as_array().map_or(0, |all| all.iter().filter(|l| l["state"] == "up").count())
}

/// Guarantee: M3
#[test]
fn random_bytes_between_nodes_never_harm_the_cluster_nor_come_as_far_as_raft() {
    let mut cluster = Cluster::prepared(3);
    cluster.args.extend(SMALL.map(str::to_owned));
    cluster.form();
    wait_until("a link from each to each", || cluster.running().all(|node| links_up(node) == 2));
    let (leader, attacked) = (cluster.leader(), cluster.follower());
    let (mut wire, node) = (cluster.node(leader).connect(), cluster.node(attacked));
    let frames = seeds::of("peer");
    let stranger = |random: &mut SimRandom, round: u64| {
        let mut bytes = Vec::new();
        for _ in 0..=random.below(4) {
            let mut frame = nearly(random, &frames);
            if random.chance(2, 3) {
                forge(&mut frame);
            }
            bytes.extend(frame);
        }
        match round % 4 {
            // A first byte that is not 0 is no frame's.
            0 => finish(connect(node.peer), &[b"\0".to_vec(), any_bytes(random)].concat()),
            1 => finish(connect(node.peer), &any_bytes(random)),
            2 => finish(connect(node.peer), &bytes),
            _ => finish(greet(node.peer, any_hello(random)).0, &bytes),
        };
    };
    let daemon = node.daemon.as_ref().expect("it runs");
    attack(daemon, stranger, |round| {
        let value = round.to_be_bytes();
        cluster.put_on(&mut wire, b"other", &value);
        // It asks the leader first: what true nodes say comes through.
        assert_eq!(cluster.get(attacked, b"other").as_deref(), Some(&value[..]));
    });
    let status = node.status().expect("its HTTP port answers");
    let dropped = status["peers"]["other_cluster"].as_u64();
    assert!(dropped > Some(0), "no message came as far as the node: {}", status["peers"]);
    for node in &mut cluster.nodes {
        let term: u64 = node.field("term").parse().expect("a term");
        assert!(term < FORGED_TERM, "node {} is in term {term}", node.id);
        node.daemon.as_mut().expect("it runs").assert_alive();
    }
}

/// Far too long, with far too much in them, or not of this world.
fn absurd_request(random: &mut SimRandom) -> Vec<u8> {
    let long = "x".repeat(1 << random.below(17));
    let request = match random.below(6) {
        0 => format!("GET /{long} HTTP/1.1\r\n\r\n"),
        1 => format!("{long} /status HTTP/1.1\r\n\r\n"),
        2 => format!("GET /status HTTP/1.1\r\n{long}: {long}\r\n\r\n"),
        3 => format!("GET /metrics HTTP/1.1\r\n{}\r\n", "a: b\r\n".repeat(long.len() / 8)),
        4 => format!("POST /status HTTP/1.1\r\nContent-Length: {}\r\n\r\n{long}", u64::MAX),
        _ => format!("GET http://[::1]:{long}/%00%ff?# HTTP/9.9\r\n \0: \u{e9}\r\n\r\n"),
    };
    request.into_bytes()
}

/// Guarantee: M3
#[test]
fn random_requests_to_the_http_port_never_harm_the_daemon_or_keep_others_from_its_pages() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut daemon = Daemon::start(&dir.path().join("data"), &SMALL);
    let (mut other, port) = (daemon.connect(), daemon.http);
    let requests = seeds::of("http");
    // They neither end what they say nor close, also when they were answered.
    let mut open = VecDeque::new();
    let stranger = |random: &mut SimRandom, round: u64| {
        let bytes = match random.below(4) {
            0 => any_bytes(random),
            1 => absurd_request(random),
            // One behind the other.
            _ => (0..=random.below(20)).flat_map(|_| nearly(random, &requests)).collect(),
        };
        if round.is_multiple_of(4) {
            let mut socket = connect(port);
            // Who was answered may be cut off before everything is said.
            drop(socket.write_all(&bytes));
            open.push_back(socket);
            if open.len() > 100 {
                open.pop_front();
            }
            return;
        }
        let answer = finish(connect(port), &bytes);
        let is_page = answer.is_empty() || answer.starts_with(b"HTTP/1.1 ");
        assert!(is_page, "{}", answer.escape_ascii());
    };
    attack(&daemon, stranger, |round| {
        other.put(b"other", &round.to_be_bytes()).written();
        let page = http_get(port, "/healthz");
        assert!(page.starts_with("HTTP/1.1 200"), "{page}");
    });
    daemon.assert_well();
}
