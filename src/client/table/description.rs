//! [`Table`]: a name and the columns of a key, and their form as JSON.

use super::{PartType, TableError};
use beachdb_proto::text::without_controls;
use serde::Deserialize;
use serde_json::Value;
use std::fmt;
use std::str::FromStr;

/// Most parts of a row's key.
pub const MAX_KEY_PARTS: usize = 8;
/// Longest name of a table, or of a key's column.
pub const MAX_NAME_BYTES: usize = 128;
/// The version of `proto-spec/table.md`.
const FORMAT: u64 = 1;

/// The name and type of one part of a key. Its text form is `NAME:TYPE`, or `NAME` for text.
#[derive(Clone, PartialEq, Eq, Debug, Deserialize)]
pub struct KeyColumn {
    /// Its name in files and in printed rows.
    pub name: String,
    /// Its type.
    #[serde(rename = "type")]
    pub part_type: PartType,
}

impl FromStr for KeyColumn {
    type Err = TableError;

    fn from_str(text: &str) -> Result<Self, TableError> {
        let (name, part_type) = text.rsplit_once(':').unwrap_or((text, "text"));
        Ok(Self { name: name.trim().to_owned(), part_type: part_type.trim().parse()? })
    }
}

impl fmt::Display for KeyColumn {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.name, self.part_type)
    }
}

/// A table; see the [module](super). The value holds no connection, so threads can share it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Table {
    name: String,
    /// 1 to [`MAX_KEY_PARTS`] columns with different names.
    key: Vec<KeyColumn>,
}

impl Table {
    /// Describes a table. [`Table::create`] stores the description.
    pub fn new(name: &str, key: impl IntoIterator<Item = KeyColumn>) -> Result<Self, TableError> {
        check_name(name)?;
        let key: Vec<KeyColumn> = key.into_iter().collect();
        let invalid = |why: String| Err(TableError::Invalid(why));
        if !(1..=MAX_KEY_PARTS).contains(&key.len()) {
            return invalid(format!("a key has 1 to {MAX_KEY_PARTS} parts, not {}", key.len()));
        }
        for (at, KeyColumn { name, .. }) in key.iter().enumerate() {
            if !(1..=MAX_NAME_BYTES).contains(&name.len()) || name.contains(char::is_control) {
                return invalid(format!(
                    "part {} of the key needs a name of 1 to {MAX_NAME_BYTES} bytes without control characters",
                    at + 1
                ));
            }
            if key[..at].iter().any(|earlier| earlier.name == *name) {
                return invalid(format!("two parts of the key have the name {name:?}"));
            }
        }
        Ok(Self { name: name.to_owned(), key })
    }

    /// Its name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The columns of its key.
    #[must_use]
    pub fn key(&self) -> &[KeyColumn] {
        &self.key
    }

    /// The key's columns as text: `station:text,at:int`.
    #[must_use]
    pub fn key_text(&self) -> String {
        self.key.iter().map(KeyColumn::to_string).collect::<Vec<_>>().join(",")
    }

    /// `NAME/`, with which all of its keys begin.
    #[must_use]
    pub fn prefix(&self) -> Vec<u8> {
        prefix(&self.name)
    }

    /// Fails if a row cannot have a column with this name.
    pub(super) fn check_column(&self, name: &str) -> Result<(), TableError> {
        match self.key.iter().any(|column| column.name == name) {
            true => Err(TableError::Invalid(format!(
                "{name:?} is a part of the key, so it cannot also be a column of the row"
            ))),
            false => Ok(()),
        }
    }

    /// The value of the key `NAME/`.
    pub(super) fn description(&self) -> String {
        let column = |KeyColumn { name, part_type }: &KeyColumn| {
            format!(r#"{{"name": {}, "type": "{part_type}"}}"#, Value::from(name.as_str()))
        };
        let key: Vec<String> = self.key.iter().map(column).collect();
        format!(r#"{{"table": {FORMAT}, "key": [{}]}}"#, key.join(", "))
    }

    pub(super) fn from_description(name: &str, value: &[u8]) -> Result<Self, TableError> {
        let not_a_table = |why: &dyn fmt::Display| TableError::NotATable {
            table: name.to_owned(),
            why: without_controls(&why.to_string()).into_owned(),
        };
        let description: Value = serde_json::from_slice(value).map_err(|e| not_a_table(&e))?;
        match description["table"].as_u64() {
            Some(FORMAT) => {}
            Some(format) if description["key"].is_array() => {
                return Err(TableError::UnknownFormat { table: name.to_owned(), format });
            }
            _ => {
                return Err(not_a_table(
                    &"expected a format number in \"table\" and an array in \"key\"",
                ));
            }
        }
        let key = Vec::<KeyColumn>::deserialize(&description["key"]);
        Self::new(name, key.map_err(|e| not_a_table(&e))?).map_err(|e| not_a_table(&e))
    }
}

pub(super) fn prefix(name: &str) -> Vec<u8> {
    [name.as_bytes(), b"/"].concat()
}

pub(super) fn is_name(name: &[u8]) -> bool {
    (1..=MAX_NAME_BYTES).contains(&name.len())
        && name.iter().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_'))
}

pub(super) fn check_name(name: &str) -> Result<(), TableError> {
    match is_name(name.as_bytes()) {
        true => Ok(()),
        false => Err(TableError::Invalid(format!(
            "{name:?} is not a table name: use 1 to {MAX_NAME_BYTES} of the characters A-Z, a-z, 0-9, -, and _"
        ))),
    }
}
