//! Range deletes that share a sequence number: manifest edits of version 2, and snapshot
//! descriptions of versions 4 and 5. One transaction has deleted `a/`, `b/`, and `c/`. The tables
//! still contain `b/1` and `c/1`, and only the range deletes hide them.

use super::{Contents, Release, assert_same, client, dump, read_manifest};
use beachdb::engine::snapshot::SnapshotBody;
use beachdb_archive::backup::BackupReader;
use std::fs::File;
use testkit::Daemon;

fn samples() -> Vec<Release> {
    let releases = Release::with("ranges.tar.gz");
    releases.iter().map(|release| Release::unpack(&release.path("ranges.tar.gz"))).collect()
}

/// The node has `d/1`, and this many keys in `e/`.
fn assert_serves(daemon: &Daemon, long_keys: usize) {
    let keys = (100..100 + long_keys).map(|table| format!("e/{table}{:08187}", 0));
    let keys = keys.chain(["d/1".to_owned()]);
    let expected: Contents = keys.map(|key| (key.into_bytes(), b"v".to_vec())).collect();
    let mut client = client(daemon.listen, None).expect("it listens");
    assert_same(&dump(&mut client), &expected);

    client.put(b"c/1", b"again").expect("a put");
    assert!(client.get(b"c/1").expect("a get").is_some());
}

/// Guarantee: B10
#[test]
#[ignore = "long"]
fn released_manifest_keeps_shared_range_deletes() {
    for sample in samples() {
        let (_, version) = read_manifest(&sample.path("node"));
        assert_eq!(version, 2);
        assert_serves(&Daemon::start(&sample.path("node"), &[]), 0);
    }
}

/// Guarantee: B10
#[test]
#[ignore = "long"]
fn released_snapshots_keep_shared_range_deletes() {
    for (version, long_keys) in [(4, 0), (5, 520)] {
        for sample in samples() {
            let name = format!("snapshot-{version}.backup");
            let sections = BackupReader::check(File::open(sample.path(&name)).expect("kept"));
            let body = SnapshotBody::decode(&sections.expect("valid")[0].head.description);
            assert_eq!(body.expect("valid").version(), version);

            let daemon = Daemon::start(&sample.restore(&name), &["--cluster-id", "new"]);
            assert_serves(&daemon, long_keys);
        }
    }
}
