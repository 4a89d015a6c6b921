//! A node that is far behind is sent a snapshot, on real processes: while writes go on and at no
//! more than the bound; through broken connections and a receiver that stands still, without
//! sending anything twice; and only when the receiver has room for it.

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::thread;
use std::time::{Duration, Instant};
use testkit::cluster::Cluster;
use testkit::small_disk::SmallDisk;
use testkit::{files, http_get, let_time_pass, or_skip, wait_until};

/// Most bytes of a snapshot on their way (`limits::SNAPSHOT_WINDOW_CHUNKS` pieces of 1 MiB).
const WINDOW: u64 = 4 << 20;

/// The only voter. No other node can be elected and begin a transfer anew, even after a stall.
const LEADER: u64 = 1;
/// The learner that falls behind.
const LATE: u64 = 2;

/// Two places with small memtables and these settings.
fn pair(args: &[&str]) -> Cluster {
    let mut cluster = Cluster::prepared(2);
    cluster.args = ["--memtable-size", "1MiB"].iter().chain(args).map(|a| (*a).into()).collect();
    cluster
}

/// Adds the learner under this address, kills it, and writes until it needs a snapshot.
fn leave_behind(cluster: &mut Cluster, address: SocketAddr) {
    cluster.nodes[LATE as usize - 1].own = vec!["--advertise-peer".into(), address.to_string()];
    cluster.spawn_with(LEADER, &[]);
    cluster.wait_ready(&[LEADER]);
    cluster.spawn_with(LATE, &["--join"]);
    let member = format!("{LATE}={address}");
    wait_until("member add", || cluster.ctl(&["member", "add", &member]).code == Some(0));
    cluster.wait_ready(&[LATE]);
    cluster.kill(LATE);
    cluster.outgrow();
}

/// The snapshots of a node's STATUS.
fn snapshots(cluster: &Cluster, id: u64) -> serde_json::Value {
    cluster.node(id).status().map_or(serde_json::Value::Null, |status| status["snapshots"].clone())
}

fn number(value: &serde_json::Value) -> u64 {
    value.as_u64().unwrap_or_else(|| panic!("{value} is no number"))
}

/// What the learner is sent and has, by its own account and that of who leads; and that it was one
/// transfer.
fn assert_complete(cluster: &Cluster) -> (serde_json::Value, serde_json::Value) {
    wait_until("the install", || snapshots(cluster, LATE)["received"]["installed"] == 1);
    cluster.settle();
    assert_eq!(cluster.get(LATE, b"key-0").map(|value| value.len()), Some(256 << 10));
    assert_eq!(cluster.get(LATE, b"key-1399").as_deref(), Some(&b"small"[..]));
    // The word of it may be on its way.
    wait_until("the sender knows", || snapshots(cluster, LEADER)["sent"]["completed"] == 1);
    let (sender, receiver) = (snapshots(cluster, LEADER), snapshots(cluster, LATE));
    assert_eq!(receiver["received"]["started"], 1, "it was one transfer: {receiver}");
    assert_eq!(sender["waiting"], serde_json::json!([]), "{sender}");
    (sender["sent"].clone(), receiver["received"].clone())
}

#[test]
#[ignore = "long"]
fn a_far_behind_node_catches_up_at_the_bound_while_writes_go_on() {
    let _alone = crate::alone();
    const RATE: u64 = 12 << 20;
    let mut cluster = pair(&["--snapshot-rate", "12MiB"]);
    let address = cluster.node(LATE).peer;
    leave_behind(&mut cluster, address);
    assert!(
        http_get(cluster.node(LEADER).http, "/metrics")
            .contains("beachd_snapshot_rate_limit_bytes_per_second 12582912\n")
    );
    let mut writer = cluster.node(LEADER).connect();
    let begin = Instant::now();
    cluster.spawn_with(LATE, &["--join"]);
    // The acknowledged bytes after each write. scripts/bench/catch-up.sh measures how close the
    // transfer comes to its bound, and how long the writes take.
    let mut acked_after_writes = BTreeSet::new();
    let mut bytes = 0;
    let mut reported_rate = 0;
    let mut written = 0;
    wait_until("the install", || {
        writer.put_patiently(format!("during-{written}").as_bytes(), b"x").written();
        written += 1;
        let sending = snapshots(&cluster, LEADER)["sending"][0].clone();
        if let Some(acked) = sending["acked"].as_u64() {
            // A stall only makes this bound easier to keep.
            let allowed = (begin.elapsed().as_secs_f64() * RATE as f64) as u64 + WINDOW;
            assert!(acked <= allowed, "{acked} bytes after {:?}", begin.elapsed());
            acked_after_writes.insert(acked);
            bytes = number(&sending["bytes"]);
            reported_rate = reported_rate.max(number(&sending["bytes_per_s"]));
        }
        snapshots(&cluster, LATE)["received"]["installed"] == 1
    });
    assert!(acked_after_writes.len() >= 3, "writes go on: {acked_after_writes:?}");
    assert!((1..2 * RATE).contains(&reported_rate), "{reported_rate}");
    let (sent, received) = assert_complete(&cluster);
    assert_eq!(number(&received["bytes"]), bytes);
    assert!(number(&sent["bytes"]) >= bytes, "{sent}");
    let last = format!("during-{}", written - 1);
    assert_eq!(cluster.get(LATE, last.as_bytes()).as_deref(), Some(&b"x"[..]));
    let metrics = http_get(cluster.node(LATE).http, "/metrics");
    assert!(metrics.contains(&format!("beachd_snapshot_received_bytes_total {bytes}\n")));
}

/// Passes connections on, and breaks each that has carried so many bytes, a few times.
struct Breaker {
    address: SocketAddr,
    broken: Arc<AtomicU32>,
}

impl Breaker {
    fn start(to: SocketAddr, after_bytes: usize, times: u32) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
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
#[ignore = "long"]
fn a_broken_connection_goes_on_where_the_receiver_is() {
    let _alone = crate::alone();
    const TIMES: u32 = 5;
    let mut cluster = pair(&["--snapshot-rate", "32MiB"]);
    // Only the messages to the learner go through it.
    let breaker = Breaker::start(cluster.node(LATE).peer, 8 << 20, TIMES);
    leave_behind(&mut cluster, breaker.address);
    let before = breaker.broken.load(Ordering::SeqCst);
    assert_eq!(before, 0, "nothing large was sent to it yet");
    cluster.spawn_with(LATE, &["--join"]);
    wait_until("the middle of the transfer", || {
        snapshots(&cluster, LATE)["received"]["bytes"].as_u64() > Some(16 << 20)
    });
    // And it stands still for longer than a sender waits for a word.
    let daemon = cluster.daemon(LATE);
    daemon.signal("STOP");
    let_time_pass(Duration::from_millis(1_500));
    daemon.signal("CONT");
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
}

#[test]
#[ignore = "long"]
fn a_full_disk_is_told_before_anything_is_written_and_helped_when_there_is_space() {
    let mut cluster = pair(&[]);
    let Some(disk) = or_skip(SmallDisk::new(&cluster.node(LATE).data, 512)) else { return };
    cluster.nodes[LATE as usize - 1].wrap = disk.wrap();
    let address = cluster.node(LATE).peer;
    leave_behind(&mut cluster, address);
    // What is left is less than the snapshot, which has 50 MiB or more: it is made when the log
    // gives up what the learner needs.
    disk.fill(40 << 20);
    cluster.spawn_with(LATE, &["--join"]);
    let mut told = serde_json::Value::Null;
    wait_until("the refusal", || {
        told = snapshots(&cluster, LATE);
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
        waiting = snapshots(&cluster, LEADER)["waiting"][0].clone();
        waiting["to"] == LATE && waiting["failures"].as_u64() >= Some(3)
    });
    let by_leader = waiting["reason"].as_str().unwrap_or_default().to_owned();
    assert!(
        by_leader.contains("was refused: ") && by_leader.contains("bytes are free"),
        "{waiting}"
    );
    wait_until("the time between two attempts", || {
        http_get(cluster.node(LEADER).http, "/metrics").contains("beachd_snapshots_waiting 1\n")
    });
    cluster.put(b"meanwhile", b"the leader serves");
    disk.empty();
    let begin = Instant::now();
    let (_, received) = assert_complete(&cluster);
    println!(
        "{} refusals; complete {:?} after there was space",
        received["refused"],
        begin.elapsed()
    );
    assert!(number(&received["refused"]) >= 3, "{received}");
    assert_eq!(snapshots(&cluster, LATE)["refused_reason"], serde_json::Value::Null);
    assert_eq!(cluster.get(LATE, b"meanwhile").as_deref(), Some(&b"the leader serves"[..]));
}
