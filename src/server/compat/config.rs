//! [`Settings`] and [`Loaded`] of version 0.1.0, as adapters of the table of settings.

use crate::settings::config::form::{FromValue, Value};
use crate::settings::config::settings::{ALL, Setting};
use crate::settings::config::{Config, Origin, Values};
use beachdb_node::Logins;
use beachdb_sstable::Compression;
use clap::{ArgMatches, Args, Command, FromArgMatches};
use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

/// The row of a setting, by its name or by the name of its field.
fn row(name: &str) -> Option<&'static Setting> {
    let name = name.replace('_', "-");
    ALL.iter().copied().find(|setting| setting.name == name)
}

/// Each entry has a type, its conversion to a [`Value`], and the fields of that type.
macro_rules! fields {
    ($($type:ty, $to_value:expr => $($field:ident)*;)*) => {
        /// The settings of version 0.1.0, with an optional field for each. [`Values`] replaces it.
        #[derive(Clone, Debug, Default)]
        pub struct Settings {
            $($(
                /// The value of the setting with this name, if it was given.
                pub $field: Option<$type>,
            )*)*
        }

        impl Settings {
            fn entries(&self) -> impl Iterator<Item = (&'static Setting, Option<Value>)> {
                let fields = [$($((stringify!($field), self.$field.clone().map($to_value)),)*)*];
                fields.into_iter().map(|(name, value)| (row(name).expect("settings stay"), value))
            }

            fn set(&mut self, setting: &Setting, value: &Value) {
                match setting.name.replace('-', "_").as_str() {
                    $($(stringify!($field) => self.$field = FromValue::from_value(value),)*)*
                    name => unreachable!("{name} is not among the rows"),
                }
            }
        }
    };
}

fields! {
    PathBuf, Value::Path =>
        data_dir tls_cert tls_key tls_client_ca peer_tls_cert peer_tls_key peer_tls_ca;
    String, Value::Text =>
        listen peer_listen http cluster_id initial_cluster advertise advertise_peer log
        peer_tls_name;
    bool, Value::Switch => join insecure lease_reads;
    u64, Value::Number => node_id memtable_size cache request_memory segment_size snapshot_rate;
    usize, |count| Value::Number(count as u64) => max_connections;
    Duration, Value::Time =>
        idle_timeout frame_timeout drain_timeout heartbeat election_timeout slow_log p99_bound;
    Logins, |logins| Value::Text(logins.name().into()) => auth;
    Compression, |kind| Value::Text(kind.to_string()) => compression;
}

impl Settings {
    /// The rows that have a field.
    fn rows() -> Vec<&'static Setting> {
        Self::default().entries().map(|(setting, _)| setting).collect()
    }

    fn update<'a>(&mut self, find: impl Fn(&str) -> Option<&'a Value>) {
        for setting in Self::rows() {
            if let Some(value) = find(setting.name) {
                self.set(setting, value);
            }
        }
    }
}

impl From<&Values> for Settings {
    fn from(values: &Values) -> Self {
        let mut settings = Self::default();
        settings.update(|name| values.value(name));
        settings
    }
}

impl Args for Settings {
    fn augment_args(command: Command) -> Command {
        command.args(Self::rows().into_iter().map(Setting::argument))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl FromArgMatches for Settings {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let mut settings = Self::default();
        settings.update_from_arg_matches(matches)?;
        Ok(settings)
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        self.update(|name| matches.get_one(name));
        Ok(())
    }
}

impl Serialize for Settings {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let entries = self.entries();
        to.collect_map(entries.map(|(row, value)| (row.name, value.map(|v| row.form.show(&v)))))
    }
}

impl<'de> Deserialize<'de> for Settings {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let rows = Self::rows();
        let mut settings = Self::default();
        for (name, value) in BTreeMap::<String, Option<toml::Value>>::deserialize(from)? {
            let Some(setting) = rows.iter().find(|setting| setting.name == name) else {
                return Err(Error::custom(format!("unknown field `{name}`")));
            };
            let Some(value) = value else { continue };
            let value = setting.form.parse_entry(&format!("{name} = {value}"));
            settings.set(setting, &value.map_err(Error::custom)?);
        }
        Ok(settings)
    }
}

/// The result of loading the settings in version 0.1.0. [`Config`] replaces it.
#[derive(Clone, Debug)]
pub struct Loaded {
    /// The checked configuration.
    pub config: Config,
}

impl Loaded {
    /// The name, the value, and the origin of every setting, in the order of `--help`.
    #[must_use]
    pub fn values(&self) -> Vec<(String, Option<toml::Value>, Origin)> {
        let shown = self.config.shown().into_iter();
        shown.map(|setting| (setting.name.into(), setting.value, setting.origin)).collect()
    }

    /// The same as [`Config::status`].
    #[must_use]
    pub fn shown(&self) -> serde_json::Value {
        self.config.status()
    }

    /// Whether SIGHUP changes this setting.
    #[must_use]
    pub fn is_live(name: &str) -> bool {
        row(name).is_some_and(|setting| setting.is_live)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::config::tests::read;

    const WORDS: [&str; 5] =
        ["beachd", "--cache=1MiB", "--auth=on", "--slow-log=off", "--compression=lz4"];

    #[test]
    fn settings_are_the_same_from_flags_from_values_and_from_a_file() {
        let command = Settings::augment_args(Command::new("beachd"));
        let matches = command.mut_args(|flag| flag.env(None::<&str>)).get_matches_from(WORDS);
        let of_flags = Settings::from_arg_matches(&matches).unwrap();
        let of_values = Settings::from(&read(WORDS).unwrap().0.settings);
        let of_file = toml::from_str(&toml::to_string(&of_flags).unwrap()).unwrap();

        for settings in [of_flags, of_values, of_file] {
            assert_eq!((settings.cache, settings.slow_log), (Some(1 << 20), Some(Duration::MAX)));
            assert_eq!((settings.auth, settings.listen), ("on".parse().ok(), None));
            assert_eq!(settings.compression, Some(Compression::Lz4));
        }
        assert_eq!(Settings::rows().len(), 35);
        assert!(toml::from_str::<Settings>("cash = 1").is_err());
        assert!(toml::from_str::<Settings>("cache = true").is_err());
    }

    #[test]
    fn loaded_has_values_and_origins() {
        let config = read(WORDS).unwrap().1.load(&*beachdb_env::sim::env(1).0.disk).unwrap();
        let loaded = Loaded { config };

        let origin = Origin::Flag { flag: "--cache".into() };
        assert!(loaded.values().contains(&("cache".into(), Some("1MiB".into()), origin)));
        assert_eq!(loaded.shown()["auth"], "on");
        assert!(Loaded::is_live("slow-log") && !Loaded::is_live("auth"));
    }
}
