//! [`Sender`]: sends snapshots to followers whose log entries are gone.
//!
//! ```text
//!  Raft ─ SnapshotNeeded ─▶ machine.file_snapshot, pinned
//!                             └─▶ read a piece (Lane::Replica) ─▶ SendChunk ─▶ follower
//!                                   ▲   window: acked … next                      │
//!                                   └───────── SnapshotAck{Next{offset}} ◀────────┘
//!  silence, Refused, unreadable ─▶ Raft: SnapshotFailed
//!  SnapshotOver, Installed ─▶ unpinned
//! ```
//!
//! Invariants:
//! - At most `MAX_SNAPSHOT_TRANSFERS` transfers run at a time, and other followers wait. Each has
//!   one pinned source, and at most [`SNAPSHOT_WINDOW_CHUNKS`] pieces that were sent but not
//!   written by the receiver.
//! - No more bytes are read than the [`Pace`] allows, for all transfers together. The follower that
//!   has waited longest comes first.
//! - `acked <= next <= bytes`. Pieces are sent in order. After one election timeout without a
//!   reply, or a broken connection, an empty piece *asks* the receiver for its progress. Nothing is
//!   resent yet, because a slow receiver has every piece. If pieces were lost, the transfer
//!   continues at the receiver's offset (go-back-N, once for each position).
//! - The log [keeps](crate::replica::snapshots::log_retention) the entries after a source's index,
//!   and later those that the follower still lacks.
//! - A snapshot forces a flush only if a follower needs one, and there is none that it could take.
//! - After a failure, the sender backs off for one election timeout, after the next for two, and so
//!   on up to [`MAX_BACKOFF_TIMEOUTS`]. A follower with a full disk refuses each time before it
//!   writes anything, and gets its snapshot soon after it has space. STATUS shows the reason.
//! - This node's own sstables may be the cause. So those that were being sent are checked at the
//!   second failure in a row, the fourth, the eighth, and so on. If they are damaged, leadership is
//!   offered to another voter ([`leadership`](crate::cluster::leadership)), whose sstables may be
//!   intact.
//!
//! A transfer continues across replication sessions (the follower restarted, the connection broke):
//! the next piece carries the description again, and the receiver returns the offset at which to
//! continue, 0 if it does not know the transfer (pitfall 27).

use super::log_retention::LogRetention;
use crate::replica::core::Core;
use crate::replica::jobs::{self, Done};
use crate::replica::pace::{Meter, Pace};
use crate::replica::step::Step;
use beachdb_base::backoff::Backoff;
use beachdb_base::checksum::crc32c;
use beachdb_base::limits::SNAPSHOT_WINDOW_CHUNKS;
use beachdb_base::recorder::TraceEvent;
use beachdb_base::{LogIndex, Nanos, ReplicaId, Term};
use beachdb_env::{JobId, Lane};
use beachdb_proto::documents::{SnapshotSendCounters, TransferStatus, WaitingStatus};
use beachdb_raft as raft;
use beachdb_raft::message::{SnapshotChunk, SnapshotOutcome, SnapshotReply};
use beachdb_raft::{FollowerStatus, ProgressState, Role};
use beachdb_store::kv::SnapshotSource;
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

/// Most snapshots that are sent at the same time, each with its files pinned; other followers wait
/// for their turn.
const MAX_SNAPSHOT_TRANSFERS: usize = 2;

/// Election timeouts without a reply from the receiver after which a transfer is given up.
const GIVE_UP_TIMEOUTS: u64 = 20;
/// The limit while the follower replies to heartbeats. With a slow disk or link, a new transfer
/// would time out at the same piece.
const GIVE_UP_ALIVE_TIMEOUTS: u64 = 300;
/// The longest backoff after failed transfers, in election timeouts.
const MAX_BACKOFF_TIMEOUTS: u64 = 8;

struct Transfer {
    session: u64,
    id: u64,
    /// The next piece is read only if fewer bytes than this are between `acked` and `next`.
    window: u64,
    source: SnapshotSource,
    acked: u64,
    next: u64,
    /// The read of the piece at `next`.
    reading: Option<JobId>,
    /// The next piece carries the description.
    sends_meta: bool,
    /// The offset of the last rewind.
    rewound: Option<u64>,
    /// A reported offset that is below an earlier one. It is accepted if the receiver repeats it.
    low_offset: Option<u64>,
    /// `next` at the last question. A receiver that answers with this offset had every piece.
    asked_at: Option<u64>,
    heard_at: Nanos,
    moved_at: Nanos,
    sent: Meter,
    /// The turn in which it last read.
    turn: u64,
}

/// A follower that needs a snapshot and waits for its turn.
#[derive(Clone, Copy, Debug)]
struct Waiting {
    session: u64,
    not_before: Nanos,
}

/// A follower whose transfers failed.
#[derive(Clone, Debug)]
struct Retry {
    until: Nanos,
    failures: u32,
    reason: String,
}

/// The leader's transfers of snapshots, and the followers that wait for one.
#[derive(Default)]
pub(crate) struct Sender {
    pace: Pace,
    turns: u64,
    transfers: BTreeMap<ReplicaId, Transfer>,
    waiting: BTreeMap<ReplicaId, Waiting>,
    /// Followers whose last transfer failed, until one succeeds.
    retries: BTreeMap<ReplicaId, Retry>,
    /// A check has found damage in the sstables, and no other node was asked to lead since.
    pub has_damage: bool,
    started_ids: u64,
    /// A follower needs a snapshot that only a flush can create.
    pub wants_flush: bool,
    pub counters: SnapshotSendCounters,
}

impl Sender {
    /// At most so many bytes a second, all transfers together.
    pub fn new(bytes_per_s: Option<u64>) -> Self {
        Self { pace: Pace::new(bytes_per_s), ..Self::default() }
    }

    /// Changes the bound on bytes a second.
    pub fn set_rate(&mut self, now: Nanos, bytes_per_s: Option<u64>) {
        self.pace.set(now, bytes_per_s);
    }

    /// The bound on bytes a second.
    pub const fn bytes_per_s(&self) -> Option<u64> {
        self.pace.bytes_per_s()
    }

    /// The lowest index of a snapshot that is being sent.
    pub fn lowest_source(&self) -> Option<LogIndex> {
        self.transfers.values().map(|t| t.source.meta.index).min()
    }

    /// The transfers, for STATUS.
    pub fn status(&self, now: Nanos) -> Vec<TransferStatus> {
        let status = |(to, t): (&ReplicaId, &Transfer)| TransferStatus {
            to: to.node.0,
            index: t.source.meta.index.0,
            bytes: t.source.meta.bytes,
            acked: t.acked,
            bytes_per_s: t.sent.bytes_per_s(now),
        };
        self.transfers.iter().map(status).collect()
    }

    /// Who waits, and why, for STATUS.
    pub fn waiting(&self, now: Nanos) -> Vec<WaitingStatus> {
        let ids: BTreeSet<&ReplicaId> = self.waiting.keys().chain(self.retries.keys()).collect();
        let idle = ids.into_iter().filter(|to| !self.transfers.contains_key(to));
        let status = |to: &ReplicaId| {
            let retry = self.retries.get(to);
            WaitingStatus {
                to: to.node.0,
                failures: retry.map_or(0, |retry| retry.failures),
                reason: retry.map(|retry| retry.reason.clone()),
                retry_ms: retry.map_or(0, |retry| retry.until.since(now) / 1_000_000),
            }
        };
        idle.map(status).collect()
    }

    /// A transfer id that is unique on this replica, because each of its leaderships has a
    /// different term.
    fn next_id(&mut self, term: Term) -> u64 {
        self.started_ids += 1;
        (term.0 << 24) | (self.started_ids & 0xff_ffff)
    }

    /// The next deadline, if no reply arrives.
    pub fn next_deadline(&self, election_timeout_ns: u64) -> Option<Nanos> {
        let asks = self.transfers.values().filter(|t| t.awaits_reply());
        let asks = asks.map(|t| t.moved_at.plus(election_timeout_ns));
        let paced = self.transfers.values().any(Transfer::wants_piece);
        let begin = self.waiting.values().map(|w| w.not_before);
        let may_begin = self.transfers.len() < MAX_SNAPSHOT_TRANSFERS && !self.wants_flush;
        let paced = paced.then(|| self.pace.open_at());
        asks.chain(begin.filter(|_| may_begin)).chain(paced).min()
    }

    /// Backs off from a follower, for longer after each failure, and records the reason. Returns
    /// the end of the backoff, and the number of failures in a row.
    fn back_off(
        &mut self,
        now: Nanos,
        to: ReplicaId,
        reason: String,
        election_timeout_ns: u64,
    ) -> (Nanos, u32) {
        let failures = self.retries.get(&to).map_or(0, |retry| retry.failures) + 1;
        let backoff = Backoff::up_to_factor(election_timeout_ns, MAX_BACKOFF_TIMEOUTS);
        let until = now.plus(backoff.delay_ns(failures - 1));
        self.retries.insert(to, Retry { until, failures, reason });
        (until, failures)
    }

    /// Leadership ended: every transfer is over.
    pub fn clear(&mut self) {
        self.transfers.clear();
        self.waiting.clear();
        self.retries.clear();
        self.has_damage = false;
        self.wants_flush = false;
    }

    /// Raft wants a snapshot for this follower.
    pub fn needed(&mut self, core: &mut Core, step: &mut Step<'_>, to: ReplicaId, session: u64) {
        if let Some(transfer) = self.transfers.get_mut(&to) {
            if transfer.session != session {
                transfer.session = session;
                transfer.rewind(transfer.acked);
                transfer.rewound = None;
                transfer.heard_at = step.now;
                transfer.moved_at = step.now;
                self.pump(core, step, to);
            }
            return;
        }
        let not_before = self.retries.get(&to).map_or(Nanos::ZERO, |retry| retry.until);
        self.waiting.insert(to, Waiting { session, not_before });
        self.start_transfers(core, step);
    }

    /// Begins transfers, as many as may be at once.
    pub fn start_transfers(&mut self, core: &mut Core, step: &mut Step<'_>) {
        while self.transfers.len() < MAX_SNAPSHOT_TRANSFERS {
            let due = self.waiting.iter().find(|(_, w)| w.not_before <= step.now);
            let Some((&to, &Waiting { session, .. })) = due else { return };
            // A node that joined knows no members before the entry that added it. Every follower
            // would refuse a snapshot from there, so it waits for the next flush, which is after
            // that entry. The same holds for the entry by which a restore or recover made this node
            // a cluster of one. With the earlier members, the receiver would look for the leader at
            // its old address.
            let me = core.id();
            let is_alone = core.raft.membership().voters().eq([me]);
            let membership = core
                .durable_membership()
                .filter(|(_, m)| !m.is_empty() && (!is_alone || m.replica(me).is_some()))
                .cloned();
            let something = core.machine.flushed_applied().0 > LogIndex::ZERO;
            let Some(membership) = membership.filter(|_| something) else {
                self.wants_flush = true;
                return;
            };
            let Some(source) = core.machine.file_snapshot(membership) else {
                // The durable state is too large to describe, and a flush would only add to it.
                let reason = "this node has too many sstables for a snapshot: delete much data, or move it to another cluster";
                let timeout = core.config.raft.election_timeout_ns;
                let (not_before, _) = self.back_off(step.now, to, reason.to_owned(), timeout);
                self.waiting.insert(to, Waiting { session, not_before });
                continue;
            };
            self.waiting.remove(&to);
            let id = self.next_id(core.raft.term());
            let meta = Arc::clone(&source.meta);
            log::info!(
                "snapshot: sending entry={} bytes={} to={to} transfer={id}",
                meta.index,
                meta.bytes
            );
            self.counters.started += 1;
            let window = SNAPSHOT_WINDOW_CHUNKS * core.config.snapshot_chunk_bytes as u64;
            let transfer = Transfer::new(step.now, (session, id), window, source);
            self.transfers.insert(to, transfer);
            self.pump(core, step, to);
        }
    }

    /// Continues a transfer: reads the next pieces, or asks for the result if all were sent.
    fn pump(&mut self, core: &mut Core, step: &mut Step<'_>, to: ReplicaId) {
        let Some(transfer) = self.transfers.get_mut(&to) else { return };
        if transfer.reading.is_none() && transfer.next == transfer.bytes() && transfer.sends_meta {
            let question = transfer.chunk(Bytes::new(), crc32c(&[]));
            self.send_chunk(step, to, question);
        }
        self.read_pieces(core, step.now);
    }

    /// Reads the next pieces, as far as the windows and the pace allow.
    fn read_pieces(&mut self, core: &mut Core, now: Nanos) {
        let piece = self.pace.piece(core.config.snapshot_chunk_bytes as u64);
        while self.pace.open_at() <= now {
            let wanting = self.transfers.iter_mut().filter(|(_, t)| t.wants_piece());
            let Some((&to, transfer)) = wanting.min_by_key(|(_, t)| t.turn) else { return };
            if transfer.next == transfer.acked {
                // No reply was due while the transfer waited for the pace.
                transfer.heard_at = now;
                transfer.moved_at = now;
            }
            let len = piece.min(transfer.bytes() - transfer.next);
            let read = transfer.source.read(transfer.next, len as usize);
            let done = move |piece| Done::PieceRead(to, piece);
            transfer.reading = Some(jobs::spawn(&core.env, Lane::Replica, done, read));
            self.turns += 1;
            transfer.turn = self.turns;
            self.pace.take(now, len);
        }
    }

    /// Sends a piece. The receiver replies to an empty one with its progress.
    fn send_chunk(&mut self, step: &mut Step<'_>, to: ReplicaId, chunk: SnapshotChunk) {
        let Some(transfer) = self.transfers.get_mut(&to) else { return };
        transfer.moved_at = step.now;
        self.counters.chunks += 1;
        step.tell_raft(raft::Event::SendChunk { to, chunk });
    }

    /// The connection for pieces broke. The pieces in flight may be lost.
    pub fn link_lost(&mut self, step: &mut Step<'_>, to: ReplicaId) {
        let Some(transfer) = self.transfers.get_mut(&to) else { return };
        if transfer.reading.is_none() && transfer.awaits_reply() {
            let question = transfer.question();
            self.send_chunk(step, to, question);
        }
    }

    /// The check of a piece is done.
    pub fn piece_checked(&mut self, core: &mut Core, now: Nanos, result: io::Result<()>) {
        if let Err(e) = result {
            core.read_faults.met(now, &e.to_string());
            self.has_damage = core.raft.role() == Role::Leader;
        }
    }

    /// The job `id` has read a piece for `to`.
    pub fn piece_read(
        &mut self,
        core: &mut Core,
        step: &mut Step<'_>,
        id: JobId,
        to: ReplicaId,
        read: io::Result<(Bytes, u32)>,
    ) {
        let transfer = self.transfers.get_mut(&to);
        let wanted = transfer.filter(|transfer| transfer.reading == Some(id));
        // The read of a transfer that has ended needs no further action.
        let Some(transfer) = wanted else { return };
        transfer.reading = None;
        match read {
            Ok((data, crc)) => {
                transfer.sent.note(step.now, data.len() as u64);
                self.counters.bytes += data.len() as u64;
                let chunk = transfer.chunk(data, crc);
                self.send_chunk(step, to, chunk);
                self.pump(core, step, to);
            }
            Err(e) => {
                core.read_faults.met(step.now, &e.to_string());
                self.fail(core, step, to, &format!("cannot be read: {e}"));
            }
        }
    }

    /// Takes a reply of the receiver.
    pub fn acked(
        &mut self,
        core: &mut Core,
        step: &mut Step<'_>,
        retention: &mut LogRetention,
        from: ReplicaId,
        reply: SnapshotReply,
    ) {
        let Some(transfer) = self.transfers.get_mut(&from) else { return };
        if (reply.session, reply.transfer) != (transfer.session, transfer.id) {
            return;
        }
        transfer.heard_at = step.now;
        match reply.outcome {
            SnapshotOutcome::Next { offset } => {
                if transfer.receiver_wants(step.now, offset) {
                    self.counters.rewinds += 1;
                }
                self.pump(core, step, from);
            }
            SnapshotOutcome::Installed { .. } => self.over(core, step, retention, from),
            SnapshotOutcome::Refused { reason } => {
                self.fail(core, step, from, &format!("was refused: {reason}"));
            }
        }
    }

    /// Ends a transfer, because Raft reports that the follower needs no snapshot, or the receiver
    /// has installed it.
    pub fn over(
        &mut self,
        core: &mut Core,
        step: &mut Step<'_>,
        retention: &mut LogRetention,
        to: ReplicaId,
    ) {
        self.waiting.remove(&to);
        self.retries.remove(&to);
        if let Some(transfer) = self.transfers.remove(&to) {
            let all = transfer.acked == transfer.bytes();
            self.counters.completed += u64::from(all);
            if all {
                let node = to.node.0;
                let index = transfer.source.meta.index.0;
                let bytes = transfer.bytes();
                core.trace.record(step.now, TraceEvent::SnapshotSent { node, index, bytes });
            }
            retention.hold(&core.config, step.now, to, transfer.source.meta.index);
        }
        self.start_transfers(core, step);
    }

    fn fail(&mut self, core: &mut Core, step: &mut Step<'_>, to: ReplicaId, how: &str) {
        let Some(transfer) = self.transfers.remove(&to) else { return };
        let index = transfer.source.meta.index;
        let reason = format!("the snapshot of entry {index} {how}");
        let timeout = core.config.raft.election_timeout_ns;
        let (until, failures) = self.back_off(step.now, to, reason, timeout);
        let retry_ms = until.since(step.now) / 1_000_000;
        log::warn!("snapshot: not sent entry={index} to={to} reason={how:?} retry_ms={retry_ms}");
        self.counters.failed += 1;
        if failures > 1 && failures.is_power_of_two() {
            self.check_sstables(core, &transfer);
        }
        let session = transfer.session;
        step.tell_raft(raft::Event::SnapshotFailed { to, session });
        self.start_transfers(core, step);
    }

    /// Checks the sstables of a failed transfer for damage: those of the pieces in flight, and of
    /// the next piece.
    fn check_sstables(&mut self, core: &mut Core, transfer: &Transfer) {
        let len = (transfer.next - transfer.acked) as usize + core.config.snapshot_chunk_bytes;
        let check = transfer.source.check(transfer.acked, len);
        jobs::spawn(&core.env, Lane::Read, Done::PieceChecked, check);
    }

    /// Called every tick: continues transfers that the pace delayed, asks silent receivers for
    /// their progress, and gives up transfers without a reply.
    pub fn tick(&mut self, core: &mut Core, step: &mut Step<'_>) {
        let timeout = core.config.raft.election_timeout_ns;
        let due: Vec<ReplicaId> = self
            .transfers
            .iter()
            .filter(|(_, t)| t.awaits_reply() && t.moved_at.plus(timeout) <= step.now)
            .map(|(to, _)| *to)
            .collect();
        for to in due {
            let Some(transfer) = self.transfers.get_mut(&to) else { continue };
            let is_alive =
                core.raft.status().followers.iter().any(|it| it.replica == to && it.recent);
            let timeouts = if is_alive { GIVE_UP_ALIVE_TIMEOUTS } else { GIVE_UP_TIMEOUTS };
            if transfer.heard_at.plus(timeouts * timeout) <= step.now {
                self.fail(core, step, to, "got no reply from the receiver");
                continue;
            }
            transfer.moved_at = step.now;
            if transfer.reading.is_none() {
                let question = transfer.question();
                self.send_chunk(step, to, question);
            }
        }
        if !self.retries.is_empty() {
            let followers = core.raft.status().followers;
            let needs = |f: &FollowerStatus| f.state != ProgressState::Replicate;
            let in_need = |to| followers.iter().any(|f| f.replica == to && needs(f));
            self.retries.retain(|to, _| in_need(*to));
        }
        self.start_transfers(core, step);
        self.read_pieces(core, step.now);
    }
}

impl Transfer {
    /// Nothing of it was sent yet.
    fn new(now: Nanos, (session, id): (u64, u64), window: u64, source: SnapshotSource) -> Self {
        Self {
            session,
            id,
            window,
            source,
            acked: 0,
            next: 0,
            reading: None,
            sends_meta: true,
            rewound: None,
            low_offset: None,
            asked_at: None,
            heard_at: now,
            moved_at: now,
            sent: Meter::new(now),
            turn: 0,
        }
    }

    /// Whether the next piece may be read, if the pace allows.
    fn wants_piece(&self) -> bool {
        self.reading.is_none() && self.next < self.bytes() && self.next - self.acked < self.window
    }

    /// Whether a reply is due: pieces are in flight, or all were sent.
    fn awaits_reply(&self) -> bool {
        self.reading.is_some() || self.next > self.acked || self.next == self.bytes()
    }

    fn bytes(&self) -> u64 {
        self.source.meta.bytes
    }

    /// Back to what the receiver has written.
    fn rewind(&mut self, to: u64) {
        self.acked = to;
        self.next = to;
        self.sends_meta = true;
        self.reading = None;
    }

    /// The receiver has everything before `offset`. Returns whether the transfer rewinds, because a
    /// piece was lost.
    fn receiver_wants(&mut self, now: Nanos, offset: u64) -> bool {
        if offset > self.acked && offset <= self.bytes() {
            self.acked = offset;
            self.moved_at = now;
            self.rewound = None;
            self.low_offset = None;
            if self.next < offset {
                self.rewind(offset);
            }
            return false;
        }

        // The answer to a question can follow the acknowledgments that were late. It says nothing
        // about the pieces that these have released. If they are lost, the next question shows it.
        if offset == self.acked && self.asked_at == Some(offset) {
            return false;
        }

        // The receiver may have restarted, and `acked` may come from a delayed reply of its earlier
        // process. A single low offset may be delayed itself, but a receiver that waits there
        // repeats it.
        let restarted = offset < self.acked && self.low_offset == Some(offset);
        self.low_offset = Some(offset);
        let lost = offset < self.next && (offset == self.acked || offset == 0 || restarted);
        if !lost || self.rewound == Some(offset) {
            return false;
        }
        self.rewind(offset);
        self.rewound = Some(offset);
        true
    }

    fn chunk(&mut self, data: Bytes, crc: u32) -> SnapshotChunk {
        let meta = std::mem::take(&mut self.sends_meta).then(|| self.source.meta.clone());
        let offset = self.next;
        self.next += data.len() as u64;
        SnapshotChunk { session: self.session, transfer: self.id, meta, offset, data, crc }
    }

    /// Asks the receiver for its progress. In the middle of a transfer the description is not
    /// needed: a receiver that does not know the transfer answers 0.
    fn question(&mut self) -> SnapshotChunk {
        self.rewound = None;
        self.asked_at = Some(self.next);
        SnapshotChunk {
            session: self.session,
            transfer: self.id,
            meta: (self.next == self.bytes()).then(|| self.source.meta.clone()),
            offset: self.acked,
            data: Bytes::new(),
            crc: crc32c(&[]),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Cluster;
    use beachdb_base::Membership;
    use beachdb_raft::message::SnapshotMeta;

    fn transfer() -> Transfer {
        let mut cluster = Cluster::alone(1, |_| {});
        cluster.put_now(1, "key", "value");
        cluster.driver(1).flush();
        let machine = cluster.driver(1).node.machine_mut();
        let mut source = machine.file_snapshot((LogIndex::ZERO, Membership::new())).unwrap();
        source.meta = Arc::new(SnapshotMeta { bytes: 10_000, ..(*source.meta).clone() });
        Transfer::new(Nanos::ZERO, (1, 1), 4_000, source)
    }

    /// A receiver that repeats a lower offset has restarted, and the snapshot continues from there.
    #[test]
    fn a_receiver_that_restarted_is_believed_although_a_late_word_put_it_further() {
        let mut t = transfer();
        t.next = 9_000;
        assert!(!t.receiver_wants(Nanos(1), 8_000), "progress");
        assert!(t.receiver_wants(Nanos(2), 0), "it restarted");
        assert!(!t.receiver_wants(Nanos(3), 1_000));
        assert!(!t.receiver_wants(Nanos(4), 8_500), "the late word");
        assert_eq!((t.acked, t.next), (8_500, 8_500));
        t.next = 9_000;
        assert!(!t.receiver_wants(Nanos(5), 1_000), "this one may be late as well");
        assert!(t.receiver_wants(Nanos(6), 1_000), "but it says it again");
        assert_eq!((t.acked, t.next), (1_000, 1_000));
    }

    #[test]
    fn late_answer_to_a_question_does_not_resend_the_next_window() {
        let mut t = transfer();
        t.next = 4_000;
        t.question();
        assert!(!t.receiver_wants(Nanos(1), 4_000), "the late acknowledgment");
        t.next = 8_000;
        assert!(!t.receiver_wants(Nanos(2), 4_000), "the answer");

        t.question();
        assert!(t.receiver_wants(Nanos(3), 4_000), "the window was lost after all");
    }

    #[test]
    fn words_that_overtake_each_other_do_not_take_the_sender_back() {
        let mut t = transfer();
        t.next = 4_000;
        for offset in [2_000, 1_000, 3_000, 2_000, 1_000] {
            assert!(!t.receiver_wants(Nanos(1), offset), "{offset}");
        }
        assert_eq!((t.acked, t.next), (3_000, 4_000));
    }
}
