//! Compare-and-set at apply: whether the conditions of an entry hold, without ever waiting for the
//! disk on the loop.
//!
//! ```text
//!  append    41 put x   42 if a…   43 put a   44 if a…, b…   45 …        the log syncs, and a majority
//!                          └────── a, b ─────────┴─▶ jobs in Lane::Replica read both keys meanwhile
//!  apply     41 ─▶ 42 judged by a ↦ 7 ─▶ 43: a ↦ 43 ─▶ 44 judged by a ↦ 43, b ↦ none ─▶ 45 …
//! ```
//!
//! A condition asks for the newest version of its key at the entry's place in the log. The keys are
//! looked up when their entry is appended to the log, on leaders and followers alike. So the disk
//! reads them while the entry is synced and replicated. What was found is [kept up to
//! date](ConditionKeys) by every entry that is applied, so the verdict of 44 sees what 43 wrote.
//! All replicas decide the same, leader, follower, and learner, now and at any replay.
//!
//! A job first starts the reads of all its keys and then takes them one by one, so that the disk
//! serves them at the same time.
//!
//! Invariants:
//! - Apply waits at an entry until memory can tell whether its conditions hold. Heartbeats, votes,
//!   and the log go on.
//! - What is read ahead is bounded in keys and bytes. Apply looks up what exceeds the bounds, and
//!   what a replay reads back, when it gets there: the keys of the entry at which it waits, and
//!   with them those of later entries in the slice.
//! - What cannot be read stops the entry that needs it, and none before: a put or a range delete
//!   between them may be what helps.
//! - A snapshot that is installed makes everything here void. A truncation of the log drops all
//!   keys, because the entries that would drop them later may be gone.
//!
//! A failed read is retried after a while, and apply waits at the entry until it succeeds: the
//! entry cannot be skipped, because the other replicas apply it, and its result cannot be guessed.
//! The node stays up: it votes, takes the log up to a limit ([`outbox`](crate::replica::raft::outbox)),
//! and serves stale reads. STATUS reports that it is not ready, and why (a disk to repair, or a
//! member to replace). If it leads, it offers leadership to others
//! ([`leadership`](crate::cluster::leadership)).

use crate::ReadFault;
use crate::replica::apply::condition_keys::{ConditionKeys, Version};
use crate::replica::jobs::JobOwner;
use crate::replica::rows::Outcome;
use crate::replica::rows::sessions::SessionOutcome;
use crate::replica::state_machine::{SeqLookup, SeqRead, StateMachine};
use crate::replica::{Phase, Replica};
use beachdb_base::batch::{BatchRef, FLAG_CONDITIONS};
use beachdb_base::conditions::{FailedCondition, first_failed};
use beachdb_base::txn::Change;
use beachdb_base::{LogIndex, Nanos, SequenceNumber};
use beachdb_env::{Completion, JobOutput, Lane};
use beachdb_raft::{Entry, LogStore, Persist};

/// Most keys that are read at the same time for entries at which apply does not wait yet. The keys
/// of the entry at which it waits are always read.
const MAX_READING: usize = 1_024;

/// Most keys that are kept for entries that were not applied yet, and their bytes.
const MAX_KEYS: usize = 8_192;
const MAX_KEY_BYTES: usize = 4 << 20;

/// Keys that one job reads. Their blocks are requested from the disk together.
const JOB_KEYS: usize = 64;

/// After a failed read, how long until the next try.
const RETRY_NS: u64 = 1_000_000_000;

/// Counters since start-up, for STATS.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, serde::Serialize)]
pub struct ConditionStats {
    /// Batches with conditions that were judged.
    pub judged: u64,
    /// Of those, the ones that were not applied because a condition did not hold.
    pub failed: u64,
    /// Jobs that looked up what memory could not tell.
    pub lookups: u64,
    /// Keys that they looked up.
    pub keys: u64,
    /// Times that apply waited for such a job.
    pub waits: u64,
}

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct Conditions {
    pub keys: ConditionKeys,
    /// The number of the last round of reads.
    round: u64,
    /// Keys in jobs that are not done.
    reading: usize,
    /// Apply waits at the first of these entries for its keys.
    waiting: Option<Vec<Entry>>,
    stuck: Option<Stuck>,
    /// Why apply has stopped, until the failed read succeeds. It stays set during a retry, which
    /// may take long.
    fault: Option<String>,
    pub stats: ConditionStats,
}

/// Apply waits at the first of these entries, because the keys in its conditions could not be read.
#[derive(Debug)]
struct Stuck {
    entries: Vec<Entry>,
    retry_at: Nanos,
}

/// What memory cannot tell.
struct Undecided;

/// A key and the read that finds its version, or why there is none.
type KeyRead = (Vec<u8>, Result<Box<dyn SeqRead>, ReadFault>);

/// A key and the sequence number that wrote its value, or why it could not be read.
type FoundKey = (Vec<u8>, Result<Option<SequenceNumber>, ReadFault>);

/// What a job returns.
struct Found {
    round: u64,
    keys: Vec<FoundKey>,
}

impl Conditions {
    /// Whether apply waits for a job.
    pub const fn is_waiting(&self) -> bool {
        self.waiting.is_some() || self.stuck.is_some()
    }

    /// Why apply has stopped, for people, even during a retry; `None` if it has not.
    pub fn stuck(&self) -> Option<&str> {
        self.fault.as_deref()
    }

    /// When a failed read is to be tried again.
    pub fn retry_at(&self) -> Option<Nanos> {
        self.stuck.as_ref().map(|stuck| stuck.retry_at)
    }

    /// An entry was applied, and came to this.
    pub fn applied(&mut self, index: LogIndex, batch: &BatchRef<'_>, outcome: Outcome) {
        let first_seq = match outcome {
            Outcome::Written(SessionOutcome { first_seq, failed: None, .. }) => Some(first_seq),
            _ => None,
        };
        self.keys.applied(index, batch, first_seq);
    }

    /// A transaction was applied, and has changed these keys.
    pub fn txn_applied(&mut self, changes: &[(Vec<u8>, Change)], seq: SequenceNumber) {
        self.keys.changed(changes, seq);
    }

    /// A snapshot replaced the state.
    pub fn installed(&mut self) {
        self.keys.clear();
        (self.waiting, self.stuck, self.fault) = (None, None, None);
    }

    /// Whether nothing more is looked up before apply needs it.
    fn is_full(&self, reads: usize) -> bool {
        self.reading + reads >= MAX_READING
            || self.keys.len() >= MAX_KEYS
            || self.keys.bytes() >= MAX_KEY_BYTES
    }

    /// Takes what a job found. Returns the keys that it could not read and that still waited for
    /// it.
    fn found(&mut self, found: Found) -> Vec<(Vec<u8>, ReadFault)> {
        let Found { round, keys } = found;
        self.reading -= keys.len();
        let mut unread = Vec::new();
        for (key, present) in keys {
            let present = match present {
                Ok(_) if beachdb_base::planted!(ConditionIgnoresTables) => Ok(None),
                present => present,
            };
            let is_awaited = self.keys.read(round, &key, present.as_ref().ok().copied());
            if let Err(fault) = present
                && is_awaited
            {
                unread.push((key, fault));
            }
        }
        unread
    }
}

impl<L: LogStore, S: StateMachine> Replica<L, S> {
    /// The log gets new entries: looks up the keys of their conditions.
    pub(crate) fn read_ahead(&mut self, persist: &Persist) {
        if persist.truncate_from.is_some() {
            self.conditions.keys.clear();
        }
        let mut reads = Vec::new();
        self.conditions.round += 1;
        for entry in &persist.entries {
            if self.conditions.is_full(reads.len()) {
                break;
            }
            self.gather(entry, &mut reads);
        }
        self.submit_reads(reads);
    }

    /// Takes the completion of a lookup, and returns the entries from the one where apply waits.
    pub(crate) fn lookup_done(&mut self, now: Nanos, done: Completion) -> Option<Vec<Entry>> {
        let found = done.output.downcast::<Found>().expect("the lookup job's output");
        let unread = self.conditions.found(*found);
        let entries = self.conditions.waiting.take()?;
        if self.can_judge(&entries[0]) {
            self.conditions.fault = None;
            return Some(entries);
        }
        let needed = |(key, _): &(Vec<u8>, ReadFault)| names(&entries[0], key);
        let Some((_, fault)) = unread.into_iter().find(needed) else {
            self.look_up(entries);
            return None;
        };
        self.read_faults.met(now, &fault.to_string());
        let reason = format!(
            "this node has stopped applying log entries, because it cannot read the keys in the conditions of entry {} ({fault}). \
             The entry is committed and cannot be skipped. Other replicas continue. Repair the disk, or replace this member",
            entries[0].index
        );
        log::error!("apply: stopped by a read error retry_ms=1000 reason={reason:?}");
        self.conditions.fault = Some(reason);
        self.conditions.stuck = Some(Stuck { entries, retry_at: now.plus(RETRY_NS) });
        None
    }
}

/// Whether a condition of the entry is on `key`.
fn names(entry: &Entry, key: &[u8]) -> bool {
    let batch = BatchRef::parse(&entry.payload);
    batch.is_ok_and(|batch| batch.conditions().any(|condition| condition.key == key))
}

impl<L: LogStore, S: StateMachine> Replica<L, S> {
    /// The first condition of the entry that is applied next which does not hold; the outer `None`:
    /// memory cannot tell.
    pub(crate) fn judge(&mut self, batch: &BatchRef<'_>) -> Option<Option<FailedCondition>> {
        if beachdb_base::planted!(ConditionAtPropose) {
            return Some(None);
        }
        let verdict = self.verdict(batch).ok()?;
        self.conditions.stats.judged += 1;
        self.conditions.stats.failed += u64::from(verdict.is_some());
        Some(verdict)
    }

    fn verdict(&self, batch: &BatchRef<'_>) -> Result<Option<FailedCondition>, Undecided> {
        first_failed(batch, |key| match self.conditions.keys.get(key) {
            Some(Version::Known(present)) => Ok(present),
            Some(Version::Reading(_)) => Err(Undecided),
            None => match self.machine.get_seq(key) {
                Ok(SeqLookup::Ready(present)) => Ok(present),
                // The job meets the fault again, and says what it was.
                Ok(SeqLookup::Disk(_)) | Err(_) => Err(Undecided),
            },
        })
    }

    /// Whether memory can tell whether the conditions of the entry that is applied next hold.
    fn can_judge(&self, entry: &Entry) -> bool {
        BatchRef::parse(&entry.payload).is_ok_and(|batch| self.verdict(&batch).is_ok())
    }

    /// What the leader would say now; the planted bug that takes it for the verdict.
    pub(crate) fn judge_too_early(&self, batch: &BatchRef<'_>) -> Option<FailedCondition> {
        self.verdict(batch).ok().flatten()
    }

    /// Apply cannot continue before the keys in the conditions of the first of `entries` are read.
    /// If they were not read ahead, those of the later entries are looked up as well.
    pub(crate) fn look_up(&mut self, entries: Vec<Entry>) {
        self.conditions.stats.waits += 1;
        if !self.is_being_read(&entries[0]) {
            let mut reads = Vec::new();
            self.conditions.round += 1;
            for (n, entry) in entries.iter().enumerate() {
                if n > 0 && self.conditions.is_full(reads.len()) {
                    break;
                }
                self.gather(entry, &mut reads);
            }
            self.submit_reads(reads);
        }
        if !self.is_being_read(&entries[0]) {
            // Everything is in memory by now. An empty job continues with the entry.
            self.submit_job(Vec::new());
        }
        self.conditions.waiting = Some(entries);
    }

    /// Whether a job reads a key in the conditions of the entry.
    fn is_being_read(&self, entry: &Entry) -> bool {
        let reads = |key| matches!(self.conditions.keys.get(key), Some(Version::Reading(_)));
        let batch = BatchRef::parse(&entry.payload);
        batch.is_ok_and(|batch| batch.conditions().any(|condition| reads(condition.key)))
    }

    /// Looks up the keys in the conditions of an entry. The reads of those that are not in memory
    /// are added to `reads`.
    fn gather(&mut self, entry: &Entry, reads: &mut Vec<KeyRead>) {
        // Most batches have no conditions, so only the flag is read of them.
        if entry.payload.get(1).is_none_or(|flags| flags & FLAG_CONDITIONS == 0) {
            return;
        }
        // One that is not a batch is found when it is its turn.
        let Ok(batch) = BatchRef::parse(&entry.payload) else { return };
        let Conditions { keys, round, .. } = &mut self.conditions;
        for condition in batch.conditions() {
            let key = condition.key;
            if keys.extend(key, entry.index) {
                continue;
            }
            let version = match self.machine.get_seq(key) {
                Ok(SeqLookup::Ready(present)) => Version::Known(present),
                Ok(SeqLookup::Disk(read)) => {
                    reads.push((key.to_vec(), Ok(read)));
                    Version::Reading(*round)
                }
                Err(fault) => {
                    reads.push((key.to_vec(), Err(fault)));
                    Version::Reading(*round)
                }
            };
            keys.track(key, version, entry.index);
        }
    }

    /// Submits the reads of the present round.
    fn submit_reads(&mut self, mut reads: Vec<KeyRead>) {
        while !reads.is_empty() {
            let rest = reads.split_off(reads.len().min(JOB_KEYS));
            self.submit_job(std::mem::replace(&mut reads, rest));
        }
    }

    fn submit_job(&mut self, reads: Vec<KeyRead>) {
        let round = self.conditions.round;
        self.conditions.reading += reads.len();
        self.conditions.stats.lookups += 1;
        self.conditions.stats.keys += reads.len() as u64;
        let work = move || {
            if reads.len() > 1 {
                reads.iter().filter_map(|(_, read)| read.as_ref().ok()).for_each(|r| r.prefetch());
            }
            let found = reads.into_iter().map(|(key, read)| (key, read.and_then(SeqRead::run)));
            Found { round, keys: found.collect() }
        };
        let job = Box::new(move || Box::new(work()) as JobOutput);
        self.jobs.submit(JobOwner::Conditions, Lane::Replica, job);
    }

    /// Tries a failed read again when its time has come.
    pub(crate) fn retry_lookup(&mut self, now: Nanos) {
        if self.phase == Phase::Closing {
            return;
        }
        if let Some(stuck) = self.conditions.stuck.take_if(|stuck| stuck.retry_at <= now) {
            self.look_up(stuck.entries);
        }
    }
}
