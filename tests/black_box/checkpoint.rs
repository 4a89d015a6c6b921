//! Checkpoints of a cluster under load, a new cluster made of one and grown, and checks of files,
//! with the real binaries.

use beachdb::client::{AdminRequest, Client, ScanOptions};
use beachdb_base::NodeId;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::process::Output;
use std::sync::atomic::{AtomicBool, Ordering};
use testkit::client;
use testkit::cluster::Cluster;
use testkit::small_disk::SmallDisk;
use testkit::{Daemon, or_skip, program, refused, wait_for, wait_until};

fn beachd(args: &[&str]) -> Output {
    program(env!("CARGO_BIN_EXE_beachd")).args(args).output().expect("it runs")
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// All keys and values that a node has.
fn contents(at: SocketAddr) -> BTreeMap<Vec<u8>, Vec<u8>> {
    let mut client = client(at);
    let mut all = BTreeMap::new();
    for entry in client.scan(ScanOptions::default()) {
        let entry = entry.expect("a scan");
        all.insert(entry.key.to_vec(), entry.value.to_vec());
    }
    all
}

/// ADMIN until it is done: what must come first (a commit in the term, catching up) takes a moment.
pub fn admin(at: SocketAddr, request: AdminRequest<'_>) {
    wait_for("the request", || {
        client(at).admin(&request).inspect_err(|e| assert!(e.safe_to_retry(), "{e}"))
    });
}

/// Guarantee: B4
#[test]
#[ignore = "long"]
fn a_checkpoint_taken_under_load_becomes_a_cluster_that_grows_and_knows_the_old_one_no_more() {
    let mut old = Cluster::prepared(3);
    old.be_patient();
    old.args.extend(["--memtable-size", "1MiB"].map(str::to_owned));
    old.form();
    let leader = old.leader();
    let at = old.node(leader).listen;
    let value = |n: u64| format!("{n:08}").repeat(50).into_bytes();
    let stop = AtomicBool::new(false);
    let temp = tempfile::tempdir().expect("a temporary directory");
    let copy = temp.path().join("copy");
    let copy_text = copy.to_str().expect("UTF-8");
    let (before, written) = std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            let mut client = client(at);
            // Another node may lead after a pause of the machine.
            let mut session = client.session().expect("a session");
            let mut n = 0;
            while !stop.load(Ordering::Relaxed) {
                session.put(format!("key{n:08}").as_bytes(), &value(n)).expect("a put");
                n += 1;
            }
            n
        });
        let mut other = client(at);
        let newest = |client: &mut Client| {
            let mut n = 0_u64;
            while client.get(format!("key{n:08}").as_bytes()).expect("a get").is_some() {
                n += 50;
            }
            n.saturating_sub(50)
        };
        let mut before = 0;
        while before < 500 {
            before = newest(&mut other);
        }
        admin(at, AdminRequest::Checkpoint { dir: copy_text });
        stop.store(true, Ordering::Relaxed);
        (before, writer.join().expect("the writer"))
    });
    let checked = beachd(&["verify", "--data-dir", copy_text]);
    assert!(checked.status.success(), "{}", text(&checked.stderr));
    assert!(text(&checked.stdout).contains("a checkpoint"), "{}", text(&checked.stdout));

    // A new cluster, of one, in the place of a node of a cluster to come.
    let mut new = Cluster::prepared(3);
    new.be_patient();
    new.spawn_with(1, &["restore", "--from", copy_text, "--cluster-id", "lake"]);
    new.wait_ready(&[1]);
    let log = new.node(1).log();
    assert!(
        log.contains("restore: done, this node is the only member of a new cluster cluster=lake"),
        "{log}"
    );
    let found = contents(new.node(1).listen);
    // A prefix of what was written one after the other, with everything from before the checkpoint
    // was asked for.
    let count = found.len() as u64;
    assert!(before < count && count <= written, "{before} {count} {written}");
    for n in 0..count {
        assert_eq!(found.get(format!("key{n:08}").as_bytes()), Some(&value(n)), "key {n}");
    }
    // Two join, catch up, and hold the same.
    for n in [2, 3] {
        new.spawn_with(n, &["--cluster-id", "lake", "--join"]);
        let peer_address = new.node(n).peer.to_string();
        let first = new.node(1).listen;
        wait_until("it listens", || new.node(n).status().is_some());
        admin(first, AdminRequest::Add { node: NodeId(n), peer_address: &peer_address });
        new.wait_ready(&[n]);
        admin(first, AdminRequest::Promote(NodeId(n)));
    }
    client(new.node(1).listen).put(b"anew", b"1").expect("a put");
    new.kill(1);
    // A supervisor that runs the same command again is told so, and nothing is lost.
    let again = ["restore", "--from", copy_text, "--cluster-id", "lake"];
    let (code, said) = refused(&new.node(1).data, &again);
    assert!(code == Some(1) && said.contains("without `restore`"), "{code:?}: {said}");
    // The other two are a majority, and go on.
    wait_for("a write", || client(new.node(2).listen).put(b"anew", b"2"));
    let survivors = contents(new.node(3).listen);
    let mut expected = found;
    expected.insert(b"anew".to_vec(), b"2".to_vec());
    assert!(survivors == expected, "{} keys, expected {}", survivors.len(), expected.len());
    // A member of the old cluster is a stranger here.
    let stranger = old.node(leader).peer.to_string();
    let refused = client(new.node(2).listen)
        .admin(&AdminRequest::Add { node: NodeId(9), peer_address: &stranger });
    let refused = refused.expect_err("another cluster's").to_string();
    assert!(refused.to_lowercase().contains("cluster"), "{refused}");
}

/// Guarantee: B5
#[test]
#[ignore = "long"]
fn damage_is_told_by_file_and_offset_with_exit_code_1() {
    let cluster = Cluster::start(1);
    let node = cluster.node(1);
    let mut client = client(node.listen);
    for n in 0..200_u32 {
        client.put(format!("key{n:04}").as_bytes(), &[n as u8; 400]).expect("a put");
    }
    client.admin(&AdminRequest::Checkpoint { dir: "copies/one" }).expect("a checkpoint");
    let error = client.admin(&AdminRequest::Checkpoint { dir: "copies/one" }).unwrap_err();
    assert!(error.to_string().contains("exists already"), "{error}");
    let data = node.data.to_str().expect("UTF-8").to_owned();
    let online = beachd(&["verify", "--data-dir", &data]);
    assert_eq!(online.status.code(), Some(1));
    assert!(text(&online.stderr).contains("beachctl verify"), "{}", text(&online.stderr));
    client.admin(&AdminRequest::Verify { rate: 0 }).expect("a check");
    let status = wait_for("the end of the check", || {
        let status: serde_json::Value =
            serde_json::from_str(&client.status().expect("a status")).expect("JSON");
        if status["verify"]["done"] == true { Ok(status["verify"].clone()) } else { Err(status) }
    });
    assert_eq!(status["damaged"], 0, "{status}");
    assert!(status["tables"].as_u64() > Some(0) && status["segments"].as_u64() > Some(0));
    // The copy has links to the same bytes: they are damaged for both.
    let engine = node.data.join("copies/one/engine");
    let table = std::fs::read_dir(&engine)
        .expect("it is there")
        .map(|entry| entry.expect("an entry").path())
        .find(|path| path.extension().is_some_and(|e| e == "sst"))
        .expect("a table");
    let mut bytes = std::fs::read(&table).expect("it is ours");
    let middle = bytes.len() / 3;
    bytes[middle] ^= 1;
    std::fs::write(&table, bytes).expect("it is ours");
    let copy = format!("{data}/copies/one");
    let checked = beachd(&["verify", "--data-dir", &copy]);
    let said = text(&checked.stderr);
    assert_eq!(checked.status.code(), Some(1), "{said}");
    assert!(said.contains(".sst") && said.contains("at offset"), "{said}");
    let never = cluster.dir.path().join("never");
    for how in ["--no-start", "--insecure"] {
        let (code, said) =
            refused(&never, &["restore", "--from", &copy, "--cluster-id", "lake", how]);
        assert_eq!(code, Some(1), "{said}");
        assert!(said.contains("at offset"), "{said}");
        assert!(!never.exists());
    }
}

/// A checkpoint without enough space fails before the first copy, and the client does not retry it.
/// Guarantee: B9
#[test]
fn checkpoint_without_room_is_tried_once() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let Some(disk) = or_skip(SmallDisk::new(&dir.path().join("small"), 16)) else { return };
    let wrap = disk.wrap();
    let wrap: Vec<&str> = wrap.iter().map(String::as_str).collect();
    let daemon = Daemon::start_under(&wrap, &dir.path().join("data"), &[]);
    let mut client = client(daemon.listen);
    // Bytes that cannot be compressed.
    let mut state = 1_u64;
    let mut next = || {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (state >> 56) as u8
    };
    for key in 0..5 {
        let value: Vec<u8> = std::iter::repeat_with(&mut next).take(4 << 20).collect();
        client.put(&[key], &value).expect("a put");
    }
    let free = disk.free();
    let target = disk.at().join("monday");
    let request = AdminRequest::Checkpoint { dir: target.to_str().expect("UTF-8") };
    let error = client.admin(&request).expect_err("there is no room");
    assert!(error.to_string().contains(" bytes are needed, and "), "{error}");
    assert!(!error.safe_to_retry(), "{error}");
    let tries = || daemon.log().matches("checkpoint: failed").count();
    wait_until("the line in the log", || tries() > 0);
    assert_eq!(tries(), 1, "{}", daemon.log());
    let left: Vec<_> = std::fs::read_dir(disk.outside("")).expect("it is ours").collect();
    assert!(left.is_empty() && disk.free() == free, "{left:?}");
    daemon.connect().put(b"more", b"v").written();
}
