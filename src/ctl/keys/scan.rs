//! scan, keys, and get --prefix: the entries of a range or prefix, at one moment in each region.

use super::outcome::{aged, print_staleness};
use crate::cli::args::{Get, Keys, Listing, Scan};
use crate::cluster::queries;
use crate::cluster::session::Session;
use crate::text::document::{Line, add_key, add_value};
use crate::text::escapes::{show, show_into};
use crate::text::output::Failure;
use crate::text::readable::{self, quote};
use beachdb_base::SequenceNumber;
use beachdb_base::batch::prefix_end;
use beachdb_client::{ClientError, ErrorCode, OpResult, ScanOptions, Txn, TxnOp, TxnResult};
use beachdb_proto::text;
use serde_json::json;
use std::io::{self, BufWriter, Write};

pub fn scan(session: &mut Session, args: &Scan) -> Result<(), Failure> {
    let listing = &args.listing;
    let bytes = |what, text: &Option<String>| {
        listing.backslashes.bound(what, text.as_deref().unwrap_or_default(), listing.hex)
    };
    let start = bytes("START", &args.start)?;
    let end = bytes("END", &args.end)?;
    if !end.is_empty() && end < start {
        let why = "END is less than START: START is the smaller key, even with --reverse";
        return Err(Failure::Usage(why.into()));
    }
    // A program that reads range by range may come to this.
    if !end.is_empty() && end == start {
        eprintln!("beachctl: START and END are equal, so the range is empty");
    }
    let prefix = args.prefix.is_some().then(|| bytes("PREFIX", &args.prefix)).transpose()?;
    let options = ScanOptions { start, end, prefix, ..options(listing, args.keys_only) };
    print(session, options, listing).map(drop)
}

pub fn keys(session: &mut Session, args: &Keys) -> Result<(), Failure> {
    let listing = &args.listing;
    let prefix = args.prefix.as_ref().or(args.prefix_option.as_ref()).map_or("", |p| p);
    let prefix = listing.backslashes.bound("PREFIX", prefix, listing.hex)?;
    let options = ScanOptions { prefix: Some(prefix), ..options(listing, true) };
    print(session, options, listing).map(drop)
}

pub fn get_prefix(session: &mut Session, get: &Get, prefix: &[u8]) -> Result<(), Failure> {
    let listing =
        Listing { snapshot: get.snapshot, stale: get.stale, hex: get.hex, ..Listing::default() };
    let options = ScanOptions { prefix: Some(prefix.to_vec()), ..options(&listing, false) };
    if print(session, options, &listing)? == 0 {
        eprintln!("beachctl: no key begins with {}", quote(prefix));
        return Err(Failure::Silent);
    }
    Ok(())
}

/// How many keys with this prefix there were at the read snapshot.
pub fn count(
    session: &mut Session,
    prefix: &[u8],
    snapshot: SequenceNumber,
) -> Result<u64, ClientError> {
    let options = ScanOptions { keys_only: true, snapshot, ..ScanOptions::prefix(prefix) };
    match count_at_node(session, &options)? {
        Some((count, _)) => Ok(count),
        None => session.regions()?.scan(options).try_fold(0, |count, it| it.map(|_| count + 1)),
    }
}

/// Asks the node for the number of keys of a scan, and for its last revision. Returns `None` if
/// only the pages of the scan can be counted.
fn count_at_node(
    session: &mut Session,
    scan: &ScanOptions,
) -> Result<Option<(u64, SequenceNumber)>, ClientError> {
    let (start, end) = match &scan.prefix {
        Some(prefix) => (prefix.clone(), prefix_end(prefix).unwrap_or_default()),
        None => (scan.start.clone(), scan.end.clone()),
    };
    let snapshot = scan.snapshot;
    let read =
        TxnOp::Read { start, end: Some(end), limit: 1, keys_only: true, count: true, snapshot };
    let txn = Txn { then_ops: vec![read], ..Txn::default() };

    // A transaction reports neither a next key nor its staleness.
    let regions = session.regions()?;
    if scan.limit.is_some() || scan.stale || regions.is_split() || txn.check_user(1).is_err() {
        return Ok(None);
    }
    match regions.last_client().commit(&txn) {
        Ok(TxnResult { seq, ops, .. }) => match ops[..] {
            [OpResult::Read { count: Some(count), .. }] => Ok(Some((count, seq))),
            _ => Ok(None),
        },
        Err(ClientError::NoAnswer { .. }) => Ok(None),
        Err(error) if error.code().is_some_and(needs_pages) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Pages can cross regions, have a deadline each, and can read a snapshot without a history.
const fn needs_pages(code: ErrorCode) -> bool {
    use ErrorCode::{CrossRegion, DeadlineExceeded, Moved, SnapshotTooOld};
    matches!(code, CrossRegion | Moved | DeadlineExceeded | SnapshotTooOld)
}

fn options(listing: &Listing, keys_only: bool) -> ScanOptions {
    ScanOptions {
        limit: listing.limit,
        keys_only: keys_only || listing.count,
        reverse: listing.reverse,
        stale: listing.stale,
        ..ScanOptions::default()
    }
}

/// Prints the entries, or only their number; returns it.
fn print(session: &mut Session, mut options: ScanOptions, how: &Listing) -> Result<u64, Failure> {
    let first = options.prefix.as_ref().unwrap_or(&options.start);
    options.snapshot = queries::snapshot(session, how.snapshot, first, how.stale)?;

    let json_lines = session.out.json;
    let keys_only = options.keys_only;
    let mut out = BufWriter::new(io::stdout().lock());
    // Only a scan reports the number to which it has rounded a snapshot.
    if how.count
        && (!json_lines || options.snapshot == SequenceNumber::ZERO)
        && let Some((count, snapshot)) = count_at_node(session, &options)?
    {
        let end = json!({"type": "end", "count": count, "snapshot": snapshot.0, "more": null});
        writeln!(out, "{}", if json_lines { end } else { count.into() })?;
        out.flush()?;
        return Ok(count);
    }

    let mut entries = session.regions()?.scan(options);
    let mut count = 0u64;
    let mut line = Vec::new();
    for entry in entries.by_ref() {
        if entry.is_err() {
            out.flush()?;
        }
        let entry = entry?;
        count += 1;
        if how.count {
            continue;
        }
        if json_lines {
            let mut document = json!({"type": "entry", "seq": entry.seq.0});
            add_key(&mut document, &entry.key, how.hex);
            if !keys_only {
                add_value(&mut document, &entry.value, how.hex);
            }
            writeln!(out, "{}", Line(&document))?;
            continue;
        }
        line.clear();
        let put = |line: &mut Vec<u8>, bytes: &[u8]| match how.hex {
            true => line.extend_from_slice(text::to_hex(bytes).as_bytes()),
            false if readable::is_terminal() => line.extend(readable::show(bytes, false).bytes()),
            false => show_into(line, bytes),
        };
        put(&mut line, &entry.key);
        if !keys_only {
            line.push(b'\t');
            put(&mut line, &entry.value);
        }
        line.push(b'\n');
        out.write_all(&line)?;
    }
    let more = entries.resume_key().map(|key| show(key, how.hex));
    let snapshot = entries.has_one_snapshot().then_some(entries.snapshot().0);
    let staleness = entries.staleness();
    if json_lines {
        let end = json!({"type": "end", "count": count, "snapshot": snapshot, "more": more});
        writeln!(out, "{}", aged(end, staleness))?;
    } else if how.count {
        writeln!(out, "{count}")?;
    }
    out.flush()?;
    if let Some(staleness) = staleness {
        print_staleness(session, staleness)?;
    }
    if let Some(more) = more.filter(|_| !json_lines).map(readable::for_stderr) {
        let direction = if how.reverse { format!("before {more}") } else { format!("from {more}") };
        let at = snapshot.map_or_else(String::new, |snapshot| format!(" (revision {snapshot})"));
        let seen = if how.count { "counted" } else { "shown" };
        eprintln!(
            "beachctl: {count} entries {seen}, which is the limit; there may be more {direction}{at}"
        );
    }
    Ok(count)
}
