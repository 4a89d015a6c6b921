//! compact: rewrites the sstables of one node, or of all members in turn.
#![allow(clippy::disallowed_methods, reason = "a tool times itself and sleeps")]

use super::upkeep::{PAUSE, PROGRESS_INTERVAL, status_since, this_node};
use crate::cli::args::Compact;
use crate::cluster::regions;
use crate::cluster::session::Session;
use crate::text::output::Failure;
use crate::text::printable::fetch;
use beachdb_client::{AdminRequest, Client};
use beachdb_proto::documents::Stats;
use beachdb_terminal::text::size;
use serde_json::{Value, json};
use std::time::Instant;

/// Compacts each region of the node, one after the other.
pub fn compact(session: &mut Session, args: &Compact) -> Result<(), Failure> {
    let [start, end] = range_of(args)?;
    let request = AdminRequest::Compact { start: &start, end: &end };
    if args.all_nodes {
        return on_all_nodes(session, &request);
    }

    let client = this_node(session)?;
    let compact_at = |mut client| {
        let answer = run(&mut client, &request, args.no_wait)?;
        let text = if answer["done"] == true {
            format!("OK compacted in {} ms", answer["ms"])
        } else {
            "OK the compaction has started; beachctl stats shows its progress".to_owned()
        };
        Ok(session.out.line(&text, &answer)?)
    };

    if client.server().and_then(|server| server.region()).is_none() {
        return compact_at(client);
    }
    let ports = regions::ports_of_node(session, client.endpoint());
    ports.into_iter().try_for_each(|port| compact_at(session.connect(&port)?))
}

/// `compact --all-nodes`. A member that fails does not stop the others.
fn on_all_nodes(session: &mut Session, request: &AdminRequest<'_>) -> Result<(), Failure> {
    let (endpoints, unknown) = regions::replicas(session)?;
    let mut failures: Vec<_> =
        unknown.iter().map(|node| format!("node {node}: its client address is unknown")).collect();

    let mut freed = 0;
    for endpoint in endpoints {
        match reclaim(session, &endpoint, request) {
            Ok(bytes) => freed += bytes,
            Err(Failure::OutputClosed) => {}
            Err(failure) => failures.push(format!("{endpoint}: {failure}")),
        }
    }
    eprintln!(
        "beachctl: freed {} in total. The history stays; beachctl usage shows its size",
        size(freed)
    );

    if failures.is_empty() {
        return Ok(());
    }
    Err(Failure::Failed(format!("some members were not compacted:\n  {}", failures.join("\n  "))))
}

/// Compacts one replica, and returns the bytes by which its sstables have shrunk.
fn reclaim(session: &Session, endpoint: &str, request: &AdminRequest<'_>) -> Result<u64, Failure> {
    let mut client = session.connect(endpoint)?;
    let before = fetch::<Stats>(&mut client, Client::stats)?.engine.table_bytes.unwrap_or(0);
    let mut answer = run(&mut client, request, false)?;
    let after = answer["table_bytes"].as_u64().unwrap_or(0);

    let freed = before.saturating_sub(after);
    answer["endpoint"] = endpoint.into();
    answer["freed_bytes"] = freed.into();
    let text = format!("OK {endpoint} freed {}; its sstables take {}", size(freed), size(after));
    session.out.line(&text, &answer)?;
    Ok(freed)
}

fn range_of(args: &Compact) -> Result<[Vec<u8>; 2], Failure> {
    if let (Some(start), None) = (&args.start, &args.end)
        && start.parse::<u64>().is_ok()
        && !args.hex
        && !args.backslashes.raw
    {
        return Err(Failure::Usage(format!(
            "compact takes a range of keys, and keeps the history. To drop the versions before \
             revision {start}, run beachctl history trim {start}. If {start} is a key, use --raw"
        )));
    }
    let key = |name, text: &Option<String>| {
        args.backslashes.bound(name, text.as_deref().unwrap_or(""), args.hex)
    };
    let [start, end] = [key("START", &args.start)?, key("END", &args.end)?];
    if !end.is_empty() && end <= start {
        return Err(Failure::Usage("END must be greater than START: this range is empty".into()));
    }
    Ok([start, end])
}

/// Starts a compaction, and waits for its end unless `no_wait`. Returns the result for `--json`.
fn run(client: &mut Client, request: &AdminRequest<'_>, no_wait: bool) -> Result<Value, Failure> {
    client.admin(request)?;
    let begun = Instant::now();
    let mut printed_at = begun;
    loop {
        let stats = fetch::<Stats>(client, Client::stats)?;
        let engine = &stats.engine;
        let state = engine.compaction_state.as_deref().unwrap_or("unknown");
        let is_done = !engine.compaction_asked_for;
        if is_done {
            status_since(client, begun)?;
        }
        if is_done || no_wait {
            return Ok(json!({
                "done": is_done, "compaction_state": state, "table_bytes": engine.table_bytes,
                "ms": begun.elapsed().as_millis() as u64,
            }));
        }

        if matches!(state, "failed" | "waiting for space") {
            return Err(Failure::Failed(format!(
                "the compaction is not complete (state: {state}). It resumes automatically when there is space; the node's log has the reason"
            )));
        }
        if printed_at.elapsed() >= PROGRESS_INTERVAL {
            printed_at = Instant::now();
            let merged = json!(engine.compaction.as_ref().map(|running| running.merged_bytes));
            eprintln!("beachctl: {state}, {merged} bytes merged in this step");
        }
        std::thread::sleep(PAUSE);
    }
}
