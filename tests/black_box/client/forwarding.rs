//! A client that reaches only a follower.

use super::{HOUR, puts, value};
use beachdb_client::Client;
use testkit::cluster::Cluster;
use testkit::{Beachd, beachctl, client, reserve_address, wait_until};

fn cluster_advertising(addresses: [String; 3]) -> Cluster {
    let mut cluster = Cluster::prepared(3);
    cluster.be_patient();
    for (node, address) in cluster.nodes.iter_mut().zip(addresses) {
        node.own = vec!["--advertise".into(), address];
    }
    cluster.form();
    cluster
}

fn assert_every_write_works(cluster: &Cluster) {
    let follower = cluster.node(cluster.follower()).listen.to_string();
    let writes: [fn(&mut Client); 5] = [
        |client| assert!(client.put(b"k", b"v").is_ok()),
        |client| assert!(client.session().unwrap().put(b"k", b"v").is_ok()),
        |client| assert!(client.write_many(&vec![puts(&["k"]); 9], 4).iter().all(Result::is_ok)),
        |client| assert!(client.txn().put(b"k", b"v").commit().is_ok()),
        |client| client.lock(b"job", HOUR).unwrap().unlock().unwrap(),
    ];
    for write in writes {
        write(&mut client(&follower));
    }

    beachctl(&["--endpoints", &follower, "--timeout", "20s", "put", "shell", "v"], b"").ok();
    let members = beachctl(&["--endpoints", &follower, "member", "list"], b"").ok();
    assert!(members.contains(&cluster.node(3).peer.to_string()), "{members}");
    assert!(client(&follower).get_stale(b"shell").unwrap().0.is_some());
}

/// Guarantee: K3
/// Guarantee (client): K3, W14
#[test]
fn follower_forwards_if_the_leader_is_unreachable() {
    assert_every_write_works(&cluster_advertising([(); 3].map(|()| reserve_address().to_string())));
}

#[test]
fn follower_forwards_if_another_database_has_the_leaders_address() {
    let other = Beachd::start();
    assert_every_write_works(&cluster_advertising([(); 3].map(|()| other.listen.clone())));
    assert_eq!(value(&mut client(&other.listen), "k"), None);
}

#[test]
fn forwarding_ends_when_a_reachable_member_leads() {
    let mut cluster = Cluster::prepared(3);
    cluster.be_patient();
    cluster.nodes[0].own = vec!["--advertise".into(), reserve_address().to_string()];
    cluster.form();
    let [_, second, third] = &cluster.endpoints()[..] else { unreachable!() };

    if cluster.leader() != 1 {
        cluster.ctl(&["transfer-leader", "1"]).ok();
    }
    let mut client = client(second);
    client.put(b"k", b"v").unwrap();
    assert_eq!(client.endpoint(), second);

    cluster.ctl(&["transfer-leader", "3"]).ok();
    wait_until("the move to the leader", || {
        client.put(b"k", b"v").unwrap();
        client.endpoint() == third
    });
}
