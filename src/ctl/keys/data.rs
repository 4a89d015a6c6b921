//! put, get, mget, del, delete-range, ping.
#![allow(clippy::disallowed_methods, reason = "a tool writes the user's files and times itself")]

use super::outcome::{
    aged, describe, expected, explain_condition, print_staleness, report_written,
};
use super::{lease, scan};
use crate::cli::args::{Del, DeleteRange, Get, Mget, Put, Target};
use crate::cluster::queries;
use crate::cluster::session::Session;
use crate::text::document::{Line, add_key, add_value};
use crate::text::files::read_all;
use crate::text::output::Failure;
use crate::text::readable::{is_printable, quote, show};
use beachdb_base::SequenceNumber;
use beachdb_base::batch::{WriteBatch, prefix_end};
use beachdb_base::limits::MAX_VALUE_BYTES;
use beachdb_proto::text;
use serde_json::json;
use std::io::{self, BufWriter, IsTerminal, Write};
use std::time::Instant;

pub fn put(session: &mut Session, put: &Put) -> Result<(), Failure> {
    let key = put.backslashes.key("KEY", &put.key, put.hex)?;
    let value = match (&put.file, &put.value) {
        (Some(file), _) => read_all(file, MAX_VALUE_BYTES)?,
        (None, Some(value)) => put.backslashes.value("VALUE", value, put.hex)?,
        (None, None) => return Err(Failure::Usage("put needs a VALUE or --file".into())),
    };

    let expect = expected(&put.conditions);
    if put.lease.is_some() || put.ttl.is_some() {
        return lease::put(session, put, (key, value), expect);
    }
    let written = match expect {
        None => session.regions()?.put(&key, &value)?,
        Some(expect) => session
            .regions()?
            .change(&key, |s| s.put_if(&key, &value, expect), |c| c.put_if(&key, &value, expect))
            .map_err(|e| explain_condition(e.into(), &[&key]))?,
    };
    report_written(session, written, 1)
}

pub fn del(session: &mut Session, del: &Del) -> Result<(), Failure> {
    let target = del.keys.target().ok_or_else(key_or_prefix)?;
    let key = match target {
        Target::Key(key) => del.backslashes.bound("KEY", key, del.hex)?,
        Target::Prefix(prefix) => {
            if expected(&del.conditions).is_some() {
                return Err(Failure::Usage(
                    "a condition needs one KEY, and cannot be used with --prefix".into(),
                ));
            }
            return delete_prefix(session, &del.backslashes.bound("PREFIX", prefix, del.hex)?);
        }
    };
    let written = match expected(&del.conditions) {
        None => session.regions()?.delete(&key)?,
        Some(expect) => session
            .regions()?
            .change(&key, |s| s.delete_if(&key, expect), |c| c.delete_if(&key, expect))
            .map_err(|e| explain_condition(e.into(), &[&key]))?,
    };
    report_written(session, written, 1)
}

fn report_absent(key: &[u8]) {
    let hint = match key.strip_suffix(b"*") {
        Some(prefix) => format!("; for all keys with a prefix, use get --prefix {}", quote(prefix)),
        None => String::new(),
    };
    eprintln!("beachctl: key {} not found{hint}", quote(key));
}

fn key_or_prefix() -> Failure {
    Failure::Usage("expected a KEY, or --prefix PREFIX".into())
}

fn delete_prefix(session: &mut Session, prefix: &[u8]) -> Result<(), Failure> {
    if prefix.is_empty() {
        let why = "an empty prefix matches every key. To delete all keys, use delete-range \"\" \"\" --open-start --open-end";
        return Err(Failure::Usage(why.into()));
    }
    let mut batch = WriteBatch::new();
    let end = prefix_end(prefix).unwrap_or_default();
    batch.delete_range(prefix, &end).map_err(|e| Failure::Usage(e.to_string()))?;
    let written = session.regions()?.write(&batch)?;
    let (text, mut document) = describe(written, 1);
    if !session.out.json {
        // Many keys take long to count, and they are deleted already.
        writeln!(io::stdout(), "{text}").map_err(Failure::after_write)?;
    }
    let deleted = if session.global.flags.explain {
        // `--explain` covers the last request, which must be the write.
        None
    } else {
        // The state before this operation has exactly the keys that it deleted.
        let before = SequenceNumber(written.first_seq.0.saturating_sub(1));
        let counted = scan::count(session, prefix, before);
        if let Err(e) = &counted {
            eprintln!("beachctl: the keys are deleted, but cannot be counted: {e}");
        }
        counted.ok()
    };
    document["deleted"] = deleted.into();
    let printed = match deleted {
        Some(keys) if !session.out.json => writeln!(io::stdout(), "deleted keys: {keys}"),
        None if !session.out.json => Ok(()),
        _ => writeln!(io::stdout(), "{document}"),
    };
    printed.map_err(Failure::after_write)
}

pub fn delete_range(session: &mut Session, args: &DeleteRange) -> Result<(), Failure> {
    let start = args.backslashes.bound("START", &args.start, args.hex)?;
    let end = args.backslashes.bound("END", &args.end, args.hex)?;
    args.open.check(&start, &end).map_err(Failure::Usage)?;
    let mut batch = WriteBatch::new();
    batch.delete_range(&start, &end).map_err(|e| Failure::Usage(e.to_string()))?;
    let written = session.regions()?.write(&batch)?;
    report_written(session, written, 1)
}

pub fn get(session: &mut Session, get: &Get) -> Result<(), Failure> {
    let key = match get.keys.target().ok_or_else(key_or_prefix)? {
        Target::Key(key) => get.backslashes.key("KEY", key, get.hex)?,
        Target::Prefix(prefix) => {
            let prefix = get.backslashes.bound("PREFIX", prefix, get.hex)?;
            return scan::get_prefix(session, get, &prefix);
        }
    };
    let snapshot = queries::snapshot(session, get.snapshot, &key, false)?;
    let (found, staleness) = if get.stale {
        let (found, staleness) = session.regions()?.route(&key, |client| client.get_stale(&key))?;
        print_staleness(session, staleness)?;
        (found, Some(staleness))
    } else {
        (session.regions()?.route(&key, |client| client.get_at(&key, snapshot))?, None)
    };
    let Some(found) = found else {
        if session.out.json {
            let mut document = aged(json!({"found": false}), staleness);
            add_key(&mut document, &key, get.hex);
            drop(writeln!(io::stdout(), "{}", Line(&document)));
        }
        report_absent(&key);
        return Err(Failure::Silent);
    };
    if let Some(file) = get.file.as_ref().filter(|f| f.as_os_str() != "-") {
        std::fs::write(file, &found.value).map_err(|e| Failure::cannot("write", file, e))?;
        return Ok(());
    }
    let mut out = io::stdout().lock();
    if session.out.json {
        let document = json!({"found": true, "seq": found.seq.0, "applied": found.applied.0});
        let mut document = aged(document, staleness);
        add_key(&mut document, &key, get.hex);
        add_value(&mut document, &found.value, get.hex);
        writeln!(out, "{}", Line(&document))?;
        return Ok(());
    }
    if get.with_seq {
        write!(out, "{}\t", found.seq)?;
    }
    if get.hex && get.file.is_none() {
        write!(out, "{}", text::to_hex(&found.value))?;
    } else if get.file.is_none() && out.is_terminal() && !is_printable(&found.value) {
        writeln!(out, "{}", show(&found.value, false))?;
        eprintln!(
            "beachctl: the value is binary or has invisible characters, and is shown with escapes; use --file to get its bytes"
        );
        return Ok(());
    } else {
        out.write_all(&found.value)?;
    }
    if get.file.is_none() {
        writeln!(out)?;
    }
    Ok(())
}

pub fn mget(session: &mut Session, mget: &Mget) -> Result<(), Failure> {
    let keys: Vec<Vec<u8>> = mget
        .keys
        .iter()
        .map(|key| mget.backslashes.key("KEY", key, mget.hex))
        .collect::<Result<_, _>>()?;
    let first = keys.first().map_or(&[][..], Vec::as_slice);
    let snapshot = queries::snapshot(session, mget.snapshot, first, false)?;
    let slices: Vec<&[u8]> = keys.iter().map(|key| &key[..]).collect();
    let reply = session.regions()?.multi_get_at(&slices, snapshot)?;
    let mut out = BufWriter::new(io::stdout().lock());
    let mut missing = 0;
    for (key, found) in keys.iter().zip(&reply.values) {
        missing += usize::from(found.is_none());
        if session.out.json {
            let mut document = json!({"found": found.is_some()});
            add_key(&mut document, key, mget.hex);
            if let Some((seq, value)) = found {
                document["seq"] = seq.0.into();
                add_value(&mut document, value, mget.hex);
            }
            writeln!(out, "{}", Line(&document))?;
            continue;
        }
        match found {
            None => report_absent(key),
            Some((_, value)) => {
                writeln!(out, "{}\t{}", show(key, mget.hex), show(value, mget.hex))?;
            }
        }
    }
    if session.out.json {
        let end = json!({"type": "end", "count": keys.len(), "snapshot": reply.at.0});
        writeln!(out, "{end}")?;
    }
    out.flush()?;
    if missing > 0 { Err(Failure::Silent) } else { Ok(()) }
}

pub fn ping(session: &mut Session) -> Result<(), Failure> {
    let client = session.client()?;
    let begun = Instant::now();
    client.ping()?;
    let us = begun.elapsed().as_micros() as u64;
    let endpoint = client.endpoint().to_owned();
    let (server, node, cluster) = match client.server() {
        Some(h) => (h.server.clone(), h.node_id.0, h.cluster.clone()),
        None => Default::default(),
    };
    let text =
        format!("PONG from {endpoint}: {server}, node {node} of cluster {cluster:?}, {us} µs");
    let document = json!({
        "endpoint": endpoint, "server": server, "node": node, "cluster": cluster, "us": us,
    });
    Ok(session.out.line(&text, &document)?)
}
