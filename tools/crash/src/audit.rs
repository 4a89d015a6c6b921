//! Further checks of an embedded database, on copies of the files that a crash left.
//!
//! - A copy whose log was cut or removed is refused, or has all synced data.
//! - After all keys of a copy are deleted, its files shrink to a bound that no history affects.

use super::db_options::{SEGMENT_BYTES, options};
use super::process::{copy_dir, remove_dir};
use super::target::PATIENCE;
use super::workload::Content;
use beachdb_base::batch::WriteBatch;
use beachdb_engine::{Db, DbError, DbOptions, WriteOptions};
use beachdb_env::sim::SimRandom;
use beachdb_env::{OpenMode, os};
use beachdb_wal::LogKind;
use beachdb_wal::segment::SegmentReader;
use std::error::Error;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

type Checked<T = ()> = Result<T, Box<dyn Error>>;

/// The engine tolerates garbage in proportion to the size of an sstable, so this is small.
const TABLE_BYTES: u64 = 128 << 10;
/// The most bytes in the sstables and in the log of a database without keys. The log has a grown
/// segment, a new one, two recycled ones of twice the usual size, and its reserve.
const EMPTY_TABLES_BYTES: u64 = TABLE_BYTES / 4;
const EMPTY_LOG_BYTES: u64 = 10 * SEGMENT_BYTES;

#[derive(Clone, Copy, Debug)]
enum Damage {
    NoDirectory,
    NoSegments,
    NoOldestSegment,
    NoNewestSegment,
    Cut,
}

/// Checks copies of the database in `files`, which has `content`. `copy` is a scratch directory.
pub fn run(files: &Path, copy: &Path, content: &Content, seed: u64, cycle: u64) -> Checked {
    use Damage::{Cut, NoDirectory, NoNewestSegment, NoOldestSegment, NoSegments};
    let random = &mut SimRandom::new(seed.wrapping_add(cycle));
    let removals = [NoDirectory, NoSegments, NoOldestSegment, NoNewestSegment];
    for damage in [Cut, removals[random.below(4) as usize]] {
        copy_dir(files, copy)?;
        damage.apply(&copy.join("wal"), random)?;
        check_loss(copy, content).map_err(|e| format!("after the log damage {damage:?}: {e}"))?;
    }

    // This check waits for the database to become idle, so most cycles skip it.
    if cycle % 5 == 4 {
        copy_dir(files, copy)?;
        check_space(copy, content)?;
    }
    Ok(remove_dir(copy)?)
}

impl Damage {
    fn apply(self, dir: &Path, random: &mut SimRandom) -> Checked {
        // The first start may have been killed before it had a log.
        let segments: Vec<_> = files(dir, ".wal").map(|(path, _)| path).collect();
        let Some(newest) = segments.last() else { return Ok(()) };
        match self {
            Self::NoDirectory => remove_dir(dir)?,
            Self::NoSegments => segments.iter().try_for_each(fs::remove_file)?,
            Self::NoOldestSegment => fs::remove_file(&segments[0])?,
            Self::NoNewestSegment if is_recorded(dir, newest) => fs::remove_file(newest)?,
            Self::NoNewestSegment | Self::Cut => {
                let file = os::env().disk.open(newest, OpenMode::ReadWrite)?;
                let mut reader = SegmentReader::open(file.clone(), Some(LogKind::Wal))?;
                while reader.next_record()?.is_ok() {}
                // Beyond the usual size, a cut may take only unsynced writes, like a power loss.
                file.set_len(random.below(reader.offset().min(SEGMENT_BYTES)))?;
            }
        }
        Ok(())
    }
}

/// Whether the marker names `segment`. The crash may have come between the two.
fn is_recorded(log_dir: &Path, segment: &Path) -> bool {
    let id = segment.file_stem().unwrap_or_default().to_string_lossy();
    files(&log_dir.with_file_name("engine"), &id).next().is_some()
}

/// The paths and lengths of the files whose names end with `suffix`, ascending.
fn files(dir: &Path, suffix: &str) -> impl Iterator<Item = (PathBuf, u64)> {
    let all = os::env().disk.list(dir).unwrap_or_default().into_iter();
    all.filter(move |file| file.name.ends_with(suffix)).map(|file| (dir.join(file.name), file.len))
}

fn small_tables() -> DbOptions {
    let mut options = options(os::env().disk);
    options.compaction.table_bytes = TABLE_BYTES;
    options
}

fn read(db: &Db) -> Result<Content, DbError> {
    db.iter().map(|entry| entry.map(|entry| (entry.key, entry.value.to_vec()))).collect()
}

fn check_loss(copy: &Path, content: &Content) -> Checked {
    match Db::open(copy, small_tables()) {
        Ok(db) if read(&db)? == *content => return Ok(()),
        Ok(_) => return Err("the database opens, and writes are missing".into()),
        Err(DbError::Log(_) | DbError::BadLogRecord { .. }) => {}
        Err(other) => return Err(other.into()),
    }

    let remains = read(&Db::open_accepting_loss(copy, small_tables())?)?;
    if read(&Db::open(copy, small_tables())?)? != remains {
        return Err("the data changed after the loss was accepted".into());
    }
    Ok(())
}

fn check_space(copy: &Path, content: &Content) -> Checked {
    // The values are flushed, so that only the garbage policies can free their space.
    let db = Db::open(copy, small_tables())?;
    db.flush()?;
    for key in content.keys() {
        let mut batch = WriteBatch::new();
        batch.delete(key)?;
        db.write(batch, WriteOptions { sync: false })?;
    }

    // The program now makes no further call.
    let bytes = |dir, suffix| files(&copy.join(dir), suffix).map(|(_, len)| len).sum::<u64>();
    let began = Instant::now();
    loop {
        let (tables, log) = (bytes("engine", ".sst"), bytes("wal", ""));
        if tables <= EMPTY_TABLES_BYTES && log <= EMPTY_LOG_BYTES {
            return Ok(db.close()?);
        }
        if began.elapsed() > PATIENCE {
            return Err(format!(
                "without keys, the sstables keep {tables} bytes, and the log {log}"
            )
            .into());
        }
        std::thread::sleep(Duration::from_millis(20));
    }
}
