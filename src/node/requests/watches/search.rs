//! Runs the searches of [`Searches`](super::searches::Searches), and passes on what they find.

use super::ranges::KeyRange;
use super::searches::Size;
use crate::Action;
use crate::replica::Replica;
use crate::replica::jobs::JobOwner;
use crate::replica::state_machine::{DiskRead, Lookup, ReadFault, Slice, SliceRange, StateMachine};
use crate::requests::Requests;
use beachdb_base::change::{Changes, ChangesOf};
use beachdb_base::limits::SCAN_SLICE_STEPS;
use beachdb_base::trace::Stage;
use beachdb_base::{Nanos, SequenceNumber};
use beachdb_env::{Completion, JobOutput, Lane};
use beachdb_raft::LogStore;

/// A search collects at most this fraction of what the buffer of recent changes holds. That is
/// enough for several replies, because it may read whole tables for them.
const SEARCH_SHARE: usize = 4;
/// Most keys in the range of a small search.
const SMALL_KEYS: usize = SCAN_SLICE_STEPS / 4;

/// What a job found; `None`: the range is too large for a small search.
type Output = Option<Result<Changes, ReadFault>>;

/// Whether the range has few keys.
enum Look {
    IsSmall,
    IsLarge,
    Disk(DiskRead<Slice>),
}

impl Requests {
    /// Starts the next searches, as far as none of their size runs.
    pub(super) fn start_searches<L: LogStore, S: StateMachine>(
        &mut self,
        replica: &mut Replica<L, S>,
        now: Nanos,
        out: &mut Vec<Action>,
    ) {
        for size in [Size::Small, Size::Large] {
            while let Some((range, from)) = self.watches.searches.next(size) {
                let of = ChangesOf {
                    start: &range.start,
                    end: range.end.as_deref(),
                    from,
                    through: replica.machine.last_seq(),
                    max_bytes: replica.config.change_buffer_bytes / SEARCH_SHARE,
                };
                let read = match replica.machine.changes(&of) {
                    Ok(Lookup::Disk(read)) => read,
                    Ok(Lookup::Ready(found)) => {
                        self.search_ended(replica, now, &range, Ok(found), out);
                        continue;
                    }
                    Err(fault) => {
                        self.search_ended(replica, now, &range, Err(fault), out);
                        continue;
                    }
                };
                let look = match size {
                    Size::Small => look(&replica.machine, &range),
                    Size::Large => Look::IsSmall,
                };
                let job: Box<dyn FnOnce() -> Output + Send> = match look {
                    Look::IsSmall => Box::new(|| Some(read())),
                    Look::Disk(look) => Box::new(|| match look() {
                        Ok(slice) if slice.resume.is_some() => None,
                        Ok(_) => Some(read()),
                        Err(fault) => Some(Err(fault)),
                    }),
                    Look::IsLarge => {
                        self.watches.searches.is_large(&range);
                        continue;
                    }
                };
                let job = Box::new(move || Box::new(job()) as JobOutput);
                let job = replica.jobs.submit(JobOwner::Watches, Lane::Read, job);
                self.watches.searches.begun(range, size, job);
            }
        }
    }

    /// The job of a search is done.
    pub(crate) fn changes_read<L: LogStore, S: StateMachine>(
        &mut self,
        replica: &mut Replica<L, S>,
        now: Nanos,
        done: Completion,
        out: &mut Vec<Action>,
    ) {
        let range = self.watches.searches.done(done.id);
        match *done.output.downcast::<Output>().expect("the output of a search") {
            None => self.watches.searches.is_large(&range),
            Some(Ok(mut found)) => {
                if beachdb_base::planted!(ChangesLostAfterJob) && found.changes.is_empty() {
                    found.through = replica.machine.last_seq();
                }
                self.search_ended(replica, now, &range, Ok(found), out);
            }
            Some(Err(fault)) => self.search_ended(replica, now, &range, Err(fault), out),
        }
        self.serve_watches(replica, now, out);
    }

    /// Keeps what a search has found. Its watches are looked at next, because newer results may
    /// replace this one.
    fn search_ended<L: LogStore, S: StateMachine>(
        &mut self,
        replica: &mut Replica<L, S>,
        now: Nanos,
        range: &KeyRange,
        found: Result<Changes, ReadFault>,
        out: &mut Vec<Action>,
    ) {
        let (from, mut watches): (SequenceNumber, _) = self.watches.searches.end(range);
        watches.iter_mut().for_each(|watch| watch.ticket.path.until(Stage::ReadJob, now));
        match found {
            Ok(found) => self.watches.found.add(now, range.clone(), from, found),
            // Some of them may begin after the start of the history.
            Err(ReadFault::SnapshotTooOld { .. }) => {}
            Err(fault) => {
                for watch in watches {
                    self.watch_failed(replica, now, &watch, &fault, out);
                }
                return;
            }
        }
        for watch in watches.into_iter().rev() {
            self.watches.ready.put_back(watch.ticket.requester(), watch);
        }
    }
}

fn look(machine: &impl StateMachine, range: &KeyRange) -> Look {
    if range.single_key().is_some() {
        return Look::IsSmall;
    }
    let keys = SliceRange {
        start: &range.start,
        end: range.end.as_deref(),
        limit: SMALL_KEYS,
        max_bytes: usize::MAX,
        keys_only: true,
        reverse: false,
        at: machine.last_seq(),
        cached: 0,
    };
    match machine.scan(&keys) {
        Ok(Lookup::Ready(slice)) if slice.resume.is_some() => Look::IsLarge,
        Ok(Lookup::Disk(read)) => Look::Disk(read),
        // The search meets the same fault.
        Ok(Lookup::Ready(_)) | Err(_) => Look::IsSmall,
    }
}
