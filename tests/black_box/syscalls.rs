//! What the system answers to a daemon is changed by `strace`, by limits, or in its C library: each
//! fault has the consequence that `docs/internals/testing.md` lists, and nothing acknowledged is
//! lost.

use beachdb_base::SequenceNumber;
use beachdb_base::limits::MAX_VALUE_BYTES;
use beachdb_proto::{Effect, ErrorCode, Opcode, Request, Response};
use std::collections::BTreeSet;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::Duration;
use testkit::cgroup::MemoryCgroup;
use testkit::cluster::Cluster;
use testkit::preload::{CLOCKS, HANGING_SPACE, SHORT_WRITES, preload};
use testkit::strace::{Strace, killed_at, probe};
use testkit::{Daemon, Reply, Wire, files, has_program, or_skip, wait_for, wait_until};

const ARGS: &[&str] = &["--memtable-size", "1MiB"];

fn key(n: u32) -> Vec<u8> {
    format!("key{n:06}").into_bytes()
}

fn fill(client: &mut Wire, keys: std::ops::Range<u32>) {
    keys.for_each(|n| client.put(&key(n), b"acknowledged").written());
}

/// Starts again, without faults, and finds them.
fn assert_all_there(data: &Path, keys: u32) {
    let mut daemon = Daemon::start(data, ARGS);
    let mut client = daemon.connect();
    let missing: Vec<u32> = (0..keys).filter(|n| client.get(&key(*n)).is_none()).collect();
    assert!(missing.is_empty(), "of {keys} acknowledged keys these are lost: {missing:?}");
    daemon.assert_well();
}

fn get(client: &mut Wire, n: u32) -> Reply {
    client.ask(&Request::Get { key: &key(n), snapshot: SequenceNumber::ZERO })
}

/// It ends because a sync failed, and has not tried that one again.
fn assert_stopped_by_a_sync(daemon: &mut Daemon, strace: &Strace) {
    assert_eq!(daemon.wait().expect("it stops").code(), Some(1), "{}", daemon.log());
    let log = daemon.log();
    assert!(log.contains("fatal: ") && log.contains("fdatasync"), "{log}");
    // The kernel says it once and takes the pages for clean: a second try would succeed and mean
    // nothing.
    let failed = strace.injected();
    let file = |line: &String| Some(line.split_once('<')?.1.split_once('>')?.0.to_owned());
    let named: Vec<String> = failed.iter().filter_map(file).collect();
    let once: BTreeSet<&String> = named.iter().collect();
    assert!(!failed.is_empty() && once.len() == named.len(), "{failed:#?}");
}

#[test]
fn a_failed_sync_stops_the_daemon_and_is_not_tried_again() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let data = dir.path().join("data");
    let mut daemon = Daemon::start(&data, ARGS);
    let mut client = daemon.connect();
    fill(&mut client, 0..50);
    daemon.wait_for_time_mark();
    let Some(strace) = or_skip(Strace::inject(daemon.pid(), "fsync,fdatasync", "error=EIO", &[]))
    else {
        return;
    };
    let batch = testkit::batch_of(&[(b"not durable", b"")]);
    let put = Request::Write { opcode: Opcode::Put, batch: testkit::batch_ref(&batch) };
    client.send(&put).expect("it reads");
    // It may say so before it ends, or just end.
    if let Ok(Some(reply)) = client.receive() {
        let Response::Error(error) = reply.response else { panic!("{:?}", reply.response) };
        assert_eq!(error.effect, Effect::Unknown, "{error}");
    }
    assert_stopped_by_a_sync(&mut daemon, &strace);
    assert_all_there(&data, 50);
}

#[test]
fn a_failed_sync_of_the_manifest_or_of_a_table_stops_the_daemon_as_well() {
    // The first ones: no table is there yet.
    for file in ["0000000000000001.manifest", "0000000000000002.sst"] {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let data = dir.path().join("data");
        let mut daemon = Daemon::start(&data, ARGS);
        let only = [data.join("engine").join(file)];
        let Some(strace) =
            or_skip(Strace::inject(daemon.pid(), "fsync,fdatasync", "error=EIO", &only))
        else {
            return;
        };
        let acknowledged = fill_large(&daemon, 0, 1_000);
        assert_stopped_by_a_sync(&mut daemon, &strace);
        assert_all_there(&data, acknowledged);
    }
}

#[test]
fn a_slow_sync_holds_up_its_write_and_no_read() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let data = dir.path().join("data");
    let mut daemon = Daemon::start(&data, &["--heartbeat", "1s", "--election-timeout", "10s"]);
    let (mut writer, mut reader) = (daemon.connect(), daemon.connect());
    fill(&mut writer, 0..10);
    // The sync lasts until strace detaches.
    let Some(strace) =
        or_skip(Strace::inject(daemon.pid(), "fsync,fdatasync", "delay_enter=600000000", &[]))
    else {
        return;
    };
    let batch = testkit::batch_of(&[(&key(10), b"acknowledged")]);
    let put = Request::Write { opcode: Opcode::Put, batch: testkit::batch_ref(&batch) };
    writer.send(&put).expect("it reads");
    wait_until("the sync", || strace.has_entered());
    (0..10).for_each(|n| assert!(reader.get(&key(n)).is_some()));
    writer.socket.set_nonblocking(true).expect("a socket");
    let early = writer.receive().map_err(|e| e.kind());
    assert!(matches!(early, Err(std::io::ErrorKind::WouldBlock)), "before the sync: {early:?}");
    writer.socket.set_nonblocking(false).expect("a socket");
    drop(strace);
    writer.reply().written();
    daemon.assert_well();
}

/// A stop does not wait for helper threads, because a compaction may take minutes.
#[test]
fn a_stop_does_not_wait_for_a_helper_thread() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let Some(library) = or_skip(preload(dir.path(), HANGING_SPACE)) else { return };
    let daemon = Daemon::start_under(&["env", &library], &dir.path().join("data"), ARGS);
    wait_until("a thread hangs", || daemon.log().contains("hangs"));
    let (status, took) = daemon.terminate();
    assert!(status.success() && took < Duration::from_secs(30), "{status} after {took:?}");
}

#[test]
fn no_space_for_the_log_refuses_writes_until_there_is_some() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let data = dir.path().join("data");
    let mut daemon = Daemon::start(&data, ARGS);
    let mut client = daemon.connect();
    fill(&mut client, 0..50);
    let calls = "pwrite64,pwritev,write,fallocate,ftruncate";
    let logs: Vec<PathBuf> = files(&data.join("raft"));
    let Some(strace) = or_skip(Strace::inject(daemon.pid(), calls, "error=ENOSPC", &logs)) else {
        return;
    };
    // The first one is in the log's hands before it is known: it waits for space.
    let mut refused = client.put(b"more", b"").response;
    if matches!(&refused, Response::Error(e) if e.effect == Effect::Unknown) {
        refused = client.put(b"more", b"").response;
    }
    let Response::Error(error) = refused else { panic!("{refused:?}") };
    assert_eq!((error.code, error.effect), (ErrorCode::NoSpace, Effect::NotApplied), "{error}");
    assert!(client.get(&key(0)).is_some(), "reads go on");
    drop(strace);
    wait_until("it takes writes again by itself", || {
        matches!(client.put(b"more", b"").response, Response::Written { .. })
    });
    daemon.assert_well();
    daemon.kill();
    assert_all_there(&data, 50);
}

#[test]
fn a_failed_read_of_a_table_is_an_error_of_that_read_only() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let data = dir.path().join("data");
    let tables = || -> Vec<PathBuf> {
        let is_table = |path: &PathBuf| path.extension().is_some_and(|e| e == "sst");
        files(&data).into_iter().filter(is_table).collect()
    };
    let daemon = Daemon::start(&data, ARGS);
    let mut client = daemon.connect();
    fill(&mut client, 0..50);
    let mut padding = 0_u32;
    wait_until("a table", || {
        // Where it is asked for patience, the next one will do.
        client.put(format!("padding{padding}").as_bytes(), &[7; 100_000]);
        padding += 1;
        !tables().is_empty()
    });
    // Its keys are read from memory until it is installed, and from another table after a
    // compaction.
    daemon.wait_for_rest(&data);
    daemon.terminate();
    // Nothing of it is in a cache now.
    let mut daemon = Daemon::start(&data, ARGS);
    let mut client = daemon.connect();
    client.put(b"newer", b"in memory").written();
    let Some(strace) =
        or_skip(Strace::inject(daemon.pid(), "pread64,preadv", "error=EIO", &tables()))
    else {
        return;
    };
    let reply = get(&mut client, 7).response;
    let Response::Error(error) = reply else { panic!("{reply:?}") };
    assert_eq!(error.code, ErrorCode::ReadError, "{error}");
    assert!(error.message.contains(".sst"), "{error}");
    assert_eq!(client.get(b"newer").as_deref(), Some(&b"in memory"[..]));
    client.put(b"newest", b"").written();
    drop(strace);
    assert_eq!(client.get(&key(7)).as_deref(), Some(&b"acknowledged"[..]), "it was not for ever");
    daemon.assert_well();
}

#[test]
fn killed_in_its_first_syncs_and_in_later_ones_it_loses_nothing_acknowledged() {
    if or_skip(probe()).is_none() {
        return;
    }
    let dir = tempfile::tempdir().expect("a temporary directory");
    let data = dir.path().join("data");
    let mut acknowledged = 0;
    // The first ones are those of a directory that is being made.
    for nth in (1..=8).chain([12, 20, 40]) {
        let wrap = killed_at("fsync,fdatasync", nth);
        let wrap: Vec<&str> = wrap.iter().map(String::as_str).collect();
        let Ok(mut daemon) = Daemon::try_start(&wrap, &data, ARGS) else { continue };
        let mut client = daemon.connect();
        let mut put = |n| {
            let batch = testkit::batch_of(&[(&key(n), b"acknowledged")]);
            let put = Request::Write { opcode: Opcode::Put, batch: testkit::batch_ref(&batch) };
            client.send(&put).is_ok() && matches!(client.receive(), Ok(Some(_)))
        };
        while put(acknowledged) {
            acknowledged += 1;
        }
        assert_eq!(daemon.wait().expect("it was killed").code(), None, "{}", daemon.log());
    }
    assert!(acknowledged > 30, "{acknowledged} writes are few");
    assert_all_there(&data, acknowledged);
}

/// A system may write less than it is given, and whoever wrote has to go on where it stopped.
#[test]
fn writes_that_are_cut_short_are_completed_and_nothing_is_lost() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let data = dir.path().join("data");
    let Some(library) = or_skip(preload(dir.path(), SHORT_WRITES)) else { return };
    let mut daemon = Daemon::start_under(&["env", &library], &data, ARGS);
    let mut client = daemon.connect();
    fill(&mut client, 0..50);
    // Too large for the memory through which the log takes small ones; and memtables of 1 MiB
    // become tables.
    let large = |n: u8| (format!("large{n}").into_bytes(), vec![n; 300_000]);
    for (key, value) in (0..12).map(large) {
        wait_until("a large write", || {
            matches!(client.put(&key, &value).response, Response::Written { .. })
        });
    }
    daemon.assert_well();
    assert!(daemon.log().contains("short writes"), "it does not write by this library");
    daemon.kill();
    let daemon = Daemon::start(&data, ARGS);
    let mut client = daemon.connect();
    for (key, value) in (0..12).map(large) {
        assert!(client.get(&key) == Some(value), "{} is another one", key.escape_ascii());
    }
    daemon.kill();
    assert_all_there(&data, 50);
}

/// Writes large values from key `first` on until so many are acknowledged or nobody answers;
/// returns how many were.
fn fill_large(daemon: &Daemon, first: u32, many: u32) -> u32 {
    let Ok(mut client) = Wire::connect(daemon.listen) else { return 0 };
    for done in 0..many {
        let batch = testkit::batch_of(&[(&key(first + done), &[7; 60_000])]);
        let put = Request::Write { opcode: Opcode::Put, batch: testkit::batch_ref(&batch) };
        let is_written = wait_for("a write or the end", || {
            match client.send(&put).and_then(|_| client.receive()) {
                Ok(Some(Reply { response: Response::Written { .. }, .. })) => Ok(true),
                Ok(Some(refusal)) => Err(format!("{:?}", refusal.response)),
                _ => Ok(false),
            }
        });
        if !is_written {
            return done;
        }
    }
    many
}

/// With enough memory it serves. With less it ends, in its start or later, and says what it could
/// not have.
#[test]
fn without_enough_memory_it_says_so_and_loses_nothing_acknowledged() {
    const WRITES: u32 = 100;
    if !has_program("prlimit", "util-linux") {
        return;
    }
    let dir = tempfile::tempdir().expect("a temporary directory");
    let data = dir.path().join("data");
    let (mut acknowledged, mut serves) = (0, false);
    for mib in (16..=512_u64).step_by(8) {
        let limit = format!("--as={}", mib << 20);
        let wrap = ["prlimit", "--core=0", &limit, "--"];
        let log = match Daemon::try_start(&wrap, &data, ARGS) {
            Ok(mut daemon) => {
                let done = fill_large(&daemon, acknowledged, WRITES);
                acknowledged += done;
                serves = done == WRITES;
                if serves {
                    break;
                }
                assert!(daemon.wait().is_some(), "{mib} MiB: it hangs: {}", daemon.log());
                daemon.log()
            }
            Err(log) => log,
        };
        // Where not even the program can be loaded, the kernel says nothing.
        // The others are Rust's, ours, and those of glibc, whose own words depend on what it lacked
        // memory for.
        let reasons = [
            "memory allocation of",
            "os error 11",
            "os error 12",
            "shared libraries",
            "out of memory",
            "annot allocate",
        ];
        let says = reasons.iter().any(|reason| log.contains(reason));
        assert!(says || log.is_empty(), "{mib} MiB: {log}");
    }
    assert!(serves, "512 MiB are not enough");
    assert_all_there(&data, acknowledged);
}

#[test]
#[ignore = "long"]
fn killed_for_the_memory_of_its_cgroup_it_loses_nothing_acknowledged() {
    let Some(group) = or_skip(MemoryCgroup::new(64 << 20)) else { return };
    let dir = tempfile::tempdir().expect("a temporary directory");
    let data = dir.path().join("data");
    let wrap = group.wrap();
    // No flush makes room.
    let args = ["--memtable-size", "1GiB"];
    let mut daemon = Daemon::start_under(&wrap.each_ref().map(String::as_str), &data, &args);
    let acknowledged = fill_large(&daemon, 0, 10_000);
    let code = daemon.wait().expect("it is killed").code();
    assert_eq!((code, group.killed()), (None, Some(1)), "{}", daemon.log());
    assert!(acknowledged > 0, "killed before its first write");
    assert_all_there(&data, acknowledged);
}

/// With the bounds of a machine that has much, the replies alone would take more memory than there
/// is.
#[test]
fn clients_that_send_much_and_take_nothing_do_not_have_it_killed_for_the_memory_of_its_cgroup() {
    let Some(group) = or_skip(MemoryCgroup::new(512 << 20)) else { return };
    let _alone = crate::alone();
    let dir = tempfile::tempdir().expect("a temporary directory");
    let wrap = group.wrap();
    let args = ["--memtable-size", "1MiB", "--cache", "4MiB"];
    let data = dir.path().join("data");
    let mut daemon = Daemon::start_under(&wrap.each_ref().map(String::as_str), &data, &args);
    let largest = vec![7; MAX_VALUE_BYTES];
    daemon.connect().put_patiently(b"largest", &largest).written();
    let get = Request::Get { key: b"largest", snapshot: SequenceNumber::ZERO };
    let gets: Vec<u8> = (1..=4).flat_map(|id| testkit::frame_of(&get, id)).collect();
    let put = |id, value: &[u8]| {
        let batch = testkit::batch_of(&[(b"large", value)]);
        let put = Request::Write { opcode: Opcode::Put, batch: testkit::batch_ref(&batch) };
        testkit::frame_of(&put, id)
    };
    let puts: Vec<u8> = (1..=8).flat_map(|id| put(id, &largest[..1 << 20])).collect();
    let mut half = put(1, &largest);
    half.pop();
    let mut silent = Vec::new();
    for (words, clients) in [(&gets, 20), (&half, 8), (&puts, 4)] {
        for _ in 0..clients {
            let mut client = daemon.connect();
            client.socket.set_write_timeout(Some(Duration::from_millis(100))).expect("a timeout");
            // The server may not read all of it.
            drop(client.socket.write_all(words));
            silent.push(client);
        }
    }
    wait_until("answering all, and closing some of those who take no replies", || {
        testkit::metric(&daemon, r#"beachd_connections_closed_total{reason="slow_reader"}"#) >= 1.0
            && testkit::metric(&daemon, "beachd_queue_requests") < 1.0
    });
    daemon.assert_well();
    assert_eq!(group.killed(), Some(0), "{}", daemon.log());
}

/// Wall time is in no decision: elections and deadlines go by the monotonic clock. A jump shows in
/// the logs and nowhere else.
#[test]
fn a_cluster_whose_wall_clocks_jump_goes_on_and_only_its_logs_show_it() {
    // Seconds, a century ahead or half of one back, and how lines of the log begin then.
    const JUMPS: [(&str, &str); 3] =
        [("3155760000", "[21"), ("-1577880000", "[19"), ("3155760000", "[21")];
    let mut cluster = Cluster::prepared(3);
    let Some(library) = or_skip(preload(cluster.dir.path(), CLOCKS)) else { return };
    let dir = cluster.dir.path().to_owned();
    let clock = |id: u64| dir.join(format!("clock{id}"));
    for node in &mut cluster.nodes {
        let clock = format!("WALL_CLOCK={}", clock(node.id).display());
        node.wrap = ["env", &library, &clock].map(str::to_owned).to_vec();
    }
    cluster.form();
    cluster.put(b"k", b"before");
    for (id, (seconds, _)) in (1..).zip(JUMPS) {
        std::fs::write(clock(id), seconds).expect("a file of ours");
    }
    let everybody_has = |cluster: &Cluster, value: &[u8]| {
        (1..=3).for_each(|id| assert_eq!(cluster.get(id, b"k").as_deref(), Some(value)));
    };
    everybody_has(&cluster, b"before");
    cluster.put(b"k", b"after");
    everybody_has(&cluster, b"after");
    let old = cluster.leader();
    cluster.kill(old);
    cluster.put(b"k", b"under another leader");
    let next = cluster.leader();
    let (_, century) = JUMPS[next as usize - 1];
    wait_until("its log has its time", || {
        cluster.node(next).log().lines().any(|line| line.starts_with(century))
    });
    cluster.spawn(old);
    cluster.wait_ready(&[1, 2, 3]);
    everybody_has(&cluster, b"under another leader");
}
