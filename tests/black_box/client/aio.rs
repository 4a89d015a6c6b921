//! The async client against real nodes.

use super::{HOUR, assert_refused, options, puts};
use crate::certs::Authority;
use crate::leases::proxy::Proxy;
use crate::users::{guarded, token};
use beachdb_base::access::AccessChange;
use beachdb_client::Effect;
use beachdb_client::aio::Client;
use beachdb_client::{
    ClientError, ClientOptions, ClientTls, ErrorCode, Expect, LeaseState, Login, OpResult,
    ScanOptions, WatchOptions,
};
use beachdb_env::os::OsDisk;
use beachdb_proto::Opcode;
use std::time::Duration;
use testkit::cluster::Cluster;
use testkit::{Beachd, Daemon, PATIENCE};
use tokio::runtime::Runtime;
use tokio::task::JoinSet;
use tokio::time::timeout;

fn client(endpoint: &str) -> Client {
    Client::with_options(options([endpoint])).unwrap()
}

async fn count(client: &Client, prefix: &str) -> usize {
    let (mut scan, mut count) = (client.scan_prefix(prefix).await.unwrap(), 0);
    while scan.next().await.transpose().unwrap().is_some() {
        count += 1;
    }
    count
}

/// Guarantee: K6
/// Guarantee (client): K6
#[test]
fn death_of_the_leader_leaves_no_outcome_unknown() {
    const TASKS: usize = 300;
    const WRITES: u64 = 12;
    let mut cluster = Cluster::start(3);
    let runtime = Runtime::new().unwrap();
    let _inside = runtime.enter();
    let client = Client::with_options(options(cluster.endpoints())).unwrap();
    let mut watch = runtime.block_on(client.watch_prefix("task/")).unwrap();

    let mut tasks = JoinSet::new();
    for task in 0..TASKS {
        let (client, key) = (client.clone(), format!("task/{task}"));
        tasks.spawn(async move {
            for version in 1..=WRITES {
                let result = client.txn().put(&key, "").get(&key).commit().await.unwrap();
                let OpResult::Read { entries, .. } = &result.ops[1] else { panic!("{result:?}") };
                assert_eq!(entries[0].version, version);
            }
        });
    }

    let (leader, mut last) = (cluster.leader(), None);
    for seen in 0..TASKS as u64 * WRITES {
        let change = runtime.block_on(timeout(PATIENCE, watch.next())).unwrap().unwrap().unwrap();
        assert!(last.replace(change.seq) < Some(change.seq));
        if seen == 100 {
            cluster.kill(leader);
        }
    }
    runtime.block_on(tasks.join_all());
}

#[tokio::test]
async fn every_kind_of_call_works_with_tls_and_a_login() {
    let dir = tempfile::tempdir().unwrap();
    let (data, ca) = (dir.path().join("data"), Authority::new(dir.path(), "ca"));
    guarded(&data).terminate();
    let server = ca.issue("server", &["127.0.0.1"]);
    let [cert, key] = [&server.cert, &server.key].map(|file| file.to_str().unwrap());
    let node = Daemon::start(&data, &["--tls-cert", cert, "--tls-key", key]);
    let tls = Some(ClientTls::load(&OsDisk::new(), Some(&ca.file), None, None).unwrap());
    let as_user = |user: &str, secret: &str| {
        let login = Some(Login { user: user.into(), token: token(secret) });
        let options = options([node.listen.to_string()]);
        Client::with_options(ClientOptions { tls: tls.clone(), login, ..options }).unwrap()
    };
    let client = as_user("both", "both");
    assert_refused(as_user("both", "root").get("his/a").await, ErrorCode::AuthFailed);
    assert_refused(client.put("other", "v").await, ErrorCode::PermissionDenied);

    let large = vec![7; 3 << 20];
    let first = client.put("his/a", &large).await.unwrap();
    client.put_if("his/a", "second", Expect::Seq(first.last_seq)).await.unwrap();
    assert_eq!(client.get_at("his/a", first.last_seq).await.unwrap().unwrap().value, large);
    assert!(
        client.delete_if("his/a", Expect::Absent).await.unwrap_err().failed_condition().is_some()
    );
    client.write(puts(&["his/b", "his/c", "his/d"])).await.unwrap();
    client.delete("his/d").await.unwrap();
    let values = client.multi_get(&["his/c", "his/d"]).await.unwrap().values;
    assert!(values[0].is_some() && values[1].is_none());

    let pages = ScanOptions { page_entries: 1, ..ScanOptions::prefix(b"his/") };
    let mut scan = client.scan(pages).await.unwrap();
    let lease = client.lease(HOUR).await.unwrap();
    client.put_with_lease("his/leased", "v", lease.id()).await.unwrap();
    for key in ["his/a", "his/b", "his/c"] {
        assert_eq!(scan.next().await.unwrap().unwrap().key, key);
    }
    assert!(scan.next().await.is_none());
    let after_scan = WatchOptions::prefix(b"his/").from(scan.snapshot().next());
    let mut watch = client.watch(after_scan).await.unwrap();
    let change = watch.next().await.unwrap().unwrap();
    assert!(change.key == "his/leased" && watch.next_seq() > change.seq);
    client.keep_lease(lease.detach()).await.unwrap().unwrap().revoke().await.unwrap();
    assert_eq!(client.get("his/leased").await.unwrap(), None);

    let mut observer = client.observe("his/vote").await.unwrap();
    let leader = client.campaign("his/vote", "one", HOUR).await.unwrap();
    leader.proclaim("two").await.unwrap();
    assert_eq!(client.leader("his/vote").await.unwrap().unwrap().value, "two");
    assert!(leader.lock().verify().await.unwrap());
    leader.resign().await.unwrap();
    for value in [None, Some("one"), Some("two"), None] {
        let leader = observer.next().await.unwrap().unwrap();
        assert_eq!(leader.map(|entry| entry.value), value.map(Into::into));
    }
}

/// Guarantee: K7
/// Guarantee (client): K7
#[tokio::test]
async fn abandoned_contenders_and_dropped_locks_leave_the_queue() {
    let node = Beachd::start();
    let client = client(&node.listen);
    let holder = client.lock("job", HOUR).await.unwrap();
    let mut queue = client.watch_prefix("job/").await.unwrap();
    tokio::select! {
        lock = client.lock("job", HOUR) => panic!("{lock:?}"),
        _joined = queue.next() => {}
    }
    timeout(PATIENCE, queue.next()).await.expect("it has left");
    assert!(client.try_lock("job", HOUR, Duration::ZERO).await.unwrap().is_none());
    assert_eq!(count(&client, "job/").await, 1);

    // This runtime has one thread, so a drop that blocks would never end.
    let (fence, guard) = (holder.fence(), holder.guard());
    drop(holder);
    let next = client.try_lock("job", HOUR, PATIENCE).await.unwrap().unwrap();
    assert!(next.fence() > fence);
    assert!(!client.txn().compare(guard).put("k", "v").commit().await.unwrap().succeeded);

    client.delete(next.key()).await.unwrap();
    assert!(!next.verify().await.unwrap());
}

/// Guarantee: K7
#[test]
fn cleanup_ends_before_the_runtime() {
    let node = Beachd::start();
    Runtime::new().unwrap().block_on(async {
        let client = client(&node.listen);
        let holder = client.lock("job", HOUR).await.unwrap();
        let mut queue = client.watch_prefix("job/").await.unwrap();
        tokio::select! {
            lock = client.lock("job", HOUR) => panic!("{lock:?}"),
            _joined = queue.next() => {}
        }
        drop(holder);
        client.wait_for_cleanup().await;
    });
    assert_eq!(node.ctl(&["scan"]).ok(), "");
}

/// More watches wait than one connection may have in flight, and another one is never read.
/// Guarantee: K7
/// Guarantee (client): K7
#[tokio::test]
async fn watches_delay_no_other_call() {
    let node = Beachd::start();
    let client = client(&node.listen);
    let mut unread = client.watch_prefix("data/").await.unwrap();
    let mut readers = JoinSet::new();
    for _ in 0..1_100 {
        let mut watch = client.watch_key("end").await.unwrap();
        readers.spawn(async move { watch.next().await.unwrap().unwrap() });
    }
    // A reader that stops waiting loses nothing.
    assert!(timeout(Duration::from_millis(10), unread.next()).await.is_err());

    for n in 0..100 {
        client.put(format!("data/{n}"), [0; 50_000]).await.unwrap();
    }
    // One connection is that of the calls, and one is that of `beachctl`.
    let list = node.ctl(&["clients"]).ok();
    let connections = list.lines().filter(|line| line.starts_with("127.0.0.1:")).count();
    assert!((2..=3).contains(&(connections - 2)), "{list}");
    client.put("end", "").await.unwrap();
    assert_eq!(readers.join_all().await.len(), 1_100);
    for n in 0..100 {
        assert_eq!(unread.next().await.unwrap().unwrap().key, format!("data/{n}"));
    }
}

/// Guarantee: K2
#[test]
fn client_waits_for_its_first_cluster_and_refuses_the_second() {
    let mut cluster = Cluster::prepared(1);
    let runtime = Runtime::new().unwrap();
    let _inside = runtime.enter();
    let client = client(&cluster.endpoints()[0]);
    let error = runtime.block_on(client.with_timeout(Duration::from_millis(50)).put("k", "v"));
    assert!(matches!(error, Err(ClientError::NotSent { .. })), "{error:?}");

    cluster.form();
    let (mut watch, lock) = runtime.block_on(async {
        client.put("k", "old").await.unwrap();
        (client.watch_key("k").await.unwrap(), client.lock("job", HOUR).await.unwrap())
    });
    cluster.kill(1);
    std::fs::remove_dir_all(&cluster.node(1).data).unwrap();
    cluster.form();

    runtime.block_on(async {
        assert_refused(client.put_if("k", "new", Expect::Absent).await, ErrorCode::WrongCluster);
        assert_refused(watch.next().await.unwrap(), ErrorCode::WrongCluster);
        assert_refused(lock.verify().await, ErrorCode::WrongCluster);
        assert_eq!(lock.lease().wait_lost().await, LeaseState::Ended);
    });
}

/// The first attempt of the second put is lost, so it cannot give up its sequence number.
/// Guarantee: K8
/// Guarantee (client): K8
#[tokio::test]
async fn refused_writes_block_no_other_write() {
    let node = Beachd::start();
    let proxy = Proxy::to(&node.listen);
    let client = client(&proxy.listen);
    client.put("first", "").await.unwrap();
    let alarm = AccessChange::Alarm { member: 1, on: true };
    testkit::client(&node.listen).change_users(&alarm).unwrap();

    for loses_reply in [false, true] {
        if loses_reply {
            proxy.lose_reply_to(Opcode::Put);
        }
        let (patient, before) = (client.with_timeout(HOUR), proxy.count(Opcode::Put));
        let put = tokio::spawn(async move { patient.put("refused", "").await });
        while proxy.count(Opcode::Put) < before + 2 {
            client.get("first").await.unwrap();
        }
        for _ in 0..300 {
            client.delete("absent").await.unwrap();
        }
        assert!(!put.is_finished());
        put.abort();
    }
}

/// Guarantee: K6
#[tokio::test]
async fn retry_reports_the_refusal_that_its_session_has_stored() {
    let node = Beachd::start();
    let proxy = Proxy::to(&node.listen);
    let client = client(&proxy.listen);
    let mut blocking = testkit::client(&proxy.listen);
    let mut session = blocking.session().unwrap();

    let ended = beachdb_client::LeaseId(7);
    for (txn, code) in [
        (client.txn().put_with_lease("k", "", ended), ErrorCode::LeaseNotFound),
        (client.txn().update("k", ""), ErrorCode::KeyNotFound),
    ] {
        let txn = txn.build();
        proxy.lose_reply_to(Opcode::Txn);
        let first = client.commit(&txn).await.unwrap_err();
        proxy.lose_reply_to(Opcode::Txn);
        for error in [first, session.commit(&txn).unwrap_err()] {
            assert_eq!((error.code(), error.effect()), (Some(code), Effect::NotApplied));
        }
    }
    assert_eq!(proxy.count(Opcode::Txn), 8);
}

/// Guarantee: K4
#[test]
fn calls_end_whatever_became_of_their_runtime() {
    let node = Beachd::start();
    let own = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let (client, lease) = own.block_on(async {
        let client = client(&node.listen);
        let lease = client.lease(HOUR).await.unwrap();
        (client.with_timeout(Duration::from_millis(10)), lease)
    });
    let other = Runtime::new().unwrap();
    let fails = || {
        other.block_on(async {
            assert_eq!(client.get("k").await.unwrap_err().effect(), Effect::NotApplied);
            assert_eq!(client.put("k", "").await.unwrap_err().effect(), Effect::Unknown);
            client.lock("job", HOUR).await.unwrap_err();
            client.wait_for_cleanup().await;
        });
    };

    fails();
    drop(own);
    fails();
    assert_eq!(other.block_on(lease.wait_lost()), LeaseState::Ended);
}

/// Guarantee: K9
/// Guarantee (client): K9
#[tokio::test]
async fn clients_follow_a_renewed_certificate_and_a_replaced_ca() {
    let dir = tempfile::tempdir().unwrap();
    let listen = testkit::reserve_address().to_string();
    let start = || {
        let ca = Authority::new(dir.path(), "ca");
        let (server, own) = (ca.issue("server", &["127.0.0.1"]), ca.issue("app", &["app"]));
        let [cert, key, file] = [&server.cert, &server.key, &ca.file].map(|f| f.to_str().unwrap());
        let flags =
            ["--listen", &listen, "--tls-cert", cert, "--tls-key", key, "--tls-client-ca", file];
        (Daemon::start(&dir.path().join("data"), &flags), ca.file, own)
    };
    let (node, ca, own) = start();
    let tls = Some(ClientTls::load(&OsDisk::new(), Some(&ca), Some(&own), None).unwrap());
    let options = ClientOptions { tls, ..options([&listen]) };
    let mut blocking = beachdb_client::Client::with_options(options.clone()).unwrap();
    let tls = Some(ClientTls::load(&OsDisk::new(), Some(&ca), Some(&own), None).unwrap());
    let client = Client::with_options(ClientOptions { tls, ..options }).unwrap();
    client.put("k", "v").await.unwrap();

    node.terminate();
    let _renewed = start();
    assert!(client.get("k").await.unwrap().is_some());
    assert!(blocking.get(b"k").unwrap().is_some());
}
