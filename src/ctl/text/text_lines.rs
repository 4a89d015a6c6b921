//! The lines of a text file, as editors, spreadsheets, and Windows save it, or of standard input.
//!
//! A byte-order mark and the end of a line (`\n` or `\r\n`) are no part of the line. A file that is
//! no text, such as a workbook, is refused at its first line.

use super::files::open;
use super::output::Failure;
use beachdb_base::text_reader::{Decoding, TextReader};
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

/// Counts what is read from a file, and refuses a file that is no text.
struct Counted {
    input: Box<dyn Read>,
    bytes: Rc<Cell<u64>>,
}

impl Read for Counted {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let read = self.input.read(into)?;
        if self.bytes.get() == 0
            && let Some((_, what)) = NO_TEXT.iter().find(|(mark, _)| into[..read].starts_with(mark))
        {
            return Err(io::Error::other(format!("the file is {what}")));
        }
        self.bytes.set(self.bytes.get() + read as u64);
        Ok(read)
    }
}

/// A text file, read line by line.
pub struct TextLines {
    input: BufReader<TextReader<Counted>>,
    name: String,
    /// The last line read.
    line: Vec<u8>,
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
    /// The byte-order marks at the beginning of the last line.
    removed_marks: usize,
    /// How the first line ended.
    first: LineEnd,
    /// The advice for bytes that cannot be decoded.
    advice: &'static str,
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
    pub fn open(path: &Path, decoding: Decoding, line_bytes_max: usize) -> Result<Self, Failure> {
        let name =
            if path.as_os_str() == "-" { "stdin".into() } else { path.display().to_string() };
        Ok(Self::new(open(path)?, name, decoding, line_bytes_max))
    }

    /// Reads from `input`, which is called `name` in errors.
    pub fn new(
        input: Box<dyn Read>,
        name: String,
        decoding: Decoding,
        line_bytes_max: usize,
    ) -> Self {
        let source = Rc::new(Cell::new(0));
        let counted = Counted { input, bytes: Rc::clone(&source) };
        let input = BufReader::with_capacity(BUFFER_BYTES, TextReader::new(counted, decoding));
        Self {
            input,
            name,
            line: Vec::new(),
            line_bytes_max,
            terminator: b'\n',
            number: 0,
            converted: 0,
            source,
            last: LineEnd::None,
            removed_marks: 0,
            first: LineEnd::None,
            advice: "name its encoding with --encoding, such as windows-1252",
        }
    }

    /// Replaces the advice for bytes that cannot be decoded.
    #[must_use]
    pub fn with_advice(self, advice: &'static str) -> Self {
        Self { advice, ..self }
    }

    /// For a command whose `--raw` accepts any bytes.
    #[must_use]
    pub fn advising_raw(self) -> Self {
        self.with_advice("name its encoding with --encoding, or use --raw for binary data")
    }

    /// Reads a file whose lines end with `\r` alone.
    #[must_use]
    pub fn with_lone_returns(self) -> Self {
        Self { terminator: b'\r', ..self }
    }

    /// Reads the next line; `false` at the end of the file. An error names the line.
    pub fn advance(&mut self) -> Result<bool, String> {
        self.line.clear();
        // Its end, and marks.
        let read_max = self.line_bytes_max + 2 + MARK.len();
        let read =
            self.input.by_ref().take(read_max as u64).read_until(self.terminator, &mut self.line);
        let read = read.map_err(|e| match e.kind() {
            io::ErrorKind::InvalidData => format!("{e}; {}", self.advice),
            _ => e.to_string(),
        });
        let read = read.map_err(|why| self.at_line(self.number + 1, &why))?;
        if read == 0 {
            return Ok(false);
        }
        self.number += 1;
        self.converted += read as u64;
        let line = &mut self.line;
        let has_feed = line.ends_with(b"\n");
        let text = line.strip_suffix(b"\n").unwrap_or(line);
        let length = text.strip_suffix(b"\r").unwrap_or(text).len();
        self.last = match line.len() - length {
            0 => LineEnd::None,
            1 if has_feed => LineEnd::LineFeed,
            1 => LineEnd::Return,
            _ => LineEnd::Windows,
        };
        line.truncate(length);
        self.removed_marks = line.chunks(MARK.len()).take_while(|bytes| *bytes == MARK).count();
        line.drain(..self.removed_marks * MARK.len());
        if line.len() > self.line_bytes_max || (read == read_max && !has_feed) {
            let error = self.syntax_error("longer than any key and value");
            // It may go on, so that the file is not cut off here.
            self.last = LineEnd::LineFeed;
            return Err(error);
        }
        if self.number == 1 {
            self.first = self.last;
        }
        Ok(true)
    }

    pub fn line(&self) -> &[u8] {
        &self.line
    }

    /// The same as text. The decoding must not be [`Decoding::Bytes`].
    pub fn text(&self) -> &str {
        let text = str::from_utf8(&self.line).expect("the reader decodes strictly");
        // A line may end with `\r\r\n`, or one line of a file with lone returns with `\r\n`.
        text.trim_start_matches('\n').trim_end_matches('\r')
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

    /// What to tell the user if the last line has no end, so that the file may be a part of one.
    pub fn truncation_warning(&self) -> Option<String> {
        let line = (self.number > 0 && self.last == LineEnd::None).then_some(self.number)?;
        Some(format!(
            "line {line}, the last one, does not end with a newline; check that the file is complete"
        ))
    }

    /// The number of byte-order marks that the last line began with.
    pub const fn removed_marks(&self) -> usize {
        self.removed_marks
    }

    /// Whether the last line has ended with `\r\n`, although the first one has ended with `\n`.
    /// Within quotes, this carriage return is data.
    pub fn has_extra_return(&self) -> bool {
        self.first == LineEnd::LineFeed && self.last == LineEnd::Windows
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

    /// Like [`Self::at`], with advice if the line seems to be several that end with `\r` alone.
    pub fn syntax_error(&self, why: &str) -> String {
        let has_feed = matches!(self.last, LineEnd::LineFeed | LineEnd::Windows);
        if self.number == 1 && self.line.contains(&b'\r') && !has_feed {
            let advice = "its lines end with carriage returns alone: save it with line feeds";
            return self.at(&format!("{why}; {advice}"));
        }
        self.at(why)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lines(bytes: &[u8], line_bytes_max: usize) -> TextLines {
        let input = Box::new(io::Cursor::new(bytes.to_vec()));
        TextLines::new(input, "test".into(), Decoding::UTF_8, line_bytes_max)
    }

    fn all(bytes: &[u8]) -> Vec<String> {
        let mut lines = lines(bytes, 100);
        let mut out = Vec::new();
        while lines.advance().unwrap() {
            out.push(String::from_utf8(lines.line().to_vec()).unwrap());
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
            let read = lines(text.as_bytes(), 4).advance();
            assert_eq!(read.is_ok(), is_short, "{text:?}: {read:?}");
        }
        let mut long = lines(&[b'1'; 100], 4);
        assert!(long.advance().is_err() && long.truncation_warning().is_none());
        let why = lines(b"1\r2\r3\r4\r5\r", 4).advance().unwrap_err();
        assert!(why.starts_with("test line 1: longer ") && why.contains("returns alone"), "{why}");
    }

    #[test]
    fn other_encoding_is_refused_at_its_line() {
        let mut lines = lines(b"K\xc3\xb6ln\nK\xf6ln\n", 100);
        assert!(lines.advance().unwrap());
        let why = lines.advance().unwrap_err();
        assert!(why.starts_with("test line 2: ") && why.contains("--encoding"), "{why}");
    }

    #[test]
    fn workbooks_and_archives_are_refused() {
        for (bytes, cause) in [
            (&b"PK\x03\x04\x14\0"[..], "workbook"),
            (b"\x1f\x8b\x08\0", "compressed"),
            (b"\xff\xfe\0\0a\0\0\0", "UTF-32"),
        ] {
            let why = lines(bytes, 100).advance().unwrap_err();
            assert!(why.starts_with("test line 1: ") && why.contains(cause), "{why}");
        }
    }
}
