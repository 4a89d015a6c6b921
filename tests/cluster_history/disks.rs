//! Disks that are full, or slow. Full ones are small file systems (as root); a slow one is a node
//! whose syncs `strace` delays.

use crate::faults::{move_leader, piece};
use crate::load::{ELECTION_TIMEOUT, Load, client, run_on};
use beachdb_client::ErrorCode;
use std::thread;
use std::time::{Duration, Instant};
use testkit::cluster::{Cluster, Place};
use testkit::small_disk::SmallDisk;
use testkit::strace::Strace;
use testkit::{happens_within, or_skip, wait_until};

/// Each node's disk: a few segments of the log, memtables, their tables, and the reserve.
const DISK_MIB: u32 = 320;
/// How long a cluster may stand still because of one disk: the lead is offered five seconds after
/// an election, which waits for several syncs, and a machine stalls. No pause may last until an
/// operator acts.
const PAUSE_MAX: Duration = Duration::from_secs(30);

/// Waits until another one of the three leads.
fn wait_for_another(cluster: &Cluster, old: u64) {
    wait_until("another one leads", || {
        let mut others = (1..=3).filter(|node| *node != old);
        others.any(|node| cluster.node(node).field("role") == "leader")
    });
}

/// A cluster whose nodes have small disks, not started; `None` where there can be none.
fn on_small_disks() -> Option<(Vec<SmallDisk>, Cluster)> {
    let dir = tempfile::tempdir().expect("a directory");
    let disk = |n| SmallDisk::new(&dir.path().join(format!("disk{n}")), DISK_MIB);
    let disks: Vec<SmallDisk> = or_skip((1..=3).map(disk).collect())?;
    let mut cluster = Cluster::at(disks.iter().map(|disk| Place::wrapped(disk.wrap())));
    cluster.dir = dir;
    for (node, disk) in cluster.nodes.iter_mut().zip(&disks) {
        node.data = disk.at().join("data");
    }
    cluster.args = ["--memtable-size", "4MiB"].map(str::to_owned).to_vec();
    Some((disks, cluster))
}

fn disk(disks: &[SmallDisk], node: u64) -> &SmallDisk {
    &disks[node as usize - 1]
}

/// Takes all but about `free_bytes`, including the space of the node's reserve file.
fn fill_with_reserve(disk: &SmallDisk, free_bytes: u64) {
    std::fs::remove_file(disk.outside("data/RESERVE")).expect("the node has created it");
    disk.fill(free_bytes);
}

/// Waits until a node says that it takes no writes.
fn is_full(cluster: &Cluster, node: u64, why: &str) {
    wait_until("it says that its disk is full", || {
        cluster.node(node).field("read_only").contains(why)
    });
}

/// Waits until a node says that it would take writes, and has what the others have.
fn is_back(cluster: &Cluster, node: u64) {
    wait_until("it has space again", || cluster.node(node).field("read_only").is_empty());
    let applied = |node: u64| cluster.node(node).field("applied").parse::<u64>().ok();
    let wanted = applied(cluster.leader());
    wait_until("it catches up", || applied(node) >= wanted);
}

#[test]
fn a_follower_whose_disk_is_full_says_so_and_comes_back_by_itself() {
    let Some((disks, mut cluster)) = on_small_disks() else { return };
    run_on("a full follower", &mut cluster, |cluster, load| {
        let victim = cluster.follower();
        fill_with_reserve(disk(&disks, victim), 0);
        is_full(cluster, victim, "reads and deletes still work");
        // Until not even its log can grow.
        let mut writer = client(&cluster.endpoints());
        let mut pieces = 0;
        wait_until("its log is full", || {
            // What it gives back is gone as well.
            if disk(&disks, victim).free() > 8 << 20 {
                disk(&disks, victim).fill(0);
            }
            piece(&mut writer, pieces);
            pieces += 1;
            cluster.node(victim).field("read_only").contains("the log cannot grow")
        });
        load.goes_on();
        let paused = load.longest_pause(2 * ELECTION_TIMEOUT);
        println!("its log was full after {pieces} pieces; the cluster paused {paused:?}");
        disk(&disks, victim).empty();
        is_back(cluster, victim);
        load.goes_on();
    });
}

#[test]
fn a_leader_whose_disk_is_full_lets_one_with_space_lead() {
    let Some((disks, mut cluster)) = on_small_disks() else { return };
    // One without space may be elected all the same, when the others miss their leader for a
    // moment.
    cluster.args.extend(["--election-timeout", "3s"].map(str::to_owned));
    run_on("a full leader", &mut cluster, |cluster, load| {
        let old = cluster.leader();
        fill_with_reserve(disk(&disks, old), 0);
        let begin = Instant::now();
        wait_for_another(cluster, old);
        let moved = begin.elapsed();
        load.goes_on();
        println!("another one led after {moved:?}, writes went on after {:?}", begin.elapsed());
        assert!(begin.elapsed() < PAUSE_MAX);
        is_full(cluster, old, "reads and deletes still work");
        // It is not asked again, and it would not lead.
        let mut leads = || cluster.node(old).field("role") == "leader";
        assert!(!happens_within(Duration::from_secs(2), &mut leads));
        load.goes_on();
        disk(&disks, old).empty();
        is_back(cluster, old);
        move_leader(cluster, old);
        load.goes_on();
    });
}

#[test]
fn when_all_disks_are_full_writes_are_refused_at_once_and_the_first_with_space_leads() {
    let Some((disks, mut cluster)) = on_small_disks() else { return };
    run_on("all full", &mut cluster, |cluster, load| {
        disks.iter().for_each(|disk| fill_with_reserve(disk, 24 << 20));
        (1..=3).for_each(|node| is_full(cluster, node, "are reserved"));
        let leader = cluster.leader();
        let term = cluster.node(leader).field("term");
        for _ in 0..5 {
            let mut writer = cluster.node(cluster.leader()).connect();
            let begin = Instant::now();
            let refused = writer.put(b"one more", &[7; 1 << 10]).error();
            // A write that is not refused immediately waits for space, and is refused after ten
            // seconds.
            assert!(begin.elapsed() < Duration::from_secs(6), "{:?}", begin.elapsed());
            // Or during a leadership transfer.
            let expected = [ErrorCode::NoSpace, ErrorCode::Busy, ErrorCode::NotLeader];
            assert!(expected.contains(&refused), "{refused}");
        }
        let mut reader = client(&cluster.endpoints());
        assert!(load.read(&mut reader, &crate::load::key(0)), "reads go on");
        println!("term {term}, then {}", cluster.node(cluster.leader()).field("term"));
        let first = cluster.follower();
        disk(&disks, first).empty();
        is_back(cluster, first);
        wait_until("the one with space leads", || cluster.node(first).field("role") == "leader");
        load.goes_on();
        for node in (1..=3).filter(|node| *node != first) {
            disk(&disks, node).empty();
            is_back(cluster, node);
        }
    });
}

/// Delays the syncs of a process while the result lives; `Err` says why it cannot.
pub fn slow_syncs(pid: u32, delay: Duration) -> Result<Strace, testkit::Lack> {
    let delay = format!("delay_enter={}", delay.as_micros());
    Strace::inject(pid, "fsync,fdatasync,sync_file_range", &delay, &[])
}

/// Its heartbeats are on time, so the other nodes would not replace it.
#[test]
fn a_slow_disk_costs_the_leader_the_lead_and_not_the_cluster_its_writes() {
    let mut cluster = Cluster::prepared(3);
    let mut ran = Ok(());
    run_on("a slow leader", &mut cluster, |cluster, load| ran = slow_leader(cluster, load));
    or_skip(ran);
}

fn slow_leader(cluster: &Cluster, load: &Load) -> Result<(), testkit::Lack> {
    let old = cluster.leader();
    let pid = cluster.daemon(old).pid();
    let slow = slow_syncs(pid, 3 * ELECTION_TIMEOUT)?;
    let begin = Instant::now();
    wait_for_another(cluster, old);
    let moved = begin.elapsed();
    load.goes_on();
    let went_on = begin.elapsed();
    // The other two go on without it, and it does not lead again at once.
    let paused = thread::scope(|scope| {
        let watch = scope.spawn(|| load.longest_pause(Duration::from_secs(3)));
        wait_until("the end of the measurement", || {
            assert_ne!(cluster.node(old).field("role"), "leader");
            watch.is_finished()
        });
        watch.join().expect("writes go on")
    });
    println!(
        "syncs of {:?}: another one led after {moved:?}, 20 writes more after {went_on:?}, then a pause of {paused:?}",
        3 * ELECTION_TIMEOUT
    );
    assert!(went_on < PAUSE_MAX && paused < PAUSE_MAX, "{went_on:?}, {paused:?}");
    drop(slow);
    move_leader(cluster, old);
    load.goes_on();
    Ok(())
}
