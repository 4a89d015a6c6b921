//! `beachctl lease`, `put` with a lease, `lock`, and `elect`.

use super::proxy::Proxy;
use super::{LONG, client};
use serde_json::{Value, json};
use std::io::{BufRead, BufReader, Read};
use std::process::{Child, ChildStdout, Stdio};
use testkit::{Beachd, beachctl, beachctl_program, program, signal, wait_until};

/// A command that ignores SIGTERM, with a child that does so, too. Both have the output open, and
/// end by themselves after a minute.
const STUBBORN: &str = "trap '' TERM; sleep 60 & trap 'echo term' TERM; echo $BEACH_LEASE $BEACH_LOCK_KEY; wait; wait; echo survived";

/// A `beachctl` that runs in the background.
struct Running {
    child: Child,
    stdout: BufReader<ChildStdout>,
}

impl Running {
    fn start(endpoint: &str, args: &[&str]) -> Self {
        let mut command = program(beachctl_program());
        command.args(["--endpoints", endpoint, "--timeout", "5s"]).args(args).stdin(Stdio::null());
        let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        Self { stdout: BufReader::new(child.stdout.take().unwrap()), child }
    }

    /// `lock` with [`STUBBORN`]. Returns the lease and the key when the command runs.
    fn stubborn(endpoint: &str, ttl: &str) -> (Self, String, String) {
        let mut lock =
            Self::start(endpoint, &["lock", "job", "--ttl", ttl, "--", "sh", "-c", STUBBORN]);
        let line = lock.line();
        let (lease, key) = line.split_once(' ').unwrap_or_else(|| panic!("{:?}", lock.end()));
        (lock, lease.to_owned(), key.to_owned())
    }

    fn line(&mut self) -> String {
        let mut line = String::new();
        self.stdout.read_line(&mut line).unwrap();
        line.trim_end().to_owned()
    }

    /// Waits until no process has the output open. Returns the exit code, the rest of the output,
    /// and the messages.
    fn end(&mut self) -> (Option<i32>, String, String) {
        let (mut stdout, mut stderr) = (String::new(), String::new());
        self.stdout.read_to_string(&mut stdout).unwrap();
        self.child.stderr.take().unwrap().read_to_string(&mut stderr).unwrap();
        (self.child.wait().unwrap().code(), stdout, stderr)
    }

    /// The ids of the children of its main thread, and of their children, that have not ended.
    fn descendants(&self) -> Vec<u32> {
        let children = |pid: u32| -> Vec<u32> {
            let list = std::fs::read_to_string(format!("/proc/{pid}/task/{pid}/children"));
            list.unwrap_or_default().split_whitespace().map(|pid| pid.parse().unwrap()).collect()
        };
        let direct = children(self.child.id());
        direct.iter().flat_map(|pid| children(*pid)).chain(direct.clone()).collect()
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        // It may have ended.
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

fn is_running(pid: &u32) -> bool {
    std::fs::read_to_string(format!("/proc/{pid}/stat")).is_ok_and(|stat| !stat.contains(") Z "))
}

fn document(text: &str) -> Value {
    serde_json::from_str(text).unwrap_or_else(|e| panic!("{text}: {e}"))
}

#[test]
fn lease_from_grant_to_revoke() {
    let daemon = Beachd::start();
    let id = daemon.ctl(&["lease", "grant", "60"]).ok().trim_end().to_owned();
    let number: u64 = id.parse().unwrap();
    let put = daemon.ctl(&["put", "job/1", "me", "--lease", &id, "--if-absent"]).ok();
    let seq = put.strip_prefix("OK seq=").unwrap().strip_suffix(&format!(" lease={id}\n")).unwrap();
    let once = ["put", "job/2", "me", "--lease", &id, "--exactly-once", "--json"];
    assert_eq!(document(&daemon.ctl(&once).ok())["lease"], number);
    let taken = daemon.ctl(&["put", "job/1", "you", "--ttl", "1m", "--if-absent", "--json"]);
    assert_eq!(document(&taken.stdout)["error"]["code"], "CONDITION_FAILED");
    assert!(taken.code == Some(1) && taken.stderr.contains(&format!("number {seq}:")), "{taken:?}");

    let head = format!("lease={id} ttl=1m remaining=");
    assert!(daemon.ctl(&["lease", "renew", &id]).ok().starts_with(&format!("OK {head}")));
    let listed = daemon.ctl(&["lease", "list"]).ok();
    assert!(listed.starts_with(&head) && listed.lines().count() == 1, "{listed}");
    let shown = daemon.ctl_with(&[], format!("lease show {id}\n").as_bytes()).ok();
    assert!(shown.starts_with(&head) && shown.ends_with(" keys=2\njob/1\njob/2\n"), "{shown}");

    let watch = ["watch", "--prefix", "job/", "--from", seq, "--count", "1"];
    assert_eq!(daemon.ctl(&watch).ok(), format!("{seq}\tput\tjob/1\tme\tlease={id}\n"));
    assert_eq!(document(&daemon.ctl(&[&watch[..], &["--json"]].concat()).ok())["lease"], number);
    let txn = daemon.ctl_with(&["txn", "-", "--json"], b"scan job/* limit 1 count").ok();
    let read = &document(&txn)["ops"][0];
    assert_eq!((&read["total"], &read["entries"][0]["lease"]), (&json!(2), &json!(number)));

    assert_eq!(daemon.ctl(&["lease", "revoke", &id]).ok(), format!("OK lease={id}\n"));
    assert_eq!(daemon.ctl(&["keys"]).ok(), "");
    for args in [["lease", "renew"], ["lease", "revoke"], ["lease", "show"]]
        .map(Vec::from)
        .into_iter()
        .chain([vec!["put", "k", "v", "--lease"]])
    {
        let ended = daemon.ctl(&[&args[..], &[&id, "--json"]].concat());
        assert_eq!(document(&ended.stdout)["error"]["code"], "LEASE_NOT_FOUND", "{args:?}");
        assert_eq!(ended.code, Some(1), "{args:?}");
    }
}

#[test]
#[ignore = "long"]
fn lease_is_kept_alive_until_it_is_revoked() {
    let daemon = Beachd::start();
    let put = document(&daemon.ctl(&["put", "kept", "v", "--ttl", "4s", "--json"]).ok());
    let id = put["lease"].to_string();
    let mut keeper = Running::start(&daemon.listen, &["lease", "renew", &id, "--keep-alive"]);
    assert!(keeper.line().starts_with("OK "));
    daemon.ctl(&["put", "left", "v", "--ttl", "5s"]).ok();
    let mut client = client(&daemon.listen);
    wait_until("the end of the later lease", || client.get(b"left").unwrap().is_none());
    assert_eq!(daemon.ctl(&["get", "kept"]).ok(), "v\n");
    daemon.ctl(&["lease", "revoke", &id]).ok();
    let (code, _, stderr) = keeper.end();
    assert!(code == Some(1) && stderr.contains("has ended"), "{code:?} {stderr}");
}

/// Guarantee: L5
#[test]
fn lock_passes_fence_signals_and_exit_code() {
    let daemon = Beachd::start();
    let script = "trap 'exit 7' TERM; echo $BEACH_FENCE; sleep 60 & wait";
    let mut first = Running::start(&daemon.listen, &["lock", "job", "--", "sh", "-c", script]);
    let fence: u64 = first.line().parse().unwrap();
    let busy = daemon.ctl(&["lock", "job", "--wait", "0s", "--", "echo", "ran"]);
    assert_eq!((busy.code, &*busy.stdout), (Some(1), ""), "{busy:?}");

    let mut client = client(&daemon.listen);
    let mut wait_for_keys = |keys: usize| {
        let options = beachdb_client::ScanOptions::prefix(b"job/");
        wait_until("the contenders", || client.scan(options.clone()).count() == keys);
    };
    let mut impatient = Running::start(&daemon.listen, &["lock", "job", "--ttl", "10m"]);
    wait_for_keys(2);
    let mut second = Running::start(&daemon.listen, &["lock", "job", "--json"]);
    wait_for_keys(3);
    signal(&impatient.child, libc::SIGTERM);
    assert_eq!(impatient.end().0, Some(128 + libc::SIGTERM));
    signal(&first.child, libc::SIGTERM);
    assert_eq!(first.end().0, Some(7));
    assert!(document(&second.line())["fence"].as_u64().unwrap() > fence);
    signal(&second.child, libc::SIGTERM);
    assert_eq!(second.end().0, Some(0));

    assert_eq!(daemon.ctl(&["lock", "job", "--", "./no-such-program"]).code, Some(127));
    let left_behind = daemon.ctl(&["lock", "job", "--", "sh", "-c", "(sleep 60; echo survived) &"]);
    assert_eq!(left_behind.stdout, "");
    left_behind.fails(1, "was killed");
    assert_eq!(daemon.ctl(&["lease", "list"]).ok(), "");
}

/// Guarantee: L6
#[test]
#[ignore = "long"]
fn lock_stops_the_command_before_the_next_holder_begins() {
    let daemon = Beachd::start();
    for is_stopped in [false, true] {
        let proxy = Proxy::to(&daemon.listen);
        let (mut old, ..) = Running::stubborn(&proxy.listen, "6s");
        let processes = old.descendants();
        assert_eq!(processes.len(), 3, "the guard, the command, and its child");
        if is_stopped {
            signal(&old.child, libc::SIGSTOP)
        } else {
            proxy.hang(true)
        }
        let new = client(&daemon.listen).lock(b"job", LONG).unwrap();
        assert!(!processes.iter().any(is_running), "is_stopped={is_stopped}");
        drop(new);
        proxy.hang(false);
        signal(&old.child, libc::SIGCONT);
        let (code, stdout, stderr) = old.end();
        assert_eq!((code, &*stdout), (Some(4), if is_stopped { "" } else { "term\n" }), "{stderr}");
        assert!(stderr.contains("the command was stopped"), "{stderr}");
    }
}

#[test]
fn lock_stops_the_command_if_another_client_breaks_the_lock() {
    let daemon = Beachd::start();
    for is_revoked in [true, false] {
        let (mut lock, lease, key) = Running::stubborn(&daemon.listen, "10m");
        let breaks: &[&str] =
            if is_revoked { &["lease", "revoke", &lease] } else { &["del", &key] };
        daemon.ctl(breaks).ok();
        let (code, stdout, stderr) = lock.end();
        assert!(code == Some(4) && stderr.contains(" is lost, "), "{code:?} {stderr}");
        assert!(!stdout.contains("survived"));
    }
}

#[test]
fn lock_command_does_not_outlive_a_killed_beachctl() {
    let daemon = Beachd::start();
    let (mut lock, ..) = Running::stubborn(&daemon.listen, "10m");
    let (processes, begun) = (lock.descendants(), std::time::Instant::now());
    lock.child.kill().unwrap();
    assert_eq!(lock.end().1, "");
    wait_until("the end of all processes", || !processes.iter().any(is_running));
    assert!(begun.elapsed() < LONG / 2, "the child of the command has ended by itself");
}

#[test]
fn elect_shows_each_leader() {
    let daemon = Beachd::start();
    let nobody = daemon.ctl(&["elect", "boss", "--leader"]);
    assert_eq!((nobody.code, &*nobody.stdout), (Some(1), "none\n"));
    let mut listener = Running::start(&daemon.listen, &["elect", "boss", "--listen"]);
    assert_eq!(listener.line(), "none");
    let mut anna = Running::start(&daemon.listen, &["elect", "boss", "anna", "--json"]);
    let fence = document(&anna.line())["fence"].clone();
    assert_eq!(listener.line(), format!("{fence}\tanna"));
    let leader = document(&daemon.ctl(&["elect", "boss", "--leader", "--json"]).ok());
    assert_eq!((&leader["fence"], &leader["text"]), (&fence, &json!("anna")));

    let mut ben = Running::start(&daemon.listen, &["elect", "boss", "ben", "--", "true"]);
    wait_until("two candidates", || daemon.ctl(&["keys", "boss/"]).ok().lines().count() == 2);
    signal(&anna.child, libc::SIGTERM);
    assert_eq!((anna.end().0, ben.end().0), (Some(0), Some(0)));
    assert!(listener.line().ends_with("\tben"));
    assert_eq!(listener.line(), "none");
}

#[test]
fn wrong_usage_is_explained_without_a_server() {
    for (args, why) in [
        (&["lease", "grant", "soon"][..], "soon"),
        (&["lease", "grant", "9000000001"], "at most 9000000000s"),
        (&["lease", "renew", "0"], "decimal number"),
        (&["put", "k", "v", "--lease", "7", "--ttl", "5s"], "cannot be used with"),
        (&["lock", ""], "NAME must not be empty"),
        (&["lock", "job", "true"], "-- <COMMAND>"),
        (&["elect", "boss"], "VALUE"),
        (&["elect", "boss", "anna", "--listen"], "cannot be used with"),
    ] {
        let refused = beachctl(args, b"");
        assert!(refused.code == Some(2) && refused.stderr.contains(why), "{refused:?}");
    }
}

#[test]
fn lock_waits_for_the_rest_of_the_process_group() {
    let daemon = Beachd::start();
    let script = "(sleep 0.5; echo late) &";
    let mut lock = Running::start(&daemon.listen, &["lock", "job", "--", "sh", "-c", script]);
    assert_eq!(lock.end(), (Some(0), "late\n".into(), String::new()));
}

#[test]
#[ignore = "long"]
fn lock_fails_if_it_must_kill_the_rest_of_the_process_group() {
    let daemon = Beachd::start();
    let script = "(sleep 60; echo survived) &";
    let (code, out, said) =
        Running::start(&daemon.listen, &["lock", "job", "--", "sh", "-c", script]).end();
    assert!(code == Some(1) && out.is_empty() && said.contains("was killed"), "{said}");
}

#[cfg(target_os = "linux")]
#[test]
fn descendants_in_other_groups_end_with_the_lock() {
    let daemon = Beachd::start();
    let script = "timeout 60 sh -c 'echo $BEACH_LEASE; sleep 30; echo survived'; echo finished";
    for kills_beachctl in [false, true] {
        let name = kills_beachctl.to_string();
        let mut lock = Running::start(&daemon.listen, &["lock", &name, "--", "sh", "-c", script]);
        let lease = lock.line();
        match kills_beachctl {
            true => lock.child.kill().unwrap(),
            false => drop(daemon.ctl(&["lease", "revoke", &lease]).ok()),
        }
        assert_eq!(lock.end().1, "");
    }
}
