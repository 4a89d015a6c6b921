//! [`Given`]: the unchecked settings, each with its origin.
//!
//! Invariants:
//! - It can be loaded again: flags and environment stay as they were, and the file is read again.
//! - *All or nothing*: [`Given::load`] returns either a fully checked [`Config`] or a list of all
//!   problems.

use super::addresses::{self, Resolve};
use super::files::{is_file, read_text, real_path};
use super::settings::{ALL, CLUSTER_ID};
use super::{Config, ConfigError, Origin, Purpose, Values};
use crate::config::etcd_flags::{self, MemberFlags};
use crate::config::sizes::Resources;
use crate::config::start_plan::{Directory, MemberSettings};
use beachdb_base::character::{advice, show_character};
use beachdb_base::{IgnoredVariable, nearest};
use beachdb_env::Disk;
use std::fmt;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use toml::de::DeTable;

/// One thing that is wrong, and where.
#[derive(Debug)]
pub struct Problem {
    /// The origin of the value. It is [`Origin::Default`] if the problem concerns no single value.
    pub origin: Origin,
    /// What is wrong.
    pub error: ConfigError,
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Origin::File { file, line } = &self.origin {
            write!(f, "{file}, line {line}: ")?;
        }
        match (&self.origin, &self.error) {
            (Origin::File { .. }, ConfigError::BadValue { setting, value, why }) => {
                write!(f, "{setting} = {value}: {why}")
            }
            (Origin::Environment { variable }, ConfigError::BadValue { value, why, .. }) => {
                write!(f, "{variable}={value}: {why}")
            }
            (_, error) => error.fmt(f),
        }
    }
}

/// All problems of the settings, at least one. They count as wrong usage, with exit code 2.
#[derive(Debug)]
pub struct Problems(pub Vec<Problem>);

impl fmt::Display for Problems {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&Vec::from_iter(self.0.iter().map(Problem::to_string)).join("\n"))
    }
}

impl std::error::Error for Problems {}

/// The settings as they were given, and how to read them again.
#[derive(Clone, Debug, Default)]
pub struct Given {
    /// The values from the command line and the environment.
    pub(crate) settings: Values,
    pub(crate) file: Option<PathBuf>,
    pub(crate) purpose: Purpose,
    pub(crate) ignored: Vec<IgnoredVariable>,
    /// The source of a restore.
    pub(crate) restore_from: Option<PathBuf>,
    pub(crate) member_flags: Option<MemberFlags>,
    /// The settings that the running node derived from `member_flags`.
    pub(crate) member: Option<MemberSettings>,
    pub(crate) has_etcd_flags: bool,
    pub(crate) forces_new_cluster: bool,
}

impl Given {
    /// Warnings about environment variables that look like settings but are ignored, one sentence
    /// each.
    #[must_use]
    pub fn warnings(&self) -> Vec<String> {
        self.ignored.iter().map(ToString::to_string).collect()
    }

    /// Refuses to create a data directory while a variable is misspelled. The user may have meant
    /// another directory, or another cluster. A node with data still starts.
    pub fn check_new_directory(&self, disk: &dyn Disk, config: &Config) -> Result<(), String> {
        let Some(variable) = self.ignored.iter().find(|it| it.is_misspelled) else { return Ok(()) };
        let dir = config.data_dir();
        if disk.list(&dir).is_ok_and(|files| files.iter().any(|file| file.name != "lost+found")) {
            return Ok(());
        }
        Err(format!("{variable} Correct or unset it; nothing was created in {}", dir.display()))
    }

    /// Makes the settings independent of the working directory, and of links in the path of the
    /// data directory. The program around an embedded node may change both. The config file is read
    /// now, and never again.
    pub(crate) fn resolve_paths(&mut self, disk: &dyn Disk) -> io::Result<()> {
        let mut problems = Vec::new();
        if let Some(path) = &self.file {
            let mut settings = read_file(path, disk, &mut problems);
            if !problems.is_empty() {
                // The next load reports them.
                return Ok(());
            }
            settings.adopt(&self.settings, false);
            (self.settings, self.file) = (settings, None);
        }
        self.settings.change_paths(|name, path| {
            if name == super::settings::DATA_DIR.setting.name {
                real_path(disk, path, |_| {})
            } else {
                std::path::absolute(path)
            }
        })
    }

    /// Reads the file, puts everything together, and checks it. Resolves names, which may take
    /// long.
    pub fn load(&self, disk: &dyn Disk) -> Result<Config, Problems> {
        self.load_with(disk, self.purpose, addresses::resolve)
    }

    /// Loads the settings again for a running daemon. The listen addresses change only with a
    /// restart, so no name is resolved, and these addresses are meaningless in the result.
    pub(crate) fn load_again(&self, disk: &dyn Disk) -> Result<Config, Problems> {
        const SOMEWHERE: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 1);
        self.load_with(disk, Purpose::Run, |at| Ok(at.text.parse().unwrap_or(SOMEWHERE)))
    }

    /// The same settings for a node that runs with `config`. The node has changed its directory
    /// since the start, and a reload must not report that as a change of the settings.
    pub(crate) fn for_running(&self, config: &Config) -> Self {
        Self { member: config.member.clone(), ..self.clone() }
    }

    /// The settings that etcd's flags leave to the data directory, if it has such flags.
    fn member(
        &self,
        disk: &dyn Disk,
        settings: &Values,
        purpose: Purpose,
    ) -> Result<Option<MemberSettings>, String> {
        let (None, Some(flags)) = (&self.member, &self.member_flags) else {
            return Ok(self.member.clone());
        };
        let mut settings = settings.clone();
        settings.add_defaults();
        let directory = Directory::read(disk, &settings);
        MemberSettings::new(flags, purpose != Purpose::Run, &directory).map(Some)
    }

    fn load_with(
        &self,
        disk: &dyn Disk,
        purpose: Purpose,
        resolve: Resolve,
    ) -> Result<Config, Problems> {
        let mut problems = Vec::new();
        let mut settings = match &self.file {
            Some(path) => read_file(path, disk, &mut problems),
            None => Values::default(),
        };
        settings.adopt(&self.settings, false);

        // Without the node's number, the other checks would only report its absence.
        let member = match self.member(disk, &settings, purpose) {
            Ok(member) => member,
            Err(why) => {
                let error = ConfigError::BadForm(why);
                problems.push(Problem { origin: Origin::Default, error });
                return Err(Problems(problems));
            }
        };
        let mut warnings = Vec::new();
        if let Some(member) = &member {
            warnings = add_member(&mut settings, member);
        }

        let mut complete = settings.clone();
        complete.add_defaults();
        let log_dir = complete.find(&super::settings::RAFT_DIR);
        let data_dir = complete.get(&super::settings::DATA_DIR);
        let resources = Resources::measure(disk, &data_dir, log_dir.as_deref());
        let checked = Config::new(&settings, purpose, resolve, resources);
        let (mut config, mut errors) =
            checked.map_or_else(|e| (None, e), |config| (Some(config), vec![]));
        if let Some(config) = &mut config {
            config.warnings.splice(..0, warnings);
            config.member = member;
            config.has_etcd_flags = self.has_etcd_flags;
            config.addresses.is_dual_stack = self.has_etcd_flags;
            config.forces_new_cluster = self.forces_new_cluster;
        }
        if let Some(from) = self.restore_from.as_ref().filter(|_| purpose != Purpose::Run) {
            let lacks_name = !settings.is_given(&CLUSTER_ID);
            let is_empty = disk.list(from).is_ok_and(|entries| entries.is_empty());
            let is_named = is_file(disk, from) || beachdb_archive::chain::is_archive(disk, from);
            if is_empty || (lacks_name && !is_named) {
                let problem = match disk.exists(from) {
                    _ if is_empty => "is an empty directory; correct --from",
                    Ok(false) => "does not exist; correct --from",
                    _ => {
                        "is neither a file nor an archive, and the restore of a checkpoint needs --cluster-id NAME"
                    }
                };
                let why = format!("{} {problem}", from.display());
                errors.push(ConfigError::BadForm(why));
            }
        }
        problems.extend(errors.into_iter().map(|error| {
            let setting = match &error {
                ConfigError::BadValue { setting, .. } => setting,
                ConfigError::NoAddress { listen_setting, .. } => listen_setting,
                _ => "",
            };
            Problem { origin: settings.origin(setting), error }
        }));
        config.filter(|_| problems.is_empty()).ok_or(Problems(problems))
    }
}

/// Adds the settings of a member as if they were flags. Returns the warnings.
fn add_member(settings: &mut Values, member: &MemberSettings) -> Vec<String> {
    let mut warnings = Vec::from_iter(member.warning.map(str::to_owned));
    for (setting, text) in member.texts() {
        let Some(text) = text else { continue };
        let value = setting.form.parse(&text).expect("the plan writes the form of the setting");
        let shown = |value| setting.form.show(value);
        match settings.origin(setting.name) {
            // A flag before `--` overrides those of etcd.
            Origin::Flag { .. } => continue,
            Origin::Environment { variable }
                if settings.value(setting.name).map(shown) != Some(shown(&value)) =>
            {
                warnings.push(etcd_flags::ignored_variable(variable, &text));
            }
            _ => {}
        }
        settings.set(setting, value, Origin::Flag { flag: format!("--{}", setting.name) });
    }
    warnings
}

/// Reads as many settings from a file as possible, and adds the errors to `problems`.
fn read_file(path: &Path, disk: &dyn Disk, problems: &mut Vec<Problem>) -> Values {
    let text = match read_text(path, disk) {
        Ok(text) => text,
        Err(error) => {
            problems.push(Problem { origin: Origin::Default, error });
            return Values::default();
        }
    };
    let line_at = |at: usize| 1 + text.as_bytes()[..at].iter().filter(|b| **b == b'\n').count();
    let at = |at: usize| Origin::File { file: path.display().to_string(), line: line_at(at) };
    let (table, errors) = DeTable::parse_recoverable(&text);
    for error in errors {
        let origin = at(error.span().map_or(0, |span| span.start));
        // Only the first error of a line is reported, because the others may follow from it.
        if problems.last().is_none_or(|last: &Problem| last.origin != origin) {
            let found = error.span().and_then(|span| text[span.start..].chars().next());
            let why = match found.filter(|found| !found.is_ascii()) {
                Some(found) if !advice(found).is_empty() => {
                    let found = show_character(found);
                    format!("{found} is not part of TOML; use the ASCII character")
                }
                _ => error.message().replace('\n', ", "),
            };
            let error = ConfigError::BadForm(why);
            problems.push(Problem { origin, error });
        }
    }
    let mut entries: Vec<_> = table.get_ref().iter().collect();
    entries.sort_by_key(|(key, _)| key.span().start);
    let mut settings = Values::default();
    for (key, value) in entries {
        let origin = at(key.span().start);
        let name = key.get_ref().as_ref();
        if problems.iter().any(|problem| problem.origin == origin) {
            continue;
        }
        let fault = if let Some(setting) = ALL.iter().find(|setting| setting.name == name) {
            // Each entry is parsed separately, so that one wrong value does not hide another.
            let entry = &text[key.span().start..value.span().end];
            match setting.form.parse_entry(entry) {
                Ok(value) => {
                    settings.set(setting, value, origin);
                    continue;
                }
                Err(why) => format!("{name}: {}", why.trim_end().replace('\n', ", ")),
            }
        } else {
            let meant = nearest(name, ALL.iter().map(|setting| setting.name));
            let meant = meant.map(|name| format!("; did you mean `{name}`?"));
            format!("unknown setting `{name}`{}", meant.unwrap_or_default())
        };
        problems.push(Problem { origin, error: ConfigError::BadForm(fault) });
    }
    settings
}
