//! L2: the segmented record log. It stores the embedded engine's WAL, the Raft log, and (one file
//! at a time, through [`segment`]) the manifest. `proto-spec/wal.md` specifies the byte layout.
//!
//! ```text
//!  append ─▶ pending group ─▶ next_group() ─▶ GroupJob::run ─────────▶ group_done() ─▶ durable
//!           (memory, memcpy)  one in flight   seal (CRC), write, sync   (ids <= n)
//!                                             (helper lane, blocking)
//!
//!  0000000000000006.wal  header │ group: preamble │ group │ group │ (this part does not count)
//!                                                                 ▲
//!  0000000000000007.wal  header(continues = here) ────────────────┘ │ group │ group │ 00 00 …
//! ```
//!
//! Invariants:
//! - **Append-only.** A record is only ever overwritten with the same bytes. To drop a suffix, the
//!   owner appends a [`RecordKind::Truncate`] record.
//! - **A segment's name means its first bytes are durable.** A new segment is written and synced
//!   under another name, then renamed, then its directory is synced; only then does anything in it
//!   count as durable.
//! - **Only the newest segment has unsynced records.** A full segment is synced before the next one
//!   begins.
//! - **A checksum holds in one place only.** It is seeded with the record's position (a
//!   never-reused segment id and the offset), so what a recycled segment held before, or a copied
//!   or misplaced record, never validates.
//! - **Watermarks decide.** Each group says up to where the log was durable when it was written
//!   ([`Record::aux`] of a [`RecordKind::Group`]). A bad record below a later watermark is damage
//!   and an error; at or above the highest one it is a torn write, and the log is cut there.
//! - **A log that was cut short does not open.** Each header records its file's length, and a
//!   clean close records the log's end outside the segments.
//! - **Recovery does not trust the page cache.** Records above the highest watermark are copied
//!   into a new segment (on a full disk written again where they are) and synced before the owner
//!   sees them.
//! - `durable_to <= written <= written + in flight + pending`. A record is always pending first,
//!   then in flight, then written, and then durable.
//!
//! What it does not do: it has no thread and no clock (the owner runs the jobs), it takes no lock
//! on its directory, it does not interpret payloads, and it does not check that indexes are
//! contiguous.
//!
//! This crate is internal to BeachDB. Its API may change in any release.

mod error;
mod files;
mod format;
mod lost_end;
mod obsolete;
pub mod recovery;
pub mod segment;
mod segment_header;
mod verify;
mod writer;

#[cfg(test)]
mod continued_tests;
#[cfg(test)]
mod crash_tests;
#[cfg(test)]
mod lost_end_tests;
#[cfg(test)]
mod obsolete_tests;
#[cfg(test)]
mod tests;
#[cfg(test)]
mod verify_tests;

pub use error::WalError;
pub use format::{
    LogKind, LogPos, RECORD_HEADER_BYTES, Record, RecordFault, RecordKind, SEGMENT_HEADER_BYTES,
    VERSION, record_bytes,
};
pub use obsolete::newest_state;
pub use recovery::{Contents, Cut, RecoveryReport, open, read};
pub use segment_header::SegmentHeader;
pub use verify::LogCheck;
pub use writer::job::{GroupDone, GroupJob};
pub use writer::maintenance::{MaintenanceDone, MaintenanceJob};
pub use writer::{AppendId, DataMark, MARK_EVERY_BYTES, Writer};

use beachdb_base::limits::{DEFAULT_SEGMENT_BYTES, LOG_SHORT_SEGMENT_BYTES};
use std::path::PathBuf;

/// How a log is laid out.
#[derive(Clone, Debug)]
pub struct Options {
    /// What kind of log: decides the magic and the file extension.
    pub kind: LogKind,
    /// The directory; created if missing. The owner holds its lock.
    pub dir: PathBuf,
    /// The size of a segment. A group that does not fit starts the next one; a larger group gets a
    /// larger segment. Groups without a sync make a segment longer first.
    pub segment_bytes: u64,
    /// Whether segments are zero-filled before use, so that a sync changes no metadata (measured to
    /// be 1.7 times faster).
    pub preallocate: bool,
    /// How many released segments are recycled instead of deleted. Only segments of one to two
    /// times the usual size qualify.
    pub max_spares: usize,
    /// The owner could [release](Writer::release_below) the log below this index. Earlier segments
    /// are skipped, and an open removes them, even if they have gaps or damage.
    pub needed_from: u64,
    /// Whether a log that was cut short continues with its remaining records. An open then leaves
    /// no trace of the cut.
    pub accepts_cut: bool,
}

impl Options {
    /// The usual options for a log of `kind` in `dir`.
    #[must_use]
    pub fn new(kind: LogKind, dir: impl Into<PathBuf>) -> Self {
        Self {
            kind,
            dir: dir.into(),
            segment_bytes: DEFAULT_SEGMENT_BYTES,
            preallocate: true,
            max_spares: 2,
            needed_from: 0,
            accepts_cut: false,
        }
    }

    /// The length of a segment that is needed before a spare is ready.
    fn short_bytes(&self) -> u64 {
        self.segment_bytes.min(LOG_SHORT_SEGMENT_BYTES)
    }
}
