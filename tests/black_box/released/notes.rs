//! The files `FORMER`, `ALONE`, `MIXED`, `INQUIRY`, and `CHECKSUM`. A node ignores such a note if
//! it cannot read it. So each test looks for an effect that only the note can have.

use super::Release;
use crate::strangers::{greet, hello};
use beachdb_base::ClusterUid;
use beachdb_proto::ErrorCode;
use beachdb_proto::peer::{self, PeerFrame};
use serde_json::{Value, json};
use std::fs;
use std::io::Read;
use std::net::TcpListener;
use std::path::Path;
use std::time::Duration;
use testkit::cluster::{Cluster, Node};
use testkit::{PATIENCE, let_time_pass, wait_for, wait_until};

fn read_note(path: &Path) -> Value {
    serde_json::from_slice(&fs::read(path).expect("kept")).expect("JSON")
}

fn edit_note(path: &Path, edit: impl FnOnce(&mut Value)) {
    let mut note = read_note(path);
    edit(&mut note);
    fs::write(path, note.to_string()).unwrap();
}

fn number(value: &Value) -> u64 {
    value.as_u64().expect("a number")
}

fn identity_field(data: &Path, name: &str) -> String {
    let identity = fs::read_to_string(data.join("IDENTITY")).expect("kept");
    identity.lines().find_map(|line| line.strip_prefix(name)).expect(name).trim().to_owned()
}

/// Each release that has this note, once with the note and once without it.
fn with_and_without(path: &str) -> Vec<(Release, Value, bool)> {
    let mut cases = Vec::new();
    for has_note in [true, false] {
        for release in Release::with(path) {
            let note = read_note(&release.path(path));
            if !has_note {
                fs::remove_file(release.path(path)).unwrap();
            }
            cases.push((release, note, has_note));
        }
    }
    cases
}

/// Starts a node whose other member has the address of the returned listener.
fn start_with_peer(release: &Release, name: &str, member: u64) -> (Node, TcpListener) {
    let data = release.path(name);
    let id = identity_field(&data, "node-id").parse().expect("a number");
    let cluster = identity_field(&data, "cluster-id");
    let mut node = Node { id, data, ..Cluster::prepared(1).nodes.remove(0) };

    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let list = format!("{id}={},{member}={}", node.peer, listener.local_addr().unwrap());
    node.spawn(&["--cluster-id", &cluster, "--initial-cluster", &list]);
    (node, listener)
}

/// Accepts a node's connection, and returns one remark of its HELLO.
fn receive_remark(listener: &TcpListener, name: &str) -> Option<u64> {
    listener.set_nonblocking(true).unwrap();
    let (mut socket, _) = wait_for("a connection", || listener.accept());
    socket.set_nonblocking(false).unwrap();
    socket.set_read_timeout(Some(PATIENCE)).unwrap();

    let mut length = [0; 4];
    socket.read_exact(&mut length).unwrap();
    let mut frame = length.to_vec();
    frame.resize(u32::from_be_bytes(length) as usize, 0);
    socket.read_exact(&mut frame[length.len()..]).unwrap();
    let Ok(PeerFrame::Hello(hello)) = peer::decode(frame.into()) else { panic!("not a HELLO") };

    let prefix = format!("{name}=");
    let digits = hello.software.split(' ').find_map(|word| word.strip_prefix(&prefix))?;
    Some(u64::from_str_radix(digits, 16).expect("hex digits"))
}

/// The nodes `NAME-1` and `NAME-2`, not started yet.
fn pair(release: &Release, name: &str) -> Cluster {
    let mut cluster = Cluster::prepared(2);
    for node in &mut cluster.nodes {
        node.data = release.path(&format!("{name}-{}", node.id));
    }
    cluster
}

/// Guarantee: B10
#[test]
#[ignore = "long"]
fn released_former_member_is_recognized() {
    for (release, note, has_note) in with_and_without("sole-voter/FORMER") {
        let (node, _learner) = start_with_peer(&release, "sole-voter", 3);
        wait_until("the start", || node.field("ready") == "true");

        // The removed member returns on a disk image in which it is the only voter.
        let incarnation = identity_field(&release.path("removed"), "incarnation");
        let mut image = hello(2, "");
        image.replica.incarnation = u64::from_str_radix(&incarnation, 16).expect("hex digits");
        image.cluster_uid = ClusterUid(number(&note["uid"]));
        image.blank = false;
        image.software = "beachd alone=0 voters=0".into();

        let (_, reply) = greet(node.peer, image);
        let Some(PeerFrame::Refused(error)) = reply else { panic!("{reply:?}") };
        let expected = if has_note { ErrorCode::ConditionFailed } else { ErrorCode::WrongCluster };
        assert_eq!(error.code, expected, "{error:?}");
    }
}

/// Guarantee: B10
#[test]
#[ignore = "long"]
fn released_sole_voter_knows_its_last_change_of_voters() {
    for (release, note, has_note) in with_and_without("sole-voter/ALONE") {
        let (_node, learner) = start_with_peer(&release, "sole-voter", 3);
        let voters = receive_remark(&learner, "voters").expect("the only voter");
        assert_eq!(voters == number(&note["since"]), has_note, "voters={voters} {note}");
    }
}

/// Guarantee: B10
#[test]
#[ignore = "long"]
fn released_member_remembers_a_different_token() {
    for (release, note, has_note) in with_and_without("mixed/MIXED") {
        let (_node, founder) = start_with_peer(&release, "mixed", number(&note["nodes"][0]));
        assert_eq!(receive_remark(&founder, "mixed").is_some(), has_note);
    }
}

/// Guarantee: B10
#[test]
#[ignore = "long"]
fn released_inquiry_finds_its_rival() {
    for release in Release::with("rival-1") {
        let mut cluster = pair(&release, "rival");
        let rival = json!(cluster.node(2).peer.to_string());
        edit_note(&release.path("rival-1/INQUIRY"), |note| note["absent"][0][1] = rival.clone());

        // Without its own note, only the descent mark relates the second node to the backup.
        fs::remove_file(release.path("rival-2/INQUIRY")).expect("kept");
        for node in [2, 1] {
            cluster.spawn_with(node, &["--cluster-id", "new"]);
            cluster.wait_ready(&[node]);
        }
        wait_until("the report", || {
            cluster.node(1).status().is_some_and(|it| it["rivals"][0]["peer_address"] == rival)
        });
    }
}

/// Guarantee: B10
#[test]
#[ignore = "long"]
fn released_checksums_are_continued() {
    let differing = |cluster: &Cluster| {
        cluster.node(1).status().expect("it runs")["replicas"]["differs_from"].take()
    };

    // The first member sums the entries that the release has summed for the second one.
    for release in Release::with("summed-1") {
        let [first, second] =
            ["summed-1", "summed-2"].map(|name| read_note(&release.path(name).join("CHECKSUM")));
        assert!(number(&first["revision"]) < number(&second["revision"]), "{first} {second}");
        let mut cluster = pair(&release, "summed");
        cluster.form();
        cluster.settle();
        let_time_pass(Duration::from_secs(1));
        assert_eq!(differing(&cluster), json!([]));
    }

    // The data is equal, so only the files can cause this report.
    for release in Release::with("summed-1") {
        edit_note(&release.path("summed-2/CHECKSUM"), |note| {
            note["sum"] = json!(number(&note["sum"]) ^ 1);
        });
        let mut cluster = pair(&release, "summed");
        cluster.form();
        wait_until("the report", || differing(&cluster) == json!([2]));
    }
}
