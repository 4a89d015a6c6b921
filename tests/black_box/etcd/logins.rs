//! Passwords, tokens, certificates, and roles.

use super::misbehaving::{
    DATA, END_HEADERS, END_STREAM, HEADERS, PING, PREFACE, SETTINGS, frame, head_of, header,
    next_frame,
};
use crate::certs::Authority;
use beachdb_etcd::messages::PutRequest;
use prost::Message;
use serde_json::{Value, json};
use std::fs::File;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use testkit::Daemon;
use testkit::cluster::Cluster;
use testkit::gateway::{Http, b64};
use testkit::preload::{CLOCKS, preload};

/// Adds `root`, and the users `a` and `b` with a role for the keys from their name to the next
/// letter. Each password is the user's name. Returns the header with the token of `root`.
fn require_logins(at: SocketAddr) -> String {
    let mut http = Http::connect(at);
    for (name, end) in [("root", "s"), ("a", "b"), ("b", "c")] {
        let perm = json!({"permType": "READWRITE", "key": b64(name), "range_end": b64(end)});
        http.ok("auth/user/add", &json!({"name": name, "password": name}));
        http.ok("auth/role/add", &json!({"name": name}));
        http.ok("auth/role/grant", &json!({"name": name, "perm": perm}));
        http.ok("auth/user/grant", &json!({"user": name, "role": name}));
    }
    http.ok("auth/enable", &json!({}));
    log_in(&mut http, "root", "root")
}

/// The header with a new token.
fn log_in(http: &mut Http, name: &str, password: &str) -> String {
    let reply = http.ok("auth/authenticate", &json!({"name": name, "password": password}));
    format!("Authorization: {}\r\n", reply["token"].as_str().expect("a token"))
}

fn call(http: &mut Http, header: &str, path: &str, body: Value) -> u16 {
    http.post_with(path, header, &body.to_string()).0
}

fn put(http: &mut Http, header: &str, key: &str) -> u16 {
    call(http, header, "kv/put", json!({"key": b64(key)}))
}

/// Whether AUTH of BeachDB's own protocol accepts a password for the request that follows it.
fn native_put(at: SocketAddr, name: &str, password: &str) -> bool {
    let reply = testkit::netcat(at, format!("AUTH {name} {password}\nPUT {name} 1\n").as_bytes());
    let reply = String::from_utf8(reply).expect("text");
    reply.lines().count() == 2 && !reply.contains("ERR")
}

/// Whether the beginning of a file in this directory has the salt of a slow verifier.
fn has_slow_salt(path: &Path) -> bool {
    if let Ok(entries) = std::fs::read_dir(path) {
        return entries.flatten().any(|entry| has_slow_salt(&entry.path()));
    }
    let mut bytes = Vec::new();
    let read = File::open(path).and_then(|file| file.take(1 << 18).read_to_end(&mut bytes));
    read.is_ok() && bytes.windows(6).any(|part| part == b"bcrypt")
}

/// Guarantee: E3
#[test]
fn etcd_users_share_a_connection() {
    let (_dir, daemon, mut http) = testkit::gateway::start();
    require_logins(daemon.listen);
    let a = log_in(&mut http, "a", "a");
    let b = log_in(&mut http, "b", "b");
    let wrong = json!({"name": "a", "password": "b"});
    assert_eq!(call(&mut http, "", "auth/authenticate", wrong), 400);
    for (header, key, status) in [
        (&a[..], "a", 200),
        (&b, "a", 403),
        (&b, "b", 200),
        ("", "b", 400),
        ("Authorization: nonsense\r\n", "b", 401),
        (&a.replace(": ", ": A"), "a", 401),
        (&a.replace(": ", ": Bearer "), "a", 200),
        (&b.replace("Authorization", "Grpc-Metadata-Token"), "b", 200),
    ] {
        assert_eq!(put(&mut http, header, key), status, "{header} {key}");
    }
}

#[test]
fn etcd_deleted_user_leaves_a_shared_connection_open() {
    let (_dir, daemon, mut http) = testkit::gateway::start();
    let root = require_logins(daemon.listen);
    let [a, b] = ["a", "b"].map(|name| log_in(&mut http, name, name));
    // A put without its last byte.
    let begin_put = |stream, login: &str, key: &'static str, bytes| {
        let token = header("token", login.trim().split_once(' ').expect("a header").1);
        let head = [&head_of("/etcdserverpb.KV/Put", stream, 0)[9..], &token].concat();
        let value = vec![7; bytes].into();
        let put = PutRequest { key: key.into(), value, ..PutRequest::default() }.encode_to_vec();
        let body = [&[0], &(put.len() as u32).to_be_bytes()[..], &put[..put.len() - 1]].concat();
        let data = body.chunks(16 << 10).flat_map(|part| frame(DATA, 0, stream, part));
        [frame(HEADERS, END_HEADERS, stream, &head), data.collect()].concat()
    };
    let end_put = |stream| frame(DATA, END_STREAM, stream, &[7]);
    let mut socket = TcpStream::connect(daemon.listen).expect("beachd listens");
    socket.set_read_timeout(Some(testkit::PATIENCE)).expect("a timeout");
    let mut exchange = |frames: &[Vec<u8>], awaited| {
        socket.write_all(&frames.concat()).expect("it is open");
        while !matches!(next_frame(&mut socket), (kind, stream, _) if (kind, stream) == awaited) {}
    };

    // The open puts of `b` need more memory than a connection without a login may use.
    exchange(
        &[PREFACE.into(), frame(SETTINGS, 0, 0, b""), begin_put(1, &b, "b", 1), end_put(1)],
        (DATA, 1),
    );
    let ping = || frame(PING, 0, 0, &[0; 8]);
    // The server's larger window applies after this acknowledgement.
    exchange(&[frame(SETTINGS, 1, 0, b""), ping()], (PING, 0));
    for stream in [3, 5, 7, 9] {
        exchange(&[begin_put(stream, &b, "b", 600 << 10), ping()], (PING, 0));
    }
    exchange(&[begin_put(11, &a, "a", 1), end_put(11)], (DATA, 11));
    assert_eq!(call(&mut http, &root, "auth/user/delete", json!({"name": "a"})), 200);
    exchange(&[ping()], (PING, 0));
    exchange(&[end_put(3)], (DATA, 3));
}

/// Guarantee: E3
#[test]
fn etcd_token_survives_a_crash_and_ends_with_its_password() {
    let (dir, daemon, mut http) = testkit::gateway::start();
    let root = require_logins(daemon.listen);
    let a = log_in(&mut http, "a", "a");
    let b = log_in(&mut http, "b", "b");
    drop(daemon);
    let daemon = Daemon::start(dir.path(), &[]);
    let http = &mut Http::connect(daemon.listen);
    assert_eq!((put(http, &a, "a"), put(http, &b, "b")), (200, 200));
    assert!(native_put(daemon.listen, "a", "a"));
    assert_eq!(call(http, &root, "auth/user/changepw", json!({"name": "a", "password": "x"})), 200);
    assert_eq!((put(http, &a, "a"), put(http, &b, "b")), (401, 200));
    assert!(!native_put(daemon.listen, "a", "a"));
    assert_eq!(call(http, &root, "auth/user/delete", json!({"name": "b"})), 200);
    assert_eq!(put(http, &b, "b"), 401);
    for path in ["auth/disable", "auth/enable"] {
        assert_eq!(call(http, &root, path, json!({})), 200);
    }
    assert_eq!(put(http, &root, "r"), 401);
}

#[test]
#[ignore = "long"]
fn etcd_login_keeps_a_native_token_valid() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let daemon = crate::users::guarded(dir.path());
    let password = crate::users::token("root");
    let http = &mut Http::connect(daemon.listen);
    assert!(!has_slow_salt(dir.path()));
    // The first login replaces the fast verifier, and the second one uses the slow one.
    let headers = [(); 2].map(|()| log_in(http, "root", password.reveal()));
    assert_eq!(headers.map(|header| put(http, &header, "k")), [200, 200]);
    assert!(has_slow_salt(dir.path()));
    assert!(native_put(daemon.listen, "root", password.reveal()));
}

#[test]
fn etcd_roles_combine_and_users_see_their_own() {
    let (_dir, daemon, mut http) = testkit::gateway::start();
    let root = require_logins(daemon.listen);
    let http = &mut http;
    let a = log_in(http, "a", "a");
    let range = |end| json!({"key": b64("a"), "range_end": b64(end)});
    assert_eq!(call(http, &a, "kv/range", range("c")), 403);
    for (path, field) in [("auth/user/get", "name"), ("auth/role/get", "role")] {
        let statuses = ["a", "b", "none"].map(|name| call(http, &a, path, json!({field: name})));
        assert_eq!(statuses, [200, 403, 403], "{path}");
    }
    assert_eq!(call(http, &root, "auth/user/grant", json!({"user": "a", "role": "b"})), 200);
    assert_eq!(["c", "c0"].map(|end| call(http, &a, "kv/range", range(end))), [200, 403]);
    assert_eq!(put(http, &a, "a"), 200);
    let (_, granted) = http.post_with("lease/grant", &a, r#"{"TTL": 60}"#);
    let lease = serde_json::from_str::<Value>(&granted).expect("JSON")["ID"].take();
    let statuses = ["a", "z"].map(|key| {
        assert_eq!(call(http, &root, "kv/put", json!({"key": b64(key), "lease": lease})), 200);
        call(http, &a, "lease/timetolive", json!({"ID": lease, "keys": true}))
    });
    assert_eq!(statuses, [200, 403], "the keys of a lease are listed completely, or not at all");
    assert_eq!(call(http, &root, "auth/user/grant", json!({"user": "b", "role": "root"})), 200);
    assert_eq!(call(http, &root, "auth/user/delete", json!({"name": "root"})), 400);
}

/// Guarantee: L4
#[test]
fn etcd_reader_of_a_key_sees_its_ttl() {
    let (_dir, daemon, mut http) = testkit::gateway::start();
    let root = require_logins(daemon.listen);
    let http = &mut http;
    let perm = json!({"permType": "READ", "key": b64("a"), "range_end": b64("b")});
    assert_eq!(call(http, &root, "auth/role/grant", json!({"name": "a", "perm": perm})), 200);
    let a = log_in(http, "a", "a");
    for (id, keys, expected) in
        [(1, &["a1"][..], [200, 200]), (2, &["a2", "y"], [200, 403]), (3, &["z"], [403, 403])]
    {
        assert_eq!(call(http, &root, "lease/grant", json!({"ID": id, "TTL": 60})), 200);
        for key in keys {
            assert_eq!(call(http, &root, "kv/put", json!({"key": b64(key), "lease": id})), 200);
        }
        let ask = |keys| call(http, &a, "lease/timetolive", json!({"ID": id, "keys": keys}));
        assert_eq!([false, true].map(ask), expected, "{keys:?}");
        assert_eq!(call(http, &a, "lease/revoke", json!({"ID": id})), 403);
    }

    let (_, lives) = http.post_with("lease/timetolive", &a, r#"{"ID": 2}"#);
    assert!(lives.contains(r#""grantedTTL":"60""#) && !lives.contains("keys"), "{lives}");
    assert!(http.post_with("lease/timetolive", &a, r#"{"ID": 4}"#).1.contains(r#""TTL":"-1""#));
    assert_eq!(call(http, "", "lease/timetolive", json!({"ID": 1})), 400);
}

#[test]
fn etcd_root_needs_no_password_and_the_log_says_how_to_get_in() {
    let (dir, daemon, mut http) = testkit::gateway::start();
    let http = &mut http;
    http.ok("auth/user/add", &json!({"name": "root", "options": {"no_password": true}}));
    assert_eq!(call(http, "", "auth/enable", json!({})), 400, "root is no admin yet");
    http.ok("auth/user/grant", &json!({"user": "root", "role": "root"}));
    http.ok("auth/enable", &json!({}));
    assert_eq!(put(http, "", "k"), 400);
    assert_eq!(call(http, "", "auth/authenticate", json!({"name": "root", "password": ""})), 400);
    testkit::wait_until("the advice", || daemon.log().contains("beachctl user token root"));

    assert!(daemon.terminate().0.success());
    let daemon = Daemon::start(dir.path(), &["--auth", "off"]);
    let endpoint = daemon.listen.to_string();
    let shown = testkit::beachctl(&["--endpoints", &endpoint, "user", "token", "root"], b"").ok();
    assert!(daemon.terminate().0.success());
    let daemon = Daemon::start(dir.path(), &[]);
    let http = &mut Http::connect(daemon.listen);
    let root = log_in(http, "root", shown.trim());
    assert_eq!((put(http, &root, "k"), put(http, "", "k")), (200, 400));
}

#[test]
#[ignore = "long"]
fn etcd_fleet_of_one_user_keeps_its_logins() {
    let (dir, daemon, mut http) = testkit::gateway::start();
    require_logins(daemon.listen);
    let fleet = Vec::from_iter((0..1_100).map(|_| log_in(&mut http, "a", "a")));
    assert!(daemon.terminate().0.success());

    let daemon = Daemon::start(dir.path(), &[]);
    let http = &mut Http::connect(daemon.listen);
    log_in(http, "a", "a");
    assert!(
        fleet.iter().all(|login| call(http, login, "kv/range", json!({"key": b64("a")})) == 200)
    );
}

/// The expected rights are those of etcd 3.7.1, except that leases need a right to write.
///
/// Guarantee: U1
#[test]
fn etcd_calls_need_their_rights() {
    let (_dir, daemon, mut http) = testkit::gateway::start();
    let root = require_logins(daemon.listen);
    let http = &mut http;
    let all_keys = json!({"permType": "READWRITE", "key": "AA==", "range_end": "AA=="});
    for (path, body) in [
        ("auth/role/grant", json!({"name": "a", "perm": all_keys})),
        ("auth/user/revoke", json!({"name": "b", "role": "b"})),
    ] {
        assert_eq!(call(http, &root, path, body), 200);
    }
    assert_eq!([(); 2].map(|()| put(http, &root, "k")), [200; 2]);

    // The clients have no login, no right, and all rights on keys.
    let clients = [String::new(), log_in(http, "b", "b"), log_in(http, "a", "a")];
    let mut check = |expected: &[u16], paths: &str, body: Value| {
        for path in paths.split(' ') {
            for (client, expected) in clients.iter().zip(expected) {
                let (status, text) = http.post_with(path, client, &body.to_string());
                assert_eq!(status, *expected, "{path} {body} {client}: {text}");
                assert!(status != 400 || text.contains("user name is empty"), "{path}: {text}");
            }
        }
    };
    check(&[200, 200, 200], "auth/status", json!({}));
    check(&[400, 200, 200], "cluster/member/list maintenance/status maintenance/alarm", json!({}));

    let key = b64("k");
    let nested = json!({"request_txn": {"failure": [{"request_put": {"key": key}}]}});
    let leader = json!({"name": key, "key": key, "rev": 2, "lease": 7});
    for (paths, body) in [
        ("kv/range kv/put kv/deleterange lock/unlock", json!({"key": key})),
        ("kv/txn", json!({"failure": [nested]})),
        ("lease/grant lease/leases", json!({"TTL": 60})),
        ("lease/revoke", json!({"ID": 7})),
        ("lock/lock election/campaign election/leader", json!({"name": key, "lease": 7})),
        ("election/proclaim election/resign", json!({"leader": leader})),
    ] {
        check(&[400, 403], paths, body);
    }

    // The rights are checked first, so invalid arguments change nothing.
    let member = json!({"ID": 1, "peerURLs": ["http://127.0.0.1:1"]});
    let names = json!({"name": "root", "user": "a", "role": "root", "password": "x"});
    for (paths, body) in [
        ("kv/compaction", json!({"revision": 0})),
        ("kv/compaction", json!({"revision": 3})),
        ("kv/compaction maintenance/hashkv", json!({"revision": 1_000})),
        ("maintenance/hash maintenance/hashkv maintenance/defragment", json!({})),
        ("maintenance/transfer-leadership", json!({"targetID": 0})),
        ("maintenance/transfer-leadership", json!({"targetID": 1})),
        ("maintenance/alarm", json!({"action": "ACTIVATE", "alarm": "NOSPACE"})),
        ("maintenance/alarm", json!({"action": "ACTIVATE", "alarm": "CORRUPT"})),
        ("maintenance/alarm", json!({"action": "DEACTIVATE", "alarm": "NOSPACE"})),
        ("cluster/member/add cluster/member/update", member.clone()),
        ("cluster/member/promote cluster/member/remove", member),
        ("auth/enable auth/disable auth/user/list auth/role/list", json!({})),
        ("auth/user/add auth/user/get auth/user/delete auth/user/changepw", names.clone()),
        ("auth/user/grant auth/user/revoke auth/role/grant auth/role/revoke", names.clone()),
        ("auth/role/add auth/role/get auth/role/delete", names),
    ] {
        check(&[400, 403, 403], paths, body);
    }

    let old = json!({"key": key, "revision": 2});
    assert_eq!(call(http, &root, "kv/range", old.clone()), 200, "the history is kept");
    assert_eq!(call(http, &root, "maintenance/hashkv", json!({})), 200);
    assert_eq!(call(http, &root, "kv/compaction", json!({"revision": 3})), 200);
    assert_eq!(call(http, &root, "kv/range", old), 400);
}

/// Guarantee: E3
#[test]
#[ignore = "long"]
fn etcd_token_works_on_every_node_at_once() {
    let cluster = Cluster::start_patient(3);
    require_logins(cluster.node(cluster.follower()).listen);
    let mut nodes = [1, 2, 3].map(|node| Http::connect(cluster.node(node).listen));
    for issuer in (0..3).cycle().take(12) {
        let a = log_in(&mut nodes[issuer], "a", "a");
        assert_eq!(nodes.each_mut().map(|http| put(http, &a, "a")), [200; 3]);
    }
}

#[test]
#[ignore = "long"]
fn etcd_common_name_logs_a_user_in() {
    if !super::has_etcdctl() {
        return;
    }
    let (data, daemon, _) = testkit::gateway::start();
    require_logins(daemon.listen);
    daemon.terminate();
    let dir = tempfile::tempdir().expect("a temporary directory");
    let ca = Authority::new(dir.path(), "ca");
    let server = ca.issue("server", &["127.0.0.1"]);
    let [cert, key, ca_file] =
        [&server.cert, &server.key, &ca.file].map(|file| file.to_str().expect("UTF-8"));
    let daemon = Daemon::start(
        data.path(),
        &["--tls-cert", cert, "--tls-key", key, "--tls-client-ca", ca_file],
    );
    let put = |name: &str, key: &str| {
        let client = ca.issue(name, &[name]);
        let cert = format!("--cert={}", client.cert.display());
        let secret = format!("--key={}", client.key.display());
        let tls = ["--insecure-transport=false", "--insecure-skip-tls-verify", &cert, &secret];
        super::etcdctl(daemon.listen, &[&tls[..], &["put", key, "v"]].concat())
    };
    assert_eq!(put("a", "a").as_deref(), Ok("OK\n"));
    assert!(put("a", "b").expect_err("no right").contains("permission denied"));
    assert!(put("z", "a").expect_err("no user").contains("user name is empty"));
}

#[test]
#[ignore = "long"]
fn etcd_tokens_survive_one_wrong_clock() {
    let mut cluster = Cluster::prepared(3);
    let Some(library) = testkit::or_skip(preload(cluster.dir.path(), CLOCKS)) else { return };
    let clock = cluster.dir.path().join("clock");
    cluster.nodes[0].wrap = vec!["env".into(), library, format!("WALL_CLOCK={}", clock.display())];
    std::fs::write(&clock, "86400").expect("a new file");
    cluster.be_patient();
    cluster.form();

    let mut tokens = vec![require_logins(cluster.node(2).listen)];
    let mut nodes = [1, 2, 3].map(|node| Http::connect(cluster.node(node).listen));
    for offset_s in ["86400", "-86400", "0"] {
        std::fs::write(&clock, offset_s).expect("it exists");
        tokens.extend(nodes.iter_mut().map(|http| log_in(http, "root", "root")));
        for token in &tokens {
            assert_eq!(nodes.each_mut().map(|http| put(http, token, "k")), [200; 3], "{offset_s}");
        }
    }
}
