//! The keys of rows (`proto-spec/table.md`).
//!
//! Invariants: encoded keys compare as their parts do, and each key has exactly one encoding.

use super::{Table, TableError};
use beachdb_base::batch::prefix_end;
use beachdb_base::limits::MAX_KEY_BYTES;
use beachdb_proto::text;
use serde::Deserialize;
use std::fmt;
use std::str::FromStr;

/// A zero byte within a part that is not the last one.
const ESCAPED_ZERO: [u8; 2] = [0x00, 0xff];
/// The terminator of such a part. One byte would not be enough, because an `int` after it may begin
/// with `ff`.
const TERMINATOR: [u8; 2] = [0x00, 0x00];
const SIGN_BIT: u64 = 1 << 63;

/// The type of one part of a key.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum PartType {
    /// UTF-8, ordered by code points.
    Text,
    /// A signed integer of 64 bits.
    Int,
    /// Any bytes.
    Bytes,
}

impl fmt::Display for PartType {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Text => "text",
            Self::Int => "int",
            Self::Bytes => "bytes",
        })
    }
}

impl FromStr for PartType {
    type Err = TableError;

    fn from_str(text: &str) -> Result<Self, TableError> {
        let mut all = [Self::Text, Self::Int, Self::Bytes].into_iter();
        all.find(|known| known.to_string().eq_ignore_ascii_case(text)).ok_or_else(|| {
            TableError::Invalid(format!("{text:?} is not a type of a key: use text, int, or bytes"))
        })
    }
}

/// One part of a row's key.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Part {
    /// Of the type [`PartType::Text`].
    Text(String),
    /// Of the type [`PartType::Int`].
    Int(i64),
    /// Of the type [`PartType::Bytes`].
    Bytes(Vec<u8>),
}

impl From<&str> for Part {
    fn from(text: &str) -> Self {
        Self::Text(text.to_owned())
    }
}

impl From<i64> for Part {
    fn from(number: i64) -> Self {
        Self::Int(number)
    }
}

impl Part {
    /// Its type.
    #[must_use]
    pub const fn part_type(&self) -> PartType {
        match self {
            Self::Text(_) => PartType::Text,
            Self::Int(_) => PartType::Int,
            Self::Bytes(_) => PartType::Bytes,
        }
    }

    fn encode(&self, is_last: bool, key: &mut Vec<u8>) {
        let bytes = match self {
            Self::Int(number) => {
                return key.extend((number.cast_unsigned() ^ SIGN_BIT).to_be_bytes());
            }
            Self::Text(text) => text.as_bytes(),
            Self::Bytes(bytes) => bytes,
        };
        if is_last {
            return key.extend_from_slice(bytes);
        }
        for byte in bytes {
            match byte {
                0 => key.extend(ESCAPED_ZERO),
                _ => key.push(*byte),
            }
        }
        key.extend(TERMINATOR);
    }

    /// Removes a part from the front of `rest`; `None` if it has none of this type.
    fn decode(part_type: PartType, is_last: bool, rest: &mut &[u8]) -> Option<Self> {
        let mut bytes = || match is_last {
            true => Some(std::mem::take(rest).to_vec()),
            false => take_escaped(rest),
        };
        match part_type {
            PartType::Text => String::from_utf8(bytes()?).ok().map(Self::Text),
            PartType::Bytes => bytes().map(Self::Bytes),
            PartType::Int => {
                let (number, after) = rest.split_first_chunk()?;
                *rest = after;
                Some(Self::Int((u64::from_be_bytes(*number) ^ SIGN_BIT).cast_signed()))
            }
        }
    }
}

fn take_escaped(rest: &mut &[u8]) -> Option<Vec<u8>> {
    let mut bytes = Vec::new();
    loop {
        let (plain, from_zero) = rest.split_at(rest.iter().position(|byte| *byte == 0)?);
        let (pair, after) = from_zero.split_first_chunk()?;
        bytes.extend_from_slice(plain);
        *rest = after;
        match *pair {
            TERMINATOR => return Some(bytes),
            ESCAPED_ZERO => bytes.push(0),
            _ => return None,
        }
    }
}

impl Table {
    /// The key under which a row is stored. Use it for conditions, transactions, and watches.
    pub fn encode_key(&self, parts: &[Part]) -> Result<Vec<u8>, TableError> {
        if parts.len() < self.key().len() {
            return Err(self.wrong_count(parts.len()));
        }
        let key = self.encode_first_parts(parts)?;
        match key.len() > self.name().len() + 1 {
            true => Ok(key),
            false => Err(TableError::Invalid("a key with a single part must not be empty".into())),
        }
    }

    /// What the keys with these first parts begin with.
    pub fn encode_first_parts(&self, parts: &[Part]) -> Result<Vec<u8>, TableError> {
        if parts.len() > self.key().len() {
            return Err(self.wrong_count(parts.len()));
        }
        let mut key = self.prefix();
        for (at, (part, column)) in parts.iter().zip(self.key()).enumerate() {
            if part.part_type() != column.part_type {
                return Err(TableError::Invalid(format!(
                    "the key's part {:?} has the type {}, not {}",
                    column.name,
                    column.part_type,
                    part.part_type()
                )));
            }
            part.encode(at + 1 == self.key().len(), &mut key);
        }
        match key.len() <= MAX_KEY_BYTES {
            true => Ok(key),
            false => Err(TableError::Invalid(format!(
                "the encoded key has {} bytes, and the limit is {MAX_KEY_BYTES}",
                key.len()
            ))),
        }
    }

    fn wrong_count(&self, given: usize) -> TableError {
        let name = self.name();
        let key = self.key_text();
        let count = self.key().len();
        TableError::Invalid(format!(
            "wrong number of key parts: table {name} needs {count} ({key}), but got {given}"
        ))
    }

    /// The parts of a stored key.
    pub fn decode_key(&self, key: &[u8]) -> Result<Vec<Part>, TableError> {
        let mut rest = key.get(self.name().len() + 1..).unwrap_or_default();
        let columns = self.key().iter().enumerate();
        let parts: Option<Vec<Part>> = columns
            .map(|(at, column)| {
                Part::decode(column.part_type, at + 1 == self.key().len(), &mut rest)
            })
            .collect();
        let is_this_key =
            |parts: &Vec<Part>| self.encode_key(parts).is_ok_and(|again| again == key);
        parts.filter(is_this_key).ok_or_else(|| TableError::NotARow {
            key: text::quote(key),
            why: format!("it does not have the parts {}", self.key_text()),
        })
    }
}

/// The first key after all that begin with `prefix`, which begins with the name of a table.
pub(super) fn after_prefix(prefix: &[u8]) -> Vec<u8> {
    prefix_end(prefix).expect("a name is ASCII, so it has a byte below ff")
}

/// The first possible key after `key`, which begins with the name of a table.
pub(super) fn after_key(key: &[u8]) -> Vec<u8> {
    if key.len() < MAX_KEY_BYTES { [key, &[0]].concat() } else { after_prefix(key) }
}
