//! Reads a line of an export: one key and its value as JSON.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use beachdb_base::limits::{MAX_KEY_BYTES, MAX_VALUE_BYTES};
use beachdb_proto::text::without_controls;
use serde::Deserialize;
use serde_json::Value;

/// Every byte of a key and a value as `\u0000`, and the names of the fields.
pub const MAX_LINE_BYTES: usize = 6 * (MAX_KEY_BYTES + MAX_VALUE_BYTES) + 1024;

/// The field `lease` of a key that may have one.
pub const UNKNOWN_LEASE: &str = "unknown";

/// Whether an exported key had a lease.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Leased {
    No,
    Yes,
    Unknown,
}

/// Other fields are refused, because `key` has escapes in the output of other commands.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Fields {
    key: Option<String>,
    key_base64: Option<String>,
    value: Option<String>,
    value_base64: Option<String>,
    lease: Option<Value>,
}

/// The key and the value of a line, and whether the key had a lease.
pub fn decode(line: &[u8]) -> Result<([Vec<u8>; 2], Leased), String> {
    if !line.trim_ascii_start().starts_with(b"{") {
        return Err(r#"expected {"key":…,"value":…}, as beachctl export writes it"#.into());
    }
    let fields: Fields = serde_json::from_slice(line).map_err(|error| match error.is_eof() {
        true => "the line is incomplete; check that the file is complete".to_owned(),
        // The parser has seen only this line, so its line number would mislead.
        false => shorten(&error.to_string().replace(" at line 1 column ", " at column ")),
    })?;
    let key = bytes_of("key", fields.key, fields.key_base64)?;
    let leased = match fields.lease {
        None => Leased::No,
        Some(id) if id == 0 => Leased::No,
        Some(id) if id.is_u64() => Leased::Yes,
        Some(text) if text == UNKNOWN_LEASE => Leased::Unknown,
        Some(_) => return Err(format!("expected an id or {UNKNOWN_LEASE:?} in the field lease")),
    };
    Ok(([key, bytes_of("value", fields.value, fields.value_base64)?], leased))
}

/// Makes a message of the parser safe for a terminal. It may quote any text of the file.
fn shorten(message: &str) -> String {
    const KEPT_BYTES: usize = 150;
    let head = message.floor_char_boundary(KEPT_BYTES);
    let tail = message.floor_char_boundary(message.len().saturating_sub(KEPT_BYTES)).max(head);
    let gap = if head < tail { "…" } else { "" };
    without_controls(&[&message[..head], gap, &message[tail..]].concat()).into_owned()
}

fn bytes_of(name: &str, text: Option<String>, base64: Option<String>) -> Result<Vec<u8>, String> {
    match (text, base64) {
        (Some(text), None) => Ok(text.into_bytes()),
        (None, Some(base64)) => {
            STANDARD.decode(base64).map_err(|error| format!("{name}_base64 is invalid: {error}"))
        }
        _ => Err(format!("expected exactly one of the fields {name} and {name}_base64")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use beachdb_terminal::json::{Line, exported_pair as encode};
    use serde_json::json;

    #[test]
    fn bytes_round_trip() {
        let all: Vec<u8> = (0..=255).collect();
        let texts = ["", "C:\\x41 \"a\"\r\n", "\u{feff}Köln\u{9b}\u{2028}🏖"].map(str::as_bytes);
        for bytes in texts.into_iter().chain([&all[..], &all[..128]]) {
            let line = Line(&encode(bytes, bytes)).to_string();
            assert!(!line.contains(['\n', '\r']), "{line}");
            assert_eq!(decode(line.as_bytes()).unwrap().0, [bytes, bytes]);
        }
        assert_eq!(encode(b"a\\b", b"\xff\0"), json!({"key": "a\\b", "value_base64": "/wA="}));
    }

    #[test]
    fn text_of_the_file_is_escaped_and_shortened() {
        let line = format!(r#"{{"\u001b{}":1}}"#, "é".repeat(10_000));
        let why = decode(line.as_bytes()).unwrap_err();
        assert!(why.len() < 400 && !why.contains('\x1b') && why.contains("at column"), "{why}");
    }

    #[test]
    fn bad_lines_name_their_fault() {
        for (line, fault) in [
            ("a\t1", "as beachctl export writes it"),
            (r#"["a",null,"1",null]"#, "as beachctl export writes it"),
            (r#"{"key":"a","value":"1"#, "incomplete"),
            (r#"{"key":"a"}"#, "one of the fields value and value_base64"),
            (r#"{"key":"a","key_base64":"YQ==","value":""}"#, "one of the fields key and"),
            (r#"{"key":"a","key":"b","value":""}"#, "duplicate field"),
            (r#"{"key":"a","value":7}"#, "expected a string at column 20"),
            (r#"{"key":"a","value":"","lease":"7"}"#, "in the field lease"),
            (r#"{"key":"a","value_base64":"?"}"#, "value_base64 is invalid"),
            (r#"{"type":"entry","key":"a","value":"1"}"#, "unknown field `type`"),
            (r#"{"key":"a","value":""}{"key":"b","value":""}"#, "trailing characters"),
        ] {
            let why = decode(line.as_bytes()).unwrap_err();
            assert!(why.contains(fault), "{line}: {why}");
        }
    }
}
