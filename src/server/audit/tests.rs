#![expect(clippy::disallowed_methods, reason = "the tests read the file that the writer wrote")]

use super::keys::{Access, Branches, Keys, Span};
use super::queue::{Dropped, LINES_PER_KIND, MAX_KINDS, Queue};
use super::record::{Outcome, Record, Request};
use super::writer::Writer;
use beachdb_base::SequenceNumber;
use beachdb_base::txn::{OpResult, Txn, TxnOp, TxnResult};
use beachdb_proto::ErrorCode;
use serde_json::{Value, json};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

const OK: Outcome = Outcome::Ok(SequenceNumber(7));
const REFUSED: Outcome = Outcome::Refused(ErrorCode::Unauthenticated);

fn record(host: u8, user: Option<&str>, access: Access, key: &[u8], outcome: Outcome) -> Record {
    let mut request = Request::new("", "");
    request.keys = Keys::of(&[access], || [Span { access, start: key, end: None }].into_iter());
    let record = Record::new(([192, 0, 2, host], 5000).into(), user.map(Arc::from), request);
    Record { outcome, ..record }
}

fn delete(key: &[u8]) -> Record {
    record(1, Some("app"), Access::Delete, key, OK)
}

fn line_of(record: &Record) -> String {
    let mut line = "{\"node\":1".to_owned();
    record.write_fields(&mut line, &mut Default::default()).unwrap();
    line
}

fn take(queue: &Queue) -> Vec<Record> {
    queue.take(Duration::ZERO, Vec::new()).records
}

fn lines(path: &Path) -> Vec<Value> {
    let text = std::fs::read_to_string(path).unwrap();
    text.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

#[test]
fn line_has_the_form_of_the_specification() {
    let specification = include_str!("../../../proto-spec/audit.md");
    let example = specification.lines().find(|line| line.starts_with('{')).unwrap();
    let span = Span { access: Access::Delete, start: b"jobs/", end: Some(b"jobs0") };
    let mut record = delete(b"");
    record.request.keys = Keys::of(&Access::ALL, || [span].into_iter());
    record.client = ([10, 0, 0, 9], 50312).into();
    (record.outcome, record.unix_ms) = (Outcome::Ok(SequenceNumber(812)), 1_799_416_202_417);

    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("audit");
    let queue = Arc::new(Queue::new(false, 1 << 20));
    Writer::new(queue, 1, Some(path.clone()), 1 << 20).write(&[record], 0, false);
    assert_eq!(std::fs::read_to_string(path).unwrap(), format!("{example}\n"));
}

#[test]
fn text_stays_one_visible_line() {
    let text = "ü東\"}\n{\\\x1b[2J\u{7f}\u{9b}\u{202e}\u{2028}\u{e0041}";
    let line = line_of(&record(1, Some(text), Access::Delete, text.as_bytes(), OK));
    assert!(line.trim_end().chars().all(beachdb_base::character::is_visible), "{line}");
    assert!(line.contains("ü東"), "{line}");
    let line: Value = serde_json::from_str(&line).unwrap();
    assert_eq!((&line["user"], &line["keys"][0]["key"]), (&json!(text), &json!(text)));

    let line: Value = serde_json::from_str(&line_of(&delete(b"\xff\x00"))).unwrap();
    assert_eq!(line["keys"], json!([{"op": "delete", "key_base64": "/wA="}]));
}

fn txn_delete(key: &str) -> TxnOp {
    TxnOp::Delete { key: key.into() }
}

fn txn_of(then_ops: Vec<TxnOp>, else_ops: Vec<TxnOp>) -> Txn {
    Txn { compares: Vec::new(), then_ops, else_ops }
}

fn result_of(succeeded: bool, ops: Vec<OpResult>) -> TxnResult {
    TxnResult { seq: SequenceNumber(1), succeeded, ops }
}

#[test]
fn transaction_lists_the_branches_that_ran() {
    let nested = |a, b| TxnOp::Txn(txn_of(vec![txn_delete(a)], vec![txn_delete(b)]));
    let txn =
        txn_of(vec![nested("a", "b")], vec![nested("c", "d"), txn_delete("e"), nested("f", "g")]);
    let selected = |result: Option<&TxnResult>| {
        let keys = Branches::of(&[Access::Delete], &txn).select(result);
        String::from_iter(keys.spans().map(|span| char::from(span.start[0])))
    };

    let ran = |succeeded| OpResult::Txn(result_of(succeeded, Vec::new()));
    assert_eq!(selected(Some(&result_of(true, vec![ran(false)]))), "b");
    let ops = vec![ran(true), OpResult::Deleted { count: 1 }, ran(false)];
    assert_eq!(selected(Some(&result_of(false, ops))), "ecg");
    assert_eq!(selected(None), "abecdfg");
}

#[test]
fn many_puts_do_not_hide_a_delete() {
    let put =
        |n| TxnOp::Put { key: format!("{n}").into(), value: Vec::new(), lease: Default::default() };
    let mut ops: Vec<TxnOp> = (0..10_000).map(put).collect();
    ops.push(TxnOp::Txn(txn_of(vec![txn_delete("last")], Vec::new())));
    let keys = Branches::of(&Access::ALL, &txn_of(ops, Vec::new())).select(None);
    assert_eq!(keys.spans().next().unwrap().start, b"last");
    assert_eq!(keys.spans().count() as u64 + keys.omitted(), 10_001);
    assert!(keys.memory_bytes() <= 64 << 10);
}

#[test]
fn refusals_are_aggregated_and_users_have_their_own_kinds() {
    let queue = Queue::new(false, 64 << 20);
    for host in 0..100 {
        (0..20).for_each(|_| queue.push(record(host, None, Access::Read, b"k", REFUSED)));
    }
    queue.push(record(200, Some("app"), Access::Read, b"k", REFUSED));

    let records = take(&queue);
    assert_eq!(records.len(), MAX_KINDS * LINES_PER_KIND as usize + 1);
    assert_eq!(records.last().unwrap().user.as_deref(), Some("app"));
    let repeats: Vec<u64> = queue.end_period().map(|summary| summary.repeats).collect();
    assert_eq!(repeats, [20 - LINES_PER_KIND; MAX_KINDS]);
    assert_eq!(queue.dropped(), Dropped { actions: 0, refusals: (100 - MAX_KINDS as u64) * 20 });

    queue.push(record(0, None, Access::Read, b"k", REFUSED));
    assert_eq!(take(&queue).len(), 1, "a new period has new lines");
}

#[test]
fn full_queue_drops_refusals_first_and_deletes_last() {
    let queue = Queue::new(true, 40 * delete(b"k").memory_bytes());
    (0..50).for_each(|host| queue.push(record(host, None, Access::Delete, b"k", REFUSED)));
    (0..50).for_each(|_| queue.push(record(1, Some("app"), Access::Put, b"k", OK)));
    (0..50).for_each(|_| queue.push(delete(b"k")));

    let records = take(&queue);
    let runs = records.chunk_by(|a, b| a.request.operation() == b.request.operation());
    assert_eq!(runs.map(<[Record]>::len).collect::<Vec<_>>(), [10, 20, 10]);
    assert_eq!(queue.dropped(), Dropped { actions: 70, refusals: 40 });
}

#[test]
fn unauthenticated_clients_cannot_rotate_the_file() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("audit");
    let queue = Arc::new(Queue::new(false, 1 << 20));
    let mut writer = Writer::new(Arc::clone(&queue), 1, Some(path.clone()), 64 << 10);
    writer.write(&[delete(b"first")], 0, false);
    for _ in 0..5_000 {
        writer.write(&[record(1, None, Access::Read, b"k", REFUSED)], 0, false);
    }
    writer.write(&[record(1, Some("app"), Access::Read, b"denied", REFUSED)], 0, false);

    let all = lines(&path);
    let [first, refusals @ .., denied, dropped] = &all[..] else { panic!("{all:?}") };
    assert_eq!([&first["keys"][0]["key"], &denied["keys"][0]["key"]], ["first", "denied"]);
    assert_eq!(dropped["refusals"], 5_000 - refusals.len());
    assert_eq!(queue.dropped().refusals as usize, 5_000 - refusals.len());
    assert!(std::fs::metadata(&path).unwrap().len() < 17 << 10);

    // The share is renewed with time.
    writer.write(&[record(9, None, Access::Read, b"late", REFUSED)], 48 * 3_600_000, false);
    assert_eq!(lines(&path)[all.len()]["keys"][0]["key"], "late");
}

#[test]
fn torn_line_does_not_spoil_the_next_one() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("audit");
    std::fs::write(&path, "{\"time\":").unwrap();
    let queue = Arc::new(Queue::new(false, 1 << 20));
    Writer::new(queue, 1, Some(path.clone()), 1 << 20).write(&[delete(b"k")], 0, false);

    let text = std::fs::read_to_string(&path).unwrap();
    let next = text.strip_prefix("{\"time\":\n").unwrap();
    assert_eq!(serde_json::from_str::<Value>(next).unwrap()["operation"], "delete");
}

#[test]
fn rotation_keeps_a_file_that_another_program_has_moved() {
    let dir = tempfile::tempdir().unwrap();
    let [path, moved] = ["audit", "audit.1"].map(|name| dir.path().join(name));
    let mut writer = Writer::new(Arc::new(Queue::new(false, 1 << 20)), 1, Some(path.clone()), 300);
    writer.write(&[delete(b"old")], 0, false);
    std::fs::rename(&path, &moved).unwrap();
    std::fs::write(&path, "").unwrap();
    writer.write(&[delete(b"new")], 0, false);
    assert_eq!(
        [&moved, &path].map(|path| lines(path)[0]["keys"][0]["key"].clone()),
        ["old", "new"]
    );
}
