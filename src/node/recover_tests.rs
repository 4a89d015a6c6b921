//! A new cluster of one, crashed at every step, and what is refused.

use super::*;
use crate::identity::IdentityFile;
use crate::rejoin_tests::{CRASHES, NEW, OLD, env_of, files, identity, open, used};
use crate::restore_tests::{ask, has};
use crate::test_requests::{get_request, put_batch};
use beachdb_base::ClusterUid;
use beachdb_base::LogIndex;
use beachdb_base::Membership;
use beachdb_base::ReplicaId;
use beachdb_base::SequenceNumber;
use beachdb_base::batch::{BatchRef, WriteBatch};
use beachdb_base::lease::LeaseChange;
use beachdb_base::limits::{RECOVERED_SEQ_STEP, RECOVERED_TERM_STEP};
use beachdb_base::txn::{Txn, TxnOp};
use beachdb_base::{LeaseId, NodeId, Term};
use beachdb_env::Disk;
use beachdb_env::sim::{CrashKind, FailKind, FailOn, FailPoint, OpKind, SimDisk};
use beachdb_proto as proto;
use beachdb_proto::ErrorCode;
use beachdb_proto::Request;
use beachdb_proto::Response;
use beachdb_raft::HardState;
use beachdb_raft::Role;
use beachdb_raft::{Entry, IoId, LogView, Persist};
use beachdb_raft_log::{LogImage, RaftLog};
use std::path::Path;

mod cut_log;
mod moved_keys;
mod two_passes;

const SEGMENT_BYTES: u64 = 8 << 10;

fn dir() -> &'static Path {
    Path::new("data")
}

fn replica(node: u64, incarnation: u64) -> ReplicaId {
    ReplicaId { node: NodeId(node), incarnation }
}

fn prepare(disk: &SimDisk, incarnation: u64) -> Result<Recovery, RecoverError> {
    Recovery::prepare(&env_of(disk), dir(), fresh(incarnation), &NewCluster::default())
}

/// What a run of `beachd recover` draws.
fn fresh(incarnation: u64) -> (u64, ClusterUid) {
    (incarnation, ClusterUid(incarnation ^ 0xff00))
}

fn recover(disk: &SimDisk, incarnation: u64) -> Result<RecoveryPlan, RecoverError> {
    prepare(disk, incarnation)?.carry_out()
}

/// Writes to the log of a node that is not running what a leader would have sent it.
fn append(disk: &SimDisk, payloads: Vec<bytes::Bytes>) -> LogIndex {
    let (mut log, recovery) =
        RaftLog::open(&env_of(disk), &dir().join("raft"), SEGMENT_BYTES).unwrap();
    let first = recovery.last.0.next();
    let term = recovery.hard_state.term;
    let entry = |(n, payload)| Entry { index: LogIndex(first.0 + n), term, payload };
    let entries: Vec<Entry> = (0u64..).zip(payloads).map(entry).collect();
    let last = entries.last().unwrap().index;
    log.submit(Persist { io: IoId(1), hard_state: None, truncate_from: None, entries });
    log.close_blocking().unwrap();
    last
}

fn put(key: &str) -> bytes::Bytes {
    let batch = put_batch(key, "tail");
    batch.as_bytes().to_vec().into()
}

/// The only node that is left of three: it has 60 keys, and 5 more in its log that it does not know
/// to be committed.
fn minority() -> SimDisk {
    let disk = used();
    let members = Membership::of_voters([replica(1, 1), replica(2, 2), replica(3, OLD)]);
    let tail = (0..5).map(|n| put(&format!("tail{n}")));
    append(&disk, [members.to_entry()].into_iter().chain(tail).collect());
    // What a power loss can take is gone.
    disk.crash(CrashKind::PowerLoss);
    disk.restart();
    disk
}

/// The node opens, leads alone, and has everything.
fn check_serves(disk: &SimDisk, incarnation: u64, tail: bool, context: &str) {
    let mut host = open(disk).unwrap_or_else(|e| panic!("{context}: {e}"));
    host.driver().pass(100);
    let me = replica(3, incarnation);
    assert_eq!(host.driver().node.replica(), me, "{context}");
    assert!(host.driver().node.is_ready() && host.driver().fatal.is_none(), "{context}");
    assert_eq!(host.driver().node.role(), Role::Leader, "{context}");
    assert_eq!(host.driver().node.raft().membership(), &Membership::of_voters([me]), "{context}");
    let applied = host.driver().node.applied();
    let (_, members) = host.driver().node.cx.replica.rows().members_at(applied).unwrap();
    assert_eq!(members, &Membership::of_voters([me]), "{context}: the row of the members");
    for id in 1..=60 {
        assert!(has(&mut host, &format!("key{id:02}")), "{context}: key {id}");
    }
    for n in 0..5 {
        let found = ask(&mut host, get_request(&format!("tail{n}")));
        assert_eq!(matches!(found, Response::Value { .. }), tail, "{context}: tail {n}");
        if let Response::Value { seq, value, .. } = found {
            assert_eq!(value, "tail", "{context}");
            assert!(seq.0 > RECOVERED_SEQ_STEP, "{context}: a lost write may have had {seq}");
        }
    }
}

#[test]
fn a_node_becomes_a_cluster_of_itself_with_all_that_its_log_holds() {
    let disk = minority();
    let before = files(&disk, dir());
    {
        let mut host = open(&disk.fork(1)).unwrap();
        host.driver().pass(5_000);
        assert!(!host.driver().node.is_ready(), "one of three is no quorum");
    }
    let recovery = prepare(&disk, NEW).unwrap();
    let plan = recovery.plan().clone();
    assert_eq!(files(&disk, dir()), before, "looking changes nothing");
    assert_eq!((plan.before, plan.resumed), (replica(3, OLD), false));
    assert_eq!(plan.others, Membership::of_voters([replica(1, 1), replica(2, 2)]));
    assert!(plan.applied.0 >= LogIndex(30) && plan.applied.0 < plan.last.0, "{plan:?}");
    drop(recovery);
    assert_eq!(recover(&disk, NEW).unwrap(), plan);
    disk.crash(CrashKind::PowerLoss);
    disk.restart();
    assert!(identity(&disk).contains("\nincarnation 000000000000beac\ncrc32c "));
    let image = LogImage::read(&env_of(&disk), &dir().join("raft")).unwrap();
    let term = Term(plan.highest.0 + RECOVERED_TERM_STEP);
    assert_eq!(image.term(plan.last.0.next()), Some(term), "a term of its own");
    assert_eq!(image.recovery.hard_state, HardState { term, vote: None });
    check_serves(&disk, NEW, true, "recovered");
    check_serves(&disk, NEW, true, "once more");
    // Alone already, it may do it again.
    let again = recover(&disk, 99).unwrap();
    assert!(again.others.is_empty() && again.before == replica(3, NEW), "{again:?}");
    check_serves(&disk, 99, true, "again");
}

/// A recovered cluster skips sequence numbers that lost writes may have used. A read at a skipped
/// number fails.
/// Guarantee: B3
#[test]
fn sequence_numbers_of_what_was_lost_are_not_given_out_again() {
    let disk = minority();
    recover(&disk, NEW).unwrap();
    for flushed in [false, true] {
        let mut host = open(&disk).unwrap();
        assert_eq!(
            host.driver().node.last_seq().0 > RECOVERED_SEQ_STEP,
            flushed,
            "what tables hold"
        );
        host.driver().pass(100);
        let newest = host.driver().node.last_seq().0;
        let mut read = |snapshot| {
            ask(&mut host, Request::Get { key: b"key01", snapshot: SequenceNumber(snapshot) })
        };
        let Response::Value { seq, .. } = read(0) else { panic!("a committed write") };
        assert!(seq.0 < 200 && newest >= seq.0 + RECOVERED_SEQ_STEP, "{seq} {newest}");
        assert!(matches!(read(newest), Response::Value { .. }));
        let lost = read(200);
        let Response::Error(error) = &lost else { panic!("{lost:?}") };
        assert_eq!(error.code, ErrorCode::SnapshotTooOld, "{error}");
        // More than a memtable takes.
        let large = put(&"new".repeat(1_400));
        let batch = BatchRef::parse(&large).unwrap();
        let write = Request::Write { opcode: proto::Opcode::Write, batch };
        host.driver().request(Origin { conn: 2, request_id: 2 }, write, 10_000);
        host.driver().pass(100);
    }
}

/// A recovered node flushes the features in use within about a second. Older software refuses them
/// in a table, but not in the log.
#[test]
fn what_older_software_refuses_of_a_recovery_is_soon_in_a_table() {
    let disk = minority();
    recover(&disk, NEW).unwrap();
    for flushed in [false, true] {
        let mut host = open(&disk).unwrap();
        let features = host.driver().node.cx.replica.rows().features();
        assert_eq!(
            features & beachdb_store::features::FEATURE_SEQ_STEP != 0,
            flushed,
            "what tables hold"
        );
        host.driver().pass(1_100);
    }
}

/// Guarantee: B7
/// Tier: CI
#[test]
#[ignore = "long"]
fn a_crash_at_any_step_of_a_recovery_leaves_the_old_node_or_one_that_a_second_run_finishes() {
    let base = minority();
    let before = files(&base, dir());
    let mut old = 0;
    let mut refused = 0;
    let mut logged = 0;
    for step in 0.. {
        let mut finished = false;
        for (seed, kind) in CRASHES {
            let context = format!("step {step}, {kind:?} {seed}");
            let disk = base.fork(seed);
            disk.crash_at(disk.op_count() + step);
            finished = recover(&disk, NEW).is_ok();
            disk.crash(kind);
            disk.restart();
            let looked = disk.fork(8);
            let opened = disk.fork(8);
            let looked = LogImage::read(&env_of(&looked), &dir().join("raft")).unwrap();
            let opened =
                RaftLog::open(&env_of(&opened), &dir().join("raft"), SEGMENT_BYTES).unwrap().1;
            assert_eq!(looked.recovery.memberships, opened.memberships, "{context}");
            assert_eq!(looked.recovery.hard_state, opened.hard_state, "{context}");
            assert_eq!((looked.first_index(), looked.last()), (opened.first, opened.last));
            let text = identity(&disk);
            let mut incarnation = NEW;
            if text.contains("incarnation 0000000000000007") {
                assert!(!finished, "{context}: it said that it was done");
                let mut found = files(&disk, dir());
                found.remove("IDENTITY.tmp");
                assert_eq!(found, before, "{context}: the old node");
                drop(open(&disk.fork(9)).unwrap_or_else(|e| panic!("{context}: {e}")));
                old += 1;
                incarnation = 99;
            } else if text.contains("recovering 0000000000000007") {
                assert!(!finished, "{context}: it said that it was done");
                let error = open(&disk.fork(9)).map(|_| ()).unwrap_err();
                let unrecovered = IdentityError::Unrecovered { path: "data/IDENTITY".into() };
                assert_eq!(error.to_string(), unrecovered.to_string(), "{context}");
                refused += 1;
                logged += u32::from(opened.memberships.last().unwrap().1.is_voter(replica(3, NEW)));
            } else {
                let (_, members) = opened.memberships.last().unwrap();
                assert_eq!(members, &Membership::of_voters([replica(3, NEW)]), "{context}: done");
                incarnation = 99;
            }
            let plan = recover(&disk, 99).unwrap_or_else(|e| panic!("{context}: {e}"));
            assert_eq!(plan.resumed, text.contains("recovering "), "{context}");
            assert_eq!(plan.identity.incarnation, incarnation, "{context}");
            if incarnation == NEW {
                assert_eq!(plan.others.voter_count(), 2, "{context}: {plan:?}");
            }
            if (step + seed) % 3 == 0 || finished {
                check_serves(&disk, incarnation, true, &context);
            }
        }
        if finished {
            break;
        }
    }
    assert!(old > 5 && refused > 10 && logged > 3, "{old} {refused} {logged}");
}

/// A repeated recovery writes the last entry again, because the first run may have left it in the
/// page cache only.
/// Guarantee: B7
#[test]
fn an_entry_that_the_first_run_could_not_sync_is_durable_behind_the_second() {
    let disk = minority();
    // Opening the log syncs a new segment first.
    let on = FailOn::Matching { op: Some(OpKind::Sync), path: "raft".into(), nth: 1 };
    disk.fail(FailPoint { on, error: FailKind::Eio, forever: false });
    let error = recover(&disk, NEW).unwrap_err().to_string();
    assert!(error.contains("run the command again"), "{error}");
    assert!(recover(&disk, 99).unwrap().resumed);
    disk.crash(CrashKind::PowerLoss);
    disk.restart();
    check_serves(&disk, NEW, true, "the second run");
}

/// Guarantee: B7
#[test]
fn a_full_disk_stops_a_recovery_that_goes_on_when_there_is_room() {
    let disk = minority();
    let room = (0..64).find(|&kib| {
        let disk = disk.fork(kib);
        disk.set_capacity(Some(disk.used_bytes() + (kib << 10)));
        let first = recover(&disk, NEW);
        disk.set_capacity(None);
        if let Err(error) = &first {
            assert!(error.to_string().contains("space"), "{error}");
            let plan = recover(&disk, NEW + 1).unwrap();
            let begun = if plan.resumed { NEW } else { NEW + 1 };
            assert_eq!(plan.identity.incarnation, begun);
            check_serves(&disk, begun, true, &format!("{kib} KiB"));
        }
        first.is_ok()
    });
    assert!(room > Some(0), "{room:?}");
}

/// Guarantee: B7
#[test]
fn what_cannot_become_a_cluster_is_left_as_it_is() {
    let refused = |disk: &SimDisk, what: &str| {
        let before = files(disk, dir());
        let error = prepare(disk, NEW).map(|_| ()).unwrap_err();
        assert!(error.to_string().contains(what), "{error}");
        assert_eq!(files(disk, dir()), before, "{what}");
    };
    let base = minority();
    let host = open(&base).unwrap();
    refused(&base, "stop the beachd that runs on this directory first");
    drop(host);
    assert!(matches!(prepare(&base, OLD), Err(RecoverError::SameIncarnation { .. })));

    for part in ["raft", "engine"] {
        let disk = base.fork(1);
        let list = disk.list(&dir().join(part)).unwrap();
        let name = &list
            .iter()
            .find(|e| e.name.ends_with(".rlog") || e.name.ends_with(".sst"))
            .unwrap()
            .name;
        let path = dir().join(part).join(name);
        let at = disk.read_file(&path).unwrap().len() as u64;
        disk.flip(&path, if part == "raft" { 200 } else { at - 20 }, 1);
        refused(&disk, &path.display().to_string());
        refused(&disk, "Choose another member whose copy is undamaged");
    }
    let disk = base.fork(2);
    for file in disk.list(&dir().join("raft")).unwrap() {
        disk.remove(&dir().join("raft").join(file.name)).unwrap();
    }
    refused(&disk, "log segments are missing");

    let disk = base.fork(3);
    rejoin(&disk, dir(), 99, &Stated::default()).unwrap();
    // Both parts may be mounts, which are there before there is any data.
    disk.create_dir_all(&dir().join("engine/lost+found")).unwrap();
    let given_up = ". Its old data is in data/damaged-0000000000000007;";
    refused(&disk, &format!("this node has never been started{given_up}"));
    drop(open(&disk).unwrap());
    refused(&disk, &format!("a member of a cluster; it waits to be added{given_up}"));
    let disk = base.fork(4);
    disk.crash_at(disk.op_count() + 20);
    rejoin(&disk, dir(), 99, &Stated::default()).unwrap_err();
    disk.crash(CrashKind::Process);
    disk.restart();
    refused(&disk, "beachd rejoin was interrupted");

    let disk = SimDisk::new(1);
    disk.write_file("data/family.jpg", b"us");
    refused(&disk, "this is not a node's data directory");
    assert!(disk.list(dir()).unwrap().iter().all(|e| e.name != "LOCK"), "not even a lock");
}

/// A recovery without a usable `IDENTITY` needs the node's number and the cluster's name. The log
/// provides the rest.
/// Guarantee: B7
#[test]
fn a_copy_without_its_identity_becomes_a_cluster_when_somebody_says_whose_it_is() {
    for lost in [true, false] {
        let disk = minority();
        match lost {
            true => disk.remove(Path::new("data/IDENTITY")).unwrap(),
            false => disk.flip("data/IDENTITY", 30, 1),
        }
        let said = |node, name: Option<&str>| NewCluster {
            cluster_id: name.map(str::to_owned),
            node_id: node,
            ..NewCluster::default()
        };
        let prepare = |settings| Recovery::prepare(&env_of(&disk), dir(), fresh(NEW), &settings);
        for (node, name, why) in [
            (None, Some("beach"), "--node-id N and"),
            (Some(NodeId(3)), None, "--node-id N and"),
            (Some(NodeId(4)), Some("beach"), "no member with this number"),
        ] {
            let error = prepare(said(node, name)).map(|_| ()).unwrap_err().to_string();
            assert!(error.contains(why), "lost {lost}: {error}");
        }
        let plan = prepare(said(Some(NodeId(3)), Some("beach"))).unwrap().carry_out().unwrap();
        assert_eq!((plan.before, plan.others.voter_count()), (replica(3, OLD), 2));
        check_serves(&disk, NEW, true, "without its identity");
    }
}

#[test]
fn a_new_name_is_the_new_clusters_and_an_interrupted_run_keeps_it() {
    let disk = minority();
    let settings = |name: &str| NewCluster {
        range_end: None,
        cluster_id: Some(name.into()),
        node_id: None,
        peer_address: Some("a:7401".into()),
        client_address: None,
    };
    let run =
        |settings| Recovery::prepare(&env_of(&disk), dir(), fresh(NEW), &settings)?.carry_out();
    let error = run(settings("two words")).unwrap_err().to_string();
    assert!(error.starts_with("cluster-id: must be 1 to 255"), "{error}");
    disk.crash_at(disk.op_count() + 12);
    run(settings("lake")).unwrap_err();
    disk.crash(CrashKind::Process);
    disk.restart();
    assert!(identity(&disk).contains("cluster-id lake\n"), "it was begun");
    let error = run(settings("pond")).unwrap_err().to_string();
    assert!(error.contains("named the new cluster lake, not pond"), "{error}");
    let plan = run(settings("lake")).unwrap();
    assert_eq!((plan.identity.cluster_id.as_str(), plan.resumed), ("lake", true));
    assert_eq!(plan.member.peer_address, "a:7401");
    let error = open(&disk).map(|_| ()).unwrap_err().to_string();
    assert!(error.contains("belongs to cluster-id lake"), "{error}");
    let again = recover(&disk, 99).unwrap();
    assert_eq!(again.member.peer_address, "a:7401", "kept when nobody says another");
}

#[test]
fn a_node_that_was_removed_is_told_so() {
    let disk = used();
    append(&disk, vec![Membership::of_voters([replica(1, 1), replica(2, 2)]).to_entry()]);
    let plan = prepare(&disk, NEW).unwrap().plan().clone();
    assert_eq!((plan.role, plan.others.voter_count()), (None, 2));
    recover(&disk, NEW).unwrap();
    check_serves(&disk, NEW, false, "removed");
}

/// A run may be interrupted between the two entries that renumber a key with a lease.
/// Guarantee: B7
#[test]
fn resumed_recovery_writes_the_missing_entries() {
    let disk = minority();
    let lease = LeaseId(9);
    let grant = WriteBatch::lease(&LeaseChange::Grant { id: lease, ttl_ms: 60_000, owner: None });
    let put = TxnOp::Put { key: "lock".into(), value: "held".into(), lease };
    let lock = WriteBatch::txn(&Txn { then_ops: vec![put], ..Txn::default() }).unwrap();
    let last = append(&disk, vec![grant.into_bytes().into(), lock.into_bytes().into()]);

    let raft_dir = dir().join("raft");
    let written = |disk: &SimDisk| LogImage::read_after(&env_of(disk), &raft_dir, last).unwrap();
    let plan = recover(&disk, NEW).unwrap();
    let whole = written(&disk);
    assert_eq!(whole.len(), 8, "the membership, five plain keys, and the lock twice");

    for first_lost in &whole[1..] {
        let disk = disk.fork(1);
        let (mut log, _) = RaftLog::open(&env_of(&disk), &raft_dir, SEGMENT_BYTES).unwrap();
        let truncate_from = Some(first_lost.index);
        log.submit(Persist { io: IoId(1), hard_state: None, truncate_from, entries: Vec::new() });
        log.close_blocking().unwrap();
        let settled = IdentityFile::settled(plan.identity.clone());
        IdentityFile { recovering: Some(OLD), ..settled }.write(&disk, dir()).unwrap();

        let nameless = disk.fork(2);
        assert!(recover(&disk, 99).unwrap().resumed);
        assert_eq!(written(&disk), whole);

        // Without IDENTITY, the second run also adds a membership of its own.
        nameless.remove(&dir().join("IDENTITY")).unwrap();
        let named = NewCluster {
            node_id: Some(NodeId(3)),
            cluster_id: Some("new".into()),
            ..NewCluster::default()
        };
        Recovery::prepare(&env_of(&nameless), dir(), fresh(99), &named)
            .unwrap()
            .carry_out()
            .unwrap();
        let puts = written(&nameless).into_iter().filter(|entry| entry.index != first_lost.index);
        assert!(puts.map(|entry| entry.payload).eq(whole.iter().map(|entry| &entry.payload)));
    }
}

/// Older versions did not renumber, so a client's write can directly follow their membership.
#[test]
fn second_recovery_leaves_a_rewritten_key_alone() {
    let disk = minority();
    let put = TxnOp::Put { key: "again".into(), value: "tail".into(), lease: LeaseId::ZERO };
    let txn = WriteBatch::txn(&Txn { then_ops: vec![put], ..Txn::default() }).unwrap();
    let txn = bytes::Bytes::from(txn.into_bytes());
    let recovered = Membership::of_voters([replica(3, 99)]).to_entry();
    let last = append(&disk, vec![txn.clone(), recovered, txn]);

    recover(&disk, NEW).unwrap();
    let written = LogImage::read_after(&env_of(&disk), &dir().join("raft"), last).unwrap();
    assert_eq!(written.len(), 6, "the membership, and the five other keys");
}

#[test]
fn wrong_clock_is_refused_before_any_change() {
    let disk = minority();
    let before = files(&disk, dir());
    let clock = std::sync::Arc::new(beachdb_env::sim::SimClock::dated(1 << 50));
    let env = beachdb_env::Env { clock, ..env_of(&disk) };

    let recovery = Recovery::prepare(&env, dir(), fresh(NEW), &NewCluster::default()).unwrap();
    let error = recovery.carry_out().unwrap_err().to_string();
    assert!(error.contains("Check the clock of this machine"), "{error}");
    assert_eq!(files(&disk, dir()), before);

    recover(&disk, NEW).unwrap();
    check_serves(&disk, NEW, true, "with the right clock");
}
