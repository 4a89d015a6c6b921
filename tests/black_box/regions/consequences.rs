//! What a split means for users, checkpoints, files, and locks.

use super::cluster::split;
use super::harness::{Node, router};
use super::one_node::node;
use beachdb_base::RegionId;
use serde_json::Value;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;
use testkit::{beachctl, beachd_program, program, wait_until};

fn files_below(path: &Path) -> Vec<PathBuf> {
    match fs::read_dir(path) {
        Ok(entries) => entries.flatten().flat_map(|entry| files_below(&entry.path())).collect(),
        Err(_) => vec![path.to_owned()],
    }
}

fn tables(dir: &Path) -> Vec<PathBuf> {
    let is_table = |path: &PathBuf| path.extension().is_some_and(|ending| ending == "sst");
    files_below(dir).into_iter().filter(is_table).collect()
}

#[test]
fn split_needs_a_confirmation_and_commands_name_their_region() {
    let (_directory, node) = node(&[]);
    node.ctl(&["put", "z", "new"]).ok();
    let refused = node.ctl(&["region", "split", "m"]);
    for part in ["cannot be undone", "snapshot save", "history of the keys", "--yes"] {
        refused.fails(2, part);
    }
    assert_eq!((node.regions().len(), &*node.ctl(&["status"]).stderr), (1, ""));

    split(&node, &["m"]);
    node.ctl(&["history", "z"]).fails(0, "a split ends the history");
    for command in ["status", "stats", "slowlog", "member list", "lease list", "user list"] {
        let words = Vec::from_iter(command.split(' '));
        node.ctl(&words).fails(0, "only region 1");
        assert!(
            !node.ctl(&[&words[..], &["--region", "2"]].concat()).stderr.contains("only region")
        );
    }
}

#[test]
fn regions_that_disagree_about_logins_are_reported_and_repaired() {
    let (directory, node) = node(&[]);
    let token = directory.path().join("root.token");
    fs::write(&token, node.ctl(&["user", "add", "root", "--admin"]).ok()).unwrap();
    node.ctl(&["user", "add", "ann", "--read", "z"]).ok();
    node.ctl(&["user", "add", "bob"]).ok();
    split(&node, &["m"]);
    let login = ["--user", "root", "--token-file", token.to_str().unwrap()];
    let as_root = |args: &[&str]| node.ctl(&[&login, args].concat());

    for (command, complaint) in [
        (["user", "delete", "ann"].as_slice(), "users: ann"),
        (&["user", "token", "bob"], "users: bob"),
        (&["auth", "enable"], "off in region 2"),
    ] {
        as_root(&[command, &["--region", "1"]].concat()).ok();
        as_root(&["auth", "status"]).fails(1, complaint);
        let report = as_root(&["--json", "doctor", "--window", "100ms"]).stdout;
        assert!(report.contains("region_logins_differ"), "{report}");
        as_root(command);
        as_root(&["auth", "status"]).ok();
    }
    node.ctl(&["auth", "status"]).fails(3, "log in");
    beachctl(&["--endpoints", &node.address(2), "get", "z"], b"").fails(1, "UNAUTHENTICATED");
}

#[test]
fn deletes_of_users_and_checkpoints_during_a_split_cover_the_child() {
    let (directory, node) = node(&[]);
    let names = Vec::from_iter((0..30).map(|n| format!("user-{n}")));
    names.iter().for_each(|name| drop(node.ctl(&["user", "add", name]).ok()));
    let checkpoint = |name: &str| {
        let path = directory.path().join(name);
        let ran = node.ctl(&["--json", "checkpoint", path.to_str().unwrap()]);
        let lines = ran.stdout.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
        (ran.code == Some(0)).then(|| Vec::from_iter(lines.map(|line| line["last_seq"].clone())))
    };
    let unsplit = checkpoint("before").unwrap();

    std::thread::scope(|scope| {
        let splitting = scope.spawn(|| {
            wait_until("the split", || {
                node.ctl(&["region", "split", "m", "--yes"]).code == Some(0)
            });
        });
        scope
            .spawn(|| names.iter().for_each(|name| drop(node.ctl(&["user", "delete", name]).ok())));
        for n in (0..200).take_while(|_| !splitting.is_finished()) {
            // The split takes a sequence number, which a checkpoint of the shrunk parent has.
            let parts = checkpoint(&format!("during-{n}"));
            assert!(
                parts.is_none_or(|parts| parts == unsplit || parts.len() == 2),
                "checkpoint {n}"
            );
        }
    });
    assert!(!node.ctl(&["user", "list", "--region", "2"]).ok().contains("user-"));
}

#[test]
fn regions_free_the_keys_of_their_neighbors() {
    let (_directory, mut node) = node(&["--compression", "none"]);
    node.ctl(&["put", "a", "of-the-parent"]).ok();
    node.ctl(&["put", "a", "new"]).ok();
    node.ctl(&["put", "z", "of-the-child"]).ok();
    split(&node, &["m"]);
    let has = |dir: &Path, text: &str| {
        let contents = tables(dir).into_iter().flat_map(fs::read);
        contents.into_iter().any(|bytes| String::from_utf8_lossy(&bytes).contains(text))
    };
    let (parent, child) = (node.data.join("engine"), node.data.join("regions/2"));
    wait_until("the compactions", || {
        !has(&parent, "of-the-child") && !has(&child, "of-the-parent")
    });
    assert!(node.ctl(&["history", "a"]).ok().contains("of-the-parent"));
    assert_eq!(node.ctl(&["get", "z"]).ok(), "of-the-child\n");

    // A check of the data directory includes the child's own tables.
    assert_eq!(node.stop("TERM"), Some(0));
    let verify =
        || program(beachd_program()).args(["verify", "--data-dir"]).arg(&node.data).output();
    assert!(verify().unwrap().status.success());
    let table = &tables(&child)[0];
    let mut bytes = fs::read(table).unwrap();
    bytes[20] ^= 1;
    fs::write(table, bytes).unwrap();
    let found = verify().unwrap();
    assert!(
        !found.status.success() && String::from_utf8_lossy(&found.stderr).contains("regions/2")
    );
}

#[test]
fn lock_follows_its_region() {
    let (directory, one) = node(&[]);
    split(&one, &["m"]);
    let mut regions = router(&[one.address(1)]);
    let client = regions.client(RegionId(2)).unwrap();
    let lock = client.lock(b"z-lock", Duration::from_secs(600)).unwrap();
    let mut sibling = client.sibling();

    let mut two = Node::new(directory.path(), 2);
    two.start(&["--join", "--cluster-id", "beachdb.2"]);
    one.ctl(&["region", "move", "2", "--from", "1", "--to", "2", "--peer", &two.peer.to_string()])
        .ok();
    wait_until("the old port is closed", || std::net::TcpStream::connect(one.address(2)).is_err());
    assert_eq!(lock.verify(&mut sibling), Ok(true));
    lock.unlock().unwrap();
}
