//! [`TxnFacts`]: the facts about the state that a transaction needs, from memory or from jobs.
//!
//! ```text
//!  plan ─▶ each question: known here? in memory? ─┬─ all answered ─▶ branches and changes
//!    ▲                                            └─ some are not ─▶ one job reads them all
//!    └───────────────────── the answers are now known here ───────────────┘
//! ```
//!
//! The caller keeps the state as it is while a job runs: apply waits, and a transaction that
//! changes nothing reads a snapshot.
//!
//! Many or long ranges need several jobs (`unfinished`). [`attachments`] asks in the same way
//! which keys a lease has.
//!
//! Invariants:
//! - The result depends on the transaction and on the state before it, not on what is in memory. So
//!   all nodes decide alike.
//! - The ranges of a transaction may contain [`MAX_TXN_RANGE_KEYS`] keys in total, and
//!   [`MAX_BATCH_BYTES`] bytes of keys and compared values. With more it is refused, on every node,
//!   because apply waits until all of them are read. Nothing is read after the limit is exceeded.
//!   A large transaction may delete any number of keys, because it only counts most of them.

use crate::history::change_buffer::ChangeBuffer;
use crate::kv::Machine;
use crate::kv::{Lookup, ReadFault, SliceRange, VersionedSlice};
use crate::lease::{Ending, Leases};
use crate::session::{SessionWrite, StoredOutcome};
use crate::txn::attachments::AttachmentChange;
use crate::txn::counts::{Bounds, Count, Counting};
use crate::txn::stale_attachments::StaleAttachments;
use crate::txn::unfinished::{Question, Unfinished};
use beachdb_base::batch::BatchRef;
use beachdb_base::batch::{RESERVED_KEY_END, RESERVED_KEY_PREFIX};
use beachdb_base::conditions::{self, FailedCondition};
use beachdb_base::limits::{MAX_BATCH_BYTES, MAX_SCAN_BYTES, MAX_SCAN_ENTRIES, MAX_TXN_RANGE_KEYS};
use beachdb_base::txn::{Compare, CompareTarget, Plan, RangeSet, State, Txn, TxnOp, TxnRefusal};
use beachdb_base::{KeyVersion, LeaseId, SequenceNumber};
use beachdb_engine::VersionedValue;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;

pub mod attachments;
mod counts;
pub mod decoded;
pub mod stale_attachments;
mod unfinished;

/// Keys of a range that are read without a job, if their sstables are cached.
const CACHED_KEYS: usize = 256;

/// A transaction's changes to keys, and to their attachments to leases.
#[derive(Debug)]
pub struct Decision {
    /// The changes to keys, and the branches that were taken.
    pub plan: Plan,
    /// The keys that join or leave a lease.
    pub attachments: Vec<AttachmentChange>,
}

/// The result of a transaction, or why it is not executed.
pub type TxnVerdict = Result<Decision, TxnRefusal>;

/// The state by which a transaction is judged.
#[derive(Clone, Copy)]
pub struct Before<'a> {
    /// The keys.
    pub machine: &'a Machine,
    /// It has some of the machine's versions, and finds them faster.
    pub recent: Option<&'a ChangeBuffer>,
    /// The live leases.
    pub leases: &'a Leases,
    /// Its sequence number.
    pub at: SequenceNumber,
    /// The oldest snapshot that the transaction may read.
    pub oldest: SequenceNumber,
    /// The most keys that a large transaction deletes with tombstones.
    pub max_tombstones: usize,
}

/// The answers that jobs have read for one transaction or lease entry.
#[derive(Debug, Default)]
pub struct TxnFacts {
    versions: BTreeMap<Vec<u8>, Option<KeyVersion>>,
    /// The values that updates keep.
    values: BTreeMap<Vec<u8>, Vec<u8>>,
    ranges: BTreeMap<RangeId, RangeProgress>,
    /// Where slices have found no key. Deleted keys count towards no limit, so without this record,
    /// each of many overlapping compares would pass all of them again.
    empty_ranges: RangeSet,
    counts: BTreeMap<Bounds, Count>,
    attachments: BTreeMap<LeaseId, attachments::AttachmentList>,
    unfinished: Unfinished,
    /// The attempts that have visited the whole transaction.
    #[cfg(test)]
    attempts: usize,
    /// The only facts that outlast an entry. The apply step keeps them up to date.
    stale_attachments: StaleAttachments,
}

/// A question about all keys of a range, or about the value of a key: a compare in its encoding, or
/// the bounds of a delete.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum RangeId {
    Compare(Vec<u8>),
    Delete(Vec<u8>, Vec<u8>),
}

/// The part of a range that was read so far.
#[derive(Clone, PartialEq, Eq, Debug)]
struct RangeProgress {
    /// The key at which to continue; `None` if the range is complete.
    next: Option<Vec<u8>>,
    size: RangeSize,
    /// Whether the compare holds for all of them.
    holds: bool,
    /// Of a delete: these keys, with their leases.
    keys: Vec<(Vec<u8>, LeaseId)>,
    /// The bounds of the last slice, if it was filled by deleted keys.
    empty_slice: Option<Bounds>,
}

/// The amount of data in ranges.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
struct RangeSize {
    /// Keys with a value.
    keys: usize,
    /// Bytes of these keys, and of their values if these are compared.
    bytes: usize,
}

impl RangeSize {
    const fn add(&mut self, more: Self) {
        self.keys += more.keys;
        self.bytes += more.bytes;
    }

    const fn is_too_large(self) -> bool {
        self.keys > MAX_TXN_RANGE_KEYS || self.bytes > MAX_BATCH_BYTES
    }
}

/// Answers that a job has read.
#[derive(Default)]
pub struct Answers(Vec<Answer>);

enum Answer {
    Version(Vec<u8>, Option<KeyVersion>),
    Value(Vec<u8>, Vec<u8>),
    Range(RangeId, RangeProgress),
    Count(Bounds, Count),
    Attachments(LeaseId, attachments::SearchStep),
}

/// Reads the answer to one question. Blocks on the disk.
type ReadAnswer = Box<dyn FnOnce() -> Result<Answer, ReadFault> + Send>;

/// Reads all answers that are missing. Blocks on the disk.
pub type ReadAnswers = Box<dyn FnOnce() -> Result<Answers, ReadFault> + Send>;

/// The result of an attempt to judge. After `Err`, call [`TxnFacts::add`] with what it reads, and
/// try again.
pub type Step<T> = Result<T, ReadAnswers>;

impl TxnFacts {
    /// Judges `txn`, which may be [large](beachdb_base::batch::WriteBatch::large_txn). `values` are
    /// those that it [borrows](beachdb_base::txn::TxnRef).
    pub fn plan(
        &mut self,
        txn: &Txn,
        values: &[&[u8]],
        is_large: bool,
        before: &Before<'_>,
    ) -> Step<TxnVerdict> {
        if let Some(read) = self.continue_ranges(is_large, before) {
            return Err(read);
        }
        #[cfg(test)]
        {
            self.attempts += 1;
        }

        let mut state = Attempt { is_large, ..self.ask(before) };
        let verdict = Plan::with_values(txn, values, &mut state).and_then(|plan| match plan {
            Ok(plan) => Ok(state
                .attachment_changes(&plan)?
                .map(|attachments| Decision { plan, attachments })),
            Err(refusal) => Ok(Err(refusal)),
        });
        let searched = state.searched.take();
        let step: Step<TxnVerdict> = match verdict {
            _ if state.size.is_too_large() => Ok(Err(TxnRefusal::TooManyKeys)),
            Ok(verdict) => Ok(verdict),
            Err(Missing) => {
                let needed = state.reads.len();
                // The job also reads the versions that may be needed after the compares.
                state.ask_versions(txn);
                let Attempt { reads, advanced, unfinished, .. } = state;
                self.add(Answers(advanced));
                self.unfinished = Unfinished::new(unfinished);
                Err(Box::new(move || read_all(reads, needed)))
            }
        };
        if let Some(lease) = searched {
            self.stale_attachments.searched(lease);
        }
        step
    }

    /// The first condition of a batch that does not hold.
    pub fn first_failed(
        &self,
        batch: &BatchRef<'_>,
        before: &Before<'_>,
    ) -> Step<Option<FailedCondition>> {
        let mut state = self.ask(before);
        let present = |key: &[u8]| match state.version(key) {
            Err(Missing) if beachdb_base::planted!(ConditionIgnoresTables) => Ok(None),
            found => found.map(|found| found.map(|version| version.modified)),
        };
        if let Ok(failed) = conditions::first_failed(batch, present) {
            return Ok(failed);
        }

        // The job also reads the keys of the other conditions.
        state.reads.clear();
        batch.conditions().for_each(|condition| drop(state.version(condition.key)));
        let reads = state.reads;
        Err(Box::new(move || read_all(reads, 1)))
    }

    /// The outcome that the session of a retry has kept.
    pub fn outcome_of(&self, write: SessionWrite, before: &Before<'_>) -> Step<StoredOutcome> {
        // A planted bug may have moved the state of `before` back.
        let mut state = self.ask(&Before { at: before.machine.last_seq(), ..*before });
        let key = write.outcome_key();
        let Ok(value) = state.value(&key) else {
            let reads = state.reads;
            return Err(Box::new(move || read_all(reads, usize::MAX)));
        };
        let stored = StoredOutcome::decode(&key, write.sequence, &value);
        Ok(stored.expect("each row was checked when it was written or loaded"))
    }

    /// Drops the answers for an entry that is decided.
    pub fn forget_answers(&mut self) {
        // Most entries need no job, and empty trees are slow to drop.
        let Self { versions, values, ranges, counts, attachments, .. } = self;
        if versions.len() + values.len() + ranges.len() + counts.len() + attachments.len() == 0
            && self.empty_ranges.is_empty()
        {
            return;
        }
        *self = Self {
            stale_attachments: std::mem::take(&mut self.stale_attachments),
            ..Self::default()
        };
    }

    pub(crate) const fn stale_attachments(&mut self) -> &mut StaleAttachments {
        &mut self.stale_attachments
    }

    fn ask<'a>(&'a self, before: &Before<'a>) -> Attempt<'a> {
        Attempt {
            facts: self,
            before: *before,
            is_large: false,
            counting: Counting::default(),
            last_version: None,
            reads: Vec::new(),
            advanced: Vec::new(),
            unfinished: Vec::new(),
            work: 0,
            size: RangeSize::default(),
            searched: None,
        }
    }

    /// Takes what a job has read.
    pub fn add(&mut self, answers: Answers) {
        for answer in answers.0 {
            match answer {
                Answer::Version(key, version) => drop(self.versions.insert(key, version)),
                Answer::Range(id, mut progress) => {
                    if let Some((start, end)) = progress.empty_slice.take() {
                        self.empty_ranges.join(start, end);
                    }
                    self.ranges.insert(id, progress);
                }
                Answer::Count(bounds, count) => drop(self.counts.insert(bounds, count)),
                Answer::Value(key, value) => drop(self.values.insert(key, value)),
                Answer::Attachments(id, step) => {
                    self.attachments.entry(id).or_default().extend(step);
                }
            }
        }
    }
}

/// Fails only if one of the first `needed` reads fails. The others may be of a branch that is not
/// chosen. If the transaction turns out to need them, they are read again.
fn read_all(reads: Vec<ReadAnswer>, needed: usize) -> Result<Answers, ReadFault> {
    let mut answers = Vec::new();
    let mut size = RangeSize::default();
    for (i, read) in reads.into_iter().enumerate() {
        let answer = match read() {
            Ok(answer) => answer,
            Err(fault) if i < needed => return Err(fault),
            Err(_) => continue,
        };
        match &answer {
            Answer::Range(_, progress) => size.add(progress.size),
            Answer::Value(_, value) => size.bytes += value.len(),
            Answer::Version(..) | Answer::Count(..) | Answer::Attachments(..) => {}
        }
        answers.push(answer);
        if size.is_too_large() {
            // The transaction is refused, whatever the other answers are.
            break;
        }
    }
    Ok(Answers(answers))
}

/// An answer is not in memory.
struct Missing;

/// The questions of one attempt to judge.
struct Attempt<'a> {
    facts: &'a TxnFacts,
    before: Before<'a>,
    is_large: bool,
    counting: Counting,
    /// The last version that memory had. Most transactions compare the key that they change.
    last_version: Option<(Vec<u8>, Option<KeyVersion>)>,
    /// For the answers that are missing.
    reads: Vec<ReadAnswer>,
    /// The ranges that memory has advanced. They become facts if there is a further attempt.
    advanced: Vec<Answer>,
    /// The ranges that need further slices.
    unfinished: Vec<Question>,
    /// The cost of the slices so far, in keys.
    work: usize,
    /// Of all ranges so far.
    size: RangeSize,
    /// The full lease whose attachments were searched.
    searched: Option<Ending>,
}

impl Attempt<'_> {
    /// A key with at least the first `most` bytes of its value.
    fn get(&self, key: &[u8], most: usize) -> Lookup<Option<VersionedValue>> {
        let Before { machine, at, .. } = self.before;
        machine.get_versioned(key, Some(at), most).unwrap_or_else(Lookup::failing)
    }

    /// Asks for the version of each key that an operation of any branch names.
    fn ask_versions(&mut self, txn: &Txn) {
        for op in txn.then_ops.iter().chain(&txn.else_ops) {
            match op {
                TxnOp::Put { key, .. } | TxnOp::Update { key, .. } | TxnOp::Delete { key } => {
                    drop(self.version(key))
                }
                TxnOp::Txn(txn) => self.ask_versions(txn),
                TxnOp::DeleteEach { .. } | TxnOp::Read { .. } => {}
            }
        }
    }

    fn compare(&mut self, compare: &Compare) -> Result<bool, Missing> {
        let Some(end) = &compare.end else {
            if needs_value(compare) {
                return self.value_holds(compare);
            }
            let version = self.version(&compare.start)?;
            return Ok(compare.holds_in(self.is_large, version.map(|version| (version, &b""[..]))));
        };
        let progress = self.range(RangeId::of(compare), (&compare.start, end), Some(compare))?;
        Ok(if progress.size.keys == 0 {
            compare.holds_in(self.is_large, None)
        } else {
            progress.holds
        })
    }

    fn value_holds(&mut self, compare: &Compare) -> Result<bool, Missing> {
        let id = RangeId::of(compare);
        if let Some(progress) = self.facts.ranges.get(&id) {
            return Ok(progress.holds);
        }
        // A longer value compares like its first bytes, if they are one more than the operand has.
        let most = match &compare.target {
            CompareTarget::Value(operand) => operand.len() + 1,
            _ => 0,
        };
        match self.get(&compare.start, most) {
            Lookup::Ready(found) => return Ok(holds_for(compare, found.as_ref())),
            Lookup::Disk(read) => {
                let compare = compare.clone();
                self.reads.push(Box::new(move || {
                    let holds = holds_for(&compare, read()?.as_ref());
                    let progress = RangeProgress { next: None, holds, ..RangeProgress::from(b"") };
                    Ok(Answer::Range(id, progress))
                }));
            }
        }
        Err(Missing)
    }

    /// Reads a whole range for the question `id`. With `compare`, also finds whether it holds for
    /// each key.
    fn range(
        &mut self,
        id: RangeId,
        (start, end): (&[u8], &[u8]),
        compare: Option<&Compare>,
    ) -> Result<RangeProgress, Missing> {
        let known = self.facts.ranges.get(&id).cloned();
        let mut progress = known.unwrap_or_else(|| RangeProgress::from(start));
        self.size.add(progress.size);
        if self.size.is_too_large() {
            // The transaction is refused, whatever else the range contains.
            return Err(Missing);
        }
        if let Some(next) = &progress.next
            && let Some(after) = self.facts.empty_ranges.end_around(next)
        {
            progress.next = (end.is_empty() || after < end).then(|| after.to_vec());
        }
        let Some(next) = &progress.next else { return Ok(progress) };

        if self.may_read() {
            let (range, behind) = key_slice(next, end, self.before.at);
            let range = SliceRange { keys_only: !compare.is_some_and(needs_value), ..range };
            let is_large = self.is_large;
            match self.slice(&range) {
                Lookup::Ready(slice) => {
                    self.size.add(progress.add(slice, behind, compare, is_large));
                    if progress.next.is_none() {
                        self.advanced.push(Answer::Range(id, progress.clone()));
                        return Ok(progress);
                    }
                    // Other work has its turn before the next slice.
                    self.advanced.push(Answer::Range(id, progress));
                }
                Lookup::Disk(read) => {
                    let compare = compare.cloned();
                    self.reads.push(Box::new(move || {
                        progress.add(read()?, behind, compare.as_ref(), is_large);
                        Ok(Answer::Range(id, progress))
                    }));
                }
            }
        }

        self.unfinished.push(match compare {
            Some(compare) => Question::Compare(compare.clone()),
            None => Question::Keys((start.to_vec(), end.to_vec())),
        });
        Err(Missing)
    }
}

impl State for Attempt<'_> {
    type Missing = Missing;

    fn holds(&mut self, compare: &Compare) -> Result<bool, Missing> {
        self.compare(compare).inspect_err(|_| self.counting.has_gaps = true)
    }

    fn version(&mut self, key: &[u8]) -> Result<Option<KeyVersion>, Missing> {
        if let Some(version) = self.facts.versions.get(key) {
            return Ok(*version);
        }
        if let Some((_, version)) = self.last_version.as_ref().filter(|(last, _)| last == key) {
            return Ok(*version);
        }
        if let Some(version) =
            self.before.recent.and_then(|recent| recent.version(key, self.before.at))
        {
            return Ok(version);
        }
        match self.get(key, 0) {
            Lookup::Ready(found) => {
                let version = found.map(|(version, _)| version);
                self.last_version = Some((key.to_vec(), version));
                return Ok(version);
            }
            Lookup::Disk(read) => {
                let key = key.to_vec();
                self.reads.push(Box::new(move || {
                    let found = read()?;
                    Ok(Answer::Version(key, found.map(|(version, _)| version)))
                }));
            }
        }
        Err(Missing)
    }

    /// A value that is kept counts towards the bytes of the ranges.
    fn value(&mut self, key: &[u8]) -> Result<Vec<u8>, Missing> {
        if self.size.is_too_large() {
            return Err(Missing);
        }
        let value = |found: Option<VersionedValue>| {
            found.map(|(_, value)| value.to_vec()).unwrap_or_default()
        };
        let known = match self.facts.values.get(key) {
            Some(known) => known.clone(),
            None => match self.get(key, usize::MAX) {
                Lookup::Ready(found) => value(found),
                Lookup::Disk(read) => {
                    let key = key.to_vec();
                    self.reads.push(Box::new(move || Ok(Answer::Value(key, value(read()?)))));
                    return Err(Missing);
                }
            },
        };
        self.size.bytes += known.len();
        Ok(known)
    }

    fn has_lease(&self, lease: LeaseId) -> bool {
        self.before.leases.get(lease).is_some()
    }

    fn snapshots(&self) -> RangeInclusive<SequenceNumber> {
        self.before.oldest..=self.before.at
    }

    fn keys(&mut self, start: &[u8], end: &[u8]) -> Result<Vec<(Vec<u8>, LeaseId)>, Missing> {
        let id = RangeId::Delete(start.to_vec(), end.to_vec());
        if !self.is_large {
            return self.range(id, (start, end), None).map(|progress| progress.keys);
        }
        // The number of tombstones has its own limit, which the count has checked.
        let compared = std::mem::take(&mut self.size.keys);
        let progress = self.range(id, (start, end), None);
        self.size.keys = compared;
        progress.map(|progress| progress.keys)
    }

    fn is_large(&self) -> bool {
        self.is_large
    }

    fn count_if_many(&mut self, start: &[u8], end: &[u8]) -> Result<Option<u64>, Missing> {
        self.count_range(start, end)
    }
}

/// The first slice of the keys of a range, and where the range continues after the reserved keys.
pub(crate) fn key_slice<'a>(
    start: &'a [u8],
    end: &'a [u8],
    at: SequenceNumber,
) -> (SliceRange<'a>, Option<Vec<u8>>) {
    let (start, end, behind) = outside_reserved(start, end);
    let range = SliceRange {
        start,
        end,
        limit: MAX_SCAN_ENTRIES,
        max_bytes: MAX_SCAN_BYTES,
        keys_only: true,
        reverse: false,
        at,
        cached: CACHED_KEYS,
    };
    (range, behind)
}

const fn needs_value(compare: &Compare) -> bool {
    matches!(compare.target, CompareTarget::Value(_))
}

fn holds_for(compare: &Compare, found: Option<&VersionedValue>) -> bool {
    compare.holds(found.map(|(version, value)| (*version, &value[..])))
}

impl RangeId {
    fn of(compare: &Compare) -> Self {
        let mut encoded = Vec::new();
        compare.encode(&mut encoded);
        Self::Compare(encoded)
    }
}

impl RangeProgress {
    /// A range that begins at `start`, before its first read.
    fn from(start: &[u8]) -> Self {
        let size = RangeSize::default();
        Self { next: Some(start.to_vec()), size, holds: true, keys: Vec::new(), empty_slice: None }
    }

    /// Adds the next slice, and returns its size. After the end of this part, the range continues
    /// at `behind`.
    fn add(
        &mut self,
        slice: VersionedSlice,
        behind: Option<Vec<u8>>,
        compare: Option<&Compare>,
        is_large: bool,
    ) -> RangeSize {
        if slice.entries.is_empty() {
            self.empty_slice = self.next.take().zip(slice.resume.clone());
        }
        self.next = slice.resume.or(behind);
        let mut size = RangeSize { keys: slice.entries.len(), bytes: 0 };
        for entry in slice.entries {
            let compared = if compare.is_some_and(needs_value) { entry.value.len() } else { 0 };
            size.bytes += entry.key.len() + compared;
            match compare {
                Some(compare) => {
                    self.holds &=
                        compare.holds_in(is_large, Some((entry.key_version(), &entry.value)))
                }
                None => self.keys.push((entry.key.to_vec(), entry.lease)),
            }
        }
        self.size.add(size);
        size
    }
}

/// The first part of a range that has no reserved keys, and where its other part begins, if there
/// is one. An empty end is after the last key.
pub fn outside_reserved<'a>(
    start: &'a [u8],
    end: &'a [u8],
) -> (&'a [u8], Option<&'a [u8]>, Option<Vec<u8>>) {
    let end = Some(end).filter(|end| !end.is_empty());
    if start >= RESERVED_KEY_PREFIX {
        return (start.max(RESERVED_KEY_END), end, None);
    }
    if end.is_some_and(|end| end <= RESERVED_KEY_PREFIX) {
        return (start, end, None);
    }
    let has_more = end.is_none_or(|end| end > RESERVED_KEY_END);
    (start, Some(RESERVED_KEY_PREFIX), has_more.then(|| RESERVED_KEY_END.to_vec()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use beachdb_base::batch::{BatchRef, WriteBatch};
    use beachdb_base::limits::SCAN_SLICE_STEPS;
    use beachdb_base::txn::CompareIs;
    use beachdb_base::{LogIndex, Nanos, Term};
    use beachdb_engine::{Engine, EngineOptions};
    use beachdb_env::sim::{self, FailKind, FailOn, FailPoint, OpKind};

    fn verdict(txn: &Txn, machine: &Machine) -> Result<TxnVerdict, ReadFault> {
        let mut facts = TxnFacts::default();
        loop {
            let leases = &Leases::default();
            let at = machine.last_seq();
            match facts.plan(
                txn,
                &[],
                false,
                &Before { machine, recent: None, leases, at, oldest: at, max_tombstones: 0 },
            ) {
                Ok(verdict) => return Ok(verdict),
                Err(read) => facts.add(read()?),
            }
        }
    }

    /// Applies a batch, and writes it to an sstable.
    fn flush(machine: &mut Machine, sim: &sim::SimHandles, index: u64, batch: &WriteBatch) {
        let batch = BatchRef::parse(batch.as_bytes()).unwrap();
        machine.apply(LogIndex(index), Term(1), Some(batch), &[]);
        machine.maintain(Nanos::ZERO, true);
        while sim.jobs.run_all() > 0 {
            let mut done = Vec::new();
            sim.env().jobs.poll(&mut done);
            done.into_iter().for_each(|done| drop(machine.job_done(done).unwrap()));
        }
    }

    #[test]
    fn txn_with_many_ranges_needs_few_attempts() {
        const RANGES: usize = 500;
        let (env, sim) = sim::env(1);
        let options = EngineOptions { cache_bytes: 0, ..EngineOptions::new("db") };
        let mut machine = Machine::new(Engine::open(&env, options).unwrap());
        let mut batch = WriteBatch::new();
        let mut txn = Txn::default();
        for n in 0..RANGES {
            let [start, end] = ["/", "0"].map(|last| format!("{n:04}{last}").into_bytes());
            batch.put(&start, b"1").unwrap();
            txn.then_ops.push(TxnOp::DeleteEach { start: start.clone(), end: end.clone() });
            let target = CompareTarget::Version(1);
            txn.compares.push(Compare { start, end: Some(end), target, is: CompareIs::Equal });
        }
        flush(&mut machine, &sim, 1, &batch);

        let at = machine.last_seq();
        let leases = &Leases::default();
        let before = Before {
            machine: &machine,
            recent: None,
            leases,
            at,
            oldest: at,
            max_tombstones: RANGES,
        };
        let mut facts = TxnFacts::default();
        let mut jobs = 0;
        let plan = loop {
            jobs += 1;
            match facts.plan(&txn, &[], true, &before) {
                Ok(verdict) => break verdict.unwrap().plan,
                // The apply step drops a job if one that reads ahead is running.
                Err(_) if jobs % 5 == 0 => {}
                Err(read) => facts.add(read().unwrap()),
            }
        };
        assert_eq!(plan.summary.deleted, [1; RANGES]);
        assert_eq!(facts.attempts, 4, "for the compares, the counts, the keys, and the verdict");
    }

    #[test]
    fn overlapping_compares_skip_known_tombstones() {
        const SLICES: usize = 10;
        let (env, _sim) = sim::env(1);
        let mut machine = Machine::new(Engine::open(&env, EngineOptions::new("db")).unwrap());
        let key = |n: usize| format!("{n:06}").into_bytes();
        for slice in 0..SLICES {
            let mut batch = WriteBatch::new();
            for n in 0..SCAN_SLICE_STEPS {
                batch.delete(&key(slice * SCAN_SLICE_STEPS + n)).unwrap();
            }
            batch.put(b"live", b"1").unwrap();
            let batch = BatchRef::parse(batch.as_bytes()).unwrap();
            machine.apply(LogIndex(slice as u64 + 1), Term(1), Some(batch), &[]);
        }
        let compare = |n| Compare {
            start: key(n),
            end: Some(b"z".to_vec()),
            target: CompareTarget::Value(b"1".to_vec()),
            is: CompareIs::Equal,
        };
        let txn = Txn { compares: (0..100).map(compare).collect(), ..Txn::default() };

        let at = machine.last_seq();
        let leases = &Leases::default();
        let before =
            Before { machine: &machine, recent: None, leases, at, oldest: at, max_tombstones: 0 };
        let mut facts = TxnFacts::default();
        let mut jobs = 0;
        let plan = loop {
            match facts.plan(&txn, &[], true, &before) {
                Ok(verdict) => break verdict.unwrap().plan,
                Err(read) => facts.add(read().unwrap()),
            }
            jobs += 1;
        };
        assert_eq!(plan.summary.succeeded, [true]);
        assert!(jobs <= 3 * SLICES, "{jobs}");
    }

    #[test]
    fn txn_needs_only_the_keys_of_its_branch() {
        let (env, sim) = sim::env(1);
        let options = EngineOptions { cache_bytes: 0, ..EngineOptions::new("db") };
        let mut machine = Machine::new(Engine::open(&env, options).unwrap());
        // One sstable for each key.
        for (index, key) in [(1, b"damaged"), (2, b"healthy")] {
            let mut batch = WriteBatch::new();
            batch.put(key, b"1").unwrap();
            flush(&mut machine, &sim, index, &batch);
        }
        let tables = machine.table_numbers();
        assert_eq!(tables.len(), 2);
        let path = format!("{:016x}.sst", tables.iter().min().unwrap());
        let on = FailOn::Matching { op: Some(OpKind::Read), path, nth: 0 };
        sim.disk.fail(FailPoint { on, error: FailKind::Eio, forever: true });

        let put = |key: &[u8]| vec![TxnOp::put(key.to_vec(), b"2".to_vec())];
        let txn = |version| Txn {
            compares: vec![Compare {
                start: b"healthy".to_vec(),
                end: None,
                target: CompareTarget::Version(version),
                is: CompareIs::Equal,
            }],
            then_ops: put(b"healthy"),
            else_ops: put(b"damaged"),
        };
        let plan = verdict(&txn(1), &machine).unwrap().unwrap().plan;
        assert_eq!(plan.summary.succeeded, [true]);
        verdict(&txn(2), &machine).expect_err("it needs the damaged table");
    }
}
