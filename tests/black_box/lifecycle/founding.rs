//! A first member that lists only itself, and etcd's program on BeachDB's directory.

use super::{Host, follow, list, lone, wait_for_loss};
use std::fs;
use testkit::{Beachd, Daemon, reserve_address, wait_until};

/// A cluster that has grown as kubeadm builds it.
fn grown() -> [Host; 3] {
    let mut hosts = [lone("a"), Host::new("b"), Host::new("c")];
    for n in 1..3 {
        hosts[0].plan(&hosts[n]);
        let known = list(&hosts[..=n]);
        hosts[n].start(&known, "existing");
        hosts[n].wait_for("serving");
        hosts[0].wait_for_voters(n + 1);
    }
    hosts
}

/// The first member has formed a second cluster while the others were down.
fn in_conflict() -> [Host; 3] {
    let [mut a, mut b, mut c] = grown();
    let all = list([&a, &b, &c]);
    b.kill();
    c.kill();
    a.wipe();
    a.start_alone();
    a.wait_for("serving");
    a.ctl("put k second").ok();

    b.start(&all, "existing");
    c.start(&all, "existing");
    a.wait_for("conflict");
    b.wait_for("serving");
    [a, b, c]
}

/// Guarantee: N4
#[test]
#[ignore = "long"]
fn wiped_first_member_waits_for_its_replacement() {
    let [mut a, b, _c] = grown();
    a.wipe();
    a.start_alone();
    a.wait_for("joining");

    wait_for_loss(&b, &a);
    follow(&a.reason(), "beachctl member replace", b.client);
    a.wait_for("serving");
    assert_eq!(a.ctl("get k").ok(), "real\n");
}

#[test]
#[ignore = "long"]
fn moved_first_member_is_claimed_under_its_old_id() {
    let [mut a, b, c] = grown();
    a.kill();
    a.peer = reserve_address();
    a.start_alone();
    for host in [&b, &c] {
        wait_until("the address", || {
            host.status()["members"].to_string().contains(&a.peer.to_string())
        });
    }
    a.wipe();
    a.start_alone();
    a.wait_for("joining");

    wait_for_loss(&b, &a);
    let advice = a.reason();
    follow(&advice, "beachctl member remove", b.client);
    follow(&advice, "beachctl member replace", b.client);
    a.wait_for("serving");
    assert_eq!(a.ctl("get k").ok(), "real\n");
}

/// Guarantee: N12
#[test]
#[ignore = "long"]
fn conflict_ends_with_a_rejoin() {
    let [mut a, b, _c] = in_conflict();
    a.assert_refuses();
    assert_ne!(a.ctl("--timeout 300ms get --stale k").code, Some(0));
    let doctor = b.ctl("--json doctor");
    assert_eq!(doctor.code, Some(1), "{doctor:?}");

    a.kill();
    follow(&doctor.stdout, "beachd rejoin", b.client);
    a.start_alone();
    a.wait_for("joining");
    wait_for_loss(&b, &a);
    follow(&doctor.stdout, "beachctl member replace", b.client);
    a.wait_for("serving");
    assert_eq!(a.ctl("get k").ok(), "real\n");
}

/// Guarantee: N12
#[test]
#[ignore = "long"]
fn conflict_survives_a_restart_until_its_override() {
    let [mut a, mut b, mut c] = in_conflict();
    let identity = a.data().join("IDENTITY");
    wait_until("the record", || fs::read_to_string(&identity).unwrap().contains("claimed"));
    for host in [&mut b, &mut c, &mut a] {
        host.kill();
    }
    a.start_alone();
    a.wait_for("conflict");

    let advice = a.reason();
    a.kill();
    follow(&advice, "beachd recover", a.client);
    a.start_alone();
    a.wait_for("serving");
    b.start(&list([&a, &b]), "existing");
    wait_until("a claim", || a.daemon.as_ref().unwrap().log().contains("may serve clients too"));
    assert_eq!(a.ctl("get k").ok(), "second\n");
}

/// Guarantee: N12
#[test]
#[ignore = "long"]
fn mistyped_member_add_stops_nobody() {
    let (a, mut other) = (lone("a"), Host::new("other"));
    let id = a.plan(&other);
    other.start_alone();
    other.wait_for("serving");
    assert_eq!(a.ctl(&format!("member add {id}={}", other.peer)).code, Some(1));
    other.ctl("put k own").ok();
    assert_eq!(a.ctl("get k").ok(), "real\n");

    follow(&a.ctl("--json doctor").stdout, "beachctl member remove", a.client);
    assert!(!a.ctl("member list").ok().contains(&id));
}

#[test]
fn files_of_etcd_are_kept_apart() {
    let mut node = Beachd::start();
    node.ctl(&["put", "k", "real"]).ok();
    node.stop();
    let member = node.data().join("member");
    assert!(member.join(".touch").is_dir());

    // etcd has run on a directory of an older version.
    fs::remove_dir_all(&member).unwrap();
    fs::create_dir_all(member.join("wal")).unwrap();
    let (code, advice) = testkit::refused(&node.data(), &[]);
    assert!(code == Some(1) && advice.contains("has the data of BeachDB"), "{advice}");
    follow(&advice, "mv ", reserve_address());
    node.restart();
    assert_eq!(node.ctl(&["get", "k"]).ok(), "real\n");
    assert!(member.join(".touch").is_dir());
}

#[test]
fn etcd_exits_on_a_data_directory_and_does_no_harm() {
    let mut node = Beachd::start();
    node.ctl(&["put", "k", "real"]).ok();
    node.stop();

    // 0.3.0 has left a plain file.
    let member = node.data().join("member");
    fs::remove_dir_all(&member).unwrap();
    fs::write(&member, "").unwrap();
    node.restart();
    node.stop();
    assert!(member.is_dir());
    if !testkit::has_program("etcd", "etcd-server") {
        return;
    }

    let [client, peer] = [(); 2].map(|()| format!("http://{}", reserve_address()));
    let mut etcd = testkit::program("timeout");
    etcd.args(["60", "etcd", "--listen-peer-urls", &peer, "--listen-client-urls", &client]);
    let output = etcd.args(["--advertise-client-urls", &client, "--data-dir"]).arg(node.data());
    let said = String::from_utf8(output.output().unwrap().stderr).unwrap();
    assert!(said.contains("cannot access member directory"), "{said}");

    node.restart();
    assert_eq!(node.ctl(&["get", "k"]).ok(), "real\n");
    assert!(member.join(".touch").is_dir() && !member.join("wal").exists());
}

#[test]
fn guard_file_is_no_data() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    fs::create_dir(&data).unwrap();
    fs::write(data.join("member"), "").unwrap();
    testkit::Daemon::start(&data, &[]).assert_well();
}

/// Guarantee: N12
#[test]
#[ignore = "long"]
fn mistyped_member_update_stops_nobody() {
    let ([a, _b, mut c], other) = (super::three(), lone("other"));
    let id = c.status()["node"].to_string();
    c.kill();
    wait_for_loss(&a, &c);
    a.ctl(&format!("member update {id}={}", other.peer)).ok();

    // The claim has the name of the member, so it is not meant for this node.
    wait_until("a claim", || other.daemon.as_ref().unwrap().log().contains("peers: refused"));
    other.ctl("put k own").ok();
    assert_eq!(other.status()["rivals"].as_array().map(Vec::len), Some(0));
}

/// Guarantee: N12
#[test]
#[ignore = "long"]
fn mistyped_member_update_spares_a_node_with_the_same_number() {
    let [mut a, _b, mut c] = super::three();
    let id = c.status()["node"].to_string();
    c.kill();
    wait_for_loss(&a, &c);

    let mut other = Host::new("other");
    let Host { client, peer, http, .. } = other;
    let flags = format!(
        "--node-id {id} --listen {client} --peer-listen {peer} --http {http} --initial-cluster {id}={peer}"
    );
    // After its restart, the node no longer counts as newly founded.
    for _ in 0..2 {
        other.kill();
        other.daemon = Some(Daemon::spawn(other.beachd(&flags), &other.data(), client, http));
        other.wait_for("serving");
    }

    a.ctl(&format!("member update {id}={peer}")).ok();
    wait_until("a call", || other.daemon.as_ref().unwrap().log().contains("peers: refused"));
    other.ctl("put k own").ok();

    // A member that restarts still knows that no node has answered there.
    a.kill();
    a.start_alone();
    let is_refusal = |line: &str| line.contains("cannot reach") && line.contains(&peer.to_string());
    wait_until("a call", || a.daemon.as_ref().unwrap().log().lines().any(is_refusal));
    other.ctl("put k own").ok();
}
