//! [`ServerConfig`]: the settings of a node inside a program.

use super::EmbeddedError;
use crate::config::{Config, Given};
use beachdb_env::os::OsDisk;
use beachdb_env::os::special_files::owner_only;
use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::path::Path;
use tempfile::TempDir;

const DATA_DIR: &str = "data-dir";
/// Many temporary nodes share the ports, the memory, and the open files of one process.
const TEMPORARY: [(&str, &str); 6] = [
    ("listen", "127.0.0.1:0"),
    ("peer-listen", "127.0.0.1:0"),
    ("http", "off"),
    ("memory", "256MiB"),
    ("max-connections", "256"),
    ("io-uring", "false"),
];

/// The settings of a [`Server`](super::Server). They have the names, values, and defaults of
/// `beachd`'s flags. Environment variables and the settings of the log have no effect. Relative
/// paths are resolved once, when the node starts.
///
/// ```
/// use beachdb_server::ServerConfig;
///
/// let first_of_three = ServerConfig::new("data")
///     .set("node-id", "1")
///     .set("peer-listen", "127.0.0.1:7411")
///     .set("initial-cluster", "1=127.0.0.1:7411,2=127.0.0.1:7421,3=127.0.0.1:7431")
///     .set("memory", "512MiB");
/// ```
#[derive(Clone, Debug)]
pub struct ServerConfig {
    settings: BTreeMap<String, OsString>,
}

impl ServerConfig {
    /// A node that keeps its data in this directory. Like `beachd`, it sizes itself for all memory
    /// of the machine, so set `memory` to its share.
    #[must_use]
    pub fn new(data_dir: impl AsRef<Path>) -> Self {
        Self { settings: BTreeMap::new() }.set(DATA_DIR, data_dir.as_ref())
    }

    /// A small node for a test. It listens on free ports of 127.0.0.1, and has no HTTP port. Unless
    /// you set `data-dir`, it keeps no disk reserve, and removes its directory when it stops.
    #[must_use]
    pub fn temporary() -> Self {
        Self { settings: TEMPORARY.map(|(name, value)| (name.into(), value.into())).into() }
    }

    /// Sets what `beachd --NAME=VALUE` sets, and replaces an earlier value. A switch takes `true`
    /// or `false`. [`Server::start`](super::Server::start) reports a wrong name or value.
    #[must_use]
    pub fn set(mut self, name: &str, value: impl AsRef<OsStr>) -> Self {
        self.settings.insert(name.to_owned(), value.as_ref().to_owned());
        self
    }

    /// Checks the settings. Without a data directory, it also creates a temporary one.
    pub(super) fn load(mut self) -> Result<(Given, Config, Option<TempDir>), EmbeddedError> {
        let mut temporary = None;
        if !self.settings.contains_key(DATA_DIR) {
            let dir =
                tempfile::Builder::new().prefix("beachd-").permissions(owner_only()).tempdir();
            let dir = dir.map_err(|error| {
                EmbeddedError::Settings(format!("cannot create a temporary directory: {error}"))
            })?;
            self = self.set(DATA_DIR, temporary.insert(dir).path().join("data"));
        }

        let flag = |(name, value): (&String, &OsString)| {
            OsString::from_iter([OsStr::new(&format!("--{name}=")), value])
        };
        let words = std::iter::once("beachd".into()).chain(self.settings.iter().map(flag));
        let (_, mut given) = Given::read_flags(&Vec::from_iter(words)).map_err(|error| {
            // The usage of the program follows.
            let text = error.to_string();
            let problem = text.split("\n\nUsage:").next().unwrap_or_default();
            EmbeddedError::Settings(problem.trim_start_matches("error: ").trim_end().to_owned())
        })?;
        let disk = OsDisk::new();
        given.resolve_paths(&disk).map_err(|error| {
            EmbeddedError::Settings(format!("cannot resolve a relative path: {error}"))
        })?;
        let loaded = given.load(&disk);
        let mut config =
            loaded.map_err(|problems| EmbeddedError::Settings(problems.to_string()))?;
        for warning in &config.warnings {
            log::warn!("start: a setting looks like a mistake reason={warning:?}");
        }
        config.sizes.is_temporary = temporary.is_some();
        Ok((given, config, temporary))
    }
}
