//! [`Context`]: the inputs and outputs of one step, and a view of the log that includes its writes.
//!
//! The [`LogView`] shows what earlier steps asked to persist. A leader also sends what this very
//! step appended, before the driver has even submitted it, so the context looks at the step's own
//! [`Action::Persist`]s too.

use super::{Action, Entry, LogView, Persist, Trace};
use beachdb_base::{LogIndex, Nanos, Term};

/// One step's time, log, and effects.
pub(super) struct Context<'a> {
    /// The time of the event.
    pub now: Nanos,
    log: &'a dyn LogView,
    /// The effects, in order.
    pub out: &'a mut Vec<Action>,
    /// The position in `out` of this step's first persist.
    first_persist: usize,
    trace: bool,
}

impl<'a> Context<'a> {
    pub fn new(now: Nanos, log: &'a dyn LogView, out: &'a mut Vec<Action>, trace: bool) -> Self {
        Self { now, log, out, first_persist: usize::MAX, trace }
    }

    /// Adds a persist.
    pub fn persist(&mut self, persist: Persist) {
        self.first_persist = self.first_persist.min(self.out.len());
        self.out.push(Action::Persist(persist));
    }

    /// Records a trace event, if tracing is on.
    pub fn trace(&mut self, trace: impl FnOnce() -> Trace) {
        if self.trace {
            self.out.push(Action::Trace(trace()));
        }
    }

    /// The last released entry.
    pub fn baseline(&self) -> LogIndex {
        self.log.first_index().prev()
    }

    /// Index and term of the last entry before this step.
    pub fn last_before(&self) -> (LogIndex, Term) {
        self.log.last()
    }

    fn persists(&self) -> impl DoubleEndedIterator<Item = &Persist> {
        let from = self.first_persist.min(self.out.len());
        self.out[from..]
            .iter()
            .filter_map(|e| if let Action::Persist(p) = e { Some(p) } else { None })
    }

    /// The term of an entry, this step's included, or of the baseline.
    pub fn term(&self, index: LogIndex) -> Option<Term> {
        for persist in self.persists().rev() {
            if let Some(entry) = slot(&persist.entries, index) {
                return Some(entry.term);
            }
            if persist.truncate_from.is_some_and(|from| index >= from) {
                return None;
            }
        }
        self.log.term(index)
    }

    /// Entries `lo..=hi`, this step's included, at most `max_bytes` of payload but at least one;
    /// `None` when they are not in memory. For a leader, whose steps truncate nothing.
    pub fn entries(&self, lo: LogIndex, hi: LogIndex, max_bytes: usize) -> Option<Vec<Entry>> {
        let stored = self.log.last().0;
        let mut entries = Vec::new();
        if lo <= stored {
            entries = self.log.entries(lo, hi.min(stored), max_bytes)?;
        }
        let mut bytes: usize = entries.iter().map(|e| e.payload.len()).sum();
        let complete =
            entries.last().map_or(lo.prev(), |e| e.index) == hi.min(stored.max(lo.prev()));
        if complete {
            for entry in self.persists().flat_map(|p| &p.entries) {
                if entry.index >= lo && entry.index <= hi && bytes < max_bytes {
                    bytes += entry.payload.len();
                    entries.push(entry.clone());
                }
            }
        }
        if bytes > max_bytes && entries.len() > 1 {
            entries.pop();
        }
        Some(entries)
    }
}

fn slot(entries: &[Entry], index: LogIndex) -> Option<&Entry> {
    let first = entries.first()?.index;
    entries.get(usize::try_from(index.0.checked_sub(first.0)?).ok()?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::IoId;
    use crate::testing::disk::DiskLog;

    #[test]
    fn entries_of_the_log_and_of_this_step_are_cut_at_the_bytes_as_if_they_were_one() {
        let sizes = [3, 1, 2, 4, 2, 5];
        let persist = |io, from: usize, to: usize| {
            let entry = |i| Entry {
                index: LogIndex(i as u64 + 1),
                term: Term(1),
                payload: vec![0; sizes[i]].into(),
            };
            let entries = (from..to).map(entry).collect();
            Persist { io: IoId(io), hard_state: None, truncate_from: None, entries }
        };
        for stored in 0..=sizes.len() {
            let mut log = DiskLog::default();
            log.submit(persist(1, 0, stored));
            let mut out = Vec::new();
            let mut ctx = Context::new(Nanos::ZERO, &log, &mut out, false);
            ctx.persist(persist(2, stored, sizes.len()));
            for (lo, hi, most) in (0..6)
                .flat_map(|lo| (lo..6).flat_map(move |hi| (1..=18).map(move |most| (lo, hi, most))))
            {
                let mut bytes = 0;
                let fits = |i: &usize| {
                    bytes += sizes[*i];
                    *i == lo || bytes <= most
                };
                let expected: Vec<usize> = (lo..=hi).take_while(fits).collect();
                let index = |i: usize| LogIndex(i as u64 + 1);
                let found = ctx.entries(index(lo), index(hi), most).expect("all are in memory");
                let found: Vec<usize> = found.iter().map(|e| e.index.0 as usize - 1).collect();
                assert_eq!(found, expected, "{stored} stored, {lo} to {hi}, {most} bytes");
            }
        }
    }

    fn entry(index: u64, term: u64, bytes: usize) -> Entry {
        Entry { index: LogIndex(index), term: Term(term), payload: vec![0; bytes].into() }
    }

    /// Looks at the log from a step that persists this.
    fn within(
        log: &DiskLog,
        truncate_from: Option<LogIndex>,
        entries: Vec<Entry>,
        look: impl FnOnce(&Context<'_>),
    ) {
        let mut out = Vec::new();
        let mut ctx = Context::new(Nanos::ZERO, log, &mut out, false);
        ctx.persist(Persist { io: IoId(2), hard_state: None, truncate_from, entries });
        look(&ctx);
    }

    #[test]
    fn a_step_sees_the_log_as_it_will_be_after_its_own_truncation() {
        let mut log = DiskLog::default();
        let entries = (1..=4).map(|index| entry(index, 1, 3)).collect();
        log.submit(Persist { io: IoId(1), hard_state: None, truncate_from: None, entries });
        log.sync_rest();
        assert!(log.release_to(LogIndex(1)));
        within(&log, Some(LogIndex(3)), vec![entry(3, 2, 3)], |ctx| {
            assert_eq!(ctx.baseline(), LogIndex(1));
            let terms = [0, 1, 2, 3, 4].map(|index| ctx.term(LogIndex(index)).map(|term| term.0));
            assert_eq!(terms, [None, Some(1), Some(1), Some(2), None], "entry 4 is cut off");
        });
    }

    #[test]
    fn the_entry_that_reaches_the_bytes_is_the_last_one_even_before_an_empty_one() {
        let log = DiskLog::default();
        within(&log, None, vec![entry(1, 1, 3), entry(2, 1, 0)], |ctx| {
            let found = ctx.entries(LogIndex(1), LogIndex(2), 3).expect("all are in memory");
            assert_eq!(found, [entry(1, 1, 3)]);
        });
    }
}
