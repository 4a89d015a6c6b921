//! [`Lag`]: how long ago another member had applied an entry that this node still lacks.
//!
//! A node answers a write or a linearizable read only after it has applied the log that far. So the
//! lag is the delay of its clients, whatever the cause is. An idle node has no lag.

use beachdb_base::{LogIndex, Nanos};
use std::collections::VecDeque;

/// The maximum number of marks. At five per election timeout, they cover about 13 timeouts.
const MAX_MARKS: usize = 64;

/// The progress of the others that this node has not matched yet.
#[derive(Debug, Default)]
pub(super) struct Lag {
    /// At these times, another member had applied these entries. Both ascend.
    marks: VecDeque<(Nanos, LogIndex)>,
    applied: LogIndex,
    applied_at: Nanos,
}

impl Lag {
    /// Another member has applied the log up to `index`.
    pub fn mark(&mut self, now: Nanos, index: LogIndex) {
        if self.marks.back().is_some_and(|(_, last)| index <= *last) {
            return;
        }
        if self.marks.len() == MAX_MARKS {
            self.marks.pop_front();
        }
        self.marks.push_back((now, index));
    }

    /// This node has applied the log up to `applied`.
    pub fn follow(&mut self, now: Nanos, applied: LogIndex) {
        if applied > self.applied {
            (self.applied, self.applied_at) = (applied, now);
        }
        while self.marks.pop_front_if(|(_, index)| *index <= applied).is_some() {}
    }

    pub fn ns(&self, now: Nanos) -> u64 {
        self.marks.front().map_or(0, |(at, _)| now.since(*at))
    }

    /// The part of the lag in which this node has applied nothing.
    pub fn stalled_ns(&self, now: Nanos) -> u64 {
        self.ns(now).min(now.since(self.applied_at))
    }
}
