//! The restore and the check of a file: a backup of BeachDB, or a snapshot of etcd.

use super::mark_lineage;
use beachdb_base::SequenceNumber;
use beachdb_base::access::AccessChange;
use beachdb_base::backup::MAGIC;
use beachdb_base::timeline::Choice;
use beachdb_engine::BulkLoad;
use beachdb_env::{Clock, Env, File, IoResult, OpenMode, Random};
use beachdb_etcd::{SnapshotFile, Source, StoredChange, is_snapshot};
use beachdb_node::import_members;
use beachdb_node::{BackupFile, ImportedState, RestoreError, RestoreOptions, RestorePlan};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// The time between two lines of progress.
const PROGRESS_NS: u64 = 2_000_000_000;

/// A file that reports how much of it was read. A restore reads it twice: first to check it.
struct Reported {
    file: Arc<dyn File>,
    len: u64,
    clock: Arc<dyn Clock>,
    read: AtomicU64,
    next_report: AtomicU64,
    report: fn(&str),
}

impl std::fmt::Debug for Reported {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.file.fmt(f)
    }
}

impl File for Reported {
    fn path(&self) -> &Path {
        self.file.path()
    }

    fn len(&self) -> IoResult<u64> {
        Ok(self.len)
    }

    fn read_at(&self, offset: u64, into: &mut [u8]) -> IoResult<usize> {
        let read = self.read.fetch_add(into.len() as u64, Ordering::Relaxed);
        let now = self.clock.now().0;
        if now >= self.next_report.load(Ordering::Relaxed) {
            self.next_report.store(now + PROGRESS_NS, Ordering::Relaxed);
            let (verb, done) = match read.checked_sub(self.len) {
                None => ("checked", read),
                Some(done) => ("read", done.min(self.len)),
            };
            (self.report)(&format!("{verb} {} of {} MiB", done >> 20, self.len >> 20));
        }
        self.file.read_at(offset, into)
    }

    fn write_at(&self, offset: u64, data: &[u8]) -> IoResult<()> {
        self.file.write_at(offset, data)
    }

    fn set_len(&self, len: u64) -> IoResult<()> {
        self.file.set_len(len)
    }

    fn sync_data(&self) -> IoResult<()> {
        self.file.sync_data()
    }
}

impl Source for Reported {
    fn bytes(&self) -> u64 {
        self.len
    }

    fn read_at(&self, offset: u64, into: &mut [u8]) -> Result<(), String> {
        self.read_exact_at(offset, into).map_err(|error| error.to_string())
    }
}

/// An open file, by its format.
enum Opened {
    Backup(BackupFile),
    Etcd(Reported),
}

fn open(env: &Env, path: &Path, report: fn(&str)) -> Result<Opened, String> {
    let failed = |error: beachdb_env::IoError| error.source.to_string();
    let file = env.disk.open(path, OpenMode::Read).map_err(failed)?;
    let mut first = [0; 32];
    let first_len = file.read_at(0, &mut first).map_err(failed)?;
    let file = Reported {
        len: file.len().map_err(failed)?,
        file,
        clock: Arc::clone(&env.clock),
        read: AtomicU64::new(0),
        next_report: AtomicU64::new(env.clock.now().0 + PROGRESS_NS),
        report,
    };
    match &first[..first_len] {
        first if first.starts_with(MAGIC) => BackupFile::open(Arc::new(file)).map(Opened::Backup),
        first if is_snapshot(first) => Ok(Opened::Etcd(file)),
        _ => Err("the file is neither a backup of beachctl nor a snapshot of etcd; if it is \
                  compressed, unpack it first"
            .into()),
    }
}

fn describe(backup: &BackupFile) -> String {
    let first = backup.regions().next().expect("a backup has a region");
    let regions = match backup.regions().count() {
        1 => format!("at revision {}", first.last_seq),
        count => format!("with {count} regions"),
    };
    let bytes: u64 = backup.regions().map(|region| region.bytes).sum();
    format!("a backup of cluster {} {regions}, {bytes} bytes", first.cluster_id)
}

/// Checks a whole file, and describes it.
pub(super) fn verify(env: &Env, path: &Path, report: fn(&str)) -> Result<String, String> {
    match open(env, path, report)? {
        Opened::Backup(backup) => Ok(format!("{}, {} tables", describe(&backup), backup.verify()?)),
        Opened::Etcd(file) => {
            let state = read_snapshot(&SnapshotFile::open(&file)?, |_| Ok(()))?;
            let ImportedState { floor, last_seq, .. } = state;
            Ok(format!("a snapshot of etcd with the revisions {floor} to {last_seq}"))
        }
    }
}

/// The hash of the keys, leases, and users in etcd's file `db`.
pub(crate) fn content_hash(env: &Env, path: &Path, report: fn(&str)) -> Result<u64, String> {
    match open(env, path, report)? {
        Opened::Etcd(file) => SnapshotFile::open_unchecked(&file)?.content_hash(),
        Opened::Backup(_) => Err("this is not a database of etcd".into()),
    }
}

/// Restores the file `plan.from`, and describes it. The uid in `plan` gets the mark of its lineage.
pub(super) fn restore(
    env: &Env,
    plan: &mut RestorePlan,
    options: &RestoreOptions,
    random: &mut dyn Random,
    report: fn(&str),
    choice: &mut Option<Choice>,
) -> Result<String, RestoreError> {
    let from = plan.from.clone();
    let refuse = |why: String| RestoreError::of_source(&from, why);
    if plan.range_end.is_some() {
        return Err(refuse("--range-end is only for the checkpoint of one region".into()));
    }
    match open(env, &plan.from, report).map_err(refuse)? {
        Opened::Backup(backup) => {
            mark_lineage(plan, &backup.regions().next().expect("a backup has a region").members.1);
            backup.restore(env, plan, options, random, choice)?;
            Ok(describe(&backup))
        }
        Opened::Etcd(file) => {
            let snapshot = if options.skips_hash_check {
                SnapshotFile::open_unchecked(&file)
            } else {
                SnapshotFile::open(&file)
            };
            let snapshot = snapshot.map_err(refuse)?;
            let members = snapshot.members().map_err(refuse)?;
            mark_lineage(plan, &members);

            let mut description = String::new();
            beachdb_node::import(env, plan, options, |load| {
                let state = load_snapshot(&snapshot, load, options.at).map_err(refuse)?;
                import_members(load, &members, state.last_seq)?;
                description = describe_snapshot(&state);
                report("sorting the keys");
                Ok(state)
            })?;
            Ok(description)
        }
    }
}

fn describe_snapshot(state: &ImportedState) -> String {
    let has_users = state.access.iter().any(|change| matches!(change, AccessChange::Add(_)));
    let warning = match has_users && !state.access.contains(&AccessChange::Require(true)) {
        true => ". Warning: it has users, but logins are off, so every client has all rights",
        false => "",
    };
    format!("a snapshot of etcd at revision {}{warning}", state.last_seq)
}

/// Checks the small parts first, and then calls `visit` with each version of each key.
fn read_snapshot(
    snapshot: &SnapshotFile<'_, Reported>,
    visit: impl FnMut(StoredChange) -> Result<(), String>,
) -> Result<ImportedState, String> {
    let (floor, leases, access) = (snapshot.compacted()?, snapshot.leases()?, snapshot.access()?);
    let state = ImportedState { last_seq: floor, floor, leases, access };
    state.check()?;
    let (floor, last_seq) = snapshot.read_history(visit)?.into_inner();
    Ok(ImportedState { floor, last_seq, ..state })
}

fn load_snapshot(
    snapshot: &SnapshotFile<'_, Reported>,
    load: &mut BulkLoad,
    at: Option<SequenceNumber>,
) -> Result<ImportedState, String> {
    read_snapshot(snapshot, |StoredChange { key, revision, position, put }| {
        let added = match put {
            _ if at.is_some_and(|at| revision > at) => Ok(()),
            Some((version, value)) => load.put_versioned(&key, version, position, &value),
            None => load.delete(&key, revision, position),
        };
        added.map_err(|error| error.to_string())
    })
}
