//! The dump programs on the files of a real `beachd`.

use beachdb_proto::text;
use std::process::Command;
use testkit::Beachd;
use testkit::cluster::{Cluster, Place};
use testkit::wait_until;

/// Guarantee: U4
#[test]
fn no_dump_shows_what_tokens_are_checked_with() {
    let mut daemon = Beachd::start();
    let token = daemon.ctl(&["user", "add", "root", "--admin"]).ok().trim().to_owned();
    assert_eq!(token.len(), 64, "{token}");
    // Into a table, too.
    daemon.ctl(&["compact", "nothing", "nowhere"]).ok();
    assert_eq!(daemon.stop(), Some(0));
    let files = |dir: &str| {
        let entries = std::fs::read_dir(daemon.data().join(dir)).expect("a directory");
        entries.map(|entry| entry.expect("an entry").path()).collect::<Vec<_>>()
    };
    // A new admin with a token: the salt and the hash follow the name.
    let added = b"\x01\x01\x03\x04\0\0\0\0root";
    let hash = files("raft").iter().find_map(|path| {
        let bytes = std::fs::read(path).expect("readable");
        let at = bytes.windows(added.len()).position(|part| part == added)? + added.len() + 16;
        Some(bytes[at..at + 32].to_vec())
    });
    let hash = hash.expect("it is in the log");
    let mut escaped = Vec::new();
    text::escape_into(&mut escaped, &hash[..6]);
    let escaped = String::from_utf8(escaped).expect("text");
    let mut tables = files("engine");
    tables.retain(|path| path.extension().is_some_and(|extension| extension == "sst"));
    let (wal_dump, sst_dump) = (env!("CARGO_BIN_EXE_wal_dump"), env!("CARGO_BIN_EXE_sst_dump"));
    for (tool, args, paths) in [
        (wal_dump, &["--decode"][..], &[daemon.data().join("raft")][..]),
        (wal_dump, &["--decode", "--json"], &[daemon.data().join("raft")]),
        (sst_dump, &["--entries"], &tables),
        (sst_dump, &["--entries", "--json"], &tables),
    ] {
        let ran = Command::new(tool).args(args).args(paths).output().expect("it runs");
        let shown = String::from_utf8(ran.stdout).expect("text").replace(r"\\", r"\");
        assert!(
            ran.status.success() && shown.contains("add admin root, token <secret>"),
            "{shown}"
        );
        for secret in [&token, &text::to_hex(&hash[..6]), &escaped] {
            assert!(!shown.contains(secret.as_str()), "{tool} {args:?} shows {secret}: {shown}");
        }
    }
}

#[test]
fn files_of_a_second_region() {
    let mut cluster = Cluster::at([Place::for_regions()]);
    cluster.spawn_with(1, &[]);
    cluster.wait_ready(&[1]);
    cluster.ctl(&["put", "z", "before"]).ok();
    cluster.ctl(&["region", "split", "--yes", "m"]).ok();
    wait_until("a write in region 2", || cluster.ctl(&["put", "z", "after"]).code == Some(0));
    cluster.terminate(1);
    let child = cluster.node(1).data.join("regions/2");
    let tools = [env!("CARGO_BIN_EXE_wal_dump"), env!("CARGO_BIN_EXE_manifest_dump")];
    for (tool, part) in tools.into_iter().zip(["raft", "engine"]) {
        let ran = Command::new(tool).arg(child.join(part)).output().expect("it runs");
        assert!(ran.status.success(), "{tool}: {ran:?}");
    }
}
