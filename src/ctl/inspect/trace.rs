//! `trace`: the flight recorder's events, from nodes or from the files that they left.
#![allow(clippy::disallowed_methods, reason = "a tool reads and writes the user's files")]

use super::perfetto::timeline;
use crate::cli::args::{Trace, TraceExport};
use crate::cluster::session::Session;
use crate::text::exit::Exit;
use crate::text::output::Failure;
use crate::text::printable::invalid_reply;
use beachdb_base::breakdown::time;
use beachdb_base::dump::{self, Dump};
use beachdb_base::recorder::TraceEvent;
use beachdb_client::{Bytes, Client, ClientError};
use serde_json::{Value, json};
use std::fs;
use std::io::{self, BufWriter, Write};
use std::path::Path;

pub fn run(session: &mut Session, trace: &Trace) -> Result<(), Failure> {
    match trace {
        Trace::Dump { file } => dump_to(session, file.as_deref()),
        Trace::Show { files } => {
            files.iter().try_for_each(|file| show(session.out.json, &read(file)?))
        }
        Trace::Export(export) => export_to(session, export),
    }
}

const MAX_DUMP_BYTES: usize = 64 << 20;

/// A dump, with a word on stderr about what is missing in it.
fn read(file: &Path) -> Result<Dump, Failure> {
    let bytes = crate::text::files::read_all(file, MAX_DUMP_BYTES)?;
    let dump = dump::decode(&bytes).map_err(|e| Failure::cannot("read", file, e))?;
    if let Some(fault) = &dump.fault {
        eprintln!("beachctl: {}: {fault}", file.display());
    }
    Ok(dump)
}

fn dump_to(session: &mut Session, file: Option<&Path>) -> Result<(), Failure> {
    let (bytes, found) = ask(session.client()?)?;
    let Some(file) = file else { return show(session.out.json, &found) };
    fs::write(file, &bytes).map_err(|e| Failure::cannot("write", file, e))?;
    let node = found.header.node.0;
    let events = found.records.len();
    let text = format!("OK wrote {events} events of node {node} to {}", file.display());
    let document = json!({"node": node, "events": events, "file": file.display().to_string()});
    Ok(session.out.line(&text, &document)?)
}

/// An event's name and its fields, `key=value`.
fn words(event: TraceEvent) -> String {
    let Ok(Value::Object(fields)) = serde_json::to_value(event) else { return String::new() };
    let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    let mut out = fields.get("event").map(text).unwrap_or_default();
    for (name, value) in fields.iter().filter(|(name, _)| *name != "event") {
        let (name, value) = match (name.strip_suffix("ns"), value.as_u64()) {
            (Some(""), Some(ns)) => ("took", time(ns).replace(' ', "")),
            (Some(name), Some(ns)) => (name.trim_end_matches('_'), time(ns).replace(' ', "")),
            _ => (name.as_str(), text(value)),
        };
        out += &format!(" {name}={value}");
    }
    out
}

fn show(as_json: bool, dump: &Dump) -> Result<(), Failure> {
    let mut out = BufWriter::new(io::stdout().lock());
    let header = &dump.header;
    let events = dump.records.len();
    if !as_json {
        let node = header.node;
        let recorded = header.recorded;
        let why = header.reason.name();
        writeln!(
            out,
            "# node {node}, the last {events} of {recorded} events, {why}; times are relative to the dump"
        )?;
    }
    for record in &dump.records {
        if as_json {
            let mut line = json!(record);
            line["node"] = header.node.0.into();
            line["unix_ns"] = header.wall_of(record.at).into();
            writeln!(out, "{line}")?;
        } else {
            let ago = format!("-{:.6} s", header.at.since(record.at) as f64 / 1e9);
            writeln!(out, "{ago:>16}  {}", words(record.event))?;
        }
    }
    Ok(out.flush()?)
}

fn export_to(session: &Session, export: &TraceExport) -> Result<(), Failure> {
    let mut dumps = Vec::new();
    let mut missing = None;
    for file in &export.files {
        dumps.push(read(file)?);
    }
    // A node that is down is often the reason to ask the others.
    for endpoint in session.global.endpoints.iter().filter(|_| export.files.is_empty()) {
        match session.connect(endpoint).and_then(|mut client| ask(&mut client)) {
            Ok((_, dump)) => dumps.push(dump),
            Err(error) => {
                eprintln!("beachctl: the timeline lacks {endpoint}: {error}");
                let exit = Exit::of(&error);
                missing = Some(missing.map_or(exit, |least: Exit| least.min(exit)));
            }
        }
    }
    if dumps.is_empty() {
        return Err(Failure::Printed(missing.unwrap_or(Exit::NotServed)));
    }
    let document = timeline(&dumps);
    if let Some(file) = &export.output {
        fs::write(file, document.to_string()).map_err(|e| Failure::cannot("write", file, e))?;
        eprintln!("beachctl: open {} at https://ui.perfetto.dev", file.display());
    } else {
        writeln!(io::stdout(), "{document}")?;
    }
    if missing.is_some() { Err(Failure::Silent) } else { Ok(()) }
}

/// A node's dump, as it was sent and decoded.
fn ask(client: &mut Client) -> Result<(Bytes, Dump), ClientError> {
    let bytes = client.trace_events()?;
    match dump::decode(&bytes) {
        Ok(dump) => Ok((bytes, dump)),
        Err(e) => Err(invalid_reply(client, format!("invalid reply to TRACE: {e}"))),
    }
}
