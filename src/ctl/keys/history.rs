//! history: the versions of a key that the cluster still has, and where the history starts.

use super::watch::{document, text};
use crate::cli::args::{History, HistoryAction};
use crate::cluster::session::Session;
use crate::cluster::{queries, regions};
use crate::text::document::Line;
use crate::text::output::Failure;
use beachdb_base::change::{Change, ChangeKind};
use beachdb_base::timeline::{Moment, TimelineView, show_time};
use beachdb_base::{RegionId, SequenceNumber};
use beachdb_client::{Client, ClientError, ErrorCode, WatchOptions};
use serde_json::json;
use std::collections::VecDeque;
use std::io::{self, BufWriter, Write};

/// Attempts to read the history before it is trimmed in the middle of one.
const ATTEMPTS: u32 = 3;

pub fn run(session: &mut Session, args: &History) -> Result<(), Failure> {
    match (&args.action, &args.key) {
        (Some(HistoryAction::Trim { seq }), _) => trim(session, *seq),
        (None, Some(key)) => versions(session, args, &args.backslashes.key("KEY", key, args.hex)?),
        (None, None) => Err(Failure::Usage("expected a KEY, or trim SEQ".into())),
    }
}

fn versions(session: &mut Session, args: &History, key: &[u8]) -> Result<(), Failure> {
    let as_json = session.out.json;
    let most = args.limit.and_then(|limit| usize::try_from(limit).ok()).unwrap_or(usize::MAX);
    let client = session.client_for(key)?;
    let mut attempt = 1;
    let (versions, floor) = loop {
        match read(client, key, most) {
            Err(e) if e.code() == Some(ErrorCode::SnapshotTooOld) && attempt < ATTEMPTS => {
                attempt += 1;
            }
            result => break result?,
        }
    };
    let is_child = client.server().and_then(|hello| hello.region()) > Some(RegionId::FIRST);
    if is_child && versions.front().is_some_and(|oldest| oldest.seq < floor) {
        eprintln!(
            "beachctl: the versions before sequence number {floor} are gone; a split ends the \
             history of the keys that it moves"
        );
    }
    let timeline = if args.times || as_json {
        queries::timeline(client, SequenceNumber::ZERO)?
    } else {
        TimelineView::default()
    };

    let mut out = BufWriter::new(io::stdout().lock());
    for version in versions.iter().rev() {
        let time = timeline.time_of(version.seq).map(show_time);
        if as_json {
            let mut document = document(version, args.hex);
            document["time"] = time.into();
            writeln!(out, "{}", Line(&document))?;
        } else if args.times {
            writeln!(out, "{}\t{}", time.as_deref().unwrap_or("-"), text(version, args.hex))?;
        } else {
            writeln!(out, "{}", text(version, args.hex))?;
        }
    }
    out.flush()?;
    if versions.is_empty() {
        return Err(Failure::Silent);
    }
    Ok(())
}

/// The last versions, at most `most`, oldest first, and the start of the history.
fn read(
    client: &mut Client,
    key: &[u8],
    most: usize,
) -> Result<(VecDeque<Change>, SequenceNumber), ClientError> {
    // After this read, the node has applied every write that was acknowledged before.
    client.get(key)?;
    let options = WatchOptions::key(key);
    let now = client.changes(&options)?;
    let floor = now.floor;
    let last = now.changes.through;
    let mut versions = VecDeque::new();
    // What the key had when the history started.
    let before = client.get_at(key, floor.min(last))?.filter(|found| found.seq < floor);
    if let Some(found) = before {
        let (created, lease) = Default::default();
        let kind = ChangeKind::Put { value: found.value, version: 0, created, lease };
        versions.push_back(Change { seq: found.seq, key: key.to_vec().into(), kind });
    }
    let mut from = floor;
    // A watch would wait for a change after those that the sstables have.
    while from <= last {
        let found = client.changes(&options.clone().from(from))?.changes;
        if found.through < from {
            // Another node replied, and it lags. After a read it has the rest.
            client.get(key)?;
        }
        from = from.max(found.through.next());
        for change in found.changes {
            versions.push_back(change);
            if versions.len() > most {
                versions.pop_front();
            }
        }
    }
    Ok((versions, floor))
}

fn trim(session: &mut Session, moment: Moment) -> Result<(), Failure> {
    regions::require_one(session, "choose the region of this sequence number with --region N")?;
    let seq = match moment {
        Moment::Revision(seq) => seq,
        Moment::Time(unix_ms) => queries::revision_at(session.client()?, unix_ms, false)?,
    };
    let (index, floor) = session.client()?.trim_history(seq)?;
    let text = format!("OK the history starts at sequence number {floor} (log index {index})");
    Ok(session.out.line(&text, &json!({"history_floor": floor.0, "index": index.0}))?)
}
