//! [`Timeline`]: where the batches of the history end, and when they were applied.
//!
//! Each operation of a batch has its own sequence number, so a historical read could see half of
//! a batch. One bit for each number prevents this:
//!
//! ```text
//!  sequence number   7   8   9  10  11      the batches are 7, 8 to 10, and 11
//!  inside a batch    0   1   1   0   0      a read at 8 or 9 sees the state at 7
//! ```
//!
//! The bits are stored in chunks, and only chunks with a 1 exist. The time marks come from the
//! leader. `proto-spec/batch.md` has the layouts, in *Timeline*.
//!
//! Invariants:
//! - The numbers of the marks strictly ascend.
//! - Rows below the history floor are deleted. A chunk stays in memory while a read may need it.

use crate::apply::row_name;
use crate::session::RowError;
use beachdb_base::timeline::{TimeMark, TimelineView};
use beachdb_base::{InternalOp, SequenceNumber};
use std::collections::BTreeMap;

/// The bytes after the reserved prefix in the keys of these rows.
pub const CHUNK_ROWS: u8 = b'b';
pub(crate) const SINCE_ROW: u8 = b'd';
pub(crate) const MARK_ROWS: u8 = b'e';

const CHUNK_BYTES: usize = 128;
const CHUNK_BITS: u64 = 8 * CHUNK_BYTES as u64;
/// A further mark replaces an older one.
const MAX_MARKS: usize = 4_096;

#[derive(Clone, PartialEq, Eq, Debug, Default)]
/// The ends of the batches, and their times.
pub struct Timeline {
    since: Option<SequenceNumber>,
    /// By the first sequence number divided by [`CHUNK_BITS`].
    chunks: BTreeMap<u64, [u8; CHUNK_BYTES]>,
    marks: Vec<TimeMark>,
}

/// The chunk, the byte, and the mask of a sequence number's bit.
const fn bit_of(seq: u64) -> (u64, usize, u8) {
    (seq / CHUNK_BITS, (seq % CHUNK_BITS / 8) as usize, 1 << (seq % 8))
}

impl Timeline {
    /// Takes the rows in the order of their keys. `name` follows the reserved prefix.
    pub fn take_row(&mut self, key: &[u8], name: &[u8], value: &[u8]) -> Result<(), RowError> {
        let number = |bytes: &[u8]| bytes.try_into().ok().map(u64::from_be_bytes);
        match (name, number(&name[1..]), number(value)) {
            ([SINCE_ROW], _, Some(seq)) => self.since = Some(SequenceNumber(seq)),
            ([MARK_ROWS, ..], Some(seq), Some(unix_ms)) => {
                self.marks.push(TimeMark { seq, unix_ms })
            }
            ([CHUNK_ROWS, ..], Some(chunk), _) if value.len() <= CHUNK_BYTES => {
                self.chunk_mut(chunk)[..value.len()].copy_from_slice(value);
            }
            _ => return Err(RowError::new(key, "not a row of the timeline")),
        }
        Ok(())
    }

    /// Times and batches are recorded after this sequence number.
    pub const fn since(&self) -> Option<SequenceNumber> {
        self.since
    }

    /// Only later sequence numbers need a mark.
    pub fn dated_to(&self) -> Option<SequenceNumber> {
        self.since.max(self.marks.last().map(|mark| SequenceNumber(mark.seq)))
    }

    /// The last state up to `seq` that has no part of a batch.
    pub fn whole_before(&self, seq: SequenceNumber) -> SequenceNumber {
        let mut seq = seq.0;
        while let run @ 1.. = self.ones_at(seq).min(seq % 8 + 1).min(seq) {
            seq -= run;
        }
        SequenceNumber(seq)
    }

    /// The first such state from `seq` on.
    pub fn whole_after(&self, seq: SequenceNumber) -> SequenceNumber {
        let mut seq = seq.0;
        while let run @ 1.. = self.ones_at(seq).min(8 - seq % 8) {
            seq += run;
        }
        SequenceNumber(seq)
    }

    /// The bit of `seq`, or 8 if its whole byte is inside a batch.
    fn ones_at(&self, seq: u64) -> u64 {
        let (chunk, byte, mask) = bit_of(seq);
        match self.chunks.get(&chunk).map_or(0, |bits| bits[byte]) {
            u8::MAX => 8,
            bits => u64::from(bits & mask != 0),
        }
    }

    fn chunk_mut(&mut self, chunk: u64) -> &mut [u8; CHUNK_BYTES] {
        self.chunks.entry(chunk).or_insert([0; CHUNK_BYTES])
    }

    /// The view of `seq` in a history that begins at `oldest`. `newest` is a mark that may not be
    /// recorded yet.
    pub fn view(
        &self,
        seq: SequenceNumber,
        oldest: SequenceNumber,
        newest: Option<TimeMark>,
    ) -> TimelineView {
        let mut marks = Vec::new();
        if seq == SequenceNumber::ZERO && self.since.is_some() {
            marks.extend(self.marks.iter().filter(|mark| mark.seq >= oldest.0));
            // A slow clock of this node must not dispute the leader's marks.
            let last: Option<TimeMark> = marks.last().copied();
            marks.extend(newest.filter(|new| {
                last.is_none_or(|last| last.seq < new.seq && last.unix_ms <= new.unix_ms)
            }));
        }

        let whole = if seq < oldest { seq } else { self.whole_before(seq) };
        let [since, dated_to] = [self.since, self.dated_to()].map(|seq| Some(seq?.0));
        TimelineView { since, dated_to, oldest: oldest.0, whole: whole.0, marks }
    }

    /// Begins to record after `last`, unless it already does.
    pub fn begin(&mut self, last: SequenceNumber, rows: &mut Vec<InternalOp>) {
        if self.since.is_none() {
            self.since = Some(last);
            rows.push(InternalOp::put(&[SINCE_ROW], last.0.to_be_bytes().to_vec()));
        }
    }

    /// A batch of `ops` operations gets the numbers from `first` on.
    pub fn add_batch(&mut self, first: SequenceNumber, ops: usize, rows: &mut Vec<InternalOp>) {
        if self.since.is_none() || beachdb_base::planted!(ReadCutsBatch) {
            return;
        }

        let (mut start, last) = (first.0, first.0 + ops as u64 - 1);
        while start < last {
            let chunk = start / CHUNK_BITS;
            let end = last.min((chunk + 1) * CHUNK_BITS);
            let bits = self.chunk_mut(chunk);
            for (_, byte, mask) in (start..end).map(bit_of) {
                bits[byte] |= mask;
            }
            let used = bits[..=bit_of(end - 1).1].to_vec();
            rows.push(InternalOp::put(&row_name(CHUNK_ROWS, chunk), used));
            start = end;
        }
    }

    pub(crate) fn add_mark(&mut self, new: TimeMark, rows: &mut Vec<InternalOp>) {
        if self.marks.last().is_some_and(|last| last.seq >= new.seq) {
            return;
        }

        self.marks.push(new);
        rows.push(InternalOp::put(
            &row_name(MARK_ROWS, new.seq),
            new.unix_ms.to_be_bytes().to_vec(),
        ));

        // Drop the mark that leaves the smallest gap in proportion to its age.
        if self.marks.len() > MAX_MARKS {
            let age_per_gap = |at: &usize| {
                let (before, after) = (self.marks[at - 1].unix_ms, self.marks[at + 1].unix_ms);
                new.unix_ms.saturating_sub(after) / after.saturating_sub(before).max(1)
            };
            let at = (1..MAX_MARKS).max_by_key(age_per_gap).expect("there are marks");
            self.remove_marks(at..at + 1, rows);
        }
    }

    fn remove_marks(&mut self, range: std::ops::Range<usize>, rows: &mut Vec<InternalOp>) {
        let removed = self.marks.drain(range);
        rows.extend(removed.map(|mark| InternalOp::delete(&row_name(MARK_ROWS, mark.seq))));
    }

    /// The history floor has risen from `old` to `new`. This replica can read from `readable` on.
    pub fn trim(
        &mut self,
        old: SequenceNumber,
        new: SequenceNumber,
        readable: SequenceNumber,
        rows: &mut Vec<InternalOp>,
    ) {
        self.remove_marks(0..self.marks.partition_point(|mark| mark.seq < new.0), rows);

        let passed = self.chunks.range(old.0 / CHUNK_BITS..new.0 / CHUNK_BITS);
        rows.extend(passed.map(|(chunk, _)| InternalOp::delete(&row_name(CHUNK_ROWS, *chunk))));
        self.chunks = self.chunks.split_off(&(readable.min(new).0 / CHUNK_BITS));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use beachdb_base::batch::RESERVED_KEY_PREFIX;

    fn reloaded(changes: &[InternalOp]) -> Timeline {
        let rows: BTreeMap<_, _> = changes.iter().map(|row| (row.key(), row.value())).collect();
        let mut timeline = Timeline::default();
        for (key, value) in rows {
            if let Some(value) = value {
                timeline.take_row(key, &key[RESERVED_KEY_PREFIX.len()..], value).unwrap();
            }
        }
        timeline
    }

    #[test]
    fn numbers_inside_a_batch_round_to_its_ends() {
        let (mut timeline, mut rows) = (Timeline::default(), Vec::new());
        timeline.begin(SequenceNumber(1), &mut rows);
        let mut ends = vec![SequenceNumber(1)];
        for ops in (1..70).chain([3_000, 1, 2]) {
            let last = ends[ends.len() - 1];
            timeline.add_batch(last.next(), ops, &mut rows);
            ends.push(SequenceNumber(last.0 + ops as u64));
        }

        for pair in ends.windows(2) {
            for seq in (pair[0].0..pair[1].0).map(SequenceNumber) {
                assert_eq!([timeline.whole_before(seq), timeline.whole_after(seq.next())], pair);
            }
        }
        timeline.trim(ends[0], ends[69], ends[69], &mut rows);
        assert_eq!((timeline.chunks.len(), &reloaded(&rows)), (4, &timeline));
    }

    #[test]
    fn view_omits_the_mark_of_a_slow_follower() {
        let (mut timeline, mut rows) = (Timeline::default(), Vec::new());
        timeline.begin(SequenceNumber(1), &mut rows);
        timeline.add_mark(TimeMark { seq: 2, unix_ms: 500 }, &mut rows);
        for (unix_ms, marks) in [(100, 1), (900, 2)] {
            let newest = Some(TimeMark { seq: 3, unix_ms });
            let view = timeline.view(SequenceNumber::ZERO, SequenceNumber(1), newest);
            assert_eq!(view.marks.len(), marks);
        }
    }

    #[test]
    #[ignore = "long"]
    fn old_marks_thin_out() {
        let (mut timeline, mut rows) = (Timeline::default(), Vec::new());
        for seq in 1..=20_000 {
            timeline.add_mark(TimeMark { seq, unix_ms: seq * 1_000 }, &mut rows);
        }

        assert_eq!((timeline.marks.len(), timeline.marks[0].seq), (MAX_MARKS, 1));
        for pair in timeline.marks.windows(2) {
            assert!(pair[1].seq - pair[0].seq <= 1 + (20_000 - pair[1].seq) / 200, "{pair:?}");
        }
        assert_eq!(reloaded(&rows), timeline);
    }
}
