//! Archives with pieces of the formats 1 and 2, and backups of the formats 2 to 4.

use super::ctl;
use std::fs;
use testkit::{Daemon, beachd};

const SAMPLES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/released");

/// Guarantee: B10
#[test]
fn released_archive_and_its_backups_are_restored() {
    for sample in ["archive-1", "archive-2", "archive-3"] {
        restore_each_file(&format!("{SAMPLES}/{sample}"));
    }

    let from = format!("{SAMPLES}/archive-1/archive");
    let args = ["export", "--from", &from, "--at", "3", "deleted"];
    assert!(beachd(&args, b"").ok().contains("in a piece"));
}

fn restore_each_file(sample: &str) {
    let expected = fs::read_to_string(format!("{sample}/scan")).expect("kept");
    for name in ["archive", "whole.backup", "live.backup"] {
        let from = format!("{sample}/{name}");
        assert!(beachd(&["verify", &from], b"").ok().contains("no damage"));

        let dir = tempfile::tempdir().expect("a temporary directory");
        let daemon = Daemon::start(&dir.path().join("data"), &["restore", "--from", &from]);
        assert_eq!(ctl(&daemon, &["scan"]), expected, "{name}");
        assert!(ctl(&daemon, &["user", "list"]).contains("reader"), "{name}");
    }
}
