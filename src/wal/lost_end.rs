//! Detects a log that has lost its end, as after an interrupted copy.
//!
//! Watermarks cannot show this loss, because the later ones are lost with the records. Two other
//! facts show it:
//!
//! - **The filled length.** A segment has its full length before it gets its name, and its header
//!   records this length. No crash makes the file shorter.
//! - **The clean end.** A clean close creates an empty file whose name has the log's last position.
//!   It also covers a missing segment, and one that a full disk has left unfilled.
//!
//! The clean end needs no disk space, and a crash cannot tear it. The next open removes it before
//! the first append. Releases that know neither fact leave it behind, but each of their opens
//! begins a segment without a filled length. Neither fact is used if the newest segment is theirs.

use super::error::WalError;
use super::files::Failure;
use super::format::{
    LogKind, LogPos, RECORD_HEADER_BYTES, RecordFault, SEGMENT_HEADER_BYTES, records_its_end,
};
use super::segment::{ScanEnd, SegmentReader};
use beachdb_env::{DirEntry, Disk, IoResult, OpenMode};
use std::path::{Path, PathBuf};
use std::sync::Arc;

const RAFT_ADVICE: &str = "the log was cut short, and acknowledged writes may be missing; if this \
    directory is a copy, copy it again; on a member of a cluster, run beachd rejoin; on a single \
    node, beachd recover --force-new-cluster accepts the loss and keeps the remaining data";
const WAL_ADVICE: &str = "the log was cut short, and acknowledged writes may be missing; if this \
    directory is a copy, copy it again; otherwise Db::open_accepting_loss keeps the remaining data";

/// This sorts before every segment, so a copy in the order of names takes the clean end first.
const NAME_PREFIX: &str = "0000000000000000-";

/// The file that a clean close is about to create.
pub(super) struct CleanEnd {
    pub disk: Arc<dyn Disk>,
    pub dir: PathBuf,
    pub durable_to: LogPos,
}

impl CleanEnd {
    /// Creates the file durably. Blocks.
    pub fn record(&self) -> Result<(), Failure> {
        let path = self.dir.join(format!("{NAME_PREFIX}{:016x}.end", self.durable_to.0));

        // The log is complete without the file, so a stop must not depend on it.
        if let Err(error) = self.disk.open(&path, OpenMode::CreateNew) {
            if error.is_simulated_crash() {
                return Err(Failure::of_write(error));
            }
            log::warn!("log: cannot record the clean end error={:?}", error.to_string());
            return Ok(());
        }
        self.disk.sync_dir(&self.dir).map_err(Failure::of_sync)
    }
}

/// The clean ends in a log's directory. There are several only after a crash or a downgrade.
#[derive(Default)]
pub(super) struct CleanEnds {
    pub files: Vec<PathBuf>,
    newest: LogPos,
}

impl CleanEnds {
    pub fn read(disk: &dyn Disk, dir: &Path) -> IoResult<Self> {
        let mut ends = Self::default();
        for entry in disk.list(dir)? {
            if let Some(rest) = entry.name.strip_prefix(NAME_PREFIX)
                && let Some(digits) = rest.strip_suffix(".end")
                && digits.len() == 16
                && let Ok(position) = u64::from_str_radix(digits, 16)
            {
                ends.newest = ends.newest.max(LogPos(position));
                ends.files.push(dir.join(&entry.name));
            }
        }
        Ok(ends)
    }

    /// Checks that no record is missing after `end`, where those of the `newest` segment end.
    pub fn check(&self, newest: &SegmentReader, end: &ScanEnd) -> Result<(), WalError> {
        // An earlier release has written this segment. It may have left the file short by design,
        // and it has ignored the clean end.
        let Some(filled) = newest.filled_bytes() else { return Ok(()) };
        if beachdb_base::planted!(CutLogOpens) {
            return Ok(());
        }

        // Records have no gaps. If anything else follows the last one, a cut took only free space.
        let length = newest.file_len();
        let runs_out = length < end.end + RECORD_HEADER_BYTES as u64
            || matches!(end.fault, RecordFault::CutShort { .. });
        let is_cut = length < filled && runs_out;

        // Other damage has its own error, and nothing accepts that loss.
        if end.is_damage() && !is_cut {
            return Ok(());
        }

        let kind = newest.header().kind;
        let last = LogPos::new(newest.header().id, end.end);
        if last < self.newest {
            let expected = format!("records up to {}, where the log was closed", self.newest);
            let found = if last.segment() < self.newest.segment() {
                "no later segment".to_owned()
            } else {
                end.fault.found()
            };
            return Err(cut_short(kind, newest.path(), end.end, expected, found));
        }

        // Only the closing group follows the clean end, and it has no records.
        let is_complete = last.0 - self.newest.0 <= RECORD_HEADER_BYTES as u64;
        if is_cut && !is_complete {
            let expected = format!("a file of {filled} bytes");
            let found = format!("{length} bytes");
            return Err(cut_short(kind, newest.path(), end.end, expected, found));
        }
        Ok(())
    }
}

/// The name of the newest segment among `entries` and its error, if the file ends in its header.
pub(super) fn headless(
    kind: LogKind,
    dir: &Path,
    entries: &[DirEntry],
) -> Option<(String, WalError)> {
    let file = entries.iter().rfind(|entry| kind.parse_file_name(&entry.name).is_some())?;
    if !records_its_end(kind) || file.len >= SEGMENT_HEADER_BYTES as u64 {
        return None;
    }
    let expected = format!("a segment header of {SEGMENT_HEADER_BYTES} bytes");
    let found = format!("the end of the file after {} bytes", file.len);
    Some((file.name.clone(), cut_short(kind, &dir.join(&file.name), 0, expected, found)))
}

fn cut_short(kind: LogKind, path: &Path, offset: u64, expected: String, found: String) -> WalError {
    let advice = if kind == LogKind::Wal { WAL_ADVICE } else { RAFT_ADVICE };
    WalError::Corrupt { path: path.to_path_buf(), offset, expected, found, advice }
}
