//! The daemon as a person meets it: one command starts it, text lines work in netcat, HTTP pages
//! tell its state, wrong settings are refused with a reason, and SIGTERM ends it cleanly.

use beachdb_proto::{ErrorCode, Opcode, Request, Response};
use std::collections::BTreeSet;
use std::fs;
use std::io::{Read, Write};
use std::path::Path;
use std::process::Stdio;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant};
use testkit::{
    Ability, Daemon, Wire, command, happens_within, http_get, netcat, program, refused,
    reserve_address, skip,
};

fn temp() -> tempfile::TempDir {
    tempfile::tempdir().expect("a temporary directory")
}

/// Compares with a file under `tests/golden`; `BEACH_BLESS=1` writes it instead, to be reviewed as
/// code.
fn assert_golden(name: &str, actual: &str) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden").join(name);
    if std::env::var_os("BEACH_BLESS").is_some() {
        fs::create_dir_all(path.parent().expect("a parent")).expect("a directory");
        fs::write(&path, actual).expect("written");
    }
    let expected = fs::read_to_string(&path).unwrap_or_else(|e| panic!("{}: {e}", path.display()));
    assert_eq!(actual, expected, "{} (BEACH_BLESS=1 rewrites it)", path.display());
}

#[test]
fn the_ready_line_names_the_real_ports_and_they_answer() {
    let dir = temp();
    let data = dir.path().join("data");
    let daemon = Daemon::start(&data, &[]);
    let expected = format!(
        "beachd ready node=1 role=leader listen={} http={} data={}",
        daemon.listen,
        daemon.http,
        data.display()
    );
    assert_eq!(daemon.ready, expected);
    assert!(daemon.listen.port() != 0 && daemon.http.port() != 0);
    daemon.connect().put(b"k", b"v").written();
    assert!(http_get(daemon.http, "/healthz").starts_with("HTTP/1.1 200"));
}

#[test]
fn a_text_session_reads_as_the_contract_says() {
    let dir = temp();
    let daemon = Daemon::start(&dir.path().join("data"), &[]);
    let mut transcript = String::new();
    for line in [
        "PING",
        "GET k",
        "PUT k v",
        "GET k",
        "put \"two words\" \"a\\x00b\\n\"",
        "GET \"two words\"",
        "PUT a 1",
        "PUT b 2",
        "PUT c 3",
        "SCAN",
        "SCAN a c",
        "SCAN b LIMIT 1",
        "DEL k",
        "GET k",
        "",
        "GET",
        "FLY me to the moon",
        "GET \"open",
        "PUT \"\" empty",
        "GTE k",
        "PUT k two words",
        "HELP",
        "HELP put",
        "HEX ON",
        "QUIT",
    ] {
        let answer = netcat(daemon.listen, format!("{line}\n").as_bytes());
        // Each time mark takes a log index, so it must have a fixed place.
        daemon.wait_for_time_mark();
        transcript += &format!("> {line}\n{}", String::from_utf8(answer).expect("text"));
    }
    assert_golden("text_session.txt", &transcript);
}

#[test]
fn hex_shows_the_frame_of_each_command_and_of_its_reply() {
    let dir = temp();
    let daemon = Daemon::start(&dir.path().join("data"), &[]);
    let lines = b"PUT k v\nHEX ON\nGET k\nNONSENSE\nHEX OFF\nGET k\n";
    let said = String::from_utf8(netcat(daemon.listen, lines)).expect("text");
    assert_golden("text_hex.txt", &said);
    // The rows are a frame that a binary client may send, and its answer.
    let frame: String = said
        .lines()
        .skip_while(|line| !line.starts_with("# GET as a frame"))
        .skip(1)
        .take_while(|line| !line.contains("as a frame"))
        .filter_map(|line| line.strip_prefix("# ").and_then(|row| row.get(10..33)))
        .collect();
    let mut client = daemon.connect();
    client.send_raw(&beachdb_proto::text::from_hex(&frame).expect("hex digits"));
    assert!(matches!(client.reply().response, Response::Value { value, .. } if *value == *b"v"));
}

#[test]
#[ignore = "long"]
fn piped_text_commands_are_answered_in_order() {
    let dir = temp();
    let daemon = Daemon::start(&dir.path().join("data"), &[]);
    let mut input = String::new();
    for i in 0..500 {
        input += &format!("PUT k {i}\r\nGET k\r\n");
    }
    let output = String::from_utf8(netcat(daemon.listen, input.as_bytes())).expect("text");
    let lines: Vec<&str> = output.lines().collect();
    assert_eq!(lines.len(), 1_000);
    for i in 0..500 {
        assert!(lines[2 * i].starts_with("OK "), "{}", lines[2 * i]);
        assert!(lines[2 * i + 1].starts_with(&format!("VALUE {i} ")), "{}", lines[2 * i + 1]);
    }
    for (command, field) in [("STATUS", "\"role\":\"leader\""), ("STATS", "\"engine\":{")] {
        let answer = netcat(daemon.listen, format!("{command}\n").as_bytes());
        let text = String::from_utf8(answer).expect("text");
        let json: serde_json::Value = serde_json::from_str(&text).expect("one JSON document");
        assert!(json.is_object() && text.contains(field), "{text}");
    }
}

#[test]
fn the_http_pages_tell_the_state() {
    let dir = temp();
    let daemon = Daemon::start(&dir.path().join("data"), &[]);
    daemon.connect().put(b"k", b"v").written();
    let page = |path: &str| {
        let text = http_get(daemon.http, path);
        let (head, body) = text.split_once("\r\n\r\n").expect("a head");
        (head.lines().next().unwrap_or_default().to_owned(), body.to_owned())
    };
    assert_eq!(page("/readyz"), ("HTTP/1.1 200 OK".into(), "ready\n".into()));
    let (_, status) = page("/status");
    let status: serde_json::Value = serde_json::from_str(&status).expect("JSON");
    assert_eq!((status["role"].as_str(), status["ready"].as_bool()), (Some("leader"), Some(true)));
    let own_ms = std::time::UNIX_EPOCH.elapsed().expect("after 1970").as_millis() as u64;
    let apart_ms = status["wall_ms"].as_u64().map(|wall_ms| wall_ms.abs_diff(own_ms));
    assert!(apart_ms.is_some_and(|ms| ms < 60_000), "{}", status["wall_ms"]);
    assert!(status["boot_id"].is_string(), "{}", status["boot_id"]);
    // Whoever reaches the port sees it.
    assert!(status["settings"].is_null(), "{}", status["settings"]);
    for stage in
        ["parse", "queue", "append", "sync", "commit", "apply", "respond", "flush", "total"]
    {
        let count = &status["stages"][stage]["count"];
        assert!(count.as_u64() > Some(0), "{stage} is recorded: {count}");
    }
    assert_eq!(page("/nowhere").0, "HTTP/1.1 404 Not Found");
}

/// Guarantee: M8
#[test]
fn the_http_port_is_bounded_and_silent_strangers_keep_nobody_out() {
    let dir = temp();
    let mut daemon = Daemon::start(&dir.path().join("data"), &[]);
    let connect = || std::net::TcpStream::connect(daemon.http).expect("the HTTP port accepts");
    let mut silent: Vec<_> =
        (0..3 * beachdb_base::limits::MAX_HTTP_CONNECTIONS).map(|_| connect()).collect();
    assert!(http_get(daemon.http, "/healthz").starts_with("HTTP/1.1 200"));
    silent[0].set_read_timeout(Some(testkit::PATIENCE)).expect("a timeout");
    let end = testkit::read_some(&mut silent[0], &mut [0]);
    assert_eq!(end.expect("no reset"), 0, "the oldest one made room");
    let garbage = netcat(daemon.http, b"\x00\x01\x02\r\n\r\n");
    assert!(garbage.starts_with(b"HTTP/1.1 400"), "{}", garbage.escape_ascii());
    daemon.assert_well();
}

/// HTTP connections that have received their page make room for new ones.
/// Guarantee: M8
#[test]
fn who_has_his_page_and_does_not_close_the_connection_keeps_nobody_from_the_http_port() {
    let dir = temp();
    let mut daemon = Daemon::start(&dir.path().join("data"), &[]);
    let mut served = Vec::new();
    for _ in 0..2 * beachdb_base::limits::MAX_HTTP_CONNECTIONS {
        let mut socket = std::net::TcpStream::connect(daemon.http).expect("the HTTP port accepts");
        socket.set_read_timeout(Some(testkit::PATIENCE)).expect("a timeout");
        socket.write_all(b"GET /healthz HTTP/1.1\r\nHost: x\r\n\r\n").expect("it reads");
        let mut page = String::new();
        socket.read_to_string(&mut page).expect("a page");
        assert!(page.starts_with("HTTP/1.1 200"), "{page}");
        served.push(socket);
    }
    daemon.assert_well();
}

/// Guarantee: T1
#[test]
fn http_pages_that_others_reach_are_told_of_in_the_log() {
    let dir = temp();
    for (at, is_told) in [("127.0.0.1:0", false), ("0.0.0.0:0", true)] {
        let daemon = Daemon::start(&dir.path().join("data"), &["--http", at]);
        let told = format!("contain no keys or values port=http at={at}");
        assert_eq!(daemon.log().contains(&told), is_told, "{}", daemon.log());
        daemon.terminate();
    }
}

/// Guarantee: T1
#[test]
fn ports_that_are_open_because_of_insecure_are_warned_of() {
    let dir = temp();
    for (port, at) in
        [("--listen", "127.0.0.1:0"), ("--listen", "0.0.0.0:0"), ("--peer-listen", "0.0.0.0:0")]
    {
        let daemon = Daemon::start(&dir.path().join("data"), &[port, at, "--insecure"]);
        let log = daemon.log();
        let words = ["WARN", "insecure", &port[2..], at];
        let is_told = log.lines().any(|line| words.iter().all(|word| line.contains(word)));
        assert_eq!(is_told, at.starts_with("0.0.0.0"), "{port} {at}: {log}");
        daemon.terminate();
    }
}

#[test]
fn http_can_be_switched_off() {
    let dir = temp();
    let started = program(env!("CARGO_BIN_EXE_beachd"))
        .args(["--listen", "127.0.0.1:0", "--peer-listen", "127.0.0.1:0", "--data-dir"])
        .arg(dir.path().join("data"))
        .env("BEACHD_HTTP", "off")
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn();
    let mut off = started.expect("beachd starts");
    let mut line = String::new();
    let stdout = off.stdout.take().expect("piped");
    std::io::BufRead::read_line(&mut std::io::BufReader::new(stdout), &mut line).expect("text");
    off.kill().expect("ours to kill");
    off.wait().expect("our child");
    assert!(line.contains(" http=off "), "{line}");
}

#[test]
fn wrong_usage_exits_2_and_says_what_is_wrong() {
    let dir = temp();
    let data = dir.path().join("data");
    let file = dir.path().join("beachd.toml");
    fs::write(&file, "node-id = 1\n\n[colour]\nblue = true\n").expect("written");
    let file = file.to_str().expect("UTF-8");
    for (args, why) in [
        (&["--config", file][..], "line 3"),
        (&["--config", file], "colour"),
        (&["--config", "/nowhere/at/all.toml"], "/nowhere/at/all.toml"),
        (&["--colour", "blue"], "--colour"),
        (&["--memtable-size", "a lot"], "a lot"),
        (&["--idle-timeout", "10"], "10"),
        (&["--node-id", "0"], "--node-id 0"),
        (&["--initial-cluster", "2=a:1,3=b:2"], "this node, --node-id 1, is not in the list"),
        (&["--join", "--listen", "0.0.0.0:0"], "--advertise HOST:PORT"),
    ] {
        let (code, stderr) = refused(&data, args);
        assert_eq!(code, Some(2), "{args:?}: {stderr}");
        assert!(stderr.contains(why), "{args:?}: {stderr}");
        assert!(!data.exists(), "{args:?} touched the data directory");
    }
    let restore = |list: Option<&str>| {
        let mut command = program(env!("CARGO_BIN_EXE_beachd"));
        command.args(["restore", "--from", "x", "--cluster-id", "y", "--no-start"]);
        command.arg("--data-dir").arg(&data);
        command.envs(list.map(|list| ("BEACHD_INITIAL_CLUSTER", list)));
        let output = command.output().expect("it runs");
        (output.status.code(), String::from_utf8_lossy(&output.stderr).into_owned())
    };
    let (code, stderr) = restore(None);
    assert!(code == Some(1) && stderr.contains("x: not a checkpoint"), "{code:?}: {stderr}");
    let (code, stderr) = restore(Some("2=a:1,1=b:1"));
    let why = "BEACHD_INITIAL_CLUSTER=2=a:1,1=b:1: only the first node of this list restores";
    assert!(code == Some(2) && stderr.contains(why), "{code:?}: {stderr}");
}

/// Guarantee: M9
#[test]
#[ignore = "long"]
fn a_damaged_log_is_refused_with_the_way_out_and_rejoin_takes_it() {
    let dir = temp();
    let data = dir.path().join("data");
    let daemon = Daemon::start(&data, &["--node-id", "3"]);
    let mut client = daemon.connect();
    for i in 0..50 {
        client.put(format!("key{i}").as_bytes(), b"value").written();
    }
    drop(client);
    assert!(daemon.terminate().0.success());
    let raft = data.join("raft");
    let segments = fs::read_dir(&raft).expect("listed").map(|e| e.expect("entry").path());
    let segment =
        segments.filter(|p| p.extension().is_some_and(|e| e == "rlog")).min().expect("one");
    let mut bytes = fs::read(&segment).expect("read");
    bytes[300] ^= 1;
    fs::write(&segment, &bytes).expect("written");
    let (code, stderr) = refused(&data, &["--node-id", "3"]);
    assert_eq!(code, Some(1), "{stderr}");
    let place = format!("raft log: {}: corrupt at offset", segment.display());
    let way_out = format!("beachd rejoin --data-dir {}", data.display());
    assert!(stderr.contains(&place) && stderr.contains(&way_out), "{stderr}");

    let rejoin = |args: &[&str]| {
        let mut command = program(env!("CARGO_BIN_EXE_beachd"));
        command.args(["rejoin", "--data-dir"]).arg(&data).args(args).stdin(Stdio::null());
        command.env("BEACHD_DATA_DIR", "/nowhere").output().expect("it runs")
    };
    let asked = rejoin(&[]);
    assert_eq!(asked.status.code(), Some(1), "nobody said yes");
    assert!(String::from_utf8_lossy(&asked.stderr).contains("nothing was changed"));
    let other = rejoin(&["--yes", "--node-id", "4"]);
    assert!(String::from_utf8_lossy(&other.stderr).contains("belongs to node-id 3"), "{other:?}");
    let done = rejoin(&["--yes"]);
    assert_eq!(done.status.code(), Some(0), "{done:?}");
    let out = String::from_utf8_lossy(&done.stdout);
    let identity = fs::read_to_string(data.join("IDENTITY")).expect("read");
    let line = |name| identity.lines().find_map(|l| l.strip_prefix(name)).expect("a line");
    let said = format!("Node 3 of cluster beachdb is now incarnation {}.", line("incarnation "));
    assert!(out.contains(&said) && out.contains("beachctl member replace 3"), "{out}");
    assert_eq!(line("joining "), "yes");
    let aside = fs::read_dir(&data).expect("listed").map(|e| e.expect("entry").path());
    let aside = aside.filter(|p| p.to_string_lossy().contains("damaged-")).collect::<Vec<_>>();
    assert_eq!(aside.len(), 1);
    let kept = aside[0].join("raft").join(segment.file_name().expect("a name"));
    assert_eq!(fs::read(kept).expect("read"), bytes, "nothing is deleted");
    assert_eq!(rejoin(&["--yes"]).status.code(), Some(0), "once more does no harm");
    let (code, stderr) = refused(&data, &["--node-id", "4"]);
    assert_eq!(code, Some(1), "{stderr}");
    assert!(stderr.contains("belongs to node-id 3"), "{stderr}");
}

/// Guarantee: B6
#[test]
#[ignore = "long"]
fn a_recovered_node_serves_everything_under_a_new_incarnation() {
    let dir = temp();
    let data = dir.path().join("data");
    let recover = |args: &[&str], answer: &str| {
        let mut command = program(env!("CARGO_BIN_EXE_beachd"));
        command.args(["recover", "--data-dir"]).arg(&data).args(args).stdin(Stdio::piped());
        command.env("BEACHD_DATA_DIR", "/nowhere").stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().expect("it runs");
        let mut stdin = child.stdin.take().expect("piped");
        // A command that asks nothing may be gone already.
        drop(std::io::Write::write_all(&mut stdin, answer.as_bytes()));
        drop(stdin);
        let output = child.wait_with_output().expect("it ends");
        let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).expect("text");
        (output.status.code(), text(&output.stdout), text(&output.stderr))
    };
    let forced = ["--force-new-cluster"];
    let (code, _, stderr) = recover(&forced, "beachdb\n");
    assert!(code == Some(1) && stderr.contains("not a node's data directory"), "{stderr}");
    assert!(!data.exists(), "it made nothing");
    let daemon = Daemon::start(&data, &["--node-id", "3"]);
    let mut client = daemon.connect();
    for i in 0..50 {
        client.put(format!("key{i}").as_bytes(), b"value").written();
    }
    drop(client);
    let (code, _, stderr) = recover(&["--force-new-cluster", "--yes"], "");
    assert!(code == Some(1) && stderr.contains("stop the beachd that runs"), "{stderr}");
    assert!(daemon.terminate().0.success());

    let incarnation = || {
        let identity = fs::read_to_string(data.join("IDENTITY")).expect("read");
        let line = identity.lines().find_map(|l| l.strip_prefix("incarnation "));
        line.expect("a line").to_owned()
    };
    let old = incarnation();
    for wrong in [&[][..], &["--yes"], &["--force-new-cluster", "--new-cluster-id", "a b"]] {
        let (code, _, stderr) = recover(wrong, "beachdb\n");
        assert_eq!(code, Some(2), "{wrong:?}: {stderr}");
    }
    for answer in ["", "yes\n"] {
        let (code, out, stderr) = recover(&forced, answer);
        assert!(code == Some(1) && stderr.contains("nothing was changed"), "{stderr}");
        let shown = ["Acknowledged writes can be lost", "never be started on their old data", &old];
        assert!(shown.iter().all(|part| out.contains(part)), "{out}");
    }
    assert_eq!(incarnation(), old);
    let (code, out, stderr) = recover(&forced, "beachdb\n");
    assert_eq!(code, Some(0), "{stderr}");
    let new = incarnation();
    let said = format!("Node 3 of cluster beachdb is now incarnation {new}, and the only voter.");
    assert!(new != old && out.contains(&said), "{out}");
    for round in 0..2 {
        let daemon = Daemon::start(&data, &["--node-id", "3"]);
        assert!(daemon.ready.contains("role=leader"), "{}", daemon.ready);
        let mut client = daemon.connect();
        for i in 0..50 {
            let value = client.get(format!("key{i}").as_bytes());
            assert_eq!(value.as_deref(), Some(&b"value"[..]), "key{i}, start {round}");
        }
        client.put(b"after", b"it").written();
        drop(client);
        assert!(daemon.terminate().0.success());
    }
}

#[test]
fn help_fits_the_terminal() {
    testkit::help::check(env!("CARGO_BIN_EXE_beachd"));
}

#[test]
fn help_and_version_exit_0_and_help_has_examples_and_honest_words() {
    let run = |arg: &str| {
        let output = program(env!("CARGO_BIN_EXE_beachd")).arg(arg).output().expect("it runs");
        assert_eq!(output.status.code(), Some(0));
        String::from_utf8(output.stdout).expect("text")
    };
    let help = run("--help");
    for part in ["Examples:", "--data-dir", "BEACHD_DATA_DIR", "--initial-cluster", "Exit codes"] {
        assert!(help.contains(part), "{part} in\n{help}");
    }
    let mut git = std::process::Command::new("git");
    git.args(["rev-parse", "--short=12", "HEAD"]).current_dir(env!("CARGO_MANIFEST_DIR"));
    // Only a build that asks for it names its commit. Otherwise, each commit would rebuild it.
    let names_commit = option_env!("BEACH_NAME_COMMIT") == Some("1");
    let commit = match git.output().ok().filter(|head| names_commit && head.status.success()) {
        Some(head) => format!(" ({}", String::from_utf8_lossy(&head.stdout).trim()),
        None => "\n".to_owned(),
    };
    let version = run("--version");
    assert!(version.starts_with(&format!("beachd {}{commit}", beachdb_base::VERSION)), "{version}");
}

#[test]
fn the_environment_and_the_file_set_what_the_flag_does_not() {
    let dir = temp();
    let file = dir.path().join("beachd.toml");
    fs::write(&file, "max-connections = 1\nnode-id = 5\ncluster-id = \"from-the-file\"\n")
        .expect("written");
    let mut child = command(&[], &dir.path().join("data"), &["--node-id", "7"])
        .env("BEACHD_CONFIG", &file)
        .env("BEACHD_NODE_ID", "6")
        .env("BEACHD_MAX_CONNECTIONS", "2")
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .expect("beachd starts");
    let mut line = String::new();
    let stdout = child.stdout.take().expect("piped");
    std::io::BufRead::read_line(&mut std::io::BufReader::new(stdout), &mut line).expect("text");
    let field =
        |name: &str| line.split_whitespace().find_map(|w| w.strip_prefix(name)).map(str::to_owned);
    let listen = field("listen=").expect("an address").parse().expect("an address");
    let mut clients: Vec<Wire> = (0..3).map(|_| Wire::connect(listen).expect("accepts")).collect();
    assert_eq!(clients[0].ask(&Request::Ping).response, Response::Pong);
    assert_eq!(clients[1].ask(&Request::Ping).response, Response::Pong);
    assert_eq!(clients[2].reply().error(), ErrorCode::TooManyConnections);
    let status = clients[0].ask(&Request::Status).response;
    child.kill().expect("ours to kill");
    child.wait().expect("our child");
    assert_eq!(field("node=").as_deref(), Some("7"), "{line}");
    assert!(matches!(status, Response::Status(json) if json.contains("from-the-file")));
}

#[test]
fn a_port_in_use_is_an_error_and_not_a_panic() {
    let dir = temp();
    let daemon = Daemon::start(&dir.path().join("first"), &[]);
    let output = program(env!("CARGO_BIN_EXE_beachd"))
        .args([
            "--listen",
            &daemon.listen.to_string(),
            "--peer-listen",
            "127.0.0.1:0",
            "--http",
            "off",
            "--data-dir",
        ])
        .arg(dir.path().join("second"))
        .output()
        .expect("it runs");
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{stderr}");
    assert!(stderr.contains(&daemon.listen.to_string()) && stderr.contains("--listen"), "{stderr}");
}

/// An error ends the process with the same exit code if stderr cannot be written.
#[test]
fn an_error_that_stderr_does_not_take_ends_the_process_as_any_other() {
    let (dir, full) = (temp(), fs::File::options().write(true).open("/dev/full"));
    let mut command = program(env!("CARGO_BIN_EXE_beachd"));
    command.args(["restore", "--from", "x", "--cluster-id", "y", "--no-start", "--data-dir"]);
    command.arg(dir.path().join("data")).stderr(full.expect("Linux has it"));
    assert_eq!(command.status().expect("it runs").code(), Some(1));
}

/// A node serves clients even if a blocked stdout does not accept its `ready` line.
#[test]
fn a_stdout_that_takes_nothing_keeps_nobody_waiting() {
    let dir = temp();
    let (_unread, stdout) = std::io::pipe().expect("a pipe");
    let mut full = stdout.try_clone().expect("a second handle");
    thread::spawn(move || while full.write_all(b"full").is_ok() {});
    let http = reserve_address();
    let mut child = command(&[], &dir.path().join("data"), &["--http", &http.to_string()])
        .stdout(stdout)
        .stderr(Stdio::null())
        .spawn()
        .expect("beachd starts");
    let is_ready = happens_within(testkit::PATIENCE, &mut || {
        testkit::try_http_get(http, "/readyz").is_ok_and(|page| page.contains("200 OK"))
    });
    child.kill().expect("ours to kill");
    child.wait().expect("our child");
    assert!(is_ready);
}

#[test]
fn a_read_of_these_tests_goes_on_after_a_signal() {
    /// Two signals, then bytes, then an error.
    struct Interrupted(u32);
    impl std::io::Read for Interrupted {
        fn read(&mut self, into: &mut [u8]) -> std::io::Result<usize> {
            self.0 += 1;
            match self.0 {
                1 | 2 => Err(std::io::ErrorKind::Interrupted.into()),
                3 => {
                    into[0] = 7;
                    Ok(1)
                }
                _ => Err(std::io::ErrorKind::ConnectionReset.into()),
            }
        }
    }
    let (mut from, mut into) = (Interrupted(0), [0; 4]);
    assert_eq!(testkit::read_some(&mut from, &mut into).expect("bytes"), 1);
    assert_eq!((from.0, into[0]), (3, 7));
    let error = testkit::read_some(&mut from, &mut into).expect_err("a real error is told");
    assert_eq!(error.kind(), std::io::ErrorKind::ConnectionReset);
}

/// Guarantee: M10
#[test]
#[ignore = "long"]
fn sigterm_answers_what_was_admitted_and_exits_0_and_everything_is_there_again() {
    let dir = temp();
    let data = dir.path().join("data");
    for signal in ["TERM", "INT"] {
        let mut daemon = Daemon::start(&data, &[]);
        let mut client = daemon.connect();
        client.put(b"before", b"it").written();
        let (batch, mut bytes) = (testkit::batch_of(&[(b"last", signal.as_bytes())]), Vec::new());
        for id in 100..400 {
            let put = Request::Write { opcode: Opcode::Put, batch: testkit::batch_ref(&batch) };
            put.encode(&mut bytes, id, 0).expect("it fits");
        }
        client.send_raw(&bytes);
        let begin = Instant::now();
        daemon.signal(signal);
        // Each request is answered, written or refused; or it was not taken, says the last frame.
        // Then the stream ends.
        let (mut answered, mut written) = (BTreeSet::new(), 0);
        loop {
            let reply = client.reply();
            let id = reply.header.request_id;
            match reply.response {
                Response::Written { .. } => written += 1,
                Response::Error(e) if e.code == ErrorCode::ShuttingDown => {}
                other => panic!("{other:?}"),
            }
            if id == 0 {
                break;
            }
            assert!((100..400).contains(&id) && answered.insert(id), "{id}");
        }
        assert_eq!(client.receive().expect("no reset").map(|reply| reply.header), None);
        let status = daemon.wait().expect("it ends");
        assert_eq!(status.code(), Some(0), "{}", daemon.log());
        assert!(begin.elapsed() < Duration::from_secs(10));
        assert!(!daemon.log().contains("panicked"));
        let daemon = Daemon::start(&data, &[]);
        let mut client = daemon.connect();
        assert_eq!(client.get(b"before").as_deref(), Some(&b"it"[..]));
        if written > 0 {
            assert_eq!(client.get(b"last").as_deref(), Some(signal.as_bytes()));
        }
        let (status, _) = daemon.terminate();
        assert_eq!(status.code(), Some(0));
    }
}

/// A signal ends a start at once. `beachd` handles it itself, because a container's first process
/// ignores signals without a handler.
/// Guarantee: M10
#[test]
fn a_signal_ends_a_start_at_once() {
    let dir = temp();
    let (data, path) = (dir.path().join("data"), dir.path().join("certificate"));
    // This process has a lease on the file, so the start waits for its certificate. By default,
    // SIGURG is ignored.
    const F_SETSIG: i32 = 10;
    let file = fs::File::create(&path).expect("a file");
    let fd = std::os::fd::AsRawFd::as_raw_fd(&file);
    // SAFETY: both calls take only numbers, and the descriptor is open.
    let failed = unsafe {
        libc::fcntl(fd, F_SETSIG, libc::SIGURG) | libc::fcntl(fd, libc::F_SETLEASE, libc::F_WRLCK)
    };
    if failed != 0 {
        return skip(Ability::FileLeases, std::io::Error::last_os_error());
    }
    let path = path.to_str().expect("text");
    let starts = command(&[], &data, &["--tls-cert", path, "--tls-key", path]);
    let nowhere = "127.0.0.1:0".parse().expect("an address");
    let mut daemon = Daemon::spawn(starts, &data, nowhere, nowhere);
    testkit::wait_until("a handler for SIGUSR1 (10)", || {
        let status = fs::read_to_string(format!("/proc/{}/status", daemon.pid())).expect("it runs");
        let caught = status.lines().find_map(|line| line.strip_prefix("SigCgt:"));
        let caught = u64::from_str_radix(caught.expect("a mask").trim(), 16).expect("a number");
        caught & (1 << 9) != 0
    });
    daemon.signal("TERM");
    assert_eq!(daemon.wait().and_then(|status| status.code()), Some(0), "{}", daemon.log());
}

/// With these settings, a stop that waits for a client outlasts the patience of the test.
const NO_TIMEOUTS: [&str; 4] = ["--drain-timeout", "10min", "--frame-timeout", "10min"];

#[test]
fn idle_connections_do_not_hold_up_a_stop_and_new_ones_are_refused() {
    let dir = temp();
    let daemon = Daemon::start(&dir.path().join("data"), &NO_TIMEOUTS);
    let mut idle: Vec<Wire> = (0..50).map(|_| daemon.connect()).collect();
    for client in &mut idle {
        assert_eq!(client.ask(&Request::Ping).response, Response::Pong);
    }
    // Half a request is no reason to wait either.
    idle[0].send_raw(b"\x00\x00");
    let listen = daemon.listen;
    let (status, _) = daemon.terminate();
    assert_eq!(status.code(), Some(0));
    assert!(Wire::connect(listen).is_err());
    for client in &mut idle {
        let goodbye = client.reply();
        assert_eq!(goodbye.header.request_id, 0);
        assert_eq!(goodbye.error(), ErrorCode::ShuttingDown);
        assert_eq!(client.receive().expect("no reset").map(|reply| reply.header), None);
    }
}

/// A client that sends during a stop receives the outcome of every write, so it can retry at
/// another node.
/// Guarantee: M10
#[test]
#[ignore = "long"]
fn a_client_that_sends_through_a_stop_learns_what_became_of_every_write() {
    let dir = temp();
    let data = dir.path().join("data");
    for round in 0..3 {
        let daemon = Daemon::start(&data, &NO_TIMEOUTS);
        let begun = AtomicUsize::new(0);
        let key = |client: usize, id: u64| format!("{round}-{client}-{id}").into_bytes();
        let listen = daemon.listen;
        let written: Vec<(BTreeSet<u64>, u64)> = thread::scope(|scope| {
            let sends = |client: usize| {
                let mut wire = Wire::connect(listen).expect("it runs");
                let mut sender = wire.socket.try_clone().expect("a second handle");
                let sends = scope.spawn(move || {
                    for id in 1.. {
                        let batch = testkit::batch_of(&[(&key(client, id), b"v")]);
                        let batch = testkit::batch_ref(&batch);
                        let put = Request::Write { opcode: Opcode::Put, batch };
                        // At the end the server is gone.
                        if sender.write_all(&testkit::frame_of(&put, id)).is_err() {
                            return id;
                        }
                    }
                    0
                });
                let mut written = BTreeSet::new();
                let goodbye = loop {
                    let reply = wire.receive().expect("no reset before the goodbye");
                    let reply = reply.expect("a goodbye before the end of the stream");
                    match reply.response {
                        Response::Written { .. } => {
                            begun.fetch_add(usize::from(written.is_empty()), Ordering::Relaxed);
                            assert!(written.insert(reply.header.request_id));
                        }
                        Response::Error(e) if e.code == ErrorCode::ShuttingDown => {
                            assert_eq!(e.effect, beachdb_proto::Effect::NotApplied);
                            if reply.header.request_id == 0 {
                                break wire;
                            }
                        }
                        // One slow sync, and what four clients have in flight would wait too long.
                        Response::Error(e) if e.code == ErrorCode::Busy => {
                            assert_eq!(e.effect, beachdb_proto::Effect::NotApplied);
                        }
                        other => panic!("{other:?}"),
                    }
                };
                drop(goodbye);
                (written, sends.join().expect("it ends with an error"))
            };
            let clients: Vec<_> = (0..4).map(|client| scope.spawn(move || sends(client))).collect();
            testkit::wait_until("a write of each", || begun.load(Ordering::Relaxed) == 4);
            let (status, _) = daemon.terminate();
            assert_eq!(status.code(), Some(0));
            clients.into_iter().map(|client| client.join().expect("its story")).collect()
        });
        let daemon = Daemon::start(&data, &[]);
        let mut reader = daemon.connect();
        for (client, (written, sent)) in written.iter().enumerate() {
            assert!(!written.is_empty());
            let last = written.last().copied().unwrap_or_default();
            for id in (1..*sent).filter(|id| *id <= 100 || *id + 100 > last).take(1_000) {
                let found = reader.get(&key(client, id)).is_some();
                assert_eq!(
                    found,
                    written.contains(&id),
                    "round {round}, client {client}, write {id}"
                );
            }
        }
        daemon.terminate();
    }
}

#[test]
fn many_pipelining_clients_at_once_are_all_answered() {
    let dir = temp();
    let mut daemon = Daemon::start(&dir.path().join("data"), &[]);
    // Forty clients with 25 requests each, all at once: every one is answered. From 1,024 on a slow
    // disk may make some wait too long.
    let listen = daemon.listen;
    let threads: Vec<_> = (0..40_u64)
        .map(|n| {
            thread::spawn(move || {
                let mut client = Wire::connect(listen).expect("accepts");
                let mut bytes = Vec::new();
                for id in 1..=25_u64 {
                    let key = (n * 100 + id).to_be_bytes();
                    let batch = testkit::batch_of(&[(&key, b"value")]);
                    let put =
                        Request::Write { opcode: Opcode::Put, batch: testkit::batch_ref(&batch) };
                    put.encode(&mut bytes, id, 0).expect("it fits");
                }
                client.send_raw(&bytes);
                let mut ids: Vec<u64> = (0..25)
                    .map(|_| {
                        let reply = client.reply();
                        reply.written();
                        reply.header.request_id
                    })
                    .collect();
                ids.sort_unstable();
                assert_eq!(ids, (1..=25).collect::<Vec<_>>());
            })
        })
        .collect();
    for thread in threads {
        thread.join().expect("no panic");
    }
    daemon.assert_well();
}
