//! Clusters with several regions, under load.

use super::harness::{Counters, Node, router};
use serde_json::{Value, json};
use tempfile::TempDir;
use testkit::{beachctl, wait_until};

const KEYS: [&str; 3] = ["b", "k", "x"];

pub fn three_nodes() -> (TempDir, Vec<Node>, Vec<String>) {
    let directory = tempfile::tempdir().unwrap();
    let mut nodes: Vec<Node> = (1..=3).map(|id| Node::new(directory.path(), id)).collect();
    let list: Vec<String> = nodes.iter().map(|node| format!("{}={}", node.id, node.peer)).collect();
    nodes.iter_mut().for_each(|node| {
        node.start(&["--initial-cluster", &list.join(","), "--election-timeout", "2s"])
    });
    nodes[0].ctl(&["put", "first", "1"]).ok();
    let endpoints = nodes.iter().map(|node| node.address(1)).collect();
    (directory, nodes, endpoints)
}

pub fn split(node: &Node, args: &[&str]) {
    // A member may not have caught up yet, on a busy machine.
    wait_until("the split is accepted", || {
        node.ctl(&[&["region", "split", "--dry-run"], args].concat()).code == Some(0)
    });
    node.ctl(&[&["region", "split", "--yes"], args].concat()).ok();
}

pub fn rules(node: &Node) -> Vec<String> {
    let report: Value =
        serde_json::from_str(&node.ctl(&["--json", "doctor", "--window", "100ms"]).stdout).unwrap();
    report["findings"]
        .as_array()
        .unwrap()
        .iter()
        .map(|finding| finding["rule"].as_str().unwrap().to_owned())
        .collect()
}

fn status(address: &str) -> Value {
    serde_json::from_str(&beachdb_client::Client::connect(address).unwrap().status().unwrap())
        .unwrap()
}

#[test]
#[ignore = "long"]
fn splits_under_load_survive_a_lost_node_and_a_wiped_disk() {
    let (_directory, mut nodes, endpoints) = three_nodes();
    let load = Counters::start(&endpoints, &KEYS);
    split(&nodes[0], &["h"]);
    split(&nodes[0], &["t"]);
    wait_until("each node leads one region", || {
        nodes[0].ctl(&["region", "balance", "--yes"]);
        let leaders: Vec<u64> =
            nodes[0].regions().iter().map(|region| region["leader"].as_u64().unwrap()).collect();
        (1..=3).all(|node| leaders.contains(&node))
    });
    assert_eq!(
        nodes[0].ctl(&["top", "--once", "--interval", "200ms"]).ok().matches("leader").count(),
        3
    );

    // The loss of a node starts an election only in the region that it led.
    let status = |region| status(&nodes[0].address(region));
    let others: Vec<_> = (1..=3)
        .map(|region| (region, status(region)))
        .filter(|(_, status)| status["leader"] != 3)
        .collect();
    nodes[2].kill();
    for key in KEYS {
        router(&endpoints).put(format!("{key}2").as_bytes(), b"").unwrap();
    }
    for (region, before) in others {
        assert!(before["term"].is_u64() && before["leader"].is_u64(), "{before}");
        assert_eq!(self::status(&nodes[0].address(region))["term"], before["term"]);
    }
    nodes[0].ctl(&["region", "split", "--yes", "c"]).fails(3, "node 3 does not answer");

    std::fs::remove_dir_all(&nodes[2].data).unwrap();
    nodes[2].start(&["--join"]);
    wait_until("the leader misses node 3", || {
        nodes[0].ctl(&["member", "list"]).stdout.contains("unreachable")
    });
    nodes[0].ctl(&["member", "replace", "3"]).ok();
    assert!(nodes[0].regions().iter().all(|region| region["members"] == json!([1, 2, 3])));
    nodes[0].kill();
    load.finish();
    assert_eq!(
        nodes[2].ctl(&["keys"]).ok().lines().collect::<Vec<_>>(),
        ["b", "b2", "first", "k", "k2", "x", "x2"]
    );
}

#[test]
#[ignore = "long"]
fn users_are_changed_in_every_region_and_a_missing_replica_is_repaired() {
    let (directory, mut nodes, _) = three_nodes();
    split(&nodes[0], &["m", "--leader", "2"]);
    assert_eq!(nodes[0].regions()[1]["leader"], 2);
    // Region 1 is flushed, or its replay would create the child again.
    nodes[2].ctl(&["compact"]).ok();
    nodes[2].kill();
    std::fs::remove_dir_all(nodes[2].data.join("regions/2")).unwrap();
    nodes[2].start(&[]);
    wait_until("doctor misses the replica", || {
        rules(&nodes[0]).contains(&"replica_missing".to_owned())
    });
    nodes[0]
        .ctl(&["region", "list"])
        .fails(1, "the replica of region 2 on node 3 is down or missing");
    wait_until("it is rebuilt", || nodes[0].ctl(&["region", "repair"]).code == Some(0));
    nodes[0].regions();

    let login = |name: &str, flags: &[&str]| {
        let file = directory.path().join(name).to_str().unwrap().to_owned();
        std::fs::write(&file, nodes[0].ctl(&[&["user", "add", name], flags].concat()).ok())
            .unwrap();
        let (node, name) = (&nodes[0], name.to_owned());
        move |args: &[&str]| node.ctl(&[&["--user", &name, "--token-file", &file], args].concat())
    };
    let (root, app) = (login("root", &["--admin"]), login("app", &["--write", "x", "--read", "x"]));
    root(&["auth", "enable"]).ok();
    app(&["--exactly-once", "put", "x", "1"]).ok();
    app(&["put", "y", "1"]).fails(1, "PERMISSION_DENIED");
    wait_until("region 2 requires a login", || {
        beachctl(&["--endpoints", &nodes[1].address(2), "get", "x"], b"")
            .stderr
            .contains("UNAUTHENTICATED")
    });
    root(&["user", "delete", "app"]).ok();
    assert!(!root(&["--region", "2", "user", "list"]).ok().contains("app"));
}

#[test]
#[ignore = "long"]
fn six_nodes_move_every_replica_under_load() {
    let (directory, mut nodes, endpoints) = three_nodes();
    split(&nodes[0], &["h"]);
    split(&nodes[0], &["t"]);
    let load = Counters::start(&endpoints, &KEYS);
    for (from, first_region) in [(1, 2), (2, 3), (3, 1)] {
        // The configured ports of a new node are those of its first region.
        let mut new = Node::new(directory.path(), from + 3);
        new.start(&[
            "--join",
            "--cluster-id",
            &beachdb_base::RegionId(first_region).name("beachdb"),
        ]);
        let peer = new.peer.to_string();
        nodes.push(new);
        for region in [first_region, first_region % 3 + 1, (first_region + 1) % 3 + 1] {
            let known: Vec<String> =
                nodes.iter().rev().map(|node| node.listen.to_string()).collect();
            let (known, words) =
                (known.join(","), [region, from, from + 3].map(|number| number.to_string()));
            let mut args = vec![
                "--endpoints",
                &known,
                "--timeout",
                "20s",
                "region",
                "move",
                &words[0],
                "--from",
                &words[1],
                "--to",
                &words[2],
            ];
            args.extend(["--peer", &peer].into_iter().filter(|_| region == first_region));
            beachctl(&args, b"").ok();
        }
    }
    load.finish();
    assert!(nodes[3].regions().iter().all(|region| region["members"] == json!([4, 5, 6])));
    assert_eq!(rules(&nodes[3]).iter().filter(|rule| rule.starts_with("re")).count(), 0);
    for old in &mut nodes[..3] {
        for dir in ["", "regions/2", "regions/3"].map(|dir| old.data.join(dir)) {
            assert!(std::fs::read_to_string(dir.join("IDENTITY")).unwrap().contains("removed yes"));
            wait_until("the files are deleted", || {
                std::fs::read_dir(dir.join("raft")).unwrap().count() == 0
            });
        }
        assert_eq!(old.stop("TERM"), Some(0));
    }
    nodes[4].kill();
    nodes[4].start(&["--cluster-id", "beachdb.3"]);
    nodes[4].wait_for_replicas(beachdb_base::RegionId(3));
    nodes[5].kill();
    assert_eq!(nodes[4].ctl(&["keys"]).ok().lines().collect::<Vec<_>>(), ["b", "first", "k", "x"]);
}

#[test]
#[ignore = "long"]
fn node_starts_after_its_first_region_has_moved_away_and_takes_it_back() {
    let directory = tempfile::tempdir().unwrap();
    let (mut one, mut two) = (Node::new(directory.path(), 1), Node::new(directory.path(), 2));
    one.start(&[]);
    one.ctl(&["put", "a", "1"]).ok();
    split(&one, &["m"]);
    two.start(&["--join"]);
    let second = one.address(2);
    let ctl = |args: &[&str]| {
        beachctl(&[&["--endpoints", &second, "--timeout", "20s"], args].concat(), b"")
    };
    ctl(&["region", "move", "1", "--from", "1", "--to", "2"])
        .fails(1, "--join --cluster-id beachdb");
    ctl(&["region", "move", "1", "--from", "1", "--to", "2", "--peer", &two.peer.to_string()]).ok();
    assert_eq!(one.stop("TERM"), Some(0));
    one.start(&[]);
    assert_eq!(ctl(&["get", "a"]).ok(), "1\n");
    ctl(&["region", "add", "1", "--to", "1"]).ok();
    let back = ["region", "move", "1", "--from", "2", "--to", "1", "--finish"];
    ctl(&back[..7]).fails(1, "would have one voter less");
    ctl(&back).ok();
    two.kill();
    assert!(one.data.join("regions/1/IDENTITY").exists());
    assert_eq!(one.ctl(&["get", "a"]).ok(), "1\n");
}
