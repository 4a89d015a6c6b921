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

fn run(cluster: &mut Cluster, txn: &Txn) -> TxnResult {
    result(cluster.ask_now(1, txn_request(&encoded(txn))))
}

/// Guarantee: W4, A2
#[test]
fn txn_results_equal_the_model() {
    for (seed, place) in (1..).zip([in_memory, on_disk, in_memory]) {
        let mut cluster = Cluster::alone(seed, |config| {
            place(config);
            config.max_tombstones = 1;
        });
        let mut source = TxnSource::new(seed);
        let mut model = TxnModel::default();
        let mut changed = 0;
        for _ in 0..150 {
            // Several in one group: each sees those before it. One that changes nothing does not
            // wait for them, so it is sent alone.
            let seq = cluster.node(1).last_seq();
            let mut txns: Vec<_> = (0..=source.below(3)).map(|_| source.txn(seq)).collect();
            if txns.iter().any(|txn| !txn.has_changes()) {
                txns.truncate(1);
            }
            let encode = if source.below(2) == 0 { WriteBatch::txn } else { WriteBatch::large_txn };
            let batches: Vec<_> = txns.iter().map(|txn| encode(txn).unwrap()).collect();
            let origins: Vec<_> =
                batches.iter().map(|b| cluster.submit(1, txn_request(b), 10_000)).collect();
            cluster.driver(1).settle();
            for (txn, origin) in txns.iter().zip(origins) {
                let found = result(cluster.reply(1, origin).unwrap());
                assert_eq!(found, model.txn(txn, found.seq), "seed {seed}, {txn:?}");
                changed += u64::from(found.seq > seq);
            }
            let key = source.key();
            let value = source.value();
            let plain = put_batch(&key, &value);
            let origin = cluster.submit(1, write_request(&plain), 10_000);
            let Response::Written { last_seq, .. } = cluster.answer_now(1, origin) else {
                panic!()
            };
            model.write(&key, Some(&value), last_seq);
        }
        assert!(changed > 100, "{changed}");
        let expected =
            model.keys.iter().map(|(key, (version, value))| (key, version.modified, value));
        let live = cluster.scan_now(1, ScanRequest::new(ScanRange::Prefix(b"txn-"))).entries;
        let live: Vec<_> =
            live.iter().map(|it| (it.key.to_vec(), it.seq, it.value.to_vec())).collect();
        assert_eq!(live, expected.map(|(k, s, v)| (k.clone(), s, v.clone())).collect::<Vec<_>>());
        assert_eq!(cluster.node(1).engine().stats().snapshots, 0, "every state was released");
    }
}

/// Guarantee: A5
#[test]
fn txn_without_changes_is_a_read() {
    let mut cluster = ready();
    cluster.put_now(1, "k", "1");
    let before = cluster.node(1).log().last().0;
    let txn =
        Txn { compares: vec![version_is("k", 2)], then_ops: vec![get("k")], else_ops: vec![] };
    let found = run(&mut cluster, &txn);
    assert!(found.succeeded);
    assert!(
        matches!(&found.ops[..], [OpResult::Read { entries, .. }] if &entries[0].value[..] == b"1")
    );
    assert_eq!(cluster.node(1).log().last().0, before, "it has no log entry");
}

#[test]
fn txn_replies_of_one_turn_are_bounded() {
    const VALUE_BYTES: usize = 1 << 20;
    let mut cluster = ready();
    cluster.put_now(1, "k", &"v".repeat(VALUE_BYTES));
    let read = encoded(&Txn { then_ops: vec![get("k")], ..Txn::default() });
    let origins: Vec<_> = (0..20).map(|_| cluster.submit(1, txn_request(&read), 10_000)).collect();
    cluster.driver(1).turn();
    let (answered, waiting): (Vec<_>, Vec<_>) = origins
        .into_iter()
        .map(|origin| (origin, cluster.reply(1, origin)))
        .partition(|(_, r)| r.is_some());
    let most = READ_TURN_BYTES / VALUE_BYTES;
    assert!((1..=most).contains(&answered.len()), "{} in one turn", answered.len());
    // The others need no event.
    for (origin, _) in waiting {
        let found = result(cluster.answer_now(1, origin));
        assert!(found.entry_bytes() > VALUE_BYTES);
    }
    assert_eq!(cluster.node(1).engine().stats().snapshots, 0, "every state was released");
}

/// Guarantee: S1, A4
#[test]
fn txn_retry_has_the_same_result_and_is_applied_once() {
    let mut cluster = reading_disk(4);
    let origin = cluster.submit(1, Request::Register, 10_000);
    let Response::Registered(session) = cluster.answer_now(1, origin) else { panic!() };
    let txn = Txn {
        compares: vec![version_is("k", 0)],
        then_ops: vec![put("k", "mine"), get("k")],
        else_ops: vec![TxnOp::Delete { key: b"k".to_vec() }],
    };
    let mut batch = encoded(&txn);
    batch.set_client(session.client_id, 1, 1);
    let send = |cluster: &mut Cluster, batch: &WriteBatch| {
        let origin = cluster.submit(1, txn_request(batch), 10_000);
        cluster.answer_now(1, origin)
    };
    let first = result(send(&mut cluster, &batch));
    assert!(first.succeeded);
    assert_eq!(result(send(&mut cluster, &batch)), first);
    assert_eq!(cluster.get_now(1, "k").as_deref(), Some("mine"));
    // The history ends after the old state.
    for value in ["other", "theirs"] {
        cluster.put_now(1, "k", value);
    }
    let trim = Request::Admin(AdminRequest::TrimHistory(cluster.node(1).last_seq()));
    let trim = cluster.submit(1, trim, 10_000);
    assert!(is_written(Some(cluster.answer_now(1, trim))));
    let late = send(&mut cluster, &batch);
    let Response::Error(late) = late else { panic!("{late:?}") };
    assert_eq!((late.code, late.effect), (ErrorCode::SnapshotTooOld, Outcome::Applied), "{late:?}");
    // Without reads, the result is known as long as the session keeps it.
    let delete = Txn { then_ops: vec![TxnOp::Delete { key: b"k".to_vec() }], ..Txn::default() };
    let mut batch = encoded(&delete);
    batch.set_client(session.client_id, 2, 2);
    let first = result(send(&mut cluster, &batch));
    assert_eq!(first.ops, [OpResult::Deleted { count: 1 }]);
    cluster.put_now(1, "k", "later");
    assert_eq!(result(send(&mut cluster, &batch)), first);
    assert_eq!(cluster.get_now(1, "k").as_deref(), Some("later"));
    // A sequence number that was used for something else.
    let mut other = encoded(&Txn { then_ops: vec![put("k", "x")], ..Txn::default() });
    other.set_client(session.client_id, 2, 2);
    let Response::Error(other) = send(&mut cluster, &other) else { panic!() };
    assert_eq!((other.code, other.effect), (ErrorCode::BadRequest, Outcome::NotApplied));
}

#[test]
#[ignore = "long"]
fn txn_limits_are_checked_before_the_log_and_ranges_at_apply() {
    let mut cluster = ready();
    let ask = |cluster: &mut Cluster, txn: &Txn| {
        let batch = encoded(txn);
        let origin = cluster.submit(1, txn_request(&batch), 60_000);
        match cluster.answer_now(1, origin) {
            Response::Error(error) => {
                assert_eq!(error.effect, Outcome::NotApplied);
                (error.code, error.message)
            }
            other => panic!("{other:?}"),
        }
    };
    let before = cluster.node(1).log().last().0;
    let twice = Txn { then_ops: vec![put("k", ""), put("k", "")], ..Txn::default() };
    let found = ask(&mut cluster, &twice);
    assert_eq!(found, (ErrorCode::BadRequest, BatchError::DuplicateKey.to_string()));
    let long = Txn { then_ops: vec![TxnOp::Delete { key: b"k".to_vec() }; 129], ..Txn::default() };
    assert_eq!(ask(&mut cluster, &long).0, ErrorCode::BatchTooLarge);
    assert_eq!(cluster.node(1).log().last().0, before);

    let mut many = WriteBatch::new();
    (0..MAX_TXN_RANGE_KEYS).for_each(|n| many.put(&n.to_be_bytes(), b"").unwrap());
    let origin = cluster.submit(1, write_request(&many), 60_000);
    assert!(matches!(cluster.answer_now(1, origin), Response::Written { .. }));
    let delete_all = TxnOp::DeleteEach { start: Vec::new(), end: Vec::new() };
    let all = Txn { then_ops: vec![delete_all, get("k")], ..Txn::default() };
    cluster.put_now(1, "one more", "1");
    let (code, message) = ask(&mut cluster, &all);
    assert_eq!(code, ErrorCode::BatchTooLarge);
    assert!(message.contains("more than 100000 keys"), "{message}");
    let one = delete_batch("one more");
    let origin = cluster.submit(1, write_request(&one), 10_000);
    cluster.answer_now(1, origin);
    let deleted = run(&mut cluster, &all);
    let count = MAX_TXN_RANGE_KEYS as u64;
    assert_eq!(deleted.ops[0], OpResult::Deleted { count });
    let left = cluster.scan_now(1, ScanRequest::new(ALL));
    assert_eq!((left.entries.len(), left.resume), (0, None));
}

#[test]
fn nothing_behind_a_txn_is_applied_while_it_reads() {
    let mut cluster = reading_disk(3);
    // The first one begins the history, which is an entry of its own.
    run(&mut cluster, &Txn { then_ops: vec![put("l", "")], ..Txn::default() });
    let before = cluster.node(1).applied();
    let batch = encoded(&Txn {
        compares: vec![version_is("k", 0)],
        then_ops: vec![put("k", "1")],
        else_ops: vec![],
    });
    let txn = cluster.submit(1, txn_request(&batch), 10_000);
    let behind = cluster.submit_put(1, "k", "2");
    cluster.driver(1).turn();
    while cluster.driver(1).run_lane(Lane::Log) {
        cluster.driver(1).turn();
    }
    assert_eq!(cluster.node(1).applied(), before, "it waits for the disk");
    while cluster.driver(1).run_lane(Lane::Replica) {
        cluster.driver(1).turn();
    }
    assert_eq!(cluster.node(1).applied(), LogIndex(before.0 + 2));
    assert!(result(cluster.reply(1, txn).unwrap()).succeeded);
    assert!(matches!(cluster.reply(1, behind), Some(Response::Written { .. })));
    assert_eq!(cluster.get_now(1, "k").as_deref(), Some("2"));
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
    for place in [in_memory, on_disk] {
        let mut cluster = Cluster::alone(5, place);
        let created = result(cluster.ask_now(1, txn_request(&batches[0]))).seq;
        // The next entries are not flushed, so the restart replays them.
        cluster.hold(1, Lane::Flush, true);
        for batch in &batches[1..] {
            result(cluster.ask_now(1, txn_request(batch)));
        }

        restart(&mut cluster);
        assert_eq!(cluster.get_now(1, "k").as_deref(), Some("2"));
        assert_eq!(cluster.get_now(1, "l").as_deref(), Some("3"));
        let found = run(&mut cluster, &Txn { then_ops: vec![get("k")], ..Txn::default() });
        let OpResult::Read { entries, .. } = &found.ops[0] else { panic!() };
        assert_eq!((entries[0].version, entries[0].created), (2, created));
    }
}

/// Only the first bytes of a value are compared, one more than the operand has.
#[test]
fn txn_compares_values_that_are_longer_than_the_operand() {
    use CompareIs::{Equal, Greater, Less, NotEqual};
    for place in [in_memory, on_disk] {
        let mut cluster = Cluster::alone(6, place);
        cluster.put_now(1, "k", "value");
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
                let found = run(&mut cluster, &Txn { compares: vec![compare], ..Txn::default() });
                assert_eq!(found.succeeded, holding.contains(&is), "value {is:?} {operand:?}");
            }
        }
    }
}

#[test]
fn txn_range_limit_counts_compared_values() {
    let mut cluster = reading_disk(7);
    let value = "v".repeat(4 << 20);
    for key in ["a", "b", "c", "d", "e", "f"] {
        cluster.put_now(1, key, &value);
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
    assert!(run(&mut cluster, &compare(no_lease)).succeeded, "it reads no values");

    let batch = encoded(&compare(CompareTarget::Value(value.clone().into())));
    let origin = cluster.submit(1, txn_request(&batch), 10_000);
    cluster.driver(1).turn();
    while cluster.driver(1).run_lane(Lane::Log) {
        cluster.driver(1).turn();
    }
    let mut reads = 0;
    while cluster.driver(1).run_lane(Lane::Replica) {
        cluster.driver(1).turn();
        reads += 1;
    }
    assert_eq!(reads, 3, "each reads one value, and three exceed the limit");
    let refused = error(cluster.reply(1, origin));
    assert_eq!((refused.code, refused.effect), (ErrorCode::BatchTooLarge, Outcome::NotApplied));
    assert!(refused.message.contains("compared values"), "{}", refused.message);
}

/// The lane has two threads, and other reads need one of them.
#[test]
fn txn_read_ahead_is_one_job() {
    let mut cluster = reading_disk(8);
    let queued = |cluster: &Cluster| cluster.host(1).jobs.queued(Lane::Replica);
    let plain = cluster.submit_put(1, "k", "1");
    cluster.driver(1).turn();
    assert_eq!(queued(&cluster), 0, "a plain write needs no reads");
    assert!(is_written(Some(cluster.answer_now(1, plain))));

    let puts = |range: std::ops::Range<u32>| Txn {
        then_ops: range.map(|n| put(&n.to_string(), "")).collect(),
        ..Txn::default()
    };
    let batches = [encoded(&puts(0..100)), encoded(&puts(100..200))];
    let origins = batches.each_ref().map(|batch| cluster.submit(1, txn_request(batch), 10_000));
    cluster.driver(1).turn();
    assert_eq!(queued(&cluster), 1);
    while cluster.driver(1).run_lane(Lane::Log) {
        cluster.driver(1).turn();
    }
    assert_eq!(queued(&cluster), 1, "apply waits for the job that reads ahead");
    cluster.driver(1).settle();
    assert!(origins.into_iter().all(|origin| result(cluster.reply(1, origin).unwrap()).succeeded));
    assert_eq!(queued(&cluster), 0);
}

#[test]
fn large_txn_is_not_judged_after_each_job() {
    let mut cluster = Cluster::alone(8, |config| {
        on_disk(config);
        config.max_txn_ops = 2_000;
    });
    flush_tombstones(&mut cluster, (0..2_000).map(|n| n.to_string()));
    let then_ops = (0..2_000).map(|n| put(&n.to_string(), "")).collect();
    let batch = encoded(&Txn { then_ops, ..Txn::default() });
    let origin = cluster.submit(1, txn_request(&batch), 10_000);
    cluster.driver(1).turn();
    while cluster.driver(1).run_lane(Lane::Log) {
        cluster.driver(1).turn();
    }
    cluster.driver(1).settle();
    assert!(result(cluster.reply(1, origin).unwrap()).succeeded);
    // Without a cache, each lookup of a key in a table is a miss.
    let lookups = cluster.node(1).engine().stats().cache.misses;
    assert!(lookups <= 6 * 2_000, "{lookups} lookups");
}

/// Guarantee: W4
#[test]
fn txns_of_one_group_are_judged_in_the_order_of_the_log() {
    let mut cluster = ready();
    let create = encoded(&Txn {
        compares: vec![version_is("k", 0)],
        then_ops: vec![put("k", "1")],
        else_ops: vec![put("l", "2")],
    });
    let origins = [&create, &create].map(|batch| cluster.submit(1, txn_request(batch), 10_000));
    cluster.driver(1).settle();
    let succeeded = origins.map(|origin| result(cluster.reply(1, origin).unwrap()).succeeded);
    assert_eq!(succeeded, [true, false]);
    assert_eq!(cluster.get_now(1, "l").as_deref(), Some("2"));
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
        let mut cluster = ready();
        cluster.submit(1, request, 10_000);
        let bytes = cluster.node(1).status(beachdb_base::Nanos::ZERO).queue.unwrap().bytes;
        assert!(bytes > least as u64, "{}: {bytes}", request.opcode().name());
    }
}

#[test]
fn large_txn_leaves_out_entries_without_room() {
    let mut cluster = ready();
    run(&mut cluster, &Txn { then_ops: vec![put("k", &"v".repeat(7 << 20))], ..Txn::default() });
    let txn = Txn { then_ops: vec![get("k"), get("k"), put("k", "")], ..Txn::default() };
    let origin = cluster.submit(1, txn_request(&WriteBatch::large_txn(&txn).unwrap()), 10_000);
    let ops = result(cluster.answer_now(1, origin)).ops;
    assert!(matches!(&ops[0], OpResult::Read { entries, more: false, .. } if entries.len() == 1));
    assert_eq!(ops[1], OpResult::Read { entries: Vec::new(), more: true, count: None });
}
