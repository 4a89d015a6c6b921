//! Compare-and-set at apply: whether the conditions of an entry hold, without ever waiting for the
//! disk on the loop.
//!
//! ```text
//!  append  41 put x   42 if a…   43 put a   44 if a…, b…   45 …
//!                         └────── a, b ─────────┴─▶ jobs in Lane::Replica read both keys
//!  apply   41 ─▶ 42 judged by a ↦ 7 ─▶ 43: a ↦ 43 ─▶ 44 judged by a ↦ 43, b ↦ none ─▶ 45 …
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
//! - Apply waits at an entry until the versions for its conditions are in memory. Heartbeats,
//!   votes, and the log continue.
//! - Read-ahead is bounded in keys and bytes. It does not cover entries beyond the bounds, or those
//!   that a replay reads back. When apply reaches such an entry, it looks up its keys, and those of
//!   the later entries in the slice.
//! - An unreadable key stops only the entry that needs it. Earlier entries are applied, because a
//!   put or a range delete among them may make the read unnecessary.
//! - An installed snapshot invalidates everything here. A truncation of the log drops all keys,
//!   because the entries that would drop them later may be gone.
//!
//! [`disk_wait`](super::disk_wait) describes what follows a failed read.

use crate::ReadFault;
use crate::replica::apply::condition_keys::{ConditionKeys, Version};
use crate::replica::core::Core;
use crate::replica::jobs::{self, ApplyDone};
use crate::replica::rows::Outcome;
use crate::replica::rows::sessions::SessionOutcome;
use beachdb_base::batch::{BatchRef, FLAG_CONDITIONS};
use beachdb_base::conditions::{FailedCondition, first_failed};
use beachdb_base::txn::{Change, DeletedRange};
use beachdb_base::{LogIndex, SequenceNumber};
use beachdb_engine::{Get, GetJob};
use beachdb_env::Lane;
use beachdb_raft::{Entry, Persist};

/// Most keys that are read at the same time for entries at which apply does not wait yet. The keys
/// of the entry at which it waits are always read.
const MAX_READING: usize = 1_024;

/// Most keys that are kept for entries that were not applied yet, and their bytes.
const MAX_KEYS: usize = 8_192;
const MAX_KEY_BYTES: usize = 4 << 20;

/// Keys that one job reads. Their blocks are requested from the disk together.
const JOB_KEYS: usize = 64;

/// Counters since start-up, for STATS.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, serde::Serialize)]
pub struct ConditionStats {
    /// Batches with conditions that were judged.
    pub judged: u64,
    /// Of those, the ones that were not applied because a condition did not hold.
    pub failed: u64,
    /// Jobs that looked up versions which were not in memory.
    pub lookups: u64,
    /// Keys that they looked up.
    pub keys: u64,
    /// Times that apply waited for such a job.
    pub waits: u64,
}

/// The versions of the keys in the conditions of unapplied entries.
#[derive(Debug, Default)]
pub(crate) struct Conditions {
    keys: ConditionKeys,
    /// The number of the last round of reads.
    round: u64,
    /// The number of keys in jobs that are not done.
    reading: usize,
    stats: ConditionStats,
}

/// A version that the verdict needs is not in memory.
struct Undecided;

/// A key and the read that finds its version, or why there is none.
type KeyRead = (Vec<u8>, Result<GetJob, ReadFault>);

/// A key and the sequence number that wrote its value, or why it could not be read.
type KeyVersion = (Vec<u8>, Result<Option<SequenceNumber>, ReadFault>);

/// What a job returns.
pub(crate) struct KeyVersions {
    round: u64,
    keys: Vec<KeyVersion>,
}

impl Conditions {
    /// An entry was applied with this outcome.
    pub fn applied(&mut self, index: LogIndex, batch: &BatchRef<'_>, outcome: Outcome) {
        let first_seq = match outcome {
            Outcome::Written(SessionOutcome { first_seq, failed: None, .. }) => Some(first_seq),
            _ => None,
        };

        self.keys.applied(index, batch, first_seq);
    }

    /// A transaction was applied, and has changed these keys.
    pub fn txn_applied(
        &mut self,
        changes: &[(Vec<u8>, Change)],
        ranges: &[DeletedRange],
        seq: SequenceNumber,
    ) {
        self.keys.changed(changes, seq);
        ranges.iter().for_each(|range| self.keys.range_deleted(&range.start, &range.end));
    }

    /// The end of a lease has deleted these keys.
    pub fn lease_ended(&mut self, keys: &[bytes::Bytes]) {
        keys.iter().for_each(|key| self.keys.deleted(key));
    }

    /// A snapshot replaced the state.
    pub fn installed(&mut self) {
        self.keys.clear();
    }

    /// Whether nothing more is looked up before apply needs it.
    fn is_full(&self, reads: usize) -> bool {
        self.reading + reads >= MAX_READING
            || self.keys.len() >= MAX_KEYS
            || self.keys.bytes() >= MAX_KEY_BYTES
    }

    /// Takes what a job found. Returns the keys that it could not read and that still waited for
    /// it.
    pub fn add(&mut self, KeyVersions { round, keys }: KeyVersions) -> Vec<(Vec<u8>, ReadFault)> {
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

    /// The log gets new entries: looks up the keys of their conditions.
    pub fn read_ahead(&mut self, core: &mut Core, persist: &Persist) {
        if persist.truncate_from.is_some() {
            self.keys.clear();
        }
        let mut reads = Vec::new();
        self.round += 1;
        for entry in &persist.entries {
            if self.is_full(reads.len()) {
                break;
            }
            self.gather(core, entry, &mut reads);
        }
        self.submit_reads(core, reads);
    }

    /// The first failed condition of the next entry to apply. The outer `None` means that a version
    /// is not in memory.
    pub fn judge(&mut self, core: &Core, batch: &BatchRef<'_>) -> Option<Option<FailedCondition>> {
        let verdict = self.verdict(core, batch).ok()?.filter(|failed| {
            !(beachdb_base::planted!(ConditionAtPropose)
                && failed.present == Some(core.machine.last_seq()))
        });
        self.stats.judged += 1;
        self.stats.failed += u64::from(verdict.is_some());
        Some(verdict)
    }

    fn verdict(
        &self,
        core: &Core,
        batch: &BatchRef<'_>,
    ) -> Result<Option<FailedCondition>, Undecided> {
        first_failed(batch, |key| match self.keys.get(key) {
            Some(Version::Known(present)) => Ok(present),
            Some(Version::Reading(_)) => Err(Undecided),
            None => match core.machine.get_seq(key) {
                Ok(Get::Found { seq, .. }) => Ok(Some(seq)),
                Ok(Get::Missing) => Ok(None),
                // The job meets the fault again, and reports it.
                Ok(Get::NeedsDisk(_)) | Err(_) => Err(Undecided),
            },
        })
    }

    /// Whether the conditions of the next entry to apply can be judged from memory.
    pub fn can_judge(&self, core: &Core, entry: &Entry) -> bool {
        BatchRef::parse(&entry.payload).is_ok_and(|batch| self.verdict(core, &batch).is_ok())
    }

    /// Apply cannot continue before the keys in the conditions of the first of `entries` are read.
    /// If they were not read ahead, those of the later entries are looked up as well.
    pub fn look_up(&mut self, core: &mut Core, entries: &[Entry]) {
        self.stats.waits += 1;
        if !self.is_being_read(&entries[0]) {
            let mut reads = Vec::new();
            self.round += 1;
            for (n, entry) in entries.iter().enumerate() {
                if n > 0 && self.is_full(reads.len()) {
                    break;
                }
                self.gather(core, entry, &mut reads);
            }
            self.submit_reads(core, reads);
        }
        if !self.is_being_read(&entries[0]) {
            // Everything is in memory by now. An empty job continues with the entry.
            self.submit_job(core, Vec::new());
        }
    }

    /// Whether a job reads a key in the conditions of the entry.
    fn is_being_read(&self, entry: &Entry) -> bool {
        let reads = |key| matches!(self.keys.get(key), Some(Version::Reading(_)));
        let batch = BatchRef::parse(&entry.payload);
        batch.is_ok_and(|batch| batch.conditions().any(|condition| reads(condition.key)))
    }

    /// Looks up the keys in the conditions of an entry. The reads of those that are not in memory
    /// are added to `reads`.
    fn gather(&mut self, core: &Core, entry: &Entry, reads: &mut Vec<KeyRead>) {
        // Most batches have no conditions, so only the flag is read of them.
        if entry.payload.get(1).is_none_or(|flags| flags & FLAG_CONDITIONS == 0) {
            return;
        }
        // The apply step reports an entry that is not a batch.
        let Ok(batch) = BatchRef::parse(&entry.payload) else { return };
        let Self { keys, round, .. } = self;
        for condition in batch.conditions() {
            let key = condition.key;
            if keys.extend(key, entry.index) {
                continue;
            }
            let version = match core.machine.get_seq(key) {
                Ok(Get::Found { seq, .. }) => Version::Known(Some(seq)),
                Ok(Get::Missing) => Version::Known(None),
                Ok(Get::NeedsDisk(read)) => {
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
    fn submit_reads(&mut self, core: &mut Core, mut reads: Vec<KeyRead>) {
        while !reads.is_empty() {
            let rest = reads.split_off(reads.len().min(JOB_KEYS));
            self.submit_job(core, std::mem::replace(&mut reads, rest));
        }
    }

    fn submit_job(&mut self, core: &mut Core, reads: Vec<KeyRead>) {
        let round = self.round;
        self.reading += reads.len();
        self.stats.lookups += 1;
        self.stats.keys += reads.len() as u64;
        let work = move || {
            if reads.len() > 1 {
                reads.iter().filter_map(|(_, read)| read.as_ref().ok()).for_each(|r| r.prefetch());
            }
            let run = |read: GetJob| Ok(read.run()?.map(|(seq, _)| seq));
            let found = reads.into_iter().map(|(key, read)| (key, read.and_then(run)));
            KeyVersions { round, keys: found.collect() }
        };
        jobs::spawn(&core.env, Lane::Replica, ApplyDone::Versions, work);
    }

    pub const fn stats(&self) -> ConditionStats {
        self.stats
    }

    #[cfg(test)]
    pub const fn keys(&self) -> &ConditionKeys {
        &self.keys
    }
}

/// Whether a condition of the entry is on `key`.
pub(super) fn names(entry: &Entry, key: &[u8]) -> bool {
    let batch = BatchRef::parse(&entry.payload);
    batch.is_ok_and(|batch| batch.conditions().any(|condition| condition.key == key))
}
