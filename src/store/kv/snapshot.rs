//! The two ends of a snapshot's stream.

use beachdb_base::{LogIndex, Membership};
use beachdb_engine::{EngineError, FileSnapshot, SnapshotFiles};
use beachdb_env::IoError;
use beachdb_raft::message::SnapshotMeta;
use bytes::Bytes;
use std::io;
use std::sync::Arc;

/// A pinned snapshot, to be sent. Dropping it unpins.
pub struct SnapshotSource {
    /// What it is.
    pub meta: Arc<SnapshotMeta>,
    files: FileSnapshot,
}

impl SnapshotSource {
    /// `membership` is the one in force at the last entry of `files`.
    pub fn new(files: FileSnapshot, membership: (LogIndex, Membership)) -> Self {
        let (index, term) = files.applied();
        let (bytes, body) = (files.bytes(), files.body().clone());
        Self { meta: Arc::new(SnapshotMeta { index, term, membership, bytes, body }), files }
    }

    /// The job that reads at most `len` bytes of the stream from `offset`, fewer only at its end,
    /// and their CRC32C. Jobs may run in any order, even after the source was dropped. An error
    /// names the file and the offset.
    pub fn read(
        &self,
        offset: u64,
        len: usize,
    ) -> impl FnOnce() -> io::Result<(Bytes, u32)> + Send + use<> {
        let job = self.files.read(offset, len);
        move || job.run().map_err(as_io_error)
    }

    /// The job that checks these bytes of the stream for damage, with everything that can only be
    /// checked together with them.
    pub fn check(&self, offset: u64, len: usize) -> impl FnOnce() -> io::Result<()> + Send + use<> {
        let job = self.files.read(offset, len);
        move || job.check().map_err(as_io_error)
    }
}

fn as_io_error(e: EngineError) -> io::Error {
    io::Error::new(e.io().map_or(io::ErrorKind::Other, IoError::kind), e)
}

/// Receives a snapshot's stream. The written bytes have no effect before the install.
/// Dropping the sink abandons the snapshot, and the engine then removes them.
pub struct SnapshotSink {
    /// The description of the snapshot.
    pub meta: Arc<SnapshotMeta>,
    /// Where the stream goes.
    pub files: SnapshotFiles,
}
