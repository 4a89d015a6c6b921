//! `--raft-dir`: keeps the Raft log outside the data directory.
//!
//! ```text
//!  DATA/raft ─▶ RAFT_DIR/beachdb-RANDOM          RAFT_DIR/beachdb-RANDOM.owner ─▶ DATA
//! ```
//!
//! All other code follows the first link, and so needs no setting. The random name ties the log to
//! one node, so a wrong disk looks like a missing one. The second link keeps a copy of the data
//! directory from using the log of its original.
//!
//! A directory inside the data directory gets the log only if it is on another mount.
//! Otherwise the links would gain nothing, and a plain copy of the data directory would not start.

mod location;

use crate::config::start_plan::Record;
use crate::config::{Config, settings};
use crate::etcd_dir;
use beachdb_base::shell::shell_path;
use beachdb_engine::db::NODE_FILE;
use beachdb_env::os::special_files::{read_link, write_link};
use beachdb_env::{DirEntry, Disk, Random};
use beachdb_node::has_data_besides;
use location::Location;
use std::io;
use std::path::{Path, PathBuf};

const LINK: &str = "raft";
const PREFIX: &str = "beachdb-";

fn has_files(disk: &dyn Disk, dir: &Path) -> bool {
    disk.list(dir).is_ok_and(|entries| entries.iter().any(|entry| !entry.is_dir))
}

fn refuse<T>(why: String) -> io::Result<T> {
    Err(io::Error::other(why))
}

/// Links a new data directory to the configured one, or checks an existing link. Blocks.
pub(crate) fn prepare(disk: &dyn Disk, random: &mut dyn Random, config: &Config) -> io::Result<()> {
    let data = &config.data_dir();
    let Some(parent) = config.settings.find(&settings::RAFT_DIR) else {
        return check_link(disk, data);
    };

    let Location { entries, is_redundant } = Location::of(disk, data, &parent)?;
    if is_redundant {
        check_link(disk, data)?;
        check_unused(disk, data, &parent)?;
    } else {
        link(disk, random, data, &parent)?;
    }

    // A new data directory may contain the configured one. The guard makes the node accept it.
    if !entries.is_empty() && matches!(has_data_besides(disk, data, &entries), Ok(false)) {
        etcd_dir::guard(disk, data);
    }
    Ok(())
}

/// Creates or corrects the links between `data` and its log in `parent`.
fn link(disk: &dyn Disk, random: &mut dyn Random, data: &Path, parent: &Path) -> io::Result<()> {
    let link = data.join(LINK);
    let log = match read_link(&link) {
        None => create(disk, random, data, parent)?,
        Some(old) => {
            // The disk may be mounted elsewhere now. A copy beside the original may be outdated.
            let log = disk.real_path(parent).join(old.file_name().unwrap_or_default());
            if disk.real_path(&link) != log && has_files(disk, &link) {
                let (old, parent) = (old.display(), parent.display());
                return refuse(format!(
                    "the Raft log is in {old}, not in {parent}; correct --raft-dir"
                ));
            }
            log
        }
    };
    check(disk, data, &log)?;

    // A full disk must not prevent a start, so correct links are not written again.
    for (link, target) in [(log.with_added_extension("owner"), disk.real_path(data)), (link, log)] {
        if read_link(&link).as_ref() != Some(&target) {
            write_link(&link, &target)?;
        }
    }
    Ok(())
}

/// Refuses a data directory whose log is elsewhere, and is missing or belongs to another one.
pub(crate) fn check_link(disk: &dyn Disk, data: &Path) -> io::Result<()> {
    read_link(&data.join(LINK)).map_or(Ok(()), |log| check(disk, data, &data.join(log)))
}

fn check(disk: &dyn Disk, data: &Path, log: &Path) -> io::Result<()> {
    let shown = log.display();
    if !disk.exists(log).map_err(io::Error::other)? {
        return refuse(format!(
            "the Raft log {shown} is missing; mount its disk, or correct --raft-dir. If the log is \
             lost, replace this member"
        ));
    }
    if let Some(owner) = read_link(&log.with_added_extension("owner"))
        && disk.real_path(&owner) != disk.real_path(data)
        && disk.real_path(&owner.join(LINK)) == disk.real_path(log)
    {
        let owner = owner.display();
        return refuse(format!(
            "the Raft log {shown} belongs to {owner}; copy a data directory with cp -rL"
        ));
    }
    Ok(())
}

fn create(
    disk: &dyn Disk,
    random: &mut dyn Random,
    data: &Path,
    parent: &Path,
) -> io::Result<PathBuf> {
    let name = format!("{PREFIX}{:016x}", random.next_u64());
    let link = data.join(LINK);
    if has_files(disk, &link) {
        let (link, log) = (shell_path(&link), shell_path(&std::path::absolute(parent)?.join(name)));
        return refuse(format!(
            "the Raft log is in the data directory. Remove --raft-dir, or move the log with \
             `mv -T {link} {log} && ln -s {log} {link} && sync`"
        ));
    }
    if has_files(disk, &data.join("engine")) {
        return refuse(format!(
            "{} is missing; it must be a link to the log in {}",
            link.display(),
            parent.display()
        ));
    }

    check_unused(disk, data, parent)?;

    disk.create_dir_all(data)
        .and_then(|()| disk.create_dir_all(&parent.join(&name)))
        .map_err(io::Error::other)?;
    // The link replaces an empty directory.
    drop(disk.remove_dir(&link));
    Ok(disk.real_path(parent).join(name))
}

/// Refuses a new data directory if `parent` already has a log.
fn check_unused(disk: &dyn Disk, data: &Path, parent: &Path) -> io::Result<()> {
    // After a rejoin or an import, the log of the replaced data is still there.
    let is_replaced = disk.exists(&data.join(NODE_FILE)).unwrap_or(false)
        || matches!(Record::read(disk, data), Ok(Some(_)));
    let is_log = |entry: &DirEntry| {
        entry.name.ends_with(".wal")
            || entry.is_dir
                && entry.name.starts_with(PREFIX)
                && has_files(disk, &parent.join(&entry.name))
    };
    if !is_replaced
        && let Some(other) = disk.list(parent).unwrap_or_default().into_iter().find(is_log)
    {
        return refuse(format!(
            "this data directory is new, but {} is the log of another one. Correct --data-dir or \
             --raft-dir, or move that log away if it is obsolete",
            parent.join(other.name).display()
        ));
    }
    Ok(())
}
