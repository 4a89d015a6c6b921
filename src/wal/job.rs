//! [`GroupJob`]: the blocking half of a write to the log. It writes one group, syncs it, and begins
//! a new segment when the present one is full.
//!
//! Nothing here is known to the [`Writer`](super::Writer) before
//! [`Writer::group_done`](super::Writer::group_done).

use super::Options;
use super::format::{self, LogPos, SEGMENT_HEADER_BYTES, SegmentHeader};
use super::maintenance::SyncAhead;
use super::writer::Group;
use beachdb_base::limits::LOG_SHORT_SEGMENT_BYTES;
use beachdb_env::{Disk, File, IoError, IoResult, OpenMode};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Blocking work on the log: write a group, sync it, with a new segment when it does not fit in the
/// present one.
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
}

/// Permission to remove the reserve and use its space.
pub(super) struct Reserve {
    pub disk: Arc<dyn Disk>,
    pub dir: PathBuf,
    /// The part of the present segment that is filled with zeros from this space.
    pub zeros: Range<u64>,
}

/// A finished [`GroupJob`], for [`Writer::group_done`](super::Writer::group_done).
#[derive(Debug)]
pub struct GroupDone {
    pub(super) group: Option<Box<Group>>,
    pub(super) outcome: Result<Written, Failure>,
    pub(super) sync: bool,
    /// The reserve was removed to free its space.
    pub(super) reserve_used: bool,
}

#[derive(Debug)]
pub(super) enum Written {
    SyncOnly,
    Appended { to: LogPos, file_bytes: u64 },
    Rotated { file: Arc<dyn File>, path: PathBuf, group_at: LogPos, to: LogPos, file_bytes: u64 },
}

#[derive(Debug)]
pub(super) struct Failure {
    pub error: IoError,
    pub retryable: bool,
    /// It was a sync that failed.
    pub sync: bool,
}

impl Failure {
    /// A failed sync: never to be tried again.
    pub fn of_sync(error: IoError) -> Self {
        Self { error, retryable: false, sync: true }
    }
    /// Any other failed operation: a full disk may pass.
    pub fn of_write(error: IoError) -> Self {
        let retryable = error.is_disk_full();
        Self { error, retryable, sync: false }
    }
}

/// Syncs the newest segment. Only another process removes it, and then a sync does not make its
/// records durable.
fn sync_with_name(file: &dyn File, ahead: Option<&SyncAhead>) -> Result<(), Failure> {
    match ahead {
        Some(ahead) => ahead.sync(file)?,
        None => file.sync_data().map_err(Failure::of_sync)?,
    }
    if !file.is_removed().map_err(Failure::of_sync)? {
        return Ok(());
    }
    let source = std::io::Error::new(std::io::ErrorKind::NotFound, "the file was removed");
    let path = file.path().to_path_buf();
    Err(Failure::of_sync(IoError { op: "fdatasync", path, offset: None, source }))
}

impl GroupJob {
    /// Bytes that it writes, without the preamble of a new segment.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.group.as_ref().map_or(0, |group| group.bytes.len())
    }

    /// Does it. Blocks for the write and the sync.
    #[must_use]
    pub fn run(self) -> GroupDone {
        let Self { mut group, work, sync, ahead } = self;
        let ahead = ahead.as_deref();
        let mut nothing = Vec::new();
        let bytes = group.as_mut().map_or(&mut nothing, |group| &mut group.bytes);
        let mut reserve_used = false;
        let outcome = match work {
            Work::SyncOnly { file } => sync_with_name(&*file, ahead).map(|()| Written::SyncOnly),
            Work::Append { file, at, reserve } => {
                match (append(&*file, at, bytes, sync, ahead), reserve) {
                    (Err(failure), Some(reserve)) if failure.retryable => {
                        reserve_used = true;
                        let Reserve { disk, dir, zeros } = *reserve;
                        free_reserve(&*disk, &dir)
                            .and_then(|()| {
                                fill_with_zeros(&*file, zeros.start, zeros.end)
                                    .map_err(Failure::of_write)
                            })
                            .and_then(|()| append(&*file, at, bytes, sync, ahead))
                            .map(|to| Written::Appended { to, file_bytes: zeros.end })
                    }
                    (result, _) => {
                        result.map(|to| Written::Appended { to, file_bytes: to.offset() })
                    }
                }
            }
            Work::Rotate(rotation) => rotation.run(bytes, ahead, &mut reserve_used),
        };
        GroupDone { group, outcome, sync, reserve_used }
    }
}

fn append(
    file: &dyn File,
    at: LogPos,
    bytes: &mut [u8],
    sync: bool,
    ahead: Option<&SyncAhead>,
) -> Result<LogPos, Failure> {
    format::seal(bytes, at);
    file.write_at(at.offset(), bytes).map_err(Failure::of_write)?;
    if sync && !beachdb_base::planted!(LogNotSynced) {
        sync_with_name(file, ahead)?;
    }
    Ok(at.plus(bytes.len()))
}

/// Starts a new segment with the preamble and one group in it.
pub(super) struct Rotation {
    pub disk: Arc<dyn Disk>,
    pub options: Options,
    pub header: SegmentHeader,
    pub preamble: Vec<u8>,
    pub spare: Option<PathBuf>,
    /// The old segment, when something in it is written and not synced.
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
        if let Some(old) = self.sync_first.take() {
            sync_with_name(&*old, ahead)?;
        }
        match self.attempt(group) {
            Err(failure) if failure.retryable && self.use_reserve => {
                *reserve_used = true;
                free_reserve(&*self.disk, &self.options.dir)?;
                self.spare = None;
                self.attempt(group)
            }
            result => result,
        }
    }

    fn attempt(&mut self, group: &mut [u8]) -> Result<Written, Failure> {
        let id = self.header.id;
        let start = LogPos::new(id, SEGMENT_HEADER_BYTES as u64);
        let group_at = start.plus(self.preamble.len());
        let to = group_at.plus(group.len());
        self.header.born_durable_to = to.offset();
        format::seal(&mut self.preamble, start);
        format::seal(group, group_at);
        let name = self.spare.clone().unwrap_or_else(|| temporary_path(&self.options, id));
        let content = [&self.header.encode(), self.preamble.as_slice(), group];
        let result =
            new_segment_file(&*self.disk, &self.options, &name, self.spare.is_some(), &content)
                .and_then(|file| {
                    publish(&*self.disk, &self.options, &name, id).map(|path| (file, path))
                });
        match result {
            Ok(((file, file_bytes), path)) => {
                Ok(Written::Rotated { file, path, group_at, to, file_bytes })
            }
            Err(failure) => {
                if failure.retryable {
                    discard(&*self.disk, &name);
                }
                Err(failure)
            }
        }
    }
}

/// The name under which segment `id` is made.
pub(super) fn temporary_path(options: &Options, id: u64) -> PathBuf {
    options.dir.join(format!("{}.tmp", options.kind.file_name(id)))
}

/// Writes `content` to the spare `path`, or to a new file which is then zero-filled to a short
/// segment's length, and syncs it. Returns the file and its length.
pub(super) fn new_segment_file(
    disk: &dyn Disk,
    options: &Options,
    path: &Path,
    is_spare: bool,
    content: &[&[u8]],
) -> Result<(Arc<dyn File>, u64), Failure> {
    let mode = if is_spare { OpenMode::ReadWrite } else { OpenMode::CreateNew };
    let file = disk.open(path, mode).map_err(Failure::of_write)?;
    let mut at = 0;
    for part in content {
        file.write_at(at, part).map_err(Failure::of_write)?;
        at += part.len() as u64;
    }
    let mut file_bytes = at;
    if is_spare {
        file_bytes = file.len().map_err(Failure::of_write)?;
    } else if options.preallocate {
        let short = options.segment_bytes.min(LOG_SHORT_SEGMENT_BYTES);
        fill_with_zeros(&*file, at, short).map_err(Failure::of_write)?;
        file_bytes = at.max(short);
    }
    file.sync_data().map_err(Failure::of_sync)?;
    Ok((file, file_bytes))
}

/// Writes zeros over `from..to` of `file`. In small pieces: a page cache folio is as large as the
/// write that made it, and ext4 walks all 4 KiB blocks of the folio at each small write into it
/// later. Pieces of 16 KiB instead of 1 MiB take `beach-bench fillrandom` from 3.6 to 2.4 us
/// (median) and from 2.9 to 1.3 s of kernel time for 1 M puts.
pub(super) fn fill_with_zeros(file: &dyn File, from: u64, to: u64) -> IoResult<()> {
    static ZEROS: [u8; 16 << 10] = [0; _];
    let mut at = from;
    while at < to {
        let n = (to - at).min(ZEROS.len() as u64);
        file.write_at(at, &ZEROS[..n as usize])?;
        at += n;
    }
    Ok(())
}

/// Gives a synced segment its name, durably.
pub(super) fn publish(
    disk: &dyn Disk,
    options: &Options,
    from: &Path,
    id: u64,
) -> Result<PathBuf, Failure> {
    let path = options.dir.join(options.kind.file_name(id));
    disk.rename(from, &path).map_err(Failure::of_write)?;
    if !beachdb_base::planted!(SegmentDirNotSynced) {
        disk.sync_dir(&options.dir).map_err(Failure::of_sync)?;
    }
    Ok(path)
}

/// Removes an obsolete file to free its space. If that fails, the next open removes it.
pub(super) fn discard(disk: &dyn Disk, path: &Path) {
    match disk.remove(path) {
        Ok(()) => {}
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
        Err(error) => {
            log::warn!(
                "log: cannot remove a file, the next start removes it error={:?}",
                error.to_string()
            );
        }
    }
}

/// The name of the file that holds space back.
pub(super) const RESERVE_NAME: &str = "reserve";

/// Frees the space of the reserve.
pub(super) fn free_reserve(disk: &dyn Disk, dir: &Path) -> Result<(), Failure> {
    match disk.remove(&dir.join(RESERVE_NAME)) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(Failure::of_write(error)),
        _ => disk.sync_dir(dir).map_err(Failure::of_sync),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use beachdb_env::sim::SimDisk;

    #[test]
    fn zeros_end_where_they_are_to_end() {
        let disk = SimDisk::new(1);
        let path = Path::new("/a");
        disk.write_file(path, &[1; 50_000]);
        let file = disk.open(path, OpenMode::ReadWrite).unwrap();
        fill_with_zeros(&*file, 100, 40_000).unwrap();
        let zeros: Vec<usize> = (0..50_000)
            .zip(disk.read_file(path).unwrap())
            .filter(|(_, b)| *b == 0)
            .map(|(at, _)| at)
            .collect();
        assert_eq!(zeros, (100..40_000).collect::<Vec<_>>());
    }
}
