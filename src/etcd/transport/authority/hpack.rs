//! [`HeaderBlocks`]: finds and replaces an invalid `:authority` in HPACK (RFC 7541).
//!
//! The replacement keeps the field's representation, so both sides add it to their dynamic tables
//! at the same index. It has one byte, so `h2` evicts no entry earlier than the client. Only an
//! empty authority grows, but an encoder has no reason to add that entry of the static table.

use httlib_huffman::DecoderSpeed;
use std::borrow::Cow;

/// A string literal. As a host name, it passes no check that an invalid authority would fail.
const REPLACEMENT: &[u8] = b"\x01_";
/// The index of an empty `:authority` in the static table.
const STATIC_AUTHORITY: u8 = 1;
const FIRST_DYNAMIC: usize = 62;
/// The name as a string literal, in plain text and in Huffman's code.
const NAMES: [&[u8]; 2] = [b":authority", b"\xb8\x3b\x53\x39\xec\x32\x7d\x7f"];

/// Follows all header blocks of one connection.
#[derive(Debug, Default)]
pub(super) struct HeaderBlocks {
    /// A bit for each entry of the dynamic table, the newest first: whether it is an authority.
    /// The table has 4 KiB, and an entry counts at least 32 bytes.
    authorities: u128,
}

impl HeaderBlocks {
    /// Returns the repaired block. `None` leaves it to `h2`, because it is valid or malformed.
    pub fn repair(&mut self, block: &[u8]) -> Option<Vec<u8>> {
        let mut invalid = None;
        let mut rest = block;
        while let Some(&first) = rest.first() {
            let start = block.len() - rest.len();
            match first {
                // A field from a table. Those of the dynamic table were repaired earlier.
                0x80.. => {
                    if integer(&mut rest, 7)? == usize::from(STATIC_AUTHORITY) {
                        invalid = Some((start, &[STATIC_AUTHORITY][..], rest));
                    }
                }
                // The size of the dynamic table changes.
                0x20..0x40 => _ = integer(&mut rest, 5)?,
                // A field with a literal value.
                _ => {
                    let is_authority = self.read_name(&mut rest, first >= 0x40)?;
                    let name = &block[start..block.len() - rest.len()];
                    let (value, is_huffman) = string(&mut rest)?;
                    if is_authority && !is_valid(value, is_huffman)? {
                        invalid = Some((start, name, rest));
                    }
                }
            }
        }

        let (start, name, after) = invalid?;
        Some([&block[..start], name, REPLACEMENT, after].concat())
    }

    /// Reads the name of a literal field, and returns whether it is `:authority`.
    fn read_name(&mut self, rest: &mut &[u8], enters_table: bool) -> Option<bool> {
        let is_authority = match integer(rest, if enters_table { 6 } else { 4 })? {
            0 => {
                let (name, is_huffman) = string(rest)?;
                name == NAMES[usize::from(is_huffman)]
            }
            index @ 1..FIRST_DYNAMIC => index == usize::from(STATIC_AUTHORITY),
            index => self.authorities.checked_shr((index - FIRST_DYNAMIC) as u32)? & 1 == 1,
        };
        if enters_table {
            self.authorities = self.authorities << 1 | u128::from(is_authority);
        }
        Some(is_authority)
    }
}

/// Whether `h2` accepts this authority.
fn is_valid(value: &[u8], is_huffman: bool) -> Option<bool> {
    let mut text = Cow::Borrowed(value);
    if is_huffman {
        text = Cow::Owned(Vec::new());
        httlib_huffman::decode(value, text.to_mut(), DecoderSpeed::OneBit).ok()?;
    }
    Some(http::uri::Authority::try_from(&*text).is_ok())
}

/// Reads a string literal, and returns whether it is in Huffman's code.
fn string<'a>(rest: &mut &'a [u8]) -> Option<(&'a [u8], bool)> {
    let is_huffman = *rest.first()? >= 0x80;
    let len = integer(rest, 7)?;
    Some((rest.split_off(..len)?, is_huffman))
}

/// Reads an integer that begins in the lowest `bits` of a byte. `h2` allows four more bytes.
fn integer(rest: &mut &[u8], bits: u32) -> Option<usize> {
    let most = (1 << bits) - 1;
    let mut value = usize::from(*rest.split_off_first()?) & most;
    if value < most {
        return Some(value);
    }
    for shift in [0, 7, 14, 21] {
        let byte = usize::from(*rest.split_off_first()?);
        value += (byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(value);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    fn literals(text: &[u8]) -> [Vec<u8>; 2] {
        let mut coded = Vec::new();
        httlib_huffman::encode(text, &mut coded).unwrap();
        [[&[text.len() as u8], text].concat(), [&[0x80 | coded.len() as u8], &coded[..]].concat()]
    }

    #[test]
    fn invalid_authority_is_replaced_in_every_form() {
        // The name is in the static table, second in the dynamic table, or a literal.
        let mut names = vec![vec![0x41], vec![0x01], vec![0x11], vec![0x7f, 0], vec![0x0f, 48]];
        for first in [0x40, 0x00, 0x10] {
            names.extend(literals(b":authority").map(|name| [vec![first], name].concat()));
        }

        let invalid: [&[u8]; 6] = [b"a:1,b:2", b"run%2Fs", b"/run/s", b"#x=[a]", b"\xff", b""];
        for name in &names {
            let block = |value: &[u8]| [b"\x3f\xe1\x1f\x84", &name[..], value, b"\x83"].concat();
            let repair = |value: Vec<u8>| {
                let mut blocks = HeaderBlocks::default();
                assert_eq!(blocks.repair(b"\x41\x01a\x44\x02/a"), None);
                assert_eq!(blocks.repair(b"\x0f\x2f\x02/b"), None, "this names :path");
                blocks.repair(&block(&value))
            };
            for value in invalid.into_iter().flat_map(literals) {
                assert_eq!(repair(value), Some(block(REPLACEMENT)), "{name:x?}");
            }
            assert_eq!(literals(b"[::1]:2379").map(repair), [None, None]);
        }

        assert_eq!(HeaderBlocks::default().repair(b"\x81\x83").unwrap(), b"\x01\x01_\x83");
        assert_eq!(is_valid(&REPLACEMENT[1..], false), Some(true));
    }

    #[test]
    fn arbitrary_code_is_refused_or_replaced() {
        for n in 0..20_000_u32 {
            let code = beachdb_base::hash::key_hash(&n.to_be_bytes()).to_be_bytes();
            let len = n as usize % 9;
            let block = [&[0x41, 0x80 | len as u8], &code[..len]].concat();
            assert!(HeaderBlocks::default().repair(&block).is_none_or(|it| it == b"\x41\x01_"));
        }
    }
}
