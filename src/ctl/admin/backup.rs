//! backup: downloads the sstables of each region into one file.
//!
//! ```text
//!  each region:  a read selects a node ─▶ begin: the node flushes ─▶ part ─▶ part ─▶ …
//! ```
//!
//! Invariants:
//! - Without `--stale`, a region has every write that was acknowledged before its download began.
//! - All parts of a region come from one connection, because the node pins its sstables for it.
//! - The exit code is 0 only if the whole backup was written, even if the reader closes the pipe.
#![allow(clippy::disallowed_methods, reason = "a tool times itself and sleeps")]

mod after;
mod destination;
mod follow;
mod notes;

use crate::bulk::progress::Progress;
use crate::cli::args::Backup;
use crate::cluster::session::Session;
use crate::cluster::{queries, regions};
use crate::keys::outcome::print_staleness;
use crate::text::exit::Exit;
use crate::text::output::Failure;
use crate::text::printable::invalid_reply;
use beachdb_archive::FileError;
use beachdb_archive::backup::{BackupWriter, Origin};
use beachdb_base::SequenceNumber;
use beachdb_base::backup::{BackupRead, RegionHead};
use beachdb_client::{ClientError, ErrorCode};
use beachdb_env::os::wall_clock;
use beachdb_proto::{Request, Response};
use beachdb_terminal::text::size;
use destination::{Destination, NO_BACKUP, not_written};
use serde_json::{Value, json};
use std::time::{Duration, Instant};

pub fn run(session: &mut Session, args: &Backup) -> Result<(), Failure> {
    let out = session.out;
    let is_stdout = args.file.as_os_str() == "-";
    // The document of a failure must not become a part of the backup.
    session.out.json &= !is_stdout;
    if session.global.region.is_some() {
        return Err(Failure::Usage("a backup has all regions: remove --region".into()));
    }
    if args.follow {
        return follow::run(session, args);
    }
    let begun = Instant::now();
    let destination = match is_stdout {
        true => Destination::stdout()?,
        false => Destination::create(&args.file)?,
    };
    let name = destination.name.clone();
    let (bytes, regions) = write(session, args, destination).map_err(explain)?;

    let content = match &regions[..] {
        [only] => format!("all data up to sequence number {}", only["last_seq"]),
        several => format!("{} regions", several.len()),
    };
    let seconds = begun.elapsed().as_secs_f64();
    let text = format!("OK {name} contains {content}: {}, {seconds:.2} s", size(bytes));
    let file = args.file.display().to_string();
    let result = json!({"file": file, "bytes": bytes, "seconds": seconds, "regions": regions});
    match (is_stdout, out.json) {
        (false, _) => out.line(&text, &result)?,
        (true, true) => eprintln!("{result}"),
        (true, false) => eprintln!("beachctl: {text}"),
    }
    Ok(())
}

/// Writes the whole backup. Returns its length, and a document about each region.
fn write(
    session: &mut Session,
    args: &Backup,
    destination: Destination,
) -> Result<(u64, Vec<Value>), Failure> {
    let mut writer = BackupWriter::new(destination).map_err(not_written)?;
    let regions = match regions::on_this_node(session)? {
        None => vec![download(session, args, &mut writer)?],
        Some(regions) => {
            eprintln!("beachctl: each region is consistent, but they are read at different times");
            let each = regions.into_iter().map(|(_, mut at)| download(&mut at, args, &mut writer));
            each.collect::<Result<_, _>>()?
        }
    };
    let destination = writer.finish().map_err(|error| match error {
        FileError::Io(error) => not_written(error),
        error => Failure::NotServed(error.to_string()),
    })?;
    Ok((destination.complete()?, regions))
}

/// Adds the region of the session's endpoints.
fn download(
    session: &mut Session,
    args: &Backup,
    writer: &mut BackupWriter<Destination>,
) -> Result<Value, Failure> {
    let applied = select_node(session, args.stale)?;
    let endpoint = session.client()?.endpoint().to_owned();
    // A client with one endpoint cannot move to another node.
    let mut client = session.connect(&endpoint)?;
    client.set_timeout(args.wait.max(session.global.timeout));
    let begin = if args.no_history { BackupRead::BeginKeys } else { BackupRead::Begin };
    let head = RegionHead::decode(&queries::get(&mut client, &begin.key())?).ok_or_else(|| {
        Failure::Failed(format!(
            "{endpoint} replied in an unknown format; use a beachctl of its version"
        ))
    })?;
    if head.last_seq < applied {
        let why = format!("{endpoint} was restarted, and has not caught up yet; {NO_BACKUP}");
        return Err(Failure::NotServed(why));
    }
    let unix_ms = wall_clock().as_millis() as u64;
    let origin = Origin { uid: client.cluster_uid(), unix_ms, ..Origin::default() };

    // The length of the keys alone is not known in advance.
    let total = (!args.no_history).then_some(head.bytes);
    let mut progress = Progress::new("backup", "downloaded", total);
    writer.begin_region(&head, origin, !args.no_history).map_err(not_written)?;
    let (mut pace, mut bytes) = (Pace::new(args.rate), 0);
    while let Some(read) = writer.next_read() {
        pace.wait();
        let part = queries::get(&mut client, &read.key()).map_err(|error| {
            Failure::NotServed(format!("the download has failed: {error}; {NO_BACKUP}"))
        })?;
        writer.add(&part).map_err(not_written)?;
        bytes += part.len() as u64;
        progress.advance(bytes, None);
        pace.count(part.len());
    }
    Ok(json!({
        "region": head.region.0, "endpoint": endpoint, "last_seq": head.last_seq.0,
        "bytes": bytes, "cluster_uid": origin.uid.to_string(),
    }))
}

/// Limits a download to a number of bytes per second.
struct Pace {
    rate: u64,
    due: Instant,
}

impl Pace {
    fn new(rate: u64) -> Self {
        Self { rate, due: Instant::now() }
    }

    fn wait(&self) {
        std::thread::sleep(self.due.saturating_duration_since(Instant::now()));
    }

    /// Time that was lost is not made up for, because a burst would delay other clients.
    fn count(&mut self, bytes: usize) {
        let interval = Duration::from_secs_f64(bytes as f64 / self.rate as f64);
        self.due = (self.due + interval).max(Instant::now());
    }
}

/// Reads a key of the region, so that the session stays with a node that can serve it. A follower
/// serves a linearizable read only after it has applied all acknowledged writes. Returns the last
/// sequence number that the backup must have.
fn select_node(session: &mut Session, is_stale: bool) -> Result<SequenceNumber, Failure> {
    let regions = session.regions()?;
    let start = regions.map().get(regions.home()).map(|region| region.range.start.clone());
    let key = start.filter(|start| !start.is_empty()).unwrap_or_else(|| vec![0]);
    let client = regions.client(regions.home())?;
    if is_stale {
        let (_, staleness) = client.get_stale(&key)?;
        return print_staleness(session, staleness).map(|()| SequenceNumber::ZERO);
    }
    match client.call(&Request::Get { key: &key, snapshot: SequenceNumber::ZERO }) {
        Ok(Response::Value { applied, .. } | Response::NotFound { applied }) => Ok(applied),
        Ok(other) => Err(invalid_reply(client, format!("unexpected reply to GET: {other:?}")))?,
        Err(error) if Exit::of(&error) == Exit::NotServed => Err(Failure::Noted(
            error,
            "no backup was made. If the cluster has lost its majority, use --stale",
        )),
        Err(error) => Err(error.into()),
    }
}

/// Replaces the node's messages about a key, because the user has not named one.
fn explain(failure: Failure) -> Failure {
    let Failure::Client(ClientError::Refused { endpoint, mut reply }) = failure else {
        return failure;
    };
    match reply.code {
        ErrorCode::PermissionDenied => {
            reply.message =
                "only an admin may make a backup, or a user who was added with --backup".into();
        }
        ErrorCode::ReservedKey => {
            reply.message =
                "this node is too old for this kind of backup: upgrade it, omit --follow and --no-history, \
             or use beachctl checkpoint"
                    .into();
        }
        _ => {}
    }
    Failure::Noted(ClientError::Refused { endpoint, reply }, NO_BACKUP)
}
