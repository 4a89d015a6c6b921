//! Formats that consist only of names: the links of `--raft-dir`, and the file `FORCED`.

use super::*;
use std::os::unix::fs::symlink;
use testkit::reserve_address;

/// The release has written its links under `/mnt`. This points them at the unpacked copy.
fn relink(release: &Release) {
    let log = fs::read_link(release.path("linked/raft")).expect("a link");
    let owner = release.dir.join(log.strip_prefix("/mnt").unwrap()).with_added_extension("owner");
    for link in [release.path("linked/raft"), owner] {
        let target = fs::read_link(&link).expect("a link");
        fs::remove_file(&link).unwrap();
        symlink(release.dir.join(target.strip_prefix("/mnt").unwrap()), &link).unwrap();
    }
}

/// Guarantee: B10
#[test]
fn linked_log_opens_only_for_its_owner() {
    for release in Release::with("linked") {
        relink(&release);
        let (data, copy) = (release.path("linked"), release.path("copy"));
        assert!(Command::new("cp").arg("-a").args([&data, &copy]).status().unwrap().success());
        let (_, error) = refused(&copy, &[]);
        assert!(error.contains("belongs to"), "{error}");

        let daemon = Daemon::start(&data, &[]);
        assert_eq!(ctl(&daemon, &["scan"]), "only in the log\tyes\n");
    }
}

/// Guarantee: B10
#[test]
fn linked_log_opens_at_a_new_mount_point() {
    for release in Release::with("linked") {
        let data = release.path("linked");
        let (_, error) = refused(&data, &[]);
        assert!(error.contains("is missing; mount its disk"), "{error}");

        let log = release.path("linked-log");
        let daemon = Daemon::start(&data, &["--raft-dir", log.to_str().unwrap()]);
        assert_eq!(ctl(&daemon, &["scan"]), "only in the log\tyes\n");
    }
}

/// Guarantee: B10
#[test]
fn forced_mark_prevents_a_second_recovery() {
    for release in Release::with("forced") {
        let data = release.path("forced");
        let incarnation = || {
            let identity = fs::read_to_string(data.join("IDENTITY")).unwrap();
            identity.lines().find(|line| line.starts_with("incarnation")).unwrap().to_owned()
        };
        let is_recovered = || {
            let before = incarnation();
            let [client, peer, http] = [(); 3].map(|()| reserve_address());
            let mut command = program(testkit::beachd_program());
            command.args(["etcd", "--force-new-cluster", "--data-dir"]).arg(&data).args([
                format!("--listen-client-urls=http://{client}"),
                format!("--listen-peer-urls=http://{peer}"),
                format!("--listen-metrics-urls=http://{http}"),
            ]);
            let daemon = Daemon::spawn(command, &data, client, http);
            testkit::wait_until("the ready line", || daemon.log().contains("beachd ready"));
            assert_eq!(ctl(&daemon, &["scan"]), "after\tforced\nbefore\tforced\n");
            incarnation() != before
        };

        assert!(!is_recovered());
        fs::remove_file(data.join("FORCED")).expect("the release has written it");
        assert!(is_recovered());
    }
}
