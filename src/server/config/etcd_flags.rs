//! Translates etcd's flags and `ETCD_*` variables into a command line of plain `beachd`.
//!
//! ```text
//!  etcd FLAGS…                    ─┐
//!  beachd etcd FLAGS…              ├─▶ `flags` ─▶ `words` ─▶ beachd [COMMAND …] --listen=… …
//!  beachd COMMAND … -- FLAGS…     ─┘      └─ `table` ─┘
//! ```
//!
//! [`beachdb_etcd::flags`] has the syntax of the flags, and their table.
//!
//! | Module | Content |
//! |---|---|
//! | `words` | The settings that result from the flags |
//! | `members` | The flags of the membership, which the start plan interprets |
//! | `ports`, `urls` | The sockets, and their certificates |
//! | `config_file` | Loads `--config-file` |
//! | `etcdutl` | The arguments of `etcdutl snapshot restore` |
//! | `advice` | The reverse translation, for messages |
//!
//! Invariants:
//! - No flag is dropped silently. It is translated, refused, or named in one line of the log.
//! - The result passes through all checks of [`config`](crate::config).
//! - The resulting words depend only on the flags, the variables, and etcd's config file.

mod advice;
mod config_file;
mod etcdutl;
mod members;
mod ports;
#[cfg(test)]
mod tests;
mod urls;
mod words;

pub(crate) use advice::with_etcd_flags;
pub(crate) use members::{Entry, MEMBER, MemberFlags};

use crate::config::settings;
use beachdb_env::Disk;
use beachdb_etcd::ETCD_VERSION;
use beachdb_etcd::flags::table::{self, Rule};
use beachdb_etcd::flags::{self, Flags, Reading};
use clap::error::{ContextKind, ContextValue, ErrorKind};
use std::ffi::OsString;
use std::path::Path;

/// The hidden flag that marks a command line as a translation of etcd's flags.
pub(crate) const TRANSLATED: &str = "translated-from-etcd";
/// The hidden flag for etcd's `--force-new-cluster`. Plain `beachd` has `recover` instead.
pub(crate) const FORCED: &str = "forced-by-etcd-flag";

/// The commands that take etcd's flags after `--`.
const COMMANDS: [&str; 3] = ["restore", "check-config", "print-config"];

/// What a command line asks for.
#[derive(Debug)]
pub enum Invocation {
    /// Continue with these words.
    Run(CommandLine),
    /// Print this text on stdout, and exit with code 0.
    Print(String),
    /// Print these problems, and exit with code 2.
    Refuse(Vec<String>),
}

/// A command line of plain `beachd`.
#[derive(Debug, Default)]
pub struct CommandLine {
    /// The words for [`Given::read`](crate::config::Given::read), the program first.
    pub words: Vec<OsString>,
    /// Warnings for stderr, one sentence each.
    pub warnings: Vec<String>,
    /// The flags and variables that have no effect.
    ignored: Vec<String>,
    /// The command takes only etcd's flags.
    pub(crate) is_etcd: bool,
    /// The values come from etcd's config file, which may contain any text.
    has_config_file: bool,
    /// A value contains a control character, such as a line break.
    has_controls: bool,
}

impl CommandLine {
    /// Whether a message that quotes its values must pass [`CommandLine::reword`].
    #[must_use]
    pub const fn needs_escapes(&self) -> bool {
        self.has_config_file || self.has_controls
    }

    /// A message that names only the flags that this command takes, and that quotes its values
    /// safely.
    #[must_use]
    pub fn reword(&self, message: &dyn ToString) -> String {
        let mut message = message.to_string();
        if self.needs_escapes() {
            message = flags::of_message(&message, self.has_controls);
        }
        if self.is_etcd { with_etcd_flags(&message) } else { message }
    }

    /// Logs the flags and variables that have no effect, in one line.
    pub fn log_ignored(&self) {
        if !self.ignored.is_empty() {
            let names = self.ignored.join(" ");
            log::warn!("start: ignored settings of etcd that have no effect here names={names:?}");
        }
    }

    /// The same names as a warning. Commands without a log print it instead.
    #[must_use]
    pub fn ignored_warning(&self) -> Option<String> {
        let names = self.ignored.join(" ");
        (!names.is_empty()).then(|| format!("these settings of etcd have no effect here: {names}"))
    }
}

/// Reads the arguments of the process, the program first. Those of plain `beachd` do not change.
pub fn translate(
    words: impl IntoIterator<Item = OsString>,
    variables: impl IntoIterator<Item = (OsString, OsString)>,
    disk: &dyn Disk,
) -> Invocation {
    let mut words: Vec<OsString> = words.into_iter().collect();
    let variables: Vec<_> = variables.into_iter().collect();
    if words.get(1).is_some_and(|command| command == "restore") {
        words = [&words[..1], &etcdutl::rewrite(&words[1..])].concat();
    }

    let Some((own, of_etcd)) = split(&words) else {
        let warnings = variables_warning(variables).into_iter().collect();
        return Invocation::Run(CommandLine { words, warnings, ..CommandLine::default() });
    };
    let mut flags =
        match Flags::read(of_etcd, variables.clone(), |path| config_file::load(disk, path)) {
            Reading::Flags(flags) => flags,
            Reading::Help => return Invocation::Print(help(of_etcd)),
            Reading::Version => {
                let own = beachdb_version::TEXT;
                let variable = settings::ETCD_VERSION.setting.variable;
                let chosen =
                    variables.iter().find(|(name, value)| name == variable && !value.is_empty());
                let version = chosen.and_then(|(_, value)| value.to_str()).unwrap_or(ETCD_VERSION);
                return Invocation::Print(format!("etcd Version: {version}\nbeachd {own}\n"));
            }
        };
    let mut settings = words::settings(&mut flags);
    let is_forced = flags.is_on("force-new-cluster") && own.is_empty();
    let mut warnings = std::mem::take(&mut flags.warnings);
    let Flags { has_config_file, has_controls, .. } = flags;
    let ignored = match flags.finish() {
        Ok(ignored) => ignored,
        Err(problems) => return Invocation::Refuse(problems),
    };
    // A setting before `--` overrides the translated one.
    let is_given = |name: &str| {
        let flags = own.iter().filter_map(|word| word.to_str()?.strip_prefix("--"));
        flags.filter_map(|flag| flag.split('=').next()).any(|given| given == name)
    };
    settings.retain(|(name, _)| !is_given(name));
    warnings.extend(
        settings.iter().filter_map(|(name, value)| override_warning(name, value, &variables)),
    );

    let mut words = [&["beachd".into()], own].concat();
    words.extend(settings.iter().map(|(name, value)| format!("--{name}={value}").into()));
    words.push(format!("--{TRANSLATED}").into());
    if is_forced {
        words.push(format!("--{FORCED}").into());
    }
    Invocation::Run(CommandLine {
        words,
        warnings,
        ignored,
        is_etcd: own.is_empty(),
        has_config_file,
        has_controls,
    })
}

/// The help, wrapped to the terminal. For `-h`, it ends before the lists of flags.
fn help(words: &[OsString]) -> String {
    let mut text = table::help();
    if words.iter().any(|word| word == "-h") {
        text.truncate(text.find("Translated:").expect("it is the first list"));
        text += "Run beachd etcd --help for the flags that are translated, ignored, or refused.";
    }
    clap::Command::new("etcd").help_template("{about}").about(text).render_help().to_string()
}

/// The warning about a `BEACHD_*` variable that a translated value replaces.
fn override_warning(name: &str, value: &str, variables: &[(OsString, OsString)]) -> Option<String> {
    let variable = settings::ALL.iter().find(|setting| setting.name == name)?.variable;
    variables.iter().find(|(own, given)| own == variable && given != value)?;
    Some(ignored_variable(variable, value))
}

pub(crate) fn ignored_variable(variable: &str, value: &str) -> String {
    format!("{variable} is ignored, because etcd's flags and defaults set it to {value}")
}

/// The words of `beachd` without the program, and those of etcd; `None` if all are of `beachd`.
fn split(words: &[OsString]) -> Option<(&[OsString], &[OsString])> {
    let (program, rest) = words.split_first()?;
    let first = rest.first().and_then(|word| word.to_str()).unwrap_or_default();
    match rest.iter().position(|word| word == "--") {
        Some(at) if COMMANDS.contains(&first) => Some((&rest[..at], &rest[at + 1..])),
        _ if Path::new(program).file_name().is_some_and(|name| name == "etcd") => Some((&[], rest)),
        _ if first == "etcd" => Some((&[], &rest[1..])),
        _ => None,
    }
}

/// The warning of plain `beachd` about the variables that etcd would read.
fn variables_warning(variables: impl IntoIterator<Item = (OsString, OsString)>) -> Option<String> {
    let names = variables.into_iter().filter_map(|(name, _)| name.into_string().ok());
    let is_setting =
        |name: &String| flags::flag_of(name).is_some_and(|it| table::find(&it).is_some());
    let mut names: Vec<String> = names.filter(is_setting).collect();
    names.sort();
    let names = names.join(" ");
    (!names.is_empty()).then(|| {
        format!("only `beachd etcd` reads etcd's variables, so these are ignored: {names}")
    })
}

/// If the unknown argument in this error is a flag of etcd, adds the flag to use instead.
pub(crate) fn add_hint(mut error: clap::Error) -> clap::Error {
    let Some(ContextValue::String(argument)) = error.get(ContextKind::InvalidArg) else {
        return error;
    };
    let name = argument.strip_prefix("--").and_then(|rest| rest.split('=').next());
    let Some(rule) =
        name.and_then(table::find).filter(|_| error.kind() == ErrorKind::UnknownArgument)
    else {
        return error;
    };
    let hint = match rule {
        Rule::Translated { ours, .. } => {
            error.remove(ContextKind::SuggestedArg);
            format!("this is a flag of etcd; use {ours}, or run `beachd etcd` with etcd's flags")
        }
        Rule::Ignored | Rule::Unknown | Rule::Differs { .. } => {
            "this is a flag of etcd, which `beachd etcd` accepts and ignores".into()
        }
        Rule::Refused { advice, .. } => format!("this flag of etcd is not supported; {advice}"),
    };
    error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![hint.into()]));
    error
}
