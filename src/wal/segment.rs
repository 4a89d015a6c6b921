//! One segment file: [`SegmentReader`] streams its records, [`scan`] reads it whole and judges its
//! end, and [`SegmentWriter`] writes a log that is a single file (the manifest).
//!
//! A reader holds one window of the file in memory: 256 KiB, or the one record that is larger.

use super::error::WalError;
use super::files::fill_with_zeros;
use super::format::{
    self, GROUP_ROW, LogKind, LogPos, RECORD_HEADER_BYTES, Record, RecordFault, RecordKind,
    SEGMENT_HEADER_BYTES, record_bytes,
};
use super::segment_header::{SegmentHeader, filled_bytes};
use beachdb_env::{Disk, File, IoError, IoResult, OpenMode};
use std::path::{Path, PathBuf};
use std::sync::Arc;

const WINDOW_BYTES: usize = 256 << 10;
/// File systems allocate space in blocks of this size.
const BLOCK_BYTES: u64 = 4 << 10;
/// A position holds a 32-bit offset that is a multiple of 8, so a segment cannot be longer.
const MAX_FILE_BYTES: u64 = 0xffff_fff8;

/// Streams the records of one segment file.
#[derive(Debug)]
pub struct SegmentReader {
    file: Arc<dyn File>,
    header: SegmentHeader,
    filled_bytes: u64,
    file_len: u64,
    /// Where the next record starts.
    offset: u64,
    window: Vec<u8>,
    /// The file offset of `window[0]`.
    window_at: u64,
}

impl SegmentReader {
    /// Reads the header of `file`, which must be of `kind` (`None` accepts any kind). The reader
    /// starts at the first record.
    pub fn open(file: Arc<dyn File>, kind: Option<LogKind>) -> Result<Self, WalError> {
        let file_len = file.len()?.min(MAX_FILE_BYTES);
        let mut bytes = [0u8; SEGMENT_HEADER_BYTES];
        let got = file.read_at(0, &mut bytes)?;
        let header = SegmentHeader::decode(&bytes[..got], kind, file.path())?;
        let offset = SEGMENT_HEADER_BYTES as u64;
        let filled_bytes = filled_bytes(&bytes);
        Ok(Self { file, header, filled_bytes, file_len, offset, window: Vec::new(), window_at: 0 })
    }

    /// The segment's header.
    #[must_use]
    pub const fn header(&self) -> &SegmentHeader {
        &self.header
    }
    /// The file's length when it got its name, if the header records that.
    #[must_use]
    pub const fn filled_bytes(&self) -> Option<u64> {
        if self.filled_bytes == 0 { None } else { Some(self.filled_bytes) }
    }
    /// The file's path.
    #[must_use]
    pub fn path(&self) -> &Path {
        self.file.path()
    }
    /// The file's length when it was last looked at, at most 4 GiB.
    #[must_use]
    pub const fn file_len(&self) -> u64 {
        self.file_len
    }
    /// Where the next record starts.
    #[must_use]
    pub const fn offset(&self) -> u64 {
        self.offset
    }
    /// Moves to the record at `offset`.
    pub const fn seek(&mut self, offset: u64) {
        self.offset = offset;
    }

    /// The next record, or why there is none; the reader then stays where it is. The outer error is
    /// a failed read.
    pub fn next_record(&mut self) -> IoResult<Result<Record<'_>, RecordFault>> {
        let at = self.offset;
        let have = self.file_len.saturating_sub(at);
        if have == 0 {
            return Ok(Err(RecordFault::EndOfFile));
        }
        if have < RECORD_HEADER_BYTES as u64 {
            let rest = self.fill(at, have as usize)?;
            let zeros = rest.iter().all(|&b| b == 0);
            let need = RECORD_HEADER_BYTES as u64;
            return Ok(Err(if zeros {
                RecordFault::Zeros
            } else {
                RecordFault::CutShort { need, have }
            }));
        }
        let header = self.fill(at, RECORD_HEADER_BYTES)?;
        let header = header.first_chunk().expect("filled to the length of a header");
        let raw @ (_, len) = match format::check_header(header) {
            Ok(raw) => raw,
            Err(fault) => return Ok(Err(fault)),
        };
        let need = record_bytes(len) as u64;
        if have < need {
            return Ok(Err(RecordFault::CutShort { need, have }));
        }
        let pos = LogPos::new(self.header.id, at);
        self.fill(at, need as usize)?;
        let start = (at - self.window_at) as usize;
        Ok(format::decode_record(&self.window[start..start + need as usize], raw, pos)
            .inspect(|_| self.offset = at + need))
    }

    /// The next record, where the log is known to be durable. A fault is therefore corruption.
    pub fn expect_record(&mut self) -> Result<Record<'_>, WalError> {
        let file = Arc::clone(&self.file);
        let offset = self.offset;
        self.next_record()?.map_err(|fault| {
            WalError::corrupt(file.path(), offset, fault.expected(), fault.found())
        })
    }

    /// The first valid group header at or after `from`. Groups are found by their marker at any
    /// multiple of 8, whatever is before them.
    pub fn find_group(&mut self, from: u64) -> IoResult<Option<Watermark>> {
        self.find_group_before(from, u64::MAX)
    }

    /// Like [`Self::find_group`], but stops at the end of the window that reaches `until`.
    fn find_group_before(&mut self, from: u64, until: u64) -> IoResult<Option<Watermark>> {
        let mut at = from.next_multiple_of(8);
        let id = self.header.id;
        while at + RECORD_HEADER_BYTES as u64 <= self.file_len && at < until {
            let window = self.fill(at, RECORD_HEADER_BYTES)?;
            for header in window.windows(RECORD_HEADER_BYTES).step_by(8) {
                if header[8..16] == GROUP_ROW {
                    let header = header.first_chunk().expect("a header's length");
                    let group = LogPos::new(id, at);
                    if let Ok(raw) = format::check_header(header)
                        && let Ok(record) = format::decode_record(header, raw, group)
                    {
                        return Ok(Some(Watermark { group, durable_to: LogPos(record.aux) }));
                    }
                }
                at += 8;
            }
        }
        Ok(None)
    }

    /// Raises `watermark` to the highest one in valid groups at or after `from`. The search stops
    /// soon after `until`. Returns the offset at which to resume.
    pub(super) fn raise_watermark(
        &mut self,
        watermark: &mut Watermark,
        mut from: u64,
        until: u64,
    ) -> IoResult<u64> {
        while let Some(found) = self.find_group_before(from, until)? {
            watermark.raise(found);
            from = found.group.offset() + 8;
        }
        Ok(from.max(until))
    }

    /// Whether anything but zeros follows the present position.
    pub fn rest_is_zero(&mut self) -> IoResult<bool> {
        // A fold can process many bytes at once, unlike a search for the first nonzero byte.
        let is_zero = |piece: &[u8]| piece.iter().fold(0_u8, |all, byte| all | byte) == 0;
        let mut at = self.offset;
        while at < self.file_len {
            let window = self.fill(at, 1)?;
            if !window.chunks(4096).all(is_zero) {
                return Ok(false);
            }
            at += window.len() as u64;
        }
        Ok(true)
    }

    /// Whether a record now exists where `end` found none, which means that a writer is active.
    /// Discards the buffered window, so that later reads see the current file.
    pub fn has_grown(&mut self, end: &ScanEnd) -> IoResult<bool> {
        self.file_len = self.file.len()?.min(MAX_FILE_BYTES);
        self.window.clear();
        self.offset = end.end;
        Ok(self.next_record()?.is_ok())
    }

    /// Returns the window from `at` on, with at least `len` bytes. They must be inside the file.
    fn fill(&mut self, at: u64, len: usize) -> IoResult<&[u8]> {
        let end = at + len as u64;
        debug_assert!(end <= self.file_len, "{at}..{end} of {}", self.file_len);
        let window_end = self.window_at + self.window.len() as u64;
        if at < self.window_at || end > window_end {
            let want = (len.max(WINDOW_BYTES) as u64).min(self.file_len - at) as usize;
            self.window.resize(want, 0);
            self.window_at = at;
            if let Err(error) = self.file.read_exact_at(at, &mut self.window) {
                self.window.clear();
                return Err(error);
            }
        }
        Ok(&self.window[(at - self.window_at) as usize..])
    }
}

/// A claim that the log was durable up to a position, and the group that makes it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Watermark {
    /// The group that says so (or the start of the segment, for its birth mark).
    pub group: LogPos,
    /// Everything before this was durable.
    pub durable_to: LogPos,
}

impl Watermark {
    /// Keeps the higher watermark, or the current one if they are equal.
    fn raise(&mut self, other: Self) {
        if other.durable_to > self.durable_to {
            *self = other;
        }
    }
}

/// Where the records of a segment end, and why.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ScanEnd {
    /// The offset after the last record.
    pub end: u64,
    /// What is there instead of a record.
    pub fault: RecordFault,
    /// The highest watermark in this file, including those of groups after `end`.
    pub watermark: Watermark,
}

impl ScanEnd {
    /// Whether records that were durable are missing: the fault is damage, not a torn write.
    #[must_use]
    pub fn is_damage(&self) -> bool {
        self.watermark.durable_to.offset() > self.end
    }

    /// The error for damage; nothing for a torn tail.
    pub fn check(&self, path: &Path) -> Result<(), WalError> {
        if !self.is_damage() {
            return Ok(());
        }
        let expected = format!(
            "{} (the group at offset {} records that the log was durable up to offset {})",
            self.fault.expected(),
            self.watermark.group.offset(),
            self.watermark.durable_to.offset()
        );
        Err(WalError::corrupt(path, self.end, expected, self.fault.found()))
    }
}

/// Passes every record of a segment to `visit`, including group headers, and returns how the
/// segment ends. Only a failed read or `visit` causes an error. [`ScanEnd::check`] reports damage.
pub fn scan(
    reader: &mut SegmentReader,
    visit: &mut dyn FnMut(Record<'_>) -> Result<(), WalError>,
) -> Result<ScanEnd, WalError> {
    let id = reader.header.id;
    let mut watermark = Watermark {
        group: LogPos::new(id, 0),
        durable_to: LogPos::new(id, reader.header.born_durable_to),
    };
    let fault = loop {
        match reader.next_record()? {
            Ok(record) => {
                if record.kind == RecordKind::Group {
                    let group = record.pos;
                    let durable_to = LogPos(record.aux);
                    watermark.raise(Watermark { group, durable_to });
                }
                visit(record)?;
            }
            Err(fault) => break fault,
        }
    };
    reader.raise_watermark(&mut watermark, reader.offset, u64::MAX)?;
    Ok(ScanEnd { end: reader.offset, fault, watermark })
}

/// Writes a log that is one file: create it under a temporary name, rename it when its start is
/// durable ([`SegmentWriter::create`] syncs it), then append and [`SegmentWriter::commit`].
/// Blocking; for a job.
#[derive(Debug)]
pub struct SegmentWriter {
    file: Arc<dyn File>,
    /// Where the file is now.
    path: PathBuf,
    id: u64,
    /// The end of what is durable, which is where the next group goes.
    durable_to: u64,
    /// The end of the zeros that [`SegmentWriter::preallocate`] has written.
    filled_to: u64,
    group: Vec<u8>,
    failed: bool,
}

impl SegmentWriter {
    /// Creates `path` as file `id` of `kind`, holding one group of `records` (kind, index, aux,
    /// payload), and syncs it. The caller renames it, says so ([`SegmentWriter::renamed`]), and
    /// syncs the directory.
    pub fn create(
        disk: &dyn Disk,
        path: &Path,
        kind: LogKind,
        id: u64,
        records: &[(RecordKind, u64, u64, &[u8])],
    ) -> Result<Self, WalError> {
        let mut group = new_group();
        for &(kind, index, aux, payload) in records {
            format::put_record(&mut group, kind, index, aux, payload);
        }
        let start = SEGMENT_HEADER_BYTES as u64;
        let durable_to = start + group.len() as u64;
        let header = SegmentHeader { born_durable_to: durable_to, ..SegmentHeader::new(kind, id) };
        format::seal(&mut group, LogPos::new(id, start));
        let mut bytes = header.encode().to_vec();
        bytes.extend_from_slice(&group);
        let file = disk.open(path, OpenMode::CreateNew)?;
        file.write_at(0, &bytes)?;
        file.sync_data()?;
        let path = path.to_path_buf();
        Ok(Self { file, path, id, durable_to, filled_to: 0, group: new_group(), failed: false })
    }

    /// Records the file's new path, for error messages.
    pub fn renamed(&mut self, path: PathBuf) {
        self.path = path;
    }

    /// Adds a record to the next group, in memory.
    pub fn append(&mut self, kind: RecordKind, index: u64, aux: u64, payload: &[u8]) {
        format::put_record(&mut self.group, kind, index, aux, payload);
    }

    /// Writes zeros up to at least `bytes` after the last group, so that later groups can be
    /// written when the disk is full. It stops without an error if the disk is full already. After
    /// any other error the writer accepts no more groups.
    pub fn preallocate(&mut self, bytes: u64) -> Result<(), WalError> {
        self.check_not_failed()?;
        let from = self.filled_to.max(self.durable_to);
        let to = (self.durable_to + bytes).next_multiple_of(BLOCK_BYTES);
        match fill_with_zeros(&*self.file, from, to) {
            Ok(()) => self.filled_to = from.max(to),
            Err(error) if error.is_disk_full() => {}
            Err(error) => return Err(self.fail(error)),
        }
        Ok(())
    }

    /// Writes the group and syncs the file. After [`WalError::DiskFull`] it may be called again
    /// with the same group. After any other error the writer accepts no more groups.
    pub fn commit(&mut self) -> Result<(), WalError> {
        self.check_not_failed()?;
        let pos = LogPos::new(self.id, self.durable_to);
        format::set_watermark(&mut self.group, pos);
        format::seal(&mut self.group, pos);
        match self.file.write_at(self.durable_to, &self.group) {
            Ok(()) => {}
            Err(error) if error.is_disk_full() => {
                return Err(WalError::DiskFull { source: self.named(error) });
            }
            Err(error) => return Err(self.fail(error)),
        }
        self.file.sync_data().map_err(|error| self.fail(error))?;
        self.durable_to += self.group.len() as u64;
        self.group.truncate(RECORD_HEADER_BYTES);
        Ok(())
    }

    fn check_not_failed(&self) -> Result<(), WalError> {
        if self.failed {
            return Err(WalError::Poisoned {
                first: format!("{}: an earlier commit failed", self.path.display()),
            });
        }
        Ok(())
    }

    fn fail(&mut self, error: IoError) -> WalError {
        self.failed = true;
        self.named(error).into()
    }

    /// The error with the present name of the file.
    fn named(&self, error: IoError) -> IoError {
        IoError { path: self.path.clone(), ..error }
    }

    /// Bytes that are durable.
    #[must_use]
    pub const fn durable_bytes(&self) -> u64 {
        self.durable_to
    }
}

pub(super) fn new_group() -> Vec<u8> {
    let mut group = Vec::new();
    format::put_record(&mut group, RecordKind::Group, 0, 0, &[]);
    group
}

#[cfg(test)]
mod tests {
    use super::*;
    use beachdb_env::sim::{FailKind, FailOn, FailPoint, OpKind, SimDisk};

    /// Segment 1 of a log, with one group for each of these offsets: up to there, it says, the log
    /// was durable. A group has 72 bytes, 40 of them a record of data.
    fn segment_with(watermarks: &[u64]) -> Vec<u8> {
        let header = SegmentHeader {
            kind: LogKind::Wal,
            id: 1,
            first_index: 0,
            continues: LogPos::ZERO,
            born_durable_to: 64,
            recycled_from: 0,
        };
        let mut bytes = header.encode().to_vec();
        for &durable_to in watermarks {
            let mut group = new_group();
            format::put_record(&mut group, RecordKind::Data, 1, 0, &[7; 8]);
            format::set_watermark(&mut group, LogPos::new(1, durable_to));
            format::seal(&mut group, LogPos::new(1, bytes.len() as u64));
            bytes.extend_from_slice(&group);
        }
        bytes
    }

    fn read(disk: &SimDisk, bytes: &[u8]) -> SegmentReader {
        disk.write_file("/a.wal", bytes);
        SegmentReader::open(disk.open("/a.wal".as_ref(), OpenMode::Read).unwrap(), None).unwrap()
    }

    fn end_of(bytes: &[u8]) -> ScanEnd {
        scan(&mut read(&SimDisk::new(1), bytes), &mut |_| Ok(())).unwrap()
    }

    #[test]
    fn a_file_cut_at_any_byte_ends_with_its_last_whole_record() {
        let bytes = segment_with(&[64, 64]);
        // Each record: where it starts, and its length.
        let records = [(64, 32), (96, 40), (136, 32), (168, 40)];
        assert_eq!(bytes.len(), 208);
        for (start, len) in records {
            let ScanEnd { end, fault, .. } = end_of(&bytes[..start]);
            assert_eq!((end, fault), (start as u64, RecordFault::EndOfFile));
            for have in 1..len {
                let ScanEnd { end, fault, .. } = end_of(&bytes[..start + have]);
                // How long the record is to be is known from its header.
                let need = if have < RECORD_HEADER_BYTES { 32 } else { len as u64 };
                let expected = RecordFault::CutShort { need, have: have as u64 };
                assert_eq!((end, fault), (start as u64, expected));
            }
        }
    }

    #[test]
    fn zeros_of_any_length_are_a_clean_end() {
        for zeros in [1, 8, 31, 32, 33, 500] {
            let mut bytes = segment_with(&[64]);
            let end = bytes.len();
            bytes.resize(end + zeros, 0);
            let mut reader = read(&SimDisk::new(1), &bytes);
            let found = scan(&mut reader, &mut |_| Ok(())).unwrap();
            assert_eq!((found.end, found.fault), (end as u64, RecordFault::Zeros), "{zeros}");
            assert!(reader.rest_is_zero().unwrap());
        }
    }

    #[test]
    fn bytes_that_are_all_the_same_are_not_zeros() {
        let mut bytes = segment_with(&[]);
        bytes.extend_from_slice(&[1; 8]);
        assert!(!read(&SimDisk::new(1), &bytes).rest_is_zero().unwrap());
    }

    #[test]
    fn the_highest_watermark_counts_and_of_equal_ones_the_first() {
        let at = |offset| LogPos::new(1, offset);
        let birth_mark = Watermark { group: at(0), durable_to: at(64) };
        assert_eq!(end_of(&segment_with(&[64, 64])).watermark, birth_mark);

        let mut bytes = segment_with(&[64, 136, 136, 280, 280]);
        let highest = Watermark { group: at(280), durable_to: at(280) };
        let whole = end_of(&bytes);
        assert_eq!((whole.end, whole.watermark, whole.is_damage()), (424, highest, false));
        // The record of the first group: what follows it is found all the same.
        bytes[130] ^= 1;
        let damaged = end_of(&bytes);
        assert_eq!((damaged.end, damaged.watermark, damaged.is_damage()), (96, highest, true));
    }

    #[test]
    fn scan_finds_watermarks_after_every_kind_of_fault() {
        // Only the last group proves that the record at 96 was durable.
        let whole = segment_with(&[64, 64, 208]);
        let mut zeroed = whole.clone();
        zeroed[96..136].fill(0);
        assert_eq!(end_of(&zeroed).fault, RecordFault::Zeros);

        let flipped = (96..136).map(|at| {
            let mut bytes = whole.clone();
            bytes[at] ^= 1;
            bytes
        });
        for bytes in flipped.chain([zeroed]) {
            let ScanEnd { end, fault, watermark } = end_of(&bytes);
            assert_eq!(end, 96, "the end at {fault:?}");
            assert_eq!(watermark.durable_to.offset(), 208, "the watermark after {fault:?}");
        }
    }

    #[test]
    fn scan_counts_the_watermark_of_the_header() {
        let disk = SimDisk::new(1);
        let records = [(RecordKind::Data, 1, 0, &[7_u8; 8][..])];
        SegmentWriter::create(&disk, "/a".as_ref(), LogKind::Manifest, 1, &records).unwrap();
        let bytes = disk.read_file("/a").unwrap();
        for len in SEGMENT_HEADER_BYTES..bytes.len() {
            assert!(end_of(&bytes[..len]).is_damage(), "a cut at {len} loses a durable record");
        }
    }

    #[test]
    fn scan_returns_a_read_error() {
        let whole = segment_with(&[64].repeat(WINDOW_BYTES / 72 + 10));
        let mut damaged = whole.clone();
        damaged[130] ^= 1;

        // In the damaged file, the search for watermarks reads the second window.
        for (bytes, nth) in [(&whole, 0), (&whole, 1), (&damaged, 1)] {
            let disk = SimDisk::new(1);
            let mut reader = read(&disk, bytes);
            let on = FailOn::Matching { op: Some(OpKind::Read), path: String::new(), nth };
            disk.fail(FailPoint { on, error: FailKind::Eio, forever: false });
            let result = scan(&mut reader, &mut |_| Ok(()));
            assert!(
                matches!(result, Err(WalError::Io(_))),
                "read {nth} failed, but got {result:?}"
            );
        }
    }

    #[test]
    fn scan_visits_each_record_until_the_visitor_fails() {
        let mut reader = read(&SimDisk::new(1), &segment_with(&[64; 3]));
        let mut visited = Vec::new();
        let result = scan(&mut reader, &mut |record| {
            visited.push(record.pos.offset());
            if record.pos.offset() == 168 {
                return Err(WalError::Poisoned { first: "the visitor failed".into() });
            }
            Ok(())
        });
        assert_eq!(visited, [64, 96, 136, 168]);
        assert!(matches!(result, Err(WalError::Poisoned { .. })), "{result:?}");
    }

    #[test]
    fn what_lies_many_windows_behind_is_found() {
        let mut bytes = segment_with(&[]);
        let far = 3 * WINDOW_BYTES;
        bytes.resize(far, 0);
        let group = LogPos::new(1, far as u64);
        let durable_to = LogPos::new(1, 64);
        let mut last = new_group();
        format::set_watermark(&mut last, durable_to);
        format::seal(&mut last, group);
        bytes.extend_from_slice(&last);
        let mut reader = read(&SimDisk::new(1), &bytes);
        assert!(!reader.rest_is_zero().unwrap());
        assert_eq!(reader.find_group(64).unwrap(), Some(Watermark { group, durable_to }));
        assert_eq!(reader.find_group_before(far as u64, far as u64).unwrap(), None);
    }

    #[test]
    fn what_is_written_behind_the_end_meanwhile_is_seen() {
        let bytes = segment_with(&[64, 64]);
        let disk = SimDisk::new(1);
        // Up to where the second group begins.
        let mut reader = read(&disk, &bytes[..136]);
        let end = scan(&mut reader, &mut |_| Ok(())).unwrap();
        assert!(!reader.has_grown(&end).unwrap());
        let file = disk.open("/a.wal".as_ref(), OpenMode::ReadWrite).unwrap();
        file.write_at(136, &bytes[136..]).unwrap();
        assert!(reader.has_grown(&end).unwrap());
    }

    #[test]
    fn errors_name_the_file_as_it_is_called_now() {
        let disk = SimDisk::new(1);
        let created = Path::new("/a.tmp");
        let mut writer = SegmentWriter::create(&disk, created, LogKind::Manifest, 1, &[]).unwrap();
        writer.renamed("/a".into());
        disk.fail_next_sync("a.tmp");
        let error = writer.commit().unwrap_err();
        assert!(error.to_string().starts_with("fdatasync /a: "), "{error}");
    }

    #[test]
    fn groups_fit_into_preallocated_zeros_on_a_full_disk() {
        let disk = SimDisk::new(1);
        let mut writer =
            SegmentWriter::create(&disk, "/a".as_ref(), LogKind::Manifest, 1, &[]).unwrap();
        disk.set_capacity(Some(disk.used_bytes() + BLOCK_BYTES));
        writer.preallocate(3 * BLOCK_BYTES).expect("a part of it fits");
        writer.append(RecordKind::Data, 1, 0, &[7; 6_000]);
        writer.commit().unwrap();
        writer.preallocate(3 * BLOCK_BYTES).expect("nothing more fits");
        let end = end_of(&disk.read_file("/a").unwrap());
        assert_eq!((end.end, end.fault), (writer.durable_bytes(), RecordFault::Zeros));
        writer.append(RecordKind::Data, 2, 0, &[7; 6_000]);
        assert!(matches!(writer.commit(), Err(WalError::DiskFull { .. })));
    }

    #[test]
    fn a_failed_preallocation_is_final() {
        let disk = SimDisk::new(1);
        let mut writer =
            SegmentWriter::create(&disk, "/a".as_ref(), LogKind::Manifest, 1, &[]).unwrap();
        let on = FailOn::Matching { op: Some(OpKind::Write), path: String::new(), nth: 0 };
        disk.fail(FailPoint { on, error: FailKind::Eio, forever: false });
        assert!(writer.preallocate(BLOCK_BYTES).is_err());
        assert!(matches!(writer.commit(), Err(WalError::Poisoned { .. })));
    }

    #[test]
    fn a_file_is_read_once_also_behind_damage() {
        let whole = segment_with(&[64; 20]);
        let mut damaged = whole.clone();
        damaged[130] ^= 1;
        for bytes in [whole, damaged] {
            let disk = SimDisk::new(1);
            let mut reader = read(&disk, &bytes);
            let on = FailOn::Matching { op: Some(OpKind::Read), path: String::new(), nth: 1 };
            disk.fail(FailPoint { on, error: FailKind::Eio, forever: true });
            scan(&mut reader, &mut |_| Ok(())).expect("one read is enough");
        }
    }
}
