//! [`Previous`]: adds the previous values of the changed keys to a reply, for etcd's `prev_kv`.
//!
//! ```text
//!  changes from 40 on:              41 put a │ 42 delete b │ 44 put a
//!  reply:      17 put b │ 33 put a │ 41 put a │ 42 delete b │ 44 put a
//! ```
//!
//! Only the first change of a key needs a lookup, because the reply has the value before each later
//! one. One job reads the missing values of all watches of a turn. Watches of the same range ask
//! for the same values at about the same time, so the results of the last jobs are kept briefly.
//!
//! Invariants:
//! - A reply has the previous value for each of its changes. It ends before one that lacks it.
//! - At most one job runs. A watch that waits for it holds no changes, and looks for them again.

use super::Watch;
use crate::Origin;
use crate::replica::machine::Reader;
use crate::replica::state_machine::{DiskRead, Lookup, ReadFault};
use beachdb_base::change::{Change, ChangeKind, Changes};
use beachdb_base::{Nanos, SequenceNumber};
use beachdb_engine::VersionedValue;
use beachdb_env::Job;
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// The most bytes of previous values in one reply. A job stops after it has read more.
const MAX_BYTES: usize = 1 << 20;
/// The most keys that one reply or one job looks up, unless one revision has more.
const MAX_KEYS: usize = 1_024;
/// The most keys of one revision.
const MAX_REVISION_KEYS: usize = 4 * MAX_KEYS;
/// The results of this many jobs are kept, for at most this time.
const KEPT_RESULTS: usize = 8;
const KEPT_NS: u64 = 1_000_000_000;

/// A change, by its sequence number and its key.
type ChangeId = (SequenceNumber, Bytes);
/// What a job has read: the values before some changes.
pub(super) type Values = BTreeMap<ChangeId, Result<Option<VersionedValue>, ReadFault>>;

/// The outcome of [`Previous::add_to`].
pub(super) enum Added {
    /// The reply.
    Reply(Changes),
    /// Values have to be read, by the running job or by the [next](Previous::next_job) one.
    Wait,
    /// The first revision cannot have its previous values.
    Impossible,
    Failed(ReadFault),
}

/// The reads of the next job, in the order of their watches.
#[derive(Default)]
struct Reads {
    ids: BTreeSet<ChangeId>,
    list: Vec<(ChangeId, DiskRead<Option<VersionedValue>>)>,
}

impl std::fmt::Debug for Reads {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} reads", self.list.len())
    }
}

/// The results of the last jobs, and the watches that wait for the running one.
#[derive(Debug, Default)]
pub(super) struct Previous {
    /// Newest first, with the time of their arrival.
    results: VecDeque<(Nanos, Values)>,
    is_reading: bool,
    /// Empty while a job runs.
    next: Reads,
    waiting: Vec<Watch>,
}

impl Previous {
    /// Puts the previous values before the changes, which are not empty. Each lookup takes a step.
    /// From `only_txns_from` on, version 1 shows that a key had no value.
    pub fn add_to(
        &mut self,
        machine: &impl Reader,
        only_txns_from: SequenceNumber,
        mut found: Changes,
        steps: &mut usize,
    ) -> Added {
        let first = found.changes[0].seq;
        let is_job_closed = self.is_reading || self.next.list.len() >= MAX_KEYS;
        let mut keys = BTreeSet::new();
        let mut before = Vec::new();
        let mut bytes = 0;
        let mut reads = Vec::new();
        let mut has_waited = false;
        // The first revision that the reply cannot have.
        let mut end = None;
        for Change { seq, key, kind } in &found.changes {
            let most = if *seq == first { MAX_REVISION_KEYS } else { MAX_KEYS };
            if matches!(kind, ChangeKind::DeleteRange { .. }) || keys.len() >= most {
                end.get_or_insert(*seq);
                reads.retain(|_| *seq > first);
                break;
            }
            let is_new =
                matches!(kind, ChangeKind::Put { version: 1, .. }) && *seq >= only_txns_from;
            if !keys.insert(key) || is_new {
                continue;
            }
            *steps = steps.saturating_sub(1);
            let id = (*seq, key.clone());
            if self.next.ids.contains(&id) {
                if *seq == first || !has_waited {
                    return Added::Wait;
                }
                end.get_or_insert(*seq);
                break;
            }
            let kept = self.results.iter().find_map(|(_, values)| values.get(&id));
            has_waited |= kept.is_some();
            let lookup = match kept {
                Some(kept) => kept.clone().map(Lookup::Ready),
                None => machine.get_superseded(key, seq.prev()),
            };
            match lookup {
                Ok(Lookup::Ready(value)) => {
                    let put = value.map(|(version, value)| Change::put(id.1, version, value));
                    bytes += put.as_ref().map_or(0, Change::size);
                    before.extend(put.map(|put| (*seq, put)));
                }
                Ok(Lookup::Disk(read)) => {
                    end.get_or_insert(*seq);
                    reads.push((id, read));
                }
                Err(ReadFault::SnapshotTooOld { .. }) => bytes = usize::MAX,
                Err(fault) if *seq == first => return Added::Failed(fault),
                Err(ReadFault::Failed(_)) => bytes = usize::MAX,
            }
            if bytes > MAX_BYTES {
                end.get_or_insert(*seq);
                reads.retain(|_| *seq > first);
                break;
            }
            // No job takes them now, so the other reads are of no use.
            if !reads.is_empty() && (is_job_closed || has_waited && end > Some(first)) {
                break;
            }
        }
        // One job for all values is cheaper than a reply for those that happen to be in memory.
        if !reads.is_empty() && (end == Some(first) || !has_waited) {
            if !is_job_closed {
                // A key is a slice of the changes' memory, which must not stay for it.
                for ((seq, key), read) in reads {
                    let id = (seq, Bytes::copy_from_slice(&key));
                    self.next.ids.insert(id.clone());
                    self.next.list.push((id, read));
                }
            }
            return Added::Wait;
        }
        match end {
            Some(end) if end == first => return Added::Impossible,
            Some(end) => {
                found.changes.retain(|change| change.seq < end);
                found.through = end.prev();
                before.retain(|(seq, _)| *seq < end);
            }
            None => {}
        }
        let mut changes: Vec<Change> = before.into_iter().map(|(_, put)| put).collect();
        changes.sort_by_key(|put| put.seq);
        changes.append(&mut found.changes);
        Added::Reply(Changes { changes, through: found.through })
    }

    /// The job for the watches that have begun to wait, if they need one.
    pub fn next_job(&mut self) -> Option<Job> {
        if self.next.list.is_empty() {
            return None;
        }
        self.is_reading = true;
        let reads = std::mem::take(&mut self.next).list;
        Some(Box::new(|| Box::new(read_all(reads))))
    }

    pub fn wait(&mut self, watch: Watch) {
        self.waiting.push(watch);
    }

    pub fn has(&self, origin: &Origin) -> bool {
        self.waiting.iter().any(|watch| watch.ticket.origin == *origin)
    }

    /// Keeps the result of the job, and returns the watches that have waited.
    pub fn job_done(&mut self, now: Nanos, values: Values) -> Vec<Watch> {
        self.is_reading = false;
        // A huge value only shows that it does not fit in a reply, so it is not kept for long.
        let is_huge = |value: &VersionedValue| value.1.len() > MAX_BYTES;
        self.results.pop_front_if(|(_, last)| last.values().flatten().flatten().any(is_huge));
        self.results.truncate(KEPT_RESULTS - 1);
        self.results.push_front((now, values));
        std::mem::take(&mut self.waiting)
    }

    /// The newest result stays, because its watches may not have had their turn yet.
    pub fn forget_old(&mut self, now: Nanos, has_ready_watches: bool) {
        let fresh = self.results.partition_point(|(at, _)| now.since(*at) < KEPT_NS);
        self.results.truncate(fresh.max(usize::from(has_ready_watches)));
    }

    /// Takes out the waiting watches that `is_taken` selects.
    pub fn take(&mut self, mut is_taken: impl FnMut(&Watch) -> bool) -> Vec<Watch> {
        self.waiting.extract_if(.., |watch| is_taken(watch)).collect()
    }

    /// The earliest deadline of a waiting watch.
    pub fn next_deadline(&self) -> Option<Nanos> {
        self.waiting.iter().map(|watch| watch.ticket.deadline).min()
    }
}

fn read_all(reads: Vec<(ChangeId, DiskRead<Option<VersionedValue>>)>) -> Values {
    let mut values = Values::new();
    let mut bytes = 0;
    for ((seq, key), read) in reads {
        let value = read();
        bytes += value.iter().flatten().map(|(_, value)| key.len() + value.len()).sum::<usize>();
        values.insert((seq, key), value);
        if bytes > MAX_BYTES {
            break;
        }
    }
    values
}
