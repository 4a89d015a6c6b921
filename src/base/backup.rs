//! A backup: one file with the sstables of each region, and the requests that download them.
//!
//! ```text
//!  magic │ REGION head │ DATA │ DATA │ … │ REGION head │ DATA │ … │ END
//! ```
//!
//! Layout: `proto-spec/backup.md`.
//!
//! Invariants:
//! - The checksum of a record also covers all earlier records, so no record can be dropped or
//!   moved.
//! - END is written only after regions that cover all keys. An interrupted backup has no END.

use crate::batch::RESERVED_KEY_PREFIX;
use crate::reader::Reader;
use crate::region::KeyRange;
use crate::{LogIndex, Membership, RegionId, SequenceNumber, checksum};
use std::io::{self, Read, Write};

/// The first bytes of every backup. The format version follows.
pub const MAGIC: &[u8] = b"beachdb-backup";
const VERSION: u16 = 1;
/// The payload of each DATA record, except for the last one of a region.
pub const PIECE_BYTES: usize = 256 << 10;
/// A head has a snapshot's description, the members, and a few short fields.
const MAX_HEAD_BYTES: usize = crate::limits::MAX_SNAPSHOT_BODY_BYTES + (1 << 20);

const REGION: u8 = 1;
const DATA: u8 = 2;
const END: u8 = 3;
/// The kind and the length before a payload, and the checksum after it.
const BEFORE_BYTES: u64 = 5;
const AFTER_BYTES: u64 = 4;

/// A step of the download of one region. It is sent as a GET of a reserved key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum BackupRead {
    /// The node pins its sstables for this connection. The value is a [`RegionHead`].
    Begin,
    /// The value is the piece at this offset.
    Piece(u64),
}

impl BackupRead {
    const NAME: &[u8] = b"backup";

    /// The key of its GET.
    #[must_use]
    pub fn key(self) -> Vec<u8> {
        let mut key = [RESERVED_KEY_PREFIX, Self::NAME].concat();
        if let Self::Piece(offset) = self {
            key.extend(offset.to_be_bytes());
        }
        key
    }

    /// `None` for any other key.
    #[must_use]
    #[inline]
    pub fn of_key(key: &[u8]) -> Option<Self> {
        match key.strip_prefix(RESERVED_KEY_PREFIX)?.strip_prefix(Self::NAME)? {
            [] => Some(Self::Begin),
            offset => Some(Self::Piece(u64::from_be_bytes(offset.try_into().ok()?))),
        }
    }
}

/// Why a backup cannot be written or read.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// The file cannot be written or read.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The file ends before its END record.
    #[error("the backup is incomplete: its download or copy was interrupted; use another backup")]
    Truncated,
    /// A record is not valid.
    #[error("the backup is damaged at byte {offset}: expected {expected}; use another backup")]
    Damaged {
        /// The start of the record.
        offset: u64,
        /// What a valid file has there.
        expected: &'static str,
    },
    /// A newer version has written the file.
    #[error("the backup has format version {0}, but this program reads version {VERSION}")]
    NewerVersion(u16),
    /// The regions overlap, or leave a gap.
    #[error(
        "the regions do not cover each key exactly once, probably because of a split during the \
         backup; make a new backup"
    )]
    Coverage,
}

/// The description of one region in a backup.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RegionHead {
    /// The region.
    pub region: RegionId,
    /// Its keys.
    pub range: KeyRange,
    /// The name of its cluster.
    pub cluster_id: String,
    /// The last sequence number in its sstables.
    pub last_seq: SequenceNumber,
    /// The total length of its sstables.
    pub bytes: u64,
    /// Its members, and the entry that set them.
    pub members: (LogIndex, Membership),
    /// The list of its sstables, as in a snapshot.
    pub description: Vec<u8>,
}

impl RegionHead {
    /// Its bytes.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let numbers = [self.region.0, self.last_seq.0, self.bytes, self.members.0.0];
        let mut out = numbers.map(u64::to_be_bytes).concat();
        let KeyRange { start, end } = &self.range;
        let members = self.members.1.encode();
        for field in [&start[..], end, self.cluster_id.as_bytes(), &members, &self.description] {
            out.extend((field.len() as u32).to_be_bytes());
            out.extend(field);
        }
        out
    }

    /// `None` if the bytes are not a head.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let mut r = Reader::new(bytes);
        let mut number = || Some(u64::from_be_bytes(r.take(8).ok()?.try_into().ok()?));
        let [region, last_seq, bytes, members_at] = [number()?, number()?, number()?, number()?];
        let mut field = || {
            let len = u32::from_be_bytes(r.take(4).ok()?.try_into().ok()?);
            Some(r.take(len as usize).ok()?.to_vec())
        };
        let head = Self {
            region: Some(RegionId(region)).filter(|region| region.is_valid())?,
            last_seq: SequenceNumber(last_seq),
            bytes,
            range: KeyRange { start: field()?, end: field()? },
            cluster_id: String::from_utf8(field()?).ok()?,
            members: (LogIndex(members_at), Membership::decode(&field()?).ok()?),
            description: field()?,
        };
        (r.remaining() == 0).then_some(head)
    }

    /// The length of the piece at `offset`; 0 after the last one.
    #[must_use]
    pub fn piece_len(&self, offset: u64) -> usize {
        self.bytes.saturating_sub(offset).min(PIECE_BYTES as u64) as usize
    }
}

/// Checks that the regions differ, include the first one, and cover each key exactly once.
fn check_coverage<'a>(heads: impl Iterator<Item = &'a RegionHead>) -> Result<(), BackupError> {
    let mut heads: Vec<&RegionHead> = heads.collect();
    heads.sort_by_key(|head| head.region);
    let are_distinct = heads.windows(2).all(|pair| pair[0].region != pair[1].region);
    heads.sort_by_key(|head| &head.range.start);
    let meet = |pair: &[&RegionHead]| {
        !pair[0].range.end.is_empty() && pair[0].range.end == pair[1].range.start
    };
    let begins = |head: &&RegionHead| head.region == RegionId::FIRST && head.range.start.is_empty();
    let is_covered = heads.first().is_some_and(begins)
        && heads.windows(2).all(meet)
        && heads.last().is_some_and(|head| head.range.end.is_empty());
    if are_distinct && is_covered { Ok(()) } else { Err(BackupError::Coverage) }
}

/// The checksum of a record, given that of the previous one.
fn chain(previous: u32, before: &[u8], payload: &[u8]) -> u32 {
    let payload = checksum::crc32c(payload).to_be_bytes();
    checksum::crc32c(&[&previous.to_be_bytes(), before, &payload].concat())
}

/// Writes a backup from front to back.
#[derive(Debug)]
pub struct BackupWriter<W> {
    output: W,
    checksum: u32,
    heads: Vec<RegionHead>,
    /// The bytes of the last region that were written.
    offset: u64,
}

impl<W: Write> BackupWriter<W> {
    /// Begins a backup.
    pub fn new(mut output: W) -> io::Result<Self> {
        output.write_all(&[MAGIC, &VERSION.to_be_bytes()].concat())?;
        Ok(Self { output, checksum: 0, heads: Vec::new(), offset: 0 })
    }

    /// Begins a region. The previous one must be complete.
    pub fn begin_region(&mut self, head: RegionHead) -> io::Result<()> {
        assert_eq!(self.next_piece(), None, "the previous region is incomplete");
        self.record(REGION, &head.encode())?;
        self.heads.push(head);
        self.offset = 0;
        Ok(())
    }

    /// The offset of the region's next piece; `None` if the region is complete.
    #[must_use]
    pub fn next_piece(&self) -> Option<u64> {
        self.heads.last().filter(|head| self.offset < head.bytes).map(|_| self.offset)
    }

    /// Adds the [next piece](Self::next_piece). A piece of another length is an error.
    pub fn add_piece(&mut self, piece: &[u8]) -> io::Result<()> {
        let expected = self.heads.last().map_or(0, |head| head.piece_len(self.offset));
        if piece.len() != expected || piece.is_empty() {
            let why = format!("a piece has {} bytes instead of {expected}", piece.len());
            return Err(io::Error::new(io::ErrorKind::InvalidData, why));
        }
        self.offset += piece.len() as u64;
        self.record(DATA, piece)
    }

    /// Ends the backup, and returns the flushed output. The last region must be complete.
    pub fn finish(mut self) -> Result<W, BackupError> {
        assert_eq!(self.next_piece(), None, "the last region is incomplete");
        check_coverage(self.heads.iter())?;
        self.record(END, &[])?;
        self.output.flush()?;
        Ok(self.output)
    }

    fn record(&mut self, kind: u8, payload: &[u8]) -> io::Result<()> {
        let before = [&[kind][..], &(payload.len() as u32).to_be_bytes()].concat();
        self.checksum = chain(self.checksum, &before, payload);
        let parts = [&before, payload, &self.checksum.to_be_bytes()];
        parts.into_iter().try_for_each(|part| self.output.write_all(part))
    }
}

/// One region of a backup that was checked.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Section {
    /// Its description.
    pub head: RegionHead,
    /// The offset of its first DATA record in the file.
    data_at: u64,
}

impl Section {
    /// Where the file has the byte at `offset` of the sstables, and how many bytes follow in one
    /// run, including this one.
    #[must_use]
    pub fn locate(&self, offset: u64) -> (u64, usize) {
        let piece = offset / PIECE_BYTES as u64;
        let framing = piece * (BEFORE_BYTES + AFTER_BYTES) + BEFORE_BYTES;
        let left_in_piece = PIECE_BYTES - (offset % PIECE_BYTES as u64) as usize;
        (self.data_at + framing + offset, left_in_piece.min(self.head.piece_len(offset)))
    }
}

/// Reads a whole backup, checks each record, and returns the regions in the order of their numbers.
pub fn read_sections(input: impl Read) -> Result<Vec<Section>, BackupError> {
    let mut records = Records { input, offset: 0, checksum: 0, payload: Vec::new() };
    records.begin()?;
    let mut sections = Vec::new();
    loop {
        let start = records.offset;
        let damaged = |offset, expected| BackupError::Damaged { offset, expected };
        let head = match records.next()? {
            (REGION, head) => RegionHead::decode(head).ok_or(damaged(start, "a valid region"))?,
            (END, []) => break,
            _ => return Err(damaged(start, "a region or the end")),
        };
        let data_at = records.offset;
        for offset in (0..head.bytes).step_by(PIECE_BYTES) {
            let start = records.offset;
            match records.next()? {
                (DATA, piece) if piece.len() == head.piece_len(offset) => {}
                _ => return Err(damaged(start, "the next piece of the region")),
            }
        }
        sections.push(Section { head, data_at });
    }
    if records.input.read(&mut [0])? > 0 {
        let offset = records.offset;
        return Err(BackupError::Damaged { offset, expected: "the end of the file" });
    }
    check_coverage(sections.iter().map(|section| &section.head))?;
    sections.sort_by_key(|section| section.head.region);
    Ok(sections)
}

struct Records<R> {
    input: R,
    offset: u64,
    checksum: u32,
    payload: Vec<u8>,
}

fn fill(input: &mut impl Read, bytes: &mut [u8]) -> Result<(), BackupError> {
    input.read_exact(bytes).map_err(|error| match error.kind() {
        io::ErrorKind::UnexpectedEof => BackupError::Truncated,
        _ => error.into(),
    })
}

impl<R: Read> Records<R> {
    fn begin(&mut self) -> Result<(), BackupError> {
        let mut first = [0; MAGIC.len() + 2];
        fill(&mut self.input, &mut first)?;
        self.offset = first.len() as u64;
        match first.strip_prefix(MAGIC) {
            Some(&[high, low]) => match u16::from_be_bytes([high, low]) {
                VERSION => Ok(()),
                other => Err(BackupError::NewerVersion(other)),
            },
            _ => Err(BackupError::Damaged { offset: 0, expected: "the text beachdb-backup" }),
        }
    }

    fn next(&mut self) -> Result<(u8, &[u8]), BackupError> {
        let damaged = |expected| BackupError::Damaged { offset: self.offset, expected };
        let mut before = [0; BEFORE_BYTES as usize];
        fill(&mut self.input, &mut before)?;
        let [kind, len @ ..] = before;
        let len = u32::from_be_bytes(len) as usize;
        if len > MAX_HEAD_BYTES {
            return Err(damaged("a shorter record"));
        }
        self.payload.resize(len, 0);
        fill(&mut self.input, &mut self.payload)?;
        let mut after = [0; AFTER_BYTES as usize];
        fill(&mut self.input, &mut after)?;
        self.checksum = chain(self.checksum, &before, &self.payload);
        if u32::from_be_bytes(after) != self.checksum {
            return Err(damaged("a record that matches its checksum"));
        }
        self.offset += BEFORE_BYTES + len as u64 + AFTER_BYTES;
        Ok((kind, &self.payload))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn head(region: u64, start: &str, end: &str, bytes: usize) -> RegionHead {
        RegionHead {
            region: RegionId(region),
            range: KeyRange { start: start.into(), end: end.into() },
            cluster_id: "beach".into(),
            last_seq: SequenceNumber(7),
            bytes: bytes as u64,
            members: (LogIndex(3), Membership::new()),
            description: vec![1, 2, 3],
        }
    }

    fn data(head: &RegionHead) -> Vec<u8> {
        (0..head.bytes).map(|at| (at % 251 + head.region.0) as u8).collect()
    }

    fn write(heads: &[RegionHead]) -> Result<Vec<u8>, BackupError> {
        let mut writer = BackupWriter::new(Vec::new())?;
        for head in heads {
            writer.begin_region(head.clone())?;
            data(head).chunks(PIECE_BYTES).try_for_each(|piece| writer.add_piece(piece))?;
        }
        writer.finish()
    }

    #[test]
    fn sections_locate_their_bytes() {
        for bytes in [0, 1, PIECE_BYTES, 2 * PIECE_BYTES + 5] {
            let heads = [head(2, "m", "", bytes), head(1, "", "m", 9)];
            let file = write(&heads).unwrap();
            let sections = read_sections(&file[..]).unwrap();
            assert_eq!([&sections[1].head, &sections[0].head], heads.each_ref());
            let mut read = Vec::<u8>::new();
            while let (at, len @ 1..) = sections[1].locate(read.len() as u64) {
                read.extend(&file[at as usize..][..len.min(100_000)]);
            }
            assert!(read == data(&heads[0]), "{bytes} bytes");
        }
    }

    #[test]
    fn regions_must_cover_all_keys() {
        for heads in [
            &[][..],
            &[head(1, "", "m", 1)],
            &[head(2, "", "", 1)],
            &[head(1, "", "", 1), head(2, "m", "", 1)],
            &[head(1, "", "k", 1), head(2, "m", "", 1)],
            &[head(1, "", "m", 1), head(1, "m", "", 1)],
        ] {
            assert!(matches!(write(heads), Err(BackupError::Coverage)), "{heads:?}");
        }
    }

    #[test]
    fn no_prefix_looks_complete() {
        let file = write(&[head(1, "", "m", 30), head(2, "m", "", 30)]).unwrap();
        for len in 0..file.len() {
            assert!(matches!(read_sections(&file[..len]), Err(BackupError::Truncated)), "{len}");
        }
        assert!(read_sections(&[&file[..], &[0]].concat()[..]).is_err());
    }

    #[test]
    fn reads_round_trip_as_keys() {
        for read in [BackupRead::Begin, BackupRead::Piece(1 << 40)] {
            assert_eq!(BackupRead::of_key(&read.key()), Some(read));
        }
        assert_eq!(BackupRead::of_key(b"backup"), None);
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            rng_seed: proptest::test_runner::RngSeed::Fixed(1),
            ..ProptestConfig::default()
        })]

        #[test]
        fn any_changed_byte_is_found(bytes in 0..500_usize, at: usize, mask in 1..=u8::MAX) {
            let mut file = write(&[head(1, "", "", bytes)]).unwrap();
            let at = at % file.len();
            file[at] ^= mask;
            prop_assert!(read_sections(&file[..]).is_err());
        }
    }
}
