//! Recovery opens a log after a shutdown or a crash, and replays its records to the log's owner.
//!
//! A crash can leave the last write incomplete, or *torn*. That write was never reported durable,
//! so recovery may drop it. Damage to a durable record looks the same, but dropping it would lose
//! acknowledged data. *Watermarks* distinguish the two: each group of records stores the position
//! up to which the log was durable when the group was written.
//!
//! A valid record may also exist only in the page cache, if the process crashed before its sync.
//! Recovery makes such a record durable before the owner sees it. [`open`] lists the steps.
//!
//! ```text
//!   chain: newest segment ─continues▶ older ─continues▶ … ─▶ oldest that is needed
//!
//!   newest segment:  header ▒▒▒▒▒▒▒▒▒▒▒▒▒▒▒▒▒│ records, valid │ fault …
//!                           durable by mark  D                B
//! ```
//!
//! D is the highest watermark in any valid group of the newest segment, before or after the fault.
//! It is at least [`SegmentHeader::born_durable_to`]. B is the end of the valid records.
//!
//! - If B < D, durable records are damaged. Recovery refuses to open the log, and changes nothing.
//! - If the log was cut short, D is lost too. Recovery refuses such a log in the same way, and
//!   `lost_end.rs` has the evidence.
//! - Otherwise the log is clean or its last write is torn. Recovery copies D..B into a new segment
//!   that continues at D, and then truncates the old segment at D.
//! - If the disk has no space for the copy, recovery writes D..B again in place and syncs it. It
//!   truncates the segment at B to free space, and the new segment continues at B.
//!
//! In every older segment, all records before the position where the next one continues must be
//! valid. A newest segment without data is replaced as a whole, so that restarts without writes do
//! not accumulate segments.

use super::Options;
use super::error::WalError;
use super::files::{
    Failure, RESERVE_NAME, discard, fill_with_zeros, free_reserve, publish, temporary_path,
};
use super::format::{
    self, LogKind, LogPos, RECORD_HEADER_BYTES, Record, RecordFault, RecordKind,
    SEGMENT_HEADER_BYTES,
};
use super::lost_end::{self, CleanEnds};
use super::obsolete;
use super::segment::{ScanEnd, SegmentReader, scan};
use super::segment_header::SegmentHeader;
use super::writer::maintenance::SPARE_EXTENSION;
use super::writer::{self, Segment, States, Writer};
use beachdb_base::limits::MAX_SEGMENT_BYTES;
use beachdb_env::{DirEntry, Disk, File, OpenMode};
use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Recovery logs its progress each time it has read this many bytes.
const RECOVERY_PROGRESS_BYTES: u64 = 256 << 20;

/// The callback that receives each replayed record.
pub type Visit<'v> = dyn FnMut(Record<'_>) -> Result<(), WalError> + 'v;

/// The valid segments of a log, oldest first, and the other files in its directory. Reading it
/// changes nothing.
#[derive(Debug, Default)]
pub struct Chain {
    /// The segments that make up the log, oldest first.
    pub segments: Vec<ChainSegment>,
    /// Segments that a newer one has replaced, and those before the needed part of the log.
    pub superseded: Vec<PathBuf>,
    /// Temporary files and spares of an earlier process.
    pub leftovers: Vec<PathBuf>,
    /// Whether the reserve is there.
    pub has_reserve: bool,
    /// Whether a segment was left out because it was cut inside its header.
    was_cut: bool,
}

/// One segment of a [`Chain`].
#[derive(Clone, Debug)]
pub struct ChainSegment {
    /// Its file.
    pub path: PathBuf,
    /// The file's length.
    pub file_bytes: u64,
    /// Its header.
    pub header: SegmentHeader,
    /// The offset where the next segment takes over; `None` for the newest.
    pub limit: Option<u64>,
}

impl ChainSegment {
    /// The segment as the writer takes it over, with records up to the offset `used`.
    fn kept(&self, used: u64, max_data: Option<u64>) -> Segment {
        let (id, path) = (self.header.id, self.path.clone());
        Segment { id, path, used, file_bytes: self.file_bytes, max_data }
    }
    /// Opens it for reading.
    pub fn reader(&self, disk: &dyn Disk) -> Result<SegmentReader, WalError> {
        SegmentReader::open(disk.open(&self.path, OpenMode::Read)?, Some(self.header.kind))
    }
}

impl Chain {
    /// Reads the directory and every segment's header. The owner needs no data below the index
    /// `needed_from`.
    pub fn read(
        disk: &dyn Disk,
        kind: LogKind,
        dir: &Path,
        needed_from: u64,
    ) -> Result<Self, WalError> {
        Self::of(disk, &Options { needed_from, ..Options::new(kind, dir) })
    }

    pub(super) fn of(disk: &dyn Disk, options: &Options) -> Result<Self, WalError> {
        let &Options { kind, ref dir, needed_from, .. } = options;
        let mut chain = Self::default();

        // A segment that was cut inside its header has no records left.
        let mut entries: Vec<DirEntry> = disk.list(dir)?;
        entries.retain(|entry| !entry.is_dir);
        while let Some((name, cut)) = lost_end::headless(kind, dir, &entries) {
            if !options.accepts_cut {
                return Err(cut);
            }
            chain.was_cut = true;
            entries.retain(|entry| entry.name != name);
            chain.leftovers.push(dir.join(name));
        }

        // Classify the files by their names.
        let mut found = BTreeMap::new();
        for entry in entries {
            let path = dir.join(&entry.name);
            if let Some(id) = kind.parse_file_name(&entry.name) {
                found.insert(id, path);
            } else if entry.name.ends_with(".tmp")
                || entry.name.ends_with(&format!(".{SPARE_EXTENSION}"))
            {
                chain.leftovers.push(path);
            } else if entry.name == RESERVE_NAME {
                chain.has_reserve = true;
            }
        }

        // Walk back from the newest segment. Each header names the position in an older segment
        // that it continues.
        let mut next = found.keys().next_back().copied();
        let mut limit = None;
        let mut obsolete_below = 0;
        while let Some(id) = next
            && let Some(path) = found.remove(&id)
        {
            let segment = read_header(disk, kind, path, id)?;
            let header = segment.header;
            let continues = header.continues;
            chain.segments.push(ChainSegment { limit, ..segment });
            if continues == LogPos::ZERO {
                break;
            }

            if obsolete::begins_log(disk, &header, &found, needed_from)? {
                obsolete_below = id;
                break;
            }

            // Segments are released oldest first. A predecessor may thus be absent only if all
            // older segments are absent too.
            let previous = continues.segment();
            let has_older = found.range(..previous).next().is_some();
            if has_older && !found.contains_key(&previous) {
                return Err(WalError::MissingSegment {
                    dir: dir.into(),
                    missing: previous,
                    needed_by: id,
                });
            }
            next = Some(previous);
            limit = Some(continues.offset());
        }

        // Segments that the walk did not reach are no longer part of the log. Recovery removes
        // them, so they must not be foreign files.
        for (id, path) in found.range(obsolete_below..) {
            read_header(disk, kind, path.clone(), *id)?;
        }
        chain.segments.reverse();
        chain.superseded = found.into_values().collect();
        Ok(chain)
    }
}

/// Reads a segment's header, and checks that it matches the `id` in the file name.
fn read_header(
    disk: &dyn Disk,
    kind: LogKind,
    path: PathBuf,
    id: u64,
) -> Result<ChainSegment, WalError> {
    let reader = SegmentReader::open(disk.open(&path, OpenMode::Read)?, Some(kind))?;
    let header = *reader.header();
    if header.id != id {
        let expected = format!("segment id {id:016x}, as the file's name says");
        return Err(WalError::corrupt(&path, 16, expected, format!("{:016x}", header.id)));
    }
    Ok(ChainSegment { path, file_bytes: reader.file_len(), header, limit: None })
}

/// A torn tail that recovery cut off.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Cut {
    /// The file.
    pub path: PathBuf,
    /// The offset of the first byte that is not part of the log.
    pub offset: u64,
    /// Bytes from there to the end of the file.
    pub bytes: u64,
    /// Why there is no valid record.
    pub fault: RecordFault,
    /// Whether the file was recycled. The bytes may then be old contents, and no write was torn.
    pub recycled: bool,
}

impl fmt::Display for Cut {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let what = if self.recycled {
            "torn write or stale bytes of a recycled segment"
        } else {
            "torn write"
        };
        write!(f, "{}: {what} at offset {}: {}", self.path.display(), self.offset, self.fault)
    }
}

/// What [`open`] found and did.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct RecoveryReport {
    /// Segments that held the log.
    pub segments: usize,
    /// The number of records replayed to the owner.
    pub records: u64,
    /// Where the log was known to be durable.
    pub durable_to: LogPos,
    /// Where the valid records ended.
    pub end: LogPos,
    /// Records above `durable_to` that were written again: into the new segment, or in place if the
    /// disk was full.
    pub copied_records: u64,
    /// Bytes after `end` that are not zero, if there were any. They are no longer part of the log.
    pub cut: Option<Cut>,
    /// Segments, spares, and temporary files that were removed.
    pub removed: Vec<PathBuf>,
    /// The segment that is written to from now on.
    pub new_segment: u64,
}

impl RecoveryReport {
    /// Whether the open has found a log without a clean end.
    #[doc(hidden)]
    #[must_use]
    pub fn was_left_open(&self) -> bool {
        let is_clean_end = |path: &PathBuf| path.extension().is_some_and(|it| it == "end");
        self.segments > 0 && !self.removed.iter().any(is_clean_end)
    }
}

impl fmt::Display for RecoveryReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { records, segments, durable_to, end, copied_records, new_segment, .. } = self;
        write!(
            f,
            "{records} records in {segments} segments, durable to {durable_to}, end {end}; "
        )?;
        write!(f, "{copied_records} copied into segment {new_segment}")?;
        match &self.cut {
            Some(cut) => write!(f, "; cut: {cut}"),
            None => Ok(()),
        }
    }
}

/// Opens or creates the log in `options.dir`, and passes its records to `visit`, oldest first and
/// without group headers. Each record is durable by the time `visit` sees it. State records may be
/// replayed twice; the last one of a slot is the newest.
///
/// # Errors
/// [`WalError::Corrupt`] and [`WalError::MissingSegment`] when bytes that were durable are not
/// there; [`WalError::WrongKind`] and [`WalError::NewerVersion`] for foreign files; I/O errors; and
/// what `visit` returns. When damage is found nothing in the directory has been changed.
pub fn open(
    disk: &Arc<dyn Disk>,
    mut options: Options,
    visit: &mut Visit<'_>,
) -> Result<(Writer, RecoveryReport), WalError> {
    assert!(
        options.segment_bytes <= MAX_SEGMENT_BYTES,
        "segments are at most 1 GiB: {}",
        options.segment_bytes
    );

    disk.create_dir_all(&options.dir)?;
    if !disk.overwrite_in_place(&options.dir, options.kind.extension()) {
        // Overwriting an old segment may need new space here, so recycling it would not help.
        options.max_spares = 0;
    }

    // 1. Read everything that is known to be durable. This comes before any change, so that a
    //    damaged log remains as it was found.
    let clean_ends = CleanEnds::read(&**disk, &options.dir)?;
    let chain = Chain::of(&**disk, &options)?;
    let mut recovery = Recovery::new(&**disk, &options, visit, &chain);
    let mut tail = recovery.read_durable(&chain, &clean_ends)?;

    // 2. Remove temporary files and spares. The new segment may need their space, or the name of
    //    one of them.
    recovery.remove(chain.leftovers)?;

    // 3. Sync the directory. The new segment refers to the newest one, whose name may be only in
    //    the page cache.
    disk.sync_dir(&options.dir)?;

    // 4. Copy the records after the watermark into a new segment, and replay them from there. A
    //    sync of the old segment would not suffice: after a failed sync, the kernel may consider
    //    its unwritten pages clean.
    let file = recovery.start_new_segment(tail.as_mut())?;

    // 5. Remove what the new segment supersedes. This is last, because these bytes were the only
    //    copy until step 4 was durable. The clean end is outdated before the first append.
    let mut superseded = chain.superseded;
    match tail {
        Some(tail) if !tail.is_kept => superseded.push(tail.segment.path),
        Some(tail) if tail.start() < tail.segment.file_bytes => {
            disk.open(&tail.segment.path, OpenMode::ReadWrite)?.set_len(tail.start())?;
        }
        _ => {}
    }
    superseded.extend(clean_ends.files);
    recovery.remove(superseded)?;

    let Recovery { found, segments, has_reserve, .. } = recovery;
    let writer = Writer::new(Arc::clone(disk), options, segments, file, &found, has_reserve);
    Ok((writer, found.report))
}

/// What [`read`] found in a log.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Contents {
    /// What recovery would find if the log were opened now. No file was removed or created.
    pub report: RecoveryReport,
    /// One past the newest data, after truncations.
    pub next_index: u64,
    /// Whether the log was cut short, which [`Options::accepts_cut`] has allowed.
    pub was_cut: bool,
    pub(super) states: States,
}

impl Contents {
    /// The newest value of a state slot: its `aux` and its payload.
    #[must_use]
    pub fn state(&self, slot: u64) -> Option<(u64, &[u8])> {
        self.states.get(&slot).map(|(aux, payload)| (*aux, payload.as_slice()))
    }
}

/// Replays the same records as [`open`], but changes nothing. The last records may exist only in
/// the page cache, so a power loss can still drop them until the log is opened.
///
/// # Errors
/// The errors of [`open`] that concern the content of the files.
pub fn read(
    disk: &Arc<dyn Disk>,
    options: &Options,
    visit: &mut Visit<'_>,
) -> Result<Contents, WalError> {
    let clean_ends = CleanEnds::read(&**disk, &options.dir)?;
    let chain = Chain::of(&**disk, options)?;
    let mut recovery = Recovery::new(&**disk, options, visit, &chain);
    if let Some(tail) = recovery.read_durable(&chain, &clean_ends)? {
        recovery.replay_until(&mut tail.reader(&**disk)?, tail.end.end)?;
    }
    Ok(recovery.found)
}

/// The records of the newest segment that are above its watermark.
struct Tail {
    segment: ChainSegment,
    end: ScanEnd,
    /// The segment keeps its records below the watermark, and the rest is copied. Otherwise it
    /// holds no data, so the new segment replaces it.
    is_kept: bool,
}

impl Tail {
    const fn start(&self) -> u64 {
        self.end.watermark.durable_to.offset()
    }

    /// The position at which the new segment continues the log.
    const fn continues(&self) -> LogPos {
        if self.is_kept { self.end.watermark.durable_to } else { self.segment.header.continues }
    }

    fn reader(&self, disk: &dyn Disk) -> Result<SegmentReader, WalError> {
        let mut reader = self.segment.reader(disk)?;
        reader.seek(self.start());
        Ok(reader)
    }
}

/// Decides when to log how far a long log has been read (pitfall 46).
struct Progress {
    total: u64,
    done: u64,
    logged: u64,
}

impl Progress {
    const fn new(total: u64) -> Self {
        Self { total, done: 0, logged: 0 }
    }

    /// Records that `bytes` more were read. Returns the percentage when it is time to log it.
    fn read(&mut self, bytes: u64) -> Option<u64> {
        self.done += bytes;
        if self.done - self.logged < RECOVERY_PROGRESS_BYTES {
            return None;
        }
        self.logged = self.done;
        Some(self.done * 100 / self.total.max(1))
    }
}

/// A recovery in progress. It rebuilds the writer's state as it replays records.
struct Recovery<'a, 'v> {
    disk: &'a dyn Disk,
    options: &'a Options,
    visit: &'a mut Visit<'v>,
    found: Contents,
    segments: VecDeque<Segment>,
    has_reserve: bool,
}

impl<'a, 'v> Recovery<'a, 'v> {
    fn new(
        disk: &'a dyn Disk,
        options: &'a Options,
        visit: &'a mut Visit<'v>,
        chain: &Chain,
    ) -> Self {
        let mut found = Contents { was_cut: chain.was_cut, ..Contents::default() };
        found.report.segments = chain.segments.len();
        let has_reserve = chain.has_reserve;
        Self { disk, options, visit, found, segments: VecDeque::new(), has_reserve }
    }

    /// Checks the newest segment, and then replays all records below its watermark.
    fn read_durable(
        &mut self,
        chain: &Chain,
        clean_ends: &CleanEnds,
    ) -> Result<Option<Tail>, WalError> {
        let Some((newest, older)) = chain.segments.split_last() else { return Ok(None) };

        // Data before the oldest segment was either released or lost. The owner can decide which
        // from this index.
        self.found.next_index = chain.segments[0].header.first_index;

        // Scan the newest segment first. Its watermark may be in any group, even after a fault,
        // and decides whether the fault is damage or a torn write.
        let mut reader = newest.reader(self.disk)?;
        let mut has_data = false;
        let mut end = scan(&mut reader, &mut |record| {
            has_data |= matches!(record.kind, RecordKind::Data | RecordKind::Truncate);
            Ok(())
        })?;
        let last = LogPos::new(newest.header.id, end.end);
        self.found.report.end = last;

        // A log that was cut short continues where its records end, if its owner accepts the loss.
        if let Err(cut) = clean_ends.check(&reader, &end) {
            if !self.options.accepts_cut {
                return Err(cut);
            }
            self.found.was_cut = true;
            end.watermark.durable_to = end.watermark.durable_to.min(last);
        }

        // Refuse a log that ends below its watermark, because durable records are missing.
        beachdb_base::planted!(DamageIsCut)
            .then(|| end.watermark.durable_to = end.watermark.durable_to.min(last));
        end.check(&newest.path)?;
        self.found.report.durable_to = end.watermark.durable_to;

        // Zeros after the end are preallocated space. Report any other bytes as cut off.
        if !reader.rest_is_zero()? {
            self.found.report.cut = Some(Cut {
                path: newest.path.clone(),
                offset: end.end,
                // A log that is only read may have grown since its length was taken.
                bytes: newest.file_bytes.saturating_sub(end.end),
                fault: end.fault,
                recycled: newest.header.recycled_from != 0,
            });
        }

        // Replay the older segments, each up to the position where its successor continues.
        let mut progress = Progress::new(chain.segments.iter().map(|s| s.file_bytes).sum());
        for segment in older {
            debug_assert!(segment.limit.is_some(), "only the newest segment has no limit");
            let limit = segment.limit.unwrap_or(0);
            let max_data = self.replay_until(&mut segment.reader(self.disk)?, limit)?;
            self.segments.push_back(segment.kept(limit, max_data));
            if let Some(percent) = progress.read(segment.file_bytes) {
                let dir = &self.options.dir;
                let records = self.found.report.records;
                log::info!("log: replaying dir={dir:?} percent={percent} records={records}");
            }
        }

        // Replay the newest segment up to its watermark. Later records may not be durable, so they
        // wait for the new segment.
        let limit = end.watermark.durable_to.offset();
        reader.seek(SEGMENT_HEADER_BYTES as u64);
        let max_data = self.replay_until(&mut reader, limit)?;

        if has_data {
            self.segments.push_back(Segment { file_bytes: limit, ..newest.kept(limit, max_data) });
        }
        Ok(Some(Tail { segment: newest.clone(), end, is_kept: has_data }))
    }

    /// Replays the records up to the offset `limit`, all of which must be valid. Returns the
    /// highest index of data among them.
    fn replay_until(
        &mut self,
        reader: &mut SegmentReader,
        limit: u64,
    ) -> Result<Option<u64>, WalError> {
        let mut max_data = None;
        while reader.offset() < limit {
            let record = reader.expect_record()?;
            match record.kind {
                RecordKind::Group => continue,
                RecordKind::Data => {
                    max_data = max_data.max(Some(record.index));
                    self.found.next_index = record.index.saturating_add(1);
                }
                RecordKind::Truncate => self.found.next_index = record.index,
                RecordKind::State => {
                    self.found.states.insert(record.index, (record.aux, record.payload.to_vec()));
                }
            }
            self.found.report.records += 1;
            (self.visit)(record)?;
        }

        if reader.offset() == limit {
            return Ok(max_data);
        }
        let expected = "the end of a record at the durable offset".into();
        Err(WalError::corrupt(reader.path(), limit, expected, "the middle of a record".into()))
    }

    /// Creates the segment for new writes. It begins with the records that were not known to be
    /// durable, which are then replayed.
    fn start_new_segment(
        &mut self,
        mut tail: Option<&mut Tail>,
    ) -> Result<Arc<dyn File>, WalError> {
        let id = tail.as_ref().map_or(1, |tail| tail.segment.header.id + 1);
        let temporary = temporary_path(self.options, id);
        let mut made = self.make_segment(tail.as_deref(), id, self.options.preallocate);

        // On a full disk, free the reserve, and retry without preallocation.
        if let Err(WalError::DiskFull { source }) = &made {
            let (dir, error) = (&self.options.dir, source.to_string());
            log::warn!("log: the disk is full, using the reserve dir={dir:?} error={error:?}");
            discard(self.disk, &temporary);
            free_reserve(self.disk, &self.options.dir).map_err(|failure| failure.error)?;
            self.has_reserve = false;
            made = self.make_segment(tail.as_deref(), id, false);
        }

        // If the copy still does not fit, make the records durable in place, and copy nothing.
        if let Err(WalError::DiskFull { .. }) = &made {
            discard(self.disk, &temporary);
            if let Some(tail) = &mut tail {
                self.rewrite_tail_in_place(tail)?;
                self.truncate_after_records(tail)?;
            }
            made = self.make_segment(tail.as_deref(), id, false);
        }
        let (file, end, file_bytes) = match made {
            Err(WalError::DiskFull { source }) => return Err(WalError::Io(source)),
            made => made?,
        };

        // The segment is complete and synced. After the rename it is the newest one of the log.
        let path =
            publish(self.disk, self.options, &temporary, id).map_err(|failure| failure.error)?;

        // Replay the copied records, which are now durable. Reopen the file for that, so that
        // errors name the segment instead of the temporary file.
        let reading = self.disk.open(&path, OpenMode::Read)?;
        let mut reader = SegmentReader::open(reading, Some(self.options.kind))?;
        let max_data = self.replay_until(&mut reader, end)?;

        self.segments.push_back(Segment { id, path, used: end, file_bytes, max_data });
        self.found.report.new_segment = id;
        Ok(file)
    }

    /// Makes the records above the watermark durable in place, and replays them. This is the
    /// fallback when the disk has no space for a copy.
    fn rewrite_tail_in_place(&mut self, tail: &mut Tail) -> Result<(), WalError> {
        let Tail { segment, end, is_kept: true } = tail else { return Ok(()) };

        // Write the same bytes to the same place, so that the sync cannot skip their pages. A crash
        // in the middle leaves the content as it was.
        let from = end.watermark.durable_to.offset();
        let file = self.disk.open(&segment.path, OpenMode::ReadWrite)?;
        for at in (from..end.end).step_by(1 << 20) {
            let mut piece = vec![0; (end.end - at).min(1 << 20) as usize];
            file.read_exact_at(at, &mut piece)?;
            file.write_at(at, &piece)?;
        }
        file.sync_data()?;

        let mut reader = segment.reader(self.disk)?;
        reader.seek(from);
        let records_before = self.found.report.records;
        let max_data = self.replay_until(&mut reader, end.end)?;
        self.found.report.copied_records = self.found.report.records - records_before;

        // The new segment now continues after these records, and has nothing to copy.
        let kept = self.segments.back_mut().expect("a segment with data is kept");
        debug_assert_eq!(kept.id, segment.header.id);
        kept.used = end.end;
        kept.file_bytes = end.end;
        kept.max_data = kept.max_data.max(max_data);
        end.watermark.durable_to = self.found.report.end;
        Ok(())
    }

    /// Frees the space after the newest segment's records, which holds mostly zeros. It may be the
    /// last space on the disk.
    fn truncate_after_records(&self, Tail { segment, end, .. }: &Tail) -> Result<(), WalError> {
        let file = self.disk.open(&segment.path, OpenMode::ReadWrite)?;
        let mut keep = end.end;

        // After a crash, the shorter file must not look cut. So it ends with zeros in the place of
        // the next record's header, and these are durable first.
        let filled = segment.reader(self.disk)?.filled_bytes();
        if filled.is_some_and(|filled| keep < filled) {
            keep = segment.file_bytes.min(keep + RECORD_HEADER_BYTES as u64);
            if !end.fault.is_clean_end() {
                fill_with_zeros(&*file, end.end, keep)?;
            }
            file.sync_data()?;
        }
        Ok(file.set_len(keep)?)
    }

    /// Writes and syncs the new segment under its temporary name. Returns the file, the end of its
    /// records, and its length.
    fn make_segment(
        &mut self,
        tail: Option<&Tail>,
        id: u64,
        preallocate: bool,
    ) -> Result<(Arc<dyn File>, u64, u64), WalError> {
        let path = temporary_path(self.options, id);
        let file = self.disk.open(&path, OpenMode::CreateNew).map_err(Failure::of_write)?;
        let continues = tail.map_or(LogPos::ZERO, Tail::continues);

        // 1. Start with the newest value of each state slot. The tail of a replaced segment may
        //    hold newer values than those replayed so far.
        let mut states = self.found.states.clone();
        if let Some(tail @ Tail { is_kept: false, .. }) = tail {
            let mut reader = tail.reader(self.disk)?;
            while reader.offset() < tail.end.end {
                let record = reader.expect_record()?;
                if record.kind == RecordKind::State {
                    states.insert(record.index, (record.aux, record.payload.to_vec()));
                }
            }
        }
        let mut bytes = writer::preamble(&states, continues);

        // 2. Copy the records above the watermark, as one group, a megabyte at a time.
        let mut at = LogPos::new(id, SEGMENT_HEADER_BYTES as u64);
        let mut copied = 0;
        if let Some(tail @ Tail { is_kept: true, .. }) = tail {
            format::put_record(&mut bytes, RecordKind::Group, 0, continues.0, &[]);
            let mut reader = tail.reader(self.disk)?;
            while reader.offset() < tail.end.end {
                let Record { kind, index, aux, payload, .. } = reader.expect_record()?;
                if kind != RecordKind::Group {
                    format::put_record(&mut bytes, kind, index, aux, payload);
                    copied += 1;
                }
                if bytes.len() >= 1 << 20 {
                    at = write_out(&*file, at, &mut bytes)?;
                }
            }
        }
        let end = write_out(&*file, at, &mut bytes)?.offset();

        // 3. Write the header, now that the end of the records and the file's length are known.
        let file_bytes = if preallocate { end.max(self.options.short_bytes()) } else { end };
        let header = SegmentHeader {
            first_index: self.found.next_index,
            continues,
            born_durable_to: end,
            ..SegmentHeader::new(self.options.kind, id)
        };
        file.write_at(0, &header.encode_filled(file_bytes)).map_err(Failure::of_write)?;

        // 4. Preallocate space for new records, and make the whole file durable.
        fill_with_zeros(&*file, end, file_bytes).map_err(Failure::of_write)?;
        if !beachdb_base::planted!(RecoveryTrustsCache) {
            file.sync_data().map_err(Failure::of_sync)?;
        }
        self.found.report.copied_records += copied;
        Ok((file, end, file_bytes))
    }

    /// Removes files, and syncs the directory so that they stay removed.
    fn remove(&mut self, paths: Vec<PathBuf>) -> Result<(), WalError> {
        if paths.is_empty() {
            return Ok(());
        }
        for path in paths {
            self.disk.remove(&path)?;
            self.found.report.removed.push(path);
        }
        Ok(self.disk.sync_dir(&self.options.dir)?)
    }
}

/// Moves `records` to the position `at` of a new segment, and returns the position after them.
fn write_out(file: &dyn File, at: LogPos, records: &mut Vec<u8>) -> Result<LogPos, Failure> {
    format::seal(records, at);
    file.write_at(at.offset(), records).map_err(Failure::of_write)?;
    Ok(at.plus(records.drain(..).len()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_log_says_how_far_it_is_and_a_short_one_nothing() {
        let mut progress = Progress::new(4 * RECOVERY_PROGRESS_BYTES);
        let half = RECOVERY_PROGRESS_BYTES / 2;
        let logged: Vec<_> = (0..8).map(|_| progress.read(half)).collect();
        assert_eq!(logged, [None, Some(25), None, Some(50), None, Some(75), None, Some(100)]);
        assert_eq!(Progress::new(half).read(half), None);
    }
}
