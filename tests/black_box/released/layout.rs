//! Formats of 0.3.0 that consist only of names. The tests add them to a released node, because the
//! links have absolute paths, and so cannot be in an archive.

use super::*;
use std::os::unix::fs::symlink;

/// Guarantee: B10
#[test]
fn linked_log_opens_only_for_its_owner() {
    let release = Release::with("timeline").remove(0);
    let (data, copy) = (release.path("alone"), release.path("copy"));
    let log = release.path("beachdb-0123456789abcdef");
    fs::rename(data.join("raft"), &log).unwrap();
    symlink(&log, data.join("raft")).unwrap();
    symlink(&data, release.path("beachdb-0123456789abcdef.owner")).unwrap();

    assert!(Command::new("cp").arg("-a").args([&data, &copy]).status().unwrap().success());
    let (_, error) = refused(&copy, &[]);
    assert!(error.contains("belongs to"), "{error}");

    let daemon = Daemon::start(&data, &["--raft-dir", release.dir.to_str().unwrap()]);
    let mut root = client(daemon.listen, release.login("root")).unwrap();
    assert_same(&dump(&mut root), &release.contents());
}

/// Guarantee: B10
#[test]
fn forced_mark_prevents_a_second_recovery() {
    let release = Release::with("timeline").remove(0);
    let data = release.path("alone");
    let is_recovered = || {
        let identity = || fs::read(data.join("IDENTITY")).unwrap();
        let before = identity();
        Daemon::start(&data, &["--forced-by-etcd-flag"]).kill();
        identity() != before
    };

    fs::write(data.join("FORCED"), "").unwrap();
    assert!(!is_recovered());
    fs::remove_file(data.join("FORCED")).unwrap();
    assert!(is_recovered());
}
