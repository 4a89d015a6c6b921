//! Makes text from a config file or a flag safe to print in a message.

use beachdb_base::character::is_visible;

/// The limit for a key or a value.
pub const VALUE_BYTES: usize = 200;
/// The limit for an explanation, which may quote values.
pub const REASON_BYTES: usize = 600;
const MESSAGE_BYTES: usize = 1_500;

/// Omits the middle of a text that exceeds the limit, and escapes invisible characters.
pub fn excerpt(text: &str, max_bytes: usize) -> String {
    shorten(escape(text), max_bytes)
}

/// The same for a whole message. Its line breaks stay only if no quoted value can have one.
pub fn of_message(message: &str, may_quote_breaks: bool) -> String {
    let separator = if may_quote_breaks { "\\n" } else { "\n" };
    shorten(Vec::from_iter(message.lines().map(escape)).join(separator), MESSAGE_BYTES)
}

fn escape(text: &str) -> String {
    let mut shown = String::new();
    for found in text.chars() {
        if is_visible(found) {
            shown.push(found);
        } else {
            shown.extend(found.escape_default());
        }
    }
    shown
}

/// The end stays, because a message has its advice there.
fn shorten(mut shown: String, max_bytes: usize) -> String {
    if shown.len() > max_bytes {
        let from = shown.floor_char_boundary(max_bytes / 2);
        let to = shown.ceil_char_boundary(shown.len() - max_bytes / 2);
        shown.replace_range(from..to, "…");
    }
    shown
}
