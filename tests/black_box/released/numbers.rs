//! The revisions and versions that the replay of a released log gives to its keys.

use super::{Daemon, Http, Path, Release, fs, json};
use testkit::gateway::number;

/// A changed rule of the apply step would shift these numbers, and keep all keys and values.
/// Guarantee: B10
#[test]
#[ignore = "long"]
fn released_keys_keep_their_numbers() {
    let kept = Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/released"));
    let record = fs::read_to_string(kept.join("numbers.txt")).expect("kept");
    let lines = Vec::from_iter(record.lines().map(|line| Vec::from_iter(line.split(' '))));
    let by_archive = Vec::from_iter(lines.chunk_by(|one, other| one[0] == other[0]));
    assert_eq!(by_archive.len(), Release::all().len(), "each archive needs its numbers");

    for lines in by_archive {
        let release = Release::unpack(&kept.join(format!("{}.tar.gz", lines[0][0])));
        for line in lines {
            assert_eq!(numbers(&release.path(line[1])), line[2..], "{line:?}");
        }
    }
}

/// The count of a node's keys, and the sums of their numbers.
fn numbers(data: &Path) -> Vec<String> {
    let identity = fs::read_to_string(data.join("IDENTITY")).expect("kept");
    let own = |name| identity.lines().find_map(|line| line.strip_prefix(name)).expect("a field");
    let flags = ["--cluster-id", own("cluster-id "), "--node-id", own("node-id "), "--auth", "off"];
    let daemon = Daemon::start(data, &flags);

    let all = json!({"key": "AA==", "range_end": "AA==", "keys_only": true});
    let found = Http::connect(daemon.listen).ok("kv/range", &all);
    let keys = found["kvs"].as_array().expect("keys");
    let sum = |field| keys.iter().map(|key| number(&key[field])).sum::<u64>();
    let sums = ["create_revision", "mod_revision", "version"].map(sum);
    [keys.len() as u64].iter().chain(&sums).map(u64::to_string).collect()
}
