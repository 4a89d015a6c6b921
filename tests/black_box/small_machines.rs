//! A node without flags fits its memory and its volume.

use beachdb_base::batch::WriteBatch;
use beachdb_base::limits::{MAX_BATCH_BYTES, MAX_VALUE_BYTES};
use beachdb_proto::{Effect, ErrorCode, Opcode, Request, Response};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use testkit::cgroup::MemoryCgroup;
use testkit::cluster::{Cluster, Place};
use testkit::gateway::{Http, b64};
use testkit::small_disk::SmallDisk;
use testkit::{
    Daemon, batch_of, batch_ref, beachctl, frame_of, metric, or_skip, program, wait_until,
};

const MIB: u64 = 1 << 20;

/// Rewrites ten keys with values that do not compress, `mib` MiB in all.
fn rewrite(daemon: &Daemon, mib: u64, mut after_each_mib: impl FnMut()) {
    let (mut client, mut state) = (daemon.connect(), 1_u64);
    for _ in 0..mib {
        for key in 0..10 {
            let words = (0..13_000).map(|_| {
                state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                (state ^ state >> 32).to_le_bytes()
            });
            client.put_patiently(&[b'0' + key], &Vec::from_iter(words.flatten())).written();
        }
        after_each_mib();
    }
}

fn used_bytes(dir: &Path) -> u64 {
    let bytes = |entry: std::fs::DirEntry| match entry.metadata() {
        Ok(found) if found.is_dir() => used_bytes(&entry.path()),
        found => found.map_or(0, |found| found.len()),
    };
    std::fs::read_dir(dir).expect("it exists").flatten().map(bytes).sum()
}

#[test]
fn check_config_prints_the_sizes() {
    let mut check = program(env!("CARGO_BIN_EXE_beachd"));
    check.args(["check-config", "--json", "--memory", "128MiB", "--cache", "1MiB"]);
    let printed: Value = serde_json::from_slice(&check.output().expect("it runs").stdout).unwrap();
    let sizes = ["memory", "cache", "request-memory"].map(|name| printed["sizes"][name].as_u64());
    assert_eq!(sizes, [128, 1, 40].map(|mib| Some(mib * MIB)));
}

#[test]
fn files_grow_with_the_data() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let daemon = Daemon::start(dir.path(), &["--segment-size", "64MiB"]);
    daemon.connect().put_patiently(b"k", b"v").written();
    let reserve = || std::fs::metadata(dir.path().join("RESERVE")).map_or(0, |it| it.len());
    wait_until("the reserve exists", || reserve() > 0);
    assert!(used_bytes(dir.path()) < 32 * MIB);

    rewrite(&daemon, 10, || ());
    wait_until("the reserve has room for a flush and a compaction", || reserve() > 40 * MIB);
}

fn write_frame(batch: &WriteBatch) -> Vec<u8> {
    frame_of(&Request::Write { opcode: Opcode::Write, batch: batch_ref(batch) }, 1)
}

/// Waits until the node has read `sent_bytes`, and holds at most `kept_mib` of input.
fn await_refusals_in_crowd(daemon: &Daemon, sent_bytes: usize, kept_mib: u64) {
    wait_until("the node has read the crowd", || {
        metric(daemon, "beachd_wire_received_bytes_total") >= sent_bytes as f64
    });
    wait_until("the node has dropped the excess", || {
        metric(daemon, "beachd_input_held_bytes") <= (kept_mib * MIB) as f64
    });
}

/// Guarantee: M5
#[test]
fn small_node_refuses_some_of_many_incomplete_frames() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let daemon = Daemon::start(dir.path(), &["--memory", "128MiB", "--frame-timeout", "5m"]);
    let frame = write_frame(&batch_of(&[(b"k", &vec![7; MIB as usize][..])]));
    let (begun, rest) = frame.split_at(frame.len() - 1);
    let mut crowd = [(); 24].map(|()| daemon.connect());
    for wire in &mut crowd {
        wire.send_raw(begun);
    }
    await_refusals_in_crowd(&daemon, crowd.len() * begun.len(), 10);

    let mut written = 0;
    for wire in &mut crowd {
        wire.send_raw(rest);
        match wire.reply().response {
            Response::Written { .. } => written += 1,
            Response::Error(e) if (e.code, e.effect) == (ErrorCode::Busy, Effect::NotApplied) => {}
            other => panic!("{other:?}"),
        }
    }
    assert!((1..=10).contains(&written), "{written}");
    crowd[0].put_patiently(b"k", &vec![8; MIB as usize]).written();
}

/// Guarantee: M5
#[test]
fn small_node_refuses_some_of_many_incomplete_calls() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let daemon = Daemon::start(dir.path(), &["--memory", "128MiB"]);
    let body = json!({"key": b64("k"), "value": b64(&"v".repeat(750_000))}).to_string();
    let call = format!("POST /v3/kv/put HTTP/1.1\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    let (begun, rest) = call.split_at(call.len() - 1);
    let mut crowd = [(); 24].map(|()| Http::connect(daemon.listen));
    for http in &mut crowd {
        http.send(begun);
    }
    await_refusals_in_crowd(&daemon, crowd.len() * begun.len(), 10);

    let statuses = crowd.map(|mut http| {
        http.send(rest);
        http.response().0
    });
    assert_eq!(BTreeSet::from(statuses), BTreeSet::from([200, 429]));
}

/// Guarantee: M5
#[test]
fn largest_request_is_exempt_from_the_lower_limit_of_a_small_node() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let daemon = Daemon::start(dir.path(), &["--memory", "128MiB", "--frame-timeout", "5m"]);
    let frame = write_frame(&largest_batch(0));
    let (begun, rest) = frame.split_at(frame.len() - 1);
    let mut stalled = daemon.connect();
    stalled.send_raw(begun);
    wait_until("it is held", || metric(&daemon, "beachd_input_held_bytes") >= begun.len() as f64);

    daemon.connect().put_patiently(b"k", &vec![7; 4 * MIB as usize]).written();
    Http::connect(daemon.listen).put("k", &"v".repeat(2 * MIB as usize));
    assert_eq!(metric(&daemon, "beachd_skipped_frames_total"), 0.0);

    // The largest request then counts as stalled, and such requests are usually refused first.
    testkit::let_time_pass(std::time::Duration::from_millis(250));
    let received = metric(&daemon, "beachd_wire_received_bytes_total") as usize;
    let part = &frame[..MIB as usize];
    let mut crowd = [(); 12].map(|()| daemon.connect());
    for wire in &mut crowd {
        wire.send_raw(part);
    }
    await_refusals_in_crowd(&daemon, received + crowd.len() * part.len(), 12 + 9);
    assert!(metric(&daemon, "beachd_input_held_bytes") >= begun.len() as f64);
    stalled.send_raw(rest);
    stalled.reply().written();
}

/// Opens an HTTP/2 connection. Returns `None` if the node refuses it.
fn connect_http2(daemon: &Daemon) -> Option<TcpStream> {
    const SETTINGS: u8 = 4;
    let mut socket = TcpStream::connect(daemon.listen).expect("beachd listens");
    socket.set_read_timeout(Some(testkit::PATIENCE)).expect("a timeout");
    socket.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0").ok()?;
    let mut head = [0; 9];
    socket.read_exact(&mut head).ok()?;
    (head[3] == SETTINGS && head[5..] == [0; 4]).then_some(socket)
}

/// Guarantee: M16
#[test]
#[ignore = "long"]
fn connections_may_use_the_memory_that_is_really_free() {
    testkit::raise_open_file_limit();
    let dir = tempfile::tempdir().expect("a temporary directory");
    let daemon = Daemon::start(dir.path(), &["--memory", "48MiB"]);
    let mut first = daemon.connect();
    let mut crowd = Vec::new();
    while let Some(socket) = connect_http2(&daemon) {
        first.ask(&Request::Ping);
        crowd.push(socket);
        assert!(crowd.len() < 2_500, "this many connections take more than the memory");
    }
    let share = 48 * 1_024 / 8 / 38;
    assert!(crowd.len() > 3 * share, "{}", crowd.len());
    assert!(metric(&daemon, "beachd_limit_hits_total{limit=\"connection_memory\"}") > 0.0);

    // The newest connections stay, so the freed memory is in the middle of the heap.
    let left = crowd.len() / 2;
    crowd.drain(..left);
    wait_until("the node accepts connections again", || connect_http2(&daemon).is_some());
    crowd.extend((0..left / 2).map(|_| connect_http2(&daemon).expect("there is memory")));
    first.put(b"k", b"v").written();
}

#[test]
#[ignore = "long"]
fn directory_of_a_large_machine_serves_in_128_mib() {
    let Some(group) = or_skip(MemoryCgroup::new(128 * MIB)) else { return };
    let dir = tempfile::tempdir().expect("a temporary directory");
    let large = Daemon::start(dir.path(), &["--memory", "16GiB"]);
    rewrite(&large, 120, || ());
    drop(large);

    let wrap = group.wrap();
    let mut small = Daemon::start_under(&wrap.each_ref().map(String::as_str), dir.path(), &[]);
    let _watch = Http::watch(small.listen, &json!({"key": b64("other")}));
    rewrite(&small, 120, || ());
    for key in 0..10 {
        small.connect().put_patiently(&[key], &vec![key; MAX_VALUE_BYTES]).written();
    }
    for key in 0..10 {
        small.connect().put_patiently(&[key], &largest_value(key.into())).written();
    }
    let endpoint = small.listen.to_string();
    beachctl(&["--endpoints", &endpoint, "--timeout", "60s", "compact"], b"").ok();
    small.assert_alive();
    assert_eq!(group.killed(), Some(0));
}

#[test]
#[ignore = "long"]
fn volume_in_memory_counts_as_memory() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let Some(disk) = or_skip(SmallDisk::in_memory(&dir.path().join("small"), 2_048)) else {
        return;
    };
    let wrap = disk.wrap();
    let wrap = Vec::from_iter(wrap.iter().map(String::as_str));
    let daemon = Daemon::start_under(&wrap, disk.at(), &["--memory", "256MiB"]);
    rewrite(&daemon, 250, || {
        assert!(2_048 * MIB - disk.free() < 150 * MIB);
        // Without a pace, a fast machine fills this volume before the history can be compacted.
        testkit::let_time_pass(std::time::Duration::from_millis(50));
    });
    assert!(metric(&daemon, "beachd_disk_free_bytes") < (150 * MIB) as f64);
}

#[test]
#[ignore = "long"]
fn history_yields_before_a_small_volume_is_full() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let Some(disk) = or_skip(SmallDisk::new(&dir.path().join("small"), 64)) else { return };
    let wrap = disk.wrap();
    let wrap = Vec::from_iter(wrap.iter().map(String::as_str));
    let daemon = Daemon::start_under(&wrap, disk.at(), &[]);
    rewrite(&daemon, 80, || testkit::let_time_pass(std::time::Duration::from_millis(400)));
    assert!(!daemon.log().contains("writes are refused"), "{}", daemon.log());
}

/// Guarantee: F1
#[test]
#[ignore = "long"]
fn large_write_never_blocks_the_deletes_of_a_small_volume() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let Some(disk) = or_skip(SmallDisk::new(&dir.path().join("small"), 64)) else { return };
    let wrap = disk.wrap();
    let wrap = Vec::from_iter(wrap.iter().map(String::as_str));
    let daemon = Daemon::start_under(&wrap, disk.at(), &["--compression", "none"]);
    let mut http = Http::connect(daemon.listen);
    let value = b64(&"v".repeat(MAX_VALUE_BYTES));
    let mut put =
        |n: u32| http.post("kv/put", &json!({"key": b64(&n.to_string()), "value": value}));
    let (_, refusal) = (0..8).map(&mut put).find(|(status, _)| *status != 200).expect("it is full");
    assert!(refusal["message"].as_str().is_some_and(|it| it.contains("space")), "{refusal}");
    http.ok("kv/deleterange", &json!({"key": b64("0"), "range_end": b64("9")}));
}

#[test]
#[ignore = "long"]
fn all_watches_of_a_small_node_leave_room_for_a_snapshot() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let daemon = Daemon::start(dir.path(), &["--memory", "128MiB"]);
    let mut stream = Http::watch(daemon.listen, &json!({"key": b64("k")}));
    for _ in 0..200 {
        (0..100).for_each(|_| stream.request(&json!({"create_request": {"key": b64("k")}})));
        (0..100).for_each(|_| assert_eq!(stream.next()["canceled"], Value::Null));
    }

    let mut snapshot = Http::connect(daemon.listen);
    snapshot.begin("maintenance/snapshot", &json!({}));
    assert_eq!(snapshot.response().0, 200);
    assert!(snapshot.next()["blob"].is_string());
}

/// A value of the largest size that does not compress.
fn largest_value(seed: u64) -> Vec<u8> {
    let word = |n: u64| beachdb_base::hash::key_hash(&(seed << 32 | n).to_be_bytes()).to_be_bytes();
    (0..MAX_VALUE_BYTES as u64 / 8).flat_map(word).collect()
}

fn largest_batch(seed: u64) -> WriteBatch {
    let value = largest_value(seed);
    let rest = &value[..MAX_BATCH_BYTES - MAX_VALUE_BYTES - 1_024];
    batch_of(&[(b"a", &value[..]), (b"b", rest)])
}

/// Node 1 leads, and node 3 has this disk.
fn cluster_with_small_follower(disk: &SmallDisk) -> Cluster {
    let mut cluster = Cluster::at([vec![], vec![], disk.wrap()].map(Place::wrapped));
    cluster.nodes[2].data = disk.at().to_owned();
    cluster.nodes[2].own = ["--memory", "128MiB"].map(str::to_owned).to_vec();
    form_under_node_1(&mut cluster);
    cluster
}

fn form_under_node_1(cluster: &mut Cluster) {
    cluster.be_patient();
    cluster.form();
    if cluster.leader() != 1 {
        assert_eq!(cluster.ctl(&["transfer-leader", "1"]).code, Some(0));
    }
}

#[test]
#[ignore = "long"]
fn small_follower_applies_the_largest_entries_of_a_large_leader() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let Some(disk) = or_skip(SmallDisk::new(&dir.path().join("small"), 64)) else { return };
    let cluster = cluster_with_small_follower(&disk);

    // Together, the entries and their history exceed the follower's volume. The last ones follow
    // each other at once.
    let mut leader = cluster.node(1).connect();
    for round in 0..8 {
        let batch = largest_batch(round);
        leader.patiently(|wire| wire.write(&batch)).written();
        if round < 5 {
            cluster.settle();
        }
    }
    cluster.settle();
    assert!(cluster.get(3, b"a") == Some(largest_value(7)));
}

/// Guarantee: F7
#[test]
#[ignore = "long"]
fn small_follower_that_the_majority_needs_does_not_stop_the_writes() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let Some(disk) = or_skip(SmallDisk::new(&dir.path().join("small"), 64)) else { return };
    let mut cluster = cluster_with_small_follower(&disk);
    cluster.kill(2);

    // With its reserve file, the node has 20 MiB. It is not full, but it lacks room to log and
    // flush the entry.
    let reserved = || disk.outside("RESERVE").metadata().map_or(0, |file| file.len());
    wait_until("the reserve is complete", || reserved() > 10 * MIB);
    disk.fill(20 * MIB - reserved());
    let free = || metric(cluster.daemon(3), "beachd_disk_free_bytes") as u64;
    wait_until("the node has measured its disk", || free() < 23 * MIB);
    assert!(free() > 16 * MIB, "{}", free());

    // Node 3 reports its room several times during this silence.
    let silence_ms = || {
        let status = cluster.node(1).status()?;
        let peers = status["health"]["peers"].as_array()?;
        peers.iter().find(|peer| peer["node"] == 2)?["unanswered_ms"].as_u64()
    };
    let measured_ms = silence_ms().expect("node 2 is a member");
    wait_until("the leader has a new report", || silence_ms() > Some(measured_ms + 3_000));

    // The leader first expects node 2 back, and replies `BUSY`.
    let mut leader = cluster.node(1).connect();
    let large = largest_batch(0);
    wait_until("node 2 counts as gone", || leader.write(&large).error() == ErrorCode::NoSpace);
    leader.put(b"small", b"1").written();
    leader.delete(b"small").written();

    disk.empty();
    wait_until("the write fits", || !matches!(leader.write(&large).response, Response::Error(_)));
}

/// Guarantee: F7
#[test]
#[ignore = "long"]
fn small_majority_takes_the_largest_entries_that_fit() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let disks = ["second", "third"].map(|name| or_skip(SmallDisk::new(&dir.path().join(name), 64)));
    let [Some(second), Some(third)] = &disks else { return };
    let mut cluster = Cluster::at([vec![], second.wrap(), third.wrap()].map(Place::wrapped));
    cluster.nodes[1].data = second.at().to_owned();
    cluster.nodes[2].data = third.at().to_owned();
    form_under_node_1(&mut cluster);

    // The history of these overwrites exceeds the volumes.
    let mut leader = cluster.node(1).connect();
    for round in 0..8 {
        let value = largest_value(round);
        wait_until("the write fits", || match leader.put(b"a", &value).response {
            Response::Error(e) if e.effect == Effect::NotApplied => false,
            Response::Written { .. } => true,
            other => panic!("{other:?}"),
        });
    }
    cluster.settle();
    assert!(cluster.get(3, b"a") == Some(largest_value(7)));
}

/// Guarantee: F2
#[test]
#[ignore = "long"]
fn small_reserve_survives_a_burst_on_a_disk_that_was_just_filled() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let Some(disk) = or_skip(SmallDisk::new(&dir.path().join("small"), 1_024)) else { return };
    let wrap = disk.wrap();
    let wrap = Vec::from_iter(wrap.iter().map(String::as_str));
    let daemon = Daemon::start_under(&wrap, disk.at(), &[]);
    daemon.connect().put_patiently(b"k", b"v").written();
    wait_until("the reserve exists", || disk.outside("RESERVE").exists());

    // The burst is larger than the file, and arrives before the node has measured the disk again.
    let values = Vec::from_iter((0..8).map(largest_value));
    disk.fill(0);
    std::thread::scope(|scope| {
        for (key, value) in (0..).zip(&values) {
            let mut wire = daemon.connect();
            scope.spawn(move || wire.put(&[b'0' + key], value));
        }
    });
    drop(daemon);

    let daemon = Daemon::start_under(&wrap, disk.at(), &[]);
    let mut wire = daemon.connect();
    for key in b"01234567k" {
        wire.patiently(|wire| wire.delete(&[*key])).written();
    }
    assert!(wire.dump().is_empty());
    wait_until("the space returns", || {
        metric(&daemon, "beachd_disk_free_bytes") > (16 * MIB) as f64
    });
}
