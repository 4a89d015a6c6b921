//! Rolling upgrades, from a `beachd` that is built of an earlier commit.
//!
//! ```text
//!   git archive OLD ─► target/upgrade/OLD/src ─► cargo build ─► target/upgrade/OLD/beachd
//! ```
//!
//! A clone without the commit skips the test.
//!
//! The rule is in `proto-spec/peer.md` (*Versions and features*): two versions whose HELLO ranges
//! meet run in one cluster, so nodes are upgraded one by one, and one can go back as long as
//! nothing new was used.

mod etcd;

use crate::load::{Habits, Load, any_seed, client, given_seed, run_seeded};
use beachdb_client::table::{RowRange, Table};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Mutex;
use testkit::cluster::Cluster;
use testkit::{Ability, beachctl, or_skip};

/// Version 0.1.0.
const FIRST: &str = "6bc37d919fdc2195577f9407781b53921ebbfe41";
/// The release with which CI compares this build: version 0.6.0.
pub const LAST: &str = "57b8967e12c7e8708bcf896e4d54db3204a334af";

pub fn repository() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).expect("this package is in `tests`")
}

/// Builds `beachd` of an earlier commit, with `beachctl` beside it, unless an earlier run did.
pub fn build(commit: &str) -> Result<PathBuf, testkit::Lack> {
    // Two tests may need the same commit.
    static BUILDING: Mutex<()> = Mutex::new(());
    let _building = BUILDING.lock().expect("no other build has failed");
    let upgrade = repository().join("target/upgrade");
    let (at, program) = (upgrade.join(commit), upgrade.join(commit).join("beachd"));
    let names = ["beachctl", "beachd"];
    if names.iter().all(|name| at.join(name).exists()) {
        return Ok(program);
    }
    let git = |args: &[&str]| {
        let mut git = Command::new("git");
        git.current_dir(repository()).args(args).stderr(Stdio::null());
        git
    };
    let there = git(&["cat-file", "-e", &format!("{commit}^{{commit}}")]).status();
    if !there.is_ok_and(|status| status.success()) {
        return Err(Ability::GitHistory.lacking(format!("commit {commit} is missing")));
    }
    let sources = at.join("src");
    std::fs::create_dir_all(&sources).expect("a directory below target");
    let mut archive = git(&["archive", commit]).stdout(Stdio::piped()).spawn().expect("git runs");
    let tar = archive.stdout.take().expect("piped");
    let unpacked = Command::new("tar").arg("-xC").arg(&sources).stdin(tar).status();
    let archived = archive.wait().expect("our child");
    assert!(unpacked.is_ok_and(|status| status.success()) && archived.success(), "its sources");
    let target = at.join("build");
    let mut cargo = Command::new(env!("CARGO"));
    // Cargo sets these variables for each test. The build script of ring watches them, so the
    // nested cargo would rebuild ring.
    for (name, _) in std::env::vars_os() {
        let text = name.to_string_lossy();
        if text.starts_with("CARGO_PKG_") || text.starts_with("CARGO_MANIFEST_") {
            cargo.env_remove(&name);
        }
    }
    cargo.args(["build", "--quiet", "--locked", "--package", "beachdb", "--bin", "beachd"]);
    cargo.args(["--bin", "beachctl"]);
    if commit == FIRST {
        cargo.args(["--package", "beach-tools"]);
    }
    cargo.env("CARGO_INCREMENTAL", "0");
    cargo.arg("--target-dir").arg(&target).current_dir(&sources);
    // Without optimization, most dependencies are built already. The old `beach-register` is not
    // mistaken for ours, because ours is optimized and therefore has another hash.
    cargo.arg("--config").arg(format!("build.build-dir={:?}", repository().join("target")));
    cargo.args(["--config", "profile.dev.opt-level=0", "--config", "profile.dev.debug=false"]);
    cargo.args(["--config", "profile.dev.package.crc32c.opt-level=1"]);
    if commit == LAST {
        // Its manifest optimizes these crates, which triples the time to compile them.
        for name in ["base", "engine", "env", "node", "proto", "raft", "raft-log", "sstable", "wal"]
        {
            cargo.arg("--config").arg(format!("profile.dev.package.beachdb-{name}.opt-level=0"));
        }
    }
    assert!(cargo.status().expect("cargo runs").success(), "beachd of {commit} does not build");
    for name in names {
        std::fs::rename(target.join("debug").join(name), at.join(name)).expect("the program");
    }
    Ok(program)
}

/// Restarts a node with this program, under load.
fn restart(cluster: &mut Cluster, node: u64, program: Option<PathBuf>) {
    cluster.terminate(node);
    cluster.nodes[node as usize - 1].program = program;
    cluster.spawn(node);
    cluster.wait_ready(&[node]);
}

/// Older releases upgrade by a restart of all members. One of them returns with its old program.
#[test]
#[ignore = "it builds beachd of an earlier commit"]
fn member_of_0_1_0_is_refused_until_it_is_upgraded() {
    let Some(old) = or_skip(build(FIRST)) else { return };
    let mut cluster = Cluster::prepared(3);
    // The least that 0.1.0 accepts.
    cluster.args.extend(["--segment-size", "32MiB"].map(str::to_owned));
    cluster.nodes.iter_mut().for_each(|node| node.program = Some(old.clone()));
    cluster.form();

    // Today's client does not talk to 0.1.0.
    let mut put = Command::new(old.with_file_name("beachctl"));
    put.args(["--endpoints", &cluster.endpoints().join(","), "put", "before", "old"]);
    let written = String::from_utf8(put.output().unwrap().stdout).unwrap();

    (1..=3).for_each(|node| _ = cluster.terminate(node));
    cluster.nodes[..2].iter_mut().for_each(|node| node.program = None);
    (1..=3).for_each(|node| cluster.spawn(node));
    cluster.wait_ready(&[1, 2]);
    testkit::wait_until("the advice on both sides", || {
        [1, 3].iter().all(|node| cluster.node(*node).log().contains("a version before 0.6.0"))
    });
    let mut writer = client(&cluster.endpoints()[..2]);
    let seq = writer.get(b"before").unwrap().unwrap().seq;
    assert!(written.contains(&format!("seq={} ", seq.0)), "{written}");
    writer.txn().put(b"after", b"new").commit().unwrap();

    restart(&mut cluster, 3, None);
    cluster.settle();
    assert_eq!(cluster.dump(3), cluster.dump(1));
    assert_eq!(cluster.dump(3).len(), 2);
}

/// The order of the manual's procedure.
fn followers_first(cluster: &Cluster) -> Vec<u64> {
    let leader = cluster.leader();
    (1..=3).filter(|node| *node != leader).chain([leader]).collect()
}

/// Upgrades three nodes one by one. Before the last one, it downgrades another and upgrades it
/// again. `check` runs between the steps.
pub fn roll(cluster: &mut Cluster, old: &Path, check: impl Fn()) {
    let [first, second, last] = followers_first(cluster)[..] else { panic!("three nodes") };
    for node in [first, second] {
        restart(cluster, node, None);
        check();
    }
    crate::faults::move_leader(cluster, second);
    check();

    // One goes back, and leads for a while.
    restart(cluster, first, Some(old.to_owned()));
    check();
    crate::faults::move_leader(cluster, first);
    check();

    for node in [last, first] {
        restart(cluster, node, None);
        check();
    }
}

/// Starts three nodes of `commit` under load. `upgrade` gets their program, and must replace it.
pub fn upgrade_under_load(commit: &str, habits: Habits, upgrade: fn(&mut Cluster, &Load, &Path)) {
    let Some(old) = or_skip(build(commit)) else { return };
    let mut cluster = Cluster::prepared(3);
    for node in &mut cluster.nodes {
        node.program = Some(old.clone());
    }
    let seed = given_seed().unwrap_or_else(any_seed);
    let name = format!("a rolling upgrade from {commit:.7}");
    let notes = run_seeded(&name, seed, habits, &mut cluster, |cluster, load| {
        assert_tables_work(&cluster.endpoints());
        assert_new_client_reads_old_reports(&cluster.endpoints());
        upgrade(cluster, load, &old);
    });
    // Only new programs are left, which have read what the old ones wrote.
    assert_eq!(notes.unhidden, Vec::<String>::new());
    assert_old_client_works(&old.with_file_name("beachctl"), &cluster);
}

/// The released servers serve tables.
fn assert_tables_work(endpoints: &[String]) {
    let mut client = client(endpoints);
    let table = Table::new("old-servers", ["id:int".parse().unwrap()]).unwrap();
    table.create(&mut client).unwrap();
    table.update(&mut client, &[7.into()], |row| row.set("a", 1)).unwrap();
    table.update(&mut client, &[7.into()], |row| row.set("b", 2)).unwrap();
    let rows = table.scan(&mut client, &RowRange::default()).unwrap();
    assert_eq!(
        rows.map(|row| row.unwrap().row.to_string()).collect::<Vec<_>>(),
        [r#"{"a": 1, "b": 2}"#]
    );
    assert_eq!(Table::list(&mut client).collect::<Vec<_>>(), [Ok(table.clone())]);
    table.destroy(&mut client).unwrap();
    assert_eq!(Table::list(&mut client).count(), 0);
}

/// The reports of a released server may lack fields that were added later.
fn assert_new_client_reads_old_reports(endpoints: &[String]) {
    let endpoints = endpoints.join(",");
    let run = |args: &[&str]| {
        beachctl(&[&["--timeout", "30s", "--endpoints", &endpoints], args].concat(), b"")
    };
    let status = run(&["status"]).ok();
    assert!(status.contains("leader") && status.contains("follower"), "{status}");
    assert_eq!(run(&["member", "list"]).ok().matches("voter").count(), 3);
    assert!(run(&["stats"]).ok().contains("memtable"));
}

/// The released client writes and reads through each node, after a transaction has begun the
/// history.
fn assert_old_client_works(beachctl: &Path, cluster: &Cluster) {
    let endpoints = cluster.endpoints();
    client(&endpoints).txn().put(b"by-txn", b"new").commit().expect("all nodes know transactions");
    for endpoint in &endpoints {
        let run = |args: &[&str]| {
            let mut command = Command::new(beachctl);
            command.env_clear().args(["--timeout", "30s", "--endpoints", endpoint]).args(args);
            let output = command.output().expect("it was built");
            assert!(output.status.success(), "{args:?} at {endpoint}: {output:?}");
            String::from_utf8_lossy(&output.stdout).trim_end().to_owned()
        };
        run(&["put", "by-old", endpoint]);
        assert_eq!(run(&["get", "by-old"]), *endpoint);
        assert_eq!(run(&["get", "by-txn"]), "new");
        assert!(run(&["scan", "--prefix", "by-"]).contains("by-txn"));
        run(&["del", "by-old"]);
        run(&["status"]);
    }
}
