//! [`Previous`]: adds the previous values of the changed keys to a reply, for etcd's `prev_kv`.
//!
//! ```text
//!  changes from 40 on:              41 put a │ 42 delete b │ 44 put a
//!  reply:      17 put b │ 33 put a │ 41 put a │ 42 delete b │ 44 put a
//! ```
//!
//! Only the first change of a key needs a lookup, because the reply has the value before each later
//! one. The [`ChangeBuffer`] has the recent values, and a search returns [`LinkedChanges`].
//! One job reads the missing values of all watches of a turn. Watches of the same range ask for the
//! same values at about the same time, so each value is [kept](RecentValues) briefly. Outside of
//! searches, a change then costs at most one lookup, however many watches report it.
//!
//! Invariants:
//! - A reply has the previous value for each of its changes. It ends before one that lacks it.
//! - At most one job runs. A watch that waits for it holds no changes, and looks for them again.
//! - A watch that has waited replies as soon as it has the values of one revision.

use super::Watch;
use super::linked::LinkedChanges;
use super::recent_values::{ChangeId, MAX_VALUE_BYTES, Outcome, RecentValues};
use crate::requests::context::Context;
use crate::requests::tasks::{self, Promise};
use beachdb_base::Nanos;
use beachdb_base::change::{Change, ChangeKind, Changes};
use beachdb_env::Lane;
use beachdb_store::history::change_buffer::ChangeBuffer;
use beachdb_store::kv::{DiskRead, Lookup, Machine, ReadFault};
use bytes::Bytes;
use std::collections::BTreeSet;

/// The most bytes of previous values and their keys in one reply. A job stops after it has read
/// more.
const MAX_BYTES: usize = MAX_VALUE_BYTES;
/// The most keys that one reply or one job looks up, unless one revision has more.
const MAX_KEYS: usize = 1_024;
/// The most keys of one revision.
const MAX_REVISION_KEYS: usize = 4 * MAX_KEYS;

/// What a job has read: the values before some changes.
type Values = Vec<(ChangeId, Outcome)>;

/// The outcome of [`Previous::add_to`].
pub(super) enum Added {
    /// The reply.
    Reply(Changes),
    /// Values have to be read, by the running job or by the [next](Previous::start_job) one.
    Wait,
    /// The first revision cannot have its previous values.
    Impossible,
    Failed(ReadFault),
}

/// The reads of the next job, in the order of their watches.
#[derive(Default)]
struct Reads {
    ids: BTreeSet<ChangeId>,
    list: Vec<(ChangeId, DiskRead<Outcome>)>,
}

/// The values that were looked up recently, and the watches that wait for more.
#[derive(Default)]
pub(super) struct Previous {
    recent: RecentValues,
    job: Option<Promise<Values>>,
    /// Empty while a job runs.
    next: Reads,
    pub waiting: Vec<Watch>,
}

impl Previous {
    /// Puts the previous values before the changes, which are not empty. Each lookup takes a step.
    pub fn add_to(
        &mut self,
        machine: &Machine,
        buffer: &ChangeBuffer,
        has_waited: bool,
        LinkedChanges { changes: mut found, previous }: LinkedChanges,
        steps: &mut usize,
    ) -> Added {
        let first = found.changes[0].seq;
        if found.changes.get(MAX_REVISION_KEYS).is_some_and(|change| change.seq == first) {
            return Added::Impossible;
        }

        let is_job_closed = self.job.is_some() || self.next.list.len() >= MAX_KEYS;
        let mut keys = BTreeSet::new();
        let mut before = Vec::new();
        let mut bytes = 0;
        let mut reads = Vec::new();
        // The first revision that the reply cannot have.
        let mut end = None;
        let mut previous = previous.into_iter();
        for Change { seq, key, kind } in &found.changes {
            let linked = previous.next().flatten();
            let most = if *seq == first { MAX_REVISION_KEYS } else { MAX_KEYS };
            if matches!(kind, ChangeKind::DeleteRange { .. }) || keys.len() >= most {
                end.get_or_insert(*seq);
                reads.retain(|_| *seq > first);
                break;
            }
            let is_new = matches!(kind, ChangeKind::Put { version: 1, .. })
                && *seq >= buffer.only_txns_from();
            if !keys.insert(key) || is_new {
                continue;
            }
            *steps = steps.saturating_sub(1);

            // A search or the apply step may have linked the change to the one before it.
            let linked = linked.or_else(|| buffer.previous(key, *seq).cloned());
            match linked {
                Some(change) if bytes + change.size() <= MAX_BYTES => {
                    bytes += change.size();
                    if change.kind != ChangeKind::Delete {
                        before.push((*seq, change));
                    }
                    continue;
                }
                Some(_) if *seq > first => {
                    end.get_or_insert(*seq);
                    break;
                }
                _ => {}
            }

            let id = (*seq, key.clone());
            if self.next.ids.contains(&id) {
                if *seq == first || !has_waited {
                    return Added::Wait;
                }
                end.get_or_insert(*seq);
                break;
            }
            match self.look_up(machine, &id) {
                Lookup::Ready(Outcome::Value(value)) => {
                    let put = value.map(|(version, value)| Change::put(id.1, version, value));
                    bytes += put.as_ref().map_or(key.len(), Change::size);
                    before.extend(put.map(|put| (*seq, put)));
                }
                Lookup::Ready(Outcome::Failed(fault)) if *seq == first => {
                    return Added::Failed(fault);
                }
                Lookup::Ready(Outcome::Unavailable | Outcome::Failed(_)) => bytes = usize::MAX,
                Lookup::Disk(read) => {
                    end.get_or_insert(*seq);
                    reads.push((id, read));
                }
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
                for (id, read) in reads {
                    let id = detached(&id);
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

    /// The value before a change. It is kept for other watches if a memtable has it.
    fn look_up(&mut self, machine: &Machine, id: &ChangeId) -> Lookup<Outcome> {
        if let Some(kept) = self.recent.get(id) {
            return Lookup::Ready(kept.clone());
        }
        let outcome = match machine.get_superseded(&id.1, id.0.prev()) {
            Ok(Lookup::Disk(read)) => return Lookup::Disk(Box::new(|| Ok(read().into()))),
            Ok(Lookup::Ready(value)) => Outcome::from(Ok(value)),
            Err(fault) => Outcome::from(Err(fault)),
        };
        self.recent.add(detached(id), outcome.clone());
        Lookup::Ready(outcome)
    }

    /// Starts the job for the watches that have begun to wait, if they need one.
    pub fn start_job(&mut self, cx: &mut Context) {
        if !self.next.list.is_empty() {
            let reads = std::mem::take(&mut self.next).list;
            self.job = Some(Promise::spawn(cx, tasks::job(Lane::Read, || read_all(reads))));
        }
    }

    /// If the job is done, keeps its result, and returns the watches that have waited.
    pub fn take_result(&mut self) -> Vec<Watch> {
        let Some(values) = self.job.as_ref().and_then(Promise::take) else { return Vec::new() };
        self.job = None;
        values.into_iter().for_each(|(id, outcome)| self.recent.add(id, outcome));
        std::mem::take(&mut self.waiting)
    }

    pub fn forget_old(&mut self, now: Nanos) {
        self.recent.forget_old(now);
    }
}

/// The key is copied, because a slice would keep the changes' whole buffer alive.
fn detached((seq, key): &ChangeId) -> ChangeId {
    (*seq, Bytes::copy_from_slice(key))
}

fn read_all(reads: Vec<(ChangeId, DiskRead<Outcome>)>) -> Values {
    let mut values = Values::with_capacity(reads.len());
    let mut bytes = 0;
    for (id, read) in reads {
        let outcome = read().unwrap_or_else(Outcome::Failed);
        bytes += match &outcome {
            Outcome::Value(value) => {
                id.1.len() + value.as_ref().map_or(0, |(_, value)| value.len())
            }
            Outcome::Unavailable => MAX_BYTES + 1,
            Outcome::Failed(_) => 0,
        };
        values.push((id, outcome));
        if bytes > MAX_BYTES {
            break;
        }
    }
    values
}
