//! etcd's API on the client port: through `etcdctl`, as JSON, and with clients that misbehave.
//! `scripts/compat/etcd-e2e.sh` runs etcd's own tests.

mod connections;
mod crowds;
mod deletes;
mod deployment;
mod election;
mod guards;
mod leases;
mod libraries;
mod logins;
mod misbehaving;
mod native_writes;
mod outages;
mod probes;
mod ranges;
mod revisions;
mod snapshot;

use beachdb_proto::{Request, TraceRequest};
use std::io::{BufRead, BufReader};
use std::net::SocketAddr;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc;
use testkit::cluster::Cluster;
use testkit::gateway::Http;
use testkit::{Ability, Daemon, PATIENCE, has_program, signal, skip, wait_until};

fn has_etcdctl() -> bool {
    has_program("etcdctl", "etcd-client")
}

fn etcdctl_command(endpoints: &[SocketAddr], args: &[&str]) -> Command {
    let endpoints: Vec<String> = endpoints.iter().map(SocketAddr::to_string).collect();
    let mut command = Command::new("etcdctl");
    command.env("ETCDCTL_API", "3").args([
        "--dial-timeout=30s",
        "--command-timeout=30s",
        "--endpoints",
        &endpoints.join(","),
    ]);
    command.args(args).stdin(Stdio::null());
    command
}

/// Its output, or its error messages.
fn etcdctl(at: SocketAddr, args: &[&str]) -> Result<String, String> {
    let output = etcdctl_command(&[at], args).output().expect("etcdctl runs");
    let text = |bytes| String::from_utf8(bytes).expect("text");
    if output.status.success() { Ok(text(output.stdout)) } else { Err(text(output.stderr)) }
}

/// A process that ends with the test.
struct Running(Child);

impl Running {
    /// Waits for the first line of its output. The pipe stays open.
    fn first_line(&mut self) -> String {
        let output = BufReader::new(self.0.stdout.as_mut().expect("it is piped"));
        output.lines().next().expect("a line").expect("text")
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

/// Guarantee: E1
#[test]
fn etcdctl_and_beachdb_clients_share_the_keys() {
    if !has_etcdctl() {
        return;
    }
    let dir = tempfile::tempdir().expect("a temporary directory");
    let daemon = Daemon::start(dir.path(), &[]);
    assert_eq!(etcdctl(daemon.listen, &["put", "a", "b"]).as_deref(), Ok("OK\n"));
    let mut wire = daemon.connect();
    assert_eq!(wire.get(b"a").as_deref(), Some(&b"b"[..]));
    // Larger than the windows of HTTP/2.
    let large = "x".repeat(3 << 20);
    wire.put(b"large", large.as_bytes()).written();
    let read = etcdctl(daemon.listen, &["get", "large", "--print-value-only"]).expect("it exists");
    assert!(read.trim_end() == large, "{} bytes", read.len());
    let refused = etcdctl(daemon.listen, &["member", "remove", "1"]).expect_err("the only voter");
    assert!(refused.contains("not enough started members"), "{refused}");
}

/// Replaces etcd's own tests of these commands, which sleep instead of waiting for the key.
///
/// Guarantee: E8
#[test]
fn etcdctl_lock_and_elect_pass_to_the_waiter() {
    if !has_etcdctl() {
        return;
    }
    let dir = tempfile::tempdir().expect("a temporary directory");
    let daemon = Daemon::start(dir.path(), &[]);
    for args in [&["lock", "door"][..], &["elect", "chair", "me"]] {
        let prefix = format!("{}/", args[1]);
        let queue = || -> Vec<String> {
            let list = ["get", "--prefix", &prefix, "--keys-only", "--sort-by=CREATE"];
            let keys = etcdctl(daemon.listen, &list).expect("the keys");
            keys.split_whitespace().map(str::to_owned).collect()
        };
        let [mut holder, mut waiter] = [1, 2].map(|length| {
            let child = etcdctl_command(&[daemon.listen], args).stdout(Stdio::piped()).spawn();
            let running = Running(child.expect("etcdctl runs"));
            wait_until("its key is in the queue", || queue().len() == length);
            running
        });
        let keys = queue();
        assert_eq!(holder.first_line(), keys[0], "{args:?}");
        signal(&holder.0, libc::SIGINT);
        assert_eq!(waiter.first_line(), keys[1], "{args:?}");
        assert_eq!(queue(), keys[1..], "{args:?}");
    }
}

/// Guarantee: E2
#[test]
#[ignore = "long"]
fn etcdctl_watch_gets_every_event_once_while_nodes_fail() {
    if !has_etcdctl() {
        return;
    }
    let mut cluster = Cluster::start(3);
    let all: Vec<SocketAddr> = cluster.nodes.iter().map(|node| node.listen).collect();
    let first = etcdctl(cluster.node(cluster.follower()).listen, &["put", "k", "0", "-w", "json"])
        .expect("a follower accepts it");
    let first: serde_json::Value = serde_json::from_str(&first).expect("JSON");
    let revision = first["header"]["revision"].to_string();
    let watch =
        etcdctl_command(&all, &["watch", "k", "--rev", &revision]).stdout(Stdio::piped()).spawn();
    let mut watch = Running(watch.expect("etcdctl runs"));
    let (lines, received) = mpsc::channel();
    let output = BufReader::new(watch.0.stdout.take().expect("it is piped"));
    std::thread::spawn(move || {
        output
            .lines()
            .map_while(Result::ok)
            .skip(2)
            .step_by(3)
            .try_for_each(|value| lines.send(value))
    });
    assert_eq!(received.recv_timeout(PATIENCE).as_deref(), Ok("0"));
    for node in 1..=3 {
        cluster.terminate(node);
        cluster.spawn(node);
        cluster.wait_ready(&[1, 2, 3]);
        let values = (10 * node..10 * node + 10).map(|value| value.to_string());
        values.clone().for_each(|value| cluster.put(b"k", value.as_bytes()));
        for value in values {
            assert_eq!(received.recv_timeout(PATIENCE), Ok(value));
        }
    }
    let follower = cluster.node(cluster.follower()).listen;
    let later = (first["header"]["revision"].as_u64().expect("a number") + 5).to_string();
    etcdctl(follower, &["compact", &later]).expect("a follower forwards it");
    let refused = etcdctl(follower, &["get", "k", "--rev", &revision]).expect_err("it is gone");
    assert!(refused.contains("has been compacted"), "{refused}");
}

/// Guarantee: E3
#[test]
#[ignore = "long"]
fn etcdctl_logs_in_with_the_token_of_a_user() {
    if !has_etcdctl() {
        return;
    }
    let dir = tempfile::tempdir().expect("a temporary directory");
    let daemon = crate::users::guarded(dir.path());
    let login = |name: &str| format!("--user={name}:{}", crate::users::token(name).reveal());
    assert_eq!(
        etcdctl(daemon.listen, &[&login("writer"), "put", "his/a", "1"]).as_deref(),
        Ok("OK\n")
    );
    assert_eq!(
        etcdctl(daemon.listen, &[&login("reader"), "get", "his/a"]).as_deref(),
        Ok("his/a\n1\n")
    );
    let snapshot = dir.path().join("snapshot").display().to_string();
    for (args, error) in [
        (&["get", "his/a"][..], "user name is empty"),
        (&["--user=reader:the-wrong-token-of-reader", "get", "his/a"], "authentication failed"),
        (&[&login("reader"), "put", "his/a", "2"], "permission denied"),
        (&[&login("writer"), "put", "his/a", "2", "--prev-kv"], "permission denied"),
        (&[&login("reader"), "snapshot", "save", &snapshot], "permission denied"),
        (&[&login("reader"), "watch", "--prefix", "h"], "watch is canceled"),
    ] {
        let refused = etcdctl(daemon.listen, args).expect_err("it may not");
        assert!(refused.contains(error), "{args:?}: {refused}");
    }
}

/// Guarantee: E7
#[test]
#[ignore = "long"]
fn etcdctl_manages_users_roles_and_alarms_through_a_follower() {
    if !has_etcdctl() {
        return;
    }
    let cluster = Cluster::start_patient(3);
    let follower = cluster.node(cluster.follower()).listen;
    let run = |line: &str| etcdctl(follower, &line.split(' ').collect::<Vec<_>>());
    let ok = |line: &str| run(line).unwrap_or_else(|error| panic!("{line}: {error}"));
    let fails = |line: &str, error: &str| {
        let refused = run(line).expect_err(line);
        assert!(refused.contains(error), "{line}: {refused}");
    };
    let raise = serde_json::json!({"action": "ACTIVATE", "alarm": "NOSPACE", "memberID": "7"});
    Http::connect(follower).ok("maintenance/alarm", &raise);
    fails("put a 1", "database space exceeded");
    let health = |query: &str| {
        let request = format!("GET /health{query} HTTP/1.1\r\nConnection: close\r\n\r\n");
        String::from_utf8(testkit::netcat(follower, request.as_bytes())).expect("text")
    };
    assert!(
        health("").contains("ALARM NOSPACE")
            && health("?exclude=NOSPACE").starts_with("HTTP/1.1 200")
    );
    assert_eq!(ok("alarm disarm"), "memberID:7 alarm:NOSPACE \n");
    assert_eq!(ok("alarm list"), "");

    fails("auth enable", "root user does not exist");
    for line in [
        "user add root:sänd",
        "user add app:shell",
        "role add r",
        "user grant-role app r",
        "role grant-permission r readwrite --prefix a/",
        "auth enable",
    ] {
        ok(line);
    }
    ok("--user=app:shell put a/1 v");
    fails("--user=app:shell put b v", "permission denied");
    fails("--user=app:shell user grant-role app root", "permission denied");
    fails("user add eve:x", "user name is empty");
    assert!(ok("--user=root:sänd role get r").contains("[a/, a0) (prefix a/)"));
    fails("--user=root:sänd user delete root", "invalid auth management");
    ok("--user=root:sänd user revoke-role app r");
    fails("--user=app:shell put a/1 v", "permission denied");
}

#[test]
fn etcd_calls_appear_in_the_slow_log_and_the_metrics() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let daemon = Daemon::start(dir.path(), &["--slow-log", "0ms"]);
    Http::connect(daemon.listen).put("tide", "low");
    assert_eq!(
        testkit::metric(&daemon, r#"beachd_requests_total{opcode="TXN",outcome="ok"}"#),
        1.0
    );
    let log = format!("{:?}", daemon.connect().ask(&Request::Trace(TraceRequest::Slow)).response);
    assert!(log.contains("TXN"), "{log}");
}

#[test]
fn etcd_port_selects_http_2_by_alpn() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let path = |name: &str| dir.path().join(name).display().to_string();
    let own = rcgen::generate_simple_self_signed(["localhost".to_owned()]).expect("a certificate");
    std::fs::write(path("cert"), own.cert.pem()).expect("a file");
    std::fs::write(path("key"), own.signing_key.serialize_pem()).expect("a file");
    let daemon = Daemon::start(
        &dir.path().join("data"),
        &["--tls-cert", &path("cert"), "--tls-key", &path("key")],
    );
    let url = format!("https://{}/version", daemon.listen);
    let Ok(curl) = Command::new("curl")
        .args(["-sk", "--noproxy", "*", "--http2", "-w", " HTTP/%{http_version}", &url])
        .output()
    else {
        return skip(Ability::Package("curl"), "curl does not start");
    };
    let output = String::from_utf8_lossy(&curl.stdout);
    assert!(output.contains("etcdserver") && output.ends_with(" HTTP/2"), "{output}");
}
