//! Members that are removed, move, or die.

use super::{Host, body_of, follow, list, post, rest_of, start_all, three};
use serde_json::json;
use std::io::{BufRead, BufReader};
use testkit::cluster::{Cluster, Place};
use testkit::{reserve_address, wait_for, wait_until};

/// Guarantee: N13
#[test]
#[ignore = "long"]
fn removed_member_answers_and_exits() {
    let mut hosts = three();
    for role in ["follower", "leader"] {
        let has_role = |host: &Host| host.status()["role"] == role;
        let at = wait_for("an election", || hosts.iter().position(has_role).ok_or(role));
        let host = &mut hosts[at];
        let removed = host.call("cluster/member/remove", &json!({"ID": host.status()["node"]}));
        assert!(removed["members"].is_array(), "{role}: {removed}");
        host.wait_for_exit();
    }
}

/// Guarantee: N13
#[test]
#[ignore = "long"]
fn removed_member_learns_of_it_after_a_restart() {
    let [mut a, mut b, mut c] = three();
    let id = c.status()["node"].clone();
    c.kill();
    a.ctl(&format!("member remove {id}")).ok();
    c.start(&list([&a, &b, &c]), "new");
    c.wait_for_exit();

    // It remembers this without its peers.
    a.kill();
    b.kill();
    c.start(&list([&a, &b, &c]), "new");
    c.wait_for_exit();
}

/// Guarantee: N13
#[test]
#[ignore = "long"]
fn removed_member_serves_only_its_status() {
    let mut cluster = Cluster::start(3);
    cluster.put(b"k", b"v");
    let id = cluster.follower();
    let at = cluster.node(id).listen;
    let request = json!({"create_request": {"key": "aw=="}});
    let watch = post(at, "watch", &request);
    assert!(BufReader::new(&watch).lines().any(|line| line.unwrap().contains("created")));

    cluster.ctl(&["member", "remove", &id.to_string()]).ok();
    assert!(rest_of(watch).contains("error"));
    assert!(!rest_of(post(at, "watch", &request)).contains("created"));
    let stale = rest_of(post(at, "kv/range", &json!({"key": "aw==", "serializable": true})));
    assert_eq!(body_of(&stale)["code"], 14, "{stale}");
    let status = cluster.node(id).status().unwrap();
    assert_eq!(status["state"], "removed");

    cluster.terminate(id);
    follow(status["not_ready_reason"].as_str().unwrap(), "beachd rejoin", at);
    cluster.spawn(id);
    let advice = || cluster.node(id).field("not_ready_reason");
    wait_until("the advice", || advice().contains("beachctl member add"));
    let leader = cluster.running().find(|node| node.id != id).unwrap().listen;
    follow(&advice(), "beachctl member add", leader);
    cluster.wait_ready(&[id]);
}

/// Guarantee: N13
#[test]
#[ignore = "long"]
fn removed_member_stays_for_another_region() {
    let mut hosts = ["a", "b"].map(|name| {
        let Place { listen: client, peer, http, .. } = Place::for_regions();
        Host { client, peer, http, ..Host::new(name) }
    });
    start_all(&mut hosts);
    hosts.iter().for_each(|host| host.wait_for("serving"));
    let [a, b] = &hosts;
    a.ctl("put z old").ok();
    a.ctl("region split m --yes").ok();

    a.ctl(&format!("--region 1 member remove {}", b.status()["node"])).ok();
    b.wait_for("removed");
    let uptime = || b.status()["uptime_ms"].as_u64().expect("it runs");
    let removed_at = uptime();
    wait_until("twice the delay of an exit", || uptime() > removed_at + 2_000);

    // Region 2 needs both nodes for a write.
    a.ctl("put z new").ok();
}

/// Guarantee: N3
#[test]
#[ignore = "long"]
fn all_addresses_change_under_etcds_flags() {
    let mut hosts = three();
    for host in &mut hosts {
        host.kill();
        host.peer = reserve_address();
    }
    start_all(&mut hosts);
    for host in &hosts {
        host.wait_for("serving");
        wait_until("the address", || host.ctl("member list").ok().contains(&host.peer.to_string()));
    }
}

#[test]
#[ignore = "long"]
fn new_member_takes_the_old_url_of_a_moved_one() {
    let [a, b, mut c] = three();
    let mut d = Host::new("d");
    std::mem::swap(&mut c.peer, &mut d.peer);
    let moved = c.status()["node"].to_string();
    let taken = a.ctl(&format!("member update {moved}={}", b.peer));
    assert!(taken.stderr.contains("already has the address"), "{taken:?}");
    a.ctl(&format!("member update {moved}={}", c.peer)).ok();
    c.kill();
    c.start(&list([&a, &b, &c]), "new");
    c.wait_for("serving");

    let id = a.plan(&d);
    assert_ne!(id, moved);
    d.start(&list([&a, &b, &c, &d]), "existing");
    wait_until("its name", || {
        let members = a.call("cluster/member/list", &json!({})).to_string();
        assert!(!members.contains(&format!("node{id}")), "{members}");
        members.contains(r#""name":"d""#)
    });
    a.wait_for_voters(4);
    assert_eq!(d.status()["node"].to_string(), id);
}

/// Guarantee: N8
#[test]
#[ignore = "long"]
fn dead_member_blocks_no_feature() {
    let mut cluster = Cluster::start(3);
    cluster.put(b"k", b"v");
    (1..=3).for_each(|id| cluster.kill(id));
    (1..=2).for_each(|id| cluster.spawn(id));
    cluster.wait_ready(&[1, 2]);

    cluster.ctl(&["--exactly-once", "put", "--if-absent", "new", "v"]).ok();
    let user = json!({"name": "app", "password": "sand"});
    for (path, body) in [("auth/user/add", user), ("cluster/member/remove", json!({"ID": 3}))] {
        let response = rest_of(post(cluster.node(1).listen, path, &body));
        assert!(body_of(&response)["header"].is_object(), "{response}");
    }
}

#[test]
#[ignore = "long"]
fn restart_without_initial_flags_keeps_the_url() {
    let mut a = super::lone("a");
    a.kill();
    let Host { client, http, .. } = a;
    let command = a.beachd(&format!(
        "etcd --name renamed --listen-client-urls http://{client} --listen-peer-urls http://{} \
         --listen-metrics-urls http://{http}",
        reserve_address()
    ));
    a.daemon = Some(testkit::Daemon::spawn(command, &a.data(), client, http));
    a.wait_for("serving");
    // An address would be published together with the name.
    wait_until("its name", || a.ctl("--json member list").ok().contains("renamed"));
    assert!(a.ctl("member list").ok().contains(&a.peer.to_string()));
}
