//! Transactions through a node: results, retries, limits, and what waits for the disk.

use super::*;
use crate::testing::TxnSource;
use crate::testing::txn_model::TxnModel;
use beachdb_base::batch::BatchError;
use beachdb_base::limits::{MAX_TXN_RANGE_KEYS, READ_TURN_BYTES};
use beachdb_base::txn::{Compare, CompareIs, CompareTarget, OpResult, Txn, TxnOp, TxnResult};
use beachdb_proto::AdminRequest;
use beachdb_raft::LogView;

fn encoded(txn: &Txn) -> WriteBatch {
    WriteBatch::txn(txn).unwrap()
}

fn put(key: &str, value: &str) -> TxnOp {
    TxnOp::put(key, value)
}

fn get(key: &str) -> TxnOp {
    TxnOp::Read {
        start: key.into(),
        end: None,
        limit: 0,
        keys_only: false,
        count: false,
        snapshot: Default::default(),
    }
}

fn version_is(key: &str, version: u64) -> Compare {
    let target = CompareTarget::Version(version);
    Compare { start: key.into(), end: None, target, is: CompareIs::Equal }
}

fn result(response: Response) -> TxnResult {
    match response {
        Response::Txn(result) => result,
        other => panic!("{other:?}"),
    }
}

impl World {
    fn txn(&mut self, txn: &Txn) -> TxnResult {
        let batch = encoded(txn);
        let origin = self.send(txn_request(&batch), 10_000);
        result(self.answer(origin))
    }
}

/// Guarantee: W4, A2
#[test]
fn txn_results_equal_the_model() {
    for (seed, data) in [(1, Data::InMemory), (2, Data::OnDisk), (3, Data::InMemory)] {
        let mut world = World::with(seed, data, |config| config.max_tombstones = 1);
        world.driver.settle();
        let mut source = TxnSource::new(seed);
        let mut model = TxnModel::default();
        let mut changed = 0;
        for _ in 0..150 {
            // Several in one group: each sees those before it. One that changes nothing does not
            // wait for them, so it is sent alone.
            let seq = world.driver.node.last_seq();
            let mut txns: Vec<_> = (0..=source.below(3)).map(|_| source.txn(seq)).collect();
            if txns.iter().any(|txn| !txn.has_changes()) {
                txns.truncate(1);
            }
            let encode = if source.below(2) == 0 { WriteBatch::txn } else { WriteBatch::large_txn };
            let batches: Vec<_> = txns.iter().map(|txn| encode(txn).unwrap()).collect();
            let origins: Vec<_> =
                batches.iter().map(|b| world.send(txn_request(b), 10_000)).collect();
            world.driver.settle();
            for (txn, origin) in txns.iter().zip(origins) {
                let found = result(world.reply(origin).unwrap());
                assert_eq!(found, model.txn(txn, found.seq), "seed {seed}, {txn:?}");
                changed += u64::from(found.seq > seq);
            }
            let key = source.key();
            let value = source.value();
            let plain = put_batch(&key, &value);
            let origin = world.send(write_request(&plain), 10_000);
            let Response::Written { last_seq, .. } = world.answer(origin) else { panic!() };
            model.write(&key, Some(&value), last_seq);
        }
        assert!(changed > 100, "{changed}");
        let expected =
            model.keys.iter().map(|(key, (version, value))| (key, version.modified, value));
        let live = world.scan(ScanRequest::new(ScanRange::Prefix(b"txn-"))).entries;
        let live: Vec<_> =
            live.iter().map(|it| (it.key.to_vec(), it.seq, it.value.to_vec())).collect();
        assert_eq!(live, expected.map(|(k, s, v)| (k.clone(), s, v.clone())).collect::<Vec<_>>());
        assert_eq!(world.snapshots(), 0, "every state was released");
    }
}

/// Guarantee: A5
#[test]
fn txn_without_changes_is_a_read() {
    let mut world = World::ready();
    let origin = world.put("k", "1");
    world.answer(origin);
    let before = world.driver.node.log().last().0;
    let txn =
        Txn { compares: vec![version_is("k", 2)], then_ops: vec![get("k")], else_ops: vec![] };
    let found = world.txn(&txn);
    assert!(found.succeeded);
    assert!(
        matches!(&found.ops[..], [OpResult::Read { entries, .. }] if &entries[0].value[..] == b"1")
    );
    assert_eq!(world.driver.node.log().last().0, before, "it has no log entry");
}

#[test]
fn txn_replies_of_one_turn_are_bounded() {
    const VALUE_BYTES: usize = 1 << 20;
    let mut world = World::ready();
    let origin = world.put("k", &"v".repeat(VALUE_BYTES));
    world.answer(origin);
    let read = encoded(&Txn { then_ops: vec![get("k")], ..Txn::default() });
    let origins: Vec<_> = (0..20).map(|_| world.send(txn_request(&read), 10_000)).collect();
    world.driver.turn();
    let (answered, waiting): (Vec<_>, Vec<_>) = origins
        .into_iter()
        .map(|origin| (origin, world.reply(origin)))
        .partition(|(_, r)| r.is_some());
    let most = READ_TURN_BYTES / VALUE_BYTES;
    assert!((1..=most).contains(&answered.len()), "{} in one turn", answered.len());
    // The others need no event.
    for (origin, _) in waiting {
        let found = result(world.answer(origin));
        assert!(found.entry_bytes() > VALUE_BYTES);
    }
    assert_eq!(world.snapshots(), 0, "every state was released");
}

/// Guarantee: S1, A4
#[test]
fn txn_retry_has_the_same_result_and_is_applied_once() {
    let mut world = World::reading_disk(4);
    let origin = world.send(Request::Register, 10_000);
    let Response::Registered(session) = world.answer(origin) else { panic!() };
    let txn = Txn {
        compares: vec![version_is("k", 0)],
        then_ops: vec![put("k", "mine"), get("k")],
        else_ops: vec![TxnOp::Delete { key: b"k".to_vec() }],
    };
    let mut batch = encoded(&txn);
    batch.set_client(session.client_id, 1, 1);
    let send = |world: &mut World, batch: &WriteBatch| {
        let origin = world.send(txn_request(batch), 10_000);
        world.answer(origin)
    };
    let first = result(send(&mut world, &batch));
    assert!(first.succeeded);
    assert_eq!(result(send(&mut world, &batch)), first);
    assert_eq!(world.value("k").as_deref(), Some("mine"));
    // The history ends after the old state.
    for value in ["other", "theirs"] {
        let origin = world.put("k", value);
        world.answer(origin);
    }
    let trim = Request::Admin(AdminRequest::TrimHistory(world.driver.node.last_seq()));
    let trim = world.send(trim, 10_000);
    assert!(is_written(Some(world.answer(trim))));
    let late = send(&mut world, &batch);
    let Response::Error(late) = late else { panic!("{late:?}") };
    assert_eq!((late.code, late.effect), (ErrorCode::SnapshotTooOld, Outcome::Applied), "{late:?}");
    // Without reads, the result is known as long as the session keeps it.
    let delete = Txn { then_ops: vec![TxnOp::Delete { key: b"k".to_vec() }], ..Txn::default() };
    let mut batch = encoded(&delete);
    batch.set_client(session.client_id, 2, 2);
    let first = result(send(&mut world, &batch));
    assert_eq!(first.ops, [OpResult::Deleted { count: 1 }]);
    let origin = world.put("k", "later");
    world.answer(origin);
    assert_eq!(result(send(&mut world, &batch)), first);
    assert_eq!(world.value("k").as_deref(), Some("later"));
    // A sequence number that was used for something else.
    let mut other = encoded(&Txn { then_ops: vec![put("k", "x")], ..Txn::default() });
    other.set_client(session.client_id, 2, 2);
    let Response::Error(other) = send(&mut world, &other) else { panic!() };
    assert_eq!((other.code, other.effect), (ErrorCode::BadRequest, Outcome::NotApplied));
}

#[test]
#[ignore = "long"]
fn txn_limits_are_checked_before_the_log_and_ranges_at_apply() {
    let mut world = World::ready();
    let ask = |world: &mut World, txn: &Txn| {
        let batch = encoded(txn);
        let origin = world.send(txn_request(&batch), 60_000);
        match world.answer(origin) {
            Response::Error(error) => {
                assert_eq!(error.effect, Outcome::NotApplied);
                (error.code, error.message)
            }
            other => panic!("{other:?}"),
        }
    };
    let before = world.driver.node.log().last().0;
    let twice = Txn { then_ops: vec![put("k", ""), put("k", "")], ..Txn::default() };
    let found = ask(&mut world, &twice);
    assert_eq!(found, (ErrorCode::BadRequest, BatchError::DuplicateKey.to_string()));
    let long = Txn { then_ops: vec![TxnOp::Delete { key: b"k".to_vec() }; 129], ..Txn::default() };
    assert_eq!(ask(&mut world, &long).0, ErrorCode::BatchTooLarge);
    assert_eq!(world.driver.node.log().last().0, before);

    let mut many = WriteBatch::new();
    (0..MAX_TXN_RANGE_KEYS).for_each(|n| many.put(&n.to_be_bytes(), b"").unwrap());
    let origin = world.send(write_request(&many), 60_000);
    assert!(matches!(world.answer(origin), Response::Written { .. }));
    let delete_all = TxnOp::DeleteEach { start: Vec::new(), end: Vec::new() };
    let all = Txn { then_ops: vec![delete_all, get("k")], ..Txn::default() };
    let origin = world.put("one more", "1");
    world.answer(origin);
    let (code, message) = ask(&mut world, &all);
    assert_eq!(code, ErrorCode::BatchTooLarge);
    assert!(message.contains("more than 100000 keys"), "{message}");
    let one = delete_batch("one more");
    let origin = world.send(write_request(&one), 10_000);
    world.answer(origin);
    let deleted = world.txn(&all);
    let count = MAX_TXN_RANGE_KEYS as u64;
    assert_eq!(deleted.ops[0], OpResult::Deleted { count });
    let left = world.scan(ScanRequest::new(ALL));
    assert_eq!((left.entries.len(), left.resume), (0, None));
}

#[test]
fn nothing_behind_a_txn_is_applied_while_it_reads() {
    let mut world = World::reading_disk(3);
    // The first one begins the history, which is an entry of its own.
    world.txn(&Txn { then_ops: vec![put("l", "")], ..Txn::default() });
    let before = world.driver.node.applied();
    let batch = encoded(&Txn {
        compares: vec![version_is("k", 0)],
        then_ops: vec![put("k", "1")],
        else_ops: vec![],
    });
    let txn = world.send(txn_request(&batch), 10_000);
    let behind = world.put("k", "2");
    world.driver.turn();
    while world.driver.run_lane(Lane::Log) {
        world.driver.turn();
    }
    assert_eq!(world.driver.node.applied(), before, "it waits for the disk");
    while world.driver.run_lane(Lane::Replica) {
        world.driver.turn();
    }
    assert_eq!(world.driver.node.applied(), LogIndex(before.0 + 2));
    assert!(result(world.reply(txn).unwrap()).succeeded);
    assert!(matches!(world.reply(behind), Some(Response::Written { .. })));
    assert_eq!(world.value("k").as_deref(), Some("2"));
}

#[test]
fn a_replay_chooses_the_same_branches() {
    let put_if = |version, value: &str, otherwise: &str| {
        encoded(&Txn {
            compares: vec![version_is("k", version)],
            then_ops: vec![put("k", value)],
            else_ops: vec![put("l", otherwise)],
        })
    };
    let batches = [put_if(0, "1", "never"), put_if(1, "2", "never"), put_if(1, "never", "3")];
    for data in [Data::InMemory, Data::OnDisk] {
        let mut world = World::over(5, data, &batches, |_| {});
        world.driver.settle();
        assert_eq!(world.value("k").as_deref(), Some("2"));
        assert_eq!(world.value("l").as_deref(), Some("3"));
        let found = world.txn(&Txn { then_ops: vec![get("k")], ..Txn::default() });
        let OpResult::Read { entries, .. } = &found.ops[0] else { panic!() };
        assert_eq!((entries[0].version, entries[0].created), (2, SequenceNumber(1)));
    }
}

/// Only the first bytes of a value are compared, one more than the operand has.
#[test]
fn txn_compares_values_that_are_longer_than_the_operand() {
    use CompareIs::{Equal, Greater, Less, NotEqual};
    for data in [Data::InMemory, Data::OnDisk] {
        let mut world = World::with(6, data, |_| {});
        world.driver.settle();
        let origin = world.put("k", "value");
        world.answer(origin);
        for (operand, holding) in [
            ("", [NotEqual, Greater]),
            ("val", [NotEqual, Greater]),
            ("value", [Equal, Equal]),
            ("values", [NotEqual, Less]),
            ("vb", [NotEqual, Less]),
        ] {
            for is in [Equal, NotEqual, Less, Greater] {
                let target = CompareTarget::Value(operand.into());
                let compare = Compare { start: b"k".to_vec(), end: None, target, is };
                let found = world.txn(&Txn { compares: vec![compare], ..Txn::default() });
                assert_eq!(found.succeeded, holding.contains(&is), "value {is:?} {operand:?}");
            }
        }
    }
}

#[test]
fn txn_range_limit_counts_compared_values() {
    let mut world = World::reading_disk(7);
    let value = "v".repeat(4 << 20);
    for key in ["a", "b", "c", "d", "e", "f"] {
        let origin = world.put(key, &value);
        assert!(is_written(Some(world.answer(origin))));
    }
    let compare = |target| Txn {
        compares: vec![Compare {
            start: b"a".to_vec(),
            end: Some(b"g".to_vec()),
            target,
            is: CompareIs::Equal,
        }],
        then_ops: vec![TxnOp::DeleteEach { start: b"x".to_vec(), end: b"y".to_vec() }],
        else_ops: Vec::new(),
    };
    let no_lease = CompareTarget::Lease(beachdb_base::LeaseId::ZERO);
    assert!(world.txn(&compare(no_lease)).succeeded, "it reads no values");

    let batch = encoded(&compare(CompareTarget::Value(value.clone().into())));
    let origin = world.send(txn_request(&batch), 10_000);
    world.driver.turn();
    while world.driver.run_lane(Lane::Log) {
        world.driver.turn();
    }
    let mut reads = 0;
    while world.driver.run_lane(Lane::Replica) {
        world.driver.turn();
        reads += 1;
    }
    assert_eq!(reads, 3, "each reads one value, and three exceed the limit");
    let refused = error(world.reply(origin));
    assert_eq!((refused.code, refused.effect), (ErrorCode::BatchTooLarge, Outcome::NotApplied));
    assert!(refused.message.contains("compared values"), "{}", refused.message);
}

/// The lane has two threads, and other reads need one of them.
#[test]
fn txn_read_ahead_is_one_job() {
    let mut world = World::reading_disk(8);
    let queued = |world: &World| world.sim.jobs.queued(Lane::Replica);
    let plain = world.put("k", "1");
    world.driver.turn();
    assert_eq!(queued(&world), 0, "a plain write needs no reads");
    assert!(is_written(Some(world.answer(plain))));

    let puts = |range: std::ops::Range<u32>| Txn {
        then_ops: range.map(|n| put(&n.to_string(), "")).collect(),
        ..Txn::default()
    };
    let batches = [encoded(&puts(0..100)), encoded(&puts(100..200))];
    let origins = batches.each_ref().map(|batch| world.send(txn_request(batch), 10_000));
    world.driver.turn();
    assert_eq!(queued(&world), 1);
    while world.driver.run_lane(Lane::Log) {
        world.driver.turn();
    }
    assert_eq!(queued(&world), 1, "apply waits for the job that reads ahead");
    world.driver.settle();
    assert!(origins.into_iter().all(|origin| result(world.reply(origin).unwrap()).succeeded));
    assert_eq!(queued(&world), 0);
}

#[test]
fn large_txn_is_not_judged_after_each_job() {
    let mut world = World::with(8, Data::OnDisk, |config| {
        config.max_txn_ops = 2_000;
    })
    .with_tombstones((0..2_000).map(|n| n.to_string()));
    let then_ops = (0..2_000).map(|n| put(&n.to_string(), "")).collect();
    let batch = encoded(&Txn { then_ops, ..Txn::default() });
    let origin = world.send(txn_request(&batch), 10_000);
    world.driver.turn();
    while world.driver.run_lane(Lane::Log) {
        world.driver.turn();
    }
    world.driver.settle();
    assert!(result(world.reply(origin).unwrap()).succeeded);
    // Without a cache, each lookup of a key in a table is a miss.
    let lookups = world.driver.node.engine().stats().cache.misses;
    assert!(lookups <= 6 * 2_000, "{lookups} lookups");
}

/// Guarantee: W4
#[test]
fn txns_of_one_group_are_judged_in_the_order_of_the_log() {
    let mut world = World::ready();
    let create = encoded(&Txn {
        compares: vec![version_is("k", 0)],
        then_ops: vec![put("k", "1")],
        else_ops: vec![put("l", "2")],
    });
    let origins = [&create, &create].map(|batch| world.send(txn_request(batch), 10_000));
    world.driver.settle();
    let succeeded = origins.map(|origin| result(world.reply(origin).unwrap()).succeeded);
    assert_eq!(succeeded, [true, false]);
    assert_eq!(world.value("l").as_deref(), Some("2"));
}

#[cfg(beach_planted)]
#[test]
fn a_planted_branch_at_propose_is_caught() {
    use beachdb_base::planted::{Bug, select};
    select(Some(Bug::BranchAtPropose));
    let seen = std::panic::catch_unwind(txns_of_one_group_are_judged_in_the_order_of_the_log);
    select(None);
    assert!(seen.is_err(), "BranchAtPropose is not caught");
}

/// Guarantee: M13
#[test]
fn queue_counts_the_memory_of_decoded_requests() {
    let keys = beachdb_proto::KeyList::of([&b"k"[..]; 1_000]).unwrap();
    let compares = vec![version_is("k", 0); 128];
    let read = encoded(&Txn { compares: compares.clone(), ..Txn::default() });
    let write = encoded(&Txn { compares, then_ops: vec![put("k", "v")], ..Txn::default() });
    let multi_get = Request::MultiGet(keys.as_request(SequenceNumber::ZERO));
    let compare_bytes = 128 * size_of::<Compare>();
    for (request, least) in [
        (multi_get, 1_000 * 16),
        (txn_request(&read), compare_bytes),
        (txn_request(&write), compare_bytes),
    ] {
        let mut world = World::ready();
        world.send(request, 10_000);
        let bytes = world.driver.node.status(beachdb_base::Nanos::ZERO).queue.bytes;
        assert!(bytes > least as u64, "{}: {bytes}", request.opcode().name());
    }
}

#[test]
fn large_txn_leaves_out_entries_without_room() {
    let mut world = World::with(1, Data::InMemory, |_| {});
    world.driver.settle();
    world.txn(&Txn { then_ops: vec![put("k", &"v".repeat(7 << 20))], ..Txn::default() });
    let txn = Txn { then_ops: vec![get("k"), get("k"), put("k", "")], ..Txn::default() };
    let origin = world.send(txn_request(&WriteBatch::large_txn(&txn).unwrap()), 10_000);
    let ops = result(world.answer(origin)).ops;
    assert!(matches!(&ops[0], OpResult::Read { entries, more: false, .. } if entries.len() == 1));
    assert_eq!(ops[1], OpResult::Read { entries: Vec::new(), more: true, count: None });
}
