//! [`Done`]: the typed results of the replica's jobs. The log and the engine have their own.

use crate::replica::disk::region_dirs::HomeError;
use crate::replica::disk::space::Check;
use crate::replica::raft::fetch::Fetch;
use beachdb_base::{ReplicaId, SequenceNumber};
use beachdb_engine::{InstallFault, TableVersions};
use beachdb_env::{Env, IoResult, JobId, Lane};
use beachdb_raft::Entry;
use beachdb_raft_log::RaftLogError;
use beachdb_store::kv::{ReadFault, VersionedSlice};
use beachdb_store::txn::Answers;
use bytes::Bytes;
use std::io;

/// The result of a job of one of the replica's parts.
pub(crate) enum Done {
    Apply(ApplyDone),
    /// The disk was measured.
    Space(Check),
    /// Old entries for a follower.
    Fetched(Fetch, Result<Vec<Entry>, RaftLogError>),
    /// A piece of the snapshot for this replica, and its checksum.
    PieceRead(ReplicaId, io::Result<(Bytes, u32)>),
    /// A piece that a receiver has rejected was checked for damage.
    PieceChecked(io::Result<()>),
    /// A piece of a received snapshot was written.
    PieceWritten(Result<(), InstallFault>),
    NoteWritten(IoResult<()>),
}

/// The result of a job for which the apply step may wait.
pub(crate) enum ApplyDone {
    /// The next entries, which the log no longer had in memory.
    Entries(Result<Vec<Entry>, RaftLogError>),

    /// The keys of later entries.
    ReadAhead(TableVersions),
    /// What the next entry needs.
    Answers(Result<Answers, ReadFault>),
    /// The keys of a small range delete.
    RangeKeys(Result<VersionedSlice, ReadFault>),
    /// The lowest floor at which the history fits its budget.
    HistoryFloor(Result<SequenceNumber, ReadFault>),
    /// The child of a split was created.
    Child(Result<(), HomeError>),
}

impl From<ApplyDone> for Done {
    fn from(done: ApplyDone) -> Self {
        Self::Apply(done)
    }
}

/// Submits `work`. Its result returns as the given `variant`.
pub(crate) fn spawn<T, D: Into<Done>>(
    env: &Env,
    lane: Lane,
    variant: impl FnOnce(T) -> D + Send + 'static,
    work: impl FnOnce() -> T + Send + 'static,
) -> JobId {
    env.jobs.submit(lane, Box::new(move || Box::<Done>::new(variant(work()).into())))
}
