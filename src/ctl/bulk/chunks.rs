//! The rows of a file, in batches of a bounded size.

use crate::cli::options::Sending;
use crate::text::text_lines::TextLines;
use beachdb_base::batch::WriteBatch;
use beachdb_base::limits::MAX_VALUE_BYTES;
use beachdb_client::{Ticket, Written};

/// A batch is closed when it has this many bytes, whatever `--batch-lines` says.
const BATCH_BYTES: usize = 256 << 10;

/// The reader of one kind of file.
pub trait Format {
    /// Replaces `row` with the next one; `false` at the end of the file. An error names the line.
    fn next_row(&mut self, lines: &mut TextLines, row: &mut FileRow) -> Result<bool, String>;
}

/// A row of a file, as it is stored.
#[derive(Clone, Default)]
pub struct FileRow {
    /// The line where the row begins.
    pub line: u64,
    pub key: Vec<u8>,
    pub value: Vec<u8>,
}

impl FileRow {
    /// Adds the row's put to a batch. After an error the batch is unchanged.
    pub(super) fn add_to(&self, batch: &mut WriteBatch, lines: &TextLines) -> Result<(), String> {
        batch.put(&self.key, &self.value).map_err(|e| lines.at_line(self.line, &e.to_string()))
    }

    /// Fails if the value is too long to be stored.
    pub fn check_length(&self) -> Result<(), String> {
        match self.value.len() {
            ..=MAX_VALUE_BYTES => Ok(()),
            bytes => Err(format!("the row has {bytes} bytes, and the limit is {MAX_VALUE_BYTES}")),
        }
    }
}

/// The rows of a batch that is not acknowledged yet.
#[derive(Default)]
pub(super) struct Chunk {
    pub(super) batch: WriteBatch,
    /// Where the first row begins.
    pub(super) first_line: u64,
    /// Where the last row ends.
    pub(super) last_line: u64,
    /// Bytes of the file up to its end.
    pub(super) end_byte: u64,
    pub(super) sent: Sent,
}

/// Reads the rows of a file and groups them into batches.
pub struct Chunks<'a> {
    lines: TextLines,
    format: Box<dyn Format + 'a>,
    pub(super) args: &'a Sending,
    /// The last row that was read.
    row: FileRow,
    /// That row must be loaded, and is in no chunk yet.
    is_pending: bool,
    /// Why the next row cannot be read. It names the line.
    pub(super) failed: Option<String>,
}

impl<'a> Chunks<'a> {
    pub fn new(lines: TextLines, format: Box<dyn Format + 'a>, args: &'a Sending) -> Self {
        Self { lines, format, args, row: FileRow::default(), is_pending: false, failed: None }
    }

    /// The next chunk; `None` at the end, and after the last row before a bad one.
    pub(super) fn next_chunk(&mut self) -> Option<Chunk> {
        let mut chunk = Chunk::default();
        while self.failed.is_none()
            && chunk.batch.len() < self.args.batch_lines as usize
            && chunk.batch.as_bytes().len() < BATCH_BYTES
        {
            match self.add_row(&mut chunk) {
                Ok(true) => {}
                Ok(false) => break,
                Err(why) => self.failed = Some(why),
            }
        }
        if chunk.batch.is_empty() { None } else { Some(chunk) }
    }

    /// Adds the next row to a chunk. Returns `false` if the chunk or the file has ended.
    fn add_row(&mut self, chunk: &mut Chunk) -> Result<bool, String> {
        while !self.is_pending {
            if !self.format.next_row(&mut self.lines, &mut self.row)? {
                return Ok(false);
            }
            self.is_pending = self.row.line >= self.args.resume_from;
        }

        let is_first = chunk.batch.is_empty();
        if let Err(why) = self.row.add_to(&mut chunk.batch, &self.lines) {
            // The row may fit in the next chunk.
            return if is_first { Err(why) } else { Ok(false) };
        }
        self.is_pending = false;

        if is_first {
            chunk.first_line = self.row.line;
        }
        (chunk.last_line, chunk.end_byte) = (self.lines.number(), self.lines.position());
        Ok(true)
    }
}

/// The state of the request of a chunk.
#[derive(Default)]
pub(super) enum Sent {
    #[default]
    No,
    InFlight(Ticket),
    Acknowledged(Written),
}
