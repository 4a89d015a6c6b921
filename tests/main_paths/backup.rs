//! `beachctl backup`, and `beachd verify` and `beachd restore` of its file.

mod cluster;
mod failures;
mod rewind;

use beachdb::client::{Client, ScanEntry, ScanOptions};
use beachdb_base::LeaseId;
use serde_json::Value;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::Duration;
use testkit::client;
use testkit::{Beachd, Daemon, Ran, beachctl, beachd};

const HOUR: Duration = Duration::from_secs(3_600);

fn ctl(at: &impl ToString, args: &[&str]) -> Ran {
    beachctl(&[&["--endpoints", &at.to_string(), "--timeout", "20s"], args].concat(), b"")
}

fn verify(file: &str) -> Ran {
    beachd(&["verify", file], b"")
}

fn path_in(dir: &Path, name: &str) -> String {
    dir.join(name).to_str().unwrap().to_owned()
}

/// Starts a node on the directory `restored` in `dir`.
fn restore(dir: &Path, from: &str, args: &[&str]) -> Daemon {
    Daemon::start(&dir.join("restored"), &[&["restore", "--from", from], args].concat())
}

fn entries(client: &mut Client) -> Vec<ScanEntry> {
    client.scan(ScanOptions::default()).map(Result::unwrap).collect()
}

/// Writes values of 64 KiB that cannot be compressed. Four of them fill a piece of a backup.
fn fill(client: &mut Client, values: u32) {
    let mut state = 1_u64;
    let mut next = || {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (state >> 56) as u8
    };
    for n in 0..values {
        let value: Vec<u8> = std::iter::repeat_with(&mut next).take(64 << 10).collect();
        client.put(format!("large/{n:04}").as_bytes(), &value).unwrap();
    }
}

fn keys_of(client: &mut Client, lease: LeaseId) -> Vec<Vec<u8>> {
    let (_, keys) = client.get_lease_with_keys(lease).unwrap().expect("the lease exists");
    keys.iter().map(|key| key.to_vec()).collect()
}

/// Adds a user, and returns the options that log in as this user.
fn add_user(source: &Beachd, name: &str, rights: &[&str]) -> [String; 2] {
    let file = path_in(source.scratch(), name);
    std::fs::write(&file, source.ctl(&[&["user", "add", name], rights].concat()).ok()).unwrap();
    [format!("--user={name}"), format!("--token-file={file}")]
}

fn ctl_as(at: &impl ToString, [user, token]: &[String; 2], args: &[&str]) -> Ran {
    ctl(at, &[&[user.as_str(), token], args].concat())
}

#[test]
fn restore_keeps_keys_and_leases() {
    let source = Beachd::start();
    let mut old = client(&source.listen);
    fill(&mut old, 10);
    old.put(b"\xff\0", b"\0\xff").unwrap();
    old.delete(b"large/0003").unwrap();
    let lease = old.grant_lease(HOUR).unwrap().id;
    old.put_with_lease(b"visitor", b"anna", lease).unwrap();
    let expected = entries(&mut old);

    let file = path_in(source.scratch(), "monday");
    let result: Value = source.ctl(&["--json", "backup", &file]).ok().parse().unwrap();
    let about = std::fs::metadata(&file).unwrap();
    assert_eq!(about.permissions().mode() & 0o777, 0o600);
    assert_eq!(result["bytes"], about.len());
    let last = old.put(b"later", b"1").unwrap().last_seq;
    assert_eq!(result["regions"][0]["last_seq"], last.0 - 1);
    assert!(verify(&file).ok().contains("no damage"));

    let restored = restore(source.scratch(), &file, &[]);
    let mut new = client(&restored.listen);
    assert!(entries(&mut new) == expected);
    assert!(new.put(b"next", b"1").unwrap().last_seq > last, "no revision is used twice");
    assert_eq!(keys_of(&mut new, lease), [b"visitor"]);
    new.revoke_lease(lease).unwrap();
    assert_eq!(new.get(b"visitor").unwrap(), None);
}

#[test]
fn empty_database_is_restored_twice() {
    let source = Beachd::start();
    let [first, second] = ["first", "second"].map(|name| path_in(source.scratch(), name));
    source.ctl(&["backup", &first]).ok();
    let restored = restore(source.scratch(), &first, &[]);
    // The revision has jumped, but no key was written since.
    ctl(&restored.listen, &["backup", &second]).ok();
    let dir = tempfile::tempdir().unwrap();
    let again = restore(dir.path(), &second, &[]);
    let next = client(&restored.listen).put(b"k", b"v").unwrap().last_seq;
    assert_eq!(entries(&mut client(&again.listen)), []);
    assert!(client(&again.listen).put(b"k", b"v").unwrap().last_seq > next);
}

#[test]
fn users_need_admin_and_are_restored() {
    let source = Beachd::start();
    source.ctl(&["put", "app/a", "1"]).ok();
    let root = add_user(&source, "root", &["--admin"]);
    let app = add_user(&source, "app", &["--read", "app/"]);
    let reader = add_user(&source, "reader", &["--read", "", "--write", "", "--all-keys"]);
    ctl_as(&source.listen, &root, &["auth", "enable"]).ok();

    let file = path_in(source.scratch(), "monday");
    source.ctl(&["backup", &file]).fails(1, "UNAUTHENTICATED");
    for user in [&app, &reader] {
        ctl_as(&source.listen, user, &["backup", &file]).fails(1, "only an admin");
        ctl_as(&source.listen, user, &["backup", &file, "--stale"]).fails(1, "only an admin");
    }
    ctl_as(&source.listen, &root, &["backup", &file]).ok();

    let restored = restore(source.scratch(), &file, &[]);
    assert_eq!(ctl_as(&restored.listen, &app, &["get", "app/a"]).ok(), "1\n");
    ctl_as(&restored.listen, &app, &["get", "other"]).fails(1, "PERMISSION_DENIED");
    ctl(&restored.listen, &["get", "app/a"]).fails(1, "UNAUTHENTICATED");
}

/// Guarantee: U9
#[test]
fn backup_user_downloads_and_changes_nothing() {
    let source = Beachd::start();
    source.ctl(&["put", "app/a", "1"]).ok();
    let root = add_user(&source, "root", &["--admin"]);
    let nightly = add_user(&source, "nightly", &["--backup"]);
    ctl_as(&source.listen, &root, &["auth", "enable"]).ok();
    let users = ctl_as(&source.listen, &root, &["user", "list"]).ok();
    assert!(users.contains("read \"\", download backups"), "{users}");

    let file = path_in(source.scratch(), "monday");
    ctl_as(&source.listen, &nightly, &["backup", &file]).ok();
    testkit::wait_until("the backup's log line", || source.log().contains("by=\"nightly\""));
    for command in [
        "put app/a 2",
        "del app/a",
        "history trim 1",
        "checkpoint copy",
        "compact",
        "member remove 1",
        "user add eve --admin",
        "user token root",
        "auth disable",
    ] {
        let words: Vec<&str> = command.split(' ').collect();
        ctl_as(&source.listen, &nightly, &words).fails(1, "PERMISSION_DENIED");
    }

    let restored = restore(source.scratch(), &file, &[]);
    assert_eq!(ctl_as(&restored.listen, &root, &["get", "app/a"]).ok(), "1\n");
    ctl_as(&restored.listen, &nightly, &["backup", &path_in(source.scratch(), "tuesday")]).ok();
}

#[test]
fn stdout_has_only_the_backup() {
    let source = Beachd::start();
    fill(&mut client(&source.listen), 10);
    let args = ["--json", "--timeout", "20s", "backup", "-", "--rate", "off"];
    let output = source.ctl_spawn(&args).wait_with_output().unwrap();
    let stderr = String::from_utf8(output.stderr).unwrap();
    assert!(output.status.success(), "{stderr}");
    let result: Value = stderr.lines().last().unwrap().parse().unwrap();
    assert_eq!(result["bytes"], output.stdout.len());

    let file = path_in(source.scratch(), "piped");
    std::fs::write(&file, output.stdout).unwrap();
    let restored = restore(source.scratch(), &file, &[]);
    assert!(entries(&mut client(&restored.listen)) == entries(&mut client(&source.listen)));
}
