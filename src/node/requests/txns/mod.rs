//! The replies to transactions. The apply step decides a transaction, but only the node with the
//! client executes its reads.
//!
//! ```text
//!  with changes      admission ─▶ log, without the reads ─▶ apply ─▶ summary
//!                    ─▶ pin the states before and after ─▶ reads ─▶ reply
//!  without changes   admission ─▶ read index ─▶ pin the present state
//!                    ─▶ compares ─▶ reads ─▶ reply
//! ```
//!
//! Invariants:
//! - The states are pinned in the event in which the transaction is applied. No flush or compaction
//!   can begin in between, so nothing that the reads need is gone.
//! - If a read fails after changes were applied, the reply says that they were applied.
//! - If a read does not fit in the reply, its state stays pinned. Stale transactions can then read
//!   the other pages, even if the history floor passes that state.

use super::admission::regions;
use super::context::Context;
use super::gates::{self, Gate, STEP_BYTES};
use super::reads::pager::Pager;
use super::reads::size::ReadSize;
use super::reads::snapshot::Snapshot;
use super::reads::{failed, unreadable};
use super::table::{Slot, State, Ticket};
use super::tasks::{self, with};
use beachdb_base::SequenceNumber;
use beachdb_base::limits::{MAX_MULTI_GET_BYTES, MAX_SCAN_BYTES, MAX_SCAN_ENTRIES};
use beachdb_base::limits::{SCAN_SLICE_STEPS, SMALL_READ_BYTES};
use beachdb_base::trace::Stage;
use beachdb_base::txn::{Entry, ExecutedRead, IndexedReads, OpResult, Txn, TxnSummary};
use beachdb_base::txn::{TxnOp, TxnResult};
use beachdb_engine::CountSlice;
use beachdb_env::Lane;
use beachdb_proto::{Effect, ErrorCode, Refusal, Response, found_bytes};
use beachdb_store::apply::txn_refusal;
use beachdb_store::kv::{DiskRead, Lookup, Machine, ReadFault, SliceRange, VersionedSlice};
use beachdb_store::session::{KeptTxn, SessionOutcome};
use beachdb_store::txn::TxnFacts;
use beachdb_store::txn::decoded::DecodedTxn;
use bytes::Bytes;
use std::rc::Rc;
use std::sync::Arc;

mod admit;

pub(crate) use admit::admit;

/// After this many reads, a transaction indexes its operations for the others.
const UNINDEXED_READS: usize = 8;
/// Keys of a range that are read without a job, if the tables with them are cached.
const CACHED_KEYS: usize = 256;

/// Answers a transaction that was applied in this event, or by an earlier entry of its session.
pub(super) fn applied(
    cx: &mut Context,
    ticket: Ticket,
    outcome: SessionOutcome,
    kept: Option<&KeptTxn>,
) {
    if !ticket.is_open() {
        return;
    }

    let has_changed = outcome.first_seq <= outcome.last_seq;
    ticket.set_state(if has_changed { State::Applied } else { State::Local(Stage::Queue) });
    let txn = Arc::clone(ticket.txn().expect("the ticket of a transaction"));
    let after = outcome.last_seq;
    let before = if has_changed { after.prev() } else { after };

    let checked = regions::check_applied_txn(&cx.replica, &ticket);
    let summary = match checked.and_then(|()| summary_of(&ticket, kept)) {
        Ok(summary) => summary,
        Err(refusal) => return cx.finish(&ticket, refusal),
    };
    match txn.executed_ops(&summary).map(|ops| ops.has_reads()) {
        None => cx.finish(&ticket, other_write()),
        Some(false) => cx.finish(&ticket, Response::Txn(txn.result(after, &summary, Vec::new()))),
        Some(true) => tasks::serve(cx, ticket, async move |ticket| {
            let mut reader = Reader::new(ticket, &txn, before, after);
            with(|cx| reader.pin_states(cx, &summary))?;
            gates::enter(Gate::Txns, ticket, |machine| ReadSize::of_txn(machine, &txn)).await;
            // The box keeps the many tasks that wait at the gate small.
            Box::pin(reader.read_all(&summary)).await
        }),
    }
}

/// Which branches a transaction has taken.
fn summary_of(ticket: &Slot, kept: Option<&KeptTxn>) -> Result<Arc<TxnSummary>, Refusal> {
    match kept.ok_or_else(other_write)? {
        KeptTxn::Summary(summary) => Ok(Arc::clone(summary)),
        KeptTxn::Encoded(bytes) => {
            Ok(Arc::new(TxnSummary::decode(bytes).expect("checked when it was kept")))
        }
        KeptTxn::TooLarge => {
            let message = "its result is too large to be kept for a retry";
            Err(unreadable(ticket, ErrorCode::ReplyTooLarge, message))
        }
        KeptTxn::Refused(refusal) => Err(txn_refusal(*refusal)),
    }
}

/// Executes a transaction that changes nothing, in the present state.
pub(super) fn read(cx: &mut Context, ticket: &Ticket, txn: Arc<DecodedTxn>) -> Result<(), Refusal> {
    // One key needs no plan. If it is in memory, it needs no task either.
    if let Some((key, keys_only)) = only_key(&txn)
        && gates::is_free(cx, Gate::Txns, ticket)
    {
        let seq = cx.replica.machine().last_seq();
        let response = move |VersionedSlice { entries, .. }| {
            let ops = vec![OpResult::Read { entries, more: false, count: None }];
            Response::Txn(TxnResult { seq, succeeded: true, ops })
        };
        let found = read_key(cx.replica.machine(), key, seq, keys_only);
        match found.map_err(|fault| failed(cx, ticket, &fault))? {
            Lookup::Ready(found) => {
                let response = response(found);
                cx.gates.charge(Gate::Txns, ticket.requester(), found_bytes(&response));
                cx.finish(ticket, response);
            }
            Lookup::Disk(read) => tasks::serve(cx, Rc::clone(ticket), async move |ticket| {
                gates::enter(Gate::Txns, ticket, |machine| ReadSize::of_txn(machine, &txn)).await;
                Ok(charged(response(read_disk(ticket, read).await?)))
            }),
        }
        return Ok(());
    }

    tasks::serve(cx, Rc::clone(ticket), async move |ticket| {
        let Snapshot(seq) = with(Snapshot::pin_present);
        gates::enter(Gate::Txns, ticket, |machine| ReadSize::of_txn(machine, &txn)).await;
        let reads = async {
            let mut reader = Reader::new(ticket, &txn, seq, seq);
            let summary = reader.compare().await?;
            reader.read_all(&summary).await
        };
        Box::pin(reads).await
    });
    Ok(())
}

/// Builds the reply to one transaction.
struct Reader<'a> {
    ticket: &'a Slot,
    txn: &'a DecodedTxn,
    /// The states before and after the transaction. Both are the same without a change.
    before: SequenceNumber,
    after: SequenceNumber,
    /// The oldest state that is pinned.
    oldest: Snapshot,

    /// The bytes of all entries so far.
    bytes: usize,
    /// A read has ended before its limit, because the reply is full.
    is_cut: bool,
}

impl<'a> Reader<'a> {
    const fn new(
        ticket: &'a Slot,
        txn: &'a DecodedTxn,
        before: SequenceNumber,
        after: SequenceNumber,
    ) -> Self {
        let oldest = Snapshot(after);
        Self { ticket, txn, before, after, oldest, bytes: 0, is_cut: false }
    }

    /// Pins the states that the reads of an applied transaction need.
    fn pin_states(&mut self, cx: &mut Context, summary: &TxnSummary) -> Result<(), Refusal> {
        let ops = self.txn.executed_ops(summary).expect("its own summary");
        let before = ops.has_reads_before_changes().then_some(self.before);
        let named = ops.oldest_snapshot().map(|seq| self.txn.state_at(cx.replica.rows(), seq));

        for seq in [Some(self.after), before, named].into_iter().flatten() {
            let Some(pinned) = Snapshot::pin(cx, seq) else {
                let message = format!(
                    "sequence number {seq} can no longer be read on this node; if this is a retry, \
                     the transaction was applied earlier"
                );
                return Err(unreadable(self.ticket, ErrorCode::SnapshotTooOld, message));
            };
            self.oldest = self.oldest.min(pinned);
        }
        Ok(())
    }

    /// Evaluates the compares of a transaction without changes, and pins the state that it names.
    async fn compare(&mut self) -> Result<TxnSummary, Refusal> {
        let mut facts = TxnFacts::default();
        let summary = loop {
            let step = with(|cx| {
                let state = cx.replica.state_at(self.after, self.oldest_readable(cx));
                facts.plan(self.txn, &[], self.txn.is_large, &state)
            });
            match step {
                Ok(decision) => break decision.map_err(txn_refusal)?.plan.summary,
                Err(read) => facts.add(read_disk(self.ticket, read).await?),
            }
        };

        let ops = self.txn.executed_ops(&summary).expect("its own summary");
        let pin = |seq| with(|cx| Snapshot::pin(cx, self.txn.state_at(cx.replica.rows(), seq)));
        if let Some(pinned) = ops.oldest_snapshot().and_then(pin) {
            self.oldest = self.oldest.min(pinned);
        }
        Ok(summary)
    }

    /// The oldest state that the transaction may name.
    fn oldest_readable(&self, cx: &Context) -> SequenceNumber {
        if self.ticket.stale.get().is_none() {
            return cx.replica.oldest_readable_seq();
        }
        // A watch from the floor may need the state before its first change. A stale read cannot
        // rely on the latest floor anyway.
        let readable = cx.replica.machine().oldest_readable_seq();
        let pinned = cx.page_pins.txns.oldest().filter(|seq| *seq >= readable);
        cx.replica.first_change().prev().min(pinned.unwrap_or(SequenceNumber::MAX))
    }

    /// Executes the reads of the branches that the transaction has taken.
    async fn read_all(&mut self, summary: &TxnSummary) -> Result<Response, Refusal> {
        let ops = self.txn.executed_ops(summary).expect("its own summary");
        let mut index = None;
        let mut results = Vec::new();
        while let Some(read) = match results.len() {
            number @ ..UNINDEXED_READS => ops.read(number),
            number => index.get_or_insert_with(|| Box::new(IndexedReads::new(&ops))).read(number),
        } {
            results.push(self.read(read).await?);
        }

        with(|cx| {
            // A page of the state after a transaction also renews the state before it.
            for seq in [self.oldest.0, self.oldest.0.prev()] {
                if self.ticket.stale.get().is_some() && cx.page_pins.txns.begin_use(seq, cx.now) {
                    cx.page_pins.txns.end_use(seq, cx.now);
                }
            }
            // The oldest state also keeps the later ones.
            if self.is_cut {
                self.oldest.keep(cx, self.ticket, |pages| &mut pages.txns);
            }
        });
        Ok(charged(Response::Txn(self.txn.result(self.after, summary, results))))
    }

    /// Executes one read. One entry above its limit shows whether there are more.
    async fn read(&mut self, mut read: ExecutedRead) -> Result<OpResult, Refusal> {
        let mut pager = Pager::of_parts(std::mem::take(&mut read.parts));
        let mut entries = Vec::new();
        // The keys of the range after `entries`, as far as they were seen.
        let mut further = 0;

        while let Some(part) = pager.part().filter(|_| further == 0 || read.count) {
            let at = match read.snapshot {
                SequenceNumber::ZERO if part.after => self.after,
                SequenceNumber::ZERO => self.before,
                named => with(|cx| self.txn.state_at(cx.replica.rows(), named)),
            };
            let keys = pager.slice(at, true, CACHED_KEYS);
            let is_one_key = keys.end.and_then(|end| end.strip_suffix(b"\0")) == Some(keys.start);
            if further > 0 && !is_one_key {
                let steps = |it: &CountSlice| examined(it.keys, &it.resume);
                let counted = self.look_up(steps, |machine| machine.count(&keys)).await?;
                further += counted.keys as u64;
                pager.advance(counted.resume);
                continue;
            }

            let page_bytes = with(|cx| self.page_bytes(cx));
            let range = SliceRange {
                limit: entry_limit(&read) + 1 - entries.len(),
                max_bytes: page_bytes.saturating_sub(self.bytes).clamp(1, MAX_SCAN_BYTES),
                keys_only: read.keys_only,
                ..keys
            };
            let steps = |it: &VersionedSlice| examined(it.entries.len(), &it.resume);
            let slice = self.look_up(steps, |machine| match is_one_key {
                true => read_key(machine, keys.start, at, read.keys_only),
                false => machine.scan_versioned(&range),
            });
            let slice = slice.await?;

            for mut entry in slice.entries {
                if read.keys_only {
                    entry.value = Bytes::new();
                }
                let bytes = entry.reply_bytes();
                let is_full = self.bytes + bytes > MAX_MULTI_GET_BYTES
                    || self.bytes >= page_bytes && !entries.is_empty();
                // A large transaction leaves the entries out, and its client reads them afterwards.
                if is_full && entries.is_empty() && !self.txn.is_large {
                    return Err(too_large(self.ticket));
                }
                if is_full || further > 0 || entries.len() == entry_limit(&read) {
                    further += 1;
                } else {
                    self.bytes += bytes;
                    entries.push(entry);
                }
            }
            pager.advance(slice.resume);
        }

        self.is_cut |= further > 0 && (read.limit == 0 || entries.len() < read.limit as usize);
        let count = read.count.then_some(entries.len() as u64 + further);
        Ok(OpResult::Read { entries, more: further > 0, count })
    }

    /// A range returns no further entry after the reply has reached this size.
    fn page_bytes(&self, cx: &Context) -> usize {
        match self.txn.is_paged {
            true => cx.admission.reply_memory.page_bytes(&cx.replica.config().request_memory),
            false => MAX_MULTI_GET_BYTES,
        }
    }

    /// Reads one slice, from memory or in a job. `steps` estimates the entries that it has
    /// examined.
    async fn look_up<T: Send + 'static>(
        &self,
        steps: fn(&T) -> usize,
        find: impl FnOnce(&Machine) -> Result<Lookup<T>, ReadFault>,
    ) -> Result<T, Refusal> {
        if with(gates::is_spent) {
            gates::pause().await;
        }

        let ticket = self.ticket;
        match with(|cx| find(cx.replica.machine()).map_err(|fault| failed(cx, ticket, &fault)))? {
            Lookup::Ready(found) => {
                with(|cx| gates::charge(cx, (1 + steps(&found)) * STEP_BYTES));
                Ok(found)
            }
            Lookup::Disk(read) => read_disk(ticket, read).await,
        }
    }
}

/// The entries that a slice counts as. One that has stopped early may have passed many deleted
/// keys.
fn examined(found: usize, resume: &Option<Vec<u8>>) -> usize {
    found.clamp(if resume.is_some() { CACHED_KEYS } else { 0 }, SCAN_SLICE_STEPS)
}

/// Runs a read as a job. The budget bounds the number of such jobs.
async fn read_disk<T: Send + 'static>(ticket: &Slot, read: DiskRead<T>) -> Result<T, Refusal> {
    // A count reads many slices, and its reply is short.
    with(|cx| gates::charge_job(cx, SMALL_READ_BYTES));
    let found = tasks::job(Lane::Read, read).await;
    with(|cx| {
        ticket.spent(Stage::ReadJob, cx.now);
        found.map_err(|fault| failed(cx, ticket, &fault))
    })
}

/// Charges a reply to the gate of the running task.
fn charged(response: Response) -> Response {
    with(|cx| gates::charge(cx, found_bytes(&response)));
    response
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
    machine: &Machine,
    key: &[u8],
    at: SequenceNumber,
    keys_only: bool,
) -> Result<Lookup<VersionedSlice>, ReadFault> {
    let found = machine.get_versioned(key, Some(at), if keys_only { 0 } else { usize::MAX })?;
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

fn too_large(ticket: &Slot) -> Refusal {
    let message = format!(
        "the entries have more than {MAX_MULTI_GET_BYTES} bytes in total: read less in one \
         transaction"
    );
    unreadable(ticket, ErrorCode::ReplyTooLarge, message)
}

fn other_write() -> Refusal {
    let message = "the transaction was not applied, because its session has used the same sequence number for another write";
    Refusal::new(ErrorCode::BadRequest, Effect::NotApplied, message)
}
