//! Transactions and ends of leases at apply: the changes of an entry, without ever waiting for the disk on the loop.
//!
//! ```text
//!  append   41 txn ─▶ its keys are read in the background, so that their blocks are cached
//!  apply    41 txn ─▶ plan (`txn_facts`) ─┬─ decided ────────────────────────────▶ its changes get one sequence number
//!                      ▲                  └─ a fact is not in memory ─▶ a job reads it; apply waits at 41
//!                      └────────────────────────────────────────────────┘
//! ```
//!
//! Invariants:
//! - Nothing is applied while the job runs, so what it reads is the state before the entry.
//! - A transaction that is not applied anyhow (a duplicate, a refused one) asks for nothing.
//! - A snapshot that is installed makes everything here void.
//!
//! A failed read is retried after a while, as for [`conditions`](crate::replica::conditions): the entry cannot be skipped, and its result
//! cannot be guessed.

use crate::ReadFault;
use crate::replica::jobs::JobOwner;
use crate::replica::leases::Ending;
use crate::replica::state_machine::{DiskRead, Lookup, StateMachine};
use crate::replica::txn_facts::{
    Answers, Before, Decision, ReadAnswers, Step, TxnFacts, TxnVerdict,
};
use crate::replica::{Phase, Replica};
use beachdb_base::Nanos;
use beachdb_base::batch::{BATCH_HEADER_BYTES, BatchRef, kind};
use beachdb_base::lease::LeaseChange;
use beachdb_base::txn::{Compare, CompareIs, CompareTarget, Txn, TxnOp};
use beachdb_engine::VersionedValue;
use beachdb_env::{Completion, JobId, JobOutput, Lane};
use beachdb_raft::{Entry, LogStore};

/// After a failed read, how long until the next try.
const RETRY_NS: u64 = 1_000_000_000;

/// Most keys that are read ahead at the same time. Apply reads the others when it gets there.
const READ_AHEAD_KEYS: usize = 64;

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct Txns {
    /// What has been read for the entry at which apply waits.
    facts: TxnFacts,
    /// Apply waits for this job at the first of these entries.
    waiting: Option<(JobId, Vec<Entry>)>,
    /// Apply waits at the first of these entries, because a read failed. It is retried at this time.
    stuck: Option<(Vec<Entry>, Nanos)>,
    /// Why apply has stopped, until the failed read succeeds. It stays set during a retry.
    fault: Option<String>,
    /// The job that reads ahead. There is only one, so that a thread of the lane is free for the read for which apply waits.
    ahead: Option<JobId>,
}

type Found = Result<Answers, ReadFault>;

impl Txns {
    /// Whether apply waits for a read.
    pub const fn is_waiting(&self) -> bool {
        self.waiting.is_some() || self.stuck.is_some()
    }

    /// Why apply has stopped, for people; `None` if it has not.
    pub fn stuck(&self) -> Option<&str> {
        self.fault.as_deref()
    }

    /// When a failed read is to be tried again.
    pub fn retry_at(&self) -> Option<Nanos> {
        self.stuck.as_ref().map(|(_, retry_at)| *retry_at)
    }

    fn decided<T>(&mut self, step: Step<T>) -> Result<T, ReadAnswers> {
        match step {
            Step::Decided(result) => {
                (self.facts, self.fault) = (TxnFacts::default(), None);
                Ok(result)
            }
            Step::Read(read) => Err(read),
        }
    }

    /// A snapshot replaced the state.
    pub fn installed(&mut self) {
        *self = Self { ahead: self.ahead, ..Self::default() };
    }
}

impl<L: LogStore, S: StateMachine> Replica<L, S> {
    /// What the transaction of the entry that is applied next comes to; or the read without which memory cannot tell.
    pub(crate) fn judge_txn(&mut self, batch: &BatchRef<'_>) -> Result<TxnVerdict, ReadAnswers> {
        let txn = batch.txn().expect("the caller has looked");
        let step = self.txns.facts.plan(&txn, &self.state_before_entry());
        self.txns.decided(step)
    }

    /// The same for an entry about leases: those that it ends, with their keys.
    pub(crate) fn judge_leases(
        &mut self,
        now: Nanos,
        change: &LeaseChange,
    ) -> Result<Vec<Ending>, ReadAnswers> {
        let ids = self.replicated.leases().ended_by(change, self.lease_clock.now_ms(now));
        let step = self.txns.facts.keys_of(&ids, &self.state_before_entry());
        self.txns.decided(step)
    }

    /// All nodes must judge alike, so only the replicated floor counts, and not what this node can still read.
    fn state_before_entry(&self) -> Before<'_, S> {
        let last = self.machine.last_seq();
        let floor = self.replicated.floor().unwrap_or(last);
        self.state_at(last, floor.max(self.replicated.history_from()))
    }

    /// The transaction with the branch that the leader would choose now; the planted bug that logs it like this.
    pub(crate) fn choose_too_early(&self, txn: Txn) -> Txn {
        let judged = TxnFacts::default().plan(&txn, &self.state_before_entry());
        let Step::Decided(Ok(Decision { plan, .. })) = judged else { return txn };
        let never = Compare {
            start: b"never".to_vec(),
            end: None,
            target: CompareTarget::Version(u64::MAX),
            is: CompareIs::Equal,
        };
        let compares = if plan.summary.succeeded[0] { Vec::new() } else { vec![never] };
        Txn { compares, ..txn }
    }

    /// Apply waits at the first of `entries` until `read` is done.
    pub(crate) fn wait_for_txn(&mut self, read: ReadAnswers, entries: Vec<Entry>) {
        let job = Box::new(move || Box::new(read()) as JobOutput);
        let job = self.jobs.submit(JobOwner::Txns, Lane::Replica, job);
        self.txns.waiting = Some((job, entries));
    }

    /// Takes the completion of a read, and returns the entries from the one where apply waited.
    pub(crate) fn txn_read_done(&mut self, now: Nanos, done: Completion) -> Option<Vec<Entry>> {
        if self.txns.ahead.take_if(|job| *job == done.id).is_some() {
            return None;
        }
        let (_, entries) = self.txns.waiting.take_if(|(job, _)| *job == done.id)?;
        match *done.output.downcast::<Found>().expect("the output of a transaction's read") {
            Ok(answers) => {
                self.txns.facts.add(answers);
                Some(entries)
            }
            Err(fault) => {
                self.read_faults.met(now, &fault.to_string());
                let reason = format!(
                    "this node has stopped applying log entries, because it cannot read the keys for entry {} ({fault}). \
                     The entry is committed and cannot be skipped. Other replicas continue. Repair the disk, or replace this member",
                    entries[0].index
                );
                log::error!("apply: stopped by a read error retry_ms=1000 reason={reason:?}");
                self.txns.fault = Some(reason);
                self.txns.stuck = Some((entries, now.plus(RETRY_NS)));
                None
            }
        }
    }

    /// Returns the entries from the one where apply waits, if it is time to try its failed read again.
    pub(crate) fn retry_txn(&mut self, now: Nanos) -> Option<Vec<Entry>> {
        if self.phase == Phase::Closing {
            return None;
        }
        self.txns.stuck.take_if(|(_, retry_at)| *retry_at <= now).map(|(entries, _)| entries)
    }

    /// Why apply has stopped at an entry, for people; `None` if it has not.
    pub(crate) fn stuck(&self) -> Option<&str> {
        self.conditions.stuck().or_else(|| self.txns.stuck())
    }

    /// The log gets new entries. The keys of their transactions are read while the entries are synced and replicated, so that apply finds
    /// them in the block cache.
    pub(crate) fn read_ahead_txns(&mut self, entries: &[Entry]) {
        if self.txns.ahead.is_some() {
            return;
        }
        let mut reads = Vec::new();
        for entry in entries.iter().filter(|entry| may_be_txn(&entry.payload)) {
            let batch = BatchRef::parse(&entry.payload).ok().filter(BatchRef::is_txn);
            if let Some(txn) = batch.and_then(|batch| batch.txn()) {
                self.gather_reads(&txn, &mut reads);
            }
            if reads.len() == READ_AHEAD_KEYS {
                break;
            }
        }
        if reads.is_empty() {
            return;
        }
        let job = Box::new(move || {
            // Apply meets an error again, and reports it.
            reads.into_iter().for_each(|read| drop(read()));
            Box::new(()) as JobOutput
        });
        self.txns.ahead = Some(self.jobs.submit(JobOwner::Txns, Lane::Replica, job));
    }

    /// The reads of single keys that memory cannot answer, up to [`READ_AHEAD_KEYS`].
    fn gather_reads(&self, txn: &Txn, reads: &mut Vec<DiskRead<Option<VersionedValue>>>) {
        let mut gather = |key: &[u8]| {
            if reads.len() < READ_AHEAD_KEYS
                && let Ok(Lookup::Disk(read)) = self.machine.get_versioned(key, None, false)
            {
                reads.push(read);
            }
        };
        txn.compares.iter().filter(|c| c.end.is_none()).for_each(|c| gather(&c.start));
        for op in txn.then_ops.iter().chain(&txn.else_ops) {
            match op {
                TxnOp::Put { key, .. } | TxnOp::Update { key, .. } | TxnOp::Delete { key } => {
                    gather(key)
                }
                TxnOp::DeleteEach { .. } | TxnOp::Read { .. } | TxnOp::Txn(_) => {}
            }
        }
        for op in txn.then_ops.iter().chain(&txn.else_ops) {
            if let TxnOp::Txn(txn) = op {
                self.gather_reads(txn, reads);
            }
        }
    }
}

/// `false` for most other entries, without parsing them. A transaction is the only operation of its batch, and has no conditions before it.
fn may_be_txn(payload: &[u8]) -> bool {
    payload.get(BATCH_HEADER_BYTES) == Some(&kind::TXN)
}
