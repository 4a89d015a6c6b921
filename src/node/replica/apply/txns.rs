//! Transactions and ends of leases at apply: the changes of an entry, without ever waiting for the
//! disk on the loop.
//!
//! ```text
//!  append   41 txn ─▶ its keys are read in the background, so that apply need not search the tables
//!  apply    41 txn ─▶ plan (`txn_facts`) ─┬─ decided ────────────────────────────▶ its changes get one sequence number
//!                      ▲                  └─ a fact is not in memory ─▶ a job reads it; apply waits at 41
//!                      └────────────────────────────────────────────────┘
//! ```
//!
//! If apply reaches an entry whose keys are still being read ahead, it waits for that job, which
//! serves many entries at once.
//!
//! Invariants:
//! - Nothing is applied while the job runs, so what it reads is the state before the entry.
//! - A transaction that is not applied anyhow (a duplicate, a refused one) asks for nothing.
//! - A snapshot that is installed makes everything here void.
//!
//! A failed read is retried after a while, as for [`conditions`](crate::replica::apply::conditions): the
//! entry cannot be skipped, and its result cannot be guessed.

use crate::ReadFault;
use crate::replica::apply::txn_facts::stale_links::StaleLinks;
use crate::replica::apply::txn_facts::{
    Answers, Before, Decision, ReadAnswers, Step, TxnFacts, TxnVerdict,
};
use crate::replica::jobs::JobOwner;
use crate::replica::rows::leases::Ending;
use crate::replica::rows::{Judged, Outcome};
use crate::replica::state_machine::StateMachine;
use crate::replica::{Phase, Replica};
use beachdb_base::batch::{BATCH_HEADER_BYTES, BatchRef, Op, kind};
use beachdb_base::lease::LeaseChange;
use beachdb_base::txn::{Compare, CompareIs, CompareTarget, Txn, TxnOp};
use beachdb_base::{LogIndex, Nanos};
use beachdb_engine::AheadKey;
use beachdb_env::{Completion, JobId, JobOutput, Lane};
use beachdb_raft::{Entry, LogStore};
use std::collections::VecDeque;

/// After a failed read, how long until the next try.
const RETRY_NS: u64 = 1_000_000_000;

/// Most keys of one job that reads ahead. The disk gets all of their reads at once.
const JOB_KEYS: usize = 64;
/// Most keys that wait for such a job, and their bytes. Apply reads the others when it gets there.
const WAITING_KEYS: usize = 16_384;
const WAITING_BYTES: usize = 1 << 20;

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct Txns {
    /// What has been read for the entry at which apply waits.
    facts: TxnFacts,
    /// Apply waits for this job at the first of these entries.
    waiting: Option<(JobId, Vec<Entry>)>,
    /// Apply waits at the first of these entries, because a read failed. It is retried at this
    /// time.
    stuck: Option<(Vec<Entry>, Nanos)>,
    /// Why apply has stopped, until the failed read succeeds. It stays set during a retry.
    fault: Option<String>,
    /// The job that reads ahead, and the entry of its first key. There is only one, so that a
    /// thread of the lane is free for other reads.
    ahead: Option<(JobId, LogIndex)>,
    /// The keys for the next such jobs, each with the entry that names it.
    unread: VecDeque<(LogIndex, AheadKey)>,
    unread_bytes: usize,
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

    fn has_room(&self) -> bool {
        self.unread.len() < WAITING_KEYS && self.unread_bytes < WAITING_BYTES
    }

    /// Notes the single keys of all branches, to be read ahead.
    fn note_keys(&mut self, index: LogIndex, txn: Txn) {
        for compare in txn.compares.into_iter().filter(|compare| compare.end.is_none()) {
            let with_value = matches!(compare.target, CompareTarget::Value(_));
            self.note_key(index, AheadKey { key: compare.start, with_value });
        }
        for op in txn.then_ops.into_iter().chain(txn.else_ops) {
            match op {
                TxnOp::Put { key, .. } | TxnOp::Delete { key } => {
                    self.note_key(index, AheadKey { key, with_value: false })
                }
                TxnOp::Update { key, value, .. } => {
                    self.note_key(index, AheadKey { key, with_value: value.is_none() })
                }
                TxnOp::Txn(txn) => self.note_keys(index, txn),
                TxnOp::DeleteEach { .. } | TxnOp::Read { .. } => {}
            }
        }
    }

    fn note_key(&mut self, index: LogIndex, unread: AheadKey) {
        // Most transactions compare the key that they change.
        if let Some((_, last)) = self.unread.back_mut().filter(|(_, last)| last.key == unread.key) {
            last.with_value |= unread.with_value;
        } else if self.has_room() {
            self.unread_bytes += unread.key.len();
            self.unread.push_back((index, unread));
        }
    }

    /// Takes the keys for one job, with the entry of the first one. The keys of applied entries are
    /// dropped.
    fn next_keys(&mut self, applied: LogIndex) -> Option<(LogIndex, Vec<AheadKey>)> {
        let taken = std::iter::from_fn(|| self.unread.pop_front());
        let taken = taken.inspect(|(_, unread)| self.unread_bytes -= unread.key.len());
        let mut needed = taken.filter(|(index, _)| *index > applied).take(JOB_KEYS).peekable();
        let first = needed.peek()?.0;
        Some((first, needed.map(|(_, unread)| unread).collect()))
    }

    /// Lets apply wait at the first of `entries` if its keys are being read ahead. Otherwise
    /// returns the entries.
    fn wait_for_read_ahead(&mut self, entries: Vec<Entry>) -> Option<Vec<Entry>> {
        let Some((job, _)) = self.ahead.filter(|(_, first)| *first <= entries[0].index) else {
            return Some(entries);
        };
        self.waiting = Some((job, entries));
        None
    }

    fn decided<T>(&mut self, step: Step<T>) -> Result<T, ReadAnswers> {
        match step {
            Step::Decided(result) => {
                self.facts.forget_answers();
                self.fault = None;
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
    /// What the transaction of the entry that is applied next comes to; or the read without which
    /// memory cannot tell.
    pub(crate) fn judge_txn(&mut self, batch: &BatchRef<'_>) -> Result<TxnVerdict, ReadAnswers> {
        let txn = batch.txn().expect("the caller has looked");
        let mut facts = std::mem::take(&mut self.txns.facts);
        let step = facts.plan(&txn, &self.state_before_entry());
        self.txns.facts = facts;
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

    /// Keeps the knowledge of stale links up to date with an entry that was applied.
    pub(crate) fn follow_links(&mut self, batch: &BatchRef<'_>, judged: &Judged, outcome: Outcome) {
        let links = self.txns.facts.stale_links();
        match (judged, outcome) {
            // A split leaves links behind, which a new lease with the same id would inherit.
            (_, Outcome::Granted { id, .. }) if self.replicated.regions().id().is_none() => {
                links.granted(id);
            }
            (Judged::Leases(_, endings), _) => {
                endings.iter().for_each(|lease| links.ended(lease.id))
            }
            (Judged::Txn(Ok(decision)), Outcome::Written(_)) => links.txn_applied(decision),
            (Judged::Apply, Outcome::Written(_)) if batch.internal().is_none() => {
                links.batch_applied(batch);
            }
            _ if matches!(batch.internal(), Some(Op::Keys(_))) => *links = StaleLinks::default(),
            _ => {}
        }
    }

    /// All nodes must judge alike, so only the replicated floor counts, and not what this node can
    /// still read.
    fn state_before_entry(&self) -> Before<'_, S> {
        let last = self.machine.last_seq();
        let floor = self.replicated.floor().unwrap_or(last);
        self.state_at(last, floor.max(self.replicated.history_from()))
    }

    /// The transaction with the branch that the leader would choose now; the planted bug that logs
    /// it like this.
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

    /// Apply waits at the first of `entries` until `read` is done, or until the job that reads
    /// ahead for this entry is done.
    pub(crate) fn wait_for_txn(&mut self, read: ReadAnswers, entries: Vec<Entry>) {
        let Some(entries) = self.txns.wait_for_read_ahead(entries) else { return };
        let job = Box::new(move || Box::new(read()) as JobOutput);
        let job = self.jobs.submit(JobOwner::Txns, Lane::Replica, job);
        self.txns.waiting = Some((job, entries));
    }

    /// Takes the completion of a read, and returns the entries from the one where apply waited.
    pub(crate) fn txn_read_done(&mut self, now: Nanos, done: Completion) -> Option<Vec<Entry>> {
        let entries = self.txns.waiting.take_if(|(job, _)| *job == done.id).map(|(_, e)| e);
        if self.txns.ahead.take_if(|(job, _)| *job == done.id).is_some() {
            self.machine.keep_read_ahead(done.output);
            self.read_next_keys();
            // An entry with many keys needs several jobs. It is judged again only after the last
            // one.
            return self.txns.wait_for_read_ahead(entries?);
        }
        let entries = entries?;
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

    /// Returns the entries from the one where apply waits, if it is time to try its failed read
    /// again.
    pub(crate) fn retry_txn(&mut self, now: Nanos) -> Option<Vec<Entry>> {
        if self.phase == Phase::Closing {
            return None;
        }
        self.txns.stuck.take_if(|(_, retry_at)| *retry_at <= now).map(|(entries, _)| entries)
    }

    /// Why apply has stopped at an entry, for people; `None` if it has not.
    pub(crate) fn stuck(&self) -> Option<&str> {
        self.conditions.stuck().or_else(|| self.txns.stuck()).or_else(|| self.split.stuck())
    }

    /// The log gets new entries. The keys of their transactions are read while the entries are
    /// synced and replicated, so that apply finds their versions in memory.
    pub(crate) fn read_ahead_txns(&mut self, entries: &[Entry]) {
        for entry in entries.iter().filter(|entry| may_be_txn(&entry.payload)) {
            if !self.txns.has_room() || !self.machine.may_read_disk() {
                break;
            }
            if let Some(txn) = BatchRef::parse(&entry.payload).ok().and_then(|batch| batch.txn()) {
                self.txns.note_keys(entry.index, txn);
            }
        }
        self.read_next_keys();
    }

    /// Starts the job for the next keys that memory cannot answer, unless one runs.
    fn read_next_keys(&mut self) {
        let applied = self.machine.applied().0;
        while self.txns.ahead.is_none()
            && let Some((first, keys)) = self.txns.next_keys(applied)
        {
            let job = self.machine.read_ahead(keys);
            self.txns.ahead =
                job.map(|job| (self.jobs.submit(JobOwner::Txns, Lane::Replica, job), first));
        }
    }
}

/// `false` for most other entries, without parsing them. A transaction is the only operation of its
/// batch, and has no conditions before it.
fn may_be_txn(payload: &[u8]) -> bool {
    payload.get(BATCH_HEADER_BYTES) == Some(&kind::TXN)
}
