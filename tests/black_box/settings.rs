//! Settings from the outside: `check-config`, `print-config`, and what SIGHUP changes.

use beachdb_proto::{ErrorCode, Request, Response, TraceRequest};
use serde_json::Value;
use std::fs;
use std::path::Path;
use std::process::{Command, Output};
use testkit::{Daemon, Wire};

/// `beachd` with these words and this one variable, in an empty directory.
fn run(dir: &Path, words: &[&str]) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_beachd"));
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with("BEACHD_") {
            command.env_remove(name);
        }
    }
    command.env("BEACHD_CACHE", "32MiB").current_dir(dir).args(words).output().expect("it runs")
}

#[test]
fn check_config_tells_every_problem_with_its_line_and_touches_nothing() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let file = dir.path().join("beachd.toml");
    fs::write(&file, "data-dir = \"data\"\ncahce = \"1MiB\"\nlog = \"loud\"\n").expect("written");
    let wrong = run(dir.path(), &["check-config", "--config", "beachd.toml", "--node-id", "0"]);
    let said = String::from_utf8_lossy(&wrong.stderr);
    assert_eq!((wrong.status.code(), wrong.stdout.len()), (Some(2), 0), "{said}");
    for expected in [
        "beachd.toml, line 2: unknown setting `cahce`; did you mean `cache`?",
        "line 3: log = loud",
        "--node-id 0",
    ] {
        assert!(said.contains(expected), "{expected}: {said}");
    }
    fs::write(&file, "data-dir = \"data\"\n").expect("written");
    let good = run(dir.path(), &["check-config", "--config", "beachd.toml"]);
    assert_eq!(good.status.code(), Some(0), "{}", String::from_utf8_lossy(&good.stderr));
    assert_eq!(fs::read_dir(dir.path()).expect("listed").count(), 1, "only the file is there");
}

#[test]
fn a_config_file_has_the_same_settings_however_it_was_saved() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let text = "node-id = 7\r\nlog = \"debug\"\r\n\r\n";
    let utf16 = |unit: fn(u16) -> [u8; 2]| -> Vec<u8> {
        format!("\u{feff}{text}").encode_utf16().flat_map(unit).collect()
    };
    let marked = format!("\u{feff}{text}").into_bytes();
    for bytes in [text.into(), marked, utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)] {
        fs::write(dir.path().join("a.toml"), &bytes).expect("written");
        let printed = run(dir.path(), &["print-config", "--config", "a.toml"]);
        let printed = String::from_utf8(printed.stdout).expect("UTF-8");
        assert!(printed.contains("node-id = 7 "), "{bytes:?}: {printed}");
        assert!(
            printed.contains("log = \"debug\" ") && printed.contains("# a.toml:2"),
            "{printed}"
        );
    }
    for (bytes, why) in [
        (&b"node-id = 7\nlog = \"caf\xe9\"\n"[..], "line 2: the text is not valid UTF-8"),
        (b"n\0o\0d\0e\0", "UTF-16 without a byte-order mark"),
        ("node-id = 7\nlog = \u{201c}debug\u{201d}\n".as_bytes(), "line 2: `\u{201c}` (U+201C)"),
    ] {
        fs::write(dir.path().join("a.toml"), bytes).expect("written");
        let refused = run(dir.path(), &["check-config", "--config", "a.toml"]);
        let told = String::from_utf8_lossy(&refused.stderr);
        assert!(refused.status.code() == Some(2) && told.contains(why), "{why}: {told}");
    }
}

#[test]
fn print_config_names_the_origin_of_every_setting_and_can_be_read_back() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    fs::write(dir.path().join("a.toml"), "\nnode-id = 7\nhttp = \"off\"\n").expect("written");
    let words = ["print-config", "--config", "a.toml", "--idle-timeout", "5m"];
    let text = run(dir.path(), &words).stdout;
    fs::write(dir.path().join("b.toml"), text).expect("written");
    let json = |words: &[&str]| -> Value {
        let output = run(dir.path(), words);
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        serde_json::from_slice(&output.stdout).expect("JSON")
    };
    let first = json(&[&words[..], &["--json"]].concat());
    let again = json(&["print-config", "--config", "b.toml", "--json"]);
    let of = |document: &Value, name: &str| -> Value {
        let settings = document["settings"].as_array().expect("settings");
        settings.iter().find(|s| s["name"] == name).expect("the setting").clone()
    };
    for (name, value, origin, key, place) in [
        ("node-id", Value::from(7), "file", "line", Value::from(2)),
        ("http", "off".into(), "file", "file", "a.toml".into()),
        ("idle-timeout", "5m".into(), "flag", "flag", "--idle-timeout".into()),
        ("cache", "32MiB".into(), "environment", "variable", "BEACHD_CACHE".into()),
        ("memtable-size", "64MiB".into(), "default", "file", Value::Null),
        ("advertise", Value::Null, "default", "file", Value::Null),
    ] {
        let setting = of(&first, name);
        assert_eq!((&setting["value"], &setting["origin"]), (&value, &origin.into()), "{setting}");
        assert_eq!(setting[key], place, "{setting}");
        assert_eq!(of(&again, name)["value"], value, "{name}");
    }
}

#[test]
fn sighup_changes_what_can_change_and_a_bad_file_changes_nothing() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let file = dir.path().join("beachd.toml");
    let write = |text: &str| fs::write(&file, text).expect("written");
    write("max-connections = 100\nsnapshot-rate = \"1MiB\"\n");
    let path = file.to_str().expect("UTF-8").to_owned();
    let mut daemon = Daemon::start(&dir.path().join("data"), &["--config", &path]);
    let mut client = daemon.connect();
    assert_eq!(client.ask(&Request::Ping).response, Response::Pong);
    let told = |what: &str| {
        testkit::wait_until(what, || daemon.log().contains(what));
    };

    write(
        "max-connections = 1\nsnapshot-rate = \"off\"\nlog = \"debug\"\nmemtable-size = \"8MiB\"\nslow-log = \"1us\"\n",
    );
    daemon.signal("HUP");
    told(
        "reload: changed log=info->debug max-connections=100->1 snapshot-rate=1MiB->off slow-log=100ms->1us",
    );
    told("reload: needs a restart to change memtable-size=64MiB->8MiB");
    let refused = || Wire::connect(daemon.listen).expect("the kernel takes it").reply().error();
    assert_eq!(refused(), ErrorCode::TooManyConnections);
    client.put(b"k", b"v").written();
    let Response::Trace(slow) = client.ask(&Request::Trace(TraceRequest::Slow)).response else {
        panic!("no slow log");
    };
    let slow: Value = serde_json::from_slice(&slow).expect("JSON");
    assert_eq!((&slow["threshold_ms"], &slow["requests"][0]["opcode"]), (&0.into(), &"PUT".into()));

    write("max-connections = 100\nidle-timeout = \"soon\"\n");
    daemon.signal("HUP");
    told("line 2: idle-timeout: ");
    told("reload: nothing was changed problems=1");
    assert_eq!(refused(), ErrorCode::TooManyConnections);

    write("max-connections = 100\ncache = \"8MiB\"\n");
    daemon.signal("HUP");
    told("->8MiB");
    told("max-connections=1->100");
    testkit::wait_until("a smaller cache", || {
        testkit::metric(&daemon, "beachd_cache_capacity_bytes") == f64::from(8 << 20)
    });
    let Response::Status(status) = client.ask(&Request::Status).response else {
        panic!("no status");
    };
    let status: Value = serde_json::from_str(&status).expect("JSON");
    let settings = &status["settings"];
    assert_eq!(settings["cache"], "8MiB", "{settings}");
    assert_eq!(settings["memtable-size"], "64MiB", "it needs a restart: {settings}");
    assert_eq!(client.ask(&Request::Ping).response, Response::Pong, "it was never interrupted");
    daemon.assert_well();
}
