//! What is done to a cluster under load, by more than one test.

use crate::load::{Load, client};
use beachdb_base::batch::WriteBatch;
use beachdb_client::Client;
use std::fs;
use std::time::{Duration, Instant};
use testkit::cluster::{Cluster, Node};
use testkit::{PATIENCE, Ran, let_time_pass, wait_for, wait_until};

/// What one [`piece`] adds to the log.
/// Less than a large write, which a follower without room would drop instead of logging it.
const PIECE: usize = 1_000 << 10;

/// Entries that a node misses with each [`piece`], and more than one at a time.
const SMALL: usize = 32;

/// Runs beachctl, again while it fails: an election or a change that is on its way passes.
pub fn ctl_until_done(cluster: &Cluster, args: &[&str]) -> String {
    let mut last = String::new();
    wait_for(&format!("the success of beachctl {args:?}"), || {
        let Ran { code, stdout, stderr } = cluster.ctl(args);
        if code == Some(0) {
            return Ok(stdout);
        }
        if stderr != last {
            println!("beachctl {args:?}: {stderr}");
        }
        // Perhaps an earlier try did it, whose answer was lost.
        let is_done = ["is already a member", "is a member already", "is not a member"]
            .iter()
            .any(|w| stderr.contains(w));
        if stderr.contains("it leads already") || (is_done && !last.is_empty()) {
            return Ok(stdout);
        }
        last.clone_from(&stderr);
        Err(stderr)
    })
}

/// Makes a node lead, unless it does.
pub fn move_leader(cluster: &Cluster, to: u64) {
    ctl_until_done(cluster, &["transfer-leader", &to.to_string()]);
}

/// Makes the log grow, but not the data.
pub fn piece(writer: &mut Client, number: u64) {
    let value = vec![number as u8; PIECE];
    if let Err(e) = writer.put(format!("piece-{}", number % 4).as_bytes(), &value) {
        println!("a piece: {e}");
    }
}

/// Kills a node and writes until the others have given up the log that it misses.
pub fn fall_behind(cluster: &mut Cluster, victim: u64) {
    cluster.kill(victim);
    let logs = |cluster: &Cluster, end: &str| {
        let index = |node: &Node| node.status().and_then(|status| status["log"][end].as_u64());
        cluster.running().map(index).collect::<Option<Vec<_>>>()
    };
    // What it has that others have not was never committed, so this is all that it can go on from.
    let lasts = wait_for("the others' logs", || logs(cluster, "last_index").ok_or("no status"));
    let last = lasts.into_iter().max().expect("others run");
    let mut writer = client(&cluster.endpoints());
    let mut pieces = 0_u64;
    // The tail that is kept is a number of entries.
    let mut small = WriteBatch::new();
    small.put(b"small", b"entry").expect("small");
    // On a busy machine tens of megabytes to every node take a while.
    let begin = Instant::now();
    let mut given_up = false;
    while !given_up {
        assert!(begin.elapsed() < 10 * PATIENCE, "the log is not given up after {pieces} pieces");
        piece(&mut writer, pieces);
        drop(writer.write_many(std::iter::repeat_n(&small, SMALL), SMALL));
        pieces += 1;
        let firsts = logs(cluster, "first_index");
        given_up = firsts.is_some_and(|firsts| firsts.iter().all(|first| *first > last + 1));
    }
}

/// How many snapshots a node has installed since it started.
pub fn installed(cluster: &Cluster, node: u64) -> u64 {
    let status = cluster.node(node).status().expect("it runs");
    status["snapshots"]["received"]["installed"].as_u64().expect("a number")
}

/// One more node, which is a member that does not vote. `wrap` runs it, if there is one.
pub fn joined(cluster: &mut Cluster, wrap: &[String]) -> u64 {
    let new = cluster.add_place();
    cluster.nodes[new as usize - 1].wrap = wrap.to_vec();
    join(cluster, new);
    new
}

/// Starts the node of an unused place, and adds it to the cluster.
pub fn join(cluster: &mut Cluster, new: u64) {
    cluster.spawn_with(new, &["--join"]);
    wait_until("it waits to be added", || {
        cluster.node(new).field("not_ready_reason").contains("beachctl member add")
    });
    ctl_until_done(cluster, &["member", "add", &format!("{new}={}", cluster.node(new).peer)]);
}

/// Takes a node's disk away under it; with a new one it is refused until it is replaced by the
/// documented command.
pub fn wipe_and_replace(cluster: &mut Cluster, load: &Load, victim: u64) {
    let before = cluster.node(victim).field("incarnation");
    wipe(cluster, victim);
    let number = victim.to_string();
    wait_until("it says what to do", || {
        let reason = cluster.node(victim).field("not_ready_reason");
        reason.contains(&format!("beachctl member replace {number}"))
    });
    // It has a new incarnation, which is not a member and does not count.
    assert_ne!(cluster.node(victim).field("incarnation"), before);
    assert_eq!(cluster.node(victim).field("members"), "[]");
    load.goes_on();
    replace(cluster, victim, &[]);
}

/// Removes a node from the members, and lets it join again with an empty disk after a while.
pub fn remove_and_return(cluster: &mut Cluster, load: &Load, victim: u64, after: Duration) {
    ctl_until_removed(cluster, victim);
    load.goes_on();
    let_time_pass(after);
    wipe(cluster, victim);
    // Nobody remembers where it was.
    let peer = cluster.node(victim).peer.to_string();
    replace(cluster, victim, &["--peer", &peer]);
}

fn ctl_until_removed(cluster: &Cluster, victim: u64) {
    let is_member = |node: &testkit::cluster::Node| {
        let status = node.status().unwrap_or_default();
        let members = status["members"].as_array().cloned().unwrap_or_default();
        members.iter().any(|member| member["node"].as_u64() == Some(victim))
    };
    wait_until("the removal", || {
        // Perhaps an earlier try did it, whose answer was lost.
        let removed = cluster.ctl(&["member", "remove", &victim.to_string()]).code == Some(0);
        let others = cluster.running().filter(|node| node.id != victim);
        removed || others.filter(|node| node.field("role") == "leader").any(|n| !is_member(n))
    });
}

/// Starts a node with an empty disk.
fn wipe(cluster: &mut Cluster, victim: u64) {
    cluster.kill(victim);
    fs::remove_dir_all(&cluster.node(victim).data).expect("its directory");
    cluster.spawn(victim);
}

/// Makes a node with a new disk a member.
fn replace(cluster: &mut Cluster, victim: u64, more: &[&str]) {
    let number = victim.to_string();
    let command = [&["member", "replace", &number], more].concat();
    // A leader that has not missed it yet says that there is nothing to replace.
    wait_until("the replacement", || ctl_until_done(cluster, &command).starts_with("OK"));
    cluster.wait_ready(&[victim]);
}
