//! [`Input`]: the file of a loader, which is read once to check it, and once to send it.

#![allow(clippy::disallowed_methods, reason = "a tool reads the user's files")]

use super::progress::Progress;
use crate::text::text_lines::TextLines;
use beachdb_base::text_reader::{Decoding, TextReader};
use std::fs::File;
use std::io::{self, IsTerminal, Read, Seek};
use std::path::Path;
use std::rc::Rc;

/// The line ends are recognized in so many bytes.
const HEAD_BYTES: u64 = 64 << 10;
/// A longer pipe is copied to a temporary file.
const MEMORY_BYTES: u64 = 16 << 20;

/// A file that can be read again. Only one reader at a time is valid, because all share the
/// file's position.
pub struct Input {
    content: Content,
    /// For messages.
    pub name: String,
    pub bytes: u64,
    decoding: Decoding,
}

enum Content {
    File(File),
    Memory(Rc<[u8]>),
}

impl Input {
    /// Opens a file, or stdin for `-`. A pipe is read to its end.
    pub fn open(path: &Path, decoding: Decoding) -> Result<Self, String> {
        let counted = |pipe| Progress::new("load", "read", None).count(pipe);
        if path.as_os_str() == "-" {
            if io::stdin().is_terminal() {
                eprintln!("beachctl: reading rows from the terminal; end them with Ctrl-D");
                return Self::copy_of(&mut io::stdin(), "stdin".into(), decoding);
            }
            let stdin: Box<dyn Read> = Box::new(io::stdin());
            return Self::copy_of(&mut counted(stdin), "stdin".into(), decoding);
        }
        let name = path.display().to_string();
        let file = File::open(path).map_err(|e| format!("cannot open {name}: {e}"))?;
        match file.metadata() {
            Ok(about) if about.is_file() => {
                Ok(Self { content: Content::File(file), name, bytes: about.len(), decoding })
            }
            Ok(about) if about.is_dir() => Err(format!("{name} is a directory")),
            _ => Self::copy_of(&mut counted(Box::new(file)), name, decoding),
        }
    }

    /// Reads `from` to its end.
    pub fn copy_of(from: &mut dyn Read, name: String, decoding: Decoding) -> Result<Self, String> {
        let mut head = Vec::new();
        let read = from.take(MEMORY_BYTES).read_to_end(&mut head);
        let bytes = read.map_err(|e| format!("cannot read {name}: {e}"))? as u64;
        if bytes < MEMORY_BYTES {
            return Ok(Self { content: Content::Memory(head.into()), name, bytes, decoding });
        }

        let failed = |e| format!("cannot copy {name} to a temporary file in TMPDIR: {e}");
        let mut file = tempfile::tempfile().map_err(failed)?;
        let bytes = io::copy(&mut (&head[..]).chain(from), &mut file).map_err(failed)?;
        Ok(Self { content: Content::File(file), name, bytes, decoding })
    }

    /// Reads from the first line again.
    pub fn lines(&self, max_line_bytes: usize) -> Result<TextLines, String> {
        let has_lone_returns = self.decoding != Decoding::Bytes && self.has_lone_returns()?;
        let lines =
            TextLines::new(self.rewound()?, self.name.clone(), self.decoding, max_line_bytes);
        Ok(if has_lone_returns { lines.with_lone_returns() } else { lines })
    }

    /// Whether the first line ends with `\r` alone.
    fn has_lone_returns(&self) -> Result<bool, String> {
        let mut head = Vec::new();
        // The reader of the lines reports an error, with its line.
        drop(
            TextReader::new(self.rewound()?, self.decoding).take(HEAD_BYTES).read_to_end(&mut head),
        );
        let Some(first_end) = head.iter().position(|byte| matches!(byte, b'\r' | b'\n')) else {
            return Ok(false);
        };
        Ok(head[first_end..].iter().find(|byte| **byte != b'\r') != Some(&b'\n'))
    }

    fn rewound(&self) -> Result<Box<dyn Read>, String> {
        match &self.content {
            Content::Memory(bytes) => Ok(Box::new(io::Cursor::new(Rc::clone(bytes)))),
            Content::File(file) => {
                let file = file.try_clone().and_then(|mut it| it.rewind().map(|()| it));
                Ok(Box::new(file.map_err(|e| format!("cannot read {}: {e}", self.name))?))
            }
        }
    }
}
