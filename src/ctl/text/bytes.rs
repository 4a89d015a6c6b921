//! The user's files, and how keys and values are shown.
#![allow(clippy::disallowed_methods, reason = "a tool reads the user's files")]

pub use super::escapes::{show, show_into};

use super::output::Failure;
use super::readable::is_readable;
use beachdb_base::text_reader::{self, Decoding};
use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

/// Whether a terminal shows these bytes as they are: visible UTF-8, tabs, and line ends.
#[must_use]
pub fn is_printable(bytes: &[u8]) -> bool {
    let Ok(text) = std::str::from_utf8(bytes) else { return false };
    let text = text.strip_prefix('\u{feff}').unwrap_or(text);
    let is_plain =
        |line: &str| line.char_indices().all(|(at, c)| c == '\t' || is_readable(&line[..at], c));
    text.split('\n').all(|line| is_plain(line.strip_suffix('\r').unwrap_or(line)))
}

/// Opens a file, or stdin for `-`.
pub fn open(path: &Path) -> Result<Box<dyn Read>, Failure> {
    if path.as_os_str() == "-" {
        return Ok(Box::new(io::stdin()));
    }
    match File::open(path) {
        Ok(file) => Ok(Box::new(file)),
        Err(e) => Err(Failure::cannot("open", path, e)),
    }
}

/// All bytes of a file (or of stdin), refused above `limit`.
pub fn read_all(path: &Path, limit: usize) -> Result<Vec<u8>, Failure> {
    let mut bytes = Vec::new();
    open(path)?
        .take(limit as u64 + 1)
        .read_to_end(&mut bytes)
        .map_err(|e| Failure::cannot("read", path, e))?;
    if bytes.len() > limit {
        let why = format!("{} is longer than the limit of {limit} bytes", path.display());
        return Err(Failure::Failed(why));
    }
    Ok(bytes)
}

/// The text of a file (or of stdin), refused above `limit`.
pub fn read_text(path: &Path, limit: usize) -> Result<String, Failure> {
    let text = text_reader::decode(&read_all(path, limit)?, Decoding::UTF_8);
    text.map_err(|why| Failure::cannot("read", path, why))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_backslashes_and_invisible_bytes_are_escaped() {
        assert_eq!(show(b"a \"b\" \\ \t", false), "a \"b\" \\\\ \\x09");
    }

    #[test]
    fn printable_text_has_no_control_characters() {
        for text in ["", "Köln\t🏖\r\nb\n", "C:\\temp", "\u{feff}Strand\u{ad}korb 5\u{2009}m"] {
            assert!(is_printable(text.as_bytes()), "{text:?}");
        }
        let binary = [&b"a\x1b[31m"[..], b"\xff", b"over\rwritten", b"\0", "\u{9b}31m".as_bytes()];
        assert!(!binary.into_iter().any(is_printable));
        assert!(!is_printable("a\u{202e}b".as_bytes()) && is_printable("❤\u{fe0f}".as_bytes()));
    }
}
