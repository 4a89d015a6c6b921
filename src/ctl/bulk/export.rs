//! export: the keys and values of a prefix as NDJSON, which [`import`](crate::bulk::import) reads.

pub(crate) mod line;

use crate::cli::args::Export;
use crate::cluster::session::Session;
use crate::keys::outcome::print_staleness;
use crate::text::bytes::typed;
use crate::text::document::Line;
use crate::text::output::Failure;
use beachdb_base::SequenceNumber;
use beachdb_client::ScanOptions;
use std::io::{self, BufWriter, Write};

/// `export`.
pub fn run(session: &mut Session, args: &Export) -> Result<(), Failure> {
    let prefix = args.prefix.as_ref().or(args.prefix_option.as_ref()).map_or("", |p| p);
    let options = ScanOptions {
        snapshot: SequenceNumber(args.snapshot.unwrap_or(0)),
        stale: args.stale,
        ..ScanOptions::prefix(&typed("PREFIX", prefix, false, args.raw)?)
    };
    let mut out = BufWriter::new(io::stdout().lock());
    let mut entries = session.regions()?.scan(options);
    let mut count = 0_u64;
    for entry in entries.by_ref() {
        let entry = entry.map_err(|error| match count {
            0 => Failure::Client(error),
            _ => Failure::Noted(error, "the export is incomplete"),
        })?;
        writeln!(out, "{}", Line(&line::encode(&entry.key, &entry.value)))?;
        count += 1;
    }
    out.flush()?;
    let source = match entries.has_one_snapshot() {
        true => format!("at snapshot {}", entries.snapshot()),
        false => format!("from {} regions, each at its own snapshot", entries.snapshots().len()),
    };
    if let Some(staleness) = entries.staleness() {
        print_staleness(session, staleness)?;
    }
    eprintln!("beachctl: exported {count} keys {source}");
    Ok(())
}
