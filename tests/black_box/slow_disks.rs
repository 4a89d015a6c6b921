//! Clusters whose disks are slow, and nodes whose disk hangs.
//!
//! `strace` delays the syncs; where it may not trace, these tests say that they are skipped.

use std::thread;
use std::time::Duration;
use testkit::cluster::Cluster;
use testkit::strace::Strace;
use testkit::{let_time_pass, metric, or_skip, wait_until};

/// Much longer than an election timeout here. A process that is killed meanwhile ends only after
/// it, because `strace` holds it.
const HANGS: Duration = Duration::from_secs(12);

/// Delays each sync of these nodes while the result lives.
pub fn slow_syncs(
    cluster: &Cluster,
    nodes: &[u64],
    delay: Duration,
) -> Result<Vec<Strace>, testkit::Lack> {
    let what = format!("delay_enter={}", delay.as_micros());
    let pid = |id: &u64| cluster.daemon(*id).pid();
    let inject = |id| Strace::inject(pid(id), "fsync,fdatasync", &what, &[]);
    nodes.iter().map(inject).collect()
}

/// The heartbeats and the election timeout of nodes that are started from now on.
fn set_timing(cluster: &mut Cluster, heartbeat: &str, election_timeout: &str) {
    let timing = ["--heartbeat", heartbeat, "--election-timeout", election_timeout];
    cluster.args = timing.map(str::to_owned).to_vec();
}

/// A cluster accepts writes even if every sync takes longer than an election timeout.
/// Guarantee: N10
#[test]
fn slow_disks_take_writes() {
    let cluster = Cluster::start(3);
    // The election timeout is 500 ms.
    let Some(_slow) = or_skip(slow_syncs(&cluster, &[1, 2, 3], Duration::from_millis(700))) else {
        return;
    };
    for n in 0..5_u8 {
        cluster.put(&[n], b"v");
    }
    assert_eq!(cluster.get(cluster.leader(), &[4]).as_deref(), Some(&b"v"[..]));
}

/// A leader with a hung disk serves reads until the others can elect a new leader.
/// Guarantee: N10
#[test]
#[ignore = "long"]
fn hung_disk_without_a_successor_serves_reads() {
    let mut cluster = Cluster::prepared(3);
    set_timing(&mut cluster, "100ms", "2s");
    cluster.form();
    cluster.put(b"k", b"v");
    cluster.settle();
    let leader = cluster.leader();
    cluster.daemon(leader).wait_for_time_mark();
    let Some(_hung) = or_skip(slow_syncs(&cluster, &[leader], HANGS)) else { return };
    cluster.kill(cluster.follower());
    let mut writer = cluster.node(leader).connect();
    let write = thread::spawn(move || writer.put(b"k", b"w"));
    wait_until("a write that waits", || {
        let status = cluster.node(leader).status().unwrap_or_default();
        status["log"]["last_index"] != status["applied"]
    });
    // Two election timeouts: a leader that gives up does so after one.
    let_time_pass(Duration::from_secs(4));
    assert_eq!(cluster.node(leader).field("role"), "leader", "{}", cluster.node(leader).log());
    assert!(cluster.get(leader, b"k").is_some());
    cluster.kill(leader);
    drop(write.join());
}

/// A slow follower receives its data once, because the leader asks before it repeats an append.
#[test]
#[ignore = "long"]
fn slow_follower_gets_its_data_once() {
    let mut cluster = Cluster::prepared(3);
    set_timing(&mut cluster, "400ms", "4s");
    cluster.form();
    let (leader, slow) = (cluster.leader(), cluster.follower());
    let Some(_slow) = or_skip(slow_syncs(&cluster, &[slow], Duration::from_millis(1_500))) else {
        return;
    };
    let daemon = cluster.daemon(leader);
    let sent = || metric(daemon, "beachd_peer_sent_bytes_total");
    let before = sent();
    let value = vec![7; 64 << 10];
    let mut wire = cluster.node(leader).connect();
    for n in 0..64_u8 {
        cluster.put_on(&mut wire, &[n], &value);
    }
    cluster.settle();
    let times = (sent() - before) / (64.0 * value.len() as f64);
    assert!(times < 2.5, "two followers were sent the data {times:.2} times");
}
