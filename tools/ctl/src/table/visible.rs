//! Text of tables, made safe for a terminal.
//!
//! Clients choose the cells and the column names. A control character in them could change the
//! user's screen, and a character such as U+202E could hide or reorder the text after it.

use crate::output::Failure;
use beachdb_base::character::is_visible;
use std::borrow::Cow;
use std::fmt::Display;

/// Text for people. Hidden characters become `\x1b` or `\u{202e}`.
pub fn visible(text: &str) -> Cow<'_, str> {
    escaped(text, |hidden| match hidden.is_control() {
        true => format!("\\x{:02x}", u32::from(hidden)),
        false => hidden.escape_unicode().to_string(),
    })
}

/// JSON on one line. Hidden characters become escapes, which leaves each value the same.
pub fn visible_json(json: &impl Display) -> String {
    let escape = |hidden: char| match hidden {
        // A tab can only be between two tokens.
        '\t' => hidden.to_string(),
        _ => hidden.encode_utf16(&mut [0; 2]).iter().map(|unit| format!("\\u{unit:04x}")).collect(),
    };
    escaped(&json.to_string(), escape).into_owned()
}

/// The same failure, with a message that is safe to print.
pub fn visible_failure(mut failure: Failure) -> Failure {
    if let Failure::Usage(message) | Failure::Failed(message) = &mut failure {
        *message = visible(message).into_owned();
    }
    failure
}

fn escaped(text: &str, escape: impl Fn(char) -> String) -> Cow<'_, str> {
    if !text.contains(is_hidden) {
        return text.into();
    }
    let mut shown = String::new();
    for (at, found) in text.char_indices() {
        match is_hidden(found) && !is_joiner(text, at, found) {
            true => shown += &escape(found),
            false => shown.push(found),
        }
    }
    shown.into()
}

/// Whether the character at this position shapes its neighbors, as in Persian words and in emojis.
fn is_joiner(text: &str, at: usize, found: char) -> bool {
    let neighbors = [text[..at].chars().next_back(), text[at..].chars().nth(1)];
    let is_shaped = |neighbor: char| !neighbor.is_ascii() && !is_hidden(neighbor);
    matches!(found, '\u{200c}' | '\u{200d}') && neighbors.iter().all(|n| n.is_some_and(is_shaped))
}

/// Ordinary text contains wide and non-breaking spaces, and the selector that colors an emoji.
fn is_hidden(found: char) -> bool {
    let is_ordinary =
        matches!(found, '\u{a0}' | '\u{2000}'..='\u{200a}' | '\u{202f}' | '\u{3000}' | '\u{fe0f}');
    !is_ordinary && !is_visible(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ordinary_text_is_unchanged() {
        let text = "Zürich\u{a0}東京 e\u{301} 👩\u{200d}💻 ❤\u{fe0f} می\u{200c}شود";
        assert_eq!(visible(text), text);
        assert_eq!(visible("a\u{200d}b\x1b\u{202e}"), r"a\u{200d}b\x1b\u{202e}");
        assert_eq!(visible_json(&"[1,\t\"\u{9b}\u{e0041}\"]"), "[1,\t\"\\u009b\\udb40\\udc41\"]");
    }
}
