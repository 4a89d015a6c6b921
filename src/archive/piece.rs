//! A piece: one file with consecutive committed entries of the log.
//!
//! ```text
//!  HEAD: the first index, and the position after the last entry │ ENTRIES │ ENTRIES │ … │ END
//! ```
//!
//! Invariant: a reader returns an entry only after it has checked the entry's record.

use crate::record::{END, FileError, RecordReader, RecordWriter};
use beachdb_base::LogIndex;
use beachdb_base::archive::{Position, take_entry, take_numbers};
use beachdb_base::raft_message::Entry;
use bytes::Bytes;
use std::io::{self, Read, Write};

const MAGIC: &[u8] = b"beachdb-piece";
const VERSION: u16 = 2;

const HEAD: u8 = 1;
const ENTRIES: u8 = 2;

/// The entries that a piece has.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PieceHead {
    /// The first one.
    pub first: LogIndex,
    /// The state after the last one.
    pub end: Position,
}

/// Writes a piece from the pages that a node has sent.
#[derive(Debug)]
pub struct PieceWriter<W>(RecordWriter<W>);

impl<W: Write> PieceWriter<W> {
    /// Begins a piece. The caller must add exactly the entries of `head`.
    pub fn new(output: W, head: PieceHead) -> io::Result<Self> {
        assert!(LogIndex::ZERO < head.first && head.first <= head.end.index);
        let mut records = RecordWriter::new(output, MAGIC, VERSION)?;
        records.add(HEAD, &[&head.first.0.to_be_bytes()[..], &head.end.encode()].concat())?;
        Ok(Self(records))
    }

    /// Adds [entries](beachdb_base::archive::put_entry).
    pub fn add(&mut self, page: &[u8]) -> io::Result<()> {
        self.0.add_compressed(ENTRIES, page)
    }

    /// Ends the piece, and returns the flushed output.
    pub fn finish(self) -> io::Result<W> {
        self.0.finish()
    }
}

/// Reads the entries of a piece in order.
#[derive(Debug)]
pub struct PieceReader<R> {
    records: RecordReader<R>,
    head: PieceHead,
    /// The unread entries of the last record.
    page: Bytes,
    next: LogIndex,
}

impl<R: Read> PieceReader<R> {
    /// Reads the head.
    pub fn open(input: R) -> Result<Self, FileError> {
        let mut records = RecordReader::open(input, MAGIC, VERSION)?;
        let kind = records.next()?;
        if records.version == 1 {
            // Its position has no fingerprint.
            records.payload.extend([0; 16]);
        }
        let mut payload = &records.payload[..];
        let head = match (kind, take_numbers(&mut payload), Position::take(&mut payload)) {
            (HEAD, Some([first]), Some(end))
                if first > 0 && (first..u64::MAX).contains(&end.index.0) =>
            {
                PieceHead { first: LogIndex(first), end }
            }
            _ => return Err(records.damaged("the head of a piece")),
        };
        Ok(Self { records, head, page: Bytes::new(), next: head.first })
    }

    /// What the piece contains.
    pub const fn head(&self) -> PieceHead {
        self.head
    }

    /// The index of the next entry.
    pub const fn next_index(&self) -> LogIndex {
        self.next
    }

    /// The next entry. After the last one, it checks the whole file, and returns `None`.
    pub fn next_entry(&mut self) -> Result<Option<Entry>, FileError> {
        if self.next > self.head.end.index {
            let is_end = self.page.is_empty() && self.records.next()? == END;
            return if is_end { Ok(None) } else { Err(self.records.damaged("the end")) };
        }

        if self.page.is_empty() && self.records.next()? == ENTRIES {
            self.page = self.records.decompressed()?.into();
        }
        let mut rest = &self.page[..];
        let (term, payload) = take_entry(&mut rest).ok_or(self.records.damaged("an entry"))?;
        let entry = Entry { index: self.next, term, payload: self.page.slice_ref(payload) };
        self.page = self.page.slice_ref(rest);
        self.next = self.next.next();
        Ok(Some(entry))
    }
}
