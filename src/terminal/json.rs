//! JSON for stdout, which may be a terminal.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use beachdb_base::character::is_visible;
use serde_json::{Value, json};
use std::fmt::{self, Display};
use std::io::{self, IsTerminal};
use std::sync::LazyLock;

static IS_TERMINAL: LazyLock<bool> = LazyLock::new(|| io::stdout().is_terminal());

/// Whether stdout is a terminal.
#[must_use]
pub fn is_terminal() -> bool {
    *IS_TERMINAL
}

/// The document of one line of an export, which `beachctl import` reads.
///
/// Bytes that are UTF-8 are the string `key` or `value`, without the escapes that `scan` adds.
/// Other bytes are `key_base64` or `value_base64`.
#[must_use]
pub fn exported_pair(key: &[u8], value: &[u8]) -> Value {
    let mut document = json!({});
    for (names, bytes) in [(["key", "key_base64"], key), (["value", "value_base64"], value)] {
        match std::str::from_utf8(bytes) {
            Ok(text) => document[names[0]] = text.into(),
            Err(_) => document[names[1]] = STANDARD.encode(bytes).into(),
        }
    }
    document
}

/// A document as one line that is safe on a terminal: control characters that JSON allows are
/// escaped, too. If stdout is a terminal, so are all invisible characters.
pub struct Line<'a, T = Value>(pub &'a T);

impl<T: Display> Display for Line<'_, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = self.0.to_string();
        let mut written = 0;
        // They are only in strings, because everything else in JSON is ASCII.
        for (at, found) in text.char_indices().filter(|(at, c)| needs_escape(&text[..*at], *c)) {
            f.write_str(&text[written..at])?;
            for unit in found.encode_utf16(&mut [0; 2]) {
                write!(f, "\\u{unit:04x}")?;
            }
            written = at + found.len_utf8();
        }
        f.write_str(&text[written..])
    }
}

fn needs_escape(before: &str, c: char) -> bool {
    matches!(c, '\u{7f}'..='\u{9f}') || !c.is_ascii() && is_terminal() && !is_readable(before, c)
}

/// Whether a character may reach a terminal as it is. `before` is the text that precedes it.
#[must_use]
pub fn is_readable(before: &str, found: char) -> bool {
    let follows = |test: fn(char) -> bool| before.chars().next_back().is_some_and(test);
    match found {
        // Joiners shape Persian words and emojis.
        '\u{200c}' | '\u{200d}' => follows(|c| c == '\u{fe0f}' || !c.is_ascii() && is_visible(c)),
        // This selector colors an emoji or a keycap.
        '\u{fe0f}' => {
            follows(|c| matches!(c, '0'..='9' | '#' | '*') || !c.is_ascii() && is_visible(c))
        }
        _ => is_spacing(found) || is_visible(found),
    }
}

/// The soft hyphen, and the wide, thin, and non-breaking spaces of ordinary prose.
#[must_use]
pub const fn is_spacing(found: char) -> bool {
    matches!(found, '\u{a0}' | '\u{ad}' | '\u{2000}'..='\u{200a}' | '\u{202f}' | '\u{3000}')
}
