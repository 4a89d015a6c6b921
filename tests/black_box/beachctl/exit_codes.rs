//! Exit codes: 1 is an answer, 3 is no answer, and 4 is a write that may have been applied. The
//! effect in `--json` errors agrees.

use super::{Beachd, Ran, beachctl, serve, write};
use beachdb_base::{LogIndex, SequenceNumber};
use beachdb_proto::{Effect, ErrorCode, ErrorReply, Response};
use serde_json::Value;

/// The code, and the effect in the error of `--json`.
fn outcome(ran: &Ran) -> (Option<i32>, String) {
    let document: Value = serde_json::from_str(&ran.stdout).unwrap_or_default();
    (ran.code, document["error"]["effect"].as_str().unwrap_or_default().to_owned())
}

#[test]
#[ignore = "long"]
fn exit_codes_of_answers_and_of_an_outage() {
    let mut daemon = Beachd::start();
    daemon.ctl(&["put", "lock", "me"]).ok();
    let file = |name: &str, text: &str| write(&daemon.scratch().join(name), text);
    let (batch, tsv) = (file("batch", "if lock absent\nput lock you\n"), file("tsv", "k\tv\n"));
    let asked: [(&[&str], i32); 16] = [
        (&["get", "none"], 1),
        (&["get", "none", "--stale"], 1),
        (&["mget", "lock", "none"], 1),
        (&["put", "lock", "you", "--if-absent"], 1),
        (&["del", "none", "--if-exists"], 1),
        (&["batch", &batch], 1),
        (&["load", "--tsv", &tsv], 0),
        (&["load", "--exactly-once", "--tsv", &tsv], 0),
        (&["scan"], 0),
        (&["ping"], 0),
        (&["status"], 0),
        (&["stats"], 0),
        (&["top", "--once", "--interval", "10ms"], 0),
        (&["member", "list"], 0),
        (&["trace", "export", "--perfetto"], 0),
        (&["user", "list"], 0),
    ];
    for (args, code) in asked {
        let ran = daemon.ctl(args);
        assert_eq!(ran.code, Some(code), "{args:?}: {ran:?}");
    }
    daemon.kill();
    for (args, _) in asked {
        let ran = daemon.ctl(&[&["--timeout", "100ms"], args].concat());
        assert_eq!(ran.code, Some(3), "{args:?}: {ran:?}");
        assert!(!ran.stderr.is_empty(), "{args:?}");
    }
}

#[test]
#[ignore = "long"]
fn exit_code_of_a_checked_transaction() {
    let daemon = Beachd::start();
    let txn = b"if lock absent; put lock me; else; get lock";
    assert!(daemon.ctl_with(&["txn", "--check", "-"], txn).ok().contains("END then"));
    assert!(daemon.ctl_with(&["txn", "-"], txn).ok().contains("END else"));
    let ran = daemon.ctl_with(&["txn", "--check", "-"], txn);
    assert!(ran.code == Some(1) && ran.stdout.contains("END else"), "{ran:?}");
    assert!(ran.stderr.contains("a condition does not hold"), "{ran:?}");
    let ran = daemon.ctl_with(&["--json", "txn", "--check", "-"], txn);
    let document: Value = serde_json::from_str(&ran.stdout).unwrap();
    assert_eq!((ran.code, &document["succeeded"]), (Some(1), &false.into()));
}

#[test]
#[ignore = "long"]
fn exit_codes_of_each_refusal() {
    let refusals = [
        (ErrorCode::PermissionDenied, Effect::NotApplied, 1),
        (ErrorCode::ConditionFailed, Effect::NotApplied, 1),
        (ErrorCode::WrongPort, Effect::NotApplied, 3),
        (ErrorCode::Busy, Effect::NotApplied, 3),
        (ErrorCode::NotLeader, Effect::NotApplied, 3),
        (ErrorCode::NoSpace, Effect::NotApplied, 3),
        (ErrorCode::Internal, Effect::NotApplied, 3),
        (ErrorCode::Internal, Effect::Applied, 4),
        (ErrorCode::DeadlineExceeded, Effect::Unknown, 4),
    ];
    for (code, effect, exit) in refusals {
        let reply = ErrorReply::new(code, effect, "scripted");
        let endpoint = serve(move |_| Some(Response::Error(reply.clone())));
        for args in [&["put", "k", "v"][..], &["del", "k"], &["delete-range", "a", "b"]] {
            let to = ["--endpoints", &endpoint, "--timeout", "50ms", "--json"];
            let ran = beachctl(&[&to, args].concat(), b"");
            assert_eq!(outcome(&ran), (Some(exit), effect.name().to_owned()), "{code:?}: {ran:?}");
        }
    }
    // The connection breaks after a write was sent.
    let endpoint = serve(|_| None);
    let ran = beachctl(&["--endpoints", &endpoint, "--json", "put", "k", "v"], b"");
    assert_eq!(outcome(&ran), (Some(4), "unknown".to_owned()), "{ran:?}");
    let ran = beachctl(&["--endpoints", &endpoint, "--timeout", "50ms", "--json", "get", "k"], b"");
    assert_eq!(outcome(&ran), (Some(3), "none".to_owned()), "{ran:?}");
}

#[test]
fn exit_codes_of_a_load() {
    let busy = || Response::Error(ErrorReply::new(ErrorCode::Busy, Effect::NotApplied, "scripted"));
    let (index, first_seq, last_seq) = (LogIndex(7), SequenceNumber(9), SequenceNumber(9));
    let written = move || Response::Written { index, first_seq, last_seq };
    let load = |endpoint: String| {
        let to = ["--endpoints", &endpoint, "--timeout", "200ms", "--json"];
        let args = ["load", "--tsv", "--batch-lines", "1", "--pipeline", "2", "-"];
        beachctl(&[&to[..], &args].concat(), b"a\t1\nb\t2\n")
    };
    let refused = load(serve(move |_| Some(busy())));
    assert_eq!(outcome(&refused), (Some(3), "not_applied".to_owned()), "{refused:?}");
    assert!(refused.stderr.contains("they were not applied"), "{refused:?}");
    // The second line is applied each time, and the first one is not.
    let mut count = 0;
    let ran = load(serve(move |_| {
        count += 1;
        Some(if count % 2 == 1 { busy() } else { written() })
    }));
    assert_eq!(outcome(&ran), (Some(4), "unknown".to_owned()), "{ran:?}");
    assert!(ran.stderr.contains("they may have been applied"), "{ran:?}");
    let lost = load(serve(|_| None));
    assert_eq!(outcome(&lost), (Some(4), "unknown".to_owned()), "{lost:?}");
}

#[test]
#[ignore = "long"]
fn exit_codes_are_in_the_help_and_the_man_page() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let prefix = dir.path().to_str().expect("UTF-8");
    beachctl(&["--write-pages", prefix], b"").ok();
    let page = std::fs::read_to_string(dir.path().join("share/man/man1/beachctl.1"));
    for text in [beachctl(&["--help"], b"").ok(), page.expect("a page")] {
        assert!(text.contains("\n  3  no node served the request"), "{text}");
        assert!(text.contains("\n  4  the outcome is unknown"), "{text}");
    }
}

/// A write whose result cannot be printed exits with 4, because the data may be written.
#[test]
fn exit_code_of_a_write_whose_output_fails() {
    let daemon = Beachd::start();
    let tsv = write(&daemon.scratch().join("tsv"), "k\tv\n");
    for (args, code) in [
        (&["put", "k", "v"][..], 4),
        (&["del", "--prefix", "k"], 4),
        (&["load", "--tsv", &tsv], 4),
        (&["get", "k"], 1),
    ] {
        let full = std::fs::File::options().write(true).open("/dev/full").expect("Linux has it");
        let mut command = testkit::program(testkit::beachctl_program());
        command.args(["--endpoints", &daemon.listen]).args(args).stdout(full);
        let ran = command.output().expect("it runs");
        assert_eq!(ran.status.code(), Some(code), "{args:?}: {ran:?}");
    }
}
