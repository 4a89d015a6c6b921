//! The real `beachctl` against a real `beachd`: output, exit codes, and JSON.

mod defaults;
mod exit_codes;
mod load;
mod members;
mod prompt;
mod tables;
mod text_files;
mod top;
mod users;
mod values;
mod watch;
mod watch_cluster;

use beachdb_base::dump::{self, DumpHeader, DumpReason};
use beachdb_base::recorder::{TraceEvent, TraceRecord};
use beachdb_base::{LogIndex, Nanos, NodeId, SequenceNumber};
use beachdb_proto::inline::{self, InlineCommand};
use beachdb_proto::{Effect, ErrorCode, ErrorReply, HelloReply, Opcode, Response, frame, text};
use serde_json::Value;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use testkit::{Ability, Beachd, Ran, beachctl, let_time_pass, reserve_address, signal, skip};

fn json_lines(ran: Ran) -> Vec<Value> {
    ran.ok().lines().map(|l| serde_json::from_str(l).expect("a JSON line")).collect()
}

#[test]
fn put_get_delete_and_their_exit_codes() {
    let daemon = Beachd::start();
    assert!(daemon.ctl(&["put", "beach", "fine sand"]).ok().starts_with("OK seq="));
    assert_eq!(daemon.ctl(&["get", "beach"]).ok(), "fine sand\n");
    let with_seq = daemon.ctl(&["get", "beach", "--with-seq"]).ok();
    let (seq, value) = with_seq.split_once('\t').expect("a tab");
    assert!(seq.parse::<u64>().is_ok() && value == "fine sand\n", "{with_seq}");
    daemon.ctl(&["del", "beach"]).ok();
    let missing = daemon.ctl(&["get", "beach"]);
    assert_eq!((missing.code, missing.stdout.as_str()), (Some(1), ""));
    assert_eq!(missing.stderr, "beachctl: key beach not found\n");
    // The value of before is still there at its own sequence number.
    assert_eq!(daemon.ctl(&["get", "beach", "--snapshot", seq]).ok(), "fine sand\n");
}

/// The exit code does not depend on whether stderr can be written.
#[test]
fn the_exit_code_is_the_same_when_stderr_takes_nothing() {
    let full = std::fs::File::options().write(true).open("/dev/full").expect("Linux has it");
    let mut command = testkit::program(testkit::beachctl_program());
    let ended = command.stdin(Stdio::null()).stderr(full).status();
    assert_eq!(ended.expect("it runs").code(), Some(2), "no command was given");
}

/// A server that has this answer to a PUT, and breaks the connection when it is asked for anything
/// else. Where it is.
fn serve_puts(answer: Response) -> String {
    serve(move |opcode| (opcode == Opcode::Put.byte()).then(|| answer.clone()))
}

/// Starts a server that calls `answer` with the opcode of each request, and closes the connection
/// if there is no answer. Returns its address.
fn serve(mut answer: impl FnMut(u8) -> Option<Response> + Send + 'static) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let endpoint = listener.local_addr().expect("bound").to_string();
    std::thread::spawn(move || {
        for mut stream in listener.incoming().map_while(Result::ok) {
            while let Some((opcode, id)) = next_request(&mut stream) {
                let response = if opcode == Opcode::Hello.byte() {
                    Response::Hello(HelloReply::with_limits(NodeId(1), "test", 0))
                } else if let Some(response) = answer(opcode) {
                    response
                } else {
                    break;
                };
                let mut out = Vec::new();
                response.encode(&mut out, opcode, id);
                stream.write_all(&out).expect("beachctl reads");
            }
        }
    });
    endpoint
}

#[test]
fn a_refusal_says_why_and_when_to_try_again() {
    let message = "queue: 2000 requests are queued, and wait 1200 ms";
    let busy = ErrorReply {
        retry_after_ms: 60_000,
        ..ErrorReply::new(ErrorCode::Busy, Effect::NotApplied, message)
    };
    let endpoint = serve_puts(Response::Error(busy));
    let ran = beachctl(&["--endpoints", &endpoint, "--json", "put", "k", "v"], b"");
    assert_eq!(ran.code, Some(3), "{ran:?}");
    assert!(ran.stderr.ends_with(&format!("{message}; try again in 60000 ms\n")), "{ran:?}");
    let error = serde_json::from_str::<Value>(&ran.stdout).expect("JSON")["error"].clone();
    assert_eq!((&error["code"], &error["reason"]), (&"BUSY".into(), &"queue".into()), "{error}");
    assert_eq!(error["retry_after_ms"], 60_000, "{error}");
}

/// A successful write exits with 0, even if its explanation fails.
#[test]
#[ignore = "long"]
fn a_write_that_cannot_be_explained_has_succeeded_all_the_same() {
    let (index, seq) = (LogIndex(7), SequenceNumber(9));
    let endpoint = serve_puts(Response::Written { index, first_seq: seq, last_seq: seq });
    let put = ["--endpoints", &endpoint, "--timeout", "3s", "put", "k", "v", "--explain"];
    let ran = beachctl(&put, b"");
    assert_eq!((ran.code, ran.stdout.as_str()), (Some(0), "OK seq=9 index=7\n"), "{ran:?}");
    assert!(ran.stderr.contains("cannot explain the request: "), "{ran:?}");
}

#[test]
#[ignore = "long"]
fn a_node_explains_a_write_and_lists_what_was_slow() {
    // Everything is slow.
    let daemon = Beachd::start_with(&["--slow-log", "0ms"]);
    let put = daemon.ctl(&["put", "secret-key", "secret-value", "--explain"]);
    assert!(put.code == Some(0) && put.stdout.starts_with("OK seq="), "{put:?}");
    let lines: Vec<&str> = put.stderr.lines().collect();
    // What it was, ten stages, their sum, and what took most.
    assert_eq!(lines.len(), 13, "{put:?}");
    assert!(lines[0].starts_with("PUT of ") && lines[0].contains(" on node 1: OK, log entry "));
    assert!(lines[4].starts_with("sync ") && lines[4].contains("the disk of this node"), "{put:?}");
    assert!(lines[11].starts_with("total ") && lines[12].contains(" of "), "{put:?}");
    let put = daemon.ctl(&["--json", "put", "k", "v", "--explain"]);
    let explained: Value = serde_json::from_str(&put.stderr).expect("JSON");
    let stages = explained["request"]["stages_ns"].as_object().expect("stages").values();
    let sum: u64 = stages.map(|ns| ns.as_u64().expect("a number")).sum();
    assert_eq!(explained["request"]["total_ns"], sum, "{explained}");

    let slow = daemon.ctl(&["slowlog"]).ok();
    assert!(slow.starts_with("# 127.0.0.1:") && slow.contains(" took 0 ms or more "), "{slow}");
    assert!(slow.lines().any(|line| line.contains(" PUT ") && line.contains(" OK ")), "{slow}");
    assert!(!slow.contains("secret"), "{slow}");
    let document = &json_lines(daemon.ctl(&["--json", "slowlog"]))[0];
    let requests = document["nodes"][0]["slow_log"]["requests"].as_array().expect("a list");
    assert!(requests.iter().any(|request| request["opcode"] == "PUT"), "{document}");

    let refused = daemon.ctl(&["put", "k", "v", "--if-absent", "--explain"]);
    assert!(refused.stderr.contains(" on node 1: CONDITION_FAILED"), "{refused:?}");
}

/// Opcode and id of the next frame; `None` at the end of the stream.
fn next_request(stream: &mut TcpStream) -> Option<(u8, u64)> {
    let mut head = [0; 24];
    stream.read_exact(&mut head).ok()?;
    let header = frame::parse_header(&head);
    let mut body = vec![0; header.length as usize - head.len()];
    stream.read_exact(&mut body).ok()?;
    Some((header.opcode, header.request_id))
}

#[test]
#[ignore = "long"]
fn a_compaction_that_is_asked_for_gives_space_back() {
    let daemon = Beachd::start_with(&["--compression", "none"]);
    let value = "v".repeat(10_000);
    for round in 0..3 {
        for key in 0..30 {
            daemon.ctl(&["put", &format!("k{key:02}"), &format!("{round}{value}")]).ok();
        }
        // Into a table of its own.
        daemon.ctl(&["compact", "nothing", "nowhere"]).ok();
    }
    let engine = || {
        let stats = daemon.ctl(&["stats", "--json"]).ok();
        serde_json::from_str::<Value>(&stats).expect("JSON")["nodes"][0]["stats"]["engine"].clone()
    };
    let bytes = |engine: &Value| {
        let levels = engine["levels"].as_array().expect("levels").iter();
        levels.map(|level| level["bytes"].as_u64().expect("bytes")).sum::<u64>()
    };
    let before = bytes(&engine());
    assert!(before > 900_000, "three versions of each: {before}");
    daemon.ctl(&["delete-range", "k10", "k20"]).ok();
    // The history keeps the value before a change at its floor.
    let last: Value = serde_json::from_str(&daemon.ctl(&["del", "none", "--json"]).ok()).unwrap();
    daemon.ctl(&["history", "trim", &last["last_seq"].to_string()]).ok();
    let ran = daemon.ctl(&["compact"]).ok();
    assert!(ran.starts_with("OK compacted in "), "{ran}");
    let after = engine();
    // 20 keys are left, in one version.
    assert!(
        (200_000..220_000).contains(&bytes(&after)),
        "{before} before, {} after",
        bytes(&after)
    );
    assert_eq!(daemon.ctl(&["scan", "--keys-only"]).ok().lines().count(), 20);
    assert_eq!(daemon.ctl(&["get", "k05"]).ok(), format!("2{value}\n"));
    let ran = daemon.ctl(&["compact", "--json", "--hex", "6b", "6c"]).ok();
    let ran: Value = serde_json::from_str(&ran).expect("JSON");
    assert_eq!((&ran["done"], &ran["compaction_state"]), (&true.into(), &"idle".into()), "{ran}");
}

/// A compaction whose node has restarted is not reported as done.
#[test]
fn a_compaction_whose_node_is_gone_is_not_called_done() {
    let seq = SequenceNumber(9);
    let begun = Response::Written { index: LogIndex(7), first_seq: seq, last_seq: seq };
    let stats = |asked: bool| {
        Response::Stats(format!(r#"{{"engine": {{"compaction_asked_for": {asked}}}}}"#))
    };
    let status = Response::Status(r#"{"node": 1, "uptime_ms": 5}"#.to_owned());
    let mut answers = [begun, stats(true), stats(false), status].into_iter();
    let endpoint = serve(move |_| answers.next());
    let ran = beachctl(&["--endpoints", &endpoint, "compact"], b"");
    assert!(ran.code == Some(3) && ran.stderr.contains("node 1 was restarted"), "{ran:?}");
}

#[test]
#[ignore = "long"]
fn bytes_go_in_and_out_unchanged() {
    let daemon = Beachd::start();
    let all: Vec<u8> = (0..=255).collect();
    let (source, copy) = (daemon.scratch().join("in"), daemon.scratch().join("out"));
    std::fs::write(&source, &all).unwrap();
    daemon.ctl(&["put", "a\\x00\\\"b", "--escapes", "--file", source.to_str().unwrap()]).ok();
    daemon.ctl(&["get", "a\\x00\\\"b", "--escapes", "--file", copy.to_str().unwrap()]).ok();
    assert_eq!(std::fs::read(&copy).unwrap(), all);
    let hex: String = all.iter().map(|b| format!("{b:02x}")).collect();
    assert_eq!(daemon.ctl(&["get", "--hex", "61002262"]).ok(), format!("{hex}\n"));
    daemon.ctl(&["put", "--hex", "00ff", "0a"]).ok();
    assert_eq!(daemon.ctl(&["scan", "--escapes", "--prefix", "\\x00"]).ok(), "\\x00\\xff\t\\x0a\n");
    daemon.ctl_with(&["put", "stdin", "--file", "-"], b"from\nstdin").ok();
    assert_eq!(daemon.ctl(&["get", "stdin", "--file", "-"]).ok(), "from\nstdin");
    daemon.ctl(&["put", "empty", ""]).ok();
    assert_eq!(daemon.ctl(&["get", "empty"]).ok(), "\n");
}

/// `--hex` applies to the key, not to the bytes of a file or pipe.
#[test]
fn a_value_whose_key_is_in_hex_goes_through_a_pipe_unchanged() {
    let daemon = Beachd::start();
    daemon.ctl(&["put", "--hex", "00ff", "0a"]).ok();
    assert_eq!(daemon.ctl(&["get", "--hex", "00ff", "--file", "-"]).ok(), "\n");
}

#[test]
fn scans_cover_ranges_prefixes_limits_and_snapshots() {
    let daemon = Beachd::start();
    for key in ["a", "b1", "b2", "b3", "c"] {
        daemon.ctl(&["put", key, &key.to_uppercase()]).ok();
    }
    assert_eq!(daemon.ctl(&["scan", "--keys-only"]).ok(), "a\nb1\nb2\nb3\nc\n");
    assert_eq!(daemon.ctl(&["scan", "b", "b3"]).ok(), "b1\tB1\nb2\tB2\n");
    assert_eq!(daemon.ctl(&["scan", "b3"]).ok(), "b3\tB3\nc\tC\n");
    assert_eq!(daemon.ctl(&["scan", "", "b"]).ok(), "a\tA\n");
    let limited = daemon.ctl(&["scan", "--prefix", "b", "--limit", "2", "--keys-only"]);
    assert!(limited.stderr.contains("there may be more from b3"), "{limited:?}");
    assert_eq!(limited.ok(), "b1\nb2\n");
    let documents = json_lines(daemon.ctl(&["--json", "scan", "--prefix", "b", "--limit", "1"]));
    assert_eq!(documents[0]["key"], "b1");
    assert_eq!((&documents[1]["type"], &documents[1]["count"]), (&"end".into(), &1.into()));
    assert_eq!(documents[1]["more"], "b2");
    let snapshot = documents[1]["snapshot"].to_string();
    daemon.ctl(&["del", "b1"]).ok();
    let at = ["scan", "--prefix", "b", "--keys-only", "--snapshot", &snapshot];
    assert_eq!(daemon.ctl(&at).ok(), "b1\nb2\nb3\n");
    assert_eq!(daemon.ctl(&["scan", "--prefix", "b", "--keys-only"]).ok(), "b2\nb3\n");
}

#[test]
fn several_keys_are_read_at_one_moment_by_beachctl_and_in_netcat() {
    let daemon = Beachd::start();
    daemon.ctl_with(&["batch", "-"], b"put a 1\nput b \"fine sand\"\n").ok();
    assert_eq!(daemon.ctl(&["mget", "b", "a"]).ok(), "b\tfine sand\na\t1\n");
    // Into a table; what comes later is in memory.
    daemon.ctl(&["compact", "nothing", "nowhere"]).ok();
    let documents = json_lines(daemon.ctl(&["--json", "mget", "a", "b"]));
    assert_eq!(documents[1]["value"], "fine sand");
    assert_eq!(documents[2]["count"], 2);
    let before = documents[2]["snapshot"].to_string();
    daemon.ctl(&["put", "b", "wet sand"]).ok();
    let old = daemon.ctl(&["mget", "a", "b", "--snapshot", &before]).ok();
    assert_eq!(old, "a\t1\nb\tfine sand\n");
    let some = daemon.ctl(&["mget", "a", "nothing", "b"]);
    assert_eq!((some.code, some.stdout.as_str()), (Some(1), "a\t1\nb\twet sand\n"));
    assert_eq!(some.stderr, "beachctl: key nothing not found\n");

    let mut netcat = TcpStream::connect(&daemon.listen).expect("it listens");
    netcat.set_read_timeout(Some(Duration::from_secs(30))).expect("a timeout");
    netcat.write_all(b"MGET a nothing b\n").expect("sent");
    netcat.shutdown(Shutdown::Write).expect("no more");
    let mut said = String::new();
    netcat.read_to_string(&mut said).expect("text");
    let lines: Vec<&str> = said.lines().collect();
    let expected =
        ["VALUE 1 seq=", "NOT_FOUND", "VALUE \"wet sand\" seq=", "END count=3 snapshot="];
    assert_eq!(lines.len(), expected.len(), "{said}");
    for (line, expected) in lines.iter().zip(expected) {
        assert!(line.starts_with(expected), "{expected}: {said}");
    }
}

#[test]
#[ignore = "long"]
fn range_deletes_and_compare_and_set_are_as_durable_as_any_write() {
    let mut daemon = Beachd::start();
    let puts: String = (0..40).map(|i| format!("put k{i:02} v{i}\n")).collect();
    daemon.ctl_with(&["batch", "-"], puts.as_bytes()).ok();
    let with_seq = daemon.ctl(&["get", "k05", "--with-seq"]).ok();
    let seq = with_seq.split('\t').next().expect("a sequence number");
    daemon.ctl(&["delete-range", "k10", "k38"]).ok();
    daemon.ctl(&["put", "k20", "anew", "--if-absent"]).ok();
    daemon.ctl(&["put", "k05", "next", "--if-seq", seq]).ok();
    daemon.ctl(&["put", "k39", "last", "--if-exists"]).ok();
    let check = |daemon: &Beachd| {
        for refused in [
            &["put", "k20", "again", "--if-absent"][..],
            &["put", "k05", "again", "--if-seq", seq],
            &["put", "k10", "again", "--if-exists"],
            &["del", "k10", "--if-exists"],
            &["del", "k05", "--if-seq", seq],
        ] {
            let ran = daemon.ctl(refused);
            assert_eq!((ran.code, ran.stdout.as_str()), (Some(1), ""), "{refused:?}: {ran:?}");
        }
        let found = daemon.ctl(&["scan", "k05"]).ok();
        assert_eq!(
            found,
            "k05\tnext\nk06\tv6\nk07\tv7\nk08\tv8\nk09\tv9\nk20\tanew\nk38\tv38\nk39\tlast\n"
        );
    };
    check(&daemon);
    daemon.kill();
    daemon.restart();
    check(&daemon);
    // Into tables, from which the range is gone for good.
    daemon.ctl(&["compact"]).ok();
    check(&daemon);
    assert_eq!(daemon.stop(), Some(0));
    daemon.restart();
    check(&daemon);
    daemon.ctl(&["delete-range", "", "", "--open-start", "--open-end"]).ok();
    assert_eq!(daemon.ctl(&["scan"]).ok(), "");
}

#[test]
#[ignore = "long"]
fn a_batch_file_is_applied_atomically_or_not_at_all() {
    let daemon = Beachd::start();
    daemon.ctl(&["put", "old", "1"]).ok();
    let text = b"# a comment\nput a 1\n\n  put \"b c\" \"\\x00\"\nDEL old\n";
    assert!(daemon.ctl_with(&["batch", "-"], text).ok().contains(".."));
    assert_eq!(daemon.ctl(&["scan"]).ok(), "a\t1\nb c\t\\x00\n");
    let bad = daemon.ctl_with(&["batch", "-"], b"put z 1\nput y\n");
    assert_eq!(bad.code, Some(1));
    assert!(bad.stderr.contains("line 2") && bad.stderr.contains("nothing was sent"), "{bad:?}");
    assert_eq!(daemon.ctl(&["get", "z"]).code, Some(1));
    assert_eq!(daemon.ctl_with(&["batch", "-"], b"# nothing\n").code, Some(1));
    assert_eq!(daemon.ctl(&["batch", "/nonexistent"]).code, Some(1));
}

#[test]
#[ignore = "long"]
fn a_batch_file_is_applied_if_all_its_conditions_hold() {
    let daemon = Beachd::start();
    daemon.ctl(&["put", "stock", "3"]).ok();
    let with_seq = daemon.ctl(&["get", "stock", "--with-seq"]).ok();
    let (seq, _) = with_seq.split_once('\t').expect("a tab");
    let order = format!(
        "if stock seq {seq}\nput stock 2\nIF order/1 absent\nput order/1 sand\nif stock exists\n"
    );
    let run = |text: &str| daemon.ctl_with(&["batch", "-"], text.as_bytes());
    run(&order).ok();
    let all = "order/1\tsand\nstock\t2\n";
    assert_eq!(daemon.ctl(&["scan"]).ok(), all);
    for (text, why) in [
        (order.as_str(), "key stock has sequence number "),
        (
            "if stock exists\nif order/2 exists\nput x 1\n",
            "key order/2 is absent: nothing was written",
        ),
        ("put x 1\nif stock\n", "line 2: expected \"if KEY absent\""),
        ("put x 1\nif stock seq two\n", "line 2: expected \"if KEY absent\""),
        ("if stock seq 0\nput x 1\n", "nothing was sent"),
    ] {
        let ran = run(text);
        assert_eq!((ran.code, ran.stdout.as_str()), (Some(1), ""), "{text}: {ran:?}");
        assert!(ran.stderr.contains(why), "{text}: {ran:?}");
    }
    assert_eq!(daemon.ctl(&["scan"]).ok(), all);
}

#[test]
#[ignore = "long"]
fn wrong_usage_and_later_commands_exit_2() {
    for args in [
        &["put", "k"][..],
        &["nonsense"],
        &["get", "bad\\escape"],
        &["get", "--hex", "abc"],
        &["put", "k", "v", "--if-exists", "--if-absent"],
        &["del", "k", "--if-exists", "--if-seq", "1"],
        &["--timeout", "soon", "get", "k"],
        &["load", "file"],
        &["delete-range", "b", "a"],
        &["compact", "b", "a"],
        &["member", "add", "2"],
        &["member", "add", "0=h:1"],
        &["member", "promote", "0"],
        &["member", "replace", "2", "--peer", "nowhere"],
        &[],
    ] {
        let ran = beachctl(args, b"");
        assert_eq!((ran.code, ran.stdout.as_str()), (Some(2), ""), "{args:?}: {ran:?}");
        assert!(!ran.stderr.is_empty());
    }
    let help = beachctl(&["--help"], b"").ok();
    assert!(help.contains("Examples:") && help.contains("compact"), "{help}");
    assert!(beachctl(&["--version"], b"").ok().starts_with("beachctl "));
}

#[test]
#[ignore = "long"]
fn errors_of_the_server_and_of_the_network_say_what_happened_to_the_write() {
    let daemon = Beachd::start();
    let reserved = daemon.ctl(&["--json", "put", "--escapes", "\\x00beach\\x00x", "v"]);
    assert_eq!(reserved.code, Some(1));
    let document: Value = serde_json::from_str(&reserved.stdout).unwrap();
    assert_eq!(document["error"]["effect"], "not_applied");
    let big = daemon.ctl(&["put", &"k".repeat(9000), "v"]);
    assert!(big.code == Some(1) && big.stderr.contains("8192"), "{big:?}");
    let cluster = daemon.ctl(&["--cluster", "elsewhere", "get", "k"]);
    assert!(cluster.code == Some(1) && cluster.stderr.contains("WRONG_CLUSTER"), "{cluster:?}");
    let down = reserve_address().to_string();
    let nobody = beachctl(&["--endpoints", &down, "--json", "put", "k", "v"], b"");
    assert_eq!(nobody.code, Some(3));
    assert!(nobody.stderr.contains("check that beachd is running"), "{nobody:?}");
    let document: Value = serde_json::from_str(&nobody.stdout).unwrap();
    assert_eq!(
        (&document["error"]["code"], &document["error"]["effect"]),
        (&"NOT_SENT".into(), &"not_applied".into())
    );
    // The next endpoint is tried.
    let both = format!("{down},{}", daemon.listen);
    let next = beachctl(&["--endpoints", &both, "--timeout", "20s", "put", "k", "v"], b"");
    assert_eq!(next.code, Some(0), "{next:?}");
}

#[test]
fn ping_status_and_stats_name_the_node_and_what_does_not_answer() {
    let daemon = Beachd::start();
    assert!(daemon.ctl(&["ping"]).ok().starts_with("PONG from 127.0.0.1:"));
    daemon.ctl(&["put", "k", "v"]).ok();
    let status = daemon.ctl(&["status"]).ok();
    let mut lines = status.lines();
    assert!(lines.next().unwrap().starts_with("ENDPOINT"), "{status}");
    assert!(lines.next().unwrap().contains(" leader "), "{status}");
    let document = &json_lines(daemon.ctl(&["--json", "status"]))[0];
    let node = &document["nodes"][0];
    assert_eq!(node["endpoint"], daemon.listen.as_str());
    assert_eq!(
        (&node["status"]["role"], &node["status"]["ready"]),
        (&"leader".into(), &true.into())
    );
    assert!(node["status"]["last_seq"].as_u64() >= Some(1), "{document}");
    let drawn = daemon.ctl(&["stats"]).ok();
    for line in ["# 127.0.0.1:", "memtables ", "level 0 ", "compaction ", "read amp ", "writers "] {
        assert!(drawn.lines().any(|l| l.starts_with(line)), "{line}: {drawn}");
    }
    assert!(
        json_lines(daemon.ctl(&["--json", "stats"]))[0]["nodes"][0]["stats"]["engine"].is_object()
    );
    let page = include_str!("../../proto-spec/status.md");
    for field in node["status"].as_object().unwrap().keys() {
        assert!(page.contains(&format!("`{field}`")), "status.md does not name STATUS {field}");
    }
    let both = format!("{},{}", daemon.listen, reserve_address());
    let half = beachctl(&["--endpoints", &both, "--json", "status"], b"");
    assert_eq!(half.code, Some(1), "one does not answer");
    let document: Value = serde_json::from_str(&half.stdout).unwrap();
    assert_eq!(document["nodes"][1]["error"]["code"], "NOT_SENT");
}

/// `status` waits for a busy node as long as `--timeout` allows.
#[test]
#[ignore = "long"]
fn a_busy_node_has_the_time_for_its_status_that_the_user_gives_it() {
    let endpoint = serve(|_| {
        let_time_pass(Duration::from_millis(1_500));
        Some(Response::Status("{}".to_owned()))
    });
    beachctl(&["--endpoints", &endpoint, "--timeout", "20s", "status"], b"").ok();
}

#[test]
fn stale_reads_say_how_old_they_are() {
    let daemon = Beachd::start();
    daemon.ctl(&["put", "beach", "sand"]).ok();
    let get = daemon.ctl(&["get", "--stale", "beach"]);
    assert_eq!((get.code, get.stdout.as_str()), (Some(0), "sand\n"));
    assert!(get.stderr.contains("stale read: ") && get.stderr.contains(" ms ago"), "{get:?}");
    let document = &json_lines(daemon.ctl(&["--json", "get", "--stale", "beach"]))[0];
    assert!(document["applied_index"].as_u64() > Some(0), "{document}");
    assert!(document["age_ms"].as_u64() < Some(1_000), "{document}");
    let scan = daemon.ctl(&["scan", "--stale"]);
    assert_eq!(scan.stdout, "beach\tsand\n");
    assert!(scan.stderr.contains("stale read: "), "{scan:?}");
    let fresh = daemon.ctl(&["get", "beach"]);
    assert_eq!(fresh.stderr, "");
}

#[test]
fn a_cluster_of_one_lists_itself_and_refuses_what_cannot_be() {
    let daemon = Beachd::start();
    let list = daemon.ctl(&["member", "list"]).ok();
    assert!(
        list.starts_with("NODE") && list.contains("voter") && list.contains("leader"),
        "{list}"
    );
    let document = &json_lines(daemon.ctl(&["--json", "member", "list"]))[0];
    assert_eq!((&document["leader"], &document["committed"]), (&1.into(), &true.into()));
    assert_eq!(document["members"][0]["role"], "voter");
    let page = include_str!("../../proto-spec/admin-and-users.md");
    for field in document.as_object().unwrap().keys() {
        assert!(
            page.contains(&format!("`{field}`")),
            "admin-and-users.md does not name MEMBERS {field}"
        );
    }
    for (args, why) in [
        (&["member", "remove", "1"][..], "last voter"),
        (&["member", "remove", "2"], "not a member"),
        (&["member", "promote", "1"], "votes already"),
        (&["member", "add", "1=127.0.0.1:1"], "already a member"),
        (&["transfer-leader", "1"], "leads"),
        (&["transfer-leader", "7"], "member"),
    ] {
        let ran = daemon.ctl(args);
        assert_eq!(ran.code, Some(1), "{args:?}: {ran:?}");
        assert!(
            ran.stderr.contains("not_applied") && ran.stderr.contains(why),
            "{args:?}: {ran:?}"
        );
    }
    let healthy = daemon.ctl(&["member", "replace", "1"]).ok();
    assert!(healthy.contains("nothing to replace"), "{healthy}");
    let unknown = daemon.ctl(&["member", "replace", "2"]);
    assert!(unknown.code == Some(2) && unknown.stderr.contains("--peer"), "{unknown:?}");
}

#[test]
fn frames_are_encoded_decoded_and_explained_without_a_server() {
    let hex = beachctl(&["frame", "encode", "--request-id", "3", "get", "beach"], b"").ok();
    assert_eq!(
        hex.trim(),
        "00000025010300000000000000000003".to_owned()
            + "00000000aa05ad99"
            + "00000000000000006265616368"
    );
    let explained = beachctl(&["frame", "explain", hex.trim()], b"").ok();
    let page = include_str!("../../proto-spec/client.md");
    assert!(page.contains(&explained), "the page shows the same:\n{explained}");
    let decoded: Value =
        serde_json::from_str(&beachctl(&["frame", "decode", "-"], hex.as_bytes()).ok()).unwrap();
    assert_eq!(decoded["request"]["key"], "beach");
    let peer =
        beachctl(&["frame", "explain", "00000018014d0000 0000000000000000 0000000046921431"], b"")
            .ok();
    let page = include_str!("../../proto-spec/peer.md");
    assert!(peer.contains("peer PING") && page.contains(&peer), "the page shows the same:\n{peer}");
    let mut flipped = hex.trim().to_owned();
    flipped.replace_range(hex.trim().len() - 1.., "9");
    let bad = beachctl(&["frame", "explain", &flipped], b"");
    assert!(bad.code == Some(1) && bad.stdout.contains("CRC32C BAD"), "{bad:?}");
    assert!(bad.stderr.contains("frame CRC32C"), "{bad:?}");
    let two = format!("{0} {0}", hex.trim());
    assert_eq!(beachctl(&["frame", "decode", &two], b"").ok().lines().count(), 2);
    assert_eq!(beachctl(&["frame", "explain", "0000"], b"").code, Some(1));
    assert_eq!(beachctl(&["frame", "explain", "xyz"], b"").code, Some(2));
}

/// `frame encode` accepts every command that a text connection accepts.
#[test]
#[ignore = "long"]
fn whatever_is_typed_into_netcat_can_be_encoded() {
    let lines = [
        "get k stale",
        "scan a b limit 5 reverse",
        "scan a b REVERSE",
        "put k v ifabsent",
        "put k v IFSEQ 7",
        "del k ifexists",
    ];
    for line in lines {
        let words: Vec<&str> = ["frame", "encode"].into_iter().chain(line.split(' ')).collect();
        let hex = beachctl(&words, b"").ok();
        let Ok(InlineCommand::Request(request)) = inline::parse(line.as_bytes()) else {
            panic!("{line} is a request");
        };
        let mut frame = Vec::new();
        request.as_request().encode(&mut frame, 1, 0).unwrap();
        assert_eq!(hex.trim(), text::to_hex(&frame), "{line}");
    }
    let hex = beachctl(&["frame", "encode", "scan", "a", "\\x72everse"], b"").ok();
    let decoded: Value =
        serde_json::from_str(&beachctl(&["frame", "decode", "-"], hex.as_bytes()).ok()).unwrap();
    assert_eq!(decoded["request"]["end"], "reverse", "an escape makes it a key: {decoded}");
}

#[test]
fn all_of_a_long_value_is_explained_when_it_is_asked_for() {
    let hex = beachctl(&["frame", "encode", "put", "k", &"v".repeat(200)], b"").ok();
    let short = beachctl(&["frame", "explain", hex.trim()], b"").ok();
    assert!(short.contains("… 136 bytes of value …"), "{short}");
    let full = beachctl(&["frame", "explain", "--full", hex.trim()], b"").ok();
    assert!(!full.contains('…') && full.matches("value \"").count() == 25, "{full}");
}

#[test]
#[ignore = "long"]
fn a_frame_typed_by_hand_is_answered() {
    use std::io::{Read, Write};
    let daemon = Beachd::start();
    daemon.ctl(&["put", "beach", "sand"]).ok();
    let hex = beachctl(&["frame", "encode", "--no-crc", "get", "beach"], b"").ok();
    let frame = beachdb_proto::text::from_hex(&hex).unwrap();
    let mut stream = std::net::TcpStream::connect(&daemon.listen).unwrap();
    stream.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
    stream.write_all(&frame).unwrap();
    let mut reply = [0; 44];
    stream.read_exact(&mut reply).unwrap();
    let hex = beachdb_proto::text::to_hex(&reply);
    let decoded: Value =
        serde_json::from_str(&beachctl(&["frame", "decode", &hex], b"").ok()).unwrap();
    assert_eq!(decoded["reply"]["value"], "sand");
}

/// Ctrl-Z and `fg` end a wait for an answer, as a terminal that changes its size does at the
/// prompt.
#[test]
fn a_monitor_that_is_stopped_and_continued_misses_nothing() {
    let daemon = Beachd::start();
    let put = |key: &str| daemon.ctl(&["put", key, "v"]).ok();
    let watch = ["--timeout", "30s", "monitor", "--requests", "put", "--keys"];
    let mut child = daemon.ctl_spawn(&watch);
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines().map(Result::unwrap);
    let begun = AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while !begun.load(Ordering::Relaxed) {
                put("early");
            }
        });
        assert!(lines.next().is_some());
        begun.store(true, Ordering::Relaxed);
    });
    signal(&child, libc::SIGSTOP);
    put("meanwhile");
    // The node does not answer, so that the wait for it is what the signals end.
    daemon.signal("STOP");
    for number in [libc::SIGCONT, libc::SIGSTOP, libc::SIGCONT] {
        signal(&child, number);
        let_time_pass(Duration::from_millis(200));
    }
    daemon.signal("CONT");
    put("later");
    let next = lines.find(|line| !line.contains("early")).unwrap();
    assert!(next.contains("meanwhile"), "{next}");
    child.kill().unwrap();
    child.wait().unwrap();
}

/// What `beachctl` prints on a terminal, which util-linux's `script` makes; `None` when there is no
/// `script`.
fn on_terminal(daemon: &Beachd, args: &str, terminal: &str, input: &str) -> Option<String> {
    let beachctl = testkit::beachctl_program().display();
    // A prompt that misses its `quit` would wait forever.
    let limit = "timeout --foreground 60";
    let command = format!("{limit} {beachctl} --timeout 20s --endpoints {} {args}", daemon.listen);
    let mut script = testkit::program("script");
    script.args(["-q", "-e", "-c", &command, "/dev/null"]).env("TERM", terminal);
    let mut child = match script.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn() {
        Ok(child) => child,
        Err(e) => {
            skip(Ability::Package("bsdutils"), e);
            return None;
        }
    };
    let mut stdin = child.stdin.take().expect("piped");
    stdin.write_all(input.as_bytes()).expect("script reads");
    let output = child.wait_with_output().expect("script ends");
    let shown = String::from_utf8_lossy(&output.stdout).replace('\r', "");
    assert!(output.status.success(), "{shown}");
    Some(shown)
}

fn write(path: &Path, text: &str) -> String {
    std::fs::write(path, text).unwrap();
    path.to_str().unwrap().to_owned()
}

/// A command that fails exits with 1, even if the reader of its output has ended.
#[test]
fn what_failed_has_failed_whoever_reads_its_output() {
    let status = Response::Status("{}".to_owned());
    let endpoint = serve(move |op| (op == Opcode::Status.byte()).then(|| status.clone()));
    let dir = tempfile::tempdir().unwrap();
    let bad = write(&dir.path().join("bad.tsv"), "no tab here\n");
    let unread = |endpoints: &str, args: &[&str]| {
        let (reader, writer) = std::io::pipe().unwrap();
        drop(reader);
        let mut beachctl = testkit::program(testkit::beachctl_program());
        beachctl.args(["--endpoints", endpoints, "--timeout", "20s"]).args(args).stdout(writer);
        let output = beachctl.output().unwrap();
        let said = String::from_utf8_lossy(&output.stderr).into_owned();
        assert_eq!(output.status.code(), Some(1), "{args:?}: {said}");
        said
    };
    let said = unread(&endpoint, &["--json", "load", "--tsv", &bad]);
    assert!(said.contains("nothing was written"), "{said}");
    unread(&format!("{endpoint},{}", reserve_address()), &["status"]);
}

#[test]
#[ignore = "long"]
fn exactly_once_writes_go_through_a_session() {
    let daemon = Beachd::start();
    let sessions = |daemon: &Beachd| {
        let stats: Value = serde_json::from_str(&daemon.ctl(&["--json", "stats"]).ok()).unwrap();
        stats["nodes"][0]["stats"]["sessions"]["open"].clone()
    };
    daemon.ctl(&["put", "k", "v"]).ok();
    assert_eq!(sessions(&daemon), 0, "a plain write has none");
    daemon.ctl(&["--exactly-once", "put", "k", "w"]).ok();
    daemon.ctl(&["del", "--exactly-once", "l"]).ok();
    assert_eq!(sessions(&daemon), 2);
    let file = write(&daemon.scratch().join("changes"), "put a 1\nput b 2\n");
    let shown = daemon.ctl(&["--exactly-once", "batch", &file]).ok();
    assert!(shown.starts_with("OK seq="), "{shown}");
    assert_eq!(daemon.ctl(&["scan"]).ok(), "a\t1\nb\t2\nk\tw\n", "internal rows are not user data");
}

/// One event of every kind, and of one that is not known yet, every 10 ms; the dump was made 10 ms
/// after the last one.
fn dump_of(node: u64, wall_ns: u64) -> Vec<u8> {
    let numbers = |kind| match kind {
        1 => [3, 3, node],
        7 => [1, 0, 0],
        10 | 12 | 13 | 15 => [2_500_000, 0, 0],
        3 | 5 | 6 | 9 => [4_000_000, 12, 0],
        _ => [2, 70_000, 41_000_000],
    };
    let record = |kind: u32| TraceRecord {
        number: u64::from(kind) + 99,
        at: Nanos(u64::from(kind) * 10_000_000),
        event: TraceEvent::from_numbers(kind, numbers(kind)),
    };
    let header = DumpHeader {
        node: NodeId(node),
        incarnation: 7,
        at: Nanos(180_000_000),
        wall_ns,
        reason: DumpReason::Signal,
        recorded: 117,
    };
    dump::encode(&header, &(1..=17).map(record).collect::<Vec<_>>())
}

#[test]
fn a_dump_of_the_flight_recorder_is_shown_line_by_line_as_far_as_it_is_good() {
    let dir = tempfile::tempdir().unwrap();
    let file = |name: &str, bytes: &[u8]| {
        let path = dir.path().join(name);
        std::fs::write(&path, bytes).unwrap();
        path.to_str().unwrap().to_owned()
    };
    let bytes = dump_of(2, 1_797_613_200_000_000_000);
    let found = beachctl(&["trace", "show", &file("whole", &bytes)], b"").ok();
    let golden = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden/beachctl/trace_show.txt");
    if std::env::var_os("BEACH_BLESS").is_some() {
        std::fs::write(&golden, &found).unwrap();
    }
    assert_eq!(found, std::fs::read_to_string(&golden).unwrap(), "BEACH_BLESS=1 rewrites it");

    let cut = beachctl(&["trace", "show", "--json", &file("cut", &bytes[..bytes.len() - 50])], b"");
    assert!(cut.stderr.contains("15 of 17 events can be read"), "{cut:?}");
    let lines = json_lines(cut);
    assert_eq!(
        (lines.len(), &lines[0]["event"], &lines[0]["node"]),
        (15, &"role_change".into(), &2.into())
    );
    assert_eq!(lines[0]["unix_ns"], 1_797_613_199_830_000_000_u64);
    let bad = beachctl(&["trace", "show", &file("bad", b"BEACH")], b"");
    assert_eq!((bad.code, bad.stdout.as_str()), (Some(1), ""), "{bad:?}");
    assert!(bad.stderr.contains("bad: not a flight recorder dump"), "{bad:?}");
}

#[test]
#[ignore = "long"]
fn dumps_of_several_nodes_are_one_timeline_that_perfetto_reads() {
    let daemon = Beachd::start();
    let at = |name: &str| daemon.scratch().join(name).to_str().unwrap().to_owned();
    let (two, three, out) = (at("two"), at("three"), at("trace.json"));
    std::fs::write(&two, dump_of(2, 1_797_613_200_000_000_000)).unwrap();
    std::fs::write(&three, dump_of(3, 1_797_613_200_004_000_321)).unwrap();
    beachctl(&["trace", "export", "--perfetto", &two, &three, "-o", &out], b"").ok();
    let check = |out: &str, nodes: &[&str]| {
        let checker = Path::new(env!("CARGO_MANIFEST_DIR"))
            .join("tests/black_box/beachctl/check_timeline.py");
        let output = Command::new("python3").arg(checker).arg(out).args(nodes).output().ok()?;
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        Some(String::from_utf8_lossy(&output.stdout).trim().to_owned())
    };
    let Some(counted) = check(&out, &["2", "3"]) else {
        return skip(Ability::Package("python3"), "python3 does not start");
    };
    assert_eq!(
        counted, "10 24",
        "role, sync, flush, compaction, and stall of each; and the other kinds"
    );

    // A node that runs, as it says itself.
    let asked = daemon.ctl(&["trace", "export", "--perfetto"]).ok();
    std::fs::write(&out, &asked).unwrap();
    check(&out, &["1"]).expect("python3 was there");
    assert!(asked.contains("leader in term "), "{asked}");
    // With a second node that is down, which is a common reason to export events.
    let down = reserve_address();
    let both = format!("{},{down}", daemon.listen);
    let ran = beachctl(&["--endpoints", &both, "trace", "export", "--perfetto"], b"");
    assert_eq!(ran.code, Some(1), "{ran:?}");
    assert!(
        ran.stdout.contains("leader in term ") && ran.stderr.contains(&format!("lacks {down}: "))
    );
    let shown = daemon.ctl(&["trace", "dump"]).ok();
    assert!(shown.starts_with("# node 1, the last ") && shown.contains("role=leader"), "{shown}");
    let dumped = at("dumped");
    daemon.ctl(&["trace", "dump", &dumped]).ok();
    assert!(beachctl(&["trace", "show", &dumped], b"").ok().contains("role=leader"));
}

#[test]
#[ignore = "long"]
fn help_fits_the_terminal() {
    testkit::help::check(env!("CARGO_BIN_EXE_beachctl"));
}

#[test]
#[ignore = "long"]
fn man_pages_and_completions() {
    testkit::pages::check(env!("CARGO_BIN_EXE_beachctl"), &["beachctl", "beachd"]);
}

#[test]
fn completions_work_in_bash() {
    let without_login = ["--user=anna", "--token-file=/nowhere", "completions", "bash"];
    let script = beachctl(&without_login, b"").ok();
    let ask = "COMP_WORDS=(beachctl member pro) COMP_CWORD=2; _beachctl beachctl pro member";
    let mut bash = std::process::Command::new("bash");
    let mut file = tempfile::NamedTempFile::new().unwrap();
    write!(file, "{script}\n{ask}; echo \"${{COMPREPLY[@]}}\"").unwrap();
    assert_eq!(bash.arg(file.path()).output().unwrap().stdout, b"promote\n");
    assert_eq!(beachctl(&["completions", "cmd"], b"").code, Some(2));
}
