//! [`ReadOnlyDb`]: a database that is opened for reading only, while another process may write to
//! it. It takes no lock and changes no file, and needs no write permission.
//!
//! ```text
//!  open, refresh:  CURRENT ─▶ manifest ─▶ tables (opened when they are read)
//!                  log: every record that is whole, behind what the tables hold ─▶ memory
//! ```
//!
//! It shows one consistent state: all writes up to one batch, including writes that are not flushed
//! and writes that are not durable yet. A power loss may still remove the latter. The state changes
//! only with [`ReadOnlyDb::refresh`], or when a read finds that the writer has removed an sstable,
//! which refreshes the state too.
//!
//! The writer continues in the meantime. It may replace the manifest, release log segments, and
//! remove sstables. During an open this looks like a missing file or like files that contradict
//! each other. The open then starts again, up to `READ_ONLY_ATTEMPTS` times. It returns an error
//! early if the next attempts find the same error and no file has another name or length. (One such
//! attempt proves little, because a log also grows within a file of constant length.) After the
//! open only an sstable can be missing; the read then opens the present state and continues there.
//! [`ReadOnlyDb::get`] returns the value in that state. [`ReadOnlyDb::get_at`] and iterators keep
//! their sequence number, and return `SnapshotTooOld` if the writer has dropped versions that they
//! need.

use super::log_marker::LogMarker;
use super::replay::replay_one;
use super::{DbError, DbOptions, ENGINE_DIR, LOG_DIR, refuse_node};
use crate::{Engine, EngineError, ScanEntry, ScanOptions};
use beachdb_base::SequenceNumber;
use beachdb_base::batch::{RESERVED_KEY_PREFIX, prefix_end};
use beachdb_env::{Env, os};
use beachdb_wal::{self as wal, LogKind, LogPos};
use bytes::Bytes;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock};

/// How often the read-only open of a database starts again if the writer changes files during the
/// open; after that it returns an error.
const READ_ONLY_ATTEMPTS: u32 = 50;

/// A read-only view of a database that another process may be writing to.
pub struct ReadOnlyDb {
    env: Env,
    path: PathBuf,
    options: DbOptions,
    engine: RwLock<Arc<Engine>>,
    opening: Mutex<()>,
}

impl ReadOnlyDb {
    pub(super) fn open(path: &Path, options: DbOptions) -> Result<Self, DbError> {
        let env = options.env.clone().unwrap_or_else(os::env);
        refuse_node(&env, path)?;
        let path = env.disk.real_path(path);
        let engine = RwLock::new(Arc::new(open_patiently(&env, &path, &options)?));
        Ok(Self { env, path, options, engine, opening: Mutex::default() })
    }

    fn engine(&self) -> Arc<Engine> {
        Arc::clone(&self.engine.read().unwrap_or_else(PoisonError::into_inner))
    }

    /// Reads the present state of the database. Later reads return it.
    ///
    /// # Errors
    /// Those of [`Db::open_read_only`](super::Db::open_read_only). The state is then the same as
    /// before.
    pub fn refresh(&self) -> Result<(), DbError> {
        let _alone = self.opening();
        self.open_again()
    }

    /// Held while the state is opened again, so that an older state never replaces a newer one.
    fn opening(&self) -> MutexGuard<'_, ()> {
        self.opening.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn open_again(&self) -> Result<(), DbError> {
        let engine = Arc::new(open_patiently(&self.env, &self.path, &self.options)?);
        *self.engine.write().unwrap_or_else(PoisonError::into_inner) = engine;
        Ok(())
    }

    /// The last sequence number of the present state.
    #[must_use]
    pub fn last_seq(&self) -> SequenceNumber {
        self.engine().last_seq()
    }

    /// The oldest sequence number that can be read.
    #[must_use]
    pub fn oldest_readable_seq(&self) -> SequenceNumber {
        self.engine().oldest_readable_seq()
    }

    /// The value of `key`.
    pub fn get(&self, key: &[u8]) -> Result<Option<Bytes>, DbError> {
        Ok(self.look_up(key, None)?.map(|(_, value)| value))
    }

    /// The value of `key` at `seq`, with the sequence number that wrote it.
    pub fn get_at(
        &self,
        key: &[u8],
        seq: SequenceNumber,
    ) -> Result<Option<(SequenceNumber, Bytes)>, DbError> {
        self.look_up(key, Some(seq))
    }

    /// Reads `key` at `seq`. `None` means the last sequence number, after any necessary refresh.
    fn look_up(
        &self,
        key: &[u8],
        seq: Option<SequenceNumber>,
    ) -> Result<Option<(SequenceNumber, Bytes)>, DbError> {
        if key.starts_with(RESERVED_KEY_PREFIX) {
            return Ok(None);
        }
        self.patiently(&mut self.engine(), |engine| engine.get(key, seq)?.run())
    }

    /// All entries, by ascending key.
    #[must_use]
    pub fn iter(&self) -> ReadOnlyIter<'_> {
        self.scan(b"", None)
    }

    /// The entries from `start` up to but excluding `end` (`None` = to the last key), by ascending
    /// key. The iterator reads one state, even if this database is refreshed in the meantime, and
    /// keeps that state in memory.
    #[must_use]
    pub fn scan(&self, start: &[u8], end: Option<&[u8]>) -> ReadOnlyIter<'_> {
        let engine = self.engine();
        let options = ScanOptions {
            start: start.to_vec(),
            end: end.map(<[u8]>::to_vec),
            seq: Some(engine.last_seq()),
            ..ScanOptions::default()
        };
        let slices = Default::default();
        ReadOnlyIter {
            db: self,
            engine,
            options,
            slices,
            backward: false,
            begun: false,
            done: false,
        }
    }

    /// The entries whose keys begin with `prefix`, by ascending key.
    #[must_use]
    pub fn scan_prefix(&self, prefix: &[u8]) -> ReadOnlyIter<'_> {
        self.scan(prefix, prefix_end(prefix).as_deref())
    }

    /// Reads from `engine`. If an sstable is missing, it opens the present state and reads from
    /// that.
    fn patiently<T>(
        &self,
        engine: &mut Arc<Engine>,
        read: impl Fn(&Engine) -> Result<T, EngineError>,
    ) -> Result<T, DbError> {
        for _ in 1..READ_ONLY_ATTEMPTS {
            match read(engine) {
                Err(error) if is_gone(&error) => {
                    let _alone = self.opening();
                    // It may have been refreshed since `engine` was taken.
                    if Arc::ptr_eq(engine, &self.engine()) {
                        self.open_again()?;
                    }
                    *engine = self.engine();
                }
                result => return Ok(result?),
            }
        }
        Ok(read(engine)?)
    }
}

impl std::fmt::Debug for ReadOnlyDb {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ReadOnlyDb").field("engine", &*self.engine()).finish_non_exhaustive()
    }
}

/// An iterator over a range of a [`ReadOnlyDb`], by ascending key. [`rev`](Iterator::rev) and
/// [`backward`](ReadOnlyIter::backward) reverse it. It reads in slices, and ends after an error.
pub struct ReadOnlyIter<'a> {
    db: &'a ReadOnlyDb,
    /// The state that the iterator reads.
    engine: Arc<Engine>,
    /// The options of the next slice. Their range is the part that no slice has read.
    options: ScanOptions,
    /// The remaining entries of the last ascending slice, and of the last descending one.
    slices: [std::vec::IntoIter<ScanEntry>; 2],
    backward: bool,
    begun: bool,
    done: bool,
}

impl ReadOnlyIter<'_> {
    /// Iterates by descending key, from the end of the range.
    ///
    /// # Panics
    /// If the iterator has already returned entries.
    #[must_use]
    pub fn backward(mut self) -> Self {
        assert!(!self.begun, "the direction is chosen before the first entry");
        self.backward = true;
        self
    }

    /// Reads only keys from the next slice on; the values are empty.
    #[must_use]
    pub const fn keys_only(mut self) -> Self {
        self.options.keys_only = true;
        self
    }

    fn take_from_end(&mut self, descends: bool) -> Option<Result<ScanEntry, DbError>> {
        // A checkpoint of a node contains internal rows.
        let is_key = |entry: &ScanEntry| !entry.key.starts_with(RESERVED_KEY_PREFIX);
        let (own, other) = (usize::from(descends), usize::from(!descends));
        loop {
            if let Some(entry) = self.slices[own].find(is_key) {
                return Some(Ok(entry));
            }
            if self.done {
                return self.slices[other].rfind(is_key).map(Ok);
            }
            self.begun = true;
            self.options.reverse = descends;
            let options = &self.options;
            let slice = self.db.patiently(&mut self.engine, |engine| engine.scan(options)?.run());
            match slice {
                Ok(slice) => {
                    self.slices[own] = slice.entries.into_iter();
                    match slice.resume {
                        Some(resume) => self.options.go_on(resume),
                        None => self.done = true,
                    }
                }
                Err(error) => {
                    self.slices = Default::default();
                    self.done = true;
                    return Some(Err(error));
                }
            }
        }
    }
}

impl Iterator for ReadOnlyIter<'_> {
    type Item = Result<ScanEntry, DbError>;

    fn next(&mut self) -> Option<Self::Item> {
        self.take_from_end(self.backward)
    }
}

impl DoubleEndedIterator for ReadOnlyIter<'_> {
    fn next_back(&mut self) -> Option<Self::Item> {
        self.take_from_end(!self.backward)
    }
}

fn is_gone(error: &EngineError) -> bool {
    matches!(error, EngineError::MissingTable { .. })
        || error.io().is_some_and(|e| e.kind() == std::io::ErrorKind::NotFound)
}

/// Retries the open until all files belong to one state.
fn open_patiently(env: &Env, path: &Path, options: &DbOptions) -> Result<Engine, DbError> {
    let mut attempt = 1;
    let mut last = String::new();
    loop {
        let before = names(env, path);
        let error = match open_once(env, path, options) {
            Ok(engine) => return Ok(engine),
            Err(error) => error,
        };
        let text = error.to_string();
        // The error and the names and lengths of all files are the same, so the cause is not a
        // concurrent writer.
        let stands = text == last && before.is_some() && before == names(env, path);
        if attempt >= READ_ONLY_ATTEMPTS || (stands && attempt > 2) {
            return Err(error);
        }
        log::debug!(
            "db: the files changed during the open, trying again dir={path:?} error={text:?}"
        );
        attempt += 1;
        last = text;
    }
}

/// The names and lengths of all files; `None` when they cannot be listed.
fn names(env: &Env, path: &Path) -> Option<Vec<beachdb_env::DirEntry>> {
    let mut all = env.disk.list(&path.join(ENGINE_DIR)).ok()?;
    all.extend(env.disk.list(&path.join(LOG_DIR)).unwrap_or_default());
    Some(all)
}

pub(super) fn open_once(env: &Env, path: &Path, options: &DbOptions) -> Result<Engine, DbError> {
    let mut engine = Engine::open_read_only(env, options.of_engine(path))?;
    LogMarker::read(&*env.disk, &path.join(ENGINE_DIR))?.check(&*env.disk)?;
    let dir = path.join(LOG_DIR);
    if !env.disk.exists(&dir)? {
        // A checkpoint, or a database that was never written to.
        return Ok(engine);
    }
    let mut fault = None;
    let log = wal::Options::new(LogKind::Wal, &dir);
    let needed_from = engine.flushed_applied().0.next().0;
    let contents =
        wal::read(&env.disk, &wal::Options { needed_from, ..log.clone() }, &mut |record| {
            if fault.is_none() {
                fault = replay_one(&mut engine, &record).err();
            }
            Ok(())
        })?;
    if let Some(fault) = fault {
        return Err(fault);
    }
    let due = engine.applied().0.next().0;
    let next = contents.next_index;
    if next > due {
        // The writer has flushed and released segments since the manifest was read.
        let what = format!("the log continues at batch {next}, expected batch {due}");
        return Err(DbError::BadLogRecord { pos: LogPos::ZERO, what });
    }
    Ok(engine)
}
