//! Log replication (§5.3) and commitment (§5.4.2): how a leader copies its log to the followers,
//! and when an entry is safe to apply.
//!
//! # An entry commits only after a majority has synced it
//! 1. The leader appends the entry, and sends it while its own sync is still running
//!    ([`Raft::send_entries`]).
//! 2. A follower appends the entry, but its reply waits until the entry is synced
//!    ([`Raft::append_from`]).
//! 3. The reply raises the follower's *match index*: the index up to which its log is durable and
//!    equal to the leader's ([`Raft::append_reply`]). The leader's own match index rises only with
//!    its own sync ([`Raft::match_index`]).
//! 4. The leader commits the highest index that a majority has matched, if that entry is from its
//!    own term ([`Raft::advance_commit`]).
//!
//! Every later leader needs the votes of a majority, and any two majorities share a voter. That
//! voter has the entry, and refuses a candidate whose log is behind. Without the sync, a power loss
//! could erase the voter's copy, and the next leader could overwrite an acknowledged write.
//!
//! # Repairing a follower's log
//! Each append names `prev`, the index and term of the entry before its first one. A follower
//! without that entry rejects the append. The leader then *probes* earlier indexes until the logs
//! agree, and sends its entries from there. `progress` describes the states of a follower, and the
//! *window* that limits the appends in flight.
//!
//! Most handlers only update what the leader knows about its followers. [`Raft::lead_on`] runs at
//! the end of each step of a leader, and sends whatever can be sent.
//!
//! "§" refers to the Raft paper, and "pitfall" to `docs/internals/bug-classes.md`.

use super::announcing::{Cadence, NO_ROUND};
use super::context::Context;
use super::message::{Append, AppendOutcome, AppendReply, Body};
use super::progress::{Progress, ProgressState};
use super::reads::LeaderReads;
use super::trace::Trace;
use super::{Action, Entry, ProposeError, Raft, Role, quorum};
use beachdb_base::batch::WriteBatch;
use beachdb_base::new_history::NewHistory;
use beachdb_base::{LogIndex, Nanos, ReplicaId, Term};
use bytes::Bytes;
use std::collections::{BTreeMap, VecDeque};

/// With this many appends in flight, further entries wait until they fill an append or one is due.
/// A deeper pipeline would defeat the batching of the follower's syncs (pitfall 14).
const PIPELINE_MESSAGES: usize = 2;
/// A slow or distant follower gets this many further appends in the time that it needs for one.
const PIPELINE_PER_APPEND: u64 = 16;
/// Such a follower may get at least this many appends per heartbeat interval.
const PIPELINE_PER_HEARTBEAT: u64 = 4;
/// The leader probes a follower that has not acknowledged an append for this many heartbeats.
const PROBE_AFTER_HEARTBEATS: u64 = 2;

/// The state that a replica has only while it leads.
#[derive(Debug, Default)]
pub(super) struct Leading {
    /// See [`Raft::request_address`].
    pub new_address: Option<(ReplicaId, String)>,
    /// See [`Raft::request_history`].
    pub new_history: Option<NewHistory>,
    /// The first entry of this term. Once it commits, the leader's commit index is up to date.
    pub no_op: LogIndex,
    pub followers: BTreeMap<ReplicaId, Progress>,
    pub reads: LeaderReads,
    pub cadence: Cadence,
    pub uncommitted: Uncommitted,
    pub transfer: Option<Transfer>,
}

/// A transfer of leadership under way.
#[derive(Clone, Copy, Debug)]
pub(super) struct Transfer {
    pub to: ReplicaId,
    pub deadline: Nanos,
    /// Whether `TransferNow` was sent since the last heartbeat.
    pub sent: bool,
}

/// Payload bytes that this leader appended and that are not committed, by group.
#[derive(Debug, Default)]
pub(super) struct Uncommitted {
    /// (last index, bytes) of each group, oldest first.
    groups: VecDeque<(LogIndex, usize)>,
    bytes: usize,
}

/// Whether `more` bytes may join the `waiting` uncommitted ones, under the limit `max`. Any size
/// fits while at most `max / 1024` bytes wait, so a small entry cannot block one above the limit.
#[must_use]
pub const fn fits_uncommitted(waiting: usize, more: usize, max: usize) -> bool {
    waiting <= max / 1024 || waiting.saturating_add(more) <= max
}

impl Uncommitted {
    pub const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Checks that `more` bytes fit within `max`.
    pub fn admit(&self, more: usize, max: usize) -> Result<(), ProposeError> {
        if !fits_uncommitted(self.bytes, more, max) {
            return Err(ProposeError::TooManyUncommitted { bytes: self.bytes, max });
        }
        Ok(())
    }

    pub fn push(&mut self, last: LogIndex, bytes: usize) {
        self.groups.push_back((last, bytes));
        self.bytes += bytes;
    }

    /// A group counts until all of it is committed.
    pub fn committed(&mut self, index: LogIndex) {
        while let Some((_, bytes)) = self.groups.pop_front_if(|(last, _)| *last <= index) {
            self.bytes -= bytes;
        }
    }

    /// Whether the groups from `next` on have at least `bytes`.
    fn at_least_from(&self, next: LogIndex, bytes: usize) -> bool {
        let mut sum = 0;
        for &(last, group_bytes) in self.groups.iter().rev() {
            if last < next {
                break;
            }
            sum += group_bytes;
            if sum >= bytes {
                return true;
            }
        }
        false
    }
}

impl Raft {
    /// Becomes the leader after winning an election (§5.2).
    pub(super) fn lead(&mut self, ctx: &mut Context<'_>) {
        debug_assert_eq!(self.hard_state.vote, Some(self.id()), "it campaigned in this term");

        self.role = Role::Leader;
        self.leader = Some(self.id());
        self.votes = None;
        self.failover = None;
        self.lead = Leading { no_op: self.last.0.next(), ..Leading::default() };

        // Derive session numbers from the term, so that no two terms share a replication session.
        self.sessions = self.sessions.wrapping_add(1).max(self.term().0.wrapping_shl(20));

        // The first appends of a term are also its first round of confirming reads.
        self.lead.reads.next_round(ctx.now);
        self.timers.heartbeat = ctx.now.plus(self.settings.heartbeat_ns);
        self.role_changed("a majority voted for it", ctx);
        self.follow_membership(ctx);

        // Append a no-op (§8). Entries of earlier terms can commit only together with one of this
        // term, and clients may not write one soon.
        let is_creation = self.last.0 == LogIndex::ZERO;
        let no_op = if is_creation { (self.first_entry)() } else { WriteBatch::no_op() };
        self.append(vec![Bytes::from(no_op.into_bytes())], ctx);
    }

    /// Chooses the no-op with which a leader begins an empty log.
    pub const fn begin_log_with(&mut self, entry: fn() -> WriteBatch) {
        self.first_entry = entry;
    }

    /// Drops the leader's state, ends its snapshot transfers, and refuses its waiting reads.
    pub(super) fn stop_leading(&mut self, ctx: &mut Context<'_>) {
        let followers: Vec<ReplicaId> = self.lead.followers.keys().copied().collect();
        for follower in followers {
            self.snapshot_over(follower, ctx);
        }

        let lead = std::mem::take(&mut self.lead);
        self.refuse_reads(lead.reads, ctx);
    }

    /// Whether an entry of this leader's own term is committed.
    pub(super) fn committed_in_term(&self) -> bool {
        self.role == Role::Leader && self.commit >= self.lead.no_op
    }

    /// Commits the entries that a majority of the voters has synced (§5.3, §5.4.2).
    pub(super) fn advance_commit(&mut self, ctx: &mut Context<'_>) {
        debug_assert_eq!(self.role, Role::Leader);
        if self.commit == self.last.0 {
            return;
        }

        // Find the highest index that a majority has synced. For match indexes 9, 7, and 4, it is
        // 7.
        let match_indexes = self.memberships.voters().iter().map(|voter| self.match_index(*voter));
        let majority_index = quorum::agreed(match_indexes);

        // Counting copies is safe only for an entry of this term. A later leader can overwrite an
        // older entry even if a majority has it (Figure 8 of the paper, pitfall 1).
        let own_term = ctx.term(majority_index) == Some(self.term())
            || beachdb_base::planted!(CommitOldTermByCount);
        if majority_index <= self.commit || !own_term {
            return;
        }

        // Commit that entry, and with it all earlier ones.
        self.lead.uncommitted.committed(majority_index);
        self.lead.cadence.committed(ctx.now);
        let commits_change =
            (self.commit.next()..=majority_index).contains(&self.memberships.index());
        self.commit_to(majority_index, ctx);

        // A new learner and the first reads of the term may have waited for this commit.
        if commits_change {
            self.follow_membership(ctx);
        }
        self.reads_after_commit(ctx);
    }

    /// The index up to which a voter's log is known to be durable and equal to the leader's.
    fn match_index(&self, voter: ReplicaId) -> LogIndex {
        // The leader can lose power too, so it counts only what it has synced (pitfall 15).
        if voter == self.id() {
            return if beachdb_base::planted!(LeaderCountsUnsynced) {
                self.last.0
            } else {
                self.durable
            };
        }

        // A follower acknowledges entries only after its sync.
        match self.lead.followers.get(&voter) {
            Some(progress) => progress.matched,
            None => LogIndex::ZERO,
        }
    }

    /// Sends everything that can be sent. It runs at the end of every step of a leader.
    pub(super) fn lead_on(&mut self, ctx: &mut Context<'_>) {
        // A removed leader continues to lead until its removal is committed.
        let removed = !self.memberships.is_voter(self.id());
        if removed && self.commit >= self.memberships.index() {
            return self.abdicate("it was removed", ctx);
        }

        self.store_address(ctx);
        self.begin_wanted_round(ctx);
        let followers: Vec<ReplicaId> = self.lead.followers.keys().copied().collect();
        for follower in followers {
            self.send_entries(follower, ctx);
        }
        self.hand_over(ctx);
    }

    pub(super) fn leader_deadline(&self) -> Nanos {
        if self.lead.followers.is_empty() {
            return Nanos::MAX;
        }
        self.timers.heartbeat.min(self.wanted_round_at()).min(self.next_announcement())
    }

    /// How often this replica has led, and has missed a whole heartbeat interval.
    #[must_use]
    pub const fn late_heartbeats(&self) -> u64 {
        self.timers.late_heartbeats
    }

    /// Once per heartbeat interval, checks that this replica can still lead, and sends heartbeats.
    pub(super) fn leader_tick(&mut self, ctx: &mut Context<'_>) {
        if self.lead.followers.is_empty() || ctx.now < self.timers.heartbeat {
            return;
        }
        let is_late = ctx.now.since(self.timers.heartbeat) > self.settings.heartbeat_ns;
        self.timers.late_heartbeats += u64::from(is_late);
        self.timers.heartbeat = ctx.now.plus(self.settings.heartbeat_ns);

        // Step down if this leader is partitioned or its disk hangs, so that another can take over.
        if !self.hears_a_majority(ctx.now) {
            return self.become_follower(self.term(), None, "it hears no majority", ctx);
        }
        if self.disk_costs_the_lead(ctx.now) && !self.memberships.is_lone_voter(self.id()) {
            return self.abdicate("its disk hangs", ctx);
        }

        self.transfer_tick(ctx);
        self.lead.reads.next_round(ctx.now);
        let followers: Vec<ReplicaId> = self.lead.followers.keys().copied().collect();
        for follower in followers {
            self.send_heartbeat(follower, ctx);
            self.probe_if_due(follower, ctx);
        }

        // A lone voter confirms the round itself, without replies from its learners.
        self.confirm_reads(ctx);
    }

    /// Check-quorum: whether a majority, including the leader, replied within an election timeout.
    fn hears_a_majority(&self, now: Nanos) -> bool {
        let timeout = self.settings.election_timeout_ns;
        let heard = |voter: &&ReplicaId| {
            **voter == self.id()
                || self.lead.followers.get(voter).is_some_and(|p| p.is_recent(now, timeout))
        };

        let voters = self.memberships.voters();
        voters.iter().filter(heard).count() >= quorum::majority(voters.len())
    }

    /// Sends an append without entries, even if the window is full (pitfall 12).
    pub(super) fn send_heartbeat(&mut self, to: ReplicaId, ctx: &mut Context<'_>) {
        self.send_empty_append(to, self.lead.reads.round(), ctx);
    }

    /// Sends a heartbeat or an [announcement](super::announcing).
    pub(super) fn send_empty_append(&mut self, to: ReplicaId, round: u64, ctx: &mut Context<'_>) {
        let Some(progress) = self.lead.followers.get_mut(&to) else { return };

        // The follower has already synced its match index, so the reply waits for no sync. If that
        // entry was released, use index 0: every log accepts it, and it only shows that the leader
        // is alive.
        let prev = match ctx.term(progress.matched) {
            Some(term) => (progress.matched, term),
            None => (LogIndex::ZERO, Term::ZERO),
        };

        let commit = self.commit;
        progress.commit_sent = progress.commit_sent.max(commit.min(progress.matched));
        let append = Append { session: progress.session, round, prev, entries: Vec::new(), commit };
        self.send(to, Body::Append(append), ctx);
    }

    const fn reply_timeout_ns(&self) -> u64 {
        self.settings.heartbeat_ns.saturating_mul(PROBE_AFTER_HEARTBEATS)
    }

    /// Ends a follower's pause at a heartbeat. Probes it if the point where the logs agree is still
    /// unknown, or if an acknowledgement is overdue.
    fn probe_if_due(&mut self, to: ReplicaId, ctx: &mut Context<'_>) {
        let reply_timeout_ns = self.reply_timeout_ns();
        let Some(progress) = self.lead.followers.get_mut(&to) else { return };

        progress.paused = false;
        if progress.state == ProgressState::Probe
            || progress.is_to_be_asked(ctx.now, reply_timeout_ns)
        {
            self.send_probe(to, ctx);
        }
    }

    /// Probes a follower that replies again after a silence. The appends that were sent meanwhile
    /// are probably lost.
    fn probe_after_silence(&mut self, to: ReplicaId, ctx: &mut Context<'_>) {
        let Some(progress) = self.lead.followers.get_mut(&to) else { return };
        if progress.state == ProgressState::Replicate && progress.window.messages() > 0 {
            progress.believe_next_rejection();
            self.send_probe(to, ctx);
        }
    }

    /// Asks whether the follower has the entry before `next`, with an append without entries. The
    /// follower rejects it at once if it lacks that entry, and accepts it once the entry is
    /// durable.
    fn send_probe(&mut self, to: ReplicaId, ctx: &mut Context<'_>) {
        let Some(progress) = self.lead.followers.get_mut(&to) else { return };
        let prev = progress.next.prev();

        // If the entry was released, the follower needs a snapshot instead.
        let Some(term) = ctx.term(prev) else { return };
        progress.paused = progress.state == ProgressState::Probe;

        // A probe at the match index would only repeat the heartbeat.
        if prev > progress.matched {
            self.send_append(to, (prev, term), Vec::new(), ctx);
        }
    }

    fn send_append(
        &mut self,
        to: ReplicaId,
        prev: (LogIndex, Term),
        entries: Vec<Entry>,
        ctx: &mut Context<'_>,
    ) {
        debug_assert_eq!(self.role, Role::Leader, "only a leader sends appends");
        let (session, round) = (self.lead.followers[&to].session, self.lead.reads.round());
        let append = Append { session, round, prev, entries, commit: self.commit };
        self.send(to, Body::Append(append), ctx);
    }

    /// Sends as many entries as the follower's state and window allow.
    fn send_entries(&mut self, to: ReplicaId, ctx: &mut Context<'_>) {
        // A hold ends here, unless this step holds the announcement again.
        let held_until = self.lead.followers.get_mut(&to).and_then(|it| it.held_until.take());
        while let Some(progress) = self.lead.followers.get(&to) {
            debug_assert!(progress.matched < progress.next, "matched entries are not sent again");
            if progress.state == ProgressState::Snapshot
                || progress.paused
                || progress.fetching.is_some()
            {
                return;
            }

            // The follower needs entries `lo..=hi`. If the log no longer reaches back that far,
            // only a snapshot can help.
            let state = progress.state;
            let lo = progress.next;
            let hi = self.last.0;
            let Some(prev_term) = ctx.term(lo.prev()) else {
                return self.need_snapshot(to, ctx);
            };
            if lo > hi {
                return self.send_commit_or_probe(to, held_until, ctx);
            }

            // Take as much as the window allows. Entries that have left memory must first be read
            // from the disk.
            let Some(max_bytes) = self.sendable_bytes(progress, ctx.now) else { return };
            let Some(entries) = ctx.entries(lo, hi, max_bytes) else {
                return self.fetch(to, max_bytes, ctx);
            };

            // While probing, send one append at a time, because the follower may reject it.
            let sent = self.send_batch(to, (lo.prev(), prev_term), entries, ctx);
            if !sent || state == ProgressState::Probe {
                return;
            }
        }
    }

    /// Serves a follower for which there are no entries to send. It may still need a probe, or a
    /// new commit index if no recent append is in flight.
    fn send_commit_or_probe(
        &mut self,
        to: ReplicaId,
        held_until: Option<Nanos>,
        ctx: &mut Context<'_>,
    ) {
        let Some(progress) = self.lead.followers.get(&to) else { return };
        let has_new_commit = self.commit.min(progress.matched) > progress.commit_sent;
        let is_due = has_new_commit && self.is_append_due(progress, ctx.now);

        if progress.state == ProgressState::Probe {
            if is_due || progress.next.prev() == progress.matched {
                self.send_heartbeat(to, ctx);
            }
            self.send_probe(to, ctx);
        } else if is_due {
            let held_until = self.announce(to, held_until, ctx);
            self.lead.followers.entry(to).and_modify(|progress| progress.held_until = held_until);
        }
    }

    /// How many payload bytes the next append may carry; `None` if entries must wait.
    fn sendable_bytes(&self, progress: &Progress, now: Nanos) -> Option<usize> {
        let window = &progress.window;
        let settings = &self.settings;
        if !progress.may_send(now, settings.heartbeat_ns)
            || window.messages() >= settings.max_inflight_messages
            || window.bytes() >= settings.max_inflight_bytes.max(1)
        {
            return None;
        }

        // Once a few appends are in flight, collect entries until they fill one or one is due.
        let full = progress.sent_full
            || self.lead.uncommitted.at_least_from(progress.next, settings.max_append_bytes);
        if window.messages() >= PIPELINE_MESSAGES && !full && !self.is_append_due(progress, now) {
            return None;
        }

        let left = settings.max_inflight_bytes.saturating_sub(window.bytes());
        Some(settings.max_append_bytes.min(left).max(1))
    }

    /// Whether the last append left so long ago that the next one should not wait for a reply.
    fn is_append_due(&self, progress: &Progress, now: Nanos) -> bool {
        let shortest = self.settings.pipeline_pause_ns();
        let longest = self.settings.heartbeat_ns / PIPELINE_PER_HEARTBEAT;
        let pause_ns = (progress.append_ns(now) / PIPELINE_PER_APPEND).clamp(shortest, longest);
        progress.window.newest().is_none_or(|at| now.since(at) >= pause_ns)
    }

    /// Sends the entries after `prev` in one append. Returns false if they do not fit in the
    /// window.
    fn send_batch(
        &mut self,
        to: ReplicaId,
        prev: (LogIndex, Term),
        entries: Vec<Entry>,
        ctx: &mut Context<'_>,
    ) -> bool {
        let Some(progress) = self.lead.followers.get_mut(&to) else { return false };
        let Some(last) = entries.last().map(|e| e.index) else { return false };

        // An empty window admits any size. Otherwise a large entry could never be sent.
        let bytes = entries.iter().map(|e| e.payload.len()).sum::<usize>();
        let window = &mut progress.window;
        if window.messages() > 0 && window.bytes() + bytes > self.settings.max_inflight_bytes {
            return false;
        }
        progress.sent_full = bytes >= self.settings.max_append_bytes / 2;
        window.push(last, bytes, ctx.now);

        // A probe waits for its reply. Otherwise, assume success and advance `next` at once.
        match progress.state {
            ProgressState::Probe => progress.paused = true,
            ProgressState::Replicate | ProgressState::Snapshot => progress.next = last.next(),
        }

        progress.commit_sent = progress.commit_sent.max(self.commit.min(last));
        self.send_append(to, prev, entries, ctx);
        true
    }

    /// Asks the driver to read a follower's next entries from the disk, as far as they are durable.
    fn fetch(&mut self, to: ReplicaId, max_bytes: usize, ctx: &mut Context<'_>) {
        let Some(progress) = self.lead.followers.get_mut(&to) else { return };
        let (session, lo, hi) = (progress.session, progress.next, self.durable);
        if hi < lo {
            progress.paused = true;
            return;
        }

        progress.fetching = Some(lo);
        ctx.out.push(Action::Fetch { to, session, lo, hi, max_bytes });
    }

    /// Sends the entries that the driver has read from the disk. They are still valid, because the
    /// session belongs to this term and a leader never truncates its log.
    pub(super) fn fetched(
        &mut self,
        to: ReplicaId,
        session: u64,
        entries: Option<Vec<Entry>>,
        ctx: &mut Context<'_>,
    ) {
        let Some(progress) = self.lead.followers.get_mut(&to) else { return };
        if progress.session != session {
            return;
        }
        let Some(lo) = progress.fetching else { return };

        let entries = entries.unwrap_or_default();
        if entries.first().is_some_and(|first| first.index != lo) {
            // This is the result of an earlier fetch. The current one is still running.
            return;
        }
        progress.fetching = None;

        if entries.is_empty() {
            // Released entries call for a snapshot at once. After a failed read, pause and retry.
            progress.paused = ctx.term(lo.prev()).is_some();
            return;
        }

        // A late reply may have shown that the follower already has these entries.
        if progress.next != lo {
            return;
        }

        let Some(term) = ctx.term(lo.prev()) else { return };
        if !self.send_batch(to, (lo.prev(), term), entries, ctx)
            && let Some(progress) = self.lead.followers.get_mut(&to)
        {
            // The window is full. Pause, or the same entries would be read again at once.
            progress.paused = true;
        }
    }

    /// Treats the appends in flight to `peer` as lost. Replication resumes at the next heartbeat.
    pub(super) fn peer_unreachable(&mut self, peer: ReplicaId, ctx: &mut Context<'_>) {
        let Some(progress) = self.lead.followers.get_mut(&peer) else { return };
        match progress.state {
            ProgressState::Replicate => {
                progress.probe(progress.matched.next());
                progress.paused = true;
                ctx.trace(|| Trace::progress(peer, progress, "unreachable"));
            }
            ProgressState::Probe => progress.window.clear(),
            ProgressState::Snapshot => {}
        }
    }

    /// Counts a part of a large entry as a sign that `peer` is alive, because heartbeats are queued
    /// behind that entry.
    pub(super) fn part_arrived(&mut self, peer: ReplicaId, ctx: &mut Context<'_>) {
        if let Some(progress) = self.lead.followers.get_mut(&peer) {
            progress.heard = ctx.now;
        }
        if self.leader != Some(peer) {
            return;
        }

        // Reply, so that the leader hears this follower too. This acknowledges nothing.
        self.heard_leader(ctx.now);
        let outcome = AppendOutcome::Accepted { matched: LogIndex::ZERO };
        let reply =
            AppendReply { session: self.followed_in, round: NO_ROUND, outcome, pressure: 0 };
        self.send(peer, Body::AppendReply(reply), ctx);
    }

    /// Handles an append from the leader of this term (§5.3).
    pub(super) fn append_from(&mut self, from: ReplicaId, append: Append, ctx: &mut Context<'_>) {
        debug_assert_eq!((self.role, self.leader), (Role::Follower, Some(from)));
        let Append { session, round, prev, entries, commit } = append;
        let is_announcement = round == NO_ROUND && entries.is_empty();
        self.followed_in = session;

        // Every leader has all committed entries, so a conflict with one is fatal.
        if let Some(ours) = ctx.term(prev.0)
            && ours != prev.1
            && prev.0 <= self.commit
        {
            return self.fail_at_committed(from, prev.0, ours, prev.1, ctx);
        }

        // Accept the entries only if this log contains `prev`. Both logs are then equal up to the
        // last entry of the message.
        let outcome = match self.check_prev(prev, ctx) {
            Ok(()) => {
                let verified = LogIndex(prev.0.0 + entries.len() as u64);
                if !self.take(from, entries, ctx) {
                    return;
                }

                // Pitfall 9: commit only what this message has verified. Later entries in this log
                // may be left over from a deposed leader.
                let verified_here =
                    if beachdb_base::planted!(CommitUnverified) { self.last.0 } else { verified };
                let commit = if beachdb_base::planted!(CommitOnAppend) { verified } else { commit };
                self.commit_to(commit.min(verified_here), ctx);
                AppendOutcome::Accepted { matched: verified }
            }
            Err(conflict) => AppendOutcome::Rejected { prev: prev.0, conflict },
        };

        if is_announcement && matches!(outcome, AppendOutcome::Accepted { .. }) {
            return;
        }

        // The leader will count an acknowledgement as a durable copy, so it must wait until the
        // entries are synced. A rejection waits only for the term and the vote.
        if self.hard_state_dirty {
            self.persist(None, Vec::new(), ctx);
        }
        let after = match outcome {
            AppendOutcome::Accepted { .. } if beachdb_base::planted!(AckBeforeSync) => None,
            AppendOutcome::Accepted { matched } => self.persisting.gate_for_log(matched),
            AppendOutcome::Rejected { .. } => self.persisting.gate_for_hard_state(),
        };
        let reply = AppendReply { session, round, outcome, pressure: 0 };
        self.send_after(after, from, self.term(), Body::AppendReply(reply), ctx);
    }

    /// Checks that the log contains `prev`. The error is a hint that lets the leader skip a whole
    /// term (pitfall 13): the conflicting term and its first uncommitted index. If the log is too
    /// short, the hint is the index after its end.
    fn check_prev(
        &self,
        prev: (LogIndex, Term),
        ctx: &Context<'_>,
    ) -> Result<(), (Option<Term>, LogIndex)> {
        let (index, term) = prev;

        // Committed entries equal those of every leader, and may already be released.
        if index <= self.commit {
            return Ok(());
        }

        match ctx.term(index) {
            Some(ours) if ours == term => Ok(()),
            Some(ours) => {
                let is_before = |at| ctx.term(at).is_some_and(|t| t < ours);
                let before = last_where(self.commit, index, is_before);
                Err((Some(ours), before.next()))
            }
            None => Err((None, self.last.0.next())),
        }
    }

    /// Appends those of `entries` that the log lacks. Returns false if they conflict with a
    /// committed entry or contain a malformed membership.
    fn take(&mut self, from: ReplicaId, mut entries: Vec<Entry>, ctx: &mut Context<'_>) -> bool {
        // Skip the entries that the log already has. Only a conflict may truncate it (pitfall 8),
        // or a delayed append would erase later entries that were already acknowledged.
        let mut known = 0;
        let mut conflict = None;
        for entry in &entries {
            if entry.index > self.last.0 {
                break;
            }
            match ctx.term(entry.index) {
                Some(ours)
                    if ours != entry.term
                        || (beachdb_base::planted!(TruncateAlways)
                            && entry.index > self.commit) =>
                {
                    conflict = Some((entry.index, ours, entry.term));
                    break;
                }
                // The entry is already here, or it was released and is therefore committed.
                Some(_) | None => known += 1,
            }
        }

        if let Some((index, ours, theirs)) = conflict {
            ctx.trace(|| Trace::Conflict { index, ours, theirs });
            if index <= self.commit {
                self.fail_at_committed(from, index, ours, theirs, ctx);
                return false;
            }
        }

        // Decode the memberships first, so that a malformed one leaves the log unchanged.
        let new = entries.split_off(known);
        let Some(last) = new.last() else { return true };
        let memberships = match Self::memberships_in(&new) {
            Ok(memberships) => memberships,
            Err(why) => {
                ctx.trace(|| Trace::Refused { from, why });
                return false;
            }
        };

        // Replace the conflicting suffix, if any, with the new entries.
        self.last = (last.index, last.term);
        let truncate_from = conflict.map(|(index, ..)| index);
        if let Some(from) = truncate_from {
            ctx.trace(|| Trace::Truncated { from });
            self.memberships_truncated(from, ctx);
        }
        self.persist(truncate_from, new, ctx);

        // A membership takes effect as soon as it is in the log, even before it commits.
        for (index, membership) in memberships {
            self.membership_appended(index, membership, ctx);
        }
        true
    }

    /// Reports a fatal conflict with a committed entry. Such an entry never changes (§5.4.3), so
    /// continuing could only spread the damage.
    fn fail_at_committed(
        &mut self,
        from: ReplicaId,
        index: LogIndex,
        ours: Term,
        theirs: Term,
        ctx: &mut Context<'_>,
    ) {
        let reason = format!(
            "leader {from} has entry {index} of term {theirs}, but it is committed here with term {ours}"
        );
        self.fail(reason, ctx);
    }

    /// Handles a follower's reply to an append.
    pub(super) fn append_reply(
        &mut self,
        from: ReplicaId,
        reply: AppendReply,
        ctx: &mut Context<'_>,
    ) {
        let last = self.last.0;
        let timeout = self.settings.election_timeout_ns;
        let reply_timeout_ns = self.reply_timeout_ns();

        // Ignore replies from non-members and from earlier replication sessions.
        let Some(progress) = self.lead.followers.get_mut(&from) else { return };
        if progress.session != reply.session {
            return;
        }

        // Any reply shows that the follower is alive. A reply with round 0 shows nothing else. It
        // reports a part of a large entry.
        let was_silent = ctx.now.since(progress.heard) >= reply_timeout_ns;
        progress.heard = ctx.now;
        if reply.round == NO_ROUND {
            progress.moved_at = ctx.now;
            return;
        }

        // Even a rejection confirms that the follower recognized this leader in that round.
        // Linearizable reads wait for such confirmations.
        let round = if beachdb_base::planted!(AnyAnswerConfirms) {
            self.lead.reads.round()
        } else {
            reply.round
        };
        progress.round = progress.round.max(round);

        match reply.outcome {
            AppendOutcome::Accepted { matched } if matched > last => {
                ctx.trace(|| Trace::Refused { from, why: "it accepted what was never sent" });
            }
            AppendOutcome::Accepted { matched } => {
                // The follower has synced the log up to `matched`, so its copy now counts.
                progress.durable(ctx.now, matched);
                if progress.accepted(matched, self.lead.reads.round()) {
                    progress.moved_at = ctx.now;
                }
                if progress.state == ProgressState::Replicate {
                    progress.paused = false;
                }
                progress.catch_up.reached(ctx.now, progress.matched, last, timeout);
                self.append_accepted(from, ctx);
            }
            AppendOutcome::Rejected { prev, conflict } => {
                self.append_rejected(from, prev, reply.round, conflict, ctx);
            }
        }

        if was_silent {
            self.probe_after_silence(from, ctx);
        }
        self.confirm_reads(ctx);
    }

    /// Resumes streaming to a follower whose log now agrees with the leader's, and tries to commit.
    fn append_accepted(&mut self, from: ReplicaId, ctx: &mut Context<'_>) {
        let Some(progress) = self.lead.followers.get_mut(&from) else { return };
        let in_log = ctx.term(progress.matched).is_some();

        match progress.state {
            ProgressState::Probe if progress.matched >= progress.next.prev() => {
                progress.replicate();
                ctx.trace(|| Trace::progress(from, progress, "the logs agree"));

                // The follower has replied to a later message, so an old append that is still in
                // flight is probably lost.
                let waits_since = progress.window.oldest();
                if waits_since.is_some_and(|at| ctx.now.since(at) >= self.settings.heartbeat_ns) {
                    self.send_probe(from, ctx);
                }
            }
            ProgressState::Snapshot if in_log => {
                progress.replicate();
                ctx.trace(|| Trace::progress(from, progress, "it has caught up"));
                ctx.out.push(Action::SnapshotOver { to: from });
            }
            _ => {}
        }

        self.advance_commit(ctx);
    }

    /// Moves `next` back after a rejection at `prev`, using the hint from [`Raft::check_prev`].
    fn append_rejected(
        &mut self,
        from: ReplicaId,
        prev: LogIndex,
        round: u64,
        conflict: (Option<Term>, LogIndex),
        ctx: &mut Context<'_>,
    ) {
        let Some(progress) = self.lead.followers.get_mut(&from) else { return };

        if progress.has_lost(prev, round) {
            // The follower has lost entries that it acknowledged. Start a new session, in which its
            // earlier acknowledgements do not count.
            let acknowledged = progress.matched;
            self.sessions = self.sessions.wrapping_add(1);
            *progress = Progress::new(self.sessions, ctx.now, prev.next(), self.last.0);
            ctx.out.push(Action::LogLost { follower: from, acknowledged });
        }

        // Ignore a stale rejection, and one whose probe may have overtaken the missing entries.
        if !progress.rejection_is_current(prev) {
            return;
        }
        let (their_term, their_first) = conflict;
        if their_term.is_none() && progress.may_be_on_its_way(prev, their_first) {
            return;
        }

        let next = match their_term {
            // If this log also has entries of the conflicting term, continue after the last of
            // them. Otherwise skip that whole term.
            Some(theirs) => {
                let floor = progress.matched.max(ctx.baseline());
                let not_later = |at| ctx.term(at).is_some_and(|t| t <= theirs);
                let common = last_where(floor, prev, not_later);
                if ctx.term(common) == Some(theirs) {
                    common.next()
                } else {
                    their_first.min(common.next())
                }
            }
            None => their_first,
        };
        progress.probe(next.min(prev));
        ctx.trace(|| Trace::progress(from, progress, "rejected"));
    }
}

/// Finds the last index in `floor..ceiling` for which `holds` is true, by binary search. `holds`
/// must be true up to some index and false after it. Returns `floor` if no higher index qualifies.
fn last_where(floor: LogIndex, ceiling: LogIndex, holds: impl Fn(LogIndex) -> bool) -> LogIndex {
    let mut low = floor.0;
    let mut high = ceiling.0.max(floor.0);
    while high - low > 1 {
        let middle = low + (high - low) / 2;
        if holds(LogIndex(middle)) { low = middle } else { high = middle }
    }
    LogIndex(low)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn uncommitted_bytes_are_bounded_but_one_group_always_fits() {
        let mut uncommitted = Uncommitted::default();
        assert_eq!(uncommitted.admit(100, 10), Ok(()));
        uncommitted.push(LogIndex(3), 8);
        assert_eq!(uncommitted.admit(2, 10), Ok(()));
        let error = ProposeError::TooManyUncommitted { bytes: 8, max: 10 };
        assert_eq!(uncommitted.admit(3, 10), Err(error));
        assert_eq!(uncommitted.admit(1 << 20, 8 << 10), Ok(()), "almost nothing waits");
        assert!(uncommitted.admit(1 << 20, 7 << 10).is_err());
        uncommitted.committed(LogIndex(2));
        assert_eq!(uncommitted.bytes(), 8);
        uncommitted.committed(LogIndex(3));
        assert_eq!(uncommitted.bytes(), 0);
    }

    #[test]
    fn a_full_append_is_told_from_the_groups_not_sent() {
        let mut uncommitted = Uncommitted::default();
        uncommitted.push(LogIndex(3), 8);
        uncommitted.push(LogIndex(5), 8);
        assert!(uncommitted.at_least_from(LogIndex(3), 16));
        assert!(!uncommitted.at_least_from(LogIndex(4), 16));
        assert!(uncommitted.at_least_from(LogIndex(4), 8));
        assert!(!uncommitted.at_least_from(LogIndex(6), 1));
    }

    #[test]
    fn the_last_index_where_something_holds_is_found_by_halves() {
        for edge in 0..=20 {
            let found = last_where(LogIndex(3), LogIndex(17), |at| at.0 <= edge);
            assert_eq!(found.0, edge.clamp(3, 16), "edge {edge}");
        }
        assert_eq!(last_where(LogIndex(5), LogIndex(5), |_| true), LogIndex(5));
    }
}
