//! The encoding of records, as specified in `proto-spec/wal.md`.
//!
//! Integers are big-endian. A record's checksum is seeded with its position and covers the header
//! after the checksum field and the payload.
//!
//! The position can be guessed. So a client that controls a value and the moment of a power loss
//! can make the value look like a later group, and recovery then refuses a log that is only torn. A
//! random seed for each log would prevent this, and needs a new format version.

use beachdb_base::checksum;
use beachdb_base::limits::MAX_RECORD_BYTES;
use byteorder::{BigEndian, ByteOrder};
use std::fmt;

/// The format version in the segment header.
pub const VERSION: u32 = 1;
/// Bytes of the segment header; the first record follows it.
pub const SEGMENT_HEADER_BYTES: usize = 64;
/// Bytes of a record's header.
pub const RECORD_HEADER_BYTES: usize = 32;
/// The marker in every record header, which helps to find the next record after damage.
pub(super) const MARKER: [u8; 4] = *b"BREC";
/// Bytes 8..16 of every group header: the marker, the kind, and the reserved bytes.
pub(super) const GROUP_ROW: [u8; 8] = *b"BREC\x01\0\0\0";

/// What a log is for.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum LogKind {
    /// The embedded engine's write-ahead log.
    Wal,
    /// The daemon's Raft log.
    RaftLog,
    /// A manifest (one file, not a chain of segments).
    Manifest,
}

impl LogKind {
    /// All kinds.
    pub const ALL: [Self; 3] = [Self::Wal, Self::RaftLog, Self::Manifest];

    /// The first eight bytes of a file of this kind.
    #[must_use]
    pub const fn magic(self) -> &'static [u8; 8] {
        match self {
            Self::Wal => b"BEACHWAL",
            Self::RaftLog => b"BEACHRLG",
            Self::Manifest => b"BEACHMAN",
        }
    }

    /// The file extension.
    #[must_use]
    pub const fn extension(self) -> &'static str {
        match self {
            Self::Wal => "wal",
            Self::RaftLog => "rlog",
            Self::Manifest => "manifest",
        }
    }

    #[must_use]
    pub(crate) fn from_magic(magic: &[u8]) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.magic() == magic)
    }

    /// The file name of segment `id`.
    #[must_use]
    pub fn file_name(self, id: u64) -> String {
        format!("{id:016x}.{}", self.extension())
    }

    /// The segment id in a file name of this kind.
    #[must_use]
    pub fn parse_file_name(self, name: &str) -> Option<u64> {
        let stem = name.strip_suffix(self.extension())?.strip_suffix('.')?;
        let canonical =
            stem.len() == 16 && !stem.bytes().any(|b| b.is_ascii_uppercase() || b == b'+');
        if canonical { u64::from_str_radix(stem, 16).ok() } else { None }
    }
}

/// A position in a log: a segment and an offset in it. Positions order by time of writing.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct LogPos(pub u64);

impl LogPos {
    /// Before everything.
    pub const ZERO: Self = Self(0);

    /// The position at `offset` of `segment`. Both must fit 32 bits: 2^32 segments are 256 PiB
    /// written.
    #[must_use]
    pub fn new(segment: u64, offset: u64) -> Self {
        assert!(segment <= u64::from(u32::MAX), "segment id {segment} does not fit");
        assert!(offset <= u64::from(u32::MAX), "offset {offset} does not fit");
        Self(segment << 32 | offset)
    }
    /// The segment id.
    #[must_use]
    pub const fn segment(self) -> u64 {
        self.0 >> 32
    }
    /// The offset in the segment's file.
    #[must_use]
    pub const fn offset(self) -> u64 {
        self.0 & 0xffff_ffff
    }
    /// The position `bytes` bytes after this one, in the same segment.
    pub(super) fn plus(self, bytes: usize) -> Self {
        Self::new(self.segment(), self.offset() + bytes as u64)
    }
}

impl fmt::Display for LogPos {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "seg {} @ {}", self.segment(), self.offset())
    }
}

/// What a record is.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
#[repr(u8)]
pub enum RecordKind {
    /// Starts an append group. `aux` is the position up to which the log was durable when it was
    /// written.
    Group = 1,
    /// The owner's data at `index`. `aux` is the term in the Raft log, 0 in the WAL.
    Data = 2,
    /// Drops all data with an index >= `index` before it.
    Truncate = 3,
    /// The owner's state in slot `index`; the newest of a slot wins. Carried into every new
    /// segment.
    State = 4,
}

impl RecordKind {
    /// The kind with this byte.
    #[must_use]
    pub const fn from_byte(byte: u8) -> Option<Self> {
        match byte {
            1 => Some(Self::Group),
            2 => Some(Self::Data),
            3 => Some(Self::Truncate),
            4 => Some(Self::State),
            _ => None,
        }
    }

    /// A name for dumps.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Group => "group",
            Self::Data => "data",
            Self::Truncate => "truncate",
            Self::State => "state",
        }
    }

    const fn max_payload(self) -> usize {
        match self {
            Self::Group | Self::Truncate => 0,
            Self::Data | Self::State => MAX_RECORD_BYTES,
        }
    }
}

/// A record, borrowed from a reader's buffer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Record<'a> {
    /// What it is.
    pub kind: RecordKind,
    /// The index (of data), the first dropped index (of a truncation), or the slot (of state).
    pub index: u64,
    /// See [`RecordKind`].
    pub aux: u64,
    /// The owner's bytes.
    pub payload: &'a [u8],
    /// Where its header starts.
    pub pos: LogPos,
}

/// Bytes that a record takes in the log.
#[must_use]
pub const fn record_bytes(payload: usize) -> usize {
    RECORD_HEADER_BYTES + payload.next_multiple_of(8)
}

/// Appends an unsealed record to `out`.
pub(super) fn put_record(
    out: &mut Vec<u8>,
    kind: RecordKind,
    index: u64,
    aux: u64,
    payload: &[u8],
) {
    assert!(
        payload.len() <= kind.max_payload(),
        "a {} record of {} bytes is over the limit",
        kind.name(),
        payload.len()
    );
    let mut header = [0u8; RECORD_HEADER_BYTES];
    BigEndian::write_u32(&mut header[4..8], payload.len() as u32);
    header[8..12].copy_from_slice(&MARKER);
    header[12] = kind as u8;
    BigEndian::write_u64(&mut header[16..24], index);
    BigEndian::write_u64(&mut header[24..32], aux);
    out.reserve(record_bytes(payload.len()));
    out.extend_from_slice(&header);
    out.extend_from_slice(payload);
    let padding = record_bytes(payload.len()) - RECORD_HEADER_BYTES - payload.len();
    out.extend_from_slice(&[0u8; 8][..padding]);
}

/// Seals the records in `bytes`: fills in their checksums for the log position `pos`.
pub(super) fn seal(bytes: &mut [u8], pos: LogPos) {
    let mut at = 0;
    while at < bytes.len() {
        let len = BigEndian::read_u32(&bytes[at + 4..at + 8]) as usize;
        let record = &mut bytes[at..at + RECORD_HEADER_BYTES + len];
        let crc = record_checksum(pos.plus(at), record);
        BigEndian::write_u32(&mut record[..4], crc);
        at += record_bytes(len);
    }
    assert_eq!(at, bytes.len(), "records fill the group");
}

/// Slot, aux, and payload of the state record at `at` in `group`, which this process made.
pub(super) fn state_at(group: &[u8], at: usize) -> (u64, u64, &[u8]) {
    let record = &group[at..];
    let len = BigEndian::read_u32(&record[4..8]) as usize;
    let slot = BigEndian::read_u64(&record[16..24]);
    let aux = BigEndian::read_u64(&record[24..32]);
    (slot, aux, &record[RECORD_HEADER_BYTES..RECORD_HEADER_BYTES + len])
}

/// Sets the watermark of the group header at the start of `bytes` (before sealing).
pub(super) fn set_watermark(bytes: &mut [u8], durable_to: LogPos) {
    assert_eq!(&bytes[8..16], &GROUP_ROW, "a group header is at the start of a group");
    BigEndian::write_u64(&mut bytes[24..32], durable_to.0);
}

fn record_checksum(pos: LogPos, record: &[u8]) -> u32 {
    checksum::extend(checksum::seeded(pos.0), &record[4..])
}

/// Checks the fixed fields of a header and the limits of its length, so that the payload may be
/// read. Returns the kind and the payload's length. The checksum is not verified yet.
pub(super) fn check_header(
    header: &[u8; RECORD_HEADER_BYTES],
) -> Result<(RecordKind, usize), RecordFault> {
    if header[8..12] != MARKER {
        let zeros = header.iter().all(|&b| b == 0);
        let found = [header[8], header[9], header[10], header[11]];
        return Err(if zeros { RecordFault::Zeros } else { RecordFault::Marker { found } });
    }
    let kind = RecordKind::from_byte(header[12]).ok_or(RecordFault::Kind { found: header[12] })?;
    if header[13..16] != [0; 3] {
        return Err(RecordFault::Reserved);
    }
    let len = BigEndian::read_u32(&header[4..8]);
    if len as usize > kind.max_payload() {
        return Err(RecordFault::Length { found: len, max: kind.max_payload() as u32 });
    }
    Ok((kind, len as usize))
}

/// Decodes the whole record in `bytes` (header, payload, padding; exactly [`record_bytes`] long) at
/// `pos`.
pub(super) fn decode_record(
    bytes: &[u8],
    (kind, len): (RecordKind, usize),
    pos: LogPos,
) -> Result<Record<'_>, RecordFault> {
    let (record, padding) = bytes.split_at(RECORD_HEADER_BYTES + len);
    let expected = record_checksum(pos, record);
    let found = BigEndian::read_u32(&record[..4]);
    if expected != found {
        return Err(RecordFault::Checksum { expected, found });
    }
    if padding.iter().any(|&b| b != 0) {
        return Err(RecordFault::Reserved);
    }
    let index = BigEndian::read_u64(&record[16..24]);
    let aux = BigEndian::read_u64(&record[24..32]);
    if kind == RecordKind::Group && aux > pos.0 {
        return Err(RecordFault::Watermark { found: LogPos(aux) });
    }
    Ok(Record { kind, index, aux, payload: &record[RECORD_HEADER_BYTES..], pos })
}

/// Whether logs of `kind` record their filled lengths and their clean end.
pub(super) fn records_its_end(kind: LogKind) -> bool {
    kind != LogKind::Manifest
}

/// Why the bytes at some offset are not a record. Whether that is the log's end, a torn write, or
/// damage is decided by the watermarks ([`super::recovery`]), never by the fault itself.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("expected {}, found {}", self.expected(), self.found())]
pub enum RecordFault {
    /// The file ends where a record could start.
    EndOfFile,
    /// Zeros: the zero-filled rest of a segment.
    Zeros,
    /// The file ends inside the record.
    CutShort {
        /// Bytes that the record needs.
        need: u64,
        /// Bytes that the file has from here.
        have: u64,
    },
    /// The marker is missing.
    Marker {
        /// The four bytes in its place.
        found: [u8; 4],
    },
    /// An unknown record kind.
    Kind {
        /// The byte.
        found: u8,
    },
    /// Reserved bytes or padding are not zero.
    Reserved,
    /// A length beyond the limit, or not allowed for the kind.
    Length {
        /// The length field.
        found: u32,
        /// The longest allowed.
        max: u32,
    },
    /// The checksum does not match.
    Checksum {
        /// The checksum computed from the bytes.
        expected: u32,
        /// The checksum stored in the header.
        found: u32,
    },
    /// A group claims that the log was durable beyond the group's own position.
    Watermark {
        /// The claim.
        found: LogPos,
    },
}

impl RecordFault {
    /// Whether this is how an undisturbed log ends.
    #[must_use]
    pub const fn is_clean_end(self) -> bool {
        matches!(self, Self::EndOfFile | Self::Zeros)
    }

    /// What should have been there.
    #[must_use]
    pub fn expected(&self) -> String {
        match self {
            Self::EndOfFile | Self::Zeros => "a record".into(),
            Self::CutShort { need, .. } => format!("a record of {need} bytes"),
            Self::Marker { .. } => format!("the record marker {}", hex(&MARKER)),
            Self::Kind { .. } => "a record kind from 1 to 4".into(),
            Self::Reserved => "zeros in the reserved bytes and the padding".into(),
            Self::Length { max, .. } => format!("a payload of at most {max} bytes"),
            Self::Checksum { expected, .. } => format!("checksum {expected:08x}"),
            Self::Watermark { .. } => "a watermark below its group".into(),
        }
    }

    /// What was there.
    #[must_use]
    pub fn found(&self) -> String {
        match self {
            Self::EndOfFile => "the end of the file".into(),
            Self::Zeros => "zeros".into(),
            Self::CutShort { have, .. } => format!("the end of the file after {have} bytes"),
            Self::Marker { found } => hex(found),
            Self::Kind { found } => format!("kind {found}"),
            Self::Reserved => "something else".into(),
            Self::Length { found, .. } => format!("length {found}"),
            Self::Checksum { found, .. } => format!("{found:08x} in the header"),
            Self::Watermark { found } => format!("watermark {found}"),
        }
    }
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|b| format!("{b:02x}")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn record_kinds_have_a_byte_and_a_name() {
        use RecordKind::{Data, Group, State, Truncate};
        let kinds = [(Group, "group"), (Data, "data"), (Truncate, "truncate"), (State, "state")];
        for (kind, name) in kinds {
            assert_eq!((RecordKind::from_byte(kind as u8), kind.name()), (Some(kind), name));
        }
        assert_eq!((RecordKind::from_byte(0), RecordKind::from_byte(5)), (None, None));
    }

    #[test]
    fn a_header_without_the_marker_is_zeros_or_something_else() {
        let mut header = [0; RECORD_HEADER_BYTES];
        assert_eq!(check_header(&header).unwrap_err(), RecordFault::Zeros);
        header[31] = 1;
        assert_eq!(check_header(&header).unwrap_err(), RecordFault::Marker { found: [0; 4] });
    }

    #[test]
    fn a_group_cannot_say_that_the_log_was_durable_behind_itself() {
        let at = |offset| LogPos::new(1, offset);
        let decode = |durable_to| {
            let mut group = Vec::new();
            put_record(&mut group, RecordKind::Group, 0, 0, &[]);
            set_watermark(&mut group, durable_to);
            seal(&mut group, at(64));
            let raw = check_header(group.first_chunk().unwrap()).unwrap();
            decode_record(&group, raw, at(64)).map(|record| LogPos(record.aux))
        };
        assert_eq!(decode(at(64)), Ok(at(64)));
        assert_eq!(decode(at(72)), Err(RecordFault::Watermark { found: at(72) }));
    }
}
