//! Reads bytes from hex digits, or from a dump of `frame explain`, `HEX ON`, `proto-spec`, or xxd.
//!
//! ```text
//! 00000020  62 65 61 63 68           key "beach"
//! offset    bytes                    two spaces, and then any text
//! ```

use beachdb_base::access::SECRET;
use beachdb_proto::text::from_hex;

/// The bytes of the text. Several dumps may follow each other, with other lines between them.
pub fn parse(text: &str) -> Result<Vec<u8>, String> {
    if let Some(bytes) = from_hex(text) {
        return Ok(bytes);
    }

    let mut bytes = Vec::new();
    let mut dump_start = 0;
    for (line, number) in text.lines().zip(1_usize..) {
        let Some((offset, digits)) = row(line) else { continue };
        if offset == 0 {
            dump_start = bytes.len();
        }

        // The offsets reveal omitted rows, which would otherwise look like a damaged frame.
        let expected = bytes.len() - dump_start;
        if offset != expected {
            return Err(format!(
                "line {number}: expected pairs of hex digits, or the row of a dump at offset \
                 {expected:08x}; frame explain --full omits no rows"
            ));
        }
        if digits == SECRET {
            return Err(format!("line {number}: replace {SECRET} with the bytes that it hides"));
        }
        let Some(row) = from_hex(digits) else {
            return Err(format!("line {number}: expected pairs of hex digits after the offset"));
        };
        bytes.extend(row);
    }

    if bytes.is_empty() {
        return Err("expected pairs of hex digits, or a hex dump".into());
    }
    Ok(bytes)
}

/// The offset and the digits of a line, if it is a row of a dump.
fn row(line: &str) -> Option<(usize, &str)> {
    let (offset, rest) = line.trim_start_matches(['#', ' ', '\t']).split_at_checked(8)?;
    let offset = usize::from_str_radix(offset, 16).ok()?;
    let columns = rest.strip_prefix("  ").or_else(|| rest.strip_prefix(": "))?;
    Some((offset, columns.split("  ").next()?))
}
