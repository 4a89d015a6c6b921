//! Clients that ask for more than their share, and what others see of it; and the wire as an
//! independent program reads it.

use beachdb_base::limits::MAX_CONNECTION_IN_FLIGHT;
use beachdb_proto::{Opcode, Request, Response};
use std::io::{BufRead, BufReader, Write};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use testkit::{Ability, Daemon, batch_of, batch_ref, frame_of, happens_within, netcat, skip};

/// Guarantee: M6
#[test]
fn one_client_with_a_thousand_puts_in_flight_does_not_starve_another() {
    const POLITE: u64 = 100;
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut daemon = Daemon::start(&dir.path().join("data"), &[]);
    let (mut rude, mut polite) = (daemon.connect(), daemon.connect());
    let mut writer = rude.socket.try_clone().expect("a second handle");
    let (answered, done) = (AtomicU64::new(0), AtomicBool::new(false));
    let batch = batch_of(&[(b"rude", &[7; 100])]);
    let in_flight = MAX_CONNECTION_IN_FLIGHT as u64;
    let during = thread::scope(|scope| {
        // It keeps the server's window full, and more than that in the socket.
        scope.spawn(|| {
            let mut id = 0;
            while !done.load(Ordering::Relaxed) {
                if id < answered.load(Ordering::Relaxed) + 4 * in_flight {
                    let put = Request::Write { opcode: Opcode::Put, batch: batch_ref(&batch) };
                    let burst: Vec<u8> =
                        (id + 1..=id + 100).flat_map(|id| frame_of(&put, id)).collect();
                    writer.write_all(&burst).expect("the server reads");
                    id += 100;
                } else {
                    thread::yield_now();
                }
            }
            writer.shutdown(std::net::Shutdown::Write).expect("our end");
        });
        scope.spawn(|| {
            while let Ok(Some(reply)) = rude.receive() {
                reply.written();
                answered.fetch_add(1, Ordering::Relaxed);
            }
        });
        testkit::wait_until("a full window", || answered.load(Ordering::Relaxed) > 4 * in_flight);
        let before = answered.load(Ordering::Relaxed);
        for i in 0..POLITE {
            polite.put(b"polite", &i.to_be_bytes()).written();
        }
        let during = answered.load(Ordering::Relaxed) - before;
        done.store(true, Ordering::Relaxed);
        during
    });
    // A put waits for the group in flight and for its own; each has at most one window of the other
    // client's. Time has no part in it.
    let most = 4 * POLITE * in_flight;
    assert!(during < most, "{during} answers to the rude one during {POLITE} puts, at most {most}");
    daemon.assert_well();
}

/// Guarantee: M4
#[test]
#[ignore = "long"]
fn clients_that_vanish_without_a_word_leave_no_descriptor_behind() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    // Longer than this process may stand still between two requests.
    let timeouts = ["--idle-timeout", "3s", "--frame-timeout", "3s"];
    let mut daemon = Daemon::start(&dir.path().join("data"), &timeouts);
    let before = daemon.sockets();
    // For the server a machine that lost its power is one that neither sends, nor reads, nor
    // closes.
    let gone: Vec<_> = (0..60)
        .map(|i| {
            let mut client = daemon.connect();
            let frame = frame_of(&Request::Ping, 1);
            client.send_raw(&frame[..[0, 13, frame.len()][i % 3]]);
            client
        })
        .collect();
    // The first ones may be given up before the last one is there.
    let accepted = || testkit::metric(&daemon, "beachd_connections_accepted_total");
    testkit::wait_until("all are there", || accepted() >= gone.len() as f64);
    testkit::wait_until("all are given up", || daemon.sockets() <= before);
    drop(gone);
    daemon.assert_well();
}

#[test]
#[ignore = "long"]
fn tshark_reads_a_real_capture_with_the_script() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut daemon = Daemon::start(&dir.path().join("data"), &[]);
    let (port, file) = (daemon.listen.port(), dir.path().join("real.pcap"));
    let capture = Command::new("tshark")
        .args(["-i", "lo", "-f", &format!("tcp port {port}"), "-w"])
        .arg(&file)
        .env("HOME", dir.path())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn();
    let Ok(mut capture) = capture else {
        return skip(Ability::Package("tshark"), "tshark does not start");
    };
    let mut says = BufReader::new(capture.stderr.take().expect("piped")).lines();
    if !says.by_ref().map_while(Result::ok).any(|line| line.contains("Capture started")) {
        capture.wait().expect("our child");
        return skip(Ability::Capture, "tshark may not capture on the loopback device");
    }
    let mut client = daemon.connect();
    client.put(b"beach", b"fine sand").written();
    assert_eq!(client.get(b"beach").as_deref(), Some(&b"fine sand"[..]));
    assert_eq!(client.ask(&Request::Ping).response, Response::Pong);
    drop(client);
    netcat(daemon.listen, b"GET beach\n");
    // What was captured is written now and then, and at the end.
    let is_last = |part: &[u8]| part == b"GET beach\n";
    happens_within(testkit::PATIENCE / 3, &mut || {
        std::fs::read(&file).is_ok_and(|bytes| bytes.windows(10).any(is_last))
    });
    testkit::signal(&capture, libc::SIGINT);
    drop(says.by_ref().map_while(Result::ok).last());
    capture.wait().expect("our child");

    let script = concat!("lua_script:", env!("CARGO_MANIFEST_DIR"), "/proto-spec/beachdb.lua");
    let read = Command::new("tshark")
        .args(["-X", script, "-d", &format!("tcp.port=={port},beachdb"), "-r"])
        .arg(&file)
        .args(["-Y", "beachdb", "-T", "fields", "-E", "separator=|"])
        .args(["-e", "beachdb.opcode", "-e", "beachdb.key", "-e", "beachdb.malformed"])
        .args(["-e", "beachdb.crc_good", "-e", "beachdb.inline"])
        .env("HOME", dir.path())
        .output()
        .expect("tshark");
    let text = String::from_utf8_lossy(&read.stdout);
    let lines: Vec<Vec<&str>> = text.lines().map(|line| line.split('|').collect()).collect();
    let frames: Vec<_> = lines.iter().filter(|line| !line[0].is_empty()).collect();
    let opcodes: Vec<&str> = frames.iter().map(|line| line[0]).collect();
    let errors = String::from_utf8_lossy(&read.stderr);
    assert_eq!(opcodes, ["0x04", "0x84", "0x03", "0x83", "0x02", "0x82"], "{text}\n{errors}");
    assert!(frames.iter().all(|line| line[2].is_empty() && ["1", "True"].contains(&line[3])));
    assert_eq!((frames[0][1], frames[2][1]), ("beach", "beach"));
    assert!(lines.iter().any(|line| line[4].starts_with("GET beach")), "{text}");
    daemon.assert_well();
}
