//! Clients fill the kernel's queues of a node with 128 MiB. Only version 2 of cgroups charges the
//! node for them. Under version 1, the long tests check its heap alone.

use beachdb_base::SequenceNumber;
use beachdb_proto::{Opcode, Request};
use std::io::Write;
use std::time::Duration;
use testkit::cgroup::MemoryCgroup;
use testkit::{Daemon, Wire, batch_of, batch_ref, frame_of, let_time_pass, or_skip, wait_until};

/// Runs `load` against a node in a cgroup. The node must survive, and serve after the load.
fn survives(load: impl FnOnce(&Daemon)) {
    testkit::raise_open_file_limit();
    let Some(group) = or_skip(MemoryCgroup::new(128 << 20)) else { return };
    let dir = tempfile::tempdir().expect("a temporary directory");
    let wrap = group.wrap();
    let mut daemon = Daemon::start_under(&wrap.each_ref().map(String::as_str), dir.path(), &[]);
    load(&daemon);
    assert_eq!(group.killed(), Some(0));

    wait_until("the node has closed the connections", || daemon.sockets() < 10);
    daemon.connect().put_patiently(b"k", &vec![8; 1 << 20]).written();
    daemon.assert_alive();
}

/// Connects `count` clients. None of them may be refused.
fn crowd(daemon: &Daemon, count: usize) -> Vec<Wire> {
    let connect = |_| {
        let mut wire = daemon.connect();
        wire.ask(&Request::Ping);
        wire
    };
    (0..count).map(connect).collect()
}

fn put_frames(count: u64, value_bytes: usize) -> Vec<u8> {
    let batch = batch_of(&[(b"k", &vec![7; value_bytes][..])]);
    let put = Request::Write { opcode: Opcode::Write, batch: batch_ref(&batch) };
    (1..=count).flat_map(|id| frame_of(&put, id)).collect()
}

/// Each client sends what the kernel takes of `bytes`, while the node does not run.
fn burst(daemon: &Daemon, crowd: &mut [Wire], bytes: &[u8]) {
    daemon.signal("STOP");
    wait_until("the node has stopped", || daemon.is_stopped());
    for wire in crowd {
        wire.socket.set_nonblocking(true).expect("it is open");
        assert!(wire.socket.write(bytes).expect("the socket is empty") > 0);
    }
    daemon.signal("CONT");
    let_time_pass(Duration::from_secs(3));
}

/// The bytes that the node has not read from its clients.
fn unread_bytes(daemon: &Daemon) -> usize {
    let port = format!(":{:04X}", daemon.listen.port());
    let unread = |line: &str| {
        let fields = Vec::from_iter(line.split_whitespace());
        let (_, bytes) = fields[4].split_once(':').filter(|_| fields[1].ends_with(&port))?;
        usize::from_str_radix(bytes, 16).ok()
    };
    let table = std::fs::read_to_string("/proc/net/tcp").expect("it is Linux");
    table.lines().filter_map(unread).sum()
}

/// Guarantee: M16
#[test]
fn small_queues_apply_before_a_connection_is_accepted() {
    // In its own mount namespace, the node sees a group of version 2 with 128 MiB.
    let script = r#"mount -t tmpfs group /sys/fs/cgroup && cd /sys/fs/cgroup &&
        echo 134217728 > memory.max && echo sock 0 > memory.stat && echo 0::/ > own &&
        { grep -q ^0:: /proc/$$/cgroup || mount --bind own /proc/$$/cgroup; } &&
        cd / && exec "$@""#;
    let wrap = ["unshare", "--mount", "sh", "-c", script, "sh"];
    let probe = std::process::Command::new(wrap[0]).args(&wrap[1..]).arg("true").output();
    if !probe.is_ok_and(|output| output.status.success()) {
        return testkit::skip(testkit::Ability::Mounts, "cannot show the node a cgroup");
    }

    let dir = tempfile::tempdir().expect("a temporary directory");
    let daemon = Daemon::start_under(&wrap, dir.path(), &[]);
    daemon.connect().put_patiently(b"k", b"v").written();
    daemon.signal("STOP");
    wait_until("the node has stopped", || daemon.is_stopped());
    let mut early = daemon.connect();
    let frame = put_frames(1, 1 << 20);
    let (begun, rest) = frame.split_at(16 << 10);
    early.send_raw(begun);
    wait_until("some bytes have arrived", || unread_bytes(&daemon) > 1_000);
    assert!(unread_bytes(&daemon) < begun.len());

    daemon.signal("CONT");
    early.send_raw(rest);
    early.reply().written();
}

/// Guarantee: M16
#[test]
#[ignore = "long"]
fn crowd_begins_large_writes_at_once() {
    survives(|daemon| burst(daemon, &mut crowd(daemon, 2_000), &put_frames(1, 200_000)));
}

/// Guarantee: M16
#[test]
#[ignore = "long"]
fn fast_writers_continue_while_the_node_is_paused() {
    survives(|daemon| {
        // The kernel enlarges the queue of a socket that is read quickly.
        let mut writers = crowd(daemon, 80);
        for wire in &mut writers {
            wire.put_patiently(b"k", &vec![7; 2 << 20]).written();
        }
        burst(daemon, &mut writers, &put_frames(4, 1 << 20));
    });
}

/// `count` clients ask for this many replies of 100 KB, and read none.
fn stall(daemon: &Daemon, count: usize, replies: u64) -> Vec<Wire> {
    daemon.connect().put_patiently(b"k", &vec![7; 100_000]).written();
    let get = Request::Get { key: b"k", snapshot: SequenceNumber::ZERO };
    let gets = Vec::from_iter((1..=replies).flat_map(|id| frame_of(&get, id)));
    let mut readers = crowd(daemon, count);
    readers.iter_mut().for_each(|wire| wire.send_raw(&gets));
    let_time_pass(Duration::from_secs(15));
    readers
}

/// Guarantee: M16
#[test]
#[ignore = "long"]
fn few_clients_read_none_of_their_large_replies() {
    survives(|daemon| drop(stall(daemon, 120, 40)));
}

/// Guarantee: M16
#[test]
#[ignore = "long"]
fn crowd_reads_none_of_its_replies() {
    survives(|daemon| drop(stall(daemon, 2_000, 2)));
}
