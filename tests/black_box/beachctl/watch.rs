//! `beachctl watch` and `history`, and WATCH in netcat, against a real node.

use crate::leases::proxy::Proxy;
use beachdb_proto::{Opcode, Request};
use serde_json::Value;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::os::unix::process::ExitStatusExt;
use std::process::{Child, ChildStderr, ChildStdout};
use std::time::Duration;
use testkit::{Beachd, Ran, beachctl, happens_within, signal, wait_until};

/// A watch that ends this late after its output was closed is not ended by that.
const SOON: Duration = Duration::from_secs(30);

/// A running `beachctl watch`.
struct Watch {
    child: Child,
    /// `None`: closed by the test.
    stdout: Option<BufReader<ChildStdout>>,
    stderr: BufReader<ChildStderr>,
}

impl Watch {
    /// Starts it, and waits until it has begun.
    fn start(daemon: &Beachd, args: &[&str]) -> Self {
        let mut child = daemon.ctl_spawn(&[&["--timeout", "20s", "watch"], args].concat());
        let stdout = child.stdout.take().map(BufReader::new);
        let mut stderr = BufReader::new(child.stderr.take().expect("piped"));
        let mut line = String::new();
        stderr.read_line(&mut line).expect("text");
        assert!(line.starts_with("beachctl: watching from sequence number "), "{line}");
        Self { child, stdout, stderr }
    }

    /// The next lines, as soon as they are printed.
    fn lines(&mut self, many: usize) -> String {
        let (mut lines, stdout) = (String::new(), self.stdout.as_mut().expect("open"));
        for _ in 0..many {
            stdout.read_line(&mut lines).expect("text");
        }
        lines
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        // It may have ended.
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

/// The sequence number of a write.
fn seq(written: Ran) -> u64 {
    let text = written.ok();
    let seq = text.strip_prefix("OK seq=").and_then(|rest| rest.split([' ', '.']).next());
    seq.and_then(|seq| seq.parse().ok()).unwrap_or_else(|| panic!("{text}"))
}

/// Guarantee: H1
#[test]
#[ignore = "long"]
fn watch_prints_each_change_once_over_a_crash_until_a_signal() {
    let mut daemon = Beachd::start();
    daemon.ctl(&["put", "job/0", "before"]).ok();
    let mut watch = Watch::start(&daemon, &["--prefix", "job/"]);
    let first = seq(daemon.ctl(&["put", "job/1", "two\nlines"]));
    daemon.ctl(&["put", "other", "1"]).ok();
    let deleted = seq(daemon.ctl(&["del", "job/1"]));
    let expected = format!("{first}\tput\tjob/1\ttwo\\x0alines\n{deleted}\tdel\tjob/1\n");
    assert_eq!(watch.lines(2), expected);

    daemon.kill();
    daemon.restart();
    let txn = "put job/2 a; put job/3 b; put other 2";
    daemon.ctl_with(&["txn", "-"], txn.as_bytes()).ok();
    let range = seq(daemon.ctl(&["delete-range", "a", "job/2"]));
    let txn = range - 1;
    let expected = format!("{txn}\tput\tjob/2\ta\n{txn}\tput\tjob/3\tb\n{range}\tdel\tjob/0\n");
    assert_eq!(watch.lines(3), expected);

    // Not SIGINT: a test that runs in the background of a script ignores it, and so do its
    // children.
    signal(&watch.child, libc::SIGTERM);
    assert_eq!(watch.child.wait().expect("it ends").signal(), Some(libc::SIGTERM));
    let (mut rest, mut remarks) = (String::new(), String::new());
    watch.stdout.take().expect("open").read_to_string(&mut rest).expect("text");
    watch.stderr.read_to_string(&mut remarks).expect("text");
    assert_eq!(rest, "");
    // It was printed only if the node was away for longer than the timeout.
    let is_known = |line: &str| line.ends_with("; the watch continues as soon as a node replies");
    assert!(remarks.lines().all(is_known), "{remarks}");
}

#[test]
#[ignore = "long"]
fn watch_ends_when_its_output_is_closed_without_another_change() {
    let daemon = Beachd::start();
    let mut watch = Watch::start(&daemon, &["tide"]);
    drop(watch.stdout.take());
    let mut status = || watch.child.try_wait().expect("it is ours");
    assert!(happens_within(SOON, &mut || status().is_some()), "it runs for nobody");
    assert_eq!(status().expect("it has ended").code(), Some(0));
}

#[test]
fn watch_counts_and_begins_where_it_is_told() {
    let daemon = Beachd::start();
    let first = seq(daemon.ctl(&["put", "tide", "low"]));
    daemon.ctl(&["put", "tidy", "no"]).ok();
    let second = seq(daemon.ctl(&["put", "tide", "high"]));
    let from = first.to_string();
    let args = ["watch", "tide", "--from", &from, "--count", "2"];
    let expected = format!("{first}\tput\ttide\tlow\n{second}\tput\ttide\thigh\n");
    assert_eq!(daemon.ctl(&args).ok(), expected);
    let range = ["watch", "tide", "tidz", "--from", &from, "--count", "2", "--json"];
    let lines = daemon.ctl(&range).ok();
    let lines: Vec<Value> =
        lines.lines().map(|line| serde_json::from_str(line).expect("JSON")).collect();
    assert_eq!(lines.len(), 2);
    assert_eq!((&lines[0]["op"], &lines[0]["seq"]), (&"put".into(), &first.into()));
    assert_eq!((&lines[1]["key"], &lines[1]["text"]), (&"tidy".into(), &"no".into()));
}

/// Guarantee: H2
#[test]
#[ignore = "long"]
fn watch_that_ended_within_a_transaction_continues_without_a_loss() {
    let daemon = Beachd::start();
    let before = seq(daemon.ctl(&["put", "job/0", "before"]));
    daemon.ctl_with(&["txn", "-"], b"put job/1 a; put job/2 b").ok();
    let after = seq(daemon.ctl(&["put", "job/3", "c"]));
    let txn = after - 1;
    assert!(txn > before);
    let lines = [format!("{txn}\tput\tjob/1\ta\n"), format!("{txn}\tput\tjob/2\tb\n")];
    let last = format!("{after}\tput\tjob/3\tc\n");
    // Where a watch continues that printed this many lines.
    for (count, next) in [("1", txn), ("2", after), ("3", after + 1)] {
        let from = txn.to_string();
        let args = ["watch", "--prefix", "job/", "--from", &from, "--count", count];
        let watch = daemon.ctl(&args);
        let advice = format!("beachctl: to continue, use --from {next}");
        assert_eq!(watch.stderr.lines().last(), Some(&*advice), "{watch:?}");
        let all = [&lines[0], &lines[1], &last].map(String::as_str);
        assert_eq!(watch.stdout, all[..count.parse().expect("a number")].concat());
    }
}

/// The changes in the tables end before the last sequence number.
#[test]
fn history_does_not_wait_for_a_change() {
    let mut daemon = Beachd::start();
    let written = seq(daemon.ctl(&["put", "tide", "low"]));
    daemon.ctl(&["checkpoint", "flushed"]).ok();
    daemon.ctl(&["put", "surf", "up"]).ok();
    daemon.kill();
    daemon.restart();
    daemon.ctl(&["put", "surf", "down"]).ok();
    let proxy = Proxy::to(&daemon.listen);
    let history = beachctl(&["--endpoints", &proxy.listen, "history", "tide"], b"");
    assert_eq!(history.ok(), format!("{written}\tput\ttide\tlow\n"));
    let watches = proxy.requests(Opcode::Watch);
    assert!(!watches.is_empty());
    for body in watches {
        let request = Request::decode(Opcode::Watch.byte(), &body);
        assert!(matches!(request, Ok(Request::Watch { wait_ms: 0, .. })), "{request:?}");
    }
}

/// Guarantee: H5
#[test]
#[ignore = "long"]
fn past_is_read_until_it_is_trimmed() {
    let daemon = Beachd::start();
    let old = seq(daemon.ctl(&["put", "tide", "old"]));
    assert_eq!(daemon.ctl(&["history", "tide"]).ok(), format!("{old}\tput\ttide\told\n"));
    let low = seq(daemon.ctl(&["put", "tide", "low"]));
    let gone = seq(daemon.ctl(&["del", "tide"]));
    let high = seq(daemon.ctl(&["put", "tide", "high"]));
    let newest = format!("{high}\tput\ttide\thigh\n{gone}\tdel\ttide\n");
    let all = format!("{newest}{low}\tput\ttide\tlow\n{old}\tput\ttide\told\n");
    assert_eq!(daemon.ctl(&["history", "tide"]).ok(), all);
    assert_eq!(daemon.ctl(&["history", "tide", "--limit", "2"]).ok(), newest);
    assert_eq!(daemon.ctl(&["history", "surf"]).code, Some(1));

    let (low_at, gone_at) = (low.to_string(), gone.to_string());
    assert_eq!(daemon.ctl(&["get", "tide", "--snapshot", &low_at]).ok(), "low\n");
    assert_eq!(daemon.ctl(&["get", "tide", "--snapshot", &gone_at]).code, Some(1));
    assert_eq!(daemon.ctl(&["scan", "--snapshot", &low_at]).ok(), "tide\tlow\n");

    let trimmed = daemon.ctl(&["history", "trim", &gone_at]).ok();
    assert!(trimmed.starts_with(&format!("OK the history starts at sequence number {gone} ")));
    assert_eq!(daemon.ctl(&["history", "tide"]).ok(), newest);
    for args in [
        &["get", "tide", "--snapshot", &low_at][..],
        &["scan", "--snapshot", &low_at],
        &["watch", "tide", "--from", &low_at],
    ] {
        let refused = daemon.ctl(args);
        assert_eq!((refused.code, refused.stdout.as_str()), (Some(1), ""), "{refused:?}");
        assert!(refused.stderr.contains("SNAPSHOT_TOO_OLD"), "{refused:?}");
        assert!(refused.stderr.contains(&gone_at), "the first number that is left: {refused:?}");
    }
    let again = daemon.ctl(&["history", "trim", &low_at]);
    assert_eq!(again.code, Some(1), "{again:?}");
}

#[test]
fn netcat_waits_for_the_next_change() {
    let daemon = Beachd::start();
    let mut netcat = TcpStream::connect(&daemon.listen).expect("it listens");
    netcat.set_read_timeout(Some(SOON)).expect("a timeout");
    let mut replies = BufReader::new(netcat.try_clone().expect("a copy"));
    let mut reply = |lines: usize| {
        let mut reply = String::new();
        for _ in 0..lines {
            replies.read_line(&mut reply).expect("a line");
        }
        reply
    };
    netcat.write_all(b"PUT tide low\n").expect("it reads");
    reply(1);
    netcat.write_all(b"WATCH tide\n").expect("it reads");
    // The watch may begin after some of them.
    netcat.set_nonblocking(true).expect("a socket");
    wait_until("a change", || {
        daemon.ctl(&["put", "tide", "high"]).ok();
        netcat.peek(&mut [0]).is_ok()
    });
    netcat.set_nonblocking(false).expect("a socket");
    let found = reply(2);
    let (change, end) = found.split_once('\n').expect("two lines");
    assert!(change.starts_with("PUT tide high seq="), "{found}");
    let next = end.trim_end().strip_prefix("END count=1 next=").expect(end);
    daemon.ctl(&["put", "surf", "up"]).ok();
    netcat.write_all(format!("WATCH s* FROM {next}\n").as_bytes()).expect("it reads");
    assert!(reply(2).starts_with("PUT surf up seq="));
}

#[test]
#[ignore = "long"]
fn wrong_ranges_are_explained_without_a_server() {
    for (args, why) in [
        (&["watch"][..], "KEY|START"),
        (&["watch", "b", "a"], "END must be greater than START"),
        (&["watch", "a", "--prefix", "b"], "cannot be used with"),
        (&["history"], "KEY"),
        (&["history", "trim"], "SEQ"),
        (&["history", "trim", "0"], "0 is not in"),
    ] {
        let refused = beachctl(args, b"");
        assert_eq!(refused.code, Some(2), "{refused:?}");
        assert!(refused.stderr.contains(why), "{refused:?}");
    }
}
