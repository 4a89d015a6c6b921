//! [`Unfinished`]: the ranges that an attempt has asked for, but has not read to their end.
//!
//! An attempt visits every operation of its transaction, but reads only a few slices. If each
//! further slice needed a new attempt, a transaction with many ranges would take quadratic time. So
//! the ranges are finished from this queue, and the next attempt begins when it is empty.
//!
//! Invariant: the queue only adds facts. Every verdict comes from a whole attempt.

use crate::kv::{Lookup, SliceRange, VersionedSlice};
use crate::txn::counts::Bounds;
use crate::txn::{Answers, Attempt, Before, RangeSize, ReadAnswers, TxnFacts, read_all};
use beachdb_base::limits::MAX_SCAN_ENTRIES;
use beachdb_base::txn::{Compare, State};
use std::collections::VecDeque;

/// An attempt begins no further slice after this much work, in keys. Other events then have their
/// turn.
const ATTEMPT_KEYS: usize = 4 * MAX_SCAN_ENTRIES;
/// The work of a slice that a job reads. The slice holds a copy of the memtable's part.
const JOB_KEYS: usize = ATTEMPT_KEYS / 16;

/// A question about a range.
#[derive(Debug)]
pub(super) enum Question {
    Count(Bounds),
    Keys(Bounds),
    Compare(Compare),
}

/// The questions about ranges that still need slices.
#[derive(Debug, Default)]
pub(super) struct Unfinished {
    questions: VecDeque<Question>,
    /// The total of the ranges that have left the queue.
    finished: RangeSize,
}

impl Unfinished {
    pub fn new(questions: Vec<Question>) -> Self {
        Self { questions: questions.into(), finished: RangeSize::default() }
    }
}

impl TxnFacts {
    /// Reads the next slices of the unfinished ranges. `None`: the next attempt is due.
    pub(super) fn continue_ranges(
        &mut self,
        is_large: bool,
        before: &Before<'_>,
    ) -> Option<ReadAnswers> {
        if self.unfinished.questions.is_empty() {
            return None;
        }
        let Unfinished { mut questions, mut finished } = std::mem::take(&mut self.unfinished);

        let mut state = Attempt { is_large, size: finished, ..self.ask(before) };
        while state.may_read()
            && let Some(question) = questions.pop_front()
        {
            let earlier = state.size;
            let is_answered = match &question {
                Question::Count((start, end)) => state.count(start, end).is_some(),
                Question::Keys((start, end)) => state.keys(start, end).is_ok(),
                Question::Compare(compare) => state.compare(compare).is_ok(),
            };
            if is_answered {
                finished.keys += state.size.keys - earlier.keys;
                finished.bytes += state.size.bytes - earlier.bytes;
            }
        }

        // A question stays until its answer is a fact, because the job may fail or be dropped.
        let Attempt { reads, advanced, unfinished, size, .. } = state;
        self.add(Answers(advanced));
        unfinished.into_iter().rev().for_each(|question| questions.push_front(question));
        if questions.is_empty() || size.is_too_large() {
            return None;
        }
        self.unfinished = Unfinished { questions, finished };
        Some(Box::new(move || read_all(reads, usize::MAX)))
    }
}

impl Attempt<'_> {
    /// Whether this attempt may begin a further slice.
    pub(super) const fn may_read(&self) -> bool {
        self.work < ATTEMPT_KEYS && !self.size.is_too_large()
    }

    /// Begins a slice, and counts its work.
    pub(super) fn slice(&mut self, range: &SliceRange<'_>) -> Lookup<VersionedSlice> {
        let slice = self.before.machine.scan_versioned(range).unwrap_or_else(Lookup::failing);
        self.work += match &slice {
            // An unfinished slice may have examined many deleted keys.
            Lookup::Ready(slice) if slice.resume.is_some() => MAX_SCAN_ENTRIES,
            Lookup::Ready(slice) => slice.entries.len() + 1,
            Lookup::Disk(_) => JOB_KEYS,
        };
        slice
    }
}
