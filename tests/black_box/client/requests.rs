//! Writes, reads, transactions, watches, leases, and rights in one cluster.

use super::{HOUR, assert_refused, options, puts, value};
use crate::leases::proxy::Proxy;
use beachdb_base::access::Token;
use beachdb_base::conditions::Expect;
use beachdb_base::limits::MAX_VALUE_BYTES;
use beachdb_base::txn::OpResult;
use beachdb_client::{
    Client, ClientOptions, Effect, Election, ErrorCode, LeaseState, Login, Scan, ScanOptions,
    WatchOptions,
};
use beachdb_proto::Opcode;
use std::time::{Duration, Instant};
use testkit::cluster::Cluster;
use testkit::{Beachd, client};

fn keys(scan: Scan<'_>) -> String {
    scan.map(|entry| String::from_utf8(entry.unwrap().key.to_vec()).unwrap()).collect()
}

/// Guarantee (client): W2, W3, W4, W5, W9, W10, S9
#[test]
fn batch_is_applied_whole_or_not_at_all() {
    let node = Beachd::start();
    let mut client = client(&node.listen);
    let before = client.put(b"a", b"old").unwrap();

    let mut refused = puts(&["x", "y"]);
    refused.require(b"a", Expect::Exists).unwrap();
    refused.require(b"missing", Expect::Exists).unwrap();
    for outcome in [
        client.write(&refused),
        client.write(&puts(&["x", "\0beach\0key"])),
        client.put(b"x", &vec![0; MAX_VALUE_BYTES + 1]),
    ] {
        assert_eq!(outcome.unwrap_err().effect(), Effect::NotApplied);
    }

    let mut batch = puts(&["a", "b", "c"]);
    batch.delete(b"b").unwrap();
    let written = client.write(&batch).unwrap();
    assert_eq!([written.first_seq.0, written.last_seq.0], [1, 4].map(|n| before.last_seq.0 + n));
    assert_eq!(keys(client.scan(ScanOptions::default())), "ac");
    assert_eq!(client.get_at(b"a", written.first_seq).unwrap().unwrap().value, "old");
}

/// Guarantee: K5
/// Guarantee (client): K5, R5, R8, X1
#[test]
fn handles_begin_when_they_are_created() {
    let node = Beachd::start();
    let [mut writer, mut watcher, mut scanner, mut listener] =
        [(); 4].map(|()| client(&node.listen));
    writer.write(&puts(&["c", "a", "d", "b"])).unwrap();
    let election = Election::new(b"leader");

    let mut watch = watcher.watch(WatchOptions::key(b"new"));
    let range = ScanOptions { page_entries: 1, reverse: true, ..ScanOptions::range(b"a", b"d") };
    let scan = scanner.scan(range);
    let observer = election.observe(&mut listener);

    let mut batch = puts(&["new"]);
    batch.delete_range(b"a", b"c").unwrap();
    writer.write(&batch).unwrap();
    let _leader = election.campaign(&mut writer, b"me", HOUR).unwrap();

    assert_eq!(watch.wait().unwrap().len(), 1);
    assert_eq!(keys(scan), "cba");
    let mut has_leader = observer.map(|leader| leader.unwrap().is_some());
    assert_eq!(has_leader.next(), Some(false));
    assert_eq!(has_leader.next(), Some(true));
    assert_eq!(keys(writer.scan(ScanOptions::range(b"a", b"e"))), "cd");
}

#[test]
fn watch_without_a_starting_point_reports_it_at_the_first_read() {
    let mut node = Beachd::start();
    let mut client = client(&node.listen);
    client.set_timeout(Duration::from_millis(300));
    node.kill();
    let mut watch = client.watch(WatchOptions::key(b"k"));
    node.restart();
    assert!(watch.wait().is_err() && !watch.has_begun());
}

/// Guarantee (client): S1, S2, A1, A2, A4
#[test]
fn session_applies_writes_once_if_replies_are_lost() {
    let node = Beachd::start();
    let proxy = Proxy::to(&node.listen);
    let mut client = client(&proxy.listen);
    let mut session = client.session().unwrap();

    proxy.lose_reply_to(Opcode::Txn);
    let txn = session.txn().if_absent(b"a").put(b"a", b"1").put(b"b", b"2").get(b"a");
    let result = txn.commit().unwrap();
    assert_eq!((result.succeeded, proxy.count(Opcode::Txn)), (true, 2));
    assert!(matches!(&result.ops[2], OpResult::Read { entries, .. } if entries[0].value == "1"));
    for key in [b"a", b"b"] {
        assert_eq!(session.client().get(key).unwrap().unwrap().seq, result.seq);
    }

    proxy.lose_reply_to(Opcode::Write);
    assert!(session.write_many(&vec![puts(&["k"]); 20], 8).iter().all(Result::is_ok));
    assert_eq!(client.get(b"k").unwrap().unwrap().seq.0, result.seq.0 + 20);
}

/// Guarantee (client): H4, H5
#[test]
fn history_is_readable_back_to_its_floor() {
    let node = Beachd::start();
    let mut client = client(&node.listen);
    let seqs = [b"1", b"2", b"3", b"4"].map(|value| client.put(b"k", value).unwrap().last_seq);
    client.trim_history(seqs[2]).unwrap();

    assert_eq!(client.get_at(b"k", seqs[2]).unwrap().unwrap().value, "3");
    assert_refused(client.get_at(b"k", seqs[0]), ErrorCode::SnapshotTooOld);
    let mut watch = client.watch(WatchOptions::key(b"k").from(seqs[0]));
    assert_refused(watch.wait(), ErrorCode::SnapshotTooOld);
}

/// Guarantee (client): L1, L3, L6
#[test]
fn lease_behind_a_hung_network_is_in_doubt_before_its_keys_are_deleted() {
    let node = Beachd::start();
    let proxy = Proxy::to(&node.listen);
    let mut direct = client(&node.listen);
    let begun = Instant::now();
    let lease = client(&proxy.listen).lease(Duration::from_secs(4)).unwrap();
    let txn = direct.txn().put_with_lease(b"b", b"", lease.id()).put(b"c", b"");
    let seq = txn.put_with_lease(b"a", b"", lease.id()).commit().unwrap().seq;

    proxy.hang(true);
    let watch = direct.watch(WatchOptions::prefix(b"").from(seq.next()));
    let deleted: Vec<_> = watch.take(2).map(Result::unwrap).map(|it| (it.key, it.seq)).collect();
    assert_eq!(deleted, [("a".into(), seq.next()), ("b".into(), seq.next())]);
    assert!(begun.elapsed() >= lease.ttl());
    assert_eq!(lease.state(), LeaseState::InDoubt);
    assert_eq!(keys(direct.scan(ScanOptions::default())), "c");
}

/// Guarantee (client): W1, C1, N1, N2, R1, R2, R13, A5
#[test]
fn acknowledged_writes_survive_restarts_and_crashes() {
    let mut cluster = Cluster::start(3);
    let mut writer = Client::with_options(options(cluster.endpoints())).unwrap();
    let mut watcher = writer.sibling();
    let watch = watcher.watch(WatchOptions::key(b"k"));
    let mut session = writer.session().unwrap();

    let mut written = Vec::new();
    for round in ["stop", "kill", "stop again", "kill again"] {
        let leader = cluster.leader();
        if round.starts_with("stop") {
            cluster.terminate(leader);
        } else {
            cluster.kill(leader);
        }
        written.push(session.put(b"k", round.as_bytes()).unwrap().last_seq);

        cluster.spawn(leader);
        cluster.wait_ready(&[leader]);
        for endpoint in cluster.endpoints() {
            let mut reader = client(endpoint);
            assert_eq!(value(&mut reader, "k").unwrap(), round);
            assert!(reader.txn().if_value(b"k", round.as_bytes()).commit().unwrap().succeeded);
        }
    }
    assert_eq!(Vec::from_iter(watch.take(4).map(|change| change.unwrap().seq)), written);
}

/// Guarantee (client): U1, U2, A6, H6, L4
#[test]
fn rights_apply_to_every_kind_of_request() {
    let node = Beachd::start();
    let user = |name: &str, rights: &[&str]| {
        let token = Token::parse(&node.ctl(&[&["user", "add", name], rights].concat()).ok());
        let login = Some(Login { user: name.into(), token: token.unwrap() });
        Client::with_options(ClientOptions { login, ..options([&node.listen]) }).unwrap()
    };
    let mut admin = user("admin", &["--admin"]);
    let mut app = user("app", &["--read", "app/", "--write", "app/"]);
    let mut anonymous = client(&node.listen);
    anonymous.put(b"k", b"v").unwrap();
    admin.change_users(&beachdb_base::access::AccessChange::Require(true)).unwrap();

    assert_refused(anonymous.get(b"k"), ErrorCode::Unauthenticated);
    let denied = ErrorCode::PermissionDenied;
    assert_refused(app.put(b"k", b"v"), denied);
    assert_refused(app.txn().put(b"app/k", b"").or_else().get(b"k").commit(), denied);
    assert_refused(app.watch(WatchOptions::prefix(b"ap")).wait(), denied);

    let foreign = admin.lease(HOUR).unwrap();
    assert!(app.revoke_lease(foreign.id()).is_err());
    assert_eq!(app.list_leases(), Ok(Vec::new()));
    app.lock(b"app/job", HOUR).unwrap().unlock().unwrap();
}
