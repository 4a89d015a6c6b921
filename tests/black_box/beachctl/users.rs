//! `beachctl user` and `auth`, as the README shows them, and the ways back in.

use serde_json::Value;
use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};
use testkit::{Beachd, Ran, beachctl, beachd_program, program};

/// `beachctl` as this user, whose token is in the file with the user's name.
fn ctl_as(daemon: &Beachd, user: &str, args: &[&str]) -> Ran {
    let file = daemon.scratch().join(user);
    let login = ["--user", user, "--token-file", file.to_str().expect("UTF-8")];
    daemon.ctl(&[&login[..], args].concat())
}

/// Runs a command that prints a token, and writes it into the file of this name.
fn keep_token(daemon: &Beachd, user: &str, printed: Ran) -> String {
    assert!(printed.stderr.contains("shown only once"), "{printed:?}");
    let token = printed.ok();
    assert_eq!(token.trim().len(), 64, "{token}");
    std::fs::write(daemon.scratch().join(user), &token).expect("a file");
    token.trim().to_owned()
}

fn add(daemon: &Beachd, user: &str, args: &[&str]) -> String {
    keep_token(daemon, user, daemon.ctl(&[&["user", "add", user], args].concat()))
}

#[track_caller]
fn refused(ran: &Ran, why: &str) {
    assert_eq!((ran.code, ran.stdout.as_str()), (Some(1), ""), "{ran:?}");
    assert!(ran.stderr.contains(why), "{ran:?}");
}

#[test]
#[ignore = "long"]
fn users_are_added_log_in_and_may_do_what_was_granted() {
    let daemon = Beachd::start();
    daemon.ctl(&["put", "shared/x", "1"]).ok();
    add(&daemon, "root", &["--admin"]);
    let token = add(&daemon, "app", &["--read", "shared/", "--read", "app/", "--write", "app/"]);
    refused(&daemon.ctl(&["auth", "enable"]), "Log in as an admin");
    assert_eq!(daemon.ctl(&["auth", "status"]).ok(), "off: authentication is not required\n");
    let on = ctl_as(&daemon, "root", &["auth", "enable"]).ok();
    assert!(on.starts_with("OK authentication is required (log index "), "{on}");
    assert_eq!(daemon.ctl(&["auth", "status"]).ok(), "on: authentication is required\n");

    refused(&daemon.ctl(&["get", "shared/x"]), "UNAUTHENTICATED");
    assert_eq!(ctl_as(&daemon, "app", &["get", "shared/x"]).ok(), "1\n");
    refused(&ctl_as(&daemon, "app", &["put", "shared/x", "2"]), "app may not write key shared/x");
    refused(&ctl_as(&daemon, "app", &["scan"]), "PERMISSION_DENIED");
    ctl_as(&daemon, "app", &["put", "app/x", "3"]).ok();
    assert_eq!(ctl_as(&daemon, "app", &["scan", "--prefix", "app/"]).ok(), "app/x\t3\n");
    refused(&ctl_as(&daemon, "app", &["user", "list"]), "app is not an admin");

    ctl_as(&daemon, "root", &["user", "grant", "app", "more/", "--write"]).ok();
    let mistyped = ctl_as(&daemon, "root", &["user", "revoke", "app", "shared"]);
    assert_eq!(mistyped.code, Some(1));
    let mistyped = mistyped.stderr;
    assert!(mistyped.contains(r#"remaining grants: read and write "app/""#), "{mistyped}");
    assert!(mistyped.contains(r#"read "shared/""#), "{mistyped}");
    ctl_as(&daemon, "root", &["user", "revoke", "app", "shared/"]).ok();
    ctl_as(&daemon, "app", &["put", "more/x", "4"]).ok();
    refused(&ctl_as(&daemon, "app", &["get", "more/x"]), "app may not read key more/x");
    refused(&ctl_as(&daemon, "app", &["get", "shared/x"]), "PERMISSION_DENIED");
    ctl_as(&daemon, "root", &["user", "add", "eve", "--certificate", "eve.example"]).ok();
    let list = ctl_as(&daemon, "root", &["user", "list"]).ok();
    for line in ["app", "eve", "root"] {
        assert!(list.lines().any(|l| l.starts_with(line)), "{list}");
    }
    assert!(list.contains(r#"read and write "app/", write "more/""#), "{list}");
    let document = ctl_as(&daemon, "root", &["--json", "user", "list"]).ok();
    let document: Value = serde_json::from_str(&document).expect("JSON");
    assert_eq!(document["users"][1]["certificate"], "eve.example");
    assert!(!format!("{list}{document}").contains(&token));

    // The environment says the same, and netcat too.
    let from_environment = program(testkit::beachctl_program())
        .env("BEACHCTL_ENDPOINTS", &daemon.listen)
        .env("BEACHCTL_USER", "app")
        .env("BEACHCTL_TOKEN_FILE", daemon.scratch().join("app"))
        .args(["get", "app/x"])
        .output()
        .expect("beachctl runs");
    assert_eq!(from_environment.stdout, b"3\n", "{from_environment:?}");
    let mut netcat = TcpStream::connect(&daemon.listen).expect("it listens");
    write!(netcat, "AUTH app {token}\nGET app/x\n").expect("sent");
    netcat.shutdown(Shutdown::Write).expect("no more");
    let mut said = String::new();
    netcat.read_to_string(&mut said).expect("text");
    assert!(said.starts_with("OK\nVALUE 3 "), "{said}");

    let another = ctl_as(&daemon, "root", &["user", "token", "app"]);
    refused(&ctl_as(&daemon, "app", &["get", "app/x"]), "AUTH_FAILED");
    keep_token(&daemon, "app", another);
    ctl_as(&daemon, "app", &["get", "app/x"]).ok();
    ctl_as(&daemon, "root", &["user", "delete", "app"]).ok();
    refused(&ctl_as(&daemon, "app", &["get", "app/x"]), "AUTH_FAILED");
    refused(&ctl_as(&daemon, "root", &["user", "delete", "root"]), "the last admin");
    ctl_as(&daemon, "root", &["auth", "disable"]).ok();
    assert_eq!(daemon.ctl(&["get", "app/x"]).ok(), "3\n");
    for wrong in [&["--user", "app", "status"][..], &["--token-file", "app", "status"]] {
        assert_eq!(beachctl(wrong, b"").code, Some(2), "{wrong:?}");
    }
    // The shell empties the token file in `user token root > root.token`, so the login fails. The
    // error explains this.
    std::fs::write(daemon.scratch().join("root"), "").expect("a file");
    let emptied = ctl_as(&daemon, "root", &["user", "token", "root"]);
    assert_eq!(emptied.code, Some(2), "{emptied:?}");
    assert!(emptied.stderr.contains("write the new token to another file"), "{emptied:?}");
}

/// Guarantee: H6
#[test]
fn watch_needs_the_right_to_read_its_whole_range() {
    let daemon = Beachd::start();
    // The first use starts the history.
    assert_eq!(daemon.ctl(&["history", "app/x"]).code, Some(1));
    add(&daemon, "root", &["--admin"]);
    add(&daemon, "app", &["--read", "app/"]);
    ctl_as(&daemon, "root", &["auth", "enable"]).ok();
    ctl_as(&daemon, "root", &["put", "app/x", "1"]).ok();
    let watch = |range: &[&str]| {
        ctl_as(&daemon, "app", &[&["watch", "--all", "--count", "1"], range].concat())
    };
    assert!(watch(&["--prefix", "app/"]).ok().ends_with("\tput\tapp/x\t1\n"));
    for range in [&["--prefix", "ap"][..], &["app/x", "apq"], &["other"]] {
        refused(&watch(range), "PERMISSION_DENIED");
    }
}

/// A new token is printed on stderr if stdout cannot be written, because the old token is no longer
/// valid.
#[test]
fn a_token_that_stdout_does_not_take_is_not_lost() {
    let daemon = Beachd::start();
    add(&daemon, "root", &["--admin"]);
    let full = std::fs::File::options().write(true).open("/dev/full").expect("Linux has it");
    let ran = program(testkit::beachctl_program())
        .args(["--endpoints", &daemon.listen, "--timeout", "20s", "user", "token", "root"])
        .stdout(full)
        .output()
        .expect("beachctl runs");
    let said = String::from_utf8(ran.stderr).expect("text");
    assert_eq!(ran.status.code(), Some(1), "{said}");
    let token = said.split_whitespace().last().expect("words");
    std::fs::write(daemon.scratch().join("root"), token).expect("a file");
    ctl_as(&daemon, "root", &["auth", "enable"]).ok();
}

/// Guarantee: U3
#[test]
#[ignore = "long"]
fn an_admin_who_lost_his_token_comes_back_in_by_auth_off() {
    let mut daemon = Beachd::start_with(&["--cluster-id", "old"]);
    add(&daemon, "root", &["--admin"]);
    ctl_as(&daemon, "root", &["auth", "enable"]).ok();
    ctl_as(&daemon, "root", &["put", "k", "v"]).ok();
    ctl_as(&daemon, "root", &["checkpoint", "copy"]).ok();
    let come_back = |daemon: &mut Beachd, cluster: &str| {
        std::fs::write(daemon.scratch().join("root"), "lost").expect("a file");
        refused(&ctl_as(daemon, "root", &["get", "k"]), "AUTH_FAILED");
        refused(&daemon.ctl(&["user", "token", "root"]), "UNAUTHENTICATED");
        assert_eq!(daemon.stop(), Some(0));
        daemon.restart_with(&["--cluster-id", cluster, "--auth", "off"]);
        let status = daemon.ctl(&["auth", "status"]).ok();
        assert!(status.starts_with("on, but this node was started with --auth off"), "{status}");
        keep_token(daemon, "root", daemon.ctl(&["user", "token", "root"]));
        assert_eq!(daemon.stop(), Some(0));
        daemon.restart_with(&["--cluster-id", cluster]);
        refused(&daemon.ctl(&["get", "k"]), "UNAUTHENTICATED");
        assert_eq!(ctl_as(daemon, "root", &["get", "k"]).ok(), "v\n");
    };
    come_back(&mut daemon, "old");

    // Users come with the data, also into another cluster.
    assert_eq!(daemon.stop(), Some(0));
    let copy = daemon.data().join("copy");
    let kept = daemon.scratch().join("copy");
    std::fs::rename(copy, &kept).expect("the checkpoint");
    std::fs::remove_dir_all(daemon.data()).expect("the old cluster");
    let restored = program(beachd_program())
        .args(["restore", "--no-start", "--from"])
        .arg(kept)
        .args(["--cluster-id", "new"])
        .arg("--data-dir")
        .arg(daemon.data())
        .output()
        .expect("beachd runs");
    assert!(restored.status.success(), "{restored:?}");
    daemon.restart_with(&["--cluster-id", "new"]);
    come_back(&mut daemon, "new");
}

#[test]
#[ignore = "long"]
fn admin_sees_and_disconnects_clients_and_doctor_counts_refusals() {
    let daemon = Beachd::start();
    add(&daemon, "root", &["--admin"]);
    let token = add(&daemon, "app", &["--read", "app/"]);
    ctl_as(&daemon, "root", &["auth", "enable"]).ok();
    let logged_in = || {
        let mut stream = TcpStream::connect(&daemon.listen).expect("it listens");
        writeln!(stream, "AUTH app {token}").expect("sent");
        stream.read_exact(&mut [0; 3]).expect("OK");
        stream
    };
    let mut streams = [logged_in(), logged_in(), logged_in()];
    let first = streams[0].local_addr().expect("an address").to_string();
    refused(&ctl_as(&daemon, "app", &["clients"]), "app is not an admin");
    refused(&ctl_as(&daemon, "app", &["clients", "kill", &first]), "app is not an admin");
    let list = ctl_as(&daemon, "root", &["clients"]).ok();
    assert!(list.lines().any(|line| line.starts_with(&first) && line.contains(" app ")), "{list}");

    let kill = |args: &[&str]| ctl_as(&daemon, "root", &[&["clients", "kill"], args].concat());
    assert!(kill(&[&first]).ok().ends_with("connections closed: 1\n"));
    assert_eq!(kill(&[&first]).code, Some(1));
    refused(&kill(&["nowhere"]), "neither IP:PORT nor IP");
    assert!(kill(&["--of-user", "app"]).ok().ends_with("connections closed: 2\n"));
    for stream in &mut streams {
        assert_eq!(stream.read(&mut [0]).unwrap_or(0), 0);
    }

    ctl_as(&daemon, "root", &["user", "token", "app"]).ok();
    for _ in 0..3 {
        refused(&ctl_as(&daemon, "app", &["get", "app/x"]), "AUTH_FAILED");
    }
    let report = ctl_as(&daemon, "root", &["doctor"]).stdout;
    assert!(report.contains("app is refused: its token is wrong"), "{report}");
    assert!(report.contains("refusals: 3;"), "{report}");
}
