//! [`Reads`]: the path of a read. It is turn → read index → applied that far → memory, or a job on
//! the disk lane → reply.
//!
//! The path is the same in every role, but a follower's Raft asks the leader for the read index. If
//! the leader does not answer within an election timeout, or stops leading, the round's reads wait
//! for the [next leader](next_leader).
//!
//! The reads that arrive during a round of read index form the next round. It begins after the
//! reply, or after a short pause if the leader is far away.
//!
//! [`scans`] proceed in slices. A read of several keys that waits for the disk keeps the values
//! that it found in memory. No further one begins while such reads hold
//! [`multi_get_bytes`](beachdb_base::limits::RequestMemory::multi_get_bytes).
//!
//! A turn answers about [`READ_TURN_BYTES`]. Reads that have to wait for a later turn, for memory,
//! or for the [`disk`] are in [`FairQueue`]s, so large reads delay neither another user's reads nor
//! [small](size) reads.
//!
//! A stale read skips the read index and the wait for it. It sees the applied state, and its reply
//! reports the [age](crate::requests::freshness) of that state. After a restart, it is refused
//! until the node has applied everything that it knows to be committed.

use self::disk::{DiskReads, Parked};
use crate::Action;
use crate::NodeConfig;
use crate::replica::apply::decoded::DecodedTxn;
use crate::replica::machine::{DiskRead, Lookup, ReadFault, Versioned};
use crate::requests::admission::fair_queue::FairQueue;
use crate::requests::admission::{Arrival, BusyReason, Ticket};
use crate::requests::admission::{access, regions};
use crate::requests::barrier;
use crate::requests::context::Context;
use crate::requests::feature::Feature;
use crate::requests::freshness::StaleView;
use crate::requests::leadership;
use crate::requests::leases::LeaseQuery;
use crate::requests::leases::listings::Listings;
use crate::requests::reads::wire_snapshots::WireSnapshots;
use crate::requests::txns::Txns;
use beachdb_base::breakdown::Breakdown;
use beachdb_base::limits::{MAX_MULTI_GET_BYTES, READ_TURN_BYTES, SCAN_TURN_STEPS};
use beachdb_base::memory::allocated_bytes;
use beachdb_base::trace::Stage;
use beachdb_base::txn::TxnResult;
use beachdb_base::{LogIndex, Nanos, ReplicaId, SequenceNumber};
use beachdb_env::Completion;
use beachdb_proto::{ErrorCode, MultiGetReply, MultiGetRequest, Response, ScanRequest};
use beachdb_proto::{Refusal, Reply, found_bytes};
use beachdb_raft::ReadId;
use next_leader::NextLeader;
use scans::{ScanPlan, Scans};
use size::ReadSize;
use std::collections::VecDeque;
use std::sync::Arc;

pub mod disk;
mod next_leader;
pub mod pager;
mod scans;
pub mod size;
pub mod wire_snapshots;

/// The bytes that a key of a MULTI_GET counts as, in addition to its value. So a turn looks up as
/// many keys as its scans examine. A read that waits for the disk also takes memory.
const KEY_BYTES: usize = READ_TURN_BYTES / SCAN_TURN_STEPS;

/// Scans, reads of several keys, and disk reads always pass through a queue. They are classified
/// only if it has at least this many.
const LONG_QUEUE: usize = 32;

/// Most rounds in flight.
const MAX_ROUNDS: usize = 32;

/// The operation of a read.
#[derive(Debug)]
pub(crate) enum ReadWork {
    Get {
        key: Box<[u8]>,
        snapshot: SequenceNumber,
    },
    MultiGet {
        keys: Vec<Box<[u8]>>,
        snapshot: SequenceNumber,
    },
    Scan(Box<ScanPlan>),
    /// A transaction without changes.
    Txn(Arc<DecodedTxn>),
    /// Only the last sequence number.
    LastSeq,
    Leases(LeaseQuery),
}

impl ReadWork {
    pub fn multi_get(request: &MultiGetRequest<'_>) -> Self {
        let keys = request.keys().map(Box::from).collect();
        Self::MultiGet { keys, snapshot: request.snapshot }
    }

    pub fn scan(request: &ScanRequest<'_>) -> Self {
        Self::Scan(Box::new(ScanPlan::new(request)))
    }

    /// The memory of a read whose request has `request_bytes`.
    fn memory_bytes(&self, request_bytes: usize) -> usize {
        match self {
            Self::MultiGet { keys, .. } => {
                keys.iter().map(|key| size_of_val(key) + allocated_bytes(key)).sum()
            }
            Self::Txn(txn) => txn.bytes,
            // A scan of a prefix also holds the end of the prefix.
            Self::Scan(_) => 2 * request_bytes,
            Self::Get { .. } | Self::LastSeq | Self::Leases(_) => request_bytes,
        }
    }
}

/// A round of read index.
#[derive(Debug)]
struct Round {
    id: ReadId,
    /// The leader when the round began, if one was known.
    leader: Option<ReplicaId>,
    begun_at: Nanos,
    answered_at: Nanos,
    answer: Answer,
    reads: Vec<(Ticket, ReadWork)>,
}

#[derive(Clone, Copy, Debug)]
enum Answer {
    Waiting,
    Index(LogIndex),
    NotLeader,
}

impl Round {
    /// Attributes the time of one of the round's reads to stages, up to `now`.
    fn account(&self, now: Nanos, path: &mut Breakdown) {
        path.until(Stage::Queue, self.begun_at);
        if matches!(self.answer, Answer::Waiting) {
            return path.until(Stage::Replicate, now);
        }
        path.until(Stage::Replicate, self.answered_at);
        path.until(Stage::Apply, now);
    }
}

/// The features that execute some kinds of reads, once a read's turn has come.
pub(super) struct Others<'a> {
    pub txns: &'a mut Txns,
    pub listings: &'a mut Listings,
}

/// The reads that are admitted and not answered, and the snapshots pinned for the next pages.
#[derive(Default)]
pub(crate) struct Reads {
    /// The reads that have arrived since the last round began.
    turn: Vec<(Ticket, ReadWork)>,
    /// The stale reads of this turn.
    stale: Vec<(Ticket, ReadWork)>,
    /// The reads that wait for a turn with bytes left or for memory, each with whether it is stale.
    backlog: FairQueue<(Ticket, ReadWork, bool)>,
    /// Bytes of the values in the replies of this turn.
    turn_bytes: usize,
    /// The rounds in flight, oldest first.
    rounds: VecDeque<Round>,
    last_round: u64,
    /// The reads of `turn` had a leader that did not answer.
    next_leader: NextLeader,
    /// The reads of several keys that have not begun.
    multi_gets: FairQueue<(Ticket, ReadWork, Option<StaleView>)>,
    /// The bytes that the reads of several keys have examined in this turn.
    examined_bytes: usize,
    /// The bytes held by the reads of several keys that wait for the disk.
    held_bytes: usize,
    scans: Scans,
    disk: DiskReads,
}

impl Reads {
    fn add(&mut self, ticket: Ticket, work: ReadWork, is_stale: bool) {
        if is_stale {
            return self.stale.push((ticket, work));
        }
        if self.turn.is_empty() && self.rounds.is_empty() {
            self.next_leader.clear();
        }
        self.turn.push((ticket, work));
    }

    /// Makes a read of leases stale, if it has arrived in this turn. A released `Request` has no
    /// flag for that.
    pub fn end_wait(&mut self, origin: crate::Origin) {
        self.stale.extend(self.turn.pop_if(|(ticket, work)| {
            ticket.origin == origin && matches!(work, ReadWork::Leases(_))
        }));
    }

    /// Raft's answer to a round: the index to wait for, or that this node does not lead.
    pub fn ready(&mut self, now: Nanos, id: ReadId, index: Option<LogIndex>) {
        // An index also serves the reads of earlier rounds, whose replies may be lost.
        for round in &mut self.rounds {
            let is_earlier = round.id.0 < id.0 || beachdb_base::planted!(IndexServesLaterReads);
            let is_meant = round.id == id || is_earlier && index.is_some();
            if is_meant && !matches!(round.answer, Answer::Index(_)) {
                round.answered_at = now;
                round.answer = index.map_or(Answer::NotLeader, Answer::Index);
            }
        }
    }

    /// The number of reads that wait for the disk.
    pub fn parked(&self) -> usize {
        self.disk.len()
    }

    pub fn scans(&self) -> usize {
        self.scans.len()
    }

    /// The states that are pinned for the next pages of scans.
    pub const fn wire_snapshots(&self) -> &WireSnapshots {
        self.scans.wire()
    }

    fn may_hold_more(&self, config: &NodeConfig) -> bool {
        self.held_bytes < config.request_memory.multi_get_bytes
    }

    /// When the next round may begin; `None` if no read needs one, or too many are in flight.
    fn next_round_at(&self, cx: &Context) -> Option<Nanos> {
        if self.turn.is_empty() || self.rounds.len() == MAX_ROUNDS {
            return None;
        }
        let pause_ns = cx.replica.config().raft.pipeline_pause_ns();
        Some(self.rounds.back().map_or(Nanos::ZERO, |newest| newest.begun_at.plus(pause_ns)))
    }

    fn needs_round(&self, cx: &Context) -> bool {
        self.next_round_at(cx).is_some_and(|at| at <= cx.now)
    }

    /// Whether a turn would find something to do without any event.
    pub fn has_runnable(&self, cx: &Context) -> bool {
        let config = cx.replica.config();
        self.backlog.has_next_within(cx)
            || !self.stale.is_empty()
            || self.scans.has_runnable(cx)
            || self.disk.has_runnable(cx)
            || self.multi_gets.has_next_within(cx) && self.may_hold_more(config)
            || self.needs_round(cx)
                && !leadership::reads_wait(cx)
                && self.next_leader.ask_at().is_none()
    }

    /// Serves the stale reads and the decided round. Returns the next round, if one begins. The
    /// caller asks Raft for its read index.
    pub(super) fn begin_turn(
        &mut self,
        cx: &mut Context,
        others: &mut Others<'_>,
    ) -> Option<ReadId> {
        self.turn_bytes = 0;
        self.serve_stale(cx, others);
        self.finish_rounds(cx, others);
        if !self.needs_round(cx) || !self.next_leader.may_ask(cx) {
            return None;
        }
        self.last_round += 1;
        let id = ReadId(self.last_round);
        self.rounds.push_back(Round {
            id,
            leader: cx.replica.raft().leader(),
            begun_at: cx.now,
            answered_at: cx.now,
            answer: Answer::Waiting,
            reads: std::mem::take(&mut self.turn),
        });
        Some(id)
    }

    /// Serves the new round if Raft has answered at once, and then a turn's share of the reads that
    /// wait. Gets come before scans, because they are short.
    pub(super) fn end_turn(&mut self, cx: &mut Context, others: &mut Others<'_>) {
        self.finish_rounds(cx, others);
        self.serve_backlog(cx, others);
        self.run_multi_gets(cx, others);
        self.scans.run(cx, &mut self.disk);
    }

    /// The data directory is in doubt. After the handover, this node hears no leader any more, so
    /// it refuses the reads that need one.
    pub fn answer_in_doubt(&mut self, cx: &mut Context) {
        if !cx.replica.space.data_dir.has_left_cluster() || cx.replica.confirms_reads_alone() {
            return;
        }
        for ticket in self.take_unconfirmed() {
            cx.end(&ticket, cx.refuse_in_doubt(ticket.opcode));
        }
    }

    /// Takes out the reads that wait for a read index, or for its entries.
    pub fn take_unconfirmed(&mut self) -> Vec<Ticket> {
        let asked = self.rounds.drain(..).flat_map(|round| round.reads);
        asked.chain(std::mem::take(&mut self.turn)).map(|(ticket, _)| ticket).collect()
    }

    #[inline]
    pub fn admit(
        &mut self,
        cx: &mut Context,
        arrival: &Arrival,
        work: ReadWork,
        is_stale: bool,
    ) -> Result<(), Refusal> {
        let estimate = || ReadSize::of_work(cx.replica.machine(), &work);
        let size = cx.admission.has_many_large_reads().then(estimate);
        let bytes = work.memory_bytes(arrival.bytes);
        let ticket = cx.admission.admit_decoded(cx.now, arrival, bytes, size)?;
        self.add(ticket, work, is_stale);
        Ok(())
    }

    /// Serves the stale reads, which need no read index.
    fn serve_stale(&mut self, cx: &mut Context, others: &mut Others<'_>) {
        let lack = cx.replica.lacks_replay();
        for (mut ticket, work) in std::mem::take(&mut self.stale) {
            match lack {
                None => self.serve_or_defer(cx, others, (&mut ticket, work, true)),
                Some(lack) => {
                    let refused = cx.refuse_stale(ticket.opcode, lack);
                    cx.end(&ticket, refused);
                }
            }
        }
    }

    /// Serves a read now, unless the turn has no bytes left, other reads wait, or memory is short.
    #[inline]
    fn serve_or_defer(
        &mut self,
        cx: &mut Context,
        others: &mut Others<'_>,
        (ticket, work, is_stale): (&mut Ticket, ReadWork, bool),
    ) {
        if self.turn_bytes < READ_TURN_BYTES && self.backlog.is_empty() && cx.has_room_for(ticket) {
            self.serve(cx, others, (ticket, work, is_stale));
        } else {
            cx.admission.classify(ticket, || ReadSize::of_work(cx.replica.machine(), &work));
            self.backlog.push(ticket.requester(), (ticket.clone(), work, is_stale));
        }
    }

    /// Serves deferred reads while the turn has bytes left. So a thousand pipelined gets of large
    /// values take many turns. Between them, the driver sends replies, closes slow readers, and
    /// receives messages from other nodes.
    fn serve_backlog(&mut self, cx: &mut Context, others: &mut Others<'_>) {
        while self.turn_bytes < READ_TURN_BYTES
            && let Some((mut ticket, work, is_stale)) = self.backlog.pop_within(cx)
        {
            if cx.admission.is_open(&ticket) {
                let requester = ticket.requester();
                let bytes = self.serve(cx, others, (&mut ticket, work, is_stale));
                self.backlog.charge(requester, bytes);
            } else {
                cx.admission.forget(&ticket);
            }
        }
    }

    /// Serves a read, and returns the bytes of the values in its reply. A read of several keys
    /// waits for its turn.
    fn serve(
        &mut self,
        cx: &mut Context,
        others: &mut Others<'_>,
        (ticket, work, is_stale): (&mut Ticket, ReadWork, bool),
    ) -> usize {
        let stale = is_stale.then(|| cx.freshness.view(&cx.replica, cx.now));
        let first = cx.out.len();
        let queued = match work {
            ReadWork::MultiGet { .. } => self.multi_gets.len() + self.disk.len(),
            ReadWork::Scan(_) => self.scans.queued(),
            _ => 0,
        };
        if queued >= LONG_QUEUE {
            cx.admission.classify(ticket, || ReadSize::of_work(cx.replica.machine(), &work));
        }
        if matches!(work, ReadWork::MultiGet { .. }) {
            self.multi_gets.push(ticket.requester(), (ticket.clone(), work, stale));
        } else {
            self.serve_now(cx, others, ticket, work, stale);
        }
        let bytes = cx.out[first..].iter().map(value_bytes).sum();
        self.turn_bytes += bytes;
        bytes
    }

    /// Serves reads of several keys, until the turn has no bytes left or the parked ones hold too
    /// much memory.
    fn run_multi_gets(&mut self, cx: &mut Context, others: &mut Others<'_>) {
        self.examined_bytes = 0;
        while self.examined_bytes < READ_TURN_BYTES && self.may_hold_more(cx.replica.config()) {
            let Some((mut ticket, work, stale)) = self.multi_gets.pop_within(cx) else { return };
            if cx.must_wait(&mut ticket, |machine| ReadSize::of_work(machine, &work)) {
                self.multi_gets.push(ticket.requester(), (ticket, work, stale));
            } else if cx.admission.is_open(&ticket) {
                let requester = ticket.requester();
                let before = self.examined_bytes;
                self.serve_now(cx, others, &mut ticket, work, stale);
                self.multi_gets.charge(requester, self.examined_bytes - before);
            } else {
                cx.admission.finish(&ticket);
            }
        }
    }

    /// Serves a read from what is applied now.
    fn serve_now(
        &mut self,
        cx: &mut Context,
        others: &mut Others<'_>,
        ticket: &mut Ticket,
        work: ReadWork,
        stale: Option<StaleView>,
    ) {
        ticket.path.until(Stage::Queue, cx.now);
        if ticket.deadline <= cx.now {
            return cx.end_expired(ticket);
        }
        let checked = access::check_read_again(cx, ticket, &work)
            .and_then(|()| barrier::check_read(cx, ticket.opcode, &work, stale.is_some()));
        if let Err(denied) = checked.and_then(|()| regions::check_read_region(cx, ticket, &work)) {
            return cx.end(ticket, denied);
        }
        match work {
            ReadWork::Get { key, snapshot } => self.get(cx, ticket, &key, snapshot, stale),
            ReadWork::MultiGet { keys, snapshot } => {
                self.multi_get(cx, ticket.clone(), &keys, snapshot, stale);
            }
            ReadWork::Scan(plan) => self.scans.begin(cx, ticket.clone(), plan, stale),
            ReadWork::Txn(txn) => others.txns.read(cx, ticket.clone(), txn, stale),
            ReadWork::LastSeq => {
                let seq = cx.replica.machine().last_seq();
                let result = TxnResult { seq, succeeded: true, ops: Vec::new() };
                cx.end(ticket, aged(cx.now, stale, Response::Txn(result)));
            }
            ReadWork::Leases(query) => others.listings.read(cx, ticket.clone(), query),
        }
    }

    /// Serves or defers the reads of the decided rounds, in order.
    fn finish_rounds(&mut self, cx: &mut Context, others: &mut Others<'_>) {
        let applied = cx.replica.machine().applied().0;
        let is_enough = beachdb_base::planted!(ReadBeforeApplied) || reads_what_is_applied(cx);
        let decided = |round: &mut Round| match round.answer {
            Answer::Waiting => false,
            Answer::Index(index) => index <= applied || is_enough,
            Answer::NotLeader => true,
        };
        while let Some(round) = self.rounds.pop_front_if(decided) {
            self.finish_round(cx, others, round);
        }
    }

    fn finish_round(&mut self, cx: &mut Context, others: &mut Others<'_>, mut round: Round) {
        let is_refused = matches!(round.answer, Answer::NotLeader);
        if is_refused
            && (leadership::reads_wait(cx) || self.next_leader.asks_again(cx, round.leader))
        {
            round.reads.append(&mut self.turn);
            self.turn = round.reads;
            return;
        }
        if !is_refused {
            self.next_leader.clear();
        }
        let mut reads = std::mem::take(&mut round.reads);
        for (mut ticket, work) in reads.drain(..) {
            round.account(cx.now, &mut ticket.path);
            if ticket.deadline <= cx.now {
                cx.end_expired(&ticket);
            } else if is_refused {
                let refused = cx.refuse_unanswered(ticket.opcode, round.leader);
                cx.end(&ticket, refused);
            } else {
                self.serve_or_defer(cx, others, (&mut ticket, work, false));
            }
        }
        if self.turn.capacity() == 0 {
            self.turn = reads;
        }
    }

    /// Submits the reads that wait for the disk. It runs at the end of the turn, so that the
    /// skipped reads are among them. A get whose client no longer waits is dropped.
    pub fn submit_queued(&mut self, cx: &mut Context) {
        while let Some((parked, job)) = self.disk.next_queued(cx) {
            match parked {
                Parked::Get { ticket, .. } if !cx.admission.is_open(&ticket) => {
                    cx.admission.forget(&ticket)
                }
                Parked::MultiGet { ticket, bytes, .. } if !cx.admission.is_open(&ticket) => {
                    self.held_bytes -= bytes;
                    cx.admission.forget(&ticket);
                }
                // The job of a scan is not dropped here. It may hold the last reference to a
                // memtable, which would block the loop for milliseconds.
                parked => self.disk.submit(&mut cx.replica, parked, job),
            }
        }
    }

    fn get(
        &mut self,
        cx: &mut Context,
        ticket: &mut Ticket,
        key: &[u8],
        snapshot: SequenceNumber,
        stale: Option<StaleView>,
    ) {
        let at = match check_snapshot(cx, self.scans.wire(), snapshot, stale) {
            Ok(at) => at,
            Err(response) => return cx.end(ticket, response),
        };
        let applied = at.unwrap_or_else(|| cx.replica.machine().last_seq());
        match cx.replica.machine().get(key, at) {
            Ok(Lookup::Ready(found)) => {
                cx.end(ticket, aged(cx.now, stale, value(found, applied)));
            }
            Ok(Lookup::Disk(job)) => {
                if self.disk.len() >= LONG_QUEUE {
                    let estimate = || ReadSize::of_key(cx.replica.machine(), key, snapshot);
                    cx.admission.classify(ticket, estimate);
                }
                let ticket = ticket.clone();
                self.disk.park(&mut cx.replica, Parked::Get { ticket, applied, stale }, job)
            }
            Err(fault) => cx.end(ticket, failed(ticket, &fault)),
        }
    }

    /// Reads all keys at one sequence number. One job reads those that are not in memory.
    fn multi_get(
        &mut self,
        cx: &mut Context,
        ticket: Ticket,
        keys: &[Box<[u8]>],
        snapshot: SequenceNumber,
        stale: Option<StaleView>,
    ) {
        let at = match check_snapshot(cx, self.scans.wire(), snapshot, stale) {
            Ok(at) => at.unwrap_or_else(|| cx.replica.machine().last_seq()),
            Err(response) => return cx.end(&ticket, response),
        };
        let mut gathered = Gathered::default();
        let looked = self.gather_from_memory(cx, &ticket, keys, at, &mut gathered);
        let bytes = gathered.bytes + keys.len() * KEY_BYTES;
        self.examined_bytes += bytes;
        if let Err(response) = looked {
            return cx.end(&ticket, response);
        }
        if gathered.reads.is_empty() {
            let answer = Response::Values(MultiGetReply { at, values: gathered.values });
            return cx.end(&ticket, aged(cx.now, stale, answer));
        }
        self.held_bytes += bytes;
        let parked = Parked::MultiGet { ticket, at, stale, bytes };
        self.disk.park(&mut cx.replica, parked, move || gathered.finish());
    }

    /// Gathers the values of `keys` that are in memory, and the disk reads for the rest. An error
    /// is the reply.
    fn gather_from_memory(
        &self,
        cx: &Context,
        ticket: &Ticket,
        keys: &[Box<[u8]>],
        at: SequenceNumber,
        gathered: &mut Gathered,
    ) -> Result<(), Refusal> {
        for (place, key) in keys.iter().enumerate() {
            let found = match cx.replica.machine().get(key, Some(at)) {
                Ok(Lookup::Ready(found)) => found,
                Ok(Lookup::Disk(read)) => {
                    gathered.reads.push((place, read));
                    None
                }
                Err(fault) => return Err(failed(ticket, &fault)),
            };
            if !gathered.fits(&found) {
                return Err(too_large(ticket));
            }
            gathered.values.push(found);
        }
        Ok(())
    }
}

/// The bytes of the values that an action carries.
pub(super) fn value_bytes(action: &Action) -> usize {
    let Action::Reply { reply: Reply::Done(response), .. } = action else { return 0 };
    found_bytes(response)
}

/// The values of a MULTI_GET; `None`: they do not fit in a reply.
type Values = Option<Vec<Option<Versioned>>>;

/// The values that were gathered for one reply.
#[derive(Default)]
struct Gathered {
    values: Vec<Option<Versioned>>,
    bytes: usize,
    /// The reads of the values on the disk, with their positions in `values`.
    reads: Vec<(usize, DiskRead<Option<Versioned>>)>,
}

impl Gathered {
    fn fits(&mut self, found: &Option<Versioned>) -> bool {
        self.bytes += found.as_ref().map_or(0, |(_, value)| value.len());
        self.bytes <= MAX_MULTI_GET_BYTES
    }

    /// Reads what is on the disk.
    fn finish(mut self) -> Result<Values, ReadFault> {
        for (place, read) in std::mem::take(&mut self.reads) {
            let found = read()?;
            if !self.fits(&found) {
                return Ok(None);
            }
            self.values[place] = found;
        }
        Ok(Some(self.values))
    }
}

/// Adds the age of the state to the reply of a stale read.
pub(super) fn aged(now: Nanos, stale: Option<StaleView>, answer: Response) -> Reply {
    Reply::Done(match stale {
        Some(view) => Response::Stale { staleness: view.staleness(now), answer: Box::new(answer) },
        None => answer,
    })
}

fn value(found: Option<Versioned>, applied: SequenceNumber) -> Response {
    match found {
        Some((seq, value)) => Response::Value { seq, applied, value },
        None => Response::NotFound { applied },
    }
}

fn too_large(ticket: &Ticket) -> Refusal {
    let message = format!(
        "the values have more than {MAX_MULTI_GET_BYTES} bytes in total: read fewer keys at a time. To read all of them \
         at the same sequence number, use a snapshot"
    );
    ticket.refusal(ErrorCode::ReplyTooLarge, message)
}

fn failed(ticket: &Ticket, fault: &ReadFault) -> Refusal {
    ticket.refusal(fault_code(fault), fault.to_string())
}

pub(super) const fn fault_code(fault: &ReadFault) -> ErrorCode {
    match fault {
        ReadFault::SnapshotTooOld { .. } => ErrorCode::SnapshotTooOld,
        ReadFault::Failed(_) => ErrorCode::ReadError,
    }
}

impl Feature for Reads {
    fn next_wakeup(&self, cx: &Context) -> Option<Nanos> {
        if self.has_runnable(cx) {
            return Some(Nanos::ZERO);
        }
        let next_try = match (self.next_round_at(cx), self.next_leader.ask_at()) {
            (Some(at), Some(ask_at)) => Some(at.max(ask_at)),
            (Some(at), None) if at > cx.now => Some(at),
            _ => None,
        };
        next_try.into_iter().chain(self.scans.wire().next_expiry()).min()
    }

    fn tick(&mut self, cx: &mut Context) {
        self.scans.release_expired(cx);
    }

    /// Answers the reads whose deadline passed, and returns the earliest deadline of the others. A
    /// read with a job leaves when the job is done, and a running scan leaves at its next slice.
    fn expire(&mut self, cx: &mut Context) -> Nanos {
        self.scans.expire_fresh(cx);
        let mut earliest = Nanos::MAX;
        let mut has_passed = |ticket: &Ticket| {
            let passed = ticket.deadline <= cx.now;
            if !passed {
                earliest = earliest.min(ticket.deadline);
            }
            passed
        };
        let Self { turn, stale, backlog, rounds, multi_gets, scans, disk, .. } = self;
        let mut gone: Vec<Ticket> = Vec::new();
        for round in rounds {
            let passed = round.reads.extract_if(.., |(ticket, _)| has_passed(ticket));
            for (mut ticket, _) in passed.collect::<Vec<_>>() {
                round.account(cx.now, &mut ticket.path);
                gone.push(ticket);
            }
        }
        gone.extend(
            turn.extract_if(.., |(ticket, _)| has_passed(ticket)).map(|(ticket, _)| ticket),
        );
        let mut unserved: Vec<Ticket> = Vec::new();
        unserved.extend(backlog.take_if(|it| has_passed(&it.0)).into_iter().map(|it| it.0));
        unserved.extend(multi_gets.take_if(|it| has_passed(&it.0)).into_iter().map(|it| it.0));

        // These reads leave their queues in a later turn.
        let waiting = stale.iter().map(|(ticket, _)| ticket).chain(scans.tickets());
        let mut expired: Vec<Ticket> =
            waiting.filter(|ticket| has_passed(ticket)).cloned().collect();
        for ticket in disk.tickets().filter(|ticket| has_passed(ticket)) {
            let mut ticket = ticket.clone();
            ticket.path.until(Stage::ReadJob, cx.now);
            expired.push(ticket);
        }
        unserved.extend(disk.skip_expired(cx.now));
        for ticket in gone.iter().chain(&unserved).chain(&expired) {
            cx.expired_in_queue(ticket);
        }
        for ticket in &gone {
            cx.admission.finish(ticket);
        }
        for ticket in &unserved {
            cx.admission.forget(ticket);
        }
        earliest
    }

    /// A read's job is done.
    fn job_done(&mut self, cx: &mut Context, done: Completion) {
        let finished_at = done.finished_at;
        let Some((mut parked, output)) = self.disk.done(done) else { return };
        let path = &mut parked.ticket_mut().path;
        cx.admission.stages.span(Stage::ReadJob, path.known_to(), finished_at);
        path.until(Stage::ReadJob, cx.now);
        match parked {
            Parked::Get { ticket, applied, stale } => {
                let result = output.downcast::<Result<Option<Versioned>, ReadFault>>();
                let response = match *result.expect("a get's output") {
                    Ok(found) => aged(cx.now, stale, value(found, applied)),
                    Err(fault) => read_failed(cx, &ticket, &fault).into(),
                };
                cx.end(&ticket, response);
            }
            Parked::MultiGet { ticket, at, stale, bytes } => {
                self.held_bytes -= bytes;
                let result = output.downcast::<Result<Values, ReadFault>>();
                let response = match *result.expect("a multi-get's output") {
                    Ok(Some(values)) => {
                        aged(cx.now, stale, Response::Values(MultiGetReply { at, values }))
                    }
                    Ok(None) => too_large(&ticket).into(),
                    Err(fault) => read_failed(cx, &ticket, &fault).into(),
                };
                cx.end(&ticket, response);
            }
            Parked::Scan(scan) => {
                let slice = *output.downcast().expect("a scan's output");
                self.scans.slice_read(cx, scan, slice);
            }
        }
    }
}

/// The sequence number to read at; `None` means the present. Fails if that state cannot be read.
fn check_snapshot(
    cx: &mut Context,
    wire: &WireSnapshots,
    snapshot: SequenceNumber,
    stale: Option<StaleView>,
) -> Result<Option<SequenceNumber>, Refusal> {
    use beachdb_proto::Effect as E;
    if snapshot == SequenceNumber::ZERO {
        return Ok(None);
    }
    // A scan that continues has kept its snapshot, even if the history floor has passed it.
    let oldest = match wire.holds(snapshot) {
        true => cx.replica.machine().oldest_readable_seq(),
        false => cx.replica.oldest_readable_seq(),
    };
    let newest = cx.replica.machine().last_seq();
    if snapshot > newest && stale.is_some() {
        // The number may come from a node that is further ahead, and a stale read does not wait for
        // that.
        let message = format!(
            "snapshot {snapshot} is not available on this node yet: its newest sequence number is {newest}"
        );
        return Err(cx.admission.busy(E::None, BusyReason::Turn, 0, message));
    }
    if snapshot > newest {
        let message = format!(
            "snapshot {snapshot} does not exist yet: the newest sequence number is {newest}"
        );
        return Err(Refusal::new(ErrorCode::BadRequest, E::None, message));
    }
    if snapshot < oldest {
        let fault = ReadFault::SnapshotTooOld { at: snapshot, oldest };
        return Err(Refusal::new(ErrorCode::SnapshotTooOld, E::None, fault.to_string()));
    }
    Ok(Some(cx.replica.rows().timeline().whole_before(snapshot)))
}

/// The answer to a read whose job failed.
fn read_failed(cx: &mut Context, ticket: &Ticket, fault: &ReadFault) -> Refusal {
    if let ReadFault::Failed(what) = fault {
        cx.replica.read_faults_mut().met(cx.now, what);
    }
    failed(ticket, fault)
}

/// A lone node whose directory is in doubt applies nothing more. Its state has every acknowledged
/// write, so reads do not wait for the other committed entries.
fn reads_what_is_applied(cx: &Context) -> bool {
    cx.replica.space.data_dir.is_in_doubt() && cx.replica.confirms_reads_alone()
}
