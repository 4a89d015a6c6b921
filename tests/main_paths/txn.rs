//! Transactions over the wire: as typed into netcat, as a file of `beachctl`, and through the
//! client library.

use beachdb::client::{Client, ClientOptions};
use beachdb_base::SequenceNumber;
use beachdb_base::limits::DEFAULT_TXN_OPS;
use beachdb_base::txn::{OpResult, Txn, TxnOp, TxnResult};
use beachdb_proto::ErrorCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use testkit::client;
use testkit::cluster::Cluster;
use testkit::{Daemon, PATIENCE, netcat, wait_until};

fn text(daemon: &Daemon, lines: &str) -> String {
    String::from_utf8(netcat(daemon.listen, lines.as_bytes())).expect("text")
}

#[test]
fn transactions_in_netcat() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let daemon = Daemon::start(&dir.path().join("data"), &[]);
    let said = text(
        &daemon,
        "PUT tide high\n\
         TXN if tide = high; if surf absent; put tide low; put surf/1 up; get tide; else; get tide\n\
         TXN if tide = high; put tide low; else; get tide; scan * keys-only limit 1\n\
         TXN if-each surf/* version = 1; del-each surf/*; begin if tide exists then del tide else put x y; end\n\
         SCAN\n",
    );
    let expected = "OK seq=2 index=2
PUT
PUT
READ count=1
  ENTRY tide low seq=3 version=3 created=2
END then seq=3
READ count=1
  ENTRY tide low seq=3 version=3 created=2
READ count=1 more=true
  ENTRY surf/1 \"\" seq=3 version=1 created=3
END else seq=3
DEL count=1
TXN then
  DEL count=1
END then seq=4
END count=0 snapshot=4
";
    assert_eq!(said, expected);
    let refused = text(&daemon, "TXN put k 1; del k\nTXN put k v");
    let expected = "ERR BAD_REQUEST effect=not_applied the transaction puts a key twice";
    assert!(refused.starts_with(expected), "{refused}");
    assert!(refused.contains("a write must end with a line break"), "{refused}");
    daemon.terminate();
}

/// Two keys always add up to 100 for a reader, whatever eight clients move between them at the same
/// time.
#[test]
fn concurrent_compare_and_set_of_two_keys() {
    const CLIENTS: u32 = 8;
    const MOVES: u32 = 25;
    let dir = tempfile::tempdir().expect("a temporary directory");
    let data = dir.path().join("data");
    let mut daemon = Daemon::start(&data, &[]);
    let at = daemon.listen;
    client(at).txn().put(b"a", b"100").put(b"b", b"0").commit().expect("both are set");
    let conflicts = Arc::new(AtomicU32::new(0));
    let movers: Vec<_> = (0..CLIENTS)
        .map(|_| {
            let conflicts = Arc::clone(&conflicts);
            std::thread::spawn(move || {
                let mut client = client(at);
                let mut moved = 0;
                while moved < MOVES {
                    let [a, b] = balances(&mut client);
                    assert_eq!(a + b, 100, "one moment");
                    let by = if a > 0 { 1 } else { -1 };
                    let result = client
                        .txn()
                        .if_value(b"a", a.to_string().as_bytes())
                        .if_value(b"b", b.to_string().as_bytes())
                        .put(b"a", (a - by).to_string().as_bytes())
                        .put(b"b", (b + by).to_string().as_bytes())
                        .commit()
                        .expect("it is answered");
                    if result.succeeded {
                        moved += 1;
                    } else {
                        conflicts.fetch_add(1, Ordering::Relaxed);
                    }
                }
            })
        })
        .collect();
    for mover in movers {
        mover.join().expect("a client");
    }
    println!("{} conflicts", conflicts.load(Ordering::Relaxed));
    let before = versions(&mut client(at));
    assert_eq!(before, [u64::from(CLIENTS * MOVES) + 1; 2], "each success is one put of each key");
    daemon.kill();
    daemon = Daemon::start(&data, &[]);
    assert_eq!(versions(&mut client(daemon.listen)), before, "after kill -9");
    daemon.terminate();
}

fn balances(client: &mut Client) -> [i64; 2] {
    let found = client.multi_get([&b"a"[..], b"b"]).expect("a read");
    let number = |i: usize| {
        let (_, value) = found.values[i].as_ref().expect("it was set");
        std::str::from_utf8(value).expect("text").parse().expect("a number")
    };
    [number(0), number(1)]
}

/// The versions of `a` and `b`.
fn versions(client: &mut Client) -> [u64; 2] {
    let found = client.txn().get(b"a").get(b"b").commit().expect("a read");
    let version = |op: &OpResult| match op {
        OpResult::Read { entries, more: false, .. } => entries[0].version,
        other => panic!("{other:?}"),
    };
    [version(&found.ops[0]), version(&found.ops[1])]
}

#[test]
fn transactions_of_the_client_library() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let daemon = Daemon::start(&dir.path().join("data"), &[]);
    let mut client = client(daemon.listen);
    let first = client.txn().if_absent(b"k").put(b"k", b"1").commit().expect("it is applied");
    let expected = TxnResult { seq: SequenceNumber(2), succeeded: true, ops: vec![OpResult::Put] };
    assert_eq!(first, expected);
    // GET shows the number that a compare needs.
    let seq = client.get(b"k").expect("a read").expect("it was set").seq;
    let mut session = client.session().expect("a session");
    let second = session.txn().if_seq(b"k", seq).put(b"k", b"2").commit().expect("applied once");
    let third = session.txn().if_seq(b"k", seq).put(b"k", b"3").or_else().commit();
    assert!(second.succeeded && !third.expect("an answer").succeeded);
    assert_eq!(&client.get(b"k").expect("a read").expect("it was set").value[..], b"2");
    let deep = client.txn().get(b"\0beach\0x").commit().expect_err("a reserved key");
    assert_eq!(deep.code(), None, "the client refuses it");
    daemon.terminate();
}

/// Each transaction of a session is applied once, and a retry gets the result of the first try,
/// while leaders are killed.
#[test]
#[ignore = "long"]
fn session_transactions_over_killed_leaders() {
    const ROUNDS: u64 = 3;
    let mut cluster = Cluster::start(3);
    let endpoints = cluster.endpoints();
    let (stop, count) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU32::new(0)));
    let (stopped, counted) = (Arc::clone(&stop), Arc::clone(&count));
    let counter = std::thread::spawn(move || {
        let mut options = ClientOptions::new(endpoints);
        options.timeout = PATIENCE;
        let mut client = Client::with_options(options).expect("a node answers");
        let mut session = client.session().expect("a session");
        session.txn().put(b"n", b"0").commit().expect("the first one");
        let mut n = 0_u32;
        while !stopped.load(Ordering::Relaxed) {
            let (old, new) = (n.to_string(), (n + 1).to_string());
            let txn =
                session.txn().if_value(b"n", old.as_bytes()).get(b"n").put(b"n", new.as_bytes());
            let result = txn.commit().expect("it is answered in time");
            assert!(
                result.succeeded,
                "nobody else writes: {old} was counted twice, or a retry was judged again"
            );
            let OpResult::Read { entries, .. } = &result.ops[0] else { panic!("{result:?}") };
            assert_eq!(entries[0].value, old, "what the read saw before the put");
            n += 1;
            counted.store(n, Ordering::Relaxed);
        }
        n
    });
    for round in 1..=ROUNDS {
        let before = count.load(Ordering::Relaxed);
        wait_until("transactions are applied", || count.load(Ordering::Relaxed) > before + 20);
        let leader = cluster.leader();
        cluster.kill(leader);
        let before = count.load(Ordering::Relaxed);
        wait_until("another node leads", || count.load(Ordering::Relaxed) > before + 1);
        cluster.spawn(leader);
        cluster.wait_ready(&[leader]);
        println!("round {round}: {} transactions", count.load(Ordering::Relaxed));
    }
    stop.store(true, Ordering::Relaxed);
    let n = counter.join().expect("the counter");
    for id in 1..=3 {
        assert_eq!(cluster.get(id, b"n"), Some(n.to_string().into_bytes()), "node {id}");
    }
}

#[test]
fn transaction_in_a_file_of_beachctl() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let daemon = Daemon::start(&dir.path().join("data"), &[]);
    let file = dir.path().join("change.txt");
    let run = |content: &str, options: &[&str]| {
        std::fs::write(&file, content).expect("a file");
        let endpoint = format!("--endpoints={}", daemon.listen);
        let output = std::process::Command::new(env!("CARGO_BIN_EXE_beachctl"))
            .args([&endpoint, "--timeout=30s", "txn"])
            .arg(&file)
            .args(options)
            .output()
            .expect("beachctl runs");
        let text = |bytes: Vec<u8>| String::from_utf8(bytes).expect("text");
        (output.status.code(), text(output.stdout), text(output.stderr))
    };
    let change = "# a comment\nif tide absent\nthen\n  put tide 'very high'\nelse\n  get tide\n  scan t* keys-only\n";
    assert_eq!(run(change, &[]), (Some(0), "PUT\nEND then seq=2\n".into(), String::new()));
    let (code, said, _) = run(change, &["--exactly-once"]);
    let entry = "ENTRY tide \"very high\" seq=2 version=1 created=2";
    let keys = "ENTRY tide seq=2 version=1 created=2";
    assert_eq!(code, Some(0), "both outcomes are answers");
    let expected = format!("READ count=1\n  {entry}\nREAD count=1\n  {keys}\nEND else seq=");
    assert!(said.starts_with(&expected), "{said}");
    let (code, said, _) = run(change, &["--json"]);
    let document: serde_json::Value = serde_json::from_str(&said).expect("JSON");
    assert_eq!((code, &document["succeeded"]), (Some(0), &false.into()));
    assert_eq!(document["ops"][0]["entries"][0]["text"], "very high");
    assert_eq!(document["ops"][1]["entries"][0].get("value"), None);
    let (code, said, why) = run("if tide exists\nputt tide low\n", &[]);
    assert_eq!((code, said.as_str()), (Some(1), ""));
    let expected = "line 2, column 1: unknown statement putt; did you mean put?; nothing was sent";
    assert!(why.contains(expected), "{why}");
    daemon.terminate();
}

#[test]
fn limit_of_operations() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let daemon = Daemon::start(&dir.path().join("data"), &[]);
    let mut client = client(daemon.listen);
    let deletes =
        |n| Txn { then_ops: vec![TxnOp::Delete { key: b"k".to_vec() }; n], ..Txn::default() };
    client.commit(&deletes(DEFAULT_TXN_OPS)).expect("as many as allowed");
    let error = client.commit(&deletes(DEFAULT_TXN_OPS + 1)).expect_err("one more");
    assert_eq!(error.code(), Some(ErrorCode::BatchTooLarge), "{error}");
    daemon.terminate();
}
