//! How the value of a setting is written, in a flag, a variable, and the config file, and which
//! values are allowed. Every value that can be parsed can also be printed, and the reverse.

use beachdb_base::units::{parse_bytes, parse_duration, show_bytes, show_duration};
use beachdb_env::os::{expand_home, path_parser};
use beachdb_node::Logins;
use beachdb_sstable::Compression;
use clap::builder::{BoolValueParser, StringValueParser, TypedValueParser, ValueParser};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

#[derive(Clone, Copy, Debug)]
pub enum Form {
    /// `true` or `false`.
    Switch,
    Text,
    /// One of a few words, which the function knows.
    Choice(fn(&str) -> Result<(), String>),
    /// A path. `~` is the home directory.
    Path,
    Number,
    /// `64MiB`; a bare number is bytes.
    Bytes,
    /// Bytes per second, or `off`, which is 0.
    Rate,
    /// `100ms`.
    Time,
    /// `100ms`, or `off`, which is [`Duration::MAX`].
    Threshold,
    /// `10m`, or `auto`, which is [`Duration::MAX`].
    Retention,
}

/// A value that was read. Sizes and rates are numbers, and choices are text.
#[derive(Clone, Debug)]
pub enum Value {
    Switch(bool),
    Text(String),
    Path(PathBuf),
    Number(u64),
    Time(Duration),
}

impl Form {
    /// Reads the text of a flag, a variable, or the config file.
    pub fn parse(self, text: &str) -> Result<Value, String> {
        fn why(error: impl ToString) -> String {
            error.to_string()
        }
        Ok(match self {
            Self::Switch => Value::Switch(text.parse().map_err(why)?),
            Self::Text => Value::Text(text.into()),
            Self::Choice(check) => check(text).map(|()| Value::Text(text.into()))?,
            Self::Path => Value::Path(expand_home(text.into())?),
            Self::Number => Value::Number(text.parse().map_err(why)?),
            Self::Rate if text == "off" => Value::Number(0),
            Self::Bytes | Self::Rate => Value::Number(parse_bytes(text).map_err(why)?),
            Self::Threshold if text == "off" => Value::Time(Duration::MAX),
            Self::Retention if text == "auto" => Value::Time(Duration::MAX),
            Self::Time | Self::Threshold | Self::Retention => {
                Value::Time(parse_duration(text).map_err(why)?)
            }
        })
    }

    /// Reads an entry of the config file, `name = value`.
    pub fn parse_entry(self, entry: &str) -> Result<Value, String> {
        #[derive(Deserialize)]
        #[serde(untagged, expecting = "expected a size")]
        enum Size {
            Number(u64),
            Text(String),
        }
        let sizes = match self {
            Self::Rate => "a size per second, like \"64MiB\", or \"off\"",
            _ => "a size, like \"64MiB\"",
        };
        let text = match self {
            Self::Switch => read::<bool>(entry)?.to_string(),
            Self::Number => read::<u64>(entry)?.to_string(),
            Self::Path => read::<PathBuf>(entry)?.display().to_string(),
            Self::Bytes | Self::Rate => match read(entry) {
                Ok(Size::Number(bytes)) => bytes.to_string(),
                Ok(Size::Text(text)) => text,
                Err(why) => return Err(why.replace("a size", sizes)),
            },
            _ => read(entry)?,
        };
        self.parse(&text)
    }

    /// Reads an argument.
    pub fn parser(self) -> ValueParser {
        match self {
            Self::Switch => BoolValueParser::new().map(Value::Switch).into(),
            Self::Path => path_parser().map(Value::Path).into(),
            _ => StringValueParser::new().try_map(move |text| self.parse(&text)).into(),
        }
    }

    /// Formats the value for the config file. Bytes of a path that are not UTF-8 are replaced.
    pub fn show(self, value: &Value) -> toml::Value {
        match (self, value) {
            (Self::Retention, Value::Time(Duration::MAX)) => "auto".into(),
            (Self::Rate, Value::Number(0)) | (_, Value::Time(Duration::MAX)) => "off".into(),
            (Self::Bytes | Self::Rate, Value::Number(bytes)) => show_bytes(*bytes).into(),
            // TOML has no larger numbers.
            (_, Value::Number(number)) => {
                i64::try_from(*number).map_or_else(|_| number.to_string().into(), Into::into)
            }
            (_, Value::Time(time)) => show_duration(*time).into(),
            (_, Value::Switch(on)) => (*on).into(),
            (_, Value::Text(text)) => text.as_str().into(),
            (_, Value::Path(path)) => path.display().to_string().into(),
        }
    }
}

/// The value in an entry of the config file.
fn read<T: DeserializeOwned>(entry: &str) -> Result<T, String> {
    let entry = toml::from_str::<BTreeMap<String, T>>(entry).map_err(|e| e.message().to_owned())?;
    entry.into_values().next().ok_or_else(|| "the value is missing".to_owned())
}

/// A type that the values of settings are read as.
pub trait FromValue: Sized {
    /// `None` if the value is of another type.
    fn from_value(value: &Value) -> Option<Self>;
}

macro_rules! from_value {
    ($($type:ty: $value:pat => $result:expr;)*) => {
        $(impl FromValue for $type {
            fn from_value(value: &Value) -> Option<Self> {
                if let $value = value { $result } else { None }
            }
        })*
    };
}

from_value! {
    bool: Value::Switch(on) => Some(*on);
    u64: Value::Number(number) => Some(*number);
    usize: Value::Number(number) => usize::try_from(*number).ok();
    Duration: Value::Time(time) => Some(*time);
    String: Value::Text(text) => Some(text.clone());
    PathBuf: Value::Path(path) => Some(path.clone());
    Logins: Value::Text(name) => name.parse().ok();
    Compression: Value::Text(name) => name.parse().ok();
}
