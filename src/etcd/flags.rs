//! [`Flags`]: the values of etcd's flags and variables, and the problems that were found in them.
//!
//! As in Go, a flag has one or two dashes, and the last of two equal flags counts. Its value
//! follows `=`, or is the next word. A switch never takes the next word.

mod config_file;
mod excerpt;
mod ignored;
pub mod table;
mod yaml;

pub use config_file::ConfigFile;
pub use excerpt::of_message;

use beachdb_base::nearest;
use excerpt::{REASON_BYTES, VALUE_BYTES, excerpt};
use std::collections::BTreeMap;
use std::ffi::OsString;
use table::Rule;

/// Names of settings of `beachd`, with their values.
pub type Settings = Vec<(&'static str, String)>;

/// The result of reading a command line.
pub enum Reading {
    /// The flags and variables.
    Flags(Flags),
    /// It has `--help`.
    Help,
    /// It has `--version`.
    Version,
}

/// A value that is not empty.
struct Value {
    text: String,
    /// The flag with its dashes, or the variable.
    origin: String,
    rule: Rule,
    is_used: bool,
}

/// The given values, by the names of their flags.
#[derive(Default)]
pub struct Flags {
    values: BTreeMap<String, Value>,
    /// Unknown variables and keys, and the values that a config file has replaced.
    dropped: Vec<String>,
    /// Warnings for stderr, one sentence each.
    pub warnings: Vec<String>,
    problems: Vec<String>,
    /// The values come from a config file.
    pub has_config_file: bool,
    /// A value contains a control character, such as a line break.
    pub has_controls: bool,
}

/// The flag that a variable stands for: `data-dir` for `ETCD_DATA_DIR`.
pub fn flag_of(variable: &str) -> Option<String> {
    Some(variable.strip_prefix("ETCD_")?.to_ascii_lowercase().replace('_', "-"))
}

/// A boolean in any spelling that Go accepts.
fn parse_switch(text: &str) -> Option<bool> {
    match text {
        "1" | "t" | "T" | "true" | "True" | "TRUE" => Some(true),
        "0" | "f" | "F" | "false" | "False" | "FALSE" => Some(false),
        _ => None,
    }
}

/// Whether a word is a flag, and not a value such as `-1`.
fn is_flag(word: &str) -> bool {
    word.strip_prefix('-').is_some_and(|rest| !rest.starts_with(|c: char| c.is_ascii_digit()))
}

impl Flags {
    /// Reads the variables first, so that a flag overrides its variable. `load` reads the config
    /// file with a given path.
    pub fn read(
        words: &[OsString],
        variables: impl IntoIterator<Item = (OsString, OsString)>,
        load: impl FnOnce(&str) -> Result<ConfigFile, String>,
    ) -> Reading {
        let mut flags = Self::default();
        for (variable, value) in variables {
            let variable = variable.to_string_lossy().into_owned();
            let Some(name) = flag_of(&variable) else { continue };
            match table::find(&name) {
                Some(rule) => {
                    let text = flags.text_of(&value);
                    flags.set(&name, rule, variable, text);
                }
                None => flags.dropped.push(variable),
            }
        }
        let words: Vec<String> = words.iter().map(|word| flags.text_of(word)).collect();
        let mut words = words.into_iter().peekable();
        while let Some(word) = words.next() {
            if word == "--" && words.peek().is_none() {
                break;
            }
            let Some(flag) = word.strip_prefix("--").or_else(|| word.strip_prefix('-')) else {
                flags.problems.push(format!(
                    "`{word}` is not a flag; etcd's subcommands are not supported, and the value of a switch must follow `=`"
                ));
                continue;
            };
            let (name, value) = match flag.split_once('=') {
                Some((name, value)) => (name, Some(value.to_owned())),
                None => (flag, None),
            };
            let rule = match name {
                "h" | "help" => return Reading::Help,
                "version" => return Reading::Version,
                name => table::find(name),
            };
            // The table does not know which ignored flags are switches.
            let value = value.or_else(|| match rule {
                // Earlier versions ignored these two switches, and took a value in the next word.
                _ if matches!(name, "enable-grpc-gateway" | "enable-log-rotation") => {
                    words.next_if(|next| !is_flag(next)).or_else(|| Some("true".into()))
                }
                Some(rule) if rule.is_switch() => Some("true".into()),
                Some(Rule::Ignored | Rule::Unknown) | None => {
                    words.next_if(|next| !is_flag(next)).or_else(|| Some("true".into()))
                }
                Some(_) => words.next(),
            });
            match (rule, value) {
                (Some(rule), Some(value)) => flags.set(name, rule, format!("--{name}"), value),
                (Some(_), None) => flags.problems.push(format!("--{name} needs a value")),
                (None, _) => {
                    let advice = match nearest(name, table::names()) {
                        Some(meant) => format!("did you mean --{meant}?"),
                        None => "`beachd etcd --help` lists them".to_owned(),
                    };
                    flags.problems.push(format!("--{name} is not a flag of etcd; {advice}"));
                }
            }
        }
        flags.read_file(load);
        flags.check();
        Reading::Flags(flags)
    }

    /// As in etcd, a config file replaces all flags and variables, and may have unknown keys.
    fn read_file(&mut self, load: impl FnOnce(&str) -> Result<ConfigFile, String>) {
        let Some(file) = self.parse("config-file", load) else { return };
        self.has_config_file = true;
        let replaced = std::mem::take(&mut self.values).into_values();
        self.dropped.extend(replaced.filter(|value| !value.is_used).map(|value| value.origin));

        for config_file::Entry { key, flag, value } in file.entries {
            match table::find(&flag) {
                Some(rule) => self.set(&flag, rule, key, value),
                None => self.dropped.push(key),
            }
        }
    }

    fn text_of(&mut self, word: &OsString) -> String {
        if word.to_str().is_none() {
            self.problems.push(format!("{word:?} is not UTF-8"));
        }
        word.to_string_lossy().into_owned()
    }

    fn set(&mut self, name: &str, rule: Rule, origin: String, text: String) {
        self.has_controls |= text.contains(char::is_control);
        if text.is_empty() {
            self.values.remove(name);
        } else {
            self.values.insert(name.to_owned(), Value { text, origin, rule, is_used: false });
        }
    }

    /// Gives each switch one spelling, and refuses the flags that are not supported.
    fn check(&mut self) {
        for Value { text, origin, rule, is_used } in self.values.values_mut() {
            if rule.is_switch() {
                let Some(on) = parse_switch(text) else {
                    let text = excerpt(text, VALUE_BYTES);
                    self.problems.push(format!("{origin}={text}: expected true or false"));
                    continue;
                };
                *text = on.to_string();
            }
            if *rule == Rule::Unknown {
                self.warnings.push(format!("{origin} is unknown, and has no effect; check that this member is safe without it"));
            }
            if let Rule::Differs { harmless, warning } = rule {
                *is_used = true;
                if !harmless.contains(&text.as_str()) {
                    self.warnings.push(format!("{origin} has no effect: {warning}"));
                }
            }
            if let Rule::Refused { harmless, advice } = rule {
                *is_used = true;
                if !harmless.contains(&text.as_str()) {
                    // The value is left out, because a discovery token is a secret.
                    self.problems.push(format!("{origin} is not supported; {advice}"));
                }
            }
        }
    }

    /// The value of a flag, which then does not count as ignored.
    pub fn take(&mut self, name: &str) -> Option<String> {
        debug_assert!(matches!(table::find(name), Some(Rule::Translated { .. })), "{name}");
        let value = self.values.get_mut(name)?;
        value.is_used = true;
        Some(value.text.clone())
    }

    /// Takes a switch that is off by default.
    pub fn is_on(&mut self, name: &str) -> bool {
        self.take(name).as_deref() == Some("true")
    }

    /// Passes the values of these flags to their settings in the table.
    pub fn copy(&mut self, names: &[&str], out: &mut Settings) {
        for name in names {
            out.extend(self.take(name).map(|value| (table::setting_of(name), value)));
        }
    }

    /// The value of a flag that may still be ignored.
    pub fn peek(&self, name: &str) -> Option<&str> {
        self.values.get(name).map(|value| value.text.as_str())
    }

    /// Like [`Flags::take`]. A value that `parse` refuses becomes a problem.
    pub fn parse<T>(
        &mut self,
        name: &str,
        parse: impl FnOnce(&str) -> Result<T, String>,
    ) -> Option<T> {
        let text = self.take(name)?;
        parse(&text).map_err(|why| self.refuse(name, &why)).ok()
    }

    /// How a message names a flag and its value.
    pub fn label(&self, name: &str) -> String {
        match self.values.get(name) {
            Some(Value { origin, text, .. }) => format!("{origin}={}", excerpt(text, VALUE_BYTES)),
            None => format!("--{name}"),
        }
    }

    /// Records a problem with the value of a flag.
    pub fn refuse(&mut self, name: &str, why: &str) {
        self.problems.push(format!("{}: {}", self.label(name), excerpt(why, REASON_BYTES)));
    }

    /// Returns the flags and variables that were not used, or else all problems.
    pub fn finish(mut self) -> Result<Vec<String>, Vec<String>> {
        if !self.problems.is_empty() {
            return Err(self.problems.iter().map(|problem| of_message(problem, true)).collect());
        }
        self.dropped.sort();
        let unused = self.values.into_values().filter(|value| !value.is_used);
        Ok(unused.map(|value| value.origin).chain(self.dropped).collect())
    }
}
