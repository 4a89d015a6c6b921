//! TCP as few clients use it: connections that fail before they are accepted, and urgent bytes.

use crate::strangers::{greet, hello};
use beachdb_proto::peer::{self, Lane, PeerFrame, PeerHello};
use std::io::{Read, Write};
use std::net::TcpStream;
use testkit::cluster::Cluster;
use testkit::strace::Strace;
use testkit::{Daemon, PATIENCE, http_get, or_skip};

fn send_urgent(socket: &TcpStream) {
    let sent = socket2::SockRef::from(socket).send_out_of_band(b"!").unwrap();
    assert_eq!(sent, 1, "an urgent byte");
}

#[test]
fn accept_error_of_one_connection_does_not_pause_any_port() {
    let cluster = Cluster::start(1);
    let node = cluster.node(1);
    let pid = node.daemon.as_ref().expect("it runs").pid();
    // Every second call.
    let Some(strace) = or_skip(Strace::inject(pid, "accept4", "error=ECONNABORTED:when=1+2", &[]))
    else {
        return;
    };
    for _ in 0..3 {
        cluster.put(b"k", b"v");
        assert!(http_get(node.http, "/healthz").starts_with("HTTP/1.1 200"));
        assert!(greet(node.peer, hello(9, "")).1.is_some());
    }
    assert!(strace.injected().len() > 3, "{:?}", strace.injected());
    let log = node.log();
    assert!(!log.contains("cannot accept connections"), "{log}");
}

/// Sends `what`, an urgent byte, and `what` again while the daemon cannot read.
fn send_around_urgent_byte(daemon: &Daemon, socket: &mut TcpStream, what: &[u8]) {
    daemon.signal("STOP");
    testkit::wait_until("the stop", || daemon.is_stopped());
    socket.write_all(what).expect("the kernel takes it");
    send_urgent(socket);
    socket.write_all(what).expect("the kernel takes it");
    daemon.signal("CONT");
}

fn read_bytes(socket: &mut TcpStream, len: usize) -> Vec<u8> {
    let mut bytes = vec![0; len];
    socket.read_exact(&mut bytes).expect("both answers");
    bytes
}

#[test]
fn urgent_byte_does_not_hide_the_next_request() {
    let cluster = Cluster::start(1);
    let node = cluster.node(1);
    let daemon = node.daemon.as_ref().expect("it runs");
    let mut client = TcpStream::connect(node.listen).expect("the client port accepts");
    client.set_read_timeout(Some(PATIENCE)).expect("a timeout");
    client.write_all(b"PING\n").expect("it reads");
    assert_eq!(read_bytes(&mut client, 5), b"PONG\n");
    send_around_urgent_byte(daemon, &mut client, b"PING\n");
    assert_eq!(read_bytes(&mut client, 10), b"PONG\nPONG\n");

    // The connection for snapshots: others are closed after a stop.
    let (mut peer, answer) = greet(node.peer, PeerHello { lane: Lane::Bulk, ..hello(9, "") });
    assert!(matches!(answer, Some(PeerFrame::Welcome(_))), "{answer:?}");
    let mut ping = Vec::new();
    peer::encode(&PeerFrame::Ping, &mut ping).expect("it fits");
    send_around_urgent_byte(daemon, &mut peer, &ping);
    let pongs = read_bytes(&mut peer, 2 * 48);
    assert_eq!((pongs[5], pongs[48 + 5]), (0xcd, 0xcd));

    let mut http = TcpStream::connect(node.http).expect("the HTTP port accepts");
    http.set_read_timeout(Some(PATIENCE)).expect("a timeout");
    let request = b"GET /healthz HTTP/1.1\r\nHost: x\r\nConnection: keep-alive\r\n\r\n";
    send_around_urgent_byte(daemon, &mut http, request);
    let mut answers = String::new();
    while answers.matches("\r\n\r\nok\n").count() < 2 {
        answers += &String::from_utf8(read_bytes(&mut http, 1)).expect("text");
    }
}
