//! The requests about leases, and the handle that renews itself.

use super::proxy::Proxy;
use super::{LONG, SHORT, client, client_of};
use beachdb_base::change::ChangeKind;
use beachdb_base::txn::OpResult;
use beachdb_client::{ErrorCode, Lease, LeaseState, WatchOptions};
use beachdb_proto::Opcode;
use std::time::Instant;
use testkit::cluster::Cluster;
use testkit::{Beachd, let_time_pass};

#[test]
#[ignore = "long"]
fn lease_without_renewals_ends_after_its_ttl_with_all_its_keys() {
    let daemon = Beachd::start();
    let mut client = client(&daemon.listen);
    let begun = Instant::now();
    let id = client.lease(SHORT).unwrap().detach();
    let txn = client.txn().put_with_lease(b"k/b", b"1", id).put_with_lease(b"k/a", b"2", id);
    let seq = txn.put(b"k/c", b"3").commit().unwrap().seq;
    let watch = client.watch(WatchOptions::prefix(b"k/").from(seq.next()));
    let changes: Vec<_> = watch.take(2).map(Result::unwrap).collect();
    assert!(begun.elapsed() >= SHORT);
    let [a, b] = &changes[..] else { panic!("{changes:?}") };
    assert_eq!((&a.key[..], &b.key[..], a.seq), (&b"k/a"[..], &b"k/b"[..], b.seq));
    assert_eq!([&a.kind, &b.kind], [&ChangeKind::Delete; 2]);
    assert!(client.get(b"k/c").unwrap().is_some());
    assert_eq!((client.get_lease(id), client.renew_lease(id)), (Ok(None), Ok(None)));
    assert!(client.keep_lease(id).unwrap().is_none());
    let late = client.put_with_lease(b"k/a", b"3", id).unwrap_err();
    assert_eq!(late.code(), Some(ErrorCode::LeaseNotFound));
}

#[test]
fn lease_is_revoked_when_its_handle_is_dropped() {
    let daemon = Beachd::start();
    let mut client = client(&daemon.listen);
    let (lease, other) = (client.lease(LONG).unwrap(), client.grant_lease(LONG).unwrap().id);
    let id = lease.id();
    let first = client.session().unwrap().put_with_lease(b"k/a", b"old", id).unwrap();
    client.put(b"k/b", b"plain").unwrap();
    let txn = client.txn().if_lease(b"k/a", id).update(b"k/a", b"new").update_lease(b"k/b", id);
    let result = txn.get_at(b"k/a", first).count_prefix(b"k/").commit().unwrap();
    let [_, _, OpResult::Read { entries, .. }, OpResult::Read { count, .. }] = &result.ops[..]
    else {
        panic!("{result:?}")
    };
    assert_eq!((&entries[0].value[..], *count), (&b"old"[..], Some(2)));
    let (info, keys) = client.get_lease_with_keys(id).unwrap().unwrap();
    assert_eq!((info.ttl_ms, keys), (60_000, vec!["k/a".into(), "k/b".into()]));
    let listed: Vec<_> = client.list_leases().unwrap().iter().map(|info| info.id).collect();
    assert_eq!(listed, [id, other]);

    drop(lease);
    assert_eq!((client.get(b"k/a"), client.get(b"k/b")), (Ok(None), Ok(None)));
    let renewed = client.renew_leases(&[id, other]).unwrap();
    assert_eq!(renewed.iter().map(Option::is_some).collect::<Vec<_>>(), [false, true]);
    assert_eq!(client.revoke_lease(id).unwrap_err().code(), Some(ErrorCode::LeaseNotFound));
}

#[test]
fn lease_is_renewed_across_a_killed_leader() {
    let mut cluster = Cluster::start(3);
    let mut client = client_of(&cluster.endpoints());
    let lease = client.lease(2 * SHORT).unwrap();
    let unrenewed = client.grant_lease(2 * SHORT).unwrap().id;
    let txn = client.txn().put_with_lease(b"kept", b"", lease.id());
    let seq = txn.put_with_lease(b"left", b"", unrenewed).commit().unwrap().seq;
    // After a renewal, the thread has a connection to the leader.
    testkit::wait_until("a third of the TTL", || lease.time_left() < SHORT + SHORT / 6);
    testkit::wait_until("a renewal", || lease.time_left() > SHORT + SHORT / 6);
    cluster.kill(cluster.leader());
    let killed = Instant::now();
    let mut watch = client.watch(WatchOptions::key(b"left").from(seq.next()));
    assert_eq!(watch.next().unwrap().unwrap().kind, ChangeKind::Delete);
    let_time_pass((2 * SHORT).saturating_sub(killed.elapsed()));
    // Only a renewal by the new leader can explain this state.
    assert_eq!(lease.wait_known(LONG), LeaseState::Held);
    assert!(client.get(b"kept").unwrap().is_some());
    let daemon = cluster.daemon(cluster.leader());
    assert_eq!(testkit::metric(daemon, "beachd_leases"), 1.0);
}

/// Guarantee: L6
#[test]
#[ignore = "long"]
fn lease_is_in_doubt_before_it_ends_if_the_network_hangs() {
    let daemon = Beachd::start();
    let (proxy, mut direct) = (Proxy::to(&daemon.listen), client(&daemon.listen));
    let lease = client(&proxy.listen).lease(SHORT).unwrap();
    direct.put_with_lease(b"k", b"", lease.id()).unwrap();
    testkit::wait_until("a renewal", || proxy.count(Opcode::LeaseRenew) > 0);
    proxy.hang(true);
    testkit::wait_until("the expiry", || {
        let (exists, state) = (direct.get(b"k").unwrap().is_some(), lease.state());
        assert!(exists || state == LeaseState::InDoubt, "{state:?}");
        !exists
    });
    assert_eq!(lease.wait_lost(LONG), LeaseState::InDoubt);
    assert!(lease.renewal_error().is_some());
    proxy.hang(false);
    assert_eq!(lease.wait_known(LONG), LeaseState::Ended);
}

#[test]
#[ignore = "long"]
fn leases_of_many_clients_share_their_requests() {
    let daemon = Beachd::start();
    let proxy = Proxy::to(&daemon.listen);
    let kept: Vec<Lease> =
        (0..20).map(|_| client(&proxy.listen).lease(2 * SHORT).unwrap()).collect();
    let (before, begun) = (proxy.count(Opcode::LeaseRenew), Instant::now());
    assert_eq!(kept[0].wait_lost(2 * SHORT), LeaseState::Held);
    assert!(kept.iter().all(Lease::is_held));
    // Requests are at least a twelfth of the TTL apart. One for each lease would be 60.
    let most = 2 + begun.elapsed().as_millis() as usize / 500;
    let requests = proxy.count(Opcode::LeaseRenew) - before;
    assert!((2..=most).contains(&requests), "{requests}");
    drop(kept);
    assert_eq!(client(&daemon.listen).list_leases(), Ok(Vec::new()));
}

#[test]
fn lease_in_netcat() {
    let daemon = Beachd::start();
    let netcat = |lines: String| {
        let replies = testkit::netcat(daemon.listen.parse().unwrap(), lines.as_bytes());
        String::from_utf8(replies).unwrap()
    };
    let granted = netcat("LEASE GRANT 60\nQUIT\n".into());
    let id = granted.split(' ').nth(1).unwrap();
    assert!(granted.starts_with(&format!("LEASE {id} ttl_ms=60000 ")), "{granted}");
    let used = netcat(format!("PUT job me LEASE {id}\nLEASE RENEW {id}\nLEASE GET {id}\nQUIT\n"));
    assert_eq!(used.matches(&format!("LEASE {id} ttl_ms=60000 ")).count(), 2, "{used}");
    assert!(used.contains("\n  KEY job\n"), "{used}");
    let ended = netcat(format!("LEASE REVOKE {id}\nGET job\nLEASE RENEW {id}\nQUIT\n"));
    assert!(ended.contains(&format!("\nNOT_FOUND\nNOT_FOUND {id}\n")), "{ended}");
}
