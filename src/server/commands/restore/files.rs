//! The restore and the check of a file: a backup of BeachDB, or a snapshot of etcd.

use super::mark_lineage;
use beachdb_archive::backup::{MAGIC, Section};
use beachdb_base::SequenceNumber;
use beachdb_base::access::AccessChange;
use beachdb_base::timeline::{Choice, show_time};
use beachdb_engine::BulkLoad;
use beachdb_env::{Clock, Env, File, OpenMode, Random};
use beachdb_etcd::{SnapshotFile, Source, StoredChange, is_snapshot};
use beachdb_node::import_members;
use beachdb_node::{BackupFile, ImportedState, RestoreError, RestoreOptions, RestorePlan};
use std::io::{self, BufReader, Cursor, Read};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// The time between two lines of progress.
const PROGRESS_NS: u64 = 2_000_000_000;
/// These bytes show the format of a file.
const FIRST_BYTES: usize = 32;

/// Shows the progress of a long command now and then.
pub(super) struct Progress {
    clock: Arc<dyn Clock>,
    next_report: AtomicU64,
    report: fn(&str),
}

impl Progress {
    pub fn new(env: &Env, report: fn(&str)) -> Self {
        let next_report = AtomicU64::new(env.clock.now().0 + PROGRESS_NS);
        Self { clock: Arc::clone(&env.clock), next_report, report }
    }

    pub fn show(&self, text: impl FnOnce() -> String) {
        let now = self.clock.now().0;
        if now >= self.next_report.load(Ordering::Relaxed) {
            self.next_report.store(now + PROGRESS_NS, Ordering::Relaxed);
            (self.report)(&text());
        }
    }
}

/// A file that reports how much of it was read. etcd's snapshots are read twice, first for a check.
struct Reported {
    file: Arc<dyn File>,
    len: u64,
    read: AtomicU64,
    progress: Progress,
}

impl Reported {
    fn count(&self, bytes: usize) {
        let read = self.read.fetch_add(bytes as u64, Ordering::Relaxed);
        self.progress.show(|| {
            let (verb, done) = match read.checked_sub(self.len) {
                None => ("checked", read),
                Some(done) => ("read", done.min(self.len)),
            };
            format!("{verb} {} of {} MiB", done >> 20, self.len >> 20)
        });
    }
}

/// A backup is read once from its start, so the count is also the offset.
impl Read for Reported {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let len = self.file.read_at(*self.read.get_mut(), into).map_err(|error| error.source)?;
        self.count(len);
        Ok(len)
    }
}

impl Source for Reported {
    fn bytes(&self) -> u64 {
        self.len
    }

    fn read_at(&self, offset: u64, into: &mut [u8]) -> Result<(), String> {
        self.count(into.len());
        self.file.read_exact_at(offset, into).map_err(|error| error.to_string())
    }
}

type Backup = BackupFile<Box<dyn Read>>;

/// An open file, by its format.
enum Opened {
    Backup(Box<Backup>),
    Etcd(Reported),
}

const UNKNOWN_FORMAT: &str = "the file is neither a backup of beachctl nor an etcd backup; if it is \
                              compressed or encrypted, unpack it first";

fn open(env: &Env, path: &Path, report: fn(&str)) -> Result<Opened, String> {
    let backup = |input: Box<dyn Read>| Ok(Opened::Backup(BackupFile::open(input)?.into()));
    if let Some(pipe) = env.disk.open_pipe(path) {
        let (mut pipe, mut first) = (pipe.map_err(|error| error.to_string())?, Vec::new());
        let mut beginning = pipe.by_ref().take(FIRST_BYTES as u64);
        beginning.read_to_end(&mut first).map_err(|error| error.to_string())?;
        return match &first[..] {
            [] => Err("the pipe is empty; check the command that writes to it".into()),
            it if it.starts_with(MAGIC) => backup(Box::new(Cursor::new(first).chain(pipe))),
            it if is_snapshot(it) => {
                Err("an etcd backup cannot come from a pipe; give a file".into())
            }
            _ => Err(UNKNOWN_FORMAT.into()),
        };
    }

    let failed = |error: beachdb_env::IoError| error.source.to_string();
    let file = env.disk.open(path, OpenMode::Read).map_err(failed)?;
    let mut first = [0; FIRST_BYTES];
    let first_len = file.read_at(0, &mut first).map_err(failed)?;
    let (len, progress) = (file.len().map_err(failed)?, Progress::new(env, report));
    let file = Reported { file, len, read: AtomicU64::new(0), progress };
    match &first[..first_len] {
        it if it.starts_with(MAGIC) => backup(Box::new(BufReader::new(file))),
        it if is_snapshot(it) => Ok(Opened::Etcd(file)),
        _ => Err(UNKNOWN_FORMAT.into()),
    }
}

/// Opens a backup of `beachctl`, and refuses all other sources.
pub(crate) fn open_backup(env: &Env, path: &Path, report: fn(&str)) -> Result<Box<Backup>, String> {
    match open(env, path, report)? {
        Opened::Backup(backup) => Ok(backup),
        Opened::Etcd(_) => {
            Err("this is an etcd backup; restore it, and use beachctl export".into())
        }
    }
}

/// Describes a backup that was read to its end.
fn describe(backup: &Backup) -> String {
    let sections = backup.sections();
    let Section { head, origin, has_history } = &sections[0];
    let regions = match sections.len() {
        1 => format!("at revision {}", head.last_seq),
        count => format!("with {count} regions"),
    };
    let origin = match origin {
        Some(origin) => format!(", uid {}, made at {}", origin.uid, show_time(origin.unix_ms)),
        None => String::new(),
    };
    let contents = match has_history {
        true => format!("{} bytes", sections.iter().map(|it| it.head.bytes).sum::<u64>()),
        false => "without the history".into(),
    };
    format!("a backup of cluster {} {regions}{origin}, {contents}", head.cluster_id)
}

/// Checks a whole file, and describes it.
pub(super) fn verify(env: &Env, path: &Path, report: fn(&str)) -> Result<String, String> {
    match open(env, path, report)? {
        Opened::Backup(mut backup) => {
            let sstables = backup.verify()?;
            match backup.sections()[0].has_history {
                true => Ok(format!("{}, {sstables} sstables", describe(&backup))),
                false => Ok(describe(&backup)),
            }
        }
        Opened::Etcd(file) => {
            let state = read_snapshot(&SnapshotFile::open(&file)?, |_| Ok(()))?;
            let ImportedState { floor, last_seq, .. } = state;
            Ok(format!("an etcd backup with the revisions {floor} to {last_seq}"))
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
    match open(env, &plan.from, report).map_err(refuse)? {
        Opened::Backup(mut backup) => {
            mark_lineage(plan, &backup.sections()[0].head.members.1);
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
    format!("an etcd backup at revision {}{warning}", state.last_seq)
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
