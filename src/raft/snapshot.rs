//! Raft's part in snapshots (§7). It decides when a follower needs one, and passes the chunks
//! between the two drivers within one replication session. After an installation, it updates its
//! view of the log, the commit index, and the membership.
//!
//! The drivers handle the data, the send rate, and the retries. A leader's driver receives
//! [`Action::SnapshotNeeded`], sends with [`Event::SendChunk`](super::Event), and receives the
//! replies as [`Action::SnapshotAck`]. A follower's driver receives [`Action::SnapshotChunk`] and
//! replies with [`Event::ReplyToChunk`](super::Event).

use super::context::Context;
use super::message::{Body, SnapshotChunk, SnapshotOutcome, SnapshotReply};
use super::progress::ProgressState;
use super::trace::Trace;
use super::{Action, Raft};
use beachdb_base::{LogIndex, Membership, ReplicaId, Term};

impl Raft {
    /// Requests a snapshot, because the log no longer has the entries that this follower needs. A
    /// new leader does not yet know which entries those are (pitfall 28).
    pub(super) fn need_snapshot(&mut self, to: ReplicaId, ctx: &mut Context<'_>) {
        let Some(progress) = self.lead.followers.get_mut(&to) else { return };
        progress.snapshot();
        ctx.trace(|| Trace::progress(to, progress, "the log no longer has what it needs"));
        ctx.out.push(Action::SnapshotNeeded { to, session: progress.session });
    }

    /// Asks the driver to end the snapshot transfer to this follower, if there is one.
    pub(super) fn snapshot_over(&mut self, to: ReplicaId, ctx: &mut Context<'_>) {
        if self.lead.followers.get(&to).is_some_and(|p| p.state == ProgressState::Snapshot) {
            ctx.out.push(Action::SnapshotOver { to });
        }
    }

    /// The driver has a piece to send.
    pub(super) fn send_chunk(
        &mut self,
        to: ReplicaId,
        chunk: SnapshotChunk,
        ctx: &mut Context<'_>,
    ) {
        let Some(progress) = self.lead.followers.get(&to) else { return };
        if progress.session == chunk.session && progress.state == ProgressState::Snapshot {
            self.send(to, Body::Snapshot(chunk), ctx);
        }
    }

    /// The driver gave up; the next heartbeat finds out what is needed now.
    pub(super) fn snapshot_failed(&mut self, to: ReplicaId, session: u64, ctx: &mut Context<'_>) {
        let Some(progress) = self.lead.followers.get_mut(&to) else { return };
        if progress.session == session && progress.state == ProgressState::Snapshot {
            progress.probe(progress.matched.next());
            progress.paused = true;
            ctx.trace(|| Trace::progress(to, progress, "the snapshot was given up"));
        }
    }

    /// Handles a chunk from the leader. A snapshot at or below the commit index is not needed
    /// (pitfall 24).
    pub(super) fn chunk_from(
        &mut self,
        from: ReplicaId,
        chunk: SnapshotChunk,
        ctx: &mut Context<'_>,
    ) {
        let SnapshotChunk { session, transfer, .. } = chunk;
        if let Some(meta) = chunk.meta.as_ref().filter(|meta| meta.index <= self.commit) {
            let outcome = SnapshotOutcome::Installed { index: meta.index };
            let reply = SnapshotReply { session, transfer, outcome };
            return self.reply_installed(from, reply, ctx);
        }
        ctx.out.push(Action::SnapshotChunk { from, chunk });
    }

    /// Acknowledges a snapshot. As with an append, the reply waits until its promise is durable.
    fn reply_installed(&mut self, to: ReplicaId, reply: SnapshotReply, ctx: &mut Context<'_>) {
        if self.hard_state_dirty {
            self.persist(None, Vec::new(), ctx);
        }
        let after = match reply.outcome {
            SnapshotOutcome::Installed { index } if index > self.durable => {
                self.persisting.gate_for_log(index)
            }
            _ => self.persisting.gate_for_hard_state(),
        };
        self.send_after(after, to, self.term(), Body::SnapshotReply(reply), ctx);
    }

    /// Handles a follower's reply to a chunk.
    pub(super) fn snapshot_reply(
        &mut self,
        from: ReplicaId,
        reply: SnapshotReply,
        ctx: &mut Context<'_>,
    ) {
        let last = self.last.0;
        let Some(progress) = self.lead.followers.get_mut(&from) else { return };
        if progress.session != reply.session {
            return;
        }
        progress.heard = ctx.now;
        let installed = match &reply.outcome {
            SnapshotOutcome::Installed { index } => Some(*index),
            SnapshotOutcome::Next { .. } | SnapshotOutcome::Refused { .. } => None,
        };
        let sending = progress.state == ProgressState::Snapshot;
        if sending {
            ctx.out.push(Action::SnapshotAck { from, reply });
        }
        let Some(index) = installed else { return };
        if index > last {
            return ctx.trace(|| Trace::Refused { from, why: "it installed what was never sent" });
        }
        progress.accepted(index, self.lead.reads.round());
        let timeout = self.settings.election_timeout_ns;
        progress.catch_up.reached(ctx.now, progress.matched, last, timeout);
        if sending {
            progress.probe(progress.matched.next());
            ctx.trace(|| Trace::progress(from, progress, "the snapshot is installed"));
            ctx.out.push(Action::SnapshotOver { to: from });
        }
        self.advance_commit(ctx);
    }

    /// The state machine has the state of the snapshot, and the log was reset unless it contained
    /// the snapshot's last entry (pitfall 23).
    pub(super) fn snapshot_installed(
        &mut self,
        snapshot: (LogIndex, Term),
        membership: (LogIndex, Membership),
        reply: Option<(ReplicaId, SnapshotReply)>,
        ctx: &mut Context<'_>,
    ) {
        let index = snapshot.0;
        // Pitfall 24: the state never goes back.
        if index > self.handed_out {
            self.install(snapshot, membership, ctx);
        }
        if let Some((to, reply)) = reply {
            self.reply_installed(to, reply, ctx);
        }
    }

    fn install(
        &mut self,
        snapshot: (LogIndex, Term),
        membership: (LogIndex, Membership),
        ctx: &mut Context<'_>,
    ) {
        let index = snapshot.0;
        // 1. Follow the log, which the owner has already reset or kept.
        let end = ctx.last_before();
        let log_kept = end.0 > index;
        if !log_kept {
            // Nothing that is on its way to the disk is in the log any more.
            self.persisting.truncated(index);
            self.last = end;
        }
        self.durable = if log_kept { self.durable.max(index) } else { index };
        // 2. Adopt the snapshot's membership. Memberships in later entries of a kept log remain.
        self.memberships.install(index, membership, log_kept);
        self.membership_in_force("installed", ctx);
        ctx.trace(|| Trace::Installed { index, term: snapshot.1 });
        // 3. Mark the snapshot as applied before the commit index rises. Otherwise `commit_to`
        //    would ask the owner to apply entries that the snapshot has replaced.
        self.handed_out = index;
        self.commit_to(index.max(self.commit), ctx);
    }
}
