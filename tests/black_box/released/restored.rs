//! Nodes that a release has restored. The entry that begins their new history must skip exactly as
//! many revisions as it did in the release, because all replicas must agree on them.

use super::{NO_LOGIN, Release, assert_same_response, read_manifest};
use serde_json::{Value, json};
use std::path::Path;
use testkit::gateway::{Http, b64};
use testkit::{Daemon, program};

/// Every release skips at least this many revisions at the restore of a new cluster.
const SKIPPED: u64 = 1 << 40;

fn revision(response: &Value) -> u64 {
    response["header"]["revision"].as_str().expect("a revision").parse().expect("a number")
}

/// Repeats the calls, and writes a key. The last call reads all keys with their revisions.
fn assert_continues(data: &Path, calls: &[(String, Value, Value)]) {
    let last = revision(&calls.last().expect("a range").2);
    let daemon = Daemon::start(data, &["--cluster-id", "new"]);
    let mut http = Http::connect(daemon.listen);
    calls.iter().for_each(|call| assert_same_response(&mut http, NO_LOGIN, call));
    assert_eq!(revision(&http.ok("kv/put", &json!({"key": b64("next")}))), last + 1);
}

/// Starts a node, and returns the revision of its first put.
fn first_revision(data: &Path, calls: &[(String, Value, Value)]) -> u64 {
    let daemon = Daemon::start(data, &["--cluster-id", "new"]);
    let mut http = Http::connect(daemon.listen);
    let (range, writes) = calls.split_last().expect("a range");
    for (path, request, _) in writes {
        http.ok(path, request);
    }

    // Only the key of the put has a new revision.
    let found = http.ok(&range.0, &range.1);
    let [keys, expected] = [&found, &range.2].map(|it| it["kvs"].as_array().expect("keys"));
    assert_eq!(keys[1..], expected[1..]);
    revision(&found)
}

/// A fixed jump counts from the end of the log, so it shows how far the release's entry skips.
///
/// Guarantee: B10
#[test]
#[ignore = "long"]
fn released_restore_replays_its_new_history() {
    for release in Release::with("restored-unstarted") {
        let (data, calls) = (release.path("restored-unstarted"), release.calls("restored"));
        assert!(read_manifest(&data).0.state.last_seq.0 < SKIPPED, "the entry is only in the log");

        let mut recover = program(testkit::beachd_program());
        recover.args(["recover", "--force-new-cluster", "--yes", "--revision-jump=5000"]);
        let output = recover.arg("--data-dir").arg(&data).output().expect("it runs");
        assert!(output.status.success(), "{output:?}");

        // Since 0.4.0, a first start skips further. So the release has made the same recovery.
        let expected = if release.path("jumped").exists() {
            revision(&release.calls("jumped").last().expect("a range").2)
        } else {
            revision(&calls.last().expect("a range").2) + 5_000
        };
        assert_eq!(first_revision(&data, &calls), expected);
    }
}

/// Guarantee: B10
#[test]
#[ignore = "long"]
fn released_fixed_jump_ignores_the_clock() {
    for release in Release::with("jumped") {
        assert_continues(&release.path("jumped"), &release.calls("jumped"));
    }
}

/// Guarantee: B10
#[test]
#[ignore = "long"]
fn first_start_of_a_released_restore_never_lowers_its_revision() {
    for release in Release::with("restored-unstarted") {
        let calls = release.calls("restored");
        let released = revision(&calls.last().expect("a range").2);
        assert!(first_revision(&release.path("restored-unstarted"), &calls) >= released);
    }
}

/// Guarantee: B10
#[test]
#[ignore = "long"]
fn released_restore_keeps_its_revisions() {
    for release in Release::with("restored-killed") {
        // The log has the writes already.
        let mut calls = release.calls("restored");
        calls.retain(|(path, ..)| path == "kv/range");
        assert_continues(&release.path("restored-killed"), &calls);
    }
}
