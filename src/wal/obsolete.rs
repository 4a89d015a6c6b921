//! Recognizes segments that the log had already released.
//!
//! A copy in two passes keeps the files that were removed between the passes. Such a segment may
//! be followed by a gap. It may also lack its later records, or even its header, because it was
//! copied while the log wrote to it. None of this is damage, because its data is obsolete.
//!
//! Only the log's owner knows the first index that it needs. The log begins with the newest segment
//! before which all data is below that index. The writer releases segments by the same rule.

use super::error::WalError;
use super::format::{LogKind, RecordKind};
use super::segment::SegmentReader;
use super::segment_header::SegmentHeader;
use beachdb_env::{Disk, OpenMode};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// Whether all of `files`, by id, that precede the segment with `header` are obsolete.
pub(super) fn begins_log(
    disk: &dyn Disk,
    header: &SegmentHeader,
    files: &BTreeMap<u64, PathBuf>,
    needed_from: u64,
) -> Result<bool, WalError> {
    if needed_from == 0 || header.first_index > needed_from {
        return Ok(false);
    }

    // The header alone would suffice if all files were of one log. But recovery removes obsolete
    // files, and a segment of another log must not make it remove needed data.
    for (id, path) in files.range(..=header.continues.segment()).rev() {
        let Some(mut reader) = open_if_valid(disk, header.kind, path)? else { continue };

        // The file was recycled while it was copied, so it has the records of a later segment.
        if reader.header().id != *id {
            continue;
        }
        while let Ok(record) = reader.next_record()?
            && record.pos < header.continues
        {
            if record.kind == RecordKind::Data && record.index >= needed_from {
                return Ok(false);
            }
        }
    }
    Ok(true)
}

/// The last value of a state slot, with its `aux`. Each segment repeats all slots, so this reads
/// only the newest one that has a header. It serves an owner whose log records what it needs.
pub fn newest_state(
    disk: &dyn Disk,
    kind: LogKind,
    dir: &Path,
    slot: u64,
) -> Result<Option<(u64, Vec<u8>)>, WalError> {
    let mut files = disk.list(dir)?;
    files.retain(|file| !file.is_dir && kind.parse_file_name(&file.name).is_some());

    for file in files.iter().rev() {
        let Some(mut reader) = open_if_valid(disk, kind, &dir.join(&file.name))? else { continue };
        let mut state = None;
        while let Ok(record) = reader.next_record()? {
            if record.kind == RecordKind::State && record.index == slot {
                state = Some((record.aux, record.payload.to_vec()));
            }
        }
        return Ok(state);
    }
    Ok(None)
}

fn open_if_valid(
    disk: &dyn Disk,
    kind: LogKind,
    path: &Path,
) -> Result<Option<SegmentReader>, WalError> {
    match SegmentReader::open(disk.open(path, OpenMode::Read)?, Some(kind)) {
        Ok(reader) => Ok(Some(reader)),
        Err(error) if error.is_corruption() => Ok(None),
        Err(error) => Err(error),
    }
}
