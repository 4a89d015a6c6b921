//! A client whose addresses pass to a different cluster.

use super::{HOUR, assert_refused, options, puts, value};
use beachdb_client::ErrorCode::{SnapshotTooOld, WrongCluster};
use beachdb_client::{
    Client, ClientOptions, Election, Expect, LeaseState, Regions, ScanOptions, WatchOptions,
};
use std::io::{Read, Write};
use std::process::Stdio;
use std::time::Duration;
use testkit::cluster::Cluster;
use testkit::{Beachd, Daemon, PATIENCE, client};

fn rebuild(node: &mut Beachd) {
    node.kill();
    std::fs::remove_dir_all(node.data()).unwrap();
    node.restart();
}

#[test]
fn beachctl_refuses_a_rebuilt_node() {
    for flags in [&[][..], &["--exactly-once"]] {
        let mut node = Beachd::start();
        let mut command = testkit::program(testkit::beachctl_program());
        command.args(["--endpoints", &node.listen]).args(flags);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut shell = command.spawn().unwrap();
        let mut input = shell.stdin.take().unwrap();
        writeln!(input, "put first v").unwrap();
        shell.stdout.as_mut().unwrap().read_exact(&mut [0; 2]).unwrap();

        rebuild(&mut node);
        // The client checks a connection only if it has been idle.
        testkit::let_time_pass(Duration::from_millis(100));
        writeln!(input, "put second v").unwrap();
        drop(input);
        let stderr = String::from_utf8(shell.wait_with_output().unwrap().stderr).unwrap();
        assert!(stderr.contains("WRONG_CLUSTER"), "{stderr}");
        assert_eq!(value(&mut client(&node.listen), "second"), None);
    }
}

#[test]
fn reused_address_is_skipped() {
    let mut cluster = Cluster::start(3);
    let uid = cluster.node(1).field("cluster_uid");
    let connect = |expected| {
        Client::with_options(ClientOptions { cluster: expected, ..options(cluster.endpoints()) })
    };
    let clients = [String::new(), uid].map(|expected| connect(expected).unwrap());
    let lock = clients[0].sibling().lock(b"job", HOUR).unwrap();
    cluster.put(b"k", b"ours");

    cluster.kill(1);
    let address = cluster.node(1).listen.to_string();
    let unrelated = Daemon::start(&cluster.dir.path().join("other"), &["--listen", &address]);

    for mut client in clients {
        assert_eq!(value(&mut client, "k").unwrap(), "ours");
        assert!(client.try_lock(b"job", HOUR, Duration::ZERO).unwrap().is_none());
    }
    let key = lock.key().to_vec();
    lock.unlock().unwrap();
    assert_eq!(cluster.get(2, &key), None);
    assert_eq!(client(unrelated.listen).scan(ScanOptions::default()).count(), 0);
}

/// Guarantee: K2
/// Guarantee (client): K2
#[test]
fn rebuilt_node_is_refused_by_every_call_and_handle() {
    let mut node = Beachd::start();
    let [mut plain, mut writer, mut watcher, mut scanner, mut listener] =
        [(); 5].map(|()| client(&node.listen));
    let mut router = Regions::with_options(options([&node.listen])).unwrap();
    router.write(&puts(&["a", "b"])).unwrap();

    let lease = plain.lease(Duration::from_secs(6)).unwrap();
    let lock = plain.lock(b"job", HOUR).unwrap();
    let contender = plain.contend(b"job", b"", HOUR).unwrap();
    let mut session = writer.session().unwrap();
    let mut watch = watcher.watch(WatchOptions::prefix(b""));
    let mut scan = scanner.scan(ScanOptions { page_entries: 1, ..ScanOptions::default() });
    let mut observer = Election::new(b"job").observe(&mut listener);

    // The new cluster has all sequence numbers that the handles know.
    rebuild(&mut node);
    let mut fresh = client(&node.listen);
    fresh.write(&puts(&["b"; 20])).unwrap();
    let new_lease = fresh.lease(HOUR).unwrap();

    assert_refused(plain.get(b"a"), WrongCluster);
    assert_refused(plain.put_if(b"once", b"", Expect::Absent), WrongCluster);
    assert_eq!(lock.lease().wait_lost(PATIENCE), LeaseState::Ended);
    assert_refused(router.get(b"a"), WrongCluster);
    assert_refused(router.put(b"once", b""), WrongCluster);

    assert_refused(session.put(b"once", b""), WrongCluster);
    assert_refused(session.write_many(&[puts(&["once"])], 4).remove(0), WrongCluster);
    assert_refused(fresh.resume_session(session.suspend()).put(b"once", b""), WrongCluster);
    assert_eq!(value(&mut fresh, "once"), None);
    assert_refused(writer.session(), WrongCluster);

    assert_refused(watch.wait(), WrongCluster);
    assert_refused(watch.wait(), WrongCluster);
    assert_refused(scan.nth(1).unwrap(), WrongCluster);
    assert_refused(observer.nth(1).unwrap(), WrongCluster);
    assert_refused(lock.verify(&mut fresh), WrongCluster);
    assert_refused(contender.acquire(&mut plain), WrongCluster);
    assert_refused(lock.unlock(), WrongCluster);

    lease.wait_lost(PATIENCE);
    assert_eq!(lease.wait_known(PATIENCE), LeaseState::Ended);
    assert!(lease.renewal_error().unwrap().to_string().contains("restart the client"));
    assert_eq!((new_lease.state(), new_lease.renewal_error()), (LeaseState::Held, None));
}

/// Guarantee (client): S3, S7, B14, R6
#[test]
fn restored_cluster_continues_what_the_backup_has() {
    let mut node = Beachd::start();
    // One node of the restored cluster is enough, so the second endpoint need not answer.
    let endpoints = [node.listen.clone(), testkit::reserve_address().to_string()];
    let mut client = Client::with_options(options(endpoints)).unwrap();
    let lock = client.lock(b"job", HOUR).unwrap();
    let kept = client.session().unwrap().suspend();
    let first = client.resume_session(kept.clone()).write(&puts(&["a", "b"])).unwrap();

    let file = node.scratch().join("backup").to_str().unwrap().to_owned();
    node.ctl(&["backup", &file]).ok();
    let lost = client.session().unwrap().suspend();
    client.put(b"lost", b"").unwrap();
    let mut scanner = client.sibling();
    let mut scan = scanner.scan(ScanOptions { page_entries: 1, ..ScanOptions::default() });

    node.kill();
    let args = ["restore", "--from", &file, "--listen", &node.listen];
    let _restored = Daemon::start(&node.scratch().join("restored"), &args);

    assert_eq!(lock.verify(&mut client), Ok(true));
    assert_eq!(client.resume_session(kept).write(&puts(&["a", "b"])), Ok(first), "a retry");
    assert_refused(scan.nth(1).unwrap(), SnapshotTooOld);

    let mut session = client.resume_session(lost.clone());
    session.put(b"new", b"").unwrap();
    assert_ne!(session.state().client_id(), lost.client_id());
    lock.unlock().unwrap();
}
