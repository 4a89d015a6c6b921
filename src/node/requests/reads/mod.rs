//! The path of a read: turn → read index → applied that far → memory, or a job on the disk lane →
//! reply.
//!
//! It is the same on every role: a follower's read index is the leader's word, which raft asks for.
//! When the leader does not answer within an election timeout, or stops leading, the round's reads
//! wait for the next leader ([`next_leader`]).
//!
//! One round of read index is in flight at a time; what arrives meanwhile is the next round. Then
//! [`scans`] go on in slices. A read of several keys that waits for the disk keeps the values that
//! memory had: while such reads hold [`RequestMemory::multi_get_bytes`], no other one begins.
//!
//! A turn answers about [`READ_TURN_BYTES`]. Reads that have to wait for a later turn, for memory,
//! or for the [`disk`] are in [`FairQueue`]s, so large reads delay neither another user's reads nor
//! [small](size) reads.
//!
//! A stale read takes the same path without the first two steps: it sees what is applied, and its
//! answer says how old that is ([`freshness`](crate::requests::freshness)). After a restart it is
//! refused until that is as much as the node knows to be committed.

use crate::Action;
use crate::replica::Replica;
use crate::replica::state_machine::{DiskRead, Lookup, ReadFault, Slice, StateMachine, Versioned};
use crate::requests::Requests;
use crate::requests::admission::fair_queue::FairQueue;
use crate::requests::admission::{Arrival, BusyReason, Ticket};
use crate::requests::freshness::Seen;
use crate::requests::leases::LeaseQuery;
use crate::requests::reads::wire_snapshots::WireSnapshots;
use crate::types::error_reply;
use beachdb_base::breakdown::Breakdown;
use beachdb_base::limits::{MAX_MULTI_GET_BYTES, READ_TURN_BYTES, RequestMemory, SCAN_TURN_STEPS};
use beachdb_base::memory::allocated_bytes;
use beachdb_base::trace::Stage;
use beachdb_base::txn::Txn;
use beachdb_base::{LogIndex, Nanos, ReplicaId, SequenceNumber};
use beachdb_env::Completion;
use beachdb_proto::{ErrorCode, MultiGetReply, MultiGetRequest, Response, ScanRequest};
use beachdb_raft as raft;
use beachdb_raft::{LogStore, ReadId};
use disk::{DiskReads, Parked};
use next_leader::NextLeader;
use scans::{Scan, ScanPlan};
use size::ReadSize;
use std::collections::VecDeque;
use std::sync::Arc;

pub mod disk;
mod next_leader;
mod scans;
pub mod size;
pub mod wire_snapshots;

/// What a key of a MULTI_GET counts beside its value: a turn looks for as many keys as its scans
/// look at, and a read that waits for the disk takes memory, too.
const KEY_BYTES: usize = READ_TURN_BYTES / SCAN_TURN_STEPS;

/// Scans, reads of several keys, and disk reads always pass through a queue. They are classified
/// only if it has at least this many.
const LONG_QUEUE: usize = 32;

/// What a read wants.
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
    /// It changes nothing.
    Txn(Arc<Txn>),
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
            Self::Txn(txn) => txn.memory_bytes(),
            // A scan of a prefix also holds the end of the prefix.
            Self::Scan(_) => 2 * request_bytes,
            Self::Get { .. } | Self::Leases(_) => request_bytes,
        }
    }
}

/// A round of read index.
#[derive(Debug)]
struct Round {
    id: ReadId,
    /// Who led when it began, as far as that was known.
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
    /// Says where the time of one of its reads went up to now.
    fn account(&self, now: Nanos, path: &mut Breakdown) {
        path.until(Stage::Queue, self.begun_at);
        if matches!(self.answer, Answer::Waiting) {
            return path.until(Stage::Replicate, now);
        }
        path.until(Stage::Replicate, self.answered_at);
        path.until(Stage::Apply, now);
    }
}

/// Reads admitted and not yet answered, and the snapshots held for the next pages.
#[derive(Default)]
pub(crate) struct Reads {
    memory: RequestMemory,
    /// Since the last round began.
    turn: Vec<(Ticket, ReadWork)>,
    /// The stale reads of this turn.
    stale: Vec<(Ticket, ReadWork)>,
    /// Those that wait only for a turn with bytes left, each with whether it is stale.
    backlog: FairQueue<(Ticket, ReadWork, bool)>,
    /// Bytes of the values in the replies of this turn.
    turn_bytes: usize,
    round: Option<Round>,
    rounds: u64,
    /// The reads of `turn` had a leader that did not answer.
    next_leader: Option<NextLeader>,
    /// For several keys, and not begun.
    multi_gets: FairQueue<(Ticket, ReadWork, Option<Seen>)>,
    /// Bytes that those of this turn have looked at.
    looked_bytes: usize,
    /// Bytes that those hold that wait for the disk.
    held_bytes: usize,
    /// Begun, without a slice yet: the first of them runs when fewer than [`RequestMemory::scans`]
    /// do.
    fresh: FairQueue<Scan>,
    /// Running, by turns.
    scans: VecDeque<Scan>,
    disk: DiskReads,
    /// Scans that wait for the disk, which are running too.
    parked_scans: usize,
    pub wire: WireSnapshots,
    /// Transactions wait only because the turn's share of bytes was used.
    pub txns_wait: bool,
}

impl Reads {
    pub fn new(memory: RequestMemory) -> Self {
        Self { memory, disk: DiskReads::new(memory.untaken_bytes), ..Self::default() }
    }

    pub const fn set_memory(&mut self, memory: RequestMemory) {
        self.memory = memory;
        self.disk.set_max_untaken(memory.untaken_bytes);
    }

    fn add(&mut self, ticket: Ticket, work: ReadWork, is_stale: bool) {
        if is_stale {
            return self.stale.push((ticket, work));
        }
        if self.turn.is_empty() && self.round.is_none() {
            self.next_leader = None;
        }
        self.turn.push((ticket, work));
    }

    /// Raft's answer to a round: the index to wait for, or that this node does not lead.
    pub fn ready(&mut self, now: Nanos, id: ReadId, index: Option<LogIndex>) {
        if let Some(round) = self.round.as_mut().filter(|round| round.id == id) {
            round.answered_at = now;
            round.answer = index.map_or(Answer::NotLeader, Answer::Index);
        }
    }

    /// Takes out all reads that wait for a leader's word, or for the entry that it named.
    pub fn take_waiting(&mut self) -> Vec<Ticket> {
        let asked = self.round.take().map(|round| round.reads).unwrap_or_default();
        let reads = asked.into_iter().chain(std::mem::take(&mut self.turn));
        reads.map(|(ticket, _)| ticket).collect()
    }

    /// `waits`: there is no node to ask for an index now.
    pub fn has_runnable(&self, waits: bool) -> bool {
        !self.backlog.is_empty()
            || self.txns_wait
            || !self.stale.is_empty()
            || !self.scans.is_empty()
            || (!self.fresh.is_empty() && self.may_run_another())
            || (!self.multi_gets.is_empty() && self.may_hold_more())
            || (self.round.is_none()
                && !self.turn.is_empty()
                && !waits
                && self.next_leader.is_none())
    }

    fn may_run_another(&self) -> bool {
        self.scans.len() + self.parked_scans < self.memory.scans
    }

    fn may_hold_more(&self) -> bool {
        self.held_bytes < self.memory.multi_get_bytes
    }

    /// The scan whose turn it is.
    fn next_scan(&mut self) -> Option<Scan> {
        if self.may_run_another() {
            self.scans.extend(self.fresh.pop());
        }
        self.scans.pop_front()
    }

    /// Those that wait for the disk.
    pub fn parked(&self) -> usize {
        self.disk.len()
    }

    /// Scans that have begun and are not parked.
    pub fn scans(&self) -> usize {
        self.fresh.len() + self.scans.len()
    }
}

/// The bytes of the values that an action carries.
pub(super) fn value_bytes(action: &Action) -> usize {
    let Action::Reply { response, .. } = action else { return 0 };
    let answer = match response {
        Response::Stale { answer, .. } => answer,
        other => other,
    };
    match answer {
        Response::Value { value, .. } => value.len(),
        Response::Txn(result) => result.entry_bytes(),
        Response::Leases(reply) => reply.bytes(),
        _ => 0,
    }
}

/// The values of a MULTI_GET; `None`: they do not fit in a reply.
type Values = Option<Vec<Option<Versioned>>>;

/// Values on their way into one reply.
#[derive(Default)]
struct Gathered {
    values: Vec<Option<Versioned>>,
    bytes: usize,
    /// Those that are on the disk, with their places.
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

/// The answer to a read, with the age of what it saw if that was asked for.
pub(super) fn aged(now: Nanos, stale: Option<Seen>, answer: Response) -> Response {
    match stale {
        Some(seen) => Response::Stale { staleness: seen.staleness(now), answer: Box::new(answer) },
        None => answer,
    }
}

fn value(found: Option<Versioned>, applied: SequenceNumber) -> Response {
    match found {
        Some((seq, value)) => Response::Value { seq, applied, value },
        None => Response::NotFound { applied },
    }
}

fn too_large(ticket: &Ticket) -> Response {
    let message = format!(
        "the values have more than {MAX_MULTI_GET_BYTES} bytes in total: read fewer keys at a time. To read all of them \
         at the same sequence number, use a snapshot"
    );
    ticket.refusal(ErrorCode::ReplyTooLarge, message)
}

fn failed(ticket: &Ticket, fault: &ReadFault) -> Response {
    ticket.refusal(fault_code(fault), fault.to_string())
}

pub(super) const fn fault_code(fault: &ReadFault) -> ErrorCode {
    match fault {
        ReadFault::SnapshotTooOld { .. } => ErrorCode::SnapshotTooOld,
        ReadFault::Failed(_) => ErrorCode::ReadError,
    }
}

impl Requests {
    pub(super) fn admit_read<L: LogStore, S: StateMachine>(
        &mut self,
        replica: &Replica<L, S>,
        now: Nanos,
        arrival: &Arrival,
        work: ReadWork,
        is_stale: bool,
    ) -> Result<(), Response> {
        let estimate = || ReadSize::of_work(&replica.machine, &work);
        let size = self.admission.has_many_large_reads().then(estimate);
        let bytes = work.memory_bytes(arrival.bytes);
        let ticket = self.admission.admit_decoded(now, arrival, bytes, size)?;
        self.reads.add(ticket, work, is_stale);
        Ok(())
    }

    /// Whether a turn would find something to do without any event.
    pub(crate) fn has_runnable_work<L: LogStore, S: StateMachine>(
        &self,
        replica: &Replica<L, S>,
    ) -> bool {
        replica.can_apply()
            || self.watches.has_runnable()
            || self.reads.has_runnable(self.reads_wait(replica))
    }

    /// Serves what can be served: the round whose index is applied, the next one, and a turn's
    /// share of scan slices.
    pub(crate) fn serve_reads<L: LogStore, S: StateMachine>(
        &mut self,
        replica: &mut Replica<L, S>,
        now: Nanos,
        out: &mut Vec<Action>,
    ) {
        self.begin_txn_turn(replica, now, out);
        self.reads.turn_bytes = 0;
        self.serve_stale(replica, now, out);
        self.finish_round(replica, now, out);
        if self.reads.round.is_none()
            && !self.reads.turn.is_empty()
            && self.may_ask_leader(replica, now)
        {
            self.reads.rounds += 1;
            let id = ReadId(self.reads.rounds);
            let reads = std::mem::take(&mut self.reads.turn);
            self.reads.round = Some(Round {
                id,
                leader: replica.raft.leader(),
                begun_at: now,
                answered_at: now,
                answer: Answer::Waiting,
                reads,
            });
            self.step_raft(replica, now, raft::Event::Read(id), out);
            self.finish_round(replica, now, out);
        }
        self.serve_backlog(replica, now, out);
        self.run_multi_gets(replica, now, out);
        self.run_scans(replica, now, out);
    }

    /// Serves the reads that wait for nothing.
    fn serve_stale<L: LogStore, S: StateMachine>(
        &mut self,
        replica: &mut Replica<L, S>,
        now: Nanos,
        out: &mut Vec<Action>,
    ) {
        let lack = replica.lacks_replay();
        for (ticket, work) in std::mem::take(&mut self.reads.stale) {
            match lack {
                None => self.serve_or_defer(replica, now, (ticket, work, true), out),
                Some(lack) => {
                    let refused = self.refuse_stale(replica, ticket.opcode, lack);
                    self.admission.end(now, &ticket, refused, out);
                }
            }
        }
    }

    /// Serves a read now, unless the turn has no bytes left or other reads wait.
    fn serve_or_defer<L: LogStore, S: StateMachine>(
        &mut self,
        replica: &mut Replica<L, S>,
        now: Nanos,
        mut read: (Ticket, ReadWork, bool),
        out: &mut Vec<Action>,
    ) {
        if self.reads.turn_bytes < READ_TURN_BYTES && self.reads.backlog.is_empty() {
            self.serve(replica, now, read, out);
        } else {
            self.admission.classify(&mut read.0, || ReadSize::of_work(&replica.machine, &read.1));
            self.reads.backlog.push(read.0.requester(), read);
        }
    }

    /// Serves deferred reads while the turn has bytes left. So a thousand pipelined gets of large
    /// values take many turns, between which the replies leave, slow readers are closed, and other
    /// nodes are heard.
    fn serve_backlog<L: LogStore, S: StateMachine>(
        &mut self,
        replica: &mut Replica<L, S>,
        now: Nanos,
        out: &mut Vec<Action>,
    ) {
        while self.reads.turn_bytes < READ_TURN_BYTES
            && let Some(read) = self.reads.backlog.pop()
        {
            if self.admission.is_open(&read.0) {
                let requester = read.0.requester();
                let bytes = self.serve(replica, now, read, out);
                self.reads.backlog.charge(requester, bytes);
            } else {
                self.admission.forget(&read.0);
            }
        }
    }

    /// Serves a read, and returns the bytes of the values in its reply. A read of several keys
    /// waits for its turn.
    fn serve<L: LogStore, S: StateMachine>(
        &mut self,
        replica: &mut Replica<L, S>,
        now: Nanos,
        (mut ticket, work, is_stale): (Ticket, ReadWork, bool),
        out: &mut Vec<Action>,
    ) -> usize {
        let (stale, first) = (is_stale.then(|| self.seen(replica, now)), out.len());
        let queued = match work {
            ReadWork::MultiGet { .. } => self.reads.multi_gets.len() + self.reads.disk.len(),
            ReadWork::Scan(_) => self.reads.fresh.len(),
            _ => 0,
        };
        if queued >= LONG_QUEUE {
            self.admission.classify(&mut ticket, || ReadSize::of_work(&replica.machine, &work));
        }
        if matches!(work, ReadWork::MultiGet { .. }) {
            self.reads.multi_gets.push(ticket.requester(), (ticket, work, stale));
        } else {
            self.serve_now(replica, now, ticket, work, stale, out);
        }
        let bytes = out[first..].iter().map(value_bytes).sum();
        self.reads.turn_bytes += bytes;
        bytes
    }

    /// Serves reads of several keys: as far as the turn's share of bytes goes, and while those that
    /// wait for the disk leave room.
    fn run_multi_gets<L: LogStore, S: StateMachine>(
        &mut self,
        replica: &mut Replica<L, S>,
        now: Nanos,
        out: &mut Vec<Action>,
    ) {
        self.reads.looked_bytes = 0;
        while self.reads.looked_bytes < READ_TURN_BYTES && self.reads.may_hold_more() {
            let Some((ticket, work, stale)) = self.reads.multi_gets.pop() else { return };
            if self.admission.is_open(&ticket) {
                let (requester, before) = (ticket.requester(), self.reads.looked_bytes);
                self.serve_now(replica, now, ticket, work, stale, out);
                self.reads.multi_gets.charge(requester, self.reads.looked_bytes - before);
            } else {
                self.admission.finish(&ticket);
            }
        }
    }

    /// Serves a read from what is applied now.
    fn serve_now<L: LogStore, S: StateMachine>(
        &mut self,
        replica: &mut Replica<L, S>,
        now: Nanos,
        mut ticket: Ticket,
        work: ReadWork,
        stale: Option<Seen>,
        out: &mut Vec<Action>,
    ) {
        ticket.path.until(Stage::Queue, now);
        if ticket.deadline <= now {
            self.expired_in_queue(replica, now, &ticket, out);
            return self.admission.finish(&ticket);
        }
        let checked = self.check_read_again(replica, &ticket, &work);
        if let Err(denied) = checked.and_then(|()| self.check_read_region(replica, &ticket, &work))
        {
            return self.admission.end(now, &ticket, denied, out);
        }
        match work {
            ReadWork::Get { key, snapshot } => {
                self.get(replica, now, ticket, &key, snapshot, stale, out)
            }
            ReadWork::MultiGet { keys, snapshot } => {
                self.multi_get(replica, now, ticket, &keys, snapshot, stale, out);
            }
            ReadWork::Scan(plan) => self.begin_scan(replica, now, ticket, plan, stale, out),
            ReadWork::Txn(txn) => self.read_txn(replica, now, ticket, txn, stale, out),
            ReadWork::Leases(query) => self.read_leases(replica, now, ticket, query, out),
        }
    }

    /// Serves or defers the reads of a decided round. The next round can then begin.
    fn finish_round<L: LogStore, S: StateMachine>(
        &mut self,
        replica: &mut Replica<L, S>,
        now: Nanos,
        out: &mut Vec<Action>,
    ) {
        let applied = replica.machine.applied().0;
        let is_enough =
            beachdb_base::planted!(ReadBeforeApplied) || replica.reads_what_is_applied();
        let decided = |round: &mut Round| match round.answer {
            Answer::Waiting => false,
            Answer::Index(index) => index <= applied || is_enough,
            Answer::NotLeader => true,
        };
        let Some(mut round) = self.reads.round.take_if(decided) else { return };
        let is_refused = matches!(round.answer, Answer::NotLeader);
        if is_refused
            && (self.reads_wait(replica) || self.waits_for_next_leader(replica, now, &round))
        {
            round.reads.append(&mut self.reads.turn);
            self.reads.turn = round.reads;
            return;
        }
        if !is_refused {
            self.reads.next_leader = None;
        }
        let mut reads = std::mem::take(&mut round.reads);
        for (mut ticket, work) in reads.drain(..) {
            round.account(now, &mut ticket.path);
            if ticket.deadline <= now {
                self.expired_in_queue(replica, now, &ticket, out);
                self.admission.finish(&ticket);
            } else if is_refused {
                let refused = self.refuse_unanswered(replica, ticket.opcode, round.leader);
                self.admission.end(now, &ticket, refused, out);
            } else {
                self.serve_or_defer(replica, now, (ticket, work, false), out);
            }
        }
        if self.reads.turn.capacity() == 0 {
            self.reads.turn = reads;
        }
    }

    /// Submits the reads that wait for the disk. At the end of the turn, so that those which
    /// returned unread are among them. A get whose client no longer waits is dropped.
    pub(crate) fn submit_queued_reads<L: LogStore, S: StateMachine>(
        &mut self,
        replica: &mut Replica<L, S>,
    ) {
        while let Some((parked, job)) = self.reads.disk.next_queued() {
            match parked {
                Parked::Get { ticket, .. } if !self.admission.is_open(&ticket) => {
                    self.admission.forget(&ticket)
                }
                Parked::MultiGet { ticket, bytes, .. } if !self.admission.is_open(&ticket) => {
                    self.reads.held_bytes -= bytes;
                    self.admission.forget(&ticket);
                }
                // The job of a scan may be the last to hold a memtable, which takes milliseconds to
                // free: not on the loop.
                wanted => self.reads.disk.submit(&mut replica.jobs, wanted, job),
            }
        }
    }

    pub(crate) fn get<L: LogStore, S: StateMachine>(
        &mut self,
        replica: &mut Replica<L, S>,
        now: Nanos,
        mut ticket: Ticket,
        key: &[u8],
        snapshot: SequenceNumber,
        stale: Option<Seen>,
        out: &mut Vec<Action>,
    ) {
        let at = match self.check_snapshot(replica, snapshot, stale) {
            Ok(at) => at,
            Err(response) => return self.admission.end(now, &ticket, response, out),
        };
        let applied = at.unwrap_or_else(|| replica.machine.last_seq());
        match replica.machine.get(key, at) {
            Ok(Lookup::Ready(found)) => {
                self.admission.end(now, &ticket, aged(now, stale, value(found, applied)), out);
            }
            Ok(Lookup::Disk(job)) => {
                if self.reads.disk.len() >= LONG_QUEUE {
                    let estimate = || ReadSize::of_key(&replica.machine, key, snapshot);
                    self.admission.classify(&mut ticket, estimate);
                }
                self.reads.disk.park(&mut replica.jobs, Parked::Get { ticket, applied, stale }, job)
            }
            Err(fault) => self.admission.end(now, &ticket, failed(&ticket, &fault), out),
        }
    }

    /// All keys at one sequence number: what memory has, and one job for the rest.
    pub(crate) fn multi_get<L: LogStore, S: StateMachine>(
        &mut self,
        replica: &mut Replica<L, S>,
        now: Nanos,
        ticket: Ticket,
        keys: &[Box<[u8]>],
        snapshot: SequenceNumber,
        stale: Option<Seen>,
        out: &mut Vec<Action>,
    ) {
        let at = match self.check_snapshot(replica, snapshot, stale) {
            Ok(at) => at.unwrap_or_else(|| replica.machine.last_seq()),
            Err(response) => return self.admission.end(now, &ticket, response, out),
        };
        let mut gathered = Gathered::default();
        let looked = self.look_in_memory(replica, &ticket, keys, at, &mut gathered);
        let bytes = gathered.bytes + keys.len() * KEY_BYTES;
        self.reads.looked_bytes += bytes;
        if let Err(response) = looked {
            return self.admission.end(now, &ticket, response, out);
        }
        if gathered.reads.is_empty() {
            let answer = Response::Values(MultiGetReply { at, values: gathered.values });
            return self.admission.end(now, &ticket, aged(now, stale, answer), out);
        }
        self.reads.held_bytes += bytes;
        let parked = Parked::MultiGet { ticket, at, stale, bytes };
        self.reads.disk.park(&mut replica.jobs, parked, move || gathered.finish());
    }

    /// Gathers what memory has of `keys`, and the reads for the rest. An error is the answer.
    fn look_in_memory<L: LogStore, S: StateMachine>(
        &self,
        replica: &Replica<L, S>,
        ticket: &Ticket,
        keys: &[Box<[u8]>],
        at: SequenceNumber,
        gathered: &mut Gathered,
    ) -> Result<(), Response> {
        for (place, key) in keys.iter().enumerate() {
            let found = match replica.machine.get(key, Some(at)) {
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

    /// The sequence number to read at, `None` = now; an error when it cannot be read.
    fn check_snapshot<L: LogStore, S: StateMachine>(
        &mut self,
        replica: &mut Replica<L, S>,
        snapshot: SequenceNumber,
        stale: Option<Seen>,
    ) -> Result<Option<SequenceNumber>, Response> {
        use beachdb_proto::Effect as E;
        if snapshot == SequenceNumber::ZERO {
            return Ok(None);
        }
        // A scan that continues has kept its snapshot, even if the history floor has passed it.
        let oldest = match self.reads.wire.holds(snapshot) {
            true => replica.machine.oldest_readable_seq(),
            false => replica.oldest_readable_seq(),
        };
        let newest = replica.machine.last_seq();
        if snapshot > newest && stale.is_some() {
            // Another node may have named it: the others were not asked for their progress.
            let message = format!(
                "snapshot {snapshot} is not available on this node yet: its newest sequence number is {newest}"
            );
            return Err(self.admission.busy(E::None, BusyReason::Turn, 0, message));
        }
        if snapshot > newest {
            let message = format!(
                "snapshot {snapshot} does not exist yet: the newest sequence number is {newest}"
            );
            return Err(error_reply(ErrorCode::BadRequest, E::None, message));
        }
        if snapshot < oldest {
            let fault = ReadFault::SnapshotTooOld { at: snapshot, oldest };
            return Err(error_reply(ErrorCode::SnapshotTooOld, E::None, fault.to_string()));
        }
        Ok(Some(snapshot))
    }

    /// The answer to a read whose job failed.
    fn read_failed<L: LogStore, S: StateMachine>(
        &mut self,
        replica: &mut Replica<L, S>,
        now: Nanos,
        ticket: &Ticket,
        fault: &ReadFault,
    ) -> Response {
        if let ReadFault::Failed(what) = fault {
            replica.read_faults.met(now, what);
        }
        failed(ticket, fault)
    }

    /// A read's job is done.
    pub(crate) fn read_done<L: LogStore, S: StateMachine>(
        &mut self,
        replica: &mut Replica<L, S>,
        now: Nanos,
        done: Completion,
        out: &mut Vec<Action>,
    ) {
        let finished_at = done.finished_at;
        let Some((mut parked, output)) = self.reads.disk.done(done) else { return };
        let path = &mut parked.ticket_mut().path;
        self.admission.stages.span(Stage::ReadJob, path.known_to(), finished_at);
        path.until(Stage::ReadJob, now);
        match parked {
            Parked::Get { ticket, applied, stale } => {
                let result = output.downcast::<Result<Option<Versioned>, ReadFault>>();
                let response = match *result.expect("a get's output") {
                    Ok(found) => aged(now, stale, value(found, applied)),
                    Err(fault) => self.read_failed(replica, now, &ticket, &fault),
                };
                self.admission.end(now, &ticket, response, out);
            }
            Parked::MultiGet { ticket, at, stale, bytes } => {
                self.reads.held_bytes -= bytes;
                let result = output.downcast::<Result<Values, ReadFault>>();
                let response = match *result.expect("a multi-get's output") {
                    Ok(Some(values)) => {
                        aged(now, stale, Response::Values(MultiGetReply { at, values }))
                    }
                    Ok(None) => too_large(&ticket),
                    Err(fault) => self.read_failed(replica, now, &ticket, &fault),
                };
                self.admission.end(now, &ticket, response, out);
            }
            Parked::Scan(scan) => {
                self.reads.parked_scans -= 1;
                match *output.downcast::<Result<Slice, ReadFault>>().expect("a scan's output") {
                    Ok(slice) => self.add_slice(replica, now, scan, slice, out),
                    Err(fault) => self.fail_scan(replica, now, scan, &fault, out),
                }
            }
        }
    }

    /// Answers the reads whose deadline passed and returns the earliest deadline of the others.
    /// Those with a job leave when it is done, running scans at their next slice.
    pub(crate) fn expire_reads<L: LogStore, S: StateMachine>(
        &mut self,
        replica: &mut Replica<L, S>,
        now: Nanos,
        out: &mut Vec<Action>,
    ) -> Nanos {
        let mut earliest = Nanos::MAX;
        let mut has_passed = |ticket: &Ticket| {
            let passed = ticket.deadline <= now;
            if !passed {
                earliest = earliest.min(ticket.deadline);
            }
            passed
        };
        let Reads { turn, stale, backlog, round, multi_gets, fresh, scans, disk, .. } =
            &mut self.reads;
        let mut gone: Vec<Ticket> = Vec::new();
        if let Some(round) = round {
            let passed = round.reads.extract_if(.., |(ticket, _)| has_passed(ticket));
            for (mut ticket, _) in passed.collect::<Vec<_>>() {
                round.account(now, &mut ticket.path);
                gone.push(ticket);
            }
        }
        gone.extend(
            turn.extract_if(.., |(ticket, _)| has_passed(ticket)).map(|(ticket, _)| ticket),
        );
        // They are sent in the next turn, which begins at once.
        let scans = fresh.iter().chain(&*scans).map(|scan| &scan.ticket);
        let multi_gets = multi_gets.iter().map(|(ticket, ..)| ticket);
        let backlog = backlog.iter().map(|(ticket, ..)| ticket);
        let waiting =
            stale.iter().map(|(ticket, _)| ticket).chain(backlog).chain(multi_gets).chain(scans);
        let mut expired: Vec<Ticket> =
            waiting.filter(|ticket| has_passed(ticket)).cloned().collect();
        for ticket in disk.tickets().filter(|ticket| has_passed(ticket)) {
            let mut ticket = ticket.clone();
            ticket.path.until(Stage::ReadJob, now);
            expired.push(ticket);
        }
        for ticket in gone.iter().chain(&expired) {
            self.expired_in_queue(replica, now, ticket, out);
        }
        for ticket in &gone {
            self.admission.finish(ticket);
        }
        earliest
    }
}
