//! `--check` against a correct server, and against servers with occasional wrong replies.

mod others;
mod schema;
mod server;

use beach_loadgen::check::judge::judge;
use beach_loadgen::check::{Checked, History, Verdict};
use beach_loadgen::driver::{Driver, DriverOptions, EndedEarly, Pace, RunSummary};
use beach_loadgen::schedule::Until;
use beach_loadgen::sessions::Sessions;
use beach_loadgen::stats::Recorder;
use beach_loadgen::target::{Beachd, Protocol};
use beach_loadgen::workload::{Keys, Op, OpKind, Spec, Workload};
use beachdb_base::access::Token;
use beachdb_base::{LogIndex, SequenceNumber};
use beachdb_client::{ClientOptions, Login};
use beachdb_proto::{Opcode, Response};
use bytes::Bytes;
use serde_json::Value;
use server::{Lie, Store, server};
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// Shares of a workload with all kinds of operations.
const MIXED: &str = "get = 50\nput = 20\nbatch = 15\nscan = 15";
/// Size of a history with several hundred operations.
const BYTES: usize = 100_000;

/// The results of a run.
struct Ran {
    verdict: Verdict,
    summary: RunSummary,
    /// The exported history.
    lines: Vec<Value>,
}

/// Runs four clients on a few keys until the history has `bytes` bytes, then reads all keys back.
/// One key exists before the run.
fn run(operations: &str, lie: Lie, bytes: usize) -> Ran {
    let spec = format!(
        "name = check\nversion = 1\n{operations}\nbatch-keys = 3\nscan-length = 1..9\nvalue-size = 40"
    );
    let keys = Keys { keys: 20, key_size: 10, seed: 1, preloaded: false };
    let mut workload = Workload::of(spec.parse::<Spec>().unwrap(), keys).unwrap();
    workload.stamp_values(77).unwrap();
    let mut before = Store::with(b"key:000003", (5, Bytes::from_static(b"old")));
    before.user = Some("checker");
    let endpoint = server(Arc::new(Mutex::new(before)), lie);
    let timeout = Duration::from_secs(5);
    let login = Login { user: "checker".into(), token: Token::parse("0123456789abcdef").unwrap() };
    let mut client = ClientOptions::new([endpoint.to_string()]);
    client.login = Some(login.clone());
    let sessions = Sessions::register(client, 8).unwrap();
    let options = DriverOptions {
        endpoints: vec![endpoint],
        clients: 4,
        pipeline: 2,
        timeout,
        progress: false,
        spin: false,
        tls: None,
        stop: Arc::default(),
    };
    let beachd = Beachd::new(5000).with_login(Some(login)).with_sessions(sessions);
    let checked = Checked::new(beachd, History::new(77, bytes));
    let mut driver = Driver::connect(checked, options).unwrap();
    let mut recorder = Recorder::default();
    let until = Until::Elapsed { warmup_ns: 0, measure_ns: 60_000_000_000 };
    let summary = driver.run(&mut workload, &mut recorder, Pace::Closed, until).unwrap();
    let written = workload.stamped_keys();
    driver.read_back(&mut workload, &written).unwrap();
    let mut history = driver.into_protocol().into_history();
    let verdict = judge(&mut history);
    let mut lines = Vec::new();
    history.write_to(&mut lines).unwrap();
    let lines = String::from_utf8(lines).unwrap();
    let lines = lines.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert_eq!(verdict.read_back_keys < verdict.written_keys, lie == Lie::Unreadable, "{verdict}");
    Ran { verdict, summary, lines }
}

#[test]
fn right_answers_are_found_right_also_when_some_are_lost() {
    for lie in [Lie::Nothing, Lie::NoAnswer] {
        // Half as many operations, because each lost reply costs a connection and 100 ms.
        let Ran { verdict, lines, .. } = run(MIXED, lie, BYTES / 2);
        assert_eq!(verdict.first_violations, [""; 0], "{lie:?}: {verdict}");
        assert!(verdict.operations > 100 && verdict.keys == 20, "{verdict}");
        assert_eq!(verdict.unknown_writes > 0, lie == Lie::NoAnswer, "{verdict}");
        assert_eq!(lines.len() as u64, verdict.operations);
    }
}

#[test]
fn every_kind_of_lie_is_found() {
    for (lie, said) in [
        (Lie::StaleValue, "but the last write until then was"),
        (Lie::StaleState, "stale: a Get saw the state at sequence number"),
        (Lie::LostWrite, "but the last write until then was"),
        (Lie::TornBatch, "but the last write until then was"),
        (Lie::MissingKey, "a scan from"),
        (Lie::DamagedValue, "was returned damaged: byte 39 is"),
    ] {
        let verdict = run(MIXED, lie, BYTES).verdict;
        let told = &verdict.first_violations;
        assert!(
            told.iter().any(|violation| violation.contains(said)),
            "{lie:?}: {verdict} {told:?}"
        );
    }
}

#[test]
fn a_lost_write_is_found_also_where_the_run_did_not_look() {
    // Each key is written once, and none is read before the end.
    let verdict = run("insert = 100", Lie::LostWrite, BYTES).verdict;
    let told = &verdict.first_violations;
    assert!(verdict.written_keys > 100 && verdict.violations > 0, "{verdict} {told:?}");
    assert!(told[0].contains("found nothing, but the last write"), "{told:?}");
}

#[test]
fn keys_that_cannot_be_read_back_are_counted_and_hold_up_no_others() {
    // This affects a tenth of several hundred keys, which is more than the number of slots.
    let verdict = run("insert = 100", Lie::Unreadable, BYTES).verdict;
    let unread = verdict.written_keys - verdict.read_back_keys;
    assert!(unread.abs_diff(verdict.written_keys / 10) <= 1, "{verdict}");
    assert_eq!(verdict.violations, 0, "{verdict}");
}

#[test]
fn a_key_is_read_back_only_by_a_read_that_began_after_its_last_write_had_ended() {
    let spec = "name = check\nversion = 1\nput = 100\nvalue-size = 40".parse::<Spec>().unwrap();
    for overlaps in [true, false] {
        let keys = Keys { keys: 1, key_size: 8, seed: 1, preloaded: false };
        let mut workload = Workload::of(spec.clone(), keys).unwrap();
        workload.stamp_values(77).unwrap();
        let mut history = History::new(77, BYTES);
        let mut ask = |history: &mut History, kind, id| {
            let mut frame = Vec::new();
            Beachd::new(1).encode(
                &Op { kind, key: 0, missing: false },
                id,
                &mut workload,
                &mut frame,
            );
            history.asked(&frame);
        };
        let answer = |history: &mut History, response: Response, opcode: Opcode, id| {
            let mut frame = Vec::new();
            response.encode(&mut frame, opcode.byte(), id);
            history.answered(&frame).unwrap();
        };
        let one = SequenceNumber(1);
        let written = Response::Written { index: LogIndex(1), first_seq: one, last_seq: one };
        ask(&mut history, OpKind::Put, 1);
        if overlaps {
            ask(&mut history, OpKind::Get, 2);
        }
        answer(&mut history, written, Opcode::Put, 1);
        if !overlaps {
            ask(&mut history, OpKind::Get, 2);
        }
        answer(&mut history, Response::NotFound { applied: SequenceNumber::ZERO }, Opcode::Get, 2);
        let verdict = judge(&mut history);
        assert_eq!((verdict.written_keys, verdict.read_back_keys), (1, u64::from(!overlaps)));
        assert_eq!(verdict.violations == 0, overlaps, "{verdict}");
    }
}

#[test]
fn the_write_of_a_read_modify_write_is_sent_until_it_is_answered_and_applied_once() {
    let ran = run("read-modify-write = 100", Lie::NoAnswer, BYTES / 2);
    let writes = ran.summary.write_backs;
    assert!(writes.by_session > 50 && writes.sent_again > 0, "{writes:?}");
    assert_eq!(writes.plain, 0);
    let verdict = ran.verdict;
    assert_eq!((verdict.violations, verdict.unknown_writes), (0, 0), "{verdict}");
}

#[test]
fn the_black_box_finds_a_stale_read_and_a_lost_write_without_the_numbers() {
    for lie in [Lie::StaleValue, Lie::StaleState, Lie::LostWrite] {
        let lines = run(MIXED, lie, BYTES).lines;
        let mut wrong = 0;
        for key in 0..20 {
            wrong += u64::from(!is_linearizable(&lines, &format!("key:{key:06}")));
        }
        assert!(wrong > 0, "{lie:?}");
    }
}

/// Checks the exported history like an external checker, which uses only keys, values, and times.
fn is_linearizable(lines: &[Value], key: &str) -> bool {
    use beach_register::{Action, Answer, Operation, check};
    let mut history = Vec::new();
    for line in lines.iter().filter(|line| line["outcome"] != "refused") {
        let entries = line["entries"].as_array().unwrap();
        // If a batch writes a key several times, the last write counts.
        let Some(entry) = entries.iter().rev().find(|entry| entry[0] == key) else { continue };
        let value = entry[1].as_u64();
        let writes = line["op"] == "put" || line["op"] == "batch";
        let action = if writes { Action::Write(value) } else { Action::Read(value) };
        let call = line["call"].as_u64().unwrap();
        history.push(Operation { call, ret: line["return"].as_u64(), action });
    }
    if history.iter().any(|operation| operation.action == Action::Read(Some(0))) {
        history.push(Operation { call: 0, ret: Some(1), action: Action::Write(Some(0)) });
    }
    !matches!(check(&history), Answer::Not { .. })
}

#[test]
fn a_full_history_ends_the_run_and_is_judged() {
    let Ran { verdict, summary, lines, .. } = run(MIXED, Lie::Nothing, 10_000);
    assert_eq!(summary.ended_early, Some(EndedEarly::Full));
    assert_eq!(verdict.first_violations, [""; 0], "{verdict}");
    // An operation takes 48 bytes and the size of its facts. Operations in flight are still added
    // to a full history.
    assert!((20..=220).contains(&lines.len()), "{verdict}");
}
