//! The table of permissions, request by request, for a user who may read one prefix, write another,
//! and both on a third.

use super::*;
use crate::test_requests::{txn_request, write_request};
use beachdb_base::SequenceNumber;
use beachdb_base::archive::ArchiveRead;
use beachdb_base::backup::BackupRead;
use beachdb_base::conditions::Expect;
use beachdb_base::txn::{CompareIs, CompareTarget};
use beachdb_proto::{AdminRequest, HelloRequest, KeyList, MonitorRequest, Request, ScanRequest};

const R: &[u8] = b"r/1";
const W: &[u8] = b"w/1";
const RW: &[u8] = b"rw/1";
const ELSE: &[u8] = b"else";

fn user(admin: bool, grants: &[(&[u8], Rights)]) -> User {
    let grants = grants.iter().map(|(prefix, rights)| (prefix.to_vec(), *rights)).collect();
    User { name: "bob".into(), admin, token: None, certificate: Some("bob".into()), grants }
}

fn bob() -> User {
    let both = Rights { read: true, write: true };
    user(false, &[(b"r/", READ), (b"w/", WRITE), (b"rw/", both)])
}

fn batch(fill: impl FnOnce(&mut WriteBatch)) -> WriteBatch {
    let mut batch = WriteBatch::new();
    fill(&mut batch);
    batch
}

fn is_allowed(user: &User, request: &Request<'_>) -> bool {
    judge(
        Some(Account { user, roles: &Default::default(), uses_etcd_api: false }),
        &(*request).into(),
    )
    .is_ok()
}

/// Guarantee: U1
#[test]
fn keys_are_read_and_written_only_under_the_prefixes_that_were_granted() {
    let snapshot = SequenceNumber::ZERO;
    let bob = bob();
    for (key, read, writes) in
        [(R, true, false), (W, false, true), (RW, true, true), (ELSE, false, false)]
    {
        let keys = KeyList::of([RW, key]).unwrap();
        let range = ScanRange::Range { start: key, end: &[key, b"0"].concat() };
        let prefix = ScanRequest::new(ScanRange::Prefix(key));
        for request in [
            Request::Get { key, snapshot },
            Request::StaleGet { key, snapshot },
            Request::MultiGet(keys.as_request(snapshot)),
            Request::StaleMultiGet(keys.as_request(snapshot)),
            Request::Scan(ScanRequest::new(range)),
            Request::Scan(prefix),
            Request::StaleScan(prefix),
        ] {
            assert_eq!(is_allowed(&bob, &request), read, "{request:?}");
        }
        let put = batch(|b| b.put(key, b"v").unwrap());
        let delete = batch(|b| b.delete(key).unwrap());
        let range = batch(|b| b.delete_range(key, &[key, b"0"].concat()).unwrap());
        let second = batch(|b| {
            b.put(RW, b"v").unwrap();
            b.put(key, b"v").unwrap();
        });
        for batch in [&put, &delete, &range, &second] {
            assert_eq!(is_allowed(&bob, &write_request(batch)), writes, "{batch:?}");
        }
        // Whether a condition holds tells something of the key.
        let condition = batch(|b| {
            b.put(RW, b"v").unwrap();
            b.require(key, Expect::Absent).unwrap();
        });
        assert_eq!(is_allowed(&bob, &write_request(&condition)), read, "{condition:?}");
    }
}

/// Guarantee: U1
#[test]
fn a_range_must_lie_within_one_granted_prefix() {
    let scan = |user: &User, start: &[u8], end: &[u8]| {
        is_allowed(user, &Request::Scan(ScanRequest::new(ScanRange::Range { start, end })))
    };
    let reader = user(false, &[(b"a/", READ), (b"\xff", READ)]);
    for (start, end, allowed) in [
        (&b"a/"[..], &b"a0"[..], true),
        (b"a/x", b"a/y", true),
        (b"a/x", b"a0", true),
        (b"a/x", b"a00", false),
        (b"a/x", b"", false),
        (b"a", b"a0", false),
        (b"", b"", false),
        (b"", b"a/", false),
        (b"\xff", b"", true),
        (b"\xff\x01", b"\xff\x02", true),
        (b"\xfe", b"", false),
    ] {
        assert_eq!(scan(&reader, start, end), allowed, "{start:?} {end:?}");
    }
    let everything = user(false, &[(b"", READ)]);
    assert!(scan(&everything, b"", b"") && scan(&everything, b"b", b""));
    let prefix = |prefix| Request::Scan(ScanRequest::new(ScanRange::Prefix(prefix)));
    assert!(is_allowed(&reader, &prefix(b"a/")) && !is_allowed(&reader, &prefix(b"a")));
    assert!(is_allowed(&reader, &prefix(b"\xff")) && !is_allowed(&reader, &prefix(b"")));
}

/// Guarantee: U1
#[test]
fn a_stranger_may_say_who_he_is_a_user_may_ask_how_it_goes_and_the_rest_is_for_admins() {
    let hello =
        HelloRequest { min_version: 1, max_version: 1, name: "", cluster: "", redirect: false };
    let auth = AuthRequest { user: "bob", token: Secret(b"t") };
    let open = [Request::Hello(hello), Request::Ping, Request::Auth(auth)];
    let login = [
        Request::Status,
        Request::Stats,
        Request::Members,
        Request::Trace(TraceRequest::Request(1)),
    ];
    let writer = [Request::Register];
    let admin = [
        Request::Users,
        Request::Trace(TraceRequest::Slow),
        Request::Trace(TraceRequest::Clients),
        Request::Trace(TraceRequest::Events),
        Request::Monitor(MonitorRequest::ALL),
        Request::Admin(AdminRequest::Transfer(None)),
        Request::Admin(AdminRequest::Checkpoint { dir: "d" }),
        Request::Admin(AdminRequest::Compact { start: RW, end: b"" }),
        Request::Admin(AdminRequest::Access(Secret(b"c"))),
    ];
    let root = user(true, &[]);
    let bob = bob();
    let reader = user(false, &[(b"", READ)]);
    for request in open {
        assert_eq!(judge(None, &request.into()), Ok(()), "{request:?}");
    }
    for (requests, may) in [
        (&login[..], [true, true, true]),
        (&writer, [true, true, false]),
        (&admin, [true, false, false]),
    ] {
        for request in requests {
            assert_eq!(
                judge(None, &(*request).into()),
                Err(Denied::Unauthenticated),
                "{request:?}"
            );
            assert_eq!(
                [&root, &bob, &reader].map(|user| is_allowed(user, request)),
                may,
                "{request:?}"
            );
        }
    }
}

/// Guarantee: U9
#[test]
fn backup_needs_its_own_grant_and_all_keys() {
    use BackupRead::{Begin, BeginBase, BeginKeys, NextKeys, Part};
    let (uid, from, through) = Default::default();
    let of_archives =
        [ArchiveRead::Report(Default::default()), ArchiveRead::Entries { uid, from, through }];
    let of_backups = [Begin, BeginBase, BeginKeys, NextKeys, Part(0)].map(BackupRead::key);
    let steps = [&of_backups[..], &of_archives.map(ArchiveRead::key)].concat();

    let key = Begin.key();
    let both = Rights { read: true, write: true };
    for (grants, allowed) in [
        (&[(&b""[..], READ), (&key[..], READ)][..], true),
        (&[(b"", both)], false),
        (&[(b"", READ), (&key[..key.len() - 1], READ)], false),
        (&[(b"", READ), (&key, WRITE)], false),
        (&[(b"r/", READ), (&key, READ)], false),
    ] {
        for key in &steps {
            let request = Request::Get { key, snapshot: SequenceNumber::ZERO };
            assert_eq!(is_allowed(&user(false, grants), &request), allowed, "{grants:?}");
        }
    }
}

/// Guarantee: U1, A6
#[test]
fn txn_needs_the_permissions_of_every_branch() {
    let bob = bob();
    let all = |key: &[u8]| [key, b"0"].concat();
    let is_allowed = |txn: Txn| {
        let batch = WriteBatch::txn(&txn).unwrap();
        let request = txn_request(&batch);
        is_allowed(&bob, &request)
    };
    for (key, read, writes) in
        [(R, true, false), (W, false, true), (RW, true, true), (ELSE, false, false)]
    {
        let start = key.to_vec();
        let compare = |end| Compare {
            start: start.clone(),
            end,
            target: CompareTarget::Version(0),
            is: CompareIs::Equal,
        };
        for end in [None, Some(all(key))] {
            let txn = Txn { compares: vec![compare(end.clone())], ..Txn::default() };
            assert_eq!(is_allowed(txn), read);
            let get = TxnOp::Read {
                start: start.clone(),
                end,
                limit: 0,
                keys_only: true,
                count: false,
                snapshot: Default::default(),
            };
            assert_eq!(is_allowed(Txn { else_ops: vec![get], ..Txn::default() }), read);
        }
        for op in [
            TxnOp::put(start.clone(), Vec::new()),
            TxnOp::Delete { key: start.clone() },
            TxnOp::DeleteEach { start: start.clone(), end: all(key) },
        ] {
            let nested = TxnOp::Txn(Txn { then_ops: vec![op.clone()], ..Txn::default() });
            for op in [op, nested] {
                assert_eq!(
                    is_allowed(Txn { then_ops: vec![op.clone()], ..Txn::default() }),
                    writes
                );
                assert_eq!(is_allowed(Txn { else_ops: vec![op], ..Txn::default() }), writes);
            }
        }
    }
}
