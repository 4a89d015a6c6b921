//! Keys and values in JSON documents.
//!
//! | field | of a value | of a key |
//! |---|---|---|
//! | text with escapes, or hex digits, as `scan` prints it | `value` | `key` |
//! | the text itself, if it is UTF-8 | `text` | `key_text` |
//! | the bytes | `base64` | `key_base64` |

use super::escapes::show;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;

pub use beachdb_terminal::json::Line;

pub fn add_key(document: &mut Value, key: &[u8], hex: bool) {
    document["key"] = show(key, hex).into();
    add_exact_key(document, key);
}

/// Adds a key to a document that has it as `key` already, in another form.
pub fn add_exact_key(document: &mut Value, key: &[u8]) {
    add_exact(document, ["key_text", "key_base64"], key);
}

pub fn add_value(document: &mut Value, value: &[u8], hex: bool) {
    document["value"] = show(value, hex).into();
    add_exact(document, ["text", "base64"], value);
}

/// Adds the end of a deleted range to a document that has the first key as its key.
pub fn add_end(document: &mut Value, end: &[u8], hex: bool) {
    document["end"] = show(end, hex).into();
    add_exact(document, ["end_text", "end_base64"], end);
}

fn add_exact(document: &mut Value, [text, base64]: [&str; 2], bytes: &[u8]) {
    if let Ok(exact) = std::str::from_utf8(bytes) {
        document[text] = exact.into();
    }
    document[base64] = STANDARD.encode(bytes).into();
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn text_and_base64_are_the_bytes() {
        let mut document = json!({});
        add_key(&mut document, b"C:\\a", false);
        add_value(&mut document, "K\u{f6}\u{9b}\u{7f}\n".as_bytes(), false);
        let line = Line(&document).to_string();
        assert!(line.contains("\"text\":\"Kö\\u009b\\u007f\\n\""), "{line}");
        assert_eq!(serde_json::from_str::<Value>(&line).unwrap(), document);
        assert_eq!((&document["key"], &document["key_text"]), (&"C:\\\\a".into(), &"C:\\a".into()));
        assert_eq!(
            (&document["value"], &document["base64"]),
            (&"K\\xc3\\xb6\\xc2\\x9b\\x7f\\x0a".into(), &"S8O2wpt/Cg==".into())
        );

        let mut binary = json!({});
        add_value(&mut binary, b"\xff\0", true);
        assert_eq!(binary, json!({"value": "ff00", "base64": "/wA="}));
    }
}
