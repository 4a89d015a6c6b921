//! Text of tables, made safe for a terminal.
//!
//! Clients choose the cells and the column names. A control character in them could change the
//! user's screen, and a character such as U+202E could hide or reorder the text after it.

use crate::text::document::Line;
use crate::text::output::Failure;
use crate::text::readable::{is_readable, is_terminal};
use std::borrow::Cow;
use std::fmt::Display;

/// Text for people. Hidden characters become `\x1b` or `\u{202e}`.
pub fn visible(text: &str) -> Cow<'_, str> {
    if text.char_indices().all(|(at, found)| is_readable(&text[..at], found)) {
        return text.into();
    }
    let mut shown = String::new();
    for (at, found) in text.char_indices() {
        match is_readable(&text[..at], found) {
            true => shown.push(found),
            false if found.is_control() => shown += &format!("\\x{:02x}", u32::from(found)),
            false => shown.extend(found.escape_unicode()),
        }
    }
    shown.into()
}

/// JSON for stdout. On a terminal, hidden characters become escapes, which changes no value.
pub fn visible_json(json: &impl Display) -> String {
    if is_terminal() { Line(json).to_string() } else { json.to_string() }
}

/// The same failure, with a message that is safe to print.
pub fn visible_failure(mut failure: Failure) -> Failure {
    if let Failure::Usage(message) | Failure::Failed(message) = &mut failure {
        *message = visible(message).into_owned();
    }
    failure
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ordinary_text_is_unchanged() {
        let text = "Zürich\u{a0}東京 e\u{301} 👩\u{200d}💻 ❤\u{fe0f} می\u{200c}شود";
        assert_eq!(visible(text), text);
        assert_eq!(visible("a\u{200d}b\x1b\u{202e}"), r"a\u{200d}b\x1b\u{202e}");
    }
}
