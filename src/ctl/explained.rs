//! `--explain` and `slowlog`: what requests waited for.

use super::clients::caller;
use super::nodes::{Answer, all_answered, ask, finish_json, table};
use super::output::Failure;
use super::{Session, printable};
use beachdb_base::breakdown::time;
use beachdb_base::trace::Stage;
use beachdb_client::Client;
use beachdb_terminal::text::{columns, size};
use serde_json::Value;
use std::io::{self, Write};

/// How long the bar of a stage is that took all of the time.
const BAR: u64 = 30;

/// What a request waits for in each stage.
const fn words(stage: Stage) -> &'static str {
    match stage {
        Stage::Parse => "the event loop to read the request",
        Stage::Queue => "earlier requests in the node's queue",
        Stage::Append => "the previous log write",
        Stage::Sync => "the disk of this node",
        Stage::Replicate => "the other nodes",
        Stage::Commit => "the commit decision",
        Stage::Apply => "the state machine",
        Stage::ReadJob => "a read of this node's disk",
        Stage::Respond => "the event loop to send the reply",
        Stage::Flush => "the client to receive the reply",
        Stage::Total => "",
    }
}

/// One request in words: a row with a bar for each stage, the sum, and what took most.
fn picture(node: &Value, request: &Value) -> String {
    let number = |value: &Value| value.as_u64().unwrap_or_default();
    let total = number(&request["total_ns"]);
    let mut rows = Vec::new();
    for stage in Stage::ALL.into_iter().filter(|stage| *stage != Stage::Total) {
        let ns = number(&request["stages_ns"][stage.name()]);
        let bar = (u128::from(ns) * u128::from(BAR)).div_ceil(u128::from(total.max(1))) as usize;
        let row = [stage.name(), &time(ns), &"#".repeat(bar), words(stage)];
        rows.push(row.map(str::to_owned).to_vec());
    }
    rows.push(["total", &time(total), "", ""].map(str::to_owned).to_vec());
    let opcode = request["opcode"].as_str().unwrap_or("?");
    let status = request["status"].as_str().unwrap_or("?");
    let entry = request["index"].as_u64().map_or_else(String::new, |n| format!(", log entry {n}"));
    let bytes = size(number(&request["request_bytes"]));
    let verdict = request["waited_for"].as_str().unwrap_or_default();
    format!(
        "{opcode} of {bytes} on node {node}: {status}{entry}; it waited for\n{}{verdict}",
        columns(&rows, usize::MAX)
    )
}

/// Prints to stderr what the last read or write waited for, or why this is unknown. Its result is
/// already printed, so this changes no exit code.
pub fn explain(session: &mut Session) {
    match breakdown(session) {
        Ok(document) if session.out.json => eprintln!("{document}"),
        Ok(document) => eprintln!("{}", picture(&document["node"], &document["request"])),
        Err(why) => eprintln!("beachctl: cannot explain the request: {why}"),
    }
}

fn breakdown(session: &mut Session) -> Result<Value, String> {
    let text = session.client().and_then(Client::explanation).map_err(|e| e.to_string())?;
    let document: Value =
        printable::parse(&text).map_err(|e| format!("the answer to TRACE is not JSON: {e}"))?;
    if document["request"].is_null() {
        return Err("another node answered it, or the node no longer has a record of it".into());
    }
    Ok(document)
}

/// `slowlog`.
pub fn slow_log(session: &mut Session) -> Result<(), Failure> {
    let answers = ask(session, &session.global.endpoints, Client::slow_log);
    if session.out.json {
        return finish_json(&answers, answers.len(), "slow_log");
    }
    for Answer { endpoint, document, .. } in &answers {
        match document {
            Ok(document) => show(endpoint, document)?,
            Err(e) => eprintln!("beachctl: {endpoint}: {e}"),
        }
    }
    all_answered(&answers)
}

fn show(endpoint: &str, document: &Value) -> io::Result<()> {
    let requests = document["requests"].as_array().map(Vec::as_slice).unwrap_or_default();
    let (node, seen) = (&document["node"], &document["seen"]);
    let slow = match document["threshold_ms"].as_u64() {
        Some(ms) => format!("{seen} requests took {ms} ms or more since it started"),
        None => "the slow log is off (--slow-log)".to_owned(),
    };
    writeln!(io::stdout(), "# {endpoint}, node {node}: {slow}")?;
    if requests.is_empty() {
        return Ok(());
    }
    let titles = ["AGO", "CLIENT", "REQUEST", "SIZE", "STATUS", "ENTRY", "WAITED FOR"];
    let mut rows = vec![titles.map(str::to_owned).to_vec()];
    for request in requests {
        let text = |field: &str| request[field].as_str().unwrap_or("-").to_owned();
        let ago = request["ended_ms_ago"].as_u64().unwrap_or_default();
        rows.push(vec![
            time(ago.saturating_mul(1_000_000)),
            caller(request).unwrap_or_else(|| "-".to_owned()),
            text("opcode"),
            size(request["request_bytes"].as_u64().unwrap_or_default()),
            text("status"),
            request["index"].as_u64().map_or_else(|| "-".to_owned(), |n| n.to_string()),
            match request["more"].as_u64() {
                None | Some(0) => text("waited_for"),
                Some(more) => format!("{} (and {more} similar requests)", text("waited_for")),
            },
        ]);
    }
    table(&rows)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn the_picture_has_a_bar_for_each_stage_and_says_what_took_most() {
        let request = json!({
            "opcode": "PUT", "request_bytes": 60, "status": "OK", "index": 12, "total_ns": 3_400_000,
            "stages_ns": {"queue": 300_000, "sync": 3_100_000},
            "waited_for": "3.1 ms of 3.4 ms: waited for the disk of this node",
        });
        let text = picture(&json!(2), &request);
        let lines: Vec<&str> = text.lines().collect();
        assert_eq!(lines[0], "PUT of 60B on node 2: OK, log entry 12; it waited for");
        assert_eq!(
            lines[1].trim_end(),
            "parse      0 ns                                    the event loop to read the request"
        );
        assert!(lines[2].contains("300.0 µs  ###  "), "{text}");
        assert!(
            lines[4].starts_with(&format!("sync       3.1 ms    {}", "#".repeat(28))),
            "{text}"
        );
        assert_eq!(lines[11], "total      3.4 ms");
        assert_eq!(lines[12], "3.1 ms of 3.4 ms: waited for the disk of this node");
    }
}
