//! [`Prefetch`]: reads the keys of conditions and transactions before apply needs them.
//!
//! ```text
//!  append  41 put x   42 if a…   43 put a   44 txn on a, b   45 …
//!                         └────── a, b ─────────┴─▶ a job in Lane::Replica reads both keys
//! ```
//!
//! The keys are noted when their entry is appended to the log, on leaders and followers alike. So
//! the disk reads them while the entry is synced and replicated. The engine keeps what the job has
//! found, and looks at later changes first. So a prefetch never changes a verdict. A flush or a
//! compaction discards the results.
//!
//! If apply reaches an entry whose keys are still being read, it waits for that job, which serves
//! many entries at once. If it misses the key of a condition, as in a replay, the keys of its whole
//! slice are noted.
//!
//! An unreadable key is left out. It stops only the entry that turns out to need it.

use crate::replica::core::Core;
use crate::replica::jobs::{self, ApplyDone};
use beachdb_base::LogIndex;
use beachdb_base::batch::{BATCH_HEADER_BYTES, BatchRef, FLAG_CONDITIONS, kind};
use beachdb_base::txn::{CompareTarget, Txn, TxnOp};
use beachdb_engine::{AheadKey, Get, TableVersions};
use beachdb_env::{JobId, Lane};
use beachdb_proto::documents::ConditionStats;
use beachdb_raft::Entry;
use beachdb_store::history::change_buffer::ChangeBuffer;
use beachdb_store::txn::decoded::DecodedTxns;
use std::collections::VecDeque;

/// Most keys of one job. The disk gets all of their reads at once.
const JOB_KEYS: usize = 64;
/// Most keys that wait for a job, and their bytes.
const WAITING_KEYS: usize = 16_384;
const WAITING_BYTES: usize = 1 << 20;

/// A key that waits for a job.
#[derive(Debug)]
struct Unread {
    /// The entry that names it.
    index: LogIndex,
    key: AheadKey,
    is_condition: bool,
}

/// The keys that the next entries need.
#[derive(Debug, Default)]
pub(crate) struct Prefetch {
    /// The running job, and the entry of its first key. There is only one, so that a thread of the
    /// lane is free for other reads.
    job: Option<(JobId, LogIndex)>,
    unread: VecDeque<Unread>,
    unread_bytes: usize,
    /// The last entry that was noted because apply had missed a key.
    missed_to: LogIndex,
    /// Only the figures about reads are counted here.
    pub stats: ConditionStats,
}

impl Prefetch {
    /// Notes the keys of these entries, as far as the limits allow, and begins to read them.
    /// Returns the last entry that it has looked at.
    pub fn note(
        &mut self,
        core: &Core,
        recent: &ChangeBuffer,
        decoded: &mut DecodedTxns,
        entries: &[Entry],
    ) -> LogIndex {
        let is_known = |key: &[u8]| recent.version(key, recent.through()).is_some();
        let mut last = LogIndex::ZERO;
        for entry in entries.iter().filter(|entry| may_need_keys(&entry.payload)) {
            if self.is_full() || !core.machine.has_tables() {
                break;
            }
            last = entry.index;
            if let Some(txn) = decoded.look_ahead(entry) {
                self.note_txn(entry.index, &txn, &is_known);
            } else if let Ok(batch) = BatchRef::parse(&entry.payload) {
                for key in batch.conditions().map(|condition| condition.key) {
                    if matches!(core.machine.get_seq(key), Ok(Get::NeedsDisk(_))) {
                        self.note_key(entry.index, key, false, true);
                    }
                }
            }
        }
        self.start_job(core);
        last
    }

    /// Apply has missed the key of a condition in the first of `entries`.
    pub fn missed(
        &mut self,
        core: &Core,
        recent: &ChangeBuffer,
        decoded: &mut DecodedTxns,
        entries: &[Entry],
    ) {
        if self.job.is_none() && entries[0].index > self.missed_to {
            self.missed_to = self.note(core, recent, decoded, entries);
        }
    }

    /// The running job, if it has keys of the entry at `index`, or of earlier ones.
    pub fn job_for(&self, index: LogIndex) -> Option<JobId> {
        self.job.filter(|(_, first)| *first <= index).map(|(job, _)| job)
    }

    /// The job is done.
    pub fn keep(&mut self, core: &mut Core, found: TableVersions) {
        self.job = None;
        core.machine.keep_read_ahead(found);
        self.start_job(core);
    }

    fn is_full(&self) -> bool {
        self.unread.len() >= WAITING_KEYS || self.unread_bytes >= WAITING_BYTES
    }

    /// Notes the single keys of all branches. A known version needs no read.
    fn note_txn(&mut self, index: LogIndex, txn: &Txn, is_known: &impl Fn(&[u8]) -> bool) {
        for compare in txn.compares.iter().filter(|compare| compare.end.is_none()) {
            let with_value = matches!(compare.target, CompareTarget::Value(_));
            if with_value || !is_known(&compare.start) {
                self.note_key(index, &compare.start, with_value, false);
            }
        }
        for op in txn.then_ops.iter().chain(&txn.else_ops) {
            match op {
                TxnOp::Update { key, value: None, .. } => self.note_key(index, key, true, false),
                TxnOp::Put { key, .. } | TxnOp::Update { key, .. } | TxnOp::Delete { key } => {
                    if !is_known(key) {
                        self.note_key(index, key, false, false);
                    }
                }
                TxnOp::Txn(txn) => self.note_txn(index, txn, is_known),
                TxnOp::DeleteEach { .. } | TxnOp::Read { .. } => {}
            }
        }
    }

    fn note_key(&mut self, index: LogIndex, key: &[u8], with_value: bool, is_condition: bool) {
        // Most transactions compare the key that they change.
        if let Some(last) = self.unread.back_mut().filter(|last| last.key.key == key) {
            last.key.with_value |= with_value;
        } else if !self.is_full() {
            self.unread_bytes += key.len();
            let key = AheadKey { key: key.to_vec(), with_value };
            self.unread.push_back(Unread { index, key, is_condition });
        }
    }

    /// Starts the job for the next keys that memory cannot answer, unless one runs.
    fn start_job(&mut self, core: &Core) {
        let applied = core.machine.applied().0;
        while self.job.is_none() && !self.unread.is_empty() {
            let taken = std::iter::from_fn(|| self.unread.pop_front());
            let taken = taken.inspect(|unread| self.unread_bytes -= unread.key.key.len());
            let mut keys: Vec<_> = taken.filter(|it| it.index > applied).take(JOB_KEYS).collect();
            let Some(first) = keys.first().map(|unread| unread.index) else { return };
            keys.sort_unstable_by(|one, other| one.key.cmp(&other.key));
            keys.dedup_by(|one, other| one.key == other.key);

            let conditions = keys.iter().filter(|unread| unread.is_condition).count() as u64;
            let keys = keys.into_iter().map(|unread| unread.key).collect();
            if let Some(read) = core.machine.read_ahead(keys) {
                let job =
                    jobs::spawn(&core.env, Lane::Replica, ApplyDone::ReadAhead, || read.run());
                self.job = Some((job, first));
                self.stats.lookups += u64::from(conditions > 0);
                self.stats.keys += conditions;
            }
        }
    }
}

/// `false` for most entries without conditions or a transaction, without parsing them. A
/// transaction is the only operation of its batch.
fn may_need_keys(payload: &[u8]) -> bool {
    payload.get(BATCH_HEADER_BYTES) == Some(&kind::TXN)
        || payload.get(1).is_some_and(|flags| flags & FLAG_CONDITIONS != 0)
}
