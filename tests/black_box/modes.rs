//! The permissions of the files of a node.

use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt, lchown};
use std::path::{Path, PathBuf};
use testkit::{Ability, Beachd, Daemon, beachctl, beachd, is_root, skip};

fn all_below(path: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(path).into_iter().flatten().map(|entry| entry.unwrap().path());
    entries.flat_map(|path| all_below(&path)).chain([path.to_owned()]).collect()
}

fn mode(path: &Path) -> u32 {
    fs::metadata(path).unwrap().permissions().mode() & 0o777
}

/// Runs a node until it has written a new table, and returns the tables.
fn write_table(data: &Path) -> Vec<PathBuf> {
    let daemon = Daemon::start_under(&["sh", "-c", "umask 022 && exec \"$@\"", "sh"], data, &[]);
    daemon.connect().put(b"k", b"v").written();
    beachctl(&["--endpoints", &daemon.listen.to_string(), "compact"], b"").ok();
    assert!(daemon.terminate().0.success());
    all_below(data)
        .into_iter()
        .filter(|path| path.extension().is_some_and(|e| e == "sst"))
        .collect()
}

#[test]
fn new_directory_is_private_and_an_existing_one_keeps_its_modes() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    write_table(&data);
    for path in all_below(&data) {
        assert_eq!(mode(&path) & 0o077, 0, "{}", path.display());
        let for_group = if path.is_dir() { 0o750 } else { 0o640 };
        fs::set_permissions(path, Permissions::from_mode(for_group)).unwrap();
    }

    let tables = write_table(&data);
    assert_eq!(Vec::from_iter(tables.iter().map(|table| mode(table) & 0o047)), [0o040]);
    assert_eq!(mode(&data), 0o750);
}

#[test]
fn offline_commands_of_root_keep_the_owner_of_the_directory() {
    const NOBODY: u32 = 65_534;
    let mut node = Beachd::start();
    let (dir, backup) = (node.data(), node.scratch().join("backup"));
    let (data, from) = (dir.to_str().unwrap(), backup.to_str().unwrap());
    node.ctl(&["put", "k", "v"]).ok();
    node.ctl(&["backup", from]).ok();
    let checkpoint = node.scratch().join("checkpoint");
    node.ctl(&["checkpoint", checkpoint.to_str().unwrap()]).ok();
    node.stop();
    fs::remove_dir_all(&dir).unwrap();
    fs::create_dir(&dir).unwrap();
    if !is_root() || lchown(&dir, Some(NOBODY), Some(NOBODY)).is_err() {
        return skip(Ability::OtherUser, "cannot change the owner of a directory");
    }

    let commands: [&[&str]; 4] = [
        &["restore", "--no-start", "--from", from],
        &["verify"],
        &["recover", "--force-new-cluster", "--yes"],
        &["rejoin", "--yes"],
    ];
    for command in commands {
        beachd(&[command, &["--data-dir", data]].concat(), b"").ok();
        for path in all_below(&dir) {
            let file = fs::metadata(&path).unwrap();
            assert_eq!((file.uid(), file.gid()), (NOBODY, NOBODY), "{command:?}: {path:?}");
        }
    }

    // A link gives the owner no file in a directory of root.
    let foreign = node.scratch().join("foreign");
    fs::remove_file(dir.join("LOCK")).unwrap();
    std::os::unix::fs::symlink(&foreign, dir.join("LOCK")).unwrap();
    let refused = beachd(&["rejoin", "--yes", "--data-dir", data], b"");
    assert!(
        refused.stderr.contains("Permission denied") && !foreign.exists(),
        "{}",
        refused.stderr
    );

    // On a new machine, only the log's disk has an owner. The checkpoint is root's.
    let (new, logs) = (node.scratch().join("srv/new"), node.scratch().join("logs"));
    fs::create_dir(&logs).unwrap();
    lchown(&logs, Some(NOBODY), Some(NOBODY)).unwrap();
    let restore = |to: &Path, flags: &[&str]| {
        let places = ["--from", checkpoint.to_str().unwrap(), "--data-dir", to.to_str().unwrap()];
        let command = ["restore", "--no-start", "--cluster-id", "new"];
        beachd(&[&command[..], &places, flags].concat(), b"").ok();
    };
    restore(&new, &["--raft-dir", logs.to_str().unwrap()]);
    let created = [all_below(new.parent().unwrap()), all_below(&logs)].concat();
    assert!(created.iter().any(|path| path.extension().is_some_and(|it| it == "sst")));
    for path in created {
        assert_eq!(fs::metadata(&path).unwrap().uid(), NOBODY, "{path:?}");
    }
    assert!(all_below(&checkpoint).iter().all(|path| fs::metadata(path).unwrap().uid() == 0));

    // The owner of a parent, such as a home directory, does not get the data.
    let child = dir.join("child");
    restore(&child, &[]);
    assert!(all_below(&child).iter().all(|path| fs::metadata(path).unwrap().uid() == 0));

    // A region that is a link to a directory of root does not bring root's rights back.
    let of_root = node.scratch().join("of-root");
    restore(&of_root, &[]);
    fs::create_dir(dir.join("regions")).unwrap();
    std::os::unix::fs::symlink(&of_root, dir.join("regions/2")).unwrap();
    let before = all_below(&of_root);
    let region = dir.join("regions/2");
    let refused = beachd(&["rejoin", "--yes", "--data-dir", region.to_str().unwrap()], b"");
    assert!(refused.stderr.contains("Permission denied"), "{}", refused.stderr);
    assert_eq!(all_below(&of_root), before);
}
