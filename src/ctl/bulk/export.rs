//! export: the keys and values of a prefix as NDJSON, which [`import`](crate::bulk::import) reads.

pub(crate) mod leases;
pub(crate) mod line;

use crate::cli::args::Export;
use crate::cluster::queries;
use crate::cluster::session::Session;
use crate::keys::outcome::print_staleness;
use crate::text::document::Line;
use crate::text::output::Failure;
use beachdb_base::LeaseId;
use beachdb_base::batch::prefix_end;
use beachdb_client::ScanOptions;
use beachdb_terminal::json::exported_pair;
use leases::{LeaseLookup, LeasedKeys};
use std::io::{self, BufWriter, Write};

pub fn run(session: &mut Session, args: &Export) -> Result<(), Failure> {
    let skips_leased = args.skip_leased;
    let prefix = args.prefix.as_ref().or(args.prefix_option.as_ref()).map_or("", |p| p);
    let prefix = args.backslashes.bound("PREFIX", prefix, false)?;
    let snapshot = queries::snapshot(session, args.snapshot, &prefix, args.stale)?;
    let options = ScanOptions { snapshot, stale: args.stale, ..ScanOptions::prefix(&prefix) };
    // The lookup needs a leader, which a stale export must not wait for.
    let mut leases = (skips_leased || !args.stale)
        .then(|| LeaseLookup::new(session, prefix_end(&prefix).unwrap_or_default()));
    let mut leased = LeasedKeys::default();

    let mut out = BufWriter::new(io::stdout().lock());
    let mut entries = session.regions()?.scan(options);
    let mut count = 0_u64;
    while let Some(entry) = entries.next() {
        let failure = |error| match count {
            0 => Failure::Client(error),
            _ => Failure::Noted(error, "the export is incomplete"),
        };
        let entry = entry.map_err(failure)?;
        let mut document = exported_pair(&entry.key, &entry.value);

        match leases.as_mut().map(|leases| leases.next(&entry.key, entries.snapshot())) {
            None => document["lease"] = line::UNKNOWN_LEASE.into(),
            Some(Ok(LeaseId::ZERO)) => {}
            Some(Ok(lease)) => {
                leased.add(&entry.key);
                if skips_leased {
                    continue;
                }
                document["lease"] = lease.0.into();
            }
            // An import would make the unmarked keys permanent.
            Some(Err(error)) => return Err(failure(error)),
        }
        writeln!(out, "{}", Line(&document))?;
        count += 1;
    }
    out.flush()?;

    leased.report(skips_leased);
    if leases.is_none() {
        eprintln!("beachctl: a stale export cannot see leases, so import will need --drop-leases");
    }
    let source = match entries.has_one_snapshot() {
        true => format!("at revision {}", entries.snapshot()),
        false => format!("from {} regions, each at its own revision", entries.snapshots().len()),
    };
    if let Some(staleness) = entries.staleness() {
        print_staleness(session, staleness)?;
    }
    eprintln!("beachctl: exported {count} keys {source}");
    Ok(())
}
