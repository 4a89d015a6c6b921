//! Connections that share their system calls through io_uring get the same answers as without it,
//! even if it fails.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use testkit::strace::{self, Strace};
use testkit::{Ability, Daemon, PATIENCE, or_skip, skip};

/// More than one batch.
const CLIENTS: usize = 40;
const UNAVAILABLE: &str = "io_uring is not available";
/// Keys and values have this many digits, so that few requests fill a buffer. Under `strace` on a
/// busy machine, thousands of requests would miss their deadline.
const DIGITS: usize = 200;

fn connect(daemon: &Daemon) -> Vec<TcpStream> {
    let connect = |n: usize| {
        let mut client = TcpStream::connect(daemon.listen).expect("the client port accepts");
        client.set_read_timeout(Some(PATIENCE)).expect("a timeout");
        client
            .write_all(format!("PUT k{n:0DIGITS$} v{n:0DIGITS$}\n").as_bytes())
            .expect("it reads");
        assert_lines(&mut client, "OK ", 1);
        client
    };
    (0..CLIENTS).map(connect).collect()
}

/// Reads answers, and checks that no byte has arrived after them.
fn assert_lines(client: &mut TcpStream, beginning: &str, count: usize) {
    let mut reader = BufReader::new(client);
    for _ in 0..count {
        let mut line = String::new();
        reader.read_line(&mut line).expect("an answer");
        assert!(line.starts_with(beginning), "{line} is not {beginning}");
    }
    assert_eq!(reader.buffer(), b"");
}

/// All clients are ready in the same turn, and each asks for its own value. Some send more than a
/// batch reads, and one has left.
fn get_together(daemon: &Daemon, clients: &mut Vec<TcpStream>) {
    let gets = |client: usize| if client % 7 == 3 { 30 + client } else { 1 + client % 5 };
    daemon.signal("STOP");
    clients.pop();
    for (n, client) in clients.iter_mut().enumerate() {
        let requests = format!("GET k{n:0DIGITS$}\n").repeat(gets(n));
        client.write_all(requests.as_bytes()).expect("the kernel takes it");
    }
    daemon.signal("CONT");
    for (n, client) in clients.iter_mut().enumerate() {
        assert_lines(client, &format!("VALUE v{n:0DIGITS$} "), gets(n));
    }
    // No answer was sent twice.
    for client in clients {
        client.write_all(b"PING\n").expect("it reads");
        assert_lines(client, "PONG", 1);
    }
}

fn has_ring(daemon: &Daemon) -> bool {
    let files = std::fs::read_dir(format!("/proc/{}/fd", daemon.pid())).expect("our child");
    let mut targets = files.flatten().filter_map(|file| std::fs::read_link(file.path()).ok());
    targets.any(|target| target.to_string_lossy().contains("io_uring"))
}

#[test]
#[ignore = "long"]
fn clients_get_their_answers_with_and_without_batches() {
    for (flag, is_wanted) in [("--io-uring=true", true), ("--io-uring=false", false)] {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let mut daemon = Daemon::start(&dir.path().join("data"), &[flag]);
        let mut clients = connect(&daemon);
        (0..3).for_each(|_| get_together(&daemon, &mut clients));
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
            return skip(Ability::IoUring, UNAVAILABLE);
        }
        let mut clients = connect(&daemon);
        let fault = format!("error=ENOMEM:when={failing}");
        let Some(strace) = or_skip(Strace::inject(daemon.pid(), "io_uring_enter", &fault, &[]))
        else {
            return;
        };
        (0..2).for_each(|_| get_together(&daemon, &mut clients));
        assert_eq!(strace.injected().len(), 1);
        testkit::wait_until("the warning", || daemon.log().contains("io_uring has failed"));
        assert!(!has_ring(&daemon));
    }
}

#[test]
#[ignore = "long"]
fn daemon_runs_where_io_uring_is_forbidden() {
    if or_skip(strace::probe()).is_none() {
        return;
    }
    for call in ["io_uring_setup", "io_uring_enter"] {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let (trace, inject) = (format!("trace={call}"), format!("inject={call}:error=EPERM"));
        // Without the filter, every system call waits for strace, and requests miss their deadline.
        let wrap =
            ["strace", "-Dfqq", "--seccomp-bpf", "-o", "/dev/null", "-e", &trace, "-e", &inject];
        let mut daemon = Daemon::start_under(&wrap, &dir.path().join("data"), &[]);
        get_together(&daemon, &mut connect(&daemon));
        assert!(daemon.log().contains(UNAVAILABLE), "{}", daemon.log());
        daemon.assert_well();
    }
}
