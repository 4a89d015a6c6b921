//! The manifest: the durable record of which sstables make up the database.
//!
//! A directory listing cannot provide this, because a crash leaves unfinished and obsolete sstables
//! behind. So each flush or compaction appends an *edit* to the manifest, which adds and removes
//! sstables in one atomic step. Opening the database replays the edits.
//!
//! To keep the replay short, the manifest is *rotated*: a new file starts with the whole state. The
//! file `CURRENT` names the manifest in use. `proto-spec/manifest.md` specifies both formats.
//!
//! ```text
//! CURRENT ──names──▶ 0000000000000007.manifest, a segment of a record log (wal::segment):
//!                    header "BEACHMAN" │ group: full edit │ group: edit │ group │ group: edit │ …
//! ```
//!
//! Invariants (pitfalls 37 and 38):
//! - An sstable's contents and name are durable before an edit names it. The edit is durable before
//!   the engine relies on it, releases log, or deletes the replaced sstables.
//! - `CURRENT` always names a complete manifest. A manifest is written under a temporary name,
//!   synced, and renamed, and its directory is synced. Then `CURRENT` is replaced in the same way.
//! - A manifest starts with the whole state: a full edit, and further edits if one record cannot
//!   hold all sstables.
//! - Opening starts a new manifest and never appends to the old one, whose last edits may exist
//!   only in the page cache.
//! - Every acknowledged edit is followed by a *watermark*, which records how much of the file is
//!   durable. So damage to such an edit is an error, and is never mistaken for a *torn tail*, a
//!   write that a crash interrupted.
//! - A full disk leaves the old manifest in use. Any other failed write and any failed sync is
//!   final.
//!
//! The caller decides when to rotate, unless an edit is larger than a record. This module knows
//! nothing about an sstable beyond its [`TableMeta`].
//!
//! | file | what |
//! |---|---|
//! | [`edit`] | version edits and their encoding |
//! | `state` | the durable state that results from all edits |
//! | `version` | the set of live sstables, by levels |
//! | `version_set` | the present version, and the one edit that is being written |
//! | `recovery` | opening a directory |
//!
//! [`TableMeta`]: crate::manifest::edit::TableMeta

pub mod edit;
pub(crate) mod recovery;
pub(crate) mod state;
pub(crate) mod version;
pub(crate) mod version_set;

pub use state::State;

use super::error::EngineError;
use crate::manifest::edit::{EditFault, VersionEdit};
use beachdb_base::checksum;
use beachdb_base::limits::MAX_RECORD_BYTES;
use beachdb_env::{Disk, IoError, OpenMode};
use beachdb_wal::segment::{SegmentReader, SegmentWriter, scan};
use beachdb_wal::{LogKind, RECORD_HEADER_BYTES, RecordKind, WalError};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The file that names the manifest.
pub const CURRENT: &str = "CURRENT";
const CURRENT_VERSION: u64 = 1;
/// A `CURRENT` file that is longer than this is corrupt.
const CURRENT_BYTES_MAX: u64 = 256;
/// The zeros after the last edit. A full disk regains space only through edits, so an edit must not
/// need a new block. This is enough for dozens of edits with short keys.
const PREALLOCATED_BYTES: u64 = 8 << 10;
/// The suffix of a file that is still being written.
pub(super) const TMP_SUFFIX: &str = ".tmp";
const SSTABLE_SUFFIX: &str = ".sst";

/// The file name of sstable `number`.
#[must_use]
pub fn table_file_name(number: u64) -> String {
    format!("{number:016x}{SSTABLE_SUFFIX}")
}

/// The number in the file name of an sstable.
#[must_use]
pub fn parse_table_file_name(name: &str) -> Option<u64> {
    let stem = name.strip_suffix(SSTABLE_SUFFIX)?;

    // `from_str_radix` also accepts upper case and a plus sign, which the engine never writes.
    let canonical = stem.len() == 16 && !stem.bytes().any(|b| b.is_ascii_uppercase() || b == b'+');
    if canonical { u64::from_str_radix(stem, 16).ok() } else { None }
}

/// The bytes of a `CURRENT` that names manifest `number`.
#[must_use]
pub fn encode_current(number: u64) -> Vec<u8> {
    let mut text = format!(
        "beachdb current {CURRENT_VERSION}\nmanifest {}\n",
        LogKind::Manifest.file_name(number)
    );
    let crc = checksum::crc32c(text.as_bytes());
    text.push_str(&format!("crc32c {crc:08x}\n"));
    text.into_bytes()
}

/// Parses the bytes of `CURRENT`, and returns the manifest number. `path` is for error messages.
pub fn decode_current(path: &Path, bytes: &[u8]) -> Result<u64, EngineError> {
    let bad = |offset: usize, expected: &str| {
        let rest = &bytes[offset.min(bytes.len())..];
        let line = rest.split(|&b| b == b'\n').next().unwrap_or_default();
        let shown = &line[..line.len().min(60)];
        let found = format!("\"{}\"", shown.escape_ascii());
        EngineError::corrupt(path, offset as u64, expected, found)
    };

    // Check the version first, so that a newer format is not reported as corruption.
    let head = b"beachdb current ";
    let rest = bytes.strip_prefix(head).ok_or_else(|| bad(0, "the line \"beachdb current 1\""))?;
    let digits = rest.iter().take_while(|b| b.is_ascii_digit()).count();
    let version = std::str::from_utf8(&rest[..digits]).ok().and_then(|s| s.parse().ok());
    match version {
        Some(CURRENT_VERSION) => {}
        Some(found) => {
            return Err(EngineError::Unsupported {
                path: path.to_path_buf(),
                offset: head.len() as u64,
                what: "format version",
                found,
                supported: "version 1",
            });
        }
        None => return Err(bad(head.len(), "a version number")),
    }

    // The second line names the manifest.
    let second_line = head.len() + digits + 1;
    let Some(number) = bytes.get(second_line..).and_then(parse_manifest_line) else {
        return Err(bad(second_line, "the line \"manifest <16 hex digits>.manifest\""));
    };

    // A number has only one valid encoding, so one comparison checks the checksum and all other
    // bytes. The error points at the first line that differs.
    let valid = encode_current(number);
    if bytes != valid {
        let offset = bytes.iter().zip(&valid).take_while(|(a, b)| a == b).count();
        let line = valid[..offset].iter().rposition(|&b| b == b'\n').map_or(0, |i| i + 1);
        let expected = String::from_utf8_lossy(&valid[line..]).trim_end().replace('\n', "\\n");
        return Err(bad(line, &format!("the line \"{expected}\" and the end of the file")));
    }
    Ok(number)
}

/// Parses the line `manifest <file name>` at the start of `bytes`, and returns the manifest number.
fn parse_manifest_line(bytes: &[u8]) -> Option<u64> {
    let rest = bytes.strip_prefix(b"manifest ")?;
    let name = rest.split(|&b| b == b'\n').next()?;
    let name = std::str::from_utf8(name).ok()?;
    LogKind::Manifest.parse_file_name(name)
}

/// Reads `CURRENT` in `dir`; `None` when there is none.
pub fn read_current(disk: &dyn Disk, dir: &Path) -> Result<Option<u64>, EngineError> {
    let path = dir.join(CURRENT);
    if !disk.exists(&path)? {
        return Ok(None);
    }

    let file = disk.open(&path, OpenMode::Read)?;
    let len = file.len()?;
    if len > CURRENT_BYTES_MAX {
        return Err(EngineError::corrupt(&path, 0, "three short lines", format!("{len} bytes")));
    }

    let mut bytes = vec![0; len as usize];
    file.read_exact_at(0, &mut bytes)?;
    decode_current(&path, &bytes).map(Some)
}

/// An edit that was read from a manifest, with the position of its record.
#[derive(Clone, Debug)]
pub struct FoundEdit {
    /// Its number in the file, from 1.
    pub number: u64,
    /// The offset of its record.
    pub offset: u64,
    /// Bytes of its payload.
    pub bytes: usize,
    /// The decoded edit.
    pub edit: VersionEdit,
}

/// The result of replaying a manifest.
#[derive(Debug)]
pub struct Replay {
    /// The state after all edits.
    pub state: State,
    /// Edits read.
    pub edits: u64,
    /// Why and where a torn tail was cut, when there was one.
    pub torn_tail: Option<String>,
    /// Sstables that were removed by edits without a following watermark. A power loss may revert
    /// these edits.
    pub may_return: BTreeSet<u64>,
}

/// Replays the manifest at `path`, and calls `visit` with each valid edit and the state after it.
///
/// A torn tail ends the replay. Damage is an error, which is returned after the edits before it
/// were visited. If `number` is given, the file's header must have this manifest number.
pub fn replay(
    disk: &dyn Disk,
    path: &Path,
    number: Option<u64>,
    visit: &mut dyn FnMut(&FoundEdit, &State),
) -> Result<Replay, EngineError> {
    let file = disk.open(path, OpenMode::Read)?;
    let mut reader =
        SegmentReader::open(Arc::clone(&file), Some(LogKind::Manifest)).map_err(manifest_error)?;
    let id = reader.header().id;
    if let Some(number) = number
        && id != number
    {
        let expected = format!("manifest number {number}");
        let found = format!("{id}");
        return Err(EngineError::corrupt(path, 16, expected, found));
    }

    // Apply the edits in order. After an invalid edit, ignore the remaining records.
    let mut state = State::default();
    let mut edits = 0;
    let mut fault = None;
    let mut removed = Vec::new();
    let mut read = |record: beachdb_wal::Record<'_>| {
        if record.kind != RecordKind::Data || fault.is_some() {
            return Ok(());
        }
        match read_edit(path, edits, &mut state, &record) {
            Ok(found) => {
                edits = found.number;
                for &(_, sstable) in &found.edit.removed {
                    removed.push((found.offset, sstable));
                }
                visit(&found, &state);
            }
            Err(e) => fault = Some(e),
        }
        Ok(())
    };
    let mut end = scan(&mut reader, &mut read)?;

    // A running engine may have written edits over zeros that were already read. That looks like
    // damage, so read that part again.
    while end.is_damage() && reader.has_grown(&end)? {
        reader.seek(end.end);
        end = scan(&mut reader, &mut read)?;
    }

    // A crash can tear only the tail. It cannot tear the first edit, which was synced before the
    // file got its name.
    if let Some(fault) = fault {
        return Err(fault);
    }
    end.check(path).map_err(manifest_error)?;
    if edits == 0 {
        return Err(EngineError::corrupt(path, end.end, "a full edit", end.fault.found()));
    }
    let torn_tail = if end.fault.is_clean_end() {
        None
    } else {
        Some(format!("{}: cut at offset {}: {}", path.display(), end.end, end.fault))
    };

    // Edits beyond the watermark may not be durable. If a power loss reverts them, the sstables
    // that they removed are live again.
    let durable_to = end.watermark.durable_to.offset();
    removed.retain(|(edit_offset, _)| *edit_offset >= durable_to);
    let may_return = removed.into_iter().map(|(_, sstable)| sstable).collect();
    Ok(Replay { state, edits, torn_tail, may_return })
}

/// Converts an error of the record log. Drops its repair advice, which does not fit a manifest.
fn manifest_error(error: WalError) -> EngineError {
    match error {
        WalError::Corrupt { path, offset, expected, found, .. } => {
            EngineError::Corrupt { path, offset, expected, found }
        }
        other => other.into(),
    }
}

/// Decodes the next edit and applies it to `state`. After an error, `state` must not be used.
fn read_edit(
    path: &Path,
    edits: u64,
    state: &mut State,
    record: &beachdb_wal::Record<'_>,
) -> Result<FoundEdit, EngineError> {
    let offset = record.pos.offset();
    let payload_at = offset + RECORD_HEADER_BYTES as u64;

    // Edits are numbered consecutively, which reveals a missing or repeated record.
    let number = edits + 1;
    if record.index != number {
        let expected = format!("edit number {number}");
        let found = format!("{}", record.index);
        return Err(EngineError::corrupt(path, offset + 16, expected, found));
    }

    let edit = VersionEdit::decode(record.payload).map_err(|fault| match fault {
        EditFault::Bad { offset, expected } => {
            let rest = record.payload.get(offset..).unwrap_or_default();
            let hex: Vec<String> = rest.iter().take(8).map(|b| format!("{b:02x}")).collect();
            let found = if hex.is_empty() { "the end of the edit".into() } else { hex.join(" ") };
            EngineError::corrupt(path, payload_at + offset as u64, expected, found)
        }
        EditFault::Newer { offset, what, found } => EngineError::Unsupported {
            path: path.to_path_buf(),
            offset: payload_at + offset as u64,
            what,
            found: u64::from(found),
            supported: "edits of version 1",
        },
    })?;

    // A well-formed edit must also fit the state that the earlier edits built.
    if edits == 0 && !edit.full {
        return Err(EngineError::corrupt(path, payload_at, "a full edit first", "a partial one"));
    }
    state.apply(&edit).map_err(|why| {
        let expected = "an edit that is consistent with the earlier edits";
        EngineError::corrupt(path, payload_at, expected, why)
    })?;
    state.check_limits().map_err(|found| {
        EngineError::corrupt(path, payload_at, "numbers within their limits", found)
    })?;

    Ok(FoundEdit { number, offset, bytes: record.payload.len(), edit })
}

/// Appends edits to the manifest that `CURRENT` names. Its methods block on the disk, so the engine
/// moves it into a job for each edit.
pub struct Manifest {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    /// The manifest in use, `None` until the first one could be created.
    open: Option<OpenManifest>,
}

#[derive(Debug)]
struct OpenManifest {
    number: u64,
    writer: SegmentWriter,
    edits: u64,
    /// The size of the file at its creation, when it held only the whole state.
    initial_bytes: u64,
    /// Whether the writer holds an edit that is not durable, because the disk was full. That edit
    /// waits for a free block, and all other edits wait for it. It cannot be abandoned: after a
    /// power loss its bytes could reappear, and name sstables that have been removed.
    pending: bool,
}

/// An edit to make durable.
#[derive(Clone, Debug)]
pub struct Change {
    /// The edit.
    pub edit: VersionEdit,
    /// The state after the edit, in case a new manifest is written.
    pub state: Arc<State>,
    /// The number for a new manifest; unused when none is written.
    pub rotate_number: u64,
}

impl Manifest {
    /// A manifest to be created by the first [`Manifest::install`] or [`Manifest::rotate`].
    #[must_use]
    pub const fn new(disk: Arc<dyn Disk>, dir: PathBuf) -> Self {
        Self { disk, dir, open: None }
    }

    /// The number of the manifest in use.
    #[must_use]
    pub fn number(&self) -> Option<u64> {
        self.open.as_ref().map(|open| open.number)
    }

    /// Makes `change` durable. Starts a new manifest if there is none yet, if this one has grown by
    /// `rotate_bytes`, or if the edit is larger than a record.
    ///
    /// After [`EngineError::is_disk_full`], nothing is lost and the same change may be installed
    /// again. Any other error is final.
    pub fn install(&mut self, change: &Change, rotate_bytes: u64) -> Result<(), EngineError> {
        let Some(open) = &self.open else {
            return self.rotate(change.rotate_number, &change.state);
        };

        // A new manifest starts with the state after the edit, so a rotation replaces the append.
        let edit = change.edit.encode();
        let fits = edit.len() <= MAX_RECORD_BYTES;
        if !fits || open.writer.durable_bytes() - open.initial_bytes >= rotate_bytes {
            match self.rotate(change.rotate_number, &change.state) {
                // The old manifest may still have space for one edit.
                Err(e) if e.is_disk_full() && fits => {
                    log::warn!(
                        "manifest: the disk is full, continuing with the current manifest error={:?}",
                        e.to_string()
                    );
                }
                other => return other,
            }
        }

        // Append the edit and sync it. On a retry after a full disk, the writer already holds it.
        debug_assert!(fits, "an edit that is larger than a record needs a rotation");
        let open = self.open.as_mut().expect("checked above");
        debug_assert!(open.edits > 0, "a manifest starts with a full edit");
        if !open.pending {
            open.writer.append(RecordKind::Data, open.edits + 1, 0, &edit);
            open.pending = true;
        }
        open.writer.commit()?;
        open.edits += 1;
        open.pending = false;

        // Commit an empty group, whose watermark records that the edit is durable. Without it,
        // damage to the edit would look like a torn write. The last flush could then vanish after
        // its log was released.
        match open.writer.commit().map_err(EngineError::from) {
            Err(e) if e.is_disk_full() => {
                log::warn!(
                    "manifest: the disk is full, the watermark is not written error={:?}",
                    e.to_string()
                );
            }
            other => other?,
        }
        Ok(())
    }

    /// Reserves disk space for the next edits, if any is free. An error is final.
    pub(crate) fn preallocate(&mut self) -> Result<(), EngineError> {
        let Some(open) = &mut self.open else { return Ok(()) };
        Ok(open.writer.preallocate(PREALLOCATED_BYTES)?)
    }

    /// Creates manifest `number` with a full edit, and further edits if the state is large, and
    /// makes `CURRENT` name it.
    pub fn rotate(&mut self, number: u64, state: &State) -> Result<(), EngineError> {
        match self.try_rotate(number, state) {
            Ok((writer, edits)) => {
                let initial_bytes = writer.durable_bytes();
                let open = OpenManifest { number, writer, edits, initial_bytes, pending: false };

                // `CURRENT` durably names the new manifest, so the old one is obsolete.
                let old = self.open.replace(open);
                if let Some(old) = old {
                    remove_or_warn(&*self.disk, &self.path_of(old.number));
                }
                Ok(())
            }
            Err(e) => {
                // Only a full disk guarantees that `CURRENT` is unchanged. After any other error,
                // it may name the new manifest, which must then stay.
                if e.is_disk_full() {
                    let path = self.path_of(number);
                    for path in [tmp(&path), path, tmp(&self.dir.join(CURRENT))] {
                        remove_or_warn(&*self.disk, &path);
                    }
                }
                Err(e)
            }
        }
    }

    /// Writes manifest `number`, and points `CURRENT` at it. Returns its writer and its edit count.
    fn try_rotate(&self, number: u64, state: &State) -> Result<(SegmentWriter, u64), EngineError> {
        let path = self.path_of(number);
        let edits: Vec<_> = state.to_edits().iter().map(VersionEdit::encode).collect();
        let records = (1..).zip(&edits).map(|(n, edit)| (RecordKind::Data, n, 0, edit.as_slice()));
        let records: Vec<_> = records.collect();

        // Write the manifest under a temporary name. Its contents and its final name must be
        // durable before `CURRENT` refers to it.
        let mut writer =
            SegmentWriter::create(&*self.disk, &tmp(&path), LogKind::Manifest, number, &records)?;
        self.disk.rename(&tmp(&path), &path)?;
        writer.renamed(path);
        self.disk.sync_dir(&self.dir)?;

        // Write the new `CURRENT` under a temporary name too. That name is always the same, so a
        // crash may have left such a file behind.
        let current = self.dir.join(CURRENT);
        if self.disk.exists(&tmp(&current))? {
            self.disk.remove(&tmp(&current))?;
        }
        write_new(&*self.disk, &tmp(&current), &encode_current(number))?;

        // The rename switches manifests atomically: a crash leaves either the old or the new one.
        self.disk.rename(&tmp(&current), &current)?;
        self.disk.sync_dir(&self.dir)?;
        Ok((writer, edits.len() as u64))
    }

    fn path_of(&self, number: u64) -> PathBuf {
        self.dir.join(LogKind::Manifest.file_name(number))
    }
}

/// The temporary path under which a file is written before it is renamed to `path`.
pub(super) fn tmp(path: &Path) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(TMP_SUFFIX);
    PathBuf::from(name)
}

/// Creates a small file and syncs it. Its name is not durable yet.
pub(super) fn write_new(disk: &dyn Disk, path: &Path, bytes: &[u8]) -> Result<(), IoError> {
    let file = disk.open(path, OpenMode::CreateNew)?;
    file.write_at(0, bytes)?;
    file.sync_data()
}

/// Removes an obsolete file. If that fails, the next open removes it.
pub(super) fn remove_or_warn(disk: &dyn Disk, path: &Path) {
    let gone = |e: &IoError| e.kind() == std::io::ErrorKind::NotFound;
    if let Err(e) = disk.remove(path)
        && !gone(&e)
    {
        log::warn!("disk: cannot remove an obsolete file error={:?}", e.to_string());
    }
}
