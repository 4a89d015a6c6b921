//! The audit file: which requests get a line, through each interface.

mod file;

use crate::certs::Authority;
use crate::client_of;
use beachdb::server::{Server, ServerConfig};
use beachdb_base::access::Secret;
use beachdb_base::batch::WriteBatch;
use beachdb_proto::{AuthRequest, ErrorCode, Opcode, Request};
use serde_json::{Value, json};
use std::io::Write;
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;
use tempfile::TempDir;
use testkit::cluster::{self, Cluster, Place};
use testkit::gateway::{Http, b64, number};
use testkit::{Daemon, PATIENCE, batch_ref, beachctl, has_program, netcat, wait_until};

/// No line may contain it.
const VALUE: &str = "a-private-value";

fn text(path: &Path) -> &str {
    path.to_str().expect("UTF-8")
}

/// A directory, and the path of an audit file in it.
fn place() -> (TempDir, PathBuf) {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let file = dir.path().join("audit.log");
    (dir, file)
}

fn start(file: &Path, args: &[&str]) -> Daemon {
    Daemon::start(&file.with_file_name("data"), &[&["--audit-log", text(file)], args].concat())
}

/// A stop writes all remaining lines.
fn stop(daemon: Daemon) {
    assert!(daemon.terminate().0.success());
}

fn ctl(daemon: &Daemon, args: &[&str]) -> testkit::Ran {
    beachctl(
        &[&["--endpoints", &daemon.listen.to_string(), "--timeout", "30s"], args].concat(),
        b"",
    )
}

/// The whole lines of a file.
fn lines(file: &Path) -> Vec<Value> {
    parse(&std::fs::read_to_string(file).expect("the file exists"))
}

fn parse(text: &str) -> Vec<Value> {
    assert!(!text.contains(VALUE) && !text.contains(&b64(VALUE)), "{text}");
    let whole = text.split_inclusive('\n').filter(|line| line.ends_with('\n'));
    whole.map(|line| serde_json::from_str(line).expect("JSON")).collect()
}

/// A line as `user operation detail keys outcome error`.
fn brief(line: &Value) -> String {
    let keys = line["keys"].as_array().into_iter().flatten().map(|item| {
        let field = |name| item[name].as_str().unwrap_or_default();
        match item.get("start") {
            Some(_) => format!("{}:{}..{}", field("op"), field("start"), field("end")),
            None => format!("{}:{}", field("op"), field("key")),
        }
    });
    let fields = |names: &[&str]| -> Vec<String> {
        names.iter().filter_map(|name| line[name].as_str().map(str::to_owned)).collect()
    };
    [fields(&["user", "operation", "detail"]), keys.collect(), fields(&["outcome", "error"])]
        .concat()
        .join(" ")
}

fn briefs(file: &Path) -> Vec<String> {
    lines(file).iter().map(brief).collect()
}

#[track_caller]
fn assert_has(file: &Path, expected: &[&str]) {
    let found = briefs(file);
    for line in expected {
        assert!(found.iter().any(|it| it == line), "no {line:?} in {found:#?}");
    }
}

#[test]
fn deletes_of_frames_and_text_get_lines() {
    let (_dir, file) = place();
    let daemon = start(&file, &[]);
    let mut wire = daemon.connect();
    wire.put(b"a", VALUE.as_bytes()).written();
    assert!(wire.get(b"a").is_some());
    let mut batch = WriteBatch::new();
    batch.put(b"p", VALUE.as_bytes()).unwrap();
    batch.delete(b"a").unwrap();
    batch.delete_range(b"jobs/", b"jobs0").unwrap();
    let session = wire.register();
    batch.set_client(session, 1, 0);
    (0..2).for_each(|_| wire.write(&batch).written());

    let say = |line: &str| String::from_utf8(netcat(daemon.listen, line.as_bytes())).unwrap();
    let deleted = say("DEL \"two\\nlines\"\n");
    say("DEL p IFSEQ 999\n");
    say(&format!("TXN if p = {VALUE}; del p; else; del q\n"));
    say(&format!("TXN if p = {VALUE}; del p; else; put q {VALUE}\n"));
    let granted = say("LEASE GRANT 60\n");
    let lease = granted.split(' ').nth(1).expect("an id");
    say(&format!("LEASE REVOKE {lease}\n"));
    drop(wire);
    stop(daemon);

    let expected = [
        "delete delete:a delete:jobs/..jobs0 ok",
        "delete delete:a delete:jobs/..jobs0 ok",
        "delete delete:two\nlines ok",
        "delete delete:p failed CONDITION_FAILED",
        "delete delete:p ok",
        &format!("revoke_lease {lease} ok"),
    ];
    assert_eq!(briefs(&file), expected);
    let lines = lines(&file);
    for field in ["session", "sequence", "revision"] {
        assert_eq!(lines[0][field], lines[1][field], "a retry has the same {field}");
    }
    assert_eq!(lines[0]["session"], session);
    assert!(deleted.starts_with(&format!("OK seq={} ", lines[2]["revision"])), "{deleted}");
    assert_eq!(lines[4]["deleted"], 1);
    assert!(lines[0]["address"].as_str().unwrap().starts_with("127.0.0.1:"));
}

#[test]
fn puts_are_added_and_a_large_batch_has_a_bounded_line() {
    let (_dir, file) = place();
    let daemon = start(&file, &["--audit-log-puts"]);
    let mut batch = WriteBatch::new();
    (0..10_000).for_each(|n| batch.put(format!("key{n}").as_bytes(), VALUE.as_bytes()).unwrap());
    batch.delete(b"last").unwrap();
    daemon.connect().write(&batch).written();
    let revision = Http::connect(daemon.listen).put("k", VALUE);
    stop(daemon);

    let [large, put] = &lines(&file)[..] else { panic!("{:?}", briefs(&file)) };
    assert_eq!(large["keys"][0], json!({"op": "delete", "key": "last"}));
    assert_eq!(large["omitted"], 10_001 - large["keys"].as_array().unwrap().len());
    assert!(large.to_string().len() < 64 << 10);
    assert_eq!((&brief(put)[..], &put["revision"]), ("put put:k ok", &json!(revision)));
}

#[test]
fn administrative_actions_get_lines() {
    let (dir, file) = place();
    let daemon = start(&file, &[]);
    let [backup, checkpoint] = ["backup", "checkpoint"].map(|name| dir.path().join(name));
    let mut http = Http::connect(daemon.listen);
    let revision = [(); 3].map(|()| http.put("k", VALUE))[1];
    http.ok("kv/compaction", &json!({"revision": revision}));
    http.ok("maintenance/defragment", &json!({}));
    http.ok(
        "cluster/member/add",
        &json!({"peerURLs": [format!("http://{}", testkit::reserve_address())], "isLearner": true}),
    );
    let token = ctl(&daemon, &["user", "add", "app", "--write", "app/"]).ok();
    ctl(&daemon, &["user", "delete", "app"]).ok();
    ctl(&daemon, &["backup", text(&backup)]).ok();
    ctl(&daemon, &["checkpoint", text(&checkpoint)]).ok();
    ctl(&daemon, &["clients", "kill", "--of-user", "app"]);
    drop(http);
    stop(daemon);

    let expected = [
        &format!("trim_history before revision {revision} ok"),
        "compact ok",
        "access add app, token <secret>, write \"app/\" ok",
        "access delete app ok",
        &format!("checkpoint {} ok", text(&checkpoint)),
        "disconnect user app ok",
    ];
    assert_has(&file, &expected);
    let found = briefs(&file);
    assert!(found.iter().any(|line| line.starts_with("member plan learner")), "{found:#?}");
    assert_eq!(found.iter().filter(|line| *line == "backup ok").count(), 1, "{found:#?}");
    assert!(!std::fs::read_to_string(&file).unwrap().contains(token.trim()));
}

#[test]
fn etcd_calls_have_their_own_users() {
    let (_dir, file) = place();
    let daemon = start(&file, &[]);
    let mut http = Http::connect(daemon.listen);
    for (name, end) in [("root", "s"), ("a", "b")] {
        let perm = json!({"permType": "READWRITE", "key": b64(name), "range_end": b64(end)});
        http.ok("auth/user/add", &json!({"name": name, "password": VALUE}));
        http.ok("auth/role/add", &json!({"name": name}));
        http.ok("auth/role/grant", &json!({"name": name, "perm": perm}));
        http.ok("auth/user/grant", &json!({"user": name, "role": name}));
    }
    http.ok("auth/enable", &json!({}));
    let tokens = ["root", "a"].map(|name| {
        let reply = http.ok("auth/authenticate", &json!({"name": name, "password": VALUE}));
        reply["token"].as_str().expect("a token").to_owned()
    });
    let [root, a] = tokens.each_ref().map(|token| format!("Authorization: {token}\r\n"));

    let range = |start, end| json!({"key": b64(start), "range_end": b64(end)});
    let calls = [
        (&a[..], "kv/put", json!({"key": b64("a1"), "value": b64(VALUE)}), 200),
        (&root, "kv/deleterange", range("a", "b"), 200),
        (&a, "kv/deleterange", range("a", "c"), 403),
        (&a, "kv/put", json!({"key": b64("x"), "value": b64(VALUE)}), 403),
        (&a, "kv/range", range("x", "y"), 403),
        (&a, "auth/user/add", json!({"name": "b", "password": VALUE}), 403),
        ("", "kv/deleterange", range("a", "b"), 400),
        (&format!("Authorization: {VALUE}\r\n"), "kv/range", range("a", "b"), 401),
        ("", "auth/authenticate", json!({"name": "a", "password": "wrong"}), 400),
        ("", "auth/authenticate", json!({"name": VALUE, "password": "a"}), 400),
        ("Origin: http://example.com\r\n", "kv/range", range("a", "b"), 403),
    ];
    let mut revision = 0;
    for (header, path, body, status) in calls {
        let (found, response) = http.post_with(path, header, &body.to_string());
        assert_eq!(found, status, "{path} {body}: {response}");
        if (path, status) == ("kv/deleterange", 200) {
            revision =
                number(&serde_json::from_str::<Value>(&response).unwrap()["header"]["revision"]);
        }
    }
    let mut browser = Http::connect(daemon.http);
    browser.send("GET /metrics HTTP/1.1\r\nHost: example.com\r\nUser-Agent: Mozilla/5.0\r\n\r\n");
    assert_eq!(browser.response().0, 421);
    drop(http);
    stop(daemon);

    assert_has(&file, &["access add a, token <secret> ok", "access assign role a to a ok"]);
    let lines = lines(&file);
    let after_setup = &lines[lines.iter().position(|line| line["operation"] == "login").unwrap()..];
    let expected = [
        "root login token ok",
        "a login token ok",
        "root delete delete:a..b ok",
        "a delete delete:a..c refused PERMISSION_DENIED",
        "a put put:x refused PERMISSION_DENIED",
        "a read read:x..y refused PERMISSION_DENIED",
        "a request etcdserverpb.Auth/UserAdd refused PERMISSION_DENIED",
        "request etcdserverpb.KV/DeleteRange refused UNAUTHENTICATED",
        "request etcdserverpb.KV/Range refused UNAUTHENTICATED",
        "a login token refused AUTH_FAILED",
        "login token refused AUTH_FAILED",
        "request foreign_origin refused PERMISSION_DENIED",
        "request foreign_host refused PERMISSION_DENIED",
    ];
    assert_eq!(after_setup.iter().map(brief).collect::<Vec<_>>(), expected);
    assert_eq!(
        (&after_setup[2]["revision"], &after_setup[2]["deleted"]),
        (&json!(revision), &json!(1))
    );
    let whole = std::fs::read_to_string(&file).unwrap();
    assert!(tokens.iter().all(|token| !whole.contains(token)));
}

#[test]
fn logins_over_tls_get_lines() {
    let (dir, file) = place();
    let [ca, other] = ["ca", "other"].map(|name| Authority::new(dir.path(), name));
    let server = ca.issue("server", &["127.0.0.1"]);
    let [root, nobody] =
        ["root", "nobody"].map(|name| ca.issue(name, &[&format!("{name}.example")]));
    let untrusted = other.issue("untrusted", &["root.example"]);
    let https = testkit::reserve_address();
    let args = [
        ["--tls-cert", text(&server.cert)],
        ["--tls-key", text(&server.key)],
        ["--tls-client-ca", text(&ca.file)],
        ["--http-urls", &format!("https://{https}")],
    ];
    let daemon = start(&file, args.as_flattened());
    let run = |who: &beachdb::client::Identity, args: &[&str]| {
        let tls = [
            "--tls-ca",
            text(&ca.file),
            "--tls-cert",
            text(&who.cert),
            "--tls-key",
            text(&who.key),
        ];
        ctl(&daemon, &[&tls, args].concat())
    };

    run(&root, &["user", "add", "root", "--admin", "--certificate", "root.example"]).ok();
    let token = run(&root, &["user", "add", "app", "--write", "app/"]).ok();
    let token_file = dir.path().join("app.token");
    std::fs::write(&token_file, &token).unwrap();
    run(&root, &["auth", "enable"]).ok();
    let app = ["--user", "app", "--token-file", text(&token_file)];
    run(&root, &["delete", "k"]).ok();
    run(&nobody, &[&app[..], &["delete", "app/k"]].concat()).ok();
    assert_ne!(run(&nobody, &[&app[..], &["get", "other"]].concat()).code, Some(0));
    assert_ne!(run(&nobody, &["get", "k"]).code, Some(0));
    assert_ne!(run(&untrusted, &["get", "k"]).code, Some(0));
    netcat(daemon.listen, b"DEL k\n");
    let mut expected = vec![
        "root login certificate ok",
        "root access everybody must log in ok",
        "root delete delete:k ok",
        "app login token ok",
        "app delete delete:app/k ok",
        "app read read:other refused PERMISSION_DENIED",
        "read read:k refused UNAUTHENTICATED",
        "login certificate_untrusted refused AUTH_FAILED",
        "request no_tls refused WRONG_PROTOCOL",
    ];

    if has_program("curl", "curl") {
        let url = format!("https://{https}/metrics");
        let curl = Command::new("curl")
            .args(["-s", "--noproxy", "*", "--cacert", text(&ca.file), &url])
            .output();
        assert!(!curl.expect("curl runs").status.success());
        expected.push("login no_certificate refused AUTH_FAILED");
    }
    if has_program("etcdctl", "etcd-client") {
        let snapshot = dir.path().join("snapshot");
        for args in [&["del", "--prefix", "grpc/"], &["snapshot", "save", text(&snapshot)]] {
            let mut etcdctl = Command::new("etcdctl");
            etcdctl.args([
                "--dial-timeout=30s",
                "--command-timeout=30s",
                "--cacert",
                text(&ca.file),
            ]);
            etcdctl.args(["--cert", text(&root.cert), "--key", text(&root.key)]);
            etcdctl.arg(format!("--endpoints=https://{}", daemon.listen)).args(args);
            let output = etcdctl.output().expect("etcdctl runs");
            assert!(output.status.success(), "{output:?}");
        }
        expected.push("root delete delete:grpc/..grpc0 ok");
        expected.push("root snapshot etcdserverpb.Maintenance/Snapshot ok");
    }
    stop(daemon);

    assert_has(&file, &expected);
    assert!(!std::fs::read_to_string(&file).unwrap().contains(token.trim()));
}

#[test]
fn flood_of_refusals_displaces_no_line() {
    let (_dir, file) = place();
    let daemon = start(&file, &["--audit-log-size", "1MiB"]);
    let token = ctl(&daemon, &["user", "add", "root", "--admin"]).ok();
    let token_file = file.with_file_name("root.token");
    std::fs::write(&token_file, &token).unwrap();
    ctl(&daemon, &["--user", "root", "--token-file", text(&token_file), "auth", "enable"]).ok();

    // One line for each refusal would fill both files.
    let key = "x".repeat(400);
    for round in 0..20 {
        netcat(daemon.listen, format!("AUTH root {}\nDEL real{round}\n", token.trim()).as_bytes());
        let mut wire = daemon.connect();
        for _ in 0..500 {
            assert_eq!(wire.delete(key.as_bytes()).error(), ErrorCode::Unauthenticated);
        }
    }
    netcat(daemon.listen, format!("AUTH root {VALUE}\n").as_bytes());
    let mut wire = daemon.connect();
    assert_eq!(wire.put(b"k", &vec![0; 4 << 20]).error(), ErrorCode::Unauthenticated);
    drop(wire);
    stop(daemon);

    let real = Vec::from_iter((0..20).map(|round| format!("root delete delete:real{round} ok")));
    assert_has(&file, &real.iter().map(String::as_str).collect::<Vec<_>>());
    assert_has(
        &file,
        &["root login token refused AUTH_FAILED", "request too_large refused UNAUTHENTICATED"],
    );
    let lines = lines(&file);
    let refused =
        lines.iter().filter(|it| it["outcome"] == "refused" && it["operation"] == "delete");
    assert_eq!(refused.map(|line| line["repeats"].as_u64().unwrap_or(1)).sum::<u64>(), 10_000);
    assert!(!file.with_added_extension("1").exists());
}

#[test]
fn ended_login_keeps_its_name() {
    let (_dir, file) = place();
    let daemon = start(&file, &[]);
    let [root, app] =
        ["root", "app"].map(|name| ctl(&daemon, &["user", "add", name, "--admin"]).ok());
    let token_file = file.with_file_name("root.token");
    std::fs::write(&token_file, root).unwrap();
    let as_root = |args: &[&str]| {
        ctl(&daemon, &[&["--user", "root", "--token-file", text(&token_file)], args].concat()).ok()
    };
    as_root(&["auth", "enable"]);

    let mut wire = daemon.connect();
    wire.ask(&Request::Auth(AuthRequest { user: "app", token: Secret(app.trim().as_bytes()) }));
    as_root(&["user", "delete", "app"]);
    assert_eq!(wire.delete(b"k").error(), ErrorCode::Unauthenticated);
    drop(wire);
    stop(daemon);
    assert_has(&file, &["app login token ok", "app delete delete:k refused UNAUTHENTICATED"]);
}

#[test]
fn forwarded_write_has_one_line_and_a_lost_outcome_is_unknown() {
    let (dir, _) = place();
    let file = |id: u64| dir.path().join(format!("audit{id}.log"));
    let mut cluster = Cluster::prepared(3);
    cluster.be_patient();
    let list = cluster.list();
    for id in 1..=3 {
        cluster.spawn_with(id, &["--initial-cluster", &list, "--audit-log", text(&file(id))]);
    }
    cluster.wait_ready(&[1, 2, 3]);
    let (leader, follower) = (cluster.leader(), cluster.follower());
    cluster.node(follower).connect().delete(b"forwarded").written();
    wait_until("the follower's line", || briefs(&file(follower)) == ["delete delete:forwarded ok"]);

    (1..=3).filter(|id| *id != leader).for_each(|id| cluster.kill(id));
    let proposals = || testkit::metric(cluster.daemon(leader), "beachd_proposals_total");
    let before = proposals();
    let send_delete = |key: &[u8], deadline_ms| {
        let (mut batch, mut frame) = (WriteBatch::new(), Vec::new());
        batch.delete(key).unwrap();
        let request = Request::Write { opcode: Opcode::Delete, batch: batch_ref(&batch) };
        request.encode(&mut frame, 1, deadline_ms).unwrap();
        let mut socket = TcpStream::connect(cluster.node(leader).listen).unwrap();
        socket.write_all(&frame).unwrap();
        socket
    };
    let [abandoned, _late] = [send_delete(b"abandoned", 30_000), send_delete(b"late", 2_000)];
    wait_until("both writes are proposed", || proposals() >= before + 2.0);
    // A reset ends the connection at once.
    socket2::SockRef::from(&abandoned).set_linger(Some(Duration::ZERO)).unwrap();
    drop(abandoned);

    // The second write ends at its deadline, or when the leader steps down.
    wait_until("both lines", || lines(&file(leader)).len() >= 2);
    let mut found = briefs(&file(leader));
    found.sort();
    assert_eq!((found.len(), &found[0][..]), (2, "delete delete:abandoned unknown"));
    assert!(found[1].starts_with("delete delete:late unknown "), "{found:?}");
}

#[test]
fn regions_share_one_file() {
    let (dir, file) = place();
    let mut node = cluster::Node::new(dir.path(), 1, Place::for_regions());
    node.spawn(&["--audit-log", text(&file)]);
    wait_until("the node leads", || node.field("role") == "leader");
    let daemon = node.daemon.take().expect("it runs");
    ctl(&daemon, &["region", "split", "--yes", "m"]).ok();
    for key in ["a", "z"] {
        ctl(&daemon, &["delete", key]).ok();
    }
    stop(daemon);

    assert_has(&file, &["region split at m into region 2 ok"]);
    let lines = lines(&file);
    let deletes = lines.iter().filter(|it| it["operation"] == "delete" && it["outcome"] == "ok");
    let deletes: Vec<_> = deletes.map(|it| json!([it["keys"][0]["key"], it["region"]])).collect();
    assert_eq!(deletes, [json!(["a", 1]), json!(["z", 2])]);
}

#[test]
fn embedded_node_writes_its_lines_before_it_stops() {
    let (_dir, file) = place();
    let server = Server::start(ServerConfig::temporary().set("audit-log", &file)).unwrap();
    server.wait_until_ready(PATIENCE).unwrap();
    client_of(&[server.client_address().to_string()]).delete(b"k").unwrap();
    server.stop().unwrap();
    assert_eq!(briefs(&file), ["delete delete:k ok"]);
    file::assert_private(&file);
}
