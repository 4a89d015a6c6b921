use super::*;
use crate::KeyVersion;
use crate::batch::{BATCH_HEADER_BYTES, BatchRef, WriteBatch};
use crate::conditions::Expect;
use crate::limits::MAX_VALUE_BYTES;
use bytes::Bytes;
use proptest::prelude::*;
use std::collections::BTreeMap;

fn put(key: &str) -> TxnOp {
    TxnOp::put(key, b"v".to_vec())
}

fn delete(key: &str) -> TxnOp {
    TxnOp::Delete { key: key.into() }
}

fn delete_each(start: &str, end: &str) -> TxnOp {
    TxnOp::DeleteEach { start: start.into(), end: end.into() }
}

fn txn(then_ops: Vec<TxnOp>, else_ops: Vec<TxnOp>) -> Txn {
    Txn { compares: Vec::new(), then_ops, else_ops }
}

fn sample() -> Txn {
    let compare = |end: Option<&str>, target, is| Compare {
        start: b"a".to_vec(),
        end: end.map(Into::into),
        target,
        is,
    };
    let read = TxnOp::Read {
        start: b"c".to_vec(),
        end: None,
        limit: 1,
        keys_only: true,
        count: false,
        snapshot: Default::default(),
    };
    let all = TxnOp::Read {
        start: Vec::new(),
        end: Some(Vec::new()),
        limit: 0,
        keys_only: false,
        count: false,
        snapshot: Default::default(),
    };
    Txn {
        compares: vec![
            compare(None, CompareTarget::Value(b"x".to_vec()), CompareIs::NotEqual),
            compare(Some("b"), CompareTarget::Version(3), CompareIs::Less),
            compare(Some(""), CompareTarget::Created(SequenceNumber(300)), CompareIs::Greater),
            compare(None, CompareTarget::Modified(SequenceNumber(0)), CompareIs::Equal),
        ],
        then_ops: vec![put("k"), TxnOp::Txn(txn(vec![delete("l")], vec![all]))],
        else_ops: vec![delete_each("k", "m"), read],
    }
}

fn encoded(txn: &Txn) -> Vec<u8> {
    let mut out = Vec::new();
    txn.encode(&mut out);
    out
}

#[test]
fn encoding_golden() {
    let hex: String = encoded(&sample()).iter().map(|b| format!("{b:02x}")).collect();
    let compares = "04 0102016100 0178  0203016101 0162 03  0304016101 00 ac02  0401016100 00";
    let then_ops = "02 01016b0176  04 00 01 02016c 01 06 0001 00 00 00";
    let else_ops = "02 05016b016d  06 016300 01 01";
    assert_eq!(hex, format!("{compares}{then_ops}{else_ops}").replace(' ', ""));
}

#[test]
fn decoding_accepts_the_encoding_and_no_part_of_it() {
    let good = encoded(&sample());
    assert_eq!(Txn::decode(&good), Ok(sample()));
    assert_eq!(check_bytes(&good), Ok(()));
    for cut in 0..good.len() {
        assert!(Txn::decode(&good[..cut]).is_err(), "cut at {cut}");
        assert!(check_bytes(&good[..cut]).is_err(), "cut at {cut}");
    }
    let more = [&good[..], &[0]].concat();
    assert_eq!(Txn::decode(&more), Err(BatchError::TrailingBytes { extra: 1 }));
    assert_eq!(
        Txn::decode(&[1, 6]),
        Err(BatchError::TxnField { field: "target", found: 6, offset: 1 })
    );
    assert_eq!(Txn::decode(&[0, 1, 3]), Err(BatchError::UnknownKind { kind: 3, offset: 2 }));
}

#[test]
fn depth_and_number_are_bounded() {
    let nested = |depth| {
        let mut inner = txn(vec![put("k")], Vec::new());
        for _ in 1..depth {
            inner = txn(vec![TxnOp::Txn(inner)], Vec::new());
        }
        encoded(&inner)
    };
    assert!(Txn::decode(&nested(MAX_TXN_DEPTH)).is_ok());
    assert_eq!(Txn::decode(&nested(MAX_TXN_DEPTH + 1)), Err(BatchError::TxnTooDeep));
    assert_eq!(Txn::decode(&nested(10_000)), Err(BatchError::TxnTooDeep));

    let many = |n| encoded(&txn(vec![delete("k"); n], vec![delete("k"); n]));
    assert!(Txn::decode(&many(MAX_BATCH_OPS / 2)).is_ok());
    let too_many = Err(BatchError::TooManyTxnOps { limit: MAX_BATCH_OPS });
    assert_eq!(Txn::decode(&many(MAX_BATCH_OPS / 2 + 1)), too_many);
}

#[test]
fn list_limit_is_shared_with_nested_transactions() {
    let inner = |n| TxnOp::Txn(txn(vec![delete("k"); n], Vec::new()));
    let outer = |n| txn(vec![delete("k"), inner(n)], vec![delete("k"); 4]);
    assert_eq!(outer(1).check_user(5), Ok(()));
    assert_eq!(outer(2).check_user(5), Err(BatchError::TooManyTxnOps { limit: 5 }));
    assert_eq!(outer(1).check_user(3), Err(BatchError::TooManyTxnOps { limit: 3 }));
}

#[test]
fn total_of_all_lists_is_limited() {
    let siblings = |n| vec![TxnOp::Txn(txn(vec![delete("k"); 10], Vec::new())); n];
    // Each transaction counts with its 10 operations.
    let both = |n| txn(siblings(n), siblings(n));
    assert_eq!(both(7).check_user(20), Ok(()));
    assert_eq!(both(8).check_user(20), Err(BatchError::TooManyTxnOps { limit: 160 }));
}

#[test]
fn reserved_keys_are_refused_everywhere() {
    let reserved = || RESERVED_KEY_PREFIX.to_vec();
    let read = |start, end| TxnOp::Read {
        start,
        end,
        limit: 0,
        keys_only: false,
        count: false,
        snapshot: Default::default(),
    };
    let compare = Compare {
        start: reserved(),
        end: None,
        target: CompareTarget::Version(0),
        is: CompareIs::Equal,
    };
    let with_compare = Txn { compares: vec![compare], ..Txn::default() };
    let ops = [
        TxnOp::put(reserved(), Vec::new()),
        TxnOp::Delete { key: reserved() },
        TxnOp::DeleteEach { start: Vec::new(), end: reserved() },
        read(reserved(), None),
        read(Vec::new(), Some(reserved())),
        TxnOp::Txn(with_compare.clone()),
    ];
    assert_eq!(with_compare.check_user(9), Err(BatchError::ReservedKey));
    for op in ops {
        assert_eq!(txn(Vec::new(), vec![op.clone()]).check_user(9), Err(BatchError::ReservedKey));
    }
    assert_eq!(txn(vec![delete_each("", "")], Vec::new()).check_user(9), Ok(()));
}

#[test]
fn two_changes_of_a_key_must_exclude_each_other() {
    let nested = |then_ops, else_ops| TxnOp::Txn(txn(then_ops, else_ops));
    let check = |ops: Vec<TxnOp>| txn(ops, vec![put("k")]).check_user(99).is_ok();
    // Allowed: deletes that overlap, changes in both branches of one transaction, and neighbors of
    // a range.
    assert!(check(vec![delete("k"), delete("k"), delete_each("a", "l"), delete_each("b", "")]));
    assert!(check(vec![nested(vec![put("k")], vec![put("k"), put("l")])]));
    assert!(check(vec![nested(vec![put("k")], vec![delete("k")])]));
    assert!(check(vec![put("a"), delete_each("b", "d"), put("d")]));
    // A key that is put twice, or put and deleted, in either order and at any depth.
    for (one, other) in [
        (put("k"), put("k")),
        (put("k"), delete("k")),
        (put("k"), delete_each("k", "l")),
        (put("k"), delete_each("a", "")),
        (nested(vec![], vec![put("k")]), delete("k")),
        (nested(vec![put("k")], vec![]), nested(vec![], vec![delete_each("j", "l")])),
        (nested(vec![put("k")], vec![]), nested(vec![nested(vec![put("k")], vec![])], vec![])),
    ] {
        assert!(!check(vec![one.clone(), other.clone()]), "{one:?}, {other:?}");
        assert!(!check(vec![other.clone(), put("z"), one.clone()]), "{other:?}, {one:?}");
    }
    // Ranges that were joined still cover what lies between their ends.
    let ranges = vec![delete_each("a", "c"), delete_each("e", "g"), delete_each("b", "f")];
    assert!(!check([ranges, vec![put("d")]].concat()));
}

#[test]
fn result_round_trip_and_truncation() {
    let entry = Entry {
        key: Bytes::from_static(b"k"),
        value: Bytes::from_static(b"v"),
        version: 2,
        created: SequenceNumber(3),
        modified: SequenceNumber(300),
        lease: Default::default(),
    };
    let seq = SequenceNumber(301);
    let nested = TxnResult { seq, succeeded: false, ops: vec![OpResult::Put] };
    let ops = vec![
        OpResult::Deleted { count: 2 },
        OpResult::Read { entries: vec![entry], more: true, count: None },
        OpResult::Txn(nested),
    ];
    let result = TxnResult { seq, succeeded: true, ops };
    let mut bytes = Vec::new();
    result.encode(&mut bytes);
    let bytes = Bytes::from(bytes);
    assert_eq!(TxnResult::decode(&bytes), Ok(result));
    for cut in 0..bytes.len() {
        assert!(TxnResult::decode(&bytes.slice(..cut)).is_err(), "cut at {cut}");
    }
}

#[test]
fn batch_with_a_transaction() {
    let mut batch = WriteBatch::txn(&sample()).unwrap();
    batch.set_client(7, 9, 6);
    let parsed = BatchRef::parse(batch.as_bytes()).unwrap();
    assert_eq!((parsed.len(), parsed.is_txn(), parsed.txn()), (1, true, Some(sample())));
    assert_eq!(parsed.check_user(), Err(BatchError::TxnAsWrite));
    let plain = WriteBatch::register();
    assert!(!BatchRef::parse(plain.as_bytes()).unwrap().is_txn());

    let mut with_put = batch.clone();
    with_put.put(b"k", b"v").unwrap();
    assert_eq!(BatchRef::parse(with_put.as_bytes()), Err(BatchError::TxnNotAlone));
    let mut with_condition = batch.clone();
    with_condition.require(b"k", Expect::Exists).unwrap();
    assert_eq!(BatchRef::parse(with_condition.as_bytes()), Err(BatchError::TxnNotAlone));

    // The length of the transaction is the largest number.
    let header = &plain.as_bytes()[..BATCH_HEADER_BYTES];
    let endless = [header, &[kind::TXN], &[0xff; 9], &[1, 0, 0]].concat();
    let offset = endless.len();
    assert_eq!(BatchRef::parse(&endless), Err(BatchError::Truncated { offset }));

    let empty_key = txn(vec![put("")], Vec::new());
    assert_eq!(WriteBatch::txn(&empty_key), Err(BatchError::EmptyKey));
    let large = TxnOp::put(b"k".to_vec(), vec![0; MAX_VALUE_BYTES]);
    let too_large = WriteBatch::txn(&txn(vec![large.clone()], vec![large]));
    assert!(matches!(too_large, Err(BatchError::TooLarge { .. })), "{too_large:?}");
}

#[test]
fn entry_of_the_log_has_no_reads() {
    let rest = sample().without_reads();
    assert_eq!(rest.compares, sample().compares);
    let nested = TxnOp::Txn(txn(vec![delete("l")], Vec::new()));
    assert_eq!(rest.then_ops, [put("k"), nested]);
    assert_eq!(rest.else_ops, [delete_each("k", "m")]);
    assert_eq!((sample().reads(), rest.reads()), (2, 0));
}

fn any_txn() -> impl Strategy<Value = Txn> {
    let key = || proptest::collection::vec(any::<u8>(), 1..4);
    let compare = (key(), 0..4u8, 0..4u8, any::<u64>()).prop_map(|(start, target, is, n)| {
        let target = match target {
            0 => CompareTarget::Value(n.to_be_bytes().to_vec()),
            1 => CompareTarget::Version(n),
            2 => CompareTarget::Created(SequenceNumber(n)),
            _ => CompareTarget::Modified(SequenceNumber(n)),
        };
        let is = [CompareIs::Equal, CompareIs::NotEqual, CompareIs::Less, CompareIs::Greater]
            [usize::from(is)];
        Compare { start, end: (n % 2 == 0).then(Vec::new), target, is }
    });
    let compares = proptest::collection::vec(compare, 0..3);
    let op = prop_oneof![
        (key(), key()).prop_map(|(key, value)| TxnOp::Put {
            key,
            value,
            lease: Default::default()
        }),
        key().prop_map(|key| TxnOp::Delete { key }),
        key().prop_map(|start| TxnOp::DeleteEach { start, end: Vec::new() }),
        (key(), any::<u32>(), any::<bool>()).prop_map(|(start, limit, keys_only)| {
            TxnOp::Read {
                start,
                end: keys_only.then(Vec::new),
                limit,
                keys_only,
                count: false,
                snapshot: Default::default(),
            }
        }),
    ];
    let ops = op.prop_recursive(4, 32, 4, move |op| {
        let list = || proptest::collection::vec(op.clone(), 0..4);
        (compares.clone(), list(), list()).prop_map(|(compares, then_ops, else_ops)| {
            TxnOp::Txn(Txn { compares, then_ops, else_ops })
        })
    });
    proptest::collection::vec(ops, 0..5).prop_map(|then_ops| txn(then_ops, Vec::new()))
}

fn assert_measured_like_encoded(txn: Txn) {
    let mut batch = WriteBatch::txn(&Txn::default()).unwrap().into_bytes();
    batch.truncate(BATCH_HEADER_BYTES + 1);
    varint::put_slice(&mut batch, &encoded(&txn));
    let parsed = match BatchRef::parse(&batch) {
        Err(BatchError::TooLarge { bytes, .. }) => Err(BatchError::TooLarge { ops: 1, bytes }),
        parsed => parsed.map(|_| batch.len()),
    };
    assert_eq!(TxnRef::from(txn).request_bytes(), parsed);
}

#[test]
fn measure_finds_the_errors_of_the_encoding() {
    let long = "k".repeat(crate::limits::MAX_KEY_BYTES + 1);
    let of_size = |bytes| TxnOp::put("k", vec![0; bytes]);
    let nested =
        |depth| (1..depth).fold(Vec::new(), |ops, _| vec![TxnOp::Txn(txn(ops, Vec::new()))]);
    for ops in [
        vec![put(""), put(&long)],
        vec![delete(&long)],
        vec![delete_each("b", "a")],
        vec![TxnOp::read("a", Some(long.clone().into()), 300)],
        vec![TxnOp::Update { key: "k".into(), value: Some(vec![0; 200]), lease: Some(LeaseId(0)) }],
        vec![of_size(MAX_VALUE_BYTES + 1)],
        vec![of_size(MAX_VALUE_BYTES); crate::limits::MAX_BATCH_BYTES / MAX_VALUE_BYTES + 1],
        vec![delete("k"); MAX_BATCH_OPS],
        vec![delete("k"); MAX_BATCH_OPS + 1],
        nested(MAX_TXN_DEPTH),
        nested(MAX_TXN_DEPTH + 1),
    ] {
        assert_measured_like_encoded(txn(Vec::new(), ops));
    }
}

proptest! {
    #[test]
    fn measure_equals_the_length_of_the_encoding(txn in any_txn()) {
        assert_measured_like_encoded(txn);
    }

    #[test]
    fn round_trip(txn in any_txn()) {
        let bytes = encoded(&txn);
        prop_assert_eq!(check_bytes(&bytes), Ok(()));
        prop_assert_eq!(Txn::decode(&bytes), Ok(txn));
    }

    #[test]
    fn arbitrary_bytes_never_panic_and_have_one_encoding(bytes in proptest::collection::vec(0..8u8, 0..60)) {
        if let Ok(txn) = Txn::decode(&bytes) {
            prop_assert_eq!(encoded(&txn), &bytes[..]);
        }
        drop(TxnResult::decode(&Bytes::from(bytes)));
    }
}

/// A state that a test can see, with a sequence number for each transaction.
#[derive(Clone, Default)]
struct Model(BTreeMap<Vec<u8>, Stored>);

/// What the model has of a key.
type Stored = (KeyVersion, Vec<u8>);

impl Model {
    fn range(&self, start: &[u8], end: Option<&[u8]>) -> Vec<(&Vec<u8>, &Stored)> {
        let inside = |key: &[u8]| start <= key && end.is_none_or(|end| key < end);
        self.0.iter().filter(|(key, _)| inside(key)).collect()
    }

    fn apply(&mut self, changes: &[(Vec<u8>, Change)], seq: SequenceNumber) {
        for (key, change) in changes {
            match change {
                Change::Put { value, before, lease } => {
                    assert_eq!(*before, self.0.get(key).map(|(version, _)| *version));
                    let version = KeyVersion::next(*before, seq, *lease);
                    self.0.insert(key.clone(), (version, value.clone()));
                }
                Change::Delete => assert!(self.0.remove(key).is_some(), "it had a value"),
            }
        }
    }
}

fn end_of(end: &[u8]) -> Option<&[u8]> {
    Some(end).filter(|end| !end.is_empty())
}

impl State for Model {
    type Missing = std::convert::Infallible;

    fn holds(&mut self, compare: &Compare) -> Result<bool, Self::Missing> {
        let found: Vec<_> = match &compare.end {
            None => self.0.get(&compare.start).into_iter().collect(),
            Some(end) => self
                .range(&compare.start, end_of(end))
                .into_iter()
                .map(|(_, found)| found)
                .collect(),
        };
        let holds = |found: &&(KeyVersion, Vec<u8>)| compare.holds(Some((found.0, &found.1)));
        Ok(if found.is_empty() { compare.holds(None) } else { found.iter().all(holds) })
    }

    fn version(&mut self, key: &[u8]) -> Result<Option<KeyVersion>, Self::Missing> {
        Ok(self.0.get(key).map(|(version, _)| *version))
    }

    fn value(&mut self, key: &[u8]) -> Result<Vec<u8>, Self::Missing> {
        Ok(self.0[key].1.clone())
    }

    fn has_lease(&self, lease: LeaseId) -> bool {
        lease.0 < 10
    }

    fn snapshots(&self) -> std::ops::RangeInclusive<SequenceNumber> {
        SequenceNumber(5)..=SequenceNumber(7)
    }

    fn keys(&mut self, start: &[u8], end: &[u8]) -> Result<Vec<(Vec<u8>, LeaseId)>, Self::Missing> {
        let found = self.range(start, end_of(end)).into_iter();
        Ok(found.map(|(key, (version, _))| (key.clone(), version.lease)).collect())
    }
}

/// Executes a transaction operation by operation, as its definition says. `before` is the state
/// that compares see.
fn execute(txn: &Txn, before: &Model, now: &mut Model, seq: SequenceNumber) -> TxnResult {
    let succeeded = txn.compares.iter().all(|compare| before.clone().holds(compare).unwrap());
    let mut ops = Vec::new();
    for op in if succeeded { &txn.then_ops } else { &txn.else_ops } {
        ops.push(match op {
            TxnOp::Update { .. } => unreachable!("random transactions have no updates"),
            TxnOp::Put { key, value, lease } => {
                let version = before.0.get(key).map(|(version, _)| *version);
                now.0.insert(key.clone(), (KeyVersion::next(version, seq, *lease), value.clone()));
                OpResult::Put
            }
            TxnOp::Delete { key } => {
                OpResult::Deleted { count: now.0.remove(key).is_some().into() }
            }
            TxnOp::DeleteEach { start, end } => {
                let keys = now.keys(start, end).unwrap();
                keys.iter().for_each(|(key, _)| drop(now.0.remove(key)));
                OpResult::Deleted { count: keys.len() as u64 }
            }
            TxnOp::Read { start, end, limit, keys_only, .. } => {
                let end = end.clone().unwrap_or_else(|| [start, &b"\0"[..]].concat());
                read(&now.range(start, end_of(&end)), *limit, *keys_only)
            }
            TxnOp::Txn(txn) => OpResult::Txn(execute(txn, before, now, seq)),
        });
    }
    TxnResult { seq, succeeded, ops }
}

fn read(found: &[(&Vec<u8>, &Stored)], limit: u32, keys_only: bool) -> OpResult {
    let limit = if limit == 0 { usize::MAX } else { limit as usize };
    let entries = found.iter().take(limit).map(|(key, (version, value))| Entry {
        key: Bytes::copy_from_slice(key),
        value: if keys_only { Bytes::new() } else { Bytes::copy_from_slice(value) },
        version: version.version,
        created: version.created,
        modified: version.modified,
        lease: Default::default(),
    });
    OpResult::Read { entries: entries.collect(), more: found.len() > limit, count: None }
}

/// Over few keys and numbers, so that compares hold often and ranges overlap.
fn small_txn() -> impl Strategy<Value = Txn> {
    let key = || (0..6u8).prop_map(|n| vec![b'a' + n]);
    let range = || (0..6u8, 1..4u8).prop_map(|(n, len)| (vec![b'a' + n], vec![b'a' + n + len]));
    let compare = (range(), any::<bool>(), 0..4u8, 0..4usize, 0..6u64).prop_map(
        |((start, end), is_range, target, is, n)| {
            let target = match target {
                0 => CompareTarget::Value(vec![n as u8]),
                1 => CompareTarget::Version(n % 3),
                2 => CompareTarget::Created(SequenceNumber(n)),
                _ => CompareTarget::Modified(SequenceNumber(n)),
            };
            let is =
                [CompareIs::Equal, CompareIs::NotEqual, CompareIs::Less, CompareIs::Greater][is];
            Compare { start, end: is_range.then_some(end), target, is }
        },
    );
    let compares = proptest::collection::vec(compare, 0..3);
    let op = prop_oneof![
        3 => (key(), 0..6u8).prop_map(|(key, value)| TxnOp::Put { key, value: vec![value], lease: Default::default() }),
        1 => key().prop_map(|key| TxnOp::Delete { key }),
        1 => range().prop_map(|(start, end)| TxnOp::DeleteEach { start, end }),
        3 => (range(), 0..3u32, any::<bool>()).prop_map(|((start, end), limit, keys_only)| {
            TxnOp::Read { start, end: (limit != 1).then_some(end), limit, keys_only, count: false, snapshot: Default::default() }
        }),
    ];
    let nested = compares.clone();
    let op = op.prop_recursive(3, 16, 4, move |op| {
        let list = || proptest::collection::vec(op.clone(), 0..4);
        (nested.clone(), list(), list()).prop_map(|(compares, then_ops, else_ops)| {
            TxnOp::Txn(Txn { compares, then_ops, else_ops })
        })
    });
    let list = proptest::collection::vec(op, 0..5);
    (compares, list.clone(), list).prop_map(|(compares, then_ops, else_ops)| Txn {
        compares,
        then_ops,
        else_ops,
    })
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 512, ..ProptestConfig::default() })]

    /// Plan, changes, and reads of two states together are the same as executing one operation
    /// after the other.
    #[test]
    #[ignore = "long"]
    fn planned_transactions_equal_the_model(txns in proptest::collection::vec(small_txn(), 1..12)) {
        let mut state = Model::default();
        let mut seq = SequenceNumber(0);
        for txn in txns.iter().filter(|txn| txn.check_user(99).is_ok()) {
            let before = state.clone();
            // As in a node, the request and its log entry lend their values.
            let request = WriteBatch::txn(txn).unwrap();
            let borrowed = BatchRef::of_valid(request.as_bytes()).txn_ref().unwrap();
            let entry = WriteBatch::txn_entry(&borrowed, false, &mut Vec::new()).unwrap();
            let entry = BatchRef::parse(entry.as_bytes()).unwrap();
            let logged = txn.clone().without_reads();
            prop_assert_eq!(entry.txn(), Some(logged.clone()));
            let TxnRef { outline, values } = entry.txn_ref().unwrap();
            let Ok(plan) = Plan::with_values(&outline, &values, &mut state);
            prop_assert_eq!(Ok(plan.clone()), Plan::new(&logged, &mut state));
            let plan = plan.unwrap();
            seq = if plan.changes.is_empty() { seq } else { seq.next() };
            state.apply(&plan.changes, seq);

            let mut expected = before.clone();
            let result = execute(txn, &before, &mut expected, seq);
            prop_assert_eq!(&state.0, &expected.0);
            let mut summary = Vec::new();
            plan.summary.encode(&mut summary);
            let summary = TxnSummary::decode(&summary).unwrap();
            let reads = txn.clone().executed_reads(&summary).unwrap();
            let found = reads.into_iter().map(|executed| {
                let found: Vec<_> = executed.parts.iter().flat_map(|part| {
                    let state = if part.after { &state } else { &before };
                    state.range(&part.start, part.end.as_deref())
                }).collect();
                read(&found, executed.limit, executed.keys_only)
            });
            prop_assert_eq!(txn.result(seq, &summary, found.collect()), result);
        }
    }
}

#[test]
fn reads_never_show_reserved_keys_and_wrong_summaries_are_refused() {
    let all = TxnOp::Read {
        start: Vec::new(),
        end: Some(Vec::new()),
        limit: 0,
        keys_only: false,
        count: false,
        snapshot: Default::default(),
    };
    let txn = txn(vec![all, delete("k")], Vec::new());
    let summary = |succeeded: &[bool], deleted: &[u64]| TxnSummary {
        succeeded: succeeded.to_vec(),
        deleted: deleted.to_vec(),
    };
    let reads = txn.executed_reads(&summary(&[true], &[1])).unwrap();
    let parts = reads[0].parts.iter().map(|p| (&p.start[..], p.end.as_deref(), p.after));
    assert_eq!(
        parts.collect::<Vec<_>>(),
        [
            (&b""[..], Some(RESERVED_KEY_PREFIX), true),
            (crate::batch::RESERVED_KEY_END, Some(&b"k"[..]), true),
            (b"k", Some(b"k\0"), false),
            (b"k\0", None, true),
        ]
    );
    for other in [summary(&[true], &[]), summary(&[true, true], &[1]), summary(&[], &[1])] {
        assert_eq!(txn.executed_reads(&other), None);
    }
    assert_eq!(txn.executed_reads(&summary(&[false], &[])), Some(Vec::new()));
}

/// Guarantee: A2
#[test]
fn compares_see_the_state_before_the_outermost_transaction() {
    let is_absent = |key: &str| Compare {
        start: key.into(),
        end: None,
        target: CompareTarget::Version(0),
        is: CompareIs::Equal,
    };
    let nested =
        Txn { compares: vec![is_absent("k")], then_ops: vec![put("then")], else_ops: vec![] };
    let txn = txn(vec![put("k"), TxnOp::Txn(nested)], Vec::new());
    let Ok(plan) = Plan::new(&txn, &mut Model::default());
    let plan = plan.unwrap();
    assert_eq!(plan.summary.succeeded, [true, true]);
    assert_eq!(plan.changes.len(), 2);
}

#[cfg(beach_planted)]
#[test]
fn a_planted_compare_of_own_changes_is_caught() {
    use crate::planted::{Bug, select};
    select(Some(Bug::CompareSeesOwnChanges));
    let seen = std::panic::catch_unwind(compares_see_the_state_before_the_outermost_transaction);
    select(None);
    assert!(seen.is_err(), "CompareSeesOwnChanges is not caught");
}

#[test]
fn reads_times_operations_are_bounded() {
    let reads = |n| {
        vec![
            TxnOp::Read {
                start: b"a".to_vec(),
                end: None,
                limit: 0,
                keys_only: false,
                count: false,
                snapshot: Default::default()
            };
            n
        ]
    };
    let with_deletes =
        |n: usize| txn([reads(100), vec![delete("k"); n - 100]].concat(), Vec::new());
    assert_eq!(with_deletes(1_000).check_user(2_000), Ok(()));
    let too_many = Err(BatchError::TooManyTxnOps { limit: 1_000 });
    assert_eq!(with_deletes(1_001).check_user(2_000), too_many);
    let nested = txn(reads(100), vec![TxnOp::Txn(txn(vec![delete("k"); 900], Vec::new()))]);
    assert_eq!(nested.check_user(2_000), too_many);
}

#[test]
fn parts_are_computed_for_one_read_at_a_time() {
    let all = TxnOp::Read {
        start: b"a".to_vec(),
        end: Some(Vec::new()),
        limit: 0,
        keys_only: false,
        count: false,
        snapshot: Default::default(),
    };
    let txn = txn(vec![put("k"), all.clone(), put("l"), all], Vec::new());
    let ops = txn.executed_ops(&TxnSummary { succeeded: vec![true], deleted: Vec::new() }).unwrap();
    assert!(ops.has_reads() && ops.has_reads_before_changes());
    let parts = |n| ops.read(n).map(|read| read.parts.len());
    assert_eq!([parts(0), parts(1), parts(2)], [Some(3), Some(1), None]);
}

#[test]
fn reversed_range_is_refused_and_does_not_panic() {
    let check = |op| txn(vec![put("k"), op], Vec::new()).check_user(9);
    assert_eq!(check(delete_each("z", "a")), Err(BatchError::EmptyRange));
    let start = b"z".to_vec();
    let end = Some(b"a".to_vec());
    let read = TxnOp::Read {
        start,
        end,
        limit: 0,
        keys_only: false,
        count: false,
        snapshot: Default::default(),
    };
    assert_eq!(check(read), Err(BatchError::EmptyRange));
}

#[test]
fn all_changes_of_a_transaction_fit_into_one_reply() {
    use crate::change::{self, Change, ChangeKind};
    use crate::limits::{
        MAX_BATCH_BYTES, MAX_FRAME_BYTES, MAX_TXN_BYTES_WITH_RANGES, MAX_TXN_RANGE_KEYS,
    };

    /// The headers of a frame and of the reply have less.
    const HEADER_BYTES: usize = 1024;
    let seq = SequenceNumber(SequenceNumber::MAX.0);
    let longest = KeyVersion {
        version: seq.0,
        created: SequenceNumber(1),
        modified: seq,
        lease: Default::default(),
    };
    let puts = |count: usize, value_len: usize| -> Vec<TxnOp> {
        let value = || vec![0; value_len];
        (0..count)
            .map(|i| TxnOp::Put {
                key: format!("{i:06}").into(),
                value: value(),
                lease: Default::default(),
            })
            .collect()
    };
    let encoded_changes = |ops: &[TxnOp], range_keys: usize, key_len: usize| {
        let mut changes = Vec::new();
        for op in ops {
            let TxnOp::Put { key, value, .. } = op else { continue };
            changes.push(Change::put(key.clone().into(), longest, value.clone().into()));
        }
        let key = Bytes::from(vec![b'k'; key_len]);
        let deleted = Change { seq, key, kind: ChangeKind::Delete };
        changes.extend(std::iter::repeat_n(deleted, range_keys));
        let mut out = Vec::new();
        change::encode(&changes, &mut out);
        out.len()
    };

    // Without a range, the limits of a batch are enough: many small values, or few large ones.
    for (count, value_len) in [(MAX_BATCH_OPS, 115), (2, MAX_BATCH_BYTES / 2 - 100)] {
        let txn = txn(puts(count, value_len), Vec::new());
        let batch = encoded(&txn).len();
        assert!((MAX_BATCH_BYTES / 100 * 98..MAX_BATCH_BYTES).contains(&batch), "{batch}");
        txn.check_user(MAX_BATCH_OPS).unwrap();
        assert!(encoded_changes(&txn.then_ops, 0, 0) + HEADER_BYTES <= MAX_FRAME_BYTES);
    }
    // With one, the keys in it may be as long as a batch.
    let each = MAX_TXN_BYTES_WITH_RANGES / 64;
    for (count, value_len) in [(each, 64 - 32 - 6), (1, MAX_TXN_BYTES_WITH_RANGES - 32 - 6)] {
        let mut largest = txn(puts(count, value_len), Vec::new());
        largest.then_ops.push(delete_each("x", ""));
        largest.check_user(MAX_BATCH_OPS).unwrap();
        let key_len = MAX_BATCH_BYTES / MAX_TXN_RANGE_KEYS;
        let reply = encoded_changes(&largest.then_ops, MAX_TXN_RANGE_KEYS, key_len) + HEADER_BYTES;
        assert!(reply <= MAX_FRAME_BYTES, "{reply}");

        // A nested transaction counts, and the branch with more changes.
        let range = largest.then_ops.pop().unwrap();
        largest.else_ops = vec![delete("0")];
        let too_large = txn(vec![range, TxnOp::Txn(largest), delete("1")], Vec::new());
        let refused = too_large.check_user(MAX_BATCH_OPS).unwrap_err();
        assert!(matches!(refused, BatchError::TooLarge { .. }), "{refused}");
        assert!(refused.to_string().contains("deletes ranges"), "{refused}");
    }
}

#[test]
fn errors_of_the_state_count_in_the_chosen_branch_only() {
    let past = |seq| TxnOp::Read {
        start: b"k".to_vec(),
        end: None,
        limit: 0,
        keys_only: false,
        count: true,
        snapshot: SequenceNumber(seq),
    };
    let leased =
        |lease| TxnOp::Put { key: b"k".to_vec(), value: Vec::new(), lease: LeaseId(lease) };
    for (op, expected) in [
        (leased(9), None),
        (leased(10), Some(TxnRefusal::NoLease(LeaseId(10)))),
        (TxnOp::Update { key: b"k".to_vec(), value: None, lease: None }, Some(TxnRefusal::NoKey)),
        (past(4), Some(TxnRefusal::SnapshotTooOld(SequenceNumber(5)))),
        (past(5), None),
        (past(7), None),
        (past(8), Some(TxnRefusal::SnapshotTooNew(SequenceNumber(7)))),
    ] {
        let judge = |txn: Txn| {
            let logged = WriteBatch::txn(&txn.without_reads()).unwrap();
            let logged = BatchRef::parse(logged.as_bytes()).unwrap().txn().unwrap();
            let Ok(plan) = Plan::new(&logged, &mut Model::default());
            plan.err()
        };
        assert_eq!(judge(txn(vec![put("first"), op.clone()], Vec::new())), expected, "{op:?}");
        assert_eq!(judge(txn(vec![put("first")], vec![op])), None);
        if let Some(refusal) = expected {
            let mut bytes = Vec::new();
            refusal.encode(&mut bytes);
            assert_eq!(TxnRefusal::decode(&bytes), Some(refusal));
        }
    }
}
