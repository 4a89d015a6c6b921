//! [`Db`]: the engine as a library, with a write-ahead log of its own.
//!
//! ```
//! use beachdb_engine::{Db, DbOptions, WriteBatch, WriteOptions};
//!
//! # let dir = tempfile::tempdir()?;
//! # let path = dir.path().join("db");
//! let db = Db::open(&path, DbOptions::default())?;
//! db.put(b"apple", b"red")?;                       // durable when it returns
//!
//! let mut batch = WriteBatch::new();               // all or nothing
//! batch.put(b"banana", b"yellow")?;
//! batch.delete(b"apple")?;
//! let before = db.snapshot();
//! db.write(batch, WriteOptions::default())?;
//!
//! assert_eq!(db.get(b"apple")?, None);
//! assert_eq!(before.get(b"apple")?.as_deref(), Some(&b"red"[..]));
//! for entry in db.iter() {
//!     let entry = entry?;
//!     println!("{} = {}", entry.key.escape_ascii(), entry.value.escape_ascii());
//! }
//! drop(before);
//! db.close()?;
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! ```text
//!   writers ─▶ queue ─▶ one of them leads: log group ─▶ memtable ─▶ all of them return
//!                       (one write, one sync)              └▶ flush jobs ─▶ log released
//!   readers ─▶ memtables ─▶ sstables
//! ```
//!
//! # What is durable when
//! - A write with [`WriteOptions::sync`] (the default) is on the disk when it returns, together
//!   with all earlier writes of all threads.
//! - A write without `sync` is in the operating system when it returns. It survives a crash of this
//!   process. A power loss before a later synced write, [`Db::sync`], [`Db::flush`], or close may
//!   lose it as a whole batch, together with every later write.
//! - A batch is atomic for readers and across crashes, with either option.
//! - When a write fails, [`DbError::effect`] returns whether it was applied. `Unknown` means that
//!   the log write itself failed: the batch may exist after a reopen. A failed sync is never
//!   retried, and the database then accepts no writes until it is reopened.
//!
//! # How it runs
//! The writers take turns as leader of the write queue, and flushes run in the lanes of
//! [`Env::jobs`]. A timer thread processes their completions and collects garbage, with the same
//! policies as a node. A simulated [`Env`] has no timer, so there `Db` is deterministic, and needs
//! [`Db::tick`]. Two databases must not share one [`Env::jobs`].
//!
//! Compaction starts automatically and runs in its own lane. If writers are faster than flush and
//! compaction, each group of writes is delayed by a few milliseconds, more as the
//! [pressure](super::Pressure) rises. At full pressure a write waits for at most
//! [`MAX_WRITE_STALL_NS`](super::MAX_WRITE_STALL_NS) and then returns [`DbError::Busy`].
//!
//! A process that forks must open its database after the fork, because the child does not inherit
//! the threads. A child that inherits an open `Db` must not use it, but may drop it, which changes
//! nothing. The copy's memory and open files remain until the child ends.
//!
//! Some disk space is reserved for deletes, flushes, and compactions
//! ([`DbOptions::reserve_bytes`]). A database that filled the disk can therefore still be opened,
//! and it accepts puts again after enough data was deleted. When space runs short, puts first wait
//! for the running jobs, for at most five seconds in total.
//!
//! Memory is used by the active and the frozen memtables, a copy of the largest log group, and the
//! block cache ([`DbOptions::cache_bytes`]), which includes the indexes and filters of open
//! sstables. Opening replays the log since the last flush. The replay flushes full memtables and
//! waits for that. After an open, less than a quarter of a memtable remains in memory. Iterators
//! and cursors keep the memtables that they read, even after a flush (`held_memtable_bytes` of
//! [`Db::stats`]).
//!
//! ```text
//! PATH/LOCK
//! PATH/wal/<segment>.wal (+ spares, reserve)
//! PATH/engine/{CURRENT,<n>.manifest,<n>.sst,WAL-v1-<segment>}
//! ```
//!
//! `Db` has no transactions and no column families.

mod commit;
mod directory;
mod error;
mod iter;
mod log_marker;
mod read_only;
mod replay;
mod salvage;
mod sizes;
mod space;
#[cfg(test)]
mod tests;
mod upkeep;

pub use error::{DbError, Effect};
pub use iter::{DbCursor, DbIter, Snapshot};
pub(crate) use log_marker::LogMarker;
pub use read_only::{ReadOnlyDb, ReadOnlyIter};

use super::ScrubReport;
use super::{
    Applied, CompactionOptions, Engine, EngineOptions, EngineStats, Pressure, StallReason,
    WriteState,
};
use crate::transfer::checkpoint::{self, Checkpoint};
use beachdb_base::SequenceNumber;
use beachdb_base::batch::{BatchRef, RESERVED_KEY_PREFIX, WriteBatch, prefix_end};
use beachdb_base::limits::{
    DEFAULT_CACHE_BYTES, DEFAULT_MEMTABLE_BYTES, MAX_OPEN_TABLES, SEGMENTS_AT_OPEN,
};
use beachdb_env::{Env, LockGuard, Timer, os};
use beachdb_sstable::{Compression, Pages};
use beachdb_wal::{self as wal, LogKind, RecoveryReport};
use bytes::Bytes;
use commit::{Commit, Log};
use directory::Directory;
use replay::replay;
use sizes::Sizes;
use space::Space;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};
use std::time::Duration;

/// Default size of a log segment of an embedded database. It is small because spare segments are
/// most of the size of a small database.
const DEFAULT_DB_SEGMENT_BYTES: u64 = 4 << 20;

/// A memtable [is worth a flush](is_worth_a_flush) at its full size divided by this.
const EARLY_FLUSH_SHARE: usize = 4;
const ENGINE_DIR: &str = "engine";
const LOG_DIR: &str = "wal";
/// The file that marks a node's data directory (`node::identity`).
pub const NODE_FILE: &str = "IDENTITY";

/// How to open a [`Db`].
///
/// Sizes that have their default value shrink on a small disk. A memtable and an sstable then take
/// 1/32 of the disk each, a log segment 1/128, and the reserve 1/8.
#[derive(Clone, Debug)]
pub struct DbOptions {
    /// The clock, disk, and background jobs; `None` = those of the operating system, with threads
    /// for this database. No other open database may use the same [`Env::jobs`].
    pub env: Option<Env>,
    /// The memory size at which a memtable is flushed.
    pub memtable_bytes: usize,
    /// Size of a log segment, at most 1 GiB; larger values are reduced to 1 GiB. Writes without a
    /// sync make a segment up to four times longer, because the next one costs several syncs.
    pub segment_bytes: u64,
    /// Whether log segments are filled with zeros before they are used. This makes syncs faster and
    /// small databases larger.
    pub preallocate: bool,
    /// Size of an sstable's data blocks, from 64 bytes to 1 MiB; other values are changed to the
    /// nearest of these.
    pub block_bytes: usize,
    /// Bits per key of an sstable's bloom filter, at most 64; 0 = no filter.
    pub bits_per_key: u32,
    /// Compression of the data blocks of new sstables. Existing sstables are readable with any
    /// value.
    pub compression: Compression,
    /// Capacity of the block cache, which includes the indexes and filters of open sstables.
    pub cache_bytes: u64,
    /// The largest number of sstables that are open at the same time.
    pub max_open_tables: usize,
    /// Sizes of levels and sstables. Use the defaults; nothing needs to be tuned.
    pub compaction: CompactionOptions,
    /// If less disk space than this is free, only deletes are accepted, so that a full database can
    /// still be opened and compacted; 0 = no reserve. `None` = the size of a log segment, a
    /// memtable, and an sstable, of at most 4 GiB each: 132 MiB with the defaults. `None` never
    /// reserves more than half of the disk.
    pub reserve_bytes: Option<u64>,
}

impl Default for DbOptions {
    fn default() -> Self {
        Self {
            env: None,
            memtable_bytes: DEFAULT_MEMTABLE_BYTES,
            segment_bytes: DEFAULT_DB_SEGMENT_BYTES,
            preallocate: true,
            block_bytes: 4096,
            bits_per_key: 10,
            compression: Compression::None,
            cache_bytes: DEFAULT_CACHE_BYTES,
            max_open_tables: MAX_OPEN_TABLES,
            compaction: CompactionOptions::default(),
            reserve_bytes: None,
        }
    }
}

impl DbOptions {
    fn of_engine(&self, path: &Path) -> EngineOptions {
        EngineOptions {
            memtable_bytes: self.memtable_bytes,
            block_bytes: self.block_bytes,
            bits_per_key: self.bits_per_key,
            compression: self.compression,
            cache_bytes: self.cache_bytes,
            cache_pages: Pages::Large,
            max_open_tables: self.max_open_tables,
            compaction: self.compaction,
            ..EngineOptions::new(path.join(ENGINE_DIR))
        }
    }
}

/// Options of a write.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct WriteOptions {
    /// Whether the write is synced to the disk before it returns. Without a sync it survives a
    /// crash of the process, but not a power loss. It then waits for a sync only if its log segment
    /// is full.
    pub sync: bool,
}

impl Default for WriteOptions {
    fn default() -> Self {
        Self { sync: true }
    }
}

/// The statistics of a [`Db`].
#[derive(Clone, PartialEq, Debug, serde::Serialize)]
pub struct DbStats {
    /// The statistics of the engine.
    #[serde(flatten)]
    pub engine: EngineStats,
    /// Bytes of the log that are still needed.
    pub log_bytes: u64,
    /// Log segments that are still needed.
    pub log_segments: u64,
}

/// A key-value database in a directory. Every method takes `&self`, so threads can share it by
/// reference or in an `Arc`. The [module](self) documentation describes what is durable when.
///
/// A call may wait for the disk and for earlier writers. So may the drop, which closes the
/// database. Async code must make these calls where blocking is allowed (`spawn_blocking`). No lock
/// is held between two calls: snapshots, iterators, and cursors may be held across an `await`, used
/// in another thread, and dropped in any order.
pub struct Db {
    inner: Arc<Inner>,
    recovery: RecoveryReport,
    timer: Option<Timer>,
}

/// Lock order: leadership of `commit`, then `log`, then `engine`; nothing is locked while `space`
/// or `directory` is.
struct Inner {
    env: Env,
    commit: Commit,
    /// Only the leader uses it.
    log: Mutex<Log>,
    engine: RwLock<Engine>,
    /// Whether the database may have started as a checkpoint of a node, which contains internal
    /// rows.
    may_have_internal_rows: bool,
    defers_compaction: bool,
    space: Mutex<Space>,
    directory: Mutex<Directory>,
    closed: AtomicBool,
    snapshots: AtomicUsize,
    /// Held while a checkpoint is made: two checkpoints with the same name would use the same
    /// directory.
    checkpointing: Mutex<()>,
    /// Held until close.
    lock: Mutex<Option<Box<dyn LockGuard>>>,
}

/// How an open treats a log that lacks acknowledged writes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum OnLoss {
    Refuse,
    Accept,
}

impl Db {
    /// Opens the database at `path` and replays its log; creates the database if it does not exist.
    /// After a long log, or a log with many segments, `open` waits until most of the data is in
    /// sstables. If the disk hangs, it waits for at most two minutes. If a write or sync of an
    /// sstable fails during the replay, the database still opens: reads work, and writes return
    /// [`DbError::Stopped`].
    ///
    /// If the last process did not close the database, `open` spends up to three seconds on the
    /// compactions that [`Db::close`] would have run.
    ///
    /// Only the program's user can access a new database and its checkpoints.
    ///
    /// The path is resolved once. The database keeps its directory even if the process changes its
    /// working directory or a symbolic link in the path changes.
    ///
    /// # Errors
    /// [`DbError::Locked`] if the database is already open; [`DbError::NodeDirectory`] if the
    /// directory belongs to a node; otherwise the engine's and the log's errors for corruption,
    /// missing files, and newer formats. After an error nothing has changed, except for steps that
    /// the next open repeats. A log that was removed or cut short is an error too, and
    /// [`Db::open_accepting_loss`] opens such a database.
    pub fn open(path: impl AsRef<Path>, options: DbOptions) -> Result<Self, DbError> {
        Self::open_with(path.as_ref(), options, OnLoss::Refuse)
    }

    /// Like [`Db::open`], but it also opens a database whose log is missing, cut short, or damaged.
    /// **This loses acknowledged writes**, so prefer a complete copy or a checkpoint.
    ///
    /// The database keeps all batches before the first lost one. New writes reuse the sequence
    /// numbers after [`Db::last_seq`]. The old log moves to `PATH/damaged-wal-N`, which you may
    /// remove. From then on, [`Db::open`] works again. An intact database loses nothing.
    ///
    /// # Errors
    /// The other errors of [`Db::open`], and [`DbError::NoSpace`] if the remaining batches cannot
    /// be flushed. The call can be repeated after any error or crash.
    pub fn open_accepting_loss(
        path: impl AsRef<Path>,
        options: DbOptions,
    ) -> Result<Self, DbError> {
        Self::open_with(path.as_ref(), options, OnLoss::Accept)
    }

    fn open_with(path: &Path, options: DbOptions, on_loss: OnLoss) -> Result<Self, DbError> {
        // The lock is declared before `env`, so it is released only after `env` has waited for its
        // jobs. A failed replay may have started a flush.
        let lock;
        let env = options.env.clone().unwrap_or_else(|| {
            let disk = Arc::new(os::OsDisk::private_like(&path.join("LOCK")));
            beachdb_env::Env { disk, ..os::env() }
        });
        refuse_node(&env, path)?;
        env.disk.create_dir_all(path)?;
        let path = &env.disk.real_path(path);
        let lock_path = path.join("LOCK");
        lock = env.disk.lock(&lock_path).map_err(|e| {
            if e.kind() == std::io::ErrorKind::WouldBlock {
                DbError::Locked { path: lock_path.clone() }
            } else {
                e.into()
            }
        })?;

        let sizes = Sizes::fit(&options, &*env.disk, path);
        let mut engine_options = options.of_engine(path);
        engine_options.memtable_bytes = sizes.memtable as usize;
        engine_options.compaction.table_bytes = sizes.table;
        let mut engine = Engine::open(&env, engine_options)?;
        let directory = Directory::hold(&*env.disk, path.join(ENGINE_DIR))?;

        if on_loss == OnLoss::Accept {
            salvage::run(&env, path, &options, &mut engine)?;
        }

        // The check comes first, because the replay begins a segment that would satisfy it.
        let mut marker = LogMarker::read(&*env.disk, &path.join(ENGINE_DIR))?;
        marker.check(&*env.disk)?;
        let log_options = wal::Options {
            segment_bytes: sizes.segment,
            preallocate: options.preallocate,
            ..wal::Options::new(LogKind::Wal, path.join(LOG_DIR))
        };
        let (writer, recovery, failure) = replay(&env, log_options, &mut engine)?;

        // A checkpoint is complete without a log, so it gets its marker with the first write.
        let is_checkpoint = engine.is_flushed() && checkpoint::read(&*env.disk, path).is_ok();
        if !is_checkpoint {
            marker.advance(&*env.disk, recovery.new_segment);
        }
        // A database whose flush has failed accepts no writes, but must still open for reads.
        if failure.is_none() {
            env.disk.sync_dir(&path.join(ENGINE_DIR))?;
        }

        log::debug!("db: opened dir={path:?} log={:?}", recovery.to_string());
        if is_worth_a_flush(&engine) || writer.segments() > SEGMENTS_AT_OPEN {
            engine.freeze();
        }

        // A checkpoint can be restored only with its own sstables, so mere reads must keep them.
        let defers_compaction = options.compaction.automatic && is_checkpoint;
        if defers_compaction {
            engine.cx.options.compaction.automatic = false;
        }

        let next_index = engine.applied().0.next();
        let may_have_internal_rows = engine.may_have_internal_rows();
        let mut db = Self {
            inner: Arc::new(Inner {
                env,
                commit: Commit::new(failure.as_ref().map(ToString::to_string)),
                log: Mutex::new(Log::new(writer, marker, next_index)),
                engine: RwLock::new(engine),
                may_have_internal_rows,
                defers_compaction,
                space: Mutex::new(Space::new(path.to_path_buf(), sizes.reserve)),
                directory: Mutex::new(directory),
                closed: AtomicBool::new(false),
                snapshots: AtomicUsize::new(0),
                checkpointing: Mutex::new(()),
                lock: Mutex::new(Some(lock)),
            }),
            recovery,
            timer: None,
        };

        db.inner.lead().release_log();
        let mut flushed = db.inner.wait_for_flushes();
        if db.recovery.was_left_open() {
            flushed = flushed.and_then(|()| upkeep::catch_up(&db.inner, &db.inner.lead()));
        }
        if let Err(e) = failure.map_or(flushed, |e| Err(e.into())) {
            log::error!("db: the database is read-only dir={path:?} error={:?}", e.to_string());
        }
        db.timer = upkeep::start_timer(&db.inner);
        Ok(db)
    }

    /// Opens the database at `path` for reading, even while this process or another one has it open
    /// and writes to it. It takes no lock and changes nothing. All data that the writer has not
    /// flushed is read into memory. See [`ReadOnlyDb`].
    ///
    /// # Errors
    /// The errors of [`Db::open`] about the contents of the files. The database must exist.
    pub fn open_read_only(
        path: impl AsRef<Path>,
        options: DbOptions,
    ) -> Result<ReadOnlyDb, DbError> {
        ReadOnlyDb::open(path.as_ref(), options)
    }

    /// What the open found in the log.
    #[must_use]
    pub const fn recovery(&self) -> &RecoveryReport {
        &self.recovery
    }

    /// Sets `key` to `value`, durably. Returns the sequence number of the write.
    pub fn put(&self, key: &[u8], value: &[u8]) -> Result<SequenceNumber, DbError> {
        let mut batch = WriteBatch::new();
        batch.put(key, value)?;
        Ok(self.write(batch, WriteOptions::default())?.last_seq)
    }

    /// Deletes `key`, durably. Returns the sequence number of the write.
    pub fn delete(&self, key: &[u8]) -> Result<SequenceNumber, DbError> {
        let mut batch = WriteBatch::new();
        batch.delete(key)?;
        Ok(self.write(batch, WriteOptions::default())?.last_seq)
    }

    /// Deletes every key from `start` up to but excluding `end`, durably, as one operation; an
    /// empty `end` means after the last key. The cost does not depend on the number of keys.
    /// Returns the sequence number of the write.
    ///
    /// # Errors
    /// [`EngineError::TooManyRangeDeletes`](super::EngineError::TooManyRangeDeletes) when
    /// [`MAX_RANGE_DELETES`](beachdb_base::limits::MAX_RANGE_DELETES) wait for compaction; nothing
    /// was deleted, and it may be tried again.
    pub fn delete_range(&self, start: &[u8], end: &[u8]) -> Result<SequenceNumber, DbError> {
        let mut batch = WriteBatch::new();
        batch.delete_range(start, end)?;
        Ok(self.write(batch, WriteOptions::default())?.last_seq)
    }

    /// Applies a batch atomically. The batch is durable when this returns, unless
    /// [`WriteOptions::sync`] is off. Concurrent writers share one log write and one sync. Returns
    /// the sequence numbers of the batch's operations.
    ///
    /// With [conditions](WriteBatch::require) the write is a compare-and-set. The conditions are
    /// checked in the order of all writes. If one does not hold, nothing is applied.
    ///
    /// ```
    /// # use beachdb_engine::{Db, DbError, DbOptions, Expect, WriteBatch, WriteOptions};
    /// # let dir = tempfile::tempdir()?;
    /// # let db = Db::open(dir.path().join("db"), DbOptions::default())?;
    /// let seq = db.put(b"stock", b"7")?;
    /// let mut sell = WriteBatch::new();
    /// sell.require(b"stock", Expect::Seq(seq))?;
    /// sell.put(b"stock", b"6")?;
    /// db.write(sell.clone(), WriteOptions::default())?;
    /// let again = db.write(sell, WriteOptions::default());
    /// assert!(matches!(again, Err(DbError::ConditionFailed(failed)) if failed.condition == 0));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// [`DbError::ConditionFailed`] contains the failed condition and the present sequence number
    /// of its key. If the key of a condition cannot be read, only this batch fails, and nothing is
    /// applied.
    pub fn write(&self, batch: WriteBatch, options: WriteOptions) -> Result<Applied, DbError> {
        let bytes = batch.into_bytes();
        let parsed = BatchRef::parse(&bytes)?;
        parsed.check_user()?;
        self.inner.write(bytes, options.sync)
    }

    /// The present value of `key`. A value from an sstable may keep up to four times its size in
    /// memory, because it shares the buffer that it was read into.
    pub fn get(&self, key: &[u8]) -> Result<Option<Bytes>, DbError> {
        Ok(self.inner.get(key, None)?.map(|(_, value)| value))
    }

    /// The present value of `key` and the sequence number that wrote it.
    pub fn get_with_seq(&self, key: &[u8]) -> Result<Option<(SequenceNumber, Bytes)>, DbError> {
        self.inner.get(key, None)
    }

    /// The value of `key` at `seq` and the sequence number that wrote it. An old `seq` that no
    /// [`Snapshot`] pins returns `SnapshotTooOld` after a flush has dropped a version.
    pub fn get_at(
        &self,
        key: &[u8],
        seq: SequenceNumber,
    ) -> Result<Option<(SequenceNumber, Bytes)>, DbError> {
        self.inner.get(key, Some(seq))
    }

    /// Pins the present state for reading. A snapshot costs memory and disk space while it is held.
    /// At most [`MAX_SNAPSHOTS`](beachdb_base::limits::MAX_SNAPSHOTS) can be open, including those
    /// of iterators and cursors. Reads from a further one return [`DbError::TooManySnapshots`].
    #[must_use]
    pub fn snapshot(&self) -> Snapshot {
        Snapshot::new(&self.inner)
    }

    /// An iterator over all entries of the present state, by ascending key; [`DbIter::seek`] moves
    /// it.
    #[must_use]
    pub fn iter(&self) -> DbIter {
        self.snapshot().into_scan(b"", None)
    }

    /// An iterator over the entries of the present state from `start` up to but excluding `end`
    /// (`None` = to the last key), by ascending key.
    #[must_use]
    pub fn scan(&self, start: &[u8], end: Option<&[u8]>) -> DbIter {
        self.snapshot().into_scan(start, end)
    }

    /// An iterator over the entries of the present state whose keys begin with `prefix`, by
    /// ascending key.
    #[must_use]
    pub fn scan_prefix(&self, prefix: &[u8]) -> DbIter {
        self.scan(prefix, prefix_end(prefix).as_deref())
    }

    /// A cursor over the entries of the present state from `start` up to but excluding `end`
    /// (`None` = to the last key). It has no position until it is moved to an entry, for example
    /// with [`DbCursor::seek`].
    #[must_use]
    pub fn cursor(&self, start: &[u8], end: Option<&[u8]>) -> DbCursor {
        self.snapshot().into_cursor(start, end)
    }

    /// Makes all earlier writes durable, including those without [`WriteOptions::sync`]. This costs
    /// at most one sync of the log, and is much cheaper than [`Db::flush`].
    ///
    /// # Errors
    /// After an error, a power loss may still lose the writes that had no sync. After
    /// [`DbError::NoSpace`] you can repeat the call, but [`DbError::Stopped`] needs a reopen.
    pub fn sync(&self) -> Result<(), DbError> {
        self.inner.sync()
    }

    /// Writes all data in memory to sstables, and waits until they are durable. This includes
    /// writes without a sync. The log that held the data is then released.
    pub fn flush(&self) -> Result<(), DbError> {
        self.inner.flush()
    }

    /// Flushes all data, and compacts `start..end` (`None`: from the first key, to the last one)
    /// down to the bottom level, without the versions that no reader needs. Waits until that is
    /// done. Other threads can read and write in the meantime. This call is never necessary,
    /// because compaction does the same automatically over time.
    pub fn compact(&self, start: Option<&[u8]>, end: Option<&[u8]>) -> Result<(), DbError> {
        self.inner.flush()?;
        self.inner.engine_mut().compact(start.unwrap_or_default(), end);
        self.inner.wait_for_compaction()
    }

    /// Creates a checkpoint: a copy of all earlier writes, at one sequence number, in the new
    /// directory `dir`. It flushes first. Sstables are hard links if possible, and then use no
    /// extra space until they are replaced. The checkpoint is durable when this returns, and can be
    /// opened like any database. Other threads can read and write in the meantime. See
    /// [`checkpoint`].
    ///
    /// # Errors
    /// [`DbError::Checkpoint`] if `dir` exists or the file system returns an error; otherwise the
    /// errors of [`Db::flush`]. After an error `dir` does not exist, unless only the last sync, of
    /// the directory's name, failed.
    pub fn checkpoint(&self, dir: impl AsRef<Path>) -> Result<Checkpoint, DbError> {
        let _one = self.inner.checkpointing.lock().unwrap_or_else(PoisonError::into_inner);
        self.inner.flush()?;
        let work = self.inner.engine().checkpoint(dir.as_ref().to_path_buf(), None);
        Ok(work.run()?)
    }

    /// Reads every block of every sstable, the manifest, and the log, and reports all damage by
    /// file and offset. `rate` limits the bytes per second. It reads from the disk, not from the
    /// cache, on the calling thread. Other threads can read and write in the meantime.
    #[must_use]
    pub fn verify(&self, rate: Option<u64>) -> ScrubReport {
        let mut scrub = {
            let engine = self.inner.engine();
            engine.scrub(Some((LogKind::Wal, engine.cx.options.dir.with_file_name(LOG_DIR))))
        };
        while let Some(rest_ns) = scrub.step_at(rate) {
            os::pause(Duration::from_nanos(rest_ns));
        }
        scrub.report().clone()
    }

    /// The sequence number of the last write.
    #[must_use]
    pub fn last_seq(&self) -> SequenceNumber {
        self.inner.engine().last_seq()
    }

    /// The oldest sequence number that can be read.
    #[must_use]
    pub fn oldest_readable_seq(&self) -> SequenceNumber {
        self.inner.engine().oldest_readable_seq()
    }

    /// Why writes are refused, if they are. If the disk is full or nearly full
    /// ([`DbOptions::reserve_bytes`]), deletes may still work, and other writes are accepted again
    /// when there is space. If a write or sync has failed, no write is accepted until the database
    /// is reopened ([`DbError::Stopped`]). No write is accepted either while the directory is
    /// removed, renamed, or replaced, which the database notices within a second.
    #[must_use]
    pub fn read_only_reason(&self) -> Option<String> {
        self.inner.read_only_reason()
    }

    /// Processes completed background work, collects garbage, and retries what a full disk stopped.
    /// A timer does this automatically, unless [`Env::jobs`] is simulated or the program's own.
    pub fn tick(&self) -> Result<(), DbError> {
        self.inner.lead().pump()
    }

    /// The present statistics.
    #[must_use]
    pub fn stats(&self) -> DbStats {
        let lead = self.inner.lead();
        let log = &lead.log().writer;
        let engine = self.inner.engine().stats();
        DbStats { engine, log_bytes: log.live_bytes(), log_segments: log.segments() as u64 }
    }

    /// Closes the database: syncs the log, so that all writes are durable, and releases the lock.
    /// Open snapshots and iterators then return [`DbError::Closed`]. Dropping the database does the
    /// same, but only logs an error.
    ///
    /// The close runs the compactions that are due, so that a program that runs briefly does not
    /// accumulate garbage. It cancels them after three seconds. Only the first compaction since the
    /// open gets up to a minute. The log is synced before, so the process may be killed meanwhile.
    /// The close flushes only if that frees much space, so the next open replays the log.
    pub fn close(mut self) -> Result<(), DbError> {
        self.inner.close(self.timer.take())
    }
}

impl Drop for Db {
    fn drop(&mut self) {
        if let Err(e) = self.inner.close(self.timer.take()) {
            log::warn!("db: closing on drop failed error={:?}", e.to_string());
        }
    }
}

impl std::fmt::Debug for Db {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Db").field("engine", &*self.inner.engine()).finish_non_exhaustive()
    }
}

/// A node has its latest writes in the Raft log, and it would not start again if an embedded
/// database had written to its engine.
fn refuse_node(env: &Env, path: &Path) -> Result<(), DbError> {
    match env.disk.exists(&path.join(NODE_FILE))? {
        true => Err(DbError::NodeDirectory { path: path.to_path_buf() }),
        false => Ok(()),
    }
}

/// Whether the memtable is flushed although it is not full, by an open or by an idle database. This
/// frees the memory and the log, and the next open has less to replay.
fn is_worth_a_flush(engine: &Engine) -> bool {
    let memtables = &engine.cx.memtables;
    memtables.active().memory_bytes() >= memtables.max_bytes / EARLY_FLUSH_SHARE
}

impl Inner {
    fn engine(&self) -> RwLockReadGuard<'_, Engine> {
        self.engine.read().expect("a thread panicked while it changed the database")
    }

    fn engine_mut(&self) -> RwLockWriteGuard<'_, Engine> {
        self.engine.write().expect("a thread panicked while it changed the database")
    }

    fn check_open(&self) -> Result<(), DbError> {
        if self.closed.load(Ordering::Acquire) { Err(DbError::Closed) } else { Ok(()) }
    }

    fn get(
        &self,
        key: &[u8],
        seq: Option<SequenceNumber>,
    ) -> Result<Option<(SequenceNumber, Bytes)>, DbError> {
        self.check_open()?;
        self.pump_if_due();
        // A checkpoint of a node contains internal rows.
        if key.starts_with(RESERVED_KEY_PREFIX) {
            return Ok(None);
        }
        // The disk is read without the engine's lock.
        let found = self.engine().get(key, seq)?;
        Ok(found.run()?)
    }

    fn read_only_reason(&self) -> Option<String> {
        let lost = self.directory().refusal();
        self.commit.refusal().or(lost).or_else(|| self.space_shortage())
    }

    /// Why only deletes are accepted, if a flush or the reserve lacks space.
    fn space_shortage(&self) -> Option<String> {
        let engine = self.engine().read_only_reason().map(str::to_owned);
        engine.or_else(|| self.space().low())
    }

    fn directory(&self) -> MutexGuard<'_, Directory> {
        self.directory.lock().expect("nobody panics while checking the directory")
    }

    fn space(&self) -> MutexGuard<'_, Space> {
        self.space.lock().expect("nobody panics while looking at the free space")
    }

    /// Whether a write has to wait or be refused, and the pressure on writers.
    fn pressure(&self) -> (bool, Pressure) {
        let engine = self.engine();
        let pressure = engine.pressure();
        (engine.is_stalled_at(pressure) || engine.read_only_reason().is_some(), pressure)
    }

    fn is_stalled(&self) -> bool {
        self.engine().write_state() == WriteState::Stalled
    }

    /// Why a writer [is blocked](Self::pressure).
    fn stall_reason(&self) -> StallReason {
        let engine = self.engine();
        match engine.write_state() {
            WriteState::Ok => StallReason::Space,
            WriteState::Stalled if engine.cx.memtables.are_full() => StallReason::Memtables,
            WriteState::Stalled => engine.pressure().reason(),
        }
    }
}
