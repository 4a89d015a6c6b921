//! An archive with pieces of format 1, and backups of format 2.

use super::ctl;
use std::fs;
use testkit::{Daemon, beachd};

const SAMPLES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/released/archive-1");

/// Guarantee: B10
#[test]
fn released_archive_and_its_backups_are_restored() {
    let expected = fs::read_to_string(format!("{SAMPLES}/scan")).expect("kept");
    for name in ["archive", "whole.backup", "live.backup"] {
        let from = format!("{SAMPLES}/{name}");
        assert!(beachd(&["verify", &from], b"").ok().contains("no damage"));

        let dir = tempfile::tempdir().expect("a temporary directory");
        let daemon = Daemon::start(&dir.path().join("data"), &["restore", "--from", &from]);
        assert_eq!(ctl(&daemon, &["scan"]), expected, "{name}");
        assert!(ctl(&daemon, &["user", "list"]).contains("reader"), "{name}");
    }

    let args = ["export", "--from", &format!("{SAMPLES}/archive"), "--at", "3", "deleted"];
    assert!(beachd(&args, b"").ok().contains("in a piece"));
}
