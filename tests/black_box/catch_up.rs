//! A node that is far behind is sent a snapshot, on real processes: while writes go on and at no
//! more than the bound; through broken connections and a receiver that stands still, without
//! sending anything twice; and only when the receiver has room for it.

use crate::common::cluster::{Cluster, free_address};
use crate::common::small_disk::SmallDisk;
use crate::common::{PATIENCE, files, http_get, is_root, skip, wait_until};
use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::thread;
use std::time::{Duration, Instant};

/// Most bytes of a snapshot on their way (`limits::SNAPSHOT_WINDOW_CHUNKS` pieces of 1 MiB).
const WINDOW: u64 = 4 << 20;

/// Three nodes with small memtables and these settings; the last one is down, and far behind.
fn one_far_behind(args: &[&str]) -> Cluster {
    let mut cluster = Cluster::prepared(3);
    cluster.args = ["--memtable-size", "1MiB"].iter().chain(args).map(|a| (*a).into()).collect();
    let list = cluster.list();
    begin(&mut cluster, &list);
    cluster
}

/// Starts them with this list, stops the last one, and goes on without it.
fn begin(cluster: &mut Cluster, list: &str) {
    for id in 1..=3 {
        cluster.spawn_with(id, &["--initial-cluster", list]);
    }
    cluster.wait_ready(&[1, 2, 3]);
    cluster.kill(3);
    cluster.outgrow();
}

/// The snapshots of a node's STATUS.
fn snapshots(cluster: &Cluster, id: u64) -> serde_json::Value {
    cluster.node(id).status().map_or(serde_json::Value::Null, |status| status["snapshots"].clone())
}

fn number(value: &serde_json::Value) -> u64 {
    value.as_u64().unwrap_or_else(|| panic!("{value} is no number"))
}

/// What node 3 is sent and has, by its own account and that of who leads; and that it was one
/// transfer.
fn assert_complete(cluster: &Cluster) -> (serde_json::Value, serde_json::Value) {
    wait_until("the install", || snapshots(cluster, 3)["received"]["installed"] == 1);
    cluster.settle();
    assert_eq!(cluster.get(3, b"key-0").map(|value| value.len()), Some(256 << 10));
    assert_eq!(cluster.get(3, b"key-1399").as_deref(), Some(&b"small"[..]));
    // The word of it may be on its way.
    wait_until("the sender knows", || {
        snapshots(cluster, cluster.leader())["sent"]["completed"] == 1
    });
    let (sender, receiver) = (snapshots(cluster, cluster.leader()), snapshots(cluster, 3));
    assert_eq!(receiver["received"]["started"], 1, "it was one transfer: {receiver}");
    assert_eq!(sender["waiting"], serde_json::json!([]), "{sender}");
    (sender["sent"].clone(), receiver["received"].clone())
}

#[test]
fn a_far_behind_node_catches_up_at_the_bound_while_writes_go_on() {
    let _alone = crate::alone();
    // One slow sync, or a machine that stands still once, costs a run its bounds of time. What is
    // looked for costs each run them.
    assert!((0..5).any(|_| catches_up_at_the_bound()), "five times");
}

/// Whether the bounds of time were kept.
fn catches_up_at_the_bound() -> bool {
    const RATE: u64 = 12 << 20;
    // A machine that stands still for a moment elects nobody else, who would begin the transfer
    // anew.
    let settings = ["--snapshot-rate", "12MiB", "--election-timeout", "3s"];
    let mut cluster = one_far_behind(&settings);
    let leader = cluster.leader();
    let http = cluster.node(leader).http;
    assert!(
        http_get(http, "/metrics")
            .contains("beachd_snapshot_rate_limit_bytes_per_second 12582912\n")
    );
    let mut writer = cluster.node(leader).connect();
    let stop = Arc::new(AtomicBool::new(false));
    let stopped = Arc::clone(&stop);
    let writes = thread::spawn(move || {
        let (mut written, mut longest) = (0_u32, Duration::ZERO);
        while !stopped.load(Ordering::SeqCst) {
            let begin = Instant::now();
            // What was written before may still have to be flushed: that is a part of the time.
            writer.put_patiently(format!("during-{written}").as_bytes(), b"x").written();
            longest = longest.max(begin.elapsed());
            written += 1;
        }
        (written, longest)
    });
    cluster.spawn(3);
    // (when, how much), as the leader tells.
    let mut seen: Vec<(Instant, u64)> = Vec::new();
    let (mut bytes, mut told) = (0, 0);
    let begin = Instant::now();
    while snapshots(&cluster, 3)["received"]["installed"] != 1 {
        let sending = snapshots(&cluster, leader)["sending"][0].clone();
        if let Some(acked) = sending["acked"].as_u64() {
            seen.push((Instant::now(), acked));
            bytes = number(&sending["bytes"]);
            told = told.max(number(&sending["bytes_per_s"]));
        }
        assert!(begin.elapsed() < PATIENCE, "it does not end");
        thread::sleep(Duration::from_millis(20));
    }
    stop.store(true, Ordering::SeqCst);
    let (written, longest) = writes.join().expect("writes go on");
    // Neither the beginning nor the end, where a sample may be late.
    let middle: Vec<_> =
        seen.iter().filter(|(_, acked)| (bytes / 10..=bytes / 10 * 9).contains(acked)).collect();
    let (first, last) = (middle.first().expect("samples"), middle.last().expect("samples"));
    let rate = (last.1 - first.1) as f64 / (last.0 - first.0).as_secs_f64();
    println!(
        "{bytes} bytes at {rate:.0} bytes/s, bound {RATE}, told {told}; {written} writes meanwhile, the longest took {longest:?}"
    );
    let is_kept = written > 100
        && (0.8..=1.2).contains(&(rate / RATE as f64))
        && (0.7..=1.3).contains(&(told as f64 / RATE as f64))
        // What is promised is 50 ms (scripts/bench/catch-up.sh measures it); a test machine may be
        // busy otherwise.
        && longest < Duration::from_secs(1);
    assert!(written > 0, "writes go on");
    let (sent, received) = assert_complete(&cluster);
    assert_eq!(number(&received["bytes"]), bytes);
    assert!(number(&sent["bytes"]) >= bytes, "{sent}");
    let last = format!("during-{}", written - 1);
    assert_eq!(cluster.get(3, last.as_bytes()).as_deref(), Some(&b"x"[..]));
    let metrics = http_get(cluster.node(3).http, "/metrics");
    assert!(metrics.contains(&format!("beachd_snapshot_received_bytes_total {bytes}\n")));
    is_kept
}

/// Passes connections on, and breaks each that has carried so many bytes, a few times.
struct Breaker {
    address: SocketAddr,
    broken: Arc<AtomicU32>,
}

impl Breaker {
    fn start(to: SocketAddr, after_bytes: usize, times: u32) -> Self {
        let listener = TcpListener::bind(free_address()).expect("a port");
        let address = listener.local_addr().expect("its address");
        let broken = Arc::new(AtomicU32::new(0));
        let count = Arc::clone(&broken);
        thread::spawn(move || {
            for from in listener.incoming().map_while(Result::ok) {
                // Nobody is there while the node is down.
                let Ok(onward) = TcpStream::connect(to) else { continue };
                let (back, count) = (onward.try_clone().expect("a handle"), Arc::clone(&count));
                let home = from.try_clone().expect("a handle");
                thread::spawn(move || {
                    pass_on(back, home, || usize::MAX);
                });
                thread::spawn(move || {
                    let most = || {
                        if count.load(Ordering::SeqCst) < times { after_bytes } else { usize::MAX }
                    };
                    if pass_on(from, onward, most) {
                        count.fetch_add(1, Ordering::SeqCst);
                    }
                });
            }
        });
        Self { address, broken }
    }
}

/// Until one side ends, or `most` bytes have passed: then both are closed in mid-stream, and it is
/// true.
fn pass_on(mut from: TcpStream, mut to: TcpStream, most: impl Fn() -> usize) -> bool {
    let (mut buffer, mut passed) = (vec![0; 64 << 10], 0);
    let full = loop {
        match from.read(&mut buffer) {
            Ok(n) if n > 0 && to.write_all(&buffer[..n]).is_ok() => passed += n,
            _ => break false,
        }
        if passed >= most() {
            break true;
        }
    };
    for socket in [from, to] {
        // It may be closed already.
        drop(socket.shutdown(Shutdown::Both));
    }
    full
}

#[test]
fn a_broken_connection_goes_on_where_the_receiver_is() {
    let _alone = crate::alone();
    // Where a machine stands still for a second another one may lead, who begins the transfer anew.
    assert!((0..5).any(|_| goes_on_where_the_receiver_is()), "five times");
}

/// Whether one node led all the time.
fn goes_on_where_the_receiver_is() -> bool {
    const TIMES: u32 = 5;
    let mut cluster = Cluster::prepared(3);
    let settings = ["--memtable-size", "1MiB", "--snapshot-rate", "32MiB"];
    cluster.args = settings.map(String::from).to_vec();
    // Everything that others say to node 3 goes through it; what node 3 says does not.
    let breaker = Breaker::start(cluster.node(3).peer, 8 << 20, TIMES);
    let own = cluster.node(3).peer.to_string();
    let list = cluster.list().replace(&own, &breaker.address.to_string());
    begin(&mut cluster, &list);
    let before = breaker.broken.load(Ordering::SeqCst);
    assert_eq!(before, 0, "nothing large was sent to it yet");
    let term = cluster.node(1).field("term");
    cluster.spawn_with(3, &["--initial-cluster", &list]);
    wait_until("the middle of the transfer", || {
        snapshots(&cluster, 3)["received"]["bytes"].as_u64() > Some(16 << 20)
    });
    // And it stands still for longer than a sender waits for a word.
    let daemon = cluster.node(3).daemon.as_ref().expect("it runs");
    daemon.signal("STOP");
    thread::sleep(Duration::from_millis(1_500));
    daemon.signal("CONT");
    wait_until("the install", || snapshots(&cluster, 3)["received"]["installed"] == 1);
    if cluster.node(1).field("term") != term {
        return false;
    }
    let (sent, received) = assert_complete(&cluster);
    let broken = u64::from(breaker.broken.load(Ordering::SeqCst));
    let (bytes, repeated) = (number(&received["bytes"]), number(&received["repeated_bytes"]));
    let again = number(&sent["bytes"]) - bytes;
    println!(
        "{bytes} bytes through {broken} broken connections: {again} sent again, {repeated} received twice"
    );
    assert_eq!(broken, u64::from(TIMES), "as often as it was meant to");
    assert!(repeated < WINDOW, "{repeated} bytes were received twice: {received}");
    // A busy machine may also give a connection up that nobody broke.
    let rewinds = number(&sent["rewinds"]);
    assert!(rewinds <= 4 * broken, "{sent}");
    assert!(again <= rewinds.max(broken) * WINDOW, "{again} bytes were sent again: {sent}");
    true
}

#[test]
fn a_full_disk_is_told_before_anything_is_written_and_helped_when_there_is_space() {
    if !is_root() {
        return skip("a_full_disk_is_told", "mounting a small file system needs root");
    }
    // After two seconds of that another one may lead here, too.
    assert!((0..5).any(|_| is_told_and_helped()), "five times");
}

/// Whether one node led since there was space; true where there is no such disk.
fn is_told_and_helped() -> bool {
    let mut cluster = Cluster::prepared(3);
    let disk = match SmallDisk::new(&cluster.node(3).data, 512) {
        Ok(disk) => disk,
        Err(why) => {
            skip("a_full_disk_is_told", &why);
            return true;
        }
    };
    cluster.nodes[2].wrap = disk.wrap().to_vec();
    // Nobody else is elected while the machine stands still for a second. With more, the attempts
    // would be far apart.
    let settings = ["--memtable-size", "1MiB", "--election-timeout", "2s"];
    cluster.args = settings.map(String::from).to_vec();
    let list = cluster.list();
    begin(&mut cluster, &list);
    // What is left is less than the snapshot, which has 50 MiB or more: it is made when the log
    // gives up what node 3 needs.
    disk.fill(40 << 20);
    cluster.spawn(3);
    let mut told = serde_json::Value::Null;
    wait_until("the refusal", || {
        told = snapshots(&cluster, 3);
        told["refused_reason"].is_string()
    });
    let reason = told["refused_reason"].as_str().expect("it is text").to_owned();
    assert!(reason.contains("bytes are free on the disk"), "{reason}");
    assert_eq!((&told["receiving"], number(&told["received"]["bytes"])), (&().into(), 0), "{told}");
    let unfinished = |path: &std::path::PathBuf| path.to_string_lossy().ends_with(".tmp");
    assert!(!files(&disk.outside("engine")).iter().any(unfinished), "nothing was written");
    // The leader knows, and tries again more and more seldom.
    let mut waiting = serde_json::Value::Null;
    wait_until("three attempts", || {
        waiting = snapshots(&cluster, cluster.leader())["waiting"][0].clone();
        waiting["to"] == 3 && waiting["failures"].as_u64() >= Some(3)
    });
    let by_leader = waiting["reason"].as_str().unwrap_or_default().to_owned();
    assert!(
        by_leader.contains("was refused: ") && by_leader.contains("bytes are free"),
        "{waiting}"
    );
    wait_until("the time between two attempts", || {
        http_get(cluster.node(cluster.leader()).http, "/metrics")
            .contains("beachd_snapshots_waiting 1\n")
    });
    cluster.put(b"meanwhile", b"the others serve");
    let term = cluster.node(1).field("term");
    disk.empty();
    let begin = Instant::now();
    wait_until("the install", || snapshots(&cluster, 3)["received"]["installed"] == 1);
    if cluster.node(1).field("term") != term {
        return false;
    }
    let (_, received) = assert_complete(&cluster);
    println!(
        "{} refusals; complete {:?} after there was space",
        received["refused"],
        begin.elapsed()
    );
    assert!(number(&received["refused"]) >= 3, "{received}");
    assert_eq!(snapshots(&cluster, 3)["refused_reason"], serde_json::Value::Null);
    assert_eq!(cluster.get(3, b"meanwhile").as_deref(), Some(&b"the others serve"[..]));
    true
}
