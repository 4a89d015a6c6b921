//! watch: the changes of a key, a prefix, or a range, as they happen; and how `watch` and `history`
//! print a change.

use crate::cli::args::Watch as Args;
use crate::cluster::queries;
use crate::cluster::session::Session;
use crate::process::system;
use crate::text::document::{Line, add_end, add_key, add_value};
use crate::text::output::Failure;
use crate::text::readable::show;
use beachdb_base::change::{Change, ChangeKind};
use beachdb_base::timeline::Moment;
use beachdb_base::{LeaseId, SequenceNumber};
use beachdb_client::WatchOptions;
use beachdb_proto::inline::deletes_one_key;
use nix::poll::PollFlags;
use serde_json::{Value, json};
use std::io::{self, Write};
use std::time::Duration;

pub fn run(session: &mut Session, args: &Args) -> Result<(), Failure> {
    let options = options(args)?;
    let as_json = session.out.json;
    let client = session.client_for(options.start())?;
    let from = match args.from {
        Some(Moment::Revision(from)) => from,
        Some(Moment::Time(unix_ms)) => queries::revision_at(client, unix_ms, false)?.next(),
        None if args.all => client.changes(&options)?.floor,
        None => SequenceNumber::ZERO,
    };
    let mut left = args.count.unwrap_or(u64::MAX);
    let mut watch = client.watch(options.from(from));
    let from = watch.next_seq();
    let mut had_begun = false;
    let mut is_away = false;
    let mut next = None;
    while left > 0 {
        let changes = match watch.wait() {
            Ok(changes) => changes,
            // Nothing is lost as long as the history reaches back to the last change.
            Err(e) if had_begun && e.safe_to_retry() => {
                if !std::mem::replace(&mut is_away, true) {
                    eprintln!("beachctl: {e}; the watch continues as soon as a node replies");
                }
                end_if_unread()?;
                continue;
            }
            Err(e) => return Err(e.into()),
        };
        is_away = false;
        if !had_begun {
            had_begun = true;
            eprintln!("beachctl: watching from sequence number {from}");
        }
        let mut out = io::stdout().lock();
        for change in &changes {
            if left == 0 {
                // If this is the rest of a transaction, the next watch repeats its first changes.
                next = Some(change.seq);
                break;
            }
            left -= 1;
            let line = if as_json {
                Line(&document(change, args.hex)).to_string()
            } else {
                text(change, args.hex)
            };
            out.write_all((line + "\n").as_bytes())?;
            out.flush()?;
        }
        end_if_unread()?;
    }
    eprintln!("beachctl: to continue, use --from {}", next.unwrap_or_else(|| watch.next_seq()));
    Ok(())
}

fn options(args: &Args) -> Result<WatchOptions, Failure> {
    let bytes = |what, text: &str| args.backslashes.bound(what, text, args.hex);
    if let Some(argument) = &args.prefix {
        return Ok(WatchOptions::prefix(&bytes("PREFIX", argument)?));
    }
    let key = args.key.as_deref().unwrap_or_default();
    let Some(end) = &args.end else {
        return Ok(WatchOptions::key(&bytes("KEY", key)?));
    };
    let start = bytes("START", key)?;
    let end = bytes("END", end)?;
    if !end.is_empty() && end <= start {
        return Err(Failure::Usage("END must be greater than START: this range is empty".into()));
    }
    Ok(WatchOptions::range(&start, &end))
}

/// Ends the command if no one reads its output. Without this, it would end at the next change,
/// which may never come.
pub(super) fn end_if_unread() -> Result<(), Failure> {
    let events = system::poll(io::stdout(), PollFlags::empty(), Duration::ZERO);
    if events.intersects(PollFlags::POLLERR | PollFlags::POLLHUP) {
        return Err(Failure::OutputClosed);
    }
    Ok(())
}

/// A change as a line of text, without its end.
pub(super) fn text(change: &Change, hex: bool) -> String {
    let (seq, key) = (change.seq, show(&change.key, hex));
    match &change.kind {
        ChangeKind::Put { value, lease: LeaseId::ZERO, .. } => {
            format!("{seq}\tput\t{key}\t{}", show(value, hex))
        }
        ChangeKind::Put { value, lease, .. } => {
            format!("{seq}\tput\t{key}\t{}\tlease={lease}", show(value, hex))
        }
        ChangeKind::DeleteRange { end } if !deletes_one_key(change) => {
            format!("{seq}\tdelrange\t{key}\t{}", show(end, hex))
        }
        ChangeKind::Delete | ChangeKind::DeleteRange { .. } => format!("{seq}\tdel\t{key}"),
    }
}

/// A change as JSON.
pub(super) fn document(change: &Change, hex: bool) -> Value {
    let Change { seq, key, kind } = change;
    let mut document = json!({"seq": seq.0, "op": "del"});
    add_key(&mut document, key, hex);
    match kind {
        ChangeKind::Put { value, version, created, lease } => {
            document["op"] = "put".into();
            // They are unknown for what a key had when the history started.
            if *version > 0 {
                document["version"] = (*version).into();
                document["created"] = created.0.into();
            }
            if *lease != LeaseId::ZERO {
                document["lease"] = lease.0.into();
            }
            add_value(&mut document, value, hex);
        }
        ChangeKind::DeleteRange { end } if !deletes_one_key(change) => {
            document["op"] = "delrange".into();
            add_end(&mut document, end, hex);
        }
        ChangeKind::Delete | ChangeKind::DeleteRange { .. } => {}
    }
    document
}
