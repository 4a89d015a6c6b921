//! The rows of a file, in batches of a bounded size.

use crate::cli::options::Sending;
use beachdb_base::batch::WriteBatch;
use beachdb_client::{Ticket, Written};

/// A batch is closed when it has this many bytes, whatever `--batch-lines` says.
const BATCH_BYTES: usize = 256 << 10;

/// A file whose rows become puts. Each error names its line.
pub trait Source {
    /// Reads the next row, and returns its first line; `None` at the end of the file.
    fn next_row(&mut self) -> Result<Option<u64>, String>;
    /// Adds that row to a batch. After an error the batch is unchanged.
    fn add_to(&mut self, batch: &mut WriteBatch) -> Result<(), String>;
    /// Where that row ends: its last line, and the bytes of the file up to there.
    fn row_end(&self) -> (u64, u64);
}

/// The rows of a batch that is not acknowledged yet.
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

/// Reads rows from a source and groups them into batches.
pub(super) struct Chunks<'a> {
    source: &'a mut dyn Source,
    args: &'a Sending,
    /// The first line of a row that was read, and is in no chunk yet.
    pending: Option<u64>,
    /// Why the next row cannot be read, while the rows before it are in a chunk.
    failed: Option<String>,
}

impl<'a> Chunks<'a> {
    pub(super) fn new(source: &'a mut dyn Source, args: &'a Sending) -> Self {
        Self { source, args, pending: None, failed: None }
    }

    /// The next chunk; `None` at the end. An error names the line; the rows before it are in
    /// earlier chunks.
    pub(super) fn next_chunk(&mut self) -> Result<Option<Chunk>, String> {
        let mut chunk: Option<Chunk> = None;
        loop {
            if chunk.as_ref().is_some_and(|c| {
                c.batch.len() >= self.args.batch_lines as usize
                    || c.batch.as_bytes().len() >= BATCH_BYTES
            }) {
                return Ok(chunk);
            }
            let first_line = match self.next_row() {
                Ok(Some(line)) => line,
                Ok(None) => return Ok(chunk),
                Err(why) if chunk.is_none() => return Err(why),
                Err(why) => {
                    self.failed = Some(why);
                    return Ok(chunk);
                }
            };
            let next = chunk.get_or_insert_with(|| Chunk {
                batch: WriteBatch::new(),
                first_line,
                last_line: 0,
                end_byte: 0,
                sent: Sent::No,
            });
            if let Err(why) = self.source.add_to(&mut next.batch) {
                if next.batch.is_empty() {
                    return Err(why);
                }
                // An invalid row, or one that does not fit in this chunk, is tried again in the
                // next one.
                return Ok(chunk);
            }
            (next.last_line, next.end_byte) = self.source.row_end();
            self.pending = None;
        }
    }

    /// Advances to the next row to load, and returns its first line.
    fn next_row(&mut self) -> Result<Option<u64>, String> {
        if let Some(why) = self.failed.take() {
            return Err(why);
        }
        while self.pending.is_none() {
            let Some(line) = self.source.next_row()? else { break };
            self.pending = Some(line).filter(|line| *line >= self.args.resume_from);
        }
        Ok(self.pending)
    }
}

/// The state of the request of a chunk.
pub(super) enum Sent {
    No,
    InFlight(Ticket),
    Acknowledged(Written),
}
