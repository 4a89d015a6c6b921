//! Garbage collection: the rule by which flushes and compactions drop old versions.
//!
//! A write adds a new version of its key and leaves the older ones in place. A delete adds a
//! version too, called a *tombstone*. An old version is garbage once no reader can see it.
//!
//! The *horizon* is the oldest sequence number that a reader may still need: the oldest pinned
//! snapshot, or else the last sequence number. A [history](crate::space::history) can hold it
//! lower. Each key keeps all its versions above the horizon, and the newest one at or below it.
//!
//! ```text
//!  versions of a key     90  70  50  30  10        horizon 60
//!                        └── stay ─┘  └ go ┘       readers at 60 and above see 90, 70, or 50
//! ```
//!
//! Three further rules apply:
//! - A range delete at or below the horizon drops the older versions that it covers.
//! - If the newest version at or below the horizon is a tombstone, it is dropped too, unless
//!   another sstable may hold an older version of its key. That version would reappear.
//! - Internal rows, which are stored under the reserved prefix, have no history. Only pinned
//!   snapshots bound their horizon. If versions of a row share a sequence number, the newest stays.
//!
//! Once a version is dropped, a read below the horizon could get an incomplete answer. The manifest
//! edit that installs the new sstable therefore also raises `oldest_readable_seq` to the horizon.
//! Dropping a tombstone that hides nothing does not raise it, because no read changes its result.

use crate::range_delete::{Cover, RangeDeletes};
use beachdb_base::SequenceNumber;
use beachdb_base::batch::RESERVED_KEY_PREFIX;
use beachdb_base::internal_key::ValueKind;
use std::sync::Arc;

/// Whether a version is kept, or why it is dropped.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Verdict {
    /// The version is kept.
    Keep,
    /// The version is dropped, because no reader at or above the horizon can see it.
    Hidden,
    /// The version is dropped, because it is a tombstone that hides nothing.
    Spent,
}

/// Decides which versions to keep. It must see them in internal-key order: by ascending key, and
/// newest first within a key.
#[derive(Debug)]
pub(crate) struct Keep {
    horizon: SequenceNumber,
    /// The horizon of internal rows. It is at least `horizon`.
    row_horizon: SequenceNumber,
    /// The key and sequence number of the last row version seen above `row_horizon`.
    last_row: (Vec<u8>, u64),
    /// The range deletes at or below the horizon.
    cover: Cover,
    /// The last key that had a version at or below the horizon. Its older versions are hidden.
    shadowed_key: Vec<u8>,
}

impl Keep {
    /// No reader needs the keys that are hidden at `horizon`, or the rows that are hidden at
    /// `row_horizon`.
    pub fn new(
        horizon: SequenceNumber,
        row_horizon: SequenceNumber,
        deletes: &Arc<RangeDeletes>,
    ) -> Self {
        let cover = Cover::new(Arc::clone(deletes), horizon);
        let row_horizon = row_horizon.max(horizon);
        Self { horizon, row_horizon, last_row: (Vec::new(), 0), cover, shadowed_key: Vec::new() }
    }

    /// Decides on the next version, whose `trailer` packs its sequence number and its kind.
    ///
    /// `elsewhere` returns whether an sstable outside this merge may hold an older version of the
    /// key. It is called only for tombstones.
    pub fn judge(&mut self, key: &[u8], trailer: u64, elsewhere: impl FnOnce() -> bool) -> Verdict {
        debug_assert!(self.row_horizon >= self.horizon);
        let seq = trailer >> 8;

        // A reader may ask for any version above the horizon.
        if seq > self.horizon.0 {
            if !key.starts_with(RESERVED_KEY_PREFIX) {
                return Verdict::Keep;
            }
            if seq > self.row_horizon.0 {
                // No read can reach the older of two versions with one sequence number.
                let is_replaced = self.last_row.0 == key && self.last_row.1 == seq;
                self.last_row = (key.to_vec(), seq);
                return if is_replaced { Verdict::Hidden } else { Verdict::Keep };
            }
        }

        // At or below the horizon, the first version of a key shadows all that follow.
        if self.shadowed_key == key {
            return Verdict::Hidden;
        }
        self.shadowed_key.clear();
        self.shadowed_key.extend_from_slice(key);

        // A reader at the horizon sees this version, unless a range delete covers it.
        if self.cover.hides(key, SequenceNumber(seq)) {
            return Verdict::Hidden;
        }

        // A tombstone is needed only while an older version may exist.
        let is_tombstone = trailer & 0xff == ValueKind::Delete as u64;
        if is_tombstone && !elsewhere() {
            return Verdict::Spent;
        }
        Verdict::Keep
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::manifest::edit::RangeDelete;
    use beachdb_base::internal_key::pack_trailer;

    fn judged(
        horizon: u64,
        deletes: &Arc<RangeDeletes>,
        elsewhere: bool,
        seqs: &[(u64, ValueKind)],
    ) -> String {
        let mut keep = Keep::new(SequenceNumber(horizon), SequenceNumber::ZERO, deletes);
        let letters = seqs.iter().map(|(seq, kind)| {
            let trailer = pack_trailer(SequenceNumber(*seq), *kind);
            match keep.judge(b"k", trailer, || elsewhere) {
                Verdict::Keep => 'k',
                Verdict::Hidden => 'h',
                Verdict::Spent => 's',
            }
        });
        letters.collect()
    }

    #[test]
    fn all_above_the_horizon_and_the_newest_at_or_below_it_stay() {
        let puts = [90, 70, 50, 30, 10].map(|seq| (seq, ValueKind::Put));
        let none = Arc::<RangeDeletes>::default();
        assert_eq!(judged(60, &none, false, &puts), "kkkhh");
        assert_eq!(judged(50, &none, false, &puts), "kkkhh");
        assert_eq!(judged(49, &none, false, &puts), "kkkkh");
        assert_eq!(judged(5, &none, false, &puts), "kkkkk");
        assert_eq!(judged(100, &none, false, &puts), "khhhh");
    }

    #[test]
    fn versions_shadow_only_their_own_key() {
        let mut keep = Keep::new(SequenceNumber(9), SequenceNumber::ZERO, &Arc::default());
        for key in ["a", "ab", "b", "c"] {
            let verdicts = [7, 5].map(|seq| {
                let trailer = pack_trailer(SequenceNumber(seq), ValueKind::Put);
                keep.judge(key.as_bytes(), trailer, || false)
            });
            assert_eq!(verdicts, [Verdict::Keep, Verdict::Hidden], "key {key}");
        }
    }

    #[test]
    fn rows_have_their_own_horizon() {
        let mut keep = Keep::new(SequenceNumber(10), SequenceNumber(50), &Arc::default());
        let versions = [
            (b"a", 90, Verdict::Keep),
            (b"b", 90, Verdict::Keep),
            (b"b", 90, Verdict::Hidden),
            (b"b", 70, Verdict::Keep),
            (b"b", 50, Verdict::Keep),
            (b"b", 30, Verdict::Hidden),
        ];
        for (name, seq, expected) in versions {
            let key = [RESERVED_KEY_PREFIX, name].concat();
            let trailer = pack_trailer(SequenceNumber(seq), ValueKind::Put);
            assert_eq!(keep.judge(&key, trailer, || false), expected, "{name:?} at {seq}");
        }
    }

    #[test]
    fn a_tombstone_goes_only_when_nothing_older_is_elsewhere() {
        let put = ValueKind::Put;
        let delete = ValueKind::Delete;
        let versions = [(9, put), (7, delete), (5, put), (3, delete)];
        let none = Arc::<RangeDeletes>::default();
        assert_eq!(judged(7, &none, false, &versions), "kshh");
        assert_eq!(judged(7, &none, true, &versions), "kkhh");
        assert_eq!(judged(6, &none, false, &versions), "kkkh", "a reader at 6 sees 5");
        assert_eq!(judged(4, &none, false, &versions), "kkks");
    }

    #[test]
    fn a_range_delete_at_or_below_the_horizon_hides_what_is_older_than_it() {
        let delete = |seq, start: &[u8], end: &[u8]| RangeDelete {
            seq,
            start: start.to_vec(),
            end: end.to_vec(),
        };
        let all = [delete(6, b"a", b"k\0"), delete(8, b"k", b""), delete(50, b"a", b"k")];
        let puts = [9, 7, 5].map(|seq| (seq, ValueKind::Put));
        let all = Arc::new(RangeDeletes::new(&all));
        assert_eq!(judged(9, &all, false, &puts), "khh");
        assert_eq!(judged(8, &all, false, &puts), "khh", "7 is hidden by 8");
        assert_eq!(judged(7, &all, false, &puts), "kkh", "8 is above the horizon");
        assert_eq!(judged(5, &all, false, &puts), "kkk", "6 is above the horizon");
        let everything = [RangeDelete { seq: 9, start: Vec::new(), end: Vec::new() }];
        let everything = Arc::new(RangeDeletes::new(&everything));
        let mut keep = Keep::new(SequenceNumber(9), SequenceNumber::ZERO, &everything);
        let trailer = pack_trailer(SequenceNumber(5), ValueKind::Put);
        let mut judge = |key: &[u8]| keep.judge(key, trailer, || false);
        assert_eq!((judge(b"\0"), judge(b"k")), (Verdict::Hidden, Verdict::Hidden));
        assert_eq!(judge(b"\x00beach\x00m"), Verdict::Keep, "sessions and members stay");
    }
}
