//! The socket against a server that takes nothing, or gives a byte at a time.

#![allow(clippy::disallowed_methods, reason = "the server is a thread, and waits")]

use super::*;
use crate::blocking::CLOCK;
use beachdb_env::Clock;
use beachdb_tls::{Identity, ServerTls};
use std::net::TcpListener;
use std::path::Path;
use std::thread;
use std::time::Instant;
use testkit::certificates::files;

/// The paths under which `files` stores this name.
fn identity(name: &str) -> Identity {
    Identity { cert: format!("/{name}.pem").into(), key: format!("/{name}.key").into() }
}

const SOON: Duration = Duration::from_secs(10);

/// A client that has shaken hands, and the other end.
fn pair() -> (Socket, TcpStream, Session) {
    let disk = files(&["beach"]).disk;
    let server = ServerTls::load(&disk, &identity("beach"), None, &Default::default()).unwrap();
    let client = ClientTls::load(&disk, Some(Path::new("/ca.pem")), None, Some("beach.example"));
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let stream = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
    let (mut peer, _) = listener.accept().unwrap();
    let shaking = thread::spawn(move || {
        let mut session = server.accept().unwrap();
        while !session.handshake(&mut peer).unwrap() {}
        (peer, session)
    });
    let limit = CLOCK.now().plus(10_000_000_000);
    let socket = Socket::open(stream, "", Some(&client.unwrap()), limit).unwrap();
    let (peer, session) = shaking.join().unwrap();
    (socket, peer, session)
}

/// Guarantee: T4
/// Guarantee (client): T4
#[test]
fn what_is_left_of_a_request_that_was_not_sent_never_leaves() {
    let (mut socket, mut peer, mut session) = pair();
    let request = [7; 30_000];
    let mut whole = 0;
    while socket.send(&request, CLOCK.now().plus(100_000_000)).is_ok() {
        whole += request.len();
    }
    // Now the socket can take the rest of the last one.
    peer.set_read_timeout(Some(Duration::from_millis(200))).unwrap();
    let mut got = 0;
    let mut out = vec![0; 64 << 10];
    let mut socket = Some(socket);
    loop {
        match session.wait(&mut peer, &mut out) {
            Ok(0) => break,
            Ok(n) => got += n,
            Err(e) if e.kind() == ErrorKind::Interrupted => {}
            Err(e) if e.kind() == ErrorKind::WouldBlock && socket.is_some() => drop(socket.take()),
            Err(e) => {
                assert_eq!(e.kind(), ErrorKind::UnexpectedEof, "{e}");
                break;
            }
        }
    }
    assert!((whole..whole + request.len()).contains(&got), "{got} bytes came, {whole} were sent");
}

/// The deadline covers the whole request, even if a slow server accepts it in small parts.
#[test]
fn a_server_that_takes_a_little_at_a_time_does_not_keep_a_request_beyond_its_time() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let stream = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
    let plain = Socket { stream, tls: None };
    let (encrypted, its_peer, _) = pair();
    let request = vec![0; 64 << 20];
    for (mut socket, mut peer) in [(plain, listener.accept().unwrap().0), (encrypted, its_peer)] {
        // All of it would take 20 s.
        thread::spawn(move || {
            while peer.read(&mut [0; 64 << 10]).is_ok_and(|n| n > 0) {
                thread::sleep(Duration::from_millis(20));
            }
        });
        let begin = Instant::now();
        assert!(socket.send(&request, CLOCK.now().plus(200_000_000)).is_err());
        assert!(begin.elapsed() < Duration::from_secs(10), "{:?}", begin.elapsed());
    }
}

#[test]
fn a_server_that_gives_a_byte_at_a_time_does_not_keep_a_read_beyond_its_time() {
    let drip = |mut peer: TcpStream, bytes: Vec<u8>| {
        thread::spawn(move || {
            // The client goes away in the middle.
            drop(bytes.iter().try_for_each(|byte| {
                thread::sleep(Duration::from_millis(20));
                peer.write_all(&[*byte])
            }));
        })
    };
    let (mut socket, peer, mut session) = pair();
    let mut reply = Vec::new();
    session.write(&mut reply, &[IoSlice::new(&[7; 100])]).unwrap();
    let slow = drip(peer, reply);
    let begin = Instant::now();
    let read = socket.read(&mut [0; 100], SOON).map_err(|e| e.kind());
    assert_eq!(read, Err(ErrorKind::Interrupted), "the caller looks at the clock");
    assert!(begin.elapsed() < SOON);
    drop(socket);
    slow.join().unwrap();

    // The beginning of a record that is long.
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let stream = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
    let mut greeting = vec![0x16, 3, 3, 0x3f, 0xff, 2, 0, 0x3f, 0xfb];
    greeting.resize(1_000, 0);
    let slow = drip(listener.accept().unwrap().0, greeting);
    let disk = files(&["beach"]).disk;
    let tls = ClientTls::load(&disk, Some(Path::new("/ca.pem")), None, None).unwrap();
    let begin = Instant::now();
    let limit = CLOCK.now().plus(100_000_000);
    let late = Socket::open(stream, "127.0.0.1:1", Some(&tls), limit).unwrap_err();
    assert!(begin.elapsed() < SOON, "{:?}: {late}", begin.elapsed());
    slow.join().unwrap();
}
