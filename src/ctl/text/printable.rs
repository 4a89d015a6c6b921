//! The JSON documents of a server, made safe for a terminal.
//!
//! A document contains text that clients have chosen, such as their names. A control character in
//! it could change the user's screen.

use super::readable::is_terminal;
use beachdb_client::{Client, ClientError, Effect};
use beachdb_proto::documents::Document;
use beachdb_proto::text::without_controls;
use serde::de::DeserializeOwned;
use serde_json::Value;

/// Parses a document. Control characters in its names and strings become escapes. The error
/// completes the sentence "the document is …".
pub fn parse<T: DeserializeOwned>(text: &str) -> Result<Document<T>, String> {
    let json = serde_json::from_str(text).map_err(|e| format!("not JSON: {e}"))?;
    Document::new(escaped(json)).map_err(|e| format!("invalid: {e}"))
}

/// Requests a document with a method such as [`Client::status`], and parses it.
pub fn fetch<T: DeserializeOwned>(
    client: &mut Client,
    request: impl FnOnce(&mut Client) -> Result<String, ClientError>,
) -> Result<Document<T>, ClientError> {
    parse(&request(client)?).map_err(|why| invalid_reply(client, format!("its document is {why}")))
}

/// The error for a read whose reply cannot be understood.
pub fn invalid_reply(client: &Client, cause: String) -> ClientError {
    ClientError::Protocol { endpoint: client.endpoint().to_owned(), cause, effect: Effect::None }
}

/// Escapes the names and strings of a document.
pub(crate) fn escaped(value: Value) -> Value {
    match value {
        Value::String(text) => escaped_text(text).into(),
        Value::Array(values) => values.into_iter().map(escaped).collect(),
        Value::Object(fields) => {
            let field = |(name, value): (String, Value)| (escaped_text(name), escaped(value));
            Value::Object(fields.into_iter().map(field).collect())
        }
        other => other,
    }
}

/// A valid name may contain direction marks, and a script must get it unchanged.
pub(crate) fn escaped_text(text: String) -> String {
    if is_terminal() || text.contains(char::is_control) {
        return without_controls(&text).into_owned();
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use beachdb_proto::{ErrorCode, ErrorReply};

    #[test]
    fn control_characters_become_escapes() {
        let parsed = parse::<Value>(r#"{"a\u0007": [1, "é\u001b[2J\u009b"]}"#).unwrap();
        assert_eq!(*parsed, serde_json::json!({"a\\x07": [1, "é\\x1b[2J\\x9b"]}));
        let refusal = ErrorReply::new(ErrorCode::Busy, Effect::None, "\x1b[2J\u{202e}");
        assert_eq!(refusal.to_string(), "BUSY: \\x1b[2J\\u{202e}");
    }
}
