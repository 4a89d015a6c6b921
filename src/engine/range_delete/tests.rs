//! The structure against a list that is searched.

use super::*;
use crate::manifest::edit::TableMeta;
use proptest::prelude::*;
use std::collections::BTreeSet;

fn delete(seq: u64, start: &[u8], end: &[u8]) -> RangeDelete {
    RangeDelete { seq, start: start.to_vec(), end: end.to_vec() }
}

fn covers(delete: &RangeDelete, key: &[u8]) -> bool {
    delete.start.as_slice() <= key
        && (delete.end.is_empty() || key < delete.end.as_slice())
        && !key.starts_with(RESERVED_KEY_PREFIX)
}

fn check(deletes: &[RangeDelete], structure: &RangeDeletes, keys: &[Vec<u8>], top: u64) {
    assert_eq!(structure.len(), deletes.len());
    let sorted = structure.fragments.windows(2).all(|pair| {
        pair[0].end.as_ref().is_some_and(|end| *end <= pair[1].start)
            && pair[0].start < pair[1].start
    });
    assert!(sorted, "{structure:?}");
    assert!(structure.fragments.iter().all(|f| !f.seqs.is_empty() && f.seqs.is_sorted()));
    let shared = Arc::new(structure.clone());
    for at in 0..=top + 1 {
        let mut cover = Cover::new(Arc::clone(&shared), SequenceNumber(at));
        for key in keys {
            let expected = deletes.iter().filter(|d| d.seq <= at && covers(d, key));
            let expected = SequenceNumber(expected.map(|d| d.seq).max().unwrap_or(0));
            assert_eq!(structure.covering(key, SequenceNumber(at)), expected, "{key:?} at {at}");
            assert_eq!(cover.covering(key), expected, "{key:?} at {at}");
            let hidden = cover.hides(key, SequenceNumber(3));
            assert_eq!(hidden, expected > SequenceNumber(3));
        }
    }
}

/// What is said about sstables and superseded range deletes, against every key by itself.
fn check_hidden(deletes: &[RangeDelete], structure: &RangeDeletes, keys: &[Vec<u8>], top: u64) {
    for horizon in 0..=top {
        let newest = |key: &[u8]| structure.covering(key, SequenceNumber(horizon)).0;
        for (smallest, largest) in keys.iter().flat_map(|a| keys.iter().map(move |b| (a, b))) {
            let sstable = sstable(smallest, largest, 5);
            if smallest <= largest && structure.hide_all_of(&sstable, horizon) {
                let mut inside = keys.iter().filter(|key| (smallest..=largest).contains(key));
                assert!(inside.all(|key| newest(key) > 5), "{sstable:?} at {horizon}");
            }
            if smallest == largest {
                assert_eq!(structure.hide_all_of(&sstable, horizon), newest(smallest) > 5);
            }
        }
        let superseded = structure.superseded(horizon);
        let mut rest = structure.clone();
        rest.forget(|seq| superseded.contains(&seq));
        for at in horizon..=top {
            for key in keys {
                let at = SequenceNumber(at);
                assert_eq!(rest.covering(key, at), structure.covering(key, at), "{deletes:?}");
            }
        }
    }
}

fn sstable(smallest: &[u8], largest: &[u8], largest_seq: u64) -> TableMeta {
    TableMeta {
        level: 1,
        number: 1,
        bytes: 1,
        entries: 1,
        deletes: 0,
        smallest_seq: 1,
        largest_seq,
        smallest_key: smallest.to_vec(),
        largest_key: largest.to_vec(),
        cleared_to: 0,
    }
}

#[test]
fn neighbours_cover_a_table_together_and_a_gap_of_one_key_is_seen() {
    let both = RangeDeletes::new(&[delete(8, b"a", b"f"), delete(9, b"f", b"m")]);
    let hides = |deletes: &RangeDeletes, smallest: &[u8], largest: &[u8], seq, horizon| {
        deletes.hide_all_of(&sstable(smallest, largest, seq), horizon)
    };
    assert!(hides(&both, b"a", b"lz", 7, 9));
    assert!(!hides(&both, b"a", b"m", 7, 9), "the end is not deleted");
    assert!(!hides(&both, b"a", b"lz", 8, 9), "it holds something newer than the first");
    assert!(!hides(&both, b"a", b"lz", 7, 8), "somebody may read below the second");
    let apart = RangeDeletes::new(&[delete(8, b"a", b"f"), delete(9, b"f\0", b"m")]);
    assert!(!hides(&apart, b"a", b"lz", 7, 9));
    let all = RangeDeletes::new(&[delete(9, b"", b"")]);
    assert!(hides(&all, b"a", b"z", 7, 9));
    assert!(!hides(&all, b"\0", b"z", 7, 9), "there may be internal rows between");
    assert!(!hides(&all, RESERVED_KEY_PREFIX, b"z", 7, 9));
}

#[test]
fn range_deletes_are_superseded_by_newer_ones_together_and_not_beyond_the_horizon() {
    let deletes = [delete(1, b"a", b"k"), delete(2, b"a", b"f"), delete(3, b"f", b"z")];
    let structure = RangeDeletes::new(&deletes);
    assert_eq!(structure.superseded(2), BTreeSet::new());
    assert_eq!(structure.superseded(3), BTreeSet::from([1]));
}

proptest! {
    #[test]
    fn covers_what_a_list_of_all_covers(
        ranges in prop::collection::vec((prop::collection::vec(0u8..4, 0..3), prop::collection::vec(0u8..4, 0..3)), 0..12),
        keys in prop::collection::vec(prop::collection::vec(0u8..5, 1..4), 1..20),
        gone in prop::collection::vec(any::<bool>(), 12),
    ) {
        let mut keys = keys;
        keys.push(b"\x00beach\x00s".to_vec());
        keys.push(b"\x00beach\x01".to_vec());
        keys.extend(ranges.iter().flat_map(|(a, b)| [a.clone(), b.clone()]).filter(|k| !k.is_empty()));
        let fit = ranges.iter().filter(|(start, end)| end.is_empty() || start < end);
        let mut deletes: Vec<_> = fit.zip(1..).map(|((a, b), seq)| delete(seq, a, b)).collect();
        let mut structure = RangeDeletes::new(&deletes);
        check(&deletes, &structure, &keys, 12);
        check_hidden(&deletes, &structure, &keys, 12);
        // Sorted keys, both ways: the cover's memory of its place.
        keys.sort();
        check(&deletes, &structure, &keys, 12);
        keys.reverse();
        check(&deletes, &structure, &keys, 12);
        let is_gone = |seq: u64| gone[seq as usize - 1];
        structure.forget(is_gone);
        deletes.retain(|delete| !is_gone(delete.seq));
        check(&deletes, &structure, &keys, 12);
        structure.forget(|_| true);
        prop_assert!(structure.is_empty() && structure.fragments.is_empty());
    }
}

#[test]
fn fragments_join_again_when_what_split_them_is_forgotten() {
    let mut structure = RangeDeletes::new(&[delete(1, b"a", b"z"), delete(2, b"f", b"k")]);
    assert_eq!(structure.fragments.len(), 3);
    structure.forget(|seq| seq == 2);
    assert_eq!(structure.fragments.len(), 1);
    let mut cover = Cover::new(Arc::new(structure), SequenceNumber::MAX);
    assert_eq!(cover.bounds(b"g"), Some((&b"a"[..], Some(&b"z"[..]))));
    assert_eq!(cover.bounds(b"z"), None);
}
