//! Reads a body by its layout: rows with their meaning, and JSON.

use super::json::{access_text, batch_json};
use super::{Rows, explain_access};
use crate::Opcode;
use crate::layout::{self, Data, Field, Json, Kind, OTHERS, Words};
use crate::peer::LEASE_SHIFT;
use crate::text::escaped;
use beachdb_base::access::{SECRET, Secret};
use beachdb_base::batch::{BATCH_HEADER_BYTES, BatchRef};
use beachdb_base::limits::MAX_TXN_DEPTH;
use beachdb_base::varint;
use serde_json::{Map, Value};

/// Reads fields from where the rows end.
pub(super) struct Walk<'a, 'r> {
    rows: &'r mut Rows<'a>,
    /// The numbers read so far; the last one with a name counts.
    numbers: Vec<(&'static str, u64)>,
    /// Bytes and text of the row that is not yet complete.
    row_bytes: usize,
    note: String,
    /// Position in the innermost list, from 1.
    position: u64,
    /// How many transactions contain the present field.
    depth: usize,
    /// The fields so far, if they are wanted.
    json: Option<Map<String, Value>>,
}

impl<'a, 'r> Walk<'a, 'r> {
    pub(super) fn new(rows: &'r mut Rows<'a>, status: u32, wants_json: bool) -> Self {
        let numbers = vec![("status", u64::from(status))];
        let json = wants_json.then(Map::new);
        Self { rows, numbers, row_bytes: 0, note: String::new(), position: 0, depth: 0, json }
    }

    pub(super) fn into_json(self) -> Map<String, Value> {
        self.json.unwrap_or_default()
    }

    /// Reads all fields; `None` if the body ends before them, or cannot be read further.
    pub(super) fn fields(&mut self, fields: &'static [Field]) -> Option<()> {
        let read = fields.iter().try_for_each(|field| self.field(field));
        if read.is_none() {
            self.row_bytes = 0;
            self.note = String::new();
        }
        self.end_row();
        read
    }

    fn field(&mut self, field: &'static Field) -> Option<()> {
        let name = field.name;
        if !matches!(
            field.kind,
            Kind::Number(..) | Kind::Flags(..) | Kind::Case(_) | Kind::Nested(_)
        ) {
            self.end_row();
        }
        match field.kind {
            Kind::Number(bytes, words, json) => self.number_field(field, bytes, words, json)?,
            Kind::Flags(bytes, names) => {
                let n = self.number(bytes)?;
                let is_set = |i: &usize| n >> i & 1 == 1;
                for (i, name) in names.iter().enumerate() {
                    self.numbers.push((name, u64::from(is_set(&i))));
                    if i == 0 || is_set(&i) {
                        self.put(name, || is_set(&i).into());
                    }
                }
                let set: Vec<&str> = (0..names.len()).filter(is_set).map(|i| names[i]).collect();
                let shown = match n {
                    0 => "none".to_owned(),
                    n if n >> names.len() == 0 => set.join(", ").replace('_', " "),
                    _ => "unknown".to_owned(),
                };
                self.note += &field.text.replace("{}", &shown);
            }
            Kind::Opcodes => {
                let n = self.number(8)?;
                let named = Opcode::ALL.into_iter().filter(|o| n >> o.byte() & 1 == 1);
                let named: Vec<&str> = named.map(Opcode::name).collect();
                let shown = if n == 0 { "all".to_owned() } else { named.join(" ") };
                self.note += &field.text.replace("{}", &shown);
                self.put(name, || n.into());
            }
            Kind::Features => {
                let n = self.number(8)?;
                self.note = match n >> LEASE_SHIFT {
                    0 => format!("features {n:016x}"),
                    ms => format!("features {n:016x}, votes for no other leader for {ms} ms"),
                };
                // The field is split, because many JSON readers would round away the low bits of
                // such a large number.
                self.put(name, || (n & ((1 << LEASE_SHIFT) - 1)).into());
                self.put("keeps_leader_ms", || (n >> LEASE_SHIFT).into());
            }
            Kind::Bytes(len, data) => {
                let len = len.map_or(u64::MAX, |name| self.named(name));
                self.bytes(field, len, data);
            }
            Kind::Padding => self.rows.pad(),
            Kind::List(of) => {
                let outer = self.json.take();
                let position = self.position;
                let mut elements = Vec::new();
                for i in 1..=self.named(name) {
                    self.position = i;
                    self.json = outer.is_some().then(Map::new);
                    self.fields(of)?;
                    elements.extend(self.json.take().map(|mut element| match element.remove("") {
                        Some(only) => only,
                        None if element.is_empty() => Value::Null,
                        None => element.into(),
                    }));
                }
                self.json = outer;
                self.position = position;
                self.put(name, || elements.into());
            }
            Kind::Object(of) if name.is_empty() => self.fields(of)?,
            Kind::Object(of) => {
                let outer = self.json.take();
                self.json = outer.is_some().then(Map::new);
                self.fields(of)?;
                let object = std::mem::replace(&mut self.json, outer);
                self.put(name, || object.into());
            }
            Kind::Part(of) => {
                let whole = self.rows.bytes;
                let len = self.rows.ahead(self.named(name)).len();
                self.rows.bytes = &whole[..self.rows.at + len];
                self.fields(of);
                self.rows.rest("unexplained");
                self.rows.bytes = whole;
            }
            Kind::Nested(nested) => {
                if self.depth == MAX_TXN_DEPTH {
                    return None;
                }
                self.depth += 1;
                self.fields(nested.fields())?;
                self.depth -= 1;
            }
            Kind::Case(cases) => {
                let n = self.named(name);
                let (_, fields) = cases.iter().find(|(of, _)| *of == n || *of == OTHERS)?;
                self.fields(fields)?;
            }
        }
        Some(())
    }

    fn number_field(
        &mut self,
        field: &Field,
        bytes: usize,
        words: Words,
        json: Json,
    ) -> Option<()> {
        let n = self.number(bytes)?;
        self.numbers.push((field.name, n));
        let hex = format!("{n:0digits$x}", digits = 2 * bytes);
        let text = words.iter().find(|(value, _)| *value == n).map_or(field.text, |w| w.1);
        let text = text
            .replace("{}", &n.to_string())
            .replace("{x}", &hex)
            .replace("{i}", &self.position.to_string());
        let mut parts = text.split('|');
        self.note += parts.next().unwrap_or_default();
        let value = match json {
            Json::Nothing => return Some(()),
            Json::NotZero if n == 0 => return Some(()),
            Json::NullIf(none) if n == none => Value::Null,
            Json::Number | Json::NotZero | Json::NullIf(_) => n.into(),
            Json::Flag => (n != 0).into(),
            Json::Text => parts.next().into(),
            Json::Hex => hex.into(),
        };
        self.put(field.name, || value);
        Some(())
    }

    fn bytes(&mut self, field: &'static Field, len: u64, data: Data) {
        let bytes = self.rows.ahead(len);
        let batch = match data {
            Data::Batch | Data::Payload => BatchRef::parse(bytes).ok(),
            _ => None,
        };
        self.put(if batch.is_some() { "batch" } else { field.name }, || match data {
            Data::Text | Data::Document => String::from_utf8_lossy(bytes).into(),
            Data::Secret => SECRET.into(),
            Data::Access => access_text(Secret(bytes)).into(),
            _ => batch.map_or_else(|| escaped(bytes).into(), |batch| batch_json(&batch)),
        });
        // Only these bytes, so that a bad batch does not run into the next entry.
        let whole = self.rows.bytes;
        self.rows.bytes = &whole[..self.rows.at + bytes.len()];
        match data {
            Data::Secret => self.rows.secret(bytes.len(), field.text),
            Data::Access => explain_access(self.rows),
            Data::Batch | Data::Payload if bytes.len() >= BATCH_HEADER_BYTES => {
                let outer = self.json.take();
                self.fields(layout::BATCH);
                self.json = outer;
            }
            Data::Dump if bytes.starts_with(b"BEACHTRC") => self.rows.rest("events"),
            _ => {}
        }
        self.rows.rest(field.text);
        self.rows.bytes = whole;
    }

    /// The next number, of so many bytes or a varint. A row ends before it if the last one is
    /// complete.
    fn number(&mut self, bytes: usize) -> Option<u64> {
        if self.row_bytes == 8 {
            self.end_row();
        }
        let left = &self.rows.bytes[self.rows.at + self.row_bytes..];
        if bytes == 0 {
            let (n, bytes) = varint::get_u64(left)?;
            self.row_bytes += bytes;
            return Some(n);
        }
        let found = left.get(..bytes)?;
        self.row_bytes += bytes;
        Some(found.iter().fold(0, |n, byte| n << 8 | u64::from(*byte)))
    }

    fn end_row(&mut self) {
        if self.row_bytes > 0 {
            self.rows.row(std::mem::take(&mut self.row_bytes), std::mem::take(&mut self.note));
        }
    }

    fn named(&self, name: &str) -> u64 {
        self.numbers.iter().rev().find(|(of, _)| *of == name).map_or(0, |(_, n)| *n)
    }

    fn put(&mut self, name: &str, value: impl FnOnce() -> Value) {
        if let Some(json) = &mut self.json {
            json.insert(name.to_owned(), value());
        }
    }
}
