//! Addresses, lists of them, paths, and names of settings as people type them.

use beachdb::client::{AdminRequest, Client};
use std::fs;
use std::path::Path;
use testkit::{Daemon, reserve_address};

/// Runs `beachd` in `dir` with only these arguments and settings. Returns the exit code, stdout,
/// and stderr.
fn run(dir: &Path, variables: &[(&str, &str)], words: &[&str]) -> (Option<i32>, String, String) {
    let mut command = testkit::program(env!("CARGO_BIN_EXE_beachd"));
    command.envs(variables.iter().copied()).current_dir(dir).args(words);
    let output = command.output().expect("it runs");
    let text = |bytes: Vec<u8>| String::from_utf8(bytes).expect("UTF-8");
    (output.status.code(), text(output.stdout), text(output.stderr))
}

fn temp() -> tempfile::TempDir {
    tempfile::tempdir().expect("a temporary directory")
}

/// A wrong separator in `--initial-cluster` is refused, because node 1 would form a cluster alone.
#[test]
fn a_wrong_separator_makes_no_cluster_of_one() {
    let dir = temp();
    fs::write(dir.path().join("a.toml"), "initial-cluster = \"1=a:1;2=b:1;3=c:1\"\n")
        .expect("written");
    for (variables, words) in [
        (&[][..], &["--initial-cluster", "1=a:1;2=b:1;3=c:1"][..]),
        (&[("BEACHD_INITIAL_CLUSTER", "1=a:1;2=b:1;3=c:1")], &[]),
        (&[], &["--config", "a.toml"]),
    ] {
        for command in [&["check-config"][..], &[]] {
            let (code, _, told) = run(dir.path(), variables, &[command, words].concat());
            assert!(code == Some(2) && told.contains("`;` after `a:1`"), "{code:?}: {told}");
        }
    }
    assert_eq!(fs::read_dir(dir.path()).expect("listed").count(), 1, "no data directory");
}

#[test]
#[ignore = "long"]
fn every_address_is_checked() {
    let dir = temp();
    let port = "127.0.0.1:7401";
    for setting in [
        "--listen",
        "--peer-listen",
        "--http",
        "--advertise",
        "--advertise-peer",
        "--initial-cluster",
    ] {
        let list = if setting == "--initial-cluster" { "1=" } else { "" };
        for (wrong, why) in [
            (format!("{list}http://{port}"), "remove `http://`"),
            (format!("{list}127.0.0.1"), "the port is missing"),
            (format!("{list}\u{201c}{port}\u{201d}"), "U+201C"),
            (format!("{list}{port}\u{a0}"), "U+00A0"),
            (format!("{list}::1"), "write `[::1]:PORT`"),
            (format!("{list}127.0.0.1:70000"), "`70000` is not a port"),
        ] {
            let (code, _, told) = run(dir.path(), &[], &["check-config", setting, &wrong]);
            let named = told.contains(setting) && told.contains(why);
            assert!(code == Some(2) && named, "{setting} {wrong}: {code:?}: {told}");
        }
    }
}

/// A leading `~` is the home directory in every path. The path is refused if a directory named `~`
/// contains it too.
#[test]
fn a_tilde_is_the_home_directory_in_every_path() {
    let (dir, home) = (temp(), temp());
    let home = home.path().to_str().expect("UTF-8");
    let variables = [("HOME", home), ("BEACHD_TLS_KEY", "~/a.key")];
    fs::write(dir.path().join("a.toml"), "data-dir = \"~/beach\"\n").expect("written");
    let words = ["print-config", "--config", "a.toml", "--tls-cert=~/a.pem"];
    let (code, printed, told) = run(dir.path(), &variables, &words);
    assert_eq!(code, Some(0), "{told}");
    for path in ["beach", "a.pem", "a.key"] {
        assert!(printed.contains(&format!("\"{home}/{path}\"")), "{printed}");
    }

    // An earlier version may have put the data there.
    fs::create_dir_all(dir.path().join("~/beach")).expect("made");
    let both = format!("write {home}/beach or ./~/beach");
    for words in [
        &["check-config", "--config", "a.toml"][..],
        &["check-config", "--data-dir=~/beach"],
        &["--config", "a.toml"],
        &["verify", "--data-dir=~/beach"],
        &["rejoin", "--data-dir=~/beach"],
        &["restore", "--cluster-id", "new", "--from=~/beach"],
    ] {
        let (code, _, told) = run(dir.path(), &variables[..1], words);
        assert!(code == Some(2) && told.contains(&both), "{words:?}: {code:?}: {told}");
    }
    let (code, printed, _) = run(dir.path(), &[], &["print-config", "--data-dir", "./~/beach"]);
    assert!(code == Some(0) && printed.contains("\"./~/beach\""), "{printed}");
}

/// A misspelled variable causes a warning, but the variables that Kubernetes sets do not.
#[test]
fn a_misspelled_variable_is_reported() {
    let dir = temp();
    let misspelled = [("BEACHD_DATADIR", "/x")];
    let warning = "beachd: warning: the environment variable BEACHD_DATADIR is ignored because it is not a setting; did you mean \
                   BEACHD_DATA_DIR?\n";
    let (code, _, told) = run(dir.path(), &misspelled, &["check-config"]);
    assert_eq!((code, told.as_str()), (Some(0), warning));
    let (_, _, told) = run(dir.path(), &misspelled, &["verify"]);
    assert!(told.starts_with(warning), "{told}");
    let of_kubernetes = [
        ("BEACHD_PORT", "tcp://10.0.0.1:7400"),
        ("BEACHD_SERVICE_HOST", "10.0.0.1"),
        ("BEACHD_PORT_7400_TCP_PROTO", "tcp"),
    ];
    let (code, _, told) = run(dir.path(), &of_kubernetes, &["check-config"]);
    assert_eq!((code, told.as_str()), (Some(0), ""));
}

#[test]
fn an_address_with_two_readings_is_reported() {
    let dir = temp();
    let words = ["check-config", "--listen", "::1:7400", "--advertise", "0.0.0.0:7400"];
    let (code, _, told) = run(dir.path(), &[], &words);
    assert_eq!(code, Some(0), "{told}");
    assert!(told.contains("--listen ::1:7400 is port 7400 of ::1: write [::1]:7400"), "{told}");
    assert!(told.contains("--advertise 0.0.0.0:7400: other machines cannot connect"), "{told}");
}

#[test]
fn a_client_takes_urls() {
    let dir = temp();
    let daemon = Daemon::start(&dir.path().join("data"), &[]);
    let mut client = Client::connect(&format!("http://{}/", daemon.listen)).expect("it connects");
    client.put(b"k", b"v").expect("written");
    let two = format!("http://{}, {}", daemon.listen, reserve_address());
    Client::connect(&two).expect("the first of two").ping().expect("it answers");
    // Not in plain text.
    let refused = Client::connect(&format!("https://{}", daemon.listen)).map(|_| ());
    let refused = refused.expect_err("it speaks no TLS").to_string();
    assert!(refused.contains("TLS") || refused.contains("certificate authorities"), "{refused}");
}

#[test]
fn a_checkpoint_makes_no_directory_named_tilde() {
    let dir = temp();
    let daemon = Daemon::start(&dir.path().join("data"), &[]);
    let mut client = Client::connect(&daemon.listen.to_string()).expect("it connects");
    let refused = client.admin(&AdminRequest::Checkpoint { dir: "~/monday" });
    let refused = refused.expect_err("the node has no home directory").to_string();
    assert!(refused.contains("write the whole path"), "{refused}");
}
