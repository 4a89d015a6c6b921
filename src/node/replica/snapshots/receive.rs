//! [`Receiver`]: receives a snapshot from the leader, and installs it.
//!
//! A follower may lag so far that the leader has already discarded the log entries that it needs.
//! The leader then sends a *snapshot*, a copy of its state, in chunks. The follower writes them to
//! a *sink*, beside its current state, and replies with the *Next* offset that it needs. After the
//! last chunk, the state machine replaces its state with the snapshot.
//!
//! ```text
//!  leader ─ chunk ─▶ Raft ─ SnapshotChunk ─▶ check ─▶ queue ─▶ sink.write (Lane::Maintenance)
//!                     ▲                        │ hole, duplicate, unknown   │ written
//!                     └─ ReplyToChunk{Next} ◀──┴────────────────────────────┘
//!  all written ─▶ machine.install ─▶ log.installed ─▶ Raft: SnapshotInstalled
//! ```
//!
//! The log is reset, unless it continues after the snapshot.
//!
//! Invariants:
//! - There is one transfer at a time. A newer one replaces it, if the leader changes or starts
//!   over. The machine removes the files of the old one. A transfer has no effect before the
//!   machine reports *installed*.
//! - `written <= accepted <= bytes`. A chunk must start at `accepted`, and its CRC32C must match.
//!   *Next* acknowledges only written bytes, so the sender's window bounds the queue. Chunks beyond
//!   `SNAPSHOT_QUEUE_BYTES` are dropped.
//! - Nothing is applied while the machine installs. Appends are accepted, and reads see the old
//!   state.
//! - The log is changed only after the machine has durably installed the snapshot. In the other
//!   order, a crash could leave neither the entries nor the snapshot. The next open detects a crash
//!   between the two steps.

use crate::replica::apply::split::Splitting;
use crate::replica::core::Core;
use crate::replica::disk::space::Space;
use crate::replica::jobs::{self, Done};
use crate::replica::pace::Meter;
use crate::replica::step::Step;
use crate::{Action, FatalError, Observed};
use beachdb_base::checksum::crc32c;
use beachdb_base::limits::MAX_SNAPSHOT_BODY_BYTES;
use beachdb_base::recorder::TraceEvent;
use beachdb_base::{LogIndex, Membership, Nanos, ReplicaId, Term};
use beachdb_engine::InstallFault;
use beachdb_env::{JobId, Lane};
use beachdb_proto::documents::{ReceiveStatus, SnapshotReceiveCounters};
use beachdb_raft as raft;
use beachdb_raft::message::SnapshotOutcome::{Next, Refused};
use beachdb_raft::message::{SnapshotChunk, SnapshotMeta, SnapshotOutcome, SnapshotReply};
use beachdb_store::kv::SnapshotSink;
use bytes::Bytes;
use std::collections::VecDeque;
use std::sync::Arc;

/// Most bytes of a snapshot that wait to be written by the receiver (one chunk may exceed it
/// alone). Above it chunks are dropped, and the sender sends them again.
const SNAPSHOT_QUEUE_BYTES: usize = 16 << 20;

/// A transfer is abandoned after this many election timeouts without a chunk, to free its space.
const ABANDON_AFTER_TIMEOUTS: u64 = 60;
const SPLITTING: &str = "this node is applying a split";

/// The sender of a transfer, and its number. The sender's incarnation makes it unique.
type TransferId = (ReplicaId, u64);

/// A snapshot that is being received.
struct Incoming {
    id: TransferId,
    session: u64,
    meta: Arc<SnapshotMeta>,
    sink: SnapshotSink,
    /// The accepted chunks that wait to be written.
    queue: VecDeque<Bytes>,
    /// The bytes accepted so far, which is the offset of the next chunk.
    accepted: u64,
    /// The bytes that the sink has written.
    written: u64,
    /// The write job in flight, and the length of its chunk.
    writing: Option<(JobId, u64)>,
    /// A chunk was lost during the current write. If more chunks are queued after this write, the
    /// sender learns of the hole from the reply to a later chunk or progress request.
    has_hole: bool,
    last_chunk_at: Nanos,
    throughput: Meter,
}

/// A complete snapshot that the state machine is installing.
struct Installing {
    id: TransferId,
    session: u64,
    bytes: u64,
}

/// The snapshot that a follower receives or installs.
#[derive(Default)]
pub(crate) struct Receiver {
    incoming: Option<Incoming>,
    installing: Option<Installing>,
    /// Why the last snapshot was refused, until one is accepted.
    refusal: Option<String>,
    pub counters: SnapshotReceiveCounters,
}

impl Receiver {
    /// Whether the machine is being replaced: nothing may be applied.
    pub const fn is_installing(&self) -> bool {
        self.installing.is_some()
    }

    /// The transfer that is under way.
    pub fn progress(&self, now: Nanos) -> Option<ReceiveStatus> {
        self.incoming.as_ref().map(|incoming| ReceiveStatus {
            index: incoming.meta.index.0,
            bytes: incoming.meta.bytes,
            written: incoming.written,
            bytes_per_s: incoming.throughput.bytes_per_s(now),
        })
    }

    /// Why the last snapshot was refused; `None` once one was accepted.
    pub fn refusal(&self) -> Option<&str> {
        self.refusal.as_deref()
    }

    /// When the transfer is abandoned if no chunk arrives.
    pub fn next_deadline(&self, election_timeout_ns: u64) -> Option<Nanos> {
        let incoming = self.incoming.as_ref()?;
        Some(incoming.last_chunk_at.plus(ABANDON_AFTER_TIMEOUTS * election_timeout_ns))
    }

    /// Discards the partial snapshot.
    pub fn abandon(&mut self) {
        if self.incoming.take().is_some() {
            self.counters.abandoned += 1;
        }
    }

    /// Reports the installed snapshot to Raft, and to the leader that sent it.
    pub fn installed(
        &mut self,
        core: &mut Core,
        step: &mut Step<'_>,
        (index, term): (LogIndex, Term),
        membership: (LogIndex, Membership),
    ) {
        self.counters.installed += 1;
        core.trace.record(step.now, TraceEvent::SnapshotInstalled { index: index.0 });
        self.refusal = None;
        core.read_faults.forget();
        log::info!("snapshot: installed entry={index} term={term}");
        if core.config.observe {
            step.out.push(Action::Observed(Observed::Installed { index, term }));
        }

        let reply = self.installing.take().map(|Installing { id, session, .. }| {
            let outcome = SnapshotOutcome::Installed { index };
            (id.0, SnapshotReply { session, transfer: id.1, outcome })
        });
        let event = raft::Event::SnapshotInstalled { index, term, membership, reply };
        step.tell_raft(event);
    }

    /// Handles a chunk from the leader.
    pub fn chunk(
        &mut self,
        core: &mut Core,
        step: &mut Step<'_>,
        space: &Space,
        split: &Splitting,
        from: ReplicaId,
        chunk: SnapshotChunk,
    ) {
        let SnapshotChunk { session, transfer, .. } = chunk;
        if let Some(reply) = self.receive_chunk(core, step, space, split, from, chunk) {
            self.reply_to_chunk(step, (from, transfer), session, reply);
        }
    }

    fn reply_to_chunk(
        &mut self,
        step: &mut Step<'_>,
        (to, transfer): TransferId,
        session: u64,
        outcome: SnapshotOutcome,
    ) {
        if let Refused { reason } = &outcome {
            log::warn!("snapshot: refused from={to} reason={reason:?}");
            self.counters.refused += 1;
            self.refusal = Some(reason.clone());
        }
        let reply = SnapshotReply { session, transfer, outcome };
        step.tell_raft(raft::Event::ReplyToChunk { to, reply });
    }

    /// Checks a chunk, and queues it for writing. Returns the reply, if one is due at once.
    fn receive_chunk(
        &mut self,
        core: &mut Core,
        step: &mut Step<'_>,
        space: &Space,
        split: &Splitting,
        from: ReplicaId,
        chunk: SnapshotChunk,
    ) -> Option<SnapshotOutcome> {
        let id = (from, chunk.transfer);

        // 1. An install or a split cannot be interrupted. The sender of the snapshot that is being
        //    installed learns that all bytes have arrived.
        if let Some(installing) = &mut self.installing {
            if installing.id != id {
                return Some(Refused { reason: "another snapshot is being installed".to_owned() });
            }
            installing.session = chunk.session;
            return Some(Next { offset: installing.bytes });
        }
        if split.refuses_snapshots() {
            self.abandon();
            return Some(Refused { reason: SPLITTING.to_owned() });
        }

        // 2. Find the chunk's transfer, or begin a new one.
        let current = self.incoming.as_ref().map(|incoming| incoming.id);
        if let Some((leader, transfer)) = current
            && leader == from
            && chunk.transfer < transfer
        {
            // The chunk is late: its leader has since begun a newer transfer.
            self.counters.dropped_chunks += 1;
            return None;
        }
        let is_current = current == Some(id);
        if !is_current && let Err(reply) = self.begin_receiving(core, space, step.now, id, &chunk) {
            return Some(reply);
        }
        let incoming = self.incoming.as_mut().expect("it has begun");
        incoming.session = chunk.session;
        incoming.last_chunk_at = step.now;

        // 3. Handle a chunk that ends beyond the snapshot, or has no data.
        let end = chunk.offset.saturating_add(chunk.data.len() as u64);
        if end > incoming.meta.bytes {
            let bytes = incoming.meta.bytes;
            self.abandon();
            let reason =
                format!("received data up to byte {end}, but the snapshot has {bytes} bytes");
            return Some(Refused { reason });
        }
        if chunk.data.is_empty() && !incoming.is_complete() {
            // An empty chunk asks for the progress.
            return incoming.progress_reply();
        }

        // 4. Accept the chunk if it is the next one, fits in the queue, and is intact. It is
        //    acknowledged after it has been written.
        debug_assert!(
            incoming.written <= incoming.accepted && incoming.accepted <= incoming.meta.bytes
        );
        let queued_bytes = (incoming.accepted - incoming.written) as usize;
        let fits = queued_bytes == 0 || queued_bytes + chunk.data.len() <= SNAPSHOT_QUEUE_BYTES;
        if chunk.offset == incoming.accepted && fits && crc32c(&chunk.data) == chunk.crc {
            incoming.accepted = end;
            if !chunk.data.is_empty() {
                incoming.queue.push_back(chunk.data);
            }
            self.write_next(core, step, split);
            return None;
        }

        // 5. Drop any other chunk. Unless it is a duplicate, it leaves a hole for the sender to
        //    fill.
        self.counters.dropped_chunks += 1;
        self.counters.repeated_bytes +=
            incoming.accepted.min(end) - incoming.accepted.min(chunk.offset);
        incoming.has_hole |= chunk.offset >= incoming.accepted;
        incoming.progress_reply()
    }

    /// Handles a chunk of an unknown transfer. Only the first chunk begins one.
    fn begin_receiving(
        &mut self,
        core: &mut Core,
        space: &Space,
        now: Nanos,
        id: TransferId,
        chunk: &SnapshotChunk,
    ) -> Result<(), SnapshotOutcome> {
        // Ask the sender to start over, unless this is the first chunk, with the description.
        let meta = match &chunk.meta {
            Some(meta) if chunk.offset == 0 => meta,
            _ => return Err(Next { offset: 0 }),
        };
        if !space.was_checked() {
            // This node has just started. It will know its free space when the sender retries.
            return Err(Next { offset: 0 });
        }

        // The new transfer replaces the old one, even if it is then refused.
        self.abandon();
        self.check(core, space, meta).map_err(|reason| Refused { reason })?;
        let sink = core.machine.begin_install(meta).map_err(|reason| Refused { reason })?;

        log::info!("snapshot: receiving entry={} bytes={} from={}", meta.index, meta.bytes, id.0);
        self.counters.started += 1;
        self.incoming = Some(Incoming {
            id,
            session: chunk.session,
            meta: meta.clone(),
            sink,
            queue: VecDeque::new(),
            accepted: 0,
            written: 0,
            writing: None,
            has_hole: false,
            last_chunk_at: now,
            throughput: Meter::new(now),
        });
        self.refusal = None;
        Ok(())
    }

    /// The checks that are possible before anything is written.
    fn check(&self, core: &Core, space: &Space, meta: &SnapshotMeta) -> Result<(), String> {
        if meta.body.len() > MAX_SNAPSHOT_BODY_BYTES {
            let len = meta.body.len();
            return Err(format!(
                "its description has {len} bytes, but the limit is {MAX_SNAPSHOT_BODY_BYTES}"
            ));
        }

        if meta.membership.1.is_empty() || meta.membership.0 > meta.index {
            return Err(format!(
                "its membership is empty, or newer than the snapshot: entry {}",
                meta.membership.0
            ));
        }

        // The old state stays on disk until the install, so the whole snapshot must fit beside it.
        let needed = meta.bytes.saturating_add(core.config.reserve_bytes);
        match space.free_bytes() {
            Some(free) if free < needed => Err(format!(
                "{free} bytes are free on the disk, but the snapshot needs {} and a reserve of {}",
                meta.bytes, core.config.reserve_bytes
            )),
            _ => Ok(()),
        }
    }

    /// Writes the next chunk, or installs when there is none left.
    fn write_next(&mut self, core: &mut Core, step: &mut Step<'_>, split: &Splitting) {
        let Some(incoming) = &mut self.incoming else { return };
        if incoming.writing.is_some() {
            return;
        }

        // Only one write is in flight, so the sink receives the chunks in order.
        if let Some(data) = incoming.queue.pop_front() {
            let len = data.len() as u64;
            let write = incoming.sink.files.write(incoming.written, data);
            let job = jobs::spawn(&core.env, Lane::Maintenance, Done::PieceWritten, || write.run());
            incoming.writing = Some((job, len));
        } else if incoming.is_complete() {
            self.install_received(core, step, split);
        }
    }

    /// Handles a finished write: acknowledges its chunk, and starts the next write.
    pub fn piece_written(
        &mut self,
        core: &mut Core,
        step: &mut Step<'_>,
        split: &Splitting,
        job: JobId,
        result: Result<(), InstallFault>,
    ) {
        // The write of an abandoned transfer needs no further action.
        let Some(incoming) = &mut self.incoming else { return };
        let Some((_, len)) = incoming.writing.take_if(|(it, _)| *it == job) else { return };

        let Incoming { id, session, .. } = *incoming;
        match result {
            Ok(()) => {
                incoming.written += len;
                debug_assert!(incoming.written <= incoming.accepted);
                incoming.throughput.note(step.now, len);
                self.counters.bytes += len;

                // A repeated offset reports a hole, like a duplicate acknowledgement in TCP. The
                // sender then resends from that offset.
                let written = incoming.written;
                let replies_twice =
                    std::mem::take(&mut incoming.has_hole) && incoming.queue.is_empty();
                self.reply_to_chunk(step, id, session, Next { offset: written });
                if replies_twice {
                    self.reply_to_chunk(step, id, session, Next { offset: written });
                }

                self.write_next(core, step, split);
            }
            Err(InstallFault::Refused(reason)) => {
                self.abandon();
                self.reply_to_chunk(step, id, session, Refused { reason });
            }
            Err(InstallFault::Fatal(error)) => {
                self.abandon();
                step.fail(FatalError::new("the engine", error));
            }
        }
    }

    /// Starts to install a snapshot whose chunks have all been written.
    fn install_received(&mut self, core: &mut Core, step: &mut Step<'_>, split: &Splitting) {
        let Some(incoming) = self.incoming.take() else { return };
        debug_assert!(incoming.is_complete() && incoming.queue.is_empty());
        let Incoming { id, session, meta, sink, .. } = incoming;

        if meta.index <= core.machine.applied().0 {
            // The follower has caught up from the log in the meantime, so it needs no install.
            self.counters.abandoned += 1;
            let outcome = SnapshotOutcome::Installed { index: meta.index };
            return step.tell_raft(raft::Event::SnapshotInstalled {
                index: meta.index,
                term: meta.term,
                membership: meta.membership.clone(),
                reply: Some((id.0, SnapshotReply { session, transfer: id.1, outcome })),
            });
        }

        // A split may have begun while the last chunks were written.
        if split.refuses_snapshots() {
            self.counters.abandoned += 1;
            let refused = Refused { reason: SPLITTING.to_owned() };
            return self.reply_to_chunk(step, id, session, refused);
        }

        log::info!("snapshot: complete, installing entry={} from={}", meta.index, id.0);
        self.installing = Some(Installing { id, session, bytes: meta.bytes });
        core.machine.install(sink);
    }

    /// Reports to the sender that the state machine has refused the complete snapshot.
    pub fn install_failed(&mut self, step: &mut Step<'_>, reason: String) {
        if let Some(Installing { id, session, .. }) = self.installing.take() {
            self.reply_to_chunk(step, id, session, Refused { reason });
        }
    }

    /// Called every tick: abandons a silent transfer, to free its space.
    pub fn tick(&mut self, core: &Core, now: Nanos) {
        let deadline = self.next_deadline(core.config.raft.election_timeout_ns);
        if deadline.is_some_and(|at| at <= now) {
            self.abandon();
        }
    }
}

impl Incoming {
    fn is_complete(&self) -> bool {
        self.written == self.meta.bytes
    }

    /// The reply that reports the progress, unless a write in flight will send one anyway.
    fn progress_reply(&self) -> Option<SnapshotOutcome> {
        if self.writing.is_some() {
            return None;
        }
        Some(Next { offset: self.written })
    }
}
