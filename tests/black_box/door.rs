//! Who comes in: TLS for clients and between nodes, with certificates made by the tests.

use crate::certs::{Authority, NOT_AFTER_S};
use beachdb::client::{Client, ClientError, ClientOptions, ClientTls, Identity, ScanOptions};
use beachdb_base::batch::WriteBatch;
use beachdb_base::limits::{MAX_VALUE_BYTES, TLS_HANDSHAKE_NS};
use beachdb_env::os::OsDisk;
use beachdb_proto::{ErrorCode, Request};
use std::fs;
use std::io::Write;
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::time::{Duration, Instant, UNIX_EPOCH};
use testkit::cluster::Cluster;
use testkit::{Daemon, http_get, netcat, program, wait_until};

fn temp() -> tempfile::TempDir {
    tempfile::tempdir().expect("a temporary directory")
}

/// A client with these certificates.
fn client(
    at: SocketAddr,
    ca: &Path,
    identity: Option<&Identity>,
    name: Option<&str>,
) -> Result<Client, ClientError> {
    let mut options = ClientOptions::new([at.to_string()]);
    options.timeout = Duration::from_secs(20);
    options.connect_timeout = Duration::from_secs(20);
    let tls = ClientTls::load(&OsDisk::new(), Some(ca), identity, name);
    options.tls = Some(tls.expect("the files are good"));
    Client::with_options(options)
}

fn text(path: &Path) -> &str {
    path.to_str().expect("UTF-8")
}

/// A daemon that wants certificates of `clients` and shows `server`.
fn start(dir: &Path, server: &Identity, clients: &Authority) -> Daemon {
    let files = [&server.cert, &server.key, &clients.file].map(|file| text(file));
    let args = ["--tls-cert", files[0], "--tls-key", files[1], "--tls-client-ca", files[2]];
    Daemon::start(&dir.join("data"), &args)
}

/// Guarantee: T2
/// Guarantee (client): T2
#[test]
fn a_client_needs_the_right_certificate_and_everybody_else_is_told_why_not() {
    let dir = temp();
    let (ca, other) = (Authority::new(dir.path(), "ca"), Authority::new(dir.path(), "other"));
    let server = ca.issue("server", &["127.0.0.1", "db.example"]);
    let alice = ca.issue("alice", &["alice"]);
    let daemon = start(dir.path(), &server, &ca);
    let at = daemon.listen;

    let mut good = client(at, &ca.file, Some(&alice), None).expect("alice comes in");
    good.put(b"k", b"v").expect("written");
    client(at, &ca.file, Some(&alice), Some("db.example")).expect("by its other name");

    let expired = ca.issue_until(1_600_000_000, "expired", &["bob"]);
    let stranger = other.issue("stranger", &["alice"]);
    for (trusted, identity, name, why) in [
        (&ca, None, None, "requires a certificate"),
        (&ca, Some(&stranger), None, "does not trust the CA"),
        (&ca, Some(&expired), None, "expired"),
        (&other, Some(&alice), None, "not signed by a CA that is trusted here"),
        (&ca, Some(&alice), Some("elsewhere.example"), "but elsewhere.example was expected"),
    ] {
        let refused = client(at, &trusted.file, identity, name).map(|_| ()).expect_err(why);
        assert!(refused.to_string().contains(why), "{why}: {refused}");
    }
    // Here as well, with who and why.
    for why in ["sent no certificate", "not signed by a CA that is trusted", "has expired"] {
        wait_until(why, || {
            let log = daemon.log();
            log.lines().any(|line| {
                line.contains("INFO") && line.contains("client=127.0.0.1:") && line.contains(why)
            })
        });
    }

    // Plainly: in the words of whoever speaks.
    let mut plain = daemon.connect();
    plain.send(&Request::Ping).expect("it reads");
    let reply = plain.receive().expect("no reset").expect("an answer");
    assert_eq!(reply.error(), ErrorCode::WrongProtocol, "{reply:?}");
    let reply = String::from_utf8(netcat(at, b"PING\n")).expect("text");
    assert!(reply.starts_with("ERR WRONG_PROTOCOL") && reply.contains("--tls-ca"), "{reply}");
    let reply = String::from_utf8(netcat(at, b"GET / HTTP/1.1\r\n\r\n")).expect("text");
    assert!(reply.starts_with("HTTP/1.1 400"), "{reply}");

    assert_eq!(good.get(b"k").expect("it goes on").map(|f| f.value), Some("v".into()));
    drop(good);
    let (status, _) = daemon.terminate();
    assert!(status.success(), "{status}");

    let plain = Daemon::start(&dir.path().join("plain"), &[]);
    let refused = client(plain.listen, &ca.file, None, None).map(|_| ()).expect_err("no TLS there");
    assert!(refused.to_string().contains("does not speak TLS here"), "{refused}");
}

#[test]
#[ignore = "long"]
fn large_values_and_many_requests_at_once_go_through_tls() {
    let dir = temp();
    let ca = Authority::new(dir.path(), "ca");
    let (server, alice) = (ca.issue("server", &["127.0.0.1"]), ca.issue("alice", &["alice"]));
    let daemon = start(dir.path(), &server, &ca);
    let mut client = client(daemon.listen, &ca.file, Some(&alice), None).expect("she comes in");
    let large: Vec<u8> = (0..MAX_VALUE_BYTES).map(|i| ((i * 31) >> 7) as u8).collect();
    client.put(b"large", &large).expect("written");
    let found = client.get(b"large").expect("read").expect("there");
    assert!(found.value == large);
    let mut pipeline = client.pipeline(200);
    let (mut sent, mut done) = (0_u32, 0);
    while done < 3_000 {
        while sent < 3_000 && !pipeline.is_full() {
            let mut batch = WriteBatch::new();
            batch.put(format!("many/{sent:05}").as_bytes(), &large[..100]).expect("it fits");
            pipeline.submit(&batch).expect("sent");
            sent += 1;
        }
        let (_, outcome) = pipeline.wait().expect("one is in flight");
        outcome.expect("written");
        done += 1;
    }
    drop(pipeline);
    let all = client.scan(ScanOptions::prefix(b"many/")).filter(|entry| entry.is_ok()).count();
    assert_eq!(all, 3_000);
}

#[test]
fn a_reply_of_any_size_is_returned_when_it_is_complete() {
    let dir = temp();
    let ca = Authority::new(dir.path(), "ca");
    let (server, alice) = (ca.issue("server", &["127.0.0.1"]), ca.issue("alice", &["alice"]));
    let daemon = start(dir.path(), &server, &ca);
    let mut client = client(daemon.listen, &ca.file, Some(&alice), None).expect("she comes in");
    // TLS is read in pieces of 4,096 bytes: replies that end with a piece are among these.
    let sizes = || (3_950..4_100).chain(8_050..8_200);
    let mut batch = WriteBatch::new();
    for size in sizes() {
        batch.put(size.to_string().as_bytes(), &vec![7; size]).expect("it fits");
    }
    client.write(&batch).expect("written");
    for size in sizes() {
        let begin = Instant::now();
        let found = client.get(size.to_string().as_bytes()).expect("read").expect("there");
        assert_eq!(found.value.len(), size);
        assert!(begin.elapsed() < Duration::from_secs(10), "{size}: {:?}", begin.elapsed());
    }
}

/// Guarantee: T3
#[test]
#[ignore = "long"]
fn whoever_does_not_finish_the_handshake_is_cut_off_and_disturbs_nobody() {
    let dir = temp();
    let ca = Authority::new(dir.path(), "ca");
    let (server, alice) = (ca.issue("server", &["127.0.0.1"]), ca.issue("alice", &["alice"]));
    let daemon = start(dir.path(), &server, &ca);
    let begin = Instant::now();
    let words: [&[u8]; 3] = [b"", b"\x16\x03\x01\x02\x00\x01\x00", b"\x16\x03\x01\x40\x00"];
    let slow = words.map(|words| {
        let mut socket = TcpStream::connect(daemon.listen).expect("it accepts");
        socket.write_all(words).expect("it reads");
        socket.set_read_timeout(Some(testkit::PATIENCE)).expect("a timeout");
        socket
    });
    let mut witness = client(daemon.listen, &ca.file, Some(&alice), None).expect("she comes in");
    witness.put(b"k", b"v").expect("written");
    for mut socket in slow {
        // An alert may come first; a reset is an end, too.
        drop(std::io::copy(&mut socket, &mut std::io::sink()));
    }
    assert!(begin.elapsed() >= Duration::from_nanos(TLS_HANDSHAKE_NS), "{:?}", begin.elapsed());
    assert!(begin.elapsed() < testkit::PATIENCE, "they are not cut off");
    witness.ping().expect("it goes on");
}

/// Guarantee: T5
#[test]
fn sighup_brings_new_certificates_and_bad_ones_change_nothing() {
    let dir = temp();
    let (ca, next) = (Authority::new(dir.path(), "ca"), Authority::new(dir.path(), "next"));
    let (server, alice) = (ca.issue("server", &["127.0.0.1"]), ca.issue("alice", &["alice"]));
    let daemon = start(dir.path(), &server, &ca);
    let mut standing = client(daemon.listen, &ca.file, Some(&alice), None).expect("she comes in");
    standing.put(b"k", b"v").expect("written");

    next.issue("server", &["127.0.0.1"]);
    daemon.signal("HUP");
    wait_until("new certificates", || daemon.log().contains("certificates reloaded"));
    client(daemon.listen, &next.file, Some(&alice), None).expect("by the new authority");
    client(daemon.listen, &ca.file, Some(&alice), None).map(|_| ()).expect_err("not by the old");
    standing.get(b"k").expect("what stands goes on");

    let key = fs::read(&server.key).expect("read");
    fs::write(&server.key, &key[..key.len() / 2]).expect("written");
    daemon.signal("HUP");
    wait_until("a complaint", || daemon.log().contains("cannot reload the certificates"));
    let log = daemon.log();
    assert!(log.contains("server.key: the file contains no private key"), "{log}");
    let secret = std::str::from_utf8(&key).expect("PEM").lines().nth(1).expect("a line");
    assert!(!log.contains(secret), "a key is in the log");
    client(daemon.listen, &next.file, Some(&alice), None).expect("still by the new authority");
    standing.put(b"k", b"w").expect("what stands goes on");
}

/// Guarantee: T5
#[test]
#[ignore = "long"]
fn changed_certificates_need_no_signal() {
    let dir = temp();
    let (ca, next) = (Authority::new(dir.path(), "ca"), Authority::new(dir.path(), "next"));
    let (server, alice) = (ca.issue("server", &["127.0.0.1"]), ca.issue("alice", &["alice"]));
    let daemon = start(dir.path(), &server, &ca);
    // The new certificate is written, but its key is not yet.
    let other = next.issue("other", &["127.0.0.1"]);
    fs::copy(&other.cert, &server.cert).expect("copied");
    wait_until("a complaint", || daemon.log().contains("it is not the key of the certificate"));
    client(daemon.listen, &ca.file, Some(&alice), None).expect("the old pair is in use");
    fs::copy(&other.key, &server.key).expect("copied");
    wait_until("new certificates", || daemon.log().contains("certificates reloaded"));
    client(daemon.listen, &next.file, Some(&alice), None).expect("the new pair is in use");
}

/// Guarantee: T5
#[test]
fn sighup_refuses_wrong_dates_and_a_named_pipe() {
    let dir = temp();
    let ca = Authority::new(dir.path(), "ca");
    let (server, alice) = (ca.issue("server", &["127.0.0.1"]), ca.issue("alice", &["alice"]));
    let daemon = start(dir.path(), &server, &ca);
    let reload = |line: &str| {
        daemon.signal("HUP");
        wait_until(line, || daemon.log().contains(line));
        client(daemon.listen, &ca.file, Some(&alice), None).expect("a valid certificate is in use");
    };
    ca.issue_until(1_000_000_000, "server", &["127.0.0.1"]);
    reload("server.pem: the certificate has expired");
    ca.issue_until(NOT_AFTER_S + 1_000_000, "server", &["127.0.0.1"]);
    reload("server.pem: the certificate is not valid yet");
    fs::remove_file(&server.cert).expect("ours");
    assert!(
        std::process::Command::new("mkfifo").arg(&server.cert).status().expect("it runs").success()
    );
    reload("a pipe can be read only once");

    fs::remove_file(&server.cert).expect("ours");
    let mut check = program(env!("CARGO_BIN_EXE_beachd"));
    check.args(["check-config", "--tls-cert", text(&server.cert), "--tls-key", text(&server.key)]);
    let checked = check.output().expect("it runs");
    assert_eq!(checked.status.code(), Some(2), "the file is missing: {checked:?}");
    ca.issue("server", &["127.0.0.1"]);
    reload("certificates reloaded");
}

/// Guarantee: T6
#[test]
fn certificates_that_expire_soon_are_told_until_sighup_brings_others() {
    let dir = temp();
    let ca = Authority::new(dir.path(), "ca");
    // In ten days and a half.
    let soon_s = UNIX_EPOCH.elapsed().expect("after 1970").as_secs() + 21 * 43_200;
    let server = ca.issue_until(soon_s, "server", &["127.0.0.1"]);
    let [cert, key, ca_file] = [&server.cert, &server.key, &ca.file].map(|file| text(file));
    let of_clients = ["--tls-cert", cert, "--tls-key", key];
    let of_nodes = ["--peer-tls-cert", cert, "--peer-tls-key", key, "--peer-tls-ca", ca_file];
    let args = [&of_clients[..], &of_nodes[..]].concat();
    let daemon = Daemon::start(&dir.path().join("data"), &args);
    let is_told = |not_after_s: u64| {
        let (status, metrics) =
            (http_get(daemon.http, "/status"), http_get(daemon.http, "/metrics"));
        let of_port = |port: &str| {
            let name = "beachd_certificate_not_after_seconds";
            metrics.contains(&format!("{name}{{port=\"{port}\"}} {not_after_s}\n"))
        };
        let both = format!("{{\"client\":{not_after_s},\"peer\":{not_after_s}}}");
        status.contains(&both) && of_port("client") && of_port("peer")
    };
    assert!(is_told(soon_s));
    let log = daemon.log();
    for port in ["client", "peer"] {
        let line = format!("expires soon, replace it and send SIGHUP port={port} days=10");
        assert!(log.contains(&line), "{log}");
    }
    ca.issue("server", &["127.0.0.1"]);
    daemon.signal("HUP");
    wait_until("the new ones", || is_told(NOT_AFTER_S));
}

/// A certificate for the wrong purpose is refused at the start. Nodes need both, because they also
/// connect as clients.
#[test]
fn a_certificate_for_another_purpose_is_refused_by_name() {
    use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
    let dir = temp();
    let ca = Authority::new(dir.path(), "ca");
    for (port, usages, lacks) in [
        ("peer-", &[ServerAuth][..], "clientAuth"),
        ("peer-", &[ClientAuth], "serverAuth"),
        ("peer-", &[ServerAuth, ClientAuth], ""),
        ("", &[ClientAuth], "serverAuth"),
        ("", &[ServerAuth], ""),
    ] {
        let own = ca.issue_for(usages, "own", &["beachdb-node"]);
        let setting = |name: &str, file: &Path| format!("--{port}tls-{name}={}", text(file));
        let mut words = vec![setting("cert", &own.cert), setting("key", &own.key)];
        if !port.is_empty() {
            words.push(setting("ca", &ca.file));
        }
        let beachd = |command: &[&str]| {
            let mut beachd = program(env!("CARGO_BIN_EXE_beachd"));
            let beachd = beachd.current_dir(dir.path()).args(command).args(&words);
            let output = beachd.output().expect("it runs");
            (output.status.code(), String::from_utf8(output.stderr).expect("UTF-8"))
        };
        let (code, told) = beachd(&["check-config"]);
        assert_eq!(code, Some(if lacks.is_empty() { 0 } else { 2 }), "{usages:?}: {told}");
        if !lacks.is_empty() {
            let why = format!("own.pem: its extendedKeyUsage lacks {lacks}, so");
            assert!(told.contains(&why), "{told}");
            let any = "127.0.0.1:0";
            let (code, told) = beachd(&["--listen", any, "--peer-listen", any, "--http", "off"]);
            assert!(code == Some(1) && told.contains(&why), "{code:?}: {told}");
        }
    }
}

/// The nodes will check each other: in `node.pem`, `node.key`, and `ca.pem` is what they all show
/// and trust.
fn certify_nodes(cluster: &mut Cluster) -> Authority {
    let ca = Authority::new(cluster.dir.path(), "ca");
    let node = ca.issue("node", &["beachdb-node"]);
    let files = [&node.cert, &node.key, &ca.file].map(|file| text(file).to_owned());
    for (setting, file) in ["--peer-tls-cert", "--peer-tls-key", "--peer-tls-ca"].iter().zip(files)
    {
        cluster.args.extend([(*setting).to_owned(), file]);
    }
    ca
}

/// Whoever starts after that has only the new ones, which are of another authority.
/// Guarantee: T5
#[test]
fn sighup_brings_new_certificates_to_the_nodes_of_a_cluster() {
    let mut cluster = Cluster::prepared(3);
    certify_nodes(&mut cluster);
    cluster.form();
    cluster.put(b"k", b"v");
    let next = Authority::new(cluster.dir.path(), "ca");
    next.issue("node", &["beachdb-node"]);
    for node in cluster.running() {
        node.daemon.as_ref().expect("it runs").signal("HUP");
    }
    let again = cluster.follower();
    cluster.kill(again);
    cluster.spawn(again);
    cluster.wait_ready(&[again]);
    let is_linked = |from: u64, to: u64| {
        let links = cluster.node(from).status().map(|status| status["links"].clone());
        let links = links.as_ref().and_then(serde_json::Value::as_array);
        links.is_some_and(|all| all.iter().any(|at| at["node"] == to && at["state"] == "up"))
    };
    for other in (1..=3).filter(|id| *id != again) {
        wait_until("they take each other's new certificates", || {
            is_linked(again, other) && is_linked(other, again)
        });
    }
    cluster.put(b"k", b"w");
    assert_eq!(cluster.get(again, b"k").as_deref(), Some(&b"w"[..]));
}

/// Guarantee: T7
#[test]
fn nodes_that_check_each_other_fail_over_and_take_nobody_else() {
    let mut cluster = Cluster::prepared(3);
    let ca = certify_nodes(&mut cluster);
    cluster.form();
    cluster.put(b"k", b"v");
    let old = cluster.leader();
    cluster.kill(old);
    cluster.put(b"k", b"w");
    let new = cluster.leader();
    assert_ne!(new, old);
    cluster.spawn(old);
    cluster.wait_ready(&[old]);
    assert_eq!(cluster.get(old, b"k").as_deref(), Some(&b"w"[..]));

    // A certificate of the same authority that is no node's, and nobody's at all.
    let at = cluster.node(new).peer;
    let alice = ca.issue("alice", &["alice"]);
    client(at, &ca.file, Some(&alice), Some("beachdb-node")).map(|_| ()).expect_err("no node");
    let log = || cluster.node(new).log();
    wait_until("a refusal", || log().contains("is for alice, but beachdb-node was expected"));
    let reply = String::from_utf8(netcat(at, b"hello\n")).expect("text");
    assert!(reply.contains("connections between BeachDB nodes"), "{reply}");
    cluster.put(b"k", b"x");
}
