//! `beachd health`, which a container runs: there is no shell and no `curl` in its image.

use testkit::{Daemon, program};

/// Its exit code and what it says, of the node at `http`.
fn health(http: &str) -> (Option<i32>, String) {
    let mut beachd = program(env!("CARGO_BIN_EXE_beachd"));
    let output = beachd.arg("health").env("BEACHD_HTTP", http).output().expect("it runs");
    (output.status.code(), String::from_utf8(output.stderr).expect("text"))
}

/// A node without an HTTP port counts as healthy, because there is nothing to check.
#[test]
fn health_without_an_http_port() {
    assert_eq!(health("off"), (Some(0), String::new()));
}

#[test]
#[ignore = "long"]
fn health_of_a_node_that_serves_hangs_and_is_gone() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let daemon = Daemon::start(&dir.path().join("data"), &["--http", "0.0.0.0:0"]);
    // The address that a container listens on.
    let http = daemon.http.to_string();
    assert_eq!(health(&http), (Some(0), String::new()));
    daemon.signal("STOP");
    let (code, said) = health(&http);
    assert!(code == Some(1) && said.contains(&http), "{code:?}: {said}");
    daemon.signal("CONT");
    assert_eq!(health(&http), (Some(0), String::new()));
    let client_port = daemon.listen.to_string();
    let (code, said) = health(&client_port);
    assert!(code == Some(1) && said.contains(&client_port), "{code:?}: {said}");
    daemon.kill();
    let (code, said) = health(&http);
    assert!(code == Some(1) && said.contains("refused"), "{code:?}: {said}");
}
