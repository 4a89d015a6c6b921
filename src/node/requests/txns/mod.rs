//! [`Txns`]: the replies to transactions. The apply step decides a transaction, but only the node
//! with the client executes its reads.
//!
//! ```text
//!  with changes      admission ─▶ log, without the reads ─▶ apply ─▶ summary
//!                    ─▶ pin the states before and after ─▶ reads ─▶ reply
//!  without changes   admission ─▶ read index ─▶ pin the present state
//!                    ─▶ compares ─▶ reads ─▶ reply
//! ```
//!
//! Reads of memory run on the loop, a slice at a time, and all others as jobs. At most
//! [`RequestMemory::scans`](beachdb_base::limits::RequestMemory::scans) transactions hold entries;
//! the others wait for one of these to end. The replies of a turn have about [`READ_TURN_BYTES`].
//! What is left over waits for the next turn, which begins at once.
//!
//! Small reads that would have to wait use a second `ReplyQueue` with the same limits. Counting a
//! large range occupies a slot for seconds, so reordering a single queue would not help them.
//!
//! Invariants:
//! - The states are pinned in the event in which the transaction is applied. No flush or compaction
//!   can begin in between, so nothing that the reads need is gone.
//! - If a read fails after changes were applied, the reply says that they were applied.
//! - If a read does not fit in the reply, its state stays pinned. Stale transactions can then read
//!   the other pages, even if the history floor passes that state.

use crate::NodeConfig;
use crate::replica::Replica;
use crate::replica::apply::decoded::DecodedTxn;
use crate::replica::apply::txn_facts::{Answers, Decision, Step, TxnFacts};
use crate::replica::jobs::JobOwner;
use crate::replica::machine::{DiskRead, Lookup, ReadFault, Scanner, SliceRange, VersionedSlice};
use crate::replica::rows::sessions::{KeptTxn, SessionOutcome};
use crate::replica::rows::txn_refusal;
use crate::requests::admission::Ticket;
use crate::requests::admission::fair_queue::FairQueue;
use crate::requests::admission::regions;
use crate::requests::context::Context;
use crate::requests::feature::Feature;
use crate::requests::freshness::StaleView;
use crate::requests::reads::pager::Pager;
use crate::requests::reads::size::ReadSize;
use crate::requests::reads::wire_snapshots::WireSnapshots;
use crate::requests::reads::{aged, fault_code, value_bytes};
use beachdb_base::limits::{
    MAX_MULTI_GET_BYTES, MAX_SCAN_BYTES, MAX_SCAN_ENTRIES, READ_TURN_BYTES, SMALL_READ_BYTES,
};
use beachdb_base::trace::Stage;
use beachdb_base::txn::{Entry, ExecutedRead, IndexedReads, OpResult, Txn, TxnSummary};
use beachdb_base::txn::{TxnOp, TxnResult};
use beachdb_base::{Nanos, SequenceNumber};
use beachdb_engine::CountSlice;
use beachdb_env::{Completion, JobId, JobOutput, Lane};
use beachdb_proto as proto;
use beachdb_proto::{ErrorCode, Response};
use beachdb_proto::{Refusal, Reply};
use bytes::Bytes;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

mod admit;

pub(super) use admit::admit;

/// Slices that a transaction reads on the loop before other work has its turn.
const SLICES_PER_TURN: usize = 4;
/// After this many reads, a transaction indexes its operations for the others.
const UNINDEXED_READS: usize = 8;
/// Keys of a range that are read without a job, if the tables with them are cached.
const CACHED_KEYS: usize = 256;

/// A transaction that was applied in this event, or by an earlier entry of its session.
pub(crate) struct AppliedTxn {
    pub ticket: Ticket,
    pub outcome: SessionOutcome,
    pub kept: Option<KeptTxn>,
}

/// Transactions that are decided, or only read.
#[derive(Default)]
pub(crate) struct Txns {
    /// The general queue, and that of small reads.
    queues: [ReplyQueue; 2],
    /// The replies that wait for a job.
    parked: BTreeMap<JobId, TxnReply>,
    /// The states that are pinned for the further pages of reads.
    paged: WireSnapshots,
}

/// The replies that share one set of limits.
#[derive(Default)]
struct ReplyQueue {
    /// The replies whose job is done. They hold entries, so they continue first.
    resumed: VecDeque<TxnReply>,
    /// The replies that have not begun to read.
    waiting: FairQueue<TxnReply>,
    /// Bytes of the entries in the replies of this turn.
    turn_bytes: usize,
    /// How many of its replies have a job.
    parked: usize,
}

/// A reply that is being built.
struct TxnReply {
    ticket: Ticket,
    txn: Arc<DecodedTxn>,
    /// Whether the transaction has changed something.
    changed: bool,
    /// The sequence number of the state after the transaction, and of that before it. Both are the
    /// same without a change.
    after: SequenceNumber,
    before: SequenceNumber,
    /// The sequence numbers that this reply has pinned.
    pins: Vec<SequenceNumber>,
    stage: ReplyStage,
    /// How old the state is, if the client accepts an old one.
    stale: Option<StaleView>,
    /// Whether it uses the queue of small reads.
    is_small: bool,
}

/// The reply to an applied transaction, at its start.
#[expect(clippy::large_enum_variant, reason = "it is matched at once, and never stored")]
enum Begun {
    /// The transaction has nothing to read.
    Complete(TxnResult),
    Reading(TxnReply),
}

enum ReplyStage {
    /// The compares of a transaction without changes are evaluated here.
    Judge(TxnFacts),
    Read(Reading),
}

struct Reading {
    summary: Arc<TxnSummary>,
    /// `None` during the first [`UNINDEXED_READS`].
    index: Option<Box<IndexedReads>>,
    /// The results of the complete reads.
    results: Vec<OpResult>,
    /// The read after these, once it has begun.
    read: Option<ExecutedRead>,
    /// The parts of `read` that remain.
    pager: Pager,
    /// What `read` has found.
    entries: Vec<Entry>,
    /// The keys of its range after `entries`, as far as they were seen.
    further: u64,
    /// The bytes of all entries so far.
    bytes: usize,
    /// A range returns no further entry after `bytes` has reached this size.
    page_bytes: usize,
    /// A read has ended before its limit, because the reply is full.
    is_cut: bool,
}

/// What a job found.
enum JobResult {
    Answers(Answers),
    Slice(VersionedSlice),
    Count(CountSlice),
    /// Other work had its turn.
    Nothing,
}

type ReadJob = DiskRead<JobResult>;

/// What a reply needs next.
enum Next {
    Continue,
    Read(ReadJob),
    Done(Reply),
}

impl Txns {
    fn queue_of(&mut self, reply: &TxnReply) -> &mut ReplyQueue {
        &mut self.queues[usize::from(reply.is_small)]
    }

    /// The next reply that may continue. Small reads come first.
    fn next(&mut self, cx: &Context) -> Option<TxnReply> {
        let config = cx.replica.config();
        let mut open = self.queues.iter_mut().rev().filter(|queue| queue.may_run(config));
        open.find_map(|queue| queue.resumed.pop_front().or_else(|| queue.waiting.pop_within(cx)))
    }

    /// Answers the transactions that were applied in this event, or begins to read for them.
    pub fn answer(&mut self, cx: &mut Context, applied: Vec<AppliedTxn>) {
        for AppliedTxn { ticket, outcome, kept } in applied {
            if let Err(refused) = regions::check_applied_txn(&cx.replica, &ticket) {
                cx.end(&ticket, refused);
                continue;
            }
            match TxnReply::begin(&mut cx.replica, &ticket, outcome, kept) {
                Ok(Begun::Complete(result)) => cx.end(&ticket, Response::Txn(result)),
                Ok(Begun::Reading(reply)) => self.begin_reply(cx, reply),
                Err(refusal) => cx.end(&ticket, refusal),
            }
        }
    }

    /// Executes a transaction that changes nothing, in the present state.
    pub fn read(
        &mut self,
        cx: &mut Context,
        ticket: Ticket,
        txn: Arc<DecodedTxn>,
        stale: Option<StaleView>,
    ) {
        // One key needs no plan. If it is in memory, it needs no pinned state either.
        let seq = cx.replica.machine().last_seq();
        let mut job = None;
        if let Some((key, keys_only)) = only_key(&txn)
            && cx.admission.is_open(&ticket)
            && self.queues[0].is_free(cx, &ticket)
        {
            match read_key(cx.replica.machine(), key, seq, keys_only) {
                Ok(Lookup::Ready(VersionedSlice { entries, .. })) => {
                    let ops = vec![OpResult::Read { entries, more: false, count: None }];
                    let result = Response::Txn(TxnResult { seq, succeeded: true, ops });
                    self.queues[0].reply(cx, &ticket, aged(cx.now, stale, result));
                    return cx.admission.finish(&ticket);
                }
                Ok(Lookup::Disk(read)) => job = Some(read),
                Err(fault) => return cx.end(&ticket, read_failed(false, &fault)),
            }
        }

        let mut reply = TxnReply {
            ticket,
            txn,
            changed: false,
            after: seq,
            before: seq,
            pins: vec![cx.replica.machine_mut().snapshot()],
            stage: ReplyStage::Judge(TxnFacts::default()),
            stale,
            is_small: false,
        };
        let Some(read) = job else { return self.begin_reply(cx, reply) };

        let mut reading =
            Reading::new(TxnSummary { succeeded: vec![true], deleted: vec![] }.into());
        reading.next_read(&reply.txn);
        reply.stage = ReplyStage::Read(reading);
        self.run(cx, reply, Next::Read(Box::new(|| read().map(JobResult::Slice))));
    }

    /// Reads for a reply now, or lets it wait in the queue for its size.
    fn begin_reply(&mut self, cx: &mut Context, mut reply: TxnReply) {
        if self.queue_of(&reply).is_free(cx, &reply.ticket) {
            return self.run(cx, reply, Next::Continue);
        }
        let estimate = || ReadSize::of_txn(cx.replica.machine(), &reply.txn);
        reply.is_small = cx.admission.classify(&mut reply.ticket, estimate) == ReadSize::Small;
        self.queue_of(&reply).waiting.push(reply.ticket.requester(), reply);
        self.run_waiting(cx);
    }

    /// Continues with the transactions for which the last turn had no bytes left.
    pub fn begin_turn(&mut self, cx: &mut Context) {
        self.queues.iter_mut().for_each(|queue| queue.turn_bytes = 0);
        self.run_waiting(cx);
    }

    /// Releases the states of a finished reply. If further pages will be read, the oldest state
    /// stays pinned, which also keeps the later ones.
    fn release_pins(&mut self, cx: &mut Context, reply: &mut TxnReply) {
        let mut pins = std::mem::take(&mut reply.pins);
        pins.sort_unstable_by(|a, b| b.cmp(a));
        if let (Some(&oldest), ReplyStage::Read(reading)) = (pins.last(), &reply.stage) {
            // A page of the state after a transaction also renews the state before it.
            for seq in [oldest, oldest.prev()] {
                if reply.stale.is_some() && self.paged.begin_use(seq, cx.now) {
                    self.paged.end_use(seq, cx.now);
                }
            }
            if reading.is_cut {
                pins.pop();
                let user = cx.user_of(reply.ticket.caller());
                pins.extend(self.paged.keep(oldest, cx.now, user.map_or("", |user| &user.name)));
            }
        }
        pins.into_iter().for_each(|seq| cx.replica.machine_mut().release_snapshot(seq));
    }

    fn run_waiting(&mut self, cx: &mut Context) {
        while let Some(reply) = self.next(cx) {
            self.run(cx, reply, Next::Continue);
        }
    }

    fn run(&mut self, cx: &mut Context, mut reply: TxnReply, mut next: Next) {
        for _ in 0..SLICES_PER_TURN {
            if matches!(next, Next::Continue) && cx.admission.is_open(&reply.ticket) {
                if let ReplyStage::Read(reading) = &mut reply.stage
                    && reply.txn.is_paged
                {
                    let limits = &cx.replica.config().request_memory;
                    reading.page_bytes = cx.admission.reply_memory.page_bytes(limits);
                }
                next = reply.step(&mut cx.replica, self.paged.oldest());
            }
        }
        let read: ReadJob = match next {
            Next::Read(read) => read,
            Next::Continue if cx.admission.is_open(&reply.ticket) => {
                Box::new(|| Ok(JobResult::Nothing))
            }
            next => {
                self.release_pins(cx, &mut reply);
                if let Next::Done(response) = next {
                    let response = match response {
                        Reply::Done(result) => aged(cx.now, reply.stale, result),
                        refused => refused,
                    };
                    self.queue_of(&reply).reply(cx, &reply.ticket, response);
                }
                return cx.admission.finish(&reply.ticket);
            }
        };
        let job = Box::new(move || Box::new(read()) as JobOutput);
        let job = cx.replica.jobs().submit(JobOwner::of::<Txns>(), Lane::Read, job);
        let queue = self.queue_of(&reply);
        queue.parked += 1;
        // A count reads many slices, and its reply is short.
        queue.waiting.charge(reply.ticket.requester(), SMALL_READ_BYTES);
        self.parked.insert(job, reply);
    }
}

impl ReplyQueue {
    /// Whether a new reply may begin at once.
    fn is_free(&self, cx: &Context, ticket: &Ticket) -> bool {
        !self.has_next(cx) && self.may_run(cx.replica.config()) && cx.has_room_for(ticket)
    }

    /// Sends a reply, and charges its bytes to this turn and to its requester.
    fn reply(&mut self, cx: &mut Context, ticket: &Ticket, reply: Reply) {
        let first = cx.out.len();
        cx.reply(ticket, reply);
        let bytes = cx.out[first..].iter().map(value_bytes).sum();
        self.turn_bytes += bytes;
        self.waiting.charge(ticket.requester(), bytes);
    }

    /// Whether a reply waits for something other than memory.
    fn has_next(&self, cx: &Context) -> bool {
        !self.resumed.is_empty() || self.waiting.has_next_within(cx)
    }

    fn may_run(&self, config: &NodeConfig) -> bool {
        self.turn_bytes < READ_TURN_BYTES && self.parked < config.request_memory.scans
    }
}

impl TxnReply {
    /// Pins the states that the reads need.
    fn begin(
        replica: &mut Replica,
        ticket: &Ticket,
        outcome: SessionOutcome,
        kept: Option<KeptTxn>,
    ) -> Result<Begun, Refusal> {
        let txn = Arc::clone(ticket.txn.as_ref().expect("the ticket of a transaction"));
        let changed = outcome.first_seq <= outcome.last_seq;
        let after = outcome.last_seq;
        let before = if changed { after.prev() } else { after };
        let summary = match kept {
            Some(KeptTxn::Summary(summary)) => summary,
            Some(KeptTxn::Encoded(bytes)) => {
                Arc::new(TxnSummary::decode(&bytes).expect("checked when it was kept"))
            }
            Some(KeptTxn::TooLarge) => {
                let message = "its result is too large to be kept for a retry";
                return Err(failure(ErrorCode::ReplyTooLarge, changed, message));
            }
            Some(KeptTxn::Refused(refusal)) => return Err(txn_refusal(refusal)),
            None => return Err(other_write()),
        };
        let Some(ops) = txn.executed_ops(&summary) else {
            return Err(other_write());
        };
        if !ops.has_reads() {
            return Ok(Begun::Complete(txn.result(after, &summary, Vec::new())));
        }
        let oldest = ops.oldest_snapshot().map(|seq| txn.state_at(replica.rows(), seq));
        let machine = replica.machine_mut();
        let shows_before = ops.has_reads_before_changes();
        let mut pins = Vec::new();
        for seq in [Some(after), Some(before).filter(|_| shows_before && changed), oldest] {
            let Some(seq) = seq else { continue };
            if !machine.snapshot_at(seq) {
                pins.into_iter().for_each(|seq| machine.release_snapshot(seq));
                let message = format!(
                    "sequence number {seq} can no longer be read on this node; if this is a retry, the transaction was applied earlier"
                );
                return Err(failure(ErrorCode::SnapshotTooOld, changed, message));
            }
            pins.push(seq);
        }
        let stage = ReplyStage::Read(Reading::new(summary));
        let ticket = ticket.clone();
        Ok(Begun::Reading(Self {
            ticket,
            txn,
            changed,
            after,
            before,
            pins,
            stage,
            stale: None,
            is_small: false,
        }))
    }

    /// Reads one more slice. `paged` is the oldest state that is pinned for further pages.
    fn step(&mut self, replica: &mut Replica, paged: Option<SequenceNumber>) -> Next {
        // A watch from the floor may need the state before its first change. A stale read cannot
        // rely on the latest floor anyway.
        let oldest = match self.stale {
            Some(_) => {
                let pinned = paged.filter(|seq| *seq >= replica.machine().oldest_readable_seq());
                replica.first_change().prev().min(pinned.unwrap_or(SequenceNumber::MAX))
            }
            None => replica.oldest_readable_seq(),
        };
        let reading = match &mut self.stage {
            ReplyStage::Judge(facts) => {
                match facts.plan(
                    &self.txn,
                    &[],
                    self.txn.is_large,
                    &replica.state_at(self.after, oldest),
                ) {
                    Step::Decided(Ok(Decision { plan, .. })) => {
                        let ops = self.txn.executed_ops(&plan.summary).expect("its own summary");
                        let snapshot =
                            ops.oldest_snapshot().map(|seq| self.txn.state_at(replica.rows(), seq));
                        self.pins
                            .extend(snapshot.filter(|seq| replica.machine_mut().snapshot_at(*seq)));
                        self.stage = ReplyStage::Read(Reading::new(Arc::new(plan.summary)));
                        return Next::Continue;
                    }
                    Step::Decided(Err(refusal)) => {
                        return Next::Done(txn_refusal(refusal).into());
                    }
                    Step::Read(read) => {
                        return Next::Read(Box::new(move || read().map(JobResult::Answers)));
                    }
                }
            }
            ReplyStage::Read(reading) => reading,
        };
        let Some(snapshot) = reading.next_read(&self.txn).map(|read| read.snapshot) else {
            let results = std::mem::take(&mut reading.results);
            return Next::Done(
                Response::Txn(self.txn.result(self.after, &reading.summary, results)).into(),
            );
        };
        let Some(part) = reading.pager.part() else { return Next::Continue };
        let at = match snapshot {
            SequenceNumber::ZERO if part.after => self.after,
            SequenceNumber::ZERO => self.before,
            snapshot => self.txn.state_at(replica.rows(), snapshot),
        };
        match reading.read_slice(replica.machine(), at) {
            Ok(Lookup::Ready(found)) => self.add(found),
            Ok(Lookup::Disk(read)) => Next::Read(read),
            Err(fault) => Next::Done(read_failed(self.changed, &fault).into()),
        }
    }

    fn add(&mut self, found: JobResult) -> Next {
        let mut fits = true;
        match (&mut self.stage, found) {
            (_, JobResult::Nothing) => {}
            (ReplyStage::Judge(facts), JobResult::Answers(answers)) => facts.add(answers),
            (ReplyStage::Read(reading), JobResult::Count(slice)) => {
                reading.further += slice.keys as u64;
                reading.pager.advance(slice.resume);
            }
            (ReplyStage::Read(reading), JobResult::Slice(slice)) => {
                fits = reading.add(slice, self.txn.is_large)
            }
            _ => unreachable!("a stage ends only after its job"),
        }
        if fits {
            return Next::Continue;
        }
        let message = format!(
            "the entries have more than {MAX_MULTI_GET_BYTES} bytes in total: read less in one transaction"
        );
        Next::Done(failure(ErrorCode::ReplyTooLarge, self.changed, message).into())
    }
}

impl Reading {
    fn new(summary: Arc<TxnSummary>) -> Self {
        let results = Vec::new();
        let entries = Vec::new();
        Self {
            summary,
            results,
            index: None,
            read: None,
            pager: Pager::default(),
            entries,
            further: 0,
            bytes: 0,
            page_bytes: MAX_MULTI_GET_BYTES,
            is_cut: false,
        }
    }

    /// Ends the present read if it is complete, and returns the one that continues.
    fn next_read(&mut self, txn: &Txn) -> Option<&ExecutedRead> {
        if self.read.is_none() || self.pager.part().is_none() {
            self.end_read();
            let ops = || txn.executed_ops(&self.summary).expect("its own summary");
            let number = self.results.len();
            let read = if number < UNINDEXED_READS {
                ops().read(number)
            } else {
                self.index.get_or_insert_with(|| IndexedReads::new(&ops()).into()).read(number)
            };
            let read = self.read.insert(read?);
            self.pager = Pager::of_parts(std::mem::take(&mut read.parts));
        }
        self.read.as_ref()
    }

    fn end_read(&mut self) {
        let Some(read) = self.read.take() else { return };
        let entries = std::mem::take(&mut self.entries);
        let further = std::mem::take(&mut self.further);
        self.is_cut |= further > 0 && (read.limit == 0 || entries.len() < read.limit as usize);
        let count = read.count.then_some(entries.len() as u64 + further);
        self.results.push(OpResult::Read { entries, more: further > 0, count });
    }

    /// The next slice of the present part. One entry above the limit shows whether there are more.
    fn read_slice(
        &self,
        machine: &dyn Scanner,
        at: SequenceNumber,
    ) -> Result<Lookup<JobResult>, ReadFault> {
        let read = self.read.as_ref().expect("it has begun");
        let keys = self.pager.slice(at, true, CACHED_KEYS);

        // A single key needs no scan.
        if keys.end.and_then(|end| end.strip_suffix(b"\0")) == Some(keys.start) {
            return Ok(read_key(machine, keys.start, at, read.keys_only)?.map(JobResult::Slice));
        }

        if self.further > 0 {
            return Ok(machine.count(&keys)?.map(JobResult::Count));
        }
        let room = self.page_bytes.saturating_sub(self.bytes);
        let entries = SliceRange {
            limit: entry_limit(read) + 1 - self.entries.len(),
            max_bytes: room.clamp(1, MAX_SCAN_BYTES),
            keys_only: read.keys_only,
            ..keys
        };
        Ok(machine.scan_versioned(&entries)?.map(JobResult::Slice))
    }

    /// Adds a slice. `false`: the result does not fit in a reply. A large transaction leaves the
    /// entries out instead, and its client reads them afterwards.
    fn add(&mut self, slice: VersionedSlice, is_large: bool) -> bool {
        let read = self.read.as_mut().expect("it has begun");
        for mut entry in slice.entries {
            if read.keys_only {
                entry.value = Bytes::new();
            }
            let bytes = entry.reply_bytes();
            let is_full = self.bytes + bytes > MAX_MULTI_GET_BYTES
                || self.bytes >= self.page_bytes && !self.entries.is_empty();
            if is_full && self.entries.is_empty() && !is_large {
                return false;
            }
            if is_full || self.further > 0 || self.entries.len() == entry_limit(read) {
                self.further += 1;
                if read.count {
                    continue;
                }
                self.end_read();
                return true;
            }
            self.bytes += bytes;
            self.entries.push(entry);
        }
        self.pager.advance(slice.resume);
        true
    }
}

/// The key and `keys_only`, if the transaction only reads the present state of one key.
fn only_key(txn: &Txn) -> Option<(&[u8], bool)> {
    let [TxnOp::Read { start, end: None, keys_only, count: false, snapshot, .. }] =
        &txn.then_ops[..]
    else {
        return None;
    };
    (txn.compares.is_empty() && *snapshot == SequenceNumber::ZERO).then_some((start, *keys_only))
}

/// Reads one key as a slice. Its entry always fits in an empty reply.
fn read_key(
    machine: &dyn Scanner,
    key: &[u8],
    at: SequenceNumber,
    keys_only: bool,
) -> Result<Lookup<VersionedSlice>, ReadFault> {
    let found = machine.get_versioned(key, Some(at), !keys_only)?;
    let key = Bytes::copy_from_slice(key);
    Ok(found.map(move |found| {
        let Some((version, value)) = found else { return VersionedSlice::default() };
        let entry = Entry::new(key, version, if keys_only { Bytes::new() } else { value });
        VersionedSlice { entries: vec![entry], ..VersionedSlice::default() }
    }))
}

/// The largest number of entries of a read.
fn entry_limit(read: &ExecutedRead) -> usize {
    match read.limit as usize {
        0 => MAX_SCAN_ENTRIES,
        limit => limit.min(MAX_SCAN_ENTRIES),
    }
}

fn read_failed(changed: bool, fault: &ReadFault) -> Refusal {
    failure(fault_code(fault), changed, fault)
}

fn failure(code: ErrorCode, changed: bool, why: impl std::fmt::Display) -> Refusal {
    if changed {
        let message = format!("the transaction was applied, but its result cannot be read: {why}");
        return Refusal::new(code, proto::Effect::Applied, message);
    }
    Refusal::new(code, proto::Effect::NotApplied, why.to_string())
}

fn other_write() -> Refusal {
    let message = "the transaction was not applied, because its session has used the same sequence number for another write";
    Refusal::new(ErrorCode::BadRequest, proto::Effect::NotApplied, message)
}

impl Feature for Txns {
    fn next_wakeup(&self, cx: &Context) -> Option<Nanos> {
        let places = cx.replica.config().request_memory.scans;
        if self.queues.iter().any(|queue| queue.parked < places && queue.has_next(cx)) {
            return Some(Nanos::ZERO);
        }
        self.paged.next_expiry()
    }

    fn tick(&mut self, cx: &mut Context) {
        // A pin keeps old versions, so a disk that stays full ends all pins. Their reads continue
        // as long as the history has their states.
        let needs_space = cx.replica.space.is_low_for_long() || cx.replica.space.log_is_full();
        for seq in self.paged.expire(if needs_space { Nanos::MAX } else { cx.now }) {
            cx.replica.machine_mut().release_snapshot(seq);
        }
    }

    /// Answers the transactions whose deadline passed, and returns the earliest deadline of the
    /// others. They leave when their job is done.
    fn expire(&mut self, cx: &mut Context) -> Nanos {
        let mut earliest = Nanos::MAX;
        let queued = self.queues.iter();
        let queued = queued.flat_map(|queue| queue.resumed.iter().chain(queue.waiting.iter()));
        for reply in self.parked.values().chain(queued) {
            let ticket = &reply.ticket;
            if ticket.deadline > cx.now {
                earliest = earliest.min(ticket.deadline);
            } else if cx.admission.is_open(ticket) {
                let effect =
                    if reply.changed { proto::Effect::Applied } else { proto::Effect::NotApplied };
                cx.reply(ticket, ticket.expired(cx.now, effect));
            }
        }

        // A reply that waits for memory may never have its turn, and must not keep its pins.
        for mut reply in self.queues[0].waiting.take_if(|it| it.ticket.deadline <= cx.now) {
            self.release_pins(cx, &mut reply);
            cx.admission.forget(&reply.ticket);
        }
        earliest
    }

    /// The job of a reply is done.
    fn job_done(&mut self, cx: &mut Context, done: Completion) {
        let mut reply = self.parked.remove(&done.id).expect("every job belongs to a reply");
        self.queue_of(&reply).parked -= 1;
        reply.ticket.path.until(Stage::ReadJob, cx.now);
        let found = done.output.downcast::<Result<JobResult, ReadFault>>();
        let next = match *found.expect("the output of a reply's job") {
            Ok(found) => reply.add(found),
            Err(fault) => {
                if let ReadFault::Failed(what) = &fault {
                    cx.replica.read_faults_mut().met(cx.now, what);
                }
                Next::Done(read_failed(reply.changed, &fault).into())
            }
        };
        if matches!(next, Next::Continue) {
            self.queue_of(&reply).resumed.push_front(reply);
        } else {
            self.run(cx, reply, next);
        }
        self.run_waiting(cx);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_snapshot_is_not_reported_as_a_disk_fault() {
        let [at, oldest] = [3, 5].map(SequenceNumber);
        let found = [true, false].map(|changed| {
            let response = read_failed(changed, &ReadFault::SnapshotTooOld { at, oldest });
            let error = response.error;
            (error.code, error.effect)
        });
        let code = ErrorCode::SnapshotTooOld;
        assert_eq!(found, [(code, proto::Effect::Applied), (code, proto::Effect::NotApplied)]);
    }
}
