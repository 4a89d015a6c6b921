//! Loads etcd's config file, and keeps a member from leaving its data behind after an upgrade.
//!
//! Earlier versions ignored keys such as `Data-Dir` and `Name`, and never let `<<` override a key.
//! With the same file, they may have used a different data directory.

#[cfg(test)]
mod tests;

use super::words::{DEFAULT_NAME, default_dir};
use crate::config::files::read_text;
use beachdb_engine::db::NODE_FILE;
use beachdb_env::Disk;
use beachdb_env::os::expand_home;
use beachdb_etcd::flags::ConfigFile;
use std::path::{PathBuf, absolute};

pub fn load(disk: &dyn Disk, path: &str) -> Result<ConfigFile, String> {
    let text = read_text(path.as_ref(), disk).map_err(|error| error.to_string())?;
    let file = ConfigFile::parse(&text)?;
    let meant = data_dir(|flag| file.value(flag));
    let former = data_dir(|flag| file.literal_value(flag));

    let is_same = absolute(disk.real_path(&meant)).ok() == absolute(disk.real_path(&former)).ok();
    if is_same || !disk.exists(&former.join(NODE_FILE)).unwrap_or(false) {
        return Ok(file);
    }
    Err(format!(
        "the file selects the data directory {}, but an earlier version has read it differently, \
         and has stored data in {}; end the file with `data-dir:` in lowercase, and the directory \
         to use",
        meant.display(),
        former.display()
    ))
}

fn data_dir(value_of: impl Fn(&str) -> Option<String>) -> PathBuf {
    let given = |flag| value_of(flag).filter(|value| !value.is_empty());
    let name = given("name").unwrap_or_else(|| DEFAULT_NAME.into());
    let dir = given("data-dir").unwrap_or_else(|| default_dir(&name));
    // The start reports a directory that cannot be read.
    expand_home(dir.into()).unwrap_or_default()
}
