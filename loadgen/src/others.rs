//! Protects the keys of other clients in a BeachDB that is in use. A run overwrites them only with
//! `--overwrite`, and can delete its own keys afterwards.
//!
//! The load generator recognizes its keys by their values ([`Workload::wrote`]), including those of
//! earlier runs. Before a run it reads a few entries at `SAMPLES` places of the range that the run
//! writes to. Among many keys of its own, it can miss a single foreign key. The clean-up reads
//! every entry, and deletes a key only if its value has not changed since it was read.

use crate::workload::Workload;
use beachdb_base::batch::WriteBatch;
use beachdb_base::conditions::Expect;
use beachdb_base::limits::MAX_BATCH_CONDITIONS;
use beachdb_client::{ClientError, ClientOptions, Regions, ScanOptions};
use beachdb_proto::text::quote;
use std::time::Duration;

/// Number of places that are checked in the range of the run.
const SAMPLES: u64 = 16;
/// Most entries to read at each place, and about how many bytes.
const SAMPLE_ENTRIES: usize = 16;
const SAMPLE_BYTES: usize = 64 << 10;
/// Timeout of each request of the check. It is short because the run does not depend on the check.
const PATIENCE: Duration = Duration::from_secs(2);

/// The existing keys, from the view of a run.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ForeignKeys {
    /// There are no keys, or only those of earlier runs.
    Absent,
    /// There are foreign keys such as this one, but the run does not write them.
    Beside(Vec<u8>),
    /// The run would overwrite foreign keys such as this one.
    InTheWay(Vec<u8>),
}

impl ForeignKeys {
    /// A note to print before the run; an error if the run must not begin.
    pub fn advice(&self, cleans_up: bool) -> Result<Option<String>, String> {
        match self {
            Self::Beside(key) if !cleans_up => Ok(Some(format!(
                "note: this database is in use: it has keys such as {}. The run adds its own keys; use --clean-up to delete them afterwards",
                quote(key)
            ))),
            Self::Absent | Self::Beside(_) => Ok(None),
            Self::InTheWay(key) => Err(format!(
                "this run would overwrite keys that beach-loadgen did not write, such as {}; nothing was written. \
                 Use --key-prefix for different keys, or --overwrite to overwrite them",
                quote(key)
            )),
        }
    }
}

/// Looks for keys that the load generator did not write.
pub fn look(
    mut options: ClientOptions,
    workload: &mut Workload,
) -> Result<ForeignKeys, ClientError> {
    options.timeout = options.timeout.min(PATIENCE);
    let mut client = Regions::with_options(options)?;
    let entries = (SAMPLE_BYTES / workload.mean_value_size().max(1)).clamp(1, SAMPLE_ENTRIES);
    let (_, end) = workload.range();
    for place in 0..SAMPLES {
        let start = workload.key_at(place, SAMPLES);
        let limit = Some(entries as u64);
        for entry in client.scan(ScanOptions { limit, ..ScanOptions::range(&start, &end) }) {
            let entry = entry?;
            if workload.writes(&entry.key) && !workload.wrote(&entry.key, &entry.value) {
                return Ok(ForeignKeys::InTheWay(entry.key.to_vec()));
            }
        }
    }
    let (first, _) = workload.range();
    for (start, end) in [(&b""[..], &first[..]), (&end, b"")] {
        let one = ScanOptions { limit: Some(1), keys_only: true, ..ScanOptions::range(start, end) };
        if let Some(entry) = client.scan(one).next() {
            return Ok(ForeignKeys::Beside(entry?.key.to_vec()));
        }
    }
    Ok(ForeignKeys::Absent)
}

/// Deletes the keys of this run, and of earlier runs with the same prefix and key size. Returns
/// their number.
pub fn clean_up(options: ClientOptions, workload: &mut Workload) -> Result<u64, ClientError> {
    let mut client = Regions::with_options(options)?;
    client.set_exactly_once(false);
    let (mut start, end) = workload.range();
    let mut deleted = 0;
    loop {
        let limit = Some(MAX_BATCH_CONDITIONS as u64);
        let mut batch = WriteBatch::new();
        let mut last = None;
        let map = client.map().clone();
        let mut region = None;
        for entry in client.scan(ScanOptions { limit, ..ScanOptions::range(&start, &end) }) {
            let entry = entry?;
            // A batch cannot span regions.
            let owner = map.owner(&entry.key).map(|owner| owner.id);
            if *region.get_or_insert(owner) != owner {
                break;
            }
            if workload.writes(&entry.key) && workload.wrote(&entry.key, &entry.value) {
                batch.require(&entry.key, Expect::Seq(entry.seq))?;
                batch.delete(&entry.key)?;
            }
            last = Some(entry.key);
        }
        let Some(last) = last else { return Ok(deleted) };
        if !batch.is_empty() {
            match client.write(&batch) {
                Ok(_) => deleted += batch.len() as u64,
                // Another client has written one of these keys: read them again.
                Err(e) if e.failed_condition().is_some() => continue,
                Err(e) => return Err(e),
            }
        }
        start = last.to_vec();
        start.push(0);
    }
}
