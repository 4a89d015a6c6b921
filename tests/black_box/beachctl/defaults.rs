//! A command that cannot know what its user meant changes nothing, and names the deciding flag.

use std::fs::{self, File};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Output;
use testkit::{Beachd, beachctl_program, beachd_program, program};

fn stderr(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

#[test]
fn doubtful_command_changes_nothing_and_names_its_flag() {
    let node = Beachd::start();
    node.ctl(&["put", "user/1", r"C:\temp\new"]).ok();
    node.ctl(&["put", "user/2", "anna", "--ttl", "1h"]).ok();
    node.ctl(&["user", "add", "app", "--read", "user/"]).ok();
    assert_eq!(node.ctl(&["get", "user/1"]).ok(), "C:\\temp\\new\n");
    let state = || node.ctl(&["export"]).ok() + &node.ctl(&["user", "list"]).ok();
    let before = state();

    let leased =
        "{\"key\":\"new\",\"value\":\"\"}\n{\"key\":\"lock\",\"value\":\"\",\"lease\":1}\n";
    for (words, input, code, advice) in [
        (&["put", r"a\x00", "v"][..], "", 2, "--escapes"),
        (&["delete-range", "", ""], "", 2, "--open-start --open-end"),
        (&["delete-range", "user/2", ""], "", 2, "--open-end"),
        (&["batch", "-"], "delrange '' z", 1, "--open-start"),
        (&["batch", "-"], "delrange user/* v", 1, "no wildcards"),
        (&["delete-range", "user/*", "v", "--escapes"], "", 2, "no wildcards"),
        (
            &["load", "--tsv", "--skip-header", "-"],
            "name\t\nal\tactive\nb\t1\nc\t2\n",
            1,
            "--resume-from",
        ),
        (&["txn", "-"], "del-each *", 1, "--open-start --open-end"),
        (&["txn", "-"], "if user/1 absent; put new v", 1, "nothing was written"),
        (&["txn", "-"], &"put k v;".repeat(200_000), 1, "words"),
        (&["scan", "user/*"], "", 2, "--prefix user/"),
        (&["del", "--prefix", "user/*"], "", 2, "--raw"),
        (&["export", "user/*"], "", 2, "--raw"),
        (&["compact", "4"], "", 2, "history trim 4"),
        (&["user", "grant", "app", ""], "", 2, "--all-keys"),
        (&["user", "revoke", "app", "users/"], "", 1, "nothing was revoked"),
        (&["import", "-"], leased, 1, "--skip-leased"),
        (&["load", "--tsv", "-"], "key\tvalue\nnew\t1\n", 1, "--skip-header"),
    ] {
        node.ctl_with(words, input.as_bytes()).fails(code, advice);
        assert_eq!(state(), before, "{words:?}");
    }
    node.ctl(&["delete-range", "", "", "--open-start", "--open-end"]).ok();
    assert_eq!(node.ctl(&["scan"]).ok(), "");
}

#[test]
fn misspelled_variable_is_refused_unless_it_could_change_nothing() {
    let mut node = Beachd::start();
    let ping = |flags: &[&str]| {
        let mut command = program(beachctl_program());
        command.env("BEACHCTL_ENDPOINTS", &node.listen).env("BEACHCTL_ENDPOINT", "127.0.0.1:1");
        command.args(flags).arg("ping").output().unwrap()
    };
    assert_eq!(ping(&[]).status.code(), Some(2));
    assert!(ping(&["--endpoints", &node.listen]).status.success());

    // The port is in use, so a node that gets past its variables fails for that reason.
    node.ctl(&["put", "k", "v"]).ok();
    let start = |dir: &Path| {
        let mut command = program(beachd_program());
        command.env("BEACHD_INITIAL_CLUSTR", "1=127.0.0.1:1").args(["--listen", &node.listen]);
        command.arg("--data-dir").arg(dir).output().unwrap()
    };
    let new = node.scratch().join("new");
    assert!(stderr(&start(&new)).contains("Correct or unset it") && !new.exists());
    assert!(!stderr(&start(&node.data())).contains("Correct or unset it"));
    node.stop();
}

#[test]
fn redirected_tokens_and_backups_are_private() {
    let node = Beachd::start();
    for words in [&["user", "add", "app"][..], &["user", "token", "app"], &["backup", "-"]] {
        let file = File::create(node.scratch().join("out")).unwrap();
        file.set_permissions(fs::Permissions::from_mode(0o644)).unwrap();
        let mut command = program(beachctl_program());
        command.args(["--endpoints", &node.listen, "--timeout", "1m"]).args(words);
        let output = command.stdout(file.try_clone().unwrap()).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        assert_eq!(file.metadata().unwrap().permissions().mode() & 0o777, 0o600, "{words:?}");
    }
}

#[test]
fn check_config_prints_the_warnings_of_the_start() {
    let flags = ["--auth", "off", "--memory", "128MiB", "--cache", "1GiB"];
    let output = program(beachd_program()).arg("check-config").args(flags).output().unwrap();
    for warning in ["authentication is off", "more memory than is available"] {
        assert!(stderr(&output).contains(warning), "{output:?}");
    }
}

#[cfg(target_os = "linux")]
#[test]
fn empty_node_does_not_displace_the_backups_of_its_predecessor() {
    let mut node = Beachd::start();
    let folder = tempfile::tempdir().unwrap();
    let back_up = |node: &Beachd| {
        let programs = beachctl_program().parent().unwrap().display();
        let mut script =
            program(concat!(env!("CARGO_MANIFEST_DIR"), "/scripts/deploy/beachd-backup"));
        script.env("PATH", format!("{programs}:{}", std::env::var("PATH").unwrap()));
        let output =
            script.env("BEACHCTL_ENDPOINTS", &node.listen).arg(folder.path()).arg("1").output();
        assert!(output.as_ref().unwrap().status.success(), "{output:?}");
        Vec::from_iter(fs::read_dir(&folder).unwrap().map(|entry| entry.unwrap().path()))
    };
    let good = back_up(&node).remove(0);

    node.kill();
    fs::remove_dir_all(node.data()).unwrap();
    node.restart();
    let first = back_up(&node).into_iter().find(|file| *file != good).unwrap();
    let older = first.to_str().unwrap().replace("/beachd-2", "/beachd-1");
    fs::rename(&first, &older).unwrap();
    let files = back_up(&node);
    assert!(files.len() == 2 && files.contains(&good) && !Path::new(&older).exists(), "{files:?}");
}

/// The first process of a container has no default actions for signals.
#[cfg(target_os = "linux")]
#[test]
fn stopped_backup_leaves_no_file_in_a_container() {
    let container = ["--map-root-user", "--fork", "--kill-child", "--pid"];
    if !program("unshare").args(container).arg("true").status().is_ok_and(|it| it.success()) {
        return testkit::skip(testkit::Ability::UserNamespaces, "a namespace of processes");
    }
    // This server never replies, so the backup waits with its temporary file.
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let folder = tempfile::tempdir().unwrap();
    let mut outer = program("unshare");
    outer.args(container).arg(beachctl_program()).args(["--timeout", "1m", "--endpoints"]);
    outer.arg(silent.local_addr().unwrap().to_string()).arg("backup").arg(folder.path().join("b"));
    let mut outer = outer.spawn().unwrap();
    let _connection = silent.accept().unwrap();
    assert_eq!(fs::read_dir(&folder).unwrap().count(), 1);

    let child = fs::read_to_string(format!("/proc/{0}/task/{0}/children", outer.id())).unwrap();
    let child = nix::unistd::Pid::from_raw(child.trim().parse().unwrap());
    nix::sys::signal::kill(child, nix::sys::signal::SIGTERM).unwrap();
    assert_eq!(outer.wait().unwrap().code(), Some(143));
    assert_eq!(fs::read_dir(&folder).unwrap().count(), 0);
}
