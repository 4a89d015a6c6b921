//! Which callers a node believes: old disk images, joiners, and strangers at reused addresses.

use super::{Host, list, lone, succeed, three};
use crate::certs::Authority;
use serde_json::json;
use std::process::Command;
use testkit::{Daemon, try_http_get, wait_until};

fn spawn(host: &mut Host, command: Command) {
    host.daemon = Some(Daemon::spawn(command, &host.data(), host.client, host.http));
}

fn start_native(host: &mut Host, flags: &str) {
    let Host { client, peer, http, .. } = *host;
    let command =
        host.beachd(&format!("--listen {client} --peer-listen {peer} --http {http} {flags}"));
    spawn(host, command);
}

/// The node has refused a caller, and serves its own cluster.
fn assert_undisturbed(host: &Host) {
    wait_until("a call", || host.daemon.as_ref().unwrap().log().contains("peers: refused"));
    host.wait_for("serving");
    host.ctl("put k own").ok();
}

/// Guarantee: C9
#[test]
#[ignore = "long"]
fn moved_image_of_the_only_voter_stops_nobody() {
    let [mut a, mut b, mut c, mut image] = ["a", "b", "c", "image"].map(Host::new);
    start_native(&mut a, "--node-id 1");
    a.wait_for("serving");
    for (id, host) in [(2, &mut b), (3, &mut c)] {
        start_native(host, &format!("--node-id {id} --join"));
        host.wait_for("joining");
        a.ctl(&format!("member add {id}={}", host.peer)).ok();
    }
    a.kill();
    succeed(Command::new("cp").arg("-r").arg(a.data()).arg(image.data()));
    start_native(&mut a, "--node-id 1");
    for id in [2, 3] {
        wait_until("the promotion", || a.ctl(&format!("member promote {id}")).code == Some(0));
    }
    a.ctl("put k real").ok();
    for host in [&a, &b, &c] {
        host.wait_for_voters(3);
    }
    for host in [&mut a, &mut b, &mut c] {
        host.kill();
    }

    // The image changes its address and its learners, after the index of the last promotion.
    start_native(&mut image, "--node-id 1");
    image.wait_for("serving");
    for _ in 0..10 {
        image.ctl("put k old").ok();
    }
    image.ctl("member remove 3").ok();

    start_native(&mut b, "--node-id 2 --join");
    start_native(&mut c, "--node-id 3 --join");
    image.wait_for("conflict");
    for host in [&b, &c] {
        host.wait_for("serving");
        assert_eq!(host.ctl("get k").ok(), "real\n");
    }
}

/// Guarantee: N12
#[test]
#[ignore = "long"]
fn joiner_with_another_token_claims_the_founder() {
    let [mut a, mut b] = ["a", "b"].map(Host::new);
    let (alone, founder) = (list([&a]), "new --initial-cluster-token one");
    a.start(&alone, founder);
    a.wait_for("serving");
    a.plan(&b);
    b.start(&list([&a, &b]), "existing --initial-cluster-token two");
    b.wait_for("serving");
    wait_until("the name", || {
        b.call("cluster/member/list", &json!({})).to_string().contains(r#""name":"a""#)
    });

    a.wipe();
    a.start(&alone, founder);
    wait_until("a claim", || matches!(a.status()["state"].as_str(), Some("joining" | "conflict")));
}

/// Guarantee: N17
#[test]
#[ignore = "long"]
fn restored_stranger_spares_a_node_with_another_name() {
    let (mut a, other) = (lone("a"), lone("other"));
    let backup = a.dir.path().join("backup");
    a.ctl(&format!("backup {}", backup.display())).ok();
    a.wipe();

    let all = format!("{},b=http://{}", list([&a]), other.peer);
    let restore =
        format!("restore --no-start --from {} -- {}", backup.display(), a.flags(&all, "new"));
    succeed(&mut a.beachd(&restore));
    a.start(&all, "new");
    assert_undisturbed(&other);
}

/// Guarantee: N17
#[test]
#[ignore = "long"]
fn retired_node_with_native_flags_prevents_no_founding() {
    let [mut a, mut b] = ["a", "b"].map(Host::new);
    let all = format!("--initial-cluster 1={},2={}", a.peer, b.peer);
    start_native(&mut a, &format!("--node-id 1 {all}"));
    start_native(&mut b, &format!("--node-id 2 {all}"));
    b.wait_for("serving");

    a.wipe();
    a.start_alone();
    assert_undisturbed(&a);
}

/// Guarantee: N17
#[test]
#[ignore = "long"]
fn etcd_blocks_no_forced_start() {
    if !testkit::has_program("etcd", "etcd-server") {
        return;
    }
    let mut hosts = three();
    hosts.iter_mut().for_each(Host::kill);
    let all = list(&hosts);
    let [a, b, _] = &mut hosts;

    b.wipe();
    let mut etcd = testkit::program("etcd");
    etcd.args(b.flags(&list([&*b]), "new").split_whitespace()).arg("--data-dir").arg(b.data());
    spawn(b, etcd);
    wait_until("etcd", || try_http_get(b.http, "/health").is_ok());

    a.start(&all, "new --force-new-cluster");
    a.wait_for("serving");
    assert_eq!(a.ctl("get k").ok(), "real\n");
}

/// Guarantee: B17, N17
#[test]
#[ignore = "long"]
fn only_a_majority_with_tls_blocks_a_forced_start() {
    let mut hosts = three();
    hosts.iter_mut().for_each(Host::kill);
    let all = list(&hosts);
    let [a, b, c] = &mut hosts;

    let ca = Authority::new(a.dir.path(), "ca");
    let node = ca.issue("node", &["127.0.0.1"]);
    let [cert, key, ca] = [&node.cert, &node.key, &ca.file].map(|file| file.display());
    for host in [&mut *b, &mut *c] {
        host.wipe();
        start_native(
            host,
            &format!("--peer-tls-cert {cert} --peer-tls-key {key} --peer-tls-ca {ca}"),
        );
        host.wait_for("serving");
    }
    let forced = format!("etcd {}", a.flags(&all, "new --force-new-cluster"));
    let said = String::from_utf8(a.beachd(&forced).output().unwrap().stderr).unwrap();
    assert!(said.contains("may belong to a running majority"), "{said}");

    c.kill();
    a.start(&all, "new --force-new-cluster");
    a.wait_for("serving");
}
