//! [`Input`]: the file of `table load`, as lines of text that can be read several times.

#![allow(clippy::disallowed_methods, reason = "a tool reads the user's files")]

use super::parts::excerpt;
use crate::text_lines::TextLines;
use beachdb_base::limits::{MAX_KEY_BYTES, MAX_VALUE_BYTES};
use beachdb_base::text_reader::TextReader;
use encoding_rs::{Encoding, UTF_8, WINDOWS_1252};
use std::fs::File;
use std::io::{self, IsTerminal, Read, Seek};
use std::path::Path;

/// Longest row of a file. It leaves room for doubled quotes, and for the escapes of a key.
pub const MAX_ROW_BYTES: usize = 2 * MAX_VALUE_BYTES + 6 * MAX_KEY_BYTES;
/// The line ends are recognized in so many bytes.
const HEAD_BYTES: u64 = 64 << 10;
/// Characters of windows-1252 that Western text has besides its letters.
const WESTERN_SIGNS: &str = "€£§°±²´·«»©®×–—‘’‚“”„…•™¿¡\u{a0}";

/// See the module. Only one reader at a time is valid, because all share the file's position.
pub struct Input {
    file: File,
    /// For messages.
    pub name: String,
    /// Its length.
    pub bytes: u64,
    /// UTF-8 if the file has a byte-order mark, because [`TextLines`] converts such files.
    encoding: &'static Encoding,
    has_lone_returns: bool,
    /// What the user should know about its encoding.
    pub remarks: Vec<String>,
}

impl Input {
    /// Opens a file, or stdin for `-`. A pipe is copied to a temporary file.
    pub fn open(path: &Path, encoding: Option<&'static Encoding>) -> Result<Self, String> {
        if path.as_os_str() == "-" {
            if io::stdin().is_terminal() {
                eprintln!("beachctl: reading rows from the terminal; end them with Ctrl-D");
            }
            return Self::copy_of(&mut io::stdin().lock(), "stdin".into(), encoding);
        }
        let name = path.display().to_string();
        let mut file = File::open(path).map_err(|e| format!("cannot open {name}: {e}"))?;
        match file.metadata() {
            Ok(about) if about.is_file() => Self::new(file, name, encoding),
            Ok(about) if about.is_dir() => Err(format!("{name} is a directory")),
            _ => Self::copy_of(&mut file, name, encoding),
        }
    }

    /// Reads `from` to its end.
    pub fn copy_of(
        from: &mut dyn Read,
        name: String,
        encoding: Option<&'static Encoding>,
    ) -> Result<Self, String> {
        let copy =
            tempfile::tempfile().and_then(|mut file| io::copy(from, &mut file).map(|_| file));
        let failed = |e| format!("cannot copy {name} to a temporary file in TMPDIR: {e}");
        Self::new(copy.map_err(failed)?, name, encoding)
    }

    fn new(file: File, name: String, given: Option<&'static Encoding>) -> Result<Self, String> {
        let mut input = Self {
            file,
            name,
            bytes: 0,
            encoding: UTF_8,
            has_lone_returns: false,
            remarks: vec![],
        };
        let has_mark = input.read_head().map_err(|e| format!("{}: {e}", input.name))?;
        match given {
            _ if has_mark => {}
            Some(encoding) => input.encoding = encoding,
            None => input.find_encoding()?,
        }
        Ok(input)
    }

    /// Finds the length and the kind of line ends. Returns whether there is a byte-order mark.
    fn read_head(&mut self) -> io::Result<bool> {
        self.bytes = self.file.metadata()?.len();
        let (mut mark, mut head) = (Vec::new(), Vec::new());
        self.rewound()?.take(3).read_to_end(&mut mark)?;
        TextReader::new(self.rewound()?).take(HEAD_BYTES).read_to_end(&mut head)?;
        let first_end = head.iter().position(|byte| matches!(byte, b'\r' | b'\n'));
        let after_returns =
            head[first_end.unwrap_or(head.len())..].iter().find(|byte| **byte != b'\r');
        self.has_lone_returns = first_end.is_some() && after_returns != Some(&b'\n');
        Ok(Encoding::for_bom(&mark).is_some())
    }

    /// Chooses windows-1252 if the file is not UTF-8, and all of it looks like Western text.
    fn find_encoding(&mut self) -> Result<(), String> {
        let (mut lines, mut line) = (self.lines()?.lines, Vec::new());
        let (mut first_other, mut is_western) = (None, true);
        while lines.next(&mut line)? {
            if line.is_ascii() {
                continue;
            }
            if str::from_utf8(&line).is_ok() {
                is_western = false;
                continue;
            }
            let (text, _) = WINDOWS_1252.decode_without_bom_handling(&line);
            is_western &= looks_western(&text);
            first_other.get_or_insert_with(|| (lines.number(), around_first_sign(&text)));
        }
        let Some((number, sample)) = first_other else { return Ok(()) };
        if !is_western {
            return Err(format!(
                "{} line {number} is not UTF-8; name the encoding with --encoding. As windows-1252, the line contains {sample}",
                self.name
            ));
        }
        self.encoding = WINDOWS_1252;
        self.remarks.push(format!(
            "the file is not UTF-8, and is read as windows-1252; if {sample} in line {number} is wrong, use --encoding"
        ));
        Ok(())
    }

    fn rewound(&self) -> io::Result<File> {
        let mut file = self.file.try_clone()?;
        file.rewind()?;
        Ok(file)
    }

    /// Reads from the first line again.
    pub fn lines(&self) -> Result<Lines, String> {
        let file = self.rewound().map_err(|e| format!("cannot read {}: {e}", self.name))?;
        let lines = TextLines::new(Box::new(file), self.name.clone(), MAX_ROW_BYTES);
        let lines = if self.has_lone_returns { lines.with_lone_returns() } else { lines };
        Ok(Lines { lines, encoding: self.encoding, bytes: Vec::new() })
    }
}

/// Other alphabets become long runs of accented letters, or rare signs.
fn looks_western(text: &str) -> bool {
    let is_usual =
        |c: char| c.is_alphabetic() && !"ƒˆªºÐÞðþ".contains(c) || WESTERN_SIGNS.contains(c);
    text.split(|c: char| c.is_ascii())
        .all(|run| run.chars().count() <= 2 && run.chars().all(is_usual))
}

fn around_first_sign(text: &str) -> String {
    let ascii = text.bytes().take_while(u8::is_ascii).count();
    excerpt(&text[ascii.saturating_sub(20)..])
}

/// The lines of an [`Input`].
pub struct Lines {
    /// Where the reader is.
    pub lines: TextLines,
    encoding: &'static Encoding,
    bytes: Vec<u8>,
}

impl Lines {
    /// The next line, without its end.
    pub fn next_line(&mut self) -> Result<Option<String>, String> {
        if !self.lines.next(&mut self.bytes)? {
            return Ok(None);
        }
        match self.encoding.decode_without_bom_handling_and_without_replacement(&self.bytes) {
            // A line may end with `\r\r\n`, or one line of a file with lone returns with `\r\n`.
            Some(text) => Ok(Some(text.trim_start_matches('\n').trim_end_matches('\r').to_owned())),
            None => Err(self.lines.at(&format!("the text is not valid {}", self.encoding.name()))),
        }
    }
}
