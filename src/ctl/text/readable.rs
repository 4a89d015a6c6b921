//! Keys and values for people: a terminal shows `Zürich` where a pipe gets `Z\xc3\xbcrich`.
//!
//! Invariant: both forms produce the same bytes when they are used as input. A character that a
//! reader could not [see](is_readable) keeps its escapes.

use super::escapes;
use beachdb_proto::text;
use beachdb_terminal::json::is_spacing;
use std::io::{self, IsTerminal};

pub use beachdb_terminal::json::{is_readable, is_terminal};

/// The length of `\xNN`.
const ESCAPE_LEN: usize = 4;

/// A key or a value for stdout.
#[must_use]
pub fn show(bytes: &[u8], hex: bool) -> String {
    for_stdout(escapes::show(bytes, hex))
}

/// A key as one word of a message on stderr.
#[must_use]
pub fn quote(key: &[u8]) -> String {
    for_stderr(text::quote(key))
}

/// Adapts text that contains escaped keys or values to stdout.
#[must_use]
pub fn for_stdout(escaped: String) -> String {
    if is_terminal() { with_letters(&escaped) } else { escaped }
}

/// Adapts a message that contains escaped keys to stderr.
#[must_use]
pub fn for_stderr(escaped: String) -> String {
    if io::stderr().is_terminal() { with_letters(&escaped) } else { escaped }
}

/// Whether a terminal shows these bytes as they are: visible UTF-8, tabs, and line ends.
#[must_use]
pub fn is_printable(bytes: &[u8]) -> bool {
    let Ok(text) = std::str::from_utf8(bytes) else { return false };
    let text = text.strip_prefix('\u{feff}').unwrap_or(text);
    let is_plain =
        |line: &str| line.char_indices().all(|(at, c)| c == '\t' || is_readable(&line[..at], c));
    text.split('\n').all(|line| is_plain(line.strip_suffix('\r').unwrap_or(line)))
}

/// Replaces the escapes of each visible character with the character.
fn with_letters(escaped: &str) -> String {
    let mut out = String::with_capacity(escaped.len());
    let mut rest = escaped;
    // An accent needs a letter. Otherwise it would merge with a separator or with an escape.
    let mut follows_letter = false;
    while let Some(first) = rest.chars().next() {
        let fits = |found: &char| {
            !found.is_ascii()
                && is_readable(&out, *found)
                // Otherwise two keys in a list could look the same.
                && !is_spacing(*found)
                && (follows_letter || found.escape_debug().len() == 1)
        };
        if let Some(found) = escaped_char(rest).filter(fits) {
            out.push(found);
            rest = &rest[ESCAPE_LEN * found.len_utf8()..];
            follows_letter = true;
            continue;
        }
        let len = match escaped_byte(rest) {
            Some(_) => ESCAPE_LEN,
            None if rest.starts_with(r"\\") => 2,
            None => first.len_utf8(),
        };
        out.push_str(&rest[..len]);
        rest = &rest[len..];
        follows_letter = first.is_alphanumeric();
    }
    out
}

/// The character whose bytes are escaped at the start of `text`.
fn escaped_char(text: &str) -> Option<char> {
    let bytes = (0..4).map_while(|n| escaped_byte(text.get(ESCAPE_LEN * n..)?));
    bytes.collect::<Vec<u8>>().utf8_chunks().next()?.valid().chars().next()
}

fn escaped_byte(text: &str) -> Option<u8> {
    u8::from_str_radix(text.strip_prefix(r"\x")?.get(..2)?, 16).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_visible_text_is_unescaped() {
        let cases: [(&[u8], &str); 9] = [
            ("می\u{200c}شود ❤\u{fe0f}".as_bytes(), "می\u{200c}شود ❤\u{fe0f}"),
            ("a\u{200d}\u{a0}b".as_bytes(), r"a\xe2\x80\x8d\xc2\xa0b"),
            ("Zürich 東京 🏖 हिन्दी".as_bytes(), "Zürich 東京 🏖 हिन्दी"),
            ("u\u{308}\t\u{308}".as_bytes(), "u\u{308}\\x09\\xcc\\x88"),
            ("é\u{202e}é\u{200b}".as_bytes(), r"é\xe2\x80\xaeé\xe2\x80\x8b"),
            ("\u{1b}[2J\u{9b}\n".as_bytes(), r"\x1b[2J\xc2\x9b\x0a"),
            (b"\xc3\xc3\xbc\xbc\xe6\x9d", r"\xc3ü\xbc\xe6\x9d"),
            (b"\\xc3\xbc", r"\\xc3\xbc"),
            ("\\ü".as_bytes(), r"\\ü"),
        ];
        for (bytes, expected) in cases {
            assert_eq!(with_letters(&escapes::show(bytes, false)), expected);
            assert_eq!(text::unescape(expected.as_bytes()).unwrap(), bytes);
        }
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
