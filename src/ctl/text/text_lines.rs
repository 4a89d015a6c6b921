//! The lines of a text file, as editors, spreadsheets, and Windows save it, or of standard input.
//!
//! A byte-order mark and the end of a line (`\n` or `\r\n`) are no part of the line. UTF-16 is
//! converted. A file that is no text, such as a workbook, is refused at its first line.

use super::bytes::open;
use super::output::Failure;
use beachdb_base::text_reader::{self, TextReader};
use std::cell::Cell;
use std::io::{self, BufRead, BufReader, Read};
use std::path::Path;
use std::rc::Rc;

/// Bytes that are read at once.
const BUFFER_BYTES: usize = 256 << 10;
/// A byte-order mark in UTF-8. One at the beginning of a later line is left when files were joined.
const MARK: &[u8] = b"\xef\xbb\xbf";
/// What files begin with that are saved or compressed as something else than text.
const NO_TEXT: [(&[u8], &str); 4] = [
    (b"PK\x03\x04", "a workbook or a ZIP archive: save it as tab-separated text"),
    (b"\xd0\xcf\x11\xe0", "a workbook: save it as tab-separated text"),
    (b"\x1f\x8b\x08", "compressed: run gunzip first"),
    (b"\x28\xb5\x2f\xfd", "compressed: run unzstd first"),
];

/// Counts what is read from a file.
struct Counted {
    input: Box<dyn Read>,
    bytes: Rc<Cell<u64>>,
}

impl Read for Counted {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let read = self.input.read(into)?;
        self.bytes.set(self.bytes.get() + read as u64);
        Ok(read)
    }
}

/// A text file, read line by line.
pub struct TextLines {
    input: BufReader<TextReader<Counted>>,
    name: String,
    /// Longest line, without its end.
    line_bytes_max: usize,
    /// The last byte of each line.
    terminator: u8,
    /// Of the last line read; 0 before the first.
    number: u64,
    /// Bytes of the lines that were read, after conversion.
    converted: u64,
    /// Bytes read from the file, the buffers included.
    source: Rc<Cell<u64>>,
    last: LineEnd,
    /// How the first line ended.
    first: LineEnd,
    /// The first line that ended with `\r\n` after one that ended with `\n`.
    mixed_at: Option<u64>,
    /// The first line that is not UTF-8.
    binary_at: Option<u64>,
}

/// How a line ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum LineEnd {
    LineFeed,
    /// `\r\n`.
    Windows,
    /// `\r` before the end of the file.
    Return,
    /// The file ended.
    None,
}

impl TextLines {
    /// Opens a file, or stdin for `-`.
    pub fn open(path: &Path, line_bytes_max: usize) -> Result<Self, Failure> {
        let name =
            if path.as_os_str() == "-" { "stdin".into() } else { path.display().to_string() };
        Ok(Self::new(open(path)?, name, line_bytes_max))
    }

    /// Reads from `input`, which is called `name` in errors.
    pub fn new(input: Box<dyn Read>, name: String, line_bytes_max: usize) -> Self {
        let source = Rc::new(Cell::new(0));
        let counted = Counted { input, bytes: Rc::clone(&source) };
        let input = BufReader::with_capacity(BUFFER_BYTES, TextReader::new(counted));
        let last = LineEnd::None;
        let first = LineEnd::None;
        Self {
            input,
            name,
            line_bytes_max,
            terminator: b'\n',
            number: 0,
            converted: 0,
            source,
            last,
            first,
            mixed_at: None,
            binary_at: None,
        }
    }

    /// Reads a file whose lines end with `\r` alone.
    #[must_use]
    pub fn with_lone_returns(self) -> Self {
        Self { terminator: b'\r', ..self }
    }

    /// Replaces `line` with the next line; `false` at the end of the file. An error names the line.
    pub fn next(&mut self, line: &mut Vec<u8>) -> Result<bool, String> {
        line.clear();
        // Its end, and marks.
        let read_max = self.line_bytes_max + 2 + MARK.len();
        let read = self.input.by_ref().take(read_max as u64).read_until(self.terminator, line);
        let read = read.map_err(|e| format!("{} line {}: {e}", self.name, self.number + 1))?;
        if read == 0 {
            return Ok(false);
        }
        self.number += 1;
        self.converted += read as u64;
        if self.number == 1
            && let Some((_, what)) = NO_TEXT.iter().find(|(mark, _)| line.starts_with(mark))
        {
            return Err(self.at(&format!("the file is {what}")));
        }
        let has_feed = line.ends_with(b"\n");
        let length = text_reader::line(line).len();
        self.last = match line.len() - length {
            0 => LineEnd::None,
            1 if has_feed => LineEnd::LineFeed,
            1 => LineEnd::Return,
            _ => LineEnd::Windows,
        };
        line.truncate(length);
        while line.starts_with(MARK) {
            line.drain(..MARK.len());
        }
        if line.len() > self.line_bytes_max || (read == read_max && !has_feed) {
            let why = format!("longer than any key and value{}", self.lone_returns(line));
            // It may go on, so that the file is not cut off here.
            self.last = LineEnd::LineFeed;
            return Err(self.at(&why));
        }
        if self.number == 1 {
            self.first = self.last;
        } else if self.first == LineEnd::LineFeed && self.ends_with_return() {
            self.mixed_at = self.mixed_at.or(Some(self.number));
        }
        if self.binary_at.is_none() && std::str::from_utf8(line).is_err() {
            self.binary_at = Some(self.number);
        }
        Ok(true)
    }

    /// The name of the file in messages.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The number of the last line read.
    pub const fn number(&self) -> u64 {
        self.number
    }

    /// What is wrong with the last line read, and where it is.
    pub fn at(&self, why: &str) -> String {
        self.at_line(self.number, why)
    }

    /// The same for an earlier line.
    pub fn at_line(&self, line: u64, why: &str) -> String {
        format!("{} line {line}: {why}", self.name)
    }

    /// What is wrong with an earlier line, from a column on.
    pub fn at_column(&self, line: usize, why: &impl std::fmt::Display) -> String {
        format!("{} line {line}, {why}", self.name)
    }

    /// Whether the last line read has no end, so that it may be a part of one.
    pub fn is_cut(&self) -> bool {
        self.number > 0 && self.last == LineEnd::None
    }

    /// What to tell the user if the file may be a part of one.
    pub fn cut_remark(&self) -> Option<String> {
        let line = self.is_cut().then_some(self.number)?;
        Some(format!(
            "line {line}, the last one, does not end with a newline; check that the file is complete"
        ))
    }

    /// The first line that ends with `\r\n`, in a file whose first line ends with `\n`.
    pub const fn mixed_at(&self) -> Option<u64> {
        self.mixed_at
    }

    /// What to tell the user when a line is not UTF-8. It may be data, so that it is no error.
    pub fn encoding_remark(&self) -> Option<String> {
        let line = self.binary_at?;
        Some(format!(
            "line {line} is not UTF-8, and its bytes are stored unchanged; \
             to convert a Windows text file, run iconv -f WINDOWS-1252 -t UTF-8"
        ))
    }

    /// Whether the last line read has ended with `\r\n` or `\r`.
    pub const fn ends_with_return(&self) -> bool {
        matches!(self.last, LineEnd::Windows | LineEnd::Return)
    }

    /// The bytes of the lines that were read, after conversion to UTF-8.
    pub const fn text_bytes(&self) -> u64 {
        self.converted
    }

    /// Where the last line read ends in the file, in bytes. In UTF-16 it is an estimate by what is
    /// in the buffer.
    pub fn position(&self) -> u64 {
        let buffered = self.input.buffer().len() as u64;
        let share = u128::from(self.converted) * u128::from(self.source.get());
        (share / u128::from((self.converted + buffered).max(1))) as u64
    }

    /// What to add to an error of this line when it seems to be several: they may end with `\r`
    /// alone.
    pub fn lone_returns(&self, line: &[u8]) -> &'static str {
        let has_feed = matches!(self.last, LineEnd::LineFeed | LineEnd::Windows);
        if self.number == 1 && line.contains(&b'\r') && !has_feed {
            "; its lines end with carriage returns alone: save it with line feeds"
        } else {
            ""
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lines(bytes: &[u8], line_bytes_max: usize) -> TextLines {
        let input = Box::new(io::Cursor::new(bytes.to_vec()));
        TextLines::new(input, "test".into(), line_bytes_max)
    }

    fn all(bytes: &[u8]) -> Vec<String> {
        let mut lines = lines(bytes, 100);
        let mut line = Vec::new();
        let mut out = Vec::new();
        while lines.next(&mut line).unwrap() {
            out.push(String::from_utf8(line.clone()).unwrap());
        }
        assert_eq!((lines.number(), lines.position()), (out.len() as u64, bytes.len() as u64));
        out
    }

    #[test]
    fn lines_have_no_marks_and_no_ends() {
        let clean = ["Köln\t1", "", "b"];
        assert_eq!(all("Köln\t1\n\nb".as_bytes()), clean);
        assert_eq!(all("\u{feff}Köln\t1\r\n\r\n\u{feff}b\r\n".as_bytes()), clean);
        let units = "\u{feff}Köln\t1\r\n\r\nb\r\n".encode_utf16();
        assert_eq!(all(&units.flat_map(u16::to_le_bytes).collect::<Vec<_>>()), clean);
        assert_eq!(all(b"a\rb\r\n"), ["a\rb"], "a return within a line is data");
    }

    #[test]
    fn line_limit_is_without_the_end() {
        for (text, is_short) in
            [("1234", true), ("1234\r\n", true), ("\u{feff}1234\r\n5", true), ("12345\n", false)]
        {
            let read = lines(text.as_bytes(), 4).next(&mut Vec::new());
            assert_eq!(read.is_ok(), is_short, "{text:?}: {read:?}");
        }
        let mut long = lines(&[b'1'; 100], 4);
        assert!(long.next(&mut Vec::new()).is_err() && !long.is_cut());
        let why = lines(b"1\r2\r3\r4\r5\r", 4).next(&mut Vec::new()).unwrap_err();
        assert!(why.starts_with("test line 1: longer ") && why.contains("returns alone"), "{why}");
    }

    #[test]
    fn other_encodings_are_noticed() {
        let mut lines = lines(b"K\xc3\xb6ln\nK\xf6ln\n", 100);
        assert!(lines.next(&mut Vec::new()).unwrap() && lines.encoding_remark().is_none());
        assert!(lines.next(&mut Vec::new()).unwrap());
        assert!(lines.encoding_remark().unwrap().starts_with("line 2 is not UTF-8"));
    }

    #[test]
    fn workbooks_and_archives_are_refused() {
        for (bytes, cause) in [
            (&b"PK\x03\x04\x14\0"[..], "workbook"),
            (b"\x1f\x8b\x08\0", "compressed"),
            (b"\xff\xfe\0\0a\0\0\0", "UTF-32"),
        ] {
            let why = lines(bytes, 100).next(&mut Vec::new()).unwrap_err();
            assert!(why.starts_with("test line 1: ") && why.contains(cause), "{why}");
        }
    }

    #[test]
    fn line_ends_that_change_are_noticed() {
        for (text, mixed_at) in
            [("a\nb\nc\r\nd\r\n", Some(3)), ("a\r\nb\r\n", None), ("a\r\nb\n", None), ("a", None)]
        {
            let mut lines = lines(text.as_bytes(), 100);
            while lines.next(&mut Vec::new()).unwrap() {}
            assert_eq!((lines.mixed_at(), lines.is_cut()), (mixed_at, text == "a"), "{text:?}");
        }
    }
}
