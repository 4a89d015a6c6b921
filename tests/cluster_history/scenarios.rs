//! Scenarios for planted bugs that the rounds of [`planted`](crate::planted) do not meet: each goes
//! straight to where its bug does harm.
//!
//! A scenario panics when its clients see something wrong, and passes without the bug. It is given
//! what runs `beachd`. It has its own thread, because a file system that it mounts is visible to
//! that thread only, and is removed with it.

mod engine;
mod raft;

use crate::disks::slow_syncs;
use crate::faults::{fall_behind, joined, move_leader, piece};
use crate::load::client;
use crate::rot::{of_kind, rot};
use beach_crash::power::{FileSystem, Volume};
use beachdb_base::access::Secret;
use beachdb_base::batch::WriteBatch;
use beachdb_base::conditions::Expect;
use beachdb_base::limits::MAX_SESSIONS;
use beachdb_base::planted::Bug;
use beachdb_client::AdminRequest;
use beachdb_proto::{AuthRequest, ErrorCode, Request, Response, ScanRange, ScanRequest};
use serde_json::Value;
use std::fs;
use std::path::PathBuf;
use std::time::Duration;
use testkit::cluster::{Cluster, Node, Place};
use testkit::strace::Strace;
use testkit::{
    PATIENCE, batch_of, beachctl, beachd_program, copy_dir, happens_within, program, wait_until,
};

/// A test that gets the words which start each node with a planted bug.
pub type Scenario = fn(&[String]);

/// What is written, acknowledged, and looked for.
const KEY: &[u8] = b"k";
const VALUE: &[u8] = b"v";
/// Nodes that may form a cluster have done so within this time, and elected a leader.
const WATCHED: Duration = Duration::from_secs(5);
/// A sync of a disk that hangs: longer than any client waits.
const HANGS: Duration = Duration::from_secs(2 * PATIENCE.as_secs());
const SMALL_MEMTABLE: [&str; 2] = ["--memtable-size", "1MiB"];

/// The scenario that shows a bug, if it has one.
pub fn of(bug: Bug) -> Option<Scenario> {
    let scenario: Scenario = match bug {
        Bug::LogNotSynced => a_write_outlives_the_power,
        Bug::RecoveryTrustsCache => a_restart_outlives_the_power,
        Bug::InstallNotSynced => a_snapshot_outlives_the_power,
        Bug::ApplyBeforeDurable => a_follower_whose_log_hangs_is_killed,
        Bug::DamageIsCut => a_log_rots,
        Bug::CheckpointMissesFlush => a_checkpoint_is_restored,
        Bug::FormsBesideOthers => a_majority_loses_its_disks,
        Bug::BeginByRecovered => blank_nodes_meet_a_recovered_one,
        Bug::ClusterNotPersisted => a_member_starts_again,
        Bug::StateNotCarried => a_member_starts_without_its_first_segment,
        Bug::HearsOtherClusters => a_node_is_added,
        Bug::EvictsTheWrongSession => there_is_one_session_too_many,
        Bug::EvictedApplied => a_write_has_an_unknown_session,
        Bug::RefusesARegisteredSession => a_session_writes_on,
        Bug::DuplicateApplied => an_applied_write_is_sent_again,
        Bug::FailureForgotten => a_write_that_failed_is_sent_again,
        Bug::CompactionIgnoresPins => a_scan_goes_on_after_a_compaction,
        Bug::NoPreVote => a_follower_is_left_alone,
        Bug::LeadsWithHungDisk => the_disk_of_the_leader_hangs,
        _ => return engine::of(bug).or_else(|| raft::of(bug)),
    };
    Some(scenario)
}

/// A cluster whose nodes `wrap` runs, not started.
fn prepared(nodes: u64, wrap: &[String]) -> Cluster {
    Cluster::at((0..nodes).map(|_| Place::wrapped(wrap.to_vec())))
}

/// The same, started.
fn formed(nodes: u64, wrap: &[String]) -> Cluster {
    let mut cluster = prepared(nodes, wrap);
    cluster.form();
    cluster
}

/// A node that serves has what was acknowledged.
fn has_it(cluster: &Cluster, node: u64) {
    let found = cluster.get(node, KEY);
    assert_eq!(found.as_deref(), Some(VALUE), "an acknowledged write, read at node {node}");
}

/// Until the result is dropped, each of these calls of a node for these files takes so much longer.
fn delay(node: &Node, calls: &str, by: Duration, files: &[PathBuf]) -> Strace {
    let pid = node.daemon.as_ref().expect("it runs").pid();
    let what = format!("delay_enter={}", by.as_micros());
    Strace::inject(pid, calls, &what, files).expect("strace")
}

/// Kills a node before its delayed call runs. The process exits only after strace releases it.
fn kill_delayed(cluster: &mut Cluster, node: u64, delay: Strace) {
    cluster.daemon(node).signal("KILL");
    delay.kill();
    cluster.kill(node);
}

/// Has this node flush what it has applied.
fn flush(node: &Node) {
    let at = node.listen.to_string();
    beachctl(&["--endpoints", &at, "--timeout", "10s", "compact"], b"").ok();
}

/// The last node has a disk of its own, which loses its power after `before`. The node comes back,
/// and has what was acknowledged.
fn outlives_the_power(nodes: u64, wrap: &[String], before: impl FnOnce(&mut Cluster)) {
    let dir = tempfile::tempdir().expect("a directory");
    let disk = Volume::create(dir.path(), "disk", FileSystem::Ext4).expect("a loop device");
    let mut cluster = prepared(nodes, wrap);
    cluster.args.extend(SMALL_MEMTABLE.map(str::to_owned));
    cluster.be_patient();
    cluster.nodes[nodes as usize - 1].data = disk.at().join("data");
    cluster.form();
    cluster.put(KEY, VALUE);
    before(&mut cluster);
    disk.cut().expect("it has no power");
    cluster.kill(nodes);
    disk.restart().expect("it has power again");
    cluster.spawn(nodes);
    cluster.wait_ready(&[nodes]);
    has_it(&cluster, nodes);
}

fn a_write_outlives_the_power(wrap: &[String]) {
    outlives_the_power(1, wrap, |_| {});
}

/// The last writes of a killed process are in the page cache. The next process relies on them, and
/// has nothing to write itself.
fn a_restart_outlives_the_power(wrap: &[String]) {
    outlives_the_power(3, wrap, |cluster| {
        move_leader(cluster, 1);
        cluster.kill(3);
        cluster.spawn(3);
        cluster.wait_ready(&[3]);
    });
}

fn a_snapshot_outlives_the_power(wrap: &[String]) {
    outlives_the_power(3, wrap, |cluster| {
        move_leader(cluster, 1);
        fall_behind(cluster, 3);
        cluster.spawn(3);
        // Not later, because a compaction would rewrite all of it, and sync that.
        wait_until("a snapshot is installed", || {
            let status = cluster.node(3).status().unwrap_or_default();
            status["snapshots"]["received"]["installed"].as_u64() > Some(0)
        });
    });
}

/// Its tables must not get ahead of its log: it would not start any more.
fn a_follower_whose_log_hangs_is_killed(wrap: &[String]) {
    let mut cluster = prepared(3, wrap);
    cluster.be_patient();
    cluster.form();
    let (leader, victim) = (cluster.leader(), cluster.follower());
    let node = cluster.node(victim);
    let hung = delay(node, "fsync,fdatasync", HANGS, &of_kind(&node.data, "rlog"));
    let commit = |node: u64| cluster.node(node).field("commit").parse::<u64>().ok();
    // The first one is being synced, so the second one is not even written.
    cluster.put(b"first", b"");
    cluster.put(KEY, VALUE);
    let second = commit(leader);
    // With it comes the news that the second one is committed.
    cluster.put(b"third", b"");
    wait_until("it knows that", || commit(victim) >= second);
    flush(node);
    kill_delayed(&mut cluster, victim, hung);
    cluster.spawn(victim);
    cluster.wait_ready(&[victim]);
    has_it(&cluster, victim);
}

/// The cluster has one node, so that no other node has what it loses.
fn a_log_rots(wrap: &[String]) {
    let mut cluster = formed(1, wrap);
    for _ in 0..20 {
        cluster.put(b"before", &[7; 1_000]);
    }
    cluster.put(KEY, VALUE);
    cluster.kill(1);
    rot(&of_kind(&cluster.node(1).data, "rlog").pop().expect("a log")).expect("it rots");
    cluster.spawn(1);
    let mut refused = false;
    wait_until("it serves, or refuses to start", || {
        let node = &mut cluster.nodes[0];
        refused = !node.daemon.as_mut().expect("it was started").is_running();
        refused || node.field("ready") == "true"
    });
    if !refused {
        has_it(&cluster, 1);
    }
}

/// By a `beachd` without bugs.
fn a_checkpoint_is_restored(wrap: &[String]) {
    let old = formed(1, wrap);
    old.put(KEY, VALUE);
    let checkpoint = AdminRequest::Checkpoint { dir: "copy" };
    client(&old.endpoints()).admin(&checkpoint).expect("a checkpoint");
    let copy = old.node(1).data.join("copy");
    let mut new = prepared(1, &[]);
    let from = copy.to_str().expect("UTF-8");
    new.spawn_with(1, &["restore", "--from", from, "--cluster-id", "lake"]);
    new.wait_ready(&[1]);
    has_it(&new, 1);
}

/// Nodes 1 and 2 are blank, and node 3 is not. They are two of three, but what they would begin has
/// nothing of what was acknowledged.
fn nobody_begins_anew(cluster: &Cluster) {
    happens_within(WATCHED, &mut || {
        for node in [1, 2] {
            if cluster.node(node).field("ready") == "true" {
                has_it(cluster, node);
            }
        }
        false
    });
}

fn a_majority_loses_its_disks(wrap: &[String]) {
    let mut cluster = formed(3, wrap);
    cluster.put(KEY, VALUE);
    for node in [1, 2] {
        cluster.kill(node);
        fs::remove_dir_all(&cluster.node(node).data).expect("its directory");
    }
    cluster.spawn(1);
    cluster.spawn(2);
    nobody_begins_anew(&cluster);
}

/// Two come back as they were before the cluster began, and the third one is a cluster of its own
/// by then.
fn blank_nodes_meet_a_recovered_one(wrap: &[String]) {
    let mut cluster = prepared(3, wrap);
    for node in [1, 2] {
        cluster.spawn(node);
    }
    for node in [1, 2] {
        wait_until("it waits for the third one", || cluster.node(node).status().is_some());
        cluster.kill(node);
        let data = &cluster.node(node).data;
        copy_dir(data, &data.with_extension("blank"));
    }
    cluster.form();
    cluster.put(KEY, VALUE);
    cluster.settle();
    for node in 1..=3 {
        cluster.kill(node);
    }
    let mut recover = program(beachd_program());
    recover.args(["recover", "--force-new-cluster", "--yes", "--data-dir"]);
    let recovered = recover.arg(&cluster.node(3).data).output().expect("beachd runs");
    assert!(recovered.status.success(), "{}", String::from_utf8_lossy(&recovered.stderr));
    cluster.spawn_with(3, &[]);
    cluster.wait_ready(&[3]);
    for node in [1, 2] {
        let data = &cluster.node(node).data;
        fs::remove_dir_all(data).expect("its directory");
        fs::rename(data.with_extension("blank"), data).expect("the copy");
        cluster.spawn(node);
    }
    nobody_begins_anew(&cluster);

    // If they had restarted the old cluster, they would learn of their removal, and not serve
    // either. Only the term reveals this.
    wait_until("it starts", || cluster.node(1).status().is_some());
    assert_eq!(cluster.node(1).field("term"), "0", "the term of a blank node");
}

/// The other nodes ignore one that has forgotten its cluster.
fn a_member_starts_again(wrap: &[String]) {
    let mut cluster = formed(3, wrap);
    let node = cluster.follower();
    keeps_its_cluster(&mut cluster, node);
}

/// A node stores its cluster only once, so each later segment must repeat it.
fn a_member_starts_without_its_first_segment(wrap: &[String]) {
    let mut cluster = prepared(3, wrap);
    cluster.args.extend(SMALL_MEMTABLE.map(str::to_owned));
    cluster.form();
    let early_segments = of_kind(&cluster.node(1).data, "rlog");
    fall_behind(&mut cluster, 3);

    // A few entries can leave node 3 behind, but only a full segment is removed.
    let mut writer = client(&cluster.endpoints());
    let are_gone = (0..1_000).any(|number| {
        piece(&mut writer, number);
        early_segments.iter().all(|it| !it.exists())
    });
    assert!(are_gone, "the first segments stay");
    keeps_its_cluster(&mut cluster, 1);
}

fn keeps_its_cluster(cluster: &mut Cluster, node: u64) {
    let uid = cluster.node(node).field("cluster_uid");
    cluster.kill(node);
    cluster.spawn(node);
    wait_until("it starts", || {
        let daemon = cluster.nodes[node as usize - 1].daemon.as_mut().expect("it was started");
        assert!(daemon.is_running(), "node {node} refuses to start");
        cluster.node(node).status().is_some()
    });
    assert_eq!(cluster.node(node).field("cluster_uid"), uid, "the cluster of node {node}");
}

/// Whoever hears a cluster belongs to it from then on, and to no other one.
fn a_node_is_added(wrap: &[String]) {
    let mut cluster = formed(3, wrap);
    let new = joined(&mut cluster, wrap);
    let mut status = Value::Null;
    wait_until("it hears the leader", || {
        status = cluster.node(new).status().unwrap_or_default();
        status["term"].as_u64() > Some(0)
    });
    let uid = cluster.node(1).field("cluster_uid");
    assert_eq!(status["cluster_uid"], uid, "the cluster of node {new}");
}

/// A write of a session whose client has the answers to all before it.
fn in_session(id: u64, sequence: u64) -> WriteBatch {
    let mut batch = batch_of(&[(KEY, VALUE)]);
    batch.set_client(id, sequence, sequence);
    batch
}

/// Eviction keeps the user's most recently used session.
fn there_is_one_session_too_many(wrap: &[String]) {
    let cluster = formed(1, wrap);
    cluster.node(1).connect().register();
    // With these there are as many as there can be. No user may begin so many alone.
    let users = ["a", "b", "c", "d", "e"];
    let (each, rest) = ((MAX_SESSIONS - 1) / users.len(), (MAX_SESSIONS - 1) % users.len());
    assert_eq!(rest, 0);
    let fill = |user| {
        let secret = cluster.ctl(&["user", "add", user, "--admin"]).ok();
        let auth = AuthRequest { user, token: Secret(secret.trim().as_bytes()) };
        let mut wire = cluster.node(1).connect();
        assert_eq!(wire.ask(&Request::Auth(auth)).response, Response::LoggedIn);
        let first = wire.register();
        for _ in 1..each {
            wire.send(&Request::Register).expect("it reads");
        }
        for _ in 1..each {
            let response = wire.reply().response;
            assert!(matches!(response, Response::Registered(_)), "{response:?}");
        }
        (wire, first)
    };
    let [.., (mut wire, used)] = users.map(fill);
    wire.write(&in_session(used, 1)).written();
    wire.register();
    wire.write(&in_session(used, 2)).written();
}

/// Entry 1 of the log began no session. So is one refused that had to make room.
fn a_write_has_an_unknown_session(wrap: &[String]) {
    let cluster = formed(1, wrap);
    let answer = cluster.node(1).connect().write(&in_session(1, 1)).response;
    let refused = matches!(&answer, Response::Error(e) if e.code == ErrorCode::UnknownSession);
    assert!(refused, "a write of no session: {answer:?}");
}

/// The client library would begin another one, and say nothing.
fn a_session_writes_on(wrap: &[String]) {
    let cluster = formed(1, wrap);
    let mut wire = cluster.node(1).connect();
    let id = wire.register();
    for sequence in 1..=50 {
        wire.write(&in_session(id, sequence)).written();
    }
}

/// The retry must not overwrite what was written after the first attempt.
fn an_applied_write_is_sent_again(wrap: &[String]) {
    let cluster = formed(1, wrap);
    let mut wire = cluster.node(1).connect();
    let batch = in_session(wire.register(), 1);
    wire.write(&batch).written();
    wire.put(KEY, b"later").written();
    wire.write(&batch).written();
    assert_eq!(cluster.get(1, KEY).as_deref(), Some(&b"later"[..]), "the value after a retry");
}

/// It gets the first answer, even if its condition would hold now.
fn a_write_that_failed_is_sent_again(wrap: &[String]) {
    let cluster = formed(1, wrap);
    let mut wire = cluster.node(1).connect();
    let mut batch = in_session(wire.register(), 1);
    batch.require(KEY, Expect::Absent).expect("one condition");
    wire.put(KEY, b"another").written();
    let first = wire.write(&batch).response;
    let failed = matches!(&first, Response::Error(e) if e.code == ErrorCode::ConditionFailed);
    assert!(failed, "{first:?}");
    wire.delete(KEY).written();
    assert_eq!(wire.write(&batch).response, first, "the same write, sent again");
}

/// The snapshot of a page is held for a minute for the next one.
fn a_scan_goes_on_after_a_compaction(wrap: &[String]) {
    let cluster = formed(1, wrap);
    let mut wire = cluster.node(1).connect();
    let put_all = |value: &[u8]| {
        for key in [b"key-1", b"key-2", b"key-3"] {
            cluster.put(key, value);
        }
    };
    put_all(b"old");
    let all = ScanRequest::new(ScanRange::Prefix(b"key-"));
    let first = wire.ask(&Request::Scan(ScanRequest { limit: 1, ..all })).response;
    let Response::Scan(first) = first else { panic!("no page: {first:?}") };
    put_all(b"new");
    cluster.ctl(&["compact"]).ok();
    let resume = first.resume.expect("there is more");
    let rest = ScanRequest { resume: &resume, snapshot: first.snapshot, ..all };
    let rest = wire.ask(&Request::Scan(rest)).response;
    let Response::Scan(rest) = rest else { panic!("no second page: {rest:?}") };
    let values: Vec<&[u8]> = rest.entries.iter().map(|entry| &entry.value[..]).collect();
    assert_eq!(values, [b"old", b"old"], "the second page");
}

/// It must not raise its term: when it is heard again it would depose whoever leads.
fn a_follower_is_left_alone(wrap: &[String]) {
    let mut cluster = prepared(3, wrap);
    cluster.be_patient();
    cluster.form();
    let (leader, alone) = (cluster.leader(), cluster.follower());
    let third = (1..=3).find(|node| ![leader, alone].contains(node)).expect("the third");
    // The leader last: until then no node starts an election.
    cluster.kill(third);
    cluster.kill(leader);
    let term = cluster.node(alone).field("term");
    wait_until("it looks for a leader", || cluster.node(alone).field("role").contains("candidate"));
    assert_eq!(cluster.node(alone).field("term"), term, "the term of an isolated node");
}

/// The other two take writes without it.
fn the_disk_of_the_leader_hangs(wrap: &[String]) {
    let cluster = formed(3, wrap);
    let leader = cluster.node(cluster.leader());
    let pid = leader.daemon.as_ref().expect("it runs").pid();
    let hung = slow_syncs(pid, HANGS).expect("strace");
    let mut writer = client(&cluster.endpoints());
    // The outcome of the first one may be unknown.
    let written = (0..3).any(|_| writer.put(KEY, VALUE).is_ok());
    drop(hung);
    assert!(written, "one disk of three hangs, and no client can write");
}
