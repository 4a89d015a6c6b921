//! The manifest: which sstables are live, and since when. `proto-spec/manifest.md` is the home of
//! its bytes.
//!
//! ```text
//! CURRENT ──names──▶ 0000000000000007.manifest, a segment of a record log (wal::segment):
//!                    header "BEACHMAN" │ group: full edit │ group: edit │ group │ group: edit │ …
//! ```
//!
//! Invariants (pitfalls 37 and 38):
//! - An sstable is written, synced, and its name is durable before an edit names it; the edit is
//!   durable before the engine counts on it, releases log, or deletes what the edit replaces.
//! - A manifest is created under a temporary name with the whole state (a full edit, and more where
//!   one record cannot hold all sstables), synced, renamed, and its directory synced; then
//!   `CURRENT` is replaced the same way. So `CURRENT` always names a manifest that is whole.
//! - A manifest that was found is never appended to: opening starts a new one. So nothing that only
//!   a page cache held is ever built upon.
//! - A watermark follows every acknowledged edit. So damage to such an edit is an error, and never
//!   taken for a torn tail.
//! - A full disk leaves the old manifest in use; any other failed write and any failed sync is
//!   final.
//!
//! It does not decide when to rotate, unless an edit is larger than a record, and it knows nothing
//! about the sstables beyond their [`TableMeta`].
//!
//! [`TableMeta`]: super::edit::TableMeta

use super::edit::{EditFault, State, VersionEdit};
use super::error::EngineError;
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
/// Longer than any `CURRENT`; a longer file is not one.
const CURRENT_BYTES_MAX: u64 = 256;
/// The zeros after the last edit. A full disk regains space only through edits, so an edit must not
/// need a new block. This is enough for dozens of edits with short keys.
const PREALLOCATED_BYTES: u64 = 8 << 10;
/// Where files are written before they get their name.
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

/// The manifest number that the `CURRENT` at `path` with these bytes names.
pub fn decode_current(path: &Path, bytes: &[u8]) -> Result<u64, EngineError> {
    let bad = |offset: usize, expected: &str| {
        let rest = &bytes[offset.min(bytes.len())..];
        let line = rest.split(|&b| b == b'\n').next().unwrap_or_default();
        let shown = &line[..line.len().min(60)];
        let found = format!("\"{}\"", shown.escape_ascii());
        EngineError::corrupt(path, offset as u64, expected, found)
    };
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
    let at = head.len() + digits + 1;
    let name = bytes
        .get(at..)
        .and_then(|rest| rest.strip_prefix(b"manifest "))
        .and_then(|rest| rest.split(|&b| b == b'\n').next())
        .and_then(|name| std::str::from_utf8(name).ok())
        .and_then(|name| LogKind::Manifest.parse_file_name(name))
        .ok_or_else(|| bad(at, "the line \"manifest <16 hex digits>.manifest\""))?;
    let good = encode_current(name);
    if bytes != good {
        let offset = bytes.iter().zip(&good).take_while(|(a, b)| a == b).count();
        let line = good[..offset].iter().rposition(|&b| b == b'\n').map_or(0, |i| i + 1);
        let expected = String::from_utf8_lossy(&good[line..]).trim_end().replace('\n', "\\n");
        return Err(bad(line, &format!("the line \"{expected}\" and the end of the file")));
    }
    Ok(name)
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

/// One edit as it was read, with where its record is.
#[derive(Clone, Debug)]
pub struct FoundEdit {
    /// Its number in the file, from 1.
    pub number: u64,
    /// The offset of its record.
    pub offset: u64,
    /// Bytes of its payload.
    pub bytes: usize,
    /// What it says.
    pub edit: VersionEdit,
}

/// What reading a manifest gave.
#[derive(Debug)]
pub struct Replay {
    /// The sum of its edits.
    pub state: State,
    /// Edits read.
    pub edits: u64,
    /// Why and where a torn tail was cut, when there was one.
    pub torn_tail: Option<String>,
    /// Sstables that were removed by edits without a following watermark. A power loss may revert
    /// these edits.
    pub may_return: BTreeSet<u64>,
}

/// Reads the manifest at `path`, which must be number `number`, and shows each valid edit to
/// `visit`. A torn tail ends it; damage is an error, reported after the edits before it were shown.
pub fn replay(
    disk: &dyn Disk,
    path: &Path,
    number: Option<u64>,
    visit: &mut dyn FnMut(&FoundEdit, &State),
) -> Result<Replay, EngineError> {
    let file = disk.open(path, OpenMode::Read)?;
    let mut reader =
        SegmentReader::open(Arc::clone(&file), Some(LogKind::Manifest)).map_err(with_our_advice)?;
    let id = reader.header().id;
    if let Some(number) = number
        && id != number
    {
        let expected = format!("manifest number {number}");
        let found = format!("{id}");
        return Err(EngineError::corrupt(path, 16, expected, found));
    }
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
                removed
                    .extend(found.edit.removed.iter().map(|(_, sstable)| (found.offset, *sstable)));
                visit(&found, &state);
            }
            Err(e) => fault = Some(e),
        }
        Ok(())
    };
    let mut end = scan(&mut reader, &mut read)?;
    // A running engine may have written edits over zeros that were read already.
    while end.is_damage() && reader.has_grown(&end)? {
        reader.seek(end.end);
        end = scan(&mut reader, &mut read)?;
    }
    if let Some(fault) = fault {
        return Err(fault);
    }
    end.check(path).map_err(with_our_advice)?;
    if edits == 0 {
        return Err(EngineError::corrupt(path, end.end, "a full edit", end.fault.found()));
    }
    let torn_tail = (!end.fault.is_clean_end())
        .then(|| format!("{}: cut at offset {}: {}", path.display(), end.end, end.fault));
    let durable_to = end.watermark.durable_to.offset();
    let may_return = removed.into_iter().filter(|(at, _)| *at >= durable_to);
    let may_return = may_return.map(|(_, sstable)| sstable).collect();
    Ok(Replay { state, edits, torn_tail, may_return })
}

/// A log's advice is not a manifest's.
fn with_our_advice(error: WalError) -> EngineError {
    match error {
        WalError::Corrupt { path, offset, expected, found, .. } => {
            EngineError::Corrupt { path, offset, expected, found }
        }
        other => other.into(),
    }
}

/// Reads the next edit and adds it to `state`, which is of no use after an error.
fn read_edit(
    path: &Path,
    edits: u64,
    state: &mut State,
    record: &beachdb_wal::Record<'_>,
) -> Result<FoundEdit, EngineError> {
    let offset = record.pos.offset();
    let payload_at = offset + RECORD_HEADER_BYTES as u64;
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
    if edits == 0 && !edit.full {
        return Err(EngineError::corrupt(path, payload_at, "a full edit first", "a partial one"));
    }
    state.apply(&edit).map_err(|why| {
        EngineError::corrupt(
            path,
            payload_at,
            "an edit that is consistent with the earlier edits",
            why,
        )
    })?;
    state.check_room().map_err(|found| {
        EngineError::corrupt(path, payload_at, "numbers within their limits", found)
    })?;
    Ok(FoundEdit { number, offset, bytes: record.payload.len(), edit })
}

/// Appends edits to the manifest that `CURRENT` names. Blocking: it travels into a job and back.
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
    /// Bytes that it began with: those of the whole state.
    first_bytes: u64,
    /// An edit is in the writer's group and not durable: the disk was full. It waits until a block
    /// is free, and every other edit waits after it. It is not cut off: after a power loss its
    /// bytes could return, and name sstables that have been removed.
    pending: bool,
}

/// An edit to make durable.
#[derive(Clone, Debug)]
pub struct Change {
    /// The edit.
    pub edit: VersionEdit,
    /// What the state is with it, in case a new manifest is written.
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

    /// Bytes of edits behind the state that the manifest in use began with.
    fn grown_bytes(&self) -> u64 {
        self.open.as_ref().map_or(0, |open| open.writer.durable_bytes() - open.first_bytes)
    }

    /// Makes `change` durable, in a new manifest when there is none yet, this one has grown by
    /// `rotate_bytes`, or the edit is larger than a record. After [`EngineError::is_disk_full`]
    /// nothing is lost and the same change may be installed again; any other error is final.
    pub fn install(&mut self, change: &Change, rotate_bytes: u64) -> Result<(), EngineError> {
        if self.open.is_none() {
            return self.rotate(change.rotate_number, &change.state);
        }
        let edit = change.edit.encode();
        let fits = edit.len() <= MAX_RECORD_BYTES;
        if !fits || self.grown_bytes() >= rotate_bytes {
            match self.rotate(change.rotate_number, &change.state) {
                // The old one still works, if it has a little room.
                Err(e) if e.is_disk_full() && fits => {
                    log::warn!(
                        "manifest: the disk is full, continuing with the current manifest error={:?}",
                        e.to_string()
                    );
                }
                other => return other,
            }
        }
        let open = self.open.as_mut().expect("checked above");
        if !open.pending {
            open.writer.append(RecordKind::Data, open.edits + 1, 0, &edit);
            open.pending = true;
        }
        open.writer.commit()?;
        open.edits += 1;
        open.pending = false;
        // An empty group, only for its watermark: it says that the edit is durable, so that damage
        // to the edit can never be taken for a torn write. Without it the last flush could vanish,
        // its log being released already.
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

    /// Takes disk space for the next edits, if there is some. An error is final.
    pub(crate) fn preallocate(&mut self) -> Result<(), EngineError> {
        let Some(open) = &mut self.open else { return Ok(()) };
        Ok(open.writer.preallocate(PREALLOCATED_BYTES)?)
    }

    /// Creates manifest `number` with a full edit, and further edits if the state is large, and
    /// makes `CURRENT` name it.
    pub fn rotate(&mut self, number: u64, state: &State) -> Result<(), EngineError> {
        match self.try_rotate(number, state) {
            Ok((writer, edits)) => {
                let first_bytes = writer.durable_bytes();
                let open = OpenManifest { number, writer, edits, first_bytes, pending: false };
                let old = self.open.replace(open);
                if let Some(old) = old {
                    remove_or_warn(&*self.disk, &self.path_of(old.number));
                }
                Ok(())
            }
            Err(e) => {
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

    /// The new manifest, and how many edits it has.
    fn try_rotate(&self, number: u64, state: &State) -> Result<(SegmentWriter, u64), EngineError> {
        let path = self.path_of(number);
        let edits: Vec<_> = state.to_edits().iter().map(VersionEdit::encode).collect();
        let records = (1..).zip(&edits).map(|(n, edit)| (RecordKind::Data, n, 0, edit.as_slice()));
        let records: Vec<_> = records.collect();
        let mut writer =
            SegmentWriter::create(&*self.disk, &tmp(&path), LogKind::Manifest, number, &records)?;
        self.disk.rename(&tmp(&path), &path)?;
        writer.renamed(path);
        self.disk.sync_dir(&self.dir)?;
        let current = self.dir.join(CURRENT);
        // A crash may have left one behind; unlike the manifest's, its name is not a new one each
        // time.
        if self.disk.exists(&tmp(&current))? {
            self.disk.remove(&tmp(&current))?;
        }
        let file = self.disk.open(&tmp(&current), OpenMode::CreateNew)?;
        file.write_at(0, &encode_current(number))?;
        file.sync_data()?;
        self.disk.rename(&tmp(&current), &current)?;
        self.disk.sync_dir(&self.dir)?;
        Ok((writer, edits.len() as u64))
    }

    fn path_of(&self, number: u64) -> PathBuf {
        self.dir.join(LogKind::Manifest.file_name(number))
    }
}

/// Where the file at `path` is written before it gets its name.
pub(super) fn tmp(path: &Path) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(TMP_SUFFIX);
    PathBuf::from(name)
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
