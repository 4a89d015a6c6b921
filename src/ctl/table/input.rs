//! [`Lines`]: the lines of the file of `table load`, as text.

use crate::bulk::input::Input;
use crate::text::text_lines::TextLines;
use beachdb_base::limits::{MAX_KEY_BYTES, MAX_VALUE_BYTES};

/// Longest row of a file. It allows for doubled quotes, and for the escapes of a key.
pub const MAX_ROW_BYTES: usize = 2 * MAX_VALUE_BYTES + 6 * MAX_KEY_BYTES;

/// The lines of an [`Input`].
pub struct Lines {
    /// Where the reader is.
    pub lines: TextLines,
    /// The last line that was read.
    bytes: Vec<u8>,
}

impl Lines {
    /// Reads from the first line.
    pub fn of(input: &Input) -> Result<Self, String> {
        Ok(Self { lines: input.lines(MAX_ROW_BYTES)?, bytes: Vec::new() })
    }

    /// Reads the next line; `false` at the end of the file.
    pub fn advance(&mut self) -> Result<bool, String> {
        self.lines.next(&mut self.bytes)
    }

    /// The carriage returns at the end of the last line that are data if they are within quotes.
    pub fn extra_returns(&self) -> usize {
        let more = self.bytes.iter().rev().take_while(|byte| **byte == b'\r').count();
        if self.lines.has_extra_return() { 1 + more } else { 0 }
    }

    /// The last line that was read, without its end.
    pub fn text(&self) -> &str {
        let text = str::from_utf8(&self.bytes).expect("the reader decodes strictly");
        // A line may end with `\r\r\n`, or one line of a file with lone returns with `\r\n`.
        text.trim_start_matches('\n').trim_end_matches('\r')
    }
}
