//! [`SegmentHeader`]: the first bytes of a segment. `proto-spec/wal.md` specifies them.

use super::error::WalError;
use super::format::{LogKind, LogPos, SEGMENT_HEADER_BYTES, VERSION, records_its_end};
use beachdb_base::checksum;
use beachdb_base::limits::MAX_FILE_NUMBER;
use byteorder::{BigEndian, ByteOrder};
use std::path::Path;

/// The header of a segment file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SegmentHeader {
    /// What kind of log it belongs to.
    pub kind: LogKind,
    /// Its id, never used before in this log. A manifest's id is its file number.
    pub id: u64,
    /// One past the index of the newest data at the time the segment was created.
    pub first_index: u64,
    /// The position in an older segment where this one takes over. Bytes before it are durable, and
    /// bytes from there on are no longer part of the log. Zero for the first segment and for
    /// manifests.
    pub continues: LogPos,
    /// The birth mark: the offset up to which this file was synced before it got its final name.
    pub born_durable_to: u64,
    /// The file's segment id before it was recycled, or 0 for a fresh file. Stale bytes of that
    /// segment may follow the end of the log.
    pub recycled_from: u64,
}

impl SegmentHeader {
    /// The header of a new file that continues no other, and has no records yet.
    pub(super) const fn new(kind: LogKind, id: u64) -> Self {
        let continues = LogPos::ZERO;
        Self { kind, id, first_index: 0, continues, born_durable_to: 0, recycled_from: 0 }
    }
    /// The bytes of the header.
    #[must_use]
    pub fn encode(&self) -> [u8; SEGMENT_HEADER_BYTES] {
        self.encode_filled(0)
    }

    /// The bytes of the header of a file that has `filled_bytes` when it gets its name.
    pub(super) fn encode_filled(&self, filled_bytes: u64) -> [u8; SEGMENT_HEADER_BYTES] {
        let mut out = [0u8; SEGMENT_HEADER_BYTES];
        out[..8].copy_from_slice(self.kind.magic());
        BigEndian::write_u32(&mut out[12..16], VERSION);
        BigEndian::write_u64(&mut out[16..24], self.id);
        BigEndian::write_u64(&mut out[24..32], self.first_index);
        BigEndian::write_u64(&mut out[32..40], self.continues.0);
        BigEndian::write_u64(&mut out[40..48], LogPos::new(self.id, self.born_durable_to).0);
        BigEndian::write_u64(&mut out[48..56], self.recycled_from);
        if records_its_end(self.kind) {
            BigEndian::write_u64(&mut out[56..64], filled_bytes);
        }
        let crc = header_checksum(&out);
        BigEndian::write_u32(&mut out[8..12], crc);
        out
    }

    /// Decodes the header of the file `path`; `kind` is the kind that is wanted, `None` for any.
    pub fn decode(bytes: &[u8], kind: Option<LogKind>, path: &Path) -> Result<Self, WalError> {
        let corrupt = |offset, expected, found| WalError::corrupt(path, offset, expected, found);
        if bytes.len() < SEGMENT_HEADER_BYTES {
            let expected = format!("a segment header of {SEGMENT_HEADER_BYTES} bytes");
            let found = format!("the end of the file after {} bytes", bytes.len());
            return Err(corrupt(0, expected, found));
        }
        let bytes = &bytes[..SEGMENT_HEADER_BYTES];
        let Some(found_kind) = LogKind::from_magic(&bytes[..8]) else {
            let found = format!("\"{}\"", bytes[..8].escape_ascii());
            let Some(kind) = kind else {
                return Err(WalError::WrongKind { path: path.into(), expected: "log", found });
            };
            let expected = format!("the magic \"{}\"", kind.magic().escape_ascii());
            return Err(corrupt(0, expected, found));
        };
        let crc = header_checksum(bytes);
        if crc != BigEndian::read_u32(&bytes[8..12]) {
            let found = format!("{:08x} in the header", BigEndian::read_u32(&bytes[8..12]));
            return Err(corrupt(8, format!("checksum {crc:08x}"), found));
        }
        if let Some(kind) = kind.filter(|&kind| kind != found_kind) {
            return Err(WalError::WrongKind {
                path: path.to_path_buf(),
                expected: kind.extension(),
                found: format!("a {} file", found_kind.extension()),
            });
        }
        let version = BigEndian::read_u32(&bytes[12..16]);
        if version != VERSION {
            let path = path.to_path_buf();
            return Err(WalError::NewerVersion { path, found: version, supported: VERSION });
        }
        let id = BigEndian::read_u64(&bytes[16..24]);
        let born = LogPos(BigEndian::read_u64(&bytes[40..48]));
        let continues = LogPos(BigEndian::read_u64(&bytes[32..40]));
        let aligned = born.offset().is_multiple_of(8) && continues.offset().is_multiple_of(8);
        if id > MAX_FILE_NUMBER {
            let expected = format!("a segment id of at most {MAX_FILE_NUMBER:016x}");
            return Err(corrupt(16, expected, format!("{id:016x}")));
        }
        // This also rejects an id of 0, because `continues` must name a lower id.
        if born.segment() != id || continues.segment() >= id || !aligned {
            let expected = "an id, a birth mark in this segment, and an older segment to continue";
            return Err(corrupt(16, expected.into(), format!("id {id}, {born}, {continues}")));
        }
        Ok(Self {
            kind: found_kind,
            id,
            first_index: BigEndian::read_u64(&bytes[24..32]),
            continues,
            born_durable_to: born.offset(),
            recycled_from: BigEndian::read_u64(&bytes[48..56]),
        })
    }
}

/// The filled length in a valid `header`; 0 if it has none.
pub(super) fn filled_bytes(header: &[u8; SEGMENT_HEADER_BYTES]) -> u64 {
    BigEndian::read_u64(&header[56..64])
}

fn header_checksum(header: &[u8]) -> u32 {
    checksum::extend(checksum::crc32c(&header[..8]), &header[12..])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_segment_header_with_impossible_positions_is_refused_although_its_sum_holds() {
        let header = SegmentHeader {
            kind: LogKind::Wal,
            id: 7,
            first_index: 1,
            continues: LogPos::new(6, 72),
            born_durable_to: 64,
            recycled_from: 0,
        };
        let decode = |bytes: &[u8]| SegmentHeader::decode(bytes, None, Path::new("a.wal"));
        for header in [header, SegmentHeader { id: MAX_FILE_NUMBER, ..header }] {
            assert_eq!(decode(&header.encode()).unwrap(), header);
        }
        let continues = 32;
        let born = 40;
        let wrong = [
            (continues, LogPos::new(7, 72)),
            (continues, LogPos::new(6, 73)),
            (born, LogPos::new(6, 64)),
            (born, LogPos::new(7, 65)),
        ];
        for (at, pos) in wrong {
            let mut bytes = header.encode();
            BigEndian::write_u64(&mut bytes[at..at + 8], pos.0);
            let crc = header_checksum(&bytes);
            BigEndian::write_u32(&mut bytes[8..12], crc);
            let error = decode(&bytes).expect_err("it cannot be");
            assert!(error.is_corruption() && error.to_string().contains("birth mark"), "{error}");
        }
        let none = SegmentHeader { id: 0, continues: LogPos::ZERO, ..header };
        assert!(decode(&none.encode()).unwrap_err().is_corruption());
    }
}
