//! Which certificates the peer port answers.

use super::{beachd, list_of, wait_for_page};
use crate::certs::Authority;
use testkit::{Daemon, beachctl, reserve_address, wait_until};

#[test]
fn peer_port_refuses_the_certificate_of_an_application() {
    for (skip, answers_application) in [("", false), ("--peer-skip-client-san-verification", true)]
    {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let dir = dir.path();
        let [client, peer] = [(); 2].map(|()| reserve_address());
        let authority = Authority::new(dir, "ca");
        authority.issue("member", &[&peer.ip().to_string(), "beachdb-node"]);
        authority.issue("behind-nat", &[&peer.ip().to_string(), "member.example"]);
        authority.issue("by-source", &["127.0.0.1", "joining.example"]);
        authority.issue("app", &["app.example"]);
        let flags = format!(
            "etcd --name m --data-dir data --initial-cluster m=https://{peer} {skip} \
             --listen-peer-urls https://{peer} --initial-advertise-peer-urls https://{peer} \
             --listen-client-urls http://{client} --advertise-client-urls http://{client} \
             --peer-client-cert-auth --peer-trusted-ca-file ca.pem --peer-cert-file member.pem \
             --peer-key-file member.key"
        );
        let mut daemon = Daemon::spawn(beachd(dir, &flags), &dir.join("log"), client, client);
        wait_for_page(&mut daemon, "/readyz");
        let id = testkit::client(client).server().expect("it is connected").node_id.to_string();

        // `init` asks for the member's id, and stops because it is not 1.
        let learns_id = |name: &str| {
            let file = |name: &str| dir.join(name).display().to_string();
            let (cert, key) = (file(&format!("{name}.pem")), file(&format!("{name}.key")));
            let tls = ["--tls-ca", &file("ca.pem"), "--tls-cert", &cert, "--tls-key", &key];
            let init = ["init", &format!("1={peer}"), "--wait", "2s"];
            beachctl(&[&tls[..], &init].concat(), b"").stderr.contains(&id)
        };
        let answers = ["member", "behind-nat", "by-source", "app"].map(learns_id);
        assert_eq!(answers, [true, true, true, answers_application], "{skip}");
    }
}

/// The members dial from 127.0.0.1, which their certificates do not name.
#[test]
fn returning_member_follows_a_leader_that_joined_meanwhile() {
    let Some(ca) = super::Authority::new() else { return };
    let [a, b, c, d] =
        [("a", 2), ("b", 3), ("c", 4), ("d", 5)].map(|(name, host)| ca.member(name, host));
    let first_list = list_of(&[a, b, c]);
    let mut first = [a, b, c].map(|member| ca.start(&member, &first_list, "new"));
    first.iter_mut().for_each(|daemon| wait_for_page(daemon, "/readyz"));
    let [_a, _b, away] = first;
    assert!(away.terminate().0.success());

    let succeeds = |line: &str| [a, b].iter().any(|at| ca.try_etcdctl(at, line).0 == Some(0));
    let add = format!("member add d --learner --peer-urls=https://{}", d.peer);
    wait_until("the addition", || succeeds(&add));
    let _new = ca.start(&d, &list_of(&[a, b, c, d]), "existing");
    let id = ca.wait_for_name(&a, &d, true);
    wait_until("the promotion", || succeeds(&format!("member promote {id}")));
    wait_until("the new leader", || succeeds(&format!("move-leader {id}")));

    let mut back = ca.start(&c, &first_list, "new");
    wait_for_page(&mut back, "/readyz");
}

/// Its list names no other member, so only their claims keep it from founding a second cluster.
#[test]
fn first_member_without_its_disk_hears_the_others() {
    let Some(ca) = super::Authority::new() else { return };
    let (a, b) = (ca.member("a", 2), ca.member("b", 3));
    let mut first = ca.start(&a, &list_of(&[a]), "new");
    wait_for_page(&mut first, "/readyz");
    ca.etcdctl(&a, &format!("member add b --peer-urls=https://{}", b.peer));
    let _second = ca.start(&b, &list_of(&[a, b]), "existing");
    ca.wait_for_name(&a, &b, false);
    first.kill();

    std::fs::remove_dir_all(ca.dir().join("a.etcd")).expect("it is removed");
    let empty = ca.start(&a, &list_of(&[a]), "new");
    wait_until("the claim", || empty.log().contains("has this node as a member"));
}
