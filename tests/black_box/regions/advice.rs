//! The advice of `beachctl` and `beachd` about regions, followed to its end.

use super::cluster::{rules, split, three_nodes};
use super::harness::Node;
use super::one_node::node;
use beachdb_base::RegionId;
use serde_json::{Value, json};
use std::ffi::OsStr;
use std::path::Path;
use testkit::{Ability, Ran, beachctl, beachd_program, program, skip, wait_until};

fn run(path: impl AsRef<OsStr>, args: &[&str]) -> Option<Ran> {
    let output = program(path).args(args).output().ok()?;
    let text = |bytes| String::from_utf8(bytes).unwrap();
    Some(Ran {
        code: output.status.code(),
        stdout: text(output.stdout),
        stderr: text(output.stderr),
    })
}

/// Runs a command of `beachd` on a directory, and returns its output.
fn beachd(command: &str, dir: &Path, flags: &[&str]) -> String {
    let words: Vec<&str> =
        command.split(' ').chain(["--data-dir", dir.to_str().unwrap()]).collect();
    run(beachd_program(), &[&words, flags].concat()).unwrap().ok()
}

/// Restores a checkpoint into `dir`, with the ports that `node` has for `region`.
fn restore(from: &Path, (node, region): (&Node, u64), dir: &Path, flags: &[&str]) -> String {
    let peer = RegionId::FIRST.address_of(RegionId(region), &node.peer.to_string()).unwrap();
    let (id, listen) = (node.id.to_string(), node.address(region));
    let own = ["--from", from.to_str().unwrap(), "--node-id", &id];
    let ports = ["--listen", &listen, "--peer-listen", &peer];
    beachd("restore --no-start", dir, &[&own, &ports, flags].concat())
}

/// The words of the first command in `advice` that begins with `program`, up to the line's end.
fn advised<'a>(advice: &'a str, program: &str) -> Vec<&'a str> {
    let (_, rest) = advice.split_once(program).unwrap_or_else(|| panic!("{program}: {advice}"));
    rest.lines().next().unwrap().split_whitespace().filter(|word| *word != "…").collect()
}

/// Starts `node` as `advice` says. The directory and the number must be its own.
fn start_as_advised(node: &mut Node, advice: &str) {
    let words = advised(advice, "Next:\n  beachd ");
    let own = ["--data-dir", node.data.to_str().unwrap(), "--node-id", &node.id.to_string()];
    assert_eq!(words[..4], own, "{advice}");
    assert!(!advice.contains("WARNING"), "{advice}");
    node.start(&words[4..]);
}

fn doctor(node: &Node, flags: &[&str]) -> Ran {
    node.ctl(&[&["doctor", "--window", "100ms"], flags].concat())
}

fn members(node: &Node) -> Vec<Value> {
    node.regions().iter().map(|region| region["members"].clone()).collect()
}

fn wait_for_leaders(node: &Node) {
    wait_until("each region has a leader", || {
        !node.ctl(&["region", "list"]).stderr.contains("no leader")
    });
}

fn wipe(node: &mut Node, flags: &[&str]) {
    node.kill();
    std::fs::remove_dir_all(&node.data).unwrap();
    node.start(flags);
}

#[test]
#[ignore = "long"]
fn refused_split_names_the_last_key() {
    let (_directory, node) = node(&[]);
    let rows: String = (0..3_000).map(|n| format!("p{n:04}\tplain\n")).collect();
    node.ctl_with(&["load", "--tsv", "-"], rows.as_bytes()).ok();
    let long = "q".repeat(5_000);
    let puts = format!("put b 1\nput p0007 1\nput p1234\\x1b 1\nput {long} 1\n");
    node.ctl_with(&["txn", "-"], puts.as_bytes()).ok();
    let check = |key| node.ctl(&["region", "split", key, "--dry-run"]);
    check("m").fails(1, &format!("a key that begins with {}, which", &long[..180]));
    node.ctl(&["del", &long]).ok();
    check("m").fails(1, r#"the key "p1234\x1b", which would move"#);
    check("p1235").ok();
    node.ctl(&["put", "--escapes", r"p1234\x1b", "plain"]).ok();
    node.ctl(&["compact"]).ok();
    check("m").fails(1, "the key p0007, which would move");
    node.ctl(&["del", "p0007"]).ok();
    node.ctl(&["region", "split", "--yes", "m"]).ok();
}

#[test]
#[ignore = "long"]
fn etcdctl_after_a_split() {
    let (directory, node) = node(&[]);
    for flags in [&["--dry-run"][..], &[]] {
        let ran = node.ctl(&[&["region", "split", "--yes", "c"], flags].concat());
        ran.fails(0, "the keys from c on, and ranges and watches that include them");
    }
    let at = ["--dial-timeout=30s", "--command-timeout=30s", "--endpoints", &node.address(1)];
    let etcdctl = |args: &[&str]| run("etcdctl", &[&at, args].concat());
    let Some(health) = etcdctl(&["endpoint", "health"]) else {
        return skip(Ability::Package("etcd-client"), "etcdctl does not start");
    };
    health.ok();
    let file = directory.path().join("keys.db");
    for (args, why) in [
        (&["snapshot", "save", file.to_str().unwrap()][..], "use beachctl checkpoint"),
        (&["endpoint", "hashkv"], "use beachctl verify"),
        // The key exists, so it must not be reported as absent.
        (&["get", "health"], "permission denied"),
        (&["get", "h"], "belongs to region 2"),
    ] {
        node.ctl(&["put", "health", "good"]).ok();
        let ran = etcdctl(args).unwrap();
        assert!(ran.code != Some(0) && ran.stderr.contains(why), "{ran:?}");
    }
    assert!(!file.exists());
}

#[test]
#[ignore = "long"]
fn restore_of_one_region_after_the_other() {
    let (directory, old) = node(&[]);
    let path = |name: &str| directory.path().join(name);
    old.ctl(&["checkpoint", path("before").to_str().unwrap()]).ok();
    let advice = restore(&path("before"), (&old, 1), &path("whole"), &["--cluster-id", "bay.2"]);
    assert!(advice.contains("member add"), "{advice}");
    old.ctl(&["region", "split", "--yes", "m"]).ok();
    old.ctl(&["checkpoint", path("after").to_str().unwrap()]).ok();
    for (id, from, flags, missing) in [
        (2, "after", &[][..], "no replica of region 2 replies"),
        (3, "before", &["--range-end", "m"], "no region has the keys from m on"),
    ] {
        let mut node = Node::new(directory.path(), id);
        let flags = [&["--cluster-id", "bay"], flags].concat();
        let advice = restore(&path(from), (&node, 1), &node.data, &flags);
        assert!(advice.contains("region add 1 --to") && !advice.contains("member add"), "{advice}");
        start_as_advised(&mut node, &advice);
        node.ctl(&["get", "a"]).ok();
        let todo = doctor(&node, &["--json"]).stdout;
        assert!(todo.contains("--from DIR.") && todo.contains("--peer-listen"), "{todo}");
        for flags in [&[][..], &["--save", path("report").to_str().unwrap()]] {
            let ran = doctor(&node, flags);
            let last = ran.stdout.lines().last().unwrap();
            assert!(ran.code == Some(1) && last.starts_with("something is wrong now"), "{ran:?}");
            assert!(
                ran.stdout.contains(missing) && ran.stdout.contains("DATA/regions/"),
                "{ran:?}"
            );
        }
        node.kill();
        let misnamed = ["--cluster-id", "cove"];
        let advice = restore(&path("after.2"), (&node, 2), &node.data.join("regions/2"), &misnamed);
        assert!(advice.contains("--cluster-id bay.2, but"), "{advice}");
        std::fs::remove_dir_all(node.data.join("regions")).unwrap();
        let named = ["--cluster-id", "bay.2"];
        let advice = restore(&path("after.2"), (&node, 2), &node.data.join("regions/2"), &named);
        start_as_advised(&mut node, &advice);
        wait_until("doctor is content", || doctor(&node, &[]).code == Some(0));
        assert_eq!(node.ctl(&["get", "z"]).ok(), "zz\n");
    }
}

#[test]
#[ignore = "long"]
fn regions_restored_on_separate_nodes() {
    let (directory, old) = node(&[]);
    let path = |name: &str| directory.path().join(name);
    old.ctl(&["region", "split", "--yes", "m"]).ok();
    old.ctl(&["checkpoint", path("monday").to_str().unwrap()]).ok();
    let [first, second] =
        [(2, "monday", "bay"), (3, "monday.2", "bay.2")].map(|(id, from, name)| {
            let mut node = Node::new(directory.path(), id);
            let advice = restore(&path(from), (&node, 1), &node.data, &["--cluster-id", name]);
            assert!(advice.contains(&format!("region add {} --to", id - 1)), "{advice}");
            start_as_advised(&mut node, &advice);
            node.ctl(&["get", if id == 2 { "a" } else { "z" }]).ok();
            node
        });
    assert!(doctor(&first, &["--json"]).stdout.contains("region repair with one of its addresses"));
    let repair = |other: &str| {
        let endpoints = format!("{},{other}", first.listen);
        beachctl(&["--endpoints", &endpoints, "--timeout", "20s", "region", "repair"], b"")
    };
    assert_ne!(repair(&old.address(2)).code, Some(0), "that is a region of another cluster");
    repair(&second.address(1)).ok();
    assert_eq!(first.ctl(&["get", "z"]).ok(), "zz\n");
    assert_eq!(second.ctl(&["get", "a"]).ok(), "aa\n");
}

#[test]
#[ignore = "long"]
fn lost_disk_after_the_first_region_moved() {
    let (directory, mut nodes, _) = three_nodes();
    split(&nodes[0], &["h"]);
    split(&nodes[0], &["t"]);
    nodes[0].ctl(&["put", "x", "1"]).ok();
    // A leader that has not reached every member since its start refuses the first session.
    nodes[0].ctl(&["--exactly-once", "put", "k", "0"]).ok();
    let mut fourth = Node::new(directory.path(), 4);
    fourth.start(&["--join"]);
    let peer = fourth.peer.to_string();
    nodes[0].ctl(&["region", "move", "1", "--from", "3", "--to", "4", "--peer", &peer]).ok();
    let before = members(&nodes[0]);
    assert_eq!(before, [json!([1, 2, 4]), json!([1, 2, 3]), json!([1, 2, 3])]);
    let token = directory.path().join("root.token");
    std::fs::write(&token, nodes[0].ctl(&["user", "add", "root", "--admin"]).ok()).unwrap();
    let login = ["--user", "root", "--token-file", token.to_str().unwrap()];
    let root = |node: &Node, args: &[&str]| node.ctl(&[&login, args].concat());
    root(&nodes[0], &["auth", "enable"]).ok();

    nodes[2].kill();
    let mut advice = String::new();
    wait_until("each region has a leader", || {
        advice = root(&nodes[0], &["region", "repair"]).stderr;
        advice.matches("start it on an empty one with --join").count() == 2
    });
    let command = advised(&advice, "run beachctl ");
    wait_until("the leaders miss the node", || {
        root(&nodes[0], &command).stderr.contains("so nothing was changed")
    });
    wipe(&mut nodes[2], &["--join"]);
    root(&nodes[0], &command).ok();
    root(&nodes[0], &["auth", "disable"]).ok();
    assert_eq!(members(&nodes[0]), before);
    assert!(!rules(&nodes[0]).iter().any(|rule| rule.starts_with("re") || rule == "down"));

    // The node starts as before, and its votes count.
    nodes[2].kill();
    nodes[2].start(&["--join"]);
    nodes[1].kill();
    nodes[0].ctl(&["--exactly-once", "put", "k", "1"]).ok();
    assert_eq!(nodes[0].ctl(&["get", "x"]).ok(), "1\n");
}

#[test]
#[ignore = "long"]
fn lost_disk_of_a_node_that_joined_region_2() {
    let (directory, nodes, _) = three_nodes();
    split(&nodes[0], &["m"]);
    let flags = ["--join", "--cluster-id", "beachdb.2"];
    let mut fourth = Node::new(directory.path(), 4);
    fourth.start(&flags);
    let peer = fourth.peer.to_string();
    nodes[0].ctl(&["region", "move", "2", "--from", "3", "--to", "4", "--peer", &peer]).ok();
    nodes[0].ctl(&["region", "add", "1", "--to", "4"]).ok();
    let before = members(&nodes[0]);
    wipe(&mut fourth, &flags);
    wait_for_leaders(&nodes[0]);
    nodes[0].ctl(&["member", "replace", "4"]).ok();
    assert_eq!(members(&nodes[0]), before);
}

#[test]
#[ignore = "long"]
fn rejoin_and_recover_of_a_further_region() {
    let (_directory, mut nodes, _) = three_nodes();
    split(&nodes[0], &["m"]);
    nodes[0].ctl(&["put", "x", "1"]).ok();
    let rejoin = |node: &mut Node| {
        let advice = beachd("rejoin --yes", &node.data.join("regions/2"), &[]);
        assert_eq!(
            advised(&advice, "Next:\n  beachd "),
            ["--data-dir", node.data.to_str().unwrap()]
        );
        node.start(&[]);
        advice
    };
    nodes[2].kill();
    let advice = rejoin(&mut nodes[2]);
    wait_for_leaders(&nodes[0]);
    assert!(nodes[0].ctl(&advised(&advice, "\n  beachctl ")).ok().contains("is replaced"));

    nodes.iter_mut().for_each(Node::kill);
    let advice = beachd("recover --force-new-cluster --yes", &nodes[0].data.join("regions/2"), &[]);
    start_as_advised(&mut nodes[0], &advice);
    nodes[1..].iter_mut().for_each(|node| drop(rejoin(node)));
    assert!(advice.contains("beachctl region add 2 --to N"), "{advice}");
    nodes[0].ctl(&["put", "a", "1"]).ok();
    for node in ["2", "3"] {
        nodes[0].ctl(&["region", "add", "2", "--to", node]).ok();
    }
    assert_eq!(members(&nodes[0]), [json!([1, 2, 3]), json!([1, 2, 3])]);
    assert_eq!(nodes[2].ctl(&["get", "x"]).ok(), "1\n");
}
