//! [`Json`]: the form of a field in etcd's JSON gateway.
//!
//! Integers of 64 bits are strings, bytes are base64, and enums are names. A field with its default
//! value is left out. Requests may also have numbers for integers and enums, and `rangeEnd` for
//! `range_end`. Unknown fields are ignored, as in protobuf.

use base64::Engine;
use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD, URL_SAFE_NO_PAD};
use bytes::Bytes;
use serde_json::Value;

/// A value with a JSON form. For an enum, `names` lists its variants by number. For other types, it
/// is empty.
pub trait Json: Default + PartialEq + Sized {
    /// Appends the JSON text.
    fn write(&self, names: &[&str], out: &mut String);

    /// Reads a value. The error describes the expected form.
    fn read(value: &Value, names: &[&str]) -> Result<Self, String>;
}

/// Appends a member of an object, unless it has its default value.
pub fn write_field<T: Json>(out: &mut String, name: &str, value: &T, names: &[&str]) {
    if *value != T::default() {
        out.extend([if out.ends_with('{') { "\"" } else { ",\"" }, name, "\":"]);
        value.write(names, out);
    }
}

/// Reads a member of an object.
pub fn read_field<T: Json>(object: &Value, name: &str, names: &[&str]) -> Result<T, String> {
    fn letters(name: &str) -> impl Iterator<Item = u8> {
        name.bytes().filter(|byte| *byte != b'_').map(|byte| byte.to_ascii_lowercase())
    }
    // An error quotes the key, so its length is limited to one underscore for each letter.
    let is_meant = |key: &str| key.len() <= 2 * name.len() && letters(key).eq(letters(name));
    match object.as_object().ok_or("expected an object")?.iter().find(|(key, _)| is_meant(key)) {
        None | Some((_, Value::Null)) => Ok(T::default()),
        Some((key, value)) => T::read(value, names).map_err(|why| format!("{key}: {why}")),
    }
}

macro_rules! integers {
    ($($type:ty: $quote:literal,)*) => {$(
        impl Json for $type {
            fn write(&self, names: &[&str], out: &mut String) {
                match usize::try_from(*self).ok().and_then(|at| names.get(at)) {
                    Some(name) => out.extend(["\"", name, "\""]),
                    None => out.extend([$quote, &self.to_string(), $quote]),
                }
            }

            fn read(value: &Value, names: &[&str]) -> Result<Self, String> {
                let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
                let named = names.iter().position(|name| *name == text).map(|at| at as Self);
                named.or_else(|| text.parse().ok()).ok_or_else(|| match names {
                    [] => "expected an integer".to_owned(),
                    _ => format!("expected one of {}", names.join(", ")),
                })
            }
        }
    )*};
}

integers! { i64: "\"", u64: "\"", i32: "", u32: "", }

impl Json for bool {
    fn write(&self, _: &[&str], out: &mut String) {
        out.push_str(if *self { "true" } else { "false" });
    }

    fn read(value: &Value, _: &[&str]) -> Result<Self, String> {
        value.as_bool().ok_or_else(|| "expected true or false".to_owned())
    }
}

impl Json for String {
    fn write(&self, _: &[&str], out: &mut String) {
        out.push_str(&Value::from(self.as_str()).to_string());
    }

    fn read(value: &Value, _: &[&str]) -> Result<Self, String> {
        value.as_str().map(str::to_owned).ok_or_else(|| "expected a string".to_owned())
    }
}

impl Json for Bytes {
    fn write(&self, _: &[&str], out: &mut String) {
        out.push('"');
        STANDARD.encode_string(self, out);
        out.push('"');
    }

    fn read(value: &Value, _: &[&str]) -> Result<Self, String> {
        // The program base64 breaks long lines.
        let text = value.as_str().ok_or("expected a string in base64")?.replace(['\r', '\n'], "");
        let text = text.trim_end_matches('=');
        let decoded = STANDARD_NO_PAD.decode(text).or_else(|_| URL_SAFE_NO_PAD.decode(text));
        decoded.map(Self::from).map_err(|_| "expected base64, such as Zm9v for foo".to_owned())
    }
}

impl<T: Json> Json for Option<T> {
    fn write(&self, names: &[&str], out: &mut String) {
        self.iter().for_each(|value| value.write(names, out));
    }

    fn read(value: &Value, names: &[&str]) -> Result<Self, String> {
        T::read(value, names).map(Some)
    }
}

impl<T: Json> Json for Vec<T> {
    fn write(&self, names: &[&str], out: &mut String) {
        out.push('[');
        for (n, item) in self.iter().enumerate() {
            out.push_str(if n == 0 { "" } else { "," });
            item.write(names, out);
        }
        out.push(']');
    }

    fn read(value: &Value, names: &[&str]) -> Result<Self, String> {
        value
            .as_array()
            .ok_or("expected an array")?
            .iter()
            .map(|item| T::read(item, names))
            .collect()
    }
}
