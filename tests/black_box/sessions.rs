//! Exactly-once writes on the real `beachd`: retries over cut connections, kill -9, eviction, and
//! what reads show.

use crate::users::user;
use beachdb::client::{Client, ClientOptions};
use beachdb_base::LeaseId;
use beachdb_base::access::{Rights, Secret};
use beachdb_base::batch::{RESERVED_KEY_PREFIX, WriteBatch};
use beachdb_base::limits::MAX_SESSIONS;
use beachdb_proto::{
    AuthRequest, Effect, ErrorCode, LeaseRequest, Opcode, Request, Response, ScanRange,
};
use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use testkit::{Daemon, batch_ref};

fn session_put(id: u64, sequence: u64, acked_below: u64, key: &str, value: &str) -> WriteBatch {
    let mut batch = WriteBatch::new();
    batch.put(key.as_bytes(), value.as_bytes()).unwrap();
    batch.set_client(id, sequence, acked_below);
    batch
}

/// Guarantee: S1
#[test]
#[ignore = "long"]
fn pitfall_36_a_retry_over_a_new_connection_is_applied_once_also_after_kill_9() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    // The smallest memtable: the sessions are in tables, and in the log behind them.
    let settings = ["--memtable-size", "1MiB"];
    let mut daemon = Daemon::start(&data, &settings);
    let mut wire = daemon.connect();
    let id = wire.register();
    let mut answers = Vec::new();
    for sequence in 1..=20u64 {
        let key = format!("k{sequence}");
        let batch = session_put(id, sequence, 1, &key, &"once ".repeat(20_000));
        // The first connection is cut before the answer can come.
        wire.send(&Request::Write { opcode: Opcode::Write, batch: batch_ref(&batch) }).unwrap();
        drop(wire.socket.shutdown(Shutdown::Both));
        if sequence % 7 == 0 {
            daemon.kill();
            daemon = Daemon::start(&data, &settings);
        }
        wire = daemon.connect();
        let answer = wire.write(&batch);
        answer.written();
        wire.put(key.as_bytes(), b"changed by another client").written();
        answers.push((batch, answer.response));
    }
    daemon.kill();
    let daemon = Daemon::start(&data, &settings);
    let mut wire = daemon.connect();
    for (batch, answer) in &answers {
        assert_eq!(wire.write(batch).response, *answer, "the first answer, again");
    }
    for sequence in 1..=20 {
        let value = wire.get(format!("k{sequence}").as_bytes());
        assert_eq!(value.as_deref(), Some(&b"changed by another client"[..]), "applied once");
    }
    assert_eq!(wire.dump().len(), 20, "a scan shows no row of a session");
    assert_eq!(wire.scan(ScanRange::Prefix(RESERVED_KEY_PREFIX)), []);
}

/// Guarantee: S5, S6
#[test]
fn the_session_above_the_limit_makes_the_one_unused_the_longest_go() {
    let dir = tempfile::tempdir().unwrap();
    let daemon = Daemon::start(&dir.path().join("data"), &[]);
    let mut client = Client::connect(&daemon.listen.to_string()).unwrap();
    let mut log_in = |name| {
        client.change_users(&user(name, true, Rights::default())).unwrap();
        let mut wire = daemon.connect();
        let secret = format!("the-secret-token-of-{name}");
        let auth = AuthRequest { user: name, token: Secret(secret.as_bytes()) };
        assert_eq!(wire.ask(&Request::Auth(auth)).response, Response::LoggedIn);
        wire
    };
    let mut modest = log_in("modest");
    let oldest = modest.register();
    // No user may begin so many alone. The first one has the most.
    let mut wires = ["a", "b", "c", "d", "e"].map(log_in);
    let (used, unused) = (wires[0].register(), wires[0].register());
    wires[0].write(&session_put(used, 1, 1, "k", "used")).written();
    let counts = [894, 800, 800, 800, 800];
    assert_eq!(3 + counts.iter().sum::<usize>(), MAX_SESSIONS + 1);
    for (wire, count) in wires.iter_mut().zip(counts) {
        for _ in 0..count {
            wire.send(&Request::Register).unwrap();
        }
        for _ in 0..count {
            assert!(matches!(wire.reply().response, Response::Registered(_)));
        }
    }
    modest.write(&session_put(oldest, 1, 1, "k", "oldest")).written();
    let wire = &mut wires[0];
    match wire.write(&session_put(unused, 1, 1, "k", "unused")).response {
        Response::Error(e) => {
            assert_eq!((e.code, e.effect), (ErrorCode::UnknownSession, Effect::Unknown));
        }
        other => panic!("{other:?}"),
    }
    wire.write(&session_put(used, 2, 2, "k", "used again")).written();
    let stats = match wire.ask(&Request::Stats).response {
        Response::Stats(json) => json,
        other => panic!("{other:?}"),
    };
    let stats: serde_json::Value = serde_json::from_str(&stats).unwrap();
    assert_eq!(stats["sessions"]["open"], MAX_SESSIONS, "{}", stats["sessions"]);
    assert_eq!(wire.get(b"k").as_deref(), Some(&b"used again"[..]));
}

/// A client that begins too many sessions gets `BUSY`, so that other clients keep theirs.
/// Guarantee: S6
#[test]
fn who_begins_sessions_without_end_makes_nobody_lose_his() {
    let dir = tempfile::tempdir().unwrap();
    let daemon = Daemon::start(&dir.path().join("data"), &[]);
    let mut wire = daemon.connect();
    let id = wire.register();
    let mut rude = daemon.connect();
    for _ in 0..MAX_SESSIONS {
        rude.send(&Request::Register).unwrap();
    }
    let mut refused = 0;
    for _ in 0..MAX_SESSIONS {
        match rude.reply().response {
            Response::Registered(_) => {}
            Response::Error(e) => {
                assert!(e.code == ErrorCode::Busy && e.retry_after_ms > 0, "{e}");
                refused += 1;
            }
            other => panic!("{other:?}"),
        }
    }
    assert!(refused > 0);
    wire.write(&session_put(id, 1, 1, "k", "v")).written();
    // Nor are there none left for others.
    daemon.connect().register();
}

/// Passes bytes on, and cuts every connection after a number of bytes from the server that grows
/// slowly.
fn cutting_proxy(to: SocketAddr) -> (SocketAddr, Arc<AtomicUsize>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let at = listener.local_addr().unwrap();
    let cuts = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&cuts);
    std::thread::spawn(move || {
        for (n, client) in listener.incoming().enumerate() {
            let (mut client, mut server) = (client.unwrap(), TcpStream::connect(to).unwrap());
            let (mut up_from, mut up_to) =
                (client.try_clone().unwrap(), server.try_clone().unwrap());
            std::thread::spawn(move || drop(std::io::copy(&mut up_from, &mut up_to)));
            // The HELLO, and then some answers; the last one is cut anywhere.
            let mut left = 160 + 31 * n;
            let mut chunk = [0; 512];
            while left > 0 {
                let most = left.min(chunk.len());
                let got = server.read(&mut chunk[..most]).unwrap_or(0);
                if got == 0 || client.write_all(&chunk[..got]).is_err() {
                    break;
                }
                left -= got;
            }
            counter.fetch_add(1, Ordering::SeqCst);
            drop(client.shutdown(Shutdown::Both));
            drop(server.shutdown(Shutdown::Both));
        }
    });
    (at, cuts)
}

#[test]
#[ignore = "long"]
fn pitfall_36_the_client_library_writes_once_through_connections_that_are_cut() {
    let dir = tempfile::tempdir().unwrap();
    let daemon = Daemon::start(&dir.path().join("data"), &[]);
    let (proxy, cuts) = cutting_proxy(daemon.listen);
    let mut options = ClientOptions::new([proxy.to_string()]);
    options.timeout = Duration::from_secs(30);
    let mut client = Client::with_options(options).unwrap();
    let mut session = client.session().unwrap();
    for i in 0..60 {
        session.put(format!("one{i}").as_bytes(), b"v").unwrap();
    }
    let batches: Vec<WriteBatch> = (0..200)
        .map(|i| {
            let mut batch = WriteBatch::new();
            batch.put(format!("many{i}").as_bytes(), b"v").unwrap();
            batch
        })
        .collect();
    let outcomes = session.write_many(&batches, 16);
    let written: Vec<_> = outcomes.into_iter().map(Result::unwrap).collect();
    assert!(cuts.load(Ordering::SeqCst) > 10, "{cuts:?}");
    let mut wire = daemon.connect();
    for (i, written) in written.iter().enumerate() {
        let found = wire.scan(ScanRange::Prefix(format!("many{i}").as_bytes()));
        assert_eq!(found[0].seq, written.last_seq, "many{i} was written again");
    }
    let mut entries: Vec<u64> = written.iter().map(|w| w.index.0).collect();
    entries.sort_unstable();
    entries.dedup();
    assert_eq!(entries.len(), batches.len(), "each was one entry");
}

/// Guarantee: S1
#[test]
fn rebuilt_node_repeats_no_session_or_lease_id() {
    let begin = || {
        let dir = tempfile::tempdir().unwrap();
        let daemon = Daemon::start(&dir.path().join("data"), &[]);
        let mut wire = daemon.connect();
        let session = wire.register();
        wire.write(&session_put(session, 1, 1, "k", "v")).written();
        wire.send(&Request::Lease(LeaseRequest::Grant { id: LeaseId::ZERO, ttl_ms: 60_000 }))
            .unwrap();
        let Response::Leases(granted) = wire.reply().response else { panic!("no lease") };
        (dir, daemon, session, granted.leases[0].id)
    };
    let (_old_dir, _old, old_session, old_lease) = begin();
    let (_new_dir, new, _, new_lease) = begin();
    assert_ne!(old_lease, new_lease);

    let response = new.connect().write(&session_put(old_session, 1, 1, "old", "v")).response;
    let Response::Error(error) = response else { panic!("{response:?}") };
    assert_eq!(error.code, ErrorCode::UnknownSession);
}
