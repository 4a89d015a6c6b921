use super::*;
use beachdb_base::limits::DEFAULT_CHANGE_BUFFER_BYTES;

fn add(buffer: &mut ChangeBuffer, first: u64, batch: &WriteBatch) {
    let batch = BatchRef::parse(batch.as_bytes()).unwrap();
    buffer.add_batch(SequenceNumber(first), &batch, &[]);
    buffer.advance(SequenceNumber(first + batch.len() as u64 - 1));
}

fn of<'a>(from: u64, start: &'a [u8], end: &'a [u8], max_bytes: usize) -> ChangesOf<'a> {
    let end = Some(end).filter(|end| !end.is_empty());
    let from = SequenceNumber(from);
    let through = SequenceNumber::MAX;
    ChangesOf { start, end, from, through, max_bytes }
}

fn seqs(found: &Changes) -> (Vec<u64>, u64) {
    (found.changes.iter().map(|change| change.seq.0).collect(), found.through.0)
}

/// 5: put a, 6: delete b, 7: delete range a to c, 9: a transaction puts a and c; 8 and 10
/// changed nothing.
fn filled() -> ChangeBuffer {
    let mut buffer = ChangeBuffer::new(DEFAULT_CHANGE_BUFFER_BYTES);
    buffer.reset(SequenceNumber(4));
    let mut batch = WriteBatch::new();
    batch.put(b"a", b"1").unwrap();
    batch.delete(b"b").unwrap();
    batch.delete_range(b"a", b"c").unwrap();
    add(&mut buffer, 5, &batch);
    buffer.advance(SequenceNumber(8));
    let put = |value: &[u8]| txn::Change::Put {
        value: value.to_vec(),
        before: None,
        lease: Default::default(),
    };
    let changes = [(b"a".to_vec(), put(b"2")), (b"c".to_vec(), put(b"3"))];
    buffer.add_txn(SequenceNumber(9), changes, Vec::new());
    buffer.advance(SequenceNumber(10));
    buffer
}

#[test]
fn change_buffer_answers_by_range_and_never_splits_a_number() {
    let buffer = filled();
    let most = 1 << 20;
    let read = |of: ChangesOf<'_>| seqs(&buffer.read(&of, &mut 1_000));
    assert_eq!(read(of(5, b"", b"", most)), (vec![5, 6, 7, 9, 9], 10));
    assert_eq!(read(of(6, b"b", b"c", most)), (vec![6, 7], 10));
    assert_eq!(read(of(8, b"b", b"c", most)), (vec![], 10), "no change up to 10");
    assert_eq!(read(of(5, b"", b"", 1)), (vec![5], 5));
    assert_eq!(read(of(7, b"", b"", 1)), (vec![7], 7), "the next ones do not fit");
    assert_eq!(read(of(9, b"", b"", 1)), (vec![9, 9], 10), "a large one is whole");
    assert_eq!(read(of(11, b"", b"", 1)), (vec![], 10));
    let cut = buffer.read(&of(7, b"b", b"bb", most), &mut 9).changes;
    let kind = ChangeKind::DeleteRange { end: Bytes::from_static(b"bb") };
    assert_eq!(cut, [Change { seq: SequenceNumber(7), key: "b".into(), kind }]);
}

#[test]
fn change_buffer_is_read_in_steps() {
    let buffer = filled();
    let mut steps = 2;
    let found = buffer.read(&of(5, b"c", b"", 1 << 20), &mut steps);
    assert_eq!((seqs(&found), steps), ((vec![], 7), 0));
    let found = buffer.read(&of(8, b"c", b"", 1 << 20), &mut 2);
    assert_eq!(seqs(&found), (vec![9], 10));
}

#[test]
fn change_buffer_is_bounded_and_says_from_where_it_is_complete() {
    let mut buffer = ChangeBuffer::new(DEFAULT_CHANGE_BUFFER_BYTES);
    buffer.reset(SequenceNumber(0));
    let value = vec![0; 1 << 20];
    for n in 1..=40 {
        if n == 7 {
            assert_eq!(buffer.from().0, 4, "it is small at first");
            buffer.watched();
        }
        let mut batch = WriteBatch::new();
        batch.put(b"k", &value).unwrap();
        add(&mut buffer, n, &batch);
        assert!(buffer.bytes <= DEFAULT_CHANGE_BUFFER_BYTES);
    }
    let from = buffer.from().0;
    assert_eq!((from, buffer.through().0), (10, 40));
    let found = buffer.read(&of(from, b"", b"", usize::MAX), &mut 1_000);
    assert_eq!(seqs(&found), ((from..=40).collect(), 40));
    let mut keys = 0;
    buffer.each_from(SequenceNumber(39), |_, _, _| {
        keys += 1;
        ControlFlow::Continue(())
    });
    assert_eq!(keys, 2);
}

#[test]
fn large_changes_grow_only_a_watched_buffer() {
    let mut batch = WriteBatch::new();
    batch.put(b"k", &vec![0; 3 << 20]).unwrap();
    for (is_watched, from) in [(false, 3), (true, 1)] {
        let mut buffer = ChangeBuffer::new(DEFAULT_CHANGE_BUFFER_BYTES);
        buffer.reset(SequenceNumber(0));
        if is_watched {
            buffer.watched();
        }
        (1..=3).for_each(|n| add(&mut buffer, n, &batch));
        assert_eq!(buffer.from().0, from);
    }
}

#[test]
fn small_batches_share_a_part_until_a_number_is_skipped() {
    let mut buffer = ChangeBuffer::new(DEFAULT_CHANGE_BUFFER_BYTES);
    buffer.reset(SequenceNumber(0));
    let mut batch = WriteBatch::new();
    batch.put(b"k", b"v").unwrap();
    for seq in [1, 2, 3, 5, 6] {
        buffer.add_batch(SequenceNumber(seq), &BatchRef::parse(batch.as_bytes()).unwrap(), &[]);
    }
    buffer.add_txn(SequenceNumber(7), vec![(b"k".to_vec(), txn::Change::Delete)], Vec::new());
    buffer.advance(SequenceNumber(8));
    assert_eq!(buffer.entries.len(), 3);
    let found = buffer.read(&of(2, b"", b"", 1 << 20), &mut 100);
    assert_eq!(seqs(&found), (vec![2, 3, 5, 6, 7], 8));
}

/// An entry shares the allocation of its turn or of its frame with others.
#[test]
fn change_buffer_keeps_no_memory_of_the_log() {
    let mut batch = WriteBatch::new();
    batch.put(b"lock", b"mine").unwrap();
    let turn = Bytes::from([batch.as_bytes(), &[0; 1 << 20]].concat());
    let payload = turn.slice(..batch.as_bytes().len());
    let mut buffer = ChangeBuffer::new(DEFAULT_CHANGE_BUFFER_BYTES);
    buffer.reset(SequenceNumber(0));
    buffer.add_batch(SequenceNumber(1), &BatchRef::parse(&payload).unwrap(), &[]);
    drop(payload);
    assert!(turn.is_unique(), "the buffer holds the whole turn");
}

#[test]
fn change_buffer_reads_a_large_batch_from_the_middle() {
    let mut batch = WriteBatch::new();
    (0..1_000).for_each(|n| batch.put(format!("k{n:04}").as_bytes(), b"v").unwrap());
    let mut buffer = ChangeBuffer::new(DEFAULT_CHANGE_BUFFER_BYTES);
    buffer.reset(SequenceNumber(0));
    add(&mut buffer, 1, &batch);
    let mut steps = 10_000;
    let found = buffer.read(&of(990, b"", b"", 1 << 20), &mut steps);
    assert_eq!(seqs(&found), ((990..=1_000).collect(), 1_000));
    assert_eq!(&*found.changes[0].key, b"k0989");
    assert!(10_000 - steps <= 2 * PART_OPS, "{steps}");
}

#[test]
fn long_value_keeps_no_larger_batch_alive() {
    let batch = Bytes::from(vec![7; 1 << 20]);
    let shares = |len| share(&batch, &batch[..len]).as_ptr() == batch.as_ptr();
    assert_eq!([100, 2 << 10, 900 << 10].map(shares), [true, false, true]);
}

#[test]
fn old_changes_leave_a_watched_buffer() {
    let mut batch = WriteBatch::new();
    batch.put(b"k", &vec![0; 1 << 20]).unwrap();
    let mut buffer = ChangeBuffer::new(DEFAULT_CHANGE_BUFFER_BYTES);
    buffer.reset(SequenceNumber(0));
    buffer.watched();
    for n in 1..=10 {
        buffer.expire(Nanos(n));
        add(&mut buffer, n, &batch);
    }

    let first_after = [0, 2, 100].map(|later| {
        buffer.expire(Nanos(KEPT_NS + later));
        buffer.from().0
    });
    assert_eq!(first_after, [1, 3, 8]);
}

/// The buffer may know nothing, but all that it knows must be right.
#[test]
fn versions_and_previous_changes_match_a_model() {
    let mut buffer = ChangeBuffer::new(8 << 10);
    buffer.reset(SequenceNumber(0));
    let mut model: [Option<KeyVersion>; 16] = Default::default();
    let (mut known_versions, mut known_previous) = (0, 0);
    for seq in (1..=20_000).map(SequenceNumber) {
        let [kind, key, ..] = key_hash(&seq.0.to_be_bytes()).to_be_bytes();
        let (key, at) = (key % 16, usize::from(key % 16));
        let (before, lease) = (model[at], Default::default());
        let mut changes = vec![(vec![key], txn::Change::Put { value: vec![1], before, lease })];
        let mut ranges = Vec::new();
        model[at] = Some(KeyVersion::next(before, seq, lease));

        match kind {
            0..3 => {
                let mut batch = WriteBatch::new();
                batch.put(&[key], b"plain").unwrap();
                buffer.add_batch(seq, &BatchRef::parse(batch.as_bytes()).unwrap(), &[]);
                model[at] = Some(KeyVersion::first(seq));
                changes.clear();
            }
            3..6 => {
                ranges.push(txn::DeletedRange { start: vec![key, 0], end: vec![16], follows: 1 });
                model[at + 1..].fill(None);
            }
            6..30 => {
                changes.push((vec![key ^ 1], txn::Change::Delete));
                model[at ^ 1] = None;
            }
            30..60 => (changes[0].1, model[at]) = (txn::Change::Delete, None),
            _ => {}
        }
        if !changes.is_empty() {
            buffer.add_txn(seq, changes, ranges);
        }

        for (key, expected) in (0..).zip(model) {
            if let Some(version) = buffer.version(&[key], seq) {
                assert_eq!(version, expected, "key {key} at {seq}");
                known_versions += 1;
            }
        }
        if let Some(previous) = buffer.previous(&[key], seq) {
            let put_at = (previous.kind != ChangeKind::Delete).then_some(previous.seq);
            assert_eq!(put_at, before.map(|version| version.modified), "at {seq}");
            known_previous += 1;
        }
    }
    assert!(known_versions > 100_000 && known_previous > 5_000);

    while buffer.bytes > 0 {
        buffer.drop_oldest();
    }
    assert_eq!(buffer.last_changes.len(), 0);
}
