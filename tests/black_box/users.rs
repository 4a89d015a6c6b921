//! Who may do what, over the wire: every request of every kind of user, on keys that are his and on
//! others.

use crate::certs::Authority;
use beachdb::client::{Client, ClientError, ClientOptions, ClientTls, Login};
use beachdb_base::LeaseId;
use beachdb_base::SequenceNumber;
use beachdb_base::access::{AccessChange, Rights, Secret, Token, User, Verifier};
use beachdb_base::batch::{BatchRef, WriteBatch};
use beachdb_base::txn::{Txn, TxnOp};
use beachdb_env::os::OsDisk;
use beachdb_proto::{
    AdminRequest, AuthRequest, ErrorCode, HelloRequest, KeyList, MonitorRequest, Opcode, Request,
    Response, ScanRange, ScanRequest, TraceRequest,
};
use beachdb_proto::{LeaseIds, LeaseRequest};
use std::fs;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use testkit::cluster::Cluster;
use testkit::{Daemon, batch_of, batch_ref, frame_of, netcat, wait_until};

pub fn token(of: &str) -> Token {
    Token::parse(&format!("the-secret-token-of-{of}")).expect("a token")
}

pub fn user(name: &str, admin: bool, rights: Rights) -> AccessChange {
    let grants = if rights == Rights::default() { None } else { Some((b"his/".to_vec(), rights)) };
    AccessChange::Add(User {
        name: name.to_owned(),
        admin,
        token: Some(Verifier::new(&token(name), || 0x5eed)),
        certificate: None,
        grants: grants.into_iter().collect(),
    })
}

fn client(at: SocketAddr, login: Option<(&str, Token)>) -> Result<Client, ClientError> {
    let mut options = ClientOptions::new([at.to_string()]);
    options.timeout = testkit::PATIENCE;
    options.login = login.map(|(user, token)| Login { user: user.to_owned(), token });
    Client::with_options(options)
}

pub fn as_user(at: SocketAddr, name: &str) -> Client {
    client(at, Some((name, token(name)))).unwrap_or_else(|e| panic!("{name}: {e}"))
}

/// Where root, a reader, a writer, and one who may both are users, and everybody must log in.
pub fn guarded(data: &Path) -> Daemon {
    let daemon = Daemon::start(data, &[]);
    let mut anybody = client(daemon.listen, None).expect("nobody must log in yet");
    for (name, admin, read, write) in [
        ("root", true, false, false),
        ("reader", false, true, false),
        ("writer", false, false, true),
        ("both", false, true, true),
    ] {
        anybody.change_users(&user(name, admin, Rights { read, write })).expect("a user more");
    }
    let refused = anybody.change_users(&AccessChange::Require(true)).expect_err("a stranger");
    assert_eq!(refused.code(), Some(ErrorCode::BadRequest), "{refused}");
    as_user(daemon.listen, "root").change_users(&AccessChange::Require(true)).expect("on");
    daemon
}

/// What a request needs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Needs {
    Nothing,
    Login,
    Read,
    Write,
    Admin,
}

/// A request of each opcode about `key`, and what it needs there.
fn each_request<'a>(
    opcode: Opcode,
    key: &'a [u8],
    (put, delete, txn, keys): (&'a WriteBatch, &'a WriteBatch, &'a WriteBatch, &'a KeyList),
) -> (Needs, Request<'a>) {
    let snapshot = SequenceNumber::ZERO;
    let batch = |batch: &'a WriteBatch| BatchRef::parse(batch.as_bytes()).expect("a batch");
    let hello = HelloRequest {
        min_version: 1,
        max_version: 1,
        name: "matrix",
        cluster: "",
        redirect: false,
    };
    match opcode {
        Opcode::Hello => (Needs::Nothing, Request::Hello(hello)),
        Opcode::Ping => (Needs::Nothing, Request::Ping),
        Opcode::Auth => {
            let auth = AuthRequest { user: "both", token: Secret(b"the-secret-token-of-both") };
            (Needs::Nothing, Request::Auth(auth))
        }
        Opcode::Get => (Needs::Read, Request::Get { key, snapshot }),
        Opcode::MultiGet => (Needs::Read, Request::MultiGet(keys.as_request(snapshot))),
        Opcode::Scan => (Needs::Read, Request::Scan(ScanRequest::new(ScanRange::Prefix(key)))),
        Opcode::Watch => {
            let end: &[u8] = if key.starts_with(b"his/") { b"his/z" } else { b"other/z" };
            let from = snapshot;
            (Needs::Read, Request::Watch { from, wait_ms: 0, max_bytes: 0, start: key, end })
        }
        Opcode::Put => (Needs::Write, Request::Write { opcode, batch: batch(put) }),
        Opcode::Delete => (Needs::Write, Request::Write { opcode, batch: batch(delete) }),
        Opcode::Write => (Needs::Write, Request::Write { opcode, batch: batch(put) }),
        Opcode::Txn => (Needs::Write, Request::Txn(batch(txn))),
        Opcode::Status => (Needs::Login, Request::Status),
        Opcode::Stats => (Needs::Login, Request::Stats),
        Opcode::Members => (Needs::Login, Request::Members),
        Opcode::Regions => (Needs::Login, Request::Regions),
        // For those who may write anything.
        Opcode::Register => (Needs::Write, Request::Register),
        Opcode::LeaseGrant => (
            Needs::Write,
            Request::Lease(LeaseRequest::Grant { id: LeaseId::ZERO, ttl_ms: 60_000 }),
        ),
        Opcode::LeaseRevoke => (Needs::Write, Request::Lease(LeaseRequest::Revoke(LeaseId(1)))),
        Opcode::LeaseRenew => {
            (Needs::Write, Request::Lease(LeaseRequest::Renew(LeaseIds::new(&[[1; 8]]))))
        }
        Opcode::LeaseGet => {
            (Needs::Write, Request::Lease(LeaseRequest::Get { id: LeaseId(1), with_keys: true }))
        }
        Opcode::LeaseList => {
            (Needs::Write, Request::Lease(LeaseRequest::List { after: LeaseId::ZERO }))
        }
        Opcode::Trace => (Needs::Admin, Request::Trace(TraceRequest::Slow)),
        Opcode::Monitor => (Needs::Admin, Request::Monitor(MonitorRequest::ALL)),
        Opcode::Users => (Needs::Admin, Request::Users),
        Opcode::Admin => {
            (Needs::Admin, Request::Admin(AdminRequest::Compact { start: key, end: b"" }))
        }
    }
}

/// Guarantee: U1
#[test]
fn every_request_is_allowed_to_exactly_those_who_may() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let daemon = guarded(dir.path());
    for (name, read, write) in [
        ("", false, false),
        ("reader", true, false),
        ("writer", false, true),
        ("both", true, true),
        ("root", true, true),
    ] {
        for opcode in Opcode::ALL {
            for (key, is_his) in [(&b"his/key"[..], true), (b"other/key", false)] {
                let (mut put, mut delete) = (WriteBatch::new(), WriteBatch::new());
                put.put(key, b"v").expect("it fits");
                delete.delete(key).expect("it fits");
                let keys = KeyList::of([key]).expect("it fits");
                let op = TxnOp::put(key.to_vec(), b"v".to_vec());
                let txn = Txn { then_ops: vec![op], ..Txn::default() };
                let txn = WriteBatch::txn(&txn).expect("it fits");
                let (needs, request) = each_request(opcode, key, (&put, &delete, &txn, &keys));
                let is_keyless = matches!(request, Request::Register | Request::Lease(_));
                let in_range = is_his || name == "root" || is_keyless;
                let expected = match needs {
                    Needs::Nothing => None,
                    _ if name.is_empty() => Some(ErrorCode::Unauthenticated),
                    Needs::Login => None,
                    Needs::Read if read && in_range => None,
                    Needs::Write if write && in_range => None,
                    Needs::Admin if name == "root" => None,
                    _ => Some(ErrorCode::PermissionDenied),
                };
                let mut client = match name {
                    "" => client(daemon.listen, None).expect("HELLO is open"),
                    _ => as_user(daemon.listen, name),
                };
                let found = client.call(&request).err().and_then(|e| e.code());
                // Only a request that was allowed can learn this.
                let found = found.filter(|code| *code != ErrorCode::LeaseNotFound);
                assert_eq!(found, expected, "{name:?} {} {key:?}", opcode.name());
            }
        }
    }
}

/// Guarantee: M5
#[test]
fn no_large_request_is_collected_of_a_stranger() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let daemon = guarded(dir.path());
    let value = vec![7; 1 << 20];
    let batch = batch_of(&[(b"his/key", &value)]);
    let put = Request::Write { opcode: Opcode::Put, batch: batch_ref(&batch) };
    let put = frame_of(&put, 7);
    let mut stranger = daemon.connect();
    stranger.send_raw(&put[..100]);
    let refused = stranger.reply();
    assert_eq!((refused.header.request_id, refused.error()), (7, ErrorCode::Unauthenticated));
    stranger.send_raw(&put[100..]);
    stranger.send(&Request::Ping).expect("it reads");
    assert_eq!(stranger.reply().response, Response::Pong, "the rest was skipped");
    as_user(daemon.listen, "both").put(b"his/key", &value).expect("he has logged in");
}

/// Guarantee: U4
#[test]
fn users_survive_kill_9_and_a_token_is_on_no_disk_and_in_no_log() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let data = dir.path().join("data");
    let mut daemon = guarded(&data);
    let wrong = client(daemon.listen, Some(("both", token("root")))).map(|_| ());
    assert_eq!(wrong.expect_err("not his").code(), Some(ErrorCode::AuthFailed));
    wait_until("it is in the log", || daemon.log().contains("login failed client=127.0.0.1:"));
    let first = daemon.log();
    daemon.kill();
    daemon = Daemon::start(&data, &[]);
    as_user(daemon.listen, "both").put(b"his/key", b"v").expect("his");
    let refused = as_user(daemon.listen, "both").get(b"other").expect_err("not his");
    assert_eq!(refused.code(), Some(ErrorCode::PermissionDenied));

    let lines = b"GET his/key\nHEX ON\nAUTH both the-secret-token-of-both\nGET his/key\n";
    let said = String::from_utf8(netcat(daemon.listen, lines)).expect("text");
    assert!(said.starts_with("ERR UNAUTHENTICATED") && said.contains("VALUE v "), "{said}");
    let lines = b"AUTH both the-secret-token-of-root\nGET his/key\n";
    let refused = String::from_utf8(netcat(daemon.listen, lines)).expect("text");
    assert!(refused.starts_with("ERR AUTH_FAILED") && refused.lines().count() == 1, "{refused}");
    let logs = format!("{first}{}", daemon.log());
    daemon.terminate();
    assert!(!said.contains("the-secret-token") && !logs.contains("the-secret-token"));
    let mut files = 0;
    let mut dirs = vec![data];
    while let Some(dir) = dirs.pop() {
        for entry in fs::read_dir(dir).expect("readable").map(|entry| entry.expect("an entry")) {
            if entry.file_type().expect("a type").is_dir() {
                dirs.push(entry.path());
                continue;
            }
            let bytes = fs::read(entry.path()).expect("readable");
            let found = bytes.windows(16).any(|part| part == b"the-secret-token");
            assert!(!found, "a token is in {}", entry.path().display());
            files += 1;
        }
    }
    assert!(files > 2, "only {files} files were searched");
}

/// Other accounts of the machine have no access to the data directory.
/// Guarantee: U4
#[test]
fn other_accounts_of_the_machine_cannot_read_the_files() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let data = dir.path().join("data");
    let daemon = Daemon::start(&data, &[]);
    for name in [".", "IDENTITY", "engine", "raft"] {
        let mode = fs::metadata(data.join(name)).expect(name).permissions().mode();
        assert_eq!(mode & 0o007, 0, "{name}: {mode:o}");
    }
    daemon.terminate();
}

/// Guarantee: U6
#[test]
fn a_client_is_whom_his_certificate_names() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let ca = Authority::new(dir.path(), "ca");
    let server = ca.issue("server", &["127.0.0.1"]);
    let files = [&server.cert, &server.key, &ca.file].map(|file| file.to_str().expect("UTF-8"));
    let args = [
        "--auth",
        "on",
        "--tls-cert",
        files[0],
        "--tls-key",
        files[1],
        "--tls-client-ca",
        files[2],
    ];
    // Who asks nobody takes the first user, and the next start asks.
    let first = Daemon::start(&dir.path().join("data"), &["--auth", "off"]);
    let mut anybody = client(first.listen, None).expect("it asks nobody");
    let grants = [(b"his/".to_vec(), Rights { read: true, write: true })].into();
    let (name, certificate) = ("alice".to_owned(), Some("alice.example".to_owned()));
    let alice = User { name, admin: false, token: None, certificate, grants };
    anybody.change_users(&AccessChange::Add(alice)).expect("a user more");
    assert!(first.log().contains("every client has full access"));
    first.terminate();

    let daemon = Daemon::start(&dir.path().join("data"), &args);
    for (names, on_his, on_others) in [
        (&["alice.example"][..], None, Some(ErrorCode::PermissionDenied)),
        (&["bob"], Some(ErrorCode::Unauthenticated), Some(ErrorCode::Unauthenticated)),
    ] {
        let identity = ca.issue(names[0], names);
        let mut options = ClientOptions::new([daemon.listen.to_string()]);
        options.timeout = testkit::PATIENCE;
        let tls = ClientTls::load(&OsDisk::new(), Some(&ca.file), Some(&identity), None);
        options.tls = Some(tls.expect("good files"));
        let mut client = Client::with_options(options).expect("TLS takes all of them");
        let code = |result: Result<_, ClientError>| result.err().and_then(|e| e.code());
        assert_eq!(code(client.put(b"his/key", b"v")), on_his, "{names:?}");
        assert_eq!(code(client.put(b"other", b"v")), on_others, "{names:?}");
    }
}

#[test]
fn write_after_a_refused_login_is_not_applied() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let daemon = Daemon::start(dir.path(), &[]);
    let mut witness = daemon.connect();
    witness.put_patiently(b"ready", b"v").written();
    let (batch, mut wire) = (batch_of(&[(b"k", b"v")]), daemon.connect());
    let login = Request::Auth(AuthRequest { user: "ann", token: Secret(b"wrong") });
    let put = Request::Write { opcode: Opcode::Write, batch: batch_ref(&batch) };
    wire.send_raw(&[frame_of(&login, 1), frame_of(&put, 2)].concat());
    assert_eq!(wire.reply().error(), ErrorCode::AuthFailed);
    assert_eq!(wire.reply().error(), ErrorCode::Unauthenticated);
    witness.put_patiently(b"later", b"v").written();
    assert_eq!(witness.get(b"k"), None);
}

#[test]
fn text_of_a_client_is_escaped_and_no_login_is_no_user() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let daemon = guarded(dir.path());
    wait_until("a change without a login", || daemon.log().contains("by=\"no login\""));
    let hello = HelloRequest {
        min_version: 1,
        max_version: 1,
        name: "",
        cluster: "\x1b[2J",
        redirect: false,
    };
    let Response::Error(refusal) = daemon.connect().ask(&Request::Hello(hello)).response else {
        panic!("welcomed")
    };
    assert!(!refusal.message.contains('\x1b'), "{refusal:?}");
}

#[test]
fn write_after_a_refused_hello_or_an_invalid_login_is_not_applied() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let daemon = Daemon::start(dir.path(), &[]);
    let mut witness = daemon.connect();
    witness.put_patiently(b"ready", b"v").written();
    let hello = |cluster| {
        Request::Hello(HelloRequest {
            min_version: 1,
            max_version: 1,
            name: "",
            cluster,
            redirect: false,
        })
    };
    let batch = batch_of(&[(b"k", b"v")]);
    let put = Request::Write { opcode: Opcode::Write, batch: batch_ref(&batch) };
    for first in [
        hello("other"),
        hello("0123456789abcdef"),
        Request::Auth(AuthRequest { user: "a b", token: Secret(b"any") }),
    ] {
        let mut wire = daemon.connect();
        wire.send_raw(&[frame_of(&first, 1), frame_of(&put, 2)].concat());
        assert!(matches!(wire.reply().response, Response::Error(_)), "{first:?}");
        witness.put_patiently(b"later", b"v").written();
        assert_eq!(witness.get(b"k"), None, "{first:?}");
    }
}

/// A node that waits to be added can check no login.
#[test]
fn write_after_a_login_that_could_not_be_checked_is_refused() {
    let mut cluster = Cluster::prepared(1);
    cluster.spawn_with(1, &["--join"]);
    wait_until("it listens", || cluster.node(1).status().is_some());
    let (batch, mut wire) = (batch_of(&[(b"k", b"v")]), cluster.node(1).connect());
    let login = Request::Auth(AuthRequest { user: "ann", token: Secret(b"any") });
    assert_eq!(wire.ask(&login).error(), ErrorCode::Busy);
    let put = Request::Write { opcode: Opcode::Write, batch: batch_ref(&batch) };
    let Response::Error(refusal) = wire.ask(&put).response else { panic!("written") };
    assert!(refusal.message.contains("log in again"), "{refusal:?}");
}

#[test]
fn refusals_of_batches_give_figures_that_add_up() {
    let oversized = vec![1; beachdb_base::limits::MAX_BATCH_BYTES + 1];
    let refusal = BatchRef::parse(&oversized).expect_err("too large").to_string();
    assert!(refusal.starts_with(&format!("batch of {} bytes", oversized.len())), "{refusal}");

    let dir = tempfile::tempdir().expect("a temporary directory");
    let daemon = Daemon::start(dir.path(), &[]);
    let (mut wire, mut batch) = (daemon.connect(), WriteBatch::new());
    wire.put_patiently(b"ready", b"v").written();
    for first in 1..=32 {
        batch.delete_range(&[first; 8 << 10], &[first + 1; 8 << 10]).expect("it fits");
    }
    let write = Request::Write { opcode: Opcode::Write, batch: batch_ref(&batch) };
    // A compaction may apply the first write before the second one arrives.
    wait_until("a refusal that explains the limit", || {
        wire.send_raw(&[frame_of(&write, 1), frame_of(&write, 2)].concat());
        let replies = format!("{:?}", [wire.reply().response, wire.reply().response]);
        replies.contains("count as 544, this write would add 544, and the limit is 1024")
    });
}
