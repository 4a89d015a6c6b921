//! [`GroupJob`] writes one group of records to the log and makes it durable.
//!
//! A write only copies bytes into the kernel's page cache. They survive a crash of the process
//! there, but not a power loss. A *sync* ([`File::sync_data`], which is `fdatasync`) waits until
//! the disk has stored them. Start reading at [`write_group`]: it writes the group and then calls
//! [`sync_segment`], **the sync that makes a write survive a power loss**.
//!
//! The rest of the file handles two rarer cases:
//! - The current segment file is full. A [`Rotation`] starts the next one.
//! - The disk is full. Some groups may then use the space of the [`Reserve`] file.
//!
//! A job blocks, and can run on another thread than the [`Writer`](crate::Writer). The writer
//! learns the outcome only in [`Writer::group_done`](crate::Writer::group_done).

use super::Group;
use crate::Options;
use crate::files::{Failure, discard, fill_with_zeros, free_reserve, publish, temporary_path};
use crate::format::{self, LogPos, SEGMENT_HEADER_BYTES};
use crate::lost_end::CleanEnd;
use crate::segment_header::SegmentHeader;
use beachdb_env::{Disk, File, IoError, OpenMode};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

/// Blocking work that writes a group and syncs it. It starts a new segment if the group does not
/// fit in the current one.
pub struct GroupJob {
    pub(super) group: Option<Box<Group>>,
    pub(super) work: Work,
    pub(super) sync: bool,
    /// A sync of the newest segment that is under way in the background.
    pub(super) ahead: Option<Arc<SyncAhead>>,
}

pub(super) enum Work {
    /// Sync what earlier groups have written.
    SyncOnly { file: Arc<dyn File> },
    /// Write the group to the present segment. On a full disk it may use the reserve.
    Append { file: Arc<dyn File>, at: LogPos, reserve: Option<Box<Reserve>> },
    /// Sync the present segment, and begin the next one with the group.
    Rotate(Box<Rotation>),
    /// Record the clean end, and write the closing group, if the job has one.
    Close { file: Arc<dyn File>, at: LogPos, clean_end: Option<Box<CleanEnd>> },
}

/// Permission to remove the reserve, a file that sets space aside for a full disk.
pub(super) struct Reserve {
    pub disk: Arc<dyn Disk>,
    pub dir: PathBuf,
    /// The part of the present segment that is filled with zeros from this space.
    pub zeros: Range<u64>,
}

/// A finished [`GroupJob`], for [`Writer::group_done`](crate::Writer::group_done).
#[derive(Debug)]
pub struct GroupDone {
    pub(super) group: Option<Box<Group>>,
    pub(super) outcome: Result<Written, Failure>,
    pub(super) sync: bool,
    /// The reserve was removed to free its space.
    pub(super) reserve_used: bool,
}

/// The result of a successful job. `to` is the new end of the log.
#[derive(Debug)]
pub(super) enum Written {
    SyncOnly,
    Appended { to: LogPos, file_bytes: u64 },
    Rotated { file: Arc<dyn File>, path: PathBuf, group_at: LogPos, to: LogPos, file_bytes: u64 },
}

impl GroupJob {
    /// Bytes that it writes, without the preamble of a new segment.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.group.as_ref().map_or(0, |group| group.bytes.len())
    }

    /// Runs the job. Blocks until the write and the sync have finished.
    #[must_use]
    pub fn run(self) -> GroupDone {
        let Self { mut group, work, sync, ahead } = self;
        let ahead = ahead.as_deref();
        let bytes: &mut [u8] = match &mut group {
            Some(group) => &mut group.bytes,
            None => &mut [],
        };

        let mut reserve_used = false;
        let outcome = match work {
            Work::SyncOnly { file } => sync_segment(&*file, ahead).map(|()| Written::SyncOnly),
            Work::Append { file, at, reserve } => {
                match (write_group(&*file, at, bytes, sync, ahead), reserve) {
                    (Ok(to), _) => Ok(Written::Appended { to, file_bytes: to.offset() }),
                    // The disk is full, but this group may use the reserve.
                    (Err(failure), Some(reserve)) if failure.retryable => {
                        reserve_used = true;
                        reserve.free_and_retry(&*file, at, bytes, sync, ahead)
                    }
                    (Err(failure), _) => Err(failure),
                }
            }
            Work::Rotate(rotation) => rotation.run(bytes, ahead, &mut reserve_used),
            Work::Close { file, at, clean_end } => close(&*file, at, bytes, clean_end, ahead),
        };

        GroupDone { group, outcome, sync, reserve_used }
    }
}

/// Writes a group at `at`, and makes it durable if `sync` is set. Returns the position after it.
fn write_group(
    file: &dyn File,
    at: LogPos,
    bytes: &mut [u8],
    sync: bool,
    ahead: Option<&SyncAhead>,
) -> Result<LogPos, Failure> {
    debug_assert!(bytes.len() >= format::RECORD_HEADER_BYTES, "a group starts with its header");

    // 1. Fill in the checksums, with which recovery detects a partly written record.
    format::seal(bytes, at);

    // 2. Write the group to the page cache. A power loss can still drop any part of it.
    file.write_at(at.offset(), bytes).map_err(Failure::of_write)?;

    // 3. Sync. Once this returns, the group survives a power loss.
    if sync && !beachdb_base::planted!(LogNotSynced) {
        sync_segment(file, ahead)?;
    }
    Ok(at.plus(bytes.len()))
}

/// Closes a log that is durable up to `at`. `group` is empty if the log needs no closing group.
fn close(
    file: &dyn File,
    at: LogPos,
    group: &mut [u8],
    clean_end: Option<Box<CleanEnd>>,
    ahead: Option<&SyncAhead>,
) -> Result<Written, Failure> {
    // The clean end is first, because a full disk may refuse the group.
    if let Some(clean_end) = clean_end {
        clean_end.record()?;
    }
    if group.is_empty() {
        return Ok(Written::SyncOnly);
    }
    let to = write_group(file, at, group, true, ahead)?;
    Ok(Written::Appended { to, file_bytes: to.offset() })
}

/// Makes all earlier writes to the newest segment durable, with `fdatasync`.
fn sync_segment(file: &dyn File, ahead: Option<&SyncAhead>) -> Result<(), Failure> {
    match ahead {
        None => file.sync_data().map_err(Failure::of_sync)?,
        // The same call, serialized with a background sync so that its failure is not missed.
        Some(ahead) => ahead.sync(file)?,
    }

    // Another process may have removed the file. The sync then succeeds, but recovery would not
    // find the records.
    if file.is_removed().map_err(Failure::of_sync)? {
        let source = std::io::Error::new(std::io::ErrorKind::NotFound, "the file was removed");
        return Err(Failure::of_sync(IoError::new("fdatasync", file.path(), None, source)));
    }
    Ok(())
}

impl Reserve {
    /// Moves the reserve's space into the segment `file`, and writes the group again.
    fn free_and_retry(
        &self,
        file: &dyn File,
        at: LogPos,
        bytes: &mut [u8],
        sync: bool,
        ahead: Option<&SyncAhead>,
    ) -> Result<Written, Failure> {
        free_reserve(&*self.disk, &self.dir)?;
        fill_with_zeros(file, self.zeros.start, self.zeros.end).map_err(Failure::of_write)?;

        let to = write_group(file, at, bytes, sync, ahead)?;
        Ok(Written::Appended { to, file_bytes: self.zeros.end })
    }
}

/// Starts a new segment with the preamble and one group in it.
pub(super) struct Rotation {
    pub disk: Arc<dyn Disk>,
    pub options: Options,
    pub header: SegmentHeader,
    /// A group that repeats the log's state records, so that older segments can be removed.
    pub preamble: Vec<u8>,
    /// A preallocated file to use instead of a new one.
    pub spare: Option<PathBuf>,
    /// The old segment, if it has unsynced records.
    pub sync_first: Option<Arc<dyn File>>,
    pub use_reserve: bool,
}

impl Rotation {
    fn run(
        mut self,
        group: &mut [u8],
        ahead: Option<&SyncAhead>,
        reserve_used: &mut bool,
    ) -> Result<Written, Failure> {
        // Sync the old segment first. Recovery accepts a torn write only in the newest segment.
        if let Some(old) = self.sync_first.take() {
            sync_segment(&*old, ahead)?;
        }

        // On a full disk, retry once with the reserve's space. The failed attempt has removed the
        // spare.
        match self.create_segment(group) {
            Err(failure) if failure.retryable && self.use_reserve => {
                *reserve_used = true;
                free_reserve(&*self.disk, &self.options.dir)?;
                self.spare = None;
                self.create_segment(group)
            }
            result => result,
        }
    }

    fn create_segment(&mut self, group: &mut [u8]) -> Result<Written, Failure> {
        debug_assert!(self.sync_first.is_none(), "the old segment is synced first");

        // Lay out the header, the preamble, and the group. All three are synced before the file
        // becomes a segment, so the header can already declare them durable.
        let id = self.header.id;
        let start = LogPos::new(id, SEGMENT_HEADER_BYTES as u64);
        let group_at = start.plus(self.preamble.len());
        self.header.born_durable_to = group_at.plus(group.len()).offset();
        format::seal(&mut self.preamble, start);
        format::seal(group, group_at);

        // Build the segment under a name that recovery ignores. On a full disk, remove that file
        // to free its space.
        let temporary = match &self.spare {
            Some(spare) => spare.clone(),
            None => temporary_path(&self.options, id),
        };
        match self.write_and_publish(&temporary, group, group_at) {
            Err(failure) if failure.retryable => {
                discard(&*self.disk, &temporary);
                Err(failure)
            }
            result => result,
        }
    }

    /// Writes and syncs the file before it renames it, so a crash never leaves a partial segment.
    fn write_and_publish(
        &self,
        temporary: &Path,
        group: &[u8],
        group_at: LogPos,
    ) -> Result<Written, Failure> {
        let mode = if self.spare.is_some() { OpenMode::ReadWrite } else { OpenMode::CreateNew };
        let file = self.disk.open(temporary, mode).map_err(Failure::of_write)?;
        file.write_at(SEGMENT_HEADER_BYTES as u64, &self.preamble).map_err(Failure::of_write)?;
        file.write_at(group_at.offset(), group).map_err(Failure::of_write)?;
        let to = group_at.plus(group.len());

        // Allocate space for later groups now, so that their syncs need not update file metadata. A
        // spare already has its space.
        let mut file_bytes = to.offset();
        if self.spare.is_some() {
            file_bytes = file.len().map_err(Failure::of_write)?;
        } else if self.options.preallocate {
            file_bytes = file_bytes.max(self.options.short_bytes());
            fill_with_zeros(&*file, to.offset(), file_bytes).map_err(Failure::of_write)?;
        }

        // The header is last, because it records the file's length.
        file.write_at(0, &self.header.encode_filled(file_bytes)).map_err(Failure::of_write)?;
        file.sync_data().map_err(Failure::of_sync)?;
        let path = publish(&*self.disk, &self.options, temporary, self.header.id)?;
        Ok(Written::Rotated { file, path, group_at, to, file_bytes })
    }
}

/// Serializes the background sync of a segment with the log's own syncs. After a failure every
/// later sync fails, because the system may report the failure only once.
#[derive(Debug, Default)]
pub(super) struct SyncAhead {
    failure: Mutex<Option<String>>,
}

impl SyncAhead {
    pub fn sync(&self, file: &dyn File) -> Result<(), Failure> {
        let mut failure = self.failure.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(failure) = &*failure {
            let source = std::io::Error::other(failure.clone());
            return Err(Failure::of_sync(IoError::new("fdatasync", file.path(), None, source)));
        }
        file.sync_data().map_err(|error| {
            *failure = Some(error.to_string());
            Failure::of_sync(error)
        })
    }
}
