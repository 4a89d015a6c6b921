//! [`Input`]: the file of `table load`, as lines of text that can be read several times.

#![allow(clippy::disallowed_methods, reason = "a tool reads the user's files")]

use crate::bulk::progress::Progress;
use crate::bulk::remarks::excerpt;
use crate::text::text_lines::TextLines;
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

/// A file that can be read again. Only one reader at a time is valid, because all share the
/// file's position.
pub struct Input {
    file: File,
    /// For messages.
    pub name: String,
    /// Its length.
    pub bytes: u64,
    /// `None` if the lines must show it. It is UTF-8 if the file has a byte-order mark, because
    /// [`TextLines`] converts such files.
    encoding: Option<&'static Encoding>,
    has_lone_returns: bool,
}

impl Input {
    /// Opens a file, or stdin for `-`. A pipe is copied to a temporary file.
    pub fn open(path: &Path, encoding: Option<&'static Encoding>) -> Result<Self, String> {
        if path.as_os_str() == "-" {
            if io::stdin().is_terminal() {
                eprintln!("beachctl: reading rows from the terminal; end them with Ctrl-D");
                return Self::copy_of(&mut io::stdin().lock(), "stdin".into(), encoding);
            }
            return Self::copy_of_pipe(io::stdin().lock(), "stdin".into(), encoding);
        }
        let name = path.display().to_string();
        let file = File::open(path).map_err(|e| format!("cannot open {name}: {e}"))?;
        match file.metadata() {
            Ok(about) if about.is_file() => Self::new(file, name, encoding),
            Ok(about) if about.is_dir() => Err(format!("{name} is a directory")),
            _ => Self::copy_of_pipe(file, name, encoding),
        }
    }

    fn copy_of_pipe(
        pipe: impl Read,
        name: String,
        encoding: Option<&'static Encoding>,
    ) -> Result<Self, String> {
        let progress = Progress::new("read", None);
        Self::copy_of(&mut progress.count(pipe), name, encoding)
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

    fn new(file: File, name: String, encoding: Option<&'static Encoding>) -> Result<Self, String> {
        let mut input = Self { file, name, bytes: 0, encoding, has_lone_returns: false };
        if input.read_head().map_err(|e| format!("{}: {e}", input.name))? {
            input.encoding = Some(UTF_8);
        }
        Ok(input)
    }

    /// Finds the length and the kind of line ends. Returns whether there is a byte-order mark.
    fn read_head(&mut self) -> io::Result<bool> {
        self.bytes = self.file.metadata()?.len();
        let mut mark = Vec::new();
        let mut head = Vec::new();
        self.rewound()?.take(3).read_to_end(&mut mark)?;
        TextReader::new(self.rewound()?).take(HEAD_BYTES).read_to_end(&mut head)?;
        let first_end = head.iter().position(|byte| matches!(byte, b'\r' | b'\n'));
        let after_returns =
            head[first_end.unwrap_or(head.len())..].iter().find(|byte| **byte != b'\r');
        self.has_lone_returns = first_end.is_some() && after_returns != Some(&b'\n');
        Ok(Encoding::for_bom(&mark).is_some())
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
        Ok(Lines {
            lines,
            encoding: self.encoding,
            bytes: Vec::new(),
            text: String::new(),
            has_utf8: false,
            first_other: None,
        })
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
    encoding: Option<&'static Encoding>,
    bytes: Vec<u8>,
    /// The last line that was read.
    text: String,
    /// A line was UTF-8, and not ASCII.
    has_utf8: bool,
    /// The first line that was not UTF-8, and a sample of it as windows-1252.
    first_other: Option<(u64, String)>,
}

impl Lines {
    /// Reads the next line; `false` at the end of the file.
    pub fn advance(&mut self) -> Result<bool, String> {
        if !self.lines.next(&mut self.bytes)? {
            return Ok(false);
        }
        let text = match (self.encoding, str::from_utf8(&self.bytes)) {
            (Some(encoding), _) => encoding
                .decode_without_bom_handling_and_without_replacement(&self.bytes)
                .ok_or_else(|| {
                    self.lines.at(&format!("the text is not valid {}", encoding.name()))
                })?,
            (None, Ok(text)) => {
                self.has_utf8 |= !text.is_ascii();
                text.into()
            }
            (None, Err(_)) => WINDOWS_1252.decode_without_bom_handling(&self.bytes).0,
        };
        // Without a known encoding, the file must be all UTF-8, or all Western text.
        let is_other = self.encoding.is_none() && text.len() != self.bytes.len();
        if is_other && self.first_other.is_none() {
            self.first_other = Some((self.lines.number(), around_first_sign(&text)));
        }
        if let Some((number, sample)) = &self.first_other
            && (self.has_utf8 || is_other && !looks_western(&text))
        {
            return Err(format!(
                "{} line {number} is not UTF-8; name the encoding with --encoding. As windows-1252, the line contains {sample}",
                self.lines.name()
            ));
        }
        self.text.clear();
        // A line may end with `\r\r\n`, or one line of a file with lone returns with `\r\n`.
        self.text.push_str(text.trim_start_matches('\n').trim_end_matches('\r'));
        Ok(true)
    }

    /// The last line that was read, without its end.
    pub fn text(&self) -> &str {
        &self.text
    }

    /// The remark about a file whose encoding was guessed.
    pub fn encoding_remark(&self) -> Option<String> {
        let (number, sample) = self.first_other.as_ref()?;
        Some(format!(
            "the file is not UTF-8, and is read as windows-1252; if {sample} in line {number} is wrong, use --encoding"
        ))
    }
}
