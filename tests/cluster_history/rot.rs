//! Bit rot: bytes of one node's files change, while it is stopped or while it runs. The damage is
//! found and never served, the node says what to do, that works, and the others serve throughout.

use crate::faults::{ctl_until_done, fall_behind, installed, move_leader};
use crate::load::{Load, client, client_for, run_on};
use beachdb_client::ErrorCode;
use beachdb_sstable::format::MAGIC;
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use testkit::cluster::{Cluster, Node};
use testkit::{PATIENCE, Ran, beachctl, beachd_program, files, program, wait_until};

/// Values that end up in tables.
const LARGE: u32 = 40;

fn large(n: u32) -> (Vec<u8>, Vec<u8>) {
    (format!("large-{n}").into_bytes(), vec![n as u8; 100_000])
}

/// Compression would shrink the large values so much that the damage could miss them.
const SMALL: [&str; 6] = ["--memtable-size", "1MiB", "--cache", "1MiB", "--compression", "none"];

/// A cluster with small memtables and caches, so that there are tables, and they are read: by the
/// node that was meant.
fn cluster() -> Cluster {
    let mut cluster = Cluster::prepared(3);
    cluster.be_patient();
    cluster.args.extend(SMALL.map(str::to_owned));
    cluster
}

fn write_tables(cluster: &Cluster) {
    let mut writer = client(&cluster.endpoints());
    for (key, value) in (0..LARGE).map(large) {
        wait_until("it is written", || writer.put(&key, &value).is_ok());
    }
    wait_until("tables", || (1..=3).all(|node| of_kind(&cluster.node(node).data, "sst").len() > 1));
}

/// The files of a node with this extension, in the order of their names.
pub fn of_kind(data: &Path, extension: &str) -> Vec<PathBuf> {
    let mut found = files(data);
    found.retain(|path| path.extension().is_some_and(|e| e == extension));
    found
}

/// Flips a bit in the middle of a file's contents, in place: a process that has the file open sees
/// it, too.
pub fn rot(path: &Path) -> io::Result<()> {
    let bytes = fs::read(path)?;
    // A log ends with zeros, and a table that is being written may have nothing else yet.
    let content = bytes.iter().rposition(|byte| *byte != 0).ok_or(io::ErrorKind::UnexpectedEof)?;
    let at = content / 2;
    let file = File::options().write(true).open(path)?;
    file.write_all_at(&[bytes[at] ^ 0x10], at as u64)?;
    println!("{}: byte {at} of {}", path.display(), bytes.len());
    Ok(())
}

/// What the messages of the daemon and of `beachctl doctor` say: the copy is given up, and the node
/// comes back as a new member.
fn replace(cluster: &mut Cluster, load: &Load, victim: u64) {
    let data = &cluster.node(victim).data;
    let gave_up =
        program(beachd_program()).args(["rejoin", "--yes", "--data-dir"]).arg(data).output();
    let gave_up = gave_up.expect("beachd runs");
    assert!(gave_up.status.success(), "{}", String::from_utf8_lossy(&gave_up.stderr));
    cluster.spawn(victim);
    load.goes_on();
    let number = victim.to_string();
    wait_until("the replacement", || {
        ctl_until_done(cluster, &["member", "replace", &number]).starts_with("OK")
    });
    cluster.wait_ready(&[victim]);
    load.goes_on();
    has_all(cluster, victim);
}

fn has_all(cluster: &Cluster, node: u64) {
    for (key, value) in (0..LARGE).map(large) {
        assert_eq!(cluster.get(node, &key), Some(value), "{}", key.escape_ascii());
    }
}

/// Reads everything at a node with damaged tables. Returns how many reads were refused with the
/// name of the file. Damaged data is never served.
fn refused_reads(node: &Node) -> usize {
    // A new client each time, because a client that was redirected stays at the other node.
    let mut reader = client_for(&[node.listen.to_string()], PATIENCE);
    let mut refused = 0;
    for (key, value) in (0..LARGE).map(large) {
        match reader.get(&key) {
            Ok(found) => assert_eq!(found.map(|f| f.value.to_vec()), Some(value)),
            Err(e) => {
                let is_named = e.to_string().contains(".sst");
                assert!(e.code() == Some(ErrorCode::ReadError) && is_named, "{e}");
                refused += 1;
            }
        }
    }
    refused
}

#[test]
fn a_stopped_node_whose_log_or_manifest_rots_refuses_to_start_and_is_replaced_under_load() {
    run_on("rot of a stopped node", &mut cluster(), |cluster, load| {
        write_tables(cluster);
        load.may_rot();
        for (kind, victim) in [("rlog", cluster.leader()), ("manifest", cluster.follower())] {
            cluster.terminate(victim);
            let file = of_kind(&cluster.node(victim).data, kind).remove(0);
            rot(&file).expect("it rots");
            cluster.spawn(victim);
            let daemon =
                cluster.nodes[victim as usize - 1].daemon.as_mut().expect("it was started");
            assert_eq!(daemon.wait().and_then(|status| status.code()), Some(1), "{}", daemon.log());
            let log = daemon.log();
            let way_out =
                format!("beachd rejoin --data-dir {}", cluster.node(victim).data.display());
            for words in [file.to_str().expect("UTF-8"), "offset", "expected", &way_out] {
                assert!(log.contains(words), "`{words}` is not in: {log}");
            }
            load.goes_on();
            replace(cluster, load, victim);
        }
    });
}

/// It starts all the same: a table is looked at when it is read.
#[test]
fn a_stopped_node_whose_tables_rot_never_serves_that_and_is_replaced_under_load() {
    run_on("rot of a stopped node's tables", &mut cluster(), |cluster, load| {
        write_tables(cluster);
        load.may_rot();
        let victim = cluster.follower();
        cluster.terminate(victim);
        rot_new_tables(&cluster.node(victim).data, &mut BTreeSet::new());
        cluster.spawn(victim);
        cluster.wait_ready(&[victim]);
        wait_until("a read that meets it", || refused_reads(cluster.node(victim)) > 0);
        load.goes_on();
        cluster.terminate(victim);
        replace(cluster, load, victim);
    });
}

#[test]
fn a_running_node_never_serves_the_rot_of_its_tables_and_says_what_to_do() {
    run_on("rot of a running node", &mut cluster(), |cluster, load| {
        write_tables(cluster);
        load.may_rot();
        let victim = cluster.leader();
        let (mut rotten, mut refused) = (BTreeSet::new(), 0);
        wait_until("a read that meets it", || {
            rot_new_tables(&cluster.node(victim).data, &mut rotten);
            refused = refused_reads(cluster.node(victim));
            refused > 0
        });
        load.goes_on();
        // Damage in files that the node does not read while it runs is found by `verify`.
        for kind in ["rlog", "manifest"] {
            rot(&of_kind(&cluster.node(victim).data, kind)[0]).expect("it rots");
        }
        let one = cluster.node(victim).listen.to_string();
        let verify = ["--endpoints", &one, "--timeout", "20s", "verify"];
        let Ran { code, stdout, stderr } = beachctl(&verify, b"");
        let named = |kind: &&str| (stdout.clone() + &stderr).contains(*kind);
        let kinds = [".sst", ".rlog", ".manifest"];
        assert!(code == Some(1) && kinds.iter().all(named), "{stdout}{stderr}");
        let told = cluster.ctl(&["doctor"]);
        // Its lines are broken anywhere.
        let said = told.stdout.split_whitespace().collect::<Vec<_>>().join(" ");
        let advice = format!("beachctl member replace {victim}");
        assert!(told.code == Some(1) && said.contains(&advice), "{}", told.stdout);
        println!("{refused} of {LARGE} reads met it");
        cluster.terminate(victim);
        replace(cluster, load, victim);
    });
}

/// Rots the tables that a node has and `rotten` does not know yet: a compaction that had read its
/// inputs before they rotted still replaces them with a sound table.
fn rot_new_tables(data: &Path, rotten: &mut BTreeSet<PathBuf>) {
    rot_new(of_kind(data, "sst"), rotten);
}

fn rot_new(tables: Vec<PathBuf>, rotten: &mut BTreeSet<PathBuf>) {
    for table in tables {
        if rotten.contains(&table) {
            continue;
        }
        match rot(&table) {
            // Compacted away meanwhile, or not there yet.
            Err(e)
                if [io::ErrorKind::NotFound, io::ErrorKind::UnexpectedEof].contains(&e.kind()) => {}
            done => {
                done.expect("it rots");
                rotten.insert(table);
            }
        }
    }
}

/// Guarantee: F4
#[test]
fn a_leader_whose_tables_rot_gives_them_to_nobody_by_snapshot() {
    let mut cluster = Cluster::prepared(3);
    // With the usual 500 ms another node may soon lead on a busy machine, and send sound tables.
    let patient = ["--heartbeat", "50ms", "--election-timeout", "3s"];
    cluster.args = patient.iter().chain(&SMALL).map(|arg| (*arg).to_owned()).collect();
    run_on("rot and a snapshot", &mut cluster, |cluster, load| {
        write_tables(cluster);
        load.may_rot();
        let victim = cluster.leader();
        let behind = cluster.follower();
        fall_behind(cluster, behind);
        let mut rotten = BTreeSet::new();
        rot_new_tables(&cluster.node(victim).data, &mut rotten);
        move_leader(cluster, victim);
        rot_new_tables(&cluster.node(victim).data, &mut rotten);
        cluster.spawn(behind);
        wait_until("the sender or the receiver finds it", || {
            rot_new_tables(&cluster.node(victim).data, &mut rotten);
            let status = cluster.node(victim).status().unwrap_or_default();
            let waiting = &status["snapshots"]["waiting"][0];
            waiting["reason"].as_str().is_some_and(|why| why.contains(".sst"))
        });
        assert_eq!(installed(cluster, behind), 0);
        load.goes_on();
        // The leader finds it, too, and the third one leads.
        wait_until("the snapshot of another one", || installed(cluster, behind) > 0);
        cluster.wait_ready(&[behind]);
        cluster.terminate(victim);
        replace(cluster, load, victim);
    });
}

/// Rots the table that a node is being sent, unless `rotten` knows it. One that is complete may
/// have been checked, and rots later.
fn rot_incoming_table(node: &Node, rotten: &mut BTreeSet<PathBuf>) {
    let daemon = node.daemon.as_ref().expect("it runs");
    daemon.signal("STOP");
    wait_until("it stands still", || daemon.is_stopped());
    let mut tables = of_kind(&node.data, "tmp");
    tables.retain(|path| {
        let is_complete = || fs::read(path).is_ok_and(|bytes| bytes.ends_with(&MAGIC));
        path.to_string_lossy().ends_with(".sst.tmp") && !is_complete()
    });
    rot_new(tables, rotten);
    daemon.signal("CONT");
}

/// No read may fail here: what is installed is sound.
#[test]
fn a_snapshot_that_rots_on_its_way_in_is_refused_and_sent_again() {
    let mut cluster = cluster();
    // Each table is on its way for a while.
    cluster.args.extend(["--snapshot-rate", "4MiB"].map(str::to_owned));
    run_on("rot of a snapshot on its way in", &mut cluster, |cluster, load| {
        write_tables(cluster);
        let behind = cluster.follower();
        let (mut rotten, mut tries) = (BTreeSet::new(), 0..5);
        // All of it may come while this test stands still.
        while rotten.is_empty() && tries.next().is_some() {
            fall_behind(cluster, behind);
            cluster.spawn(behind);
            wait_until("a table is on its way", || {
                rot_incoming_table(cluster.node(behind), &mut rotten);
                !rotten.is_empty() || cluster.node(behind).field("ready") == "true"
            });
        }
        wait_until("it is refused", || {
            rot_incoming_table(cluster.node(behind), &mut rotten);
            let log = cluster.node(behind).log();
            log.lines().any(|line| line.contains("snapshot: refused") && line.contains(".sst.tmp"))
        });
        cluster.wait_ready(&[behind]);
        assert!(installed(cluster, behind) > 0, "it needs a snapshot");
        has_all(cluster, behind);
        load.goes_on();
    });
}
