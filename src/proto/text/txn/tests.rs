use super::*;
use proptest::prelude::*;

/// A file, or one line of it.
fn read(text: &str) -> Result<Txn, TxnError> {
    let lines = text.lines().enumerate();
    let pieces = lines.flat_map(|(i, line)| {
        let mut pieces = pieces(line.as_bytes(), i + 1, 0).unwrap();
        pieces.push(Piece { line: i + 1, column: line.len() + 1, word: None });
        pieces
    });
    parse(pieces)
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
        snapshot: SequenceNumber::ZERO,
    }
}

fn compare(key: &str, target: CompareTarget, is: CompareIs) -> Compare {
    Compare { start: key.into(), end: None, target, is }
}

#[test]
fn transactions_read_as_they_are_typed() {
    let expected = Txn {
        compares: vec![
            compare("tide", CompareTarget::Value(b"high".to_vec()), CompareIs::Equal),
            compare("surf", CompareTarget::Version(0), CompareIs::Greater),
        ],
        then_ops: vec![put("tide", "low"), TxnOp::Delete { key: b"surf".to_vec() }],
        else_ops: vec![get("tide")],
    };
    for text in [
        "if tide = high\nif surf exists\nthen\n  put tide low\n  del surf\nelse\n  get tide\n",
        "if tide = high; if surf exists; put tide low; del surf; else; get tide",
        "IF tide == high;IF surf EXISTS;THEN SET tide low;;RM surf ELSE GET tide;",
        "if tide = high; if surf exists then put tide low; del surf else get tide",
    ] {
        assert_eq!(read(text), Ok(expected.clone()), "{text}");
    }
}

#[test]
fn each_statement_has_its_meaning() {
    let seq = SequenceNumber;
    for (text, target, is) in [
        ("absent", CompareTarget::Version(0), CompareIs::Equal),
        ("missing", CompareTarget::Version(0), CompareIs::Equal),
        ("!= \"a;b c\"", CompareTarget::Value(b"a;b c".to_vec()), CompareIs::NotEqual),
        ("version > 3", CompareTarget::Version(3), CompareIs::Greater),
        ("created < 9", CompareTarget::Created(seq(9)), CompareIs::Less),
        ("modified = 812", CompareTarget::Modified(seq(812)), CompareIs::Equal),
        ("lease != 0", CompareTarget::Lease(LeaseId::ZERO), CompareIs::NotEqual),
        // As in the files of `beachctl batch`.
        ("seq 812", CompareTarget::Modified(seq(812)), CompareIs::Equal),
    ] {
        let found = read(&format!("if k {text}")).unwrap().compares;
        assert_eq!(found, [compare("k", target, is)], "{text}");
    }
    let range = |start: &str, end: &str| (start.as_bytes().to_vec(), end.as_bytes().to_vec());
    for (text, (start, end)) in [
        ("user/*", range("user/", "user0")),
        ("*", range("", "")),
        ("a b", range("a", "b")),
        ("a \"\"", range("a", "")),
        ("\"a*\" b", range("a*", "b")),
    ] {
        let expected = TxnOp::DeleteEach { start: start.clone(), end: end.clone() };
        assert_eq!(read(&format!("del-each {text}")).unwrap().then_ops, [expected]);
        let scan = TxnOp::Read {
            start,
            end: Some(end),
            limit: 5,
            keys_only: true,
            count: false,
            snapshot: SequenceNumber::ZERO,
        };
        assert_eq!(read(&format!("scan {text} keys-only limit 5")).unwrap().then_ops, [scan]);
    }
    let each = read("if-each user/* version < 3").unwrap().compares;
    assert_eq!(each[0].end.as_deref(), Some(&b"user0"[..]));
}

#[test]
fn operations_take_leases_counts_and_snapshots() {
    let update = |value: Option<&str>, lease: Option<u64>| TxnOp::Update {
        key: b"k".to_vec(),
        value: value.map(Vec::from),
        lease: lease.map(LeaseId),
    };
    let counted = TxnOp::Read {
        start: b"k".to_vec(),
        end: Some(b"l".to_vec()),
        limit: 1,
        keys_only: false,
        count: true,
        snapshot: SequenceNumber(9),
    };
    for (text, expected) in [
        ("put k v lease 7", TxnOp::Put { key: "k".into(), value: "v".into(), lease: LeaseId(7) }),
        ("put k lease", put("k", "lease")),
        ("update k", update(None, None)),
        ("update k value lease", update(Some("lease"), None)),
        ("update k lease 0", update(None, Some(0))),
        ("UPDATE k VALUE v LEASE 7", update(Some("v"), Some(7))),
        ("scan k* count snapshot 9 limit 1", counted),
    ] {
        assert_eq!(read(text).unwrap().then_ops, [expected], "{text}");
    }
}

#[test]
fn a_transaction_can_be_an_operation() {
    let text = "if a exists\nthen\nbegin\n  if b exists\n  put b 1\nelse\n  put b 2\nend\nput c 3\nelse get a";
    let found = read(text).unwrap();
    let inner = Txn {
        compares: vec![compare("b", CompareTarget::Version(0), CompareIs::Greater)],
        then_ops: vec![put("b", "1")],
        else_ops: vec![put("b", "2")],
    };
    assert_eq!(found.then_ops, [TxnOp::Txn(inner), put("c", "3")]);
    assert_eq!(found.else_ops, [get("a")]);
    let deep = |depth| format!("{}put k v{}", "begin ".repeat(depth), " end".repeat(depth));
    assert!(read(&deep(MAX_TXN_DEPTH - 1)).is_ok());
    let why = read(&deep(MAX_TXN_DEPTH)).unwrap_err().why;
    assert_eq!(why, Fault::Batch(BatchError::TxnTooDeep));
}

#[test]
fn errors_name_the_place_and_what_to_write() {
    for (text, place, expected) in [
        ("if a = 1\n  putt b 2", (2, 3), "unknown statement putt; did you mean put?"),
        ("delrange a b", (1, 1), "did you mean del-each?"),
        ("fly away", (1, 1), "expected if, then, put"),
        ("put k two words", (1, 11), "unexpected words: a statement ends with ; or with its line,"),
        ("put k", (1, 5), "expected put KEY VALUE"),
        ("put k v lease 30s", (1, 15), "expected a number: lease ID"),
        ("update k value", (1, 10), "expected update KEY [value VALUE] [lease ID]"),
        ("get k snapshot", (1, 7), "expected snapshot N"),
        ("if a=1; put b 2", (1, 4), "expected if KEY = VALUE"),
        ("if a 1", (1, 6), "expected if KEY = VALUE"),
        ("if a = 1 and b = 2", (1, 10), "write each condition as an if of its own"),
        ("if a version > x", (1, 16), "expected a number"),
        ("put a 1; if b = 2", (1, 10), "an if must precede the operations"),
        ("else get a; then put b 1", (1, 13), "then comes after the ifs"),
        ("put a 1; end", (1, 10), "end without begin"),
        ("put a 1\nbegin\nput b 2", (2, 1), "this begin has no end"),
        ("scan a", (1, 6), "expected scan with a prefix such as user/*, or START END"),
        ("del-each b a", (1, 12), "END must be greater than START"),
        ("get \"\"", (1, 5), "empty key"),
        ("get \\x00beach\\x00x", (1, 5), "reserved"),
    ] {
        let error = read(text).expect_err(text);
        assert_eq!((error.line, error.column), place, "{text}: {error}");
        assert!(error.to_string().contains(expected), "{text}: {error}");
    }
    let open = pieces(b"TXN put k \"a", 1, 3).unwrap_err();
    assert_eq!(open, TextError::OpenQuote { offset: 10 });
}

fn key() -> impl Strategy<Value = Vec<u8>> {
    let others = ["=", "*", "a*", "a;b", "#", "'x'", "lease", "value"];
    let word = prop::sample::select([&KEYWORDS[..], &others].concat());
    prop_oneof![
        "[a-z/]{1,6}".prop_map(String::into_bytes),
        word.prop_map(|word| word.as_bytes().to_vec()),
        prop::collection::vec(1..=u8::MAX, 1..5),
    ]
}

fn range() -> impl Strategy<Value = (Vec<u8>, Vec<u8>)> {
    prop_oneof![
        key().prop_map(|key| {
            let end = prefix_end(&key).unwrap_or_default();
            (key, end)
        }),
        (key(), key()).prop_map(|(a, b)| if a < b { (a, b) } else { (a, Vec::new()) }),
        key().prop_map(|end| (Vec::new(), end)),
    ]
}

fn keys() -> impl Strategy<Value = (Vec<u8>, Option<Vec<u8>>)> {
    prop_oneof![
        key().prop_map(|key| (key, None)),
        range().prop_map(|(start, end)| (start, Some(end)))
    ]
}

fn any_compare() -> impl Strategy<Value = Compare> {
    let is = [CompareIs::Equal, CompareIs::NotEqual, CompareIs::Less, CompareIs::Greater];
    (keys(), 0..5u8, key(), 0..3u64, prop::sample::select(is.to_vec())).prop_map(
        |((start, end), target, value, n, is)| {
            let target = match target {
                0 => CompareTarget::Value(value),
                1 => CompareTarget::Version(n),
                2 => CompareTarget::Created(SequenceNumber(n)),
                3 => CompareTarget::Modified(SequenceNumber(n)),
                _ => CompareTarget::Lease(LeaseId(n)),
            };
            Compare { start, end, target, is }
        },
    )
}

/// Of any form; it may change a key twice.
pub(crate) fn any_txn() -> impl Strategy<Value = Txn> {
    let value = || prop::collection::vec(any::<u8>(), 0..6);
    let lease = || prop_oneof![0..3u64, any::<u64>()].prop_map(LeaseId);
    let read = (keys(), 0..3u32, any::<(bool, bool)>(), 0..3u64);
    let op = prop_oneof![
        (key(), value(), lease()).prop_map(|(key, value, lease)| TxnOp::Put { key, value, lease }),
        (key(), prop::option::of(prop_oneof![key(), value()]), prop::option::of(lease()))
            .prop_map(|(key, value, lease)| TxnOp::Update { key, value, lease }),
        key().prop_map(|key| TxnOp::Delete { key }),
        range().prop_map(|(start, end)| TxnOp::DeleteEach { start, end }),
        read.prop_map(|((start, end), limit, (keys_only, count), at)| {
            TxnOp::Read { start, end, limit, keys_only, count, snapshot: SequenceNumber(at) }
        }),
    ];
    let txn = |op: BoxedStrategy<TxnOp>| {
        let ops = prop::collection::vec(op, 0..4);
        (prop::collection::vec(any_compare(), 0..3), ops.clone(), ops)
            .prop_map(|(compares, then_ops, else_ops)| Txn { compares, then_ops, else_ops })
    };
    txn(op.prop_recursive(3, 24, 4, move |op| txn(op).prop_map(TxnOp::Txn)).boxed())
}

proptest! {
    /// Tier: CI
    #[test]
    #[ignore = "long"]
    fn text_round_trip(txn in any_txn()) {
        let text = to_text(&txn);
        prop_assert!(text.is_ascii() && !text.contains('\n'));
        prop_assert_eq!(read(&text), Ok(txn), "{}", text);
    }

    #[test]
    fn any_words_are_harmless(
        words in prop::collection::vec(prop::sample::select([&STATEMENTS[..], &KEYWORDS, &["=", ";", "a*", "k", "7", "lease", "value"]].concat()), 0..20),
    ) {
        if let Ok(txn) = read(&words.join(" ")) {
            prop_assert_eq!(read(&to_text(&txn)), Ok(txn));
        }
    }
}
