//! `--explain` and `slowlog`: what requests waited for.

use super::clients::caller;
use crate::cluster::answers::{ask, print_all};
use crate::cluster::session::Session;
use crate::text::output::{Failure, table};
use crate::text::printable;
use beachdb_base::breakdown::time;
use beachdb_base::trace::Stage;
use beachdb_client::Client;
use beachdb_proto::documents::{Document, ExplainedRequest, Explanation, SlowLog};
use beachdb_terminal::text::{columns, or_dash, size};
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
fn picture(node: u64, request: &ExplainedRequest) -> String {
    let ExplainedRequest { opcode, status, waited_for, .. } = request;
    let total = request.total_ns;
    let mut rows = Vec::new();
    for stage in Stage::ALL.into_iter().filter(|stage| *stage != Stage::Total) {
        let ns = request.stages_ns.get(stage.name()).copied().unwrap_or(0);
        let bar = (u128::from(ns) * u128::from(BAR)).div_ceil(u128::from(total.max(1))) as usize;
        let row = [stage.name(), &time(ns), &"#".repeat(bar), words(stage)];
        rows.push(row.map(str::to_owned).to_vec());
    }
    rows.push(["total", &time(total), "", ""].map(str::to_owned).to_vec());
    let entry = request.index.map_or_else(String::new, |n| format!(", log entry {n}"));
    let bytes = size(request.request_bytes);
    format!(
        "{opcode} of {bytes} on node {node}: {status}{entry}; it waited for\n{}{waited_for}",
        columns(&rows, usize::MAX)
    )
}

/// Prints to stderr what the last read or write waited for, or why this is unknown. Its result is
/// already printed, so this changes no exit code.
pub fn explain(session: &mut Session) {
    match breakdown(session) {
        Ok(text) => eprintln!("{text}"),
        Err(why) => eprintln!("beachctl: cannot explain the request: {why}"),
    }
}

fn breakdown(session: &mut Session) -> Result<String, String> {
    let document = session.client().and_then(|it| printable::fetch(it, Client::explanation));
    let document: Document<Explanation> = document.map_err(|e| e.to_string())?;
    match &document.request {
        None => Err("another node answered it, or the node no longer has a record of it".into()),
        Some(_) if session.out.json => Ok(document.json().to_string()),
        Some(request) => Ok(picture(document.node, request)),
    }
}

pub fn slow_log(session: &mut Session) -> Result<(), Failure> {
    let answers = ask(session, &session.global.endpoints, |client| {
        printable::fetch::<SlowLog>(client, Client::slow_log)
    });
    print_all(session, &answers, "slow_log", |endpoint, log| show(endpoint, log))
}

fn show(endpoint: &str, log: &SlowLog) -> io::Result<()> {
    let SlowLog { node, seen, requests, .. } = log;
    let slow = match log.threshold_ms {
        Some(ms) => format!("{seen} requests took {ms} ms or more since it started"),
        None => "the slow log is off (--slow-log)".to_owned(),
    };
    writeln!(io::stdout(), "# {endpoint}, node {node}: {slow}")?;
    if requests.is_empty() {
        return Ok(());
    }
    let titles = ["AGO", "CLIENT", "REQUEST", "SIZE", "STATUS", "ENTRY", "WAITED FOR"];
    let mut rows = Vec::new();
    for request in requests {
        rows.push(vec![
            time(request.ended_ms_ago.saturating_mul(1_000_000)),
            or_dash(caller(request.user.as_deref(), request.client.as_deref())),
            request.opcode.clone(),
            size(request.request_bytes),
            request.status.clone(),
            or_dash(request.index),
            match request.more {
                None | Some(0) => request.waited_for.clone(),
                Some(more) => format!("{} (and {more} similar requests)", request.waited_for),
            },
        ]);
    }
    table(&titles, rows)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn the_picture_has_a_bar_for_each_stage_and_says_what_took_most() {
        let request = json!({
            "opcode": "PUT", "request_bytes": 60, "status": "OK", "index": 12, "total_ns": 3_400_000,
            "stages_ns": {"queue": 300_000, "sync": 3_100_000}, "ended_ms_ago": 0,
            "waited_for": "3.1 ms of 3.4 ms: waited for the disk of this node",
        });
        let text = picture(2, &serde_json::from_value(request).unwrap());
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
