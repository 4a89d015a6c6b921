//! [`Row`]: the columns of a row.

use super::TableError;
use serde::de::{self, Deserialize, DeserializeOwned, Deserializer, MapAccess, Visitor};
use serde_json::Value;
use serde_json::value::{RawValue, to_raw_value};
use std::collections::BTreeSet;
use std::fmt;

/// One JSON object. It keeps the order of its columns and the text of their values, so no update
/// rounds a number.
///
/// Its text form is the stored value, on one line.
#[derive(Clone, Debug, Default)]
pub struct Row {
    /// The names are different.
    columns: Vec<(String, Box<RawValue>)>,
}

impl Row {
    /// Reads a JSON object.
    pub fn parse(json: &[u8]) -> Result<Self, TableError> {
        serde_json::from_slice(json)
            .map_err(|error| TableError::Invalid(format!("a row must be a JSON object: {error}")))
    }

    /// The names and values of its columns.
    pub fn columns(&self) -> impl Iterator<Item = (&str, &RawValue)> {
        self.columns.iter().map(|(name, value)| (name.as_str(), &**value))
    }

    /// The value of a column, as it is stored.
    #[must_use]
    pub fn json(&self, column: &str) -> Option<&RawValue> {
        self.position(column).map(|at| &*self.columns[at].1)
    }

    /// The value of a column as a `T`; `None` if the row does not have the column.
    pub fn get<T: DeserializeOwned>(&self, column: &str) -> Result<Option<T>, TableError> {
        let value = self.json(column).map(|json| serde_json::from_str(json.get())).transpose();
        value.map_err(|error| TableError::Invalid(format!("column {column:?}: {error}")))
    }

    /// Replaces the value of a column, or adds the column at the end.
    pub fn set(&mut self, column: &str, value: impl Into<Value>) {
        self.set_json(column, to_raw_value(&value.into()).expect("every Value is JSON"));
    }

    /// The same, with the text of the value.
    pub fn set_json(&mut self, column: &str, value: Box<RawValue>) {
        match self.position(column) {
            Some(at) => self.columns[at].1 = value,
            None => self.columns.push((column.to_owned(), value)),
        }
    }

    /// Removes a column, and returns its value.
    pub fn remove(&mut self, column: &str) -> Option<Box<RawValue>> {
        self.position(column).map(|at| self.columns.remove(at).1)
    }

    fn position(&self, column: &str) -> Option<usize> {
        self.columns.iter().position(|(name, _)| name == column)
    }
}

/// Of columns with the same name, the first one is kept.
impl FromIterator<(String, Box<RawValue>)> for Row {
    fn from_iter<I: IntoIterator<Item = (String, Box<RawValue>)>>(columns: I) -> Self {
        let mut names = BTreeSet::new();
        Self {
            columns: columns.into_iter().filter(|(name, _)| names.insert(name.clone())).collect(),
        }
    }
}

impl fmt::Display for Row {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("{")?;
        for (at, (name, value)) in self.columns().enumerate() {
            f.write_str(if at == 0 { "" } else { ", " })?;
            match name.bytes().any(|byte| byte < b' ' || byte == b'"' || byte == b'\\') {
                true => write!(f, "{}: ", Value::from(name))?,
                false => ["\"", name, "\": "].into_iter().try_for_each(|text| f.write_str(text))?,
            }
            // A line end can only be between the tokens of an array or object.
            value.get().split(['\n', '\r']).try_for_each(|line| f.write_str(line.trim_start()))?;
        }
        f.write_str("}")
    }
}

impl<'de> Deserialize<'de> for Row {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(RowVisitor)
    }
}

struct RowVisitor;

impl<'de> Visitor<'de> for RowVisitor {
    type Value = Row;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> Result<Row, A::Error> {
        let mut columns: Vec<(String, Box<RawValue>)> = Vec::new();
        while let Some(column) = members.next_entry()? {
            columns.push(column);
        }
        let mut names = BTreeSet::new();
        match columns.iter().find(|(name, _)| !names.insert(name)) {
            Some((name, _)) => Err(de::Error::custom(format!("the column {name:?} appears twice"))),
            None => Ok(Row { columns }),
        }
    }
}
