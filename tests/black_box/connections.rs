//! Many connections: ten thousand that are idle cost little, the one above the limit is told, and
//! running out of file descriptors neither spins nor stops the daemon.

mod batches;
mod tcp_options;

use beachdb_proto::{ErrorCode, Request, Response};
use std::time::Duration;
use testkit::{Ability, Daemon, Wire, has_program, let_time_pass, skip};

/// Waits until it serves a new connection.
fn wait_for_room(daemon: &Daemon) {
    testkit::wait_until("room for a connection", || {
        let mut again = daemon.connect();
        again.send(&Request::Ping).is_ok()
            && matches!(again.receive(), Ok(Some(r)) if r.response == Response::Pong)
    });
}

/// Waits until it has noticed that everybody is gone, and has their places.
fn wait_for_nobody(daemon: &Daemon) {
    testkit::wait_until("noticing that they are gone", || {
        testkit::metric(daemon, "beachd_connections") < 1.0
    });
}

/// Guarantee: M8
#[test]
#[ignore = "long"]
fn ten_thousand_idle_connections_cost_little_and_are_all_served() {
    let _alone = crate::alone();
    const WANTED: usize = 10_000;
    if testkit::raise_open_file_limit() < WANTED as u64 + 2_000 {
        return skip(Ability::OpenFiles, "the hard limit of open files is below 12000");
    }
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut daemon = Daemon::start(&dir.path().join("data"), &["--max-connections", "10002"]);
    let before = daemon.rss_bytes();
    let mut clients = Vec::with_capacity(WANTED);
    for _ in 0..WANTED {
        clients.push(daemon.connect());
    }
    // Everyone says something once, all at the same time.
    let mut ping = Vec::new();
    let deadline_ms = beachdb_base::limits::MAX_DEADLINE_MS as u32;
    Request::Ping.encode(&mut ping, 1, deadline_ms).expect("it fits");
    for client in &mut clients {
        client.send_raw(&ping);
    }
    for client in &mut clients {
        assert_eq!(client.reply().response, Response::Pong);
    }
    // Then all of them are idle.
    let_time_pass(Duration::from_millis(1_500));
    let each = daemon.rss_bytes().saturating_sub(before) / WANTED as u64;
    assert!(each < 2_048, "{each} bytes of memory for each idle connection");
    // Idling costs (almost) no processor either.
    let ticks = daemon.cpu_ticks();
    let_time_pass(Duration::from_secs(1));
    let spent = daemon.cpu_ticks() - ticks;
    assert!(spent < 20, "{spent} ticks of 10 ms in one idle second");
    daemon.assert_well();
    drop(clients);
    daemon.assert_well();
}

/// Guarantee: M8
#[test]
fn the_connection_above_the_limit_is_told_and_a_freed_place_is_used() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut daemon = Daemon::start(&dir.path().join("data"), &["--max-connections", "3"]);
    let mut clients: Vec<Wire> = (0..3).map(|_| daemon.connect()).collect();
    for client in &mut clients {
        assert_eq!(client.ask(&Request::Ping).response, Response::Pong);
    }
    let mut fourth = daemon.connect();
    let reply = fourth.reply();
    assert_eq!(reply.error(), ErrorCode::TooManyConnections);
    assert!(matches!(reply.response, Response::Error(e) if e.retry_after_ms > 0));
    fourth.assert_closed();
    // A text client can read it as well.
    let said = testkit::netcat(daemon.listen, b"PING\n");
    assert!(String::from_utf8_lossy(&said).contains("limit of 3 connections"));
    clients.pop();
    wait_for_room(&daemon);
    drop(clients);
    wait_for_nobody(&daemon);
    daemon.assert_well();
}

/// Guarantee: M8
#[test]
fn running_out_of_descriptors_does_not_spin_and_heals() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let limited = ["prlimit", "--nofile=48:48"];
    if !has_program("prlimit", "util-linux") {
        return;
    }
    let mut daemon =
        Daemon::start_under(&limited, &dir.path().join("data"), &["--max-connections", "1000"]);
    assert!(
        daemon.log().contains("room_for="),
        "the log says what the limit means: {}",
        daemon.log()
    );
    let mut first = daemon.connect();
    first.put(b"k", b"v").written();
    // More than there are descriptors; the kernel accepts them into the backlog.
    let crowd: Vec<Wire> = (0..100).map(|_| daemon.connect()).collect();
    testkit::wait_until("a failed accept", || daemon.log().contains("cannot accept connections"));
    let ticks = daemon.cpu_ticks();
    let_time_pass(Duration::from_secs(1));
    let spent = daemon.cpu_ticks() - ticks;
    assert!(spent < 30, "{spent} ticks of 10 ms in one second without descriptors");
    first.put(b"k", b"goes on").written();
    drop(crowd);
    wait_for_room(&daemon);
    drop(first);
    wait_for_nobody(&daemon);
    daemon.assert_well();
}
