//! Bytes as ASCII text with escapes, or as hex digits.

use beachdb_proto::text;

/// Appends bytes as text for a line of output: printable ASCII as it is, a backslash doubled, the
/// rest `\xNN`. [`text::unescape`] gives the same bytes back.
pub fn show_into(out: &mut Vec<u8>, bytes: &[u8]) {
    for (at, plain) in bytes.split(|b| *b == b'"').enumerate() {
        if at > 0 {
            out.push(b'"');
        }
        text::escape_into(out, plain);
    }
}

/// As [`show_into`], as a string.
#[must_use]
pub fn show(bytes: &[u8], hex: bool) -> String {
    if hex {
        return text::to_hex(bytes);
    }
    let mut out = Vec::new();
    show_into(&mut out, bytes);
    String::from_utf8_lossy(&out).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_backslashes_and_invisible_bytes_are_escaped() {
        assert_eq!(show(b"a \"b\" \\ \t", false), "a \"b\" \\\\ \\x09");
    }
}
