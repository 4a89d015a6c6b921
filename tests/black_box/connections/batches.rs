//! Connections that share their system calls through io_uring get the same answers as without it, even if it fails.

use crate::common::strace::{self, Strace};
use crate::common::{self, Daemon, PATIENCE, skip};
use std::io::{Read, Write};
use std::net::TcpStream;

/// More than one batch.
const CLIENTS: usize = 40;
const UNAVAILABLE: &str = "io_uring is not available";

fn connect(daemon: &Daemon) -> Vec<TcpStream> {
    let connect = |_| {
        let mut client = TcpStream::connect(daemon.listen).expect("the client port accepts");
        client.set_read_timeout(Some(PATIENCE)).expect("a timeout");
        client.write_all(b"PING\n").expect("it reads");
        assert_pongs(&mut client, 1);
        client
    };
    (0..CLIENTS).map(connect).collect()
}

fn assert_pongs(client: &mut TcpStream, count: usize) {
    let mut bytes = vec![0; 5 * count];
    client.read_exact(&mut bytes).expect("all answers");
    assert!(bytes == b"PONG\n".repeat(count), "{}", bytes.escape_ascii());
}

/// All clients are ready in the same turn. Some send more than a batch reads, and one has left.
fn ping_together(daemon: &Daemon, clients: &mut Vec<TcpStream>) {
    let pings = |client: usize| if client % 7 == 3 { 1_000 + client } else { 1 + client };
    daemon.signal("STOP");
    common::wait_until("the stop", || daemon.is_stopped());
    clients.pop();
    for (n, client) in clients.iter_mut().enumerate() {
        client.write_all(&b"PING\n".repeat(pings(n))).expect("the kernel takes it");
    }
    daemon.signal("CONT");
    for (n, client) in clients.iter_mut().enumerate() {
        assert_pongs(client, pings(n));
    }
    // No answer was sent twice.
    for client in clients {
        client.write_all(b"GET missing\n").expect("it reads");
        let mut first = [0];
        client.read_exact(&mut first).expect("an answer");
        assert_ne!(&first, b"P");
        while first != *b"\n" {
            client.read_exact(&mut first).expect("the rest of the line");
        }
    }
}

fn has_ring(daemon: &Daemon) -> bool {
    let files = std::fs::read_dir(format!("/proc/{}/fd", daemon.pid())).expect("our child");
    let mut targets = files.flatten().filter_map(|file| std::fs::read_link(file.path()).ok());
    targets.any(|target| target.to_string_lossy().contains("io_uring"))
}

#[test]
fn clients_get_their_answers_with_and_without_batches() {
    for (flag, is_wanted) in [("--io-uring=true", true), ("--io-uring=false", false)] {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let mut daemon = Daemon::start(&dir.path().join("data"), &[flag]);
        let mut clients = connect(&daemon);
        (0..3).for_each(|_| ping_together(&daemon, &mut clients));
        assert_eq!(has_ring(&daemon), is_wanted && !daemon.log().contains(UNAVAILABLE));
        daemon.assert_well();
    }
}

#[test]
fn failed_batch_loses_no_request_and_no_answer() {
    // The first calls receive, and the later ones send.
    for failing in 1..=3 {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let daemon = Daemon::start(&dir.path().join("data"), &[]);
        if !has_ring(&daemon) {
            return skip("a failed batch", UNAVAILABLE);
        }
        let mut clients = connect(&daemon);
        let fault = format!("error=ENOMEM:when={failing}");
        let strace = match Strace::inject(daemon.pid(), "io_uring_enter", &fault, &[]) {
            Ok(strace) => strace,
            Err(why) => return skip("a failed batch", &why),
        };
        (0..2).for_each(|_| ping_together(&daemon, &mut clients));
        assert_eq!(strace.injected().len(), 1);
        common::wait_until("the warning", || daemon.log().contains("io_uring has failed"));
        assert!(!has_ring(&daemon));
    }
}

#[test]
fn daemon_runs_where_io_uring_is_forbidden() {
    if let Some(why) = strace::missing() {
        return skip("a forbidden io_uring", &why);
    }
    for call in ["io_uring_setup", "io_uring_enter"] {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let (trace, inject) = (format!("trace={call}"), format!("inject={call}:error=EPERM"));
        let wrap = ["strace", "-D", "-qq", "-o", "/dev/null", "-e", &trace, "-e", &inject];
        let mut daemon = Daemon::start_under(&wrap, &dir.path().join("data"), &[]);
        ping_together(&daemon, &mut connect(&daemon));
        assert!(daemon.log().contains(UNAVAILABLE), "{}", daemon.log());
        daemon.assert_well();
    }
}
