//! A node that was stopped cleanly. Its log reveals a cut, and one of its users may make backups.

use super::{LAST, Release, ctl};
use std::fs;
use std::path::{Path, PathBuf};
use testkit::{Daemon, beachctl, refused};

fn newest_log_file(data: &Path, extension: &str) -> PathBuf {
    let paths = fs::read_dir(data.join("raft")).unwrap().map(|entry| entry.unwrap().path());
    paths.filter(|path| path.extension().is_some_and(|it| it == extension)).max().expect("kept")
}

/// Guarantee: B10
#[test]
#[ignore = "long"]
fn released_log_reveals_a_cut() {
    for release in Release::with("closed") {
        let data = release.path("closed");
        let path = newest_log_file(&data, "rlog");
        let bytes = fs::read(&path).unwrap();
        let cut = bytes.windows(LAST.len()).position(|it| it == LAST).expect("the last write");
        let segment = fs::File::options().write(true).open(path).unwrap();

        // The file keeps its length, so only the clean end reveals the loss.
        segment.set_len(cut as u64).unwrap();
        segment.set_len(bytes.len() as u64).unwrap();
        let (_, error) = refused(&data, &[]);
        assert!(error.contains("where the log was closed"), "{error}");

        // Without the clean end, only the filled length reveals it.
        fs::remove_file(newest_log_file(&data, "end")).unwrap();
        segment.set_len(cut as u64).unwrap();
        let (_, error) = refused(&data, &[]);
        assert!(error.contains("cut short") && error.contains(&bytes.len().to_string()), "{error}");
    }
}

/// Guarantee: B10
#[test]
#[ignore = "long"]
fn released_backup_right_is_kept() {
    for release in Release::with("closed") {
        let daemon = Daemon::start(&release.path("closed"), &[]);
        let at = daemon.listen.to_string();
        let back_up = |user: &str| {
            let [token, backup] = ["token", "backup"]
                .map(|kind| release.path(&format!("{user}.{kind}")).display().to_string());
            let login = ["--user", user, "--token-file", &token];
            let value = ctl(&daemon, &[&login[..], &["get", "only in the log"]].concat());
            assert_eq!(value.trim(), "yes");
            beachctl(&[&login[..], &["--endpoints", &at, "backup", &backup]].concat(), b"")
        };

        back_up("saver").ok();
        let denied = back_up("reader");
        assert!(denied.stderr.contains("PERMISSION_DENIED"), "{denied:?}");
    }
}

/// Guarantee: B10
#[test]
#[ignore = "long"]
fn released_etcd_blocker_marks_a_data_directory() {
    for release in Release::with("closed") {
        let data = release.path("wiped");
        fs::create_dir(&data).unwrap();
        fs::write(data.join("unrelated"), "a file of another program").unwrap();
        let (_, error) = refused(&data, &[]);
        assert!(error.contains("unrelated"), "{error}");

        fs::rename(release.path("closed/member"), data.join("member")).unwrap();
        assert_eq!(ctl(&Daemon::start(&data, &[]), &["scan"]), "");
    }
}
