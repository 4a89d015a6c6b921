//! The checksummed records of backups and pieces.
//!
//! ```text
//!  magic │ version │ kind, length, payload, checksum │ … │ END
//! ```
//!
//! Invariants:
//! - A record's bytes do not depend on other records, so nearly equal files share most bytes.
//! - END has a checksum of all earlier checksums, so no record can be dropped or moved. An
//!   interrupted file has no END.

use beachdb_base::checksum;
use beachdb_base::limits::MAX_FRAME_BYTES;
use beachdb_env::File;
use std::io::{self, BufReader, Read, Write};
use std::sync::Arc;

/// The kind of a file's last record.
pub(crate) const END: u8 = 3;
/// A payload is at most one reply of a node, and the few keys that were left from the last one.
const MAX_PAYLOAD_BYTES: usize = 2 * MAX_FRAME_BYTES;

/// Why a backup or a piece cannot be written or read.
#[derive(Debug, thiserror::Error)]
pub enum FileError {
    /// The file cannot be written or read.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The file ends before its END record.
    #[error("the file is incomplete: its download or copy was interrupted")]
    Truncated,
    /// A record is not valid.
    #[error("the file is damaged at byte {offset}: expected {expected}")]
    Damaged {
        /// The start of the record.
        offset: u64,
        /// What a valid file has there.
        expected: &'static str,
    },
    /// A newer version has written the file.
    #[error("the file has format version {0}, which this program cannot read; use a newer one")]
    NewerVersion(u16),
    /// The regions of a backup overlap, or leave a gap.
    #[error(
        "the regions do not cover each key exactly once, probably because of a split during the \
         backup; make a new backup"
    )]
    Coverage,
}

/// Writes records from front to back.
#[derive(Debug)]
pub(crate) struct RecordWriter<W> {
    /// Bytes that are written here directly belong to no record.
    pub output: W,
    /// The checksum of the checksums so far.
    total: u32,
}

impl<W: Write> RecordWriter<W> {
    pub fn new(mut output: W, magic: &[u8], version: u16) -> io::Result<Self> {
        output.write_all(&[magic, &version.to_be_bytes()].concat())?;
        Ok(Self { output, total: 0 })
    }

    pub fn add(&mut self, kind: u8, payload: &[u8]) -> io::Result<()> {
        assert!(payload.len() <= MAX_PAYLOAD_BYTES, "a reader would refuse the record");
        let before = [&[kind][..], &(payload.len() as u32).to_be_bytes()].concat();
        let after = checksum::extend(checksum::crc32c(&before), payload).to_be_bytes();
        self.total = checksum::extend(self.total, &after);
        [&before, payload, &after].into_iter().try_for_each(|part| self.output.write_all(part))
    }

    pub fn add_compressed(&mut self, kind: u8, bytes: &[u8]) -> io::Result<()> {
        let len = (bytes.len() as u32).to_be_bytes();
        self.add(kind, &[&len[..], &lz4_flex::block::compress(bytes)].concat())
    }

    /// Ends the file, and returns the flushed output.
    pub fn finish(mut self) -> io::Result<W> {
        self.add(END, &self.total.to_be_bytes())?;
        self.output.flush()?;
        Ok(self.output)
    }
}

/// Reads records from front to back.
#[derive(Debug)]
pub(crate) struct RecordReader<R> {
    input: R,
    pub version: u16,
    /// In format 1 of backups, each checksum covers the previous one, and END is empty.
    pub is_chained: bool,
    /// The payload of the last record.
    pub payload: Vec<u8>,
    /// The offset of the last record.
    start: u64,
    offset: u64,
    /// The checksum of the checksums so far. If they are chained, it is the last one.
    total: u32,
}

impl<R: Read> RecordReader<R> {
    /// Reads the magic and the version, which must not exceed `newest`.
    pub fn open(input: R, magic: &[u8], newest: u16) -> Result<Self, FileError> {
        let payload = Vec::new();
        let mut records =
            Self { input, version: 0, is_chained: false, payload, start: 0, offset: 0, total: 0 };
        let mut first = vec![0; magic.len() + 2];
        records.read_raw(&mut first)?;
        let Some(&[high, low]) = first.strip_prefix(magic) else {
            return Err(records.damaged("the name of the format"));
        };

        records.version = u16::from_be_bytes([high, low]);
        match records.version {
            0 => Err(records.damaged("a format version")),
            newer if newer > newest => Err(FileError::NewerVersion(newer)),
            _ => Ok(records),
        }
    }

    /// The error for a last record that is not the `expected` one.
    pub const fn damaged(&self, expected: &'static str) -> FileError {
        FileError::Damaged { offset: self.start, expected }
    }

    /// Reads bytes that belong to no record.
    pub fn read_raw(&mut self, bytes: &mut [u8]) -> Result<(), FileError> {
        self.offset += bytes.len() as u64;
        self.input.read_exact(bytes).map_err(|error| match error.kind() {
            io::ErrorKind::UnexpectedEof => FileError::Truncated,
            _ => error.into(),
        })
    }

    /// Reads and checks the next record, and returns its kind. With END, it checks the whole file.
    pub fn next(&mut self) -> Result<u8, FileError> {
        self.start = self.offset;
        let mut before = [0; 5];
        self.read_raw(&mut before)?;
        let [kind, len @ ..] = before;
        let len = u32::from_be_bytes(len) as usize;
        if len > MAX_PAYLOAD_BYTES {
            return Err(self.damaged("a shorter record"));
        }

        let (mut payload, mut after) = (std::mem::take(&mut self.payload), [0; 4]);
        payload.resize(len, 0);
        self.read_raw(&mut payload)?;
        self.read_raw(&mut after)?;
        self.payload = payload;

        let earlier = self.total.to_be_bytes();
        let (sum, end): (u32, &[u8]) = if self.is_chained {
            let payload = checksum::crc32c(&self.payload).to_be_bytes();
            self.total = checksum::crc32c(&[&earlier[..], &before, &payload].concat());
            (self.total, &[])
        } else {
            self.total = checksum::extend(self.total, &after);
            (checksum::extend(checksum::crc32c(&before), &self.payload), &earlier)
        };
        if sum != u32::from_be_bytes(after) {
            return Err(self.damaged("a record that matches its checksum"));
        }

        if kind == END && self.payload != end {
            return Err(self.damaged("an end that matches the records before it"));
        }
        if kind == END && self.input.read(&mut [0])? > 0 {
            return Err(FileError::Damaged {
                offset: self.offset,
                expected: "the end of the file",
            });
        }
        Ok(kind)
    }

    /// The bytes that [`RecordWriter::add_compressed`] has put into the last record.
    pub fn decompressed(&self) -> Result<Vec<u8>, FileError> {
        let bytes = self.payload.split_first_chunk().and_then(|(len, compressed)| {
            let len = u32::from_be_bytes(*len) as usize;
            if len > MAX_PAYLOAD_BYTES {
                return None;
            }
            lz4_flex::block::decompress(compressed, len).ok().filter(|bytes| bytes.len() == len)
        });
        bytes.ok_or(self.damaged("compressed bytes"))
    }
}

/// Reads a file from front to back.
#[derive(Debug)]
pub struct FileReader {
    file: Arc<dyn File>,
    offset: u64,
}

impl FileReader {
    /// A buffered reader of the whole file.
    #[must_use]
    pub fn buffered(file: Arc<dyn File>) -> BufReader<Self> {
        BufReader::new(Self { file, offset: 0 })
    }
}

impl Read for FileReader {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let len = self.file.read_at(self.offset, into).map_err(|error| error.source)?;
        self.offset += len as u64;
        Ok(len)
    }
}
