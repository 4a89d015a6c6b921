//! [`Values`]: the settings that have a value, and where each value comes from.

use super::ConfigError;
use super::form::{FromValue, Value};
use super::settings::{ALL, DefaultValue, Key, Setting, items};
use clap::parser::ValueSource;
use clap::{ArgMatches, Args, Command, FromArgMatches};
use serde::Serialize;
use std::collections::BTreeMap;
use std::fmt;

/// Where the value of a setting comes from.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize)]
#[serde(tag = "origin", rename_all = "lowercase")]
pub enum Origin {
    /// No value was given.
    #[default]
    Default,
    /// The config file.
    File {
        /// Its path.
        file: String,
        /// The line, from 1.
        line: usize,
    },
    /// The environment.
    Environment {
        /// The variable.
        variable: &'static str,
    },
    /// The command line.
    Flag {
        /// With its dashes.
        flag: String,
    },
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Default => f.write_str("default"),
            Self::File { file, line } => write!(f, "{file}:{line}"),
            Self::Environment { variable } => f.write_str(variable),
            Self::Flag { flag } => f.write_str(flag),
        }
    }
}

/// A setting as `print-config` shows it.
#[derive(Serialize, Default)]
pub struct Shown {
    /// Its name.
    pub name: &'static str,
    /// Its value as in a config file; `None`: it has none.
    pub value: Option<toml::Value>,
    /// Where the value comes from.
    #[serde(flatten)]
    pub origin: Origin,
    /// SIGHUP changes it.
    #[serde(skip)]
    pub is_live: bool,
}

/// Values by the names of their settings.
#[derive(Clone, Debug, Default)]
pub struct Values(BTreeMap<&'static str, (Value, Origin)>);

impl Values {
    /// The value of a setting, if it has one.
    pub(crate) fn find<T: FromValue>(&self, key: &Key<T>) -> Option<T> {
        let value = self.value(key.setting.name)?;
        Some(T::from_value(value).expect("the table names the type of the setting"))
    }

    /// The value of a setting that always has one after [`Values::add_defaults`].
    pub(crate) fn get<T: FromValue>(&self, key: &Key<T>) -> T {
        self.find(key).expect("the setting has a default")
    }

    /// The items of a list; none if the setting has no value.
    pub(crate) fn list(&self, key: &Key<String>) -> Vec<String> {
        items(&self.find(key).unwrap_or_default()).map(str::to_owned).collect()
    }

    /// The value of the setting with this name, if it has one.
    pub(crate) fn value(&self, name: &str) -> Option<&Value> {
        self.0.get(name).map(|(value, _)| value)
    }

    /// Where the value of the setting with this name comes from.
    pub(crate) fn origin(&self, name: &str) -> Origin {
        self.0.get(name).map(|(_, origin)| origin.clone()).unwrap_or_default()
    }

    /// Whether the value of a setting was given, and is not its default.
    pub(super) fn is_given<T>(&self, key: &Key<T>) -> bool {
        self.origin(key.setting.name) != Origin::Default
    }

    pub(super) fn set(&mut self, setting: &Setting, value: Value, origin: Origin) {
        self.0.insert(setting.name, (value, origin));
    }

    /// Replaces each path with the result of `change`, which also gets the name of its setting.
    pub(super) fn change_paths(
        &mut self,
        change: impl Fn(&str, &std::path::Path) -> std::io::Result<std::path::PathBuf>,
    ) -> std::io::Result<()> {
        for (name, (value, _)) in &mut self.0 {
            if let Value::Path(path) = value {
                *path = change(name, path)?;
            }
        }
        Ok(())
    }

    /// Gives a setting the value that it has in `other`, or none.
    pub(super) fn copy(&mut self, setting: &Setting, other: &Self) {
        match other.0.get(setting.name) {
            Some(value) => self.0.insert(setting.name, value.clone()),
            None => self.0.remove(setting.name),
        };
    }

    /// Replaces the default of a setting, unless a value was given. `None`: it has no default.
    pub(super) fn set_default<T>(&mut self, key: &Key<T>, value: Option<Value>) {
        let name = key.setting.name;
        if !self.is_given(key) {
            self.0.remove(name);
            self.0.extend(value.map(|value| (name, (value, Origin::Default))));
        }
    }

    /// Gives every setting without a value the default from the table.
    pub(super) fn add_defaults(&mut self) {
        for setting in ALL {
            if let DefaultValue::Fixed(text) = setting.default {
                let value = || setting.form.parse(text).expect("a default has the right form");
                self.0.entry(setting.name).or_insert_with(|| (value(), Origin::Default));
            }
        }
    }

    /// Takes over the values of `other`: all of them, or only those that can change while the
    /// daemon runs.
    pub(super) fn adopt(&mut self, other: &Self, only_live: bool) {
        for setting in ALL.iter().filter(|setting| setting.is_live || !only_live) {
            let value = other.0.get(setting.name).cloned();
            self.0.extend(value.map(|value| (setting.name, value)));
        }
    }

    /// Every setting, in the order of `--help`.
    pub(super) fn shown(&self) -> Vec<Shown> {
        let each = ALL.iter().map(|setting| Shown {
            name: setting.name,
            value: self.value(setting.name).map(|value| setting.form.show(value)),
            origin: self.origin(setting.name),
            is_live: setting.is_live,
        });
        each.collect()
    }

    /// Returns an error for each value that is not allowed, among the settings that `is_wanted`
    /// selects.
    pub(super) fn errors(&self, is_wanted: impl Fn(&str) -> bool) -> Vec<ConfigError> {
        let wanted = ALL.iter().filter(|setting| is_wanted(setting.name));
        wanted.filter_map(|setting| setting.check(self.value(setting.name)?).err()).collect()
    }
}

impl Args for Values {
    fn augment_args(command: Command) -> Command {
        command.args(ALL.iter().map(|setting| setting.argument()))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl FromArgMatches for Values {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let mut values = Self::default();
        values.update_from_arg_matches(matches)?;
        Ok(values)
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        for setting in ALL {
            let Some(value) = matches.get_one::<Value>(setting.name) else { continue };
            let origin = match matches.value_source(setting.name) {
                Some(ValueSource::EnvVariable) => {
                    Origin::Environment { variable: setting.variable }
                }
                _ => Origin::Flag { flag: format!("--{}", setting.name) },
            };
            self.set(setting, value.clone(), origin);
        }
        Ok(())
    }
}
