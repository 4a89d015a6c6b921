//! Signals as service managers and `timeout` send them.

use beachdb_proto::{ErrorCode, Response};
use testkit::{Daemon, wait_until};

/// Signals that arrive together are one request to stop, because `timeout` sends SIGTERM twice.
#[test]
fn signals_at_once_are_one_request() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut daemon = Daemon::start(&dir.path().join("data"), &[]);
    let mut client = daemon.connect();
    client.put(b"k", b"v").written();
    // Both are delivered when it goes on.
    daemon.signal("STOP");
    wait_until("the stop", || daemon.is_stopped());
    for name in ["TERM", "INT", "CONT"] {
        daemon.signal(name);
    }
    let goodbye = client.reply().response;
    assert!(
        matches!(&goodbye, Response::Error(e) if e.code == ErrorCode::ShuttingDown),
        "{goodbye:?}"
    );
    drop(client);
    let status = daemon.wait().expect("it ends");
    assert_eq!(status.code(), Some(0), "{}", daemon.log());
}

#[test]
#[ignore = "long"]
fn signals_of_timeout_drain() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let wrap = ["timeout", "--preserve-status", "1h"];
    let daemon = Daemon::start_under(&wrap, &dir.path().join("data"), &[]);
    daemon.connect().put(b"k", b"v").written();
    // To `timeout`, which passes it on as it does at the end of its time.
    let (status, _) = daemon.terminate();
    assert_eq!(status.code(), Some(0));
}
