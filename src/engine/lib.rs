//! An embedded key-value database: sorted keys in a directory, with atomic and durable writes.
//! Start with [`Db`].
//!
//! ```
//! use beachdb_engine::{Db, DbOptions, WriteBatch, WriteOptions};
//!
//! # let dir = tempfile::tempdir()?;
//! # let path = dir.path().join("db");
//! let db = Db::open(path, DbOptions::default())?;
//! db.put(b"beach", b"sand")?; // durable when it returns
//! assert_eq!(db.get(b"beach")?.as_deref(), Some(&b"sand"[..]));
//!
//! let mut batch = WriteBatch::new(); // all or nothing
//! batch.put(b"tide/1", b"low")?;
//! batch.put(b"tide/2", b"high")?;
//! db.write(batch, WriteOptions { sync: false })?;
//! db.sync()?; // now it is durable, too
//!
//! let newest = db.scan_prefix(b"tide/").next_back().expect("there are two")?;
//! assert_eq!(newest.value, "high");
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! [`Db`] works with `default-features = false`. This crate then needs no C compiler, and
//! [`base`] omits the parts that the embedded database does not use.
//!
//! # Inside
//! This crate is L3 of BeachDB, the LSM engine. Batches go into a memtable; full memtables become
//! sstables; reads merge both.
//!
//! ```text
//!  apply ─▶ active memtable ─freeze─▶ frozen memtables ─flush─▶ level 0 ─compaction─▶ levels 1-6
//!                  │                         │                     │                      │
//!  get, scan ◀─────┴────── newest first ─────┴─────────────────────┴──────────────────────┘
//! ```
//!
//! | file | what |
//! |---|---|
//! | `engine` | [`Engine`]: the public methods, and the order in which its parts work |
//! | `context` | the parts that reads, flushes, compactions, and installs share |
//! | `jobs` | submits jobs, and records their first final failure |
//! | [`memtable`] | every version since the last flush, sorted, in memory |
//! | `read` | gets, scans, and the changes of a range |
//! | `flush` | how a frozen memtable becomes an installed sstable |
//! | [`compaction`] | merging sstables into deeper levels, and the pressure on writers |
//! | [`manifest`] | the durable set of sstables, its edits, and opening a directory |
//! | `transfer` | snapshots for other replicas, checkpoints, and imports |
//! | `space` | the history, estimates of garbage, and the removal of files |
//! | `range_delete` | range deletes: what they hide, and when they are forgotten |
//! | `scrub` | verifies every block while the database is in use |
//! | `options` | the directory, the sizes, and the sstable format |
//! | [`db`] | [`Db`]: the engine as a library, with its own log |
//!
//! [`Engine`] is single-threaded and deterministic. Its writes, gets, and scans never block. Jobs
//! do their disk work, and the owner passes the completions to [`Engine::job_done`]. It has no log:
//! the owner replays one from [`Engine::flushed_applied`] on, and releases it up to
//! [`Engine::releasable`]. The daemon replays the Raft log; [`Db`] has its own log.
//!
//! Invariants:
//! - `flushed_applied <= applied`, and `oldest_readable_seq <= last_seq`; none of them ever
//!   decreases.
//! - Sequence numbers are assigned at apply, one per operation or transaction, in log order, and
//!   depend on nothing else.
//! - Only rows under the reserved prefix can have several versions with one sequence number
//!   ([`Engine::number_keys_only`]). Each of them is in a different memtable or sstable.
//! - All data in sstables is older than all data in frozen memtables, which is older than all data
//!   in the active memtable. Sstables are ordered as `manifest::version` describes. So the first
//!   version found is the newest.
//! - A read at a sequence number returns exactly the versions at or before it, or `SnapshotTooOld`.
//! - `apply` never refuses an entry; [`Engine::write_state`] tells the owner when to stop accepting
//!   writes.

#[doc(hidden)]
pub mod compaction;
mod context;
pub mod db;
mod engine;
mod error;
mod flush;
mod jobs;
#[doc(hidden)]
pub mod manifest;
#[doc(hidden)]
pub mod memtable;
mod options;
mod range_delete;
mod read;
mod scrub;
mod space;
mod stats;
#[cfg(test)]
mod tests;
mod transfer;

/// Ids, batches, and conditions, which calls of this crate take.
pub use beachdb_base as base;
pub use beachdb_base::SequenceNumber;
pub use beachdb_base::batch::{BatchError, WriteBatch};
pub use beachdb_base::conditions::{Expect, FailedCondition};
pub use beachdb_sstable::Compression;
pub use bytes::Bytes;
pub use compaction::{CompactionOptions, RunningCompaction};
pub use db::{
    Db, DbCursor, DbError, DbIter, DbOptions, DbStats, Effect, ReadOnlyDb, ReadOnlyIter, Snapshot,
    WriteOptions,
};
pub use error::EngineError;
pub use read::lookups::LookupStats;
pub use read::scan::ScanEntry;
pub use scrub::ScrubReport;
pub use stats::{EngineStats, LevelStats, StallStats, Work};

// These serve the node, as the hidden modules do. They may change in any release.
#[doc(hidden)]
pub use {
    compaction::{MAX_WRITE_STALL_NS, Pressure, StallReason},
    engine::Engine,
    options::EngineOptions,
    read::ahead::{AheadKey, ReadAhead, TableVersions},
    read::changes::{ChangesJob, ChangesRead},
    read::estimate::ReadExtent,
    read::scan::{Count, CountJob, CountSlice, Scan, ScanJob, ScanOptions, ScanSlice},
    read::{Get, GetJob, GetVersioned, VersionedValue},
    scrub::Scrub,
    space::superseded::HistorySample,
    stats::FrozenSize,
    transfer::bulk::BulkLoad,
    transfer::live::LiveKeys,
    transfer::snapshot::{FileSnapshot, InstallFault, SnapshotFiles},
    transfer::{checkpoint, snapshot},
};

use beachdb_base::{LogIndex, Term};
use beachdb_env::Completion;

/// How long a flush waits for a retry after the disk was full.
const RETRY_NS: u64 = 1_000_000_000;

/// The sequence numbers that were assigned to a batch. An empty batch has `last_seq` =
/// `first_seq` - 1.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Applied {
    /// The sequence number of the first operation.
    pub first_seq: SequenceNumber,
    /// The sequence number of the last operation.
    pub last_seq: SequenceNumber,
}

/// Whether the engine can accept more writes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum WriteState {
    /// Yes.
    Ok,
    /// No: [`MAX_FROZEN_MEMTABLES`] memtables wait for their flush and the active one is full, or
    /// compaction is far behind ([`Engine::pressure`]). Apply would still work, but memory use or
    /// the cost of reads would grow.
    ///
    /// [`MAX_FROZEN_MEMTABLES`]: beachdb_base::limits::MAX_FROZEN_MEMTABLES
    Stalled,
}

/// The result of a completed job.
pub enum JobOutcome {
    /// The job does not belong to the engine. The completion is returned unchanged.
    NotMine(Completion),
    /// The owner has nothing to do.
    Nothing,
    /// A flush is durable: the log up to this entry is no longer needed.
    Flushed {
        /// Its index.
        index: LogIndex,
        /// Its term.
        term: Term,
        /// The new sstable and its bytes; `None` when there was nothing but no-ops to flush.
        table: Option<(u64, u64)>,
    },
    /// A snapshot was installed durably and replaced all data of the engine.
    SnapshotInstalled {
        /// The last entry in it.
        index: LogIndex,
        /// Its term.
        term: Term,
        /// The rows under the reserved prefix, by ascending key.
        rows: InternalRows,
    },
    /// A snapshot was not installed; the engine did not change.
    SnapshotFailed {
        /// The reason, as text.
        reason: String,
    },
}

/// Rows under [`RESERVED_KEY_PREFIX`](beachdb_base::batch::RESERVED_KEY_PREFIX): keys, prefix
/// included, and values.
pub(crate) type InternalRows = Vec<(Vec<u8>, Bytes)>;
